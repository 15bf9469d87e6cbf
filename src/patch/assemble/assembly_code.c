/* From the spool to the patch. */
#include <stdlib.h>
#include <string.h>

#include "patch/assemble/assembly_inside.h"

enum { BLOCK_BYTES = 1 << 20 }; /* of the bodies that go to a file together */

/* --- the source of the diff --- */

static int changes_of_tile(void *ctx, const struct gw_diff_row *r, uint32_t tile, struct gw_diff_worker *w, size_t *n)
{
	const struct gw_assembly *a = ctx;
	const uint8_t *new_bits = a->tensors[r->item].new_bits;
	const unsigned width = gw_tensor_width(r->old);
	struct gw_tile_rect rect;

	if (!new_bits || a->has_learned)
		return gw_spool_read(a, r, tile, w, n);
	/* The models are learned from a sample before any band of this tensor is compared. */
	gw_tiling_rect(&r->tiling, tile, &rect);
	*n = gw_scan_run(&w->changes, 0, gw_tile_gather(r->old->p, width, &rect, w->room.old),
			 gw_tile_gather(new_bits, width, &rect, w->room.new_bits), rect.rows * rect.cols, width, 0);
	return 0;
}

static const uint8_t *place_of_tile(void *ctx, const struct gw_diff_row *r, uint32_t tile, uint64_t *pitch)
{
	const struct gw_assembly *a = ctx;
	const unsigned width = gw_tensor_width(r->old);
	struct gw_tile_rect rect;

	if (gw_image_tile(a->base, r->item, tile)->state != GW_TILE_RESIDENT)
		return NULL;
	gw_tiling_rect(&r->tiling, tile, &rect);
	*pitch = rect.tensor_cols * width;
	return r->old->p + gw_tile_element(&rect, 0) * width;
}

/* A fingerprint may cost more than the coding, so a plain checksum says whether the tile is as it was left. */
static int verify_tile(void *ctx, const struct gw_diff_row *r, uint32_t tile, uint64_t checksum)
{
	struct gw_assembly *a = ctx;

	if (checksum == gw_image_tile(a->base, r->item, tile)->checksum)
		return 0;
	a->base->is_damaged = 1;
	return GW_EBASE;
}

static int old_bits_of_tile(void *ctx, const struct gw_diff_row *r, uint32_t tile, uint8_t *room, const uint8_t **old)
{
	const struct gw_assembly *a = ctx;
	const unsigned width = gw_tensor_width(r->old);
	struct gw_tile_rect rect;

	*old = NULL;
	if (gw_image_tile(a->base, r->item, tile)->state != GW_TILE_RESIDENT)
		return 0;
	gw_tiling_rect(&r->tiling, tile, &rect);
	*old = gw_tile_gather(r->old->p, width, &rect, room);
	return verify_tile(ctx, r, tile, gw_scan_sum(*old, rect.rows * rect.cols * width));
}

struct spooling {
	struct gw_assembly *a;
	struct gw_assembly_tile *tiles; /* of the tensor */
	unsigned width, worker;
};

static int spool_body(void *ctx, uint32_t tile, const struct gw_diff_coded *coded, const uint8_t *body)
{
	const struct spooling *s = ctx;

	s->tiles[tile].coded = *coded;
	return gw_spool_add_body(s->a, &s->a->spoolers[s->worker], &s->tiles[tile], body);
}

static int spool_changes(void *ctx, uint32_t tile, const struct gw_tile_changes *c)
{
	const struct spooling *s = ctx;

	return gw_spool_add_tile(s->a, &s->a->spoolers[s->worker], &s->tiles[tile], c, s->width);
}

static void forget_band(struct gw_assembly_tile *tiles, const struct gw_tile_band *band)
{
	for (uint32_t i = 0; i < band->tiles; i++)
		memset(&tiles[band->tile + i * band->tile_step], 0, sizeof *tiles);
}

/* Returns 1 if the band is encoded too, an error, or 0 if only its changes are in the spool. Its bits are then in a cache. */
static int compare_band(struct spooling *s, const struct gw_diff_row *r, const struct gw_tile_band *band)
{
	struct gw_assembly *a = s->a;
	const uint8_t *new_bits = a->tensors[r->item].new_bits;
	const uint64_t at = band->first * s->width;
	int result;

	forget_band(s->tiles, band); /* An attempt to write may have failed. */
	result = gw_diff_compare_band(&a->diff, r, band, new_bits, s->worker,
				      &(struct gw_diff_sink){spool_body, s, spool_changes});
	if (result)
		return result;
	forget_band(s->tiles, band);
	result = gw_assembly_put(a, r->item, at, new_bits + at, band->elements * s->width, s->worker);
	return result ? result : gw_spool_flush(a, &a->spoolers[s->worker]);
}

static int code_band(void *ctx, const struct gw_diff_row *r, uint32_t number, unsigned worker)
{
	struct gw_assembly *a = ctx;
	const struct gw_assembly_tensor *tensor = &a->tensors[r->item];
	/* If the new bits were compared with the image, damage to it may have hidden a change. */
	const int was_compared = !tensor->is_claimed || tensor->has_plain_parts;
	struct spooling spooling = {a, tensor->tiles, gw_tensor_width(r->old), worker};
	struct gw_diff_tiles wanted = {0};
	struct gw_tile_band band;
	int result;

	gw_tiling_band(&r->tiling, number, &band);
	result = tensor->new_bits ? compare_band(&spooling, r, &band) : 0;
	if (result)
		return result < 0 ? result : 0;
	for (uint32_t i = 0, tile = band.tile; i < band.tiles; i++, tile += band.tile_step)
		if (!tensor->tiles[tile].has_body && (tensor->tiles[tile].changes || was_compared))
			wanted.tiles[wanted.count++] = tile;
	return gw_diff_code_band(&a->diff, r, &wanted, worker, &(struct gw_diff_sink){.take = spool_body, .ctx = &spooling});
}

static const struct gw_diff_coded *coded_tile(void *ctx, const struct gw_diff_row *r, uint32_t tile)
{
	return &((struct gw_assembly *)ctx)->tensors[r->item].tiles[tile].coded;
}

void gw_assembly_join(struct gw_assembly *a)
{
	a->source = (struct gw_diff_source){
		.ctx = a, .changes = changes_of_tile, .old = old_bits_of_tile, .place = place_of_tile, .verify = verify_tile};
	a->diff.source = &a->source;
	a->diff.code = code_band;
	a->diff.coded = coded_tile;
	a->diff.base_print = a->base->print;
}

/* --- the end --- */

static int flush_spoolers(struct gw_assembly *a)
{
	int err = 0;

	for (unsigned i = 0; !err && i < a->diff.pool->width; i++)
		err = gw_spool_flush(a, &a->spoolers[i]);
	return err;
}

int gw_assembly_learn(struct gw_assembly *a)
{
	int err = flush_spoolers(a);

	if (!err && !a->has_learned)
		err = gw_diff_learn(&a->diff);
	a->has_learned = !err;
	return err;
}

/* Also forgets what an attempt that failed has summed. */
static int begin_rows(void *assembly, size_t from, size_t to)
{
	struct gw_assembly *a = assembly;

	for (struct gw_diff_row *r = a->diff.rows + from; r < a->diff.rows + to; r++) {
		r->changed = r->bodies_bytes = 0;
		r->non_finite = (struct gw_non_finite){0};
		memcpy(r->print_old, a->base->prints[r->item], sizeof r->print_old);
		memcpy(r->print_new, r->print_old, sizeof r->print_new);
	}
	return 0;
}

static uint64_t bodies_begin(const struct gw_assembly *a, uint32_t row)
{
	return row ? a->diff.rows[row - 1].bodies_at + a->diff.rows[row - 1].bodies_bytes : GW_PATCH_HEADER;
}

int gw_assembly_read(const struct gw_assembly *a, const uint8_t *file, uint64_t at, size_t n, uint8_t *out, unsigned worker)
{
	const uint64_t end = at + n, hole_end = gw_min_u64(end, gw_max_u64(at, bodies_begin(a, a->base->count)));
	uint8_t *room = a->diff.workers[worker].body;
	const struct gw_assembly_tile *t;
	uint32_t row = 0;
	int err = 0;

	if (at < GW_PATCH_HEADER)
		memcpy(out, file + at, gw_min_u64(n, GW_PATCH_HEADER - at));
	if (hole_end < end)
		memcpy(out + (hole_end - at), file + hole_end, end - hole_end);
	for (uint32_t step = 1u << 31; step; step /= 2)
		row += row + step < a->base->count && bodies_begin(a, row + step) <= at ? step : 0;
	t = a->tiles + a->base->first_tiles[row];
	for (uint64_t body = bodies_begin(a, row); !err && gw_max_u64(body, at) < hole_end; body += t++->coded.size) {
		const uint64_t from = gw_max_u64(body, at), to = gw_min_u64(body + t->coded.size, end);
		const int is_cut = from + t->coded.size != to; /* Only a whole body has a checksum. */

		if (from >= to)
			continue;
		err = gw_scratch_read(&a->spool, is_cut ? room : out + (from - at), t->coded.size, t->body_at, t->body_sum);
		if (is_cut)
			memcpy(out + (from - at), room + (from - body), to - from);
	}
	return err;
}

static int write_bodies(struct gw_assembly *a, struct gw_file *f)
{
	const uint64_t end = bodies_begin(a, a->base->count);
	uint8_t *block = a->diff.workers->room.old;
	int err = 0;

	for (uint64_t at = GW_PATCH_HEADER; !err && at < end; at += BLOCK_BYTES) {
		err = gw_assembly_read(a, NULL, at, gw_min_u64(BLOCK_BYTES, end - at), block, 0);
		if (!err)
			err = gw_fs_pwrite(a->fs, f, block, gw_min_u64(BLOCK_BYTES, end - at), at);
	}
	return err;
}

static int write_file(struct gw_assembly *a, const char *path, int has_bodies)
{
	struct gw_diff *d = &a->diff;
	struct gw_file *f;
	int err = gw_fs_open(a->fs, path, GW_OPEN_WRITE | GW_OPEN_CREATE, &f);

	if (err)
		return err;
	d->report = (struct gw_diff_report){.elements = a->base->elements, .bytes = a->base->tensor_bytes};
	err = gw_pool_ranges(d->pool, d->row_count, begin_rows, a);
	if (!err)
		err = gw_diff_write(d, a->fs, f);
	if (!err)
		err = flush_spoolers(a);
	if (!err && has_bodies)
		err = write_bodies(a, f);
	if (!err) /* a longer one may have been there */
		err = gw_fs_resize(a->fs, f, a->diff.report.patch_bytes);
	gw_fs_close(a->fs, f);
	return err;
}

/* A changed tile that is missing, or was coded from other old bits, shows here. */
static int check_sums(struct gw_assembly *a, struct gw_diag *why)
{
	for (uint32_t i = 0; i < a->base->count; i++) {
		const struct gw_assembly_tensor *t = &a->tensors[i];

		if (!t->is_claimed || !memcmp(t->new_print, a->diff.rows[i].print_new, sizeof t->new_print))
			continue;
		a->base->is_damaged |= t->was_corrected_from_memory;
		return gw_diag_set(why, GW_EFINGERPRINT,
				   "the tiles of %s do not add up to the fingerprint that the ranks gave; publish this "
				   "version again",
				   a->base->tensors[i].name);
	}
	return 0;
}

int gw_assembly_write(struct gw_assembly *a, const char *path, int has_bodies, struct gw_diff_report *report,
		      struct gw_diag *why)
{
	int err;

	gw_progress_expect(gw_diff_watch(&a->diff), a->base->bytes);
	gw_assembly_copy_ties(a);
	err = gw_assembly_learn(a);
	if (!err)
		err = write_file(a, path, has_bodies);
	*report = a->diff.report;
	if (a->base->is_damaged)
		return gw_diag_set(why, GW_EBASE, GW_IMAGE_DAMAGED);
	return err ? gw_diag_set(why, err, "cannot write %s: %s", path, gw_err_text(err)) : check_sums(a, why);
}
