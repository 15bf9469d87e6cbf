/* Evicts spare objects, which no plan needs. Until then they serve hosts that are behind, and exports. */
#include <stdlib.h>

#include "base/num.h"
#include "planner/state.h"

enum { STORED_OBJECTS_MAX = 1024 }; /* Each takes two file descriptors. */

struct spare {
	int rank; /* The lowest is evicted first, and the oldest among equals. */
	uint64_t created_ns;
	size_t index;
};

/* What hosts that are behind may still fetch outlasts what only an export could use. */
static int rank_of(const struct gw_planner_object *o)
{
	if (o->is_being_sent)
		return 3;
	if (o->is_superseded)
		return 0;
	return o->copy == GW_PLANNER_COMPLETE && !o->is_archived ? 2 : 1;
}

static int compare_spares(const void *a, const void *b)
{
	const struct spare *x = a, *y = b;

	if (x->rank != y->rank)
		return x->rank - y->rank;
	if (x->created_ns != y->created_ns)
		return x->created_ns < y->created_ns ? -1 : 1;
	return (x->index > y->index) - (x->index < y->index);
}

/* Returns the size to which the store shrinks. Going an eighth below a limit makes evictions rare. */
static uint64_t trimmed_bytes(const struct gw_planner_host *host, uint64_t stored_bytes, uint64_t idle_bytes)
{
	const struct gw_disk_state *state = &host->disk->state;
	uint64_t limit = host->store_limit_bytes ? host->store_limit_bytes : UINT64_MAX, exempt = 0, taken;

	if (host->is_full)
		return stored_bytes / 8 * 7;
	if (state->only_serves) {
		taken = gw_planner_uses_base(host->disk)
				? 0
				: host->disk->model_bytes * (gw_planner_is_small(host->disk) ? 1 : 3);
		limit = gw_min_u64(limit, (gw_max_u64(state->allowance_bytes, taken) - taken) / 2);
	} else if (state->allowance_bytes && !host->store_limit_bytes) {
		/* What must stay does not count, or a large anchor would push out the recent patches. */
		exempt = stored_bytes - idle_bytes;
		taken = exempt + state->other_bytes + state->current_bytes + state->old_bytes;
		limit = (gw_max_u64(state->allowance_bytes, taken) - taken) / 3;
	}
	return stored_bytes - exempt > limit ? exempt + limit / 8 * 7 : stored_bytes;
}

int gw_planner_evict_spares(const struct gw_planner_host *host, struct gw_planner_use *uses, int64_t room_bytes)
{
	struct spare *spares = calloc(host->count + 1, sizeof *spares);
	uint64_t stored_bytes = 0, idle_bytes = 0, target_bytes;
	size_t stored_count = 0, count = 0;

	if (!spares)
		return GW_ENOMEM;
	for (size_t i = 0; i < host->count; i++) {
		const struct gw_planner_object *o = &host->objects[i];

		if ((o->copy == GW_PLANNER_ABSENT && !uses[i].urgency) || uses[i].is_deleted)
			continue;
		stored_count++;
		stored_bytes += o->bytes;
		if (uses[i].has_room)
			continue;
		spares[count++] = (struct spare){rank_of(o), o->created_ns, i};
		idle_bytes += o->is_being_sent ? 0 : o->bytes;
		room_bytes -= (int64_t)footprint(o->stored_bytes);
	}
	target_bytes = trimmed_bytes(host, stored_bytes, idle_bytes);
	if (host->trims || room_bytes < 0)
		qsort(spares, count, sizeof *spares, compare_spares);
	for (size_t i = 0; i < count; i++) {
		const struct gw_planner_object *o = &host->objects[spares[i].index];
		const int is_over_limit = stored_bytes > target_bytes || stored_count - i > STORED_OBJECTS_MAX;
		const int stays = o->is_being_sent && !(host->is_full && gw_planner_is_small(host->disk));

		if (room_bytes >= 0 && !(host->trims && !stays && (o->is_superseded || is_over_limit)))
			break;
		uses[spares[i].index].is_deleted = 1;
		stored_bytes -= o->bytes;
		room_bytes += (int64_t)footprint(o->stored_bytes);
	}
	free(spares);
	return 0;
}
