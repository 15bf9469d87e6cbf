/* Tells the planner which objects are in use, and what a publisher's head says about its objects. */
#include "board/inner.h"

/* Whether the object is a listed bridge, the newest anchor, the cumulative patch from there, or a later patch. */
static int leads_to_newest(const struct gw_head *h, const struct gw_manifest *m)
{
	const struct gw_head_entry *anchor = NULL;
	uint64_t start;

	for (uint32_t i = 0; i < h->anchor_count; i++) {
		if (!gw_head_is_bridge(h, i))
			anchor = &h->anchors[i];
		else if (gw_digest_equal(&m->id, &h->anchors[i].manifest))
			return 1;
	}
	if (!anchor || memcmp(m->run, h->run, sizeof m->run) != 0)
		return 0;
	start = anchor->to;
	for (const struct gw_head_entry *skip = h->skips; skip < h->skips + h->skip_count; skip++) {
		if (skip->from == anchor->to && gw_digest_equal(&m->id, &skip->manifest))
			return 1;
		if (skip->from == anchor->to)
			start = skip->to;
	}
	return gw_digest_equal(&m->id, &anchor->manifest) || (m->kind == GW_KIND_TRANSITION && m->from >= start);
}

/* A publisher may have the only copy of its newest objects, and loads its base from them. An object is stored some time
 * before a head names it, so an anchor is superseded only if it is older than all listed ones. */
static void describe_published(const struct gw_head *h, const struct entry *e, struct gw_planner_object *o)
{
	const struct gw_manifest *m = &e->m;
	const int run_order = h ? memcmp(m->run, h->run, sizeof m->run) : 0; /* Later runs have greater IDs. */
	const int is_old_anchor = h && h->anchor_count && m->kind == GW_KIND_ANCHOR &&
				  (run_order ? run_order < 0 : m->to < h->anchors[0].to);

	o->is_pinned |=
		!h || m->created_ns > h->created_ns || gw_digest_equal(&m->id, &h->manifest) || leads_to_newest(h, m);
	o->is_superseded = (is_old_anchor || e->is_archived) && !e->is_in_archive && m->kind != GW_KIND_ADAPTER;
}

int gw_board_is_announced(const struct gw_board *b, const struct entry *e)
{
	for (size_t i = 0; i < b->policy_count; i++)
		if (gw_digest_equal(&b->policies[i]->path_told, &e->m.id))
			return 1;
	return 0;
}

void gw_board_describe_pins(const struct gw_board *b, const struct gw_head *h, const struct entry *e,
			    struct gw_planner_object *o)
{
	if (o->copy == GW_PLANNER_ABSENT)
		return;
	o->is_preserved = gw_board_is_preserved(b, &e->m.id) != 0;
	o->is_pinned = o->is_preserved || gw_board_is_open_here(b, e);
	o->is_published = gw_board_publishes(b, e->m.policy) != 0;
	o->is_archived = e->is_archived != 0;
	o->is_announced = gw_board_is_announced(b, e) != 0;
	o->is_being_sent = e->asked_ns && b->now < e->asked_ns + FETCHED_NS;
	o->must_be_unpacked = gw_digest_equal(&e->m.id, &b->disk.anchor) != 0;
	if (b->trim && o->is_published) /* A publisher evicts at no other time. */
		describe_published(h, e, o);
}
