/* Ends a version whose job has died, has frozen or has been replaced (proto/PUBLISH.md, "A job that has ended"). */
#include "publish/rules.h"

#define RESTARTED "the job was restarted before all of its ranks had begun"
#define AMBIGUOUS                                                                                                      \
	"two processes claim to be one rank before all ranks have begun, so the weights could come from two jobs or "  \
	"steps; start all ranks again, with a GODWIT_JOB that differs at each start"

/* --- first versions --- */

/* What the newcomers, taken together, say about a first version. */
struct newcomers {
	int has_member;	      /* One of them is known to be a missing rank of this job. */
	int shows_restart;    /* One that has begun is of a later job. */
	int is_any_held;      /* A missing rank has begun, and waits for evidence, */
	int awaits_successor; /* which only the successor's version number can give. */
	int has_begun;
	int has_idle_after_successor; /* A missing rank has connected after the successor, and has not begun. */
};

static void add_missing_rank(struct newcomers *all, const struct gw_first_version *f, const struct gw_rank *rank)
{
	const struct gw_membership_verdict verdict = gw_newcomer_judge(f, rank);

	all->has_member |= verdict.membership == GW_SAME_JOB;
	if (rank->phase != GW_RANK_WAITING) {
		all->has_idle_after_successor |= f->successor && rank->serial > f->successor->serial;
		return;
	}
	all->has_begun = 1;
	/* A rank that wakes up from an earlier job says nothing about this one. */
	all->shows_restart |= verdict.membership == GW_LATER_JOB && rank->serial > f->v->places[0].serial;
	all->is_any_held |= verdict.is_timed || verdict.awaits_successor;
	all->awaits_successor |= verdict.awaits_successor;
}

static struct newcomers survey_newcomers(const struct gw_first_version *f)
{
	struct newcomers all = {0};

	for (const struct gw_rank *rank = f->lane->ranks; rank; rank = rank->next) {
		if (!gw_rank_is_newcomer(rank))
			continue;
		if (rank->count != f->v->ranks || !f->v->places[rank->index].is_taken)
			add_missing_rank(&all, f, rank);
		else if (rank->phase == GW_RANK_WAITING && rank->serial > f->v->places[0].serial)
			all.shows_restart |= gw_successor_shows_restart(f, rank);
	}
	return all;
}

/* Whether a successor has begun a version without a number, so that no further evidence is to be expected of it. */
static int has_unnumbered_successor(const struct gw_first_version *f, const struct newcomers *all)
{
	const struct gw_rank *successor = f->successor;

	if (!successor || successor->phase != GW_RANK_WAITING || !f->v->places[successor->index].left_serial)
		return 0;
	return f->v->begin.version == GW_NO_VERSION && !all->has_member;
}

static int is_restart_likely(const struct gw_first_version *f, const struct newcomers *all)
{
	if (!has_unnumbered_successor(f, all) || gw_successor_may_be_next_step(f, f->successor))
		return 0;
	return gw_first_version_has_stopped_leader(f) || f->has_failed_rank || f->lost;
}

/* Rank 0 has exited with success, and its successor could be the next step or a restart. Either guess might mix
 * weights. */
static int is_ambiguous(const struct gw_first_version *f, const struct newcomers *all)
{
	const struct gw_rank *successor = f->successor;

	if (!has_unnumbered_successor(f, all) || gw_first_version_has_stopped_leader(f))
		return 0;
	/* A rank that its launcher has started with it would settle the matter. */
	if (!gw_successor_may_be_next_step(f, successor))
		return !successor->origin.launcher || gw_publish_has_passed(f->m, successor->begun_ns, GW_TOGETHER_MS);
	if (successor->origin.name || successor->origin.loose_name)
		return 0;
	/* A process that is late for its step begins as soon as it has connected. */
	return all->has_idle_after_successor && gw_publish_has_passed(f->m, successor->begun_ns, GW_TAKEOVER_MS);
}

static void refuse_ambiguous(struct gw_publish_machine *m, const struct gw_first_version *f)
{
	struct gw_publish_lane *lane = m->lanes;

	for (struct gw_rank *rank = lane->ranks; rank; rank = rank->next)
		if (gw_rank_is_newcomer(rank) && rank->index && rank->count == f->v->ranks &&
		    !gw_names_differ(rank->origin.name, f->v->job->name))
			rank->job = f->v->job->id;
	gw_version_fail(m, 0, GW_FAILED_BY_TAKEOVER, GW_EDUPLICATE, AMBIGUOUS);
	for (struct gw_rank *rank = lane->ranks; rank; rank = rank->next)
		if (rank == f->successor)
			gw_rank_refuse(m, rank, GW_EDUPLICATE, "%s", lane->outcome.why.text);
}

static void check_first_version(struct gw_publish_machine *m, const struct gw_first_version *f)
{
	struct gw_rank_version *v = &m->lanes[0].version;
	const struct newcomers all = survey_newcomers(f);
	const int awaited_successor = v->awaits_successor;

	if (all.is_any_held && !v->is_holding) /* The evidence gets the whole time, however late the first rank is. */
		v->progress_ns = m->now_ns;
	v->is_holding = all.is_any_held;
	v->awaits_successor = all.awaits_successor;
	if ((all.shows_restart && gw_first_version_is_disturbed(f)) || is_restart_likely(f, &all))
		gw_version_fail(m, 0, GW_FAILED_BY_TAKEOVER, GW_ECLOSED, RESTARTED);
	else if (awaited_successor && !f->successor && all.has_begun)
		gw_version_fail(m, 0, GW_FAILED_BY_TAKEOVER, GW_ECLOSED,
				"a process replaced a rank, but left before it began a version");
	else if (is_ambiguous(f, &all))
		refuse_ambiguous(m, f);
}

/* --- all versions --- */

static int is_of_older_job(struct gw_publish_lane *lane, const struct gw_rank *rank)
{
	const struct gw_trainer_job *own = gw_jobs_find(&lane->history, rank->job), *holder = lane->version.job;

	return own && holder && own->serial < holder->serial;
}

/* Whether it is a rank 0 that may take the policy from the version's job. */
static int is_later_leader(struct gw_publish_machine *m, const struct gw_rank *rank)
{
	struct gw_publish_lane *lane = &m->lanes[rank->precision];
	const struct gw_rank_place *leader = &lane->version.places[0];

	if (rank->index || rank->is_reconnecting || rank->phase > GW_RANK_WAITING)
		return 0;
	/* The ranks of a later job could join this version before their rank 0 begins its own, so its arrival counts.
	 */
	if (rank->phase == GW_RANK_IDLE)
		return rank->count > 1 && rank->serial > leader->serial;
	if (rank->phase == GW_RANK_WAITING && gw_version_is_deserted(m, rank->precision))
		return 1;
	/* A rank 0 that was stuck may have connected after the one of the job that has replaced its own. */
	if (leader->origin.born_ns && rank->origin.born_ns > leader->origin.born_ns)
		return 1;
	return rank->serial > leader->serial && !is_of_older_job(lane, rank);
}

static int is_next_step(const struct gw_first_version *f, const struct gw_rank *rank)
{
	return f && gw_rank_is_newcomer(rank) && gw_successor_may_be_next_step(f, rank);
}

/* `f` is NULL unless the version is a first one that lacks ranks. */
static int is_wanted_by_another(struct gw_publish_machine *m, unsigned precision, const struct gw_first_version *f)
{
	const struct gw_publish_lane *lane = &m->lanes[precision];

	/* A rank that waits for evidence joins or leaves soon, unless only a successor can give that. */
	if (lane->version.is_holding && !lane->version.awaits_successor)
		return 0;
	if (lane->version.is_contested || gw_queue_awaits_version(m, precision))
		return 1;
	if (lane->version.is_holding)
		return 0;
	for (const struct gw_rank *rank = lane->ranks; rank; rank = rank->next)
		if (is_later_leader(m, rank) && !is_next_step(f, rank))
			return 1;
	return 0;
}

/* Only in its first version can a job that has no connection still be alive, because it may run its ranks in turn. */
static int is_job_gone(const struct gw_publish_machine *m, const struct gw_rank_version *v)
{
	if (v->begin.turn == 1 || v->taken == v->ranks)
		return 0;
	for (uint32_t i = 0; i < v->ranks; i++) {
		if (v->job->members[i] == GW_JOB_RANK_CONNECTED)
			return 0;
		if (v->places[i].absent_until_ns || m->now_ns <= v->places[i].may_return_until_ns)
			return 0;
	}
	return 1;
}

static int has_waiting_leader(const struct gw_publish_lane *lane)
{
	for (const struct gw_rank *rank = lane->ranks; rank; rank = rank->next)
		if (!rank->index && rank->phase == GW_RANK_WAITING && rank->job != lane->version.job->id)
			return 1;
	return 0;
}

static void check_takeover(struct gw_publish_machine *m, unsigned precision, const struct gw_first_version *f)
{
	const struct gw_publish_lane *lane = &m->lanes[precision];

	if (is_job_gone(m, &lane->version) && (gw_queue_awaits_version(m, precision) || has_waiting_leader(lane)))
		gw_version_fail(m, precision, GW_FAILED_BY_TAKEOVER, GW_ECLOSED,
				"all of its ranks have disconnected, and another publication is waiting");
	else if (gw_version_is_silent_for(m, precision, GW_TAKEOVER_MS) && is_wanted_by_another(m, precision, f))
		gw_version_fail(m, precision, GW_FAILED_BY_TAKEOVER, GW_ETIMEOUT,
				"no data arrived for 10 s while a later trainer was waiting");
}

static void check_missing_ranks(struct gw_publish_machine *m, unsigned precision)
{
	const struct gw_rank_version *v = &m->lanes[precision].version;

	for (uint32_t i = 0; gw_version_is_open(v) && i < v->ranks; i++) {
		const struct gw_rank_place *place = &v->places[i];

		if (place->absent_until_ns && m->now_ns > place->absent_until_ns)
			gw_version_fail(m, precision, GW_FAILED_BY_FAULT, GW_ECLOSED,
					"rank %u disconnected before it had finished sending the version", i);
		else if (!place->is_taken && v->job->members[i] == GW_JOB_RANK_ENDED)
			gw_version_fail(m, precision, GW_FAILED_BY_FAULT, GW_ECLOSED,
					"rank %u disconnected, and its process has ended without beginning the version",
					i);
	}
}

static int has_rank_of_other_name(const struct gw_publish_lane *lane)
{
	const struct gw_rank_version *v = &lane->version;

	for (const struct gw_rank *rank = lane->ranks; rank; rank = rank->next)
		if (rank->count == v->ranks && !v->places[rank->index].is_taken)
			if (gw_names_differ(rank->origin.name, v->places[0].origin.name))
				return 1;
	return 0;
}

static void check_timeout(struct gw_publish_machine *m, unsigned precision)
{
	const struct gw_rank_version *v = &m->lanes[precision].version;
	const char *advice =
		"check whether those processes are frozen, stuck in a collective or cut off, and raise the "
		"publisher's timeout if they are only slow";
	char names[GW_LATE_RANKS_BYTES];

	if (!gw_version_is_silent_for(m, precision, v->begin.timeout_ms))
		return;
	if (v->awaits_successor) {
		gw_version_fail(m, precision, GW_FAILED_BY_TAKEOVER, GW_ETIMEOUT,
				"a process replaced a rank, but began no version within the timeout");
		return;
	}
	gw_version_list_late(v, names);
	if (has_rank_of_other_name(&m->lanes[precision]))
		advice = "such a rank is connected under another job name, so check GODWIT_JOB on all ranks";
	gw_version_fail(m, precision, GW_FAILED_BY_FAULT, GW_ETIMEOUT,
			"no data arrived for %u ms from %u of %u ranks:%s; %s", v->begin.timeout_ms,
			v->ranks - v->waiting, v->ranks, names, advice);
}

void gw_succession_check(struct gw_publish_machine *m, unsigned precision)
{
	struct gw_rank_version *v = &m->lanes[precision].version;
	struct gw_first_version f;
	const int is_first = gw_first_version_survey(m, precision, &f);

	if (is_first)
		check_first_version(m, &f);
	else
		v->is_holding = v->awaits_successor = 0;
	check_missing_ranks(m, precision);
	if (gw_version_is_open(v))
		check_takeover(m, precision, is_first ? &f : NULL);
	check_timeout(m, precision);
}
