#include "report/phases.h"

#include "base/num.h"

const char *gw_phase_name(enum gw_phase phase)
{
	static const char *const names[GW_PHASES] = {"waiting", "loading",    "comparing", "encoding",
						     "storing", "announcing", "advancing", "fetching",
						     "staging", "committing", "attaching", "unpacking"};

	return names[phase];
}

/* The wall clock may be set back, and the serial time falls when a parallel task ends. */
static uint64_t growth(uint64_t from, uint64_t to)
{
	return to > from ? to - from : 0;
}

void gw_phase_add(struct gw_phase_cost *cost, const struct gw_usage *from, const struct gw_usage *to)
{
	uint64_t cpu_ns = growth(from->cpu_ns, to->cpu_ns);

	if (!cost->began_ns)
		cost->began_ns = from->wall_ns;
	cost->used.wall_ns += growth(from->wall_ns, to->wall_ns);
	cost->used.cpu_ns += cpu_ns;
	cost->used.serial_ns += gw_min_u64(growth(from->serial_ns, to->serial_ns), cpu_ns);
	cost->used.written_bytes += growth(from->written_bytes, to->written_bytes);
}
