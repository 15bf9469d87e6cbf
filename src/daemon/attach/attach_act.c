#include "daemon/attach/attach_inside.h"

#include <assert.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/log.h"
#include "base/num.h"
#include "daemon/common/tally.h"

/* --- telling the rest of the daemon, after the machine has come to rest --- */

static struct gw_attach_note *note(struct gw_attach *a, enum gw_attach_note_kind kind)
{
	struct gw_attach_note *n;

	if (a->note_n == a->note_cap) {
		size_t cap = a->note_cap ? a->note_cap * 2 : 8;
		struct gw_attach_note *v = reallocarray(a->notes, cap, sizeof *v);
		static struct gw_attach_note lost;

		if (!v) /* the state that status tells stays right */
			return &lost;
		a->notes = v;
		a->note_cap = cap;
	}
	n = &a->notes[a->note_n++];
	memset(n, 0, sizeof *n);
	n->kind = kind;
	return n;
}

static void tell(struct gw_attach *a, const struct gw_attach_note *n)
{
	const struct gw_attach_hooks *h = &a->cfg.hooks;

	switch (n->kind) {
	case GW_NOTE_SERVED:
		if (h->served && a->group)
			h->served(h->ctx, gw_table_run(a->group->table), n->version, n->computes);
		break;
	case GW_NOTE_STAGED:
		if (h->staged)
			h->staged(h->ctx, n->version);
		break;
	case GW_NOTE_FAILED:
		if (h->failed)
			h->failed(h->ctx, n->version, n->err, n->text);
		break;
	case GW_NOTE_CHANGED:
		if (h->changed)
			h->changed(h->ctx);
		break;
	case GW_NOTE_SCRUBBED:
		if (h->scrubbed)
			h->scrubbed(h->ctx, n->err, n->text);
		break;
	case GW_NOTE_ATTEMPT:
		if (h->attempt)
			h->attempt(h->ctx, n->state, &n->attempt, n->version);
		break;
	}
}

static void tell_all(struct gw_attach *a)
{
	while (a->note_n > 0) {
		struct gw_attach_note n = a->notes[0];

		memmove(a->notes, a->notes + 1, --a->note_n * sizeof *a->notes);
		tell(a, &n);
	}
}

/* --- carrying out what the machine says --- */

static int push(struct gw_attach *a, const struct gw_engine_event *ev, int first)
{
	if (a->event_n == a->event_cap) {
		size_t cap = a->event_cap ? a->event_cap * 2 : 16;
		struct gw_engine_event *v = reallocarray(a->events, cap, sizeof *v);

		if (!v)
			return GW_ENOMEM;
		a->events = v;
		a->event_cap = cap;
	}
	if (first) {
		memmove(a->events + 1, a->events, a->event_n * sizeof *a->events);
		a->events[0] = *ev;
	} else {
		a->events[a->event_n] = *ev;
	}
	a->event_n++;
	return 0;
}

/* An event that must not be lost: without memory for it the machine would wait for ever. */
static void push_surely(struct gw_attach *a, const struct gw_engine_event *ev, int first)
{
	if (push(a, ev, first)) {
		GW_LOG(commit_out_of_memory, NULL);
		/* The engine puts its memory right, and a new daemon verifies it. */
		gw_abort("out of memory for an event of a commit");
	}
}

static void send_to(struct gw_attach *a, uint32_t rank, const struct gw_msg *m, const int *fds, size_t nfds)
{
	struct gw_attach_conn *c = a->group ? a->group->conns[rank] : NULL;

	if (c && c->peer && !c->let_go)
		(void)gw_peer_send(c->peer, m, fds, nfds); /* a broken one is closed, and that is an event */
}

static void send_all(struct gw_attach *a, const struct gw_msg *m)
{
	for (uint32_t i = 0; a->group && i < a->group->ranks; i++)
		send_to(a, i, m, NULL, 0);
}

static void do_attach_ok(struct gw_attach *a, uint64_t version)
{
	struct gw_msg m = {.type = GW_MSG_eng_attach_ok};

	memcpy(m.u.eng_attach_ok.plan, gw_plan_digest(a->group->plan)->b, 32);
	memcpy(m.u.eng_attach_ok.run, gw_table_run(a->group->table), 16);
	m.u.eng_attach_ok.version = version;
	send_all(a, &m);
}

static void do_refuse(struct gw_attach *a, int err)
{
	gw_refuse(&a->group->no, err, NULL, "%s", gw_err_text(err));
	snprintf(a->last_error, sizeof a->last_error, "%s", a->group->no.why.text);
	GW_LOG(engine_refused, "error", a->last_error, NULL);
	for (uint32_t i = 0; i < a->group->ranks; i++)
		if (a->group->conns[i])
			gw_attach_conn_refuse(a->group->conns[i], &a->group->no);
}

static void do_hand(struct gw_attach *a, uint32_t rank)
{
	const struct gw_attach_staged *s = a->group->staged;
	struct gw_msg m = {.type = GW_MSG_eng_stage};
	int fds[2] = {s->grow[rank].fd, s->page_fd};

	memcpy(m.u.eng_stage.run, s->run, 16);
	memcpy(m.u.eng_stage.plan, gw_plan_digest(a->group->plan)->b, 32);
	m.u.eng_stage.from = s->from;
	m.u.eng_stage.to = s->to;
	m.u.eng_stage.list_bytes = s->lists[rank]->bytes;
	m.u.eng_stage.records = s->lists[rank]->records;
	m.u.eng_stage.prepare = !a->superseded;
	m.u.eng_stage.gpu_memory = a->cfg.gpu_memory;
	send_to(a, rank, &m, fds, 2);
}

static void do_held(struct gw_attach_group *g)
{
	gw_table_free(g->table);
	g->table = gw_table_hold(g->staged->table);
}

static void do_unstage(struct gw_attach *a)
{
	struct gw_msg m = {.type = GW_MSG_eng_unstage};

	if (!a->group || !a->group->staged)
		return;
	m.u.eng_unstage.to = a->group->staged->to;
	send_all(a, &m);
	gw_attach_staged_free(a->group->staged);
	a->group->staged = NULL;
	gw_attach_job_rest(a->group);
}

static void do_op(struct gw_attach *a, uint32_t rank, enum gw_engine_op op)
{
	struct gw_engine_event ev = {.kind = GW_EE_DID, .rank = rank, .op = op};
	struct gw_attach_conn *c = a->group->conns[rank];
	struct gw_msg m = {.type = GW_MSG_eng_apply};

	if (a->group->faulted) /* The rank undoes its own writes, and the machine is about to hear that it is gone. */
		return;
	if (gw_decl_info(c->decl)->in_process) {
		m.u.eng_apply.to = a->group->staged->to;
		m.u.eng_apply.op = (uint8_t)op;
		send_to(a, rank, &m, NULL, 0);
		return;
	}
	ev.err = gw_attach_job_op(c, op);
	if (ev.err)
		push_surely(a, &ev, 0);
}

static void do_decide(struct gw_attach *a, const struct gw_engine_action *x)
{
	struct gw_engine_event ev = {.kind = GW_EE_DECIDED};
	struct gw_commit_page *page;

	assert(a->group->staged);
	page = (struct gw_commit_page *)a->group->staged->page.p;
	if (x->kind == GW_EA_REPORT)
		ev.decision = gw_commit_report(page, &x->attempt);
	else if (x->adopt)
		ev.decision = gw_commit_adopt(page, x->decision);
	else
		ev.decision = gw_commit_decide(page, x->decision);
	push_surely(a, &ev, 1);
}

static void note_attempt(struct gw_attach *a, const struct gw_engine_action *x)
{
	struct gw_attach_note *n = note(a, GW_NOTE_ATTEMPT);

	n->state = gw_engine_state(a->engine);
	n->attempt = x->attempt;
	n->version = x->version;
}

static void do_settle(struct gw_attach *a, const struct gw_engine_action *x)
{
	struct gw_msg m = {.type = GW_MSG_eng_settle};

	m.u.eng_settle.to = x->version;
	m.u.eng_settle.decision = (uint8_t)x->decision;
	send_to(a, x->rank, &m, NULL, 0);
}

static void do_resume(struct gw_attach *a, uint32_t rank, uint64_t version)
{
	struct gw_msg m = {.type = GW_MSG_eng_resume};

	memcpy(m.u.eng_resume.run, gw_table_run(a->group->table), 16);
	m.u.eng_resume.version = version;
	send_to(a, rank, &m, NULL, 0);
}

static void do_poison(struct gw_attach *a, int err)
{
	struct gw_msg m = {.type = GW_MSG_eng_poison};
	const char *text = a->group->no.err ? a->group->no.why.text : gw_err_text(err);

	snprintf(a->last_error, sizeof a->last_error, "%s%.480s", a->group->files.outdated[0] ? "" : "poisoned: ", text);
	if (!a->group->files.outdated[0])
		GW_LOG(engine_poisoned, "error", text, NULL);
	if (a->group->plan) /* not yet for one that came in doubt; it is told when it is proven */
		memcpy(m.u.eng_poison.plan, gw_plan_digest(a->group->plan)->b, 32);
	m.u.eng_poison.text = (struct gw_text){.p = text, .n = strlen(text)};
	send_all(a, &m);
	a->told_served = GW_VERSION_NONE;
}

/* The engine side takes it as it takes a poison: it computes nothing until it is told to. */
static void do_wait(struct gw_attach *a)
{
	struct gw_msg m = {.type = GW_MSG_eng_poison};
	static const char text[] =
		"the engine's island serves a different version, so the engine waits until it has that version too";

	memcpy(m.u.eng_poison.plan, gw_plan_digest(a->group->plan)->b, 32);
	m.u.eng_poison.text = (struct gw_text){.p = text, .n = sizeof text - 1};
	send_all(a, &m);
	a->told_served = GW_VERSION_NONE;
}

static void do_failed(struct gw_attach *a, uint64_t version, int err)
{
	struct gw_attach_note *n = note(a, GW_NOTE_FAILED);
	const char *text = a->group && a->group->no.err == err ? a->group->no.why.text : gw_err_text(err);

	gw_tally_failure(GW_FAILED_APPLY);
	n->version = version;
	n->err = err;
	snprintf(n->text, sizeof n->text, "%s", text);
	snprintf(a->last_error, sizeof a->last_error, "version %llu: %.480s", (unsigned long long)version, text);
	GW_LOG(commit_failed, GW_LOG_VERSION(a->cfg.policy, a->asked_run, version), "error", text, NULL);
}

static void do_served(struct gw_attach *a, const struct gw_engine_action *act)
{
	char pause[24];

	gw_tally_time(GW_TIME_APPLY, act->apply_ns);
	gw_tally_time(GW_TIME_PAUSE, act->pause_ns);
	a->commits++;
	a->last_apply_ns = act->apply_ns;
	a->last_pause_ns = act->pause_ns;
	a->last_error[0] = 0;
	snprintf(pause, sizeof pause, "%.3f", (double)act->pause_ns / 1e6);
	GW_LOG(commit_done, GW_LOG_VERSION(a->cfg.policy, a->asked_run, act->version), "pause_ms", pause, NULL);
}

static void timer_fired(void *ctx, uint64_t key)
{
	struct gw_engine_event ev = {.kind = GW_EE_TIMER, .key = key};

	(void)gw_attach_feed(ctx, &ev);
}

static void do_prove(struct gw_attach *a, const struct gw_engine_action *x)
{
	struct gw_engine_event ev = {.kind = GW_EE_PROVED, .key = x->key};

	ev.err = gw_attach_job_prove(a->group, x->key, x->version, x->staged);
	if (ev.err)
		push_surely(a, &ev, 0);
}

static void do_stage(struct gw_attach *a, uint64_t key)
{
	struct gw_engine_event ev = {.kind = GW_EE_LISTED, .key = key};

	ev.err = gw_attach_job_stage(a->group, key, a->patch);
	if (ev.err) {
		a->patch->release(a->patch);
		push_surely(a, &ev, 0);
	}
	a->patch = NULL;
}

static void act(struct gw_attach *a, const struct gw_engine_action *x)
{
	struct gw_msg m = {0};

	switch (x->kind) {
	case GW_EA_PROVE: do_prove(a, x); break;
	case GW_EA_ATTACH_OK: do_attach_ok(a, x->version); break;
	case GW_EA_REFUSE: do_refuse(a, x->err); break;
	case GW_EA_STAGE: do_stage(a, x->key); break;
	case GW_EA_HAND: do_hand(a, x->rank); break;
	case GW_EA_UNSTAGE: do_unstage(a); break;
	case GW_EA_PAUSE:
		m.type = GW_MSG_eng_pause;
		m.u.eng_pause.to = x->version;
		send_to(a, x->rank, &m, NULL, 0);
		a->last_records = a->group->staged->records;
		break;
	case GW_EA_OP: do_op(a, x->rank, x->op); break;
	case GW_EA_DECIDE:
	case GW_EA_REPORT: do_decide(a, x); break;
	case GW_EA_REPORTED:
	case GW_EA_ADOPTED:
	case GW_EA_DOUBT: note_attempt(a, x); break;
	case GW_EA_SETTLE: do_settle(a, x); break;
	case GW_EA_HELD: do_held(a->group); break;
	case GW_EA_RESUME: do_resume(a, x->rank, x->version); break;
	case GW_EA_POISON: do_poison(a, x->err); break;
	case GW_EA_WAIT: do_wait(a); break;
	case GW_EA_RELOAD:
		m.type = GW_MSG_eng_reload;
		m.u.eng_reload = a->reload;
		send_to(a, x->rank, &m, NULL, 0);
		break;
	case GW_EA_LET_GO:
		a->let_go_ns = gw_loop_now_ns(a->loop);
		if (a->group->conns[x->rank])
			gw_attach_conn_let_go(a->group->conns[x->rank], "another rank of the engine has disconnected");
		break;
	case GW_EA_TIMER:
		if (gw_loop_at(a->loop, x->at_ns, timer_fired, a, x->key))
			GW_LOG(engine_no_timer, NULL);
		break;
	case GW_EA_STATE:
		note(a, GW_NOTE_CHANGED);
		if (gw_engine_state(a->engine) == GW_ENGINE_STAGED)
			note(a, GW_NOTE_STAGED)->version = gw_engine_staged(a->engine);
		break;
	case GW_EA_SERVED: do_served(a, x); break;
	case GW_EA_FAILED: do_failed(a, x->version, x->err); break;
	}
}

/* What the engine holds, and whether it computes, if the rest has not been told so. */
static void note_served(struct gw_attach *a)
{
	const uint8_t *run = gw_table_run(a->group->table);
	int computes = gw_engine_state(a->engine) == GW_ENGINE_SERVING;
	struct gw_attach_note *n;

	if (gw_engine_served(a->engine) == a->told_served && computes == a->told_computes && !memcmp(run, a->told_run, sizeof a->told_run))
		return;
	a->last_error[0] = 0; /* it has been proven since */
	n = note(a, GW_NOTE_SERVED);
	n->version = a->told_served = gw_engine_served(a->engine);
	n->computes = a->told_computes = computes;
	memcpy(a->told_run, run, sizeof a->told_run);
}

static void came_to_rest(struct gw_attach *a)
{
	struct gw_attach_group *g = a->group;
	enum gw_engine_state state = gw_engine_state(a->engine);

	if (state != GW_ENGINE_SERVING)
		gw_attach_early_discard(g);
	/* The machine has let go of the engine: so do we, when the last job and connection are gone. */
	if (g && gw_engine_ranks_wanted(a->engine) == 0) {
		g->dead = 1;
		a->group = NULL;
		a->told_served = GW_VERSION_NONE;
		if (a->scrubbing) {
			struct gw_attach_note *n = note(a, GW_NOTE_SCRUBBED);

			n->err = GW_ECLOSED;
			snprintf(n->text, sizeof n->text, "%s",
				 g->no.err == GW_ECLOSED ? g->no.why.text : "the engine disconnected");
			a->scrubbing = 0;
		}
		gw_attach_group_try_free(g);
	}
	if (a->group && (state == GW_ENGINE_SERVING || state == GW_ENGINE_WAITING))
		note_served(a);
}

/* --- an engine that does not answer --- */

enum { FOR_STAGED, FOR_PAUSED, FOR_NOTHING };

/* Which answer the engine owes. A pause that is taken back before it was answered is still owed while the ranks resume. */
static int awaited(const struct gw_attach *a)
{
	switch (gw_engine_state(a->engine)) {
	case GW_ENGINE_HANDING: return FOR_STAGED;
	case GW_ENGINE_PAUSING: return FOR_PAUSED;
	case GW_ENGINE_RESUMING: return a->group->unanswered_ns[FOR_PAUSED] ? FOR_PAUSED : FOR_NOTHING;
	default: return FOR_NOTHING;
	}
}

uint64_t gw_attach_unanswered_ns(const struct gw_attach *a)
{
	const struct gw_attach_group *g = a->group;
	uint64_t ns[FOR_NOTHING + 1] = {0};

	if (!g)
		return 0;
	memcpy(ns, g->unanswered_ns, sizeof g->unanswered_ns);
	ns[awaited(a)] += gw_loop_now_ns(a->loop) - g->stepped_ns;
	return gw_max_u64(ns[FOR_STAGED], ns[FOR_PAUSED]);
}

/* The time adds up over retries, and starts again only when all ranks have answered or one reports progress. */
static void count_unanswered(struct gw_attach_group *g, const struct gw_engine_event *ev, int owed, int state_changed)
{
	if (owed != FOR_NOTHING)
		g->unanswered_ns[owed] += ev->now_ns - g->stepped_ns;
	if (owed != FOR_NOTHING && state_changed && (ev->kind == GW_EE_TAKEN || ev->kind == GW_EE_PAUSED))
		g->unanswered_ns[owed] = 0;
	if (owed == FOR_STAGED && ev->kind == GW_EE_PREPARING)
		g->unanswered_ns[owed] = 0;
	g->stepped_ns = ev->now_ns;
}

/* --- stepping --- */

static int step(struct gw_attach *a, const struct gw_engine_event *ev)
{
	struct gw_engine_event e = *ev;
	enum gw_engine_state before = gw_engine_state(a->engine);
	int err, owed = awaited(a);

	e.now_ns = gw_loop_now_ns(a->loop);
	a->actions.n = 0;
	err = gw_engine_step(a->engine, &e, &a->actions);
	if (a->actions.err) {
		GW_LOG(engine_out_of_memory, NULL);
		gw_abort("out of memory for the state of an engine"); /* as in push_surely */
	}
	if (a->group)
		count_unanswered(a->group, &e, owed, gw_engine_state(a->engine) != before);
	/* The status changes without the state: a gate must close for a lost rank, and a failed proof may call for a reload. */
	if (!err && gw_engine_state(a->engine) == before && (e.kind == GW_EE_RANK_DOWN || (e.kind == GW_EE_PROVED && e.err)))
		note(a, GW_NOTE_CHANGED);
	/* Actions may push events, never step: the array stays. */
	for (size_t i = 0; !err && i < a->actions.n; i++)
		act(a, &a->actions.v[i]);
	return err;
}

int gw_attach_feed(struct gw_attach *a, const struct gw_engine_event *ev)
{
	int err;

	if (a->ending)
		return GW_ESTATE;
	if (a->running) {
		push_surely(a, ev, 0);
		return 0;
	}
	a->running = 1;
	err = step(a, ev);
	while (a->event_n > 0) {
		struct gw_engine_event next = a->events[0];

		memmove(a->events, a->events + 1, --a->event_n * sizeof *a->events);
		(void)step(a, &next); /* out of place: an answer that no longer matters */
	}
	came_to_rest(a);
	a->running = 0;
	tell_all(a);
	return err;
}
