#include "engine/stage_put.h"

#include <stdlib.h>
#include <string.h>

#include "engine/alias.h"
#include "engine/map.h"
#include "patch/element.h"

struct gw_stage_change {
	uint64_t at, old_bits, new_bits; /* of a place */
};

void gw_stage_put_free(struct gw_stage_put *p)
{
	free(p->changes);
	free(p->at);
	free(p->old_bits);
	free(p->new_bits);
	memset(p, 0, sizeof *p);
}

static int room(struct gw_stage_put *p, size_t n)
{
	size_t cap = n < 4096 ? 4096 : n + 1; /* one is written ahead */

	if (n < p->cap)
		return 0;
	gw_stage_put_free(p);
	p->changes = calloc(cap, sizeof *p->changes);
	p->at = calloc(cap, sizeof *p->at);
	p->old_bits = calloc(cap, 8);
	p->new_bits = calloc(cap, 8);
	p->cap = p->changes && p->at && p->old_bits && p->new_bits ? cap : 0;
	return p->cap ? 0 : GW_ENOMEM;
}

/* --- windows whose places rise with their elements --- */

static int rises(const struct gw_dev_window *w)
{
	return !w->layout && (w->rows == 1 || w->row_pitch >= (w->cols - 1) * w->col_pitch + w->width);
}

/* The first change of an element from `element` on. */
static size_t first_from(const struct gw_stage_result *r, uint64_t element)
{
	size_t low = 0, high = r->n;

	while (low < high) {
		size_t middle = low + (high - low) / 2;

		if (r->elements[middle] < element)
			low = middle + 1;
		else
			high = middle;
	}
	return low;
}

/* Whole rows behind one another, as most tensors lie that no rank shares. */
static int straight(const struct gw_dev_window *w)
{
	return rises(w) && w->cols == w->tensor_cols && w->col_pitch == w->width && w->row_pitch == w->cols * w->width;
}

static int put_straight(struct gw_stage_put *p, const struct gw_plan_window *pw, const struct gw_stage_result *r, size_t from,
			size_t to, struct gw_list_build *list, uint64_t *records)
{
	const struct gw_dev_window *w = &pw->w;
	uint64_t first = w->base - w->row0 * w->row_pitch; /* where the tensor would begin */

	for (size_t i = from; i < to; i++)
		p->at[i - from] = first + r->elements[i] * w->width;
	*records += to - from;
	return gw_list_add(list, w->segment, w->width, p->at, r->old_bits + from * w->width, r->new_bits + from * w->width, to - from);
}

static int put_rising(struct gw_stage_put *p, const struct gw_plan_window *pw, const struct gw_stage_result *r, size_t from,
		      size_t to, struct gw_list_build *list, uint64_t *records)
{
	const struct gw_dev_window *w = &pw->w;
	const uint8_t *old_bits = r->old_bits + from * w->width, *new_bits = r->new_bits + from * w->width;
	/* A row of the tensor, its elements, and the place of the first of them, were it held. */
	uint64_t row = 0, line = 0, end = 0, at = 0;
	int whole = w->cols == w->tensor_cols;
	size_t n = 0;

	for (size_t i = from; i < to; i++) {
		uint64_t e = r->elements[i];

		if (e >= end) {
			row = end && e - end < w->tensor_cols ? row + 1 : e / w->tensor_cols; /* mostly the next */
			line = row * w->tensor_cols;
			end = line + w->tensor_cols;
			at = w->base + (row - w->row0) * w->row_pitch;
		}
		if (e - line - w->col0 >= w->cols) /* to the left of it too */
			continue;
		p->at[n] = at + (e - line - w->col0) * w->col_pitch;
		if (!whole) {
			gw_element_store(p->old_bits + n * w->width, w->width, gw_element_load(r->old_bits + i * w->width, w->width));
			gw_element_store(p->new_bits + n * w->width, w->width, gw_element_load(r->new_bits + i * w->width, w->width));
		}
		n++;
	}
	*records += n;
	return gw_list_add(list, w->segment, w->width, p->at, whole ? old_bits : p->old_bits, whole ? new_bits : p->new_bits, n);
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

/* The places that change i changes, behind the *n there are. */
static int add_places(struct gw_stage_put *p, const struct gw_plan_window *pw, const struct gw_stage_result *r, size_t i,
		      size_t *n, struct gw_refusal *no)
{
	const struct gw_dev_window *w = &pw->w;
	uint64_t old_bits = gw_element_load(r->old_bits + i * w->width, w->width);
	uint64_t new_bits = gw_element_load(r->new_bits + i * w->width, w->width);

	for (unsigned part = 0; part < gw_window_parts(w); part++) {
		struct gw_stage_change *c = &p->changes[*n];
		int err;

		if (!gw_window_place(w, r->elements[i], part, &c->at))
			return 0;
		err = gw_window_encode(w, old_bits, part, &c->old_bits);
		if (!err)
			err = gw_window_encode(w, new_bits, part, &c->new_bits);
		if (!err && pw->near_n)
			err = refuse_shared(pw, c->at, no);
		if (err)
			return err;
		*n += c->old_bits != c->new_bits;
	}
	return 0;
}

static int by_address(const void *a, const void *b)
{
	const struct gw_stage_change *x = a, *y = b;

	return x->at < y->at ? -1 : x->at > y->at;
}

static int put_any(struct gw_stage_put *p, const struct gw_plan_window *pw, const struct gw_stage_result *r, size_t from,
		   size_t to, struct gw_list_build *list, uint64_t *records, struct gw_refusal *no)
{
	unsigned record = gw_window_record(&pw->w), bytes = gw_list_unit(record);
	int sorted = 1;
	size_t n = 0;

	for (size_t i = from; i < to; i++) {
		int err = add_places(p, pw, r, i, &n, no);

		if (err)
			return err;
	}
	for (size_t i = 1; sorted && i < n; i++)
		sorted = p->changes[i].at > p->changes[i - 1].at;
	if (!sorted) /* a transpose, a layout */
		qsort(p->changes, n, sizeof *p->changes, by_address);
	for (size_t i = 0; i < n; i++) {
		p->at[i] = p->changes[i].at;
		gw_element_store(p->old_bits + i * bytes, bytes, p->changes[i].old_bits);
		gw_element_store(p->new_bits + i * bytes, bytes, p->changes[i].new_bits);
	}
	*records += n;
	return gw_list_add(list, pw->w.segment, record, p->at, p->old_bits, p->new_bits, n);
}

int gw_stage_put(struct gw_stage_put *p, const struct gw_plan_window *pw, const struct gw_stage_result *r,
		 struct gw_list_build *list, uint64_t *records, struct gw_refusal *no)
{
	uint64_t first, last;
	size_t from, to;
	int err;

	if (pw->twin)
		return 0;
	gw_window_span(&pw->w, &first, &last);
	from = first_from(r, first);
	to = first_from(r, last + 1);
	if (from == to)
		return 0;
	err = room(p, (to - from) * gw_window_parts(&pw->w));
	if (err)
		return err;
	if (pw->near_n || !rises(&pw->w))
		return put_any(p, pw, r, from, to, list, records, no);
	return straight(&pw->w) ? put_straight(p, pw, r, from, to, list, records)
				: put_rising(p, pw, r, from, to, list, records);
}
