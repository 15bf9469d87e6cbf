/*
 * Progress is the sign of life. Whatever can get stuck, such as a link, an engine, a transfer or a call to a file
 * system, has a count that changes whenever it advances. It is stalled for as long as it has work and that count stays
 * the same. Being slow is no stall, and neither is being idle.
 */
#ifndef GW_BASE_STALL_H
#define GW_BASE_STALL_H

#include <stdint.h>

/* vLLM and SGLang let one step take this long by default, and their warm-up twice as long. */
#define GW_ENGINE_STEP_NS 300000000000ull

/* All zeros is the idle state. */
struct gw_stall {
	uint64_t count, since_ns;
	int has_work;
};

/* Records an observation, and returns for how long the work has not advanced. `now_ns` is monotonic. */
static inline uint64_t gw_stall_observe(struct gw_stall *s, int has_work, uint64_t count, uint64_t now_ns)
{
	if (!has_work || !s->has_work || count != s->count)
		*s = (struct gw_stall){.count = count, .since_ns = now_ns, .has_work = has_work};
	return now_ns - s->since_ns;
}

#endif
