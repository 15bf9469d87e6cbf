/*
 * Batches of two ranks: refused, or the image and the patch come to what a plain reading of proto/PUBLISH.md makes of
 * them. An input: batches, each behind one byte that holds its length and, in the highest bit, its rank. The version is
 * partial, but for an input of one byte.
 *
 * If the first byte is 0, both ranks own tiles, and each further empty batch ends a pass. The version is then refused, or
 * its patch opens, leads from the image's fingerprint, and has only tiles that decode or are refused.
 */
#include <assert.h>
#include <string.h>

#include "tests/unit/support/fakefs.h"
#include "base/num.h"
#include "fuzz.h"
#include "patch/assemble/assembly.h"
#include "patch/fingerprint.h"
#include "patch/codec/patch.h"

const char fuzz_name[] = "batch";

enum { TENSORS = 3, ROOM = 64, FILE_BYTES = 1 << 14, RANKS = 2 };

static const struct gw_safetensors_spec specs[TENSORS] = {
	{"a", (const uint64_t[]){2, 4}, 2, GW_DT_BF16},
	{"b", (const uint64_t[]){2, 3, 4}, 3, GW_DT_U8},
	{"c", (const uint64_t[]){0}, 0, GW_DT_F64},
};
static const size_t data_bytes = 16 + 24 + 8;

/* --- a folder in memory --- */

static struct gw_file {
	const char *path;
	uint8_t p[FILE_BYTES];
	size_t n;
} files[] = {{.path = "d/model.safetensors"},
	     {.path = "patch"},
	     {.path = "d/scratch-changes"}};

static int f_open(struct gw_fs *fs, const char *path, unsigned flags, struct gw_file **out)
{
	(void)fs, (void)flags;
	for (*out = files; *out < files + sizeof files / sizeof *files; ++*out)
		if (!strcmp((*out)->path, path))
			return 0;
	return GW_ENOENT;
}

static void f_close(struct gw_fs *fs, struct gw_file *f)
{
	(void)fs, (void)f;
}

static int f_pread(struct gw_fs *fs, struct gw_file *f, void *p, size_t n, uint64_t at)
{
	assert(fs && at + n <= FILE_BYTES);
	memcpy(p, f->p + at, n);
	return 0;
}

static int f_pwrite(struct gw_fs *fs, struct gw_file *f, const void *p, size_t n, uint64_t at)
{
	assert(fs && at + n <= FILE_BYTES);
	memcpy(f->p + at, p, n);
	return 0;
}

static int f_resize(struct gw_fs *fs, struct gw_file *f, uint64_t size)
{
	(void)fs;
	f->n = size;
	return 0;
}

static int f_unlink(struct gw_fs *fs, const char *path)
{
	(void)fs, (void)path;
	return 0;
}

static struct gw_fs disk = {&(const struct gw_fs_ops){.open = f_open,
						      .close = f_close,
						      .pread = f_pread,
						      .pwrite = f_pwrite,
						      .resize = f_resize,
						      .unlink = f_unlink}};

/* All zeros. */
static const struct gw_checkpoint *checkpoint(void)
{
	static struct gw_checkpoint *c;
	static struct fake_fs fs;
	struct gw_wr w;

	if (c)
		return c;
	gw_wr_init(&w, FILE_BYTES);
	assert(!gw_safetensors_write(&w, specs, TENSORS, NULL, 0, NULL));
	memcpy(files[0].p, w.p, w.n);
	fake_init(&fs);
	(void)fake_add(&fs, "d", GW_FILE_DIR, NULL, 0);
	(void)fake_add(&fs, files[0].path, GW_FILE_REGULAR, files[0].p, w.n + data_bytes);
	assert(!gw_checkpoint_open(&c, &fs.fs, "d", NULL));
	gw_wr_free(&w);
	return c;
}

/* --- the plain reading, of batches that were taken --- */

struct rank {
	uint32_t tensor;
	uint64_t start[3], size[3], done;
	uint8_t bits[TENSORS][ROOM], put[TENSORS][ROOM];
};

static size_t byte_of(const struct rank *k, uint64_t i)
{
	const struct gw_safetensors_spec *s = &specs[k->tensor];
	size_t at = 0, stride = gw_dtype_width(s->dtype);

	for (unsigned d = s->rank; d-- > 0; stride *= s->shape[d], i /= k->size[d]) {
		assert(k->start[d] + i % k->size[d] < s->shape[d]);
		at += (k->start[d] + i % k->size[d]) * stride;
	}
	assert(!i);
	return at;
}

static void read_stretch(struct rank *k, struct gw_rd *r, int sparse, uint32_t n)
{
	size_t width = gw_dtype_width(specs[k->tensor].dtype), count = sparse ? gw_rd_u32(r) : n;
	const uint8_t *places = sparse ? gw_rd_bytes(r, 4 * count) : NULL;

	for (size_t i = 0; i < count; i++)
		gw_rd_copy(r, k->bits[k->tensor] + byte_of(k, k->done + (places ? gw_le32(places + 4 * i) : i)), width);
	for (size_t i = 0; i < n * width; i++)
		assert(!k->put[k->tensor][byte_of(k, k->done + i / width) + i % width]++);
	k->done += n;
}

static void read_batch(struct rank *k, struct gw_rd *r)
{
	while (gw_rd_left(r) && !r->err) {
		unsigned kind = gw_rd_u8(r), number = gw_rd_u32(r);

		if (kind != 1) {
			read_stretch(k, r, kind == 2, number);
			continue;
		}
		k->tensor = number;
		k->done = 0;
		for (unsigned d = 0; d < specs[number].rank; d++) {
			k->start[d] = gw_rd_u64(r);
			k->size[d] = gw_rd_u64(r);
		}
	}
	assert(!r->err);
}

/* --- what must hold --- */

static void check_tensor(const struct gw_tensor *t, uint32_t i, const struct rank *k, const struct gw_patch *pt)
{
	const struct gw_patch_tensor *row = gw_patch_find(pt, t->name);
	unsigned width = gw_dtype_width(specs[i].dtype);
	static struct gw_tile_decoder *d;
	struct gw_tile_changes c = {0};
	uint8_t decoded[ROOM] = {0};
	uint64_t print[2] = {0};

	for (size_t at = 0; at < t->bytes; at++) {
		assert((k[0].put[i][at] | k[1].put[i][at]) == (k[0].put[i][0] | k[1].put[i][0]));
		assert(!k[0].put[i][at] || !k[1].put[i][at] || k[0].bits[i][at] == k[1].bits[i][at]);
		assert(t->p[at] == (k[0].bits[i][at] | k[1].bits[i][at]));
	}
	assert(d || !gw_tile_decoder_new(&d));
	assert(!row || !gw_tile_decode(d, pt, row, 0, decoded, NULL, &c));
	for (size_t n = 0; n < c.n; n++)
		memcpy(decoded + c.at[n] * width, c.new_bits + n * width, width);
	gw_print_run(print, width, 0, t->p, t->bytes / width);
	assert(!memcmp(decoded, t->p, t->bytes) && (!row || !memcmp(print, row->print_new, sizeof print)));
}

static void check(struct gw_assembly *a, const struct gw_image *im, const struct rank *ranks)
{
	struct gw_diff_report report;
	struct gw_patch *pt;

	assert(!gw_assembly_write(a, "patch", 1, &report, NULL) && !gw_assembly_advance(a));
	assert(!gw_patch_open(&pt, files[1].p, files[1].n, NULL));
	for (uint32_t i = 0; i < TENSORS; i++)
		check_tensor(gw_image_tensor(im, i), i, ranks, pt);
	gw_patch_close(pt);
}

/* --- ranks that own tiles --- */

static int end_pass(struct gw_assembly *a, enum gw_batch_pass pass)
{
	static uint8_t old_bits[GW_OLD_BITS_MAX];
	struct gw_wr models;
	int err;

	for (uint32_t rank = 0; rank < RANKS; rank++)
		gw_assembly_begin_pass(a, rank, pass + 1);
	if (pass == GW_PASS_CLAIMS) {
		for (uint32_t rank = 0; rank < RANKS; rank++) { /* Each is served alone, before the claims are checked. */
			gw_assembly_ask_corrections(a, rank);
			if (gw_assembly_plan_corrections(a))
				assert(!gw_assembly_make_corrections(a, &(struct gw_image_source){0}, 0, NULL));
			assert(gw_assembly_next_corrections(a, rank, old_bits) <= 9 * data_bytes);
			assert(gw_assembly_is_corrected(a, rank));
		}
		err = gw_assembly_check(a, 1, NULL);
		return err;
	}
	gw_wr_init(&models, GW_OLD_BITS_MAX);
	err = gw_assembly_want_tiles(a, NULL);
	if (!err)
		err = gw_assembly_choose_models(a, 1, &models);
	gw_wr_free(&models);
	return err;
}

static void check_owners_patch(struct gw_assembly *a, const struct gw_image *im)
{
	static const uint8_t zeros[ROOM];
	struct gw_tile_decoder *d;
	struct gw_diff_report report;
	struct gw_tile_changes c;
	struct gw_patch *pt;

	if (gw_assembly_write(a, "patch", 1, &report, NULL))
		return;
	assert(!gw_assembly_advance(a) && !gw_patch_open(&pt, files[1].p, files[1].n, NULL) && !gw_tile_decoder_new(&d));
	for (uint32_t i = 0; i < TENSORS; i++) {
		const struct gw_patch_tensor *row = gw_patch_find(pt, specs[i].name);

		assert(!row || (!row->print_old[0] && !row->print_old[1]));
		assert(!memcmp(gw_image_prints(im) + 2 * i, row ? (const void *)row->print_new : zeros, sizeof row->print_new));
		if (row && !gw_tile_decode(d, pt, row, 0, zeros, NULL, &c))
			assert(c.n <= row->elements);
	}
	gw_tile_decoder_free(d);
	gw_patch_close(pt);
}

static void take_from_owners(struct gw_assembly *a, const struct gw_image *im, struct gw_rd *r)
{
	enum gw_batch_pass pass = GW_PASS_CLAIMS;
	struct gw_rd batch;
	int err = 0;

	for (uint32_t rank = 0; rank < RANKS; rank++)
		gw_assembly_expect_claims(a, rank, 1);
	while (!err && (gw_rd_left(r) || pass < GW_PASS_BODIES)) {
		const unsigned head = gw_rd_left(r) ? gw_rd_u8(r) : 0;

		gw_rd_sub(r, gw_min_u64(head & 127, gw_rd_left(r)), &batch);
		err = !head && pass < GW_PASS_BODIES ? end_pass(a, pass++) : gw_assembly_take(a, head >> 7, batch.p, batch.n, NULL);
	}
	if (!err)
		check_owners_patch(a, im);
}

int LLVMFuzzerTestOneInput(const uint8_t *p, size_t n)
{
	const int has_owners = n > 1 && !p[0];
	struct gw_pool pool = gw_pool_serial();
	uint8_t memory[(TENSORS + 1) * ROOM];
	struct rank ranks[RANKS] = {0};
	struct gw_assembly *a;
	struct gw_image *im;
	struct gw_rd r, batch;
	int err = 0;

	assert(!gw_image_new(&im, &(struct gw_image_source){.base = checkpoint()}, "base") &&
	       !gw_image_fill(im, &(struct gw_image_source){.base = checkpoint()}, memory, &pool, NULL) &&
	       !gw_assembly_new(&a, im, &(struct gw_assembly_options){RANKS, NULL, 64, &disk, "d", &pool, 0, NULL, NULL}, NULL));
	gw_rd_init(&r, has_owners ? p + 1 : p, n - (size_t)has_owners);
	if (has_owners)
		take_from_owners(a, im, &r);
	while (!has_owners && !err && gw_rd_left(&r)) {
		unsigned head = gw_rd_u8(&r);

		gw_rd_sub(&r, gw_min_u64(head & 127, gw_rd_left(&r)), &batch);
		err = gw_assembly_take(a, head >> 7, batch.p, batch.n, NULL);
		if (!err)
			read_batch(&ranks[head >> 7], &batch);
	}
	if (!has_owners && !err && !gw_assembly_check(a, n != 1, NULL))
		check(a, im, ranks);
	gw_assembly_free(a);
	gw_image_free(im);
	return 0;
}
