/* The start-up files (export/startup.h) of the version that a patch leads to. */
#ifndef GW_DAEMON_STARTUP_FILES_H
#define GW_DAEMON_STARTUP_FILES_H

#include "export/startup.h"
#include "patch/codec/patch.h"

/* Turns the files of the patch's base into those of its result. For an anchor, `s` must be empty. */
int gw_startup_apply_patch(struct gw_startup *s, const struct gw_patch *pt, struct gw_diag *why);

/* Released hosts refuse a manifest with more fields. An anchor's lifetime therefore ends in a fraction of a second that
 * identifies its start-up files (proto/MANIFEST.md), and this is that fraction. It is never zero. */
#define GW_STARTUP_TAG_LIMIT_NS 1000000000ull
uint64_t gw_startup_tag_ns(const struct gw_startup *s);

#endif
