/* Reads from a reference checkpoint how each master weight is served. */
#include <stdio.h>
#include <string.h>

#include "weights/project_inside.h"

int gw_project_is_master(const struct gw_tensor *t)
{
	return t->dtype == GW_DT_F32 || t->dtype == GW_DT_BF16 || t->dtype == GW_DT_F16;
}

static int has_part(const struct gw_checkpoint *reference, const struct gw_format *f, enum gw_stored which,
		    const struct gw_tensor *t)
{
	char name[GW_FORMAT_NAME_MAX];
	const struct gw_tensor *part = gw_checkpoint_find(reference, gw_format_name(f, which, t->name, name));

	return part && part->dtype == f->stored[which].dtype && part->bytes == gw_format_bytes(f, which, t->shape);
}

static const struct gw_tensor *find_calibration(const struct gw_checkpoint *reference, const char *weight)
{
	const struct gw_tensor *found = NULL;
	char name[GW_FORMAT_NAME_MAX];

	for (unsigned i = 0; !found && gw_format_calibration(weight, i, name); i++)
		found = gw_checkpoint_find(reference, name);
	return found;
}

int gw_project_weight_like(const struct gw_checkpoint *reference, const struct gw_tensor *t, struct gw_weight *w)
{
	if (!gw_project_is_master(t) || t->rank < 2 || !gw_format_weight_in(reference, t->name, w) ||
	    t->shape[1] != w->size[1])
		return 0;
	return w->experts ? t->p && t->rank == 3 && t->shape[0] == w->experts && t->shape[2] == w->size[0] / w->experts
			  : t->rank == 2 && t->shape[0] == w->size[0];
}

const struct gw_format *gw_project_quantised_as(const struct gw_checkpoint *reference, const struct gw_tensor *t)
{
	const struct gw_format *f;
	struct gw_weight w;

	if (gw_project_weight_like(reference, t, &w))
		return find_calibration(reference, t->name) ? NULL : w.format;
	if (!gw_project_is_master(t) || t->rank != 2 || !t->bytes || !gw_format_module(t->name))
		return NULL;
	for (unsigned i = 0; (f = gw_format_at(i)); i++)
		if (f->stored[GW_STORED_SCALES].suffix && has_part(reference, f, GW_STORED_VALUES, t) &&
		    has_part(reference, f, GW_STORED_SCALES, t))
			return find_calibration(reference, t->name) ? NULL : f;
	return NULL;
}

const struct gw_tensor *gw_project_foreign(const struct gw_checkpoint *reference, const struct gw_tensor *t)
{
	static const char *const packed[] = {".qweight", ".weight_packed", "_blocks"};
	const struct gw_tensor *found = gw_checkpoint_find(reference, t->name), *calibration;
	size_t module = gw_format_module(t->name);
	char name[GW_FORMAT_NAME_MAX];

	if (!gw_project_is_master(t) || t->rank < 2 || !t->bytes || gw_project_quantised_as(reference, t))
		return NULL;
	if (found && gw_dtype_width(found->dtype) > 1)
		return NULL;
	for (size_t i = 0; !found && i < sizeof packed / sizeof *packed; i++) {
		(void)snprintf(name, sizeof name, "%.*s%s", (int)(module ? module : strlen(t->name)), t->name,
			       packed[i]);
		found = gw_checkpoint_find(reference, name);
	}
	calibration = found ? find_calibration(reference, t->name) : NULL;
	return calibration ? calibration : found;
}

/* The 16-bit dtype of the reference's first tensor that has one, apart from those of a draft model. */
static enum gw_dtype usual_dtype(const struct gw_checkpoint *reference)
{
	for (uint32_t i = 0; i < gw_checkpoint_tensors(reference); i++) {
		const struct gw_tensor *t = gw_checkpoint_tensor(reference, i);

		if ((t->dtype == GW_DT_BF16 || t->dtype == GW_DT_F16) && !gw_format_is_draft(t->name))
			return t->dtype;
	}
	return GW_DT_F32;
}

static int can_round(enum gw_dtype from, enum gw_dtype to)
{
	return (from == GW_DT_F32 && to == GW_DT_F16) || ((from == GW_DT_F32 || from == GW_DT_F16) && to == GW_DT_BF16);
}

/* A tensor that the reference lacks may be tied to one that it has, so it is rounded like the others. */
enum gw_dtype gw_project_dtype_like(const struct gw_checkpoint *reference, const struct gw_tensor *t)
{
	const struct gw_tensor *served = gw_checkpoint_find(reference, t->name);
	enum gw_dtype dtype = served ? served->dtype : usual_dtype(reference);

	return can_round(t->dtype, dtype) ? dtype : t->dtype;
}

int gw_project_would_convert(const struct gw_checkpoint *reference, const struct gw_tensor *t)
{
	const struct gw_tensor *served = gw_checkpoint_find(reference, t->name);

	if (served && served->dtype == t->dtype)
		return 0;
	return (served && can_round(t->dtype, served->dtype)) || gw_project_quantised_as(reference, t) ||
	       gw_project_foreign(reference, t);
}

/* Only the reference's own configuration can tell engines about several formats. */
static int describes_formats(const struct gw_checkpoint *reference)
{
	static const char key[] = "\"quantization_config\"";
	const struct gw_other_file *config = gw_checkpoint_find_other(reference, "config.json");

	return config && memmem(config->p, config->bytes, key, sizeof key - 1);
}

int gw_project_format_of(const struct gw_format **out, const struct gw_checkpoint *reference,
			 const struct gw_checkpoint *masters, struct gw_diag *why)
{
	const char *first = NULL;
	int shared = 0;

	*out = gw_format_at(0);
	for (uint32_t i = 0; i < gw_checkpoint_tensors(masters); i++) {
		const struct gw_tensor *t = gw_checkpoint_tensor(masters, i);
		const struct gw_format *f = gw_project_quantised_as(reference, t);

		shared |= f || gw_checkpoint_find(reference, t->name);
		if (f && first && f != *out && gw_format_is_own(*out) && describes_formats(reference))
			*out = gw_format_mixed();
		if (f && first && f != *out && gw_format_is_own(*out))
			return gw_diag_set(why, GW_EUNSUP,
					   "%s has %s in %s but %s in %s; choose one format for all weights with --to",
					   gw_checkpoint_path(reference), first, (*out)->name, t->name, f->name);
		if (f && !first) {
			*out = f;
			first = t->name;
		}
	}
	return shared ? 0
		      : gw_diag_set(why, GW_EBASE,
				    "%s has none of the tensors of %s; give --like a checkpoint of the same model",
				    gw_checkpoint_path(reference), gw_checkpoint_path(masters));
}
