/*
 * Shows the loop how far a long job on other threads is. The job goes through activities (wire/activity.h) one after
 * another, and each counts bytes from zero. A zeroed meter is idle, and a NULL one measures nothing.
 */
#ifndef GW_DAEMON_METER_H
#define GW_DAEMON_METER_H

#include <stdatomic.h>

#include "base/pool.h"
#include "base/progress.h"
#include "wire/activity.h"
#include "wire/msg.h"

struct gw_meter {
	struct gw_progress watch; /* belongs to the job's thread */
	struct gw_pool pool, *real_pool;
	atomic_uint activity;
	_Atomic uint64_t began_ns, done, total, next_run_bytes;
	_Atomic uint64_t tasks; /* that its pool has done, whether or not they count bytes */
};

/* Begins an activity of `bytes`, and returns the watch for the functions that do it, which may expect more. */
struct gw_progress *gw_meter_begin(struct gw_meter *m, enum gw_activity activity, uint64_t bytes);
/* Counts bytes without the watch, from any thread. */
void gw_meter_add(struct gw_meter *m, uint64_t bytes);
void gw_meter_end(struct gw_meter *m);

/* Returns a pool that passes its work on to `real`. Call it while no job runs. */
struct gw_pool *gw_meter_pool(struct gw_meter *m, struct gw_pool *real);
/* Begins an activity that is the next run of that pool. Each task counts for an equal share of the bytes. */
void gw_meter_begin_run(struct gw_meter *m, enum gw_activity activity, uint64_t bytes);

/* Fills in the record's progress fields, unless the meter is idle. */
void gw_meter_read(const struct gw_meter *m, struct gw_r_host_status *r);

#endif
