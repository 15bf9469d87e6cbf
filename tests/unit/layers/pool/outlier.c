/* Outlier detection in front of the real routing, with islands whose behaviour each test chooses. Time is virtual. */
#include "pool/outlier.h"

#include <string.h>

#include "base/map.h"
#include "tests/unit/support/unit.h"

#define SECOND_NS UINT64_C(1000000000)

enum { ISLANDS = 4, HELD = 64, HANG_S = 30, WAIT_S = 60 };

static struct gw_outliers outliers;
static struct gw_fleet_island entries[ISLANDS];
static struct gw_target islands[ISLANDS];
static struct gw_routed held[HELD];
static unsigned island_n, error_percent[ISLANDS], errors[ISLANDS];
static uint64_t now_ns, draws;

static void begin(unsigned n)
{
	const struct gw_routing_config cfg = {.target_requests = 1000, .island_wait_ns = WAIT_S * SECOND_NS};

	outliers = (struct gw_outliers){.hang_ns = HANG_S * SECOND_NS};
	ck_assert(!gw_routing_new(&outliers.routing, &cfg));
	island_n = n;
	now_ns = 1000 * SECOND_NS;
	for (unsigned i = 0; i < n; i++) {
		islands[i] = (struct gw_target){.island = &entries[i]};
		error_percent[i] = errors[i] = 0;
		ck_assert(!gw_routing_add(outliers.routing, &islands[i]));
		islands[i].capacity.window = cfg.target_requests;
		gw_routing_update(outliers.routing, &islands[i], &(struct gw_admit_rules){.takes_requests = 1});
	}
}

static void end(void)
{
	gw_routing_free(outliers.routing);
}

static int has_chance(unsigned percent)
{
	draws++;
	return gw_siphash13(1, 2, &draws, sizeof draws) % 100 < percent;
}

static unsigned ejected(void)
{
	unsigned bits = 0;

	for (unsigned i = 0; i < island_n; i++)
		bits |= (unsigned)islands[i].is_ejected << i;
	return bits;
}

static int is_sent(void)
{
	struct gw_routing_choice d;

	if (!gw_routing_next(outliers.routing, now_ns, &d))
		ck_abort_msg("the request waits");
	return d.kind == GW_DECIDE_SEND;
}

static void send_request(struct gw_routed *q, uint64_t session)
{
	*q = (struct gw_routed){
		.kinds = ~0u, .affinity = session ? GW_AFFINITY_SESSION : GW_AFFINITY_NONE, .key = session};
	gw_want_any(&q->want);
	gw_routing_ask(outliers.routing, q);
	ck_assert(is_sent());
}

static void succeed(struct gw_routed *q)
{
	gw_outliers_succeeded(&outliers, q, now_ns);
	gw_routing_end(outliers.routing, q);
}

/* Returns 1 if the request succeeds. A bad one fails everywhere. */
static int run(int is_bad, unsigned retries, uint64_t session)
{
	struct gw_routed q;

	send_request(&q, session);
	while (is_bad || has_chance(error_percent[q.target - islands])) {
		errors[q.target - islands]++;
		gw_outliers_failed(&outliers, &q, "500 out of memory", now_ns);
		if (!retries--) {
			gw_routing_end(outliers.routing, &q);
			return 0;
		}
		gw_routing_returned(outliers.routing, &q, 1);
		if (!is_sent())
			return 0;
	}
	succeed(&q);
	return 1;
}

/* Lets time pass until there is something to do about island 0, and returns the seconds. The others answer probes. */
static unsigned seconds_until(enum gw_outlier_action wanted, unsigned limit_s)
{
	for (unsigned s = 1; s < limit_s; s++) {
		enum gw_outlier_action action;

		now_ns += SECOND_NS;
		for (unsigned i = 1; i < island_n; i++)
			if (gw_outliers_tick(&outliers, &islands[i], now_ns) == GW_OUTLIER_PROBE)
				gw_outliers_probed(&outliers, &islands[i], 200, now_ns);
		action = gw_outliers_tick(&outliers, &islands[0], now_ns);
		if (action) {
			ck_assert_int_eq(action, wanted);
			return s;
		}
	}
	return limit_s;
}

START_TEST(with_retries_a_broken_island_fails_no_request)
{
	begin(ISLANDS);
	error_percent[1] = _i ? 100 : 60;
	for (int i = 0; i < 400; i++)
		ck_assert(run(0, 2, 0));
	ck_assert_uint_eq(ejected(), 1 << 1);
	ck_assert(!_i || errors[1] == 8);
	ck_assert_str_eq(islands[1].record.last_error, "500 out of memory");
}
END_TEST

START_TEST(without_retries_broken_islands_are_found_too)
{
	begin(ISLANDS);
	error_percent[0] = error_percent[2] = 100;
	for (int i = 0; i < 400; i++)
		(void)run(0, 0, _i ? 1 + (uint64_t)i % 8 : 0);
	ck_assert_uint_eq(ejected(), 1 << 0 | 1 << 2);
	ck_assert_uint_le(errors[0] + errors[2], 2 * 2 * 12); /* A session may repeat each of the 12 errors. */
}
END_TEST

START_TEST(an_island_that_fails_at_once_does_not_attract_the_requests)
{
	begin(ISLANDS);
	error_percent[0] = 100;
	for (int i = 0; i < HELD; i++) {
		for (send_request(&held[i], 0); held[i].target == &islands[0]; send_request(&held[i], 0)) {
			errors[0]++;
			gw_outliers_failed(&outliers, &held[i], "500", now_ns);
			gw_routing_end(outliers.routing, &held[i]);
		}
	}
	ck_assert_uint_lt(errors[0], HELD / 2);
	ck_assert_uint_eq(ejected(), 0); /* No other island has succeeded yet. */
}
END_TEST

START_TEST(bad_requests_eject_nobody)
{
	begin(2 + (unsigned)_i % 3);
	for (unsigned i = 0; i < 20000; i++) {
		const int patterns[] = {1, i % 2, i % island_n == 0, i % 100 < 30, has_chance(50), has_chance(5)};
		const int is_bad = patterns[_i / 3];

		(void)run(is_bad, i < 10000 ? 0 : 2, i % 5000 < 2500 ? 0 : 1 + (uint64_t)is_bad);
		if (ejected())
			ck_abort_msg("ejected after %u requests", i);
	}
}
END_TEST

START_TEST(errors_on_all_islands_eject_nobody)
{
	static const unsigned percents[] = {2, 10, 30, 60, 100};

	begin(ISLANDS);
	for (int i = 0; i < 100; i++)
		ck_assert(run(0, 2, 0));
	for (unsigned i = 0; i < ISLANDS; i++)
		error_percent[i] = percents[_i];
	for (int i = 0; i < 5000; i++)
		(void)run(0, 2, 0);
	ck_assert_uint_eq(ejected(), 0);
}
END_TEST

START_TEST(errors_that_overtake_long_rollouts_are_not_in_a_row)
{
	begin(2);
	send_request(&held[0], 1);
	for (int i = 0; i < 100; i++) {
		struct gw_routed q;

		send_request(&q, 1);
		gw_outliers_failed(&outliers, &q, "400", now_ns);
		gw_routing_end(outliers.routing, &q);
		ck_assert(run(0, 0, 2));
	}
	ck_assert_uint_eq(ejected(), 0);
}
END_TEST

START_TEST(probes_back_off_and_the_last_island_stays)
{
	begin(2);
	error_percent[0] = 100;
	while (!ejected())
		ck_assert(run(0, 1, 0));
	for (unsigned i = 1; i < 9; i++) {
		ck_assert_uint_eq(seconds_until(GW_OUTLIER_PROBE, 100), i < 6 ? 1u << i : 64);
		gw_outliers_probed(&outliers, &islands[0], 500, now_ns);
	}
	error_percent[1] = 100;
	for (int i = 0; i < 100; i++)
		ck_assert(!run(0, 1, 0));
	ck_assert_uint_eq(ejected(), 1);
	gw_routing_update(outliers.routing, &islands[1], &(struct gw_admit_rules){0});
	ck_assert_uint_eq(seconds_until(GW_OUTLIER_PROBE, 100), 2);
	gw_outliers_probed(&outliers, &islands[0], 200, now_ns);
	error_percent[0] = 0;
	ck_assert(run(0, 0, 0));
}
END_TEST

START_TEST(a_long_rollout_is_no_hang_but_an_unanswered_probe_is)
{
	begin(2);
	send_request(&held[0], 0);
	for (int i = 0; i < 500; i++) {
		ck_assert_uint_lt(seconds_until(GW_OUTLIER_PROBE, 100), HANG_S / 2);
		gw_outliers_probed(&outliers, &islands[0], 200, now_ns);
	}
	ck_assert_uint_eq(seconds_until(GW_OUTLIER_PROBE, 100) + seconds_until(GW_OUTLIER_HANGS, 100), HANG_S);
	ck_assert_uint_eq(ejected(), 1);
	ck_assert(strstr(islands[0].record.last_error, "hangs"));
}
END_TEST

START_TEST(a_silent_island_loses_new_requests_early_and_its_own_late)
{
	static const struct {
		unsigned setting_s, patience_s, closed_s, moved_s;
	} rows[] = {{300, 0, 60, 300},
		    {300, 60, 20, 300},
		    {300, 2100, 60, 2100},
		    {3000, 2100, 60, 3000},
		    {100, 2100, 60, 100}};
	unsigned s = 0;

	begin(2);
	outliers.hang_ns = rows[_i].setting_s * SECOND_NS;
	islands[0].patience_ns = rows[_i].patience_s * SECOND_NS;
	send_request(&held[0], 0);
	for (; s < 9999 && gw_outliers_tick(&outliers, &islands[0], now_ns) != GW_OUTLIER_HANGS; s++) {
		ck_assert_uint_eq(ejected(), s >= HANG_S && rows[_i].closed_s > HANG_S);
		islands[0].doubt.n = s >= rows[_i].closed_s;
		if (s == rows[_i].closed_s) /* Its gate closes. */
			gw_routing_update(outliers.routing, &islands[0], &(struct gw_admit_rules){0});
		now_ns += SECOND_NS;
	}
	ck_assert_uint_eq(s, rows[_i].moved_s);
}
END_TEST

START_TEST(a_request_that_has_silenced_two_islands_gets_no_third)
{
	static struct gw_presence present = {.fingerprint = 7};
	struct gw_routing_choice d;

	begin(3);
	for (int i = 0; i < 2; i++) {
		islands[i].doubt.present = &present;
		islands[i].doubt.n = 1;
		islands[i].record.is_silent = 1;
		held[i] = (struct gw_routed){.kinds = ~0u, .fingerprint = 7};
		gw_want_any(&held[i].want);
		gw_routing_ask(outliers.routing, &held[i]);
		ck_assert_int_eq(gw_routing_next(outliers.routing, now_ns, &d), i == 0);
	}
	gw_outliers_alive(&islands[0], now_ns);
	gw_routing_review(outliers.routing);
	ck_assert(is_sent());
}
END_TEST

START_TEST(a_full_engine_may_keep_a_probe_waiting)
{
	begin(2);
	for (int i = 0; i < HELD; i++)
		send_request(&held[i], 1);
	(void)seconds_until(GW_OUTLIER_PROBE, 100);
	ck_assert_uint_eq(seconds_until(GW_OUTLIER_NOTHING, 100), 100);
	succeed(&held[0]);
	ck_assert(run(0, 0, 0));
	ck_assert_uint_gt(seconds_until(GW_OUTLIER_PROBE, 100) + seconds_until(GW_OUTLIER_HANGS, 1000), 400);
	ck_assert_uint_eq(ejected(), 1);
}
END_TEST

START_TEST(an_engine_that_says_it_computes_is_no_hang)
{
	begin(2);
	send_request(&held[0], 0);
	for (int i = 0; i < 500; i++) {
		ck_assert(!gw_outliers_doubts(&islands[0]));
		ck_assert_uint_lt(seconds_until(GW_OUTLIER_PROBE, 100), HANG_S / 2);
		ck_assert_uint_eq(seconds_until(GW_OUTLIER_NOTHING, 10), 10);
		ck_assert(gw_outliers_doubts(&islands[0]));
		gw_outliers_alive(&islands[0], now_ns);
	}
	ck_assert_uint_eq(seconds_until(GW_OUTLIER_PROBE, 100) + seconds_until(GW_OUTLIER_HANGS, 100), HANG_S);
}
END_TEST

START_TEST(an_opaque_engine_gets_time_for_unstreamed_requests)
{
	static const struct {
		int is_streamed;
		unsigned longest_reply_s, timeout_s;
	} rows[] = {{1, 600, HANG_S}, {0, 1, 4 * HANG_S}, {0, 600, 1200}};

	begin(2);
	for (int i = 0; i < 2; i++)
		send_request(&held[i], 0);
	now_ns += rows[_i].longest_reply_s * SECOND_NS;
	for (int i = 0; i < 2; i++)
		succeed(&held[i]);
	send_request(&held[0], 0);
	held[0].is_streamed = rows[_i].is_streamed;
	islands[0].lacks_health_check = 1;
	ck_assert_uint_eq(seconds_until(GW_OUTLIER_PROBE, 100) + seconds_until(GW_OUTLIER_HANGS, 2000),
			  rows[_i].timeout_s);
}
END_TEST

START_TEST(a_hang_of_all_islands_ejects_nobody)
{
	begin(1 + (unsigned)_i);
	for (unsigned i = 0; i < island_n; i++)
		send_request(&held[i], 0);
	for (unsigned i = 0; i < 1000 * island_n; i++, now_ns += SECOND_NS / island_n)
		ck_assert_int_ne(gw_outliers_tick(&outliers, &islands[i % island_n], now_ns), GW_OUTLIER_HANGS);
}
END_TEST

START_TEST(requests_that_hang_on_an_island_with_errors_are_moved)
{
	begin(2);
	send_request(&held[0], 1);
	send_request(&held[1], 2);
	error_percent[0] = 100;
	while (!ejected())
		ck_assert(run(0, 1, 0));
	for (int i = 0; i < 4; i++) {
		(void)seconds_until(GW_OUTLIER_PROBE, 100);
		gw_outliers_progress(&outliers, &islands[0], now_ns);
		gw_outliers_probed(&outliers, &islands[0], 500, now_ns);
	}
	ck_assert_uint_eq(seconds_until(GW_OUTLIER_HANGS, 100), HANG_S);
}
END_TEST

static void update(unsigned island, int takes_requests, uint64_t version)
{
	gw_routing_update(outliers.routing, &islands[island],
			  &(struct gw_admit_rules){.takes_requests = (uint8_t)takes_requests, .served = version});
}

/* The session's island catches up, stays behind, or leaves. Only a session that keeps its cache waits for it. */
START_TEST(a_session_waits_once_for_the_island_with_its_cache)
{
	static const uint8_t run[16];
	struct gw_routed q;
	struct gw_routing_choice d;

	begin(2);
	send_request(&q, 7);
	ck_assert_int_eq(q.target - islands, 0);
	succeed(&q);
	update(1, 1, 1);
	gw_routing_set_floor(outliers.routing, run, 1);
	q = (struct gw_routed){.kinds = ~0u, .affinity = GW_AFFINITY_SESSION, .key = 7, .awaits_own_target = _i < 3};
	gw_want_any(&q.want);
	gw_routing_ask(outliers.routing, &q);
	if (_i < 3) {
		ck_assert(!gw_routing_next(outliers.routing, now_ns, &d));
		ck_assert_uint_eq(gw_routing_deadline(outliers.routing), now_ns + WAIT_S * SECOND_NS);
	}
	if (_i == 1)
		now_ns += WAIT_S * SECOND_NS;
	else
		update(0, _i != 2, _i == 0);
	ck_assert(is_sent());
	ck_assert_int_eq(q.target - islands, _i != 0);
	succeed(&q);
}
END_TEST

static Suite *outlier_suite(void)
{
	Suite *s = suite_create("outlier");
	TCase *t = tcase_create("outlier");

	tcase_add_checked_fixture(t, NULL, end);
	tcase_set_timeout(t, 60);
	tcase_add_loop_test(t, with_retries_a_broken_island_fails_no_request, 0, 2);
	tcase_add_loop_test(t, without_retries_broken_islands_are_found_too, 0, 2);
	tcase_add_test(t, an_island_that_fails_at_once_does_not_attract_the_requests);
	tcase_add_loop_test(t, bad_requests_eject_nobody, 0, 18);
	tcase_add_loop_test(t, errors_on_all_islands_eject_nobody, 0, 5);
	tcase_add_test(t, errors_that_overtake_long_rollouts_are_not_in_a_row);
	tcase_add_test(t, probes_back_off_and_the_last_island_stays);
	tcase_add_test(t, a_long_rollout_is_no_hang_but_an_unanswered_probe_is);
	tcase_add_loop_test(t, a_silent_island_loses_new_requests_early_and_its_own_late, 0, 5);
	tcase_add_test(t, a_request_that_has_silenced_two_islands_gets_no_third);
	tcase_add_test(t, a_full_engine_may_keep_a_probe_waiting);
	tcase_add_test(t, an_engine_that_says_it_computes_is_no_hang);
	tcase_add_loop_test(t, an_opaque_engine_gets_time_for_unstreamed_requests, 0, 3);
	tcase_add_loop_test(t, a_hang_of_all_islands_ejects_nobody, 0, 3);
	tcase_add_test(t, requests_that_hang_on_an_island_with_errors_are_moved);
	tcase_add_loop_test(t, a_session_waits_once_for_the_island_with_its_cache, 0, 4);
	suite_add_tcase(s, t);
	return s;
}

UNIT_MAIN(outlier_suite)
