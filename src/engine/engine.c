#include <stdlib.h>

#include "base/num.h"
#include "engine/engine_inside.h"
#include "engine/table.h"

void gw_engine_limits_default(struct gw_engine_limits *l)
{
	const uint64_t second = 1000000000;

	*l = (struct gw_engine_limits){
		.hand_ns = 30 * second, .pause_ns = 30 * second, .op_ns = 30 * second, .resume_ns = 30 * second};
}

int gw_engine_new(struct gw_engine **out, const struct gw_engine_limits *limits)
{
	struct gw_engine *e = calloc(1, sizeof *e);

	if (!e)
		return GW_ENOMEM;
	e->magic = GW_ENGINE_MAGIC;
	e->limits = *limits;
	e->served = e->staged = e->to = e->claim = GW_VERSION_NONE;
	*out = e;
	return 0;
}

void gw_engine_free(struct gw_engine *e)
{
	if (!e)
		return;
	free(e->ranks);
	e->magic = 0;
	free(e);
}

/* --- attach and proof --- */

/* All ranks are there: in doubt about one attempt, or none of them is. */
static void all_up(struct gw_engine *e)
{
	if (!e->doubts) {
		gw_engine_prove(e, FOR_ATTACH, e->claim);
	} else if (e->doubts == e->wanted && e->claim != GW_VERSION_NONE) {
		gw_engine_enter(e, GW_ENGINE_DOUBT);
		gw_engine_tell_attempt(e, GW_EA_DOUBT, e->claim);
	} else {
		gw_engine_never_known(e);
	}
}

static int on_rank_up(struct gw_engine *e, const struct gw_engine_event *ev)
{
	if (e->state != GW_ENGINE_DETACHED || ev->rank >= ev->ranks || (e->wanted && ev->ranks != e->wanted) ||
	    (e->wanted && e->ranks[ev->rank].up))
		return GW_ESTATE;
	if (!e->wanted) {
		e->ranks = calloc(ev->ranks, sizeof *e->ranks);
		if (!e->ranks)
			return GW_ENOMEM;
		e->wanted = ev->ranks;
		e->claim = ev->version;
		e->attempt = ev->attempt;
	}
	if (e->claim != ev->version || (ev->doubt && !gw_attempt_equal(&e->attempt, &ev->attempt)))
		e->claim = GW_VERSION_NONE;
	e->doubts += ev->doubt != 0;
	e->computing += ev->computes != 0;
	e->ranks[ev->rank].up = 1;
	e->ranks[ev->rank].in_process = ev->in_process;
	if (++e->up == e->wanted)
		all_up(e);
	return 0;
}

static void proved_attach(struct gw_engine *e, const struct gw_engine_event *ev)
{
	if (ev->err == GW_ENOENT || (ev->err == GW_EFINGERPRINT && e->claim == GW_VERSION_NONE)) {
		/* It does not say what it holds, or what has been forgotten: it can be made something known. */
		gw_engine_stop(e, GW_EA_POISON, ev->err);
		gw_engine_enter(e, GW_ENGINE_POISONED);
		return;
	}
	if (ev->err) {
		gw_engine_act(e, GW_EA_REFUSE)->err = ev->err;
		for (uint32_t i = 0; i < e->wanted; i++)
			e->ranks[i].up = 0;
		gw_engine_detach(e);
		return;
	}
	e->served = ev->version;
	e->waits = 1;
	e->stopped = 0;
	gw_engine_enter(e, GW_ENGINE_WAITING);
	if (!e->limits.asks || e->computing == e->wanted)
		(void)gw_engine_on_go(e);
}

static int on_proved(struct gw_engine *e, const struct gw_engine_event *ev)
{
	if (!e->proving || ev->key != e->key)
		return GW_ESTATE;
	/* A scrub may notice that a rank has died before its connection says so. That is no evidence against the weights,
	 * and poisoning would end requests in a way that the pool does not repeat. A rank that lives is verified anew. */
	if (e->purpose == FOR_SCRUB && ev->err == GW_ECLOSED) {
		gw_engine_detach(e);
		return 0;
	}
	e->proving = 0;
	e->must_load = ev->must_load;
	e->forgotten = ev->is_forgotten ? ev->version : GW_VERSION_NONE;
	switch (e->purpose) {
	case FOR_ATTACH:
		proved_attach(e, ev);
		break;
	case FOR_RECHECK:
		if (ev->err)
			gw_engine_poison(e, ev->err);
		else
			gw_engine_resume(e, e->served);
		break;
	case FOR_POISON:
		if (!ev->err)
			gw_engine_resume(e, ev->version);
		break;
	case FOR_ANCHOR:
		if (ev->err || e->lost)
			gw_engine_give_up(e, ev->err ? ev->err : GW_ECLOSED, AFTER_OLD_UNDO);
		else
			gw_engine_all_new(e);
		break;
	case FOR_SCRUB:
		if (ev->err)
			gw_engine_poison(e, ev->err);
		gw_engine_act(e, GW_EA_SCRUBBED)->err = ev->err;
		break;
	}
	return 0;
}

/* --- staging --- */

static int on_stage(struct gw_engine *e, const struct gw_engine_command *c)
{
	int cure = e->state == GW_ENGINE_POISONED && c->anchor, behind = e->state == GW_ENGINE_WAITING && e->stopped;

	if ((e->state != GW_ENGINE_SERVING && e->state != GW_ENGINE_STAGED && !cure && !behind) || e->proving)
		return GW_ESTATE;
	e->to = c->version;
	e->commit = c->commit;
	e->failed = e->hold = 0;
	e->asked_ns = e->now_ns;
	gw_engine_enter(e, GW_ENGINE_STAGING);
	e->lists = LISTS_ORDERED;
	return 0;
}

/* What was staged before is staged still, or nothing is. The failure is reported before the state, since the owner would
 * take STAGED for success, might commit the earlier version, and would then take the failure for that commit's. */
static void stage_failed(struct gw_engine *e, int err)
{
	gw_engine_tell_failed(e, e->to, err);
	e->commit = 0;
	e->to = e->staged;
	if (e->staged != GW_VERSION_NONE)
		gw_engine_enter(e, GW_ENGINE_STAGED);
	else
		gw_engine_rest(e);
}

static void hand_failed(struct gw_engine *e, int err)
{
	uint64_t to = e->to;

	gw_engine_unstage(e);
	gw_engine_rest(e);
	gw_engine_tell_failed(e, to, err);
}

/* Returns whether the check before the pause has failed. No request may be computed with weights that are in doubt. */
static int poison_if_damaged(struct gw_engine *e, const struct gw_engine_event *ev)
{
	if (gw_op_ok(GW_OP_CHECK, &ev->found))
		return 0;
	hand_failed(e, GW_EBASE);
	gw_engine_poison(e, GW_EBASE);
	return 1;
}

static int on_listed(struct gw_engine *e, const struct gw_engine_event *ev)
{
	if (e->state != GW_ENGINE_STAGING || e->lists != LISTS_BUILDING || ev->key != e->key)
		return GW_ESTATE;
	if (poison_if_damaged(e, ev))
		return 0;
	if (ev->err)
		stage_failed(e, ev->err);
	else
		e->lists = LISTS_BUILT;
	return 0;
}

static int on_taken(struct gw_engine *e, const struct gw_engine_event *ev)
{
	if (e->state != GW_ENGINE_HANDING || ev->version != e->to || !e->ranks[ev->rank].waiting)
		return GW_ESTATE;
	if (ev->kind == GW_EE_PREPARING || ev->err)
		e->unanswered_ns[ANSWER_TAKEN] = 0;
	if (ev->kind == GW_EE_PREPARING) {
		gw_engine_wait_until(e, e->limits.hand_ns);
		return 0;
	}
	if (poison_if_damaged(e, ev))
		return 0;
	if (ev->err) {
		hand_failed(e, ev->err);
		return 0;
	}
	e->ranks[ev->rank].waiting = 0;
	if (!gw_engine_all_answered(e))
		return 0;
	e->unanswered_ns[ANSWER_TAKEN] = 0;
	e->key++;
	gw_engine_enter(e, GW_ENGINE_STAGED);
	if (e->commit)
		gw_engine_start_pause(e);
	return 0;
}

static int on_unstage(struct gw_engine *e)
{
	if (e->state != GW_ENGINE_STAGED)
		return GW_ESTATE;
	gw_engine_unstage(e);
	gw_engine_rest(e);
	return 0;
}

/* --- what does not come --- */

static void drop(struct gw_engine *e, uint32_t rank)
{
	e->ranks[rank].up = e->ranks[rank].waiting = 0;
	e->up--;
	e->lost = 1;
}

static int on_rank_down(struct gw_engine *e, const struct gw_engine_event *ev)
{
	if (!e->wanted || ev->rank >= e->wanted || !e->ranks[ev->rank].up)
		return GW_ESTATE;
	drop(e, ev->rank);
	switch (e->state) {
	case GW_ENGINE_DETACHED:
		e->lost = 0;
		if (e->up == 0)
			gw_engine_detach(e);
		break;
	case GW_ENGINE_PAUSING:
		gw_engine_give_up(e, GW_ECLOSED, AFTER_OLD_RESUME);
		break;
	case GW_ENGINE_WRITING:
	case GW_ENGINE_UNDOING:
		if (gw_engine_all_answered(e))
			gw_engine_op_done(e);
		break;
	case GW_ENGINE_RESUMING:
		if (gw_engine_all_answered(e))
			gw_engine_resumed(e);
		break;
	case GW_ENGINE_REPORTED:
	case GW_ENGINE_ADOPTED:
		/* What is left of it has promised all the same. */
		if (e->up == 0)
			gw_engine_detach(e);
		break;
	case GW_ENGINE_PROVING:
		/* Inside a commit the proof's end goes on with what is left; at attach there is nothing to keep. */
		if (e->purpose != FOR_ATTACH)
			break;
		gw_engine_detach(e);
		break;
	default:
		gw_engine_detach(e);
	}
	return 0;
}

static int on_timer(struct gw_engine *e, const struct gw_engine_event *ev)
{
	if (ev->key != e->key)
		return 0;
	switch (e->state) {
	case GW_ENGINE_HANDING:
		hand_failed(e, GW_ETIMEOUT);
		break;
	case GW_ENGINE_PAUSING:
		gw_engine_give_up(e, GW_ETIMEOUT, AFTER_OLD_RESUME);
		break;
	case GW_ENGINE_WRITING:
	case GW_ENGINE_UNDOING:
		/* Work of this daemon always ends; a rank that works itself and does not answer is let go, and follows
		 * the page. */
		for (uint32_t i = 0; i < e->wanted; i++)
			if (e->ranks[i].waiting && e->ranks[i].in_process) {
				gw_engine_act(e, GW_EA_LET_GO)->rank = i;
				drop(e, i);
			}
		if (gw_engine_all_answered(e))
			gw_engine_op_done(e);
		else
			gw_engine_wait_until(e, e->limits.op_ns);
		break;
	case GW_ENGINE_RESUMING:
		for (uint32_t i = 0; i < e->wanted; i++)
			if (e->ranks[i].waiting) {
				gw_engine_act(e, GW_EA_LET_GO)->rank = i;
				drop(e, i);
			}
		gw_engine_resumed(e);
		break;
	case GW_ENGINE_SETTLING:
		gw_engine_detach(e);
		break;
	default:
		break;
	}
	return 0;
}

static int may_reload(const struct gw_engine *e)
{
	int stopped = e->stopped && (e->state == GW_ENGINE_WAITING || e->state == GW_ENGINE_POISONED);

	return (e->state == GW_ENGINE_SERVING || stopped) && !e->proving;
}

static int on_poison(struct gw_engine *e, const struct gw_engine_event *ev)
{
	if (!may_reload(e))
		return GW_ESTATE;
	gw_engine_poison(e, ev->err);
	return 0;
}

/* They come back claiming it, and are proven as any engine. */
static int on_reload(struct gw_engine *e, uint64_t version)
{
	if (gw_engine_stop_readers(e) || !may_reload(e))
		return GW_ESTATE;
	gw_engine_each_rank(e, GW_EA_RELOAD, version);
	gw_engine_detach(e);
	return 0;
}

/* After a sticky CUDA error the daemon cannot even undo a write, but the ranks can. So it leaves them as its death would,
 * once its last job has ended. They restore one whole version from their lists, and attach again. */
static int on_gpu_lost(struct gw_engine *e, const struct gw_engine_event *ev)
{
	gw_engine_end_early(e);
	e->readers.is_gpu_lost = 1;
	if (!ev->is_last)
		return 0;
	gw_engine_act(e, GW_EA_ABANDON);
	if (e->state == GW_ENGINE_RESUMING && !e->failed)
		e->to = GW_VERSION_NONE; /* The commit has succeeded. */
	gw_engine_detach(e);
	return 0;
}

static int dispatch(struct gw_engine *e, const struct gw_engine_event *ev)
{
	switch (ev->kind) {
	case GW_EE_RANK_UP: return on_rank_up(e, ev);
	case GW_EE_RANK_DOWN: return on_rank_down(e, ev);
	case GW_EE_PROVED: return on_proved(e, ev);
	case GW_EE_LISTED: return on_listed(e, ev);
	case GW_EE_POISON: return on_poison(e, ev);
	case GW_EE_DECIDED: return gw_engine_on_decided(e, ev);
	case GW_EE_TIMER: return on_timer(e, ev);
	case GW_EE_STAGED_EARLY: return gw_engine_on_staged_early(e, ev);
	case GW_EE_SLICE_DUE: return gw_engine_on_slice_due(e, ev);
	case GW_EE_SLICED: return gw_engine_on_sliced(e, ev);
	case GW_EE_TRIMMED: return 0;
	case GW_EE_GPU_LOST: return on_gpu_lost(e, ev);
	case GW_EE_TAKEN:
	case GW_EE_PREPARING:
	case GW_EE_PAUSED:
	case GW_EE_DID:
	case GW_EE_RESUMED:
		break;
	}
	/* The rest is about an attached rank. */
	if (ev->rank >= e->wanted || !e->ranks[ev->rank].up)
		return GW_ESTATE;
	switch (ev->kind) {
	case GW_EE_PREPARING:
	case GW_EE_TAKEN: return on_taken(e, ev);
	case GW_EE_PAUSED: return gw_engine_on_paused(e, ev);
	case GW_EE_DID: return gw_engine_on_did(e, ev);
	case GW_EE_RESUMED: return gw_engine_on_resumed(e, ev);
	default: return GW_ESTATE;
	}
}

static int obey(struct gw_engine *e, const struct gw_engine_command *c)
{
	switch (c->kind) {
	case GW_EC_STAGE: return on_stage(e, c);
	case GW_EC_UNSTAGE: return on_unstage(e);
	case GW_EC_COMMIT: return gw_engine_on_commit(e, c);
	case GW_EC_DECIDE: return gw_engine_on_island(e, c);
	case GW_EC_GO: return gw_engine_on_go(e);
	case GW_EC_WAIT: return gw_engine_on_wait(e);
	case GW_EC_SCRUB: return gw_engine_scrub(e);
	case GW_EC_RELOAD: return on_reload(e, c->version);
	case GW_EC_STAGE_EARLY: return gw_engine_stage_early(e);
	case GW_EC_CANCEL_EARLY: gw_engine_end_early(e);
	}
	return 0;
}

/* A pause that was taken back before it was answered is still owed while the ranks resume. */
static enum answer owed_answer(const struct gw_engine *e)
{
	if (e->state == GW_ENGINE_PAUSING || (e->state == GW_ENGINE_RESUMING && e->unanswered_ns[ANSWER_PAUSED]))
		return ANSWER_PAUSED;
	return e->state == GW_ENGINE_HANDING ? ANSWER_TAKEN : ANSWER_NONE;
}

static void begin_step(struct gw_engine *e, uint64_t now_ns, struct gw_engine_actions *out)
{
	e->unanswered_ns[owed_answer(e)] += now_ns - e->now_ns;
	e->now_ns = now_ns;
	e->out = out;
}

static int end_step(struct gw_engine *e, int err)
{
	gw_engine_schedule_readers(e);
	if ((e->state == GW_ENGINE_SERVING || e->state == GW_ENGINE_WAITING) && e->announced != e->state) {
		gw_engine_act(e, GW_EA_VERIFIED)->version = e->served;
		e->announced = e->state;
	}
	return err ? err : e->out->err;
}

int gw_engine_step(struct gw_engine *e, const struct gw_engine_event *ev, struct gw_engine_actions *out)
{
	const enum gw_engine_state before = e->state;
	int err;

	begin_step(e, ev->now_ns, out);
	err = dispatch(e, ev);
	/* Even in the same state, a gate must close for a lost rank, and a failed verification may call for a reload. */
	if (!err && e->state == before && (ev->kind == GW_EE_RANK_DOWN || (ev->kind == GW_EE_PROVED && ev->err)))
		gw_engine_act(e, GW_EA_STATE);
	return end_step(e, err);
}

int gw_engine_command(struct gw_engine *e, const struct gw_engine_command *c, uint64_t now_ns, struct gw_engine_actions *out)
{
	begin_step(e, now_ns, out);
	return end_step(e, obey(e, c));
}

enum gw_engine_state gw_engine_state(const struct gw_engine *e)
{
	return e->state;
}

const char *gw_engine_state_text(enum gw_engine_state s)
{
	static const char *const text[] = {
		[GW_ENGINE_DETACHED] = "detached", [GW_ENGINE_PROVING] = "proving",   [GW_ENGINE_SERVING] = "serving",
		[GW_ENGINE_STAGING] = "staging",   [GW_ENGINE_HANDING] = "handing",   [GW_ENGINE_STAGED] = "staged",
		[GW_ENGINE_PAUSING] = "pausing",   [GW_ENGINE_WRITING] = "writing",
		[GW_ENGINE_REPORTED] = "reported", [GW_ENGINE_ADOPTED] = "adopted",   [GW_ENGINE_RESUMING] = "resuming",
		[GW_ENGINE_UNDOING] = "undoing",   [GW_ENGINE_POISONED] = "poisoned", [GW_ENGINE_DOUBT] = "in doubt",
		[GW_ENGINE_SETTLING] = "settling", [GW_ENGINE_WAITING] = "waiting",
	};

	return text[s];
}

uint64_t gw_engine_served(const struct gw_engine *e)
{
	return e->served;
}

uint64_t gw_engine_staged(const struct gw_engine *e)
{
	return e->state == GW_ENGINE_STAGED ? e->staged : GW_VERSION_NONE;
}

void gw_engine_status(const struct gw_engine *e, uint64_t now_ns, struct gw_engine_status *status)
{
	const enum answer owed = owed_answer(e);

	status->state = e->state;
	status->holds = e->served;
	status->waits = e->waits && e->served != GW_VERSION_NONE;
	status->served = e->waits ? GW_VERSION_NONE : e->served;
	status->staged = gw_engine_staged(e);
	status->forgotten = e->state == GW_ENGINE_POISONED ? e->forgotten : GW_VERSION_NONE;
	status->must_load = e->state == GW_ENGINE_POISONED && e->must_load;
	status->ranks = e->up;
	status->ranks_wanted = e->wanted;
	status->unanswered_ns = gw_max_u64(e->unanswered_ns[ANSWER_TAKEN], e->unanswered_ns[ANSWER_PAUSED]);
	if (owed != ANSWER_NONE)
		status->unanswered_ns = gw_max_u64(status->unanswered_ns, e->unanswered_ns[owed] + now_ns - e->now_ns);
}

uint32_t gw_engine_ranks_wanted(const struct gw_engine *e)
{
	return e->wanted;
}
