/*
 * Writes the files of an anchor. The chunks of its tensors are decoded and written on all workers and in any order, so
 * this can begin while the anchor is still arriving. It checks no tensor's fingerprint, so the caller verifies the
 * directory afterwards with gw_match_path.
 */
#ifndef GW_PATCH_UNPACK_H
#define GW_PATCH_UNPACK_H

#include "patch/disk/disk.h"

struct gw_unpack;

struct gw_unpack_options {
	struct gw_fs *fs;
	struct gw_pool *pool;
	struct gw_progress *watch; /* may be NULL */
	/* Whether bytes `at` to `at + n` of the patch have arrived and match their signed digests. The bodies' own
	 * check words are then not computed. If it is NULL, the whole patch is there but has not been verified. */
	int (*is_verified)(void *ctx, uint64_t at, uint64_t n);
	void *ctx;
};

/* Where the tables begin in a patch, judging by its header alone. */
enum { GW_UNPACK_HEADER_BYTES = 128 };
uint64_t gw_unpack_tables_at(const uint8_t *header);
/* Where the bodies of the anchor's files begin. They end with the patch, and must be there for gw_unpack_new. */
uint64_t gw_unpack_files_at(const struct gw_patch *anchor);

/* Writes all but the served tensors into `dir`, an empty directory. The anchor and `dir` outlive the result. */
int gw_unpack_new(struct gw_unpack **out, const struct gw_patch *anchor, const char *dir,
		  const struct gw_unpack_options *opt, struct gw_diag *why);
/* Writes a batch of the chunks that have arrived. Returns how many those were, or an error. */
int gw_unpack_some(struct gw_unpack *u, struct gw_diag *why);
/* Writes the rest, which must have arrived, and syncs the files. `report` may be NULL. */
int gw_unpack_finish(struct gw_unpack *u, struct gw_disk_report *report, struct gw_diag *why);
void gw_unpack_free(struct gw_unpack *u);

#endif
