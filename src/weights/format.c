#include "weights/format.h"

#include <fnmatch.h>
#include <stdio.h>
#include <string.h>

#include "base/num.h"

/* clang-format off */
#define FP8(name, rows, cols, suffix, scales) {name, GW_SCHEME_FP8, rows, cols, 1, {{"", GW_DT_F8_E4M3}, {suffix, GW_DT_##scales}}}
#define MXFP8(suffix, scales) {"mxfp8", GW_SCHEME_MXFP8, 1, 32, 1, {{"", GW_DT_F8_E4M3}, {suffix, GW_DT_##scales}}}
#define FP8_TENSOR(suffix, scale) {"fp8-tensor", GW_SCHEME_FP8_TENSOR, 1, 1, 1, {{"", GW_DT_F8_E4M3}, {0}, {suffix, GW_DT_##scale}}}
#define INT4(cols, scales, shape) \
	{"int4-g" #cols, GW_SCHEME_INT4, 1, cols, 8, {{"_packed", GW_DT_I32}, {"_scale", GW_DT_##scales}, {0}, {"_shape", GW_DT_##shape}}}
static const struct gw_format formats[] = {
	{"bf16",         GW_SCHEME_BF16,    1,   0, 1, {{"", GW_DT_BF16}}},
	FP8("fp8-block128", 128, 128, "_scale_inv", F32),
	FP8("fp8-channel", 1, 0, "_scale", F32),
	{"nvfp4",        GW_SCHEME_NVFP4,   1,  16, 2, {{"", GW_DT_U8}, {"_scale", GW_DT_F8_E4M3}, {"_scale_2", GW_DT_F32}}},
	{"mxfp4",        GW_SCHEME_MXFP4,   1,  32, 2, {{"_packed", GW_DT_U8}, {"_scale", GW_DT_U8}}},
	INT4(32, BF16, I64), INT4(128, BF16, I64),
	{"mixed",        GW_SCHEME_FP8,     1,   0, 1, {{"", GW_DT_NONE}}},
	/* The layouts of other programs: */
	INT4(32, BF16, I32), INT4(32, F16, I32), INT4(32, F16, I64), INT4(32, F32, I32), INT4(32, F32, I64),
	INT4(128, BF16, I32), INT4(128, F16, I32), INT4(128, F16, I64), INT4(128, F32, I32), INT4(128, F32, I64),
	FP8("fp8-channel", 1, 0, "_scale", BF16),
	FP8("fp8-block128", 128, 128, "_scale", F32),      FP8("fp8-block128", 128, 128, "_scale", BF16),
	FP8("fp8-block128", 128, 128, "_scale_inv", BF16), FP8("fp8-block128", 128, 128, "_scale_inv", F8_E8M0),
	FP8("fp8-block128", 128, 128, ".scale", F32),      FP8("fp8-block128", 128, 128, ".scale", F8_E8M0),
	{"mxfp4",        GW_SCHEME_MXFP4,   1,  32, 2, {{"", GW_DT_I8}, {".scale", GW_DT_F8_E8M0}}},
	{"mxfp4",        GW_SCHEME_MXFP4,   1,  32, 2, {{"_blocks", GW_DT_U8}, {"_scales", GW_DT_U8}}},
	{"nvfp4",        GW_SCHEME_NVFP4_INVERSE, 1, 16, 2, {{"_packed", GW_DT_U8}, {"_scale", GW_DT_F8_E4M3}, {"_global_scale", GW_DT_F32}}},
	FP8("fp8-block32", 32, 32, ".scale", F32),         FP8("fp8-block32", 32, 32, ".scale", F8_E8M0),
	MXFP8(".scale", F8_E8M0), MXFP8("_scale_inv", F8_E8M0), MXFP8("_scale_inv", U8),
	FP8("fp8-block32", 32, 32, "_scale_inv", BF16),    FP8("fp8-block32", 32, 32, "_scale_inv", F8_E8M0),
	FP8_TENSOR("_scale_inv", F32), FP8_TENSOR("_scale_inv", BF16), FP8_TENSOR("_scale", BF16),
	/* Our own again. A small matrix fits several layouts, and must stay in the one that earlier releases saw. */
	FP8("fp8-block32", 32, 32, "_scale_inv", F32), FP8_TENSOR("_scale", F32), MXFP8("_scale", U8),
};
/* clang-format on */

enum { FORMATS = sizeof formats / sizeof *formats, FIRST_OWN = 7, LAST_OWN = 3, OWN = FIRST_OWN + LAST_OWN };

static const char left[] = "embed,wte.,wpe.,head.weight,gate.weight,router,norm,vision,visual,projector,lora_,"
			   "eh_proj,mtp.fc.,indexer.weights_proj,.in_proj_a.,.in_proj_b.,.in_proj_ba.";
static const char left_f32[] = "e_score_correction_bias,expert_bias,A_log,inv_freq";

static const struct {
	const char *module, *weights[GW_FUSED_MAX];
} fused[] = {
	{".qkv_proj", {".q_proj.weight", ".k_proj.weight", ".v_proj.weight"}},
	{".gate_up_proj", {".gate_proj.weight", ".up_proj.weight"}},
	{".gate_up_proj", {".w1.weight", ".w3.weight"}},
	{".fused_qkv_a_proj_with_mqa", {".q_a_proj.weight", ".kv_a_proj_with_mqa.weight"}},
	{".in_proj_qkvz", {".in_proj_qkv.weight", ".in_proj_z.weight"}},
	{".in_proj_ba", {".in_proj_b.weight", ".in_proj_a.weight"}},
};

const struct gw_format *gw_format_at(unsigned i)
{
	if (i >= OWN)
		return NULL;
	return &formats[i < FIRST_OWN ? i : FORMATS - OWN + i];
}

const struct gw_format *gw_format_mixed(void)
{
	return &formats[FIRST_OWN];
}

int gw_format_is_own(const struct gw_format *f)
{
	return f < formats + FIRST_OWN || f >= formats + FORMATS - LAST_OWN;
}

int gw_format_has_whole_groups(const struct gw_format *f)
{
	return f->packed > 1 || f->scheme == GW_SCHEME_MXFP8;
}

int gw_format_find(const struct gw_format **out, const char *name, struct gw_diag *why)
{
	char all[sizeof formats / sizeof *formats * 16];
	int n = 0;

	for (unsigned i = 0; (*out = gw_format_at(i)); i++) {
		if (!strcmp((*out)->name, name))
			return 0;
		n += sprintf(all + n, " %.14s", (*out)->name);
	}
	return gw_diag_set(why, GW_EINVAL, "unknown format '%s'; the formats are:%s", name, all);
}

const char *gw_format_name(const struct gw_format *f, enum gw_stored which, const char *weight,
			   char out[GW_FORMAT_NAME_MAX])
{
	const char *suffix = f->stored[which].suffix;

	(void)snprintf(out, GW_FORMAT_NAME_MAX, "%.*s%s",
		       (int)(suffix[0] == '.' ? gw_format_module(weight) : strlen(weight)), weight, suffix);
	return out;
}

unsigned gw_format_shape(const struct gw_format *f, enum gw_stored which, const uint64_t size[2], uint64_t out[2])
{
	if (which == GW_STORED_VALUES) {
		out[0] = size[0];
		out[1] = size[1] / f->packed;
		return 2;
	}
	if (which == GW_STORED_SCALES) {
		out[0] = gw_div_up(size[0], f->group_rows);
		out[1] = f->group_cols ? gw_div_up(size[1], f->group_cols) : size[1] != 0;
		return 2;
	}
	out[0] = which == GW_STORED_SHAPE ? 2 : 1;
	out[1] = 1;
	return which == GW_STORED_SHAPE;
}

uint64_t gw_format_bytes(const struct gw_format *f, enum gw_stored which, const uint64_t size[2])
{
	uint64_t shape[2];

	(void)gw_format_shape(f, which, size, shape);
	return shape[0] * shape[1] * gw_dtype_width(f->stored[which].dtype);
}

/* How many bytes stand before that ending; 0 where the name has another. */
static size_t before(const char *name, const char *ending)
{
	size_t n = strlen(name), m = strlen(ending);

	return n > m && !strcmp(name + n - m, ending) ? n - m : 0;
}

int gw_format_holds_any(const char *name, const char *words)
{
	for (size_t n; words && *words; words += n + (words[n] == ',')) {
		n = strcspn(words, ",");
		if (n && memmem(name, strlen(name), words, n))
			return 1;
	}
	return 0;
}

int gw_format_matches(const char *name, const char *patterns)
{
	char pattern[GW_FORMAT_NAME_MAX];

	for (size_t n; patterns && *patterns; patterns += n + (patterns[n] == ',')) {
		n = strcspn(patterns, ",");
		if (n && n < sizeof pattern - 2 && snprintf(pattern, sizeof pattern, "*%.*s*", (int)n, patterns) > 0 &&
		    !fnmatch(pattern, name, 0))
			return 1;
	}
	return 0;
}

size_t gw_format_module(const char *name)
{
	return before(name, ".weight");
}

const char *gw_format_calibration(const char *weight, unsigned i, char out[GW_FORMAT_NAME_MAX])
{
	static const char *const endings[] = {".weight_zero_point", ".weight_g_idx", ".pre_quant_scale"};

	if (i >= sizeof endings / sizeof *endings)
		return NULL;
	(void)snprintf(out, GW_FORMAT_NAME_MAX, "%.*s%s", (int)gw_format_module(weight), weight, endings[i]);
	return out;
}

int gw_format_is_draft(const char *name)
{
	static const char prefix[] = "draft_model.";

	return !strncmp(name, prefix, sizeof prefix - 1);
}

int gw_format_leaves(const char *name)
{
	/* A draft model has a configuration of its own, which a projection does not change. */
	return gw_format_is_draft(name) || gw_format_holds_any(name, left);
}

int gw_format_stays_f32(const char *name)
{
	return gw_format_holds_any(name, left_f32);
}

static const char *respell(char out[GW_FORMAT_NAME_MAX], const char *name, size_t stem, const char *ending)
{
	if (!ending)
		return NULL;
	(void)snprintf(out, GW_FORMAT_NAME_MAX, "%.*s%s", (int)stem, name, ending);
	return out;
}

/* *stem is 0 if the weight is in no set. */
static unsigned find_set(const char *weight, size_t *stem)
{
	for (unsigned set = 0; set < sizeof fused / sizeof *fused; set++)
		for (size_t k = 0; k < GW_FUSED_MAX && fused[set].weights[k]; k++)
			if ((*stem = before(weight, fused[set].weights[k])))
				return set;
	return 0;
}

unsigned gw_format_fused_set(const char *weight)
{
	return find_set(weight, &(size_t){0});
}

const char *gw_format_fused(const char *weight, unsigned i, char out[GW_FORMAT_NAME_MAX])
{
	size_t stem = 0;
	const unsigned set = find_set(weight, &stem);

	if (stem && i < GW_FUSED_MAX)
		return respell(out, weight, stem, fused[set].weights[i]);
	return i ? NULL : respell(out, weight, strlen(weight), "");
}

const char *gw_format_fusion(const char *weight, char out[GW_FORMAT_NAME_MAX])
{
	for (size_t set = 0, stem; set < sizeof fused / sizeof *fused; set++)
		if ((stem = before(weight, fused[set].weights[0])))
			return respell(out, weight, stem, fused[set].module);
	return NULL;
}

/* --- the weights of a checkpoint --- */

const char *gw_format_weight_name(const char *values, char out[GW_FORMAT_NAME_MAX])
{
	const size_t stem = before(values, "_packed") + before(values, "_blocks");

	return respell(out, values, stem ? stem : strlen(values), "");
}

void gw_format_put_shape(const struct gw_format *f, const uint64_t size[2], uint8_t out[16])
{
	gw_put_le64(out, size[0]);
	gw_put_le64(out + (f->stored[GW_STORED_SHAPE].dtype == GW_DT_I32 ? 4 : 8), size[1]);
}

/* The values set the weight's size. A last dimension of 1 may be missing from the others, or be added to a scalar. */
static int take_stored(struct gw_weight *w, enum gw_stored which, const struct gw_tensor *t, int is_stack)
{
	const struct gw_format *f = w->format;
	uint64_t shape[2];

	w->stored[which] = t;
	if (!t || t->dtype != f->stored[which].dtype || !t->bytes)
		return 0;
	if (which == GW_STORED_VALUES) {
		if (is_stack ? t->rank != 4 || t->shape[3] * f->packed != f->group_cols : t->rank != 2)
			return 0;
		w->experts = is_stack ? t->shape[0] : 0;
		w->size[0] = t->shape[0] * (is_stack ? t->shape[1] : 1);
		w->size[1] = is_stack ? t->shape[2] * f->group_cols : t->shape[1] * f->packed;
		return !gw_format_has_whole_groups(f) || w->size[1] % f->group_cols == 0;
	}
	if (is_stack)
		return t->rank == 3 && !memcmp(t->shape, w->stored[GW_STORED_VALUES]->shape, 3 * sizeof *shape);
	(void)gw_format_shape(f, which, w->size, shape);
	return t->bytes == gw_format_bytes(f, which, w->size) && t->rank <= 2 &&
	       (t->rank ? t->shape[0] == shape[0] : which == GW_STORED_GLOBAL);
}

int gw_format_weight(const struct gw_tensor *(*find)(const void *ctx, const char *name), const void *ctx,
		     const char *name, struct gw_weight *out)
{
	const int is_stack = before(name, "_proj") != 0;
	const char *suffixes[GW_STORED_COUNT] = {0}; /* Neighbouring formats mostly look for the same tensors. */
	const struct gw_tensor *found[GW_STORED_COUNT] = {0};
	char stored[GW_FORMAT_NAME_MAX];
	int fits = 0;

	if ((!is_stack && !gw_format_module(name)) || strlen(name) > GW_SAFETENSORS_NAME_MAX)
		return 0;
	for (const struct gw_format *f = formats + 1; !fits && f < formats + sizeof formats / sizeof *formats; f++) {
		*out = (struct gw_weight){.format = f};
		fits = f != gw_format_mixed() && is_stack == !strcmp(f->stored[GW_STORED_VALUES].suffix, "_blocks");
		for (enum gw_stored which = 0; fits && which < GW_STORED_COUNT; which++) {
			if (!f->stored[which].suffix)
				continue;
			if (!suffixes[which] || strcmp(suffixes[which], f->stored[which].suffix))
				found[which] = find(ctx, gw_format_name(f, which, name, stored));
			suffixes[which] = f->stored[which].suffix;
			fits = take_stored(out, which, found[which], is_stack);
		}
	}
	return fits;
}

static const struct gw_tensor *find_in(const void *checkpoint, const char *name)
{
	return gw_checkpoint_find(checkpoint, name);
}

int gw_format_weight_in(const struct gw_checkpoint *c, const char *name, struct gw_weight *out)
{
	return gw_format_weight(find_in, c, name, out);
}
