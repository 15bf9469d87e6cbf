/*
 * Says which job a *newcomer* belongs to, which is a rank that does not know its job's ID (proto/PUBLISH.md, "Jobs").
 *
 * It joins only if nothing speaks against that. A name shows that two ranks are of different jobs. It also explains why
 * a rank starts late, but it outweighs no sign of a restart, because users and launchers repeat names.
 */
#include "publish/rules.h"

struct candidate {
	const struct gw_publish_machine *m;
	const struct gw_rank_version *v;
	const struct gw_rank *rank;
	const struct gw_rank_origin *origin, *leader;

	int has_other_family; /* Its launcher or that of rank 0 has started its own process for the other. */
	int is_before_loss, is_after_loss; /* It started on one side of a bystander's end, and rank 0 on the other. */
	int is_after_failure, is_after_waiter; /* Before it came, a rank had failed, or had gone while it waited. */
	int may_leaver_return;
};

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

	if (rank->phase <= GW_RANK_IDLE || !gw_publish_has_passed(m, rank->heard_ns, GW_FROZEN_MS))
		return 0;
	/* It may be the daemon that has been too busy to listen. */
	if (rank->phase == GW_RANK_PUTTING && v->intakes)
		return 0;
	return !m->has_unread_input(rank);
}

/* --- the evidence --- */

static void survey_bystanders(struct candidate *c, struct gw_publish_lane *lane)
{
	const int have_one_launcher = gw_are_siblings(c->origin, c->leader);
	struct gw_bystander_walk walk = gw_bystanders_of(lane);

	for (struct gw_bystander b; gw_bystanders_next(&walk, &b);) {
		const int is_rival = b.index == c->rank->index || c->v->places[b.index].is_taken;
		const int is_leaders_sibling = gw_are_siblings(&b.origin, c->leader);
		int order;

		if (gw_is_process_or_launcher(b.origin.process, c->origin) ||
		    gw_is_process_or_launcher(b.origin.process, c->leader))
			continue;
		/* The end of a step that was lost still shows whose parents were running then. */
		if (gw_bystander_is_next_step(c->v, &b) && (!b.has_gone || b.is_settled))
			continue;
		if (have_one_launcher && !is_leaders_sibling)
			continue;
		if (!have_one_launcher && !b.has_gone && b.index == c->rank->index)
			c->has_other_family |= is_leaders_sibling;
		if (!have_one_launcher && !b.has_gone && !b.index)
			c->has_other_family |= gw_are_siblings(&b.origin, c->origin);
		if (!b.has_gone && !is_rival)
			continue;
		order = gw_bystander_precedes(c->v, &b, c->origin) - gw_bystander_precedes(c->v, &b, c->leader);
		c->is_before_loss |= order < 0;
		c->is_after_loss |= order > 0;
		/* A rank that runs in turn may start after the rest of its job has gone, and then waits in vain. */
		if (b.has_gone && !b.is_settled && c->rank->phase == GW_RANK_WAITING)
			c->is_before_loss |= c->rank->begun_ns < c->leader->launched_ns;
	}
}

static void survey_places(struct candidate *c)
{
	for (const struct gw_rank_place *place = c->v->places; place < c->v->places + c->v->ranks; place++) {
		if (!place->left_serial || c->rank->serial <= place->left_serial)
			continue;
		if (place->exit == GW_EXIT_UNKNOWN && place->awaits_outcome &&
		    c->m->now_ns <= place->may_return_until_ns)
			c->may_leaver_return = 1;
		else /* A program that waits for the outcome does not run its ranks in turn. */
			c->is_after_waiter |= place->awaits_outcome;
		c->is_after_failure |= place->exit == GW_EXIT_FAILURE;
	}
}

static int has_started_since_leaders_last_word(const struct candidate *c)
{
	return gw_publish_after(gw_origin_start_ns(c->origin), GW_CLOCK_TICK_MS) > c->v->places[0].heard_ns;
}

/* A process's age does not show when its program started, because a shell may wait and then execute that in its place.
 */
static int comes_after_leader(const struct candidate *c)
{
	const uint64_t left_serial = c->v->places[0].left_serial;

	return left_serial && (c->rank->serial > left_serial || has_started_since_leaders_last_word(c));
}

/* Whether rank 0 had gone before this rank came, without saying that it exits with success. */
static int follows_death(const struct candidate *c)
{
	return comes_after_leader(c) && c->v->places[0].exit != GW_EXIT_SUCCESS;
}

/* Only where each step has new processes can a rank be at another step than its rank 0, and yet agree with its job. */
static int is_at_other_step(const struct candidate *c)
{
	const uint64_t number = c->rank->begin.version;

	if (c->rank->phase != GW_RANK_WAITING || number == GW_NO_VERSION || c->v->begin.version == GW_NO_VERSION)
		return 0;
	return number != c->v->number && (c->origin->is_forked || c->v->places[0].left_serial);
}

/* A job's ranks meet before they train, so none has a step to publish before another has started. */
static int started_after(const struct gw_rank_origin *late, const struct gw_rank_origin *early, uint64_t begun_ns)
{
	/* Ray starts actors one by one. */
	if (late->launcher == late->process && !late->is_name_reused)
		return 0;
	if (late->is_forked || late->is_name_reused)
		return late->launched_ns > gw_publish_after(begun_ns, GW_TOGETHER_MS);
	/* Both give the age of their launcher, so the delays of their messages cancel out. */
	if (gw_are_siblings(late, early))
		return late->born_ns + early->launched_ns > begun_ns + late->launched_ns;
	return late->born_ns > gw_publish_after(begun_ns, GW_TOGETHER_MS);
}

static int have_same_name(const struct candidate *c)
{
	if (c->origin->name)
		return c->origin->name == c->leader->name;
	return c->origin->loose_name && c->origin->loose_name == c->leader->loose_name;
}

/* --- the rules --- */

static int is_of_other_launch(const struct candidate *c)
{
	return c->rank->count != c->v->ranks || gw_origins_differ(c->origin, c->leader) || c->has_other_family;
}

static int shares_leaders_process(const struct candidate *c)
{
	return c->origin->process == c->leader->process;
}

static int follows_restart(const struct candidate *c)
{
	const struct gw_rank *leader = c->v->places[0].rank;

	if (c->is_after_loss || c->is_after_waiter)
		return 1;
	if (c->is_after_failure && !gw_are_siblings(c->origin, c->leader))
		return 1;
	if (is_at_other_step(c) && c->rank->begin.version > c->v->number)
		return 1;
	if (leader)
		return has_started_since_leaders_last_word(c) && gw_rank_is_frozen(c->m, leader);
	/* A child of fork has its parent's weights, and that parent has started since rank 0 left. */
	if (c->origin->is_forked && c->v->places[0].left_serial && c->origin->launched_ns > c->v->places[0].heard_ns)
		return 1;
	return follows_death(c) && gw_publish_after(c->origin->launched_ns, GW_CLOCK_TICK_MS) > c->leader->connected_ns;
}

static int is_left_over(const struct candidate *c)
{
	/* A child of fork has its parent's weights, and that of rank 0 had not even started when this rank had a step.
	 */
	if (c->leader->is_forked && c->rank->phase == GW_RANK_WAITING && c->rank->begun_ns < c->leader->launched_ns)
		return 1;
	return c->is_before_loss || is_at_other_step(c);
}

/* The next ping settles it, within a second. */
static int lacks_sign_of_life(const struct candidate *c)
{
	const struct gw_rank_place *leader = c->v->places;

	if (c->may_leaver_return || (!leader->left_serial && has_started_since_leaders_last_word(c)))
		return 1;
	if (c->rank->phase != GW_RANK_WAITING)
		return 0;
	return c->rank->heard_ns < gw_origin_start_ns(c->leader) || gw_rank_is_frozen(c->m, c->rank);
}

/* The ranks may run in turn, or the job may have been started again. */
static int follows_departure(const struct candidate *c)
{
	if (c->is_after_failure)
		return 1;
	/* A loop inside one task of srun, or one worker of torchrun, starts a new program under the same name. */
	if (have_same_name(c))
		return follows_death(c) && has_started_since_leaders_last_word(c) && !c->origin->is_name_given &&
		       !c->origin->is_forked;
	return comes_after_leader(c);
}

static int have_started_apart(const struct candidate *c)
{
	if (have_same_name(c) && !(c->origin->is_name_reused && c->leader->is_name_reused))
		return 0;
	if (c->rank->phase == GW_RANK_WAITING && started_after(c->leader, c->origin, c->rank->begun_ns))
		return 1;
	return started_after(c->origin, c->leader, c->v->opened_ns);
}

/* The first that applies decides, and a rank to which none applies joins. */
static const struct {
	int (*applies)(const struct candidate *c);
	struct gw_membership_verdict verdict;
} rules[] = {
	{is_of_other_launch, {GW_OTHER_JOB, NULL}},
	{shares_leaders_process, {GW_SAME_JOB, NULL}},
	{follows_restart, {GW_LATER_JOB, NULL}},
	{is_left_over, {GW_EARLIER_JOB, NULL}},
	{lacks_sign_of_life, {GW_UNHEARD, NULL}},
	{follows_departure, {GW_IN_DOUBT, "came only after another rank had left or failed"}},
	{have_started_apart, {GW_IN_DOUBT, "and rank 0 were not started together"}},
};

struct gw_membership_verdict gw_newcomer_judge(struct gw_publish_machine *m, const struct gw_rank *rank)
{
	struct gw_publish_lane *lane = &m->lanes[rank->precision];
	struct candidate c = {.m = m,
			      .v = &lane->version,
			      .rank = rank,
			      .origin = &rank->origin,
			      .leader = &lane->version.places[0].origin};

	assert(!rank->job && (rank->count != c.v->ranks || !c.v->places[rank->index].is_taken));
	if (!is_of_other_launch(&c)) {
		survey_bystanders(&c, lane);
		survey_places(&c);
	}
	for (size_t i = 0; i < sizeof rules / sizeof *rules; i++)
		if (rules[i].applies(&c))
			return rules[i].verdict;
	return (struct gw_membership_verdict){GW_SAME_JOB, NULL};
}
