/* The daemon's configuration, for the verbs that look at it. */
#ifndef GW_TOOLS_SETTINGS_H
#define GW_TOOLS_SETTINGS_H

#include <limits.h>

#include "config/keys.h"
#include "tools/cli/cmd.h"
#include "tools/cli/control.h"

/* Where the daemon's sockets are: --run, else $GODWIT_RUN, else what the file says. */
const char *settings_run(const struct args *a, const struct gw_config *file);
/* What is in force in the daemon, and the file that it reads ("" for none). */
int settings_ask(struct control *c, int reload, struct gw_config *out, char file[PATH_MAX], struct gw_diag *why);
/* {section: {key: value}} */
json_t *settings_json(const struct gw_config *c);

#endif
