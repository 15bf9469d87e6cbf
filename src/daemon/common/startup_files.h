/* The start-up files (export/startup.h) of the version that a patch leads to. */
#ifndef GW_DAEMON_STARTUP_FILES_H
#define GW_DAEMON_STARTUP_FILES_H

#include "export/startup.h"
#include "patch/codec/patch.h"

/* Turns the files of the patch's base into those of its result. For an anchor, `s` must be empty. */
int gw_startup_apply_patch(struct gw_startup *s, const struct gw_patch *pt, struct gw_diag *why);

/* The tag by which an anchor's manifest identifies these files (anchor_lifetime.h). It is never zero. */
uint64_t gw_startup_tag_ns(const struct gw_startup *s);

#endif
