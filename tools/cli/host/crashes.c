/* Tells the user of `up` and `serve` how earlier daemons of a host ended. */
#include <stdio.h>
#include <time.h>

#include "io/os/clock.h"
#include "report/exits.h"
#include "tools/cli/host/host.h"

void crashes_show(struct args *a, const char *state, uint64_t *shown_ns)
{
	const uint64_t oldest_ns = gw_clock_wall_ns() - GW_EXITS_SHOWN_S * 1000000000ull;
	struct gw_exits exits;

	gw_exits_read(&exits, a->fs, state);
	for (size_t i = exits.n; i--;) {
		const struct gw_exit *e = &exits.v[i];
		const time_t at = (time_t)(e->wall_ns / 1000000000);
		char when[32] = "";
		struct tm tm;

		if (e->kind == GW_EXIT_RUNNING || e->wall_ns <= *shown_ns || e->wall_ns < oldest_ns)
			continue;
		*shown_ns = e->wall_ns;
		if (localtime_r(&at, &tm))
			(void)strftime(when, sizeof when, "%Y-%m-%d %H:%M:%S", &tm);
		progress_end();
		if (e->kind == GW_EXIT_CRASHED)
			(void)fprintf(stderr,
				      "godwit: the daemon crashed at %s: %s; `godwit bugreport` has the details\n",
				      when, e->cause);
		else
			(void)fprintf(
				stderr,
				"godwit: the daemon was killed before %s, either by SIGKILL, for lack of memory, or "
				"with its machine\n",
				when);
	}
}
