/*
 * The stack of a coded tile, and the steps that its symbols stand for (proto/PATCH.md, "Coded tiles").
 *
 * All lanes of a warp take from the stack in step and know every symbol, so nothing must be handed around.
 */
#ifndef GW_GPU_STACK_H
#define GW_GPU_STACK_H

#include "gpu/device.h"
#include "gpu/kernels.h"
#include "gpu/warp.h"

struct stack {
	uint64_t x;
	uint32_t *words;
	uint32_t word, end; /* The words from `word` up to `end` have not been taken. One more may be loaded. */
	uint32_t top;	    /* the first of them, which is loaded early so that no symbol waits for memory */
	bool bad;
};

GW_DEVICE void fill(stack &s)
{
	if (!(s.x >> 32) & (s.word < s.end)) {
		s.x = s.x << 32 | s.top;
		s.top = gw_ld(s.words + ++s.word);
	}
}

GW_DEVICE uint32_t lowest(uint32_t v, uint32_t bits)
{
	return (uint32_t)(v & ((1ull << bits) - 1));
}

/* Takes up to 32 bits, which are the lowest of the result. The others mean nothing. */
GW_DEVICE uint32_t take_unmasked(stack &s, uint32_t bits)
{
	const uint32_t v = (uint32_t)s.x;

	s.x >>= bits;
	fill(s);
	return v;
}

GW_DEVICE uint32_t take(stack &s, uint32_t bits)
{
	return lowest(take_unmasked(s, bits), bits);
}

/* There must be room for a word before s.word. The warp has to meet before it takes from the stack again. */
GW_DEVICE void put_back(stack &s, uint32_t v, uint32_t bits)
{
	if (s.x >> 32 << bits >> 32) {
		s.top = (uint32_t)s.x;
		s.x >>= 32;
		s.word--;
		if (!lane_id())
			gw_st(s.words + s.word, s.top);
	}
	s.x = s.x << bits | v;
}

/* The result may be the escape. */
GW_DEVICE uint32_t take_slot(stack &s, const gw_kernel_model *m, uint32_t table)
{
	const uint32_t e = gw_ld(&m->slot[0][0] + (table * GW_KERNEL_SLOTS + (uint32_t)s.x % GW_KERNEL_SLOTS));

	s.x = s.x / GW_KERNEL_SLOTS * (e >> 20) + (e >> 8 & (GW_KERNEL_SLOTS - 1));
	fill(s);
	return e & 255;
}

GW_DEVICE uint32_t unescaped(stack &s, const gw_kernel_model *m, uint32_t table, uint32_t symbol)
{
	if (symbol != GW_KERNEL_ESCAPE)
		return symbol;
	symbol = take(s, 8);
	s.bad |= gw_ld(&m->has_slots[table][symbol / 32]) >> symbol % 32 & 1;
	return symbol;
}

/* Returns a step's symbol, which may have no meaning. If it has extra bits, the lane that wants them gets them. */
template <class T>
GW_DEVICE uint32_t take_step(stack &s, const gw_kernel_model *m, const gw_kernel_plan &p, uint32_t table,
			     bool is_wanted, T *extra)
{
	uint32_t symbol = take_slot(s, m, table);

	if (symbol < p.first_long)
		return symbol;
	symbol = unescaped(s, m, table, symbol);
	const int given = gw_ld(&m->extra_bits[symbol]);
	const uint32_t bits = given < 0 ? 0 : (uint32_t)given;
	uint64_t v = take(s, bits > 32 ? 32 : bits);

	if (sizeof(T) > 4 && bits > 32)
		v |= (uint64_t)take(s, bits - 32) << 32;
	if (is_wanted)
		*extra = (T)v;
	return symbol;
}

/* --- steps --- */

template <class T> GW_DEVICE T order(const gw_kernel_plan &p, T bits)
{
	constexpr T sign = (T)((T)1 << (8 * sizeof(T) - 1));

	return (T)(!p.is_float ? bits : bits & sign ? ~bits : bits | sign);
}

template <class T> GW_DEVICE T disorder(const gw_kernel_plan &p, T ord)
{
	constexpr T sign = (T)((T)1 << (8 * sizeof(T) - 1));

	return (T)(!p.is_float ? ord : ord & sign ? ord & ~sign : ~ord);
}

template <class T> GW_DEVICE T value_step(const gw_kernel_plan &p, T was, uint32_t symbol, T extra)
{
	T by = (T)((symbol + 1) / 2);
	const bool down = !(symbol & 1);

	if (symbol >= GW_KERNEL_FAR) {
		by = (T)(((T)1 << ((symbol - GW_KERNEL_FAR) / 2 + 3)) + extra + 1);
		if (by == (T)1 << (8 * sizeof(T) - 1) && !down) /* Half of the circle is a step down. */
			return was;
	}
	return disorder<T>(p, (T)(down ? order(p, was) - by : order(p, was) + by));
}

template <class T> GW_DEVICE T nibble_step(T was, uint32_t symbol, T extra)
{
	uint32_t shift = (symbol - 1) / 15 * 4, first = 0;

	if (symbol == GW_KERNEL_XOR) {
		while (first < 8 * sizeof(T) - 4 && !(extra >> first & 15))
			first += 4;
		return extra >> first > 15 ? (T)(was ^ extra) : was; /* One nibble alone has a symbol of its own. */
	}
	return (T)((was & ~((T)15 << shift)) | (((was >> shift) + (symbol - 1) % 15 + 1) & 15) << shift);
}

/* Returns the new bits, or the old ones if there is no such step. */
template <class T> GW_DEVICE T step(const gw_kernel_model *m, const gw_kernel_plan &p, T was, uint32_t symbol, T extra)
{
	if (!symbol || gw_ld(&m->extra_bits[symbol]) < 0)
		return was;
	return p.nibbles ? nibble_step(was, symbol, extra) : value_step(p, was, symbol, extra);
}

#endif
