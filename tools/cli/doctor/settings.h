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
/* What godwitd needs of this host in order to start with `c`, which was read from `file`. If the file is for another host,
 * what this one lacks is only printed as a warning, and *warned is set. */
int settings_check_start(struct args *a, const char *file, const struct gw_config *c, int *warned);

#endif
