/*
 * A tunnel: many requests and their replies on one encrypted connection between a pool and a gate (proto/POOL.md,
 * "Tunnels").
 *
 * Each request is a stream with a window of its own, so a client that does not read holds up no other. Streams that
 * have much to send go in turns, and only as fast as the kernel sends, so that small writes overtake them. Bodies are
 * compressed if the other side can decode them. Nothing is sent before gw_tunnel_flush_all(), which the owner calls
 * when its loop is about to sleep, so that one record carries all that a turn has produced. All calls and hooks belong
 * to the loop's thread, while workers compress, encrypt, send and receive all but small amounts.
 */
#ifndef GW_DAEMON_TUNNEL_H
#define GW_DAEMON_TUNNEL_H

#include <pthread.h>
#include <sys/queue.h>

#include "daemon/common/gate_socket.h"
#include "daemon/tunnel/tunnel_end.h"
#include "daemon/tunnel/tunnel_record.h"
#include "io/os/threads/worker.h"

struct gw_tunnel;
struct gw_tunnel_stream;

enum { GW_TUNNEL_THREADS_MAX = 16 };

/* What the tunnels of one gate or pool have in common. The owner sets the first three members and zeroes the rest. */
struct gw_tunnel_shared {
	struct gw_workers *workers; /* The owner may submit jobs too, which must not wait for a disk. */
	uint64_t memory_bytes; /* half for received chunks, a quarter for the index of sent ones, and one for windows */
	pthread_mutex_t lock;  /* over the next two */
	int is_short;
	char short_host[64];
	struct gw_tunnel_codec *codecs[GW_TUNNEL_THREADS_MAX + 1]; /* of each worker, and of the loop */
	LIST_HEAD(, gw_tunnel) list;
	struct gw_tunnel *due; /* those that must be flushed */
	uint64_t tunnels, streams, cache_bytes, window_bytes;
	uint64_t reviewed_ns, events, events_per_s;
	/* Any thread may read these: the bytes of requests and replies in both directions, and those of the records. */
	_Atomic uint64_t stream_bytes, wire_bytes;
	_Atomic uint64_t stream_wire_bytes; /* the part of the latter that carries requests and replies */
};

enum gw_stream_end {
	GW_STREAM_CLOSED,  /* by the other side */
	GW_STREAM_REFUSED, /* GW_FRAME_REFUSAL, with the reply */
	GW_STREAM_FAILED,  /* GW_FRAME_FAILURE, with the reply */
	GW_STREAM_UNSENT,  /* the tunnel has ended, and the other side certainly has not got all that was written */
	GW_STREAM_LOST,	   /* the tunnel has ended */
};

/* All of these may write to, open and close any stream. */
struct gw_stream_hooks {
	/* The bytes may be changed. More than a window comes only after gw_stream_consumed(). */
	void (*data)(void *owner, uint8_t *p, size_t n);
	/* All that had to be kept has been sent. May be NULL. */
	void (*drained)(void *owner);
	/* The stream has been freed. */
	void (*ended)(void *owner, enum gw_stream_end how, struct gw_bytes reply);
};

struct gw_tunnel_hooks {
	/* Returns why the tunnel must end, or NULL. */
	const char *(*message)(void *ctx, const struct gw_msg *m);
	/* The other side begins a request: call gw_stream_adopt(), or return an error, which closes it. NULL at the
	 * pool. */
	int (*opened)(void *ctx, struct gw_tunnel_stream *s);
	/* Once a second, with the number of seconds for which nothing has come. */
	void (*tick)(void *ctx, unsigned silent_s);
	/* After all streams have ended. The tunnel is freed on return. */
	void (*lost)(void *ctx);
	/* At the end of each of the loop's callbacks, with `thread`. */
	void (*settle)(void *thread);
	void *ctx, *thread;
};

/* Takes the descriptor, also after an error. */
int gw_tunnel_new(struct gw_tunnel **out, struct gw_loop *loop, struct gw_tunnel_shared *shared,
		  const struct gw_tunnel_end *end, const struct gw_tunnel_hooks *hooks);
/* Ends all streams, calls `lost`, and frees it. The owner may call it only when the workers and the loop have stopped.
 */
void gw_tunnel_end(struct gw_tunnel *t, const char *reason);
/* Events that have been gathered leave before the message. */
void gw_tunnel_say(struct gw_tunnel *t, const struct gw_msg *m);
/* Returns 1 if it has called hooks or has more to do. Any tunnel may be gone then. */
int gw_tunnel_flush_all(struct gw_tunnel_shared *all, uint64_t now_ns);

/* `kept` holds what cannot be sent yet, and must outlive the stream. Workers read it, so the owner changes it only
 * while it is empty. After an error of a write, the owner must close the stream. */
int gw_stream_open(struct gw_tunnel *t, struct gw_tunnel_stream **out, const struct gw_stream_hooks *hooks, void *owner,
		   struct gw_gate_bytes *kept);
void gw_stream_adopt(struct gw_tunnel_stream *s, const struct gw_stream_hooks *hooks, void *owner,
		     struct gw_gate_bytes *kept);
int gw_stream_write(struct gw_tunnel_stream *s, const struct iovec *v, int n);
/* Takes over a buffer from malloc(), also after an error, and zeroes *bytes. `drained` comes when it has been freed,
 * and never from within this call. */
int gw_stream_give(struct gw_tunnel_stream *s, struct gw_gate_bytes *bytes);
/* Whether a small write on another stream could overtake this one's bytes. That includes a stream with none so far. */
int gw_stream_is_sending(const struct gw_tunnel_stream *s);
/* The rest of the stream is of use only as a whole, so its last few KiB may wait for the next write or the close. */
void gw_stream_cork(struct gw_tunnel_stream *s);
/* The owner is done with all data so far. */
void gw_stream_consumed(struct gw_tunnel_stream *s);
/* Frees the stream without calling its hooks. `last` is the frame that tells the other side, or 0 if that needs none.
 */
void gw_stream_close(struct gw_tunnel_stream *s, enum gw_tunnel_frame_kind last, struct gw_bytes reply);

#endif
