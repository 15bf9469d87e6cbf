/*
 * Compares and encodes a band of floats in one pass, so that both versions are read from memory once.
 *
 * Comparing waits for memory and encoding does not. The band therefore goes in pieces, from the last to the first as
 * the encoder needs them, and the next piece is prefetched meanwhile: its new bits while this one is compared, and its
 * old bits while this one is encoded. Asking for both at once would exceed what a core can wait for.
 */
#include <assert.h>
#include <string.h>

#include "patch/codec/encoder.h"
#include "patch/diff/diff_inside.h"
#include "patch/element.h"

enum { FAULT_AROUND_BYTES = 65536 }; /* Linux maps so much of a file at each page fault. */

/* One tile of the band. Its changes grow downwards from the end of its share of w->band. */
struct lane {
	struct gw_changes_buf changes;
	uint32_t first_change;
	uint64_t checksum;
	struct gw_encoder encoder;
};

struct pass {
	struct gw_diff_worker *w;
	const uint8_t *old, *new_bits;
	unsigned width, count;
	uint32_t rows, cols; /* of each lane. A lane that is alone has one column. */
	uint32_t piece_rows;
	uint32_t room; /* for the changes of each lane */
	struct lane lanes[GW_BAND_TILES_MAX];
};

/* The kernel reads a mapped file ahead only if its pages are first used in order, and a prefetch of an unmapped page is
 * lost. */
static void map_pages(const volatile uint8_t *p, size_t bytes)
{
	for (size_t at = 0; at < bytes; at += FAULT_AROUND_BYTES)
		(void)p[at];
}

static void begin_lanes(struct pass *p, const struct gw_model *model)
{
	const struct gw_changes_buf *all = &p->w->band;

	for (unsigned i = 0; i < p->count; i++) {
		const size_t at = (size_t)i * p->room;
		struct lane *l = &p->lanes[i];

		l->changes = (struct gw_changes_buf){all->at + at, all->old_bits + at * p->width,
						     all->new_bits + at * p->width};
		l->first_change = p->room;
		l->checksum = 0;
		gw_encoder_begin(
			&l->encoder, gw_packer_coder(p->w->packer), model, p->rows * p->cols,
			&(struct gw_tile_changes){p->room, l->changes.at, l->changes.old_bits, l->changes.new_bits},
			(struct gw_encoder_room){i, p->count, (uint32_t)at});
	}
}

/* Sorts the n changes of the piece that begins at `row` into the lanes. Returns whether they had room. */
static inline __attribute__((always_inline)) int deal_changes(struct pass *p, size_t n, uint32_t row, unsigned width)
{
	const struct gw_changes_buf found = p->w->changes;
	const uint32_t cols = p->cols, lane_bits = (uint32_t)__builtin_ctz(p->count);

	while (n--) {
		const uint32_t run = found.at[n] / cols;
		struct lane *l = &p->lanes[run & (p->count - 1)];
		const size_t i = l->first_change - 1;

		if (!l->first_change--)
			return 0;
		l->changes.at[i] = (row + (run >> lane_bits)) * cols + found.at[n] % cols;
		gw_element_store(l->changes.old_bits + i * width, width,
				 gw_element_load(found.old_bits + n * width, width));
		gw_element_store(l->changes.new_bits + i * width, width,
				 gw_element_load(found.new_bits + n * width, width));
	}
	return 1;
}

/* The same for a lane that is alone, which has room for a change of every element. */
static void prepend_changes(struct pass *p, size_t n, uint32_t first_element)
{
	const struct gw_changes_buf *found = &p->w->changes, *to = &p->lanes->changes;
	const size_t first = p->lanes->first_change -= (uint32_t)n;

	for (size_t i = 0; i < n; i++)
		to->at[first + i] = first_element + found->at[i];
	memcpy(to->old_bits + first * p->width, found->old_bits, n * p->width);
	memcpy(to->new_bits + first * p->width, found->new_bits, n * p->width);
}

/* A scan reads a changed element twice, so it may list one as unchanged if the trainer is writing the file. */
static inline __attribute__((always_inline)) int are_all_changed(const struct gw_changes_buf *c, size_t n,
								 unsigned width)
{
	int all = 1;

	for (size_t i = 0; i < n; i++)
		all &= gw_element_load(c->old_bits + i * width, width) !=
		       gw_element_load(c->new_bits + i * width, width);
	return all;
}

/* Gives the lanes the n changes that a scan has found in a piece. Returns 0 if the pass cannot go on. */
static inline __attribute__((always_inline)) int keep_changes(struct pass *p, size_t n, uint32_t row, unsigned width)
{
	const uint64_t expected = (uint64_t)n * p->rows / p->piece_rows;

	if (!are_all_changed(&p->w->changes, n, width))
		return 0;
	if (p->count == 1) {
		prepend_changes(p, n, row);
		return 1;
	}
	/* It is cheaper to give up at the first piece than when a lane is full. */
	return expected <= GW_TILE_ELEMENTS_MAX && deal_changes(p, n, row, width);
}

/* Returns 0 if the pass cannot go on. */
static int take_piece(struct pass *p, uint32_t row, uint32_t rows)
{
	const size_t lane_pitch = (size_t)p->cols * p->width, pitch = lane_pitch * p->count;
	const size_t share = p->piece_rows * lane_pitch; /* of the next piece, for each lane to prefetch */
	/* After the first piece comes the last of the next band, which probably follows this one and has its size. */
	const ptrdiff_t to_next = (ptrdiff_t)(row ? 0 : 2 * pitch * p->rows) - (ptrdiff_t)(p->piece_rows * pitch);
	const uint8_t *old = p->old + row * pitch;
	uint64_t sum = 0;
	const size_t n = gw_scan_piece(&p->w->changes, old, p->new_bits + row * pitch, rows * pitch / p->width,
				       p->width, to_next, &sum);

	if (!(p->width == 2 ? keep_changes(p, n, row, 2) : keep_changes(p, n, row, p->width)))
		return 0;
	for (unsigned i = 0; i < p->count; i++) {
		const uintptr_t asked = (uintptr_t)old + (uintptr_t)to_next + i * share;
		struct gw_prefetch ahead = {asked, asked + share};
		const uint8_t *piece = old;
		struct lane *l = &p->lanes[i];

		gw_prefetch_lines(&ahead, 16);
		if (p->count > 1) {
			piece = p->w->room.old;
			gw_rows_gather(old + i * lane_pitch, pitch, lane_pitch, rows, p->w->room.old);
			gw_prefetch_lines(&ahead, 16);
			sum = gw_scan_sum(piece, rows * lane_pitch);
		}
		l->checksum += sum;
		gw_notes_know_from(&l->encoder.notes, l->first_change);
		gw_encoder_add(&l->encoder, piece, rows * p->cols, NULL, &ahead);
	}
	return 1;
}

/* Returns 1 if the sink has got the tile or it has no changes, 0 if it is not sparse, or an error. */
static int end_lane(struct gw_diff *d, const struct gw_diff_row *r, struct pass *p, struct lane *l, uint32_t tile,
		    const struct gw_diff_sink *sink)
{
	const size_t bytes = (size_t)p->rows * p->cols * p->width;
	struct gw_diff_tile t = {.width = p->width, .changes = gw_notes_changes(&l->encoder.notes)};
	struct gw_diff_coded coded;
	size_t size;
	int err = d->source->verify(d->source->ctx, r, tile, l->checksum);

	if (err || !t.changes.n)
		return err ? err : 1;
	size = gw_body_may_be_sparse(t.changes.n, bytes)
		       ? gw_body_pack_encoded(&l->encoder, bytes, p->width, p->w->body)
		       : 0;
	if (!size)
		return 0;
	gw_tiling_rect(&r->tiling, tile, &t.rect);
	gw_diff_describe(r, &t, size, &coded);
	err = sink->take(sink->ctx, tile, &coded, p->w->body);
	if (!err)
		err = sink->take_changes(sink->ctx, tile, &t.changes);
	return err ? err : 1;
}

static int run_pass(struct gw_diff *d, const struct gw_diff_row *r, const struct gw_tile_band *band,
		    const uint8_t *new_bits, unsigned worker, const struct gw_diff_sink *sink)
{
	const enum gw_dtype dtype = (enum gw_dtype)r->new_->dtype;
	struct pass p; /* It is too large to be cleared for each tiny tensor. */
	int result = 1;

	assert(band->tiles && band->tiles <= GW_BAND_TILES_MAX && !(band->tiles & (band->tiles - 1)));
	p.w = &d->workers[worker];
	p.width = gw_dtype_width(dtype);
	p.old = r->old->p + band->first * p.width;
	p.new_bits = new_bits + band->first * p.width;
	p.count = band->tiles;
	p.cols = p.count > 1 ? (uint32_t)r->tiling.slice_cols : 1;
	p.rows = (uint32_t)(band->elements / p.count / p.cols);
	p.piece_rows = (uint32_t)gw_max_u64(GW_PIECE_BYTES / (p.cols * p.width) / GW_PIECE_UNIT, 1) * GW_PIECE_UNIT;
	p.piece_rows = (uint32_t)gw_min_u64(p.piece_rows, p.rows);
	p.room = GW_TILE_ELEMENTS_MAX / p.count;
	if (p.piece_rows * p.cols > p.room) /* A scan needs room for a change of every element. */
		return 0;
	map_pages(p.new_bits, band->elements * p.width);
	begin_lanes(&p, d->model[dtype]);
	for (uint32_t end = p.rows, row; result && end; end = row) {
		row = (end - 1) / p.piece_rows * p.piece_rows;
		result = take_piece(&p, row, end - row);
	}
	for (uint32_t i = 0; result > 0 && i < p.count; i++)
		result = end_lane(d, r, &p, &p.lanes[i], band->tile + i * band->tile_step, sink);
	return result;
}

int gw_diff_compare_band(struct gw_diff *d, const struct gw_diff_row *r, const struct gw_tile_band *band,
			 const uint8_t *new_bits, unsigned worker, const struct gw_diff_sink *sink)
{
	const uint64_t elements = band->elements / band->tiles;
	int result = 1;

	if (!gw_dtype_is_float((enum gw_dtype)r->new_->dtype) || !d->model[r->new_->dtype])
		return 0;
	if (elements > r->tiling.slice_cols)
		return run_pass(d, r, band, new_bits, worker, sink);
	/* Tiles of one row follow each other in memory, so each has a pass of its own. */
	for (uint32_t i = 0; result > 0 && i < band->tiles; i++) {
		const struct gw_tile_band alone = {.tile = band->tile + i * band->tile_step,
						   .tiles = 1,
						   .first = band->first + i * elements,
						   .elements = elements};

		result = run_pass(d, r, &alone, new_bits, worker, sink);
	}
	return result;
}
