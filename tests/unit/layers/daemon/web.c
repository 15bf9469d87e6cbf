/* The server of the monitoring port against clients that are slow, many, malformed or somebody else's. */
#include <arpa/inet.h>
#include <errno.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "daemon/common/metrics.h"
#include "daemon/monitor/web.h"
#include "tests/unit/support/unit.h"

#define GET(path) "GET " path " HTTP/1.1\r\nHost: localhost\r\n\r\n"
#define NEVER_NS 3600000000000ull

enum { LARGE = 16 << 20 };

static struct gw_loop *loop;
static struct gw_web *web;
static struct sockaddr_in address;
static unsigned parked;
static char heard[1024];

static void request(void *ctx, struct gw_web_client *c, const char *path, const char *query)
{
	(void)ctx;
	if (strcmp(path, "/later")) {
		gw_web_answer(c, gw_web_reply_text(200, query));
		return;
	}
	parked++;
	gw_web_park(c, &parked);
}

/* The port is held until the server has it. */
static void start(uint64_t timeout_ns)
{
	char text[32];
	struct gw_web_config cfg = {text, timeout_ns, request, NULL};
	int one = 1, fd = socket(AF_INET, SOCK_STREAM, 0);
	socklen_t n = sizeof address;

	parked = 0;
	address = (struct sockaddr_in){.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
	ck_assert(!setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &one, sizeof one));
	ck_assert(!bind(fd, (struct sockaddr *)&address, n) && !getsockname(fd, (struct sockaddr *)&address, &n));
	(void)snprintf(text, sizeof text, "127.0.0.1:%u", ntohs(address.sin_port));
	ck_assert(!gw_loop_new(&loop, NULL) && !gw_web_new(&web, loop, &cfg, NULL));
	(void)close(fd);
}

static void stop(void)
{
	gw_web_free(web);
	gw_loop_free(loop);
}

static int say(const char *text)
{
	int fd = socket(AF_INET, SOCK_STREAM, 0);

	ck_assert(!connect(fd, (struct sockaddr *)&address, sizeof address));
	ck_assert_int_eq(write(fd, text, strlen(text)), (ssize_t)strlen(text));
	(void)gw_loop_turn(loop, 0);
	return fd;
}

/* Until the server closes; `heard` gets the beginning. */
static size_t hear(int fd)
{
	static char rest[1 << 16];
	size_t all = 0, room = sizeof heard - 1;
	ssize_t n;

	memset(heard, 0, sizeof heard);
	while ((n = recv(fd, all < room ? heard + all : rest, all < room ? room - all : sizeof rest, MSG_DONTWAIT))) {
		ck_assert(n > 0 || errno == EAGAIN);
		all += n > 0 ? (size_t)n : 0;
		(void)gw_loop_turn(loop, n < 0);
	}
	(void)close(fd);
	return all;
}

static void expect(const char *text, const char *part)
{
	(void)hear(say(text));
	ck_assert_msg(strstr(heard, part), "%.80s: %s", text, heard);
}

START_TEST(it_is_read_only_and_strict)
{
	static char text[2 * GW_WEB_HEAD_MAX];

	start(NEVER_NS);
	expect(GET("/a?b=c"), "\r\n\r\nb=c\n");
	expect("HEAD /a?b=c HTTP/1.0\r\n\r\n", "Content-Length: 4\r\n");
	ck_assert(!strstr(heard, "b=c"));
	expect("POST / HTTP/1.1\r\nHost: localhost\r\nContent-Length: 2\r\n\r\nab", " 405 ");
	expect("GET / HTTP/1.1\r\nHost: localhost\r\nHost: evil.example\r\n\r\n", " 400 ");
	(void)snprintf(text, sizeof text, GET("/%0*d"), GW_WEB_TARGET_MAX, 0);
	expect(text, " 414 ");
	(void)snprintf(text, sizeof text, "GET / HTTP/1.1\r\nA: %0*d", GW_WEB_HEAD_MAX + 999, 0);
	expect(text, " 431 ");
}
END_TEST

START_TEST(a_name_that_was_pointed_at_loopback_is_refused)
{
	static const char *const hosts[][2] = {
		{"LocalHost:9", " 200 "},
		{"127.0.0.1:7600", " 200 "},
		{"[::1]:7600", " 200 "},
		{"evil.example:7600", " 403 "},
		{"localhost.evil.example", " 403 "},
		{"127.0.0.1.evil.example", " 403 "},
		{"[", " 40"},
		{"", " 40"},
	};
	char text[128];

	start(NEVER_NS);
	for (size_t i = 0; i < sizeof hosts / sizeof hosts[0]; i++) {
		(void)snprintf(text, sizeof text, "GET / HTTP/1.1\r\nHost: %s\r\n\r\n", hosts[i][0]);
		expect(text, hosts[i][1]);
	}
}
END_TEST

START_TEST(idlers_and_deaf_readers_keep_nobody_out)
{
	struct gw_web_reply *large = gw_web_reply_new(200, "text/plain");
	int reads, first;

	start(NEVER_NS);
	memset(gw_wr_reserve(&large->body, LARGE), 'x', LARGE);
	(void)close(say(GET("/later")));
	(void)say(GET("/later"));
	reads = say(GET("/later"));
	while (parked < 3)
		(void)gw_loop_turn(loop, 1);
	first = say("");
	for (int i = 0; i < 3 * GW_WEB_CLIENTS_MAX; i++)
		(void)say("GET /");
	ck_assert_uint_eq(hear(first), 0);
	gw_web_answer_parked(web, &parked, large);
	gw_web_reply_free(large);
	expect(GET("/"), " 200 ");
	ck_assert_uint_gt(hear(reads), LARGE);
	for (int i = 0; i < 2 * GW_WEB_CLIENTS_MAX; i++)
		(void)say(GET("/later"));
	expect(GET("/"), " 200 ");
}
END_TEST

START_TEST(a_connection_has_a_deadline)
{
	start(20000000);
	ck_assert_uint_eq(hear(say("")), 0);
}
END_TEST

START_TEST(labels_are_escaped_and_bounds_inclusive)
{
	struct gw_histogram h = {0};
	struct gw_scrape s;
	struct gw_wr w;

	gw_histogram_ns(&h, 1000000);
	gw_histogram_ns(&h, 1000001);
	gw_histogram_ns(&h, NEVER_NS);
	gw_wr_init(&w, GW_METRICS_TEXT_MAX);
	gw_scrape_begin(&s);
	gw_scrape_histogram(&s, GW_M_godwit_pause_seconds, GW_NO_LABELS, &h);
	gw_scrape_u64(&s, GW_M_godwit_host_info, GW_LABELS("a\"\\\nb", NULL, ""), 1);
	gw_scrape_end(&s, &w);
	gw_wr_u8(&w, 0);
	ck_assert(strstr((char *)w.p, "gauge\ngodwit_host_info{host=\"a\\\"\\\\\\nb\",island=\"\"} 1\n# HELP"));
	ck_assert(strstr((char *)w.p, "{le=\"0.001\"} 1\ngodwit_pause_seconds_bucket{le=\"0.002\"} 2\n"));
	ck_assert(strstr((char *)w.p, "{le=\"1000\"} 2\ngodwit_pause_seconds_bucket{le=\"+Inf\"} 3\n"));
	ck_assert(strstr((char *)w.p, "_sum 3600.002000001\ngodwit_pause_seconds_count 3\n"));
	gw_wr_free(&w);
}
END_TEST

static Suite *suite(void)
{
	Suite *s = suite_create("web");
	TCase *server = tcase_create("server"), *text = tcase_create("metrics");

	tcase_add_checked_fixture(server, NULL, stop);
	tcase_add_test(server, it_is_read_only_and_strict);
	tcase_add_test(server, a_name_that_was_pointed_at_loopback_is_refused);
	tcase_add_test(server, idlers_and_deaf_readers_keep_nobody_out);
	tcase_add_test(server, a_connection_has_a_deadline);
	tcase_add_test(text, labels_are_escaped_and_bounds_inclusive);
	suite_add_tcase(s, server);
	suite_add_tcase(s, text);
	return s;
}

UNIT_MAIN(suite)
