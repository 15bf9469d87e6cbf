/*
 * Joins a member that calls to a member that waits, and copies their bytes (proto/PORTS.md, "Relays"). It keeps no
 * bytes itself, so a slow reader slows its writer. Everything belongs to the thread of the loop.
 */
#ifndef GW_IO_ZMQ_RELAY_H
#define GW_IO_ZMQ_RELAY_H

#include "io/os/loop.h"
#include "io/zmq/opening.h"

struct gw_relay;

int gw_relay_new(struct gw_relay **out, struct gw_loop *loop, struct gw_net *net, uint64_t seed);
/* Closes all connections. NULL does nothing. */
void gw_relay_free(struct gw_relay *r);
/* Takes the descriptor of a caller that has proved its membership. */
void gw_relay_take(struct gw_relay *r, int fd, const struct gw_opening *opening);
/* Ends the calls that nobody answered, and the connections of former members. It is due about every second. */
void gw_relay_sweep(struct gw_relay *r);

#endif
