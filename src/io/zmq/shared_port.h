/*
 * A port that carries every service (proto/PORTS.md). A thread of its own reads each connection's opening, and hands
 * the connection to the service's socket, or to the relay.
 *
 * It reads no byte beyond the opening and the proof. It keeps a bounded number of connections, each for a few seconds.
 */
#ifndef GW_IO_ZMQ_SHARED_PORT_H
#define GW_IO_ZMQ_SHARED_PORT_H

#include "io/zmq/relay.h"

enum { GW_SHARED_LISTENERS_MAX = 2 };

struct gw_shared_port;

struct gw_shared_port_config {
	struct gw_net *net;
	const char *listen[GW_SHARED_LISTENERS_MAX]; /* "host:port", or NULL */
	int inlets[GW_SERVICES];		     /* adopt.h; -1 for a service that this host lacks */
	enum gw_service plain;			     /* for connections without an opening */
	struct gw_relay_counts *relay;		     /* NULL unless this host is a relay */
	uint64_t seed;
};

int gw_shared_port_new(struct gw_shared_port **out, const struct gw_shared_port_config *c, struct gw_diag *why);
/* NULL does nothing. */
void gw_shared_port_free(struct gw_shared_port *s);

#endif
