/* Finds the Hugging Face cache of the daemon's user. */
#ifndef GW_DAEMON_HUB_CACHE_H
#define GW_DAEMON_HUB_CACHE_H

#include <limits.h>

/* Returns 0 if there is none. It may block. */
int gw_hub_cache_path(char path[PATH_MAX]);

#endif
