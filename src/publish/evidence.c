/* Gathers what is known about a first version, and judges the newcomers for places that are taken. */
#include "publish/evidence.h"

int gw_rank_is_newcomer(const struct gw_rank *rank)
{
	if (rank->count == 1 || rank->is_reconnecting)
		return 0;
	if (rank->phase == GW_RANK_WAITING) /* A rank 0 always knows its job. */
		return rank->begin.turn == 1 && (!rank->job || !rank->index);
	return rank->phase <= GW_RANK_IDLE && !rank->begin.turn && !rank->job;
}

int gw_rank_is_frozen(const struct gw_publish_machine *m, const struct gw_rank *rank)
{
	const struct gw_rank_version *v = &m->lanes[rank->precision].version;

	if (!pings(rank) || !gw_publish_has_passed(m, rank->heard_ns, GW_FROZEN_MS))
		return 0;
	/* It may be the daemon that has been too busy to listen. */
	if (rank->phase == GW_RANK_PUTTING && v->intakes)
		return 0;
	return !m->has_unread_input(rank);
}

int gw_newcomer_is_of_other_launch(const struct gw_rank_version *v, const struct gw_rank *rank)
{
	const struct gw_rank_place *place = &v->places[rank->index];

	if (has_other_size_or_name(v, rank) || is_from_later_launch(v, rank))
		return 1;
	if (is_from_earlier_launch_than(&rank->origin, &place->origin))
		return 1;
	if (have_same_name(&rank->origin, &v->places[0].origin) || !place->is_taken)
		return 0;
	return has_young_launcher(v, rank) && !are_siblings(&rank->origin, &place->origin);
}

static int has_frozen_leader(const struct gw_first_version *f)
{
	return leader_of(f)->rank && gw_rank_is_frozen(f->m, leader_of(f)->rank);
}

int gw_first_version_has_stopped_leader(const struct gw_first_version *f)
{
	return has_died(f->v, 0) || has_frozen_leader(f);
}

int gw_first_version_is_disturbed(const struct gw_first_version *f)
{
	return f->departure || has_frozen_leader(f);
}

static void survey_places(struct gw_first_version *f)
{
	for (const struct gw_rank_place *place = f->v->places; place < f->v->places + f->v->ranks; place++) {
		if (!place->left_serial)
			continue;
		if (!f->departure || place->left_serial < f->departure)
			f->departure = place->left_serial;
		f->has_failed_rank |= place->exit == GW_EXIT_FAILURE;
		if (place->awaits_outcome && f->m->now_ns <= place->may_return_until_ns)
			f->may_waiter_return = 1;
		else if (place->awaits_outcome)
			f->has_lost_waiter = 1;
	}
}

static const struct gw_lost_rank *find_lost_rank(const struct gw_first_version *f)
{
	const struct gw_rank_origin *leader = &leader_of(f)->origin;
	const struct gw_lost_rank *all = f->lane->history.lost_ranks, *earliest = NULL;

	for (const struct gw_lost_rank *lost = all; leader->process && lost < all + GW_LOST_RANKS_KEPT; lost++) {
		if (lost->count != f->v->ranks || gw_names_differ(lost->origin.name, leader->name))
			continue;
		if (lost->was_refused || lost->at_ns < leader->born_ns)
			continue;
		if (!earliest || lost->serial < earliest->serial)
			earliest = lost;
	}
	return earliest;
}

static const struct gw_rank *find_successor(const struct gw_first_version *f)
{
	for (const struct gw_rank *rank = f->lane->ranks; rank; rank = rank->next) {
		const struct gw_rank_place *place = &f->v->places[rank->index];

		if (!gw_rank_is_newcomer(rank) || !place->is_taken)
			continue;
		/* It says nothing about the newcomers that could join this version. */
		if (has_other_size_or_name(f->v, rank) || is_from_earlier_launch_than(&rank->origin, &place->origin))
			continue;
		/* An older connection that does nothing is a publisher that nobody has closed. */
		if (rank->serial > place->serial || (has_begun(rank) && place->left_serial))
			return rank;
	}
	return NULL;
}

int gw_first_version_survey(const struct gw_publish_machine *m, unsigned precision, struct gw_first_version *out)
{
	const struct gw_rank_version *v = &m->lanes[precision].version;

	/* The ranks of a further precision have come through the first. */
	if (precision || !gw_version_is_open(v) || v->begin.turn != 1 || v->taken == v->ranks)
		return 0;
	assert(v->job && v->places[0].is_taken);
	*out = (struct gw_first_version){.m = m, .lane = &m->lanes[precision], .v = v};
	survey_places(out);
	out->lost = find_lost_rank(out);
	out->successor = find_successor(out);
	for (const struct gw_ticket *ticket = m->tickets; ticket; ticket = ticket->next)
		out->is_awaited |= ticket->source == GW_TICKET_CHECKPOINT;
	return 1;
}

int gw_successor_may_be_next_step(const struct gw_first_version *f, const struct gw_rank *rank)
{
	const struct gw_rank_place *place = &f->v->places[rank->index];

	assert(place->is_taken);
	if (has_other_size_or_name(f->v, rank) || f->has_lost_waiter || repeats_number(f, rank) || has_frozen_leader(f))
		return 0;
	if (is_named_as_leader(f, rank))
		return 1;
	if (shows_crash(f, rank) || rewinds_after_death(f, rank) || !are_siblings(&rank->origin, &place->origin))
		return 0;
	/* A child of fork has its parent's weights, and often ends with os._exit. A supervisor starts a new program. */
	if (rank->origin.is_forked && place->origin.is_forked)
		return 1;
	return place->left_serial && !has_died(f->v, 0);
}

int gw_successor_shows_restart(const struct gw_first_version *f, const struct gw_rank *rank)
{
	if (has_other_size_or_name(f->v, rank) || is_from_later_launch(f->v, rank))
		return 1;
	if (f->has_lost_waiter || repeats_number(f, rank))
		return 1;
	return !is_named_as_leader(f, rank) && rewinds_after_death(f, rank);
}
