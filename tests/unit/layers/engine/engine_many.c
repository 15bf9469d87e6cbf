/* A model of many tiny tensors: the memory that each takes, and the work on them that is spread over the pool. */
#include <malloc.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/num.h"
#include "base/publish.h"
#include "engine.h"
#include "engine/stage.h"
#include "io/os/files/fs_os.h"
#include "io/os/threads/pool.h"
#include "patch/codec/inside.h"
#include "patch/diff/diff.h"
#include "patch/fingerprint.h"
#include "tests/unit/support/unit.h"
#include "weights/safetensors.h"

#if !__GLIBC_PREREQ(2, 33)
#define mallinfo2 mallinfo
#endif

/* Codes and their scales alternate. A daemon holds the tables of about ten versions. */
enum { TENSORS = 6000, BYTES = 256, SCALE_BYTES = 32, KEPT = 10, STRIDE = 2311 };

static const uint64_t shapes[2][2] = {{8, 32}, {8, 4}}, other_shape[2] = {16, 16};

/* A tensor whose name is empty is left out. */
struct version {
	char names[TENSORS][64];
	const uint64_t *shapes[TENSORS];
	uint8_t bits[TENSORS][BYTES];
};

static struct version base, next;
static uint8_t memory[TENSORS][BYTES];
static char dir[32];
static struct gw_pool pool;
static struct gw_mapping map;
static struct gw_patch *patch;

static void must(int err)
{
	if (err) /* ck_assert would tell the parent of every success */
		ck_abort_msg("%s", gw_err_text(err));
}

static size_t bytes_of(int i)
{
	return i % 2 ? SCALE_BYTES : BYTES;
}

static enum gw_dtype dtype_of(int i)
{
	return i % 2 ? GW_DT_F8_E4M3 : GW_DT_U8;
}

static size_t in_use(void)
{
#ifdef __SANITIZE_ADDRESS__
	extern size_t __sanitizer_get_current_allocated_bytes(void); /* NOLINT */

	return __sanitizer_get_current_allocated_bytes();
#else
	return (size_t)mallinfo2().uordblks + (size_t)mallinfo2().hblkhd;
#endif
}

static void setup(void)
{
	strcpy(dir, "/tmp/godwit-many-XXXXXX");
	ck_assert_ptr_nonnull(mkdtemp(dir));
	must(gw_pool_threads_init(&pool, 3, NULL));
	for (int i = 0; i < TENSORS; i++) {
		(void)snprintf(base.names[i], sizeof base.names[i], "model.layers.%d.mlp.experts.%d.down_proj.weight%s",
			       i / 768, i % 768 / 2, i % 2 ? "_scale" : "");
		base.shapes[i] = shapes[i % 2];
		for (size_t k = 0; k < bytes_of(i); k++)
			base.bits[i][k] = (uint8_t)((size_t)i * 31 + k * k) % 100;
	}
	memcpy(memory, base.bits, sizeof memory);
	next = base;
	for (int i = 0; i < TENSORS; i++)
		next.bits[i][i % SCALE_BYTES] ^= (uint8_t)(i % 3 != 0);
}

static void teardown(void)
{
	gw_patch_close(patch);
	(void)gw_fs_unmap(gw_fs_os(), &map);
	gw_pool_threads_free(&pool);
	must(gw_publish_remove(gw_fs_os(), dir));
}

static struct gw_checkpoint *checkpoint_of(const struct version *v, const char *name)
{
	static struct gw_safetensors_spec specs[TENSORS];
	struct gw_checkpoint *c;
	char *path = gw_path_join(dir, name);
	struct gw_wr w;
	uint32_t n = 0;

	for (int i = 0; i < TENSORS; i++)
		if (v->names[i][0])
			specs[n++] = (struct gw_safetensors_spec){v->names[i], v->shapes[i], 2, dtype_of(i)};
	gw_wr_init(&w, SIZE_MAX);
	must(gw_safetensors_write(&w, specs, n, NULL, 0, NULL));
	for (int i = 0; i < TENSORS; i++)
		gw_wr_bytes(&w, v->bits[i], v->names[i][0] ? bytes_of(i) : 0);
	must(gw_publish_bytes(gw_fs_os(), path, 0, w.p, w.n, NULL));
	must(gw_checkpoint_open(&c, gw_fs_os(), path, NULL));
	gw_wr_free(&w);
	free(path);
	return c;
}

static void make_patch(void)
{
	struct gw_checkpoint *from = checkpoint_of(&base, "a.safetensors"), *to = checkpoint_of(&next, "b.safetensors");
	char *path = gw_path_join(dir, "patch");
	struct gw_file *f;

	must(gw_diff(from, to, gw_fs_os(), &pool, NULL, path, NULL, NULL));
	must(gw_fs_open(gw_fs_os(), path, GW_OPEN_READ, &f));
	must(gw_fs_map(gw_fs_os(), f, &map));
	must(gw_patch_open_on(&patch, map.p, map.n, &pool, NULL));
	gw_fs_close(gw_fs_os(), f);
	gw_checkpoint_close(from);
	gw_checkpoint_close(to);
	free(path);
}

static struct gw_table *table_of(const struct version *v, uint64_t number)
{
	struct gw_table *t;

	must(gw_table_new(&t, NULL, number));
	for (int i = 0; i < TENSORS; i++) {
		uint64_t print[2] = {0, 0};

		gw_print_run(print, 1, 0, v->bits[i], bytes_of(i));
		if (v->names[i][0])
			must(gw_table_add(t, v->names[i], dtype_of(i), 2, v->shapes[i], print));
	}
	return t;
}

/* The tensors are declared in an order that is far from that of their names. The caller frees the declaration. */
static struct gw_plan *plan_of_base(struct gw_decl **d)
{
	struct gw_refusal no;
	struct gw_plan *plan;

	must(gw_decl_new(d));
	must(gw_decl_hello(*d, &(struct gw_m_eng_hello){.protocol = 1, .ranks = 1, .apply = 1}, NULL));
	must(gw_decl_segment(*d, &(struct gw_m_eng_segment){.kind = 1, .bytes = sizeof memory}, NULL));
	for (int k = 0; k < TENSORS; k++) {
		const int i = k * STRIDE % TENSORS;
		const uint64_t rows = base.shapes[i][0], cols = base.shapes[i][1];
		uint8_t shape[16];
		struct gw_r_eng_tensor t = {.name = {base.names[i], strlen(base.names[i])},
					    .dtype = (uint16_t)dtype_of(i),
					    .shape = {shape, sizeof shape}};
		struct gw_r_eng_map m = {
			.tensor = (uint32_t)k, .base = (uint64_t)i * BYTES, .rows = rows, .cols = cols};

		m.row_pitch = m.tensor_cols = cols;
		m.col_pitch = 1;
		gw_put_le64(shape, rows);
		gw_put_le64(shape + 8, cols);
		must(gw_decl_tensors(*d, &(struct gw_m_eng_tensors){.rows = {.v = &t, .n = 1}}, NULL));
		must(gw_decl_maps(*d, &(struct gw_m_eng_maps){.rows = {.v = &m, .n = 1}}, NULL));
	}
	must(gw_plan_new(&plan, (const struct gw_decl *const *)d, 1, &no));
	gw_decl_drop_tensors(*d);
	return plan;
}

static void *grow(void *ctx, size_t n)
{
	void **list = ctx, *p = realloc(*list, n);

	return p ? *list = p : NULL;
}

/* Stages the patch over that table, and writes it to the memory. */
static int apply(const struct gw_table *from, struct gw_refusal *no)
{
	const struct gw_dev_mem mem = {.addr = (uintptr_t)memory, .bytes = sizeof memory};
	const struct gw_rank_mem rank = {.dev = gw_device_cpu(), .mem = &mem, .segments = 1};
	const struct gw_list_header *list;
	struct gw_list_found found;
	struct gw_decl *d;
	struct gw_plan *plan = plan_of_base(&d);
	void *room = NULL;
	struct gw_stage s = {.plan = plan, .ranks = &rank, .pool = &pool, .base = from, .patch = patch, .to = 1};
	int err;

	s.run = gw_table_run(from);
	s.list_max_bytes = 1 << 24;
	s.mem = &(struct gw_list_mem){&room, grow};
	s.lists = &list;
	err = gw_stage_run(&s, no);
	if (!err)
		must(rank.dev.ops->write(rank.dev.dev, list, &mem, 1, 1, &found));
	gw_table_free(s.table);
	gw_plan_free(plan);
	gw_decl_free(d);
	free(room);
	return err;
}

int engine_append(void *ctx, uint64_t at, const void *p, size_t n)
{
	struct gw_wr *w = ctx;

	ck_assert_uint_eq(at, w->n);
	gw_wr_bytes(w, p, n);
	return w->err;
}

/* The patch must lead to the file that a table of `next` has, and that file must be readable. */
static void check_patched_table(const struct gw_table *from)
{
	struct gw_table *tables[3] = {table_of(&next, 1)};
	struct gw_wr files[2];

	must(gw_table_patched(&pool, from, patch, NULL, 1, &tables[1], NULL));
	for (int i = 0; i < 2; i++) {
		gw_wr_init(&files[i], SIZE_MAX);
		must(gw_table_write(tables[i], i ? &pool : NULL, engine_append, &files[i]));
	}
	ck_assert(files[0].n == files[1].n && !memcmp(files[0].p, files[1].p, files[0].n));
	must(gw_table_read(files[1].p, files[1].n, &tables[2], NULL));
	gw_table_share_rows(tables[2], tables[0]);
	ck_assert_ptr_eq(gw_table_row(tables[2], 0), gw_table_row(tables[0], 0));
	for (int i = 0; i < 3; i++)
		gw_table_free(tables[i]);
	gw_wr_free(&files[0]);
	gw_wr_free(&files[1]);
}

START_TEST(a_tensor_takes_at_most_1000_bytes)
{
	struct gw_table *tables[KEPT];
	struct gw_plan *plan;
	struct gw_decl *d;
	size_t before;

	make_patch();
	before = in_use();
	tables[0] = table_of(&base, 0);
	plan = plan_of_base(&d);
	for (int v = 1; v < KEPT; v++)
		must(gw_table_patched(&pool, tables[0], patch, NULL, (uint64_t)v, &tables[v], NULL));
	ck_assert_uint_le((in_use() - before) / TENSORS, 1000);
	for (int v = 0; v < KEPT; v++)
		gw_table_free(tables[v]);
	gw_plan_free(plan);
	gw_decl_free(d);
}
END_TEST

START_TEST(a_step_reaches_every_tensor)
{
	struct gw_table *from = table_of(&base, 0);
	struct gw_refusal no;

	make_patch();
	check_patched_table(from);
	must(apply(from, &no));
	ck_assert(!memcmp(memory, next.bits, sizeof memory));
	gw_table_free(from);
}
END_TEST

/* Tensor 4000 changes in the patch, and tensor 3000 does not. */
START_TEST(one_wrong_tensor_in_the_base_is_refused)
{
	struct gw_refusal no;
	struct gw_table *from;

	make_patch();
	base.bits[_i ? 4000 : 3000][7] ^= 1;
	from = table_of(&base, 0);
	ck_assert_int_eq(apply(from, &no), GW_EBASE);
	ck_assert_ptr_nonnull(strstr(no.why.text, _i ? base.names[4000] : "a model that differs"));
	gw_table_free(from);
}
END_TEST

START_TEST(a_tensor_is_removed_renamed_or_reshaped)
{
	struct gw_table *from = table_of(&base, 0), *other;
	struct gw_refusal no;

	if (_i == 2)
		next.shapes[3000] = other_shape;
	else
		next.names[3000][0] = _i ? 'z' : 0;
	make_patch();
	check_patched_table(from);
	other = table_of(&next, 1);
	gw_table_share_rows(other, from);
	ck_assert_ptr_ne(gw_table_row(other, 0), gw_table_row(from, 0));
	ck_assert_int_eq(apply(from, &no), GW_EOPAQUE);
	ck_assert_str_eq(no.tensor, _i ? next.names[3000] : base.names[3000]);
	gw_table_free(other);
	gw_table_free(from);
}
END_TEST

static int is_same_row(const struct gw_patch_tensor *a, const struct gw_patch_tensor *b)
{
	return !strcmp(a->name, b->name) && a->coded_bytes == b->coded_bytes && !a->companion == !b->companion &&
	       (!a->tiles || a->tile_at[0] == b->tile_at[0]) && (!a->blob.chunks || a->blob.at[0] == b->blob.at[0]);
}

/* The tables have rows of all kinds. After the first round one bit is wrong, and the digest mostly agrees with it. */
START_TEST(a_pool_reads_or_refuses_tables_as_one_thread_does)
{
	unsigned refused = 0;
	uint8_t *file, *tables;
	size_t n;

	next.names[30][0] = 0;
	next.shapes[60] = other_shape;
	make_patch();
	file = malloc(map.n);
	tables = file + gw_le64(map.p + 32);
	n = (size_t)(file + map.n - tables);
	for (size_t round = 0; round < 200; round++) {
		struct gw_patch *alone = NULL, *pooled = NULL;
		struct gw_diag why[2] = {{""}, {""}};
		struct gw_hash h;
		int err;

		memcpy(file, map.p, map.n);
		tables[round * STRIDE % n] ^= (uint8_t)(round ? 1 << round % 8 : 0);
		gw_hash_begin(&h);
		gw_hash_add(&h, file, GW_PATCH_DIGESTED);
		gw_hash_add(&h, tables, n);
		if (round % 9)
			gw_hash_end(&h, file + GW_PATCH_DIGESTED);
		err = gw_patch_open(&alone, file, map.n, &why[0]);
		ck_assert_int_eq(gw_patch_open_on(&pooled, file, map.n, &pool, &why[1]), err);
		ck_assert_str_eq(why[0].text, why[1].text);
		ck_assert_int_eq(err == GW_EDIGEST, round && round % 9 == 0);
		for (uint32_t i = 0; !err && i < alone->info.tensors; i++)
			must(is_same_row(gw_patch_tensor(alone, i), gw_patch_tensor(pooled, i)) ? 0 : GW_EMALFORMED);
		refused += err && err != GW_EDIGEST;
		gw_patch_close(alone);
		gw_patch_close(pooled);
	}
	ck_assert_uint_gt(refused, 20);
	free(file);
}
END_TEST

START_TEST(tables_that_end_after_too_high_a_rank_are_refused)
{
	enum { NAME = 120, SIZE = GW_PATCH_HEADER + 2 + NAME + 3 };
	uint8_t file[SIZE] = "GWPATCH";
	struct gw_patch *opened;
	struct gw_hash h;

	file[8] = 1;  /* format */
	file[12] = 2; /* tensors */
	gw_put_le64(file + 24, SIZE);
	gw_put_le64(file + 32, GW_PATCH_HEADER);
	memset(file + GW_PATCH_HEADER + 1, NAME, 1 + NAME);
	memcpy(file + SIZE - 3, ((uint8_t[]){GW_TENSOR_REMOVED, GW_DT_U8, 255}), 3);
	gw_hash_begin(&h);
	gw_hash_add(&h, file, GW_PATCH_DIGESTED);
	gw_hash_add(&h, file + GW_PATCH_HEADER, SIZE - GW_PATCH_HEADER);
	gw_hash_end(&h, file + GW_PATCH_DIGESTED);
	ck_assert_int_eq(gw_patch_open_on(&opened, file, SIZE, &pool, NULL), GW_ETRUNC);
}
END_TEST

TCase *engine_many_tests(void)
{
	TCase *t = tcase_create("many");

	tcase_set_timeout(t, 120);
	tcase_add_checked_fixture(t, setup, teardown);
	tcase_add_test(t, a_tensor_takes_at_most_1000_bytes);
	tcase_add_test(t, a_step_reaches_every_tensor);
	tcase_add_test(t, a_pool_reads_or_refuses_tables_as_one_thread_does);
	tcase_add_test(t, tables_that_end_after_too_high_a_rank_are_refused);
	tcase_add_loop_test(t, one_wrong_tensor_in_the_base_is_refused, 0, 2);
	tcase_add_loop_test(t, a_tensor_is_removed_renamed_or_reshaped, 0, 3);
	return t;
}
