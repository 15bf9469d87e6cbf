#include "pool/crashes.h"

#include <assert.h>
#include <stdlib.h>

#include "base/map.h"
#include "pool/routing_inside.h"

#define SECOND_NS UINT64_C(1000000000)
#define POLL_NS (SECOND_NS / 10)
#define ANSWER_NS (5 * SECOND_NS) /* how long interrupted requests wait for the answer to /health */
#define HOST_END_NS SECOND_NS	  /* A host that is killed may lose its engine this long before its daemon. */
#define LOSS_MEMORY_NS (60 * SECOND_NS)

/* A stream that has come in more events is past its prompt, and past the tokens that an earlier crash has lost. */
enum { FIRST_EVENTS = 4 };

/* --- the cost to requests --- */

static uint64_t count_recent_losses(const struct gw_crashes *c, uint64_t now_ns)
{
	return now_ns - c->lost_ns < LOSS_MEMORY_NS ? c->losses : 0;
}

struct gw_attempt_end gw_crashes_describe_end(const struct gw_crashes *c, const struct gw_routed *q,
					      const struct gw_target *t, enum gw_attempt_cause cause, uint64_t now_ns)
{
	return (struct gw_attempt_end){.cause = cause,
				       .was_alive = t->heard_ns > q->sent_ns,
				       .fleet = {c->routing->target_n, count_recent_losses(c, now_ns)}};
}

/* A crash costs a request no retry, and it may return to the island's next engine. */
static void release(const struct gw_crashes *c, struct gw_routed *q, const struct gw_target *t, bool is_lost,
		    uint64_t now_ns)
{
	const struct gw_attempt_end loss = gw_crashes_describe_end(c, q, t, GW_ATTEMPT_LOST, now_ns);

	q->doubted = NULL;
	if (t->doubt.crash)
		gw_attempts_refund(&q->attempts);
	else if (!is_lost || !gw_attempts_refund_loss(&q->attempts, &loss))
		return;
	q->avoided_n -= q->avoided_n && q->avoided[q->avoided_n - 1] == t->serial;
	q->has_seen_crash |= t->doubt.crash != 0;
}

static void release_all(const struct gw_crashes *c, const struct gw_target *t, bool is_lost, uint64_t now_ns)
{
	const struct gw_routed_list *lists[] = {&c->routing->undecided, &c->routing->queued, &c->routing->held};

	for (size_t i = 0; t->doubt.interrupted_ns && i < sizeof lists / sizeof lists[0]; i++)
		for (struct gw_routed *q = lists[i]->first; q; q = q->next)
			if (q->doubted == t)
				release(c, q, t, is_lost, now_ns);
	gw_routing_review(c->routing);
}

/* --- whether an engine has crashed --- */

static void set_down(struct gw_crashes *c, struct gw_target *t, bool is_down)
{
	assert(t->doubt.present);
	gw_routing_set_down(c->routing, t, is_down);
	c->has_changed = true;
}

/* An engine whose end has been announced, or which holds no request, has nothing to explain. */
static void begin_doubt(const struct gw_crashes *c, struct gw_target *t, uint64_t now_ns)
{
	struct gw_doubt *d = &t->doubt;

	if (d->present || t->stop || !t->outstanding)
		return;
	d->present = calloc(t->outstanding, sizeof *d->present);
	for (struct gw_routed *q = t->sent.first; q && d->present; q = q->next) {
		if (!c->ports->has_left_pool(q))
			continue;
		q->present_turn = q->turn;
		d->present[d->n++] = (struct gw_presence){q->fingerprint, now_ns - q->sent_ns, q->is_streamed,
							  c->ports->count_events(q) > FIRST_EVENTS, q->trial != NULL};
	}
	d->site = t->trials;
	c->ports->check_health(t);
}

static void end_doubt(struct gw_crashes *c, struct gw_target *t, bool is_lost, uint64_t now_ns)
{
	if (!t->doubt.present)
		return;
	release_all(c, t, is_lost, now_ns);
	set_down(c, t, false);
	free(t->doubt.present);
	t->doubt = (struct gw_doubt){};
}

void gw_crashes_end_doubt(struct gw_crashes *c, struct gw_target *t, uint64_t now_ns)
{
	end_doubt(c, t, false, now_ns);
}

static void note_crash(const struct gw_crashes *c, struct gw_target *t, uint64_t now_ns)
{
	struct gw_doubt *d = &t->doubt;

	if (d->crash || !d->present)
		return;
	d->crash = gw_quarantine_crashed(&c->routing->quarantine, &d->site, d->present, d->n, now_ns);
	release_all(c, t, false, now_ns);
}

static void note_interruption(const struct gw_crashes *c, struct gw_target *t, uint64_t now_ns)
{
	struct gw_doubt *d = &t->doubt;

	if (d->present && !d->interrupted_ns && !d->crash)
		d->interrupted_ns = now_ns;
	if (t->is_down)
		note_crash(c, t, now_ns);
}

void gw_crashes_failed(struct gw_crashes *c, struct gw_target *t, uint64_t now_ns)
{
	begin_doubt(c, t, now_ns);
	t->doubt.has_failed |= t->doubt.present && !t->stop;
	note_interruption(c, t, now_ns);
}

void gw_crashes_hangs(struct gw_crashes *c, struct gw_target *t, uint64_t now_ns)
{
	begin_doubt(c, t, now_ns);
	note_crash(c, t, now_ns);
}

void gw_crashes_checked(struct gw_crashes *c, struct gw_target *t, unsigned status, bool is_refusal, uint64_t now_ns)
{
	/* A drained gate refuses the question, which means a crash only if a request had failed before. */
	const bool is_drained = is_refusal && status == 503 && !t->doubt.has_failed && !t->is_down;

	if (!t->doubt.present || !status)
		return;
	/* vLLM's server also answers while its core hangs, so a gate that is not ready knows better. */
	if (!is_refusal && status < 500 && !t->rules.takes_requests)
		return;
	if (status < 500 || is_drained) {
		end_doubt(c, t, false, now_ns);
		return;
	}
	set_down(c, t, true);
	if (t->doubt.interrupted_ns)
		note_crash(c, t, now_ns);
}

void gw_crashes_take_state(struct gw_crashes *c, struct gw_target *t, const struct gw_admit_rules *rules,
			   enum gw_stop_notice stop, uint64_t now_ns)
{
	t->stop = stop;
	t->heard_ns = now_ns;
	if (rules->takes_requests && !t->rules.takes_requests)
		end_doubt(c, t, false, now_ns);
	else if (!rules->takes_requests && t->rules.takes_requests)
		begin_doubt(c, t, now_ns);
	if (stop == GW_STOP_RESTART && t->doubt.crash)
		gw_quarantine_acquit(&c->routing->quarantine, t->doubt.crash);
	if (stop == GW_STOP_RESTART)
		end_doubt(c, t, false, now_ns);
	/* An engine that is ended while in doubt has crashed or hung, even if its clients have left. */
	if (stop == GW_STOP_END && !t->outstanding)
		note_interruption(c, t, now_ns);
	gw_routing_update(c->routing, t, rules);
	gw_trials_place(&t->trials, t->serial, gw_siphash13(rules->served, 0, rules->run, sizeof rules->run));
}

void gw_crashes_lost(struct gw_crashes *c, struct gw_target *t, uint64_t now_ns)
{
	assert(!t->outstanding);
	if (t->doubt.crash && now_ns - t->doubt.interrupted_ns < HOST_END_NS)
		gw_quarantine_acquit(&c->routing->quarantine, t->doubt.crash);
	end_doubt(c, t, true, now_ns);
	if (t->stop)
		return;
	c->losses = count_recent_losses(c, now_ns) + 1;
	c->lost_ns = now_ns;
}

/* --- requests --- */

void gw_crashes_answered(struct gw_crashes *c, const struct gw_routed *q)
{
	if (!q->target->stop) /* Otherwise the reply may only say that it was aborted. */
		gw_quarantine_answered(&c->routing->quarantine, &q->target->trials, q->fingerprint);
}

void gw_crashes_unseen(const struct gw_routed *q)
{
	const struct gw_doubt *d = &q->target->doubt;

	for (uint32_t i = d->n; q->present_turn == q->turn && i--;)
		if (d->present[i].fingerprint == q->fingerprint) {
			d->present[i].fingerprint = 0;
			return;
		}
}

/* A gate that has announced a stop is not avoided. It takes no requests now, and may come back with a new engine. */
void gw_crashes_returned(struct gw_crashes *c, struct gw_routed *q, bool has_failed, uint64_t now_ns)
{
	struct gw_target *t = q->target;

	assert(!q->doubted && !q->attempts.is_under_way);
	gw_routing_returned(c->routing, q, has_failed && !t->stop);
	if (t->stop)
		note_interruption(c, t, now_ns);
	if (t->doubt.crash)
		release(c, q, t, false, now_ns);
	else if (t->doubt.interrupted_ns && (has_failed || t->stop))
		q->doubted = t;
}

/* --- trials and verdicts --- */

/* The weights may change while a suspect runs, and then need another witness. */
static bool needs_witness(const struct gw_target *t)
{
	if (t->doubt.present)
		return false;
	for (const struct gw_routed *q = t->sent.first; q && !t->trials.survivors.probe_epoch; q = q->next)
		if (q->trial && !gw_suspect_has_witness(q->trial, &t->trials))
			return true;
	return t->trials.wants_probe;
}

static struct gw_suspect *find_due_trial(const struct gw_crashes *c, const struct gw_target *t, uint64_t by_ns)
{
	static const struct gw_trials none;

	if (t->doubt.present || !memcmp(t->trials.n, none.n, sizeof none.n))
		return NULL;
	for (struct gw_routed *q = t->sent.first; q; q = q->next) {
		const bool is_tried_here = q->trial && q->trial->site == &t->trials;

		if (is_tried_here && q->trial->due_ns <= by_ns && c->ports->has_left_pool(q))
			return q->trial;
	}
	return NULL;
}

/* An engine that refuses the probe, for example because it lacks the route, has still survived. */
void gw_crashes_probed(struct gw_crashes *c, struct gw_target *t, unsigned status)
{
	const uint64_t probed_ns = t->trial_probed_ns;
	struct gw_routed *q = t->sent.first;
	struct gw_presence oldest = {};

	assert(probed_ns);
	t->trial_probed_ns = 0;
	if (!status || status >= 500)
		return;
	if (q && q->sent_ns < probed_ns && c->ports->has_left_pool(q))
		oldest = (struct gw_presence){.fingerprint = q->fingerprint, .ran_ns = probed_ns - q->sent_ns};
	if (t->probed_weights == t->trials.weights)
		gw_quarantine_probed(&c->routing->quarantine, &t->trials, oldest);
	for (struct gw_suspect *s; (s = find_due_trial(c, t, probed_ns));)
		gw_suspect_set(s, GW_PASSED);
}

static void poll_target(struct gw_crashes *c, struct gw_target *t, bool has_suspects, uint64_t now_ns)
{
	const struct gw_doubt *d = &t->doubt;

	/* Without an answer from the engine, its gate decides. */
	if (d->interrupted_ns && !d->crash && now_ns - d->interrupted_ns > ANSWER_NS) {
		if (t->rules.takes_requests)
			end_doubt(c, t, false, now_ns);
		else
			note_crash(c, t, now_ns);
	}
	if (!has_suspects || !t->rules.takes_requests)
		return;
	if (gw_target_serves(t))
		gw_quarantine_hear_appeals(&c->routing->quarantine, &t->trials);
	if (t->trial_probed_ns || (!find_due_trial(c, t, now_ns) && !needs_witness(t)))
		return;
	t->trials.wants_probe = 0;
	t->trial_probed_ns = now_ns;
	t->probed_weights = t->trials.weights;
	c->ports->probe(t);
}

uint64_t gw_crashes_poll(struct gw_crashes *c, bool can_try, uint64_t now_ns)
{
	struct gw_quarantine *q = &c->routing->quarantine;
	const bool has_suspects = q->crashes && now_ns < q->crashed_ns + GW_QUARANTINE_NS;
	const struct gw_suspect *s;

	if (now_ns >= c->poll_ns) {
		c->poll_ns = now_ns + POLL_NS;
		for (uint32_t i = 0; i < c->routing->target_n; i++)
			poll_target(c, c->routing->targets[i], has_suspects, now_ns);
		while (has_suspects && (s = gw_quarantine_convict(q, can_try, now_ns)))
			c->ports->convicted(c->owner, s);
		gw_routing_review(c->routing);
	}
	return has_suspects ? c->poll_ns : UINT64_MAX;
}
