/*
 * Remembers jobs, their members and their failures (proto/PUBLISH.md, "Jobs").
 *
 * A job's rank 0 chooses its ID, and the other ranks learn it with their first version. A library before 0.5.0 has no
 * such ID. The daemon then makes one, which only the ranks' connections carry.
 */
#include <string.h>

#include "publish/rules.h"

static struct gw_job_history *history_of(struct gw_publish_machine *m, const struct gw_rank *rank)
{
	return &m->lanes[rank->precision].history;
}

struct gw_trainer_job *gw_jobs_find(struct gw_job_history *history, uint64_t id)
{
	for (size_t i = 0; id && i < GW_JOBS_KEPT; i++)
		if (history->jobs[i].id == id)
			return &history->jobs[i];
	return NULL;
}

/* The job that a rank without an ID most likely comes back to: the latest that fits it, if that has its place vacant.
 */
static struct gw_trainer_job *presumed_job(struct gw_job_history *history, const struct gw_rank *rank)
{
	struct gw_trainer_job *latest = NULL;

	for (struct gw_trainer_job *job = history->jobs; job < history->jobs + GW_JOBS_KEPT; job++) {
		if (!job->id || job->ranks != rank->count || gw_names_differ(job->name, rank->origin.name))
			continue;
		if (!latest || job->opened_ns > latest->opened_ns)
			latest = job;
	}
	return latest && latest->members[rank->index] != GW_JOB_RANK_CONNECTED ? latest : NULL;
}

/* For a rank 0 of an older library that has connected again after an error. The job's other ranks may not have. */
static struct gw_trainer_job *resumed_job(struct gw_job_history *history, const struct gw_rank *leader)
{
	struct gw_trainer_job *job = presumed_job(history, leader);

	if (!job || job->is_own_id)
		return NULL;
	if (job->members[0] == GW_JOB_RANK_ENDED || leader->begin.turn < job->turn)
		return NULL;
	/* It is not that job's if it connected while that one was there, and may not be if another has been here since.
	 */
	for (const struct gw_lost_leader *lost = history->lost_leaders; lost < history->lost_leaders + GW_JOBS_KEPT;
	     lost++)
		if (lost->job == job->id ? lost->noticed_ns > leader->origin.connected_ns
					 : lost->noticed_ns >= job->opened_ns)
			return NULL;
	return job;
}

static struct gw_trainer_job *make_job(struct gw_job_history *history, const struct gw_rank *leader)
{
	struct gw_trainer_job *job = history->jobs;

	for (struct gw_trainer_job *other = job; other < history->jobs + GW_JOBS_KEPT; other++)
		if (other->opened_ns < job->opened_ns)
			job = other;
	memset(job, 0, sizeof *job);
	/* The ranks' own IDs are odd. */
	job->id = leader->job ? leader->job : 2 * leader->serial;
	job->is_own_id = leader->begin.job != 0;
	job->serial = leader->serial;
	job->name = leader->origin.name;
	job->is_known_from_start = leader->begin.turn == 1;
	return job;
}

struct gw_trainer_job *gw_jobs_open_version(struct gw_publish_machine *m, struct gw_rank *leader)
{
	struct gw_job_history *history = history_of(m, leader);
	struct gw_trainer_job *job = gw_jobs_find(history, leader->job);
	const uint64_t turn = leader->begin.turn;

	assert(!leader->index && leader->count > 1);
	if (!leader->job && turn > 1)
		job = resumed_job(history, leader);
	if (!job)
		job = make_job(history, leader);
	/* Each child of fork that goes on with its parent's publisher repeats a turn, and is a new set of processes. */
	if (turn <= job->turn)
		memset(job->members, GW_JOB_RANK_UNSEEN, sizeof job->members);
	if (turn != job->turn)
		memset(job->unheard, 0, sizeof job->unheard);
	job->ranks = leader->count;
	job->turn = turn;
	job->opened_ns = m->now_ns;
	leader->job = job->id;
	return job;
}

/* --- failures --- */

void gw_jobs_note_failure(struct gw_publish_machine *m, struct gw_rank_version *v, const struct gw_job_failure *failure)
{
	assert(v->job && failure->err && failure->at_ns == m->now_ns);
	v->job->failures[failure->turn % GW_JOB_FAILURES_KEPT] = *failure;
	for (uint32_t i = 0; i < v->ranks; i++)
		if (!v->places[i].is_taken && v->job->unheard[i] < UINT8_MAX)
			v->job->unheard[i]++;
}

/* In the first turn, a publisher that is younger than the failure belongs to a restarted job. One that was connected at
 * the time has been given the job then, if it was of it. */
static int has_missed_first_failure(const struct gw_publish_machine *m, const struct gw_rank *rank,
				    const struct gw_job_failure *failure)
{
	if (failure->is_superseded || rank->origin.connected_ns <= failure->at_ns)
		return 0;
	return rank->begin.age_ms > (m->now_ns - failure->at_ns) / 1000000;
}

const struct gw_job_failure *gw_jobs_take_missed_failure(struct gw_publish_machine *m, struct gw_rank *rank)
{
	struct gw_job_history *history = history_of(m, rank);
	struct gw_trainer_job *job = rank->job ? gw_jobs_find(history, rank->job) : presumed_job(history, rank);
	const struct gw_job_failure *failure = job ? &job->failures[rank->begin.turn % GW_JOB_FAILURES_KEPT] : NULL;

	if (!rank->index || !failure || !failure->turn || failure->turn != rank->begin.turn)
		return NULL;
	if (!rank->job && failure->turn == 1 && !has_missed_first_failure(m, rank, failure))
		return NULL;
	if (failure->turn != job->turn)
		return failure;
	/* Children of fork repeat the latest turn for each step, so each failure is for one of them only. */
	if (!job->unheard[rank->index])
		return NULL;
	job->unheard[rank->index]--;
	return failure;
}

void gw_jobs_note_shift(struct gw_publish_machine *m, unsigned precision, uint64_t name)
{
	struct gw_job_history *history = &m->lanes[precision].history;

	history->shifted_ns = m->now_ns;
	history->shifted_name = name;
}

/* --- ranks that come and go --- */

static int is_same_leader(const struct gw_lost_leader *a, const struct gw_lost_leader *b)
{
	return a->job == b->job && (a->job || a->origin.process == b->origin.process);
}

void gw_jobs_note_lost_leader(struct gw_job_history *history, const struct gw_lost_leader *lost)
{
	struct gw_lost_leader *entry = history->lost_leaders;

	assert(lost->at_ns);
	for (struct gw_lost_leader *other = entry; other < history->lost_leaders + GW_JOBS_KEPT; other++) {
		if (other->at_ns && is_same_leader(other, lost)) {
			other->at_ns = lost->at_ns;
			other->noticed_ns = lost->noticed_ns;
			other->is_early |= lost->is_early;
			return;
		}
		if (other->at_ns < entry->at_ns)
			entry = other;
	}
	*entry = *lost;
}

static int is_process_or_launcher(uint64_t process, const struct gw_rank_origin *origin)
{
	return process && (process == origin->process || process == origin->launcher);
}

/* A process may make a publisher only to begin the run, and then make another, or launch the ranks. */
static int is_own_leader(const struct gw_lost_leader *lost, const struct gw_rank_version *v)
{
	if (lost->job)
		return lost->job == v->job->id;
	return is_process_or_launcher(lost->origin.process, &v->places[0].origin);
}

const struct gw_lost_leader *gw_jobs_next_lost_leader(const struct gw_publish_lane *lane,
						      const struct gw_lost_leader *after)
{
	const struct gw_lost_leader *all = lane->history.lost_leaders;

	assert(lane->version.job);
	for (const struct gw_lost_leader *lost = after ? after + 1 : all; lost < all + GW_JOBS_KEPT; lost++)
		if (lost->at_ns && !is_own_leader(lost, &lane->version))
			return lost;
	return NULL;
}

/* A process that connects again, or launches a rank, has not crashed. Python's Publisher does that to find its daemon.
 */
void gw_jobs_note_hello(struct gw_publish_machine *m, const struct gw_rank *rank)
{
	struct gw_job_history *history = history_of(m, rank);

	for (struct gw_lost_rank *lost = history->lost_ranks; lost < history->lost_ranks + GW_LOST_RANKS_KEPT; lost++)
		if (!lost->was_refused && is_process_or_launcher(lost->origin.process, &rank->origin))
			*lost = (struct gw_lost_rank){0};
}

/* A connection that has begun nothing may only have been made to find the daemon, unless its process is known to be
 * gone. */
static int is_trace_of_job(const struct gw_publish_lane *lane, const struct gw_rank *rank)
{
	if (rank->begin.turn)
		return 1;
	if (!rank->origin.process)
		return 0;
	for (const struct gw_rank *other = lane->ranks; other; other = other->next)
		if (other->origin.process == rank->origin.process)
			return 0;
	return 1;
}

static void note_lost_member(struct gw_publish_machine *m, struct gw_publish_lane *lane, const struct gw_rank *rank)
{
	struct gw_trainer_job *job = gw_jobs_find(&lane->history, rank->job);

	for (const struct gw_rank *other = lane->ranks; other; other = other->next)
		if (other->job == rank->job && other->index == rank->index) /* It has connected again already. */
			return;
	if (job && job->members[rank->index] == GW_JOB_RANK_CONNECTED)
		job->members[rank->index] = GW_JOB_RANK_DISCONNECTED;
	if (!rank->index)
		gw_jobs_note_lost_leader(&lane->history, &(struct gw_lost_leader){rank->heard_ns, rank->job,
										  rank->origin, 0, m->now_ns});
}

/* The ranks that were waiting for this rank 0 will meet that of the next job. */
static void note_lost_idle_leader(struct gw_publish_machine *m, struct gw_publish_lane *lane,
				  const struct gw_rank *rank)
{
	gw_jobs_note_lost_leader(&lane->history, &(struct gw_lost_leader){m->now_ns, 0, rank->origin, 1, m->now_ns});
	if (rank->begin.turn)
		gw_jobs_note_shift(m, rank->precision, rank->origin.name);
	for (struct gw_rank *other = lane->ranks; other; other = other->next)
		if (other->index && !other->job && other->count == rank->count)
			other->is_orphan |= !gw_names_differ(other->origin.name, rank->origin.name);
}

void gw_jobs_note_lost(struct gw_publish_machine *m, const struct gw_rank *rank)
{
	struct gw_publish_lane *lane = &m->lanes[rank->precision];
	struct gw_job_history *history = &lane->history;

	if (rank->count == 1)
		return;
	if (gw_jobs_find(history, rank->job)) {
		note_lost_member(m, lane, rank);
		return;
	}
	if (rank->is_reconnecting || rank->begin.turn > 1) /* It has a job, which this connection has not shown. */
		return;
	if (!rank->index)
		note_lost_idle_leader(m, lane, rank);
	else if (is_trace_of_job(lane, rank))
		history->lost_ranks[history->next_lost_rank++ % GW_LOST_RANKS_KEPT] = (struct gw_lost_rank){
			m->now_ns, m->serial, rank->origin, rank->phase == GW_RANK_REFUSED, rank->index, rank->count};
}
