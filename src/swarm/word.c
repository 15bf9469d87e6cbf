/*
 * Who is at it. Whoever fetches an object, or owes blocks of it, says so to those who wait for it, every quarter of
 * `silence`, unless it has had something else to tell them: a message "have" without pieces. Who is heard from is
 * waited for, however long a piece takes; who is silent is not, unless its blocks may be in a queue (distrust.c).
 */
#include "swarm/inner.h"

enum { WORDS = 4, PROMISE_SILENCES = 10, PROMISE_TIMES = 4, BORDER_RATE_MIN = 1 << 20 };
enum { TRAIL_SHARE = 4, TRAIL_MIN = 16 };
#define PACE_MAX_NS (300 * SECOND)

uint64_t gw_swarm_silence_ns(const struct gw_swarm *s, const struct peer *p)
{
	return s->cfg.silence_ns + gw_min_u64(4 * p->rtt_ns, SECOND); /* that of a slow host counts its blocks, too */
}

static uint64_t trail_slack(const struct object *o)
{
	return gw_max_u64(o->n / 16, gw_max_u64(gw_min_u64(o->n / 2, 2 * GW_SWARM_STRIPES), TRAIL_MIN));
}

/* At first it shows in what a host has, later in what it lacks. Others lack what its stripes do: of two hosts about half. */
void gw_swarm_on_lacks(const struct object *o, struct holder *h, uint32_t lacks)
{
	uint64_t has = lacks < o->n ? o->n - lacks : 0, slack = trail_slack(o);

	h->trails = lacks && (o->have > TRAIL_SHARE * has + slack || lacks > (o->n - o->have) * 3 / 2 + slack);
}

/* By the pieces that it offers, which are asked for, and not by its count, which costs nothing to say. Half of what it takes
 * will do: each has the other's news late. */
int gw_swarm_may_trail(const struct object *o, const struct holder *h)
{
	uint64_t offered = 0;

	for (size_t w = 0; h->bits && w < o->words; w++)
		offered += (uint64_t)__builtin_popcountll(h->bits[w] & ~o->own[w]);
	return offered > trail_slack(o) / 2;
}

int gw_swarm_is_heard(const struct gw_swarm *s, const struct holder *h)
{
	return !h->trails && !gw_swarm_peer_hollow(s, h->peer) &&
	       s->now < gw_max_u64(h->word_ns, s->awake_ns) + gw_swarm_silence_ns(s, h->peer);
}

uint32_t gw_swarm_came(const struct object *o)
{
	return o->came + o->had < o->n ? o->came : o->have - o->had;
}

uint64_t gw_swarm_guessed_pace_ns(const struct object *o)
{
	return o->m.piece_bytes * SECOND / BORDER_RATE_MIN * gw_min_u64(o->n, GW_SWARM_STRIPES);
}

uint64_t gw_swarm_pace_ns(const struct object *o)
{
	uint32_t came = gw_swarm_came(o);

	if (!came)
		return gw_swarm_guessed_pace_ns(o);
	/* It may include a long time in which nothing was to be had. */
	return gw_min_u64((o->progress_ns - o->opened_ns) / came * gw_min_u64(o->n, GW_SWARM_STRIPES), PACE_MAX_NS);
}

/* How long words alone keep others waiting for the next piece of a stripe: some times as long as it took the region so
 * far to get one of each, or as its cap makes that take. */
static uint64_t promise_ns(const struct gw_swarm *s, const struct object *o)
{
	return PROMISE_SILENCES * s->cfg.silence_ns + PROMISE_TIMES * gw_max_u64(gw_swarm_pace_ns(o), o->round_ns);
}

uint64_t gw_swarm_stripe_heard(const struct gw_swarm *s, const struct object *o, uint32_t i)
{
	const struct stripe *st = &o->stripes[i];
	uint64_t news = gw_max_u64(st->news_ns, s->awake_ns);

	return st->word_ns <= news ? news : gw_max_u64(news, gw_min_u64(st->word_ns, st->news_ns + promise_ns(s, o)));
}

void gw_swarm_on_word(struct gw_swarm *s, struct object *o, struct holder *h)
{
	uint64_t stripes = h->peer->region == 0 ? h->claims : h->source;

	h->word_ns = s->now;
	if (h->trails || gw_swarm_peer_hollow(s, h->peer))
		return;
	for (; stripes; stripes &= stripes - 1)
		o->stripes[__builtin_ctzll(stripes)].word_ns = s->now;
}

/* Where more have asked than an object has places for, the rest still hear of claims: else they would take over. */
static void say_to_crowd(struct gw_swarm *s, struct object *o, uint64_t every)
{
	if (!o->crowd_ns || s->now < o->crowd_ns + every)
		return;
	o->crowd_ns = s->now;
	for (size_t i = 0; i < s->regions[0].n; i++) {
		struct peer *p = s->regions[0].members[i];

		if (p->linked && !gw_swarm_holder_get(o, p) && (o->claimed || !gw_swarm_is_bystander(o, p)))
			gw_swarm_claims_tell(s, o, p);
	}
}

/* To those who asked for news of what this host fetches. */
static void say_fetching(struct gw_swarm *s, struct object *o, uint64_t every)
{
	size_t i;

	for (i = 0; i < o->holder_count; i++) {
		struct holder *h = o->holders[i];

		if (!gw_swarm_listens(h) || s->now < h->told_ns + every)
			continue;
		h->told_ns = s->now;
		if (o->claimed && h->peer->region == 0)
			gw_swarm_claims_tell(s, o, h->peer);
		(void)gw_swarm_say_have(s, h->peer, o);
	}
	say_to_crowd(s, o, every);
}

/* To those whose blocks wait for room on the way. */
static void say_sending(struct gw_swarm *s, uint64_t every)
{
	const struct gw_map_entry *e;
	size_t at = 0;

	while ((s->queued || s->handed) && (e = gw_map_next(&s->peers, &at))) {
		struct peer *p = e->value;
		const struct object *o;

		if ((!p->q_n && !p->handed) || s->now < p->sent_ns + every)
			continue;
		p->sent_ns = s->now;
		o = p->q_n ? p->queue[p->q_at].object : gw_swarm_object_get(s, p->sent.b);
		if (o && p->linked)
			(void)gw_swarm_say_have(s, p, o);
	}
}

void gw_swarm_words(struct gw_swarm *s)
{
	uint64_t every = s->cfg.silence_ns / WORDS;
	size_t i;

	for (i = 0; i < s->object_count; i++)
		if (gw_swarm_object_fetching(s->order[i]))
			say_fetching(s, s->order[i], every);
	say_sending(s, every);
}
