/*
 * Where each run that a rewind or a rollback has begun branches off an earlier one. The objects that would show this
 * are evicted in time, while a kept version of the earlier run stays. The first precision saves the list for all, in
 * the slot `ancestry-POLICY` (proto/STORE.md). All functions run on the loop's thread.
 */
#ifndef GW_DAEMON_PUBLISH_ANCESTRY_H
#define GW_DAEMON_PUBLISH_ANCESTRY_H

#include "board/archive.h"

enum { GW_ANCESTRY_MAX = 1024 };

struct gw_publisher;

struct gw_ancestry {
	struct gw_branch_point points[GW_ANCESTRY_MAX]; /* the oldest first */
	size_t count;
};

int gw_ancestry_load(struct gw_publisher *p, struct gw_diag *why);
/* Notes durably that the stored object `first` begins a run that continues `parent`. Call it before that run is
 * recorded. An entry for a run that never begins does no harm. */
int gw_ancestry_add(struct gw_publisher *p, const struct gw_digest *first, const uint8_t parent[GW_RUN_BYTES],
		    struct gw_diag *why);
/* Marks the lineage of the current run in the archive of any precision's publisher. */
void gw_ancestry_mark_lineage(const struct gw_publisher *p, struct gw_archive *archive);

#endif
