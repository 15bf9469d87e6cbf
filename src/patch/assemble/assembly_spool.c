/*
 * The spool: changes by tile, in a scratch file. What one record has of one tile is a fragment: a head, the gaps
 * between places (all of 1, 2 or 4 bytes), and the new bits. The fragments of a tile are a list,
 * newest first.
 */
#include <string.h>

#include "patch/assemble/assembly_inside.h"
#include "patch/element.h"

/* A place holds its slice above these bits. */
enum { SLICES_MAX = 16, PLACE_BITS = 24, PLACE_MASK = (1 << PLACE_BITS) - 1 };

struct fragment {
	uint64_t before_at, before_sum;
	uint32_t before_bytes, changes, first, gap_bytes;
};

_Static_assert(sizeof(struct fragment) + 5 * GW_BATCH_STRETCH <= 8 * GW_TILE_ELEMENTS_MAX, "fits a worker's body");

/* n > 0 changes, whose numbers stand in `order`. */
static int add_fragment(struct gw_assembly *a, struct gw_assembly_tile *t, const uint32_t *order, uint32_t n,
			const uint8_t *bits, unsigned width)
{
	const uint32_t *places = a->places;
	uint32_t last = places[order[0]], gaps = 0;
	struct fragment f = {t->last_at, t->last_sum, t->last_bytes, n, last & PLACE_MASK, 1};
	uint8_t *p;

	for (uint32_t i = 1; i < n; i++)
		gaps |= places[order[i]] - places[order[i - 1]];
	f.gap_bytes = gaps > UINT16_MAX ? 4 : gaps > UINT8_MAX ? 2 : 1;
	t->last_at = a->spool.end + a->pending.n;
	t->last_bytes = (uint32_t)sizeof f + n * (f.gap_bytes + width);
	t->changes += n;
	p = gw_wr_reserve(&a->pending, t->last_bytes);
	if (!p)
		return GW_ENOMEM;
	memcpy(p, &f, sizeof f);
	p += sizeof f;
	for (size_t i = 0; i < n; last = places[order[i++]], p += f.gap_bytes)
		gw_element_store(p, f.gap_bytes, places[order[i]] - last);
	for (size_t i = 0; i < n; i++, p += width)
		gw_element_store(p, width, gw_element_load(bits + (size_t)order[i] * width, width));
	t->last_sum = gw_scratch_sum(&a->spool, p - t->last_bytes, t->last_bytes, t->last_at);
	return 0;
}

static void find_band(const struct gw_tiling *t, uint64_t element, struct gw_tile_band *band)
{
	for (uint32_t low = 0, high = gw_tiling_bands(t);;) {
		uint32_t middle = low + (high - low) / 2;

		gw_tiling_band(t, middle, band);
		if (element < band->first)
			high = middle;
		else if (element - band->first >= band->elements)
			low = middle + 1;
		else
			return;
	}
}

/* Of an element of a band whose tiles lie side by side. */
static uint32_t place_of(const struct gw_tiling *t, uint32_t in_band)
{
	uint32_t cols = (uint32_t)t->slice_cols, run = in_band / cols; /* slices are a power of two */

	return (run & (t->slices - 1)) << PLACE_BITS | ((run >> __builtin_ctz(t->slices)) * cols + in_band % cols);
}

/* The changes from *at on that lie in one band, sorted into its tiles by counting. */
static int add_band(struct gw_assembly *a, const struct gw_diff_row *r, const uint8_t *bits, size_t n, uint32_t *at)
{
	uint32_t count[SLICES_MAX] = {0}, next[SLICES_MAX] = {0}, end = *at;
	struct gw_tile_band band;
	int err = 0;

	find_band(&r->tiling, a->elements[*at], &band);
	for (; end < n && a->elements[end] - band.first < band.elements; end++) {
		uint32_t in_band = (uint32_t)(a->elements[end] - band.first);

		a->places[end] = band.tiles > 1 ? place_of(&r->tiling, in_band) : in_band;
		count[a->places[end] >> PLACE_BITS]++;
	}
	for (uint32_t k = 1; k < band.tiles; k++)
		next[k] = next[k - 1] + count[k - 1];
	for (uint32_t i = *at; i < end; i++)
		a->order[next[a->places[i] >> PLACE_BITS]++] = i;
	for (uint32_t k = 0; !err && k < band.tiles; k++)
		if (count[k])
			err = add_fragment(a, &a->tensors[r->item].tiles[band.tile + k * band.tile_step],
					   a->order + next[k] - count[k], count[k], bits, gw_tensor_width(r->new_));
	*at = end;
	return err;
}

int gw_spool_add(struct gw_assembly *a, uint32_t tensor, const uint8_t *bits, size_t n)
{
	int err = 0;

	a->changes[a->base->tensors[tensor].dtype] += n;
	for (uint32_t at = 0; !err && at < n;)
		err = add_band(a, &a->diff.rows[tensor], bits, n, &at);
	return err;
}

int gw_spool_flush(struct gw_assembly *a)
{
	size_t n = a->pending.n;
	uint64_t at;

	a->pending.n = 0;
	return gw_scratch_append(&a->spool, a->pending.p, n, &at);
}

/* Reads the fragment before *f in its place. What a disk gives back leads nowhere out of bounds. */
static int read_before(const struct gw_assembly *a, struct fragment *f, size_t most, unsigned width, uint8_t *room)
{
	size_t bytes = f->before_bytes;
	int err = bytes < sizeof *f || bytes > 8 * GW_TILE_ELEMENTS_MAX
			  ? GW_EIO
			  : gw_scratch_read(&a->spool, room, bytes, f->before_at, f->before_sum);

	if (err)
		return err;
	memcpy(f, room, sizeof *f);
	if (!f->changes || f->changes > most || (f->gap_bytes != 1 && f->gap_bytes != 2 && f->gap_bytes != 4))
		return GW_EIO;
	return bytes == sizeof *f + (size_t)f->changes * (f->gap_bytes + width) ? 0 : GW_EIO;
}

int gw_spool_read(const struct gw_assembly *a, const struct gw_diff_row *r, uint32_t tile, struct gw_diff_worker *w,
		  size_t *n)
{
	const struct gw_assembly_tile *t = &a->tensors[r->item].tiles[tile];
	struct fragment f = {.before_at = t->last_at, .before_sum = t->last_sum, .before_bytes = t->last_bytes};
	unsigned width = gw_tensor_width(r->new_);
	struct gw_tile_rect rect;

	gw_tiling_rect(&r->tiling, tile, &rect);
	for (size_t left = *n = t->changes; left;) {
		const uint8_t *p = w->body + sizeof f;
		int err = read_before(a, &f, left, width, w->body);
		uint64_t place = f.first;

		if (err)
			return err;
		left -= f.changes;
		for (size_t i = 0; i < f.changes; i++, p += f.gap_bytes)
			w->changes.at[left + i] = (uint32_t)(place += gw_element_load(p, f.gap_bytes));
		if (place >= rect.rows * rect.cols)
			return GW_EIO;
		memcpy(w->changes.new_bits + left * width, p, (size_t)f.changes * width);
	}
	return 0;
}
