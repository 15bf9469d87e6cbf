#include "daemon/tunnel/tunnel.h"

#include <errno.h>
#include <fcntl.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <unistd.h>

#include "base/log.h"
#include "base/map.h"
#include "base/num.h"
#include "trust/key.h"
#include "wire/codec.h"

#define READING (EPOLLIN | EPOLLRDHUP)
#define TICK_NS 1000000000ull

enum {
	SILENT_S_MAX = 20,
	BACKLOG_BYTES = 128 * 1024, /* Streams wait for their turn while so much is not with the kernel yet. */
	BACKLOG_MAX = 64 << 20,	    /* A side that asks and never reads is dropped. */
	READ_BYTES = 4 * (GW_RECORD_HEAD + GW_RECORD_MAX),
};

struct gw_tunnel_stream {
	struct gw_tunnel *t;
	uint32_t id;
	const struct gw_stream_hooks *hooks;
	void *owner;
	struct gw_gate_bytes *kept;
	struct gw_tunnel_stream *next, **link; /* among those that wait for their turn */
	uint64_t credit, unconsumed;
	uint64_t written_to; /* the position in the connection of its last byte so far */
	int is_known;	     /* to the other side */
};

struct gw_tunnel {
	struct gw_loop *loop;
	struct gw_tunnel_hooks hooks;
	char host[64];
	int fd;
	struct gw_watch *watch;
	struct gw_timer tick;
	unsigned silent_s;
	const char *broken; /* why the next flush ends it */
	struct gw_record_key sending, receiving;

	struct gw_map streams;
	uint32_t last_id;
	struct gw_tunnel_stream *turns, **last_turn;

	struct gw_gate_bytes out; /* sealed records, and then the open one */
	size_t open_at;		  /* where that begins; SIZE_MAX if there is none */
	uint64_t sent;		  /* bytes that the kernel has taken */
	int is_full;
	uint8_t *in;
	size_t in_n;
};

/* --- sending --- */

static void seal(struct gw_tunnel *t)
{
	if (t->open_at != SIZE_MAX)
		gw_record_seal(&t->sending, t->out.p + t->open_at, t->out.n - t->open_at - GW_RECORD_HEAD);
	t->open_at = SIZE_MAX;
}

static void add(struct gw_tunnel *t, const void *p, size_t n)
{
	if (!t->broken && gw_gate_bytes_add(&t->out, p, n))
		t->broken = "out of memory";
}

/* Begins a frame, whose n bytes the caller adds. */
static void begin_frame(struct gw_tunnel *t, enum gw_tunnel_frame_kind kind, uint32_t stream, size_t n)
{
	uint8_t head[GW_RECORD_HEAD] = {0};

	if (gw_gate_bytes_left(&t->out) > BACKLOG_MAX)
		t->broken = "the other side does not read";
	if (t->broken)
		return;
	if (t->open_at != SIZE_MAX && t->out.n - t->open_at + GW_TUNNEL_FRAME_HEAD + n > GW_RECORD_HEAD + GW_RECORD_MAX)
		seal(t);
	if (t->open_at == SIZE_MAX) {
		t->open_at = t->out.n;
		add(t, head, GW_RECORD_HEAD);
	}
	gw_tunnel_frame_head(head, kind, stream, n);
	add(t, head, GW_TUNNEL_FRAME_HEAD);
}

static void put_frame(struct gw_tunnel *t, enum gw_tunnel_frame_kind kind, uint32_t stream, const void *p, size_t n)
{
	begin_frame(t, kind, stream, n);
	add(t, p, n);
}

void gw_tunnel_say(struct gw_tunnel *t, const struct gw_msg *m)
{
	struct gw_wr w;

	gw_wr_init(&w, GW_TUNNEL_FRAME_MAX);
	if (gw_msg_encode(m, &w))
		t->broken = "out of memory";
	put_frame(t, GW_FRAME_MESSAGE, 0, w.p, w.n);
	gw_wr_free(&w);
}

static int has_room(const struct gw_tunnel *t)
{
	return !t->broken && gw_gate_bytes_left(&t->out) < BACKLOG_BYTES;
}

static void begin_data(struct gw_tunnel_stream *s, size_t n)
{
	begin_frame(s->t, s->is_known ? GW_FRAME_DATA : GW_FRAME_OPEN, s->id, n);
	s->is_known = 1;
	s->credit -= n;
	s->written_to = s->t->sent + gw_gate_bytes_left(&s->t->out) + n;
}

static void leave_turns(struct gw_tunnel_stream *s)
{
	if (!s->link)
		return;
	*s->link = s->next;
	*(s->next ? &s->next->link : &s->t->last_turn) = s->link;
	s->link = NULL;
}

static void await_turn(struct gw_tunnel_stream *s)
{
	if (s->link || !s->credit || !gw_gate_bytes_left(s->kept))
		return;
	s->next = NULL;
	s->link = s->t->last_turn;
	*s->link = s;
	s->t->last_turn = &s->next;
}

int gw_stream_write(struct gw_tunnel_stream *s, const struct iovec *v, int n)
{
	size_t bytes = 0;
	int err = 0;

	for (int i = 0; i < n; i++)
		bytes += v[i].iov_len;
	if (!gw_gate_bytes_left(s->kept) && bytes <= gw_min_u64(s->credit, GW_TUNNEL_FRAME_MAX) && has_room(s->t)) {
		begin_data(s, bytes);
		for (int i = 0; i < n; i++)
			add(s->t, v[i].iov_base, v[i].iov_len);
		return 0;
	}
	for (int i = 0; !err && i < n; i++)
		err = gw_gate_bytes_add(s->kept, v[i].iov_base, v[i].iov_len);
	await_turn(s);
	return err;
}

/* Returns 1 if it has called a hook. */
static int take_turns(struct gw_tunnel *t)
{
	int told = 0;

	while (t->turns && has_room(t)) {
		struct gw_tunnel_stream *s = t->turns;
		size_t n = gw_min_u64(gw_min_u64(s->credit, GW_TUNNEL_FRAME_MAX), gw_gate_bytes_left(s->kept));

		leave_turns(s);
		begin_data(s, n);
		add(t, s->kept->p + s->kept->at, n);
		s->kept->at += n;
		await_turn(s);
		if (gw_gate_bytes_left(s->kept))
			continue;
		gw_gate_bytes_free(s->kept);
		told = 1;
		if (s->hooks->drained)
			s->hooks->drained(s->owner);
	}
	return told;
}

static void send_out(struct gw_tunnel *t)
{
	struct gw_gate_bytes *out = &t->out;
	const size_t before = out->at;

	seal(t);
	if (gw_gate_bytes_send(out, t->fd))
		t->broken = "the connection broke";
	t->sent += out->at - before;
	t->is_full = gw_gate_bytes_left(out) != 0;
	if (out->at >= gw_gate_bytes_left(out)) {
		memmove(out->p, out->p + out->at, gw_gate_bytes_left(out));
		out->n -= out->at;
		out->at = 0;
	}
	if (t->is_full && gw_loop_watch_events(t->watch, READING | EPOLLOUT))
		t->broken = "out of memory";
}

int gw_tunnel_flush(struct gw_tunnel *t)
{
	int told = take_turns(t);

	if (!t->broken && !t->is_full && gw_gate_bytes_left(&t->out))
		send_out(t);
	if (!t->broken)
		return told || (t->turns && has_room(t));
	gw_tunnel_end(t, t->broken);
	return 1;
}

/* --- streams --- */

static struct gw_tunnel_stream *find(const struct gw_tunnel *t, uint32_t id)
{
	return gw_map_get(&t->streams, &id, sizeof id);
}

static struct gw_tunnel_stream *make(struct gw_tunnel *t, uint32_t id)
{
	struct gw_tunnel_stream *s = malloc(sizeof *s);

	if (!s)
		return NULL;
	*s = (struct gw_tunnel_stream){.t = t, .id = id, .credit = GW_TUNNEL_WINDOW};
	if (!gw_map_put(&t->streams, &s->id, sizeof s->id, s, NULL))
		return s;
	free(s);
	return NULL;
}

void gw_stream_adopt(struct gw_tunnel_stream *s, const struct gw_stream_hooks *hooks, void *owner,
		     struct gw_gate_bytes *kept)
{
	s->hooks = hooks;
	s->owner = owner;
	s->kept = kept;
}

int gw_stream_open(struct gw_tunnel *t, struct gw_tunnel_stream **out, const struct gw_stream_hooks *hooks, void *owner,
		   struct gw_gate_bytes *kept)
{
	do
		t->last_id++;
	while (find(t, t->last_id));
	*out = make(t, t->last_id);
	if (!*out)
		return GW_ENOMEM;
	gw_stream_adopt(*out, hooks, owner, kept);
	return 0;
}

void gw_stream_consumed(struct gw_tunnel_stream *s)
{
	const uint8_t more[4] = {(uint8_t)s->unconsumed, (uint8_t)(s->unconsumed >> 8), (uint8_t)(s->unconsumed >> 16),
				 0};

	if (s->unconsumed < GW_TUNNEL_WINDOW / 4)
		return;
	put_frame(s->t, GW_FRAME_WINDOW, s->id, more, sizeof more);
	s->unconsumed = 0;
}

void gw_stream_close(struct gw_tunnel_stream *s, enum gw_tunnel_frame_kind last, struct gw_bytes reply)
{
	if (last && s->is_known)
		put_frame(s->t, last, s->id, reply.p, gw_min_u64(reply.n, GW_TUNNEL_FRAME_MAX));
	leave_turns(s);
	(void)gw_map_del(&s->t->streams, &s->id, sizeof s->id);
	free(s);
}

static void end_stream(struct gw_tunnel_stream *s, enum gw_stream_end how, struct gw_bytes reply)
{
	const struct gw_stream_hooks *hooks = s->hooks;
	void *owner = s->owner;

	gw_stream_close(s, 0, reply);
	hooks->ended(owner, how, reply);
}

/* --- receiving: each function returns why the tunnel must end, or NULL --- */

static const char *take_message(struct gw_tunnel *t, const struct gw_tunnel_frame *f)
{
	const char *wrong = NULL;
	struct gw_arena arena;
	struct gw_msg m;
	int err;

	gw_arena_init(&arena, GW_RECORD_MAX);
	err = gw_msg_decode(f->p, f->n, &arena, &m);
	if (!err)
		wrong = t->hooks.message(t->hooks.ctx, &m);
	gw_arena_reset(&arena);
	return err && gw_msg_is_fault(err) ? "a message is malformed" : wrong;
}

static const char *take_data(struct gw_tunnel_stream *s, const struct gw_tunnel_frame *f)
{
	s->unconsumed += f->n;
	if (s->unconsumed > GW_TUNNEL_WINDOW)
		return "the other side has sent more than a window";
	if (f->n)
		s->hooks->data(s->owner, f->p, f->n);
	return NULL;
}

static const char *take_open(struct gw_tunnel *t, const struct gw_tunnel_frame *f)
{
	struct gw_tunnel_stream *s;

	if (!t->hooks.opened || find(t, f->stream))
		return "the other side may not open that stream";
	s = make(t, f->stream);
	if (!s)
		return "out of memory";
	s->is_known = 1;
	if (!t->hooks.opened(t->hooks.ctx, s))
		return take_data(s, f);
	gw_stream_close(s, GW_FRAME_FAILURE, (struct gw_bytes){0});
	return NULL;
}

/* Frames for a stream that this side has closed are still on their way, and a later release may have other kinds. */
static const char *take_frame(struct gw_tunnel *t, const struct gw_tunnel_frame *f)
{
	struct gw_tunnel_stream *s;

	if (f->kind == GW_FRAME_MESSAGE)
		return take_message(t, f);
	if (f->kind == GW_FRAME_OPEN)
		return take_open(t, f);
	s = find(t, f->stream);
	if (s && f->kind == GW_FRAME_DATA)
		return take_data(s, f);
	if (s && f->kind == GW_FRAME_WINDOW && f->n == 4) {
		s->credit += f->p[0] | (uint32_t)f->p[1] << 8 | (uint32_t)f->p[2] << 16 | (uint32_t)f->p[3] << 24;
		await_turn(s);
	} else if (s && f->kind >= GW_FRAME_CLOSE && f->kind <= GW_FRAME_FAILURE) {
		end_stream(s,
			   f->kind == GW_FRAME_CLOSE	 ? GW_STREAM_CLOSED
			   : f->kind == GW_FRAME_REFUSAL ? GW_STREAM_REFUSED
							 : GW_STREAM_FAILED,
			   (struct gw_bytes){f->p, f->n});
	}
	return NULL;
}

static const char *take_record(struct gw_tunnel *t, uint8_t *p, size_t n)
{
	const char *wrong = NULL;
	struct gw_tunnel_frame f;

	for (size_t at = 0; !wrong && at < n; at += GW_TUNNEL_FRAME_HEAD + f.n) {
		if (gw_tunnel_frame_read(&f, p + at, n - at))
			return "a frame is malformed";
		wrong = take_frame(t, &f);
		/* Each frame takes effect before the next, as if it had come by itself. */
		t->hooks.settle(t->hooks.thread);
	}
	return wrong;
}

static const char *receive(struct gw_tunnel *t)
{
	ssize_t got = recv(t->fd, t->in + t->in_n, READ_BYTES - t->in_n, 0);
	const char *wrong = NULL;
	size_t at = 0, n;
	int err = 0;

	if (got <= 0)
		return !got				   ? "the other side closed the connection"
		       : errno == EAGAIN || errno == EINTR ? NULL
							   : "the connection broke";
	t->in_n += (size_t)got;
	while (!wrong && !(err = gw_record_open(&t->receiving, t->in + at, t->in_n - at, &n))) {
		t->silent_s = 0;
		wrong = take_record(t, t->in + at + GW_RECORD_HEAD, n);
		at += GW_RECORD_HEAD + n;
	}
	t->in_n -= at;
	memmove(t->in, t->in + at, t->in_n);
	return wrong || err == GW_EAGAIN ? wrong : "a record was altered on its way";
}

static void on_socket(void *ctx, uint32_t events)
{
	struct gw_tunnel *t = ctx;
	const struct gw_tunnel_hooks hooks = t->hooks;
	const char *wrong = NULL;

	/* A pool that has given up has failed its requests, so those that are still unread must not be begun. */
	if (hooks.opened && (events & (EPOLLRDHUP | EPOLLHUP)))
		wrong = "the other side closed the connection";
	else if (events & ~(uint32_t)EPOLLOUT)
		wrong = receive(t);

	if (!wrong && (events & EPOLLOUT)) {
		t->is_full = 0;
		wrong = gw_loop_watch_events(t->watch, READING) ? "out of memory" : NULL;
	}
	if (wrong)
		gw_tunnel_end(t, wrong);
	hooks.settle(hooks.thread);
}

/* Silence is counted in ticks, so that a process that was itself stopped for a while does not blame the other side. */
static void on_tick(void *ctx)
{
	struct gw_tunnel *t = ctx;
	const struct gw_tunnel_hooks hooks = t->hooks;

	if (t->silent_s >= SILENT_S_MAX || gw_timer_set(t->loop, &t->tick, gw_loop_now_ns(t->loop) + TICK_NS))
		gw_tunnel_end(t, "the other side has fallen silent");
	else
		hooks.tick(hooks.ctx, t->silent_s++);
	hooks.settle(hooks.thread);
}

/* --- life --- */

static void release(struct gw_tunnel *t)
{
	gw_loop_unwatch(t->watch);
	gw_timer_stop(t->loop, &t->tick);
	(void)shutdown(t->fd, SHUT_RDWR);
	(void)close(t->fd);
	gw_map_free(&t->streams, NULL);
	gw_gate_bytes_free(&t->out);
	free(t->in);
	gw_wipe(t, sizeof *t);
	free(t);
}

void gw_tunnel_end(struct gw_tunnel *t, const char *reason)
{
	const struct gw_map_entry *e;

	t->broken = reason;
	GW_LOG(tunnel_down, "host", t->host, "reason", reason, NULL);
	for (size_t at = 0; (e = gw_map_next(&t->streams, &at)); at = 0) {
		struct gw_tunnel_stream *s = e->value;

		end_stream(s,
			   gw_gate_bytes_left(s->kept) || s->written_to > t->sent ? GW_STREAM_UNSENT : GW_STREAM_LOST,
			   (struct gw_bytes){0});
	}
	t->hooks.lost(t->hooks.ctx);
	release(t);
}

/* Tokens leave at once, and little waits in the kernel, where a large reply would be ahead of them. A Unix socket has
 * neither option. */
static int prepare_socket(int fd)
{
	const int yes = 1, unsent = BACKLOG_BYTES, flags = fcntl(fd, F_GETFL);

	(void)setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &yes, sizeof yes);
	(void)setsockopt(fd, IPPROTO_TCP, TCP_NOTSENT_LOWAT, &unsent, sizeof unsent);
	return flags < 0 || fcntl(fd, F_SETFL, flags | O_NONBLOCK) ? GW_EIO : 0;
}

int gw_tunnel_new(struct gw_tunnel **out, struct gw_loop *loop, const struct gw_tunnel_end *end,
		  const struct gw_tunnel_hooks *hooks)
{
	struct gw_tunnel *t = malloc(sizeof *t);
	uint64_t seed;
	int err;

	if (!t) {
		(void)shutdown(end->fd, SHUT_RDWR);
		(void)close(end->fd);
		return GW_ENOMEM;
	}
	*t = (struct gw_tunnel){.loop = loop,
				.hooks = *hooks,
				.fd = end->fd,
				.tick = {.fire = on_tick, .ctx = t},
				.last_turn = &t->turns,
				.open_at = SIZE_MAX,
				.in = malloc(READ_BYTES)};
	(void)snprintf(t->host, sizeof t->host, "%s", end->host);
	gw_record_key_init(&t->sending, end->secret, end->dialled);
	gw_record_key_init(&t->receiving, end->secret, !end->dialled);
	seed = gw_loop_now_ns(loop);
	gw_map_init(&t->streams, seed);
	err = t->in ? prepare_socket(t->fd) : GW_ENOMEM;
	if (!err)
		err = gw_loop_watch(loop, t->fd, READING, on_socket, t, &t->watch);
	if (!err)
		err = gw_timer_set(loop, &t->tick, gw_loop_now_ns(loop) + TICK_NS);
	if (err)
		release(t);
	else
		*out = t;
	return err;
}
