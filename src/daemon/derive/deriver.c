#include "daemon/derive/deriver.h"

#include <pthread.h>
#include <stdatomic.h>
#include <stdlib.h>
#include <string.h>

#include "base/publish.h"
#include "io/os/clock.h"
#include "io/os/foreground.h"
#include "io/os/worker.h"
#include "patch/diff/scan.h"
#include "wire/step.h"

#define WAIT_MAX_NS 60000000000ll
#define SYNC_EVERY_NS 1000000000ull

struct gw_deriver {
	struct gw_job job;
	struct gw_loop *loop;
	struct gw_workers *thread; /* NULL until it is needed */
	struct gw_derivation order;
	pthread_mutex_t lock; /* over order.newest and its memory */
	gw_derivation_done *done;
	void *ctx;
	struct gw_yield yield; /* These two belong to the thread. */
	uint64_t synced_ns;
	atomic_int stop;
	int busy, is_made, err;
};

/* --- on the thread --- */

/* One sync of a whole anchor would occupy the disk for minutes, and could not yield to the syncs of a step. */
static int sync_draft(struct gw_deriver *s)
{
	struct gw_derivation *d = &s->order;
	int err;

	if (!d->object.draft || gw_clock_mono_ns() < s->synced_ns + SYNC_EVERY_NS)
		return 0;
	err = gw_publish_sync(d->ws.fs, gw_draft_file(d->object.draft), &d->why);
	s->synced_ns = gw_clock_mono_ns();
	return err;
}

static int run_in_background(struct gw_pool *pool, size_t n, int (*task)(void *arg, size_t i, unsigned worker), void *arg)
{
	struct gw_deriver *s = pool->ctx;
	int err = sync_draft(s);

	for (size_t i = 0; !err && i < n; i++) {
		err = gw_foreground_yield(&s->yield, &s->stop);
		if (!err)
			err = task(arg, i, 0);
	}
	return err;
}

static int copy_newest_tile(void *ctx, const struct gw_tensor *t, const struct gw_tile_rect *rect, uint8_t *room)
{
	struct gw_deriver *s = ctx;
	unsigned width = gw_dtype_width((enum gw_dtype)t->dtype);
	const struct gw_tensor *held;
	const uint8_t *p = NULL;

	pthread_mutex_lock(&s->lock);
	held = s->order.newest ? gw_checkpoint_find(s->order.newest, t->name) : NULL;
	if (held && held->bytes == t->bytes)
		p = gw_tile_gather(held->p, width, rect, room);
	if (p && p != room)
		memcpy(room, p, rect->rows * rect->cols * width);
	pthread_mutex_unlock(&s->lock);
	return p != NULL;
}

static int derive_cumulative_patch(struct gw_deriver *s)
{
	struct gw_derivation *d = &s->order;
	const struct gw_fold_newest newest = {copy_newest_tile, s};
	char *path = gw_path_join(d->ws.dir, GW_SHORTCUT_PATCH_NAME);
	int err = path ? gw_chain_fold(&d->chain, &d->ws, &newest, path, &d->report, &d->why) : GW_ENOMEM;

	if (err == GW_EFINGERPRINT) { /* The copy in memory may be damaged, and the patches sound. */
		d->why.text[0] = 0;
		err = gw_chain_fold(&d->chain, &d->ws, NULL, path, &d->report, &d->why);
	}
	d->saves_too_little = d->object.action.kind == GW_OBJECT_SIGN && !gw_shortcut_pays(&d->way, d->report.patch_bytes);
	if (!err && !d->saves_too_little)
		err = gw_new_object_finish(&d->object, &d->ws, path, &d->why);
	if (path)
		(void)gw_fs_unlink(d->ws.fs, path);
	free(path);
	return err;
}

int gw_derive_anchor(struct gw_derivation *d)
{
	int err = gw_chain_encode_anchor(&d->chain, &d->ws, NULL, &d->object, &d->report, &d->why);

	if (!err)
		err = gw_new_object_finish(&d->object, &d->ws, "the anchor", &d->why);
	gw_new_object_abandon(&d->object);
	if (!err && d->object.action.kind == GW_OBJECT_SIGN)
		gw_bridges_make(&d->bridges, &d->ws, &d->object, &(struct gw_bridge_order){.base = d->base, .chain = &d->chain});
	return err;
}

static int make_directory(const struct gw_workspace *ws)
{
	char *parent = gw_path_dir(ws->dir);
	int err = parent ? gw_fs_mkdir(ws->fs, parent) : GW_ENOMEM;

	if (!err || err == GW_EEXIST)
		err = gw_fs_mkdir(ws->fs, ws->dir);
	free(parent);
	return err == GW_EEXIST ? 0 : err;
}

static int work(struct gw_job *job, unsigned worker)
{
	struct gw_deriver *s = (struct gw_deriver *)(void *)job;
	struct gw_derivation *d = &s->order;
	const struct gw_rebuild_from *listed = d->chain.listed;
	struct gw_pool alone = {s, 1, run_in_background};
	int err = listed ? make_directory(&d->ws) : 0;

	(void)worker;
	d->ws.pool = &alone;
	/* An anchor is built from the base only while a host is waiting for it. */
	s->yield = (struct gw_yield){.max_ns = listed && listed->base[0] ? 0 : WAIT_MAX_NS};
	s->synced_ns = gw_clock_mono_ns();
	if (!err)
		err = d->object.spec.kind == GW_KIND_ANCHOR ? gw_derive_anchor(d) : derive_cumulative_patch(s);
	return err;
}

/* --- on the loop --- */

void gw_deriver_release(void *deriver)
{
	struct gw_deriver *s = deriver;
	uint8_t *bytes = s->is_made ? s->order.object.manifest : NULL; /* `done` may order the next one */

	if (!s->is_made)
		return;
	s->busy = s->is_made = 0;
	if (s->order.stored)
		s->order.stored(s->ctx, NULL);
	if (!atomic_exchange(&s->stop, 0)) {
		s->done(s->ctx, &s->order, s->err);
	} else if (!s->err && bytes) { /* It was signed, but nobody will hear of it. */
		gw_bridges_discard(&s->order.bridges, s->order.ws.store, &s->order.object.id);
		(void)gw_store_drop(s->order.ws.store, &s->order.object.id, NULL);
	}
	free(bytes);
}

static void done(struct gw_job *job, int err)
{
	struct gw_deriver *s = (struct gw_deriver *)(void *)job;

	s->is_made = 1;
	s->err = err;
	if (err || s->order.saves_too_little || s->stop || !s->order.stored)
		gw_deriver_release(s);
	else
		s->order.stored(s->ctx, &s->order.object.id);
}

int gw_deriver_start(struct gw_deriver *s, const struct gw_derivation *d)
{
	int err = s->busy ? GW_EAGAIN : 0;

	if (!err && !s->thread)
		err = gw_workers_new(&s->thread, s->loop, 1, 1, NULL);
	if (err)
		return err;
	s->order = *d;
	s->job.work = work;
	s->job.done = done;
	err = gw_workers_submit(s->thread, &s->job);
	s->busy = !err;
	return err;
}

void gw_deriver_recall(struct gw_deriver *s)
{
	pthread_mutex_lock(&s->lock);
	s->order.newest = NULL;
	pthread_mutex_unlock(&s->lock);
}

const struct gw_object_spec *gw_deriver_current(const struct gw_deriver *s)
{
	return s->busy ? &s->order.object.spec : NULL;
}

int gw_deriver_new(struct gw_deriver **out, struct gw_loop *loop, gw_derivation_done *done_, void *ctx)
{
	struct gw_deriver *s = calloc(1, sizeof *s);

	if (!s)
		return GW_ENOMEM;
	(void)pthread_mutex_init(&s->lock, NULL);
	s->loop = loop;
	s->done = done_;
	s->ctx = ctx;
	*out = s;
	return 0;
}

int gw_deriver_stop(struct gw_deriver *s)
{
	atomic_store(&s->stop, s->busy);
	gw_deriver_release(s);
	return s->busy ? GW_EAGAIN : 0;
}

void gw_deriver_free(struct gw_deriver *s)
{
	if (!s)
		return;
	(void)gw_deriver_stop(s);
	if (s->thread)
		gw_workers_free(s->thread);
	pthread_mutex_destroy(&s->lock);
	free(s);
}
