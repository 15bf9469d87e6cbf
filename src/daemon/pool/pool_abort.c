/* The control calls that abort requests, pause them and let them continue. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/stall.h"
#include "daemon/pool/pool_call.h"
#include "daemon/pool/pool_request.h"
#include "gate/pick.h"

#define ABORT_AGAIN_NS 1000000000ull
#define ABORT_NS (60 * 1000000000ull) /* An engine's server confirms an abort without waiting for a step. */

/* An island that is gone has nothing left to abort. */
static void note_aborted(struct gw_pool_call *call, unsigned status, struct gw_bytes body)
{
	(void)body;
	call->failed_errands += status >= 300;
}

static int speaks_vllm(const struct gw_target *t, const struct gw_abort *a)
{
	return t->kind == GW_KIND_GENERIC ? a->is_vllm : t->kind == GW_KIND_VLLM;
}

static int is_evaluation(const struct gw_front_client *c)
{
	const struct gw_pool_request *p = gw_pool_request_of(c);

	return p && c->can_abort && gw_routing_is_evaluation(gw_island_pool_of(c)->routing, &p->routed);
}

/* The engine cannot abort a request that the call would overtake, nor by ids in the other engine's words. On some
 * routes it would not tell the client. That of a held island would end the evaluation too. */
static int only_the_pool_can(const struct gw_front_client *c, const struct gw_abort *a)
{
	const struct gw_tunnel_stream *stream = gw_pool_request_of(c)->attempt.stream;
	const struct gw_target *t = gw_pool_request_of(c)->routed.target;

	return (stream && gw_stream_is_sending(stream)) || gw_front_may_hide_abort(c) ||
	       (a->all ? t->is_held : speaks_vllm(t, a) != a->is_vllm);
}

static int is_meant(const struct gw_front_client *c, const struct gw_abort *a)
{
	return a->all ? !is_evaluation(c) : gw_abort_means(a, c->request_id);
}

/* An abort call that is kept for the requests that had arrived, but whose bodies had not been read. */
struct gw_late_abort {
	struct gw_late_abort *next;
	uint64_t arrivals, unread;
	struct gw_abort abort;
	uint8_t body[];
};

static void abort_at_pool(struct gw_pool_call *call, const struct gw_abort *a)
{
	struct gw_island_pool *pool = gw_island_pool_of(call->client);
	const size_t n = a->all ? 0 : gw_call_body(call).n;
	struct gw_late_abort *late = pool->intake.unread ? malloc(sizeof *late + n) : NULL;

	call->failed_errands += pool->intake.unread && !late;
	if (late) {
		*late = (struct gw_late_abort){
			pool->intake.late_aborts, pool->intake.arrivals, pool->intake.unread, {.all = a->all}};
		if (n)
			(void)gw_abort_read(&late->abort, a->is_vllm,
					    (struct gw_bytes){memcpy(late->body, gw_call_body(call).p, n), n});
		pool->intake.late_aborts = late;
	}
	for (struct gw_front_client *c = pool->front.clients, *following; c; c = following) {
		following = c->next;
		if (!c->can_abort || !is_meant(c, a))
			continue;
		c->is_aborted = 1;
		if (!c->under_way || only_the_pool_can(c, a))
			gw_front_abort_one(c);
	}
}

int gw_pool_was_aborted(struct gw_pool_request *p)
{
	struct gw_island_pool *pool = gw_island_pool_of(p->client);
	struct gw_late_abort **at = &pool->intake.late_aborts, *late;
	int has_aborted = 0;

	if (!p->scan.unread_number)
		return 0;
	while ((late = *at) && late->arrivals >= p->scan.unread_number) {
		has_aborted |= is_meant(p->client, &late->abort);
		if (--late->unread) {
			at = &late->next;
		} else {
			*at = late->next;
			free(late);
		}
	}
	p->scan.unread_number = 0;
	pool->intake.unread--;
	return has_aborted;
}

/* Engines choose ids of their own, so every island that holds any request is told. */
static void abort_at_islands(struct gw_pool_call *call, const struct gw_abort *a)
{
	const struct gw_target *t;

	for (uint32_t i = 0; (t = gw_routing_target(gw_island_pool_of(call->client)->routing, i)); i++) {
		const int to_vllm = speaks_vllm(t, a);
		const char *all = to_vllm ? "{}" : "{\"abort_all\": true}";

		if (t->outstanding && (a->all ? !t->is_held : to_vllm == a->is_vllm))
			call->failed_errands +=
				gw_errand_send(call, gw_link_of(t), "POST",
					       to_vllm ? "/abort_requests" : "/abort_request",
					       a->all ? (struct gw_bytes){(const uint8_t *)all, strlen(all)}
						      : gw_call_body(call),
					       note_aborted) != 0;
	}
}

static int is_aborted(struct gw_pool_call *call)
{
	if (call->errands && gw_call_now_ns(call) < call->until_ns)
		return 0;
	if (call->errands || call->failed_errands)
		gw_call_fail(call, 502, "some islands did not confirm that they have aborted the requests");
	else
		gw_call_succeed(call);
	return 1;
}

static void abort_requests(struct gw_pool_call *call, int is_vllm)
{
	struct gw_abort a;

	if (gw_abort_read(&a, is_vllm, gw_call_body(call))) {
		gw_call_fail(call, 400, "the body must be a JSON object that says which requests to abort");
		return;
	}
	abort_at_pool(call, &a);
	abort_at_islands(call, &a);
	call->aborts = 1;
	call->until_ns = gw_call_now_ns(call) + ABORT_NS;
	gw_call_wait(call, is_aborted);
}

void gw_call_abort_sglang(struct gw_pool_call *call)
{
	abort_requests(call, 0);
}

void gw_call_abort_vllm(struct gw_pool_call *call)
{
	abort_requests(call, 1);
}

static uint32_t count_begun_evaluations(const struct gw_island_pool *pool)
{
	uint32_t n = 0;

	if (gw_routing_promises(pool->routing)->hold_n)
		for (const struct gw_front_client *c = pool->front.clients; c; c = c->next)
			n += is_evaluation(c) && gw_pool_request_of(c)->routed.tries;
	return n;
}

/* An abort can overtake a request on its way into the engine, so it is repeated. */
static int is_quiet(struct gw_pool_call *call)
{
	struct gw_routing_counts counts;

	gw_routing_counts(gw_island_pool_of(call->client)->routing, &counts);
	if (counts.in_flight + counts.returned <= count_begun_evaluations(gw_island_pool_of(call->client)) ||
	    !counts.paused) {
		gw_call_answer_when_saved(call, call->row->text);
		return 1;
	}
	if (call->aborts && gw_call_now_ns(call) >= call->until_ns) {
		gw_call_fail_unpaused(call, 504, "some islands have not ended the requests that were aborted");
		return 1;
	}
	if (call->aborts && gw_call_now_ns(call) >= call->again_ns) {
		call->again_ns = gw_call_now_ns(call) + ABORT_AGAIN_NS;
		abort_at_islands(call, &(struct gw_abort){.all = 1});
	}
	return 0;
}

/* Returns 1 if it has refused the pause. A trainer may pause after the commit, as Miles does, so only an engine that
 * computes its KV cache again at every commit keeps the promise of the mode retract. */
static int refuse_retract(struct gw_pool_call *call)
{
	const struct gw_target *t;
	char text[512];

	for (uint32_t i = 0; (t = gw_routing_target(gw_island_pool_of(call->client)->routing, i)); i++) {
		if (!t->outstanding || t->is_held || !t->keeps_kv_cache)
			continue;
		(void)snprintf(
			text, sizeof text,
			"the mode retract needs the KV cache to be computed again, but the engine on %s keeps that "
			"of its running requests; start it with --model-loader-extra-config "
			"'{\"recompute\": true}', or pause in the mode in_place or abort",
			gw_link_of(t)->host);
		gw_call_fail(call, 400, text);
		return 1;
	}
	return 0;
}

/* Engines are never paused, since they must go on committing versions. Requests that are kept simply run on. */
static int is_set(const struct gw_pool_call *call, const char *parameter)
{
	char value[GW_PICK_QUOTED_BYTES];

	return gw_pick_is_true(gw_pick_parameter(call->query, parameter, value));
}

static void pause_in(struct gw_pool_call *call, const char *mode)
{
	const int retracts = !strcmp(mode, "retract");
	const int keeps = !strcmp(mode, "keep") || !strcmp(mode, "in_place") || retracts;
	const enum gw_pause pause = keeps ? GW_PAUSE_NEW : GW_PAUSE_WAIT;

	call->aborts = !strcmp(mode, "abort");
	if (!keeps && !call->aborts && strcmp(mode, "wait") != 0) {
		gw_call_fail(call, 400, "the mode must be abort, wait, keep, in_place or retract");
		return;
	}
	if (retracts && refuse_retract(call))
		return;
	/* A request that loses its island must not move to an engine that would keep its KV cache. */
	gw_pool_pause_begin(gw_island_pool_of(call->client), retracts ? GW_PAUSE_ALL : pause,
			    is_set(call, "ends_with_job"));
	call->pauses = 1;
	call->change = gw_pool_promise(gw_island_pool_of(call->client));
	if (call->aborts)
		abort_at_pool(call, &(struct gw_abort){.all = 1});
	call->until_ns = gw_call_now_ns(call) + GW_ENGINE_STEP_NS;
	if (keeps)
		gw_call_answer_when_saved(call, call->row->text);
	else
		gw_call_wait(call, is_quiet);
}

void gw_call_pause_by_body(struct gw_pool_call *call)
{
	const struct gw_bytes given = gw_pick(gw_call_body(call), "mode");
	char mode[16] = "abort";

	if (given.n || !gw_pick_is_object(gw_call_body(call)))
		(void)gw_pick_text(given, mode, sizeof mode);
	pause_in(call, mode);
}

void gw_call_pause_by_query(struct gw_pool_call *call)
{
	char mode[16] = "abort";

	(void)gw_route_parameter(call->query, "mode", mode, sizeof mode);
	/* Older releases of vLLM have only this parameter. */
	pause_in(call, is_set(call, "wait_for_inflight_requests") ? "wait" : mode);
}

void gw_call_resume(struct gw_pool_call *call)
{
	gw_routing_pause(gw_island_pool_of(call->client)->routing, GW_PAUSE_NONE);
	call->change = gw_pool_promise(gw_island_pool_of(call->client));
	gw_call_answer_when_saved(call, call->row->text);
}
