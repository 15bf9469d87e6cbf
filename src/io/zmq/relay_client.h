/*
 * This host's use of relays (proto/PORTS.md, "Relays"). It calls other hosts through them, keeps connections with which
 * it waits for calls, and ends the connections through a relay that has stopped working, so that their owners dial
 * again.
 *
 * Every connection through a relay has that relay's label (tcp.h). All functions but the last are thread-safe.
 */
#ifndef GW_IO_ZMQ_RELAY_CLIENT_H
#define GW_IO_ZMQ_RELAY_CLIENT_H

#include <stdatomic.h>

#include "io/http/connect.h"
#include "io/zmq/opening.h"
#include "trust/member.h"

enum { GW_RELAYS_MAX = 4 };

struct gw_relay_address {
	char address[GW_ADDRESS_MAX + 1];
	uint8_t key[GW_NET_KEY];
};

struct gw_relay_outage {
	char addresses[GW_RELAYS_MAX * (GW_ADDRESS_MAX + sizeof " or ")]; /* empty if any relay answers */
	int has_stuck_connections;
};

struct gw_relay_client;

/* Connects to a relay or any other host, and sends the opening unless it is NULL. Blocks, and returns -1 on failure. */
int gw_dial_with_opening(struct gw_connect *to, const struct gw_opening *opening);

/* `source` may be NULL. Setting *stop ends all waiting. Both must outlive the client. */
int gw_relay_client_new(struct gw_relay_client **out, const struct gw_net_config *own, const char *source,
			const atomic_int *stop);
/* The inlets (adopt.h, -1 for none) take the calls. They must not change, and must outlive the client. */
void gw_relay_client_set(struct gw_relay_client *c, const struct gw_relay_address *relays, size_t n,
			 const int inlets[GW_SERVICES]);
/* Whether there is a relay, and that host is none. */
int gw_relay_client_can_call(struct gw_relay_client *c, const uint8_t key[GW_NET_KEY]);
/* Blocks, and returns the connection or -1. */
int gw_relay_client_call(struct gw_relay_client *c, const uint8_t key[GW_NET_KEY], enum gw_service service);
void gw_relay_client_outage(struct gw_relay_client *c, struct gw_relay_outage *out);
/* *stop must be set, and no call be under way. */
void gw_relay_client_free(struct gw_relay_client *c);

#endif
