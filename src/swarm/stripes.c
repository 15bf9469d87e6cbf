/*
 * Who pulls a stripe across the border: rank, claims, taking over.
 */
#include "base/err.h"
#include "base/log.h"
#include "swarm/inner.h"

enum { YIELDS_MAX = 3, TAKE_OVER = 3, FEW_SILENT = 4, PATIENCE_RANKS_MAX = 7, WATCHING_RANKS = 2, ROUNDS_BEHIND = 4 };
enum { SEEKERS = 2, BYSTANDERS_SHARE = 8 };
#define ROUNDS_MAX_NS (120 * SECOND)
#define SEEK_WIDEN_NS (250 * MS)

/* a before b? Equal scores (not to be expected) go by identity. */
static int better(uint64_t score_a, const uint8_t *id_a, uint64_t score_b, const uint8_t *id_b)
{
	if (score_a != score_b)
		return score_a > score_b;
	return memcmp(id_a, id_b, 32) < 0;
}

static void rank_one(struct gw_swarm *s, struct object *o, uint32_t i)
{
	struct stripe *st = &o->stripes[i];
	uint64_t mine = gw_swarm_rendezvous(o->m.run, i, gw_le64(s->cfg.identity));
	struct peer *top[2] = {NULL, NULL};
	uint64_t score[2] = {0, 0};
	size_t k;

	st->rank = 0;
	for (k = 0; k < s->regions[0].n; k++) {
		struct peer *p = s->regions[0].members[k];
		uint64_t v;

		if (p->absent)
			continue;
		v = gw_swarm_rendezvous(o->m.run, i, gw_le64(p->identity));
		if (better(v, p->identity, mine, s->cfg.identity))
			st->rank++;
		if (!top[0] || better(v, p->identity, score[0], top[0]->identity)) {
			top[1] = top[0];
			score[1] = score[0];
			top[0] = p;
			score[0] = v;
		} else if (!top[1] || better(v, p->identity, score[1], top[1]->identity)) {
			top[1] = p;
			score[1] = v;
		}
	}
	st->first = top[0];
	st->second = top[1];
	st->score = mine;
	st->second_score = score[1];
}

/* Up-to-date followers do not fetch later anchors or cumulative patches, so the replicas that keep one must not wait for them.
 * Every other host ranks all followers, because dozens may need the object at once, with few links between them. */
static bool is_left_to_replicas(const struct gw_swarm *s, const struct object *o)
{
	return o->key < OWN_URGENCY && gw_swarm_is_among_replicas(s, o->custodian_score, o->m.run, o->policy_filter, nullptr);
}

static bool is_known_to_fetch(const struct object *o, const struct peer *p)
{
	const struct holder *h = gw_swarm_holder_get(o, p);

	return gw_swarm_is_custodian(o, p) || (h && h->answered && !h->unknown);
}

/* It is gone, out of reach, or in the middle of something else: nothing is left to it. */
static int is_absent(const struct gw_swarm *s, const struct object *o, const struct peer *p)
{
	return p->suspect || p->banned || p->unreachable || gw_swarm_peer_hollow(s, p) ||
	       gw_swarm_is_bystander(o, p) ||
	       (p->connecting && s->now > gw_max_u64(p->connect_began_ns, s->awake_ns) + 2 * s->cfg.ask_timeout_ns);
}

/* Nor to one that has no part in this object, or does not answer. */
static int is_aside(const struct gw_swarm *s, const struct object *o, const struct holder *h)
{
	uint64_t answer_by = gw_max_u64(gw_max_u64(h->asked_ns, o->opened_ns), s->awake_ns) + s->cfg.ask_timeout_ns;

	if (!h->peer->linked || !h->asked_ns || h->whole)
		return 0;
	if (!h->answered)
		return s->now >= answer_by;
	if (!h->unknown)
		return !gw_swarm_is_heard(s, h);
	/* A follower that is still fetching earlier patches takes this one up later. */
	return s->now >= o->opened_ns + s->cfg.ask_timeout_ns &&
	       (!gw_swarm_is_follower(o, h->peer) || gw_swarm_is_most_urgent(s, o));
}

/* Each of them fetches everything for itself then: said once. */
static void heed_loneliness(struct gw_swarm *s)
{
	const struct region *r = &s->regions[0];
	size_t i = 0;

	while (i < r->n && r->members[i]->unreachable)
		i++;
	if (i == r->n && i && !s->lonely)
		gw_swarm_log_host(s, GW_HOST_NONE, GW_LOGGED(region_unreachable));
	s->lonely = i == r->n && i;
}

/* Marks the region's members for this object. */
static void mark_absent(const struct gw_swarm *s, const struct object *o)
{
	const struct region *r = &s->regions[0];
	const bool is_for_replicas = is_left_to_replicas(s, o);
	size_t i;

	for (i = 0; i < r->n; i++)
		r->members[i]->absent = is_absent(s, o, r->members[i]) || (is_for_replicas && !is_known_to_fetch(o, r->members[i]));
	for (i = 0; i < o->holder_count; i++)
		if (o->holders[i]->peer->region == 0 && is_aside(s, o, o->holders[i]))
			o->holders[i]->peer->absent = 1;
}

/* That member has just become absent, or is no longer. Returns the stripes of which it was, or now is, one of the first
 * two among the others. */
static uint64_t rank_moves(struct object *o, const struct peer *p)
{
	uint64_t mask = 0;
	uint32_t i;

	for (i = 0; i < GW_SWARM_STRIPES; i++) {
		struct stripe *st = &o->stripes[i];
		uint64_t v = gw_swarm_rendezvous(o->m.run, i, gw_le64(p->identity));

		if (!st->second || v >= st->second_score || v == st->score)
			mask |= 1ull << i;
		else if (v > st->score)
			st->rank = p->absent ? st->rank - 1 : st->rank + 1;
	}
	return mask;
}

/* Notes who is absent, and returns the stripes that are to be ranked anew: of hundreds of members a few come and go
 * with each tick, and all stripes of all of them are ten thousands of hashes. */
static uint64_t absent_changed(struct gw_swarm *s, struct object *o)
{
	const struct region *r = &s->regions[0];
	int anew = o->ranks_view != s->view;
	uint64_t mask = anew ? ~0ull : 0, *absent;
	uint32_t i;

	if (anew) {
		absent = realloc(o->absent, (r->n / 64 + 1) * sizeof *absent);
		if (!absent) {
			s->err = GW_ENOMEM;
			return 0;
		}
		o->absent = memset(absent, 0, (r->n / 64 + 1) * sizeof *absent);
		o->ranks_view = s->view;
	}
	for (i = 0; i < r->n; i++) {
		if (r->members[i]->absent == bit_get(o->absent, i))
			continue;
		o->absent[i / 64] ^= 1ull << (i % 64);
		if (!anew)
			mask |= rank_moves(o, r->members[i]);
	}
	return mask;
}

void gw_swarm_stripes_rank(struct gw_swarm *s, struct object *o)
{
	uint64_t mask;

	if (o->ranks_view == s->view && o->ranks_tick == s->ticks)
		return;
	o->ranks_tick = s->ticks;
	heed_loneliness(s);
	if (o->ranks_view != s->view)
		gw_swarm_find_custodians(s, o);
	mark_absent(s, o);
	for (mask = absent_changed(s, o); mask; mask &= mask - 1)
		rank_one(s, o, (uint32_t)__builtin_ctzll(mask));
}

/* Is that host of the region getting pieces, or about to? */
static int advances(const struct gw_swarm *s, const struct object *o, const struct peer *p)
{
	const struct holder *h = p ? gw_swarm_holder_get(o, p) : NULL;

	if (!h || h->whole || p->suspect || !gw_swarm_peer_usable(s, p))
		return 0;
	if (!h->answered)
		return h->asked_ns && s->now < h->asked_ns + s->cfg.ask_timeout_ns;
	if (h->unknown)
		return s->now < o->opened_ns + s->cfg.ask_timeout_ns;
	return gw_swarm_is_heard(s, h);
}

/* No time until something has come; the piece table says nothing of how long pieces take. */
static uint64_t rounds_ns(const struct object *o, uint64_t rounds)
{
	const uint32_t came = gw_swarm_came(o);
	const uint64_t pace_ns = came > o->leaves ? gw_swarm_pace_ns(o) : gw_swarm_guessed_pace_ns(o);

	return came ? gw_min_u64(rounds * pace_ns, ROUNDS_MAX_NS) : 0;
}

/* From when a stripe's silence counts. It rests between its turns, and one that has a long way is some rounds behind the others.
 * An owner could not tell hundreds that it is still at it: those for whom it has no place would take it for silent. */
static uint64_t quiet_since_ns(const struct gw_swarm *s, const struct object *o, uint32_t i)
{
	uint64_t last = gw_swarm_stripe_heard(s, o, i);

	if (o->stripes[i].rank <= WATCHING_RANKS)
		return last;
	return last + gw_max_u64(2 * o->round_ns, rounds_ns(o, ROUNDS_BEHIND));
}

/* So much silence until this host asks the owner, TAKE_OVER times as much until it acts. */
static uint64_t patience_ns(const struct gw_swarm *s, const struct stripe *st)
{
	return s->cfg.silence_ns * gw_min_u64(st->rank, PATIENCE_RANKS_MAX);
}

static struct peer *owner_beside(const struct stripe *st, const struct peer *p)
{
	return st->first == p ? st->second : st->first;
}

uint64_t gw_swarm_stripes_own_from(struct gw_swarm *s, struct object *o, const struct peer *p)
{
	uint32_t i, n = o->n < GW_SWARM_STRIPES ? o->n : GW_SWARM_STRIPES;
	uint64_t mask = 0;

	gw_swarm_stripes_rank(s, o);
	for (i = 0; i < n; i++)
		if (o->stripes[i].rank <= (uint32_t)(o->stripes[i].first == p))
			mask |= 1ull << i;
	return mask;
}

uint64_t gw_swarm_stripes_first_from(struct gw_swarm *s, struct object *o, const struct peer *p)
{
	uint32_t i, n = o->n < GW_SWARM_STRIPES ? o->n : GW_SWARM_STRIPES;
	uint64_t mask = gw_swarm_stripes_own_from(s, o, p);

	for (i = 0; i < n; i++) {
		const struct peer *owner = owner_beside(&o->stripes[i], p);
		/* Most owners of a large region are strangers to this host. They go to a publisher, and to no other origin. */
		int is_trusted = p->publishes && owner && !(owner->linked && gw_swarm_holder_get(o, owner));

		if (is_trusted ? (o->orphaned >> i & 1) != 0 : !advances(s, o, owner))
			mask |= 1ull << i;
	}
	return mask;
}

/* --- claims --- */

static void claims_tell_all(struct gw_swarm *s, struct object *o)
{
	size_t i;

	if (!o->claim_news)
		return;
	o->claim_news = 0;
	for (i = 0; i < s->regions[0].n; i++) {
		struct peer *p = s->regions[0].members[i];

		if (p->linked)
			gw_swarm_claims_tell(s, o, p);
	}
}

/* Both claim it: the one that ranks worse, as we see it, leaves it to the other. So does one that has been passed over for
 * being behind, whatever its rank: the other will not yield, and asks for the very pieces that this one is waiting for. */
static void yield_to(struct gw_swarm *s, struct object *o, const struct holder *h, uint64_t stripes)
{
	const struct peer *p = h->peer;
	const int passed_over = (o->claimed & stripes) && gw_swarm_may_trail(o, h);
	/* A follower's stripes are being pushed, so it goes before a host that only keeps the object for others. */
	const int lead = gw_swarm_is_non_subscriber(o, GW_HOST_SELF, NULL) - gw_swarm_is_non_subscriber(o, p->host, NULL);
	uint32_t i;

	for (i = 0; i < GW_SWARM_STRIPES; i++) {
		if (!(o->claimed & stripes & 1ull << i) || o->stripes[i].yields == YIELDS_MAX)
			continue;
		if (passed_over)
			gw_swarm_flights_drop_stripe(s, o, i);
		else if (lead ? lead < 0
			      : !better(gw_swarm_rendezvous(o->m.run, i, gw_le64(p->identity)), p->identity,
					gw_swarm_rendezvous(o->m.run, i, gw_le64(s->cfg.identity)), s->cfg.identity))
			continue;
		o->claimed &= ~(1ull << i);
		o->claim_news = 1;
		o->stripes[i].yields++;
		o->stripes[i].news_ns = s->now;
	}
}

void gw_swarm_on_claim(struct gw_swarm *s, struct peer *p, const struct gw_m_claim *m)
{
	struct object *o = gw_swarm_object_get(s, m->object);
	struct holder *h;

	if (p->up && p->region != 0) /* claims stay inside a region */
		gw_swarm_strike(s, p, 1, GW_LOGGED(peer_babbles));
	if (!o || !gw_swarm_object_fetching(o) || !p->up || p->region != 0 || p->banned || gw_swarm_peer_hollow(s, p))
		return;
	h = gw_swarm_holder_make(s, o, p);
	if (!h)
		return;
	/* A claim that ends is news too: mostly its pieces are here, and the word of them is on its way. */
	gw_swarm_on_word(s, o, h);
	if (!h->trails)
		yield_to(s, o, h, m->stripes & ~h->claims);
	if (h->claims != m->stripes) {
		o->change++;
		o->reconsider = 1;
	}
	h->claims = m->stripes;
	gw_swarm_on_word(s, o, h);
}

/* --- deciding --- */

/* Stripes with pieces that nobody in the region has. */
static uint64_t uncovered(const struct object *o)
{
	uint64_t mask = 0;
	size_t w;

	for (w = 0; w < o->words; w++)
		mask |= valid_word(o, w) & ~o->own[w] & ~o->covered[w];
	return mask;
}

/* Somebody of the region is at it, as one hears from him. */
static int is_claimed(const struct gw_swarm *s, const struct object *o, uint32_t i)
{
	size_t k;

	for (k = 0; k < o->holder_count; k++) {
		const struct holder *h = o->holders[k];

		if ((h->claims >> i & 1) && h->peer->up && h->peer->linked && !h->peer->suspect && !h->peer->banned &&
		    gw_swarm_is_heard(s, h))
			return 1;
	}
	return 0;
}

static void take(struct object *o, uint32_t i)
{
	o->claimed |= 1ull << i;
	o->claim_news = 1;
	o->stripes[i].ask_until_ns = 0;
	o->change++;
}

/* Sees to a link with that host, over which they tell each other what they have and claim. Nonzero when it has
 * answered. */
static int is_asked(struct gw_swarm *s, const struct object *o, struct peer *p)
{
	const struct holder *h = p ? gw_swarm_holder_get(o, p) : NULL;

	return !p || (gw_swarm_link_need(s, p) && h && h->answered);
}

/* Others may be at it already, since the region's members have just changed: the next two would know. */
static int others_are_asked(struct gw_swarm *s, const struct object *o, struct stripe *st)
{
	int answers = is_asked(s, o, st->first);

	answers &= is_asked(s, o, st->second);
	if (!st->ask_until_ns)
		st->ask_until_ns = s->now + s->cfg.ask_timeout_ns;
	return answers || s->now >= st->ask_until_ns;
}

static void consider_one(struct gw_swarm *s, struct object *o, uint32_t i)
{
	struct stripe *st = &o->stripes[i];
	uint64_t last = quiet_since_ns(s, o, i), step = patience_ns(s, st);

	if (s->now < last + step)
		return;
	if (st->rank > 0 && s->now < last + TAKE_OVER * step) {
		is_asked(s, o, st->first);
		return;
	}
	/* The claim to which it has yielded ends before the news of the last pieces is here. */
	if (s->now < last + s->cfg.silence_ns && (st->yields || is_claimed(s, o, i)))
		return;
	if (st->rank > 0 || s->now >= s->view_ns + s->cfg.settle_ns || others_are_asked(s, o, st))
		take(o, i);
}

static void watch(struct gw_swarm *s, struct object *o, const struct peer *publisher)
{
	uint64_t mask = 0;

	for (size_t w = 0; w < o->words; w++)
		mask |= valid_word(o, w) & ~o->busy[w] & ~o->multi[w];
	mask &= ~gw_swarm_stripes_first_from(s, o, publisher);
	/* All has come to a halt, so the publisher has time to spare. */
	if (gw_swarm_came(o) && !o->flights && s->now >= o->here_ns + s->cfg.ask_timeout_ns + rounds_ns(o, 2))
		o->orphaned |= mask;
	for (; mask; mask &= mask - 1) {
		const uint32_t i = (uint32_t)__builtin_ctzll(mask);
		const struct stripe *st = &o->stripes[i];
		/* While it has this host waiting in line, it has others too. */
		uint64_t last = gw_max_u64(quiet_since_ns(s, o, i), st->rank > WATCHING_RANKS ? publisher->heard_ns : 0);

		if (s->now >= last + patience_ns(s, st))
			is_asked(s, o, owner_beside(st, publisher));
		if (s->now >= last + TAKE_OVER * patience_ns(s, st))
			o->orphaned |= 1ull << i;
	}
}

void gw_swarm_stripes_watch(struct gw_swarm *s, struct object *o)
{
	for (size_t i = 0; i < o->holder_count; i++) {
		const struct holder *h = o->holders[i];

		if (h->peer->region == 0 && h->peer->publishes && h->origin)
			watch(s, o, h->peer);
	}
}

/* Up to which rank this host may turn out to be one of the first with a part; 0 where nearly all of its neighbours have one. */
static uint64_t reach(const struct gw_swarm *s, const struct object *o)
{
	uint64_t with = 0, without = 0, ranked = 0;

	for (size_t i = 0; i < s->regions[0].n; i++) {
		const struct peer *p = s->regions[0].members[i];
		const struct holder *h = p->linked ? gw_swarm_holder_get(o, p) : NULL;

		if (gw_swarm_is_bystander(o, p) || (h && h->unknown && is_aside(s, o, h))) {
			without++;
			continue;
		}
		with += h && h->answered;
		ranked++;
	}
	return BYSTANDERS_SHARE * without > with ? SEEKERS * (ranked + 1) / (with + 1) : 0;
}

void gw_swarm_stripes_seek(struct gw_swarm *s, struct object *o)
{
	uint64_t ranks;

	gw_swarm_stripes_rank(s, o);
	ranks = reach(s, o);
	for (uint32_t i = 0; ranks && i < GW_SWARM_STRIPES && i < o->n; i++) {
		const struct stripe *st = &o->stripes[i];
		/* By chance it may be many more. */
		uint64_t times = 1 + (o->lacking >> i & 1 ? (s->now - st->news_ns) / SEEK_WIDEN_NS : 0);

		if (st->rank < times * ranks && st->first && !gw_swarm_is_follower(o, st->first))
			is_asked(s, o, st->first);
	}
}

/* Region first: nothing is pulled across before the neighbours have said what they have; for a few that do not answer
 * the others do not wait as long as for all. */
static int looking_around(const struct gw_swarm *s, const struct object *o)
{
	size_t i, linked = 0, answered = 0;

	/* A host that has just joined may not know yet of the custodians, who alone keep a later anchor. */
	if (o->m.kind == GW_KIND_ANCHOR && o->custodian_score != UINT64_MAX &&
	    s->now < gw_min_u64(s->view_ns, o->opened_ns) + s->cfg.settle_ns)
		return 1;
	for (i = 0; i < o->holder_count; i++) {
		const struct holder *h = o->holders[i];

		if (h->peer->region != 0 || !(h->peer->linked || h->peer->connecting) || h->peer->banned)
			continue;
		linked++;
		answered += h->answered;
	}
	if (answered == linked && (linked || !s->regions[0].n))
		return 0;
	return s->now < o->opened_ns + s->cfg.ask_timeout_ns / (2 * answered > linked ? FEW_SILENT : 1);
}

void gw_swarm_stripes_cut_off(struct gw_swarm *s, int cut_off)
{
	size_t i, k;

	s->cut_off = (uint8_t)cut_off;
	for (i = 0; i < s->object_count; i++) {
		struct object *o = s->order[i];

		/* Else all would have waited long enough to claim all when the border opens. */
		for (k = 0; o->stripes && k < GW_SWARM_STRIPES; k++) {
			o->stripes[k].news_ns = s->now;
			o->stripes[k].ask_until_ns = 0;
			o->stripes[k].yields = 0;
		}
		o->here_ns = s->now;
		o->astray = 0;
		o->claim_news |= o->claimed != 0;
		o->claimed = 0;
		o->reconsider = 1;
	}
}

/* The last link across may only have been closed as one too many. The owner tries a new one, since others are slow to
 * stand in for it. */
static int may_claim(const struct gw_swarm *s, const struct stripe *st)
{
	return !s->cut_off || st->rank == 0;
}

void gw_swarm_stripes_consider(struct gw_swarm *s, struct object *o)
{
	uint64_t open, kept;
	uint32_t i;

	o->reconsider = 0;
	if (!gw_swarm_object_fetching(o) || looking_around(s, o))
		return;
	gw_swarm_stripes_rank(s, o);
	gw_swarm_trees_plant(s);
	open = o->lacking = uncovered(o);
	kept = o->claimed & open;
	if (kept != o->claimed)
		o->claim_news = 1;
	if (!o->claimed)
		o->claimed_ns = s->now;
	o->claimed = kept;
	for (i = 0; i < GW_SWARM_STRIPES; i++)
		if (open & ~o->claimed & 1ull << i && may_claim(s, &o->stripes[i]))
			consider_one(s, o, i);
	if (o->claim_news)
		gw_swarm_sources_find(s, o);
	claims_tell_all(s, o);
}
