#include "daemon/rollout/service.h"

#include "base/log.h"
#include "daemon/rollout/island_inside.h"
#include "gate/refuse.h"
#include "report/record.h"

struct gw_service_engines gw_service_engines(struct gw_rollout *r)
{
	struct gw_engines *engines = r->engines;
	struct gw_service_engines n = {0};

	for (uint32_t i = 0; i < gw_engines_count(engines); i++) {
		struct gw_engine_status st;

		gw_engines_status(engines, i, &st);
		if (!st.ranks)
			continue;
		if (st.state == GW_ENGINE_POISONED)
			n.poisoned++;
		else if (st.waits || st.served == GW_VERSION_NONE)
			n.waiting++;
		else if (st.state >= GW_ENGINE_PAUSING)
			n.paused++;
		else
			n.serving++;
	}
	return n;
}

static int against(struct gw_wr *reasons, const char *who, const char *text)
{
	if (reasons)
		gw_wr_print(reasons, "%s: %s\n", who, text);
	return 0;
}

static int gates_ready(const struct gw_gates *gates, struct gw_wr *reasons)
{
	struct gw_gate *g;
	int ready = 1;

	for (uint32_t i = 0; (g = gw_gates_at(gates, i)); i++) {
		struct gw_admit_view v;

		gw_gate_view(g, &v);
		if (!v.serves)
			ready = against(reasons, gw_gate_address(g), gw_denial_text(v.why, v.down));
	}
	return ready;
}

int gw_service_ready(struct gw_rollout *r, struct gw_wr *reasons)
{
	struct gw_service_engines n = gw_service_engines(r);
	enum gw_admit_down down = n.poisoned ? GW_DOWN_POISONED : n.waiting ? GW_DOWN_WAITING : GW_DOWN_ENGINE;

	if (r->draining)
		return against(reasons, "host", gw_denial_text(GW_REFUSE_DOWN, GW_DOWN_DRAINED));
	if (r->gates)
		return gates_ready(r->gates, reasons);
	if (r->env->cfg->serve_policy[0] && !n.serving && !n.paused)
		return against(reasons, "engine", gw_denial_text(GW_REFUSE_DOWN, down));
	return 1;
}

static uint32_t tell_gate(struct gw_rollout *r, uint32_t i, int is_drained)
{
	enum gw_leave phase = r->leaves[i].phase;

	/* An engine that was signalled too loses its workers, and vLLM's server then keeps the requests open for ever. */
	if (phase == GW_LEAVES && !gw_gates_has_workers(r->gates, i))
		phase = GW_HANDS_OVER;
	return gw_gate_leave(gw_gates_at(r->gates, i), phase, is_drained);
}

static int is_meant(const struct gw_gate *g, struct gw_text address)
{
	return !address.n || !gw_text_order(address, gw_text_of(gw_gate_address(g)));
}

void gw_service_retire(struct gw_rollout *r, struct gw_text gate)
{
	gw_engines_supervision(r->engines)->failure[0] = 0;
	gw_engines_supervision(r->engines)->heard_ns = 0;
	r->retired |= !gw_gates_at(r->gates, 0);
	for (uint32_t i = 0; gw_gates_at(r->gates, i); i++)
		r->retired |= (uint64_t)is_meant(gw_gates_at(r->gates, i), gate) << i;
}

uint32_t gw_service_leave(struct gw_rollout *r, uint64_t who, struct gw_text gate, enum gw_leave phase)
{
	uint32_t requests = 0;
	struct gw_gate *g;

	for (uint32_t i = 0; (g = gw_gates_at(r->gates, i)); i++) {
		struct gw_rollout_leave *l = &r->leaves[i];

		if (!is_meant(g, gate))
			continue;
		if (l->who != GW_LEAVES_FOR_GOOD)
			l->who = who;
		if (phase > l->phase)
			l->phase = phase;
		requests += tell_gate(r, i, r->draining);
	}
	return requests;
}

void gw_service_stay(struct gw_rollout *r, uint64_t who)
{
	for (uint32_t i = 0; gw_gates_at(r->gates, i); i++) {
		if (r->leaves[i].who != who)
			continue;
		r->leaves[i] = (struct gw_rollout_leave){0};
		(void)tell_gate(r, i, r->draining);
	}
}

uint32_t gw_service_drain(struct gw_rollout *r, int on)
{
	uint32_t requests = 0;

	for (uint32_t i = 0; gw_gates_at(r->gates, i); i++)
		requests += tell_gate(r, i, on);
	if (on && !r->draining)
		GW_LOG(drain_begun, "requests", GW_LOG_U64(requests), NULL);
	else if (!on && r->draining)
		GW_LOG(drain_undone, NULL);
	r->draining = on;
	gw_rollout_report(r);
	return requests;
}

int gw_service_is_held(const struct gw_rollout *r)
{
	return gw_island_view(r->island).is_at_stop;
}

int gw_service_is_draining(const struct gw_rollout *r)
{
	return r->draining;
}
