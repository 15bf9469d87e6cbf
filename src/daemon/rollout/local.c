#include "daemon/rollout/local.h"

#include <stdlib.h>
#include <string.h>

#include "base/log.h"
#include "board/board.h"
#include "daemon/attach/table_files.h"

/* A head is there before the manifests that it reaches. */
#define MANIFESTS_NS 10000000000ull

enum stage { READING, READ, KEEPING, KNOWN, NOTHING };

struct gw_local {
	struct gw_job job;
	const struct gw_env *env;
	struct gw_versions *versions;
	void (*changed)(void *ctx);
	void *ctx;
	enum stage stage;
	struct gw_table *table; /* of what was read; then with run and version */
	uint64_t head_ns;       /* since when a head is known */
	struct gw_diag why;
};

static void end(struct gw_local *l, enum stage stage)
{
	const char *folder = l->env->cfg->serve_checkpoint;

	l->stage = stage;
	if (stage == KNOWN) {
		GW_LOG(checkpoint_known,
		       GW_LOG_VERSION(l->env->cfg->serve_policy, gw_table_run(l->table), gw_table_version(l->table)),
		       "folder", folder, NULL);
	} else {
		GW_LOG(checkpoint_unknown, "folder", folder, "error", l->why.text, NULL);
	}
	l->changed(l->ctx);
}

/* --- reading --- */

static int read_work(struct gw_job *job, unsigned worker)
{
	struct gw_local *l = (struct gw_local *)(void *)job;

	(void)worker;
	return gw_versions_scan(l->env->fs, l->env->cfg->serve_checkpoint, NULL, 0, l->env->pool, &l->table, &l->why);
}

static void read_done(struct gw_job *job, int err)
{
	struct gw_local *l = (struct gw_local *)(void *)job;

	if (err == GW_EINTR)
		return; /* the process ends */
	if (err) {
		end(l, NOTHING);
		return;
	}
	l->stage = READ;
	gw_local_look(l);
}

/* --- finding --- */

static int keep_work(struct gw_job *job, unsigned worker)
{
	struct gw_local *l = (struct gw_local *)(void *)job;

	(void)worker;
	return gw_versions_keep(l->versions, l->table, &l->why);
}

static void keep_done(struct gw_job *job, int err)
{
	if (err != GW_EINTR)
		end((struct gw_local *)(void *)job, err ? NOTHING : KNOWN);
}

static int submit(struct gw_local *l, enum stage stage, int (*work)(struct gw_job *job, unsigned worker),
		  void (*done)(struct gw_job *job, int err))
{
	l->job.work = work;
	l->job.done = done;
	l->stage = stage;
	return gw_workers_submit(l->env->workers, &l->job);
}

/* Engines that start from the folder are proven against its table, however many versions later. */
static void take(struct gw_local *l, const struct gw_manifest *m)
{
	struct gw_table *named;
	struct gw_startup files;
	int err = gw_table_named(l->table, m->run, m->to, &named);

	if (!err) {
		if (gw_table_files(l->table, &files))
			err = gw_table_files_set(named, &files);
		gw_table_free(l->table);
		l->table = named;
	}
	if (!err) {
		gw_versions_pin(l->versions, m->run, m->to);
		err = submit(l, KEEPING, keep_work, keep_done);
	}
	if (err)
		end(l, NOTHING);
}

/* The weights do not tell a model from its sibling. The version's own files do, or else the tag of the anchor before it.
 * Returns 1 if the files agree, 0 if they differ, and -1 if no anchor is known yet. */
static int has_files_of(struct gw_local *l, const struct gw_manifest *version)
{
	struct gw_table *known = gw_versions_find(l->versions, version->run, version->to);
	const struct gw_manifest *anchor = NULL, *m;
	struct gw_startup files, theirs;
	uint64_t tag_ns;
	size_t at = 0;
	int agree = -1;

	(void)gw_table_files(l->table, &files);
	if (known && gw_table_files(known, &theirs))
		agree = !gw_table_files_differ(known, &files);
	gw_table_free(known);
	while (agree < 0 && (m = gw_board_next(gw_node_board(l->env->node), &at, NULL)))
		if (m->kind == GW_KIND_ANCHOR && !memcmp(m->run, version->run, sizeof m->run) &&
		    (!anchor || version->to - m->to < version->to - anchor->to)) /* Later anchors wrap around, and come last. */
			anchor = m;
	if (anchor) {
		tag_ns = (anchor->expires_ns - anchor->created_ns) % GW_STARTUP_TAG_LIMIT_NS;
		agree = !tag_ns || tag_ns == gw_startup_tag_ns(&files);
	}
	if (!agree)
		(void)gw_diag_set(&l->why, GW_EBASE,
				  "it has the weights of version %llu, but another configuration, tokenizer, chat template or model code",
				  (unsigned long long)version->to);
	return agree;
}

static int has_head(const struct gw_local *l)
{
	const struct gw_board *b = gw_node_board(l->env->node);
	struct gw_board_policy p;

	for (size_t i = 0; i < gw_board_policy_count(b); i++) {
		gw_board_policy(b, i, 0, &p);
		if (p.head && !strcmp(p.policy, l->env->cfg->serve_policy))
			return 1;
	}
	return 0;
}

void gw_local_look(struct gw_local *l)
{
	const struct gw_manifest *m;
	uint64_t model[2], now;
	size_t at = 0;

	if (!l || l->stage != READ || !has_head(l))
		return;
	gw_table_model(l->table, model);
	while ((m = gw_board_next(gw_node_board(l->env->node), &at, NULL)))
		if (m->kind != GW_KIND_ADAPTER && !memcmp(m->after.lane, model, sizeof model) &&
		    !strcmp(m->policy, l->env->cfg->serve_policy) && has_files_of(l, m) > 0) {
			take(l, m);
			return;
		}
	now = gw_loop_now_ns(l->env->loop);
	if (!l->head_ns)
		l->head_ns = now;
	if (now >= l->head_ns + MANIFESTS_NS || l->why.text[0])
		end(l, NOTHING);
}

/* --- life --- */

int gw_local_is_open(const struct gw_local *l)
{
	return l && l->stage < KNOWN;
}

int gw_local_version(const struct gw_local *l, uint8_t run[16], uint64_t *version)
{
	if (!l || l->stage != KNOWN)
		return 0;
	memcpy(run, gw_table_run(l->table), 16);
	*version = gw_table_version(l->table);
	return 1;
}

int gw_local_new(struct gw_local **out, const struct gw_env *env, struct gw_versions *versions, void (*changed)(void *ctx),
		 void *ctx)
{
	struct gw_local *l = calloc(1, sizeof *l);
	int err;

	if (!l)
		return GW_ENOMEM;
	l->env = env;
	l->versions = versions;
	l->changed = changed;
	l->ctx = ctx;
	err = submit(l, READING, read_work, read_done);
	if (err) {
		free(l);
		return err;
	}
	*out = l;
	return 0;
}

void gw_local_free(struct gw_local *l)
{
	if (!l)
		return;
	gw_table_free(l->table);
	free(l);
}
