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
#include "publish/evidence.h"

enum { AT_ONCE = 0, BRIEFLY = GW_TOGETHER_MS, PATIENTLY = GW_TAKEOVER_MS };

/* --- the conditions of the rules --- */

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
	struct gw_membership_verdict verdict = {0};

	assert(gw_rank_is_newcomer(rank));
	assert(rank->count != f->v->ranks || !f->v->places[rank->index].is_taken);
	while (!rule->applies(&c))
		rule++;
	verdict.membership = rule->membership;
	verdict.reason = rule->reason;
	verdict.awaits_successor = rule->applies == lacks_number_after_death;
	verdict.was_present = came_before_any_trouble(&c);
	if (verdict.membership != GW_SAME_JOB_BY_GUESS)
		return verdict;
	/* A frozen rank would only keep the version open, and may be replaced before it wakes up. */
	if (gw_rank_is_frozen(f->m, rank)) {
		verdict.membership = GW_UNDECIDED;
	} else if (rule->wait_ms && !has_waited(&c, rule->wait_ms)) {
		verdict.membership = GW_UNDECIDED;
		verdict.is_timed = 1;
	} else {
		verdict.has_waited = rule->wait_ms != 0;
	}
	return verdict;
}
