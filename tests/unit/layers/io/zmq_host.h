/* A host with real sockets, for the tests of peers. */
#ifndef GW_TESTS_UNIT_ZMQ_HOST_H
#define GW_TESTS_UNIT_ZMQ_HOST_H

#include <pthread.h>
#include <sodium.h>

#include "io/zmq/peers.h"
#include "tests/unit/support/unit.h"
#include "zmq_net.h"

/* One host: what its owner heard, last things last. */
struct host {
	struct gw_loop *loop;
	struct gw_net_config keys;
	struct gw_net *net;
	struct gw_peers *peers;
	char at[2][GW_NET_ENDPOINT_MAX];
	unsigned ups, downs, bads, writables, frames, control_at; /* control_at: the number of the first control frame */
	unsigned losses;
	uint8_t from[GW_NET_KEY];
	enum gw_channel channel;
	uint8_t last[64];
	size_t n;
	char why[64];
	int echo;
	_Atomic unsigned intakes;
	pthread_mutex_t *intake_lock; /* which the intake waits for, or NULL */
};

static inline void on_frame(void *ctx, const uint8_t key[GW_NET_KEY], enum gw_channel channel, const uint8_t *p, size_t n)
{
	struct host *h = ctx;

	h->frames++;
	if (channel == GW_CHANNEL_CONTROL && !h->control_at)
		h->control_at = h->frames;
	memcpy(h->from, key, GW_NET_KEY);
	h->channel = channel;
	h->n = n;
	memcpy(h->last, p, n < sizeof h->last ? n : sizeof h->last);
	if (h->echo)
		ck_assert_int_eq(gw_peers_send(h->peers, key, channel, p, n), 0);
}

static inline uint32_t sender_of(void *ctx, const uint8_t key[GW_NET_KEY])
{
	(void)ctx;
	return 1u + key[0];
}

static inline int on_intake(void *ctx, uint32_t sender, const uint8_t *p, size_t n)
{
	struct host *h = ctx;

	(void)p;
	(void)n;
	if (h->intake_lock && !pthread_mutex_lock(h->intake_lock))
		pthread_mutex_unlock(h->intake_lock);
	h->intakes += sender != 0;
	return 1;
}

static inline void on_up(void *ctx, const uint8_t key[GW_NET_KEY])
{
	(void)key;
	((struct host *)ctx)->ups++;
}

static inline void on_down(void *ctx, const uint8_t key[GW_NET_KEY])
{
	(void)key;
	((struct host *)ctx)->downs++;
}

static inline void on_lost(void *ctx, const uint8_t key[GW_NET_KEY])
{
	(void)key;
	((struct host *)ctx)->losses++;
}

static inline void on_writable(void *ctx, const uint8_t key[GW_NET_KEY], enum gw_channel channel)
{
	(void)key;
	(void)channel;
	((struct host *)ctx)->writables++;
}

static inline void on_bad(void *ctx, const uint8_t key[GW_NET_KEY], const char *reason)
{
	struct host *h = ctx;

	h->bads++;
	memcpy(h->from, key, GW_NET_KEY);
	(void)snprintf(h->why, sizeof h->why, "%s", reason);
}

static inline void host_begin_with(struct host *h, struct gw_loop *loop, int listens, unsigned direct_threads)
{
	struct gw_peers_config c = {.frame = on_frame, .up = on_up, .down = on_down, .writable = on_writable, .bad = on_bad};

	memset(h, 0, sizeof *h);
	ck_assert_int_ge(sodium_init(), 0);
	(void)crypto_box_keypair(h->keys.curve_pk, h->keys.curve_sk);
	h->keys.bulk_threads = 1;
	h->loop = loop;
	ck_assert_int_eq(gw_net_new(&h->net, &h->keys, NULL), 0);
	c.net = h->net;
	c.loop = loop;
	c.ctx = h;
	c.lost = on_lost;
	c.intake = on_intake;
	c.sender = sender_of;
	c.seed = 1;
	c.direct_threads = direct_threads;
	for (int i = 0; listens && i < 2; i++)
		c.bind[i] = "127.0.0.1:*";
	ck_assert_int_eq(gw_peers_new(&h->peers, &c, NULL), 0);
	for (int i = 0; listens && i < 2; i++)
		ck_assert_int_eq(gw_peers_bound(h->peers, (enum gw_channel)i, h->at[i]), 0);
}

static inline void host_begin(struct host *h, struct gw_loop *loop, int listens)
{
	host_begin_with(h, loop, listens, 0);
}

static inline void host_end(struct host *h)
{
	gw_peers_free(h->peers);
	gw_net_free(h->net);
}

static inline void link_to(struct host *a, const struct host *b)
{
	ck_assert_int_eq(gw_peers_connect(a->peers, b->keys.curve_pk, b->at[0], b->at[1], NULL), 0);
}

static inline int send_to(struct host *a, const struct host *b, enum gw_channel channel, const char *text)
{
	return gw_peers_send(a->peers, b->keys.curve_pk, channel, text, strlen(text));
}

static inline void turn_for(struct gw_loop *l, unsigned ms)
{
	uint64_t end = gw_clock_mono_ns() + ms * 1000000ull;

	while (gw_clock_mono_ns() < end)
		ck_assert_int_eq(gw_loop_turn(l, 10), 0);
}

static inline int linked(struct host *a, const struct host *b)
{
	return gw_peers_linked(a->peers, b->keys.curve_pk, GW_CHANNEL_CONTROL) &&
	       gw_peers_linked(a->peers, b->keys.curve_pk, GW_CHANNEL_BULK);
}

#endif
