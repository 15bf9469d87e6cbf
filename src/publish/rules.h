/* What the files of the machine offer each other, in the order of the README. */
#ifndef GW_PUBLISH_RULES_H
#define GW_PUBLISH_RULES_H

#include <assert.h>

#include "publish/machine.h"

enum {
	/* A rank that lives notices a lost connection within a second, and TCP repeats a lost SYN after another. */
	GW_RECONNECT_MS = 3000,
	/* A rank that waits or puts pings at least once a second. */
	GW_FROZEN_MS = 3000,
	/* Ranks that were started together connect within about this time of each other. */
	GW_TOGETHER_MS = 3000,
};

static inline uint64_t gw_publish_after(uint64_t ns, uint64_t ms)
{
	return ns + ms * 1000000;
}

static inline int gw_publish_has_passed(const struct gw_publish_machine *m, uint64_t since_ns, uint64_t ms)
{
	return m->now_ns > gw_publish_after(since_ns, ms);
}

static inline int gw_rank_is_in_version(const struct gw_rank *rank)
{
	return rank->phase >= GW_RANK_JOINED && rank->phase <= GW_RANK_ENDED;
}

/* Whether ranks may still take places, and send their shares. */
static inline int gw_version_is_open(const struct gw_rank_version *v)
{
	return v->phase == GW_VERSION_PREPARING || v->phase == GW_VERSION_OPEN;
}

static inline int gw_version_can_fail(const struct gw_rank_version *v)
{
	return gw_version_is_open(v) || v->phase == GW_VERSION_COMPLETE;
}

/* --- actions.c --- */

/* Returns the action, which is valid until the next one is added. */
struct gw_publish_action *gw_act(struct gw_publish_machine *m, enum gw_publish_action_kind kind, unsigned precision);
struct gw_publish_action *gw_act_on_rank(struct gw_publish_machine *m, enum gw_publish_action_kind kind,
					 struct gw_rank *rank);
/* The rank must have no place. */
void gw_rank_refuse(struct gw_publish_machine *m, struct gw_rank *rank, int err, const char *format, ...)
	__attribute__((format(printf, 4, 5)));

/* --- jobs.c --- */

/* Whether two ranks have names that differ. */
static inline int gw_names_differ(uint64_t a, uint64_t b)
{
	return a && b && a != b;
}

struct gw_trainer_job *gw_jobs_find(struct gw_job_history *history, uint64_t id);
/* Finds or makes the job of a rank 0 that opens a version. */
struct gw_trainer_job *gw_jobs_open_version(struct gw_publish_machine *m, struct gw_rank *leader);
void gw_jobs_note_failure(struct gw_publish_machine *m, struct gw_rank_version *v,
			  const struct gw_job_failure *failure);
/* Returns the failure of the version that the rank is beginning, or NULL. The caller must tell the rank. */
const struct gw_job_failure *gw_jobs_take_missed_failure(struct gw_publish_machine *m, struct gw_rank *rank);
void gw_jobs_note_hello(struct gw_publish_machine *m, const struct gw_rank *rank);
/* The rank is no longer in the lane's list. */
void gw_jobs_note_lost(struct gw_publish_machine *m, const struct gw_rank *rank);
/* A rank has missed a first version, or may have. */
void gw_jobs_note_shift(struct gw_publish_machine *m, unsigned precision, uint64_t name);
void gw_jobs_note_lost_leader(struct gw_job_history *history, const struct gw_lost_leader *lost);
/* Walks the lost leaders of other jobs than that of the lane's version. It begins and ends with NULL. */
const struct gw_lost_leader *gw_jobs_next_lost_leader(const struct gw_publish_lane *lane,
						      const struct gw_lost_leader *after);

/* --- evidence.c --- */

/* What is known about a first version that still lacks ranks. */
struct gw_first_version {
	const struct gw_publish_machine *m;
	const struct gw_publish_lane *lane;
	const struct gw_rank_version *v;
	uint64_t departure;		 /* the serial of the newest connection when the first rank left, or 0 */
	int has_lost_waiter;		 /* A rank that left was waiting for the outcome, */
	int may_waiter_return;		 /* and may only have lost its connection. */
	int has_failed_rank;		 /* A rank that left has exited with an error. */
	const struct gw_lost_rank *lost; /* A rank has gone without beginning, since rank 0 started. */
	const struct gw_rank *successor; /* the oldest newcomer for a place that is taken, or NULL */
	int is_awaited;			 /* Another publication waits for this one to end. */
};

/* Returns 0 if the lane has no such version. */
int gw_first_version_survey(const struct gw_publish_machine *m, unsigned precision, struct gw_first_version *out);
/* Whether the rank may belong to any job, since it has been in no version. */
int gw_rank_is_newcomer(const struct gw_rank *rank);
/* Whether the rank has stopped answering. */
int gw_rank_is_frozen(const struct gw_publish_machine *m, const struct gw_rank *rank);
/* Whether one of the version's ranks has left, or its rank 0 has frozen. */
int gw_first_version_is_disturbed(const struct gw_first_version *f);
/* Whether its rank 0 has frozen, or has left without saying that it exits with success. */
int gw_first_version_has_stopped_leader(const struct gw_first_version *f);
/* Whether a newcomer's name or launcher shows that it is not of the version's job. */
int gw_newcomer_is_of_other_launch(const struct gw_rank_version *v, const struct gw_rank *rank);
/* These two are about a newcomer for a place that is taken. */
int gw_successor_may_be_next_step(const struct gw_first_version *f, const struct gw_rank *rank);
int gw_successor_shows_restart(const struct gw_first_version *f, const struct gw_rank *rank);

/* --- newcomers.c --- */

enum gw_membership {
	GW_SAME_JOB,
	GW_SAME_JOB_BY_GUESS,
	GW_UNDECIDED, /* The rank waits for more evidence. */
	GW_LATER_JOB, /* The rank waits for a version of its own job. */
	GW_EARLIER_JOB,
};

struct gw_membership_verdict {
	enum gw_membership membership;
	const char *reason;   /* for the user, unless the job is the same */
	int awaits_successor; /* It is undecided until the successor begins. */
	int is_timed;	      /* It is undecided for a few seconds more, and then joins by a guess, */
	int has_waited;	      /* or that time is over. */
	int was_present;      /* It connected before anything went wrong with the version. */
};

/* Decides about a newcomer for an empty place. */
struct gw_membership_verdict gw_newcomer_judge(const struct gw_first_version *f, const struct gw_rank *rank);

/* --- doubts.c --- */

/* For a newcomer that joins: why it may be left over from an earlier job, or be at another step. Both may return NULL.
 */
const char *gw_newcomer_job_doubt(const struct gw_publish_lane *lane, const struct gw_rank *rank);
const char *gw_newcomer_step_doubt(const struct gw_first_version *f, const struct gw_rank *rank);
/* Why a rank that has joined without knowing its job may be the wrong process, or NULL. */
const char *gw_version_bystander_doubt(const struct gw_publish_lane *lane);

/* --- version.c --- */

enum gw_failure_cause {
	GW_FAILED_BY_FAULT,
	GW_FAILED_BY_CHOICE,   /* The trainer has aborted it, which is no fault. */
	GW_FAILED_BY_TAKEOVER, /* Ranks that have no job yet may be the next job's, and do not hear of it. */
	GW_FAILED_WITH_FIRST,  /* The first precision has failed, and has reported that. */
};

void gw_version_set_phase_of(struct gw_publish_machine *m, struct gw_rank *rank, enum gw_rank_phase phase);
/* One of its ranks may belong to another job, unless `guess` is NULL. That holds for the later versions too. */
void gw_version_note_guess(struct gw_rank_version *v, const char *guess);
/* Tells a rank how the lane's last version has ended. */
void gw_version_answer(struct gw_publish_machine *m, struct gw_rank *rank);
/* Ends a version that was being sealed. */
void gw_version_end(struct gw_publish_machine *m, unsigned precision, int err, const char *text);
/* Does nothing if the version is being sealed, or is over. */
void gw_version_fail(struct gw_publish_machine *m, unsigned precision, enum gw_failure_cause cause, int err,
		     const char *format, ...) __attribute__((format(printf, 5, 6)));
/* Takes the place's connection away. The rank gets that long to connect again. */
void gw_version_expect_back(struct gw_publish_machine *m, struct gw_rank *rank, uint64_t ms);
/* The rank's connection is gone. */
void gw_version_lose(struct gw_publish_machine *m, struct gw_rank *rank, int err);
/* Whether it lacks shares, and nothing has happened for that long. */
int gw_version_is_silent_for(const struct gw_publish_machine *m, unsigned precision, uint64_t ms);
/* Whether a rank of its job has gone or has frozen, so that it may never be complete. */
int gw_version_is_deserted(const struct gw_publish_machine *m, unsigned precision);

/* --- queue.c --- */

void gw_queue_add(struct gw_publish_machine *m, struct gw_ticket *ticket);
void gw_queue_withdraw(struct gw_publish_machine *m, struct gw_ticket *ticket);
void gw_queue_ran(struct gw_publish_machine *m, struct gw_ticket *ticket, int err);
void gw_queue_advance(struct gw_publish_machine *m);
/* Whether a ticket waits for the precision's version to end. */
int gw_queue_awaits_version(const struct gw_publish_machine *m, unsigned precision);
/* Whether that rank 0 may open its version now. If not, this starts what the version is waiting for. */
int gw_queue_may_open(struct gw_publish_machine *m, const struct gw_rank *leader);
/* Whether a further precision's version must fail, because that rank's version has failed in the first. */
int gw_queue_first_has_failed(const struct gw_publish_machine *m, const struct gw_rank *rank);
/* Seals the precision's version if it is complete and its turn has come, or fails it if that cannot come. */
void gw_queue_seal_in_order(struct gw_publish_machine *m, unsigned precision);

/* --- succession.c --- */

void gw_succession_check(struct gw_publish_machine *m, unsigned precision);

/* --- passes.c --- */

/* The rank has just taken its place. */
void gw_passes_join(struct gw_publish_machine *m, struct gw_rank *rank);
void gw_passes_open(struct gw_publish_machine *m, const struct gw_rank *leader);
void gw_passes_end(struct gw_publish_machine *m, struct gw_rank *rank, int is_current);
void gw_passes_corrected(struct gw_publish_machine *m, struct gw_rank *rank, enum gw_corrections corrections);
void gw_passes_work_done(struct gw_publish_machine *m, const struct gw_publish_event *event);
/* Admits the ranks for which the base is ready, and starts the next work. */
void gw_passes_advance(struct gw_publish_machine *m, unsigned precision);

/* --- admission.c --- */

/* A rank that has lost its connection begins again with the same token. It gets its place back, or its outcome. */
void gw_admission_resume(struct gw_publish_machine *m, struct gw_rank *rank);
/* Lets the other ranks that are WAITING open or join a version, or refuses them. */
void gw_admission_advance(struct gw_publish_machine *m, unsigned precision);

#endif
