/* Quantises masters with regard to what is served for them, so that unchanged weights keep their bits. */
#include <float.h>
#include <math.h>

#include "weights/nvfp4.h"

enum { TRIAL_ELEMENTS = 1 << 14, SAMPLE_ELEMENTS = 128 };
/* A rule nearly fits if it misses one byte in so many. So many missed bytes may be those of a few trained groups. */
enum { NEAR_FIT = 8, MISSES_BY_CHANCE = 64 };

static int quantise(const struct gw_matrix *m, uint8_t *values, uint8_t *scales)
{
	if (gw_rule_for(m->rules, m->format)->flags & GW_RULE_NVFP4_ARITHMETIC)
		return gw_nvfp4_quantise(gw_rounding_best(), m, values, scales);
	return gw_quantise(gw_rounding_best(), m, values, scales);
}

/* Whether a loader may have made x of that code and scale, in fp32, bf16 or F16. */
static int is_dequantised(float x, float code, float scale)
{
	const float exact = code * scale, off = fabsf(x - exact);

	if (gw_f32_bits(x) << 19 || off > fabsf(exact) / 64 + 0x1p-25f)
		return off <= fabsf(exact) * 0x1p-22f; /* nvfp4's three factors may be multiplied in any order. */
	return x == gw_bf16_value(exact) || x == gw_bf16_value(code * gw_bf16_value(scale)) ||
	       x == gw_half_value(exact);
}

/* The global scale is put before the rules are tried, so a rule must not be chosen if it could never give that scale.
 */
static int may_replace(const struct gw_rule *r, const struct gw_format *f, uint64_t rules, float global)
{
	if (f->stored[GW_STORED_GLOBAL].suffix && r->flags & GW_RULE_ROUNDED_DIVISOR && gw_bf16_value(global) != global)
		return 0;
	return gw_rule_suits(r, f) && !((r->flags ^ gw_rule_for(rules, f)->flags) & GW_RULE_UP_TO_256);
}

static float largest_value(const struct gw_rule *r, float global)
{
	const float largest_scale = gw_rule_global_top(r) / r->top;

	return r->top * (r->scheme == GW_SCHEME_NVFP4_INVERSE ? largest_scale / global : largest_scale * global);
}

float gw_requantise_global(const struct gw_format *f, uint64_t rules, float peak, const uint8_t *old,
			   const uint8_t *served, struct gw_findings *found)
{
	const float fresh = gw_quantise_global(f, rules, peak, old);
	const float global = served ? gw_quantise_read_global(f, served) : fresh;

	if (!(rules & (GW_RULES_UNSETTLED | GW_RULES_KEEP_GLOBAL)) || global == fresh || !isnormal(global))
		return fresh;
	/* Rounding twice would also match a trained peak, so the code is given as 1. */
	if (is_dequantised(peak, 1, largest_value(gw_rule_for(rules, f), global))) {
		found->trial |= GW_RULES_KEEP_GLOBAL;
		return global;
	}
	for (unsigned i = 0; rules & GW_RULES_UNSETTLED && gw_rule_at(i); i++)
		if (may_replace(gw_rule_at(i), f, rules, global) &&
		    gw_quantise_global(f, gw_rule_bit(i), peak, old) == global)
			return global;
	return fresh;
}

/* Whether the group's masters are the origin's values, or within `slack` steps of them. */
static int is_unchanged(const struct gw_matrix *m, const float *code_values, uint64_t first_row, uint64_t group,
			uint64_t cols, float slack)
{
	const float scale = gw_quantise_scale(m, &m->origin, first_row, group);
	const uint64_t end = gw_min_u64((group + 1) * cols, m->size[1]), is_packed = m->format->packed > 1;
	int is_exact = 1, has_code = 0;

	for (uint64_t row = first_row; row < gw_min_u64(first_row + m->format->group_rows, m->size[0]); row++)
		for (uint64_t i = group * cols; i < end; i++) {
			const uint8_t *codes = m->origin.p[0] + row * m->origin.pitch[0];
			const float x = gw_master_at(m->p, m->width, row * m->size[1] + i);
			const float code = code_values[is_packed ? codes[i / 2] >> i % 2 * 4 & 15 : codes[i]];

			has_code |= code != 0;
			if (x == gw_bf16_value(code * scale) || is_dequantised(x, code, scale))
				continue;
			if (!(fabsf(x - code * scale) < slack * fabsf(scale)))
				return 0;
			is_exact = 0;
		}
	return isfinite(scale) && (is_exact || has_code); /* The scale of a group of zeros is arbitrary. */
}

/* The first byte from `at` on in which the two differ under the mask, or else n. The second comes from memory. */
static inline uint64_t next_change(const uint8_t *a, const uint8_t *b, uint8_t mask, uint64_t at, uint64_t n)
{
	for (uint64_t differ = 0; at + 32 <= n; at += 32) {
		__builtin_prefetch(b + at + 2048);
#pragma GCC unroll 4
		for (uint64_t i = 0; i < 32; i += 8)
			differ |= gw_le64(a + at + i) ^ gw_le64(b + at + i);
		if (differ & UINT64_MAX / 255 * mask)
			break;
	}
	while (at < n && !((a[at] ^ b[at]) & mask))
		at++;
	return at;
}

/* Under the same scale, dequantised values get the same codes, except for the sign of a zero in E2M1, and for the
 * arbitrary codes that Transformer Engine puts under a scale of 0. Returns whether it may have kept any bits. */
static int keep_unchanged(const struct gw_matrix *m, float slack, uint8_t *values, uint8_t *scales)
{
	const struct gw_format *f = m->format;
	const struct gw_quantised made = gw_quantised_at(m, values, scales), old = m->origin;
	const uint64_t cols = f->group_cols ? f->group_cols : m->size[1], bytes = f->packed > 1 ? cols / 2 : cols;
	const uint64_t width = gw_dtype_width(f->stored[GW_STORED_SCALES].dtype);
	const unsigned flags = gw_rule_for(m->rules, f)->flags;
	int has_kept = (flags & GW_RULE_INEXACT) != 0;
	float code_values[256];

	if (f->scheme == GW_SCHEME_FP8_TENSOR) /* gw_requantise_global has kept its only scale. */
		return 0;
	if (flags & GW_RULE_INEXACT)
		gw_nvfp4_keep_ties(m, values, scales);
	for (unsigned i = 0; i < 256; i++)
		code_values[i] = gw_quantise_code(m, &(struct gw_quantised){.p = {&(uint8_t){(uint8_t)i}}}, 0, 0);
	for (uint64_t row = 0; row < m->size[0]; row += f->group_rows, scales += made.pitch[1]) {
		const uint8_t *old_values = old.p[0] + row * old.pitch[0],
			      *old_scales = old.p[1] + row / f->group_rows * old.pitch[1];
		uint8_t *out = values + row * made.pitch[0];
		const uint8_t mask =
			flags & GW_RULE_AS_TRANSFORMER_ENGINE && memchr(scales, 0, made.pitch[1]) ? 0xff : 0x88;

		for (uint64_t at = 0, n = made.pitch[1]; (at = next_change(scales, old_scales, 0xff, at, n)) < n;) {
			const uint64_t g = at / width, first = g * bytes;

			at = (g + 1) * width;
			if (!is_unchanged(m, code_values, row, g, cols, slack))
				continue;
			has_kept = 1;
			memcpy(scales + g * width, old_scales + g * width, width);
			for (uint64_t i = 0; i < gw_min_u64(f->group_rows, m->size[0] - row); i++)
				memcpy(out + i * made.pitch[0] + first, old_values + i * old.pitch[0] + first,
				       gw_min_u64(bytes, made.pitch[0] - first));
		}
		for (uint64_t at = 0, n = made.pitch[0];
		     f->packed == 2 && (at = next_change(out, old_values, mask, at, n) / 8 * 8) < n; at += 8)
			if (is_unchanged(m, code_values, row, at / bytes, cols, slack)) {
				has_kept = 1;
				memcpy(out + at, old_values + at, 8);
			}
	}
	return has_kept;
}

/* Counts the bytes in which the result differs from the origin. `values` and `scales` are only room. */
static uint64_t count_misses(const struct gw_matrix *m, float slack, uint8_t *values, uint8_t *scales)
{
	const struct gw_quantised made = gw_quantised_at(m, values, scales);
	uint64_t misses = 0;

	if (quantise(m, values, scales))
		return UINT64_MAX;
	(void)keep_unchanged(m, slack, values, scales);
	for (unsigned k = 0; k < 2 && made.pitch[k]; k++)
		for (uint64_t i = 0; i * (k ? m->format->group_rows : 1) < m->size[0]; i++) {
			const uint8_t *a = made.p[k] + i * made.pitch[k], *b = m->origin.p[k] + i * m->origin.pitch[k];

			for (uint64_t at = 0; (at = next_change(a, b, 0xff, at, made.pitch[k])) < made.pitch[k]; at++)
				misses++;
		}
	return misses;
}

/* It works in pieces, because a wrong rule soon shows. */
static int reproduces(const struct gw_matrix *m, float slack, uint8_t *values, uint8_t *scales)
{
	const uint64_t rows = gw_quantise_band_rows(m, TRIAL_ELEMENTS);

	for (uint64_t first = 0; first < m->size[0]; first += rows) {
		const struct gw_matrix piece = gw_quantise_band(m, first, rows);

		if (count_misses(&piece, slack, values, scales))
			return 0;
	}
	return 1;
}

static int are_dequantised(const struct gw_matrix *m)
{
	for (uint64_t row = 0; row < m->size[0]; row++)
		for (uint64_t i = 0, cols = m->format->group_cols; i < m->size[1]; i++)
			if (!is_dequantised(gw_master_at(m->p, m->width, row * m->size[1] + i),
					    gw_quantise_code(m, &m->origin, row, i),
					    gw_quantise_scale(m, &m->origin, row, cols ? i / cols : 0)))
				return 0;
	return 1;
}

static int gives_global(const struct gw_matrix *m)
{
	return !m->format->stored[GW_STORED_GLOBAL].suffix ||
	       gw_quantise_global(m->format, m->rules, m->peak, NULL) == m->global;
}

/*
 * Returns a trial with the rules that fit this band worse than others. Best is a rule that gives all of the origin's
 * bits, and then one that gives all but the global scale. Masters that were trained a little still show which
 * criterion of four over six comes near. Those that were trained more speak against no rule. In both cases the band's
 * rule is a guess, which the other bands must bear out (gw_findings_check).
 */
static uint64_t try_rules(struct gw_matrix m, float slack, uint8_t *values, uint8_t *scales, struct gw_findings *found)
{
	struct gw_matrix sample = gw_quantise_band(&m, 0, gw_quantise_band_rows(&m, TRIAL_ELEMENTS));
	const uint64_t rules = m.rules, bytes = gw_format_bytes(m.format, GW_STORED_VALUES, sample.size);
	/* A dequantised peak gives the global scale only by chance. */
	const int is_original = !m.format->stored[GW_STORED_GLOBAL].suffix || !are_dequantised(&sample);
	uint64_t trial = GW_RULES_UNSETTLED | GW_TRIAL_OF_ALL_RULES, tried = 0, with_codes = 0, with_global = 0;
	uint64_t misses[64], fewest = UINT64_MAX;
	unsigned nearest = 0; /* the flags of the rule with the fewest misses */

	/* The other rules then matter only if another band needs them. */
	if ((gives_global(&m) || !is_original) && reproduces(&m, slack, values, scales))
		m = sample;
	for (unsigned i = 0; gw_rule_at(i); i++) {
		m.rules = sample.rules = gw_rule_bit(i);
		if (!may_replace(gw_rule_at(i), m.format, rules, m.global)) {
			trial |= gw_rule_at(i)->scheme == m.format->scheme ? m.rules : 0;
			continue;
		}
		tried |= m.rules;
		misses[i] = count_misses(&sample, slack, values, scales);
		nearest = misses[i] < fewest ? gw_rule_at(i)->flags : nearest;
		fewest = gw_min_u64(fewest, misses[i]);
		if (!misses[i] && (m.size[0] == sample.size[0] || reproduces(&m, slack, values, scales))) {
			with_codes |= m.rules;
			with_global |= is_original && gives_global(&m) ? m.rules : 0;
		}
	}
	if (with_global)
		return trial | (tried & ~with_global);
	if (with_codes)
		return trial | (tried & ~with_codes) | GW_TRIAL_INEXACT;
	/* Other rules show in the checkpoint itself, and a step across a scale's boundary must not overturn that. */
	if (!(gw_rule_for(rules, m.format)->flags & GW_RULE_FOUR_OVER_SIX))
		return trial | GW_TRIAL_INEXACT;
	/* Within a criterion, the rule that keeps the checkpoint's ties would always come nearest. */
	for (unsigned i = 0; fewest <= bytes / NEAR_FIT && gw_rule_at(i); i++)
		if (tried & gw_rule_bit(i) && (gw_rule_at(i)->flags ^ nearest) & GW_RULE_CRITERION &&
		    misses[i] > fewest + fewest / 2 + MISSES_BY_CHANCE)
			trial |= gw_rule_bit(i);
	if (!m.old) /* Kept scales are not the quantiser's in any case. */
		found->guessed |= gw_rules_settle(rules, trial) & tried;
	return trial | GW_TRIAL_INEXACT;
}

/* The sample is the beginning of the middle row. */
static void measure(const struct gw_matrix *m, struct gw_quantised made, struct gw_findings *found)
{
	const uint64_t row = m->size[0] / 2;
	struct gw_matrix before = *m;
	int may_choose_anew;

	before.global = m->served.global ? gw_quantise_read_global(m->format, m->served.global) : m->global;
	/* A new global scale rounds both candidates of four over six anew, so its choice changes without the masters.
	 */
	may_choose_anew = gw_rule_for(m->rules, m->format)->flags & GW_RULE_FOUR_OVER_SIX && before.global != m->global;
	for (uint64_t i = 0; m->served.p[0] && i < gw_min_u64(m->size[1], SAMPLE_ELEMENTS); i++) {
		const uint64_t group = m->format->group_cols ? i / m->format->group_cols : 0;
		const double x = gw_master_at(m->p, m->width, row * m->size[1] + i);
		const double scale = gw_quantise_scale(&before, &m->served, row, group);
		const double old = gw_quantise_code(m, &m->served, row, i), code = gw_quantise_code(m, &made, row, i);
		const double served = old * scale, result = code * gw_quantise_scale(m, &made, row, group);

		gw_findings_add(found, &(struct gw_findings){0, NULL, served * served, (x - served) * (x - served),
							     (result - served) * (result - served), 1,
							     fabs(x - code * scale) < fabs(x - served),
							     code != old && result != served && !may_choose_anew, 0, 0,
							     0, 0, 0});
	}
}

int gw_is_on_grid(const uint8_t *p, unsigned width, unsigned n, float top)
{
	const float peak = gw_quantise_peak(p, width, n, 0);
	int has_inner = 0;

	for (unsigned i = 0; isnormal(peak) && i < n; i++) {
		const float q = fabsf(gw_master_at(p, width, i)) / peak * top, code = (float)((int)(2 * q + 1) >> 1);

		if (fabsf(q - code) > q / 100)
			return 0;
		has_inner |= code > 0 && code < top;
	}
	return has_inner;
}

/* Dequantised int4 shows in the masters themselves, whichever checkpoint they came from. */
static void measure_grid(const struct gw_matrix *m, struct gw_quantised made, struct gw_findings *found)
{
	const unsigned n = m->format->group_cols;
	const int is_on_grid = gw_is_on_grid(m->p, m->width, n, 7) || gw_is_on_grid(m->p, m->width, n, 8);

	for (unsigned i = 0; i < n; i++) {
		const double x = gw_master_at(m->p, m->width, i);
		const double off = x - gw_quantise_code(m, &made, 0, i) * gw_quantise_scale(m, &made, 0, 0);

		found->masters += x * x;
		found->off_grid += is_on_grid ? off * off : 0;
	}
}

int gw_requantise(const struct gw_matrix *masters, uint8_t *values, uint8_t *scales, struct gw_findings *found)
{
	struct gw_matrix m = *masters;
	const int is_first = m.origin.p[0] && m.rules & GW_RULES_UNSETTLED,
		  is_foreign = (m.rules & GW_RULES_FOREIGN) != 0;
	/* These rules would move dequantised weights to another grid after the smallest step. */
	const float slack = is_foreign || gw_rule_for(m.rules, m.format)->top == 7.5f ? 0.125f : 0;
	const uint64_t trial = is_first ? try_rules(m, slack, values, scales, found) : 0;
	int err;

	found->trial |= trial;
	m.rules = gw_rules_settle(m.rules, trial);
	err = quantise(&m, values, scales);
	if (err)
		return err;
	found->rule = gw_rule_for(m.rules, m.format);
	if (is_first && is_foreign) /* The user hears at the start what training will bring about. */
		measure(&m, gw_quantised_at(&m, values, scales), found);
	if (m.rules && m.origin.p[0])
		found->has_kept |= keep_unchanged(&m, slack, values, scales);
	if (!(is_first && is_foreign))
		measure(&m, gw_quantised_at(&m, values, scales), found);
	if (m.format->scheme == GW_SCHEME_INT4)
		measure_grid(&m, gw_quantised_at(&m, values, scales), found);
	return 0;
}
