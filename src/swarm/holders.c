/*
 * Who has what of an object, and the news about that.
 */
#include "base/log.h"
#include "swarm/inner.h"

enum { TELL_ALL_SHARE = 4 };
#define ASK_AGAIN_NS (3 * SECOND)

/* Words [from, to) of the bitmap, in one message; bits NULL: all of it. */
static void have_send(struct gw_swarm *s, struct object *o, struct peer *p, const uint64_t *bits, size_t from,
		      size_t to)
{
	struct gw_m_have *m = gw_swarm_say_have(s, p, o);
	size_t w, n;
	uint8_t *text;

	m->whole = bits == NULL;
	if (!bits)
		return;
	n = gw_min_u64((o->n + 7) / 8 - from * 8, (to - from) * 8);
	text = gw_arena_alloc(&s->out->arena, (to - from) * 8);
	if (!text) {
		s->err = GW_ENOMEM;
		return;
	}
	for (w = from; w < to; w++)
		gw_put_le64(text + (w - from) * 8, bits[w]);
	m->first = (uint32_t)(from * 64);
	m->bits.p = text;
	m->bits.n = n;
}

static void have_send_span(struct gw_swarm *s, struct object *o, struct peer *p, const uint64_t *bits, size_t from,
			   size_t to)
{
	for (; from < to; from += HAVE_BITS_MAX / 8)
		have_send(s, o, p, bits, from, gw_min_u64(to, from + HAVE_BITS_MAX / 8));
}

static int may_tell(const struct object *o, const struct peer *p)
{
	size_t i, far = 0;

	for (i = 0; i < o->holder_count; i++)
		far += o->holders[i]->tells && o->holders[i]->peer->region != 0;
	return p->region == 0 || far < GW_SWARM_ASKERS_MAX;
}

void gw_swarm_on_have_ask(struct gw_swarm *s, struct peer *p, const struct gw_m_have_ask *m)
{
	struct object *o = gw_swarm_object_get(s, m->object);
	struct holder *h;

	if (o && o->opened && (!o->whole || s->now < o->opened_ns + 2 * s->cfg.ask_timeout_ns))
		gw_swarm_follows(o, p); /* who asks much later only keeps it for others */
	if (!o || !o->opened || (!o->whole && !o->key && !o->have)) {
		memcpy(gw_swarm_say_have(s, p, NULL)->object, m->object, 32); /* pieces 0 */
		h = o && o->opening ? gw_swarm_holder_make(s, o, p) : NULL;
		if (h && may_tell(o, p))
			h->tells = 1; /* the store is being asked: it hears as soon as that has answered */
		return;
	}
	if (o->whole) {
		have_send(s, o, p, NULL, 0, 0);
		return;
	}
	h = gw_swarm_holder_make(s, o, p);
	if (h && may_tell(o, p))
		h->tells = 1;
	have_send_span(s, o, p, o->own, 0, o->words);
	if (p->region == 0 && !h && !o->crowd_ns)
		o->crowd_ns = s->now;
	if (p->region != 0 || !h || !gw_swarm_object_fetching(o))
		return;
	if (o->claimed)
		gw_swarm_claims_tell(s, o, p);
	if (!h->asked_ns || h->unknown) {
		h->unknown = 0;
		h->answered = 0;
		gw_swarm_have_ask(s, o, h);
	}
}

static void holder_whole(struct gw_swarm *s, struct object *o, struct holder *h)
{
	size_t w;

	for (w = 0; h->near && w < o->words; w++) {
		uint64_t bits = valid_word(o, w) & ~gw_swarm_holder_word(o, h, w);

		for (; bits; bits &= bits - 1)
			gw_swarm_avail_add(s, o, (uint32_t)(w * 64) + (uint32_t)__builtin_ctzll(bits));
	}
	free(h->bits);
	h->bits = NULL;
	h->whole = 1;
	h->claims = 0;
	h->count = o->n;
}

/* The bits that are new; GW_EMALFORMED for some that are no pieces. */
static int holder_bits(struct gw_swarm *s, struct object *o, struct holder *h, const struct gw_m_have *m)
{
	size_t i;

	if (m->first % 8 || m->first > o->n || m->bits.n > (o->n - m->first + 7) / 8)
		return GW_EMALFORMED;
	if (!h->bits && m->bits.n)
		h->bits = calloc(o->words, sizeof *h->bits);
	if (!h->bits && m->bits.n)
		return GW_ENOMEM;
	for (i = 0; i < m->bits.n * 8; i++) {
		uint32_t piece = m->first + (uint32_t)i;

		if (!m->bits.p[i / 8])
			i |= 7; /* news is mostly zeros */
		if (!(m->bits.p[i / 8] >> (i % 8) & 1))
			continue;
		if (piece >= o->n)
			return GW_EMALFORMED;
		if (bit_get(h->bits, piece))
			continue;
		bit_set(h->bits, piece);
		h->count++;
		if (!bit_get(o->busy, piece))
			bit_clear(o->dry, h->place);
		if (h->near)
			gw_swarm_avail_add(s, o, piece);
	}
	if (h->count == o->n)
		holder_whole(s, o, h);
	return 0;
}

/* It names pieces, and all of them were known. */
static int is_old_news(const struct object *o, const struct holder *h, const struct gw_m_have *m)
{
	size_t i, at = m->first / 8;
	uint8_t any = 0;

	for (i = 0; i < m->bits.n; i++, at++) {
		if (!h->bits || at / 8 >= o->words || m->bits.p[i] & ~(h->bits[at / 8] >> at % 8 * 8))
			return 0;
		any |= m->bits.p[i];
	}
	return any != 0;
}

/* That, and "no part in it", are only ever said in answer. */
static int is_unasked(const struct object *o, struct holder *h, const struct gw_m_have *m)
{
	if (m->pieces && !is_old_news(o, h, m))
		return 0;
	if (!h->may_repeat)
		return 1;
	h->may_repeat--;
	return 0;
}

void gw_swarm_on_have(struct gw_swarm *s, struct peer *p, const struct gw_m_have *m)
{
	struct object *o = gw_swarm_object_get(s, m->object);
	struct holder *h = o ? gw_swarm_holder_get(o, p) : NULL;
	int first;

	if (!h || !gw_swarm_object_fetching(o) || p->banned || !h->asked_ns)
		return;
	if (is_unasked(o, h, m)) {
		gw_swarm_strike(s, p, 1, GW_LOGGED(peer_babbles));
		return;
	}
	first = !h->answered || h->unknown;
	if (first || m->whole || !m->pieces) {
		o->change++;
		o->reconsider = 1;
	}
	gw_swarm_on_lacks(o, h, m->lacks);
	gw_swarm_on_word(s, o, h);
	if (first)
		h->origin = (uint8_t)m->whole;
	if (!h->answered)
		p->rtt_ns = s->now - h->asked_ns;
	h->answered = 1;
	h->unknown = m->pieces == 0;
	if (h->unknown && (h->bits || h->whole)) {
		gw_swarm_holder_clear(o, h);
		h->asked_ns = s->now;
		h->answered = h->unknown = 1;
	}
	if (h->unknown || h->whole)
		return;
	if (m->pieces != o->n) {
		gw_swarm_ban(s, p, GW_LOGGED(peer_bad_count));
		return;
	}
	if (!h->bits) /* else some of it is counted already */
		h->near = p->region == 0 && !gw_swarm_peer_hollow(s, p);
	if (m->whole) {
		holder_whole(s, o, h);
	} else {
		switch (holder_bits(s, o, h, m)) {
		case GW_ENOMEM:
			s->err = GW_ENOMEM;
			break;
		case GW_EMALFORMED:
			gw_swarm_ban(s, p, GW_LOGGED(peer_bad_list));
			break;
		}
	}
}

/* It has all of the news itself, as far as we know. */
static int lacks_some(const struct object *o, const struct holder *h, const uint64_t *news, size_t from, size_t to)
{
	for (; from < to; from++)
		if (news[from] & ~gw_swarm_holder_word(o, h, from))
			return 1;
	return 0;
}

/* To those inside the region, or those outside. */
static void news_tell(struct gw_swarm *s, struct object *o, int near, int to_all)
{
	uint64_t *news = near ? o->news : o->far_news;
	size_t i, from = 0, to = o->words;

	while (from < to && !news[from])
		from++;
	while (to > from && !news[to - 1])
		to--;
	for (i = 0; from < to && i < o->holder_count; i++) {
		struct holder *h = o->holders[i];

		if (!gw_swarm_listens(h) || (h->peer->region == 0) != near ||
		    (!h->whole && !to_all && !lacks_some(o, h, news, from, to)))
			continue;
		h->told_ns = s->now;
		have_send_span(s, o, h->peer, news, from, to);
	}
	memset(news, 0, o->words * sizeof *news);
}

static void news_send(struct gw_swarm *s, struct object *o)
{
	/* Now and then also to who has it: a host that always has pieces first would take this one for idle. */
	int to_all = o->have >= o->told_all_at + gw_max_u64(o->n / TELL_ALL_SHARE, 1);

	if (to_all)
		o->told_all_at = o->have;
	news_tell(s, o, 1, to_all);
	if (to_all || o->far_due)
		news_tell(s, o, 0, to_all);
	o->has_news = o->far_due = 0;
}

void gw_swarm_news_tick(struct gw_swarm *s, struct object *o)
{
	if (o->has_news)
		o->far_due = 1;
	else if (o->far_news)
		news_tell(s, o, 0, 0);
}

void gw_swarm_news_whole(struct gw_swarm *s, struct object *o)
{
	size_t i;

	o->has_news = 0;
	for (i = 0; i < o->holder_count; i++)
		if (o->holders[i]->tells && o->holders[i]->peer->linked)
			have_send(s, o, o->holders[i]->peer, NULL, 0, 0);
}

void gw_swarm_news_flush(struct gw_swarm *s)
{
	size_t i;

	for (i = 0; i < s->object_count; i++)
		if (s->order[i]->has_news)
			news_send(s, s->order[i]);
}

/* A member of the region that could be linked, from a random place in its list; or NULL. */
static struct peer *any_unlinked(struct gw_swarm *s, const struct object *o)
{
	const struct region *r = &s->regions[0];
	size_t start = (size_t)gw_rng_below(&s->rng, r->n);

	for (size_t i = 0; i < r->n; i++) {
		struct peer *p = r->members[(start + i) % r->n];

		if (!p->linked && !p->connecting && !p->banned && !gw_swarm_is_bystander(o, p))
			return p;
	}
	return NULL;
}

/* Some more links inside the region, each drawn by itself: hosts that came together may well go together.
 * Who has no part in the object does not count. */
static void region_links(struct gw_swarm *s, const struct object *o)
{
	struct region *r = &s->regions[0];
	size_t i, linked = 0;
	struct peer *p;

	for (i = 0; i < r->n; i++)
		linked += (r->members[i]->linked || r->members[i]->connecting) &&
			  (!gw_swarm_is_bystander(o, r->members[i]) || gw_swarm_holder_get(o, r->members[i]));
	for (i = 0; i < o->holder_count; i++)
		linked -= o->holders[i]->unknown && o->holders[i]->peer->linked && o->holders[i]->peer->up &&
			  o->holders[i]->peer->region == 0;
	for (; linked < gw_min_u64(r->n, s->cfg.region_links) && (p = any_unlinked(s, o)); linked++)
		gw_swarm_link_need(s, p);
}

/* Hundreds of bystanders may be linked. One that fetches it after all will ask; for one that has it, it is time when nothing comes. */
static int is_worth_a_place(const struct gw_swarm *s, const struct object *o, const struct peer *p)
{
	if (p->publishes || !gw_swarm_is_bystander(o, p) || gw_swarm_holder_get(o, p))
		return 1;
	return !gw_swarm_has_no_part(o, p) &&
	       (o->holder_count < NEAR_MAX / 2 || s->now >= gw_max_u64(o->opened_ns, o->here_ns) + ASK_AGAIN_NS);
}

void gw_swarm_look_around(struct gw_swarm *s, struct object *o)
{
	struct region *r = &s->regions[0];
	size_t i;

	region_links(s, o);
	for (i = 0; i < r->n; i++) {
		struct peer *p = r->members[i];
		struct holder *h;

		/* It gives new pieces to the owners of their stripes. */
		if (p->publishes && !p->linked && gw_swarm_stripes_own_from(s, o, p))
			gw_swarm_link_need(s, p);
		/* It may be the only one that has the object. */
		if (gw_swarm_is_custodian(o, p) && !gw_swarm_link_need(s, p) && p->connecting)
			(void)gw_swarm_holder_make(s, o, p);
		/* It is left out of the ranks here and nowhere else: its stripes cross twice until it is tried again. */
		if (p->unreachable)
			gw_swarm_link_need(s, p);
		if (!gw_swarm_peer_usable(s, p) || !is_worth_a_place(s, o, p))
			continue;
		h = gw_swarm_holder_make(s, o, p);
		if (!h)
			break;
		if (!h->asked_ns || (!h->whole && s->now >= gw_max_u64(h->asked_ns, h->word_ns) + ASK_AGAIN_NS))
			gw_swarm_have_ask(s, o, h);
	}
}
