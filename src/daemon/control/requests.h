/*
 * The control requests about this host and its mesh: publishing, the health of all hosts, policies, objects. Those
 * about the engine are daemon/control/engine_requests.h's.
 */
#ifndef GW_DAEMON_REQUESTS_H
#define GW_DAEMON_REQUESTS_H

#include "daemon/common/env.h"
#include "daemon/control/control.h"

struct gw_requests;

/* The subsystems that requests read or command. All of them outlive the requests. */
struct gw_requests_targets {
	const struct gw_env *env;
	const struct gw_identity *identity;
	const struct gw_links *links;
	const struct gw_publishers *publishers;
	struct gw_surveys *surveys;
	struct gw_told *told;
	struct gw_rollout *rollout;
	struct gw_members *members;
	struct gw_island_pool *island_pool; /* or NULL */
	const struct gw_inventory *inventory;
};

int gw_requests_new(struct gw_requests **out, const struct gw_requests_targets *targets);
void gw_requests_free(struct gw_requests *r);
/* Once the control socket is made: where answers go. */
void gw_requests_join(struct gw_requests *r, struct gw_control *control);
/* GW_EUNKNOWN for what is not about these. */
int gw_requests_handle(struct gw_requests *r, uint64_t who, const struct gw_msg *m);

#endif
