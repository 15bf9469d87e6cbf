/* A host dials a server made by hand, which follows the handover of proto/LANES.md up to some step and then does
 * something else. */
#include <netinet/tcp.h>
#include <stdatomic.h>
#include <unistd.h>

#include "base/num.h"
#include "curve_server.h"
#include "io/zmq/cipher.h"
#include "zmq_host.h"

enum { BLOCK = 128 << 10, FRAME_MAX = BLOCK + 4096, LONG_ADDS = CS_ADDS + 7, PATIENCE_S = 60 };

static const uint8_t farewell[] = {0x02, 0x7f, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff};
static struct gw_loop *loop;
static struct host a, b; /* b lends its key and its control port */
static int listener, descriptors_before;
static struct curve_server first, lane;
static struct gw_cipher forth, back;

/* --- a clock that can be set ahead (ld --wrap) --- */

static atomic_uint skipped_s;

uint64_t __real_gw_clock_mono_ns(void);
uint64_t __wrap_gw_clock_mono_ns(void);

uint64_t __wrap_gw_clock_mono_ns(void)
{
	return __real_gw_clock_mono_ns() + skipped_s * 1000000000ull;
}

/* --- the server, while it is honest --- */

static void listen_at(char at[GW_NET_ENDPOINT_MAX])
{
	struct sockaddr_in in = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
	socklen_t n = sizeof in;

	listener = socket(AF_INET, SOCK_STREAM | SOCK_NONBLOCK, 0);
	ck_assert(!setsockopt(listener, IPPROTO_TCP, TCP_NODELAY, &(int){1}, sizeof(int)));
	ck_assert(!bind(listener, (struct sockaddr *)&in, n) && !listen(listener, 8));
	ck_assert(!getsockname(listener, (struct sockaddr *)&in, &n));
	(void)snprintf(at, GW_NET_ENDPOINT_MAX, "127.0.0.1:%d", ntohs(in.sin_port));
}

static void take_call(struct curve_server *s)
{
	*s = (struct curve_server){0};
	TURN_UNTIL(loop, (s->fd = accept(listener, NULL, NULL)) >= 0);
}

/* Valid until the next call. */
static uint8_t *receive(const struct curve_server *s, size_t n)
{
	static uint8_t bytes[FRAME_MAX];
	ssize_t got;

	for (size_t at = 0; at < n; at += (size_t)got)
		TURN_UNTIL(loop, (got = recv(s->fd, bytes + at, n - at, MSG_DONTWAIT)) > 0);
	return bytes;
}

static void say(struct curve_server *s, const char *text)
{
	uint8_t frame[CS_FRAME_MAX];

	ck_assert(!cc_send(s->fd, frame, curve_server_frame(s, frame, text, 0)));
}

static size_t make_record(struct gw_cipher c, uint8_t *record, const char *text)
{
	memcpy(record + GW_CIPHER_HEAD, text, strlen(text));
	gw_cipher_encrypt(&c, record, record + GW_CIPHER_HEAD, strlen(text));
	return GW_CIPHER_HEAD + strlen(text);
}

static void say_record(const char *text)
{
	uint8_t record[64];

	ck_assert(!cc_send(lane.fd, record, make_record(back, record, text)));
	back.number++;
}

static void hear_record(const char *text)
{
	uint8_t record[64];
	size_t n = make_record(forth, record, text);

	ck_assert(!memcmp(receive(&lane, n), record, n));
	forth.number++;
}

static void hear_greeting(void)
{
	uint8_t greeting[1 + GW_CIPHER_SECRET];

	curve_server_open(&lane, receive(&lane, CS_ADDS + sizeof greeting), greeting, sizeof greeting);
	ck_assert_uint_eq(greeting[0], 1);
	ck_assert_mem_ne(greeting + 1, back.secret, GW_CIPHER_SECRET); /* else keys would be used twice */
	back = (struct gw_cipher){0};
	memcpy(back.secret, greeting + 1, GW_CIPHER_SECRET);
	forth = back;
	forth.forth = 1;
}

/* This and nothing else has reached the host's owner since the last call. */
static void is_delivered(const char *text)
{
	TURN_UNTIL(loop, a.frames);
	ck_assert(a.frames == 1 && a.n == strlen(text) && !memcmp(a.last, text, a.n));
	a.frames = 0;
}

enum step { CALLED, SHAKEN, GREETED, ANSWERED, LET_GO, UP, STEPS };

static void hand_over_until(enum step last)
{
	take_call(&lane);
	if (last >= SHAKEN)
		curve_server_shake(&lane, b.keys.curve_sk);
	if (last >= GREETED)
		hear_greeting();
	if (last >= ANSWERED) {
		say(&lane, "");
		ck_assert(!memcmp(receive(&lane, sizeof farewell), farewell, sizeof farewell));
	}
	if (last >= LET_GO) {
		ck_assert(!cc_send(lane.fd, farewell, sizeof farewell));
		hear_record("");
	}
	if (last >= UP) {
		say_record("");
		say_record("back");
		is_delivered("back");
		ck_assert(!send_to(&a, &b, GW_CHANNEL_BULK, "forth"));
		hear_record("forth");
	}
}

static void lane_0_carries(void)
{
	say(&first, "back");
	is_delivered("back");
	ck_assert(!send_to(&a, &b, GW_CHANNEL_BULK, "forth"));
	(void)receive(&first, CS_ADDS + strlen("forth"));
}

/* Up to where the host wants a direct lane. */
static void open_lane_0(int offers)
{
	static const uint8_t block[BLOCK];

	take_call(&first);
	curve_server_shake(&first, b.keys.curve_sk);
	(void)receive(&first, CS_ADDS);
	while (offers--)
		say(&first, "");
	lane_0_carries();
	for (int i = 0; i < GW_PEERS_DIRECT_BYTES / BLOCK; i++) {
		int err;

		/* libzmq tells a sender only later that its queue has room again. */
		TURN_UNTIL(loop, (err = gw_peers_send(a.peers, b.keys.curve_pk, GW_CHANNEL_BULK, block, BLOCK)) != GW_EAGAIN);
		ck_assert_int_eq(err, 0);
		(void)receive(&first, LONG_ADDS + BLOCK);
	}
}

static void setup(void)
{
	ck_assert_int_eq(gw_loop_new(&loop, NULL), 0);
	host_begin_with(&a, loop, 0, 1);
	host_begin(&b, loop, 1);
	ck_assert_int_eq(gw_net_admit(b.net, a.keys.curve_pk), 0);
	listen_at(b.at[GW_CHANNEL_BULK]);
	descriptors_before = descriptors();
	link_to(&a, &b);
	TURN_UNTIL(loop, a.ups && b.ups);
}

static void teardown(void)
{
	ck_assert_uint_eq(a.downs + a.frames, 0);
	gw_peers_disconnect(a.peers, b.keys.curve_pk);
	ck_assert(!close(first.fd) && !close(lane.fd));
	TURN_UNTIL(loop, descriptors() <= descriptors_before);
	(void)close(listener);
	host_end(&a);
	host_end(&b);
	gw_loop_free(loop);
}

/* --- and when it is not --- */

enum lie {
	SILENCE,
	GARBAGE,
	PLAIN_TEXT,
	ANSWER_TWICE,
	ANSWER_REPLAYED,
	ANSWER_CUT,
	ANSWER_NOT_EMPTY,
	ANSWER_IN_PARTS,
	FAREWELL,
	FAREWELL_CUT,
	RECORD_REFLECTED,
	RECORD_SKIPPED,
	RECORD_OF_ANOTHER_LANE,
	RECORD_TOO_LONG,
	RECORD_CUT,
	LIES
};

static size_t false_record(enum lie lie, uint8_t *p)
{
	struct gw_cipher c = back;
	size_t n;

	c.forth = lie == RECORD_REFLECTED;
	c.number += lie == RECORD_SKIPPED;
	c.secret[0] ^= lie == RECORD_OF_ANOTHER_LANE;
	n = make_record(c, p, lie == RECORD_REFLECTED && !c.number ? "" : "false");
	if (lie == RECORD_TOO_LONG)
		gw_put_le32(p, FRAME_MAX + 1);
	return n - (lie == RECORD_CUT);
}

static size_t false_answer(enum lie lie, uint8_t *p)
{
	size_t n =
		curve_server_frame(&lane, p, lie == ANSWER_NOT_EMPTY ? "no" : "", lie == ANSWER_IN_PARTS ? CS_MORE : 0);

	if (lie == ANSWER_CUT || lie == ANSWER_NOT_EMPTY)
		return n - (lie == ANSWER_CUT);
	lane.nonce -= lie == ANSWER_REPLAYED;
	return n + curve_server_frame(&lane, p + n, "", 0);
}

static void tell(enum lie lie)
{
	uint8_t p[2 * CS_FRAME_MAX] = "\0\x18"
				      "a frame that has no box.";
	size_t n = 0;

	if (lie >= RECORD_REFLECTED)
		n = false_record(lie, p);
	else if (lie >= FAREWELL)
		memcpy(p, farewell, n = sizeof farewell - (lie == FAREWELL_CUT));
	else if (lie >= ANSWER_TWICE)
		n = false_answer(lie, p);
	else if (lie == PLAIN_TEXT)
		n = 2u + p[1];
	else if (lie == GARBAGE)
		memset(p, 0x5a, n = sizeof p);
	ck_assert(!cc_send(lane.fd, p, n));
}

static int is_under_curve(enum step step)
{
	return step >= SHAKEN && step <= ANSWERED;
}

/* Whether the host cannot tell it from a slow server. */
static int looks_slow(enum step step, enum lie lie)
{
	if (lie == SILENCE || lie == FAREWELL_CUT)
		return step != CALLED || lie == SILENCE;
	if (step >= LET_GO)
		return lie == FAREWELL || lie == RECORD_CUT;
	if (step == ANSWERED && (lie == FAREWELL || lie == GARBAGE))
		return 1; /* any frame that is too long makes libzmq let go */
	return is_under_curve(step) && lie >= ANSWER_TWICE && lie <= ANSWER_IN_PARTS && lie != ANSWER_REPLAYED;
}

static void next_try_succeeds(void)
{
	skipped_s++;
	hand_over_until(UP);
}

START_TEST(a_lie_costs_the_lane_and_nothing_else)
{
	enum step step = (enum step)(_i / LIES);
	enum lie lie = (enum lie)(_i % LIES);

	open_lane_0(2);
	hand_over_until(step);
	tell(lie);
	if (looks_slow(step, lie) && step == UP) {
		ck_assert(!shutdown(lane.fd, SHUT_WR)); /* a lane may rest for any time */
	} else if (looks_slow(step, lie)) {
		turn_for(loop, 20);
		lane_0_carries();
		skipped_s += PATIENCE_S + 1;
	}
	TURN_UNTIL(loop, is_closed(lane.fd));
	(void)close(lane.fd);
	lane_0_carries();
	ck_assert_uint_eq(a.losses, step == UP);
	ck_assert_uint_eq(a.bads, 0);
	next_try_succeeds();
}
END_TEST

START_TEST(a_lane_that_is_closed_or_reset_is_tried_again)
{
	const struct linger reset = {.l_onoff = _i % 2};

	open_lane_0(2);
	hand_over_until((enum step)(_i / 2));
	ck_assert(!setsockopt(lane.fd, SOL_SOCKET, SO_LINGER, &reset, sizeof reset) && !close(lane.fd));
	turn_for(loop, 20);
	next_try_succeeds();
	ck_assert_uint_eq(a.bads, 0);
}
END_TEST

START_TEST(a_handover_ends_with_lane_0)
{
	open_lane_0(2);
	hand_over_until((enum step)_i);
	ck_assert(!cc_send(first.fd, farewell, sizeof farewell));
	TURN_UNTIL(loop, is_closed(lane.fd));
	ck_assert(!close(first.fd) && !close(lane.fd));
	skipped_s++;
	open_lane_0(2);
	hand_over_until(UP);
}
END_TEST

START_TEST(of_a_greater_offer_what_is_known_is_taken)
{
	open_lane_0(100);
	hand_over_until(UP);
}
END_TEST

static Suite *suite(void)
{
	Suite *s;
	TCase *t;

	if (!gw_cipher_possible()) {
		puts("SKIP: libsodium has no AES-GCM on this processor, so all lanes keep CURVE");
		exit(77);
	}
	s = suite_create("dialler");
	t = tcase_create("all");
	tcase_set_timeout(t, 30);
	tcase_add_checked_fixture(t, setup, teardown);
	tcase_add_loop_test(t, a_lie_costs_the_lane_and_nothing_else, 0, STEPS * LIES);
	tcase_add_loop_test(t, a_lane_that_is_closed_or_reset_is_tried_again, 0, STEPS * 2);
	tcase_add_loop_test(t, a_handover_ends_with_lane_0, 0, STEPS);
	tcase_add_test(t, of_a_greater_offer_what_is_known_is_taken);
	suite_add_tcase(s, t);
	return s;
}

UNIT_MAIN(suite)
