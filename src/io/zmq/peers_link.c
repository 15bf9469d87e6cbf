/* The links that this side opens. */
#include "io/zmq/peers_inside.h"

#include <assert.h>
#include <stdio.h>
#include <string.h>
#include <zmq.h>

#include "base/log.h"
#include "base/num.h"
#include "io/zmq/lane_count.h"
#include "io/zmq/tcp.h"

#define RETRY_FIRST_NS (500 * MS)
#define RETRY_MOST_NS (30000 * MS)
#define STUCK_NS (60000 * MS) /* neither up nor refused for so long: made anew */

enum { FIRST_LANES = 4, OPENING_MAX = 16 };

const enum gw_net_use gw_peers_use_out[CHANNELS] = {GW_NET_CONTROL_OUT, GW_NET_BULK_OUT};

int gw_dialler_open(struct dialler *d, struct gw_peers *p, enum gw_net_use use, const uint8_t key[GW_NET_KEY],
		    const char *address, int (*frames)(void *ctx), int (*events)(void *ctx), void *ctx)
{
	const int watched = ZMQ_EVENT_CONNECTED | ZMQ_EVENT_CONNECT_RETRIED | ZMQ_EVENT_DISCONNECTED |
			    ZMQ_EVENT_HANDSHAKE_SUCCEEDED | ZMQ_EVENT_HANDSHAKE_FAILED_AUTH |
			    ZMQ_EVENT_HANDSHAKE_FAILED_PROTOCOL | ZMQ_EVENT_ACCEPTED | ZMQ_EVENT_ACCEPT_FAILED;
	const enum gw_service service = use == GW_NET_CONTROL_OUT ? GW_SERVICE_CONTROL : GW_SERVICE_BULK;
	int err = gw_net_socket(p->c.net, use, key, &d->socket, NULL);

	d->routes = p->routes;
	if (!err)
		err = gw_net_monitor(gw_net_context(p->c.net, use), d->socket, watched, &d->monitor);
	if (!err)
		err = gw_pump_add(&p->pump, &d->frames, d->socket, frames, ctx);
	if (!err)
		err = gw_pump_add(&p->pump, &d->events, d->monitor, events, ctx);
	return err ? err : gw_routes_connect(p->routes, d->socket, address, service, key, &d->dial);
}

int gw_dialler_event(struct dialler *d, uint16_t *event, uint32_t *value)
{
	char address[GW_NET_ENDPOINT_MAX];

	if (!d->monitor || !gw_net_monitor_next(d->monitor, event, value, address))
		return 0;
	if (*event == ZMQ_EVENT_ACCEPTED)
		*event = ZMQ_EVENT_CONNECTED;
	else if (*event == ZMQ_EVENT_ACCEPT_FAILED)
		*event = ZMQ_EVENT_CONNECT_RETRIED;
	gw_routes_observe(d->routes, &d->dial, *event, *value);
	return 1;
}

void gw_dialler_close(struct dialler *d)
{
	gw_pump_remove(&d->events);
	gw_pump_remove(&d->frames);
	if (d->socket) {
		gw_net_monitor_close(d->socket, d->monitor);
		(void)zmq_close(d->socket);
	}
	d->socket = d->monitor = NULL;
}

static int is_first_lane(const struct link *l)
{
	return l->channel == GW_CHANNEL_BULK && !l->lane;
}

/* Whoever answers on lane 0 next may be of another release. */
static void close_further_lanes(struct link *l)
{
	if (!is_first_lane(l))
		return;
	l->peer->offer = 0;
	l->peer->carried_bytes = l->peer->path_lanes = 0;
	for (int i = CHANNELS; i < SLOTS; i++)
		gw_peers_link_close(&l->peer->link[i]);
}

void gw_peers_link_close(struct link *l)
{
	close_further_lanes(l);
	gw_timer_stop(l->peer->peers->c.loop, &l->retry);
	gw_dialler_close(&l->dialler);
	gw_peers_direct_close(&l->direct);
	l->fd = -1;
	l->state = LINK_OFF;
}

static void set_state(struct link *l, enum link_state state)
{
	l->state = state;
	if (state == LINK_UP)
		l->failures = 0;
	if (l->channel == GW_CHANNEL_CONTROL)
		gw_peers_tell(l->peer);
}

static int carries_bulk(const struct link *l)
{
	return l->channel == GW_CHANNEL_BULK && (l->state == LINK_UP || gw_lane_is_up(l->direct.lane));
}

void gw_peers_link_reopen_later(struct link *l)
{
	struct gw_peers *p = l->peer->peers;
	uint64_t pause = RETRY_FIRST_NS << (l->failures < 6 ? l->failures : 6);
	int carried = carries_bulk(l);

	gw_peers_link_close(l);
	l->failures++;
	if (pause > RETRY_MOST_NS)
		pause = RETRY_MOST_NS;
	pause = pause / 2 + gw_rng_below(&p->rng, pause / 2 + 1);
	/* Without memory for the timer the sweep finds it. */
	(void)gw_timer_set(p->c.loop, &l->retry, gw_loop_now_ns(p->c.loop) + pause);
	set_state(l, LINK_OFF);
	if (carried)
		gw_peers_tell_lost(l->peer, 1);
}

/* The greeting, without which the other side does not know whose connection this is. */
static void greet(struct link *l)
{
	if (l->state != LINK_SHAKEN)
		return;
	if (zmq_send(l->dialler.socket, &l->lane, l->lane ? LANE_GREETING : 0, ZMQ_DONTWAIT) < 0)
		return; /* the pipe comes a moment after the event */
	gw_pump_touch(&l->dialler.frames);
	gw_pump_touch(&l->dialler.events);
	set_state(l, LINK_UP);
}

static int goes_direct(const struct peer *peer)
{
	return peer->offer >= OFFER_DIRECT && peer->peers->pool;
}

static void broken(struct link *l)
{
	/* Were libzmq to connect again, a block could leave before the greeting, and be taken for lane 0's; and an offer that
	 * is still unread be taken for the next host's. */
	if (l->lane || carries_bulk(l) || l->dialler.dial.is_adopted) {
		gw_peers_link_reopen_later(l);
		return;
	}
	l->fd = -1;
	l->failures++;
	set_state(l, LINK_CONNECTING);
}

static void on_event(struct link *l, uint16_t event, uint32_t value)
{
	switch (event) {
	case ZMQ_EVENT_CONNECTED:
		l->fd = (int)value;
		l->delivered = 0;
		l->began_ns = gw_loop_now_ns(l->peer->peers->c.loop);
		break;
	case ZMQ_EVENT_HANDSHAKE_SUCCEEDED:
		l->state = LINK_SHAKEN;
		greet(l);
		break;
	case ZMQ_EVENT_DISCONNECTED:
	case ZMQ_EVENT_CONNECT_RETRIED:
		broken(l);
		break;
	case ZMQ_EVENT_HANDSHAKE_FAILED_AUTH:
	case ZMQ_EVENT_HANDSHAKE_FAILED_PROTOCOL:
		/* libzmq would never try again. */
		GW_LOG(link_refused, "address", l->address, NULL);
		gw_peers_link_reopen_later(l);
		break;
	default:
		break;
	}
}

static int link_events(void *ctx)
{
	struct link *l = ctx;
	uint16_t event;
	uint32_t value;

	while (gw_dialler_event(&l->dialler, &event, &value))
		on_event(l, event, value);
	return 0;
}

/* Who breaks a rule at the other end loses the link; it is tried again later, as after a refusal. */
static void drop_link(struct link *l, const char *reason)
{
	struct gw_peers *p = l->peer->peers;

	GW_LOG(connection_dropped, "reason", reason, "address", l->address, NULL);
	p->counts.kicked++;
	gw_peers_link_reopen_later(l);
	gw_peers_tell_bad(p, l->peer->key, reason);
}

/* One frame from the host at the other end, who is known by the key of its server. 0 when there is none. */
static int link_frame(struct link *l)
{
	zmq_msg_t m;
	int got;

	(void)zmq_msg_init(&m);
	got = zmq_msg_recv(&m, l->dialler.socket, ZMQ_DONTWAIT) >= 0;
	if (got && zmq_msg_more(&m)) {
		gw_net_drop_parts(l->dialler.socket);
		drop_link(l, "the peer sent a multipart message");
		got = 0;
	} else if (got) {
		size_t n = zmq_msg_size(&m);

		l->delivered += gw_wire_bytes(n);
		if (!n && is_first_lane(l) && l->state == LINK_UP && l->peer->offer < OFFER_MANY)
			l->peer->offer++;
		gw_peers_link_carried(l, n);
		gw_peers_tell_frame(l->peer, l->channel, 1, zmq_msg_data(&m), n);
	}
	(void)zmq_msg_close(&m);
	return got;
}

static int link_frames(void *ctx)
{
	struct link *l = ctx;
	int left = FRAMES_A_TURN, events = 0;
	size_t n = sizeof events;

	greet(l);
	while (l->dialler.socket && left && !gw_peers_holds_back(l->peer->peers, l->channel, l->dialler.socket) && link_frame(l))
		left--;
	if (l->dialler.socket && l->peer->full[l->channel] && !zmq_getsockopt(l->dialler.socket, ZMQ_EVENTS, &events, &n) &&
	    events & ZMQ_POLLOUT)
		gw_peers_tell_writable(l->peer, l->channel);
	return !left;
}

static int open_link(struct link *l, struct gw_diag *why)
{
	struct gw_peers *p = l->peer->peers;
	const int is_direct = l->lane && goes_direct(l->peer);
	const int err = is_direct ? gw_handover_dial_lane(&l->direct)
				  : gw_dialler_open(&l->dialler, p, gw_peers_use_out[l->channel], l->peer->key,
						    l->address + strlen("tcp://"), link_frames, link_events, l);

	if (err) {
		gw_peers_link_close(l);
		return gw_diag_set(why, err, "cannot connect to %s: %s", l->address, gw_err_text(err));
	}
	l->began_ns = gw_loop_now_ns(p->c.loop);
	l->state = is_direct ? LINK_DIRECT : LINK_CONNECTING;
	return 0;
}

void gw_peers_link_retry(void *ctx)
{
	struct link *l = ctx;

	if (l->peer->wanted && l->state == LINK_OFF && open_link(l, NULL))
		gw_peers_link_reopen_later(l);
}

static int is_relayed(const struct peer *peer)
{
	return peer->link[GW_CHANNEL_BULK].dialler.dial.is_relayed;
}

/* Lane 0 is idle beside direct lanes, and counts as one of those with CURVE. */
static unsigned further_lanes_wanted(const struct peer *peer)
{
	const unsigned most = goes_direct(peer) && peer->offer == OFFER_MANY ? GW_PEERS_LANES_MAX : GW_PEERS_FEW_LANES;
	const uint64_t needed = gw_max_u64(peer->path_lanes, peer->is_across_border ? FIRST_LANES : 1);
	const unsigned lanes = (unsigned)gw_min_u64(peer->lanes ? peer->lanes : needed, most);

	/* A lane takes two of a relay's descriptors, and most links carry only gossip. */
	if (goes_direct(peer))
		return (peer->is_across_border && !is_relayed(peer)) || peer->carried_bytes >= GW_PEERS_DIRECT_BYTES ? lanes : 0;
	return peer->offer && peer->busy_bytes >= GW_PEERS_BUSY_BYTES ? lanes - 1 : 0;
}

/* The other host counts lanes among its unauthenticated connections until they have greeted, so few open at a time. */
static void open_further_lanes(struct peer *peer)
{
	const unsigned wanted = further_lanes_wanted(peer);
	const char *route = is_relayed(peer) ? "tcp://" GW_ROUTE_RELAYED : peer->link[GW_CHANNEL_BULK].address;

	for (unsigned lane = 1, opening = 0; lane <= wanted && opening < OPENING_MAX; lane++) {
		struct link *further = &peer->link[GW_CHANNEL_BULK + lane];

		if (further->state == LINK_OFF && !further->retry.node) {
			memmove(further->address, route, strlen(route) + 1);
			gw_peers_link_retry(further);
		}
		opening += further->state == LINK_CONNECTING || further->direct.handover;
	}
}

void gw_peers_link_carried(struct link *l, size_t n)
{
	struct peer *peer = l->peer;

	if (l->channel != GW_CHANNEL_BULK)
		return;
	peer->carried_bytes += n;
	peer->busy_bytes += n;
	open_further_lanes(peer);
}

static void judge_path(struct peer *peer, uint64_t now_ns)
{
	struct gw_lane_sample s = {.bytes_per_s = peer->busy_bytes * 1000 / ((now_ns - peer->swept_ns) / MS + 1)};
	uint64_t losses = 0;

	for (int slot = CHANNELS; peer->busy_bytes >= GW_PEERS_BUSY_BYTES && slot < SLOTS; slot++) {
		if (gw_lane_is_up(peer->link[slot].direct.lane)) {
			const struct gw_tcp_path path = gw_lane_path(peer->link[slot].direct.lane);

			/* A lane that opened during a transfer has never seen the path without a queue. */
			if (!s.lanes++ || path.min_round_trip_ns < s.min_round_trip_ns)
				s.min_round_trip_ns = path.min_round_trip_ns;
			s.round_trip_ns += path.round_trip_ns;
			/* Slow start is brief within a region, and a relay lacks the descriptors for many lanes. */
			s.restarts_slowly = !path.is_bbr && peer->is_across_border && !is_relayed(peer);
			losses += path.losses;
		}
	}
	if (s.lanes) {
		s.round_trip_ns /= s.lanes;
		s.has_loss = losses > peer->losses;
		peer->losses = losses;
		peer->path_lanes = (unsigned)gw_max_u64(peer->path_lanes, gw_min_u64(gw_lanes_needed(&s), GW_PEERS_LANES_MAX));
	}
	open_further_lanes(peer);
	peer->busy_bytes = 0;
	peer->swept_ns = now_ns;
}

void gw_peers_allow_lanes(struct gw_peers *p, const uint8_t key[GW_NET_KEY], unsigned lanes)
{
	struct peer *peer = gw_peers_find(p, key);

	assert(lanes <= GW_PEERS_LANES_MAX);
	if (peer) {
		peer->is_across_border = 1;
		peer->lanes = lanes;
	}
}

int gw_peers_connect(struct gw_peers *p, const uint8_t key[GW_NET_KEY], const char *control, const char *bulk,
		     struct gw_diag *why)
{
	const char *given[CHANNELS] = {control, bulk};
	char endpoint[CHANNELS][GW_NET_ENDPOINT_MAX];
	struct peer *peer = gw_peers_find(p, key);
	int err = 0;

	for (int i = 0; i < CHANNELS; i++) {
		if (gw_net_endpoint(endpoint[i], given[i] + (given[i][0] == GW_ROUTE_SHARED[0])))
			return gw_diag_set(why, GW_EINVAL, "%.100s is not an address of the form host:port", given[i]);
		(void)snprintf(endpoint[i], sizeof endpoint[i], "tcp://%s", given[i]);
	}
	if ((!peer || !peer->wanted) && p->wanted >= GW_PEERS_LINKS_MAX)
		return gw_diag_set(why, GW_ELIMIT, "cannot connect to more than %d hosts", GW_PEERS_LINKS_MAX);
	peer = gw_peers_find_or_add(p, key);
	if (!peer)
		return GW_ENOMEM;
	if (!peer->wanted) {
		peer->wanted = 1;
		peer->told_down = 0;
		p->wanted++;
	}
	for (int i = 0; !err && i < CHANNELS; i++) {
		struct link *l = &peer->link[i];

		if ((l->dialler.socket || l->retry.node) && !strcmp(l->address, endpoint[i]))
			continue;
		gw_peers_link_close(l);
		l->failures = 0;
		(void)strcpy(l->address, endpoint[i]);
		err = open_link(l, why);
	}
	if (err)
		gw_peers_disconnect(p, key);
	return err;
}

void gw_peers_disconnect(struct gw_peers *p, const uint8_t key[GW_NET_KEY])
{
	struct peer *peer = gw_peers_find(p, key);

	if (!peer || !peer->wanted)
		return;
	peer->wanted = 0;
	p->wanted--;
	for (int i = 0; i < CHANNELS; i++)
		gw_peers_link_close(&peer->link[i]);
	gw_peers_tell(peer); /* what it opened itself may be there still: then it stays up */
	gw_peers_bury_if_idle(peer);
}

/* See inbound.h: the other side may send without end too. */
static int has_too_much(const struct link *l, uint64_t now_ns)
{
	const struct gw_net_limits *m = gw_net_limits(gw_peers_use_out[l->channel]);
	uint64_t consumed;

	return l->fd >= 0 && !gw_tcp_consumed(l->fd, &consumed) && consumed > l->delivered &&
	       consumed - l->delivered > gw_undelivered_allowed(gw_undelivered_max(m), now_ns - l->began_ns);
}

void gw_peers_link_sweep(struct link *l, uint64_t now_ns)
{
	if (is_first_lane(l))
		judge_path(l->peer, now_ns);
	if (gw_lane_is_up(l->direct.lane) && now_ns - l->began_ns > STUCK_NS)
		l->failures = 0; /* only now: one that is broken each time it comes up is tried ever more seldom */
	if (!l->peer->wanted || gw_lane_is_up(l->direct.lane) || (l->lane && l->state == LINK_OFF))
		return;
	if (l->state == LINK_OFF && !l->retry.node)
		gw_peers_link_reopen_later(l);
	else if (l->state != LINK_OFF && l->state != LINK_UP && now_ns - l->began_ns > STUCK_NS)
		gw_peers_link_reopen_later(l);
	else if (is_first_lane(l) && l->state == LINK_UP &&
		 gw_routes_is_detour(l->peer->peers->routes, l->address + strlen("tcp://"), &l->dialler.dial))
		gw_peers_link_reopen_later(l);
	else if (has_too_much(l, now_ns))
		drop_link(l, "the peer sent an oversized or unterminated message");
}
