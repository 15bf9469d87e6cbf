#include "io/zmq/inbound.h"

#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>

#include "base/hex.h"
#include "base/log.h"
#include "io/zmq/tcp.h"

#define DONE_NS 1000000000ull /* for the answer to leave */

static struct gw_inbound_conn *look_up(struct gw_inbound *in, int fd)
{
	return gw_map_get(&in->conns, &fd, sizeof fd);
}

static void forget_ended(struct gw_inbound *in)
{
	struct gw_guard_conn ended;

	while (gw_guard_ended(in->guard, &ended)) {
		struct gw_inbound_conn *c = gw_map_del(&in->conns, &ended.fd, sizeof ended.fd);

		if (!c)
			continue;
		c->ended = 1;
		in->gone(in->ctx, c);
		free(c);
	}
}

static void on_end(void *ctx, uint32_t events)
{
	(void)events;
	forget_ended(ctx);
}

int gw_inbound_init(struct gw_inbound *in, void *context, enum gw_net_use use, uint64_t seed)
{
	struct gw_guard_config g = {.context = context,
				    .socket = in->socket,
				    .use = use,
				    .max_conns = in->max_conns,
				    .silent_ns = in->silent_ns,
				    .seed = seed};
	int err;

	gw_map_init(&in->conns, seed);
	in->max_undelivered = gw_undelivered_max(gw_net_limits(use));
	err = gw_guard_start(&in->guard, &g);
	return err ? err : gw_loop_watch(in->loop, gw_guard_fd(in->guard), EPOLLIN, on_end, in, &in->watch);
}

void gw_inbound_end(struct gw_inbound *in)
{
	gw_loop_unwatch(in->watch);
	gw_guard_stop(in->guard);
	in->watch = NULL;
	in->guard = NULL;
	gw_map_free(&in->conns, free);
}

void gw_inbound_close(struct gw_inbound *in, struct gw_inbound_conn *c)
{
	(void)in;
	if (!c->kicked)
		(void)gw_tcp_shutdown(c->is.fd, c->is.socket);
	c->kicked = 1;
}

void gw_inbound_kick(struct gw_inbound *in, struct gw_inbound_conn *c, const char *reason)
{
	if (c->kicked)
		return;
	gw_inbound_close(in, c);
	in->kicked++;
	GW_LOG(connection_dropped, "reason", reason, "address", c->is.address, NULL);
	if (in->dropped)
		in->dropped(in->ctx, c, reason);
}

/* Ids that libzmq assigns: a zero byte and a number that rises by one a connection. */
static int assigned_id(zmq_msg_t *id, uint32_t *number)
{
	const uint8_t *p = zmq_msg_data(id);

	if (zmq_msg_size(id) != GW_INBOUND_ID || p[0])
		return 0;
	*number = (uint32_t)p[1] << 24 | (uint32_t)p[2] << 16 | (uint32_t)p[3] << 8 | p[4];
	return 1;
}

/* The first message of a connection: it is known from now on. */
static struct gw_inbound_conn *take(struct gw_inbound *in, int fd)
{
	struct gw_inbound_conn *c = calloc(1, sizeof *c);

	if (!c)
		return NULL;
	if (!gw_guard_take(in->guard, fd, &c->is) && !gw_map_put(&in->conns, &fd, sizeof fd, c, NULL))
		return c;
	free(c);
	return NULL;
}

static int is_id(const struct gw_inbound_conn *c, zmq_msg_t *id)
{
	return zmq_msg_size(id) == sizeof c->id && !memcmp(c->id, zmq_msg_data(id), sizeof c->id);
}

/* The connection that has this descriptor by now, where the message is not of the one known by it. */
static struct gw_inbound_conn *of_another(struct gw_inbound *in, int fd, zmq_msg_t *id, const uint8_t key[GW_NET_KEY])
{
	struct gw_inbound_conn *c;
	uint32_t number;

	/* That one's end and this one's beginning were told before the descriptor could be used again. */
	forget_ended(in);
	c = look_up(in, fd);
	if (!c)
		c = take(in, fd);
	if (!c)
		return NULL; /* it is over already, or was dropped */
	if (!assigned_id(id, &number)) {
		memcpy(c->key, key, sizeof c->key);
		gw_inbound_kick(in, c, "the peer set its own ZeroMQ routing id");
		return NULL;
	}
	/* Older than the one known: the last words of a connection whose descriptor has been used again. The other way
	 * round, last words came first and were taken for the new one's. */
	if (c->named && (int32_t)(number - c->number) < 0)
		return NULL;
	if (c->owner)
		in->gone(in->ctx, c);
	c->owner = NULL;
	c->named = 1;
	c->number = number;
	memcpy(c->key, key, sizeof c->key);
	memcpy(c->id, zmq_msg_data(id), sizeof c->id);
	return c;
}

struct gw_inbound_conn *gw_inbound_of(struct gw_inbound *in, zmq_msg_t *id, zmq_msg_t *payload)
{
	const char *user = zmq_msg_gets(payload, "User-Id");
	int fd = zmq_msg_get(payload, ZMQ_SRCFD);
	uint8_t key[GW_NET_KEY];
	struct gw_inbound_conn *c;

	if (!user || gw_unhex(key, sizeof key, user) || fd < 0)
		return NULL;
	c = look_up(in, fd);
	if (!c || !is_id(c, id))
		c = of_another(in, fd, id, key);
	if (c)
		c->delivered += gw_wire_bytes(zmq_msg_size(payload));
	return c;
}

void gw_inbound_sweep(struct gw_inbound *in, uint64_t now_ns)
{
	const struct gw_map_entry *e;
	size_t at = 0;

	forget_ended(in);
	while ((e = gw_map_next(&in->conns, &at))) {
		struct gw_inbound_conn *c = e->value;
		uint64_t consumed;

		if (c->done_ns && now_ns >= c->done_ns + DONE_NS)
			gw_inbound_close(in, c);
		else if (!c->kicked && !gw_tcp_consumed(c->is.fd, &consumed) && consumed > c->delivered &&
			 consumed - c->delivered >
				 gw_undelivered_allowed(in->max_undelivered, now_ns - c->is.accepted_ns))
			gw_inbound_kick(in, c, "the peer sent an oversized or unterminated message");
	}
}

void gw_inbound_counts(struct gw_inbound *in, size_t *conns, uint64_t *dropped)
{
	gw_guard_counts(in->guard, conns, dropped);
	*dropped += in->kicked;
}
