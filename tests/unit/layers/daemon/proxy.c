/* What passes through a gate, byte by byte: plain requests, and all that can go wrong with connections. */
#include "proxy.h"

#include <poll.h>
#include <string.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <sys/un.h>
#include <unistd.h>

#include "proxy_world.h"

#define GET "GET /v1/models HTTP/1.1\r\nHost: h\r\n\r\n"
#define OK "HTTP/1.1 200 OK\r\n"

static int client, engine;

/* A client whose request the engine has got. */
static void asked(const char *request)
{
	client = proxy_client();
	proxy_say(client, request);
	engine = proxy_engine();
	(void)proxy_hear_until(engine, "\r\n\r\n");
}

START_TEST(connections_are_kept_on_both_sides)
{
	client = proxy_client();
	proxy_say(client,
		  "GET /v1/models HTTP/1.1\r\nhost:  h \r\nX-Mine: a, b\r\nConnection: x-hop\r\nX-Hop: 1\r\n\r\n");
	engine = proxy_engine();
	for (int i = 0; i < 3; i++) {
		proxy_hear(engine, i ? GET : "GET /v1/models HTTP/1.1\r\nhost: h\r\nX-Mine: a, b\r\n\r\n");
		proxy_say(engine,
			  "HTTP/1.1 299 Fine\r\nContent-Length: 2\r\nKeep-Alive: timeout=5\r\nX-Its: c\r\n\r\n{}");
		proxy_hear(client, "HTTP/1.1 299 Fine\r\nX-Its: c\r\nContent-Length: 2\r\n\r\n{}");
		if (i < 2)
			proxy_say(client, GET);
	}
	ck_assert(!proxy_engine_waits());
}
END_TEST

START_TEST(requests_sent_ahead_are_answered_in_order)
{
	char text[64];

	client = proxy_client();
	proxy_say(client, GET GET "GET /livez HTTP/1.1\r\nHost: h\r\n\r\n" GET "GET /v1/mo");
	engine = proxy_engine();
	for (int i = 0; i < 4; i++) {
		if (i == 2) {
			(void)proxy_hear_until(client, "alive\n");
			continue;
		}
		proxy_hear(engine, GET);
		proxy_quiet(engine);
		(void)snprintf(text, sizeof text, OK "Content-Length: 1\r\n\r\n%d", i);
		proxy_say(engine, text);
		proxy_hear(client, text);
	}
	proxy_say(client, "dels HTTP/1.1\r\nHost: h\r\n\r\n");
	proxy_hear(engine, GET);
}
END_TEST

START_TEST(chunks_pass_as_they_come)
{
	asked(GET);
	proxy_say(engine, OK "Transfer-Encoding: chunked\r\n\r\n");
	proxy_hear(client, OK "Transfer-Encoding: chunked\r\n\r\n");
	proxy_say(engine, "3;x=y\r\nabc\r\n");
	proxy_hear(client, "3\r\nabc\r\n");
	proxy_say(engine, "2\r\nde\r\n1\r\nf\r\n4\r\ngh");
	proxy_hear(client, "5\r\ndefgh\r\n");
	proxy_say(engine, "ij\r\n0\r\nA: trailer\r\n\r\n");
	proxy_hear(client, "2\r\nij\r\n0\r\n\r\n");
	proxy_say(client, GET);
	proxy_hear(engine, GET);
}
END_TEST

START_TEST(a_body_passes_in_chunks_too)
{
	client = proxy_client();
	proxy_say(client,
		  "POST /tokenize HTTP/1.1\r\nHost: h\r\nExpect: 100-continue\r\nTransfer-Encoding: chunked\r\n\r\n");
	proxy_hear(client, "HTTP/1.1 100 Continue\r\n\r\n");
	proxy_say(client, "3\r\nabc\r\n");
	engine = proxy_engine();
	proxy_hear(engine, "POST /tokenize HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n");
	proxy_say(client, "1\r\nd\r\n0\r\n\r\n" GET);
	proxy_hear(engine, "1\r\nd\r\n0\r\n\r\n");
	proxy_quiet(engine);
	proxy_say(engine, "HTTP/1.1 103 Early Hints\r\n\r\n" OK "Content-Length: 0\r\n\r\n");
	proxy_hear(client, OK "Content-Length: 0\r\n\r\n");
	proxy_hear(engine, GET);
}
END_TEST

START_TEST(old_clients_get_the_end_by_closing)
{
	client = proxy_client();
	proxy_say(client, "GET /v1/models HTTP/1.0\r\n\r\n");
	engine = proxy_engine();
	proxy_hear(engine, "GET /v1/models HTTP/1.1\r\nHost: localhost\r\n\r\n");
	proxy_say(engine, OK "Transfer-Encoding: chunked\r\n\r\n1\r\na\r\n0\r\n\r\n");
	proxy_hear(client, OK "Connection: close\r\n\r\na");
	proxy_hear_end(client);

	client = proxy_client();
	proxy_say(client, "HEAD /v1/models HTTP/1.0\r\nConnection: keep-alive\r\n\r\n");
	(void)proxy_hear_until(engine, "\r\n\r\n");
	proxy_say(engine, OK "Content-Length: 7\r\n\r\n");
	proxy_hear(client, OK "Content-Length: 7\r\nConnection: keep-alive\r\n\r\n");
	proxy_quiet(client);
}
END_TEST

START_TEST(a_reply_to_the_end_has_an_end)
{
	asked(GET);
	proxy_say(engine, OK "\r\nabc");
	proxy_hear(client, OK "Transfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n");
	(void)close(engine);
	proxy_hear(client, "0\r\n\r\n");
	proxy_quiet(client);
}
END_TEST

START_TEST(the_engine_hears_that_a_client_left)
{
	asked(GET);
	(void)close(client);
	proxy_hear_end(engine);
	asked(GET);
	proxy_say(engine, OK "Transfer-Encoding: chunked\r\n\r\n1\r\na\r\n");
	(void)proxy_hear_until(client, "a\r\n");
	(void)close(client);
	proxy_hear_end(engine);
}
END_TEST

START_TEST(a_connection_that_idled_too_long_is_not_used)
{
	proxy_config();
	proxy.cfg.reuse_ns = 1;
	proxy_start();
	asked(GET);
	proxy_say(engine, OK "Content-Length: 0\r\n\r\n");
	(void)proxy_hear_until(client, "\r\n\r\n");
	proxy_say(client, GET);
	proxy_hear_end(engine);
	proxy_hear(proxy_engine(), GET);
	proxy_stop();
}
END_TEST

START_TEST(a_request_is_never_sent_twice)
{
	asked(GET);
	proxy_say(engine, OK "Content-Length: 0\r\n\r\n");
	(void)proxy_hear_until(client, "\r\n\r\n");
	proxy_say(client, "POST /tokenize HTTP/1.1\r\nHost: h\r\nContent-Length: 5\r\n\r\nhello");
	(void)proxy_hear_until(engine, "hello");
	(void)close(engine);
	(void)proxy_hear_until(client, "502 Bad Gateway");
	(void)proxy_hear_until(client, "}}");
	ck_assert(!proxy_engine_waits());
	proxy_say(client, GET);
	engine = proxy_engine();
	proxy_hear(engine, GET);
}
END_TEST

START_TEST(an_engine_that_breaks_off_is_told_from_an_end)
{
	asked(GET);
	proxy_say(engine, OK "Transfer-Encoding: chunked\r\n\r\n1\r\na\r\n");
	(void)proxy_hear_until(client, "a\r\n");
	(void)close(engine);
	proxy_hear_end(client); /* without the last chunk */

	asked("GET /v1/models HTTP/1.0\r\n\r\n");
	proxy_say(engine, OK "Content-Length: 5\r\n\r\nabc");
	(void)proxy_hear_until(client, "abc");
	(void)close(engine);
	proxy_hear_end(client); /* short of its length */

	asked("GET /v1/models HTTP/1.0\r\n\r\n");
	proxy_say(engine, OK "Transfer-Encoding: chunked\r\n\r\n1\r\na\r\n");
	(void)proxy_hear_until(client, "a");
	(void)close(engine);
	proxy_hear_reset(client); /* nothing else could tell */

	asked(GET);
	proxy_say(engine, "HTTP/1.1 200 OK\r\nContent-Length: 1\r\nContent-Length: 2\r\n\r\n");
	(void)proxy_hear_until(client, "502 Bad Gateway");
	proxy_hear_end(engine);
}
END_TEST

START_TEST(nobody_reads_what_the_other_does_not_take)
{
	const size_t many = 100u << 20;
	size_t sent, more;

	asked(GET);
	proxy_say(engine, OK "Content-Length: 104857600\r\n\r\n");
	(void)proxy_hear_until(client, "\r\n\r\n");
	sent = proxy_flood(engine, 'x', many);
	ck_assert_uint_lt(sent, many / 2); /* sockets take some megabytes */
	proxy_hear_many(client, 'x', sent);
	while (sent < many) {
		more = proxy_flood(engine, 'x', many - sent < 1 << 20 ? many - sent : 1 << 20);
		proxy_hear_many(client, 'x', more);
		sent += more;
	}
	proxy_say(client, GET);
	proxy_hear(engine, GET);
}
END_TEST

START_TEST(nor_what_the_engine_does_not)
{
	const size_t many = 100u << 20;
	size_t sent, more;

	client = proxy_client();
	proxy_say(client, "POST /tokenize HTTP/1.1\r\nHost: h\r\nContent-Length: 104857600\r\n\r\n");
	engine = proxy_engine();
	(void)proxy_hear_until(engine, "\r\n\r\n");
	sent = proxy_flood(client, 'x', many);
	ck_assert_uint_lt(sent, many / 2);
	proxy_hear_many(engine, 'x', sent);
	while (sent < many) {
		more = proxy_flood(client, 'x', many - sent < 1 << 20 ? many - sent : 1 << 20);
		proxy_hear_many(engine, 'x', more);
		sent += more;
	}
	proxy_say(engine, OK "Content-Length: 2\r\n\r\n{}");
	(void)proxy_hear_until(client, "{}");
}
END_TEST

START_TEST(what_is_refused_is_said_before_the_connection_closes)
{
	static const char *const requests[][2] = {
		{"GET / HTTP/1.1\r\nHost: h\r\nHost: h\r\n\r\n", "400"},
		{"GET / HTTP/2.0\r\n\r\n", "505"},
		{"GET / HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: gzip\r\n\r\n", "501"},
		{"GET /v1/models HTTP/1.1\r\nHost: h\r\nUpgrade: websocket\r\nConnection: upgrade\r\n\r\n", "501"},
		{"POST /v1/completions HTTP/1.1\r\nHost: h\r\nExpect: 100-continue\r\nContent-Length: 9999999\r\n\r\n",
		 "413"},
		{"POST /v1/completions HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nhelloX", "400"},
		{"POST /pause HTTP/1.1\r\nHost: h\r\nContent-Length: 9999999\r\n\r\n", "403"},
	};

	for (size_t i = 0; i < sizeof requests / sizeof requests[0]; i++) {
		client = proxy_client();
		proxy_say(client, requests[i][0]);
		proxy_hear(client, "HTTP/1.1 ");
		proxy_hear(client, requests[i][1]);
		/* A client that is still sending reads the reply all the same. */
		ck_assert_uint_eq(proxy_flood(client, 'x', 8 << 20), 8 << 20);
		ck_assert_ptr_nonnull(strstr(proxy_hear_until(client, "\r\n\r\n"), "Connection: close"));
		(void)proxy_hear_until(client, "}}");
		proxy_hear_end(client);
	}
	ck_assert(!proxy_engine_waits());
}
END_TEST

static void start_impatient(void)
{
	proxy_config();
	proxy.cfg.engine_timeout_ns = 200000000;
	proxy.cfg.idle_ns = 400000000;
	proxy_start();
}

static void start_small(void)
{
	struct rlimit l;

	ck_assert(!getrlimit(RLIMIT_NOFILE, &l));
	l.rlim_cur = 200;
	ck_assert(!setrlimit(RLIMIT_NOFILE, &l));
	proxy_config();
	proxy.cfg.admit.slots = 8; /* 80 connections */
	proxy_start();
}

START_TEST(who_only_connects_keeps_nobody_out)
{
	int first = proxy_client();

	for (int i = 0; i < 90; i++)
		(void)proxy_client();
	asked(GET);
	proxy_hear_end(first);
}
END_TEST

START_TEST(descriptors_are_left_to_others)
{
	int first = proxy_client();

	for (int i = 0; i < 79; i++) /* with the gate's ends 160 */
		(void)proxy_client();
	asked(GET);
	proxy_hear_end(first);
	ck_assert_uint_lt(proxy_counts().clients, 80);
}
END_TEST

static void start_poor(void)
{
	proxy_config();
	proxy.cfg.body_budget_bytes = 100000;
	proxy_start();
}

START_TEST(heads_that_never_end_are_of_the_budget)
{
	int first = proxy_client(), second = proxy_client();
	struct pollfd refused[] = {{first, POLLIN, 0}, {second, POLLIN, 0}}; /* whichever the gate reads last */

	proxy_say(first, "GET /v1/models HTTP/1.1\r\nX: ");
	ck_assert_uint_gt(proxy_flood(first, 'a', 60000), 0);
	proxy_say(second, "GET /v1/models HTTP/1.1\r\nX: ");
	(void)proxy_flood(second, 'a', 60000);
	client = proxy_client();
	proxy_say(client, GET);
	(void)proxy_hear_until(proxy_engine(), "\r\n\r\n"); /* whole ones need nothing of it */
	ck_assert_int_eq(poll(refused, 2, PROXY_PATIENCE_MS), 1);
	(void)proxy_hear_until(refused[0].revents ? first : second, "HTTP/1.1 429 ");
	proxy_say(refused[0].revents ? second : first, "\r\nHost: h\r\n\r\n");
	(void)proxy_hear_until(proxy_engine(), "\r\n\r\n");
}
END_TEST

START_TEST(nobody_waits_for_ever)
{
	int half = proxy_client();

	proxy_say(half, "GET /v1/mod");
	asked(GET);
	(void)proxy_hear_until(client, "504 Gateway Timeout");
	(void)proxy_hear_until(client, "}}");
	proxy_hear_end(engine);
	proxy_hear_end(half);
	proxy_hear_end(client);
	/* A reply that has begun may take its time. */
	asked(GET);
	proxy_say(engine, OK "Transfer-Encoding: chunked\r\n\r\n");
	(void)proxy_hear_until(client, "\r\n\r\n");
	(void)usleep(900000);
	proxy_say(engine, "0\r\n\r\n");
	proxy_hear(client, "0\r\n\r\n");
}
END_TEST

START_TEST(an_engine_may_listen_on_a_path)
{
	struct sockaddr_un at = {.sun_family = AF_UNIX};
	char dir[] = "/tmp/gw-proxy-XXXXXX", name[sizeof at.sun_path + 5];

	ck_assert_ptr_nonnull(mkdtemp(dir));
	(void)snprintf(at.sun_path, sizeof at.sun_path, "%s/engine", dir);
	(void)snprintf(name, sizeof name, "unix:%s", at.sun_path);
	proxy_config();
	(void)close(proxy.engine);
	proxy.engine = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0);
	ck_assert(!bind(proxy.engine, (struct sockaddr *)&at, sizeof at) && !listen(proxy.engine, 8));
	proxy.cfg.engine = name;
	proxy_start();
	asked(GET);
	proxy_say(engine, OK "Content-Length: 9\r\n\r\nthe reply");
	(void)close(engine);
	(void)proxy_hear_until(client, "the reply");
	proxy_stop();
	(void)unlink(at.sun_path);
	(void)rmdir(dir);
}
END_TEST

static void start(void)
{
	proxy_config();
	proxy_start();
}

static Suite *suite(void)
{
	Suite *s = suite_create("proxy");
	TCase *plain = tcase_create("plain"), *late = tcase_create("late"), *poor = tcase_create("poor");
	TCase *small = tcase_create("small"), *path = tcase_create("path");

	tcase_add_checked_fixture(plain, start, proxy_stop);
	tcase_set_timeout(plain, 60);
	tcase_add_test(plain, connections_are_kept_on_both_sides);
	tcase_add_test(plain, requests_sent_ahead_are_answered_in_order);
	tcase_add_test(plain, chunks_pass_as_they_come);
	tcase_add_test(plain, a_body_passes_in_chunks_too);
	tcase_add_test(plain, old_clients_get_the_end_by_closing);
	tcase_add_test(plain, a_reply_to_the_end_has_an_end);
	tcase_add_test(plain, the_engine_hears_that_a_client_left);
	tcase_add_test(plain, a_request_is_never_sent_twice);
	tcase_add_test(plain, an_engine_that_breaks_off_is_told_from_an_end);
	tcase_add_test(plain, nobody_reads_what_the_other_does_not_take);
	tcase_add_test(plain, nor_what_the_engine_does_not);
	tcase_add_test(plain, what_is_refused_is_said_before_the_connection_closes);
	suite_add_tcase(s, plain);
	tcase_add_checked_fixture(late, start_impatient, proxy_stop);
	tcase_set_timeout(late, 60);
	tcase_add_test(late, nobody_waits_for_ever);
	suite_add_tcase(s, late);
	tcase_add_checked_fixture(poor, start_poor, proxy_stop);
	tcase_set_timeout(poor, 60);
	tcase_add_test(poor, heads_that_never_end_are_of_the_budget);
	suite_add_tcase(s, poor);
	tcase_add_checked_fixture(small, start_small, proxy_stop);
	tcase_set_timeout(small, 60);
	tcase_add_test(small, who_only_connects_keeps_nobody_out);
	tcase_add_test(small, descriptors_are_left_to_others);
	suite_add_tcase(s, small);
	tcase_add_test(path, a_connection_that_idled_too_long_is_not_used);
	tcase_add_test(path, an_engine_may_listen_on_a_path);
	suite_add_tcase(s, path);
	suite_add_tcase(s, proxy_versioned());
	suite_add_tcase(s, proxy_noise());
	return s;
}

UNIT_MAIN(suite)
