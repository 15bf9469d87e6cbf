/*
 * One patch for several: what gw_diff would write for the first and the last version, byte for byte, without the last
 * (and those between) being there.
 *
 * Each patch starts where the one before ends. Tensors are decoded a few at a time, as the diff reaches them. Memory is
 * that of a diff and the decoders', some 40 MiB a worker, and the largest tensor. A tensor counts twice if the patches
 * replace it or cut it along different axes. The fingerprints of the result are computed from the decoded bits.
 */
#ifndef GW_PATCH_FOLD_H
#define GW_PATCH_FOLD_H

#include "patch/diff/diff.h"
#include "patch/codec/patch.h"

struct gw_fold_patch {
	const struct gw_patch *pt;
	const char *name; /* for messages */
};

/* base == NULL where the first patch is one from nothing; n >= 1. GW_EBASE where the base is not what the first patch
 * starts from, or a patch does not start where the one before ends; GW_EFINGERPRINT, GW_EDIGEST where what comes out is
 * not what the patches promise. Options as of gw_diff; without an axis function tensors are cut as in the patches.
 * With a target, the result is the anchor of the last version, even if there is a base. */
int gw_fold(const struct gw_checkpoint *base, const struct gw_fold_patch *patches, uint32_t n, struct gw_fs *fs,
	    struct gw_pool *pool, const struct gw_diff_options *opt, const char *path, struct gw_diff_report *report,
	    struct gw_diag *why);

/* Writes a patch that changes no tensor and carries all files of the anchor's version. */
int gw_fold_files(const struct gw_patch *anchor, struct gw_fs *fs, struct gw_pool *pool, const char *path,
		  struct gw_diag *why);

/* The same, but the result starts from the version after the first `start` patches, so no checkpoint is needed. If patch
 * `start` is an anchor, the two versions may be unrelated. start < n. */
int gw_fold_from(uint32_t start, const struct gw_checkpoint *base, const struct gw_fold_patch *patches, uint32_t n,
		 struct gw_fs *fs, struct gw_pool *pool, const struct gw_diff_options *opt, const char *path,
		 struct gw_diff_report *report, struct gw_diag *why);

/* Writes the patch from the version after an anchor and its patches to a checkpoint. Both must have the same
 * names, dtypes and shapes. */
int gw_fold_to(const struct gw_checkpoint *next, const struct gw_fold_patch *patches, uint32_t n, struct gw_fs *fs,
	       struct gw_pool *pool, const struct gw_diff_options *opt, const char *path, struct gw_diff_report *report,
	       struct gw_diag *why);

/* All bits of one served tensor after the patches (n may be 0): *own is malloced, or NULL where the base holds them; then
 * *p lasts as long as that. The chain is not checked: compare fingerprints. */
int gw_fold_tensor(const struct gw_checkpoint *base, const struct gw_fold_patch *patches, uint32_t n, struct gw_pool *pool,
		   const char *tensor, uint8_t **own, const uint8_t **p, uint64_t *bytes, struct gw_diag *why);
/* The same for a file that is not a shard. */
int gw_fold_file(const struct gw_checkpoint *base, const struct gw_fold_patch *patches, uint32_t n, const char *file,
		 uint8_t **own, const uint8_t **p, uint64_t *bytes, struct gw_diag *why);

#endif
