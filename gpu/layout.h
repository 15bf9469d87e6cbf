/*
 * Kernels' view of a layout: which unit of memory holds an element's part, and what part it is.
 * The host has made sure that the window lies inside (gw_dev_window_check).
 */
#ifndef GW_GPU_LAYOUT_H
#define GW_GPU_LAYOUT_H

#include "gpu/device.h"
#include "gpu/kernels.h"

/* Takes the lowest digit off a coordinate, and returns what it adds to a unit's number. */
GW_DEVICE uint64_t take_digit(const gw_kernel_digit &d, uint64_t &u)
{
	const uint64_t all = u;

	if (!d.radix) /* the highest: all that is left */
		u = 0;
	else if (d.by_shift)
		u >>= d.shift;
	else if ((u | d.radix) >> 32)
		u /= d.radix;
	else
		u = (uint32_t)u / (uint32_t)d.radix; /* much cheaper than with 64 bits */
	return (all - u * d.radix) * d.stride;
}

/* The coordinate of part p of the element x rows or columns behind the window's first. */
GW_DEVICE uint64_t coordinate_of(const gw_kernel_axis &a, uint64_t x, unsigned p)
{
	const uint64_t u = x * a.along + p;

	return a.table ? gw_ld((const uint32_t *)a.table + u) : a.first + u;
}

/* What an axis adds to the number of that part's unit. */
GW_DEVICE uint64_t axis_unit(const gw_kernel_axis &a, uint64_t x, unsigned p)
{
	uint64_t u = coordinate_of(a, x, p), unit = 0;

	for (uint32_t i = 0; i < a.digits; i++)
		unit += take_digit(a.digit[i], u);
	return unit;
}

GW_DEVICE uint64_t load_unit(uint64_t base, uint64_t unit, uint32_t bits)
{
	switch (bits) {
	case 4:
		return gw_ld((const uint8_t *)(base + unit / 2)) >> unit % 2 * 4 & 15;
	case 8:
		return load_any<uint8_t>(base + unit);
	case 16:
		return load_any<uint16_t>(base + 2 * unit);
	case 32:
		return load_any<uint32_t>(base + 4 * unit);
	default:
		return load_any<uint64_t>(base + 8 * unit);
	}
}

/* The f16 that has f's value, or *odd. Not-a-numbers keep their payload's upper bits. */
GW_DEVICE uint32_t f16_of_f32(uint32_t f, uint32_t *odd)
{
	uint32_t sign = f >> 16 & 0x8000, exponent = f >> 23 & 255, mantissa = f & 0x7fffff, shift = 13;

	if (exponent >= 113 && exponent <= 142) {
		sign |= (exponent - 112) << 10;
	} else if (exponent == 255) {
		sign |= 0x7c00;
	} else if (exponent >= 103 && exponent < 113) { /* an f16 without a leading one: units of 2^-24 */
		mantissa |= 0x800000;
		shift = 126 - exponent;
	} else if (exponent || mantissa) {
		*odd = 1;
	}
	if (mantissa & ((1u << shift) - 1))
		*odd = 1;
	return sign | mantissa >> shift;
}

/* *odd is set where the codec never writes these bits. */
GW_DEVICE uint64_t decode(const gw_kernel_layout &l, uint64_t unit, uint32_t *odd)
{
	switch (l.codec) {
	case GW_CODEC_XOR:
		return unit ^ l.xor_bits;
	case GW_CODEC_VALUES:
		return l.back[unit];
	case GW_CODEC_BF16_F32:
		*odd |= (unit & 0xffff) != 0;
		return unit >> 16;
	case GW_CODEC_F16_F32:
		return f16_of_f32((uint32_t)unit, odd);
	case GW_CODEC_E8M0_F32:
		*odd |= (unit & 0x807fffff) != 0;
		return unit >> 23 & 255;
	case GW_CODEC_F32_E8M0:
		return unit << 23;
	default:
		return unit;
	}
}

GW_DEVICE const gw_kernel_layout &layout_at(uint64_t address)
{
	return in_memory((const gw_kernel_layout *)address);
}

/* An element of the window at `base`, put together from its parts. */
GW_DEVICE uint64_t element_by(const gw_kernel_layout &l, uint64_t base, uint64_t row, uint64_t col, uint32_t *odd)
{
	uint64_t element = 0, still; /* what the axis without parts adds */
	unsigned down = l.axis[0].along > 1;

	still = down ? axis_unit(l.axis[1], col, 0) : axis_unit(l.axis[0], row, 0);
	for (unsigned p = 0; p < l.parts; p++) {
		uint64_t moved = down ? axis_unit(l.axis[0], row, p) : axis_unit(l.axis[1], col, p);

		element |= decode(l, load_unit(base, still + moved, l.unit_bits), odd) << p * l.part_bits;
	}
	return element;
}

#endif
