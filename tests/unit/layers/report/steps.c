/* The log of step records, its bytes, and the times that ledgers give it. tests/e2e/step_records.py has real daemons.
 */
#include <jansson.h>
#include <math.h>

#include "report/delivery.h"
#include "report/record.h"
#include "report/report.h"
#include "report/steps.h"
#include "tests/unit/support/unit.h"

#define SECOND UINT64_C(1000000000)
#define EPOCH (1800000000 * SECOND)

static const uint8_t run[GW_RUN_BYTES] = {1}, other_run[GW_RUN_BYTES] = {2};
static struct gw_step_log steps, back;

/* The figures are those of a large run, so that they take many bytes. */
static void fill(uint64_t versions)
{
	static const double usual[GW_STEP_FIGURES] = {3e10, 40,	  200, 9, 3,   250,  250, 200,
						      260,  8192, 1,   1, 2e6, 1000, 1000};

	steps = (struct gw_step_log){.policy = "p"};
	gw_step_log_follow_run(&steps, run, "job");
	for (uint64_t version = 1; version <= versions; version++) {
		struct gw_step_record *r = gw_step_log_add(&steps, "", version, EPOCH + version * 260 * SECOND);

		memcpy(r->figures, usual, sizeof usual);
		r->figures[GW_STEP_STALENESS_MAX] = version == 77 ? 9 : 1;
		r->figures[GW_STEP_ENCODE_S] = (double)version / 100;
		r->is_complete = 1;
	}
}

START_TEST(a_long_run_is_covered_evenly_and_fits_an_answer)
{
	uint64_t covered = 0, most = 0;
	struct gw_wr w;

	fill(20000);
	ck_assert_uint_eq(steps.n, GW_STEPS_MAX);
	for (const struct gw_step_record *r = steps.v; r < steps.v + steps.n; r++) {
		ck_assert_double_eq(r->figures[GW_STEP_STALENESS_MAX], covered < 77 && r->version >= 77 ? 9 : 1);
		ck_assert_double_eq_tol(r->figures[GW_STEP_ENCODE_S], (double)(covered + 1 + r->version) / 200, 1e-6);
		covered += r->steps;
		ck_assert_uint_eq(r->version, covered);
		ck_assert(r->steps == 1 || r < steps.v + steps.n - GW_STEPS_RECENT);
		most = r->steps > most ? r->steps : most;
	}
	ck_assert_uint_le(most, 2 * 20000 / (GW_STEPS_MAX - GW_STEPS_RECENT));
	gw_wr_init(&w, GW_RECORD_LEDGER_MAX);
	gw_step_log_pack(&steps, &w);
	gw_step_log_unpack(&back, (struct gw_bytes){w.p, w.n});
	ck_assert_uint_eq(back.n, steps.n);
	for (size_t i = 0; i < steps.n; i++) {
		ck_assert_mem_eq(&back.v[i], &steps.v[i], offsetof(struct gw_step_record, adapter));
		for (size_t k = 0; k < GW_STEP_FIGURES; k++)
			ck_assert_double_eq_tol(back.v[i].figures[k], steps.v[i].figures[k], 1e-6);
	}
	gw_wr_free(&w);
}
END_TEST

START_TEST(merged_staleness_is_that_of_all_rollouts)
{
	fill(GW_STEPS_MAX);
	steps.v[0].figures[GW_STEP_ROLLOUTS] = 1;
	steps.v[0].figures[GW_STEP_STALENESS_MEAN] = 4;
	steps.v[0].figures[GW_STEP_PAUSE_S] = NAN;
	steps.v[1].figures[GW_STEP_ROLLOUTS] = 3;
	steps.v[1].figures[GW_STEP_STALENESS_MEAN] = 0;
	gw_step_log_add(&steps, "", 999, 2 * EPOCH);
	ck_assert(steps.v[0].version == 2 && steps.v[0].steps == 2);
	ck_assert_double_eq(steps.v[0].figures[GW_STEP_STALENESS_MEAN], 1);
	ck_assert_double_eq(steps.v[0].figures[GW_STEP_ROLLOUTS], 2);
	ck_assert_double_eq(steps.v[0].figures[GW_STEP_PAUSE_S], 3);
	ck_assert_uint_eq(gw_step_log_next(&steps, 0)->version, 3); /* A trainer gets no merged record. */
}
END_TEST

START_TEST(a_cursor_outlasts_a_clock_that_goes_back_and_a_new_run)
{
	struct gw_step_record *r;
	uint64_t cursor;

	fill(2);
	cursor = steps.v[1].serial;
	r = gw_step_log_add(&steps, "", 3, EPOCH);
	ck_assert(r->published_ns == EPOCH && isnan(r->figures[GW_STEP_STEP_S]) && !gw_step_log_next(&steps, cursor));
	r->is_complete = 1;
	ck_assert_ptr_eq(gw_step_log_next(&steps, cursor), r);
	cursor = r->serial;
	gw_step_log_follow_run(&steps, other_run, "another job");
	r = gw_step_log_add(&steps, "", 0, EPOCH);
	r->is_complete = 1;
	ck_assert(steps.n == 1 && gw_step_log_next(&steps, cursor) == r);
	ck_assert_double_eq(gw_step_log_add(&steps, "", 1, EPOCH + SECOND)->figures[GW_STEP_STEP_S], 1);
}
END_TEST

START_TEST(a_rewind_keeps_the_records_that_led_to_it)
{
	static struct gw_step_log read;
	struct gw_wr w;

	fill(5);
	(void)gw_step_log_add(&steps, "a", 0, EPOCH + 2000 * SECOND);
	gw_step_log_follow_run(&steps, other_run, "job");
	ck_assert(!gw_step_log_newest_of_model(&steps));
	ck_assert(isnan(gw_step_log_add(&steps, "", 3, EPOCH + 3000 * SECOND)->figures[GW_STEP_STEP_S]));
	gw_wr_init(&w, 1 << 16);
	gw_step_log_pack(&steps, &w);
	ck_assert(gw_step_log_unpack(&read, (struct gw_bytes){w.p, w.n}) && read.n == 3);
	for (size_t i = 0; i < read.n; i++)
		ck_assert(read.v[i].version == i + 1 && !memcmp(read.v[i].run, i < 2 ? run : other_run, GW_RUN_BYTES));
	gw_wr_free(&w);
}
END_TEST

START_TEST(an_adapter_that_goes_back_loses_only_its_own_records)
{
	fill(3);
	for (uint64_t version = 1; version <= 3; version++)
		gw_step_log_add(&steps, "a", version, 2 * EPOCH + version * SECOND);
	ck_assert_double_eq(gw_step_log_add(&steps, "a", 2, 2 * EPOCH + 5 * SECOND)->figures[GW_STEP_STEP_S], 2);
	ck_assert(steps.n == 5 && gw_step_log_find(&steps, "a", 1) && !gw_step_log_find(&steps, "a", 3));
	ck_assert_uint_eq(gw_step_log_newest_of_model(&steps)->version, 3);
}
END_TEST

/* Each log has as many records as its host's place in the list. The last is of another run. */
START_TEST(the_publishers_log_is_shown_beside_other_pools)
{
	struct gw_r_host_status hosts[] = {
		{.has_pool = 1}, {.has_pool = 1, .publishes = 1}, {.has_pool = 1}, {.has_pool = 0}};
	enum { N = sizeof hosts / sizeof *hosts };
	const struct gw_report report = {.policy = {.policy = {"p", 1}, .run = {1}}, .records = hosts, .count = N};
	struct gw_wr packed[N], json;
	json_t *doc;

	for (size_t i = 0; i < N; i++) {
		fill(i + 1);
		memcpy(steps.run, i == N - 1 ? other_run : run, sizeof run);
		gw_wr_init(&packed[i], GW_RECORD_LEDGER_MAX);
		gw_step_log_pack(&steps, &packed[i]);
		hosts[i].ledger = (struct gw_bytes){packed[i].p, packed[i].n};
	}
	gw_wr_init(&json, GW_REPORT_BYTES_MAX);
	ck_assert_int_eq(gw_report_steps(&report, &json), 0);
	doc = json_loadb((const char *)json.p, json.n, 0, NULL);
	ck_assert_uint_eq(json_array_size(json_object_get(doc, "steps")), 2);
	json_decref(doc);
	gw_wr_free(&json);
	for (size_t i = 0; i < N; i++)
		gw_wr_free(&packed[i]);
}
END_TEST

START_TEST(a_file_is_whole_or_refused)
{
	struct gw_step_logs logs = {.v = {&steps}, .n = 1}, read = {0};
	struct gw_wr w;

	fill(3);
	gw_wr_init(&w, GW_STEPS_FILE_MAX);
	gw_step_logs_write(&logs, &w);
	for (size_t n = 0; n < w.n; n++)
		ck_assert(gw_step_logs_read(&read, w.p, n) == GW_EMALFORMED && !read.n);
	ck_assert_int_eq(gw_step_logs_read(&read, w.p, w.n), 0);
	ck_assert_uint_eq(gw_step_logs_find(&read, gw_text_of("p"))->n, 3);
	gw_step_logs_free(&read);
	gw_wr_free(&w);
}
END_TEST

/* --- deliveries --- */

struct host {
	int64_t served, ahead_s;
	int is_held;
	uint64_t fetched_s[2], staged_s[2],
		serving_s[2]; /* of the versions 1 and 2, which are published at 10 and 20 */
};

static uint64_t instant(const struct host *h, uint64_t s)
{
	return s ? EPOCH + (s + (uint64_t)h->ahead_s) * SECOND : 0;
}

/* The run is that of a further precision. */
static struct gw_r_host_status answer(const struct host *h, struct gw_wr *w)
{
	const struct gw_m_status_gather q = {.policy = {"p", 1}, .last = 9};
	struct gw_r_host_status r = {.policy = q.policy,
				     .run = {1, [15] = 7},
				     .for_engines = 1,
				     .state = GW_HOST_SERVING,
				     .served = h->served};
	struct gw_ledger l = {0};

	for (size_t i = 0; i < 2; i++) {
		struct gw_ledger_entry e = {.policy = "p",
					    .is = {.version = i + 1, .published_ns = EPOCH + 10 * (i + 1) * SECOND}};

		memcpy(e.is.run, r.run, sizeof r.run);
		e.is.at_ns[GW_LEDGER_FETCHED] = instant(h, h->fetched_s[i]);
		e.is.at_ns[GW_LEDGER_STAGED] = instant(h, h->staged_s[i]);
		e.is.at_ns[GW_LEDGER_SERVING] = instant(h, h->serving_s[i]);
		gw_ledger_add(&l, &e);
	}
	gw_wr_init(w, GW_RECORD_LEDGER_MAX);
	gw_ledger_pack(&l, &q, r.run, w);
	gw_ledger_free(&l);
	r.ledger = (struct gw_bytes){w->p, w->n};
	r.clock_ahead_ns = h->ahead_s * (int64_t)SECOND;
	r.is_held = h->is_held != 0;
	return r;
}

START_TEST(the_slowest_host_that_serves_a_version_counts)
{
	static const struct host hosts[] = {
		{2, 0, 0, {11, 21}, {14, 22}, {15, 23}},
		{2, 3600, 0, {12, 24}, {13, 25}, {14, 26}}, /* Its clock is an hour ahead. */
		{2, -60, 0, {19, 22}, {0, 24}, {0, 25}},    /* It skips version 1. */
		{0, 0, 1, {18, 29}, {0}, {0}},		    /* It is held. */
		{-1, 0, 0, {18, 29}, {0}, {0}},		    /* It has no engine. */
		{1, 0, 0, {11, 28}, {12, 0}, {13, 0}},	    /* It is late. */
	};
	enum { N = sizeof hosts / sizeof *hosts };
	struct gw_delivery d[] = {{.version = 1, .published_ns = EPOCH + 10 * SECOND},
				  {.version = 2, .published_ns = EPOCH + 20 * SECOND}};
	struct gw_r_host_status records[N];
	struct gw_wr ledgers[N];

	for (size_t i = 0; i < N; i++)
		records[i] = answer(&hosts[i], &ledgers[i]);
	gw_deliveries_find(&(struct gw_delivery_survey){{"p", 1}, run, records, N}, d, 2);
	ck_assert(d[0].deliver_ns == 2 * SECOND && d[0].stage_ns == 3 * SECOND && d[0].pause_ns == -1);
	ck_assert(d[0].served_ns == EPOCH + 25 * SECOND && !d[0].late_hosts);
	ck_assert(d[1].deliver_ns == 4 * SECOND && d[1].stage_ns == 2 * SECOND && d[1].late_hosts == 1);
	gw_deliveries_find(&(struct gw_delivery_survey){{"p", 1}, other_run, records, N}, d, 2);
	ck_assert(d[0].deliver_ns == -1 && !d[0].served_ns && d[0].late_hosts == 4);
	for (size_t i = 0; i < N; i++)
		gw_wr_free(&ledgers[i]);
}
END_TEST

static Suite *suite(void)
{
	Suite *s = suite_create("steps");
	TCase *t = tcase_create("steps");

	tcase_add_test(t, a_long_run_is_covered_evenly_and_fits_an_answer);
	tcase_add_test(t, merged_staleness_is_that_of_all_rollouts);
	tcase_add_test(t, a_cursor_outlasts_a_clock_that_goes_back_and_a_new_run);
	tcase_add_test(t, a_rewind_keeps_the_records_that_led_to_it);
	tcase_add_test(t, an_adapter_that_goes_back_loses_only_its_own_records);
	tcase_add_test(t, the_publishers_log_is_shown_beside_other_pools);
	tcase_add_test(t, a_file_is_whole_or_refused);
	tcase_add_test(t, the_slowest_host_that_serves_a_version_counts);
	suite_add_tcase(s, t);
	return s;
}

UNIT_MAIN(suite)
