/* The table of control calls, their life, and those that only ask (proto/POOL.md, "Control calls"). */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/stall.h"
#include "daemon/pool/pool_call.h"
#include "gate/info.h"
#include "gate/pick.h"

/* A call's answer may name the address at which its client has reached the pool. */
static void note_head(struct gw_pool_call *call, const struct gw_http_head *h)
{
	const struct gw_http_field *f = gw_http_find(h, "host");
	const struct gw_http_field *key =
		call->client->front->cfg.access.token.path[0] ? NULL : gw_http_find(h, "authorization");
	const char *query = memchr(h->target.p, '?', h->target.n);

	if (key && (gw_gate_bytes_add(&call->authorization, "Authorization: ", strlen("Authorization: ")) ||
		    gw_gate_bytes_add(&call->authorization, key->value.p, key->value.n) ||
		    gw_gate_bytes_add(&call->authorization, "\r\n", 2)))
		gw_gate_bytes_free(&call->authorization);
	if (query)
		(void)snprintf(call->query, sizeof call->query, "%.*s", (int)(h->target.p + h->target.n - query),
			       query);
	if (f && f->value.n < sizeof call->host)
		memcpy(call->host, f->value.p, f->value.n);
	if (!call->host[0] ||
	    call->host[strspn(call->host, "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789.-_:[]")])
		(void)snprintf(call->host, sizeof call->host, "%s",
			       strncmp(call->client->front->address, "unix:", strlen("unix:"))
				       ? call->client->front->address
				       : "localhost");
}

struct gw_pool_call *gw_call_new(struct gw_front_client *c, const struct gw_call_row *row, const struct gw_http_head *h)
{
	struct gw_pool_call *call = calloc(1, sizeof *call);

	if (!call)
		return NULL;
	call->client = c;
	call->row = row;
	((struct gw_pool_client *)c)->call = call;
	note_head(call, h);
	return call;
}

void gw_call_end(struct gw_pool_call *call)
{
	((struct gw_pool_client *)call->client)->call = NULL;
	gw_call_stop_waiting(call);
	gw_errands_leave(call);
	gw_update_free(call->update);
	gw_gate_bytes_free(&call->authorization);
	free(call);
}

/* The trainer of any other backend would go on to wait for the engine in a rendezvous. */
static void init_transfer(struct gw_pool_call *call)
{
	char backend[16];

	(void)gw_pick_text(gw_pick(gw_pick(gw_call_body(call), "init_info"), "backend"), backend, sizeof backend);
	if (strcmp(backend, "godwit") != 0) {
		gw_call_fail(call, 403, "the pool takes weights only from the weight transfer backend godwit");
		return;
	}
	gw_pool_note_job_start(gw_island_pool_of(call->client), "a job has set up its weight transfer");
	gw_call_succeed(call);
}

/* --- looking --- */

static void is_paused(struct gw_pool_call *call)
{
	struct gw_routing_counts counts;

	gw_routing_counts(gw_island_pool_of(call->client)->routing, &counts);
	gw_call_answer(call, 200, "{\"is_paused\": %s}", counts.paused ? "true" : "false");
}

static void load(struct gw_pool_call *call)
{
	struct gw_routing_counts n;

	gw_routing_counts(gw_island_pool_of(call->client)->routing, &n);
	n.waiting += (uint32_t)call->client->front->queue_n;
	gw_call_answer(call, 200,
		       "{\"server_load\": %u, \"loads\": [{\"dp_rank\": 0, \"num_running_reqs\": %u, "
		       "\"num_waiting_reqs\": %u}]}",
		       n.in_flight + n.waiting, n.in_flight, n.waiting);
}

static void workers(struct gw_pool_call *call)
{
	gw_call_answer(call, 200,
		       "{\"workers\": [{\"id\": \"0\", \"url\": \"http://%s\", \"worker_type\": \"regular\", "
		       "\"is_healthy\": true}], \"total\": 1, \"urls\": [\"http://%s\"]}",
		       call->host, call->host);
}

static int has_island(struct gw_pool_call *call)
{
	const struct gw_fleet *f = &gw_island_pool_of(call->client)->fleet;
	char sentence[GW_WAIT_SENTENCE_BYTES];

	if (gw_routing_oldest(gw_island_pool_of(call->client)->routing)) {
		gw_call_stop_waiting(call);
		gw_call_run(call);
	} else if (gw_call_now_ns(call) >= call->until_ns + (f->scaler_ns ? f->cfg.start_wait_ns : 0)) {
		gw_pool_explain_call(call, sentence);
		gw_call_fail(call, 503, sentence);
	} else {
		return 0;
	}
	return 1;
}

/* Returns the island with the oldest version that a request could get now. Without one, the call waits as a request
 * would, and is then run again. */
static const struct gw_target *oldest_or_wait(struct gw_pool_call *call)
{
	const struct gw_target *t = gw_routing_oldest(gw_island_pool_of(call->client)->routing);

	call->probed_ns = gw_call_now_ns(call);
	if (t)
		return t;
	call->until_ns = gw_call_now_ns(call) + gw_island_pool_of(call->client)->settings.island_wait_ns;
	gw_call_wait(call, has_island);
	return NULL;
}

static void version(struct gw_pool_call *call)
{
	const struct gw_target *t = oldest_or_wait(call);

	if (t)
		gw_call_answer(call, 200, "{\"weight_version\": \"%" PRIu64 "\"}", t->rules.served);
}

static void pass_info(struct gw_pool_call *call, unsigned status, struct gw_bytes json)
{
	const char *colon = strrchr(call->host, ':');
	const int has_port = colon && !strchr(colon, ']');
	char first[256];
	struct gw_wr body;

	if (status == 404 || status == 403) {
		gw_call_fail(call, 404,
			     "the island's engine does not have this route; vLLM has /server_info only with "
			     "VLLM_SERVER_DEV_MODE=1");
		return;
	}
	if (status != 200) {
		gw_call_fail(call, status == 401 ? 401 : 502,
			     status == 401 ? "the island's engine wants its API key"
					   : "the island's engine did not answer");
		return;
	}
	(void)snprintf(first, sizeof first, "\"host\": \"%.*s\", \"port\": %lu, \"weight_version\": \"%" PRIu64 "\"",
		       (int)(has_port ? (size_t)(colon - call->host) : strlen(call->host)), call->host,
		       has_port ? strtoul(colon + 1, NULL, 10) : 80, call->version);
	gw_wr_init(&body, GW_CALL_ANSWER_MAX);
	if (!gw_info_filter(&body, json, first)) {
		gw_call_answer_with(call, 200, &body);
		return;
	}
	gw_wr_free(&body);
	gw_call_fail(call, 502, "the island's engine did not describe itself as a JSON object");
}

static int is_late(struct gw_pool_call *call)
{
	if (gw_call_now_ns(call) < call->until_ns)
		return 0;
	gw_call_fail(call, 504, "the island's engine did not answer in time");
	return 1;
}

static void info(struct gw_pool_call *call)
{
	const struct gw_target *t = oldest_or_wait(call);

	if (!t)
		return;
	call->version = t->rules.served;
	call->until_ns = gw_call_now_ns(call) + GW_ENGINE_STEP_NS;
	gw_call_wait(call, is_late);
	if (gw_errand_send(call, gw_link_of(t), "GET",
			   t->kind == GW_KIND_VLLM && !strcmp(call->row->path, "/server_info")
				   ? "/server_info?config_format=json"
				   : call->row->path,
			   (struct gw_bytes){0}, pass_info))
		gw_front_gone(call->client);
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

void gw_call_run(struct gw_pool_call *call)
{
	call->row->run(call);
}
