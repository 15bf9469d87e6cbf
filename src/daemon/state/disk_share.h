/*
 * Measures the disk of a publisher or a relay, so that the node can leave room for others on it (proto/STORE.md). A
 * host that only serves has rollout/space.h instead.
 */
#ifndef GW_DAEMON_DISK_SHARE_H
#define GW_DAEMON_DISK_SHARE_H

#include "daemon/common/env.h"

struct gw_disk_share {
	struct gw_job job;
	const struct gw_env *env;
	struct gw_timer timer;
	uint64_t room_bytes; /* what the job has found */
};

void gw_disk_share_begin(struct gw_disk_share *d, const struct gw_env *env);
/* Call this once env->stopping is set. A zeroed structure is fine. */
void gw_disk_share_end(struct gw_disk_share *d);

#endif
