/*
 * An image: all served tensors of a version in one stretch of memory, and the rest of its files. It is
 * the base that each new version is compared with, and patch/assemble/assembly.h moves it from version to version. It
 * refers to nothing in the checkpoint or the patches that it was read from.
 */
#ifndef GW_PATCH_IMAGE_H
#define GW_PATCH_IMAGE_H

#include "base/pool.h"
#include "patch/diff/fold.h"

struct gw_image;

/* A version, given as a checkpoint and the patches that follow it. */
struct gw_image_source {
	const struct gw_checkpoint *base; /* NULL if the first patch is an anchor */
	const struct gw_fold_patch *patches;
	uint32_t count;
	/* A patch that ends in the version, against which the tensors are verified. Without patches it may be NULL. */
	const struct gw_patch *last;
};

/* Lays the image out. `name` stands for it in messages. */
int gw_image_new(struct gw_image **out, const struct gw_image_source *from, const char *name);
/* The memory that it takes, which is never 0. */
uint64_t gw_image_bytes(const struct gw_image *im);
/* Reads the tensors into `memory`, which outlives the image. After an error the image can only be freed. */
int gw_image_fill(struct gw_image *im, const struct gw_image_source *from, uint8_t *memory, struct gw_pool *pool,
		  struct gw_diag *why);
void gw_image_free(struct gw_image *im);
/* Writes the version as an anchor to opt->target, with the same bytes as gw_diff. */
int gw_image_anchor(const struct gw_image *im, struct gw_fs *fs, struct gw_pool *pool, const struct gw_diff_options *opt,
		    struct gw_diff_report *report, struct gw_diag *why);

/* The tensors, as a checkpoint without files. Each tensor's `offset` is in the memory. */
const struct gw_checkpoint *gw_image_checkpoint(const struct gw_image *im);
uint32_t gw_image_tensors(const struct gw_image *im);
const struct gw_tensor *gw_image_tensor(const struct gw_image *im, uint32_t i);
/* Whether the version has a file of that name; and if `p` is not NULL, whether the file has those bytes. */
int gw_image_has_file(const struct gw_image *im, const char *name, const uint8_t *p, uint64_t bytes);

#endif
