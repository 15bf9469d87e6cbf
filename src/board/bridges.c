/*
 * What a head reaches through its bridges (proto/MANIFEST.md, "Bridges"): the manifests of their sources, and what
 * leads to these sources in earlier runs. Such entries are marked `past`.
 */
#include "board/inner.h"

/* A manifest that nobody sends must not keep a host from fetching an anchor. */
#define PENDING_NS (10 * SECOND)

static int is_same_run(const uint8_t *a, const uint8_t *b)
{
	return !memcmp(a, b, GW_RUN_BYTES);
}

const uint8_t *gw_board_from_run(const struct gw_board *b, const struct gw_manifest *m)
{
	const struct entry *source;

	if (m->kind != GW_KIND_BRIDGE)
		return m->run;
	source = gw_board_entry(b, &m->previous);
	if (!source || source->refuted || !gw_manifest_applies(&source->m) || source->m.to != m->from ||
	    strcmp(source->m.policy, m->policy) != 0 || memcmp(&source->m.after, &m->before, sizeof m->before) != 0)
		return NULL;
	return source->m.run;
}

int gw_board_past_run(const struct policy *p, const uint8_t run[GW_RUN_BYTES])
{
	for (uint32_t i = 0; i < p->past_count; i++)
		if (is_same_run(p->past[i].run, run))
			return (int)i;
	return -1;
}

const struct served *gw_board_past_position(const struct gw_board *b, const struct policy *p)
{
	const struct served *best = NULL;

	if (gw_board_position(b, p->head->run) != GW_VERSION_NONE || !gw_board_follows(b, p->name))
		return NULL;
	for (const struct served *s = b->served; s < b->served + b->served_count; s++)
		if (gw_board_position(b, s->run) != GW_VERSION_NONE && !gw_board_policy_of_run(b, s->run) &&
		    (!best || s->is_staged))
			best = s;
	return best;
}

static void mark(struct entry *e, uint32_t *left)
{
	if (e->reachable || !*left)
		return;
	--*left;
	e->reachable = e->was_reachable = e->past = 1;
}

/* Returns NULL and asks for the manifest if it is missing. */
static struct entry *find_or_ask(struct gw_board *b, const struct gw_digest *id, int *missing)
{
	struct entry *e = gw_board_entry(b, id);

	if (e || gw_board_is_zero(id))
		return e;
	*missing = 1;
	if (!gw_board_is_verifying(b, id))
		gw_board_ask(b, id);
	return NULL;
}

/* A host that was away when a run ended has never heard of the last patches of that run. */
static void ask_for_missed_patches(struct gw_board *b, const struct policy *p, const struct entry *e, int *missing)
{
	const struct served *own = gw_board_past_position(b, p);

	for (uint32_t n = 0; own && e && n < b->cfg.retain; n++) {
		if (is_same_run(own->run, e->m.run) && e->m.from <= gw_board_position(b, own->run))
			return;
		e = find_or_ask(b, &e->m.previous, missing);
	}
}

static void reach_source(struct gw_board *b, struct policy *p, const struct entry *bridge, uint32_t *left, int *missing)
{
	struct entry *source = find_or_ask(b, &bridge->m.previous, missing);
	int i;

	if (!source || !gw_board_from_run(b, &bridge->m))
		return;
	mark(source, left);
	if (is_same_run(source->m.run, p->head->run))
		return;
	i = gw_board_past_run(p, source->m.run);
	if (i < 0 && p->past_count == PAST_RUNS_MAX)
		return;
	if (i < 0) {
		i = (int)p->past_count++;
		p->past[i].last = 0;
		memcpy(p->past[i].run, source->m.run, GW_RUN_BYTES);
	}
	p->past[i].last = gw_max_u64(p->past[i].last, source->m.to);
	ask_for_missed_patches(b, p, source, missing);
}

/* Marks what is here of the past runs, up to the versions at which bridges leave them. Returns whether that has
 * uncovered another bridge. */
static int reach_past_runs(struct gw_board *b, struct policy *p, uint32_t *left, int *missing)
{
	const struct gw_map_entry *me;
	size_t at = 0;
	int more = 0;

	while (*left && (me = gw_map_next(&b->entries, &at))) {
		struct entry *e = me->value;
		const int i = e->reachable || !gw_manifest_applies(&e->m) ? -1 : gw_board_past_run(p, e->m.run);

		if (i < 0 || e->m.to > p->past[i].last || strcmp(e->m.policy, p->name) != 0)
			continue;
		mark(e, left);
		if (e->m.kind == GW_KIND_BRIDGE && gw_board_entry(b, &e->m.previous)) {
			reach_source(b, p, e, left, missing);
			more = 1;
		} else if (e->m.kind == GW_KIND_BRIDGE && gw_board_past_position(b, p)) {
			(void)find_or_ask(b, &e->m.previous, missing);
		}
	}
	return more;
}

void gw_board_reach_bridges(struct gw_board *b, struct policy *p, const struct entry *first, uint32_t left)
{
	int missing = 0;

	left += GW_HEAD_BRIDGES_MAX; /* The sources of the listed bridges always have room. */
	p->past_count = 0;
	if (first)
		reach_source(b, p, first, &left, &missing);
	for (uint32_t i = 0; i < p->head->anchor_count; i++) {
		const struct entry *e = gw_board_entry(b, &p->head->anchors[i].manifest);

		if (!gw_head_is_bridge(p->head, i))
			continue;
		if (!e)
			missing = 1;
		else if (e->reachable && e->m.kind == GW_KIND_BRIDGE)
			reach_source(b, p, e, &left, &missing);
	}
	while (p->past_count && reach_past_runs(b, p, &left, &missing))
		continue;
	if (!missing)
		p->pending_until_ns = 0;
	else if (!p->pending_until_ns)
		p->pending_until_ns = b->now + PENDING_NS;
}

int gw_board_continues_a_run(const struct gw_board *b, const struct policy *p, const struct entry *anchor)
{
	for (uint32_t i = 0; gw_board_is_zero(&anchor->m.previous) && i < p->head->anchor_count; i++) {
		const struct entry *e = gw_board_entry(b, &p->head->anchors[i].manifest);
		const uint8_t *from = e && e->m.to == anchor->m.to ? gw_board_from_run(b, &e->m) : NULL;

		if (from && !is_same_run(from, anchor->m.run))
			return 1;
	}
	return 0;
}

static int lacks_anchor(const struct gw_board *b, const char *policy)
{
	const struct gw_head *h = gw_board_head(b, policy);

	return h && !h->anchor_count;
}

/* The anchor is derived from the newest stored one. Later runs have greater IDs; in case one does not, the clock must
 * agree. */
int gw_board_leads_to_first_anchor(const struct gw_board *b, const struct gw_manifest *m)
{
	const struct gw_map_entry *me;

	if (m->kind == GW_KIND_ADAPTER || !lacks_anchor(b, m->policy))
		return 0;
	for (size_t at = 0; (me = gw_map_next(&b->entries, &at));) {
		const struct entry *e = me->value;
		const int order = memcmp(e->m.run, m->run, GW_RUN_BYTES);

		if (e->whole && e->m.kind == GW_KIND_ANCHOR && !strcmp(e->m.policy, m->policy) &&
		    (order ? order > 0 : e->m.to > m->to) && e->m.created_ns > m->created_ns)
			return 0;
	}
	return 1;
}

/* No manifest names these, and a host needs them to recognise its base and to find a short path from there. */
void gw_board_send_past_entries(struct gw_board *b, struct link *l)
{
	const struct gw_map_entry *me;

	for (size_t at = 0; (me = gw_map_next(&b->entries, &at));) {
		const struct entry *e = me->value, *before = e->past ? gw_board_entry(b, &e->m.previous) : NULL;
		const int is_step = e->m.kind == GW_KIND_TRANSITION && !(before && before->m.to == e->m.to);

		if (e->past && !is_step && lacks_anchor(b, e->m.policy))
			gw_board_send_manifest(b, l, e);
	}
}
