#include "pool/retries.h"

#include <assert.h>
#include <string.h>

#include "trust/rollback_run.h"

enum { EXCUSED_REFUSALS = 2 }; /* The gate's state may have changed while the request was on its way. */

static struct gw_attempt_end describe_end(const struct gw_live_attempt *a, enum gw_attempt_cause cause)
{
	struct gw_attempt_end end;

	assert(a->request->target);
	end = gw_crashes_describe_end(a->crashes, a->request, a->request->target, cause, a->now_ns);
	end.is_aborted = a->is_aborted;
	end.was_alive |= a->status != 0;
	return end;
}

bool gw_attempt_may_repeat(const struct gw_live_attempt *a, enum gw_attempt_cause cause)
{
	const struct gw_attempt_end end = describe_end(a, cause);

	return gw_attempts_may_repeat(&a->request->attempts, &end);
}

void gw_attempt_repeat(const struct gw_live_attempt *a, enum gw_attempt_cause cause)
{
	const struct gw_attempt_end end = describe_end(a, cause);

	gw_attempts_repeat(&a->request->attempts, &end);
}

/* A stream that cannot move counts too, so that it ends with an error and not as if its client had aborted it. */
bool gw_attempt_is_handed_over(const struct gw_live_attempt *a)
{
	if (!a->request->target->stop || a->is_aborted)
		return false;
	return a->has_begun || gw_attempt_may_repeat(a, GW_ATTEMPT_HANDED_OVER);
}

bool gw_attempt_meets_hold(const struct gw_routing *r, const struct gw_routed *q)
{
	return q->target->is_held && !gw_routing_hold_of(r, q);
}

static bool is_going_back(const struct gw_live_attempt *a)
{
	const struct gw_admit_rules *rules = &a->request->target->rules;

	return gw_attempt_meets_hold(a->crashes->routing, a->request) ||
	       (rules->any_newest && gw_run_is_rollback_of(rules->newest_run, a->run));
}

enum gw_reply_verdict gw_attempt_judge_reply(const struct gw_live_attempt *a, bool is_failure)
{
	/* An engine that is stopping reports its own aborts as errors. */
	if (a->status >= 500 && gw_attempt_is_handed_over(a))
		is_failure = true;
	if (is_failure && gw_attempt_may_repeat(a, GW_ATTEMPT_FAILED))
		return GW_REPLY_RETRY;
	if (a->has_begun || !gw_attempt_may_repeat(a, GW_ATTEMPT_HANDED_OVER))
		return GW_REPLY_STANDS;
	/* A gate ends its requests before it goes back, for a rollback or for a hold. Their trainer still needs
	 * replies. */
	if (a->status == 503 && is_going_back(a))
		return GW_REPLY_MOVE;
	if (a->status / 100 == 4 && a->is_continuation)
		return GW_REPLY_RESTART;
	return GW_REPLY_STANDS;
}

/* A gate sends its state before a refusal. That explains nothing if, for example, an adapter limits the versions. */
bool gw_attempt_is_refusal_unexplained(const struct gw_routed *q)
{
	const enum gw_adapter_verdict adapter = gw_target_judge_adapter(q->target, q, NULL);

	if (adapter != GW_VERDICT_UNLISTED && adapter != GW_VERDICT_SERVED)
		return false;
	return q->tries > EXCUSED_REFUSALS &&
	       !gw_admit_rules_judge(&q->target->rules, &q->want, &(struct gw_admit_action){});
}

static bool mentions(struct gw_bytes text, const char *word)
{
	return memmem(text.p, text.n, word, strlen(word)) != NULL;
}

/* A gate says the same of a body that will never fit into its budget. That is taken to be so if the body has kept
 * being refused for about a minute while the gate had no other request of the pool. */
bool gw_attempt_finds_gate_full(struct gw_routed *q, struct gw_bytes refusal)
{
	if (!refusal.n)
		return true;
	if (!mentions(refusal, "\"QueueFull\"")) /* The status does not tell, since gate.unmet_status may be 429 too. */
		return false;
	if (q->target->outstanding > 1 || !mentions(refusal, "buffer"))
		return true;
	return !gw_attempts_note_misfit(&q->attempts);
}
