/*
 * Whether a trainer's folder is a whole version of the base's model: proto/FOLDERS.md, "Coverage".
 */
#ifndef GW_EXPORT_COVER_H
#define GW_EXPORT_COVER_H

#include "export/keep.h"
#include "weights/checkpoint.h"

/* Returns GW_EMALFORMED if a parameter has no elements. */
int gw_cover_placeholders(const struct gw_checkpoint *c, struct gw_diag *why);

/* What shows without a base: GW_ETRUNC where there is no tensor, or shards are numbered and no index lists them;
 * GW_EINVAL for an adapter. */
int gw_cover_shards(const struct gw_checkpoint *next, struct gw_diag *why);

/* A comparison of a directory with the base. */
struct gw_cover {
	const struct gw_checkpoint *base, *next;
	const struct gw_checkpoint *saved; /* `next` before it was converted, where its bits are compared */
	const uint64_t *base_prints; /* two words for each tensor of a base whose bits are not at hand, or NULL */
	int (*has)(const struct gw_cover *c, uint32_t i); /* If it is set, `next` is the base, and has only these tensors. */
	/* gw_cover_check counts what is kept, and sets `tied`. */
	struct gw_keep keep;
	const char *tied; /* the name of a tied tensor that only one of the two has, or NULL */
	int only_missing; /* the directory's only fault is that it lacks tensors */
};

/* The caller sets the three checkpoints, keep.config and keep.patterns, zeroes the rest, and then calls this. */
void gw_cover_init(struct gw_cover *c);

/* GW_EBASE counts and names what is missing, extra, renamed, or of another dtype or shape. */
int gw_cover_check(struct gw_cover *c, struct gw_diag *why);

/* The tensor of `next` that gives the base's tensor its bits: that of its name, or of the one it is tied to; or NULL.
 * With `has`, the tensor must be a missing one. */
const struct gw_tensor *gw_cover_source(const struct gw_cover *c, const struct gw_tensor *t);

#endif
