/* Hands what the reader has decoded to the owners. Functions that return text say why the tunnel must end, or NULL. */
#include <poll.h>
#include <string.h>

#include "base/num.h"
#include "daemon/tunnel/tunnel_inside.h"
#include "wire/codec.h"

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

static void take_number(struct gw_tunnel *t, struct gw_tunnel_stream *s, uint8_t kind, uint32_t number)
{
	if (kind == GW_FRAME_WINDOW && s) {
		s->credit += number;
		gw_stream_await_turn(s);
	} else if (kind == GW_FRAME_GATHER && t->hooks.opened) {
		t->gather_ms = (uint32_t)gw_min_u64(number, GW_TUNNEL_GATHER_MS_MAX);
	} else if (kind == GW_FRAME_JOINED) {
		t->shared->events += number;
	} else if (kind == GW_FRAME_SHORTAGE) {
		t->their_shortage = number;
	}
}

/* Frames for a stream that this side has closed are still on their way, and a later release may have other kinds. */
static const char *take_frame(struct gw_tunnel *t, const struct gw_tunnel_frame *f)
{
	struct gw_tunnel_stream *s;

	if (f->kind == GW_FRAME_MESSAGE)
		return take_message(t, f);
	if (f->kind == GW_FRAME_LIMITS)
		return gw_tunnel_take_limits(t, f->p);
	pthread_mutex_lock(&t->lock);
	s = gw_map_get(&t->streams, &f->stream, sizeof f->stream);
	pthread_mutex_unlock(&t->lock);
	if (f->kind == GW_FRAME_OPEN && t->hooks.opened(t->hooks.ctx, s))
		gw_stream_close(s, GW_FRAME_FAILURE, (struct gw_bytes){0});
	if (s && !s->hooks)
		s = NULL;
	if (s && (f->kind == GW_FRAME_OPEN || f->kind == GW_FRAME_DATA))
		return take_data(s, f);
	if (s && f->kind >= GW_FRAME_CLOSE && f->kind <= GW_FRAME_FAILURE)
		gw_stream_end(s,
			      f->kind == GW_FRAME_CLOSE	    ? GW_STREAM_CLOSED
			      : f->kind == GW_FRAME_REFUSAL ? GW_STREAM_REFUSED
							    : GW_STREAM_FAILED,
			      (struct gw_bytes){f->p, f->n});
	else if (f->n == sizeof(uint32_t))
		take_number(t, s, f->kind, gw_le32(f->p));
	return NULL;
}

/* Returns the length of the item's data with all that continue them. */
static size_t copy_joined(uint8_t to[GW_TUNNEL_FRAME_MAX], const uint8_t *items, const struct gw_tunnel_item *item)
{
	for (size_t n = 0;; item = (const struct gw_tunnel_item *)(items + item->next)) {
		memcpy(to + n, item + 1, item->n);
		n += item->n;
		if (!item->next)
			return n;
	}
}

/* Each frame takes effect before the next, as if it had come by itself. Only parts of replies are settled together. */
static const char *take_items(struct gw_tunnel *t, const struct gw_gate_bytes *items)
{
	uint8_t joined[GW_TUNNEL_FRAME_MAX];
	const char *wrong = NULL;
	int was_reply = 0;

	for (size_t at = 0; !wrong && at < items->n;) {
		struct gw_tunnel_item *item = (struct gw_tunnel_item *)(items->p + at);
		struct gw_tunnel_frame f = {item->kind, item->id, (uint8_t *)(item + 1), item->n};
		const int is_reply = !t->hooks.opened && (!f.kind || f.kind == GW_FRAME_DATA);

		if (at && !(was_reply && is_reply))
			t->hooks.settle(t->hooks.thread);
		was_reply = is_reply;
		at += sizeof *item + item->n;
		t->silent_s = 0;
		if (!f.kind)
			continue;
		if (item->next) {
			f.p = joined;
			f.n = copy_joined(joined, items->p, item);
		}
		wrong = take_frame(t, &f);
	}
	t->hooks.settle(t->hooks.thread);
	return wrong;
}

/* The next job runs while the owners take the items of this one. A job is cancelled only when the daemon stops. */
static void finish_job(struct gw_job *job, int is_cancelled)
{
	struct gw_tunnel_reader *r = (struct gw_tunnel_reader *)job;
	struct gw_gate_bytes items = r->items;
	const char *broken = r->broken;
	struct gw_tunnel *t = r->t;

	if (is_cancelled)
		return;
	/* The pool may have given up while a worker was reading its requests. */
	if (t->is_reading && t->hooks.opened && poll(&(struct pollfd){.fd = t->fd, .events = POLLRDHUP}, 1, 0) > 0)
		gw_tunnel_break(t, "the other side closed the connection");
	r->items = (struct gw_gate_bytes){0};
	t->shared->events += r->events;
	t->shares[GW_SHARE_CACHE].active = gw_chunk_cache_active(&r->cache, gw_loop_now_ns(t->loop)) *
					   (r->cache.used_bytes / gw_max_u64(r->cache.count, 1));
	t->is_reading = r->has_more && !broken && !t->broken && !gw_workers_submit(t->shared->workers, job);
	if (!t->broken)
		gw_tunnel_break(t, take_items(t, &items));
	gw_tunnel_break(t, broken);
	gw_gate_bytes_free(&items);
}

/* A large record that has begun is left to a worker. */
void gw_tunnel_receive(struct gw_tunnel *t)
{
	struct gw_tunnel_reader *r = &t->reader;

	r->job = (struct gw_job){.work = gw_tunnel_read, .done = finish_job};
	t->is_reading =
		gw_gate_bytes_left(&r->in) > GW_TUNNEL_SMALL_BYTES && !gw_workers_submit(t->shared->workers, &r->job);
	if (!t->is_reading)
		finish_job(&r->job, gw_tunnel_read(&r->job, GW_TUNNEL_ON_LOOP));
}
