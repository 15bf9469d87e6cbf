#include "daemon/rollout/island.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/log.h"
#include "base/publish.h"
#include "daemon/rollout/island_inside.h"
#include "daemon/rollout/tensor_bits.h"

/* --- Reports from the engines --- */

static void describe_checkpoint(const struct gw_rollout *i, struct gw_host_checkpoint *host)
{
	uint64_t version;
	uint8_t run[GW_RUN_BYTES];

	*host = (struct gw_host_checkpoint){.keeps_current = 1, .read_tensor = gw_tensor_bits_read, .release_weights = gw_tensor_bits_free};
	host->is_reading_base = gw_local_is_open(i->local);
	if (!i->folders || !gw_folders_current(i->folders, run, &version))
		return;
	host->current = gw_versions_find(i->versions, run, version);
	host->current_since_wall_ns = gw_folders_current_since_ns(i->folders);
	host->knows_all_versions = !host->is_reading_base;
	host->weights = gw_tensor_bits_new(i->env, i->cfg.objects, i->folders);
}

static void take_report(void *ctx, uint32_t engine, const struct gw_engine_report *r)
{
	struct gw_rollout *i = ctx;
	struct gw_rollout_engine *e = &i->e[engine];
	const uint8_t *ordered_run = gw_island_engine_view(i->island, engine).run;
	const char *policy = i->env->cfg->serve_policy;
	struct gw_engine_status st;

	switch (r->kind) {
	case GW_ER_CHANGED:
		gw_engines_status(i->engines, engine, &st);
		gw_rollout_note_state(e, st.state);
		gw_island_engine_changed(i->island, engine);
		break;
	case GW_ER_VERIFIED:
		gw_engines_forget_departed(i->engines);
		gw_rollout_note_proven(e, r->run, r->version, r->state == GW_ENGINE_SERVING);
		e->early = (struct gw_digest){{0}}; /* An engine that has attached again gets another try. */
		gw_log(r->state == GW_ENGINE_SERVING ? GW_LOGGED(engine_serves) : GW_LOGGED(engine_waits),
		       GW_LOG_VERSION(policy, r->run, r->version), NULL);
		gw_disk_driver_note_verified_engine(i->disk);
		gw_island_engine_verified(i->island, engine);
		break;
	case GW_ER_STAGED:
		gw_rollout_note_staged(e, ordered_run, r->version);
		gw_island_engine_staged(i->island, engine);
		break;
	case GW_ER_ATTEMPT:
		gw_island_engine_attempt(i->island, engine, r->state, &r->attempt, r->version);
		break;
	case GW_ER_FAILED:
		GW_LOG(engine_behind, GW_LOG_VERSION(policy, ordered_run, r->version), "error", r->text, NULL);
		gw_rollout_note_failed(i, ordered_run, r->version, r->err, r->text);
		gw_island_engine_failed(i->island, engine, r->version, r->err, r->text);
		break;
	case GW_ER_SCRUBBED:
		i->cfg.scrubbed(i->cfg.ctx, engine, r->err, r->text);
		if (r->err && r->err != GW_ECLOSED) /* An engine that ends during a scrub is not damaged. */
			GW_LOG(scrub_failed, GW_LOG_VERSION(policy, e->proven.run, e->proven.version), "error", r->text, NULL);
		gw_rollout_note_scrub(e, r->err, r->text);
		gw_island_engine_scrubbed(i->island, engine, r->err);
		break;
	case GW_ER_NEEDS_CHECKPOINT:
		describe_checkpoint(i, r->checkpoint);
	}
}

/* --- what the checkpoint directories tell --- */

static void directory_job_ended(void *ctx, const struct gw_held *last, int err, const char *text)
{
	struct gw_rollout *i = ctx;

	if (last && last->patch.anchor) {
		struct gw_island_step step = {.object = last->id, .to = last->patch.to, .anchor = 1};

		memcpy(step.run, last->patch.run, sizeof step.run);
		if (err)
			gw_rollout_note_failed(i, step.run, step.to, err, text);
		gw_island_anchor_written(i->island, &step, err, text);
	} else if (last) {
		gw_island_checkpoint_advanced(i->island, &last->id, err, text);
	} else {
		gw_island_checkpoint_changed(i->island);
	}
}

/* An engine that has died, has come back poisoned, or has to reload again, has finished reading. */
static int is_engine_reloading(void *ctx)
{
	const struct gw_rollout *i = ctx;

	for (uint32_t k = 0; k < gw_engines_count(i->engines); k++)
		if (gw_loop_now_ns(i->env->loop) < i->e[k].back_by_ns && !i->e[k].poisoned &&
		    !gw_island_engine_view(i->island, k).must_reload && !gw_engines_reloader_has_ended(i->engines, k))
			return 1;
	return 0;
}

static int has_engine(void *ctx)
{
	return gw_island_view(((const struct gw_rollout *)ctx)->island).has_engine;
}

static void find_origin(void *ctx, struct gw_stream_origin *out)
{
	const struct gw_rollout *i = ctx;
	struct gw_run_version *at = &out->version;
	const int has_directory = gw_folders_current(i->folders, at->run, &at->number);
	char *path = has_directory ? gw_folders_path(i->folders, at->run, at->number) : NULL;

	(void)snprintf(out->path, sizeof out->path, "%s", path ? path : gw_local_path(i->local));
	out->is_verified = path || !gw_local_is_open(i->local);
	if (!path && !gw_local_version(i->local, at->run, &at->number))
		*at = (struct gw_run_version){.number = GW_VERSION_NONE};
	free(path);
}

static int has_outdated_engine(void *ctx)
{
	return gw_island_view(((const struct gw_rollout *)ctx)->island).has_outdated_engine;
}

static void streams_changed(void *ctx)
{
	gw_disk_driver_follow_plan(((const struct gw_rollout *)ctx)->disk);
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
	char *path = gw_path_join(c->cfg->host_run, "godwitd.sock");
	struct gw_attach_config cfg = {
		.loop = c->loop,
		.workers = c->workers,
		.pool = c->pool,
		.versions = i->versions,
		.engines = engines_allowed(c->cfg),
		.waits_for_go = 1,
		.policy = c->cfg->serve_policy,
		.group = (int)c->cfg->serve_group,
		.list_max_bytes = UINT64_MAX,
		.gpu_memory = c->cfg->serve_gpu_memory,
		.scrub_every_ns = c->cfg->serve_scrub_every,
		.report = take_report,
		.ctx = i,
	};
	int err = path ? gw_engines_new(&i->engines, &cfg, path, why) : GW_ENOMEM;

	free(path);
	for (uint32_t k = 0; k < cfg.engines; k++)
		i->e[k] = (struct gw_rollout_engine){.rollout = i, .index = k};
	return err;
}

int gw_rollout_new(struct gw_rollout **out, const struct gw_rollout_config *cfg, struct gw_diag *why)
{
	const struct gw_env *env = cfg->env;
	struct gw_rollout *i = calloc(1, sizeof *i);
	int err;

	if (!i)
		return GW_ENOMEM;
	i->cfg = *cfg;
	i->env = env;
	err = gw_versions_open(&i->versions, env->fs, env->cfg->host_state, why);
	if (!err && env->cfg->serve_policy[0])
		err = gw_folders_open(&i->folders, env->fs, env->cfg->host_state, env->cfg->serve_policy, i->versions, why);
	if (!err && cfg->looks_for_base)
		err = gw_local_new(&i->local, env, i->versions, i->folders, cfg->slots, local_changed, i);
	if (!err && i->folders)
		err = gw_streams_new(&i->streams,
				     &(struct gw_streams_config){env, cfg->objects, i->versions, i, find_origin,
								 has_outdated_engine, streams_changed}, why);
	if (!err)
		err = gw_disk_driver_new(&i->disk, &(struct gw_disk_driver_config){env, cfg->objects, i->versions, i->folders, i->local,
										   i->streams, i, has_engine, is_engine_reloading, directory_job_ended});
	if (!err)
		err = engines_new(i, why);
	if (!err)
		err = gw_rollout_gates_open(i, why);
	if (!err)
		err = gw_rollout_open_island(i, why);
	if (!err && i->folders)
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
	const int err = gw_disk_driver_begin(i->disk);

	if (err)
		return err;
	gw_local_begin(i->local);
	gw_island_begin(i->island);
	gw_rollout_restore_hold(i);
	gw_rollout_gates_begin(i);
	return 0;
}

void gw_rollout_act(struct gw_rollout *i, const struct gw_action *act)
{
	if (act->kind == GW_ACT_PEER_UP)
		gw_rollout_spread_hold(i);
	if (act->kind == GW_ACT_PEER_MSG && act->event.msg->type == GW_MSG_island_hold)
		gw_rollout_take_hold(i, act->event.msg->u.island_hold);
	else
		gw_island_act(i->island, act);
}

void gw_rollout_stop(struct gw_rollout *i)
{
	if (!i)
		return;
	gw_island_stop(i->island);
	gw_timer_stop(i->env->loop, &i->hold_timer);
	gw_timer_stop(i->env->loop, &i->prospect_timer);
	gw_streams_stop(i->streams);
	gw_engines_stop(i->engines);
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
	gw_timer_stop(i->env->loop, &i->hold_timer);
	gw_timer_stop(i->env->loop, &i->prospect_timer);
	gw_gates_free(i->gates);
	gw_adapters_free(i->adapters);
	gw_engines_free(i->engines);
	gw_disk_driver_free(i->disk);
	gw_streams_free(i->streams);
	gw_local_free(i->local);
	gw_folders_free(i->folders);
	gw_island_free(i->island);
	gw_versions_free(i->versions);
	free(i);
}
