#include "io/os/foreground.h"

#include <time.h>

#include "base/err.h"
#include "io/os/clock.h"

enum { POLL_NS = 10000000 };

static atomic_uint working;
static _Atomic uint64_t active_until_ns;

void gw_foreground_note(void)
{
	active_until_ns = gw_clock_mono_ns() + GW_YIELD_LINGER_NS;
}

void gw_foreground_begin(void)
{
	working++;
}

void gw_foreground_end(void)
{
	gw_foreground_note();
	working--;
}

int gw_foreground_is_active(uint64_t now_ns)
{
	return working || now_ns < active_until_ns;
}

int gw_foreground_yield(struct gw_yield *y, const atomic_int *stop)
{
	while (!atomic_load(stop)) {
		const uint64_t now_ns = gw_clock_mono_ns();

		if (!gw_yield_decide(y, gw_foreground_is_active(now_ns), now_ns))
			return 0;
		(void)nanosleep(&(struct timespec){.tv_nsec = POLL_NS}, NULL);
	}
	return GW_EINTR;
}
