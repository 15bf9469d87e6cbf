/* config.json and the index of a projection. The first is spliced: what is not ours to change keeps its spelling. */
#include <stdio.h>

#include "weights/json.h"
#include "weights/project_inside.h"

/* --- quantization_config --- */

static void numbers(struct gw_wr *w, const char *of, int bits, const char *type, const char *strategy)
{
	gw_wr_print(w,
		    ",\n      \"%s\": {\"num_bits\": %d, \"type\": \"%s\", \"symmetric\": true, \"strategy\": \"%s\"",
		    of, bits, type, strategy);
}

static void compressed_tensors(struct gw_wr *w, const struct gw_format *f)
{
	int fp8 = f->scheme == GW_SCHEME_FP8, mx = f->scheme == GW_SCHEME_MXFP4;

	gw_wr_print(w,
		    "\"compressed-tensors\", \"format\": \"%s-quantized\", \"quantization_status\": \"compressed\",\n",
		    fp8	 ? "float"
		    : mx ? "mxfp4-pack"
			 : "pack");
	gw_wr_print(w, "    \"config_groups\": {\"group_0\": {\"targets\": [\"Linear\"]");
	if (fp8) {
		numbers(w, "input_activations", 8, "float", "token");
		gw_wr_print(w, ", \"dynamic\": true}");
		numbers(w, "weights", 8, "float", "channel");
	} else {
		numbers(w, "weights", 4, mx ? "float" : "int", "group");
		gw_wr_print(w, ", \"group_size\": %u%s", f->group_cols, mx ? ", \"scale_dtype\": \"torch.uint8\"" : "");
	}
	gw_wr_print(w, ", \"dynamic\": false}}}");
}

/* Some of SGLang's models look for the fused name alone, and without it would silently cast bf16 to fp8. */
static void list_module(struct gw_wr *w, const char *weight)
{
	char fusion[GW_FORMAT_NAME_MAX];

	gw_wr_print(w, ",\n      ");
	gw_json_write_string(w, weight, gw_format_module(weight));
	if (gw_format_fusion(weight, fusion)) {
		gw_wr_print(w, ", ");
		gw_json_write_string(w, fusion, strlen(fusion));
	}
}

/* Engines look for the module of all experts or for the matrices of the first, even if the experts are stacked. */
static void list_stacked(struct gw_wr *w, const struct gw_tensor *t)
{
	static const char *const endings[] = {"", ".0.gate_proj", ".0.up_proj", ".0.down_proj"};
	char name[GW_FORMAT_NAME_MAX];

	for (size_t i = 0; i < sizeof endings / sizeof *endings; i++) {
		(void)snprintf(name, sizeof name, "%.*s.experts%s", (int)gw_project_stacked_in(t), t->name, endings[i]);
		gw_wr_print(w, i ? ", " : ",\n      ");
		gw_json_write_string(w, name, strlen(name));
	}
}

/* Engines have an lm_head also where it is tied, and not in the checkpoint. */
static void unquantised(struct gw_wr *w, const struct gw_projection *p, const char *key)
{
	gw_wr_print(w, ",\n    \"%s\": [\n      \"lm_head\"", key);
	for (const struct gw_project_item *item = p->items; item < p->items + p->count; item++) {
		const char *name = item->master->name;

		if (gw_format_is_draft(name)) /* Engines match parts of these names, and could find the policy's. */
			continue;
		if (gw_project_stacked_in(item->master) &&
		    (strstr(name, ".down_proj") || strstr(name, ".output_linear.")))
			list_stacked(w, item->master);
		if (item->treatment == GW_QUANTISED || item->master->rank != 2 || !gw_format_module(name) ||
		    !strcmp(name, "lm_head.weight"))
			continue;
		list_module(w, name);
	}
	gw_wr_print(w, "\n    ]");
}

/* Copies the quantization_config of an object or of its text_config, and returns whether there was one. */
static int copy_quantization_config(struct gw_wr *w, struct gw_json *j, int top)
{
	for (gw_json_open(j, '{'); gw_json_more(j, '}');) {
		char key[64] = "";
		size_t from;

		(void)gw_json_key(j, key, sizeof key - 1);
		from = gw_json_peek(j) == '{' ? j->at : 0;
		if (!from || !top || strcmp(key, "text_config"))
			gw_json_skip(j);
		else if (copy_quantization_config(w, j, 0))
			return 1;
		if (from && !j->err && !strcmp(key, "quantization_config")) {
			gw_wr_bytes(w, j->p + from, j->at - from);
			return 1;
		}
	}
	return 0;
}

static void quantization_config(struct gw_wr *w, const struct gw_projection *p)
{
	const struct gw_format *f = p->opt->format;
	const struct gw_other_file *like =
		gw_format_is_own(f) ? NULL : gw_checkpoint_find_other(p->opt->like, "config.json");

	if (like && copy_quantization_config(w, &(struct gw_json){.p = like->p, .n = like->bytes, .python = 1}, 1))
		return;
	gw_wr_print(w, "{\n    \"quant_method\": ");
	if (f->group_rows > 1)
		gw_wr_print(w,
			    "\"fp8\", \"fmt\": \"e4m3\", \"activation_scheme\": \"dynamic\", \"weight_block_size\": "
			    "[%u, %u]%s",
			    f->group_rows, f->group_cols,
			    gw_rule_for(p->opt->rules, f)->flags & GW_RULE_POWER_OF_TWO ? ", \"scale_fmt\": \"ue8m0\""
											: "");
	else if (f->scheme == GW_SCHEME_FP8_TENSOR)
		gw_wr_print(w, "\"fp8\", \"fmt\": \"e4m3\", \"activation_scheme\": \"dynamic\"");
	else if (f->scheme == GW_SCHEME_MXFP8)
		gw_wr_print(w, "\"modelopt\", \"quant_algo\": \"MXFP8\"");
	else if (f->scheme == GW_SCHEME_NVFP4)
		gw_wr_print(w, "\"modelopt\", \"quant_algo\": \"W4A16_NVFP4\", \"group_size\": %u", f->group_cols);
	else
		compressed_tensors(w, f);
	unquantised(w, p, f->group_rows > 1 || f->scheme == GW_SCHEME_FP8_TENSOR ? "modules_to_not_convert" : "ignore");
	gw_wr_print(w, "\n  }");
}

/* --- config.json --- */

struct splice {
	struct gw_json j;
	struct gw_wr *w;
	const struct gw_projection *unsaid; /* its quantization_config has yet to be written */
	const char *dtype;
	size_t copied; /* bytes of the old text that are dealt with */
};

static void copy_to(struct splice *s, size_t end)
{
	gw_wr_bytes(s->w, s->j.p + s->copied, end - s->copied);
	s->copied = end;
}

static void replace_value(struct splice *s, const char *text)
{
	(void)gw_json_peek(&s->j);
	copy_to(s, s->j.at);
	gw_json_skip(&s->j);
	gw_wr_print(s->w, "%s", text);
	s->copied = s->j.at;
}

/* transformers writes a quantization_config of null for some models that have none. */
static void replace_null(struct splice *s, int top)
{
	if (gw_json_peek(&s->j) != 'n') {
		(void)gw_json_fail(&s->j, GW_EUNSUP,
				   "it already has a quantization_config, but the input must be unquantised master "
				   "weights");
	} else if (top && s->unsaid) {
		replace_value(s, "");
		quantization_config(s->w, s->unsaid);
		s->unsaid = NULL;
	} else {
		gw_json_skip(&s->j);
	}
}

/* Copies an object up to the end of its last member. Those of a model's parts have a dtype too. */
static unsigned copy_members(struct splice *s, int top)
{
	unsigned members = 0;

	gw_json_open(&s->j, '{');
	for (copy_to(s, s->j.at); gw_json_more(&s->j, '}'); copy_to(s, s->j.at), members++) {
		char key[64] = "";

		(void)gw_json_key(&s->j, key, sizeof key - 1);
		if (!strcmp(key, "quantization_config"))
			replace_null(s, top);
		else if (!strcmp(key, "dtype") || !strcmp(key, "torch_dtype"))
			replace_value(s, s->dtype);
		else if (top && strstr(key, "_config") && gw_json_peek(&s->j) == '{')
			(void)copy_members(s, 0);
		else
			gw_json_skip(&s->j);
	}
	return members;
}

static const char *dtype_of(const struct gw_projection *p)
{
	for (uint32_t i = 0; p->opt->like && i < p->count; i++)
		if (p->items[i].out->spec.dtype == GW_DT_F16 && !gw_format_is_draft(p->items[i].master->name))
			return "\"float16\"";
	return "\"bfloat16\"";
}

int gw_project_config(const struct gw_projection *p, const struct gw_other_file *old, struct gw_wr *w)
{
	struct splice s = {.w = w, .unsaid = p->report.quantised ? p : NULL, .dtype = dtype_of(p)};
	unsigned members;

	gw_json_init(&s.j, old->p, old->bytes);
	s.j.python = 1;
	members = copy_members(&s, 1);
	if (gw_json_peek(&s.j) >= 0)
		(void)gw_json_fail(&s.j, GW_ETRAILING, "extra data follows the JSON object");
	if (s.j.err)
		return gw_diag_set(p->why, s.j.err, "%s/%s, byte %zu: %s; use the config.json of the unquantised model",
				   gw_checkpoint_path(p->masters), old->name,
				   s.j.at, s.j.what);
	if (s.unsaid) {
		gw_wr_print(w, "%s\n  \"quantization_config\": ", members ? "," : "");
		quantization_config(w, p);
	}
	copy_to(&s, old->bytes);
	return w->err;
}

/* --- the index --- */

int gw_project_index(const struct gw_projection *p, struct gw_wr *w)
{
	gw_wr_print(w, "{\n  \"metadata\": {\"total_size\": %llu},\n  \"weight_map\": {",
		    (unsigned long long)p->report.bytes);
	for (uint32_t i = 0; i < p->count * GW_STORED_COUNT; i++) {
		const struct gw_project_item *item = &p->items[i / GW_STORED_COUNT];
		const char *name = item->out[i % GW_STORED_COUNT].spec.name;
		const char *file = gw_checkpoint_shard(p->masters, item->master->shard)->name;

		if (!name)
			continue;
		gw_wr_print(w, "%s\n    ", i ? "," : "");
		gw_json_write_string(w, name, strlen(name));
		gw_wr_print(w, ": ");
		gw_json_write_string(w, file, strlen(file));
	}
	gw_wr_print(w, "\n  }\n}\n");
	return w->err;
}
