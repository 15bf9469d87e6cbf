/*
 * Scrubbing: the resident weights are proven again every so often, while nothing is being committed. Memory that a fault has
 * changed is found by its tensor and rank, the engine stops (poisoned), and what leads to a known version cures it.
 */
#ifndef GW_DAEMON_SCRUB_H
#define GW_DAEMON_SCRUB_H

#include "base/yield.h"
#include "daemon/attach/attach.h"

struct gw_scrub {
	struct gw_loop *loop;
	struct gw_attach *attach;
	uint64_t every_ns;
	struct gw_timer timer;
	struct gw_yield yield; /* A scrub holds up staging, so it is put off during a step, by at most every_ns. */
};

/* every_ns 0: only when asked. */
void gw_scrub_begin(struct gw_scrub *s, struct gw_loop *loop, struct gw_attach *attach, uint64_t every_ns);
void gw_scrub_end(struct gw_scrub *s);

#endif
