/* An engine may start from a stream, which makes its version from a chain in memory (proto/STREAM.md). */
#include "planner/state.h"

/* Whether the stream's version can no longer be had, or must no longer be served. */
static int is_stranded(const struct planner *p)
{
	const struct gw_planner_chain *stream = &p->facts->stream;

	for (size_t i = 0; i < stream->length; i++) {
		const size_t index = stream->objects[i];
		const struct gw_planner_object *o = object_at(p, index);

		if (!o->is_usable)
			return 1;
		if (!is_complete(p, index) && (o->is_unavailable || p->plan->uses[index].will_be_built))
			return 1;
	}
	return 0;
}

static size_t count_missing(const struct planner *p, int of_patches)
{
	const struct gw_planner_chain *stream = &p->facts->stream;
	size_t missing = 0;

	for (size_t i = 0; i < stream->length; i++)
		missing += !is_complete(p, stream->objects[i]) &&
			   !(of_patches && object_at(p, stream->objects[i])->kind == GW_PLANNER_ANCHOR);
	return missing;
}

/* Invariant 10. */
void gw_planner_keep_to_stream(struct planner *p)
{
	const struct gw_planner_facts *facts = p->facts;
	struct gw_planner_chain *chain = &p->plan->chain;
	struct destination end;

	if (!facts->disk || !facts->disk->stream.run)
		return;
	p->plan->is_stream_stranded = is_stranded(p);
	if (p->plan->is_stream_stranded || facts->disk->state.has_engine)
		return;
	gw_planner_search(p, (struct search){.start = facts->disk->stream, .purpose = FOR_ENGINES});
	end = gw_planner_farthest(p);
	if (!reaches(end, facts->newest) && !count_missing(p, 0)) /* What the engine needs next may be an anchor. */
		return;
	for (chain->length = 0; chain->length < facts->stream.length; chain->length++)
		chain->objects[chain->length] = facts->stream.objects[chain->length];
	p->scratch.length = 0;
	gw_planner_trace(p, end.version, &p->scratch);
	for (size_t i = 0; i < p->scratch.length && chain->length < facts->count; i++)
		chain->objects[chain->length++] = p->scratch.objects[i];
	p->stream_lacks_files = !facts->disk->state.has_stream_files;
	p->stream_lacks_patches = count_missing(p, 1) != 0;
}

/* A stream needs all its objects at once, and its anchor keeps the room to be unpacked. Half of the remaining room
 * stays for the versions that come during the start. */
static size_t count_fitting(const struct planner *p, const struct gw_planner_chain *chain, int may_fetch)
{
	const struct gw_planner_disk *disk = p->facts->disk;
	int64_t room_bytes = gw_planner_capacity(disk);
	size_t count = 0;

	for (; count < chain->length && count < GW_PLANNER_JOB_OBJECTS_MAX; count++) {
		const size_t index = chain->objects[count];
		const struct gw_planner_object *o = object_at(p, index);
		const int is_only_streamed = gw_planner_is_only_streamed(disk, o);
		const int is_too_large = !is_only_streamed && gw_planner_shortfall(disk, o, 0);

		if (is_only_streamed)
			room_bytes -= (int64_t)footprint(o->bytes);
		else if (o->kind == GW_PLANNER_ANCHOR)
			room_bytes -=
				(int64_t)(footprint(o->bytes) + disk->model_bytes) - (int64_t)disk->state.current_bytes;
		else
			room_bytes -= 2 * (int64_t)footprint(o->bytes);
		if (!is_complete(p, index) && (!may_fetch || o->is_unavailable || room_bytes < 0 || is_too_large))
			break;
	}
	return count;
}

/* A choice that is made before all manifests are known might fetch an anchor where a bridge would have done. Beside a
 * running engine, a new one aims at that engine's version, and fetches nothing for it. */
void gw_planner_offer_stream(struct planner *p)
{
	const struct gw_planner_facts *facts = p->facts;
	const struct gw_planner_disk *disk = facts->disk;
	struct gw_planner_plan *plan = p->plan;
	const struct gw_planner_chain *chain = disk->state.has_engine ? &plan->backlog : &plan->chain;

	if (!disk->state.streams || disk->stream.run || !facts->follows)
		return;
	if (!disk->state.has_engine &&
	    (facts->is_position_unknown || facts->lacks_patches || facts->lacks_bridges || plan->awaits_anchor))
		return;
	plan->offers_stream = 1;
	plan->offer = (struct gw_planner_chain){chain->objects, count_fitting(p, chain, !disk->state.has_engine)};
}
