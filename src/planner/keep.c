/* What a host keeps for new hosts of its region (proto/STORE.md, "What a host needs"), and which anchors it deletes. */
#include "base/num.h"
#include "planner/state.h"

#define SECOND_NS 1000000000ull

/* Keeps the chain as far as it leads, because a version is announced before its patch is known. Returns whether it is
 * complete up to the newest version. */
static int keep_chain(struct planner *p, struct search search)
{
	struct destination end;
	int is_whole_chain;

	gw_planner_search(p, search);
	end = gw_planner_farthest(p);
	is_whole_chain = reaches(end, p->facts->newest);
	p->scratch.length = 0;
	gw_planner_trace(p, end.version, &p->scratch);
	for (size_t i = 0; i < p->scratch.length; i++) {
		p->plan->uses[p->scratch.objects[i]].is_kept = 1;
		is_whole_chain &= is_complete(p, p->scratch.objects[i]);
	}
	return is_whole_chain;
}

/* A run that continues another costs a region only a patch. If the region cannot build its anchor, the first host that
 * needs it fetches it. */
static int is_left_to_a_newcomer(const struct planner *p, size_t anchor)
{
	return anchor != GW_PLANNER_NO_OBJECT && p->facts->anchor_continues_run &&
	       p->facts->building >= GW_PLANNER_SUSPENDED && !is_complete(p, anchor) &&
	       !p->plan->uses[anchor].will_be_built && !object_at(p, anchor)->is_supplied;
}

static void keep_for_newcomers(struct planner *p)
{
	const size_t anchor = p->facts->anchor;

	/* A host that has begun with an older anchor needs the patches from there. */
	for (size_t i = 0; i < p->facts->count; i++)
		if (object_at(p, i)->kind == GW_PLANNER_ANCHOR && object_at(p, i)->is_in_demand && is_complete(p, i))
			(void)keep_chain(p, (struct search){.anchors = ONE_ANCHOR, .anchor = i, .only_complete = 1});
	if (!keep_chain(p, (struct search){.anchors = anchor == GW_PLANNER_NO_OBJECT ? ANY_ANCHOR : ONE_ANCHOR,
					   .anchor = anchor,
					   .only_complete = is_left_to_a_newcomer(p, anchor)}))
		(void)keep_chain(p, (struct search){.anchors = ANY_ANCHOR, .only_complete = 1});
}

/* A retired anchor stays only while its successor may be built from it. One that was built from the base
 * can be built again. A publisher's anchors are left to evict.c, since past versions may need them. */
static int is_spare_anchor(const struct planner *p, const struct gw_planner_object *o)
{
	const struct gw_planner_facts *facts = p->facts;

	if (o->kind != GW_PLANNER_ANCHOR || o->is_published || facts->anchor == GW_PLANNER_NO_OBJECT)
		return 0;
	if (!o->is_retired)
		return o->build == GW_PLANNER_BUILT && o->is_idle && facts->from_base != GW_PLANNER_NO_OBJECT;
	return is_complete(p, facts->anchor) || object_at(p, facts->anchor)->is_supplied ||
	       (facts->building != GW_PLANNER_UNDECIDED && !gw_planner_may_rebuild(facts));
}

static int is_needed_source(const struct planner *p, size_t index)
{
	return p->plan->uses[index].is_source && (p->plan->awaits_anchor || index == p->facts->from_base);
}

/* Invariant 3. */
static int must_wait(const struct planner *p, size_t index)
{
	return p->is_far_behind && !object_at(p, p->plan->front)->is_unavailable && !is_complete(p, index) &&
	       !is_needed_source(p, index);
}

/* The exception to invariant 2. The chain may begin with patches of an earlier run, which will never come. */
static int bypasses_window(const struct planner *p, size_t index)
{
	const struct gw_planner_use *use = &p->plan->uses[index];

	return p->is_far_behind && use->is_own && use->is_kept && !use->urgency && is_needed_source(p, index) &&
	       (index == p->facts->from_base || object_at(p, p->plan->front)->is_unavailable);
}

/* A host with the base keeps no anchor for others, so it fetches nothing for them while it reads or converts a likely
 * one. */
static int expects_base(const struct gw_planner_facts *facts)
{
	return facts->disk && facts->disk->state.is_checking_base && facts->disk->base.run;
}

void gw_planner_choose_kept(struct planner *p)
{
	const struct gw_planner_facts *facts = p->facts;

	if (facts->keeps_for_newcomers && facts->from_base == GW_PLANNER_NO_OBJECT)
		keep_for_newcomers(p);
	for (size_t i = 0; i < facts->count; i++) {
		const struct gw_planner_object *o = object_at(p, i);
		struct gw_planner_use *use = &p->plan->uses[i];

		use->is_kept |= facts->keeps_for_newcomers && o->kind == GW_PLANNER_ADAPTER && o->is_listed;
		use->is_kept &= !use->will_be_built;
		use->bypasses_window = bypasses_window(p, i) != 0;
		if (use->bypasses_window || (use->is_kept && !use->is_own && !must_wait(p, i) && !expects_base(facts)))
			use->urgency = gw_max_u64(o->created_ns / SECOND_NS, 1);
		use->is_deleted =
			!use->is_own && !use->is_kept && !use->is_source && !use->is_backlog && is_spare_anchor(p, o);
	}
}
