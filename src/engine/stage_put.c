#include "engine/stage_put.h"

#include <stdlib.h>
#include <string.h>

#include "base/array.h"
#include "base/num.h"
#include "base/sort.h"
#include "engine/alias.h"
#include "engine/map.h"
#include "engine/places_x86.h"
#include "patch/element.h"

#define INLINE inline __attribute__((always_inline))

void gw_stage_put_free(struct gw_stage_put *p)
{
	free(p->order);
	free(p->at);
	free(p->old_bits);
	free(p->new_bits);
	memset(p, 0, sizeof *p);
}

static int room(struct gw_stage_put *p, size_t n)
{
	size_t cap = (n < 4096 ? 4096 : n) + GW_PLACES_SLACK;

	if (n + GW_PLACES_SLACK <= p->cap)
		return 0;
	gw_stage_put_free(p);
	p->order = calloc(2 * cap, sizeof *p->order);
	p->at = calloc(cap, sizeof *p->at);
	p->old_bits = calloc(cap, 8);
	p->new_bits = calloc(cap, 8);
	p->cap = p->order && p->at && p->old_bits && p->new_bits ? cap : 0;
	return p->cap ? 0 : GW_ENOMEM;
}

/* The row of an element, given UINT64_MAX / cols. */
static INLINE uint64_t row_of(uint64_t element, uint64_t cols, uint64_t reciprocal)
{
	const uint64_t row = (uint64_t)(__extension__(unsigned __int128) element * reciprocal >> 64);

	return row + (element - row * cols >= cols);
}

/* --- windows whose places rise with their elements --- */

static int rises(const struct gw_dev_window *w)
{
	return !w->layout && (w->rows == 1 || w->row_pitch >= (w->cols - 1) * w->col_pitch + w->width);
}

/* The first change of an element from `element` on. */
static size_t first_from(const struct gw_stage_result *r, uint64_t element)
{
	return GW_PARTITION_POINT(i, r->n, r->elements[i] < element);
}

/* Whole rows behind one another, as most tensors lie that no rank shares. */
static int straight(const struct gw_dev_window *w)
{
	return rises(w) && w->cols == w->tensor_cols && w->col_pitch == w->width && w->row_pitch == w->cols * w->width;
}

static int put_straight(struct gw_stage_put *p, const struct gw_plan_window *pw, const struct gw_stage_result *r, struct gw_list_build *list, uint64_t *records)
{
	const struct gw_dev_window *w = &pw->w;
	uint64_t first = w->base - w->row0 * w->row_pitch; /* where the tensor would begin */

	for (size_t i = 0; i < r->n; i++)
		p->at[i] = first + r->elements[i] * w->width;
	*records += r->n;
	return gw_list_add(list, w->segment, w->width, p->at, r->old_bits, r->new_bits, r->n);
}

static int put_rising(struct gw_stage_put *p, const struct gw_plan_window *pw, const struct gw_stage_result *r, struct gw_list_build *list, uint64_t *records)
{
	const struct gw_dev_window *w = &pw->w;
	const uint64_t reciprocal = UINT64_MAX / w->tensor_cols;
	/* Whether the window has all columns of the tile. */
	const int whole = w->cols == w->tensor_cols || (w->tensor_cols == r->rect.tensor_cols && w->col0 <= r->rect.col0 &&
							r->rect.col0 + r->rect.cols <= w->col0 + w->cols);
	size_t n = 0;

	for (size_t i = 0; i < r->n; i++) {
		const uint64_t row = row_of(r->elements[i], w->tensor_cols, reciprocal), col = r->elements[i] - row * w->tensor_cols - w->col0;

		p->at[n] = w->base + (row - w->row0) * w->row_pitch + col * w->col_pitch;
		if (!whole) {
			gw_element_store(p->old_bits + n * w->width, w->width, gw_element_load(r->old_bits + i * w->width, w->width));
			gw_element_store(p->new_bits + n * w->width, w->width, gw_element_load(r->new_bits + i * w->width, w->width));
		}
		n += col < w->cols; /* not to the left of it either */
	}
	*records += n;
	return gw_list_add(list, w->segment, w->width, p->at, whole ? r->old_bits : p->old_bits, whole ? r->new_bits : p->new_bits, n);
}

/* --- any window --- */

/* A place that another element lies in too. */
static int refuse_shared(const struct gw_plan_window *pw, uint64_t place, struct gw_refusal *no)
{
	const struct gw_plan_window *other = gw_alias_at(pw, place);

	if (!other)
		return 0;
	return gw_refuse(no, GW_EOPAQUE, pw->tensor->name,
			 "rank %u maps tensors %s and %s to overlapping memory, at byte %llu of segment %u; the "
			 "engine must reload", pw->rank,
			 pw->tensor->name, other->tensor->name,
			 (unsigned long long)gw_list_byte(gw_window_record(&pw->w), place), pw->w.segment);
}

/* Lists the places that change, and returns their number. Each value is the first bit of its part in the columns of *r. */
static INLINE size_t find_places(struct gw_sort_item *restrict places, const struct gw_dev_window *w, const struct gw_stage_result *r,
				 unsigned width, unsigned bits)
{
	const unsigned record = gw_window_record(w), unit = gw_list_unit(record);
	const uint64_t reciprocal = UINT64_MAX / w->tensor_cols, base = record == GW_LIST_NIBBLE ? 2 * w->base : w->base;
	size_t n = 0;

	for (size_t i = 0; i < r->n; i++) {
		const uint64_t line = row_of(r->elements[i], w->tensor_cols, reciprocal);
		const uint64_t row = line - w->row0, col = r->elements[i] - line * w->tensor_cols - w->col0;
		uint64_t changed = bits == 8 * width ? 1 : gw_element_load(r->old_bits + i * width, width) ^ gw_element_load(r->new_bits + i * width, width);

		while (col < w->cols && changed) {
			const unsigned shift = (unsigned)__builtin_ctzll(changed) & -bits;

			places[n].key = base + (w->layout ? unit * gw_layout_unit(w->layout, w->from[0] + row, w->from[1] + col, shift >> __builtin_ctz(bits))
							  : row * w->row_pitch + col * w->col_pitch);
			places[n++].value = i * 8 * width + shift;
			changed &= ~(UINT64_MAX >> (64 - bits) << shift);
		}
	}
	return n;
}

static INLINE uint64_t part_at(const uint8_t *column, uint64_t bit, unsigned bits)
{
	return bits == 4 ? (uint64_t)column[bit / 8] >> bit % 8 & 15 : gw_element_load(column + bit / 8, bits / 8);
}

/* Does what gw_places_x86 does, for any window. Each part takes `bytes` of its column. */
static INLINE size_t put_parts(const struct gw_stage_put p, const struct gw_dev_window *w, const struct gw_stage_result r, unsigned width,
			       unsigned bits, unsigned bytes)
{
	const size_t n = find_places(p.order, w, &r, width, bits);

	gw_sort(p.order, n);
	for (size_t i = 0; i < n; i++) {
		p.at[i] = p.order[i].key;
		/* The columns have room for eight bytes each, and the next record overwrites what is too much. */
		gw_put_le64(p.old_bits + i * bytes, part_at(r.old_bits, p.order[i].value, bits));
		gw_put_le64(p.new_bits + i * bytes, part_at(r.new_bits, p.order[i].value, bits));
	}
	return n;
}

static int encode_column(const struct gw_layout *l, uint8_t *column, size_t n, unsigned bytes, unsigned unit)
{
	for (size_t i = 0; l && l->codec != GW_CODEC_SAME && i < n; i++) {
		uint64_t bits;

		if (gw_layout_encode(l, gw_element_load(column + i * bytes, bytes), &bits))
			return GW_EOPAQUE;
		gw_element_store(column + i * unit, unit, bits);
	}
	return 0;
}

static int put_any(struct gw_stage_put *p, const struct gw_plan_window *pw, const struct gw_stage_result *r, struct gw_list_build *list,
		   uint64_t *records, struct gw_refusal *no)
{
	const struct gw_dev_window *w = &pw->w;
	const unsigned bits = 8 * w->width / gw_window_parts(w), unit = gw_list_unit(gw_window_record(w));
	const unsigned bytes = bits / 8 > unit ? bits / 8 : unit;
	size_t n = gw_places_x86(&(struct gw_places){p->at, p->old_bits, p->new_bits}, w, r);
	int err;

	if (n == SIZE_MAX) /* Bytes get loops of their own. */
		n = w->width > 1 ? put_parts(*p, w, *r, w->width, bits, bytes)
		    : bits == 8  ? put_parts(*p, w, *r, 1, 8, bytes)
				 : put_parts(*p, w, *r, 1, 4, bytes);
	err = encode_column(w->layout, p->old_bits, n, bytes, unit);
	if (!err)
		err = encode_column(w->layout, p->new_bits, n, bytes, unit);
	for (size_t i = 0; !err && pw->near_n && i < n; i++)
		err = refuse_shared(pw, p->at[i], no);
	*records += n;
	return err ? err : gw_list_add(list, pw->w.segment, gw_window_record(&pw->w), p->at, p->old_bits, p->new_bits, n);
}

int gw_stage_put(struct gw_stage_put *p, const struct gw_plan_window *pw, const struct gw_stage_result *r,
		 struct gw_list_build *list, uint64_t *records, struct gw_refusal *no)
{
	uint64_t first, last;
	struct gw_stage_result part;
	size_t from, to;
	int err;

	gw_window_span(&pw->w, &first, &last);
	if (pw->twin || last < r->elements[0] || first > r->elements[r->n - 1])
		return 0;
	if (pw->w.tensor_cols == r->rect.tensor_cols &&
	    (pw->w.col0 >= r->rect.col0 + r->rect.cols || r->rect.col0 >= pw->w.col0 + pw->w.cols))
		return 0;
	from = first > r->elements[0] ? first_from(r, first) : 0;
	to = last < r->elements[r->n - 1] ? first_from(r, last + 1) : r->n;
	if (from == to)
		return 0;
	err = room(p, (to - from) * gw_window_parts(&pw->w));
	if (err)
		return err;
	part = (struct gw_stage_result){to - from, r->elements + from, r->old_bits + from * pw->w.width,
					r->new_bits + from * pw->w.width, r->rect, {0, 0}};
	if (pw->near_n || !rises(&pw->w))
		return put_any(p, pw, &part, list, records, no);
	return straight(&pw->w) ? put_straight(p, pw, &part, list, records) : put_rising(p, pw, &part, list, records);
}
