/* A tunnel's life, and its callbacks from the loop. */
#include "daemon/tunnel/tunnel.h"

#include <fcntl.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/epoll.h>
#include <unistd.h>

#include "base/log.h"
#include "daemon/tunnel/tunnel_inside.h"
#include "io/zmq/tcp.h"
#include "trust/key.h"
#include "wire/codec.h"

#define TICK_NS 1000000000ull

enum { SILENT_S_MAX = 20 };

void gw_tunnel_say(struct gw_tunnel *t, const struct gw_msg *m)
{
	struct gw_wr w;

	gw_wr_init(&w, GW_TUNNEL_FRAME_MAX);
	if (gw_msg_encode(m, &w))
		t->broken = "out of memory";
	gw_tunnel_queue_gathered(t);
	gw_tunnel_queue(t, (struct gw_tunnel_item){.kind = GW_FRAME_MESSAGE, .n = (uint32_t)w.n}, w.p);
	gw_wr_free(&w);
}

/* A hang-up cannot be masked, so it is reported only once while the loop may not read. */
static void watch(struct gw_tunnel *t)
{
	const uint32_t events =
		EPOLLRDHUP | (t->is_reading || t->broken ? EPOLLONESHOT : EPOLLIN) | (t->is_full ? EPOLLOUT : 0);

	if (events != t->watched && gw_loop_watch_events(t->watch, events))
		gw_tunnel_break(t, "out of memory");
	t->watched = events;
}

int gw_tunnel_flush_all(struct gw_tunnel_shared *all, uint64_t now_ns)
{
	struct gw_tunnel *t, *next;
	int has_ended = 0;

	gw_tunnel_review(all, now_ns);
	for (t = all->due, all->due = NULL; t; t = next) {
		const struct gw_tunnel_hooks hooks = t->hooks;

		next = t->next_due;
		if (t->broken && !t->is_reading && !t->is_writing) {
			gw_tunnel_end(t, t->writer.broken ? t->writer.broken : t->broken);
			hooks.settle(hooks.thread);
			has_ended = 1;
			continue;
		}
		t->is_due = 0;
		if (!t->broken && !t->is_writing && !t->writer.broken)
			gw_tunnel_send(t);
		watch(t);
	}
	return has_ended || all->due;
}

static void on_pace(void *tunnel)
{
	gw_tunnel_set_due(tunnel);
}

static void on_socket(void *ctx, uint32_t events)
{
	struct gw_tunnel *t = ctx;

	if (events & EPOLLOUT) {
		t->is_full = 0;
		t->watched = 0;
	}
	gw_tunnel_set_due(t);
	/* A pool that has given up has failed its requests, so those that are still unread must not be begun. */
	if (t->hooks.opened && (events & (EPOLLRDHUP | EPOLLHUP)))
		gw_tunnel_break(t, "the other side closed the connection");
	else if ((events & ~(uint32_t)EPOLLOUT) && !t->is_reading && !t->broken)
		gw_tunnel_receive(t);
}

/* Silence is counted in ticks, so that a process that was itself stopped for a while does not blame the other side. Nor
 * does it count while bytes wait for a worker. */
static void on_tick(void *ctx)
{
	struct gw_tunnel *t = ctx;

	if (t->silent_s >= SILENT_S_MAX || gw_timer_set(t->loop, &t->tick, gw_loop_now_ns(t->loop) + TICK_NS))
		gw_tunnel_break(t, "the other side has fallen silent");
	else
		t->hooks.tick(t->hooks.ctx, t->silent_s);
	t->silent_s += !t->is_reading;
	t->hooks.settle(t->hooks.thread);
}

/* --- life --- */

static void release(struct gw_tunnel *t)
{
	gw_loop_unwatch(t->watch);
	gw_timer_stop(t->loop, &t->tick);
	gw_timer_stop(t->loop, &t->pace);
	gw_timer_stop(t->loop, &t->gather);
	LIST_REMOVE(t, in_all);
	t->shared->tunnels--;
	t->shared->cache_bytes -= t->cache_bytes;
	gw_tunnel_share_memory(t->shared);
	gw_chunk_cache_free(&t->writer.index.cache);
	gw_chunk_cache_free(&t->reader.cache);
	(void)shutdown(t->fd, SHUT_RDWR);
	(void)close(t->fd);
	gw_map_free(&t->streams, NULL);
	gw_tunnel_streams_free(&t->closed);
	gw_gate_bytes_free(&t->items);
	gw_gate_bytes_free(&t->writer.out);
	gw_gate_bytes_free(&t->reader.in);
	(void)pthread_mutex_destroy(&t->lock);
	gw_wipe(t, sizeof *t);
	free(t);
}

static int is_unsent(const struct gw_tunnel_stream *s)
{
	return gw_stream_is_sending(s) || s->writer.bytes < s->written_bytes || s->writer.position > s->t->writer.sent;
}

void gw_tunnel_end(struct gw_tunnel *t, const char *reason)
{
	const struct gw_map_entry *e;

	t->broken = reason;
	GW_LOG(tunnel_down, "host", t->host, "reason", reason, NULL);
	for (size_t at = 0; (e = gw_map_next(&t->streams, &at)); at = 0) {
		struct gw_tunnel_stream *s = e->value;

		gw_stream_end(s, s->hooks && is_unsent(s) ? GW_STREAM_UNSENT : GW_STREAM_LOST, (struct gw_bytes){0});
	}
	t->hooks.lost(t->hooks.ctx);
	release(t);
}

/* Tokens leave at once. Where plan_turns() limits what waits in the kernel, the socket must not refuse a write too,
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
				.pace = {.fire = on_pace, .ctx = t},
				.gather = {.fire = gw_tunnel_queue_gathered, .ctx = t},
				.writer = {.t = t, .open_at = SIZE_MAX},
				.reader.t = t};
	(void)snprintf(t->host, sizeof t->host, "%s", end->host);
	(void)pthread_mutex_init(&t->lock, NULL);
	TAILQ_INIT(&t->turns);
	TAILQ_INIT(&t->gathering);
	TAILQ_INIT(&t->closed);
	TAILQ_INIT(&t->retiring);
	gw_record_key_init(&t->writer.key, end->secret, end->dialled);
	gw_record_key_init(&t->reader.key, end->secret, !end->dialled);
	seed = gw_loop_now_ns(loop);
	gw_map_init(&t->streams, seed);
	gw_chunk_index_init(&t->writer.index, seed);
	gw_chunk_cache_init(&t->reader.cache, seed);
	LIST_INSERT_HEAD(&shared->list, t, in_all);
	shared->tunnels++;
	err = prepare_socket(t->fd);
	if (!err)
		err = gw_loop_watch(loop, t->fd, 0, on_socket, t, &t->watch);
	if (!err)
		err = gw_timer_set(loop, &t->tick, gw_loop_now_ns(loop) + TICK_NS);
	if (err) {
		release(t);
		return err;
	}
	gw_tunnel_say_limits(t, 1);
	gw_tunnel_queue_number(t, GW_FRAME_FEATURES, 0, GW_FEATURE_NUMBERS);
	gw_tunnel_share_memory(shared);
	*out = t;
	return 0;
}
