/* The store without crashes: its rules, damage that it finds, its files as proto/STORE.md has them, and many threads at once. */
#include <pthread.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>

#include "tests/unit/support/os.h"
#include "base/path.h"
#include "base/publish.h"
#include "io/os/files/fs_os.h"
#include "io/os/store/store_impl.h"
#include "io/os/threads/thread.h"
#include "sample.h"

/* A store with the whole object, as a host leaves it that has fetched it. */
static void fill(struct gw_fs *fs, const struct sample *s)
{
	struct gw_store *st;
	struct gw_object *o;

	ck_assert_int_eq(gw_store_open(&st, fs, "/state", 0, NULL), 0);
	ck_assert_int_eq(gw_object_open(&o, st, &s->m, s->signed_bytes, sizeof s->signed_bytes, NULL), 0);
	for (uint32_t i = 0; i < s->pieces; i++)
		ck_assert_int_eq(put_piece(o, s, i), 0);
	ck_assert_int_eq(gw_object_sync(o, NULL), 0);
	ck_assert_int_eq(gw_store_put(st, "counter", "1234567", 8, NULL), 0);
	gw_object_close(o);
	gw_store_free(st);
}

START_TEST(the_rules_of_writing_and_checking)
{
	static struct sample s, other;
	struct crash_fs *c = crash_fs_new(1);
	struct gw_store *st;
	struct gw_object *o, *same;
	struct gw_object_view v;
	uint8_t b[10];

	make_sample(&s, 6, 1);
	make_sample(&other, 7, 1);
	ck_assert_int_eq(gw_store_open(&st, crash_fs_table(c), "/state", 2 * OBJECT, NULL), 0);
	ck_assert_int_eq(gw_object_open(&o, st, &s.m, other.signed_bytes, sizeof other.signed_bytes, NULL), GW_EDIGEST);
	ck_assert_int_eq(gw_object_open(&o, st, &s.m, s.signed_bytes, sizeof s.signed_bytes, NULL), 0);
	ck_assert_int_eq(gw_object_open(&same, st, &s.m, s.signed_bytes, sizeof s.signed_bytes, NULL), 0);
	ck_assert_ptr_eq(o, same);
	gw_object_close(same);
	ck_assert_int_eq(gw_object_open(&same, st, &other.m, other.signed_bytes, sizeof other.signed_bytes, NULL), GW_ENOSPACE);
	/* The table, then what it vouches for. */
	ck_assert_int_eq(put_piece(o, &s, 1), GW_EAGAIN);
	ck_assert_int_eq(put_piece(o, &other, 0), GW_EDIGEST);
	ck_assert_int_eq(put_piece(o, &s, 0), 0);
	ck_assert_int_eq(put_piece(o, &other, 1), GW_EDIGEST);
	ck_assert_int_eq(gw_object_read(o, 1, 0, b, 1), GW_ENOENT);
	ck_assert_int_eq(put_piece(o, &s, 1), 0);
	ck_assert_int_eq(put_piece(o, &s, 1), GW_EEXIST);
	/* Bounds: a whole piece, the last one's size its own. */
	ck_assert_int_eq(gw_object_put(o, 2, s.object, PIECE - 1, 0), GW_EINVAL);
	ck_assert_int_eq(gw_object_put(o, 5, s.object, PIECE, 0), GW_EINVAL);
	ck_assert_int_eq(gw_object_put(o, 6, s.object, PIECE, 0), GW_EINVAL);
	ck_assert_int_eq(gw_object_put(o, 2, s.object, 0, 0), GW_EINVAL);
	ck_assert_int_eq(gw_object_read(o, 1, PIECE, b, 1), GW_EINVAL);
	ck_assert_int_eq(gw_object_check(o, 6, 0), GW_EINVAL);
	ck_assert_int_eq(gw_object_map(o, &v), GW_ESTATE);
	/* When a sync is due. */
	ck_assert_int_eq(gw_store_sync_due(st, 6), 0);
	ck_assert_int_eq(gw_store_sync_due(st, 5 + GW_STORE_GROUP_NS), 1);
	ck_assert_int_eq(gw_store_sync(st, NULL, NULL), 0);
	ck_assert_int_eq(gw_store_sync_due(st, UINT64_MAX), 0);
	/* Damage that is found later. */
	gw_object_close(o);
	ck_assert_int_eq(gw_object_open(&o, st, &s.m, s.signed_bytes, sizeof s.signed_bytes, NULL), 0);
	ck_assert_uint_eq(gw_object_have_count(o), 2);
	gw_object_close(o);
	gw_store_free(st);
	crash_fs_free(c);
}
END_TEST

static int count_id(void *ctx, const struct gw_digest *id)
{
	(void)id;
	++*(int *)ctx;
	return 0;
}

START_TEST(damage_is_found_and_never_claimed)
{
	static struct sample s;
	struct crash_fs *c = crash_fs_new((uint64_t)_i);
	struct gw_store *st;
	struct gw_object *o;
	struct gw_diag why = {""};
	char path[200];
	uint8_t *p, have;
	size_t n;

	make_sample(&s, 8, 0);
	fill(crash_fs_table(c), &s);
	object_file(&s, "data", path);
	crash_fs_damage(c, path, 5);
	crash_fs_damage(c, "state/slots/counter", 44);
	ck_assert_int_eq(gw_store_open(&st, crash_fs_table(c), "/state", 0, NULL), 0);
	ck_assert_int_eq(gw_store_get(st, "counter", &p, &n, &why), GW_EDIGEST);
	ck_assert(strstr(why.text, "counter"));
	ck_assert_int_eq(gw_object_open(&o, st, &s.m, s.signed_bytes, sizeof s.signed_bytes, NULL), 0);
	ck_assert_int_eq(gw_object_check(o, 0, 0), GW_EDIGEST);
	ck_assert_uint_eq(gw_object_have_count(o), DATA_PIECES - 1);
	ck_assert_int_eq(gw_object_sync(o, NULL), 0);
	gw_object_close(o);
	ck_assert_int_eq(gw_object_open(&o, st, &s.m, s.signed_bytes, sizeof s.signed_bytes, NULL), 0);
	ck_assert_uint_eq(gw_object_have_count(o), DATA_PIECES - 1);
	ck_assert_int_eq(put_piece(o, &s, 0), 0);
	check_whole(o, &s);
	ck_assert_int_eq(gw_object_sync(o, NULL), 0);
	gw_object_close(o);
	gw_store_free(st);
	crash_fs_reboot(c, 1);
	ck_assert_int_eq(gw_store_open(&st, crash_fs_table(c), "/state", 0, NULL), 0);
	ck_assert_int_eq(gw_object_open(&o, st, &s.m, s.signed_bytes, sizeof s.signed_bytes, NULL), 0);
	check_whole(o, &s);
	/* What `have` says is not taken for true where it can be seen by others. */
	gw_object_close(o);
	crash_fs_damage(c, path, PIECE + PIECE / 2 + 5000);
	ck_assert_int_eq(gw_object_open(&o, st, &s.m, s.signed_bytes, sizeof s.signed_bytes, NULL), 0);
	ck_assert_uint_eq(gw_object_have_count(o), DATA_PIECES);
	ck_assert_int_eq(gw_object_read(o, 1, 0, &have, 1), GW_EDIGEST);
	ck_assert_int_eq(gw_object_read(o, 1, 0, &have, 1), GW_ENOENT);
	/* Half of it is fetched anew when the power fails: again it is claimed, and again it is not served. */
	crash_fs_fail_at(c, 1, GW_EIO);
	ck_assert_int_eq(put_piece(o, &s, 1), GW_EIO);
	gw_object_close(o);
	gw_store_free(st);
	crash_fs_reboot(c, 1);
	ck_assert_int_eq(gw_store_open(&st, crash_fs_table(c), "/state", 0, NULL), 0);
	ck_assert_int_eq(gw_object_open(&o, st, &s.m, s.signed_bytes, sizeof s.signed_bytes, NULL), 0);
	ck_assert_int_eq(gw_object_read(o, 1, 0, &have, 1), GW_EDIGEST);
	ck_assert_int_eq(put_piece(o, &s, 1), 0);
	ck_assert_int_eq(gw_object_sync(o, NULL), 0);
	gw_object_close(o);
	gw_store_free(st);
	crash_fs_reboot(c, 1);
	ck_assert_int_eq(gw_store_open(&st, crash_fs_table(c), "/state", 0, NULL), 0);
	ck_assert_int_eq(gw_object_open(&o, st, &s.m, s.signed_bytes, sizeof s.signed_bytes, NULL), 0);
	ck_assert_int_eq(gw_object_read(o, 1, 0, &have, 1), 0);
	gw_object_close(o);
	/* The record of pieces: as good as none. */
	object_file(&s, "have", path);
	for (uint64_t byte = 0; byte < 8 + 32 + 4 + 1 + 32; byte += 7) {
		crash_fs_damage(c, path, byte);
		ck_assert_int_eq(gw_object_open(&o, st, &s.m, s.signed_bytes, sizeof s.signed_bytes, NULL), 0);
		/* Perhaps some by the other list: those were verified. */
		ck_assert_uint_lt(gw_object_have_count(o), DATA_PIECES);
		gw_object_have(o, &have);
		for (uint32_t i = 0; i < DATA_PIECES; i++) {
			if (have >> i & 1)
				check_piece(o, &s, i);
		}
		gw_object_close(o);
	}
	object_file(&s, "manifest", path);
	crash_fs_damage(c, path, 100);
	ck_assert_int_eq(gw_store_manifest(st, &s.m.id, &p, &n), GW_EDIGEST);
	gw_store_free(st);
	crash_fs_free(c);
}
END_TEST

START_TEST(a_slot_holds_its_own_value)
{
	/* As releases before this one wrote it. */
	static const uint8_t old[] = {0x47, 0x57, 0x53, 0x4c, 0x4f, 0x54, 0x31, 0x00, 0x2f, 0x00, 0x39, 0xe9, 0x3a, 0x27, 0x22, 0x1f, 0xcf,
				      0x65, 0x7f, 0xb8, 0x77, 0xa1, 0xd4, 0xf6, 0x03, 0x07, 0x10, 0x61, 0x13, 0xe8, 0x85, 0x09, 0x6c, 0xb4,
				      0x4a, 0x46, 0x1c, 0xd0, 0xaf, 0xbf, 0x34, 0x32};
	struct crash_fs *c = crash_fs_new(1);
	struct gw_fs *fs = crash_fs_table(c);
	struct gw_store *st;
	uint8_t *p;
	size_t n;

	ck_assert_int_eq(gw_store_open(&st, fs, "/state", 0, NULL), 0);
	ck_assert_int_eq(gw_store_put(st, "a", "1", 1, NULL), 0);
	ck_assert_int_eq(gw_store_put(st, "b", "2", 1, NULL), 0);
	ck_assert_int_eq(gw_fs_rename(fs, "/state/slots/a", "/state/slots/b"), 0);
	ck_assert_int_eq(gw_store_get(st, "b", &p, &n, NULL), GW_EDIGEST);
	ck_assert_int_eq(gw_publish_bytes(fs, "/state/slots/old", 0, old, sizeof old, NULL), 0);
	ck_assert_int_eq(gw_store_get(st, "old", &p, &n, NULL), 0);
	ck_assert_uint_eq(n, 2);
	ck_assert_mem_eq(p, "42", 2);
	free(p);
	gw_store_free(st);
	crash_fs_free(c);
}
END_TEST

START_TEST(a_dropped_object_can_still_be_read)
{
	static struct sample s;
	struct crash_fs *c = crash_fs_new(1);
	struct gw_store *st;
	struct gw_object *o, *fresh;
	int n = 0;

	make_sample(&s, 10, 0);
	ck_assert_int_eq(gw_store_open(&st, crash_fs_table(c), "/state", 0, NULL), 0);
	ck_assert_int_eq(gw_store_drop(st, &s.m.id, NULL), GW_ENOENT);
	ck_assert_int_eq(gw_object_open(&o, st, &s.m, s.signed_bytes, sizeof s.signed_bytes, NULL), 0);
	ck_assert_int_eq(put_piece(o, &s, 0), 0);
	ck_assert_uint_eq(gw_store_bytes(st), OBJECT);
	ck_assert_int_eq(gw_store_drop(st, &s.m.id, NULL), 0);
	ck_assert_uint_eq(gw_store_bytes(st), 0);
	check_piece(o, &s, 0);
	ck_assert_int_eq(put_piece(o, &s, 1), GW_ECLOSED);
	ck_assert_int_eq(gw_object_sync(o, NULL), GW_ECLOSED);
	ck_assert_int_eq(gw_object_open(&fresh, st, &s.m, s.signed_bytes, sizeof s.signed_bytes, NULL), 0);
	ck_assert_ptr_ne(fresh, o);
	ck_assert_uint_eq(gw_object_have_count(fresh), 0);
	gw_object_close(o);
	ck_assert_int_eq(put_piece(fresh, &s, 1), 0);
	ck_assert_int_eq(gw_store_list(st, count_id, &n), 0);
	ck_assert_int_eq(n, 1);
	gw_object_close(fresh);
	gw_store_free(st);
	crash_fs_free(c);
}
END_TEST

/* --- the page proto/STORE.md --- */

/* The bytes of the worked example after that many others. */
static size_t worked(int skip, uint8_t *out, size_t cap)
{
	char path[300], line[300];
	size_t n = 0;
	FILE *f;
	int inside = 0;

	(void)snprintf(path, sizeof path, "%s/proto/STORE.md", getenv("top_srcdir") ? getenv("top_srcdir") : "..");
	f = fopen(path, "r");
	ck_assert_msg(f != NULL, "%s", path);
	while (fgets(line, sizeof line, f)) {
		int used;
		unsigned v;

		if (!strncmp(line, "Worked", 6))
			inside = skip-- == 0;
		if (!inside || strncmp(line, "    ", 4))
			continue;
		for (const char *p = line; sscanf(p, " %2x%n", &v, &used) == 1 && n < cap; p += used)
			out[n++] = (uint8_t)v;
	}
	(void)fclose(f);
	return n;
}

static void compare_file(struct gw_fs *fs, const char *path, int example)
{
	uint8_t want[200], *got;
	size_t n = worked(example, want, sizeof want), m;

	ck_assert_int_eq(gw_store_read_file(fs, path, 1000, &got, &m), 0);
	ck_assert_uint_eq(m, n);
	ck_assert_mem_eq(got, want, n);
	free(got);
}

START_TEST(files_are_as_the_page_says)
{
	struct crash_fs *c = crash_fs_new(1);
	struct gw_digest id;
	struct gw_store *st;

	for (uint8_t i = 0; i < 32; i++)
		id.b[i] = i;
	ck_assert_int_eq(gw_store_open(&st, crash_fs_table(c), "/state", 0, NULL), 0);
	ck_assert_int_eq(gw_have_save(crash_fs_table(c), "/state", &id, 9, (const uint8_t[]){1, 1}, NULL), 0);
	compare_file(crash_fs_table(c), "/state/have", 0);
	ck_assert_int_eq(gw_store_put(st, "x", "42", 2, NULL), 0);
	compare_file(crash_fs_table(c), "/state/slots/x", 1);
	gw_store_free(st);
	crash_fs_free(c);
}
END_TEST

/* --- on a real disk, from several threads --- */

struct crowd {
	struct gw_store *st;
	struct gw_object *o;
	const struct sample *s;
	atomic_uint next;
	atomic_int done;
};

static void *fetch_some(void *arg)
{
	struct crowd *c = arg;
	uint32_t piece;

	while ((piece = atomic_fetch_add(&c->next, 1)) < 2 * c->s->pieces) {
		/* Each piece is fetched by two at once, as at the end of a fetch. */
		uint32_t mine = piece % c->s->pieces;
		int err;

		do
			err = put_piece(c->o, c->s, mine);
		while (err == GW_EAGAIN);
		if (err && err != GW_EEXIST)
			return (void *)1;
	}
	return NULL;
}

static void *sync_often(void *arg)
{
	struct crowd *c = arg;

	while (!atomic_load(&c->done)) {
		if (gw_store_sync(c->st, NULL, NULL))
			return (void *)1;
		(void)gw_store_sync_due(c->st, 0);
	}
	return NULL;
}

START_TEST(many_threads_on_a_real_disk)
{
	static struct sample s;
	struct crowd c = {.s = &s};
	pthread_t t[4];
	char dir[64];
	void *r;

	make_sample(&s, 12, 0);
	ck_assert_ptr_nonnull(temp_dir(dir));
	ck_assert_int_eq(gw_store_open(&c.st, gw_fs_os(), dir, 0, NULL), 0);
	ck_assert_int_eq(gw_object_open(&c.o, c.st, &s.m, s.signed_bytes, sizeof s.signed_bytes, NULL), 0);
	for (int i = 0; i < 4; i++)
		ck_assert_int_eq(gw_thread_start(&t[i], "store", i ? fetch_some : sync_often, &c), 0);
	for (int i = 3; i >= 0; i--) {
		if (!i)
			atomic_store(&c.done, 1);
		ck_assert_int_eq(pthread_join(t[i], &r), 0);
		ck_assert_ptr_null(r);
	}
	check_whole(c.o, &s);
	gw_object_close(c.o);
	gw_store_free(c.st);
	temp_dir_remove(dir);
}
END_TEST

enum { MANY = 3 * GW_STORE_IDLE_PATCHES };

static void limit_files(rlim_t count)
{
	struct rlimit l;

	ck_assert_int_eq(getrlimit(RLIMIT_NOFILE, &l), 0);
	l.rlim_cur = count;
	ck_assert_int_eq(setrlimit(RLIMIT_NOFILE, &l), 0);
}

static void audit(struct gw_object *o)
{
	int has_more;

	ck_assert_int_eq(gw_object_audit(o, 1, &has_more, NULL), 0);
}

/* The first objects have their files closed by the end, and each of them then meets another fate. */
START_TEST(stored_objects_hold_no_descriptors)
{
	struct sample *s = calloc(MANY, sizeof *s);
	struct gw_fs *fs = gw_fs_os();
	struct gw_object *o[MANY];
	struct gw_object_view v;
	struct rlimit before;
	struct gw_store *st;
	struct gw_file *f;
	char dir[64];
	uint8_t byte;

	ck_assert_ptr_nonnull(temp_dir(dir));
	ck_assert_int_eq(getrlimit(RLIMIT_NOFILE, &before), 0);
	limit_files(MANY);
	ck_assert_int_eq(gw_store_open(&st, fs, dir, 0, NULL), 0);
	for (size_t i = 0; i < MANY; i++) {
		make_sample(&s[i], 100 + i, 0);
		s[i].m.kind = GW_KIND_TRANSITION;
		ck_assert_int_eq(gw_object_open(&o[i], st, &s[i].m, s[i].signed_bytes, sizeof s->signed_bytes, NULL), 0);
		for (uint32_t piece = 0; piece < s[i].pieces; piece++)
			ck_assert_int_eq(put_piece(o[i], &s[i], piece), 0);
		ck_assert_int_eq(gw_object_sync(o[i], NULL), 0);
	}
	audit(o[0]);
	ck_assert(!o[0]->data && !o[5]->data && o[MANY - 1]->data);

	limit_files(0);
	ck_assert_int_eq(gw_object_read(o[0], 0, 0, &byte, 1), GW_EFILES);
	check_whole(o[MANY - 1], &s[MANY - 1]);
	limit_files(MANY);
	check_whole(o[0], &s[0]);

	ck_assert_int_eq(gw_store_drop(st, &s[1].m.id, NULL), 0);
	ck_assert_int_eq(gw_object_remove_files(fs, o[2]->path), 0);
	ck_assert_int_eq(gw_object_map(o[2], &v), GW_ESTATE);
	ck_assert_int_eq(gw_fs_unlink_in(fs, o[3]->path, "data"), 0);
	ck_assert_int_eq(gw_fs_open_in(fs, o[4]->path, "data", GW_OPEN_WRITE, &f), 0);
	ck_assert_int_eq(gw_fs_resize(fs, f, OBJECT - 1), 0);
	gw_fs_close(fs, f);
	for (size_t i = 2; i <= 4; i++) {
		audit(o[i]);
		ck_assert(gw_object_was_damaged(o[i]));
		ck_assert_uint_eq(gw_object_have_count(o[i]), i == 4 ? DATA_PIECES - 1 : 0);
	}
	for (size_t i = 5; i < MANY; i++)
		check_whole(o[i], &s[i]);
	for (size_t i = 2; i <= 4; i++)
		for (uint32_t piece = 0; piece < s[i].pieces; piece++)
			ck_assert_int_eq(put_piece(o[i], &s[i], piece), i == 4 && piece < WHOLE ? GW_EEXIST : 0);
	for (size_t i = 0; i < MANY; i++) {
		check_whole(o[i], &s[i]);
		gw_object_close(o[i]);
	}
	gw_store_free(st);
	limit_files(before.rlim_cur);
	temp_dir_remove(dir);
	free(s);
}
END_TEST

TCase *store_rules_tests(void)
{
	TCase *t = tcase_create("rules");

	tcase_set_timeout(t, 120);
	tcase_add_test(t, the_rules_of_writing_and_checking);
	tcase_add_loop_test(t, damage_is_found_and_never_claimed, 0, 8);
	tcase_add_test(t, a_slot_holds_its_own_value);
	tcase_add_test(t, a_dropped_object_can_still_be_read);
	tcase_add_test(t, files_are_as_the_page_says);
	tcase_add_test(t, many_threads_on_a_real_disk);
	tcase_add_test(t, stored_objects_hold_no_descriptors);
	return t;
}
