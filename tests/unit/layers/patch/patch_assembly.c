/* Batches whose records the workers finish in any order give the patch of a diff. */
#include <stdlib.h>
#include <string.h>

#include "base/num.h"
#include "patch/assemble/assembly.h"
#include "patch/assemble/batch.h"
#include "patch/codec/inside.h"
#include "patch_file.h"
#include "patch_world.h"

struct round {
	struct crash_fs *disk;
	struct gw_fs *fs;
	struct model next;
	struct gw_checkpoint *old, *new_;
	struct gw_pool pool;
	struct gw_image *image;
	uint8_t *memory;
	struct gw_assembly *assembly;
	uint32_t rank;
	struct gw_diag why;
};

static void assemble_from_files(struct round *r, uint64_t memory_bytes)
{
	ck_assert_int_eq(gw_checkpoint_open(&r->old, r->fs, "/old", NULL), 0);
	ck_assert_int_eq(gw_checkpoint_open(&r->new_, r->fs, "/new", NULL), 0);
	ck_assert_int_eq(gw_image_new(&r->image, &(struct gw_image_source){.base = r->old}, "base"), 0);
	r->memory = malloc(gw_image_bytes(r->image));
	ck_assert_int_eq(gw_image_fill(r->image, &(struct gw_image_source){.base = r->old}, r->memory, &r->pool, NULL),
			 0);
	ck_assert_int_eq(
		gw_assembly_new(
			&r->assembly, r->image,
			&(struct gw_assembly_options){
				.ranks = 2, .memory_bytes = memory_bytes, .fs = r->fs, .dir = "/", .pool = &r->pool},
			NULL),
		0);
}

/* The tensor's tiles are slices of its columns, so each of them gets changes from every record. */
static void begin(struct round *r, uint64_t memory_bytes)
{
	struct gw_rng rng;

	*r = (struct round){.disk = crash_fs_new(test_seed()), .pool = {NULL, 3, run_backwards}, .next = {.shards = 1}};
	r->fs = crash_fs_table(r->disk);
	gw_rng_init(&rng, test_seed());
	(void)model_add(&r->next, &rng, 0, "mlp.down_proj.weight", GW_DT_BF16, 2, (const uint64_t[]){600, 2048});
	model_write(&r->next, r->fs, "/old");
	model_change(r->next.t, &rng, 100, 0);
	model_write(&r->next, r->fs, "/new");
	assemble_from_files(r, memory_bytes);
}

static void end(struct round *r)
{
	gw_assembly_free(r->assembly);
	gw_image_free(r->image);
	free(r->memory);
	gw_checkpoint_close(r->old);
	gw_checkpoint_close(r->new_);
	model_free(&r->next);
	crash_fs_free(r->disk);
}

static int take(void *ctx, struct gw_batch_writer *w)
{
	struct round *r = ctx;
	int err = gw_assembly_take(r->assembly, r->rank, w->p, w->n, &r->why);

	memset(w->p, 0xff, w->n); /* A rank uses the memory again at once. */
	return err;
}

/* A rank without the base sends all its bits. */
static int put(struct round *r, uint32_t rank, int has_base)
{
	static uint8_t room[GW_BATCH_MAX];
	const struct gw_tensor *t = gw_image_tensor(r->image, 0);
	struct gw_batch_writer w = {.p = room, .send = take, .ctx = r};
	struct gw_tile_changes changes = {0};
	struct gw_changes_buf found;
	struct gw_box box;
	int err;

	r->rank = rank;
	gw_box_whole(&box, t);
	ck_assert_int_eq(gw_changes_buf_init(&found), 0);
	for (uint64_t at = 0; has_base && at < box.elements; at += 1024)
		changes.n = gw_scan_run(&found, changes.n, t->p + 2 * at, r->next.t->p + 2 * at, 1024, 2, (uint32_t)at);
	changes.at = found.at;
	changes.new_bits = found.new_bits;
	err = gw_batch_part(&w, 0, &box, NULL);
	if (!err)
		err = has_base ? gw_batch_changes(&w, box.elements, 2, &changes)
			       : gw_batch_bits(&w, box.elements, 2, r->next.t->p);
	if (!err)
		err = gw_batch_flush(&w);
	gw_changes_buf_free(&found);
	return err;
}

START_TEST(records_in_any_order_give_the_patch_of_a_diff)
{
	struct gw_diff_report report;
	struct round r;

	begin(&r, _i / 2 ? 0 : UINT64_MAX);
	ck_assert_int_eq(put(&r, 0, _i % 2), 0);
	ck_assert_int_eq(put(&r, 1, !(_i % 2)), 0);
	ck_assert_int_eq(gw_assembly_check(r.assembly, 0, NULL), 0);
	ck_assert_int_eq(gw_assembly_write(r.assembly, "/assembled", 1, &report, NULL), 0);
	ck_assert_int_eq(gw_diff(r.old, r.new_, r.fs, &r.pool, NULL, "/direct", NULL, NULL), 0);
	ck_assert(same_tree(r.fs, "/assembled", "/direct"));
	ck_assert_int_eq(gw_assembly_advance(r.assembly), 0);
	ck_assert_int_eq(memcmp(r.memory, r.next.t->p, r.next.t->bytes), 0);
	gw_image_free(r.image); /* The daemon may load the base again before it frees the assembly. */
	r.image = NULL;
	end(&r);
}
END_TEST

/* Each tensor takes another way through the encoding of a band. */
static void add_bands(struct model *m, struct gw_rng *rng)
{
	static const struct {
		const char *name;
		enum gw_dtype dtype;
		uint64_t rows, cols;
	} tensors[] = {
		{"0.down_proj.weight", GW_DT_BF16, 1001, 16 * 43},  /* rows that are no multiple of a word or a group */
		{"1.down_proj.weight", GW_DT_BF16, 2100, 16 * 128}, /* two bands */
		{"2.down_proj.weight", GW_DT_F8_E4M3, 4500, 16 * 8},
		{"3.down_proj.weight", GW_DT_U8, 999, 16 * 37},
		{"4.down_proj.weight", GW_DT_F32, 3, 2 * 90001}, /* rows that are longer than a piece */
		{"5.down_proj.weight", GW_DT_F64, 700, 16 * 50},
		{"6.up_proj.weight", GW_DT_BF16, 1024, 523}, /* a band of one row */
		{"7.up_proj.weight", GW_DT_F16, 77, 333},
		{"8.norm.weight", GW_DT_BF16, 1, 1},
	};

	for (size_t i = 0; i < sizeof tensors / sizeof *tensors; i++)
		(void)model_add(m, rng, 0, tensors[i].name, tensors[i].dtype, 2,
				(const uint64_t[]){tensors[i].rows, tensors[i].cols});
}

/* In each tensor, the first `dense_bytes` all change too. */
static void begin_bands(struct round *r, uint64_t every, uint64_t dense_bytes, uint64_t memory_bytes)
{
	const uint8_t *bits[MODEL_TENSORS];
	struct gw_rng rng;

	*r = (struct round){.disk = crash_fs_new(test_seed()), .pool = {NULL, 3, run_backwards}, .next = {.shards = 1}};
	r->fs = crash_fs_table(r->disk);
	gw_rng_init(&rng, test_seed());
	add_bands(&r->next, &rng);
	model_write(&r->next, r->fs, "/old");
	for (unsigned i = 0; i < r->next.n; i++) {
		model_change(&r->next.t[i], &rng, every, 1);
		for (uint64_t at = 0; at < gw_min_u64(dense_bytes, r->next.t[i].bytes); at++)
			r->next.t[i].p[at] ^= 1;
		bits[i] = r->next.t[i].p;
	}
	model_write(&r->next, r->fs, "/new");
	assemble_from_files(r, memory_bytes);
	ck_assert_int_eq(gw_assembly_put_all(r->assembly, bits), 0);
}

static void expect_patch_and_advance(struct round *r)
{
	struct gw_diff_report report;

	ck_assert_int_eq(gw_assembly_write(r->assembly, "/assembled", 1, &report, NULL), 0);
	ck_assert_int_eq(gw_diff(r->old, r->new_, r->fs, &r->pool, NULL, "/direct", NULL, NULL), 0);
	ck_assert(same_tree(r->fs, "/assembled", "/direct"));
	ck_assert_int_eq(gw_assembly_advance(r->assembly), 0);
	for (uint32_t i = 0; i < r->next.n; i++)
		ck_assert_int_eq(memcmp(gw_image_tensor(r->image, i)->p, r->next.t[i].p, r->next.t[i].bytes), 0);
}

/* Some tiles have no change; all are sparse; a band has more changes than a tile has elements; no tile is sparse. Dense
 * bytes come last in the pass over a band, which then has to give up. */
START_TEST(bands_give_the_patch_of_a_diff)
{
	static const uint64_t every[] = {40000, 300, 9, 2}, dense_bytes[] = {0, 20000, 600000};
	struct round r;

	begin_bands(&r, every[_i % 4], dense_bytes[_i / 4], UINT64_MAX);
	expect_patch_and_advance(&r);
	end(&r);
}
END_TEST

/* The changes wait on the disk, so the first attempt ends among the bands. */
START_TEST(bands_can_be_written_again_after_an_error)
{
	struct gw_diff_report report;
	struct round r;

	begin_bands(&r, 30, 20000, 0);
	crash_fs_fail_at(r.disk, crash_fs_ops(r.disk) + 1 + 5 * (uint64_t)_i, GW_ENOSPACE);
	ck_assert_int_eq(gw_assembly_write(r.assembly, "/assembled", 1, &report, NULL), GW_ENOSPACE);
	expect_patch_and_advance(&r);
	end(&r);
}
END_TEST

START_TEST(a_flipped_bit_of_the_base_is_found_in_any_band)
{
	struct gw_diff_report report;
	const struct gw_tensor *t;
	struct gw_rng rng;
	struct round r;

	begin_bands(&r, _i % 2 ? 300 : 400000, 0, UINT64_MAX);
	gw_rng_init(&rng, test_seed() + (uint64_t)_i);
	t = gw_image_tensor(r.image, (uint32_t)_i / 2);
	r.memory[t->offset + gw_rng_below(&rng, t->bytes)] ^= 4;
	ck_assert_int_eq(gw_assembly_write(r.assembly, "/assembled", 1, &report, NULL), GW_EBASE);
	ck_assert(gw_image_is_damaged(r.image));
	end(&r);
}
END_TEST

START_TEST(any_range_of_a_patch_with_a_hole_can_be_read)
{
	static const size_t sizes[] = {1, 100, 4099, 1 << 20};
	struct gw_mapping tables, direct;
	struct gw_diff_report report;
	struct gw_file *files[2];
	struct round r;

	begin(&r, _i ? 0 : UINT64_MAX);
	ck_assert_int_eq(put(&r, 0, 1), 0);
	ck_assert_int_eq(gw_assembly_check(r.assembly, 0, NULL), 0);
	for (int attempt = 0; attempt < 2; attempt++)
		ck_assert_int_eq(gw_assembly_write(r.assembly, "/tables", 0, &report, NULL), 0);
	ck_assert_int_eq(gw_diff(r.old, r.new_, r.fs, &r.pool, NULL, "/direct", NULL, NULL), 0);
	for (int i = 0; i < 2; i++) {
		ck_assert_int_eq(gw_fs_open(r.fs, i ? "/direct" : "/tables", GW_OPEN_READ, &files[i]), 0);
		ck_assert_int_eq(gw_fs_map(r.fs, files[i], i ? &direct : &tables), 0);
	}
	ck_assert_uint_eq(tables.n, direct.n);
	ck_assert_uint_eq(tables.p[GW_PATCH_HEADER], 0);
	for (size_t i = 0, wrong = 0; i < sizeof sizes / sizeof *sizes; i++) {
		for (size_t at = 0; at < direct.n; at += sizes[i]) {
			const size_t n = gw_min_u64(sizes[i], direct.n - at);
			uint8_t *out = malloc(n);

			wrong += gw_assembly_read(r.assembly, tables.p, at, n, out, 1) ||
				 memcmp(out, direct.p + at, n) != 0;
			free(out);
		}
		ck_assert_uint_eq(wrong, 0);
	}
	for (int i = 0; i < 2; i++) {
		ck_assert_int_eq(gw_fs_unmap(r.fs, i ? &direct : &tables), 0);
		gw_fs_close(r.fs, files[i]);
	}
	end(&r);
}
END_TEST

START_TEST(copies_that_differ_are_refused_at_the_latest_by_the_check)
{
	struct round r;
	int err;

	begin(&r, UINT64_MAX);
	ck_assert_int_eq(put(&r, 0, 1), 0);
	r.next.t->p[r.next.t->bytes - 1] ^= 0x40;
	err = put(&r, 1, 1);
	ck_assert_int_eq(err ? err : gw_assembly_check(r.assembly, 0, &r.why), GW_EFINGERPRINT);
	ck_assert_str_eq(r.why.text, "rank 0 and rank 1 sent different values for mlp.down_proj.weight");
	end(&r);
}
END_TEST

START_TEST(the_next_assembly_takes_over_the_plan)
{
	struct gw_diff_report report;
	struct round r;

	begin(&r, UINT64_MAX);
	for (int step = 0; step < 2; step++) {
		const struct gw_checkpoint *from = step ? r.new_ : r.old, *to = step ? r.old : r.new_;
		const struct gw_assembly_options options = {.files = to, .fs = r.fs, .dir = "/", .pool = &r.pool};

		gw_assembly_free(r.assembly);
		ck_assert_int_eq(gw_assembly_new(&r.assembly, r.image, &options, NULL), 0);
		ck_assert_int_eq(gw_assembly_put_all(r.assembly, &gw_checkpoint_tensor(to, 0)->p), 0);
		ck_assert_int_eq(gw_assembly_write(r.assembly, "/assembled", 1, &report, NULL), 0);
		ck_assert_int_eq(gw_diff(from, to, r.fs, &r.pool, &(struct gw_diff_options){.replace = 1}, "/direct",
					 NULL, NULL),
				 0);
		ck_assert(same_tree(r.fs, "/assembled", "/direct"));
		ck_assert_int_eq(gw_assembly_advance(r.assembly), 0);
	}
	end(&r);
}
END_TEST

START_TEST(only_proposals_are_taken_past_the_queue)
{
	uint8_t batch[] = {GW_BATCH_PROPOSAL, 1, 0, 0, 0, 0, GW_BATCH_TILE_CHANGES, 0, 0, 0, 0};
	struct round r;

	ck_assert(gw_batch_has_only_proposals(batch, 6));
	ck_assert(!gw_batch_has_only_proposals(batch, 5));
	ck_assert(!gw_batch_has_only_proposals(batch, sizeof batch));
	begin(&r, UINT64_MAX);
	gw_assembly_expect_claims(r.assembly, 0, 1);
	gw_assembly_begin_pass(r.assembly, 0, GW_PASS_PROPOSALS);
	ck_assert_int_eq(gw_assembly_take_proposals(r.assembly, 0, batch + 6, 5, NULL), GW_EMALFORMED);
	ck_assert_int_eq(gw_assembly_take_proposals(r.assembly, 0, batch, 6, NULL), GW_EMALFORMED);
	end(&r);
}
END_TEST

TCase *patch_assembly_case(void)
{
	TCase *t = tcase_create("assembly");

	tcase_set_timeout(t, 240);
	tcase_add_loop_test(t, records_in_any_order_give_the_patch_of_a_diff, 0, 4);
	tcase_add_loop_test(t, bands_give_the_patch_of_a_diff, 0, 4 * 3);
	tcase_add_loop_test(t, bands_can_be_written_again_after_an_error, 0, 4);
	tcase_add_loop_test(t, a_flipped_bit_of_the_base_is_found_in_any_band, 0, 2 * 9);
	tcase_add_loop_test(t, any_range_of_a_patch_with_a_hole_can_be_read, 0, 2);
	tcase_add_test(t, copies_that_differ_are_refused_at_the_latest_by_the_check);
	tcase_add_test(t, the_next_assembly_takes_over_the_plan);
	tcase_add_test(t, only_proposals_are_taken_past_the_queue);
	return t;
}
