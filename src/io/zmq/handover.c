#include "io/zmq/handover.h"

#include <errno.h>
#include <sodium.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/socket.h>
#include <unistd.h>
#include <zmq.h>

#include "io/zmq/peers_inside.h"
#include "io/zmq/tcp.h"

#define CHECK_NS (500 * MS)
#define DEADLINE_NS (10000 * MS)

enum {
	MARK = 0xc1, /* No frame begins with this byte, since msgpack does not use it. */
	AT_GATES = 1,
	AT_POLICY = 2,
	AT_SECRET = AT_POLICY + GW_HANDOVER_POLICY_MAX,
	GREETING_BYTES = AT_SECRET + GW_HANDOVER_SECRET,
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
	int fd; /* our duplicate of libzmq's descriptor, or -1 */
	uint8_t greeting[GREETING_BYTES];
	uint8_t gates;
	uint64_t began_ns;
	struct gw_timer check;
	gw_handover_done *done;
	void *ctx;

	/* The initiator's */
	void *socket, *monitor;
	struct gw_pump_socket frames, events;

	/* The responder's */
	struct gw_inbound_conn *conn; /* until libzmq releases it */
	struct gw_watch *watch;
};

/* --- Both sides --- */

void gw_handover_cancel(struct gw_handover *h)
{
	if (!h)
		return;
	gw_timer_stop(h->peers->c.loop, &h->check);
	gw_pump_remove(&h->events);
	gw_pump_remove(&h->frames);
	if (h->socket) {
		gw_net_monitor_close(h->socket, h->monitor);
		(void)zmq_close(h->socket);
	}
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
		memcpy(outcome.secret, h->greeting + AT_SECRET, sizeof outcome.secret);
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

static struct gw_handover *create(struct gw_peers *p)
{
	struct gw_handover *h = calloc(1, sizeof *h);

	if (!h)
		return NULL;
	h->peers = p;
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

/* The socket is a ROUTER, so it can send only to a responder that gave TUNNEL_OFFER as its routing id. */
static void greet(struct gw_handover *h)
{
	int events = 0;
	size_t n = sizeof events;

	if (zmq_getsockopt(h->socket, ZMQ_EVENTS, &events, &n) || !(events & ZMQ_POLLOUT))
		return; /* The pipe comes a moment after the event. */
	if (zmq_send(h->socket, TUNNEL_OFFER, strlen(TUNNEL_OFFER), ZMQ_DONTWAIT | ZMQ_SNDMORE) < 0) {
		/* A pipe that is still there has another id. One that has just gone proves nothing. */
		const int unknown = errno == EHOSTUNREACH && !zmq_getsockopt(h->socket, ZMQ_EVENTS, &events, &n) &&
				    events & ZMQ_POLLOUT;

		finish(h, unknown ? GW_HANDOVER_UNWANTED : GW_HANDOVER_FAILED);
	} else if (zmq_send(h->socket, h->greeting, sizeof h->greeting, ZMQ_DONTWAIT) < 0) {
		finish(h, GW_HANDOVER_FAILED);
	} else {
		h->stage = GREETED;
		gw_pump_touch(&h->frames);
		gw_pump_touch(&h->events);
	}
}

static void read_answer(struct gw_handover *h)
{
	uint8_t answer[ANSWER_BYTES];

	if (zmq_recv(h->socket, answer, 0, ZMQ_DONTWAIT) < 0) /* the routing id */
		return;
	if (zmq_recv(h->socket, answer, sizeof answer, ZMQ_DONTWAIT) < ANSWER_BYTES || answer[0] > GW_HANDOVER_LATER) {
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
		(void)zmq_getsockopt(h->socket, ZMQ_EVENTS, &events, &n); /* This clears the descriptor's signal. */
	return 0;
}

static int send_mark(const struct gw_handover *h)
{
	const uint8_t mark = MARK;

	return send(h->fd, &mark, 1, MSG_DONTWAIT | MSG_NOSIGNAL) == 1 ? 0 : GW_ECLOSED;
}

static int on_events(void *ctx)
{
	struct gw_handover *h = ctx;
	char address[GW_NET_ENDPOINT_MAX];
	uint16_t event;
	uint32_t value;

	while (gw_net_monitor_next(h->monitor, &event, &value, address)) {
		if (event == ZMQ_EVENT_CONNECTED && h->fd < 0) {
			/* If the descriptor is another socket's by now, the next event says so, before it is used. */
			h->fd = gw_tcp_hold((int)value, gw_tcp_number((int)value));
		} else if (event == ZMQ_EVENT_HANDSHAKE_SUCCEEDED && h->fd >= 0) {
			h->stage = SHAKEN;
			gw_pump_touch(&h->frames);
		} else {
			const int released = event == ZMQ_EVENT_DISCONNECTED && h->stage == ACCEPTED && !send_mark(h);

			finish(h, released ? GW_HANDOVER_ACCEPTED : GW_HANDOVER_FAILED);
			break;
		}
	}
	return 0;
}

static int open_socket(struct gw_handover *h, const uint8_t key[GW_NET_KEY], const char *address)
{
	const int events = ZMQ_EVENT_CONNECTED | ZMQ_EVENT_CONNECT_RETRIED | ZMQ_EVENT_DISCONNECTED |
			   ZMQ_EVENT_HANDSHAKE_SUCCEEDED | ZMQ_EVENT_HANDSHAKE_FAILED_AUTH |
			   ZMQ_EVENT_HANDSHAKE_FAILED_PROTOCOL;
	struct gw_peers *p = h->peers;
	char endpoint[2 * GW_NET_ENDPOINT_MAX];
	int err = gw_net_endpoint_from(endpoint, p->c.source, address);

	if (!err)
		err = gw_net_socket(p->c.net, GW_NET_TUNNEL_OUT, key, &h->socket, NULL);
	if (!err)
		err = gw_net_monitor(gw_net_context(p->c.net, GW_NET_TUNNEL_OUT), h->socket, events, &h->monitor);
	if (!err)
		err = gw_pump_add(&p->pump, &h->frames, h->socket, on_frames, h);
	if (!err)
		err = gw_pump_add(&p->pump, &h->events, h->monitor, on_events, h);
	if (!err && zmq_connect(h->socket, endpoint))
		err = gw_net_error();
	return err;
}

int gw_handover_dial(struct gw_handover **out, struct gw_peers *p, const uint8_t key[GW_NET_KEY], const char *address,
		     const struct gw_handover_request *request, gw_handover_done *done, void *ctx)
{
	struct gw_handover *h = create(p);
	int err;

	if (!h)
		return GW_ENOMEM;
	h->done = done;
	h->ctx = ctx;
	h->greeting[0] = MARK;
	h->greeting[AT_GATES] = request->gates;
	memcpy(h->greeting + AT_POLICY, request->policy, strnlen(request->policy, GW_HANDOVER_POLICY_MAX));
	randombytes_buf(h->greeting + AT_SECRET, GW_HANDOVER_SECRET);
	err = open_socket(h, key, address);
	if (err) {
		gw_handover_cancel(h);
		return err;
	}
	*out = h;
	return 0;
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

static struct gw_handover_answer decide(struct gw_peers *p, struct gw_inbound_conn *c, const uint8_t *greeting)
{
	struct gw_handover_request request = {.gates = greeting[AT_GATES]};
	struct gw_handover_answer answer = {.result = GW_HANDOVER_LATER};
	struct gw_handover *h;

	if (!p->decide)
		return (struct gw_handover_answer){.result = GW_HANDOVER_UNWANTED};
	h = create(p);
	if (!h)
		return answer;
	memcpy(request.policy, greeting + AT_POLICY, GW_HANDOVER_POLICY_MAX);
	h->fd = gw_tcp_hold(c->is.fd, c->is.socket);
	if (h->fd >= 0)
		answer = p->decide(p->decide_ctx, c->key, &request, h);
	if (answer.result != GW_HANDOVER_ACCEPTED) {
		gw_handover_cancel(h);
		return answer;
	}
	memcpy(h->greeting, greeting, sizeof h->greeting);
	h->stage = ACCEPTED;
	h->done = answer.done;
	h->ctx = answer.ctx;
	h->conn = c;
	c->owner = h;
	c->lane = TUNNEL_LANE;
	return answer;
}

void gw_handover_greeted(struct inbox *b, struct gw_inbound_conn *c, const uint8_t *greeting)
{
	const struct gw_handover_answer answer = decide(b->peers, c, greeting);
	const uint8_t bytes[ANSWER_BYTES] = {(uint8_t)answer.result, answer.gates};

	if (answer.result != GW_HANDOVER_ACCEPTED)
		c->done_ns = gw_loop_now_ns(b->peers->c.loop);
	if (zmq_send(b->socket, c->id, sizeof c->id, ZMQ_DONTWAIT | ZMQ_SNDMORE) < 0 ||
	    zmq_send(b->socket, bytes, sizeof bytes, ZMQ_DONTWAIT) < 0)
		gw_inbound_close(&b->inbound, c);
	gw_pump_touch(&b->frames);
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
	    gw_loop_watch(h->peers->c.loop, h->fd, EPOLLIN, on_mark, h, &h->watch))
		finish(h, GW_HANDOVER_FAILED);
}
