/* The gate's part in an announced end (wire/handover.h). Only the engine can return the tokens so far, so the gate asks
 * it to abort everything. Whoever has announced the end calls gw_gate_leave() every few milliseconds, which is the
 * clock here. */
#include "daemon/gate/gate_inside.h"

/* A call can overtake a request on its way into the engine, and reaches only one of several API servers. */
#define AGAIN_NS 250000000ull

uint32_t gw_gate_leave(struct gw_gate *g, enum gw_leave phase, int is_drained)
{
	g->handover.phase = phase;
	return gw_gate_drain(g, is_drained || phase != GW_STAYS);
}

/* Ends the requests whose replies would not say that they were aborted. Their clients may send them again. */
static void end_before_abort(struct gw_gate *g)
{
	static const char text[] = "the engine is stopping, and has not finished the request; send it again";

	for (struct gw_front_client *c = g->front.clients, *following; c; c = following) {
		following = c->next;
		if (!gw_front_may_hide_abort(c))
			continue;
		if (c->begun)
			gw_front_break(c, GW_ANSWER_NO_ISLAND, text);
		else
			gw_front_fail(c, GW_ANSWER_NO_ISLAND, text);
	}
}

void gw_gate_handover_look(struct gw_gate *g)
{
	static const struct gw_engine_control_ask vllm = {"POST", "/abort_requests", "{}"},
						  sglang = {"POST", "/abort_request", "{\"abort_all\": true}"};
	struct gw_gate_handover *h = &g->handover;
	const uint64_t now_ns = gw_loop_now_ns(g->front.loop);
	const enum gw_leave phase = h->phase;

	if (phase == GW_STAYS) {
		h->again_ns = 0;
		h->tries_vllm = 0;
		return;
	}
	/* The pools must know that the gate is leaving before they see an aborted reply. */
	gw_gate_tunnels_tell(g);
	if (!g->front.under_way || g->control.hands_over || now_ns < h->again_ns || phase < GW_HANDS_OVER)
		return;
	if (!h->again_ns)
		GW_LOG(handover_begun, "engine", g->cfg.engine, "requests", GW_LOG_U64(g->front.under_way), NULL);
	h->again_ns = now_ns + AGAIN_NS;
	end_before_abort(g);
	gw_gate_control_hand_over(g, g->cfg.kind == GW_KIND_VLLM || h->tries_vllm ? &vllm : &sglang);
}
