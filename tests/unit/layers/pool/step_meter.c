/* What the pool counts for a step's record. */
#include "pool/step_meter.h"

#include <math.h>

#include "pool/rollout_counts.h"
#include "tests/unit/support/unit.h"

#define SECOND UINT64_C(1000000000)

static const uint8_t run[GW_RUN_BYTES] = {1};

/* The end of a run's ID differs between precisions. */
static struct gw_rollouts rollouts_of(uint64_t version, const char *adapter, uint64_t adapter_version)
{
	return (struct gw_rollouts){
		{1, [15] = 9}, version, gw_step_name_of_adapter(adapter, adapter_version), .completions = 1};
}

static void add(struct gw_step_meter *m, uint64_t version, const char *adapter, uint64_t adapter_version)
{
	const struct gw_rollouts one = rollouts_of(version, adapter, adapter_version);

	gw_step_meter_add_rollouts(m, &one, SECOND);
}

static void add_told(struct gw_step_meter *m, const char *adapter, uint64_t completions, uint64_t tokens)
{
	struct gw_rollouts some = rollouts_of(0, adapter, 0);

	some.completions = completions;
	some.tokens = tokens;
	some.has_tokens = true;
	gw_step_meter_add_rollouts(m, &some, SECOND);
}

static struct gw_step_load publish(struct gw_step_meter *m, const char *adapter, uint64_t version, uint64_t at_s)
{
	const struct gw_step_name name = gw_step_name_of_adapter(adapter, version);

	return gw_step_meter_end_step(m, &name, NAN, at_s * SECOND);
}

START_TEST(staleness_is_never_negative_and_ignores_other_runs)
{
	struct gw_step_meter m = {0};
	struct gw_step_load load;

	gw_step_meter_begin(&m, run, 10, SECOND);
	add(&m, 10, "", 0);
	add(&m, 7, "", 0);
	add(&m, 11, "", 0);
	gw_step_meter_add_rollouts(&m, &(struct gw_rollouts){.run = {2}, .version = 1, .completions = 1}, SECOND);
	load = publish(&m, "", 11, 2);
	ck_assert(load.rollouts == 3 && load.staleness_mean == 1 && load.staleness_max == 3 &&
		  isnan(load.tokens_per_s));
	load = publish(&m, "", 12, 3);
	ck_assert(load.rollouts == 0 && isnan(load.staleness_mean) && isnan(load.staleness_max));
}
END_TEST

START_TEST(each_job_has_its_own_rollouts_and_staleness)
{
	struct gw_step_meter m = {0};
	struct gw_step_load load;

	gw_step_meter_begin(&m, run, 0, SECOND);
	publish(&m, "a", 50, 2);
	publish(&m, "b-v4", 0, 3);
	add(&m, 0, "b-v2", 0);
	add(&m, 0, "a", 50);
	add(&m, 0, "b-v4", 0);
	add(&m, 0, "unknown", 1);
	add(&m, 0, "", 0);
	load = publish(&m, "b-v1", 0, 4);
	ck_assert(load.rollouts == 2 && load.staleness_mean == 1);
	add(&m, 0, "b-v1", 0); /* The job has started again. */
	ck_assert_double_eq(publish(&m, "b-v2", 0, 5).staleness_max, 0);
	ck_assert_double_eq(publish(&m, "", 3, 5).rollouts, 1);
	add(&m, 0, "a", 49);
	load = publish(&m, "a", 51, 6);
	ck_assert(load.rollouts == 2 && load.staleness_max == 3);
}
END_TEST

START_TEST(a_wait_is_estimated_only_for_a_trainer_that_takes_turns)
{
	struct gw_step_meter m = {0};
	size_t job;

	gw_step_meter_begin(&m, run, 0, SECOND);
	publish(&m, "other", 1, 1);
	(void)gw_step_meter_begin_request(&m, "other", SECOND);
	job = gw_step_meter_begin_request(&m, "the-model", 2 * SECOND);
	add(&m, 0, "", 0);
	ck_assert(isnan(publish(&m, "", 1, 10).rollout_wait_s));
	add(&m, 0, "", 0);
	gw_step_meter_end_request(&m, job, 13 * SECOND);
	ck_assert_double_eq(publish(&m, "", 2, 20).rollout_wait_s, 3);
	gw_step_meter_add_report(&m, NULL, 1);
	gw_step_meter_add_report(&m, "other", 7);
	gw_step_meter_add_report(&m, "", 0.5);
	ck_assert_double_eq(publish(&m, "", 3, 30).rollout_wait_s, 1.5);
	add(&m, 3, "", 0);
	ck_assert(isnan(publish(&m, "", 4, 40).rollout_wait_s));
	ck_assert_double_eq(publish(&m, "other", 2, 40).rollout_wait_s, 7);
}
END_TEST

START_TEST(tokens_are_divided_by_the_step_unless_the_meter_began_within_it)
{
	struct gw_step_meter m = {0};

	gw_step_meter_begin(&m, run, 0, SECOND);
	add_told(&m, "", 4, 600);
	ck_assert_double_eq(
		gw_step_meter_end_step(&m, &(struct gw_step_name){.version = 1}, 60, 3 * SECOND).tokens_per_s, 300);
	add_told(&m, "", 4, 600);
	ck_assert_double_eq(
		gw_step_meter_end_step(&m, &(struct gw_step_name){.version = 2}, 3, 5 * SECOND).tokens_per_s, 200);
}
END_TEST

START_TEST(the_engines_count_serves_only_a_lone_job_whose_replies_do_not_tell)
{
	struct gw_step_meter m = {0};

	gw_step_meter_begin(&m, run, 0, SECOND);
	add_told(&m, "", 16, 128);
	gw_step_meter_add_engine_tokens(&m, 50);
	ck_assert_double_eq(publish(&m, "", 1, 2).tokens, 128);
	add(&m, 0, "", 0);
	gw_step_meter_add_engine_tokens(&m, 70);
	ck_assert_double_eq(publish(&m, "", 2, 3).tokens, 70);
	add_told(&m, "a", 1, 9);
	gw_step_meter_add_engine_tokens(&m, 70);
	ck_assert(isnan(publish(&m, "", 3, 4).tokens));
	ck_assert_double_eq(publish(&m, "a", 1, 4).tokens, 9);
	add_told(&m, "", 1, 5);
	ck_assert_double_eq(publish(&m, "", 4, 5).tokens, 5);
	add(&m, 4, "", 0);
	ck_assert_msg(isnan(publish(&m, "", 5, 6).tokens), "a rollout has had no tokens");
	add_told(&m, "", 1, 40);
	add(&m, 5, "", 0);
	gw_step_meter_add_engine_tokens(&m, 30);
	ck_assert(isnan(publish(&m, "", 6, 7).tokens));
	gw_step_meter_add_engine_tokens(&m, 25);
	ck_assert_double_eq(publish(&m, "", 7, 8).tokens, 55);
}
END_TEST

static struct gw_bytes bytes_of(const char *text)
{
	return (struct gw_bytes){(const uint8_t *)text, strlen(text)};
}

static int64_t tokens_of(const char *reply)
{
	uint64_t tokens;

	return gw_count_reply_tokens(bytes_of(reply), &tokens) ? (int64_t)tokens : -1;
}

START_TEST(requests_and_replies_tell_their_counts)
{
	ck_assert_uint_eq(gw_count_prompts(bytes_of("prompt"), bytes_of("[1, 2, 3]")), 1);
	ck_assert_uint_eq(gw_count_prompts(bytes_of("prompt"), bytes_of("\"[a, b]\"")), 1);
	ck_assert_uint_eq(gw_count_prompts(bytes_of("input_ids"), bytes_of("[[1, 2], [3]]")), 2);
	ck_assert_uint_eq(gw_count_prompts(bytes_of("text"), bytes_of("[\"a\", \"b\", \"c\"]")), 3);
	ck_assert_uint_eq(gw_count_prompts(bytes_of("stop"), bytes_of("[\"a\", \"b\"]")), 1);
	ck_assert_int_eq(tokens_of("{\"choices\":[{\"completion_tokens\":3}],\"usage\":{\"completion_tokens\": 7}}"),
			 7);
	ck_assert_int_eq(tokens_of("[{\"completion_tokens\":3},{\"completion_tokens\":4}]"), 7);
	ck_assert_int_eq(tokens_of("{\"text\":\"\\\"completion_tokens\\\":9\",\"completion_tokens\":null}"), -1);
	ck_assert_int_eq(tokens_of("{\"completion_tokens\":"), -1);
}
END_TEST

static Suite *suite(void)
{
	Suite *s = suite_create("step_meter");
	TCase *t = tcase_create("step_meter");

	tcase_add_test(t, staleness_is_never_negative_and_ignores_other_runs);
	tcase_add_test(t, each_job_has_its_own_rollouts_and_staleness);
	tcase_add_test(t, a_wait_is_estimated_only_for_a_trainer_that_takes_turns);
	tcase_add_test(t, tokens_are_divided_by_the_step_unless_the_meter_began_within_it);
	tcase_add_test(t, the_engines_count_serves_only_a_lone_job_whose_replies_do_not_tell);
	tcase_add_test(t, requests_and_replies_tell_their_counts);
	suite_add_tcase(s, t);
	return s;
}

UNIT_MAIN(suite)
