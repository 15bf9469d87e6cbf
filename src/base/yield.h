/*
 * The rule by which background work yields to steps and to requests. It waits for them, and pays for that with credit
 * that it has earned by working. So it pauses entirely for those that are rare. If they never end, it still runs for a
 * quarter of the time beside steps, half beside requests, and a fifth beside both. Each has its own credit, because
 * requests would otherwise leave none for the next step.
 */
#ifndef GW_BASE_YIELD_H
#define GW_BASE_YIELD_H

#include <stdint.h>

/* A step counts as under way for this long after its last activity, which bridges a round trip. */
#define GW_YIELD_LINGER_NS 300000000ull

enum { GW_YIELD_STEP = 1, GW_YIELD_REQUESTS = 2 };
enum { GW_YIELD_CREDIT_PER_WORK = 3, GW_YIELD_REQUESTS_MAX_NS = 1000000000 };

/* Starts zeroed, except for max_ns and `ignored`. */
struct gw_yield {
	int64_t max_ns;			      /* the longest wait for steps; with 0, the work never yields */
	int ignored;			      /* the kinds of demand that it does not wait for */
	int64_t credit_ns, request_credit_ns; /* negative if the last wait took longer than it should have */
	uint64_t decided_ns;
	int waits_for; /* GW_YIELD_STEP, GW_YIELD_REQUESTS or 0 */
};

static inline void gw_yield_add_credit(int64_t *credit_ns, int64_t ns, int64_t max_ns)
{
	ns += *credit_ns;
	*credit_ns = ns > max_ns ? max_ns : ns < -max_ns ? -max_ns : ns;
}

/* Returns whether the work should wait now. It is taken to have obeyed the previous decision. `demand` has a bit for
 * each of the two that is under way, and `now_ns` is monotonic. */
static inline int gw_yield_decide(struct gw_yield *y, int demand, uint64_t now_ns)
{
	const int64_t ns = y->decided_ns ? (int64_t)(now_ns - y->decided_ns) : 0;

	if (y->waits_for != GW_YIELD_REQUESTS)
		gw_yield_add_credit(&y->credit_ns, y->waits_for ? -ns : GW_YIELD_CREDIT_PER_WORK * ns, y->max_ns);
	if (y->waits_for != GW_YIELD_STEP)
		gw_yield_add_credit(&y->request_credit_ns, y->waits_for ? -ns : ns,
				    y->max_ns ? GW_YIELD_REQUESTS_MAX_NS : 0);
	y->decided_ns = now_ns;
	demand &= ~y->ignored;
	y->waits_for = y->credit_ns > 0 ? demand & GW_YIELD_STEP : 0;
	if (!y->waits_for && y->request_credit_ns > 0)
		y->waits_for = demand & GW_YIELD_REQUESTS;
	return y->waits_for != 0;
}

#endif
