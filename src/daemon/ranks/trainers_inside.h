/* Inside: trainers.c has sockets and connections, _rank.c answers one rank, _run.c decides which run it joins,
 * _round.c leads all of them through a version, and _passes.c does the work between the version's passes. */
#ifndef GW_DAEMON_TRAINERS_INSIDE_H
#define GW_DAEMON_TRAINERS_INSIDE_H

#include "base/stall.h"
#include "daemon/publish/publish_base.h"
#include "daemon/publish/publish_record.h"
#include "daemon/ranks/trainers.h"
#include "io/os/channel.h"
#include "io/os/memfd.h"
#include "patch/assemble/assembly.h"
#include "patch/assemble/batch.h"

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
	struct gw_watch *watch;
	int pidfd; /* of its process, or -1 */
	struct gw_watch *process_watch;
	uint64_t serial; /* Later connections have higher ones. */
	enum gw_rank_state state;
	int local;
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
	uint64_t deadline_ns; /* while NEW or WAITING */
	struct gw_shm ring;
	struct gw_bytes batch;
	struct gw_msg message;	/* that the pool has read, unless read_err is set */
	int read_err, take_err; /* The second is that of the message's batch, if batch.n is not 0. */
	uint64_t batches;
	uint64_t missed_turn; /* of a round that failed before this rank came, */
	int missed_err;
	struct gw_diag why; /* and why; or why its batch did */
};

enum gw_round_phase { GW_ROUND_NONE, GW_ROUND_PREPARING, GW_ROUND_OPEN, GW_ROUND_SEALING, GW_ROUND_OVER };
/* How far an open round is. The old bits come between two passes of the ranks. */
enum gw_round_stage { GW_STAGE_CLAIMS, GW_STAGE_OLD_BITS, GW_STAGE_PROPOSALS, GW_STAGE_BODIES, GW_STAGE_COMPLETE };
/* What the base must hold before a rank can begin. */
enum gw_base_need { GW_NEEDS_NOTHING, GW_NEEDS_LAYOUT, GW_NEEDS_SCALES, GW_NEEDS_ALL };
enum gw_seat { GW_SEAT_EMPTY, GW_SEAT_TAKEN, GW_SEAT_ENDED };

/* A failed round of several ranks. It is kept for those that were not connected when it failed. */
struct gw_round_failure {
	uint64_t turn;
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
	enum gw_round_phase phase;
	struct gw_m_pub_begin begin; /* of rank 0 */
	char keep[1025];	     /* the same */
	char remark[256];	     /* about the tensors that nobody put */
	uint64_t version;
	uint64_t heard_ns;      /* when a rank last sent anything for it */
	uint64_t opener_serial; /* of its rank 0 */
	uint32_t ranks, ended;	/* The second counts those that wait for the next stage. */
	int has_owners;		/* Some rank owns tiles. */
	int is_withdrawn;	/* The trainer has chosen to abort it, which is no fault. */
	enum gw_round_stage stage, next_stage; /* The second belongs to the job. */
	enum gw_base_need needed, preparing, prepared;
	int has_loaded_old_bits; /* for this stage alone */
	struct gw_wr models;	 /* for pub_proceed */
	uint8_t seats[GW_PUT_RANKS_MAX];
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

/* --- trainers.c --- */
void gw_rank_send(struct gw_rank *k, const struct gw_msg *m, int fd);
/* Its last message. */
void gw_rank_refuse(struct gw_rank *k, int err, const char *text);
/* The intake takes k->batch, or reads the next message if that is empty. The connection is not watched meanwhile. */
void gw_rank_queue(struct gw_rank *k);
/* Watches it again; where that fails it is gone on return. */
void gw_rank_resume(struct gw_rank *k);

/* --- trainers_rank.c --- */
/* fd stays the caller's. An error ends the connection. */
int gw_rank_message(struct gw_rank *k, const struct gw_msg *m, int fd);

/* --- trainers_run.c --- */
/* Tries to answer the hello of a rank that is SEEDING, by continuing, beginning or rewinding the run. */
void gw_rank_seed(struct gw_rank *k);

/* --- trainers_round.c --- */
/* Does all that can be done now; after every event. */
void gw_round_drive(struct gw_round *r);
/* Writes which ranks have not finished the open round. */
void gw_round_list_late(const struct gw_round *r, char names[GW_ROUND_LATE_BYTES]);
/* Unless it is being sealed, or over: tells all its ranks. */
void gw_round_fail(struct gw_round *r, int err, const char *fmt, ...) __attribute__((format(printf, 3, 4)));

/* --- trainers_passes.c --- */
/* These two are the round's jobs. The first gives the base what the ranks need, and the second sets next_stage. */
int gw_round_prepare(struct gw_job *job, unsigned worker);
int gw_round_end_stage(struct gw_job *job, unsigned worker);
/* Tells the ranks that own tiles what to do in the stage that has begun. */
void gw_round_begin_stage(struct gw_round *r);
/* The rank has done its part of the stage. */
void gw_rank_end_stage(struct gw_rank *k);
/* Sends the rank's next old bits, or ends its part of the stage. */
void gw_rank_send_old_bits(struct gw_rank *k);

/* --- trainers_stall.c --- */
/* Tells `health` of a publication that makes no progress, and sets the timer stall_check to do so again. */
void gw_trainers_check_stalls(void *trainers);

#endif
