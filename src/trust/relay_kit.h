/* The second line of a relay's token (proto/PORTS.md, "Admitting a relay"). Its parts are verified by their users. */
#ifndef GW_TRUST_RELAY_KIT_H
#define GW_TRUST_RELAY_KIT_H

#include "base/buf.h"
#include "wire/msg.h"

#define GW_RELAY_KIT_PREFIX "godwit-relay-1:"

enum { GW_RELAY_TOKEN_MAX = 128 << 10 }; /* both lines */
enum { GW_RELAY_KIT_KEY, GW_RELAY_KIT_ROOT, GW_RELAY_KIT_MEMBER, GW_RELAY_KIT_PARTS };

struct gw_relay_kit {
	struct gw_bytes parts[GW_RELAY_KIT_PARTS];
};

/* Appends the line. No part may be empty, or longer than 65,535 bytes. */
int gw_relay_kit_format(const struct gw_relay_kit *kit, struct gw_wr *text);
/* Decodes in place, so the parts point into `line`. The length of each precedes it. */
int gw_relay_kit_parse(struct gw_relay_kit *kit, char *line);

#endif
