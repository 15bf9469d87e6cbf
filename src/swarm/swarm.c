#include "swarm/swarm.h"

#include "swarm/inner.h"

enum { MAGIC = 0x73776172 };
#define IDLE_TICK_NS (10 * SECOND)
#define RATE_NS SECOND
#define OVERSLEPT_NS (300 * MS)

static void defaults(struct gw_swarm_config *c)
{
#define DEFAULT(field, value)                                                                                          \
	if (!c->field)                                                                                                 \
	c->field = (value)
	DEFAULT(mirror_cost, 1000);
	DEFAULT(budget_bytes, 64 << 20);
	DEFAULT(window_max_bytes, gw_max_u64(c->budget_bytes / 2, 16 << 20));
	DEFAULT(silence_ns, SECOND);
	DEFAULT(ask_timeout_ns, 500 * MS);
	DEFAULT(settle_ns, 2 * SECOND);
	DEFAULT(have_delay_ns, 10 * MS);
	DEFAULT(region_links, 8);
#undef DEFAULT
	c->window_max_bytes = gw_max_u64(c->window_max_bytes, WINDOW_MIN);
	c->budget_bytes = gw_max_u64(c->budget_bytes, WINDOW_MIN);
}

/* Sorted, the lesser name of each first: thirty regions are hundreds of pairs. */
static int costs_copy(struct gw_swarm *s, const struct gw_swarm_config *cfg)
{
	size_t i;

	s->costs = calloc(cfg->cost_count ? cfg->cost_count : 1, sizeof *s->costs);
	if (!s->costs)
		return GW_ENOMEM;
	for (i = 0; i < cfg->cost_count; i++) {
		int turned = strcmp(cfg->costs[i].a, cfg->costs[i].b) > 0;

		s->costs[i].a = strdup(turned ? cfg->costs[i].b : cfg->costs[i].a);
		s->costs[i].b = strdup(turned ? cfg->costs[i].a : cfg->costs[i].b);
		s->costs[i].cost = cfg->costs[i].cost;
		if (!s->costs[i].a || !s->costs[i].b)
			return GW_ENOMEM;
	}
	qsort(s->costs, cfg->cost_count, sizeof *s->costs, gw_swarm_cost_order);
	return 0;
}

int gw_swarm_new(struct gw_swarm **out, const struct gw_swarm_config *cfg, struct gw_diag *why)
{
	struct gw_swarm *s;

	if (!cfg->region)
		return gw_diag_set(why, GW_EINVAL, "this host has no region; set host.region");
	s = calloc(1, sizeof *s);
	if (!s)
		return GW_ENOMEM;
	s->magic = MAGIC;
	s->cfg = *cfg;
	s->cfg.costs = NULL;
	s->cfg.region = NULL;
	defaults(&s->cfg);
	gw_rng_init(&s->rng, cfg->seed);
	gw_map_init(&s->peers, gw_rng_u64(&s->rng));
	gw_map_init(&s->objects, gw_rng_u64(&s->rng));
	s->region_count = s->named = 1; /* by_name[0] is 0, this host's */
	s->regions[0].name = strdup(cfg->region);
	if (!s->regions[0].name || costs_copy(s, cfg) != 0) {
		gw_swarm_free(s);
		return GW_ENOMEM;
	}
	*out = s;
	return 0;
}

void gw_swarm_free(struct gw_swarm *s)
{
	size_t i;

	if (!s)
		return;
	assert(s->magic == MAGIC);
	gw_map_free(&s->objects, gw_swarm_object_free);
	gw_map_free(&s->peers, gw_swarm_peer_free);
	for (i = 0; i < GW_SWARM_REGIONS_MAX; i++) {
		free(s->regions[i].name);
		free(s->regions[i].to);
		free(s->regions[i].members);
	}
	for (i = 0; s->costs && i < s->cfg.cost_count; i++) {
		free(s->costs[i].a);
		free(s->costs[i].b);
	}
	free(s->costs);
	free(s->order);
	gw_swarm_early_drop_peer(s, NULL);
	while (s->standing)
		gw_swarm_standing_end(s, &s->standing);
	free(s->far_regions);
	free(s->far_keys);
	free(s);
}

/* --- the step --- */

static void on_msg(struct gw_swarm *s, const struct gw_event *ev)
{
	const struct gw_msg *m = ev->msg;
	struct peer *p;

	if (m->type < GW_MSG_have_ask || m->type > GW_MSG_subscribe)
		return;
	p = gw_swarm_peer_make(s, ev->host);
	if (!p)
		return;
	p->word_ns = s->now;
	switch (m->type) {
	case GW_MSG_have_ask:
		gw_swarm_serve_anew(s, p, m->u.have_ask.object);
		gw_swarm_on_have_ask(s, p, &m->u.have_ask);
		gw_swarm_feed_set(s, p, &m->u.have_ask);
		break;
	case GW_MSG_have:
		gw_swarm_on_have(s, p, &m->u.have);
		break;
	case GW_MSG_claim:
		gw_swarm_on_claim(s, p, &m->u.claim);
		break;
	case GW_MSG_piece_get:
		gw_swarm_on_get(s, p, &m->u.piece_get);
		break;
	case GW_MSG_piece_cancel:
		gw_swarm_on_cancel(s, p, &m->u.piece_cancel);
		break;
	case GW_MSG_piece_refuse:
		gw_swarm_on_refuse(s, p, &m->u.piece_refuse);
		break;
	case GW_MSG_subscribe:
		gw_swarm_on_subscribe(s, p, &m->u.subscribe);
		break;
	case GW_MSG_block:
		gw_swarm_on_block(s, p, &m->u.block);
		break;
	default:
		break;
	}
}

static void tick(struct gw_swarm *s)
{
	size_t i;

	s->ticks++;
	for (i = 0; i < s->object_count; i++) {
		struct object *o = s->order[i];

		gw_swarm_object_retry(s, o);
		gw_swarm_news_tick(s, o);
		if (!gw_swarm_object_fetching(o))
			continue;
		o->change++;
		o->reconsider = 1;
		gw_swarm_no_part_ages(s, o);
		gw_swarm_look_around(s, o);
		gw_swarm_stripes_seek(s, o);
		gw_swarm_stripes_watch(s, o);
		gw_swarm_sources_find(s, o);
	}
	gw_swarm_deadlines_check(s);
	gw_swarm_requests_reassign(s);
	gw_swarm_words(s);
	gw_swarm_links_idle(s);
	if (s->now >= s->rate_from_ns + RATE_NS) {
		uint64_t now = (uint64_t)((double)s->rate_bytes * 1e9 / (double)(s->now - s->rate_from_ns));

		s->rate = (s->rate + now) / 2;
		s->rate_bytes = 0;
		s->rate_from_ns = s->now;
	}
}

static void on_timer(struct gw_swarm *s, const struct gw_event *ev)
{
	uint64_t which = ev->key & 0xff;

	if (GW_KEY_MACHINE(ev->key) != GW_KEY_SWARM)
		return;
	if (which == TIMER_TICK && s->tick_at && s->now >= s->tick_at) {
		s->tick_at = 0;
		tick(s);
	} else if (which == TIMER_NEWS && s->news_at && s->now >= s->news_at) {
		s->news_at = 0;
		gw_swarm_news_flush(s);
	} else if (which == TIMER_TOKENS && s->tokens_at && s->now >= s->tokens_at) {
		s->tokens_at = 0;
	}
}

/* Ticks come fast while something is under way, seldom while only links are to be given up, else not at all. */
static void tick_plan(struct gw_swarm *s)
{
	uint64_t at = 0;
	size_t i;

	for (i = 0; i < s->object_count && !at; i++)
		if ((s->order[i]->key && !s->order[i]->whole) || s->order[i]->retry_ns || s->order[i]->flights)
			at = s->now + TICK_NS;
	if (!at && (s->queued || s->handed))
		at = s->now + s->cfg.silence_ns / 4;
	if (!at && (s->kept_links || s->rate || s->early))
		at = s->now + IDLE_TICK_NS;
	if (at && (!s->tick_at || s->tick_at > at))
		gw_swarm_timer_set(s, TIMER_TICK, &s->tick_at, at);
}

static void dispatch(struct gw_swarm *s, const struct gw_event *ev)
{
	struct object *o;

	switch (ev->kind) {
	case GW_EV_START:
		s->view_ns = s->now; /* the members are only getting known */
		break;
	case GW_EV_TIMER:
		on_timer(s, ev);
		break;
	case GW_EV_MSG:
		on_msg(s, ev);
		break;
	case GW_EV_LINK_UP:
		gw_swarm_link_up(s, ev);
		break;
	case GW_EV_LINK_DOWN:
		gw_swarm_link_down(s, ev);
		break;
	case GW_EV_BLOCKS_LOST:
		gw_swarm_blocks_lost(s, ev);
		break;
	case GW_EV_MEMBER_UP:
		gw_swarm_member_up(s, ev);
		break;
	case GW_EV_MEMBER_DOWN:
		gw_swarm_member_down(s, ev);
		break;
	case GW_EV_MEMBER_SUSPECT:
		gw_swarm_member_suspect(s, ev);
		break;
	case GW_EV_MEMBER_FORGOTTEN:
		gw_swarm_member_forgotten(s, ev);
		break;
	case GW_EV_WANT:
		gw_swarm_object_want(s, ev);
		break;
	case GW_EV_UNWANT:
	case GW_EV_FORGET:
		o = gw_swarm_object_get(s, ev->object.b);
		if (o && ev->kind == GW_EV_UNWANT)
			gw_swarm_object_unwant(s, o);
		else if (o)
			gw_swarm_object_forget(s, o);
		break;
	case GW_EV_OBJECT_OPEN:
		gw_swarm_object_open(s, ev);
		break;
	case GW_EV_OBJECT_FAILED:
		gw_swarm_object_failed(s, ev);
		break;
	case GW_EV_PIECE_OK:
		gw_swarm_piece_ok(s, ev);
		break;
	case GW_EV_PIECE_BAD:
		gw_swarm_piece_bad(s, ev);
		break;
	case GW_EV_BLOCK_SENT:
		/* Any other host that paused would be taken to withhold blocks. A short pause would not empty the link's queue. */
		if (ev->key && s->cfg.publishes && s->anchors.request_credit_ns == GW_YIELD_REQUESTS_MAX_NS)
			s->requests_until_ns = s->now + GW_YIELD_REQUESTS_MAX_NS;
		gw_swarm_block_sent(s, ev);
		break;
	default:
		break;
	}
}

/* Half of all events serve others, and make no room for a request. Objects are given up in a row: the room that one leaves would go
 * to the next, for blocks that are on their way before it is given up too. */
static int may_ask_after(const struct gw_event *ev)
{
	if (ev->kind == GW_EV_MSG)
		return ev->msg->type != GW_MSG_piece_get;
	return ev->kind != GW_EV_BLOCK_SENT && ev->kind != GW_EV_UNWANT && ev->kind != GW_EV_FORGET;
}

int gw_swarm_step(struct gw_swarm *s, const struct gw_event *ev, struct gw_actions *out)
{
	size_t i;

	assert(s->magic == MAGIC);
	s->now = ev->now_ns;
	s->wall = ev->wall_ns;
	s->out = out;
	s->err = 0;
	if (s->tick_at && s->now > s->tick_at + OVERSLEPT_NS)
		s->awake_ns = s->now;
	dispatch(s, ev);
	for (i = 0; i < s->object_count; i++)
		if (s->order[i]->reconsider)
			gw_swarm_stripes_consider(s, s->order[i]);
	gw_swarm_early_pump(s);
	if (may_ask_after(ev)) {
		gw_swarm_turns_pump(s);
		gw_swarm_requests_pump(s);
	}
	gw_swarm_push_pump(s);
	tick_plan(s);
	s->out = NULL;
	return s->err ? s->err : out->err;
}

void gw_swarm_cap(struct gw_swarm *s, uint64_t upload_bytes_per_s, uint64_t border_bytes_per_s,
		  uint64_t fallback_bytes_per_s)
{
	s->cfg.upload_bytes_per_s = upload_bytes_per_s;
	s->cfg.border_bytes_per_s = border_bytes_per_s;
	s->cfg.fallback_bytes_per_s = fallback_bytes_per_s;
	/* What a higher rate had saved up is not spent under a lower one. */
	s->tokens = s->border_tokens = s->fallback_tokens = 0;
}

/* --- looking in --- */

static int may_publish(const struct gw_swarm *s, const struct peer *p, const char *policy)
{
	const uint64_t follows = p->publishes ? gw_swarm_announced(s, p->host) : GW_FOLLOWS_UNKNOWN;

	return p->publishes && (follows == GW_FOLLOWS_UNKNOWN || gw_follows_includes(follows, gw_follows_filter(policy)));
}

static int is_exhausted(const struct object *o)
{
	for (size_t i = 0; i < o->holder_count; i++)
		if (o->holders[i]->whole || o->holders[i]->count > o->have)
			return 0;
	return 1;
}

static int has_denied(const struct holder *h)
{
	return h && h->answered && h->unknown;
}

static int is_disowned(const struct gw_swarm *s, const struct object *o)
{
	for (size_t i = 0; i < o->holder_count; i++)
		if (has_denied(o->holders[i]) && may_publish(s, o->holders[i]->peer, o->m.policy))
			return is_exhausted(o);
	return 0;
}

/* With half of it here, waiting for the publisher is better than beginning with something else. */
static int is_orphaned_shortcut(const struct gw_swarm *s, const struct object *o)
{
	const struct gw_map_entry *e;

	if (!gw_swarm_object_fetching(o) || !gw_swarm_is_shortcut(&o->m) || 2 * o->have >= o->n || o->flights ||
	    !is_exhausted(o))
		return 0;
	for (size_t at = 0; (e = gw_map_next(&s->peers, &at));) {
		const struct peer *p = e->value;

		if (!p->suspect && may_publish(s, p, o->m.policy) && !has_denied(gw_swarm_holder_get(o, p)))
			return 0;
	}
	return 1;
}

int gw_swarm_object(const struct gw_swarm *s, const struct gw_digest *object, struct gw_swarm_object *out)
{
	const struct object *o = gw_swarm_object_get(s, object->b);
	const struct flight *f;

	if (!o)
		return GW_ENOENT;
	*out = o->count;
	out->have = o->have;
	out->claimed = o->claimed;
	out->here_ns = gw_max_u64(o->here_ns, o->opened_ns);
	out->whole = o->whole;
	out->wanted = o->key != 0;
	for (f = o->flights; f; f = f->next)
		out->in_flight++;
	out->is_open = o->opened;
	out->is_disowned = is_disowned(s, o);
	out->is_orphaned_shortcut = is_orphaned_shortcut(s, o);
	return 0;
}

void gw_swarm_totals(const struct gw_swarm *s, struct gw_swarm_totals *out)
{
	*out = s->total;
	out->in_flight_bytes = s->outstanding;
	out->queued = s->queued;
	out->rx_bytes_per_s = s->rate;
}

uint32_t gw_swarm_rank(const struct gw_swarm *s, const uint8_t run[16], uint32_t stripe, gw_host host)
{
	const struct peer *p = host == GW_HOST_SELF ? NULL : gw_swarm_peer_get(s, host);
	uint32_t region = host < s->far_cap ? s->far_regions[host] : 0, rank = 0, i;
	uint64_t mine = gw_swarm_rendezvous(run, stripe, gw_le64(s->cfg.identity)), score = mine;

	if (region) {
		score = gw_swarm_rendezvous(run, stripe, s->far_keys[host]);
		for (i = 0; i < s->far_cap; i++)
			rank += s->far_regions[i] == region && gw_swarm_rendezvous(run, stripe, s->far_keys[i]) > score;
		return rank;
	}
	if (host != GW_HOST_SELF && (!p || !p->up))
		return UINT32_MAX;
	if (p)
		score = gw_swarm_rendezvous(run, stripe, gw_le64(p->identity));
	for (i = 0; i < s->regions[0].n; i++)
		rank += gw_swarm_rendezvous(run, stripe, gw_le64(s->regions[0].members[i]->identity)) > score;
	return rank + (mine > score);
}

int gw_swarm_has_publisher(const struct gw_swarm *s, const char *policy)
{
	const struct region *r = &s->regions[0];

	for (size_t i = 0; r->publishers && i < r->n; i++)
		if (may_publish(s, r->members[i], policy))
			return 1;
	return 0;
}

int gw_swarm_banned(const struct gw_swarm *s, gw_host host)
{
	const struct peer *p = gw_swarm_peer_get(s, host);

	return p && p->banned;
}
