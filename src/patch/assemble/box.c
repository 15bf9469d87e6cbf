#include "patch/assemble/box.h"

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
