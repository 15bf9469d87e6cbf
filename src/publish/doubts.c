/*
 * Finds the reasons to warn about a rank that the rules have let join (proto/PUBLISH.md, "Guesses"). They decide
 * nothing, so a needless doubt costs only a warning. A missing one would let weights be mixed in silence, which the
 * simulation looks for.
 */
#include "base/num.h"
#include "publish/evidence.h"

enum { LONGEST_START_MS = 600000 };

/* --- doubts about a newcomer that joins --- */

static int was_running_at(const struct gw_rank_origin *origin, uint64_t at_ns)
{
	/* An older library does not give its age, and is taken for no older than a job's start may take. */
	if (!origin->process)
		return origin->connected_ns <= gw_publish_after(at_ns, LONGEST_START_MS);
	/* A Ray worker is its own launcher, and counts from when it was given its work. */
	return gw_max_u64(origin->born_ns, origin->launched_ns) <= at_ns;
}

/* Whether only one of the rank and its rank 0 may be of the same job as a process that has gone at that time. */
static int has_overlapped(const struct gw_rank *rank, const struct gw_rank_origin *leader, uint64_t gone_ns,
			  const struct gw_rank_origin *gone)
{
	const struct gw_rank_origin *origin = &rank->origin;

	if (gw_names_differ(origin->name, gone->name))
		return 0;
	/* The launcher of one may have started it late, after the restart that has launched the other. */
	if (origin->launcher && leader->launcher &&
	    (origin->launched_ns <= gone_ns) != (leader->launched_ns <= gone_ns))
		return 1;
	if (!was_running_at(origin, gone_ns) && !was_running_at(leader, gone_ns))
		return 0;
	/* Another launcher has started both this rank and rank 0. */
	return !are_siblings(origin, leader) || !gone->launcher || are_siblings(origin, gone);
}

static int are_launched_together(const struct gw_rank_origin *a, const struct gw_rank_origin *b)
{
	return gw_max_u64(a->launched_ns, b->launched_ns) <=
	       gw_publish_after(gw_min_u64(a->launched_ns, b->launched_ns), GW_TOGETHER_MS);
}

static int is_same_worker(const struct gw_rank_origin *a, const struct gw_rank_origin *b)
{
	return have_same_reused_name(a, b) && are_siblings(a, b);
}

/* A rank of the present launch may have lost its connection, and be about to make another. */
static int may_be_of_same_launch(const struct gw_rank_origin *gone, const struct gw_rank_origin *origin,
				 const struct gw_rank_origin *leader)
{
	return have_same_reused_name(origin, leader) &&
	       gw_max_u64(origin->launched_ns, leader->launched_ns) < gone->connected_ns;
}

/* A loop inside one task of srun, or one worker of torchrun, may have started the job again under the same name. */
static int may_be_retry_within_launch(const struct gw_rank_version *v, const struct gw_rank_origin *origin)
{
	if (origin->is_name_given || origin->is_forked || !has_died(v, 0))
		return 0;
	return origin->born_ns > v->opened_ns;
}

const char *gw_newcomer_job_doubt(const struct gw_publish_lane *lane, const struct gw_rank *rank)
{
	const struct gw_job_history *history = &lane->history;
	const struct gw_rank_origin *leader = &lane->version.places[0].origin;
	int is_doubtful = 0;

	if (may_be_retry_within_launch(&lane->version, &rank->origin))
		return "a rank started as a new program after rank 0 had died";
	if (have_same_unique_name(&rank->origin, leader))
		return NULL;
	/* A real job's ranks meet before they train, so none has a step to publish before another has started. */
	if (!leader->is_forked && rank->begun_ns < gw_max_u64(leader->born_ns, leader->launched_ns))
		return "a rank was waiting before rank 0 started";
	if (have_same_reused_name(&rank->origin, leader) && !are_launched_together(&rank->origin, leader))
		return "torchrun has started two ranks seconds apart";
	for (const struct gw_lost_leader *lost = NULL; (lost = gw_jobs_next_lost_leader(lane, lost));)
		if (lost->is_early && !is_same_worker(&lost->origin, leader))
			is_doubtful |= has_overlapped(rank, leader, lost->at_ns, &lost->origin);
	for (const struct gw_lost_rank *lost = history->lost_ranks; lost < history->lost_ranks + GW_LOST_RANKS_KEPT;
	     lost++)
		if (lost->count == rank->count && !may_be_of_same_launch(&lost->origin, &rank->origin, leader))
			is_doubtful |= has_overlapped(rank, leader, lost->at_ns, &lost->origin);
	return is_doubtful ? "a rank may be left over from an earlier job that lacked ranks" : NULL;
}

static int may_be_shifted_since(const struct gw_publish_lane *lane, const struct gw_rank_origin *origin,
				uint64_t since_ns, uint64_t name)
{
	const struct gw_rank_origin *leader = &lane->version.places[0].origin;

	if (since_ns <= lane->history.in_step_ns)
		return 0;
	if (origin->name && origin->name == leader->name && origin->name != name)
		return 0;
	/* A launcher that has started both since then counts their steps anew. */
	return origin->launched_ns <= since_ns ||
	       !(are_siblings(origin, leader) || have_same_reused_name(origin, leader));
}

const char *gw_newcomer_step_doubt(const struct gw_first_version *f, const struct gw_rank *rank)
{
	const struct gw_publish_lane *lane = f->lane;
	const struct gw_job_history *history = &lane->history;
	const struct gw_rank_origin *origin = &rank->origin;
	int is_doubtful = may_be_shifted_since(lane, origin, history->shifted_ns, history->shifted_name);

	for (const struct gw_lost_rank *lost = history->lost_ranks; lost < history->lost_ranks + GW_LOST_RANKS_KEPT;
	     lost++)
		if (lost->count == rank->count && lost->index == rank->index)
			is_doubtful |= may_be_shifted_since(lane, origin, lost->at_ns, lost->origin.name);
	/* Another rank is at its next step already, so this one's process for the present step may never have run. */
	if (f->successor)
		is_doubtful = 1;
	if (!is_doubtful || rank->begin.version != GW_NO_VERSION)
		return NULL;
	return "a rank may have missed a step";
}

/* --- doubts about the ranks that have joined --- */

/* What the ranks of a version have in common. */
struct common_origin {
	int have_unique_name, are_siblings;
	uint64_t launched_ns; /* the earliest */
};

static struct common_origin find_common_origin(const struct gw_rank_version *v)
{
	const struct gw_rank_origin *leader = &v->places[0].origin;
	struct common_origin common = {1, 1, UINT64_MAX};

	for (const struct gw_rank_place *place = v->places; place < v->places + v->ranks; place++) {
		if (!place->is_taken)
			continue;
		common.have_unique_name &= have_same_unique_name(&place->origin, leader);
		common.are_siblings &= are_siblings(&place->origin, leader);
		common.launched_ns = gw_min_u64(common.launched_ns, place->origin.launched_ns);
	}
	return common;
}

/* If such a job has lost a version for lack of ranks, its history says so. */
static int has_other_job(const struct gw_publish_lane *lane, const struct gw_rank *rank)
{
	for (const struct gw_trainer_job *job = lane->history.jobs; job < lane->history.jobs + GW_JOBS_KEPT; job++)
		if (rank->job && job->id == rank->job && job != lane->version.job)
			return 1;
	return 0;
}

/* Whether the process that has this rank's place could just as well be the wrong one. */
static int casts_doubt(const struct gw_publish_lane *lane, const struct common_origin *common,
		       const struct gw_rank *rank)
{
	const struct gw_rank_version *v = &lane->version;
	const struct gw_rank_origin *origin = &rank->origin, *holder = &v->places[rank->index].origin;

	if (gw_rank_is_in_version(rank) || has_other_size_or_name(v, rank) || has_other_job(lane, rank))
		return 0;
	/* One that was refused as left over may not be the only such rank. */
	if (rank->phase == GW_RANK_REFUSED ? rank->job != 0 : !v->places[rank->index].is_taken)
		return 0;
	if (origin->process && (origin->process == holder->process || origin->process == holder->launcher))
		return 0;
	if (is_same_worker(origin, holder)) /* It is the next step. */
		return 0;
	if (common->are_siblings && origin->launcher && !are_siblings(origin, &v->places[0].origin))
		return 0;
	return origin->connected_ns >= common->launched_ns;
}

const char *gw_version_bystander_doubt(const struct gw_publish_lane *lane)
{
	const struct gw_rank_version *v = &lane->version;
	const struct common_origin common = find_common_origin(v);

	assert(v->has_unproven_rank);
	for (const struct gw_rank *rank = lane->ranks; rank && !common.have_unique_name; rank = rank->next)
		if (casts_doubt(lane, &common, rank))
			return "two processes claimed to be one rank";
	return NULL;
}
