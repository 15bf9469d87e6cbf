/* The gate as a backend of the HTTP front: where each request goes. */
#include "daemon/gate/gate_inside.h"

static int is_abort(const struct gw_front_client *c)
{
	return c->route == GW_ROUTE_ABORT_SGLANG || c->route == GW_ROUTE_ABORT_VLLM;
}

static enum gw_route route_of(const struct gw_front_client *c, const struct gw_http_head *h)
{
	enum gw_route route = gw_route_find(gate_of(c)->cfg.kind, h->method, h->target);

	return route == GW_ROUTE_PASSED && gate_of(c)->drained && gw_route_is_probe(h->target) ? GW_ROUTE_READYZ
											       : route;
}

/* vLLM refuses an unknown model even where it only tokenises. SGLang does not look at it there. */
static int may_name_adapter(const struct gw_front_client *c, const struct gw_http_head *h)
{
	return c->route == GW_ROUTE_PASSED && gw_http_is(h->method, "POST") && gate_of(c)->cfg.kind == GW_KIND_VLLM &&
	       gw_gate_has_adapters(gate_of(c));
}

static void begin(struct gw_front_client *c, const struct gw_http_head *h)
{
	const char *dropped[2] = {"policy-version-accept"};
	int is_held;

	c->route = route_of(c, h);
	gated(c)->has_left = gated(c)->must_abort = 0;
	gated(c)->cache_since = GW_WANT_ANY;
	gated(c)->stamps_events = !c->is_of_pool || gw_http_find(h, "policy-stamp-events");
	is_held = c->route == GW_ROUTE_VERSIONED || is_abort(c) || may_name_adapter(c, h);
	gated(c)->lists_adapters = gw_route_is(h->target, "/v1/models") && gw_gate_has_adapters(gate_of(c));
	if (c->route == GW_ROUTE_INFO || gated(c)->lists_adapters)
		dropped[1] = "accept-encoding";
	if (c->route == GW_ROUTE_BLOCKED)
		gw_front_fail(c, GW_ANSWER_BLOCKED, NULL);
	else if (!is_held && c->route != GW_ROUTE_PASSED && c->route != GW_ROUTE_INFO)
		gw_gate_own(c, h);
	else if (gw_front_request_head(c, h, is_held, dropped, gw_token_file_text(&gate_of(c)->engine_key)))
		gw_front_gone(c);
	else if (is_held)
		gw_front_hold(c, h);
	else
		c->stage = GW_GATE_PASS;
}

static void take_body(struct gw_front_client *c)
{
	if (c->stage == GW_GATE_HOLD && c->route == GW_ROUTE_PASSED) {
		gw_gate_adapter_pass(c);
		return;
	}
	if (c->stage == GW_GATE_HOLD) {
		(is_abort(c) ? gw_gate_abort_ask : gw_gate_versioned_ask)(c);
		return;
	}
	c->stage = c->body.done ? GW_GATE_BUSY : GW_GATE_PASS;
	gw_front_under_way(c, 1);
	gw_gate_engine_push(c);
}

static void resume(struct gw_front_client *c)
{
	if (gated(c)->engine)
		gw_gate_engine_resume(gated(c)->engine);
}

static void end(struct gw_front_client *c)
{
	gw_gate_abandoned_end(c);
	if (gated(c)->engine)
		gw_gate_engine_release(gated(c)->engine, 0);
	if (is_abort(c))
		gw_gate_abort_end(c, 0);
	gw_gate_rules_end(c);
	gw_gate_adapter_end(c);
}

static void act(struct gw_front *f)
{
	gw_gate_aborts_act((struct gw_gate *)f);
	gw_gate_rules_act((struct gw_gate *)f);
}

const struct gw_backend gw_gate_backend = {
	sizeof(struct gw_gate_client), begin, take_body, resume, end, act, gw_gate_gives_back};
