#include "patch/assemble/box.h"

#include <string.h>

#include "base/num.h"
#include "patch/fingerprint.h"

void gw_box_whole(struct gw_box *b, const struct gw_tensor *t)
{
	b->dims = t->rank;
	for (unsigned i = 0; i < b->dims; i++)
		b->whole[i] = t->shape[i];
	if (t->dtype == GW_DT_F4 && b->dims && b->whole[b->dims - 1] % 2 == 0) {
		b->whole[b->dims - 1] /= 2;
	} else if (t->dtype == GW_DT_F4) {
		b->dims = 1;
		b->whole[0] = t->bytes;
	}
	for (unsigned i = 0; i < b->dims; i++) {
		b->start[i] = 0;
		b->size[i] = b->whole[i];
	}
	(void)gw_box_settle(b);
}

int gw_box_settle(struct gw_box *b)
{
	int unbroken = 1;

	b->elements = b->run = 1;
	for (unsigned i = b->dims; i-- > 0;) {
		if (b->start[i] > b->whole[i] || b->size[i] > b->whole[i] - b->start[i])
			return GW_EINVAL;
		b->elements *= b->size[i];
		if (unbroken)
			b->run = b->elements;
		unbroken &= b->size[i] == b->whole[i];
	}
	return 0;
}

uint64_t gw_box_element(const struct gw_box *b, uint64_t i, uint64_t *left)
{
	uint64_t element = 0, stride = 1;

	*left = b->run - i % b->run;
	for (unsigned k = b->dims; k-- > 0;) {
		element += (b->start[k] + i % b->size[k]) * stride;
		i /= b->size[k];
		stride *= b->whole[k];
	}
	return element;
}

void gw_box_elements(const struct gw_box *b, uint64_t first, const uint32_t *at, size_t count, uint64_t *elements)
{
	uint64_t end = 0, shift = 0, left; /* of the run at hand */

	for (size_t i = 0; i < count; i++) {
		if (at[i] >= end) {
			shift = gw_box_element(b, first + at[i], &left) - at[i];
			end = at[i] + left;
		}
		elements[i] = shift + at[i];
	}
}

uint64_t gw_box_before(const struct gw_box *b, uint64_t element)
{
	uint64_t count = 0, stride = 1, inner = b->elements;

	for (unsigned k = 0; k < b->dims; k++)
		stride *= b->whole[k];
	for (unsigned k = 0; k < b->dims && stride != inner; k++) {
		uint64_t i;

		stride /= b->whole[k];
		inner /= b->size[k];
		i = element / stride;
		element %= stride;
		if (i < b->start[k] || i - b->start[k] >= b->size[k])
			return i < b->start[k] ? count : count + b->size[k] * inner;
		count += (i - b->start[k]) * inner;
	}
	return count + element;
}

static void split(const struct gw_box *b, unsigned axis, struct gw_box *outer, struct gw_box *inner)
{
	outer->dims = inner->dims = 0;
	for (unsigned k = 0; k < b->dims; k++) {
		struct gw_box *to = k < axis ? outer : inner;

		to->whole[to->dims] = b->whole[k];
		to->start[to->dims] = b->start[k];
		to->size[to->dims++] = b->size[k];
	}
	(void)gw_box_settle(outer);
	(void)gw_box_settle(inner);
}

void gw_box_gather(const struct gw_box *b, unsigned width, const uint8_t *tensor, uint64_t first, uint64_t n, uint8_t *out)
{
	for (uint64_t at = 0, run; at < n; at += run) {
		const uint64_t element = gw_box_element(b, first + at, &run);

		run = gw_min_u64(run, n - at);
		memcpy(out + at * width, tensor + element * width, run * width);
	}
}

uint64_t gw_box_overlap(const struct gw_box *b, unsigned axis, const struct gw_tile_rect *rect, struct gw_box_overlap *o)
{
	split(b, axis, &o->rows, &o->cols);
	o->row0 = gw_box_before(&o->rows, rect->row0);
	o->row_end = gw_box_before(&o->rows, rect->row0 + rect->rows);
	o->col0 = gw_box_before(&o->cols, rect->col0);
	o->col_end = gw_box_before(&o->cols, rect->col0 + rect->cols);
	return (o->row_end - o->row0) * (o->col_end - o->col0);
}

void gw_box_scatter(const struct gw_box *b, unsigned width, const uint8_t *bits, uint64_t first, uint64_t n, uint8_t *tensor)
{
	for (uint64_t at = 0, run; at < n; at += run) {
		const uint64_t element = gw_box_element(b, first + at, &run);

		run = gw_min_u64(run, n - at);
		memcpy(tensor + element * width, bits + at * width, run * width);
	}
}

size_t gw_box_scan(const struct gw_box *b, unsigned width, const uint8_t *tensor, uint64_t first, uint64_t n,
		   const uint8_t *bits, struct gw_changes_buf *found, size_t count, uint32_t base)
{
	for (uint64_t at = 0, run; at < n; at += run) {
		const uint64_t element = gw_box_element(b, first + at, &run);

		run = gw_min_u64(run, n - at);
		count = gw_scan_run(found, count, tensor + element * width, bits + at * width, run, width, base + (uint32_t)at);
	}
	return count;
}

void gw_box_print(const struct gw_box *b, unsigned width, const uint8_t *bits, int is_whole, uint64_t print[2])
{
	print[0] = print[1] = 0;
	for (uint64_t at = 0, run; at < b->elements; at += run) {
		const uint64_t element = gw_box_element(b, at, &run);

		gw_print_run(print, width, element, bits + (is_whole ? element : at) * width, run);
	}
}

void gw_box_ranges(const struct gw_box *b, uint64_t *ranges)
{
	for (unsigned i = 0; i < b->dims; i++) {
		ranges[2 * i] = b->start[i];
		ranges[2 * i + 1] = b->size[i];
	}
}

void gw_box_of_ranges(struct gw_box *b, const struct gw_tensor *t, const uint64_t *ranges)
{
	gw_box_whole(b, t);
	for (size_t i = 0; i < b->dims; i++) {
		b->start[i] = ranges[2 * i];
		b->size[i] = ranges[2 * i + 1];
	}
	(void)gw_box_settle(b);
}

enum gw_box_relation gw_box_compare(const struct gw_box *b, const uint64_t *ranges)
{
	enum gw_box_relation is = GW_BOX_SAME;

	for (unsigned i = 0; i < b->dims; i++) {
		uint64_t start = ranges[2 * i], size = ranges[2 * i + 1];

		if (start >= b->start[i] + b->size[i] || b->start[i] >= start + size)
			return GW_BOX_APART;
		if (start != b->start[i] || size != b->size[i])
			is = GW_BOX_OVERLAPS;
	}
	return is;
}
