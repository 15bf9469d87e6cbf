/*
 * Learns how many requests an engine computes at once, and how fast (proto/POOL.md, "Capacity").
 *
 * The evidence is the engine's own count of running requests, waiting requests and tokens. Unlike the time that a reply
 * takes, these depend neither on its length nor on the island's distance. The module reads no clock and does no I/O.
 */
#ifndef GW_POOL_CAPACITY_H
#define GW_POOL_CAPACITY_H

#include "pool/engine_load.h"

/* The owner zeroes it, and then calls gw_capacity_compare(). */
struct gw_capacity {
	uint32_t limit; /* Requests beyond so many are expected to wait. */
	double weight;	/* its speed, where the fleet's usual one is 1 */

	double peak; /* of its running requests; it falls only while others wait */
	double highest_peak;
	double slots;	       /* 0 until requests have had to wait */
	unsigned queue_points; /* of the samples in a row that have had a queue */
	unsigned calm_samples; /* at its limit and without a queue, since the last lasting one */
	int is_reported;
	double mean_outstanding;
	uint64_t token_counter, repeats; /* of that value */
	double tokens, request_seconds;	 /* recent sums */
	/* Without reports: the time of a reply that has not waited, and the replies of the current period. */
	uint64_t reply_ns, period_ends_ns, period_turn, period_sum_ns;
	uint32_t period_replies, ignored_periods;
};

/* Call it every second with the engine's latest report, if any. `outstanding` counts the pool's requests there. */
void gw_capacity_report(struct gw_capacity *c, const struct gw_engine_load *load, uint32_t outstanding);

/* A successful reply. Turns number the requests in the order of sending. Both counts include this request. */
struct gw_timed_reply {
	uint64_t sent_ns, turn, oldest_outstanding_turn;
	uint32_t outstanding_when_sent, outstanding;
};
/* Stands in for reports if an engine gives none. Returns 1 if the capacities must be compared again. */
int gw_capacity_time(struct gw_capacity *c, const struct gw_timed_reply *reply, uint64_t now_ns);

/* Add each engine to a zeroed fleet, and then compare each with it, which sets its limit and its weight. */
struct gw_fleet_capacity {
	double most_slots, highest_peak, speed_sum, speed_n;
};
void gw_capacity_add(struct gw_fleet_capacity *fleet, const struct gw_capacity *c);
void gw_capacity_compare(struct gw_capacity *c, const struct gw_fleet_capacity *fleet);

#define GW_CAPACITY_LOAD_MAX (UINT64_C(1) << 48)
/* A further request belongs where this is lowest. */
uint64_t gw_capacity_load(const struct gw_capacity *c, uint32_t outstanding);
/* Whether a request would wait so much longer at its own engine that it should leave its prefix cache behind. */
int gw_capacity_is_crowded(const struct gw_capacity *own, uint32_t own_outstanding, const struct gw_capacity *other,
			   uint32_t other_outstanding);
/* Whether that has lately been so on average, and the engine itself reports a queue. */
int gw_capacity_stays_crowded(const struct gw_capacity *own, const struct gw_capacity *other);

#endif
