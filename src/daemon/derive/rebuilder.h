/*
 * Carries out the action REBUILD: builds an anchor or a skip that another host has published from the objects in this
 * host's store, so that it need not cross a border (proto/STORE.md, "Rebuilding"). It runs the publisher's own code
 * (deriver.h), and stores the result only if it has the digests of the signed manifest.
 *
 * STATE/rebuild holds its temporary files. All functions run on the loop's thread.
 */
#ifndef GW_DAEMON_REBUILDER_H
#define GW_DAEMON_REBUILDER_H

#include "daemon/common/env.h"
#include "trust/root.h"

struct gw_rebuilder;

/* Removes what an earlier process left in STATE/rebuild. */
int gw_rebuilder_new(struct gw_rebuilder **out, const struct gw_env *env);
/* Interrupts the work that is under way, and waits for it to end. */
void gw_rebuilder_free(struct gw_rebuilder *r);

/* Answers with the event REBUILT. The root must stay valid until then. */
void gw_rebuilder_order(struct gw_rebuilder *r, const struct gw_action *act, const struct gw_root *root);

#endif
