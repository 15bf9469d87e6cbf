/*
 * What a host keeps for its next start: refused, or kept again it is the same. The first byte says which file; the rest
 * is its bytes, whose digest is put right here where it has one (not with the highest bit set).
 */
#include "fuzz.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "base/log.h"
#include "base/num.h"
#include "base/publish.h"
#include "board/board.h"
#include "daemon/state/identity.h"
#include "daemon/publish/publish_record.h"
#include "island/flip.h"
#include "engine/table.h"
#include "io/os/store/store_impl.h"

const char fuzz_name[] = "state";

enum { GIVEN_MAX = 8192, PIECES = 77, RECORDS_MAX = GIVEN_MAX / 2 };

/* --- a disk of one file: what is given, and what is written in its place --- */

static struct gw_wr given, written;

static int do_open(struct gw_fs *fs, const char *path, unsigned flags, struct gw_file **out)
{
	(void)path;
	if (flags & GW_OPEN_CREATE)
		written.n = 0;
	*out = (struct gw_file *)fs;
	return 0;
}

static void do_close(struct gw_fs *fs, struct gw_file *f)
{
	(void)fs, (void)f;
}

static int do_fstat(struct gw_fs *fs, struct gw_file *f, struct gw_stat *st)
{
	(void)fs, (void)f;
	*st = (struct gw_stat){.type = GW_FILE_REGULAR, .size = given.n};
	return 0;
}

static int do_pread(struct gw_fs *fs, struct gw_file *f, void *p, size_t n, uint64_t at)
{
	(void)fs, (void)f;
	assert(at <= given.n && n <= given.n - at);
	if (n)
		memcpy(p, given.p + at, n);
	return 0;
}

static int do_pwrite(struct gw_fs *fs, struct gw_file *f, const void *p, size_t n, uint64_t at)
{
	(void)fs, (void)f;
	assert(at == written.n);
	gw_wr_bytes(&written, p, n);
	return written.err;
}

static int do_sync(struct gw_fs *fs, struct gw_file *f)
{
	(void)fs, (void)f;
	return 0;
}

static int do_path(struct gw_fs *fs, const char *path)
{
	(void)fs, (void)path;
	return 0;
}

static int do_rename(struct gw_fs *fs, const char *from, const char *to)
{
	(void)fs, (void)from, (void)to;
	return 0;
}

static uint64_t do_nonce(struct gw_fs *fs)
{
	(void)fs;
	return 1;
}

static const struct gw_fs_ops ops = {
	.open = do_open,
	.close = do_close,
	.fstat = do_fstat,
	.pread = do_pread,
	.pwrite = do_pwrite,
	.sync = do_sync,
	.unlink = do_path,
	.sync_dir = do_path,
	.rename = do_rename,
	.nonce = do_nonce,
};
static struct gw_fs disk = {&ops};

static void check_same(void)
{
	assert(!written.err && written.n == given.n && (!given.n || !memcmp(written.p, given.p, given.n)));
}

/* --- the files --- */

static void seal_behind(void)
{
	struct gw_digest d;

	gw_digest_of(given.p, given.n, &d);
	gw_wr_bytes(&given, d.b, sizeof d.b);
}

static int append(void *ctx, uint64_t at, const void *p, size_t n)
{
	struct gw_wr *w = ctx;

	assert(at == w->n);
	gw_wr_bytes(w, p, n);
	return w->err;
}

static void table(int seal)
{
	struct gw_table *t;

	if (seal)
		seal_behind();
	if (gw_table_read(given.p, given.n, &t, NULL))
		return;
	(void)gw_table_write(t, NULL, append, &written);
	check_same();
	for (uint32_t i = 0; i < gw_table_rows(t); i++)
		assert(gw_table_find(t, gw_table_row(t, i)->name) == gw_table_row(t, i));
	assert(!gw_table_find(t, "") && gw_table_version(t) == gw_le64(given.p + 24) &&
	       !memcmp(gw_table_run(t), given.p + 8, 16));
	gw_table_free(t);
}

static void have(int seal)
{
	static const struct gw_digest id = {"an object"};
	uint8_t bitmap[(PIECES + 7) / 8];

	if (seal)
		seal_behind();
	if (gw_have_load(&disk, "d", &id, PIECES, bitmap))
		return;
	assert(bitmap[PIECES / 8] >> PIECES % 8 == 0);
	assert(!gw_have_save(&disk, "d", &id, PIECES, bitmap, NULL) && written.n == given.n);
}

/* A slot of the store: magic and digest stand before its bytes. */
static void publisher(int seal)
{
	struct gw_store s = {.fs = &disk, .slots = (char[]){"slots"}};
	struct gw_publish_record r;
	struct gw_digest d;

	if (seal) {
		gw_digest_of(given.p, given.n, &d);
		if (!gw_wr_reserve(&given, 40))
			return;
		memmove(given.p + 40, given.p, given.n - 40);
		memcpy(given.p, "GWSLOT1", 8);
		memcpy(given.p + 8, d.b, sizeof d.b);
	}
	if (gw_publish_record_get(&r, &s, "publish", NULL))
		return;
	assert(!gw_publish_record_put(&r, &s, "publish", NULL));
	/* Of an earlier release: then it had no list of skips. */
	assert(written.n == given.n || (!r.skip_count && written.n == given.n + 4));
	given.n = 0;
	gw_wr_bytes(&given, written.p, written.n);
	assert(!gw_publish_record_get(&r, &s, "publish", NULL) && !gw_publish_record_put(&r, &s, "publish", NULL));
	check_same();
	if (r.anchor_count)
		assert(gw_publish_record_start(&r) == r.anchors[r.anchor_count - 1].to);
	(void)gw_publish_record_skip_from_start(&r);
}

struct members {
	struct gw_bytes v[RECORDS_MAX];
	size_t n, at;
};

static int take_member(void *ctx, const void *record, size_t n)
{
	struct members *m = ctx;

	m->at += 2;
	assert(m->at + n <= given.n && (!n || !memcmp(given.p + m->at, record, n)));
	m->v[m->n++] = (struct gw_bytes){given.p + m->at, n};
	m->at += n;
	return 0;
}

static void members(void)
{
	static struct gw_config cfg = {.host_state = "d"};
	static struct members m;

	m.n = m.at = 0;
	assert(!gw_identity_members(&disk, &cfg, take_member, &m, NULL));
	assert(!gw_identity_save_members(&disk, &cfg, m.v, m.n, NULL));
	assert(written.n == m.at && (!m.at || !memcmp(written.p, given.p, m.at))); /* a damaged tail is left out */
}

static void board(void)
{
	struct gw_board_config cfg = {.persisted = {given.p, given.n}};
	struct gw_event ev = {.kind = GW_EV_START, .now_ns = 1, .wall_ns = 1};
	struct gw_actions out;
	struct gw_board *b;

	if (gw_board_new(&b, &cfg, NULL))
		return;
	gw_actions_init(&out);
	assert(!gw_board_step(b, &ev, &out));
	gw_actions_free(&out);
	gw_board_free(b);
}

static void island(void)
{
	struct gw_flip_config cfg = {.stored = {given.p, given.n}};
	struct gw_flip_event ev = {.kind = GW_FE_TIMER, .now_ns = 1};
	struct gw_flip_actions out = {0};
	struct gw_flip *f;

	if (gw_flip_new(&f, &cfg, NULL))
		return;
	assert(!gw_flip_step(f, &ev, &out));
	free(out.v);
	gw_flip_free(f);
}

int LLVMFuzzerTestOneInput(const uint8_t *p, size_t n)
{
	int seal = n && !(p[0] & 0x80);

	if (!n || n > GIVEN_MAX - 64)
		return 0;
	if (!given.max) {
		gw_wr_init(&given, GIVEN_MAX);
		gw_wr_init(&written, GIVEN_MAX + 64);
		gw_log_setup(GW_LOG_ERR, GW_LOG_TEXT, NULL); /* a damaged list of members is worth a warning */
	}
	given.n = written.n = 0;
	gw_wr_bytes(&given, p + 1, n - 1);
	switch (p[0] % 6) {
	case 0:
		table(seal);
		break;
	case 1:
		have(seal);
		break;
	case 2:
		publisher(seal);
		break;
	case 3:
		members();
		break;
	case 4:
		board();
		break;
	default:
		island();
		break;
	}
	return 0;
}
