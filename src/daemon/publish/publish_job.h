/*
 * One publication, from two checkpoints to a signed object in the store. Runs on a worker; touches nothing of
 * the loop.
 */
#ifndef GW_DAEMON_PUBLISH_JOB_H
#define GW_DAEMON_PUBLISH_JOB_H

#include "daemon/derive/bridge_making.h"
#include "daemon/publish/publish.h"

struct gw_base;
struct gw_divergence;
struct gw_rollback;
struct gw_unsynced;

struct gw_publish_job {
	/* given */
	struct gw_workspace ws;
	struct gw_chain chain;    /* leads to the version that the step is made from, */
	struct gw_chain newest;   /* and to the newest one when the job began, which differs for a delta or after a rollback */
	const char *source;       /* the checkpoint to publish, */
	struct gw_assembly *assembly; /* or what ranks put */
	struct gw_publish_job *masters; /* as in the request, with the next */
	uint64_t stamp;
	const struct gw_rollback *rollback; /* if the job is one; `run` is then decided already */
	int is_further;           /* It is of a further precision, so `run` and `to` are decided already. */
	struct gw_base *resident; /* the publisher's, for publications of versions */
	int base_in_file;         /* publish.base */
	int expects_ranks;        /* which need no base in memory, so a checkpoint that replaces it is not loaded */
	int compact;              /* publish.compact */
	int refuses_non_finite;   /* publish.non_finite */
	struct gw_divergence *divergence; /* of the policy, or NULL */
	int has_base;             /* this is not the first version of its run */
	int anchor;
	int may_defer_anchor;     /* a new run may begin with a bridge */
	enum gw_publish_folder folder;
	char keep[1025];          /* as in the request */
	int may_defer_sync;       /* an ordinary patch may be announced before it is durable */
	const struct gw_unsynced *lost; /* The job restores this version, or else begins a new run. It may be NULL. */
	int has_version;          /* `to` was asked for */
	int new_run;              /* it begins a run after another */
	int rewinds; /* `to` is not above the newest; unless it is that very version, a new run begins with it */
	uint64_t writer;          /* gw_owners_job_of ranks or of an update call, or else 0 */
	int begins_job;           /* It precedes a job, whose ranks may need no base in memory, so none is loaded or kept. */
	int has_proof;
	struct gw_checkpoint_proof proof; /* as in the request */
	int same_only;            /* `to` is published: nothing but its very content is right */
	uint8_t run[GW_RUN_BYTES];
	uint64_t to;
	struct gw_bridges bridges; /* those that are listed; a job that makes an anchor puts its own in their place */
	uint64_t rules;           /* by which masters are quantised */
	const char *origin;       /* the path of the run's first checkpoint */
	const char *label;	  /* the name of the first precision, if `source` is to begin a run; or NULL */
	/* made */
	uint64_t trial;           /* of those rules, as in gw_findings */
	struct gw_stopwatch watch;
	struct gw_checkpoint *given; /* what `source` names; it stays open until the head is announced */
	int owns_assembly;        /* it was made from `source` */
	int has_own_files;        /* the version that it leads to has those of `given` */
	struct gw_new_object object; /* is given with its signer */
	struct gw_digest predecessor; /* the manifest of the version that the trainer's step followed */
	int number_counts;        /* `to` is the trainer's: published even where nothing has changed */
	int diverged;             /* it was refused for NaN or infinity */
	size_t warning_bytes;     /* at the start of the result's note */
	int is_verbatim;          /* the version has exactly the tensors of `source` */
	int is_delta;
	int has_step;             /* the patch file leads from the chain's version to `to` */
	int is_restored;          /* it is the lost version, whose object is complete again */
	int defers_anchor;        /* that file is stored as a bridge, in place of the anchor */
	struct gw_publish_result result;
};

/* The patch, while it is made: in the workspace. */
#define GW_PUBLISH_PATCH_NAME "patch"

/* Turns a run's ID into that of the run after it. */
void gw_choose_next_run(uint8_t run[GW_RUN_BYTES], int is_rollback);
/* Fills `made`. On 0, and result.already 0, the object is durable, unless object.unsynced is set. On error nothing of it is left. */
int gw_publish_job_run(struct gw_publish_job *j);
/* Must follow it, once it is known whether the version is published. If it is, the base moves on to it. */
void gw_publish_job_finish(struct gw_publish_job *j, int published);

/* For a checkpoint that begins a run after another: writes the patch from the newest version, if the start-up files are
 * the same. Sets has_step and defers_anchor. */
void gw_publish_job_bridge(struct gw_publish_job *j, const struct gw_checkpoint *given, const char *path,
			   struct gw_diff_report *report);
int gw_publish_job_check_base(struct gw_publish_job *j, const struct gw_diff_report *report, struct gw_diag *why);
int gw_publish_job_has_same_startup_files(const struct gw_publish_job *j, const struct gw_checkpoint *c);
int gw_publish_job_may_be_bridge(const struct gw_publish_job *j, const struct gw_diff_report *report);
/* Writes the patch of j->assembly. */
int gw_publish_job_encode(struct gw_publish_job *j, const char *path, struct gw_diff_report *report);
/* Sets is_restored if that patch repeats the lost version. It is no error if it does not. */
int gw_publish_job_restore(struct gw_publish_job *j, const char *path, const struct gw_diff_report *report);
/* Fills in the ID and the size of the stored object. */
void gw_publish_result_describe(struct gw_publish_result *r, const struct gw_new_object *o);

/* Adds a remark for the user to the result. An empty one is ignored. */
void gw_publish_job_note(struct gw_publish_job *j, const char *format, ...) __attribute__((format(printf, 2, 3)));
/* The note is cut if it is long, so a warning goes before all remarks, and after earlier warnings. */
void gw_publish_job_warn(struct gw_publish_job *j, const char *text);

#endif
