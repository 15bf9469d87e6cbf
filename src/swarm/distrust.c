/*
 * Peers that cannot be relied on: swarm.h, "Distrust". Each host judges by what it has seen itself, and tells only its
 * log.
 */
#include "base/log.h"
#include "swarm/inner.h"

enum { STRIKES = 8, BACKOFF_FACTOR = 8, KEEPALIVE_PATIENCE = 10, QUEUE_ROUNDS = 2 };
#define BACKOFF_MIN_NS SECOND
#define BACKOFF_CAUGHT_NS (64 * SECOND)
#define BACKOFF_MAX_NS (600 * SECOND)
#define DEADLINE_MAX_NS (120 * SECOND)
#define STRIKE_NS SECOND /* One strike is forgotten in this time. */

/* Takes back all that was requested from the peer or subscribed to there. */
static void withdraw(struct gw_swarm *s, struct peer *p)
{
	gw_swarm_subscriptions_cancel(s, p);
	for (size_t i = 0; i < s->object_count; i++) {
		struct holder *h = gw_swarm_holder_get(s->order[i], p);

		if (h)
			gw_swarm_unsubscribe(s, s->order[i], h, ~0ull);
	}
	gw_swarm_flights_drop_peer(s, p, 1);
}

/* Anybody on the path can end a connection. But so could the peer, to restart its deadline for ever, so this excuses it
 * only if it has sent a block since the last time. */
void gw_swarm_blocks_lost(struct gw_swarm *s, const struct gw_event *ev)
{
	struct peer *p = gw_swarm_peer_get(s, ev->host);

	if (!p || !p->may_lose)
		return;
	p->may_lose = 0;
	p->heard_ns = s->now;
	withdraw(s, p);
}

/* --- the ban --- */

void gw_swarm_ban(struct gw_swarm *s, struct peer *p, const struct gw_log_event *why)
{
	if (p->banned)
		return;
	withdraw(s, p);
	if (p->host == GW_HOST_MIRROR) { /* A mirror may be repaired. */
		p->stalled_until_ns = s->now + BACKOFF_MAX_NS;
		why = GW_LOGGED(mirror_bad_piece);
	} else {
		p->banned = 1;
		s->total.banned++;
	}
	gw_swarm_log_host(s, p->host, why);
	gw_swarm_holdings_forget(s, p);
}

/* --- the backoff --- */

static void back_off(struct gw_swarm *s, struct peer *p, uint64_t least_ns, const struct gw_log_event *why)
{
	const uint64_t last_ns = s->now < p->hollow_until_ns + BACKOFF_FACTOR * p->backoff_ns ? p->backoff_ns : 0;

	p->backoff_ns = gw_min_u64(gw_max_u64(BACKOFF_FACTOR * last_ns, least_ns), BACKOFF_MAX_NS);
	p->hollow_until_ns = s->now + p->backoff_ns;
	/* After a part of the backoff it is asked again, but only for what nobody else delivers. */
	p->stalled_until_ns = s->now + gw_max_u64(p->backoff_ns / BACKOFF_FACTOR / BACKOFF_FACTOR, BACKOFF_MIN_NS);
	gw_swarm_log_host(s, p->host, why);
	withdraw(s, p);
	for (size_t i = 0; i < s->object_count; i++) {
		struct holder *h = gw_swarm_holder_get(s->order[i], p);

		if (h)
			gw_swarm_holder_clear(s->order[i], h);
	}
}

void gw_swarm_caught(struct gw_swarm *s, struct peer *p, const struct gw_log_event *why)
{
	back_off(s, p, BACKOFF_CAUGHT_NS, why);
}

int gw_swarm_babbles(const struct gw_swarm *s, const struct peer *p)
{
	return gw_swarm_peer_hollow(s, p) && s->now < p->strikes_ns;
}

void gw_swarm_strike(struct gw_swarm *s, struct peer *p, unsigned count, const struct gw_log_event *why)
{
	const uint64_t most_ns = s->now + STRIKES * STRIKE_NS;
	const int was_caught = p->struck_out && gw_swarm_babbles(s, p);

	p->struck_out = (uint8_t)was_caught;
	p->strikes_ns = gw_max_u64(p->strikes_ns, s->now) + count * STRIKE_NS;
	if (p->strikes_ns <= most_ns)
		return;
	p->strikes_ns = most_ns;
	p->struck_out = 1;
	if (!was_caught)
		gw_swarm_caught(s, p, why);
}

/* --- the deadline --- */

static int is_silent(const struct gw_swarm *s, const struct peer *p)
{
	return s->now > gw_max_u64(p->word_ns, s->awake_ns) + gw_swarm_silence_ns(s, p);
}

/* How long a piece of each stripe takes. Until the region has verified one, this host's own stripes stand for all. */
static uint64_t round_ns(const struct gw_swarm *s, const struct object *o)
{
	const uint64_t own_bytes = (uint64_t)__builtin_popcountll(o->claimed) * o->m.piece_bytes;
	const uint64_t rounds = own_bytes ? o->count.border_rx_bytes / own_bytes : 0;

	if (gw_swarm_came(o) > o->leaves)
		return gw_swarm_pace_ns(o);
	return rounds ? (s->now - o->opened_ns) / rounds : gw_swarm_guessed_pace_ns(o);
}

/*
 * When the next block of a peer that owes one is overdue. Its blocks may be waiting in a queue that neither end can
 * see, and asking another peer would only lengthen that queue.
 */
static uint64_t deadline_ns(const struct gw_swarm *s, const struct object *o, const struct holder *h)
{
	const struct peer *p = h->peer;
	uint64_t since_ns = gw_max_u64(p->heard_ns, s->awake_ns), patience_ns = gw_swarm_silence_ns(s, p);

	if (!p->delivered_bytes && !p->publishes)
		patience_ns /= 2;
	else if (!is_silent(s, p)) /* A peer under a rate limit sends keepalives between its blocks. */
		patience_ns *= KEEPALIVE_PATIENCE;
	/* All stripes share a border or the publisher's uplink, so a block may wait there for a piece of each. Only a
	 * peer with the whole object stops sending keepalives meanwhile. */
	if ((p->region != 0 || p->publishes) && (p->delivered_bytes || !p->backoff_ns) &&
	    (h->whole || !is_silent(s, p)))
		patience_ns += QUEUE_ROUNDS * round_ns(s, o);
	/* This host's own link is busy with earlier requests. Those of about the same time are answered in any order,
	 * as in the reordering window of RFC 8985. */
	if (s->answered_ns <= since_ns + (s->now - since_ns) / 4)
		since_ns = gw_max_u64(since_ns, s->block_ns);
	return since_ns + gw_min_u64(patience_ns, DEADLINE_MAX_NS);
}

static void check_deadline(struct gw_swarm *s, const struct object *o, const struct holder *h)
{
	struct peer *p = h->peer;

	if (s->now > p->owes_ns + 2 * TICK_NS)
		p->heard_ns = s->now;
	p->owes_ns = s->now;
	if (s->now <= deadline_ns(s, o, h))
		return;
	if (is_silent(s, p))
		back_off(s, p, BACKOFF_MIN_NS, GW_LOGGED(peer_stalls));
	else
		gw_swarm_caught(s, p, GW_LOGGED(peer_withholds));
}

void gw_swarm_deadlines_check(struct gw_swarm *s)
{
	for (size_t i = 0; i < s->object_count; i++) {
		const struct object *o = s->order[i];

		for (size_t k = 0; gw_swarm_object_fetching(o) && k < o->holder_count; k++)
			if (o->holders[k]->outstanding || gw_swarm_owes_a_push(o, o->holders[k]))
				check_deadline(s, o, o->holders[k]);
	}
}
