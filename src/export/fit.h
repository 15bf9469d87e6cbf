/*
 * Converts a trainer's master weights to the format in which the base serves them (proto/FOLDERS.md, "Conversion").
 */
#ifndef GW_EXPORT_FIT_H
#define GW_EXPORT_FIT_H

#include "weights/project.h"

/* Sets *converted to NULL if no tensor needs converting. Otherwise its tensors are mapped from files at `scratch`,
 * which are already deleted when this function returns, and the caller closes it. */
int gw_fit(struct gw_checkpoint **converted, const struct gw_checkpoint *base, const struct gw_checkpoint *given,
	   struct gw_fs *fs, struct gw_pool *pool, const char *scratch, struct gw_diag *why);

#endif
