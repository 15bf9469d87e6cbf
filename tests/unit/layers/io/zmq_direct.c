/* Direct lanes: between two hosts, and against one made by hand that follows proto/LANES.md until it does not. */
#include <errno.h>
#include <sys/resource.h>
#include <unistd.h>

#include "base/hex.h"
#include "base/num.h"
#include "curve_client.h"
#include "io/zmq/lane.h"
#include "io/zmq/lane_count.h"
#include "zmq_host.h"

enum { BLOCK = 128 << 10, FRAME_MAX = BLOCK + 4096, EMPTY_MESSAGE = 2 + 33 };

static const uint8_t farewell[] = {0x02, 0x7f, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff};
static uint8_t block[FRAME_MAX];
static struct gw_loop *loop;
static struct host a, b; /* a cannot be dialled */

static void begin(unsigned threads_a, unsigned threads_b)
{
	ck_assert_int_eq(gw_loop_new(&loop, NULL), 0);
	host_begin_with(&a, loop, 0, threads_a);
	host_begin_with(&b, loop, 1, threads_b);
	ck_assert_int_eq(gw_net_admit(b.net, a.keys.curve_pk), 0);
	randombytes_buf(block, sizeof block);
}

static void end(void)
{
	host_end(&a);
	host_end(&b);
	gw_loop_free(loop);
}

static struct gw_peers_counts counts(struct host *h)
{
	struct gw_peers_counts n;

	gw_peers_counts(h->peers, &n);
	return n;
}

static int give(struct host *from, const struct host *to, size_t n)
{
	return gw_peers_send(from->peers, to->keys.curve_pk, GW_CHANNEL_BULK, block, n);
}

static void pass(struct host *from, struct host *to, size_t n)
{
	unsigned frames = to->frames;

	TURN_UNTIL(loop, !give(from, to, n));
	TURN_UNTIL(loop, to->frames == frames + 1);
	ck_assert_uint_eq(to->n, n);
	ck_assert_mem_eq(to->last, block, gw_min_u64(n, sizeof to->last));
}

static void go_direct(struct host *from, struct host *to)
{
	uint64_t before = counts(to).direct_bytes_in;

	link_to(&a, &b);
	TURN_UNTIL(loop, linked(&a, &b) && linked(&b, &a));
	TURN_UNTIL(loop, (pass(from, to, BLOCK), counts(to).direct_bytes_in > before));
}

/* --- two hosts --- */

START_TEST(a_link_that_carries_much_goes_direct)
{
	struct host *from = _i ? &a : &b, *to = _i ? &b : &a;
	uint64_t before;

	begin(2, 2);
	go_direct(from, to);
	ck_assert_uint_gt(counts(to).bytes_in[GW_CHANNEL_BULK], GW_PEERS_DIRECT_BYTES);
	before = counts(to).direct_bytes_in;
	pass(from, to, FRAME_MAX);
	pass(from, to, 1);
	pass(to, from, 7);
	ck_assert_uint_eq(counts(to).direct_bytes_in - before, FRAME_MAX + 1);
	ck_assert_uint_eq(counts(from).direct_bytes_in, 7);
	ck_assert_uint_eq(a.downs + b.downs + a.losses + b.losses + counts(&a).kicked + counts(&b).kicked, 0);
	end();
}
END_TEST

START_TEST(where_one_side_cannot_curve_carries_on)
{
	begin(_i ? 2 : 0, _i ? 0 : 2);
	link_to(&a, &b);
	for (int i = 0; i < 4 * GW_PEERS_DIRECT_BYTES / BLOCK; i++)
		pass(&a, &b, BLOCK);
	turn_for(loop, 100);
	ck_assert_uint_eq(counts(&b).inbound, 2);
	ck_assert_uint_eq(counts(&b).direct_bytes_in + counts(&b).kicked, 0);
	end();
}
END_TEST

static unsigned fill(struct host *from, const struct host *to)
{
	unsigned n = 0;

	while (n < GW_OUTBOX_MAX && !give(from, to, BLOCK))
		n++;
	return n;
}

START_TEST(all_lanes_carry_both_ways_and_lose_nothing)
{
	unsigned to_a = 0, to_b;

	begin(2, 2);
	go_direct(&a, &b);
	to_b = b.frames;
	gw_peers_allow_lanes(a.peers, b.keys.curve_pk, GW_PEERS_LANES_MAX);
	for (int i = 0; i < 8; i++)
		TURN_UNTIL(loop, (to_b += fill(&a, &b), to_a += fill(&b, &a), counts(&b).inbound == 2 + GW_PEERS_LANES_MAX));
	TURN_UNTIL(loop, a.frames == to_a && b.frames == to_b);
	ck_assert_uint_eq(counts(&a).kicked + counts(&b).kicked, 0);
	end();
}
END_TEST

START_TEST(lanes_that_end_at_full_speed_leave_nothing)
{
	int before;

	begin(2, 2);
	before = descriptors();
	for (int i = 0; i < 5; i++) {
		go_direct(&a, &b);
		ck_assert(fill(&a, &b) && fill(&b, &a));
		gw_peers_disconnect(a.peers, b.keys.curve_pk);
		TURN_UNTIL(loop, !counts(&b).inbound && descriptors() <= before);
	}
	go_direct(&a, &b);
	ck_assert(fill(&a, &b) && fill(&b, &a));
	end();
}
END_TEST

START_TEST(when_the_lanes_are_gone_curve_carries_on)
{
	struct host *from = _i ? &a : &b, *to = _i ? &b : &a;

	begin(2, 2);
	go_direct(from, to);
	gw_peers_stop(from->peers);
	TURN_UNTIL(loop, to->losses == 1);
	pass(&a, &b, BLOCK);
	pass(&b, &a, BLOCK);
	ck_assert_uint_eq(a.downs + b.downs, 0);
	end();
}
END_TEST

static int connections_with_blocks(void)
{
	uint64_t bytes;
	int n = 0;

	for (int fd = 0; fd < 1024; fd++)
		n += !gw_tcp_consumed(fd, &bytes) && bytes > BLOCK;
	return n;
}

START_TEST(lanes_across_a_border_open_before_any_block)
{
	begin(2, 2);
	link_to(&a, &b);
	gw_peers_allow_lanes(a.peers, b.keys.curve_pk, 0);
	TURN_UNTIL(loop, counts(&b).inbound == 2 + 4 && counts(&b).frames_in[GW_CHANNEL_BULK] == 1 + 4);
	ck_assert_uint_eq(counts(&b).bytes_in[GW_CHANNEL_BULK], 0);
	for (int i = 0; i < 4; i++)
		pass(&b, &a, BLOCK);
	ck_assert_uint_eq(counts(&a).direct_bytes_in, 4 * BLOCK);
	ck_assert_int_eq(connections_with_blocks(), 1); /* The path may be slow. */
	TURN_UNTIL(loop, (fill(&b, &a), connections_with_blocks() == 4));
	end();
}
END_TEST

/* Sends until the queues have stayed full for a while. */
static unsigned fill_up(struct host *from, const struct host *to)
{
	unsigned sent = 0, more;

	while ((more = fill(from, to))) {
		sent += more;
		ck_assert_uint_lt(sent, GW_OUTBOX_MAX + (64 << 20) / BLOCK); /* the kernel has the rest */
		turn_for(loop, 30);
	}
	return sent;
}

START_TEST(a_receiver_that_falls_behind_stops_reading)
{
	pthread_mutex_t disk = PTHREAD_MUTEX_INITIALIZER;
	struct host *from = _i % 2 ? &a : &b, *to = _i % 2 ? &b : &a;
	const unsigned is_direct = _i >= 2;
	unsigned frames, intakes, sent;

	begin(is_direct, is_direct);
	link_to(&a, &b);
	TURN_UNTIL(loop, linked(&a, &b) && linked(&b, &a));
	if (is_direct) {
		go_direct(from, to);
		ck_assert(!pthread_mutex_lock(&disk));
		to->intake_lock = &disk;
	} else {
		gw_peers_pause(to->peers, 1);
	}
	frames = to->frames;
	intakes = to->intakes;
	sent = fill_up(from, to);
	ck_assert_uint_eq(to->frames, frames);
	ck_assert(!send_to(from, to, GW_CHANNEL_CONTROL, "control goes on"));
	TURN_UNTIL(loop, to->frames == frames + 1);
	if (is_direct)
		ck_assert(!pthread_mutex_unlock(&disk));
	else
		gw_peers_pause(to->peers, 0);
	TURN_UNTIL(loop, to->frames == frames + 1 + sent);
	ck_assert_uint_eq(to->intakes - intakes, is_direct ? sent : 0);
	ck_assert_uint_eq(a.bads + b.bads + a.losses + b.losses, 0);
	end();
}
END_TEST

static unsigned parcels_failed;

static int fail_to_fill(struct gw_parcel *parcel, uint8_t **frame, size_t *n)
{
	(void)parcel;
	(void)frame;
	(void)n;
	return GW_EDIGEST;
}

static void parcel_failed(struct gw_parcel *parcel, int err)
{
	(void)parcel;
	ck_assert_int_eq(err, GW_EDIGEST);
	parcels_failed++;
}

START_TEST(a_parcel_that_cannot_be_read_leaves_the_lane_working)
{
	struct gw_parcel parcel = {.fill = fail_to_fill, .done = parcel_failed};

	begin(1, 1);
	ck_assert_int_eq(gw_peers_post(b.peers, a.keys.curve_pk, &parcel), GW_EUNREACH);
	go_direct(&b, &a);
	parcels_failed = 0;
	ck_assert_int_eq(gw_peers_post(b.peers, a.keys.curve_pk, &parcel), 0);
	TURN_UNTIL(loop, parcels_failed == 1);
	pass(&b, &a, BLOCK);
	ck_assert_uint_eq(a.losses + b.losses, 0);
	end();
}
END_TEST

/* --- the number of lanes --- */

/* Each row is a path, the window that one lane reaches on it, and where the rule must settle, starting from 4 lanes. */
static const struct {
	unsigned mbit, round_trip_ms, window_kb, has_loss, least, most, restarts_slowly;
} paths[] = {
	{100, 150, 2000, 1, 4, 4, 0},    /* It is full already. Its losses come from the queue. */
	{1000, 150, 2000, 0, 10, 20, 0}, /* Default buffers are the limit. */
	{2500, 250, 2000, 0, 40, 64, 0},
	{400, 250, 2000, 0, 64, 64, 1}, /* Fewer lanes would fill it too, but only after a long slow start. */
	{20, 150, 2000, 1, 4, 4, 1},
	{1000, 70, 177, 1, 50, 64, 1}, /* Reno with 0.01 % of the packets lost */
	{1000, 70, 2000, 1, 5, 9, 0},  /* BBR on the same path */
	{100, 70, 177, 1, 5, 8, 1},
	{25000, 0, 450, 0, 7, 16, 1}, /* Within a region, one thread's rate is the limit: 450 kB in each millisecond. */
};

START_TEST(the_lanes_grow_until_the_path_is_full)
{
	const uint64_t capacity = paths[_i].mbit * 125000ull, round_trip_ns = paths[_i].round_trip_ms * 1000000ull;
	const uint64_t lane_rate = paths[_i].window_kb * 1000000ull / gw_max_u64(paths[_i].round_trip_ms, 1);
	struct gw_lane_sample s = {.lanes = 4, .min_round_trip_ns = round_trip_ns, .has_loss = (int)paths[_i].has_loss};

	s.restarts_slowly = (int)paths[_i].restarts_slowly;
	for (int second = 0; second < 20; second++) {
		s.bytes_per_s = gw_min_u64(capacity, s.lanes * lane_rate);
		s.round_trip_ns = s.bytes_per_s == capacity ? round_trip_ns * 3 / 2 : round_trip_ns;
		ck_assert(second < 5 || s.bytes_per_s == capacity);
		s.lanes = (unsigned)gw_min_u64(gw_max_u64(s.lanes, gw_lanes_needed(&s)), GW_PEERS_LANES_MAX);
	}
	ck_assert_uint_ge(s.lanes, paths[_i].least);
	ck_assert_uint_le(s.lanes, paths[_i].most);
}
END_TEST

/* --- by hand, with a's key --- */

static struct curve_client first, lane;
static struct gw_cipher forth, back;

static void receive(int fd, uint8_t *p, size_t n)
{
	for (ssize_t got; n; p += got, n -= (size_t)got)
		TURN_UNTIL(loop, (got = recv(fd, p, n, MSG_DONTWAIT)) > 0);
}

/* Leaves nothing unread: so many empty messages answer. */
static void greet(struct curve_client *c, const uint8_t *greeting, size_t n, size_t answers)
{
	uint8_t got[256];

	ck_assert(!curve_client_begin(c, tcp_to(b.at[1]), b.keys.curve_pk, a.keys.curve_pk, a.keys.curve_sk));
	ck_assert(!curve_client_part(c, greeting, n, 0));
	receive(c->fd, got, answers * EMPTY_MESSAGE);
}

static void greet_direct(uint8_t number)
{
	uint8_t greeting[1 + GW_CIPHER_SECRET] = {number};

	forth = (struct gw_cipher){.forth = 1};
	back = (struct gw_cipher){.forth = 0};
	greet(&lane, greeting, sizeof greeting, 1);
}

static size_t make_record(struct gw_cipher *c, uint8_t *record, const char *text)
{
	memcpy(record + GW_CIPHER_HEAD, text, strlen(text));
	gw_cipher_encrypt(c, record, record + GW_CIPHER_HEAD, strlen(text));
	return GW_CIPHER_HEAD + strlen(text);
}

static void say(const char *text)
{
	uint8_t record[64];

	ck_assert(!cc_send(lane.fd, record, make_record(&forth, record, text)));
}

static size_t hear(uint8_t *p)
{
	uint8_t head[GW_CIPHER_HEAD];

	receive(lane.fd, head, sizeof head);
	receive(lane.fd, p, gw_cipher_bytes(head));
	ck_assert_int_eq(gw_cipher_decrypt(&back, head, p), 0);
	return gw_cipher_bytes(head);
}

static void open_lane(uint8_t number)
{
	uint8_t got[sizeof farewell];

	greet_direct(number);
	ck_assert(!cc_send(lane.fd, farewell, sizeof farewell));
	receive(lane.fd, got, sizeof got);
	ck_assert_mem_eq(got, farewell, sizeof got);
	say("");
	ck_assert_uint_eq(hear(got), 0);
}

static void hand_over(void)
{
	begin(0, 2);
	greet(&first, block, 0, 2);
	open_lane(1);
}

START_TEST(the_worked_bytes_are_made)
{
	struct gw_cipher c = {.forth = 1, .number = 1};
	uint8_t record[64];
	char text[129];

	for (uint8_t i = 0; i < sizeof c.secret; i++)
		c.secret[i] = i;
	(void)gw_hex(text, record, make_record(&c, record, "godwit"));
	ck_assert_str_eq(text, "06000000635b4973fa3469f818c2c59cb7bfa87f402fed66a0c1");
}
END_TEST

START_TEST(a_record_may_come_byte_by_byte)
{
	uint8_t record[64];
	size_t n;

	hand_over();
	n = make_record(&forth, record, "a frame that is longer than a head");
	for (size_t i = 0; i < n; i++) {
		turn_for(loop, 1);
		ck_assert_uint_eq(b.frames, 0);
		ck_assert(!cc_send(lane.fd, record + i, 1));
	}
	TURN_UNTIL(loop, b.frames == 1);
	say("x");
	TURN_UNTIL(loop, b.frames == 2 && b.last[0] == 'x');
	end();
}
END_TEST

enum harm { BYTES, TAG, SHORTER, TOO_LONG, REPEATED, SKIPPED, REFLECTED, CUT, HARMS };

START_TEST(who_tampers_ends_the_lane_and_nobody_is_blamed)
{
	uint8_t record[64];
	size_t n;

	hand_over();
	say("right");
	forth.number = _i == REPEATED ? 1 : _i == SKIPPED ? 3 : 2;
	forth.forth = _i != REFLECTED;
	n = make_record(&forth, record, "right");
	record[n - 1] ^= _i == BYTES;
	record[4] ^= _i == TAG;
	if (_i == SHORTER || _i == TOO_LONG)
		gw_put_le32(record, _i == SHORTER ? 4 : FRAME_MAX + 1);
	ck_assert(!cc_send(lane.fd, record, n - (_i == CUT)));
	if (_i == CUT)
		ck_assert(!shutdown(lane.fd, SHUT_WR));
	TURN_UNTIL(loop, is_closed(lane.fd));
	ck_assert_uint_eq(b.frames, 1);
	ck_assert_uint_eq(b.bads, 0);
	ck_assert_uint_eq(b.losses, 1);
	ck_assert_uint_eq(counts(&b).kicked, _i != CUT);
	ck_assert(!curve_client_part(&first, "on", 2, 0));
	TURN_UNTIL(loop, b.frames == 2);
	end();
}
END_TEST

START_TEST(who_does_not_read_is_kept_a_queue_and_no_more)
{
	static uint8_t got[FRAME_MAX];
	unsigned sent;

	hand_over();
	sent = fill_up(&b, &a);
	while (sent--)
		ck_assert(hear(got) == BLOCK && !memcmp(got, block, BLOCK));
	end();
}
END_TEST

START_TEST(who_is_expelled_is_not_heard_by_its_lane)
{
	hand_over();
	gw_net_expel(b.net, a.keys.curve_pk);
	say("still here");
	TURN_UNTIL(loop, is_closed(lane.fd) && is_closed(first.fd));
	ck_assert_uint_eq(b.frames, 0);
	ck_assert_int_eq(give(&b, &a, BLOCK), GW_EUNREACH);
	end();
}
END_TEST

/* Neither a lane nor a handover that is never finished. */
START_TEST(nothing_outlasts_its_successor_or_the_first_lane)
{
	hand_over();
	for (int i = 0; i < 2; i++) {
		int before = lane.fd;

		greet_direct(1);
		TURN_UNTIL(loop, is_closed(before));
	}
	(void)close(first.fd);
	TURN_UNTIL(loop, is_closed(lane.fd) && !counts(&b).inbound);
	end();
}
END_TEST

START_TEST(many_lanes_leave_room_for_the_first_ones)
{
	uint8_t greeting[1 + GW_CIPHER_SECRET] = {GW_PEERS_LANES_MAX};
	struct rlimit before;
	rlim_t files;

	hand_over();
	files = 2 * (rlim_t)descriptors() + 16; /* A lane takes two here. */
	ck_assert_int_eq(getrlimit(RLIMIT_NOFILE, &before), 0);
	ck_assert_int_eq(setrlimit(RLIMIT_NOFILE, &(struct rlimit){files, before.rlim_max}), 0);
	for (uint8_t number = GW_PEERS_FEW_LANES + 1; counts(&b).inbound + 1 < files / 4; number++)
		open_lane(number);
	greet(&lane, greeting, sizeof greeting, 0);
	TURN_UNTIL(loop, recv(lane.fd, greeting, 1, MSG_DONTWAIT | MSG_PEEK) >= 0 || errno != EAGAIN);
	ck_assert_int_le(recv(lane.fd, greeting, 1, MSG_DONTWAIT), 0);
	open_lane(GW_PEERS_FEW_LANES);
	ck_assert_int_eq(setrlimit(RLIMIT_NOFILE, &before), 0);
	end();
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
	s = suite_create("direct");
	t = tcase_create("all");
	tcase_set_timeout(t, 30);
	tcase_add_loop_test(t, a_link_that_carries_much_goes_direct, 0, 2);
	tcase_add_loop_test(t, where_one_side_cannot_curve_carries_on, 0, 2);
	tcase_add_test(t, all_lanes_carry_both_ways_and_lose_nothing);
	tcase_add_test(t, lanes_that_end_at_full_speed_leave_nothing);
	tcase_add_loop_test(t, when_the_lanes_are_gone_curve_carries_on, 0, 2);
	tcase_add_test(t, lanes_across_a_border_open_before_any_block);
	tcase_add_loop_test(t, a_receiver_that_falls_behind_stops_reading, 0, 4);
	tcase_add_test(t, a_parcel_that_cannot_be_read_leaves_the_lane_working);
	tcase_add_loop_test(t, the_lanes_grow_until_the_path_is_full, 0, sizeof paths / sizeof paths[0]);
	tcase_add_test(t, the_worked_bytes_are_made);
	tcase_add_test(t, a_record_may_come_byte_by_byte);
	tcase_add_loop_test(t, who_tampers_ends_the_lane_and_nobody_is_blamed, 0, HARMS);
	tcase_add_test(t, who_does_not_read_is_kept_a_queue_and_no_more);
	tcase_add_test(t, who_is_expelled_is_not_heard_by_its_lane);
	tcase_add_test(t, nothing_outlasts_its_successor_or_the_first_lane);
	tcase_add_test(t, many_lanes_leave_room_for_the_first_ones);
	suite_add_tcase(s, t);
	return s;
}

UNIT_MAIN(suite)
