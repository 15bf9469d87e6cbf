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
#include "daemon/tunnel/tunnel_codec.h"
#include "io/zmq/tcp.h"
#include "trust/key.h"
#include "wire/codec.h"

#define READING (EPOLLIN | EPOLLRDHUP)
#define TICK_NS 1000000000ull
#define PACE_NS 2000000ull	/* how often a kernel that has enough to send is asked again */
#define WINDOW_NS 1000000000ull /* A stream's window is what it carries in this time. */

enum {
	SILENT_S_MAX = 20,
	BACKLOG_BYTES = 128 * 1024, /* Streams wait for their turn while so much is not with the kernel yet. */
	BACKLOG_MAX = 64 << 20,	    /* A side that asks and never reads is dropped. */
	READ_BYTES = 4 * (GW_RECORD_HEAD + GW_RECORD_MAX),
	FLUSH_BYTES = 512 * 1024, /* The loop looks at its other work after so much has been compressed. */
	TURN_BYTES = 512 * 1024,  /* Most requests cross in one turn, so the engine can begin them sooner. */
	SLICE_MIN = 8 * 1024,
	WINDOW_MAX = 64 << 20,
	EVENT_MIN = 64, /* Compression would make a shorter write longer. */
	LIMITS_BYTES = 3 * sizeof(uint64_t),
};

struct gw_tunnel_stream {
	struct gw_tunnel *t;
	uint32_t id;
	const struct gw_stream_hooks *hooks;
	void *owner;
	struct gw_gate_bytes *kept;
	struct gw_tunnel_stream *next, **link; /* among those that wait for their turn */
	uint64_t credit, turn_bytes;
	uint64_t window, unconsumed, window_since_ns;	     /* of what it receives */
	struct gw_gate_bytes tail, last_sent, last_received; /* for tunnel_codec.h */
	uint64_t written_to; /* the position in the connection of its last byte so far */
	int is_known;	     /* to the other side */
	int is_past_head, is_corked;
};

struct gw_tunnel {
	struct gw_loop *loop;
	struct gw_tunnel_shared *shared;
	struct gw_tunnel_hooks hooks;
	char host[64];
	int fd;
	struct gw_watch *watch;
	struct gw_timer tick, pace;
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
	size_t unpaced;	      /* bytes of small writes since the last turn; many of them must take turns too */
	size_t open_expanded; /* bytes that the compressed frames of the open record stand for */
	uint8_t *in;
	size_t in_n;
	size_t in_expanded; /* the same of the record that is being read */
	int has_unread;	    /* Whole records may be left in `in`. */

	struct gw_chunk_cache sent_chunks, received_chunks;
	int compresses;
	uint64_t offer, confirmed_offer;  /* of memory for received chunks */
	uint64_t their_offer, seen_offer; /* the other side's newest, and the last that this side has confirmed */
};

/* --- sending --- */

static void seal(struct gw_tunnel *t)
{
	if (t->open_at != SIZE_MAX)
		gw_record_seal(&t->sending, t->out.p + t->open_at, t->out.n - t->open_at - GW_RECORD_HEAD);
	t->open_at = SIZE_MAX;
	t->open_expanded = 0;
}

static void add(struct gw_tunnel *t, const void *p, size_t n)
{
	if (!t->broken && gw_gate_bytes_add(&t->out, p, n))
		t->broken = "out of memory";
}

static void put_frame(struct gw_tunnel *t, enum gw_tunnel_frame_kind kind, uint32_t stream, const void *p, size_t n)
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

/* A tunnel offers an equal share of the memory for received chunks, as far as the others have given it back. It makes
 * one offer at a time, and counts the larger of the old and the new one until the other side has confirmed. Release
 * 0.2.0 would never confirm, so the offer stays 0 until the other side has sent limits too. */
static void say_limits(struct gw_tunnel *t, int is_first)
{
	struct gw_tunnel_shared *all = t->shared;
	const uint64_t budget = all->memory_bytes / 2, index = all->memory_bytes / 4 / all->tunnels;
	const uint64_t offer = !t->compresses || t->offer != t->confirmed_offer
				       ? t->offer
				       : gw_min_u64(budget / all->tunnels, budget - all->cache_bytes + t->offer);
	const uint64_t limit = gw_min_u64(t->their_offer, index * (1 + GW_CHUNK_MIN / GW_CHUNK_OVERHEAD));
	struct gw_wr w;

	if (!is_first && offer == t->offer && limit == t->sent_chunks.limit_bytes && t->seen_offer == t->their_offer)
		return;
	all->cache_bytes += gw_max_u64(offer, t->offer) - t->offer;
	t->offer = offer;
	t->seen_offer = t->their_offer;
	gw_chunk_cache_set_limit(&t->sent_chunks, limit);
	gw_wr_init(&w, LIMITS_BYTES);
	gw_wr_u64(&w, offer);
	gw_wr_u64(&w, t->seen_offer);
	gw_wr_u64(&w, limit);
	if (w.err)
		t->broken = "out of memory";
	put_frame(t, GW_FRAME_LIMITS, 0, w.p, w.n);
	gw_wr_free(&w);
}

static int has_room(const struct gw_tunnel *t)
{
	return !t->broken && gw_gate_bytes_left(&t->out) < BACKLOG_BYTES;
}

static void put_compressed(struct gw_tunnel_stream *s, enum gw_tunnel_frame_kind kind, struct gw_bytes in,
			   int holds_tail)
{
	struct gw_tunnel *t = s->t;
	struct gw_tunnel_codec *codec = t->shared->codec;
	struct gw_bytes frame;
	size_t expanded = in.n;

	if (kind == GW_FRAME_EVENT
		    ? gw_encode_event(codec, &s->last_sent, in, &frame)
		    : gw_encode_chunks(codec, &t->sent_chunks, &s->tail, in, holds_tail, &frame, &expanded))
		t->broken = "out of memory";
	if (t->broken || !expanded)
		return;
	if (t->open_expanded + expanded > GW_TUNNEL_EXPANDED_RECORD_MAX)
		seal(t);
	put_frame(t, kind, s->id, frame.p, frame.n);
	t->open_expanded += expanded;
}

static int is_compressing(const struct gw_tunnel_stream *s)
{
	return s->t->compresses && s->is_past_head;
}

/* Sends the stream's next bytes, of which there are at most GW_TUNNEL_FRAME_MAX unless it is compressing. An HTTP head
 * is never compressed, because its length would then tell how much a prompt has in common with an API key. */
static void put_data(struct gw_tunnel_stream *s, struct gw_bytes in, int is_event, int is_last)
{
	struct gw_tunnel *t = s->t;
	const uint8_t *head_end = s->is_past_head ? NULL : memmem(in.p, in.n, "\r\n\r\n", 4);
	size_t plain = is_compressing(s) ? 0 : in.n;

	if (head_end && t->compresses)
		plain = (size_t)(head_end - in.p) + 4;
	if (is_last && !s->tail.n && in.n - plain < (is_event ? EVENT_MIN : GW_CHUNK_MIN))
		plain = in.n;
	if (plain)
		put_frame(t, s->is_known ? GW_FRAME_DATA : GW_FRAME_OPEN, s->id, in.p, plain);
	if (plain < in.n)
		put_compressed(s, is_event ? GW_FRAME_EVENT : GW_FRAME_CHUNKS,
			       (struct gw_bytes){in.p + plain, in.n - plain}, !is_last || s->is_corked);
	s->is_known = 1;
	s->is_past_head |= head_end != NULL;
	s->credit -= in.n;
	s->written_to = t->sent + gw_gate_bytes_left(&t->out);
	t->shared->stream_bytes += in.n;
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
	s->turn_bytes = 0;
	s->link = s->t->last_turn;
	*s->link = s;
	s->t->last_turn = &s->next;
}

int gw_stream_write(struct gw_tunnel_stream *s, const struct iovec *v, int n)
{
	uint8_t small[GW_TUNNEL_FRAME_MAX];
	size_t bytes = 0, at = 0;
	int err = 0;

	for (int i = 0; i < n; i++)
		bytes += v[i].iov_len;
	if (!gw_gate_bytes_left(s->kept) && !s->tail.n && bytes <= gw_min_u64(s->credit, sizeof small) &&
	    has_room(s->t) && s->t->unpaced < BACKLOG_BYTES) {
		s->t->unpaced += bytes;
		for (int i = 0; i < n; at += v[i++].iov_len)
			if (v[i].iov_len)
				memcpy(small + at, v[i].iov_base, v[i].iov_len);
		put_data(s, (struct gw_bytes){small, bytes}, is_compressing(s) && !s->is_corked, 1);
		return 0;
	}
	for (int i = 0; !err && i < n; i++)
		err = gw_gate_bytes_add(s->kept, v[i].iov_base, v[i].iov_len);
	await_turn(s);
	return err;
}

int gw_stream_give(struct gw_tunnel_stream *s, struct gw_gate_bytes *bytes)
{
	int err = 0;

	if (gw_gate_bytes_left(s->kept)) {
		err = gw_gate_bytes_add(s->kept, bytes->p + bytes->at, gw_gate_bytes_left(bytes));
		gw_gate_bytes_free(bytes);
	} else {
		gw_gate_bytes_free(s->kept);
		*s->kept = *bytes;
		*bytes = (struct gw_gate_bytes){0};
	}
	await_turn(s);
	return err;
}

int gw_stream_is_sending(const struct gw_tunnel_stream *s)
{
	return !s->is_known || gw_gate_bytes_left(s->kept);
}

void gw_stream_cork(struct gw_tunnel_stream *s)
{
	s->is_corked = 1;
}

/* Sends only what the kernel can pass on at once, since a token that comes later cannot overtake it. Returns 1 if any
 * stream has had a turn. */
static int take_turns(struct gw_tunnel *t)
{
	const size_t room = t->turns && has_room(t) ? gw_tcp_send_room(t->fd) : 0;
	size_t taken = 0;

	while (t->turns && has_room(t) && gw_gate_bytes_left(&t->out) < room && taken < FLUSH_BYTES) {
		struct gw_tunnel_stream *s = t->turns;
		const size_t left = gw_gate_bytes_left(s->kept);
		const size_t most = is_compressing(s) ? GW_CODEC_INPUT_MAX : GW_TUNNEL_FRAME_MAX;
		const size_t n = gw_min_u64(gw_min_u64(s->credit, left), gw_min_u64(most, gw_max_u64(room, SLICE_MIN)));

		put_data(s, (struct gw_bytes){s->kept->p + s->kept->at, n}, 0, n == left);
		s->kept->at += n;
		s->turn_bytes += n;
		taken += n;
		if (n == left || !s->credit || s->turn_bytes >= TURN_BYTES)
			leave_turns(s);
		await_turn(s);
		if (n < left)
			continue;
		gw_gate_bytes_free(s->kept);
		if (s->hooks->drained)
			s->hooks->drained(s->owner);
	}
	if (taken)
		t->unpaced = 0;
	if (!taken && t->turns && !t->is_full && gw_timer_set(t->loop, &t->pace, gw_loop_now_ns(t->loop) + PACE_NS))
		t->broken = "out of memory";
	return taken != 0;
}

/* The loop flushes all tunnels whenever it has woken. */
static void on_pace(void *ctx)
{
	(void)ctx;
}

static void send_out(struct gw_tunnel *t)
{
	struct gw_gate_bytes *out = &t->out;
	const size_t before = out->at;

	seal(t);
	if (gw_gate_bytes_send(out, t->fd))
		t->broken = "the connection broke";
	t->sent += out->at - before;
	t->shared->wire_bytes += out->at - before;
	t->is_full = gw_gate_bytes_left(out) != 0;
	if (out->at >= gw_gate_bytes_left(out)) {
		memmove(out->p, out->p + out->at, gw_gate_bytes_left(out));
		out->n -= out->at;
		out->at = 0;
	}
	if (t->is_full && gw_loop_watch_events(t->watch, READING | EPOLLOUT))
		t->broken = "out of memory";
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
	*s = (struct gw_tunnel_stream){.t = t, .id = id, .credit = GW_TUNNEL_WINDOW, .window = GW_TUNNEL_WINDOW};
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

/* The window follows the stream's rate, and not TCP's round trip, which ends at the first relay or proxy. It grows by
 * at most half of the budget that is left, and credit that has been given is never taken back. */
void gw_stream_consumed(struct gw_tunnel_stream *s)
{
	struct gw_tunnel_shared *all = s->t->shared;
	const uint64_t now_ns = gw_loop_now_ns(s->t->loop), unused = s->window - s->unconsumed;
	const uint64_t most = gw_min_u64(s->window + (all->memory_bytes / 4 - all->window_bytes) / 2, WINDOW_MAX);
	uint64_t window;
	uint8_t more[4];

	if (s->unconsumed < s->window / 4)
		return;
	window = gw_min_u64(s->unconsumed * WINDOW_NS / (now_ns - s->window_since_ns + 1), most);
	window = gw_max_u64(window, gw_max_u64(unused, GW_TUNNEL_WINDOW));
	for (size_t i = 0; i < sizeof more; i++)
		more[i] = (uint8_t)((window - unused) >> 8 * i);
	put_frame(s->t, GW_FRAME_WINDOW, s->id, more, sizeof more);
	all->window_bytes += window - s->window;
	s->window = window;
	s->window_since_ns = now_ns;
	s->unconsumed = 0;
}

void gw_stream_close(struct gw_tunnel_stream *s, enum gw_tunnel_frame_kind last, struct gw_bytes reply)
{
	if (last && s->is_corked && s->tail.n)
		put_compressed(s, GW_FRAME_CHUNKS, (struct gw_bytes){0}, 0);
	if (last && s->is_known)
		put_frame(s->t, last, s->id, reply.p, gw_min_u64(reply.n, GW_TUNNEL_FRAME_MAX));
	leave_turns(s);
	(void)gw_map_del(&s->t->streams, &s->id, sizeof s->id);
	s->t->shared->window_bytes -= s->window - GW_TUNNEL_WINDOW;
	gw_gate_bytes_free(&s->tail);
	gw_gate_bytes_free(&s->last_sent);
	gw_gate_bytes_free(&s->last_received);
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
	if (!s->window_since_ns)
		s->window_since_ns = gw_loop_now_ns(s->t->loop);
	s->t->shared->stream_bytes += f->n;
	s->unconsumed += f->n;
	if (s->unconsumed > s->window)
		return "the other side has sent more than a window";
	if (f->n)
		s->hooks->data(s->owner, f->p, f->n);
	return NULL;
}

/* Chunks are decoded even if their stream is NULL, since the other side counts on their being in the cache. */
static const char *take_compressed(struct gw_tunnel *t, struct gw_tunnel_stream *s, const struct gw_tunnel_frame *f)
{
	const struct gw_bytes frame = {f->p, f->n};
	struct gw_tunnel_codec *codec = t->shared->codec;
	struct gw_tunnel_frame data = {0};
	const int err = f->kind == GW_FRAME_EVENT
				? gw_decode_event(codec, &s->last_received, frame, &data.p, &data.n)
				: gw_decode_chunks(codec, &t->received_chunks, frame, &data.p, &data.n);

	if (err)
		return err == GW_ENOMEM ? "out of memory" : "a compressed frame is malformed";
	t->in_expanded += data.n;
	if (t->in_expanded > GW_TUNNEL_EXPANDED_RECORD_MAX)
		return "a record expands to more than 1 MiB";
	return s ? take_data(s, &data) : NULL;
}

static const char *take_limits(struct gw_tunnel *t, const struct gw_tunnel_frame *f)
{
	uint64_t confirmed, limit;
	struct gw_rd r;

	gw_rd_init(&r, f->p, f->n);
	t->their_offer = gw_rd_u64(&r);
	confirmed = gw_rd_u64(&r);
	limit = gw_rd_u64(&r);
	if (r.err || limit > confirmed || (confirmed != t->offer && confirmed != t->confirmed_offer))
		return "the other side wants more memory for chunks than it was offered";
	if (confirmed < t->confirmed_offer)
		t->shared->cache_bytes -= t->confirmed_offer - confirmed;
	t->confirmed_offer = confirmed;
	t->compresses = 1;
	gw_chunk_cache_set_limit(&t->received_chunks, limit);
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
	if (f->kind == GW_FRAME_LIMITS)
		return take_limits(t, f);
	s = find(t, f->stream);
	if (f->kind == GW_FRAME_CHUNKS || (s && f->kind == GW_FRAME_EVENT))
		return take_compressed(t, s, f);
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

	t->in_expanded = 0;
	for (size_t at = 0; !wrong && at < n; at += GW_TUNNEL_FRAME_HEAD + f.n) {
		if (gw_tunnel_frame_read(&f, p + at, n - at))
			return "a frame is malformed";
		wrong = take_frame(t, &f);
		/* Each frame takes effect before the next, as if it had come by itself. */
		t->hooks.settle(t->hooks.thread);
	}
	return wrong;
}

/* A few bytes may stand for very many, so it leaves records for the loop's next turn when it has decoded enough. */
static const char *take_records(struct gw_tunnel *t)
{
	size_t at = 0, expanded = 0, n;
	const char *wrong = NULL;
	int err = 0;

	while (!wrong && expanded < FLUSH_BYTES &&
	       !(err = gw_record_open(&t->receiving, t->in + at, t->in_n - at, &n))) {
		t->silent_s = 0;
		wrong = take_record(t, t->in + at + GW_RECORD_HEAD, n);
		at += GW_RECORD_HEAD + n;
		expanded += t->in_expanded;
	}
	t->has_unread = !err;
	t->in_n -= at;
	memmove(t->in, t->in + at, t->in_n);
	return wrong || !err || err == GW_EAGAIN ? wrong : "a record was altered on its way";
}

static const char *receive(struct gw_tunnel *t)
{
	const ssize_t got = recv(t->fd, t->in + t->in_n, READ_BYTES - t->in_n, 0);

	if (got <= 0)
		return !got				   ? "the other side closed the connection"
		       : errno == EAGAIN || errno == EINTR ? NULL
							   : "the connection broke";
	t->in_n += (size_t)got;
	t->shared->wire_bytes += (size_t)got;
	return take_records(t);
}

int gw_tunnel_flush(struct gw_tunnel *t)
{
	int has_worked = t->has_unread;
	const char *wrong = t->has_unread ? take_records(t) : NULL;

	if (wrong)
		t->broken = wrong;
	say_limits(t, 0);
	has_worked |= take_turns(t);
	if (!t->broken && !t->is_full && gw_gate_bytes_left(&t->out))
		send_out(t);
	if (!t->broken)
		return has_worked;
	gw_tunnel_end(t, t->broken);
	return 1;
}

static void on_socket(void *ctx, uint32_t events)
{
	struct gw_tunnel *t = ctx;
	const struct gw_tunnel_hooks hooks = t->hooks;
	const char *wrong = NULL;

	/* A pool that has given up has failed its requests, so those that are still unread must not be begun. */
	if (hooks.opened && (events & (EPOLLRDHUP | EPOLLHUP)))
		wrong = "the other side closed the connection";
	else if ((events & ~(uint32_t)EPOLLOUT) && !t->has_unread)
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
	gw_timer_stop(t->loop, &t->pace);
	t->shared->tunnels--;
	t->shared->cache_bytes -= gw_max_u64(t->offer, t->confirmed_offer);
	gw_chunk_cache_free(&t->sent_chunks);
	gw_chunk_cache_free(&t->received_chunks);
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
			   gw_stream_is_sending(s) || s->written_to > t->sent ? GW_STREAM_UNSENT : GW_STREAM_LOST,
			   (struct gw_bytes){0});
	}
	t->hooks.lost(t->hooks.ctx);
	release(t);
}

/* Tokens leave at once. Where take_turns() limits what waits in the kernel, the socket must not refuse a write too,
 * since it would not be writable again until a third of its buffer is free. A Unix socket has none of these options. */
static int prepare_socket(int fd)
{
	const int yes = 1, unlimited = INT32_MAX, flags = fcntl(fd, F_GETFL);

	(void)setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &yes, sizeof yes);
	gw_tcp_tune(fd);
	if (gw_tcp_send_room(fd) != SIZE_MAX)
		(void)setsockopt(fd, IPPROTO_TCP, TCP_NOTSENT_LOWAT, &unlimited, sizeof unlimited);
	return flags < 0 || fcntl(fd, F_SETFL, flags | O_NONBLOCK) ? GW_EIO : 0;
}

int gw_tunnel_new(struct gw_tunnel **out, struct gw_loop *loop, struct gw_tunnel_shared *shared,
		  const struct gw_tunnel_end *end, const struct gw_tunnel_hooks *hooks)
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
				.shared = shared,
				.hooks = *hooks,
				.fd = end->fd,
				.tick = {.fire = on_tick, .ctx = t},
				.pace.fire = on_pace,
				.last_turn = &t->turns,
				.open_at = SIZE_MAX,
				.in = malloc(READ_BYTES)};
	(void)snprintf(t->host, sizeof t->host, "%s", end->host);
	gw_record_key_init(&t->sending, end->secret, end->dialled);
	gw_record_key_init(&t->receiving, end->secret, !end->dialled);
	seed = gw_loop_now_ns(loop);
	gw_map_init(&t->streams, seed);
	gw_chunk_cache_init(&t->sent_chunks, seed);
	gw_chunk_cache_init(&t->received_chunks, seed);
	shared->tunnels++;
	say_limits(t, 1);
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
