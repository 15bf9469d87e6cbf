/*
 * Who is not counted on: swarm.h, "Liars". Each host judges by what it has seen itself, and tells nobody but its log.
 */
#include "base/log.h"
#include "swarm/inner.h"

enum {
	STALL_DOUBLINGS = 6,
	WORDS_MIN_S = 10,
	WORDS_NEW_S = 2, /* where it has never sent anything */
	STALL_MAX_S = 120,
	FAR_RATE = 1 << 20,
	FAR_SHARES = 32,
	QUEUE_ROUNDS = 2,
	GUESS_TIMES = 8,
	WAIT_TIMES = 3,
	STRIKES = 8,
};
#define HOLLOW_NS (600 * SECOND)
#define FIRST_LIE_NS (30 * SECOND)
#define STRIKE_NS SECOND /* one is forgotten in that time */

static void leave_alone(struct gw_swarm *s, struct peer *p, const struct gw_log_event *why)
{
	size_t i;

	p->stalled_until_ns = s->now + (SECOND << (p->stalls < STALL_DOUBLINGS ? p->stalls : STALL_DOUBLINGS));
	p->stalls++;
	gw_swarm_log_host(s, p->host, why);
	gw_swarm_flights_drop_peer(s, p, 1);
	for (i = 0; i < s->object_count; i++) {
		struct holder *h = gw_swarm_holder_get(s->order[i], p);

		if (h)
			gw_swarm_holder_clear(s->order[i], h);
	}
}

void gw_swarm_stall(struct gw_swarm *s, struct peer *p)
{
	leave_alone(s, p, gw_swarm_peer_hollow(s, p) ? GW_LOGGED(peer_withholds) : GW_LOGGED(peer_stalls));
}

/* --- blocks that do not come --- */

/* Its blocks share a narrow way with those of all other stripes: a border, or the publisher's uplink. */
static int is_queued(const struct peer *p)
{
	return p->region != 0 || p->publishes;
}

/* How long they may wait there, behind a piece of each stripe: in a large region an owner has one, and sees nothing come
 * meanwhile. Until the region has a piece that is a guess: a generous one for who is known to send. Others are given a block of
 * each, and only once. The piece table comes before all else, and waits for nothing. */
static uint64_t queue_ns(const struct object *o, const struct peer *p)
{
	uint64_t guess_ns = QUEUE_ROUNDS * gw_swarm_guessed_pace_ns(o);

	if (!is_queued(p) || o->leaves_left || (!p->has_sent && p->stalls))
		return 0;
	if (gw_swarm_came(o) > o->leaves)
		return QUEUE_ROUNDS * gw_swarm_pace_ns(o);
	return p->has_sent ? GUESS_TIMES * guess_ns : guess_ns / gw_div_up(o->m.piece_bytes, GW_BLOCK_MAX);
}

static uint64_t last_sign_ns(const struct gw_swarm *s, const struct peer *p)
{
	return gw_max_u64(gw_max_u64(p->heard_ns, p->word_ns), s->awake_ns);
}

/* It owes blocks and is silent. */
static int is_silent(const struct gw_swarm *s, const struct peer *p)
{
	return p->outstanding > p->ahead && s->now > last_sign_ns(s, p) + gw_swarm_silence_ns(s, p);
}

/* Who has all, and has handed its blocks to the network, has nothing more to say while they wait there; and to ask another would
 * make them wait longer, until nothing comes in time. */
static int may_have_sent(const struct gw_swarm *s, const struct object *o, const struct peer *p)
{
	const struct holder *h = gw_swarm_holder_get(o, p);
	/* An object begins with the windows that the last one ended with, all at once. */
	uint64_t least_ns = WAIT_TIMES * gw_max_u64(p->took_ns, s->cfg.silence_ns);

	return h && h->whole && is_queued(p) && !p->suspect && s->now <= last_sign_ns(s, p) + gw_max_u64(queue_ns(o, p), least_ns);
}

/* It gives nothing but words for much longer than blocks should take. */
static int is_hollow(const struct gw_swarm *s, const struct object *o, const struct peer *p)
{
	uint64_t owed = p->outstanding - p->ahead;
	/* Across a border many others may have their blocks first. */
	double rate = p->region == 0 ? (double)gw_swarm_peer_rate(p) / 4
				     : (double)(p->rate ? p->rate : FAR_RATE) / FAR_SHARES;
	uint64_t limit = gw_max_u64(4 * p->rtt_ns + (uint64_t)((double)owed * 1e9 / rate), queue_ns(o, p));

	limit = gw_max_u64(limit, (p->rate || p->publishes ? WORDS_MIN_S : WORDS_NEW_S) * SECOND);
	return owed && s->now > gw_max_u64(p->heard_ns, s->awake_ns) + gw_min_u64(limit, STALL_MAX_S * SECOND);
}

/* It has never sent a block, and its neighbours have answered requests that were made later: it is not the way that
 * is slow (as RACK finds losses, RFC 8985). Before the piece table is here there are no later ones. A publisher has
 * most to do, and nobody can stand in for it. */
static int is_outrun(const struct gw_swarm *s, const struct object *o, const struct peer *p)
{
	uint64_t answered_ns = p->region == 0 && o->leaves_left ? s->now : s->regions[p->region].answered_ns;

	return p->outstanding > p->ahead && !p->has_sent && !p->publishes && answered_ns > p->heard_ns + p->rtt_ns &&
	       s->now > gw_max_u64(p->heard_ns, s->awake_ns) + gw_swarm_silence_ns(s, p) / 2;
}

int gw_swarm_overdue(struct gw_swarm *s, const struct object *o, struct peer *p)
{
	int silent = is_silent(s, p);

	if ((!silent || may_have_sent(s, o, p)) && !is_hollow(s, o, p) && !is_outrun(s, o, p))
		return 0;
	if (!silent || p->stalls) /* who is silent for the first time may have stopped */
		p->hollow_until_ns = s->now + HOLLOW_NS;
	gw_swarm_stall(s, p);
	return 1;
}

/* Anybody on the way can end a connection. But so could the peer, to have its time begin anew for ever. */
void gw_swarm_blocks_lost(struct gw_swarm *s, const struct gw_event *ev)
{
	struct peer *p = gw_swarm_peer_get(s, ev->host);

	if (!p || !p->may_lose)
		return;
	p->may_lose = 0;
	gw_swarm_flights_drop_peer(s, p, 1);
}

void gw_swarm_gives_again(struct gw_swarm *s, struct peer *p)
{
	size_t i;

	if (!p->hollow_until_ns)
		return;
	p->hollow_until_ns = 0;
	for (i = 0; i < s->object_count; i++) {
		struct holder *h = gw_swarm_holder_get(s->order[i], p);

		if (!h || !gw_swarm_object_fetching(s->order[i]))
			continue;
		gw_swarm_holder_clear(s->order[i], h);
		gw_swarm_have_ask(s, s->order[i], h);
	}
}

/* --- words that cannot be true --- */

void gw_swarm_caught(struct gw_swarm *s, struct peer *p, const struct gw_log_event *why)
{
	/* Briefly at first: it may be a failing disk that speaks, and nobody else may have the object. */
	p->lies_until_ns =
		s->now + (p->lies_until_ns && s->now < p->lies_until_ns + FIRST_LIE_NS ? HOLLOW_NS : FIRST_LIE_NS);
	leave_alone(s, p, why);
}

void gw_swarm_strike(struct gw_swarm *s, struct peer *p)
{
	p->strikes_ns = gw_max_u64(p->strikes_ns, s->now) + STRIKE_NS;
	if (p->strikes_ns <= s->now + STRIKES * STRIKE_NS)
		return;
	p->strikes_ns = s->now + STRIKES * STRIKE_NS;
	if (s->now >= p->lies_until_ns)
		gw_swarm_caught(s, p, GW_LOGGED(peer_babbles));
}

int gw_swarm_babbles(const struct gw_swarm *s, const struct peer *p)
{
	return s->now < p->lies_until_ns && s->now < p->strikes_ns;
}
