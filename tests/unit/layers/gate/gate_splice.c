/* What becomes of a request's body. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/rng.h"
#include "gate.h"
#include "gate/skim.h"
#include "gate/splice.h"
#include "tests/unit/support/unit.h"

#define NAME "0a1b2c3d:121"

static struct gw_diag why;

/* The edited body as text, or what is wrong with it. The body lies in memory of just its size. */
static const char *edited(const char *body, const char *salt)
{
	static char out[1024];
	struct gw_splice_edit e;
	struct gw_splice s;
	size_t n = strlen(body), at = 0;
	uint8_t *exact = malloc(n + !n);

	ck_assert_ptr_nonnull(exact);
	memcpy(exact, body, n);
	why.text[0] = '\0';
	if (gw_splice_scan(&s, exact, n, salt, &why)) {
		free(exact);
		return why.text;
	}
	gw_splice_edit(&e, &s, exact, n, salt, NAME);
	for (size_t i = 0; i < e.part_n; i++) {
		memcpy(out + at, e.parts[i].p, e.parts[i].n);
		at += e.parts[i].n;
	}
	ck_assert_uint_eq(at, e.bytes);
	out[at] = '\0';
	free(exact);
	return out;
}

START_TEST(the_version_goes_out_and_the_cache_gets_a_name)
{
	static const struct {
		const char *body, *salt, *edited;
	} rows[] = {
		{"{\"a\": 1, \"weight_version\": {\"min_version\": 3}, \"b\": 2}", NULL, "{\"a\": 1, \"b\": 2}"},
		{"{\"weight_version\": {}, \"b\": 2}", NULL, "{ \"b\": 2}"},
		{"{\"a\": 1, \"weight_version\": null }\n", NULL, "{\"a\": 1 }\n"},
		{"{ \"weight_version\" : [ ] }", NULL, "{  }"},
		{"{}", NULL, "{}"},
		{" {}", "cache_salt", " {\"cache_salt\":\"" NAME "\"}"},
		{"{\"weight_version\":{}}", "cache_salt", "{\"cache_salt\":\"" NAME "\"}"},
		{"{\"weight_version\":{},\"b\":2}", "cache_salt", "{\"cache_salt\":\"" NAME "\",\"b\":2}"},
		{"{ \"a\":1}", "extra_key", "{\"extra_key\":\"" NAME "\", \"a\":1}"},
		{"{\"extra_key\":\"mine\",\"weight_version\":{}}", "extra_key", "{\"extra_key\":\"mine|" NAME "\"}"},
		{"{\"weight_version\":{},\"extra_key\":\"mine\"}", "extra_key", "{\"extra_key\":\"mine|" NAME "\"}"},
		{"{\"extra_key\":\"\"}", "extra_key", "{\"extra_key\":\"" NAME "\"}"},
		{"{\"extra_key\": null, \"weight_version\": 1, \"b\": 2}", "extra_key",
		 "{\"extra_key\": \"" NAME "\", \"b\": 2}"},
		/* Nobody's own but at the top. */
		{"{\"a\":{\"weight_version\":1,\"cache_salt\":2}}", "cache_salt",
		 "{\"cache_salt\":\"" NAME "\",\"a\":{\"weight_version\":1,\"cache_salt\":2}}"},
		/* Names are what they say, not how they are written. */
		{"{\"weight\\u005fversion\":1,\"a\":2}", NULL, "{\"a\":2}"},
		{"{\"\\u0077eight_versio\\u006E\":1,\"a\":2}", NULL, "{\"a\":2}"},
		{"{\"weight_version\\u0000\":1,\"weight_versio\":2,\"weight_version_\":3}", NULL,
		 "{\"weight_version\\u0000\":1,\"weight_versio\":2,\"weight_version_\":3}"},
	};

	for (size_t i = 0; i < sizeof rows / sizeof rows[0]; i++)
		ck_assert_str_eq(edited(rows[i].body, rows[i].salt), rows[i].edited);
}
END_TEST

START_TEST(what_is_not_ours_stays_as_it_is)
{
	static const char *const rows[] = {
		"{\"seed\": 18446744073709551616, \"temperature\": 0.70, \"top_p\": 1E-3, \"x\": -0.0}",
		"{\"prompt\": \"a\\u0000b\\ud800 \\\\\\\" \xff\x01}\", \"prompt\": \"again\", \"prompt\": []}",
		"{\"logit\": NaN, \"up\": Infinity, \"down\": -Infinity, \"t\": true}",
		"\r\n{ \"a\" :\t[ 1 , [ ] , { } , {\"b\" : [ { } ] } ] }\r\n",
	};

	for (size_t i = 0; i < sizeof rows / sizeof rows[0]; i++)
		ck_assert_str_eq(edited(rows[i], NULL), rows[i]);
}
END_TEST

START_TEST(schemas_may_be_deep)
{
	enum { DEEP = GW_SKIM_DEPTH_MAX };
	char *body = malloc(8 * DEEP), *p = body;
	struct gw_splice s;

	ck_assert_ptr_nonnull(body);
	p += sprintf(p, "{\"tools\":");
	for (int i = 0; i < DEEP / 2; i++)
		p += sprintf(p, "[{\"a\":");
	p += sprintf(p, "1");
	for (int i = 0; i < DEEP / 2; i++)
		p += sprintf(p, "}]");
	(void)sprintf(p, ",\"weight_version\":7}");
	ck_assert_int_eq(gw_splice_scan(&s, (uint8_t *)body, strlen(body), NULL, NULL), 0);
	ck_assert_int_eq(body[s.version.from], '7');
	memset(body, '[', 8 * DEEP);
	memcpy(body, "{\"a\":", 5);
	ck_assert_int_eq(gw_splice_scan(&s, (uint8_t *)body, 8 * DEEP, NULL, NULL), GW_EMALFORMED);
	free(body);
}
END_TEST

START_TEST(streams_are_known)
{
	static const struct {
		const char *body;
		int stream;
	} rows[] = {
		{"{\"stream\": true}", 1},
		{"{\"stream\": false}", 0},
		{"{\"stream\": \"true\"}", 1},
		{"{\"stream\": true, \"stream\": false}", 0}, /* the last counts, as it does for the engines */
		{"{\"a\": {\"stream\": true}}", 0},
	};
	struct gw_splice s;

	for (size_t i = 0; i < sizeof rows / sizeof rows[0]; i++) {
		ck_assert_int_eq(gw_splice_scan(&s, (const uint8_t *)rows[i].body, strlen(rows[i].body), NULL, NULL),
				 0);
		ck_assert_int_eq(s.stream, rows[i].stream);
	}
}
END_TEST

START_TEST(what_is_refused_says_where)
{
	static const struct {
		const char *body, *why;
	} rows[] = {
		{"", "the request body is not a valid JSON object: at byte 0, a JSON object is expected"},
		{"[1]", "the request body is not a valid JSON object: at byte 0, a JSON object is expected"},
		{"\xef\xbb\xbf{}", "the request body is not a valid JSON object: at byte 0, a JSON object is expected"},
		{"{\"a\":1,}", "the request body is not a valid JSON object: at byte 7, a string is expected"},
		{"{\"a\":1 \"b\":2}", "the request body is not a valid JSON object: at byte 7, a comma or the closing brace is expected"},
		{"{\"a\":1", "the request body is not a valid JSON object: at byte 6, a comma or the closing brace is expected"},
		{"{\"a\":[1}", "the request body is not a valid JSON object: at byte 7, a comma or the closing bracket is expected"},
		{"{\"a\":[1,]}", "the request body is not a valid JSON object: at byte 8, a value is expected"},
		{"{\"a\":1/**/}", "the request body is not a valid JSON object: at byte 6, a comma or the closing brace is expected"},
		{"{\"a\":{1:2}}", "the request body is not a valid JSON object: at byte 6, a string is expected"},
		{"{\"a\":{\"b\",2}}", "the request body is not a valid JSON object: at byte 9, a colon is expected"},
		{"{\"a\":\"b\\\"}", "the request body is not a valid JSON object: at byte 10, a string is not terminated"},
		{"{\"a\\", "the request body is not a valid JSON object: at byte 4, a string is not terminated"},
		{"{} {}", "the request body is not a valid JSON object: at byte 3, the end of the body is expected"},
		{"{\"weight_version\":1,\"weight\\u005Fversion\":1}", "weight_version appears twice in the request body"},
		{"{\"cache_salt\":null,\"a\":1,\"cache_salt\":\"x\"}", "cache_salt appears twice in the request body"},
		{"{\"cache_salt\":[\"x\"]}", "cache_salt must be a string or null, because the gate adds the weight version to it"},
		{"{\"cache_salt\":true}", "cache_salt must be a string or null, because the gate adds the weight version to it"},
	};

	for (size_t i = 0; i < sizeof rows / sizeof rows[0]; i++)
		ck_assert_str_eq(edited(rows[i].body, "cache_salt"), rows[i].why);
}
END_TEST

/* Lists of numbers are read in long steps, letters are not: both are judged alike. */
START_TEST(long_steps_are_as_strict_as_short_ones)
{
	static const char pieces[][8] = {"1", "1234567", "12", ",", ",", ", ", ",1", ", 12", " ", "]", "[", "{", "\"a\":", "-1.5"};
	struct gw_rng rng;

	gw_rng_init(&rng, unit_seed());
	for (int i = 0; i < 200000; i++) {
		char numbers[256] = "[", letters[256];
		struct gw_skim a = {.p = (const uint8_t *)numbers}, b = {.p = (const uint8_t *)letters};
		int count = (int)gw_rng_below(&rng, 24), odd = (int)gw_rng_below(&rng, 24);

		for (int k = 0; k < count; k++) {
			int any = k == odd ? (int)gw_rng_below(&rng, sizeof pieces / sizeof pieces[0]) : k % 2 ? 3 + k % 3 : k % 3;

			strcat(numbers, pieces[any]);
		}
		strcat(numbers, "]");
		a.n = b.n = strlen(numbers);
		for (size_t k = 0; k <= a.n; k++)
			letters[k] = (char)(numbers[k] >= '0' && numbers[k] <= '9' ? 'x' : numbers[k]);
		ck_assert_int_eq(gw_skim_value(&a), gw_skim_value(&b));
		ck_assert_msg(a.at == b.at && a.what == b.what, "%s: %zu, not %zu", numbers, a.at, b.at);
	}
}
END_TEST

TCase *gate_splice_tests(void)
{
	TCase *t = tcase_create("splice");

	tcase_add_test(t, the_version_goes_out_and_the_cache_gets_a_name);
	tcase_add_test(t, what_is_not_ours_stays_as_it_is);
	tcase_add_test(t, schemas_may_be_deep);
	tcase_add_test(t, long_steps_are_as_strict_as_short_ones);
	tcase_add_test(t, streams_are_known);
	tcase_add_test(t, what_is_refused_says_where);
	return t;
}
