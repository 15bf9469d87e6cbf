#include "gate/adapter_misreading.h"

#include <stdio.h>
#include <string.h>
#include <strings.h>

#include "gate/pick.h"
#include "weights/json.h"
#include "weights/safetensors.h"

/* PEFT writes every setting, and those that are not in use as null, false, "none" or an empty collection. */
static int is_in_use(struct gw_bytes value)
{
	char text[8];
	struct gw_json j;
	int first;

	gw_json_init(&j, value.p, value.n);
	first = gw_json_peek(&j);
	if (first == '{' || first == '[') {
		gw_json_open(&j, (char)first);
		return gw_json_more(&j, first == '{' ? '}' : ']');
	}
	return value.n && gw_pick_boolean(value) != 0 &&
	       !(gw_pick_text(value, text, sizeof text) && !strcmp(text, "none"));
}

/* With other named initialisations, such as PiSSA, PEFT also changes the base's weights when it loads the adapter. */
static int changes_base(struct gw_bytes initialisation)
{
	static const char *const harmless[] = {"gaussian", "eva", "orthogonal", "mica", "lora_ga"};
	char name[64];

	if (!gw_pick_text(initialisation, name, sizeof name))
		return 0;
	for (size_t i = 0; i < sizeof harmless / sizeof harmless[0]; i++)
		if (!strcasecmp(name, harmless[i]))
			return 0;
	return 1;
}

/* SGLang 1.0 reads r, lora_alpha, target_modules and use_dora (srt/lora/lora_config.py). */
static const char *find_unread_setting(struct gw_bytes config)
{
	static const char *const settings[] = {"use_rslora",
					       "rank_pattern",
					       "alpha_pattern",
					       "modules_to_save",
					       "bias",
					       "lora_bias",
					       "layer_replication",
					       "use_bdlora",
					       "use_qalora",
					       "alora_invocation_tokens",
					       "trainable_token_indices",
					       "target_parameters",
					       "arrow_config",
					       "kasa_config"};

	for (size_t i = 0; i < sizeof settings / sizeof settings[0]; i++)
		if (is_in_use(gw_pick(config, settings[i])))
			return settings[i];
	return changes_base(gw_pick(config, "init_lora_weights")) ? "init_lora_weights" : NULL;
}

/* SGLang assigns a tensor to a layer of the language model by the number in its name alone (srt/lora/lora.py). */
static const char *describe_unread_tensor(const char *name)
{
	if (strstr(name, "vision") || strstr(name, "visual") || strstr(name, "audio"))
		return "the tensors of vision and audio towers";
	if (strstr(name, "embed_tokens") || strstr(name, "lm_head")) {
		if (strstr(name, ".base_layer.")) /* PEFT saves the frozen matrix along with its factors. */
			return NULL;
	} else if (!strstr(name, "layers.")) {
		return "tensors outside the numbered layers";
	}
	return strstr(name, ".lora_") ? NULL : "tensors that are not LoRA factors";
}

static const char *find_unread(const struct gw_checkpoint *c)
{
	const struct gw_other_file *config = gw_checkpoint_find_other(c, "adapter_config.json");
	const char *unread = config ? find_unread_setting((struct gw_bytes){config->p, config->bytes}) : NULL;

	for (uint32_t i = 0; !unread && i < gw_checkpoint_tensors(c); i++)
		unread = describe_unread_tensor(gw_checkpoint_tensor(c, i)->name);
	return unread;
}

/* vLLM 0.36 checks only the last part of a module's name, and leaves out a module that the model does not have. */
static const char *find_wrapper(const struct gw_checkpoint *c)
{
	static const char *const wrappers[] = {"_orig_mod.", "_fsdp_wrapped_module.", "_checkpoint_wrapped_module."};

	for (uint32_t i = 0; i < gw_checkpoint_tensors(c); i++) {
		const char *name = gw_checkpoint_tensor(c, i)->name;

		for (size_t k = 0; k < sizeof wrappers / sizeof wrappers[0]; k++)
			if (strstr(name, wrappers[k]))
				return wrappers[k];
		/* DistributedDataParallel adds this, and a model's own modules may have names that end in it. */
		if (!strncmp(name, "module.", strlen("module.")) || strstr(name, "base_model.model.module."))
			return "module.";
	}
	return NULL;
}

/* vLLM reads `experts.base_layer` as gate_up_proj and `experts` as down_proj, and refuses the latter alone. It halves
 * the former's outputs even if the experts have no gate, as in Nemotron-H, and then drops the second half. */
static void find_stacked_experts(const struct gw_checkpoint *c, struct gw_adapter_misreading *m)
{
	static const char first[] = ".experts.base_layer.lora_B";

	for (uint32_t i = 0; i < gw_checkpoint_tensors(c); i++) {
		const struct gw_tensor *up = gw_checkpoint_tensor(c, i), *down;
		const char *mark = strstr(up->name, first);
		char name[GW_SAFETENSORS_NAME_MAX + 1];

		if (!mark)
			continue;
		m->has_stacked_experts = true;
		(void)snprintf(name, sizeof name, "%.*s.experts.lora_A%s", (int)(mark - up->name), up->name,
			       mark + strlen(first));
		down = gw_checkpoint_find(c, name);
		if (down && down->rank == 2 && up->rank == 2 && up->shape[0] != 2 * down->shape[1])
			m->has_ungated_experts = true;
	}
}

struct gw_adapter_misreading gw_adapter_find_misreading(const struct gw_checkpoint *c)
{
	struct gw_adapter_misreading m = {.unread_setting = find_unread(c), .wrapper = find_wrapper(c)};

	find_stacked_experts(c, &m);
	return m;
}

int gw_adapter_is_misread(const struct gw_adapter_misreading *m, enum gw_engine_kind kind)
{
	return kind == GW_KIND_SGLANG ? m->unread_setting != NULL : m->wrapper || m->has_ungated_experts;
}

struct gw_adapter_refusal gw_adapter_refuse_misread(const struct gw_adapter_misreading *m, enum gw_engine_kind kind)
{
	const char *fault = "vLLM expects a gate projection in", *subject = "stacked experts";
	const char *cure = "publish merged weights instead";
	struct gw_adapter_refusal r = {.is_final = 1};

	if (kind == GW_KIND_SGLANG) {
		fault = "SGLang does not read";
		subject = m->unread_setting;
	} else if (m->wrapper) {
		fault = "vLLM ignores tensors whose names contain";
		subject = m->wrapper;
		cure = "save the adapter from the unwrapped model";
	}
	(void)snprintf(r.reason, sizeof r.reason, "%s %s, and would serve other weights", fault, subject);
	(void)snprintf(r.cure, sizeof r.cure, "%s", cure);
	return r;
}
