/*
 * What others ask of this host: bounded queues, block by block in turn, under the caps.
 */
#include "base/log.h"
#include "swarm/inner.h"

#define TAKEN_NS SECOND
#define BURST_NS (50 * MS) /* of tokens that may pile up */
enum { ANCHOR_WAIT_SILENCES = 4 }; /* A receiver believes a publisher's keepalives for ten (distrust.c). */

/* --- asked for twice --- */

/* It was told no, took it back, or lost the link: it may ask again. piece UINT32_MAX: for all. */
static void taken_forget(struct peer *p, const uint8_t object[32], uint32_t piece)
{
	for (uint32_t i = 0; p->taken && i < TAKEN_MAX; i++)
		if (piece == UINT32_MAX || (p->taken[i].piece == piece && p->taken[i].object == gw_le32(object)))
			p->taken[i].ns = 0;
}

void gw_swarm_serve_anew(struct gw_swarm *s, struct peer *p, const uint8_t object[32])
{
	int lately = 0;

	for (uint32_t i = 0; p->taken && i < TAKEN_MAX; i++) {
		if (p->taken[i].object != gw_le32(object))
			continue;
		lately |= p->taken[i].ns && s->now <= p->taken[i].ns + TAKEN_NS;
		p->taken[i].ns = 0;
	}
	if (lately && s->now < p->anew_ns + TAKEN_NS && p->anew_object == gw_le32(object))
		gw_swarm_strike(s, p, 1, GW_LOGGED(peer_babbles)); /* nobody starts that often */
	if (lately) {
		p->anew_ns = s->now;
		p->anew_object = gw_le32(object);
	}
}

/* Who asks for the same again within a moment gets it once, and is named if it goes on: nobody needs that. */
static int is_taken(struct gw_swarm *s, struct peer *p, const struct gw_m_piece_get *m)
{
	const struct taken now = {s->now, gw_le32(m->object), m->piece, m->offset};

	if (!p->taken && !(p->taken = calloc(TAKEN_MAX, sizeof *p->taken))) {
		s->err = GW_ENOMEM;
		return 0;
	}
	for (uint32_t i = 0; i < TAKEN_MAX; i++) {
		const struct taken *t = &p->taken[i];

		if (!t->ns || t->object != now.object || t->piece != now.piece || t->at != now.at ||
		    s->now > t->ns + TAKEN_NS)
			continue;
		gw_swarm_strike(s, p, 1, GW_LOGGED(peer_babbles));
		return 1;
	}
	p->taken[p->taken_at++ % TAKEN_MAX] = now;
	return 0;
}

static void refuse(struct gw_swarm *s, struct peer *p, const uint8_t object[32], uint32_t piece, uint8_t reason)
{
	struct gw_m_piece_refuse *m = &gw_swarm_send_about(s, p, GW_MSG_piece_refuse)->u.piece_refuse;

	taken_forget(p, object, piece);
	memcpy(m->object, object, 32);
	m->piece = piece;
	m->reason = reason;
}

/* --- the ring of peers that wait --- */

static void ring_add(struct gw_swarm *s, struct peer *p)
{
	if (p->next_serving)
		return;
	if (!s->serving) {
		s->serving = p->next_serving = p;
		return;
	}
	p->next_serving = s->serving->next_serving;
	s->serving->next_serving = p;
	s->serving = p;
}

static void ring_drop(struct gw_swarm *s, struct peer *p)
{
	struct peer *before = p;

	if (!p->next_serving)
		return;
	while (before->next_serving != p)
		before = before->next_serving;
	before->next_serving = p->next_serving;
	if (s->serving == p)
		s->serving = before == p ? NULL : before;
	p->next_serving = NULL;
}

/* Nothing is left: most peers ask seldom. */
static void queue_end(struct gw_swarm *s, struct peer *p)
{
	if (p->q_n)
		return;
	ring_drop(s, p);
	free(p->queue);
	p->queue = NULL;
	p->q_at = 0;
}

static struct serve *queue_at(const struct peer *p, uint32_t i)
{
	return &p->queue[(p->q_at + i) % GW_SWARM_QUEUE_PEER_MAX];
}

/* Behind all that is as urgent. */
static int queue_add(struct gw_swarm *s, struct peer *p, const struct serve *e)
{
	uint32_t place = p->q_n, i;
	struct serve *before;

	if (!p->queue)
		p->queue = malloc(GW_SWARM_QUEUE_PEER_MAX * sizeof *p->queue);
	if (!p->queue)
		return GW_ENOMEM;
	while (place && queue_at(p, place - 1)->urgency < e->urgency)
		place--;
	before = place ? queue_at(p, place - 1) : NULL;
	if (before && before->object == e->object && before->piece == e->piece && before->end == e->at) {
		before->end = e->end;
		return 0;
	}
	if (p->q_n == GW_SWARM_QUEUE_PEER_MAX || s->queued == GW_SWARM_QUEUE_MAX)
		return GW_ELIMIT;
	for (i = p->q_n++; i > place; i--)
		*queue_at(p, i) = *queue_at(p, i - 1);
	*queue_at(p, place) = *e;
	s->queued++;
	ring_add(s, p);
	return 0;
}

/* Takes out what `gone` says; the order of the rest stays. piece UINT32_MAX: all of the object; object NULL: all. */
static void queue_drop(struct gw_swarm *s, struct peer *p, const struct object *o, uint32_t piece)
{
	uint32_t i, kept = 0;

	for (i = 0; i < p->q_n; i++) {
		struct serve *e = queue_at(p, i);

		if (!o || (e->object == o && (piece == UINT32_MAX || e->piece == piece)))
			continue;
		*queue_at(p, kept++) = *e;
	}
	s->queued -= p->q_n - kept;
	p->q_n = kept;
	queue_end(s, p);
}

void gw_swarm_serve_drop_peer(struct gw_swarm *s, struct peer *p)
{
	queue_drop(s, p, NULL, 0);
	taken_forget(p, NULL, UINT32_MAX);
	s->handed -= p->handed;
	p->handed = 0;
}

void gw_swarm_serve_drop_object(struct gw_swarm *s, struct object *o)
{
	const struct gw_map_entry *e;
	size_t at = 0;

	while ((e = gw_map_next(&s->peers, &at)))
		queue_drop(s, e->value, o, UINT32_MAX);
}

/* --- requests --- */

static int is_here(const struct object *o, uint32_t piece)
{
	return o->opened && piece < o->n && (o->whole || bit_get(o->own, piece));
}

void gw_swarm_on_get(struct gw_swarm *s, struct peer *p, const struct gw_m_piece_get *m)
{
	struct object *o = gw_swarm_object_get(s, m->object);
	uint32_t size;

	if (!o || !is_here(o, m->piece)) {
		refuse(s, p, m->object, m->piece, REFUSE_NOT_HERE);
		return;
	}
	size = piece_size(o, m->piece);
	if (m->offset % GW_BLOCK_MAX || m->offset >= size || m->bytes == 0 || m->bytes > size - m->offset ||
	    (m->bytes % GW_BLOCK_MAX && m->offset + m->bytes != size)) {
		refuse(s, p, m->object, m->piece, REFUSE_SENSELESS);
		return;
	}
	if (is_taken(s, p, m))
		return;
	if (p->region != 0 && gw_swarm_babbles(s, p)) { /* a border is too narrow to be shared with it */
		refuse(s, p, m->object, m->piece, REFUSE_BUSY);
		return;
	}
	gw_swarm_link_use(s, p);
	switch (queue_add(s, p, &(struct serve){o, m->piece, m->offset, m->offset + m->bytes, m->urgency})) {
	case 0:
		break;
	case GW_ENOMEM:
		s->err = GW_ENOMEM;
		break;
	default:
		refuse(s, p, m->object, m->piece, REFUSE_BUSY);
	}
}

void gw_swarm_on_cancel(struct gw_swarm *s, struct peer *p, const struct gw_m_piece_cancel *m)
{
	struct object *o = gw_swarm_object_get(s, m->object);

	if (!o)
		return;
	queue_drop(s, p, o, m->piece);
	taken_forget(p, m->object, m->piece);
}

int gw_swarm_serve_has_queued(const struct peer *p, const struct object *o)
{
	uint32_t i = 0;

	while (i < p->q_n && queue_at(p, i)->object != o)
		i++;
	return i < p->q_n;
}

int gw_swarm_serve_push(struct gw_swarm *s, struct object *o, uint32_t piece, struct peer *p, uint64_t urgency)
{
	return queue_add(s, p, &(struct serve){o, piece, 0, piece_size(o, piece), urgency});
}

void gw_swarm_block_sent(struct gw_swarm *s, const struct gw_event *ev)
{
	struct object *o = gw_swarm_object_get(s, ev->object.b);
	struct peer *p = gw_swarm_peer_make(s, ev->host);
	uint64_t n;

	if (!p)
		return;
	p->sent_ns = s->now;
	n = gw_min_u64(ev->bytes, p->handed); /* after a broken link the count began anew */
	p->handed -= n;
	s->handed -= n;
	if (ev->err) {
		/* Control reaches it and bulk does not yet, as after a start: better told than waited for. */
		refuse(s, p, ev->object.b, ev->piece, REFUSE_BUSY);
		return;
	}
	s->total.tx_bytes += ev->bytes;
	if (p->region != 0)
		s->total.border_tx_bytes += ev->bytes;
	if (!o)
		return;
	o->count.tx_bytes += ev->bytes;
	if (p->region != 0)
		o->count.border_tx_bytes += ev->bytes;
}

/* --- sending --- */

static uint64_t refill(uint64_t tokens, uint64_t per_s, uint64_t ns)
{
	uint64_t most = gw_max_u64((uint64_t)((double)per_s * BURST_NS / 1e9), GW_BLOCK_MAX);

	return gw_min_u64(tokens + (uint64_t)((double)per_s * (double)gw_min_u64(ns, SECOND) / 1e9), most);
}

static void tokens_refill(struct gw_swarm *s)
{
	uint64_t ns = s->now - s->tokens_ns;

	if (ns < MS)
		return; /* so that rounding loses little */
	s->tokens_ns = s->now;
	s->tokens = refill(s->tokens, s->cfg.upload_bytes_per_s, ns);
	s->border_tokens = refill(s->border_tokens, s->cfg.border_bytes_per_s, ns);
	s->fallback_tokens = refill(s->fallback_tokens, s->cfg.fallback_bytes_per_s, ns);
}

/* What it waits for has left the region before: it falls back on the publisher for what others should pass on. */
static int falls_back(const struct gw_swarm *s, const struct peer *p)
{
	const struct serve *e = queue_at(p, 0);

	return s->cfg.fallback_bytes_per_s && p->region != 0 && e->object->exported &&
	       bit_get(e->object->exported, e->piece);
}

static void note_export(struct gw_swarm *s, struct object *o, uint32_t piece)
{
	if (!o->exported)
		o->exported = calloc(o->words, sizeof *o->exported);
	if (o->exported)
		bit_set(o->exported, piece);
	else
		s->err = GW_ENOMEM;
}

static int is_anchor_next(const struct peer *p)
{
	return queue_at(p, 0)->object->m.kind == GW_KIND_ANCHOR;
}

/* May a block go to this peer now? *dry is set where only tokens are missing, or it yields. */
static int may_send(const struct gw_swarm *s, const struct peer *p, uint32_t bytes, int *dry)
{
	if (p->handed + bytes > HANDED_PEER_MAX || (p->handed && s->handed >= HANDED_MAX))
		return 0;
	if ((s->cfg.upload_bytes_per_s && s->tokens < bytes) ||
	    (s->cfg.border_bytes_per_s && p->region != 0 && s->border_tokens < bytes) ||
	    (falls_back(s, p) && s->fallback_tokens < bytes) ||
	    (s->anchors.waits_for && p->region != 0 && is_anchor_next(p) && queue_at(p, 0)->urgency < OWN_URGENCY)) {
		*dry = 1;
		return 0;
	}
	return 1;
}

static void send_block(struct gw_swarm *s, struct peer *p, uint32_t bytes)
{
	struct serve *e = &p->queue[p->q_at];
	struct gw_action *a = gw_actions_add(s->out, GW_ACT_BLOCK_SEND);

	a->host = p->host;
	a->object = e->object->id;
	a->piece = e->piece;
	a->offset = e->at;
	a->bytes = bytes;
	a->bulk = 1;
	e->object->count.asked_ns = s->now;
	if (!p->handed)
		p->sent_ns = s->now;
	p->sent = e->object->id;
	p->handed += bytes;
	s->handed += bytes;
	if (s->cfg.upload_bytes_per_s)
		s->tokens -= bytes;
	if (s->cfg.border_bytes_per_s && p->region != 0)
		s->border_tokens -= bytes;
	if (falls_back(s, p))
		s->fallback_tokens -= bytes;
	if (s->cfg.publishes && p->region != 0 && !is_anchor_next(p))
		s->step_until_ns = s->now + GW_YIELD_LINGER_NS;
	e->at += bytes;
	if (s->cfg.publishes && p->region != 0 && e->at == piece_size(e->object, e->piece))
		note_export(s, e->object, e->piece);
	if (e->at < e->end)
		return;
	p->q_at = (p->q_at + 1) % GW_SWARM_QUEUE_PEER_MAX;
	p->q_n--;
	s->queued--;
	queue_end(s, p);
}

void gw_swarm_serve_pump(struct gw_swarm *s)
{
	const int demand = (s->now < s->step_until_ns ? GW_YIELD_STEP : 0) | (s->now < s->requests_until_ns ? GW_YIELD_REQUESTS : 0);
	struct peer *idle_from = NULL;
	int dry = 0;

	tokens_refill(s);
	s->anchors.max_ns = (int64_t)(ANCHOR_WAIT_SILENCES * s->cfg.silence_ns);
	(void)gw_yield_decide(&s->anchors, demand, s->now);
	while (s->serving) {
		struct peer *p = s->serving->next_serving;
		const struct serve *e = &p->queue[p->q_at];
		uint32_t bytes = (uint32_t)gw_min_u64(GW_BLOCK_MAX, e->end - e->at);

		if (may_send(s, p, bytes, &dry)) {
			s->serving = p; /* the next one's turn after it */
			idle_from = NULL;
			send_block(s, p, bytes);
			continue;
		}
		if (idle_from == p)
			break;
		if (!idle_from)
			idle_from = p;
		s->serving = p;
	}
	if (dry && !s->tokens_at)
		gw_swarm_timer_set(s, TIMER_TOKENS, &s->tokens_at, s->now + BURST_NS / 10);
}
