#include "weights/quantise.h"

#include <assert.h>
#include <float.h>
#include <math.h>
#include <stdlib.h>

static const enum gw_code codes[] = {[GW_SCHEME_FP8] = GW_CODE_E4M3,
				     [GW_SCHEME_NVFP4] = GW_CODE_E2M1,
				     [GW_SCHEME_MXFP4] = GW_CODE_E2M1,
				     [GW_SCHEME_INT4] = GW_CODE_INT4,
				     [GW_SCHEME_MXFP8] = GW_CODE_E4M3,
				     [GW_SCHEME_FP8_TENSOR] = GW_CODE_E4M3,
				     [GW_SCHEME_NVFP4_INVERSE] = GW_CODE_E2M1};

/* --- scales --- */

float gw_quantise_read_global(const struct gw_format *f, const uint8_t *stored)
{
	return gw_master_at(stored, gw_dtype_width(f->stored[GW_STORED_GLOBAL].dtype), 0);
}

void gw_quantise_write_global(const struct gw_format *f, float global, uint8_t out[4])
{
	gw_put_le32(out, gw_f32_bits(global) >> (f->stored[GW_STORED_GLOBAL].dtype == GW_DT_BF16 ? 16 : 0));
}

/* PyTorch divides a number by a tensor through the tensor's reciprocal. */
static float fresh_inverse_global(const struct gw_rule *r, float peak)
{
	const float top = gw_rule_global_top(r);

	if (r->flags & GW_RULE_AS_VERL && peak < 1e-8f)
		peak = 1e-8f;
	return r->flags & GW_RULE_ROUNDED_DIVISOR ? gw_bf16_value(gw_bf16_value(1 / peak) * top) : 1 / peak * top;
}

static float fresh_global(const struct gw_format *f, const struct gw_rule *r, float peak)
{
	const float top = gw_rule_global_top(r);
	float global = r->flags & GW_RULE_SCALE_BY_RECIPROCAL ? peak * (1 / top) : peak / top;

	if (f->scheme == GW_SCHEME_NVFP4_INVERSE)
		return fresh_inverse_global(r, peak);
	if (f->scheme == GW_SCHEME_NVFP4)
		return r->flags & GW_RULE_AS_TRANSFORMER_ENGINE ? 1 / (top / peak) : global;
	global = global < r->least_scale ? r->least_scale : global;
	if (r->flags & GW_RULE_ROUNDED_DIVISOR || f->stored[GW_STORED_GLOBAL].dtype == GW_DT_BF16)
		return gw_bf16_value(global);
	return global;
}

/* An old scale is kept from half the top, up to where a group's own scale would be kept. */
float gw_quantise_global(const struct gw_format *f, uint64_t rules, float peak, const uint8_t *old)
{
	const struct gw_rule *r = gw_rule_for(rules, f);
	const float top = gw_rule_global_top(r);
	float global = old ? gw_quantise_read_global(f, old) : 0;

	if (!gw_scale_fits(peak, f->scheme == GW_SCHEME_NVFP4_INVERSE ? 1 / global : global, top / 2, top / r->top * r->kept[1]))
		global = fresh_global(f, r, peak);
	return global >= FLT_MIN && global <= FLT_MAX ? global : 1;
}

/* What gw_scale_divisor needs. */
static inline struct gw_scaling stored_scaling(const struct gw_matrix *m)
{
	return (struct gw_scaling){.dtype = m->format->stored[GW_STORED_SCALES].dtype,
				   .is_fp8 = m->format->scheme == GW_SCHEME_FP8,
				   .is_inverse = m->format->scheme == GW_SCHEME_NVFP4_INVERSE,
				   .global = m->global};
}

struct gw_scaling gw_quantise_scaling(const struct gw_matrix *m)
{
	const struct gw_rule *r = gw_rule_for(m->rules, m->format);
	const int rounds = r->flags & GW_RULE_ROUNDED_QUOTIENT && m->width == 2 && codes[r->scheme] == GW_CODE_E4M3;
	struct gw_scaling s = stored_scaling(m);
	int is_fresh;

	s.flags = r->flags;
	s.divides_plainly = !rounds && !(r->flags & (GW_RULE_CODE_BY_RECIPROCAL | GW_RULE_TIES_TO_ZERO));
	s.top = r->top;
	s.least_scale = r->least_scale;
	s.zero_scale = r->zero_scale;
	memcpy(s.kept, r->kept, sizeof s.kept);
	s.global_top = gw_rule_global_top(r);
	s.above = m->above ? m->above : GW_F32_INFINITY;
	if (!(r->flags & GW_RULE_NVFP4_ARITHMETIC))
		return s;
	/* A global scale that was kept belongs to another peak than the masters'. */
	is_fresh = m->peak > 0 && gw_quantise_global(m->format, m->rules, m->peak, NULL) == m->global &&
		   isfinite(s.global_top / m->peak);
	s.encode = s.is_inverse ? m->global : is_fresh ? s.global_top / m->peak : 1 / m->global;
	s.decode = s.is_inverse ? 1 / m->global : m->global;
	s.peak = is_fresh ? m->peak : s.global_top * s.decode;
	return s;
}

static inline float divisor_of(const struct gw_scaling *s, const uint8_t *scale)
{
	uint8_t wide[4];

	if (s->dtype != GW_DT_F16)
		return gw_scale_divisor(s, s->dtype == GW_DT_F32    ? gw_le32(scale)
					   : s->dtype == GW_DT_BF16 ? gw_le16(scale)
								    : *scale);
	gw_half_widen(scale, 1, wide);
	return gw_master_at(wide, 4, 0);
}

/* Stores the scale, and returns the divisor. */
static inline __attribute__((always_inline)) float fresh_scale(const struct gw_scaling *s, float peak, uint8_t *out)
{
	uint32_t stored;
	float scale;

	if (s->dtype == GW_DT_F16) {
		scale = gw_unrounded_scale(s, peak);
		scale = s->flags & GW_RULE_ROUNDED_DIVISOR ? gw_half_value(scale) : scale;
		scale = scale == 0 ? s->zero_scale : scale;
		(void)gw_half_round((const uint8_t *)&scale, 1, out);
		return scale;
	}
	scale = gw_fresh_scale(s, peak, &stored);
	if (s->dtype == GW_DT_F32)
		gw_put_le32(out, stored);
	else if (s->dtype == GW_DT_BF16)
		gw_put_le16(out, (uint16_t)stored);
	else
		*out = (uint8_t)stored;
	return scale;
}

/* --- one row of groups at a time: its masters are still in the cache when they are read again --- */

struct pass {
	const struct gw_rounding *with;
	const struct gw_matrix *m;
	struct gw_scaling scaling;
	enum gw_code code;
	float *quotients; /* NULL if the kernels divide as the rule does */
	uint64_t groups, value_pitch;
	unsigned scale_width;
	uint32_t *peaks;
	float *divisors;
	struct gw_ramp *ramps; /* NULL: it divides */
	float nvfp4_divisors[128]; /* by the code of the scale */
};

static struct pass pass_over(const struct gw_matrix *m)
{
	uint64_t row[2] = {1, m->size[1]}, scales[2] = {1, 1};

	if (m->format->scheme != GW_SCHEME_FP8_TENSOR)
		(void)gw_format_shape(m->format, GW_STORED_SCALES, row, scales);
	return (struct pass){.m = m,
			     .code = codes[m->format->scheme],
			     .groups = scales[1],
			     .value_pitch = gw_format_bytes(m->format, GW_STORED_VALUES, row),
			     .scale_width = gw_dtype_width(m->format->stored[GW_STORED_SCALES].dtype)};
}

static struct gw_row row_of(const struct gw_matrix *m, uint64_t i)
{
	uint64_t pitch = m->size[1] * m->width, next = i + m->format->group_rows;
	unsigned cols = m->format->scheme == GW_SCHEME_FP8_TENSOR ? 0 : m->format->group_cols;

	return (struct gw_row){m->p + i * pitch, m->size[1], m->width,
			       cols ? (unsigned)__builtin_ctz(cols) : GW_ROW_ONE_GROUP,
			       m->p + (next < m->size[0] ? next : i) * pitch};
}

static int choose_scales(const struct pass *s, const uint8_t *old, uint8_t *scales)
{
	const struct gw_scaling scaling = s->scaling;

	for (uint64_t g = 0; g < s->groups; g++) {
		uint8_t *scale = scales + g * s->scale_width;
		float peak = gw_f32_of(s->peaks[g]), kept;

		if (s->peaks[g] >= GW_F32_INFINITY)
			return GW_EMALFORMED;
		if (s->m->above && s->peaks[g] >= s->m->above)
			return GW_ELIMIT;
		s->divisors[g] = fresh_scale(&scaling, peak, scale);
		kept = old ? divisor_of(&scaling, old + g * s->scale_width) : 0;
		if (old && gw_scale_stays(&scaling, peak, kept, divisor_of(&scaling, scale))) {
			memcpy(scale, old + g * s->scale_width, s->scale_width);
			s->divisors[g] = kept;
		}
		if (s->ramps)
			s->with->ramp(s->divisors[g], &s->ramps[g]);
	}
	return 0;
}

/* The same for fresh scales of nvfp4, which has one for every 16 values. The vector kernel rounds them like values. */
static int choose_nvfp4_scales(const struct pass *s, uint8_t *scales)
{
	const uint8_t *peaks = (const uint8_t *)s->peaks;
	const float divisor = 6 * s->m->global;
	uint32_t largest = gw_f32_bits(gw_quantise_peak(peaks, 4, s->groups, 0));

	if (largest >= s->scaling.above)
		return largest >= GW_F32_INFINITY ? GW_EMALFORMED : GW_ELIMIT;
	s->with->encode(&(struct gw_row){peaks, s->groups, 4, GW_ROW_ONE_GROUP, peaks}, GW_CODE_E4M3, &divisor, scales);
	for (uint8_t *zero = scales; (zero = memchr(zero, 0, (size_t)(scales + s->groups - zero))); zero++)
		(void)fresh_scale(&s->scaling, gw_f32_of(s->peaks[zero - scales]), zero);
#pragma GCC unroll 8
	for (uint64_t g = 0; g < s->groups; g++)
		s->divisors[g] = s->nvfp4_divisors[scales[g]];
	return 0;
}

/* With one scale for the tensor, a row's peak only has to be checked. */
static int take_global_scale(const struct pass *s)
{
	const int is_narrowed = s->scaling.flags & GW_RULE_DIVISOR_IN_BF16 && s->m->width == 2;

	if (s->peaks[0] >= GW_F32_INFINITY)
		return GW_EMALFORMED;
	if (s->m->above && s->peaks[0] >= s->m->above)
		return GW_ELIMIT;
	s->divisors[0] = is_narrowed ? gw_bf16_value(s->m->global) : s->m->global;
	return 0;
}

static void survey_row(const struct pass *s, uint64_t i)
{
	struct gw_row row;

	if (i >= s->m->size[0])
		return;
	row = row_of(s->m, i);
	s->with->peaks(&row, s->peaks);
}

/* The compiler vectorises these loops if n is a constant. */
static inline __attribute__((always_inline)) void divide(const uint8_t *restrict p, unsigned width, unsigned n,
							 float divisor, unsigned flags, float *restrict out)
{
	if (width == 4)
		memcpy(out, p, n * sizeof *out);
	else
		for (size_t i = 0; i < n; i++)
			out[i] = gw_f32_of((uint32_t)(p[2 * i] | p[2 * i + 1] << 8) << 16);
	if (flags & GW_RULE_ROUNDED_QUOTIENT)
		for (unsigned i = 0; i < n; i++)
			out[i] = gw_bf16_value(out[i] / divisor);
	else
		for (unsigned i = 0; i < n; i++)
			out[i] *= 1 / divisor;
	if (flags & GW_RULE_TIES_TO_ZERO) /* A number that may be a tie becomes the one just below it. */
		for (unsigned i = 0; i < n; i++)
			out[i] = gw_f32_of(gw_f32_bits(out[i]) - (!(gw_f32_bits(out[i]) << 11) & (out[i] != 0)));
}

static void encode_by_rule(const struct pass *s, struct gw_row row, uint8_t *out)
{
	const uint8_t *quotients = (const uint8_t *)s->quotients;
	uint64_t i = 0;

	for (; i + 32 <= row.n; i += 32)
		divide(row.p + i * row.width, row.width, 32, s->divisors[i >> row.shift], s->scaling.flags,
		       s->quotients + i);
	for (; i < row.n; i++)
		divide(row.p + i * row.width, row.width, 1, s->divisors[i >> row.shift], s->scaling.flags,
		       s->quotients + i);
	s->with->encode(&(struct gw_row){quotients, row.n, 4, GW_ROW_ONE_GROUP, quotients}, s->code, &(float){1}, out);
}

/* While a row is coded, its like in the next groups comes from memory, and is surveyed at once. */
static int quantise_groups(const struct pass *s, uint64_t k, uint8_t *values, uint8_t *scales)
{
	const struct gw_matrix *m = s->m;
	uint64_t rows = m->format->group_rows, end = gw_min_u64((k + 1) * rows, m->size[0]);
	uint8_t *chosen = scales + k * s->groups * s->scale_width;
	int err;

	if (m->format->scheme == GW_SCHEME_FP8_TENSOR)
		err = take_global_scale(s);
	else if (m->format->scheme == GW_SCHEME_NVFP4 && !m->old)
		err = choose_nvfp4_scales(s, chosen);
	else
		err = choose_scales(s, m->old ? m->old + k * m->old_pitch : NULL, chosen);
	memset(s->peaks, 0, s->groups * sizeof *s->peaks);
	for (uint64_t i = k * rows; !err && i < end; i++) {
		struct gw_row row = row_of(m, i);

		if (s->ramps)
			s->with->encode_ramps(&row, s->ramps, values + i * s->value_pitch);
		else if (s->quotients)
			encode_by_rule(s, row, values + i * s->value_pitch);
		else
			s->with->encode(&row, s->code, s->divisors, values + i * s->value_pitch);
		survey_row(s, i + rows);
	}
	return err;
}

int gw_quantise(const struct gw_rounding *with, const struct gw_matrix *m, uint8_t *values, uint8_t *scales)
{
	struct pass s = pass_over(m);
	int err, is_by_rule, rounds;

	s.scaling = gw_quantise_scaling(m);
	assert(!(s.scaling.flags & GW_RULE_NVFP4_ARITHMETIC));
	is_by_rule = !s.scaling.divides_plainly;
	rounds = s.scaling.flags & GW_RULE_ROUNDED_QUOTIENT && m->width == 2;
	s.with = with;
	if (s.code == GW_CODE_INT4 && !(rounds && m->format->stored[GW_STORED_SCALES].dtype == GW_DT_BF16))
		s.code = GW_CODE_INT4_DIRECT;
	for (uint8_t code = 0; m->format->scheme == GW_SCHEME_NVFP4 && code < 128; code++)
		s.nvfp4_divisors[code] = gw_code_value(GW_CODE_E4M3, code) * m->global;
	s.peaks = calloc(s.groups, sizeof *s.peaks);
	s.divisors = calloc(s.groups, sizeof *s.divisors);
	if (is_by_rule)
		s.quotients = calloc(m->size[1], sizeof *s.quotients);
	else if (with->ramp && m->format->scheme == GW_SCHEME_FP8)
		s.ramps = calloc(s.groups, sizeof *s.ramps);
	err = s.peaks && s.divisors && (s.quotients || !is_by_rule) ? 0 : GW_ENOMEM;
	for (uint64_t i = 0; !err && i < m->format->group_rows; i++)
		survey_row(&s, i);
	for (uint64_t k = 0; !err && k * m->format->group_rows < m->size[0]; k++)
		err = quantise_groups(&s, k, values, scales);
	free(s.peaks);
	free(s.divisors);
	free(s.ramps);
	free(s.quotients);
	return err;
}

/* --- reading the result --- */

struct gw_quantised gw_quantised_at(const struct gw_matrix *m, const uint8_t *values, const uint8_t *scales)
{
	const uint64_t row[2] = {1, m->size[1]};

	return (struct gw_quantised){
		{values, scales},
		{gw_format_bytes(m->format, GW_STORED_VALUES, row), gw_format_bytes(m->format, GW_STORED_SCALES, row)},
		NULL};
}

struct gw_quantised gw_quantised_of(const struct gw_weight *w)
{
	struct gw_quantised q = gw_quantised_at(&(struct gw_matrix){.format = w->format, .size = {1, w->size[1]}},
						w->stored[GW_STORED_VALUES]->p,
						w->stored[GW_STORED_SCALES] ? w->stored[GW_STORED_SCALES]->p : NULL);

	q.global = w->stored[GW_STORED_GLOBAL] ? w->stored[GW_STORED_GLOBAL]->p : NULL;
	return q;
}

float gw_quantise_code(const struct gw_matrix *m, const struct gw_quantised *q, uint64_t row, uint64_t column)
{
	const uint8_t *values = q->p[0] + row * q->pitch[0];

	return gw_code_value(codes[m->format->scheme], m->format->packed == 1
							       ? values[column]
							       : (unsigned)values[column / 2] >> column % 2 * 4 & 15);
}

float gw_quantise_scale(const struct gw_matrix *m, const struct gw_quantised *q, uint64_t row, uint64_t group)
{
	const struct gw_scaling s = stored_scaling(m);

	if (m->format->scheme == GW_SCHEME_FP8_TENSOR)
		return m->global;
	return divisor_of(&s, q->p[1] + (row >> __builtin_ctz(m->format->group_rows)) * q->pitch[1] +
				     group * gw_dtype_width(m->format->stored[GW_STORED_SCALES].dtype));
}

void gw_quantise_distortion(const struct gw_matrix *m, const uint8_t *values, const uint8_t *scales,
			    struct gw_distortion *sum)
{
	const struct gw_quantised q = gw_quantised_at(m, values, scales);

	for (uint64_t r = 0; r < m->size[0]; r++) {
		struct gw_row row = row_of(m, r);

		for (uint64_t i = 0; i < row.n; i++) {
			double x = gw_master_at(row.p, m->width, i), d = gw_quantise_scale(m, &q, r, i >> row.shift);
			double off = x - d * gw_quantise_code(m, &q, r, i);

			sum->signal += x * x;
			sum->noise += off * off;
		}
	}
}

int gw_quantise_explain(struct gw_diag *why, int err, const char *weight)
{
	return gw_diag_set(why, err, "%s: %s", weight,
			   err == GW_EMALFORMED
				   ?
					"the tensor contains NaN or infinity and cannot be quantised; check whether "
					"training has diverged"
				   : gw_err_text(err));
}

/* --- pieces --- */

uint64_t gw_quantise_band_rows(const struct gw_matrix *m, uint64_t elements)
{
	return gw_max_u64(elements / m->size[1] / m->format->group_rows, 1) * m->format->group_rows;
}

struct gw_matrix gw_quantise_band(const struct gw_matrix *m, uint64_t first, uint64_t rows)
{
	struct gw_matrix band = *m;

	if (m->p)
		band.p += first * m->size[1] * m->width;
	band.size[0] = gw_min_u64(rows, m->size[0] - first);
	if (m->old)
		band.old += first / m->format->group_rows * m->old_pitch;
	for (unsigned k = 0; m->served.p[0] && k < 2 && m->served.pitch[k]; k++)
		band.served.p[k] += first / (k ? m->format->group_rows : 1) * m->served.pitch[k];
	for (unsigned k = 0; m->origin.p[0] && k < 2 && m->origin.pitch[k]; k++)
		band.origin.p[k] += first / (k ? m->format->group_rows : 1) * m->origin.pitch[k];
	return band;
}

float gw_quantise_peak(const uint8_t *p, unsigned width, uint64_t n, float peak)
{
	uint32_t bits = gw_f32_bits(peak);

	gw_rounding_best()->peaks(&(struct gw_row){p, n, width, GW_ROW_ONE_GROUP, p}, &bits);
	return gw_f32_of(bits);
}
