/*
 * Anchors from inside the region (proto/STORE.md, "Regions that have the base").
 *
 * A host that has the run's base offers to build anchors. Only the best offer of a region spreads, so one host builds.
 * While an offer stands, no host of the region fetches an anchor. A host that needs one requests it, and fetches it
 * when a host of the region says that it stores it. All three messages are flooded inside the region, in the field
 * `news` of board_digest.
 */
#include "board/inner.h"
#include "trust/name.h"

enum news { NEWS_WITHDRAWN, NEWS_READING, NEWS_BASE, NEWS_REQUESTED, NEWS_STORED };

#define OFFER_RENEW_NS (15 * SECOND)
#define OFFER_STALE_NS (40 * SECOND) /* Then a worse offer replaces it. */
#define OFFER_LIFE_NS (60 * SECOND)
#define SUCCESSOR_NS (SECOND / 2) /* how long hosts wait for the next offer after a withdrawal */
#define GREETING_NS (2 * SECOND)  /* how long a new host waits to hear of offers */
#define REQUEST_NS (2 * SECOND)	  /* between two requests of a host */
#define RELAY_NS SECOND		  /* between two requests, or two answers, that a host passes on for one anchor */
#define STORED_NS (60 * SECOND)	  /* how long an answer is believed */
#define BUILT_KEPT_NS (300 * SECOND)
#define PATIENCE_NS (120 * SECOND)
#define SLOWEST_BUILD_BYTES_PER_S 25000000ull

/* --- Sending --- */

static struct gw_text text_of(const char *s)
{
	return (struct gw_text){s, strlen(s)};
}

static void add_news(struct gw_board *b, struct gw_m_board_digest *m, const struct gw_r_anchor_news *news)
{
	struct gw_r_anchor_news *v = m->news.n ? m->news.v : gw_arena_array(&b->out->arena, OFFERS_MAX, sizeof *v);
	char *policy = gw_arena_copy(&b->out->arena, news->policy.p, news->policy.n);

	if (!v || !policy) {
		b->err = GW_ENOMEM;
		return;
	}
	assert(m->news.n < OFFERS_MAX);
	m->news.v = v;
	v[m->news.n] = *news;
	v[m->news.n++].policy.p = policy;
}

static void flood(struct gw_board *b, const struct gw_r_anchor_news *news, const struct link *from)
{
	const struct gw_map_entry *me;
	size_t at = 0;

	while ((me = gw_map_next(&b->links, &at))) {
		struct link *l = me->value;

		if (l != from && gw_board_is_near(b, l->host))
			add_news(b, gw_board_send_digest(b, l), news);
	}
}

static void flood_about(struct gw_board *b, const struct entry *anchor, enum news kind)
{
	struct gw_r_anchor_news news = {.kind = kind, .policy = text_of(anchor->m.policy), .host = b->cfg.self};

	memcpy(news.anchor, anchor->m.id.b, sizeof news.anchor);
	flood(b, &news, NULL);
}

static struct gw_r_anchor_news news_of(const struct offer *o)
{
	return (struct gw_r_anchor_news){
		.kind = o->kind, .policy = text_of(o->policy), .host = o->host, .stamp = o->stamp};
}

void gw_board_tell_offers(struct gw_board *b, struct gw_m_board_digest *m)
{
	for (const struct offer *o = b->offers; o < b->offers + OFFERS_MAX; o++) {
		const struct gw_r_anchor_news news = news_of(o);

		if (o->kind != NEWS_WITHDRAWN && b->now < o->stale_ns)
			add_news(b, m, &news);
	}
}

/* --- Offers --- */

/* The policy's offer, or else a free place for one, or else NULL. */
static struct offer *offer_place(struct gw_board *b, const char *policy)
{
	struct offer *free_place = NULL;

	for (struct offer *o = b->offers; o < b->offers + OFFERS_MAX; o++) {
		if (!strcmp(o->policy, policy))
			return o;
		if (!free_place && b->now >= o->until_ns)
			free_place = o;
	}
	if (free_place) {
		*free_place = (struct offer){0};
		memcpy(free_place->policy, policy, strlen(policy) + 1);
	}
	return free_place;
}

static int replaces(const struct gw_board *b, const struct offer *o, const struct gw_r_anchor_news *news)
{
	if (news->host == o->host)
		return news->stamp > o->stamp;
	return news->kind != NEWS_WITHDRAWN &&
	       (b->now >= o->stale_ns || news->kind > o->kind || (news->kind == o->kind && news->host < o->host));
}

static void take_offer(struct gw_board *b, struct offer *o, const struct gw_r_anchor_news *news,
		       const struct link *from)
{
	b->offers_seen[b->offers_seen_at++ % OFFERS_SEEN] = news->host ^ news->stamp;
	o->kind = news->kind;
	o->host = news->host;
	o->stamp = news->stamp;
	o->stale_ns = b->now + (o->kind == NEWS_WITHDRAWN ? 0 : OFFER_STALE_NS);
	o->until_ns = b->now + (o->kind != NEWS_WITHDRAWN ? OFFER_LIFE_NS : b->near_count ? SUCCESSOR_NS : 0);
	flood(b, news, from);
}

static void hear_offer(struct gw_board *b, const struct link *l, const struct gw_r_anchor_news *news)
{
	char policy[GW_POLICY_NAME_MAX + 1] = "";
	struct offer *o;

	/* An offer and its withdrawal could otherwise chase each other round a cycle of links for ever. */
	for (size_t i = 0; i < OFFERS_SEEN; i++)
		if (b->offers_seen[i] == (news->host ^ news->stamp))
			return;
	if (!gw_name_ok(news->policy.p, news->policy.n, GW_POLICY_NAME_MAX))
		return;
	memcpy(policy, news->policy.p, news->policy.n);
	o = offer_place(b, policy);
	if (!o || !replaces(b, o, news))
		return;
	take_offer(b, o, news, l);
	b->reconsider = 1;
}

void gw_board_supplier_down(struct gw_board *b, uint64_t host)
{
	const struct gw_map_entry *me;
	size_t at = 0;

	for (struct offer *o = b->offers; o < b->offers + OFFERS_MAX; o++)
		if (o->host == host && b->now < o->stale_ns) {
			o->stale_ns = b->now;
			o->until_ns = b->now + 2 * REQUEST_NS;
			b->reconsider = 1;
		}
	while ((me = gw_map_next(&b->entries, &at))) {
		struct entry *e = me->value;

		if (e->supplied_ns && e->supplier == host) {
			e->supplied_ns = 0;
			b->reconsider = 1;
		}
	}
}

/* --- This host's base --- */

void gw_board_on_base(struct gw_board *b, const struct gw_event *ev)
{
	b->base.state = ev->raw.n < sizeof b->base.path ? (enum gw_base_state)ev->key : GW_BASE_NONE;
	if (b->base.state == GW_BASE_READ) {
		memcpy(b->base.print.lane, ev->fingerprint, sizeof b->base.print.lane);
		memset(b->base.path, 0, sizeof b->base.path);
		memcpy(b->base.path, ev->raw.p, ev->raw.n);
	}
	b->reconsider = 1;
}

static int is_base(const struct gw_board *b, const struct gw_model_print *print)
{
	return !memcmp(print, &b->base.print, sizeof *print);
}

struct entry *gw_board_from_base(const struct gw_board *b, const struct policy *p)
{
	struct entry *anchor = p->head && !p->refuted ? gw_board_newest_anchor(b, p->head) : NULL, *best;

	if (!anchor || anchor->refuted || b->base.state != GW_BASE_READ || strcmp(p->name, b->serves) != 0)
		return NULL;
	best = is_base(b, &anchor->m.after) ? anchor : NULL;
	for (uint32_t i = 0; i < p->head->anchor_count; i++) {
		struct entry *e = gw_board_entry(b, &p->head->anchors[i].manifest);

		if (e && e->reachable && !e->refuted && e->m.kind == GW_KIND_BRIDGE && gw_manifest_applies(&e->m) &&
		    e->m.to == anchor->m.to && is_base(b, &e->m.before))
			best = e; /* The bridge from the base is listed last. */
	}
	return best;
}

static enum news own_offer(const struct gw_board *b, const struct policy *p)
{
	const struct entry *anchor = p && p->head ? gw_board_newest_anchor(b, p->head) : NULL;

	if (b->base.state == GW_BASE_NONE ||
	    (p && ((p->knows_keeping && !p->rebuilds) || b->now < p->differs_until_ns)))
		return NEWS_WITHDRAWN;
	if (b->base.state == GW_BASE_READING || !anchor)
		return NEWS_READING;
	if (gw_board_from_base(b, p))
		return anchor->rebuilt == REBUILD_FAILED ? NEWS_WITHDRAWN : NEWS_BASE;
	return b->now < p->pending_until_ns ? NEWS_READING : NEWS_WITHDRAWN;
}

void gw_board_make_offer(struct gw_board *b)
{
	struct gw_r_anchor_news news = {.policy = text_of(b->serves), .host = b->cfg.self};
	struct offer *o = b->serves[0] ? offer_place(b, b->serves) : NULL;
	int stands;

	if (!o)
		return;
	news.kind = own_offer(b, gw_board_policy_by_name(b, b->serves));
	stands = o->host == news.host && o->kind != NEWS_WITHDRAWN;
	news.stamp = gw_max_u64(b->wall, (o->host == news.host ? o->stamp : b->base.stamp) + 1);
	if (stands ? news.kind != o->kind || b->now >= b->base.renew_ns
		   : news.kind != NEWS_WITHDRAWN && replaces(b, o, &news)) {
		/* Other hosts may notice a little later that the previous offer has ended. */
		b->base.renew_ns = b->now + (stands ? OFFER_RENEW_NS : REQUEST_NS);
		b->base.stamp = news.stamp;
		take_offer(b, o, &news, NULL);
	}
	if (news.kind != NEWS_WITHDRAWN)
		gw_board_wake(b, o->host == news.host ? b->base.renew_ns : o->stale_ns);
}

/* --- Requests and answers --- */

static void say_stored(struct gw_board *b, struct entry *anchor)
{
	anchor->answered_ns = b->now + RELAY_NS;
	flood_about(b, anchor, NEWS_STORED);
}

void gw_board_anchor_is_whole(struct gw_board *b, struct entry *anchor)
{
	const struct policy *p = gw_board_policy_of_run(b, anchor->m.run);

	if (p && p->head && anchor->rebuilt == REBUILD_ORDERED &&
	    (anchor->requested_ns || gw_board_continues_a_run(b, p, anchor)))
		say_stored(b, anchor);
	if (anchor->requested_ns)
		anchor->requested_ns = b->now;
}

static void hear_about_anchor(struct gw_board *b, const struct link *l, const struct gw_r_anchor_news *news)
{
	struct gw_digest id;
	struct entry *e;

	memcpy(id.b, news->anchor, sizeof id.b);
	e = gw_board_entry(b, &id);
	if (!e || e->m.kind != GW_KIND_ANCHOR)
		return;
	if (news->kind == NEWS_STORED && b->now >= e->answered_ns) {
		e->answered_ns = b->now + RELAY_NS;
		e->supplier = news->host;
		e->supplied_ns = b->now + STORED_NS;
		flood(b, news, l);
		b->reconsider = 1;
	} else if (news->kind == NEWS_REQUESTED && (!e->requested_ns || b->now >= e->requested_ns + RELAY_NS)) {
		e->requested_ns = b->now;
		if (e->whole)
			say_stored(b, e);
		else
			flood(b, news, l);
		b->reconsider = 1;
	}
}

void gw_board_hear_news(struct gw_board *b, const struct link *l, const struct gw_m_board_digest *m)
{
	b->reconsider |= b->now < b->greeting_until_ns;
	b->greeting_until_ns = 1;
	for (const struct gw_r_anchor_news *news = m->news.v; m->news.n && news < m->news.v + m->news.n; news++)
		if (news->kind <= NEWS_BASE)
			hear_offer(b, l, news);
		else
			hear_about_anchor(b, l, news);
}

void gw_board_expect_greeting(struct gw_board *b)
{
	if (!b->greeting_until_ns && b->cfg.self)
		b->greeting_until_ns = b->now + GREETING_NS;
}

/* --- Facts for the planner --- */

uint64_t gw_board_build_ns(const struct entry *anchor)
{
	return PATIENCE_NS + anchor->m.object_bytes / SLOWEST_BUILD_BYTES_PER_S * SECOND;
}

int gw_board_is_supplier(const struct gw_board *b, const struct policy *p)
{
	for (const struct offer *o = b->offers; o < b->offers + OFFERS_MAX; o++)
		if (!strcmp(o->policy, p->name))
			return o->host == b->cfg.self && o->kind == NEWS_BASE && p->rebuilds;
	return 0;
}

/* Until when the region is expected to supply anchors, or there may be a bridge. */
static uint64_t expected_until(const struct gw_board *b, const struct policy *p)
{
	uint64_t until = gw_max_u64(b->greeting_until_ns, p->pending_until_ns);

	for (const struct offer *o = b->offers; o < b->offers + OFFERS_MAX; o++)
		if (!strcmp(o->policy, p->name))
			until = gw_max_u64(until, o->until_ns);
	return until;
}

void gw_board_describe_supply(struct gw_board *b, const struct policy *p, const struct entry *anchor,
			      struct gw_planner_object *out)
{
	const uint64_t idle_ns = gw_max_u64(anchor->requested_ns, anchor->asked_ns) + BUILT_KEPT_NS;
	uint64_t until = expected_until(b, p);

	/* Offers are not signed, so a host waits only as long as building could take. */
	if (p->needs_anchor_ns)
		until = gw_min_u64(until, p->needs_anchor_ns + gw_board_build_ns(anchor));
	out->is_promised = b->now < until;
	out->is_supplied = anchor->supplied_ns && (b->now < anchor->supplied_ns || anchor->key);
	out->is_requested = anchor->requested_ns && b->now < anchor->requested_ns + STORED_NS;
	out->is_idle = b->now >= idle_ns;
	if (!anchor->whole || anchor->rebuilt == REBUILD_ORDERED)
		gw_board_wake(b, anchor->whole ? idle_ns : until);
}

void gw_board_request(struct gw_board *b, struct policy *p, struct entry *anchor, int may_find_patches)
{
	if (!p->needs_anchor_ns) {
		p->needs_anchor_ns = b->now + 1;
		p->request_ns = b->now + (may_find_patches ? 2 * REQUEST_NS : 0);
	}
	if (b->now < p->pending_until_ns || b->now < b->greeting_until_ns)
		return;
	if (b->now >= p->request_ns) {
		p->request_ns = b->now + REQUEST_NS;
		anchor->requested_ns = b->now + 1;
		flood_about(b, anchor, NEWS_REQUESTED);
		b->reconsider = 1; /* This host may be the one to build it. */
	}
	gw_board_wake(b, p->request_ns);
}
