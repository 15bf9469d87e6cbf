#include "daemon/net/links_inside.h"

#include <stdlib.h>
#include <string.h>

#include "base/num.h"
#include "base/utf8.h"
#include "daemon/state/objects.h"
#include "io/os/threads/thread.h"
#include "io/zmq/join.h"
#include "trust/role.h"
#include "wire/codec.h"
#include "wire/follows.h"

enum { FRAME_ARENA = 1 << 20, MALFORMED_MAX = 3 };
enum { DIRECT_THREADS_MAX = 32 }; /* A reader takes in about 0.4 GB/s, so these keep up with 100 Gb/s. */
#define MUTE_NS 60000000000ull

static struct peer *peer_of(const struct gw_links *l, gw_host host)
{
	const struct gw_roster_entry *e = gw_roster_at(gw_mesh_roster(gw_node_mesh(l->env->node)), host);

	return e && e->record ? gw_map_get(&l->by_identity, e->record->identity, 32) : NULL;
}

/* The one place where it is asked what a host may do in the mesh; what one may not say it is not told either. */
static int may_exchange(const struct gw_links *l, const struct peer *p, enum gw_msg_type type)
{
	return gw_role_may_exchange(p->roles, type) && gw_role_may_exchange(l->identity->member.roles, type);
}

/* --- relays --- */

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
				      .seed = gw_clock_mono_ns(), .ctx = l, .answer = gw_links_on_join};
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
