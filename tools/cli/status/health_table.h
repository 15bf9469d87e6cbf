/* The health document (proto/HEALTH.md) for people: the verdict first, then what is wrong and what to do, then tables.
 */
#ifndef GW_TOOLS_HEALTH_TABLE_H
#define GW_TOOLS_HEALTH_TABLE_H

#include "tools/cli/status/sheet.h"

/* With `all` it summarises nothing, and adds tables of the hosts and their traffic. */
void health_table(struct sheet *s, const json_t *doc, int all);

#endif
