#include "engine/map.h"

#include "base/num.h"

/* Bytes from the first byte of the window to the last; everything after relies on its having fitted. */
static int extent(const struct gw_dev_window *w, uint64_t *bytes)
{
	uint64_t down, across;
	int err = 0;

	err |= gw_mul_u64(w->rows - 1, w->row_pitch, &down);
	err |= gw_mul_u64(w->cols - 1, w->col_pitch, &across);
	if (err)
		return GW_EOVERFLOW;
	err |= gw_add_u64(down, across, bytes);
	err |= gw_add_u64(*bytes, w->width, bytes);
	return err ? GW_EOVERFLOW : 0;
}

/* No two elements share a byte: the inner pitch is at least an element, the outer one at least an inner line. */
static int disjoint(const struct gw_dev_window *w)
{
	uint64_t inner = w->col_pitch, outer = w->row_pitch, inner_n = w->cols, outer_n = w->rows;

	if (w->rows > 1 && (w->cols == 1 || w->row_pitch < w->col_pitch)) {
		inner = w->row_pitch;
		outer = w->col_pitch;
		inner_n = w->rows;
		outer_n = w->cols;
	}
	if (inner_n > 1 && inner < w->width)
		return 0;
	return outer_n == 1 || outer >= (inner_n - 1) * inner + w->width;
}

static int holds(const char *what, uint64_t from, uint64_t n, uint64_t limit, struct gw_diag *why)
{
	uint64_t end;

	if (gw_add_u64(from, n, &end) || end > limit)
		return gw_diag_set(why, GW_EINVAL,
				   "the window's %s are out of range: start %llu plus count %llu exceeds %llu", what,
				   (unsigned long long)from, (unsigned long long)n, (unsigned long long)limit);
	return 0;
}

static void counts(const struct gw_dev_window *w, uint64_t n[2])
{
	n[0] = w->rows;
	n[1] = w->cols;
}

static int check_layout(const struct gw_dev_window *w, uint64_t segment_bytes, struct gw_diag *why)
{
	uint64_t n[2], units, bits;
	int err;

	counts(w, n);
	if (w->layout->width != w->width)
		return gw_diag_set(why, GW_EINVAL,
				   "the layout is for elements of %u bytes, but the tensor's elements have %u",
				   w->layout->width,
				   w->width);
	if (w->row_pitch || w->col_pitch)
		return gw_diag_set(why, GW_EINVAL, "a window cannot have both a layout and pitches");
	err = gw_layout_fits(w->layout, w->from, n, &units, why);
	if (err)
		return err;
	if (gw_mul_u64(units, w->layout->unit_bits, &bits))
		return gw_diag_set(why, GW_EOVERFLOW, "the size of the window's layout overflows");
	return holds("bytes", w->base, gw_div_up(bits, 8), segment_bytes, why);
}

int gw_window_check(const struct gw_dev_window *w, uint64_t tensor_elements, uint64_t segment_bytes,
		    struct gw_diag *why)
{
	uint64_t bytes = 0;
	int err;

	if (w->width != 1 && w->width != 2 && w->width != 4 && w->width != 8)
		return gw_diag_set(why, GW_EINVAL, "an element size of %u bytes is not supported; use 1, 2, 4 or 8",
				   w->width);
	if (w->rows == 0 || w->cols == 0 || w->tensor_cols == 0)
		return gw_diag_set(why, GW_EINVAL, "the window is empty");
	if (tensor_elements % w->tensor_cols != 0)
		return gw_diag_set(why, GW_EINVAL, "the row length %llu does not divide the tensor's %llu elements",
				   (unsigned long long)w->tensor_cols, (unsigned long long)tensor_elements);
	err = holds("columns", w->col0, w->cols, w->tensor_cols, why);
	if (!err)
		err = holds("rows", w->row0, w->rows, tensor_elements / w->tensor_cols, why);
	if (err)
		return err;
	if (w->layout)
		return check_layout(w, segment_bytes, why);
	if (extent(w, &bytes))
		return gw_diag_set(why, GW_EOVERFLOW, "the window's pitches overflow");
	err = holds("bytes", w->base, bytes, segment_bytes, why);
	if (err)
		return err;
	if (!disjoint(w))
		return gw_diag_set(why, GW_EINVAL, "the window's pitches make elements overlap");
	return 0;
}

unsigned gw_window_parts(const struct gw_dev_window *w)
{
	return w->layout ? w->layout->parts : 1;
}

unsigned gw_window_record(const struct gw_dev_window *w)
{
	/* 4 / 8 is GW_LIST_NIBBLE. */
	return w->layout ? w->layout->unit_bits / 8 : w->width;
}

int gw_window_place(const struct gw_dev_window *w, uint64_t element, unsigned part, uint64_t *at)
{
	uint64_t r = gw_div(element, w->tensor_cols), c = element - r * w->tensor_cols;

	if (r < w->row0 || r - w->row0 >= w->rows || c < w->col0 || c - w->col0 >= w->cols)
		return 0;
	r -= w->row0;
	c -= w->col0;
	if (!w->layout)
		*at = w->base + r * w->row_pitch + c * w->col_pitch;
	else if (w->layout->unit_bits == 4)
		*at = 2 * w->base + gw_layout_unit(w->layout, w->from[0] + r, w->from[1] + c, part);
	else
		*at = w->base +
		      gw_layout_unit(w->layout, w->from[0] + r, w->from[1] + c, part) * (w->layout->unit_bits / 8);
	return 1;
}

static int affine_element(const struct gw_dev_window *w, uint64_t left, uint64_t *row, uint64_t *col)
{
	uint64_t r = 0, c = 0;
	int rows_outer = w->rows > 1 && (w->cols == 1 || w->row_pitch >= w->col_pitch);

	if (rows_outer) {
		r = left / w->row_pitch;
		left %= w->row_pitch;
	}
	if (w->cols > 1) {
		c = left / w->col_pitch;
		left %= w->col_pitch;
	}
	if (!rows_outer && w->rows > 1) {
		r = left / w->row_pitch;
		left %= w->row_pitch;
	}
	*row = r;
	*col = c;
	return left == 0 && r < w->rows && c < w->cols;
}

static int layout_element(const struct gw_dev_window *w, uint64_t left, uint64_t *row, uint64_t *col, unsigned *part,
			  struct gw_layout_inverse *kept)
{
	unsigned bytes = w->layout->unit_bits / 8;
	uint64_t n[2];

	counts(w, n);
	if (bytes && left & (bytes - 1))
		return 0;
	if (!gw_layout_element(w->layout, w->from, n, bytes ? left >> __builtin_ctz(bytes) : left, row, col, part, kept))
		return 0;
	*row -= w->from[0];
	*col -= w->from[1];
	return 1;
}

int gw_window_element(const struct gw_dev_window *w, uint64_t at, uint64_t *element, unsigned *part,
		      struct gw_layout_inverse *kept)
{
	uint64_t base = w->layout && w->layout->unit_bits == 4 ? 2 * w->base : w->base, r, c;

	*part = 0;
	if (at < base)
		return 0;
	if (w->layout ? !layout_element(w, at - base, &r, &c, part, kept) : !affine_element(w, at - base, &r, &c))
		return 0;
	*element = (w->row0 + r) * w->tensor_cols + w->col0 + c;
	return 1;
}

static uint64_t ones(unsigned bits)
{
	return bits == 64 ? UINT64_MAX : ((uint64_t)1 << bits) - 1;
}

int gw_window_decode(const struct gw_dev_window *w, uint64_t place_bits, unsigned part, uint64_t *bits, uint64_t *mask)
{
	unsigned n = w->layout ? gw_layout_part_bits(w->layout) : 8 * w->width;
	int err = 0;

	*bits = place_bits;
	*mask = ones(n) << part * n;
	if (w->layout)
		err = gw_layout_decode(w->layout, place_bits, bits);
	*bits <<= part * n;
	return err;
}

void gw_window_span(const struct gw_dev_window *w, uint64_t *first, uint64_t *last)
{
	*first = w->row0 * w->tensor_cols + w->col0;
	*last = (w->row0 + w->rows - 1) * w->tensor_cols + w->col0 + w->cols - 1;
}

/* The least and the most that an axis adds over a stretch of coordinates: the digits above the first in which its ends
 * differ stay; those below may be anything. */
static void axis_span(const struct gw_layout *l, unsigned axis, uint64_t from, uint64_t n, uint64_t *least, uint64_t *most)
{
	uint64_t lo = from, hi = from + n - 1;

	*least = *most = 0;
	if (axis == l->parts_axis) {
		lo *= l->parts;
		hi = hi * l->parts + l->parts - 1;
	}
	if (l->table[axis]) {
		uint64_t a = UINT64_MAX, b = 0;

		for (uint64_t u = lo; u <= hi; u++) {
			a = gw_min_u64(a, l->table[axis][u]);
			b = gw_max_u64(b, l->table[axis][u]);
		}
		lo = a;
		hi = b;
	}
	for (unsigned i = 0; i < l->digits[axis]; i++) {
		const struct gw_digit *d = &l->digit[axis][i];
		uint64_t radix = d->radix, x = radix ? lo % radix : lo, y = radix ? hi % radix : hi;

		lo = radix ? lo / radix : 0;
		hi = radix ? hi / radix : 0;
		if (lo != hi) {
			x = 0;
			y = radix - 1;
		}
		*least += x * d->stride;
		*most += y * d->stride;
	}
}

static void layout_bytes(const struct gw_dev_window *w, uint64_t *first, uint64_t *last)
{
	uint64_t low[2], high[2], bits = w->layout->unit_bits;

	axis_span(w->layout, 0, w->from[0], w->rows, &low[0], &high[0]);
	axis_span(w->layout, 1, w->from[1], w->cols, &low[1], &high[1]);
	*first = w->base + (low[0] + low[1]) * bits / 8;
	*last = w->base + ((high[0] + high[1] + 1) * bits - 1) / 8;
}

void gw_window_bytes(const struct gw_dev_window *w, uint64_t *first, uint64_t *last)
{
	if (w->layout) {
		layout_bytes(w, first, last);
		return;
	}
	*first = w->base;
	*last = w->base + (w->rows - 1) * w->row_pitch + (w->cols - 1) * w->col_pitch + w->width - 1;
}

struct gw_dev_window gw_window_part(const struct gw_dev_window *w, uint64_t r, uint64_t rows, uint64_t c, uint64_t cols)
{
	struct gw_dev_window part = *w;

	/* With a layout both pitches are 0. */
	part.base += r * w->row_pitch + c * w->col_pitch;
	part.from[0] += r;
	part.from[1] += c;
	part.row0 += r;
	part.col0 += c;
	part.rows = rows;
	part.cols = cols;
	return part;
}

typedef int part_fn(void *ctx, const struct gw_dev_window *part, uint64_t tile_at);

/* Both see the tensor with rows of one length: the parts are one rectangle. */
static int same_view(const struct gw_dev_window *w, const struct gw_tile_rect *t, part_fn *each, void *ctx)
{
	uint64_t r0 = gw_max_u64(w->row0, t->row0), r1 = gw_min_u64(w->row0 + w->rows, t->row0 + t->rows);
	uint64_t c0 = gw_max_u64(w->col0, t->col0), c1 = gw_min_u64(w->col0 + w->cols, t->col0 + t->cols);
	struct gw_dev_window part;

	if (r0 >= r1 || c0 >= c1)
		return 0;
	part = gw_window_part(w, r0 - w->row0, r1 - r0, c0 - w->col0, c1 - c0);
	return each(ctx, &part, (r0 - t->row0) * t->cols + c0 - t->col0);
}

/* The window's rows that meet the elements [from, to), which lie in one row of the tile at position tile_at. */
static int one_line(const struct gw_dev_window *w, uint64_t from, uint64_t to, uint64_t tile_at, part_fn *each, void *ctx)
{
	uint64_t r = gw_max_u64(from / w->tensor_cols, w->row0);
	uint64_t r_end = gw_min_u64((to - 1) / w->tensor_cols + 1, w->row0 + w->rows);

	for (; r < r_end; r++) {
		uint64_t line = r * w->tensor_cols;
		uint64_t a = gw_max_u64(from, line + w->col0), b = gw_min_u64(to, line + w->col0 + w->cols);
		struct gw_dev_window part;
		int err;

		if (a >= b)
			continue;
		part = gw_window_part(w, r - w->row0, 1, a - line - w->col0, b - a);
		err = each(ctx, &part, tile_at + (a - from));
		if (err)
			return err;
	}
	return 0;
}

int gw_window_in_tile(const struct gw_dev_window *w, const struct gw_tile_rect *t, part_fn *each, void *ctx)
{
	uint64_t first, last;

	gw_window_span(w, &first, &last);
	if (last < t->row0 * t->tensor_cols + t->col0 ||
	    first > (t->row0 + t->rows - 1) * t->tensor_cols + t->col0 + t->cols - 1)
		return 0;
	if (w->tensor_cols == t->tensor_cols)
		return same_view(w, t, each, ctx);
	for (uint64_t r = 0; r < t->rows; r++) {
		uint64_t from = (t->row0 + r) * t->tensor_cols + t->col0;
		int err = one_line(w, from, from + t->cols, r * t->cols, each, ctx);

		if (err)
			return err;
	}
	return 0;
}

int gw_window_straight(const struct gw_dev_window *w, const struct gw_tile_rect *t, uint64_t *at)
{
	uint64_t first = gw_tile_element(t, 0), last = gw_tile_element(t, (uint32_t)(t->rows * t->cols - 1)), end;

	if (w->layout || w->col_pitch != w->width || (w->rows > 1 && w->row_pitch < w->cols * w->width))
		return 0;
	/* With both ends the window holds all between them, if it has whole rows, or sees the tile as a rectangle too. */
	if (w->cols != w->tensor_cols && w->tensor_cols != t->tensor_cols)
		return 0;
	if (!gw_window_place(w, first, 0, at) || !gw_window_place(w, last, 0, &end))
		return 0;
	/* Places rise with the elements, by their width at least: so nothing lies between them. */
	return end - *at == (t->rows * t->cols - 1) * w->width;
}
