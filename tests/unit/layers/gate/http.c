/* Heads and bodies of HTTP/1.1: what is read, what is refused, and that it does not matter how the bytes come. */
#include "gate/http.h"

#include <string.h>

#include "tests/unit/support/unit.h"

static struct gw_http_head head;
static size_t used;

static int request(const char *text)
{
	used = 0;
	return gw_http_request(&head, (const uint8_t *)text, strlen(text), &used, NULL);
}

static int response_to(const char *method, const char *text)
{
	used = 0;
	return gw_http_response(&head, (struct gw_http_text){method, strlen(method)}, (const uint8_t *)text, strlen(text),
				&used, NULL);
}

static int response(const char *text)
{
	return response_to("GET", text);
}

#define ASSERT_TEXT(t, want) \
	do { \
		ck_assert_uint_eq((t).n, strlen(want)); \
		ck_assert_mem_eq((t).p, want, (t).n); \
	} while (0)

START_TEST(a_request_is_read)
{
	static const char text[] = "POST /v1/completions?a=b HTTP/1.1\r\nHost: here\r\n"
				   "X-Odd:\t a  b \r\nContent-Length: 12\r\n\r\n{";

	ck_assert_int_eq(request(text), 0);
	ck_assert_uint_eq(used, strlen(text) - 1);
	ASSERT_TEXT(head.method, "POST");
	ASSERT_TEXT(head.target, "/v1/completions?a=b");
	ck_assert_uint_eq(head.field_n, 3);
	ASSERT_TEXT(gw_http_find(&head, "x-odd")->value, "a  b");
	ck_assert_ptr_null(gw_http_find(&head, "x-od"));
	ck_assert_int_eq(head.body, GW_BODY_LENGTH);
	ck_assert_uint_eq(head.length, 12);
	ck_assert(head.keep_alive && !head.expect_continue && !head.upgrade);
}
END_TEST

START_TEST(connections_stay_or_close_as_asked)
{
	ck_assert_int_eq(request("GET / HTTP/1.1\r\nHost: h\r\nConnection: x, Close\r\n\r\n"), 0);
	ck_assert(!head.keep_alive);
	ck_assert_int_eq(request("GET / HTTP/1.0\r\n\r\n"), 0);
	ck_assert(!head.keep_alive);
	ck_assert_int_eq(request("GET / HTTP/1.0\r\nConnection: keep-alive\r\n\r\n"), 0);
	ck_assert(head.keep_alive);
	ck_assert_int_eq(request("GET / HTTP/1.1\r\nHost: h\r\nExpect: 100-Continue\r\n\r\n"), 0);
	ck_assert(head.expect_continue);
	ck_assert_int_eq(request("GET / HTTP/1.1\r\nHost: h\r\nUpgrade: websocket\r\nConnection: upgrade\r\n\r\n"), 0);
	ck_assert(head.upgrade);
	ck_assert_int_eq(request("GET / HTTP/1.1\r\nHost: h\r\nUpgrade: h2c\r\nConnection: upgrade\r\n\r\n"), 0);
	ck_assert(!head.upgrade);
	ck_assert_int_eq(request("CONNECT h:1 HTTP/1.1\r\nHost: h\r\n\r\n"), 0);
	ck_assert(head.upgrade);
}
END_TEST

START_TEST(fields_of_one_connection_are_known)
{
	ck_assert_int_eq(request("GET / HTTP/1.1\r\nHost: h\r\nConnection: X-A, host, content-length\r\nx-a: 1\r\n"
				 "X-B: 1\r\nTE: trailers\r\nProxy-Authorization: x\r\nContent-Length: 0\r\n\r\n"),
			 0);
	for (size_t i = 0; i < head.field_n; i++) {
		const struct gw_http_field *f = &head.fields[i];
		int stays = gw_http_is(f->name, "host") || gw_http_is(f->name, "x-b") || gw_http_is(f->name, "content-length");

		ck_assert_int_eq(gw_http_is_hop(&head, f), !stays);
	}
}
END_TEST

#define GET "GET / HTTP/1.1\r\nHost: h\r\n"
#define OK "HTTP/1.1 200 OK\r\n"

static const struct {
	int err;
	const char *text;
} refused_requests[] = {
	{GW_EMALFORMED, "\r\nGET / HTTP/1.1\r\nHost: h\r\n\r\n"},
	{GW_EMALFORMED, "GET  / HTTP/1.1\r\nHost: h\r\n\r\n"},
	{GW_EMALFORMED, "GET / HTTP/1.1 \r\nHost: h\r\n\r\n"},
	{GW_EMALFORMED, "GET /\r\n"},
	{GW_EMALFORMED, "GET\r\n"},
	{GW_EMALFORMED, "G(T / HTTP/1.1\r\nHost: h\r\n\r\n"},
	{GW_EMALFORMED, "GET /a#b HTTP/1.1\r\nHost: h\r\n\r\n"},
	{GW_EMALFORMED, "GET /\xc3\xa4 HTTP/1.1\r\nHost: h\r\n\r\n"},
	{GW_EMALFORMED, "GET / http/1.1\r\nHost: h\r\n\r\n"},
	{GW_EMALFORMED, "GET / HTTP/1.1\nHost: h\n\n"},
	{GW_EMALFORMED, "GET / HTTP/1.1\r\n\r\n"},
	{GW_EMALFORMED, GET "Host: h\r\n\r\n"},
	{GW_EMALFORMED, "GET / HTTP/1.0\r\nHost: h\r\nhost: i\r\n\r\n"},
	{GW_EMALFORMED, GET "X : 1\r\n\r\n"},
	{GW_EMALFORMED, GET "X\r\n\r\n"},
	{GW_EMALFORMED, GET ": 1\r\n\r\n"},
	{GW_EMALFORMED, GET "X: 1\r\n 2\r\n\r\n"},
	{GW_EMALFORMED, GET "X: 1\r2\r\n\r\n"},
	{GW_EMALFORMED, GET "X: \x01\r\n\r\n"},
	{GW_EMALFORMED, GET "X: 1\n\r\n"},
	{GW_EMALFORMED, GET "\n"},
	{GW_EMALFORMED, GET "Content-Length: 1\r\nContent-Length: 1\r\n\r\n"},
	{GW_EMALFORMED, GET "Content-Length: 1, 1\r\n\r\n"},
	{GW_EMALFORMED, GET "Content-Length: +1\r\n\r\n"},
	{GW_EMALFORMED, GET "Content-Length:\r\n\r\n"},
	{GW_EMALFORMED, GET "Content-Length: 9999999999999999999\r\n\r\n"},
	{GW_EMALFORMED, GET "Content-Length: 1\r\nTransfer-Encoding: chunked\r\n\r\n"},
	{GW_EMALFORMED, GET "Transfer-Encoding: chunked\r\nTransfer-Encoding: chunked\r\n\r\n"},
	{GW_EMALFORMED, "GET / HTTP/1.0\r\nTransfer-Encoding: chunked\r\n\r\n"},
	{GW_EUNSUP, GET "Transfer-Encoding: gzip, chunked\r\n\r\n"},
	{GW_EUNSUP, GET "Transfer-Encoding: identity\r\n\r\n"},
	{GW_EUNSUP, GET "Transfer-Encoding: chunked,\r\n\r\n"},
	{GW_EVERSION, "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"},
	{GW_EVERSION, "GET / HTTP/1.2\r\nHost: h\r\n\r\n"},
};

START_TEST(requests_that_two_could_read_differently_are_refused)
{
	ck_assert_int_eq(request(refused_requests[_i].text), refused_requests[_i].err);
}
END_TEST

START_TEST(a_head_has_limits)
{
	static uint8_t long_head[GW_HTTP_HEAD_MAX + 8];
	char many[8192] = GET;
	struct gw_diag why = {""};

	memset(long_head, 'a', sizeof long_head);
	ck_assert_int_eq(gw_http_request(&head, long_head, GW_HTTP_HEAD_MAX - 1, &used, &why), GW_EAGAIN);
	ck_assert_int_eq(gw_http_request(&head, long_head, GW_HTTP_HEAD_MAX, &used, &why), GW_ELIMIT);
	ck_assert_str_ne(why.text, "");
	for (int i = 1; i < GW_HTTP_FIELDS_MAX; i++)
		strcat(many, "a: b\r\n");
	strcat(many, "\r\n");
	ck_assert_int_eq(request(many), 0);
	strcpy(many + strlen(many) - 2, "a: b\r\n\r\n");
	ck_assert_int_eq(request(many), GW_ELIMIT);
}
END_TEST

START_TEST(a_response_says_how_its_body_ends)
{
	ck_assert_int_eq(response("HTTP/1.1 200 \r\nContent-Length: 5\r\n\r\n"), 0);
	ck_assert(head.status == 200 && !head.reason.n && head.body == GW_BODY_LENGTH && head.length == 5 && head.keep_alive);
	ck_assert_int_eq(response("HTTP/1.1 503 Not now\r\n\r\n"), 0);
	ASSERT_TEXT(head.reason, "Not now");
	ck_assert(head.status == 503 && head.body == GW_BODY_CLOSE && !head.keep_alive);
	ck_assert_int_eq(response(OK "Transfer-Encoding: Chunked\r\n\r\n"), 0);
	ck_assert(head.body == GW_BODY_CHUNKED && head.keep_alive);
	ck_assert_int_eq(response_to("HEAD", OK "Content-Length: 5\r\n\r\n"), 0);
	ck_assert(head.body == GW_BODY_NONE && head.keep_alive);
	ck_assert_int_eq(response("HTTP/1.1 204\r\n\r\n"), 0);
	ck_assert(head.status == 204 && head.body == GW_BODY_NONE && head.keep_alive);
	ck_assert_int_eq(response("HTTP/1.1 100 Continue\r\n\r\n"), 0);
	ck_assert(head.body == GW_BODY_NONE && !head.upgrade);
}
END_TEST

static const char *const refused_responses[] = {
	"HTTP/1.1 20 OK\r\n\r\n", "HTTP/1.1 600 OK\r\n\r\n", "HTTP/1.1 2000 OK\r\n\r\n", "HTTP/1.1  200 OK\r\n\r\n",
	"HTTP/1.1 099 OK\r\n\r\n", "HTTP/1.1 200 O\x01K\r\n\r\n", "HTP/1.1 200 OK\r\n\r\n", "HTTP/1.1\r\n\r\n",
	OK "Content-Length: 1\r\nTransfer-Encoding: chunked\r\n\r\n", OK "Content-Length: 1\r\nContent-Length: 2\r\n\r\n",
};

START_TEST(responses_that_two_could_read_differently_are_refused)
{
	ck_assert_int_eq(response(refused_responses[_i]), GW_EMALFORMED);
}
END_TEST

/* The content of a chunked body that comes in pieces of `step` bytes; NULL where it is refused or goes on. */
static const char *chunked(const char *text, size_t step, size_t *left)
{
	static char out[256];
	struct gw_http_body b = {.kind = GW_BODY_CHUNKED};
	size_t at = 0, n = strlen(text), got = 0;

	while (at < n && !b.done) {
		size_t taken, piece = step < n - at ? step : n - at;
		struct gw_bytes data;

		if (gw_http_body_read(&b, (const uint8_t *)text + at, piece, &taken, &data))
			return NULL;
		memcpy(out + got, data.p, data.n);
		got += data.n;
		at += taken;
	}
	out[got] = 0;
	*left = n - at;
	return gw_http_body_end(&b) ? NULL : out;
}

START_TEST(chunks_are_put_together)
{
	size_t left;

	for (size_t step = 1; step < 64; step++) {
		ck_assert_str_eq(chunked("5\r\nhello\r\n00C;x=\"y\"\r\n, wide world\r\n0\r\n\r\nGET", step, &left),
				 "hello, wide world");
		ck_assert_uint_eq(left, 3);
		ck_assert_str_eq(chunked("0\r\nA: b\r\nC:\r\n\r\n", step, &left), "");
		ck_assert_uint_eq(left, 0);
	}
}
END_TEST

static const char *const refused_chunks[] = {
	"\r\n", "g\r\n", "0x5\r\nhello\r\n0\r\n\r\n", " 5\r\nhello\r\n0\r\n\r\n", "5 \r\nhello\r\n0\r\n\r\n", "-5\r\n",
	"5\nhello\r\n0\r\n\r\n", "5\r\nhello0\r\n\r\n", "5\r\nhello\n0\r\n\r\n", "5\r\nhello\r\n\r\n",
	"5;a\nb\r\nhello\r\n0\r\n\r\n",
	"5;\x01\r\nhello\r\n0\r\n\r\n", "00000000000000005\r\nhello\r\n0\r\n\r\n", "0\r\n A: b\r\n\r\n", "0\r\nA\r\n\r\n",
	"0\r\n\n",
	"0\r\nA: b\n\r\n", "0\r\nA: b\r\r\n\r\n", "0\r\n\rX", "5\r\nhell", "5\r\nhello\r\n0\r\n",
};

START_TEST(chunks_that_two_could_read_differently_are_refused)
{
	size_t left;

	for (size_t step = 1; step < 32; step++)
		ck_assert_ptr_null(chunked(refused_chunks[_i], step, &left));
}
END_TEST

START_TEST(trailers_and_extensions_are_bounded)
{
	struct gw_http_body b = {.kind = GW_BODY_CHUNKED};
	size_t n = 0, taken;
	struct gw_bytes data;

	ck_assert_int_eq(gw_http_body_read(&b, (const uint8_t *)"0\r\n", 3, &taken, &data), 0);
	while (n < 100000 && !gw_http_body_read(&b, (const uint8_t *)"a: b\r\n", 6, &taken, &data))
		n += taken;
	ck_assert_uint_lt(n, 10000);
}
END_TEST

START_TEST(a_body_of_known_length_ends_there)
{
	struct gw_http_body b;
	struct gw_bytes data;
	size_t taken;

	ck_assert_int_eq(request(GET "Content-Length: 5\r\n\r\n"), 0);
	gw_http_body_init(&b, &head);
	ck_assert_int_eq(gw_http_body_read(&b, (const uint8_t *)"hel", 3, &taken, &data), 0);
	ck_assert(data.n == 3 && taken == 3 && !b.done);
	ck_assert_int_eq(gw_http_body_end(&b), GW_ETRUNC);
	ck_assert_int_eq(gw_http_body_read(&b, (const uint8_t *)"loGET", 5, &taken, &data), 0);
	ck_assert(data.n == 2 && taken == 2 && b.done);
	ck_assert_int_eq(request(GET "Content-Length: 0\r\n\r\n"), 0);
	gw_http_body_init(&b, &head);
	ck_assert(b.done);
	ck_assert_int_eq(response(OK "\r\n"), 0);
	gw_http_body_init(&b, &head);
	ck_assert_int_eq(gw_http_body_read(&b, (const uint8_t *)"hel", 3, &taken, &data), 0);
	ck_assert(data.n == 3 && taken == 3 && !b.done);
	ck_assert_int_eq(gw_http_body_end(&b), 0);
}
END_TEST

static Suite *suite(void)
{
	Suite *s = suite_create("http");
	TCase *heads = tcase_create("heads"), *bodies = tcase_create("bodies");

	tcase_add_test(heads, a_request_is_read);
	tcase_add_test(heads, connections_stay_or_close_as_asked);
	tcase_add_test(heads, fields_of_one_connection_are_known);
	tcase_add_loop_test(heads, requests_that_two_could_read_differently_are_refused, 0,
			    sizeof refused_requests / sizeof refused_requests[0]);
	tcase_add_test(heads, a_head_has_limits);
	tcase_add_test(heads, a_response_says_how_its_body_ends);
	tcase_add_loop_test(heads, responses_that_two_could_read_differently_are_refused, 0,
			    sizeof refused_responses / sizeof refused_responses[0]);
	suite_add_tcase(s, heads);
	tcase_add_test(bodies, chunks_are_put_together);
	tcase_add_loop_test(bodies, chunks_that_two_could_read_differently_are_refused, 0,
			    sizeof refused_chunks / sizeof refused_chunks[0]);
	tcase_add_test(bodies, trailers_and_extensions_are_bounded);
	tcase_add_test(bodies, a_body_of_known_length_ends_there);
	suite_add_tcase(s, bodies);
	return s;
}

UNIT_MAIN(suite)
