/* Which prefix cache a session gets, and from which version on. */
#include <string.h>

#include "base/rng.h"
#include "gate.h"
#include "gate/kept_cache.h"
#include "tests/unit/support/unit.h"

static struct gw_kept_caches table;
static struct gw_admit_span span;
static struct gw_want want;
static struct gw_kept_request request;
static char name[GW_KEPT_CACHE_NAME_BYTES];

static void reset(void)
{
	memset(&table, 0, sizeof table);
	span = (struct gw_admit_span){.run = {0x1f, 0x3a}};
	gw_want_any(&want);
	request = (struct gw_kept_request){
		.span = &span, .want = &want, .max_age = 3, .newest = GW_WANT_ANY, .session = 1, .adapter = ""};
}

static uint64_t since_at(uint64_t version)
{
	span.start = span.end = version;
	return gw_kept_cache_choose(&table, &request, name);
}

START_TEST(a_cache_lasts_for_the_whole_age)
{
	char first[sizeof name];

	ck_assert_uint_eq(since_at(0), 0);
	memcpy(first, name, sizeof name);
	ck_assert_uint_le(strlen(name), strlen("1f3a0000:18446744073709551615"));
	ck_assert_uint_eq(since_at(3), 0);
	ck_assert_str_eq(name, first);
	ck_assert_uint_eq(since_at(4), 4);
	ck_assert_str_ne(name, first);
	ck_assert_uint_eq(since_at(7), 4);
	request.max_age = 2;
	ck_assert_uint_eq(since_at(7), 7);
}
END_TEST

START_TEST(sessions_of_one_version_share_a_cache_and_new_ones_get_no_old_one)
{
	char first[sizeof name];

	ck_assert_uint_eq(since_at(5), 5);
	memcpy(first, name, sizeof name);
	request.session = 2;
	ck_assert_uint_eq(since_at(5), 5);
	ck_assert_str_eq(name, first);
	request.session = 3;
	ck_assert_uint_eq(since_at(6), 6);
	ck_assert_str_ne(name, first);
}
END_TEST

START_TEST(constraints_apply_to_the_cache)
{
	ck_assert_uint_eq(since_at(5), 5);
	want.min = 5;
	ck_assert_uint_eq(since_at(6), 5);
	want.min = 6;
	ck_assert_uint_eq(since_at(6), 6);
	request.newest = 8;
	want.lag = 2;
	ck_assert_uint_eq(since_at(7), 6);
	want.lag = 1;
	ck_assert_uint_eq(since_at(7), 7);
	want.single = 1;
	ck_assert_uint_eq(since_at(8), 8);
}
END_TEST

START_TEST(another_epoch_run_or_adapter_begins_again)
{
	char first[sizeof name];

	ck_assert_uint_eq(since_at(5), 5);
	memcpy(first, name, sizeof name);
	request.epoch += _i == 0;
	span.run[15] = _i == 1;
	request.adapter = _i == 2 ? "math@2.1f3a" : "";
	ck_assert_uint_eq(since_at(6), 6);
	ck_assert_uint_eq(since_at(5), 5);
	ck_assert_int_eq(strcmp(name, first) == 0, _i == 2); /* The engine keeps adapters apart by itself. */
}
END_TEST

START_TEST(a_growing_prompt_is_one_session)
{
	static uint8_t prompt[1 << 18];
	struct gw_rng rng;
	uint64_t version = 0;

	gw_rng_init(&rng, unit_seed());
	for (size_t i = 0; i < sizeof prompt; i++)
		prompt[i] = (uint8_t)gw_rng_below(&rng, 256);
	request.session = 0;
	request.max_age = 1000;
	for (size_t n = 128; n <= sizeof prompt; n += 1 + gw_rng_below(&rng, n)) {
		prompt[n - 1] ^= 1; /* The next turn has a comma where this one has its closing bracket. */
		request.prompt = (struct gw_bytes){prompt, n};
		ck_assert_uint_eq(since_at(version++), 0);
		prompt[n - 1] ^= 1;
	}
	/* This one shares only a system prompt with those. */
	prompt[1000] ^= 1;
	request.prompt.n = 8192;
	ck_assert_uint_eq(since_at(version), version);
	request.prompt = (struct gw_bytes){0};
	ck_assert_uint_eq(since_at(version + 1), version + 1);
}
END_TEST

START_TEST(live_sessions_outlast_many_that_have_ended)
{
	uint64_t ended = 1000;

	request.max_age = 1000;
	for (uint64_t version = 0; version < 500; version++) {
		unsigned renewed = 0;

		for (request.session = 1; request.session <= 256; request.session++)
			renewed += since_at(version) != 0;
		ck_assert_uint_eq(renewed, 0);
		for (unsigned i = 0; i < 64; i++) {
			request.session = ended++;
			(void)since_at(version);
		}
	}
}
END_TEST

TCase *gate_kept_cache_tests(void)
{
	TCase *t = tcase_create("kept_cache");

	tcase_add_checked_fixture(t, reset, NULL);
	tcase_set_timeout(t, 60);
	tcase_add_test(t, a_cache_lasts_for_the_whole_age);
	tcase_add_test(t, sessions_of_one_version_share_a_cache_and_new_ones_get_no_old_one);
	tcase_add_test(t, constraints_apply_to_the_cache);
	tcase_add_loop_test(t, another_epoch_run_or_adapter_begins_again, 0, 3);
	tcase_add_test(t, a_growing_prompt_is_one_session);
	tcase_add_test(t, live_sessions_outlast_many_that_have_ended);
	return t;
}
