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
