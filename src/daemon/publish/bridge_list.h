/*
 * The bridges that a publisher lists (proto/MANIFEST.md, "Bridges"). A bridge is a patch that stands in for an anchor
 * on hosts that hold its source. A run's first anchor has one from the last version of the previous run, and the newest
 * anchor has one from the run's base. Bridges only save traffic, so no publication fails for lack of one.
 *
 * They are recorded in the slot "bridges-POLICY" (proto/STORE.md), after the record that lists their anchors. The slot
 * also holds the manifests of their sources, whose objects the store may have dropped. All of this runs on the loop.
 */
#ifndef GW_DAEMON_PUBLISH_BRIDGE_LIST_H
#define GW_DAEMON_PUBLISH_BRIDGE_LIST_H

#include "daemon/derive/bridge_making.h"

struct gw_publisher;

/* Reads the slot. A damaged one counts as empty. */
void gw_publisher_load_bridges(struct gw_publisher *p);
/* The record now lists this anchor. Records its bridges, and tells the node of them. */
void gw_publisher_adopt_bridges(struct gw_publisher *p, struct gw_bridges made, const struct gw_digest *anchor);
/* Tells the node of the sources' manifests, which it does not find in the store after a restart. */
void gw_publisher_tell_sources(struct gw_publisher *p);
/* Fills in the head's anchors, each followed by its bridges. */
void gw_publisher_list_anchors(const struct gw_publisher *p, struct gw_head *h);

#endif
