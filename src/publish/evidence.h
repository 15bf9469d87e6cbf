/* The single pieces of evidence about where a rank comes from. evidence.c, newcomers.c and doubts.c combine them. */
#ifndef GW_PUBLISH_EVIDENCE_H
#define GW_PUBLISH_EVIDENCE_H

#include "publish/rules.h"

/* Libraries before 0.5.0 ping only while they wait for an answer. */
static inline int pings(const struct gw_rank *rank)
{
	if (rank->phase <= GW_RANK_IDLE)
		return 0;
	return rank->origin.process || rank->phase == GW_RANK_WAITING ||
	       (rank->phase == GW_RANK_ENDED && rank->begin.token);
}

static inline int have_same_name(const struct gw_rank_origin *a, const struct gw_rank_origin *b)
{
	return (a->name && a->name == b->name) || (a->loose_name && a->loose_name == b->loose_name);
}

static inline int have_same_reused_name(const struct gw_rank_origin *a, const struct gw_rank_origin *b)
{
	return have_same_name(a, b) && a->is_name_reused && b->is_name_reused;
}

/* Whether their name differs at each start of their job. */
static inline int have_same_unique_name(const struct gw_rank_origin *a, const struct gw_rank_origin *b)
{
	return have_same_name(a, b) && !have_same_reused_name(a, b);
}

static inline int are_siblings(const struct gw_rank_origin *a, const struct gw_rank_origin *b)
{
	return a->launcher && a->launcher == b->launcher;
}

static inline int has_young_launcher(const struct gw_rank_version *v, const struct gw_rank *rank)
{
	return rank->origin.launched_ns > v->opened_ns;
}

/* A launch has one worker for each rank, so this compares two processes for one rank. */
static inline int is_from_earlier_launch_than(const struct gw_rank_origin *origin, const struct gw_rank_origin *other)
{
	if (!have_same_reused_name(origin, other) || !origin->launcher || !other->launcher)
		return 0;
	return !are_siblings(origin, other) && origin->launched_ns < other->launched_ns;
}

static inline int is_from_later_launch(const struct gw_rank_version *v, const struct gw_rank *rank)
{
	const struct gw_rank_place *place = &v->places[rank->index];

	if (!have_same_reused_name(&rank->origin, &v->places[0].origin))
		return 0;
	if (place->is_taken && rank->origin.launcher && place->origin.launcher)
		return is_from_earlier_launch_than(&place->origin, &rank->origin);
	return has_young_launcher(v, rank);
}

static inline int has_other_size_or_name(const struct gw_rank_version *v, const struct gw_rank *rank)
{
	const struct gw_rank_origin *origin = &rank->origin, *leader = &v->places[0].origin;

	/* A launcher gives the same variable to each start, but its own name for the start differs. */
	if (origin->is_name_given && leader->is_name_given && gw_names_differ(origin->loose_name, leader->loose_name))
		return 1;
	return rank->count != v->ranks || gw_names_differ(origin->name, leader->name);
}

static inline const struct gw_rank_place *leader_of(const struct gw_first_version *f)
{
	return &f->v->places[0];
}

static inline int is_numbered(const struct gw_first_version *f)
{
	return f->v->begin.version != GW_NO_VERSION;
}

/* Only a rank 0 says that it exits with success, and only if its library has tokens. */
static inline int has_died(const struct gw_rank_version *v, uint32_t index)
{
	const struct gw_rank_place *place = &v->places[index];

	if (!place->left_serial || place->exit == GW_EXIT_SUCCESS)
		return 0;
	return place->exit == GW_EXIT_FAILURE || (!index && place->token);
}

/* A healthy job has no process that fails, or that goes without having begun. */
static inline int shows_crash(const struct gw_first_version *f, const struct gw_rank *rank)
{
	return f->has_failed_rank || (f->lost && rank->serial > f->lost->serial);
}

static inline int has_begun(const struct gw_rank *rank)
{
	return rank && rank->phase == GW_RANK_WAITING;
}

static inline int repeats_number(const struct gw_first_version *f, const struct gw_rank *rank)
{
	return has_begun(rank) && rank->begin.version != GW_NO_VERSION && rank->begin.version <= f->v->number;
}

/* A job with new processes for each step may rewind at each step too, but its processes do not die. */
static inline int rewinds_after_death(const struct gw_first_version *f, const struct gw_rank *rank)
{
	return has_died(f->v, 0) && rank->rewinds && rank->first_version < f->v->number;
}

static inline int is_named_as_leader(const struct gw_first_version *f, const struct gw_rank *rank)
{
	const struct gw_rank_origin *leader = &leader_of(f)->origin;

	if (have_same_reused_name(&rank->origin, leader))
		return !is_from_later_launch(f->v, rank);
	/* After a crash, the name is more likely to be one that the user gives to every start. */
	return have_same_name(&rank->origin, leader) && !shows_crash(f, rank);
}

#endif
