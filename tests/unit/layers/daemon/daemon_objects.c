/* Objects: blocks gathered into pieces, pieces checked and served, and what a disk that refuses leads to. */
#include <semaphore.h>
#include <string.h>
#include <unistd.h>

#include "base/hex.h"
#include "base/num.h"
#include "daemon.h"
#include "daemon/state/objects_inside.h"
#include "daemon_world.h"
#include "io/os/clock.h"
#include "io/os/files/fs_os.h"
#include "tests/unit/support/trust_fixture.h"
#include "tests/unit/support/unit.h"
#include "wire/codec.h"
#include "tests/unit/support/sign.h"

enum { BLOCK = GW_BLOCK_MAX, PIECE = 4 * BLOCK, PIECES = 4, OBJECT = 3 * PIECE + 1000, WORKERS = 2 };

static struct daemon_world w;
static struct gw_objects *objects;
static struct gw_manifest m;
static uint8_t object[OBJECT], digests[32 * PIECES], *signed_bytes;
static size_t signed_n;

static struct {
	unsigned calls, full; /* of them refused as full */
	int err;
	uint8_t bytes[PIECE];
	size_t n;
	uint32_t piece, offset;
} sent;

static struct gw_parcel *posted;
static int has_lane, is_paused;

/* --- a disk whose syncs can fail --- */

static struct gw_fs_ops shaky_ops;
static struct gw_fs shaky = {&shaky_ops};
static int sync_err, write_err;
static int has_bad_sector; /* in piece 2, until that is written again */
static int sync_under_write; /* once */

static int shaky_sync(struct gw_fs *fs, struct gw_file *f)
{
	return sync_err ? sync_err : w.fs->ops->sync(fs, f);
}

static int shaky_pwrite(struct gw_fs *fs, struct gw_file *f, const void *p, size_t n, uint64_t at)
{
	int err = write_err ? write_err : gw_fs_os()->ops->pwrite(fs, f, p, n, at);

	if (at == 2 * PIECE)
		has_bad_sector = 0;
	if (sync_under_write) {
		sync_under_write = 0;
		ck_assert_int_eq(gw_store_sync(w.store, NULL, NULL), sync_err);
	}
	return err;
}

static int shaky_pread(struct gw_fs *fs, struct gw_file *f, void *p, size_t n, uint64_t at)
{
	return has_bad_sector && at == 2 * PIECE ? GW_EIO : gw_fs_os()->ops->pread(fs, f, p, n, at);
}

/* --- the stage --- */

static int give_block(void *ctx, gw_host host, uint8_t *frame, size_t n)
{
	struct gw_arena a;
	struct gw_msg got;

	(void)ctx;
	(void)host;
	sent.calls++;
	if (sent.full) {
		sent.full--;
		return GW_EAGAIN;
	}
	if (sent.err)
		return sent.err;
	gw_arena_init(&a, 1 << 10);
	ck_assert_int_eq(gw_msg_decode(frame, n, &a, &got), 0);
	ck_assert_int_eq(got.type, GW_MSG_block);
	ck_assert_mem_eq(got.u.block.object, m.id.b, sizeof m.id.b);
	sent.piece = got.u.block.piece;
	sent.offset = got.u.block.offset;
	sent.n = got.u.block.data.n;
	memcpy(sent.bytes, got.u.block.data.p, sent.n);
	gw_arena_reset(&a);
	free(frame);
	return 0;
}

static int post_block(void *ctx, gw_host host, struct gw_parcel *parcel)
{
	(void)ctx;
	(void)host;
	posted = parcel;
	return has_lane ? 0 : GW_EUNREACH;
}

static void pause_blocks(void *ctx, int pause)
{
	(void)ctx;
	is_paused = pause;
}

static void make_object(void)
{
	struct gw_rng rng;

	gw_rng_init(&rng, unit_seed());
	for (size_t i = 0; i < OBJECT; i++)
		object[i] = (uint8_t)gw_rng_u64(&rng);
	m = (struct gw_manifest){.kind = GW_KIND_ANCHOR, .encoding = GW_ENCODING_PLAIN, .policy = "demo",
				 .created_ns = gw_clock_wall_ns(), .object_bytes = OBJECT, .tensor_table_bytes = 500,
				 .piece_bytes = PIECE, .object_pieces = PIECES, .digest_count = PIECES, .digests = digests};
	m.expires_ns = m.created_ns + DAY_NS;
	for (size_t i = 0; i < PIECES; i++)
		gw_digest_of(object + i * PIECE, i < 3 ? PIECE : 1000, (struct gw_digest *)(digests + 32 * i));
	ck_assert_int_eq(gw_manifest_sign(&m, w.release.sk, &signed_bytes, &signed_n), 0);
}

static void start(uint64_t gather_max)
{
	struct gw_objects_config cfg = {.loop = w.loop, .workers = w.workers, .store = w.store, .root = &w.root,
					.gather_max_bytes = gather_max, .sink = world_sink(&w), .give = give_block,
					.fs = &shaky, .post = post_block, .pause = pause_blocks};

	ck_assert_int_eq(gw_objects_new(&objects, &cfg), 0);
	/* No round of audits is under way or due. On a busy machine, one would find the damage before the story does. */
	objects->audit_at = SIZE_MAX;
	objects->audit_ns = UINT64_MAX;
}

static void setup(void)
{
	sync_err = write_err = has_lane = is_paused = 0;
	memset(&sent, 0, sizeof sent);
	world_init(&w, NULL, WORKERS);
	shaky_ops = *w.fs->ops;
	shaky_ops.sync = shaky_sync;
	shaky_ops.pwrite = shaky_pwrite;
	shaky_ops.pread = shaky_pread;
	gw_store_free(w.store);
	ck_assert_int_eq(gw_store_open(&w.store, &shaky, w.dir, 0, NULL), 0);
	make_object();
	start(64 << 20);
}

/* As the host stops: workers first, whatever is under way. */
static void teardown(void)
{
	gw_workers_free(w.workers);
	gw_objects_free(objects);
	ck_assert_int_eq(gw_workers_new(&w.workers, w.loop, 1, 8, NULL), 0);
	world_free(&w);
	free(signed_bytes);
}

static void restart(void)
{
	world_rest(&w);
	gw_objects_free(objects);
	world_reopen(&w);
	start(64 << 20);
}

static void act(enum gw_action_kind kind, gw_host host, uint32_t piece)
{
	struct gw_action a = {.kind = kind, .host = host, .object = m.id, .piece = piece};

	if (kind == GW_ACT_OBJECT_OPEN)
		a.data = (struct gw_bytes){signed_bytes, signed_n};
	gw_objects_act(objects, &a);
}

static void block(gw_host host, uint32_t piece, uint64_t at)
{
	uint64_t size = gw_manifest_piece_size(&m, piece);
	struct gw_action a = {.kind = GW_ACT_BLOCK_STORE, .host = host, .object = m.id, .piece = piece, .offset = at,
			      .data = {object + (size_t)piece * PIECE + at, gw_min_u64(BLOCK, size - at)}};

	gw_objects_act(objects, &a);
}

static void whole_piece(gw_host host, uint32_t piece)
{
	uint64_t size = gw_manifest_piece_size(&m, piece);

	for (uint64_t at = (size - 1) / BLOCK * BLOCK + BLOCK; at; at -= BLOCK)
		block(host, piece, at - BLOCK); /* backwards */
	act(GW_ACT_PIECE_CHECK, host, piece);
}

static const struct seen *opened(void)
{
	size_t n = w.seen_n;

	act(GW_ACT_OBJECT_OPEN, GW_HOST_SELF, 0);
	return world_wait(&w, n);
}

static void get(uint32_t piece, uint64_t offset, size_t n)
{
	struct gw_action a = {.kind = GW_ACT_BLOCK_SEND, .host = 9, .object = m.id, .piece = piece, .offset = offset, .bytes = n};

	gw_objects_act(objects, &a);
}

/* --- stories --- */

START_TEST(pieces_arrive_and_stay)
{
	const struct seen *s = opened();

	ck_assert_int_eq(s->kind, GW_EV_OBJECT_OPEN);
	ck_assert_uint_eq(s->piece_count, PIECES);
	ck_assert_uint_eq(s->have, 0);
	for (uint32_t i = PIECES; i > 0; i--) {
		whole_piece(2, i - 1);
		s = world_wait(&w, w.seen_n);
		ck_assert_int_eq(s->kind, GW_EV_PIECE_OK);
		ck_assert_uint_eq(s->piece, i - 1);
	}
	ck_assert_uint_eq(opened()->have, PIECES);
	restart();
	ck_assert_uint_eq(opened()->have, PIECES);
}
END_TEST

static sem_t let_go;

static int hold(struct gw_job *job, unsigned worker)
{
	(void)job;
	(void)worker;
	while (sem_wait(&let_go))
		;
	return 0;
}

static void held(struct gw_job *job, int err)
{
	(void)job;
	ck_assert_int_eq(err, 0);
}

/* A wrong piece too: its verdict needs no disk. */
START_TEST(the_loop_does_not_hash)
{
	struct gw_job jobs[WORKERS];

	gw_objects_free(objects);
	start(2 * PIECE);
	opened();
	ck_assert_int_eq(sem_init(&let_go, 0, 0), 0);
	for (int i = 0; i < WORKERS; i++) {
		jobs[i] = (struct gw_job){.work = hold, .done = held};
		ck_assert_int_eq(gw_workers_submit(w.workers, &jobs[i]), 0);
	}
	object[0] ^= 1;
	whole_piece(2, 0);
	ck_assert(!is_paused);
	whole_piece(3, 1);
	ck_assert(is_paused); /* More than half of the memory waits for a worker. */
	whole_piece(3, 2);    /* That evicts neither. */
	for (int i = 0; i < 10; i++)
		ck_assert_int_eq(gw_loop_turn(w.loop, 5), 0);
	ck_assert_uint_eq(w.seen_n, 1);
	for (int i = 0; i < WORKERS; i++)
		ck_assert_int_eq(sem_post(&let_go), 0);
	world_rest(&w);
	ck_assert_uint_eq(world_count(&w, GW_EV_PIECE_BAD), 1);
	ck_assert_uint_eq(world_count(&w, GW_EV_PIECE_OK), 2);
	ck_assert(!is_paused);
	sem_destroy(&let_go);
}
END_TEST

START_TEST(a_wrong_piece_names_its_sender)
{
	const struct seen *s;

	opened();
	object[PIECE + 77] ^= 1;
	whole_piece(5, 1);
	s = world_wait(&w, 1);
	ck_assert_int_eq(s->kind, GW_EV_PIECE_BAD);
	ck_assert_uint_eq(s->host, 5);
	ck_assert_uint_eq(s->piece, 1);
	object[PIECE + 77] ^= 1;
	whole_piece(6, 1);
	ck_assert_int_eq(world_wait(&w, 2)->kind, GW_EV_PIECE_OK);
	/* Blocks of two hosts are never mixed. */
	block(5, 2, 0);
	object[2 * PIECE] ^= 1;
	whole_piece(7, 2);
	object[2 * PIECE] ^= 1;
	s = world_wait(&w, 3);
	ck_assert_int_eq(s->kind, GW_EV_PIECE_BAD);
	ck_assert_uint_eq(s->host, 7);
}
END_TEST

START_TEST(only_what_the_root_allows_is_opened)
{
	const struct seen *s;

	signed_bytes[40] ^= 1;
	s = opened();
	ck_assert_int_eq(s->kind, GW_EV_OBJECT_FAILED);
	signed_bytes[40] ^= 1;
	world_rest(&w);
	ck_assert_int_eq(opened()->kind, GW_EV_OBJECT_OPEN); /* a failure is forgotten */
}
END_TEST

START_TEST(blocks_are_served)
{
	const struct seen *s;

	opened();
	whole_piece(2, 1);
	world_wait(&w, 1);
	get(1, BLOCK, BLOCK);
	s = world_wait(&w, 2);
	ck_assert_int_eq(s->kind, GW_EV_BLOCK_SENT);
	ck_assert_int_eq(s->err, 0);
	ck_assert_uint_eq(s->bytes, BLOCK);
	ck_assert_uint_eq(sent.piece, 1);
	ck_assert_uint_eq(sent.offset, BLOCK);
	ck_assert_uint_eq(sent.n, BLOCK);
	ck_assert_mem_eq(sent.bytes, object + PIECE + BLOCK, BLOCK);
	/* Not here: nothing is sent, and it is not counted as sent. */
	get(2, 0, BLOCK);
	ck_assert_int_ne(world_wait(&w, 3)->err, 0);
	ck_assert_uint_eq(sent.calls, 1);
	/* No link any more. */
	sent.err = GW_EUNREACH;
	get(1, 0, BLOCK);
	ck_assert_int_eq(world_wait(&w, 4)->err, GW_EUNREACH);
	/* A full queue: offered again, read once. */
	sent.err = 0;
	sent.full = 2;
	sent.calls = 0;
	get(1, 0, BLOCK);
	ck_assert_int_eq(world_wait(&w, 5)->err, 0);
	ck_assert_uint_eq(sent.calls, 3);
	ck_assert_mem_eq(sent.bytes, object + PIECE, BLOCK);
}
END_TEST

static void have_all(void)
{
	opened();
	for (uint32_t i = 0; i < PIECES; i++) {
		whole_piece(2, i);
		(void)world_wait(&w, w.seen_n);
	}
}

/* Somebody, or the disk, changes the object's file: n bytes less, or another bit. */
static void change_data(size_t less)
{
	char hex[65], path[512];
	uint8_t *p;
	size_t n;

	(void)snprintf(path, sizeof path, "%s/objects/%s/data", w.dir, gw_hex(hex, m.id.b, sizeof m.id.b));
	p = read_whole(w.fs, path, &n);
	p[2 * PIECE + 5] ^= 4;
	write_whole(w.fs, path, p, n);
	if (less)
		ck_assert_int_eq(truncate(path, (off_t)(n - less)), 0);
	free(p);
}

/* Event n says that something is amiss; it is this piece. */
static void fetch_again(size_t n, uint32_t piece)
{
	ck_assert_int_eq(world_wait(&w, n)->kind, GW_EV_OBJECT_FAILED);
	ck_assert_uint_eq(opened()->have, PIECES - 1);
	whole_piece(3, piece);
	world_rest(&w);
	ck_assert_uint_eq(opened()->have, PIECES);
}

static void refuse_and_fetch(uint32_t piece)
{
	size_t n = w.seen_n;

	get(piece, 0, 1000);
	ck_assert_int_eq(world_wait(&w, n)->err, GW_EDIGEST);
	ck_assert_uint_eq(sent.calls, 0);
	fetch_again(n + 1, piece);
}

START_TEST(what_the_disk_changed_is_not_served)
{
	size_t n;

	have_all();
	ck_assert_int_eq(gw_store_sync(w.store, NULL, NULL), 0);
	world_rest(&w);
	gw_objects_free(objects);
	change_data(0);
	world_reopen(&w);
	start(64 << 20);
	ck_assert_uint_eq(opened()->have, PIECES); /* so it was written down */
	refuse_and_fetch(2);
	n = w.seen_n;
	get(2, BLOCK, BLOCK);
	ck_assert_int_eq(world_wait(&w, n)->err, 0);
	ck_assert_mem_eq(sent.bytes, object + 2 * PIECE + BLOCK, BLOCK);
}
END_TEST

START_TEST(a_file_that_shrinks_is_fetched_again)
{
	have_all();
	change_data(PIECE); /* the last piece is 1000 bytes long, so the one before is cut as well */
	refuse_and_fetch(3);
	refuse_and_fetch(2); /* zeros by now */
}
END_TEST

START_TEST(a_piece_that_cannot_be_read_is_fetched_again)
{
	have_all();
	world_rest(&w);
	has_bad_sector = 1;
	if (_i) { /* An audit finds it before a peer asks for it. */
		const size_t n = w.seen_n;

		gw_objects_doubt(objects, &m.id);
		fetch_again(n, 2);
	} else {
		refuse_and_fetch(2);
	}
	ck_assert(!has_bad_sector);
}
END_TEST

START_TEST(an_object_in_doubt_is_verified_again)
{
	size_t n;

	have_all();
	gw_objects_doubt(objects, &m.id);
	world_rest(&w);
	ck_assert_int_ne(w.seen[w.seen_n - 1].kind, GW_EV_OBJECT_FAILED); /* it is as it was */
	change_data(0);
	n = w.seen_n;
	gw_objects_doubt(objects, &m.id);
	fetch_again(n, 2);
}
END_TEST

START_TEST(what_waits_at_the_end_is_let_go)
{
	opened();
	whole_piece(2, 0);
	world_wait(&w, 1);
	sent.full = 1000000;
	get(0, 0, BLOCK);
	while (!sent.calls)
		ck_assert_int_eq(gw_loop_turn(w.loop, 10), 0);
	block(3, 1, 0);
	/* teardown: the block still waits for room, the other piece for its rest */
}
END_TEST

START_TEST(dropped_objects_leave_the_disk)
{
	opened();
	whole_piece(2, 0);
	world_wait(&w, 1);
	block(2, 1, 0);
	act(GW_ACT_OBJECT_DROP, 0, 0);
	ck_assert_ptr_null(gw_objects_get(objects, &m.id));
	ck_assert_int_eq(opened()->err, GW_EAGAIN); /* it is leaving */
	world_rest(&w);
	ck_assert_uint_eq(gw_store_count(w.store), 0);
	ck_assert_uint_eq(opened()->have, 0);
}
END_TEST

START_TEST(an_object_that_is_being_opened_is_dropped_too)
{
	for (int i = 0; i < 20; i++) {
		act(GW_ACT_OBJECT_OPEN, 0, 0);
		if (i % 2)
			(void)gw_loop_turn(w.loop, 0);
		act(GW_ACT_OBJECT_DROP, 0, 0);
		world_rest(&w);
		world_rest(&w);
		ck_assert_uint_eq(gw_store_count(w.store), 0);
	}
}
END_TEST

START_TEST(what_was_never_opened_is_dropped_too)
{
	opened();
	restart();
	ck_assert_uint_eq(gw_store_count(w.store), 1);
	act(GW_ACT_OBJECT_DROP, 0, 0);
	act(GW_ACT_OBJECT_DROP, 0, 0);
	world_rest(&w);
	ck_assert_uint_eq(gw_store_count(w.store), 0);
}
END_TEST

START_TEST(an_object_in_use_stays_readable)
{
	struct gw_object *o;
	uint8_t byte;

	opened();
	whole_piece(2, 0);
	world_wait(&w, 1);
	o = gw_objects_get(objects, &m.id);
	ck_assert_ptr_nonnull(o);
	act(GW_ACT_OBJECT_DROP, 0, 0);
	world_rest(&w);
	ck_assert_int_eq(gw_object_read(o, 0, 5, &byte, 1), 0);
	ck_assert_uint_eq(byte, object[5]);
	gw_objects_put(objects, o);
	ck_assert_uint_eq(opened()->have, 0);
}
END_TEST

START_TEST(a_full_disk_is_told)
{
	const struct seen *s;

	opened();
	write_err = GW_ENOSPACE;
	whole_piece(2, 0);
	s = world_wait(&w, 1);
	ck_assert_int_eq(s->kind, GW_EV_OBJECT_FAILED);
	ck_assert_int_eq(s->err, GW_ENOSPACE);
	write_err = 0;
	ck_assert_uint_eq(opened()->have, 0); /* the node asks again what is there */
	whole_piece(2, 0);
	ck_assert_int_eq(world_wait(&w, 3)->kind, GW_EV_PIECE_OK);
	/* And one that may not hold any more. */
	gw_objects_free(objects);
	gw_store_free(w.store);
	ck_assert_int_eq(gw_store_open(&w.store, &shaky, world_path(&w, "small"), PIECE, NULL), 0);
	start(64 << 20);
	ck_assert_int_eq(opened()->err, GW_ENOSPACE);
}
END_TEST

START_TEST(what_a_failed_sync_forgot_is_told)
{
	const struct seen *s;

	opened();
	whole_piece(2, 0);
	world_wait(&w, 1);
	sync_err = GW_EIO;
	s = world_wait(&w, 2); /* the group sync is due a second after its first piece */
	ck_assert_int_eq(s->kind, GW_EV_OBJECT_FAILED);
	ck_assert_int_eq(s->err, GW_EIO);
	sync_err = 0;
	ck_assert_uint_eq(opened()->have, 0);
	whole_piece(3, 0);
	ck_assert_int_eq(world_wait(&w, 4)->kind, GW_EV_PIECE_OK);
}
END_TEST

/* What it was for may be lost, or not: nobody can tell. */
START_TEST(a_piece_is_not_believed_whose_sync_failed_under_it)
{
	struct gw_object *o;

	ck_assert_int_eq(gw_object_open(&o, w.store, &m, signed_bytes, signed_n, NULL), 0);
	ck_assert_int_eq(gw_object_put(o, 0, object, PIECE, 0), 0);
	sync_err = GW_EIO;
	sync_under_write = 1;
	ck_assert_int_eq(gw_object_put(o, 1, object + PIECE, PIECE, 0), GW_EAGAIN);
	ck_assert_uint_eq(gw_object_have_count(o), 0);
	sync_err = 0;
	ck_assert_int_eq(gw_object_put(o, 1, object + PIECE, PIECE, 0), 0);
	ck_assert_int_eq(gw_object_sync(o, NULL), 0);
	gw_object_close(o);
}
END_TEST

START_TEST(gathering_has_a_bound)
{
	const struct seen *s;

	gw_objects_free(objects);
	start(2 * PIECE);
	opened();
	block(1, 0, 0);
	block(2, 1, 0);
	block(3, 2, 0); /* lets go of the first */
	whole_piece(2, 1);
	ck_assert_int_eq(world_wait(&w, 1)->kind, GW_EV_PIECE_OK);
	act(GW_ACT_PIECE_CHECK, 1, 0);
	s = world_wait(&w, 2);
	ck_assert_int_eq(s->kind, GW_EV_OBJECT_FAILED);
	ck_assert_int_eq(s->err, GW_ENOMEM);
}
END_TEST

START_TEST(a_piece_that_was_let_go_half_way_blames_nobody)
{
	gw_objects_free(objects);
	start(PIECE);
	opened();
	block(1, 0, 0);
	block(2, 1, 0);
	for (uint64_t at = BLOCK; at < PIECE; at += BLOCK)
		block(1, 0, at);
	act(GW_ACT_PIECE_CHECK, 1, 0);
	ck_assert_int_eq(world_wait(&w, 1)->kind, GW_EV_OBJECT_FAILED);
}
END_TEST

START_TEST(nothing_stays_gathered_of_a_whole_object)
{
	opened();
	block(2, 0, 0);
	for (uint32_t i = 0; i < PIECES; i++)
		whole_piece(1, i);
	ck_assert_int_eq(world_wait(&w, PIECES)->kind, GW_EV_PIECE_OK);
	ck_assert(!gw_gathers_has_any(objects->gathers, &m.id));
}
END_TEST

/* --- with direct lanes --- */

static struct gw_m_block block_at(uint32_t piece, uint32_t at)
{
	struct gw_m_block b = {.piece = piece, .offset = at, .data = {object + (size_t)piece * PIECE + at, BLOCK}};

	memcpy(b.object, m.id.b, sizeof b.object);
	return b;
}

static int take(gw_host host, uint32_t piece, uint32_t at)
{
	const struct gw_m_block b = block_at(piece, at);

	return gw_objects_take_block(objects, host, &b);
}

/* With room for one piece in memory, the other two are gathered in files. The second host sends a wrong piece. */
START_TEST(a_lane_verifies_and_writes_its_pieces)
{
	struct gw_object *o;

	gw_objects_free(objects);
	start(_i ? PIECE : 3 * PIECE);
	opened();
	o = gw_objects_get(objects, &m.id);
	object[PIECE + 5] ^= 1;
	for (uint32_t at = PIECE; at; at -= BLOCK)
		for (uint32_t i = 0; i < 3; i++)
			ck_assert_int_eq(take(1 + i, i, at - BLOCK), at > BLOCK);
	ck_assert(gw_object_has(o, 0) && !gw_object_has(o, 1) && gw_object_has(o, 2));
	for (uint32_t i = 0; i < 3; i++) {
		whole_piece(1 + i, i);
		ck_assert_uint_eq(w.seen_n, 2 + i); /* No worker was needed. */
		ck_assert_int_eq(w.seen[1 + i].kind, i == 1 ? GW_EV_PIECE_BAD : GW_EV_PIECE_OK);
		ck_assert_uint_eq(w.seen[1 + i].host, 1 + i);
	}
	ck_assert(!gw_gathers_has_any(objects->gathers, &m.id));
	gw_objects_put(objects, o);
}
END_TEST

START_TEST(blocks_that_the_swarm_declines_are_forgotten)
{
	const struct gw_m_block first = block_at(0, 0);

	opened();
	ck_assert(take(5, 0, 0) && take(5, 0, BLOCK));
	gw_objects_settle_block(objects, 5, &first);
	ck_assert(!gw_gathers_has_any(objects->gathers, &m.id));
	/* If it accepts later ones after all, the loop has their bytes. A piece may also come partly through libzmq. */
	block(5, 0, BLOCK);
	gw_objects_settle_block(objects, 5, &first);
	ck_assert(take(5, 0, 0) && take(5, 0, 2 * BLOCK));
	block(5, 0, 3 * BLOCK);
	act(GW_ACT_PIECE_CHECK, 5, 0);
	ck_assert_int_eq(world_wait(&w, 1)->kind, GW_EV_PIECE_OK);
}
END_TEST

/* The swarm keeps the early block and stores it later. In the second round, the lane gathers the rest in a file. */
START_TEST(a_piece_may_begin_before_its_object_is_open)
{
	const struct gw_m_block early = block_at(0, 0);

	gw_objects_free(objects);
	start(_i ? PIECE : 2 * PIECE);
	ck_assert(!take(5, 0, 0));
	gw_objects_settle_block(objects, 5, &early);
	opened();
	ck_assert(take(6, 1, 0));
	for (uint32_t at = BLOCK; at < PIECE; at += BLOCK)
		ck_assert(take(5, 0, at));
	whole_piece(5, 0);
	ck_assert_int_eq(world_wait(&w, 1)->kind, GW_EV_PIECE_OK);
}
END_TEST

/* Piece 0 becomes the only leaf of a piece table, and piece 1 the first piece of a large object. */
static void give_object_a_piece_table(void)
{
	m.object_pieces = GW_INLINE_DIGESTS + 1;
	m.object_bytes = (uint64_t)m.object_pieces * PIECE;
	m.table_pieces = m.digest_count = 1;
	gw_digest_of(object + PIECE, PIECE, (struct gw_digest *)object);
	gw_digest_of(object, 32 * (size_t)m.object_pieces, (struct gw_digest *)digests);
	free(signed_bytes);
	ck_assert_int_eq(gw_manifest_sign(&m, w.release.sk, &signed_bytes, &signed_n), 0);
}

/* Piece 1 is right and piece 2 is wrong. In the second round, piece 2 waits in a file. In the third, the two
 * leave no room for the table. */
START_TEST(a_piece_may_be_complete_before_the_piece_table)
{
	const uint64_t memory[] = {3 * PIECE, PIECE + BLOCK, 2 * PIECE};

	gw_objects_free(objects);
	start(memory[_i]);
	give_object_a_piece_table();
	ck_assert_int_eq(opened()->kind, GW_EV_OBJECT_OPEN);
	for (uint32_t piece = 1; piece <= 2; piece++) {
		for (uint32_t at = 0; at < PIECE; at += BLOCK) {
			const struct gw_m_block b = block_at(piece, at);

			(void)take(5, piece, at);
			block(5, piece, at);
			gw_objects_settle_block(objects, 5, &b);
		}
	}
	whole_piece(6, 0);
	ck_assert_int_eq(world_wait(&w, 1)->kind, GW_EV_PIECE_OK);
	act(GW_ACT_PIECE_CHECK, 5, 1);
	ck_assert_int_eq(world_wait(&w, 2)->kind, GW_EV_PIECE_OK);
	act(GW_ACT_PIECE_CHECK, 5, 2);
	ck_assert_int_eq(world_wait(&w, 3)->kind, GW_EV_PIECE_BAD);
}
END_TEST

START_TEST(a_full_disk_blames_no_sender)
{
	gw_objects_free(objects);
	start(PIECE);
	opened();
	write_err = GW_ENOSPACE;
	for (uint32_t at = 0; at < PIECE; at += BLOCK)
		for (uint32_t i = 0; i < 2; i++)
			(void)take(1, i, at);
	for (uint32_t i = 0; i < 2; i++) {
		whole_piece(1, i);
		ck_assert_int_eq(world_wait(&w, 1 + i)->err, GW_ENOSPACE);
	}
}
END_TEST

START_TEST(a_lane_reads_the_blocks_that_it_sends)
{
	uint8_t *frame;
	size_t n;

	have_all();
	has_lane = 1;
	get(1, BLOCK, BLOCK);
	world_rest(&w);
	ck_assert_uint_eq(world_count(&w, GW_EV_BLOCK_SENT), 0);
	ck_assert_int_eq(posted->fill(posted, &frame, &n), 0);
	ck_assert_int_eq(give_block(NULL, 9, frame, n), 0);
	ck_assert_mem_eq(sent.bytes, object + PIECE + BLOCK, BLOCK);
	posted->done(posted, 0);
	ck_assert_uint_eq(world_count(&w, GW_EV_BLOCK_SENT), 1);
	/* The last lane ends before it has taken the next block, so libzmq sends that. */
	get(2, 0, BLOCK);
	has_lane = 0;
	posted->done(posted, GW_EUNREACH);
	ck_assert_int_eq(world_wait(&w, w.seen_n)->err, 0);
	ck_assert_mem_eq(sent.bytes, object + 2 * PIECE, BLOCK);
}
END_TEST

START_TEST(what_makes_no_sense_does_nothing)
{
	struct gw_action far = {.kind = GW_ACT_BLOCK_STORE, .object = m.id, .piece = 0, .offset = UINT64_MAX - 3,
				.data = {object, 8}};

	block(1, 0, 0); /* not open */
	act(GW_ACT_PIECE_CHECK, 1, 0);
	get(0, 0, BLOCK);
	ck_assert_int_ne(w.seen[0].err, 0);
	opened();
	gw_objects_act(objects, &far);
	far.piece = PIECES;
	far.offset = 0;
	gw_objects_act(objects, &far);
	get(0, 0, GW_BLOCK_MAX + 1);
	ck_assert_int_ne(world_wait(&w, 2)->err, 0);
	world_rest(&w);
	ck_assert_uint_eq(w.seen_n, 3);
}
END_TEST

TCase *daemon_objects_tests(void)
{
	TCase *t = tcase_create("objects");

	tcase_add_checked_fixture(t, setup, teardown);
	tcase_set_timeout(t, 60);
	tcase_add_test(t, pieces_arrive_and_stay);
	tcase_add_test(t, the_loop_does_not_hash);
	tcase_add_test(t, a_wrong_piece_names_its_sender);
	tcase_add_test(t, only_what_the_root_allows_is_opened);
	tcase_add_test(t, blocks_are_served);
	tcase_add_test(t, what_the_disk_changed_is_not_served);
	tcase_add_test(t, a_file_that_shrinks_is_fetched_again);
	tcase_add_loop_test(t, a_piece_that_cannot_be_read_is_fetched_again, 0, 2);
	tcase_add_test(t, an_object_in_doubt_is_verified_again);
	tcase_add_test(t, what_waits_at_the_end_is_let_go);
	tcase_add_test(t, dropped_objects_leave_the_disk);
	tcase_add_test(t, an_object_that_is_being_opened_is_dropped_too);
	tcase_add_test(t, what_was_never_opened_is_dropped_too);
	tcase_add_test(t, an_object_in_use_stays_readable);
	tcase_add_test(t, a_full_disk_is_told);
	tcase_add_test(t, what_a_failed_sync_forgot_is_told);
	tcase_add_test(t, a_piece_is_not_believed_whose_sync_failed_under_it);
	tcase_add_test(t, gathering_has_a_bound);
	tcase_add_test(t, a_piece_that_was_let_go_half_way_blames_nobody);
	tcase_add_test(t, nothing_stays_gathered_of_a_whole_object);
	tcase_add_loop_test(t, a_lane_verifies_and_writes_its_pieces, 0, 2);
	tcase_add_test(t, blocks_that_the_swarm_declines_are_forgotten);
	tcase_add_loop_test(t, a_piece_may_begin_before_its_object_is_open, 0, 2);
	tcase_add_loop_test(t, a_piece_may_be_complete_before_the_piece_table, 0, 3);
	tcase_add_test(t, a_full_disk_blames_no_sender);
	tcase_add_test(t, a_lane_reads_the_blocks_that_it_sends);
	tcase_add_test(t, what_makes_no_sense_does_nothing);
	return t;
}
