/* The streams of a tunnel, as their owners use them. */
#include <stdlib.h>

#include "base/num.h"
#include "daemon/tunnel/tunnel_inside.h"
#include "io/zmq/tcp.h"

#define MS_NS 1000000ull
#define IDLE_NS (500 * MS_NS)
#define WINDOW_NS 1000000000ull /* A stream's window is what it carries in this time. */

enum {
	BACKLOG_BYTES = 128 * 1024, /* Streams wait for their turn while so much is not with the kernel yet. */
	WINDOW_MAX = 64 << 20,
	FIRST_WRITES = 3, /* The head, an event that only names the role, and the first token are never gathered. */
};

struct gw_tunnel_stream *gw_stream_new(struct gw_tunnel *t, uint32_t id)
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
	s->t->shared->streams++;
	s->kept = kept;
}

int gw_stream_open(struct gw_tunnel *t, struct gw_tunnel_stream **out, const struct gw_stream_hooks *hooks, void *owner,
		   struct gw_gate_bytes *kept)
{
	pthread_mutex_lock(&t->lock);
	do
		t->last_id++;
	while (gw_map_get(&t->streams, &t->last_id, sizeof t->last_id));
	*out = gw_stream_new(t, t->last_id);
	pthread_mutex_unlock(&t->lock);
	if (!*out)
		return GW_ENOMEM;
	gw_stream_adopt(*out, hooks, owner, kept);
	return 0;
}

static void queue_frame(struct gw_tunnel_stream *s, enum gw_tunnel_frame_kind kind, const void *p, size_t n)
{
	const struct gw_tunnel_item item = {
		.stream = s, .id = s->id, .n = (uint32_t)n, .kind = (uint8_t)kind, .is_corked = s->is_corked != 0};

	gw_tunnel_queue(s->t, item, p);
}

static void queue_gathered(struct gw_tunnel_stream *s)
{
	if (!s->gathered.n)
		return;
	TAILQ_REMOVE(&s->t->gathering, s, in_gathering);
	queue_frame(s, GW_FRAME_DATA, s->gathered.p, s->gathered.n);
	s->gathered.n = 0;
}

/* All streams of a tunnel share one timer, so that the pool wakes once for them. */
void gw_tunnel_queue_gathered(void *tunnel)
{
	struct gw_tunnel *t = tunnel;

	gw_timer_stop(t->loop, &t->gather);
	t->is_congested = !TAILQ_EMPTY(&t->turns) && !gw_tcp_send_room(t->fd);
	while (!TAILQ_EMPTY(&t->gathering))
		queue_gathered(TAILQ_FIRST(&t->gathering));
	if (t->joined_writes)
		gw_tunnel_queue_number(t, GW_FRAME_JOINED, 0, t->joined_writes);
	t->joined_writes = 0;
}

static int write_small(struct gw_tunnel_stream *s, const struct iovec *v, int n, size_t bytes, int may_wait)
{
	struct gw_tunnel *t = s->t;

	if (s->gathered.n + bytes > GW_TUNNEL_FRAME_MAX)
		queue_gathered(s);
	if (gw_gate_bytes_reserve(&s->gathered, bytes))
		return GW_ENOMEM;
	if (s->gathered.n)
		t->joined_writes++;
	else
		TAILQ_INSERT_TAIL(&t->gathering, s, in_gathering);
	for (int i = 0; i < n; i++)
		(void)gw_gate_bytes_add(&s->gathered, v[i].iov_base, v[i].iov_len);
	s->credit -= bytes;
	s->written_bytes += bytes;
	if (!may_wait || (!t->gather.node && gw_timer_set(t->loop, &t->gather, s->written_ns + t->gather_ms * MS_NS))) {
		t->unpaced += bytes;
		queue_gathered(s);
		gw_gate_bytes_free(&s->gathered);
	}
	return 0;
}

/* Leaves the buffer to the writer if that is reading it. Returns the bytes that have thus left `kept`. */
static struct gw_bytes give_up_kept(struct gw_tunnel_stream *s)
{
	struct gw_gate_bytes old;

	if (!s->turn || s->turn->orphan)
		return (struct gw_bytes){0};
	old = *s->kept;
	s->turn->orphan = old.p;
	*s->kept = (struct gw_gate_bytes){0};
	return (struct gw_bytes){old.p + old.at, gw_gate_bytes_left(&old)};
}

int gw_stream_write(struct gw_tunnel_stream *s, const struct iovec *v, int n)
{
	struct gw_tunnel *t = s->t;
	const uint64_t now_ns = gw_loop_now_ns(t->loop), pause_ns = now_ns - s->written_ns;
	const int may_wait = ++s->writes > FIRST_WRITES && !s->is_corked && !t->is_congested &&
			     pause_ns < gw_min_u64(2 * MS_NS * t->gather_ms, IDLE_NS);
	struct gw_bytes earlier;
	size_t bytes = 0;
	int err;

	s->written_ns = now_ns;
	for (int i = 0; i < n; i++)
		bytes += v[i].iov_len;
	if (bytes && !gw_gate_bytes_left(s->kept) && bytes <= gw_min_u64(s->credit, GW_TUNNEL_FRAME_MAX) &&
	    t->backlog < BACKLOG_BYTES && (may_wait || t->unpaced < BACKLOG_BYTES))
		return write_small(s, v, n, bytes, may_wait);
	queue_gathered(s);
	earlier = give_up_kept(s);
	err = gw_gate_bytes_add(s->kept, earlier.p, earlier.n);
	for (int i = 0; !err && i < n; i++)
		err = gw_gate_bytes_add(s->kept, v[i].iov_base, v[i].iov_len);
	gw_stream_await_turn(s);
	return err;
}

int gw_stream_give(struct gw_tunnel_stream *s, struct gw_gate_bytes *bytes)
{
	int err = 0;

	if (gw_gate_bytes_left(s->kept)) {
		err = gw_stream_write(s, &(struct iovec){bytes->p + bytes->at, gw_gate_bytes_left(bytes)}, 1);
		gw_gate_bytes_free(bytes);
	} else {
		gw_gate_bytes_free(s->kept);
		*s->kept = *bytes;
		*bytes = (struct gw_gate_bytes){0};
	}
	queue_gathered(s);
	gw_stream_await_turn(s);
	return err;
}

int gw_stream_is_sending(const struct gw_tunnel_stream *s)
{
	return !s->written_bytes || s->gathered.n || gw_gate_bytes_left(s->kept);
}

void gw_stream_cork(struct gw_tunnel_stream *s)
{
	s->is_corked = 1;
}

/* The window follows the stream's rate, and not TCP's round trip, which ends at the first relay or proxy. It grows by
 * at most half of the budget that is left, and credit that has been given is never taken back. */
void gw_stream_consumed(struct gw_tunnel_stream *s)
{
	struct gw_tunnel_shared *all = s->t->shared;
	const uint64_t now_ns = gw_loop_now_ns(s->t->loop), unused = s->window - s->unconsumed;
	const uint64_t most = gw_min_u64(s->window + (all->memory_bytes / 4 - all->window_bytes) / 2, WINDOW_MAX);
	uint64_t window;

	if (s->unconsumed < s->window / 4)
		return;
	window = gw_min_u64(s->unconsumed * WINDOW_NS / (now_ns - s->window_since_ns + 1), most);
	window = gw_max_u64(window, gw_max_u64(unused, GW_TUNNEL_WINDOW));
	gw_tunnel_queue_number(s->t, GW_FRAME_WINDOW, s->id, (uint32_t)(window - unused));
	all->window_bytes += window - s->window;
	s->window = window;
	s->window_since_ns = now_ns;
	s->unconsumed = 0;
}

void gw_stream_close(struct gw_tunnel_stream *s, enum gw_tunnel_frame_kind last, struct gw_bytes reply)
{
	struct gw_tunnel *t = s->t;

	queue_gathered(s);
	gw_gate_bytes_free(&s->gathered);
	if (last)
		queue_frame(s, last, reply.p, gw_min_u64(reply.n, GW_TUNNEL_FRAME_MAX));
	(void)give_up_kept(s);
	gw_stream_leave_turns(s);
	pthread_mutex_lock(&t->lock);
	(void)gw_map_del(&t->streams, &s->id, sizeof s->id);
	pthread_mutex_unlock(&t->lock);
	t->shared->window_bytes -= s->window - GW_TUNNEL_WINDOW;
	t->shared->streams -= s->hooks != NULL;
	s->hooks = NULL;
	TAILQ_INSERT_TAIL(&t->closed, s, in_closed);
}

void gw_stream_end(struct gw_tunnel_stream *s, enum gw_stream_end how, struct gw_bytes reply)
{
	const struct gw_stream_hooks *hooks = s->hooks;
	void *owner = s->owner;

	gw_stream_close(s, 0, reply);
	if (hooks)
		hooks->ended(owner, how, reply);
}
