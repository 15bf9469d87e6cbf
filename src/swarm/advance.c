/*
 * Credit in advance, for the next transition of a run: swarm.h, "Advances".
 */
#include "swarm/inner.h"

enum { RISK_SHARE = 20, RUNS_RECALLED = 8 };
/* A block is kept for longer than its sender counts on that. */
#define COUNTS_NS (2 * SECOND)
#define KEPT_NS (10 * SECOND)

static uint64_t stripe_if_first(uint32_t piece, uint32_t offset)
{
	return piece < GW_SWARM_STRIPES && offset == 0 ? 1ull << piece : 0;
}

/* --- who is given credit --- */

void gw_swarm_on_advance(struct gw_swarm *s, struct peer *p, const struct gw_m_piece_advance *m)
{
	const struct advance a = {.peer = p, .run = gw_le64(m->run), .from = m->from, .stripes = m->stripes};

	if (!p->far || gw_swarm_babbles(s, p))
		return;
	if (!s->advances && !(s->advances = calloc(ADVANCES_MAX, sizeof *s->advances))) {
		s->err = GW_ENOMEM;
		return;
	}
	for (struct advance *old = s->advances; old < s->advances + ADVANCES_MAX; old++) {
		if (old->peer != p || old->run != a.run)
			continue;
		if (old->from < a.from)
			*old = a;
		return;
	}
	s->advances[s->advance_at++ % ADVANCES_MAX] = a;
}

/* It is for the first transition that fits, and not for a skip from the same version later on. */
static int binds(struct advance *a, const struct object *o)
{
	if (!a->peer || o->m.kind != GW_KIND_TRANSITION || a->run != gw_le64(o->m.run) || a->from != o->m.from)
		return 0;
	if (!a->to)
		a->to = o->m.to;
	return a->to == o->m.to;
}

/* Pieces behind a table could not be verified yet. Of the others so few go that a border can afford to carry all in vain. */
static uint64_t pieces_that_may_go(const struct object *o)
{
	uint64_t risk_bytes = o->m.object_bytes / RISK_SHARE + GW_BLOCK_MAX;

	return o->leaves ? o->leaves : risk_bytes / gw_min_u64(o->m.piece_bytes, GW_BLOCK_MAX);
}

void gw_swarm_advance_send(struct gw_swarm *s, struct object *o, uint32_t piece)
{
	uint64_t stripe = stripe_if_first(piece, 0);

	if (!s->advances || !stripe || piece >= pieces_that_may_go(o))
		return;
	for (struct advance *a = s->advances; a < s->advances + ADVANCES_MAX; a++) {
		if (!binds(a, o) || !(a->stripes & stripe))
			continue;
		a->stripes &= ~stripe;
		if (gw_swarm_serve_first_block(s, o, piece, a->peer))
			continue;
		if (!a->sent)
			a->sent_ns = s->now;
		a->sent |= stripe;
	}
}

int gw_swarm_advance_settle(struct gw_swarm *s, const struct object *o, const struct peer *p, uint32_t piece)
{
	uint64_t stripe = stripe_if_first(piece, 0), sent;

	for (size_t i = 0; s->advances && stripe && i < ADVANCES_MAX; i++) {
		struct advance *a = &s->advances[i];

		if (a->peer != p || !binds(a, o))
			continue;
		sent = a->sent & stripe;
		a->sent &= ~stripe;
		a->stripes &= ~stripe;
		return sent && s->now < a->sent_ns + COUNTS_NS;
	}
	return 0;
}

void gw_swarm_advance_void(struct gw_swarm *s, const struct peer *p, uint32_t piece)
{
	for (size_t i = 0; s->advances && i < ADVANCES_MAX; i++) {
		if (s->advances[i].peer != p)
			continue;
		s->advances[i].stripes &= ~stripe_if_first(piece, 0);
		s->advances[i].sent &= ~stripe_if_first(piece, 0);
	}
}

void gw_swarm_advance_drop_peer(struct gw_swarm *s, const struct peer *p)
{
	for (size_t i = 0; s->advances && i < ADVANCES_MAX; i++)
		if (s->advances[i].peer == p)
			s->advances[i].peer = NULL;
}

/* --- who gives it --- */

void gw_swarm_advance_grant(struct gw_swarm *s, const struct object *o, struct peer *p, uint64_t stripes)
{
	struct gw_m_piece_advance *m = &gw_swarm_send_about(s, p, GW_MSG_piece_advance)->u.piece_advance;

	memcpy(m->run, o->m.run, sizeof m->run);
	m->from = o->m.to;
	m->stripes = stripes;
	p->advanced |= stripes;
	p->asked_bytes += (uint64_t)__builtin_popcountll(stripes) * GW_BLOCK_MAX;
}

void gw_swarm_advance_recall(const struct gw_swarm *s, struct peer *p, const struct gw_m_block *m)
{
	uint64_t stripe = stripe_if_first(m->piece, m->offset) & ~p->advanced;

	/* By its region, not its link: this life may not have seen that come up. */
	if (!stripe || p->region == 0 || p->region == UINT32_MAX || !s->regions[p->region].publishes)
		return;
	p->advanced |= stripe;
	p->asked_bytes += RUNS_RECALLED * GW_BLOCK_MAX;
}

int gw_swarm_may_come_early(const struct peer *p, uint32_t piece, uint32_t offset)
{
	return (p->advanced & stripe_if_first(piece, offset)) != 0;
}

static void early_end(struct gw_swarm *s, struct early **at)
{
	struct early *e = *at;

	*at = e->next;
	s->early_count--;
	free(e);
}

int gw_swarm_early_keep(struct gw_swarm *s, struct peer *p, const struct gw_m_block *m)
{
	struct early *e;

	if (p->banned || !m->data.n || !gw_swarm_may_come_early(p, m->piece, m->offset) || s->early_count == EARLY_MAX)
		return 0;
	e = malloc(sizeof *e + m->data.n);
	if (!e)
		return 0;
	e->next = s->early;
	e->peer = p;
	e->came_ns = s->now;
	e->block = *m;
	e->block.data.p = memcpy(e + 1, m->data.p, m->data.n);
	s->early = e;
	s->early_count++;
	return 1;
}

void gw_swarm_early_pump(struct gw_swarm *s)
{
	for (struct early **at = &s->early, *e; (e = *at) != NULL;) {
		struct object *o = gw_swarm_object_get(s, e->block.object);
		const struct flight *f = o ? gw_swarm_flight_find(o, e->block.piece) : NULL;

		if (!(f && f->peer == e->peer) && !(o && o->whole) && s->now < e->came_ns + KEPT_NS) {
			at = &e->next;
			continue;
		}
		e->block.data.p = gw_arena_copy(&s->out->arena, e->block.data.p, e->block.data.n); /* for the action */
		if (e->block.data.p)
			gw_swarm_block_use(s, e->peer, &e->block);
		else
			s->err = GW_ENOMEM;
		early_end(s, at);
	}
}

void gw_swarm_early_drop_peer(struct gw_swarm *s, const struct peer *p)
{
	for (struct early **at = &s->early; *at;) {
		if ((*at)->peer == p)
			early_end(s, at);
		else
			at = &(*at)->next;
	}
}

void gw_swarm_advances_free(struct gw_swarm *s)
{
	while (s->early)
		early_end(s, &s->early);
	free(s->advances);
}
