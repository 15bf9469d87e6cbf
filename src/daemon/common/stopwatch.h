/* Measures the phases of one publication for the ledger. Any thread may use a stopwatch, but only one at a time. */
#ifndef GW_DAEMON_STOPWATCH_H
#define GW_DAEMON_STOPWATCH_H

#include "report/phases.h"

/* A zeroed one is waiting, from `since` on if that is set. */
struct gw_stopwatch {
	enum gw_phase phase;
	struct gw_usage since;
	struct gw_phase_cost costs[GW_PHASES];
};

struct gw_usage gw_usage_now(void);

/* Ends the current phase and begins another. Entering the same phase again brings its cost up to date. */
void gw_stopwatch_enter(struct gw_stopwatch *s, enum gw_phase phase);

#endif
