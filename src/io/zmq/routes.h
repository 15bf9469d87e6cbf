/*
 * Connects ZeroMQ sockets to other hosts: directly, through a proxy, to a shared port or through a relay
 * (proto/PORTS.md).
 *
 * A route is "host:port" for a port with one service, GW_ROUTE_SHARED "host:port" for a shared port, or
 * GW_ROUTE_RELAYED. If an address does not lead to the host, the relays are tried. libzmq dials only a plain route, and
 * only if there is no relay to fall back on. Every other attempt has a thread, which hands the connection to libzmq
 * (adopt.h) and is not repeated.
 */
#ifndef GW_IO_ZMQ_ROUTES_H
#define GW_IO_ZMQ_ROUTES_H

#include "io/zmq/relay_client.h"

struct gw_routes;

/* What the caller of gw_routes_connect keeps about one connection. */
struct gw_dial {
	int is_lane;	 /* The caller sets this. A lane takes the route of its link, and no other. */
	int is_adopted;	 /* libzmq does not dial, and so will not dial again either. */
	int is_relayed;	 /* It is known once the socket has connected. */
	int is_unproven; /* It is connected directly, and has not shown yet that the right host is there. */
	uint64_t route_id, connected_ns, probed_ns;
};

/* `source` is the local address to come from, or NULL. It is kept, not copied. */
int gw_routes_new(struct gw_routes **out, const struct gw_net_config *own, const char *source);
/* Waits for the threads, which takes about a second unless a name server is slow. NULL does nothing. */
void gw_routes_free(struct gw_routes *r);
struct gw_relay_client *gw_routes_relays(const struct gw_routes *r);

/* The socket's monitor must exist. */
int gw_routes_connect(struct gw_routes *r, void *socket, const char *route, enum gw_service service,
		      const uint8_t key[GW_NET_KEY], struct gw_dial *dial);
/* Takes each event of that monitor, to learn which addresses lead to something other than their host. */
void gw_routes_observe(struct gw_routes *r, struct gw_dial *dial, uint16_t event, uint32_t value);
/* Whether a bulk connection goes through a relay although its route may work by now. Call it every second or so, since
 * it probes a silent address in the background. */
int gw_routes_is_detour(struct gw_routes *r, const char *route, struct gw_dial *dial);

/* Whether it is a numeric address of a port with one service, and needs no proxy. */
int gw_route_is_plain(const char *route);
/* Opens a connection to a port with one service for the socket, and blocks until it has. With a plain route it only
 * tells libzmq to dial. */
int gw_route_connect_now(void *socket, const char *address, const char *source, const atomic_int *cancel,
			 struct gw_diag *why);

#endif
