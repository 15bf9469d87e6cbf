#include "export/model_config.h"

#include <stdlib.h>
#include <string.h>

#include "export/startup_inside.h"
#include "weights/format.h"
#include "weights/json.h"

enum setting { TIED, LAYERS, PREDICTION_LAYERS, EXPERTS, SETTINGS };

static const struct {
	const char *key;
	enum setting setting;
} keys[] = {
	{"tie_word_embeddings", TIED},
	{"num_hidden_layers", LAYERS},
	{"num_nextn_predict_layers", PREDICTION_LAYERS},
	{"mtp_num_hidden_layers", PREDICTION_LAYERS},
	{"num_mtp_layers", PREDICTION_LAYERS},
	{"num_experts", EXPERTS},
	{"num_local_experts", EXPERTS},
	{"n_routed_experts", EXPERTS},
	{"moe_num_experts", EXPERTS},
};

/* The settings of one JSON object. */
struct level {
	int present[SETTINGS];
	uint64_t value[SETTINGS];
};

/* Reads a count or a truth value. As in Python, true is 1 and false is 0. */
static void read_setting(struct gw_json *j, struct level *l, enum setting s)
{
	int first = gw_json_peek(j);
	struct gw_json number = *j;

	l->value[s] = gw_json_u64(&number);
	l->present[s] = !number.err || first == 't' || first == 'f';
	if (number.err)
		l->value[s] = first == 't';
	gw_json_skip(j);
}

static void read_member(struct gw_json *j, const char *key, struct level *l)
{
	for (size_t i = 0; i < sizeof keys / sizeof *keys; i++)
		if (!strcmp(key, keys[i].key)) {
			read_setting(j, l, keys[i].setting);
			return;
		}
	gw_json_skip(j);
}

enum { KEY_BYTES = 32 };

static struct level read_text_config(struct gw_json *j)
{
	struct level text = {0};
	char key[KEY_BYTES];

	gw_json_open(j, '{');
	while (gw_json_more(j, '}')) {
		gw_json_short_key(j, key, KEY_BYTES);
		read_member(j, key, &text);
	}
	return text;
}

static int is_one_of(const char *word, const char *const *words)
{
	while (*words && strcmp(word, *words))
		words++;
	return *words != NULL;
}

static void read_model_type(struct gw_json *j, struct gw_model_config *c)
{
	static const char *const sparse_moe[] = {"mixtral", "phimoe", "minimax", "minimax_m2", NULL};
	char type[KEY_BYTES];
	size_t n = gw_json_string(j, type, sizeof type - 1);

	type[n < sizeof type && !j->control ? n : 0] = 0;
	c->sparse_moe = is_one_of(type, sparse_moe);
	c->numbered_experts = c->sparse_moe || !strcmp(type, "lfm2_moe");
}

struct gw_model_config gw_model_config_read(const void *text, size_t n)
{
	struct gw_model_config c = {0};
	struct level top = {0}, inner = {0};
	char key[KEY_BYTES];
	struct gw_json j;

	gw_json_init(&j, text, n);
	j.python = 1;
	gw_json_open(&j, '{');
	while (gw_json_more(&j, '}')) {
		gw_json_short_key(&j, key, KEY_BYTES);
		c.vision |= !strcmp(key, "vision_config") && gw_json_peek(&j) == '{';
		c.audio |= !strcmp(key, "audio_config") && gw_json_peek(&j) == '{';
		if (!strcmp(key, "text_config") && gw_json_peek(&j) == '{')
			inner = read_text_config(&j);
		else if (!strcmp(key, "model_type") && gw_json_peek(&j) == '"')
			read_model_type(&j, &c);
		else
			read_member(&j, key, &top);
	}
	if (j.err)
		return (struct gw_model_config){0};
	for (int s = 0; s < SETTINGS; s++)
		if (!top.present[s]) {
			top.present[s] = inner.present[s];
			top.value[s] = inner.value[s];
		}
	c.untied = top.present[TIED] && !top.value[TIED];
	c.layers = top.value[LAYERS];
	c.experts = top.value[EXPERTS];
	c.prediction_layers = top.value[PREDICTION_LAYERS];
	return c;
}

int gw_model_config_is_json(const void *text, size_t n)
{
	struct gw_json j;
	int first;

	gw_json_init(&j, text, n);
	j.python = 1;
	first = gw_json_peek(&j);
	gw_json_skip(&j);
	return first == '{' && gw_json_peek(&j) < 0 && !j.err;
}

struct gw_model_config gw_model_config_of(const struct gw_checkpoint *c)
{
	const struct gw_other_file *f = gw_checkpoint_find_other(c, "config.json");

	return f ? gw_model_config_read(f->p, f->bytes) : (struct gw_model_config){0};
}

/* Returns what follows `prefix` in `name`, or NULL if the name does not begin with it. */
static const char *after(const char *name, const char *prefix)
{
	return strncmp(name, prefix, strlen(prefix)) ? NULL : name + strlen(prefix);
}

/* DeepSeek and GLM number these layers after the ordinary ones. Qwen3-Next and MiMo give them a module of their own,
 * and Qwen3-Next does not count them in its configuration. */
static int is_mtp(const struct gw_model_config *c, const char *tensor)
{
	const char *number = after(tensor, "model.layers.");
	unsigned long long layer;
	char *end;

	if (after(tensor, "mtp.") || after(tensor, "model.mtp.") || after(tensor, "model.mtp_layers."))
		return 1;
	if (!number)
		number = after(tensor, "model.language_model.layers.");
	if (!number || !c->layers || *number < '0' || *number > '9')
		return 0;
	layer = strtoull(number, &end, 10);
	return *end == '.' && layer >= c->layers && layer - c->layers < c->prediction_layers;
}

/* Whether the tensor lies in one of these modules, at the top of the model or directly below "model". */
static int is_below(const char *tensor, const char *const *modules)
{
	const char *inner = after(tensor, "model.");

	while (*modules && !after(inner ? inner : tensor, *modules))
		modules++;
	return *modules != NULL;
}

/* Older checkpoints, such as those of GPT-2 and Llama 2, store constants that transformers now computes instead. */
static int is_constant_buffer(const char *tensor)
{
	static const char *const endings[] = {".attn.bias",	      ".attn.masked_bias",
					      ".attention.bias",      ".attention.masked_bias",
					      ".rotary_emb.inv_freq", NULL};
	const char *last = strrchr(tensor, '.'), *dot = last ? memrchr(tensor, '.', (size_t)(last - tensor)) : NULL;

	return dot && is_one_of(dot, endings);
}

/* A quantised checkpoint may have scales for activations and the KV cache, which do not follow from master weights. */
static int is_calibrated_scale(const char *tensor)
{
	static const char *const endings[] = {".input_scale", ".input_global_scale", ".k_scale", ".v_scale", NULL};
	const char *last = strrchr(tensor, '.');

	return last && is_one_of(last, endings);
}

enum gw_model_part gw_model_config_part(const struct gw_model_config *c, const char *tensor)
{
	static const char *const vision[] = {"visual.", "vision_tower.", "vision_model.", "vision_encoder.", NULL};
	static const char *const projector[] = {"multi_modal_projector.", "mm_projector.", "embed_vision.", "mlp1.",
						NULL};
	static const char *const audio[] = {"audio_tower.", "embed_audio.", NULL};

	if (gw_format_is_draft(tensor))
		return GW_PART_DRAFT;
	if (is_mtp(c, tensor))
		return GW_PART_MTP;
	if (c->vision && is_below(tensor, vision))
		return GW_PART_VISION;
	if (c->vision && is_below(tensor, projector))
		return GW_PART_PROJECTOR;
	if (c->audio && is_below(tensor, audio))
		return GW_PART_AUDIO;
	if (is_calibrated_scale(tensor))
		return GW_PART_CALIBRATION;
	return is_constant_buffer(tensor) ? GW_PART_BUFFERS : GW_PART_MAIN;
}
