#include "daemon/rollout/service.h"

#include "base/log.h"
#include "daemon/core.h"
#include "daemon/proxy/gates.h"
#include "daemon/rollout/island.h"
#include "gate/refuse.h"

struct gw_service_engines gw_service_engines(struct gw_core *core)
{
	struct gw_engines *engines = gw_island_engines(core->island);
	struct gw_service_engines n = {0};

	for (uint32_t i = 0; i < gw_engines_count(engines); i++) {
		struct gw_attach_status st;

		gw_attach_status(gw_engines_at(engines, i), &st);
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

int gw_service_ready(struct gw_core *core, struct gw_wr *reasons)
{
	struct gw_service_engines n = gw_service_engines(core);
	enum gw_admit_down down = n.poisoned ? GW_DOWN_POISONED : n.waiting ? GW_DOWN_WAITING : GW_DOWN_ENGINE;

	if (core->draining)
		return against(reasons, "host", gw_denial_text(GW_REFUSE_DOWN, GW_DOWN_DRAINED));
	if (gw_island_gates(core->island))
		return gates_ready(gw_island_gates(core->island), reasons);
	if (core->cfg->serve_policy[0] && !n.serving && !n.paused)
		return against(reasons, "engine", gw_denial_text(GW_REFUSE_DOWN, down));
	return 1;
}

uint32_t gw_service_drain(struct gw_core *core, int on)
{
	uint32_t requests = 0;
	struct gw_gate *g;

	for (uint32_t i = 0; (g = gw_gates_at(gw_island_gates(core->island), i)); i++)
		requests += gw_gate_drain(g, on);
	if (on && !core->draining)
		GW_LOG(drain_begun, "requests", GW_LOG_U64(requests), NULL);
	else if (!on && core->draining)
		GW_LOG(drain_undone, NULL);
	core->draining = on;
	gw_island_report(core->island);
	return requests;
}
