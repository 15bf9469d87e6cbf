/* The largest models and objects, in sparse files. */
#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/num.h"
#include "daemon.h"
#include "daemon/publish/model_limits.h"
#include "daemon_world.h"
#include "io/os/clock.h"
#include "io/os/files/mapped_writer.h"
#include "io/os/store/store_impl.h"
#include "tests/unit/support/sign.h"
#include "tests/unit/support/trust_fixture.h"
#include "tests/unit/support/unit.h"

static struct daemon_world w;

static void setup(void)
{
	world_init(&w, NULL, 1);
	ck_assert_int_eq(gw_fs_mkdir(w.fs, world_path(&w, "model")), 0);
}

static void teardown(void)
{
	world_free(&w);
}

struct shape {
	unsigned shards, tensors; /* of each shard */
	uint64_t bytes;		  /* of each tensor */
	unsigned name_bytes;
	const char *refusal; /* a part of it; NULL if the model fits */
};

static void write_shard(const struct shape *s, unsigned shard)
{
	uint8_t length[8];
	char name[40];
	long header;
	FILE *f;

	(void)snprintf(name, sizeof name, "model/%04u.safetensors", shard);
	f = fopen(world_path(&w, name), "we");
	ck_assert_ptr_nonnull(f);
	(void)fputs("12345678", f);
	for (unsigned long long i = 0, n = s->bytes; i < s->tensors; i++)
		(void)fprintf(f, "%c\"%0*llu\":{\"dtype\":\"U8\",\"shape\":[%llu],\"data_offsets\":[%llu,%llu]}",
			      i ? ',' : '{', (int)s->name_bytes, (unsigned long long)shard * s->tensors + i, n, i * n,
			      (i + 1) * n);
	(void)fputc('}', f);
	header = ftell(f);
	ck_assert_int_eq(fflush(f), 0);
	gw_put_le64(length, (uint64_t)header - 8);
	ck_assert_int_eq(pwrite(fileno(f), length, 8, 0), 8);
	ck_assert_int_eq(ftruncate(fileno(f), header + (off_t)(s->tensors * s->bytes)), 0);
	ck_assert_int_eq(fclose(f), 0);
}

static const struct shape shapes[] = {
	{800, 100, 50000000, 60, NULL}, /* 4 TB */
	{1, 1, 4000000000000, 60, NULL},
	{GW_CHECKPOINT_SHARDS_MAX, 1, 4, 60, NULL},
	{GW_CHECKPOINT_SHARDS_MAX + 1, 1, 4, 60, "1024"},
	{880, 1, 5000000000, 60, "bytes, but the limit is 4398046511104"},
	{2, 524289, 0, 8, "it has 1048578 tensors, but the limit is 1048576"},
	{4, 16384, 1, 4096, "names and shapes takes 270"},
	{4, 10000, 100000000, 4096, "the tables of its patches may take"},
};

START_TEST(a_model_beyond_a_limit_is_refused_by_its_headers)
{
	const struct shape *s = &shapes[_i];
	struct gw_checkpoint *c = NULL;
	struct gw_diag why = {""};
	int err;

	for (unsigned i = 0; i < s->shards; i++)
		write_shard(s, i);
	err = gw_checkpoint_open(&c, w.fs, world_path(&w, "model"), &why);
	if (!err)
		err = gw_model_limits_check(c, &why);
	ck_assert_msg(err == (s->refusal ? GW_ELIMIT : 0), "%s: %s", gw_err_text(err), why.text);
	ck_assert_msg(!s->refusal || strstr(why.text, s->refusal), "%s", why.text);
	gw_checkpoint_close(c);
}
END_TEST

enum { LEAVES = GW_INLINE_DIGESTS, PIECES = GW_OBJECT_MAX_BYTES / GW_PIECE_MAX };

/* All pieces are zero but the last, which starts with a one. */
static uint8_t *piece_table(uint8_t *last)
{
	uint8_t *table = malloc(32 * (size_t)PIECES);
	struct gw_digest d;

	ck_assert_ptr_nonnull(table);
	gw_digest_of(last, GW_PIECE_MAX, &d);
	for (size_t i = 0; i < PIECES; i++)
		memcpy(table + 32 * i, d.b, 32);
	last[0] = 1;
	gw_digest_of(last, GW_PIECE_MAX, &d);
	memcpy(table + 32 * (size_t)(PIECES - 1), d.b, 32);
	return table;
}

START_TEST(the_last_piece_of_the_largest_object_survives_a_restart)
{
	uint8_t *last = calloc(1, GW_PIECE_MAX), *table = piece_table(last), digests[32 * LEAVES], *raw, got = 0;
	struct gw_manifest m = {.kind = GW_KIND_ANCHOR,
				.encoding = GW_ENCODING_PLAIN,
				.policy = "demo",
				.created_ns = gw_clock_wall_ns(),
				.expires_ns = gw_clock_wall_ns() + DAY_NS,
				.object_bytes = GW_OBJECT_MAX_BYTES,
				.tensor_table_bytes = 500,
				.piece_bytes = GW_PIECE_MAX,
				.object_pieces = PIECES,
				.table_pieces = LEAVES,
				.digest_count = LEAVES,
				.digests = digests};
	struct gw_object *o;
	size_t n;

	for (size_t i = 0; i < LEAVES; i++)
		gw_digest_of(table + i * GW_TABLE_LEAF_BYTES, GW_TABLE_LEAF_BYTES,
			     (struct gw_digest *)(digests + 32 * i));
	ck_assert_int_eq(gw_manifest_sign(&m, w.release.sk, &raw, &n), 0);
	ck_assert_int_eq(gw_root_open_manifest(&w.root, raw, n, &m, NULL), 0);
	ck_assert_uint_eq(gw_manifest_pieces(&m), GW_OBJECT_PIECES_MAX);
	ck_assert_int_eq(gw_object_open(&o, w.store, &m, raw, n, NULL), 0);
	for (uint32_t i = 0; i < LEAVES; i++)
		ck_assert_int_eq(gw_object_put(o, i, table + (size_t)i * GW_TABLE_LEAF_BYTES, GW_TABLE_LEAF_BYTES, 1),
				 0);
	ck_assert_int_eq(gw_object_put(o, GW_OBJECT_PIECES_MAX - 2, last, GW_PIECE_MAX, 1), GW_EDIGEST);
	ck_assert_int_eq(gw_object_put(o, GW_OBJECT_PIECES_MAX - 1, last, GW_PIECE_MAX, 1), 0);
	ck_assert_int_eq(gw_object_sync(o, NULL), 0);
	gw_object_close(o);
	world_reopen(&w);
	ck_assert_int_eq(gw_object_find(&o, w.store, &m, raw, n, NULL), 0);
	ck_assert_uint_eq(gw_object_have_count(o), LEAVES + 1);
	ck_assert_int_eq(gw_object_read(o, GW_OBJECT_PIECES_MAX - 1, 0, &got, 1), 0);
	ck_assert_uint_eq(got, 1);
	gw_object_close(o);
	free(raw);
	free(table);
	free(last);
}
END_TEST

static int is_mapped(const char *path)
{
	FILE *maps = fopen("/proc/self/maps", "re");
	char line[1024];
	int found = 0;

	ck_assert_ptr_nonnull(maps);
	while (fgets(line, sizeof line, maps))
		found |= strstr(line, path) != NULL;
	ck_assert_int_eq(fclose(maps), 0);
	return found;
}

enum { UNDISTURBED, FILE_IS_CUT, FILE_IS_DELETED, DISTURBANCES };

/* A host keeps thousands of patches open, so a complete one must not keep its mapping. */
START_TEST(a_large_patch_is_written_through_a_mapping_until_it_is_complete)
{
	enum { COUNT = GW_MAPPED_WRITER_MIN_BYTES / GW_PIECE_MAX + 1, BYTES = COUNT * GW_PIECE_MAX };
	uint8_t *bytes = malloc(BYTES), digests[32 * COUNT], *raw;
	struct gw_manifest m = {.kind = GW_KIND_TRANSITION,
				.encoding = GW_ENCODING_PLAIN,
				.policy = "demo",
				.to = 1,
				.created_ns = gw_clock_wall_ns(),
				.expires_ns = gw_clock_wall_ns() + DAY_NS,
				.object_bytes = BYTES,
				.tensor_table_bytes = 500,
				.piece_bytes = GW_PIECE_MAX,
				.object_pieces = COUNT,
				.digest_count = COUNT,
				.digests = digests};
	struct gw_object_view view;
	struct gw_object *o;
	char data[PATH_MAX];
	size_t n;

	ck_assert_ptr_nonnull(bytes);
	for (size_t i = 0; i < COUNT; i++) {
		memset(bytes + i * GW_PIECE_MAX, (int)i + 1, GW_PIECE_MAX);
		gw_digest_of(bytes + i * GW_PIECE_MAX, GW_PIECE_MAX, (struct gw_digest *)(digests + 32 * i));
	}
	ck_assert_int_eq(gw_manifest_sign(&m, w.release.sk, &raw, &n), 0);
	ck_assert_int_eq(gw_root_open_manifest(&w.root, raw, n, &m, NULL), 0);
	ck_assert_int_eq(gw_object_open(&o, w.store, &m, raw, n, NULL), 0);
	(void)snprintf(data, sizeof data, "%s/data", o->path);
	if (_i == FILE_IS_CUT)
		ck_assert_int_eq(truncate(data, 0), 0);
	if (_i == FILE_IS_DELETED) {
		ck_assert_int_eq(unlink(data), 0);
		for (int has_more = 1; has_more;)
			ck_assert_int_eq(gw_object_audit(o, gw_clock_mono_ns(), &has_more, NULL), 0);
	}
	for (uint32_t i = COUNT; i--;)
		ck_assert_int_eq(gw_object_put(o, i, bytes + (size_t)i * GW_PIECE_MAX, GW_PIECE_MAX, 1), 0);
	ck_assert(!is_mapped(data));
	ck_assert_int_eq(gw_object_map(o, &view), 0);
	ck_assert(is_mapped(data) && !memcmp(view.mapping.p, bytes, BYTES));
	ck_assert_int_eq(gw_object_unmap(&view), 0);
	gw_object_close(o);
	free(raw);
	free(bytes);
}
END_TEST

TCase *daemon_large_tests(void)
{
	TCase *t = tcase_create("large");

	tcase_add_checked_fixture(t, setup, teardown);
	tcase_set_timeout(t, 120);
	tcase_add_loop_test(t, a_model_beyond_a_limit_is_refused_by_its_headers, 0, sizeof shapes / sizeof *shapes);
	tcase_add_test(t, the_last_piece_of_the_largest_object_survives_a_restart);
	tcase_add_loop_test(t, a_large_patch_is_written_through_a_mapping_until_it_is_complete, 0, DISTURBANCES);
	return t;
}
