/*
 * One publication, from two checkpoints to a signed object in the store. Runs on a worker; touches nothing of
 * the loop.
 */
#ifndef GW_DAEMON_PUBLISH_JOB_H
#define GW_DAEMON_PUBLISH_JOB_H

#include "base/pool.h"
#include "daemon/common/meter.h"
#include "daemon/publish/bridge_list.h"
#include "daemon/publish/publish.h"
#include "export/model_config.h"
#include "io/os/store.h"
#include "patch/diff/diff.h"
#include "patch/codec/patch.h"

struct gw_base;
struct gw_divergence;

struct gw_publish_job {
	/* given */
	const char *policy, *dir; /* dir: STATE/publish/POLICY, is there */
	struct gw_fs *fs;
	struct gw_pool *pool;
	struct gw_meter *meter;   /* NULL if nobody watches; otherwise `pool` is its pool */
	struct gw_store *store;
	const struct gw_root *root;
	struct gw_signer release;
	const char *source;       /* the checkpoint to publish, */
	struct gw_assembly *assembly; /* or what ranks put */
	struct gw_base *resident; /* the publisher's, for publications of versions */
	int base_in_file;         /* publish.base */
	int compact;              /* publish.compact */
	int refuses_non_finite;   /* publish.non_finite */
	struct gw_divergence *divergence; /* of the policy, or NULL */
	int has_base;             /* this is not the first version of its run */
	const char *spare;        /* a folder that gives way where the disk is full, or NULL */
	int anchor;
	enum gw_publish_folder folder;
	char keep[1025];          /* as in the request */
	int has_version;          /* `to` was asked for */
	int new_run;              /* the folders that are there are of another */
	int rewinds;              /* `to` is not above `from`; unless it is that very version, a new run begins with it */
	int is_trainers_checkpoint; /* as in the request */
	int same_only;            /* `to` is published: nothing but its very content is right */
	uint8_t run[GW_RUN_BYTES];
	uint64_t from, to;
	struct gw_digest previous; /* the manifest that ends in `from` */
	struct gw_head_entry start; /* the newest anchor */
	struct gw_digest skip;     /* from there, or zero */
	struct gw_head_entry newest; /* the newest version when the job began, and the manifest that ends in it */
	struct gw_bridges bridges; /* those that are listed; a job that makes an anchor puts its own in their place */
	int is_bridge;            /* the object is one, and `previous` ends in its source */
	const struct gw_rebuild_from *rebuilds_from; /* takes the place of `previous` and `skip`, or is NULL */
	int adapter;              /* the object is one, for the base versions `from` to `to`, */
	struct gw_model_print base_print; /* the first of which has this fingerprint */
	int rebuilds;             /* signed_bytes is given, and the object must be the one that it describes */
	struct gw_object *repairs; /* gets its missing pieces from what is built, and nothing is signed; or NULL */
	/* made */
	struct gw_stopwatch watch;
	struct gw_checkpoint *given; /* what `source` names; it stays open until the head is announced */
	int owns_assembly;        /* it was made from `source` */
	int has_own_files;        /* the version that it leads to has those of `given` */
	struct gw_draft *draft;   /* holds an anchor, at draft_offset, and lacks the tensor table before it */
	uint64_t draft_offset;
	int number_counts;        /* `to` is the trainer's: published even where nothing has changed */
	int diverged;             /* it was refused for NaN or infinity */
	size_t warning_bytes;     /* at the start of the result's note */
	int is_verbatim;          /* the version has exactly the tensors of `source` */
	int has_step;             /* the patch file leads from `from` to the version */
	int cleared;              /* folders of versions may be gone */
	struct gw_publish_result result;
	uint8_t *signed_bytes;    /* malloced: the manifest */
	size_t signed_n;
};

#define GW_REWIND_HINT \
	"If the trainer has resumed from an earlier step, rewind the run: pass rewind=True to the Publisher's version, " \
	"\"rewind\": true to the pool's update, or --rewind to `godwit seed publish`"

/* The patch, while it is made: in `dir`. */
#define GW_PUBLISH_PATCH_NAME "patch"
#define GW_SHORTCUT_PATCH_NAME "shortcut" /* daemon/derive/deriver.h */

/* Fills `made`. On 0, and result.already 0, the object is durable. On error nothing of it is left. */
int gw_publish_job_run(struct gw_publish_job *j);
/* Must follow it, once it is known whether the version is published. If it is, the base moves on to it. */
void gw_publish_job_finish(struct gw_publish_job *j, int published);

/* Adds a remark for the user to the result. An empty one is ignored. */
void gw_publish_job_note(struct gw_publish_job *j, const char *format, ...) __attribute__((format(printf, 2, 3)));
/* The note is cut if it is long, so a warning goes before all remarks, and after earlier warnings. */
void gw_publish_job_warn(struct gw_publish_job *j, const char *text);

/* --- publish_object.c --- */

/* Begins j->draft. A diff that has these options writes its anchor there, and its report's offset is j->draft_offset. */
int gw_publish_job_target(struct gw_publish_job *j, struct gw_diff_target *target, struct gw_diff_options *opt);
/* Writes the anchor of a checkpoint to j->draft. */
int gw_publish_job_draft(struct gw_publish_job *j, const struct gw_checkpoint *c, struct gw_diff_report *report);
/* Makes j->draft, or else the patch file, a signed object in the store: from `from` to `to`, or an anchor as the patch
 * says. The draft is gone afterwards. */
int gw_publish_job_object(struct gw_publish_job *j, const char *patch);
/* The same for a patch that gw_publish_patch_open has opened. */
int gw_publish_job_store(struct gw_publish_job *j, const struct gw_patch *pt, const struct gw_mapping *bytes);
/* Gives up j->draft, if there is one. */
void gw_publish_job_abandon(struct gw_publish_job *j);

/* The patch in j->draft, or else a patch file, mapped. */
int gw_publish_patch_open(struct gw_publish_job *j, const char *path, struct gw_mapping *bytes, struct gw_patch **pt);
void gw_publish_patch_close(struct gw_publish_job *j, struct gw_mapping *bytes, struct gw_patch *pt);

/* STATE/publish/POLICY/base-VERSION, malloced. */
char *gw_publish_base_path(const char *dir, uint64_t version);

#endif
