/*
 * Outlier detection: finds the islands that fail or hang where others do not, and ejects them from the routing until
 * they answer a probe (proto/POOL.md, "Broken islands"). A probe is the pool's own request for one token.
 *
 * As in Envoy, replies are the evidence and ejections back off. Unlike there, a target is ejected only if another one
 * in service, the witness, has shown that the requests are not at fault. So the last one in service is never ejected.
 *
 * The owner reports how each generation request ends before it tells the routing. The machine reads no clock and does
 * no I/O, and keeps its state in the routing's targets and requests.
 */
#ifndef GW_POOL_OUTLIER_H
#define GW_POOL_OUTLIER_H

#include "pool/routing.h"

/* The owner fills in the first two members and zeroes the rest. */
struct gw_outliers {
	struct gw_routing *routing;
	uint64_t hang_ns; /* 0: no target is ejected for hanging */
	/* The longest silence that a target has lately ended by itself, and when that is forgotten. */
	uint64_t longest_silence_ns, forget_ns;
	uint64_t longest_reply_ns, forget_reply_ns; /* the same for the time that a request has taken */
	int has_changed;			    /* A target has been ejected or restored. The owner clears this. */
};

enum gw_outlier_action {
	GW_OUTLIER_NOTHING,
	GW_OUTLIER_PROBE, /* Send a probe in place of any earlier one, and report its end. */
	GW_OUTLIER_HANGS, /* The target is ejected, and its requests hang. Take them away from it. */
};

/* The target has sent a part of a generation's reply, or its engine has counted more tokens. */
void gw_outliers_progress(struct gw_outliers *o, struct gw_target *t, uint64_t now_ns);
/* Whether the owner should ask the target's engine if it is computing, by a means that does not wait in its queue. */
int gw_outliers_doubts(const struct gw_target *t);
/* The engine has said that it is. */
void gw_outliers_alive(struct gw_target *t, uint64_t now_ns);
/* The request's target has given a whole reply without an error. */
void gw_outliers_succeeded(struct gw_outliers *o, struct gw_routed *q, uint64_t now_ns);
/* It has answered with an error, which may be the request's fault, or has broken the reply off. */
void gw_outliers_failed(struct gw_outliers *o, struct gw_routed *q, const char *error, uint64_t now_ns);
/* `status` is 0 if the probe has ended without an answer. */
void gw_outliers_probed(struct gw_outliers *o, struct gw_target *t, unsigned status, uint64_t now_ns);
/* The owner calls this about once a second for each target. */
enum gw_outlier_action gw_outliers_tick(struct gw_outliers *o, struct gw_target *t, uint64_t now_ns);
/* So it does this one, which returns for how long the target has had no request because it stays below the floor. */
uint64_t gw_outliers_time_unused(const struct gw_outliers *o, struct gw_target *t, uint64_t now_ns);

#endif
