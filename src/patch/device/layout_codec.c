#include "patch/device/layout_codec.h"
#include "patch/device/layout.h"

uint32_t gw_codec_f16_to_f32(uint16_t h)
{
	uint32_t sign = (uint32_t)(h & 0x8000) << 16, exponent = h >> 10 & 31, mantissa = h & 0x3ff;
	unsigned shift;

	if (exponent == 31)
		return sign | 0x7f800000 | mantissa << 13;
	if (exponent)
		return sign | (exponent + 112) << 23 | mantissa << 13;
	if (!mantissa)
		return sign;
	/* Subnormal: mantissa * 2^-24. An f32 has its highest bit before the point. */
	shift = (unsigned)__builtin_clz(mantissa) - 21;
	return sign | (113 - shift) << 23 | (mantissa << shift & 0x3ff) << 13;
}

int gw_codec_f32_to_f16(uint32_t f, uint16_t *h)
{
	uint32_t exponent = f >> 23 & 255, mantissa = f & 0x7fffff;
	uint16_t v = (uint16_t)(f >> 16 & 0x8000);

	if (exponent == 255)
		v = (uint16_t)(v | 0x7c00 | mantissa >> 13);
	else if (exponent >= 113 && exponent < 143)
		v = (uint16_t)(v | (exponent - 112) << 10 | mantissa >> 13);
	else if (exponent >= 103 && exponent < 113)
		v = (uint16_t)(v | (mantissa | 0x800000) >> (126 - exponent));
	*h = v;
	return gw_codec_f16_to_f32(v) == f ? 0 : GW_EOPAQUE;
}

int gw_layout_encode(const struct gw_layout *l, uint64_t part, uint64_t *unit)
{
	unsigned bits = gw_layout_part_bits(l);

	if (bits < 64 && part >> bits)
		return GW_EOPAQUE;
	switch (l->codec) {
	case GW_CODEC_XOR:
		*unit = part ^ l->xor_bits;
		return 0;
	case GW_CODEC_VALUES:
		*unit = l->values[part];
		return 0;
	case GW_CODEC_BF16_F32:
		*unit = part << 16;
		return 0;
	case GW_CODEC_F16_F32:
		*unit = gw_codec_f16_to_f32((uint16_t)part);
		return 0;
	case GW_CODEC_E8M0_F32:
		*unit = part << 23;
		return 0;
	case GW_CODEC_F32_E8M0:
		if (part & 0x807fffff)
			return GW_EOPAQUE;
		*unit = part >> 23;
		return 0;
	default:
		*unit = part;
		return 0;
	}
}

int gw_layout_decode(const struct gw_layout *l, uint64_t unit, uint64_t *part)
{
	uint16_t h;
	int err;

	if (l->unit_bits < 64 && unit >> l->unit_bits)
		return GW_EOPAQUE;
	switch (l->codec) {
	case GW_CODEC_XOR:
		*part = unit ^ l->xor_bits;
		return 0;
	case GW_CODEC_VALUES:
		*part = l->back[unit];
		return 0;
	case GW_CODEC_BF16_F32:
		if (unit & 0xffff)
			return GW_EOPAQUE;
		*part = unit >> 16;
		return 0;
	case GW_CODEC_F16_F32:
		err = gw_codec_f32_to_f16((uint32_t)unit, &h);
		if (!err)
			*part = h;
		return err;
	case GW_CODEC_E8M0_F32:
		if (unit & 0x807fffff)
			return GW_EOPAQUE;
		*part = unit >> 23;
		return 0;
	case GW_CODEC_F32_E8M0:
		*part = unit << 23;
		return 0;
	default:
		*part = unit;
		return 0;
	}
}
