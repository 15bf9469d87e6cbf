#include "io/zmq/lane_count.h"

#include "base/num.h"

/* Each share is about half of what one lane can carry, so the lanes double until something else is the limit. */
enum {
	THREAD_BYTES_PER_S = 200 << 20, /* One thread at a time decrypts, hashes and writes a lane's blocks. */
	BUFFER_BYTES = 1 << 20,		/* The kernel's default buffers limit the bytes in flight. */
	LOSSY_WINDOW_BYTES = 64 << 10,	/* Reno's window is 177 kB if one packet in 10,000 is lost. */
	/* After a pause, CUBIC and Reno restart with ten packets a lane (RFC 5681, section 4.1), and take four round
	 * trips to pass this. BBR resumes at its old rate, so more lanes would only leave a slow one to wait for. */
	RESTART_BYTES = 128 << 10,
};

uint64_t gw_lanes_needed(const struct gw_lane_sample *s)
{
	const uint64_t in_flight = s->bytes_per_s / 1000 * (s->min_round_trip_ns / 1000) / 1000;
	const uint64_t lane_bytes = s->restarts_slowly ? RESTART_BYTES : BUFFER_BYTES;
	const uint64_t needed = 1 + gw_max_u64(in_flight / lane_bytes, s->bytes_per_s / THREAD_BYTES_PER_S);
	/* A full path builds a queue before it drops packets, and more lanes would only add to its losses. Loss without
	 * a queue is random. CUBIC and Reno slow down for it all the same, but each lane only for its own. */
	const int has_queue = s->round_trip_ns > s->min_round_trip_ns + s->min_round_trip_ns / 4;

	if (!s->has_loss || has_queue)
		return needed;
	return gw_max_u64(needed, gw_min_u64(2ull * s->lanes, in_flight / LOSSY_WINDOW_BYTES));
}
