/* Reads and writes one unit of a layout. Units are little-endian and need no alignment. */
#ifndef GW_PATCH_LAYOUT_UNITS_H
#define GW_PATCH_LAYOUT_UNITS_H

#include "patch/device/layout.h"
#include "patch/element.h"

static inline uint64_t gw_layout_load(const struct gw_layout *l, const uint8_t *base, uint64_t unit)
{
	unsigned bytes = l->unit_bits / 8;

	return bytes ? gw_element_load(base + unit * bytes, bytes) : (uint64_t)(base[unit / 2] >> unit % 2 * 4 & 15);
}

static inline void gw_layout_store(const struct gw_layout *l, uint8_t *base, uint64_t unit, uint64_t bits)
{
	unsigned bytes = l->unit_bits / 8, up = (unsigned)(unit % 2 * 4);

	if (bytes)
		gw_element_store(base + unit * bytes, bytes, bits);
	else
		base[unit / 2] = (uint8_t)((base[unit / 2] & 0xf0u >> up) | (bits & 15) << up);
}

#endif
