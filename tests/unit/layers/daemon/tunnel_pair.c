/* A pool's tunnels and a gate's on one loop, each with its workers. It is also meant for ThreadSanitizer. */
#include <string.h>

#include "base/rng.h"
#include "daemon/tunnel/tunnel_inside.h"
#include "daemon/tunnel/tunnel_set.h"
#include "tests/unit/support/unit.h"

#define HEAD "POST / HTTP/1.1\r\n\r\n"
#define UNTIL(condition)                                                                                               \
	while (!(condition))                                                                                           \
	ck_assert(!gw_loop_turn(loop, 10))

enum { POOL, GATE, ENDS_MAX = 1024, PROMPT = 300000, PLENTY = 256 << 20, EVENT = 100 };

struct end {
	struct gw_tunnel_stream *stream;
	struct gw_gate_bytes kept, sent, got;
	unsigned calls;
	enum gw_stream_end how;
};

static struct gw_loop *loop;
static struct gw_tunnel_set sets[2];
static struct end ends[2][ENDS_MAX];
static unsigned end_n[2];
static size_t got_at_message;
static int echoes;

static void on_data(void *owner, uint8_t *p, size_t n)
{
	struct end *e = owner;

	e->calls++;
	gw_stream_consumed(e->stream);
	ck_assert(echoes && e >= ends[GATE] ? !gw_stream_write(e->stream, &(struct iovec){p, n}, 1)
					    : !gw_gate_bytes_add(&e->got, p, n));
}

static void on_ended(void *owner, enum gw_stream_end how, struct gw_bytes reply)
{
	struct end *e = owner;

	(void)reply;
	e->stream = NULL;
	e->how = how;
	gw_gate_bytes_free(&e->kept);
}

static const struct gw_stream_hooks hooks = {on_data, NULL, on_ended};

static int on_opened(void *ctx, struct gw_tunnel_stream *s)
{
	struct end *e = &ends[GATE][end_n[GATE]++];

	(void)ctx;
	e->stream = s;
	gw_stream_adopt(s, &hooks, e, &e->kept);
	return 0;
}

static const char *on_message(void *ctx, const struct gw_msg *m)
{
	(void)ctx;
	(void)m;
	got_at_message = ends[POOL][0].got.n;
	return NULL;
}

static void on_tick(void *ctx, unsigned silent_s)
{
	(void)ctx;
	(void)silent_s;
}

static void settle(void *thread)
{
	(void)thread;
}

static struct gw_tunnel *newest(unsigned side)
{
	return sets[side].links->tunnel;
}

static void start(uint64_t pool_bytes, uint64_t gate_bytes, unsigned tunnels)
{
	int fds[2];

	memset(ends, 0, sizeof ends);
	end_n[POOL] = end_n[GATE] = 0;
	echoes = 1;
	ck_assert(!gw_loop_new(&loop, NULL));
	for (unsigned side = POOL; side <= GATE; side++) {
		const struct gw_tunnel_set_config cfg = {.loop = loop,
							 .link_bytes = sizeof(struct gw_tunnel_link),
							 .memory_bytes = side ? gate_bytes : pool_bytes,
							 .hooks = {.message = on_message,
								   .opened = side ? on_opened : NULL,
								   .tick = on_tick,
								   .settle = settle}};

		ck_assert(!gw_tunnel_set_init(&sets[side], &cfg));
	}
	for (unsigned n = 1; n <= tunnels; n++) {
		ck_assert(!socketpair(AF_UNIX, SOCK_STREAM, 0, fds));
		gw_tunnel_set_take(&sets[POOL], &(struct gw_tunnel_end){.fd = fds[0], .dialled = 1, .host = "gate"});
		gw_tunnel_set_take(&sets[GATE], &(struct gw_tunnel_end){.fd = fds[1], .host = "pool"});
		UNTIL(sets[GATE].shared.tunnels == n && newest(POOL)->confirmed_offer && newest(GATE)->confirmed_offer);
	}
}

static void stop(void)
{
	gw_tunnel_set_stop_workers(&sets[GATE]);
	for (unsigned side = POOL; side <= GATE; side++) {
		gw_tunnel_set_free(&sets[side]);
		for (unsigned i = 0; i < end_n[side]; i++) {
			gw_gate_bytes_free(&ends[side][i].sent);
			gw_gate_bytes_free(&ends[side][i].got);
		}
	}
	gw_loop_free(loop);
}

/* A body of noise, which cannot be compressed. */
static struct end *ask(uint64_t seed, size_t n)
{
	struct end *e = &ends[POOL][end_n[POOL]++];
	struct gw_gate_bytes copy = {0};

	ck_assert(!gw_gate_bytes_add(&e->sent, HEAD, strlen(HEAD)) && !gw_gate_bytes_reserve(&e->sent, n));
	for (; e->sent.n < n; e->sent.n += sizeof seed)
		memcpy(e->sent.p + e->sent.n, &(uint64_t){gw_splitmix64(&seed)}, sizeof seed);
	ck_assert(!gw_gate_bytes_add(&copy, e->sent.p, e->sent.n));
	ck_assert(!gw_stream_open(newest(POOL), &e->stream, &hooks, e, &e->kept) && !gw_stream_give(e->stream, &copy));
	ck_assert(gw_stream_is_sending(e->stream));
	return e;
}

static void leave(struct end *e)
{
	gw_stream_close(e->stream, GW_FRAME_CLOSE, (struct gw_bytes){0});
	on_ended(e, GW_STREAM_CLOSED, (struct gw_bytes){0});
}

static void expect(struct end *from, struct end *to)
{
	UNTIL(to->got.n >= from->sent.n);
	ck_assert(to->got.n == from->sent.n && !memcmp(to->got.p, from->sent.p, to->got.n));
	gw_gate_bytes_free(&from->sent);
	gw_gate_bytes_free(&to->got);
}

/* Each session sends its prompt once. Returns the share of the bytes that crossed. */
static double round_of(unsigned first, unsigned sessions)
{
	const uint64_t before = sets[GATE].shared.wire_bytes;

	echoes = 0;
	for (unsigned i = 0; i < sessions; i++) {
		struct end *e = ask(first + i, PROMPT);

		expect(e, &ends[GATE][e - ends[POOL]]);
		leave(e);
	}
	return (double)(sets[GATE].shared.wire_bytes - before) / sessions / PROMPT;
}

START_TEST(bodies_arrive_whole_while_others_are_given_up)
{
	uint64_t seed = 1;

	start(_i ? 1 << 20 : PLENTY, _i ? 1 << 20 : PLENTY, 1);
	for (unsigned i = 0; i < 150; i++) {
		struct end *e = ask(i % 7, gw_splitmix64(&seed) % (1000u << i % 11));

		ck_assert(!gw_loop_turn(loop, (int)i % 2));
		if (i % 3 == 2)
			leave(e - i % 2);
	}
	for (struct end *e = ends[POOL]; e < ends[POOL] + end_n[POOL]; e++)
		if (e->stream)
			expect(e, e);
	(void)ask(0, PROMPT);
	ck_assert(!gw_loop_turn(loop, 0));
}
END_TEST

START_TEST(a_request_is_unsent_only_if_it_has_not_arrived)
{
	start(PLENTY, PLENTY, 1);
	echoes = 0;
	for (unsigned i = 0; i < 40; i++)
		(void)ask(i, PROMPT);
	UNTIL(ends[GATE][0].got.n >= PROMPT);
	ck_assert(!shutdown(newest((unsigned)_i)->fd, SHUT_RDWR));
	UNTIL(!sets[POOL].links && !sets[GATE].links);
	ck_assert(ends[POOL][0].how == GW_STREAM_LOST && ends[POOL][39].how == GW_STREAM_UNSENT);
	for (unsigned i = 0; i < 40; i++)
		ck_assert(ends[POOL][i].how == GW_STREAM_LOST || ends[GATE][i].got.n < ends[POOL][i].sent.n);
}
END_TEST

/* Either the pool's index or the gate's cache has room for about 12 sessions. */
START_TEST(the_saving_falls_gradually_and_the_side_that_is_short_is_named)
{
	uint64_t reviewed_ns;
	char host[64];

	start(_i == POOL ? 580000 : PLENTY, _i == GATE ? 8 << 20 : PLENTY, 1);
	for (unsigned first = 0; first < 40; first += 10) /* The cache fills with finished sessions. */
		ck_assert(round_of(first, 10) > 1 && round_of(first, 10) < 0.01);
	reviewed_ns = sets[POOL].shared.reviewed_ns;
	UNTIL(sets[POOL].shared.reviewed_ns != reviewed_ns);
	ck_assert(!gw_tunnel_set_shortage(&sets[POOL], host));
	for (unsigned sessions = 16; sessions <= 32; sessions += 16) {
		(void)round_of(100, sessions);
		(void)round_of(100, sessions);
		ck_assert_double_lt(round_of(100, sessions), 1 - 11.0 / sessions);
	}
	UNTIL(gw_tunnel_set_shortage(&sets[POOL], host));
	ck_assert_str_eq(host, _i == POOL ? "" : "gate");
	UNTIL(gw_tunnel_set_shortage(&sets[GATE], host));
	ck_assert_str_eq(host, _i == POOL ? "pool" : "");
	for (unsigned i = 0; i < 3; i++)
		(void)round_of(200, 10);
	ck_assert_double_lt(round_of(200, 10), 0.05);
}
END_TEST

START_TEST(caching_stops_while_nothing_repeats)
{
	start(PLENTY, 4 << 20, 1);
	(void)round_of(0, 60);
	gw_tunnel_set_stop_workers(&sets[POOL]);
	ck_assert_uint_lt(newest(POOL)->writer.index.cache.next_number, 6 * newest(POOL)->writer.index.cache.count);
	(void)round_of(100, 4);
	(void)round_of(100, 4);
	ck_assert_double_lt(round_of(100, 4), 0.05);
}
END_TEST

/* The gate's cache has room for about three quarters of the prompt. */
START_TEST(a_body_that_is_larger_than_the_cache_keeps_its_beginning_there)
{
	start(PLENTY, 512 << 10, 1);
	(void)round_of(0, 1);
	ck_assert_double_lt(round_of(0, 1), 0.3);
	gw_tunnel_set_stop_workers(&sets[POOL]);
	ck_assert_uint_eq(newest(POOL)->writer.index.cache.next_number, newest(POOL)->writer.index.cache.count);
}
END_TEST

/* An equal share has room for three sessions, at either side. */
START_TEST(a_busy_tunnel_gets_memory_from_idle_ones)
{
	start(580000, 8 << 20, 4);
	for (unsigned i = 0; round_of(0, 5) > 0.01; i++) {
		ck_assert_uint_lt(i, 10);
		gw_tunnel_share_memory(&sets[POOL].shared);
		gw_tunnel_share_memory(&sets[GATE].shared);
	}
	ck_assert_uint_le(sets[GATE].shared.cache_bytes, 4 << 20);
}
END_TEST

/* Returns whether the last event is held back. */
static int emit(unsigned events)
{
	static char event[EVENT] = HEAD;

	while (events--)
		ck_assert(!gw_stream_write(ends[GATE][0].stream, &(struct iovec){event, sizeof event}, 1));
	return gw_stream_is_sending(ends[GATE][0].stream);
}

/* The test gives the pool's reviews their time. */
static uint32_t gather_ms_at(uint64_t events_per_s)
{
	struct gw_tunnel_shared *all = &sets[POOL].shared;

	for (unsigned i = 0; i < 8; i++) {
		all->events = events_per_s;
		all->reviewed_ns = gw_loop_now_ns(loop) - 1000000000;
		gw_tunnel_review(all, gw_loop_now_ns(loop));
	}
	return newest(POOL)->told_gather_ms;
}

START_TEST(events_are_gathered_only_under_load_and_never_pass_a_state)
{
	const struct end *e;

	start(PLENTY, PLENTY, 1);
	echoes = 0;
	e = ask(0, 0);
	sets[POOL].shared.streams += 8192;
	ck_assert(gather_ms_at(26000) == 1000 && gather_ms_at(8192) == 0);
	sets[POOL].shared.streams -= 8192;
	ck_assert(gather_ms_at(26000) == 250 && gather_ms_at(256 * 50) == 0 && gather_ms_at(1u << 30) == 250);
	UNTIL(end_n[GATE] && newest(GATE)->gather_ms == 250);
	ck_assert(!emit(3) && emit(7) && newest(GATE)->joined_writes == 6);
	gw_tunnel_say(newest(GATE), &(struct gw_msg){.type = GW_MSG_pool_hello, .u.pool_hello.policy = {"p", 1}});
	ck_assert(emit(5));
	UNTIL(e->got.n == 15 * EVENT);
	ck_assert(got_at_message == 10 * EVENT && e->calls == 2);
	UNTIL(gw_loop_now_ns(loop) > ends[GATE][0].stream->written_ns + 500000000);
	ck_assert(!emit(1) && emit(1));
	leave(&ends[GATE][0]);
	UNTIL(!e->stream);
	ck_assert_uint_eq(e->got.n, 17 * EVENT);
}
END_TEST

/* The chunk has no boundary in it, and an incomplete last word. */
START_TEST(a_change_of_any_byte_or_of_the_length_makes_a_new_chunk)
{
	static struct gw_chunk_index index;
	static uint8_t chunk[GW_CHUNK_MAX - 3];
	struct gw_chunked_body body = {0};
	struct gw_bytes frame;
	size_t n;

	start(PLENTY, PLENTY, 0);
	gw_chunk_index_init(&index, 0);
	gw_chunk_index_set_limits(&index, PLENTY, PLENTY);
	for (size_t i = 0; i < sizeof chunk + 32; i++) {
		struct gw_bytes in = {chunk, i < sizeof chunk ? sizeof chunk : 2 * sizeof chunk - i};

		chunk[i % sizeof chunk] = i < sizeof chunk;
		ck_assert(
			!gw_encode_chunks(gw_tunnel_codec_of(&sets[POOL].shared, 0), &index, &body, in, 0, &frame, &n));
		ck_assert_msg(frame.p[0] % 2 == 0, "the chunk %zu was taken for an earlier one", i);
		chunk[i % sizeof chunk] = 0;
	}
	gw_chunk_cache_free(&index.cache);
}
END_TEST

static Suite *suite(void)
{
	Suite *s = suite_create("tunnel_pair");
	TCase *t = tcase_create("all");

	tcase_set_timeout(t, 120);
	tcase_add_checked_fixture(t, NULL, stop);
	tcase_add_loop_test(t, bodies_arrive_whole_while_others_are_given_up, 0, 2);
	tcase_add_loop_test(t, a_request_is_unsent_only_if_it_has_not_arrived, POOL, GATE + 1);
	tcase_add_loop_test(t, the_saving_falls_gradually_and_the_side_that_is_short_is_named, POOL, GATE + 1);
	tcase_add_test(t, caching_stops_while_nothing_repeats);
	tcase_add_test(t, a_body_that_is_larger_than_the_cache_keeps_its_beginning_there);
	tcase_add_test(t, a_busy_tunnel_gets_memory_from_idle_ones);
	tcase_add_test(t, events_are_gathered_only_under_load_and_never_pass_a_state);
	tcase_add_test(t, a_change_of_any_byte_or_of_the_length_makes_a_new_chunk);
	suite_add_tcase(s, t);
	return s;
}

UNIT_MAIN(suite)
