/* What the files of the machine offer each other, in the order of the README. */
#ifndef GW_PUBLISH_RULES_H
#define GW_PUBLISH_RULES_H

#include <assert.h>

#include "base/num.h"
#include "publish/machine.h"

enum {
	/* A rank that lives notices a lost connection within a second, and TCP repeats a lost SYN after another. */
	GW_RECONNECT_MS = 3000,
	/* A rank that waits or puts pings at least once a second. */
	GW_FROZEN_MS = 3000,
	/* Ranks that were started together connect within about this time of each other. */
	GW_TOGETHER_MS = 3000,
	/* The kernel rounds the start of a process down to this. */
	GW_CLOCK_TICK_MS = 10,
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

/* No trainer has asked for such a ticket or expects it, so trainers wait for it without failing. */
static inline int gw_ticket_interrupts_trainers(const struct gw_ticket *ticket)
{
	return ticket->source == GW_TICKET_ROLLBACK || ticket->source == GW_TICKET_RESTORED;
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

static inline int gw_are_siblings(const struct gw_rank_origin *a, const struct gw_rank_origin *b)
{
	return a->launcher && a->launcher == b->launcher;
}

static inline int gw_is_process_or_launcher(uint64_t process, const struct gw_rank_origin *origin)
{
	return process == origin->process || process == origin->launcher;
}

/* A Ray worker is its own launcher, and counts from when it was given its work. */
static inline uint64_t gw_origin_start_ns(const struct gw_rank_origin *origin)
{
	return gw_max_u64(origin->born_ns, origin->launched_ns);
}

struct gw_trainer_job *gw_jobs_find(struct gw_job_history *history, uint64_t id);
/* Finds or makes the job of a rank 0 that opens a version. */
struct gw_trainer_job *gw_jobs_open_version(struct gw_publish_machine *m, struct gw_rank *leader);
void gw_jobs_note_failure(struct gw_publish_machine *m, struct gw_rank_version *v,
			  const struct gw_job_failure *failure);
/* Returns the failure of the version that the rank is beginning, or NULL. The caller must tell the rank. */
const struct gw_job_failure *gw_jobs_take_missed_failure(struct gw_publish_machine *m, struct gw_rank *rank);
void gw_jobs_note_hello(struct gw_publish_machine *m, struct gw_rank *rank);
/* The rank is no longer in the lane's list. */
void gw_jobs_note_lost(struct gw_publish_machine *m, const struct gw_rank *rank);
/* All ranks of the job have been in one version, and so know its ID. */
void gw_jobs_note_complete(struct gw_job_history *history, struct gw_trainer_job *job);
/* Whether that rank's process has ended, and no child of fork has come in its place although it was needed since then.
 */
int gw_job_has_lost_rank(const struct gw_publish_machine *m, const struct gw_trainer_job *job, uint32_t index,
			 uint64_t needed_ns);

/* --- bystanders.c --- */

struct gw_bystander_walk {
	struct gw_publish_lane *lane;
	const struct gw_rank *rank;
	unsigned lost;
};

/* Whether their names show that two ranks are of different jobs. */
int gw_origins_differ(const struct gw_rank_origin *a, const struct gw_rank_origin *b);
struct gw_bystander gw_bystander_of(const struct gw_rank *rank);
/* These walk the bystanders of the lane's version. The second returns 0 at the end. */
struct gw_bystander_walk gw_bystanders_of(struct gw_publish_lane *lane);
int gw_bystanders_next(struct gw_bystander_walk *walk, struct gw_bystander *out);
/* Whether it is the process for another step of a rank that is in the version. Only numbers can keep those apart. */
int gw_bystander_is_next_step(const struct gw_rank_version *v, const struct gw_bystander *b);
/* Whether a rank of that origin has started too late to be of the bystander's job. */
int gw_bystander_precedes(const struct gw_rank_version *v, const struct gw_bystander *b,
			  const struct gw_rank_origin *origin);
/* Whether a bystander has as good a claim to a place as the rank that has taken it. */
int gw_version_find_rival(struct gw_publish_lane *lane, uint32_t *index);
/* Whether another process was starting while this version's job came together. All places must be taken. */
int gw_version_has_twin(struct gw_publish_lane *lane);

/* --- newcomers.c --- */

enum gw_membership {
	GW_SAME_JOB,
	GW_OTHER_JOB,	/* The rank waits for a version of its own job. */
	GW_LATER_JOB,	/* It does so too, and this version fails, because its job is over. */
	GW_EARLIER_JOB, /* The rank is refused. */
	GW_UNHEARD,	/* The rank or rank 0 has yet to show that it is alive. */
	GW_IN_DOUBT,	/* The version fails, and the rank is refused. */
};

struct gw_membership_verdict {
	enum gw_membership membership;
	const char *doubt; /* It follows the words "rank N". */
};

/* Whether the rank may belong to any job, since it has been in no version. */
int gw_rank_is_newcomer(const struct gw_rank *rank);
/* Whether the rank has stopped answering. */
int gw_rank_is_frozen(const struct gw_publish_machine *m, const struct gw_rank *rank);
/* Decides about a rank without a job, for an empty place of its precision's version. */
struct gw_membership_verdict gw_newcomer_judge(struct gw_publish_machine *m, const struct gw_rank *rank);

/* --- version.c --- */

#define GW_RESTARTED "the job was restarted before all of its ranks had begun"

enum gw_failure_cause {
	GW_FAILED_BY_FAULT,
	GW_FAILED_BY_CHOICE,   /* The trainer has aborted it, which is no fault. */
	GW_FAILED_BY_TAKEOVER, /* Ranks that have no job yet may be the next job's, and do not hear of it. */
	GW_FAILED_WITH_FIRST,  /* The first precision has failed, and has reported that. */
};

void gw_version_set_phase_of(struct gw_publish_machine *m, struct gw_rank *rank, enum gw_rank_phase phase);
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
/* Whether a ticket waits for the precision, and does not yield to a version that is alive. */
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
/* Fails a version that a newcomer has joined if another process has as good a claim to one of its places. */
void gw_admission_check_rivals(struct gw_publish_machine *m, unsigned precision);
/* Lets the other ranks that are WAITING open or join a version, or refuses them. */
void gw_admission_advance(struct gw_publish_machine *m, unsigned precision);

#endif
