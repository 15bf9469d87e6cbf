/*
 * Counts what the pool does from one published version to the next, for the step records (proto/HEALTH.md). It reads no
 * clock and does no I/O. A zeroed meter counts nothing until gw_step_meter_begin() has been called.
 *
 * A rollout's staleness is the difference between the newest published number and that of the oldest weights that
 * computed it. With an adapter it is the larger of the model's and the adapter's.
 */
#ifndef GW_POOL_STEP_METER_H
#define GW_POOL_STEP_METER_H

#include "gate/adapter_name.h"

/* A version of the model, or of an adapter. */
struct gw_step_name {
	char adapter[GW_ADAPTER_NAME_MAX + 1]; /* or empty */
	uint64_t version;
};

/* The oldest weights that computed a rollout. */
struct gw_rollout_origin {
	uint8_t run[GW_RUN_BYTES];
	uint64_t version;
	struct gw_step_name adapter;
};

/* A figure that is not known is NAN. */
struct gw_step_load {
	double rollouts, staleness_mean, staleness_max, tokens_per_s, rollout_wait_s;
};

struct gw_step_meter {
	uint8_t run[GW_RUN_BYTES];
	uint64_t newest;
	struct gw_step_name adapters[GW_HEAD_ADAPTERS_MAX]; /* the last one published first */
	int has_begun, counts_tokens, has_reporting_trainer;
	uint64_t busy_since_ns; /* while rollouts run or wait, or else 0 */

	/* Since the last version: */
	struct gw_step_counts {
		uint64_t began_ns, busy_ns, tokens, rollouts, staleness_max, reports;
		double staleness_sum, waited_s;
		int is_whole; /* The meter has run since the last version. */
	} step;
};

/* Some trainers give each step's adapter a name of its own, STEM-vN. That is version N of the adapter STEM. */
struct gw_step_name gw_step_name_of_adapter(const char *name, uint64_t version);

/* Begins a run, or goes on with one after a restart. Its adapters are then given by the next function. */
void gw_step_meter_begin(struct gw_step_meter *m, const uint8_t run[GW_RUN_BYTES], uint64_t newest, uint64_t now_ns);
void gw_step_meter_note_newest(struct gw_step_meter *m, const struct gw_step_name *name);
/* A version has been published, `step_s` (or NAN) after the one before. Returns the figures of the step that it ends.
 */
struct gw_step_load gw_step_meter_end_step(struct gw_step_meter *m, const struct gw_step_name *name, double step_s,
					   uint64_t now_ns);

/* A rollout of another run does not count. */
void gw_step_meter_add_rollout(struct gw_step_meter *m, const struct gw_rollout_origin *origin);
void gw_step_meter_add_tokens(struct gw_step_meter *m, uint64_t tokens);
/* The trainer has said how long it waited for rollouts. */
void gw_step_meter_add_report(struct gw_step_meter *m, double waited_s);
void gw_step_meter_set_busy(struct gw_step_meter *m, int is_busy, uint64_t now_ns);

#endif
