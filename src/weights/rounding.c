#include "weights/rounding.h"

#include <math.h>

/* v / 2^n, 1 <= n <= 31. */
static uint32_t shift_to_even(uint32_t v, unsigned n)
{
	return (v + (1u << (n - 1)) - 1 + (v >> n & 1)) >> n;
}

/* The magnitude of x in a float with so many bits of mantissa whose least normal number has fp32's exponent `least`. */
static uint32_t small_float(float x, unsigned mantissa, unsigned least, uint32_t largest)
{
	uint32_t bits = gw_f32_bits(x) & GW_F32_MAGNITUDE, exponent = bits >> 23, code;

	if (exponent >= least)
		code = shift_to_even(bits - ((least - 1) << 23), 23 - mantissa);
	else if (least - exponent <= mantissa + 1)
		code = shift_to_even((bits & 0x7fffff) | 0x800000, 23 - mantissa + least - exponent);
	else
		code = 0;
	return code < largest ? code : largest;
}

static float small_value(unsigned code, unsigned mantissa, unsigned least)
{
	return code >> mantissa ? gw_f32_of((code << (23 - mantissa)) + ((least - 1) << 23))
				: (float)code * gw_f32_of((least - mantissa) << 23);
}

uint16_t gw_round_bf16(float x)
{
	return isnan(x) ? 0x7fc0 : (uint16_t)shift_to_even(gw_f32_bits(x), 16);
}

uint8_t gw_round_e4m3(float x)
{
	return (uint8_t)(small_float(x, 3, 121, 0x7e) | gw_f32_bits(x) >> 31 << 7);
}

static uint32_t nibble(enum gw_code code, float x, unsigned width)
{
	if (code == GW_CODE_E2M1)
		return small_float(x, 1, 127, 7) | (x < 0 ? 8u : 0);
	if (width == 2 && code == GW_CODE_INT4) /* the reference divides bf16 by bf16 */
		x = gw_f32_of((uint32_t)gw_round_bf16(x) << 16);
	/* Integers up to 8 are the subnormal numbers of a float that begins there. */
	return x < 0 ? 8 - small_float(x, 3, 130, 8) : 8 + small_float(x, 3, 130, 7);
}

float gw_code_value(enum gw_code code, unsigned bits)
{
	if (code >= GW_CODE_INT4)
		return (float)bits - 8;
	if (code == GW_CODE_E2M1)
		return small_value(bits & 7, 1, 127) * (bits & 8 ? -1.0f : 1.0f);
	return (bits & 0x7f) == 0x7f ? NAN : small_value(bits & 0x7f, 3, 121) * (bits & 0x80 ? -1.0f : 1.0f);
}

static void cast(const uint8_t *p, uint64_t n, uint8_t *out)
{
	for (uint64_t i = 0; i < n; i++)
		gw_put_le16(out + 2 * i, gw_round_bf16(gw_master_at(p, 4, i)));
}

static void raise_peaks(const struct gw_row *r, uint32_t *peaks)
{
	for (uint64_t i = 0; i < r->n; i++) {
		uint32_t magnitude = gw_f32_bits(gw_master_at(r->p, r->width, i)) & GW_F32_MAGNITUDE;

		if (magnitude > peaks[i >> r->shift])
			peaks[i >> r->shift] = magnitude;
	}
}

static void encode(const struct gw_row *r, enum gw_code code, const float *divisors, uint8_t *out)
{
	for (uint64_t i = 0; i < r->n; i++) {
		float x = gw_master_at(r->p, r->width, i) / divisors[i >> r->shift];

		if (code == GW_CODE_E4M3)
			out[i] = gw_round_e4m3(x);
		else if (i % 2)
			out[i / 2] |= (uint8_t)(nibble(code, x, r->width) << 4);
		else
			out[i / 2] = (uint8_t)nibble(code, x, r->width);
	}
}

const struct gw_rounding gw_rounding_scalar = {"scalar", cast, raise_peaks, encode, NULL, NULL};

const struct gw_rounding *gw_rounding_best(void)
{
	return gw_rounding_avx2() ? gw_rounding_avx2() : &gw_rounding_scalar;
}
