/* The words of Policy-Version-Accept and weight_version. */
#include <string.h>

#include "gate.h"
#include "gate/want.h"

static struct gw_want want;
static struct gw_diag why;

static int header(const char *text)
{
	gw_want_any(&want);
	return gw_want_header(&want, text, strlen(text), &why);
}

static int both(const char *in_header, const char *in_body)
{
	ck_assert_int_eq(header(in_header), 0);
	return gw_want_json(&want, (const uint8_t *)in_body, strlen(in_body), &why);
}

static int json(const char *text)
{
	return both("", text);
}

START_TEST(both_spellings_say_the_same)
{
	struct gw_want first;

	ck_assert_int_eq(header("run=1F3a, min=120 ,max=124,max-lag=4, wait=2000ms, span=single"), 0);
	first = want;
	ck_assert_int_eq(json("{\"run\": \"1f3a\", \"min_version\": 120, \"exact_version\": null, \"max_version\": 124, "
			      "\"max_lag\": 4, \"wait_ms\": 2000, \"single\": true}"), 0);
	ck_assert_mem_eq(&first, &want, sizeof want);
	ck_assert_uint_eq(want.min, 120);
	ck_assert_uint_eq(want.max, 124);
	ck_assert_uint_eq(want.lag, 4);
	ck_assert_uint_eq(want.wait_ns, 2000000000);
	ck_assert(want.single);
	ck_assert_int_eq(header("wait=2s"), 0);
	ck_assert_uint_eq(want.wait_ns, 2000000000);
}
END_TEST

START_TEST(nothing_said_takes_all)
{
	static const char *const nothing[] = {"{}", "null", "{\"run\": null}", " { } "};
	static const uint8_t run[16] = {7};

	for (size_t i = 0; i < sizeof nothing / sizeof nothing[0]; i++) {
		ck_assert_int_eq(json(nothing[i]), 0);
		ck_assert(gw_want_takes(&want, run, 0) && gw_want_takes(&want, run, UINT64_MAX - 1));
		ck_assert(!want.single);
	}
	ck_assert_int_eq(header(""), 0);
	ck_assert(gw_want_takes(&want, run, 0));
}
END_TEST

START_TEST(exact_is_one_version_and_single)
{
	static const uint8_t run[16] = {7};

	ck_assert_int_eq(json("{\"exact_version\": 12}"), 0);
	ck_assert(want.single && gw_want_takes(&want, run, 12));
	ck_assert(!gw_want_takes(&want, run, 11) && !gw_want_takes(&want, run, 13));
	ck_assert_int_eq(header("exact=12,min=13"), GW_EMALFORMED);
}
END_TEST

START_TEST(the_header_and_the_body_both_hold)
{
	static const char *const contradictions[][2] = {
		{"min=5", "{\"max_version\": 4}"},   {"max=4", "{\"exact_version\": 5}"},
		{"exact=4", "{\"exact_version\": 5}"}, {"run=1f3a", "{\"run\": \"1f3b\"}"},
		{"run=1f3a5", "{\"run\": \"1f3a66\"}"}, {"run=1f3a66", "{\"run\": \"1f3a5\"}"},
	};
	static const char *const weaker[] = {
		"null", "{}", "{\"single\": false, \"run\": \"1f3a\"}",
		"{\"min_version\": 1, \"max_version\": 99, \"max_lag\": 9, \"wait_ms\": 9000}",
	};
	static const char strict[] = "run=1f3a5, min=3, max=7, max-lag=2, wait=1s, span=single";
	struct gw_want alone;

	ck_assert_int_eq(header(strict), 0);
	alone = want;
	for (size_t i = 0; i < sizeof weaker / sizeof weaker[0]; i++) {
		ck_assert_int_eq(both(strict, weaker[i]), 0);
		ck_assert_mem_eq(&alone, &want, sizeof want);
	}
	ck_assert_int_eq(both("run=1f3a, min=3, max=9, max-lag=4, wait=2s",
			      "{\"run\": \"1f3a5\", \"max_version\": 7, \"max_lag\": 2, \"wait_ms\": 1000, \"single\": true}"), 0);
	ck_assert_mem_eq(&alone, &want, sizeof want);
	for (size_t i = 0; i < sizeof contradictions / sizeof contradictions[0]; i++)
		ck_assert_msg(both(contradictions[i][0], contradictions[i][1]) == GW_EMALFORMED, "%s", contradictions[i][0]);
	/* A pool of 0.5.0 gives only the body the run of the gate's precision. */
	ck_assert_int_eq(both("run=1f3a5500000000000000000000000000", "{\"run\": \"1f3a5500000000000000000000000001\"}"), 0);
	ck_assert_uint_eq(want.run[15], 1);
}
END_TEST

START_TEST(a_run_is_named_by_its_first_digits)
{
	static const uint8_t run[16] = {0x1f, 0x3a, 0x55}, other[16] = {0x1f, 0x3a, 0x65}, third[16] = {0x1f, 0x3b};

	ck_assert_int_eq(header("run=1f3a"), 0);
	ck_assert(gw_want_takes_run(&want, run) && gw_want_takes_run(&want, other) && !gw_want_takes_run(&want, third));
	ck_assert_int_eq(header("run=1f3a5"), 0);
	ck_assert(gw_want_takes_run(&want, run) && !gw_want_takes_run(&want, other));
	ck_assert_int_eq(header("run=1f3a5500000000000000000000000000"), 0);
	ck_assert(gw_want_takes_run(&want, run));
}
END_TEST

START_TEST(what_is_odd_is_refused_with_words)
{
	static const char *const headers[] = {
		"min", "min=", "min=-1", "min=1.0", "min=18446744073709551616", "min=18446744073709551615", "min=1,min=1", "min=2,max=1",
		"wait=1", "wait=1m", "wait=ms", "span=many", "run=1f", "run=1f3g", "run=1f3a55000000000000000000000000001", "mind=1", ",",
		"min=1;max=2", "max-lag=0x1",
	};
	static const char *const bodies[] = {
		"1", "\"x\"", "[]", "{\"min_version\": \"v1\"}", "{\"min_version\": 1.5}", "{\"min_version\": -1}",
		"{\"min_version\": 1, \"min_version\": 1}", "{\"min\": 1}", "{\"single\": 2}", "{\"run\": 12}", "{\"wait_ms\": 99999999999999999}",
		"{\"min_version\": 1", "{} {}", "{\"min_version\": 1,}", "", "{\"a_name_longer_than_any_that_is_known_here\": 1}",
	};

	for (size_t i = 0; i < sizeof headers / sizeof headers[0]; i++) {
		why.text[0] = 0;
		ck_assert_msg(header(headers[i]) == GW_EMALFORMED, "%s", headers[i]);
		ck_assert_msg(why.text[0] != 0, "%s", headers[i]);
	}
	for (size_t i = 0; i < sizeof bodies / sizeof bodies[0]; i++) {
		why.text[0] = 0;
		ck_assert_msg(json(bodies[i]) == GW_EMALFORMED, "%s", bodies[i]);
		ck_assert_msg(why.text[0] != 0, "%s", bodies[i]);
	}
}
END_TEST

TCase *gate_want_tests(void)
{
	TCase *t = tcase_create("want");

	tcase_add_test(t, both_spellings_say_the_same);
	tcase_add_test(t, nothing_said_takes_all);
	tcase_add_test(t, exact_is_one_version_and_single);
	tcase_add_test(t, the_header_and_the_body_both_hold);
	tcase_add_test(t, a_run_is_named_by_its_first_digits);
	tcase_add_test(t, what_is_odd_is_refused_with_words);
	return t;
}
