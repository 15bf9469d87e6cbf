/*
 * Counts what the pool does for each job from one of its versions to the next, for the step records (proto/HEALTH.md).
 * A job is the model or one adapter. The meter reads no clock and does no I/O. A zeroed one counts nothing until
 * gw_step_meter_begin() has been called.
 *
 * A rollout's staleness is the difference between the newest published number and that of the oldest weights that
 * computed it. With an adapter it is the larger of the model's and the adapter's.
 */
#ifndef GW_POOL_STEP_METER_H
#define GW_POOL_STEP_METER_H

#include "gate/adapter_name.h"

enum { GW_STEP_JOBS_MAX = 1 + GW_HEAD_ADAPTERS_MAX };

/* A version of the model, or of an adapter. */
struct gw_step_name {
	char adapter[GW_ADAPTER_NAME_MAX + 1]; /* or empty */
	uint64_t version;
};

/* The rollouts of one request. */
struct gw_rollouts {
	/* The oldest weights that computed them: */
	uint8_t run[GW_RUN_BYTES];
	uint64_t version;
	struct gw_step_name adapter;

	uint64_t completions;
	uint64_t tokens;
	bool has_tokens; /* The reply has told their number. */
};

/* A figure that is not known is NAN. */
struct gw_step_load {
	double rollouts, staleness_mean, staleness_max, tokens, tokens_per_s, rollout_wait_s;
	double update_wait_s; /* if the trainer has reported it before the version was published */
	bool was_idle;	      /* None of the job's rollouts was running at the step's end. */
	bool expects_report;  /* The trainer has reported the wait for its last update. */
};

struct gw_step_job {
	struct gw_step_name newest;
	uint64_t used_ns;		 /* when it last published, or 0 for a free place */
	uint64_t running, busy_since_ns; /* its requests that run or wait, and since when there have been any */
	bool has_reporting_trainer;
	bool needs_engine_tokens; /* In its last step with rollouts, a reply has not told its tokens. */

	/* Since its last version: */
	struct gw_step_counts {
		uint64_t began_ns, busy_ns, tokens, engine_tokens, rollouts, staleness_max, reports;
		double staleness_sum, waited_s;
		uint64_t updated_version; /* the last one whose wait the trainer has reported */
		double update_wait_s;
		bool has_update_report;
		bool is_whole;	/* The meter has run since the last version. */
		bool is_shared; /* Other jobs have had rollouts too. */
	} step;
};

struct gw_step_meter {
	uint8_t run[GW_RUN_BYTES];
	bool has_begun, has_engine_tokens;
	struct gw_step_job jobs[GW_STEP_JOBS_MAX]; /* the model's first */
	size_t last_job;			   /* that has published */
};

/* Some trainers give each step's adapter a name of its own, STEM-vN. That is version N of the adapter STEM. */
struct gw_step_name gw_step_name_of_adapter(const char *name, uint64_t version);

/* Begins a run, or goes on with one after a restart. Its adapters are then given by the next function. */
void gw_step_meter_begin(struct gw_step_meter *m, const uint8_t run[GW_RUN_BYTES], uint64_t newest, uint64_t now_ns);
void gw_step_meter_note_newest(struct gw_step_meter *m, const struct gw_step_name *name, uint64_t now_ns);
/* A version has been published, `step_s` (or NAN) after its job's last. Returns the figures of the step that it ends.
 */
struct gw_step_load gw_step_meter_end_step(struct gw_step_meter *m, const struct gw_step_name *name, double step_s,
					   uint64_t now_ns);

/* A request for that adapter has come. Any other name means the model. Returns what its end must be given. */
size_t gw_step_meter_begin_request(struct gw_step_meter *m, const char *adapter, uint64_t now_ns);
void gw_step_meter_end_request(struct gw_step_meter *m, size_t job, uint64_t now_ns);
/* Rollouts of another run do not count. */
void gw_step_meter_add_rollouts(struct gw_step_meter *m, const struct gw_rollouts *rollouts, uint64_t now_ns);
/* The engines' counters have risen by so much. */
void gw_step_meter_add_engine_tokens(struct gw_step_meter *m, uint64_t tokens);
/* The trainer has said how long it waited for rollouts. NULL means the job that has published last. */
void gw_step_meter_add_report(struct gw_step_meter *m, const char *adapter, double waited_s);
/* The trainer has said how long the update to that version held it up. */
void gw_step_meter_add_update_report(struct gw_step_meter *m, const struct gw_step_name *name, double waited_s);

#endif
