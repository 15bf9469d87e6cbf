/* Opens versions, and gives ranks their places (proto/PUBLISH.md, "Jobs"). */
#include <string.h>

#include "base/num.h"
#include "publish/rules.h"

#define REPLACED "another trainer has taken the place of this rank's trainer"

static int knows_run(const struct gw_rank *rank)
{
	static const uint8_t none[GW_RUN_BYTES];

	return memcmp(rank->begin.run, none, sizeof none) != 0;
}

int gw_rank_continues_run(const struct gw_rank *rank, const struct gw_policy_facts *facts)
{
	if (facts->newest == GW_NO_VERSION)
		return 0;
	if (!rank->run_name[0] || !strcmp(rank->run_name, facts->run_name))
		return 1;
	return !facts->run_name[0] && !rank->has_checkpoint;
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
	else if (knows_run(rank) && memcmp(rank->begin.run, facts->run, GW_RUN_BYTES))
		gw_rank_refuse(m, rank, GW_EWRONGRUN, "another run, '%s', has replaced this trainer's run%s",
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
	place->is_taken = 1;
	place->rank = rank;
	place->serial = rank->serial;
	place->origin = rank->origin;
	place->token = rank->begin.token;
	place->heard_ns = rank->heard_ns;
	place->absent_until_ns = place->left_serial = place->may_return_until_ns = 0;
	rank->phase = GW_RANK_JOINED;
	rank->is_reconnecting = rank->is_orphan = 0;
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

/* `guess` is why the rank may belong to another job, or NULL. */
static void join(struct gw_publish_machine *m, struct gw_rank *rank, const char *guess)
{
	struct gw_rank_version *v = &m->lanes[rank->precision].version;

	assert(gw_version_is_open(v) && v->job && rank->begin.turn == v->begin.turn);
	if (refuse_other_run(m, rank))
		return;
	v->has_unproven_rank |= !rank->job;
	gw_version_note_guess(v, guess);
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

static void check_opening(struct gw_publish_machine *m, unsigned precision)
{
	const struct gw_rank_version *v = &m->lanes[precision].version;

	if (precision)
		return;
	if (m->catch_up == GW_CATCH_UP_FAILED)
		gw_version_fail(m, precision, GW_FAILED_BY_FAULT, GW_EBASE, "%s", m->catch_up_error.text);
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
	const uint64_t newest = m->facts[leader->precision].newest;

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
	v->guess = v->job ? v->job->guess : NULL;
	v->has_unproven_rank = v->is_contested = v->is_holding = v->awaits_successor = v->has_held = 0;
	gw_act_on_rank(m, GW_DO_OPEN, leader);
	seat(m, leader);
	check_opening(m, leader->precision);
}

/* The rank 0 that has waited longest goes first, so that two jobs take turns. */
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

/* It was waiting before rank 0 connected, and froze before it could take part, so it is likely to be of an earlier job.
 */
static int is_stale_holder(const struct gw_publish_machine *m, const struct gw_rank *holder)
{
	const struct gw_rank_version *v = &m->lanes[holder->precision].version;

	return holder->serial < v->places[0].serial && !v->places[holder->index].has_spoken &&
	       gw_rank_is_frozen(m, holder);
}

static int could_replace(const struct gw_rank_version *v, const struct gw_rank *rank)
{
	return rank->index && !gw_names_differ(rank->origin.name, v->job->name) &&
	       rank->origin.launched_ns <= v->opened_ns;
}

static void replace_holder(struct gw_publish_machine *m, struct gw_rank *holder, struct gw_rank *rank)
{
	struct gw_rank_place *place = &m->lanes[rank->precision].version.places[rank->index];

	assert(place->passes == GW_PASS_CLAIMS && !place->is_waiting);
	if (refuse_other_run(m, rank))
		return;
	place->rank = NULL;
	place->is_admitted = 0;
	gw_rank_refuse(m, holder, GW_EWRONGRUN, REPLACED);
	join(m, rank, "two processes claimed to be one rank");
}

static void fail_as_duplicate(struct gw_publish_machine *m, struct gw_rank *rank)
{
	const struct gw_version_outcome *outcome = &m->lanes[rank->precision].outcome;

	/* Both may go on to the job's next version, and the wrong one may come first. */
	gw_version_note_guess(&m->lanes[rank->precision].version, "two processes claimed to be one rank");
	gw_version_fail(m, rank->precision, GW_FAILED_BY_FAULT, GW_EDUPLICATE,
			"two processes claim to be rank %u; if one is left over from an earlier job, end it, or give "
			"each start its own GODWIT_JOB",
			rank->index);
	gw_rank_refuse(m, rank, outcome->err, "%s", outcome->why.text);
}

static void claim_taken_place(struct gw_publish_machine *m, struct gw_rank *rank)
{
	const struct gw_rank_version *v = &m->lanes[rank->precision].version;
	const struct gw_rank_place *place = &v->places[rank->index];
	struct gw_rank *holder = place->rank;

	if (holder && is_stale_holder(m, holder) && could_replace(v, rank)) {
		replace_holder(m, holder, rank);
		return;
	}
	/* A new process for a rank whose share is complete is for the next version, and so is one of another job. */
	if (place->passes == GW_PASSES || gw_newcomer_is_of_other_launch(v, rank))
		return;
	if (!holder) {
		gw_version_fail(m, rank->precision, GW_FAILED_BY_TAKEOVER, GW_ECLOSED,
				"rank %u disconnected, and another process has taken its place", rank->index);
		return;
	}
	if (rank->index && rank->is_orphan && rank->serial < holder->serial) {
		gw_rank_refuse(m, rank, GW_EWRONGRUN, REPLACED);
		return;
	}
	/* Only a holder that is alive makes it a mistake of the user. Libraries before 0.5.0 do not show that. */
	if (!holder->origin.process || holder->heard_ns > gw_max_u64(rank->begun_ns, v->opened_ns))
		fail_as_duplicate(m, rank);
}

/* --- an empty place --- */

static void join_as_newcomer(struct gw_publish_machine *m, const struct gw_first_version *f, struct gw_rank *rank)
{
	struct gw_publish_lane *lane = &m->lanes[rank->precision];
	const struct gw_membership_verdict verdict = gw_newcomer_judge(f, rank);
	const char *step_doubt = gw_newcomer_step_doubt(f, rank);

	if (verdict.membership == GW_EARLIER_JOB)
		gw_rank_refuse(m, rank, GW_EWRONGRUN, REPLACED);
	if (verdict.membership != GW_SAME_JOB && verdict.membership != GW_SAME_JOB_BY_GUESS)
		return;
	lane->version.has_held |= verdict.has_waited;
	join(m, rank, verdict.reason ? verdict.reason : gw_newcomer_job_doubt(lane, rank));
	if (gw_rank_is_in_version(rank) && !lane->version.guess)
		lane->version.guess = step_doubt;
}

static int was_alive_at(const struct gw_rank *rank, uint64_t at_ns)
{
	if (rank->origin.process)
		return gw_max_u64(rank->origin.born_ns, rank->origin.launched_ns) <= at_ns;
	/* Libraries before 0.4.0 do not give their publisher's age. */
	return !rank->begin.token || rank->begun_ns <= at_ns + rank->begin.age_ms * 1000000;
}

/* Whether a rank that does not know its job may be left over from one whose rank 0 has gone. */
static int may_be_of_lost_job(const struct gw_publish_lane *lane, const struct gw_rank *rank)
{
	for (const struct gw_lost_leader *lost = NULL; (lost = gw_jobs_next_lost_leader(lane, lost));)
		if (!gw_names_differ(rank->origin.name, lost->origin.name) && was_alive_at(rank, lost->at_ns))
			return 1;
	return 0;
}

/* Whether another job lacks the connection of this very rank. */
static int is_missed_by_other_job(const struct gw_publish_lane *lane, const struct gw_rank *rank)
{
	for (const struct gw_trainer_job *job = lane->history.jobs; job < lane->history.jobs + GW_JOBS_KEPT; job++) {
		if (job == lane->version.job || job->ranks != rank->count ||
		    gw_names_differ(job->name, rank->origin.name))
			continue;
		if (job->members[rank->index] == GW_JOB_RANK_CONNECTED ||
		    job->members[rank->index] == GW_JOB_RANK_ENDED)
			continue;
		if (was_alive_at(rank, job->opened_ns))
			return 1;
	}
	return 0;
}

static struct gw_rank *find_member(const struct gw_publish_lane *lane, uint32_t index)
{
	for (struct gw_rank *rank = lane->ranks; rank; rank = rank->next)
		if (rank->job == lane->version.job->id && rank->index == index && rank->phase != GW_RANK_REFUSED)
			return rank;
	return NULL;
}

/* A library that keeps the ID lacks it only if all of its job's versions so far have failed without it. */
static int would_know_id(const struct gw_trainer_job *job, const struct gw_rank *rank)
{
	return rank->origin.process && job->is_own_id;
}

static int have_unique_name(const struct gw_trainer_job *job, const struct gw_rank *rank)
{
	return job->name && job->name == rank->origin.name && !rank->origin.is_name_reused;
}

static const char *doubt_about_return(const struct gw_publish_lane *lane, const struct gw_rank *rank)
{
	const struct gw_trainer_job *job = lane->version.job;

	if (have_unique_name(job, rank))
		return NULL;
	if (would_know_id(job, rank) && !job->is_known_from_start)
		return "a rank does not know its job, which began before the daemon was restarted";
	if (may_be_of_lost_job(lane, rank) || is_missed_by_other_job(lane, rank))
		return "a rank that has connected again may be of an earlier job";
	return NULL;
}

/* A rank that does not know its job's ID has connected again after an error. It gets its place only if that is vacant.
 */
static void join_vacant_place(struct gw_publish_machine *m, struct gw_rank *rank)
{
	const struct gw_publish_lane *lane = &m->lanes[rank->precision];
	const struct gw_trainer_job *job = lane->version.job;
	const struct gw_rank *member = find_member(lane, rank->index);
	const char *doubt = doubt_about_return(lane, rank);

	if (gw_newcomer_is_of_other_launch(&lane->version, rank) || (would_know_id(job, rank) && job->was_complete))
		return;
	if (!member)
		join(m, rank, doubt);
	/* The network may have cut the member's connection without a word, and this is the member's next one. */
	else if (!member->is_local && !doubt && gw_publish_has_passed(m, rank->begun_ns, GW_RECONNECT_MS))
		join(m, rank, "two connections claimed to be one rank");
}

static int is_at_open_version(const struct gw_rank_version *v, const struct gw_rank *rank)
{
	return gw_version_is_open(v) && v->job && rank->count == v->ranks && rank->begin.turn == v->begin.turn;
}

static int is_member(const struct gw_rank_version *v, const struct gw_rank *rank)
{
	return rank->job == v->job->id;
}

static void try_to_join(struct gw_publish_machine *m, const struct gw_first_version *f, struct gw_rank *rank)
{
	const struct gw_rank_version *v = &m->lanes[rank->precision].version;
	const int is_taken = v->places[rank->index].is_taken;
	const int is_newcomer = !rank->precision && gw_rank_is_newcomer(rank);

	if (!is_at_open_version(v, rank))
		return;
	if (is_taken && (is_newcomer || is_member(v, rank)))
		claim_taken_place(m, rank);
	else if (is_taken)
		return;
	else if (is_member(v, rank))
		join(m, rank,
		     rank->begin.is_job_guessed ? "a rank joined the job by a guess before the daemon restarted"
						: NULL);
	else if (is_newcomer)
		join_as_newcomer(m, f, rank);
	else if (!rank->job)
		join_vacant_place(m, rank);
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
	if (m->facts[precision].repair_has_base || m->catch_up == GW_CATCH_UP_RUNNING)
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
static int has_leader_ended(struct gw_publish_lane *lane, const struct gw_rank *rank)
{
	const struct gw_trainer_job *own = gw_jobs_find(&lane->history, rank->job);

	return rank->index && own && own->members[0] == GW_JOB_RANK_ENDED && rank->begin.turn > own->turn;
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
	else if (has_leader_ended(lane, rank))
		gw_rank_refuse(m, rank, GW_ECLOSED,
			       "rank 0 disconnected, and its process has ended without beginning the version");
	else if (is_left_behind(&lane->version, rank))
		gw_rank_refuse(m, rank, GW_EINTR, "rank 0 has given this version up, and has begun a later one");
	else if (m->now_ns > rank->deadline_ns && rank->index)
		gw_rank_refuse(m, rank, GW_ETIMEOUT,
			       "rank 0 of %u has not begun this version (publication %llu on rank %u) within %u ms%s",
			       rank->count, (unsigned long long)rank->begin.turn, rank->index, rank->begin.timeout_ms,
			       rank->origin.name ? "; if it has, check that both have the same job name" : "");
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

	if (token && token == lane->outcome.tokens[rank->index])
		gw_version_answer(m, rank);
	else if (token && token == v->places[rank->index].token && rank->count == v->ranks)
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
	struct gw_first_version f = {0};

	for (struct gw_rank *rank = lane->ranks; rank; rank = rank->next)
		if (rank->phase == GW_RANK_WAITING)
			refuse_if_failed(m, rank);
	open_next_version(m, lane);
	(void)gw_first_version_survey(m, precision, &f);
	for (struct gw_rank *rank = lane->ranks; rank; rank = rank->next)
		if (rank->phase == GW_RANK_WAITING)
			try_to_join(m, &f, rank);
	for (struct gw_rank *rank = lane->ranks; rank; rank = rank->next) {
		if (rank->phase != GW_RANK_WAITING)
			continue;
		if (is_preparing)
			rank->deadline_ns = gw_publish_after(m->now_ns, rank->begin.timeout_ms);
		refuse_if_hopeless(m, rank);
	}
}

void gw_admission_advance(struct gw_publish_machine *m, unsigned precision)
{
	struct gw_publish_lane *lane = &m->lanes[precision];
	struct gw_rank_version *v = &lane->version;

	if (has_waiting_rank(lane))
		place_waiting_ranks(m, precision);
	if (gw_version_can_fail(v) && v->has_unproven_rank && !v->job->guess)
		gw_version_note_guess(v, gw_version_bystander_doubt(lane));
}
