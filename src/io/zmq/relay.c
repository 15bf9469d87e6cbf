#include "io/zmq/relay.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/queue.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/map.h"
#include "io/zmq/tcp.h"

#define CALL_NS 3000000000ull
#define RETRY_NS 2000000ull

enum { WAITING_MAX = 16, COPY_BYTES = 256 << 10 };

/* One connection. It is unpaired, and then in its callee's `unpaired`, or has a partner. */
struct end {
	struct gw_relay *relay;
	struct member *owner, *callee;
	struct gw_opening opening;
	int fd;
	struct gw_watch *watch;
	struct gw_timer retry;
	uint32_t events;
	uint64_t began_ns;
	struct end *partner;
	int is_full, is_read; /* It takes no more bytes for now. All its bytes have been read. */
	TAILQ_ENTRY(end) all, unpaired;
};

struct member {
	uint8_t key[GW_NET_KEY];
	unsigned ends, waiting;	    /* those that it opened */
	TAILQ_HEAD(, end) unpaired; /* oldest first: either its own that wait, or calls to it */
};

struct gw_relay {
	struct gw_loop *loop;
	struct gw_net *net;
	struct gw_relay_counts *counts;
	struct gw_map members;
	TAILQ_HEAD(, end) all;
	uint8_t bytes[COPY_BYTES];
};

static struct member *member_of(struct gw_relay *r, const uint8_t key[GW_NET_KEY])
{
	struct member *m = gw_map_get(&r->members, key, GW_NET_KEY);

	if (m || !gw_net_admitted(r->net, key) || !(m = calloc(1, sizeof *m)))
		return m;
	memcpy(m->key, key, GW_NET_KEY);
	TAILQ_INIT(&m->unpaired);
	if (!gw_map_put(&r->members, m->key, GW_NET_KEY, m, NULL))
		return m;
	free(m);
	return NULL;
}

static void forget_if_idle(struct gw_relay *r, struct member *m)
{
	if (m && !m->ends && TAILQ_EMPTY(&m->unpaired))
		free(gw_map_del(&r->members, m->key, GW_NET_KEY));
}

static void leave_queue(struct end *e)
{
	struct member *callee = e->callee;

	if (!callee)
		return;
	TAILQ_REMOVE(&callee->unpaired, e, unpaired);
	callee->waiting -= e->opening.kind == GW_OPENING_WAIT;
	e->callee = NULL;
	forget_if_idle(e->relay, callee);
}

static void close_one(struct end *e)
{
	leave_queue(e);
	TAILQ_REMOVE(&e->relay->all, e, all);
	gw_loop_unwatch(e->watch);
	gw_timer_stop(e->relay->loop, &e->retry);
	(void)close(e->fd);
	e->owner->ends--;
	forget_if_idle(e->relay, e->owner);
	free(e);
}

static void close_both(struct end *e)
{
	if (e->partner)
		close_one(e->partner);
	close_one(e);
}

/* Only what the other socket has taken is consumed. Linux calls a socket writable only while a third of its buffer is
 * free, which would make this hop slower than the one before. A socket that has taken some is therefore tried again. */
static int copy(struct end *from, struct end *to)
{
	uint8_t *bytes = from->relay->bytes;
	const ssize_t n = recv(from->fd, bytes, COPY_BYTES, MSG_PEEK);
	ssize_t sent;

	if (n < 0)
		return errno == EAGAIN ? 0 : GW_ECLOSED;
	if (!n) {
		from->is_read = 1;
		return to->is_read || shutdown(to->fd, SHUT_WR) ? GW_ECLOSED : 0;
	}
	sent = send(to->fd, bytes, (size_t)n, MSG_NOSIGNAL);
	to->is_full = sent < n;
	if (sent < 0)
		return errno == EAGAIN ? 0 : GW_ECLOSED;
	if (to->is_full)
		(void)gw_timer_set(to->relay->loop, &to->retry, gw_loop_now_ns(to->relay->loop) + RETRY_NS);
	from->relay->counts->carried_bytes += (uint64_t)sent;
	return recv(from->fd, bytes, (size_t)sent, MSG_TRUNC) == sent ? 0 : GW_ECLOSED;
}

static int watch_for_work(struct end *e)
{
	const uint32_t events = (e->is_read || e->partner->is_full ? 0u : EPOLLIN) | (e->is_full ? EPOLLOUT : 0u);

	if (events == e->events)
		return 0;
	e->events = events;
	return gw_loop_watch_events(e->watch, events);
}

/* An unpaired connection has nothing to say, so any event ends it. A hang-up with bytes left is read to its end, unless
 * the partner is full, since the loop would report it without pause. */
static void on_ready(void *ctx, uint32_t events)
{
	struct end *e = ctx;
	int err = !e->partner || (events & EPOLLERR) || (events & (EPOLLHUP | EPOLLIN)) == EPOLLHUP;

	if (events & EPOLLOUT)
		e->is_full = 0;
	if (!err && (events & EPOLLIN))
		err = copy(e, e->partner);
	if (err || watch_for_work(e) || watch_for_work(e->partner))
		close_both(e);
}

static void on_retry(void *ctx)
{
	on_ready(ctx, EPOLLOUT);
}

static void pair(struct end *a, struct end *b)
{
	const uint8_t service = (uint8_t)(a->opening.kind == GW_OPENING_CALL ? a : b)->opening.service;

	leave_queue(b);
	a->partner = b;
	b->partner = a;
	gw_tcp_tune(a->fd);
	gw_tcp_tune(b->fd);
	if (send(a->fd, &service, 1, MSG_NOSIGNAL) != 1 || send(b->fd, &service, 1, MSG_NOSIGNAL) != 1)
		close_both(a);
}

static void pair_or_queue(struct end *e, struct member *callee)
{
	struct end *oldest = TAILQ_FIRST(&callee->unpaired);

	if (oldest && oldest->opening.kind != e->opening.kind) {
		/* Behind a proxy, older waiting connections may be those of a process that has ended. */
		while (e->opening.kind == GW_OPENING_CALL && TAILQ_NEXT(oldest, unpaired))
			oldest = TAILQ_NEXT(oldest, unpaired);
		pair(e, oldest);
		return;
	}
	e->callee = callee;
	TAILQ_INSERT_TAIL(&callee->unpaired, e, unpaired);
	callee->waiting += e->opening.kind == GW_OPENING_WAIT;
	if (oldest && callee->waiting > WAITING_MAX)
		close_one(oldest);
}

/* A quarter of all descriptors is left to the rest of the daemon, so that hosts can still join and ask for its health.
 * A new descriptor has the lowest number that is free. */
static int has_room(const struct gw_relay *r, const struct member *owner, int fd)
{
	struct rlimit l;

	if (!getrlimit(RLIMIT_NOFILE, &l) && (rlim_t)fd >= l.rlim_cur - l.rlim_cur / 4)
		r->counts->out_of_files_ns = gw_loop_now_ns(r->loop);
	else if (owner->ends >= GW_RELAY_ENDS_EACH_MAX)
		r->counts->member_full_ns = gw_loop_now_ns(r->loop);
	else
		return 1;
	return 0;
}

void gw_relay_take(struct gw_relay *r, int fd, const struct gw_opening *opening)
{
	struct member *owner = member_of(r, opening->caller), *callee;
	struct end *e = owner && has_room(r, owner, fd) ? calloc(1, sizeof *e) : NULL;

	if (!e) {
		(void)close(fd);
		forget_if_idle(r, owner);
		return;
	}
	*e = (struct end){.relay = r, .owner = owner, .opening = *opening, .fd = fd, .events = EPOLLIN};
	e->retry = (struct gw_timer){.fire = on_retry, .ctx = e};
	e->began_ns = gw_loop_now_ns(r->loop);
	owner->ends++;
	TAILQ_INSERT_TAIL(&r->all, e, all);
	gw_tcp_keep_alive(fd);
	if (gw_loop_watch(r->loop, fd, EPOLLIN, on_ready, e, &e->watch) ||
	    !(callee = opening->kind == GW_OPENING_CALL ? member_of(r, opening->callee) : owner))
		close_one(e);
	else
		pair_or_queue(e, callee);
}

/* The loop reports each connection that is shut down here, which then ends with its partner. */
void gw_relay_sweep(struct gw_relay *r)
{
	for (const struct end *e = TAILQ_FIRST(&r->all); e; e = TAILQ_NEXT(e, all))
		if (!gw_net_admitted(r->net, e->owner->key) || (!e->partner && e->opening.kind == GW_OPENING_CALL &&
								gw_loop_now_ns(r->loop) - e->began_ns > CALL_NS))
			(void)shutdown(e->fd, SHUT_RDWR);
}

int gw_relay_new(struct gw_relay **out, struct gw_loop *loop, struct gw_net *net, struct gw_relay_counts *counts,
		 uint64_t seed)
{
	struct gw_relay *r = calloc(1, sizeof *r);

	if (!r)
		return GW_ENOMEM;
	r->loop = loop;
	r->net = net;
	r->counts = counts;
	gw_map_init(&r->members, seed);
	TAILQ_INIT(&r->all);
	*out = r;
	return 0;
}

void gw_relay_free(struct gw_relay *r)
{
	struct end *next;

	if (!r)
		return;
	for (struct end *e = TAILQ_FIRST(&r->all); e; e = next) {
		next = TAILQ_NEXT(e, all);
		close_one(e);
	}
	gw_map_free(&r->members, free);
	free(r);
}
