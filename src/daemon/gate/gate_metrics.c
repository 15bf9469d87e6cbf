/* The godwit_gate_ families of metrics.def. */
#include "daemon/gate/gate_inside.h"

static void counts(struct gw_gate *g, struct gw_scrape *s, const char *name)
{
	const struct gw_labels l = {{name}};

	gw_scrape_u64(s, GW_M_godwit_gate_requests_total, l, g->front.requests);
	gw_scrape_u64(s, GW_M_godwit_gate_admitted_total, l, g->admitted);
	for (enum gw_denial why = 0; why <= GW_REFUSE_FULL; why++)
		gw_scrape_u64(s, GW_M_godwit_gate_refused_total, GW_LABELS(name, gw_denial_name(why)), g->refused[why]);
	gw_scrape_u64(s, GW_M_godwit_gate_ended_total, l, g->ended);
	gw_scrape_u64(s, GW_M_godwit_gate_engine_failures_total, l, g->engine_failures);
	gw_scrape_histogram(s, GW_M_godwit_gate_wait_seconds, l, &g->waits);
	gw_scrape_histogram(s, GW_M_godwit_gate_lag_versions, l, &g->lags);
	gw_scrape_u64(s, GW_M_godwit_gate_received_bytes_total, l, g->front.rx_bytes);
	gw_scrape_u64(s, GW_M_godwit_gate_sent_bytes_total, l, g->front.tx_bytes);
	gw_scrape_u64(s, GW_M_godwit_gate_held_bytes, l, g->front.held_bytes);
	gw_scrape_u64(s, GW_M_godwit_gate_clients, l, g->front.client_n);
	gw_scrape_u64(s, GW_M_godwit_gate_engine_connections, l, g->engine_n);
}

void gw_gate_metrics(struct gw_gate *g, struct gw_scrape *s, const char *name)
{
	const struct gw_labels l = {{name}};
	struct gw_admit_view v;

	counts(g, s, name);
	gw_gate_view(g, &v);
	gw_scrape_u64(s, GW_M_godwit_gate_ready, l, v.serves != 0);
	gw_scrape_u64(s, GW_M_godwit_gate_running, l, v.admitted);
	gw_scrape_u64(s, GW_M_godwit_gate_bound, l, v.bound);
	gw_scrape_u64(s, GW_M_godwit_gate_waiting, l, v.waiting);
	if (v.high != GW_WANT_ANY)
		gw_scrape_u64(s, GW_M_godwit_gate_version, l, v.high);
	if (v.newest != GW_WANT_ANY)
		gw_scrape_u64(s, GW_M_godwit_gate_newest_version, l, v.newest);
}
