/* How much room things take, and what follows from the size of the disk alone. */
#include "base/num.h"
#include "planner/state.h"

/* These sizes are in tenths of a model. */
enum { LEAST_WITH_BASE = 3, LEAST_WITHOUT_BASE = 20, ANY_ANCHOR_FITS = 21 };
enum { AMPLE_WITH_BASE = 13, AMPLE_WITHOUT_BASE = 44 };
/* The merged patch and the redo log of an update in place take up to seven times as much as its patches. */
enum { IN_PLACE_FACTOR = 7 };

int gw_planner_uses_base(const struct gw_planner_disk *disk)
{
	return disk->state.current_is_base || (disk->base.run && !disk->directory.run) ||
	       is_later(disk->base, disk->directory);
}

uint64_t gw_planner_least_bytes(uint64_t model_bytes, int uses_base)
{
	return model_bytes / 10 * (uses_base ? LEAST_WITH_BASE : LEAST_WITHOUT_BASE);
}

static int has_less_than(const struct gw_planner_disk *disk, unsigned tenths)
{
	return disk->state.only_serves && disk->state.allowance_bytes < disk->model_bytes / 10 * tenths;
}

int gw_planner_is_small(const struct gw_planner_disk *disk)
{
	return has_less_than(disk, gw_planner_uses_base(disk) ? AMPLE_WITH_BASE : AMPLE_WITHOUT_BASE);
}

struct gw_planner_version gw_planner_fallback(const struct gw_planner_disk *disk)
{
	return disk->state.current_is_base && has_less_than(disk, ANY_ANCHOR_FITS) ? disk->directory
										   : (struct gw_planner_version){0};
}

int gw_planner_may_derive(uint64_t free_bytes, uint64_t anchor_bytes)
{
	return free_bytes >= anchor_bytes + anchor_bytes / 32;
}

/* A run needs its newest anchor, the one that is being derived, and patches and bridges of up to the same size. */
int gw_planner_may_preserve(uint64_t room_bytes, uint64_t first_bytes)
{
	return room_bytes / 3 >= first_bytes;
}

/* The margin is for the heads, tables and ledger entries that are written before the next measurement. */
int64_t gw_planner_capacity(const struct gw_planner_disk *disk)
{
	const uint64_t margin = gw_min_u64(gw_max_u64(disk->model_bytes / 32, 128 << 10), 1 << 30);

	if (!disk->state.only_serves)
		return INT64_MAX / 2;
	return (int64_t)disk->state.allowance_bytes -
	       (int64_t)(disk->state.other_bytes + margin + disk->state.current_bytes);
}

/* A copy needs a merged patch only if it applies several. */
uint64_t gw_planner_update_bytes(const struct gw_planner_disk *disk, int is_in_place, size_t count, uint64_t bytes)
{
	const uint64_t directory = gw_max_u64(disk->model_bytes, disk->state.current_bytes);

	return is_in_place ? IN_PLACE_FACTOR * bytes : directory + (count > 1 ? gw_min_u64(bytes, directory) : 0);
}

/* A disk that something else has filled is no reason to write a model, so the limit has a minimum. */
uint64_t gw_planner_backlog_limit(const struct gw_planner_disk *disk)
{
	const uint64_t allowance = disk->state.only_serves ? disk->state.allowance_bytes : INT64_MAX / 2;

	return (gw_max_u64(allowance, 2 * disk->model_bytes) - disk->model_bytes) / 10;
}

uint64_t gw_planner_shortfall(const struct gw_planner_disk *disk, const struct gw_planner_object *o, int for_directory)
{
	int64_t excess = (int64_t)footprint(o->bytes) - gw_planner_capacity(disk);
	uint64_t least = 0;

	if (o->kind == GW_PLANNER_ANCHOR) {
		excess += (int64_t)disk->model_bytes - (int64_t)disk->state.current_bytes;
		if (o->copy == GW_PLANNER_ABSENT && has_less_than(disk, LEAST_WITHOUT_BASE))
			least = gw_planner_least_bytes(disk->model_bytes, 0) - disk->state.allowance_bytes;
	} else if (for_directory) {
		excess += (int64_t)gw_min_u64(gw_planner_update_bytes(disk, 0, 1, o->bytes),
					      gw_planner_update_bytes(disk, has_own_directory(disk), 1, o->bytes));
	}
	return gw_max_u64(least, excess > 0 ? (uint64_t)excess : 0);
}

int gw_planner_is_only_streamed(const struct gw_planner_disk *disk, const struct gw_planner_object *o)
{
	if (o->kind != GW_PLANNER_ANCHOR || o->copy == GW_PLANNER_ABSENT)
		return 0;
	return disk->state.streams && !disk->state.has_engine && gw_planner_shortfall(disk, o, 1);
}
