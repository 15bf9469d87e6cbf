/* The client addresses of gate.allow and pool.allow. */
#ifndef GW_CONFIG_ALLOW_H
#define GW_CONFIG_ALLOW_H

#include <stdint.h>
#include <sys/socket.h>

#include "base/err.h"

enum { GW_ALLOW_MAX = 32 };

/* IPv4 networks are kept as IPv4-mapped IPv6 networks, which is also how a dual-stack listener sees such clients. */
struct gw_allow_list {
	uint32_t n;
	struct gw_network {
		uint8_t address[16], bits;
	} v[GW_ALLOW_MAX];
};

/* Reads addresses and networks such as "10.0.0.0/8, fd00::1". GW_ECONFIG. */
int gw_allow_parse(struct gw_allow_list *out, const char *text, struct gw_diag *why);
int gw_allow_has(const struct gw_allow_list *l, const struct sockaddr_storage *client);

#endif
