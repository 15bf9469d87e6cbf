#include "daemon/rollout/arrival.h"

#include <stdlib.h>
#include <string.h>

#include "base/publish.h"
#include "daemon/common/incoming.h"
#include "patch/disk/match.h"
#include "patch/disk/unpack.h"

/* Looking for new chunks takes longer for a larger anchor, so it is done less often. */
enum { PAUSE_NS = 20 * 1000 * 1000, BYTES_PER_NS_OF_PAUSE = 4096 };

struct gw_arrival {
	struct gw_job job;
	const struct gw_env *env;
	struct gw_objects *objects;
	void (*idle)(void *ctx);
	void *ctx;
	char *dir;
	int running, has_failed;
	uint64_t pause_until_ns;
	struct gw_digest id; /* of the anchor that is followed, or that was given up last */
	/* The rest belongs to the job while one runs. */
	struct gw_incoming *in; /* NULL if no anchor is followed */
	struct gw_patch *patch;
	struct gw_unpack *unpack;
	int advanced;
	struct gw_progress unpacked, *watch; /* `watch` is set while gw_arrival_finish runs */
	uint64_t counted;		     /* of unpacked.done */
};

/* --- on a worker --- */

static void count_unpacked(void *ctx, uint64_t done, uint64_t total)
{
	struct gw_arrival *a = ctx;

	(void)total;
	gw_progress_add(a->watch, done - a->counted);
	a->counted = done;
}

static int begin_directory(struct gw_arrival *a)
{
	const struct gw_unpack_options opt = {a->env->fs, a->env->pool, &a->unpacked, a->in->arriving.is_verified,
					      a->in};
	char *parent = gw_path_dir(a->dir);
	struct gw_patch_info info;
	int err = parent ? gw_publish_folder(opt.fs, parent, NULL) : GW_ENOMEM;

	free(parent);
	gw_patch_info(a->patch, &info);
	a->unpacked = (struct gw_progress){.told = count_unpacked, .ctx = a, .total = info.bytes};
	a->counted = 0;
	if (!err)
		err = info.anchor ? gw_match_promise(NULL, a->patch, NULL) : GW_EMALFORMED;
	if (!err)
		err = gw_fs_mkdir(opt.fs, a->dir);
	return err ? err : gw_unpack_new(&a->unpack, a->patch, a->dir, &opt, NULL);
}

static int advance(struct gw_job *job, unsigned worker)
{
	struct gw_arrival *a = (struct gw_arrival *)(void *)job;
	int err = 0;

	(void)worker;
	gw_incoming_refresh(a->in);
	if (!a->patch)
		err = gw_incoming_open(a->in, NULL, &a->patch);
	if (err == GW_EAGAIN)
		return 0;
	if (!err && !a->unpack && gw_incoming_has_tail(a->in, gw_unpack_files_at(a->patch)))
		err = begin_directory(a);
	if (!err && a->unpack)
		err = gw_unpack_some(a->unpack, NULL);
	a->advanced = err > 0;
	return err > 0 ? 0 : err;
}

static void let_go(struct gw_arrival *a)
{
	gw_unpack_free(a->unpack);
	gw_patch_close(a->patch);
	gw_incoming_free(a->in);
	a->unpack = NULL;
	a->patch = NULL;
	a->in = NULL;
}

static int give_up(struct gw_job *job, unsigned worker)
{
	struct gw_arrival *a = (struct gw_arrival *)(void *)job;

	(void)worker;
	let_go(a);
	(void)gw_publish_remove(a->env->fs, a->dir);
	return 0;
}

int gw_arrival_finish(struct gw_arrival *a, const struct gw_held *anchor, const char *path, struct gw_progress *watch)
{
	struct gw_fs *fs = a->env->fs;
	int err =
		a->in && !a->has_failed && a->in->view.object == anchor->view.object ? advance(&a->job, 0) : GW_ENOENT;
	uint64_t print[2];

	a->watch = watch;
	if (!err && a->unpack && watch) { /* The rest is written and synced, and then all is read back. */
		gw_progress_expect(watch, 2 * a->unpacked.total - a->counted);
		watch->told(watch->ctx, watch->done, watch->total);
	}
	if (!err)
		err = a->unpack ? gw_unpack_finish(a->unpack, NULL, NULL) : GW_ENOENT;
	a->watch = NULL;
	if (!err)
		err = gw_match_path(a->patch, fs, a->env->pool, watch, a->dir, print, NULL);
	if (!err)
		err = gw_publish_sync_dir(fs, a->dir, NULL);
	if (!err)
		err = gw_publish_move(fs, a->dir, path, NULL);
	if (a->in)
		(void)give_up(&a->job, 0);
	return err ? GW_ENOENT : 0;
}

/* --- on the loop --- */

static void job_done(struct gw_job *job, int err)
{
	struct gw_arrival *a = (struct gw_arrival *)(void *)job;

	a->running = 0;
	a->has_failed = err != 0;
	if (a->in && !a->advanced)
		a->pause_until_ns =
			gw_loop_now_ns(a->env->loop) + PAUSE_NS + a->in->view.payload_bytes / BYTES_PER_NS_OF_PAUSE;
	a->idle(a->ctx);
}

void gw_arrival_follow(struct gw_arrival *a, const struct gw_digest *anchor)
{
	const int is_followed = gw_digest_equal(anchor, &a->id);
	struct gw_object *o;

	if (a->running || gw_loop_now_ns(a->env->loop) < a->pause_until_ns)
		return;
	if (a->in) {
		a->job = (struct gw_job){.work = is_followed && !a->has_failed ? advance : give_up, .done = job_done};
		a->advanced = 0;
		if (!is_followed) /* The plan may return to it. */
			memset(&a->id, 0xff, sizeof a->id);
		a->running = !gw_workers_submit(a->env->workers, &a->job);
	} else if (!is_followed && (o = gw_objects_get(a->objects, anchor))) {
		a->id = *anchor;
		a->has_failed = 0;
		/* An anchor without a piece table has at most 32 MiB, and is unpacked in a moment. */
		if (gw_object_manifest(o)->table_pieces && !gw_object_complete(o))
			(void)gw_incoming_new(&a->in, o);
		gw_objects_put(a->objects, o);
	}
}

int gw_arrival_is_running(const struct gw_arrival *a)
{
	return a->running;
}

int gw_arrival_new(struct gw_arrival **out, const struct gw_env *env, struct gw_objects *objects,
		   void (*idle)(void *ctx), void *ctx)
{
	struct gw_arrival *a = calloc(1, sizeof *a);

	if (!a || !(a->dir = gw_path_join(env->cfg->host_state, "checkpoints/.arriving"))) {
		free(a);
		return GW_ENOMEM;
	}
	a->env = env;
	a->objects = objects;
	a->idle = idle;
	a->ctx = ctx;
	(void)gw_publish_remove(env->fs, a->dir);
	*out = a;
	return 0;
}

void gw_arrival_free(struct gw_arrival *a)
{
	if (!a)
		return;
	let_go(a);
	free(a->dir);
	free(a);
}
