/* The actions and changes of state that all parts of the state machine use. */
#include <stdlib.h>
#include <string.h>

#include "engine/engine_inside.h"

static struct gw_engine_action scratch; /* This is returned if memory runs out, and the step then fails. */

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

/* Enters the state in which nothing is under way. */
void gw_engine_rest(struct gw_engine *e)
{
	gw_engine_enter(e, e->served == GW_VERSION_NONE ? GW_ENGINE_POISONED
			   : e->waits			? GW_ENGINE_WAITING
							: GW_ENGINE_SERVING);
}

void gw_engine_stop(struct gw_engine *e, enum gw_engine_action_kind kind, int err)
{
	gw_engine_act(e, kind)->err = err;
	e->stopped = 1;
	e->announced = GW_ENGINE_DETACHED;
	e->waits = e->limits.asks;
}

/* Sets the one timer that counts; earlier ones are stale from here on. */
void gw_engine_wait_until(struct gw_engine *e, uint64_t ns)
{
	struct gw_engine_action *a = gw_engine_act(e, GW_EA_TIMER);

	a->key = ++e->key;
	a->at_ns = e->now_ns + ns;
}

/* Adds an action for each attached rank, and expects an answer from each. */
void gw_engine_each_rank(struct gw_engine *e, enum gw_engine_action_kind kind, uint64_t version)
{
	for (uint32_t i = 0; i < e->wanted; i++) {
		struct gw_engine_action *a;

		e->ranks[i].waiting = e->ranks[i].up;
		if (!e->ranks[i].up)
			continue;
		a = gw_engine_act(e, kind);
		a->rank = i;
		a->version = version;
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
	if (e->staged != GW_VERSION_NONE)
		gw_engine_act(e, GW_EA_TRIM);
	e->staged = GW_VERSION_NONE;
	e->to = GW_VERSION_NONE;
	e->commit = 0;
}

void gw_engine_detach(struct gw_engine *e)
{
	const int was_scrubbing = e->proving && e->purpose == FOR_SCRUB;
	const uint64_t to = e->to;

	if (e->staged != GW_VERSION_NONE || to != GW_VERSION_NONE)
		gw_engine_unstage(e);
	if (to != GW_VERSION_NONE)
		gw_engine_tell_failed(e, to, e->failed ? e->failed : GW_ECLOSED);
	gw_engine_each_rank(e, GW_EA_LET_GO, 0);
	free(e->ranks);
	e->ranks = NULL;
	e->wanted = e->up = 0;
	e->served = e->claim = GW_VERSION_NONE;
	e->failed = e->lost = e->proving = e->hold = e->stop = e->reported = e->waits = e->stopped = 0;
	e->doubts = e->computing = 0;
	e->key++;
	e->announced = GW_ENGINE_DETACHED;
	memset(e->unanswered_ns, 0, sizeof e->unanswered_ns);
	gw_engine_enter(e, GW_ENGINE_DETACHED);
	if (was_scrubbing)
		gw_engine_act(e, GW_EA_SCRUBBED)->err = GW_ECLOSED;
}
