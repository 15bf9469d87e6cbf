/*
 * The commit decision. Engines report to the team (island/team.h), which makes them one participant of the two-phase
 * commit (island/flip.h). The protocol's answers return through the team to the engines. One queue orders all of it.
 */
#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "island/inner.h"

/* An engine that computes without a daemon attaches to the next one within a tenth of that. */
#define SURE_NS 2000000000ull

/* An event for the team, or for the protocol if for_flip is set, with what it points to. */
struct gw_island_said {
	struct gw_island_said *next;
	int for_flip;
	struct gw_team_event ev;
	struct gw_flip_action flip;
	struct gw_flip_event flip_ev;
	uint8_t host[32];
};

/* --- what an engine is told --- */

static int is_committing(enum gw_engine_state s)
{
	return s == GW_ENGINE_PAUSING || s == GW_ENGINE_WRITING || s == GW_ENGINE_REPORTED || s == GW_ENGINE_ADOPTED ||
	       s == GW_ENGINE_RESUMING || s == GW_ENGINE_UNDOING || s == GW_ENGINE_SETTLING;
}

static void commit(struct gw_island_engine *e, const struct gw_flip_action *a)
{
	struct gw_engine_status st;
	int err;

	gw_island_status(e, &st);
	if (!gw_island_gate_allows(e, st.staged_run, st.staged))
		err = GW_EAGAIN; /* it was ready when this was proposed, and something was staged since */
	else
		err = gw_island_command(e, (struct gw_engine_command){.kind = GW_EC_COMMIT, .attempt = a->held ? &a->attempt : NULL});
	if (err) /* what was staged is not any more */
		gw_island_over(e, err);
}

static int pass_decision(struct gw_island_engine *e, enum gw_decision d, int err)
{
	return gw_island_command(e, (struct gw_engine_command){.kind = GW_EC_DECIDE, .decision = d, .err = err});
}

static void decide(struct gw_island_engine *e, const struct gw_flip_action *a)
{
	int err = pass_decision(e, a->decision, a->err);
	struct gw_engine_status st;

	gw_island_status(e, &st);
	/* It is told again until it is over; this may have been so before it was told. */
	if (err && !is_committing(st.state) && st.state != GW_ENGINE_DOUBT)
		gw_island_over(e, a->err ? a->err : GW_EDOUBT);
}

/* What is staged goes in all the same, now that nobody need agree. */
static void wait(struct gw_island_engine *e)
{
	struct gw_engine_status st;

	e->go = 0; /* else it would begin as soon as its gate is ready for what it was to compute before */
	if (gw_island_order(e, GW_EC_WAIT))
		return;
	gw_island_status(e, &st);
	if (st.staged != GW_VERSION_NONE)
		(void)gw_island_order(e, GW_EC_COMMIT);
}

static void tell(struct gw_island_engine *e, const struct gw_flip_action *a)
{
	switch (a->kind) {
	case GW_FA_COMMIT: commit(e, a); break;
	case GW_FA_DECIDE: decide(e, a); break;
	case GW_FA_GO:
		/* A host without peers answers every look at a waiting engine with GO, so only the gate may prompt the next. */
		if (e->go && !gw_flip_others(e->island->flip))
			return;
		gw_island_gates_go(e);
		break;
	case GW_FA_WAIT: wait(e); break;
	case GW_FA_POISON: (void)pass_decision(e, GW_DECISION_OPEN, GW_EDOUBT); break;
	case GW_FA_SEND:
	case GW_FA_PERSIST:
	case GW_FA_TIMER: break; /* carried out in step_flip */
	}
	gw_island_look(e);
	gw_island_wake(e->island, 0);
}

/* --- the queue --- */

static void enqueue(struct gw_island *i, const struct gw_island_said *given)
{
	struct gw_island_said *s = malloc(sizeof *s);

	if (!s) {
		i->cfg.ports->host.out_of_memory(i->cfg.ctx);
		return;
	}
	*s = *given;
	*i->last = s;
	i->last = &s->next;
}

/* Messages, commits and decisions rely on the record of decisions. While the disk refuses that record they are dropped,
 * and the protocol repeats them or times out. It would do neither for a lone engine's commit, which needs no record. */
static void step_flip(struct gw_island *i, struct gw_flip_event ev)
{
	const struct gw_island_host_ports *host = &i->cfg.ports->host;
	struct gw_flip_actions *out = &i->flip_actions;
	int err;

	ev.now_ns = gw_island_now_ns(i);
	out->n = 0;
	err = gw_flip_step(i->flip, &ev, out);
	for (size_t k = 0; k < out->n && err != GW_ENOMEM; k++) {
		const struct gw_flip_action *a = &out->v[k];
		const int relies = a->kind == GW_FA_SEND || (a->kind == GW_FA_COMMIT && a->held) || a->kind == GW_FA_DECIDE;

		if (relies && !host->is_durable(i->cfg.ctx, GW_ISLAND_SLOT_DECISIONS))
			continue;
		if (a->kind == GW_FA_SEND)
			host->send(i->cfg.ctx, a->host, &a->msg);
		else if (a->kind == GW_FA_PERSIST)
			err = host->store(i->cfg.ctx, GW_ISLAND_SLOT_DECISIONS, a->data);
		else if (a->kind == GW_FA_TIMER)
			gw_island_due(i, GW_ISLAND_DUE_FLIP, a->at_ns);
		else
			enqueue(i, &(struct gw_island_said){.ev.kind = GW_TE_FLIP, .flip = *a});
	}
	if (err == GW_ENOMEM)
		host->out_of_memory(i->cfg.ctx);
}

static void step_team(struct gw_island *i, const struct gw_team_event *ev)
{
	struct gw_team_actions out;

	gw_team_step(&i->team, ev, &out);
	for (size_t k = 0; k < out.n; k++)
		if (out.v[k].up)
			step_flip(i, out.v[k].event);
		else
			tell(&i->e[out.v[k].engine], &out.v[k].flip);
}

/* Ports may call back at any time, so an event that arises during a step waits for the end of that step. */
static void run_queue(struct gw_island *i, const struct gw_island_said *given)
{
	struct gw_island_said *s;

	if (i->stopped)
		return;
	enqueue(i, given);
	if (i->stepping)
		return;
	i->stepping = 1;
	while ((s = i->first) != NULL) {
		i->first = s->next;
		if (!i->first)
			i->last = &i->first;
		s->ev.flip = &s->flip;
		s->flip_ev.host = s->host;
		if (s->for_flip)
			step_flip(i, s->flip_ev);
		else
			step_team(i, &s->ev);
		free(s);
		if (!i->first)
			gw_island_gates_follow_peers(i);
	}
	i->stepping = 0;
}

static void put(struct gw_island *i, const struct gw_team_event *ev)
{
	run_queue(i, &(struct gw_island_said){.ev = *ev});
}

void gw_island_step_flip(struct gw_island *i, const struct gw_flip_event *ev)
{
	struct gw_island_said s = {.for_flip = 1, .flip_ev = *ev};

	assert(!ev->msg || !i->stepping); /* Messages are not copied, so they must never wait. */
	if (ev->host)
		memcpy(s.host, ev->host, sizeof s.host);
	run_queue(i, &s);
}

/* --- what the team is told --- */

static unsigned count_engines(const struct gw_island *i)
{
	struct gw_engine_status st;
	unsigned n = 0;

	for (uint32_t k = 0; k < i->cfg.engines; k++) {
		gw_island_status(&i->e[k], &st);
		n += st.holds != GW_VERSION_NONE || st.state == GW_ENGINE_POISONED;
	}
	return n;
}

/* Those that went on computing without a daemon, and have found this one. */
static unsigned count_back(const struct gw_island *i)
{
	struct gw_engine_status st;
	unsigned n = 0;

	for (uint32_t k = 0; k < i->cfg.engines; k++) {
		gw_island_status(&i->e[k], &st);
		n += st.holds != GW_VERSION_NONE && st.went_on;
	}
	return n;
}

/* Until when an engine may compute that is not in its place. */
static uint64_t sure_at(const struct gw_island *i, const struct gw_engine_status *st)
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
	struct gw_engine_status st;
	int may_commit;

	gw_island_status(e, &st);
	if (is_committing(st.state) || (st.waits && st.state != GW_ENGINE_WAITING)) {
		if (st.ranks < st.ranks_wanted) /* the gate closes at once, while the other ranks finish the commit */
			i->cfg.ports->engine.gate_update(i->cfg.ctx, e->index, 0);
		return;
	}
	if (gw_island_is_beyond_stop(i, st.staged_run, st.staged)) /* It is about to be dropped. */
		st.staged = GW_VERSION_NONE;
	may_commit = gw_island_gates_look(e, &st);
	memcpy(l->instance, st.instance, sizeof l->instance);
	memcpy(l->run, st.run, sizeof l->run);
	memcpy(l->staged_run, st.staged_run, sizeof l->staged_run);
	l->served = st.holds;
	l->staged = st.waits ? GW_VERSION_NONE : st.staged;
	l->stages = st.state == GW_ENGINE_STAGING || st.state == GW_ENGINE_HANDING || gw_island_goes_on(e, &st);
	l->stages |= st.holds == GW_VERSION_NONE && gw_island_loads(i); /* so that the last host goes on serving */
	l->unready = !may_commit;
	l->poisoned = st.state == GW_ENGINE_POISONED;
	l->waits = st.waits != 0;
	l->unsure = st.may_compute || st.state == GW_ENGINE_DOUBT;
	if (st.state == GW_ENGINE_DETACHED && gw_island_now_ns(i) < sure_at(i, &st)) {
		l->unsure = 1;
		gw_island_due(i, GW_ISLAND_DUE_SURE, sure_at(i, &st));
	}
	put(i, &ev);
}

void gw_island_sure(struct gw_island *i)
{
	for (uint32_t k = 0; k < i->cfg.engines; k++)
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

void gw_island_engine_attempt(struct gw_island *i, uint32_t engine, enum gw_engine_state state,
			      const struct gw_attempt *a, uint64_t version)
{
	struct gw_team_event ev = {.kind = state == GW_ENGINE_REPORTED ? GW_TE_REPORTED
					   : state == GW_ENGINE_ADOPTED ? GW_TE_ADOPTED : GW_TE_DOUBT,
				   .engine = engine, .attempt = *a, .version = version};

	put(i, &ev);
}

/* --- life --- */

void gw_island_count(struct gw_island *i)
{
	uint8_t n = (uint8_t)count_engines(i);

	if (i->engines_before && count_back(i) >= i->engines_before) {
		i->engines_before = 0;
		gw_island_sure(i);
		return;
	}
	if (n == i->engines_now || (n < i->engines_before && gw_island_now_ns(i) < i->started_ns + SURE_NS))
		return;
	i->engines_before = 0;
	i->engines_now = n;
	(void)i->cfg.ports->host.store(i->cfg.ctx, GW_ISLAND_SLOT_ENGINES, (struct gw_bytes){&n, 1}); /* a guess is as good */
}

void gw_island_flip_end(struct gw_island *i)
{
	gw_flip_free(i->flip);
	free(i->flip_actions.v);
	while (i->first) {
		struct gw_island_said *s = i->first;

		i->first = s->next;
		free(s);
	}
}
