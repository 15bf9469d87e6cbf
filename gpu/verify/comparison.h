/* What the parts of gw_compare share. Each function below returns whether the comparison may go on. */
#ifndef GW_GPU_COMPARISON_H
#define GW_GPU_COMPARISON_H

#include "gpu/verify/compare.h"
#include "patch/device/list_random.h"

struct gw_comparison {
	struct gw_device cpu, dev;
	const struct gw_scratch *scratch;
	struct gw_compare_plan plan;
	struct gw_rng r;
	const char *doing; /* for messages: "writing changes" */
	int err;	   /* the first one */
	struct gw_diag *why;
};

/* An operation has returned `err`. */
int gw_compare_done(struct gw_comparison *c, int err);
/* A result of the backend is the CPU's, or it is not. */
int gw_compare_same(struct gw_comparison *c, int is_same);

/* Copies host memory to the backend. *copy is empty after a failure, and can be dropped all the same. */
int gw_compare_put(struct gw_comparison *c, struct gw_dev_mem host, struct gw_dev_mem *copy);
void gw_compare_drop(struct gw_comparison *c, struct gw_dev_mem *copy);
/* Fingerprints and gathers a window of one segment on both backends. Both must return `expected`. */
int gw_compare_reading(struct gw_comparison *c, const struct gw_dev_window *w, const struct gw_dev_mem *host,
		       const struct gw_dev_mem *copy, int expected);

void gw_compare_finding(struct gw_comparison *c);
void gw_compare_lists(struct gw_comparison *c);
void gw_compare_windows(struct gw_comparison *c);
void gw_compare_layout(struct gw_comparison *c, unsigned width);
void gw_compare_swizzled(struct gw_comparison *c);
void gw_compare_tiles(struct gw_comparison *c);

#endif
