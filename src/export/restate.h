/*
 * Gives the tensors of a trainer's checkpoint the names and the layout of experts that another checkpoint has.
 */
#ifndef GW_EXPORT_RESTATE_H
#define GW_EXPORT_RESTATE_H

#include "base/arena.h"
#include "weights/project.h"

/* It must be zero at first, and it owns the new tensors. */
struct gw_restated {
	struct gw_arena arena;
	struct gw_project_reader reader; /* of the tensors that are put together */
	uint32_t changed;		 /* how many tensors have a new name or layout */
};

/* Tensors that have to be put together are not copied: their `p` is NULL, and r->reader gives their bits. */
int gw_restate_like(struct gw_restated *r, struct gw_checkpoint *given, const struct gw_checkpoint *like,
		    struct gw_diag *why);

/* Takes apart the stacked experts that `opt` would quantise, under the names that engines expect for the model. */
int gw_restate_apart(struct gw_restated *r, struct gw_checkpoint *given, const struct gw_project_options *opt,
		     struct gw_diag *why);

/* The checkpoint's tensors must not be used afterwards. */
void gw_restated_free(struct gw_restated *r);

#endif
