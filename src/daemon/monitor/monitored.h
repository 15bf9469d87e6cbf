/* The subsystems that the metrics, the probes and the status page read. All of them outlive the monitor. */
#ifndef GW_DAEMON_MONITORED_H
#define GW_DAEMON_MONITORED_H

#include "daemon/common/env.h"

struct gw_monitored {
	const struct gw_env *env;
	const struct gw_identity *identity;
	const struct gw_publishers *publishers;
	struct gw_links *links;
	struct gw_surveys *surveys;
	struct gw_rollout *rollout;
	struct gw_island_pool *island_pool; /* the pool, or NULL */
};

#endif
