/* Turns a patch into an object in the store. These functions run on workers. */
#ifndef GW_DAEMON_DERIVE_NEW_OBJECT_H
#define GW_DAEMON_DERIVE_NEW_OBJECT_H

#include "daemon/common/meter.h"
#include "io/os/store/store.h"
#include "patch/assemble/assembly.h"
#include "patch/codec/patch.h"
#include "patch/diff/diff.h"
#include "trust/key.h"
#include "trust/root.h"

/* What a job for one policy works with. */
struct gw_workspace {
	const char *policy;
	const char *dir; /* for scratch files and the reverse bridge */
	struct gw_fs *fs;
	struct gw_store *store;
	const struct gw_root *root;
	struct gw_pool *pool;
	struct gw_meter *meter; /* NULL if nobody watches; otherwise `pool` is its pool */
	int reads_damaged; /* Chains open although pieces are damaged, because the reader verifies what it decodes. */
};

/* The fields of a manifest that do not follow from the patch. An anchor's `from` is ignored. */
struct gw_object_spec {
	enum gw_manifest_kind kind;
	uint8_t run[GW_RUN_BYTES];
	uint64_t from, to;
	struct gw_digest previous;
	struct gw_model_print adapter_base; /* of an adapter: the fingerprint of version `from` */
};

/* What is done with the bytes of a new object. */
struct gw_object_action {
	enum { GW_OBJECT_SIGN, GW_OBJECT_VERIFY, GW_OBJECT_REPAIR } kind;
	struct gw_signer signer;   /* SIGN: signs a new manifest */
	struct gw_bytes manifest;  /* VERIFY: the object is stored only if this signed manifest describes it */
	struct gw_object *damaged; /* REPAIR: gets its missing pieces, and nothing else is stored */
};

struct gw_new_object {
	struct gw_object_spec spec;
	struct gw_object_action action;
	struct gw_draft *draft; /* An anchor is encoded in place, at draft_offset, behind the room for its table. */
	uint64_t draft_offset;
	const struct gw_assembly *bodies; /* has what the patch's file lacks, or is NULL */
	uint64_t table_bytes;		  /* of the tensor table, or 0. A table of another size is refused. */
	int defers_sync;		  /* The object is stored without a sync, and is left open in `unsynced`. */
	/* Once it is stored: */
	struct gw_object *unsynced; /* The caller syncs and closes it. */
	char remark[256];	    /* as from gw_patch_remark */
	struct gw_digest id;
	uint64_t bytes;
	uint32_t pieces;
	uint8_t *manifest; /* from SIGN; the caller frees it, even after an error */
	size_t manifest_bytes;
};

struct gw_mapped_patch {
	struct gw_mapping bytes;
	struct gw_patch *patch;
};

int gw_mapped_patch_open(struct gw_mapped_patch *out, struct gw_fs *fs, const char *path, struct gw_diag *why);
void gw_mapped_patch_close(struct gw_mapped_patch *p, struct gw_fs *fs);

/* Begins the draft, and completes `opt` so that a diff writes its anchor there. Copy the report's offset to
 * draft_offset afterwards. */
int gw_new_object_begin(struct gw_new_object *o, const struct gw_workspace *ws, struct gw_diff_target *target,
			struct gw_diff_options *opt, struct gw_diag *why);
/* Writes the anchor of a checkpoint to the draft. */
int gw_new_object_encode(struct gw_new_object *o, const struct gw_workspace *ws, const struct gw_checkpoint *c,
			 struct gw_diff_options opt, struct gw_diff_report *report, struct gw_diag *why);
/* Carries out the action for the draft, or else for the patch file `path`. The draft is gone afterwards. */
int gw_new_object_finish(struct gw_new_object *o, const struct gw_workspace *ws, const char *path, struct gw_diag *why);
/* Removes the draft, if there is one. */
void gw_new_object_abandon(struct gw_new_object *o);

/* Reads a manifest from this host's store, without its digests and without checking its signature again. */
int gw_stored_manifest(struct gw_store *store, const struct gw_digest *id, struct gw_manifest *out);

#endif
