/* What a bug report may hold. Nothing is searched for secrets: what is not known to be harmless is left out. */
#ifndef GW_TOOLS_REDACT_H
#define GW_TOOLS_REDACT_H

#include "tools/cli/doctor/settings.h"

/* In place. Names and identifiers stay under the keys that are for them; of other text, plain words and numbers. */
void redact_json(json_t *doc);
/* Numbers, choices, names and addresses; paths that exist; of a URL the scheme and the server. */
json_t *redact_config(const struct gw_config *c);
/* A line in either form as an object with the keys that its event has in base/log.def; NULL where it is of none. */
json_t *redact_log_line(const char *line);

#endif
