#include "daemon/net/links.h"

#include <stdlib.h>
#include <string.h>

#include "base/log.h"
#include "base/map.h"
#include "base/num.h"
#include "base/utf8.h"
#include "daemon/common/env.h"
#include "daemon/net/verify.h"
#include "daemon/state/identity.h"
#include "daemon/state/members.h"
#include "daemon/state/objects.h"
#include "io/os/clock.h"
#include "io/os/threads/thread.h"
#include "io/zmq/join.h"
#include "io/zmq/peers.h"
#include "io/zmq/shared_port.h"
#include "trust/join.h"
#include "trust/role.h"
#include "wire/codec.h"
#include "wire/follows.h"

enum { FRAME_ARENA = 1 << 20, REPLY_MEMBERS = 32, ROOTS = 8, MALFORMED_MAX = 3, BACK_A_TURN = 512 };
enum { DIRECT_THREADS_MAX = 32 }; /* A reader takes in about 0.4 GB/s, so these keep up with 100 Gb/s. */
#define MUTE_NS 60000000000ull

/* What is needed to dial a member, and to know it when it speaks. */
struct peer {
	uint8_t identity[32], curve[32];
	char region[GW_NAME_MAX + 1];
	uint64_t stamp_ns, expires_ns;
	struct gw_standing standing;
	uint32_t roles;
	struct gw_member_route route; /* empty: cannot be dialled directly from here */
	int is_relay;
	unsigned malformed;	/* messages, since it was last muted */
	uint64_t muted_until_ns;
	bool is_outdated;
	uint32_t instance; /* as in its last link_hello */
};

struct gw_links {
	const struct gw_env *env;
	const struct gw_identity *identity;
	struct gw_members *members;
	struct gw_net *net;
	struct gw_peers *peers;
	struct gw_join *join;
	struct gw_shared_port *shared_port;
	struct gw_relay_counts relay_counts;
	size_t relays;
	struct gw_map by_curve, by_identity;
	struct gw_arena arena;
	void (*expelled)(void *ctx, const uint8_t key[32]);
	void *expelled_ctx;
	struct gw_objects *objects; /* NULL only while the daemon starts and ends */
};

static struct peer *peer_of(const struct gw_links *l, gw_host host)
{
	const struct gw_roster_entry *e = gw_roster_at(gw_mesh_roster(gw_node_mesh(l->env->node)), host);

	return e && e->record ? gw_map_get(&l->by_identity, e->record->identity, 32) : NULL;
}

static const struct gw_roster_entry *entry_of(const struct gw_links *l, const struct peer *p)
{
	return p ? gw_roster_find(gw_mesh_roster(gw_node_mesh(l->env->node)), p->identity) : NULL;
}

static gw_host host_of(const struct gw_links *l, const uint8_t curve[32])
{
	const struct gw_roster_entry *e = entry_of(l, gw_map_get(&l->by_curve, curve, 32));

	return e ? e->host : GW_HOST_NONE;
}

/* The one place where it is asked what a host may do in the mesh; what one may not say it is not told either. */
static int may_exchange(const struct gw_links *l, const struct peer *p, enum gw_msg_type type)
{
	return gw_role_may_exchange(p->roles, type) && gw_role_may_exchange(l->identity->member.roles, type);
}

/* --- relays --- */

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

const struct gw_relay_counts *gw_links_relay_counts(const struct gw_links *l)
{
	return &l->relay_counts;
}

/* The rule is that of gw_roster_dialable. */
static const struct gw_member_route *route_to(const struct gw_links *l, const struct peer *p)
{
	static const struct gw_member_route relayed = {GW_ROUTE_RELAYED, GW_ROUTE_RELAYED};

	return !p->route.control[0] && l->relays && !gw_member_address(&l->identity->member, p->region) ? &relayed : &p->route;
}

/* --- in --- */

/* About whoever is at the other end; `event` is constant text. */
static void warn(struct gw_links *l, const uint8_t key[GW_NET_KEY], const struct gw_log_event *event,
		 const char *reason)
{
	const struct peer *p = gw_map_get(&l->by_curve, key, 32);
	const struct gw_roster_entry *e = gw_roster_at(gw_mesh_roster(gw_node_mesh(l->env->node)), host_of(l, key));
	char id[GW_KEY_ID_CHARS];

	gw_log(event, "host",
	       e && e->record ? e->record->name
	       : p	      ? gw_key_id(id, p->identity)
			      : "unknown",
	       "reason", reason, NULL);
}

/* No release of ours sends such a thing: three of them, and it is not listened to for a minute. */
static void malformed(struct gw_links *l, const uint8_t key[GW_NET_KEY], struct peer *p, int err)
{
	if (++p->malformed < MALFORMED_MAX) {
		warn(l, key, GW_LOGGED(message_malformed), gw_err_text(err));
		return;
	}
	p->malformed = 0;
	p->muted_until_ns = gw_loop_now_ns(l->env->loop) + MUTE_NS;
	warn(l, key, GW_LOGGED(message_flood), gw_err_text(err));
}

/* A daemon whose hello lacks the mark of supported releases is ignored until another daemon runs on its host. */
static void note_release(struct gw_links *l, const uint8_t key[GW_NET_KEY], struct peer *p, const struct gw_msg *m)
{
	if (m->type == GW_MSG_link_hello) {
		p->instance = m->u.link_hello.instance;
		p->is_outdated = !gw_follows_includes(m->u.link_hello.follows, gw_follows_filter(GW_FOLLOWS_MARK));
		if (p->is_outdated)
			warn(l, key, GW_LOGGED(member_outdated),
			     "it is older than " GW_OLDEST_RELEASE "; upgrade Godwit on that host");
	} else if (m->type == GW_MSG_ping || m->type == GW_MSG_ack) {
		p->is_outdated &= p->instance == (m->type == GW_MSG_ping ? m->u.ping.instance : m->u.ack.instance);
	}
}

static void on_frame(void *ctx, const uint8_t key[GW_NET_KEY], enum gw_channel channel, const uint8_t *p, size_t n)
{
	struct gw_links *l = ctx;
	struct peer *peer = gw_map_get(&l->by_curve, key, 32);
	struct gw_msg m;
	struct gw_event ev = {.kind = GW_EV_MSG, .host = host_of(l, key), .msg = &m};
	int err;

	(void)channel;
	/* Admitted, but the mesh has not heard of it yet: it will say it again. */
	if (ev.host == GW_HOST_NONE || peer->muted_until_ns > gw_loop_now_ns(l->env->loop))
		return;
	err = gw_msg_decode(p, n, &l->arena, &m);
	if (!err)
		note_release(l, key, peer, &m);
	if (peer->is_outdated) {
		gw_arena_reset(&l->arena);
		return;
	}
	if (!err && !may_exchange(l, peer, m.type))
		warn(l, key, GW_LOGGED(message_forbidden), gw_msg_name(m.type));
	else if (!err)
		gw_env_post(l->env, &ev);
	else if (gw_msg_is_fault(err))
		malformed(l, key, peer, err);
	else if (err == GW_ELIMIT)
		warn(l, key, GW_LOGGED(message_too_large), gw_err_text(err));
	else
		warn(l, key, GW_LOGGED(message_unknown), gw_err_text(err));
	if (!err && m.type == GW_MSG_block && l->objects)
		gw_objects_settle_block(l->objects, ev.host, &m.u.block);
	gw_arena_reset(&l->arena);
}

/* The host's number if its blocks are listened to, and otherwise 0. */
static uint32_t sender_of(void *ctx, const uint8_t key[GW_NET_KEY])
{
	const struct gw_links *l = ctx;
	const struct peer *p = gw_map_get(&l->by_curve, key, 32);
	const struct gw_roster_entry *e = entry_of(l, p);

	return e && l->objects && p->muted_until_ns <= gw_loop_now_ns(l->env->loop) && may_exchange(l, p, GW_MSG_block) ? e->host : 0;
}

/* On a lane's thread. A block has no lists, so it needs no room in the arena. */
static int take_block(void *ctx, uint32_t sender, const uint8_t *p, size_t n)
{
	const struct gw_links *l = ctx;
	struct gw_arena arena;
	struct gw_msg m;
	int is_block;

	gw_arena_init(&arena, 0);
	is_block = !gw_msg_decode(p, n, &arena, &m) && m.type == GW_MSG_block;
	gw_arena_reset(&arena);
	return is_block && gw_objects_take_block(l->objects, sender, &m.u.block);
}

static void on_link(struct gw_links *l, const uint8_t key[GW_NET_KEY], enum gw_event_kind kind)
{
	struct gw_event ev = {.kind = kind, .host = host_of(l, key)};

	if (ev.host != GW_HOST_NONE)
		gw_env_post(l->env, &ev);
}

static void on_up(void *ctx, const uint8_t key[GW_NET_KEY])
{
	on_link(ctx, key, GW_EV_LINK_UP);
}

static void on_down(void *ctx, const uint8_t key[GW_NET_KEY])
{
	on_link(ctx, key, GW_EV_LINK_DOWN);
}

static void on_lost(void *ctx, const uint8_t key[GW_NET_KEY])
{
	on_link(ctx, key, GW_EV_BLOCKS_LOST);
}

static void on_writable(void *ctx, const uint8_t key[GW_NET_KEY], enum gw_channel channel)
{
	const struct gw_links *l = ctx;

	(void)key;
	if (channel == GW_CHANNEL_BULK && l->objects) /* Control messages are not kept. */
		gw_objects_link_has_room(l->objects);
}

static void on_bad(void *ctx, const uint8_t key[GW_NET_KEY], const char *reason)
{
	warn(ctx, key, GW_LOGGED(link_dropped), reason);
}

/* --- out --- */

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

/* Members whose certificates hold, and who are not let in: a clock that was ahead had shut them out. Some at a time, from anywhere
 * on: signatures are verified, and nothing else is done meanwhile. */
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

	/* Its place in the roster is the one that is spare here, for a newcomer until the roster has forgotten somebody. */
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

void gw_links_connect(struct gw_links *l, gw_host host)
{
	const struct peer *p = peer_of(l, host);
	const struct gw_member_route *route = p ? route_to(l, p) : NULL;
	struct gw_event down = {.kind = GW_EV_LINK_DOWN, .host = host};
	struct gw_diag why = {""};

	/* It dialled in before the mesh knew it: the transport will not say so twice. */
	if (p && !entry_of(l, p)->linked && gw_peers_linked(l->peers, p->curve, GW_CHANNEL_CONTROL))
		on_up(l, p->curve);
	if (p && route->control[0] && !gw_peers_connect(l->peers, p->curve, route->control, route->bulk, &why)) {
		if (strcmp(p->region, l->identity->member.region) && may_exchange(l, p, GW_MSG_block))
			gw_peers_allow_lanes(l->peers, p->curve, (unsigned)l->env->cfg->network_border_connections);
		return;
	}
	/* A host that cannot be dialled is linked by what it opened itself, and it is the one to keep that. */
	if (p && !route->control[0] && gw_peers_linked(l->peers, p->curve, GW_CHANNEL_CONTROL))
		return;
	if (why.text[0])
		GW_LOG(link_failed, "error", why.text, NULL);
	gw_env_post(l->env, &down);
}

void gw_links_disconnect(struct gw_links *l, gw_host host)
{
	const struct peer *p = peer_of(l, host);

	if (p)
		gw_peers_disconnect(l->peers, p->curve);
}

static int is_clone_report_about(const struct gw_msg *msg, const struct peer *p)
{
	return msg->type == GW_MSG_clone_report && !memcmp(msg->u.clone_report.identity, p->identity, sizeof p->identity);
}

/* Where this daemon runs. Clones often have the same configuration, so the address of its end of the connection is shown
 * too, unless that is what it advertises. */
static struct gw_text describe_address(struct gw_links *l, const struct peer *to, char out[GW_CLONE_ADDRESS_MAX + 1])
{
	const struct gw_address *a = gw_member_address(&l->identity->member, l->identity->member.region);
	const char *shared = gw_member_shared(&l->identity->member);
	const char *shown = !a ? l->env->cfg->network_control : a->bulk == shared ? shared : a->control;
	const char *port = strrchr(shown, ':');
	char own[46] = "", text[2 * GW_CONFIG_TEXT_MAX];

	if (!to || !port || gw_peers_own_address(l->peers, to->curve, own))
		own[0] = '\0';
	else
		(void)snprintf(text, sizeof text, strchr(own, ':') ? "[%s]%s" : "%s%s", own, port);
	if (!own[0])
		(void)snprintf(text, sizeof text, "%s", shown);
	else if (a && strcmp(text, shown))
		(void)snprintf(text, sizeof text, "%s (on %s)", shown, own);
	return (struct gw_text){out, gw_utf8_clean(out, GW_CLONE_ADDRESS_MAX + 1, text)};
}

static int send_msg(struct gw_links *l, gw_host host, const struct gw_msg *msg, enum gw_channel channel)
{
	const struct peer *p = peer_of(l, host);
	struct gw_wr w;
	int err;

	if (!p || !may_exchange(l, p, msg->type))
		return GW_EUNREACH;
	gw_wr_init(&w, 512 * 1024);
	err = gw_msg_encode(msg, &w);
	if (err) /* Texts come from paths and engines, so one that is not UTF-8 must not end the daemon. */
		GW_LOG(message_unsendable, "number", GW_LOG_U64(msg->type), "error", gw_err_text(err), NULL);
	if (!err && (msg->type == GW_MSG_instance_check || is_clone_report_about(msg, p)))
		err = gw_peers_send_both(l->peers, p->curve, w.p, w.n);
	else if (!err)
		err = gw_peers_send(l->peers, p->curve, channel, w.p, w.n);
	gw_wr_free(&w);
	return err;
}

void gw_links_send(struct gw_links *l, gw_host host, const struct gw_msg *msg, int bulk)
{
	char address[GW_CLONE_ADDRESS_MAX + 1];
	struct gw_msg reply;

	if (msg->type == GW_MSG_instance_reply) {
		reply = *msg;
		reply.u.instance_reply.address = describe_address(l, peer_of(l, host), address);
		msg = &reply;
	}
	(void)send_msg(l, host, msg, bulk ? GW_CHANNEL_BULK : GW_CHANNEL_CONTROL);
}

void gw_links_set_objects(struct gw_links *l, struct gw_objects *objects)
{
	l->objects = objects;
}

int gw_links_post_block(struct gw_links *l, gw_host host, struct gw_parcel *parcel)
{
	const struct peer *p = peer_of(l, host);

	return p && may_exchange(l, p, GW_MSG_block) ? gw_peers_post(l->peers, p->curve, parcel) : GW_EUNREACH;
}

int gw_links_give_block(struct gw_links *l, gw_host host, uint8_t *frame, size_t n)
{
	const struct peer *p = peer_of(l, host);

	return p && may_exchange(l, p, GW_MSG_block) ? gw_peers_give(l->peers, p->curve, GW_CHANNEL_BULK, frame, n) : GW_EUNREACH;
}

/* --- tunnels --- */

struct gw_peers *gw_links_peers(struct gw_links *l)
{
	return l->peers;
}

const char *gw_links_bulk_address(const struct gw_links *l, const uint8_t identity[32])
{
	const struct peer *p = gw_map_get(&l->by_identity, identity, 32);

	return p ? route_to(l, p)->bulk : NULL;
}

void gw_links_on_expel(struct gw_links *l, void (*expelled)(void *ctx, const uint8_t key[32]), void *ctx)
{
	l->expelled = expelled;
	l->expelled_ctx = ctx;
}

/* --- newcomers --- */

static void tell_mesh(struct gw_links *l, const struct gw_member *m, struct gw_bytes record)
{
	struct gw_event ev = {.kind = GW_EV_MEMBER_RECORD, .host = GW_HOST_NONE, .raw = record};

	if (gw_verify_record(m, record, &ev.record))
		return;
	gw_links_admit(l, m);
	gw_env_post(l->env, &ev);
	gw_member_record_unref(ev.record);
}

int gw_links_learn(struct gw_links *l, struct gw_bytes record, struct gw_member *m)
{
	const struct gw_notices *notices = l->identity->notices;
	int err = gw_member_open(gw_notices_root(notices), gw_clock_wall_ns(), record.p, record.n, m, NULL);
	struct gw_standing s;

	if (err)
		return err;
	s = gw_standing_of(m);
	err = gw_notices_allow(notices, &s, NULL);
	if (!err && memcmp(m->identity, l->identity->member.identity, sizeof m->identity))
		tell_mesh(l, m, record);
	return err;
}

/* A member that this host knows already needs no token: it could send the same record over any link. */
static int is_returning(const struct gw_links *l, const struct gw_m_join_request *req, const uint8_t curve[GW_NET_KEY])
{
	return req->root_version &&
	       (gw_map_get(&l->by_curve, curve, GW_NET_KEY) || !memcmp(curve, l->identity->member.curve, GW_NET_KEY));
}

/* This host, then members that are in, those of the newcomer's region first. */
static void list_members(struct gw_links *l, const char *region, struct gw_arena *arena, struct gw_m_join_reply *reply)
{
	const struct gw_roster *r = gw_mesh_roster(gw_node_mesh(l->env->node));
	const struct gw_identity *id = l->identity;

	reply->members.v = gw_arena_array(arena, REPLY_MEMBERS, sizeof reply->members.v[0]);
	if (!reply->members.v)
		return;
	reply->members.v[reply->members.n++].signed_bytes = (struct gw_bytes){id->member_bytes, id->member_n};
	for (int far = 0; far <= 1; far++)
		for (gw_host h = 1; h < r->n && reply->members.n < REPLY_MEMBERS; h++) {
			const struct gw_roster_entry *e = gw_roster_at(r, h);

			if (e && gw_roster_is_in(e) && e->record && (strcmp(e->record->region, region) != 0) == far)
				reply->members.v[reply->members.n++].signed_bytes = e->record->raw;
		}
}

static int on_rejoin(struct gw_links *l, const uint8_t curve[GW_NET_KEY], const struct gw_m_join_request *req,
		     struct gw_arena *arena, struct gw_m_join_reply *reply, struct gw_diag *why)
{
	const struct peer *p = gw_map_get(&l->by_curve, curve, GW_NET_KEY);
	const uint8_t *known = p ? p->identity : l->identity->member.identity;
	struct gw_member m;
	int err = gw_member_open(gw_notices_root(l->identity->notices), gw_clock_wall_ns(), req->member.p, req->member.n, &m, why);

	if (!err && (memcmp(m.identity, known, sizeof m.identity) || memcmp(m.curve, curve, sizeof m.curve)))
		err = gw_diag_set(why, GW_EUNTRUSTED, "the member record is not that of the host with this connection's key");
	if (!err)
		err = gw_links_learn(l, req->member, &m);
	if (!err)
		list_members(l, m.region, arena, reply);
	return err;
}

static int on_join(void *ctx, const uint8_t curve[GW_NET_KEY], const struct gw_m_join_request *req, struct gw_arena *arena,
		   struct gw_m_join_reply *reply, struct gw_diag *why)
{
	struct gw_links *l = ctx;
	const struct gw_identity *id = l->identity;
	struct gw_bytes roots[ROOTS];
	struct gw_standing s;
	struct gw_digest pin;
	struct gw_member m;
	int err;

	if (is_returning(l, req, curve))
		return on_rejoin(l, curve, req, arena, reply, why);
	err = gw_join_check(gw_notices_root(id->notices), gw_clock_wall_ns(), req, &m, why);
	if (!err) {
		s = gw_standing_of(&m);
		err = gw_notices_allow_join(id->notices, &s, why);
	}
	if (!err && memcmp(m.curve, curve, sizeof m.curve))
		err = gw_diag_set(why, GW_EUNTRUSTED,
				  "the transport key in the member record is not the key of this connection");
	if (err)
		return err;
	memcpy(pin.b, req->root, sizeof pin.b);
	reply->roots.v = gw_arena_array(arena, ROOTS, sizeof reply->roots.v[0]);
	if (!reply->roots.v)
		return GW_ENOMEM;
	/* Those beyond it will hear like any member. */
	reply->roots.n = gw_notices_roots_from(id->notices, &pin, roots, ROOTS);
	for (size_t i = 0; i < reply->roots.n; i++)
		reply->roots.v[i].signed_bytes = roots[i];
	if (!reply->roots.n)
		return gw_diag_set(why, GW_EUNTRUSTED,
				   "the join token pins a root record that this host does not know; the token is for "
				   "another mesh, or is too old");
	/* First: what is listed points into records, and a host that joins again has its own replaced here. */
	tell_mesh(l, &m, req->member);
	/* Before it hears that it is in: should this host start again, it must know the newcomer. Where there are more members
	 * than the reply lists, others know it by then, and it soon knows others. */
	if (gw_roster_count(gw_mesh_roster(gw_node_mesh(l->env->node))) <= REPLY_MEMBERS)
		err = gw_members_keep(l->members, why);
	if (err)
		return gw_diag_wrap(why, err, "cannot save the new member's record");
	list_members(l, m.region, arena, reply);
	GW_LOG(host_joined, "host", m.name, "region", m.region, NULL);
	return 0;
}

/* --- life --- */

static unsigned direct_threads(void)
{
	return (unsigned)gw_min_u64(gw_thread_cpus(), DIRECT_THREADS_MAX);
}

static const char *own_port(const struct gw_config *c, const char *address)
{
	return gw_config_is_shared(c, address) ? NULL : address;
}

/* A connection without an opening is for the socket that is configured with this address. */
static int open_shared_port(struct gw_links *l, struct gw_diag *why)
{
	const struct gw_config *c = l->env->cfg;
	char listen[2][GW_CONFIG_TEXT_MAX];
	const unsigned count = gw_config_shared(c, listen);
	const struct gw_shared_port_config port = {
		.net = l->net,
		.listen = {listen[0], count > 1 ? listen[1] : NULL},
		.inlets = {gw_peers_inlet(l->peers, GW_CHANNEL_CONTROL), gw_peers_inlet(l->peers, GW_CHANNEL_BULK),
			   gw_join_inlet(l->join)},
		.plain = !own_port(c, c->network_control) == !own_port(c, c->network_bulk) ? GW_SERVICE_JOIN
			 : own_port(c, c->network_bulk)					   ? GW_SERVICE_CONTROL
											   : GW_SERVICE_BULK,
		.relay = c->network_relay ? &l->relay_counts : NULL,
		.seed = gw_clock_mono_ns(),
	};

	return count ? gw_shared_port_new(&l->shared_port, &port, why) : 0;
}

static int bind_all(struct gw_links *l, struct gw_diag *why)
{
	const struct gw_config *c = l->env->cfg;
	struct gw_peers_config peers = {
		.net = l->net,
		.loop = l->env->loop,
		.bind = {own_port(c, c->network_control), own_port(c, c->network_bulk)},
		.adopts = 1,
		.source = c->network_source,
		.seed = gw_clock_mono_ns(),
		.direct_threads = c->network_direct_lanes ? direct_threads() : 0,
		.ctx = l,
		.frame = on_frame,
		.intake = take_block,
		.sender = sender_of,
		.up = on_up,
		.down = on_down,
		.lost = on_lost,
		.writable = on_writable,
		.bad = on_bad,
	};
	struct gw_join_config join = {.net = l->net, .loop = l->env->loop, .bind = own_port(c, c->network_join),
				      .seed = gw_clock_mono_ns(), .ctx = l, .answer = on_join};
	int err = gw_peers_new(&l->peers, &peers, why);

	if (!err && c->network_join[0])
		err = gw_join_new(&l->join, &join, why);
	return err ? err : open_shared_port(l, why);
}

int gw_links_new(struct gw_links **out, const struct gw_env *env, const struct gw_identity *identity,
		 struct gw_members *members, struct gw_diag *why)
{
	struct gw_links *l = calloc(1, sizeof *l);
	struct gw_net_config net = {0};
	int err;

	if (!l)
		return GW_ENOMEM;
	l->env = env;
	l->identity = identity;
	l->members = members;
	gw_map_init(&l->by_curve, gw_clock_mono_ns());
	gw_map_init(&l->by_identity, gw_clock_mono_ns());
	gw_arena_init(&l->arena, FRAME_ARENA);
	memcpy(net.curve_pk, identity->key->curve_pk, sizeof net.curve_pk);
	memcpy(net.curve_sk, identity->key->curve_sk, sizeof net.curve_sk);
	err = gw_net_new(&l->net, &net, why);
	gw_wipe(&net, sizeof net);
	if (!err)
		err = bind_all(l, why);
	if (err) {
		gw_links_free(l);
		return err;
	}
	*out = l;
	return 0;
}

void gw_links_counts(struct gw_links *l, struct gw_peers_counts *out)
{
	gw_peers_counts(l->peers, out);
}

void gw_links_stop(struct gw_links *l)
{
	if (!l)
		return;
	gw_peers_stop(l->peers);
	l->objects = NULL;
}

void gw_links_free(struct gw_links *l)
{
	if (!l)
		return;
	gw_shared_port_free(l->shared_port);
	gw_join_free(l->join);
	gw_peers_free(l->peers);
	gw_net_free(l->net);
	gw_map_free(&l->by_curve, NULL);
	gw_map_free(&l->by_identity, free);
	gw_arena_reset(&l->arena);
	free(l);
}
