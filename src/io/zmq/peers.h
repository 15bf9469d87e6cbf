/*
 * Links to other hosts. Hosts are named by their CURVE keys; each bound inbox (ROUTER) takes what others send, and
 * for each host that is to be linked there is one DEALER a channel. A frame leaves by the host's own link when that is
 * up, else back over a connection that the host opened, so hosts that cannot be dialled take part fully.
 *
 * A link reports up when the handshake is done and down when it is gone or could not be opened; it tries again
 * until gw_peers_disconnect, with growing, randomised pauses. A refused client stops for good in libzmq, so on a
 * refusal the socket is made anew: a host that was refused because a roster lagged comes in later.
 *
 * Nothing here waits. Delivery is not promised: a frame may be lost with its connection, and then `down` or `lost` follows.
 *
 * On the wire: a frame is one ZeroMQ message of one part. An empty one is a greeting, sent first by who connects; it
 * tells the other side which key this connection has. More parts, or a key that is no longer admitted, drop the
 * connection. A key has one connection a channel and lane: an older one is closed.
 *
 * Lanes (proto/LANES.md). CURVE costs much, and one TCP connection carries at most its window each round trip. So a bulk
 * link goes on by direct lanes (lane.h) where both sides can: across a border as soon as it is up, and otherwise once it
 * has carried GW_PEERS_DIRECT_BYTES. One that carries GW_PEERS_BUSY_BYTES within a second gets as many lanes as its path
 * needs. Both sides send by all lanes that have room, so bulk frames may overtake each other; control frames never do.
 */
#ifndef GW_IO_ZMQ_PEERS_H
#define GW_IO_ZMQ_PEERS_H

#include "io/os/sockets/parcel.h"
#include "io/os/threads/loop.h"
#include "io/zmq/net.h"
#include "io/zmq/routes.h"

enum gw_channel { GW_CHANNEL_CONTROL, GW_CHANNEL_BULK };

enum {
	GW_PEERS_LINKS_MAX = 4096,   /* hosts linked by this side */
	GW_PEERS_INBOUND_MAX = 8192, /* connections accepted, each channel */
	GW_PEERS_LANES_MAX = 64,
	GW_PEERS_FEW_LANES = 8, /* the most with CURVE, and to a host that does not offer more */
	GW_PEERS_DIRECT_BYTES = 1 << 20,
	GW_PEERS_BUSY_BYTES = 4 << 20,
};

struct gw_peers;

struct gw_peers_config {
	struct gw_net *net;
	struct gw_loop *loop;
	const char *bind[2]; /* "host:port" by channel; NULL: the channel has no port of its own */
	int adopts;	     /* The inboxes also take connections from a shared port or a relay. */
	const char *source;  /* local address that links come from; NULL or "": the system chooses. Kept, not copied. */
	uint64_t seed;       /* of pauses and hash tables */
	unsigned direct_threads; /* for each direction of the direct lanes; 0: all lanes keep CURVE */
	void *ctx;
	/* Bytes are the peer's, checked for size only, and dead on return. Any of these may connect, disconnect and send. */
	void (*frame)(void *ctx, const uint8_t key[GW_NET_KEY], enum gw_channel channel, const uint8_t *p, size_t n);
	/* A frame from a direct lane is first passed to `intake`, on the lane's thread (lane.h), with the number that `sender`
	 * last gave its host, unless that was 0. Both may be NULL. */
	int (*intake)(void *ctx, uint32_t sender, const uint8_t *p, size_t n);
	uint32_t (*sender)(void *ctx, const uint8_t key[GW_NET_KEY]);
	/* By the control channel, either way: works; gone, or not reached. */
	void (*up)(void *ctx, const uint8_t key[GW_NET_KEY]);
	void (*down)(void *ctx, const uint8_t key[GW_NET_KEY]);
	/* A bulk connection by which frames came has ended. May be NULL. */
	void (*lost)(void *ctx, const uint8_t key[GW_NET_KEY]);
	/* After a send gave GW_EAGAIN: try again. */
	void (*writable)(void *ctx, const uint8_t key[GW_NET_KEY], enum gw_channel channel);
	/* It broke a rule of the transport and was dropped; a name for the log. May be NULL. */
	void (*bad)(void *ctx, const uint8_t key[GW_NET_KEY], const char *reason);
};

int gw_peers_new(struct gw_peers **out, const struct gw_peers_config *c, struct gw_diag *why);
/* Ends the direct lanes for good, and turns the loop until their threads are done. Not inside a callback. */
void gw_peers_stop(struct gw_peers *p);
/* Not inside a callback. Stops first; where that was done it calls nothing back. */
void gw_peers_free(struct gw_peers *p);

/* The address that an inbox has got, as "host:port"; GW_ENOENT where none is bound. */
int gw_peers_bound(struct gw_peers *p, enum gw_channel channel, char out[GW_NET_ENDPOINT_MAX]);

/* Where the channel's inbox takes connections from (adopt.h), or -1. */
int gw_peers_inlet(const struct gw_peers *p, enum gw_channel channel);
struct gw_routes *gw_peers_routes(const struct gw_peers *p);

/* Opens and keeps links on both channels, by those routes (routes.h). Other routes move the links. */
int gw_peers_connect(struct gw_peers *p, const uint8_t key[GW_NET_KEY], const char *control, const char *bulk,
		     struct gw_diag *why);
/* After connect, for a link across a border: it opens so many lanes, 1 … GW_PEERS_LANES_MAX, or with 0 a few, and more as
 * its path needs them. */
void gw_peers_allow_lanes(struct gw_peers *p, const uint8_t key[GW_NET_KEY], unsigned lanes);
/* Closes the links, and reports down. What the host opened stays: then it stays up. */
void gw_peers_disconnect(struct gw_peers *p, const uint8_t key[GW_NET_KEY]);

/* Closes what the host opened too. Its key is admitted no more. */
void gw_peers_expel(struct gw_peers *p, const uint8_t key[GW_NET_KEY]);

/* 1 … the channel's limit bytes, copied. GW_EAGAIN: its queue is full, or the link is up
 * for control and not for bulk yet; `writable` follows. GW_EUNREACH: no link. */
int gw_peers_send(struct gw_peers *p, const uint8_t key[GW_NET_KEY], enum gw_channel channel, const void *bytes, size_t n);
/* The same without the copy: bytes, malloced, are its own where it returns 0. */
int gw_peers_give(struct gw_peers *p, const uint8_t key[GW_NET_KEY], enum gw_channel channel, void *bytes, size_t n);
/* Queues a parcel for the direct lanes. GW_EUNREACH: none is up. GW_EAGAIN as above. */
int gw_peers_post(struct gw_peers *p, const uint8_t key[GW_NET_KEY], struct gw_parcel *parcel);
/* While paused, no bulk frames are taken from libzmq, whose queues are bounded, so senders wait. Direct lanes go on. */
void gw_peers_pause(struct gw_peers *p, int is_paused);
/* Sends a control frame over both the link to the host and the connection that it opened. If two daemons use one key,
 * these may lead to different ones. Returns 0 if either took the frame. */
int gw_peers_send_both(struct gw_peers *p, const uint8_t key[GW_NET_KEY], const void *bytes, size_t n);
/* This host's numeric address on its control connection with that host; GW_ECLOSED if there is none. */
int gw_peers_own_address(struct gw_peers *p, const uint8_t key[GW_NET_KEY], char out[46]);
/* Whether a frame would find a link now. */
int gw_peers_linked(struct gw_peers *p, const uint8_t key[GW_NET_KEY], enum gw_channel channel);

struct gw_peers_counts {
	uint64_t frames_in[2], bytes_in[2];	    /* by channel */
	uint64_t direct_bytes_in, direct_bytes_out; /* of bulk frames */
	uint64_t kicked; /* connections dropped */
	size_t links, inbound;
};
void gw_peers_counts(struct gw_peers *p, struct gw_peers_counts *out);

#endif
