/*
 * Decides when `godwit serve` starts its engine, ends it, and gives up. It is a pure machine. supervise.c takes a look
 * at the daemon and the engine, steps the machine with what it has seen, and carries out the order.
 *
 *     PREPARING ─> STARTED ─> LOADING ─> VERIFIED ─> OPEN ─> SERVING
 *       │   ^         └──────────┴──────────┴─────────┴─────────┴─> ENDING ─> FINISHED
 *       │   └────────────────────── BACKING_OFF <─────────────────────┘          ^
 *       └────────────────────────────────────────────────────────────────────────┘
 *
 * supervisor.c has the states, and decides how the next start differs. supervisor_causes.c decides whether a running
 * engine has to end. tests/sim/serve_test simulates both.
 */
#ifndef GW_TOOLS_HOST_SUPERVISOR_H
#define GW_TOOLS_HOST_SUPERVISOR_H

#include <sys/types.h>

#include "report/record.h"
#include "tools/cli/host/backoff.h"
#include "tools/cli/host/processes.h"
#include "wire/engine_notice.h"
#include "wire/stream_wish.h"

/* The kernel frees the memory of killed workers within this time. */
#define DETACHED_NS (15 * SECOND_NS)

enum { FAILED_STARTS_MAX = 6 };

enum supervisor_state {
	SUPERVISOR_PREPARING, /* It waits for a directory or a stream to start from. */
	SUPERVISOR_STARTED,   /* Workers that are attached now may be those of an earlier start. */
	SUPERVISOR_LOADING,
	SUPERVISOR_VERIFIED,
	SUPERVISOR_OPEN, /* The gate has been open, so a request may end the engine. */
	SUPERVISOR_SERVING,
	SUPERVISOR_ENDING, /* The engine has gone by the next look. */
	SUPERVISOR_BACKING_OFF,
	SUPERVISOR_FINISHED,
};

/* Why a start ends. */
enum end_cause {
	END_NONE,
	/* These are planned: the engine is not at fault, and only needs other weights or files. */
	END_STREAM_FAILED,
	END_OTHER_POLICY,
	END_OTHER_FILES,
	END_WRONG_BASE,
	END_CHECKPOINT_GONE,
	END_CANNOT_LOAD,
	/* These are failures. */
	END_DIED,
	END_STOPPED,
	END_DAMAGED,
	END_LOST_WORKER,
	END_HANGS,
	/* Another start would end in the same way. */
	END_INCOMPLETE,
	END_HOOK_REQUIRED,
};

enum start_source { SOURCE_UNDECIDED, SOURCE_DIRECTORY, SOURCE_STREAM, SOURCE_STREAM_FAILED };

/* What the daemon says. Without an answer, all but `pid` is zero. */
struct daemon_view {
	pid_t pid; /* as daemon_pid() returns it */
	bool has_answered;
	enum gw_trouble trouble;      /* of the host */
	enum gw_engine_notice notice; /* about any of its engines */
	bool has_cause;		      /* It says why the host does not serve, or is unhealthy. */
	bool is_working;	      /* It is fetching or writing a version. */
	/* The rest is about this engine, with all of its workers. */
	bool is_attached, is_verified, is_poisoned, has_error;
	bool has_stopped;   /* The notice says so, and can only be about this engine. */
	bool gate_is_ready; /* A headless engine has no gate, and counts as ready while the daemon lets it serve. */
	uint64_t served;
};

struct look {
	uint64_t now_ns;
	struct daemon_view daemon;
	uint64_t stall_ns; /* limits.stall */
	/* These count in SUPERVISOR_PREPARING. */
	enum start_source source;
	bool wants_other_precision;
	/* These count while an engine runs. */
	uint64_t own_limit_ns; /* how long the engine itself lets a step or its warm-up take */
	bool has_died, has_usage_error, has_lost_process, has_other_policy;
	bool answers_health; /* It is only looked at if supervisor_needs_health(). */
	bool has_usage;	     /* The same applies to supervisor_needs_usage(). */
	struct usage usage;
	bool has_stream_failed, waits_for_shard;
	bool has_current, has_current_moved, has_other_files, has_wrong_base, has_checkpoint_vanished;
};

enum order_kind {
	ORDER_NONE,
	ORDER_START,	      /* from the look's source, and as `start.is_unwatched` says */
	ORDER_END,	      /* because of `start.cause` */
	ORDER_START_AGAIN,    /* The next start follows after the backoff. */
	ORDER_NEXT_PRECISION, /* The machine has finished with this order, and with the following ones. */
	ORDER_GIVE_UP,	      /* No start with these weights can succeed. */
	ORDER_GIVE_UP_TRYING, /* FAILED_STARTS_MAX starts in a row have failed. */
};

struct order {
	enum order_kind kind;
	bool has_loaded; /* The engine no longer needs its stream. */
	bool announces;	 /* It serves, for the first time or through a new daemon. */
};

/* One start of the engine. */
struct start {
	bool is_streamed, is_unwatched;
	uint64_t began_ns, looked_ns;
	bool is_announced;		 /* It has served through the present daemon. */
	pid_t announced_by, verified_by; /* The second is -1 until a daemon has verified it. */
	uint64_t served;		 /* at the last look */
	struct hang {
		bool is_stalled; /* It owes work and completes none, so it is slow or hangs. */
		struct usage usage;
		uint64_t sampled_ns, stalled_ns;
	} hang;
	struct {
		uint64_t process_ended_ns; /* when one of the engine's processes last did, or 0 */
		uint64_t detached_ns;	   /* since when it is detached without a known reason, or 0 */
		bool was_sudden;	   /* No slow step came before that. */
	} loss;
	uint64_t damaged_ns;
	/* These say how it has ended. */
	enum end_cause cause;
	enum supervisor_state reached;
	bool has_died, has_usage_error, has_asked_for_restart;
};

/* Set the first three fields, and leave the others zero. */
struct supervisor {
	bool can_stream, has_own_loader, spans_hosts;
	enum supervisor_state state;
	struct start start;
	bool has_worked;	  /* Some start has been verified, or has ended as planned. */
	bool lacks_room;	  /* The daemon cannot write the directory that this start would prefer. */
	unsigned failures;	  /* since an engine has last run for long; they set the backoff */
	unsigned failed_starts;	  /* in a row, that have never opened the gate */
	unsigned stream_failures; /* since an engine has last loaded */
	uint64_t unwatched_starts, unwatched_left;
	uint64_t ended_ns, restart_ns;
};

struct order supervisor_step(struct supervisor *m, const struct look *l);
enum gw_stream_wish supervisor_wish(const struct supervisor *m);

static inline bool supervisor_runs_engine(const struct supervisor *m)
{
	return m->state >= SUPERVISOR_STARTED && m->state <= SUPERVISOR_SERVING;
}

static inline bool end_is_planned(enum end_cause cause)
{
	return cause != END_NONE && cause < END_DIED;
}

static inline bool supervisor_has_verified_engine(const struct supervisor *m)
{
	return m->state >= SUPERVISOR_VERIFIED && m->state <= SUPERVISOR_SERVING;
}

static inline bool end_is_final(enum end_cause cause)
{
	return cause >= END_INCOMPLETE;
}

/* --- supervisor_causes.c --- */

/* Returns END_NONE if the engine may go on. */
enum end_cause supervisor_find_cause(struct supervisor *m, const struct look *l);
/* These two facts are costly, so the next look has them only if they are needed. */
bool supervisor_needs_health(const struct supervisor *m, pid_t daemon);
bool supervisor_needs_usage(const struct supervisor *m, uint64_t now_ns);
/* How long an idle engine may be stalled, and after how long any engine that hangs has been ended. */
uint64_t supervisor_limit_ns(const struct look *l);
uint64_t supervisor_patience_ns(const struct look *l);

#endif
