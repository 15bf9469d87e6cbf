/*
 * The cheapest way to the newest version, by bytes still to be fetched. Every step leads to a later version, so one
 * walk over the versions in order finds it (Cormen, Leiserson, Rivest, Stein, "Introduction to Algorithms", 24.2).
 * Bridges lead from one run to another, and the walk is repeated for each earlier run.
 */
#include "base/log.h"
#include "board/inner.h"
#include "trust/name.h"

enum { WAY_MAX = 2 * GW_BOARD_STEPS_MAX, HELD_SHARE = 16, STEP_COST = 4096 };
#define HEADS_RUN UINT32_MAX
#define FAR UINT64_MAX
#define NOWHERE_COST (2 * WAY_MAX * GW_OBJECT_MAX_BYTES)
#define DEAD_END_NS (60 * SECOND) /* what nobody has sent for so long, nobody has */
#define NOTHING GW_VERSION_NONE /* where a host is that has nothing: it comes first */

/* A version, or nothing. */
struct node {
	uint32_t run; /* 0 for nothing, 1 + an index in the policy's past runs, or HEADS_RUN */
	uint64_t version;
	uint64_t dist;
	struct entry *via; /* the last step to it */
};

struct edge {
	struct node *from, *to;
	uint64_t cost;
	struct entry *entry;
};

struct graph {
	struct node *nodes; /* in order */
	struct edge *edges; /* in order of where they begin */
	size_t n, edge_count;
	const struct gw_board *board;
	const struct policy *policy;
	int is_own;		 /* The walk is for this host's engines, which may be in a past run but never go to one. */
	const struct node *past; /* where they are in that case, or NULL */
};

static const struct served *served_of(const struct gw_board *b, const uint8_t run[GW_RUN_BYTES])
{
	static const struct served nothing = {.version = GW_VERSION_NONE, .staged = GW_VERSION_NONE};
	size_t i;

	for (i = 0; i < b->served_count; i++)
		if (memcmp(b->served[i].run, run, GW_RUN_BYTES) == 0)
			return &b->served[i];
	return &nothing;
}

uint64_t gw_board_served_version(const struct gw_board *b, const uint8_t run[GW_RUN_BYTES])
{
	return served_of(b, run)->version;
}

uint64_t gw_board_position(const struct gw_board *b, const uint8_t run[GW_RUN_BYTES])
{
	const struct served *s = served_of(b, run);

	return s->staged != GW_VERSION_NONE ? s->staged : s->version;
}

/* Nothing first, then versions as they rise. */
static int compare(uint64_t a, uint64_t b)
{
	return a + 1 < b + 1 ? -1 : a + 1 > b + 1;
}

static int by_version(const void *a, const void *b)
{
	const struct node *x = a, *y = b;

	return x->run != y->run ? compare(x->run, y->run) : compare(x->version, y->version);
}

static int by_start(const void *a, const void *b)
{
	const struct edge *x = a, *y = b;
	int order = by_version(x->from, y->from);

	return order ? order : compare(x->entry->m.created_ns, y->entry->m.created_ns);
}

/* `run` is the head's or a past one. */
static struct node key_of(const struct graph *g, const uint8_t *run, uint64_t version)
{
	const int past = gw_board_past_run(g->policy, run);

	return (struct node){.run = version == NOTHING ? 0 : past < 0 ? HEADS_RUN : 1 + (uint32_t)past, .version = version};
}

static struct node start_key(const struct graph *g, const struct entry *e)
{
	return key_of(g, gw_board_from_run(g->board, &e->m), e->m.kind == GW_KIND_ANCHOR ? NOTHING : e->m.from);
}

static struct node *node_at(const struct graph *g, struct node key)
{
	return bsearch(&key, g->nodes, g->n, sizeof key, by_version);
}

/* A version of the head's run. */
static struct node *node_find(const struct graph *g, uint64_t version)
{
	return node_at(g, key_of(g, g->policy->head->run, version));
}

static struct node *start_of(const struct graph *g, const struct entry *e)
{
	return node_at(g, start_key(g, e));
}

/* An object has at most 2^42 bytes and fewer than 2^21 pieces. */
static uint64_t bytes_here(const struct entry *e)
{
	return e->whole ? e->m.object_bytes : e->pieces ? e->m.object_bytes * e->here / e->pieces : 0;
}

/* What is here need not be fetched, but still be staged; an anchor would have to be loaded whole by engines that hold a
 * version. What nobody sends costs more than all else together. */
static uint64_t edge_cost(const struct gw_board *b, const struct entry *e, int holds_a_version)
{
	const uint64_t here = bytes_here(e);
	uint64_t bytes = e->m.object_bytes;

	if (e->nowhere_until_ns > b->now && !e->whole)
		return NOWHERE_COST;
	if (!holds_a_version || e->m.kind != GW_KIND_ANCHOR)
		bytes -= here - here / HELD_SHARE;
	return gw_min_u64(bytes, GW_OBJECT_MAX_BYTES) + STEP_COST;
}

static int is_in_graph(const struct policy *p, const uint8_t *run)
{
	return run && (memcmp(run, p->head->run, GW_RUN_BYTES) == 0 || gw_board_past_run(p, run) >= 0);
}

/* Nobody keeps a past anchor for others, so it counts only where it is stored. */
static int is_step(const struct gw_board *b, const struct policy *p, const struct entry *e)
{
	return e->reachable && !e->refuted && e->failed_until_ns <= b->now && gw_manifest_applies(&e->m) &&
	       is_in_graph(p, e->m.run) && is_in_graph(p, gw_board_from_run(b, &e->m)) &&
	       (!e->past || e->m.kind != GW_KIND_ANCHOR || e->whole || (e->mine && !e->pieces));
}

/* Each version once. */
static void nodes_sort(struct graph *g)
{
	size_t n = 1;

	qsort(g->nodes, g->n, sizeof *g->nodes, by_version);
	for (size_t i = 1; i < g->n; i++)
		if (by_version(&g->nodes[i], &g->nodes[n - 1]))
			g->nodes[n++] = g->nodes[i];
	g->n = n;
}

/* The versions that manifests of the head's run lead from and to, and where this host is. g has room for all entries.
 */
static void graph_make(const struct gw_board *b, const struct policy *p, struct graph *g)
{
	const uint64_t base = gw_board_position(b, p->head->run);
	const struct served *past = p->past_count ? gw_board_past_position(b, p) : NULL;
	const struct gw_map_entry *me;
	size_t at = 0;

	*g = (struct graph){.nodes = g->nodes, .edges = g->edges, .board = b, .policy = p};
	g->nodes[g->n++] = key_of(g, p->head->run, NOTHING);
	g->nodes[g->n++] = key_of(g, p->head->run, base);
	while ((me = gw_map_next(&b->entries, &at))) {
		struct entry *e = me->value;

		if (!is_step(b, p, e))
			continue;
		g->nodes[g->n++] = start_key(g, e);
		g->nodes[g->n++] = key_of(g, e->m.run, e->m.to);
		g->edges[g->edge_count++] = (struct edge){.cost = edge_cost(b, e, base != GW_VERSION_NONE || past), .entry = e};
	}
	nodes_sort(g);
	for (size_t i = 0; i < g->edge_count; i++) {
		const struct entry *e = g->edges[i].entry;

		g->edges[i].from = start_of(g, e);
		g->edges[i].to = node_at(g, key_of(g, e->m.run, e->m.to));
	}
	if (past && gw_board_past_run(p, past->run) >= 0)
		g->past = node_at(g, key_of(g, past->run, gw_board_position(b, past->run)));
	qsort(g->edges, g->edge_count, sizeof *g->edges, by_start);
}

/* No engine is taken to an anchor that is older than what it holds, as long as there is another way. */
static int begins(const struct graph *g, const struct entry *e, uint64_t base, const struct entry *anchor)
{
	return (base == GW_VERSION_NONE || e->m.to > base) && (!anchor || e == anchor) && !(g->is_own && e->past);
}

/* From `base` (GW_VERSION_NONE: not known) and from nothing at once. held: only over what is whole. anchor: the only one
 * that counts, or NULL. */
static void shortest(struct graph *g, uint64_t base, int held, const struct entry *anchor)
{
	for (size_t i = 0; i < g->n; i++) {
		struct node *n = &g->nodes[i];

		n->dist = !n->run || (n->run == HEADS_RUN && n->version == base) || (g->is_own && n == g->past) ? 0 : FAR;
		n->via = NULL;
	}
	for (size_t i = 0; i < g->edge_count * (1 + g->policy->past_count); i++) {
		const struct edge *e = &g->edges[i % g->edge_count];
		const uint64_t dist = gw_min_u64(e->from->dist, FAR / 2) + e->cost;

		if (e->from->dist == FAR || e->entry->deferred || (held && !e->entry->whole) || dist >= e->to->dist ||
		    (e->from->version == NOTHING && !begins(g, e->entry, base, anchor)))
			continue;
		e->to->dist = dist;
		e->to->via = e->entry;
	}
}

/* The newest version to which there is a way, beyond `base`; NULL for none. */
static const struct node *farthest(const struct graph *g, uint64_t base)
{
	for (size_t i = g->n; i-- > 1 && g->nodes[i].run == HEADS_RUN;)
		if (g->nodes[i].dist != FAR)
			return g->nodes[i].version != base ? &g->nodes[i] : NULL;
	return NULL;
}

/* --- rebuilding --- */

struct entry *gw_board_newest_anchor(const struct gw_board *b, const struct gw_head *h)
{
	const struct gw_head_entry *best = NULL;

	for (uint32_t i = 0; i < h->anchor_count; i++)
		if (!best || h->anchors[i].to > best->to)
			best = &h->anchors[i];
	return best ? gw_board_entry(b, &best->manifest) : NULL;
}

static struct entry *skip_after(const struct gw_board *b, const struct gw_head *h, const struct entry *anchor)
{
	for (uint32_t i = 0; anchor && i < h->skip_count; i++)
		if (h->skips[i].from == anchor->m.to)
			return gw_board_entry(b, &h->skips[i].manifest);
	return NULL;
}

/* The head's anchors, and then its skips. */
static struct entry *listed(const struct gw_board *b, const struct gw_head *h, uint32_t i)
{
	return gw_board_entry(b, i < h->anchor_count ? &h->anchors[i].manifest : &h->skips[i - h->anchor_count].manifest);
}

/* A host whose engines are served needs no anchors or skips, unless it keeps them for newcomers. One that has the base
 * keeps none. */
static int may_rebuild(const struct gw_board *b, const struct policy *p)
{
	return p->rebuilds && b->now >= p->differs_until_ns && !gw_board_has_base(b, p) &&
	       (p->keeps || (gw_board_follows(b, p->name) && gw_board_served_version(b, p->head->run) == GW_VERSION_NONE));
}

/* It is being built, or it is built and the store has yet to open it. */
static int is_in_the_making(const struct entry *e)
{
	return e->rebuilt == REBUILD_ORDERED && !e->whole && e->here == e->pieces;
}

/* After shortest(): whether the way to e's version starts at a stored anchor and lacks fewer bytes than e has. */
static int is_cheaper_to_rebuild(const struct graph *g, const struct entry *e)
{
	const struct entry *step, *anchor = NULL;
	uint64_t lacks = 0;

	for (const struct node *at = node_find(g, e->m.to); at && (step = at->via); at = start_of(g, step)) {
		if (at->dist >= NOWHERE_COST)
			return 0;
		lacks += step->m.object_bytes - bytes_here(step);
		anchor = step;
	}
	return anchor && anchor->whole && lacks <= e->m.object_bytes;
}

/* Takes the listed anchors and skips that this host can rebuild out of the graph. Returns how many these are. */
static uint32_t defer(const struct gw_board *b, const struct policy *p, struct graph *g)
{
	const uint32_t n = p->head->anchor_count + p->head->skip_count;
	uint32_t count = 0;
	struct entry *e;

	for (uint32_t i = 0; i < n; i++) {
		if (!(e = listed(b, p->head, i)) || !is_step(b, p, e) || e->m.kind == GW_KIND_BRIDGE)
			continue;
		e->deferred = is_in_the_making(e) || (e->rebuilt == REBUILD_NOT_TRIED && !e->mine && !e->told);
		count += e->deferred;
	}
	if (count)
		shortest(g, GW_VERSION_NONE, 0, NULL);
	for (uint32_t i = 0; count && i < n; i++) {
		if (!(e = listed(b, p->head, i)) || !e->deferred || is_in_the_making(e) || is_cheaper_to_rebuild(g, e))
			continue;
		e->deferred = 0;
		count--;
	}
	return count;
}

int gw_board_may_order(const struct gw_board *b, const struct entry *e)
{
	const struct entry *last = gw_board_entry(b, &b->last_rebuilt);

	/* The last one replaces what it was built from, as soon as the store has opened it. */
	return e->rebuilt == REBUILD_NOT_TRIED && !b->is_rebuilding && !(last && is_in_the_making(last));
}

struct gw_rebuild_from *gw_board_order_rebuild(struct gw_board *b, struct entry *e, uint32_t count)
{
	const size_t bytes = sizeof(struct gw_rebuild_from) + count * sizeof(struct gw_digest);
	struct gw_rebuild_from *from = gw_arena_alloc(&b->out->arena, bytes);
	struct gw_action *a;

	if (!from) {
		b->err = GW_ENOMEM;
		return NULL;
	}
	memset(from, 0, bytes);
	from->count = count;
	a = gw_actions_add(b->out, GW_ACT_REBUILD);
	a->object = b->last_rebuilt = e->m.id;
	a->data = (struct gw_bytes){(const uint8_t *)from, bytes};
	b->is_rebuilding = 1;
	e->rebuilt = REBUILD_ORDERED;
	e->source = 1;
	return from;
}

/* Orders e if all that it is built from is whole. anchor: where a skip starts, or NULL for an anchor. */
static void order_rebuild(struct gw_board *b, struct graph *g, struct entry *e, const struct entry *anchor)
{
	struct gw_rebuild_from *from;
	const struct entry *step;
	uint32_t n = 0;

	if (!gw_board_may_order(b, e))
		return;
	shortest(g, GW_VERSION_NONE, 1, anchor);
	for (const struct node *at = node_find(g, e->m.to); at && (step = at->via); at = start_of(g, step))
		n++;
	from = n ? gw_board_order_rebuild(b, e, n - 1) : NULL;
	for (const struct node *at = node_find(g, e->m.to); from && (step = at->via); at = start_of(g, step))
		*(--n ? &from->patches[n - 1] : &from->anchor) = step->m.id;
}

static int is_fetched_instead(const struct entry *e)
{
	return e && !e->whole && !e->deferred;
}

/* Runs before any way is chosen, so that none leads over what is going to be rebuilt. */
static void rebuild(struct gw_board *b, const struct policy *p, struct graph *g)
{
	struct entry *anchor = gw_board_newest_anchor(b, p->head), *skip = skip_after(b, p->head, anchor), *e;
	uint32_t deferred;

	if (!may_rebuild(b, p))
		return;
	deferred = defer(b, p, g);
	if (is_fetched_instead(anchor) || is_fetched_instead(skip))
		return;
	shortest(g, GW_VERSION_NONE, 0, anchor && anchor->whole ? anchor : NULL);
	for (const struct node *at = farthest(g, GW_VERSION_NONE); at && (e = at->via); at = start_of(g, e)) {
		e->source = e->whole || deferred;
		e->kept |= deferred != 0;
	}
	if (anchor && anchor->deferred)
		order_rebuild(b, g, anchor, NULL);
	else if (skip && skip->deferred)
		order_rebuild(b, g, skip, anchor);
}

/* --- anchors that the region supplies --- */

/* Takes the anchors that this host must not fetch yet out of the graph. Returns the newest anchor if it is one of them. */
static struct entry *await_anchors(struct gw_board *b, const struct policy *p, const struct graph *g)
{
	struct entry *awaited = NULL;

	for (size_t i = 0; i < g->edge_count; i++) {
		struct entry *e = g->edges[i].entry;

		if (e->m.kind != GW_KIND_ANCHOR || e->deferred)
			continue;
		e->deferred = is_in_the_making(e) || gw_board_awaits(b, p, e);
		if (e->deferred && e == gw_board_newest_anchor(b, p->head))
			awaited = e;
	}
	return awaited;
}

/* After shortest(): whether patches that somebody sends lead to the anchor's version or beyond. */
static int gets_past(const struct graph *g, const struct entry *anchor)
{
	const struct node *far = farthest(g, GW_VERSION_NONE);

	return far && far->version >= anchor->m.to && far->dist < NOWHERE_COST;
}

/* An anchor that no head lists stays only until its successor is in the region, and one that was built from the base only
 * while it is needed. */
static void collect_anchors(struct gw_board *b, const struct policy *p)
{
	const struct entry *newest = p->head ? gw_board_newest_anchor(b, p->head) : NULL;
	const struct gw_map_entry *me;
	size_t at = 0;

	while (newest && (me = gw_map_next(&b->entries, &at))) {
		struct entry *e = me->value;

		if (e->m.kind != GW_KIND_ANCHOR || e->on_way || e->kept || e->source || strcmp(e->m.policy, p->name) != 0)
			continue;
		if (e->past ? newest->whole || newest->supplied_ns || (p->knows_keeping && !may_rebuild(b, p))
			    : gw_board_is_built_in_vain(b, p, e))
			gw_board_collect(b, e);
	}
}

/* --- telling --- */

static void want(struct gw_board *b, struct entry *e, uint64_t key)
{
	struct gw_action *a;

	if (e->told && e->key == key)
		return;
	a = gw_actions_add(b->out, GW_ACT_TELL);
	/* Its way has become another: what is half here stays, and is served. */
	a->event.kind = e->told && !key ? GW_EV_UNWANT : GW_EV_WANT;
	a->event.now_ns = b->now;
	a->event.wall_ns = b->wall;
	a->event.object = e->m.id;
	a->event.manifest = &e->m;
	a->event.raw = (struct gw_bytes){e->raw, e->n};
	a->event.key = key;
	a->event.supplier = e->supplied_ns ? e->supplier : 0;
	e->told = 1;
	e->key = key;
}

static void path_action(struct gw_board *b, struct policy *p, const struct entry *first)
{
	struct gw_action *a;

	if (!first || !first->whole || gw_digest_equal(&p->path_told, &first->m.id))
		return;
	p->path_told = first->m.id;
	a = gw_actions_add(b->out, GW_ACT_PATH);
	a->object = first->m.id;
	a->version = first->m.to;
}

int gw_board_follows(const struct gw_board *b, const char *policy)
{
	return !b->follows[strspn(b->follows, ", ")] || gw_name_listed(b->follows, policy);
}

enum way { LEADS_ON, ENDS, IS_NOT_SENT };

/* From nothing one may get farther than from `base`, or as far without a step that nobody sends: those below a skip are
 * nobody's to keep. A newer version comes before its manifest, so it is what is known that counts. */
static enum way way_judge(struct graph *g, uint64_t base)
{
	const struct node *far;
	struct node from_base;

	shortest(g, base, 0, NULL);
	far = farthest(g, base);
	from_base = far ? *far : (struct node){.version = base};
	shortest(g, GW_VERSION_NONE, 0, NULL);
	far = farthest(g, base);
	if (far && far->version == from_base.version)
		return from_base.dist >= NOWHERE_COST && far->dist < NOWHERE_COST ? IS_NOT_SENT : LEADS_ON;
	return far && far->version > from_base.version ? ENDS : LEADS_ON;
}

/* Where the way begins: what this host is at, or nothing where that is a dead end. An anchor is dear, so what may
 * yet come is waited for. */
static uint64_t way_from(const struct gw_board *b, struct policy *p, struct graph *g)
{
	const uint64_t base = gw_board_position(b, p->head->run);
	const enum way way = base == GW_VERSION_NONE || base >= p->head->newest ? LEADS_ON : way_judge(g, base);

	if (way == LEADS_ON) {
		p->lost = 0;
		p->lost_at_ns = 0;
		return base;
	}
	if (!p->lost_at_ns)
		p->lost_at_ns = b->now + DEAD_END_NS;
	p->lost |= (way == ENDS && p->chain_known) || b->now >= p->lost_at_ns;
	return p->lost ? GW_VERSION_NONE : base;
}

/* Walks the way back from the newest; the swarm gets it newest first. on_path marks what some way needs. */
static void path_one(struct gw_board *b, struct policy *p, struct graph *g, struct gw_map *on_path)
{
	struct entry *first = NULL, *awaited, *e;
	const struct node *at;
	uint64_t base;

	p->steps = 0;
	p->path_bytes = 0;
	p->no_path = 0;
	if (!p->head || p->refuted)
		return;
	graph_make(b, p, g);
	rebuild(b, p, g);
	awaited = await_anchors(b, p, g);
	base = way_from(b, p, g);
	g->is_own = 1;
	shortest(g, base, 1, NULL);
	at = farthest(g, GW_VERSION_NONE);
	p->fetched = at ? at->version : GW_VERSION_NONE;
	if (!gw_board_follows(b, p->name) || b->cfg.expects_held)
		return;
	shortest(g, base, 0, NULL);
	if (awaited && !gets_past(g, awaited))
		gw_board_request(b, p, awaited, base != GW_VERSION_NONE);
	at = node_find(g, p->head->newest);
	if (!at || at->dist == FAR) {
		p->no_path = 1; /* as far as one gets: a head is faster than its manifest */
		at = farthest(g, base);
	}
	for (; at && (e = at->via); at = start_of(g, e)) {
		if (gw_map_put(on_path, &e->m.id, sizeof e->m.id, e, NULL) != 0)
			b->err = GW_ENOMEM;
		p->steps++;
		p->path_bytes += e->m.object_bytes - bytes_here(e);
		p->next_step = e->m.id;
		first = e;
	}
	if (!p->no_path && (!first || first->whole || first->m.kind != GW_KIND_ANCHOR) && (!awaited || gets_past(g, awaited)))
		p->needs_anchor_ns = 0;
	path_action(b, p, first);
}

/* --- for newcomers --- */

/* Marks the way from nothing as far as it leads, since each version is heard of before its manifest and its step are here.
 * Nonzero where it leads to the newest and is all whole. */
static int keep_way(struct graph *g, uint64_t newest)
{
	const struct node *at = farthest(g, GW_VERSION_NONE);
	int whole = at && at->version >= newest;
	struct entry *e;

	for (; at && (e = at->via); at = start_of(g, e)) {
		e->kept = 1;
		whole &= e->whole;
	}
	return whole;
}

/* Who began with an anchor needs the way from there. */
static void keep_fetched(struct gw_board *b, const struct policy *p, struct graph *g)
{
	for (size_t i = 0; i < g->edge_count; i++) {
		const struct entry *e = g->edges[i].entry;

		if (!e->whole || !gw_board_is_fetched(b, p, e))
			continue;
		shortest(g, GW_VERSION_NONE, 1, e);
		(void)keep_way(g, p->head->newest);
	}
}

/* A run that continues another costs a region a patch. If the region cannot rebuild its anchor, the first host that needs it
 * fetches it. */
static int waits_for_a_newcomer(const struct gw_board *b, const struct policy *p, const struct entry *anchor)
{
	return p->rebuilds && !anchor->whole && !anchor->deferred && !gw_board_is_supplied(b, anchor) &&
	       gw_board_continues_a_run(b, p, anchor);
}

/* From the newest anchor; and while that is on its way, whatever way is whole here. g: of that policy. */
static void keep(struct gw_board *b, const struct policy *p, struct graph *g)
{
	const struct entry *anchor = NULL;
	uint32_t i;

	if (!p->head || p->refuted || !p->keeps || gw_board_has_base(b, p))
		return;
	g->is_own = 0;
	keep_fetched(b, p, g);
	for (i = 0; i < p->head->anchor_count; i++) {
		const struct entry *e = gw_board_entry(b, &p->head->anchors[i].manifest);

		if (e && e->m.kind != GW_KIND_BRIDGE && (!anchor || e->m.to > anchor->m.to))
			anchor = e;
	}
	shortest(g, GW_VERSION_NONE, anchor && waits_for_a_newcomer(b, p, anchor), anchor);
	if (keep_way(g, p->head->newest))
		return;
	shortest(g, GW_VERSION_NONE, 1, NULL);
	(void)keep_way(g, p->head->newest);
}

/* No way leads over adapters: all that are listed are wanted. */
static void want_adapters(struct gw_board *b, const struct policy *p, struct gw_map *on_path)
{
	for (uint32_t i = 0; p->head && !p->refuted && i < p->head->adapters.count; i++) {
		struct entry *e = gw_board_entry(b, &p->head->adapters.v[i].manifest);

		if (!e || !e->reachable)
			continue;
		e->kept |= p->keeps;
		if (gw_board_follows(b, p->name) && gw_map_put(on_path, &e->m.id, sizeof e->m.id, e, NULL) != 0)
			b->err = GW_ENOMEM;
	}
}

static void retry_timer(struct gw_board *b)
{
	const struct gw_map_entry *me;
	uint64_t next = FAR;
	size_t at = 0;

	while ((me = gw_map_next(&b->entries, &at))) {
		const struct entry *e = me->value;

		if (e->failed_until_ns > b->now)
			next = gw_min_u64(next, e->failed_until_ns);
	}
	if (next != FAR && (!b->ask_at || b->ask_at > next))
		gw_board_timer(b, TIMER_ASK, &b->ask_at, next);
}

void gw_board_paths(struct gw_board *b)
{
	const size_t edges = gw_map_count(&b->entries);
	struct graph graph = {.nodes = calloc(2 + 2 * edges, sizeof *graph.nodes),
			      .edges = calloc(edges + 1, sizeof *graph.edges)};
	const struct gw_map_entry *me;
	struct gw_map on_path;
	size_t i, at = 0;

	if (!graph.nodes || !graph.edges) {
		free(graph.nodes);
		free(graph.edges);
		b->err = GW_ENOMEM;
		return;
	}
	gw_map_init(&on_path, 0);
	while ((me = gw_map_next(&b->entries, &at))) {
		struct entry *e = me->value;

		e->kept = e->deferred = 0;
		e->source = (uint8_t)is_in_the_making(e);
	}
	gw_board_make_offer(b);
	for (i = 0; i < b->policy_count; i++) {
		path_one(b, b->policies[i], &graph, &on_path);
		gw_board_supply(b, b->policies[i]);
		keep(b, b->policies[i], &graph);
		want_adapters(b, b->policies[i], &on_path);
	}
	for (at = 0; (me = gw_map_next(&on_path, &at));) {
		struct entry *e = me->value;

		/* An anchor ranks below every patch that is needed. Otherwise a host that lags behind would get its
		 * patches only after a newer anchor had crossed the same border for a newcomer. */
		want(b, e, gw_max_u64(e->m.created_ns / (e->m.kind == GW_KIND_ANCHOR ? 1000 : 1), 1));
	}
	for (at = 0; (me = gw_map_next(&b->entries, &at));) {
		struct entry *e = me->value;

		e->on_way = gw_map_get(&on_path, &e->m.id, sizeof e->m.id) != NULL;
		if (e->on_way)
			continue;
		if (e->kept) /* after all that this host needs itself, newest first */
			want(b, e, gw_max_u64(e->m.created_ns / SECOND, 1));
		else if (e->mine || e->told)
			want(b, e, 0);
	}
	for (i = 0; i < b->policy_count; i++)
		collect_anchors(b, b->policies[i]);
	gw_map_free(&on_path, NULL);
	free(graph.nodes);
	free(graph.edges);
	retry_timer(b);
}
