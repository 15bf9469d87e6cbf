/*
 * Aborting requests. The engine does it where it can, because only the engine can return the tokens so far.
 *
 * On some routes its reply would not say that it was aborted. Such a reply is not read while a call that means it is at
 * the engine. The gate then ends the request itself, unless the engine has refused the call.
 */
#include "daemon/gate/gate_inside.h"

static struct gw_bytes body_of(const struct gw_front_client *c)
{
	return (struct gw_bytes){c->held.p, c->held.n};
}

/* The call would overtake a request of which the engine has not got all. */
static int is_on_its_way(const struct gw_front_client *c, const struct gw_abort *a)
{
	(void)a;
	return gw_gate_bytes_left(&c->request) != 0;
}

static int always(const struct gw_front_client *c, const struct gw_abort *a)
{
	(void)c;
	(void)a;
	return 1;
}

void gw_gate_abort_ask(struct gw_front_client *c)
{
	struct gw_abort a;

	if (gw_abort_read(&a, c->route == GW_ROUTE_ABORT_VLLM, body_of(c))) {
		gw_front_fail(c, GW_ANSWER_WORDS, "the body must be a JSON object that says which requests to abort");
		return;
	}
	(void)gw_front_abort(c->front, &a, is_on_its_way);
	gated(c)->abort = a;
	gated(c)->next_abort = gate_of(c)->aborts;
	gate_of(c)->aborts = gated(c);
	c->stage = GW_GATE_BUSY;
	if (gw_front_request_append(c))
		gw_front_gone(c);
	else
		gw_gate_engine_push(c);
}

int gw_gate_abort_is_pending(const struct gw_front_client *c)
{
	for (const struct gw_gate_client *call = gate_of(c)->aborts; call; call = call->next_abort)
		if (gw_front_may_hide_abort(c) && gw_abort_means(&call->abort, c->request_id))
			return 1;
	return 0;
}

/* This also covers the requests that came after the call, since they may have reached the engine before it. They are
 * only marked here, because the caller may be going through the clients. */
void gw_gate_abort_end(struct gw_front_client *c, int is_refused)
{
	struct gw_gate *g = gate_of(c);
	struct gw_gate_client **at = &g->aborts;

	while (*at && *at != gated(c))
		at = &(*at)->next_abort;
	if (!*at)
		return;
	*at = gated(c)->next_abort;
	g->has_ended_abort = 1;
	for (struct gw_front_client *other = g->front.clients; other && !is_refused; other = other->next)
		if (gw_front_may_hide_abort(other) && gw_abort_means(&gated(c)->abort, other->request_id))
			gated(other)->must_abort = other->is_aborted = 1;
}

void gw_gate_aborts_act(struct gw_gate *g)
{
	if (!g->has_ended_abort)
		return;
	g->has_ended_abort = 0;
	for (struct gw_front_client *c = g->front.clients, *following; c; c = following) {
		following = c->next;
		if (!gw_front_may_hide_abort(c))
			continue;
		if (gated(c)->must_abort)
			gw_front_abort_one(c);
		else if (gated(c)->engine)
			gw_gate_engine_resume(gated(c)->engine);
	}
}

/* The engine may want a key for the route. That keeps out other clients, but a pool has its right from the mesh. */
int gw_gate_abort_is_declined(const struct gw_front_client *c, unsigned status)
{
	return (c->route == GW_ROUTE_ABORT_SGLANG || c->route == GW_ROUTE_ABORT_VLLM) &&
	       (status == 404 || (c->is_of_pool && (status == 401 || status == 403)));
}

void gw_gate_abort_instead(struct gw_front_client *c)
{
	struct gw_wr body;

	gw_gate_engine_release(gated(c)->engine, 0);
	gw_wr_init(&body, 128);
	gw_wr_print(&body, "{\"status\": \"aborted\", \"aborted\": %u}",
		    gw_front_abort(c->front, &gated(c)->abort, always));
	gw_reply_write(&c->front->text, 200, "application/json", &body, c->close);
	gw_wr_free(&body);
	gw_front_answer(c);
}
