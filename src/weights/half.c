#include "weights/half.h"

#include "weights/rounding.h"

enum {
	HALF_SIGN = 0x8000,
	HALF_INFINITY = 0x7c00,
	HALF_NAN = 0x7e00,
	HALF_SMALLEST_NORMAL = 0x0400,
	DROPPED_BITS = 13,		    /* fp32 has 23 bits of mantissa, and F16 has 10 */
	BIAS_DIFFERENCE = (127 - 15) << 23, /* in the position of fp32's exponent */
};

static uint32_t widen(uint32_t magnitude)
{
	if (magnitude < HALF_SMALLEST_NORMAL)
		return gw_f32_bits((float)magnitude * 0x1p-24F);
	if (magnitude >= HALF_INFINITY)
		return GW_F32_INFINITY | magnitude << DROPPED_BITS;
	return (magnitude << DROPPED_BITS) + BIAS_DIFFERENCE;
}

void gw_half_widen(const uint8_t *half, uint64_t n, uint8_t *out)
{
	for (uint64_t i = 0; i < n; i++) {
		uint32_t bits = gw_le16(half + 2 * i);

		gw_put_le32(out + 4 * i, (bits & HALF_SIGN) << 16 | widen(bits & (HALF_SIGN - 1)));
	}
}

static uint32_t narrow(uint32_t magnitude)
{
	uint32_t bits = magnitude - BIAS_DIFFERENCE;

	if (magnitude > GW_F32_INFINITY)
		return HALF_NAN;
	/* The spacing of fp32 values above 0.5 equals that of F16's subnormal values, so this addition rounds. */
	if (magnitude < gw_f32_bits(0x1p-14F))
		return gw_f32_bits(gw_f32_of(magnitude) + 0.5F) - gw_f32_bits(0.5F);
	bits = (bits + (1U << (DROPPED_BITS - 1)) - 1 + (bits >> DROPPED_BITS & 1)) >> DROPPED_BITS;
	return bits < HALF_INFINITY ? bits : HALF_INFINITY;
}

uint64_t gw_half_round(const uint8_t *single, uint64_t n, uint8_t *out)
{
	uint64_t overflows = 0;

	for (uint64_t i = 0; i < n; i++) {
		uint32_t bits = gw_le32(single + 4 * i), magnitude = bits & GW_F32_MAGNITUDE, half = narrow(magnitude);

		overflows += half == HALF_INFINITY && magnitude != GW_F32_INFINITY;
		gw_put_le16(out + 2 * i, (uint16_t)((bits >> 16 & HALF_SIGN) | half));
	}
	return overflows;
}

float gw_half_value(float x)
{
	uint8_t half[2];

	(void)gw_half_round((const uint8_t *)&x, 1, half);
	gw_half_widen(half, 1, (uint8_t *)&x);
	return x;
}
