/*
 * An island, as the pool knows it. It is one object from its job's submission until it has gone, and it lists the gates
 * through which it is connected, one for each engine. The table (fleet.h) owns it. The routing, the outlier detection,
 * the crash detection and the daemon all read it in place.
 *
 *     queued ─> starting ─> catching up ─> serving <─> held          any phase ─> leaving ─> (removed)
 *                  ↑  └──────────┴─ too long ─┴─> stuck ─> serving, or leaving once its replacement serves
 *                  └─ its engine or its tunnel has gone
 *
 * `phase` says what the island does, and `departure` alone says whether and why it is going away. An island that the
 * pool is only sending away keeps its phase, since it still works and may be kept after all.
 *
 * Invariants, which gw_fleet_refresh() asserts: the phase is `leaving` exactly if the island is ending or released. A
 * serving island is in service, and one in service has a gate and has not been released. An island has a hold only in
 * that hold's precision, and its gates have no other. Only an island of a cluster has a job.
 */
#ifndef GW_POOL_FLEET_ISLAND_H
#define GW_POOL_FLEET_ISLAND_H

#include "base/stall.h"
#include "gate/admit.h"
#include "pool/adapter_list.h"
#include "pool/capacity.h"
#include "pool/quarantine.h"
#include "pool/slowing.h"
#include "wire/activity.h"
#include "wire/host_state.h"

enum { GW_FLEET_NAME_BYTES = 64 };

enum gw_fleet_state {
	GW_FLEET_QUEUED,
	GW_FLEET_STARTING,
	GW_FLEET_CATCHING_UP,
	GW_FLEET_SERVING,
	GW_FLEET_HELD,
	GW_FLEET_STUCK,
	GW_FLEET_LEAVING,
};

/* An island that departs gets the requests that could go on elsewhere, and others only as a last resort. */
enum gw_departure {
	GW_DEPARTURE_NONE,
	GW_DEPARTURE_UNNEEDED, /* The demand does without it. */
	/* From here on, it never gets a request that cannot move. */
	GW_DEPARTURE_DEADLINE, /* Its time limit is near. */
	GW_DEPARTURE_EVICTED,  /* Its cluster may have no islands, so it is not even a last resort. */
	/* From here on, the pool cannot keep it. */
	GW_DEPARTURE_ENDING,   /* Its job is ending, or all of its gates have announced their end. */
	GW_DEPARTURE_RELEASED, /* Its scaler has been told to stop it. That is final, and it gets no requests. */
};

/* The slot has these numbers. */
enum gw_fleet_job_state {
	GW_FLEET_NO_JOB,
	GW_FLEET_JOB_QUEUED,
	GW_FLEET_JOB_RUNNING,
	GW_FLEET_JOB_ENDING,
	GW_FLEET_JOB_FAILED
};

struct gw_fleet_island {
	char name[GW_FLEET_NAME_BYTES];
	enum gw_fleet_state phase;
	enum gw_departure departure;
	enum gw_fleet_state logged_state; /* the owner's */
	struct gw_target *gates;
	struct gw_fleet_cluster *cluster; /* or NULL */
	unsigned precision;		  /* It is known once a gate has connected. */
	bool has_precision;
	bool is_last_of_precision; /* Precisions differ, and no other island of its own is staying. */

	/* What it serves: */
	bool is_in_service; /* It gets the trainer's requests, so updates wait for it. */
	bool has_served;
	uint8_t run[16];
	uint64_t version;		  /* the last one that it has served after catching up */
	uint32_t hold_id, failed_hold_id; /* 0: none */
	uint64_t order_serial;

	/* Its times: */
	uint64_t listed_ns, running_ns; /* when it first appeared, and on a node; 0 if that was not observed */
	uint64_t progress_ns;		/* when it began to start, or last served without lagging */
	uint64_t prepared_ns;		/* when the download or the writing of its checkpoint last advanced */
	uint64_t away_ns;		/* when its last gate went, or 0 */
	uint64_t awaited_ns;		/* Until then, it is taken to be on its way back. */
	unsigned strikes;		/* of its cluster when it began to start */

	/* What its scaler says: */
	enum gw_fleet_job_state job;
	char node[GW_FLEET_NAME_BYTES]; /* or empty */
	uint64_t deadline_ns, life_ns;	/* 0 without a time limit */
	bool is_adopted;		/* Its name does not match its cluster's. */
	bool is_outsider;		/* It has been shown to belong to no cluster. */

	/* What it is worth to the plan of its cluster: */
	double requests;	/* that it has lately had at a time */
	uint64_t serving_ticks; /* over which that has been measured */
	bool is_underused;
	bool is_expiring;    /* Its time limit is so near that it needs a successor. */
	bool is_surplus;     /* The last plan has had no place for it. */
	uint64_t cleared_ns; /* when a scaler that only sets a number could first have removed it, or 0 */
};

/* Returns the state that people and scalers are shown. */
static inline enum gw_fleet_state gw_fleet_state_of(const struct gw_fleet_island *island)
{
	return island->departure ? GW_FLEET_LEAVING : island->phase;
}

/* The wish that some islands serve exactly these weights. */
struct gw_fleet_hold {
	uint32_t id, islands;
	uint32_t granted; /* of those, the ones that a caller has been promised */
	uint8_t run[16];
	uint64_t version, until_ns;
	unsigned precision;
	int is_reached;			  /* An island has served the version, so the hold stays with that run. */
	int is_due;			  /* The version will have come before a further island could start. */
	bool is_left_out;		  /* The run has gone on without that version. */
	int is_foreign;			  /* Only its islands have told of it, so it is not placed again. */
	unsigned failures;		  /* of new islands, which have not loaded the version */
	int is_exhausted;		  /* No further island can be given it. */
	const char *loss;		  /* why, once it also has none left; or else NULL */
	struct gw_fleet_cluster *cluster; /* where it was last placed, or NULL */
};

/* --- its gates --- */

/* What a gate has announced of its engine. Whatever the engine then aborts is to be continued elsewhere. */
enum gw_stop_notice { GW_STOP_NONE, GW_STOP_RESTART, GW_STOP_END };

struct gw_routed_list {
	struct gw_routed *first, *last;
	struct gw_routed *last_urgent; /* of those at the front that go before new requests */
	uint32_t n, tried_n;	       /* all, and those that have been sent before */
};

/* How far an engine is from the newest version. */
struct gw_catch_up_round {
	uint8_t run[16];
	uint64_t served;    /* of that run, when it was last judged */
	uint64_t goal, lag; /* the version that it is heading for, and how far away that was */
	uint64_t least_lag; /* or 0 */
	bool was_away;
};

enum { GW_FLEET_TOKEN_SAMPLES = 11 }; /* They are a second apart. */

/* The tokens that an engine has generated since its gate connected. */
struct gw_fleet_tokens {
	uint64_t counter; /* as the engine last reported it */
	uint64_t total, ticks;
	struct {
		uint64_t total, at_ns;
	} samples[GW_FLEET_TOKEN_SAMPLES];
};

/* How an engine has behaved. A turn is the number that the routing gives each sending. */
struct gw_track_record {
	uint32_t errors, successes; /* in a row */
	uint32_t faults; /* a bit for each recent outcome: 0 for a success, 1 for an error that another target did not
			    give */
	uint64_t first_error_turn, success_turn;
	uint64_t excused_turn; /* Errors up to this turn are no longer held against it. */
	uint64_t silent_since_ns, backoff_began_ns, backoff_ns;
	bool is_probed; /* A probe has been sent, and there has been no sign of life since. */
	bool is_silent; /* It was ejected for that, or its gate has closed meanwhile. */
	char last_error[160];
	/* While it gets no requests because it lags: its smallest lag, and the pool's floor and turn at that time. */
	struct gw_stall unused;
	uint64_t least_lag, unused_floor, unused_turn;
};

/* An engine that may have crashed, until it answers again. */
struct gw_doubt {
	struct gw_presence *present; /* its requests at the first sign of trouble; NULL if there is no doubt */
	uint32_t n;
	struct gw_trials site;	 /* at that time */
	uint64_t interrupted_ns; /* when the first of them failed or was handed over, or 0 */
	bool has_failed;
	uint64_t crash; /* its number, once it is certain */
};

/* One gate of an island, which is where a request is sent. The owner keeps its memory. */
struct gw_target {
	struct gw_fleet_island *island; /* NULL unless it is connected */
	struct gw_target *next;		/* of that island */

	/* What the owner has heard from the gate: */
	unsigned kind; /* enum gw_engine_kind */
	unsigned precision;
	enum gw_stop_notice stop;
	uint8_t prospect, obstacle; /* as in pool_state */
	uint64_t prospect_ns;	    /* when the first of those last changed */
	bool is_out_of_touch;	    /* Its states have stopped coming, so `rules` takes no requests. */
	bool keeps_kv_cache;
	bool lacks_health_check;
	bool reports_load; /* Otherwise the owner asks the engine for it. */
	struct gw_engine_load load;
	struct gw_admit_rules rules;
	struct gw_m_island_hold hold;
	struct gw_adapter_report adapters;
	uint64_t patience_ns;			       /* as in pool_state */
	uint64_t heard_ns;			       /* when its last state came */
	uint64_t sending_bytes;			       /* of the large bodies that are still being sent to it */
	const struct gw_adapter_list *listed_adapters; /* of its precision; NULL if it loads none */
	const struct gw_adapter_list *first_adapters;  /* the same of the first precision */

	/* The table's: */
	uint64_t most_done_bytes[GW_ACTIVITY_COUNT]; /* since its island's `progress_ns` */
	struct gw_catch_up_round catch_up;
	struct gw_fleet_tokens tokens;
	struct gw_token_meter meter;
	uint64_t sent_serial; /* of the last order about a hold */
	uint32_t hold_id;     /* It has confirmed that it will not go beyond that hold's version. 0: none */
	bool is_catching_up;  /* It gets only requests that name a highest version. */

	/* The routing's: */
	bool is_held;	  /* It has reached its hold's version, and gets only the requests that ask for it. */
	bool is_refusing; /* Only light requests have left it since one found no room. */
	bool has_freed_room;
	uint64_t serial, last_used;
	struct gw_routed_list sent; /* the oldest first */
	uint32_t outstanding, room; /* Its gate is full when they are equal. */
	uint32_t probes;	    /* of those outstanding */
	uint32_t first_event_ticks; /* the least that a stream has taken to begin, plus 1; 0: unknown */
	struct gw_capacity capacity;
	uint64_t joined_turn; /* the last one before it began to get requests */
	bool has_met_backlog; /* Requests were waiting then. */

	/* Of outlier.h: */
	bool is_ejected;
	uint64_t test_turn; /* see gw_routing_test(); 0: none */
	struct gw_track_record record;

	/* Of crashes.h: */
	bool is_down; /* Its engine has failed a health check. */
	struct gw_doubt doubt;
	struct gw_trials trials;
	uint64_t trial_probed_ns, probed_weights; /* of the probe that is under way, or 0 */
};

/* Counts the requests whose copies are held until it is known whether the engine has crashed. */
static inline uint32_t gw_target_count_doubted(const struct gw_target *t)
{
	return t->doubt.crash ? 0 : t->doubt.n;
}

#endif
