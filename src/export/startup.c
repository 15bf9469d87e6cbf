#include "export/startup.h"

#include <stdlib.h>
#include <string.h>

#include "base/array.h"
#include "base/num.h"
#include "export/startup_inside.h"
#include "export/startup_roles.h"
#include "weights/format.h"

static int compare_settings(const void *a, const void *b)
{
	return memcmp(a, b, sizeof(struct gw_startup_setting));
}

void gw_startup_remove(struct gw_startup *s, const char *file)
{
	size_t kept = 0;
	uint8_t id[8];

	gw_startup_hash_name(id, file);
	for (size_t i = 0; i < s->count; i++)
		if (memcmp(s->settings[i].file_id, id, sizeof id) != 0)
			s->settings[kept++] = s->settings[i];
	s->count = kept;
}

int gw_startup_put(struct gw_startup *s, const char *file, const void *p, size_t n)
{
	int err;

	gw_startup_remove(s, file);
	err = gw_startup_read_file(s, file, n ? p : "", n);
	if (s->count)
		qsort(s->settings, s->count, sizeof *s->settings, compare_settings);
	return err;
}

int gw_startup_of(struct gw_startup *out, const struct gw_checkpoint *c)
{
	int err = 0;

	*out = (struct gw_startup){0};
	for (uint32_t i = 0; !err && i < gw_checkpoint_others(c); i++) {
		const struct gw_other_file *f = gw_checkpoint_other(c, i);

		err = gw_startup_put(out, f->name, f->p, f->bytes);
	}
	return err;
}

int gw_startup_copy(struct gw_startup *out, const struct gw_startup *from)
{
	*out = (struct gw_startup){calloc(from->count + 1, sizeof *out->settings), 0};
	if (!out->settings)
		return GW_ENOMEM;
	for (; out->count < from->count; out->count++)
		out->settings[out->count] = from->settings[out->count];
	return 0;
}

void gw_startup_free(struct gw_startup *s)
{
	free(s->settings);
	*s = (struct gw_startup){0};
}

/* --- Comparing --- */

/* Returns the index of the first setting with that name, or of the next one. */
static size_t find(const struct gw_startup *s, const uint8_t name[8])
{
	return GW_PARTITION_POINT(i, s->count, memcmp(s->settings[i].name, name, 8) < 0);
}

static int is_named(const struct gw_startup *s, size_t i, const uint8_t name[8])
{
	return i < s->count && !memcmp(s->settings[i].name, name, 8);
}

static int has(const struct gw_startup *s, const char *setting)
{
	uint8_t name[8];

	gw_startup_hash_name(name, setting);
	return is_named(s, find(s, name), name);
}

int gw_startup_has_chat_template(const struct gw_startup *s)
{
	return has(s, "tokens/chat_template/");
}

static int has_model_code(const struct gw_startup *s)
{
	return has(s, "config.json/auto_map/") || has(s, "tokens/auto_map/") ||
	       has(s, "preprocessor_config.json/auto_map/");
}

/* Whether a checkpoint without this setting means something else. */
static int is_required(const struct gw_startup *s, const struct gw_startup_setting *it)
{
	if (it->scope == GW_STARTUP_VOCABULARY)
		return !has(s, "tokenizer.json") || has(s, "tokens/auto_map/");
	return it->scope == GW_STARTUP_IF_MODEL_CODE ? has_model_code(s) : it->scope == GW_STARTUP_ALWAYS;
}

/* A setting is compared with the one in the same place. If it has moved, all of its new places must agree with it. */
static int differs(const struct gw_startup *own, const struct gw_startup_setting *it, const struct gw_startup *other)
{
	int is_elsewhere = 0, differs_elsewhere = 0, is_in_place = 0;

	if (it->scope == GW_STARTUP_IF_MODEL_CODE && !has_model_code(own))
		return 0;
	for (size_t i = find(other, it->name); is_named(other, i, it->name); i++) {
		const int is_equal = !memcmp(other->settings[i].value, it->value, sizeof it->value);

		if (!memcmp(other->settings[i].place, it->place, sizeof it->place)) {
			if (is_equal)
				return 0;
			is_in_place = 1;
		}
		is_elsewhere = 1;
		differs_elsewhere |= !is_equal;
	}
	return is_in_place || (is_elsewhere ? differs_elsewhere : is_required(own, it));
}

static int comes_before(const struct gw_startup_setting *a, const struct gw_startup_setting *b)
{
	int order = !strcmp(b->file, "config.json") - !strcmp(a->file, "config.json");

	if (!order)
		order = strcmp(a->file, b->file);
	return (order ? order : strcmp(a->key, b->key)) < 0;
}

const struct gw_startup_setting *gw_startup_difference(const struct gw_startup *a, const struct gw_startup *b)
{
	const struct gw_startup *sides[] = {a, b};
	const struct gw_startup_setting *first = NULL;

	for (int side = 0; side < 2; side++)
		for (size_t i = 0; i < sides[side]->count; i++) {
			const struct gw_startup_setting *it = &sides[side]->settings[i];

			if (differs(sides[side], it, sides[!side]) && (!first || comes_before(it, first)))
				first = it;
		}
	return first;
}

/* These say how the trainer has loaded or trained the model, or follow from the shapes of its tensors. */
static const char trainers_settings[] =
	"dtype,_class,_implementation,architectures,auto_map,_config.model_type,quantization_config,label,problem_type,"
	"return_dict,use_*_kernels,chunk_size_feed_forward,pretraining_tp,initializer_range,dropout,pdrop,layerdrop,"
	"drop_path,jitter,loss,seq_aux,ep_size,pad_token_id,bos_token_id,eos_token_id,num_nextn_predict_layers,mtp_,"
	"max_position_embeddings,text_config.topk_method,head_dim";

static int has_key(const struct gw_startup *s, const char *patterns)
{
	for (size_t i = 0; i < s->count; i++)
		if (!strcmp(s->settings[i].file, "config.json") && gw_format_matches(s->settings[i].key, patterns))
			return 1;
	return 0;
}

/* A trainer may load only the language model of several parts, and a model's own code saves its own type. */
static int may_change_type(const struct gw_startup *s)
{
	return has_key(s, "_config.,auto_map");
}

static const char *contradicted_name(const struct gw_startup_setting *it, int has_free_type)
{
	if (strcmp(it->file, "config.json") != 0) /* The trainer's library rewrites the tokenizer's other settings. */
		return strstr(it->file, "chat_template") || strstr(it->key, "chat_template") ? "chat template" : NULL;
	if (has_free_type && !strcmp(it->key, "model_type"))
		return NULL;
	if (strstr(it->key, "original_max_")) /* It scales RoPE, unlike the plain max_position_embeddings. */
		return it->key;
	return it->key[0] && !gw_format_matches(it->key, trainers_settings) ? it->key : NULL;
}

/* A save adds defaults and lacks the quantisation, so only the settings that both have count. The exception is the
 * scaling of RoPE, which is on if it has a factor. Where each type of layer has its own, that cannot be seen. */
const char *gw_startup_contradiction(const struct gw_startup *saved, const struct gw_startup *served)
{
	static const char factor[] = "rope_*.fac,rope_*.long", by_layer[] = "rope_*_attention"; /* Long keys are cut. */
	const int has_free_type = may_change_type(saved) || may_change_type(served);
	const char *name;

	for (size_t k = 0; k < saved->count; k++) {
		const struct gw_startup_setting *it = &saved->settings[k];

		for (size_t i = find(served, it->name); is_named(served, i, it->name); i++)
			if (memcmp(served->settings[i].value, it->value, sizeof it->value) != 0 &&
			    (name = contradicted_name(it, has_free_type)))
				return name;
	}
	if (!has_key(saved, "?") || !has_key(served, "?") || has_key(saved, by_layer) || has_key(served, by_layer))
		return NULL;
	return has_key(saved, factor) != has_key(served, factor) ? "rope_scaling" : NULL;
}

static int repeats_a_value(const struct gw_startup *s, size_t at)
{
	const struct gw_startup_setting *it = &s->settings[at];

	for (size_t i = find(s, it->name); i < at; i++)
		if (!memcmp(s->settings[i].value, it->value, sizeof it->value))
			return 1;
	return 0;
}

void gw_startup_digest(const struct gw_startup *s, uint8_t out[GW_STARTUP_DIGEST_BYTES])
{
	XXH128_hash_t sum = {0};

	for (size_t i = 0; i < s->count; i++) {
		const struct gw_startup_setting *it = &s->settings[i];

		if (is_required(s, it) && !repeats_a_value(s, i))
			gw_json_digest_add(&sum, gw_json_digest_text(it->name, sizeof it->name),
					   gw_json_digest_text(it->value, sizeof it->value));
	}
	gw_put_le64(out, sum.low64);
	gw_put_le64(out + 8, sum.high64);
}
