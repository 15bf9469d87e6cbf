/*
 * From which region a claimed stripe comes: the nearest that has it, there from the host that ranks first for it.
 */
#include "swarm/inner.h"

enum { REGIONS_AT_ONCE = 4, LEAF_PULLERS = 8 };
#define WIDEN_NS (500 * MS)
#define ASK_AGAIN_NS (3 * SECOND)
#define HERALD_NS (10 * SECOND) /* a start finds hundreds of objects */
#define UNKNOWN_RETRY_NS SECOND
#define UNKNOWN_RETRY_EARLY_NS (100 * MS)

enum verdict { FINE, ASK, SKIP };

static int holds_something(const struct object *o, const struct holder *h, uint64_t stripes)
{
	size_t w;

	if (h->whole)
		return 1;
	for (w = 0; h->bits && w < o->words; w++)
		if (h->bits[w] & ~o->own[w] & ~o->covered[w] & stripes)
			return 1;
	return 0;
}

/* A usable host of that region has all of it: no need to look farther. `fetched`: it got it there, as others will. */
static int region_is_whole(const struct gw_swarm *s, const struct object *o, uint32_t region, int fetched)
{
	size_t i;

	for (i = 0; i < o->holder_count; i++) {
		const struct holder *h = o->holders[i];

		if (h->whole && !(fetched && h->origin) && h->peer->region == region &&
		    gw_swarm_peer_usable(s, h->peer))
			return 1;
	}
	return 0;
}

/* What is to be done about a host that might give this stripe. */
static enum verdict judge(const struct gw_swarm *s, const struct object *o, const struct peer *p, uint64_t stripe)
{
	const struct holder *h = p ? gw_swarm_holder_get(o, p) : NULL;
	uint64_t age;

	if (!p)
		return ASK;
	if (p->banned || p->suspect || p->stalled_until_ns > s->now)
		return SKIP;
	if (!p->linked && (p->connect_after_ns > s->now ||
			   (p->connecting && s->now > p->connect_began_ns + 2 * s->cfg.ask_timeout_ns)))
		return SKIP;
	if (gw_swarm_peer_hollow(s, p) && s->now < o->stripes[__builtin_ctzll(stripe)].news_ns + ASK_AGAIN_NS)
		return SKIP; /* the last resort, not one while the others are being asked */
	if (!h || !h->asked_ns)
		return ASK;
	age = s->now - h->asked_ns;
	if (!h->answered)
		return age < s->cfg.ask_timeout_ns ? FINE : age < ASK_AGAIN_NS ? SKIP : ASK;
	if (h->unknown) {
		int early = s->now < o->claimed_ns + s->cfg.ask_timeout_ns;

		return age < (early ? UNKNOWN_RETRY_EARLY_NS : UNKNOWN_RETRY_NS) ? SKIP : ASK;
	}
	if (holds_something(o, h, stripe) ||
	    (gw_swarm_is_heard(s, h) &&
	     !region_is_whole(s, o, p->region, 1))) /* else a neighbour of it has what it lacks */
		return FINE;
	return age < ASK_AGAIN_NS ? SKIP : ASK;
}

/* It gives nothing but words, or is far behind. */
static int is_idle(const struct gw_swarm *s, const struct object *o, const struct peer *p)
{
	const struct holder *h = gw_swarm_holder_get(o, p);

	return gw_swarm_peer_hollow(s, p) || (h && h->trails);
}

/* It has no part in this object, or had none in the last one. */
static int stands_aside(const struct gw_swarm *s, const struct object *o, const struct peer *p)
{
	const struct holder *h = gw_swarm_holder_get(o, p);

	if (h && h->answered)
		return h->unknown && s->now >= o->claimed_ns + s->cfg.ask_timeout_ns;
	return gw_swarm_is_bystander(o, p);
}

/* It has one, as far as is known here. A publisher is spared while others are looked for. */
static int is_proven(const struct gw_swarm *s, const struct object *o, const struct peer *p)
{
	const struct holder *h = gw_swarm_holder_get(o, p);

	if (p->publishes)
		return s->now >= o->claimed_ns + ASK_AGAIN_NS;
	return h && h->answered ? !h->unknown : gw_swarm_is_follower(o, p);
}

struct candidate {
	gw_host host;
	enum verdict verdict;
	uint64_t score;
	uint64_t passed_over; /* the best score of those that stand aside */
};

static struct candidate best_candidate(const struct gw_swarm *s, const struct object *o, uint32_t region, uint32_t stripe,
				       int proven_first)
{
	struct candidate best = {.host = GW_HOST_NONE};

	for (gw_host i = 1; i < s->far_cap; i++) {
		const struct peer *p;
		enum verdict v;
		uint64_t score;

		if (s->far_regions[i] != region)
			continue;
		score = gw_swarm_rendezvous(o->m.run, stripe, s->far_keys[i]);
		if (best.host != GW_HOST_NONE && score <= best.score)
			continue;
		p = gw_swarm_peer_get(s, i);
		if (gw_swarm_is_non_subscriber(o, i, p) && !(p && is_proven(s, o, p))) {
			score >>= 32;
		} else if (p && stands_aside(s, o, p)) {
			best.passed_over = gw_max_u64(best.passed_over, score);
			score >>= 32; /* behind all others */
		} else if (p && is_idle(s, o, p)) {
			score >>= 32;
		} else if (proven_first && !(p && is_proven(s, o, p))) {
			score >>= 16;
		}
		if (best.host != GW_HOST_NONE && score <= best.score)
			continue;
		v = judge(s, o, p, 1ull << stripe);
		if (v != SKIP)
			best = (struct candidate){i, v, score, best.passed_over};
	}
	return best;
}

/* The best ranked host of another region that is worth it; GW_HOST_NONE. Where the first has no part, the next may have none
 * either, and each costs a handshake to ask: any that is known to have one will do. */
static gw_host best_of(const struct gw_swarm *s, const struct object *o, uint32_t region, uint32_t stripe,
		       enum verdict *verdict)
{
	struct candidate best;

	if (region == GW_REGION_MIRROR) {
		*verdict = judge(s, o, gw_swarm_peer_get(s, GW_HOST_MIRROR), 1ull << stripe);
		return *verdict == SKIP ? GW_HOST_NONE : GW_HOST_MIRROR;
	}
	best = best_candidate(s, o, region, stripe, 0);
	if (best.passed_over > best.score)
		best = best_candidate(s, o, region, stripe, 1);
	*verdict = best.verdict;
	return best.host;
}

static struct holder *find_in(struct gw_swarm *s, struct object *o, uint32_t region, uint32_t stripe)
{
	enum verdict verdict = SKIP;
	gw_host best = best_of(s, o, region, stripe, &verdict);
	struct holder *h;
	struct peer *p;

	p = best == GW_HOST_NONE ? NULL : gw_swarm_peer_make(s, best);
	h = p ? gw_swarm_holder_make(s, o, p) : NULL;
	if (!h)
		return NULL;
	h->source |= 1ull << stripe;
	if (verdict == ASK && gw_swarm_link_need(s, p))
		h->ask_due = 1;
	return h;
}

/* Claimed stripes that come by their tree. */
static uint64_t by_tree(const struct gw_swarm *s, const struct object *o)
{
	uint64_t mask = 0;
	uint32_t i;

	for (i = 0; s->roots && i < GW_SWARM_STRIPES; i++)
		if (o->claimed >> i & 1 && !gw_swarm_tree_is_late(s, o, i))
			mask |= 1ull << i;
	return mask & ~o->astray;
}

static void find_parents(struct gw_swarm *s, struct object *o, uint64_t stripes)
{
	const uint64_t untouched = stripes & ~o->subscribed ? gw_swarm_stripes_untouched(o) : 0;
	uint32_t i, k;

	for (i = 0; stripes && i < GW_SWARM_STRIPES; i++)
		for (k = 0; stripes >> i & 1 && k < s->roots; k++) {
			struct holder *h = find_in(s, o, s->trees[i].parents[k], i);

			if (h && untouched >> i & 1)
				gw_swarm_subscribe(s, o, h, 1ull << i);
		}
	if (s->now < o->claimed_ns + 2 * s->cfg.ask_timeout_ns)
		return;
	/* Where those before it do not want it themselves, as when one host alone takes a skip, nothing will come. */
	for (i = 0; i < o->holder_count; i++)
		if (!o->holders[i]->unknown)
			stripes &= ~o->holders[i]->source;
	o->astray |= stripes;
}

/* How long hosts have the first word before a mirror: to answer, and where there are trees, first those that lie on them. */
static uint64_t hosts_first_ns(const struct gw_swarm *s)
{
	return (s->roots ? 3 : 1) * s->cfg.ask_timeout_ns;
}

/* How soon a block would come from that region, as measured; UINT64_MAX where none of its hosts offers any. */
static uint64_t distance_ns(const struct gw_swarm *s, const struct object *o, uint32_t region)
{
	uint64_t least = UINT64_MAX;
	size_t i;

	for (i = 0; i < o->holder_count; i++) {
		const struct holder *h = o->holders[i];

		if (h->peer->region == region && h->count && gw_swarm_peer_usable(s, h->peer))
			least = gw_min_u64(least, h->peer->rtt_ns + GW_BLOCK_MAX * SECOND / gw_swarm_peer_rate(h->peer));
	}
	return least;
}

static int is_nearer(const struct gw_swarm *s, const struct object *o, uint32_t a, uint32_t b)
{
	if (s->regions[a].cost != s->regions[b].cost)
		return s->regions[a].cost < s->regions[b].cost;
	return distance_ns(s, o, a) < distance_ns(s, o, b);
}

/* The only publishers are in this region, and one of them has yet to answer: links to other regions would be opened in vain.
 * Only for a moment, so that hosts there can still answer before a mirror is asked. */
static int comes_from_here(const struct gw_swarm *s, const struct object *o)
{
	const struct region *r = &s->regions[0];

	if (s->roots || !r->publishes || s->now >= o->claimed_ns + TICK_NS)
		return 0;
	for (size_t i = 0; i < r->n; i++) {
		const struct peer *p = r->members[i];
		const struct holder *h = p->publishes ? gw_swarm_holder_get(o, p) : NULL;

		if (p->publishes && (p->connecting || (p->linked && !(h && h->answered))))
			return 1;
	}
	return 0;
}

static void choose_sources(struct gw_swarm *s, struct object *o)
{
	uint8_t done[GW_SWARM_REGIONS_MAX] = {0};
	uint64_t at_once = REGIONS_AT_ONCE + (s->now - o->claimed_ns) / WIDEN_NS, others;
	uint32_t i, k, best;

	for (i = 0; i < o->holder_count; i++)
		o->holders[i]->source = o->holders[i]->pushes;
	if (!o->claimed || comes_from_here(s, o))
		return;
	others = o->claimed & ~o->pushed & ~by_tree(s, o);
	find_parents(s, o, o->claimed & ~o->pushed & ~others);
	for (k = 0; others && k < at_once; k++) {
		best = 0;
		for (i = 1; i < s->region_count; i++)
			if (!done[i] && s->regions[i].n && (!best || is_nearer(s, o, i, best)))
				best = i;
		if (!best || (best == GW_REGION_MIRROR && k && s->now < o->claimed_ns + hosts_first_ns(s)))
			return; /* hosts have the first word */
		done[best] = 1;
		for (i = 0; i < GW_SWARM_STRIPES; i++)
			if (others >> i & 1)
				(void)find_in(s, o, best, i);
		if (region_is_whole(s, o, best, 0))
			return;
	}
}

void gw_swarm_sources_find(struct gw_swarm *s, struct object *o)
{
	gw_swarm_trees_plant(s);
	gw_swarm_subscriptions_review(s, o);
	choose_sources(s, o);
	for (size_t i = 0; i < o->holder_count; i++)
		if (o->holders[i]->ask_due)
			gw_swarm_have_ask(s, o, o->holders[i]);
}

void gw_swarm_sources_ready(struct gw_swarm *s, struct object *o)
{
	struct peer *parents[GW_SWARM_STRIPES] = {0};
	enum verdict verdict;
	uint32_t i, k;

	gw_swarm_trees_plant(s);
	for (i = 0; i < GW_SWARM_STRIPES; i++)
		for (k = 0; o->stripes[i].rank == 0 && k < s->roots; k++) {
			gw_host best = best_of(s, o, s->trees[i].parents[k], i, &verdict);
			struct peer *p = best == GW_HOST_NONE ? NULL : gw_swarm_peer_make(s, best);

			if (p && gw_swarm_link_need(s, p) && !o->stripes[i].yields)
				parents[i] = p;
		}
	/* The owners of the next step are those of this object only if the same hosts fetch both. */
	if (!s->regions[0].publishes && gw_swarm_is_for_all(s, o) && !gw_swarm_later_count(s, o) &&
	    !gw_swarm_is_non_subscriber(o, GW_HOST_SELF, NULL))
		gw_swarm_subscribe_to_next(s, o, parents);
}

void gw_swarm_sources_herald(struct gw_swarm *s, const struct object *o)
{
	enum verdict verdict;

	if (!s->cfg.publishes || s->now < s->herald_after_ns)
		return;
	s->herald_after_ns = s->now + HERALD_NS;
	for (uint32_t i = 0, links = 0; i < s->named && links < GW_SWARM_STRIPES; i++) {
		const uint32_t region = s->by_name[i];
		gw_host best = region ? best_of(s, o, region, 0, &verdict) : GW_HOST_NONE;
		struct peer *p = best == GW_HOST_NONE ? NULL : gw_swarm_peer_make(s, best);

		if (!p)
			continue;
		gw_swarm_link_need(s, p);
		links++;
	}
}

/* Is this region on its way to have it? */
static int is_fetching(const struct gw_swarm *s, const struct object *o, uint32_t region)
{
	size_t i;

	for (i = 0; i < o->holder_count; i++) {
		const struct holder *h = o->holders[i];
		const struct peer *p = h->peer;

		if (p->region != region || p->banned || p->suspect || h->whole)
			continue;
		if (!h->answered || h->unknown) {
			if (s->now < o->claimed_ns + s->cfg.ask_timeout_ns)
				return 1;
		} else if (gw_swarm_is_heard(s, h)) {
			return 1;
		}
	}
	return 0;
}

/* On the way from `source`, does that region come before this one? All are as far from a mirror: there it goes by name. */
static int comes_before(const struct gw_swarm *s, uint32_t region, uint32_t source)
{
	if (source == GW_REGION_MIRROR)
		return strcmp(s->regions[region].name, s->regions[0].name) < 0;
	return gw_swarm_agreed_cost(s, region, source) < gw_swarm_agreed_cost(s, 0, source);
}

/* Any host of the parent region may give what it has, an origin only the stripes that it ranks first for. */
static uint64_t from_parent(const struct gw_swarm *s, const struct object *o, const struct holder *h)
{
	uint64_t stripes = by_tree(s, o) & (h->origin || gw_swarm_peer_hollow(s, h->peer) ? h->source : ~0ull), mask = 0;
	uint32_t i;

	for (i = 0; stripes && i < GW_SWARM_STRIPES; i++)
		if (stripes >> i & 1 && gw_swarm_tree_has(s, i, h->peer->region))
			mask |= 1ull << i;
	return mask;
}

static uint64_t from_elsewhere(struct gw_swarm *s, struct object *o, const struct holder *h)
{
	uint32_t region = h->peer->region, here = gw_swarm_own_cost(s, region), nearer;
	/* An origin gives what its region's other hosts are not there to give: the rest comes from these. */
	uint64_t from = h->whole || gw_swarm_peer_hollow(s, h->peer) ? o->claimed & h->source : o->claimed;

	for (nearer = 1; nearer < s->region_count; nearer++)
		if (nearer != region && s->regions[nearer].n && gw_swarm_own_cost(s, nearer) < here &&
		    comes_before(s, nearer, region) && is_fetching(s, o, nearer))
			break;
	if (nearer == s->region_count)
		return from;
	/* Wait for it, but not for ever: a stripe without news goes the long way. */
	return from & gw_swarm_stripes_late(s, o);
}

/* The whole region waits for the piece table, which is a 2048th of the object at most: where its owner is late, the
 * next few in rank pull it too, from a source that delivers. */
static uint64_t late_leaves(const struct gw_swarm *s, const struct object *o, const struct holder *h)
{
	uint64_t mask = 0;
	uint32_t i;

	if (!o->leaves_left || s->now < o->claimed_ns + s->cfg.ask_timeout_ns || !h->source ||
	    (o->count.border_rx_bytes && !h->delivered_bytes))
		return 0;
	for (i = 0; i < o->leaves && i < GW_SWARM_STRIPES; i++)
		mask |= (uint64_t)(o->stripes[i].rank < LEAF_PULLERS) << i;
	return mask;
}

uint64_t gw_swarm_sources_allowed(struct gw_swarm *s, struct object *o, const struct holder *h, uint64_t *tree)
{
	*tree = from_parent(s, o, h);
	return *tree | (from_elsewhere(s, o, h) & ~by_tree(s, o)) | late_leaves(s, o, h);
}
