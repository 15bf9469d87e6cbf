/* Requests against a server in a thread that says what it was told to say, however wrong. */
#include <arpa/inet.h>
#include <pthread.h>
#include <stdio.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "io/http/http.h"
#include "io/http/s3_text.h"
#include "io/http/sigv4.h"
#include "tests/unit/support/unit.h"

enum { REPLIES = 4, FILE_BYTES = 100 };

#define OK(length) "HTTP/1.1 200 OK\r\nContent-Length: " length "\r\n"
#define PART(length) "HTTP/1.1 206 Partial Content\r\nContent-Length: " length "\r\n"
#define TEN "0123456789"

/* One connection after the other: reads the request, sends a reply, closes; with `endless` it goes on sending. */
static struct server {
	const char *replies[REPLIES];
	int endless, hang;
	char requests[REPLIES][1024];
	int listener, count;
	char base[64];
	pthread_t thread;
} server;

static void serve_one(struct server *s, int fd)
{
	static const char zeros[4096];
	char *request = s->requests[s->count];
	size_t n = 0;
	ssize_t got;

	while (!strstr(request, "\r\n\r\n") && (got = recv(fd, request + n, sizeof s->requests[0] - 1 - n, 0)) > 0)
		n += (size_t)got;
	(void)send(fd, s->replies[s->count], strlen(s->replies[s->count]), MSG_NOSIGNAL);
	while (s->endless && send(fd, zeros, sizeof zeros, MSG_NOSIGNAL) > 0)
		;
	while (s->hang && recv(fd, request + n, 1, 0) > 0)
		;
	s->count++;
}

static void *serve(void *arg)
{
	struct server *s = arg;

	while (s->count < REPLIES && s->replies[s->count]) {
		int fd = accept(s->listener, NULL, NULL);

		serve_one(s, fd);
		(void)close(fd);
	}
	return NULL;
}

static void server_start(void)
{
	struct sockaddr_in a = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
	socklen_t n = sizeof a;

	server.listener = socket(AF_INET, SOCK_STREAM, 0);
	ck_assert_int_eq(bind(server.listener, (struct sockaddr *)&a, sizeof a), 0);
	ck_assert_int_eq(listen(server.listener, 4), 0);
	ck_assert_int_eq(getsockname(server.listener, (struct sockaddr *)&a, &n), 0);
	(void)snprintf(server.base, sizeof server.base, "http://127.0.0.1:%d/files", ntohs(a.sin_port));
	ck_assert_int_eq(pthread_create(&server.thread, NULL, serve, &server), 0);
}

static void server_end(void)
{
	ck_assert_int_eq(pthread_join(server.thread, NULL), 0);
	(void)close(server.listener);
}

/* --- the other side --- */

static struct gw_loop *loop;
static struct gw_http *http;
static uint8_t file[FILE_BYTES];
static int ended, result;

static void done(struct gw_http_get *g, int err)
{
	(void)g;
	ended++;
	result = err;
}

static void begin(const char *login)
{
	struct gw_http_config cfg = {.loop = loop, .base = server.base, .login = login, .ca = ""};

	ck_assert_int_eq(gw_loop_new(&loop, NULL), 0);
	cfg.loop = loop;
	server_start();
	ck_assert_int_eq(gw_http_new(&http, &cfg, NULL), 0);
}

static void end(void)
{
	gw_http_free(http);
	gw_loop_free(loop);
	server_end();
}

static int fetch(struct gw_http_get *g)
{
	ended = 0;
	g->path = "one";
	g->done = done;
	ck_assert_int_eq(gw_http_get(http, g), 0);
	while (!ended)
		ck_assert_int_eq(gw_loop_turn(loop, 20000), 0);
	return result;
}

/* What a request for the whole file, or for bytes 20 to 29 of it, comes to. */
static const struct {
	const char *reply;
	int part, err;
	size_t n;
} cases[] = {
	{OK("10") "\r\n" TEN, 0, 0, 10},
	{OK("0") "\r\n", 0, 0, 0},
	{PART("10") "\r\n" TEN, 1, 0, 10},
	{"HTTP/1.1 200 OK\r\n\r\n" TEN, 0, 0, 10}, /* ends with the connection */
	{"HTTP/1.1 404 Not Found\r\nContent-Length: 4\r\n\r\ngone", 0, GW_ENOENT, 0},
	{"HTTP/1.1 410 Gone\r\nContent-Length: 0\r\n\r\n", 1, GW_ENOENT, 0},
	{"HTTP/1.1 401 Unauthorized\r\nContent-Length: 0\r\n\r\n", 0, GW_EACCESS, 0},
	{"HTTP/1.1 503 Busy\r\nContent-Length: 0\r\n\r\n", 1, GW_EUNREACH, 0},
	{"HTTP/1.1 416 Range Not Satisfiable\r\nContent-Length: 0\r\n\r\n", 1, GW_ETRUNC, 0},
	{"HTTP/1.1 204 No Content\r\n\r\n", 0, GW_EUNREACH, 0},
	{OK("10") "\r\n01234", 0, GW_ETRUNC, 5},
	{PART("5") "\r\n01234", 1, GW_ETRUNC, 5},
	{PART("20") "\r\n" TEN TEN, 1, GW_ELIMIT, 0},
	{OK("100") "\r\n" TEN TEN TEN TEN TEN TEN TEN TEN TEN TEN, 1, GW_EUNSUP, 0},
	{OK("110") "\r\n" TEN TEN TEN TEN TEN TEN TEN TEN TEN TEN TEN, 0, GW_ELIMIT, 0},
	{OK("99999999999999999999999") "\r\n" TEN, 0, 0, 10}, /* as if it had said none */
	{"SSH-2.0-OpenSSH_9.2\r\n", 0, GW_EUNREACH, 0},
	{"", 0, GW_EUNREACH, 0},
};

START_TEST(replies_are_taken_for_what_they_are)
{
	struct gw_http_get g = {.p = file, .cap = FILE_BYTES};

	server = (struct server){.replies = {cases[_i].reply}};
	if (cases[_i].part)
		g = (struct gw_http_get){.p = file, .cap = 10, .part = 1, .from = 20};
	begin("");
	ck_assert_msg(fetch(&g) == cases[_i].err, "case %d: %d (%s)", _i, result, g.words);
	ck_assert_uint_eq(g.n, cases[_i].n);
	ck_assert_int_eq(!result, !g.words[0]);
	end();
	ck_assert_int_eq(strstr(server.requests[0], "Range: bytes=20-29\r\n") != NULL, cases[_i].part);
	ck_assert_int_eq(strncmp(server.requests[0], "GET /files/one HTTP/1.1\r\n", 25), 0);
}
END_TEST

START_TEST(an_endless_reply_ends)
{
	struct gw_http_get g = {.p = file, .cap = FILE_BYTES};

	server = (struct server){.replies = {"HTTP/1.1 200 OK\r\n\r\n"}, .endless = 1};
	begin("");
	ck_assert_int_eq(fetch(&g), GW_ELIMIT);
	ck_assert_uint_le(g.n, FILE_BYTES);
	end();
}
END_TEST

START_TEST(a_reply_that_stands_still_is_given_up)
{
	struct gw_http_get g = {.p = file, .cap = FILE_BYTES};

	server = (struct server){.replies = {OK("50") "\r\n" TEN}, .hang = 1};
	begin("");
	ck_assert_int_eq(fetch(&g), GW_ETIMEOUT);
	end();
}
END_TEST

START_TEST(it_is_there_and_so_long)
{
	struct gw_http_get g = {0};

	server = (struct server){.replies = {OK("123456789012") "\r\n"}};
	begin("");
	ck_assert_int_eq(fetch(&g), 0);
	ck_assert_uint_eq(g.size, 123456789012);
	end();
	ck_assert_int_eq(strncmp(server.requests[0], "HEAD ", 5), 0);
}
END_TEST

/* A tag counts for the next request, unless the file changed in the very seconds in which it was sent. */
START_TEST(what_is_known_is_not_sent_again)
{
	struct gw_http_get g = {.p = file, .cap = FILE_BYTES};

	server = (struct server){.replies = {
		OK("10") "ETag: \"old\"\r\nDate: Sat, 01 Jan 2022 10:00:05 GMT\r\nLast-Modified: Sat, 01 Jan 2022 10:00:04 GMT\r\n\r\n" TEN,
		OK("10") "ETag: \"new\"\r\nDate: Sat, 01 Jan 2022 10:00:09 GMT\r\nLast-Modified: Sat, 01 Jan 2022 10:00:05 GMT\r\n\r\n" TEN,
		"HTTP/1.1 304 Not Modified\r\nETag: \"new\"\r\n\r\n"}};
	begin("");
	ck_assert_int_eq(fetch(&g), 0);
	ck_assert_str_eq(g.tag, "");
	ck_assert_int_eq(fetch(&g), 0);
	ck_assert_str_eq(g.tag, "\"new\"");
	ck_assert_int_eq(fetch(&g), GW_EEXIST);
	end();
	ck_assert_ptr_null(strstr(server.requests[1], "If-None-Match"));
	ck_assert_ptr_nonnull(strstr(server.requests[2], "If-None-Match: \"new\"\r\n"));
}
END_TEST

/* Followed three times; the login is for the first server alone. */
START_TEST(redirects_are_followed_without_the_login)
{
	struct gw_http_get g = {.p = file, .cap = FILE_BYTES};
	char away[128], on[128];
	const char *port;

	server = (struct server){.replies = {away, on, OK("10") "\r\n" TEN}};
	begin("Bearer secret");
	port = strrchr(server.base, ':');
	(void)snprintf(away, sizeof away, "HTTP/1.1 302 Found\r\nLocation: http://localhost%.*s/a\r\nContent-Length: 0\r\n\r\n",
		       (int)strcspn(port, "/"), port);
	(void)snprintf(on, sizeof on, "HTTP/1.1 307 Temporary Redirect\r\nLocation: /b\r\nContent-Length: 0\r\n\r\n");
	ck_assert_int_eq(fetch(&g), 0);
	ck_assert_uint_eq(g.n, 10);
	end();
	ck_assert_ptr_nonnull(strstr(server.requests[0], "Authorization: Bearer secret\r\n"));
	ck_assert_ptr_null(strstr(server.requests[1], "secret"));
	ck_assert_ptr_null(strstr(server.requests[2], "secret"));
	ck_assert_int_eq(strncmp(server.requests[2], "GET /b ", 7), 0);
}
END_TEST

START_TEST(redirects_come_to_an_end)
{
	const char *again = "HTTP/1.1 301 Moved\r\nLocation: /files/one\r\nContent-Length: 0\r\n\r\n";
	struct gw_http_get g = {.p = file, .cap = FILE_BYTES};

	server = (struct server){.replies = {again, again, again, again}};
	begin("");
	ck_assert_int_eq(fetch(&g), GW_EUNREACH);
	end();
	server = (struct server){.replies = {"HTTP/1.1 301 Moved\r\nLocation: file:///etc/passwd\r\nContent-Length: 0\r\n\r\n"}};
	begin("");
	ck_assert_int_eq(fetch(&g), GW_EUNREACH);
	end();
}
END_TEST

static struct gw_http_get other = {.p = file + 50, .cap = 50, .path = "two", .done = done};

static void cancels(struct gw_http_get *g, int err)
{
	done(g, err);
	gw_http_cancel(&other);
	gw_http_cancel(g); /* over already */
}

START_TEST(a_callback_may_cancel_and_begin)
{
	struct gw_http_get g = {.p = file, .cap = 50, .path = "one", .done = cancels};

	server = (struct server){.replies = {OK("10") "\r\n" TEN}};
	begin("");
	ended = 0;
	ck_assert_int_eq(gw_http_get(http, &g), 0);
	ck_assert_int_eq(gw_http_get(http, &other), 0);
	while (!ended)
		ck_assert_int_eq(gw_loop_turn(loop, 20000), 0);
	for (int i = 0; i < 5; i++)
		ck_assert_int_eq(gw_loop_turn(loop, 10), 0);
	ck_assert_int_eq(ended, 1);
	end();
}
END_TEST

/* The four examples of "Signature Calculations for the Authorization Header" in the S3 API reference. */
#define EMPTY "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855"
static const struct {
	const char *method, *target, *date, *range, *payload, *storage_class, *names, *signature;
} examples[] = {
	{"GET", "/test.txt", "", "bytes=0-9", EMPTY, "", "host;range;x-amz-content-sha256;x-amz-date",
	 "f0e8bdb87c964420e857bd35b5d6ed310bd44f0170aba48dd91039c6036bdb41"},
	{"PUT", "/test%24file.text", "Fri, 24 May 2013 00:00:00 GMT", "",
	 "44ce7dd67c959e0d3524ffac1771dfbba87d2b6b4b4e99e42034a8b803f8b072", "REDUCED_REDUNDANCY",
	 "date;host;x-amz-content-sha256;x-amz-date;x-amz-storage-class",
	 "98ad721746da40c64f1a55b78f14c238d841ea1380cd77a1b5971af0ece108bd"},
	{"GET", "/?lifecycle=", "", "", EMPTY, "", "host;x-amz-content-sha256;x-amz-date",
	 "fea454ca298b7da1c68078a5d1bdbfbbe0d65c699e0f91ac7a200a0136783543"},
	{"GET", "/?max-keys=2&prefix=J", "", "", EMPTY, "", "host;x-amz-content-sha256;x-amz-date",
	 "34b48302e7b5fa45bde8084f4b7868a86f0a534bc59db6670ed5711ef69dc6f7"},
};

START_TEST(signatures_are_those_of_the_reference)
{
	const struct gw_sigv4_header headers[] = {{"date", examples[_i].date},
						  {"host", "examplebucket.s3.amazonaws.com"},
						  {"range", examples[_i].range},
						  {"x-amz-content-sha256", examples[_i].payload},
						  {"x-amz-date", "20130524T000000Z"},
						  {"x-amz-storage-class", examples[_i].storage_class}};
	const struct gw_sigv4_request r = {examples[_i].method, examples[_i].target, headers, 6, "20130524T000000Z",
					   examples[_i].payload, "us-east-1", "EXAMPLE",
					   "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY"};
	char got[512], want[512];

	(void)snprintf(want, sizeof want,
		       "AWS4-HMAC-SHA256 Credential=EXAMPLE/20130524/us-east-1/s3/aws4_request, SignedHeaders=%s, Signature=%s",
		       examples[_i].names, examples[_i].signature);
	ck_assert_int_eq(gw_sigv4_sign(&r, got, sizeof got), 0);
	ck_assert_str_eq(got, want);
	ck_assert_int_eq(gw_sigv4_sign(&r, got, strlen(want)), GW_ELIMIT);
}
END_TEST

static const struct {
	const char *xml, *text;
	int err;
} documents[] = {
	{" \n<?xml version='1.0'?>\n<E xmlns='urn:s3'><Code>a&amp;&#x42;&#67;</Code></E>", "a&BC", 0},
	{"<s:E xmlns:s='urn:s3'><s:Code k='v'><![CDATA[<a>]]></s:Code></s:E>", "<a>", 0},
	{"<E><!-- <Code>a</Code> --><Inner><Code>b</Code></Inner></E>", "", 0},
	{"<Other><Code>a</Code></Other>", "", 0},
	{"<E><Code>a</Code><Message>cut", "a", GW_EMALFORMED},
	{"<E><Code>cut", "", GW_EMALFORMED},
	{"<!DOCTYPE E [<!ENTITY e 'a'>]><E><Code>&e;</Code></E>", "", GW_EMALFORMED},
	{"", "", GW_EMALFORMED},
};

START_TEST(xml_is_read_by_its_structure)
{
	char text[GW_S3_TEXT_MAX];

	ck_assert_int_eq(gw_s3_text(documents[_i].xml, "/E/Code", text), documents[_i].err);
	ck_assert_str_eq(text, documents[_i].text);
}
END_TEST

START_TEST(a_long_text_is_refused)
{
	char xml[2 * GW_S3_TEXT_MAX], text[GW_S3_TEXT_MAX];

	(void)snprintf(xml, sizeof xml, "<E>%*s</E>", GW_S3_TEXT_MAX - 1, "");
	ck_assert_int_eq(gw_s3_text(xml, "/E", text), 0);
	(void)snprintf(xml, sizeof xml, "<E>%*s</E>", GW_S3_TEXT_MAX, "");
	ck_assert_int_eq(gw_s3_text(xml, "/E", text), GW_ELIMIT);
}
END_TEST

static Suite *suite(void)
{
	Suite *s = suite_create("io_http");
	TCase *t = tcase_create("replies");

	(void)setenv("no_proxy", "*", 1);
	tcase_set_timeout(t, 60);
	tcase_add_loop_test(t, replies_are_taken_for_what_they_are, 0, sizeof cases / sizeof cases[0]);
	tcase_add_test(t, an_endless_reply_ends);
	tcase_add_test(t, a_reply_that_stands_still_is_given_up);
	tcase_add_test(t, it_is_there_and_so_long);
	tcase_add_test(t, what_is_known_is_not_sent_again);
	tcase_add_test(t, redirects_are_followed_without_the_login);
	tcase_add_test(t, redirects_come_to_an_end);
	tcase_add_test(t, a_callback_may_cancel_and_begin);
	tcase_add_loop_test(t, signatures_are_those_of_the_reference, 0, sizeof examples / sizeof examples[0]);
	tcase_add_loop_test(t, xml_is_read_by_its_structure, 0, sizeof documents / sizeof documents[0]);
	tcase_add_test(t, a_long_text_is_refused);
	suite_add_tcase(s, t);
	return s;
}

UNIT_MAIN(suite)
