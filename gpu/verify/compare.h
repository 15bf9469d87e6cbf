/* Compares a backend with the CPU's, operation by operation, on random data in scratch memory. */
#ifndef GW_GPU_COMPARE_H
#define GW_GPU_COMPARE_H

#include "patch/device/apply.h"

/* Scratch memory of the backend. */
struct gw_scratch {
	void *ctx;
	/* Allocates n bytes, fills them from p, and gives their address as the backend knows it. */
	int (*put)(void *ctx, const void *p, size_t n, uint64_t *at);
	int (*get)(void *ctx, void *p, uint64_t at, size_t n);
	void (*drop)(void *ctx, uint64_t at, size_t n);
};

/* What to compare. A count of 0 leaves that part out. */
struct gw_compare_plan {
	uint64_t seed;
	size_t records; /* of a list that is checked and written */
	unsigned
		windows; /* of each kind: by pitches, without gaps, and by layout. They take the four widths in turn. */
	uint32_t tile_elements; /* at most, in a tile. One batch of tiles is decoded for each dtype. */
	int is_brief;		/* Reach each kernel with few launches and little data, and leave out invalid input. */
	int others_write;   /* The tiles' memory changes meanwhile, so changes only have to lie inside their tiles. */
	int keeps;	    /* The tiles' changes stay on the backend, and are committed there. */
	uint32_t find_side; /* The usual side of the matrices in which changes are found. Only CUDA does that. */
};

/* Stops at the first difference with GW_EDEVICE, or at the first operation that fails with its error. */
int gw_compare(struct gw_device dev, const struct gw_scratch *scratch, const struct gw_compare_plan *plan,
	       struct gw_diag *why);

#endif
