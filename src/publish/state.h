/*
 * The objects of the publishing machine. Only src/publish changes them. The daemon reads them to fill in its messages.
 *
 * A *job* is the set of ranks that publish versions together. Its rank 0 opens each *version*, which has one *place*
 * for each rank. A *ticket* is a publication in the queue, whatever its source.
 *
 * These invariants hold between two steps:
 * - A precision has at most one version, and at most one ticket that is running, besides an adapter's.
 * - Such a ticket runs beside a version only if it is that version's seal.
 * - A rank is in a version (JOINED to ENDED) exactly if the version's place for it points to it.
 * - All ranks in a version have its job, its turn and its number of ranks.
 * - No work runs while batches are being taken, because both use the assembly.
 */
#ifndef GW_PUBLISH_STATE_H
#define GW_PUBLISH_STATE_H

#include "patch/assemble/batch.h"
#include "publish/request.h"
#include "wire/msg.h"

enum {
	GW_PUBLISH_PRECISIONS_MAX = 8,
	GW_JOBS_KEPT = 8,
	GW_JOB_FAILURES_KEPT = 16,
	GW_LOST_RANKS_KEPT = 64,
	GW_LATE_RANKS_BYTES = 320,
};

/* --- ranks --- */

/* What a rank's hello says about where it comes from. The times are the daemon's. 0 always means unknown. */
struct gw_rank_origin {
	uint64_t name, loose_name;
	int is_name_given;  /* by the user or a hook */
	int is_name_reused; /* A restart keeps the name, but has a new launcher. */
	uint64_t process, born_ns;
	uint64_t launcher, launched_ns;
	int is_forked;
	uint64_t connected_ns; /* when it said hello */
	uint64_t seen_ns;      /* when its process first did, as far as that is remembered */
};

enum gw_rank_phase {
	GW_RANK_UNKNOWN,  /* It has not said hello. */
	GW_RANK_CHECKING, /* The daemon is looking at its checkpoint. */
	GW_RANK_IDLE,
	GW_RANK_WAITING, /* It has begun a version, and has no place yet. */
	GW_RANK_JOINED,	 /* It has a place, but the base is not ready for it. */
	GW_RANK_PUTTING,
	GW_RANK_PAUSED,	  /* It has ended a pass, and more are to come. */
	GW_RANK_FETCHING, /* It is receiving its old bits. */
	GW_RANK_ENDED,	  /* The daemon has its whole share. */
	GW_RANK_REFUSED,  /* It has to connect again. */
};

/* One connection of a rank. The caller owns the memory, zeroes it, and keeps it until it has reported the loss. */
struct gw_rank {
	struct gw_rank *next;
	unsigned precision;
	uint32_t index, count;
	int is_local, is_reconnecting;
	struct gw_rank_origin origin;
	char run_name[GW_RUN_NAME_MAX + 1];
	int has_checkpoint, rewinds;
	uint64_t first_version;

	enum gw_rank_phase phase;
	uint64_t serial;   /* Later connections have higher ones. */
	uint64_t heard_ns; /* when it last sent anything */
	uint64_t job;	   /* the ID of its job; 0 until that is known */
	int is_replaced;   /* Its run has been replaced while it was connected. */

	struct gw_m_pub_begin begin; /* its latest */
	uint64_t begun_ns, deadline_ns;
	int is_shared; /* as in pub_begun */
	int is_urgent; /* as in pub_ping */
	int is_served; /* by the work that is running */

	int err; /* why it is REFUSED */
	struct gw_diag why;
};

/* --- jobs --- */

enum gw_job_rank_state { GW_JOB_RANK_UNSEEN, GW_JOB_RANK_CONNECTED, GW_JOB_RANK_DISCONNECTED, GW_JOB_RANK_ENDED };

/* It is kept for the ranks that had not joined the version. */
struct gw_job_failure {
	uint64_t turn; /* 0 in an unused entry */
	uint64_t at_ns;
	int is_superseded; /* Another job has ended the version. */
	int err;
	struct gw_diag why;
};

/* The processes that have first filled all places of a job. */
struct gw_job_founders {
	uint64_t started_ns, formed_ns; /* when the first of them started, and when the last one joined; 0 until then */
	uint64_t number;		/* of that version */
	struct gw_rank_origin leader;
	int have_one_launcher;
	uint64_t processes[GW_PUT_RANKS_MAX];
};

struct gw_trainer_job {
	uint64_t id;	 /* 0 in an unused entry */
	uint64_t serial; /* of the first connection of its rank 0 */
	uint64_t name;
	uint32_t ranks;
	uint64_t turn, opened_ns; /* of its latest version */
	int was_complete;	  /* All its ranks have been told its ID. */
	uint64_t ended_ns;	  /* when the process of one of its ranks last ended */
	int has_newcomer;	  /* A rank has joined without that ID since a version was last complete. */
	int is_in_doubt; /* A rank that has learnt the ID may be of another job, so no version of this one is safe. */
	struct gw_job_founders founders;
	uint8_t members[GW_PUT_RANKS_MAX]; /* enum gw_job_rank_state */
	uint8_t unheard[GW_PUT_RANKS_MAX]; /* how many failures of the latest turn each rank has yet to hear of */
	struct gw_job_failure failures[GW_JOB_FAILURES_KEPT]; /* indexed by the turn, modulo their number */
};

/* A process that has claimed to be a rank, and is not in the version (bystanders.c). */
struct gw_bystander {
	struct gw_rank_origin origin;
	uint64_t job;
	uint32_t index, count; /* The count is 0 in an unused entry. */
	uint64_t number;       /* of the version that it waits for, or GW_NO_VERSION */
	uint64_t silent_ns;    /* since when it has been gone or has sent no ping; 0 if that says nothing */
	int has_gone;
	int is_settled; /* A version has been complete since then, so no job is out of step because of it. */
};

/* What the past of a precision says about ranks that connect now. */
struct gw_job_history {
	struct gw_trainer_job jobs[GW_JOBS_KEPT];
	struct gw_bystander lost[GW_LOST_RANKS_KEPT]; /* They have gone before their job had a complete version. */
	unsigned next_lost;
};

/* --- versions --- */

enum gw_rank_exit { GW_EXIT_UNKNOWN, GW_EXIT_SUCCESS, GW_EXIT_FAILURE };

/* What a version knows of one rank. It outlives the rank's connection. */
struct gw_rank_place {
	int is_taken;
	struct gw_rank *rank; /* NULL while it has no connection */
	uint64_t serial;      /* of its latest connection */
	struct gw_rank_origin origin;
	uint64_t token;	 /* of its pub_begin */
	uint64_t met_ns; /* when it joined the job, or made its publisher if an earlier daemon has told it the job */
	uint64_t heard_ns;

	int is_admitted, owns_tiles;
	enum gw_batch_pass passes; /* how many it has ended */
	int is_waiting;		   /* for the daemon or the other ranks */
	uint64_t absent_until_ns;  /* It has lost its connection, and is needed back by then. Otherwise this is 0. */

	uint64_t left_serial; /* of the newest connection when it left with its share complete, or 0 */
	uint64_t may_return_until_ns;
	enum gw_rank_exit exit;
	int awaits_outcome; /* Its program does, as GW_PING_WAITING says. */
};

enum gw_version_phase {
	GW_VERSION_IDLE,
	GW_VERSION_PREPARING, /* The base is being opened. */
	GW_VERSION_OPEN,
	GW_VERSION_COMPLETE, /* It has all shares, and waits for the first precision. */
	GW_VERSION_SEALING,
	GW_VERSION_OVER, /* Its ranks have been told, and its assembly is being freed. */
};

enum gw_base_need { GW_NEEDS_NOTHING, GW_NEEDS_LAYOUT, GW_NEEDS_SCALES, GW_NEEDS_ALL };

enum gw_work_kind { GW_WORK_NONE, GW_WORK_PREPARE, GW_WORK_SERVE, GW_WORK_CLEAR };

/* An order for the daemon's worker. */
struct gw_version_work {
	enum gw_work_kind kind;
	enum gw_base_need need; /* PREPARE: what the base must hold, */
	int opens_base;		/* and whether it begins anew. */
	int checks_parts;	/* SERVE: all ranks have just ended their claims. */
	int makes_corrections;	/* for the ranks that are served */
	int chooses_models;	/* for the same */
	int has_all_proposals;	/* All ranks have just ended their proposals, and some own tiles. */
};

struct gw_rank_version {
	enum gw_version_phase phase;
	struct gw_trainer_job *job;  /* NULL for a trainer of one rank */
	struct gw_m_pub_begin begin; /* of rank 0 */
	struct gw_run_owner owner;   /* that the run has once this version has changed it */
	uint64_t number;
	uint32_t ranks, taken, waiting; /* The last two count places. */
	uint64_t opened_ns, joined_ns;	/* The last is when a place was last taken. */
	uint64_t progress_ns;		/* when a rank or the daemon last did something for it */
	int is_contested;		/* A publication that would end the run has been turned away. */

	struct gw_version_work work; /* that is running */
	uint64_t worked_ns;	     /* when the last work ended */
	unsigned intakes;	     /* ranks whose batches are being taken */
	enum gw_base_need needed, prepared;
	enum gw_batch_pass passes_at_work,
		passes_done;			/* that all ranks had ended before that work, and before the last */
	int has_owners, has_remote, had_remote; /* The last is of the version before. */
	int wants_shared_base;
	int awaits_proposals, has_models;

	int is_restoring, is_collecting; /* as in pub_begun */
	int has_collected;		 /* for the damage that the store has now */
	int must_restore;		 /* The store has failed to give what ranks needed. */

	struct gw_rank_place places[GW_PUT_RANKS_MAX];
};

/* How the last version ended, for its ranks that have lost their connections. */
struct gw_version_outcome {
	int err;
	struct gw_diag why;
	uint64_t tokens[GW_PUT_RANKS_MAX];
};

/* --- the queue --- */

enum gw_ticket_source {
	GW_TICKET_DIRECTORY,  /* of a command or an update call */
	GW_TICKET_CHECKPOINT, /* of a trainer that is connecting */
	GW_TICKET_RANKS,      /* the seal of a version */
	GW_TICKET_ADAPTER,
	GW_TICKET_ROLLBACK,
	GW_TICKET_ORIGINS,  /* The further precisions get the run's first checkpoint, */
	GW_TICKET_CATCH_UP, /* or also its newest version. */
	GW_TICKET_RESTORED, /* They get a version that the first had lost, and that no trainer has repeated. */
};

enum gw_ticket_phase {
	GW_TICKET_WAITING,
	GW_TICKET_RUNNING,
	GW_TICKET_MIRRORING, /* It has only a mirror left to write in this precision. */
};

/* The caller owns the memory, fills in the first group, and keeps it until the action FINISH or TURN_AWAY. */
struct gw_ticket {
	enum gw_ticket_source source;
	struct gw_publish_intent intent;
	unsigned precision;	  /* in which it runs next */
	int is_for_one_precision; /* The ranks publish the others themselves. */

	struct gw_ticket *next;
	enum gw_ticket_phase phase;
	int has_started;
};

/* --- the machine --- */

struct gw_publish_lane {
	struct gw_rank *ranks; /* oldest first */
	struct gw_rank_version version;
	struct gw_version_outcome outcome;
	struct gw_job_history history;
};

enum gw_precisions_catch_up { GW_CATCH_UP_NONE, GW_CATCH_UP_RUNNING, GW_CATCH_UP_FAILED };

struct gw_publish_machine {
	unsigned precisions;

	/* These are valid during a step. */
	uint64_t now_ns;
	const struct gw_policy_facts *facts;
	int (*has_unread_input)(const struct gw_rank *rank);
	struct gw_publish_actions *out;

	uint64_t serial;	   /* of the newest connection */
	uint64_t timer_ns;	   /* for which the timer is set, or 0 */
	uint8_t run[GW_RUN_BYTES]; /* of the first precision, as at the last step, with its name */
	char run_name[GW_RUN_NAME_MAX + 1];
	struct gw_ticket *tickets;	      /* oldest first */
	enum gw_precisions_catch_up catch_up; /* of the further precisions, before a version opens */
	struct gw_diag catch_up_error;
	/* When a lost version came back, until the further precisions follow. Otherwise this is 0. */
	uint64_t restored_ns;
	struct gw_publish_lane lanes[]; /* one for each precision */
};

#endif
