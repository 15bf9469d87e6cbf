/*
 * Encodes the tiles of one band, for a source that knows their changes. The old bits are read from memory once, where
 * they lie.
 *
 * The tiles of a band lie side by side, so one of them alone has only a short slice of each row, and memory serves such
 * slices several times more slowly than whole rows. All tiles are therefore encoded together, a few rows at a time.
 * While those rows are checked, surveyed and encoded, the next ones are prefetched.
 */
#include <assert.h>
#include <string.h>

#include "patch/codec/encoder.h"
#include "patch/diff/diff_inside.h"
#include "patch/element.h"

struct lane {
	uint32_t tile;
	struct gw_diff_tile t; /* `old` is its first element in the source's memory. */
	uint8_t *old_bits;     /* of the changes */
	size_t unread;	       /* the changes whose old bits are not known yet */
	uint64_t checksum;
	int has_false_change; /* whose new bits are the old ones */
	struct gw_encoder encoder;
};

/* The tiles that are encoded together. They have the same rows, and the same number of columns. */
struct group {
	struct gw_diff *d;
	const struct gw_diff_row *row;
	const struct gw_model *model;
	struct gw_diff_worker *w;
	unsigned width, count;
	int is_float;
	uint64_t pitch;	  /* bytes from one row to the next */
	uint32_t changes; /* of all lanes, in w->band */
	struct lane lanes[GW_BAND_TILES_MAX];
};

/* --- choosing the lanes --- */

static int is_rising(const uint32_t *at, size_t n)
{
	int rises = 1;

	for (size_t i = 1; i < n; i++)
		rises &= at[i] > at[i - 1];
	return rises;
}

/* A rank knows the old bits of its changes, and integers are encoded without those of the other elements. */
static int reads_old_bits(const struct group *g)
{
	return g->is_float || !g->d->has_old_bits || g->d->source->verify;
}

/* Whether the rows that are read of the first lane have others between them. If not, it needs no company. */
static int has_holes(const struct group *g)
{
	const struct gw_tile_rect *rect = &g->lanes->t.rect;

	return reads_old_bits(g) && rect->rows > 1 && g->pitch != rect->cols * g->width;
}

/* Whether the tile's rows lie between those of the first lane, so that one prefetch serves both. */
static int lies_beside(const struct group *g, const struct gw_diff_tile *t, uint64_t pitch)
{
	const uintptr_t distance = (uintptr_t)t->old - (uintptr_t)g->lanes->t.old;

	return pitch == g->pitch && distance < pitch;
}

/* Makes the tile a lane, unless it has to be encoded alone. Its changes are in w->changes. */
static int add_lane(struct group *g, uint32_t tile, size_t changes)
{
	const struct gw_changes_buf *from = &g->w->changes, *to = &g->w->band;
	const size_t at = g->changes, width = g->width;
	struct lane *l = &g->lanes[g->count];
	uint64_t pitch = 0;

	assert(g->count < GW_BAND_TILES_MAX && changes <= GW_TILE_ELEMENTS_MAX - at);
	*l = (struct lane){
		.tile = tile, .old_bits = to->old_bits + at * width, .unread = g->d->has_old_bits ? 0 : changes};
	l->t.width = g->width;
	l->t.changes = (struct gw_tile_changes){changes, to->at + at, l->old_bits, to->new_bits + at * width};
	gw_tiling_rect(&g->row->tiling, tile, &l->t.rect);
	if (changes && (!g->model || !gw_body_may_be_sparse(changes, l->t.rect.rows * l->t.rect.cols * width)))
		return 0;
	if (!is_rising(from->at, changes))
		return 0;
	if (reads_old_bits(g)) {
		l->t.old = g->d->source->place(g->d->source->ctx, g->row, tile, &pitch);
		if (!l->t.old || (g->count && !lies_beside(g, &l->t, pitch)))
			return 0;
	}
	memcpy(to->at + at, from->at, changes * sizeof *to->at);
	memcpy(to->new_bits + at * width, from->new_bits, changes * width);
	if (g->d->has_old_bits)
		memcpy(l->old_bits, from->old_bits, changes * width);
	g->pitch = pitch;
	g->changes += (uint32_t)changes;
	g->count++;
	return 1;
}

/* --- the pass --- */

/* Takes the old bits of the changes from element `first` on out of the piece that begins there. */
static inline __attribute__((always_inline)) void read_changes(struct lane *l, const uint8_t *piece, uint32_t first,
							       unsigned width)
{
	const struct gw_tile_changes c = l->t.changes;
	uint8_t *old_bits = l->old_bits;
	size_t i = l->unread;
	int is_false = 0;

	for (; i && c.at[i - 1] >= first; i--) {
		const uint64_t bits = gw_element_load(piece + (size_t)(c.at[i - 1] - first) * width, width);

		gw_element_store(old_bits + (i - 1) * width, width, bits);
		is_false |= bits == gw_element_load(c.new_bits + (i - 1) * width, width);
	}
	l->unread = i;
	l->has_false_change |= is_false;
}

static void take_piece(const struct group *g, struct lane *l, const uint8_t *piece, uint32_t first, uint32_t n,
		       struct gw_prefetch *ahead)
{
	gw_prefetch_lines(ahead, 16);
	if (g->d->source->verify)
		l->checksum += gw_scan_sum(piece, (size_t)n * g->width);
	if (g->width == 1)
		read_changes(l, piece, first, 1);
	else if (g->width == 2)
		read_changes(l, piece, first, 2);
	else
		read_changes(l, piece, first, g->width);
	if (g->is_float && l->t.changes.n)
		gw_encoder_add(&l->encoder, piece, n, NULL, ahead);
}

/* A prefetch is only a hint. Reading the lines in order fetches those that are missing faster than the slices' copies
 * would. */
static void touch(const volatile uint8_t *p, size_t bytes)
{
#pragma GCC unroll 4
	for (size_t at = 0; at < bytes; at += 64)
		(void)p[at];
}

static void read_side_by_side(struct group *g)
{
	const size_t rows = g->lanes->t.rect.rows, cols = g->lanes->t.rect.cols, pitch = g->pitch;
	const size_t step = gw_max_u64(GW_PIECE_BYTES / (cols * g->width) / GW_PIECE_UNIT, 1) * GW_PIECE_UNIT;

	assert(g->count);
	for (size_t end = rows, row; end; end = row) {
		const size_t share =
			end > step ? step * pitch / g->count : 0; /* of the next rows, for each lane to prefetch */
		const uint8_t *first;

		row = (end - 1) / step * step;
		first = g->lanes->t.old + row * pitch;
		touch(first, (end - row - 1) * pitch);
		for (unsigned i = 0; i < g->count; i++) {
			struct gw_prefetch ahead = gw_prefetch_of(first - (g->count - i) * share, share);

			gw_prefetch_lines(&ahead, 16);
			gw_rows_gather(g->lanes[i].t.old + row * pitch, pitch, cols * g->width, end - row,
				       g->w->room.old);
			take_piece(g, &g->lanes[i], g->w->room.old, (uint32_t)(row * cols),
				   (uint32_t)((end - row) * cols), &ahead);
		}
	}
}

/* For a tile without holes. If there is nothing to survey, one piece lets the processor prefetch by itself. */
static void read_stretch(struct group *g)
{
	struct lane *l = g->lanes;
	const size_t width = g->width, elements = l->t.rect.rows * l->t.rect.cols;
	const size_t step = g->is_float && l->t.changes.n ? GW_PIECE_BYTES / width : elements;

	assert(g->count == 1);
	for (size_t end = elements, first; end; end = first) {
		struct gw_prefetch ahead;

		first = end > step ? gw_div_up(end - step, GW_PIECE_UNIT) * GW_PIECE_UNIT : 0;
		if (first)
			ahead = gw_prefetch_of(l->t.old + (first - gw_min_u64(first, step)) * width,
					       gw_min_u64(first, step) * width);
		else /* The next tile probably follows this one, and has its size. */
			ahead = (struct gw_prefetch){(uintptr_t)l->t.old +
							     (2 * elements - gw_min_u64(elements, step)) * width,
						     (uintptr_t)l->t.old + 2 * elements * width};
		take_piece(g, l, l->t.old + first * width, (uint32_t)first, (uint32_t)(end - first), &ahead);
	}
}

/* Prefetching whole rows pays if the lanes have at least half of each, or if there is a change to encode for every
 * second line. */
static int is_worth_a_pass(const struct group *g)
{
	const struct gw_tile_rect *rect = &g->lanes->t.rect;

	return !has_holes(g) || 2 * g->count * rect->cols * g->width >= g->pitch ||
	       2 * g->changes >= rect->rows * g->pitch / 64;
}

static void begin_lanes(struct group *g)
{
	struct gw_encoder_room room = {.encoders = g->count};

	for (struct lane *l = g->lanes; l < g->lanes + g->count; l++, room.number++) {
		if (l->t.changes.n)
			gw_encoder_begin(&l->encoder, gw_packer_coder(g->w->packer), g->model,
					 (uint32_t)(l->t.rect.rows * l->t.rect.cols), &l->t.changes, room);
		room.changes_before += (uint32_t)l->t.changes.n;
	}
}

/* Writes the lane's body to w->body. Returns its size, or 0 if the tile has to be encoded alone after all. */
static size_t end_lane(const struct group *g, struct lane *l)
{
	const uint32_t elements = (uint32_t)(l->t.rect.rows * l->t.rect.cols);

	if (l->has_false_change)
		return 0;
	if (!g->is_float)
		gw_encoder_add(&l->encoder, NULL, elements,
			       gw_hot_tile(g->row->hot, g->row->elements, &l->t.rect, g->w->hot),
			       &(struct gw_prefetch){0});
	return gw_body_pack_encoded(&l->encoder, (size_t)elements * g->width, g->width, g->w->body);
}

/* Appends the tiles that it cannot encode to `alone`. */
static int code_lanes(struct group *g, const struct gw_diff_sink *sink, struct gw_diff_tiles *alone)
{
	const struct gw_diff_source *source = g->d->source;
	const int has_pass = g->count && is_worth_a_pass(g);
	int err = 0;

	if (has_pass)
		begin_lanes(g);
	if (has_pass && has_holes(g))
		read_side_by_side(g);
	else if (has_pass && reads_old_bits(g))
		read_stretch(g);
	for (struct lane *l = g->lanes; !err && l < g->lanes + g->count; l++) {
		struct gw_diff_coded coded;
		size_t size;

		if (has_pass && source->verify)
			err = source->verify(source->ctx, g->row, l->tile, l->checksum);
		if (err || (has_pass && !l->t.changes.n))
			continue;
		size = has_pass ? end_lane(g, l) : 0;
		if (!size) {
			alone->tiles[alone->count++] = l->tile;
			continue;
		}
		gw_diff_describe(g->row, &l->t, size, &coded);
		err = sink->take(sink->ctx, l->tile, &coded, g->w->body);
	}
	g->count = g->changes = 0;
	return err;
}

int gw_diff_code_band(struct gw_diff *d, const struct gw_diff_row *r, const struct gw_diff_tiles *band, unsigned worker,
		      const struct gw_diff_sink *sink)
{
	const enum gw_dtype dtype = (enum gw_dtype)r->new_->dtype;
	struct gw_diff_tiles alone = {0};
	struct group g; /* It is too large to be cleared for each tiny tensor. */
	int err = 0;

	assert(band->count <= GW_BAND_TILES_MAX);
	g.d = d;
	g.row = r;
	g.model = d->model[dtype];
	g.w = &d->workers[worker];
	g.width = gw_dtype_width(dtype);
	g.is_float = gw_dtype_is_float(dtype);
	g.count = g.changes = 0;
	for (const uint32_t *tile = band->tiles; !err && tile < band->tiles + band->count; tile++) {
		size_t changes;

		err = d->source->changes(d->source->ctx, r, *tile, g.w, &changes);
		if (!err && changes > GW_TILE_ELEMENTS_MAX - g.changes) /* The worker has no room for more. */
			err = code_lanes(&g, sink, &alone);
		if (err || (!changes && !d->source->verify))
			continue;
		if (!add_lane(&g, *tile, changes))
			alone.tiles[alone.count++] = *tile;
		else if (!has_holes(&g))
			err = code_lanes(&g, sink, &alone);
	}
	if (!err)
		err = code_lanes(&g, sink, &alone);
	for (const uint32_t *tile = alone.tiles; !err && tile < alone.tiles + alone.count; tile++) {
		struct gw_diff_coded coded;

		err = gw_diff_code_known(d, r, *tile, worker, &coded);
		if (!err && coded.size)
			err = sink->take(sink->ctx, *tile, &coded, g.w->body);
	}
	return err;
}
