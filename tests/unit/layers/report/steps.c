/* The log of step records, its bytes, and the times that ledgers give it. tests/e2e/step_records.py has real daemons.
 */
#include <jansson.h>
#include <math.h>

#include "report/delivery.h"
#include "report/record.h"
#include "report/report.h"
#include "report/runs.h"
#include "tests/unit/support/unit.h"

#define SECOND UINT64_C(1000000000)
#define EPOCH (1800000000 * SECOND)

static const uint8_t run[GW_RUN_BYTES] = {1}, other_run[GW_RUN_BYTES] = {2};
static struct gw_step_log steps, back;

/* The figures are those of a large run, so that they take many bytes. */
static void fill(uint64_t versions)
{
	static const double usual[GW_STEP_FIGURES] = {3e10, 40,	  200, 9, 3,   250,  250,  200,
						      260,  8192, 1,   1, 2e6, 1000, 1000, 5e8};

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
	ck_assert_uint_gt(steps.n, 2 * GW_STEPS_RECENT);
	for (const struct gw_step_record *r = steps.v; r < steps.v + steps.n; r++) {
		ck_assert_double_eq(r->figures[GW_STEP_STALENESS_MAX], covered < 77 && r->version >= 77 ? 9 : 1);
		ck_assert_double_eq_tol(r->figures[GW_STEP_ENCODE_S], (double)(covered + 1 + r->version) / 200, 1e-6);
		covered += r->steps;
		ck_assert_uint_eq(r->version, covered);
		ck_assert(r->steps == 1 || r < steps.v + steps.n - GW_STEPS_RECENT);
		most = r->steps > most ? r->steps : most;
	}
	ck_assert_uint_le(most, 2 * 20000 / (steps.n - GW_STEPS_RECENT));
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
	fill(GW_STEPS_RECENT);
	steps.v[0].figures[GW_STEP_ROLLOUTS] = 1;
	steps.v[0].figures[GW_STEP_STALENESS_MEAN] = 4;
	steps.v[0].figures[GW_STEP_PAUSE_S] = NAN;
	steps.v[1].figures[GW_STEP_ROLLOUTS] = 3;
	steps.v[1].figures[GW_STEP_STALENESS_MEAN] = 0;
	for (uint64_t version = 999; steps.v[0].steps == 1; version++)
		gw_step_log_add(&steps, "", version, 2 * EPOCH);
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
	ck_assert(gw_step_log_unpack(&read, (struct gw_bytes){w.p, w.n}) && read.n == 7);
	for (size_t i = 0; i < read.n; i++) {
		ck_assert(read.v[i].is_abandoned == (i >= 3 && i < 6) && read.v[i].is_rewind == (i == 6));
		ck_assert_mem_eq(read.v[i].run, i < 6 ? run : other_run, GW_RUN_BYTES);
	}
	gw_wr_free(&w);
}
END_TEST

static void add_step(const char *adapter, uint64_t version)
{
	struct gw_step_record *r = gw_step_log_add(&steps, adapter, version, steps.last_serial + SECOND);

	r->figures[GW_STEP_TOKENS] = 10;
	r->is_complete = true;
}

static uint64_t count_steps(const char *adapter, bool are_abandoned)
{
	uint64_t n = 0;

	for (const struct gw_step_record *r = steps.v; r < steps.v + steps.n; r++)
		n += !strcmp(r->adapter, adapter) && r->is_abandoned == are_abandoned && !r->is_rewind ? r->steps : 0;
	return n;
}

START_TEST(an_adapter_that_goes_back_abandons_only_its_own_later_steps)
{
	fill(3);
	for (uint64_t version = 1; version <= 3; version++) {
		add_step("a", version);
		add_step("b", version);
	}
	ck_assert_double_eq(gw_step_log_find(&steps, "a", 3)->figures[GW_STEP_STEP_S], 2);
	add_step("a", 2);
	ck_assert(count_steps("a", false) == 2 && count_steps("a", true) == 1 && count_steps("b", false) == 3);
	ck_assert_uint_eq(gw_step_log_newest_of_model(&steps)->version, 3);
}
END_TEST

START_TEST(a_fast_job_merges_only_its_own_records)
{
	static const char fast[] = "an-adapter-with-the-longest-name";

	fill(1);
	for (uint64_t version = 1; version <= 2000; version++) {
		add_step(fast, version);
		if (version % 50 == 0)
			add_step("slow", version / 50);
	}
	for (uint64_t version = 1; version <= 40; version++)
		ck_assert_ptr_nonnull(gw_step_log_find(&steps, "slow", version));
	ck_assert_uint_eq(count_steps(fast, false), 2000);
	add_step(fast, 23); /* That step is in the middle of a merged record. */
	ck_assert(count_steps(fast, false) == 23 && count_steps(fast, true) == 1977);
}
END_TEST

/* --- totals --- */

static const uint64_t *totals_of(const struct gw_runs *runs, const char *name, const char *adapter)
{
	for (size_t i = 0; i < runs->n; i++)
		if (!strcmp(runs->v[i].name, name) && !strcmp(runs->v[i].adapter, adapter))
			return runs->v[i].figures;
	ck_abort_msg("%s has no totals", name);
}

static void restart(struct gw_runs *runs)
{
	struct gw_wr w;

	gw_wr_init(&w, GW_RUNS_FILE_MAX);
	gw_runs_write(runs, &w);
	gw_runs_free(runs);
	for (size_t n = 0; n < w.n; n++)
		ck_assert(gw_runs_read(runs, w.p, n) == GW_EMALFORMED && !runs->n);
	ck_assert_int_eq(gw_runs_read(runs, w.p, w.n), 0);
	gw_wr_free(&w);
}

START_TEST(totals_count_each_step_once_across_rewinds_and_restarts)
{
	struct gw_runs runs = {0};
	const uint64_t *whole;

	fill(0);
	for (uint64_t version = 0; version <= 400; version++) {
		add_step("", version);
		gw_runs_count_steps(&runs, &steps);
	}
	restart(&runs);
	gw_step_log_follow_run(&steps, other_run, "job");
	add_step("", 23);
	add_step("", 24);
	add_step("a", 0);
	add_step("a", 1);
	gw_runs_count_steps(&runs, &steps);
	gw_runs_count_steps(&runs, &steps);
	whole = totals_of(&runs, "job", "");
	ck_assert(whole[GW_RUN_STEPS] == 402 && whole[GW_RUN_ABANDONED_STEPS] == 377 && whole[GW_RUN_TOKENS] == 4050);
	ck_assert(totals_of(&runs, "job", "a")[GW_RUN_STEPS] == 1 && runs.n == 2);
	gw_step_log_follow_run(&steps, (uint8_t[GW_RUN_BYTES]){3}, "next");
	add_step("", 0);
	gw_runs_count_steps(&runs, &steps);
	ck_assert(totals_of(&runs, "next", "")[GW_RUN_STEPS] == 0 && totals_of(&runs, "job", "")[GW_RUN_STEPS] == 402);
	gw_runs_free(&runs);
}
END_TEST

#define SWEEP "learning-rate-sweep-on-math"

START_TEST(many_adapters_do_not_push_a_run_out)
{
	struct gw_runs runs = {0};
	char name[GW_ADAPTER_NAME_MAX + 1];
	struct gw_r_host_status host = {.publishes = 1};
	struct gw_wr answer, json;
	json_t *doc, *rows;

	fill(2);
	gw_runs_count_steps(&runs, &steps);
	gw_step_log_follow_run(&steps, other_run, SWEEP);
	add_step("", 0);
	for (int i = 0; i < 500; i++) {
		(void)snprintf(name, sizeof name, "qwen3-8b-math-trial-%d.e51f09ab", i);
		add_step(name, 1);
		gw_runs_count_steps(&runs, &steps);
	}
	ck_assert(totals_of(&runs, "job", "")[GW_RUN_STEPS] == 1 && totals_of(&runs, SWEEP, "")[GW_RUN_STEPS] == 500);
	gw_wr_init(&answer, GW_RECORD_LEDGER_MAX);
	gw_runs_pack(&runs, gw_text_of("p"), &answer);
	host.ledger = (struct gw_bytes){answer.p, answer.n};
	gw_wr_init(&json, GW_REPORT_BYTES_MAX);
	ck_assert_int_eq(gw_report_runs(&(struct gw_report){.records = &host, .count = 1}, &json), 0);
	doc = json_loadb((const char *)json.p, json.n, 0, NULL);
	rows = json_object_get(doc, "runs");
	ck_assert_uint_gt(json_array_size(rows), 100);
	ck_assert_int_eq(json_integer_value(json_object_get(json_array_get(rows, json_array_size(rows) - 2), "steps")),
			 500);
	json_decref(doc);
	gw_wr_free(&json);
	gw_wr_free(&answer);
	gw_runs_free(&runs);
}
END_TEST

static struct gw_r_host_status host_of(uint8_t identity, const char *island, uint64_t started_s, uint64_t bytes)
{
	return (struct gw_r_host_status){.identity = {identity},
					 .region = {"eu", 2},
					 .island = gw_text_of(island),
					 .policy = {"p", 1},
					 .state = GW_HOST_SERVING,
					 .ranks = 8,
					 .started_ns = started_s * SECOND,
					 .policy_border_bytes = bytes};
}

START_TEST(hosts_that_die_or_restart_lower_no_total_and_count_once)
{
	struct gw_r_host_status hosts[] = {host_of(1, "a", 1, 100), host_of(2, "a", 1, 20), host_of(3, "b", 1, 3)};
	struct gw_runs runs = {0};

	fill(1);
	gw_runs_count_hosts(&runs, &steps, hosts, 3, EPOCH);
	gw_runs_count_hosts(&runs, &steps, hosts, 3, EPOCH + 10 * SECOND);
	ck_assert(runs.v->figures[GW_RUN_BORDER_BYTES] == 123 && runs.v->figures[GW_RUN_ISLAND_MS] == 20000);
	gw_runs_count_hosts(&runs, &steps, hosts, 2, EPOCH + 20 * SECOND);
	ck_assert(runs.v->figures[GW_RUN_BORDER_BYTES] == 123 && runs.v->figures[GW_RUN_ISLAND_MS] == 35000);
	restart(&runs);
	hosts[0] = host_of(1, "a", 2, 1000);
	gw_runs_count_hosts(&runs, &steps, hosts, 3, EPOCH + 86400 * SECOND);
	ck_assert(runs.v->figures[GW_RUN_BORDER_BYTES] == 1123 && runs.v->figures[GW_RUN_ISLAND_MS] == 35000);
	gw_runs_free(&runs);
}
END_TEST

/* --- documents and files --- */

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
	ck_assert_uint_eq(gw_step_logs_find(&read, gw_text_of("p"), GW_STEPS_QUERY)->n, 3);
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
	tcase_add_test(t, an_adapter_that_goes_back_abandons_only_its_own_later_steps);
	tcase_add_test(t, a_fast_job_merges_only_its_own_records);
	tcase_add_test(t, totals_count_each_step_once_across_rewinds_and_restarts);
	tcase_add_test(t, many_adapters_do_not_push_a_run_out);
	tcase_add_test(t, hosts_that_die_or_restart_lower_no_total_and_count_once);
	tcase_add_test(t, the_publishers_log_is_shown_beside_other_pools);
	tcase_add_test(t, a_file_is_whole_or_refused);
	tcase_add_test(t, the_slowest_host_that_serves_a_version_counts);
	suite_add_tcase(s, t);
	return s;
}

UNIT_MAIN(suite)
