/* A request at the pool: held until it is whole, and routed. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/num.h"
#include "daemon/pool/pool_request.h"
#include "gate/pick.h"
#include "pool/json_text.h"
#include "pool/rollout_counts.h"

#define OTHER_KIND "this route is for another kind of engine than the islands run"

/* --- refusing --- */

/* The run gets the name that clients know. */
static void view_for(struct gw_front_client *c, const struct gw_target *t, struct gw_admit_view *view)
{
	gw_admit_rules_view(&t->rules, view);
	gw_run_names_apply(&c->front->run_names, view->run);
}

/* A trainer without a hook of ours logs only this, so it has the cause and the remedy. */
static void write_lack_of_islands(struct gw_front_client *c)
{
	const struct gw_pool_request *p = gw_pool_request_of(c);
	const char *lack = p && p->asked_precisions ? "no island of that precision is ready"
						    : "no island that could serve the request is ready";
	char text[GW_WAIT_SENTENCE_BYTES];

	(void)snprintf(text, sizeof text, "%s", lack);
	if (p)
		gw_pool_explain_request(gw_island_pool_of(c), &p->routed, text, sizeof text);
	(void)gw_answer_write(&c->front->text, GW_ANSWER_NO_ISLAND, text, c->close);
	gw_front_log(c, lack);
}

static void write_refusal(struct gw_front_client *c, const struct gw_routing_choice *d, unsigned deny)
{
	struct gw_admit_view view;

	if (!d->by) {
		write_lack_of_islands(c);
		return;
	}
	view_for(c, d->by, &view);
	gw_front_log(c, gw_denial_text(d->refusal.refusal, view.down));
	gw_refusal_write(&c->front->text, &d->refusal, &view, gw_island_pool_of(c)->settings.unmet_status, deny,
			 c->close);
}

/* Returns 0 if the adapter is not what keeps the request from that target. */
static int write_adapter_refusal(const struct gw_pool_request *p, const struct gw_target *t)
{
	struct gw_front_client *c = p->client;
	enum gw_adapter_verdict verdict;
	struct gw_diag why = {""};

	if (!t || gw_admit_rules_judge(&t->rules, &p->routed.want, &(struct gw_admit_action){0}))
		return 0;
	verdict = gw_target_judge_adapter(t, &p->routed, &why);
	if (verdict == GW_VERDICT_UNLISTED || verdict == GW_VERDICT_SERVED)
		return 0;
	gw_front_log(c, why.text);
	gw_adapter_refusal_write(&c->front->text, why.text, verdict == GW_VERDICT_NEVER,
				 gw_island_pool_of(c)->settings.unmet_status, c->close);
	return 1;
}

/* --- the pool's own routes --- */

static void probe(struct gw_front_client *c, const struct gw_http_head *h, unsigned precisions)
{
	const int asks_version = c->route == GW_ROUTE_ADMIT;
	struct gw_admit_view view;
	struct gw_admit_span span;
	struct gw_routing_choice d;

	c->close |= !c->body.done;
	if (!asks_version)
		gw_want_any(&c->want);
	c->want.spans_precisions = gw_island_pool_of(c)->settings.precision_n > 1;
	if (gw_routing_would(gw_island_pool_of(c)->routing, &c->want, precisions, &d)) {
		/* A trainer that waits for /health would never send the request that gets an island started. */
		if (!asks_version && !gw_route_is(h->target, "/readyz") && gw_island_pool_of(c)->fleet.scaler_ns) {
			gw_front_alive(c);
			return;
		}
		write_refusal(c, &d, asks_version ? gw_front_denied_with(h->target) : 503);
		gw_front_answer(c);
		return;
	}
	view_for(c, d.by, &view);
	span = (struct gw_admit_span){.start = view.low, .end = view.high};
	memcpy(span.run, view.run, sizeof span.run);
	gw_wr_print(&c->front->text, "HTTP/1.1 200 OK\r\n");
	gw_policy_headers(&c->front->text, &span, view.newest);
	gw_front_ok(c, "text/plain", "ready\n", asks_version ? 0 : strlen("ready\n"));
}

/* --- the head --- */

/* Islands may run different engines. Returns the route, and the kinds of engine that have it. */
static enum gw_route find_route(const struct gw_http_head *h, unsigned *kinds)
{
	enum gw_route found = GW_ROUTE_BLOCKED;

	*kinds = 0;
	for (enum gw_engine_kind kind = GW_KIND_GENERIC; kind <= GW_KIND_SGLANG; kind++) {
		const enum gw_route route = gw_route_find(kind, h->method, h->target);

		if (route == GW_ROUTE_BLOCKED)
			continue;
		found = route;
		*kinds |= 1u << kind;
	}
	return found == GW_ROUTE_PASSED && (gw_route_is_probe(h->target) || gw_route_is(h->target, "/ready"))
		       ? GW_ROUTE_READYZ
		       : found;
}

static struct gw_pool_request *new_request(struct gw_front_client *c)
{
	struct gw_pool_request *p = calloc(1, sizeof *p);

	if (p)
		p->client = c;
	((struct gw_pool_client *)c)->request = p;
	return p;
}

/* Returns 0 if the header has neither value. */
static int read_hold(const struct gw_http_head *h, int *holds_stream)
{
	const struct gw_http_field *f = gw_http_find(h, "policy-hold-stream");

	if (f)
		*holds_stream = gw_http_is(f->value, "true");
	return !f || *holds_stream || gw_http_is(f->value, "false");
}

/* A request that is not accepted is refused only when its body has been read, so that its client sees the reason. */
static void try_to_accept(struct gw_pool_request *p)
{
	struct gw_front_client *c = p->client;
	struct gw_island_pool *pool = gw_island_pool_of(c);

	if (c->is_in_reserve || pool->intake.accepted >= c->front->cfg.requests)
		return;
	p->is_accepted = 1;
	pool->intake.accepted++;
	c->waits_for_room = !c->body.done;
	if (!p->routed.is_light) {
		p->routed.want = c->want;
		c->is_evaluation = gw_routing_is_evaluation(pool->routing, &p->routed) != 0;
		p->routed.arrival = p->scan.unread_number = ++pool->intake.arrivals;
		pool->intake.unread++;
	}
}

void gw_pool_request_begin(struct gw_front_client *c, const struct gw_http_head *h)
{
	/* The pool keeps its own token from the islands. */
	const char *const dropped[2] = {c->front->cfg.access.token.path[0] ? "authorization" : NULL,
					"policy-max-cache-age"};
	int holds_stream = gw_island_pool_of(c)->settings.holds_streams;
	struct gw_pool_request *p;
	const struct gw_http_field *precision = gw_http_find(h, "policy-precision");
	unsigned kinds = 0, precisions = 0;
	const int lists_models = gw_http_is(h->method, "GET") && gw_route_is(h->target, "/v1/models");
	struct gw_diag why = {""};

	c->route = find_route(h, &kinds);
	if (c->route == GW_ROUTE_BLOCKED) {
		gw_front_fail(c, GW_ANSWER_BLOCKED, "the pool does not have this route");
	} else if (c->route != GW_ROUTE_LIVEZ && gw_island_pool_of(c)->is_stopping) {
		c->close = 1;
		gw_front_fail(c, GW_ANSWER_NO_ISLAND, "the pool is stopping");
	} else if (precision && !(precisions = gw_pool_find_precision(gw_island_pool_of(c), precision->value, &why))) {
		if (gw_pool_is_conversion_name(gw_island_pool_of(c), precision->value))
			gw_front_fail(c, GW_ANSWER_NO_ISLAND, "no island converts its weights to that precision yet");
		else
			gw_front_fail(c, GW_ANSWER_WORDS, why.text);
	} else if (c->route == GW_ROUTE_READYZ || c->route == GW_ROUTE_ADMIT) {
		probe(c, h, precisions);
	} else if (c->route != GW_ROUTE_VERSIONED && c->route != GW_ROUTE_PASSED) {
		gw_front_alive(c);
	} else if (gw_island_pool_of(c)->kinds && !(gw_island_pool_of(c)->kinds & kinds)) {
		gw_front_fail(c, GW_ANSWER_BLOCKED, OTHER_KIND);
	} else if (lists_models && gw_pool_answer_models(c)) {
		return;
	} else if (!read_hold(h, &holds_stream)) {
		gw_front_fail(c, GW_ANSWER_WORDS, "Policy-Hold-Stream must be true or false");
	} else if (!(p = new_request(c)) || gw_front_request_head(c, h, 1, dropped, NULL)) {
		gw_front_gone(c);
	} else {
		p->routed.attempts.retries_max = gw_island_pool_of(c)->settings.retries_max;
		p->routed.attempts.has_side_effects = gw_route_is(h->target, "/v1/responses");
		p->continuation.holds_stream = holds_stream && !p->routed.attempts.has_side_effects;
		p->continuation.route = gw_generation_route_of(h->target);
		p->continuation.may_hold_stream =
			!p->routed.attempts.has_side_effects && !gw_http_find(h, "policy-hold-stream");
		p->routed.kinds = kinds;
		p->routed.precisions = p->asked_precisions = precisions;
		p->routed.is_light = c->route == GW_ROUTE_PASSED;
		p->routed.is_probe = p->routed.is_light && !gw_http_is(h->method, "POST");
		p->lists_models = lists_models;
		p->routed.affinity = c->session ? GW_AFFINITY_SESSION : GW_AFFINITY_NONE;
		p->routed.key = c->session;
		p->routed.awaits_own_target = c->max_cache_age != 0;
		try_to_accept(p);
		gw_front_hold(c, h);
	}
}

/* --- the body --- */

static int read_body(struct gw_front_client *c, struct gw_diag *why)
{
	struct gw_routed *q = &gw_pool_request_of(c)->routed;
	const struct gw_splice *s = &c->splice;
	int err = gw_splice_scan(&c->splice, c->held.p, c->held.n, NULL, why);

	if (!err && s->version.to)
		err = gw_want_json(&c->want, c->held.p + s->version.from, s->version.to - s->version.from, why);
	if (err)
		return err;
	c->want.spans_precisions = gw_island_pool_of(c)->settings.precision_n > 1;
	q->is_streamed = s->stream;
	gw_adapter_name_of_request(&q->adapter, s, c->held.p);
	q->fingerprint = gw_quarantine_fingerprint((struct gw_bytes){c->held.p, c->held.n});
	gw_routing_hash_prompt(q, &gw_pool_request_of(c)->scan.prefixes,
			       (struct gw_bytes){c->held.p + s->prompt.from, s->prompt.to - s->prompt.from});
	return 0;
}

/* These headers tell a gate what only a pool may ask of it. */
static int add_gate_headers(struct gw_front_client *c)
{
	static const char stamp_events[] = "Policy-Stamp-Events: 1\r\n";
	char age[64];
	int err = 0;

	if (c->max_cache_age) {
		(void)snprintf(age, sizeof age, "Policy-Max-Cache-Age: %llu\r\n", (unsigned long long)c->max_cache_age);
		err = gw_gate_bytes_add(&c->request, age, strlen(age));
	}
	if (!err && gw_pool_request_of(c)->routed.is_streamed)
		err = gw_gate_bytes_add(&c->request, stamp_events, strlen(stamp_events));
	return err;
}

/* Notes whether the request refers to an engine's state, and for how many samples it asks. */
static void read_members(struct gw_pool_request *p, struct gw_bytes body)
{
	struct gw_skim r = {.p = body.p, .n = body.n};
	struct gw_bytes name = {0}, value;
	uint64_t samples = 1, prompts = 1;

	while (gw_next_member(&r, &name) && (value = gw_next_value(&r)).n) {
		if (gw_bytes_are(name, "session_params") || gw_bytes_are(name, "kv_transfer_params") ||
		    gw_bytes_are(name, "bootstrap_room"))
			p->routed.attempts.has_side_effects |= !gw_bytes_are(value, "null");
		else if (gw_bytes_are(name, "return_routed_experts"))
			p->continuation.asks_for_experts = gw_pick_is_true(value);
		else if (gw_bytes_are(name, "n"))
			(void)gw_pick_count(value, &samples);
		else if (gw_bytes_are(name, "sampling_params"))
			(void)gw_pick_count(gw_pick(value, "n"), &samples);
		else
			prompts = gw_max_u64(prompts, gw_count_prompts(name, value));
	}
	p->routed.samples = samples <= UINT16_MAX ? (uint32_t)samples : 1;
	p->rollout.counts.completions = prompts * gw_max_u64(p->routed.samples, 1);
}

static void scan(struct gw_pool_request *p)
{
	struct gw_front_client *c = p->client;

	/* An engine that lacks the adapter may refuse even to tokenise for it. */
	if (p->routed.is_light && c->held.n && !gw_splice_scan(&c->splice, c->held.p, c->held.n, NULL, NULL))
		gw_adapter_name_of_request(&p->routed.adapter, &c->splice, c->held.p);
	p->err = (!p->routed.is_light && read_body(c, &p->scan.why)) || add_gate_headers(c);
	if (!p->err && c->held.n)
		read_members(p, gw_written(&c->held));
	p->err = p->err || gw_continuation_begin(p);
}

static int is_rollout(const struct gw_pool_request *p)
{
	return !p->routed.is_probe && !gw_routing_is_evaluation(gw_island_pool_of(p->client)->routing, &p->routed);
}

static void route(struct gw_pool_request *p)
{
	struct gw_front_client *c = p->client;
	struct gw_routing *routing = gw_island_pool_of(c)->routing;

	if (p->err) {
		if (p->scan.why.text[0])
			gw_front_fail(c, GW_ANSWER_WORDS, p->scan.why.text);
		else
			gw_front_gone(c);
		return;
	}
	p->routed.want = c->want;
	if (p->routed.is_light)
		gw_want_any(&p->routed.want);
	else
		gw_front_abort_note(c);
	if (gw_pool_was_aborted(p)) {
		gw_front_abort_one(c);
		return;
	}
	if (is_rollout(p)) {
		gw_island_pool_of(c)->is_needed = 1;
		gw_fleet_note_precisions(&gw_island_pool_of(c)->fleet, p->asked_precisions);
	}
	gw_pool_rollout_begin(p);
	gw_continuation_note_mobility(p);
	gw_pool_recount(p);
	gw_routing_note_prompt(routing, &p->routed, &p->scan.prefixes);
	gw_routing_ask(routing, &p->routed);
}

void gw_pool_request_ask(struct gw_front_client *c)
{
	static const struct gw_pool_task task = {scan, route};
	struct gw_pool_request *p = gw_pool_request_of(c);

	if (c->is_in_reserve) {
		c->close = 1;
		gw_front_fail(c, GW_ANSWER_BUDGET,
			      "the pool is short of file descriptors; retry shortly, or raise the daemon's limit on "
			      "open files");
	} else if (!p->is_accepted) {
		gw_front_fail(c, GW_ANSWER_BUDGET, "the pool already holds pool.requests requests; retry shortly");
	} else {
		p->body.bytes = c->held.n;
		gw_pool_job_start(&p->job, p, &task, p->body.bytes);
	}
}

/* Other islands may serve that number, but not the weights that were held. */
static void refuse_lost_hold(struct gw_pool_request *p)
{
	struct gw_island_pool *pool = gw_island_pool_of(p->client);
	const struct gw_fleet_hold *h =
		gw_fleet_find_hold(&pool->fleet, gw_routing_hold_of(pool->routing, &p->routed)->id);
	char text[256];

	(void)snprintf(text, sizeof text, "version %llu is held, but %s; end the hold with `godwit hold --release`",
		       (unsigned long long)p->routed.want.max, h && h->loss ? h->loss : "its islands are gone");
	(p->client->begun ? gw_front_break : gw_front_fail)(p->client, GW_ANSWER_HOLD_LOST, text);
}

void gw_pool_request_decided(const struct gw_routing_choice *d)
{
	struct gw_pool_request *p = gw_pool_request_at(d->request);
	struct gw_island_pool *pool = gw_island_pool_of(p->client);

	if (d->kind == GW_DECIDE_REFUSE && is_rollout(p))
		gw_waiters_note_refusal(&pool->waits.waiters, &pool->fleet, gw_loop_now_ns(pool->front.loop));
	if (d->kind == GW_DECIDE_SEND) {
		gw_attempt_begin(p);
	} else if (d->kind == GW_DECIDE_REFUSE && gw_continuation_restart(p)) {
		gw_routing_ask(gw_island_pool_of(p->client)->routing, &p->routed);
	} else if (d->kind == GW_DECIDE_CONVICTED) {
		gw_pool_refuse_convicted(p);
	} else if (d->kind == GW_DECIDE_HOLD_LOST) {
		refuse_lost_hold(p);
	} else if (d->kind == GW_DECIDE_GIVE_UP) {
		gw_attempt_give_up(p);
	} else if (p->client->begun) {
		gw_attempt_fail(p, "the request has lost its island",
				d->by && d->refusal.refusal <= GW_REFUSE_NEVER
					? "no other island serves an acceptable version"
				: gw_island_pool_of(p->client)->settings.precision_n > 1
					? "no other island of its precision is ready"
					: "no other island is ready");
	} else if (gw_island_pool_of(p->client)->kinds && !(gw_island_pool_of(p->client)->kinds & p->routed.kinds)) {
		gw_front_fail(p->client, GW_ANSWER_BLOCKED, OTHER_KIND);
	} else {
		if (!write_adapter_refusal(p, d->by))
			write_refusal(p->client, d, 0);
		gw_front_answer(p->client);
	}
}

void gw_pool_request_end(struct gw_front_client *c)
{
	struct gw_pool_request *p = gw_pool_request_of(c);

	if (!p)
		return;
	gw_pool_job_cancel(p->job);
	(void)gw_pool_was_aborted(p);
	gw_pool_rollout_end(p);
	gw_wr_free(&p->scan.prefixes);
	gw_island_pool_of(c)->intake.accepted -= (uint64_t)p->is_accepted;
	((struct gw_pool_client *)c)->request = NULL;
	gw_routing_end(gw_island_pool_of(c)->routing, &p->routed);
	gw_attempt_free(p);
	free(p);
}
