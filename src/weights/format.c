#include "weights/format.h"

#include <fnmatch.h>
#include <stdio.h>
#include <string.h>

#include "base/num.h"

/* clang-format off */
static const struct gw_format formats[] = {
	{"bf16",         GW_SCHEME_BF16,    1,   0, 1, {{"", GW_DT_BF16}}},
	{"fp8-block128", GW_SCHEME_FP8,   128, 128, 1, {{"", GW_DT_F8_E4M3}, {"_scale_inv", GW_DT_F32}}},
	{"fp8-channel",  GW_SCHEME_FP8,     1,   0, 1, {{"", GW_DT_F8_E4M3}, {"_scale", GW_DT_F32}}},
	{"nvfp4",        GW_SCHEME_NVFP4,   1,  16, 2, {{"", GW_DT_U8}, {"_scale", GW_DT_F8_E4M3}, {"_scale_2", GW_DT_F32}}},
	{"mxfp4",        GW_SCHEME_MXFP4,   1,  32, 2, {{"_packed", GW_DT_U8}, {"_scale", GW_DT_U8}}},
	{"int4-g32",     GW_SCHEME_INT4,    1,  32, 8, {{"_packed", GW_DT_I32}, {"_scale", GW_DT_BF16}, {0}, {"_shape", GW_DT_I64}}},
	{"int4-g128",    GW_SCHEME_INT4,    1, 128, 8, {{"_packed", GW_DT_I32}, {"_scale", GW_DT_BF16}, {0}, {"_shape", GW_DT_I64}}},
};
/* clang-format on */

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
	return i < sizeof formats / sizeof *formats ? &formats[i] : NULL;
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
	(void)snprintf(out, GW_FORMAT_NAME_MAX, "%s%s", weight, f->stored[which].suffix);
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

int gw_format_leaves(const char *name)
{
	return gw_format_holds_any(name, left);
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

const char *gw_format_fused(const char *weight, unsigned i, char out[GW_FORMAT_NAME_MAX])
{
	for (size_t set = 0; i < GW_FUSED_MAX && set < sizeof fused / sizeof *fused; set++)
		for (size_t k = 0, stem; k < GW_FUSED_MAX && fused[set].weights[k]; k++)
			if ((stem = before(weight, fused[set].weights[k])))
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
