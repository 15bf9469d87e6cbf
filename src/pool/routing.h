/*
 * The pool's routing: which gate gets which request, and which requests wait (proto/POOL.md, "Routing").
 *
 * The owner reports what happens, and then takes decisions from gw_routing_next() until there are none. It keeps the
 * memory of targets and requests, so the machine allocates nothing after its start. It reads no clock and does no I/O.
 *
 *     ask ─> undecided ─> sent ─ returned ─> undecided          gw_routing_end() takes a request out in any state
 *                      ─> queued   (a target accepts it but is full, or the pool is paused; no deadline)
 *                      ─> waiting  (no target accepts it; until a deadline)
 *                      ─> held     (it may crash engines, or finds gates full; until gw_routing_review())
 *                      ─> refused
 */
#ifndef GW_POOL_ROUTING_H
#define GW_POOL_ROUTING_H

#include "base/buf.h"
#include "pool/attempts.h"
#include "pool/fleet_island.h"
#include "pool/waiting.h"

enum {
	GW_ROUTING_AVOIDED_MAX = 8, /* targets that may turn one request away for a reason of their own */
	GW_ROUTING_TRIES_MAX = 64,
	GW_ROUTING_HOLDS_MAX = 32,
	GW_ROUTING_FOLLOWERS = 16,   /* sessions in a row that follow one earlier prompt to the same target */
	GW_ROUTING_GROUP_SLACK = 32, /* how many more requests than the idlest target a group's target may have */
};

struct gw_routing_config {
	uint32_t target_requests; /* in flight at one target */
	uint64_t version_wait_ns; /* how long a request waits by default for its version, */
	uint64_t island_wait_ns;  /* and while no target takes requests */
	uint64_t wait_max_ns;	  /* the most that it may ask for */
};

struct gw_failure {
	uint64_t serial, turn;
};

enum gw_affinity { GW_AFFINITY_NONE, GW_AFFINITY_GROUP, GW_AFFINITY_SESSION };

/* Where a request could go on if its island ended now. */
enum gw_mobility {
	GW_MOVES_ANYWHERE,
	GW_MOVES_WITHIN_PRECISION,
	GW_MOVES_PROBABLY, /* within its precision, which only its first events will confirm */
	GW_CANNOT_MOVE,
};

/* A request. The owner fills in the first part and zeroes the rest. */
struct gw_routed {
	struct gw_want want;
	struct gw_adapter_name adapter; /* Its name may be empty, or one that is not listed. */
	uint64_t arrival;		/* rises from each request to the next */
	unsigned kinds;			/* a bit for each kind of engine that has its route */
	int is_light;			/* it computes nothing, so that neither a pause nor a full target holds it up */
	/* Its session's target has its cache, so it waits once for that to reach the floor. */
	int awaits_own_target;
	int is_streamed;
	uint32_t samples;	   /* that it asks for; 0 counts as 1 */
	int may_recall;		   /* It can start again at no cost to its client; see gw_routing_recall(). */
	int is_probe;		   /* It only asks about the engine, as a monitor would. */
	enum gw_mobility mobility; /* The owner keeps this up to date. */
	unsigned precisions;	   /* a bit for each one that it accepts, or 0 for all */
	int may_change_precision;  /* It can start again, so it does not wait for a precision that has no target. */
	bool is_pinned;		   /* Only its earlier tokens, and not its client, tie it to a precision. */
	enum gw_affinity affinity;
	uint64_t key;			 /* of the session or the group */
	uint64_t prefix, earlier_prefix; /* see gw_routing_note_prompt(); 0: none */
	uint64_t fingerprint;		 /* as in pool/quarantine.h; 0: none */
	struct gw_attempts attempts;

	struct gw_routed *next, *before;
	struct gw_routed_list *list;
	struct gw_target *target; /* while it is sent */
	struct gw_wait wait;
	uint64_t kept_ns; /* since when it has been at the pool without being sent, or 0 */
	uint64_t sent_ns;
	uint64_t avoided[GW_ROUTING_AVOIDED_MAX];
	uint32_t avoided_n, tries, outstanding_when_sent;
	uint32_t ticks; /* of its target, since it was sent */
	int is_answering, has_cache_there;
	uint64_t full_targets;	  /* a bit for each target that has had no room for it, by its serial modulo 64 */
	uint64_t not_before_ns;	  /* 0 until a full gate has given it back */
	struct gw_suspect *trial; /* its record when it was last decided about, or NULL */
	uint64_t rank;		  /* of a suspect that waits, or else 0 */
	uint64_t turn;		  /* of its last sending */
	struct gw_failure failures[GW_ROUTING_AVOIDED_MAX]; /* for pool/outlier.h */
	uint32_t failure_n;
	/* Of pool/crashes.h: */
	const struct gw_target *doubted; /* It is held until it is known whether this target has crashed. */
	int has_seen_crash;		 /* It waits long enough for an engine to start again. */
	uint64_t present_turn;		 /* of its last sending that a doubt has listed */
};

enum gw_decision_kind {
	GW_DECIDE_SEND,	     /* to request->target */
	GW_DECIDE_REFUSE,    /* `refusal`, by the rules of `by`; `by` is NULL if no target takes requests */
	GW_DECIDE_GIVE_UP,   /* every target that accepts it has turned it away, so the last one's answer stands */
	GW_DECIDE_HOLD_LOST, /* it is an evaluation, and no island will serve its weights again */
	GW_DECIDE_CONVICTED, /* it crashes engines */
};

struct gw_routing_choice {
	enum gw_decision_kind kind;
	struct gw_routed *request; /* After a refusal the machine has forgotten it. */
	struct gw_admit_action refusal;
	const struct gw_target *by;
};

struct gw_routing;

int gw_routing_new(struct gw_routing **out, const struct gw_routing_config *cfg);
void gw_routing_free(struct gw_routing *r);

/* Keeps the target's island, kind and precision, and resets the rest, so it takes no requests until the next call. */
int gw_routing_add(struct gw_routing *r, struct gw_target *t);
void gw_routing_update(struct gw_routing *r, struct gw_target *t, const struct gw_admit_rules *rules);
/* Call it every second, with the engine's latest report. */
void gw_routing_tick(struct gw_routing *r, struct gw_target *t, const struct gw_engine_load *load);
/* All of its requests must have ended or been returned. */
void gw_routing_remove(struct gw_routing *r, struct gw_target *t);
/* An ejected target counts as one that takes no requests. */
void gw_routing_eject(struct gw_routing *r, struct gw_target *t, int is_ejected);
/* So does one whose engine has failed a health check. */
void gw_routing_set_down(struct gw_routing *r, struct gw_target *t, int is_down);
struct gw_quarantine *gw_routing_quarantine(struct gw_routing *r);
/* An island has changed, or a list of adapters, or a target's report of them. */
void gw_routing_note_change(struct gw_routing *r);
/* Decides again about the requests that are held. */
void gw_routing_review(struct gw_routing *r);
/* A target that fails at once is always the idlest. This makes it the last choice, even for its sessions, for a number
 * of turns that `random` decides, and then the first choice for one request. */
void gw_routing_test(struct gw_routing *r, struct gw_target *t, uint64_t random);
/* Notes a request's outcome for its session or group. Returns 1 if that has failed twice in a row; it then moves. */
int gw_routing_keeps_failing(struct gw_routing *r, const struct gw_routed *q, int has_failed, uint64_t now_ns);
/* Returns how many times a request has been sent. */
uint64_t gw_routing_turn(const struct gw_routing *r);
/* Returns the sum of the times from one request of a session to its next. */
double gw_routing_session_seconds(const struct gw_routing *r);
/* Whether further requests must wait at the pool, because its gate or its engine has enough. */
int gw_target_is_full(const struct gw_target *t);
/* Whether its engine works and may get any requests. */
bool gw_target_is_up(const struct gw_target *t);
/* Whether it gets the trainer's requests. */
int gw_target_serves(const struct gw_target *t);
/* Returns NULL beyond the last one. */
struct gw_target *gw_routing_target(const struct gw_routing *r, uint32_t i);

/* Makes a request without a session one of the group that has the same prompt. If the prompt begins with an earlier
 * one, the request is also taken for the next turn of that session. Sessions that begin with the same request
 * are kept together too. Call both before gw_routing_ask(). The first may run on any thread, and the second frees its
 * `prefixes`. */
void gw_routing_hash_prompt(struct gw_routed *q, struct gw_wr *prefixes, struct gw_bytes prompt);
void gw_routing_note_prompt(const struct gw_routing *r, struct gw_routed *q, struct gw_wr *prefixes);
void gw_routing_ask(struct gw_routing *r, struct gw_routed *q);
/* The target has certainly not begun the request. `avoid`: its rules do not tell why, so it is not tried again. */
void gw_routing_returned(struct gw_routing *r, struct gw_routed *q, int avoid);
/* The request has only now left for its target, so its time there and its trial begin again. */
void gw_routing_departed(struct gw_routed *q, uint64_t now_ns);
/* The target had no room for the request. That is held against neither, and the target gets fewer for a while. */
void gw_routing_no_room(struct gw_routing *r, struct gw_routed *q, uint64_t now_ns);
/* The target has sent output of the request, which therefore does not wait in its queue. */
void gw_routing_answering(struct gw_routing *r, struct gw_routed *q);
/* The target has given a whole reply. Call it before gw_routing_end(). */
void gw_routing_succeeded(struct gw_routing *r, const struct gw_routed *q, uint64_t now_ns);
void gw_routing_end(struct gw_routing *r, struct gw_routed *q);

enum gw_pause {
	GW_PAUSE_NONE,
	GW_PAUSE_NEW,  /* A request that has been sent once may still go to another target. */
	GW_PAUSE_WAIT, /* The same, and the trainer waits for those requests. */
	GW_PAUSE_ALL,
};
void gw_routing_pause(struct gw_routing *r, enum gw_pause pause);
/* From now on, requests that set no upper bound and no run go only to targets that have reached this version. */
void gw_routing_set_floor(struct gw_routing *r, const uint8_t run[16], uint64_t version);
/* From now on, those requests go only to targets that serve this run. A pause ends, since it was another job's. */
void gw_routing_set_newest_run(struct gw_routing *r, const uint8_t run[16]);

/* Requests for exactly a held version are evaluations, unless they name another run or precision. They go only to the
 * targets of the first such hold, wait for one that is away, and pass a pause. The holds are read in place, so call
 * this whenever they change. */
void gw_routing_set_holds(struct gw_routing *r, const struct gw_fleet_hold *holds, uint32_t n);
/* Gives the target one of those holds, or with 0 none. */
void gw_routing_hold(struct gw_routing *r, struct gw_target *t, uint32_t id);
void gw_routing_set_catching_up(struct gw_routing *r, struct gw_target *t, bool is_catching_up);
/* Returns the hold that the request evaluates, or NULL. */
const struct gw_fleet_hold *gw_routing_hold_of(const struct gw_routing *r, const struct gw_routed *q);
int gw_routing_is_evaluation(const struct gw_routing *r, const struct gw_routed *q);

/* What those functions have set. */
struct gw_routing_promises {
	enum gw_pause pause;
	int has_floor, any_newest;
	uint8_t floor_run[16], newest_run[16];
	uint64_t floor;
	const struct gw_fleet_hold *holds;
	uint32_t hold_n;
};
const struct gw_routing_promises *gw_routing_promises(const struct gw_routing *r);

/* While `wait_ns` is not 0, a request that has no wait time of its own and finds no ready target waits at least that
 * long. This also applies to the requests that already wait. */
void gw_routing_expect_islands(struct gw_routing *r, uint64_t wait_ns);

/* Returns 1 with a decision, or 0 if there is none. */
int gw_routing_next(struct gw_routing *r, uint64_t now_ns, struct gw_routing_choice *out);
/* Returns a request that another target would begin sooner than its own, or NULL. Ask when there are no decisions. The
 * owner ends its attempt, calls gw_routing_returned(), and takes the decisions that follow. */
struct gw_routed *gw_routing_recall(struct gw_routing *r);
/* When gw_routing_next() must be called again at the latest, or UINT64_MAX. */
uint64_t gw_routing_deadline(const struct gw_routing *r);

/* Returns 0 and a target that accepts such a request, however full it is, or else 1 and the refusal. */
int gw_routing_would(const struct gw_routing *r, const struct gw_want *want, unsigned precisions,
		     struct gw_routing_choice *out);

/* Returns the target with the lowest version among those that would get a request without constraints, or NULL. */
const struct gw_target *gw_routing_oldest(const struct gw_routing *r);

/* Whether a target of those precisions is in service. */
int gw_routing_has_precision(const struct gw_routing *r, unsigned precisions);

struct gw_routing_counts {
	uint32_t waiting, in_flight;
	uint32_t returned; /* of the waiting ones, those that are between two attempts */
	uint32_t targets;
	int paused;
};
void gw_routing_counts(const struct gw_routing *r, struct gw_routing_counts *out);

/* Counts the waiting requests that a further island could serve, which leaves out evaluations and probes. */
uint32_t gw_routing_count_backlog(const struct gw_routing *r);

/* Whether the target has another job's weights. */
int gw_routing_serves_old_run(const struct gw_routing *r, const struct gw_target *t);
/* Whether it has those, or has not reached the floor. */
int gw_routing_is_behind(const struct gw_routing *r, const struct gw_target *t);
/* Whether any request can go on only in that precision. */
int gw_routing_needs_precision(const struct gw_routing *r, unsigned precision);
/* Whether a request for that adapter, which has come no later than `arrival`, has yet to be sent. */
int gw_routing_needs_adapter(const struct gw_routing *r, const char *name, uint64_t arrival);
/* Judges only the request's adapter. `why` may be NULL. */
enum gw_adapter_verdict gw_target_judge_adapter(const struct gw_target *t, const struct gw_routed *q,
						struct gw_diag *why);
/* Returns the oldest of its requests that would be lost if it ended now, or NULL. */
const struct gw_routed *gw_target_first_stranded(const struct gw_target *t);

#endif
