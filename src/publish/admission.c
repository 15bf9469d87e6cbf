/* Opens versions, and gives ranks their places (proto/PUBLISH.md, "Jobs"). */
#include <string.h>

#include "base/num.h"
#include "publish/rules.h"
#include "trust/rollback_run.h"

#define REPLACED "another trainer has taken the place of this rank's trainer"
#define NAME_THE_JOB                                                                                                   \
	"end any process that is left over from an earlier job, and start all ranks again with a GODWIT_JOB "          \
	"that differs at each start. If each step has new processes, number the versions too"
#define TAKEN_OVER                                                                                                     \
	"a later job has taken over the run, so this job's latest rollouts may have come from that job's weights. "    \
	"Give each job its own policy, or start this one again to take the run back"

static int knows_run(const struct gw_rank *rank)
{
	static const uint8_t none[GW_RUN_BYTES];

	return memcmp(rank->begin.run, none, sizeof none) != 0;
}

/* A rollback changes the run's ID, but the run is still its trainer's. */
static int knows_other_run(const struct gw_rank *rank, const struct gw_policy_facts *facts)
{
	return knows_run(rank) && memcmp(rank->begin.run, facts->run, GW_RUN_BYTES) &&
	       !gw_run_is_rollback_of(facts->run, rank->begin.run);
}

int gw_rank_continues_run(const struct gw_rank *rank, const struct gw_policy_facts *facts)
{
	if (facts->newest == GW_NO_VERSION)
		return 0;
	if (!rank->run_name[0] || !strcmp(rank->run_name, facts->run_name))
		return 1;
	return !facts->run_name[0] && !rank->has_checkpoint;
}

static uint64_t publisher_made_ns(const struct gw_rank *rank)
{
	return rank->begun_ns - gw_min_u64(rank->begin.age_ms * 1000000, rank->begun_ns);
}

/* A job that has gone back to its checkpoint asks for rollouts before it publishes. The run may have been there
 * already. */
static int has_later_job_rewound(const struct gw_publish_machine *m, const struct gw_rank *leader)
{
	for (const struct gw_rank *other = m->lanes->ranks; other; other = other->next)
		if (!other->index && other->rewinds && other->serial > leader->serial && other->job != leader->job &&
		    other->phase > GW_RANK_CHECKING && other->phase != GW_RANK_REFUSED)
			return 1;
	return 0;
}

static int is_taken_over(const struct gw_publish_machine *m, const struct gw_rank *leader)
{
	const struct gw_run_owner *owner = &m->facts->owner;

	if (!leader->precision && has_later_job_rewound(m, leader))
		return 1;
	if (leader->precision || leader->job == owner->job || publisher_made_ns(leader) >= owner->made_ns)
		return 0;
	if (leader->origin.process != owner->process)
		return 1;
	/* A publisher that this process has made and closed meanwhile was a part of the same job. */
	for (const struct gw_rank *other = m->lanes->ranks; other; other = other->next)
		if (!other->index && other->job == owner->job && other->phase != GW_RANK_REFUSED)
			return 1;
	return 0;
}

/* A rank of another run must not disturb this one's versions. Returns whether the rank is refused. */
static int refuse_other_run(struct gw_publish_machine *m, struct gw_rank *rank)
{
	const struct gw_policy_facts *facts = &m->facts[rank->precision];
	const int has_same_name = !strcmp(rank->run_name, facts->run_name);

	if (rank->precision && !rank->begin.is_further)
		gw_rank_refuse(m, rank, GW_EINVAL, GW_PRECISION_REFUSAL, facts->policy, m->facts[0].policy);
	else if (rank->precision)
		return 0;
	else if (facts->newest == GW_NO_VERSION)
		gw_rank_refuse(m, rank, GW_ENOENT,
			       "no run has begun; give the publisher the checkpoint that the engines load, or publish "
			       "that checkpoint with `godwit seed publish`");
	else if (knows_other_run(rank, facts))
		gw_rank_refuse(m, rank, GW_EWRONGRUN,
			       "another run, '%s', has replaced this trainer's run%s. Give each job its own policy, or "
			       "resume with rewind=True",
			       facts->run_name, has_same_name ? ", or another program has rewound it" : "");
	else if (rank->run_name[0] && facts->run_name[0] && !has_same_name)
		gw_rank_refuse(m, rank, GW_EWRONGRUN,
			       "the current run is '%s', not '%s'; a new run must begin with a checkpoint",
			       facts->run_name, rank->run_name);
	return rank->phase == GW_RANK_REFUSED;
}

/* --- taking a place --- */

static void seat(struct gw_publish_machine *m, struct gw_rank *rank)
{
	struct gw_rank_version *v = &m->lanes[rank->precision].version;
	struct gw_rank_place *place = &v->places[rank->index];

	assert(rank->phase == GW_RANK_WAITING && rank->count == v->ranks && !place->rank);
	v->taken += !place->is_taken;
	if (!place->is_taken)
		v->joined_ns = m->now_ns;
	place->is_taken = 1;
	place->rank = rank;
	place->serial = rank->serial;
	place->origin = rank->origin;
	place->token = rank->begin.token;
	place->met_ns = rank->begin.job ? publisher_made_ns(rank) : m->now_ns;
	place->heard_ns = rank->heard_ns;
	place->absent_until_ns = place->left_serial = place->may_return_until_ns = 0;
	rank->phase = GW_RANK_JOINED;
	rank->is_reconnecting = 0;
	if (v->job) {
		rank->job = v->job->id;
		v->job->members[rank->index] = GW_JOB_RANK_CONNECTED;
	}
	gw_passes_join(m, rank);
}

static int agrees_with_leader(const struct gw_m_pub_begin *own, const struct gw_m_pub_begin *leader)
{
	return own->version == leader->version && own->partial == leader->partial && own->rewind == leader->rewind;
}

static void join(struct gw_publish_machine *m, struct gw_rank *rank)
{
	struct gw_rank_version *v = &m->lanes[rank->precision].version;

	assert(gw_version_is_open(v) && v->job && rank->begin.turn == v->begin.turn);
	if (refuse_other_run(m, rank))
		return;
	v->job->has_newcomer |= !rank->begin.job;
	seat(m, rank);
	if (rank->precision + 1 < m->precisions && rank->begin.puts_precisions != v->begin.puts_precisions)
		gw_version_fail(
			m, rank->precision, GW_FAILED_BY_FAULT, GW_EVERSION,
			"only one of rank %u and rank 0 puts all precisions; give both the same flags and libgodwit",
			rank->index);
	else if (!agrees_with_leader(&rank->begin, &v->begin))
		gw_version_fail(m, rank->precision, GW_FAILED_BY_FAULT, GW_EINVAL,
				"rank %u and rank 0 disagree about the version number, or about whether the version is "
				"partial or rewinds the run",
				rank->index);
}

/* The rank has lost its connection. It sends its passes again, unless the daemon has them all. */
static void rejoin(struct gw_publish_machine *m, struct gw_rank *rank)
{
	struct gw_rank_place *place = &m->lanes[rank->precision].version.places[rank->index];
	struct gw_rank *earlier = place->rank;

	if (earlier) {
		gw_version_expect_back(m, earlier, GW_RECONNECT_MS);
		gw_act_on_rank(m, GW_DO_DISCONNECT, earlier);
	}
	seat(m, rank);
	if (place->passes == GW_PASSES) {
		rank->phase = GW_RANK_ENDED;
		gw_act_on_rank(m, GW_DO_CONFIRM, rank);
	}
}

/* --- rank 0 --- */

/* These ranks have outlived their rank 0, and would join the new job once it had counted as many versions. */
static void refuse_ranks_without_job(struct gw_publish_machine *m, struct gw_publish_lane *lane)
{
	for (struct gw_rank *rank = lane->ranks; rank; rank = rank->next)
		if (rank->index && rank->phase == GW_RANK_WAITING && !rank->job && knows_run(rank))
			gw_rank_refuse(m, rank, GW_EWRONGRUN, REPLACED);
}

/* A partial version keeps bits of the trainer's last one, which a precision may have missed before a rollback. */
static int lacks_abandoned_version(const struct gw_publish_machine *m)
{
	const struct gw_rank_version *v = &m->lanes->version;

	for (unsigned i = 1; i < m->precisions; i++)
		if (m->facts[i].abandoned != m->facts->abandoned)
			return v->begin.partial &&
			       gw_follows_abandoned(v->number, m->facts->newest, m->facts->abandoned);
	return 0;
}

static void check_opening(struct gw_publish_machine *m, const struct gw_rank *leader)
{
	const unsigned precision = leader->precision;
	const struct gw_rank_version *v = &m->lanes[precision].version;

	if (precision)
		return;
	if (is_taken_over(m, leader))
		gw_version_fail(m, precision, GW_FAILED_BY_FAULT, GW_EWRONGRUN, TAKEN_OVER);
	else if (v->job && v->job->is_in_doubt)
		gw_version_fail(m, precision, GW_FAILED_BY_FAULT, GW_EDUPLICATE,
				"a rank of this job may belong to another one; " NAME_THE_JOB);
	else if (m->catch_up == GW_CATCH_UP_FAILED)
		gw_version_fail(m, precision, GW_FAILED_BY_FAULT, GW_EBASE, "%s", m->catch_up_error.text);
	else if (lacks_abandoned_version(m))
		gw_version_fail(
			m, precision, GW_FAILED_BY_FAULT, GW_EBASE,
			"a precision missed version %llu before the rollback, so this version must not be partial",
			(unsigned long long)m->facts->abandoned);
	else if (v->number < m->facts->newest && !v->begin.rewind)
		gw_version_fail(
			m, precision, GW_FAILED_BY_FAULT, GW_EROLLBACK,
			"the newest version is %llu, and version numbers cannot be reused; publish older weights "
			"as the next version. " GW_REWIND_HINT,
			(unsigned long long)m->facts->newest);
	m->catch_up = GW_CATCH_UP_NONE;
}

static void open_version(struct gw_publish_machine *m, struct gw_rank *leader)
{
	struct gw_publish_lane *lane = &m->lanes[leader->precision];
	struct gw_rank_version *v = &lane->version;
	const struct gw_policy_facts *facts = &m->facts[leader->precision];
	const uint64_t newest = gw_trainers_newest(facts->newest, facts->abandoned);

	if (leader->begin.turn == 1 && leader->count > 1)
		refuse_ranks_without_job(m, lane);
	gw_passes_open(m, leader);
	memset(v->places, 0, v->ranks * sizeof *v->places);
	v->phase = GW_VERSION_PREPARING;
	v->job = leader->count > 1 ? gw_jobs_open_version(m, leader) : NULL;
	v->begin = leader->begin;
	v->number = leader->begin.version == GW_NO_VERSION ? newest + 1 : leader->begin.version;
	v->ranks = leader->count;
	v->taken = v->waiting = 0;
	v->opened_ns = v->progress_ns = m->now_ns;
	v->owner = (struct gw_run_owner){leader->job, leader->origin.process, publisher_made_ns(leader),
					 leader->origin.name};
	v->is_contested = 0;
	gw_act_on_rank(m, GW_DO_OPEN, leader);
	seat(m, leader);
	check_opening(m, leader);
}

/* The rank 0 that has waited longest goes first. */
static void open_next_version(struct gw_publish_machine *m, struct gw_publish_lane *lane)
{
	while (lane->version.phase == GW_VERSION_IDLE) {
		struct gw_rank *leader = NULL;

		for (struct gw_rank *rank = lane->ranks; rank; rank = rank->next)
			if (!rank->index && rank->phase == GW_RANK_WAITING &&
			    (!leader || rank->begun_ns < leader->begun_ns))
				leader = rank;
		/* A publication that has the policy may be beginning the run. */
		if (!leader || !gw_publish_is_base_free(m, leader->precision))
			return;
		if (refuse_other_run(m, leader))
			continue;
		if (!gw_queue_may_open(m, leader))
			return;
		open_version(m, leader);
	}
}

/* --- a second process for a place --- */

static void fail_as_duplicate(struct gw_publish_machine *m, unsigned precision, uint32_t index)
{
	const struct gw_rank_version *v = &m->lanes[precision].version;

	/* The wrong one may have learnt the job's ID, and would be in its next version. */
	v->job->is_in_doubt |= v->job->has_newcomer;
	gw_version_fail(
		m, precision, GW_FAILED_BY_TAKEOVER, GW_EDUPLICATE,
		"two processes claim to be rank %u, so the weights could come from two jobs or steps; " NAME_THE_JOB,
		index);
}

/* This is about two processes that have one job's ID, or two publishers of one process. Others are bystanders. */
static void claim_taken_place(struct gw_publish_machine *m, struct gw_rank *rank)
{
	const struct gw_publish_lane *lane = &m->lanes[rank->precision];
	const struct gw_rank_place *place = &lane->version.places[rank->index];

	if (place->passes == GW_PASSES) /* It is for the next version. */
		return;
	if (!place->rank) {
		gw_version_fail(m, rank->precision, GW_FAILED_BY_TAKEOVER, GW_ECLOSED,
				"rank %u disconnected, and another process has taken its place", rank->index);
		return;
	}
	/* Only a holder that is alive makes it a mistake of the user. */
	if (place->heard_ns <= gw_max_u64(rank->begun_ns, lane->version.opened_ns))
		return;
	fail_as_duplicate(m, rank->precision, rank->index);
	gw_rank_refuse(m, rank, lane->outcome.err, "%s", lane->outcome.why.text);
}

/* --- an empty place --- */

static void join_as_newcomer(struct gw_publish_machine *m, struct gw_rank *rank)
{
	const struct gw_version_outcome *outcome = &m->lanes[rank->precision].outcome;
	const struct gw_membership_verdict verdict = gw_newcomer_judge(m, rank);

	switch (verdict.membership) {
	case GW_SAME_JOB:
		join(m, rank);
		break;
	case GW_LATER_JOB:
		gw_version_fail(m, rank->precision, GW_FAILED_BY_TAKEOVER, GW_ECLOSED, GW_RESTARTED);
		break;
	case GW_EARLIER_JOB:
		gw_rank_refuse(m, rank, GW_EWRONGRUN, REPLACED "; if that is not so, " NAME_THE_JOB);
		break;
	case GW_IN_DOUBT:
		gw_version_fail(m, rank->precision, GW_FAILED_BY_FAULT, GW_EDUPLICATE,
				"rank %u %s, so they may be of two jobs; " NAME_THE_JOB, rank->index, verdict.doubt);
		gw_rank_refuse(m, rank, outcome->err, "%s", outcome->why.text);
		break;
	case GW_OTHER_JOB:
	case GW_UNHEARD:
		break;
	}
}

static int is_at_open_version(const struct gw_rank_version *v, const struct gw_rank *rank)
{
	return gw_version_is_open(v) && v->job && rank->count == v->ranks && rank->begin.turn == v->begin.turn;
}

static int is_member(const struct gw_rank_version *v, const struct gw_rank *rank)
{
	return rank->job == v->job->id;
}

static void try_to_join(struct gw_publish_machine *m, struct gw_rank *rank)
{
	const struct gw_rank_version *v = &m->lanes[rank->precision].version;
	const struct gw_rank_place *place = &v->places[rank->index];

	if (!is_at_open_version(v, rank))
		return;
	if (place->is_taken) {
		if (is_member(v, rank) || (gw_rank_is_newcomer(rank) && rank->origin.process == place->origin.process))
			claim_taken_place(m, rank);
	} else if (is_member(v, rank)) {
		join(m, rank);
	} else if (!rank->job && (rank->begin.turn == 1 || !v->job->was_complete)) {
		/* After the first turn, a rank lacks the ID only if all versions so far have failed without it. */
		join_as_newcomer(m, rank);
	}
}

/* --- ranks that cannot have what they wait for --- */

/* Whether its rank 0 has gone, and a later job has opened a version since. */
static int is_job_replaced(struct gw_publish_lane *lane, const struct gw_rank *rank)
{
	const struct gw_trainer_job *own = gw_jobs_find(&lane->history, rank->job), *latest = lane->version.job;

	if (!rank->index || !own || !latest)
		return 0;
	return latest->serial > own->serial && latest->opened_ns >= own->opened_ns &&
	       own->members[0] != GW_JOB_RANK_CONNECTED;
}

/* In the first turn, a rank without a job may belong to a restarted one. */
static int is_left_behind(const struct gw_rank_version *v, const struct gw_rank *rank)
{
	if (!rank->index || !gw_version_is_open(v) || rank->count != v->ranks || rank->begin.turn >= v->begin.turn)
		return 0;
	return rank->job ? rank->job == v->job->id : rank->begin.turn > 1;
}

/* A rank's timeout does not count the time in which the daemon prepares the run for it, which may be long. */
static int is_daemon_preparing(const struct gw_publish_machine *m, unsigned precision)
{
	const struct gw_ticket *travelling = gw_publish_travelling(m);

	if (m->facts[precision].repair_has_base || m->catch_up == GW_CATCH_UP_RUNNING)
		return 1;
	if (travelling && gw_ticket_interrupts_trainers(travelling))
		return 1;
	for (const struct gw_ticket *ticket = m->tickets; ticket; ticket = ticket->next)
		if (ticket->source == GW_TICKET_CHECKPOINT && !ticket->has_started)
			return 0;
	for (const struct gw_rank *rank = m->lanes[precision].ranks; rank; rank = rank->next)
		if (rank->phase == GW_RANK_CHECKING)
			return 1;
	return 0;
}

/* Children of fork repeat a turn, and the end of one is not the end of their job. */
static int has_leader_ended(struct gw_publish_machine *m, const struct gw_rank *rank)
{
	const struct gw_trainer_job *own = gw_jobs_find(&m->lanes[rank->precision].history, rank->job);

	return rank->index && own && rank->begin.turn > own->turn && gw_job_has_lost_rank(m, own, 0, rank->begun_ns);
}

static void refuse_if_failed(struct gw_publish_machine *m, struct gw_rank *rank)
{
	const struct gw_version_outcome *first = &m->lanes[0].outcome;
	const struct gw_job_failure *failure;

	if (gw_queue_first_has_failed(m, rank)) {
		gw_rank_refuse(m, rank, first->err, "%s", first->why.text);
		return;
	}
	failure = gw_jobs_take_missed_failure(m, rank);
	if (failure)
		gw_rank_refuse(m, rank, failure->err, "%s", failure->why.text);
}

static void refuse_if_hopeless(struct gw_publish_machine *m, struct gw_rank *rank)
{
	struct gw_publish_lane *lane = &m->lanes[rank->precision];

	/* The rank 0 of one that knows no run may be about to begin it. */
	if (knows_run(rank) && refuse_other_run(m, rank))
		return;
	if (is_job_replaced(lane, rank))
		gw_rank_refuse(m, rank, GW_EWRONGRUN, REPLACED);
	else if (has_leader_ended(m, rank))
		gw_rank_refuse(m, rank, GW_ECLOSED,
			       "rank 0 disconnected, and its process has ended without beginning the version");
	else if (is_left_behind(&lane->version, rank))
		gw_rank_refuse(m, rank, GW_EINTR, "rank 0 has given this version up, and has begun a later one");
	else if (m->now_ns > rank->deadline_ns && rank->index)
		gw_rank_refuse(m, rank, GW_ETIMEOUT,
			       "rank 0 of %u has not begun this version (publication %llu on rank %u) within %u ms%s",
			       rank->count, (unsigned long long)rank->begin.turn, rank->index, rank->begin.timeout_ms,
			       rank->origin.name ? "; if it has, check that both have the same job name"
						 : "; if it has, set GODWIT_JOB on all ranks");
	else if (m->now_ns > rank->deadline_ns)
		gw_rank_refuse(m, rank, GW_ETIMEOUT,
			       "timed out after %u ms while waiting for another publication to finish",
			       rank->begin.timeout_ms);
}

void gw_admission_resume(struct gw_publish_machine *m, struct gw_rank *rank)
{
	const struct gw_publish_lane *lane = &m->lanes[rank->precision];
	const struct gw_rank_version *v = &lane->version;
	const uint64_t token = rank->begin.token;

	if (token == lane->outcome.tokens[rank->index])
		gw_version_answer(m, rank);
	else if (token == v->places[rank->index].token && rank->count == v->ranks)
		rejoin(m, rank);
	else if (rank->begin.resumes && !gw_queue_first_has_failed(m, rank))
		gw_rank_refuse(
			m, rank, GW_EDOUBT,
			"the rank was disconnected for so long that the outcome of its version is not known; publish "
			"it again with the same number");
}

static int has_waiting_rank(const struct gw_publish_lane *lane)
{
	for (const struct gw_rank *rank = lane->ranks; rank; rank = rank->next)
		if (rank->phase == GW_RANK_WAITING)
			return 1;
	return 0;
}

static void place_waiting_ranks(struct gw_publish_machine *m, unsigned precision)
{
	struct gw_publish_lane *lane = &m->lanes[precision];
	const int is_preparing = is_daemon_preparing(m, precision);

	for (struct gw_rank *rank = lane->ranks; rank; rank = rank->next)
		if (rank->phase == GW_RANK_WAITING)
			refuse_if_failed(m, rank);
	open_next_version(m, lane);
	for (struct gw_rank *rank = lane->ranks; rank; rank = rank->next)
		if (rank->phase == GW_RANK_WAITING)
			try_to_join(m, rank);
	for (struct gw_rank *rank = lane->ranks; rank; rank = rank->next) {
		if (rank->phase != GW_RANK_WAITING)
			continue;
		if (is_preparing)
			rank->deadline_ns = gw_publish_after(m->now_ns, rank->begin.timeout_ms);
		refuse_if_hopeless(m, rank);
	}
}

void gw_admission_check_rivals(struct gw_publish_machine *m, unsigned precision)
{
	struct gw_publish_lane *lane = &m->lanes[precision];
	const struct gw_rank_version *v = &lane->version;
	uint32_t index;

	/* The ranks of a further precision have come through the first. */
	if (precision || !gw_version_can_fail(v) || !v->job)
		return;
	if ((v->job->has_newcomer || (v->begin.turn == 1 && v->taken == 1)) && gw_version_find_rival(lane, &index))
		fail_as_duplicate(m, precision, index);
	else if (v->taken == v->ranks && gw_version_has_twin(lane)) {
		v->job->is_in_doubt = 1;
		gw_version_fail(
			m, precision, GW_FAILED_BY_FAULT, GW_EDUPLICATE,
			"two jobs were started at about the same time, and may have exchanged ranks; " NAME_THE_JOB);
	}
}

void gw_admission_advance(struct gw_publish_machine *m, unsigned precision)
{
	struct gw_publish_lane *lane = &m->lanes[precision];

	if (has_waiting_rank(lane))
		place_waiting_ranks(m, precision);
	gw_admission_check_rivals(m, precision);
}
