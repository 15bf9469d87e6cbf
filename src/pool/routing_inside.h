/* What routing.c and routing_targets.c share. */
#ifndef GW_POOL_ROUTING_INSIDE_H
#define GW_POOL_ROUTING_INSIDE_H

#include <string.h>

#include "pool/routing.h"

enum { PLACES = 1 << 16, WAYS = 4 };

/* Where the last request of a session or a group went. */
struct place {
	uint64_t key, serial, until_ns;
	int has_failed;
	unsigned followers; /* of a prefix */
};

struct gw_routing {
	struct gw_routing_config cfg;
	struct gw_target **targets; /* sorted by island */
	uint32_t target_n, freed_n;
	uint64_t serials, turns;
	struct gw_routed_list undecided, queued, waiting, held;
	uint32_t in_flight;
	uint64_t review_due_ns, review_allowed_ns;
	uint64_t expected_wait_ns; /* see gw_routing_expect_islands() */
	struct gw_routing_promises promised;
	struct place places[PLACES], prefixes[PLACES];
	struct gw_quarantine quarantine;
};

static inline void request_review(struct gw_routing *r)
{
	r->review_due_ns = 0;
}

static inline int accepts_precision(unsigned precisions, unsigned precision)
{
	return !precisions || precisions >> precision & 1;
}

/* A target that does not serve the newest run has the weights of another job. Either it or the pool may be the first to
 * hear of that run. */
static inline int serves_old_run(const struct gw_routing *r, const struct gw_target *t)
{
	return (t->rules.any_newest && memcmp(t->rules.newest_run, t->rules.run, sizeof t->rules.run) != 0) ||
	       (r->promised.any_newest && !gw_is_same_job(r->promised.newest_run, t->rules.run));
}

static inline int is_behind(const struct gw_routing *r, const struct gw_target *t)
{
	return serves_old_run(r, t) || (r->promised.has_floor && gw_is_same_job(t->rules.run, r->promised.floor_run) &&
					t->rules.served < r->promised.floor);
}

/* Call it before the target gains room. If it had any before, no queued request fits there. */
static inline void note_freed_room(struct gw_routing *r, struct gw_target *t)
{
	if (r->queued.n && t->outstanding >= t->room && !t->has_freed_room) {
		t->has_freed_room = 1;
		r->freed_n++;
	}
}

#endif
