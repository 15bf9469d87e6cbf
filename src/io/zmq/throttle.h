/*
 * Limits how fast strangers come back to a listening socket.
 *
 * libzmq accepts every connection and reads what it sends, so thousands a second take the processors although each is
 * dropped at once. Time is cut into periods of about half a second, of random length so that nobody's tries keep step
 * with them. Once GW_THROTTLE_FAILURES strangers have failed in a period, the network of each further one is ignored
 * for the rest of it: the kernel drops its SYNs (tcp.h), and its own kernel sends them again later. Failures
 * beyond that number lengthen the period in proportion, to 2.25 s at most.
 *
 * Connections that stand, and other networks, notice nothing. Who shares the network of a crowd has the same chance
 * with each SYN as one of the crowd. Not thread-safe.
 */
#ifndef GW_IO_ZMQ_THROTTLE_H
#define GW_IO_ZMQ_THROTTLE_H

#include "base/rng.h"
#include "io/zmq/tcp.h"

enum {
	GW_THROTTLE_FAILURES = 64,
	GW_THROTTLE_NETWORKS = 64, /* at a time: what net.core.optmem_max has room for on any kernel */
};

struct gw_throttle {
	int listener; /* the owner's, who sets it; -1: none yet */
	struct gw_rng rng;
	uint64_t end_ns; /* of the period */
	size_t failures, ignored_n;
	struct gw_tcp_end ignored[GW_THROTTLE_NETWORKS];
	int warned;
};

void gw_throttle_init(struct gw_throttle *t, uint64_t seed);
/* A connection was dropped, or ended, before it said whose it is. */
void gw_throttle_failed(struct gw_throttle *t, const struct gw_tcp_end *from, uint64_t now_ns);
/* Ends a period that is over. Wanted every tenth of a second or so while t->failures is not 0. */
void gw_throttle_tick(struct gw_throttle *t, uint64_t now_ns);

#endif
