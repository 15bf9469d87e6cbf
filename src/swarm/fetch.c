/*
 * What to ask of whom, and what comes of it.
 */
#include "swarm/inner.h"

enum {
	LATE_SHARE = 50,
	LATE_BYTES_MIN = 256 << 10,
	LATE_ROUNDS_MAX = 3,
	LATE_TIMES = 4,
	LEAD_ROUNDS = 2,
	LEAD_TRIPS = 4,
	MANY_STRIPES = GW_SWARM_STRIPES / 4,
	REFUSALS_MAX = 8,
	YIELDS_MAX = 6,
};
#define YIELD_SLACK_NS (25 * MS)
#define LATE_MIN_NS (500 * MS)
#define RATE_WINDOW_NS (50 * MS)
#define REFUSAL_NS (250 * MS)
#define AHEAD_RETRY_NS (100 * MS)
#define AHEAD_LATE_NS (3 * SECOND)

struct flight *gw_swarm_flight_find(const struct object *o, uint32_t piece)
{
	struct flight *f = o->flights;

	while (f && f->piece != piece)
		f = f->next;
	return f;
}

/* --- asking --- */

static uint64_t room_in_budget(const struct gw_swarm *s)
{
	uint64_t taken = s->outstanding + s->checking;

	return s->cfg.budget_bytes > taken ? s->cfg.budget_bytes - taken : 0;
}

/* A window that less urgent objects have filled has room for one block more: it may take long to drain. */
static uint64_t room_for(const struct gw_swarm *s, const struct object *o, const struct peer *p)
{
	uint64_t window = gw_swarm_peer_window(s, o, p), owed = p->outstanding - p->ahead;
	uint64_t least = o->key > p->urgency && !o->outstanding ? GW_BLOCK_MAX : 0;

	return gw_min_u64(window > owed + least ? window - owed : least, room_in_budget(s));
}

/* An anchor or a skip to a version for which this host also has, or fetches, the step. */
static int is_beside_a_step(const struct gw_swarm *s, const struct object *o)
{
	const struct object *before = gw_swarm_object_get(s, o->m.previous.b);

	return before && before->m.to == o->m.to;
}

/* What is asked for ahead waits for others: half of the budget is left to what could come now. It is one piece of each
 * stripe, so that the first of all stripes cross before the second of any, and every region soon has something to pass
 * on. */
static uint64_t room_ahead(const struct gw_swarm *s, const struct object *o, const struct peer *p)
{
	const struct holder *h = gw_swarm_holder_get(o, p);
	uint64_t most = h ? (uint64_t)__builtin_popcountll(h->source) * o->m.piece_bytes : 0;

	/* A peer that has all would send that much at once, whatever the window, and the next step would wait behind it. */
	if (p->ahead >= most || (!h->answered && is_beside_a_step(s, o)))
		return 0;
	return gw_min_u64(s->cfg.budget_bytes / 2 > s->ahead_bytes ? s->cfg.budget_bytes / 2 - s->ahead_bytes : 0,
			  room_in_budget(s));
}

static void begins_to_owe(const struct gw_swarm *s, struct peer *p)
{
	p->heard_ns = p->window_from_ns = s->now;
	p->window_bytes = 0;
}

/* Grants credit for more of the piece, in whole blocks. */
static void ask_more(struct gw_swarm *s, struct object *o, struct flight *f)
{
	uint64_t room = f->ahead ? room_ahead(s, o, f->peer) : room_for(s, o, f->peer), left = f->size - f->asked, bytes = left;
	struct gw_m_piece_get *m;

	if (left > room)
		bytes = room / GW_BLOCK_MAX * GW_BLOCK_MAX;
	if (!bytes)
		return;
	m = &gw_swarm_send_about(s, f->peer, GW_MSG_piece_get)->u.piece_get;
	memcpy(m->object, o->id.b, 32);
	m->piece = f->piece;
	m->offset = f->asked;
	m->bytes = (uint32_t)bytes;
	m->urgency = o->key;
	f->peer->urgency = f->peer->outstanding ? gw_min_u64(f->peer->urgency, o->key) : o->key;
	if (f->ahead) {
		f->peer->ahead += bytes;
		s->ahead_bytes += bytes;
	} else if (f->peer->outstanding == f->peer->ahead) {
		f->probe = f->asked == 0 && !f->peer->ahead && !gw_swarm_may_come_early(f->peer, f->piece, 0);
		begins_to_owe(s, f->peer);
	}
	f->asked += (uint32_t)bytes;
	o->part_asked -= f->asked == f->size;
	f->peer->outstanding += bytes;
	f->peer->asked_bytes += bytes;
	gw_swarm_link_use(s, f->peer);
	o->outstanding += bytes;
	s->outstanding += bytes;
}

static struct flight *flight_add(struct gw_swarm *s, struct object *o, struct peer *p, uint32_t piece)
{
	struct flight *f = s->flight_count < GW_SWARM_FLIGHTS_MAX ? calloc(1, sizeof *f) : NULL;

	if (!f)
		return NULL;
	f->peer = p;
	f->piece = piece;
	f->size = piece_size(o, piece);
	f->began_ns = f->heard_ns = s->now;
	*o->flights_end = f;
	o->flights_end = &f->next;
	o->part_asked++;
	s->flight_count++;
	bit_set(o->busy, piece);
	return f;
}

/* The peer has the piece by now: from here on it owes it. */
static void arrived(struct gw_swarm *s, struct flight *f)
{
	struct peer *p = f->peer;

	if (!f->ahead)
		return;
	f->ahead = 0;
	f->was_ahead = 1;
	if (p->outstanding == p->ahead)
		begins_to_owe(s, p);
	f->heard_ns = s->now;
	p->ahead -= f->asked - f->got;
	s->ahead_bytes -= f->asked - f->got;
}

void gw_swarm_flights_arrived(struct gw_swarm *s, struct object *o, const struct holder *h)
{
	struct flight *f;

	for (f = h->peer->ahead ? o->flights : NULL; f; f = f->next)
		if (f->ahead && f->peer == h->peer && (gw_swarm_holder_word(o, h, f->piece / 64) >> (f->piece % 64) & 1))
			arrived(s, f);
}

static void owed_less(struct gw_swarm *s, struct object *o, struct peer *p, uint64_t bytes)
{
	assert(p->outstanding >= bytes && s->outstanding >= bytes);
	p->outstanding -= bytes;
	o->outstanding -= bytes;
	s->outstanding -= bytes;
}

/* Ends a flight; the piece may be asked for again unless it is here. */
static void flight_end(struct gw_swarm *s, struct object *o, struct flight *f, int cancel)
{
	struct flight **at = &o->flights;

	while (*at != f)
		at = &(*at)->next;
	*at = f->next;
	if (o->part_from == f)
		o->part_from = f->next;
	if (!f->next)
		o->flights_end = at;
	o->part_asked -= f->asked < f->size;
	s->flight_count--;
	gw_swarm_turn_return(o, f);
	arrived(s, f);
	if (!f->pushed)
		owed_less(s, o, f->peer, f->asked - f->got);
	if (f->checking)
		s->checking -= f->size;
	if (cancel && !f->checking && f->peer->linked) {
		struct gw_m_piece_cancel *m = &gw_swarm_send_about(s, f->peer, GW_MSG_piece_cancel)->u.piece_cancel;

		memcpy(m->object, o->id.b, 32);
		m->piece = f->piece;
		f->peer->given_up_bytes =
			gw_min_u64(f->peer->given_up_bytes + f->asked - f->got, s->cfg.window_max_bytes);
	}
	if (o->own && !bit_get(o->own, f->piece)) {
		bit_clear(o->busy, f->piece);
		o->change++;
	}
	free(f);
}

void gw_swarm_flights_drop_object(struct gw_swarm *s, struct object *o, int cancel)
{
	while (o->flights)
		flight_end(s, o, o->flights, cancel);
}

void gw_swarm_flights_drop_peer(struct gw_swarm *s, struct peer *p, int cancel)
{
	size_t i;

	for (i = 0; i < s->object_count; i++) {
		struct flight *f, *next;

		for (f = s->order[i]->flights; f; f = next) {
			next = f->next;
			if (f->peer == p && !f->checking)
				flight_end(s, s->order[i], f, cancel);
		}
	}
}

void gw_swarm_flights_drop_stripe(struct gw_swarm *s, struct object *o, uint32_t stripe)
{
	for (struct flight *f = o->flights, *next; f; f = next) {
		next = f->next;
		if (f->piece % GW_SWARM_STRIPES == stripe && f->peer->region != 0 && !f->checking)
			flight_end(s, o, f, 1);
	}
}

void gw_swarm_flights_forget_peer(struct gw_swarm *s, struct object *o, const struct peer *p)
{
	for (struct flight *f = o->flights, *next; f; f = next) {
		next = f->next;
		if (f->peer == p)
			flight_end(s, o, f, 0);
	}
}

/* What crosses the border first, since others wait for it; then hosts that are fetching too, so that an origin in
 * the region is asked last. */
static int turn_of(const struct holder *h)
{
	return h->peer->region != 0 ? 0 : h->whole ? 2 : 1;
}

static int goes_before(const struct object *o, const struct holder *a, const struct holder *b)
{
	if (turn_of(a) != turn_of(b))
		return turn_of(a) < turn_of(b);
	return gw_swarm_queue_ns(a->peer, o->m.piece_bytes) < gw_swarm_queue_ns(b->peer, o->m.piece_bytes);
}

static uint64_t *dry_now(struct object *o)
{
	if (o->dry_at != o->change)
		memset(o->dry, 0, sizeof o->dry);
	o->dry_at = o->change;
	return o->dry;
}

/* The holder to ask next: one that has room and may have something. */
static struct holder *next_holder(const struct gw_swarm *s, struct object *o)
{
	const uint64_t *dry = dry_now(o);
	struct holder *best = NULL;
	size_t i;

	for (i = 0; i < o->holder_count; i++) {
		struct holder *h = o->holders[i];

		if (bit_get(dry, (uint32_t)i) || (!h->bits && !h->whole && !h->source) || !gw_swarm_peer_usable(s, h->peer) ||
		    h->peer->region == UINT32_MAX || (h->peer->region != 0 && !o->claimed) ||
		    gw_max_u64(room_for(s, o, h->peer), h->source ? room_ahead(s, o, h->peer) : 0) <
			    gw_min_u64(GW_BLOCK_MAX, o->m.piece_bytes))
			continue;
		if (!best || goes_before(o, h, best))
			best = h;
	}
	return best;
}

static struct flight *first_part_asked(struct object *o)
{
	struct flight *f = o->part_from ? o->part_from : o->flights;

	if (!o->part_asked)
		return NULL;
	while (f && f->asked == f->size)
		f = f->next;
	return o->part_from = f;
}

/* Stripes cross in order of pieces. */
static uint8_t late_rounds(const struct object *o, uint32_t piece)
{
	uint32_t all = (o->came + o->had) / GW_SWARM_STRIPES, own = piece / GW_SWARM_STRIPES;

	return (uint8_t)(all > own ? gw_min_u64(all - own, LATE_ROUNDS_MAX) : 0);
}

/* By more than the region has on its way anyhow, and blocks have to wait for room. A source of all stripes leads no other. */
static int leads(const struct gw_swarm *s, const struct object *o, const struct holder *h, uint32_t piece)
{
	const uint32_t stripe = piece % GW_SWARM_STRIPES, all = (o->came + o->had) / GW_SWARM_STRIPES;
	const struct peer *p = h->peer;

	if (p->region == 0 || h->source == ~0ull || !gw_swarm_tree_has(s, stripe, p->region) ||
	    o->astray >> stripe & 1 || p->took_ns < p->rtt_ns * 3 / 2 + YIELD_SLACK_NS)
		return 0;
	return piece / GW_SWARM_STRIPES >= all + LEAD_ROUNDS + LEAD_TRIPS * p->rtt_ns / (gw_swarm_pace_ns(o) + 1);
}

static void object_pump(struct gw_swarm *s, struct object *o)
{
	struct flight *f;
	struct holder *h;

	for (f = first_part_asked(o); f; f = f->next)
		if (f->asked < f->size)
			ask_more(s, o, f);
	while (s->flight_count < GW_SWARM_FLIGHTS_MAX && (h = next_holder(s, o))) {
		uint32_t piece = gw_swarm_pick(s, o, h);
		int ahead = piece != NO_PIECE && !(gw_swarm_holder_word(o, h, piece / 64) >> (piece % 64) & 1);

		if (piece == NO_PIECE ||
		    (ahead ? room_ahead(s, o, h->peer) : room_for(s, o, h->peer)) < gw_min_u64(GW_BLOCK_MAX, piece_size(o, piece)) ||
		    gw_swarm_better_wait(s, o, h, piece)) {
			bit_set(dry_now(o), h->place);
			continue;
		}
		f = flight_add(s, o, h->peer, piece);
		if (!f) {
			s->err = GW_ENOMEM;
			return;
		}
		f->ahead = (uint8_t)ahead;
		h->late_rounds = late_rounds(o, piece);
		h->leads = (uint8_t)leads(s, o, h, piece);
		gw_swarm_turn_take(s, o, f);
		ask_more(s, o, f);
		if (!f->asked) { /* a short piece's room is not a block's */
			flight_end(s, o, f, 0);
			bit_set(dry_now(o), h->place);
		}
	}
}

void gw_swarm_fetch_pump(struct gw_swarm *s)
{
	size_t i;

	for (i = 0; i < s->object_count && s->order[i]->key; i++)
		if (gw_swarm_object_fetching(s->order[i]))
			object_pump(s, s->order[i]);
}

/* --- blocks --- */

/* A window of twice the path keeps a block waiting for one round trip more. Where it waits for three, others fill the way,
 * and they come first: it is halved once a round trip, and doubled when the way is free again. */
static void yield(struct gw_swarm *s, struct peer *p, uint64_t took)
{
	if (p->host == GW_HOST_MIRROR || s->now < p->yield_ns + took)
		return; /* a mirror answers in its own time, and has a cap of its own */
	if (took > 4 * p->rtt_ns + YIELD_SLACK_NS && p->yields < YIELDS_MAX)
		p->yields++;
	else if (took < 3 * p->rtt_ns + YIELD_SLACK_NS && p->yields)
		p->yields--;
	p->yield_ns = s->now;
}

/* What a block took longer than the peer's first answer it has waited on the way, behind those of others. Taken for the length
 * of the way, that would widen this window at their expense. */
static uint64_t round_trip_ns(const struct gw_swarm *s, const struct object *o, const struct flight *f)
{
	const struct holder *h = f->peer->host != GW_HOST_MIRROR ? gw_swarm_holder_get(o, f->peer) : NULL;
	uint64_t took = gw_max_u64(s->now - f->began_ns, 1);

	return h && h->answered ? gw_min_u64(took, h->answer_ns + YIELD_SLACK_NS) : took;
}

/* Few hosts share the border, so each window must open at once. Where many do, their first windows fill it, and wider ones
 * would only delay the other stripes. */
static int gives_many_stripes(const struct holder *h)
{
	return h && h->answered && __builtin_popcountll(h->source) >= MANY_STRIPES;
}

/* Whether a first block may have left on an advance, before it was asked for. If it took as long as the peer's first answer,
 * it can count like any other. */
static int is_early(const struct gw_swarm *s, const struct object *o, const struct flight *f)
{
	const struct holder *h;

	if (!gw_swarm_may_come_early(f->peer, f->piece, 0))
		return 0;
	h = gw_swarm_holder_get(o, f->peer);
	return !gives_many_stripes(h) || s->now - f->began_ns < h->answer_ns;
}

/* A peer that was given advances may never be asked while it owes nothing, so there is no probe. The guess must not stand,
 * because on a path twice as long the window could never grow. Any block will do, since the first answer bounds its time. */
static int is_first_sample(const struct gw_swarm *s, const struct object *o, const struct flight *f)
{
	const struct peer *p = f->peer;
	const struct holder *h = !p->rtt_measured && p->advanced ? gw_swarm_holder_get(o, p) : NULL;

	return h && h->answered && !f->was_ahead && !is_early(s, o, f);
}

static void measure(struct gw_swarm *s, const struct object *o, struct flight *f, uint64_t bytes)
{
	struct peer *p = f->peer;
	uint64_t took = s->now - p->window_from_ns;

	if (f->blocks == 0 && (f->probe || is_first_sample(s, o, f))) {
		uint64_t rtt = round_trip_ns(s, o, f);

		if (!p->rtt_measured || rtt < p->rtt_ns)
			p->rtt_ns = rtt;
		else
			p->rtt_ns += (rtt - p->rtt_ns) / (p->yields ? 256 : 16); /* a longer way, or a full one? */
		p->rtt_measured = 1;
	}
	if (f->blocks == 0 && !f->was_ahead) {
		p->took_ns = s->now - f->began_ns;
		if (p->rtt_measured)
			yield(s, p, p->took_ns);
	}
	if (f->blocks == 0) {
		s->answered_ns = gw_max_u64(s->answered_ns, f->began_ns);
		s->regions[p->region].answered_ns = gw_max_u64(s->regions[p->region].answered_ns, f->began_ns);
	}
	s->block_ns = p->heard_ns = f->heard_ns = s->now;
	p->refusals = 0;
	p->may_lose = 1;
	if (f->blocks == 0 && is_early(s, o, f))
		return; /* nobody knows how long it took */
	p->window_bytes += bytes;
	/* Over a round trip, since what waited at a border comes in bursts. */
	if (took >= gw_max_u64(RATE_WINDOW_NS, p->rtt_ns) || p->outstanding <= bytes) {
		uint64_t now = (uint64_t)((double)p->window_bytes * 1e9 / (double)gw_max_u64(took, MS));

		/* Up at once, so that the window opens in a few round trips; down slowly. */
		p->rate = now > p->rate ? now : (3 * p->rate + now) / 4;
		p->window_from_ns = s->now;
		p->window_bytes = 0;
	}
}

static void count_block(struct gw_swarm *s, struct object *o, const struct peer *p, uint64_t n)
{
	s->total.rx_bytes += n;
	s->rate_bytes += n;
	if (p->region != 0)
		s->total.border_rx_bytes += n;
	if (!o)
		return;
	o->count.rx_bytes += n;
	if (p->region != 0)
		o->count.border_rx_bytes += n;
}

/* What was given up fills this host's way like any block, and others wait behind it (is_in_line). To give these up too
 * would leave the way to nothing else. */
static void count_duplicate(struct gw_swarm *s, struct object *o, struct peer *p, uint64_t n)
{
	if (p->given_up_bytes)
		s->block_ns = s->now;
	p->given_up_bytes -= gw_min_u64(p->given_up_bytes, gw_max_u64(n, GW_PIECE_MIN));
	s->total.duplicate_bytes += n;
	if (o)
		o->count.duplicate_bytes += n;
}

static int may_push(const struct gw_swarm *s, const struct object *o, const struct peer *p)
{
	return p->region == 0 && o && gw_swarm_is_eager(s, o);
}

/* The neighbour may have a higher limit for that than this host, which may have forgotten the object since. */
static int could_be_pushed(const struct object *o, const struct peer *p)
{
	return p->region == 0 && (!o || o->m.object_bytes <= GW_SWARM_EAGER_MAX);
}

/* The flight that a block belongs to; a pushed piece opens one. */
static struct flight *flight_of(struct gw_swarm *s, struct object *o, struct peer *p, uint32_t piece)
{
	struct flight *f = gw_swarm_flight_find(o, piece);

	if (f)
		return f->peer == p && !f->checking ? f : NULL;
	if (!may_push(s, o, p) || piece >= o->n || bit_get(o->busy, piece) || o->leaves_left)
		return NULL;
	f = flight_add(s, o, p, piece);
	if (f) {
		f->pushed = 1;
		f->asked = f->size;
		o->part_asked--;
	}
	return f;
}

/* A source across a border may have been passed over for its full window alone. */
static void window_opens(struct object *o, const struct peer *p)
{
	struct holder *h = p->region != 0 ? gw_swarm_holder_get(o, p) : NULL;

	if (h)
		bit_clear(o->dry, h->place);
}

static void take_block(struct gw_swarm *s, struct object *o, struct flight *f, const struct gw_m_block *m)
{
	uint32_t bit, n = (uint32_t)m->data.n;
	struct gw_action *a;

	if (m->offset % GW_BLOCK_MAX || m->offset >= f->size || n != gw_min_u64(GW_BLOCK_MAX, f->size - m->offset)) {
		gw_swarm_peer_ban(s, f->peer, GW_LOGGED(peer_bad_block));
		return;
	}
	bit = 1u << (m->offset / GW_BLOCK_MAX);
	/* More than was asked for: the rest of a request that was taken back, and made anew since. */
	if (f->blocks & bit || m->offset + n > f->asked) {
		count_duplicate(s, o, f->peer, n);
		return;
	}
	arrived(s, f);
	if (!f->pushed) {
		measure(s, o, f, n);
		owed_less(s, o, f->peer, n);
		window_opens(o, f->peer);
	}
	f->blocks |= bit;
	f->got += n;
	o->stripes[f->piece % GW_SWARM_STRIPES].news_ns = s->now;
	a = gw_actions_add(s->out, GW_ACT_BLOCK_STORE);
	a->host = f->peer->host;
	a->object = o->id;
	a->piece = f->piece;
	a->offset = m->offset;
	a->bytes = n;
	a->data = m->data;
	if (f->got < f->size)
		return;
	f->checking = 1;
	s->checking += f->size;
	f->peer->stalls = 0;
	gw_swarm_gives_again(s, f->peer);
	a = gw_actions_add(s->out, GW_ACT_PIECE_CHECK);
	a->host = f->peer->host;
	a->object = o->id;
	a->piece = f->piece;
}

void gw_swarm_block_use(struct gw_swarm *s, struct peer *p, const struct gw_m_block *m)
{
	struct object *o = gw_swarm_object_get(s, m->object);
	struct flight *f;

	count_block(s, o, p, m->data.n);
	if (!p->has_sent && o && m->piece < o->n && m->data.n == gw_min_u64(GW_BLOCK_MAX, piece_size(o, m->piece))) {
		p->has_sent = 1;
		gw_swarm_gives_again(s, p); /* it was only slow to begin */
	}
	f = o && gw_swarm_object_fetching(o) && !p->banned ? flight_of(s, o, p, m->piece) : NULL;
	if (f)
		take_block(s, o, f, m);
	else
		count_duplicate(s, o, p, m->data.n); /* given up, or here from elsewhere */
}

void gw_swarm_on_block(struct gw_swarm *s, struct peer *p, const struct gw_m_block *m)
{
	struct object *o = gw_swarm_object_get(s, m->object);
	const struct flight *f = o ? gw_swarm_flight_find(o, m->piece) : NULL;
	int awaited = f && f->peer == p;

	if (!awaited)
		gw_swarm_advance_recall(s, p, m);
	/* A machine that is reset closes no connection: the other may have seen no end of the link, and goes on with the requests. */
	if (!p->got_bytes && m->data.n && s->now < s->former_life_ns)
		p->asked_bytes += s->cfg.budget_bytes;
	p->got_bytes += m->data.n;
	if (could_be_pushed(o, p))
		p->asked_bytes += m->data.n; /* it must not use up the credit for blocks that are still to come */
	if (p->got_bytes > p->asked_bytes)
		gw_swarm_peer_ban(s, p, GW_LOGGED(peer_unasked));
	if (awaited || !gw_swarm_early_keep(s, p, m))
		gw_swarm_block_use(s, p, m);
}

/* Nonzero where nothing but refusals has come for long: then what it says it has must not count, or nobody in the
 * region would get it from elsewhere. */
static int refuses_all(struct gw_swarm *s, struct peer *p)
{
	if (s->now >= p->refused_until_ns) {
		p->refused_until_ns = s->now + REFUSAL_NS;
		p->refusals++;
	}
	if (p->refusals < REFUSALS_MAX)
		return 0;
	p->refusals = 0;
	return 1;
}

/* Once a disk may have failed since. Who then says again that it has all, and again that it has not, lies. */
static void lacks(struct gw_swarm *s, struct object *o, struct holder *h, uint32_t piece)
{
	if (h->whole && ++h->denied == 2)
		gw_swarm_caught(s, h->peer, GW_LOGGED(peer_withholds));
	else
		gw_swarm_holder_lacks(o, h, piece);
}

void gw_swarm_on_refuse(struct gw_swarm *s, struct peer *p, const struct gw_m_piece_refuse *m)
{
	struct object *o = gw_swarm_object_get(s, m->object);
	struct flight *f = o ? gw_swarm_flight_find(o, m->piece) : NULL;
	struct holder *h;
	int ahead;

	if (!f || f->peer != p || f->checking)
		return;
	ahead = f->ahead;
	flight_end(s, o, f, 0);
	h = gw_swarm_holder_get(o, p);
	if (ahead && h) /* it sees no way to it either */
		h->ahead_after_ns = s->now + AHEAD_RETRY_NS;
	else if (refuses_all(s, p))
		gw_swarm_stall(s, p);
	else if (m->reason == 1 && h)
		lacks(s, o, h, m->piece);
	else
		p->stalled_until_ns = s->now + (m->reason == 2 ? REFUSAL_NS : SECOND);
}

void gw_swarm_piece_ok(struct gw_swarm *s, const struct gw_event *ev)
{
	struct object *o = gw_swarm_object_get(s, ev->object.b);
	struct flight *f;
	size_t i;

	if (!o || !o->opened || o->whole || ev->piece >= o->n)
		return;
	f = gw_swarm_flight_find(o, ev->piece);
	if (f && f->peer->region != 0 && gw_swarm_is_eager(s, o)) {
		bit_set(o->first, ev->piece);
		for (i = 0; i < o->holder_count; i++)
			if (o->holders[i]->tells && o->holders[i]->peer->region == 0)
				gw_swarm_serve_push(s, o, ev->piece, o->holders[i]->peer);
	}
	gw_swarm_piece_here(s, o, ev->piece);
	if (f)
		flight_end(s, o, f, !f->checking);
}

void gw_swarm_piece_bad(struct gw_swarm *s, const struct gw_event *ev)
{
	struct object *o = gw_swarm_object_get(s, ev->object.b);
	struct flight *f;
	struct peer *p;

	if (!o || !o->opened || o->whole || ev->piece >= o->n)
		return;
	p = gw_swarm_peer_get(s, ev->host);
	f = gw_swarm_flight_find(o, ev->piece);
	o->count.bad_bytes += piece_size(o, ev->piece);
	s->total.bad_bytes += piece_size(o, ev->piece);
	if (f && f->checking)
		flight_end(s, o, f, 0);
	o->reconsider = 1;
	if (p)
		gw_swarm_peer_ban(s, p, GW_LOGGED(peer_bad_piece));
}

/* --- time --- */

/* Blocks keep coming, and none that was asked for later: it waits in this host's own queue. To ask again would make that
 * longer, until nothing comes in time. Requests of about the same time are answered in any order (the reordering window of
 * RFC 8985). */
static int is_in_line(const struct gw_swarm *s, const struct flight *f)
{
	return s->now < s->block_ns + LATE_MIN_NS && s->answered_ns <= f->began_ns + (s->now - f->began_ns) / 4;
}

/* Who else in the region could begin to send that piece soonest; NULL: nobody. */
static struct peer *stand_in(const struct gw_swarm *s, const struct object *o, const struct flight *f)
{
	struct peer *best = NULL;

	for (size_t i = 0; i < o->holder_count; i++) {
		const struct holder *h = o->holders[i];

		if (h->peer != f->peer && h->peer->region == 0 && gw_swarm_peer_usable(s, h->peer) &&
		    (gw_swarm_holder_word(o, h, f->piece / 64) >> (f->piece % 64) & 1) &&
		    room_for(s, o, h->peer) >= gw_min_u64(f->size, GW_BLOCK_MAX) &&
		    (!best || gw_swarm_queue_ns(h->peer, 0) < gw_swarm_queue_ns(best, 0)))
			best = h->peer;
	}
	return best;
}

/* Nothing comes of it; or so little that the rest would take several times as long as all of it from the other. */
static int is_late(const struct gw_swarm *s, const struct flight *f, const struct peer *other, uint64_t limit_ns)
{
	double rest_ns = f->got ? (double)(s->now - f->began_ns) * (f->size - f->got) / f->got : 0;

	if (s->now >= f->heard_ns + limit_ns && !is_in_line(s, f))
		return 1;
	return other->rate && rest_ns > (double)(limit_ns + LATE_TIMES * gw_swarm_queue_ns(other, f->size));
}

/* The last pieces of an object, where one is late: from the start, from somebody else in the region. */
static void late_one(struct gw_swarm *s, struct object *o, struct flight *f)
{
	uint64_t limit_ns = gw_max_u64(LATE_MIN_NS, f->peer->region == 0 ? 0 : 4 * f->peer->rtt_ns);
	uint32_t piece = f->piece;
	struct peer *other;

	if (f->checking || f->pushed || f->ahead || s->now < f->began_ns + limit_ns ||
	    o->late_bytes + f->asked >
		    gw_max_u64(o->m.object_bytes / LATE_SHARE, gw_max_u64(o->m.piece_bytes, LATE_BYTES_MIN)))
		return;
	other = stand_in(s, o, f);
	if (!other || !is_late(s, f, other, limit_ns))
		return;
	o->late_bytes += f->asked;
	flight_end(s, o, f, 1);
	f = flight_add(s, o, other, piece);
	if (f)
		ask_more(s, o, f);
}

static void late(struct gw_swarm *s, struct object *o)
{
	uint32_t in_flight = 0;
	struct flight *f, *next;

	for (f = o->flights; f; f = f->next)
		in_flight++;
	if (!in_flight || o->have + in_flight < o->n)
		return;
	for (f = o->flights; f; f = next) {
		next = f->next;
		late_one(s, o, f);
	}
}

/* Another host is to give that stripe by now, and has the piece. */
static int is_replaced(const struct gw_swarm *s, const struct object *o, const struct flight *f)
{
	size_t i;

	for (i = 0; s->now > f->began_ns + s->cfg.ask_timeout_ns && i < o->holder_count; i++) {
		const struct holder *h = o->holders[i];

		if (h->peer != f->peer && (h->source & gw_swarm_holder_word(o, h, f->piece / 64)) >> f->piece % 64 & 1)
			return 1;
	}
	return 0;
}

/* A former source gets the piece from the new one in a moment, and sends it before a cancellation could arrive. It is
 * given time to announce the piece, which would otherwise cross the border twice. */
static int stays_replaced(const struct gw_swarm *s, const struct object *o, struct flight *f)
{
	if (!is_replaced(s, o, f))
		return 0;
	if (!f->replaced_ns)
		f->replaced_ns = s->now;
	return s->now >= f->replaced_ns + LATE_MIN_NS;
}

/* Does the host of whom it was asked ahead still seem to get it? */
static int is_awaited(const struct gw_swarm *s, const struct object *o, struct flight *f, const struct holder *h)
{
	uint64_t answers_ns = h->answered ? gw_swarm_silence_ns(s, h->peer) : s->cfg.ask_timeout_ns + h->peer->rtt_ns;

	return !o->avail[f->piece] && /* else it is to be had in the region */
	       (gw_swarm_is_heard(s, o, h) || s->now < gw_max_u64(f->began_ns, s->awake_ns) + answers_ns) &&
	       !gw_swarm_tree_is_late(s, o, f->piece % GW_SWARM_STRIPES) && !stays_replaced(s, o, f);
}

/* What was asked for ahead and does not come there either is asked for elsewhere. Returns the next flight. */
static struct flight *overtaken(struct gw_swarm *s, struct object *o, struct flight *f)
{
	struct flight *next = f->next;
	struct holder *h = f->ahead ? gw_swarm_holder_get(o, f->peer) : NULL;

	if (!f->checking && gw_swarm_peer_hollow(s, f->peer) && (o->avail[f->piece] || is_replaced(s, o, f))) {
		flight_end(s, o, f, 1);
		return next;
	}
	if (!f->ahead || (h && is_awaited(s, o, f, h)))
		return next;
	if (h)
		h->ahead_after_ns = s->now + AHEAD_LATE_NS;
	flight_end(s, o, f, 1);
	return next;
}

void gw_swarm_flights_tick(struct gw_swarm *s)
{
	struct flight *f;
	size_t i;

	for (i = 0; i < s->object_count; i++) {
		f = s->order[i]->flights;
		while (f) {
			if (!f->checking && !is_in_line(s, f) && gw_swarm_overdue(s, s->order[i], f->peer)) {
				f = s->order[i]->flights; /* the list has changed */
				continue;
			}
			f = overtaken(s, s->order[i], f);
		}
		if (gw_swarm_object_fetching(s->order[i]))
			late(s, s->order[i]);
	}
}
