/* What each tensor of the masters becomes; all that can be refused without reading weights is refused here. */
#include <stdio.h>
#include <stdlib.h>

#include "weights/project_inside.h"

static enum gw_dtype unquantised_dtype(const struct gw_projection *p, const struct gw_tensor *t)
{
	if (p->opt->like)
		return gw_project_dtype_like(p->opt->like, t);
	return gw_project_is_master(t) && !gw_format_stays_f32(t->name) ? GW_DT_BF16 : t->dtype;
}

static int is_left(const struct gw_projection *p, const struct gw_tensor *t)
{
	const struct gw_project_options *o = p->opt;

	if (o->like ? !gw_project_quantised_as(o->like, t) : gw_format_leaves(t->name))
		return 1;
	return gw_format_holds_any(t->name, o->leave) || gw_format_matches(t->name, o->skip);
}

size_t gw_project_stacked_in(const struct gw_tensor *t)
{
	static const char *const modules[] = {".experts.", ".input_linear.weight", ".output_linear.weight"};
	const char *at = NULL;

	for (size_t i = 0; !at && t->rank == 3 && i < sizeof modules / sizeof *modules; i++)
		at = strstr(t->name, modules[i]);
	return at ? (size_t)(at - t->name) : 0;
}

static int treatment_of(const struct gw_projection *p, const struct gw_tensor *t, const struct gw_format *f,
			enum gw_treatment *out)
{
	const struct gw_tensor *foreign = p->opt->like ? gw_project_foreign(p->opt->like, t) : NULL;
	int master = gw_project_is_master(t);

	*out = unquantised_dtype(p, t) != t->dtype ? GW_CAST : GW_COPIED;
	if (!master && !p->opt->weights_only && (gw_dtype_is_float(t->dtype) || strstr(t->name, ".weight")))
		return gw_diag_set(p->why, GW_EUNSUP, "%s has dtype %s, but master weights must be F32, BF16 or F16",
				   t->name,
				   gw_dtype_name(t->dtype));
	if (foreign)
		return gw_diag_set(p->why, GW_EBASE,
				   "%s holds %s quantised in a format or shape that Godwit cannot make from these "
				   "weights (see its %s tensor %s); use the tool that quantised it, or begin with the "
				   "output of `godwit project --to FORMAT`",
				   p->opt->weights_only ? "the published model" : gw_checkpoint_path(p->opt->like),
				   t->name, gw_dtype_name(foreign->dtype), foreign->name);
	if (!master || !t->bytes || !f || f->scheme == GW_SCHEME_BF16 || is_left(p, t))
		return 0;
	if (t->rank == 3 && gw_format_is_own(f) && strstr(t->name, "experts"))
		return gw_diag_set(p->why, GW_EUNSUP, "%s holds stacked experts in an unknown layout; leave them in bf16 with --skip",
				   t->name);
	if (gw_format_is_own(f) && (t->rank != 2 || !gw_format_module(t->name)))
		return 0;
	if (gw_format_has_whole_groups(f) && t->shape[1] % f->group_cols)
		return gw_diag_set(
			p->why, GW_EUNSUP,
			"%s has %llu columns, but %s needs a multiple of %u; choose another format, or exclude the "
			"tensor with --leave",
			t->name, (unsigned long long)t->shape[1], f->name, f->group_cols);
	*out = GW_QUANTISED;
	return 0;
}

static int find_old(const struct gw_projection *p, struct gw_project_output *o)
{
	const struct gw_tensor *t = gw_checkpoint_find(p->opt->old, o->spec.name);

	if (!t || t->dtype != o->spec.dtype || t->rank != o->spec.rank ||
	    (t->rank && memcmp(t->shape, o->spec.shape, t->rank * sizeof *t->shape)))
		return gw_diag_set(p->why, GW_EBASE,
				   "%s does not store %s as the format %s requires; check that `godwit project` "
				   "made it from this model in that format",
				   gw_checkpoint_path(p->opt->old), o->spec.name, p->opt->format->name);
	o->old = t->p;
	return 0;
}

static int plan_output(struct gw_projection *p, struct gw_project_item *item, enum gw_stored which)
{
	const struct gw_tensor *t = item->master, *like = item->like.stored[which];
	const struct gw_format *f = item->format;
	struct gw_project_output *o = &item->out[which];
	char name[GW_FORMAT_NAME_MAX];

	if (strcmp(gw_format_name(f, which, t->name, name), t->name) && gw_checkpoint_find(p->masters, name))
		return gw_diag_set(p->why, GW_EUNSUP, "the master weights already have a tensor named %s", name);
	o->spec = (struct gw_safetensors_spec){gw_arena_copy(&p->arena, name, strlen(name)), o->shape,
					       gw_format_shape(f, which, t->shape, o->shape), f->stored[which].dtype};
	o->bytes = like ? like->bytes : gw_format_bytes(f, which, t->shape);
	if (like)
		o->spec = (struct gw_safetensors_spec){o->spec.name, like->shape, like->rank, o->spec.dtype};
	if (!o->spec.name)
		return GW_ENOMEM;
	return p->opt->old && (which == GW_STORED_SCALES || which == GW_STORED_GLOBAL) ? find_old(p, o) : 0;
}

/* A projection in another program's layout gets the reference's configuration, which may call for these scales. */
static void plan_input_scale(const struct gw_projection *p, struct gw_project_item *item)
{
	static const char *const endings[] = {".input_scale", ".input_global_scale"};
	const char *weight = item->master->name;
	char name[GW_FORMAT_NAME_MAX];

	if (item->treatment != GW_QUANTISED || !p->opt->format || gw_format_is_own(p->opt->format))
		return;
	for (size_t i = 0; i < sizeof endings / sizeof *endings; i++) {
		const struct gw_tensor *t;

		(void)snprintf(name, sizeof name, "%.*s%s", (int)gw_format_module(weight), weight, endings[i]);
		t = gw_checkpoint_find(p->opt->like, name);
		if (t && !gw_checkpoint_find(p->masters, name))
			item->out[GW_STORED_INPUT_SCALE] = (struct gw_project_output){
				.spec = {t->name, t->shape, t->rank, t->dtype}, .bytes = t->bytes, .old = t->p};
	}
}

static int plan_item(struct gw_projection *p, const struct gw_tensor *t, struct gw_project_item *item)
{
	const struct gw_format *f = p->opt->format && gw_format_is_own(p->opt->format)
					    ? p->opt->format
					    : gw_project_quantised_as(p->opt->like, t);
	int err = treatment_of(p, t, f, &item->treatment), cast = item->treatment == GW_CAST;

	item->master = t;
	item->format = f;
	if (!f || !p->opt->like || !gw_project_weight_like(p->opt->like, t, &item->like) || item->like.format != f)
		item->like = (struct gw_weight){0};
	item->out->spec = (struct gw_safetensors_spec){t->name, t->shape, t->rank, cast ? unquantised_dtype(p, t) : t->dtype};
	item->out->bytes = cast ? t->bytes / gw_dtype_width(t->dtype) * 2 : t->bytes;
	plan_input_scale(p, item);
	for (enum gw_stored which = 0; !err && which < GW_STORED_COUNT; which++) {
		if (item->treatment == GW_QUANTISED && f && f->stored[which].suffix)
			err = plan_output(p, item, which);
		p->report.bytes += item->out[which].bytes;
	}
	p->report.master_bytes += t->bytes;
	p->report.quantised += item->treatment == GW_QUANTISED;
	p->report.cast += item->treatment == GW_CAST;
	p->report.copied += item->treatment == GW_COPIED;
	return err;
}

static int by_name(const void *name, const void *item)
{
	return strcmp(name, ((const struct gw_project_item *)item)->master->name);
}

unsigned gw_project_fused(const struct gw_projection *p, const struct gw_project_item *item,
			   struct gw_project_item *out[GW_FUSED_MAX])
{
	char name[GW_FORMAT_NAME_MAX];
	unsigned n = 0;

	for (unsigned i = 0; gw_format_fused(item->master->name, i, name); i++)
		if ((out[n] = bsearch(name, p->items, p->count, sizeof *p->items, by_name)))
			n++;
	return n;
}

static int check_fused(const struct gw_projection *p, const struct gw_project_item *item)
{
	struct gw_project_item *all[GW_FUSED_MAX];

	for (unsigned i = 0, n = gw_project_fused(p, item, all); i < n; i++)
		if (all[i]->treatment != GW_QUANTISED)
			return gw_diag_set(p->why, GW_EUNSUP,
					   "engines fuse %s with %s, so both or neither must be quantised",
					   item->master->name, all[i]->master->name);
	return 0;
}

/* Engines hold all experts of a layer in one module with one format. The items of such a module are adjacent. */
static int check_experts(const struct gw_projection *p)
{
	const struct gw_project_item *last = NULL;

	for (const struct gw_project_item *item = p->items; item < p->items + p->count; item++) {
		const struct gw_tensor *t = item->master;
		const char *at = strstr(t->name, ".experts.");

		if (!at || (t->rank != 3 && (t->rank != 2 || !gw_format_module(t->name))))
			continue;
		if (last && !strncmp(last->master->name, t->name, (size_t)(at - t->name) + strlen(".experts.")) &&
		    (last->treatment == GW_QUANTISED) != (item->treatment == GW_QUANTISED))
			return gw_diag_set(
				p->why, GW_EUNSUP,
				"engines hold %s and %s in one format, so skip all experts of a layer or none",
				last->master->name, t->name);
		last = item;
	}
	return 0;
}

int gw_project_plan(struct gw_projection *p)
{
	int err;

	p->count = gw_checkpoint_tensors(p->masters);
	p->items = gw_arena_array(&p->arena, p->count, sizeof *p->items);
	err = p->items ? 0 : GW_ENOMEM;
	for (uint32_t i = 0; !err && i < p->count; i++)
		err = plan_item(p, gw_checkpoint_tensor(p->masters, i), &p->items[i]);
	for (uint32_t i = 0; !err && i < p->count; i++)
		if (p->items[i].treatment == GW_QUANTISED)
			err = check_fused(p, &p->items[i]);
	if (!err && p->opt->skip)
		err = check_experts(p);
	if (!err && !p->report.quantised && p->opt->format && p->opt->format->scheme != GW_SCHEME_BF16)
		return gw_diag_set(p->why, GW_EUNSUP, "%s has no matrix named MODULE.weight to quantise",
				   gw_checkpoint_path(p->masters));
	return err;
}

/* The widest first, so that every element is aligned. */
static size_t place(struct gw_projection *p, uint32_t shard, struct gw_safetensors_spec *specs)
{
	uint64_t at = 0;
	size_t n = 0;

	for (unsigned width = 8; width; width /= 2) {
		for (struct gw_project_item *item = p->items; item < p->items + p->count; item++) {
			for (unsigned k = 0; item->master->shard == shard && k < GW_STORED_COUNT; k++) {
				if (gw_dtype_width(item->out[k].spec.dtype) != width)
					continue;
				specs[n++] = item->out[k].spec;
				item->out[k].at = at;
				at += item->out[k].bytes;
			}
		}
	}
	return n;
}

int gw_project_header(struct gw_projection *p, uint32_t shard, struct gw_wr *w)
{
	static const struct gw_safetensors_pair metadata = {"format", "pt"};
	struct gw_safetensors_spec *specs = calloc((size_t)p->count * GW_STORED_COUNT + 1, sizeof *specs);
	int err = specs ? gw_safetensors_write(w, specs, place(p, shard, specs), &metadata, 1, p->why) : GW_ENOMEM;

	free(specs);
	return err;
}
