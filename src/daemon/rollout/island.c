#include "daemon/rollout/island.h"

#include <stdlib.h>
#include <string.h>

#include "base/log.h"
#include "base/publish.h"
#include "daemon/rollout/island_inside.h"

/* --- what attach asks --- */

static struct gw_table *hook_at(void *ctx, uint32_t n)
{
	struct gw_rollout *i = ((struct gw_rollout_engine *)ctx)->rollout;

	return gw_versions_at(i->versions, n);
}

static int hook_keep(void *ctx, struct gw_table *t, struct gw_diag *why)
{
	struct gw_rollout *i = ((struct gw_rollout_engine *)ctx)->rollout;

	return gw_versions_keep(i->versions, t, why);
}

/* Once there is a folder, a version that is not known here has been forgotten. */
static int hook_forgets(void *ctx)
{
	const struct gw_rollout *i = ((struct gw_rollout_engine *)ctx)->rollout;
	uint64_t version;
	uint8_t run[GW_RUN_BYTES];

	return i->upkeep && !gw_local_is_open(i->local) &&
	       gw_folders_current(gw_upkeep_folders(i->upkeep), run, &version);
}

static int hook_is_reading_base(void *ctx)
{
	return gw_local_is_open(((struct gw_rollout_engine *)ctx)->rollout->local);
}

static struct gw_table *hook_current(void *ctx, uint64_t *since_wall_ns)
{
	const struct gw_rollout *i = ((struct gw_rollout_engine *)ctx)->rollout;
	uint64_t version;
	uint8_t run[GW_RUN_BYTES];

	if (!i->upkeep || !gw_folders_current(gw_upkeep_folders(i->upkeep), run, &version))
		return NULL;
	*since_wall_ns = gw_folders_current_since_ns(gw_upkeep_folders(i->upkeep));
	return gw_versions_find(i->versions, run, version);
}

static void *hook_take_bits(void *ctx)
{
	struct gw_rollout *i = ((struct gw_rollout_engine *)ctx)->rollout;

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
	struct gw_rollout_engine *e = ctx;
	struct gw_rollout *i = e->rollout;

	for (uint32_t k = 0; k < gw_engines_count(i->engines); k++)
		gw_attach_forget_gone(i->e[k].attach);
	gw_rollout_note_proven(e, run, version, computes);
	e->early = (struct gw_digest){{0}}; /* An engine that has attached again gets another try. */
	gw_log(computes ? GW_LOGGED(engine_serves) : GW_LOGGED(engine_waits),
	       GW_LOG_VERSION(i->env->cfg->serve_policy, run, version), NULL);
	if (i->upkeep)
		gw_upkeep_sweep(i->upkeep);
	gw_island_engine_verified(i->island, e->index);
}

static void hook_failed(void *ctx, uint64_t version, int err, const char *text)
{
	struct gw_rollout_engine *e = ctx;
	struct gw_rollout *i = e->rollout;
	const uint8_t *run = gw_island_engine_view(i->island, e->index).run;

	GW_LOG(engine_behind, GW_LOG_VERSION(i->env->cfg->serve_policy, run, version), "error", text, NULL);
	gw_rollout_note_failed(i, run, version, err, text);
	gw_island_engine_failed(i->island, e->index, version, err, text);
}

static void hook_staged(void *ctx, uint64_t version)
{
	struct gw_rollout_engine *e = ctx;

	gw_rollout_note_staged(e, gw_island_engine_view(e->rollout->island, e->index).run, version);
	gw_island_engine_staged(e->rollout->island, e->index);
}

static void hook_changed(void *ctx)
{
	struct gw_rollout_engine *e = ctx;
	struct gw_attach_status st;

	gw_attach_status(e->attach, &st);
	gw_rollout_note_state(e, st.state);
	gw_island_engine_changed(e->rollout->island, e->index);
}

static void hook_scrubbed(void *ctx, int err, const char *text)
{
	struct gw_rollout_engine *e = ctx;

	e->rollout->cfg.scrubbed(e->rollout->cfg.ctx, e->index, err, text);
	if (err)
		GW_LOG(scrub_failed, GW_LOG_VERSION(e->rollout->env->cfg->serve_policy, e->proven.run, e->proven.version),
		       "error", text, NULL);
	gw_rollout_note_scrub(e, err, text);
	gw_island_engine_scrubbed(e->rollout->island, e->index, err);
}

static void hook_attempt(void *ctx, enum gw_engine_state state, const struct gw_attempt *a, uint64_t version)
{
	struct gw_rollout_engine *e = ctx;

	gw_island_engine_attempt(e->rollout->island, e->index, state, a, version);
}

/* --- what the checkpoint directories tell --- */

static void anchor_written(void *ctx, struct gw_held *anchor, int err, const char *text)
{
	struct gw_island_step step = {.object = anchor->id, .to = anchor->patch.to, .anchor = 1};
	struct gw_rollout *i = ctx;

	memcpy(step.run, anchor->patch.run, sizeof step.run);
	if (err)
		gw_rollout_note_failed(i, step.run, step.to, err, text);
	gw_island_anchor_written(i->island, &step, err, text);
	gw_held_free(anchor);
}

static void checkpoint_advanced(void *ctx, const struct gw_digest *patch, int err, const char *text)
{
	gw_island_checkpoint_advanced(((struct gw_rollout *)ctx)->island, patch, err, text);
}

static void checkpoint_changed(void *ctx)
{
	gw_island_checkpoint_changed(((struct gw_rollout *)ctx)->island);
}

/* The board lets a host with the base build anchors for its region. */
static void tell_board_of_base(const struct gw_rollout *i)
{
	const char *path = gw_local_path(i->local);
	struct gw_event ev = {.kind = GW_EV_BASE, .raw = {(const uint8_t *)path, strlen(path)}};

	if (gw_local_fingerprint(i->local, ev.fingerprint))
		ev.key = GW_BASE_READ;
	else
		ev.key = gw_local_is_open(i->local) ? GW_BASE_READING : GW_BASE_NONE;
	gw_env_post(i->env, &ev);
}

static void local_changed(void *ctx)
{
	struct gw_rollout *i = ctx;

	tell_board_of_base(i);
	gw_rollout_tend_disk(i);
	if (gw_local_is_open(i->local))
		gw_island_checkpoint_changed(i->island);
	else
		gw_island_local_identified(i->island);
}

/* --- life --- */

static uint32_t engines_allowed(const struct gw_config *cfg)
{
	struct gw_config_gates gates;

	(void)gw_config_gates(&gates, cfg, NULL); /* The configuration has been checked. */
	return gates.n > cfg->serve_engines ? gates.n : (uint32_t)cfg->serve_engines;
}

static int engines_new(struct gw_rollout *i, struct gw_diag *why)
{
	const struct gw_env *c = i->env;
	uint32_t n = engines_allowed(c->cfg);
	char *path = gw_path_join(c->cfg->host_run, "godwitd.sock");
	void *ctx[GW_ENGINES_MAX];
	struct gw_attach_config cfg = {
		.path = path,
		.policy = c->cfg->serve_policy,
		.group = (int)c->cfg->serve_group,
		.list_max_bytes = UINT64_MAX,
		.gpu_memory = c->cfg->serve_gpu_memory,
		.scrub_every_ns = c->cfg->serve_scrub_every,
		.hooks = {NULL, hook_at, hook_keep, hook_take_bits, hook_give_bits, hook_bits, hook_served, hook_failed,
			  hook_staged, hook_changed, hook_scrubbed, hook_attempt, hook_forgets, hook_current,
			  hook_is_reading_base},
	};
	int err = path ? 0 : GW_ENOMEM;

	gw_engine_limits_default(&cfg.limits);
	cfg.limits.asks = 1;
	for (uint32_t k = 0; k < n; k++)
		ctx[k] = &i->e[k];
	if (!err)
		err = gw_engines_new(&i->engines, c->loop, c->workers, c->pool, &cfg, ctx, n, why);
	free(path);
	for (uint32_t k = 0; !err && k < n; k++)
		i->e[k] = (struct gw_rollout_engine){.rollout = i, .index = k, .attach = gw_engines_at(i->engines, k)};
	return err;
}

int gw_rollout_new(struct gw_rollout **out, const struct gw_rollout_config *cfg, struct gw_diag *why)
{
	const struct gw_env *env = cfg->env;
	struct gw_rollout *i = calloc(1, sizeof *i);
	struct gw_upkeep_hooks hooks = {i, anchor_written, checkpoint_advanced, checkpoint_changed};
	int err;

	if (!i)
		return GW_ENOMEM;
	i->cfg = *cfg;
	i->env = env;
	err = gw_versions_open(&i->versions, env->fs, env->cfg->host_state, why);
	if (!err && env->cfg->serve_policy[0] && !env->cfg->publish_policy[0])
		err = gw_space_new(&i->space, env, cfg->objects);
	if (!err && env->cfg->serve_policy[0])
		err = gw_upkeep_new(&i->upkeep, env, cfg->objects, i->versions, i->space, &hooks, why);
	if (!err && cfg->looks_for_base)
		err = gw_local_new(&i->local, env, i->versions, cfg->slots, local_changed, i);
	if (!err)
		err = engines_new(i, why);
	if (!err)
		err = gw_rollout_gates_open(i, why);
	if (!err)
		err = gw_rollout_open_island(i, why);
	if (!err && i->upkeep)
		err = gw_adapters_new(&i->adapters, env, cfg->objects, cfg->slots, i->gates);
	if (err) {
		gw_rollout_free(i);
		return err;
	}
	*out = i;
	return 0;
}

int gw_rollout_begin(struct gw_rollout *i)
{
	const int err = gw_upkeep_begin(i->upkeep);

	if (err)
		return err;
	gw_local_begin(i->local);
	gw_island_begin(i->island);
	return 0;
}

void gw_rollout_act(struct gw_rollout *i, const struct gw_action *act)
{
	gw_island_act(i->island, act);
}

void gw_rollout_stop(struct gw_rollout *i)
{
	if (!i)
		return;
	gw_island_stop(i->island);
	gw_engines_stop(i->engines);
	gw_upkeep_stop(i->upkeep);
}

struct gw_engines *gw_rollout_engines(struct gw_rollout *i)
{
	return i->engines;
}

void gw_rollout_free(struct gw_rollout *i)
{
	if (!i)
		return;
	gw_timer_stop(i->env->loop, &i->timer);
	gw_gates_free(i->gates);
	gw_adapters_free(i->adapters);
	gw_engines_free(i->engines);
	gw_upkeep_free(i->upkeep);
	gw_local_free(i->local);
	gw_space_free(i->space);
	gw_island_free(i->island);
	gw_versions_free(i->versions);
	free(i);
}
