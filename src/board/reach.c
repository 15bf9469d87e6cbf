/*
 * What a head reaches: its anchors and skips, the steps that lead on from these to the newest version, and some more
 * for hosts that are behind. However many versions a run has, this has a bound.
 */
#include "base/log.h"
#include "board/inner.h"

/* A walk back along `previous`. */
struct walk {
	struct gw_digest at; /* the next one */
	uint64_t version;    /* that it ends in, or a later one */
	uint32_t left;	     /* of the policy's share of the shelf */
	const struct entry *bridge; /* with which the run began, if the walk has ended there */
};

/* Marks a manifest of the head's run; NULL: it is missing (and now asked for), or of something else. */
static struct entry *reach_one(struct gw_board *b, struct policy *p, const struct gw_digest *id)
{
	struct entry *e;

	if (gw_board_is_zero(id))
		return NULL;
	e = gw_board_entry(b, id);
	if (!e) {
		if (!gw_board_is_verifying(b, id))
			gw_board_ask(b, id);
		return NULL;
	}
	if (memcmp(e->m.run, p->head->run, GW_RUN_BYTES) != 0 || strcmp(e->m.policy, p->head->policy) != 0)
		return NULL;
	e->reachable = e->was_reachable = 1;
	if (e->m.kind != GW_KIND_ADAPTER)
		p->lowest = gw_min_u64(p->lowest, e->m.to);
	return e;
}

/* While a link of a chain is missing, what was reached behind it counts as reached. */
static void reach_still(struct gw_board *b, const struct policy *p, uint64_t below, uint64_t floor)
{
	const struct gw_map_entry *me;
	size_t at = 0;

	while ((me = gw_map_next(&b->entries, &at))) {
		struct entry *e = me->value;

		if (e->was_reachable && e->m.kind != GW_KIND_ADAPTER && e->m.to <= below && e->m.to > floor &&
		    memcmp(e->m.run, p->head->run, GW_RUN_BYTES) == 0)
			e->reachable = 1;
	}
}

/* At least so many steps, and until one begins at `floor` or before. Whether it could be followed so far. */
static int reach_chain(struct gw_board *b, struct policy *p, struct walk *w, uint32_t least, uint64_t floor)
{
	for (uint32_t n = 0; w->left && (n < least || w->version > floor) && !gw_board_is_zero(&w->at);
	     n++, w->left--) {
		const struct entry *e = reach_one(b, p, &w->at);

		if (!e) {
			reach_still(b, p, w->version, n < least ? 0 : floor);
			return 0;
		}
		if (e->m.kind == GW_KIND_BRIDGE)
			w->bridge = e;
		w->at = e == w->bridge ? (struct gw_digest){0} : e->m.previous;
		w->version = e->m.from;
	}
	return 1;
}

/* Others may have forgotten what leads on from the version that this host is at: it stays as far as it is here. From a listed anchor
 * all know a way. */
static void reach_own(struct gw_board *b, struct policy *p, struct walk *w)
{
	const uint64_t own = gw_board_position(b, p->head->run);
	const struct entry *e;

	for (uint32_t i = 0; i < p->head->anchor_count; i++)
		if (p->head->anchors[i].to == own)
			return;
	for (; own != GW_VERSION_NONE && w->left && (e = gw_board_entry(b, &w->at)) && e->m.to > own; w->left--) {
		(void)reach_one(b, p, &w->at);
		w->at = e->m.previous;
	}
	p->own_end = w->at;
}

int gw_board_is_fetched(const struct gw_board *b, const struct policy *p, const struct entry *e)
{
	return e->m.kind != GW_KIND_ADAPTER && e->was_reachable &&
	       memcmp(e->m.run, p->head->run, GW_RUN_BYTES) == 0 &&
	       e->nowhere_until_ns <= b->now &&
	       ((e->use.is_own && (e->here || e->whole)) || (e->asked_ns && b->now < e->asked_ns + FETCHED_NS));
}

/* How many steps later than an anchor are here and not reached otherwise; `mark`: now they are. */
static uint32_t steps_after(struct gw_board *b, const struct entry *anchor, int mark)
{
	const struct gw_map_entry *me;
	uint32_t n = 0;
	size_t at = 0;

	while ((me = gw_map_next(&b->entries, &at))) {
		struct entry *e = me->value;

		if (e->reachable || !e->was_reachable || e->m.kind == GW_KIND_ANCHOR || e->m.kind == GW_KIND_ADAPTER ||
		    e->m.to <= anchor->m.to || memcmp(e->m.run, anchor->m.run, GW_RUN_BYTES) != 0)
			continue;
		e->reachable = (uint8_t)mark;
		n++;
	}
	return n;
}

/* What a head lists no more stays while somebody fetches it, and what leads on from there as far as it is here: who needs
 * longer for an anchor than the publisher takes to the next ones would else begin again for ever. */
static void reach_fetched(struct gw_board *b, const struct policy *p, struct walk *w)
{
	const struct gw_map_entry *me;
	size_t at = 0;

	while ((me = gw_map_next(&b->entries, &at))) {
		struct entry *e = me->value;

		if (e->reachable || !gw_board_is_fetched(b, p, e) || steps_after(b, e, 0) >= w->left)
			continue;
		e->reachable = 1;
		w->left -= 1 + steps_after(b, e, 1);
	}
}

/* A head stops listing a skip as soon as the next one exists, but the next one is rebuilt from it. The checkpoint
 * directory may need older patches too. */
static void reach_sources(struct gw_board *b, const struct policy *p, struct walk *w)
{
	const struct gw_map_entry *me;
	size_t at = 0;

	while (w->left && (me = gw_map_next(&b->entries, &at))) {
		struct entry *e = me->value;

		if (e->reachable || !(e->use.is_source || e->use.is_backlog) || memcmp(e->m.run, p->head->run, GW_RUN_BYTES) != 0)
			continue;
		e->reachable = 1;
		w->left--;
	}
}

/* The listed anchor of the lowest version above that one, or of the highest of all (NULL); NULL: none. */
static const struct gw_head_entry *anchor_after(const struct gw_head *h, const struct gw_head_entry *a)
{
	const struct gw_head_entry *best = NULL;

	for (uint32_t i = 0; i < h->anchor_count; i++) {
		const struct gw_head_entry *it = &h->anchors[i];

		if (a ? it->to > a->to && (!best || it->to < best->to) : !best || it->to > best->to)
			best = it;
	}
	return best;
}

/* Where the steps begin that lead on from an anchor: behind the skip from there. */
static uint64_t steps_begin(const struct gw_head *h, const struct gw_head_entry *anchor)
{
	uint64_t at = anchor->to;

	for (uint32_t i = 0; i < h->skip_count; i++)
		if (h->skips[i].from == anchor->to)
			at = gw_max_u64(at, h->skips[i].to);
	return at;
}

/* From an older anchor the way leads to the next one, and on as from there. */
static int reach_between(struct gw_board *b, struct policy *p, const struct gw_head_entry *anchor, struct walk *w)
{
	const struct gw_head_entry *next = anchor_after(p->head, anchor);
	const struct entry *e = next ? gw_board_entry(b, &next->manifest) : NULL;
	const uint64_t floor = steps_begin(p->head, anchor);

	if (!next || floor >= next->to)
		return 1;
	w->version = next->to;
	if (!e) {
		reach_still(b, p, next->to, floor);
		return 0;
	}
	w->at = e->m.previous;
	return reach_chain(b, p, w, 0, floor);
}

_Static_assert((GW_BOARD_MANIFESTS_MAX - GW_BOARD_LOOSE_MAX) / GW_BOARD_POLICIES_MAX > LISTED + GW_HEAD_ADAPTERS_MAX,
	       "adapters leave some of a policy's share for its steps");

uint32_t gw_board_steps_max(const struct gw_board *b)
{
	size_t room = GW_BOARD_MANIFESTS_MAX - GW_BOARD_LOOSE_MAX;

	for (size_t i = 0; i < b->policy_count; i++)
		room -= b->policies[i]->head ? b->policies[i]->head->adapters.count : 0;
	return (uint32_t)gw_min_u64(GW_BOARD_STEPS_MAX, room / (b->policy_count ? b->policy_count : 1) - LISTED);
}

void gw_board_reach_policy(struct gw_board *b, struct policy *p)
{
	const struct entry *newest = gw_board_entry(b, &p->head->manifest);
	const struct gw_head_entry *anchor = anchor_after(p->head, NULL);
	struct walk w = {p->head->manifest, p->head->newest, gw_board_steps_max(b), NULL};
	uint32_t i;

	p->chain_known = 0;
	if (newest && gw_head_names(p->head, &newest->m, NULL) != 0) {
		gw_board_log(b, p->from, GW_LOGGED(head_contradicts));
		return;
	}
	p->lowest = p->head->newest;
	for (i = 0; i < p->head->anchor_count; i++)
		reach_one(b, p, &p->head->anchors[i].manifest);
	for (i = 0; i < p->head->skip_count; i++)
		reach_one(b, p, &p->head->skips[i].manifest);
	for (i = 0; i < p->head->adapters.count; i++)
		reach_one(b, p, &p->head->adapters.v[i].manifest);
	p->chain_known =
		(uint8_t)reach_chain(b, p, &w, anchor ? b->cfg.retain : UINT32_MAX, anchor ? steps_begin(p->head, anchor) : 0);
	if (p->chain_known)
		reach_own(b, p, &w);
	for (i = 0; i < p->head->anchor_count; i++)
		if (!gw_head_is_bridge(p->head, i))
			p->chain_known &= (uint8_t)reach_between(b, p, &p->head->anchors[i], &w);
	reach_sources(b, p, &w);
	reach_fetched(b, p, &w);
	gw_board_reach_bridges(b, p, w.bridge, w.left);
}
