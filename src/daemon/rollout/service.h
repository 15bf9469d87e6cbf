/* Whether this host should be sent requests, and taking it out of service (proto/MONITOR.md). On the loop's thread. */
#ifndef GW_DAEMON_SERVICE_H
#define GW_DAEMON_SERVICE_H

#include "base/buf.h"
#include "wire/handover.h"
#include "wire/msg.h"

struct gw_rollout;

/* The engines that are attached; paused: in a commit. */
struct gw_service_engines {
	unsigned serving, paused, waiting, poisoned;
};
struct gw_service_engines gw_service_engines(struct gw_rollout *r);

/* `reasons` (may be NULL) gets a line for each thing that is against it. */
int gw_service_ready(struct gw_rollout *r, struct gw_wr *reasons);
/* Returns how many requests are under way at all gates. */
uint32_t gw_service_drain(struct gw_rollout *r, int on);
int gw_service_is_draining(const struct gw_rollout *r);
int gw_service_is_held(const struct gw_rollout *r);

#define GW_LEAVES_FOR_GOOD UINT64_MAX

/* Announces the end of the engine behind the gate at that address, or of all engines if it is empty. That lasts until
 * gw_service_stay() names the same `who`, and is independent of a drain. Returns how many requests are under way there. */
uint32_t gw_service_leave(struct gw_rollout *r, uint64_t who, struct gw_text gate, enum gw_leave phase);
void gw_service_stay(struct gw_rollout *r, uint64_t who);
/* That engine is not missed when it has gone. */
void gw_service_retire(struct gw_rollout *r, struct gw_text gate);

#endif
