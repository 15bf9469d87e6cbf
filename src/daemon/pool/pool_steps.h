/*
 * The pool's part of the step records (proto/HEALTH.md). The recorder, on the daemon's thread, says when a version has
 * been published, and then asks until the islands serve it. The front's thread counts rollouts and answers GET /steps.
 * The pool's lock protects all that they share.
 */
#ifndef GW_DAEMON_POOL_STEPS_H
#define GW_DAEMON_POOL_STEPS_H

#include "pool/step_meter.h"
#include "report/steps.h"

enum { GW_POOL_WATCHED_MAX = 64 };

struct gw_island_pool;

enum gw_pool_verdict {
	GW_POOL_ABSTAINS, /* It has no islands and expects none, or it has not seen the version come. */
	GW_POOL_WAITS,
	GW_POOL_SERVES,
	GW_POOL_NEVER_SERVES, /* Too many engines refuse the adapter. */
};

/* A version that the pool watches by its rule for updates. Instants are since the epoch. */
struct gw_pool_watched {
	uint64_t serial;		       /* of its record */
	char adapter[GW_ADAPTER_NAME_MAX + 1]; /* as the head lists it, or empty */
	uint64_t version;

	int was_idle; /* No rollout of its job was running when it was published. */
	enum gw_pool_verdict verdict;
	uint64_t served_ns;
	uint64_t awaited_ns; /* when the first update call that waited for it came, or 0 */
	bool has_report;     /* The trainer has said for how long the update held it up: */
	double reported_wait_s;
	bool expects_report; /* It has done so for its last update. */
};

struct gw_pool_steps {
	struct gw_step_meter meter;
	uint32_t islands;				     /* in service */
	struct gw_pool_watched watched[GW_POOL_WATCHED_MAX]; /* the oldest first */
	size_t watched_n;
	struct gw_step_log shown;
};

/* The log's run has begun, or the daemon has started. `newest` is the model's version. */
void gw_island_pool_begin_steps(struct gw_island_pool *pool, const struct gw_step_log *log, uint64_t newest);
/* Fills in the pool's figures of a version that has just been published, and begins to watch it. */
void gw_island_pool_end_step(struct gw_island_pool *pool, struct gw_step_record *record,
			     const struct gw_pool_watched *version);
/* Brings the members after `version` up to date. */
void gw_island_pool_judge_step(struct gw_island_pool *pool, struct gw_pool_watched *version);
/* Gives the pool the records for GET /steps. It stops watching those that are complete. */
void gw_island_pool_show_steps(struct gw_island_pool *pool, const struct gw_step_log *log);

#endif
