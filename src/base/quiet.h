/*
 * The rate limit of the log, for events that others can cause or that recur: GW_QUIET_LINES of each in a period, and a
 * count of the rest. An event that has a key "reason" is counted by reason, so that a flood of one does not hide
 * another. No locks and no memory: it works in any thread at any time.
 */
#ifndef GW_BASE_QUIET_H
#define GW_BASE_QUIET_H

#include <stdatomic.h>
#include <stdint.h>

enum { GW_QUIET_LINES = 10, GW_QUIET_REASONS = 16 };
#define GW_QUIET_NS 10000000000ull

/* Of one event; zeroed at first. */
struct gw_quiet {
	struct {
		_Atomic uint32_t reason, said; /* a hash, 0 where free; the last one takes all further reasons */
	} v[GW_QUIET_REASONS];
	_Atomic uint64_t left_out;
};

int gw_quiet_may_say(struct gw_quiet *q, const char *reason);
/* Begins the next period. Returns how many lines were left out in the last. */
uint64_t gw_quiet_turn(struct gw_quiet *q);

#endif
