#include "weights/rounding.h"

static uint32_t nibble(enum gw_code code, float x, unsigned width)
{
	if (code == GW_CODE_E2M1)
		return gw_round_e2m1(x);
	if (width == 2 && code == GW_CODE_INT4) /* the reference divides bf16 by bf16 */
		x = gw_f32_of((uint32_t)gw_round_bf16(x) << 16);
	/* Integers up to 8 are the subnormal numbers of a float that begins there. */
	return x < 0 ? 8 - gw_small_float(x, 3, 130, 8) : 8 + gw_small_float(x, 3, 130, 7);
}

float gw_code_value(enum gw_code code, unsigned bits)
{
	if (code >= GW_CODE_INT4)
		return (float)bits - 8;
	if (code == GW_CODE_E2M1)
		return gw_small_value(bits & 7, 1, 127) * (bits & 8 ? -1.0f : 1.0f);
	return gw_e4m3_value(bits);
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
