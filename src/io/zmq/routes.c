#include "io/zmq/routes.h"

#include <errno.h>
#include <poll.h>
#include <sodium.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>
#include <zmq.h>

#include "base/log.h"
#include "base/num.h"
#include "io/http/connect.h"
#include "io/os/thread.h"
#include "io/zmq/adopt.h"
#include "io/zmq/tcp.h"

enum {
	WAITERS_EACH = 4, /* connections that wait at one relay */
	ATTEMPTS_MAX = 512,
	ANSWER_MS = 5000,
	TICK_MS = 250,
	PAUSE_MAX_MS = 8000,
	RENEW_MS = 240000, /* Proxies and load balancers close connections that are idle for longer. */
};

struct waiter {
	struct gw_routes *routes;
	pthread_t thread;
	int is_started;
	struct gw_relay_address relay; /* under the lock; without an address while it has none */
};

struct gw_routes {
	struct gw_net_config own;
	const char *source;
	atomic_int is_stopping;
	int inlets[GW_SERVICES];
	pthread_mutex_t lock; /* of all below */
	pthread_cond_t attempt_ended;
	unsigned attempts;
	struct gw_relay_address relays[GW_RELAYS_MAX];
	struct waiter waiters[GW_RELAYS_MAX * WAITERS_EACH];
};

struct attempt {
	struct gw_routes *routes;
	struct gw_opening opening;
	int inlet;
	char route[GW_NET_ENDPOINT_MAX];
};

/* --- Blocking steps, on the threads --- */

static int put(int fd, const void *bytes, size_t n)
{
	return send(fd, bytes, n, MSG_NOSIGNAL) == (ssize_t)n ? 0 : GW_ECLOSED;
}

static int get(const struct gw_routes *r, int fd, uint8_t *bytes, size_t n, int ms)
{
	for (struct pollfd p = {.fd = fd, .events = POLLIN}; n && ms > 0 && !atomic_load(&r->is_stopping);) {
		ssize_t got;

		if (poll(&p, 1, TICK_MS) <= 0) {
			ms -= TICK_MS;
			continue;
		}
		got = recv(fd, bytes, n, 0);
		if (got <= 0)
			return GW_ECLOSED;
		bytes += got;
		n -= (size_t)got;
	}
	return n ? GW_ETIMEOUT : 0;
}

static int prove_membership(const struct gw_routes *r, int fd, const struct gw_opening *o, const uint8_t *relay_key)
{
	uint8_t challenge[GW_CHALLENGE_BYTES], proof[GW_PROOF_BYTES];
	int err = get(r, fd, challenge, sizeof challenge, ANSWER_MS);

	if (!err)
		err = gw_opening_prove(proof, o, challenge, r->own.curve_sk, relay_key);
	return err ? err : put(fd, proof, sizeof proof);
}

/* Returns the connection, or -1. `opening` and `relay_key` may be NULL. */
static int open_stream(struct gw_routes *r, const char *address, const struct gw_opening *opening,
		       const uint8_t *relay_key)
{
	struct gw_connect c = {.address = address, .source = r->source, .cancel = &r->is_stopping};
	uint8_t bytes[GW_OPENING_BYTES];
	struct gw_diag why = {""};
	int fd;

	if (gw_connect(&fd, &c, &why)) {
		if (gw_connect_may_use_proxy(address) && !atomic_load(&r->is_stopping))
			GW_LOG(proxy_failed, "address", address, "error", why.text, NULL);
		return -1;
	}
	gw_tcp_keep_alive(fd);
	if (!opening)
		return fd;
	gw_opening_write(bytes, opening);
	if (!put(fd, bytes, sizeof bytes) && (!relay_key || !prove_membership(r, fd, opening, relay_key)))
		return fd;
	(void)close(fd);
	return -1;
}

/* --- Calling --- */

static int call(struct gw_routes *r, const struct gw_opening *opening)
{
	struct gw_relay_address relays[GW_RELAYS_MAX];

	pthread_mutex_lock(&r->lock);
	memcpy(relays, r->relays, sizeof relays);
	pthread_mutex_unlock(&r->lock);
	for (size_t i = 0; i < GW_RELAYS_MAX && relays[i].address[0] && !atomic_load(&r->is_stopping); i++) {
		const int fd = open_stream(r, relays[i].address, opening, relays[i].key);
		uint8_t service;

		if (fd < 0)
			continue;
		if (!get(r, fd, &service, 1, ANSWER_MS))
			return fd;
		(void)close(fd);
	}
	return -1;
}

static void end_attempt(struct gw_routes *r)
{
	pthread_mutex_lock(&r->lock);
	r->attempts--;
	pthread_cond_signal(&r->attempt_ended);
	pthread_mutex_unlock(&r->lock);
}

static void *run_attempt(void *arg)
{
	struct attempt *a = arg;
	struct gw_routes *r = a->routes;
	const int is_shared = a->route[0] == GW_ROUTE_SHARED[0];

	(void)gw_adopt(a->inlet, a->opening.kind == GW_OPENING_CALL
					 ? call(r, &a->opening)
					 : open_stream(r, a->route + is_shared, is_shared ? &a->opening : NULL, NULL));
	(void)close(a->inlet);
	free(a);
	end_attempt(r);
	return NULL;
}

static int start_attempt(struct attempt *a)
{
	struct gw_routes *r = a->routes;
	pthread_t thread;
	int err;

	pthread_mutex_lock(&r->lock);
	err = ++r->attempts > ATTEMPTS_MAX ? GW_ELIMIT : 0;
	pthread_mutex_unlock(&r->lock);
	if (!err)
		err = gw_thread_start(&thread, "gw-dial", run_attempt, a);
	if (err)
		end_attempt(r);
	else
		(void)pthread_detach(thread);
	return err;
}

static int let_libzmq_dial(void *socket, const char *address, const char *source)
{
	char endpoint[2 * GW_NET_ENDPOINT_MAX];
	const int err = gw_net_endpoint_from(endpoint, source, address);

	return !err && zmq_connect(socket, endpoint) ? gw_net_error() : err;
}

int gw_routes_connect(struct gw_routes *r, void *socket, const char *route, enum gw_service service,
		      const uint8_t key[GW_NET_KEY], int *is_adopted)
{
	const int is_relayed = !strcmp(route, GW_ROUTE_RELAYED);
	struct attempt *a;
	int err;

	*is_adopted = is_relayed || route[0] == GW_ROUTE_SHARED[0] || gw_connect_may_use_proxy(route);
	if (!*is_adopted)
		return let_libzmq_dial(socket, route, r->source);
	a = calloc(1, sizeof *a);
	if (!a)
		return GW_ENOMEM;
	a->routes = r;
	a->opening = (struct gw_opening){.kind = is_relayed ? GW_OPENING_CALL : GW_OPENING_DIRECT, .service = service};
	if (is_relayed) {
		memcpy(a->opening.caller, r->own.curve_pk, GW_NET_KEY);
		memcpy(a->opening.callee, key, GW_NET_KEY);
	}
	(void)snprintf(a->route, sizeof a->route, "%s", route);
	err = gw_adopt_open(socket, &a->inlet);
	if (!err && (err = start_attempt(a)))
		(void)close(a->inlet);
	if (err)
		free(a);
	return err;
}

int gw_route_connect_now(void *socket, const char *address, const char *source, const atomic_int *cancel,
			 struct gw_diag *why)
{
	struct gw_connect c = {.address = address, .source = source, .cancel = cancel};
	int fd, inlet, err;

	if (!gw_connect_may_use_proxy(address))
		return let_libzmq_dial(socket, address, source);
	err = gw_adopt_open(socket, &inlet);
	if (err)
		return err;
	err = gw_connect(&fd, &c, why) ? GW_EUNREACH : gw_adopt(inlet, fd);
	(void)close(inlet);
	return err;
}

/* --- Waiting for calls --- */

static int is_same_relay(const struct gw_relay_address *a, const struct gw_relay_address *b)
{
	return !strcmp(a->address, b->address) && !memcmp(a->key, b->key, GW_NET_KEY);
}

/* Whether the waiter goes on with that relay. Otherwise *relay is its new one. */
static int stays(struct waiter *w, struct gw_relay_address *relay)
{
	int is_same;

	pthread_mutex_lock(&w->routes->lock);
	is_same = is_same_relay(relay, &w->relay);
	*relay = w->relay;
	pthread_mutex_unlock(&w->routes->lock);
	return is_same && !atomic_load(&w->routes->is_stopping);
}

/* Returns whether the relay kept the connection for a while, or passed a call on. */
static int wait_for_call(struct waiter *w, struct gw_relay_address *relay)
{
	struct gw_routes *r = w->routes;
	struct gw_opening opening = {.kind = GW_OPENING_WAIT};
	int fd, ms = 0, err = GW_ETIMEOUT;
	const int renew_ms = RENEW_MS - (int)randombytes_uniform(RENEW_MS / 4);
	uint8_t service;

	memcpy(opening.caller, r->own.curve_pk, GW_NET_KEY);
	fd = open_stream(r, relay->address, &opening, relay->key);
	if (fd < 0)
		return 0;
	for (; err == GW_ETIMEOUT && ms < renew_ms && stays(w, relay); ms += TICK_MS)
		err = get(r, fd, &service, 1, TICK_MS);
	if (!err && service < GW_SERVICES && r->inlets[service] >= 0)
		(void)gw_adopt(r->inlets[service], fd);
	else
		(void)close(fd);
	return !err || ms > PAUSE_MAX_MS;
}

static void *run_waiter(void *arg)
{
	struct waiter *w = arg;
	struct gw_relay_address relay = {0};
	int pause_ms = 0;

	while (!atomic_load(&w->routes->is_stopping)) {
		if (!stays(w, &relay) || (relay.address[0] && wait_for_call(w, &relay)))
			pause_ms = 0;
		else
			pause_ms = (int)gw_min_u64((uint64_t)pause_ms * 2 + TICK_MS, PAUSE_MAX_MS);
		for (int ms = 0; ms < pause_ms && stays(w, &relay); ms += TICK_MS)
			(void)poll(NULL, 0, TICK_MS);
	}
	return NULL;
}

static int is_listed(const struct gw_relay_address *relay, const struct gw_relay_address *list, size_t n)
{
	while (n && !is_same_relay(relay, &list[n - 1]))
		n--;
	return n != 0;
}

/* Gives a relay to waiters that have none, until it has enough. Others keep their connections. */
static void assign(struct gw_routes *r, const struct gw_relay_address *relay)
{
	struct waiter *const end = r->waiters + sizeof r->waiters / sizeof r->waiters[0];
	unsigned count = 0;

	for (const struct waiter *w = r->waiters; w < end; w++)
		count += (unsigned)is_same_relay(&w->relay, relay);
	for (struct waiter *w = r->waiters; w < end && count < WAITERS_EACH; w++) {
		if (w->relay.address[0])
			continue;
		w->routes = r;
		w->is_started = w->is_started || !gw_thread_start(&w->thread, "gw-wait", run_waiter, w);
		if (w->is_started)
			w->relay = *relay;
		count++;
	}
}

void gw_routes_set_relays(struct gw_routes *r, const struct gw_relay_address *relays, size_t n,
			  const int inlets[GW_SERVICES])
{
	pthread_mutex_lock(&r->lock);
	memset(r->relays, 0, sizeof r->relays);
	memcpy(r->relays, relays, n * sizeof *relays);
	if (inlets && !r->waiters[0].is_started)
		memcpy(r->inlets, inlets, sizeof r->inlets);
	for (size_t i = 0; i < sizeof r->waiters / sizeof r->waiters[0]; i++)
		if (!inlets || !is_listed(&r->waiters[i].relay, relays, n))
			memset(&r->waiters[i].relay, 0, sizeof r->waiters[i].relay);
	for (size_t i = 0; inlets && i < n; i++)
		assign(r, &relays[i]);
	pthread_mutex_unlock(&r->lock);
}

int gw_routes_new(struct gw_routes **out, const struct gw_net_config *own, const char *source)
{
	struct gw_routes *r = calloc(1, sizeof *r);

	if (!r)
		return GW_ENOMEM;
	r->own = *own;
	r->source = source;
	(void)pthread_mutex_init(&r->lock, NULL);
	(void)pthread_cond_init(&r->attempt_ended, NULL);
	*out = r;
	return 0;
}

void gw_routes_free(struct gw_routes *r)
{
	if (!r)
		return;
	atomic_store(&r->is_stopping, 1);
	for (size_t i = 0; i < sizeof r->waiters / sizeof r->waiters[0]; i++)
		if (r->waiters[i].is_started)
			(void)pthread_join(r->waiters[i].thread, NULL);
	pthread_mutex_lock(&r->lock);
	while (r->attempts)
		pthread_cond_wait(&r->attempt_ended, &r->lock);
	pthread_mutex_unlock(&r->lock);
	(void)pthread_cond_destroy(&r->attempt_ended);
	(void)pthread_mutex_destroy(&r->lock);
	sodium_memzero(r, sizeof *r);
	free(r);
}
