/* One host's ledger, and documents of records that are noise. What documents say: tests/e2e/health*.py. */
#include <jansson.h>

#include "base/map.h"
#include "base/num.h"
#include "base/rng.h"
#include "report/island_rows.h"
#include "report/ledger.h"
#include "report/record.h"
#include "report/report.h"
#include "tests/unit/support/unit.h"

static struct gw_ledger_entry *open_at(struct gw_ledger *l, char policy, uint64_t version, uint64_t created_ns)
{
	struct gw_manifest m = {
		.kind = GW_KIND_TRANSITION, .policy = {policy}, .run = {(uint8_t)policy}, .to = version};

	m.created_ns = m.object_bytes = created_ns;
	return gw_ledger_open(l, &m);
}

static void fill(struct gw_ledger *l, char policy, uint64_t versions, const char *error)
{
	for (uint64_t v = 1; v <= versions; v++) {
		struct gw_ledger_entry *e = open_at(l, policy, v, (uint64_t)policy * 1000000 + v);

		gw_ledger_reach(l, e, GW_LEDGER_HEARD, e->is.published_ns - 1000);
		gw_ledger_reach(l, e, GW_LEDGER_SERVING, e->is.published_ns + 5000);
		gw_ledger_fail(l, e, error);
	}
}

START_TEST(a_ledger_is_bounded)
{
	struct gw_ledger l = {0};

	fill(&l, 'a', 1, "");
	fill(&l, 'b', 1000, "");
	ck_assert_uint_eq(l.n, 1 + GW_LEDGER_POLICY_MAX); /* a busy policy leaves a quiet one its entry */
	ck_assert_uint_eq(l.v[1].is.version, 1001 - GW_LEDGER_POLICY_MAX);
	ck_assert_ptr_null(open_at(&l, 'b', 5, UINT64_MAX));			 /* old news pushes nothing out */
	ck_assert_ptr_eq(open_at(&l, 'b', 1001, 1), &l.v[GW_LEDGER_POLICY_MAX]); /* the clock was set back */
	for (char policy = 'c'; policy < 'h'; policy++)
		fill(&l, policy, 300, "");
	ck_assert_uint_eq(l.n, GW_LEDGER_MAX);
	gw_ledger_free(&l);
}
END_TEST

START_TEST(the_first_counts)
{
	struct gw_ledger l = {0};
	struct gw_ledger_entry *e = open_at(&l, 'a', 8, 900); /* a skip */

	e->is.border_bytes = 70;
	gw_ledger_reach(&l, e, GW_LEDGER_HEARD, 1000);
	gw_ledger_reach(&l, open_at(&l, 'a', 8, 500), GW_LEDGER_HEARD, 2000);
	open_at(&l, 'a', 8, 950);
	ck_assert(l.n == 1 && e->is.patch_bytes == 500 && e->is.at_ns[GW_LEDGER_HEARD] == 1000);
	ck_assert(!e->is.border_bytes && e->is.catch_up_bytes == 70);
	gw_ledger_free(&l);
}
END_TEST

START_TEST(a_file_is_whole_or_refused)
{
	struct gw_ledger l = {0}, back = {0};
	struct gw_wr w;

	fill(&l, 'a', 3, "oh");
	gw_wr_init(&w, GW_LEDGER_FILE_MAX);
	gw_ledger_write(&l, &w);
	ck_assert_int_eq(gw_ledger_read(&back, w.p, w.n), 0);
	ck_assert(back.n == 3 && !back.v[2].news && !strcmp(back.v[2].error, "oh"));
	ck_assert_mem_eq(&back.v[2].is, &l.v[2].is, offsetof(struct gw_ledger_facts, anchor) + 1);
	for (size_t bit = 0; bit < (w.n - 8) * 8; bit++) {
		gw_ledger_free(&back);
		gw_put_le64(w.p + w.n - 8, gw_siphash13(0, 0, w.p, w.n - 8));
		w.p[bit / 8] ^= (uint8_t)(1 << bit % 8);
		ck_assert(gw_ledger_read(&back, w.p, w.n) && gw_ledger_read(&back, w.p, bit / 8));
		gw_put_le64(w.p + w.n - 8, gw_siphash13(0, 0, w.p, w.n - 8)); /* and with a sum that fits */
		ck_assert(!gw_ledger_read(&back, w.p, w.n) || !back.n);
		w.p[bit / 8] ^= (uint8_t)(1 << bit % 8);
	}
	gw_ledger_free(&back);
	gw_ledger_free(&l);
	gw_wr_free(&w);
}
END_TEST

static struct gw_ledger_facts sent(const struct gw_ledger *l, uint8_t has_version, size_t cut)
{
	const struct gw_m_status_gather q = {.policy = {"a", 1}, .last = 1, .has_version = has_version, .version = 1};
	struct gw_ledger_facts f;
	struct gw_text error;
	struct gw_wr w;
	struct gw_rd r;

	gw_wr_init(&w, GW_RECORD_LEDGER_MAX);
	gw_ledger_pack(l, &q, l->v->is.run, &w);
	w.p[1] -= (uint8_t)cut; /* the entry's length */
	gw_rd_init(&r, w.p + 1, w.n - 1 - cut);
	ck_assert(gw_ledger_unpack(&r, l->v->is.run, &f, &error));
	gw_wr_free(&w);
	return f;
}

START_TEST(phases_are_stored_and_sent_for_one_version)
{
	const struct gw_usage at[] = {{4000, 1000, 1000, 0}, {7000, 9000, 3000, 512}, {5000, 10000, 2000, 1024}};
	const struct gw_phase_cost twice = {4000, {3000, 9000, 2000, 1024}};
	struct gw_ledger l = {0}, back = {0};
	struct gw_ledger_entry *e = open_at(&l, 'a', 1, 9000);
	struct gw_wr w;

	e->is.handed_ns = 2000;
	for (size_t i = 0; i < 2; i++) /* The second time, the clock was set back. */
		gw_phase_add(&e->is.phases[GW_PHASE_ENCODING], &at[i], &at[i + 1]);
	gw_wr_init(&w, GW_LEDGER_FILE_MAX);
	gw_ledger_write(&l, &w);
	ck_assert_int_eq(gw_ledger_read(&back, w.p, w.n), 0);
	ck_assert_mem_eq(&back.v->is.phases[GW_PHASE_ENCODING], &twice, sizeof twice);
	ck_assert_uint_eq(sent(&back, 1, 0).phases[GW_PHASE_ENCODING].used.cpu_ns, 9000);
	ck_assert_uint_eq(sent(&back, 1, 1).phases[GW_PHASE_ENCODING].began_ns, 0);
	ck_assert_uint_eq(sent(&back, 0, 0).phases[GW_PHASE_ENCODING].began_ns, 0);
	ck_assert_uint_eq(sent(&back, 0, 0).handed_ns, 2000);
	ck_assert_uint_eq(sent(&back, 0, 1).handed_ns, 0);
	gw_ledger_free(&back);
	gw_ledger_free(&l);
	gw_wr_free(&w);
}
END_TEST

static void pack(uint64_t versions, const char *error, struct gw_wr *w)
{
	struct gw_m_status_gather q = {.policy = {"a", 1}, .last = UINT16_MAX};
	struct gw_ledger l = {0};

	fill(&l, 'a', versions, error);
	gw_wr_init(w, GW_RECORD_LEDGER_MAX);
	gw_ledger_pack(&l, &q, l.v->is.run, w);
	ck_assert_int_eq(w->err, 0);
	gw_ledger_free(&l);
}

/* Returns whether it is partial. */
static int must_parse(const struct gw_r_host_status *v, size_t n, unsigned last)
{
	struct gw_report r = {.records = v, .count = n, .last = last, .policy.policy = {"a", 1}};
	struct gw_wr w;
	json_t *doc;
	int partial;

	gw_wr_init(&w, GW_REPORT_BYTES_MAX);
	ck_assert_int_eq(last ? gw_report_ledger(&r, &w) : gw_report_health(&r, &w), 0);
	ck_assert_ptr_nonnull(doc = json_loadb((char *)w.p, w.n, JSON_REJECT_DUPLICATES, NULL));
	partial = json_is_true(json_object_get(doc, "partial"));
	json_decref(doc);
	gw_wr_free(&w);
	return partial;
}

START_TEST(a_ledger_that_does_not_fit_says_so)
{
	char error[300] = "";
	struct gw_wr w;

	memset(error, 'x', _i ? sizeof error - 1 : 0);
	pack(GW_LEDGER_POLICY_MAX, error, &w);
	ck_assert_int_eq(must_parse(&(struct gw_r_host_status){.ledger = {w.p, w.n}}, 1, 256), _i);
	gw_wr_free(&w);
}
END_TEST

/* Three entries, from `first` downwards. */
struct tale {
	uint8_t run;
	uint64_t first, step, published_ns;
};

static struct gw_r_host_status tell(uint8_t who, struct tale t, struct gw_wr *w)
{
	struct gw_m_status_gather q = {.policy = {"a", 1}, .last = 3};
	struct gw_r_host_status h = {.identity = {who}, .run = {'a'}};
	struct gw_ledger_entry v[3];

	for (unsigned i = 0; i < 3; i++)
		v[2 - i] = (struct gw_ledger_entry){
			.policy = "a",
			.is = {.run = {t.run}, .version = t.first - i * t.step, .published_ns = t.published_ns}};
	gw_wr_init(w, GW_RECORD_LEDGER_MAX);
	gw_ledger_pack(&(struct gw_ledger){.v = v, .n = t.run ? 3 : 0}, &q, h.run, w);
	h.ledger = (struct gw_bytes){w->p, w->n};
	return h;
}

static const struct tale truth = {'a', 300, 100, 5000};
static const struct tale lies[] = {{'a', UINT64_MAX, 1, 5000}, {'z', 9, 1, UINT64_MAX}, {'a', 299, 1, 5000},
				   {'a', 300, 100, 1},	       {'a', 300, 100, 9000},	{'a', 300, 0, 1}};

static void must_show_truth(const struct tale *tales, uint8_t n)
{
	struct gw_r_host_status v[5];
	struct gw_report r = {.records = v, .count = n, .last = 3, .policy = {.run = {'a'}, .newest = 300}};
	struct gw_wr lists[5], w;
	json_t *doc;

	for (uint8_t i = 0; i < n; i++)
		v[i] = tell((uint8_t)(n - i), tales[i], &lists[i]);
	gw_wr_init(&w, GW_REPORT_BYTES_MAX);
	ck_assert_int_eq(gw_report_ledger(&r, &w), 0);
	doc = json_loadb((char *)w.p, w.n, 0, NULL);
	for (unsigned i = 0; i < 3; i++) {
		const json_t *it = json_array_get(json_object_get(doc, "versions"), i);

		ck_assert_int_eq(json_integer_value(json_object_get(it, "version")), 300 - 100 * i);
		ck_assert_int_eq(json_integer_value(json_object_get(it, "published_ns")), 5000);
	}
	json_decref(doc);
	gw_wr_free(&w);
	while (n)
		gw_wr_free(&lists[--n]);
}

START_TEST(a_liar_neither_hides_nor_moves_versions)
{
	const struct tale newcomer = {0}, by_skips = {'a', 300, 100, 7000};

	must_show_truth((struct tale[]){truth, lies[_i]}, 2);
	must_show_truth((struct tale[]){newcomer, lies[_i], truth, truth}, 4);
	must_show_truth((struct tale[]){by_skips, lies[_i], truth, truth, truth}, 5);
}
END_TEST

static void noise(struct gw_rng *rng, struct gw_r_host_status *h, struct gw_wr *w)
{
	pack(4, "an error", w);
	for (int i = 0; i < 6; i++)
		w->p[gw_rng_below(rng, w->n)] = (uint8_t)gw_rng_u64(rng);
	for (size_t i = 0; i < sizeof *h; i++)
		((uint8_t *)h)[i] = (uint8_t)gw_rng_u64(rng);
	memset(h->run, (int)gw_rng_below(rng, 2), sizeof h->run);
	h->name = h->island = h->engine = h->last_error = h->release = h->notice = (struct gw_text){(char *)h->identity, 32};
	h->crash_cause = h->pool_demand_reason = h->run_name = h->converts_to = h->name;
	h->region = h->policy = gw_text_of("a");
	h->flows = h->adapters = h->ledger = h->pool_table = h->pool_waits = (struct gw_bytes){w->p, gw_rng_below(rng, w->n)};
}

static json_t *host_document(const struct gw_r_host_status *h)
{
	struct gw_wr w;
	json_t *doc;

	gw_wr_init(&w, GW_REPORT_BYTES_MAX);
	ck_assert_int_eq(gw_report_host(h, &w), 0);
	doc = json_loadb((const char *)w.p, w.n, 0, NULL);
	gw_wr_free(&w);
	return doc;
}

START_TEST(what_a_host_does_not_count_is_null)
{
	struct gw_r_host_status h = {.state = GW_HOST_SERVING, .release = gw_text_of("0.1.0"), .trouble = GW_TROUBLE_RELOADS};
	json_t *doc = host_document(&h);

	ck_assert(json_is_null(json_object_get(doc, "bytes_in_place")) && json_is_null(json_object_get(doc, "notice")));
	ck_assert_str_eq(json_string_value(json_object_get(json_object_get(doc, "trouble"), "code")), "reloads");
	json_decref(doc);
	h.counts_bytes = 1;
	h.notice = gw_text_of("LoRA is on");
	doc = host_document(&h);
	ck_assert(json_is_integer(json_object_get(doc, "bytes_in_place")));
	ck_assert_str_eq(json_string_value(json_object_get(json_object_get(doc, "trouble"), "code")), "engine_fallback");
	json_decref(doc);
}
END_TEST

START_TEST(a_pool_is_shown_only_for_its_policy)
{
	struct gw_r_host_status h = {
		.has_pool = 1, .pool_waiting = 7, .pool_in_flight = 5, .pool_islands = 3, .pool_ready_islands = 2,
		.pool_rollout_bytes = 900, .pool_wire_bytes = 11};
	json_t *doc = host_document(&h), *expected = json_pack("{s:i, s:i, s:i, s:i, s:b, s:i, s:i, s:[]}", "waiting", 7, "in_flight", 5,
							       "islands", 3, "ready_islands", 2, "paused", 0,
							       "rollout_bytes", 900, "wire_bytes", 11, "waits");

	ck_assert(json_equal(json_object_get(doc, "pool"), expected));
	json_decref(expected);
	json_decref(doc);
	gw_record_drop_policy(&h);
	doc = host_document(&h);
	ck_assert(json_is_null(json_object_get(doc, "pool")));
	json_decref(doc);
}
END_TEST

static const struct gw_report_precisions with_fp8 = {.first = "a", .further = {"a.fp8"}, .count = 1};

/* What the trainer's host says of its first precision and of the further one. */
static const struct {
	struct gw_r_host_status first, further;
	int is_dropped;
} trainers[] = {
	{{.publishes = 1}, {.publishes = 1}, 0},
	{{.publishes = 1}, {.state = GW_HOST_IDLE}, 1},
	{{.publishes = 1}, {.state = GW_HOST_SERVING, .for_engines = 1}, 1},
	{{.publishes = 1}, {.identity = {1}}, 0}, /* Its second record has not arrived. */
	{{.state = GW_HOST_UNREACHABLE}, {.identity = {1}}, 0},
};

START_TEST(a_precision_is_dropped_only_on_proof)
{
	struct gw_r_host_status v[] = {trainers[_i].first, trainers[_i].further};

	v[0].policy = gw_text_of("a");
	v[1].policy = gw_text_of("a.fp8");
	ck_assert_int_eq(gw_precisions_is_dropped(&with_fp8, v, 2, v[1].policy), trainers[_i].is_dropped);
}
END_TEST

START_TEST(a_host_that_serves_a_further_precision_keeps_its_pool_and_its_run)
{
	const struct gw_r_host_status v[] = {
		{.policy = {"a", 1}, .name = {"one", 3}, .state = GW_HOST_SEEDING, .publishes = 1, .run_name = {"grpo", 4},
		 .has_pool = 1, .pool_table = {(const uint8_t *)"", 1}, .trouble = GW_TROUBLE_POOL_PAUSED},
		{.policy = {"a.fp8", 5}, .name = {"one", 3}, .state = GW_HOST_SERVING, .publishes = 1, .for_engines = 1}};
	const struct gw_report r = {.records = v, .count = 2, .policy.policy = {"a", 1}, .precisions = with_fp8};
	const char *run_name, *pool, *precision, *trouble;
	struct gw_wr w;
	json_t *doc;

	gw_wr_init(&w, GW_REPORT_BYTES_MAX);
	ck_assert_int_eq(gw_report_health(&r, &w), 0);
	doc = json_loadb((char *)w.p, w.n, 0, NULL);
	ck_assert_int_eq(json_unpack(doc, "{s:s, s:{s:s, s:[{s:s, s:s}!]}}", "run_name", &run_name, "fleet", "pool", &pool,
				     "islands", "precision", &precision, "trouble", &trouble), 0);
	ck_assert_str_eq(run_name, "grpo");
	ck_assert_str_eq(pool, "one");
	ck_assert_str_eq(precision, "fp8");
	ck_assert_str_eq(trouble, "pool_paused");
	json_decref(doc);
	gw_wr_free(&w);
}
END_TEST

START_TEST(a_table_that_does_not_fit_says_so)
{
	const int rows = _i ? 4096 : 512;
	struct gw_island_row row = {.name = gw_text_of("europe-west4-godwit-rollout-123"), .precision = gw_text_of("fp8"),
				    .version = 1000, .tokens_per_s = 20000, .requests = 256, .queue = -1};
	struct gw_wr w;
	struct gw_rd r;
	int n = 0;

	gw_wr_init(&w, GW_RECORD_TABLE_MAX);
	gw_island_rows_begin(&w);
	for (int i = 0; i < rows; i++)
		gw_island_rows_add(&w, &row);
	ck_assert_int_eq(w.err, 0);
	ck_assert_int_eq(gw_island_rows_open(&r, (struct gw_bytes){w.p, w.n}), !_i);
	for (; gw_island_rows_next(&r, &row); n++)
		ck_assert(row.version == 1000 && row.tokens_per_s == 20000 && row.requests == 256 && row.queue == -1);
	ck_assert_int_ge(n, 512);
	gw_wr_free(&w);
}
END_TEST

START_TEST(any_records_make_a_document)
{
	struct gw_r_host_status v[4];
	struct gw_wr lists[4];
	struct gw_rng rng;

	gw_rng_init(&rng, unit_seed());
	for (unsigned round = 0; round < 1000; round++) {
		for (int i = 0; i < 4; i++)
			noise(&rng, &v[i], &lists[i]);
		(void)must_parse(v, round % 5, round % 2 * 4);
		for (int i = 0; i < 4; i++)
			gw_wr_free(&lists[i]);
	}
}
END_TEST

static Suite *suite(void)
{
	Suite *s = suite_create("report");
	TCase *t = tcase_create("report");

	tcase_add_test(t, a_ledger_is_bounded);
	tcase_add_test(t, phases_are_stored_and_sent_for_one_version);
	tcase_add_test(t, the_first_counts);
	tcase_add_test(t, a_file_is_whole_or_refused);
	tcase_add_loop_test(t, a_ledger_that_does_not_fit_says_so, 0, 2);
	tcase_add_loop_test(t, a_liar_neither_hides_nor_moves_versions, 0, sizeof lies / sizeof *lies);
	tcase_add_test(t, what_a_host_does_not_count_is_null);
	tcase_add_test(t, a_pool_is_shown_only_for_its_policy);
	tcase_add_loop_test(t, a_precision_is_dropped_only_on_proof, 0, sizeof trainers / sizeof *trainers);
	tcase_add_test(t, a_host_that_serves_a_further_precision_keeps_its_pool_and_its_run);
	tcase_add_loop_test(t, a_table_that_does_not_fit_says_so, 0, 2);
	tcase_add_test(t, any_records_make_a_document);
	suite_add_tcase(s, t);
	return s;
}

UNIT_MAIN(suite)
