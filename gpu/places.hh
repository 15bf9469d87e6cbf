/*
 * What a check or a write does at the places of changes, for lists and for kept changes.
 *
 * A place is usually hundreds of bytes from the next, and costs a trip to memory. A lane therefore asks for its four
 * places before it looks at any. A swap's store then finds its sector in the L2 cache, and costs no second trip.
 *
 * Half bytes: the other half may be another lane's of another warp, so a store is an atomic xor of what differs, in the
 * aligned word around it (CUDA has none of a byte). Such a word must not be touched by plain stores meanwhile, and
 * where a segment begins or ends inside a word, not at all, as it is somebody else's too. So half bytes are written in
 * two launches, one behind the other: whole elements, and in those words at the edges the lower halves, by bytes; then
 * all other halves, in words that lie inside, and at the edges the upper ones by bytes.
 */
#ifndef GW_GPU_PLACES_H
#define GW_GPU_PLACES_H

#include "gpu/runs.hh"

/* A lane's changes. In this and every other mask, bit k stands for change k. */
template <class Bits> struct four_changes {
	uint64_t place[PER_LANE];
	Bits was[PER_LANE], now[PER_LANE];
	uint32_t meant; /* These exist, and lie inside the segment. */
};

/* Masks of the places that a launch has looked at, and of those among them that lacked the old or the new bits. */
struct sighting {
	uint32_t seen, not_old, not_new;
};

struct checking {
	static constexpr bool writes = false;
	static constexpr int flags = 0, second = 0;
};

struct writing {
	static constexpr bool writes = true;
	int flags, second; /* as for `write` in apply.h; whether this is the second launch */
};

/* The addresses of a segment. */
struct bounds {
	uint64_t from, to;
};

GW_DEVICE bool is_at_edge(const bounds &b, uint64_t place)
{
	const uint64_t word = place / 8 * 4;

	return word < b.from || word + 4 > b.to;
}

/* Whether the launch can have anything to do with such units in that segment. */
template <class Pass> GW_DEVICE bool has_work(const Pass &pass, const bounds &b, bool are_halves)
{
	return !Pass::writes || (pass.second ? are_halves : !are_halves || (b.from | b.to) % 4);
}

/* Whether no later launch deals with such units. */
template <class Pass> GW_DEVICE bool is_last(const Pass &pass, bool are_halves)
{
	return !Pass::writes || pass.second || !are_halves;
}

template <class T, class Bits>
GW_DEVICE void load_places(const uint64_t place[PER_LANE], uint32_t mask, Bits held[PER_LANE], T)
{
	if ((place[0] | place[1] | place[2] | place[3]) % sizeof(T) == 0) { /* No branch lies between the loads. */
		GW_UNROLL()
		for (uint32_t k = 0; k < PER_LANE; k++)
			held[k] = mask >> k & 1 ? gw_ld((const T *)place[k]) : 0;
		return;
	}
	GW_UNROLL()
	for (uint32_t k = 0; k < PER_LANE; k++)
		held[k] = mask >> k & 1 ? load_any<T>(place[k]) : 0;
}

template <class Bits>
GW_DEVICE void load_places(const uint64_t place[PER_LANE], uint32_t mask, Bits held[PER_LANE], nibble)
{
	GW_UNROLL()
	for (uint32_t k = 0; k < PER_LANE; k++)
		held[k] = mask >> k & 1 ? gw_ld_relaxed((const uint8_t *)(place[k] / 2)) : 0;
	GW_UNROLL()
	for (uint32_t k = 0; k < PER_LANE; k++)
		held[k] = held[k] >> place[k] % 2 * 4 & 15;
}

template <class T, class Bits> GW_DEVICE void store_place(const bounds &, uint64_t place, Bits, Bits bits, T)
{
	store_any<T>(place, (T)bits);
}

template <class Bits> GW_DEVICE void store_place(const bounds &b, uint64_t place, Bits held, Bits bits, nibble)
{
	const uint32_t differing = (uint32_t)(held ^ bits) & 15;
	uint8_t *byte = (uint8_t *)(place / 2);

	if (is_at_edge(b, place))
		gw_st(byte, (uint8_t)(gw_ld(byte) ^ differing << place % 2 * 4));
	else
		atomicXor((unsigned *)(place / 8 * 4), differing << place % 8 * 4);
}

template <class T> GW_DEVICE bool is_due(const bounds &, uint64_t, int second, T)
{
	return !second;
}

GW_DEVICE bool is_due(const bounds &b, uint64_t place, int second, nibble)
{
	return (is_at_edge(b, place) && place % 2 == 0) == !second;
}

/* T is the type of a unit in memory. */
template <class T, class Bits, class Pass>
GW_DEVICE sighting visit_places(const four_changes<Bits> &f, const bounds &b, const Pass &pass)
{
	sighting s = {f.meant, 0, 0};
	Bits held[PER_LANE];

	GW_UNROLL()
	for (uint32_t k = 0; k < PER_LANE; k++)
		if (Pass::writes && !is_due(b, f.place[k], pass.second, T()))
			s.seen &= ~(1u << k);
	load_places(f.place, s.seen, held, T());
	GW_UNROLL()
	for (uint32_t k = 0; k < PER_LANE; k++) {
		const uint32_t bit = s.seen & 1u << k;
		const Bits wanted = pass.flags & GW_WRITE_NEW ? f.now[k] : f.was[k];
		const bool is_stray = held[k] != f.was[k] && held[k] != f.now[k];

		s.not_old |= held[k] != f.was[k] ? bit : 0;
		s.not_new |= held[k] != f.now[k] ? bit : 0;
		if (Pass::writes && bit && held[k] != wanted && !(is_stray && pass.flags & GW_WRITE_SWAPS))
			store_place(b, f.place[k], held[k], wanted, T());
	}
	return s;
}

/* What a lane has found in all of its runs. */
struct lane_counts {
	uint32_t old_n = 0, new_n = 0, neither_n = 0;
	uint64_t bad = ~0ull;
};

GW_DEVICE void note_bad(lane_counts &n, uint64_t where)
{
	n.bad = where < n.bad ? where : n.bad;
}

/* Counts the changes of the mask `sound`, which hold the old or the new bits. */
template <class Pass> GW_DEVICE void count_sound(lane_counts &n, uint32_t sound, const sighting &s, const Pass &pass)
{
	const uint32_t is_old = Pass::writes ? (pass.flags & GW_WRITE_NEW ? 0 : ~0u) : ~s.not_old;
	const uint32_t is_new = Pass::writes ? ~is_old : ~s.not_new;

	n.old_n += (uint32_t)__popc(sound & is_old);
	n.new_n += (uint32_t)__popc(sound & is_new);
}

/* The whole warp comes here together. */
GW_DEVICE void add_sum(unsigned long long *to, uint64_t own)
{
	const uint64_t all = sum_all(own);

	if (!lane_id() && all)
		atomicAdd(to, (unsigned long long)all);
}

/* A write that is no swap reports nothing, since a check follows it. The whole warp comes here together. */
template <class Pass> GW_DEVICE void report(const lane_counts &n, const Pass &pass, gw_kernel_found *found)
{
	if (Pass::writes && !(pass.flags & GW_WRITE_SWAPS))
		return;
	add_sum(&found->old_n, n.old_n);
	add_sum(&found->new_n, n.new_n);
	add_sum(&found->neither_n, n.neither_n);
	if (n.bad != ~0ull)
		atomicMax(&found->inverted_bad, (unsigned long long)~n.bad);
}

#endif
