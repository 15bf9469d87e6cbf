/*
 * The periodic scrub verifies the weights in an engine's memory in short slices, each against the version that is served
 * at that moment. It therefore keeps its place across steps. A slice runs on one worker, and the engine's state machine
 * knows nothing of it. It begins only while the engine is at rest, and no staging is reported before it has ended, so
 * nothing writes what it reads.
 *
 * A slice that fails leads to a full verification. That names the tensor and the rank, and poisons the engine.
 */
#ifndef GW_DAEMON_SCRUB_H
#define GW_DAEMON_SCRUB_H

#include "base/yield.h"
#include "daemon/attach/attach.h"

struct gw_scrub {
	struct gw_job job;
	struct gw_loop *loop;
	struct gw_attach *attach;
	uint64_t every_ns;
	struct gw_timer timer;
	struct gw_yield yield;
	struct gw_attach_group *group; /* These two are those of the slice that is under way. */
	struct gw_table *table;
};

/* every_ns 0: only when asked. */
void gw_scrub_begin(struct gw_scrub *s, struct gw_loop *loop, struct gw_attach *attach, uint64_t every_ns);
void gw_scrub_end(struct gw_scrub *s);

#endif
