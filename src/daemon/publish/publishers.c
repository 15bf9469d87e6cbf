#include "daemon/publish/publishers.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/log.h"
#include "daemon/publish/publication.h"
#include "daemon/publish/publish_driver.h"
#include "daemon/publish/publish_inside.h"
#include "daemon/state/history.h"
#include "io/os/clock.h"
#include "report/record.h"

/* Whether this host has sent at least one full copy of the object. */
static int object_was_sent(void *ctx, const struct gw_digest *object)
{
	const struct gw_node *node = ((const struct gw_publishers *)ctx)->env->node;
	const struct gw_manifest *m = gw_board_manifest(gw_node_board(node), object, NULL);
	struct gw_swarm_object o;

	return m && !gw_swarm_object(gw_node_swarm(node), object, &o) && o.tx_bytes >= m->object_bytes;
}

/* Hosts keep the chains from two anchors, and a chain can grow to twice its length while it is being shortened. */
static uint32_t long_chain_steps(void *ctx)
{
	return gw_board_steps_max(gw_node_board(((const struct gw_publishers *)ctx)->env->node)) / 4;
}

static void record_phases(void *ctx, const uint8_t *run, uint64_t version, const struct gw_stopwatch *s)
{
	const struct gw_publishers *all = ctx;

	gw_history_published(all->env, run, version, s);
}

static enum gw_trouble find_trouble(struct gw_publisher *p, struct gw_diag *text)
{
	const enum gw_trouble weights = gw_divergence_trouble(p->divergence, text);

	if (weights != GW_TROUBLE_NON_FINITE && gw_repair_trouble(p->repair)[0]) {
		(void)snprintf(text->text, sizeof text->text, "%s", gw_repair_trouble(p->repair));
		return gw_repair_is_refuted(p->repair) ? GW_TROUBLE_WRONG_CHAIN : GW_TROUBLE_DAMAGED;
	}
	if (weights)
		return weights;
	gw_publisher_mirror_trouble(p, text);
	if (text->text[0])
		return GW_TROUBLE_MIRROR_BEHIND;
	if (p->first && p->first->rec.newest != NO_VERSION && !gw_precision_is_current(p) && !gw_publisher_is_busy(p) &&
	    !gw_publish_travelling(p->machine)) {
		const char *cause = p->last_error.text[0] ? p->last_error.text : p->lost_version.text;

		(void)gw_diag_set(text, GW_ENOTREADY, "the precision %s lacks version %llu%s%s", p->precision.name,
				  (unsigned long long)p->first->rec.newest, cause[0] ? ": " : "", cause);
		return GW_TROUBLE_PRECISION_BEHIND;
	}
	*text = p->lost_version;
	if (text->text[0])
		return GW_TROUBLE_VERSION_LOST;
	*text = p->diverged_adapter;
	if (text->text[0])
		return GW_TROUBLE_NON_FINITE_REFUSED;
	if (gw_loop_now_ns(p->cfg.loop) < p->takeover.until_ns)
		*text = p->takeover.text;
	return text->text[0] ? GW_TROUBLE_TAKEN_OVER : GW_TROUBLE_NONE;
}

static void report_troubles(void *ctx)
{
	const struct gw_publishers *all = ctx;

	for (uint32_t i = 0; i < all->count; i++) {
		struct gw_diag text = {""};
		enum gw_trouble trouble = find_trouble(all->v[i], &text);

		for (struct gw_publisher *p = all->v[i]->next; p && !i && !gw_trouble_is_unhealthy(trouble);
		     p = p->next)
			if (gw_trouble_is_unhealthy(find_trouble(p, &(struct gw_diag){""})))
				trouble = find_trouble(p, &text);
		gw_node_report_publisher(all->env->node, gw_publisher_policy(all->v[i]),
					 gw_publisher_run_name(all->v[i]), gw_publisher_abandoned(all->v[i]), trouble,
					 text.text);
	}
}

static const struct gw_board *board_of(void *ctx)
{
	return gw_node_board(((const struct gw_publishers *)ctx)->env->node);
}

/* `precision` is one of the `precisions` of the first policy, or NULL for another policy. */
static int add_publisher(struct gw_publishers *all, const char *policy, const struct gw_precision *precision,
			 unsigned precisions, const struct gw_root *root, struct gw_diag *why)
{
	const struct gw_env *env = all->env;
	const struct gw_publisher_config cfg = {
		.policy = policy,
		.first = precision && all->count ? all->v[0] : NULL,
		.precision = precision,
		.precisions = precisions,
		.fs = env->fs,
		.state = env->cfg->host_state,
		.loop = env->loop,
		.workers = env->workers,
		.pool = env->pool,
		.store = env->store,
		.kept = env->kept,
		.root = root,
		.release = all->release->signer,
		.head_expiry_ns = env->cfg->publish_head_expiry,
		.head_renew_ns = env->cfg->publish_head_renew,
		.mirror = env->cfg->publish_mirror,
		.settings = env->cfg,
		.base_in_file = !strcmp(env->cfg->publish_base, "file"),
		.compact = env->cfg->publish_compact != 0,
		.refuses_non_finite = !strcmp(env->cfg->publish_non_finite, "refuse"),
		.given = object_was_sent,
		.many = long_chain_steps,
		.timed = record_phases,
		.changed = report_troubles,
		.board = board_of,
		.mesh_ctx = all,
		.sink = env->sink,
	};
	struct gw_r_host_status status = {.staged = -1, .state = GW_HOST_SEEDING, .policy = gw_text_of(policy)};
	int err;

	if (all->count == GW_PUBLISHERS_MAX)
		return gw_diag_set(why, GW_ECONFIG, "publish.policy: a host can publish at most %d policies",
				   GW_PUBLISHERS_MAX);
	if (gw_publishers_find(all, policy)) /* Two publishers of one policy would contradict each other. */
		return gw_diag_set(why, GW_ECONFIG, "publish.policy: %s is named twice", policy);
	err = gw_publisher_new(&all->v[all->count], &cfg, why);
	if (err)
		return err;
	all->count++;
	gw_node_report_publisher(env->node, policy, gw_publisher_run_name(all->v[all->count - 1]),
				 gw_publisher_abandoned(all->v[all->count - 1]), GW_TROUBLE_NONE, "");
	return gw_node_report(env->node, &status);
}

int gw_publishers_open(struct gw_publishers *all, const struct gw_env *env, const struct gw_root *root,
		       struct gw_diag *why)
{
	struct gw_precision precisions[GW_PRECISIONS_MAX];
	const unsigned count = gw_config_precisions(precisions, env->cfg, env->cfg->publish_policy);
	char *names, *save = NULL;
	int err;

	all->env = env;
	if (!env->cfg->publish_policy[0])
		return 0;
	err = gw_release_open(&all->release, env->fs, env->cfg, why);
	if (err)
		return err;
	names = strdup(env->cfg->publish_policy);
	if (!names)
		return GW_ENOMEM;
	for (char *name = strtok_r(names, ", ", &save); !err && name; name = strtok_r(NULL, ", ", &save))
		err = add_publisher(all, name, all->count ? NULL : precisions, all->count ? 1 : count, root, why);
	free(names);
	for (unsigned i = 1; !err && i < count; i++)
		err = add_publisher(all, precisions[i].policy, &precisions[i], count, root, why);
	return err;
}

void gw_publishers_start(struct gw_publishers *all)
{
	for (uint32_t i = 0; i < all->count; i++)
		gw_publisher_start(all->v[i]);
	report_troubles(all);
}

void gw_publishers_stop(struct gw_publishers *all)
{
	for (uint32_t i = 0; i < all->count; i++)
		atomic_store(&all->v[i]->uploads_stopped, 1); /* They end side by side. */
	for (uint32_t i = 0; i < all->count; i++) {
		gw_publications_withdraw_all(all->v[i]);
		gw_publisher_stop_uploads(all->v[i]);
	}
	gw_workers_free(all->key_reader);
	all->key_reader = NULL;
}

void gw_publishers_close(struct gw_publishers *all)
{
	/* Freeing one turns the loop, and the others must not go on with their work then. */
	for (uint32_t i = 0; i < all->count; i++) {
		struct gw_publisher *p = all->v[i];

		gw_timer_stop(p->cfg.loop, &p->renew);
		gw_timer_stop(p->cfg.loop, &p->idle);
		gw_publish_driver_stop(p->driver);
		p->cfg.workers = NULL;
		p->next = NULL;
		(void)gw_deriver_stop(p->deriver);
	}
	while (all->count) /* Further precisions refer to the first. */
		gw_publisher_free(all->v[--all->count]);
	gw_release_free(all->release);
	*all = (struct gw_publishers){0};
}

struct gw_publisher *gw_publishers_find(const struct gw_publishers *all, const char *policy)
{
	if (!policy || !policy[0])
		return all->count == 1 || (all->count && all->v[0]->next) ? all->v[0] : NULL;
	for (uint32_t i = 0; i < all->count; i++)
		if (!strcmp(gw_publisher_policy(all->v[i]), policy))
			return all->v[i];
	return NULL;
}

const char *gw_publishers_why_none(const struct gw_publishers *all, const char *policy)
{
	if (policy[0])
		return "this host does not publish the requested policy; see publish.policy";
	return all->count ? "this host publishes more than one policy; name one with --policy"
			  : "this host publishes no policy; run the command on the trainer's host";
}

enum { KEY_READINGS_MAX = 16 };

static int check_release_key(const struct gw_publishers *all, const struct gw_root *root, const struct gw_release *key,
			     struct gw_diag *why)
{
	const uint64_t wall_ns = gw_clock_wall_ns();
	int err = 0;

	for (uint32_t i = 0; !err && i < all->count; i++)
		err = gw_root_allows_release(root, gw_publisher_policy(all->v[i]), key->signer.pk, wall_ns, why);
	return err;
}

static void apply_root(struct gw_publishers *all)
{
	for (uint32_t i = 0; i < all->count; i++)
		gw_publisher_trust(all->v[i], all->root, &all->release->signer);
}

struct key_reading {
	struct gw_job job;
	struct gw_publishers *all;
	struct gw_release *next;
	struct gw_diag why;
};

static int read_key(struct gw_job *job, unsigned worker)
{
	struct key_reading *r = (struct key_reading *)(void *)job;

	(void)worker;
	return gw_release_open(&r->next, r->all->env->fs, r->all->env->cfg, &r->why);
}

static void key_read(struct gw_job *job, int err)
{
	struct key_reading *r = (struct key_reading *)(void *)job;
	struct gw_publishers *all = r->all;

	if (err || check_release_key(all, all->root, r->next, &r->why)) {
		gw_release_free(r->next);
		GW_LOG(release_key_lost, "error", r->why.text[0] ? r->why.text : gw_err_text(err), NULL);
	} else {
		r->next->before = all->release;
		all->release = r->next;
		GW_LOG(release_key_changed, NULL);
	}
	if (!all->env->stopping)
		apply_root(all);
	free(r);
}

/* The operator may have put the next key in place before distributing the root that names it. */
void gw_publishers_trust(struct gw_publishers *all, const struct gw_root *root)
{
	struct key_reading *r;
	int err;

	all->root = root;
	r = check_release_key(all, root, all->release, NULL) && !all->env->stopping ? malloc(sizeof *r) : NULL;
	if (!r) {
		apply_root(all);
		return;
	}
	for (uint32_t i = 0; i < all->count; i++)
		all->v[i]->cfg.root = root;
	*r = (struct key_reading){.job = {.work = read_key, .done = key_read}, .all = all};
	err = all->key_reader ? 0 : gw_workers_new(&all->key_reader, all->env->loop, 1, KEY_READINGS_MAX, NULL);
	if (!err)
		err = gw_workers_submit(all->key_reader, &r->job);
	if (err)
		key_read(&r->job, err);
}

void gw_publishers_reconfigure(struct gw_publishers *all)
{
	for (uint32_t i = 0; i < all->count; i++) {
		all->v[i]->cfg.refuses_non_finite = !strcmp(all->env->cfg->publish_non_finite, "refuse");
		gw_publisher_pace(all->v[i], all->env->cfg->publish_head_expiry, all->env->cfg->publish_head_renew);
	}
}
