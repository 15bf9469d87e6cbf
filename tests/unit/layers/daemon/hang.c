/* What `godwit serve` sees of a real process that may hang. tests/sim/serve_test has the rule that judges it. */
#include "tools/cli/host/processes.h"

#include <signal.h>
#include <sys/wait.h>
#include <unistd.h>

#include "tests/unit/support/unit.h"

START_TEST(an_engine_that_waits_for_a_processor_is_not_idle)
{
	const pid_t engine = fork();
	struct usage starved, stopped;

	ck_assert_int_ge(engine, 0);
	if (!engine)
		for (;;)
			(void)getppid();
	(void)setpgid(engine, engine);
	starved = usage_of(engine);
	(void)kill(engine, SIGSTOP);
	(void)waitpid(engine, NULL, WUNTRACED);
	stopped = usage_of(engine);
	(void)kill(engine, SIGKILL);
	ck_assert(starved.is_runnable && !stopped.is_runnable);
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
