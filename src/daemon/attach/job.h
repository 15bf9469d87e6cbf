/*
 * Work on an engine's memory, off the loop's thread. A job holds a reference to everything that the loop might replace
 * meanwhile, and leaves its results in itself. It knows neither the driver nor the state machine.
 */
#ifndef GW_DAEMON_ATTACH_JOB_H
#define GW_DAEMON_ATTACH_JOB_H

#include "daemon/attach/inner.h"
#include "daemon/common/incoming.h"

enum { GW_CANDIDATES_MAX = 2 * GW_VERSIONS_MAX }; /* This leaves room for the versions that are pinned or in use. */

struct gw_attach_job {
	struct gw_job job;
	int (*work)(struct gw_attach_job *job);
	void *submitter;
	struct gw_instance *instance; /* set while the job runs */
	uint64_t created_ns;
	struct gw_table *table;	      /* the version that the instance held, or had staged, when the job was created */
	struct gw_write_lists *lists; /* what was staged then, or NULL */
	struct gw_engine_event result;
	struct gw_refusal refusal;
	uint32_t next_tensor; /* A slice of the scrub advances this. */
	struct gw_verification {
		int is_expected; /* The engine should hold a certain version, so a mismatch is damage. */
		struct gw_host_checkpoint host;
		struct gw_table *candidates[GW_CANDIDATES_MAX]; /* the likeliest first */
		size_t count;
		uint8_t matches[GW_CANDIDATES_MAX]; /* This and the rest are results. */
		struct gw_table *match;
		struct gw_plan *new_plan;
		struct gw_engine_files files;
		struct gw_weight_bytes bytes;
	} verify;
	struct gw_staging {
		struct gw_attach_patch *patch; /* Early staging has `incoming` instead. */
		struct gw_incoming *incoming;
		int may_keep;
		struct gw_attach_job *early;  /* early staging of the same patch, which has succeeded; or NULL */
		struct gw_write_lists *built; /* This and the rest are results. */
		struct gw_patch *opened;      /* by early staging */
		int needs_other_files;
	} stage;
};

/* All that return a job return NULL if memory runs out. */

/* --- job.c --- */

struct gw_attach_job *gw_job_new(const struct gw_instance *in, int (*work)(struct gw_attach_job *job));
void gw_job_free(struct gw_attach_job *job);
/* Frees it too, but leaves the removal of its table's draft to the workers, because the loop must not wait for a disk.
 */
void gw_job_discard(struct gw_attach_job *job, struct gw_workers *workers);
void gw_host_checkpoint_release(struct gw_host_checkpoint *host);
/* Swaps or undoes a list, according to result.rank and result.op. */
int gw_job_apply_list(struct gw_attach_job *job);
int gw_job_scrub_slice(struct gw_attach_job *job);
int gw_job_trim_gpus(struct gw_attach_job *job);

/* --- job_stage.c --- */

/* For STAGE and STAGE_EARLY. `holds` is the version in the engine's memory. The job takes over the command's patch. */
struct gw_attach_job *gw_job_new_staging(const struct gw_instance *in, const struct gw_engine_command *c,
					 uint64_t holds);

/* --- job_verify.c --- */

/* Takes over `host`, even if it fails. The first verification also opens the GPUs, and no other job runs beside it. */
struct gw_attach_job *gw_job_new_verification(const struct gw_instance *in, const struct gw_engine_action *a,
					      struct gw_host_checkpoint host);

/* --- startup_check.c --- */

/* Sets v->files, and clears the matches that need other files. Returns GW_ENOENT if the engine must be restarted. */
int gw_startup_check_matches(struct gw_verification *v, const struct gw_instance *in, struct gw_refusal *no);
/* Returns GW_EOPAQUE if that version needs other files than the engine has. */
int gw_startup_check_version(const struct gw_instance *in, const struct gw_table *t, struct gw_refusal *no);

#endif
