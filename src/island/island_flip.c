/* This host's engines as a member of their island: island/team.h carried out. */
#include <stdlib.h>
#include <string.h>

#include "base/log.h"
#include "daemon/rollout/island_inside.h"

/* An engine that computes without a daemon attaches to the next one within a tenth of that. */
#define SURE_NS 2000000000ull

/* An event for the team, with what it points to. */
struct gw_island_said {
	struct gw_island_said *next;
	struct gw_team_event ev;
	struct gw_flip_action flip;
};

/* --- what an engine is told --- */

static int is_committing(enum gw_engine_state s)
{
	return s == GW_ENGINE_PAUSING || s == GW_ENGINE_CHECKING || s == GW_ENGINE_WRITING || s == GW_ENGINE_REPORTED ||
	       s == GW_ENGINE_ADOPTED || s == GW_ENGINE_RESUMING || s == GW_ENGINE_UNDOING || s == GW_ENGINE_SETTLING;
}

static void commit(struct gw_island_engine *e, const struct gw_flip_action *a)
{
	struct gw_diag why = {""};
	struct gw_attach_status st;
	int err;

	gw_attach_status(e->attach, &st);
	if (!gw_gates_let(e->island->gates, e->index, st.staged_run, st.staged))
		err = GW_EAGAIN; /* it was ready when this was proposed, and something was staged since */
	else
		err = a->held ? gw_attach_commit_held(e->attach, &a->attempt, &why) : gw_attach_commit(e->attach, &why);
	if (err) /* what was staged is not any more */
		gw_island_over(e, err);
}

static void decide(struct gw_island_engine *e, const struct gw_flip_action *a)
{
	int err = gw_attach_island(e->attach, a->decision, a->err);
	struct gw_attach_status st;

	gw_attach_status(e->attach, &st);
	/* It is told again until it is over; this may have been so before it was told. */
	if (err && !is_committing(st.state) && st.state != GW_ENGINE_DOUBT)
		gw_island_over(e, a->err ? a->err : GW_EDOUBT);
}

/* What is staged goes in all the same, now that nobody need agree. */
static void wait(struct gw_island_engine *e)
{
	struct gw_diag why = {""};
	struct gw_attach_status st;

	e->go = 0; /* else it would begin as soon as its gate is ready for what it was to compute before */
	if (gw_attach_wait(e->attach))
		return;
	gw_attach_status(e->attach, &st);
	if (st.staged != GW_VERSION_NONE)
		(void)gw_attach_commit(e->attach, &why);
}

static void tell(struct gw_island_engine *e, const struct gw_flip_action *a)
{
	switch (a->kind) {
	case GW_FA_COMMIT: commit(e, a); break;
	case GW_FA_DECIDE: decide(e, a); break;
	case GW_FA_GO: gw_island_gates_go(e); break;
	case GW_FA_WAIT: wait(e); break;
	case GW_FA_POISON: (void)gw_attach_island(e->attach, GW_DECISION_OPEN, GW_EDOUBT); break;
	case GW_FA_SEND:
	case GW_FA_PERSIST:
	case GW_FA_TIMER: break; /* the node's */
	}
	gw_island_look(e);
	gw_island_wake(e->island, 0);
}

/* --- the team's events, one after the other --- */

static void carry_out(struct gw_island *i, const struct gw_team_actions *out)
{
	for (size_t k = 0; k < out->n; k++) {
		struct gw_event ev = {.kind = GW_EV_FLIP, .flip = &out->v[k].event};

		if (out->v[k].up)
			gw_core_put(i->core, &ev);
		else
			tell(&i->e[out->v[k].engine], &out->v[k].flip);
	}
}

static void put(struct gw_island *i, const struct gw_team_event *ev)
{
	struct gw_island_said *s = calloc(1, sizeof *s);
	struct gw_team_actions out;

	if (!s) {
		GW_LOG(commit_out_of_memory, NULL);
		abort(); /* crash-only: the engine sides know what to do, and a new daemon asks */
	}
	s->ev = *ev;
	if (ev->flip) {
		s->flip = *ev->flip;
		s->ev.flip = &s->flip;
	}
	*i->last = s;
	i->last = &s->next;
	if (i->stepping)
		return;
	i->stepping = 1;
	while ((s = i->first) != NULL) {
		i->first = s->next;
		if (!i->first)
			i->last = &i->first;
		gw_team_step(&i->team, &s->ev, &out);
		free(s);
		carry_out(i, &out);
	}
	i->stepping = 0;
}

void gw_island_flip(struct gw_island *i, const struct gw_flip_action *a)
{
	struct gw_team_event ev = {.kind = GW_TE_FLIP, .flip = a};

	put(i, &ev);
}

/* --- what the team is told --- */

static unsigned count_engines(const struct gw_island *i)
{
	struct gw_attach_status st;
	unsigned n = 0;

	for (uint32_t k = 0; k < gw_engines_count(i->engines); k++) {
		gw_attach_status(i->e[k].attach, &st);
		n += st.holds != GW_VERSION_NONE || st.state == GW_ENGINE_POISONED;
	}
	return n;
}

/* Those that went on computing without a daemon, and have found this one. */
static unsigned count_back(const struct gw_island *i)
{
	struct gw_attach_status st;
	unsigned n = 0;

	for (uint32_t k = 0; k < gw_engines_count(i->engines); k++) {
		gw_attach_status(i->e[k].attach, &st);
		n += st.holds != GW_VERSION_NONE && st.went_on;
	}
	return n;
}

/* Until when an engine may compute that is not in its place. */
static uint64_t sure_at(const struct gw_island *i, const struct gw_attach_status *st)
{
	uint64_t start = i->engines_before ? i->started_ns + SURE_NS : 0;
	uint64_t gone = st->let_go_ns ? st->let_go_ns + SURE_NS : 0;

	return gone > start ? gone : start;
}

void gw_island_look(struct gw_island_engine *e)
{
	struct gw_team_event ev = {.kind = GW_TE_LOCAL, .engine = e->index};
	struct gw_flip_local *l = &ev.local;
	struct gw_island *i = e->island;
	struct gw_attach_status st;
	int may_commit;

	gw_attach_status(e->attach, &st);
	if (is_committing(st.state) || (st.waits && st.state != GW_ENGINE_WAITING)) {
		if (st.ranks < st.ranks_wanted) /* the gate closes at once, while the other ranks finish the commit */
			gw_gates_engine(i->gates, e->index, &st, 0);
		return;
	}
	may_commit = gw_island_gates_look(e, &st);
	memcpy(l->instance, st.instance, sizeof l->instance);
	memcpy(l->run, st.run, sizeof l->run);
	memcpy(l->staged_run, st.staged_run, sizeof l->staged_run);
	l->served = st.holds;
	l->staged = st.waits ? GW_VERSION_NONE : st.staged;
	l->stages = st.state == GW_ENGINE_STAGING || st.state == GW_ENGINE_HANDING || gw_island_goes_on(e, &st);
	l->unready = !may_commit;
	l->poisoned = st.state == GW_ENGINE_POISONED;
	l->waits = st.waits != 0;
	l->unsure = st.may_compute || st.state == GW_ENGINE_DOUBT;
	if (st.state == GW_ENGINE_DETACHED && gw_loop_now_ns(i->core->loop) < sure_at(i, &st)) {
		l->unsure = 1;
		(void)gw_timer_set(i->core->loop, &i->sure, sure_at(i, &st));
	}
	put(i, &ev);
}

static void sure(void *island)
{
	struct gw_island *i = island;

	for (uint32_t k = 0; k < gw_engines_count(i->engines); k++)
		gw_island_look(&i->e[k]);
	gw_island_count(i);
}

void gw_island_over(struct gw_island_engine *e, int err)
{
	struct gw_team_event ev = {.kind = GW_TE_OVER, .engine = e->index, .err = err};
	int committed = e->island->team.v[e->index].part != GW_TEAM_RESTS;

	gw_island_look(e); /* where nothing was being committed, something may be from here on, and that is not over */
	if (committed)
		put(e->island, &ev);
}

void gw_island_attempt(void *engine, enum gw_engine_state state, const struct gw_attempt *a, uint64_t version)
{
	struct gw_island_engine *e = engine;
	struct gw_team_event ev = {.kind = state == GW_ENGINE_REPORTED ? GW_TE_REPORTED
					   : state == GW_ENGINE_ADOPTED ? GW_TE_ADOPTED : GW_TE_DOUBT,
				   .engine = e->index, .attempt = *a, .version = version};

	put(e->island, &ev);
}

/* --- life --- */

void gw_island_count(struct gw_island *i)
{
	uint8_t n = (uint8_t)count_engines(i);

	if (i->engines_before && count_back(i) >= i->engines_before) {
		i->engines_before = 0;
		sure(i);
		return;
	}
	if (n == i->engines_now || (n < i->engines_before && gw_loop_now_ns(i->core->loop) < i->started_ns + SURE_NS))
		return;
	i->engines_before = 0;
	i->engines_now = n;
	(void)gw_slots_put(&i->core->slots, "engines", (struct gw_bytes){&n, 1}); /* a guess is as good */
}

void gw_island_flip_init(struct gw_island *i)
{
	uint8_t *p = NULL;
	size_t n;

	gw_team_init(&i->team);
	i->last = &i->first;
	i->started_ns = gw_loop_now_ns(i->core->loop);
	i->sure = (struct gw_timer){.fire = sure, .ctx = i};
	if (!gw_store_get(i->core->store, "engines", &p, &n, NULL) && n == 1)
		i->engines_before = i->engines_now = p[0];
	free(p);
}

void gw_island_flip_end(struct gw_island *i)
{
	gw_timer_stop(i->core->loop, &i->sure);
	while (i->first) {
		struct gw_island_said *s = i->first;

		i->first = s->next;
		free(s);
	}
}
