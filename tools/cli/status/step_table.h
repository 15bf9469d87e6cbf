/* Shows the document of step records (proto/HEALTH.md) to a person, newest first and within 100 columns. */
#ifndef GW_TOOLS_STEP_TABLE_H
#define GW_TOOLS_STEP_TABLE_H

#include "tools/cli/status/sheet.h"

/* Removes all but each job's newest `last` records, and as many of its abandoned ones. */
void step_table_keep_last(json_t *doc, size_t last);
void step_table(struct sheet *s, const json_t *doc);

#endif
