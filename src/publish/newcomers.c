/*
 * Says which job a rank belongs to that has been in no version (proto/PUBLISH.md, "Jobs"). In later versions the ranks
 * know.
 *
 * A name settles it. Without one, these look much alike when a rank 0 has delivered its share and left:
 * - Its job runs its ranks in turn, and the newcomer is the next.
 * - Its job has new processes for each step, and the newcomer is late.
 * - Its job has been restarted, and the newcomer has other weights.
 * The table `rules` weighs the evidence. Where that is exactly the same, it gives the answer of release 0.4.0, as a
 * guess.
 */
#include "base/num.h"
#include "publish/rules.h"

enum {
	AT_ONCE = 0,
	BRIEFLY = 3000, /* Ranks that were started together connect within about this time of each other. */
	PATIENTLY = GW_TAKEOVER_MS,
	LONGEST_START_MS = 600000,
};

int gw_rank_is_newcomer(const struct gw_rank *rank)
{
	if (rank->count == 1 || rank->is_reconnecting)
		return 0;
	if (rank->phase == GW_RANK_WAITING) /* A rank 0 always knows its job. */
		return rank->begin.turn == 1 && (!rank->job || !rank->index);
	return rank->phase <= GW_RANK_IDLE && !rank->begin.turn && !rank->job;
}

/* Libraries before 0.5.0 ping only while they wait for an answer. */
static int pings(const struct gw_rank *rank)
{
	if (rank->phase <= GW_RANK_IDLE)
		return 0;
	return rank->origin.process || rank->phase == GW_RANK_WAITING ||
	       (rank->phase == GW_RANK_ENDED && rank->begin.token);
}

int gw_rank_is_frozen(const struct gw_publish_machine *m, const struct gw_rank *rank)
{
	const struct gw_rank_version *v = &m->lanes[rank->precision].version;

	/* The daemon does not read the messages of a rank that is putting while it works. */
	if (rank->phase == GW_RANK_PUTTING && (v->work.kind || v->intakes))
		return 0;
	return pings(rank) && gw_publish_has_passed(m, rank->heard_ns, GW_FROZEN_MS);
}

/* --- names and launchers --- */

static int have_same_name(const struct gw_rank_origin *a, const struct gw_rank_origin *b)
{
	return (a->name && a->name == b->name) || (a->loose_name && a->loose_name == b->loose_name);
}

static int have_same_reused_name(const struct gw_rank_origin *a, const struct gw_rank_origin *b)
{
	return have_same_name(a, b) && a->is_name_reused && b->is_name_reused;
}

/* Whether their name differs at each start of their job. */
static int have_same_unique_name(const struct gw_rank_origin *a, const struct gw_rank_origin *b)
{
	return have_same_name(a, b) && !have_same_reused_name(a, b);
}

static int are_siblings(const struct gw_rank_origin *a, const struct gw_rank_origin *b)
{
	return a->launcher && a->launcher == b->launcher;
}

static int has_young_launcher(const struct gw_rank_version *v, const struct gw_rank *rank)
{
	return rank->origin.launched_ns > v->opened_ns;
}

/* A launch has one worker for each rank, so this compares two processes for one rank. */
static int is_from_earlier_launch_than(const struct gw_rank_origin *origin, const struct gw_rank_origin *other)
{
	if (!have_same_reused_name(origin, other) || !origin->launcher || !other->launcher)
		return 0;
	return !are_siblings(origin, other) && origin->launched_ns < other->launched_ns;
}

static int is_from_later_launch(const struct gw_rank_version *v, const struct gw_rank *rank)
{
	const struct gw_rank_place *place = &v->places[rank->index];

	if (!have_same_reused_name(&rank->origin, &v->places[0].origin))
		return 0;
	if (place->is_taken && rank->origin.launcher && place->origin.launcher)
		return is_from_earlier_launch_than(&place->origin, &rank->origin);
	return has_young_launcher(v, rank);
}

static int has_other_size_or_name(const struct gw_rank_version *v, const struct gw_rank *rank)
{
	return rank->count != v->ranks || gw_names_differ(rank->origin.name, v->places[0].origin.name);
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

/* --- what is known of the version --- */

static const struct gw_rank_place *leader_of(const struct gw_first_version *f)
{
	return &f->v->places[0];
}

static int is_numbered(const struct gw_first_version *f)
{
	return f->v->begin.version != GW_NO_VERSION;
}

/* Only a rank 0 says that it exits with success, and only if its library has tokens. */
static int has_died(const struct gw_rank_version *v, uint32_t index)
{
	const struct gw_rank_place *place = &v->places[index];

	if (!place->left_serial || place->exit == GW_EXIT_SUCCESS)
		return 0;
	return place->exit == GW_EXIT_FAILURE || (!index && place->token);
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

/* A healthy job has no process that fails, or that goes without having begun. */
static int shows_crash(const struct gw_first_version *f, const struct gw_rank *rank)
{
	return f->has_failed_rank || (f->lost && rank->serial > f->lost->serial);
}

static int has_begun(const struct gw_rank *rank)
{
	return rank && rank->phase == GW_RANK_WAITING;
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

/* --- newcomers for places that are taken --- */

static int repeats_number(const struct gw_first_version *f, const struct gw_rank *rank)
{
	return has_begun(rank) && rank->begin.version != GW_NO_VERSION && rank->begin.version <= f->v->number;
}

/* A job with new processes for each step may rewind at each step too, but its processes do not die. */
static int rewinds_after_death(const struct gw_first_version *f, const struct gw_rank *rank)
{
	return has_died(f->v, 0) && rank->rewinds && rank->first_version < f->v->number;
}

static int is_named_as_leader(const struct gw_first_version *f, const struct gw_rank *rank)
{
	const struct gw_rank_origin *leader = &leader_of(f)->origin;

	if (have_same_reused_name(&rank->origin, leader))
		return !is_from_later_launch(f->v, rank);
	/* After a crash, the name is more likely to be one that the user gives to every start. */
	return have_same_name(&rank->origin, leader) && !shows_crash(f, rank);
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

/* --- newcomers for empty places: the conditions of the rules, in their order --- */

struct candidate {
	const struct gw_first_version *f;
	const struct gw_rank *rank, *successor;
	const struct gw_rank_origin *origin, *leader;
};

static int is_of_other_size_or_name(const struct candidate *c)
{
	return has_other_size_or_name(c->f->v, c->rank);
}

static int ran_between(const struct gw_rank_origin *other, const struct gw_rank_origin *first,
		       const struct gw_rank_origin *second)
{
	return have_same_name(other, first) && first->launched_ns < other->connected_ns &&
	       other->connected_ns < second->launched_ns;
}

/* torchrun replaces all workers at once, so two are of different launches if a rank that has gone ran between their
 * starts. */
static int has_launch_between(const struct candidate *c, const struct gw_rank_origin *first,
			      const struct gw_rank_origin *second)
{
	const struct gw_lost_rank *lost_ranks = c->f->lane->history.lost_ranks;

	if (!have_same_reused_name(first, second))
		return 0;
	for (const struct gw_lost_leader *lost = NULL; (lost = gw_jobs_next_lost_leader(c->f->lane, lost));)
		if (ran_between(&lost->origin, first, second))
			return 1;
	for (size_t i = 0; i < GW_LOST_RANKS_KEPT; i++)
		if (ran_between(&lost_ranks[i].origin, first, second))
			return 1;
	return 0;
}

static int is_of_earlier_launch(const struct candidate *c)
{
	return has_launch_between(c, c->origin, c->leader);
}

static int is_leader_of_earlier_launch(const struct candidate *c)
{
	return has_launch_between(c, c->leader, c->origin);
}

/* torchrun starts all workers within a moment, which is less than a rank 0 usually takes to connect. */
static int is_of_later_launch(const struct candidate *c)
{
	return have_same_reused_name(c->origin, c->leader) && c->origin->launched_ns > c->leader->connected_ns;
}

static int is_of_later_launch_after_trouble(const struct candidate *c)
{
	return is_of_later_launch(c) && (gw_first_version_is_disturbed(c->f) || c->successor);
}

/* Whether a newer connection claims the same place, and may be of the same job as rank 0. */
static int has_rival(const struct candidate *c)
{
	if (have_same_unique_name(c->origin, c->leader))
		return 0;
	for (const struct gw_rank *other = c->rank->next; other; other = other->next)
		if (other->index == c->rank->index && gw_rank_is_newcomer(other) &&
		    !has_other_size_or_name(c->f->v, other))
			return 1;
	return 0;
}

/* Its publisher is older than its connection if the daemon has been restarted. */
static int predates_leader(const struct candidate *c)
{
	const uint64_t age_ns = has_begun(c->rank) ? c->rank->begin.age_ms * 1000000 : 0;

	return c->origin->connected_ns < c->leader->launched_ns ||
	       (age_ns && c->rank->begun_ns < c->leader->launched_ns + age_ns);
}

static int has_outlived_a_leader(const struct candidate *c)
{
	if (have_same_reused_name(c->origin, c->leader))
		return predates_leader(c);
	if (have_same_name(c->origin, c->leader) || !c->rank->is_orphan)
		return 0;
	for (const struct gw_lost_leader *lost = NULL; (lost = gw_jobs_next_lost_leader(c->f->lane, lost));)
		if (!lost->job && lost->at_ns >= c->origin->connected_ns)
			return 1;
	return 0;
}

static int is_left_over(const struct candidate *c)
{
	if (!has_outlived_a_leader(c) && !predates_leader(c) && !gw_rank_is_frozen(c->f->m, c->rank))
		return 0;
	return has_rival(c);
}

/* It joins if it wakes up before a newer process claims its place. */
static int is_frozen_and_doubtful(const struct candidate *c)
{
	return gw_rank_is_frozen(c->f->m, c->rank) && (has_outlived_a_leader(c) || predates_leader(c));
}

static int is_launched_with_successor(const struct candidate *c)
{
	if (!c->successor || !are_siblings(c->origin, &c->successor->origin) || are_siblings(c->origin, c->leader))
		return 0;
	if (are_siblings(c->origin, &c->f->v->places[c->successor->index].origin))
		return 0;
	/* An older launcher may be running the late rank and the next step side by side. */
	return has_young_launcher(c->f->v, c->rank) || leader_of(c->f)->exit != GW_EXIT_SUCCESS;
}

/* A rank 0 that answers after the newcomer's process has started was not frozen when the job might have been restarted.
 */
static int is_leader_unheard(const struct candidate *c)
{
	const struct gw_rank *leader = leader_of(c->f)->rank;

	return leader && pings(leader) &&
	       leader->heard_ns < (c->origin->process ? c->origin->born_ns : c->origin->connected_ns);
}

static int came_before_any_trouble(const struct candidate *c)
{
	const struct gw_first_version *f = c->f;

	if (f->lost && c->rank->serial > f->lost->serial)
		return 0;
	if (has_young_launcher(f->v, c->rank) || is_leader_unheard(c))
		return 0;
	if (f->departure)
		return c->rank->serial <= f->departure && !(c->successor && c->successor->serial <= f->departure);
	if (c->successor)
		return c->rank->serial < c->successor->serial && c->rank->origin.connected_ns <= f->v->opened_ns;
	return 1;
}

static int may_waiter_return(const struct candidate *c)
{
	return c->f->may_waiter_return && !c->successor;
}

/* A program that waits for the outcome does not run its ranks in turn, so its job has ended with it. */
static int has_lost_waiter(const struct candidate *c)
{
	return c->f->has_lost_waiter || c->f->may_waiter_return;
}

static int has_other_number(const struct candidate *c)
{
	if (!has_begun(c->rank) || c->rank->begin.version == GW_NO_VERSION)
		return 0;
	return c->rank->begin.version != c->f->v->number && gw_first_version_is_disturbed(c->f);
}

static int is_number_repeated(const struct candidate *c)
{
	return c->successor && repeats_number(c->f, c->successor);
}

static int is_named_alike(const struct candidate *c)
{
	return is_named_as_leader(c->f, c->rank);
}

static int is_launched_with_leader(const struct candidate *c)
{
	return c->successor && !c->successor->index && are_siblings(c->origin, c->leader) &&
	       c->successor->origin.launcher && !are_siblings(&c->successor->origin, c->leader);
}

static int is_rewound_after_death(const struct candidate *c)
{
	return c->successor && rewinds_after_death(c->f, c->successor);
}

static int has_successor_at_later_number(const struct candidate *c)
{
	return is_numbered(c->f) && has_begun(c->successor) && c->successor->begin.version != GW_NO_VERSION;
}

static int lacks_successors_number(const struct candidate *c)
{
	return is_numbered(c->f) && c->successor && !has_begun(c->successor);
}

static int lacks_number_after_death(const struct candidate *c)
{
	return lacks_successors_number(c) && (gw_first_version_has_stopped_leader(c->f) || shows_crash(c->f, c->rank));
}

/* The successor cannot begin before its checkpoint is published, which waits for this version. */
static int blocks_successors_number(const struct candidate *c)
{
	return lacks_successors_number(c) && c->f->is_awaited;
}

static int has_successor_after_crash(const struct candidate *c)
{
	return c->successor && shows_crash(c->f, c->rank);
}

/* Each rank of such a job has a parent of its own, which holds its weights. One parent of all is rather a supervisor.
 */
static int is_late_for_its_step(const struct candidate *c)
{
	if (!c->successor || !gw_successor_may_be_next_step(c->f, c->successor) || has_young_launcher(c->f->v, c->rank))
		return 0;
	return !has_died(c->f->v, 0) || !are_siblings(c->origin, c->leader);
}

static int has_successor_after_death(const struct candidate *c)
{
	return c->successor && gw_first_version_has_stopped_leader(c->f);
}

static int has_successor_beside_live_rank(const struct candidate *c)
{
	return c->successor && !c->f->v->places[c->successor->index].left_serial;
}

static int has_second_leader(const struct candidate *c)
{
	return has_successor_beside_live_rank(c) && has_begun(c->successor) && !c->successor->index;
}

static int has_successor_begun(const struct candidate *c)
{
	return has_begun(c->successor) && !gw_successor_may_be_next_step(c->f, c->successor);
}

static int has_successor(const struct candidate *c)
{
	return c->successor != NULL;
}

static int follows_crash(const struct candidate *c)
{
	return shows_crash(c->f, c->rank);
}

static int is_launched_late(const struct candidate *c)
{
	return has_young_launcher(c->f->v, c->rank);
}

static int is_launched_after_death(const struct candidate *c)
{
	return has_died(c->f->v, 0) && is_launched_late(c);
}

static int is_new_program_of_same_parent(const struct candidate *c)
{
	return has_died(c->f->v, 0) && are_siblings(c->origin, c->leader) && !c->origin->is_forked;
}

static int always(const struct candidate *c)
{
	(void)c;
	return 1;
}

/* --- the rules --- */

#define LEFT "a rank had left before another one connected"
#define REPLACED "a rank's process was replaced before another rank had begun"
#define LAUNCHED_LATE "a rank was launched after rank 0 had begun"

/* The first that applies decides. A guess waits that long for better evidence, so a restarted rank 0 can show itself.
 */
static const struct rule {
	int (*applies)(const struct candidate *c);
	enum gw_membership membership;
	unsigned wait_ms;
	const char *reason;
} rules[] = {
	/* The job's name, and the launcher's age */
	{is_of_other_size_or_name, GW_LATER_JOB, AT_ONCE, NULL},
	{is_of_earlier_launch, GW_EARLIER_JOB, AT_ONCE, NULL},
	{is_leader_of_earlier_launch, GW_LATER_JOB, AT_ONCE, NULL},
	{is_of_later_launch_after_trouble, GW_LATER_JOB, AT_ONCE, NULL},
	{is_of_later_launch, GW_SAME_JOB_BY_GUESS, BRIEFLY, "a rank was launched after rank 0 had connected"},
	{is_launched_with_successor, GW_LATER_JOB, AT_ONCE, NULL},
	/* Ranks that may be left over from an earlier job */
	{is_left_over, GW_EARLIER_JOB, AT_ONCE, NULL},
	{is_frozen_and_doubtful, GW_UNDECIDED, AT_ONCE, NULL},
	{has_outlived_a_leader, GW_SAME_JOB_BY_GUESS, BRIEFLY, "a rank has outlived an earlier rank 0"},
	/* The ordinary start of a job */
	{came_before_any_trouble, GW_SAME_JOB, AT_ONCE, NULL},
	/* Evidence that holds whatever the name */
	{may_waiter_return, GW_UNDECIDED, AT_ONCE, NULL},
	{has_lost_waiter, GW_LATER_JOB, AT_ONCE, NULL},
	{has_other_number, GW_LATER_JOB, AT_ONCE, NULL},
	{is_number_repeated, GW_LATER_JOB, AT_ONCE, NULL},
	{is_named_alike, GW_SAME_JOB, AT_ONCE, NULL},
	{is_launched_with_leader, GW_SAME_JOB, AT_ONCE, NULL},
	{is_rewound_after_death, GW_LATER_JOB, AT_ONCE, NULL},
	/* A successor in a job with version numbers */
	{has_successor_at_later_number, GW_SAME_JOB, AT_ONCE, NULL},
	{lacks_number_after_death, GW_UNDECIDED, AT_ONCE, NULL},
	{blocks_successors_number, GW_SAME_JOB_BY_GUESS, AT_ONCE, REPLACED},
	{lacks_successors_number, GW_SAME_JOB_BY_GUESS, PATIENTLY, REPLACED},
	/* A successor in a job without them */
	{has_successor_after_crash, GW_LATER_JOB, AT_ONCE, NULL},
	{is_late_for_its_step, GW_SAME_JOB_BY_GUESS, AT_ONCE, REPLACED},
	{has_successor_after_death, GW_LATER_JOB, AT_ONCE, NULL},
	{is_leader_unheard, GW_SAME_JOB_BY_GUESS, PATIENTLY, "rank 0 had stopped answering before a rank started"},
	{has_second_leader, GW_LATER_JOB, AT_ONCE, NULL},
	{has_successor_beside_live_rank, GW_SAME_JOB_BY_GUESS, BRIEFLY, "two processes claimed to be one rank"},
	{has_successor_begun, GW_UNDECIDED, AT_ONCE, NULL}, /* succession.c refuses them all. */
	{has_successor, GW_SAME_JOB_BY_GUESS, AT_ONCE, REPLACED},
	/* No successor yet */
	{follows_crash, GW_SAME_JOB_BY_GUESS, PATIENTLY, "a rank had crashed before another one connected"},
	{is_launched_after_death, GW_SAME_JOB_BY_GUESS, PATIENTLY, LAUNCHED_LATE},
	{is_launched_late, GW_SAME_JOB_BY_GUESS, BRIEFLY, LAUNCHED_LATE},
	{is_new_program_of_same_parent, GW_SAME_JOB_BY_GUESS, BRIEFLY, LEFT},
	{always, GW_SAME_JOB_BY_GUESS, AT_ONCE, LEFT},
};

/* No wait may use up the timeout of the rank or of the version. */
static int has_waited(const struct candidate *c, unsigned wait_ms)
{
	const struct gw_rank_version *v = c->f->v;
	const uint64_t limit_ms = gw_min_u64(c->rank->begin.timeout_ms, v->begin.timeout_ms) / 2;

	if (!has_begun(c->rank))
		return 0;
	if (v->has_held && !c->successor)
		return 1;
	return gw_publish_has_passed(c->f->m, gw_max_u64(c->rank->begun_ns, v->opened_ns),
				     gw_min_u64(wait_ms, limit_ms));
}

struct gw_membership_verdict gw_newcomer_judge(const struct gw_first_version *f, const struct gw_rank *rank)
{
	const struct candidate c = {f, rank, f->successor, &rank->origin, &leader_of(f)->origin};
	const struct rule *rule = rules;
	struct gw_membership_verdict verdict;

	assert(gw_rank_is_newcomer(rank));
	assert(rank->count != f->v->ranks || !f->v->places[rank->index].is_taken);
	while (!rule->applies(&c))
		rule++;
	verdict = (struct gw_membership_verdict){rule->membership, rule->reason,
						 .awaits_successor = rule->applies == lacks_number_after_death,
						 .was_present = came_before_any_trouble(&c)};
	if (rule->wait_ms && !has_waited(&c, rule->wait_ms))
		verdict.membership = GW_UNDECIDED;
	verdict.has_waited = rule->wait_ms && verdict.membership != GW_UNDECIDED;
	return verdict;
}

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
	/* It was of the same launch as both. */
	if (have_same_reused_name(origin, leader) &&
	    gw_max_u64(origin->launched_ns, leader->launched_ns) < gone->connected_ns)
		return 0;
	/* Another launcher has started both this rank and rank 0. */
	return !are_siblings(origin, leader) || !gone->launcher || are_siblings(origin, gone);
}

static int are_launched_together(const struct gw_rank_origin *a, const struct gw_rank_origin *b)
{
	return gw_max_u64(a->launched_ns, b->launched_ns) <=
	       gw_publish_after(gw_min_u64(a->launched_ns, b->launched_ns), BRIEFLY);
}

const char *gw_newcomer_job_doubt(const struct gw_publish_lane *lane, const struct gw_rank *rank)
{
	const struct gw_job_history *history = &lane->history;
	const struct gw_rank_origin *leader = &lane->version.places[0].origin;
	int is_doubtful = 0;

	if (have_same_unique_name(&rank->origin, leader))
		return NULL;
	if (have_same_reused_name(&rank->origin, leader) && !are_launched_together(&rank->origin, leader))
		return "torchrun has started two ranks seconds apart";
	for (const struct gw_lost_leader *lost = NULL; (lost = gw_jobs_next_lost_leader(lane, lost));)
		if (lost->is_early)
			is_doubtful |= has_overlapped(rank, leader, lost->at_ns, &lost->origin);
	for (const struct gw_lost_rank *lost = history->lost_ranks; lost < history->lost_ranks + GW_LOST_RANKS_KEPT;
	     lost++)
		if (lost->count == rank->count)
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

const char *gw_newcomer_step_doubt(const struct gw_publish_lane *lane, const struct gw_rank *rank)
{
	const struct gw_job_history *history = &lane->history;
	const struct gw_rank_origin *origin = &rank->origin;
	int is_doubtful = may_be_shifted_since(lane, origin, history->shifted_ns, history->shifted_name);

	for (const struct gw_lost_rank *lost = history->lost_ranks; lost < history->lost_ranks + GW_LOST_RANKS_KEPT;
	     lost++)
		if (lost->count == rank->count && lost->index == rank->index)
			is_doubtful |= may_be_shifted_since(lane, origin, lost->at_ns, lost->origin.name);
	if (!is_doubtful || rank->begin.version != GW_NO_VERSION)
		return NULL;
	return "a rank may have missed an earlier version, and the versions have no numbers";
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
	if (have_same_reused_name(origin, holder) && are_siblings(origin, holder)) /* It is the next step. */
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
