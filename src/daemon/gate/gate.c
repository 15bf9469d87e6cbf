/* One gate's life. */
#include "daemon/gate/gate.h"

#include <sodium.h>
#include <stdlib.h>

#include "base/log.h"
#include "daemon/gate/gate_inside.h"

/* --- looking --- */

const char *gw_gate_address(const struct gw_gate *g)
{
	return g->front.address;
}

/* --- life --- */

static void release(struct gw_gate *g)
{
	gw_tunnel_set_stop_workers(&g->tunnels);
	gw_front_close(&g->front);
	gw_tunnel_set_free(&g->tunnels);
	while (g->idle)
		gw_gate_engine_free(g->idle);
	gw_gate_control_free(g);
	gw_front_free(&g->front);
	gw_upstream_free(g->engine);
	gw_gate_rules_free(g);
	gw_gate_abandoned_free(g);
	gw_wr_free(&g->told_adapters);
	(void)pthread_mutex_destroy(&g->lock);
	free(g);
}

/* A cluster may create the engine's name only when the engine starts. */
static int find_engine(struct gw_gate *g, struct gw_diag *why)
{
	struct gw_diag said = {""};
	int err = gw_upstream_new(&g->engine, g->cfg.engine, &said);

	if (!err && said.text[0])
		GW_LOG(engine_unresolved, "error", said.text, NULL);
	return err && said.text[0] ? gw_diag_set(why, err, "%s", said.text) : err;
}

int gw_gate_new(struct gw_gate **out, const struct gw_gate_config *cfg, struct gw_diag *why)
{
	const struct gw_front_config front = {.listen = cfg->listen,
					      .host = cfg->host,
					      .requests = cfg->admit.slots,
					      .body_max_bytes = cfg->body_max_bytes,
					      .body_budget_bytes = cfg->body_budget_bytes,
					      .idle_ns = cfg->idle_ns,
					      .reply_timeout_ns = cfg->engine_timeout_ns,
					      .max_cache_age = cfg->max_cache_age,
					      .access = cfg->access};
	struct gw_gate *g = calloc(1, sizeof *g);
	int err;

	if (!g)
		return GW_ENOMEM;
	g->cfg = *cfg;
	g->engine_key = cfg->engine_key;
	randombytes_buf(&g->cache_epoch, sizeof g->cache_epoch);
	g->post.fn = gw_gate_rules_told;
	g->on_engine = gw_gate_reply_ready;
	gw_gate_control_init(g);
	gw_gate_adapters_init(g);
	(void)pthread_mutex_init(&g->lock, NULL);
	err = gw_front_init(&g->front, &front, &gw_gate_backend, why);
	if (!err)
		err = gw_gate_rules_new(g);
	if (!err)
		err = gw_gate_abandoned_init(g);
	if (!err)
		err = gw_gate_tunnels_begin(g);
	if (!err)
		err = find_engine(g, why);
	if (!err)
		err = gw_front_start(&g->front, why);
	if (err) {
		release(g);
		return gw_diag_set(why, err, "the gate cannot start: %s", gw_err_text(err));
	}
	*out = g;
	return 0;
}

void gw_gate_free(struct gw_gate *g)
{
	if (!g)
		return;
	gw_front_stop(&g->front);
	release(g);
}
