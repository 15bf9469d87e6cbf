/*
 * The rule by which background work yields to steps. It waits while a step is under way, and pays for that with credit
 * that it has earned by working. So it pauses entirely for steps that are rare, and still runs for a quarter of the
 * time if they never end.
 */
#ifndef GW_BASE_YIELD_H
#define GW_BASE_YIELD_H

#include <stdint.h>

/* A step counts as under way for this long after its last activity, which bridges a round trip. */
#define GW_YIELD_LINGER_NS 300000000ull

enum { GW_YIELD_CREDIT_PER_WORK = 3 };

/* Starts zeroed, except for max_ns. */
struct gw_yield {
	int64_t max_ns;	   /* the longest wait; with 0, the work never yields */
	int64_t credit_ns; /* negative if the last wait took longer than it should have */
	uint64_t decided_ns;
	int is_waiting;
};

/* Returns whether the work should wait now. It is taken to have obeyed the previous decision. `now_ns` is monotonic. */
static inline int gw_yield_decide(struct gw_yield *y, int step_is_under_way, uint64_t now_ns)
{
	const int64_t elapsed_ns = y->decided_ns ? (int64_t)(now_ns - y->decided_ns) : 0;
	const int64_t credit_ns = y->credit_ns + (y->is_waiting ? -elapsed_ns : GW_YIELD_CREDIT_PER_WORK * elapsed_ns);

	y->credit_ns = credit_ns > y->max_ns ? y->max_ns : credit_ns < -y->max_ns ? -y->max_ns : credit_ns;
	y->decided_ns = now_ns;
	y->is_waiting = step_is_under_way && y->credit_ns > 0;
	return y->is_waiting;
}

#endif
