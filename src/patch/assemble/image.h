/*
 * An image: all served tensors of a version in one stretch of memory, and what a patch has to say of its files. It is
 * the base that ranks compare with, and patch/assemble/assembly.h moves it from version to version. It keeps nothing of the
 * checkpoint that it was read from.
 */
#ifndef GW_PATCH_IMAGE_H
#define GW_PATCH_IMAGE_H

#include "base/pool.h"
#include "weights/checkpoint.h"

struct gw_image;

/* Of memory that it takes; never 0. */
uint64_t gw_image_bytes(const struct gw_checkpoint *c);
/* Reads a checkpoint folder into `memory`, which outlives the image. `next` has the files of the next version: it is
 * `c`, or the same folder without some files, and then the image is good for only one version. */
int gw_image_new(struct gw_image **out, const struct gw_checkpoint *c, const struct gw_checkpoint *next,
		 struct gw_fs *fs, struct gw_pool *pool, uint8_t *memory);
void gw_image_free(struct gw_image *im);

uint32_t gw_image_tensors(const struct gw_image *im);
/* Names rise; `offset` is in the memory. */
const struct gw_tensor *gw_image_tensor(const struct gw_image *im, uint32_t i);

#endif
