#include "export/lora.h"

#include <stdio.h>
#include <string.h>

#include "export/cover.h"
#include "weights/json.h"

#define CONFIG "adapter_config.json"
#define WEIGHTS "adapter_model.safetensors"

static int is_object(const struct gw_other_file *f)
{
	struct gw_json j;

	gw_json_init(&j, f->p, f->bytes);
	if (gw_json_peek(&j) != '{')
		return 0;
	gw_json_skip(&j);
	return gw_json_peek(&j) < 0 && !j.err;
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
	const struct gw_other_file *config = gw_checkpoint_find_other(c, CONFIG);
	int err = 0;

	if (gw_checkpoint_shards(c) != 1 || strcmp(gw_checkpoint_shard(c, 0)->name, WEIGHTS) ||
	    !gw_checkpoint_tensors(c))
		return gw_diag_set(why, GW_EMALFORMED, "%s is not a LoRA adapter: an adapter's tensors must be in " WEIGHTS
				   " and in no other file",
				   gw_checkpoint_path(c));
	if (!config || !is_object(config))
		return gw_diag_set(why, GW_EMALFORMED, "%s/" CONFIG " is missing or incomplete", gw_checkpoint_path(c));
	for (uint32_t i = 0; i < gw_checkpoint_tensors(c); i++)
		for (size_t k = 0; !err && k < sizeof marks / sizeof *marks; k++)
			err = check_factor(c, gw_checkpoint_tensor(c, i), marks[k], "BA"[k % 2], why);
	return err ? err : gw_cover_placeholders(c, why);
}

static int check_product(const struct gw_checkpoint *c, const struct gw_tensor *a, gw_lora_find_matrix *find,
			 const void *ctx, struct gw_diag *why)
{
	static const char prefix[] = "base_model.model.";
	const char *mark = strstr(a->name, ".lora_A");
	char name[GW_SAFETENSORS_NAME_MAX + 1];
	const struct gw_tensor *b;
	const char *matrix = name;
	uint64_t shape[2];

	if (!mark || a->rank != 2)
		return 0;
	(void)snprintf(name, sizeof name, "%.*s.lora_B%s", (int)(mark - a->name), a->name, mark + strlen(".lora_A"));
	b = gw_checkpoint_find(c, name);
	(void)snprintf(name, sizeof name, "%.*s.weight", (int)(mark - a->name), a->name);
	if (!strncmp(name, prefix, strlen(prefix)))
		matrix += strlen(prefix);
	if (!b || b->rank != 2 || !find(ctx, matrix, shape))
		return 0;
	if (strstr(matrix, "lm_head")) /* An adapter may add tokens to the vocabulary. */
		return 0;
	if (shape[0] == b->shape[0] && shape[1] == a->shape[1])
		return 0;
	if (shape[1] == b->shape[0] && shape[0] == a->shape[1]) /* GPT-2 stores its matrices transposed. */
		return 0;
	return gw_diag_set(why, GW_EBASE,
			   "it was made for another model: it adapts %.150s as %llu x %llu, but the base has %llu x %llu",
			   matrix, (unsigned long long)b->shape[0], (unsigned long long)a->shape[1],
			   (unsigned long long)shape[0], (unsigned long long)shape[1]);
}

int gw_lora_check_shapes(const struct gw_checkpoint *c, gw_lora_find_matrix *find, const void *ctx, struct gw_diag *why)
{
	int err = 0;

	for (uint32_t i = 0; !err && i < gw_checkpoint_tensors(c); i++)
		err = check_product(c, gw_checkpoint_tensor(c, i), find, ctx, why);
	return err;
}
