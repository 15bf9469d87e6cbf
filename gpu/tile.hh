/* The old bits of a tile, and the memory of the slot in which it is decoded. */
#ifndef GW_GPU_TILE_H
#define GW_GPU_TILE_H

#include "gpu/device.h"
#include "gpu/kernels.h"
#include "gpu/layout.h"
#include "gpu/warp.h"

GW_DEVICE gw_kernel_slot *slot_at(const gw_kernel_decoding &d, uint64_t number)
{
	return (gw_kernel_slot *)(d.slots + number * d.column_at[GW_KERNEL_COLUMNS]);
}

template <class T> GW_DEVICE T *column(const gw_kernel_decoding &d, gw_kernel_slot *slot, gw_kernel_column which)
{
	return (T *)((uint8_t *)slot + d.column_at[which]);
}

/* Calls body(a value of the element's type). */
template <class Body> GW_DEVICE void by_width(uint32_t width, Body body)
{
	if (width == 1)
		body(uint8_t());
	else if (width == 2)
		body(uint16_t());
	else if (width == 4)
		body(uint32_t());
	else
		body(uint64_t());
}

GW_DEVICE uint32_t groups_of(const gw_kernel_elements &e)
{
	return (e.n + WARP - 1) / WARP;
}

GW_DEVICE uint32_t row_of(const gw_kernel_elements &e, uint32_t i)
{
	return (uint32_t)(i * e.row_of >> GW_KERNEL_ROW_SHIFT);
}

template <class T> GW_DEVICE T plain_element(const gw_kernel_elements &e, uint32_t i)
{
	const uint32_t row = row_of(e, i);

	return load_any<T>(e.addr + row * e.row_pitch + (i - row * e.cols) * e.col_pitch);
}

template <class T> GW_DEVICE T element_at(const gw_kernel_elements &e, uint32_t i)
{
	uint32_t odd = 0; /* The codec accepts all bits. */

	if (!e.layout)
		return plain_element<T>(e, i);
	return (T)element_by(layout_at(e.layout), e.addr, row_of(e, i), i - row_of(e, i) * e.cols, &odd);
}

/* Of a float. */
template <class T> GW_DEVICE uint32_t exponent(const gw_kernel_plan &p, T bits)
{
	const uint32_t head = sizeof(T) == 1
				      ? (uint32_t)bits << 8
				      : (uint32_t)((uint64_t)bits >> (8 * sizeof(T) - (sizeof(T) == 1 ? 8 : 16)));

	return (head & 0x7fff) >> p.shift;
}

/* Calls each(its entry of gw_kernel_model.lasts) for the floats of a group of 32, in order. They have no layout. */
template <class T, class Each>
GW_DEVICE void each_in_group(const gw_kernel_elements &e, const gw_kernel_model *m, const gw_kernel_plan &p,
			     uint32_t group, Each each)
{
	constexpr uint32_t MANY = sizeof(gw_wide) / sizeof(T), AT_ONCE = sizeof(T) == 1 ? 2 : 4;
	const uint32_t first = group * WARP;

	if (e.col_pitch != sizeof(T) || (e.addr | e.row_pitch | e.cols * sizeof(T)) % sizeof(gw_wide) ||
	    first + WARP > e.n) {
		GW_UNROLL(1)
		for (uint32_t i = first; i < first + WARP && i < e.n; i++)
			each(gw_ld(&m->lasts[exponent(p, plain_element<T>(e, i))]));
		return;
	}
	GW_UNROLL(1)
	for (uint32_t from = first; from < first + WARP; from += AT_ONCE * MANY) {
		gw_wide bits[AT_ONCE];

		GW_UNROLL()
		for (uint32_t k = 0; k < AT_ONCE; k++) {
			const uint32_t i = from + k * MANY, row = row_of(e, i);

			bits[k] = gw_ld((const gw_wide *)(e.addr + row * e.row_pitch + (i - row * e.cols) * sizeof(T)));
		}
		GW_UNROLL()
		for (uint32_t i = 0; i < AT_ONCE * MANY; i++) {
			const uint32_t byte = i % MANY * sizeof(T);

			each(gw_ld(&m->lasts[exponent(p, (T)(bits[i / MANY].v[byte / 8] >> byte % 8 * 8))]));
		}
	}
}

#endif
