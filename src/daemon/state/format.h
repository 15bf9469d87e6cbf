/* The version of the state folder as a whole, in STATE/format: proto/UPGRADE.md. */
#ifndef GW_DAEMON_FORMAT_H
#define GW_DAEMON_FORMAT_H

#include "base/err.h"
#include "base/file.h"

/* GW_ECONFIG, with what to do, where this release must not touch the folder. Changes nothing; it need not exist. */
int gw_format_check(struct gw_fs *fs, const char *state, struct gw_diag *why);
/* Writes the file where it is missing. A disk that refuses does no harm: a folder without it is of format 1. */
void gw_format_mark(struct gw_fs *fs, const char *state);

#endif
