/*
 * The pieces that are on their way here. A flight begins with a request, or with the first block of a pushed piece, and
 * lasts until the piece is verified or given up.
 *
 * Invariants: a piece has at most one flight, so all of its bytes come from one peer and a bad piece has one author. A
 * piece is set in o->busy if it is here or has a flight. The `outstanding` of the swarm, a peer and a holder is the sum
 * of the bytes that their flights still lack.
 *
 * A pushed piece is parked if it is complete before its piece table is here. Only another flight can bring that table,
 * so parked flights never exhaust a limit on flights.
 */
#include "swarm/inner.h"

enum { RESERVED_SHARE = 8 };

uint64_t gw_swarm_parked_max(const struct gw_swarm *s)
{
	return s->cfg.budget_bytes - s->cfg.budget_bytes / RESERVED_SHARE;
}

/* Pieces that had already begun can take the parked bytes over their limit. The excess must not use up the reserve. */
int gw_swarm_budget_allows(const struct gw_swarm *s, uint64_t bytes)
{
	const uint64_t moving = s->outstanding + s->checking, parked = gw_min_u64(s->parked, gw_swarm_parked_max(s));

	return !moving || moving + parked + bytes <= s->cfg.budget_bytes;
}

void gw_swarm_flight_park(struct gw_swarm *s, struct flight *f)
{
	f->is_parked = 1;
	s->parked += f->size;
	s->checking -= f->size;
	s->flight_count--;
	f->peer->flight_count--;
}

void gw_swarm_flight_unpark(struct gw_swarm *s, struct flight *f)
{
	f->is_parked = 0;
	s->parked -= f->size;
	s->checking += f->size;
	s->flight_count++;
	f->peer->flight_count++;
}

struct flight *gw_swarm_flight_find(const struct object *o, uint32_t piece)
{
	struct flight *f = o->flights;

	while (f && f->piece != piece)
		f = f->next;
	return f;
}

struct flight *gw_swarm_flight_add(struct gw_swarm *s, struct object *o, struct holder *h, uint32_t piece)
{
	struct flight *f;

	assert(!bit_get(o->busy, piece));
	if (s->flight_count >= GW_SWARM_FLIGHTS_MAX)
		return NULL;
	f = malloc(sizeof *f);
	if (!f) {
		s->err = GW_ENOMEM;
		return NULL;
	}
	*f = (struct flight){.peer = h->peer, .piece = piece, .size = piece_size(o, piece), .began_ns = s->now};
	*o->flights_end = f;
	o->flights_end = &f->next;
	bit_set(o->busy, piece);
	s->flight_count++;
	s->outstanding += f->size;
	h->outstanding += f->size;
	h->peer->flight_count++;
	h->peer->outstanding += f->size;
	gw_swarm_link_use(s, h->peer);
	return f;
}

void gw_swarm_flight_received(struct gw_swarm *s, struct object *o, struct flight *f, uint32_t bytes)
{
	struct holder *h = gw_swarm_holder_get(o, f->peer);

	assert(f->peer->outstanding >= bytes && s->outstanding >= bytes);
	f->got += bytes;
	f->peer->outstanding -= bytes;
	s->outstanding -= bytes;
	if (!h)
		return;
	h->outstanding -= gw_min_u64(bytes, h->outstanding);
	if (f->peer->region != 0) /* It may have been passed over only because its window was full. */
		bit_clear(o->dry, h->place);
}

void gw_swarm_flight_end(struct gw_swarm *s, struct object *o, struct flight *f, int cancel)
{
	struct flight **at = &o->flights;

	while (*at != f)
		at = &(*at)->next;
	*at = f->next;
	if (!f->next)
		o->flights_end = at;
	if (f->is_parked)
		gw_swarm_flight_unpark(s, f);
	s->flight_count--;
	f->peer->flight_count--;
	gw_swarm_turn_return(o, f);
	if (f->checking)
		s->checking -= f->size;
	else
		gw_swarm_flight_received(s, o, f, f->size - f->got);
	if (cancel && !f->checking && f->peer->linked) {
		struct gw_m_piece_cancel *m = &gw_swarm_send_about(s, f->peer, GW_MSG_piece_cancel)->u.piece_cancel;

		memcpy(m->object, o->id.b, sizeof m->object);
		m->piece = f->piece;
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
		gw_swarm_flight_end(s, o, o->flights, cancel);
}

void gw_swarm_flights_drop_peer(struct gw_swarm *s, const struct peer *p, int cancel)
{
	for (size_t i = 0; p->outstanding && i < s->object_count; i++)
		for (struct flight *f = s->order[i]->flights, *next; f; f = next) {
			next = f->next;
			if (f->peer == p && !f->checking)
				gw_swarm_flight_end(s, s->order[i], f, cancel);
		}
}

void gw_swarm_flights_drop_stripe(struct gw_swarm *s, struct object *o, uint32_t stripe)
{
	for (struct flight *f = o->flights, *next; f; f = next) {
		next = f->next;
		if (f->piece % GW_SWARM_STRIPES == stripe && f->peer->region != 0 && !f->checking)
			gw_swarm_flight_end(s, o, f, 1);
	}
}

void gw_swarm_flights_forget_peer(struct gw_swarm *s, struct object *o, const struct peer *p)
{
	for (struct flight *f = o->flights, *next; f; f = next) {
		next = f->next;
		if (f->peer == p)
			gw_swarm_flight_end(s, o, f, 0);
	}
}
