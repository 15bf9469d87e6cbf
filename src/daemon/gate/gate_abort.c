/* Aborting requests. The engine does it where it can, because only the engine can return the tokens so far. */
#include "daemon/gate/gate_inside.h"
#include "gate/pick.h"

static struct gw_bytes body_of(const struct gw_gate_client *c)
{
	return (struct gw_bytes){c->held.p, c->held.n};
}

void gw_gate_abort_note(struct gw_gate_client *c)
{
	const struct gw_splice_range id = c->splice.id;

	if (id.to)
		(void)gw_pick_text((struct gw_bytes){c->held.p + id.from, id.to - id.from}, c->request_id,
				   sizeof c->request_id);
	c->can_abort = 1;
}

static void abort_one(struct gw_gate_client *c)
{
	if (c->engine)
		gw_gate_engine_release(c->engine, 0);
	if (c->begun) {
		gw_gate_client_break(c, GW_ANSWER_ABORTED, NULL);
		return;
	}
	c->has_left = 1; /* so that a pool does not try another gate */
	gw_aborted_write(&c->g->text, c->abort_form, c->request_id, c->splice.stream, c->close);
	gw_gate_client_answer(c);
}

uint32_t gw_gate_abort_here(struct gw_gate *g, const struct gw_abort *a,
			    int (*also)(const struct gw_gate_client *c, const struct gw_abort *a))
{
	uint32_t n = 0;

	for (struct gw_gate_client *c = g->clients, *following; c; c = following) {
		following = c->next;
		if (c->can_abort && (!c->engine || (also && also(c, a))) && gw_abort_means(a, c->request_id)) {
			abort_one(c);
			n++;
		}
	}
	return n;
}

/* The call would overtake a request of which the engine has not got all. */
static int is_on_its_way(const struct gw_gate_client *c, const struct gw_abort *a)
{
	(void)a;
	return gw_gate_bytes_left(&c->request) != 0;
}

static int always(const struct gw_gate_client *c, const struct gw_abort *a)
{
	(void)c;
	(void)a;
	return 1;
}

void gw_gate_abort_ask(struct gw_gate_client *c)
{
	struct gw_abort a;

	if (gw_abort_read(&a, c->route == GW_ROUTE_ABORT_VLLM, body_of(c))) {
		gw_gate_request_fail(c, GW_ANSWER_WORDS,
				     "the body must be a JSON object that says which requests to abort");
		return;
	}
	(void)gw_gate_abort_here(c->g, &a, is_on_its_way);
	c->stage = GW_GATE_BUSY;
	if (gw_gate_request_append(c))
		gw_gate_client_gone(c);
	else
		gw_gate_engine_push(c);
}

/* The engine may want a key for the route. That keeps out other clients, but a pool has its right from the mesh. */
int gw_gate_abort_is_declined(const struct gw_gate_client *c, unsigned status)
{
	return (c->route == GW_ROUTE_ABORT_SGLANG || c->route == GW_ROUTE_ABORT_VLLM) &&
	       (status == 404 || (c->is_of_pool && (status == 401 || status == 403)));
}

void gw_gate_abort_instead(struct gw_gate_client *c)
{
	struct gw_abort a;
	struct gw_wr body;

	gw_gate_engine_release(c->engine, 0);
	(void)gw_abort_read(&a, c->route == GW_ROUTE_ABORT_VLLM, body_of(c));
	gw_wr_init(&body, 128);
	gw_wr_print(&body, "{\"status\": \"aborted\", \"aborted\": %u}", gw_gate_abort_here(c->g, &a, always));
	gw_reply_write(&c->g->text, 200, "application/json", &body, c->close);
	gw_wr_free(&body);
	gw_gate_client_answer(c);
}
