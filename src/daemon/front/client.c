/* Connections of clients: what leaves as fast as it is taken, and how they end. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <unistd.h>

#include "base/log.h"
#include "daemon/front/front.h"
#include "io/os/threads/foreground.h"

#define LINGER_NS 2000000000ull

static int is_sending(const struct gw_front_client *c)
{
	return gw_gate_bytes_left(&c->out) != 0;
}

/* Whether its next bytes can be used. */
int gw_front_is_heard(const struct gw_front_client *c)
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

void gw_front_drop_in(struct gw_front *f, struct gw_gate_bytes *in)
{
	gw_gate_count(&f->held_bytes, -in->n);
	gw_gate_bytes_free(in);
}

/* --- ends --- */

void gw_front_sent(struct gw_front_client *c)
{
	gw_gate_bytes_free(&c->request);
	gw_gate_count(&c->front->held_bytes, -c->held_bytes);
	c->held_bytes = 0;
}

static void end_request(struct gw_front_client *c)
{
	c->can_abort = 0;
	gw_front_room_leave(c);
	c->front->backend->end(c);
	gw_front_charge(c, c->waits_for_room ? c->out.n : 0);
	gw_wr_free(&c->held);
	gw_front_sent(c);
}

static void close_now(struct gw_front_client *c)
{
	struct gw_front *f = c->front;

	if (c->stream)
		gw_stream_close(c->stream, GW_FRAME_CLOSE, (struct gw_bytes){0});
	c->stream = NULL;
	gw_loop_unwatch(c->watch);
	if (!c->is_of_pool)
		(void)close(c->fd);
	c->stage = GW_GATE_GONE;
	gw_front_charge(c, 0);
	gw_front_under_way(c, 0);
	*c->link = c->next;
	if (c->next)
		c->next->link = c->link;
	/* It may stand among those that go on, too: freed after these. */
	c->next = f->dead;
	f->dead = c;
	gw_gate_count(&f->client_n, (uint64_t)-1);
	if (f->deaf && f->listen) {
		f->deaf = 0;
		(void)gw_loop_watch_events(f->listen, EPOLLIN);
	}
}

void gw_front_gone(struct gw_front_client *c)
{
	if (c->stage == GW_GATE_GONE)
		return;
	end_request(c);
	close_now(c);
}

void gw_front_free_dead(struct gw_front *f)
{
	for (struct gw_front_client *c; (c = f->dead);) {
		f->dead = c->next;
		gw_front_drop_in(f, &c->in);
		gw_gate_bytes_free(&c->out);
		free(c);
	}
}

/* --- waiting --- */

void gw_front_watch(struct gw_front_client *c)
{
	uint32_t events = EPOLLRDHUP;

	if (c->stage == GW_GATE_GONE || c->is_of_pool)
		return;
	events |= gw_front_is_heard(c) ? EPOLLIN : 0;
	events |= is_sending(c) ? EPOLLOUT : 0;
	if (gw_loop_watch_events(c->watch, events))
		gw_front_gone(c);
}

/* The reply has left. */
static void next(struct gw_front_client *c)
{
	uint64_t now_ns = gw_loop_now_ns(c->front->loop);

	gw_front_under_way(c, 0);
	gw_front_charge(c, 0);
	c->trace_id[0] = 0;
	if (c->is_of_pool || (c->close && c->body.done)) {
		gw_front_gone(c);
		return;
	}
	if (c->close) {
		/* Closing on bytes that nobody read would take the reply back. */
		(void)shutdown(c->fd, SHUT_WR);
		gw_front_drop_in(c->front, &c->in);
		c->stage = GW_GATE_LINGER;
		c->deadline_ns = now_ns + LINGER_NS;
	} else {
		c->stage = GW_GATE_HEAD;
		c->deadline_ns = now_ns + c->front->cfg.idle_ns;
	}
	if (gw_gate_bytes_left(&c->in)) {
		c->after = c->front->going_on;
		c->front->going_on = c;
	}
	gw_front_watch(c);
}

void gw_front_done(struct gw_front_client *c)
{
	if (c->stage == GW_GATE_GONE)
		return;
	c->close |= !c->body.done;
	end_request(c);
	c->stage = GW_GATE_FLUSH;
	if (!is_sending(c))
		next(c);
}

void gw_front_cut(struct gw_front_client *c)
{
	const struct linger reset = {1, 0};

	if (c->stage == GW_GATE_GONE)
		return;
	if (c->to_the_end) {
		(void)setsockopt(c->fd, SOL_SOCKET, SO_LINGER, &reset, sizeof reset);
		gw_front_gone(c);
		return;
	}
	c->close = 1;
	gw_front_done(c);
}

/* --- sending --- */

/* How long a pool's client may take to read is for the pool's setting to say. */
static void restart_deadline(struct gw_front_client *c)
{
	c->deadline_ns = c->is_of_pool && is_sending(c) ? GW_GATE_NEVER : gw_loop_now_ns(c->front->loop) + c->front->cfg.idle_ns;
}

void gw_front_put(struct gw_front_client *c, const struct iovec *v, int n)
{
	uint64_t bytes = 0;

	if (c->stage == GW_GATE_GONE)
		return;
	for (int i = 0; i < n; i++)
		bytes += v[i].iov_len;
	if (!bytes)
		return;
	gw_gate_count(&c->front->tx_bytes, bytes);
	gw_foreground_note_request(gw_loop_now_ns(c->front->loop));
	if (c->stream ? gw_stream_write(c->stream, v, n) : gw_gate_socket_send(c->fd, &c->out, v, n)) {
		gw_front_gone(c);
	} else if (is_sending(c)) {
		restart_deadline(c);
		gw_front_watch(c);
	}
}

void gw_front_flush(struct gw_front_client *c)
{
	if (!c->stream && gw_gate_bytes_send(&c->out, c->fd)) {
		gw_front_gone(c);
		return;
	}
	restart_deadline(c);
	if (is_sending(c))
		return;
	gw_spare_buffers_put(&c->front->spares, &c->out, gw_loop_now_ns(c->front->loop));
	if (c->stage == GW_GATE_FLUSH) {
		next(c);
		return;
	}
	if (c->begun)
		c->deadline_ns = GW_GATE_NEVER;
	gw_front_watch(c);
	c->front->backend->resume(c);
}

void gw_front_event(struct gw_front_client *c)
{
	struct gw_wr *w = &c->front->text;
	char size[24];
	struct iovec v[3];

	v[0] = (struct iovec){size, c->chunked ? (size_t)snprintf(size, sizeof size, "%zx\r\n", w->n) : 0};
	v[1] = (struct iovec){w->p, w->n};
	v[2] = (struct iovec){(void *)(uintptr_t)"\r\n", c->chunked ? 2 : 0};
	gw_front_put(c, v, 3);
	(void)gw_front_text_done(c->front);
}

void gw_front_break(struct gw_front_client *c, enum gw_answer what, const char *text)
{
	if (c->has_events) {
		gw_answer_event(&c->front->text, what, text);
		gw_front_event(c);
	}
	gw_front_cut(c);
}

void gw_front_answer(struct gw_front_client *c)
{
	struct gw_wr *w = &c->front->text;
	const uint8_t *end = w->err ? NULL : memmem(w->p, w->n, "\r\n\r\n", 4);
	struct iovec v = {w->p, w->n};

	if (end && c->only_head)
		v.iov_len = (size_t)(end - w->p) + 4;
	w->n = v.iov_len;
	if (c->front->backend->diverts && c->front->backend->diverts(c))
		return;
	if (end)
		gw_front_put(c, &v, 1);
	if (gw_front_text_done(c->front))
		gw_front_gone(c); /* no memory for a reply */
	else
		gw_front_done(c);
}

void gw_front_log(const struct gw_front_client *c, const char *text)
{
	const char *trace_id = c->trace_id[0] ? c->trace_id : NULL;

	if (c->under_way)
		GW_LOG(request_failed, "gate", c->front->address, "trace_id", trace_id, "reason", text, NULL);
	else
		GW_LOG(request_refused, "gate", c->front->address, "trace_id", trace_id, "reason", text, NULL);
}

void gw_front_fail(struct gw_front_client *c, enum gw_answer what, const char *why)
{
	c->close |= !c->body.done;
	gw_front_log(c, gw_answer_write(&c->front->text, what, why && *why ? why : NULL, c->close));
	gw_front_answer(c);
}
