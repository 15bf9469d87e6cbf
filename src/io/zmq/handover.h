/*
 * Makes the connections of direct lanes and tunnels (proto/LANES.md, "The handover"). libzmq authenticates a connection
 * to the bulk port and then releases it, and both hosts are left with a bare descriptor and a fresh secret. Nothing
 * else depends on how that descriptor was dialled or authenticated.
 *
 * This header is the interface for tunnels, which do not depend on the links of peers.h. Who dials whom is decided in
 * daemon/tunnel/tunnels.h.
 *
 * Everything belongs to the loop's thread.
 */
#ifndef GW_IO_ZMQ_HANDOVER_H
#define GW_IO_ZMQ_HANDOVER_H

#include "io/zmq/net.h"

enum { GW_HANDOVER_SECRET = 32, GW_HANDOVER_POLICY_MAX = 64 };

struct gw_handover;
struct gw_peers;

/* The first three are sent on the wire. */
enum gw_handover_result {
	GW_HANDOVER_ACCEPTED,
	GW_HANDOVER_UNWANTED, /* The other host will take no such tunnel until it restarts. */
	GW_HANDOVER_LATER,    /* The other host has no use for another tunnel now. */
	GW_HANDOVER_FAILED,
};

struct gw_handover_request {
	char policy[GW_HANDOVER_POLICY_MAX + 1];
	uint8_t gates; /* how many the initiator has, or 0 if it is the pool */
};

struct gw_handover_outcome {
	enum gw_handover_result result;
	uint8_t gates; /* from the responder's answer; 0 on the responder's side */
	int fd;	       /* if accepted, a non-blocking socket that the callback takes; otherwise -1 */
	uint8_t secret[GW_HANDOVER_SECRET];
};

/* Called once, unless the handover is cancelled, and never from inside a call. The handover has been freed by then. */
typedef void gw_handover_done(void *ctx, const struct gw_handover_outcome *outcome);

struct gw_handover_answer {
	enum gw_handover_result result;
	uint8_t gates; /* how many the responder has, or 0 if it is the pool */
	/* Needed only to accept: */
	gw_handover_done *done;
	void *ctx;
};

/* Decides about a member's request. `h` may be kept, to cancel it, only if the answer accepts. */
typedef struct gw_handover_answer gw_handover_decide(void *ctx, const uint8_t key[GW_NET_KEY],
						     const struct gw_handover_request *request, struct gw_handover *h);

/* Until this is called, and while `decide` is NULL, every request is answered with GW_HANDOVER_UNWANTED. */
void gw_handover_listen(struct gw_peers *p, gw_handover_decide *decide, void *ctx);

/* Makes one attempt. `address` is the route to the host's bulk port (routes.h). */
int gw_handover_dial(struct gw_handover **out, struct gw_peers *p, const uint8_t key[GW_NET_KEY], const char *address,
		     const struct gw_handover_request *request, gw_handover_done *done, void *ctx);

/* Whether the responder has accepted. */
int gw_handover_is_accepted(const struct gw_handover *h);

/* Closes the connection without calling back. Every handover must be over before gw_peers_free. NULL does nothing. */
void gw_handover_cancel(struct gw_handover *h);

#endif
