/*
 * A chain is a stored anchor and the stored patches that lead from it to a version. These functions make one patch, an
 * anchor or a checkpoint directory of it. The directories base-VERSION in the workspace are only a cache, and a version
 * has none until it is needed. Everything runs on workers.
 */
#ifndef GW_DAEMON_DERIVE_CHAIN_H
#define GW_DAEMON_DERIVE_CHAIN_H

#include "daemon/derive/new_object.h"
#include "patch/assemble/image.h"

struct gw_rebuild_from;

struct gw_chain {
	struct gw_head_entry anchor;
	struct gw_digest cumulative; /* the cumulative patch from the anchor's version, or zero */
	struct gw_digest last;	     /* the manifest that ends in `version`; each names the one before it */
	uint64_t version;
	uint32_t bridges; /* how many of the patches begin a run; the anchor is then of an earlier one */
	const struct gw_rebuild_from *listed; /* if set, it lists the patches, in place of `cumulative` and `last` */
};

static inline struct gw_chain gw_chain_of_anchor(struct gw_head_entry anchor)
{
	return (struct gw_chain){.anchor = anchor, .last = anchor.manifest, .version = anchor.to};
}

/* Writes the patch from the anchor's version to the chain's. `newest` is as for gw_fold_with. */
int gw_chain_fold(const struct gw_chain *c, const struct gw_workspace *ws, const struct gw_fold_newest *newest,
		  const char *path, struct gw_diff_report *report, struct gw_diag *why);
/* Writes the anchor of the chain's version to the draft of `o`. The patch file `step`, unless NULL, extends the chain. */
int gw_chain_encode_anchor(const struct gw_chain *c, const struct gw_workspace *ws, const char *step,
			   struct gw_new_object *o, struct gw_diff_report *report, struct gw_diag *why);
/* Writes the patch from `base`, with all files. The stored patch `first` leads from there to the anchor's version, and is
 * NULL if that is `base`. `step` is as above. */
int gw_chain_fold_from(const struct gw_chain *c, const struct gw_workspace *ws, const struct gw_checkpoint *base,
		       const struct gw_digest *first, const char *step, const char *path, struct gw_diag *why);
/* Writes the patch of gw_fold_files for the chain's anchor. GW_ELIMIT if it has no file that a copy of the model may lack. */
int gw_chain_fold_files(const struct gw_chain *c, const struct gw_workspace *ws, const char *path, struct gw_diag *why);
/* Writes the version of the chain's anchor to a directory. */
int gw_chain_unpack_anchor(const struct gw_chain *c, const struct gw_workspace *ws, const char *dir, struct gw_diag *why);

/* Calls `read` with the sources of the chain's version, the cheapest first, until it succeeds: the version's directory,
 * the anchor's directory and the patches, and the anchor itself and the patches. A damaged directory is removed. */
int gw_chain_read(const struct gw_chain *c, const struct gw_workspace *ws,
		  int (*read)(void *ctx, const struct gw_image_source *from), void *ctx, struct gw_diag *why);

/* Makes the directory of the chain's version, unless it exists. */
int gw_chain_restore(const struct gw_chain *c, const struct gw_workspace *ws, struct gw_diag *why);
/* The same, and opens it. One that exists is compared with what was published, and made again if it differs. */
int gw_chain_open_directory(const struct gw_chain *c, const struct gw_workspace *ws, struct gw_checkpoint **out,
			    struct gw_diag *why);

/* Removes all directories of versions, each atomically and durably, because a new run will use their names. */
int gw_workspace_clear(const struct gw_workspace *ws, struct gw_diag *why);
/* A new name in the workspace that the next start sweeps; malloced. */
char *gw_workspace_scratch_path(const struct gw_workspace *ws);
/* DIR/base-VERSION, malloced. */
char *gw_version_directory(const char *dir, uint64_t version);

#endif
