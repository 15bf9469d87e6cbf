/*
 * The first launch of a round of decoding (gpu/decode.cu). It gives each free slot its next tile, and does all that
 * depends on the tile's old bits alone: how long the elements last, and which of them are listed. A block takes a slot,
 * and each of its threads a group of 32 elements at a time, so the launch runs at the speed of memory.
 */
#include "gpu/tile.hh"

/* Makes the copy of a tile what a staged list would make of it. */
template <class T> GW_DEVICE void flip(const gw_kernel_tile &t)
{
	for (uint32_t i = threadIdx.x; t.is_copy && i < t.flips; i += blockDim.x) {
		const uint32_t at = gw_ld((const uint32_t *)t.flip_at + i);
		T *const bits = (T *)t.elements.addr + at;

		if (at < t.elements.n)
			gw_st(bits, (T)(gw_ld(bits) ^ gw_ld((const T *)t.flip_bits + i)));
	}
}

/* The time that some groups last, and how many of them have listed elements. */
struct extent {
	uint32_t time, entries;
};

/* `own` is like an entry of gw_kernel_model.lasts. Adds the whole block's to *all, and returns what *all was plus those
 * of the threads below. Successive calls must alternate `turn`. */
GW_DEVICE extent add_up(uint32_t own, uint32_t turn, extent *all)
{
	constexpr uint32_t WARPS = GW_KERNEL_THREADS / WARP;
	__shared__ uint32_t of_warp[2][WARPS];
	const uint32_t in_warp = sum_below(own);
	extent below = {};

	if (lane_id() == WARP - 1)
		gw_st(&of_warp[turn][threadIdx.x / WARP], in_warp + own);
	__syncthreads();
	for (uint32_t k = 0; k < WARPS; k++) {
		const uint32_t sum = gw_ld(&of_warp[turn][k]);

		if (k == threadIdx.x / WARP)
			below = *all;
		*all = {all->time + sum / GW_KERNEL_TICK, all->entries + sum % GW_KERNEL_TICK};
	}
	return {below.time + in_warp / GW_KERNEL_TICK, below.entries + in_warp % GW_KERNEL_TICK};
}

template <class T>
GW_DEVICE extent survey_floats(const gw_kernel_decoding &d, gw_kernel_slot *slot, const gw_kernel_elements &e,
			       const gw_kernel_model *m, const gw_kernel_plan &p)
{
	extent all = {};

	for (uint32_t first = 0; first < groups_of(e); first += GW_KERNEL_THREADS) {
		const uint32_t group = first + threadIdx.x;
		uint32_t sum = 0, listed = 0;

		if (group < groups_of(e))
			each_in_group<T>(e, m, p, group, [&](uint32_t lasts) {
				sum += lasts;
				listed = listed >> 1 | lasts << 31;
			});
		const extent before =
			add_up(sum - sum % GW_KERNEL_TICK + (listed != 0), first / GW_KERNEL_THREADS % 2, &all);

		if (group < groups_of(e))
			gw_st(column<uint32_t>(d, slot, GW_KERNEL_BEFORE) + group, before.time);
		if (listed) {
			const uint32_t absent = group + 1 < groups_of(e) ? 0 : groups_of(e) * WARP - e.n;

			gw_st(column<uint32_t>(d, slot, GW_KERNEL_MASKS) + before.entries, listed >> absent);
			gw_st(column<uint16_t>(d, slot, GW_KERNEL_MASKED) + before.entries, (uint16_t)group);
		}
	}
	return all;
}

/* Integers have no exponent. Either all of them are listed, or each lasts one unit and the hot ones are listed. */
GW_DEVICE extent survey_integers(const gw_kernel_tile &t, const gw_kernel_plan &p)
{
	return p.edge ? extent{0, groups_of(t.elements)} : extent{t.elements.n, t.hot_count};
}

/* One thread calls this. Returns whether the slot has a tile to begin. */
GW_DEVICE bool find_tile(const gw_kernel_decoding &d, gw_kernel_slot *slot)
{
	gw_kernel_turn turn = d.is_first ? gw_kernel_turn{} : load_words(&slot->turn);

	if (turn.is_begun)
		return false;
	while (turn.tile == turn.chain_end) {
		const unsigned long long chain = atomicAdd(&d.out.made->chains, 1ull);

		if (chain >= d.chain_count)
			break;
		turn.tile = gw_ld(&d.chains[chain]);
		turn.chain_end = gw_ld(&d.chains[chain + 1]);
	}
	turn.is_begun = turn.tile != turn.chain_end;
	store_words(&slot->turn, turn);
	return turn.is_begun;
}

GW_DEVICE void begin_tile(const gw_kernel_decoding &d, gw_kernel_slot *slot)
{
	const gw_kernel_tile t = load_words(&d.tiles[gw_ld(&slot->turn.tile)]);
	const gw_kernel_model *m = (const gw_kernel_model *)t.model;
	const gw_kernel_plan p = load_words(&m->plan);
	extent all = survey_integers(t, p);

	by_width(d.width, [&](auto element) {
		flip<decltype(element)>(t);
		__syncthreads();
		if (p.is_float)
			all = survey_floats<decltype(element)>(d, slot, t.elements, m, p);
	});
	gw_kernel_walk walk = {};

	walk.x = t.x;
	walk.word = t.word;
	walk.end_time = all.time;
	walk.entries = all.entries;
	if (!threadIdx.x)
		store_words(&slot->walk, walk);
}

extern "C" __global__ void __launch_bounds__(GW_KERNEL_THREADS, GW_KERNEL_DECODE_BLOCKS)
	gw_kernel_survey(const __grid_constant__ gw_kernel_decoding d)
{
	__shared__ uint32_t begins;

	for (uint32_t k = blockIdx.x; k < d.slot_count; k += gridDim.x) {
		if (!threadIdx.x)
			gw_st(&begins, (uint32_t)find_tile(d, slot_at(d, k)));
		__syncthreads();
		if (gw_ld(&begins))
			begin_tile(d, slot_at(d, k));
		__syncthreads();
	}
}
