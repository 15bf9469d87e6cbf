/*
 * Requests for the pieces that are not pushed: inside a region, for repair, and from mirrors and released daemons.
 *
 * Invariant: a request is made only while the bytes that are outstanding or unverified stay within the budget. The
 * exceptions are a single piece that is larger than the whole budget, and the reserve that flights.c keeps.
 */
#include "base/log.h"
#include "swarm/inner.h"

enum {
	WINDOW_NEAR = 1 << 20,
	WINDOW_NEAR_PIECES_MIN = 2,
	WINDOW_NEAR_PIECES_MAX = 24, /* twice the threads that verify pieces */
	PEER_REQUESTS_MAX = 256,     /* A peer queues no more than these. */
	LATE_SHARE = 50,
	LATE_TIMES = 4,
	DENIAL_STRIKES = 5,
};
#define WINDOW_NEAR_NS (20 * MS)
#define LATE_NS (500 * MS)
#define REFUSAL_NS (250 * MS)

/* Inside a region little is needed to keep a link busy. But a piece stays in the window while one thread verifies and
 * writes it, which takes 10 ms for the largest, so a link that is faster than two threads needs more. */
static uint64_t near_window_bytes(const struct object *o, const struct peer *p)
{
	const uint64_t piece_bytes = o->m.piece_bytes, at_rate = gw_swarm_peer_rate(p) / (SECOND / WINDOW_NEAR_NS);
	const uint64_t least = gw_max_u64(WINDOW_NEAR, WINDOW_NEAR_PIECES_MIN * piece_bytes);

	return gw_max_u64(least, gw_min_u64(at_rate, WINDOW_NEAR_PIECES_MAX * piece_bytes));
}

/* A window is not congestion control, which is left to TCP. It limits how much waits for one peer, and a peer is
 * trusted with as much as it has delivered. */
static uint64_t window_bytes(const struct gw_swarm *s, const struct object *o, const struct holder *h)
{
	if (h->peer->region != 0)
		return gw_min_u64(gw_max_u64(h->peer->delivered_bytes, WINDOW_MIN), s->cfg.window_max_bytes);
	return gw_min_u64(gw_max_u64(h->delivered_bytes, WINDOW_MIN), near_window_bytes(o, h->peer));
}

/* Less urgent objects may take long to drain from a window, so the most urgent one has the whole of it besides. */
static int has_room(const struct gw_swarm *s, const struct object *o, const struct holder *h)
{
	const uint64_t waiting = gw_swarm_is_most_urgent(s, o) ? h->outstanding : h->peer->outstanding;

	return gw_swarm_peer_usable(s, h->peer) && waiting < window_bytes(s, o, h) &&
	       h->peer->flight_count < PEER_REQUESTS_MAX &&
	       gw_swarm_budget_allows(s, o->leaves_left ? GW_TABLE_LEAF_BYTES : o->m.piece_bytes);
}

static int request(struct gw_swarm *s, struct object *o, struct holder *h, uint32_t piece)
{
	struct flight *f = gw_swarm_flight_add(s, o, h, piece);
	struct gw_m_piece_get *m;

	if (!f)
		return 0;
	gw_swarm_turn_take(s, o, f);
	m = &gw_swarm_send_about(s, h->peer, GW_MSG_piece_get)->u.piece_get;
	memcpy(m->object, o->id.b, sizeof m->object);
	m->piece = piece;
	m->bytes = f->size;
	m->urgency = o->key;
	return 1;
}

/* Other regions are asked first, because the whole region waits for them. Neighbours that are still fetching come next,
 * so that an origin in the region is asked last. */
static int precedence(const struct holder *h)
{
	return h->peer->region != 0 ? 0 : h->whole ? 2 : 1;
}

static int goes_before(const struct object *o, const struct holder *a, const struct holder *b)
{
	if (precedence(a) != precedence(b))
		return precedence(a) < precedence(b);
	return gw_swarm_queue_ns(a->peer, o->m.piece_bytes) < gw_swarm_queue_ns(b->peer, o->m.piece_bytes);
}

static struct holder *next_holder(const struct gw_swarm *s, struct object *o)
{
	struct holder *best = NULL;

	if (o->dry_at != o->change)
		memset(o->dry, 0, sizeof o->dry);
	o->dry_at = o->change;
	for (uint32_t i = 0; i < o->holder_count; i++) {
		struct holder *h = o->holders[i];

		if (bit_get(o->dry, i) || (!h->bits && !h->whole) || h->peer->region == UINT32_MAX ||
		    (h->peer->region != 0 && !(o->claimed & ~o->pushed) && !o->leaves_left) || !has_room(s, o, h))
			continue;
		if (!best || goes_before(o, h, best))
			best = h;
	}
	return best;
}

void gw_swarm_requests_pump(struct gw_swarm *s)
{
	for (size_t i = 0; i < s->object_count && s->order[i]->key; i++) {
		struct object *o = s->order[i];
		struct holder *h;

		while (gw_swarm_object_fetching(o) && (h = next_holder(s, o)) != NULL) {
			const uint32_t piece = gw_swarm_pick(s, o, h);

			if (piece == NO_PIECE || gw_swarm_better_wait(s, o, h, piece))
				bit_set(o->dry, h->place);
			else if (!request(s, o, h, piece))
				return;
		}
	}
}

void gw_swarm_on_refuse(struct gw_swarm *s, struct peer *p, const struct gw_m_piece_refuse *m)
{
	struct object *o = gw_swarm_object_get(s, m->object);
	struct holder *h = o ? gw_swarm_holder_get(o, p) : NULL;
	struct flight *f = h ? gw_swarm_flight_find(o, m->piece) : NULL;

	if (h && m->piece < o->n && h->pushes >> m->piece % GW_SWARM_STRIPES & 1) {
		gw_swarm_unsubscribe(s, o, h,
				     1ull << m->piece % GW_SWARM_STRIPES); /* A pushed block could not leave. */
		return;
	}
	if (!f || f->peer != p || f->checking)
		return;
	gw_swarm_flight_end(s, o, f, 0);
	if (m->reason == REFUSE_NOT_HERE) {
		/* A peer that announced the whole object may have lost it since, but hardly twice in a row. */
		const unsigned strikes = h->whole ? DENIAL_STRIKES : 0;

		gw_swarm_holder_lacks(o, h, m->piece);
		gw_swarm_strike(s, p, strikes, GW_LOGGED(peer_withholds));
	} else if (s->now >= p->stalled_until_ns) {
		p->stalled_until_ns = s->now + REFUSAL_NS;
		gw_swarm_strike(s, p, 1, GW_LOGGED(peer_stalls));
	}
}

/* --- the last pieces --- */

/* Finds a neighbour that would deliver the whole piece several times sooner than its source will deliver the rest. */
static struct holder *faster_neighbour(const struct gw_swarm *s, const struct object *o, const struct flight *f)
{
	const double rest_ns = (double)(s->now - f->began_ns) * (f->size - f->got) / (f->got ? f->got : f->size);

	for (size_t i = 0; i < o->holder_count; i++) {
		struct holder *h = o->holders[i];

		if (h->peer != f->peer && h->peer->region == 0 && has_room(s, o, h) &&
		    gw_swarm_holder_word(o, h, f->piece / 64) >> f->piece % 64 & 1 &&
		    rest_ns > (double)(LATE_NS + LATE_TIMES * gw_swarm_queue_ns(h->peer, f->size)))
			return h;
	}
	return NULL;
}

static void reassign(struct gw_swarm *s, struct object *o)
{
	const uint64_t most_bytes =
		gw_max_u64(o->m.object_bytes / LATE_SHARE, gw_max_u64(o->m.piece_bytes, WINDOW_MIN));
	uint32_t in_flight = 0;

	for (const struct flight *f = o->flights; f; f = f->next)
		in_flight++;
	for (struct flight *f = o->flights, *next; f && (o->leaves_left || o->have + in_flight >= o->n); f = next) {
		const uint32_t piece = f->piece;
		/* A peer that has never sent a block is left to its deadline, so that it earns a backoff. But all
		 * pieces wait for the piece table, and the deadline across an unknown border is long. */
		const int is_movable =
			o->leaves_left ? piece < o->leaves && f->peer->region != 0 : f->got || f->peer->delivered_bytes;
		const int may_move = is_movable && !f->checking && s->now >= f->began_ns + LATE_NS &&
				     o->late_bytes + f->size <= most_bytes;
		struct holder *other = may_move ? faster_neighbour(s, o, f) : NULL;

		next = f->next;
		if (!other)
			continue;
		o->late_bytes += f->size;
		gw_swarm_flight_end(s, o, f, 1);
		(void)request(s, o, other, piece);
	}
}

void gw_swarm_requests_reassign(struct gw_swarm *s)
{
	for (size_t i = 0; i < s->object_count; i++)
		if (gw_swarm_object_fetching(s->order[i]))
			reassign(s, s->order[i]);
}
