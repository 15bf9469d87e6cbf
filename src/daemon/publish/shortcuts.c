#include "daemon/publish/shortcuts.h"

#include <pthread.h>
#include <stdatomic.h>
#include <stdlib.h>
#include <string.h>

#include "base/publish.h"
#include "daemon/publish/publish_way.h"
#include "io/os/clock.h"
#include "io/os/foreground.h"
#include "patch/diff/scan.h"

#define WAIT_MAX_NS 60000000000ll
#define SYNC_EVERY_NS 1000000000ull

struct gw_shortcuts {
	struct gw_job job;
	struct gw_loop *loop;
	struct gw_workers *thread; /* NULL until it is needed */
	struct gw_shortcut_order order;
	pthread_mutex_t lock; /* over order.newest and its memory */
	gw_shortcut_done *done;
	void *ctx;
	struct gw_yield yield; /* These two belong to the thread. */
	uint64_t synced_ns;
	atomic_int stop;
	int busy, is_made;
};

/* --- on the thread --- */

/* One sync of a whole anchor would occupy the disk for minutes, and could not yield to the syncs of a step. */
static int sync_draft(struct gw_shortcuts *s)
{
	struct gw_publish_job *j = &s->order.work;
	int err;

	if (!j->draft || gw_clock_mono_ns() < s->synced_ns + SYNC_EVERY_NS)
		return 0;
	err = gw_publish_sync(j->fs, gw_draft_file(j->draft), &j->result.why);
	s->synced_ns = gw_clock_mono_ns();
	return err;
}

static int run_in_background(struct gw_pool *pool, size_t n, int (*task)(void *arg, size_t i, unsigned worker), void *arg)
{
	struct gw_shortcuts *s = pool->ctx;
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
	struct gw_shortcuts *s = ctx;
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

static int make_skip(struct gw_shortcuts *s, const char *path)
{
	struct gw_shortcut_order *o = &s->order;
	struct gw_diff_report report = {0};
	int err = gw_way_fold(&o->work, &(struct gw_fold_newest){copy_newest_tile, s}, path, &report);

	if (err == GW_EFINGERPRINT) { /* The copy in memory may be damaged, and the patches sound. */
		o->work.result.why.text[0] = 0;
		err = gw_way_fold(&o->work, NULL, path, &report);
	}
	if (err)
		return err;
	o->work.result.object_bytes = report.patch_bytes;
	o->work.result.already = !o->work.rebuilds && !gw_shortcut_pays(&o->way, report.patch_bytes);
	return o->work.result.already ? 0 : gw_publish_job_object(&o->work, path);
}

static int make_anchor(struct gw_shortcut_order *o, const char *path)
{
	struct gw_diff_report report;
	int err = gw_way_anchor(&o->work, NULL, &report);

	if (err)
		gw_publish_job_abandon(&o->work);
	else
		err = gw_publish_job_object(&o->work, path);
	if (!err && !o->work.rebuilds)
		gw_bridges_make(&o->work, 0, NULL);
	return err;
}

static int make_directory(const struct gw_publish_job *j)
{
	char *parent = gw_path_dir(j->dir);
	int err = parent ? gw_fs_mkdir(j->fs, parent) : GW_ENOMEM;

	if (!err || err == GW_EEXIST)
		err = gw_fs_mkdir(j->fs, j->dir);
	free(parent);
	return err == GW_EEXIST ? 0 : err;
}

static int work(struct gw_job *job, unsigned worker)
{
	struct gw_shortcuts *s = (struct gw_shortcuts *)(void *)job;
	const struct gw_rebuild_from *from = s->order.work.rebuilds_from;
	struct gw_pool alone = {s, 1, run_in_background};
	uint64_t began = gw_clock_mono_ns();
	char *path = gw_path_join(s->order.work.dir, GW_SHORTCUT_PATCH_NAME);
	int err = path ? 0 : GW_ENOMEM;

	(void)worker;
	s->order.work.pool = &alone;
	/* An anchor is built from the base only while a host is waiting for it. */
	s->yield = (struct gw_yield){.max_ns = from && from->base[0] ? 0 : WAIT_MAX_NS};
	s->synced_ns = began;
	if (!err && from)
		err = make_directory(&s->order.work);
	if (!err)
		err = s->order.kind == GW_SHORTCUT_SKIP ? make_skip(s, path) : make_anchor(&s->order, path);
	if (path)
		(void)gw_fs_unlink(s->order.work.fs, path);
	free(path);
	s->order.work.result.took_ns = gw_clock_mono_ns() - began;
	return err;
}

/* --- on the loop --- */

void gw_shortcuts_copied(void *shortcuts)
{
	struct gw_shortcuts *s = shortcuts;
	uint8_t *bytes = s->order.work.signed_bytes; /* `done` may order the next one */

	if (!s->is_made)
		return;
	s->busy = s->is_made = 0;
	if (!atomic_exchange(&s->stop, 0))
		s->done(s->ctx, &s->order);
	free(bytes);
}

static void done(struct gw_job *job, int err)
{
	struct gw_shortcuts *s = (struct gw_shortcuts *)(void *)job;
	struct gw_shortcut_order *o = &s->order;

	s->is_made = 1;
	o->work.result.err = err;
	if (err || o->work.result.already || s->stop || !o->mirror)
		gw_shortcuts_copied(s);
	else
		gw_mirror_keeper_head(o->mirror, o->work.root, &o->work.result.manifest, sizeof o->work.result.manifest);
}

int gw_shortcuts_make(struct gw_shortcuts *s, const struct gw_shortcut_order *o)
{
	int err = s->busy ? GW_EAGAIN : 0;

	if (!err && !s->thread)
		err = gw_workers_new(&s->thread, s->loop, 1, 1, NULL);
	if (err)
		return err;
	s->order = *o;
	s->job.work = work;
	s->job.done = done;
	err = gw_workers_submit(s->thread, &s->job);
	s->busy = !err;
	return err;
}

void gw_shortcuts_recall(struct gw_shortcuts *s)
{
	pthread_mutex_lock(&s->lock);
	s->order.newest = NULL;
	pthread_mutex_unlock(&s->lock);
}

int gw_shortcuts_is_busy(const struct gw_shortcuts *s)
{
	return s->busy;
}

uint64_t gw_shortcuts_reads(const struct gw_shortcuts *s)
{
	return s->busy && s->order.kind == GW_SHORTCUT_ANCHOR ? s->order.work.to : UINT64_MAX;
}

int gw_shortcuts_new(struct gw_shortcuts **out, struct gw_loop *loop, gw_shortcut_done *done_, void *ctx)
{
	struct gw_shortcuts *s = calloc(1, sizeof *s);

	if (!s)
		return GW_ENOMEM;
	(void)pthread_mutex_init(&s->lock, NULL);
	s->loop = loop;
	s->done = done_;
	s->ctx = ctx;
	*out = s;
	return 0;
}

int gw_shortcuts_stop(struct gw_shortcuts *s)
{
	atomic_store(&s->stop, s->busy);
	gw_shortcuts_copied(s);
	return s->busy ? GW_EAGAIN : 0;
}

void gw_shortcuts_free(struct gw_shortcuts *s)
{
	if (!s)
		return;
	(void)gw_shortcuts_stop(s);
	if (s->thread)
		gw_workers_free(s->thread);
	pthread_mutex_destroy(&s->lock);
	free(s);
}
