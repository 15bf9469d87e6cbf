/*
 * Decides when a pause of the pool has outlasted the job that made it (proto/POOL.md, "Pauses and jobs").
 *
 * A pause is an HTTP call, which names no job. It is taken to be that of the trainer whose rank 0 was then connected to
 * the daemon, which is its owner. But an operator may have made the call, and a trainer may close its publisher before
 * it resumes. So the owner's departure ends a pause only if another trainer has come, or the call has asked for that.
 * Time alone never ends a pause.
 *
 * A trainer is known by the number that its rank 0 has chosen at random. It keeps that when it connects again.
 */
#ifndef GW_POOL_PAUSE_OWNER_H
#define GW_POOL_PAUSE_OWNER_H

#include <stdint.h>

#define GW_PAUSE_RETURN_NS 10000000000ull /* for an owner that has lost its connection to come back */

enum { GW_PAUSE_TRAINERS_MAX = 64 }; /* Further ones that are connected at the same time are ignored. */

/* A zeroed structure knows no trainer. Other files use only `owner`, to save and restore it. */
struct gw_pause_owner {
	uint64_t connected[GW_PAUSE_TRAINERS_MAX]; /* in the order of their arrival */
	unsigned connected_n;
	uint64_t owner;	    /* or 0 */
	uint64_t successor; /* a trainer that has come since the pause, while the owner was still there; or 0 */
	int ends_with_owner;
	uint64_t due_ns;    /* at which the owner counts as gone, or 0 */
	const char *reason; /* for which the pause is over, or NULL */
};

/* A call has paused the pool. Whatever happened before says nothing about this pause. */
void gw_pause_owner_begin(struct gw_pause_owner *o, int ends_with_owner);

/* `trainer` is not 0. Each connection arrives once and leaves once. */
void gw_pause_owner_arrive(struct gw_pause_owner *o, uint64_t trainer);
void gw_pause_owner_leave(struct gw_pause_owner *o, uint64_t trainer, uint64_t now_ns);
/* Its first version has been published. Nothing else shows that a frozen owner has been replaced. */
void gw_pause_owner_published(struct gw_pause_owner *o, uint64_t trainer);

/* Something has happened that only the start of a job does. `reason` is a constant text for the log. */
void gw_pause_owner_job_starts(struct gw_pause_owner *o, const char *reason);

/* Returns why the last pause is over, or NULL. The answer can change by itself at *again_ns, which may be UINT64_MAX.
 */
const char *gw_pause_owner_verdict(const struct gw_pause_owner *o, uint64_t now_ns, uint64_t *again_ns);

#endif
