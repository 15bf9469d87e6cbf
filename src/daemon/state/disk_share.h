/*
 * Leaves room for others on the disk of a publisher or a relay (proto/STORE.md). Unless limits.disk is set, the store
 * may take a third of what it has now and what is free together. A host that only serves has rollout/space.h instead.
 */
#ifndef GW_DAEMON_DISK_SHARE_H
#define GW_DAEMON_DISK_SHARE_H

#include "daemon/common/env.h"

struct gw_disk_share {
	struct gw_job job;
	const struct gw_env *env;
	struct gw_timer timer;
	uint64_t store_bytes; /* the limit that the job has found, or 0 */
};

void gw_disk_share_begin(struct gw_disk_share *d, const struct gw_env *env);
/* Call this once env->stopping is set. A zeroed structure is fine. */
void gw_disk_share_end(struct gw_disk_share *d);

#endif
