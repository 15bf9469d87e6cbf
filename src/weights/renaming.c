#include "weights/renaming.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/num.h"
#include "weights/format.h"

#define COUNT(array) (sizeof(array) / sizeof *(array))

static const char experts[] = ".experts.";

/* Each stacked tensor has the shape [experts, parts * rows, columns]. Checkpoints spell the parts in two ways. */
static const struct stacking {
	const char *name;
	unsigned parts;
	const char *apart[2][2];
} stackings[] = {
	{"gate_up_proj", 2, {{"gate_proj.weight", "up_proj.weight"}, {"w1.weight", "w3.weight"}}},
	{"down_proj", 1, {{"down_proj.weight"}, {"w2.weight"}}},
	{"up_proj", 1, {{"up_proj.weight"}, {"w1.weight"}}},
};

/* Pairs of texts that stand for each other in the name of a tensor. The first pair changes nothing. */
static const char *const synonyms[][2] = {
	{"", ""},
	{".mlp.", ".block_sparse_moe."},
	{".mlp.router.", ".block_sparse_moe.gate."},
	{".experts.gate_up_proj", ".input_linear.weight"},
	{".experts.down_proj", ".output_linear.weight"},
	{".router.weight", ".router.layer.weight"},
	{".mlp.gate.moe_statics.", ".mlp.moe_statics."},
	{"lm_head.weight", "embed_out.weight"},
};

/* How a name begins in a loaded model, and how it may begin in the released checkpoint. The first two are for trainers
 * that load only the language model of a multimodal checkpoint. */
static const char *const prefixes[][2] = {
	{"model.", "model.language_model."},
	{"model.", "language_model.model."},
	{"model.", "backbone."},
	{"lm_head.", "language_model.lm_head."},
	{"model.language_model.", "language_model.model."},
	{"model.language_model.", "model."},
	{"model.visual.", "visual."},
	{"model.vision_tower.", "vision_tower."},
	{"model.vision_tower.", "vision_tower.vision_model."},
	{"vision_tower.", "vision_tower.vision_model."},
	{"model.multi_modal_projector.", "multi_modal_projector."},
	{"transformer.", ""},
};

static int replace(char out[GW_FORMAT_NAME_MAX], const char *name, const char *from, const char *to)
{
	const char *at = strstr(name, from);

	return at && snprintf(out, GW_FORMAT_NAME_MAX, "%.*s%s%s", (int)(at - name), name, to, at + strlen(from)) <=
			     GW_SAFETENSORS_NAME_MAX;
}

/* Some formats store a weight's values under another name. The values of a matrix have its rows. */
static const struct gw_tensor *find_values(const struct gw_renaming *r, const char *weight)
{
	const struct gw_tensor *t = r->find(r->ctx, weight);
	char name[GW_FORMAT_NAME_MAX];

	if (t)
		return t;
	(void)snprintf(name, sizeof name, "%s%s", weight, gw_format_module(weight) ? "_packed" : "_blocks");
	return r->find(r->ctx, name);
}

static const struct gw_tensor *find_synonym(const struct gw_renaming *r, const char *name, char out[GW_FORMAT_NAME_MAX])
{
	const struct gw_tensor *t = NULL;

	for (size_t i = 1; !t && i < 2 * COUNT(synonyms); i++)
		if (replace(out, name, synonyms[i / 2][i % 2], synonyms[i / 2][1 - i % 2]))
			t = find_values(r, out);
	return t;
}

/* Removes one of the modules in which DDP, FSDP, torch.compile and activation checkpointing wrap others. */
static int unwrap(char out[GW_FORMAT_NAME_MAX], const char *name)
{
	return replace(out, name, "_orig_mod.", "") || replace(out, name, "_checkpoint_wrapped_module.", "") ||
	       replace(out, name, "_fsdp_wrapped_module.", "") ||
	       (!strncmp(name, "module.", 7) && replace(out, name, "module.", ""));
}

/* Finds a tensor under any of its names, and writes that name to `out`. */
static const struct gw_tensor *find_named(const struct gw_renaming *r, const char *name, char out[GW_FORMAT_NAME_MAX])
{
	const struct gw_tensor *t = find_synonym(r, name, out);
	char moved[GW_FORMAT_NAME_MAX];

	for (size_t i = 0; !t && i < COUNT(prefixes); i++)
		if (!strncmp(name, prefixes[i][0], strlen(prefixes[i][0])) &&
		    replace(moved, name, prefixes[i][0], prefixes[i][1]))
			t = find_synonym(r, moved, out);
	return !t && unwrap(moved, name) ? find_named(r, moved, out) : t;
}

static const struct stacking *stacking_of(const char *name, unsigned rank)
{
	const char *at = rank == 3 ? strstr(name, experts) : NULL;

	for (size_t i = 0; at && i < COUNT(stackings); i++)
		if (!strcmp(at + strlen(experts), stackings[i].name))
			return &stackings[i];
	return NULL;
}

int gw_is_stacked(const char *name, unsigned rank)
{
	return stacking_of(name, rank) != NULL;
}

static int stem_of(const char *name)
{
	return (int)(strstr(name, experts) + strlen(experts) - name);
}

/* --- from stacked to apart --- */

static const struct gw_tensor *find_apart(const struct gw_renaming *r, const char *stacked, uint64_t expert,
					  const char *part, char out[GW_FORMAT_NAME_MAX])
{
	char name[GW_FORMAT_NAME_MAX];

	(void)snprintf(name, sizeof name, "%.*s%llu.%s", stem_of(stacked), stacked, (unsigned long long)expert, part);
	if (strlen(name) > GW_SAFETENSORS_NAME_MAX)
		return NULL;
	if (find_named(r, name, out))
		return find_values(r, out);
	memcpy(out, name, strlen(name) + 1); /* The caller's checks will report this name. */
	return NULL;
}

/* Each part has `rows` rows. The last part also receives any rows beyond its own, so that they are reported. */
static int take_apart(const struct gw_renaming *r, const struct gw_slice *s, const char *const *parts, unsigned count,
		      uint64_t rows)
{
	static const uint64_t origin[3];
	const uint64_t *at = s->start ? s->start : origin, pitch = s->bytes / s->shape[0] / s->shape[1];
	char name[GW_FORMAT_NAME_MAX];
	int err = 0;

	for (uint64_t i = 0; !err && i < s->shape[0] * count; i++) {
		uint64_t expert = i / count, part = i % count, first = gw_max_u64(at[1], part * rows);
		uint64_t end = gw_min_u64(at[1] + s->shape[1], part + 1 < count ? rows : UINT64_MAX);
		uint64_t shape[2] = {end - first, s->shape[2]}, start[2] = {first - part * rows, at[2]};
		struct gw_slice piece = {name, s->dtype, 2, shape, s->start ? start : NULL, NULL, shape[0] * pitch};

		if (first >= end)
			continue;
		(void)find_apart(r, s->name, at[0] + expert, parts[part], name);
		piece.p = s->p + (expert * s->shape[1] + first - at[1]) * pitch;
		err = r->take(r->ctx, &piece);
	}
	return err;
}

static int unstack(const struct gw_renaming *r, const struct gw_slice *s, const struct stacking *how)
{
	char name[GW_FORMAT_NAME_MAX];

	for (size_t i = 0; i < COUNT(how->apart); i++) {
		const struct gw_tensor *t = find_apart(r, s->name, 0, how->apart[i][0], name);

		if (!t || t->rank != 2)
			continue;
		if (!s->bytes) /* A rank may hold none of the experts. */
			return s->start ? 0 : r->take(r->ctx, s);
		return take_apart(r, s, how->apart[i], how->parts, s->start ? t->shape[0] : s->shape[1] / how->parts);
	}
	return r->take(r->ctx, s);
}

/* --- from apart to stacked --- */

static int fits_part(const struct gw_slice *s, uint64_t rows, uint64_t columns)
{
	if (!s->start)
		return s->shape[0] == rows && s->shape[1] == columns;
	return s->start[0] <= rows && s->shape[0] <= rows - s->start[0];
}

/* Returns the part that follows "PREFIX.experts.NUMBER." in the name, or NULL. */
static const char *parse_apart(const char *name, uint64_t *expert)
{
	const char *number = strstr(name, experts) ? name + stem_of(name) : "";
	size_t digits = strspn(number, "0123456789");

	if (!digits || digits > 9 || number[digits] != '.' || (digits > 1 && number[0] == '0'))
		return NULL;
	*expert = strtoull(number, NULL, 10);
	return number + digits + 1;
}

static int stack(const struct gw_renaming *r, const struct gw_slice *s)
{
	char stacked[GW_FORMAT_NAME_MAX], name[GW_FORMAT_NAME_MAX];
	uint64_t expert = 0;
	const char *part = s->rank == 2 ? parse_apart(s->name, &expert) : NULL;

	for (size_t i = 0; part && i < 4 * COUNT(stackings); i++) {
		const struct stacking *how = &stackings[i / 4];
		const char *candidate = how->apart[i / 2 % 2][i % 2];
		const struct gw_tensor *t;

		if (!candidate || strcmp(part, candidate))
			continue;
		(void)snprintf(stacked, sizeof stacked, "%.*s%s", stem_of(s->name), s->name, how->name);
		t = find_named(r, stacked, name);
		if (t && t->rank == 3 && expert < t->shape[0] && fits_part(s, t->shape[1] / how->parts, t->shape[2])) {
			uint64_t shape[3] = {1, s->shape[0], s->shape[1]};
			uint64_t start[3] = {expert, i % 2 * (t->shape[1] / 2) + (s->start ? s->start[0] : 0),
					     s->start ? s->start[1] : 0};

			return r->take(r->ctx, &(struct gw_slice){name, s->dtype, 3, shape, start, s->p, s->bytes});
		}
	}
	return r->take(r->ctx, s);
}

/* --- stacked on both sides --- */

/* Qwen3-VL stores each expert transposed. Like transformers, this goes by the shapes alone. A slice counts as
 * transposed only if it holds whole experts, because a smaller one could fit both ways. */
static int is_transposed(const struct gw_slice *s, const struct gw_tensor *t)
{
	return s->bytes && gw_is_stacked(s->name, s->rank) && t->rank == 3 && s->shape[1] != s->shape[2] &&
	       s->shape[1] == t->shape[2] && s->shape[2] == t->shape[1] && gw_dtype_width(s->dtype) > 1 &&
	       (s->start ? !s->start[1] && !s->start[2] : s->shape[0] == t->shape[0]);
}

void gw_transpose(uint8_t *out, const uint8_t *in, uint64_t rows, uint64_t columns, unsigned width)
{
	enum { BLOCK = 32 };

	for (uint64_t first = 0; first < rows; first += BLOCK)
		for (uint64_t column = 0; column < columns; column++)
			for (uint64_t row = first; row < gw_min_u64(first + BLOCK, rows); row++)
				for (unsigned i = 0; i < width; i += 2)
					memcpy(out + (column * rows + row) * width + i,
					       in + (row * columns + column) * width + i, 2);
}

static int take_transposed(const struct gw_renaming *r, const struct gw_slice *s, const char *name)
{
	uint64_t bytes = s->bytes / s->shape[0], shape[3] = {1, s->shape[2], s->shape[1]}, start[3] = {0};
	uint8_t *bits = r->take_transposes ? NULL : malloc(bytes);
	int err = bits || r->take_transposes ? 0 : GW_ENOMEM;

	for (uint64_t i = 0; !err && i < s->shape[0]; i++) {
		const uint8_t *given = s->p + i * bytes;

		start[0] = i + (s->start ? s->start[0] : 0);
		if (bits)
			gw_transpose(bits, given, s->shape[1], s->shape[2], gw_dtype_width(s->dtype));
		err = r->take(r->ctx, &(struct gw_slice){name, s->dtype, 3, shape, start, bits ? bits : given, bytes});
	}
	free(bits);
	return err;
}

const struct gw_tensor *gw_rename_find(const struct gw_renaming *r, const char *name, unsigned rank,
				       char out[GW_FORMAT_NAME_MAX])
{
	const struct stacking *how = stacking_of(name, rank);
	const struct gw_tensor *t = find_named(r, name, out);

	for (size_t i = 0; !t && how && i < COUNT(how->apart); i++)
		t = find_apart(r, name, 0, how->apart[i][0], out);
	return t;
}

int gw_rename_transposes(const struct gw_renaming *r, const struct gw_slice *s)
{
	char name[GW_FORMAT_NAME_MAX];
	const struct gw_tensor *t = s->rank == 3 ? find_named(r, s->name, name) : NULL;

	return t && is_transposed(s, t);
}

int gw_rename(const struct gw_renaming *r, const struct gw_slice *s)
{
	const struct stacking *how = stacking_of(s->name, s->rank);
	char name[GW_FORMAT_NAME_MAX];
	const struct gw_tensor *t = find_named(r, s->name, name);
	struct gw_slice renamed = *s;

	if (!t)
		return how ? unstack(r, s, how) : stack(r, s);
	renamed.name = name;
	return is_transposed(s, t) ? take_transposed(r, s, name) : r->take(r->ctx, &renamed);
}
