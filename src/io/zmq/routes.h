/*
 * Connects ZeroMQ sockets to other hosts: directly, through a proxy, to a shared port or through a relay
 * (proto/PORTS.md). It also keeps the connections with which this host waits for calls at the relays.
 *
 * A route is "host:port" for a port with one service, GW_ROUTE_SHARED "host:port" for a shared port, or
 * GW_ROUTE_RELAYED. libzmq dials only the first kind, and only without a proxy. Every other attempt has a thread, which
 * hands the connection to libzmq (adopt.h) and is not repeated.
 */
#ifndef GW_IO_ZMQ_ROUTES_H
#define GW_IO_ZMQ_ROUTES_H

#include <stdatomic.h>

#include "io/zmq/opening.h"
#include "trust/member.h"

enum { GW_RELAYS_MAX = 4 };

struct gw_relay_address {
	char address[GW_ADDRESS_MAX + 1];
	uint8_t key[GW_NET_KEY];
};

struct gw_routes;

/* `source` is the local address to come from, or NULL. It is kept, not copied. */
int gw_routes_new(struct gw_routes **out, const struct gw_net_config *own, const char *source);
/* Waits for the threads, which takes about a second at most. NULL does nothing. */
void gw_routes_free(struct gw_routes *r);

/* Sets *is_adopted if libzmq does not dial, and so will not dial again either. The socket's monitor must exist. */
int gw_routes_connect(struct gw_routes *r, void *socket, const char *route, enum gw_service service,
		      const uint8_t key[GW_NET_KEY], int *is_adopted);

/* Calls try the relays in this order. With `inlets` (adopt.h, -1 for none) this host also waits at all of them. The
 * inlets must not change, and must stay open until gw_routes_free. */
void gw_routes_set_relays(struct gw_routes *r, const struct gw_relay_address *relays, size_t n,
			  const int inlets[GW_SERVICES]);

/* Opens a connection to a port with one service for the socket, and blocks until it has. Without a proxy it only tells
 * libzmq to dial. */
int gw_route_connect_now(void *socket, const char *address, const char *source, const atomic_int *cancel,
			 struct gw_diag *why);

#endif
