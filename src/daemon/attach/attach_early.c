/*
 * Early staging builds the write lists of a patch while its pieces arrive. It only saves time:
 *
 *   - The engine's state machine, the engine and the island know nothing of it. It reads the weights and writes none.
 *   - Only the ordinary staging of the same object, which is complete by then, can take the lists. If they are missing
 *     for any reason, that staging builds them itself and reports what is wrong.
 *   - It is discarded as soon as the engine does anything but serve its base version.
 *
 * It blocks while it waits for pieces, so each engine has a thread for it. Once that thread exists, ordinary staging
 * runs there too. It therefore begins only after early staging has ended, and so does every commit.
 */
#include <stdlib.h>
#include <string.h>

#include "base/log.h"
#include "daemon/attach/attach_inside.h"
#include "daemon/common/incoming.h"

enum { JOBS_MAX = 16 };

struct gw_attach_early {
	struct gw_job job;
	struct gw_attach_group *g;
	struct gw_incoming *incoming;
	struct gw_table *base;
	struct gw_attach_staged *made;
	struct gw_patch *patch; /* stays open after a success */
	unsigned refs; /* the job, and either the group or the ordinary staging; counted on the loop's thread */
	int succeeded;
};

void gw_attach_early_put(struct gw_attach_early *e)
{
	if (!e || --e->refs)
		return;
	gw_attach_staged_free(e->made);
	gw_patch_close(e->patch);
	gw_table_free(e->base);
	gw_incoming_free(e->incoming);
	free(e);
}

/* --- On the staging thread --- */

static int early_work(struct gw_job *job, unsigned worker)
{
	struct gw_attach_early *e = (struct gw_attach_early *)(void *)job;
	struct gw_arriving *arriving = &e->incoming->arriving;
	struct gw_patch *patch = NULL;
	struct gw_refusal no;
	int err = 0;

	(void)worker;
	gw_incoming_refresh(e->incoming);
	while (!err && !patch) {
		err = gw_incoming_open(e->incoming, &patch);
		if (err == GW_EAGAIN)
			err = arriving->wait(arriving->ctx);
	}
	if (!err)
		err = gw_attach_make_lists(
			e->g, e->made, (struct gw_stage){.patch = patch, .base = e->base, .arriving = arriving}, &no);
	if (!err)
		err = gw_object_view_check(&e->incoming->view);
	e->succeeded = !err;
	e->patch = err ? NULL : patch;
	if (!err)
		return 0;
	gw_patch_close(patch);
	gw_attach_staged_free(e->made);
	e->made = NULL;
	return err;
}

struct gw_patch *gw_attach_early_take_patch(struct gw_attach_early *e)
{
	struct gw_patch *patch = e ? e->patch : NULL;

	if (e)
		e->patch = NULL;
	return patch;
}

int gw_attach_early_take_lists(struct gw_attach_early *e, struct gw_attach_staged **lists)
{
	if (!e || !e->succeeded)
		return 0;
	gw_attach_staged_free(*lists);
	*lists = e->made;
	e->made = NULL;
	return 1;
}

/* --- On the loop's thread --- */

static void early_done(struct gw_job *job, int err)
{
	struct gw_attach_early *e = (struct gw_attach_early *)(void *)job;
	const struct gw_manifest *m = gw_object_manifest(e->incoming->view.object);
	struct gw_attach_group *g = e->g;

	if (err)
		GW_LOG(early_staging_dropped, GW_LOG_VERSION(m->policy, m->run, m->to), "reason",
		       err == GW_EINTR ? "the engine or the path to the newest version has changed" : gw_err_text(err),
		       NULL);
	if (err && gw_engine_state(g->a->engine) == GW_ENGINE_SERVING && !g->dead && !g->a->ending)
		gw_attach_job_rest(g);
	gw_attach_early_put(e);
	(void)gw_attach_faulted(g);
	gw_attach_job_over(g);
}

void gw_attach_early_discard(struct gw_attach_group *g)
{
	if (!g || !g->early)
		return;
	gw_incoming_cancel(g->early->incoming);
	gw_attach_early_put(g->early);
	g->early = NULL;
}

struct gw_attach_early *gw_attach_early_claim(struct gw_attach_group *g, const struct gw_attach_patch *patch)
{
	struct gw_attach_early *e = g->early;

	if (!e || patch->next || e->incoming->view.object != patch->object || e->base != g->table) {
		gw_attach_early_discard(g);
		return NULL;
	}
	gw_incoming_stop_waiting(e->incoming);
	g->early = NULL;
	return e;
}

int gw_attach_cancel_early(struct gw_attach *a)
{
	gw_attach_early_discard(a->group);
	return a->stager && gw_workers_pending(a->stager);
}

int gw_attach_can_stage_early(const struct gw_attach *a, const struct gw_manifest *m)
{
	const struct gw_attach_group *g = a->group;

	return m->kind == GW_KIND_TRANSITION && g && !g->early && !g->staged && !g->faulted && !a->ending &&
	       gw_engine_state(a->engine) == GW_ENGINE_SERVING && gw_engine_served(a->engine) == m->from &&
	       !memcmp(gw_table_run(g->table), m->run, sizeof m->run);
}

void gw_attach_stage_early(struct gw_attach *a, struct gw_object *object)
{
	const struct gw_manifest *m = gw_object_manifest(object);
	struct gw_attach_group *g = a->group;
	struct gw_attach_early *e = calloc(1, sizeof *e);

	if (!e)
		return;
	*e = (struct gw_attach_early){.job = {.work = early_work, .done = early_done},
				      .g = g,
				      .base = gw_table_hold(g->table),
				      .made = gw_attach_staged_new(g, m->run, m->to),
				      .refs = 1};
	if (!e->made || gw_incoming_new(&e->incoming, object) ||
	    (!a->stager && gw_workers_new(&a->stager, a->loop, 1, JOBS_MAX, NULL)) ||
	    gw_workers_submit(a->stager, &e->job)) {
		gw_attach_early_put(e);
		return;
	}
	e->refs++;
	g->early = e;
	g->jobs++;
}
