#include <stdlib.h>
#include <string.h>

#include "engine/engine_inside.h"
#include "engine/table.h"

static struct gw_engine_action scratch; /* handed out when memory is gone; the actions are then dropped */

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

/* --- telling --- */

struct gw_engine_action *gw_engine_act(struct gw_engine *e, enum gw_engine_action_kind kind)
{
	struct gw_engine_actions *a = e->out;

	if (a->n == a->cap) {
		size_t cap = a->cap ? a->cap * 2 : 16;
		struct gw_engine_action *v = reallocarray(a->v, cap, sizeof *v);

		if (!v) {
			a->err = GW_ENOMEM;
			return memset(&scratch, 0, sizeof scratch);
		}
		a->v = v;
		a->cap = cap;
	}
	memset(&a->v[a->n], 0, sizeof a->v[0]);
	a->v[a->n].kind = kind;
	return &a->v[a->n++];
}

void gw_engine_enter(struct gw_engine *e, enum gw_engine_state s)
{
	if (e->state != s) {
		e->state = s;
		gw_engine_act(e, GW_EA_STATE);
	}
}

/* Where it is when nothing is under way. */
void gw_engine_rest(struct gw_engine *e)
{
	gw_engine_enter(e, e->served == GW_VERSION_NONE ? GW_ENGINE_POISONED : e->waits ? GW_ENGINE_WAITING : GW_ENGINE_SERVING);
}

void gw_engine_stop(struct gw_engine *e, enum gw_engine_action_kind kind, int err)
{
	gw_engine_act(e, kind)->err = err;
	e->stopped = 1;
	e->waits = e->limits.asks;
}

/* Sets the one timer that counts; earlier ones are stale from here on. */
void gw_engine_wait_until(struct gw_engine *e, uint64_t ns)
{
	struct gw_engine_action *a = gw_engine_act(e, GW_EA_TIMER);

	a->key = ++e->key;
	a->at_ns = e->now_ns + ns;
}

/* An action for each attached rank, whose answers the state then waits for. */
void gw_engine_each_rank(struct gw_engine *e, enum gw_engine_action_kind kind, uint64_t version, enum gw_engine_op op)
{
	for (uint32_t i = 0; i < e->wanted; i++) {
		struct gw_engine_action *a;

		e->ranks[i].waiting = e->ranks[i].up;
		if (!e->ranks[i].up)
			continue;
		a = gw_engine_act(e, kind);
		a->rank = i;
		a->version = version;
		a->op = op;
	}
}

int gw_engine_all_answered(const struct gw_engine *e)
{
	for (uint32_t i = 0; i < e->wanted; i++)
		if (e->ranks[i].waiting)
			return 0;
	return 1;
}

void gw_engine_tell_failed(struct gw_engine *e, uint64_t version, int err)
{
	struct gw_engine_action *a = gw_engine_act(e, GW_EA_FAILED);

	a->version = version;
	a->err = err;
}

void gw_engine_prove(struct gw_engine *e, enum purpose purpose, uint64_t version)
{
	struct gw_engine_action *a = gw_engine_act(e, GW_EA_PROVE);

	a->key = ++e->key;
	a->version = version;
	a->staged = purpose == FOR_ANCHOR;
	e->proving = 1;
	e->purpose = purpose;
	if (purpose != FOR_POISON && purpose != FOR_SCRUB)
		gw_engine_enter(e, GW_ENGINE_PROVING);
}

void gw_engine_unstage(struct gw_engine *e)
{
	gw_engine_act(e, GW_EA_UNSTAGE);
	e->staged = GW_VERSION_NONE;
	e->to = GW_VERSION_NONE;
	e->commit = 0;
}

/* --- ends --- */

void gw_engine_detach(struct gw_engine *e)
{
	uint64_t to = e->to;

	if (e->staged != GW_VERSION_NONE || to != GW_VERSION_NONE)
		gw_engine_unstage(e);
	if (to != GW_VERSION_NONE)
		gw_engine_tell_failed(e, to, e->failed ? e->failed : GW_ECLOSED);
	gw_engine_each_rank(e, GW_EA_LET_GO, 0, GW_OP_NONE);
	free(e->ranks);
	e->ranks = NULL;
	e->wanted = e->up = 0;
	e->served = e->claim = GW_VERSION_NONE;
	e->failed = e->lost = e->proving = e->hold = e->stop = e->reported = e->waits = e->stopped = 0;
	e->doubts = e->computing = 0;
	e->key++;
	gw_engine_enter(e, GW_ENGINE_DETACHED);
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
	e->proving = 0;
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
		break;
	}
	return 0;
}

/* --- staging --- */

static int on_stage(struct gw_engine *e, const struct gw_engine_event *ev)
{
	struct gw_engine_action *a;
	int cure = e->state == GW_ENGINE_POISONED && ev->anchor, behind = e->state == GW_ENGINE_WAITING && e->stopped;

	if ((e->state != GW_ENGINE_SERVING && e->state != GW_ENGINE_STAGED && !cure && !behind) || e->proving)
		return GW_ESTATE;
	e->to = ev->version;
	e->commit = 0;
	e->failed = 0;
	e->asked_ns = e->now_ns;
	gw_engine_enter(e, GW_ENGINE_STAGING);
	a = gw_engine_act(e, GW_EA_STAGE);
	a->key = ++e->key;
	a->version = ev->version;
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

static int on_listed(struct gw_engine *e, const struct gw_engine_event *ev)
{
	if (e->state != GW_ENGINE_STAGING || ev->key != e->key)
		return GW_ESTATE;
	if (ev->err) {
		stage_failed(e, ev->err);
		return 0;
	}
	e->staged = e->to;
	gw_engine_enter(e, GW_ENGINE_HANDING);
	gw_engine_each_rank(e, GW_EA_HAND, e->to, GW_OP_NONE);
	gw_engine_wait_until(e, e->limits.hand_ns);
	return 0;
}

static void hand_failed(struct gw_engine *e, int err)
{
	uint64_t to = e->to;

	gw_engine_unstage(e);
	gw_engine_rest(e);
	gw_engine_tell_failed(e, to, err);
}

static int on_taken(struct gw_engine *e, const struct gw_engine_event *ev)
{
	if (e->state != GW_ENGINE_HANDING || ev->version != e->to || !e->ranks[ev->rank].waiting)
		return GW_ESTATE;
	if (ev->kind == GW_EE_PREPARING) {
		gw_engine_wait_until(e, e->limits.hand_ns);
		return 0;
	}
	if (ev->err) {
		hand_failed(e, ev->err);
		return 0;
	}
	e->ranks[ev->rank].waiting = 0;
	if (!gw_engine_all_answered(e))
		return 0;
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
	case GW_ENGINE_CHECKING:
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
	case GW_ENGINE_CHECKING:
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

int gw_engine_may_reload(const struct gw_engine *e)
{
	int stopped = e->stopped && (e->state == GW_ENGINE_WAITING || e->state == GW_ENGINE_POISONED);

	return (e->state == GW_ENGINE_SERVING || stopped) && !e->proving;
}

static int on_poison(struct gw_engine *e, const struct gw_engine_event *ev)
{
	if (!gw_engine_may_reload(e))
		return GW_ESTATE;
	gw_engine_poison(e, ev->err);
	return 0;
}

/* They come back claiming it, and are proven as any engine. */
static int on_reload(struct gw_engine *e, const struct gw_engine_event *ev)
{
	if (!gw_engine_may_reload(e))
		return GW_ESTATE;
	gw_engine_each_rank(e, GW_EA_RELOAD, ev->version, GW_OP_NONE);
	gw_engine_detach(e);
	return 0;
}

static int on_scrub(struct gw_engine *e)
{
	if (e->state != GW_ENGINE_SERVING || e->proving)
		return GW_ESTATE;
	gw_engine_prove(e, FOR_SCRUB, e->served);
	return 0;
}

static int dispatch(struct gw_engine *e, const struct gw_engine_event *ev)
{
	switch (ev->kind) {
	case GW_EE_RANK_UP: return on_rank_up(e, ev);
	case GW_EE_RANK_DOWN: return on_rank_down(e, ev);
	case GW_EE_PROVED: return on_proved(e, ev);
	case GW_EE_STAGE: return on_stage(e, ev);
	case GW_EE_LISTED: return on_listed(e, ev);
	case GW_EE_COMMIT: return gw_engine_on_commit(e, ev);
	case GW_EE_ISLAND: return gw_engine_on_island(e, ev);
	case GW_EE_GO: return gw_engine_on_go(e);
	case GW_EE_WAIT: return gw_engine_on_wait(e);
	case GW_EE_UNSTAGE: return on_unstage(e);
	case GW_EE_RELOAD: return on_reload(e, ev);
	case GW_EE_POISON: return on_poison(e, ev);
	case GW_EE_SCRUB: return on_scrub(e);
	case GW_EE_DECIDED: return gw_engine_on_decided(e, ev);
	case GW_EE_TIMER: return on_timer(e, ev);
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

int gw_engine_step(struct gw_engine *e, const struct gw_engine_event *ev, struct gw_engine_actions *out)
{
	int err;

	e->now_ns = ev->now_ns;
	e->out = out;
	err = dispatch(e, ev);
	e->out = NULL;
	return err ? err : out->err;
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
		[GW_ENGINE_PAUSING] = "pausing",   [GW_ENGINE_CHECKING] = "checking", [GW_ENGINE_WRITING] = "writing",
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

int gw_engine_waits(const struct gw_engine *e)
{
	return e->waits && e->served != GW_VERSION_NONE;
}

uint32_t gw_engine_ranks(const struct gw_engine *e)
{
	return e->up;
}

uint32_t gw_engine_ranks_wanted(const struct gw_engine *e)
{
	return e->wanted;
}
