/*
 * Which piece to ask of a host: allowed ones, the rarest in the region first.
 */
#include "swarm/inner.h"

enum { SAMPLE = 256, TAIL_SHARE = 1024, TAIL_BYTES = 16 << 20, EARLY_PATCH_PIECES = 32 };
#define PATIENCE_NS (100 * MS)

/* Nanoseconds until a piece asked of it now would be here. */
uint64_t gw_swarm_queue_ns(const struct peer *p, uint32_t bytes)
{
	return p->rtt_ns / 2 + (uint64_t)((double)(p->outstanding + bytes) * 1e9 / (double)gw_swarm_peer_rate(p));
}

/* Words whose pieces may be asked for now: while leaves of the piece table are missing only these. */
static uint64_t leaf_word(const struct object *o, size_t w)
{
	uint32_t left;

	if (!o->leaves_left)
		return ~0ull;
	if (o->leaves <= w * 64)
		return 0;
	left = o->leaves - (uint32_t)w * 64;
	return left >= 64 ? ~0ull : (1ull << left) - 1;
}

/* Pieces that a nearer region offers. */
static uint64_t nearer_word(const struct gw_swarm *s, const struct object *o, uint32_t cost, size_t w)
{
	uint64_t bits = 0;
	size_t i;

	for (i = 0; i < o->holder_count; i++) {
		const struct holder *h = o->holders[i];

		if (h->peer->region != 0 && gw_swarm_own_cost(s, h->peer->region) < cost &&
		    gw_swarm_peer_usable(s, h->peer) && !gw_swarm_peer_hollow(s, h->peer))
			bits |= gw_swarm_holder_word(o, h, w);
	}
	return bits;
}

/* Pieces that hosts of the region which are fetching too can give about as soon as this whole one. */
static uint64_t others_word(const struct gw_swarm *s, const struct object *o, const struct holder *whole, size_t w)
{
	uint64_t bits = 0, patience = 4 * gw_swarm_queue_ns(whole->peer, o->m.piece_bytes) + PATIENCE_NS;
	size_t i;

	for (i = 0; i < o->holder_count; i++) {
		const struct holder *h = o->holders[i];

		if (h->bits && h->near && gw_swarm_peer_usable(s, h->peer) &&
		    gw_swarm_queue_ns(h->peer, o->m.piece_bytes) < patience)
			bits |= h->bits[w];
	}
	return bits;
}

struct choice {
	uint64_t stripes; /* allowed ones */
	int near;
	int whole; /* an origin: only `stripes`, and what no fetching host can give */
	uint64_t pushed; /* stripes that come by themselves */
	uint64_t tree;	/* of them those that it is to give us whoever else has them */
	uint64_t late;	/* of one that is not counted on: stripes that come from nobody else */
	uint64_t ahead; /* stripes of which it gets all in time */
	int asks_ahead;
	uint32_t cost;
};

static uint64_t choice_word(const struct gw_swarm *s, const struct object *o, const struct holder *h,
			    const struct choice *c, size_t w)
{
	uint64_t bits = (c->asks_ahead ? valid_word(o, w) : gw_swarm_holder_word(o, h, w)) & ~o->busy[w] & leaf_word(o, w);

	if (!bits)
		return 0;
	bits &= ~c->pushed;
	if (c->near && !h->near)
		return bits & ~o->covered[w] & c->late;
	if (c->near)
		return c->whole ? bits & (c->stripes | (o->multi[w] & ~others_word(s, o, h, w))) : bits;
	if (c->asks_ahead)
		return bits & ~o->covered[w] & c->ahead;
	bits &= ~o->covered[w] & c->stripes;
	return bits & ~c->tree ? bits & (c->tree | ~nearer_word(s, o, c->cost, w)) : bits;
}

/* The first one: where all regions ask in one order, none waits for what another has put off. */
static uint32_t first(const struct gw_swarm *s, const struct object *o, const struct holder *h, const struct choice *c)
{
	size_t w;

	for (w = 0; w < o->words; w++) {
		uint64_t bits = choice_word(s, o, h, c, w);

		if (bits)
			return (uint32_t)(w * 64) + (uint32_t)__builtin_ctzll(bits);
	}
	return NO_PIECE;
}

/* Of up to SAMPLE candidates from a random start, the one that the fewest in the region have. */
static uint32_t choose(struct gw_swarm *s, const struct object *o, const struct holder *h, const struct choice *c)
{
	size_t k, words = o->leaves_left ? (o->leaves + 63) / 64 : o->words, start = (size_t)gw_rng_below(&s->rng, words);
	unsigned turn = (unsigned)gw_rng_below(&s->rng, 64);
	uint32_t best = NO_PIECE, seen = 0;

	for (k = 0; k < words && seen < SAMPLE; k++) {
		size_t w = (start + k) % words;
		uint64_t bits = choice_word(s, o, h, c, w);

		/* From a random bit on, so that hosts that start together do not all take the same. */
		bits = bits >> turn | (turn ? bits << (64 - turn) : 0);
		for (; bits; bits &= bits - 1, seen++) {
			uint32_t i = (uint32_t)(w * 64) + (((uint32_t)__builtin_ctzll(bits) + turn) & 63);

			if (best == NO_PIECE || o->avail[i] < o->avail[best])
				best = i;
		}
	}
	return best;
}

static uint32_t first_between(const struct gw_swarm *s, const struct object *o, const struct holder *h,
			      const struct choice *c, uint32_t from, uint32_t end)
{
	for (uint32_t at = from; at < end; at = (at / 64 + 1) * 64) {
		uint64_t bits = choice_word(s, o, h, c, at / 64) >> at % 64;

		if (bits && at + (uint32_t)__builtin_ctzll(bits) < end)
			return at + (uint32_t)__builtin_ctzll(bits);
	}
	return NO_PIECE;
}

/* A patch can be staged, and an anchor unpacked, while it arrives, once its header is here, and the tables and small files at
 * its end. The tables of a patch with many small tensors are about as large as its tensor table. */
static uint32_t needed_to_unpack(const struct gw_swarm *s, const struct object *o, const struct holder *h,
				 const struct choice *c)
{
	uint64_t tail_bytes = gw_max_u64(o->m.object_bytes / TAIL_SHARE, gw_min_u64(TAIL_BYTES, o->m.object_bytes / 16));
	uint32_t header = o->leaves + (uint32_t)(o->m.tensor_table_bytes / o->m.piece_bytes), piece;

	if (o->m.kind == GW_KIND_TRANSITION && o->n >= EARLY_PATCH_PIECES)
		tail_bytes = gw_max_u64(tail_bytes, gw_min_u64(o->m.tensor_table_bytes, o->m.object_bytes / 2));
	else if (o->m.kind != GW_KIND_ANCHOR || !o->leaves)
		return NO_PIECE;
	piece = first_between(s, o, h, c, header, (uint32_t)gw_min_u64(header + 2, o->n));
	return piece != NO_PIECE ? piece : first_between(s, o, h, c, o->n - 1 - (uint32_t)(tail_bytes / o->m.piece_bytes), o->n);
}

/* A neighbour that pushes what it has brought into the region: the owner of a stripe, or who published it here. */
static int pushes(const struct gw_swarm *s, const struct object *o, const struct holder *h, uint32_t stripe)
{
	if (!h->asked_ns || h->peer->region != 0 || !gw_swarm_peer_usable(s, h->peer))
		return 0;
	return s->regions[0].publishes ? h->origin : h->peer == o->stripes[stripe].first;
}

/* Stripes of a small patch that come by themselves, in a moment. */
static uint64_t pushed(const struct gw_swarm *s, const struct object *o)
{
	uint64_t mask = 0;
	uint32_t i;
	size_t k;

	for (i = 0; gw_swarm_is_eager(s, o) && i < o->n && i < GW_SWARM_STRIPES; i++)
		for (k = 0; k < o->holder_count && s->now < o->stripes[i].news_ns + EAGER_WAIT_NS; k++)
			if (pushes(s, o, o->holders[k], i))
				mask |= 1ull << i;
	return mask;
}

uint32_t gw_swarm_pick(struct gw_swarm *s, struct object *o, const struct holder *h)
{
	struct choice c = {.near = h->peer->region == 0, .cost = gw_swarm_own_cost(s, h->peer->region)};
	uint32_t best;

	c.whole = c.near && h->origin;
	c.late = c.near && !h->near ? gw_swarm_stripes_late(s, o) : 0;
	c.pushed = c.near ? pushed(s, o) : 0;
	if (c.near)
		c.stripes = c.whole ? gw_swarm_stripes_first_from(s, o, h->peer) : ~0ull;
	else
		c.stripes = gw_swarm_sources_allowed(s, o, h, &c.tree);
	if (!c.near)
		c.stripes &= ~gw_swarm_turns_awaited(s, o, c.stripes);
	if (!c.stripes && !c.near)
		return NO_PIECE;
	best = needed_to_unpack(s, o, h, &c);
	if (best == NO_PIECE) /* A mirror fetches adjacent pieces in one request. */
		best = c.tree || h->peer->host == GW_HOST_MIRROR ? first(s, o, h, &c) : choose(s, o, h, &c);
	if (best != NO_PIECE || c.near || !(c.ahead = gw_swarm_sources_ahead(s, o, h) & c.stripes))
		return best;
	c.asks_ahead = 1;
	return first(s, o, h, &c);
}

/* Another that might be asked in this one's place: of the same region, and not an origin that gives other stripes. */
static int may_stand_in(const struct gw_swarm *s, const struct object *o, const struct holder *q,
			const struct holder *h, uint32_t piece)
{
	if (q == h || !gw_swarm_peer_usable(s, q->peer) || gw_swarm_peer_hollow(s, q->peer) ||
	    !(gw_swarm_holder_word(o, q, piece / 64) >> (piece % 64) & 1))
		return 0;
	if (h->peer->region == 0)
		return q->peer->region == 0 && !q->whole;
	return q->peer->region == h->peer->region && (!q->whole || q->source >> (piece % GW_SWARM_STRIPES) & 1);
}

/* Another one has it too and, though its window is full, would bring it in less than half the time. */
int gw_swarm_better_wait(const struct gw_swarm *s, const struct object *o, const struct holder *h, uint32_t piece)
{
	uint64_t mine = gw_swarm_queue_ns(h->peer, piece_size(o, piece));
	size_t i;

	for (i = 0; i < o->holder_count; i++) {
		const struct holder *q = o->holders[i];

		if (may_stand_in(s, o, q, h, piece) && q->peer->rate &&
		    gw_swarm_queue_ns(q->peer, piece_size(o, piece)) < mine / 2)
			return 1;
	}
	return 0;
}
