/*
 * Who has connected to a bound socket, and has not said yet who it is.
 *
 * Until a connection's first message comes it is anybody's, and libzmq stores for it a frame of the full size before it
 * asks whose it is. libzmq neither counts nor drops connections, but its monitor names their descriptors, and those can
 * be shut down under it. So all strangers of a socket together may hold GW_STRANGERS_BYTES, which makes a number of
 * them. One more, and one is dropped: of the address that has the most, which of them is left to chance. So a crowd
 * from one address drops only its own; against one from many a newcomer has a fair chance each time that it tries, and
 * it tries until it is in (peers.h). Had the newest to go, or the oldest, a crowd could keep it out for good.
 * How fast a crowd may come back is limited too: throttle.h.
 *
 * This happens on a thread of its own: while the loop is busy for a tenth of a second, a crowd can fill 100 MiB.
 *
 * Where a socket's queue has no limit (net.h), a connection has a quota: the bytes of one frame for its whole life,
 * handshake included, known or not. That is looked at every 5 ms while there is a connection.
 *
 * Descriptors are used again, and a crowd sees to it that this is soon. A connection is therefore known by the kernel's
 * number for its socket as well, noted when the monitor tells of it. libzmq tells of an end before it closes, so
 * once the monitor has nothing more to say, what was noted is the connection that was meant; only then is anything
 * dropped.
 *
 * All functions but start and stop are thread-safe.
 */
#ifndef GW_IO_ZMQ_GUARD_H
#define GW_IO_ZMQ_GUARD_H

#include "io/zmq/net.h"

enum { GW_STRANGERS_BYTES = 16 << 20 };

struct gw_guard;

struct gw_guard_config {
	void *context, *socket; /* not bound yet */
	enum gw_net_use use;
	size_t max_conns; /* known ones included, which are never dropped to make room */
	uint64_t
		silent_ns; /* a stranger that says nothing for so long is dropped; 0: the handshake's limit is enough */
	uint64_t seed;
};

struct gw_guard_conn {
	int fd;
	uint64_t socket; /* the kernel's number for it */
	uint64_t accepted_ns;
	char address[46];
};

int gw_guard_start(struct gw_guard **out, const struct gw_guard_config *c);
/* Before the socket is closed. NULL does nothing. */
void gw_guard_stop(struct gw_guard *g);

/* A message came by this descriptor: its connection is no stranger's from now on. GW_ENOENT where it was dropped, is
 * over, or has not been reported by libzmq yet. In the last case it is shut down when it is reported. */
int gw_guard_take(struct gw_guard *g, int fd, struct gw_guard_conn *out);
/* The next of those that were taken whose end libzmq has told; 0 when there is none. */
int gw_guard_ended(struct gw_guard *g, struct gw_guard_conn *out);
/* Readable when there may be one. */
int gw_guard_fd(const struct gw_guard *g);
/* Connections that there are, and strangers dropped so far. */
void gw_guard_counts(struct gw_guard *g, size_t *conns, uint64_t *dropped);

#endif
