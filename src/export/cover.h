/*
 * Whether a trainer's folder is a whole version of the base's model: proto/FOLDERS.md, "Coverage".
 */
#ifndef GW_EXPORT_COVER_H
#define GW_EXPORT_COVER_H

#include "weights/checkpoint.h"

/* For gw_checkpoint_open_some: not the trainer's own state, nor markers and temporaries. */
int gw_cover_is_of_model(const char *name, const struct gw_stat *st);

/* What shows without a base: GW_ETRUNC where there is no tensor, or shards are numbered and no index lists them;
 * GW_EINVAL for an adapter. */
int gw_cover_shards(const struct gw_checkpoint *next, struct gw_diag *why);

/* GW_EBASE counts and names what is missing, extra, renamed, or of another dtype or shape. *tied: the name of a tied
 * tensor that only one of the two has, or NULL. */
int gw_cover_check(const struct gw_checkpoint *base, const struct gw_checkpoint *next, const char **tied,
		   struct gw_diag *why);

/* The tensor of `next` that gives the base's tensor its bits: that of its name, or of the one it is tied to; or NULL.
 */
const struct gw_tensor *gw_cover_source(const struct gw_checkpoint *base, const struct gw_tensor *t,
					const struct gw_checkpoint *next);

#endif
