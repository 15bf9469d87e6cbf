/* Reads from the connections of clients, one request at a time. */
#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>

#include "daemon/front/front.h"
#include "io/os/threads/foreground.h"

enum { BODY_READ_MAX = 512 * 1024 };

static void keep(struct gw_front_client *c, const uint8_t *p, size_t n)
{
	struct gw_front *f = c->front;

	if (!n)
		return;
	if (c->stage == GW_GATE_HEAD && !gw_front_has_budget(f, n, 1)) {
		c->only_head = c->body.done = 0; /* Nobody knows where the next request would begin. */
		gw_front_fail(c, GW_ANSWER_BUDGET, NULL);
	} else if (gw_gate_bytes_add(&c->in, p, n)) {
		gw_front_gone(c);
	} else {
		gw_gate_count(&f->held_bytes, n);
	}
}

/* Returns how many bytes it could take. */
static size_t take(struct gw_front_client *c, const uint8_t *p, size_t n)
{
	size_t at = 0, used;
	enum gw_gate_stage before;

	/* A request may be answered as soon as it is pushed, and the next one may be here already. */
	do {
		do {
			used = c->stage == GW_GATE_LINGER ? n - at : gw_front_request_take(c, p + at, n - at);
			at += used;
		} while (used && at < n);
		before = c->stage;
		gw_front_request_push(c);
	} while (at < n && c->stage == GW_GATE_HEAD && before != GW_GATE_HEAD);
	return c->stage == GW_GATE_GONE || c->stage == GW_GATE_LINGER ? n : at;
}

static void read_some(struct gw_front_client *c)
{
	struct gw_front *f = c->front;
	size_t had = gw_gate_bytes_left(&c->in), used;
	const int is_in_place = c->stage == GW_GATE_HOLD && c->body.kind == GW_BODY_LENGTH && !had && c->held.p;
	const size_t most = c->stage == GW_GATE_HEAD && f->queue_n ? GW_FRONT_PEEK_BYTES : BODY_READ_MAX;
	uint8_t *p = is_in_place ? c->held.p + c->held.n : f->from_client, *fresh = p + had;
	ssize_t n =
		recv(c->fd, fresh, gw_min_u64(is_in_place ? c->held.cap - c->held.n : GW_GATE_READ_MAX - had, most), 0);

	if (n < 0 && (errno == EAGAIN || errno == EINTR))
		return;
	if (n <= 0) {
		gw_front_gone(c);
		return;
	}
	gw_gate_count(&f->rx_bytes, (uint64_t)n);
	gw_foreground_note_request(gw_loop_now_ns(f->loop));
	if (c->stage == GW_GATE_HOLD || c->stage == GW_GATE_PASS)
		c->deadline_ns = gw_loop_now_ns(f->loop) + f->cfg.idle_ns;
	/* A head that comes byte by byte is not read anew for each. */
	if (had && had + (size_t)n < GW_HTTP_HEAD_MAX && !memchr(fresh, '\n', (size_t)n)) {
		keep(c, fresh, (size_t)n);
		return;
	}
	if (had) {
		memcpy(p, c->in.p + c->in.at, had);
		gw_front_drop_in(f, &c->in);
	}
	had += (size_t)n;
	used = take(c, p, had);
	keep(c, p + used, had - used);
}

static void go_on(struct gw_front_client *c)
{
	struct gw_gate_bytes in = c->in;

	/* It is read in place, since a copy for each small request in it would take quadratic time. */
	memset(&c->in, 0, sizeof c->in);
	if (in.p)
		in.at += take(c, in.p + in.at, gw_gate_bytes_left(&in));
	else
		gw_front_request_push(c);
	if (gw_gate_bytes_left(&in))
		c->in = in;
	else
		gw_front_drop_in(c->front, &in);
}

void gw_front_settle(struct gw_front *f)
{
	struct gw_front_client *c;

	do {
		f->backend->act(f);
		if ((c = f->going_on)) {
			f->going_on = c->after;
			if (c->stage == GW_GATE_HEAD)
				go_on(c);
		} else if ((c = gw_front_room_next(f))) {
			go_on(c);
			gw_front_watch(c);
		}
	} while (c);
	gw_front_free_dead(f);
	gw_spare_buffers_trim(&f->spares, gw_front_uncharged_bytes(f), gw_loop_now_ns(f->loop));
}

static void on_client(void *ctx, uint32_t events)
{
	struct gw_front_client *c = ctx;

	if (events & EPOLLOUT)
		gw_front_flush(c);
	if (c->stage == GW_GATE_GONE || !(events & ~(uint32_t)EPOLLOUT))
		;
	else if (gw_front_is_heard(c))
		read_some(c);
	else if (events & (EPOLLRDHUP | EPOLLHUP | EPOLLERR))
		gw_front_gone(c); /* The engine need not compute a reply that nobody waits for. */
	else
		gw_front_watch(c);
	gw_front_settle(c->front);
}

static void enlist(struct gw_front *f, struct gw_front_client *c)
{
	c->front = f;
	c->deadline_ns = gw_loop_now_ns(f->loop) + f->cfg.idle_ns;
	c->next = f->clients;
	c->link = &f->clients;
	if (c->next)
		c->next->link = &c->next;
	f->clients = c;
	gw_gate_count(&f->client_n, 1);
}

int gw_front_client_new(struct gw_front *f, int fd, int is_listed, int is_in_reserve)
{
	struct gw_front_client *c = calloc(1, f->backend->client_bytes);

	if (!c || gw_loop_watch(f->loop, fd, EPOLLIN | EPOLLRDHUP, on_client, c, &c->watch)) {
		free(c);
		return GW_ENOMEM;
	}
	c->fd = fd;
	c->is_listed = is_listed != 0;
	c->is_in_reserve = is_in_reserve != 0;
	enlist(f, c);
	/* Most have sent their request by now. */
	read_some(c);
	return 0;
}

/* --- a pool's requests --- */

/* A pool sends one request on a stream, and none longer than the gate holds, so all of it is taken as it comes. */
static void on_stream_data(void *owner, uint8_t *p, size_t n)
{
	struct gw_front_client *c = owner;
	struct gw_front *f = c->front;
	size_t had = gw_gate_bytes_left(&c->in), used;

	gw_gate_count(&f->rx_bytes, n);
	gw_foreground_note_request(gw_loop_now_ns(f->loop));
	gw_stream_consumed(c->stream);
	if (c->stage > GW_GATE_PASS)
		return;
	if (gw_gate_bytes_left(&c->request) > f->cfg.body_max_bytes + GW_HTTP_HEAD_MAX) {
		gw_front_gone(c);
		return;
	}
	if (had) {
		memcpy(f->from_client + had, p, n);
		p = memcpy(f->from_client, c->in.p + c->in.at, had);
		gw_front_drop_in(f, &c->in);
	}
	used = take(c, p, had + n);
	if (c->stage == GW_GATE_HEAD)
		keep(c, p + used, had + n - used);
}

static void on_stream_drained(void *owner)
{
	gw_front_flush(owner);
}

static void on_stream_ended(void *owner, enum gw_stream_end how, struct gw_bytes reply)
{
	struct gw_front_client *c = owner;

	(void)how;
	(void)reply;
	c->stream = NULL;
	gw_front_gone(c);
}

int gw_front_client_of_stream(struct gw_front *f, struct gw_tunnel_stream *s)
{
	static const struct gw_stream_hooks hooks = {on_stream_data, on_stream_drained, on_stream_ended};
	struct gw_front_client *c = calloc(1, f->backend->client_bytes);

	if (!c)
		return GW_ENOMEM;
	c->fd = -1;
	c->stream = s;
	c->is_of_pool = 1;
	gw_stream_adopt(s, &hooks, c, &c->out);
	enlist(f, c);
	c->deadline_ns = GW_GATE_NEVER; /* Its body may wait for long behind others, and its tunnel is watched. */
	return 0;
}
