/* The member "fleet" of the health document (proto/HEALTH.md), for people. */
#ifndef GW_TOOLS_FLEET_TABLE_H
#define GW_TOOLS_FLEET_TABLE_H

#include "tools/cli/status/sheet.h"

/* Says how many islands are in each state, and how fast they generate. */
void fleet_summary(struct sheet *s, const json_t *doc);
/* In a large fleet, alike islands share a row unless `all`. */
void fleet_table(struct sheet *s, const json_t *doc, int all);

#endif
