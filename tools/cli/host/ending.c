#include "tools/cli/host/ending.h"

#include <signal.h>
#include <stdatomic.h>
#include <stddef.h>

#include "io/os/clock.h"
#include "wire/handover.h"

static _Atomic uint64_t began_ns;
static volatile sig_atomic_t first, is_urgent;
static bool is_caught;

void ending_begin(int signo)
{
	uint64_t never = 0;

	if (atomic_compare_exchange_strong(&began_ns, &never, gw_clock_mono_ns()))
		first = signo;
}

static void on_signal(int signo)
{
	ending_begin(signo);
	/* systemd sends SIGHUP together with SIGTERM, and so may a terminal that closes. */
	if (signo != SIGHUP &&
	    ((signo != first && first != SIGHUP) || gw_clock_mono_ns() - began_ns > GW_SAME_SIGNAL_NS))
		is_urgent = 1;
}

void ending_catch(void)
{
	static const int signals[] = {SIGINT, SIGTERM, SIGHUP};
	struct sigaction catch = {.sa_handler = on_signal}, old;

	for (size_t i = 0; i < sizeof signals / sizeof signals[0]; i++)
		if (signals[i] != SIGHUP || sigaction(SIGHUP, NULL, &old) || old.sa_handler != SIG_IGN)
			(void)sigaction(signals[i], &catch, NULL);
	is_caught = true;
}

int ending_is_caught(void)
{
	return is_caught;
}

int ending_signal(void)
{
	return first;
}

int ending_is_urgent(void)
{
	return is_urgent;
}
