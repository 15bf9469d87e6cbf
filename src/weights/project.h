/*
 * The served view of a training checkpoint (proto/PROJECT.md): a folder of a folder, a file of a file, whole or not at
 * all. Weights go through in bands, so a worker needs a few MiB whatever the model. Any pool gives the same bytes.
 */
#ifndef GW_WEIGHTS_PROJECT_H
#define GW_WEIGHTS_PROJECT_H

#include "base/pool.h"
#include "base/progress.h"
#include "weights/checkpoint.h"
#include "weights/quantise.h"

struct gw_project_options {
	const struct gw_format *format;
	const char *leave;		 /* see gw_format_leaves */
	const struct gw_checkpoint *old; /* a projection whose scales stay where they fit, or NULL */
	int measure;			 /* the distortion */
	struct gw_progress *watch;	 /* may be NULL */
};

struct gw_project_report {
	uint32_t quantised, cast, copied; /* tensors of the masters */
	uint64_t master_bytes, bytes;	  /* of tensors */
	struct gw_distortion distortion;  /* of those quantised */
};

/* GW_EEXIST where path is there; GW_EUNSUP names a tensor that the format cannot hold. */
int gw_project(const struct gw_checkpoint *masters, struct gw_fs *fs, struct gw_pool *pool,
	       const struct gw_project_options *opt, const char *path, struct gw_project_report *report,
	       struct gw_diag *why);

#endif
