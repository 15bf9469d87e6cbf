/* Reads from a reference checkpoint how each master weight is served. */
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

const struct gw_format *gw_project_quantised_as(const struct gw_checkpoint *reference, const struct gw_tensor *t)
{
	const struct gw_format *f;

	if (!gw_project_is_master(t) || t->rank != 2 || !t->bytes || !gw_format_module(t->name))
		return NULL;
	for (unsigned i = 0; (f = gw_format_at(i)); i++)
		if (f->scheme != GW_SCHEME_BF16 && has_part(reference, f, GW_STORED_VALUES, t) &&
		    has_part(reference, f, GW_STORED_SCALES, t))
			return f;
	return NULL;
}

/* The 16-bit dtype of the reference's first tensor that has one. */
static enum gw_dtype usual_dtype(const struct gw_checkpoint *reference)
{
	for (uint32_t i = 0; i < gw_checkpoint_tensors(reference); i++) {
		enum gw_dtype dtype = gw_checkpoint_tensor(reference, i)->dtype;

		if (dtype == GW_DT_BF16 || dtype == GW_DT_F16)
			return dtype;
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
	return (served && can_round(t->dtype, served->dtype)) || gw_project_quantised_as(reference, t);
}

const struct gw_format *gw_project_format_of(const struct gw_checkpoint *reference, const struct gw_checkpoint *masters)
{
	for (uint32_t i = 0; i < gw_checkpoint_tensors(masters); i++) {
		const struct gw_format *f = gw_project_quantised_as(reference, gw_checkpoint_tensor(masters, i));

		if (f)
			return f;
	}
	return gw_format_at(0);
}
