#include "export/startup.h"

#include <stdlib.h>
#include <string.h>

#include "base/num.h"
#include "export/startup_inside.h"
#include "export/startup_roles.h"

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
	size_t low = 0, high = s->count;

	while (low < high) {
		const size_t middle = low + (high - low) / 2;

		if (memcmp(s->settings[middle].name, name, 8) < 0)
			low = middle + 1;
		else
			high = middle;
	}
	return low;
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
