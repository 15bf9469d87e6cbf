/* What tools ask about a policy that this host publishes: `godwit seed status`, `gc`, `withdraw`. On the loop's thread. */
#ifndef GW_DAEMON_SEED_REQUESTS_H
#define GW_DAEMON_SEED_REQUESTS_H

#include "daemon/control/control.h"
#include "daemon/publish/publishers.h"

struct gw_seed_requests {
	const struct gw_publishers *publishers;
	struct gw_control *control;
};

/* Answers; GW_EUNKNOWN for a message that is another's. */
int gw_seed_requests_handle(const struct gw_seed_requests *c, uint64_t who, const struct gw_msg *m);

#endif
