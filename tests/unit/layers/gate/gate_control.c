/* What the gate asks an engine by itself, and what it makes of the answers: traces of both. */
#include <stdio.h>
#include <string.h>

#include "gate.h"
#include "gate/control.h"

#define S 1000000000ull

static struct gw_engine_control c;
static uint64_t now;
static char trace[1024];

static void begin(enum gw_engine_kind kind)
{
	now = 100 * S;
	gw_engine_control_init(&c, kind, 2 * S);
}

static void reply(unsigned status, const char *body)
{
	/* The daemon passes an empty body as NULL. */
	gw_engine_control_reply(&c, now, status, body[0] ? body : NULL, strlen(body));
}

/* One round: each question is answered by the first row that has its path, else with 200. Ends with the state. */
struct answer {
	const char *path;
	unsigned status;
	const char *body;
};

static const char *round_of(const struct answer *answers, size_t n)
{
	static const char *const states[] = {"well", "silent", "paused", "stalled"};
	struct gw_engine_control_ask ask;

	trace[0] = 0;
	now += 2 * S;
	while (gw_engine_control_next(&c, now, &ask)) {
		size_t i = 0, at = strlen(trace);

		(void)snprintf(trace + at, sizeof trace - at, "%s%s%s, ", ask.path, ask.body[0] ? " " : "", ask.body);
		while (i < n && strcmp(answers[i].path, ask.path) != 0)
			i++;
		reply(i < n ? answers[i].status : 200, i < n ? answers[i].body : "");
	}
	return strcat(trace, states[c.state]);
}

#define ROUND(...)                                                                                                     \
	round_of((const struct answer[]){__VA_ARGS__},                                                                 \
		 sizeof((const struct answer[]){__VA_ARGS__}) / sizeof(struct answer))
#define RUNS                                                                                                           \
	{                                                                                                              \
		"/is_paused", 200, "{\"is_paused\":false}"                                                             \
	}
#define PAUSED                                                                                                         \
	{                                                                                                              \
		"/is_paused", 200, "{\"is_paused\": true}"                                                             \
	}

START_TEST(a_commit_is_said_and_caches_are_dropped_once)
{
	begin(GW_KIND_SGLANG);
	ck_assert_str_eq(ROUND(RUNS), "well"); /* nothing is served yet */
	gw_engine_control_serves(&c, now, 7);
	ck_assert_str_eq(
		ROUND(RUNS),
		"/health, /update_weight_version {\"new_version\": \"7\", \"abort_all_requests\": false}, well");
	ck_assert_str_eq(ROUND(RUNS), "/health, well");
	gw_engine_control_changes(&c);
	ck_assert_str_eq(ROUND(RUNS), "well");

	begin(GW_KIND_VLLM);
	gw_engine_control_serves(&c, now, 7);
	ck_assert_str_eq(ROUND(RUNS, {"/reset_encoder_cache", 500, ""}),
			 "/health, /is_paused, /reset_encoder_cache, well");
	ck_assert_str_eq(ROUND(RUNS, {"/reset_encoder_cache", 404, ""}),
			 "/health, /is_paused, /reset_encoder_cache, well");
	ck_assert_str_eq(ROUND(RUNS), "/health, /is_paused, well");

	begin(GW_KIND_GENERIC);
	gw_engine_control_serves(&c, now, 7);
	ck_assert_str_eq(ROUND({"/health", 404, ""}), "/health, well");
}
END_TEST

START_TEST(a_label_that_is_old_when_it_is_taken_is_said_again)
{
	struct gw_engine_control_ask ask;

	begin(GW_KIND_SGLANG);
	gw_engine_control_serves(&c, now, 7);
	ck_assert(gw_engine_control_next(&c, now, &ask));
	reply(200, "");
	ck_assert(gw_engine_control_next(&c, now, &ask));
	ck_assert(!gw_engine_control_next(&c, now, &ask)); /* one at a time */
	gw_engine_control_changes(&c);
	gw_engine_control_serves(&c, now, 8);
	reply(200, "");
	ck_assert_str_eq(
		ROUND(RUNS),
		"/health, /update_weight_version {\"new_version\": \"8\", \"abort_all_requests\": false}, well");
}
END_TEST

START_TEST(an_engine_that_does_not_answer_is_silent_after_three_rounds)
{
	static const unsigned bad[] = {0, 500, 503};

	begin(GW_KIND_VLLM);
	gw_engine_control_serves(&c, now, 7);
	/* A server that does not listen yet is silent at once. */
	ck_assert_str_eq(ROUND({"/health", 0, ""}), "/health, silent");
	gw_engine_control_changes(&c);
	ck_assert_str_eq(ROUND(RUNS), "silent");
	gw_engine_control_serves(&c, now, 7);
	ck_assert_str_eq(ROUND(RUNS), "/health, /is_paused, /reset_encoder_cache, well");
	for (int i = 0; i < 3; i++)
		ck_assert_str_eq(ROUND({"/health", bad[i], ""}), i < 2 ? "/health, well" : "/health, silent");
	ck_assert_str_eq(ROUND(RUNS), "/health, /is_paused, well");
	/* In a commit it may take its time. */
	(void)ROUND({"/health", 0, ""});
	(void)ROUND({"/health", 0, ""});
	gw_engine_control_changes(&c);
	gw_engine_control_serves(&c, now, 8);
	ck_assert_str_eq(ROUND({"/health", 0, ""}), "/health, well");
}
END_TEST

START_TEST(a_pause_that_a_commit_left_behind_is_ended)
{
	begin(GW_KIND_VLLM);
	gw_engine_control_serves(&c, now, 7);
	ck_assert_str_eq(ROUND(PAUSED), "/health, /is_paused, /reset_encoder_cache, well");
	for (int i = 0; i < 4; i++)
		ck_assert_str_eq(ROUND(PAUSED), "/health, /is_paused, well");
	ck_assert_str_eq(ROUND(PAUSED), "/health, /is_paused, /resume, well");
	ck_assert_str_eq(ROUND(RUNS), "/health, /is_paused, well");
	/* One that comes from elsewhere is only told, and so is one that does not end. */
	for (int i = 0; i < 5; i++)
		ck_assert_str_eq(ROUND(PAUSED), "/health, /is_paused, well");
	ck_assert_str_eq(ROUND(PAUSED), "/health, /is_paused, paused");
	ck_assert_str_eq(ROUND(RUNS), "/health, /is_paused, well");
}
END_TEST

START_TEST(odd_answers_about_a_pause_are_none)
{
	static const char *const odd[] = {"", "true", "{\"is_paused\"", "{\"is_paused\": null}", "\x16\x03\x01"};

	begin(GW_KIND_VLLM);
	gw_engine_control_serves(&c, now, 7);
	for (int i = 0; i < 20; i++)
		(void)ROUND({"/is_paused", 200, odd[i % 5]});
	ck_assert_int_eq(c.state, GW_ENGINE_WELL);
	ck_assert_str_eq(ROUND({"/is_paused", 404, "{\"detail\":\"Not Found\"}"}), "/health, /is_paused, well");
	ck_assert_str_eq(ROUND(PAUSED), "/health, well"); /* it has no such route */
}
END_TEST

START_TEST(a_server_that_has_not_attached_is_only_probed)
{
	uint64_t first;

	begin(GW_KIND_VLLM);
	gw_engine_control_probes(&c);
	for (int i = 0; i < 5; i++)
		ck_assert_str_eq(ROUND({"/health", 0, ""}), "/health, well");
	ck_assert_uint_eq(c.found_ns, 0);
	ck_assert_str_eq(ROUND(RUNS), "/health, well");
	first = now;
	gw_engine_control_probes(&c);
	(void)ROUND(RUNS);
	ck_assert_uint_eq(c.found_ns, first);
	(void)ROUND({"/health", 502, ""});
	ck_assert_uint_eq(c.found_ns, 0);
	(void)ROUND(RUNS);
	gw_engine_control_serves(&c, now, 7);
	ck_assert_str_eq(ROUND(RUNS), "/health, /is_paused, /reset_encoder_cache, well");
	ck_assert_uint_eq(c.found_ns, 0);
}
END_TEST

/* Returns after how many seconds an engine with that work and these answers is stalled, or 0 if not in an hour. */
static uint64_t seconds_until_stalled(struct gw_engine_work work, unsigned tokens, unsigned health_generate, unsigned token)
{
	begin(GW_KIND_VLLM);
	c.work = work;
	c.work.stall_ns = 60 * S;
	for (uint64_t seconds = 0; seconds < 3600; seconds += 2) {
		if (seconds % 10 == 0) { /* Commits hide nothing. */
			gw_engine_control_changes(&c);
			gw_engine_control_serves(&c, now, seconds);
		}
		c.work.progress += tokens;
		(void)ROUND(RUNS, {"/health_generate", health_generate, ""}, {"/v1/completions", token, ""});
		if (c.state == GW_ENGINE_STALLED)
			return seconds;
	}
	return 0;
}

START_TEST(only_an_engine_that_generates_nothing_is_stalled)
{
	const struct gw_engine_work idle = {0}, few = {.requests = 2, .unanswered = 2},
				    full = {.requests = 200, .unanswered = 200},
				    counted = {.requests = 200, .unanswered = 200, .has_counters = 1};

	ck_assert_uint_eq(seconds_until_stalled(idle, 0, 503, 0), 0);
	ck_assert_uint_eq(seconds_until_stalled(counted, 1, 404, 0), 0); /* long rollouts */
	ck_assert_uint_eq(seconds_until_stalled(counted, 0, 200, 0), 0); /* a long prefill */
	ck_assert_uint_eq(seconds_until_stalled(full, 0, 404, 200), 0);
	ck_assert_uint_eq(seconds_until_stalled(full, 0, 404, 0), 600);
	ck_assert_uint_eq(seconds_until_stalled(few, 0, 404, 0), 120);
	ck_assert_uint_eq(seconds_until_stalled(counted, 0, 404, 0), 120);
	ck_assert_uint_eq(seconds_until_stalled(full, 0, 503, 0), 60);

	/* It stays so through a commit and after its clients have given up, until it computes again. */
	gw_engine_control_changes(&c);
	ck_assert_int_eq(c.state, GW_ENGINE_STALLED);
	gw_engine_control_serves(&c, now, 1);
	c.work.requests = c.work.unanswered = 0;
	ck_assert_str_eq(ROUND(RUNS, {"/health_generate", 0, ""}),
			 "/health, /is_paused, /reset_encoder_cache, /metrics, /health_generate, stalled");
	ck_assert_str_eq(ROUND(RUNS), "/health, /is_paused, /metrics, /health_generate, well");

	/* A machine that was frozen has not watched its engine. */
	c.work.requests = 1;
	(void)ROUND(RUNS);
	now += 3600 * S;
	ck_assert_str_eq(ROUND(RUNS), "/health, /is_paused, well");
}
END_TEST

START_TEST(keepalives_are_no_work)
{
	static const char *const parts[] = {"", " \r\n", ": keep-alive\n\n", ": keep-alive\n\ndata: {}\n\n", "{\"a\": 1}"};

	for (int i = 0; i < 5; i++)
		ck_assert_int_eq(gw_engine_output_is_work((const uint8_t *)parts[i], strlen(parts[i])), i >= 3);
}
END_TEST

TCase *gate_control_tests(void)
{
	TCase *t = tcase_create("control");

	tcase_add_test(t, a_commit_is_said_and_caches_are_dropped_once);
	tcase_add_test(t, a_label_that_is_old_when_it_is_taken_is_said_again);
	tcase_add_test(t, an_engine_that_does_not_answer_is_silent_after_three_rounds);
	tcase_add_test(t, a_pause_that_a_commit_left_behind_is_ended);
	tcase_add_test(t, odd_answers_about_a_pause_are_none);
	tcase_add_test(t, a_server_that_has_not_attached_is_only_probed);
	tcase_add_test(t, only_an_engine_that_generates_nothing_is_stalled);
	tcase_add_test(t, keepalives_are_no_work);
	return t;
}
