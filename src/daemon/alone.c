#include "daemon/alone.h"

#include <stdlib.h>
#include <string.h>

#include "base/log.h"
#include "base/publish.h"
#include "daemon/control/control.h"
#include "daemon/control/engine_requests.h"
#include "daemon/attach/engines.h"
#include "daemon/attach/versions.h"
#include "io/os/process/notify.h"
#include "io/os/threads/pool.h"
#include "weights/checkpoint.h"

enum { JOBS_MAX = 4096 };

struct gw_alone {
	struct gw_alone_config cfg;
	struct gw_workers *workers;
	struct gw_pool pool;
	struct gw_versions *versions;
	struct gw_engines *engines;
	struct gw_control *control;
	struct gw_engine_requests *requests;
};

/* On a worker; the configuration and the file table do not change. */
static void hook_bits(void *ctx, const struct gw_table *t, const char *tensor,
		      void (*each)(void *arg, const void *p, uint64_t n), void *arg)
{
	const struct gw_alone_config *cfg = &((struct gw_alone *)ctx)->cfg;
	const struct gw_tensor *found;
	struct gw_checkpoint *c;

	if (gw_table_version(t) != cfg->base_version || memcmp(gw_table_run(t), cfg->base_run, 16) != 0 ||
	    gw_checkpoint_open_model(&c, cfg->fs, cfg->base, NULL))
		return;
	found = gw_checkpoint_find(c, tensor);
	if (found)
		each(arg, found->p, found->bytes);
	gw_checkpoint_close(c);
}

static void take_report(void *ctx, uint32_t engine, const struct gw_engine_report *report)
{
	struct gw_alone *a = ctx;
	char line[64];

	gw_engine_requests_report(a->requests, engine, report);
	if (report->kind == GW_ER_NEEDS_CHECKPOINT)
		*report->checkpoint = (struct gw_host_checkpoint){.weights = a, .read_tensor = hook_bits};
	if (report->kind != GW_ER_CHANGED)
		return;
	(void)snprintf(line, sizeof line, "STATUS=engine %s", gw_engine_state_text(report->state));
	(void)gw_notify(line); /* nobody may be listening */
	GW_LOG(engine_state, "state", gw_engine_state_text(report->state), NULL);
}

static int hook_request(void *ctx, uint64_t who, const struct gw_msg *m)
{
	return gw_engine_requests_handle(((struct gw_alone *)ctx)->requests, who, m);
}

/* --- start and end --- */

static int open_versions(struct gw_alone *a, struct gw_diag *why)
{
	struct gw_table *t;
	int err = gw_versions_open(&a->versions, a->cfg.fs, a->cfg.cfg->host_state, why);

	if (err)
		return err;
	gw_versions_fill_in_files(a->versions, a->cfg.base_run, a->cfg.base);
	/* A base that was read before is known: engines that went on serving are not kept waiting for a scan. */
	t = gw_versions_find(a->versions, a->cfg.base_run, a->cfg.base_version);
	if (!t) {
		err = gw_versions_scan(a->cfg.fs, a->cfg.base, a->cfg.base_run, a->cfg.base_version, &a->pool, &t, why);
		if (!err)
			err = gw_versions_keep(a->versions, t, &a->pool, why);
		if (err)
			return gw_diag_wrap(why, err, "cannot use the base checkpoint %s", a->cfg.base);
	}
	gw_table_free(t);
	return 0;
}

static int open_sockets(struct gw_alone *a, struct gw_diag *why)
{
	struct gw_attach_config cfg = {
		.loop = a->cfg.loop,
		.workers = a->workers,
		.pool = &a->pool,
		.versions = a->versions,
		.engines = 1,
		.group = (int)a->cfg.cfg->serve_group,
		.list_max_bytes = 1ull << 40,
		.scrub_every_ns = a->cfg.cfg->serve_scrub_every,
		.report = take_report,
		.ctx = a,
	};
	const char *run = a->cfg.cfg->host_run;
	char *attach = gw_path_join(run, "godwitd.sock"), *control = gw_path_join(run, "control.sock");
	int err = attach && control ? 0 : GW_ENOMEM;

	if (!err)
		err = gw_engine_requests_new(&a->requests, a->cfg.fs);
	if (!err)
		err = gw_engines_new(&a->engines, &cfg, attach, why);
	if (!err)
		err = gw_control_new(&a->control, a->cfg.loop, control, 0, hook_request, a, why);
	if (!err)
		gw_engine_requests_join(a->requests, a->engines, a->control);
	free(attach);
	free(control);
	return err;
}

int gw_alone_start(struct gw_alone **out, const struct gw_alone_config *c, struct gw_diag *why)
{
	struct gw_alone *a = calloc(1, sizeof *a);
	int err;

	if (!a)
		return GW_ENOMEM;
	a->cfg = *c;
	err = gw_publish_folder(c->fs, c->cfg->host_run, why);
	if (!err)
		err = gw_pool_threads_init(&a->pool, (unsigned)c->cfg->limits_workers, why);
	if (!err)
		err = gw_workers_new(&a->workers, c->loop, a->pool.width, JOBS_MAX, why);
	if (!err)
		err = open_versions(a, why);
	if (!err)
		err = open_sockets(a, why);
	if (err) {
		gw_alone_stop(a);
		return err;
	}
	*out = a;
	return 0;
}

void gw_alone_stop(struct gw_alone *a)
{
	if (!a)
		return;
	gw_engines_stop(a->engines);
	if (a->workers)
		gw_workers_free(a->workers); /* calls the last results back */
	gw_engines_free(a->engines);
	gw_control_free(a->control);
	gw_engine_requests_free(a->requests);
	gw_versions_free(a->versions);
	gw_pool_threads_free(&a->pool);
	free(a);
}

struct gw_control *gw_alone_control(const struct gw_alone *a)
{
	return a->control;
}
