#include "io/zmq/handover.h"

#include <errno.h>
#include <sodium.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/socket.h>
#include <unistd.h>
#include <zmq.h>

#include "io/os/clock.h"
#include "io/zmq/peers_inside.h"
#include "io/zmq/tcp.h"

#define CHECK_NS (500 * MS)
#define DEADLINE_NS (10000 * MS)

enum {
	MARK = 0xc1, /* No frame begins with this byte, since msgpack does not use it. */
	AT_GATES = 1,
	AT_POLICY = 2,
	GREETING_BYTES = AT_POLICY + GW_HANDOVER_POLICY_MAX + GW_HANDOVER_SECRET,
	ANSWER_BYTES = 2,
	RECEIVED_MAX = 4096, /* far more than the handshake, the answer and the farewell */
};

enum stage {
	CONNECTING,
	SHAKEN,	  /* CURVE's handshake is done, and the greeting has not been sent. */
	GREETED,  /* The initiator waits for the answer. */
	ACCEPTED, /* This side waits for its libzmq to release the connection. */
	RELEASED, /* The responder waits for the mark, which says that the initiator's libzmq has released it too. */
};

struct gw_handover {
	struct gw_peers *peers;
	enum stage stage;
	int fd;	       /* our duplicate of libzmq's descriptor, or -1 */
	int is_tunnel; /* Otherwise it is a lane, which has a shorter greeting, an empty answer and no mark. */
	uint8_t greeting[GREETING_BYTES]; /* It ends with the secret. */
	uint8_t gates;
	uint64_t began_ns;
	struct gw_timer check;
	gw_handover_done *done;
	void *ctx;

	/* The initiator's */
	struct dialler dialler;

	/* The responder's */
	struct gw_inbound_conn *conn; /* until libzmq releases it */
	struct gw_watch *watch;
};

/* --- Both sides --- */

static size_t greeting_bytes(const struct gw_handover *h)
{
	return h->is_tunnel ? GREETING_BYTES : DIRECT_GREETING;
}

static uint8_t *secret_of(struct gw_handover *h)
{
	return h->greeting + greeting_bytes(h) - GW_HANDOVER_SECRET;
}

void gw_handover_cancel(struct gw_handover *h)
{
	if (!h)
		return;
	gw_timer_stop(h->peers->c.loop, &h->check);
	gw_dialler_close(&h->dialler);
	if (h->conn) {
		h->conn->owner = NULL;
		gw_inbound_close(&h->peers->inbox[GW_CHANNEL_BULK].inbound, h->conn);
	}
	gw_loop_unwatch(h->watch);
	if (h->fd >= 0)
		(void)close(h->fd);
	explicit_bzero(h, sizeof *h);
	free(h);
}

static void finish(struct gw_handover *h, enum gw_handover_result result)
{
	struct gw_handover_outcome outcome = {.result = result, .gates = h->gates, .fd = -1};
	gw_handover_done *done = h->done;
	void *ctx = h->ctx;

	if (result == GW_HANDOVER_ACCEPTED) {
		outcome.fd = h->fd;
		h->fd = -1;
		memcpy(outcome.secret, secret_of(h), sizeof outcome.secret);
	}
	gw_handover_cancel(h);
	done(ctx, &outcome);
	explicit_bzero(&outcome, sizeof outcome);
}

/* libzmq buffers an unterminated message without limit (inbound.h), so the bytes are limited as well as the time. */
static void check(void *ctx)
{
	struct gw_handover *h = ctx;
	uint64_t now = gw_loop_now_ns(h->peers->c.loop), received = 0;

	if (h->fd >= 0)
		(void)gw_tcp_consumed(h->fd, &received);
	if (received > RECEIVED_MAX || now - h->began_ns >= DEADLINE_NS ||
	    gw_timer_set(h->peers->c.loop, &h->check, now + CHECK_NS))
		finish(h, GW_HANDOVER_FAILED);
}

static struct gw_handover *create(struct gw_peers *p, int is_tunnel, gw_handover_done *done, void *ctx)
{
	struct gw_handover *h = calloc(1, sizeof *h);

	if (!h)
		return NULL;
	h->peers = p;
	h->is_tunnel = is_tunnel;
	h->done = done;
	h->ctx = ctx;
	h->fd = -1;
	h->began_ns = gw_loop_now_ns(p->c.loop);
	h->check = (struct gw_timer){check, h, NULL};
	if (gw_timer_set(p->c.loop, &h->check, h->began_ns + CHECK_NS)) {
		free(h);
		return NULL;
	}
	return h;
}

int gw_handover_is_accepted(const struct gw_handover *h)
{
	return h->stage >= ACCEPTED;
}

/* --- The initiator --- */

/* A tunnel's socket is a ROUTER, so it can send only to a responder that gave TUNNEL_OFFER as its routing id. */
static void greet(struct gw_handover *h)
{
	int events = 0;
	size_t n = sizeof events;

	if (zmq_getsockopt(h->dialler.socket, ZMQ_EVENTS, &events, &n) || !(events & ZMQ_POLLOUT))
		return; /* The pipe comes a moment after the event. */
	if (h->is_tunnel &&
	    zmq_send(h->dialler.socket, TUNNEL_OFFER, strlen(TUNNEL_OFFER), ZMQ_DONTWAIT | ZMQ_SNDMORE) < 0) {
		/* A pipe that is still there has another id. One that has just gone proves nothing. */
		const int unknown = errno == EHOSTUNREACH &&
				    !zmq_getsockopt(h->dialler.socket, ZMQ_EVENTS, &events, &n) && events & ZMQ_POLLOUT;

		finish(h, unknown ? GW_HANDOVER_UNWANTED : GW_HANDOVER_FAILED);
	} else if (zmq_send(h->dialler.socket, h->greeting, greeting_bytes(h), ZMQ_DONTWAIT) < 0) {
		finish(h, GW_HANDOVER_FAILED);
	} else {
		h->stage = GREETED;
		gw_pump_touch(&h->dialler.frames);
		gw_pump_touch(&h->dialler.events);
	}
}

static void read_answer(struct gw_handover *h)
{
	uint8_t answer[ANSWER_BYTES] = {GW_HANDOVER_ACCEPTED};
	int n = zmq_recv(h->dialler.socket, answer, 0, ZMQ_DONTWAIT); /* a lane's answer, or a tunnel's routing id */

	if (n < 0)
		return;
	if (h->is_tunnel)
		n = zmq_recv(h->dialler.socket, answer, sizeof answer, ZMQ_DONTWAIT);
	if ((h->is_tunnel ? n < ANSWER_BYTES : n > 0) || answer[0] > GW_HANDOVER_LATER) {
		finish(h, GW_HANDOVER_FAILED);
		return;
	}
	h->gates = answer[1];
	if (answer[0] != GW_HANDOVER_ACCEPTED)
		finish(h, (enum gw_handover_result)answer[0]);
	else if (gw_tcp_farewell(h->fd))
		finish(h, GW_HANDOVER_FAILED);
	else
		h->stage = ACCEPTED;
}

static int on_frames(void *ctx)
{
	struct gw_handover *h = ctx;
	int events;
	size_t n = sizeof events;

	if (h->stage == SHAKEN)
		greet(h);
	else if (h->stage == GREETED)
		read_answer(h);
	else
		(void)zmq_getsockopt(h->dialler.socket, ZMQ_EVENTS, &events,
				     &n); /* This clears the descriptor's signal. */
	return 0;
}

static int send_mark(const struct gw_handover *h)
{
	const uint8_t mark = MARK;

	return !h->is_tunnel || send(h->fd, &mark, 1, MSG_DONTWAIT | MSG_NOSIGNAL) == 1 ? 0 : GW_ECLOSED;
}

static int on_events(void *ctx)
{
	struct gw_handover *h = ctx;
	uint16_t event;
	uint32_t value;

	while (gw_dialler_event(&h->dialler, &event, &value)) {
		if (event == ZMQ_EVENT_CONNECTED && h->fd < 0) {
			/* If the descriptor is another socket's by now, the next event says so, before it is used. */
			h->fd = gw_tcp_hold((int)value, gw_tcp_number((int)value));
		} else if (event == ZMQ_EVENT_HANDSHAKE_SUCCEEDED && h->fd >= 0) {
			h->stage = SHAKEN;
			gw_pump_touch(&h->dialler.frames);
		} else {
			const int released = event == ZMQ_EVENT_DISCONNECTED && h->stage == ACCEPTED && !send_mark(h);

			finish(h, released ? GW_HANDOVER_ACCEPTED : GW_HANDOVER_FAILED);
			break;
		}
	}
	return 0;
}

static int dial(struct gw_handover **out, struct gw_handover *h, const uint8_t key[GW_NET_KEY], const char *address)
{
	const int err = gw_dialler_open(&h->dialler, h->peers, h->is_tunnel ? GW_NET_TUNNEL_OUT : GW_NET_BULK_OUT, key,
					address, on_frames, on_events, h);

	randombytes_buf(secret_of(h), GW_HANDOVER_SECRET);
	if (err)
		gw_handover_cancel(h);
	else
		*out = h;
	return err;
}

int gw_handover_dial(struct gw_handover **out, struct gw_peers *p, const uint8_t key[GW_NET_KEY], const char *address,
		     const struct gw_handover_request *request, gw_handover_done *done, void *ctx)
{
	struct gw_handover *h = create(p, 1, done, ctx);

	if (!h)
		return GW_ENOMEM;
	h->greeting[0] = MARK;
	h->greeting[AT_GATES] = request->gates;
	memcpy(h->greeting + AT_POLICY, request->policy, strnlen(request->policy, GW_HANDOVER_POLICY_MAX));
	return dial(out, h, key, address);
}

int gw_handover_dial_lane(struct direct *d)
{
	struct gw_handover *h = create(d->peer->peers, 0, gw_peers_direct_handed_over, d);

	if (!h)
		return GW_ENOMEM;
	h->greeting[0] = d->link->lane;
	h->dialler.dial.is_lane = 1;
	return dial(&d->handover, h, d->peer->key, d->link->address + strlen("tcp://"));
}

/* --- The responder --- */

void gw_handover_listen(struct gw_peers *p, gw_handover_decide *decide, void *ctx)
{
	p->decide = decide;
	p->decide_ctx = ctx;
}

int gw_handover_is_greeting(const uint8_t *bytes, size_t n)
{
	return n == GREETING_BYTES && bytes[0] == MARK;
}

/* Returns NULL if there is no memory, or if the connection has ended. */
static struct gw_handover *hold(struct gw_peers *p, struct gw_inbound_conn *c, const uint8_t *greeting, int is_tunnel)
{
	struct gw_handover *h = create(p, is_tunnel, NULL, NULL);

	if (!h)
		return NULL;
	memcpy(h->greeting, greeting, greeting_bytes(h));
	h->fd = gw_tcp_hold(c->is.fd, c->is.socket);
	if (h->fd >= 0)
		return h;
	gw_handover_cancel(h);
	return NULL;
}

/* Answers a greeting, and returns the handover if it goes on. */
static struct gw_handover *respond(struct gw_handover *h, struct inbox *b, struct gw_inbound_conn *c,
				   const struct gw_handover_answer *answer, size_t answer_bytes)
{
	const uint8_t bytes[ANSWER_BYTES] = {(uint8_t)answer->result, answer->gates};

	if (zmq_send(b->socket, c->id, sizeof c->id, ZMQ_DONTWAIT | ZMQ_SNDMORE) < 0 ||
	    zmq_send(b->socket, bytes, answer_bytes, ZMQ_DONTWAIT) < 0)
		gw_inbound_close(&b->inbound, c);
	gw_pump_touch(&b->frames);
	if (!h || answer->result != GW_HANDOVER_ACCEPTED) {
		c->done_ns = gw_clock_mono_ns();
		gw_handover_cancel(h);
		return NULL;
	}
	h->stage = ACCEPTED;
	h->done = answer->done;
	h->ctx = answer->ctx;
	h->conn = c;
	c->owner = h;
	c->lane = HANDOVER_LANE;
	return h;
}

void gw_handover_greeted(struct inbox *b, struct gw_inbound_conn *c, const uint8_t *greeting)
{
	struct gw_peers *p = b->peers;
	struct gw_handover *h = p->decide ? hold(p, c, greeting, 1) : NULL;
	struct gw_handover_request request = {.gates = greeting[AT_GATES]};
	struct gw_handover_answer answer = {.result = p->decide ? GW_HANDOVER_LATER : GW_HANDOVER_UNWANTED};

	memcpy(request.policy, greeting + AT_POLICY, GW_HANDOVER_POLICY_MAX);
	if (h && p->decide)
		answer = p->decide(p->decide_ctx, c->key, &request, h);
	(void)respond(h, b, c, &answer, ANSWER_BYTES);
}

void gw_handover_accept_lane(struct direct *d, struct inbox *b, struct gw_inbound_conn *c, const uint8_t *greeting)
{
	const struct gw_handover_answer answer = {GW_HANDOVER_ACCEPTED, 0, gw_peers_direct_handed_over, d};
	struct gw_handover *h = b->peers->pool ? hold(b->peers, c, greeting, 0) : NULL;

	if (h)
		d->handover = respond(h, b, c, &answer, 0);
	else
		gw_inbound_close(&b->inbound, c);
}

static void on_mark(void *ctx, uint32_t events)
{
	struct gw_handover *h = ctx;
	uint8_t mark = 0;
	ssize_t n = recv(h->fd, &mark, 1, MSG_DONTWAIT);

	(void)events;
	if (n >= 0 || (errno != EAGAIN && errno != EINTR))
		finish(h, n == 1 && mark == MARK ? GW_HANDOVER_ACCEPTED : GW_HANDOVER_FAILED);
}

void gw_handover_released(struct gw_inbound_conn *c)
{
	struct gw_handover *h = c->owner;

	h->conn = NULL;
	h->stage = RELEASED;
	if (!c->ended || c->kicked || gw_tcp_farewell(h->fd) ||
	    (h->is_tunnel && gw_loop_watch(h->peers->c.loop, h->fd, EPOLLIN, on_mark, h, &h->watch)))
		finish(h, GW_HANDOVER_FAILED);
	else if (!h->is_tunnel)
		finish(h, GW_HANDOVER_ACCEPTED);
}
