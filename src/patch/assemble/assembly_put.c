/* Tensors that this process has at hand are compared with the image on all workers, and the image moves on. */
#include <stdlib.h>
#include <string.h>

#include "patch/assemble/assembly_inside.h"
#include "patch/assemble/checksum.h"
#include "patch/element.h"

int gw_assembly_put(struct gw_assembly *a, uint32_t tensor, uint64_t at, const uint8_t *bits, uint64_t n,
		    unsigned worker)
{
	const struct gw_tensor *t = &a->base->tensors[tensor];
	struct gw_changes_buf *changes = &a->diff.workers[worker].changes;
	struct gw_spooler *s = &a->spoolers[worker];
	unsigned width = gw_tensor_width(t);
	int err = at % width || n % width || at > t->bytes || n > t->bytes - at ? GW_EINVAL : 0;

	for (uint64_t done = 0; !err && done < n; done += GW_BATCH_STRETCH) {
		uint64_t elements = gw_min_u64(GW_BATCH_STRETCH, n - done) / width, first = (at + done) / width;
		size_t count = gw_scan_run(changes, 0, t->p + at + done, bits + done, elements, width, 0);

		for (size_t i = 0; i < count; i++)
			s->elements[i] = first + changes->at[i];
		err = gw_spool_add(a, s, tensor, changes->new_bits, count);
	}
	return err;
}

/* --- work on every band --- */

struct banding {
	struct gw_assembly *a;
	uint64_t *ends; /* for each tensor, the number of bands up to and including its own */
	int (*each)(const struct banding *b, uint32_t tensor, const struct gw_tile_band *band, unsigned worker);
	const uint8_t *const *bits;
};

static int do_band(void *arg, size_t i, unsigned worker)
{
	const struct banding *b = arg;
	uint32_t low = 0;
	struct gw_tile_band band;

	for (uint32_t step = 1u << 31; step; step /= 2)
		low += low + step < b->a->base->count && b->ends[low + step - 1] <= i ? step : 0;
	gw_tiling_band(&b->a->diff.rows[low].tiling, (uint32_t)(i - (low ? b->ends[low - 1] : 0)), &band);
	return b->each(b, low, &band, worker);
}

/* A band is a range of whole tiles, so each tile is touched by only one worker, in the order of its elements. */
static int each_band(struct banding *b)
{
	const struct gw_diff *d = &b->a->diff;
	uint64_t bands = 0;
	int err;

	b->ends = calloc((size_t)d->row_count + 1, sizeof *b->ends);
	if (!b->ends)
		return GW_ENOMEM;
	for (uint32_t i = 0; i < d->row_count; i++)
		b->ends[i] = bands += d->rows[i].tiling.count ? gw_tiling_bands(&d->rows[i].tiling) : 0;
	err = d->pool->run(d->pool, bands, do_band, b);
	free(b->ends);
	return err;
}

static int put_band(const struct banding *b, uint32_t tensor, const struct gw_tile_band *band, unsigned worker)
{
	unsigned width = gw_tensor_width(&b->a->base->tensors[tensor]);
	uint64_t at = band->first * width;

	if (!b->bits[tensor] || b->a->tensors[tensor].new_bits)
		return 0;
	return gw_assembly_put(b->a, tensor, at, b->bits[tensor] + at, band->elements * width, worker);
}

int gw_assembly_put_all(struct gw_assembly *a, const uint8_t *const *bits)
{
	for (uint32_t i = 0; i < a->base->count; i++)
		a->tensors[i].new_bits = bits[i];
	/* Scales are compared now, because the encoding of their values depends on which of them change. */
	for (const struct gw_diff_row *r = a->diff.rows; r < a->diff.rows + a->diff.row_count; r++)
		if (r->companion)
			a->tensors[r->companion->item].new_bits = NULL;
	return each_band(&(struct banding){.a = a, .each = put_band, .bits = bits});
}

static int advance_tile(struct gw_assembly *a, const struct gw_diff_row *r, uint32_t tile, struct gw_diff_worker *w)
{
	enum { STEP = 256 };
	uint8_t *bits = a->base->memory + r->old->offset;
	unsigned width = gw_tensor_width(r->old);
	uint64_t elements[STEP];
	struct gw_tile_rect rect;
	struct gw_image_tile *kept = gw_image_tile(a->base, r->item, tile);
	size_t n = 0;
	int err = kept->state == GW_TILE_RESIDENT ? gw_spool_read(a, r, tile, w, &n) : 0;

	gw_tiling_rect(&r->tiling, tile, &rect);
	for (size_t first = 0; !err && first < n; first += STEP) {
		size_t count = gw_min_u64(STEP, n - first);

		for (size_t i = 0; i < count; i++) {
			elements[i] = gw_tile_element(&rect, w->changes.at[first + i]);
			__builtin_prefetch(bits + elements[i] * width, 1);
		}
		for (size_t i = 0; i < count; i++) {
			const uint64_t new_bits = gw_element_load(w->changes.new_bits + (first + i) * width, width);
			uint8_t *p = bits + elements[i] * width;

			kept->checksum += gw_checksum_change(w->changes.at[first + i], width, gw_element_load(p, width),
							     new_bits);
			gw_element_store(p, width, new_bits);
		}
	}
	return err;
}

static int advance_band(const struct banding *b, uint32_t tensor, const struct gw_tile_band *band, unsigned worker)
{
	struct gw_diff *d = &b->a->diff;
	int err = 0;

	for (uint32_t i = 0; !err && i < band->tiles; i++)
		err = advance_tile(b->a, &d->rows[tensor], band->tile + i * band->tile_step, &d->workers[worker]);
	return err;
}

static int can_advance_memory(const struct gw_assembly *a)
{
	const struct gw_image *im = a->base;

	for (size_t i = 0; im->resident_bytes && i < im->first_tiles[im->count]; i++)
		if (im->tiles[i].state == GW_TILE_RESIDENT && a->tiles[i].has_body &&
		    a->tiles[i].coded.changed != a->tiles[i].changes)
			return 0;
	return im->resident_bytes != 0;
}

int gw_assembly_advance_memory(struct gw_assembly *a)
{
	return each_band(&(struct banding){.a = a, .each = advance_band});
}

void gw_assembly_release_rows(struct gw_assembly *a)
{
	for (; a->diff.row_count; a->diff.row_count--)
		gw_diff_cool(&a->diff.rows[a->diff.row_count - 1]);
	a->diff.rows = NULL;
}

int gw_assembly_advance(struct gw_assembly *a)
{
	struct gw_image *im = a->base;
	int err = 0;

	if (im->has_lost_tensors) { /* It is read again, from the new anchor. */
		gw_assembly_release_rows(a);
		gw_image_empty(im, 0);
		return 0;
	}
	im->has_forwarded_patches = 0;
	for (uint32_t i = 0; i < im->count; i++)
		memcpy(im->prints[i], im->rows[i].print_new, sizeof *im->prints);
	memcpy(im->print, a->diff.report.to_print, sizeof im->print);
	gw_file_list_free(&im->files);
	im->files = a->files;
	a->files = (struct gw_file_list){0};
	gw_image_keep_files(im, NULL);
	if (can_advance_memory(a))
		err = gw_assembly_advance_memory(a);
	else
		gw_image_empty(im, 0);
	gw_diff_dismiss(&a->diff, a->diff.pool);
	gw_assembly_release_rows(a);
	return err;
}
