#include "io/zmq/peers_inside.h"

#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>
#include <unistd.h>
#include <zmq.h>

#include "base/num.h"
#include "io/zmq/adopt.h"
#include "io/zmq/tcp.h"

#define SWEEP_NS (1000 * MS)
#define SHAKE_NS (5000 * MS) /* within this the second channel of a link comes up, or does not: ZMQ_HANDSHAKE_IVL */
#define FULL_NS (10 * MS)    /* a full queue is tried again after this */

static const enum gw_net_use use_in[CHANNELS] = {GW_NET_CONTROL_IN, GW_NET_BULK_IN};

/* --- peers --- */

struct peer *gw_peers_find(struct gw_peers *p, const uint8_t key[GW_NET_KEY])
{
	return gw_map_get(&p->peers, key, GW_NET_KEY);
}

struct peer *gw_peers_find_or_add(struct gw_peers *p, const uint8_t key[GW_NET_KEY])
{
	struct peer *peer = gw_peers_find(p, key);

	if (peer)
		return peer;
	peer = calloc(1, sizeof *peer);
	if (!peer)
		return NULL;
	peer->peers = p;
	memcpy(peer->key, key, GW_NET_KEY);
	for (int i = 0; i < SLOTS; i++) {
		peer->link[i].peer = peer->link[i].direct.peer = peer->accepted[i].peer = peer;
		peer->link[i].direct.link = &peer->link[i];
		peer->link[i].channel = i ? GW_CHANNEL_BULK : GW_CHANNEL_CONTROL;
		peer->link[i].lane = (uint8_t)(i ? i - GW_CHANNEL_BULK : 0);
		peer->link[i].dialler.dial.is_lane = i >= CHANNELS;
		peer->link[i].fd = -1;
		peer->link[i].retry.fire = gw_peers_link_retry;
		peer->link[i].retry.ctx = &peer->link[i];
	}
	if (gw_map_put(&p->peers, key, GW_NET_KEY, peer, NULL)) {
		free(peer);
		return NULL;
	}
	return peer;
}

void gw_peers_bury_if_idle(struct peer *peer)
{
	struct gw_peers *p = peer->peers;

	if (peer->wanted || peer->conn[0] || peer->conn[1] || peer->dead)
		return;
	for (int i = 0; i < CHANNELS; i++)
		p->full -= (size_t)peer->full[i];
	(void)gw_map_del(&p->peers, peer->key, GW_NET_KEY);
	peer->dead = 1;
	peer->next_dead = p->dead;
	p->dead = peer;
	/* Without memory for a timer it waits for the next burial. */
	(void)gw_timer_set(p->c.loop, &p->bury, 0);
}

static void bury(void *ctx)
{
	struct gw_peers *p = ctx;
	struct peer *peer = p->dead, *next;

	for (p->dead = NULL; peer; peer = next) {
		next = peer->next_dead;
		free(peer);
	}
}

static int has_link(const struct peer *peer, enum gw_channel channel)
{
	return peer->link[channel].state == LINK_UP || peer->conn[channel];
}

void gw_peers_tell(struct peer *peer)
{
	struct gw_peers *p = peer->peers;
	int up = has_link(peer, GW_CHANNEL_CONTROL);

	if (up == peer->told_up && (up || peer->told_down || !peer->wanted || !peer->link[0].failures))
		return;
	peer->told_up = up;
	peer->told_down = !up;
	if (up)
		p->c.up(p->c.ctx, peer->key);
	else
		p->c.down(p->c.ctx, peer->key);
}

void gw_peers_tell_bad(struct gw_peers *p, const uint8_t key[GW_NET_KEY], const char *reason)
{
	if (p->c.bad)
		p->c.bad(p->c.ctx, key, reason);
}

void gw_peers_tell_writable(struct peer *peer, enum gw_channel channel)
{
	struct gw_peers *p = peer->peers;

	if (!peer->full[channel])
		return;
	peer->full[channel] = 0;
	p->full--;
	p->c.writable(p->c.ctx, peer->key, channel);
}

void gw_peers_tell_frame(struct peer *peer, enum gw_channel channel, int dialled, const uint8_t *bytes, size_t n)
{
	struct gw_peers *p = peer->peers;

	p->counts.frames_in[channel]++;
	p->counts.bytes_in[channel] += n;
	if (!n)
		return;
	peer->came[dialled] |= channel == GW_CHANNEL_BULK;
	p->c.frame(p->c.ctx, peer->key, channel, bytes, n);
}

void gw_peers_tell_lost(struct peer *peer, int dialled)
{
	struct gw_peers *p = peer->peers;

	if (!peer->came[dialled] || !p->c.lost)
		return;
	peer->came[dialled] = 0;
	p->c.lost(p->c.ctx, peer->key);
}

int gw_peers_holds_back(const struct gw_peers *p, enum gw_channel channel, void *socket)
{
	int events;
	size_t n = sizeof events;

	if (!p->is_paused || channel != GW_CHANNEL_BULK)
		return 0;
	(void)zmq_getsockopt(socket, ZMQ_EVENTS, &events, &n); /* This clears the descriptor's signal. */
	return 1;
}

void gw_peers_pause(struct gw_peers *p, int is_paused)
{
	const struct gw_map_entry *e;
	size_t at = 0;

	p->is_paused = is_paused;
	gw_pump_touch(&p->inbox[GW_CHANNEL_BULK].frames);
	while (!is_paused && (e = gw_map_next(&p->peers, &at)))
		for (int lane = 0; lane < GW_PEERS_FEW_LANES; lane++)
			gw_pump_touch(&((struct peer *)e->value)->link[GW_CHANNEL_BULK + lane].dialler.frames);
}

/* --- the inboxes --- */

static int send_by_conn(struct inbox *b, struct gw_inbound_conn *c, zmq_msg_t *frame);

/* Closes the connection of a slot; with lane 0 the further lanes. */
static void vacate(struct inbox *b, struct peer *peer, unsigned slot)
{
	for (unsigned end = slot == GW_CHANNEL_BULK ? SLOTS : slot + 1; slot < end; slot++) {
		gw_peers_direct_close(&peer->accepted[slot]);
		if (!peer->conn[slot])
			continue;
		peer->conn[slot]->owner = NULL;
		gw_inbound_close(&b->inbound, peer->conn[slot]);
		peer->conn[slot] = NULL;
	}
}

static void conn_gone(void *ctx, struct gw_inbound_conn *c)
{
	struct inbox *b = ctx;
	struct peer *peer = c->owner;

	if (!peer)
		return;
	if (c->lane == HANDOVER_LANE) {
		gw_handover_released(c);
		return;
	}
	peer->conn[b->channel + c->lane] = NULL; /* not to be closed: it may have turned out to be another one's */
	vacate(b, peer, b->channel + c->lane);
	if (b->channel == GW_CHANNEL_CONTROL)
		gw_peers_tell(peer);
	else
		gw_peers_tell_lost(peer, 0);
	gw_peers_bury_if_idle(peer);
}

static void conn_dropped(void *ctx, struct gw_inbound_conn *c, const char *reason)
{
	struct inbox *b = ctx;

	gw_peers_tell_bad(b->peers, c->key, reason);
}

/* Half of the inbox is kept for hosts that have no connection yet. Lanes beyond a link's first few get only a quarter
 * of it, or of all descriptors, so that some busy links cannot leave the others without any. */
static int has_room_for_lane(const struct inbox *b, unsigned lane)
{
	struct rlimit l;
	const uint64_t files = getrlimit(RLIMIT_NOFILE, &l) ? UINT64_MAX : l.rlim_cur;
	const uint64_t room = lane > GW_PEERS_FEW_LANES ? gw_min_u64(files, GW_PEERS_INBOUND_MAX) / 4 : GW_PEERS_INBOUND_MAX / 2;

	return b->channel == GW_CHANNEL_BULK && gw_map_count(&b->inbound.conns) + b->peers->accepted < room;
}

static void offer_lanes(struct inbox *b, struct gw_inbound_conn *c)
{
	for (int left = b->peers->pool ? OFFER_MANY : OFFER_LANES; left; left--) {
		zmq_msg_t empty;

		(void)zmq_msg_init(&empty);
		(void)send_by_conn(b, c, &empty);
		(void)zmq_msg_close(&empty);
	}
}

/* A host opens one connection a slot, so an older one is what it left behind; and nobody's queues are had many times
 * over by one key. c is NULL for a direct lane, whose handover keeps the connection. */
static void occupy(struct inbox *b, struct peer *peer, struct gw_inbound_conn *c, unsigned lane)
{
	unsigned slot = b->channel + lane;
	int replaces = gw_lane_is_up(peer->accepted[slot].lane) || peer->conn[slot];

	vacate(b, peer, slot);
	if (c) {
		c->owner = peer;
		c->lane = lane;
		c->is_relayed = gw_tcp_label(c->is.fd) != 0;
	}
	peer->conn[slot] = c;
	if (replaces && b->channel == GW_CHANNEL_BULK)
		gw_peers_tell_lost(peer, 0);
}

/* Notes whose connection it is. */
static struct peer *own(struct inbox *b, struct gw_inbound_conn *c)
{
	struct peer *peer = c->owner;

	if (peer)
		return peer;
	peer = gw_peers_find_or_add(b->peers, c->key);
	if (!peer)
		return NULL;
	occupy(b, peer, c, 0);
	if (b->channel == GW_CHANNEL_CONTROL)
		gw_peers_tell(peer);
	else if (has_room_for_lane(b, 1))
		offer_lanes(b, c);
	return peer;
}

static void own_further_lane(struct inbox *b, struct gw_inbound_conn *c, const uint8_t *greeting, int direct)
{
	struct peer *peer = gw_peers_find(b->peers, c->key);
	unsigned lane = greeting[0];

	if (!lane || lane >= (direct ? LANES : GW_PEERS_FEW_LANES)) {
		gw_inbound_kick(&b->inbound, c, "the peer used an invalid lane number");
	} else if (!peer || !peer->conn[GW_CHANNEL_BULK] || !has_room_for_lane(b, lane)) {
		gw_inbound_close(&b->inbound, c);
	} else {
		occupy(b, peer, direct ? NULL : c, lane);
		if (direct)
			gw_handover_accept_lane(&peer->accepted[GW_CHANNEL_BULK + lane], b, c, greeting);
	}
}

static void take_frame(struct inbox *b, zmq_msg_t *id, zmq_msg_t *payload)
{
	struct gw_peers *p = b->peers;
	struct gw_inbound_conn *c = gw_inbound_of(&b->inbound, id, payload);
	size_t n = zmq_msg_size(payload);
	struct peer *peer;
	const char *wrong = NULL;

	if (!c)
		return;
	if (zmq_msg_more(payload))
		wrong = "the peer sent a multipart message";
	else if (!gw_net_admitted(p->c.net, c->key))
		wrong = "the peer is no longer a member";
	else if (c->done_ns || (c->owner && c->lane == HANDOVER_LANE))
		wrong = "the peer sent a message during a handover";
	if (wrong)
		gw_inbound_kick(&b->inbound, c, wrong);
	/* Its last words before it was dropped are worth nothing either. */
	if (c->kicked)
		return;
	if (!c->owner && b->channel == GW_CHANNEL_BULK && (n == LANE_GREETING || n == DIRECT_GREETING)) {
		own_further_lane(b, c, zmq_msg_data(payload), n == DIRECT_GREETING);
		explicit_bzero(zmq_msg_data(payload), n);
		return;
	}
	if (!c->owner && b->channel == GW_CHANNEL_BULK && gw_handover_is_greeting(zmq_msg_data(payload), n)) {
		gw_handover_greeted(b, c, zmq_msg_data(payload));
		explicit_bzero(zmq_msg_data(payload), n);
		return;
	}
	peer = own(b, c);
	if (peer)
		gw_peers_tell_frame(peer, b->channel, 0, zmq_msg_data(payload), n);
}

static int inbox_frame(struct inbox *b)
{
	zmq_msg_t id, payload;
	int got;

	(void)zmq_msg_init(&id);
	(void)zmq_msg_init(&payload);
	got = zmq_msg_recv(&id, b->socket, ZMQ_DONTWAIT) >= 0;
	if (got && zmq_msg_more(&id) && zmq_msg_recv(&payload, b->socket, ZMQ_DONTWAIT) >= 0) {
		take_frame(b, &id, &payload);
		if (zmq_msg_more(&payload))
			gw_net_drop_parts(b->socket);
	}
	(void)zmq_msg_close(&id);
	(void)zmq_msg_close(&payload);
	return got;
}

static int inbox_frames(void *ctx)
{
	struct inbox *b = ctx;
	int left = FRAMES_A_TURN;

	while (left && !gw_peers_holds_back(b->peers, b->channel, b->socket) && inbox_frame(b))
		left--;
	return !left;
}

void gw_peers_expel(struct gw_peers *p, const uint8_t key[GW_NET_KEY])
{
	const struct peer *peer = gw_peers_find(p, key);

	for (int ch = 0; peer && ch < CHANNELS; ch++)
		if (peer->conn[ch])
			gw_inbound_kick(&p->inbox[ch].inbound, peer->conn[ch], "the peer is no longer a member");
	gw_peers_disconnect(p, key);
}

static int open_inbox(struct gw_peers *p, enum gw_channel channel, struct gw_diag *why)
{
	struct inbox *b = &p->inbox[channel];
	char endpoint[GW_NET_ENDPOINT_MAX];
	int err;

	if (!p->c.bind[channel] && !p->c.adopts)
		return 0;
	if (p->c.bind[channel] && gw_net_endpoint(endpoint, p->c.bind[channel]))
		return gw_diag_set(why, GW_ECONFIG, "%.100s is not an address of the form host:port",
				   p->c.bind[channel]);
	err = gw_net_socket(p->c.net, use_in[channel], NULL, &b->socket, why);
	if (err)
		return err;
	b->peers = p;
	b->channel = channel;
	b->inbound.loop = p->c.loop;
	b->inbound.socket = b->socket;
	b->inbound.max_conns = GW_PEERS_INBOUND_MAX;
	b->inbound.gone = conn_gone;
	b->inbound.dropped = conn_dropped;
	b->inbound.ctx = b;
	err = gw_inbound_init(&b->inbound, gw_net_context(p->c.net, use_in[channel]), use_in[channel], p->c.seed);
	if (!err && channel == GW_CHANNEL_BULK && zmq_setsockopt(b->socket, ZMQ_ROUTING_ID, TUNNEL_OFFER, strlen(TUNNEL_OFFER)))
		err = gw_net_error();
	if (!err && p->c.adopts)
		err = gw_adopt_open(b->socket, &b->inlet);
	if (!err && p->c.bind[channel])
		err = gw_net_bind(b->socket, endpoint, why);
	if (!err)
		err = gw_pump_add(&p->pump, &b->frames, b->socket, inbox_frames, b);
	return err;
}

static void close_inbox(struct inbox *b)
{
	if (!b->socket)
		return;
	gw_pump_remove(&b->frames);
	gw_inbound_end(&b->inbound);
	(void)zmq_close(b->socket);
	if (b->inlet >= 0)
		(void)close(b->inlet);
}

int gw_peers_inlet(const struct gw_peers *p, enum gw_channel channel)
{
	return p->inbox[channel].inlet;
}

struct gw_routes *gw_peers_routes(const struct gw_peers *p)
{
	return p->routes;
}

int gw_peers_bound(struct gw_peers *p, enum gw_channel channel, char out[GW_NET_ENDPOINT_MAX])
{
	return p->inbox[channel].socket ? gw_net_bound(p->inbox[channel].socket, out) : GW_ENOENT;
}

/* --- sending --- */

static int send_by_link(struct link *l, zmq_msg_t *frame)
{
	int r = zmq_msg_send(frame, l->dialler.socket, ZMQ_DONTWAIT);

	gw_pump_touch(&l->dialler.frames);
	if (r < 0)
		return gw_net_error();
	gw_peers_link_carried(l, (size_t)r);
	return 0;
}

/* Control is up, and bulk is shaking hands. */
static int bulk_comes(const struct peer *peer, uint64_t now_ns)
{
	const struct gw_inbound_conn *c = peer->conn[GW_CHANNEL_CONTROL];
	const struct link *l = &peer->link[GW_CHANNEL_CONTROL];

	return (l->state == LINK_UP && now_ns - l->began_ns < SHAKE_NS) || (c && now_ns - c->is.accepted_ns < SHAKE_NS);
}

/* Both parts or none: the first tells whether there is room. */
static int send_by_conn(struct inbox *b, struct gw_inbound_conn *c, zmq_msg_t *frame)
{
	int r = zmq_send(b->socket, c->id, sizeof c->id, ZMQ_DONTWAIT | ZMQ_SNDMORE);

	if (r >= 0)
		r = zmq_msg_send(frame, b->socket, ZMQ_DONTWAIT);
	gw_pump_touch(&b->frames);
	return r < 0 ? gw_net_error() : 0;
}

/* While this thread closes a frame that was not sent: its bytes are still the caller's. */
static _Thread_local int keep;

static void let_go(void *bytes, void *hint)
{
	(void)hint;
	if (!keep)
		free(bytes);
}

/* Lane 0 decides for all lanes whose connections are used: this side's, or the host's. Direct beats relayed. */
static int uses_own(const struct peer *peer, enum gw_channel channel)
{
	const struct link *own = &peer->link[channel];
	const struct gw_inbound_conn *c = peer->conn[channel];

	return own->state == LINK_UP && !(own->dialler.dial.is_relayed && c && !c->is_relayed && !c->kicked);
}

static int give_to_curve(struct peer *peer, unsigned slot, void *bytes, size_t n)
{
	struct link *l = &peer->link[slot];
	struct gw_inbound_conn *c = peer->conn[slot];
	int own = uses_own(peer, l->channel), err;
	zmq_msg_t frame;

	if (own ? l->state != LINK_UP : !c || c->kicked)
		return GW_EUNREACH;
	if (zmq_msg_init_data(&frame, bytes, n, let_go, NULL))
		return GW_ENOMEM;
	err = own ? send_by_link(l, &frame) : send_by_conn(&peer->peers->inbox[l->channel], c, &frame);
	if (err) {
		keep = 1;
		(void)zmq_msg_close(&frame);
		keep = 0;
		return err;
	}
	return 0;
}

static int post(struct peer *peer, struct gw_parcel *parcel)
{
	const struct gw_inbound_conn *first = peer->conn[GW_CHANNEL_BULK];
	const int own = uses_own(peer, GW_CHANNEL_BULK);

	return own || (first && !first->kicked) ? gw_outbox_add(&peer->outbox[own], peer->peers->pool, parcel) : GW_EUNREACH;
}

/* A parcel whose frame exists already. */
struct ready_frame {
	struct gw_parcel parcel;
	uint8_t *bytes;
	size_t n;
};

static int fill_ready_frame(struct gw_parcel *parcel, uint8_t **frame, size_t *n)
{
	const struct ready_frame *f = (struct ready_frame *)(void *)parcel;

	*frame = f->bytes;
	*n = f->n;
	return 0;
}

static void free_ready_frame(struct gw_parcel *parcel, int err)
{
	if (err)
		free(((struct ready_frame *)(void *)parcel)->bytes);
	free(parcel);
}

static int give_to_direct(struct peer *peer, void *bytes, size_t n)
{
	struct ready_frame *f = malloc(sizeof *f);
	int err;

	if (!f)
		return GW_ENOMEM;
	*f = (struct ready_frame){{.fill = fill_ready_frame, .done = free_ready_frame}, bytes, n};
	err = post(peer, &f->parcel);
	if (err)
		free(f);
	return err;
}

/* To the next lane with CURVE that has room. */
static int give_in_turn(struct peer *peer, void *bytes, size_t n)
{
	int full = 0;

	for (unsigned i = 0; i < GW_PEERS_FEW_LANES; i++) {
		int err;

		peer->turn = (peer->turn + 1) % GW_PEERS_FEW_LANES;
		err = give_to_curve(peer, GW_CHANNEL_BULK + peer->turn, bytes, n);
		if (err != GW_EAGAIN && err != GW_EUNREACH)
			return err;
		full |= err == GW_EAGAIN;
	}
	return full ? GW_EAGAIN : GW_EUNREACH;
}

static int give_bulk(struct peer *peer, void *bytes, size_t n)
{
	int err = give_to_direct(peer, bytes, n);

	if (err == GW_EUNREACH)
		err = give_in_turn(peer, bytes, n);
	return err == GW_EUNREACH && bulk_comes(peer, gw_loop_now_ns(peer->peers->c.loop)) ? GW_EAGAIN : err;
}

static void note_full(struct peer *peer, enum gw_channel channel)
{
	struct gw_peers *p = peer->peers;

	if (peer->full[channel])
		return;
	peer->full[channel] = 1;
	p->full++;
	if (!p->retry_full.node)
		(void)gw_timer_set(p->c.loop, &p->retry_full, gw_loop_now_ns(p->c.loop) + FULL_NS);
}

int gw_peers_give(struct gw_peers *p, const uint8_t key[GW_NET_KEY], enum gw_channel channel, void *bytes, size_t n)
{
	struct peer *peer = gw_peers_find(p, key);
	int err;

	if (!n)
		return GW_EINVAL;
	if (n > gw_net_limits(gw_peers_use_out[channel])->message_bytes)
		return GW_ELIMIT;
	if (!peer)
		return GW_EUNREACH;
	err = channel == GW_CHANNEL_BULK ? give_bulk(peer, bytes, n) : give_to_curve(peer, channel, bytes, n);
	if (err == GW_EAGAIN)
		note_full(peer, channel);
	return err;
}

int gw_peers_post(struct gw_peers *p, const uint8_t key[GW_NET_KEY], struct gw_parcel *parcel)
{
	struct peer *peer = gw_peers_find(p, key);
	const int err = peer ? post(peer, parcel) : GW_EUNREACH;

	if (err == GW_EAGAIN)
		note_full(peer, GW_CHANNEL_BULK);
	return err;
}

int gw_peers_send(struct gw_peers *p, const uint8_t key[GW_NET_KEY], enum gw_channel channel, const void *bytes, size_t n)
{
	void *copy = malloc(n ? n : 1);
	int err;

	if (!copy)
		return GW_ENOMEM;
	if (n)
		memcpy(copy, bytes, n);
	err = gw_peers_give(p, key, channel, copy, n);
	if (err)
		free(copy);
	return err;
}

int gw_peers_send_both(struct gw_peers *p, const uint8_t key[GW_NET_KEY], const void *bytes, size_t n)
{
	int err = gw_peers_send(p, key, GW_CHANNEL_CONTROL, bytes, n);
	struct peer *peer = gw_peers_find(p, key);
	struct gw_inbound_conn *c = peer ? peer->conn[GW_CHANNEL_CONTROL] : NULL;
	zmq_msg_t frame;

	if (!c || c->kicked || peer->link[GW_CHANNEL_CONTROL].state != LINK_UP || zmq_msg_init_size(&frame, n))
		return err;
	memcpy(zmq_msg_data(&frame), bytes, n);
	if (!(uses_own(peer, GW_CHANNEL_CONTROL) ? send_by_conn(&p->inbox[GW_CHANNEL_CONTROL], c, &frame)
						 : send_by_link(&peer->link[GW_CHANNEL_CONTROL], &frame)))
		err = 0;
	(void)zmq_msg_close(&frame);
	return err;
}

int gw_peers_own_address(struct gw_peers *p, const uint8_t key[GW_NET_KEY], char out[46])
{
	const struct peer *peer = gw_peers_find(p, key);

	if (!peer || !has_link(peer, GW_CHANNEL_CONTROL))
		return GW_ECLOSED;
	return gw_tcp_own_address(uses_own(peer, GW_CHANNEL_CONTROL) ? peer->link[GW_CHANNEL_CONTROL].fd
								     : peer->conn[GW_CHANNEL_CONTROL]->is.fd, out);
}

int gw_peers_linked(struct gw_peers *p, const uint8_t key[GW_NET_KEY], enum gw_channel channel)
{
	struct peer *peer = gw_peers_find(p, key);

	return peer && has_link(peer, channel);
}

/* --- from time to time --- */

/* The keys of all peers, so that callbacks may add and remove some meanwhile; NULL without memory. */
static uint8_t *all_keys(struct gw_peers *p, size_t *n)
{
	const struct gw_map_entry *e;
	uint8_t *keys = malloc((gw_map_count(&p->peers) + 1) * GW_NET_KEY);
	size_t at = 0;

	*n = 0;
	while (keys && (e = gw_map_next(&p->peers, &at)))
		memcpy(keys + (*n)++ * GW_NET_KEY, e->key, GW_NET_KEY);
	return keys;
}

static void try_full_again(void *ctx)
{
	struct gw_peers *p = ctx;
	size_t n = 0;
	uint8_t *keys = p->full ? all_keys(p, &n) : NULL;

	for (size_t i = 0; i < n && p->full; i++) {
		for (int ch = 0; ch < CHANNELS; ch++) {
			struct peer *peer = gw_peers_find(p, keys + i * GW_NET_KEY);

			if (peer)
				gw_peers_tell_writable(peer, (enum gw_channel)ch);
		}
	}
	free(keys);
	if (p->full)
		(void)gw_timer_set(p->c.loop, &p->retry_full, gw_loop_now_ns(p->c.loop) + FULL_NS);
}

static void sweep(void *ctx)
{
	struct gw_peers *p = ctx;
	uint64_t now = gw_loop_now_ns(p->c.loop);
	size_t n;
	uint8_t *keys = all_keys(p, &n);

	for (int ch = 0; ch < CHANNELS; ch++) {
		if (p->inbox[ch].socket)
			gw_inbound_sweep(&p->inbox[ch].inbound, now);
	}
	for (size_t i = 0; i < n; i++) {
		for (int slot = 0; slot < SLOTS; slot++) {
			struct peer *peer = gw_peers_find(p, keys + i * GW_NET_KEY);

			if (peer)
				gw_peers_link_sweep(&peer->link[slot], now);
		}
	}
	free(keys);
	(void)gw_timer_set(p->c.loop, &p->sweep, now + SWEEP_NS);
}

/* --- life --- */

void gw_peers_counts(struct gw_peers *p, struct gw_peers_counts *out)
{
	*out = p->counts;
	out->links = p->wanted;
	out->inbound = p->accepted;
	for (int ch = 0; ch < CHANNELS; ch++) {
		size_t conns;
		uint64_t dropped;

		if (!p->inbox[ch].socket)
			continue;
		gw_inbound_counts(&p->inbox[ch].inbound, &conns, &dropped);
		out->inbound += conns;
		out->kicked += dropped;
	}
}

static void free_peer(void *value)
{
	struct peer *peer = value;

	for (int i = 0; i < CHANNELS; i++)
		gw_peers_link_close(&peer->link[i]);
	free(peer);
}

void gw_peers_free(struct gw_peers *p)
{
	if (!p)
		return;
	gw_peers_stop(p);
	gw_routes_free(p->routes);
	for (int ch = 0; ch < CHANNELS; ch++)
		close_inbox(&p->inbox[ch]);
	gw_map_free(&p->peers, free_peer);
	gw_timer_stop(p->c.loop, &p->sweep);
	gw_timer_stop(p->c.loop, &p->retry_full);
	gw_timer_stop(p->c.loop, &p->bury);
	bury(p);
	gw_pump_end(&p->pump);
	free(p);
}

int gw_peers_new(struct gw_peers **out, const struct gw_peers_config *c, struct gw_diag *why)
{
	struct gw_peers *p = calloc(1, sizeof *p);
	int err;

	if (!p)
		return GW_ENOMEM;
	p->c = *c;
	p->inbox[GW_CHANNEL_CONTROL].inlet = p->inbox[GW_CHANNEL_BULK].inlet = -1;
	gw_map_init(&p->peers, c->seed);
	gw_rng_init(&p->rng, c->seed);
	p->sweep = (struct gw_timer){sweep, p, NULL};
	p->retry_full = (struct gw_timer){try_full_again, p, NULL};
	p->bury = (struct gw_timer){bury, p, NULL};
	err = gw_pump_init(&p->pump, c->loop);
	if (err) {
		gw_map_free(&p->peers, NULL);
		free(p);
		return err;
	}
	if (c->direct_threads && gw_cipher_possible())
		err = gw_lane_pool_new(&p->pool, c->loop, c->direct_threads, c->intake, c->ctx);
	if (err)
		(void)gw_diag_set(why, err, "cannot start the threads of the direct lanes: %s", gw_err_text(err));
	if (!err)
		err = gw_routes_new(&p->routes, gw_net_own(c->net), c->source);
	for (int ch = 0; !err && ch < CHANNELS; ch++)
		err = open_inbox(p, (enum gw_channel)ch, why);
	if (!err)
		err = gw_timer_set(c->loop, &p->sweep, gw_loop_now_ns(c->loop) + SWEEP_NS);
	if (err) {
		gw_peers_free(p);
		return err;
	}
	*out = p;
	return 0;
}
