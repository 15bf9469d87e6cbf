/* Inside an assembly: assembly.c makes one, _take.c reads batches and knows who put what, _claim.c deals with ranks that own
 * tiles, _correct.c gives them old bits, _restore.c takes lost ones from them,
 * _put.c compares tensors that are at hand, _spool.c keeps changes by tile, _code.c makes the patch of them. */
#ifndef GW_PATCH_ASSEMBLY_INSIDE_H
#define GW_PATCH_ASSEMBLY_INSIDE_H

#include <stdatomic.h>

#include "base/arena.h"
#include "base/map.h"
#include "patch/assemble/assembly.h"
#include "patch/assemble/batch.h"
#include "patch/assemble/file_list.h"
#include "patch/assemble/scratch.h"

struct gw_image_tile {
	uint64_t checksum; /* of its bits, while it is resident */
	enum { GW_TILE_ABSENT, GW_TILE_WANTED, GW_TILE_RESIDENT } state;
};

struct gw_assembly_proposal {
	struct gw_wr model; /* a row of a patch's table of models without the dtype, or empty */
	uint64_t weight;    /* about how many changes its rank has to code */
	uint64_t previous_weight; /* in the version before, or 0 */
	uint64_t assembly;	  /* as the image counts them */
};

struct gw_image {
	struct gw_arena arena;
	uint8_t *memory;
	struct gw_tensor *tensors;
	uint32_t count;
	uint64_t bytes;
	struct gw_checkpoint *checkpoint; /* of those tensors */
	struct gw_file_list files;
	struct gw_map contents;	  /* of those files, by digest */
	struct gw_diff_row *rows; /* the plan that each assembly borrows */
	uint64_t (*prints)[2], print[2], layout;
	struct gw_image_tile *tiles;
	uint64_t *first_tiles; /* of each tensor, and then the number of all tiles */
	uint64_t elements, tensor_bytes, resident_bytes, wanted_bytes;
	int wants_scales; /* None of them is absent. */
	atomic_int is_damaged;
	int tolerates_loss;
	uint8_t *is_lost; /* for each tensor */
	atomic_int has_lost_tensors;
	atomic_int has_forwarded_patches; /* to ranks, for a version that is not published yet */
	struct gw_assembly_proposal *proposals[GW_PATCH_DTYPES]; /* the latest of each possible rank, or NULL */
	uint64_t assemblies;
};

static inline struct gw_image_tile *gw_image_tile(const struct gw_image *im, uint32_t tensor, uint32_t tile)
{
	return &im->tiles[im->first_tiles[tensor] + tile];
}

static inline unsigned gw_tensor_width(const struct gw_tensor *t)
{
	return gw_dtype_width((enum gw_dtype)t->dtype);
}

static inline void gw_assembly_lock(atomic_int *locked)
{
	while (atomic_exchange_explicit(locked, 1, memory_order_acquire))
		continue;
}

struct gw_assembly_tile {
	uint64_t last_at, last_sum; /* its newest fragment in the spool, which names the one before */
	uint32_t last_bytes, changes;
	atomic_int locked;	     /* while a fragment is added */
	int is_left;		     /* by a rank, to the daemon */
	atomic_int has_body;	     /* from a rank; replicas may send it at the same time */
	struct gw_diff_coded coded;  /* Its size is 0 until a rank or `write` has made a body. */
	uint64_t body_at, body_sum;  /* in the spool */
};

/* What one thread needs to add changes to the spool. */
struct gw_spooler {
	uint64_t *elements;	  /* of a stretch's changes, in the tensor */
	uint32_t *places, *order; /* of the same: in their tiles; sorted by tile */
	struct gw_wr pending;	  /* fragments that are not written yet */
	uint64_t at, room;	  /* the part of the spool that is reserved for them */
};

struct gw_assembly_part {
	struct gw_assembly_part *next;
	struct gw_assembly_part *first; /* of those with this box: its changes are kept, the others' only summed */
	uint64_t old_print[2], new_print[2]; /* A plain part, which is no claim, begins with zeros. */
	uint32_t rank, tensor, claim;
	enum gw_correction correction;
	uint8_t *data; /* of the correction, until it is sent */
	size_t data_bytes;
	uint64_t ranges[];
};

struct gw_assembly_stretch;

/* Batches that have been read, and whose stretches wait until there are enough for all workers. */
struct gw_assembly_queue {
	uint8_t *batches;
	size_t bytes, room;
	struct gw_assembly_stretch *stretches;
	size_t count, most;
};

struct gw_assembly_tensor {
	struct gw_assembly_tile *tiles;
	struct gw_assembly_part *parts;
	const uint8_t *new_bits; /* of put_all, if they are compared while they are encoded; otherwise NULL */
	atomic_int locked; /* while a rank adds a part */
	uint64_t covered; /* elements of parts that have ended, copies aside */
	int is_required;  /* even in a partial version */
	uint32_t twin;	  /* one more than the number of the tensor whose new bits it gets, or 0 */
	int is_claimed, has_plain_parts, has_left_tiles, was_corrected_from_memory;
	uint64_t new_print[2]; /* as it is claimed */
	const struct gw_assembly_part *odd_replica; /* whose bits differ from those of the first, or NULL */
};

struct gw_assembly_rank {
	/* The plain part that it is in the middle of: */
	struct gw_assembly_part *part; /* NULL: none */
	uint32_t tensor;
	struct gw_box box;
	uint64_t done; /* elements */
	int owns_tiles, wants_corrections;
	enum gw_batch_pass pass;
	struct gw_arena parts;
	struct gw_wr claims; /* pointers to its parts */
	uint32_t corrected;  /* the claims that need no more old bits */
	uint64_t corrected_bytes; /* of the next one */
	/* The tile of that tensor whose body is arriving, unless coded.size is 0: */
	uint32_t tile;
	uint64_t tile_bytes;
	struct gw_diff_coded coded;
	struct gw_wr body;
	uint64_t spool_at, spool_end; /* what is reserved for its next bodies */
};

/* Returns NULL if the rank has made no claim with that number. */
static inline struct gw_assembly_part *gw_assembly_claim(const struct gw_assembly_rank *k, uint32_t i)
{
	return i < k->claims.n / sizeof(void *) ? ((struct gw_assembly_part **)(void *)k->claims.p)[i] : NULL;
}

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
	atomic_int has_ties;
	atomic_int proposals_locked; /* while room is made for those of a dtype */
	_Atomic uint64_t parts_bytes; /* of all ranks */
	int has_learned;		    /* the models, by an earlier attempt to write */
	/* of ranks that own tiles */
	uint32_t window_first, window_end; /* the tensors that are being corrected */
	uint64_t steps_back;
	int may_forward_patches; /* A stored patch may be damaged, so the attempt after a failure reads them here. */
	uint64_t own_changes[GW_PATCH_DTYPES]; /* about how many the daemon has to code */
};

/* --- image.c and image_fill.c --- */
/* Makes the model's fingerprint from those of the tensors. */
void gw_image_sum_prints(struct gw_image *im);
void gw_image_want_tile(struct gw_image *im, uint32_t tensor, uint32_t tile);
/* Makes the tile resident. `bits` are those of the whole tensor, in the image or elsewhere, and `room` holds a tile. */
void gw_image_keep_tile(struct gw_image *im, uint32_t i, uint32_t tile, const uint8_t *bits, uint8_t *room);
/* Runs n tasks on the pool. Each worker has its own reader of the source. */
struct gw_chain;
typedef int gw_image_source_task(void *ctx, struct gw_chain *reader, uint32_t i, unsigned worker);
int gw_image_source_run(const struct gw_image_source *from, struct gw_pool *pool, uint32_t n, gw_image_source_task *task,
			void *ctx, struct gw_diag *why);
/* Decodes tensor i into `bits`, and verifies its fingerprint. */
int gw_image_read_tensor(struct gw_image *im, struct gw_chain *reader, uint32_t i, uint8_t *bits);

/* --- assembly_correct.c --- */
void gw_assembly_forget_corrections(struct gw_assembly_rank *k);

/* --- assembly_restore.c --- */
int gw_assembly_take_old_bits(struct gw_assembly *a, const struct gw_assembly_part *p, struct gw_rd *r);
/* Afterwards the image has lost no tensor: it has their old bits from the ranks, or it is empty. */
void gw_assembly_end_collection(struct gw_assembly *a);

/* --- assembly_put.c --- */
/* The rows belong to the image, which may then be freed before the assembly. */
void gw_assembly_release_rows(struct gw_assembly *a);
/* Writes the changes into the resident tiles. */
int gw_assembly_advance_memory(struct gw_assembly *a);

/* --- assembly_take.c --- */
/* Gives each tied tensor what has come for its twin. */
void gw_assembly_copy_ties(struct gw_assembly *a);

/* --- assembly_claim.c --- */
/* For gw_pool_ranges: compares the replicas of tensors, and adds up their new fingerprints. */
int gw_assembly_sum_prints(void *assembly, size_t from, size_t to);
/* Each reads the rest of a record with that number. */
int gw_assembly_take_proposal(struct gw_assembly *a, uint32_t rank, uint32_t bytes, struct gw_rd *r);
int gw_assembly_take_tile(struct gw_assembly *a, struct gw_assembly_rank *k, uint32_t part, struct gw_rd *r);
int gw_assembly_take_body(struct gw_assembly *a, struct gw_assembly_rank *k, uint32_t bytes, struct gw_rd *r,
			  struct gw_diag *why);

/* --- image_anchor.c --- */
/* Makes `contents` match `files`, from what is fresh in them or from the source, which may be NULL. What cannot be kept
 * is missed only by gw_image_anchor. */
void gw_image_keep_files(struct gw_image *im, const struct gw_image_source *from);

/* --- assembly_spool.c --- */
/* n changes of a tensor, at s->elements, which rise. */
int gw_spool_add(struct gw_assembly *a, struct gw_spooler *s, uint32_t tensor, const uint8_t *bits, size_t n);
int gw_spool_add_tile(struct gw_assembly *a, struct gw_spooler *s, struct gw_assembly_tile *t, const struct gw_tile_changes *c,
		      unsigned width);
int gw_spool_add_body(struct gw_assembly *a, struct gw_spooler *s, struct gw_assembly_tile *t, const uint8_t *body);
int gw_spool_flush(struct gw_assembly *a, struct gw_spooler *s);
/* Places and new bits of a tile's changes, into w->changes; uses w->body. Places rise, unless fragments interleave or are
 * very many. */
int gw_spool_read(const struct gw_assembly *a, const struct gw_diff_row *r, uint32_t tile, struct gw_diff_worker *w,
		  size_t *n);

/* --- assembly_code.c --- */
/* Makes the assembly the source of its diff. */
void gw_assembly_join(struct gw_assembly *a);
/* Completes the spool, and learns the models from the daemon's own tiles unless it has them. */
int gw_assembly_learn(struct gw_assembly *a);

#endif
