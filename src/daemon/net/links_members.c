/* The table of the members whose connections are admitted, and the relays among them. */
#include <stdlib.h>
#include <string.h>

#include "daemon/net/links_inside.h"

enum { BACK_A_TURN = 512 };

/* All hosts choose the relays that came last, and so the same ones. */
static void choose_relays(struct gw_links *l)
{
	const int inlets[GW_SERVICES] = {gw_peers_inlet(l->peers, GW_CHANNEL_CONTROL),
					 gw_peers_inlet(l->peers, GW_CHANNEL_BULK), -1};
	const struct peer *chosen[GW_RELAYS_MAX + 1];
	struct gw_relay_address list[GW_RELAYS_MAX] = {0};
	const struct gw_map_entry *e;
	size_t at = 0, n = 0;

	while ((e = gw_map_next(&l->by_identity, &at)) != NULL) {
		const struct peer *p = e->value;
		size_t i = n;

		if (!p->is_relay)
			continue;
		for (; i && chosen[i - 1]->stamp_ns < p->stamp_ns; i--)
			chosen[i] = chosen[i - 1];
		chosen[i] = p;
		n += n < GW_RELAYS_MAX;
	}
	for (size_t i = 0; i < n; i++) {
		memcpy(list[i].address, chosen[i]->route.bulk + strlen(GW_ROUTE_SHARED), GW_ADDRESS_MAX);
		memcpy(list[i].key, chosen[i]->curve, GW_NET_KEY);
	}
	l->relays = n;
	gw_relay_client_set(gw_routes_relays(gw_peers_routes(l->peers)), list, n, inlets);
}

static void shut_out(struct gw_links *l, struct peer *p)
{
	gw_net_expel(l->net, p->curve);
	gw_peers_expel(l->peers, p->curve);
	if (l->expelled)
		l->expelled(l->expelled_ctx, p->curve);
	(void)gw_map_del(&l->by_curve, p->curve, 32);
	(void)gw_map_del(&l->by_identity, p->identity, 32);
	if (p->is_relay)
		choose_relays(l);
	free(p);
}

/* The first that has expired, or, `unknown`, that the mesh knows nothing of. */
static struct peer *one_to_go(struct gw_links *l, int unknown)
{
	const struct gw_roster *r = gw_mesh_roster(gw_node_mesh(l->env->node));
	uint64_t now = gw_clock_wall_ns();
	const struct gw_map_entry *e;
	size_t at = 0;

	while ((e = gw_map_next(&l->by_identity, &at)) != NULL) {
		struct peer *p = e->value;

		if (p->expires_ns <= now || (unknown && !gw_roster_find(r, p->identity)))
			return p;
	}
	return NULL;
}

static void let_in(struct gw_links *l, struct gw_bytes record, uint64_t now)
{
	const struct gw_notices *notices = l->identity->notices;
	struct gw_standing s;
	struct gw_member m;

	if (gw_member_open(gw_notices_root(notices), now, record.p, record.n, &m, NULL))
		return;
	s = gw_standing_of(&m);
	if (!gw_notices_allow(notices, &s, NULL))
		gw_links_admit(l, &m);
}

/* Members whose certificates hold, and who are not let in: a clock that was ahead had shut them out. Some at a time,
 * from anywhere on: signatures are verified, and nothing else is done meanwhile. */
static void let_back_in(struct gw_links *l)
{
	const struct gw_roster *r = gw_mesh_roster(gw_node_mesh(l->env->node));
	uint64_t now = gw_clock_wall_ns();
	unsigned left = BACK_A_TURN;

	for (gw_host k = 0; k < r->n && left; k++) {
		const struct gw_roster_entry *e = gw_roster_at(r, (gw_host)((now / 1000 + k) % r->n));

		if (!e || !e->record || e->host == GW_HOST_SELF || e->out || e->record->expires_ns <= now ||
		    gw_map_get(&l->by_identity, e->record->identity, 32))
			continue;
		let_in(l, e->record->raw, now);
		left--;
	}
}

void gw_links_expire(struct gw_links *l)
{
	struct peer *p;

	while ((p = one_to_go(l, 0)) != NULL) {
		struct gw_event down = {.kind = GW_EV_LINK_DOWN, .host = host_of(l, p->curve)};

		shut_out(l, p); /* from now on nobody knows whose connection it was that ends */
		if (down.host != GW_HOST_NONE)
			gw_env_post(l->env, &down);
	}
	let_back_in(l);
}

static struct peer *one_that_is_out(struct gw_links *l)
{
	const struct gw_map_entry *e;
	size_t at = 0;

	while ((e = gw_map_next(&l->by_identity, &at)) != NULL)
		if (gw_notices_allow(l->identity->notices, &((struct peer *)e->value)->standing, NULL))
			return e->value;
	return NULL;
}

void gw_links_review(struct gw_links *l)
{
	struct peer *p;

	while ((p = one_that_is_out(l)) != NULL) {
		struct gw_event ev = {.kind = GW_EV_MEMBER_OUT};
		uint8_t identity[32];

		memcpy(identity, p->identity, sizeof identity);
		ev.identity = identity;
		gw_env_post(l->env, &ev);
		shut_out(l, p);
	}
}

int gw_links_standing(const struct gw_links *l, const uint8_t identity[32], struct gw_standing *out)
{
	const struct peer *p = gw_map_get(&l->by_identity, identity, 32);

	if (p)
		*out = p->standing;
	else if (!memcmp(identity, l->identity->member.identity, 32))
		*out = gw_standing_of(&l->identity->member);
	else
		return 0;
	return 1;
}

/* Whoever holds a token can make any number of members: there are no more of them here than in the roster. */
static int make_room(struct gw_links *l)
{
	struct peer *p = gw_map_count(&l->by_identity) < GW_MEMBERS_MAX || !l->env->node ? NULL : one_to_go(l, 1);

	if (p)
		shut_out(l, p);
	return gw_map_count(&l->by_identity) < GW_MEMBERS_MAX;
}

static int remember(struct gw_links *l, struct peer *p)
{
	int err = gw_map_put(&l->by_identity, p->identity, 32, p, NULL);

	if (!err && (err = gw_map_put(&l->by_curve, p->curve, 32, p, NULL)))
		(void)gw_map_del(&l->by_identity, p->identity, 32);
	if (err) {
		GW_LOG(link_out_of_memory, NULL);
		gw_net_expel(l->net, p->curve);
		free(p);
	}
	return err;
}

void gw_links_admit(struct gw_links *l, const struct gw_member *m)
{
	struct peer *p = gw_map_get(&l->by_identity, m->identity, 32), *other = gw_map_get(&l->by_curve, m->curve, 32);
	int fresh = !p, was_relay = p && p->is_relay;

	/* Its place in the roster is the one that is spare here, for a newcomer until the roster has forgotten
	 * somebody. */
	if (!memcmp(m->identity, l->identity->member.identity, 32))
		return;
	if (other && memcmp(other->identity, m->identity, 32)) {
		GW_LOG(link_key_taken, "host", m->name, NULL);
		return;
	}
	if (p && p->stamp_ns > m->stamp_ns)
		return;
	if (fresh)
		p = make_room(l) ? calloc(1, sizeof *p) : NULL;
	if (!p || gw_net_admit(l->net, m->curve)) {
		GW_LOG(link_table_full, "host", m->name, NULL);
		if (fresh)
			free(p);
		return;
	}
	if (!fresh && memcmp(p->curve, m->curve, 32)) {
		gw_net_expel(l->net, p->curve);
		(void)gw_map_del(&l->by_curve, p->curve, 32);
	}
	memcpy(p->identity, m->identity, 32);
	memcpy(p->curve, m->curve, 32);
	(void)snprintf(p->region, sizeof p->region, "%s", m->region);
	p->stamp_ns = m->stamp_ns;
	p->expires_ns = m->expires_ns;
	p->standing = gw_standing_of(m);
	p->roles = m->roles;
	p->route = gw_member_route(m, l->identity->member.region);
	p->is_relay = gw_member_is_relay(m) && p->route.bulk[0] == GW_ROUTE_SHARED[0];
	if (!remember(l, p) && (was_relay || p->is_relay))
		choose_relays(l);
}
