#include "base/array.h"
#include "base/log.h"
#include "swarm/inner.h"
#include "trust/member.h"

enum { FAR_STEP = 1024, LINK_RETRY_NS = 1000000000, LINK_RETRY_DOUBLINGS = 5 };

/* --- regions --- */

static int name_is(const char *a, const struct gw_text *b)
{
	return a && strlen(a) == b->n && (b->n == 0 || memcmp(a, b->p, b->n) == 0);
}

int gw_swarm_cost_order(const void *x, const void *y)
{
	const struct cost *a = x, *b = y;
	int by_first = strcmp(a->a, b->a);

	return by_first ? by_first : strcmp(a->b, b->b);
}

static uint32_t cost_by_name(const struct gw_swarm *s, const char *a, const char *b, uint32_t otherwise)
{
	int turned = strcmp(a, b) > 0;
	const struct cost key = {(char *)(uintptr_t)(turned ? b : a), (char *)(uintptr_t)(turned ? a : b), 0};
	const struct cost *c = bsearch(&key, s->costs, s->cfg.cost_count, sizeof key, gw_swarm_cost_order);

	return c ? c->cost : otherwise;
}

/* What the table says of two others, so that nobody searches it again. */
static int costs_learn(struct gw_swarm *s, uint32_t handle)
{
	struct region *r = &s->regions[handle];
	uint32_t i;

	free(r->to);
	r->to = s->cfg.cost_count && handle ? calloc(handle, sizeof *r->to) : NULL;
	if (s->cfg.cost_count && handle && !r->to)
		return GW_ENOMEM;
	for (i = 0; r->to && i < handle; i++)
		r->to[i] = s->regions[i].name ? cost_by_name(s, s->regions[i].name, r->name, GW_SWARM_COST) : GW_SWARM_COST;
	return 0;
}

static void list_by_name(struct gw_swarm *s, uint32_t handle)
{
	uint32_t i = 0, k;

	while (i < s->named && s->by_name[i] != handle)
		i++;
	if (i < s->named)
		memmove(&s->by_name[i], &s->by_name[i + 1], (--s->named - i) * sizeof *s->by_name);
	for (k = 0; k < s->named && strcmp(s->regions[s->by_name[k]].name, s->regions[handle].name) < 0; k++)
		;
	memmove(&s->by_name[k + 1], &s->by_name[k], (s->named++ - k) * sizeof *s->by_name);
	s->by_name[k] = handle;
	s->regions_view++;
	if (s->named == 3 && !s->cfg.cost_count) /* with two there is nothing to choose */
		gw_swarm_log_host(s, GW_HOST_NONE, GW_LOGGED(costs_missing));
}

/* 0 where the region cannot be known: too many of them. */
static int region_learn(struct gw_swarm *s, const struct gw_event *ev)
{
	const struct gw_text *name = &ev->region_name;
	uint32_t handle = ev->region;
	struct region *r;

	if (handle >= GW_SWARM_REGIONS_MAX || (handle == GW_REGION_MIRROR) != (ev->host == GW_HOST_MIRROR))
		return 0;
	r = &s->regions[handle];
	if (handle >= s->region_count)
		s->region_count = handle + 1;
	if (!r->name || (handle != 0 && !name_is(r->name, name))) {
		free(r->name);
		r->name = strndup(name->n ? name->p : "", name->n);
		if (!r->name) {
			s->err = GW_ENOMEM;
			return 0;
		}
		if (handle != GW_REGION_MIRROR && costs_learn(s, handle)) {
			s->err = GW_ENOMEM;
			return 0;
		}
		r->cost = handle == GW_REGION_MIRROR ? s->cfg.mirror_cost
						     : cost_by_name(s, r->name, "", gw_swarm_agreed_cost(s, 0, handle));
		if (handle != GW_REGION_MIRROR) /* no tree leads there */
			list_by_name(s, handle);
	}
	return 1;
}

static void view_changed(struct gw_swarm *s, uint32_t region)
{
	size_t i;

	if (region != 0)
		return;
	s->view++;
	s->view_ns = s->now;
	gw_swarm_subscriptions_cancel(s, NULL);
	for (i = 0; i < s->object_count; i++) {
		s->order[i]->change++;
		s->order[i]->reconsider = 1;
	}
}

/* Adds the member to the table of those of other regions, or takes it out (region 0). */
static int far_set(struct gw_swarm *s, gw_host host, uint32_t region, uint64_t key)
{
	if (host >= s->far_cap) {
		uint32_t cap = host / FAR_STEP * FAR_STEP + FAR_STEP;
		uint64_t *keys = reallocarray(s->far_keys, cap, sizeof *keys);
		uint16_t *regions = reallocarray(s->far_regions, cap, sizeof *regions);

		s->far_keys = keys ? keys : s->far_keys;
		s->far_regions = regions ? regions : s->far_regions;
		if (!keys || !regions)
			return GW_ENOMEM;
		memset(regions + s->far_cap, 0, (cap - s->far_cap) * sizeof *regions);
		s->far_cap = cap;
	}
	s->far_regions[host] = (uint16_t)region;
	s->far_keys[host] = key;
	return 0;
}

static uint32_t far_region(const struct gw_swarm *s, gw_host host)
{
	return host < s->far_cap ? s->far_regions[host] : 0;
}

static void region_leave(struct gw_swarm *s, gw_host host, struct peer *p)
{
	uint32_t region = host == GW_HOST_MIRROR ? GW_REGION_MIRROR : far_region(s, host);
	struct region *r = &s->regions[region];
	size_t i;

	if (host == GW_HOST_MIRROR) {
		if (!r->n)
			return;
	} else if (region) {
		s->far_regions[host] = 0;
	} else if (!p) {
		return;
	} else {
		for (i = 0; i < r->n && r->members[i] != p; i++)
			;
		if (i == r->n)
			return;
		memmove(&r->members[i], &r->members[i + 1], (r->n - i - 1) * sizeof *r->members);
	}
	r->n--;
	s->regions_view += r->n == 0;
	if (p)
		p->up = 0;
	view_changed(s, region);
}

static int near_add(struct gw_swarm *s, struct peer *p)
{
	struct region *r = &s->regions[0];

	if (GW_ARRAY_ROOM(r->members, r->n, r->cap, 8))
		return GW_ENOMEM;
	r->members[r->n] = p;
	return 0;
}

static int region_add(struct gw_swarm *s, const struct gw_event *ev, struct peer *p)
{
	if (ev->host == GW_HOST_MIRROR) /* alone there */
		return 0;
	return ev->region == 0 ? near_add(s, p) : far_set(s, ev->host, ev->region, gw_le64(ev->identity));
}

/* Link and membership come in either order: a host that had left dials first, and says then that it is back. */
static void count_far_link(struct gw_swarm *s, struct peer *p)
{
	if (!p->linked || !p->up || p->region == 0 || p->far)
		return;
	p->far = 1;
	if (s->far_links++ == 0 && s->cut_off)
		gw_swarm_stripes_cut_off(s, 0);
}

static void region_enter(struct gw_swarm *s, const struct gw_event *ev, struct peer *p)
{
	if (region_add(s, ev, p)) {
		s->err = GW_ENOMEM;
		return;
	}
	s->regions_view += s->regions[ev->region].n++ == 0;
	if (p) {
		memcpy(p->identity, ev->identity, sizeof p->identity);
		gw_swarm_set_region(p, ev->region);
		count_far_link(s, p);
	}
	view_changed(s, ev->region);
}

/* Trees begin where publishers are. While there is none they stay, since what is under way comes by them. */
static void choose_roots(struct gw_swarm *s)
{
	uint32_t all = 0;

	for (uint32_t i = 0; i < s->region_count; i++)
		all += s->regions[i].publishers;
	for (struct region *r = s->regions; all && r < s->regions + s->region_count; r++) {
		s->regions_view += r->publishes != (r->publishers != 0);
		r->publishes = r->publishers != 0;
	}
}

static void publisher_goes(struct gw_swarm *s, struct peer *p)
{
	if (!p || !p->publishes)
		return;
	p->publishes = 0;
	s->regions[p->region].publishers--;
	choose_roots(s);
}

static void publisher_comes(struct gw_swarm *s, struct peer *p)
{
	p->publishes = 1;
	s->regions[p->region].publishers++;
	choose_roots(s);
}

static void region_move(struct gw_swarm *s, const struct gw_event *ev, struct peer *p)
{
	if (p ? p->up && p->region == ev->region : far_region(s, ev->host) == ev->region)
		return;
	region_leave(s, ev->host, p);
	if (p && p->region != UINT32_MAX)
		gw_swarm_holdings_forget(s, p); /* what it has counts for another region now */
	region_enter(s, ev, p);
}

void gw_swarm_member_up(struct gw_swarm *s, const struct gw_event *ev)
{
	int publishes = (ev->roles & GW_ROLE_SEED) != 0, known = publishes || ev->region == 0 || ev->host == GW_HOST_MIRROR;
	struct peer *p = known ? gw_swarm_peer_make(s, ev->host) : gw_swarm_peer_get(s, ev->host);

	if ((!p && known) || !ev->identity || !region_learn(s, ev))
		return;
	if (p && p->suspect) {
		p->suspect = 0;
		view_changed(s, p->region);
	}
	publisher_goes(s, p);
	region_move(s, ev, p);
	if (publishes && p->up)
		publisher_comes(s, p);
}

void gw_swarm_member_down(struct gw_swarm *s, const struct gw_event *ev)
{
	struct peer *p = gw_swarm_peer_get(s, ev->host);

	if (p) {
		gw_swarm_flights_drop_peer(s, p, 0);
		gw_swarm_serve_drop_peer(s, p);
		gw_swarm_feeds_drop_peer(s, p);
		gw_swarm_holdings_forget(s, p);
		p->suspect = 0;
	}
	publisher_goes(s, p);
	region_leave(s, ev->host, p);
}

void gw_swarm_member_suspect(struct gw_swarm *s, const struct gw_event *ev)
{
	struct peer *p = gw_swarm_peer_make(s, ev->host);

	if (!p || p->suspect || !p->up)
		return;
	p->suspect = 1;
	view_changed(s, p->region);
}

/* Of a peer that is down: nothing of the object points to it afterwards. */
static void object_forgets(struct gw_swarm *s, struct object *o, const struct peer *p)
{
	gw_swarm_flights_forget_peer(s, o, p);
	for (size_t i = 0; i < o->holder_count; i++) {
		if (o->holders[i]->peer != p)
			continue;
		o->holders[o->holder_count - 1]->place = (uint32_t)i;
		free(o->holders[i]);
		o->holders[i] = o->holders[--o->holder_count];
	}
	for (size_t i = 0; o->stripes && i < GW_SWARM_STRIPES; i++)
		if (o->stripes[i].first == p || o->stripes[i].second == p)
			o->stripes[i].first = o->stripes[i].second = NULL; /* ranks of an earlier view */
}

void gw_swarm_member_forgotten(struct gw_swarm *s, const struct gw_event *ev)
{
	struct peer *p = gw_swarm_peer_get(s, ev->host);

	gw_swarm_member_down(s, ev);
	if (!p)
		return;
	gw_swarm_link_down(s, ev);
	gw_swarm_early_drop_peer(s, p);
	for (size_t i = 0; i < s->object_count; i++)
		object_forgets(s, s->order[i], p);
	s->recent[p->host % RECENT_PEERS] = NULL;
	gw_swarm_peer_free(gw_map_del(&s->peers, &ev->host, sizeof ev->host));
}

/* --- links --- */

void gw_swarm_link_up(struct gw_swarm *s, const struct gw_event *ev)
{
	struct peer *p = gw_swarm_peer_make(s, ev->host);
	size_t i;

	if (!p)
		return;
	p->linked = 1;
	p->unreachable = 0;
	count_far_link(s, p);
	p->connecting = 0;
	p->connect_failures = 0;
	p->used_ns = s->now;
	for (i = 0; i < s->object_count; i++) {
		struct object *o = s->order[i];
		struct holder *h = gw_swarm_holder_get(o, p);

		o->reconsider = 1; /* it may have to be asked who is fetching */
		if (gw_swarm_object_fetching(o) && (h || (p->up && p->region == 0)))
			gw_swarm_have_ask(s, o, h ? h : gw_swarm_holder_make(s, o, p));
	}
}

void gw_swarm_link_down(struct gw_swarm *s, const struct gw_event *ev)
{
	struct peer *p = gw_swarm_peer_get(s, ev->host);
	unsigned doublings;

	if (!p)
		return;
	gw_swarm_flights_drop_peer(s, p, 0);
	gw_swarm_serve_drop_peer(s, p);
	gw_swarm_feeds_drop_peer(s, p);
	gw_swarm_holdings_forget(s, p);
	doublings = p->connect_failures < LINK_RETRY_DOUBLINGS ? p->connect_failures : LINK_RETRY_DOUBLINGS;
	p->connect_after_ns =
		s->now + ((uint64_t)LINK_RETRY_NS << doublings) / 2 + gw_rng_below(&s->rng, LINK_RETRY_NS);
	p->connect_failures++;
	p->unreachable = !p->linked;
	p->linked = 0;
	if (p->far) {
		p->far = 0;
		if (--s->far_links == 0)
			gw_swarm_stripes_cut_off(s, 1);
	}
	p->connecting = 0;
	s->kept_links -= p->kept;
	p->kept = 0;
}
