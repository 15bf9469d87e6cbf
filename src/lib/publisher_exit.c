#include "lib/publisher_exit.h"

#include <assert.h>
#include <poll.h>
#include <pthread.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>

#include "io/os/clock.h"
#include "lib/godwit.h"

enum { EXIT_MS = 10000 }; /* A process that has failed must go, even if the daemon does not answer. */

static atomic_int holds, has_begun, is_failure, has_waited_at_exit;

void gw_put_exit_hold(void)
{
	holds++;
}

void gw_put_exit_release(void)
{
	const int before = holds--;

	assert(before > 0);
}

int gw_put_exit_has_begun(void)
{
	return has_begun;
}

int gw_put_exit_is_failure(void)
{
	return is_failure;
}

void gw_put_exit_report(uint64_t version, const char *reason)
{
	(void)fprintf(stderr, "godwit: version %llu was not published: %s\n", (unsigned long long)version, reason);
}

void godwit_before_exit(int status)
{
	const uint64_t deadline_ns = status ? gw_clock_mono_ns() + (uint64_t)EXIT_MS * 1000000 : UINT64_MAX;

	/* A thread that sees the exit must also see the failure, or it would tell the daemon of a success. */
	if (status)
		is_failure = 1;
	has_begun = 1;
	while (holds && gw_clock_mono_ns() < deadline_ns)
		(void)poll(NULL, 0, 1);
	if (holds)
		(void)fputs("godwit: the last version may be lost, because the process exits before the daemon has "
			    "answered\n",
			    stderr);
}

static void wait_at_exit(int status, void *unused)
{
	(void)unused;
	if (!atomic_exchange(&has_waited_at_exit, 1))
		godwit_before_exit(status);
}

void gw_put_exit_precede_driver(void)
{
	static atomic_int is_installed;

	if (!atomic_exchange(&is_installed, 1))
		(void)on_exit(wait_at_exit, NULL);
}

static void reset_in_child(void)
{
	holds = 0;
	has_begun = 0;
	is_failure = 0;
	has_waited_at_exit = 0;
}

/* The library is linked so that it is never unloaded, because on_exit keeps the function's address. */
__attribute__((constructor)) static void install_handlers(void)
{
	(void)pthread_atfork(NULL, NULL, reset_in_child);
	(void)on_exit(wait_at_exit, NULL);
}
