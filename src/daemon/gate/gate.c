/* One gate's life, and its thread. */
#include "daemon/gate/gate.h"

#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

#include "base/log.h"
#include "base/num.h"
#include "daemon/pool/pool_inside.h"
#include "io/os/thread.h"

#define SWEEP_MIN_NS 10000000ull
#define SWEEP_MAX_NS 1000000000ull

static void act(struct gw_gate *g)
{
	if (g->endpoint)
		gw_endpoint_act(g->endpoint);
	else
		gw_gate_rules_act(g);
}

/* What callbacks left: clients whose turn came go on, until nothing is left to do; then the dead are freed. */
void gw_gate_settle(struct gw_gate *g)
{
	struct gw_gate_client *c;

	for (act(g); (c = g->going_on); act(g)) {
		g->going_on = c->after;
		gw_gate_client_go_on(c);
	}
	while ((c = g->dead)) {
		g->dead = c->next;
		gw_gate_client_free(c);
	}
}

/* --- deadlines --- */

/* A look at all clients now and then costs less than a timer for each request. */
static void on_sweep(void *ctx)
{
	struct gw_gate *g = ctx;
	uint64_t every =
		g->cfg.engine_timeout_ns ? gw_min_u64(g->cfg.idle_ns, g->cfg.engine_timeout_ns) : g->cfg.idle_ns;

	every = gw_max_u64(gw_min_u64(every / 8, SWEEP_MAX_NS), SWEEP_MIN_NS);
	gw_gate_listen_sweep(g, gw_loop_now_ns(g->loop));
	gw_gate_settle(g);
	if (gw_timer_set(g->loop, &g->sweep, gw_loop_now_ns(g->loop) + every))
		abort(); /* crash-only: without it nobody is ever late */
}

/* --- looking --- */

void gw_gate_counts(struct gw_gate *g, struct gw_gate_counts *out)
{
#define READ(field) atomic_load_explicit(&g->field, memory_order_relaxed)
	*out = (struct gw_gate_counts){.admitted = READ(admitted),
				       .ended = READ(ended),
				       .requests = READ(requests),
				       .engine_failures = READ(engine_failures),
				       .rx_bytes = READ(rx_bytes),
				       .tx_bytes = READ(tx_bytes),
				       .held_bytes = READ(held_bytes),
				       .clients = (uint32_t)READ(client_n),
				       .engine_connections = (uint32_t)READ(engine_n)};
	for (int i = 0; i < 5; i++)
		out->refused[i] = READ(refused[i]);
#undef READ
}

const char *gw_gate_address(const struct gw_gate *g)
{
	return g->address;
}

/* --- life --- */

static void *run(void *arg)
{
	struct gw_gate *g = arg;

	gw_gate_control_look(g); /* a server may answer at the engine's address and never attach */
	if (gw_loop_run(g->loop))
		abort(); /* the loop broke: a daemon that starts anew serves, this one would not */
	return NULL;
}

static void release(struct gw_gate *g)
{
	while (g->clients)
		gw_gate_client_gone(g->clients);
	gw_gate_tunnels_free(g);
	while (g->dead) {
		struct gw_gate_client *c = g->dead;

		g->dead = c->next;
		gw_gate_client_free(c);
	}
	while (g->idle)
		gw_gate_engine_free(g->idle);
	gw_gate_control_free(g);
	gw_endpoint_free(g->endpoint);
	gw_loop_free(g->loop);
	if (g->listen_fd >= 0)
		(void)close(g->listen_fd);
	gw_upstream_free(g->engine);
	gw_gate_rules_free(g);
	gw_wr_free(&g->text);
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
	struct gw_gate *g = calloc(1, sizeof *g);
	int err;

	if (!g)
		return GW_ENOMEM;
	g->cfg = *cfg;
	(void)snprintf(g->address, sizeof g->address, "%s", cfg->listen);
	g->listen_fd = -1;
	gw_gate_control_init(g);
	g->sweep.fire = on_sweep;
	g->sweep.ctx = g;
	gw_wr_init(&g->text, 4 * GW_HTTP_HEAD_MAX);
	(void)pthread_mutex_init(&g->lock, NULL);
	err = gw_loop_new(&g->loop, why);
	if (!err)
		err = cfg->pool ? gw_endpoint_new(g, cfg->pool) : gw_gate_rules_new(g);
	if (!err)
		err = gw_gate_tunnels_begin(g);
	if (!err && !cfg->pool)
		err = find_engine(g, why);
	if (!err)
		err = gw_gate_listen(g, why);
	if (!err)
		err = gw_timer_set(g->loop, &g->sweep, 0);
	if (!err)
		err = gw_thread_start(&g->thread, "gate", run, g);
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
	gw_loop_stop(g->loop, 0);
	(void)pthread_join(g->thread, NULL);
	release(g);
}
