/* What the peers*.c files share. */
#ifndef GW_IO_ZMQ_PEERS_INSIDE_H
#define GW_IO_ZMQ_PEERS_INSIDE_H

#include "base/map.h"
#include "base/rng.h"
#include "io/zmq/handover.h"
#include "io/zmq/inbound.h"
#include "io/zmq/lane.h"
#include "io/zmq/peers.h"
#include "io/zmq/pump.h"

/* A peer's connections are kept in slots: channel + lane. Those from CHANNELS on are the further lanes of bulk. Beside direct
 * lanes lane 0 rests, so there is one more than may carry. */
enum { CHANNELS = 2, LANES = 1 + GW_PEERS_LANES_MAX, SLOTS = GW_CHANNEL_BULK + LANES, FRAMES_A_TURN = 64 };
enum { LANE_GREETING = 1, DIRECT_GREETING = 1 + GW_CIPHER_SECRET }; /* bytes */
enum { OFFER_LANES = 1, OFFER_DIRECT, OFFER_MANY };		    /* empty frames that answer lane 0's greeting */

enum { HANDOVER_LANE = LANES }; /* marks an accepted connection whose owner is a gw_handover instead of a peer */

#define TUNNEL_OFFER "tunnels" /* the routing id of the bulk inbox */
#define MS 1000000ull

enum link_state {
	LINK_OFF,        /* no socket: not wanted, or waiting for the next try */
	LINK_CONNECTING, /* libzmq tries, and tries again after a broken connection */
	LINK_SHAKEN,     /* hands are shaken, the greeting is not sent */
	LINK_UP,
	LINK_DIRECT, /* in place of the last three: it is being handed over, or is a direct lane */
};

/* A socket that dials, with its monitor. */
struct dialler {
	void *socket, *monitor;
	struct gw_routes *routes;
	struct gw_dial dial;
	struct gw_pump_socket frames, events;
};

/* A direct lane, or room for one. It has a handover first, and then a lane. */
struct direct {
	struct peer *peer;
	struct link *link; /* NULL if the other host dials */
	struct gw_handover *handover;
	struct gw_lane *lane;
};

/* The connection that this side opens to a host, on one channel and lane. */
struct link {
	struct peer *peer;
	enum gw_channel channel;
	uint8_t lane;
	enum link_state state;
	struct dialler dialler;
	struct direct direct;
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
	struct direct accepted[SLOTS];	     /* none outlasts the connection of lane 0 */
	struct gw_outbox outbox[2];	     /* of the lanes that it opened, and of this side's */
	int is_across_border;
	unsigned lanes;			     /* that this side may open; 0 if the path decides */
	unsigned path_lanes;		     /* that the path has been seen to need */
	uint64_t swept_ns, losses;	     /* when busy_bytes began, and the lanes' lost packets by then */
	unsigned offer;			     /* its, on the present lane 0 */
	uint64_t carried_bytes, busy_bytes;  /* by this side's lanes: since that came up; since the last sweep */
	int came[2];			     /* bulk frames, since `lost` was told: by its connections, by this side's */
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
	int inlet;
	struct gw_inbound inbound;
	struct gw_pump_socket frames;
};

struct gw_peers {
	struct gw_peers_config c;
	struct gw_pump pump;
	struct gw_routes *routes;
	struct inbox inbox[CHANNELS];
	struct gw_map peers; /* key -> peer */
	struct peer *dead;
	struct gw_lane_pool *pool; /* NULL: no direct lanes */
	int is_paused;
	size_t wanted, full, accepted;
	struct gw_timer sweep, retry_full, bury;
	struct gw_rng rng;
	struct gw_peers_counts counts;
	gw_handover_decide *decide;
	void *decide_ctx;
};

/* peers.c */
struct peer *gw_peers_find(struct gw_peers *p, const uint8_t key[GW_NET_KEY]);
struct peer *gw_peers_find_or_add(struct gw_peers *p, const uint8_t key[GW_NET_KEY]);
/* Frees what is no longer of any use, in the next turn: somebody up the stack may hold it. */
void gw_peers_bury_if_idle(struct peer *peer);
/* Tells the owner what it does not know yet. */
void gw_peers_tell(struct peer *peer);
void gw_peers_tell_bad(struct gw_peers *p, const uint8_t key[GW_NET_KEY], const char *reason);
/* A bulk connection that was up has ended: one that this side dialled, or one of the host's. */
void gw_peers_tell_lost(struct peer *peer, int dialled);
/* Its queue has room, perhaps. */
void gw_peers_tell_writable(struct peer *peer, enum gw_channel channel);
/* Counts a frame, and tells of it unless it is empty. */
void gw_peers_tell_frame(struct peer *peer, enum gw_channel channel, int dialled, const uint8_t *bytes, size_t n);
/* Whether that socket is not to be read now. */
int gw_peers_holds_back(const struct gw_peers *p, enum gw_channel channel, void *socket);

/* peers_link.c */
/* `address` is a route. The dialler must be closed after an error too. */
int gw_dialler_open(struct dialler *d, struct gw_peers *p, enum gw_net_use use, const uint8_t key[GW_NET_KEY],
		    const char *address, int (*frames)(void *ctx), int (*events)(void *ctx), void *ctx);
void gw_dialler_close(struct dialler *d);
/* Returns 0 if there is none. An adopted connection has the events of a dialled one. */
int gw_dialler_event(struct dialler *d, uint16_t *event, uint32_t *value);
extern const enum gw_net_use gw_peers_use_out[CHANNELS];
void gw_peers_link_close(struct link *l);
/* Closes it and has it opened again after a pause: doubling, and random between its half and its whole. */
void gw_peers_link_reopen_later(struct link *l);
/* A timer's: opens it where it is wanted and not there. */
void gw_peers_link_retry(void *link);
/* A frame went by it, either way: a busy bulk link gets its further lanes. */
void gw_peers_link_carried(struct link *l, size_t n);
void gw_peers_link_sweep(struct link *l, uint64_t now_ns);

/* peers_direct.c */
gw_handover_done gw_peers_direct_handed_over;
void gw_peers_direct_close(struct direct *d);

/* handover.c */
/* These begin d->handover, which ends in gw_peers_direct_handed_over. */
int gw_handover_dial_lane(struct direct *d);
void gw_handover_accept_lane(struct direct *d, struct inbox *b, struct gw_inbound_conn *c, const uint8_t *greeting);
int gw_handover_is_greeting(const uint8_t *bytes, size_t n);
void gw_handover_greeted(struct inbox *b, struct gw_inbound_conn *c, const uint8_t *greeting);
/* A connection of HANDOVER_LANE is gone from libzmq. */
void gw_handover_released(struct gw_inbound_conn *c);

#endif
