/* Inside: trainers.c has sockets and connections, _rank.c answers one rank, _run.c decides which run it joins,
 * _join.c which round, _round.c leads all of them through a version, and _passes.c does the work between their passes. */
#ifndef GW_DAEMON_TRAINERS_INSIDE_H
#define GW_DAEMON_TRAINERS_INSIDE_H

#include <pthread.h>

#include "base/stall.h"
#include "daemon/publish/publish_base.h"
#include "daemon/publish/publish_record.h"
#include "daemon/ranks/trainers.h"
#include "io/os/sockets/channel.h"
#include "io/os/sockets/memfd.h"
#include "patch/assemble/assembly.h"
#include "patch/assemble/batch.h"

#define GW_ROUND_DAMAGED "this host's copy of the previous version is damaged; publish this version again, which replaces it"

enum gw_rank_state {
	GW_RANK_NEW,
	GW_RANK_SEEDING, /* its checkpoint is to begin the run */
	GW_RANK_IDLE,
	GW_RANK_WAITING, /* for a round */
	GW_RANK_JOINED,	 /* one whose base is not there yet */
	GW_RANK_PUTTING,
	GW_RANK_PAUSED,	  /* It has ended a pass, and more are to come. */
	GW_RANK_FETCHING, /* It has yet to confirm a pub_old. */
	GW_RANK_ENDED,	  /* its last receipt is in */
	GW_RANK_REFUSED,
};

/* A connection. It is closed only by an event of its own, or while it is NEW: whatever else is done to it, it stays. */
struct gw_rank {
	struct gw_rank *next;
	struct gw_trainers *all;
	struct gw_round *round; /* of its policy, from hello on */
	struct gw_channel *channel;
	pthread_mutex_t sending; /* The intake answers batches while the loop may refuse the rank. */
	struct gw_watch *watch;
	int pidfd; /* of its process, or -1 */
	struct gw_watch *process_watch;
	uint64_t serial; /* Later connections have higher ones. */
	uint64_t launch, launched_ns; /* from its hello; 0 if unknown */
	enum gw_rank_state state;
	int local;
	int is_reconnecting; /* as in its hello */
	int is_shared;       /* as in pub_begun */
	int is_urgent;       /* as in pub_ping */
	int is_served;       /* by the round's job */
	int is_held;         /* Its messages are not read until that job is done. */
	int is_queued;       /* The intake reads them. */
	uint64_t job;      /* as in pub_hello */
	int has_arrived;   /* The pool has been told of it. */
	int rewinds;       /* the run is to go back to its checkpoint */
	int is_not_origin; /* its checkpoint is not the run's first, as `why` says, but may be the newest version */
	uint32_t rank, ranks;
	char run_name[GW_RUN_NAME_MAX + 1], checkpoint[1025], keep[1025];
	uint64_t first_version;
	int is_replaced;		  /* Its run has been replaced while it was connected. */
	struct gw_checkpoint_proof proof; /* of a rank on another host */
	int has_copy;			  /* `checkpoint` names this host's copy of that rank's, and `proof` is the copy's */
	struct gw_m_pub_begin begin;
	struct gw_usage begun; /* when that arrived */
	uint64_t deadline_ns; /* while NEW or WAITING; of its next ping while it is held */
	struct gw_shm ring;
	struct gw_bytes batch;
	struct gw_msg message;	/* that the pool has read, unless read_err is set */
	int read_err, take_err; /* The second is that of the last batch. */
	int is_parallel;	/* The pool takes its batches, and reads on. */
	unsigned taken;		/* batches, in the intake's job */
	uint64_t batches, pass_batches; /* in this version, and in this pass */
	uint64_t missed_turn; /* of a round that failed before this rank came, */
	int missed_err;
	struct gw_diag why; /* and why; or why its batch did */
};

enum gw_round_phase { GW_ROUND_NONE, GW_ROUND_PREPARING, GW_ROUND_OPEN, GW_ROUND_COMPLETE, GW_ROUND_SEALING, GW_ROUND_OVER };
/* What the base must hold before a rank can begin. */
enum gw_base_need { GW_NEEDS_NOTHING, GW_NEEDS_LAYOUT, GW_NEEDS_SCALES, GW_NEEDS_ALL };

/* What a round knows of a rank. It outlives the rank's connection. */
struct gw_seat {
	int is_taken, has_begun, owns_tiles;
	int has_exited;			  /* with success, after its last receipt */
	int awaits_outcome;		  /* Its program does, as GW_PING_WAITING says. */
	uint64_t left_serial;		  /* of the newest connection when it left after its last receipt, or 0 */
	uint64_t may_return_until_ns;	  /* A rank on another host may only have lost its connection. */
	int is_waiting;			  /* for the daemon or the other ranks */
	enum gw_batch_pass passes;	  /* how many it has ended */
	uint64_t token;			  /* of its pub_begin; 0 if the rank cannot resume */
	uint64_t batches[GW_PASS_BODIES]; /* that the assembly has taken of the first two passes */
	uint64_t absent_until_ns;	  /* 0 unless it has lost its connection */
};

/* A failed round of several ranks. It is kept for those that were not connected when it failed. */
struct gw_round_failure {
	uint64_t turn, at_ns;
	uint32_t ranks; /* 0 in an unused entry */
	int err;
	struct gw_diag why;
};

enum { GW_ROUND_FAILURES_MAX = 16, GW_ROUND_LATE_BYTES = 320 };

struct gw_round {
	struct gw_job job;
	struct gw_trainers *all;
	struct gw_publisher *publisher;
	struct gw_rank *seeder; /* whose checkpoint is being published; NULL also where it is gone */
	int seeding;
	struct gw_diag catch_up_error; /* why the further precisions are not ready for the round that is about to open */
	enum gw_round_phase phase;
	struct gw_m_pub_begin begin; /* of rank 0 */
	char keep[1025];	     /* the same */
	char remark[256];	     /* about the tensors that nobody put */
	uint64_t version;
	uint64_t heard_ns;      /* when a rank last sent anything for it */
	uint64_t worked_ns;     /* when its last job ended */
	uint64_t opener_serial, launch; /* of its rank 0 */
	uint64_t opened_ns;
	int is_undecided; /* No rank may join while one that left may return, or its successor owes a version number. */
	int awaits_number; /* The latter is the reason. */
	uint32_t ranks, ended;	/* The second counts the seats that are waiting. */
	int has_owners;		/* Some rank owns tiles. */
	int awaits_proposals;	/* It has none from the version before, and has not chosen yet. */
	int is_withdrawn;	/* The trainer has chosen to abort it, which is no fault. */
	int has_remote, had_remote; /* A rank on another host is in this round, or was in the one before. */
	int is_base_wanted;	/* Ranks that can map the base should do so. */
	int is_restoring, is_collecting; /* as in pub_begun, with the next two */
	uint32_t lost_first, lost_end;
	int has_collected;	/* for the damage that the store has now */
	int must_restore;	/* The store has failed to give what ranks needed. */
	int is_unreadable;	/* The job has just found that. */
	/* How many passes all ranks had ended when the job began, and after how many the daemon has done its part: */
	enum gw_batch_pass passes, passes_done;
	int makes_corrections, chooses_models; /* The job does, for the ranks that it serves. */
	enum gw_base_need needed, preparing, prepared;
	struct gw_wr models;	 /* for pub_proceed */
	struct gw_seat seats[GW_PUT_RANKS_MAX];
	struct gw_publish_result outcome; /* of the last round, for its ranks that have lost their connections */
	uint64_t outcome_tokens[GW_PUT_RANKS_MAX];
	struct gw_round_failure failures[GW_ROUND_FAILURES_MAX]; /* indexed by the turn, modulo their number */
	struct gw_publish_job newest; /* its result.why is the job's, and it has the base */
	struct gw_assembly *assembly;
	int working;	 /* the job is under way */
	unsigned taking; /* batches are */
	atomic_int spoilt; /* the intake's: it has refused one */
	struct gw_stall stall; /* of the policy's publications, also those of directories */
};

struct gw_listener {
	struct gw_socket_file *file;
	struct gw_trainers *all;
	struct gw_watch *watch;
	int fd;
};

struct gw_trainers {
	struct gw_job job; /* of the intake, for the first `in_job` ranks of the queue */
	const struct gw_env *env;
	const struct gw_publishers *publishers;
	char *path;
	struct gw_listener local, remote;
	struct gw_channel_secret secret;
	struct gw_workers *intake, *work;
	struct gw_timer tick, stall_check;
	uint64_t instance; /* as in pub_welcome */
	struct gw_rank *ranks; /* newest first */
	uint64_t serial;       /* of the newest */
	int stopping;
	struct gw_rank *queue[2 * GW_PUT_RANKS_MAX];
	size_t queued, in_job;
	struct gw_round rounds[GW_PUBLISHERS_MAX];
};

static inline uint64_t gw_trainers_in(const struct gw_trainers *t, uint64_t ms)
{
	return gw_loop_now_ns(t->env->loop) + ms * 1000000;
}

/* Whether the version fails if the rank goes. */
static inline int gw_rank_is_needed(const struct gw_rank *k)
{
	return k->state >= GW_RANK_JOINED && k->state < GW_RANK_ENDED;
}

static inline int gw_rank_is_in(const struct gw_round *r, const struct gw_rank *k)
{
	return k->round == r && k->state >= GW_RANK_JOINED && k->state <= GW_RANK_ENDED;
}

static inline struct gw_seat *gw_rank_seat(const struct gw_rank *k)
{
	return &k->round->seats[k->rank];
}

static inline int gw_round_is_open(const struct gw_round *r)
{
	return r->phase == GW_ROUND_PREPARING || r->phase == GW_ROUND_OPEN;
}

static inline void gw_seat_set_waiting(struct gw_round *r, struct gw_seat *s, int is_waiting)
{
	r->ended += (uint32_t)(is_waiting - s->is_waiting);
	s->is_waiting = is_waiting;
}

/* Whether this is a further precision, and the rank with that token has failed in the first, which has all->rounds[0]. */
static inline int gw_round_first_has_failed(const struct gw_round *r, uint32_t rank, uint64_t token)
{
	return token && r != r->all->rounds && r->all->rounds->outcome.err && r->all->rounds->outcome_tokens[rank] == token;
}

/* --- trainers.c --- */
/* Without a message, it sends what is still waiting, and asks for the connection's next event. */
void gw_rank_send(struct gw_rank *k, const struct gw_msg *m, int fd);
/* Its last message. */
void gw_rank_refuse(struct gw_rank *k, int err, const char *text);
/* The intake takes k->batch unless that is empty, and may read on. The connection is not watched meanwhile. */
void gw_rank_queue(struct gw_rank *k);
/* Watches it again. A watch ends with each event, which costs less than removing it for every batch. */
void gw_rank_resume(struct gw_rank *k);

/* --- trainers_rank.c --- */
/* Returns the batch's bytes, or none if the message is invalid. */
struct gw_bytes gw_rank_batch(const struct gw_rank *k, const struct gw_m_pub_batch *m);
/* fd stays the caller's. An error ends the connection. */
int gw_rank_message(struct gw_rank *k, const struct gw_msg *m, int fd);

/* --- trainers_run.c --- */
/* Tries to answer the hello of a rank that is SEEDING, by continuing, beginning or rewinding the run. */
void gw_rank_seed(struct gw_rank *k);

/* --- trainers_join.c --- */
/* Whether the rank has yet to join the open round. */
int gw_round_expects(const struct gw_round *r, const struct gw_rank *k);
/* Lets a rank that is WAITING open, join or rejoin a round, or refuses it. */
void gw_rank_join(struct gw_rank *k);
/* Answers the pub_begin of a rank that is JOINED, if the base is ready for it. */
void gw_rank_let_put(struct gw_rank *k);
/* The round still needs this rank, whose connection is lost. It gets a moment to connect again. */
void gw_rank_expect_back(struct gw_rank *k);
void gw_rank_note_departure(const struct gw_rank *k);

/* --- trainers_round.c --- */
/* Tells a rank how the last round has ended. */
void gw_rank_answer(struct gw_rank *k);
/* Does all that can be done now; after every event. */
void gw_round_drive(struct gw_round *r);
/* Writes which ranks have not finished the open round. */
void gw_round_list_late(const struct gw_round *r, char names[GW_ROUND_LATE_BYTES]);
/* Unless it is being sealed, or over: tells all its ranks. */
void gw_round_fail(struct gw_round *r, int err, const char *fmt, ...) __attribute__((format(printf, 3, 4)));

/* --- trainers_passes.c --- */
/* These two are the round's jobs. The first gives the base what the ranks need to begin. */
int gw_round_prepare(struct gw_job *job, unsigned worker);
int gw_round_serve(struct gw_job *job, unsigned worker);
/* Chooses the work of gw_round_serve, and returns whether there is any. */
int gw_round_plan_service(struct gw_round *r);
/* Sends the ranks what that job has made for them. */
void gw_round_end_service(struct gw_round *r);
/* Returns how many passes all ranks have ended. */
enum gw_batch_pass gw_round_passes(const struct gw_round *r);
/* `is_current` is as in pub_receipt. */
void gw_rank_end_pass(struct gw_rank *k, int is_current);
void gw_rank_send_corrections(struct gw_rank *k);

/* --- trainers_stall.c --- */
/* Tells `health` of a publication that makes no progress, and sets the timer stall_check to do so again. */
void gw_trainers_check_stalls(void *trainers);

#endif
