/* What the writer sends next: all small frames, and then the turns of streams that have more to send. */
#include <endian.h>
#include <stdlib.h>

#include "base/num.h"
#include "daemon/tunnel/tunnel_inside.h"
#include "io/zmq/tcp.h"

#define PACE_NS 2000000ull /* how often a kernel that has enough to send is asked again */

enum {
	QUEUE_MAX = 64 << 20,	 /* A side that asks and never reads is dropped. */
	TURN_BYTES = 512 * 1024, /* Most requests cross in one turn, so the engine can begin them sooner. */
	ROOM_MAX = 192 * 1024,
};

void gw_tunnel_queue(struct gw_tunnel *t, struct gw_tunnel_item item, const void *p)
{
	if (t->items.n + t->backlog > QUEUE_MAX)
		gw_tunnel_break(t, "the other side does not read");
	if (!t->broken && (gw_gate_bytes_add(&t->items, &item, sizeof item) || gw_gate_bytes_add(&t->items, p, item.n)))
		t->broken = "out of memory";
	gw_tunnel_set_due(t);
}

void gw_tunnel_queue_number(struct gw_tunnel *t, uint8_t kind, uint32_t id, uint32_t number)
{
	number = htole32(number);
	gw_tunnel_queue(t, (struct gw_tunnel_item){.kind = kind, .id = id, .n = sizeof number}, &number);
}

void gw_stream_leave_turns(struct gw_tunnel_stream *s)
{
	if (s->awaits_turn)
		TAILQ_REMOVE(&s->t->turns, s, in_turns);
	s->awaits_turn = 0;
}

void gw_stream_await_turn(struct gw_tunnel_stream *s)
{
	if (s->awaits_turn || !s->credit || !gw_gate_bytes_left(s->kept))
		return;
	s->awaits_turn = 1;
	s->turn_bytes = 0;
	TAILQ_INSERT_TAIL(&s->t->turns, s, in_turns);
	gw_tunnel_set_due(s->t);
}

void gw_tunnel_streams_free(struct gw_tunnel_streams *closed)
{
	for (struct gw_tunnel_stream *s = TAILQ_FIRST(closed), *next; s; s = next) {
		next = TAILQ_NEXT(s, in_closed);
		gw_gate_bytes_free(&s->writer.body.tail);
		gw_gate_bytes_free(&s->writer.last_event);
		gw_gate_bytes_free(&s->reader.last_event);
		free(s);
	}
	TAILQ_INIT(closed);
}

/* Plans only what the kernel can pass on at once, since a token that comes later cannot overtake it. Returns the number
 * of bytes. */
static size_t plan_turns(struct gw_tunnel *t)
{
	struct gw_tunnel_writer *w = &t->writer;
	struct gw_tunnel_stream *s = TAILQ_FIRST(&t->turns);
	size_t bytes = 0;

	w->turn_n = 0;
	if (!s || t->is_full)
		return 0;
	w->room = gw_min_u64(gw_tcp_send_room(t->fd), ROOM_MAX);
	if (!w->room && gw_timer_set(t->loop, &t->pace, gw_loop_now_ns(t->loop) + PACE_NS))
		gw_tunnel_break(t, "out of memory");
	for (; s && w->room && bytes < GW_TUNNEL_JOB_BYTES / 2 && w->turn_n < GW_TUNNEL_TURNS_MAX;
	     s = TAILQ_NEXT(s, in_turns)) {
		const size_t left = gw_gate_bytes_left(s->kept);
		const size_t n = gw_min_u64(gw_min_u64(s->credit, left), TURN_BYTES - s->turn_bytes);

		s->turn = &w->turns[w->turn_n++];
		*s->turn = (struct gw_tunnel_turn){.stream = s,
						   .bytes = {s->kept->p + s->kept->at, n},
						   .is_last = n == left,
						   .is_corked = s->is_corked};
		bytes += n;
		t->unpaced = 0;
	}
	return bytes;
}

static void finish_turn(const struct gw_tunnel_turn *turn)
{
	struct gw_tunnel_stream *s = turn->stream;

	free(turn->orphan);
	s->turn = NULL;
	if (!s->hooks)
		return;
	s->kept->at += turn->taken;
	s->credit -= turn->taken;
	s->turn_bytes += turn->taken;
	s->written_bytes += turn->taken;
	if (turn->taken == turn->bytes.n)
		gw_stream_leave_turns(s);
	gw_stream_await_turn(s);
	if (gw_gate_bytes_left(s->kept))
		return;
	gw_gate_bytes_free(s->kept);
	if (s->hooks->drained)
		s->hooks->drained(s->owner);
}

/* With `has_not_run`, it does the work here first. */
static void finish_job(struct gw_job *job, int has_not_run)
{
	struct gw_tunnel_writer *w = (struct gw_tunnel_writer *)job;
	struct gw_chunk_index *x = &w->index;
	struct gw_tunnel *t = w->t;

	if (has_not_run)
		(void)gw_tunnel_write(job, GW_TUNNEL_ON_LOOP);
	t->is_writing = 0;
	t->backlog = gw_gate_bytes_left(&w->out);
	t->is_full = t->backlog && !w->broken;
	t->shares[GW_SHARE_INDEX].active =
		GW_CHUNK_INDEX_BYTES * gw_chunk_cache_active(&x->cache, gw_loop_now_ns(t->loop));
	t->seen_bytes += x->seen_bytes;
	t->lost_bytes += x->lost_bytes;
	t->sampled_bytes += x->sampled_bytes;
	x->seen_bytes = x->sampled_bytes = x->lost_bytes = 0;
	t->bottleneck = x->count_max * (x->cache.used_bytes / gw_max_u64(x->cache.count, 1)) < x->cache.limit_bytes
				? GW_SHORT_AT_SENDER
				: GW_SHORT_AT_RECEIVER;
	if (w->broken) /* The reader ends the tunnel, after the replies that have already arrived. */
		(void)shutdown(t->fd, SHUT_RDWR);
	if (!has_not_run || !TAILQ_EMPTY(&t->turns))
		gw_tunnel_set_due(t);
	for (size_t i = 0; i < w->turn_n; i++)
		finish_turn(&w->turns[i]);
	gw_tunnel_streams_free(&t->retiring);
	if (w->turn_n)
		t->hooks.settle(t->hooks.thread);
}

void gw_tunnel_send(struct gw_tunnel *t)
{
	struct gw_tunnel_writer *w = &t->writer;
	const size_t bytes = plan_turns(t) + t->items.n + (t->is_full ? 0 : t->backlog);

	if (!bytes) {
		gw_tunnel_streams_free(&t->closed);
		return;
	}
	w->job = (struct gw_job){.work = gw_tunnel_write, .done = finish_job};
	w->items = t->items;
	t->items = (struct gw_gate_bytes){0};
	w->compresses = t->compresses;
	w->chunks_max = t->shares[GW_SHARE_INDEX].granted / GW_CHUNK_INDEX_BYTES;
	TAILQ_CONCAT(&t->retiring, &t->closed, in_closed);
	t->is_writing = 1;
	if (bytes <= GW_TUNNEL_SMALL_BYTES || gw_workers_submit(t->shared->workers, &w->job))
		finish_job(&w->job, 1);
}
