/*
 * The stripes that are pushed to this host: swarm.h, "Subscriptions".
 *
 * Invariants: a stripe of an object is subscribed to at most once, at one holder, and only while the region has none of
 * it. No piece of it is requested across a border until that subscription has ended. o->pushed is the union of the
 * holders' `pushes`.
 */
#include "swarm/inner.h"

enum { STANDING_MAX = 1024 };

/* --- standing subscriptions, in both directions --- */

struct standing **gw_swarm_standing_find(struct gw_swarm *s, const struct peer *p, const uint8_t *run, int is_ours)
{
	struct standing **at = &s->standing;

	while (*at &&
	       ((*at)->peer != p || (*at)->is_ours != is_ours || (run && memcmp((*at)->run, run, GW_RUN_BYTES) != 0)))
		at = &(*at)->next;
	return at;
}

void gw_swarm_standing_end(struct gw_swarm *s, struct standing **at)
{
	struct standing *st = *at;

	*at = st->next;
	s->standing_count--;
	free(st);
}

/* Without room the step is pushed one round trip later, when its have_ask arrives. */
void gw_swarm_standing_set(struct gw_swarm *s, const struct standing *wanted)
{
	struct standing **at = gw_swarm_standing_find(s, wanted->peer, wanted->run, wanted->is_ours), *st;

	if (*at)
		gw_swarm_standing_end(s, at);
	st = wanted->stripes && s->standing_count < STANDING_MAX ? malloc(sizeof *st) : NULL;
	if (!st)
		return;
	*st = *wanted;
	st->next = s->standing;
	s->standing = st;
	s->standing_count++;
}

int gw_swarm_standing_covers(const struct standing *st, const struct object *o)
{
	return o->m.kind == GW_KIND_TRANSITION && o->m.from == st->from && !memcmp(o->m.run, st->run, sizeof st->run);
}

static void send_subscription(struct gw_swarm *s, const struct standing *st, uint64_t stripes)
{
	struct gw_m_subscribe *m = &gw_swarm_send_about(s, st->peer, GW_MSG_subscribe)->u.subscribe;

	memcpy(m->run, st->run, sizeof m->run);
	m->from = st->from;
	m->stripes = stripes;
}

static void cancel_standing(struct gw_swarm *s, const struct peer *p, const uint8_t *run)
{
	for (struct standing **at = &s->standing; *at;) {
		if (!(*at)->is_ours || (p && (*at)->peer != p) || (run && memcmp((*at)->run, run, GW_RUN_BYTES) != 0)) {
			at = &(*at)->next;
			continue;
		}
		send_subscription(s, *at, 0);
		gw_swarm_standing_end(s, at);
	}
}

void gw_swarm_subscriptions_cancel(struct gw_swarm *s, const struct peer *p)
{
	cancel_standing(s, p, NULL);
}

/* With publishers in several regions it is not known which parent will have an object first. A cap on the region is
 * kept by pacing requests. */
static int may_subscribe_at(const struct gw_swarm *s, const struct peer *p)
{
	return s->roots == 1 && !s->cfg.region_bytes_per_s && !p->banned && !p->suspect &&
	       !gw_swarm_peer_hollow(s, p) && s->now >= p->stalled_until_ns;
}

void gw_swarm_subscribe_to_next(struct gw_swarm *s, const struct object *o,
				struct peer *const parents[GW_SWARM_STRIPES])
{
	uint64_t done = 0;

	cancel_standing(s, NULL, o->m.run);
	for (uint32_t i = 0; i < GW_SWARM_STRIPES && s->standing_count < STANDING_MAX; i++) {
		struct standing st = {.peer = parents[i], .from = o->m.to, .is_ours = 1};

		if (!st.peer || done >> i & 1 || !may_subscribe_at(s, st.peer))
			continue;
		memcpy(st.run, o->m.run, sizeof st.run);
		for (uint32_t k = i; k < GW_SWARM_STRIPES; k++)
			st.stripes |= (uint64_t)(parents[k] == st.peer) << k;
		done |= st.stripes;
		gw_swarm_standing_set(s, &st);
		send_subscription(s, &st, st.stripes);
	}
}

/* --- subscriptions to one object --- */

uint64_t gw_swarm_stripes_untouched(const struct object *o)
{
	uint64_t touched = 0;

	for (size_t w = 0; w < o->words; w++)
		touched |= o->busy[w] | o->covered[w];
	return valid_word(o, 0) & ~touched;
}

/* A push cannot be held back. It would crowd out a more urgent object on a slow host, and would cross the border in
 * vain if this host only keeps the object for others and the region's followers fetch it too. */
static int suits_a_push(const struct gw_swarm *s, const struct object *o)
{
	return !gw_swarm_is_non_subscriber(o, GW_HOST_SELF, NULL) &&
	       (gw_swarm_is_most_urgent(s, o) || gw_swarm_is_for_all(s, o));
}

void gw_swarm_subscribe(const struct gw_swarm *s, struct object *o, struct holder *h, uint64_t stripes)
{
	stripes &= ~o->subscribed;
	if (!stripes || h->unknown || h->trails || !may_subscribe_at(s, h->peer) || !suits_a_push(s, o))
		return;
	o->subscribed |= stripes;
	o->pushed |= stripes;
	h->pushes |= stripes;
	h->ask_due = 1;
}

int gw_swarm_subscriptions_adopt(struct gw_swarm *s, struct object *o)
{
	const uint64_t before = o->pushed;

	for (struct standing **at = &s->standing; *at;) {
		struct holder *h = (*at)->is_ours && gw_swarm_standing_covers(*at, o)
					   ? gw_swarm_holder_make(s, o, (*at)->peer)
					   : NULL;

		if (!h) {
			at = &(*at)->next;
			continue;
		}
		gw_swarm_subscribe(s, o, h, (*at)->stripes & gw_swarm_stripes_untouched(o));
		if (!h->pushes)
			send_subscription(s, *at, 0);
		gw_swarm_standing_end(s, at);
	}
	if (o->pushed == before)
		return 0;
	o->claimed |= o->pushed;
	o->claimed_ns = s->now;
	o->claim_news = 1;
	return 1;
}

void gw_swarm_unsubscribe(struct gw_swarm *s, struct object *o, struct holder *h, uint64_t stripes)
{
	if (!(h->pushes & stripes))
		return;
	stripes &= h->pushes;
	h->pushes &= ~stripes;
	o->pushed &= ~stripes;
	o->change++;
	for (struct flight *f = o->flights, *next; f; f = next) {
		next = f->next;
		if (f->pushed && !f->checking && stripes >> f->piece % GW_SWARM_STRIPES & 1)
			gw_swarm_flight_end(s, o, f, 1);
	}
	if (!h->answered || h->unknown) { /* It may not know the object, and still hold the standing subscription. */
		struct standing st = {.peer = h->peer, .from = o->m.from};

		memcpy(st.run, o->m.run, sizeof st.run);
		if (!h->pushes && h->peer->linked && o->m.kind == GW_KIND_TRANSITION)
			send_subscription(s, &st, 0);
	}
	gw_swarm_have_ask(s, o, h);
}

void gw_swarm_unsubscribe_all(struct gw_swarm *s, struct object *o)
{
	for (size_t i = 0; o->pushed && i < o->holder_count; i++)
		gw_swarm_unsubscribe(s, o, o->holders[i], ~0ull);
}

int gw_swarm_owes_a_push(const struct object *o, const struct holder *h)
{
	for (size_t w = 0; h->pushes && w < o->words; w++)
		if (gw_swarm_holder_word(o, h, w) & h->pushes & ~o->busy[w])
			return 1;
	return 0;
}

/* The subscribed stripes of which the holder can still be expected to push more. What it owes falls under the deadline
 * of distrust.c instead. */
static uint64_t still_expected(const struct gw_swarm *s, const struct object *o, const struct holder *h)
{
	const struct peer *p = h->peer;
	const uint64_t timeout_ns = s->cfg.ask_timeout_ns;

	if (!may_subscribe_at(s, p) || h->trails)
		return 0;
	if (!p->linked)
		return p->connecting && s->now <= p->connect_began_ns + 2 * timeout_ns ? ~0ull : 0;
	if (!h->answered)
		return h->ask_due || s->now < gw_max_u64(gw_max_u64(h->asked_ns, p->word_ns), s->awake_ns) +
						       timeout_ns + p->rtt_ns
			       ? ~0ull
			       : 0;
	if (h->unknown)
		return s->now < o->claimed_ns + timeout_ns ? ~0ull : 0;
	if (h->whole || h->outstanding || gw_swarm_owes_a_push(o, h))
		return ~0ull;
	return gw_swarm_is_heard(s, h) ? ~gw_swarm_stripes_late(s, o) : 0;
}

void gw_swarm_subscriptions_review(struct gw_swarm *s, struct object *o)
{
	uint64_t missing = 0;

	for (size_t w = 0; o->pushed && w < o->words; w++)
		missing |= valid_word(o, w) & ~o->own[w];
	for (size_t i = 0; missing && i < o->holder_count; i++) {
		struct holder *h = o->holders[i];

		if (!(h->pushes & missing))
			continue;
		gw_swarm_unsubscribe(s, o, h, missing & ~(o->claimed & still_expected(s, o, h)));
		if (h->pushes && h->unknown && s->now >= h->asked_ns + TICK_NS)
			h->ask_due = 1; /* It may have learned of the object since. */
	}
}
