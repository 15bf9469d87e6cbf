#include "island/team.h"

#include <assert.h>
#include <string.h>

#include "base/err.h"
#include "engine/table.h"

static const uint8_t nobody[16];

void gw_team_init(struct gw_team *t)
{
	memset(t, 0, sizeof *t);
	for (uint32_t i = 0; i < GW_TEAM_MAX; i++)
		t->v[i].local.served = t->v[i].local.staged = GW_VERSION_NONE;
}

/* --- telling --- */

static struct gw_team_action *act(struct gw_team_actions *out)
{
	assert(out->n < GW_TEAM_ACTIONS_MAX);
	memset(&out->v[out->n], 0, sizeof out->v[0]);
	return &out->v[out->n++];
}

static struct gw_flip_event *up(struct gw_team_actions *out, enum gw_flip_event_kind kind)
{
	struct gw_team_action *a = act(out);

	a->up = 1;
	a->event.kind = kind;
	return &a->event;
}

static struct gw_flip_action *down(struct gw_team_actions *out, uint32_t engine, enum gw_flip_action_kind kind)
{
	struct gw_team_action *a = act(out);

	a->engine = engine;
	a->flip.kind = kind;
	return &a->flip;
}

/* --- the front --- */

static int is_there(const struct gw_team_engine *e)
{
	return memcmp(e->local.instance, nobody, sizeof nobody) != 0;
}

static int holds(const struct gw_team_engine *e)
{
	return is_there(e) && e->local.served != GW_VERSION_NONE && !e->local.poisoned;
}

/* Of two that hold a version: one that computes before one that waits, then the later version, as in flip. */
static int compare(const struct gw_flip_local *a, const struct gw_flip_local *b)
{
	int c = (int)b->waits - (int)a->waits;

	if (!c)
		c = memcmp(a->run, b->run, sizeof a->run);
	return c ? c : a->served > b->served ? 1 : a->served < b->served ? -1 : 0;
}

/* One of the front, or NULL. */
static const struct gw_flip_local *front(const struct gw_team *t)
{
	const struct gw_flip_local *best = NULL;

	for (uint32_t i = 0; i < GW_TEAM_MAX; i++)
		if (holds(&t->v[i]) && (!best || compare(&t->v[i].local, best) > 0))
			best = &t->v[i].local;
	return best;
}

int gw_team_is_front(const struct gw_team *t, uint32_t engine)
{
	const struct gw_flip_local *f = front(t);

	return f && holds(&t->v[engine]) && !compare(&t->v[engine].local, f);
}

int gw_team_holds(const struct gw_team *t, uint8_t run[16], uint64_t *version)
{
	const struct gw_flip_local *f = front(t);

	if (!f)
		return 0;
	memcpy(run, f->run, 16);
	*version = f->served;
	return 1;
}

int gw_team_waits(const struct gw_team *t)
{
	const struct gw_flip_local *f = front(t);

	return f && f->waits;
}

/* --- what flip hears of them --- */

static void add_staged(struct gw_flip_local *sum, const struct gw_flip_local *l)
{
	if (!sum->several || (sum->staged == l->staged && !memcmp(sum->staged_run, l->staged_run, 16))) {
		sum->staged = l->staged;
		memcpy(sum->staged_run, l->staged_run, 16);
	} else {
		sum->staged = GW_VERSION_NONE;
	}
	sum->stages |= l->stages;
	sum->unready |= l->unready;
}

static struct gw_flip_local sum_of(struct gw_team *t)
{
	struct gw_flip_local sum = {.served = GW_VERSION_NONE, .staged = GW_VERSION_NONE};
	const struct gw_flip_local *f = front(t);
	unsigned n = 0, there = 0;

	for (uint32_t i = 0; i < GW_TEAM_MAX; i++) {
		const struct gw_team_engine *e = &t->v[i];

		sum.unsure |= e->local.unsure;
		sum.stages |= e->local.stages && !f;
		sum.poisoned |= is_there(e) && e->local.poisoned && !f;
		if (is_there(e) && !there++ && !memcmp(t->instance, nobody, 16))
			memcpy(t->instance, e->local.instance, 16);
		if (!gw_team_is_front(t, i))
			continue;
		sum.several = n > 0;
		add_staged(&sum, &e->local);
		n++;
	}
	if (!there)
		memset(t->instance, 0, sizeof t->instance);
	memcpy(sum.instance, t->instance, 16);
	sum.several = n > 1;
	if (f) {
		sum.served = f->served;
		sum.waits = f->waits;
		memcpy(sum.run, f->run, 16);
	}
	return sum;
}

static void doubt(struct gw_team *t, uint32_t engine, const struct gw_attempt *a, uint64_t version, struct gw_team_actions *out)
{
	struct gw_flip_event *ev = up(out, GW_FE_DOUBT);

	t->busy = t->reported = 1;
	t->failed = 0;
	t->attempt = ev->attempt = *a;
	ev->version = version;
	t->v[engine].part = GW_TEAM_REPORTED;
}

/* An engine that computes with another version than the front has been left behind; one that waits with the front's may begin. */
static void level(struct gw_team *t, struct gw_team_actions *out)
{
	const struct gw_flip_local *f = front(t);

	for (uint32_t i = 0; f && !f->waits && i < GW_TEAM_MAX; i++) {
		struct gw_flip_local *l = &t->v[i].local;
		int same = l->served == f->served && !memcmp(l->run, f->run, 16);

		if (!holds(&t->v[i]) || t->v[i].part != GW_TEAM_RESTS || same == !l->waits)
			continue;
		(void)down(out, i, same ? GW_FA_GO : GW_FA_WAIT);
		l->waits = !same;
	}
}

/* Nothing is being committed. over: that has just ended, with *over. */
static void rest(struct gw_team *t, const int *over, struct gw_team_actions *out)
{
	level(t, out);
	up(out, GW_FE_LOCAL)->local = sum_of(t);
	if (over)
		up(out, GW_FE_OVER)->err = *over;
	for (uint32_t i = 0; i < GW_TEAM_MAX && !t->busy; i++)
		if (t->v[i].part == GW_TEAM_IN_LINE)
			doubt(t, i, &t->v[i].doubt, t->v[i].doubt_to, out);
}

/* --- a commit --- */

static unsigned count(const struct gw_team *t, enum gw_team_part part)
{
	unsigned n = 0;

	for (uint32_t i = 0; i < GW_TEAM_MAX; i++)
		n += t->v[i].part == part;
	return n;
}

static void decide(struct gw_team *t, const struct gw_flip_action *a, struct gw_team_actions *out)
{
	for (uint32_t i = 0; i < GW_TEAM_MAX; i++) {
		enum gw_team_part p = t->v[i].part;

		if (p == GW_TEAM_REPORTED || (p == GW_TEAM_COMMITS && a->decision == GW_DECISION_OLD))
			*down(out, i, a->kind) = *a;
	}
}

static void give_up(struct gw_team *t, int err, struct gw_team_actions *out)
{
	struct gw_flip_action old = {.kind = GW_FA_DECIDE, .decision = GW_DECISION_OLD, .err = err};

	t->failed = err;
	decide(t, &old, out);
}

/* After one went a step further, or out of it. */
static void look(struct gw_team *t, struct gw_team_actions *out)
{
	unsigned commit = count(t, GW_TEAM_COMMITS), reported = count(t, GW_TEAM_REPORTED), adopted = count(t, GW_TEAM_ADOPTED);

	if (!commit && !reported && !adopted) {
		int failed = t->failed;

		t->busy = t->reported = t->failed = 0;
		rest(t, &failed, out);
	} else if (!commit && !t->failed && !t->reported) {
		t->reported = 1;
		(void)up(out, GW_FE_REPORTED);
	} else if (!commit && !reported) {
		(void)up(out, GW_FE_ADOPTED);
	}
}

static void on_over(struct gw_team *t, uint32_t engine, int err, struct gw_team_actions *out)
{
	enum gw_team_part was = t->v[engine].part;

	t->v[engine].part = GW_TEAM_RESTS;
	if (was == GW_TEAM_RESTS || was == GW_TEAM_IN_LINE)
		return;
	if (err && !t->reported && !t->failed)
		give_up(t, err, out);
	else if (err && !count(t, GW_TEAM_COMMITS) && !count(t, GW_TEAM_REPORTED) && !count(t, GW_TEAM_ADOPTED))
		t->failed = err; /* the last one */
	look(t, out);
}

/* --- what the island says --- */

static void commit(struct gw_team *t, const struct gw_flip_action *a, struct gw_team_actions *out)
{
	if (t->busy || sum_of(t).staged == GW_VERSION_NONE) {
		up(out, GW_FE_OVER)->err = GW_EAGAIN;
		return;
	}
	for (uint32_t i = 0; i < GW_TEAM_MAX; i++)
		if (gw_team_is_front(t, i)) {
			t->v[i].part = GW_TEAM_COMMITS;
			*down(out, i, a->kind) = *a;
		}
	t->busy = 1;
	t->reported = !a->held; /* nobody waits for a report */
	t->failed = 0;
}

/* All engines of the front count as waiting at once. Otherwise level() would restart the first one that reports its
 * stop, because the others still seem to serve its version. */
static void note_stops(struct gw_team *t, const struct gw_team_actions *stops)
{
	for (size_t k = 0; k < stops->n; k++) {
		struct gw_flip_local *l = &t->v[stops->v[k].engine].local;

		l->waits = 1;
		l->staged = GW_VERSION_NONE;
	}
}

static void on_flip(struct gw_team *t, const struct gw_flip_action *a, struct gw_team_actions *out)
{
	switch (a->kind) {
	case GW_FA_COMMIT: commit(t, a, out); return;
	case GW_FA_DECIDE:
		/* It is over, or the order to commit never came. What is staged then stays so, and flip must hear that. */
		if (!t->busy) {
			rest(t, &(int){a->err ? a->err : GW_EDOUBT}, out);
			return;
		}
		if (a->decision == GW_DECISION_OLD && !t->failed)
			t->failed = a->err ? a->err : GW_EDOUBT;
		decide(t, a, out);
		return;
	case GW_FA_GO:
	case GW_FA_WAIT:
		for (uint32_t i = 0; i < GW_TEAM_MAX; i++)
			if (t->busy ? t->v[i].part == GW_TEAM_ADOPTED : gw_team_is_front(t, i))
				*down(out, i, a->kind) = *a;
		if (a->kind == GW_FA_WAIT && !t->busy)
			note_stops(t, out);
		return;
	case GW_FA_POISON:
		for (uint32_t i = 0; i < GW_TEAM_MAX; i++)
			if (t->v[i].part == GW_TEAM_REPORTED) {
				t->v[i].part = GW_TEAM_RESTS;
				*down(out, i, a->kind) = *a;
			}
		t->busy = t->reported = 0; /* what the engines are now they say */
		return;
	default: return;
	}
}

void gw_team_step(struct gw_team *t, const struct gw_team_event *ev, struct gw_team_actions *out)
{
	struct gw_team_engine *e = &t->v[ev->engine];

	out->n = 0;
	switch (ev->kind) {
	case GW_TE_LOCAL:
		e->local = ev->local;
		if (!t->busy)
			rest(t, NULL, out);
		return;
	case GW_TE_REPORTED:
	case GW_TE_ADOPTED:
		if (e->part != (ev->kind == GW_TE_REPORTED ? GW_TEAM_COMMITS : GW_TEAM_REPORTED))
			return;
		e->part = ev->kind == GW_TE_REPORTED ? GW_TEAM_REPORTED : GW_TEAM_ADOPTED;
		if (t->failed && ev->kind == GW_TE_REPORTED)
			give_up(t, t->failed, out);
		else
			look(t, out);
		return;
	case GW_TE_OVER: on_over(t, ev->engine, ev->err, out); return;
	case GW_TE_DOUBT:
		e->doubt = ev->attempt;
		e->doubt_to = ev->version;
		e->part = GW_TEAM_IN_LINE;
		if (!t->busy)
			rest(t, NULL, out);
		else if (t->reported && gw_attempt_equal(&t->attempt, &ev->attempt))
			e->part = GW_TEAM_REPORTED;
		return;
	case GW_TE_FLIP: on_flip(t, ev->flip, out); return;
	}
}
