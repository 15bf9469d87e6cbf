/*
 * The checkpoint folders that engines start from, under every cut: made of an anchor, brought forward over several versions in place,
 * swept. At every moment CURRENT is a version, whole, whose table is known; and the host can go on.
 */
#include <string.h>

#include "tests/unit/layers/daemon/daemon_world.h"
#include "tests/unit/support/unit.h"
#include "crash_fs.h"
#include "daemon/rollout/folders.h"
#include "patch/diff/diff.h"
#include "weights/checkpoint.h"

enum { VERSIONS = 4 };

static const uint8_t run[16] = {1, 2, 3};

static struct crash_fs *disk;
static struct gw_patch *patches[VERSIONS]; /* the first is an anchor */
static uint8_t *bytes[VERSIONS];
static struct gw_pool pool;

struct folders_life {
	struct gw_fs *fs;
	struct gw_versions *versions;
	struct gw_folders *folders;
};

/* --- versions and patches --- */

static struct gw_checkpoint *open_version(struct gw_fs *fs, int v)
{
	struct gw_checkpoint *c;
	char path[16];

	(void)snprintf(path, sizeof path, "/v%d", v);
	ck_assert_int_eq(gw_checkpoint_open(&c, fs, path, NULL), 0);
	return c;
}

static void make_patch(struct gw_fs *fs, int v)
{
	struct gw_checkpoint *old = v ? open_version(fs, v - 1) : NULL, *new = open_version(fs, v);
	size_t n;

	ck_assert_int_eq(gw_diff(old, new, fs, &pool, NULL, "/patch", NULL, NULL), 0);
	gw_checkpoint_close(old);
	gw_checkpoint_close(new);
	bytes[v] = read_whole(fs, "/patch", &n);
	ck_assert_int_eq(gw_patch_open(&patches[v], bytes[v], n, NULL), 0);
	ck_assert_int_eq(gw_fs_unlink(fs, "/patch"), 0);
}

static void setup(void)
{
	struct gw_fs *fs;
	struct model m;
	struct gw_rng rng;
	char path[16];

	pool = gw_pool_serial();
	disk = crash_fs_new(unit_seed());
	fs = crash_fs_table(disk);
	gw_rng_init(&rng, unit_seed());
	world_model(&m, &rng);
	for (int v = 0; v < VERSIONS; v++) {
		(void)snprintf(path, sizeof path, "/v%d", v);
		model_write(&m, fs, path);
		make_patch(fs, v);
		world_step(&m, &rng);
	}
	model_free(&m);
	ck_assert_int_eq(gw_fs_mkdir(fs, "/state"), 0);
	crash_fs_settle(disk);
}

static void teardown(void)
{
	for (int v = 0; v < VERSIONS; v++) {
		gw_patch_close(patches[v]);
		free(bytes[v]);
	}
	crash_fs_free(disk);
}

/* --- a life --- */

static void begin(struct folders_life *l, struct crash_fs *on)
{
	l->fs = crash_fs_table(on);
	ck_assert_int_eq(gw_versions_open(&l->versions, l->fs, "/state", NULL), 0);
	ck_assert_int_eq(gw_folders_open(&l->folders, l->fs, "/state", "demo", l->versions, NULL), 0);
}

static void end(struct folders_life *l)
{
	gw_folders_free(l->folders);
	gw_versions_free(l->versions);
}

/* As the daemon does it: the table first, since an engine may start from the folder as soon as it is there. */
static void keep_table(struct folders_life *l, uint64_t version)
{
	struct gw_table *t = NULL, *next;

	for (uint64_t v = 0; v <= version; v++) {
		ck_assert_int_eq(gw_table_patched(&pool, t, patches[v], run, v, &next, NULL), 0);
		gw_table_free(t);
		t = next;
	}
	ck_assert_int_eq(gw_versions_keep(l->versions, t, NULL, NULL), 0);
	gw_table_free(t);
}

static void go_to(struct folders_life *l, uint64_t version)
{
	struct gw_diag why = {""};
	uint64_t at = 0;
	uint8_t of[16];
	int err;

	keep_table(l, version);
	if (!gw_folders_current(l->folders, of, &at)) {
		err = gw_folders_make(l->folders, patches[0], run, 0, 0, &pool, &why);
		ck_assert_msg(!err, "%s", why.text);
	}
	if (at == version)
		return;
	err = gw_folders_forward(l->folders, (const struct gw_patch *const *)patches + at + 1, version - at, run, version, &pool, &why);
	ck_assert_msg(!err, "%s", why.text);
}

/* --- what must hold --- */

struct promise {
	int any;
	uint64_t version; /* CURRENT was at least that */
};

static uint64_t check_current(struct folders_life *l, const struct promise *p)
{
	struct gw_table *t;
	uint64_t version;
	uint8_t of[16];
	char source[16];

	if (!gw_folders_current(l->folders, of, &version)) {
		ck_assert(!p->any);
		return 0;
	}
	ck_assert(!p->any || version >= p->version);
	(void)snprintf(source, sizeof source, "/v%llu", (unsigned long long)version);
	ck_assert(same_tree(l->fs, "/state/checkpoints/demo/CURRENT/.", source));
	t = gw_versions_find(l->versions, of, version);
	ck_assert_ptr_nonnull(t);
	gw_table_free(t);
	return version;
}

static void recover(void *ctx, struct crash_fs *left, int power_cut)
{
	const struct promise last = {1, VERSIONS - 1};
	struct folders_life l;

	(void)power_cut;
	begin(&l, left);
	(void)check_current(&l, ctx);
	go_to(&l, VERSIONS - 1);
	gw_folders_sweep(l.folders);
	(void)check_current(&l, &last);
	end(&l);
}

START_TEST(folders_cut_anywhere)
{
	struct promise p = {0};
	struct folders_life l;

	crash_fs_watch(disk, crash_fs_most(8), recover, &p);
	begin(&l, disk);
	go_to(&l, 0);
	p.any = 1;
	go_to(&l, 2);
	p.version = 2;
	gw_folders_sweep(l.folders);
	go_to(&l, 3);
	end(&l);
	crash_fs_say("checkpoint folders");
	ck_assert_uint_gt(crash_fs_states(), 500);
}
END_TEST

static const struct gw_fs_ops *plain;
static uint64_t written;
static int merged_patch_fits;

static int open_if_it_fits(struct gw_fs *fs, const char *path, unsigned flags, struct gw_file **out)
{
	return !merged_patch_fits && strstr(path, "next.patch") ? GW_ENOSPACE : plain->open(fs, path, flags, out);
}

static int count_and_write(struct gw_fs *fs, struct gw_file *f, const void *p, size_t n, uint64_t at)
{
	written += n;
	return plain->pwrite(fs, f, p, n, at);
}

static uint64_t written_for_all_steps(int fits)
{
	struct crash_fs *copy = crash_fs_copy(disk, unit_seed());
	struct folders_life l;
	struct gw_fs_ops ops;

	begin(&l, copy);
	go_to(&l, 0);
	plain = l.fs->ops;
	ops = *plain;
	ops.open = open_if_it_fits;
	ops.pwrite = count_and_write;
	l.fs->ops = &ops;
	merged_patch_fits = fits;
	written = 0;
	go_to(&l, VERSIONS - 1);
	l.fs->ops = plain;
	(void)check_current(&l, &(struct promise){1, VERSIONS - 1});
	end(&l);
	crash_fs_free(copy);
	return written;
}

START_TEST(steps_are_merged_unless_that_does_not_fit)
{
	ck_assert_uint_lt(written_for_all_steps(1), written_for_all_steps(0));
}
END_TEST

static int open_unless_it_is_a_log(struct gw_fs *fs, const char *path, unsigned flags, struct gw_file **out)
{
	return flags != GW_OPEN_READ && strstr(path, "godwit-redo") ? GW_ENOSPACE : open_if_it_fits(fs, path, flags, out);
}

/* The first step is written as a whole model, and then the redo log of the second does not fit. */
START_TEST(a_failed_update_frees_its_space)
{
	struct folders_life l;
	struct gw_fs_ops ops;
	struct gw_stat st;

	begin(&l, disk);
	go_to(&l, 0);
	plain = l.fs->ops;
	ops = *plain;
	ops.open = open_unless_it_is_a_log;
	l.fs->ops = &ops;
	merged_patch_fits = 0;
	ck_assert_int_eq(gw_folders_forward(l.folders, (const struct gw_patch *const *)patches + 1, 2, run, 2, &pool, NULL),
			 GW_ENOSPACE);
	l.fs->ops = plain;
	ck_assert_int_eq(gw_fs_stat(l.fs, "/state/checkpoints/demo/next", &st), GW_ENOENT);
	ck_assert_uint_eq(check_current(&l, &(struct promise){1, 0}), 0);
	end(&l);
}
END_TEST

static Suite *suite(void)
{
	Suite *s = suite_create("crash/folders");
	TCase *t = tcase_create("folders");

	tcase_add_checked_fixture(t, setup, teardown);
	tcase_set_timeout(t, 600);
	tcase_add_test(t, folders_cut_anywhere);
	tcase_add_test(t, steps_are_merged_unless_that_does_not_fit);
	tcase_add_test(t, a_failed_update_frees_its_space);
	suite_add_tcase(s, t);
	return s;
}

UNIT_MAIN(suite)
