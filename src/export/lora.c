#include "export/lora.h"

#include <stdio.h>
#include <string.h>

#include "base/array.h"
#include "base/num.h"
#include "export/cover.h"
#include "weights/json.h"
#include "weights/renaming.h"

#define CONFIG "adapter_config.json"
#define WEIGHTS "adapter_model.safetensors"

static int check_config(const struct gw_checkpoint *c, struct gw_diag *why)
{
	const struct gw_other_file *f = gw_checkpoint_find_other(c, CONFIG);
	size_t line = 1, line_start = 0;
	struct gw_json j;

	if (!f)
		return gw_diag_set(why, GW_EMALFORMED, "%s/" CONFIG " is missing", gw_checkpoint_path(c));
	gw_json_init(&j, f->p, f->bytes);
	if (gw_json_peek(&j) >= 0xEF) /* Python refuses it too, so no engine would load the adapter. */
		(void)gw_json_fail(&j, GW_EMALFORMED, "a byte order mark; save the file as UTF-8 without one");
	if (gw_json_peek(&j) != '{')
		(void)gw_json_fail(&j, GW_EMALFORMED, "an object is expected");
	gw_json_skip(&j);
	if (gw_json_peek(&j) >= 0)
		(void)gw_json_fail(&j, GW_EMALFORMED, "more text follows the object");
	if (!j.err)
		return 0;
	for (size_t i = 0; i < j.at; i++) {
		line += j.p[i] == '\n';
		line_start = j.p[i] == '\n' ? i + 1 : line_start;
	}
	return gw_diag_set(why, GW_EMALFORMED, "%s/" CONFIG " is not valid JSON at line %zu, column %zu: %s",
			   gw_checkpoint_path(c), line, j.at - line_start + 1, j.what);
}

/* mark: ends in the letter of one factor; other: that of its partner. */
static int check_factor(const struct gw_checkpoint *c, const struct gw_tensor *t, const char *mark, char other,
			struct gw_diag *why)
{
	char name[GW_SAFETENSORS_NAME_MAX + 1], *at;

	(void)snprintf(name, sizeof name, "%s", t->name);
	at = strstr(name, mark);
	if (!at)
		return 0;
	at[strlen(mark) - 1] = other;
	return gw_checkpoint_find(c, name)
		       ? 0
		       : gw_diag_set(why, GW_EMALFORMED, "%s: tensor %.200s is missing", gw_checkpoint_path(c), name);
}

int gw_lora_check(const struct gw_checkpoint *c, struct gw_diag *why)
{
	static const char *const marks[] = {".lora_A", ".lora_B", ".lora_embedding_A", ".lora_embedding_B"};
	int err;

	if (gw_checkpoint_shards(c) != 1 || strcmp(gw_checkpoint_shard(c, 0)->name, WEIGHTS) ||
	    !gw_checkpoint_tensors(c))
		return gw_diag_set(why, GW_EMALFORMED, "%s is not a LoRA adapter: an adapter's tensors must be in " WEIGHTS
				   " and in no other file",
				   gw_checkpoint_path(c));
	err = check_config(c, why);
	for (uint32_t i = 0; i < gw_checkpoint_tensors(c); i++)
		for (size_t k = 0; !err && k < sizeof marks / sizeof *marks; k++)
			err = check_factor(c, gw_checkpoint_tensor(c, i), marks[k], "BA"[k % 2], why);
	return err ? err : gw_cover_placeholders(c, why);
}

/* --- whether it fits the base --- */

struct fit {
	const struct gw_checkpoint *adapter, *base;
	int is_multimodal;
	struct gw_diag *why;
};

/* Returns the base's first tensor whose name begins with that text. Formats differ in what they call a module's tensors. */
static const struct gw_tensor *find_prefix(void *ctx, const char *prefix)
{
	const struct gw_checkpoint *base = ((const struct fit *)ctx)->base;
	const uint32_t at = GW_PARTITION_POINT(i, gw_checkpoint_tensors(base),
					       strcmp(gw_checkpoint_tensor(base, i)->name, prefix) < 0);
	const struct gw_tensor *t = gw_checkpoint_tensor(base, at);

	return t && !strncmp(t->name, prefix, strlen(prefix)) ? t : NULL;
}

/* Engines follow transformers' other names for a module, but only a multimodal model has a language model inside it. */
static int find_module(struct fit *f, const char *module, char found[GW_FORMAT_NAME_MAX])
{
	const struct gw_renaming renaming = {.find = find_prefix, .ctx = f};

	return gw_rename_find(&renaming, module, 0, found) &&
	       (f->is_multimodal || !strstr(module, "language_model.") == !strstr(found, "language_model."));
}

/* Checkpoints, trainers and engines stack and fuse these in different ways, so only the parent must exist. Returns the
 * length of the parent's name, or 0 for any other module. */
static size_t fused_parent_bytes(const char *module)
{
	static const char *const fused[] = {".experts.", ".qkv_proj.", ".gate_up_proj.", ".in_proj_"};

	for (size_t i = 0; i < sizeof fused / sizeof *fused; i++)
		if (strstr(module, fused[i]))
			return (size_t)(strstr(module, fused[i]) - module) + 1;
	return 0;
}

/* The base's counterpart of a module is likely to end in the same way. */
static const char *most_similar_name(const struct gw_checkpoint *base, const char *module)
{
	const char *best = "no tensors";
	size_t longest = 0;

	for (uint32_t i = 0; i < gw_checkpoint_tensors(base); i++) {
		const char *name = gw_checkpoint_tensor(base, i)->name, *dot = strrchr(name, '.');
		size_t n = 0, own = strlen(module), other = dot ? (size_t)(dot - name) + 1 : 0;

		while (n < own && n < other && module[own - n - 1] == name[other - n - 1])
			n++;
		if (!i || n > longest) {
			best = name;
			longest = n;
		}
	}
	return best;
}

/* `module` has the base's spelling. Packed values do not show the shape of their matrix. */
static int check_product(const struct fit *f, const char *module, uint64_t rows, uint64_t columns)
{
	char name[GW_FORMAT_NAME_MAX + sizeof "weight"];
	const struct gw_tensor *t;

	(void)snprintf(name, sizeof name, "%sweight", module);
	t = gw_checkpoint_find(f->base, name);
	if (!t || t->rank != 2 || !gw_dtype_is_float(t->dtype))
		return 0;
	if (t->shape[1] == 1) /* bitsandbytes packs a matrix into one column, which may have a float dtype. */
		return 0;
	if (t->shape[0] == rows && t->shape[1] == columns)
		return 0;
	if (t->shape[1] == rows && t->shape[0] == columns) /* as in GPT-2, and in the factors of an embedding */
		return 0;
	return gw_diag_set(f->why, GW_EBASE,
			   "it was made for another model: it adapts %.150s as %llu x %llu, but the base has %llu x %llu",
			   name, (unsigned long long)rows, (unsigned long long)columns, (unsigned long long)t->shape[0],
			   (unsigned long long)t->shape[1]);
}

/* `mark` is where the name of the module ends in that of its first factor. */
static int check_module(struct fit *f, const struct gw_tensor *a, const char *mark)
{
	static const char prefix[] = "base_model.model.";
	const char *start = strstr(a->name, prefix);
	char module[GW_FORMAT_NAME_MAX], sought[GW_FORMAT_NAME_MAX], found[GW_FORMAT_NAME_MAX];
	const struct gw_tensor *b;
	size_t parent_bytes;

	start = start && start < mark ? start + strlen(prefix) : a->name;
	(void)snprintf(module, sizeof module, "%.*s", (int)(mark + 1 - start), start);
	if (strstr(module, "lm_head.") || strstr(module, "unembed_tokens.")) /* A tied head is not in the checkpoint. */
		return 0;
	parent_bytes = fused_parent_bytes(module);
	(void)snprintf(sought, sizeof sought, "%.*s", (int)(parent_bytes ? parent_bytes : strlen(module)), module);
	if (!find_module(f, sought, found))
		return gw_diag_set(f->why, GW_EBASE,
				   "it was made for another model or model class: it adapts %.*s, but the base has names "
				   "such as %.120s; train it on the class that the base was saved from",
				   (int)gw_min_u64(strlen(module) - 1, 120), module, most_similar_name(f->base, module));
	(void)snprintf(sought, sizeof sought, "%s", a->name);
	*strchr(sought + (mark - a->name), 'A') = 'B';
	b = gw_checkpoint_find(f->adapter, sought);
	if (!b || a->rank != 2 || b->rank != 2)
		return 0;
	return check_product(f, parent_bytes ? module : found, b->shape[0], a->shape[1]);
}

int gw_lora_check_fit(const struct gw_checkpoint *c, const struct gw_checkpoint *base, const struct gw_model_config *config,
		      struct gw_diag *why)
{
	struct fit f = {c, base, config->vision || config->audio, why};
	int err = 0;

	for (uint32_t i = 0; !err && i < gw_checkpoint_tensors(c); i++) {
		const struct gw_tensor *t = gw_checkpoint_tensor(c, i);
		const char *mark = strstr(t->name, ".lora_A");

		if (mark || (mark = strstr(t->name, ".lora_embedding_A")))
			err = check_module(&f, t, mark);
	}
	return err;
}
