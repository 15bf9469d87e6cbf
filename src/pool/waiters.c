#include "pool/waiters.h"

#include <stdio.h>
#include <stdlib.h>

#include "base/num.h"
#include "pool/routing_inside.h"

#define REFUSALS_SHOWN_NS UINT64_C(600000000000)

void gw_waiters_begin(struct gw_waiters *ws)
{
	ws->n = 0;
}

static bool waits_alike(const struct gw_pool_waiter *a, const struct gw_pool_waiter *b)
{
	if (a->is.kind != b->is.kind || a->is.awaited != b->is.awaited)
		return false;
	if (a->is.version != b->is.version || strcmp(a->is.adapter, b->is.adapter) != 0)
		return false;
	if (a->precisions != b->precisions || a->hold_id != b->hold_id)
		return false;
	return a->is.share == b->is.share && !memcmp(a->run, b->run, sizeof a->run);
}

void gw_waiters_add(struct gw_waiters *ws, const struct gw_pool_waiter *w)
{
	struct gw_pool_waiter *it = ws->v;

	if (w->is.waited_ns < GW_WAIT_QUIET_NS)
		return;
	while (it < ws->v + ws->n && !waits_alike(it, w))
		it++;
	if (it < ws->v + ws->n) {
		it->is.count += w->is.count;
		it->is.waited_ns = gw_max_u64(it->is.waited_ns, w->is.waited_ns);
	} else if (ws->n < GW_WAITERS_MAX) {
		ws->v[ws->n++] = *w;
	}
}

/* --- requests --- */

static struct gw_pool_waiter waiter_for(const struct gw_routed *q, enum gw_awaited awaited, uint64_t now_ns)
{
	return (struct gw_pool_waiter){.is = {.kind = q->turn ? GW_WAITER_STREAMS : GW_WAITER_REQUESTS,
					      .awaited = awaited,
					      .count = 1,
					      .waited_ns = q->kept_ns ? now_ns - q->kept_ns : 0,
					      .version = GW_WAIT_NO_VERSION}};
}

static void note_precisions(const struct gw_fleet *f, const struct gw_routed *q, struct gw_pool_waiter *w)
{
	const char *name =
		__builtin_popcount(q->precisions) == 1 ? f->precision_names[__builtin_ctz(q->precisions)] : nullptr;

	/* If the only precision has no name, a request that is tied to it waits like any other. */
	w->precisions = name && !name[0] ? 0 : q->precisions;
	w->is.precision = w->precisions ? name : nullptr;
}

struct gw_pool_waiter gw_waiter_of_request(const struct gw_fleet *f, const struct gw_routed *q, uint64_t now_ns)
{
	const struct gw_fleet_hold *hold = gw_routing_hold_of(f->routing, q);
	struct gw_pool_waiter w = waiter_for(q, GW_AWAITS_ISLANDS, now_ns);

	note_precisions(f, q, &w);
	if (hold) {
		w.is.kind = GW_WAITER_EVALUATIONS;
		w.is.version = hold->version;
		w.hold_id = hold->id;
	} else if (q->want.min) {
		w.is.version = q->want.min;
	}
	if (w.is.version != GW_WAIT_NO_VERSION && w.is.version > f->newest && !hold)
		w.is.awaited = GW_AWAITS_TRAINER;
	return w;
}

/* Most requests name the base model, so the adapter counts only if an island is known to lack it. */
static void note_adapter(const struct gw_routing *r, const struct gw_routed *q, struct gw_pool_waiter *w)
{
	for (uint32_t i = 0; w->is.version == GW_WAIT_NO_VERSION && !w->is.adapter[0] && i < r->target_n; i++)
		if (gw_target_judge_adapter(r->targets[i], q, nullptr) == GW_VERDICT_LOADING)
			(void)snprintf(w->is.adapter, sizeof w->is.adapter, "%s", q->adapter.name);
}

static void add_requests(struct gw_waiters *ws, const struct gw_fleet *f, enum gw_awaited end_of_pause, uint64_t now_ns)
{
	const struct gw_routing *r = f->routing;
	struct gw_pool_waiter w;

	for (const struct gw_routed *q = r->waiting.first; q; q = q->next) {
		w = gw_waiter_of_request(f, q, now_ns);
		note_adapter(r, q, &w);
		if (!q->is_probe || w.is.waited_ns > GW_PROBE_NS)
			gw_waiters_add(ws, &w);
	}
	for (const struct gw_routed *q = r->queued.first; q; q = q->next) {
		w = waiter_for(q, gw_routing_is_paused(r, q) ? end_of_pause : GW_AWAITS_ROOM, now_ns);
		gw_waiters_add(ws, &w);
	}
	for (const struct gw_routed *q = r->held.first; q; q = q->next) {
		w = waiter_for(q, now_ns < q->not_before_ns ? GW_AWAITS_ROOM : GW_AWAITS_TRIAL, now_ns);
		gw_waiters_add(ws, &w);
	}
}

/* A reply may take any time, so a request that has been sent is listed only if its island is unwell. */
static void add_sent_requests(struct gw_waiters *ws, const struct gw_routing *r, uint64_t now_ns)
{
	for (uint32_t i = 0; i < r->target_n; i++) {
		if (gw_target_reply_condition(r->targets[i]) == GW_CONDITION_SERVES)
			continue;
		for (const struct gw_routed *q = r->targets[i]->sent.first; q; q = q->next) {
			struct gw_pool_waiter w = waiter_for(q, GW_AWAITS_REPLIES, now_ns);

			w.is.kind = gw_routing_hold_of(r, q) ? GW_WAITER_EVALUATIONS : GW_WAITER_REQUESTS;
			w.is.waited_ns = now_ns - gw_min_u64(q->sent_ns, now_ns);
			if (!q->is_probe || w.is.waited_ns > GW_PROBE_NS)
				gw_waiters_add(ws, &w);
		}
	}
}

/* --- refused rollouts --- */

static bool are_refusals_over(const struct gw_refusals *refusals, const struct gw_fleet *f, uint64_t now_ns)
{
	/* A pause would hold the requests in any case, and has a trouble of its own. */
	if (gw_fleet_count(f, nullptr, 0).ready || gw_routing_promises(f->routing)->pause)
		return true;
	return !gw_is_same_job(refusals->run, f->newest_run) || now_ns > refusals->last_ns + REFUSALS_SHOWN_NS;
}

void gw_waiters_note_refusal(struct gw_waiters *ws, const struct gw_fleet *f, uint64_t now_ns)
{
	struct gw_refusals *refusals = &ws->refusals;

	if (!refusals->count || !gw_is_same_job(refusals->run, f->newest_run))
		*refusals = (struct gw_refusals){.first_ns = now_ns};
	memcpy(refusals->run, f->newest_run, sizeof refusals->run);
	refusals->last_ns = now_ns;
	refusals->count += refusals->count < UINT32_MAX;
}

static void add_refusals(struct gw_waiters *ws, const struct gw_fleet *f, uint64_t now_ns)
{
	if (ws->refusals.count && are_refusals_over(&ws->refusals, f, now_ns))
		ws->refusals.count = 0;
	if (ws->refusals.count)
		gw_waiters_add(ws, &(struct gw_pool_waiter){.is = {.kind = GW_WAITER_REFUSED,
								   .count = ws->refusals.count,
								   .waited_ns = now_ns - ws->refusals.first_ns,
								   .version = GW_WAIT_NO_VERSION}});
}

/* --- judging --- */

/* A pause also waits for the requests that have lost their islands, and so for an island that takes them. */
static void follow_lost_request(const struct gw_fleet *f, struct gw_pool_waiter *w)
{
	const struct gw_routed *q = f->routing->waiting.first;

	while (q && (!q->tries || gw_routing_is_evaluation(f->routing, q)))
		q = q->next;
	if (!q)
		return;
	w->is.awaited = GW_AWAITS_ISLANDS;
	note_precisions(f, q, w);
}

void gw_waiter_judge(struct gw_pool_waiter *w, const struct gw_fleet *f)
{
	struct gw_wait_census census = {};

	if (w->is.kind == GW_WAITER_PAUSE && w->is.awaited == GW_AWAITS_REPLIES)
		follow_lost_request(f, w);
	if (w->is.awaited <= GW_AWAITS_ABORT)
		gw_fleet_take_census(f, w, &census);
	gw_wait_judge(&w->is, &census, &w->verdict);
}

/* These are known only by what they last said, so they have gone if the islands serve. */
static bool has_gone(const struct gw_pool_waiter *w)
{
	return w->verdict.is_met && (w->is.kind == GW_WAITER_COMMAND || w->is.kind == GW_WAITER_REFUSED);
}

static int by_urgency(const void *x, const void *y)
{
	const struct gw_pool_waiter *a = x, *b = y;

	if (a->verdict.outlook != b->verdict.outlook)
		return (int)b->verdict.outlook - (int)a->verdict.outlook;
	if (a->is.kind != b->is.kind)
		return (int)a->is.kind - (int)b->is.kind;
	return (a->is.waited_ns < b->is.waited_ns) - (a->is.waited_ns > b->is.waited_ns);
}

void gw_waiters_finish(struct gw_waiters *ws, const struct gw_fleet *f, enum gw_awaited end_of_pause, uint64_t now_ns)
{
	add_refusals(ws, f, now_ns);
	add_requests(ws, f, end_of_pause, now_ns);
	add_sent_requests(ws, f->routing, now_ns);
	for (uint32_t i = ws->n; i--;) {
		gw_waiter_judge(&ws->v[i], f);
		if (has_gone(&ws->v[i]))
			ws->v[i] = ws->v[--ws->n];
	}
	qsort(ws->v, ws->n, sizeof ws->v[0], by_urgency);
}
