/*
 * The join addresses that this host knows: those of network.bootstrap, and those of the tokens that it was started
 * with, which are kept in STATE/bootstraps (proto/STORE.md). They are hints, and nothing is trusted because of them.
 */
#ifndef GW_DAEMON_BOOTSTRAPS_H
#define GW_DAEMON_BOOTSTRAPS_H

#include "base/file.h"
#include "config/config.h"
#include "trust/token.h"

enum {
	GW_BOOTSTRAPS_KEPT = 2 * GW_TOKEN_BOOTSTRAPS_MAX, /* in the file */
	GW_BOOTSTRAPS_MAX = GW_BOOTSTRAPS_KEPT + GW_CONFIG_TEXT_MAX / (sizeof "a:1," - 1),
};

struct gw_bootstraps {
	size_t count;
	struct gw_bootstrap v[GW_BOOTSTRAPS_MAX]; /* a key that is not known is all zero */
};

/* A missing file, and entries that are damaged, are skipped. */
void gw_bootstraps_load(struct gw_bootstraps *out, struct gw_fs *fs, const struct gw_config *c);
/* Adds the token's addresses to the file. Does nothing if the text is no token. */
void gw_bootstraps_remember(struct gw_fs *fs, const struct gw_config *c, const char *token, size_t n);

#endif
