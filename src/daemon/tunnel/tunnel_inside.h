/*
 * What the files of a tunnel share.
 *
 * Each direction has one job, which runs on a worker, or on the loop's thread if it has little to do. While it is under
 * way, it owns its gw_tunnel_writer or gw_tunnel_reader, and the tunnel does not end. All else belongs to the loop.
 */
#ifndef GW_DAEMON_TUNNEL_INSIDE_H
#define GW_DAEMON_TUNNEL_INSIDE_H

#include "base/map.h"
#include "daemon/tunnel/tunnel.h"
#include "daemon/tunnel/tunnel_codec.h"

enum {
	GW_TUNNEL_SMALL_BYTES = 8 * 1024, /* Handing so few to a worker would cost about as much as the work. */
	GW_TUNNEL_JOB_BYTES = 512 * 1024, /* A job ends after so many, counted before compression. */
	GW_TUNNEL_TURNS_MAX = 64,	  /* in one job */
	GW_TUNNEL_ON_LOOP = GW_TUNNEL_THREADS_MAX, /* in place of a worker's number */
};

struct gw_tunnel_stream {
	struct gw_tunnel *t;
	uint32_t id;
	const struct gw_stream_hooks *hooks; /* NULL until it is adopted, and once it is closed */
	void *owner;
	struct gw_gate_bytes *kept, gathered;
	TAILQ_ENTRY(gw_tunnel_stream) in_turns, in_gathering, in_closed;
	struct gw_tunnel_turn *turn; /* in the job that is under way, or NULL */
	int awaits_turn, is_corked;
	uint64_t credit, turn_bytes, written_bytes, writes, written_ns;
	uint64_t window, unconsumed, window_since_ns; /* of what it receives */
	struct {
		struct gw_chunked_body body;
		struct gw_gate_bytes last_event;
		uint64_t bytes, position; /* how many it has taken, and where they end in the connection */
		int is_past_head;
	} writer;
	struct {
		struct gw_gate_bytes last_event;
		uint64_t round;			/* in which it last had data, */
		size_t last_item, joined_bytes; /* and where these are */
	} reader;				/* under the tunnel's lock */
};

TAILQ_HEAD(gw_tunnel_streams, gw_tunnel_stream);

/* A frame that is neither compressed nor encrypted, between the loop and a job. Its n bytes follow it in a buffer. */
struct __attribute__((packed)) gw_tunnel_item {
	struct gw_tunnel_stream *stream; /* only towards the writer, for data and the last frame */
	uint32_t id, n;
	uint32_t next; /* only from the reader: the offset of an item of kind 0 that continues these data, or 0 */
	uint8_t kind, is_corked;
};

/* A part of a stream's `kept`, which the writer reads in place. */
struct gw_tunnel_turn {
	struct gw_tunnel_stream *stream;
	struct gw_bytes bytes;
	size_t taken;
	int is_last, is_corked;
	void *orphan; /* the buffer, if the stream has given it up meanwhile */
};

struct gw_tunnel_writer {
	struct gw_job job;
	struct gw_tunnel *t;
	struct gw_tunnel_codec *codec;
	const char *broken;
	struct gw_gate_bytes items;
	struct gw_tunnel_turn turns[GW_TUNNEL_TURNS_MAX];
	size_t turn_n, room; /* The turns end when `out` has that many bytes. */
	int compresses;
	uint64_t chunks_max;
	struct gw_record_key key;
	struct gw_chunk_index index;
	struct gw_gate_bytes out; /* sealed records, and then the open one */
	size_t open_at;		  /* where that begins; SIZE_MAX if there is none */
	size_t open_expanded;	  /* bytes that its compressed frames stand for */
	int is_counted;		  /* as for gw_tunnel_count_frame() */
	uint64_t sent;		  /* bytes that the kernel has taken */
};

struct gw_tunnel_reader {
	struct gw_job job;
	struct gw_tunnel *t;
	const char *broken;
	struct gw_gate_bytes in, items;
	size_t record_left, record_expanded; /* of the record that has been decrypted */
	uint64_t round;			     /* A stream's data are joined only within one. */
	uint64_t events;		     /* small frames of data in this job */
	int has_more;
	int is_counted; /* as for gw_tunnel_count_frame() */
	struct gw_record_key key;
	struct gw_chunk_cache cache;
};

/* Frames of the tunnel itself, such as its keepalives, have no stream. A record's head counts with its first other one.
 */
static inline void gw_tunnel_count_frame(struct gw_tunnel_shared *shared, uint32_t stream, size_t n,
					 int *is_record_counted)
{
	if (!stream)
		return;
	shared->stream_wire_bytes += n + GW_TUNNEL_FRAME_HEAD + (*is_record_counted ? 0U : GW_RECORD_HEAD);
	*is_record_counted = 1;
}

/* A tunnel's part of a budget, in bytes. */
struct gw_tunnel_share {
	uint64_t active, granted;
};

enum { GW_SHARE_CACHE, GW_SHARE_INDEX, GW_SHARES };

struct gw_tunnel {
	struct gw_loop *loop;
	struct gw_tunnel_shared *shared;
	struct gw_tunnel_hooks hooks;
	LIST_ENTRY(gw_tunnel) in_all;
	struct gw_tunnel *next_due;
	char host[64];
	int fd;
	struct gw_watch *watch;
	uint32_t watched;
	struct gw_timer tick, pace, gather;
	unsigned silent_s;
	const char *broken; /* why it ends as soon as no job is under way */
	int is_due, is_writing, is_reading, is_full;

	pthread_mutex_t lock; /* over the map */
	struct gw_map streams;
	uint32_t last_id;
	struct gw_tunnel_streams turns, gathering;
	struct gw_tunnel_streams closed, retiring; /* These are freed after the next job, and after this one. */
	struct gw_gate_bytes items;		   /* for the next job */
	size_t backlog;				   /* bytes that the last job could not give to the kernel */
	size_t unpaced; /* bytes of small writes since the last turn; many of them must take turns too */
	uint32_t gather_ms, told_gather_ms, joined_writes;
	int is_congested; /* Events must then take turns with other bytes, and are not gathered. */

	int compresses; /* The other side has said that it can decode that. */
	struct gw_tunnel_share shares[GW_SHARES];
	uint64_t offer, confirmed_offer;  /* of memory for received chunks */
	_Atomic uint64_t cache_bytes;	  /* the larger of the two, to which the reader holds the other side */
	uint64_t their_offer, seen_offer; /* the other side's newest, and the last that this side has confirmed */
	uint64_t seen_bytes, lost_bytes, sampled_bytes; /* decaying sums of those of the index */
	uint32_t bottleneck, shortage, their_shortage;	/* enum gw_tunnel_shortage */

	struct gw_tunnel_writer writer;
	struct gw_tunnel_reader reader;
};

/* Has the tunnel flushed before the loop sleeps. */
static inline void gw_tunnel_set_due(struct gw_tunnel *t)
{
	if (t->is_due)
		return;
	t->is_due = 1;
	t->next_due = t->shared->due;
	t->shared->due = t;
}

/* The same, and it then ends unless the reason is NULL. The first reason stays. */
static inline void gw_tunnel_break(struct gw_tunnel *t, const char *reason)
{
	if (!t->broken)
		t->broken = reason;
	gw_tunnel_set_due(t);
}

/* Returns NULL without memory. */
static inline struct gw_tunnel_codec *gw_tunnel_codec_of(struct gw_tunnel_shared *all, unsigned worker)
{
	if (!all->codecs[worker])
		all->codecs[worker] = gw_tunnel_codec_new();
	return all->codecs[worker];
}

/* tunnel_writer.c and tunnel_reader.c: the jobs */
int gw_tunnel_write(struct gw_job *job, unsigned worker);
int gw_tunnel_read(struct gw_job *job, unsigned worker);

/* tunnel_send.c */
void gw_tunnel_queue(struct gw_tunnel *t, struct gw_tunnel_item item, const void *p);
void gw_tunnel_queue_number(struct gw_tunnel *t, uint8_t kind, uint32_t id, uint32_t number);
void gw_stream_await_turn(struct gw_tunnel_stream *s);
void gw_stream_leave_turns(struct gw_tunnel_stream *s);
void gw_tunnel_streams_free(struct gw_tunnel_streams *closed);
void gw_tunnel_send(struct gw_tunnel *t);

/* tunnel_stream.c */
/* The caller holds the lock. Returns NULL without memory. */
struct gw_tunnel_stream *gw_stream_new(struct gw_tunnel *t, uint32_t id);
void gw_stream_end(struct gw_tunnel_stream *s, enum gw_stream_end how, struct gw_bytes reply);
void gw_tunnel_queue_gathered(void *tunnel);

/* tunnel_budget.c */
void gw_tunnel_say_limits(struct gw_tunnel *t, int is_first);
/* Returns why the tunnel must end, or NULL. */
const char *gw_tunnel_take_limits(struct gw_tunnel *t, const uint8_t frame[GW_TUNNEL_LIMITS_BYTES]);
void gw_tunnel_share_memory(struct gw_tunnel_shared *all);
void gw_tunnel_review(struct gw_tunnel_shared *all, uint64_t now_ns);

/* tunnel_receive.c */
void gw_tunnel_receive(struct gw_tunnel *t);

#endif
