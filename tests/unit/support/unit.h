/*
 * What all unit tests share: a main that runs one suite. A test program defines `suite()`.
 * CK_FORK=no in the environment keeps everything in one process, for debuggers and valgrind.
 */
#ifndef GW_TESTS_UNIT_H
#define GW_TESTS_UNIT_H

#include <check.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>

/*
 * libcheck writes the place of every assertion that holds to a file, only to say after which point a test crashed. In a loop,
 * that costs far more than the test itself. So after a source file's first thousand places, only every thousandth is written.
 */
static inline void unit_mark_point(const char *file, int line)
{
	static _Thread_local unsigned long count;

	if (++count < 1000 || count % 1000 == 0)
		_mark_point(file, line);
}
#define _mark_point unit_mark_point

/* The seed of a test's random choices: SEED of the environment, or a fixed one. Printed, for replays. */
static inline uint64_t unit_seed(void)
{
	const char *s = getenv("SEED");
	uint64_t v = s ? strtoull(s, NULL, 0) : 20260614;
	static int said;

	if (!said++)
		(void)fprintf(stderr, "SEED=%llu\n", (unsigned long long)v);
	return v;
}

#define UNIT_MAIN(make_suite) \
	int main(void) \
	{ \
		SRunner *r = srunner_create(make_suite()); \
		int failed; \
		srunner_run_all(r, CK_NORMAL); \
		failed = srunner_ntests_failed(r); \
		srunner_free(r); \
		return failed ? EXIT_FAILURE : EXIT_SUCCESS; \
	}

#endif
