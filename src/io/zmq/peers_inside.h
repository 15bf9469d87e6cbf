/* What the peers*.c files share. */
#ifndef GW_IO_ZMQ_PEERS_INSIDE_H
#define GW_IO_ZMQ_PEERS_INSIDE_H

#include "base/map.h"
#include "base/rng.h"
#include "io/zmq/inbound.h"
#include "io/zmq/peers.h"
#include "io/zmq/pump.h"

/* A peer's connections are kept in slots: channel + lane. Those from CHANNELS on are the further lanes of bulk. */
enum { CHANNELS = 2, SLOTS = GW_CHANNEL_BULK + GW_PEERS_LANES_MAX, FRAMES_A_TURN = 64 };

#define MS 1000000ull

enum link_state {
	LINK_OFF,        /* no socket: not wanted, or waiting for the next try */
	LINK_CONNECTING, /* libzmq tries, and tries again after a broken connection */
	LINK_SHAKEN,     /* hands are shaken, the greeting is not sent */
	LINK_UP,
};

/* The connection that this side opens to a host, on one channel and lane. */
struct link {
	struct peer *peer;
	enum gw_channel channel;
	uint8_t lane;
	enum link_state state;
	void *socket, *monitor;
	struct gw_pump_socket frames, events;
	struct gw_timer retry;
	unsigned failures; /* since it was up */
	uint64_t began_ns; /* the socket, or the connection */
	int fd;            /* of the connection; -1 */
	uint64_t delivered;
	char address[GW_NET_ENDPOINT_MAX];
};

struct peer {
	struct gw_peers *peers;
	uint8_t key[GW_NET_KEY];
	int wanted;
	struct link link[SLOTS];
	struct gw_inbound_conn *conn[SLOTS]; /* the latest that it opened */
	unsigned lanes;			     /* that this side may open */
	int takes_lanes;		     /* it said so, on the present lane 0 */
	uint64_t busy_bytes;		     /* by that lane since the last sweep */
	unsigned turn;			     /* the lane that was sent by last */
	int told_up;         /* what the owner heard last … */
	int told_down;       /* … and whether it heard anything since connect */
	int full[CHANNELS];  /* a send gave GW_EAGAIN */
	int dead;            /* to be freed */
	struct peer *next_dead;
};

/* The bound socket of a channel. */
struct inbox {
	struct gw_peers *peers;
	enum gw_channel channel;
	void *socket;
	struct gw_inbound inbound;
	struct gw_pump_socket frames;
};

struct gw_peers {
	struct gw_peers_config c;
	struct gw_pump pump;
	struct inbox inbox[CHANNELS];
	struct gw_map peers; /* key -> peer */
	struct peer *dead;
	size_t wanted, full;
	struct gw_timer sweep, retry_full, bury;
	struct gw_rng rng;
	struct gw_peers_counts counts;
};

/* peers.c */
struct peer *gw_peers_find(struct gw_peers *p, const uint8_t key[GW_NET_KEY]);
struct peer *gw_peers_find_or_add(struct gw_peers *p, const uint8_t key[GW_NET_KEY]);
/* Frees what is no longer of any use, in the next turn: somebody up the stack may hold it. */
void gw_peers_bury_if_idle(struct peer *peer);
/* Tells the owner what it does not know yet. */
void gw_peers_tell(struct peer *peer);
void gw_peers_tell_bad(struct gw_peers *p, const uint8_t key[GW_NET_KEY], const char *reason);
/* Its queue has room, perhaps. */
void gw_peers_tell_writable(struct peer *peer, enum gw_channel channel);
void gw_peers_count_in(struct gw_peers *p, enum gw_channel channel, size_t n);

/* peers_link.c */
extern const enum gw_net_use gw_peers_use_out[CHANNELS];
void gw_peers_link_close(struct link *l);
/* A timer's: opens it where it is wanted and not there. */
void gw_peers_link_retry(void *link);
/* A frame went by it, either way: a busy bulk link gets its further lanes. */
void gw_peers_link_carried(struct link *l, size_t n);
void gw_peers_link_sweep(struct link *l, uint64_t now_ns);

#endif
