/* A fused multiply-add would round differently from the quantisers, and only on some processors. */
#ifdef __clang__
#pragma STDC FP_CONTRACT OFF
#else
#pragma GCC optimize("fp-contract=off")
#endif

#include "weights/nvfp4.h"

#include <assert.h>
#include <math.h>

#define INLINE inline __attribute__((always_inline))

enum { GROUP = 16, GROUP_SHIFT = 4, BATCH = 64, SCALE_CODES = 128 };

/* The relative error that a few approximate operations of a GPU may add up to. */
static const float TIE_WIDTH = 0x1p-20f;

/* What is the same for all groups of a matrix. */
struct arithmetic {
	const struct gw_rounding *with;
	const struct gw_matrix *m;
	struct gw_scaling s;
	float scales[SCALE_CODES], factors[SCALE_CODES]; /* by the code of a group's scale */
};

/* Loops over a batch have a constant length, so that the compiler vectorises them. Unused groups hold zeros. */
struct batch {
	unsigned groups;
	float masters[BATCH][GROUP], peaks[BATCH];
	uint8_t scales[BATCH];
};

static void prepare(struct arithmetic *a, const struct gw_rounding *with, const struct gw_matrix *m)
{
	*a = (struct arithmetic){.with = with, .m = m, .s = gw_quantise_scaling(m)};
	assert(a->s.flags & GW_RULE_NVFP4_ARITHMETIC && m->size[1] % GROUP == 0);
	for (unsigned code = 0; code < SCALE_CODES; code++) {
		a->scales[code] = gw_e4m3_value(code);
		a->factors[code] = gw_nvfp4_factor(&a->s, a->scales[code]);
	}
}

/* --- scales --- */

static INLINE void fresh_scales(const struct arithmetic *a, const struct batch *b, float stretch, uint8_t out[BATCH])
{
	float exact[BATCH];
	const uint8_t *row = (const uint8_t *)exact;

	for (unsigned g = 0; g < BATCH; g++)
		exact[g] = gw_nvfp4_exact_scale(&a->s, b->peaks[g], stretch);
	a->with->encode(&(struct gw_row){row, BATCH, 4, GW_ROW_ONE_GROUP, row}, GW_CODE_E4M3, &(float){1}, out);
	for (unsigned g = 0; a->s.flags & GW_RULE_AS_COMPRESSED_TENSORS && g < BATCH; g++)
		out[g] = gw_nvfp4_stored_scale(&a->s, out[g]);
}

/* The magnitudes of a batch, with the groups side by side. Each group's errors are thus added in their own order. */
struct columns {
	float at[GROUP][BATCH];
};

static INLINE void add_errors(const struct arithmetic *a, const struct columns *restrict x, const uint8_t codes[BATCH],
			      float errors[restrict BATCH])
{
	const struct gw_scaling s = a->s;
	const unsigned flags = s.flags;
	float scales[BATCH], factors[BATCH], off[BATCH];

	for (unsigned g = 0; g < BATCH; g++) {
		scales[g] = a->scales[codes[g]];
		factors[g] = a->factors[codes[g]];
	}
	for (unsigned i = 0; i < GROUP; i++) {
		if (flags & GW_RULE_AS_STATIC_MODELOPT)
			for (unsigned g = 0; g < BATCH; g++)
				off[g] = gw_nvfp4_error(&s, GW_RULE_AS_STATIC_MODELOPT, x->at[i][g], scales[g],
							factors[g]);
		else if (flags & GW_RULE_SCALED_ERROR)
			for (unsigned g = 0; g < BATCH; g++)
				off[g] = gw_nvfp4_error(&s, GW_RULE_SCALED_ERROR, x->at[i][g], scales[g], factors[g]);
		else
			for (unsigned g = 0; g < BATCH; g++)
				off[g] = gw_nvfp4_error(&s, 0, x->at[i][g], scales[g], factors[g]);
		if (flags & GW_RULE_ABSOLUTE_ERROR)
			for (unsigned g = 0; g < BATCH; g++)
				errors[g] += fabsf(off[g]);
		else
			for (unsigned g = 0; g < BATCH; g++)
				errors[g] += off[g] * off[g];
	}
}

/* Equal errors leave the peak at 6. */
static INLINE void try_four(const struct arithmetic *a, struct batch *b)
{
	float at_six[BATCH] = {0}, at_four[BATCH] = {0};
	uint8_t four[BATCH];
	struct columns x;

	for (unsigned g = 0; g < BATCH; g++)
#pragma GCC unroll 16
		for (unsigned i = 0; i < GROUP; i++)
			x.at[i][g] = fabsf(b->masters[g][i]);
	fresh_scales(a, b, 1.5f, four);
	add_errors(a, &x, b->scales, at_six);
	add_errors(a, &x, four, at_four);
	for (unsigned g = 0; g < BATCH; g++)
		b->scales[g] ^= (uint8_t)((b->scales[g] ^ four[g]) & -(at_four[g] < at_six[g]));
}

/* `first` counts the matrix's groups before the batch. */
static void keep_old_scales(const struct arithmetic *a, struct batch *b, uint64_t first)
{
	const uint64_t per_row = a->m->size[1] / GROUP;
	uint64_t row = first / per_row, column = first % per_row;

	for (unsigned g = 0; g < b->groups; g++) {
		const uint8_t old = a->m->old[row * a->m->old_pitch + column];

		if (gw_nvfp4_scale_stays(&a->s, b->peaks[g], old))
			b->scales[g] = old;
		if (++column == per_row) {
			column = 0;
			row++;
		}
	}
}

/* --- codes --- */

static INLINE void encode_batch(const struct arithmetic *a, struct batch *b, const uint8_t *next, uint8_t *values)
{
	const int multiplies = gw_nvfp4_multiplies(&a->s);
	float divisors[BATCH];

	for (unsigned g = 0; g < BATCH; g++) {
		const float factor = a->factors[b->scales[g]];

		divisors[g] = multiplies ? 1 : factor;
		if (multiplies)
			for (unsigned i = 0; i < GROUP; i++)
				b->masters[g][i] = gw_nvfp4_product(b->masters[g][i], factor);
	}
	a->with->encode(
		&(struct gw_row){(const uint8_t *)b->masters, (uint64_t)b->groups * GROUP, 4, GROUP_SHIFT, next},
		GW_CODE_E2M1, divisors, values);
}

/* --- batches --- */

static INLINE int load_batch(const struct arithmetic *a, const uint8_t *restrict p, struct batch *restrict b)
{
	uint32_t peaks[BATCH] = {0}, largest = 0;

	if (a->m->width == 4)
		memcpy(b->masters, p, b->groups * sizeof *b->masters);
	else
		for (size_t g = 0; g < b->groups; g++, p += 2 * (size_t)GROUP)
			for (size_t i = 0; i < GROUP; i++)
				b->masters[g][i] = gw_f32_of((uint32_t)(p[2 * i] | p[2 * i + 1] << 8) << 16);
	memset(b->masters + b->groups, 0, (BATCH - b->groups) * sizeof *b->masters);
	p = (const uint8_t *)b->masters;
	a->with->peaks(&(struct gw_row){p, (uint64_t)BATCH * GROUP, 4, GROUP_SHIFT, p}, peaks);
	for (unsigned g = 0; g < BATCH; g++)
		largest = peaks[g] > largest ? peaks[g] : largest;
	memcpy(b->peaks, peaks, sizeof peaks);
	return largest < a->s.above ? 0 : largest >= GW_F32_INFINITY ? GW_EMALFORMED : GW_ELIMIT;
}

static INLINE int quantise_batches(const struct arithmetic *a, uint8_t *values, uint8_t *scales)
{
	const struct gw_matrix *m = a->m;
	const uint64_t groups = m->size[0] * m->size[1] / GROUP, group_bytes = (uint64_t)GROUP * m->width;
	struct batch b;

	for (uint64_t first = 0; first < groups; first += BATCH) {
		const uint8_t *p = m->p + first * group_bytes;
		int err;

		b.groups = (unsigned)gw_min_u64(BATCH, groups - first);
		err = load_batch(a, p, &b);
		if (err)
			return err;
		fresh_scales(a, &b, 1, b.scales);
		if (a->s.flags & GW_RULE_FOUR_OVER_SIX)
			try_four(a, &b);
		if (m->old)
			keep_old_scales(a, &b, first);
		memcpy(scales + first, b.scales, b.groups);
		encode_batch(a, &b,
			     groups - first >= 3 * (uint64_t)BATCH ? p + BATCH * group_bytes
								   : (const uint8_t *)b.masters,
			     values + first * GROUP / 2);
	}
	return 0;
}

#ifdef __x86_64__
static __attribute__((target("avx2"))) int quantise_with_avx2(const struct arithmetic *a, uint8_t *values,
							      uint8_t *scales)
{
	return quantise_batches(a, values, scales);
}
#endif

int gw_nvfp4_quantise(const struct gw_rounding *with, const struct gw_matrix *m, uint8_t *values, uint8_t *scales)
{
	struct arithmetic a;

	prepare(&a, with, m);
#ifdef __x86_64__
	if (with == gw_rounding_avx2())
		return quantise_with_avx2(&a, values, scales);
#endif
	return quantise_batches(&a, values, scales);
}

/* --- ties that only the checkpoint can decide --- */

/* The bits of one group. The first code is in the lowest four. */
struct group {
	uint64_t codes;
	uint8_t scale;
};

static float code_at(struct group g, unsigned i)
{
	return gw_code_value(GW_CODE_E2M1, (unsigned)(g.codes >> 4 * i & 15));
}

/* The search begins at element `first`, where a mismatch is most likely. */
static int has_nearest_codes(const struct arithmetic *a, const uint8_t *masters, struct group g, unsigned first)
{
	for (unsigned k = 0; k < GROUP; k++) {
		const unsigned i = (first + k) % GROUP;
		const float x = gw_master_at(masters, a->m->width, i), code = code_at(g, i);
		const float quotient = fabsf(x) / (a->scales[g.scale] * a->s.decode);

		if (fabsf(code) < gw_nearest_e2m1(quotient * (1 - TIE_WIDTH)) ||
		    fabsf(code) > gw_nearest_e2m1(quotient * (1 + TIE_WIDTH)) ||
		    (x != 0 && !signbit(x) != !signbit(code)))
			return 0;
	}
	return 1;
}

static double error_of(const struct arithmetic *a, const uint8_t *masters, struct group g)
{
	double sum = 0;

	for (unsigned i = 0; i < GROUP; i++) {
		const double off = gw_master_at(masters, a->m->width, i) -
				   (double)code_at(g, i) * a->scales[g.scale] * a->s.decode;

		sum += a->s.flags & GW_RULE_ABSOLUTE_ERROR ? fabs(off) : off * off;
	}
	return sum;
}

/* Whether the quantiser may have chosen the first group's scale where we chose the second's. */
static int is_possible_scale(const struct arithmetic *a, const uint8_t *masters, struct group g, struct group made)
{
	const float peak = gw_quantise_peak(masters, a->m->width, GROUP, 0);
	int is_candidate = 0, has_tie = 0;

	for (unsigned is_four = 0; is_four <= !!(a->s.flags & GW_RULE_FOUR_OVER_SIX); is_four++) {
		const float exact = gw_nvfp4_exact_scale(&a->s, peak, is_four ? 1.5f : 1);
		const uint8_t low = gw_round_e4m3(exact * (1 - TIE_WIDTH)),
			      high = gw_round_e4m3(exact * (1 + TIE_WIDTH));

		is_candidate |= g.scale == low || g.scale == high;
		has_tie |= low != high;
	}
	/* Differences of rounded numbers lose precision, so their sums need a wider margin. */
	return is_candidate &&
	       (has_tie || error_of(a, masters, g) <= error_of(a, masters, made) * (1 + 16 * TIE_WIDTH));
}

static int differs_by_ties(const struct arithmetic *a, const uint8_t *masters, struct group first, struct group made)
{
	if (!first.scale || first.scale >= SCALE_CODES - 1)
		return 0;
	if (first.scale == made.scale)
		return first.codes != made.codes &&
		       has_nearest_codes(a, masters, first, (unsigned)__builtin_ctzll(first.codes ^ made.codes) / 4);
	return has_nearest_codes(a, masters, first, 0) && is_possible_scale(a, masters, first, made);
}

void gw_nvfp4_keep_ties(const struct gw_matrix *m, uint8_t *values, uint8_t *scales)
{
	const uint8_t *masters = m->p;
	struct arithmetic a;

	prepare(&a, NULL, m);
	assert(a.s.flags & GW_RULE_INEXACT && m->origin.p[0]);
	for (uint64_t row = 0; row < m->size[0]; row++)
		for (uint64_t g = 0; g < m->size[1] / GROUP; g++) {
			const struct group first = {gw_le64(m->origin.p[0] + row * m->origin.pitch[0] + g * GROUP / 2),
						    m->origin.p[1][row * m->origin.pitch[1] + g]};

			if (differs_by_ties(&a, masters, first, (struct group){gw_le64(values), *scales})) {
				gw_put_le64(values, first.codes);
				*scales = first.scale;
			}
			masters += (size_t)GROUP * m->width;
			values += GROUP / 2;
			scales++;
		}
}
