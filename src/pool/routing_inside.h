/* What the files of the routing share. */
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
	double session_seconds; /* see gw_routing_session_seconds() */
	struct gw_routed_list undecided, queued, waiting, held;
	uint32_t in_flight;
	int may_recall;	      /* Something has happened since gw_routing_recall() last found nothing. */
	uint64_t joined_turn; /* the latest of any target */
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

/* Whether the target's engine is of a kind and a precision that the request accepts. */
static inline bool gw_target_suits(const struct gw_target *t, const struct gw_routed *q)
{
	return q->kinds >> t->kind & 1 && accepts_precision(q->precisions, t->precision);
}

/* Call it before the target gains room. If it had any before, no queued request fits there. */
static inline void note_freed_room(struct gw_routing *r, struct gw_target *t)
{
	if (r->queued.n && gw_target_is_full(t) && !t->has_freed_room) {
		t->has_freed_room = 1;
		r->freed_n++;
	}
}

/* --- routing.c --- */

int gw_routing_is_paused(const struct gw_routing *r, const struct gw_routed *q);

/* --- routing_rules.c --- */

/* Returns 1 and the refusal if the target may not get the request, however much room it has. */
int gw_routing_refuses(const struct gw_routing *r, const struct gw_target *t, const struct gw_routed *q,
		       struct gw_admit_action *no);
/* Whether the target has turned the request away for a reason of its own. */
int gw_routing_avoids(const struct gw_routed *q, const struct gw_target *t);

/* --- routing_room.c --- */

int gw_target_has_room(const struct gw_target *t, const struct gw_routed *q);
/* The same, but without regard to the engine's window. */
int gw_target_gate_has_room(const struct gw_target *t, const struct gw_routed *q);
void gw_routing_compare_capacities(struct gw_routing *r);
/* The target begins to get requests. */
void gw_routing_note_newcomer(struct gw_routing *r, struct gw_target *t);

/* --- routing_choice.c --- */

/* Where a request's prefix cache is. */
struct gw_home {
	struct place *place;   /* of its session or group, or NULL */
	struct place *earlier; /* of the prompt that it continues, or NULL */
	uint64_t serial;       /* of that target, or 0 */
	int is_session;
};

struct gw_eligible {
	struct gw_target *idlest; /* of those that accept the request */
	struct gw_target *own;	  /* the one with that serial, if it accepts the request */
	int any_avoided;
	int is_own_behind; /* That target is in service, and will accept the request when it has reached the floor. */
};

struct gw_home gw_routing_find_home(struct gw_routing *r, const struct gw_routed *q, uint64_t now_ns);
/* Looks at all targets. If none accepts the request, `d` has the most useful refusal. */
void gw_routing_survey(const struct gw_routing *r, const struct gw_routed *q, uint64_t serial, struct gw_eligible *s,
		       struct gw_routing_choice *d);
struct gw_target *gw_routing_choose(const struct gw_routing *r, const struct gw_routed *q, const struct gw_eligible *s,
				    int is_session);
/* The request has been sent. */
void gw_routing_note_home(struct gw_routing *r, struct gw_routed *q, const struct gw_home *home, uint64_t now_ns);

#endif
