/* Sections of a tensor table that are written apart give one table. */
#include <string.h>

#include "base/num.h"
#include "daemon/derive/object_table.h"
#include "patch/diff/diff.h"
#include "tests/crash/crash_fs.h"
#include "tests/unit/support/model.h"
#include "tests/unit/support/unit.h"
#include "trust/tensor_table.h"

enum { TENSORS = 3500, REMOVED_FIRST = 1000, REMOVED_END = 2100 }; /* One whole section has no rows. */

static int is_removed(unsigned i)
{
	return i >= REMOVED_FIRST && i < REMOVED_END;
}

/* Each tensor is one byte, which is the version's number. The names have different lengths. */
static struct gw_checkpoint *write_version(struct gw_fs *fs, const char *path, uint8_t version)
{
	struct gw_checkpoint *c;
	struct gw_wr w;
	unsigned count = 0;

	gw_wr_init(&w, SIZE_MAX / 2);
	gw_wr_u64(&w, 0);
	for (unsigned i = 0; i < TENSORS; i++) {
		if (version && is_removed(i))
			continue;
		gw_wr_print(&w, "%c\"%04u.%u\":{\"dtype\":\"U8\",\"shape\":[1],\"data_offsets\":[%u,%u]}",
			    count ? ',' : '{', i, i % 200, count, count + 1);
		count++;
	}
	gw_wr_u8(&w, '}');
	gw_put_le64(w.p, w.n - 8);
	while (count--)
		gw_wr_u8(&w, version);
	write_whole(fs, path, w.p, w.n);
	gw_wr_free(&w);
	ck_assert_int_eq(gw_checkpoint_open(&c, fs, path, NULL), 0);
	return c;
}

static void check_rows(const struct gw_wr *bytes, const struct gw_patch *patch)
{
	struct gw_tensor_table table;
	struct gw_tensor_row row;

	ck_assert_int_eq(gw_tensor_table_open(&table, bytes->p, bytes->n, NULL), 0);
	for (uint32_t i = 0; i < TENSORS; i++) {
		const struct gw_patch_tensor *t = gw_patch_tensor(patch, i);

		if (is_removed(i))
			continue;
		ck_assert(gw_tensor_table_next(&table, &row));
		ck_assert_uint_eq(row.name_bytes, strlen(t->name));
		ck_assert_mem_eq(row.name, t->name, row.name_bytes);
		ck_assert_mem_eq(row.print, t->print_new, sizeof row.print);
	}
	ck_assert(!gw_tensor_table_next(&table, &row));
}

START_TEST(every_tensor_that_remains_has_its_row)
{
	struct crash_fs *disk = crash_fs_new(unit_seed());
	struct gw_fs *fs = crash_fs_table(disk);
	struct gw_checkpoint *old = write_version(fs, "/0.safetensors", 0);
	struct gw_checkpoint *new_ = write_version(fs, "/1.safetensors", 1);
	struct gw_pool pool = gw_pool_serial();
	struct gw_wr table = {.max = GW_TENSOR_TABLE_MAX}, too_small = {0};
	struct gw_patch *patch;
	uint8_t *bytes;
	size_t n;

	ck_assert_int_eq(gw_diff(old, new_, fs, &pool, NULL, "/patch", NULL, NULL), 0);
	bytes = read_whole(fs, "/patch", &n);
	ck_assert_int_eq(gw_patch_open(&patch, bytes, n, NULL), 0);
	ck_assert_int_eq(gw_object_table_make(patch, &pool, &table, NULL), 0);
	check_rows(&table, patch);
	too_small.max = table.n - 1;
	ck_assert_int_eq(gw_object_table_make(patch, &pool, &too_small, NULL), GW_ELIMIT);

	gw_wr_free(&too_small);
	gw_wr_free(&table);
	gw_patch_close(patch);
	free(bytes);
	gw_checkpoint_close(new_);
	gw_checkpoint_close(old);
	crash_fs_free(disk);
}
END_TEST

static Suite *suite(void)
{
	Suite *s = suite_create("object_table");
	TCase *t = tcase_create("all");

	tcase_set_timeout(t, 120);
	tcase_add_test(t, every_tensor_that_remains_has_its_row);
	suite_add_tcase(s, t);
	return s;
}

UNIT_MAIN(suite)
