/* Aborting requests. The engine does it where it can, because only the engine can return the tokens so far. */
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
	c->stage = GW_GATE_BUSY;
	if (gw_front_request_append(c))
		gw_front_gone(c);
	else
		gw_gate_engine_push(c);
}

/* The engine may want a key for the route. That keeps out other clients, but a pool has its right from the mesh. */
int gw_gate_abort_is_declined(const struct gw_front_client *c, unsigned status)
{
	return (c->route == GW_ROUTE_ABORT_SGLANG || c->route == GW_ROUTE_ABORT_VLLM) &&
	       (status == 404 || (c->is_of_pool && (status == 401 || status == 403)));
}

void gw_gate_abort_instead(struct gw_front_client *c)
{
	struct gw_abort a;
	struct gw_wr body;

	gw_gate_engine_release(gated(c)->engine, 0);
	(void)gw_abort_read(&a, c->route == GW_ROUTE_ABORT_VLLM, body_of(c));
	gw_wr_init(&body, 128);
	gw_wr_print(&body, "{\"status\": \"aborted\", \"aborted\": %u}", gw_front_abort(c->front, &a, always));
	gw_reply_write(&c->front->text, 200, "application/json", &body, c->close);
	gw_wr_free(&body);
	gw_front_answer(c);
}
