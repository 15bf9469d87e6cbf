/* The join socket, which takes strangers. */
#include <netinet/tcp.h>
#include <pthread.h>
#include <sodium.h>
#include <stdatomic.h>
#include <unistd.h>
#include <zmq.h>

#include "curve_client.h"
#include "io/os/threads/thread.h"
#include "io/zmq/join.h"
#include "wire/codec.h"
#include "zmq_net.h"

static struct gw_loop *loop;
/* Who asks, and who answers. */
static struct {
	struct gw_net_config keys;
	struct gw_net *net;
} a, b;

static void setup(void)
{
	ck_assert_int_ge(sodium_init(), 0);
	ck_assert_int_eq(gw_loop_new(&loop, NULL), 0);
	(void)crypto_box_keypair(a.keys.curve_pk, a.keys.curve_sk);
	(void)crypto_box_keypair(b.keys.curve_pk, b.keys.curve_sk);
	a.keys.bulk_threads = b.keys.bulk_threads = 1;
	ck_assert_int_eq(gw_net_new(&a.net, &a.keys, NULL), 0);
	ck_assert_int_eq(gw_net_new(&b.net, &b.keys, NULL), 0);
}

static void teardown(void)
{
	gw_net_free(a.net);
	gw_net_free(b.net);
	gw_loop_free(loop);
}

struct desk {
	struct gw_join *join;
	char at[GW_NET_ENDPOINT_MAX];
	unsigned asked;
	int refuse, is_slow;
	uint8_t curve[GW_NET_KEY];
};

static int on_join(void *ctx, const uint8_t curve[GW_NET_KEY], const struct gw_m_join_request *r, struct gw_arena *arena,
		   struct gw_m_join_reply *reply, struct gw_diag *why)
{
	struct desk *d = ctx;

	d->asked++;
	if (d->is_slow)
		(void)usleep(1100000);
	memcpy(d->curve, curve, GW_NET_KEY);
	if (d->refuse)
		return gw_diag_set(why, GW_EEXPIRED, "the token ended yesterday");
	reply->members.n = 1;
	reply->members.v = gw_arena_array(arena, 1, sizeof *reply->members.v);
	ck_assert_ptr_nonnull(reply->members.v);
	reply->members.v[0].signed_bytes = r->member;
	return 0;
}

static void desk_begin(struct desk *d)
{
	struct gw_join_config config = {.net = b.net, .loop = loop, .bind = "127.0.0.1:*", .seed = 1, .answer = on_join, .ctx = d};

	memset(d, 0, sizeof *d);
	ck_assert_int_eq(gw_join_new(&d->join, &config, NULL), 0);
	ck_assert_int_eq(gw_join_bound(d->join, d->at), 0);
}

struct newcomer {
	struct gw_token token;
	struct gw_m_join_request request;
	struct gw_m_join_reply reply;
	struct gw_arena arena;
	uint8_t *frame;
	struct gw_diag why;
	int err, timeout_ms;
	atomic_int done;
	pthread_t thread;
};

static void *ask_to_join(void *arg)
{
	struct newcomer *n = arg;

	n->err = gw_join_request(&n->token, 0, NULL, &a.keys, &n->request, n->timeout_ms, &n->arena, &n->frame, &n->reply, &n->why);
	atomic_store(&n->done, 1);
	return NULL;
}

static void newcomer_asks(struct newcomer *n, const struct desk *d, const char *first)
{
	static const uint8_t record[] = "a member record";

	memset(n, 0, sizeof *n);
	gw_arena_init(&n->arena, 1 << 20);
	n->request.member = (struct gw_bytes){record, sizeof record};
	n->request.root_version = 3;
	n->timeout_ms = d->is_slow ? 15000 : 1500;
	if (first) {
		(void)strcpy(n->token.bootstraps[n->token.bootstrap_count].address, first);
		memcpy(n->token.bootstraps[n->token.bootstrap_count++].curve, b.keys.curve_pk, GW_NET_KEY);
	}
	ck_assert_uint_le(strlen(d->at), GW_ADDRESS_MAX);
	(void)strcpy(n->token.bootstraps[n->token.bootstrap_count].address, d->at);
	memcpy(n->token.bootstraps[n->token.bootstrap_count++].curve, b.keys.curve_pk, GW_NET_KEY);
	ck_assert_int_eq(gw_thread_start(&n->thread, "newcomer", ask_to_join, n), 0);
	TURN_UNTIL(loop, atomic_load(&n->done));
	ck_assert_int_eq(pthread_join(n->thread, NULL), 0);
}

static void newcomer_ends(struct newcomer *n)
{
	free(n->frame);
	gw_arena_reset(&n->arena);
}

START_TEST(a_newcomer_asks_once_and_is_answered)
{
	struct desk d;
	struct newcomer n;

	desk_begin(&d);
	newcomer_asks(&n, &d, NULL);
	ck_assert_msg(n.err == 0, "%s", n.why.text);
	ck_assert_uint_eq(n.reply.members.n, 1);
	ck_assert_str_eq((const char *)n.reply.members.v[0].signed_bytes.p, "a member record");
	ck_assert_mem_eq(d.curve, a.keys.curve_pk, GW_NET_KEY);
	newcomer_ends(&n);
	/* No, and why. */
	d.refuse = 1;
	newcomer_asks(&n, &d, NULL);
	ck_assert_int_eq(n.err, GW_EEXPIRED);
	ck_assert(strstr(n.why.text, "yesterday"));
	ck_assert_ptr_null(n.frame);
	newcomer_ends(&n);
	/* The first bootstrap is down: the next one is asked. */
	d.refuse = 0;
	newcomer_asks(&n, &d, "127.0.0.1:1");
	ck_assert_msg(n.err == 0, "%s", n.why.text);
	newcomer_ends(&n);
	ck_assert_uint_eq(d.asked, 3);
	gw_join_free(d.join);
}
END_TEST

START_TEST(a_crowd_from_one_address_waits_its_turn)
{
	struct desk d;
	struct newcomer n;

	desk_begin(&d);
	for (int i = 0; i <= GW_NET_JOIN_PER_ADDRESS; i++) {
		newcomer_asks(&n, &d, NULL);
		ck_assert_msg(n.err == 0, "newcomer %d: %s", i, n.why.text);
		newcomer_ends(&n);
	}
	gw_join_free(d.join);
}
END_TEST

START_TEST(a_reply_that_has_waited_for_the_disk_still_leaves)
{
	struct desk d;
	struct newcomer n;

	desk_begin(&d);
	d.is_slow = 1;
	newcomer_asks(&n, &d, NULL);
	ck_assert_msg(n.err == 0, "%s", n.why.text);
	newcomer_ends(&n);
	gw_join_free(d.join);
}
END_TEST

START_TEST(nobody_answers)
{
	struct desk d = {.at = "127.0.0.1:1"};
	struct newcomer n;

	newcomer_asks(&n, &d, NULL);
	ck_assert_int_eq(n.err, GW_EUNREACH);
	ck_assert(strstr(n.why.text, "127.0.0.1:1"));
	newcomer_ends(&n);
}
END_TEST

/* A DEALER to the join socket that the test speaks through. */
static void *join_rogue(const struct desk *d)
{
	char endpoint[GW_NET_ENDPOINT_MAX];
	const int ms = 2000;
	void *s;

	ck_assert_int_eq(gw_net_socket(a.net, GW_NET_JOIN_OUT, b.keys.curve_pk, &s, NULL), 0);
	ck_assert_int_eq(zmq_setsockopt(s, ZMQ_SNDTIMEO, &ms, sizeof ms), 0);
	ck_assert_int_eq(gw_net_endpoint(endpoint, d->at), 0);
	ck_assert_int_eq(zmq_connect(s, endpoint), 0);
	return s;
}

/* Sends and waits until the connection is dropped. */
static void is_dropped(struct desk *d, const void *p, size_t n, int times)
{
	void *s = join_rogue(d), *monitor;
	char address[GW_NET_ENDPOINT_MAX];
	uint16_t event;
	uint32_t value;

	ck_assert_int_eq(gw_net_monitor(gw_net_context(a.net, GW_NET_JOIN_OUT), s, ZMQ_EVENT_DISCONNECTED, &monitor), 0);
	for (int i = 0; i < times; i++)
		ck_assert_int_eq(zmq_send(s, p, n, 0), (int)n);
	TURN_UNTIL(loop, gw_net_monitor_next(monitor, &event, &value, address));
	gw_net_monitor_close(s, monitor);
	(void)zmq_close(s);
}

START_TEST(the_join_socket_takes_one_small_request_and_no_more)
{
	static uint8_t big[16 * 1024];
	struct gw_msg m = {.type = GW_MSG_join_request};
	struct gw_wr w;
	struct desk d;

	desk_begin(&d);
	is_dropped(&d, big, GW_JOIN_REQUEST_MAX + 1, 1);
	is_dropped(&d, big, sizeof big, 1);
	is_dropped(&d, "nonsense", 8, 1);
	ck_assert_uint_eq(d.asked, 0);
	gw_wr_init(&w, GW_JOIN_REQUEST_MAX);
	ck_assert_int_eq(gw_msg_encode(&m, &w), 0);
	is_dropped(&d, w.p, w.n, 2);
	ck_assert_uint_eq(d.asked, 1);
	/* After its answer it is closed, though it stays quiet. */
	is_dropped(&d, w.p, w.n, 1);
	ck_assert_uint_eq(d.asked, 2);
	gw_wr_free(&w);
	gw_join_free(d.join);
}
END_TEST

static int count_closed(const int *fd, size_t n)
{
	int closed = 0;

	for (size_t i = 0; i < n; i++)
		closed += is_closed(fd[i]);
	return closed;
}

START_TEST(strangers_are_few_at_a_time)
{
	struct gw_net_counts counts;
	struct desk d;
	void *s[GW_NET_JOIN_PER_ADDRESS + 5];
	int fd[GW_JOIN_CONNECTIONS_MAX + 6], closed = 0;

	desk_begin(&d);
	/* Handshakes from one address. */
	for (size_t i = 0; i < sizeof s / sizeof s[0]; i++)
		s[i] = join_rogue(&d);
	TURN_UNTIL(loop, (gw_net_counts(b.net, &counts), counts.admitted + counts.limited == sizeof s / sizeof s[0]));
	ck_assert_uint_ge(counts.limited, 3);
	ck_assert_uint_ge(counts.admitted, GW_NET_JOIN_PER_ADDRESS);
	for (size_t i = 0; i < sizeof s / sizeof s[0]; i++)
		(void)zmq_close(s[i]);
	/* Connections that say nothing. */
	for (size_t i = 0; i < sizeof fd / sizeof fd[0]; i++)
		fd[i] = tcp_to(d.at);
	TURN_UNTIL(loop, (closed = count_closed(fd, sizeof fd / sizeof fd[0])) >= 6);
	ck_assert_int_le(closed, 6 + (int)(sizeof s / sizeof s[0]));
	for (size_t i = 0; i < sizeof fd / sizeof fd[0]; i++)
		(void)close(fd[i]);
	gw_join_free(d.join);
}
END_TEST

/* From 127.0.1.host, since each address has a rate of its own. Says whether it was let in. */
static int stranger_begins(struct curve_client *c, const struct desk *d, unsigned host)
{
	struct sockaddr_in in = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(0x7f000100 + host)};
	int fd = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);

	ck_assert(!setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &(int){1}, sizeof(int)));
	ck_assert(!bind(fd, (struct sockaddr *)&in, sizeof in));
	in.sin_port = htons((uint16_t)atoi(strrchr(d->at, ':') + 1));
	in.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
	ck_assert(!connect(fd, (struct sockaddr *)&in, sizeof in));
	return !curve_client_begin(c, fd, b.keys.curve_pk, a.keys.curve_pk, a.keys.curve_sk);
}

static void desk_still_answers_and_ends(struct desk *d)
{
	struct newcomer n;

	newcomer_asks(&n, d, NULL);
	ck_assert_msg(n.err == 0, "%s", n.why.text);
	newcomer_ends(&n);
	gw_join_free(d->join);
}

START_TEST(a_strangers_pings_and_reset_do_no_harm)
{
	enum { COMMAND = 2 };
	struct curve_client c;
	struct desk d;

	desk_begin(&d);
	ck_assert(stranger_begins(&c, &d, 1));
	ck_assert(!setsockopt(c.fd, IPPROTO_TCP, TCP_CORK, &(int){1}, sizeof(int)));
	for (int i = 0; i < 80; i++)
		ck_assert(!curve_client_part(&c, "", 0, 0) && !curve_client_part(&c, "\4PING\0\0", 7, COMMAND));
	ck_assert(!setsockopt(c.fd, IPPROTO_TCP, TCP_CORK, &(int){0}, sizeof(int)));
	reset_unheard(c.fd);
	desk_still_answers_and_ends(&d);
}
END_TEST

/* Whole messages or parts of one, before or after a request. */
START_TEST(who_sends_too_much_is_dropped_while_the_loop_is_busy)
{
	static const uint8_t part[4000];
	struct curve_client c;
	struct gw_wr w;
	struct desk d;

	desk_begin(&d);
	ck_assert(stranger_begins(&c, &d, 1));
	if (_i & 2) {
		gw_wr_init(&w, GW_JOIN_REQUEST_MAX);
		ck_assert(!gw_msg_encode(&(struct gw_msg){.type = GW_MSG_join_request}, &w));
		ck_assert(!curve_client_part(&c, w.p, w.n, 0));
		gw_wr_free(&w);
		TURN_UNTIL(loop, d.asked);
	}
	/* Over before it would be dropped for silence. */
	for (int i = 0; !curve_client_part(&c, part, sizeof part, _i & 1); i++) {
		ck_assert_int_lt(i, 200);
		(void)usleep(20000);
	}
	(void)close(c.fd);
	desk_still_answers_and_ends(&d);
}
END_TEST

START_TEST(few_are_let_in_while_the_loop_is_busy)
{
	struct curve_client c;
	struct desk d;
	int in = 0;

	desk_begin(&d);
	for (unsigned i = 1; i <= GW_NET_JOIN_UNREAD + 4; i++) {
		in += stranger_begins(&c, &d, i);
		(void)close(c.fd);
		(void)usleep(20000); /* within the rate */
	}
	ck_assert_int_eq(in, GW_NET_JOIN_UNREAD);
	desk_still_answers_and_ends(&d);
}
END_TEST

TCase *zmq_join_case(void)
{
	TCase *t = tcase_create("join");

	tcase_add_checked_fixture(t, setup, teardown);
	tcase_set_timeout(t, 30);
	tcase_add_test(t, a_newcomer_asks_once_and_is_answered);
	tcase_add_test(t, a_crowd_from_one_address_waits_its_turn);
	tcase_add_test(t, a_reply_that_has_waited_for_the_disk_still_leaves);
	tcase_add_test(t, nobody_answers);
	tcase_add_test(t, the_join_socket_takes_one_small_request_and_no_more);
	tcase_add_test(t, strangers_are_few_at_a_time);
	tcase_add_test(t, a_strangers_pings_and_reset_do_no_harm);
	tcase_add_loop_test(t, who_sends_too_much_is_dropped_while_the_loop_is_busy, 0, 4);
	tcase_add_test(t, few_are_let_in_while_the_loop_is_busy);
	return t;
}
