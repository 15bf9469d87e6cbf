/*
 * The arithmetic of quantisers, for one number or one group's peak (proto/PROJECT.md). The host's loops and the GPU's
 * kernels are both compiled from it, so it needs no library. It must be compiled without fused multiply-adds, and with
 * IEEE division and subnormal numbers.
 */
#ifndef GW_WEIGHTS_ARITHMETIC_H
#define GW_WEIGHTS_ARITHMETIC_H

#include "weights/dtype.h"

#ifdef __CUDACC__
#define GW_ARITHMETIC static __device__ __forceinline__
#else
#include <string.h>
#define GW_ARITHMETIC static inline __attribute__((always_inline))
#endif

enum { GW_F32_MAGNITUDE = 0x7fffffff, GW_F32_INFINITY = 0x7f800000, GW_F32_LARGEST = 0x7f7fffff };

/* The flags of a rule (weights/rule.h). */
enum {
	GW_RULE_SCALE_BY_RECIPROCAL = 1, /* The peak is multiplied by 1 / top. */
	GW_RULE_CODE_BY_RECIPROCAL = 2,	 /* Masters are multiplied by 1 / divisor. */
	GW_RULE_ROUNDED_DIVISOR = 4,	 /* The scale is rounded to 16 bits before masters are divided by it. */
	GW_RULE_ROUNDED_QUOTIENT = 8,	 /* The quotients of bf16 masters are rounded to bf16. */
	GW_RULE_POWER_OF_TWO = 16,	 /* The scale is the least power of two with which the peak is at most top. */
	GW_RULE_TIES_TO_ZERO = 32,
	GW_RULE_DIVISOR_IN_BF16 = 1 << 6, /* The scale is stored in full, but bf16 masters are divided by it in bf16. */
	/* Whose order of operations nvfp4 follows (weights/nvfp4.h). Without any, it is that of the first rule. */
	GW_RULE_AS_TRANSFORMER_ENGINE = 1 << 7,
	GW_RULE_AS_STATIC_MODELOPT = 1 << 8,
	GW_RULE_AS_COMPRESSED_TENSORS = 1 << 9,
	GW_RULE_AS_VERL = 1 << 10,
	GW_RULE_NVFP4_ARITHMETIC = 15 << 7,
	GW_RULE_FOUR_OVER_SIX = 1 << 11,  /* A group's peak becomes 4 instead of 6 if that makes the error smaller. */
	GW_RULE_ABSOLUTE_ERROR = 1 << 12, /* That error is a sum of magnitudes instead of squares. */
	GW_RULE_CRITERION = 3 << 11,	  /* Rules of nvfp4 that agree in these two differ only in ties. */
	GW_RULE_SCALED_ERROR = 1 << 13,	  /* The error is computed before the global scale is applied. */
	GW_RULE_UP_TO_256 = 1 << 14,	  /* The global scale takes the largest group's to 256 instead of 448. */
	GW_RULE_INEXACT = 1 << 15,	  /* The quantiser breaks ties in a way that only its checkpoint shows. */
};

/* What is the same for all groups of a matrix. */
struct gw_scaling {
	uint32_t flags;
	uint32_t dtype;				     /* of the scales */
	uint32_t is_fp8, is_inverse;		     /* It is GW_SCHEME_FP8, or GW_SCHEME_NVFP4_INVERSE. */
	uint32_t divides_plainly;		     /* A code is the nearest one to master / divisor. */
	float top, least_scale, zero_scale, kept[2]; /* as in gw_rule */
	float global, global_top;
	/* For GW_RULE_NVFP4_ARITHMETIC: the global scale as a factor of masters and of codes, and the peak that gives
	 * it. */
	float encode, decode, peak;
	uint32_t above; /* The bits of every magnitude must be less. */
};

/* --- numbers --- */

GW_ARITHMETIC uint32_t gw_f32_bits(float x)
{
	uint32_t bits;

	memcpy(&bits, &x, sizeof bits);
	return bits;
}

GW_ARITHMETIC float gw_f32_of(uint32_t bits)
{
	float x;

	memcpy(&x, &bits, sizeof x);
	return x;
}

GW_ARITHMETIC float gw_magnitude(float x)
{
	return gw_f32_of(gw_f32_bits(x) & GW_F32_MAGNITUDE);
}

/* v / 2^n, 1 <= n <= 31. */
GW_ARITHMETIC uint32_t gw_shift_to_even(uint32_t v, unsigned n)
{
	return (v + (1u << (n - 1)) - 1 + (v >> n & 1)) >> n;
}

/* The nearest value of bf16, unless x is NaN. */
GW_ARITHMETIC float gw_bf16_value(float x)
{
	return gw_f32_of((gw_f32_bits(x) + 0x7fff + (gw_f32_bits(x) >> 16 & 1)) & 0xffff0000);
}

GW_ARITHMETIC uint16_t gw_round_bf16(float x)
{
	return (gw_f32_bits(x) & GW_F32_MAGNITUDE) > GW_F32_INFINITY ? 0x7fc0
								     : (uint16_t)gw_shift_to_even(gw_f32_bits(x), 16);
}

/* The magnitude of x in a float with so many bits of mantissa whose least normal number has fp32's exponent `least`. */
GW_ARITHMETIC uint32_t gw_small_float(float x, unsigned mantissa, unsigned least, uint32_t largest)
{
	const uint32_t bits = gw_f32_bits(x) & GW_F32_MAGNITUDE;
	/* The last bit of this number is worth the least subnormal one, so the adder rounds as that format does. */
	const uint32_t shift = (least + 23 - mantissa) << 23;
	const uint32_t code = bits >= least << 23 ? gw_shift_to_even(bits - ((least - 1) << 23), 23 - mantissa)
						  : gw_f32_bits(gw_f32_of(bits) + gw_f32_of(shift)) - shift;

	return code < largest ? code : largest;
}

GW_ARITHMETIC float gw_small_value(unsigned code, unsigned mantissa, unsigned least)
{
	return code >> mantissa ? gw_f32_of((code << (23 - mantissa)) + ((least - 1) << 23))
				: (float)code * gw_f32_of((least - mantissa) << 23);
}

GW_ARITHMETIC uint8_t gw_round_e4m3(float x)
{
	return (uint8_t)(gw_small_float(x, 3, 121, 0x7e) | gw_f32_bits(x) >> 31 << 7);
}

GW_ARITHMETIC float gw_e4m3_value(unsigned bits)
{
	if ((bits & 0x7f) == 0x7f)
		return gw_f32_of(0x7fc00000);
	return gw_small_value(bits & 0x7f, 3, 121) * (bits & 0x80 ? -1.0f : 1.0f);
}

/* A zero has no sign. */
GW_ARITHMETIC uint32_t gw_round_e2m1(float x)
{
	return gw_small_float(x, 1, 127, 7) | (x < 0 ? 8u : 0);
}

/* --- scales, as they are stored. Those in F16 are left to weights/quantise.c. --- */

/* No scale does that is zero, negative or not finite. */
GW_ARITHMETIC int gw_scale_fits(float peak, float divisor, float least, float most)
{
	return divisor > 0 && peak / divisor >= least && peak / divisor <= most;
}

GW_ARITHMETIC float gw_scale_divisor(const struct gw_scaling *s, uint32_t scale)
{
	if (s->dtype == GW_DT_F8_E4M3)
		return s->is_inverse ? gw_e4m3_value(scale) / s->global : gw_e4m3_value(scale) * s->global;
	if (s->dtype == GW_DT_BF16 || s->dtype == GW_DT_F32)
		return gw_f32_of(s->dtype == GW_DT_BF16 ? scale << 16 : scale);
	return scale ? gw_f32_of(scale << 23) : 0x1p-127f;
}

GW_ARITHMETIC float gw_power_of_two(float peak, float top)
{
	const int64_t bits = (int64_t)gw_f32_bits(peak) - gw_f32_bits(top) + gw_f32_bits(1) + 0x7fffff;

	return bits > 0 ? gw_f32_of((uint32_t)bits & GW_F32_INFINITY) : 0;
}

GW_ARITHMETIC float gw_unrounded_scale(const struct gw_scaling *s, float peak)
{
	const float scale = s->flags & GW_RULE_POWER_OF_TWO	     ? gw_power_of_two(peak, s->top)
			    : s->flags & GW_RULE_SCALE_BY_RECIPROCAL ? peak * (1 / s->top)
								     : peak / s->top;

	return scale > s->least_scale ? scale : s->least_scale;
}

/* Returns the divisor, which need not be the value of what is stored. */
GW_ARITHMETIC float gw_fresh_scale(const struct gw_scaling *s, float peak, uint32_t *stored)
{
	float scale;

	if (s->dtype == GW_DT_F8_E4M3) {
		scale = peak / (6 * s->global);
		*stored = gw_round_e4m3(scale == 0 ? 1 : scale < 0x1p-9f ? 0x1p-9f : scale);
		return gw_scale_divisor(s, *stored);
	}
	scale = gw_unrounded_scale(s, peak);
	if (s->flags & GW_RULE_ROUNDED_DIVISOR && (s->dtype != GW_DT_F32 || s->is_fp8))
		scale = gw_bf16_value(scale);
	scale = scale == 0 ? s->zero_scale : scale;
	*stored = s->dtype == GW_DT_BF16  ? gw_f32_bits(gw_bf16_value(scale)) >> 16
		  : s->dtype == GW_DT_F32 ? gw_f32_bits(scale)
					  : gw_f32_bits(scale) >> 23 & 255;
	return scale;
}

/* Whether an old scale replaces the fresh one. Both are given as the values of what is stored. */
GW_ARITHMETIC int gw_scale_stays(const struct gw_scaling *s, float peak, float old, float fresh)
{
	return gw_scale_fits(peak, old, s->kept[0], s->kept[1]) && old != fresh;
}

/* --- the later rules of nvfp4 (weights/nvfp4.h) --- */

/* Whether a group's factor multiplies its masters. Otherwise it divides them. */
GW_ARITHMETIC int gw_nvfp4_multiplies(const struct gw_scaling *s)
{
	return (s->flags & (GW_RULE_AS_TRANSFORMER_ENGINE | GW_RULE_AS_VERL)) != 0;
}

GW_ARITHMETIC float gw_nvfp4_factor(const struct gw_scaling *s, float scale)
{
	const float largest = gw_f32_of(GW_F32_LARGEST);

	if (s->flags & GW_RULE_AS_COMPRESSED_TENSORS)
		return scale / s->encode;
	if (!gw_nvfp4_multiplies(s))
		return scale * s->decode;
	if (scale == 0 && s->flags & GW_RULE_AS_VERL)
		return 0;
	return 1 / (scale * s->decode) < largest ? 1 / (scale * s->decode) : largest;
}

/* A group's scale before it is rounded. `stretch` is 1 to take the peak to 6, and 1.5 to take it to 4. */
GW_ARITHMETIC float gw_nvfp4_unclamped_scale(const struct gw_scaling *s, float peak, float stretch)
{
	if (s->flags & GW_RULE_AS_COMPRESSED_TENSORS)
		return s->encode * (s->flags & GW_RULE_ROUNDED_DIVISOR ? gw_bf16_value(peak / 6) : peak / 6);
	if (s->flags & GW_RULE_AS_VERL)
		return s->encode * (peak * (1.0f / 6));
	if (s->flags & GW_RULE_AS_STATIC_MODELOPT)
		return (peak == 0 ? 1 : peak * stretch / 6) * 256 / (s->peak / 6);
	if (s->flags & GW_RULE_FOUR_OVER_SIX)
		return peak / 6 * s->encode * stretch;
	return peak * (s->encode * (1.0f / 6));
}

GW_ARITHMETIC float gw_nvfp4_exact_scale(const struct gw_scaling *s, float peak, float stretch)
{
	const float scale = gw_nvfp4_unclamped_scale(s, peak, stretch);

	return scale > 448 ? 448 : scale > s->least_scale ? scale : s->least_scale;
}

/* compressed-tensors writes an eighth for a scale that has been rounded to 0. */
GW_ARITHMETIC uint8_t gw_nvfp4_stored_scale(const struct gw_scaling *s, uint8_t rounded)
{
	return !rounded && s->flags & GW_RULE_AS_COMPRESSED_TENSORS ? 0x20 : rounded;
}

GW_ARITHMETIC int gw_nvfp4_scale_stays(const struct gw_scaling *s, float peak, uint8_t old)
{
	const float top = old < 128 ? peak / (gw_e4m3_value(old) * s->decode) : 0;

	if (top >= s->kept[0] && top <= s->kept[1])
		return 1;
	return s->flags & GW_RULE_FOUR_OVER_SIX && top * 1.5f >= s->kept[0] && top * 1.5f <= s->kept[1];
}

GW_ARITHMETIC float gw_at_most_six(float magnitude)
{
	const int32_t bits = (int32_t)gw_f32_bits(magnitude), six = (int32_t)gw_f32_bits(6);

	return gw_f32_of((uint32_t)(bits < six ? bits : six));
}

/* Adding 2^22 times the magnitude's own power of two, or 2^22 below 1, makes the adder round where E2M1 does. */
GW_ARITHMETIC float gw_nearest_e2m1(float magnitude)
{
	const float x = gw_at_most_six(magnitude);
	const int32_t power = (int32_t)(gw_f32_bits(x) & GW_F32_INFINITY), one = (int32_t)gw_f32_bits(1);
	const float shift = gw_f32_of((uint32_t)(power > one ? power : one) + (22u << 23));

	return x + shift - shift;
}

/* The error of a magnitude, as four over six sees it. `flags` is apart, so that a vectorised loop can give a constant.
 */
GW_ARITHMETIC float gw_nvfp4_error(const struct gw_scaling *s, uint32_t flags, float x, float scale, float factor)
{
	if (flags & GW_RULE_AS_STATIC_MODELOPT)
		return gw_nearest_e2m1(x / factor) * factor - x;
	if (flags & GW_RULE_SCALED_ERROR)
		return gw_nearest_e2m1(x * factor) * scale - x * s->encode;
	return gw_nearest_e2m1(x * factor) * scale * s->peak / s->global_top - x;
}

/* Those quantisers keep the sign of a zero, which gw_round_e2m1 drops. So a product of zero becomes a number that
 * rounds to it. */
GW_ARITHMETIC float gw_nvfp4_product(float master, float factor)
{
	const int32_t bits = (int32_t)gw_f32_bits(gw_at_most_six(gw_magnitude(master) * factor));
	const int32_t least = (int32_t)gw_f32_bits(0x1p-20f);

	return gw_f32_of((uint32_t)(bits > least ? bits : least) | (gw_f32_bits(master) & ~(uint32_t)GW_F32_MAGNITUDE));
}

#endif
