#include <assert.h>

#include "engine/engine_inside.h"
#include "engine/table.h"

/* --- ends --- */

void gw_engine_poison(struct gw_engine *e, int err)
{
	uint64_t to = e->to;

	e->served = GW_VERSION_NONE;
	gw_engine_stop(e, GW_EA_POISON, err);
	if (to != GW_VERSION_NONE) {
		gw_engine_unstage(e);
		gw_engine_tell_failed(e, to, err);
	}
	e->failed = e->hold = e->reported = 0;
	if (e->lost) {
		gw_engine_detach(e);
		return;
	}
	gw_engine_enter(e, GW_ENGINE_POISONED);
	gw_engine_prove(e, FOR_POISON, GW_VERSION_NONE);
}

/* All that will resume have; or none shall, since the engine waits. */
void gw_engine_resumed(struct gw_engine *e)
{
	uint64_t to = e->to;
	int failed = e->failed, committed = to != GW_VERSION_NONE;

	if (e->lost) {
		if (committed && !failed)
			e->to = GW_VERSION_NONE; /* it did not fail: the ranks that are left serve it */
		gw_engine_detach(e);
		return;
	}
	if (committed)
		gw_engine_unstage(e);
	e->failed = e->hold = e->reported = 0;
	gw_engine_rest(e);
	if (committed && failed) {
		gw_engine_tell_failed(e, to, failed);
	} else if (committed && !e->waits) {
		struct gw_engine_action *a = gw_engine_act(e, GW_EA_SERVED);

		a->version = to;
		a->pause_ns = e->now_ns - e->paused_ns;
		a->lost_ns = a->pause_ns + e->stalled_ns;
		e->stalled_ns = 0;
		a->apply_ns = e->now_ns - e->asked_ns;
	}
}

void gw_engine_resume(struct gw_engine *e, uint64_t version)
{
	if (e->to != GW_VERSION_NONE && !e->failed) {
		gw_engine_act(e, GW_EA_HELD);
		e->announced = GW_ENGINE_DETACHED;
	}
	e->served = version;
	if (e->waits) {
		gw_engine_resumed(e);
		return;
	}
	gw_engine_enter(e, GW_ENGINE_RESUMING);
	e->stopped = 0;
	gw_engine_each_rank(e, GW_EA_RESUME, version);
	if (gw_engine_all_answered(e)) /* none is left */
		gw_engine_resumed(e);
	else
		gw_engine_wait_until(e, e->limits.resume_ns);
}

/* After a commit came to nothing: with what was served, or back into the poison it was to cure. */
static void go_back(struct gw_engine *e)
{
	if (e->served == GW_VERSION_NONE)
		gw_engine_poison(e, e->failed);
	else if (e->met_damage)
		gw_engine_prove(e, FOR_RECHECK, e->served);
	else
		gw_engine_resume(e, e->served);
}

/* --- commit --- */

static void decide(struct gw_engine *e, enum gw_decision d, enum after after)
{
	struct gw_engine_action *a = gw_engine_act(e, GW_EA_DECIDE);

	e->after = after;
	a->decision = d;
	a->adopt = e->reported;
}

void gw_engine_tell_attempt(struct gw_engine *e, enum gw_engine_action_kind kind, uint64_t version)
{
	struct gw_engine_action *a = gw_engine_act(e, kind);

	a->version = version;
	a->attempt = e->attempt;
}

/* All ranks hold the new version, and that was checked. */
void gw_engine_all_new(struct gw_engine *e)
{
	if (!e->hold) {
		decide(e, GW_DECISION_NEW, AFTER_NEW);
		return;
	}
	e->after = AFTER_REPORT;
	gw_engine_tell_attempt(e, GW_EA_REPORT, e->to);
}

void gw_engine_give_up(struct gw_engine *e, int err, enum after after)
{
	if (!e->failed)
		e->failed = err;
	decide(e, GW_DECISION_OLD, after);
}

void gw_engine_start_pause(struct gw_engine *e)
{
	e->commit = 0;
	e->failed = e->stop = e->reported = e->met_damage = 0;
	e->paused_ns = e->now_ns;
	gw_engine_enter(e, GW_ENGINE_PAUSING);
	gw_engine_each_rank(e, GW_EA_PAUSE, e->to);
	gw_engine_wait_until(e, e->limits.pause_ns);
}

static void order_op(struct gw_engine *e, uint32_t rank, enum gw_engine_op op)
{
	struct gw_engine_action *a = gw_engine_act(e, GW_EA_OP);

	a->rank = rank;
	a->version = e->to;
	a->op = op;
}

/* A rank that has met damage has nothing to undo, and an undo would hide the damage from the verification. */
static void start_ops(struct gw_engine *e, enum gw_engine_state state)
{
	gw_engine_enter(e, state);
	for (uint32_t i = 0; i < e->wanted; i++) {
		struct rank *r = &e->ranks[i];

		r->waiting = r->up && (state == GW_ENGINE_WRITING || r->err != GW_EBASE);
		r->err = 0;
		if (r->waiting)
			order_op(e, i, state == GW_ENGINE_WRITING ? GW_OP_SWAP : GW_OP_UNDO);
	}
	if (gw_engine_all_answered(e)) /* none is left */
		gw_engine_op_done(e);
	else
		gw_engine_wait_until(e, e->limits.op_ns);
}

static int first_error(const struct gw_engine *e)
{
	for (uint32_t i = 0; i < e->wanted; i++)
		if (e->ranks[i].up && e->ranks[i].err)
			return e->ranks[i].err;
	return 0;
}

static void written(struct gw_engine *e)
{
	int err = e->met_damage ? GW_EBASE : first_error(e);

	if (!err)
		err = e->stop;
	if (e->lost || err)
		gw_engine_give_up(e, err ? err : GW_ECLOSED, AFTER_OLD_UNDO);
	else if (e->served == GW_VERSION_NONE)
		gw_engine_prove(e, FOR_ANCHOR, e->to);
	else
		gw_engine_all_new(e);
}

void gw_engine_op_done(struct gw_engine *e)
{
	if (e->state == GW_ENGINE_WRITING)
		written(e);
	else if (first_error(e))
		gw_engine_poison(e, GW_EPOISONED);
	else
		go_back(e);
}

int gw_engine_on_decided(struct gw_engine *e, const struct gw_engine_event *ev)
{
	int is_new = e->after == AFTER_NEW || e->after == AFTER_REPORT;

	if (is_new && !e->reported && ev->decision == GW_DECISION_OLD) {
		/* The engine side thought this daemon gone. */
		e->failed = GW_EDOUBT;
		start_ops(e, GW_ENGINE_UNDOING);
	} else if (e->after == AFTER_REPORT && ev->decision == GW_DECISION_REPORTED) {
		e->reported = 1;
		gw_engine_enter(e, GW_ENGINE_REPORTED);
		gw_engine_tell_attempt(e, GW_EA_REPORTED, e->to);
	} else if (e->after == AFTER_NEW && ev->decision == GW_DECISION_NEW && e->reported) {
		gw_engine_enter(e, GW_ENGINE_ADOPTED);
		gw_engine_tell_attempt(e, GW_EA_ADOPTED, e->to);
	} else if (e->after == AFTER_NEW && ev->decision == GW_DECISION_NEW) {
		gw_engine_resume(e, e->to);
	} else if (ev->decision != GW_DECISION_OLD || is_new) {
		gw_engine_poison(e, GW_EPOISONED);
	} else if (e->after == AFTER_OLD_UNDO) {
		start_ops(e, GW_ENGINE_UNDOING);
	} else {
		go_back(e);
	}
	return 0;
}

/* The library of 0.5.0 answers a swap with a check, and must then be told to write. */
int gw_engine_on_did(struct gw_engine *e, const struct gw_engine_event *ev)
{
	const int is_ok = gw_op_ok(ev->op, &ev->found), compares_first = ev->op == GW_OP_CHECK || ev->op == GW_OP_SWAP;
	struct rank *r = &e->ranks[ev->rank];

	if (!r->waiting || e->state != (ev->op == GW_OP_UNDO ? GW_ENGINE_UNDOING : GW_ENGINE_WRITING))
		return GW_ESTATE;
	if (ev->op == GW_OP_CHECK && !ev->err && is_ok) {
		order_op(e, ev->rank, GW_OP_WRITE);
		return 0;
	}
	assert(ev->err != GW_EBASE);
	r->waiting = 0;
	r->err = ev->err ? ev->err : is_ok ? 0 : compares_first ? GW_EBASE : GW_EDEVICE;
	e->met_damage |= r->err == GW_EBASE;
	if (gw_engine_all_answered(e))
		gw_engine_op_done(e);
	return 0;
}

/* --- what the island says --- */

/* Nobody that could know what was decided is left: all that can be said is what the memory holds. */
void gw_engine_never_known(struct gw_engine *e)
{
	if (e->state == GW_ENGINE_REPORTED) {
		gw_engine_poison(e, GW_EDOUBT);
		return;
	}
	/* Not proven since it attached: the proof answers that as well. */
	gw_engine_stop(e, GW_EA_POISON, GW_EDOUBT);
	e->claim = GW_VERSION_NONE;
	gw_engine_prove(e, FOR_ATTACH, GW_VERSION_NONE);
}

/* The engine sides hold the lists; this daemon has none. */
static void settle(struct gw_engine *e, enum gw_decision d)
{
	gw_engine_enter(e, GW_ENGINE_SETTLING);
	for (uint32_t i = 0; i < e->wanted; i++) {
		struct gw_engine_action *a = gw_engine_act(e, GW_EA_SETTLE);

		e->ranks[i].waiting = 1;
		a->rank = i;
		a->version = e->claim;
		a->decision = d;
	}
	if (d == GW_DECISION_OLD)
		e->claim = GW_VERSION_NONE; /* the ranks know what they go back to */
	gw_engine_wait_until(e, e->limits.resume_ns);
}

int gw_engine_on_island(struct gw_engine *e, const struct gw_engine_command *c)
{
	int err = c->err ? c->err : GW_EDOUBT, known = c->decision != GW_DECISION_OPEN;

	switch (e->state) {
	case GW_ENGINE_REPORTED:
		if (!known)
			gw_engine_never_known(e);
		else if (c->decision == GW_DECISION_NEW)
			decide(e, GW_DECISION_NEW, AFTER_NEW);
		else
			gw_engine_give_up(e, err, AFTER_OLD_UNDO);
		return 0;
	case GW_ENGINE_DOUBT:
		if (known)
			settle(e, c->decision);
		else
			gw_engine_never_known(e);
		return 0;
	case GW_ENGINE_PAUSING:
		if (!e->hold || c->decision != GW_DECISION_OLD)
			return GW_ESTATE;
		gw_engine_give_up(e, err, AFTER_OLD_RESUME);
		return 0;
	case GW_ENGINE_WRITING:
		if (!e->hold || c->decision != GW_DECISION_OLD)
			return GW_ESTATE;
		e->stop = err;
		return 0;
	default: return GW_ESTATE;
	}
}

int gw_engine_on_go(struct gw_engine *e)
{
	if (e->state == GW_ENGINE_ADOPTED) {
		gw_engine_resume(e, e->to);
		return 0;
	}
	if (e->state != GW_ENGINE_WAITING || e->proving)
		return GW_ESTATE;
	e->waits = e->stopped = 0;
	gw_engine_act(e, GW_EA_ATTACH_OK)->version = e->served;
	gw_engine_enter(e, GW_ENGINE_SERVING);
	return 0;
}

/* What is staged stays so, and can be committed while it waits. */
int gw_engine_on_wait(struct gw_engine *e)
{
	if ((e->state != GW_ENGINE_SERVING && e->state != GW_ENGINE_WAITING && e->state != GW_ENGINE_STAGED) || e->proving)
		return GW_ESTATE;
	if (!e->stopped)
		gw_engine_stop(e, GW_EA_WAIT, 0);
	e->waits = 1;
	if (e->state != GW_ENGINE_STAGED)
		gw_engine_enter(e, GW_ENGINE_WAITING);
	return 0;
}

int gw_engine_on_commit(struct gw_engine *e, const struct gw_engine_command *c)
{
	int soon = e->state == GW_ENGINE_STAGING || e->state == GW_ENGINE_HANDING;

	if (!soon && (e->state != GW_ENGINE_STAGED || e->proving))
		return GW_ESTATE;
	e->hold = c->attempt != NULL;
	if (c->attempt)
		e->attempt = *c->attempt;
	e->commit = soon;
	if (!soon)
		gw_engine_start_pause(e);
	return 0;
}

int gw_engine_on_paused(struct gw_engine *e, const struct gw_engine_event *ev)
{
	if (e->state != GW_ENGINE_PAUSING || ev->version != e->to)
		return GW_ESTATE;
	e->ranks[ev->rank].waiting = 0;
	if (gw_engine_all_answered(e)) {
		e->unanswered_ns[ANSWER_PAUSED] = 0;
		start_ops(e, GW_ENGINE_WRITING);
	}
	return 0;
}

/* What it was told; or, where that was to go back, a version that all say. */
static int on_settled(struct gw_engine *e, const struct gw_engine_event *ev)
{
	if (!e->ranks[ev->rank].waiting)
		return GW_ESTATE;
	if (e->claim == GW_VERSION_NONE)
		e->claim = ev->version;
	e->ranks[ev->rank].waiting = 0;
	if (ev->version != e->claim) {
		e->lost = 1;
		gw_engine_detach(e);
	} else if (gw_engine_all_answered(e)) {
		e->computing = e->wanted;
		gw_engine_prove(e, FOR_ATTACH, e->claim);
	}
	return 0;
}

int gw_engine_on_resumed(struct gw_engine *e, const struct gw_engine_event *ev)
{
	if (e->state == GW_ENGINE_SETTLING)
		return on_settled(e, ev);
	if (e->state != GW_ENGINE_RESUMING || ev->version != e->served)
		return GW_ESTATE;
	if (ev->stalled_ns > e->stalled_ns)
		e->stalled_ns = ev->stalled_ns;
	e->ranks[ev->rank].waiting = 0;
	if (gw_engine_all_answered(e))
		gw_engine_resumed(e);
	return 0;
}
