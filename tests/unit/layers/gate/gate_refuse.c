/* What the gate itself answers, whole as it leaves. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "gate.h"
#include "gate/refuse.h"
#include "weights/json.h"

#define RUN "1f3a0000000000000000000000000000"

static const struct gw_admit_view serving = {.serves = 1, .run = {0x1f, 0x3a}, .low = 121, .high = 121, .newest = 124};

/* What was written, as text. */
static const char *taken(struct gw_wr *w)
{
	static char text[4096];

	ck_assert_int_eq(w->err, 0);
	(void)snprintf(text, sizeof text, "%.*s", (int)w->n, (const char *)w->p);
	gw_wr_free(w);
	return text;
}

static const char *refused(const struct gw_admit_action *refusal, const struct gw_admit_view *view, unsigned deny)
{
	struct gw_wr w;

	gw_wr_init(&w, 4096);
	gw_refusal_write(&w, refusal, view, 409, deny, 0);
	return taken(&w);
}

static const char *answered(enum gw_answer what, const char *text, int close)
{
	struct gw_wr w;

	gw_wr_init(&w, 4096);
	gw_answer_write(&w, what, text, close);
	return taken(&w);
}

/* The body, after a look at what is true of all replies. */
static const char *body_of(const char *reply)
{
	const char *body = strstr(reply, "\r\n\r\n") + 4, *length = strstr(reply, "Content-Length: ");
	struct gw_json j;

	ck_assert_int_eq(strncmp(reply, "HTTP/1.1 ", 9), 0);
	ck_assert_ptr_nonnull(length);
	ck_assert_uint_eq(strtoul(length + 16, NULL, 10), strlen(body));
	gw_json_init(&j, body, strlen(body));
	gw_json_skip(&j);
	ck_assert_int_eq(j.err, 0);
	ck_assert_int_lt(gw_json_peek(&j), 0);
	return body;
}

START_TEST(a_version_that_may_come)
{
	const struct gw_admit_action refusal = {.refusal = GW_REFUSE_NOT_YET, .target = 124, .retry_ns = 1500000000};
	const char *reply = refused(&refusal, &serving, 0);

	ck_assert_str_eq(body_of(reply),
			 "{\"error\": {\"type\": \"WeightVersionNotReady\", \"message\": \"a version that the request "
			 "accepts is published, but is not served here yet\", \"code\": 409, \"target_version\": 124, \"applied\": 121, "
			 "\"retryable\": true}}");
	ck_assert_int_eq(strncmp(reply, "HTTP/1.1 409 Conflict\r\n", 23), 0);
	ck_assert_ptr_nonnull(strstr(reply, "\r\nRetry-After: 2\r\nRetry-After-Ms: 1500\r\n"));
	ck_assert_ptr_nonnull(strstr(reply,
				     "\r\nPolicy-Run: " RUN "\r\nPolicy-Version: 121\r\nPolicy-Version-Latest: 124\r\n"
				     "Policy-Lag: 3\r\n"));
	ck_assert_ptr_null(strstr(reply, "Connection:"));
	ck_assert_int_eq(strncmp(refused(&refusal, &serving, 403), "HTTP/1.1 403 Forbidden\r\n", 24), 0);
}
END_TEST

START_TEST(a_version_that_nobody_has_published)
{
	const struct gw_admit_action refusal = {.refusal = GW_REFUSE_NOT_YET, .target = 125};
	struct gw_admit_view unknown = serving;

	ck_assert_str_eq(body_of(refused(&refusal, &serving, 0)),
			 "{\"error\": {\"type\": \"WeightVersionNotReady\", \"message\": \"no version that the request accepts "
			 "has been published yet, as far as this host knows\", \"code\": 409, \"target_version\": 125, "
			 "\"applied\": 121, \"retryable\": true}}");
	unknown.newest = GW_WANT_ANY;
	ck_assert_ptr_nonnull(strstr(refused(&refusal, &unknown, 0), "no version that the request accepts is served here yet"));
}
END_TEST

START_TEST(a_version_that_is_past)
{
	const struct gw_admit_action refusal = {.refusal = GW_REFUSE_NEVER, .target = GW_WANT_ANY};
	const char *reply = refused(&refusal, &serving, 0);

	ck_assert_ptr_nonnull(
		strstr(body_of(reply), "\"target_version\": null, \"applied\": 121, \"retryable\": false}}"));
	ck_assert_ptr_nonnull(strstr(reply, "\r\nX-Should-Retry: false\r\n"));
	ck_assert_ptr_null(strstr(reply, "Retry-After"));
}
END_TEST

START_TEST(no_version_at_all)
{
	static const struct {
		enum gw_denial refusal;
		enum gw_admit_down down;
		const char *head, *type;
	} rows[] = {
		{GW_REFUSE_DOWN, GW_DOWN_ENGINE, "HTTP/1.1 503 ", "EngineUnavailable"},
		{GW_REFUSE_DOWN, GW_DOWN_UNPROVEN, "HTTP/1.1 503 ", "EngineUnavailable"},
		{GW_REFUSE_DOWN, GW_DOWN_WAITING, "HTTP/1.1 503 ", "EngineUnavailable"},
		{GW_REFUSE_DOWN, GW_DOWN_POISONED, "HTTP/1.1 503 ", "EngineUnavailable"},
		{GW_REFUSE_STALE, GW_DOWN_ENGINE, "HTTP/1.1 503 ", "EngineUnavailable"},
		{GW_REFUSE_FULL, GW_DOWN_ENGINE, "HTTP/1.1 429 ", "QueueFull"},
	};

	for (size_t i = 0; i < sizeof rows / sizeof rows[0]; i++) {
		const struct gw_admit_view view = {
			.down = rows[i].down, .low = GW_WANT_ANY, .high = GW_WANT_ANY, .newest = GW_WANT_ANY};
		const struct gw_admit_action refusal = {.refusal = rows[i].refusal, .target = GW_WANT_ANY};
		const char *reply = refused(&refusal, &view, 0);

		ck_assert_ptr_nonnull(strstr(body_of(reply), rows[i].type));
		ck_assert_int_eq(strncmp(reply, rows[i].head, strlen(rows[i].head)), 0);
		ck_assert_ptr_nonnull(strstr(reply, "\r\nRetry-After: 1\r\n"));
		ck_assert_ptr_null(strstr(reply, "Policy-"));
	}
}
END_TEST

START_TEST(answers_of_all_kinds)
{
	static const struct {
		enum gw_answer what;
		const char *head, *type;
		int closes;
	} rows[] = {
		{GW_ANSWER_MALFORMED, "HTTP/1.1 400 Bad Request\r\n", "BadRequest", 1},
		{GW_ANSWER_HEAD_MAX, "HTTP/1.1 431 ", "BadRequest", 1},
		{GW_ANSWER_UNSUPPORTED, "HTTP/1.1 501 ", "BadRequest", 1},
		{GW_ANSWER_VERSION, "HTTP/1.1 505 ", "BadRequest", 1},
		{GW_ANSWER_BODY_MAX, "HTTP/1.1 413 ", "BodyTooLarge", 1},
		{GW_ANSWER_BUDGET, "HTTP/1.1 429 ", "QueueFull", 0},
		{GW_ANSWER_WORDS, "HTTP/1.1 400 ", "BadRequest", 0},
		{GW_ANSWER_BLOCKED, "HTTP/1.1 403 ", "RouteBlocked", 0},
		{GW_ANSWER_FAILED, "HTTP/1.1 502 ", "EngineFailed", 0},
		{GW_ANSWER_TIMEOUT, "HTTP/1.1 504 ", "EngineFailed", 0},
		{GW_ANSWER_ENDED, "HTTP/1.1 503 ", "WeightVersionEnded", 0},
	};

	for (size_t i = 0; i < sizeof rows / sizeof rows[0]; i++) {
		const char *reply = answered(rows[i].what, NULL, 0);

		ck_assert_ptr_nonnull(strstr(body_of(reply), rows[i].type));
		ck_assert_int_eq(strncmp(reply, rows[i].head, strlen(rows[i].head)), 0);
		ck_assert_int_eq(strstr(reply, "\r\nConnection: close\r\n") != NULL, rows[i].closes);
		ck_assert_ptr_nonnull(strstr(answered(rows[i].what, NULL, 1), "\r\nConnection: close\r\n"));
	}
	/* What a client sent may come back to it in the text. */
	ck_assert_ptr_nonnull(
		strstr(body_of(answered(GW_ANSWER_WORDS, "min=\"\\\r\n\xff\"", 0)), "\"min=\\\"\\\\???\\\"\""));
}
END_TEST

START_TEST(a_stream_that_must_end)
{
	const struct gw_admit_span span = {.run = {0x1f, 0x3a}, .start = 121, .end = 122};
	struct gw_wr w;

	gw_wr_init(&w, 4096);
	gw_ended_event(&w, &span);
	ck_assert_str_eq(taken(&w),
			 "\n\ndata: {\"error\": {\"type\": \"WeightVersionEnded\", \"message\": \"the weight version that the "
			 "request is bound to is no longer served\", \"code\": 503, \"weight_version_start\": 121, "
			 "\"weight_version_end\": 122}}\n\n");
}
END_TEST

TCase *gate_refuse_tests(void)
{
	TCase *t = tcase_create("refuse");

	tcase_add_test(t, a_version_that_may_come);
	tcase_add_test(t, a_version_that_nobody_has_published);
	tcase_add_test(t, a_version_that_is_past);
	tcase_add_test(t, no_version_at_all);
	tcase_add_test(t, answers_of_all_kinds);
	tcase_add_test(t, a_stream_that_must_end);
	return t;
}
