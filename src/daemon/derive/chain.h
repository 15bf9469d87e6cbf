/*
 * A chain is a stored anchor and the stored patches that lead from it to a version. These functions read it where it lies
 * in the store, a few tensors at a time (patch/diff/fold.h), and never unpack it. Everything runs on workers.
 */
#ifndef GW_DAEMON_DERIVE_CHAIN_H
#define GW_DAEMON_DERIVE_CHAIN_H

#include "daemon/derive/new_object.h"
#include "patch/assemble/image.h"

struct gw_archive_version;
struct gw_rebuild_from;

/* A patch file that is the last link of a chain, and the manifest and the version at which the stored links end. */
struct gw_chain_file {
	const char *path; /* NULL for none */
	struct gw_digest previous;
	uint64_t from;
};

struct gw_chain {
	struct gw_head_entry anchor;
	struct gw_digest cumulative; /* the cumulative patch from the anchor's version, or zero */
	struct gw_digest last;	     /* the manifest that ends in `version`; each names the one before it */
	uint64_t version;
	uint32_t bridges; /* how many of the patches begin a run; the anchor is then of an earlier one */
	const struct gw_rebuild_from *listed; /* if set, it lists the patches, in place of `cumulative` and `last` */
	struct gw_chain_file file; /* With one, the store need not have `last`. */
};

static inline struct gw_chain gw_chain_of_anchor(struct gw_head_entry anchor)
{
	return (struct gw_chain){.anchor = anchor, .last = anchor.manifest, .version = anchor.to};
}

/*
 * Lists the chain to a version of the archive (board/archive.h). Returns GW_ENOMEM or 0.
 *
 * Unlike the functions below, it runs on the loop's thread. Pass the chain to them to read the tensors, and then free it.
 * Nothing keeps the objects from being evicted until they are opened, which then fails with GW_ENOENT.
 */
int gw_chain_of_stored(struct gw_chain *out, const struct gw_archive_version *v);
/* Frees what gw_chain_of_stored has allocated. A zeroed chain is fine. */
void gw_chain_free_found(struct gw_chain *c);

/* The version after a chain and then a patch file. One of the two may be NULL. */
struct gw_stored_version {
	const struct gw_chain *chain;
	const char *file;
};

/*
 * These two prove the chain, because they compute fingerprints from the decoded bits. They return GW_ENOPATH if a chain
 * that this host has published matches the digests of its manifests, but does not lead to the signed fingerprint.
 */
/* Writes the patch from the anchor's version to the chain's. */
int gw_chain_fold(const struct gw_chain *c, const struct gw_workspace *ws, const char *path, struct gw_diff_report *report,
		  struct gw_diag *why);
/* Writes the anchor of the chain's version to the draft of `o`. The patch file `step`, unless NULL, extends the chain. */
int gw_chain_encode_anchor(const struct gw_chain *c, const struct gw_workspace *ws, const char *step,
			   struct gw_new_object *o, struct gw_diff_report *report, struct gw_diag *why);

/* Writes the patch between two versions, each of which begins with an anchor. `report` may be NULL. */
int gw_chain_compare(struct gw_stored_version old, struct gw_stored_version next, const struct gw_workspace *ws,
		     const struct gw_diff_options *opt, const char *path, struct gw_diff_report *report, struct gw_diag *why);
/* Writes the patch of gw_fold_files for the chain's anchor. GW_ELIMIT if it has no file that a copy of the model may lack. */
int gw_chain_fold_files(const struct gw_chain *c, const struct gw_workspace *ws, const char *path, struct gw_diag *why);

/* Opens the chain's anchor and patches, which stay readable even if the store drops them. */
struct gw_chain_reader;
int gw_chain_open(struct gw_chain_reader **out, const struct gw_chain *c, const struct gw_workspace *ws, struct gw_diag *why);
const struct gw_image_source *gw_chain_source(const struct gw_chain_reader *r);
/* `err` is that of the work that read it, and may have the objects audited. Returns it, or an error if a file has shrunk. */
int gw_chain_close(struct gw_chain_reader *r, int err);
/* Opens the chain, calls `read`, and closes it. */
int gw_chain_read(const struct gw_chain *c, const struct gw_workspace *ws,
		  int (*read)(void *ctx, const struct gw_image_source *from), void *ctx, struct gw_diag *why);

/* GW_ENOSPACE unless the disk has room for another anchor like the chain's. Work that ran out of space only at its end
 * would fill the disk under the steps each time. */
int gw_chain_check_room(const struct gw_chain *c, const struct gw_workspace *ws, struct gw_diag *why);
/* A new name in the workspace that the next start sweeps; malloced. */
char *gw_workspace_scratch_path(const struct gw_workspace *ws);

#endif
