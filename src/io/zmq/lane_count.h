/* The rule for how many direct lanes a link needs. It does no I/O. */
#ifndef GW_IO_ZMQ_LANE_COUNT_H
#define GW_IO_ZMQ_LANE_COUNT_H

#include <stdint.h>

/* What the lanes of a link did during about a second. */
struct gw_lane_sample {
	unsigned lanes; /* that were up */
	uint64_t bytes_per_s;
	uint64_t min_round_trip_ns, round_trip_ns;
	int has_loss;
	int restarts_slowly; /* This end lacks BBR, and the other is assumed to be like it. */
};

/* At least 1, and not limited otherwise. A link keeps the largest number that it has needed. */
uint64_t gw_lanes_needed(const struct gw_lane_sample *s);

#endif
