/* Hands out the disk's room in the order of need. Whatever gets none is not fetched, and is evicted if it is stored. */
#include <assert.h>

#include "base/num.h"
#include "planner/state.h"

#define RETRY_NS 1000000000ull
#define BACKGROUND_RETRY_NS 60000000000ull /* Each attempt writes a model. */
/* The first ranks above the engines' chain, and the second between that and what is fetched for other hosts. */
#define RELOAD_URGENCY (1ull << 63)
#define BACKLOG_URGENCY (1ull << 48)

struct budget {
	const struct gw_planner_host *host;
	const struct gw_planner_disk *disk;
	struct gw_planner_use *uses;
	struct gw_disk_plan *plan;
	int64_t room_bytes;    /* that has not been handed out; negative if the disk is overfull */
	uint64_t pinned_bytes; /* that will be released without a new job */
	int needs_unpacking;   /* An anchor is going to replace the directory. */
};

static int fits(const struct budget *b, uint64_t bytes)
{
	return !bytes || (int64_t)bytes <= b->room_bytes;
}

static int reserve(struct budget *b, uint64_t bytes)
{
	if (!fits(b, bytes))
		return 0;
	b->room_bytes -= (int64_t)bytes;
	return 1;
}

static uint64_t unreserved_bytes(const struct budget *b, size_t index)
{
	return b->uses[index].has_room ? 0 : footprint(b->host->objects[index].bytes);
}

static void wait_for(struct budget *b, enum gw_disk_wait wait)
{
	if (!b->plan->wait)
		b->plan->wait = wait;
}

static int is_backing_off(const struct budget *b, uint64_t backoff_ns)
{
	return b->disk->state.failed_ns && b->host->now_ns < b->disk->state.failed_ns + backoff_ns;
}

/* Returns what the job has to wait for, if it is not the next one. */
static enum gw_disk_wait order(struct budget *b, enum gw_directory_job job, uint64_t bytes)
{
	if (b->plan->job || b->disk->state.running_job || is_backing_off(b, RETRY_NS))
		return GW_DISK_WAITS_FOR_JOB;
	if (job >= GW_DIRECTORY_REMOVE_OLD && b->disk->state.is_engine_loading)
		return GW_DISK_WAITS_FOR_ENGINE;
	if (job < GW_DIRECTORY_FINISH && b->disk->state.has_old && !b->disk->state.is_engine_loading) {
		b->plan->job = GW_DIRECTORY_REMOVE_OLD; /* Directories would otherwise pile up on a large disk. */
		return GW_DISK_WAITS_FOR_JOB;
	}
	b->plan->job = job;
	b->plan->job_bytes = bytes;
	return GW_DISK_NO_WAIT;
}

/* Gives an object room for all its bytes, or else stops fetching it and keeps what fits. Returns whether it is complete
 * or will be. An adapter is also unpacked when it arrives. */
static int admit(struct budget *b, size_t index, int may_fetch)
{
	const struct gw_planner_object *o = &b->host->objects[index];
	const int is_complete = o->copy == GW_PLANNER_COMPLETE;
	const uint64_t unpacked_bytes = o->kind == GW_PLANNER_ADAPTER && !is_complete ? o->bytes : 0;
	struct gw_planner_use *use = &b->uses[index];

	if (!use->has_room && !(may_fetch && use->urgency && reserve(b, footprint(o->bytes) + unpacked_bytes))) {
		use->is_deleted = o->copy != GW_PLANNER_ABSENT && !reserve(b, footprint(o->stored_bytes));
		if (b->disk->state.has_old && (use->is_deleted || (may_fetch && use->urgency)))
			(void)order(b, GW_DIRECTORY_REMOVE_OLD, 0);
		use->urgency = is_complete && !use->is_deleted ? use->urgency : 0;
	}
	use->has_room = !use->is_deleted;
	return use->has_room && (is_complete || use->urgency);
}

static void report_shortfall(struct budget *b, enum gw_disk_wait lack, uint64_t bytes)
{
	if (!b->plan->wait)
		b->plan->needed_bytes = b->disk->state.allowance_bytes + bytes;
	wait_for(b, lack);
}

/* So many bytes do not fit now. Returns what will make room for them, if anything. */
static enum gw_disk_wait make_room(struct budget *b, uint64_t bytes)
{
	const struct gw_disk_state *state = &b->disk->state;

	if (state->has_old && order(b, GW_DIRECTORY_REMOVE_OLD, 0) == GW_DISK_WAITS_FOR_ENGINE)
		return GW_DISK_WAITS_FOR_ENGINE;
	if (state->has_old || state->running_job || b->plan->job ||
	    (int64_t)bytes <= b->room_bytes + (int64_t)b->pinned_bytes)
		return GW_DISK_WAITS_FOR_JOB;
	return GW_DISK_NO_WAIT;
}

/* Returns whether so many bytes fit. If they do not, the plan makes room or says why it cannot. */
static int require(struct budget *b, uint64_t bytes, enum gw_disk_wait lack)
{
	if (fits(b, bytes))
		return 1;
	wait_for(b, make_room(b, bytes));
	report_shortfall(b, lack, (uint64_t)((int64_t)bytes - b->room_bytes));
	return 0;
}

static void reserve_pinned(struct budget *b)
{
	for (size_t i = 0; i < b->host->count; i++) {
		const struct gw_planner_object *o = &b->host->objects[i];
		const int is_read = b->host->is_building && b->uses[i].is_source && o->copy == GW_PLANNER_COMPLETE;

		if (!o->is_pinned && !is_read && o->build != GW_PLANNER_BUILDING)
			continue;
		b->uses[i].has_room = 1;
		b->uses[i].is_deleted = 0;
		b->pinned_bytes += o->is_preserved ? 0 : footprint(o->bytes);
		b->room_bytes -= (int64_t)footprint(o->bytes);
	}
}

/* --- What the engines need next --- */

enum unpacking { UNPACK_NEVER, UNPACK_ON_REQUEST, UNPACK_NOW };

/* Returns whether the anchor has room. It is unpacked beside the current directory if both fit. Otherwise that goes
 * when the anchor is complete, or before it is fetched if even the anchor does not fit beside it. */
static int plan_anchor(struct budget *b, size_t index, enum unpacking need, enum gw_disk_wait lack)
{
	const struct gw_planner_disk *disk = b->disk;
	const struct gw_planner_object *o = &b->host->objects[index];
	const uint64_t bytes = unreserved_bytes(b, index), shortfall = gw_planner_shortfall(disk, o, 1);
	const int may_go_back = disk->goes_back || (o->must_be_unpacked && disk->state.may_go_back);
	const int goes_back = may_go_back && disk->directory.number > o->to.number;
	const int writes = disk->directory.run != o->to.run || disk->directory.number < o->to.number || goes_back;
	uint64_t job_bytes = writes ? disk->model_bytes : 0;
	enum gw_directory_job job = GW_DIRECTORY_UNPACK;

	if (writes && shortfall) {
		report_shortfall(b, lack, shortfall);
		return 0;
	}
	b->needs_unpacking |= writes;
	if (o->is_pinned && (disk->state.running_job == job || disk->state.running_job == GW_DIRECTORY_REPLACE))
		return 1;
	if (writes && has_own_directory(disk) && !disk->state.has_old && !fits(b, bytes + job_bytes)) {
		job = GW_DIRECTORY_REPLACE;
		job_bytes -= gw_min_u64(job_bytes, disk->state.current_bytes);
		if ((int64_t)bytes > gw_planner_capacity(disk))
			wait_for(b, order(b, GW_DIRECTORY_REMOVE_ALL, 0));
	}
	if (!require(b, bytes + job_bytes, lack))
		return 0;
	b->room_bytes -= (int64_t)(bytes + job_bytes);
	b->uses[index].has_room = 1;
	if (need == UNPACK_NEVER)
		return 1;
	if (need == UNPACK_NOW && o->copy == GW_PLANNER_COMPLETE)
		wait_for(b, order(b, job, job_bytes));
	if (b->plan->anchor == GW_PLANNER_NO_OBJECT &&
	    (b->plan->job == job || (writes && job == GW_DIRECTORY_UNPACK))) {
		b->plan->anchor = index;
		b->plan->may_go_back = may_go_back;
	}
	return 1;
}

/* An anchor that a stream reads still gets the room to be unpacked, since its engine may turn out to need that. */
static enum unpacking unpacking_of(const struct budget *b, const struct gw_planner_object *anchor)
{
	if (b->disk->state.streams && !b->disk->state.has_engine)
		return UNPACK_NEVER;
	return anchor->must_be_unpacked ? UNPACK_NOW : UNPACK_ON_REQUEST;
}

static void plan_first_object(struct budget *b, size_t index)
{
	const struct gw_planner_object *o = &b->host->objects[index];
	const uint64_t least = gw_planner_least_bytes(b->disk->model_bytes, 1), has = b->disk->state.allowance_bytes;
	int has_room = 0;

	if (o->kind == GW_PLANNER_ANCHOR && !gw_planner_is_only_streamed(b->disk, o))
		has_room = plan_anchor(b, index, unpacking_of(b, o), GW_DISK_LACKS_ROOM_TO_FETCH);
	else if (o->copy == GW_PLANNER_ABSENT && b->disk->state.only_serves && !b->host->is_serving && has < least)
		report_shortfall(b, GW_DISK_LACKS_ROOM_TO_FETCH,
				 gw_max_u64(least - has, gw_planner_shortfall(b->disk, o, 0)));
	else
		has_room = require(b, unreserved_bytes(b, index), GW_DISK_LACKS_ROOM_TO_FETCH) && admit(b, index, 1);
	if (has_room)
		return;
	/* What has arrived of it stays, even while something else fills the disk. */
	if (!b->uses[index].has_room)
		b->room_bytes -= (int64_t)footprint(o->stored_bytes);
	b->uses[index].has_room = 1;
	b->uses[index].urgency = 0;
}

/* --- Updating the directory --- */

/* How many of the backlog's patches one job has room to apply. A job that no engine awaits leaves room for the patches
 * that arrive meanwhile, and for what other hosts need. */
static size_t count_fitting(const struct budget *b, int is_in_place)
{
	const struct gw_planner_plan *served = b->host->served;
	const uint64_t limit = gw_planner_backlog_limit(b->disk);
	uint64_t bytes = 0, needed = is_in_place || served->update == GW_PLANNER_UPDATE_AWAITED ? 0 : limit;
	size_t count = 0;

	for (size_t i = 0; needed && i < b->host->count; i++)
		needed += b->uses[i].is_kept && !b->uses[i].is_backlog ? b->host->objects[i].stored_bytes : 0;
	for (; count < gw_min_u64(served->backlog.length, GW_PLANNER_JOB_OBJECTS_MAX); count++) {
		bytes += b->host->objects[served->backlog.objects[count]].bytes;
		needed += unreserved_bytes(b, served->backlog.objects[count]);
		if (!fits(b, needed + gw_planner_update_bytes(b->disk, is_in_place, count + 1, bytes)) ||
		    (is_in_place && count && bytes > limit))
			break;
	}
	return count;
}

static void plan_update(struct budget *b, int is_awaited)
{
	const size_t *backlog = b->host->served->backlog.objects;
	const size_t by_copy = count_fitting(b, 0), in_place = has_own_directory(b->disk) ? count_fitting(b, 1) : 0;
	const size_t count = gw_max_u64(gw_max_u64(by_copy, in_place), 1);
	const int is_in_place = has_own_directory(b->disk) && by_copy < count;
	uint64_t bytes = 0, needed = 0, job_bytes;
	enum gw_disk_wait wait = GW_DISK_NO_WAIT;
	size_t missing = 0;

	for (size_t i = 0; i < count; i++) {
		bytes += b->host->objects[backlog[i]].bytes;
		needed += unreserved_bytes(b, backlog[i]);
	}
	job_bytes = gw_planner_update_bytes(b->disk, is_in_place, count, bytes);
	if (b->disk->state.has_old && (!is_awaited || by_copy < b->host->served->backlog.length))
		(void)order(b, GW_DIRECTORY_REMOVE_OLD, 0);
	if (b->disk->state.has_old && !is_awaited)
		return;
	if (is_awaited ? !require(b, needed + job_bytes, GW_DISK_LACKS_ROOM_TO_RELOAD) : !fits(b, needed + job_bytes))
		return;
	b->room_bytes -= (int64_t)(needed + job_bytes);
	for (size_t i = 0; i < count; i++) {
		struct gw_planner_use *use = &b->uses[backlog[i]];

		if (b->host->objects[backlog[i]].copy != GW_PLANNER_COMPLETE && missing++ < GW_PLANNER_WINDOW &&
		    !use->has_room)
			use->urgency = (is_awaited ? RELOAD_URGENCY : BACKLOG_URGENCY) - i;
		use->has_room = 1;
	}
	if (!missing)
		wait = order(b, is_in_place ? GW_DIRECTORY_UPDATE_IN_PLACE : GW_DIRECTORY_COPY, job_bytes);
	b->plan->patch_count = missing || wait ? 0 : count;
	if (is_awaited)
		wait_for(b, wait);
}

static void plan_backlog(struct budget *b)
{
	const struct gw_planner_plan *served = b->host->served;
	const int is_awaited = served->update == GW_PLANNER_UPDATE_AWAITED;
	const int is_due = is_awaited || (served->update && !is_backing_off(b, BACKGROUND_RETRY_NS));
	const int is_busy = b->disk->state.running_job || b->plan->job;
	const size_t first = served->backlog.length ? served->backlog.objects[0] : GW_PLANNER_NO_OBJECT;
	const int is_anchor = first != GW_PLANNER_NO_OBJECT && b->host->objects[first].kind == GW_PLANNER_ANCHOR;

	if (is_awaited && (is_busy || b->needs_unpacking))
		wait_for(b, GW_DISK_WAITS_FOR_JOB);
	if (is_busy || (b->needs_unpacking && !is_awaited) || (is_anchor && b->plan->wait))
		return;
	if (is_due && is_anchor)
		b->uses[first].urgency =
			plan_anchor(b, first, UNPACK_NOW, GW_DISK_LACKS_ROOM_TO_RELOAD) ? RELOAD_URGENCY : 0;
	else if (is_due && first != GW_PLANNER_NO_OBJECT)
		plan_update(b, is_awaited);
	if (is_awaited && served->is_directory_stranded)
		wait_for(b, GW_DISK_LACKS_PATCHES);
}

/* --- Everything else --- */

static void plan_later_objects(struct budget *b)
{
	const struct gw_planner_plan *served = b->host->served;
	int may_fetch = !served->chain.length || b->uses[served->chain.objects[0]].urgency;

	for (size_t i = 0; i < b->host->count; i++)
		if (b->host->objects[i].kind == GW_PLANNER_ADAPTER && b->uses[i].is_own && !admit(b, i, may_fetch) &&
		    !served->chain.length)
			(void)require(b, 2 * footprint(b->host->objects[i].bytes), GW_DISK_LACKS_ROOM_TO_FETCH);
	/* The next part of a reload would evict them again. */
	may_fetch &= served->update != GW_PLANNER_UPDATE_AWAITED || !gw_planner_is_small(b->disk);
	for (size_t i = 0; i < served->backlog.length; i++)
		if (!b->uses[served->backlog.objects[i]].bypasses_window)
			(void)admit(b, served->backlog.objects[i], may_fetch);
	for (size_t i = 0; i < served->chain.length; i++) {
		const size_t index = served->chain.objects[i];

		if (b->uses[index].bypasses_window) /* It gets its room in plan_for_other_hosts. */
			continue;
		/* An engine that starts again from an older anchor takes nothing until all of the chain is here. */
		if (may_fetch && served->start == GW_PLANNER_FROM_OLDER_ANCHOR && index == served->front)
			(void)require(b, unreserved_bytes(b, index), GW_DISK_LACKS_ROOM_TO_FETCH);
		may_fetch &= admit(b, index, may_fetch);
	}
}

/* These are relayed policies, what new hosts need, and what is built from. Nothing complete gives way to the rest. */
static void plan_for_other_hosts(struct budget *b, int are_complete)
{
	for (size_t i = 0; i < b->host->count; i++) {
		const struct gw_planner_object *o = &b->host->objects[i];
		const struct gw_planner_use *use = &b->uses[i];

		if (use->is_deleted || (o->copy == GW_PLANNER_COMPLETE) != are_complete || i == b->host->build ||
		    !(use->is_own || use->is_kept || use->is_source || o->is_announced))
			continue;
		if (use->urgency && use->is_source && b->host->served->awaits_anchor)
			(void)require(b, unreserved_bytes(b, i), GW_DISK_LACKS_ROOM_TO_FETCH);
		(void)admit(b, i, 1);
	}
}

/* A cumulative patch is written to a scratch file first. */
static void plan_build(struct budget *b)
{
	const struct gw_planner_object *o = &b->host->objects[b->host->build];
	const uint64_t bytes = footprint(o->bytes) * (o->kind == GW_PLANNER_ANCHOR ? 1 : 2);
	int has_sources = 1;

	for (size_t i = 0; i < b->host->count; i++)
		has_sources &= !(b->uses[i].is_source && b->uses[i].is_deleted);
	if (has_sources && reserve(b, bytes))
		b->plan->building = GW_DISK_BUILDS_NOW;
	else if (has_sources && !make_room(b, bytes))
		b->plan->building = GW_DISK_CANNOT_BUILD;
}

/* The engines cannot take their next patch, so it must not keep out the anchor that they will load instead. */
static int reloads_from_anchor(const struct gw_planner_host *host)
{
	return host->served->update == GW_PLANNER_UPDATE_AWAITED && host->served->backlog.length &&
	       host->objects[host->served->backlog.objects[0]].kind == GW_PLANNER_ANCHOR &&
	       host->objects[host->served->chain.objects[0]].kind != GW_PLANNER_ANCHOR;
}

/* Room is made only for this host's own writes. Another program that fills the disk would otherwise drain the store. An
 * engine that takes a patch needs the margin for its table. */
static void keep_all_unless_writing(struct budget *b)
{
	const struct gw_planner_host *host = b->host;
	int writes = host->is_full || host->is_building || b->plan->building == GW_DISK_BUILDS_NOW ||
		     b->plan->job_bytes || b->disk->state.job_bytes || b->needs_unpacking ||
		     (host->is_serving && host->served->chain.length);

	for (size_t i = 0; i < host->count; i++)
		writes |= b->uses[i].urgency && host->objects[i].copy != GW_PLANNER_COMPLETE;
	for (struct gw_planner_use *use = b->uses; !writes && use < b->uses + host->count; use++) {
		use->has_room |= use->is_own || use->is_kept || use->is_source || use->is_backlog;
		use->is_deleted &= !use->has_room;
	}
	b->room_bytes = writes ? b->room_bytes : INT64_MAX;
}

int gw_planner_plan_disk(const struct gw_planner_host *host, struct gw_planner_use *uses, struct gw_disk_plan *plan)
{
	const struct gw_planner_disk *disk = host->disk;
	const struct gw_disk_state *state = &disk->state;
	const uint64_t least = gw_planner_least_bytes(disk->model_bytes, 1);
	struct budget b = {.host = host, .disk = disk, .uses = uses, .plan = plan};

	assert(state->running_job || !state->job_bytes);
	*plan = (struct gw_disk_plan){.anchor = GW_PLANNER_NO_OBJECT};
	b.room_bytes = gw_planner_capacity(disk) - (int64_t)(state->old_bytes + state->job_bytes);
	reserve_pinned(&b);
	if (state->is_unfinished)
		(void)order(&b, GW_DIRECTORY_FINISH, disk->model_bytes / 2);
	else if (must_link_base(disk))
		(void)order(&b, GW_DIRECTORY_LINK, 0);
	else if (state->current_is_base && !disk->base.run && !state->is_checking_base)
		(void)order(&b, GW_DIRECTORY_UNLINK, 0);
	if (host->served->chain.length && !reloads_from_anchor(host))
		plan_first_object(&b, host->served->chain.objects[0]);
	else if (state->only_serves && gw_planner_uses_base(disk) && !host->is_serving &&
		 state->allowance_bytes < least)
		report_shortfall(&b, GW_DISK_LACKS_ROOM_TO_FETCH, least - state->allowance_bytes);
	plan_backlog(&b);
	plan_later_objects(&b);
	plan_for_other_hosts(&b, 1);
	if (host->build != GW_PLANNER_NO_OBJECT)
		plan_build(&b);
	plan_for_other_hosts(&b, 0);
	if (state->has_old && (state->is_old_unused || b.room_bytes < 0))
		(void)order(&b, GW_DIRECTORY_REMOVE_OLD, 0);
	if (host->served->is_directory_stranded && !state->running_job && !plan->job && !b.needs_unpacking)
		wait_for(&b, GW_DISK_LACKS_PATCHES);
	keep_all_unless_writing(&b);
	for (size_t i = 0; i < host->count; i++)
		assert(!uses[i].is_deleted || !(host->objects[i].is_pinned || uses[i].urgency));
	return gw_planner_evict_spares(host, uses, b.room_bytes);
}
