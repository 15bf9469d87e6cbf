/*
 * Remembers jobs, their members and their failures (proto/PUBLISH.md, "Jobs").
 *
 * A job's rank 0 chooses its ID, and the other ranks learn it with their first version.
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

static struct gw_trainer_job *make_job(struct gw_job_history *history, const struct gw_rank *leader)
{
	struct gw_trainer_job *job = history->jobs;

	for (struct gw_trainer_job *other = job; other < history->jobs + GW_JOBS_KEPT; other++)
		if (other->opened_ns < job->opened_ns)
			job = other;
	memset(job, 0, sizeof *job);
	job->id = leader->job;
	job->serial = leader->serial;
	job->name = leader->origin.name;
	return job;
}

struct gw_trainer_job *gw_jobs_open_version(struct gw_publish_machine *m, struct gw_rank *leader)
{
	struct gw_job_history *history = history_of(m, leader);
	struct gw_trainer_job *job = gw_jobs_find(history, leader->job);
	const uint64_t turn = leader->begin.turn;

	assert(!leader->index && leader->count > 1 && leader->job);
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

/* --- ranks that come and go --- */

/* A process that connects again, or launches a rank, has not crashed. Python's Publisher does that to find its daemon.
 */
void gw_jobs_note_hello(struct gw_publish_machine *m, struct gw_rank *rank)
{
	struct gw_job_history *history = history_of(m, rank);

	for (struct gw_bystander *lost = history->lost; lost < history->lost + GW_LOST_RANKS_KEPT; lost++) {
		if (!lost->count || !gw_is_process_or_launcher(lost->origin.process, &rank->origin))
			continue;
		rank->origin.seen_ns = gw_min_u64(rank->origin.seen_ns, lost->origin.seen_ns);
		*lost = (struct gw_bystander){0};
	}
}

void gw_jobs_note_lost(struct gw_publish_machine *m, const struct gw_rank *rank)
{
	struct gw_job_history *history = history_of(m, rank);
	struct gw_trainer_job *job = gw_jobs_find(history, rank->job);
	int is_place_connected = 0, is_process_connected = 0;

	for (const struct gw_rank *other = m->lanes[rank->precision].ranks; other; other = other->next) {
		is_place_connected |= other->job == rank->job && other->index == rank->index;
		is_process_connected |= other->origin.process == rank->origin.process;
	}
	if (job && !is_place_connected && job->members[rank->index] == GW_JOB_RANK_CONNECTED)
		job->members[rank->index] = GW_JOB_RANK_DISCONNECTED;
	if (rank->count == 1 || is_process_connected || (job && job->was_complete && !job->has_newcomer))
		return;
	history->lost[history->next_lost++ % GW_LOST_RANKS_KEPT] =
		(struct gw_bystander){rank->origin,	      rank->job,    rank->index, rank->count, GW_NO_VERSION,
				      .silent_ns = m->now_ns, .has_gone = 1};
}

void gw_jobs_note_complete(struct gw_job_history *history, struct gw_trainer_job *job)
{
	job->was_complete = 1;
	job->has_newcomer = 0;
	for (struct gw_bystander *lost = history->lost; lost < history->lost + GW_LOST_RANKS_KEPT; lost++)
		if (lost->job == job->id)
			*lost = (struct gw_bystander){0};
		else
			lost->is_settled = 1;
}

int gw_job_has_lost_rank(const struct gw_publish_machine *m, const struct gw_trainer_job *job, uint32_t index,
			 uint64_t needed_ns)
{
	return job->members[index] == GW_JOB_RANK_ENDED &&
	       gw_publish_has_passed(m, gw_max_u64(job->ended_ns, needed_ns), GW_RECONNECT_MS);
}
