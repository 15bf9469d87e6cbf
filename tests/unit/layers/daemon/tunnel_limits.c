/* Tunnels over socket pairs. The test writes the other side's frames by hand, and reads what the tunnel answers. */
#include <string.h>
#include <unistd.h>

#include "base/buf.h"
#include "daemon/tunnel/tunnel_codec.h"
#include "daemon/tunnel/tunnel_set.h"
#include "tests/unit/support/unit.h"

enum { MEMORY = 8 << 20, STREAMS_MAX = 16, BODIES = 3 };

struct peer {
	int fd;
	struct gw_record_key sending, receiving;
	uint8_t record[GW_RECORD_HEAD + GW_RECORD_MAX];
	size_t n;
	uint64_t offer, granted; /* the tunnel's newest offer, and the sum of its window frames */
};

static struct gw_loop *loop;
static struct gw_tunnel_set set;
static struct peer peers[2];
static struct gw_tunnel_stream *streams[STREAMS_MAX];
static struct gw_gate_bytes kept, bodies[BODIES];
static uint64_t drained_at[BODIES]; /* the bytes that all streams had sent when a body had left */
static unsigned stream_n;
static int consumes;

static void on_data(void *owner, uint8_t *p, size_t n)
{
	(void)p;
	(void)n;
	if (consumes)
		gw_stream_consumed(*(struct gw_tunnel_stream **)owner);
}

static void on_ended(void *owner, enum gw_stream_end how, struct gw_bytes reply)
{
	(void)owner;
	(void)how;
	(void)reply;
}

static int on_opened(void *ctx, struct gw_tunnel_stream *s)
{
	static const struct gw_stream_hooks hooks = {on_data, NULL, on_ended};

	(void)ctx;
	streams[stream_n] = s;
	gw_stream_adopt(s, &hooks, (void *)&streams[stream_n++], &kept);
	return 0;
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

static void hear(struct peer *p)
{
	uint8_t in[GW_RECORD_MAX];
	const ssize_t got = recv(p->fd, in, sizeof in, MSG_DONTWAIT);
	struct gw_tunnel_frame f;
	struct gw_rd r;

	for (size_t at = 0, n; (ssize_t)at < got; at += GW_RECORD_HEAD + n) {
		ck_assert(!gw_record_open(&p->receiving, in + at, (size_t)got - at, &n));
		for (size_t i = 0; i < n; i += GW_TUNNEL_FRAME_HEAD + f.n) {
			ck_assert(!gw_tunnel_frame_read(&f, in + at + GW_RECORD_HEAD + i, n - i));
			gw_rd_init(&r, f.p, f.n);
			if (f.kind == GW_FRAME_LIMITS)
				p->offer = gw_rd_u64(&r);
			if (f.kind == GW_FRAME_WINDOW)
				p->granted += gw_rd_u32(&r);
		}
	}
}

static void turn(void)
{
	for (unsigned i = 0; i < 4; i = gw_workers_pending(set.shared.workers) ? 0 : i + 1)
		(void)gw_loop_turn(loop, i ? 0 : 1);
	for (unsigned i = 0; i < 2; i++)
		if (peers[i].fd > 0)
			hear(&peers[i]);
}

static void connect_peer(struct peer *p)
{
	int fds[2];

	ck_assert(!socketpair(AF_UNIX, SOCK_STREAM, 0, fds));
	p->fd = fds[0];
	gw_record_key_init(&p->sending, (const uint8_t[32]){0}, 1);
	gw_record_key_init(&p->receiving, (const uint8_t[32]){0}, 0);
	gw_tunnel_set_take(&set, &(struct gw_tunnel_end){.fd = fds[1]});
	turn();
}

static void add_frame(struct peer *p, enum gw_tunnel_frame_kind kind, uint32_t stream, const void *bytes, size_t n)
{
	gw_tunnel_frame_head(p->record + GW_RECORD_HEAD + p->n, kind, stream, n);
	memcpy(p->record + GW_RECORD_HEAD + p->n + GW_TUNNEL_FRAME_HEAD, bytes, n);
	p->n += GW_TUNNEL_FRAME_HEAD + n;
}

/* Returns whether any tunnel still stands. */
static int send_record(struct peer *p)
{
	gw_record_seal(&p->sending, p->record, p->n);
	ck_assert(send(p->fd, p->record, GW_RECORD_HEAD + p->n, MSG_NOSIGNAL) == (ssize_t)(GW_RECORD_HEAD + p->n));
	p->n = 0;
	turn();
	return set.links != NULL;
}

static int send_limits(struct peer *p, uint64_t confirmed, uint64_t limit)
{
	struct gw_wr w;

	gw_wr_init(&w, 24);
	gw_wr_u64(&w, 0);
	gw_wr_u64(&w, confirmed);
	gw_wr_u64(&w, limit);
	add_frame(p, GW_FRAME_LIMITS, 0, w.p, w.n);
	gw_wr_free(&w);
	return send_record(p);
}

/* Each frame has a few bytes, and stands for GW_CODEC_INPUT_MAX zeros. */
static int send_zeros(struct peer *p, uint32_t stream, unsigned frames)
{
	static const uint8_t zeros[GW_CODEC_INPUT_MAX];
	struct gw_chunked_body body = {0};
	struct gw_tunnel_codec *codec = gw_tunnel_codec_new();
	struct gw_chunk_index none;
	struct gw_bytes frame;
	size_t n;

	gw_chunk_index_init(&none, 0);
	ck_assert(!gw_encode_chunks(codec, &none, &body, (struct gw_bytes){zeros, sizeof zeros}, 0, &frame, &n));
	while (frames--)
		add_frame(p, GW_FRAME_CHUNKS, stream, frame.p, frame.n);
	gw_tunnel_codec_free(codec);
	return send_record(p);
}

static void setup(void)
{
	struct gw_tunnel_set_config cfg = {.link_bytes = sizeof(struct gw_tunnel_link),
					   .memory_bytes = MEMORY,
					   .hooks = {.opened = on_opened, .tick = on_tick, .settle = settle}};

	ck_assert(!gw_loop_new(&loop, NULL));
	cfg.loop = loop;
	ck_assert(!gw_tunnel_set_init(&set, &cfg));
	memset(peers, 0, sizeof peers);
	stream_n = 0;
	consumes = 0;
	connect_peer(&peers[0]);
	ck_assert(send_limits(&peers[0], 0, 0));
}

static void teardown(void)
{
	gw_tunnel_set_free(&set);
	ck_assert(!set.shared.tunnels && !set.shared.cache_bytes && !set.shared.window_bytes);
	for (unsigned i = 0; i < 2 && peers[i].fd; i++)
		(void)close(peers[i].fd);
	gw_loop_free(loop);
}

START_TEST(a_tunnel_gets_memory_only_when_the_others_have_given_it_back)
{
	ck_assert_uint_eq(peers[0].offer, MEMORY / 2);
	ck_assert(send_limits(&peers[0], MEMORY / 2, MEMORY / 2));
	connect_peer(&peers[1]);
	ck_assert(send_limits(&peers[1], 0, 0));
	ck_assert(peers[0].offer == MEMORY / 4 && peers[1].offer == 0);
	ck_assert(send_limits(&peers[0], MEMORY / 4, MEMORY / 4));
	ck_assert_uint_eq(peers[1].offer, MEMORY / 4);
	ck_assert(!shutdown(peers[1].fd, SHUT_RDWR));
	turn();
	ck_assert_uint_eq(peers[0].offer, MEMORY / 2);
}
END_TEST

/* The silent side comes when all of the memory is free, and never sends limits. */
START_TEST(a_silent_side_keeps_no_memory_from_the_others)
{
	ck_assert(!close(peers[0].fd));
	turn();
	connect_peer(&peers[0]);
	connect_peer(&peers[1]);
	ck_assert(send_limits(&peers[1], 0, 0));
	ck_assert(peers[0].offer == 0 && peers[1].offer == MEMORY / 4);
}
END_TEST

START_TEST(a_side_that_takes_more_memory_than_was_offered_is_dropped)
{
	ck_assert(!send_limits(&peers[0], MEMORY / 2 + (uint64_t)_i, MEMORY / 2 + 1));
}
END_TEST

/* The stream does not exist, so no window limits it. */
START_TEST(a_record_may_not_expand_without_bound)
{
	ck_assert(send_zeros(&peers[0], 7, GW_TUNNEL_EXPANDED_RECORD_MAX / GW_CODEC_INPUT_MAX));
	ck_assert(!send_zeros(&peers[0], 7, GW_TUNNEL_EXPANDED_RECORD_MAX / GW_CODEC_INPUT_MAX + 1));
}
END_TEST

START_TEST(a_window_counts_expanded_bytes)
{
	add_frame(&peers[0], GW_FRAME_OPEN, 7, "", 0);
	ck_assert(send_zeros(&peers[0], 7, GW_TUNNEL_WINDOW / GW_CODEC_INPUT_MAX));
	ck_assert(!send_zeros(&peers[0], 7, 1));
}
END_TEST

/* All of a record arrives in one turn of the loop, so each stream seems very fast. */
START_TEST(windows_grow_within_their_budget)
{
	consumes = 1;
	for (uint32_t i = 0; i < STREAMS_MAX; i++) {
		add_frame(&peers[0], GW_FRAME_OPEN, i, "", 0);
		ck_assert(send_zeros(&peers[0], i, 3));
	}
	ck_assert_uint_eq(peers[0].granted - (uint64_t)STREAMS_MAX * 3 * GW_CODEC_INPUT_MAX, set.shared.window_bytes);
	ck_assert(set.shared.window_bytes > MEMORY / 8 && set.shared.window_bytes <= MEMORY / 4);
}
END_TEST

static void note_drained(void *owner)
{
	const struct gw_gate_bytes *own = owner;

	drained_at[own - bodies] = set.shared.stream_bytes;
}

/* A huge body is first, and has credit for all of it. The others still cross soon, one after the other. */
START_TEST(a_request_crosses_in_one_turn_and_a_huge_one_in_many)
{
	static const struct gw_stream_hooks hooks = {on_data, note_drained, on_ended};
	static char body[4 << 20] = "POST / HTTP/1.1\r\n\r\n";
	const size_t usual = 300000;
	struct gw_tunnel_stream *s;

	for (unsigned i = 0; i < BODIES; i++) {
		ck_assert(!gw_stream_open(set.links->tunnel, &s, &hooks, &bodies[i], &bodies[i]));
		if (!i) {
			add_frame(&peers[0], GW_FRAME_WINDOW, 1, "\0\0\0\1", 4);
			ck_assert(send_record(&peers[0]));
		}
		ck_assert(!gw_stream_write(s, &(struct iovec){body, i ? usual : sizeof body}, 1));
	}
	while (!drained_at[0])
		turn();
	ck_assert(drained_at[1] > usual && drained_at[1] < sizeof body / 4);
	ck_assert_uint_eq(drained_at[2] - drained_at[1], usual);
}
END_TEST

static Suite *suite(void)
{
	Suite *s = suite_create("tunnel_limits");
	TCase *t = tcase_create("all");

	tcase_set_timeout(t, 30);
	tcase_add_checked_fixture(t, setup, teardown);
	tcase_add_test(t, a_tunnel_gets_memory_only_when_the_others_have_given_it_back);
	tcase_add_test(t, a_silent_side_keeps_no_memory_from_the_others);
	tcase_add_loop_test(t, a_side_that_takes_more_memory_than_was_offered_is_dropped, 0, 2);
	tcase_add_test(t, a_record_may_not_expand_without_bound);
	tcase_add_test(t, a_window_counts_expanded_bytes);
	tcase_add_test(t, windows_grow_within_their_budget);
	tcase_add_test(t, a_request_crosses_in_one_turn_and_a_huge_one_in_many);
	suite_add_tcase(s, t);
	return s;
}

UNIT_MAIN(suite)
