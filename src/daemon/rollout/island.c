#include "daemon/rollout/island.h"

#include <stdlib.h>
#include <string.h>

#include "base/log.h"
#include "base/publish.h"
#include "daemon/control/engine_requests.h"
#include "daemon/rollout/island_inside.h"

/* --- what attach asks --- */

static struct gw_table *hook_at(void *ctx, uint32_t n)
{
	struct gw_island *i = ((struct gw_island_engine *)ctx)->island;

	return gw_versions_at(i->versions, n);
}

static int hook_keep(void *ctx, struct gw_table *t, struct gw_diag *why)
{
	struct gw_island *i = ((struct gw_island_engine *)ctx)->island;

	return gw_versions_keep(i->versions, t, why);
}

/* Once there is a folder, a version that is not known here has been forgotten. */
static int hook_forgets(void *ctx)
{
	const struct gw_island *i = ((struct gw_island_engine *)ctx)->island;
	uint64_t version;
	uint8_t run[GW_RUN_BYTES];

	return i->upkeep && !gw_local_is_open(i->local) &&
	       gw_folders_current(gw_upkeep_folders(i->upkeep), run, &version);
}

static void *hook_take_bits(void *ctx)
{
	struct gw_island *i = ((struct gw_island_engine *)ctx)->island;

	return i->upkeep ? gw_upkeep_bits_take(i->upkeep) : NULL;
}

static void hook_give_bits(void *ctx, void *taken)
{
	(void)ctx;
	gw_upkeep_bits_give(taken);
}

static void hook_bits(void *taken, const struct gw_table *t, const char *tensor,
		      void (*each)(void *arg, const void *p, uint64_t n), void *arg)
{
	gw_upkeep_bits(taken, gw_table_run(t), gw_table_version(t), tensor, each, arg);
}

/* --- what it tells, about one engine --- */

static void hook_served(void *ctx, const uint8_t run[16], uint64_t version, int computes)
{
	struct gw_island_engine *e = ctx;
	struct gw_island *i = e->island;

	e->asked = e->load = GW_VERSION_NONE;
	e->not_before_ns = i->left_ns = 0;
	i->error[0] = 0;
	for (uint32_t k = 0; k < gw_engines_count(i->engines); k++)
		gw_attach_forget_gone(i->e[k].attach);
	gw_island_note_proven(e, run, version, computes);
	gw_log(computes ? GW_LOGGED(engine_serves) : GW_LOGGED(engine_waits),
	       GW_LOG_VERSION(i->core->cfg->serve_policy, run, version), NULL);
	if (computes)
		gw_engine_requests_served(i->core->engine_requests, version);
	if (i->upkeep)
		gw_upkeep_sweep(i->upkeep);
	gw_island_over(e, 0);
	gw_island_wake(i, 0);
}

static void hook_failed(void *ctx, uint64_t version, int err, const char *text)
{
	struct gw_island_engine *e = ctx;

	GW_LOG(engine_behind, GW_LOG_VERSION(e->island->core->cfg->serve_policy, e->run, version), "error", text, NULL);
	gw_engine_requests_failed(e->island->core->engine_requests, version, err, text);
	gw_island_note_failed(e->island, e->run, version, err, text);
	gw_island_failed(e, version, err, text);
	gw_island_report(e->island);
	gw_island_over(e, err);
}

static void hook_staged(void *ctx, uint64_t version)
{
	struct gw_island_engine *e = ctx;

	gw_island_note_staged(e, version);
	gw_engine_requests_staged(e->island->core->engine_requests, version);
	e->asked = GW_VERSION_NONE;
	gw_island_report(e->island);
	gw_island_look(e);
	gw_island_wake(e->island, 0);
}

static void hook_changed(void *ctx)
{
	struct gw_island_engine *e = ctx;
	struct gw_attach_status st;

	gw_attach_status(e->attach, &st);
	gw_island_note_state(e, st.state);
	gw_island_report(e->island);
	if (st.state == GW_ENGINE_DETACHED)
		gw_island_over(e, GW_ECLOSED);
	else
		gw_island_look(e);
	gw_island_wake(e->island, 0);
}

static void hook_scrubbed(void *ctx, int err, const char *text)
{
	struct gw_island_engine *e = ctx;

	gw_engine_requests_scrubbed(e->island->core->engine_requests, e->index, err, text);
	if (err)
		GW_LOG(scrub_failed, GW_LOG_VERSION(e->island->core->cfg->serve_policy, e->proven.run, e->proven.version),
		       "error", text, NULL);
	gw_island_note_scrub(e, err, text);
	gw_island_scrubbed(e, err);
}

/* --- life --- */

/* It is known what the folder is, or that it is nothing: then the board looks for a way from nothing. */
static void local_changed(void *island)
{
	struct gw_island *i = island;
	struct gw_event ev = {.kind = GW_EV_SERVED, .run = i->run, .version = GW_VERSION_NONE};
	uint64_t version;
	uint8_t run[GW_RUN_BYTES];

	if (!gw_local_version(i->local, run, &version) && i->served == GW_VERSION_NONE && i->held == GW_VERSION_NONE)
		gw_core_put(i->core, &ev);
	gw_island_wake(i, 0);
}

static int engines_new(struct gw_island *i, struct gw_diag *why)
{
	struct gw_core *c = i->core;
	uint32_t n = (uint32_t)c->cfg->serve_engines;
	char *path = gw_path_join(c->cfg->host_run, "godwitd.sock");
	void *ctx[GW_ENGINES_MAX];
	struct gw_attach_config cfg = {
		.path = path,
		.policy = c->cfg->serve_policy,
		.group = (int)c->cfg->serve_group,
		.list_max_bytes = UINT64_MAX,
		.scrub_every_ns = c->cfg->serve_scrub_every,
		.hooks = {NULL, hook_at, hook_keep, hook_take_bits, hook_give_bits, hook_bits, hook_served, hook_failed,
			  hook_staged, hook_changed, hook_scrubbed, gw_island_attempt, hook_forgets},
	};
	int err = path ? 0 : GW_ENOMEM;

	gw_engine_limits_default(&cfg.limits);
	cfg.limits.asks = 1;
	for (uint32_t k = 0; k < n; k++)
		ctx[k] = &i->e[k];
	if (!err)
		err = gw_engines_new(&i->engines, c->loop, c->workers, &c->pool, &cfg, ctx, n, why);
	free(path);
	for (uint32_t k = 0; !err && k < n; k++)
		i->e[k] = (struct gw_island_engine){.island = i, .index = k, .attach = gw_engines_at(i->engines, k),
						    .asked = GW_VERSION_NONE, .load = GW_VERSION_NONE, .next = GW_VERSION_NONE,
						    .doubted = GW_VERSION_NONE};
	return err;
}

int gw_island_new(struct gw_island **out, struct gw_core *core, struct gw_diag *why)
{
	struct gw_island *i = calloc(1, sizeof *i);
	struct gw_upkeep_hooks hooks = {i, gw_island_made, gw_island_ready};
	int err;

	if (!i)
		return GW_ENOMEM;
	i->core = core;
	i->served = i->held = i->staged = i->anchor.to = GW_VERSION_NONE;
	i->tend = (struct gw_timer){.fire = gw_island_tend, .ctx = i};
	gw_island_flip_init(i);
	err = gw_versions_open(&i->versions, core->fs, core->cfg->host_state, why);
	if (!err && core->cfg->serve_policy[0])
		err = gw_upkeep_new(&i->upkeep, core, i->versions, &hooks, why);
	if (!err && i->upkeep && core->cfg->serve_checkpoint[0])
		err = gw_local_new(&i->local, core, i->versions, local_changed, i);
	if (!err)
		err = engines_new(i, why);
	if (!err)
		err = gw_island_gates_open(i, why);
	if (!err && i->upkeep)
		err = gw_adapters_new(&i->adapters, core, i->gates);
	if (err) {
		gw_island_free(i);
		return err;
	}
	*out = i;
	return 0;
}

void gw_island_begin(struct gw_island *i)
{
	gw_island_wake(i, 0);
	for (uint32_t k = 0; k < gw_engines_count(i->engines); k++)
		gw_island_look(&i->e[k]);
}

void gw_island_stop(struct gw_island *i)
{
	if (!i)
		return;
	gw_engines_stop(i->engines);
	gw_upkeep_stop(i->upkeep);
}

struct gw_engines *gw_island_engines(struct gw_island *i)
{
	return i->engines;
}

void gw_island_free(struct gw_island *i)
{
	if (!i)
		return;
	gw_timer_stop(i->core->loop, &i->tend);
	gw_gates_free(i->gates);
	gw_adapters_free(i->adapters);
	gw_island_flip_end(i);
	gw_engines_free(i->engines);
	gw_upkeep_free(i->upkeep);
	gw_local_free(i->local);
	gw_versions_free(i->versions);
	free(i);
}
