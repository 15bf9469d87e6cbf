/*
 * The next version of an image, and the patch that leads to it. The version comes either in the batches of a trainer's
 * ranks (patch/assemble/batch.h), or as tensors that this process has at hand:
 *
 *     new;  take, take, …, check;  write;  when that is durable: advance;  free
 *     new;  put, put, …;           write;  when that is durable: advance;  free
 *
 * Ranks that own tiles (patch/assemble/share.h) go through their passes independently of each other:
 *
 *     take, …;  corrections, …;  begin_pass;  take, …;  choose_models;  begin_pass;  take, …
 *
 * `check` then comes when all have claimed their parts, and `want_tiles` when all have proposed.
 *
 * Changes are sorted by tile as they come, however the tensors were cut, and wait in patch/assemble/scratch.h. The image
 * is not written before `advance`. Unless ranks own tiles, the patch has the same bytes as that of gw_diff.
 *
 * Several workers may `put` at the same time; all else runs alone. After an error of take, put or check only free is left.
 */
#ifndef GW_PATCH_ASSEMBLY_H
#define GW_PATCH_ASSEMBLY_H

#include "patch/assemble/batch.h"
#include "patch/diff/diff.h"
#include "patch/assemble/image.h"

/* What the names of its files begin with; a crash leaves them. */
#define GW_ASSEMBLY_SCRATCH "scratch-"

struct gw_assembly;

struct gw_assembly_options {
	uint32_t ranks;
	const struct gw_checkpoint *files; /* that the version has, until `advance` is done; NULL: those of the image */
	uint64_t memory_bytes;		   /* beyond these, changes wait in a file in `dir` */
	struct gw_fs *fs;
	const char *dir;
	struct gw_pool *pool;
	int compact; /* as in gw_diff_options */
	struct gw_progress *watch; /* sees the work of `write`; may be NULL */
	const struct gw_diff_options *diff; /* further options for `write`; may be NULL */
};

/* One at a time for an image and a folder. */
int gw_assembly_new(struct gw_assembly **out, struct gw_image *base, const struct gw_assembly_options *opt,
		    struct gw_diag *why);
void gw_assembly_free(struct gw_assembly *a);

/* Before its first batch: whether the rank sends claims and coded tiles. Any other rank, and `put`, need an image that is whole. */
void gw_assembly_expect_claims(struct gw_assembly *a, uint32_t rank, int owns_tiles);
/* A rank that has lost its connection begins again with the claims. Batches of the first two passes must not be taken twice. */
void gw_assembly_begin_pass(struct gw_assembly *a, uint32_t rank, enum gw_batch_pass pass);
/* A rank's next batch: hostile bytes, which are copied first. Messages name ranks and tensor. GW_EDUPLICATE: put twice,
 * or parts overlap. The pool sorts the changes of several batches at once, so errors of the disk may come with a later call.
 * Batches of claims and bodies are not copied, and those of different ranks may be taken at the same time. */
int gw_assembly_take(struct gw_assembly *a, uint32_t rank, const uint8_t *batch, size_t n, struct gw_diag *why);
/* The same for a batch that has only proposals, and GW_EMALFORMED for any other. Those of different ranks may be taken at
 * the same time. */
int gw_assembly_take_proposals(struct gw_assembly *a, uint32_t rank, const uint8_t *batch, size_t n, struct gw_diag *why);
/* Finishes the batches that were taken. `check` includes it. */
int gw_assembly_drain(struct gw_assembly *a, struct gw_diag *why);

/* New bytes `at` to `at + n` of the image's tensor, on a worker of the pool. No byte may be put twice. */
int gw_assembly_put(struct gw_assembly *a, uint32_t tensor, uint64_t at, const uint8_t *bits, uint64_t n, unsigned worker);
/* Puts each tensor of the image whose entry is not NULL. Most are compared only while `write` encodes them, so their bits must
 * last until that has succeeded. */
int gw_assembly_put_all(struct gw_assembly *a, const uint8_t *const *bits);

/* Whether any element of the image's tensor i was put. */
int gw_assembly_has(const struct gw_assembly *a, uint32_t i);
/* Tensor i, of which nothing was put, keeps its bits. Several workers may keep and tie at the same time. */
void gw_assembly_keep(struct gw_assembly *a, uint32_t i);
/* The same, but it gets the new bits of tensor `twin`, whose old bits equal its own. */
void gw_assembly_tie(struct gw_assembly *a, uint32_t i, uint32_t twin);
/* GW_ETRUNC unless every element of every tensor was put. partial: or none of a tensor. GW_EFINGERPRINT: two ranks put
 * the same part with different bits. */
int gw_assembly_check(struct gw_assembly *a, int partial, struct gw_diag *why);

/* The rank has made all its claims, and its old bits are guesses. */
void gw_assembly_ask_corrections(struct gw_assembly *a, uint32_t rank);
/* Checks the next few tensors of those ranks. Returns whether gw_assembly_make_corrections must follow. */
int gw_assembly_plan_corrections(struct gw_assembly *a);
/* The source may be empty if the image is whole. `steps_back` is a hint at the version that the ranks hold, or 0. */
int gw_assembly_make_corrections(struct gw_assembly *a, const struct gw_image_source *from, uint64_t steps_back,
				 struct gw_diag *why);
/* Writes the rank's next pub_old, and returns its size. That is 0 if it needs no more for those tensors. */
size_t gw_assembly_next_corrections(struct gw_assembly *a, uint32_t rank, uint8_t out[GW_OLD_BITS_MAX]);
int gw_assembly_is_corrected(const struct gw_assembly *a, uint32_t rank);
/* Wants the tiles that the ranks have left to the daemon. The caller then fills the image. */
int gw_assembly_want_tiles(struct gw_assembly *a, struct gw_diag *why);
/* Writes the coding tables for the ranks that have proposed. A later call only adds tables for further dtypes.
 * `is_final` says that all have proposed, and that the image has the daemon's tiles. */
int gw_assembly_choose_models(struct gw_assembly *a, int is_final, struct gw_wr *models);

/* For an image that has lost tensors, before `write`: puts the new bits into its memory. If they are those of its own
 * version, the image is intact again, and the patch is empty. Otherwise gw_image_anchor takes the place of `write`. */
int gw_assembly_restore(struct gw_assembly *a, struct gw_diag *why);

/* The patch, as a scratch file that is not synced. Unless it `has_bodies`, those of the tiles stay in the assembly, and
 * the file has a hole in their place. May be tried again. */
int gw_assembly_write(struct gw_assembly *a, const char *path, int has_bodies, struct gw_diff_report *report,
		      struct gw_diag *why);
/* On workers of the pool: reads n bytes of the whole patch. `file` is that file, and may be NULL for bytes of its hole. */
int gw_assembly_read(const struct gw_assembly *a, const uint8_t *file, uint64_t at, size_t n, uint8_t *out, unsigned worker);
/* The image becomes the new version. It is emptied if a rank has coded a tile that it holds, without sending the changes
 * too. After an error it is neither version. Only free is left. */
int gw_assembly_advance(struct gw_assembly *a);

#endif
