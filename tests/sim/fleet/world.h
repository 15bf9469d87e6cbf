/*
 * A cluster, its scaler and a trainer around the pool's real table of islands and routing, in steps of one second.
 *
 * The world itself checks these at every step: no request is refused, no rollout goes to an engine that has not caught
 * up, an evaluation gets the held weights, a stop that the pool has asked for strands no request, and the cluster stays
 * within its maximum. It also checks that the pool lists every wait, and calls none stuck while the fleet is healthy.
 */
#ifndef GW_TESTS_SIM_FLEET_WORLD_H
#define GW_TESTS_SIM_FLEET_WORLD_H

#include "base/rng.h"
#include "pool/waiters.h"

#define MUST(condition) ((condition) ? (void)0 : world_fail(#condition, __FILE__, __LINE__))

enum { NODES = 12, ISLANDS = 32, CLIENTS = 64, SLOTS = 4, POLL_S = 15 };

enum scaler {
	LISTS_JOBS,   /* contrib/slurm/scaler.py */
	COUNTS_JOBS,  /* that of release 0.4.0, which reads `islands`, `ready` and `held` */
	STATEFUL_SET, /* It reads `replicas`, ignores changes within a tenth, and removes the highest numbers. */
	NO_SCALER,
};

enum node_health { SOUND, ENGINE_FAILS, ENGINE_HANGS, DISK_IS_FULL };

struct island {
	struct gw_target target;
	enum gw_fleet_job_state job; /* GW_FLEET_NO_JOB: this place is free. */
	char name[GW_FLEET_NAME_BYTES];
	unsigned number, precision;
	int node; /* or -1 */
	uint64_t began_s, ends_s, loaded_s;
	int is_connected, is_frozen;
	bool has_no_engine, is_drained, has_full_disk; /* Each lasts until a story clears it. */
	bool hangs;				       /* Its engine keeps its requests, and its gate has closed. */
	bool is_busy;				       /* It serves its version, and is still working on the next. */
	enum gw_trouble obstacle;		       /* that it reports besides */
	uint8_t run;
	uint64_t version, first_goal;
	struct gw_m_island_hold hold;
};

struct client {
	struct gw_routed routed;
	int is_asking;
	uint64_t left_s;
	uint64_t waited_s; /* at the pool, since it was last at an island */
};

struct world {
	/* A story sets these. */
	enum scaler scaler;
	const char *cluster, *prefix; /* of the islands' names */
	unsigned minimum, max, node_n, boot_s, life_s, step_s;
	unsigned download_s;		/* before `boot_s` begins */
	unsigned client_n, evaluator_n; /* The evaluators come first. */
	unsigned precision;		/* of further islands */
	unsigned precisions;		/* that requests ask for, or 0 */
	enum gw_mobility mobility;	/* of every other client's requests */
	enum node_health nodes[NODES];
	uint64_t evaluated_version;
	uint8_t evaluated_run;
	int skips_held_versions;     /* The trainer leaves their numbers out, so islands drop their holds. */
	uint64_t unloadable_version; /* No engine gets to it or beyond. 0: none */
	bool may_refuse;	     /* Requests may find no island within their limit. */

	struct gw_rng rng;
	struct gw_routing *routing;
	struct gw_fleet fleet;
	struct gw_waiters waiters;
	uint64_t update_version, update_began_s; /* of the trainer's oldest update call that waits; 0 if none does */
	struct island islands[ISLANDS];
	struct client clients[CLIENTS];
	uint64_t now_s, newest;
	struct gw_fleet_versions gap; /* the two between which the trainer has left numbers out */
	uint8_t run;
	unsigned replicas, submitted, replies, evaluations, lost_evaluations;
	unsigned idle_s; /* for which no island has served rollouts */
};

extern struct world w;

_Noreturn void world_fail(const char *condition, const char *file, int line);
void world_begin(uint64_t seed, enum scaler scaler, int has_precisions);
void world_run(unsigned seconds);
/* The trainer stops, and the fleet must go to zero. */
void world_end(void);

struct island *world_add_island(unsigned number);
/* The island ends at once, without the pool having asked for that. */
void world_kill(struct island *is);
/* Its host stops answering, and its job runs on. */
void world_freeze(struct island *is);
void world_restart_engine(struct island *is);
void world_restart_pool(void);
/* The trainer publishes that version, and leaves out those since the last. */
void world_skip_to(uint64_t version);
void world_rewind(uint64_t version);
/* Returns 0 if the hold is granted. */
int world_hold(uint64_t version, unsigned islands);

/* Returns the first wait that the pool calls stuck, or NULL. */
const struct gw_pool_waiter *world_stuck_wait(void);
unsigned world_count_jobs(void);
unsigned world_count(enum gw_fleet_state state);
/* Returns the first island in that state, or NULL. */
struct island *world_find(enum gw_fleet_state state);

#endif
