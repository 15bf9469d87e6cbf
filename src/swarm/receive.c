/*
 * Blocks that arrive, and the verdicts on their pieces.
 *
 * Invariants: a block is stored only if its sender has the piece's flight. Any other block is counted and discarded. A
 * piece is checked only when the piece table is here. Pushed blocks may arrive before their object's manifest, and
 * copies of them then wait in s->early, within half of the budget.
 */
#include "base/log.h"
#include "swarm/inner.h"

enum { RATE_DECAY = 8 };
#define EARLY_KEPT_NS (10 * SECOND)

struct early {
	struct early *next;
	struct peer *peer;
	uint64_t came_ns;
	struct gw_m_block block;
	uint8_t bytes[];
};

static void check_piece(struct gw_swarm *s, const struct object *o, const struct flight *f)
{
	struct gw_action *a = gw_actions_add(s->out, GW_ACT_PIECE_CHECK);

	a->host = f->peer->host;
	a->object = o->id;
	a->piece = f->piece;
}

static int lacks_digest(const struct object *o, uint32_t piece)
{
	return o->leaves_left && piece >= o->leaves;
}

static void complete_piece(struct gw_swarm *s, struct object *o, struct flight *f)
{
	struct peer *p = f->peer;
	struct holder *h = gw_swarm_holder_get(o, p);

	f->checking = 1;
	s->checking += f->size;
	if (h)
		h->delivered_bytes += f->size;
	p->delivered_bytes += f->size;
	p->recent_bytes += f->size - p->recent_bytes / RATE_DECAY;
	p->recent_ns += s->now - gw_max_u64(f->began_ns, p->piece_ns) - p->recent_ns / RATE_DECAY;
	p->piece_ns = s->now;
	if (lacks_digest(o, f->piece))
		gw_swarm_flight_park(s, f);
	else
		check_piece(s, o, f);
}

static void store_block(struct gw_swarm *s, struct object *o, struct flight *f, const struct gw_m_block *m)
{
	struct gw_action *a = gw_actions_add(s->out, GW_ACT_BLOCK_STORE);

	a->host = f->peer->host;
	a->object = o->id;
	a->piece = f->piece;
	a->offset = m->offset;
	a->bytes = m->data.n;
	a->data = m->data;
	f->blocks |= 1u << m->offset / GW_BLOCK_MAX;
	f->peer->heard_ns = o->stripes[f->piece % GW_SWARM_STRIPES].news_ns = s->now;
	f->peer->may_lose = 1;
	if (!f->pushed)
		s->answered_ns = gw_max_u64(s->answered_ns, f->began_ns);
	gw_swarm_flight_received(s, o, f, (uint32_t)m->data.n);
	if (f->got == f->size)
		complete_piece(s, o, f);
}

static int has_room_for_push(const struct gw_swarm *s, const struct object *o, uint32_t piece)
{
	if (lacks_digest(o, piece) && s->parked + o->m.piece_bytes > gw_swarm_parked_max(s))
		return 0;
	return piece < o->leaves || gw_swarm_budget_allows(s, o->m.piece_bytes) ||
	       s->checking + s->parked < s->cfg.budget_bytes / 2;
}

/* Finds the flight of a block's piece, or begins it if the piece is pushed. */
static struct flight *flight_of(struct gw_swarm *s, struct object *o, const struct peer *p, uint32_t piece)
{
	const uint64_t stripe = 1ull << piece % GW_SWARM_STRIPES;
	struct flight *f = gw_swarm_flight_find(o, piece);
	struct holder *h;

	if (f && f->peer == p)
		return f->checking ? NULL : f;
	h = piece < o->n && (f || !bit_get(o->busy, piece)) ? gw_swarm_holder_get(o, p) : NULL;
	if (!h || !(h->pushes & stripe))
		return NULL;
	if (f) { /* The other peer may fail to deliver the piece, and this one will not push it again. */
		gw_swarm_unsubscribe(s, o, h, stripe);
		return NULL;
	}
	if (has_room_for_push(s, o, piece))
		f = gw_swarm_flight_add(s, o, h, piece);
	if (f)
		f->pushed = 1;
	else /* The disk or the piece table is behind, so the rest is requested as the budget allows. */
		gw_swarm_unsubscribe(s, o, h, ~0ull);
	return f;
}

static void use_block(struct gw_swarm *s, struct peer *p, const struct gw_m_block *m)
{
	struct object *o = gw_swarm_object_get(s, m->object);
	struct flight *f = o && gw_swarm_object_fetching(o) ? flight_of(s, o, p, m->piece) : NULL;
	struct gw_swarm_object unknown = {0}, *count = o ? &o->count : &unknown;
	const uint64_t n = m->data.n, border_n = p->region != 0 ? n : 0;

	s->rate_bytes += n;
	s->total.rx_bytes += n;
	s->total.border_rx_bytes += border_n;
	count->rx_bytes += n;
	count->border_rx_bytes += border_n;
	if (f &&
	    (m->offset % GW_BLOCK_MAX || m->offset >= f->size || n != gw_min_u64(GW_BLOCK_MAX, f->size - m->offset))) {
		gw_swarm_ban(s, p, GW_LOGGED(peer_bad_block));
	} else if (f && !(f->blocks >> m->offset / GW_BLOCK_MAX & 1)) {
		store_block(s, o, f, m);
	} else {
		s->total.duplicate_bytes += n;
		count->duplicate_bytes += n;
	}
}

/* --- blocks that come before their object is open --- */

static int is_early(struct gw_swarm *s, const struct peer *p, const struct gw_m_block *m)
{
	const struct object *o = gw_swarm_object_get(s, m->object);

	return (!o || !o->opened || (!o->key && !o->whole)) && *gw_swarm_standing_find(s, p, o ? o->m.run : NULL, 1);
}

static int keep_early(struct gw_swarm *s, struct peer *p, const struct gw_m_block *m)
{
	const size_t size = sizeof(struct early) + m->data.n;
	struct early *e = m->data.n && s->early_bytes + size <= s->cfg.budget_bytes / 2 ? malloc(size) : NULL;

	if (!e)
		return 0;
	*e = (struct early){.peer = p, .came_ns = s->now, .block = *m};
	e->block.data.p = memcpy(e->bytes, m->data.p, m->data.n);
	*(s->early ? &s->early_last->next : &s->early) = e;
	s->early_last = e;
	s->early_bytes += size;
	return 1;
}

static void end_early(struct gw_swarm *s, struct early **at)
{
	struct early *e = *at;

	*at = e->next;
	s->early_bytes -= sizeof *e + e->block.data.n;
	free(e);
}

void gw_swarm_early_pump(struct gw_swarm *s)
{
	for (struct early **at = &s->early, *e; (e = *at) != NULL;) {
		if (s->now >= e->came_ns + EARLY_KEPT_NS && is_early(s, e->peer, &e->block))
			gw_swarm_subscriptions_cancel(s, e->peer);
		if (is_early(s, e->peer, &e->block)) {
			s->early_last = e;
			at = &e->next;
			continue;
		}
		e->block.data.p = gw_arena_copy(&s->out->arena, e->bytes, e->block.data.n); /* The action outlives e. */
		if (e->block.data.p)
			use_block(s, e->peer, &e->block);
		else
			s->err = GW_ENOMEM;
		end_early(s, at);
	}
}

void gw_swarm_early_drop_peer(struct gw_swarm *s, const struct peer *p)
{
	for (struct early **at = &s->early; *at;) {
		if (!p || (*at)->peer == p) {
			end_early(s, at);
		} else {
			s->early_last = *at;
			at = &(*at)->next;
		}
	}
}

void gw_swarm_on_block(struct gw_swarm *s, struct peer *p, const struct gw_m_block *m)
{
	s->block_ns = s->now;
	if (is_early(s, p, m)) {
		if (keep_early(s, p, m))
			return;
		gw_swarm_subscriptions_cancel(s, p); /* The peer would not push a discarded block again. */
	}
	use_block(s, p, m);
}

/* --- verdicts --- */

void gw_swarm_piece_ok(struct gw_swarm *s, const struct gw_event *ev)
{
	struct object *o = gw_swarm_object_get(s, ev->object.b);
	struct flight *f;
	int lacked_leaves;

	if (!o || !o->opened || o->whole || ev->piece >= o->n)
		return;
	lacked_leaves = o->leaves_left != 0;
	gw_swarm_piece_here(s, o, ev->piece);
	f = gw_swarm_flight_find(o, ev->piece);
	if (f)
		gw_swarm_flight_end(s, o, f, 1);
	for (f = lacked_leaves && !o->leaves_left ? o->flights : NULL; f; f = f->next)
		if (f->is_parked) {
			gw_swarm_flight_unpark(s, f);
			check_piece(s, o, f);
		}
}

void gw_swarm_piece_bad(struct gw_swarm *s, const struct gw_event *ev)
{
	struct object *o = gw_swarm_object_get(s, ev->object.b);
	struct peer *p = gw_swarm_peer_get(s, ev->host);
	struct flight *f;

	if (!o || !o->opened || o->whole || ev->piece >= o->n)
		return;
	f = gw_swarm_flight_find(o, ev->piece);
	o->count.bad_bytes += piece_size(o, ev->piece);
	s->total.bad_bytes += piece_size(o, ev->piece);
	if (f && f->checking)
		gw_swarm_flight_end(s, o, f, 0);
	o->reconsider = 1;
	if (p)
		gw_swarm_ban(s, p, GW_LOGGED(peer_bad_piece));
}
