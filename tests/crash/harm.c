/*
 * A host whose disk refuses, and one whose files were changed behind its back. Each call of the file table fails once, while the
 * host starts and while it works; each file of its state folder is removed, cut, damaged, or takes the place of another. The
 * host says which file it is about, or helps itself; it serves nothing wrong; and once the disk is well again it goes on.
 */
#include <string.h>

#include "tests/unit/support/unit.h"
#include "host.h"

enum { FILES_MAX = 256, PATH = 200 };

static const int errors[] = {GW_EIO, GW_ENOSPACE, GW_EACCESS};

static struct crash_fs *settled; /* the disk of a host that was told all there is */
static struct host_told told;

static void must(int err, const struct host *h)
{
	ck_assert_msg(!err, "%s", h->why.text);
}

static void setup(void)
{
	struct host h;

	host_setup();
	memset(&told, 0, sizeof told);
	settled = host_disk(unit_seed());
	must(host_join(&h, settled, 0), &h);
	must(host_start(&h, settled, 0), &h);
	must(host_publish(&h, 0, 0, &told), &h);
	host_settle(&h, &told);
	must(host_revoke(&h, &told), &h);
	must(host_meet(&h, &told), &h);
	must(host_publish(&h, 1, 0, &told), &h);
	host_settle(&h, &told);
	host_stop(&h);
	crash_fs_settle(settled);
}

static void teardown(void)
{
	crash_fs_free(settled);
	host_teardown();
}

/* A message is of use when it says where. */
static void names_a_file(const struct host *h, int err)
{
	ck_assert_msg(strchr(h->why.text, '/') != NULL, "error %d: \"%s\" names no file", err, h->why.text);
}

/* --- calls that fail --- */

static uint64_t calls_of_a_start(void)
{
	struct crash_fs *disk = crash_fs_copy(settled, 0);
	uint64_t calls;
	struct host h;

	must(host_start(&h, disk, 0), &h);
	calls = crash_fs_calls(disk);
	host_stop(&h);
	crash_fs_free(disk);
	return calls;
}

START_TEST(any_call_refused_while_it_starts)
{
	uint64_t calls = calls_of_a_start();

	ck_assert_uint_gt(calls, 100);
	for (uint64_t call = 1; call <= calls; call++) {
		struct crash_fs *disk = crash_fs_copy(settled, call);
		struct host h;
		int err;

		crash_fs_fail_call(disk, call, errors[_i]);
		err = host_start(&h, disk, 0);
		crash_fs_fail_call(disk, 0, 0);
		if (err) {
			names_a_file(&h, err);
			must(host_start(&h, disk, 0), &h);
		} else if (!host_announces(&h)) {
			host_pass(&h); /* what the disk did not give or take at once */
		}
		h.lacks_tables = !err; /* an anchor brings one that could not be read */
		host_check(&h, &told);
		host_stop(&h);
		crash_fs_free(disk);
	}
}
END_TEST

/* What it does after the call that fails is up to the call; then all must work, and be there when the power fails. */
static int work_with_a_refusal(uint64_t call, int err)
{
	struct crash_fs *disk = crash_fs_copy(settled, call);
	struct host_told more = told;
	struct host h;
	int met;

	must(host_start(&h, disk, 0), &h);
	crash_fs_fail_call(disk, call, err);
	call += crash_fs_calls(disk);
	if (host_publish(&h, 2, 0, &more))
		ck_assert(h.why.text[0]);
	met = crash_fs_calls(disk) >= call;
	crash_fs_fail_call(disk, 0, 0);
	must(host_publish(&h, 2, 0, &more), &h);
	host_settle(&h, &more);
	/* A piece that could not be read for the mirror counts as damaged. An anchor replaces it after some seconds. */
	for (int i = 0; i < 3 && host_mirrored(&h) != 2; i++) {
		host_pass(&h);
		host_settle(&h, &more);
	}
	must(host_publish(&h, 3, 0, &more), &h);
	host_stop(&h);
	crash_fs_reboot(disk, 1);
	must(host_start(&h, disk, 0), &h);
	host_check(&h, &more);
	host_stop(&h);
	crash_fs_free(disk);
	return met;
}

START_TEST(any_call_refused_while_it_publishes)
{
	uint64_t call = 1 + (uint64_t)_i, n = 0;

	for (; work_with_a_refusal(call, errors[_i]); n++)
		call += host_stride(7);
	ck_assert_uint_gt(n, 10);
}
END_TEST

START_TEST(a_disk_that_turns_read_only)
{
	struct crash_fs *disk = crash_fs_copy(settled, 1);
	struct host h;

	crash_fs_full(disk, errors[_i]);
	if (host_start(&h, disk, 0)) {
		names_a_file(&h, errors[_i]);
		crash_fs_full(disk, 0);
		must(host_start(&h, disk, 0), &h);
		crash_fs_full(disk, errors[_i]);
	}
	ck_assert_int_eq(host_publish(&h, 2, 0, NULL), errors[_i]);
	names_a_file(&h, errors[_i]);
	crash_fs_full(disk, 0);
	must(host_publish(&h, 2, 0, NULL), &h);
	host_stop(&h);
	crash_fs_free(disk);
}
END_TEST

/* What it is told while the disk refuses, it acts on, and writes down as soon as it can. */
START_TEST(what_was_refused_is_written_later)
{
	struct crash_fs *disk = host_disk(2);
	struct host_told later = {0};
	struct host h;

	must(host_join(&h, disk, 0), &h);
	must(host_start(&h, disk, 0), &h);
	crash_fs_full(disk, errors[_i]);
	must(host_revoke(&h, &later), &h);
	ck_assert_int_eq(host_meet(&h, NULL), errors[_i]);
	host_check(&h, &later);
	crash_fs_full(disk, 0);
	host_pass(&h);
	crash_fs_die_at(disk, 1); /* it is not asked to stop: that would write it as well */
	host_stop(&h);
	crash_fs_reboot(disk, 1);
	atomic_store(&later.met, 1);
	must(host_start(&h, disk, 0), &h);
	host_check(&h, &later);
	host_stop(&h);
	crash_fs_free(disk);
}
END_TEST

/* --- files that somebody changed --- */

struct files {
	struct gw_fs *fs;
	const char *folder;
	char path[FILES_MAX][PATH];
	size_t n;
};

static int add_file(void *ctx, const char *name)
{
	struct files *f = ctx;
	const char *folder = f->folder;
	char path[PATH];
	struct gw_stat st;

	(void)snprintf(path, sizeof path, "%s/%s", folder, name);
	ck_assert_int_eq(gw_fs_stat(f->fs, path, &st), 0);
	if (st.type == GW_FILE_DIR) {
		f->folder = path;
		ck_assert_int_eq(gw_fs_list(f->fs, path, add_file, f), 0);
		f->folder = folder;
		return 0;
	}
	if (st.type == GW_FILE_LINK)
		return 0;
	ck_assert_uint_lt(f->n, FILES_MAX);
	(void)strcpy(f->path[f->n++], path);
	return 0;
}

enum change { GONE, EMPTY, HALF, A_BIT, ANOTHERS, CHANGES };

static void change_file(struct gw_fs *fs, const char *path, enum change change, const char *other)
{
	size_t n, m;
	uint8_t *p, *q;

	if (change == GONE) {
		ck_assert_int_eq(gw_fs_unlink(fs, path), 0);
		return;
	}
	p = read_whole(fs, path, &n);
	q = read_whole(fs, other, &m);
	if (change == A_BIT && n)
		p[n / 2] ^= 16;
	if (change == ANOTHERS)
		write_whole(fs, path, q, m);
	else
		write_whole(fs, path, p, change == EMPTY ? 0 : change == HALF ? n / 2 : n);
	free(p);
	free(q);
}

static const char *leaf(const char *path)
{
	return strrchr(path, '/') + 1;
}

/* It starts and serves nothing wrong, or says which file it cannot do without. */
static void start_after(struct crash_fs *disk, const char *path, enum change change)
{
	struct host h;
	int err = host_start(&h, disk, 0);

	if (err) {
		ck_assert_msg(strstr(h.why.text, leaf(path)) != NULL, "%s, change %d: \"%s\" does not name it", path, change, h.why.text);
		ck_assert_msg(strstr(h.why.text, "restore") || strstr(h.why.text, "--join"), "%s, change %d: \"%s\" does not say what to do",
			      path, change, h.why.text);
		return;
	}
	host_check_served(&h);
	host_stop(&h);
}

START_TEST(any_file_changed_between_two_lives)
{
	struct files f = {.fs = crash_fs_table(settled), .folder = "/state"};

	ck_assert_int_eq(gw_fs_list(f.fs, f.folder, add_file, &f), 0);
	ck_assert_uint_gt(f.n, 20);
	for (size_t i = 0; i < f.n; i++) {
		struct crash_fs *disk = crash_fs_copy(settled, i);

		change_file(crash_fs_table(disk), f.path[i], (enum change)_i, f.path[(i + 1) % f.n]);
		start_after(disk, f.path[i], (enum change)_i);
		crash_fs_free(disk);
	}
}
END_TEST

static Suite *suite(void)
{
	Suite *s = suite_create("crash/harm");
	TCase *t = tcase_create("harm");

	tcase_add_checked_fixture(t, setup, teardown);
	tcase_set_timeout(t, 600);
	tcase_add_loop_test(t, any_call_refused_while_it_starts, 0, 3);
	tcase_add_loop_test(t, any_call_refused_while_it_publishes, 0, 3);
	tcase_add_loop_test(t, a_disk_that_turns_read_only, 1, 3);
	tcase_add_loop_test(t, what_was_refused_is_written_later, 0, 3);
	tcase_add_loop_test(t, any_file_changed_between_two_lives, 0, CHANGES);
	suite_add_tcase(s, t);
	return s;
}

UNIT_MAIN(suite)
