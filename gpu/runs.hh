/*
 * The runs of a list, as kernels read them. One warp takes a run, 128 records at a time. Prefix sums of the gaps give
 * each lane its places, so places are never stored.
 *
 * Neighbouring lanes take neighbouring records, and a lane's own four are 32 apart. The memory system merges only the
 * accesses of one instruction, so this is what makes all changes in a sector of 32 bytes cost one access.
 */
#ifndef GW_GPU_RUNS_H
#define GW_GPU_RUNS_H

#include "gpu/device.h"
#include "gpu/kernels.h"
#include "gpu/warp.h"

static constexpr uint32_t PER_LANE = 4;

/* The element type of half bytes: places are then twice an address and which half; a column holds a byte each. */
struct nibble {
	uint8_t bits;
};

struct columns {
	const uint8_t *gaps, *old_bits, *new_bits;
	uint64_t base;	   /* address of the place that a first gap of 0 means; of half bytes, a place */
	uint64_t from, to; /* addresses of the segment */
	uint32_t count;
};

/* `count` is 0 for a run that is not sound. Each field of the row is read once. */
GW_DEVICE columns columns_of(const gw_kernel_list &l, const gw_list_run *r, uint64_t width)
{
	uint64_t count = gw_ld(&r->count), data_at = gw_ld(&r->data_at), base = gw_ld(&r->base);
	uint64_t gaps = (2 * count + 7) / 8 * 8, column = ((width + !width) * count + 7) / 8 * 8;
	uint32_t number = gw_ld(&r->segment);
	columns c = {};

	if (number >= l.segments || count > GW_LIST_RUN_MAX || width > 8 || (width & (width - 1)) || data_at % 8 ||
	    data_at < l.data_at || data_at > l.runs_at || gaps + 2 * column > l.runs_at - data_at)
		return c;
	const gw_dev_mem *segment = (const gw_dev_mem *)l.mem + number;
	uint64_t bytes = gw_ld(&segment->bytes);

	c.gaps = (const uint8_t *)(l.list + data_at);
	c.old_bits = c.gaps + gaps;
	c.new_bits = c.old_bits + column;
	c.from = gw_ld(&segment->addr);
	c.to = c.from + bytes;
	c.base = (c.from + base) << !width;
	c.count = base < bytes ? (uint32_t)count : 0;
	return c;
}

/* Places begin inside the segment and rise by less than 2^32 in all, so they cannot wrap around to below it. */
template <class T> GW_DEVICE bool is_inside(const columns &c, uint64_t place, T)
{
	return place + sizeof(T) <= c.to;
}

GW_DEVICE bool is_inside(const columns &c, uint64_t place, nibble)
{
	return place / 2 < c.to;
}

/* A lane's n records are those with the numbers first + k * WARP. This loads their entries of a column, and 0 for k >=
 * n. */
template <class T, class Bits>
GW_DEVICE void load_four(const uint8_t *column, uint32_t first, uint32_t n, Bits bits[PER_LANE])
{
	GW_UNROLL()
	for (uint32_t k = 0; k < PER_LANE; k++)
		bits[k] = k < n ? gw_ld((const T *)column + first + k * WARP) : 0;
}

/* Calls each(first, n, places) for all records of a run. The whole warp comes here together. */
template <class T, class Each> GW_DEVICE void each_four(const columns &c, Each each)
{
	uint64_t at = c.base;

	for (uint32_t step = 0; step < c.count; step += WARP * PER_LANE) {
		const uint32_t first = step + lane_id(), left = (c.count - step + WARP - 1 - lane_id()) / WARP;
		const uint32_t n = left < PER_LANE ? left : PER_LANE;
		uint32_t gaps[PER_LANE];
		uint64_t places[PER_LANE];

		load_four<uint16_t>(c.gaps, first, n, gaps);
		GW_UNROLL()
		for (uint32_t k = 0; k < PER_LANE; k++) {
			const uint32_t through = sum_below(gaps[k]) + gaps[k];

			places[k] = at + through * sizeof(T);
			at += __shfl_sync(FULL, through, WARP - 1) * sizeof(T);
		}
		if (n)
			each(first, n, places);
	}
}

#endif
