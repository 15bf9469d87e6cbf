#include "weights/quantise.h"

#include <float.h>
#include <stdlib.h>

/* An old scale fits while the group's peak over it lies within these bounds. */
static const struct {
	enum gw_code code;
	float least, most;
} schemes[] = {
	[GW_SCHEME_FP8] = {GW_CODE_E4M3, 224, 464},
	[GW_SCHEME_NVFP4] = {GW_CODE_E2M1, 5.5f, 6.5f},
	[GW_SCHEME_MXFP4] = {GW_CODE_E2M1, 3.25f, 7.25f},
	[GW_SCHEME_INT4] = {GW_CODE_INT4, 7, 7.75f},
};

enum { NVFP4_LARGEST = 6 * 448 };

/* --- scales --- */

/* No scale does that is zero, negative or not finite. */
static int fits(float peak, float divisor, float least, float most)
{
	return divisor > 0 && peak / divisor >= least && peak / divisor <= most;
}

float gw_quantise_global(float peak, const uint8_t *old)
{
	float global = old ? gw_master_at(old, 4, 0) : 0;

	if (!fits(peak, global, 3 * 448, 6.5f * 448))
		global = peak / NVFP4_LARGEST;
	return global >= FLT_MIN ? global : 1;
}

/* What a group of zeros gets is the reference's choice. */
static inline void fresh_scale(const struct gw_matrix *m, float peak, uint8_t *out)
{
	uint32_t bits;
	float scale;

	switch (m->format->scheme) {
	case GW_SCHEME_NVFP4:
		scale = peak / (6 * m->global);
		*out = gw_round_e4m3(scale == 0 ? 1 : scale < 0x1p-9f ? 0x1p-9f : scale);
		break;
	case GW_SCHEME_MXFP4:
		bits = (gw_f32_bits(peak) + 0x200000) >> 23;
		*out = (uint8_t)(bits > 2 ? bits - 2 : 0);
		break;
	case GW_SCHEME_INT4:
		bits = gw_round_bf16(peak / 7.5f);
		gw_put_le16(out, bits ? (uint16_t)bits : gw_round_bf16(0x1p-7f));
		break;
	default:
		scale = peak / 448;
		gw_put_le32(out, gw_f32_bits(scale == 0 ? FLT_EPSILON : scale));
	}
}

static inline float divisor_of(const struct gw_matrix *m, const uint8_t *scale)
{
	switch (m->format->scheme) {
	case GW_SCHEME_NVFP4:
		return gw_code_value(GW_CODE_E4M3, *scale) * m->global;
	case GW_SCHEME_MXFP4:
		return *scale ? gw_f32_of((uint32_t)*scale << 23) : 0x1p-127f;
	case GW_SCHEME_INT4:
		return gw_master_at(scale, 2, 0);
	default:
		return gw_master_at(scale, 4, 0);
	}
}

/* --- one row of groups at a time: its masters are still in the cache when they are read again --- */

struct pass {
	const struct gw_rounding *with;
	const struct gw_matrix *m;
	uint64_t groups, value_pitch;
	unsigned scale_width;
	uint32_t *peaks;
	float *divisors;
	struct gw_ramp *ramps; /* NULL: it divides */
	float nvfp4_divisors[128]; /* by the code of the scale */
};

static struct pass pass_over(const struct gw_matrix *m)
{
	uint64_t row[2] = {1, m->size[1]}, scales[2];

	(void)gw_format_shape(m->format, GW_STORED_SCALES, row, scales);
	return (struct pass){.m = m,
			     .groups = scales[1],
			     .value_pitch = gw_format_bytes(m->format, GW_STORED_VALUES, row),
			     .scale_width = gw_dtype_width(m->format->stored[GW_STORED_SCALES].dtype)};
}

static struct gw_row row_of(const struct gw_matrix *m, uint64_t i)
{
	uint64_t pitch = m->size[1] * m->width, next = i + m->format->group_rows;
	unsigned cols = m->format->group_cols;

	return (struct gw_row){m->p + i * pitch, m->size[1], m->width,
			       cols ? (unsigned)__builtin_ctz(cols) : GW_ROW_ONE_GROUP,
			       m->p + (next < m->size[0] ? next : i) * pitch};
}

static int choose_scales(const struct pass *s, const uint8_t *old, uint8_t *scales)
{
	float least = schemes[s->m->format->scheme].least, most = schemes[s->m->format->scheme].most;

	for (uint64_t g = 0; g < s->groups; g++) {
		uint8_t *scale = scales + g * s->scale_width;
		float peak = gw_f32_of(s->peaks[g]);

		if (s->peaks[g] >= GW_F32_INFINITY)
			return GW_EMALFORMED;
		if (s->m->above && s->peaks[g] >= s->m->above)
			return GW_ELIMIT;
		if (old && fits(peak, divisor_of(s->m, old + g * s->scale_width), least, most))
			memcpy(scale, old + g * s->scale_width, s->scale_width);
		else
			fresh_scale(s->m, peak, scale);
		s->divisors[g] = divisor_of(s->m, scale);
		if (s->ramps)
			s->with->ramp(s->divisors[g], &s->ramps[g]);
	}
	return 0;
}

/* The same for fresh scales of nvfp4, which has one for every 16 values. The vector kernel rounds them like values. */
static int choose_nvfp4_scales(const struct pass *s, uint8_t *scales)
{
	const uint32_t above = s->m->above ? s->m->above : GW_F32_INFINITY;
	const uint8_t *peaks = (const uint8_t *)s->peaks;
	const float divisor = 6 * s->m->global;
	uint32_t largest = gw_f32_bits(gw_quantise_peak(peaks, 4, s->groups, 0));

	if (largest >= above)
		return largest >= GW_F32_INFINITY ? GW_EMALFORMED : GW_ELIMIT;
	s->with->encode(&(struct gw_row){peaks, s->groups, 4, GW_ROW_ONE_GROUP, peaks}, GW_CODE_E4M3, &divisor, scales);
	for (uint64_t g = 0; g < s->groups; g++) {
		if (!scales[g])
			fresh_scale(s->m, gw_f32_of(s->peaks[g]), scales + g);
		s->divisors[g] = s->nvfp4_divisors[scales[g]];
	}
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

/* While a row is coded, its like in the next groups comes from memory, and is surveyed at once. */
static int quantise_groups(const struct pass *s, uint64_t k, uint8_t *values, uint8_t *scales)
{
	const struct gw_matrix *m = s->m;
	uint64_t rows = m->format->group_rows, end = gw_min_u64((k + 1) * rows, m->size[0]);
	uint8_t *chosen = scales + k * s->groups * s->scale_width;
	int err = m->format->scheme == GW_SCHEME_NVFP4 && !m->old
			  ? choose_nvfp4_scales(s, chosen)
			  : choose_scales(s, m->old ? m->old + k * m->old_pitch : NULL, chosen);

	memset(s->peaks, 0, s->groups * sizeof *s->peaks);
	for (uint64_t i = k * rows; !err && i < end; i++) {
		struct gw_row row = row_of(m, i);

		if (s->ramps)
			s->with->encode_ramps(&row, s->ramps, values + i * s->value_pitch);
		else
			s->with->encode(&row, schemes[m->format->scheme].code, s->divisors,
					values + i * s->value_pitch);
		survey_row(s, i + rows);
	}
	return err;
}

int gw_quantise(const struct gw_rounding *with, const struct gw_matrix *m, uint8_t *values, uint8_t *scales)
{
	struct pass s = pass_over(m);
	int err;

	s.with = with;
	for (uint8_t code = 0; m->format->scheme == GW_SCHEME_NVFP4 && code < 128; code++)
		s.nvfp4_divisors[code] = divisor_of(m, &code);
	s.peaks = calloc(s.groups, sizeof *s.peaks);
	s.divisors = calloc(s.groups, sizeof *s.divisors);
	if (with->ramp && m->format->scheme == GW_SCHEME_FP8)
		s.ramps = calloc(s.groups, sizeof *s.ramps);
	err = s.peaks && s.divisors ? 0 : GW_ENOMEM;
	for (uint64_t i = 0; !err && i < m->format->group_rows; i++)
		survey_row(&s, i);
	for (uint64_t k = 0; !err && k * m->format->group_rows < m->size[0]; k++)
		err = quantise_groups(&s, k, values, scales);
	free(s.peaks);
	free(s.divisors);
	free(s.ramps);
	return err;
}

void gw_quantise_distortion(const struct gw_matrix *m, const uint8_t *values, const uint8_t *scales,
			    struct gw_distortion *sum)
{
	enum gw_code code = schemes[m->format->scheme].code;
	struct pass s = pass_over(m);

	for (uint64_t r = 0; r < m->size[0]; r++, values += s.value_pitch) {
		const uint8_t *scale = scales + r / m->format->group_rows * s.groups * s.scale_width;
		struct gw_row row = row_of(m, r);

		for (uint64_t i = 0; i < row.n; i++) {
			unsigned bits = code == GW_CODE_E4M3 ? values[i] : (unsigned)values[i / 2] >> i % 2 * 4 & 15;
			double x = gw_master_at(row.p, m->width, i),
			       d = divisor_of(m, scale + (i >> row.shift) * s.scale_width);
			double off = x - d * gw_code_value(code, bits);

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

	band.p += first * m->size[1] * m->width;
	band.size[0] = gw_min_u64(rows, m->size[0] - first);
	if (m->old)
		band.old += first / m->format->group_rows * m->old_pitch;
	return band;
}

float gw_quantise_peak(const uint8_t *p, unsigned width, uint64_t n, float peak)
{
	uint32_t bits = gw_f32_bits(peak);

	gw_rounding_best()->peaks(&(struct gw_row){p, n, width, GW_ROW_ONE_GROUP, p}, &bits);
	return gw_f32_of(bits);
}
