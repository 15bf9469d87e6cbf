/* Inside an assembly: assembly.c makes one, _take.c reads batches and knows who put what, _put.c compares
 * tensors that are at hand, _spool.c keeps changes by tile, _code.c makes the patch of them. */
#ifndef GW_PATCH_ASSEMBLY_INSIDE_H
#define GW_PATCH_ASSEMBLY_INSIDE_H

#include <stdatomic.h>

#include "base/arena.h"
#include "base/map.h"
#include "patch/assemble/assembly.h"
#include "patch/assemble/batch.h"
#include "patch/assemble/file_list.h"
#include "patch/assemble/scratch.h"

struct gw_image {
	struct gw_arena arena;
	uint8_t *memory;
	struct gw_tensor *tensors;
	uint32_t count;
	uint64_t bytes;
	struct gw_checkpoint *checkpoint; /* of those tensors */
	struct gw_file_list files;
	struct gw_map contents;		/* of those files, by digest */
	struct gw_assembly_tile *tiles; /* of the assembly that led to this version, or NULL */
	struct gw_diff_row *rows;	/* its plan, which the next assembly takes over, or NULL */
};

static inline unsigned gw_tensor_width(const struct gw_tensor *t)
{
	return gw_dtype_width((enum gw_dtype)t->dtype);
}

struct gw_assembly_tile {
	uint64_t last_at, last_sum; /* its newest fragment in the spool, which names the one before */
	uint32_t last_bytes, changes;
	atomic_int locked;	     /* while a fragment is added */
	uint64_t print[2], checksum; /* of its new bits */
};

/* What one thread needs to add changes to the spool. */
struct gw_spooler {
	uint64_t *elements;	  /* of a stretch's changes, in the tensor */
	uint32_t *places, *order; /* of the same: in their tiles; sorted by tile */
	struct gw_wr pending;	  /* fragments that are not written yet */
	uint64_t at, room;	  /* the part of the spool that is reserved for them */
};

struct gw_assembly_part;
struct gw_assembly_stretch;

/* Batches that have been read, and whose stretches wait until there are enough for all workers. */
struct gw_assembly_queue {
	uint8_t *batches;
	size_t bytes, room;
	struct gw_assembly_stretch *stretches;
	size_t count, most;
	struct gw_assembly_part *copies; /* that have ended, and are still to be compared with their twins */
};

struct gw_assembly_tensor {
	struct gw_assembly_tile *tiles;
	struct gw_assembly_part *parts;
	uint64_t covered; /* elements of parts that have ended, copies aside */
	int is_required;  /* even in a partial version */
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
	struct gw_diff_options diff_options;
	struct gw_diff diff; /* row i is tensor i; its files are those below */
	struct gw_file_list files;
	struct gw_diff_source source;
	struct gw_assembly_tensor *tensors;
	struct gw_assembly_tile *tiles; /* of all tensors */
	struct gw_scratch spool;
	struct gw_spooler *spoolers; /* one for each worker */
	/* of take */
	struct gw_assembly_rank *ranks;
	uint32_t rank_count;
	struct gw_assembly_queue queue;
	uint32_t *complete, complete_count; /* tensors, as they became so */
	int has_learned;		    /* the models, by an earlier attempt to write */
};

/* --- image_anchor.c --- */
/* Makes `contents` match `files`, from what is fresh in them or from the source, which may be NULL. What cannot be kept
 * is missed only by gw_image_anchor. */
void gw_image_keep_files(struct gw_image *im, const struct gw_image_source *from);

/* --- assembly_spool.c --- */
/* n changes of a tensor, at s->elements, which rise. */
int gw_spool_add(struct gw_assembly *a, struct gw_spooler *s, uint32_t tensor, const uint8_t *bits, size_t n);
int gw_spool_flush(struct gw_assembly *a, struct gw_spooler *s);
/* Places and new bits of a tile's changes, into w->changes; uses w->body. Places rise, unless fragments interleave or are
 * very many. */
int gw_spool_read(const struct gw_assembly *a, const struct gw_diff_row *r, uint32_t tile, struct gw_diff_worker *w,
		  size_t *n);

/* --- assembly_code.c --- */
/* Makes the assembly the source of its diff. */
void gw_assembly_join(struct gw_assembly *a);

#endif
