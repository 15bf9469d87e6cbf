/* What becomes of a reply's body, in whatever pieces it comes. */
#include <stdlib.h>
#include <string.h>

#include "base/rng.h"
#include "gate.h"
#include "gate/event_stamp.h"
#include "gate/stamp.h"
#include "tests/unit/support/unit.h"

static const struct gw_admit_span span = {.run = {0x1f, 0x3a}, .start = 121, .end = 122};

#define RUN "1f3a0000000000000000000000000000"
#define WORDS ": policy-version run=" RUN " start=121 end=122"
#define MEMBERS " \"weight_version_start\":                  121, \"weight_version_end\":                  122"

struct sent {
	char text[4096];
	size_t n;
};

/* All parts are read after the call, as a sender does. */
static void send(struct sent *to, const struct gw_stamp_out *out)
{
	for (size_t i = 0; i < out->part_n; i++) {
		memcpy(to->text + to->n, out->parts[i].p, out->parts[i].n);
		to->n += out->parts[i].n;
	}
	to->text[to->n] = '\0';
}

static void pass(struct gw_stamp *s, const char *p, size_t n, struct sent *to)
{
	struct gw_stamp_out out;
	uint8_t *exact = malloc(n + !n);

	ck_assert_ptr_nonnull(exact);
	memcpy(exact, p, n);
	gw_stamp_pass(s, exact, n, &span, &out);
	send(to, &out);
	free(exact);
}

/* The body as it leaves, cut into pieces of at most `piece` bytes, or of random ones. */
static const char *stamped(const char *type, const char *body, size_t piece, struct gw_rng *rng)
{
	static struct sent to;
	size_t n = strlen(body), step;
	struct gw_stamp_out out;
	struct gw_stamp s;

	to.n = 0;
	gw_stamp_init(&s, type, strlen(type), UINT64_MAX, 0);
	for (size_t at = 0; at < n; at += step) {
		step = rng ? 1 + (size_t)gw_rng_below(rng, 24) : piece;
		step = step < n - at ? step : n - at;
		pass(&s, body + at, step, &to);
	}
	gw_stamp_end(&s, &span, &out);
	send(&to, &out);
	if (gw_stamp_grows(&s))
		ck_assert_uint_eq(to.n, n + gw_stamp_grows(&s));
	return to.text;
}

static void same_in_any_pieces(const char *type, const char *body, const char *want)
{
	struct gw_rng rng;

	gw_rng_init(&rng, unit_seed());
	ck_assert_str_eq(stamped(type, body, strlen(body) + 1, NULL), want);
	for (size_t piece = 1; piece < 20; piece++)
		ck_assert_str_eq(stamped(type, body, piece, NULL), want);
	for (int i = 0; i < 50; i++)
		ck_assert_str_eq(stamped(type, body, 0, &rng), want);
}

START_TEST(objects_gain_two_members)
{
	static const char json[] = "application/json; charset=utf-8";
	char spaces[sizeof MEMBERS + 1], want[512];

	same_in_any_pieces(json, "{\"a\": {\"b\": 1}}", "{\"a\": {\"b\": 1}," MEMBERS "}");
	same_in_any_pieces(json, " {\"a\": \"} \"}\r\n \n", " {\"a\": \"} \"," MEMBERS "}\r\n \n");
	same_in_any_pieces(json, "{}", "{ " MEMBERS "}");
	same_in_any_pieces(json, "{ }\n", "{  " MEMBERS "}\n");
	/* What is no object grows all the same: its length was promised. */
	memset(spaces, ' ', sizeof spaces - 1);
	spaces[sizeof spaces - 1] = '\0';
	(void)snprintf(want, sizeof want, "[{\"a\": 1}]%s", spaces);
	same_in_any_pieces(json, "[{\"a\": 1}]", want);
	(void)snprintf(want, sizeof want, "null%s", spaces);
	same_in_any_pieces(json, "null", want);
	(void)snprintf(want, sizeof want, "{}%70s%s", "", spaces);
	same_in_any_pieces(json, "{}                                                                      ", want);
}
END_TEST

START_TEST(streams_gain_a_comment)
{
	static const char events[] = "text/event-stream";

	same_in_any_pieces(events, "data: {\"a\": 1}\n\ndata: [DONE]\n\n",
			   "data: {\"a\": 1}\n\n" WORDS "\n\ndata: [DONE]\n\n");
	same_in_any_pieces(events, "data: 1\r\n\r\ndata: [DONE]\r\n\r\n",
			   "data: 1\r\n\r\n" WORDS "\r\n\r\ndata: [DONE]\r\n\r\n");
	same_in_any_pieces(events, "data: 1\r\rdata:[DONE]\r\r", "data: 1\r\r" WORDS "\n\ndata:[DONE]\r\r");
	same_in_any_pieces(events, "data: [DONE]\n\ndata: [DONE]\n\n", WORDS "\n\ndata: [DONE]\n\ndata: [DONE]\n\n");
	same_in_any_pieces(events, "event: end\ndata: {}\n\n", "event: end\ndata: {}\n\n" WORDS "\n\n");
	/* An event that is cut short stays one: it gets no empty line. */
	same_in_any_pieces(events, "data: 1\n", "data: 1\n" WORDS "\n");
	same_in_any_pieces(events, "data: 1\n\ndata: [DO", "data: 1\n\ndata: [DO\n" WORDS "\n");
	/* Not the end. */
	same_in_any_pieces(events, "data: [DONT]\n\ndata: \"data: [DONE]\"\n\nid: 1\ndata: [DONE]\n\n",
			   "data: [DONT]\n\ndata: \"data: [DONE]\"\n\nid: 1\ndata: [DONE]\n\n" WORDS "\n\n");
}
END_TEST

START_TEST(events_leave_as_they_come)
{
	static const char *const pieces[] = {
		"data: {\"token\": \"d\"}\n\n", "data: {", "}\n", "\n", ": ping\n\n", "d", "ata: [", "1]\n\n"};
	static const char *const left[] = {
		"data: {\"token\": \"d\"}\n\n", "data: {", "}\n", "\n", ": ping\n\n", "", "", "data: [1]\n\n"};
	struct gw_stamp s;

	gw_stamp_init(&s, "text/event-stream", 17, UINT64_MAX, 0);
	for (size_t i = 0; i < sizeof pieces / sizeof pieces[0]; i++) {
		struct sent to = {.n = 0};

		pass(&s, pieces[i], strlen(pieces[i]), &to);
		ck_assert_str_eq(to.text, left[i]);
	}
}
END_TEST

/* Each '@' in `marked` is a place where the members are to be added. */
static void gains_members(const char *marked)
{
	static const char members[] = ",\"weight_version_start\":121,\"weight_version_end\":122";
	struct sent stream = {.n = 0}, want = {.n = 0};

	for (const uint8_t *p = (const uint8_t *)marked; *p; p++) {
		const struct gw_bytes added = {(const uint8_t *)members, strlen(members)}, one = {p, 1};

		send(&want, &(struct gw_stamp_out){{*p == '@' ? added : one}, 1});
		send(&stream, &(struct gw_stamp_out){{one}, *p != '@'});
	}
	for (size_t piece = 1; piece <= stream.n; piece++) {
		struct sent got = {.n = 0};
		struct gw_event_stamp s;

		gw_event_stamp_init(&s);
		for (size_t at = 0; at < stream.n; at += piece) {
			const int is_last = at + piece >= stream.n;
			const struct gw_bytes data = {(uint8_t *)stream.text + at, is_last ? stream.n - at : piece};
			struct gw_wr out;

			gw_wr_init(&out, sizeof got.text);
			send(&got, &(struct gw_stamp_out){{gw_event_stamp_pass(&s, data, is_last, &span, &out)}, 1});
			gw_wr_free(&out);
		}
		ck_assert_str_eq(got.text, want.text);
	}
}

START_TEST(the_last_events_gain_two_members)
{
	char long_runs[400];

	/* Long runs of plain bytes are skipped, but not a mark that begins or ends in one. */
	(void)snprintf(long_runs, sizeof long_runs, "data: {\"%0280dreason\":\"stop\"@}\n\n", 0);
	gains_members(long_runs);
	(void)snprintf(long_runs, sizeof long_runs, "data: {\"%0140de.comple%0140d\":1@}\n\n", 0, 0);
	gains_members(long_runs);
	(void)snprintf(long_runs, sizeof long_runs, "data: {\"finish_reason\":%280s\"stop\"@}\n\n", "");
	gains_members(long_runs);
	gains_members("data: {\"choices\":[{\"finish_reason\":null}]}\n\n"
		      "data: {\"choices\":[{\"delta\":{},\"finish_reason\":\"stop\"}]@}\n\n"
		      "data: {\"choices\":[],\"usage\":{\"total_tokens\":3}@}\n\ndata: [DONE]\n\n");
	gains_members("data:{\"meta_info\": {\"finish_reason\": {\"type\": \"length\"}}@}\r\n\r\n");
	gains_members("event: message_start\ndata: {\"message\":{\"stop_reason\":null}}\n\n"
		      "event: message_delta\ndata: {\"delta\":{\"stop_reason\":\"end_turn\"}@}\n\n");
	gains_members("data: {\"type\":\"response.created\"}\n\ndata: {\"type\":\"response.completed\"@}\n\n");
	gains_members("data: {\"type\":\"response.incomplete\"@}\n\n");
	gains_members("data: {\"text\":\"{\\\"finish_reason\\\":\\\"stop\\\"}\"}\n\n");
	/* An empty object, a comment, other data and an event that is cut short stay as they are. */
	gains_members("data: {\"finish_reason\":\"stop\"@}\n\ndata: { }\n\n: {a}\n\ndata: [{\"a\":1}\n\ndata: {\"a\":{\"b\":1}");
}
END_TEST

START_TEST(others_pass)
{
	static const struct {
		const char *type;
		uint64_t length;
		int encoded;
	} rows[] = {
		{"text/plain", 9, 0},	     {"application/json", 9, 1},  {"application/json", 0, 0},
		{"application/jsonl", 9, 0}, {"text/event-stream", 9, 1}, {"", 9, 0},
	};

	for (size_t i = 0; i < sizeof rows / sizeof rows[0]; i++) {
		struct gw_stamp_out out;
		struct gw_stamp s;
		struct sent to = {.n = 0};

		gw_stamp_init(&s, rows[i].type, strlen(rows[i].type), rows[i].length, rows[i].encoded);
		ck_assert_int_eq(s.kind, GW_STAMP_NONE);
		ck_assert_uint_eq(gw_stamp_grows(&s), 0);
		pass(&s, "{\"a\": 1}\n", 9, &to);
		gw_stamp_end(&s, &span, &out);
		send(&to, &out);
		ck_assert_str_eq(to.text, "{\"a\": 1}\n");
	}
}
END_TEST

TCase *gate_stamp_tests(void)
{
	TCase *t = tcase_create("stamp");

	tcase_add_test(t, objects_gain_two_members);
	tcase_add_test(t, streams_gain_a_comment);
	tcase_add_test(t, events_leave_as_they_come);
	tcase_add_test(t, the_last_events_gain_two_members);
	tcase_add_test(t, others_pass);
	return t;
}
