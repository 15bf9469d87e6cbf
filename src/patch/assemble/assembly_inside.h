/* Inside an assembly: assembly.c makes one, _take.c reads batches and knows who put what, _spool.c keeps changes by
 * tile, _code.c makes the patch of them. */
#ifndef GW_PATCH_ASSEMBLY_INSIDE_H
#define GW_PATCH_ASSEMBLY_INSIDE_H

#include <stdatomic.h>

#include "base/arena.h"
#include "patch/assemble/assembly.h"
#include "patch/assemble/batch.h"
#include "patch/diff/diff_inside.h"
#include "patch/assemble/scratch.h"

struct gw_image {
	struct gw_arena arena;
	uint8_t *memory;
	struct gw_tensor *tensors;
	uint32_t count;
	struct gw_diff kept;		   /* what all its patches share: files and models */
	uint64_t learned[GW_PATCH_DTYPES]; /* changes of the version that the models are from */
	int has_learned;
	struct gw_assembly_tile *tiles; /* of the assembly that led to this version, or NULL */
};

static inline unsigned gw_tensor_width(const struct gw_tensor *t)
{
	return gw_dtype_width((enum gw_dtype)t->dtype);
}

struct gw_assembly_tile {
	uint64_t last_at, last_sum; /* its newest fragment in the spool, which names the one before */
	uint32_t last_bytes, changes;
	uint64_t body_at, body_sum;
	struct gw_diff_coded coded;
	uint64_t checksum; /* of its new bits */
};

struct gw_assembly_part;

struct gw_assembly_tensor {
	struct gw_assembly_tile *tiles;
	struct gw_assembly_part *parts;
	uint64_t covered; /* elements of parts that have ended, copies aside */
};

/* The part that a rank is in the middle of. */
struct gw_assembly_rank {
	struct gw_assembly_part *part; /* NULL: none */
	uint32_t tensor;
	struct gw_box box;
	uint64_t done; /* elements */
};

struct gw_assembly {
	struct gw_image *base;
	struct gw_fs *fs;
	struct gw_arena arena;
	struct gw_diff diff; /* row i is tensor i; files and models are the base's */
	struct gw_diff_source source;
	struct gw_assembly_tensor *tensors;
	struct gw_assembly_tile *tiles; /* of all tensors */
	struct gw_scratch spool, bodies;
	/* of take */
	struct gw_assembly_rank *ranks;
	uint32_t rank_count;
	uint64_t changes[GW_PATCH_DTYPES];
	struct gw_changes_buf record;
	uint64_t *elements;		    /* of a record's changes, in the tensor */
	uint32_t *places, *order;	    /* of the same: in their tiles; sorted by tile */
	struct gw_wr pending;		    /* for the spool */
	uint32_t *complete, complete_count; /* tensors, as they became so */
	/* between the two: so many of those are in the spool */
	_Atomic uint32_t ready;
	/* of code */
	uint32_t next, next_tile; /* among `complete` */
	int has_learned;
};

/* --- assembly_spool.c --- */
/* n changes of a tensor, at a->elements, which rise. */
int gw_spool_add(struct gw_assembly *a, uint32_t tensor, const uint8_t *bits, size_t n);
int gw_spool_flush(struct gw_assembly *a);
/* Places and new bits of a tile's changes, in the order in which they came, into w->changes; uses w->body. */
int gw_spool_read(const struct gw_assembly *a, const struct gw_diff_row *r, uint32_t tile, struct gw_diff_worker *w,
		  size_t *n);

/* --- assembly_code.c --- */
/* Makes the assembly the source of its diff. */
void gw_assembly_join(struct gw_assembly *a);

#endif
