/*
 * Finds the processes that show that more than one job is about (proto/PUBLISH.md, "Jobs").
 *
 * A *bystander* claims to be a rank of a job like the version's, and is not in the version. It is connected, or has
 * gone. It counts only while ranks of its own job may still come without that job's ID.
 */
#include "base/num.h"
#include "publish/rules.h"

enum {
	LOSS_NOTICED_MS = 1000
}; /* A launcher may start the next job before the daemon has heard of the last one's end. */

int gw_origins_differ(const struct gw_rank_origin *a, const struct gw_rank_origin *b)
{
	if (a->is_name_given != b->is_name_given)
		return 1;
	/* A launcher gives the same variable to each start, but its own name for the start differs. */
	if (a->is_name_given && gw_names_differ(a->loose_name, b->loose_name))
		return 1;
	return gw_names_differ(a->name, b->name);
}

struct gw_bystander gw_bystander_of(const struct gw_rank *rank)
{
	/* Only a rank that has begun a version sends pings. */
	return (struct gw_bystander){.origin = rank->origin,
				     .job = rank->job,
				     .index = rank->index,
				     .count = rank->count,
				     .number = rank->phase == GW_RANK_WAITING ? rank->begin.version : GW_NO_VERSION,
				     .silent_ns = rank->phase > GW_RANK_IDLE ? rank->heard_ns : 0};
}

int gw_bystander_is_next_step(const struct gw_rank_version *v, const struct gw_bystander *b)
{
	const struct gw_rank_place *place = &v->places[b->index];

	if (v->begin.version == GW_NO_VERSION || b->number <= v->number)
		return 0;
	if (!place->is_taken || !gw_are_siblings(&b->origin, &place->origin))
		return 0;
	/* A child of fork has its parent's weights, and often ends with os._exit. A supervisor starts a new program. */
	if (b->origin.is_forked && place->origin.is_forked)
		return 1;
	return place->left_serial && v->places[0].exit == GW_EXIT_SUCCESS;
}

static int counts(struct gw_publish_lane *lane, const struct gw_bystander *b)
{
	const struct gw_rank_version *v = &lane->version;
	const struct gw_rank_place *place = &v->places[b->index];
	const struct gw_trainer_job *job;

	if (b->count != v->ranks || gw_origins_differ(&b->origin, &v->places[0].origin))
		return 0;
	if (place->is_taken && gw_is_process_or_launcher(b->origin.process, &place->origin))
		return 0;
	job = gw_jobs_find(&lane->history, b->job);
	return !(job && job != v->job && job->was_complete);
}

struct gw_bystander_walk gw_bystanders_of(struct gw_publish_lane *lane)
{
	assert(lane->version.job && lane->version.places[0].is_taken);
	return (struct gw_bystander_walk){.lane = lane, .rank = lane->ranks};
}

int gw_bystanders_next(struct gw_bystander_walk *walk, struct gw_bystander *out)
{
	while (walk->rank) {
		const struct gw_rank *rank = walk->rank;

		walk->rank = rank->next;
		if (gw_rank_is_in_version(rank))
			continue;
		*out = gw_bystander_of(rank);
		if (counts(walk->lane, out))
			return 1;
	}
	while (walk->lost < GW_LOST_RANKS_KEPT) {
		*out = walk->lane->history.lost[walk->lost++];
		if (counts(walk->lane, out))
			return 1;
	}
	return 0;
}

/* Such a child of fork is as old as its parent's job, which may have lost a step with the bystander. */
static int may_be_step_of_parent(const struct gw_rank_version *v, const struct gw_bystander *b,
				 const struct gw_rank_origin *origin)
{
	if (!origin->is_forked || origin->launcher == v->places[0].origin.process)
		return 0;
	return !b->is_settled;
}

int gw_bystander_precedes(const struct gw_rank_version *v, const struct gw_bystander *b,
			  const struct gw_rank_origin *origin)
{
	const int is_under_torchrun = origin->is_name_reused && b->origin.is_name_reused;
	const int inherits_age = origin->launcher && (is_under_torchrun || may_be_step_of_parent(v, b, origin));
	const uint64_t start_ns = inherits_age ? origin->launched_ns : gw_origin_start_ns(origin);

	if (origin->process == b->origin.launcher) /* A process outlives the jobs that it starts. */
		return b->has_gone;
	if (gw_publish_after(start_ns, GW_CLOCK_TICK_MS) <= b->origin.connected_ns)
		return 0;
	if (is_under_torchrun) /* It starts all workers at once. */
		return 1;
	if (!b->silent_ns || origin->connected_ns <= b->silent_ns)
		return 0;
	return gw_publish_after(start_ns, b->has_gone ? LOSS_NOTICED_MS : 0) > b->silent_ns;
}

/* Whether it is for a later version, because it has started since the last rank joined. */
static int follows_all(const struct gw_rank_version *v, const struct gw_bystander *b)
{
	/* An older launcher has had its job under way for longer. */
	if (!gw_are_siblings(&b->origin, &v->places[b->index].origin))
		return b->origin.launched_ns > v->joined_ns;
	/* Programs that run in turn begin each step with rank 0. */
	return b->origin.born_ns > v->joined_ns && (b->origin.is_forked || !b->index);
}

/* Whether the bystander may be of the same job as one of the version's ranks. */
static int may_be_related(const struct gw_rank_version *v, const struct gw_bystander *b)
{
	const struct gw_rank_origin *leader = &v->places[0].origin;
	int precedes_all = 1, have_one_launcher = 1, have_one_process = 1;

	for (const struct gw_rank_place *place = v->places; place < v->places + v->ranks; place++) {
		if (!place->is_taken)
			continue;
		if (gw_is_process_or_launcher(b->origin.process, &place->origin))
			return 0;
		precedes_all &= gw_bystander_precedes(v, b, &place->origin);
		have_one_launcher &= gw_are_siblings(&place->origin, leader);
		have_one_process &= place->origin.process == leader->process;
	}
	if (have_one_launcher && b->origin.launcher && !gw_are_siblings(&b->origin, leader))
		return 0;
	if (v->taken == v->ranks && (have_one_process || follows_all(v, b)))
		return 0;
	return !precedes_all;
}

int gw_version_find_rival(struct gw_publish_lane *lane, uint32_t *index)
{
	struct gw_bystander_walk walk = gw_bystanders_of(lane);

	for (struct gw_bystander b; gw_bystanders_next(&walk, &b);) {
		/* One that has gone is no reason to fail before the other ranks can hear of it. */
		if (b.has_gone && !lane->version.job->has_newcomer)
			continue;
		if (gw_bystander_is_next_step(&lane->version, &b))
			continue;
		if (lane->version.places[b.index].is_taken && may_be_related(&lane->version, &b)) {
			*index = b.index;
			return 1;
		}
	}
	return 0;
}
