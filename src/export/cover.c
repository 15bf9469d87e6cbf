#include "export/cover.h"

#include <stdio.h>
#include <string.h>

#include "weights/format.h"

/* Of each kind of gap so many are named; renamed ones are looked for among so many, since that is quadratic. */
enum { NAMED = 3, GAPS_MAX = 2048 };

static int ends_with(const char *name, const char *end)
{
	size_t n = strlen(name), m = strlen(end);

	return n >= m && !strcmp(name + n - m, end);
}

static int ends_with_any(const char *name, const char *const *ends)
{
	while (*ends && !ends_with(name, *ends))
		ends++;
	return *ends != NULL;
}

/* ZeRO-3 and FSDP leave tensors without elements in a save for which the parameters were not gathered. */
int gw_cover_placeholders(const struct gw_checkpoint *c, struct gw_diag *why)
{
	for (uint32_t i = 0; i < gw_checkpoint_tensors(c); i++) {
		const struct gw_tensor *t = gw_checkpoint_tensor(c, i);

		if (!t->bytes && (ends_with(t->name, ".weight") || strstr(t->name, "lora_") ||
				  (t->rank == 1 && gw_dtype_is_float(t->dtype) && strchr(t->name, '.'))))
			return gw_diag_set(why, GW_EMALFORMED,
					   "%s: tensor %.200s is empty; gather the parameters from all ranks before saving",
					   gw_checkpoint_path(c), t->name);
	}
	return 0;
}

int gw_cover_shards(const struct gw_checkpoint *next, struct gw_diag *why)
{
	if (!gw_checkpoint_tensors(next))
		return gw_diag_set(why, GW_ETRUNC, "%s has no tensors", gw_checkpoint_path(next));
	if (gw_checkpoint_shards(next) == 1 && !strcmp(gw_checkpoint_shard(next, 0)->name, "adapter_model.safetensors"))
		return gw_diag_set(why, GW_EINVAL, "%s is a LoRA adapter, not a model; publish it with --adapter NAME",
				   gw_checkpoint_path(next));
	if (gw_cover_placeholders(next, why))
		return GW_EMALFORMED;
	if (gw_checkpoint_is_file(next) || gw_checkpoint_find_other(next, GW_INDEX_NAME))
		return 0;
	for (uint32_t i = 0; i < gw_checkpoint_shards(next); i++) {
		const char *name = gw_checkpoint_shard(next, i)->name;

		if (strstr(name, "-of-0"))
			return gw_diag_set(why, GW_ETRUNC, "%s is not complete: it has %s, but no " GW_INDEX_NAME,
					   gw_checkpoint_path(next), name);
	}
	return 0;
}

/* --- tied tensors --- */

static int same_form(const struct gw_tensor *a, const struct gw_tensor *b)
{
	return a->dtype == b->dtype && a->rank == b->rank &&
	       (!a->rank || !memcmp(a->shape, b->shape, a->rank * sizeof *a->shape));
}

/* The tensor of `without` whose namesake in `with` is tied to t. Equal bits alone say nothing: all norms begin as ones.
 */
static const struct gw_tensor *twin(const struct gw_cover *c, const struct gw_checkpoint *with, const struct gw_tensor *t,
				    const struct gw_checkpoint *without)
{
	static const char *const tied[] = {"lm_head.weight",	"embed_tokens.weight", "wte.weight",
					   "embeddings.weight", "shared.weight",       NULL};
	const uint64_t *prints = with == c->base ? c->base_prints : NULL;

	for (uint32_t i = 0; ends_with_any(t->name, tied) && i < gw_checkpoint_tensors(with); i++) {
		const struct gw_tensor *other = gw_checkpoint_tensor(with, i);
		const struct gw_tensor *there =
			ends_with_any(other->name, tied) ? gw_checkpoint_find(without, other->name) : NULL;

		if (there && gw_format_is_draft(other->name)) /* Its copy of the embeddings is trained apart. */
			continue;
		if (there && (!c->has || c->has(c, i)) && same_form(t, other) &&
		    !(prints ? memcmp(prints + 2 * (t - gw_checkpoint_tensor(with, 0)), prints + 2 * (size_t)i, 2 * sizeof *prints)
			     : memcmp(t->p, other->p, t->bytes)))
			return there;
	}
	return NULL;
}

void gw_cover_init(struct gw_cover *c)
{
	for (uint32_t i = 0; i < gw_checkpoint_tensors(c->next); i++)
		gw_keep_supplied(&c->keep, gw_checkpoint_tensor(c->next, i)->name);
}

/* A tensor of a part that was not loaded is never tied, although it may have begun as a copy of the embeddings. */
static const struct gw_tensor *tied_to(const struct gw_cover *c, const struct gw_checkpoint *with,
				       const struct gw_tensor *t, const struct gw_checkpoint *without)
{
	if (c->keep.config.untied || gw_model_config_part(&c->keep.config, t->name) != GW_PART_MAIN)
		return NULL;
	if (with != c->base) {
		with = c->saved;
		t = gw_checkpoint_find(with, t->name);
	}
	return t ? twin(c, with, t, without) : NULL;
}

const struct gw_tensor *gw_cover_source(const struct gw_cover *c, const struct gw_tensor *t)
{
	const struct gw_tensor *found = c->has ? NULL : gw_checkpoint_find(c->next, t->name);

	return found ? found : tied_to(c, c->base, t, c->next);
}

/* --- gaps --- */

struct gaps {
	const struct gw_tensor *v[GAPS_MAX]; /* NULL: explained since */
	uint32_t n, beyond;
};

struct finding {
	const char *what;
	uint32_t count;
	char names[200];
};

static void find_gaps(struct gaps *g, struct gw_cover *c, const struct gw_checkpoint *with,
		      const struct gw_checkpoint *without)
{
	g->n = g->beyond = 0;
	for (uint32_t i = 0; i < gw_checkpoint_tensors(with); i++) {
		const struct gw_tensor *t = gw_checkpoint_tensor(with, i);

		if (gw_checkpoint_find(without, t->name))
			continue;
		if (tied_to(c, with, t, without))
			c->tied = t->name;
		else if (with == c->base && gw_keep_tensor(&c->keep, t->name))
			continue;
		else if (g->n < GAPS_MAX)
			g->v[g->n++] = t;
		else
			g->beyond++;
	}
}

static void note(struct finding *f, const char *name, const char *now)
{
	size_t n = strlen(f->names);

	if (f->count++ < (now ? 1 : NAMED))
		(void)snprintf(f->names + n, sizeof f->names - n, "%s%s%s%s", n ? ", " : "", name,
			       now ? " is now " : "", now ? now : "");
}

/* Under a wrapper's prefix; or the only two that differ. */
static void note_renamed(struct finding *f, struct gaps *missing, struct gaps *extra)
{
	for (uint32_t i = 0; i < missing->n; i++)
		for (uint32_t k = 0; missing->v[i] && k < extra->n; k++) {
			const struct gw_tensor *a = missing->v[i], *b = extra->v[k];

			if (b && same_form(a, b) &&
			    (missing->n + extra->n == 2 || ends_with(a->name, b->name) ||
			     ends_with(b->name, a->name))) {
				note(f, a->name, b->name);
				missing->v[i] = extra->v[k] = NULL;
			}
		}
}

static void note_gaps(struct finding *f, const struct gaps *g)
{
	for (uint32_t i = 0; i < g->n; i++)
		if (g->v[i])
			note(f, g->v[i]->name, NULL);
	f->count += g->beyond;
}

static void note_form(struct finding *f, const struct gw_tensor *old, const struct gw_tensor *t)
{
	char form[160];
	size_t n;

	if (!t || same_form(old, t))
		return;
	n = (size_t)snprintf(form, sizeof form, "%s", gw_dtype_name(t->dtype));
	for (unsigned i = 0; i < t->rank && n < sizeof form; i++)
		n += (size_t)snprintf(form + n, sizeof form - n, "%c%llu", i ? 'x' : ' ',
				      (unsigned long long)t->shape[i]);
	if (n < sizeof form && ((old->dtype == GW_DT_F32 && (t->dtype == GW_DT_BF16 || t->dtype == GW_DT_F16)) ||
				(old->dtype == GW_DT_F16 && t->dtype == GW_DT_BF16)))
		(void)snprintf(form + n, sizeof form - n,
			       ", which is less precise than the published %s; save it in F32",
			       gw_dtype_name(old->dtype));
	note(f, t->name, form);
}

int gw_cover_check(struct gw_cover *c, struct gw_diag *why)
{
	const struct gw_checkpoint *base = c->base, *next = c->next;
	struct finding f[] = {
		{.what = "renamed"}, {.what = "missing"}, {.what = "extra"}, {.what =
			"with a different dtype or shape"}};
	struct gaps missing, extra;
	char text[sizeof why->text];
	size_t n = 0;

	find_gaps(&missing, c, base, next);
	find_gaps(&extra, c, next, base);
	note_renamed(&f[0], &missing, &extra);
	note_gaps(&f[1], &missing);
	note_gaps(&f[2], &extra);
	for (uint32_t i = 0; i < gw_checkpoint_tensors(base); i++)
		note_form(&f[3], gw_checkpoint_tensor(base, i),
			  gw_checkpoint_find(next, gw_checkpoint_tensor(base, i)->name));
	c->only_missing = !f[0].count && !f[2].count && !f[3].count;
	for (size_t i = 0; i < sizeof f / sizeof *f && n < sizeof text; i++)
		if (f[i].count)
			n += (size_t)snprintf(text + n, sizeof text - n, "%s%u %s (%s)", n ? "; " : "", f[i].count,
					      f[i].what, f[i].names);
	return n ? gw_diag_set(why, GW_EBASE, "%s", text) : 0;
}
