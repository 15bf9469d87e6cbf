/* Numbers, paths and queries. The expected values are those of Pydantic 2.14, Starlette 1.11 and FastAPI 0.170. */
#include <math.h>
#include <string.h>

#include "gate.h"
#include "gate/pick.h"
#include "gate/route.h"
#include "gate/want.h"

static struct gw_bytes bytes_of(const char *text)
{
	return (struct gw_bytes){(const uint8_t *)text, strlen(text)};
}

/* Returns what a constraint makes of the value, after checking that any other member is read in the same way. */
static int read_count(const char *value, uint64_t *out)
{
	struct gw_want want;
	char body[256];
	const int n = snprintf(body, sizeof body, "{\"min_version\": %s }", value);
	const int is_count = gw_pick_count(bytes_of(value), out);

	gw_want_any(&want);
	ck_assert_msg(is_count == !gw_want_json(&want, (const uint8_t *)body, (size_t)n, NULL), "%s", value);
	ck_assert(is_count ? want.min == *out : !*out);
	return is_count;
}

START_TEST(every_spelling_of_a_whole_number_is_read)
{
	static const char *const twenties[] = {"20",
					       "\"20\"",
					       "20.0",
					       "2e1",
					       "2E+1",
					       "200e-1",
					       "\"20.00\"",
					       "\" 20 \"",
					       "\"\\t20\\n\"",
					       "\"+20\"",
					       "\"020\"",
					       "\"2_0\"",
					       "\"2_0.0\"",
					       "\"\\u0032\\u0030\"",
					       "\"\\u00a020\\u2003\""};
	static const char *const others[] = {"20.5",	 "-1",	    "\"-1\"",	     "\"20.\"",	 "\"2e1\"", "\"_20\"",
					     "\"2__0\"", "\"20_\"", "\"0x14\"",	     "\"true\"", "\"2 0\"", "\"\"",
					     "\" \"",	 "\"inf\"", "\"20\\u0000\"", "1e20",	 "[20]",    "{}"};
	uint64_t n;

	for (size_t i = 0; i < sizeof twenties / sizeof twenties[0]; i++)
		ck_assert_msg(read_count(twenties[i], &n) && n == 20 && gw_pick_real(bytes_of(twenties[i])) == 20, "%s",
			      twenties[i]);
	for (size_t i = 0; i < sizeof others / sizeof others[0]; i++)
		ck_assert_msg(!read_count(others[i], &n), "%s", others[i]);
	ck_assert(read_count("true", &n) && n == 1 && read_count("-0.0", &n) && n == 0);
	ck_assert(read_count("\"9007199254740993.0\"", &n) && n == UINT64_C(9007199254740993));
	ck_assert(read_count("9223372036854775807", &n) && !gw_pick_count(bytes_of("9223372036854775808"), &n));
	ck_assert(gw_pick_real(bytes_of("\".5\"")) == 0.5 && gw_pick_real(bytes_of("\"2e1\"")) == 20);
	ck_assert(isnan(gw_pick_real(bytes_of("\"0x14\""))) && isnan(gw_pick_real((struct gw_bytes){0})));
}
END_TEST

START_TEST(a_constraint_takes_lax_times_and_booleans)
{
	static const char body[] = "{\"wait_ms\": 1100.5, \"single\": \"yes\", \"max_version\": 18446744073709551614}";
	struct gw_want want;

	gw_want_any(&want);
	ck_assert(!gw_want_json(&want, (const uint8_t *)body, strlen(body), NULL));
	ck_assert(want.wait_ns == 1100500000 && want.single && want.max == UINT64_MAX - 1);
}
END_TEST

START_TEST(paths_are_spelled_as_starlette_reads_them)
{
	static const char *const rows[][2] = {{"/v1/completions/", "/v1/completions"},
					      {"/pause//?mode=a/", "/pause?mode=a/"},
					      {"/v1%2Fp%61use%2f?a=%61", "/v1/pause?a=%61"},
					      {"/v1/models/", "/v1/models"},
					      {"//", "/"},
					      {"/", "/"},
					      {"/v1//pause", "/v1//pause"},
					      {"/a%3Fb%20%0a%2561%6", "/a%3Fb%20%0a%2561%6"},
					      {"/v1/models/org%2Fmodel", "/v1/models/org%2Fmodel"},
					      {"?a/", "?a/"}};
	static const char *const blocked[] = {"/flush%5fcache/", "/v1/models/%2e%2e/%2E./flush_cache",
					      "/v1/models/%%32e%%32e/x", "/v1/models/%252e%252e/x/"};
	char room[GW_ROUTE_TARGET_BYTES];

	for (size_t i = 0; i < sizeof rows / sizeof rows[0]; i++) {
		const struct gw_http_text t =
			gw_route_normalise((struct gw_http_text){rows[i][0], strlen(rows[i][0])}, room);

		ck_assert_msg(t.n == strlen(rows[i][1]) && !memcmp(t.p, rows[i][1], t.n), "%s", rows[i][0]);
	}
	for (size_t i = 0; i < sizeof blocked / sizeof blocked[0]; i++) {
		const struct gw_http_text t =
			gw_route_normalise((struct gw_http_text){blocked[i], strlen(blocked[i])}, room);

		ck_assert_int_eq(gw_route_find(GW_KIND_SGLANG, (struct gw_http_text){"GET", 3}, t), GW_ROUTE_BLOCKED);
	}
}
END_TEST

START_TEST(queries_are_read_as_fastapi_reads_them)
{
	static const char *const rows[][2] = {{"", "default"},
					      {"?", "default"},
					      {"?xmode=a&modes=b", "default"},
					      {"?mode=a&mode=b", "b"},
					      {"?&z=1&&m%6fde=k%65ep+x&", "keep x"},
					      {"?mode", ""},
					      {"?mode=%zz;n=3", "%zz;n=3"},
					      {"?mode=far_too_long_to_fit", ""},
					      {"?mode=keep%00", ""}};
	char room[GW_PICK_QUOTED_BYTES];
	uint64_t n;

	for (size_t i = 0; i < sizeof rows / sizeof rows[0]; i++) {
		char mode[16] = "default";

		(void)gw_route_parameter(rows[i][0], "mode", mode, sizeof mode);
		ck_assert_str_eq(mode, rows[i][1]);
	}
	ck_assert(gw_pick_count(gw_pick_parameter("?n=%2B5.0", "n", room), &n) && n == 5);
	ck_assert(gw_pick_is_true(gw_pick_parameter("?b=True", "b", room)) && !gw_pick_parameter("?b=1", "n", room).n);
}
END_TEST

TCase *gate_pick_tests(void)
{
	TCase *t = tcase_create("pick");

	tcase_add_test(t, every_spelling_of_a_whole_number_is_read);
	tcase_add_test(t, a_constraint_takes_lax_times_and_booleans);
	tcase_add_test(t, paths_are_spelled_as_starlette_reads_them);
	tcase_add_test(t, queries_are_read_as_fastapi_reads_them);
	return t;
}
