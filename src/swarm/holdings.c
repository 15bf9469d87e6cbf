/*
 * The table of which peer holds which pieces of an object.
 *
 * Invariant: o->avail counts, for each piece, the holders that have it and whose `near` is set.
 */
#include "swarm/inner.h"

struct holder *gw_swarm_holder_get(const struct object *o, const struct peer *p)
{
	size_t i;

	for (i = 0; i < o->holder_count; i++)
		if (o->holders[i]->peer == p)
			return o->holders[i];
	return NULL;
}

/* Finds a holder that is of no use now, so that another peer may take its place. */
static struct holder *holder_spare(struct object *o, int near)
{
	size_t i;

	for (i = 0; i < o->holder_count; i++) {
		struct holder *h = o->holders[i];

		if ((h->peer->region == 0) == near && !h->claims && !h->pushes && !h->count && !h->whole &&
		    ((!h->peer->linked && !h->peer->connecting) || h->peer->banned || h->unknown) && !h->tells)
			return h;
	}
	return NULL;
}

static void holder_begin(struct object *o, struct holder *h, uint32_t place, struct peer *p)
{
	*h = (struct holder){.peer = p, .place = place};
	o->holders[place] = h;
	bit_clear(o->dry, place);
	gw_swarm_has_part(o, p);
}

struct holder *gw_swarm_holder_make(struct gw_swarm *s, struct object *o, struct peer *p)
{
	struct holder *h = gw_swarm_holder_get(o, p);
	size_t i, same = 0, max;
	int near = p->region == 0;

	if (h)
		return h;
	for (i = 0; i < o->holder_count; i++)
		same += (o->holders[i]->peer->region == 0) == near;
	max = near ? NEAR_MAX : GW_SWARM_PEERS_MAX - NEAR_MAX;
	if (same >= max || o->holder_count == GW_SWARM_PEERS_MAX) {
		h = holder_spare(o, near);
		if (h) {
			if (h->unknown)
				gw_swarm_no_part(s, o, h->peer);
			free(h->bits);
			holder_begin(o, h, h->place, p);
		}
		return h;
	}
	h = calloc(1, sizeof *h);
	if (!h) {
		s->err = GW_ENOMEM;
		return NULL;
	}
	holder_begin(o, h, (uint32_t)o->holder_count++, p);
	return h;
}

uint64_t gw_swarm_holder_word(const struct object *o, const struct holder *h, size_t w)
{
	return h->whole ? valid_word(o, w) : h->bits ? h->bits[w] : 0;
}

void gw_swarm_avail_add(struct gw_swarm *s, struct object *o, uint32_t i)
{
	if (o->avail[i]++ == 0) {
		bit_set(o->covered, i);
		o->came += !bit_get(o->own, i);
		if (!(o->claimed >> (i % GW_SWARM_STRIPES) & 1)) /* The stripe's owner has spent its turns. */
			o->stripes[i % GW_SWARM_STRIPES].turns = 0;
		o->stripes[i % GW_SWARM_STRIPES].news_ns = s->now;
		o->progress_ns = s->now;
		claim_may_end(o, i);
	} else {
		bit_set(o->multi, i);
	}
}

static void avail_take(struct object *o, uint32_t i)
{
	o->avail[i]--;
	if (o->avail[i] == 0)
		bit_clear(o->covered, i);
	if (o->avail[i] <= 1)
		bit_clear(o->multi, i);
}

void gw_swarm_holder_clear(struct object *o, struct holder *h)
{
	size_t w;

	for (w = 0; h->near && o->avail && w < o->words; w++) {
		uint64_t bits = gw_swarm_holder_word(o, h, w);

		for (; bits; bits &= bits - 1)
			avail_take(o, (uint32_t)(w * 64) + (uint32_t)__builtin_ctzll(bits));
	}
	free(h->bits);
	h->bits = NULL;
	h->count = 0;
	o->pushed &= ~h->pushes;
	h->pushes = 0;
	h->near = h->whole = h->origin = h->unknown = h->answered = 0;
	h->asked_ns = h->word_ns = 0;
	o->change++;
	o->reconsider = 1;
}

void gw_swarm_holder_lacks(struct object *o, struct holder *h, uint32_t piece)
{
	if (h->whole) {
		gw_swarm_holder_clear(o, h); /* Its bitmap must be requested again. */
		return;
	}
	if (!h->bits || !bit_get(h->bits, piece))
		return;
	bit_clear(h->bits, piece);
	h->count--;
	if (h->near)
		avail_take(o, piece);
	o->change++;
	o->reconsider = 1;
}

void gw_swarm_holdings_forget(struct gw_swarm *s, const struct peer *p)
{
	for (size_t i = 0; i < s->object_count; i++) {
		struct holder *h = gw_swarm_holder_get(s->order[i], p);

		if (!h)
			continue;
		gw_swarm_holder_clear(s->order[i], h);
		h->claims = 0;
		h->tells &= p->banned; /* Without news, a banned peer would pull everything across the border. */
	}
}

void gw_swarm_have_ask(struct gw_swarm *s, struct object *o, struct holder *h)
{
	struct gw_m_have_ask *m;

	if (!h || !h->peer->linked)
		return;
	h->asked_ns = s->now;
	h->ask_due = 0;
	/* An answer, and the news that was due then, may each take several messages. */
	h->may_repeat += 2 * (uint32_t)gw_max_u64(2, gw_div_up(o->words, HAVE_BITS_MAX / 8));
	m = &gw_swarm_send_about(s, h->peer, GW_MSG_have_ask)->u.have_ask;
	memcpy(m->object, o->id.b, sizeof m->object);
	m->stripes = h->pushes;
	m->urgency = o->key;
}

void gw_swarm_claims_tell(struct gw_swarm *s, struct object *o, struct peer *p)
{
	struct gw_m_claim *m = &gw_swarm_send_about(s, p, GW_MSG_claim)->u.claim;

	memcpy(m->object, o->id.b, sizeof m->object);
	m->stripes = o->claimed;
}
