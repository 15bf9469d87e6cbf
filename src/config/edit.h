/* Changes single keys in the text of a configuration file, and leaves all other lines as they are. */
#ifndef GW_CONFIG_EDIT_H
#define GW_CONFIG_EDIT_H

#include "config/keys.h"

/* Replaces the line that sets the key, or adds one to its section. An empty value removes the line. The text must
 * parse. */
int gw_config_edit(struct gw_wr *text, const struct gw_config_key *key, const char *value);

#endif
