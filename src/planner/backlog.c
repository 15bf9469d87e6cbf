/* The backlog leads from the checkpoint directory to the engines' position, or to the version that one must reload. */
#include "planner/state.h"

static int is_reload_awaited(const struct gw_planner_disk *disk)
{
	if (disk->reload.run == disk->directory.run)
		return disk->reload.run && disk->reload.number > disk->directory.number;
	return disk->reload.run && !is_current(disk->directory);
}

/* No engine should start from a run that has ended. A version that is only staged is written only to make room. */
static int is_update_due(const struct planner *p)
{
	const struct gw_planner_chain *backlog = &p->plan->backlog;
	const struct gw_planner_disk *disk = p->facts->disk;
	uint64_t bytes = 0;

	for (size_t i = 0; i < backlog->length; i++)
		bytes += object_at(p, backlog->objects[i])->bytes;
	return bytes > gw_planner_backlog_limit(disk) ||
	       (!p->facts->is_position_staged &&
		(backlog->length >= disk->state.update_every || disk->directory.run != p->facts->position.run));
}

/* The anchor must be unpacked before the head drops it, or the next start would have to fetch a model. */
static int is_unpacking_due(const struct planner *p)
{
	const struct gw_planner_chain *backlog = &p->plan->backlog;
	const struct gw_planner_disk *disk = p->facts->disk;
	uint64_t bytes = 0;

	for (size_t i = 1; i < backlog->length; i++)
		bytes += object_at(p, backlog->objects[i])->bytes;
	if (!disk->state.streams || bytes > gw_planner_backlog_limit(disk))
		return 1;
	if (backlog->objects[0] != p->facts->anchor)
		return 1;
	return disk->state.update_every && backlog->length > disk->state.update_every;
}

/* An engine that has started from a stream leaves no directory of its version behind, so the stored anchor stands in
 * for one. Returns whether there is such an anchor. */
static int begin_with_anchor(struct planner *p)
{
	const struct gw_planner_facts *facts = p->facts;

	if (!facts->disk->state.has_engine || !facts->position.run)
		return 0;
	gw_planner_search(p, (struct search){.anchors = ANY_ANCHOR, .only_complete = 1, .purpose = FOR_DIRECTORY});
	if (gw_planner_cost(p, facts->position) >= OVERSIZE_COST)
		return 0;
	gw_planner_trace(p, facts->position, &p->plan->backlog);
	p->plan->update = is_unpacking_due(p) ? GW_PLANNER_UPDATE_DUE : GW_PLANNER_UPDATE_LATER;
	return 1;
}

/* Any later version serves a reload too. A backlog that does not fit stays in the plan, which then says so. */
static void aim_at_reload(struct planner *p, struct destination end)
{
	const struct destination farthest = gw_planner_farthest(p);
	const size_t anchor = p->facts->anchor;

	if (end.cost >= OVERSIZE_COST && farthest.cost < end.cost && is_later(farthest.version, end.version))
		end = farthest;
	gw_planner_trace(p, end.version, &p->plan->backlog);
	p->plan->update = GW_PLANNER_UPDATE_AWAITED;
	p->plan->is_directory_stranded = end.cost >= UNAVAILABLE_COST;
	p->plan->awaits_anchor |=
		end.cost >= UNAVAILABLE_COST && anchor != GW_PLANNER_NO_OBJECT && p->plan->uses[anchor].will_be_built;
}

/* Returns the version at the end of the backlog, and its cost. */
static struct destination search_from_directory(struct planner *p, struct gw_planner_version to, int is_awaited)
{
	struct search search = {.start = p->facts->disk->directory, .only_complete = 1, .purpose = FOR_DIRECTORY};

	gw_planner_search(p, search);
	if (gw_planner_cost(p, to) >= OVERSIZE_COST) {
		search.only_complete = 0;
		search.anchors = is_awaited ? NEWER_ANCHOR : NO_ANCHOR;
		gw_planner_search(p, search);
	}
	return (struct destination){to, gw_planner_cost(p, to)};
}

/* No patch leads back, so a directory that has passed the version is replaced by an anchor before it. */
static void go_back(struct planner *p)
{
	const struct gw_planner_disk *disk = p->facts->disk;
	struct destination end = {.version = disk->reload};

	if (is_later(disk->directory, disk->reload)) {
		gw_planner_search(p, (struct search){.anchors = ANY_ANCHOR, .purpose = FOR_DIRECTORY});
		end.cost = gw_planner_cost(p, end.version);
	} else if (is_reload_awaited(disk)) {
		end = search_from_directory(p, end.version, 1);
	} else {
		return;
	}
	gw_planner_trace(p, end.version, &p->plan->backlog);
	p->plan->update = GW_PLANNER_UPDATE_AWAITED;
	p->plan->is_directory_stranded = end.cost >= UNAVAILABLE_COST;
}

static void follow_engines(struct planner *p)
{
	const struct gw_planner_facts *facts = p->facts;
	const struct destination end = search_from_directory(p, facts->position, 0);

	if (end.cost < OVERSIZE_COST) {
		gw_planner_trace(p, end.version, &p->plan->backlog);
		p->plan->update = is_update_due(p) ? GW_PLANNER_UPDATE_DUE : GW_PLANNER_UPDATE_LATER;
	} else if (!begin_with_anchor(p)) {
		p->plan->is_directory_stranded =
			is_later(end.version, facts->disk->directory) && !facts->lacks_patches && !facts->lacks_bridges;
	}
}

/* A further engine would otherwise have nothing to start from. */
static void do_without_directory(struct planner *p)
{
	const struct gw_planner_facts *facts = p->facts;

	if (!begin_with_anchor(p) && facts->disk->state.is_start_awaited && facts->disk->state.has_engine &&
	    facts->position.run)
		aim_at_reload(p, search_from_directory(p, facts->position, 1));
}

void gw_planner_choose_backlog(struct planner *p)
{
	const struct gw_planner_disk *disk = p->facts->disk;
	const int will_link_base = disk->state.is_checking_base || must_link_base(disk);

	if (!disk->directory.run && will_link_base)
		return;
	if (disk->goes_back)
		go_back(p);
	else if (is_reload_awaited(disk))
		aim_at_reload(p, search_from_directory(p, disk->reload, 1));
	else if (!disk->directory.run && !disk->base.run)
		do_without_directory(p);
	else if (has_own_directory(disk) && disk->state.update_every)
		follow_engines(p);
	for (size_t i = 0; i < p->plan->backlog.length; i++)
		p->plan->uses[p->plan->backlog.objects[i]].is_backlog = 1;
}
