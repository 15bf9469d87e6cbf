/*
 * A run that begins with a bridge gets its first anchor in the background (proto/PUBLISH.md, "Rewinding"). Until then
 * its record lists no anchor, and its chain begins at the last anchor of an earlier run. The slot "chain-POLICY" names
 * that anchor (proto/STORE.md). All of this runs on the loop's thread.
 */
#ifndef GW_DAEMON_PUBLISH_FIRST_ANCHOR_H
#define GW_DAEMON_PUBLISH_FIRST_ANCHOR_H

#include "daemon/derive/chain.h"

struct gw_publisher;

struct gw_first_anchor {
	struct gw_chain chain;	     /* Its last patch is the bridge that begins the run. */
	struct gw_head_entry source; /* of that bridge */
	int is_base;		     /* The run began with a checkpoint of its own, and was not rewound. */
};

/* Whether the next run may begin with a bridge. */
int gw_publisher_may_defer_anchor(const struct gw_publisher *p);

/* Call this before the record of a run that begins with a bridge is written. */
int gw_first_anchor_save(const struct gw_first_anchor *a, const struct gw_publisher *p, struct gw_diag *why);
/* Fills in p->first_anchor at the start. If the slot is damaged, the chain is too, and the repair reports that. */
void gw_first_anchor_load(struct gw_publisher *p);

#endif
