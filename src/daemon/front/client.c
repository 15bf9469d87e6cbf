/* Connections of clients: what comes in its turn, what leaves as fast as it is taken, and how they end. */
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <unistd.h>

#include "daemon/gate/gate_inside.h"

#define LINGER_NS 2000000000ull

static int is_sending(const struct gw_gate_client *c)
{
	return gw_gate_bytes_left(&c->out) != 0;
}

/* Whether its next bytes can be used. */
static int is_heard(const struct gw_gate_client *c)
{
	switch (c->stage) {
	case GW_GATE_HEAD:
	case GW_GATE_HOLD:
	case GW_GATE_LINGER:
		return 1;
	case GW_GATE_PASS:
		return !gw_gate_bytes_left(&c->request);
	default:
		return 0;
	}
}

/* --- what came before its turn, or is not whole: of the same budget as bodies --- */

static void drop_in(struct gw_gate *g, struct gw_gate_bytes *in)
{
	gw_gate_count(&g->held_bytes, -in->n);
	gw_gate_bytes_free(in);
}

static void keep(struct gw_gate_client *c, const uint8_t *p, size_t n)
{
	struct gw_gate *g = c->g;

	if (!n)
		return;
	if (c->stage == GW_GATE_HEAD &&
	    atomic_load_explicit(&g->held_bytes, memory_order_relaxed) + n > g->cfg.body_budget_bytes) {
		c->only_head = c->body.done = 0; /* nobody knows where the next request would begin */
		gw_gate_request_fail(c, GW_ANSWER_BUDGET, NULL);
	} else if (gw_gate_bytes_add(&c->in, p, n)) {
		gw_gate_client_gone(c);
	} else {
		gw_gate_count(&g->held_bytes, n);
	}
}

/* --- ends --- */

static void close_now(struct gw_gate_client *c)
{
	struct gw_gate *g = c->g;

	if (c->stream)
		gw_stream_close(c->stream, GW_FRAME_CLOSE, (struct gw_bytes){0});
	c->stream = NULL;
	gw_loop_unwatch(c->watch);
	if (!c->is_of_pool)
		(void)close(c->fd);
	c->stage = GW_GATE_GONE;
	gw_gate_under_way(c, 0);
	*c->link = c->next;
	if (c->next)
		c->next->link = c->link;
	/* It may stand among those that go on, too: freed after these. */
	c->next = g->dead;
	g->dead = c;
	gw_gate_count(&g->client_n, (uint64_t)-1);
	if (g->deaf && g->listen) {
		g->deaf = 0;
		(void)gw_loop_watch_events(g->listen, EPOLLIN);
	}
}

void gw_gate_client_gone(struct gw_gate_client *c)
{
	if (c->stage == GW_GATE_GONE)
		return;
	if (c->engine)
		gw_gate_engine_release(c->engine, 0);
	gw_gate_request_free(c);
	close_now(c);
}

void gw_gate_client_free(struct gw_gate_client *c)
{
	drop_in(c->g, &c->in);
	gw_gate_bytes_free(&c->out);
	free(c);
}

/* --- waiting --- */

void gw_gate_client_listen(struct gw_gate_client *c)
{
	uint32_t events = EPOLLRDHUP;

	if (c->stage == GW_GATE_GONE || c->is_of_pool)
		return;
	events |= is_heard(c) ? EPOLLIN : 0;
	events |= is_sending(c) ? EPOLLOUT : 0;
	if (gw_loop_watch_events(c->watch, events))
		gw_gate_client_gone(c);
}

/* The reply has left. */
static void next(struct gw_gate_client *c)
{
	uint64_t now_ns = gw_loop_now_ns(c->g->loop);

	gw_gate_under_way(c, 0);
	c->trace_id[0] = 0;
	if (c->is_of_pool || (c->close && c->body.done)) {
		gw_gate_client_gone(c);
		return;
	}
	if (c->close) {
		/* Closing on bytes that nobody read would take the reply back. */
		(void)shutdown(c->fd, SHUT_WR);
		drop_in(c->g, &c->in);
		c->stage = GW_GATE_LINGER;
		c->deadline_ns = now_ns + LINGER_NS;
	} else {
		c->stage = GW_GATE_HEAD;
		c->deadline_ns = now_ns + c->g->cfg.idle_ns;
	}
	if (gw_gate_bytes_left(&c->in)) {
		c->after = c->g->going_on;
		c->g->going_on = c;
	}
	gw_gate_client_listen(c);
}

void gw_gate_client_done(struct gw_gate_client *c)
{
	if (c->stage == GW_GATE_GONE)
		return;
	c->close |= !c->body.done;
	gw_gate_request_free(c);
	c->stage = GW_GATE_FLUSH;
	if (!is_sending(c))
		next(c);
}

void gw_gate_client_cut(struct gw_gate_client *c)
{
	const struct linger reset = {1, 0};

	if (c->stage == GW_GATE_GONE)
		return;
	if (c->to_the_end) {
		(void)setsockopt(c->fd, SOL_SOCKET, SO_LINGER, &reset, sizeof reset);
		gw_gate_client_gone(c);
		return;
	}
	c->close = 1;
	gw_gate_client_done(c);
}

/* --- sending --- */

void gw_gate_client_put(struct gw_gate_client *c, const struct iovec *v, int n)
{
	uint64_t bytes = 0;

	if (c->stage == GW_GATE_GONE)
		return;
	for (int i = 0; i < n; i++)
		bytes += v[i].iov_len;
	if (!bytes)
		return;
	gw_gate_count(&c->g->tx_bytes, bytes);
	if (c->stream ? gw_stream_write(c->stream, v, n) : gw_gate_socket_send(c->fd, &c->out, v, n)) {
		gw_gate_client_gone(c);
	} else if (is_sending(c)) {
		c->deadline_ns = gw_loop_now_ns(c->g->loop) + c->g->cfg.idle_ns;
		gw_gate_client_listen(c);
	}
}

static void flush(struct gw_gate_client *c)
{
	if (!c->stream && gw_gate_bytes_send(&c->out, c->fd)) {
		gw_gate_client_gone(c);
		return;
	}
	c->deadline_ns = gw_loop_now_ns(c->g->loop) + c->g->cfg.idle_ns;
	if (is_sending(c))
		return;
	gw_gate_bytes_free(&c->out);
	if (c->stage == GW_GATE_FLUSH) {
		next(c);
		return;
	}
	if (c->begun)
		c->deadline_ns = GW_GATE_NEVER;
	gw_gate_client_listen(c);
	if (c->engine)
		gw_gate_engine_resume(c->engine);
}

void gw_gate_client_event(struct gw_gate_client *c)
{
	struct gw_wr *w = &c->g->text;
	char size[24];
	struct iovec v[3];

	v[0] = (struct iovec){size, c->chunked ? (size_t)snprintf(size, sizeof size, "%zx\r\n", w->n) : 0};
	v[1] = (struct iovec){w->p, w->n};
	v[2] = (struct iovec){(void *)(uintptr_t)"\r\n", c->chunked ? 2 : 0};
	gw_gate_client_put(c, v, 3);
	(void)gw_gate_text_done(c->g);
}

void gw_gate_client_break(struct gw_gate_client *c, enum gw_answer what, const char *text)
{
	if (c->has_events) {
		gw_answer_event(&c->g->text, what, text);
		gw_gate_client_event(c);
	}
	gw_gate_client_cut(c);
}

/* Whether g->text turns away a pool's request that the engine has not seen, for a reason that another gate may not have. */
static int is_returned(const struct gw_gate_client *c)
{
	const struct gw_wr *w = &c->g->text;

	return c->stream && !c->has_left && !w->err && w->n > strlen("HTTP/1.1 200") &&
	       (w->p[strlen("HTTP/1.1 ")] == '5' || !memcmp(w->p, "HTTP/1.1 409", 12) || !memcmp(w->p, "HTTP/1.1 429", 12));
}

/* The pool hears the gate's state first, so that it does not choose this gate again by an older one. */
static void give_back(struct gw_gate_client *c)
{
	gw_gate_tunnels_tell(c->g);
	gw_stream_close(c->stream, c->is_refused ? GW_FRAME_REFUSAL : GW_FRAME_FAILURE, (struct gw_bytes){c->g->text.p, c->g->text.n});
	c->stream = NULL;
	(void)gw_gate_text_done(c->g);
	gw_gate_client_gone(c);
}

void gw_gate_client_answer(struct gw_gate_client *c)
{
	struct gw_wr *w = &c->g->text;
	const uint8_t *end = w->err ? NULL : memmem(w->p, w->n, "\r\n\r\n", 4);
	struct iovec v = {w->p, w->n};

	if (end && c->only_head)
		v.iov_len = (size_t)(end - w->p) + 4;
	if (is_returned(c)) {
		w->n = v.iov_len;
		give_back(c);
		return;
	}
	if (end)
		gw_gate_client_put(c, &v, 1);
	if (gw_gate_text_done(c->g))
		gw_gate_client_gone(c); /* no memory for a reply */
	else
		gw_gate_client_done(c);
}

/* --- reading --- */

/* Takes what it can; returns how much. */
static size_t take(struct gw_gate_client *c, const uint8_t *p, size_t n)
{
	size_t at = 0, used;
	enum gw_gate_stage before;

	/* A request may be answered as soon as it is pushed, and the next one may be here already. */
	do {
		do {
			used = c->stage == GW_GATE_LINGER ? n - at : gw_gate_request_take(c, p + at, n - at);
			at += used;
		} while (used && at < n);
		before = c->stage;
		gw_gate_request_push(c);
	} while (at < n && c->stage == GW_GATE_HEAD && before != GW_GATE_HEAD);
	return c->stage == GW_GATE_GONE || c->stage == GW_GATE_LINGER ? n : at;
}

static void read_some(struct gw_gate_client *c)
{
	struct gw_gate *g = c->g;
	size_t had = gw_gate_bytes_left(&c->in), used;
	uint8_t *p = g->from_client, *fresh = p + had;
	ssize_t n = recv(c->fd, fresh, sizeof g->from_client - had, 0);

	if (n < 0 && (errno == EAGAIN || errno == EINTR))
		return;
	if (n <= 0) {
		gw_gate_client_gone(c);
		return;
	}
	gw_gate_count(&g->rx_bytes, (uint64_t)n);
	if (c->stage == GW_GATE_HOLD || c->stage == GW_GATE_PASS)
		c->deadline_ns = gw_loop_now_ns(g->loop) + g->cfg.idle_ns;
	/* A head that comes byte by byte is not read anew for each. */
	if (had && had + (size_t)n < GW_HTTP_HEAD_MAX && !memchr(fresh, '\n', (size_t)n)) {
		keep(c, fresh, (size_t)n);
		return;
	}
	if (had) {
		memcpy(p, c->in.p + c->in.at, had);
		drop_in(g, &c->in);
	}
	had += (size_t)n;
	used = take(c, p, had);
	keep(c, p + used, had - used);
}

void gw_gate_client_go_on(struct gw_gate_client *c)
{
	struct gw_gate_bytes in = c->in;

	if (c->stage != GW_GATE_HEAD)
		return;
	/* Where it lies: copying all of it for each small request in it would be a lever. */
	memset(&c->in, 0, sizeof c->in);
	in.at += take(c, in.p + in.at, gw_gate_bytes_left(&in));
	if (gw_gate_bytes_left(&in))
		c->in = in;
	else
		drop_in(c->g, &in);
}

static void on_client(void *ctx, uint32_t events)
{
	struct gw_gate_client *c = ctx;

	if (events & EPOLLOUT)
		flush(c);
	if (c->stage == GW_GATE_GONE || !(events & ~(uint32_t)EPOLLOUT))
		;
	else if (is_heard(c))
		read_some(c);
	else if (events & (EPOLLRDHUP | EPOLLHUP | EPOLLERR))
		gw_gate_client_gone(c); /* who closes does not wait for the reply: the engine need not compute it */
	else
		gw_gate_client_listen(c);
	gw_gate_settle(c->g);
}

static void enlist(struct gw_gate *g, struct gw_gate_client *c)
{
	c->g = g;
	c->slot = GW_GATE_NO_SLOT;
	c->deadline_ns = gw_loop_now_ns(g->loop) + g->cfg.idle_ns;
	c->next = g->clients;
	c->link = &g->clients;
	if (c->next)
		c->next->link = &c->next;
	g->clients = c;
	gw_gate_count(&g->client_n, 1);
}

int gw_gate_client_new(struct gw_gate *g, int fd)
{
	struct gw_gate_client *c = calloc(1, sizeof *c);

	if (!c || gw_loop_watch(g->loop, fd, EPOLLIN | EPOLLRDHUP, on_client, c, &c->watch)) {
		free(c);
		return GW_ENOMEM;
	}
	c->fd = fd;
	enlist(g, c);
	/* Most have sent their request by now. */
	read_some(c);
	return 0;
}

/* --- a pool's requests --- */

/* A pool sends one request on a stream, and none longer than the gate holds, so all of it is taken as it comes. */
static void on_stream_data(void *owner, uint8_t *p, size_t n)
{
	struct gw_gate_client *c = owner;
	struct gw_gate *g = c->g;
	size_t had = gw_gate_bytes_left(&c->in), used;

	gw_gate_count(&g->rx_bytes, n);
	gw_stream_consumed(c->stream);
	if (c->stage > GW_GATE_PASS)
		return;
	if (gw_gate_bytes_left(&c->request) > g->cfg.body_max_bytes + GW_HTTP_HEAD_MAX) {
		gw_gate_client_gone(c);
		return;
	}
	if (had) {
		memcpy(g->from_engine + had, p, n);
		p = memcpy(g->from_engine, c->in.p + c->in.at, had);
		drop_in(g, &c->in);
	}
	used = take(c, p, had + n);
	if (c->stage == GW_GATE_HEAD)
		keep(c, p + used, had + n - used);
}

static void on_stream_drained(void *owner)
{
	flush(owner);
}

static void on_stream_ended(void *owner, enum gw_stream_end how, struct gw_bytes reply)
{
	struct gw_gate_client *c = owner;

	(void)how;
	(void)reply;
	c->stream = NULL;
	gw_gate_client_gone(c);
}

int gw_gate_client_of_stream(struct gw_gate *g, struct gw_tunnel_stream *s)
{
	static const struct gw_stream_hooks hooks = {on_stream_data, on_stream_drained, on_stream_ended};
	struct gw_gate_client *c = calloc(1, sizeof *c);

	if (!c)
		return GW_ENOMEM;
	c->fd = -1;
	c->stream = s;
	c->is_of_pool = 1;
	gw_stream_adopt(s, &hooks, c, &c->out);
	enlist(g, c);
	return 0;
}
