/*
 * The next version of an image, put together from the batches of its ranks (patch/assemble/batch.h), and the patch that leads to
 * it.
 *
 *     new;  take, take, … and beside that code, code, …;  check;  write;  when that is durable: advance;  free
 *
 * Changes are sorted by tile as they come, however the ranks cut the tensors, and wait in patch/assemble/scratch.h: memory is
 * that of a diff, 80 MiB and 144 bytes a tile, at any density. The image is not written before `advance`.
 *
 * A tensor that is complete is coded while others still come, with the models that were learned from the version
 * before. Where there are none, or the number of changes turns out to differ from that version's by over a quarter,
 * `write` learns anew and codes all. So, unlike gw_diff's, the patch's bytes depend on what came before.
 *
 * One `take` and one `code` may run at the same time; all else runs alone. After an error of take, code or check only
 * free is left.
 */
#ifndef GW_PATCH_ASSEMBLY_H
#define GW_PATCH_ASSEMBLY_H

#include "patch/diff/diff.h"
#include "patch/assemble/image.h"

/* What the names of its files begin with; a crash leaves them. */
#define GW_ASSEMBLY_SCRATCH "scratch-"

struct gw_assembly;

/* One at a time for an image and a folder. */
int gw_assembly_new(struct gw_assembly **out, struct gw_image *base, uint32_t ranks, struct gw_fs *fs, const char *dir,
		    struct gw_pool *pool, struct gw_diag *why);
void gw_assembly_free(struct gw_assembly *a);

/* A rank's next batch: hostile bytes, but nobody changes them meanwhile. Messages name ranks and tensor. GW_EDUPLICATE:
 * put twice, or parts overlap; GW_EFINGERPRINT: two ranks put the same part with different bits. */
int gw_assembly_take(struct gw_assembly *a, uint32_t rank, const uint8_t *batch, size_t n, struct gw_diag *why);

/* Whether `code` has anything to do; not while that runs. */
int gw_assembly_can_code(struct gw_assembly *a);
/* Some milliseconds' worth of tiles, on at most so many of the pool's workers. */
int gw_assembly_code(struct gw_assembly *a, unsigned workers, struct gw_diag *why);

/* Whether any element of the image's tensor i was put. */
int gw_assembly_has(const struct gw_assembly *a, uint32_t i);
/* Tensor i, of which nothing was put, keeps its bits. */
void gw_assembly_keep(struct gw_assembly *a, uint32_t i);
/* GW_ETRUNC unless every element of every tensor was put. partial: or none of a tensor. */
int gw_assembly_check(struct gw_assembly *a, int partial, struct gw_diag *why);
/* The patch, as a scratch file that is not synced. from_print is that of the image as it lies. May be tried again.
 */
int gw_assembly_write(struct gw_assembly *a, const char *path, struct gw_diff_report *report, struct gw_diag *why);
/* The image becomes the new version. After an error it is neither. */
int gw_assembly_advance(struct gw_assembly *a);

#endif
