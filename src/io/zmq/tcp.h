/*
 * What the kernel knows of the TCP connections under libzmq's sockets. Their descriptors are libzmq's and may be
 * closed, and used again, at any moment.
 */
#ifndef GW_IO_ZMQ_TCP_H
#define GW_IO_ZMQ_TCP_H

#include <stddef.h>
#include <stdint.h>

#include "io/zmq/net.h"

struct gw_tcp_end {
	uint64_t socket;    /* the kernel's number for the socket at this end, never used again */
	uint16_t port;	    /* of this end */
	uint8_t network[8]; /* what one owner has, at the other end: an IPv4 address, or the first half of an IPv6 one
			     */
	int six;	    /* which of the two */
	char address[46];   /* of the other end */
};

/* GW_ECLOSED where the descriptor is no connection any more. */
int gw_tcp_other_end(int fd, struct gw_tcp_end *out);
/* The numeric address of this end; GW_ECLOSED as above. */
int gw_tcp_own_address(int fd, char out[46]);
/* The kernel's number for the socket; 0 where it is none. */
uint64_t gw_tcp_number(int fd);
/* A descriptor of the caller's own for that socket; -1 where fd is by now another one's. */
int gw_tcp_hold(int fd, uint64_t socket);
/* Shuts the connection down, both ways. 0 where the descriptor is by now another socket's: nothing is done then. */
int gw_tcp_shutdown(int fd, uint64_t socket);
/* Makes the other side's libzmq release the connection (proto/LANES.md). fd is from gw_tcp_hold. */
int gw_tcp_farewell(int fd);
/* Has a listening socket drop, or take again, the SYNs from that end's network. This asks for a signature (RFC 2385)
 * under a key that nobody has: a socket filter would do too, but newer kernels keep those from ordinary users. */
int gw_tcp_ignore(int listener, const struct gw_tcp_end *from, int ignore);

/* What a connection has seen of its path. Whatever is unknown is 0. */
struct gw_tcp_path {
	uint64_t min_round_trip_ns, round_trip_ns;
	uint64_t losses; /* packets that were sent again or came out of order */
	int is_bbr; /* this end's congestion control */
};
struct gw_tcp_path gw_tcp_path(int fd);
/* Makes the kernel end the connection after 15 s without an answer, as libzmq's connections do. */
void gw_tcp_keep_alive(int fd);
/* Lets only about a block wait unsent. On a long path it also asks for BBR, which the kernel may refuse. */
void gw_tcp_tune(int fd);
/* How many more bytes the kernel would send within a few milliseconds, and still have room for a small write after them.
 * It is SIZE_MAX on a short path, and for another kind of socket. */
size_t gw_tcp_send_room(int fd);

/* A label stays with a connection, whoever holds it and by whichever descriptor. Other descriptors have the label 0. */
void gw_tcp_set_label(int fd, unsigned label);
unsigned gw_tcp_label(int fd);
/* Calls `visit` with each descriptor of this process that has a label. */
void gw_tcp_each_labelled(void (*visit)(void *ctx, int fd, unsigned label), void *ctx);

/* What the kernel received on a connection that was read from it. */
int gw_tcp_consumed(int fd, uint64_t *bytes);
/* As the kernel counts them: a payload of n bytes with what ZMTP and CURVE add, generously. */
uint64_t gw_wire_bytes(size_t n);
/* Bytes that the queues of one connection may hold: the socket's queue, and one message more that is being taken apart.
 */
uint64_t gw_undelivered_max(const struct gw_net_limits *l);
/* How much may be undelivered by now, heartbeats included. */
uint64_t gw_undelivered_allowed(uint64_t max, uint64_t age_ns);

#endif
