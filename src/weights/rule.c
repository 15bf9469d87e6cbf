#include "weights/rule.h"

#include <float.h>
#include <math.h>
#include <stdio.h>

#include "weights/quantise.h"

enum { IN_BF16 = GW_RULE_ROUNDED_DIVISOR | GW_RULE_ROUNDED_QUOTIENT, SAMPLED_TENSORS = 512, SAMPLED_VALUES = 8192 };
enum { RULES_OF_0_5 = 35, SCANNED_WEIGHTS = 8, E4M3_256 = 0x78, E4M3_384 = 0x7c, E4M3_448 = 0x7e };

static const double TOLERANCE = 0.005; /* in relative RMS */

/*
 * Of the rules that fit a checkpoint equally well, the first is chosen. New ones go at the end.
 *
 * slime and Miles multiply by a reciprocal, for the codes of fp8 and the scales of int4. compressed-tensors and
 * ModelOpt round fp8's divisor if they are given bf16. Megatron-Bridge and ModelOpt round mxfp4's ties to zero, and on
 * a CPU Megatron-Bridge divides int4's peak by 7 without rounding.
 *
 * Miles quantises nvfp4 and mxfp8 with Transformer Engine, whose four over six has three switches. The recipes of Miles
 * and Stitch set them as in the first row for 448 and the first for 256. verl's mxfp8 has DeepSeek's least scale. With
 * one scale for a tensor, slime and Miles divide in bf16, for which PyTorch rounds the scale only on a GPU.
 *
 * ModelOpt divides the peak by a Python number, for which PyTorch multiplies by the reciprocal on a GPU. The last rules
 * of four over six are for quantisers that add a group's errors in another order than Transformer Engine.
 */
/* clang-format off */
#define FOUR_OVER_SIX(name, flags, least) \
	{GW_SCHEME_NVFP4, "four over six, " name, 6, GW_RULE_FOUR_OVER_SIX | (flags), least, 0, {4, 6}, {5.5f, 6.5f}}
#define ENGINE(name, flags) FOUR_OVER_SIX(name, GW_RULE_AS_TRANSFORMER_ENGINE | (flags), 0)
static const struct gw_rule table[] = {
	{GW_SCHEME_FP8,   "peak / 448", 448, 0,                           0, FLT_EPSILON, {448, 448}, {224, 464}},
	{GW_SCHEME_FP8,   "peak / 448", 448, GW_RULE_SCALE_BY_RECIPROCAL, 0, 1,           {448, 448}, {224, 464}},
	{GW_SCHEME_FP8,   "peak / 448", 448, GW_RULE_CODE_BY_RECIPROCAL,  1e-10f / 448, 0, {448, 448}, {224, 464}},
	{GW_SCHEME_FP8,   "peak / 448", 448, IN_BF16,                     0, 0x1p-7f,     {448, 448}, {224, 464}},
	{GW_SCHEME_FP8,   "peak / 448", 448, GW_RULE_ROUNDED_DIVISOR,     0, 0x1p-7f,     {448, 448}, {224, 464}},
	{GW_SCHEME_FP8,   "ue8m0",      448, GW_RULE_POWER_OF_TWO,        0x1p-22f, 0,    {224, 448}, {208, 464}},
	{GW_SCHEME_NVFP4, "peak / 6",   6,   0,                           0, 1,           {6, 6}, {5.5f, 6.5f}},
	{GW_SCHEME_MXFP4, "peak < 7",   0x1.bffffep2f, GW_RULE_POWER_OF_TWO, 0x1p-127f, 0, {4, 6}, {3.25f, 7.25f}},
	{GW_SCHEME_MXFP4, "peak < 8",   0x1.fffffep2f, GW_RULE_POWER_OF_TWO, 0x1p-127f, 0, {4, 6}, {3.75f, 8}},
	{GW_SCHEME_MXFP4, "peak <= 6",  6,   GW_RULE_POWER_OF_TWO | GW_RULE_TIES_TO_ZERO, 0x1p-127f, 0, {3, 6}, {2.75f, 6.5f}},
	{GW_SCHEME_MXFP4, "peak <= 6",  6,   GW_RULE_POWER_OF_TWO,        0x1p-127f, 0,   {3, 6}, {2.75f, 6.5f}},
	{GW_SCHEME_INT4,  "peak / 7.5", 7.5f, IN_BF16,                    0, 0x1p-7f,     {7, 8}, {7, 7.75f}},
	{GW_SCHEME_INT4,  "peak / 7",   7,   GW_RULE_SCALE_BY_RECIPROCAL, 1e-5f, 0,       {7, 7}, {6.5f, 7.25f}},
	{GW_SCHEME_INT4,  "peak / 7",   7,   0,                           1e-10f, 0x1p-7f, {7, 7}, {6.5f, 7.25f}},
	{GW_SCHEME_INT4,  "peak / 7",   7,   GW_RULE_ROUNDED_DIVISOR,     1e-5f, 0,       {7, 7}, {6.5f, 7.25f}},
	/* Release 0.4 ends here. */
	{GW_SCHEME_MXFP8, "peak <= 448", 448, GW_RULE_POWER_OF_TWO,       0x1p-127f, 0,   {224, 448}, {208, 464}},
	{GW_SCHEME_MXFP8, "peak <= 448", 448, GW_RULE_POWER_OF_TWO,       0x1p-22f, 0,    {224, 448}, {208, 464}},
	{GW_SCHEME_MXFP8, "peak < 448", 0x1.bffffep8f, GW_RULE_POWER_OF_TWO, 0x1p-127f, 0, {224, 448}, {208, 464}},
	{GW_SCHEME_FP8_TENSOR, "peak / 448", 448, 0,                        0, 0,            {0, 448}, {224, 464}},
	{GW_SCHEME_FP8_TENSOR, "peak / 448", 448, IN_BF16,                  0, 0,            {0, 448}, {224, 464}},
	{GW_SCHEME_FP8_TENSOR, "peak / 448", 448, GW_RULE_ROUNDED_QUOTIENT | GW_RULE_SCALE_BY_RECIPROCAL | GW_RULE_DIVISOR_IN_BF16,
	 1e-12f / 448, 0, {0, 448}, {224, 464}},
	{GW_SCHEME_NVFP4_INVERSE, "peak / 6", 6, GW_RULE_AS_COMPRESSED_TENSORS,                           0, 0, {6, 6}, {5.5f, 6.5f}},
	{GW_SCHEME_NVFP4_INVERSE, "peak / 6", 6, GW_RULE_AS_COMPRESSED_TENSORS | GW_RULE_ROUNDED_DIVISOR, 0, 0, {6, 6}, {5.5f, 6.5f}},
	{GW_SCHEME_NVFP4_INVERSE, "peak / 6", 6, GW_RULE_AS_VERL | GW_RULE_INEXACT,                       0, 0, {6, 6}, {5.5f, 6.5f}},
	{GW_SCHEME_NVFP4,         "peak / 6", 6, GW_RULE_AS_TRANSFORMER_ENGINE,                           0, 0, {6, 6}, {5.5f, 6.5f}},
	ENGINE("MSE, 448", GW_RULE_SCALED_ERROR),
	ENGINE("MSE, 448", 0),
	ENGINE("MAE, 448", GW_RULE_ABSOLUTE_ERROR),
	ENGINE("MAE, 448", GW_RULE_ABSOLUTE_ERROR | GW_RULE_SCALED_ERROR),
	ENGINE("MSE, 256", GW_RULE_UP_TO_256),
	ENGINE("MSE, 256", GW_RULE_UP_TO_256 | GW_RULE_SCALED_ERROR),
	ENGINE("MAE, 256", GW_RULE_UP_TO_256 | GW_RULE_ABSOLUTE_ERROR),
	ENGINE("MAE, 256", GW_RULE_UP_TO_256 | GW_RULE_ABSOLUTE_ERROR | GW_RULE_SCALED_ERROR),
	FOUR_OVER_SIX("MSE, 256", GW_RULE_UP_TO_256 | GW_RULE_AS_STATIC_MODELOPT | GW_RULE_INEXACT, 0x1p-9f),
	{GW_SCHEME_FP8_TENSOR, "peak / 448", 448, GW_RULE_ROUNDED_QUOTIENT, 1e-12f / 448, 0, {0, 448}, {224, 464}},
	/* Release 0.5 ends here. */
	{GW_SCHEME_FP8_TENSOR, "peak / 448", 448, GW_RULE_SCALE_BY_RECIPROCAL, 0, 0, {0, 448}, {224, 464}},
	{GW_SCHEME_NVFP4,      "peak / 6",   6,   GW_RULE_SCALE_BY_RECIPROCAL, 0, 1, {6, 6}, {5.5f, 6.5f}},
	FOUR_OVER_SIX("MSE, 256", GW_RULE_UP_TO_256 | GW_RULE_AS_STATIC_MODELOPT | GW_RULE_INEXACT | GW_RULE_SCALE_BY_RECIPROCAL,
		      0x1p-9f),
	ENGINE("MSE, 448", GW_RULE_INEXACT),
	ENGINE("MAE, 448", GW_RULE_INEXACT | GW_RULE_ABSOLUTE_ERROR),
	ENGINE("MSE, 256", GW_RULE_INEXACT | GW_RULE_UP_TO_256),
	ENGINE("MAE, 256", GW_RULE_INEXACT | GW_RULE_UP_TO_256 | GW_RULE_ABSOLUTE_ERROR),
};
/* clang-format on */

/* The rules' bits lie below the flags of the lower half of the word, and then below those of the upper half. */
enum { RULES = sizeof table / sizeof *table, PLAIN_NVFP4 = 6, LOWER_RULES = 20, UPPER_RULES = 24 };
_Static_assert(1 << LOWER_RULES == GW_RULES_UNSETTLED && RULES <= LOWER_RULES + UPPER_RULES, "each rule has a bit");

uint64_t gw_rule_bit(unsigned i)
{
	return UINT64_C(1) << (i < LOWER_RULES ? i : i - LOWER_RULES + 32);
}

static uint64_t bits_from(unsigned first)
{
	uint64_t bits = 0;

	for (unsigned i = first; i < RULES; i++)
		bits |= gw_rule_bit(i);
	return bits;
}

float gw_rule_global_top(const struct gw_rule *r)
{
	if (r->scheme == GW_SCHEME_FP8_TENSOR)
		return r->top;
	return r->top * (r->flags & GW_RULE_UP_TO_256 ? 256.0f : 448.0f);
}

const struct gw_rule *gw_rule_at(unsigned i)
{
	return i < RULES ? &table[i] : NULL;
}

int gw_rule_suits(const struct gw_rule *r, const struct gw_format *f)
{
	const enum gw_dtype scales = f->stored[GW_STORED_SCALES].dtype;

	return r->scheme == f->scheme &&
	       (r->flags & GW_RULE_POWER_OF_TWO || (scales != GW_DT_U8 && scales != GW_DT_F8_E8M0));
}

/* The quantisers that write weight_shape in I32 divide by 7, and blocks of 32 x 32 come with powers of two. */
static int is_usual(const struct gw_rule *r, const struct gw_format *f)
{
	if (f->group_rows == 32)
		return (r->flags & GW_RULE_POWER_OF_TWO) != 0;
	return r->top == 7 || f->stored[GW_STORED_SHAPE].dtype != GW_DT_I32;
}

const struct gw_rule *gw_rule_for(uint64_t rules, const struct gw_format *f)
{
	const struct gw_rule *usual = table;

	for (unsigned i = RULES; i-- > 0;) {
		if (gw_rule_suits(&table[i], f) && rules & gw_rule_bit(i))
			return &table[i];
		if (gw_rule_suits(&table[i], f) && is_usual(&table[i], f))
			usual = &table[i];
	}
	return usual;
}

static uint64_t unfused_bit(const struct gw_format *f, const char *weight)
{
	return (f->scheme == GW_SCHEME_FP8_TENSOR ? GW_RULES_TENSOR_UNFUSED : GW_RULES_UNFUSED)
	       << gw_format_fused_set(weight);
}

int gw_rules_fuse(uint64_t rules, const struct gw_format *f, const char *weight)
{
	return !(rules & unfused_bit(f, weight));
}

/* --- choosing by a checkpoint --- */

struct survey {
	uint64_t groups[RULES], misfits[RULES];
	uint64_t down_to_minus_7, down_to_minus_8; /* groups of int4, by their peak */
	uint8_t largest_scale;			   /* of nvfp4 */
	int has_fp32_global;			   /* Some global scale of inverse nvfp4 is no number of bf16. */
	unsigned scanned;			   /* the weights in which that was looked for */
	const struct gw_format *formats[GW_SCHEME_COUNT];
};

static void survey_group(struct survey *s, const struct gw_matrix *m, uint64_t first_row, uint64_t group)
{
	const struct gw_format *f = m->format;
	const uint64_t cols = f->group_cols ? f->group_cols : m->size[1];
	const float scale = gw_quantise_scale(m, &m->served, first_row, group);
	float low = 0, high = 0, peak;

	for (uint64_t row = first_row; row < gw_min_u64(first_row + f->group_rows, m->size[0]); row++)
		for (uint64_t i = group * cols; i < gw_min_u64((group + 1) * cols, m->size[1]); i++) {
			const float code = gw_quantise_code(m, &m->served, row, i);

			low = code < low ? code : low;
			high = code > high ? code : high;
		}
	peak = high > -low ? high : -low;
	/* nvfp4's subnormal scales are too coarse. */
	if (peak == 0 || (f->stored[GW_STORED_SCALES].dtype == GW_DT_F8_E4M3 && scale < 0x1p-6f))
		return;
	s->down_to_minus_7 += f->scheme == GW_SCHEME_INT4 && low == -7 && high < 7;
	s->down_to_minus_8 += f->scheme == GW_SCHEME_INT4 && low == -8;
	for (unsigned i = 0; i < RULES; i++) {
		const struct gw_rule *r = &table[i];
		const int is_clamped = fabsf(scale - r->least_scale) < r->least_scale / 128;

		if (r->scheme != f->scheme)
			continue;
		s->groups[i]++;
		s->misfits[i] += scale < 0 || (peak < r->peak_code[0] && !is_clamped) || peak > r->peak_code[1];
		/* Engines may rely on powers of two, so other scales are the greater misfit. */
		s->misfits[i] += r->flags & GW_RULE_POWER_OF_TWO && gw_f32_bits(scale) << 9 && !is_clamped ? 2 : 0;
	}
}

static void survey_weight(struct survey *s, const struct gw_weight *w)
{
	const struct gw_matrix m = {
		.format = w->format, .size = {w->size[0], w->size[1]}, .global = 1, .served = gw_quantised_of(w)};
	uint64_t grid[2], count;

	(void)gw_format_shape(m.format, GW_STORED_SCALES, m.size, grid);
	count = gw_min_u64(grid[0] * grid[1], 2 + SAMPLED_VALUES / (m.size[0] / grid[0] * (m.size[1] / grid[1])));
	s->formats[m.format->scheme] = m.format;
	if (m.format->scheme == GW_SCHEME_NVFP4_INVERSE && m.served.global)
		s->has_fp32_global |= gw_f32_bits(gw_quantise_read_global(m.format, m.served.global)) << 16 != 0;
	for (uint64_t i = 0; w->stored[GW_STORED_SCALES] && i < count; i++)
		survey_group(s, &m, i * grid[0] / count * m.format->group_rows, i % grid[1]);
}

static uint64_t survey_global(const struct gw_checkpoint *c, const char *name, const struct gw_weight *w)
{
	char first[GW_FORMAT_NAME_MAX], global[GW_FORMAT_NAME_MAX];
	const struct gw_tensor *t = gw_checkpoint_find(
		c, gw_format_name(w->format, GW_STORED_GLOBAL, gw_format_fused(name, 0, first), global));
	const struct gw_tensor *own = w->stored[GW_STORED_GLOBAL];

	return t && t->bytes == own->bytes && memcmp(t->p, own->p, own->bytes) != 0 ? unfused_bit(w->format, name) : 0;
}

/* Only the group with the peak of all fused weights is sure to have the largest scale, so a sample would not do. */
static void scan_scales(struct survey *s, const struct gw_checkpoint *c, const char *name)
{
	const uint64_t magnitudes = UINT64_MAX / 15 * 7;
	char fused[GW_FORMAT_NAME_MAX];
	struct gw_weight w;

	s->scanned++;
	for (unsigned i = 0; gw_format_fused(name, i, fused); i++) {
		if (!gw_format_weight_in(c, fused, &w) || w.format->scheme != GW_SCHEME_NVFP4)
			continue;
		for (uint64_t k = 0; k < w.stored[GW_STORED_SCALES]->bytes && s->largest_scale < E4M3_448; k++) {
			const uint8_t scale = w.stored[GW_STORED_SCALES]->p[k];

			/* ModelOpt gives a group of zeros the largest scale of all. */
			if (scale > s->largest_scale && gw_le64(w.stored[GW_STORED_VALUES]->p + 8 * k) & magnitudes)
				s->largest_scale = scale;
		}
	}
}

static int is_foreign(const struct survey *s, unsigned rule)
{
	return s->misfits[rule] > s->groups[rule] / 50;
}

/* Four over six fits whatever the plain rule fits. The peak's scale is 448, or else 256 for a 6 and 384 for a 4. */
static int is_possible(const struct survey *s, const struct gw_rule *r)
{
	if (!(r->flags & GW_RULE_FOUR_OVER_SIX))
		return 1;
	if (!is_foreign(s, PLAIN_NVFP4))
		return 0;
	if (r->flags & GW_RULE_UP_TO_256)
		return s->largest_scale >= E4M3_256 && s->largest_scale <= E4M3_384;
	return s->largest_scale == E4M3_448;
}

/* Breaks ties. peak / 7.5 takes about every second negative peak to -8, which peak / 7 never uses. */
static int is_likely(const struct survey *s, const struct gw_rule *r, const struct gw_other_file *config)
{
	if (r->scheme == GW_SCHEME_FP8 && config && memmem(config->p, config->bytes, "\"ue8m0\"", 7))
		return (r->flags & GW_RULE_POWER_OF_TWO) != 0;
	if (r->scheme == GW_SCHEME_NVFP4_INVERSE)
		return s->has_fp32_global == !(r->flags & GW_RULE_ROUNDED_DIVISOR);
	return s->down_to_minus_7 >= 24 && !s->down_to_minus_8 ? r->top == 7 : is_usual(r, s->formats[r->scheme]);
}

static uint64_t choose(const struct survey *s, const struct gw_format *f, const struct gw_other_file *config)
{
	uint64_t least = UINT64_MAX;
	unsigned best = 0;

	for (unsigned i = 0; i < RULES; i++) {
		const uint64_t cost = gw_rule_suits(&table[i], f) && is_possible(s, &table[i])
					      ? 2 * s->misfits[i] + !is_likely(s, &table[i], config)
					      : UINT64_MAX;

		if (cost < least) {
			least = cost;
			best = i;
		}
	}
	return gw_rule_bit(best) | GW_RULES_UNSETTLED | (is_foreign(s, best) ? GW_RULES_FOREIGN : 0);
}

uint64_t gw_rules_of(const struct gw_checkpoint *c)
{
	const uint32_t count = gw_checkpoint_tensors(c);
	uint64_t rules = 0, due[GW_SCHEME_COUNT] = {0};
	char name[GW_FORMAT_NAME_MAX];
	struct survey s = {0};
	struct gw_weight w;

	for (uint32_t i = 0; i < count; i++) {
		if (!gw_format_weight_in(c, gw_format_weight_name(gw_checkpoint_tensor(c, i)->name, name), &w))
			continue;
		if (w.stored[GW_STORED_GLOBAL] && (!strstr(name, ".experts.") || strstr(name, ".experts.0.")))
			rules |= survey_global(c, name, &w);
		if (w.format->scheme == GW_SCHEME_NVFP4 && s.scanned < SCANNED_WEIGHTS)
			scan_scales(&s, c, name);
		if (i >= due[w.format->scheme]) {
			survey_weight(&s, &w);
			due[w.format->scheme] = i + count / SAMPLED_TENSORS;
		}
	}
	for (enum gw_scheme scheme = 0; scheme < GW_SCHEME_COUNT; scheme++)
		if (s.formats[scheme])
			rules |= choose(&s, s.formats[scheme], gw_checkpoint_find_other(c, "config.json"));
	return rules;
}

/* --- what masters show --- */

/* The chosen rule stays unless it was beaten somewhere, and another rule nowhere. */
uint64_t gw_rules_settle(uint64_t rules, uint64_t trial)
{
	if (!(rules & trial & GW_RULES_UNSETTLED))
		return rules;
	if (!(trial & GW_TRIAL_OF_ALL_RULES))
		trial |= bits_from(RULES_OF_0_5) | GW_TRIAL_INEXACT;
	for (unsigned chosen = 0; chosen < RULES; chosen++)
		for (unsigned i = 0; rules & trial & gw_rule_bit(chosen) && i < RULES; i++)
			if (table[i].scheme == table[chosen].scheme && !(trial & gw_rule_bit(i)))
				rules ^= gw_rule_bit(chosen) | gw_rule_bit(i);
	rules ^= GW_RULES_UNSETTLED;
	/* A global scale that the first version has kept must stay for the same masters, unless the rule itself gives
	 * it. */
	return trial & (rules | GW_TRIAL_INEXACT) ? rules | (trial & GW_RULES_KEEP_GLOBAL) : rules;
}

void gw_findings_add(struct gw_findings *sum, const struct gw_findings *f)
{
	*sum = (struct gw_findings){sum->trial | f->trial,
				    f->rule ? f->rule : sum->rule,
				    sum->served + f->served,
				    sum->to_masters + f->to_masters,
				    sum->to_result + f->to_result,
				    sum->codes + f->codes,
				    sum->moved + f->moved,
				    sum->changed + f->changed,
				    sum->masters + f->masters,
				    sum->off_grid + f->off_grid,
				    sum->guessed | f->guessed,
				    sum->has_kept | f->has_kept,
				    sum->lacks_origin | f->lacks_origin};
}

static const char *remedy(const struct gw_findings *f, uint64_t rules)
{
	if (!f->codes || (rules && f->off_grid > f->masters * TOLERANCE * TOLERANCE && !(rules & GW_RULES_FOREIGN)))
		return "use that output to begin a new run or for `godwit project --like`";
	if (!rules)
		return "begin a new run with that checkpoint on an upgraded daemon";
	if (f->rule->flags & GW_RULE_POWER_OF_TWO && !(rules & GW_RULES_FOREIGN))
		return "keep its scales with the options project and keep_scales";
	if (f->to_masters < f->to_result / 4) /* A projection would be just as far from these masters. */
		return "serve the weights in bf16";
	return "begin a new run with that of `godwit project --to FORMAT`";
}

/* How many changed codes a sample may have by chance. In four over six, one master can change a group's 16. */
static uint64_t changes_by_chance(const struct gw_findings *f, int has_failed)
{
	if (f->rule && f->rule->flags & GW_RULE_FOUR_OVER_SIX)
		return 32 + f->codes / (has_failed ? 32 : 16);
	return has_failed ? 3 : f->codes / 16;
}

/* Training moves the result about as far as the masters. Another grid moves it although they have stayed. */
const char *gw_findings_warning(const struct gw_findings *f, uint64_t rules, char out[GW_FINDINGS_TEXT])
{
	const int has_failed = (f->trial & (GW_TRIAL_INEXACT | (gw_rules_settle(rules, f->trial) & bits_from(0)))) != 0;
	const int is_regridded = (rules & GW_RULES_FOREIGN && rules & GW_RULES_UNSETTLED) ||
				 f->to_result > 4 * f->to_masters ||
				 (f->changed > changes_by_chance(f, has_failed) && f->changed > 8 * f->moved);
	const double square =
		is_regridded && f->served > 0 ? f->to_result / f->served : f->off_grid / (f->masters + DBL_MIN);
	double error = 1;

	for (int i = 0; i < 40; i++) /* This square root spares the library a dependency on libm. */
		error = (error + square / error) / 2;
	out[0] = 0;
	if (error > TOLERANCE)
		(void)snprintf(out, GW_FINDINGS_TEXT,
			       "quantising by the rule '%s' does not reproduce the checkpoint, and is %.1f %% off "
			       "its weights; publish the output of the checkpoint's own quantiser, or %s",
			       f->rule->name, 100 * error, remedy(f, rules));
	return out;
}

/* The guesses, and all rules that are beaten nowhere, must have one criterion. */
static int is_criterion_shown(const struct gw_findings *f)
{
	unsigned in_any = 0, in_all = GW_RULE_CRITERION, unbeaten = 0;

	for (unsigned i = 0; i < RULES; i++)
		if (table[i].scheme == GW_SCHEME_NVFP4 && (f->guessed | ~f->trial) & gw_rule_bit(i)) {
			in_any |= table[i].flags & GW_RULE_CRITERION;
			in_all &= table[i].flags;
			unbeaten += !(f->trial & gw_rule_bit(i));
		}
	return unbeaten && in_any == in_all;
}

/* The checkpoint's own quantiser moves dequantised masters too, and a settled rule has passed this test. */
static int is_rule_in_doubt(const struct gw_findings *f, uint64_t rules)
{
	return !rules || rules & GW_RULES_FOREIGN || (rules & GW_RULES_UNSETTLED && f->to_masters >= f->to_result / 4);
}

int gw_findings_check(const struct gw_findings *f, uint64_t rules, struct gw_diag *why)
{
	static const char untrained[] = "first publish the masters that the checkpoint was made from";
	char warning[GW_FINDINGS_TEXT];

	if (f->lacks_origin && (f->has_kept || f->trial & GW_RULES_KEEP_GLOBAL))
		return gw_diag_set(
			why, GW_EBASE,
			"these masters are quantised with regard to the run's first checkpoint, which cannot "
			"be read; put it back, or give every rank a copy as the option checkpoint");
	if (is_rule_in_doubt(f, rules) && gw_findings_warning(f, rules, warning)[0])
		return rules && !(rules & GW_RULES_FOREIGN)
			       ? gw_diag_set(why, GW_EBASE, "%s. If these masters are trained, %s", warning, untrained)
			       : gw_diag_set(why, GW_EBASE, "%s", warning);
	if (f->guessed && !is_criterion_shown(f))
		return gw_diag_set(
			why, GW_EBASE,
			"these masters do not show whether the checkpoint's four over six goes by squared or "
			"by absolute error; %s, or publish the output of its own quantiser",
			untrained);
	return 0;
}
