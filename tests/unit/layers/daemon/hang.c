/* The rule by which `godwit serve` ends an engine, on a real process and with a clock that the test advances. */
#include "tools/cli/host/hang.h"

#include <signal.h>
#include <sys/wait.h>
#include <unistd.h>

#include "tests/unit/support/unit.h"

START_TEST(an_engine_that_waits_for_a_processor_is_not_idle)
{
	const uint64_t hour_ns = 3600000000000;
	const pid_t engine = fork();
	struct hang starved = {0}, stopped = {0};

	ck_assert_int_ge(engine, 0);
	if (!engine)
		for (;;)
			(void)getppid();
	(void)setpgid(engine, engine);
	for (uint64_t hours = 1; hours <= 2; hours++)
		(void)hang_observe(&starved, engine, 0, hours * hour_ns);
	(void)kill(engine, SIGSTOP);
	(void)waitpid(engine, NULL, WUNTRACED);
	for (uint64_t hours = 1; hours <= 2; hours++)
		(void)hang_observe(&stopped, engine, 0, hours * hour_ns);
	(void)kill(engine, SIGKILL);
	ck_assert_uint_gt(starved.stalled_ns, 0);
	ck_assert_uint_eq(starved.stalled_ns, stopped.stalled_ns / HANG_BUSY_FACTOR);
}
END_TEST

static Suite *hang_suite(void)
{
	Suite *s = suite_create("hang");
	TCase *t = tcase_create("rule");

	tcase_set_timeout(t, 60);
	tcase_add_test(t, an_engine_that_waits_for_a_processor_is_not_idle);
	suite_add_tcase(s, t);
	return s;
}

UNIT_MAIN(hang_suite)
