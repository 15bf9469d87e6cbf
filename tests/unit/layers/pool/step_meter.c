/* What the pool counts for a step's record. */
#include "pool/step_meter.h"

#include <math.h>

#include "tests/unit/support/unit.h"

#define SECOND UINT64_C(1000000000)

static const uint8_t run[GW_RUN_BYTES] = {1};

static void add(struct gw_step_meter *m, uint64_t version, const char *adapter, uint64_t adapter_version)
{
	/* The end of a run's ID differs between precisions. */
	gw_step_meter_add_rollout(
		m,
		&(struct gw_rollout_origin){{1, [15] = 9}, version, gw_step_name_of_adapter(adapter, adapter_version)});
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
	gw_step_meter_add_rollout(&m, &(struct gw_rollout_origin){.run = {2}, .version = 1});
	load = publish(&m, "", 11, 2);
	ck_assert(load.rollouts == 3 && load.staleness_mean == 1 && load.staleness_max == 3 &&
		  isnan(load.tokens_per_s));
	load = publish(&m, "", 12, 3);
	ck_assert(load.rollouts == 0 && isnan(load.staleness_mean) && isnan(load.staleness_max));
}
END_TEST

START_TEST(an_adapter_is_compared_with_its_own_newest_version)
{
	struct gw_step_meter m = {0};

	gw_step_meter_begin(&m, run, 0, SECOND);
	publish(&m, "a", 50, 2);
	publish(&m, "b-v4", 0, 3);
	add(&m, 0, "b-v2", 0);
	add(&m, 0, "a", 50);
	add(&m, 0, "unknown", 1);
	add(&m, 0, "", 0);
	ck_assert_double_eq(publish(&m, "b-v1", 0, 4).staleness_mean, 0.5);
	add(&m, 0, "b-v1", 0); /* The job has started again. */
	ck_assert_double_eq(publish(&m, "", 3, 5).staleness_max, 0);
	add(&m, 0, "a", 49);
	ck_assert_double_eq(publish(&m, "", 4, 6).staleness_max, 3);
}
END_TEST

START_TEST(a_wait_is_estimated_only_for_a_trainer_that_takes_turns)
{
	struct gw_step_meter m = {0};

	gw_step_meter_begin(&m, run, 0, SECOND);
	gw_step_meter_set_busy(&m, 1, 2 * SECOND);
	add(&m, 0, "", 0);
	ck_assert(isnan(publish(&m, "", 1, 10).rollout_wait_s));
	add(&m, 0, "", 0);
	gw_step_meter_set_busy(&m, 0, 13 * SECOND);
	ck_assert_double_eq(publish(&m, "", 2, 20).rollout_wait_s, 3);
	gw_step_meter_add_report(&m, 1);
	gw_step_meter_add_report(&m, 0.5);
	gw_step_meter_add_tokens(&m, 500);
	ck_assert_double_eq(publish(&m, "", 3, 30).rollout_wait_s, 1.5);
	add(&m, 3, "", 0);
	ck_assert(isnan(publish(&m, "", 4, 40).rollout_wait_s));
	gw_step_meter_add_tokens(&m, 500);
	ck_assert_double_eq(publish(&m, "", 5, 45).tokens_per_s, 100);
}
END_TEST

START_TEST(tokens_are_divided_by_the_step_unless_the_meter_began_within_it)
{
	struct gw_step_meter m = {0};

	gw_step_meter_begin(&m, run, 0, SECOND);
	gw_step_meter_add_tokens(&m, 600);
	ck_assert_double_eq(
		gw_step_meter_end_step(&m, &(struct gw_step_name){.version = 1}, 60, 3 * SECOND).tokens_per_s, 300);
	gw_step_meter_add_tokens(&m, 600);
	ck_assert_double_eq(
		gw_step_meter_end_step(&m, &(struct gw_step_name){.version = 2}, 3, 5 * SECOND).tokens_per_s, 200);
}
END_TEST

static Suite *suite(void)
{
	Suite *s = suite_create("step_meter");
	TCase *t = tcase_create("step_meter");

	tcase_add_test(t, staleness_is_never_negative_and_ignores_other_runs);
	tcase_add_test(t, an_adapter_is_compared_with_its_own_newest_version);
	tcase_add_test(t, a_wait_is_estimated_only_for_a_trainer_that_takes_turns);
	tcase_add_test(t, tokens_are_divided_by_the_step_unless_the_meter_began_within_it);
	suite_add_tcase(s, t);
	return s;
}

UNIT_MAIN(suite)
