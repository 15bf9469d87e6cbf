/* The trainers' control calls (proto/POOL.md, "Control calls"), but for updates. */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/stall.h"
#include "daemon/pool/pool_inside.h"
#include "gate/info.h"
#include "gate/pick.h"

#define ABORT_AGAIN_NS 1000000000ull
#define ABORT_NS (60 * 1000000000ull) /* An engine's server confirms an abort without waiting for a step. */

struct gw_call_row {
	const char *method, *path;
	void (*run)(struct gw_pool_request *p);
	const char *text;
};

static struct gw_bytes body_of(const struct gw_pool_request *p)
{
	return (struct gw_bytes){p->client->held.p, p->client->held.n};
}

static uint64_t now_of(const struct gw_pool_request *p)
{
	return gw_loop_now_ns(p->client->front->loop);
}

static void succeed(struct gw_pool_request *p)
{
	gw_call_answer(p, 200, "%s", p->row->text);
}

void gw_call_end(struct gw_pool_request *p)
{
	gw_call_stop_waiting(p);
	gw_errands_leave(p);
	gw_update_free(p->update);
}

/* --- aborting and pausing --- */

/* An island that is gone has nothing left to abort. */
static void note_aborted(struct gw_pool_request *p, unsigned status, struct gw_bytes body)
{
	(void)body;
	p->failed_errands += status >= 300;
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
	const struct gw_tunnel_stream *stream = gw_pool_request_of(c)->stream;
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

static void abort_at_pool(struct gw_pool_request *p, const struct gw_abort *a)
{
	struct gw_island_pool *pool = gw_island_pool_of(p->client);
	const size_t n = a->all ? 0 : body_of(p).n;
	struct gw_late_abort *late = pool->unread ? malloc(sizeof *late + n) : NULL;

	p->failed_errands += pool->unread && !late;
	if (late) {
		*late = (struct gw_late_abort){pool->late_aborts, pool->arrivals, pool->unread, {.all = a->all}};
		if (n)
			(void)gw_abort_read(&late->abort, a->is_vllm,
					    (struct gw_bytes){memcpy(late->body, body_of(p).p, n), n});
		pool->late_aborts = late;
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

int gw_call_has_aborted(struct gw_pool_request *p)
{
	struct gw_island_pool *pool = gw_island_pool_of(p->client);
	struct gw_late_abort **at = &pool->late_aborts, *late;
	int has_aborted = 0;

	if (!p->unread_number)
		return 0;
	while ((late = *at) && late->arrivals >= p->unread_number) {
		has_aborted |= is_meant(p->client, &late->abort);
		if (--late->unread) {
			at = &late->next;
		} else {
			*at = late->next;
			free(late);
		}
	}
	p->unread_number = 0;
	pool->unread--;
	return has_aborted;
}

/* Engines choose ids of their own, so every island that holds any request is told. */
static void abort_at_islands(struct gw_pool_request *p, const struct gw_abort *a)
{
	const struct gw_target *t;

	for (uint32_t i = 0; (t = gw_routing_target(gw_island_pool_of(p->client)->routing, i)); i++) {
		const int to_vllm = speaks_vllm(t, a);
		const char *all = to_vllm ? "{}" : "{\"abort_all\": true}";

		if (t->outstanding && (a->all ? !t->is_held : to_vllm == a->is_vllm))
			p->failed_errands +=
				gw_errand_send(p, gw_link_of(t), "POST", to_vllm ? "/abort_requests" : "/abort_request",
					       a->all ? (struct gw_bytes){(const uint8_t *)all, strlen(all)}
						      : body_of(p),
					       note_aborted) != 0;
	}
}

static int is_aborted(struct gw_pool_request *p)
{
	if (p->errands && now_of(p) < p->until_ns)
		return 0;
	if (p->errands || p->failed_errands)
		gw_call_fail(p, 502, "some islands did not confirm that they have aborted the requests");
	else
		succeed(p);
	return 1;
}

static void abort_requests(struct gw_pool_request *p, int is_vllm)
{
	struct gw_abort a;

	if (gw_abort_read(&a, is_vllm, body_of(p))) {
		gw_call_fail(p, 400, "the body must be a JSON object that says which requests to abort");
		return;
	}
	abort_at_pool(p, &a);
	abort_at_islands(p, &a);
	p->until_ns = now_of(p) + ABORT_NS;
	gw_call_wait(p, is_aborted);
}

static void abort_sglang(struct gw_pool_request *p)
{
	abort_requests(p, 0);
}

static void abort_vllm(struct gw_pool_request *p)
{
	abort_requests(p, 1);
}

static uint32_t count_begun_evaluations(const struct gw_island_pool *pool)
{
	uint32_t n = 0;

	if (gw_routing_promises(pool->routing)->reserved_n)
		for (const struct gw_front_client *c = pool->front.clients; c; c = c->next)
			n += is_evaluation(c) && gw_pool_request_of(c)->routed.tries;
	return n;
}

/* An abort can overtake a request on its way into the engine, so it is repeated. */
static int is_quiet(struct gw_pool_request *p)
{
	struct gw_routing_counts counts;

	gw_routing_counts(gw_island_pool_of(p->client)->routing, &counts);
	if (counts.in_flight + counts.returned <= count_begun_evaluations(gw_island_pool_of(p->client)) ||
	    !counts.paused) {
		gw_call_answer_when_saved(p, p->row->text);
		return 1;
	}
	if (p->aborts && now_of(p) >= p->until_ns) {
		gw_call_fail_unpaused(p, 504, "some islands have not ended the requests that were aborted");
		return 1;
	}
	if (p->aborts && now_of(p) >= p->again_ns) {
		p->again_ns = now_of(p) + ABORT_AGAIN_NS;
		abort_at_islands(p, &(struct gw_abort){.all = 1});
	}
	return 0;
}

/* Returns 1 if it has refused the pause. A trainer may pause after the commit, as Miles does, so only an engine that
 * computes its KV cache again at every commit keeps the promise of the mode retract. */
static int refuse_retract(struct gw_pool_request *p)
{
	struct gw_target *t;
	char text[512];

	for (uint32_t i = 0; (t = gw_routing_target(gw_island_pool_of(p->client)->routing, i)); i++) {
		if (!t->outstanding || t->is_held || !gw_pool_island_of(t)->keeps_kv_cache)
			continue;
		(void)snprintf(
			text, sizeof text,
			"the mode retract needs the KV cache to be computed again, but the engine on %s keeps that "
			"of its running requests; start it with --model-loader-extra-config "
			"'{\"recompute\": true}', or pause in the mode in_place or abort",
			gw_link_of(t)->host);
		gw_call_fail(p, 400, text);
		return 1;
	}
	return 0;
}

/* Engines are never paused, since they must go on committing versions. Requests that are kept simply run on. */
static void pause_in(struct gw_pool_request *p, const char *mode)
{
	const int retracts = !strcmp(mode, "retract");
	const int keeps = !strcmp(mode, "keep") || !strcmp(mode, "in_place") || retracts;

	p->aborts = !strcmp(mode, "abort");
	if (!keeps && !p->aborts && strcmp(mode, "wait") != 0) {
		gw_call_fail(p, 400, "the mode must be abort, wait, keep, in_place or retract");
		return;
	}
	if (retracts && refuse_retract(p))
		return;
	/* A request that loses its island must not move to an engine that would keep its KV cache. */
	gw_pool_pause_begin(gw_island_pool_of(p->client), retracts ? GW_PAUSE_ALL : GW_PAUSE_NEW,
			    strstr(p->query, "ends_with_job=true") != NULL);
	p->pauses = 1;
	p->change = gw_pool_promise(gw_island_pool_of(p->client));
	if (p->aborts)
		abort_at_pool(p, &(struct gw_abort){.all = 1});
	p->until_ns = now_of(p) + GW_ENGINE_STEP_NS;
	if (keeps)
		gw_call_answer_when_saved(p, p->row->text);
	else
		gw_call_wait(p, is_quiet);
}

static void pause_by_body(struct gw_pool_request *p)
{
	const struct gw_bytes given = gw_pick(body_of(p), "mode");
	char mode[16] = "abort";

	if (given.n || !gw_pick_is_object(body_of(p)))
		(void)gw_pick_text(given, mode, sizeof mode);
	pause_in(p, mode);
}

static void pause_by_query(struct gw_pool_request *p)
{
	const char *given = strstr(p->query, "?mode=") ? p->query : strstr(p->query, "&mode=");
	char mode[16] = "abort";

	if (given)
		(void)snprintf(mode, sizeof mode, "%.*s", (int)strcspn(given + strlen("?mode="), "&"),
			       given + strlen("?mode="));

	pause_in(p, mode);
}

static void resume(struct gw_pool_request *p)
{
	gw_routing_pause(gw_island_pool_of(p->client)->routing, GW_PAUSE_NONE);
	p->change = gw_pool_promise(gw_island_pool_of(p->client));
	gw_call_answer_when_saved(p, p->row->text);
}

/* The trainer of any other backend would go on to wait for the engine in a rendezvous. */
static void init_transfer(struct gw_pool_request *p)
{
	char backend[16];

	(void)gw_pick_text(gw_pick(gw_pick(body_of(p), "init_info"), "backend"), backend, sizeof backend);
	if (strcmp(backend, "godwit") != 0) {
		gw_call_fail(p, 403, "the pool takes weights only from the weight transfer backend godwit");
		return;
	}
	gw_pool_note_job_start(gw_island_pool_of(p->client), "a job has set up its weight transfer");
	succeed(p);
}

/* --- looking --- */

static void is_paused(struct gw_pool_request *p)
{
	struct gw_routing_counts counts;

	gw_routing_counts(gw_island_pool_of(p->client)->routing, &counts);
	gw_call_answer(p, 200, "{\"is_paused\": %s}", counts.paused ? "true" : "false");
}

static void load(struct gw_pool_request *p)
{
	struct gw_routing_counts n;

	gw_routing_counts(gw_island_pool_of(p->client)->routing, &n);
	n.waiting += (uint32_t)p->client->front->queue_n;
	gw_call_answer(p, 200,
		       "{\"server_load\": %u, \"loads\": [{\"dp_rank\": 0, \"num_running_reqs\": %u, "
		       "\"num_waiting_reqs\": %u}]}",
		       n.in_flight + n.waiting, n.in_flight, n.waiting);
}

static void workers(struct gw_pool_request *p)
{
	gw_call_answer(p, 200,
		       "{\"workers\": [{\"id\": \"0\", \"url\": \"http://%s\", \"worker_type\": \"regular\", "
		       "\"is_healthy\": true}], \"total\": 1, \"urls\": [\"http://%s\"]}",
		       p->host, p->host);
}

static int has_island(struct gw_pool_request *p)
{
	if (gw_routing_oldest(gw_island_pool_of(p->client)->routing)) {
		gw_call_stop_waiting(p);
		gw_call_run(p);
	} else if (now_of(p) >= p->until_ns + gw_island_pool_of(p->client)->demand.expected_wait_ns) {
		gw_call_fail(p, 503, "no island is ready");
	} else {
		return 0;
	}
	return 1;
}

/* Returns the island with the oldest version that a request could get now. Without one, the call waits as a request
 * would, and is then run again. */
static const struct gw_target *oldest_or_wait(struct gw_pool_request *p)
{
	const struct gw_target *t = gw_routing_oldest(gw_island_pool_of(p->client)->routing);

	if (t)
		return t;
	p->until_ns = now_of(p) + gw_island_pool_of(p->client)->island_wait_ns;
	gw_call_wait(p, has_island);
	return NULL;
}

static void version(struct gw_pool_request *p)
{
	const struct gw_target *t = oldest_or_wait(p);

	if (t)
		gw_call_answer(p, 200, "{\"weight_version\": \"%" PRIu64 "\"}", t->rules.served);
}

static void pass_info(struct gw_pool_request *p, unsigned status, struct gw_bytes json)
{
	const char *colon = strrchr(p->host, ':');
	const int has_port = colon && !strchr(colon, ']');
	char first[256];
	struct gw_wr body;

	if (status == 404 || status == 403) {
		gw_call_fail(p, 404,
			     "the island's engine does not have this route; vLLM has /server_info only with "
			     "VLLM_SERVER_DEV_MODE=1");
		return;
	}
	if (status != 200) {
		gw_call_fail(p, status == 401 ? 401 : 502,
			     status == 401 ? "the island's engine wants its API key"
					   : "the island's engine did not answer");
		return;
	}
	(void)snprintf(first, sizeof first, "\"host\": \"%.*s\", \"port\": %lu, \"weight_version\": \"%" PRIu64 "\"",
		       (int)(has_port ? (size_t)(colon - p->host) : strlen(p->host)), p->host,
		       has_port ? strtoul(colon + 1, NULL, 10) : 80, p->version);
	gw_wr_init(&body, GW_CALL_ANSWER_MAX);
	if (!gw_info_filter(&body, json, first)) {
		gw_call_answer_with(p, 200, &body);
		return;
	}
	gw_wr_free(&body);
	gw_call_fail(p, 502, "the island's engine did not describe itself as a JSON object");
}

static int is_late(struct gw_pool_request *p)
{
	if (now_of(p) < p->until_ns)
		return 0;
	gw_call_fail(p, 504, "the island's engine did not answer in time");
	return 1;
}

static void info(struct gw_pool_request *p)
{
	const struct gw_target *t = oldest_or_wait(p);

	if (!t)
		return;
	p->version = t->rules.served;
	p->until_ns = now_of(p) + GW_ENGINE_STEP_NS;
	gw_call_wait(p, is_late);
	if (gw_errand_send(p, gw_link_of(t), "GET",
			   t->kind == GW_KIND_VLLM && !strcmp(p->row->path, "/server_info")
				   ? "/server_info?config_format=json"
				   : p->row->path,
			   (struct gw_bytes){0}, pass_info))
		gw_front_gone(p->client);
}

/* --- the table --- */

static const struct gw_call_row rows[] = {
#define GW_CALL(method, path, function, text) {method, path, function, text},
#include "daemon/pool/pool_calls.def"
#undef GW_CALL
};

/* HEAD counts as GET, so that it is never passed on to an engine. */
const struct gw_call_row *gw_call_find(const struct gw_http_head *h)
{
	const int is_get = gw_http_is(h->method, "GET") || gw_http_is(h->method, "HEAD");

	for (size_t i = 0; i < sizeof rows / sizeof rows[0]; i++) {
		const char *method = rows[i].method;

		if (!gw_route_is(h->target, rows[i].path))
			continue;
		if (is_get ? strchr("*G", method[0]) != NULL
			   : gw_http_is(h->method, method[0] == '*' ? "POST" : method))
			return &rows[i];
	}
	return NULL;
}

void gw_call_run(struct gw_pool_request *p)
{
	p->row->run(p);
}
