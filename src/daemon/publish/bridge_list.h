/*
 * The bridges that a publisher lists (proto/MANIFEST.md, "Bridges"). A bridge is a patch that stands in for an anchor
 * on hosts that hold its source. A run's first anchor has one from the last version of the previous run, and the newest
 * anchor has one from the run's base. Bridges only save traffic, so no publication fails for lack of one.
 *
 * They are recorded in the slot "bridges-POLICY" (proto/STORE.md), after the record that lists their anchors. The slot
 * also holds the manifests of their sources, whose objects the store may have dropped.
 */
#ifndef GW_DAEMON_PUBLISH_BRIDGE_LIST_H
#define GW_DAEMON_PUBLISH_BRIDGE_LIST_H

#include "trust/manifest.h"

/* The unpacked base, in STATE/publish/POLICY. It exists from the run's second anchor on. */
#define GW_ORIGIN_NAME "origin"

struct gw_publish_job;
struct gw_publisher;

/* A zeroed one is none. */
struct gw_bridge {
	struct gw_digest manifest;
	struct gw_digest anchor;     /* that it stands in for */
	struct gw_head_entry source; /* the manifest that ends in the version that it starts from */
};

struct gw_bridges {
	struct gw_bridge from_run, from_base;
};

/* --- bridge_making.c, on a worker --- */

/* The job has just stored an anchor. This stores its bridges and puts them into j->bridges. `begins` says that the
 * anchor is a new base. `step` is the patch file that leads from j->from to the anchor's version, or NULL. */
void gw_bridges_make(struct gw_publish_job *j, int begins, const char *step);
/* Drops them again, because the job's anchor is not published. */
void gw_bridges_discard(const struct gw_publish_job *j);

/* --- bridge_list.c, on the loop's thread --- */

/* Reads the slot. A damaged one counts as empty. */
void gw_publisher_load_bridges(struct gw_publisher *p);
/* The record now lists the job's anchor. Records its bridges, and tells the node of them. */
void gw_publisher_adopt_bridges(struct gw_publisher *p, const struct gw_publish_job *j);
/* Tells the node of the sources' manifests, which it does not find in the store after a restart. */
void gw_publisher_tell_sources(struct gw_publisher *p);
/* Fills in the head's anchors, each followed by its bridges. */
void gw_publisher_list_anchors(const struct gw_publisher *p, struct gw_head *h);
/* Whether the directory GW_ORIGIN_NAME is needed for the next anchor's bridge. */
int gw_publisher_needs_origin(const struct gw_publisher *p);

#endif
