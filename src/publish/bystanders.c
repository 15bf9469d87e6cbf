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

/* --- twins: the ranks of two jobs that start together may pair up wrongly, and the rest may connect much later --- */

static void note_founders(const struct gw_rank_version *v, struct gw_job_founders *f)
{
	*f = (struct gw_job_founders){UINT64_MAX, 1, v->number, v->places[0].origin, .have_one_launcher = 1};
	for (uint32_t i = 0; i < v->ranks; i++) {
		f->started_ns = gw_min_u64(f->started_ns, gw_origin_start_ns(&v->places[i].origin));
		f->formed_ns = gw_max_u64(f->formed_ns, v->places[i].met_ns);
		f->have_one_launcher &= gw_are_siblings(&v->places[i].origin, &f->leader);
		f->processes[i] = v->places[i].origin.process;
	}
}

static int was_starting(const struct gw_job_founders *f, const struct gw_rank_origin *origin, uint64_t start_ns)
{
	if (gw_origins_differ(origin, &f->leader) || gw_publish_after(start_ns, GW_CLOCK_TICK_MS) >= f->formed_ns)
		return 0;
	return !f->have_one_launcher || !origin->launcher || gw_are_siblings(origin, &f->leader);
}

static int is_twin_job(const struct gw_rank_version *v, const struct gw_trainer_job *other)
{
	const struct gw_job_founders *own = &v->job->founders, *f = &other->founders;

	if (other->ranks != v->ranks || !was_starting(own, &f->leader, f->started_ns) ||
	    !was_starting(f, &own->leader, own->started_ns))
		return 0;
	/* Each step of a job with a name and numbers may have new processes. */
	if (own->leader.name && v->begin.version != GW_NO_VERSION && own->number != f->number)
		return 0;
	for (uint32_t i = 0; i < v->ranks; i++)
		if (own->processes[i] == f->processes[i])
			return 0;
	return 1;
}

/* Those that came earlier were weighed against the job's first version, and those of a whole job count as that job. */
static int is_twin_rank(struct gw_publish_lane *lane, const struct gw_bystander *b)
{
	const struct gw_rank_version *v = &lane->version;
	const struct gw_job_founders *own = &v->job->founders;

	if (b->origin.seen_ns <= own->formed_ns || !was_starting(own, &b->origin, gw_origin_start_ns(&b->origin)))
		return 0;
	for (const struct gw_trainer_job *job = lane->history.jobs; job < lane->history.jobs + GW_JOBS_KEPT; job++)
		if (job->founders.processes[b->index] == b->origin.process)
			return 0;
	/* A rank may fork a child for each step. */
	if (b->origin.is_forked && !own->have_one_launcher && gw_are_siblings(&b->origin, &v->places[b->index].origin))
		return 0;
	return may_be_related(v, b);
}

int gw_version_has_twin(struct gw_publish_lane *lane)
{
	const struct gw_rank_version *v = &lane->version;
	struct gw_bystander_walk walk = gw_bystanders_of(lane);

	assert(v->taken == v->ranks);
	if (!v->job->founders.formed_ns)
		note_founders(v, &v->job->founders);
	for (const struct gw_trainer_job *job = lane->history.jobs; job < lane->history.jobs + GW_JOBS_KEPT; job++)
		if (job != v->job && is_twin_job(v, job))
			return 1;
	/* As long as a newcomer is in the version, gw_version_find_rival looks at the bystanders. */
	for (struct gw_bystander b; !v->job->has_newcomer && gw_bystanders_next(&walk, &b);)
		if (is_twin_rank(lane, &b))
			return 1;
	return 0;
}
