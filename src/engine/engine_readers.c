/*
 * Early staging and the slices of the periodic scrub read an engine's weights in the background. They do not change its
 * state, so that a stalled transfer or a long scrub holds nothing up. These rules keep them apart from all writing:
 *
 *   1. Both begin only while the engine serves. Early staging is discarded when the engine does anything else.
 *   2. Staging takes over what early staging has decoded, so it begins when that has ended.
 *   3. Staging may run beside a slice, but the ranks get their lists only after it, since a commit may follow at once.
 *   4. A reload frees the weights, so it is refused while either reads them. It makes way for its own retry.
 *   5. A slice that fails leads to a full scrub, which names the tensor and poisons the engine.
 */
#include <assert.h>

#include "engine/engine_inside.h"

#define RELOAD_RETRY_MAX_NS 30000000000ull

int gw_engine_stage_early(struct gw_engine *e)
{
	if (e->state != GW_ENGINE_SERVING || e->readers.wants_early || e->readers.is_gpu_lost)
		return GW_ESTATE;
	e->readers.wants_early = 1;
	e->readers.early_jobs++;
	gw_engine_act(e, GW_EA_STAGE_EARLY);
	return 0;
}

void gw_engine_end_early(struct gw_engine *e)
{
	if (e->readers.wants_early)
		gw_engine_act(e, e->state == GW_ENGINE_STAGING ? GW_EA_FINISH_EARLY : GW_EA_DISCARD_EARLY);
	e->readers.wants_early = 0;
}

int gw_engine_on_staged_early(struct gw_engine *e, const struct gw_engine_event *ev)
{
	assert(e->readers.early_jobs > 0);
	e->readers.early_jobs--;
	if (ev->err && e->state == GW_ENGINE_SERVING)
		gw_engine_act(e, GW_EA_TRIM);
	return 0;
}

int gw_engine_scrub(struct gw_engine *e)
{
	if (e->state != GW_ENGINE_SERVING)
		return GW_ESTATE;
	if (!e->proving)
		gw_engine_prove(e, FOR_SCRUB, e->served);
	assert(e->purpose == FOR_SCRUB);
	e->readers.is_suspect = 0;
	return 0;
}

int gw_engine_on_slice_due(struct gw_engine *e, const struct gw_engine_event *ev)
{
	if (e->readers.is_suspect)
		return gw_engine_scrub(e);
	if (e->state != GW_ENGINE_SERVING || e->proving || e->readers.has_slice || ev->should_yield ||
	    e->readers.is_gpu_lost || e->now_ns < e->readers.no_slice_until_ns)
		return GW_ESTATE;
	e->readers.has_slice = 1;
	gw_engine_act(e, GW_EA_SLICE);
	return 0;
}

int gw_engine_on_sliced(struct gw_engine *e, const struct gw_engine_event *ev)
{
	assert(e->readers.has_slice);
	e->readers.has_slice = 0;
	e->readers.is_suspect = ev->is_suspect;
	/* Whoever has asked for a full scrub must not take this for its result. */
	if (ev->is_last && !e->proving)
		gw_engine_act(e, GW_EA_SCRUBBED);
	return 0;
}

int gw_engine_stop_readers(struct gw_engine *e)
{
	e->readers.no_slice_until_ns = e->now_ns + RELOAD_RETRY_MAX_NS;
	gw_engine_end_early(e);
	return e->readers.early_jobs || e->readers.has_slice ? GW_ESTATE : 0;
}

void gw_engine_schedule_readers(struct gw_engine *e)
{
	if (e->state != GW_ENGINE_SERVING)
		gw_engine_end_early(e);
	if (e->state == GW_ENGINE_DETACHED)
		e->readers = (struct background_readers){0};
	if (e->state == GW_ENGINE_STAGING && e->lists == LISTS_ORDERED && !e->readers.early_jobs) {
		struct gw_engine_action *a = gw_engine_act(e, GW_EA_STAGE);

		a->key = ++e->key;
		a->version = e->to;
		e->lists = LISTS_BUILDING;
	}
	if (e->state == GW_ENGINE_STAGING && e->lists == LISTS_BUILT && !e->readers.has_slice) {
		e->staged = e->to;
		gw_engine_enter(e, GW_ENGINE_HANDING);
		gw_engine_each_rank(e, GW_EA_HAND, e->to);
		gw_engine_wait_until(e, e->limits.hand_ns);
	}
	/* Only a rank that has a list can be written to. */
	assert(e->staged == GW_VERSION_NONE || (!e->readers.early_jobs && !e->readers.has_slice));
}
