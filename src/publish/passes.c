/* Leads the ranks through their passes, and chooses the daemon's work between those (proto/PUBLISH.md). */
#include "base/num.h"
#include "publish/rules.h"

enum {
	CORRECTIONS_YIELD_MS = 200,
	PROPOSALS_SILENCE_MS = 1000,
};

static struct gw_rank_version *version_of(struct gw_publish_machine *m, const struct gw_rank *rank)
{
	return &m->lanes[rank->precision].version;
}

/* --- how the ranks take part --- */

static enum gw_base_need need_of(const struct gw_rank *rank)
{
	if (!rank->begin.owns_tiles)
		return GW_NEEDS_ALL;
	return rank->begin.maps_scales ? GW_NEEDS_SCALES : GW_NEEDS_LAYOUT;
}

/* A new process at every step would have to fetch all its old bits each time. */
static int has_process_for_each_step(const struct gw_policy_facts *facts, const struct gw_rank *leader)
{
	return facts->is_from_ranks && leader->begin.turn == 1 && !leader->begin.rewind && !leader->begin.is_background;
}

/* The ranks have every weight, so they can make up for a store that is damaged (proto/PUBLISH.md, "A damaged store").
 */
static void plan_repair(struct gw_rank_version *v, const struct gw_policy_facts *facts, const struct gw_rank *leader)
{
	const int is_beyond_repair = facts->store == GW_STORE_BEYOND_REPAIR;

	v->is_restoring = v->must_restore || (is_beyond_repair && leader->begin.rewind);
	v->is_collecting = is_beyond_repair && leader->begin.owns_tiles && !v->is_restoring && !v->has_collected;
	v->has_collected = facts->store != GW_STORE_INTACT && (v->has_collected || v->is_collecting);
	v->must_restore = 0;
}

void gw_passes_open(struct gw_publish_machine *m, const struct gw_rank *leader)
{
	struct gw_rank_version *v = version_of(m, leader);
	const struct gw_policy_facts *facts = &m->facts[leader->precision];

	assert(v->phase == GW_VERSION_IDLE && !v->work.kind && !v->intakes);
	plan_repair(v, facts, leader);
	v->wants_shared_base = facts->is_base_whole || has_process_for_each_step(facts, leader);
	v->had_remote = v->has_remote && v->ranks == leader->count;
	v->has_remote = v->has_owners = 0;
	v->awaits_proposals = leader->begin.turn == 1 || !v->has_models;
	v->passes_done = GW_PASS_CLAIMS;
	v->prepared = GW_NEEDS_NOTHING;
	v->needed = v->is_restoring || v->is_collecting ? GW_NEEDS_ALL : GW_NEEDS_NOTHING;
}

static int may_have_remote_rank(const struct gw_publish_lane *lane)
{
	const struct gw_rank_version *v = &lane->version;

	if (v->ranks == 1)
		return 0;
	for (const struct gw_rank *rank = lane->ranks; rank; rank = rank->next)
		if (rank->count == v->ranks && !rank->is_local)
			return 1;
	return v->has_remote || v->had_remote;
}

/* If all ranks are on this host, one base in the daemon can replace their copies (proto/PUBLISH.md, "The base"). */
static int should_share_base(const struct gw_publish_lane *lane, const struct gw_rank *rank)
{
	const struct gw_rank_version *v = &lane->version;

	if (!rank->is_local || rank->begin.sharing == GW_SHARING_NEVER)
		return 0;
	if (v->is_collecting || may_have_remote_rank(lane))
		return 0;
	return rank->begin.sharing == GW_SHARING_WANTED || v->wants_shared_base || v->needed == GW_NEEDS_ALL;
}

void gw_passes_join(struct gw_publish_machine *m, struct gw_rank *rank)
{
	struct gw_rank_version *v = version_of(m, rank);

	assert(v->places[rank->index].rank == rank && rank->phase == GW_RANK_JOINED);
	rank->is_shared = should_share_base(&m->lanes[rank->precision], rank);
	if (rank->is_shared)
		rank->begin.owns_tiles = 0;
	v->has_remote |= !rank->is_local;
	if (need_of(rank) > v->needed)
		v->needed = need_of(rank);
}

static void admit(struct gw_publish_machine *m, struct gw_rank *rank)
{
	struct gw_rank_version *v = version_of(m, rank);
	struct gw_rank_place *place = &v->places[rank->index];

	/* The intake may still have a batch of the rank's earlier connection. */
	if (need_of(rank) > v->prepared || (place->is_admitted && v->intakes))
		return;
	if (v->is_collecting && !rank->begin.owns_tiles) { /* It would compare with tensors that are lost. */
		v->must_restore = 1;
		gw_version_fail(m, rank->precision, GW_FAILED_BY_FAULT, GW_EDIGEST, GW_COPY_DAMAGED);
		return;
	}
	if (v->is_restoring)
		rank->is_shared = rank->begin.owns_tiles = 0;
	v->has_owners |= rank->begin.owns_tiles;
	if (!place->is_admitted)
		place->owns_tiles = rank->begin.owns_tiles;
	gw_act_on_rank(m, GW_DO_ADMIT, rank)->is_new = !place->is_admitted;
	place->is_admitted = 1;
	place->passes = GW_PASS_CLAIMS;
	gw_version_set_phase_of(m, rank, GW_RANK_PUTTING);
}

/* --- passes --- */

static void proceed(struct gw_publish_machine *m, struct gw_rank *rank)
{
	gw_version_set_phase_of(m, rank, GW_RANK_PUTTING);
	gw_act_on_rank(m, GW_DO_PROCEED, rank);
}

void gw_passes_end(struct gw_publish_machine *m, struct gw_rank *rank, int is_current)
{
	struct gw_rank_place *place = &version_of(m, rank)->places[rank->index];

	assert(rank->phase == GW_RANK_PUTTING && place->passes < GW_PASSES);
	place->passes = rank->begin.owns_tiles ? place->passes + 1 : GW_PASSES;
	/* If a rank is wrong about being current, its tiles do not add up in the end. */
	if (place->passes == GW_PASS_PROPOSALS && is_current)
		proceed(m, rank);
	else
		gw_version_set_phase_of(m, rank, place->passes == GW_PASSES ? GW_RANK_ENDED : GW_RANK_PAUSED);
}

void gw_passes_corrected(struct gw_publish_machine *m, struct gw_rank *rank, enum gw_corrections corrections)
{
	assert(rank->phase == GW_RANK_FETCHING);
	if (corrections == GW_CORRECTIONS_DONE)
		proceed(m, rank);
	else
		gw_version_set_phase_of(m, rank,
					corrections == GW_CORRECTIONS_SENT ? GW_RANK_FETCHING : GW_RANK_PAUSED);
}

/* --- the daemon's work --- */

/* Ranks share each read of the store, and claims that are about to come may make it unnecessary. */
static int should_corrections_wait(const struct gw_publish_machine *m, const struct gw_publish_lane *lane)
{
	const int yields = !gw_publish_has_passed(m, lane->version.worked_ns, CORRECTIONS_YIELD_MS);

	for (const struct gw_rank *rank = lane->ranks; rank; rank = rank->next) {
		if (rank->phase == GW_RANK_FETCHING)
			return 1;
		if (yields && rank->phase == GW_RANK_PUTTING && m->has_unread_input(rank))
			return 1;
	}
	return 0;
}

/* In a trainer's first version nothing stands in for missing proposals, and the quickest rank has the fewest changes.
 * The others are awaited only while they make progress, since they may in turn be waiting for the urgent rank. */
static int should_models_wait(const struct gw_publish_machine *m, const struct gw_rank_version *v)
{
	if (!v->awaits_proposals)
		return 0;
	if (gw_publish_has_passed(m, v->progress_ns, gw_min_u64(PROPOSALS_SILENCE_MS, v->begin.timeout_ms / 4)))
		return 0;
	for (uint32_t i = 0; i < v->ranks; i++)
		if (v->places[i].is_taken && v->places[i].passes < GW_PASS_BODIES)
			return 1;
	return 0;
}

/* A rank waits for all others to end the same pass, unless it is urgent. */
static int is_due(const struct gw_rank_version *v, const struct gw_rank *rank)
{
	return rank->phase == GW_RANK_PAUSED && (rank->is_urgent || v->places[rank->index].passes == v->passes_at_work);
}

static void choose_served_ranks(struct gw_publish_machine *m, struct gw_publish_lane *lane,
				struct gw_version_work *work)
{
	const struct gw_rank_version *v = &lane->version;
	const int may_choose_models = !should_models_wait(m, v);
	int may_correct = -1; /* This is found out only if it matters, because that asks about each rank's input. */

	for (struct gw_rank *rank = lane->ranks; rank; rank = rank->next) {
		rank->is_served = 0;
		if (!is_due(v, rank))
			continue;
		if (v->places[rank->index].passes == GW_PASS_BODIES) {
			rank->is_served = work->chooses_models = may_choose_models;
			continue;
		}
		if (may_correct < 0)
			may_correct = !should_corrections_wait(m, lane);
		rank->is_served = work->makes_corrections = may_correct;
		gw_act_on_rank(m, GW_DO_ASK_CORRECTIONS, rank);
	}
}

static int have_all_just_ended(const struct gw_rank_version *v, enum gw_batch_pass pass)
{
	return v->passes_at_work > pass && v->passes_done <= pass;
}

static struct gw_version_work plan_service(struct gw_publish_machine *m, struct gw_publish_lane *lane)
{
	struct gw_rank_version *v = &lane->version;
	struct gw_version_work work = {0};

	v->passes_at_work = gw_version_passes(v);
	choose_served_ranks(m, lane, &work);
	work.checks_parts = have_all_just_ended(v, GW_PASS_CLAIMS);
	work.has_all_proposals = v->has_owners && have_all_just_ended(v, GW_PASS_PROPOSALS);
	if (work.makes_corrections || work.chooses_models || v->passes_at_work > v->passes_done)
		work.kind = GW_WORK_SERVE;
	return work;
}

static struct gw_version_work plan_work(struct gw_publish_machine *m, struct gw_publish_lane *lane)
{
	const struct gw_rank_version *v = &lane->version;

	/* The base is prepared again if a rank joins that needs more of it. */
	if (gw_version_is_open(v) && v->prepared < v->needed)
		return (struct gw_version_work){.kind = GW_WORK_PREPARE, .need = v->needed, .opens_base = !v->prepared};
	if (v->phase == GW_VERSION_OPEN)
		return plan_service(m, lane);
	return (struct gw_version_work){.kind = v->phase == GW_VERSION_OVER ? GW_WORK_CLEAR : GW_WORK_NONE};
}

void gw_passes_advance(struct gw_publish_machine *m, unsigned precision)
{
	struct gw_publish_lane *lane = &m->lanes[precision];
	struct gw_rank_version *v = &lane->version;

	if (v->work.kind)
		return;
	for (struct gw_rank *rank = lane->ranks; rank && v->phase == GW_VERSION_OPEN; rank = rank->next)
		if (rank->phase == GW_RANK_JOINED)
			admit(m, rank);
	if (v->intakes) /* The work has the assembly and the base to itself. */
		return;
	v->work = plan_work(m, lane);
	if (v->work.kind)
		gw_act(m, GW_DO_WORK, precision);
}

static void end_service(struct gw_publish_machine *m, struct gw_publish_lane *lane, const struct gw_version_work *work)
{
	struct gw_rank_version *v = &lane->version;

	if (work->chooses_models)
		v->awaits_proposals = 0;
	v->has_models |= work->chooses_models || work->has_all_proposals;
	if (v->passes_at_work > v->passes_done)
		v->passes_done = v->passes_at_work;
	for (struct gw_rank *rank = lane->ranks; rank; rank = rank->next) {
		if (rank->phase != GW_RANK_PAUSED || !rank->is_served)
			continue;
		if (v->places[rank->index].passes == GW_PASS_BODIES) {
			proceed(m, rank);
		} else {
			gw_version_set_phase_of(m, rank, GW_RANK_FETCHING);
			gw_act_on_rank(m, GW_DO_CORRECT, rank);
		}
	}
	if (v->passes_at_work == GW_PASSES)
		v->phase = GW_VERSION_COMPLETE;
}

static int can_all_send_again(const struct gw_rank_version *v)
{
	for (const struct gw_rank_place *place = v->places; place < v->places + v->ranks; place++)
		if (place->is_admitted && !place->rank)
			return 0;
	return 1;
}

/* The store is damaged, but the ranks have every weight. They are disconnected, so that they send the version again,
 * and this time in full. That is left to the next version if a rank has gone. */
static void start_restoring(struct gw_publish_machine *m, unsigned precision, int err)
{
	struct gw_rank_version *v = &m->lanes[precision].version;

	if (!can_all_send_again(v)) {
		v->must_restore = 1;
		gw_version_fail(m, precision, GW_FAILED_BY_FAULT, err, GW_COPY_DAMAGED);
		return;
	}
	for (struct gw_rank_place *place = v->places; place < v->places + v->ranks; place++) {
		struct gw_rank *rank = place->rank;

		place->is_admitted = place->owns_tiles = place->is_waiting = 0;
		place->passes = GW_PASS_CLAIMS;
		if (!rank || rank->phase == GW_RANK_JOINED)
			continue;
		gw_version_expect_back(m, rank, v->begin.timeout_ms); /* It is known to live. */
		gw_act_on_rank(m, GW_DO_DISCONNECT, rank);
	}
	v->phase = GW_VERSION_PREPARING;
	v->needed = GW_NEEDS_ALL;
	v->prepared = GW_NEEDS_NOTHING;
	v->passes_done = GW_PASS_CLAIMS;
	v->waiting = 0;
	v->has_owners = v->is_collecting = 0;
	v->is_restoring = 1;
}

void gw_passes_work_done(struct gw_publish_machine *m, const struct gw_publish_event *event)
{
	struct gw_publish_lane *lane = &m->lanes[event->precision];
	struct gw_rank_version *v = &lane->version;
	const struct gw_version_work work = v->work;

	assert(work.kind && !v->intakes);
	v->work = (struct gw_version_work){0};
	v->progress_ns = v->worked_ns = m->now_ns;
	if (work.kind == GW_WORK_CLEAR) {
		v->phase = GW_VERSION_IDLE;
		gw_act(m, GW_DO_RELEASE, event->precision);
	} else if (!gw_version_is_open(v)) {
		return;
	} else if (event->is_store_damaged && !v->is_restoring) {
		start_restoring(m, event->precision, event->err);
	} else if (event->err) {
		gw_version_fail(m, event->precision, GW_FAILED_BY_FAULT, event->err, "%s", event->text);
	} else if (work.kind == GW_WORK_PREPARE) {
		v->phase = GW_VERSION_OPEN;
		v->prepared = work.need;
	} else {
		end_service(m, lane, &work);
	}
}
