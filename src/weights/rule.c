#include "weights/rule.h"

#include <float.h>
#include <math.h>
#include <stdio.h>

#include "weights/quantise.h"

enum { IN_BF16 = GW_RULE_ROUNDED_DIVISOR | GW_RULE_ROUNDED_QUOTIENT, SAMPLED_TENSORS = 512, SAMPLED_VALUES = 8192 };

static const double TOLERANCE = 0.005; /* in relative RMS */

/*
 * Of the rules that fit a checkpoint equally well, the first is chosen. New ones go at the end.
 *
 * slime and Miles multiply by a reciprocal, for the codes of fp8 and the scales of int4. compressed-tensors and
 * ModelOpt round fp8's divisor if they are given bf16. Megatron-Bridge and ModelOpt round mxfp4's ties to zero, and on
 * a CPU Megatron-Bridge divides int4's peak by 7 without rounding.
 */
/* clang-format off */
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
};
/* clang-format on */

enum { RULES = sizeof table / sizeof *table };
_Static_assert(1 << RULES <= GW_RULES_UNSETTLED, "the rules' bits lie below the flags");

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

/* The quantisers that write weight_shape in I32 divide by 7. */
static int is_usual(const struct gw_rule *r, const struct gw_format *f)
{
	return r->top == 7 || f->stored[GW_STORED_SHAPE].dtype != GW_DT_I32;
}

const struct gw_rule *gw_rule_for(uint32_t rules, const struct gw_format *f)
{
	const struct gw_rule *usual = table;

	for (unsigned i = RULES; i-- > 0;) {
		if (gw_rule_suits(&table[i], f) && rules >> i & 1)
			return &table[i];
		if (gw_rule_suits(&table[i], f) && is_usual(&table[i], f))
			usual = &table[i];
	}
	return usual;
}

int gw_rules_fuse(uint32_t rules, const char *weight)
{
	return !(rules >> gw_format_fused_set(weight) & GW_RULES_UNFUSED);
}

/* --- choosing by a checkpoint --- */

struct survey {
	uint64_t groups[RULES], misfits[RULES];
	uint64_t down_to_minus_7, down_to_minus_8; /* groups of int4, by their peak */
	const struct gw_format *formats[GW_SCHEME_INT4 + 1];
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
	if (peak == 0 || (f->scheme == GW_SCHEME_NVFP4 && scale < 0x1p-6f)) /* Subnormal scales are too coarse. */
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
	for (uint64_t i = 0; i < count; i++)
		survey_group(s, &m, i * grid[0] / count * m.format->group_rows, i % grid[1]);
}

static uint32_t survey_global(const struct gw_checkpoint *c, const char *name, const struct gw_weight *w)
{
	char first[GW_FORMAT_NAME_MAX], global[GW_FORMAT_NAME_MAX];
	const struct gw_tensor *t = gw_checkpoint_find(
		c, gw_format_name(w->format, GW_STORED_GLOBAL, gw_format_fused(name, 0, first), global));

	return t && t->bytes == 4 && gw_le32(t->p) != gw_le32(w->stored[GW_STORED_GLOBAL]->p)
		       ? (uint32_t)GW_RULES_UNFUSED << gw_format_fused_set(name)
		       : 0;
}

/* Breaks ties. peak / 7.5 takes about every second negative peak to -8, which peak / 7 never uses. */
static int is_likely(const struct survey *s, const struct gw_rule *r, const struct gw_other_file *config)
{
	if (r->scheme == GW_SCHEME_FP8 && config && memmem(config->p, config->bytes, "\"ue8m0\"", 7))
		return (r->flags & GW_RULE_POWER_OF_TWO) != 0;
	return s->down_to_minus_7 >= 24 && !s->down_to_minus_8 ? r->top == 7 : is_usual(r, s->formats[r->scheme]);
}

static uint32_t choose(const struct survey *s, const struct gw_format *f, const struct gw_other_file *config)
{
	uint64_t least = UINT64_MAX;
	unsigned best = 0;

	for (unsigned i = 0; i < RULES; i++) {
		const uint64_t cost =
			gw_rule_suits(&table[i], f) ? 2 * s->misfits[i] + !is_likely(s, &table[i], config) : UINT64_MAX;

		if (cost < least) {
			least = cost;
			best = i;
		}
	}
	return 1u << best | GW_RULES_UNSETTLED | (s->misfits[best] > s->groups[best] / 50 ? GW_RULES_FOREIGN : 0);
}

uint32_t gw_rules_of(const struct gw_checkpoint *c)
{
	const uint32_t count = gw_checkpoint_tensors(c);
	uint32_t rules = 0, due[GW_SCHEME_INT4 + 1] = {0};
	char name[GW_FORMAT_NAME_MAX];
	struct survey s = {0};
	struct gw_weight w;

	for (uint32_t i = 0; i < count; i++) {
		if (!gw_format_weight_in(c, gw_format_weight_name(gw_checkpoint_tensor(c, i)->name, name), &w))
			continue;
		if (w.stored[GW_STORED_GLOBAL] && (!strstr(name, ".experts.") || strstr(name, ".experts.0.")))
			rules |= survey_global(c, name, &w);
		if (i >= due[w.format->scheme]) {
			survey_weight(&s, &w);
			due[w.format->scheme] = i + count / SAMPLED_TENSORS;
		}
	}
	for (enum gw_scheme scheme = 0; scheme <= GW_SCHEME_INT4; scheme++)
		if (s.formats[scheme])
			rules |= choose(&s, s.formats[scheme], gw_checkpoint_find_other(c, "config.json"));
	return rules;
}

/* --- what masters show --- */

/* If no rule gives the checkpoint, the masters have been trained, and say nothing. */
uint32_t gw_rules_settle(uint32_t rules, uint32_t trial)
{
	if (!(rules & trial & GW_RULES_UNSETTLED))
		return rules;
	for (unsigned chosen = 0; chosen < RULES; chosen++)
		for (unsigned i = 0; (rules & trial) >> chosen & 1 && i < RULES; i++)
			if (table[i].scheme == table[chosen].scheme && !(trial >> i & 1))
				rules ^= 1u << chosen | 1u << i;
	rules ^= GW_RULES_UNSETTLED;
	return rules & trial ? rules : rules | (trial & GW_RULES_KEEP_GLOBAL);
}

void gw_findings_add(struct gw_findings *sum, const struct gw_findings *f)
{
	*sum = (struct gw_findings){sum->trial | f->trial,	   f->rule ? f->rule : sum->rule,
				    sum->served + f->served,	   sum->to_masters + f->to_masters,
				    sum->to_result + f->to_result, sum->codes + f->codes,
				    sum->moved + f->moved,	   sum->changed + f->changed,
				    sum->masters + f->masters,	   sum->off_grid + f->off_grid};
}

static const char *remedy(const struct gw_findings *f, uint32_t rules)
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

/* Training moves the result about as far as the masters. Another grid moves it although they have stayed. */
const char *gw_findings_warning(const struct gw_findings *f, uint32_t rules, char out[GW_FINDINGS_TEXT])
{
	const int has_failed = (gw_rules_settle(rules, f->trial) & f->trial & (GW_RULES_UNSETTLED - 1)) != 0;
	const int is_regridded = (rules & GW_RULES_FOREIGN && rules & GW_RULES_UNSETTLED) ||
				 f->to_result > 4 * f->to_masters ||
				 (f->changed > (has_failed ? 3 : f->codes / 16) && f->changed > 8 * f->moved);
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
