/* The recorder of one policy. recorder.c opens a record for each version, and completion.c finds its other figures. */
#ifndef GW_DAEMON_RECORDER_INSIDE_H
#define GW_DAEMON_RECORDER_INSIDE_H

#include "daemon/common/env.h"
#include "daemon/pool/pool_steps.h"
#include "daemon/steps/recorder.h"

/* A record that is not complete. Instants are since the epoch, or 0 if they are not known. */
struct gw_open_step {
	struct gw_pool_watched pool;
	uint64_t opened_ns; /* by the loop's clock */
	uint64_t handed_ns, published_ns;
	uint64_t released_ns; /* when the trainer could go on, unless it waited for the fleet */
	uint64_t finished_ns; /* when the last further precision was published */
	uint64_t served_ns;
	int awaits_precisions;
	int is_asked;	/* The query that is under way covers it, and began after the pool's verdict. */
	int is_settled; /* Nothing more is expected of the engines' hosts. */
};

/* How long after a version's publication its step has ended. Both times may be negative. */
struct gw_step_end {
	uint64_t serial; /* of the version's record */
	double after_s;	 /* until the trainer went on */
	double idle_s;	 /* the same if no rollout was running meanwhile, or else 0 */
};

struct gw_recorder {
	const struct gw_recorder_sources *sources;
	struct gw_publisher *publisher; /* or NULL */
	struct gw_island_pool *pool;	/* or NULL */
	struct gw_step_log *log;

	/* Of recorder.c: */
	int has_begun;					 /* It has seen a head since the daemon started. */
	struct gw_digest head;				 /* the last one whose versions all have records */
	uint64_t newest;				 /* of the model's versions that have one, or GW_VERSION_NONE */
	struct gw_digest adapters[GW_HEAD_ADAPTERS_MAX]; /* the manifests of the listed adapters that have one */
	size_t adapter_n;
	uint64_t began_ns; /* since the epoch */

	/* Of completion.c: */
	struct gw_open_step open[GW_POOL_WATCHED_MAX]; /* the oldest first */
	size_t open_n;
	struct gw_timer timer;
	int is_asking;
	uint64_t changed_ns; /* when the log last changed, by the loop's clock */
	uint64_t asked_ns;   /* when the last query began, by the loop's clock */
	uint64_t serving_ns; /* how long the last version took from its publication until it was served */
	struct gw_step_end ends[GW_STEP_JOBS_MAX]; /* of each job's record that was completed last */
};

/* --- completion.c --- */

void gw_completion_init(struct gw_recorder *r);
/* The record must be the newest that is not complete. The oldest is completed as it is if too many are open. */
void gw_completion_add(struct gw_recorder *r, const struct gw_open_step *step);
/* Forgets all open records, and the query about them. */
void gw_completion_stop(struct gw_recorder *r);
/* Tells the pool, the totals and the file that the log has changed. */
void gw_completion_show(struct gw_recorder *r);

#endif
