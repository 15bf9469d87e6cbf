/*
 * An image: the layout and the fingerprints of a version's served tensors, and the rest of its files. Its tiles are in one
 * stretch of memory, but only those that somebody has wanted. patch/assemble/assembly.h moves it from version to version. It
 * refers to nothing in the checkpoint or the patches that it was read from.
 */
#ifndef GW_PATCH_IMAGE_H
#define GW_PATCH_IMAGE_H

#include "base/pool.h"
#include "patch/diff/fold.h"

#define GW_IMAGE_DAMAGED "the base checkpoint was modified and will be reloaded; publish this version again"

struct gw_image;

/* A version, given as a checkpoint and the patches that follow it. */
struct gw_image_source {
	const struct gw_checkpoint *base; /* NULL if the first patch is an anchor */
	const struct gw_fold_patch *patches;
	uint32_t count;
	/* A patch that ends in the version, against which the tensors are verified. Without patches it may be NULL. */
	const struct gw_patch *last;
};

/* Lays the image out. `name` stands for it in messages. If the source has a base, gw_image_fill must follow. */
int gw_image_new(struct gw_image **out, const struct gw_image_source *from, const char *name);
/* The memory that it takes, which is never 0. */
uint64_t gw_image_bytes(const struct gw_image *im);
/* This says what the next fill reads, unless it is in memory already. */
void gw_image_want_all(struct gw_image *im, int only_scales);
uint64_t gw_image_wanted_bytes(const struct gw_image *im);
uint64_t gw_image_resident_bytes(const struct gw_image *im);
/* Whether all tiles are in memory, and whether they will be after the next fill. */
int gw_image_is_whole(const struct gw_image *im);
int gw_image_wants_whole(const struct gw_image *im);
/* Gives up the memory. Its tiles are wanted again, or else nothing is wanted any more. */
void gw_image_empty(struct gw_image *im, int wants_again);
/* Whether an assembly has found that the memory is not as it was left, or it has lost tensors. */
int gw_image_is_damaged(const struct gw_image *im);
/* While this is set, a fill puts zeros in place of a damaged tensor. See gw_assembly_restore. */
void gw_image_tolerate_loss(struct gw_image *im, int tolerates);
int gw_image_has_lost_tensors(const struct gw_image *im);
int gw_image_has_lost(const struct gw_image *im, uint32_t tensor);
/* Reads what is wanted into `memory`, which stays the same until the image is emptied, as it must be after an error. From a
 * source with a base, it reads everything. */
int gw_image_fill(struct gw_image *im, const struct gw_image_source *from, uint8_t *memory, struct gw_pool *pool,
		  struct gw_diag *why);
void gw_image_free(struct gw_image *im);
/* Writes a whole image as an anchor to opt->target, with the same bytes as gw_diff. */
int gw_image_anchor(const struct gw_image *im, struct gw_fs *fs, struct gw_pool *pool, const struct gw_diff_options *opt,
		    struct gw_diff_report *report, struct gw_diag *why);

/* The tensors, as a checkpoint without files. Each tensor's `offset` is in the memory. */
const struct gw_checkpoint *gw_image_checkpoint(const struct gw_image *im);
uint32_t gw_image_tensors(const struct gw_image *im);
const struct gw_tensor *gw_image_tensor(const struct gw_image *im, uint32_t i);
/* How tensor i is coded. The companion is one more than that tensor's number, or 0. */
void gw_image_coding(const struct gw_image *im, uint32_t i, uint8_t *axis, uint32_t *companion);
/* Two words for each tensor. */
const uint64_t *gw_image_prints(const struct gw_image *im);
/* A number, never 0, that stands for the tensors' names, dtypes, shapes and coding. */
uint64_t gw_image_layout(const struct gw_image *im);
/* Whether the version has a file of that name; and if `p` is not NULL, whether the file has those bytes. */
int gw_image_has_file(const struct gw_image *im, const char *name, const uint8_t *p, uint64_t bytes);
/* Lists the files that are not shards. Begin with *at = 0. Returns NULL after the last one. */
const char *gw_image_next_file(const struct gw_image *im, uint32_t *at);

#endif
