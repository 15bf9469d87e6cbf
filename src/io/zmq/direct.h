/*
 * A connection that libzmq has admitted and then let go of: frames go by it as records (proto/LANES.md), encrypted
 * where they lie.
 *
 * The loop waits, and workers do the rest: at most one reads and decrypts, and one encrypts and writes. Nothing more is
 * read than the loop takes, so a lane holds at most 2 × GW_DIRECT_BATCH frames that came and GW_DIRECT_QUEUE that are
 * to go, and none while it rests. All functions and callbacks belong to the loop's thread.
 */
#ifndef GW_IO_ZMQ_DIRECT_H
#define GW_IO_ZMQ_DIRECT_H

#include "io/os/worker.h"
#include "io/zmq/cipher.h"
#include "io/zmq/tcp.h"

enum { GW_DIRECT_BATCH = 4, GW_DIRECT_QUEUE = 32, GW_DIRECT_JOBS = 2 };
enum { GW_DIRECT_WAKE_MAX = 32 << 10 }; /* the highest SO_RCVLOWAT */
#define GW_DIRECT_LONG_PATH_NS 5000000ull /* the least round trip of such a path */

struct gw_direct;

struct gw_direct_config {
	struct gw_loop *loop;
	struct gw_workers *workers; /* with room for GW_DIRECT_JOBS a lane; else it ends */
	int dialled;		    /* by this side */
	size_t frame_bytes;	    /* the most */
	void *ctx;
	/* Bytes are dead on return. With the first frame, which is sent empty, the lane is up. May send, and free the lane. */
	void (*frame)(void *ctx, const uint8_t *p, size_t n);
	/* The queue has more room than before. May send, and free the lane. May be NULL. */
	void (*writable)(void *ctx);
	/* Must free the lane. reason: constant text, or NULL where the connection just ended. Never from inside a call. */
	void (*ended)(void *ctx, const char *reason);
};

/* Takes the descriptor (gw_tcp_hold), also on error, and does nothing with it yet. GW_ECLOSED where it is -1. */
int gw_direct_new(struct gw_direct **out, const struct gw_direct_config *c, int fd, const uint8_t secret[GW_CIPHER_SECRET]);
/* Calls nothing back from now on. What workers have in hand goes when they are done. NULL does nothing. */
void gw_direct_free(struct gw_direct *d);

/* Makes the other side's libzmq let go. */
int gw_direct_farewell(struct gw_direct *d);
/* After that, once this side's libzmq has let go too. */
int gw_direct_start(struct gw_direct *d);

/* The other side has shown that it has the secret. 0 for NULL. */
int gw_direct_is_up(const struct gw_direct *d);
uint64_t gw_direct_round_trip_ns(const struct gw_direct *d);
/* Whether its path is long and the kernel has yet to take an earlier frame. */
int gw_direct_would_delay(const struct gw_direct *d);
/* Bytes, malloced, are its own where it returns 0. GW_EAGAIN: the queue is full. GW_EUNREACH: it is not up. */
int gw_direct_give(struct gw_direct *d, void *bytes, size_t n);

#endif
