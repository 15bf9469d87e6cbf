/*
 * base/pool.h with threads. The caller of `run` is worker 0; width - 1 threads are the others. Tasks are
 * taken in order, so the lowest index that failed is known when all that began have ended. A worker may take
 * several short tasks at once, so no task may wait for a later one.
 *
 * Several threads may call run on one pool: they take turns. A task must not call run on its own pool
 * (asserted). Does not survive fork. Every run counts as work for a step (foreground.h).
 */
#ifndef GW_IO_OS_POOL_H
#define GW_IO_OS_POOL_H

#include <stdint.h>

#include "base/err.h"
#include "base/pool.h"

enum { GW_POOL_WIDTH_MAX = 1024 };

/* width 0: one per processor this process may use. */
int gw_pool_threads_init(struct gw_pool *pool, unsigned width, struct gw_diag *why);
/* Makes a pool whose tasks wait for devices or disks, or run rounds on other pools. The caller of `run` takes task 0. Its threads are
 * called gw-waiter, and its own rounds are not part of the usage below. */
int gw_pool_waiters_init(struct gw_pool *pool, unsigned width, struct gw_diag *why);
/* From now on, its runs do not count as work for a step. */
void gw_pool_threads_set_background(struct gw_pool *pool);
/* No run may be under way. Does nothing on a zeroed pool. */
void gw_pool_threads_free(struct gw_pool *pool);

/*
 * Counters for all thread pools of this process since it started, in processor time, so that they mean the same on a
 * busy or small machine. To measure a piece of work, read them before and after it and subtract. Callers size their
 * rounds by the pool's width, so the pool should have GW_POOL_MODEL_WIDTH workers, however many cores there are.
 */
enum { GW_POOL_MODEL_WIDTH = 64 };
struct gw_pool_usage {
	uint64_t process_ns; /* of all threads, inside and outside tasks */
	uint64_t task_ns;    /* inside finished tasks */
	uint64_t span_ns;    /* how long their rounds would last if GW_POOL_MODEL_WIDTH cores took the tasks in turn */
	uint64_t rounds;     /* a round is one call of `run` */
};
void gw_pool_usage_read(struct gw_pool_usage *out);

/*
 * The serial share of the work between two readings, from 0 to 1. On W = GW_POOL_MODEL_WIDTH cores, the work lasts
 * T = process_ns - task_ns + span_ns. The result is the s for which Amdahl's law gives that time:
 * T = process_ns * (s + (1 - s) / W). It counts both the time outside tasks and the cores that idle at the end of a
 * round. Signalling the workers counts as serial. Waking up and taking a task count as part of that task. Waiting for
 * disks, contention for locks and limits of memory bandwidth do not count.
 */
double gw_pool_serial_share(const struct gw_pool_usage *before, const struct gw_pool_usage *after);

#endif
