#include "pool/routing_inside.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "base/num.h"
#include "trust/rollback_run.h"
#include "wire/host_state.h"

#define FULL_GATE_NS 1000000000ull /* the Retry-After of a full gate */
#define COMEBACK_NS 10000000000ull /* A tunnel that was reset, or a daemon that restarts, is back by then. */

/* A review decides again about all queued and waiting requests. If they are many, the next one must wait for a time in
 * proportion, so that reviews take a small share of the thread however often the targets change. */
enum { REVIEW_FREE_REQUESTS = 256, REVIEW_NS_PER_REQUEST = 30000 };

/* --- lists --- */

/* Suspects go first, in the order of their trials, and then the requests that have been sent before. */
static uint64_t priority_of(const struct gw_routed *q)
{
	return q->rank ? q->rank : q->turn && !q->target ? UINT64_MAX - 1 : UINT64_MAX;
}

static void append(struct gw_routed_list *l, struct gw_routed *q)
{
	q->list = l;
	q->before = l->last;
	if (priority_of(q) != UINT64_MAX) {
		q->before = l->last_urgent;
		while (q->before && priority_of(q->before) > priority_of(q))
			q->before = q->before->before;
		if (q->before == l->last_urgent)
			l->last_urgent = q;
	}
	q->next = q->before ? q->before->next : l->first;
	*(q->before ? &q->before->next : &l->first) = q;
	*(q->next ? &q->next->before : &l->last) = q;
	l->n++;
	l->tried_n += q->tries != 0;
}

static void unlink_request(struct gw_routed *q)
{
	struct gw_routed_list *l = q->list;

	if (!l)
		return;
	*(q->before ? &q->before->next : &l->first) = q->next;
	*(q->next ? &q->next->before : &l->last) = q->before;
	if (l->last_urgent == q)
		l->last_urgent = q->before;
	l->n--;
	l->tried_n -= q->tries != 0;
	q->list = NULL;
}

/* Moves all of a list to the front of the undecided requests, since they came earlier. */
static void reopen(struct gw_routing *r, struct gw_routed_list *l)
{
	struct gw_routed_list *to = &r->undecided;

	if (!l->n)
		return;
	for (struct gw_routed *q = l->first; q; q = q->next)
		q->list = to;
	l->last->next = to->first;
	*(to->first ? &to->first->before : &to->last) = l->last;
	to->first = l->first;
	to->n += l->n;
	to->tried_n += l->tried_n;
	*l = (struct gw_routed_list){0};
}

/* --- judging --- */

int gw_routing_is_paused(const struct gw_routing *r, const struct gw_routed *q)
{
	if (!r->promised.pause || q->is_light || gw_routing_is_evaluation(r, q))
		return 0;
	return r->promised.pause == GW_PAUSE_ALL || !q->tries;
}

/* --- deciding --- */

static void send_to(struct gw_routing *r, struct gw_routed *q, struct gw_target *t, uint64_t now_ns)
{
	assert(!q->doubted);
	gw_wait_suspend(&q->wait);
	q->target = t;
	q->rank = 0;
	q->tries++;
	q->ticks = 0;
	q->is_answering = 0;
	q->kept_ns = 0;
	q->sent_ns = now_ns;
	q->outstanding_when_sent = ++t->outstanding;
	q->turn = t->last_used = ++r->turns;
	append(&t->sent, q);
	if (!q->is_light)
		t->test_turn = 0;
	t->probes += q->is_probe != 0;
	r->in_flight++;
}

static int is_any_catching_up(const struct gw_routing *r, const struct gw_routed *q)
{
	for (uint32_t i = 0; i < r->target_n; i++) {
		const struct gw_target *t = r->targets[i];

		if (t->is_catching_up && !t->is_held && t->rules.takes_requests &&
		    accepts_precision(q->precisions, t->precision))
			return 1;
	}
	return 0;
}

/* It came while no island was there to show which kind of engine the fleet runs. */
static int is_for_other_engines(const struct gw_routing *r, const struct gw_routed *q)
{
	for (uint32_t i = 0; i < r->target_n; i++)
		if (q->kinds >> r->targets[i]->kind & 1)
			return 0;
	return r->target_n && !q->turn;
}

static uint64_t wait_until(const struct gw_routing *r, struct gw_routed *q, enum gw_wait_reason reason, uint64_t now_ns)
{
	const struct gw_wait_limits limits = {r->cfg.version_wait_ns, r->cfg.island_wait_ns, r->expected_wait_ns,
					      r->cfg.wait_max_ns};

	return gw_wait_until(&q->wait, &limits, reason, q->want.wait_ns, now_ns);
}

/* Whether its engine works, or is being started. */
static bool may_serve_again(const struct gw_target *t)
{
	const struct gw_fleet_island *island = t->island;

	if (island->phase == GW_FLEET_HELD || island->phase == GW_FLEET_STUCK)
		return false;
	if (island->departure == GW_DEPARTURE_RELEASED || island->job >= GW_FLEET_JOB_ENDING)
		return false;
	/* `godwit serve` also announces the end of an engine that hangs, before it starts the next. */
	return t->prospect == GW_PROSPECT_ENGINE || (t->prospect == GW_PROSPECT_UNKNOWN && t->stop != GW_STOP_END);
}

/* A request has lost its island, and none of those that are ready can take it. Scalers know nothing of precisions and
 * kinds of engine, so none need ever come that can, and the ready ones idle while the trainer waits for the request.
 * Returns how long it may wait at most, or UINT64_MAX if the usual limits suffice. */
static uint64_t stranded_limit_ns(const struct gw_routing *r, const struct gw_routed *q)
{
	if (!q->turn || gw_routing_is_evaluation(r, q) || !gw_routing_oldest(r))
		return UINT64_MAX;
	for (uint32_t i = 0; i < r->target_n; i++)
		if (gw_target_suits(r->targets[i], q) && may_serve_again(r->targets[i]))
			return UINT64_MAX;
	if (r->promised.pause == GW_PAUSE_WAIT) /* No other pause waits for the request. */
		return gw_min_u64(r->cfg.island_wait_ns, COMEBACK_NS);
	if (!q->is_pinned || q->want.wait_ns != UINT64_MAX) /* Its client has asked for this wait. */
		return UINT64_MAX;
	return r->cfg.island_wait_ns;
}

/* Returns the time until which a request waits that no target accepts. */
static uint64_t refusal_due_ns(const struct gw_routing *r, struct gw_routed *q, const struct gw_routing_choice *d,
			       uint64_t now_ns)
{
	const enum gw_denial refusal = d->refusal.refusal;
	/* A request for a published adapter has not asked too early. It waits as it would for an engine that is
	 * starting. */
	const int awaits_load = d->by && gw_target_judge_adapter(d->by, q, NULL) == GW_VERDICT_LOADING;
	const int is_precision_gone =
		!gw_routing_has_precision(r, q->precisions) && gw_routing_has_precision(r, ~q->precisions);
	const uint64_t limit_ns = refusal == GW_REFUSE_DOWN ? stranded_limit_ns(r, q) : UINT64_MAX;
	enum gw_wait_reason reason = GW_WAIT_FOR_ISLAND;
	uint64_t until_ns;

	if (refusal == GW_REFUSE_NEVER || is_for_other_engines(r, q))
		return now_ns;
	/* It can start again, so it does not wait for a precision that has no target. */
	if (q->may_change_precision && is_precision_gone)
		return now_ns;
	if (is_precision_gone)
		gw_wait_forget_restart(&q->wait, now_ns);
	if (refusal == GW_REFUSE_NOT_YET && !awaits_load && (gw_routing_oldest(r) || !r->expected_wait_ns))
		reason = GW_WAIT_FOR_VERSION;
	else if (!is_precision_gone && (q->has_seen_crash || is_any_catching_up(r, q)))
		reason = GW_WAIT_FOR_RESTART;
	until_ns = wait_until(r, q, reason, now_ns);
	return limit_ns == UINT64_MAX ? until_ns : gw_min_u64(until_ns, q->wait.first_ns + limit_ns);
}

static bool is_under_doubt_at(const struct gw_target *t, uint64_t fingerprint)
{
	for (uint32_t i = 0; i < gw_target_count_doubted(t); i++)
		if (t->doubt.present[i].fingerprint == fingerprint)
			return true;
	return false;
}

/* An engine that has interrupted no request may only be slow, so a request is held once two are silent with it. */
static int is_doubted(const struct gw_routing *r, const struct gw_routed *q)
{
	const int was_answered = r->quarantine.answered[q->fingerprint % GW_SUSPECTS] == q->fingerprint;

	for (uint32_t i = 0, silent = 0; q->fingerprint && !q->doubted && i < r->target_n; i++) {
		const struct gw_target *t = r->targets[i];

		if (!t->doubt.interrupted_ns && (was_answered || !t->record.is_silent))
			continue;
		if (is_under_doubt_at(t, q->fingerprint) && (t->doubt.interrupted_ns || silent++))
			return 1;
	}
	return q->doubted != NULL;
}

/* Keeps a request for a reason that has no time limit. Returns 0. */
static int keep(struct gw_routed_list *l, struct gw_routed *q)
{
	gw_wait_suspend(&q->wait);
	append(l, q);
	return 0;
}

/* Returns 0. */
static int keep_until(struct gw_routing *r, struct gw_routed *q, uint64_t until_ns)
{
	r->review_due_ns = gw_min_u64(r->review_due_ns, until_ns);
	append(q->trial && q->trial->state == GW_ACCUSED ? &r->held : &r->waiting, q);
	return 0;
}

/* Returns 0 if the request has to stay. */
static int decide(struct gw_routing *r, struct gw_routed *q, uint64_t now_ns, struct gw_routing_choice *d)
{
	const struct gw_home home = gw_routing_find_home(r, q, now_ns);
	struct gw_suspect *suspect = gw_quarantine_find(&r->quarantine, q->fingerprint, now_ns);
	const struct gw_fleet_hold *hold = gw_routing_hold_of(r, q);
	struct gw_eligible s;
	uint64_t until_ns;

	if (!q->kept_ns)
		q->kept_ns = now_ns;
	d->request = q;
	d->kind = GW_DECIDE_HOLD_LOST;
	if (hold && hold->loss)
		return 1;
	d->kind = GW_DECIDE_CONVICTED;
	if (suspect && suspect->state == GW_CONVICTED)
		return 1;
	q->trial = suspect;
	q->rank = suspect && suspect->state != GW_PASSED ? gw_suspect_rank(suspect) : 0;
	if (gw_routing_is_paused(r, q) || now_ns < q->not_before_ns || is_doubted(r, q))
		return keep(gw_routing_is_paused(r, q) ? &r->queued : &r->held, q);
	d->kind = GW_DECIDE_GIVE_UP;
	gw_routing_survey(r, q, home.serial, &s, d);
	if (q->tries >= GW_ROUTING_TRIES_MAX || q->avoided_n == GW_ROUTING_AVOIDED_MAX || (!s.idlest && s.any_avoided))
		return 1;
	if (q->awaits_own_target && home.is_session && s.is_own_behind) {
		until_ns = wait_until(r, q, GW_WAIT_FOR_CACHE, now_ns);
		if (now_ns < until_ns)
			return keep_until(r, q, until_ns);
		q->awaits_own_target = 0;
	}
	if (s.idlest && !gw_target_has_room(s.idlest, q))
		return keep(&r->queued, q);
	if (s.idlest && suspect && !gw_quarantine_admit(&r->quarantine, suspect, &s.idlest->trials, now_ns))
		return keep(&r->held, q);
	if (s.idlest) {
		d->kind = GW_DECIDE_SEND;
		send_to(r, q, gw_routing_choose(r, q, &s, home.is_session), now_ns);
		gw_routing_note_home(r, q, &home, now_ns);
		return 1;
	}
	d->kind = GW_DECIDE_REFUSE;
	until_ns = refusal_due_ns(r, q, d, now_ns);
	return until_ns <= now_ns || keep_until(r, q, until_ns);
}

/* Finds the oldest queued request that fits where another has just ended. That is usually the first, so a long queue is
 * not gone through for each reply. */
static struct gw_routed *next_for_freed_room(struct gw_routing *r)
{
	for (uint32_t i = 0; r->freed_n && i < r->target_n; i++) {
		struct gw_target *t = r->targets[i];
		const int is_open = t->has_freed_room && (!r->promised.pause || r->queued.tried_n || t->is_held) &&
				    !gw_target_is_full(t);
		struct gw_admit_action no;

		for (struct gw_routed *q = is_open ? r->queued.first : NULL; q; q = q->next)
			if (!gw_routing_is_paused(r, q) && !gw_routing_refuses(r, t, q, &no) &&
			    !gw_routing_avoids(q, t))
				return q;
		r->freed_n -= (uint32_t)t->has_freed_room;
		t->has_freed_room = 0;
	}
	return NULL;
}

int gw_routing_next(struct gw_routing *r, uint64_t now_ns, struct gw_routing_choice *out)
{
	struct gw_routed *q;

	if (now_ns >= gw_max_u64(r->review_due_ns, r->review_allowed_ns)) {
		const uint64_t n = r->waiting.n + r->queued.n;

		r->review_due_ns = UINT64_MAX;
		r->review_allowed_ns = n > REVIEW_FREE_REQUESTS ? now_ns + n * REVIEW_NS_PER_REQUEST : 0;
		reopen(r, &r->waiting);
		reopen(r, &r->queued);
	}
	while ((q = next_for_freed_room(r)) || (q = r->undecided.first)) {
		unlink_request(q);
		if (decide(r, q, now_ns, out))
			return 1;
	}
	return 0;
}

uint64_t gw_routing_deadline(const struct gw_routing *r)
{
	return r->waiting.n || r->queued.n ? gw_max_u64(r->review_due_ns, r->review_allowed_ns) : UINT64_MAX;
}

int gw_routing_would(const struct gw_routing *r, const struct gw_want *want, unsigned precisions,
		     struct gw_routing_choice *out)
{
	const struct gw_routed q = {.want = *want, .kinds = ~0u, .precisions = precisions};
	struct gw_eligible s;

	*out = (struct gw_routing_choice){.kind = GW_DECIDE_REFUSE};
	gw_routing_survey(r, &q, 0, &s, out);
	if (s.idlest)
		out->by = s.idlest;
	return !s.idlest;
}

/* --- requests --- */

void gw_routing_ask(struct gw_routing *r, struct gw_routed *q)
{
	append(&r->undecided, q);
}

void gw_routing_end(struct gw_routing *r, struct gw_routed *q)
{
	struct gw_target *t = q->target;

	unlink_request(q);
	if (!t)
		return;
	if (q->trial && q->trial->site == &t->trials)
		gw_suspect_set(q->trial, GW_UNTRIED);
	q->target = NULL;
	note_freed_room(r, t);
	t->is_refusing = t->is_refusing && q->is_light;
	t->probes -= q->is_probe != 0;
	t->outstanding--;
	r->in_flight--;
}

void gw_routing_returned(struct gw_routing *r, struct gw_routed *q, int avoid)
{
	assert(q->target);
	if (avoid)
		q->avoided[q->avoided_n++] = q->target->serial;
	gw_routing_end(r, q);
	append(&r->undecided, q);
}

void gw_routing_departed(struct gw_routed *q, uint64_t now_ns)
{
	if (q->trial && q->trial->site == &q->target->trials)
		gw_suspect_time_trial(q->trial, now_ns);
	q->sent_ns = now_ns;
}

/* From its second time on, the request lets others pass, since it may be too large for the room that there is. */
void gw_routing_no_room(struct gw_routing *r, struct gw_routed *q, uint64_t now_ns)
{
	struct gw_target *t = q->target;

	gw_routing_end(r, q);
	t->room = (uint32_t)gw_min_u64(t->room, t->outstanding);
	t->is_refusing = 1;
	q->tries--;
	q->full_targets |= UINT64_C(1) << t->serial % 64;
	q->not_before_ns = now_ns + (q->not_before_ns ? FULL_GATE_NS : 0);
	append(&r->undecided, q);
}

void gw_routing_review(struct gw_routing *r)
{
	reopen(r, &r->held);
}

void gw_routing_note_change(struct gw_routing *r)
{
	request_review(r);
}

void gw_routing_pause(struct gw_routing *r, enum gw_pause pause)
{
	r->promised.pause = pause;
	r->review_allowed_ns = 0;
	request_review(r);
}

void gw_routing_expect_islands(struct gw_routing *r, uint64_t wait_ns)
{
	if (r->expected_wait_ns != wait_ns)
		request_review(r);
	r->expected_wait_ns = wait_ns;
}

void gw_routing_set_floor(struct gw_routing *r, const uint8_t run[16], uint64_t version)
{
	if (r->promised.has_floor && gw_is_same_job(run, r->promised.floor_run) && version <= r->promised.floor)
		return;
	r->promised.has_floor = 1;
	memcpy(r->promised.floor_run, run, sizeof r->promised.floor_run);
	r->promised.floor = version;
	request_review(r);
}

void gw_routing_set_newest_run(struct gw_routing *r, const uint8_t run[16])
{
	if (!gw_run_is_rollback_of(run, r->promised.newest_run))
		r->promised.pause = GW_PAUSE_NONE;
	r->promised.any_newest = 1;
	memcpy(r->promised.newest_run, run, sizeof r->promised.newest_run);
	request_review(r);
}

/* --- life --- */

int gw_routing_new(struct gw_routing **out, const struct gw_routing_config *cfg)
{
	struct gw_routing *r = calloc(1, sizeof *r);

	if (!r)
		return GW_ENOMEM;
	r->cfg = *cfg;
	r->review_due_ns = UINT64_MAX;
	*out = r;
	return 0;
}

void gw_routing_free(struct gw_routing *r)
{
	if (r)
		free((void *)r->targets);
	free(r);
}
