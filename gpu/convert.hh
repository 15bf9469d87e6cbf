/* Rounds or quantises one unit of masters into shared memory, for find.cu. The arithmetic is weights/arithmetic.h's. */
#ifndef GW_GPU_CONVERT_HH
#define GW_GPU_CONVERT_HH

#include "gpu/device.h"
#include "gpu/kernels.h"
#include "gpu/warp.h"

static constexpr uint32_t RUN = 16, RUNS = GW_KERNEL_UNIT / RUN, WARPS = GW_KERNEL_THREADS / WARP;
static constexpr uint32_t SIDE = GW_FOUND_BLOCK_SIDE, SCALE_VECTOR = 2 * GW_KERNEL_SCALE_WORD / sizeof(gw_wide);
static constexpr uint64_t NOWHERE = 1ull << 56;
/* A unit is left to the host if its threads have so many doubts in all. */
static constexpr uint32_t LEAVE_TO_HOST = GW_KERNEL_THREADS;

struct unit_bits {
	gw_wide vectors[2 * SCALE_VECTOR];
	uint32_t peaks[WARPS];
};

struct unit_place {
	uint32_t number;      /* in its band */
	uint32_t row, column; /* of a block's first element */
};

struct masters_run {
	float x[RUN];
};

GW_DEVICE unit_place place_of(const gw_kernel_band &b, uint32_t unit)
{
	const uint32_t number = unit - b.first_unit, across = (b.columns + SIDE - 1) / SIDE;

	return b.kind == GW_KERNEL_FP8_BLOCKS ? unit_place{number, number / across * SIDE, number % across * SIDE}
					      : unit_place{number, 0, 0};
}

/* The result is beyond the band for an element that a block at its edge lacks. */
GW_DEVICE uint64_t element_in_block(const gw_kernel_band &b, const unit_place &u, uint32_t i)
{
	return u.column + i % SIDE < b.columns ? (uint64_t)(u.row + i / SIDE) * b.columns + u.column + i % SIDE
					       : NOWHERE;
}

/* --- masters --- */

/* For any address. The bytes beyond the first `bytes` are zeros. */
GW_RARE gw_wide load_in_pieces(uint64_t at, uint64_t bytes)
{
	gw_wide v = {};

	GW_UNROLL()
	for (uint32_t i = 0; i < sizeof v; i += 2)
		if (i < bytes)
			v.v[i / 8] |=
				(uint64_t)(i + 1 < bytes ? load_any<uint16_t>(at + i) : gw_ld((const uint8_t *)at + i))
				<< i % 8 * 8;
	return v;
}

/* One test for all N vectors lets their loads be in flight together. Bytes beyond the band are zeros. */
template <uint32_t N>
GW_DEVICE void load_vectors(const gw_kernel_band &b, uint64_t offset, uint64_t stride, gw_wide (&v)[N])
{
	if (offset + (N - 1) * stride + sizeof *v <= b.bytes && b.bits % sizeof *v == 0) {
		GW_UNROLL()
		for (uint32_t i = 0; i < N; i++)
			v[i] = gw_ld((const gw_wide *)(b.bits + offset + i * stride));
		return;
	}
	GW_UNROLL()
	for (uint32_t i = 0; i < N; i++, offset += stride)
		v[i] = load_in_pieces(b.bits + offset, offset < b.bytes ? b.bytes - offset : 0);
}

GW_DEVICE float f32_in(const gw_wide &v, uint32_t i)
{
	return gw_f32_of((uint32_t)(v.v[i / 2] >> i % 2 * 32));
}

GW_DEVICE uint64_t run_offset(const gw_kernel_band &b, const unit_place &u, uint32_t run)
{
	return b.width * (b.kind == GW_KERNEL_FP8_BLOCKS ? element_in_block(b, u, run * RUN)
							 : (uint64_t)u.number * GW_KERNEL_UNIT + run * RUN);
}

GW_DEVICE masters_run load_run(const gw_kernel_band &b, uint64_t offset)
{
	masters_run r;
	gw_wide wide[4], narrow[2];

	if (b.width == 4) {
		load_vectors(b, offset, sizeof(gw_wide), wide);
		GW_UNROLL()
		for (uint32_t i = 0; i < RUN; i++)
			r.x[i] = f32_in(wide[i / 4], i % 4);
		return r;
	}
	load_vectors(b, offset, sizeof(gw_wide), narrow);
	GW_UNROLL()
	for (uint32_t i = 0; i < RUN; i++)
		r.x[i] = gw_f32_of((uint32_t)(narrow[i / 8].v[i / 4 % 2] >> i % 4 * 16) << 16);
	return r;
}

GW_DEVICE uint32_t larger(uint32_t a, uint32_t b)
{
	return a > b ? a : b;
}

/* Peaks are the bits of magnitudes, so NaN is the largest. */
GW_DEVICE uint32_t peak_of(const masters_run &r)
{
	uint32_t peak = 0;

	GW_UNROLL()
	for (uint32_t i = 0; i < RUN; i++)
		peak = larger(peak, gw_f32_bits(r.x[i]) & GW_F32_MAGNITUDE);
	return peak;
}

/* The peak of this warp's runs of the unit. */
GW_DEVICE uint32_t warp_peak(const gw_kernel_band &b, const unit_place &u)
{
	uint32_t peak = 0;

	GW_UNROLL(1)
	for (uint32_t run = threadIdx.x; run < RUNS; run += GW_KERNEL_THREADS)
		peak = larger(peak, peak_of(load_run(b, run_offset(b, u, run))));
	return __reduce_max_sync(FULL, peak);
}

/*
 * --- masters that may be a checkpoint's values ---
 *
 * The host gives such a group the bits of the run's first checkpoint (is_dequantised in weights/requantise.c), which
 * the GPU does not have. Whatever their scale was, the ratios of those masters are nearly the ratios of codes. A group
 * that fails this test has been trained, and every other is left to the host.
 */

/* The relative error that a loader may have made. It has rounded twice to bf16 at worst, and subnormal numbers say
 * nothing. */
GW_DEVICE float loading_error(float x)
{
	if (gw_f32_bits(x) << 19)
		return gw_magnitude(x) < 0x1p-110f ? 1 : 0x1p-21f;
	return gw_magnitude(x) < 0x1p-14f ? 1 : 0x1.2p-7f;
}

GW_DEVICE bool is_near_code(float quotient, float error, uint32_t mantissa_bits)
{
	const uint32_t step = 1u << (23 - mantissa_bits);
	const float code = gw_f32_of((gw_f32_bits(quotient) + step / 2) & -step);

	return error >= 1 || gw_magnitude(quotient - code) <= error * quotient;
}

/* `unit` is a master of the group whose code is not 0, and whose significand is one of `candidates`. */
GW_DEVICE bool may_be_dequantised(const masters_run &r, float unit, uint32_t candidates, uint32_t mantissa_bits)
{
	const float unit_error = loading_error(unit), reciprocal = 1 / unit;

	GW_UNROLL()
	for (uint32_t i = 0; i < RUN; i++)
		for (uint32_t left = candidates; left; left &= left - 1) {
			const uint32_t significand = (uint32_t)__ffs(left) - 1;

			if (!is_near_code(gw_magnitude(r.x[i]) * (reciprocal * (float)significand),
					  unit_error + loading_error(r.x[i]), mantissa_bits))
				candidates ^= 1u << significand;
		}
	return candidates != 0;
}

static constexpr uint32_t E4M3_SIGNIFICANDS = 0xff00, E2M1_SIGNIFICANDS = 0xc, ONLY_ONE = 2;

/* --- formats. Each returns the thread's doubts. --- */

/* Calls each(its number, the vector) for the unit's vectors of masters. */
template <class Each>
GW_DEVICE void each_vector(const gw_kernel_band &b, const unit_place &u, uint32_t vectors, Each each)
{
	GW_UNROLL(1)
	for (uint32_t first = threadIdx.x; first < vectors; first += 4 * GW_KERNEL_THREADS) {
		gw_wide v[4];

		load_vectors(b, ((uint64_t)u.number * vectors + first) * sizeof *v, GW_KERNEL_THREADS * sizeof *v, v);
		GW_UNROLL()
		for (uint32_t i = 0; i < 4; i++)
			each(first + i * GW_KERNEL_THREADS, v[i]);
	}
}

GW_DEVICE uint32_t copy_unit(const gw_kernel_band &b, const unit_place &u, unit_bits &out)
{
	each_vector(b, u, 2 * SCALE_VECTOR, [&](uint32_t i, const gw_wide &v) { gw_st(&out.vectors[i], v); });
	return 0;
}

GW_DEVICE uint32_t round_unit(const gw_kernel_band &b, const unit_place &u, unit_bits &out)
{
	each_vector(b, u, GW_KERNEL_UNIT / 4, [&](uint32_t i, const gw_wide &v) {
		uint64_t four = 0;

		GW_UNROLL()
		for (uint32_t k = 0; k < 4; k++)
			four |= (uint64_t)gw_round_bf16(f32_in(v, k)) << 16 * k;
		gw_st((uint64_t *)out.vectors + i, four);
	});
	return 0;
}

/* Returns the divisor. *scale is the old scale at first, which counts only if the band keeps scales. */
GW_DEVICE float choose_scale(const gw_kernel_band &b, float peak, uint32_t *scale)
{
	const uint32_t old = *scale;
	const float fresh = gw_fresh_scale(&b.scaling, peak, scale);

	if (!b.keeps_scales ||
	    !gw_scale_stays(&b.scaling, peak, gw_scale_divisor(&b.scaling, old), gw_scale_divisor(&b.scaling, *scale)))
		return fresh;
	*scale = old;
	return gw_scale_divisor(&b.scaling, old);
}

GW_DEVICE gw_wide e4m3_codes(const gw_scaling &s, masters_run r, float divisor)
{
	gw_wide codes = {};

	if (!s.divides_plainly && !(s.flags & GW_RULE_ROUNDED_QUOTIENT)) {
		GW_UNROLL()
		for (uint32_t i = 0; i < RUN; i++)
			r.x[i] *= 1 / divisor;
	} else {
		GW_UNROLL()
		for (uint32_t i = 0; i < RUN; i++)
			r.x[i] = s.divides_plainly ? r.x[i] / divisor : gw_bf16_value(r.x[i] / divisor);
	}
	GW_UNROLL()
	for (uint32_t i = 0; i < RUN; i++)
		codes.v[i / 8] |= (uint64_t)gw_round_e4m3(r.x[i]) << i % 8 * 8;
	return codes;
}

/* The masters are read twice, the second time from the L2 cache. The block's scale goes to the host whole. */
GW_DEVICE uint32_t quantise_block(const gw_kernel_band &b, const unit_place &u, unit_bits &out)
{
	uint32_t *const stored = (uint32_t *)b.block_scales + u.number;
	uint32_t peak = warp_peak(b, u), scale = b.keeps_scales ? gw_ld(stored) : 0, doubts = 0;

	if (!lane_id())
		gw_st(&out.peaks[threadIdx.x / WARP], peak);
	__syncthreads();
	for (uint32_t warp = 0; warp < WARPS; warp++)
		peak = larger(peak, gw_ld(&out.peaks[warp]));
	const float divisor = choose_scale(b, gw_f32_of(peak), &scale);

	if (!threadIdx.x)
		gw_st(stored, scale);
	GW_UNROLL(1)
	for (uint32_t run = threadIdx.x; run < RUNS; run += GW_KERNEL_THREADS) {
		const masters_run r = load_run(b, run_offset(b, u, run));

		if (run == threadIdx.x && b.has_origin)
			doubts = may_be_dequantised(r, gw_f32_of(peak), E4M3_SIGNIFICANDS, 3);
		gw_st(&out.vectors[run], e4m3_codes(b.scaling, r, divisor));
	}
	return peak >= b.scaling.above ? LEAVE_TO_HOST : doubts;
}

GW_DEVICE uint32_t old_scale(const gw_kernel_band &b, uint64_t group)
{
	return b.keeps_scales && group < b.streams[1].bytes ? gw_ld((const uint8_t *)b.streams[1].old + group) : 0;
}

/* Two threads share a group. Its scale is a power of two, so the masters themselves would be codes. */
GW_DEVICE uint32_t quantise_mxfp8(const gw_kernel_band &b, const unit_place &u, unit_bits &out)
{
	uint32_t doubts = 0;

	GW_UNROLL(1)
	for (uint32_t run = threadIdx.x; run < RUNS; run += GW_KERNEL_THREADS) {
		const uint64_t offset = run_offset(b, u, run);
		const masters_run r = load_run(b, offset);
		const uint32_t own = peak_of(r), peak = larger(own, __shfl_sync(FULL, own, lane_id() ^ 1));
		uint32_t scale = old_scale(b, ((uint64_t)u.number * RUNS + run) / 2);

		gw_st(&out.vectors[run], e4m3_codes(b.scaling, r, choose_scale(b, gw_f32_of(peak), &scale)));
		if (run % 2 == 0)
			gw_st((uint8_t *)&out.vectors[SCALE_VECTOR] + run / 2, (uint8_t)scale);
		if (offset < b.bytes &&
		    (peak >= b.scaling.above || (b.has_origin && may_be_dequantised(r, 1 + 0x1p-23f, ONLY_ONE, 3))))
			doubts = LEAVE_TO_HOST;
	}
	return doubts;
}

GW_DEVICE float error_under(const gw_scaling &s, const masters_run &r, uint8_t stored)
{
	const float scale = gw_e4m3_value(stored), factor = gw_nvfp4_factor(&s, scale);
	float sum = 0;

	GW_UNROLL()
	for (uint32_t i = 0; i < RUN; i++) {
		const float off = gw_nvfp4_error(&s, s.flags, gw_magnitude(r.x[i]), scale, factor);

		sum += s.flags & GW_RULE_ABSOLUTE_ERROR ? gw_magnitude(off) : off * off;
	}
	return sum;
}

GW_DEVICE uint8_t fresh_nvfp4_scale(const gw_scaling &s, float peak, float stretch)
{
	return gw_nvfp4_stored_scale(&s, gw_round_e4m3(gw_nvfp4_exact_scale(&s, peak, stretch)));
}

/* Like choose_scale, for the rules of weights/nvfp4.h. It returns the group's factor. */
GW_DEVICE float choose_nvfp4_scale(const gw_kernel_band &b, const masters_run &r, float peak, uint32_t *scale)
{
	const gw_scaling &s = b.scaling;

	if (!b.keeps_scales || !gw_nvfp4_scale_stays(&s, peak, (uint8_t)*scale)) {
		const uint8_t six = fresh_nvfp4_scale(s, peak, 1);

		*scale = six;
		if (s.flags & GW_RULE_FOUR_OVER_SIX) {
			const uint8_t four = fresh_nvfp4_scale(s, peak, 1.5f);

			*scale = error_under(s, r, four) < error_under(s, r, six) ? four : six;
		}
	}
	return gw_nvfp4_factor(&s, gw_e4m3_value(*scale));
}

GW_DEVICE uint32_t quantise_nvfp4(const gw_kernel_band &b, const unit_place &u, unit_bits &out)
{
	uint32_t doubts = 0;

	GW_UNROLL(1)
	for (uint32_t run = threadIdx.x; run < RUNS; run += GW_KERNEL_THREADS) {
		const uint64_t offset = run_offset(b, u, run);
		const masters_run r = load_run(b, offset);
		const float peak = gw_f32_of(peak_of(r));
		uint32_t scale = old_scale(b, (uint64_t)u.number * RUNS + run);
		const float factor = b.scaling.flags & GW_RULE_NVFP4_ARITHMETIC ? choose_nvfp4_scale(b, r, peak, &scale)
										: choose_scale(b, peak, &scale);
		uint64_t codes = 0;

		GW_UNROLL()
		for (uint32_t i = 0; i < RUN; i++)
			codes |= (uint64_t)gw_round_e2m1(gw_nvfp4_multiplies(&b.scaling)
								 ? gw_nvfp4_product(r.x[i], factor)
								 : r.x[i] / factor)
				 << 4 * i;
		gw_st((uint64_t *)out.vectors + run, codes);
		gw_st((uint8_t *)&out.vectors[SCALE_VECTOR] + run, (uint8_t)scale);
		if (offset < b.bytes && (gw_f32_bits(peak) >= b.scaling.above ||
					 (b.has_origin && may_be_dequantised(r, peak, E2M1_SIGNIFICANDS, 1))))
			doubts = LEAVE_TO_HOST;
	}
	return doubts;
}

GW_DEVICE uint32_t convert(const gw_kernel_band &b, const unit_place &u, unit_bits &out)
{
	switch (b.kind) {
	case GW_KERNEL_BF16:
		return round_unit(b, u, out);
	case GW_KERNEL_FP8_BLOCKS:
		return quantise_block(b, u, out);
	case GW_KERNEL_MXFP8:
		return quantise_mxfp8(b, u, out);
	case GW_KERNEL_NVFP4:
		return quantise_nvfp4(b, u, out);
	default:
		return copy_unit(b, u, out);
	}
}

#endif
