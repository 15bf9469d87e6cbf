/* One end of a connection between a pool and a gate, after both members have been authenticated (proto/POOL.md). */
#ifndef GW_DAEMON_TUNNEL_END_H
#define GW_DAEMON_TUNNEL_END_H

#include <stdint.h>

struct gw_tunnel_end {
	int fd;
	int dialled; /* The other end has the opposite value. */
	uint8_t secret[32];
	char host[64], island[64]; /* from the other side's certificate */
	unsigned precision;	   /* at the pool's end, the index of the gate's policy among the pool's */
};

#endif
