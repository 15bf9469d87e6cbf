/* Requests that say which version they accept, on their way through a gate. */
#include <string.h>
#include <unistd.h>

#include "gate/trace.h"
#include "proxy.h"
#include "proxy_world.h"

#define POST "POST /v1/completions HTTP/1.1\r\nHost: h\r\n"
#define RUN "Policy-Run: 1f3a0000000000000000000000000000\r\n"
#define STREAM "HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\nTransfer-Encoding: chunked\r\n\r\n"

static int client, engine;

static void post(int fd, const char *body)
{
	char text[1024];

	(void)snprintf(text, sizeof text, POST "Accept-Encoding: gzip\r\nContent-Length: %zu\r\n\r\n%s", strlen(body), body);
	proxy_say(fd, text);
}

static void hear_post(int fd, const char *body)
{
	char text[1024];

	(void)snprintf(text, sizeof text, POST "Content-Length: %zu\r\n\r\n%s", strlen(body), body);
	proxy_hear(fd, text);
}

/* A stream that has begun. */
static void streams(const char *body)
{
	client = proxy_client();
	post(client, body);
	engine = proxy_engine();
	(void)proxy_hear_until(engine, "}");
	proxy_say(engine, STREAM "9\r\ndata: a\n\n\r\n");
	(void)proxy_hear_until(client, "9\r\ndata: a\n\n\r\n");
}

START_TEST(constraints_go_out_and_stamps_come_in)
{
	client = proxy_client();
	post(client, "{\"weight_version\": {\"min_version\": 4}, \"n\": 0.70}");
	engine = proxy_engine();
	hear_post(engine, "{\"cache_salt\":\"1f3a0000:5\", \"n\": 0.70}");
	proxy_say(engine, "HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nContent-Length: 10\r\n\r\n{\"a\": \"b\"}");
	proxy_hear(client, "HTTP/1.1 200 OK\r\nContent-Type: application/json\r\n" RUN "Policy-Version: 5\r\n"
			   "Content-Length: 100\r\n\r\n{\"a\": \"b\", \"weight_version_start\":                    5, "
			   "\"weight_version_end\":                    5}");
}
END_TEST

START_TEST(a_request_waits_for_its_version)
{
	client = proxy_client();
	post(client, "{\"weight_version\": {\"min_version\": 6, \"wait_ms\": 30000}}");
	ck_assert(!proxy_engine_waits());
	proxy_tell(GW_AE_PREPARE, 6);
	ck_assert(!proxy_engine_waits());
	proxy_tell(GW_AE_SERVES, 6);
	engine = proxy_engine();
	hear_post(engine, "{\"cache_salt\":\"1f3a0000:6\"}");
}
END_TEST

START_TEST(who_waits_may_leave)
{
	struct gw_admit_view view;

	client = proxy_client();
	post(client, "{\"weight_version\": {\"min_version\": 6, \"wait_ms\": 30000}}");
	ck_assert(!proxy_engine_waits());
	gw_gate_view(proxy.gate, &view);
	ck_assert_uint_eq(view.waiting, 1);
	(void)close(client);
	ck_assert(!proxy_engine_waits());
	gw_gate_view(proxy.gate, &view);
	ck_assert_uint_eq(view.waiting, 0);
	proxy_tell(GW_AE_SERVES, 6);
	ck_assert(!proxy_engine_waits());
}
END_TEST

START_TEST(refusals_leave_the_connection)
{
	client = proxy_client();
	post(client, "{\"weight_version\": {\"max_version\": 4}}");
	(void)proxy_hear_until(client, "409 Conflict");
	(void)proxy_hear_until(client, "\"retryable\": false}}");
	post(client, "{\"weight_version\": {\"colour\": 4}}");
	(void)proxy_hear_until(client, "400 Bad Request");
	(void)proxy_hear_until(client, "}}");
	post(client, "{}");
	engine = proxy_engine();
	hear_post(engine, "{\"cache_salt\":\"1f3a0000:5\"}");
}
END_TEST

START_TEST(a_stream_that_spans_says_so)
{
	streams("{\"stream\": true}");
	proxy_tell(GW_AE_PREPARE, 6);
	ck_assert(gw_gate_is_ready(proxy.gate, (const uint8_t[16]){0x1f, 0x3a}, 6));
	proxy_tell(GW_AE_SERVES, 6);
	proxy_say(engine, "9\r\ndata: b\n\n\r\ne\r\ndata: [DONE]\n\n\r\n0\r\n\r\n");
	(void)proxy_hear_until(client, "data: b\n\n: policy-version run=1f3a0000000000000000000000000000 start=5 end=6\n");
	(void)proxy_hear_until(client, "data: [DONE]\n\n\r\n0\r\n\r\n");
}
END_TEST

START_TEST(a_stream_that_may_not_span_is_ended)
{
	streams("{\"stream\": true, \"weight_version\": {\"exact_version\": 5}}");
	proxy_tell(GW_AE_PREPARE, 6);
	ck_assert(!gw_gate_is_ready(proxy.gate, (const uint8_t[16]){0x1f, 0x3a}, 6));
	proxy_hear_end(engine);
	(void)proxy_hear_until(client, "WeightVersionEnded");
	(void)proxy_hear_until(client, "\n\n\r\n");
	proxy_hear_end(client);
	ck_assert(gw_gate_is_ready(proxy.gate, (const uint8_t[16]){0x1f, 0x3a}, 6));
}
END_TEST

START_TEST(one_that_has_not_begun_is_told_so)
{
	client = proxy_client();
	post(client, "{\"weight_version\": {\"single\": true}}");
	engine = proxy_engine();
	(void)proxy_hear_until(engine, "}");
	proxy_tell(GW_AE_PREPARE, 6);
	(void)proxy_hear_until(client, "503 Service Unavailable");
	(void)proxy_hear_until(client, "WeightVersionEnded");
	proxy_hear_end(engine);
}
END_TEST

START_TEST(bodies_have_a_budget)
{
	int fds[4];

	for (int i = 0; i < 4; i++) {
		fds[i] = proxy_client();
		proxy_say(fds[i], "POST /v1/completions HTTP/1.1\r\nHost: h\r\nContent-Length: 1048576\r\n\r\n");
		ck_assert_uint_eq(proxy_flood(fds[i], ' ', 1048575), 1048575);
	}
	/* The gate reads them all before this. */
	client = proxy_client();
	for (struct proxy_counts n = {0}; n.held_bytes < 4 * 1048575u;)
		n = proxy_counts();
	post(client, "{\"a\": 1}");
	(void)proxy_hear_until(client, "429 Too Many Requests");
	(void)close(fds[0]);
	for (struct proxy_counts n = {.held_bytes = UINT64_MAX}; n.held_bytes >= 4 * 1048575u;)
		n = proxy_counts();
	client = proxy_client();
	post(client, "{}");
	engine = proxy_engine();
	hear_post(engine, "{\"cache_salt\":\"1f3a0000:5\"}");
}
END_TEST

START_TEST(every_constraint_of_a_request_holds)
{
	static const struct {
		const char *headers, *body, *status;
	} cases[] = {
		{"Policy-Version-Accept: max=4\r\n", "{\"weight_version\":{\"min_version\":1}}", "HTTP/1.1 409"},
		{"Policy-Version-Accept: run=2222, wait=0s\r\n", "{\"weight_version\":null}", "HTTP/1.1 409"},
		{"Policy-Version-Accept: min=1\r\n", "{\"weight_version\":{\"max_version\":4}}", "HTTP/1.1 409"},
		{"X-Request-Id-Policy-Version-Accept: max=4\r\nPolicy-Version-Accept: min=1\r\n", "{}", "HTTP/1.1 409"},
		{"Policy-Version-Accept: min=6\r\n", "{\"weight_version\":{\"exact_version\":5}}", "HTTP/1.1 400"},
	};
	char request[512];

	for (size_t i = 0; i < sizeof cases / sizeof cases[0]; i++) {
		const int fd = proxy_client();

		(void)snprintf(request, sizeof request, "POST /v1/completions HTTP/1.1\r\nHost: h\r\n%sContent-Length: %zu\r\n\r\n%s",
			       cases[i].headers, strlen(cases[i].body), cases[i].body);
		proxy_say(fd, request);
		proxy_hear(fd, cases[i].status);
		(void)close(fd);
	}
}
END_TEST

START_TEST(probes_ask_without_a_request)
{
	client = proxy_client();
	proxy_say(client, "GET /v1/admit HTTP/1.1\r\nHost: h\r\nPolicy-Version-Accept: min=5\r\n\r\n");
	proxy_hear(client, "HTTP/1.1 200 OK\r\n" RUN "Policy-Version: 5\r\n");
	(void)proxy_hear_until(client, "\r\n\r\n");
	proxy_say(client, "GET /v1/admit?deny=403 HTTP/1.1\r\nHost: h\r\nPolicy-Version-Accept: min=6\r\n\r\n");
	proxy_hear(client, "HTTP/1.1 403");
	(void)proxy_hear_until(client, "}}");
	proxy_say(client, "GET /readyz HTTP/1.1\r\nHost: h\r\n\r\n");
	(void)proxy_hear_until(client, "ready\n");
	proxy_tell(GW_AE_DOWN, 0);
	proxy_say(client, "GET /readyz HTTP/1.1\r\nHost: h\r\n\r\n");
	(void)proxy_hear_until(client, "503 Service Unavailable");
	(void)proxy_hear_until(client, "}}");
	proxy_say(client, "GET /metrics HTTP/1.1\r\nHost: h\r\nConnection: close\r\n\r\n");
	(void)proxy_hear_until(client, "godwit_gate_ready 0\n");
	(void)proxy_hear_until(client, "godwit_gate_waiting 0\n");
	proxy_hear_end(client);
}
END_TEST

#define TRACE "4bf92f3577b34da6a3ce929d0e0e4736"
#define CONTEXT "traceparent: 00-" TRACE "-00f067aa0ba902b7-01\r\ntracestate: a=b, c=d\r\n"

START_TEST(trace_context_passes_unchanged)
{
	client = proxy_client();
	proxy_say(client, POST CONTEXT "Content-Length: 2\r\n\r\n{}");
	proxy_hear(proxy_engine(), POST CONTEXT);
}
END_TEST

START_TEST(only_a_valid_trace_id_is_taken)
{
	static const char *const cases[][2] = {
		{"00-" TRACE "-00f067aa0ba902b7-01", TRACE},
		{"01-" TRACE "-00f067aa0ba902b7-01-more", TRACE},
		{"00-" TRACE "-00f067aa0ba902b7-01-more", ""},
		{"ff-" TRACE "-00f067aa0ba902b7-01", ""},
		{"00-" TRACE "-00f067aa0ba902b7-0", ""},
		{"00-" TRACE "-0000000000000000-01", ""},
		{"00-00000000000000000000000000000000-00f067aa0ba902b7-01", ""},
		{"00-4bf92f3577b34da6a3ce event=ready-00f067aa0ba902b7-01", ""},
	};
	struct gw_http_head h = {.field_n = 1};
	char id[GW_TRACE_ID_BYTES];

	for (size_t i = 0; i < sizeof cases / sizeof cases[0]; i++) {
		h.fields[0] = (struct gw_http_field){{"TraceParent", 11}, {cases[i][0], strlen(cases[i][0])}};
		gw_trace_id(id, &h);
		ck_assert_str_eq(id, cases[i][1]);
	}
}
END_TEST

START_TEST(a_drained_gate_finishes_what_it_began)
{
	int late = proxy_client();

	streams("{}");
	ck_assert_uint_eq(gw_gate_drain(proxy.gate, 1), 1);
	post(late, "{\"weight_version\": {\"wait_ms\": 30000}}");
	proxy_hear(late, "HTTP/1.1 503 ");
	(void)proxy_hear_until(late, "Connection: close");
	proxy_say(engine, "0\r\n\r\n");
	(void)proxy_hear_until(client, "0\r\n\r\n");
	proxy_say(client, "GET /health HTTP/1.1\r\nHost: h\r\n\r\n");
	proxy_hear(client, "HTTP/1.1 503 ");
	ck_assert_uint_eq(gw_gate_drain(proxy.gate, 0), 0);
	post(client, "{}");
	proxy_hear(engine, POST);
}
END_TEST

/* One turn of a session that has this header. Returns the name of its cache, which is valid until the next call. */
static const char *turn(const char *header, unsigned start, unsigned end)
{
	static char name[64];
	char text[256];

	(void)snprintf(text, sizeof text, POST "X-Session-Id: a\r\n%sContent-Length: 2\r\n\r\n{}", header);
	client = proxy_client();
	proxy_say(client, text);
	engine = proxy_engine();
	(void)proxy_hear_until(engine, "{\"cache_salt\":\"");
	(void)snprintf(name, sizeof name, "%s", proxy_hear_until(engine, "\""));
	proxy_say(engine, "HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nConnection: close\r\n"
			  "Content-Length: 2\r\n\r\n{}");
	(void)snprintf(text, sizeof text, "Policy-Version: %u\r\n", start);
	(void)proxy_hear_until(client, text);
	(void)snprintf(text, sizeof text, "Policy-Cache-Age: %u\r\n", end - start);
	if (!strncmp(name, "godwit-kept-", strlen("godwit-kept-")))
		proxy_hear(client, text);
	(void)snprintf(text, sizeof text, "\"weight_version_start\": %20u, \"weight_version_end\": %20u}", start, end);
	(void)proxy_hear_until(client, text);
	return name;
}

#define AGE "Policy-Max-Cache-Age: 2\r\n"

START_TEST(a_kept_cache_is_in_the_stamp)
{
	char first[64];

	ck_assert_str_eq(turn(AGE, 5, 5), "1f3a0000:5\""); /* This engine computes its cache again at each commit. */
	gw_gate_keeps_kv_cache(proxy.gate, 1);
	(void)snprintf(first, sizeof first, "%s", turn(AGE, 5, 5));
	proxy_tell(GW_AE_PREPARE, 7);
	proxy_tell(GW_AE_SERVES, 7);
	ck_assert_str_eq(turn(AGE, 5, 7), first);
	ck_assert_str_eq(turn("", 7, 7), "1f3a0000:7\"");
	ck_assert_str_ne(turn(AGE "Policy-Version-Accept: min=6\r\n", 7, 7), first);
}
END_TEST

static const char *const bad_ages[] = {"", "-1", "1.5", "1, 2", "\"45", "18446744073709551616",
				       "1\r\nPolicy-Max-Cache-Age: 2"};

START_TEST(a_bad_age_is_refused)
{
	char text[256];

	(void)snprintf(text, sizeof text, POST "Policy-Max-Cache-Age: %s\r\nContent-Length: 2\r\n\r\n{}", bad_ages[_i]);
	client = proxy_client();
	proxy_say(client, text);
	proxy_hear(client, "HTTP/1.1 400 ");
}
END_TEST

/* The engine comes back to version 5 after it was down, had a later version, or had another run. */
START_TEST(a_kept_cache_ends_unless_the_engine_moves_forward)
{
	char first[64];

	gw_gate_keeps_kv_cache(proxy.gate, 1);
	(void)snprintf(first, sizeof first, "%s", turn(AGE, 5, 5));
	if (_i < 2)
		proxy_tell(_i ? GW_AE_SERVES : GW_AE_DOWN, 6);
	else
		gw_gate_tell(proxy.gate, &(struct gw_admit_event){.kind = GW_AE_SERVES, .run = {2}, .version = 5});
	proxy_tell(GW_AE_SERVES, 5);
	ck_assert_str_ne(turn(AGE, 5, 5), first);
}
END_TEST

START_TEST(the_setting_is_the_default_age)
{
	proxy_stop();
	proxy_config();
	proxy.cfg.max_cache_age = 1;
	proxy_start();
	gw_gate_keeps_kv_cache(proxy.gate, 1);
	(void)turn("", 5, 5);
	proxy_tell(GW_AE_SERVES, 6);
	(void)turn("", 5, 6);
	ck_assert_str_eq(turn("Policy-Max-Cache-Age: 0\r\n", 6, 6), "1f3a0000:6\"");
}
END_TEST

static void start(void)
{
	proxy_config();
	proxy_start();
}

TCase *proxy_versioned(void)
{
	TCase *t = tcase_create("versioned");

	tcase_add_checked_fixture(t, start, proxy_stop);
	tcase_set_timeout(t, 60);
	tcase_add_test(t, constraints_go_out_and_stamps_come_in);
	tcase_add_test(t, a_request_waits_for_its_version);
	tcase_add_test(t, who_waits_may_leave);
	tcase_add_test(t, refusals_leave_the_connection);
	tcase_add_test(t, a_stream_that_spans_says_so);
	tcase_add_test(t, a_stream_that_may_not_span_is_ended);
	tcase_add_test(t, one_that_has_not_begun_is_told_so);
	tcase_add_test(t, a_kept_cache_is_in_the_stamp);
	tcase_add_loop_test(t, a_kept_cache_ends_unless_the_engine_moves_forward, 0, 3);
	tcase_add_loop_test(t, a_bad_age_is_refused, 0, sizeof bad_ages / sizeof bad_ages[0]);
	tcase_add_test(t, the_setting_is_the_default_age);
	tcase_add_test(t, bodies_have_a_budget);
	tcase_add_test(t, every_constraint_of_a_request_holds);
	tcase_add_test(t, probes_ask_without_a_request);
	tcase_add_test(t, trace_context_passes_unchanged);
	tcase_add_test(t, only_a_valid_trace_id_is_taken);
	tcase_add_test(t, a_drained_gate_finishes_what_it_began);
	return t;
}
