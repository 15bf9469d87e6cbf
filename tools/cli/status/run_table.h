/* Shows the totals of runs (proto/HEALTH.md, "Runs") to a person. */
#ifndef GW_TOOLS_RUN_TABLE_H
#define GW_TOOLS_RUN_TABLE_H

#include "tools/cli/status/sheet.h"

/* Shows the newest `last` runs of the list, each with its adapters. */
void run_table(struct sheet *s, const json_t *runs, size_t last);
/* Returns the newest run with that name, or else with an ID that begins so, or NULL. */
const json_t *run_table_find(const json_t *runs, const char *name_or_id);

#endif
