#include "patch/device/list.h"

#include <string.h>

#include "base/num.h"
#include "patch/device/list_impl.h"

_Static_assert(__BYTE_ORDER__ == __ORDER_LITTLE_ENDIAN__, "lists are used as they lie in memory");
_Static_assert(sizeof(struct gw_list_header) == 96 && sizeof(struct gw_list_run) == 24, "proto/LIST.md");

const uint8_t gw_list_magic[8] = {'G', 'W', 'L', 'I', 'S', 'T', '1', 0};

const struct gw_list_run *gw_list_runs(const struct gw_list_header *h)
{
	return (const struct gw_list_run *)((const uint8_t *)h + h->runs_at);
}

enum gw_list_state gw_list_state(const struct gw_list_header *h)
{
	uint32_t s = __atomic_load_n(&h->state, __ATOMIC_ACQUIRE);

	return s <= GW_LIST_UNDONE ? (enum gw_list_state)s : GW_LIST_BUILDING;
}

static int may_move(enum gw_list_state from, enum gw_list_state to)
{
	switch (to) {
	case GW_LIST_WRITING:
		return from == GW_LIST_STAGED || from == GW_LIST_UNDONE || from == GW_LIST_UNDOING;
	case GW_LIST_WRITTEN:
		return from == GW_LIST_WRITING;
	case GW_LIST_UNDOING:
		return from == GW_LIST_STAGED || from == GW_LIST_WRITING || from == GW_LIST_WRITTEN;
	case GW_LIST_UNDONE:
		return from == GW_LIST_UNDOING;
	default:
		return 0;
	}
}

int gw_list_set_state(struct gw_list_header *h, enum gw_list_state s)
{
	uint32_t from = gw_list_state(h);

	if (!may_move((enum gw_list_state)from, s) ||
	    !__atomic_compare_exchange_n(&h->state, &from, (uint32_t)s, 0, __ATOMIC_ACQ_REL, __ATOMIC_ACQUIRE))
		return GW_ESTATE;
	return 0;
}

int gw_list_part(const struct gw_list_header *h, uint32_t i, struct gw_list_part *part)
{
	const struct gw_list_run *r;
	uint64_t column;

	if (h->runs_at % 8 || h->bytes > SIZE_MAX || h->runs_at > h->bytes || i >= (h->bytes - h->runs_at) / sizeof *r)
		return GW_EMALFORMED;
	r = gw_list_runs(h) + i;
	if (!r->count || r->count > GW_LIST_RUN_MAX || !gw_list_run_width_ok(r->width) || r->pad || r->data_at % 8)
		return GW_EMALFORMED;
	if (r->data_at > h->runs_at || gw_list_data_bytes(r->count, r->width) > h->runs_at - r->data_at)
		return GW_EMALFORMED;
	column = gw_list_pad((uint64_t)r->count * gw_list_unit(r->width));
	part->gaps = (const uint8_t *)h + r->data_at;
	part->old_bits = part->gaps + gw_list_pad(2ull * r->count);
	part->new_bits = part->old_bits + column;
	part->base = r->base;
	part->segment = r->segment;
	part->count = r->count;
	part->width = r->width;
	return 0;
}

/* Adds up all gaps but the first, eight at a time: a commit does this in the pause. 0 where one of them is 0. */
static int add_gaps(const struct gw_list_part *part, uint64_t *steps)
{
	typedef uint16_t gaps_of __attribute__((vector_size(16)));
	typedef uint32_t sums_of __attribute__((vector_size(16)));
	gaps_of none = {0};
	sums_of sum = {0}; /* each below 2^26 */
	unsigned i = 1, zeros = 0;

	for (; i + 8 <= part->count; i += 8) {
		gaps_of gaps;
		sums_of pairs;

		memcpy(&gaps, part->gaps + 2 * (size_t)i, sizeof gaps);
		memcpy(&pairs, &gaps, sizeof pairs);
		sum += (pairs & UINT16_MAX) + (pairs >> 16);
		none |= (gaps_of)(gaps == 0);
	}
	*steps = 0;
	for (unsigned k = 0; k < 4; k++)
		*steps += sum[k];
	for (unsigned k = 0; k < 8; k++)
		zeros |= none[k];
	for (; i < part->count; i++) {
		uint16_t gap = gw_le16(part->gaps + 2 * (size_t)i);

		*steps += gap;
		zeros |= !gap;
	}
	return !zeros;
}

int gw_list_part_span(const struct gw_list_part *part, uint64_t *first, uint64_t *end)
{
	uint64_t unit = gw_list_unit(part->width), steps, last;

	if (!add_gaps(part, &steps) || part->base > GW_LIST_REACH)
		return GW_EMALFORMED;
	/* What is added is at most 4096 * 65535 * 8: nothing overflows. */
	*first = gw_list_base(part) + gw_le16(part->gaps) * unit;
	last = *first + steps * unit;
	*first = gw_list_byte(part->width, *first);
	*end = gw_list_byte(part->width, last) + unit;
	return *end <= GW_LIST_REACH ? 0 : GW_EMALFORMED;
}
