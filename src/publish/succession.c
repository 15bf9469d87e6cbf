/* Ends a version whose job has died, has frozen or has been replaced (proto/PUBLISH.md, "A job that has ended"). */
#include "publish/rules.h"

/* --- first versions --- */

/* In any later one the ranks know their job. Those of a further precision have come through the first. */
static int lacks_first_ranks(const struct gw_publish_machine *m, unsigned precision)
{
	const struct gw_rank_version *v = &m->lanes[precision].version;

	return !precision && gw_version_is_open(v) && v->begin.turn == 1 && v->taken < v->ranks;
}

static int is_next_step(const struct gw_rank_version *v, const struct gw_rank *rank)
{
	const struct gw_bystander bystander = gw_bystander_of(rank);

	if (rank->count != v->ranks || gw_origins_differ(&rank->origin, &v->places[0].origin))
		return 0;
	return gw_rank_is_newcomer(rank) && gw_bystander_is_next_step(v, &bystander);
}

/* Whether a rank has begun that has connected after rank 0, and has no place in this version. */
static int has_later_job(const struct gw_publish_lane *lane)
{
	const struct gw_rank_version *v = &lane->version;

	for (const struct gw_rank *rank = lane->ranks; rank; rank = rank->next) {
		if (rank->phase != GW_RANK_WAITING || !gw_rank_is_newcomer(rank) || rank->serial < v->places[0].serial)
			continue;
		if (rank->count != v->ranks || gw_origins_differ(&rank->origin, &v->places[0].origin))
			return 1;
		/* Children of fork that go on with their parents' publishers repeat the turn of the same job. */
		if (v->places[rank->index].is_taken && rank->job != v->job->id && !is_next_step(v, rank))
			return 1;
	}
	return 0;
}

static int has_leader_stopped(const struct gw_publish_machine *m)
{
	const struct gw_rank_place *leader = m->lanes->version.places;

	return leader->rank ? gw_rank_is_frozen(m, leader->rank) : leader->left_serial != 0;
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

static int is_wanted_by_another(struct gw_publish_machine *m, unsigned precision)
{
	const struct gw_publish_lane *lane = &m->lanes[precision];

	if (lane->version.is_contested || gw_queue_awaits_version(m, precision))
		return 1;
	for (const struct gw_rank *rank = lane->ranks; rank; rank = rank->next)
		if (is_later_leader(m, rank) && !is_next_step(&lane->version, rank))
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

static void check_takeover(struct gw_publish_machine *m, unsigned precision)
{
	const struct gw_publish_lane *lane = &m->lanes[precision];

	if (is_job_gone(m, &lane->version) && (gw_queue_awaits_version(m, precision) || has_waiting_leader(lane)))
		gw_version_fail(m, precision, GW_FAILED_BY_TAKEOVER, GW_ECLOSED,
				"all of its ranks have disconnected, and another publication is waiting");
	else if (gw_version_is_silent_for(m, precision, GW_TAKEOVER_MS) && is_wanted_by_another(m, precision))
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
		else if (!place->is_taken && gw_job_has_lost_rank(m, v->job, i, v->opened_ns))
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
			if (gw_origins_differ(&rank->origin, &v->places[0].origin))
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

	if (lacks_first_ranks(m, precision) && has_leader_stopped(m) && has_later_job(m->lanes))
		gw_version_fail(m, precision, GW_FAILED_BY_TAKEOVER, GW_ECLOSED, GW_RESTARTED);
	check_missing_ranks(m, precision);
	if (gw_version_is_open(v))
		check_takeover(m, precision);
	check_timeout(m, precision);
}
