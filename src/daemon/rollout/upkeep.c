#include "daemon/rollout/upkeep.h"

#include <limits.h>
#include <stdlib.h>
#include <string.h>

#include "base/log.h"
#include "base/num.h"
#include "board/board.h"
#include "daemon/attach/table_files.h"
#include "daemon/rollout/arrival.h"
#include "daemon/state/history.h"
#include "patch/diff/fold.h"
#include "weights/checkpoint.h"

/* Each attempt writes a model. */
#define RETRY_NS 60000000000ull
#define LINK_RETRY_NS 1000000000ull

/* A job: makes an anchor's folder and table; brings the folder forward along a trail, to a version that an engine shall load
 * then where `load` says so; or, with neither, removes older folders or links the base. */
struct build {
	struct gw_job job;
	struct gw_upkeep *upkeep;
	struct gw_held *anchor;
	struct gw_held **trail;
	size_t trail_n;
	int load, anew;
	int lacks_room; /* for a second directory */
	int must_sweep; /* The directory before CURRENT goes first. */
	uint64_t model_bytes;
	struct gw_diag why;
};

struct gw_upkeep {
	const struct gw_env *env;
	struct gw_objects *objects;
	struct gw_versions *versions;
	const struct gw_space *space;
	struct gw_upkeep_hooks hooks;
	struct gw_folders *folders;
	struct gw_arrival *arrival;
	struct build *building;
	struct gw_meter meter;
	int waits; /* `building` is an anchor's, and waits for a job of the arrival to end */
	struct gw_held
		*trail[GW_UPKEEP_STEPS_MAX]; /* the steps from the folder's version to the served one, without a gap */
	size_t trail_n;
	uint64_t not_before_ns; /* after it could not be written */
	struct {
		char path[PATH_MAX];
		uint8_t run[GW_RUN_BYTES];
		uint64_t version, again_ns;
	} base; /* that was linked last. It is linked again only if the disk was full, and not if CURRENT has moved on. */
};

static void cut_trail(struct gw_upkeep *u, size_t n)
{
	while (u->trail_n > n)
		gw_held_free(u->trail[--u->trail_n]);
}

static int submit(struct gw_upkeep *u, struct build *b, int (*work)(struct gw_job *job, unsigned worker),
		  void (*done)(struct gw_job *job, int err))
{
	b->job.work = work;
	b->job.done = done;
	b->upkeep = u;
	if (gw_workers_submit(u->env->workers, &b->job))
		return GW_EAGAIN;
	u->building = b;
	return 0;
}

/* --- the base --- */

static int has_own_directory(const struct gw_upkeep *u)
{
	uint64_t version;
	uint8_t run[GW_RUN_BYTES];

	return gw_folders_current(u->folders, run, &version) && !gw_folders_current_is_base(u->folders);
}

static int link_work(struct gw_job *job, unsigned worker)
{
	struct build *b = (struct build *)(void *)job;
	const struct gw_upkeep *u = b->upkeep;

	(void)worker;
	if (u->base.path[0])
		return gw_folders_link_base(u->folders, u->base.path, u->base.run, u->base.version, &b->why);
	gw_folders_clear(u->folders);
	return 0;
}

static void link_done(struct gw_job *job, int err)
{
	struct build *b = (struct build *)(void *)job;
	struct gw_upkeep *u = b->upkeep;
	const char *policy = u->env->cfg->serve_policy;

	u->building = NULL;
	u->base.again_ns = err == GW_ENOSPACE ? gw_loop_now_ns(u->env->loop) + LINK_RETRY_NS : UINT64_MAX;
	if (!err && u->base.path[0])
		GW_LOG(checkpoint_ready, GW_LOG_VERSION(policy, u->base.run, u->base.version), NULL);
	else if (b->why.text[0]) /* A base that is a single file cannot be CURRENT, and that is no fault. */
		GW_LOG(checkpoint_failed, GW_LOG_VERSION(policy, u->base.run, u->base.version), "error", b->why.text,
		       NULL);
	free(b);
	if (!u->env->stopping)
		u->hooks.changed(u->hooks.ctx);
}

void gw_upkeep_use_base(struct gw_upkeep *u, const char *base, const uint8_t run[16], uint64_t version)
{
	struct build *b;

	if (u->building || (base && !strcmp(base, u->base.path) && version == u->base.version &&
			    !memcmp(run, u->base.run, sizeof u->base.run) && gw_loop_now_ns(u->env->loop) < u->base.again_ns))
		return;
	(void)snprintf(u->base.path, sizeof u->base.path, "%s", base ? base : "");
	if (!base && !gw_folders_current_is_base(u->folders))
		return;
	cut_trail(u, 0);
	if (base)
		memcpy(u->base.run, run, sizeof u->base.run);
	u->base.version = version;
	u->base.again_ns = 0;
	b = calloc(1, sizeof *b);
	if (b && submit(u, b, link_work, link_done))
		free(b);
}

/* --- anchors --- */

static int must_replace_directory(const struct gw_upkeep *u, const struct gw_manifest *anchor)
{
	return anchor && has_own_directory(u) && !gw_space_fits_second_anchor(u->space, anchor);
}

/* The directory before CURRENT may take the room that the anchor needs, also while CURRENT leads to the base. */
static int must_sweep_for(const struct gw_upkeep *u, const struct gw_manifest *anchor)
{
	return !gw_space_fits_directory(u->space) || (anchor && !gw_space_fits_second_anchor(u->space, anchor));
}

/* The present directory goes first, unless it is that of the anchor or will stay CURRENT. */
static void make_room(const struct build *b)
{
	const struct gw_attach_patch *anchor = &b->anchor->patch;
	uint8_t run[GW_RUN_BYTES];
	uint64_t version;

	if (gw_folders_current(b->upkeep->folders, run, &version) &&
	    (memcmp(run, anchor->run, sizeof run) != 0 || version < anchor->to || (b->anew && version > anchor->to)))
		gw_folders_clear(b->upkeep->folders);
}

static int finish_arrival(struct build *b)
{
	const struct gw_held *h = b->anchor;
	char *path = gw_folders_place(b->upkeep->folders, h->patch.run, h->patch.to, b->anew);
	struct gw_progress *watch = gw_meter_begin(&b->upkeep->meter, GW_ACTIVITY_WRITING_CHECKPOINT, 0);
	int err = path ? gw_arrival_finish(b->upkeep->arrival, h, path, watch) : GW_ENOENT;

	free(path);
	return err;
}

static int make_work(struct gw_job *job, unsigned worker)
{
	struct build *b = (struct build *)(void *)job;
	const struct gw_held *h = b->anchor;
	struct gw_patch *pt = NULL;
	struct gw_table *table = NULL;
	int err = gw_patch_open(&pt, h->patch.p, h->patch.n, &b->why);

	(void)worker;
	if (!err)
		err = gw_table_patched(b->upkeep->env->pool, NULL, pt, h->patch.run, h->patch.to, &table, &b->why);
	if (!err)
		err = gw_table_files_patched(table, NULL, pt, &b->why);
	/* Known before the folder shows, since an engine may start from it at once. */
	if (!err)
		err = gw_versions_keep(b->upkeep->versions, table, &b->why);
	if (!err && b->must_sweep)
		gw_folders_sweep(b->upkeep->folders);
	if (!err && b->lacks_room)
		make_room(b);
	if (!err)
		err = gw_folders_make(b->upkeep->folders, finish_arrival(b) ? pt : NULL, h->patch.run, h->patch.to,
				      b->anew, b->upkeep->env->pool, &b->why);
	gw_table_free(table);
	gw_patch_close(pt);
	if (gw_object_view_check(&h->view) && !err)
		err = GW_ESHRUNK;
	return err;
}

static void make_done(struct gw_job *job, int err)
{
	struct build *b = (struct build *)(void *)job;
	struct gw_upkeep *u = b->upkeep;

	u->building = NULL;
	gw_meter_end(&u->meter);
	gw_arrival_release(u->arrival);
	if (!err) {
		GW_LOG(checkpoint_ready, GW_LOG_VERSION(b->anchor->policy, b->anchor->patch.run, b->anchor->patch.to),
		       NULL);
		gw_history_unpacked(u->env, b->anchor->patch.run, b->anchor->patch.to);
		cut_trail(u, 0);
	} else if (err != GW_EINTR) { /* the process ends */
		GW_LOG(checkpoint_failed, GW_LOG_VERSION(b->anchor->policy, b->anchor->patch.run, b->anchor->patch.to),
		       "error", b->why.text[0] ? b->why.text : gw_err_text(err), NULL);
	}
	u->hooks.made(u->hooks.ctx, b->anchor, err, b->why.text[0] ? b->why.text : gw_err_text(err));
	gw_sink_written(u->env->sink, err);
	free(b);
}

int gw_upkeep_make(struct gw_upkeep *u, struct gw_held *anchor, int anew)
{
	const struct gw_manifest *manifest = gw_board_manifest(gw_node_board(u->env->node), &anchor->id, NULL);
	struct build *b = u->building ? NULL : calloc(1, sizeof *b);

	if (!b)
		return GW_EAGAIN;
	b->anchor = anchor;
	b->anew = anew;
	b->lacks_room = must_replace_directory(u, manifest);
	b->must_sweep = must_sweep_for(u, manifest);
	b->upkeep = u;
	u->waits = !gw_arrival_claim(u->arrival);
	if (u->waits) {
		u->building = b;
	} else if (submit(u, b, make_work, make_done)) {
		gw_arrival_release(u->arrival);
		free(b);
		return GW_EAGAIN;
	}
	return 0;
}

static void arrival_idle(void *ctx)
{
	struct gw_upkeep *u = ctx;

	if (!u->waits || !gw_arrival_claim(u->arrival))
		return;
	u->waits = 0;
	if (submit(u, u->building, make_work, make_done))
		make_done(&u->building->job, GW_EINTR);
}

/* Open patches take room even after their eviction. They stay if they can, because the plan may return to patches. */
static int is_trail_in_the_way(const struct gw_upkeep *u, const struct gw_manifest *anchor)
{
	const struct gw_space_figures disk = gw_space_figures(u->space);
	uint64_t bytes = disk.directory + anchor->object_bytes;

	for (size_t i = 0; i < u->trail_n; i++)
		bytes += u->trail[i]->patch.n;
	return bytes > disk.allowance / 100 * 99; /* The rest is for the daemon's small files. */
}

void gw_upkeep_expect(struct gw_upkeep *u, const struct gw_manifest *anchor)
{
	if (must_sweep_for(u, anchor))
		gw_upkeep_sweep(u);
	if (!must_replace_directory(u, anchor))
		gw_arrival_follow(u->arrival, anchor);
	else if (is_trail_in_the_way(u, anchor))
		cut_trail(u, 0);
}

/* --- older folders --- */

static int sweep_work(struct gw_job *job, unsigned worker)
{
	(void)worker;
	gw_folders_sweep(((struct build *)(void *)job)->upkeep->folders);
	return 0;
}

static void sweep_done(struct gw_job *job, int err)
{
	struct build *b = (struct build *)(void *)job;

	(void)err; /* what is left goes another time */
	b->upkeep->building = NULL;
	free(b);
}

void gw_upkeep_sweep(struct gw_upkeep *u)
{
	struct build *b = u->building || !gw_folders_has_old(u->folders) ? NULL : calloc(1, sizeof *b);

	if (b && submit(u, b, sweep_work, sweep_done))
		free(b);
}

/* --- the folder brought forward --- */

/* Whether h follows the trail, or begins one. */
static int follows(const struct gw_upkeep *u, const struct gw_held *h)
{
	const struct gw_held *last = u->trail_n ? u->trail[u->trail_n - 1] : NULL;
	uint8_t run[16];
	uint64_t version;

	if (last)
		return h->patch.from == last->patch.to && !memcmp(h->patch.from_run, last->patch.run, sizeof h->patch.run);
	return gw_folders_current(u->folders, run, &version) && h->patch.from == version &&
	       !memcmp(h->patch.from_run, run, sizeof run);
}

/* A step more. 0 where it is none. */
static int add(struct gw_upkeep *u, const struct gw_digest *id)
{
	struct gw_held *h = gw_held_new(u->env, u->objects, id);

	if (!h)
		return 0;
	if (h->patch.anchor || u->trail_n == GW_UPKEEP_STEPS_MAX || !follows(u, h)) {
		cut_trail(u, 0);
		if (h->patch.anchor || !follows(u, h)) {
			gw_held_free(h);
			return 0;
		}
	}
	u->trail[u->trail_n++] = h;
	return 1;
}

/* An engine that loads the folder comes back with that version. What was served on the way there may be forgotten, what
 * the folder was made of is not. */
static int keep_table(struct build *b, struct gw_patch *const *steps)
{
	const struct gw_attach_patch *first = &b->trail[0]->patch;
	struct gw_table *table = gw_versions_find(b->upkeep->versions, first->from_run, first->from), *next;
	int err = table ? 0
			: gw_diag_set(&b->why, GW_ENOTREADY, "version %llu is no longer known",
				      (unsigned long long)first->from);

	for (size_t k = 0; !err && k < b->trail_n; k++) {
		err = gw_table_patched(b->upkeep->env->pool, table, steps[k], b->trail[k]->patch.run,
				       b->trail[k]->patch.to, &next, &b->why);
		if (err)
			break;
		err = gw_table_files_patched(next, table, steps[k], &b->why);
		gw_table_free(table);
		table = next;
	}
	if (!err)
		err = gw_versions_keep(b->upkeep->versions, table, &b->why);
	gw_table_free(table);
	return err;
}

static int write_forward(struct build *b, struct gw_patch *const *patches, const struct gw_attach_patch *last)
{
	struct gw_folders *folders = b->upkeep->folders;
	const int from_base = gw_folders_current_is_base(folders);
	int err;

	if (b->lacks_room && from_base) { /* An earlier directory may take the room, or has only just gone. */
		gw_folders_sweep(folders);
		b->lacks_room = !gw_space_measure_room_for_directory(b->upkeep->env, b->model_bytes);
	}
	if (b->lacks_room && from_base)
		return gw_diag_set(&b->why, GW_ENOSPACE,
				   "the disk has no room for a checkpoint of its own, which an engine needs if it cannot "
				   "be patched in place");
	gw_folders_fit_patches(folders, patches, b->trail_n);
	err = (b->lacks_room ? gw_folders_forward_in_place : gw_folders_forward)(
		folders, (const struct gw_patch *const *)patches, b->trail_n, last->run, last->to, b->upkeep->env->pool,
		&b->why);
	/* Its tensors are sharded in another way. Engines can still start from it, but a directory needs an anchor. */
	if (err == GW_EBASE && from_base)
		gw_folders_clear(folders);
	return err;
}

static int forward_work(struct gw_job *job, unsigned worker)
{
	struct build *b = (struct build *)(void *)job;
	const struct gw_attach_patch *last = &b->trail[b->trail_n - 1]->patch;
	struct gw_patch **patches = calloc(b->trail_n, sizeof(struct gw_patch *));
	int err = patches ? 0 : GW_ENOMEM;

	(void)worker;
	for (size_t k = 0; !err && k < b->trail_n; k++)
		err = gw_patch_open(&patches[k], b->trail[k]->patch.p, b->trail[k]->patch.n, &b->why);
	if (!err)
		err = keep_table(b, patches);
	if (!err)
		err = write_forward(b, patches, last);
	for (size_t k = 0; k < b->trail_n; k++) {
		if (patches)
			gw_patch_close(patches[k]);
		if (gw_object_view_check(&b->trail[k]->view) && !err)
			err = GW_ESHRUNK;
	}
	free(patches);
	return err;
}

static void forward_done(struct gw_job *job, int err)
{
	struct build *b = (struct build *)(void *)job;
	struct gw_upkeep *u = b->upkeep;
	const struct gw_held *last = b->trail[b->trail_n - 1];
	const char *text = b->why.text[0] ? b->why.text : gw_err_text(err);
	struct gw_digest step = last->id;

	u->building = NULL;
	gw_meter_end(&u->meter);
	if (err)
		u->not_before_ns = gw_loop_now_ns(u->env->loop) + RETRY_NS;
	if (!err)
		GW_LOG(checkpoint_advanced, GW_LOG_VERSION(last->policy, last->patch.run, last->patch.to), NULL);
	else if (err != GW_EINTR) /* the process ends */
		GW_LOG(checkpoint_stuck, GW_LOG_VERSION(last->policy, last->patch.run, last->patch.to), "error", text,
		       NULL);
	for (size_t k = 0; k < b->trail_n; k++)
		gw_held_free(b->trail[k]);
	if (b->load)
		u->hooks.ready(u->hooks.ctx, &step, err, text);
	else if (err && err != GW_EINTR)
		u->hooks.changed(u->hooks.ctx);
	/* No room is asked for: it would be made of the steps that lead on from the folder. */
	free(b->trail);
	free(b);
}

/* The folder may have been brought over some steps for an engine before others had served them. */
static void align(struct gw_upkeep *u)
{
	uint64_t version = 0;
	uint8_t run[16];
	size_t n = 0;

	if (!gw_folders_current(u->folders, run, &version))
		return;
	while (n < u->trail_n && (u->trail[n]->patch.from != version || memcmp(u->trail[n]->patch.from_run, run, sizeof run)))
		gw_held_free(u->trail[n++]);
	u->trail_n -= n;
	memmove(u->trail, u->trail + n, u->trail_n * sizeof(struct gw_held *));
}

/* How many of the trail's first patches the disk has room to hold, and to apply in place. */
static size_t count_fitting(const struct gw_upkeep *u)
{
	uint64_t bytes = 0;
	size_t n = 0;

	while (n < u->trail_n && gw_space_fits_held_patches(u->space, bytes + u->trail[n]->patch.n))
		bytes += u->trail[n++]->patch.n;
	return n;
}

/* The trail becomes the job's. 0 where it cannot be done now. */
static int forward(struct gw_upkeep *u, int load)
{
	const int lacks_room = !gw_space_fits_directory(u->space), from_base = gw_folders_current_is_base(u->folders);
	struct build *b;

	if (u->building)
		return 0;
	align(u);
	if (lacks_room && !from_base) /* The next step or the reload then takes the rest from the store again. */
		cut_trail(u, gw_max_u64(count_fitting(u), 1));
	b = u->trail_n ? calloc(1, sizeof *b) : NULL;

	if (!b)
		return 0;
	b->trail = malloc(u->trail_n * sizeof(struct gw_held *));
	if (b->trail)
		memcpy(b->trail, u->trail, u->trail_n * sizeof(struct gw_held *));
	b->trail_n = u->trail_n;
	b->load = load;
	b->lacks_room = lacks_room;
	b->model_bytes = gw_space_figures(u->space).model;
	if (!b->trail || submit(u, b, forward_work, forward_done)) {
		free(b->trail);
		free(b);
		return 0;
	}
	u->trail_n = 0;
	return 1;
}

/* No engine should start from a run that has ended. */
static int is_due(const struct gw_upkeep *u)
{
	return u->trail_n >= u->env->cfg->serve_disk_every || count_fitting(u) < u->trail_n ||
	       (u->trail_n && memcmp(u->trail[0]->patch.from_run, u->trail[u->trail_n - 1]->patch.run, GW_RUN_BYTES) != 0);
}

int gw_upkeep_served(struct gw_upkeep *u, const struct gw_digest *step)
{
	const uint64_t every = u->env->cfg->serve_disk_every;

	if (!every || gw_folders_current_is_base(u->folders))
		return 1;
	if (!add(u, step))
		return 0;
	if (is_due(u))
		(void)forward(u, 0);
	return 1;
}

void gw_upkeep_follow(struct gw_upkeep *u, const struct gw_digest *steps, size_t n)
{
	size_t i = 0;

	cut_trail(u, 0);
	if (gw_folders_current_is_base(u->folders) && n < GW_UPKEEP_STEPS_MAX)
		return;
	while (i < n && add(u, &steps[i]))
		i++;
	if (is_due(u) && gw_loop_now_ns(u->env->loop) >= u->not_before_ns)
		(void)forward(u, 0);
}

/* The store may have evicted served patches that are still open here. Nothing would fetch them again. */
static int is_trail_farther(const struct gw_upkeep *u, const struct gw_digest *steps, size_t n)
{
	const struct gw_attach_patch *held = u->trail_n ? &u->trail[u->trail_n - 1]->patch : NULL;
	const struct gw_manifest *stored = n ? gw_board_manifest(gw_node_board(u->env->node), &steps[n - 1], NULL) : NULL;

	return held && (!n || (stored && !memcmp(stored->run, held->run, GW_RUN_BYTES) && stored->to < held->to));
}

int gw_upkeep_load(struct gw_upkeep *u, const struct gw_digest *steps, size_t n)
{
	if (u->building)
		return 0;
	align(u);
	if (is_trail_farther(u, steps, n))
		return forward(u, 1);
	cut_trail(u, 0);
	for (size_t i = 0; i < n; i++)
		if (!add(u, &steps[i]))
			return 0;
	return forward(u, 1);
}

static int finish_work(struct gw_job *job, unsigned worker)
{
	struct build *b = (struct build *)(void *)job;

	(void)worker;
	return gw_folders_finish(b->upkeep->folders, b->upkeep->env->pool, &b->why);
}

static void finish_done(struct gw_job *job, int err)
{
	struct build *b = (struct build *)(void *)job;
	struct gw_upkeep *u = b->upkeep;

	u->building = NULL;
	gw_meter_end(&u->meter);
	if (err && err != GW_EINTR)
		GW_LOG(checkpoint_damaged, "folder", "next", "error", b->why.text[0] ? b->why.text : gw_err_text(err), NULL);
	if (err != GW_EINTR)
		u->hooks.changed(u->hooks.ctx);
	free(b);
}

/* An earlier process has stopped while it changed the directory in place. */
static int finish_later(struct gw_upkeep *u)
{
	struct build *b = calloc(1, sizeof *b);
	int err = b ? 0 : GW_ENOMEM;

	if (!err) {
		b->lacks_room = 1;
		err = submit(u, b, finish_work, finish_done);
	}
	if (err)
		free(b);
	return err;
}

/* --- bits of tensors --- */

struct gw_upkeep_bits {
	const struct gw_env *env;
	char *folder;
	uint8_t run[16];
	uint64_t version; /* of the folder */
	size_t n;
	struct gw_held *steps[]; /* from there on */
};

struct gw_upkeep_bits *gw_upkeep_bits_take(struct gw_upkeep *u)
{
	struct gw_upkeep_bits *b;

	align(u);
	b = calloc(1, sizeof *b + u->trail_n * sizeof(struct gw_held *));
	if (!b)
		return NULL;
	b->env = u->env;
	if (gw_folders_current(u->folders, b->run, &b->version))
		b->folder = gw_folders_path(u->folders, b->run, b->version);
	if (!b->folder) {
		free(b);
		return NULL;
	}
	while (b->n < u->trail_n && (b->steps[b->n] = gw_held_new(u->env, u->objects, &u->trail[b->n]->id)))
		b->n++;
	return b;
}

void gw_upkeep_bits_give(struct gw_upkeep_bits *b)
{
	while (b->n)
		gw_held_free(b->steps[--b->n]);
	free(b->folder);
	free(b);
}

/* How many steps lead to a version; -1: none do. */
static int steps_to(const struct gw_upkeep_bits *b, const uint8_t run[16], uint64_t version)
{
	if (version == b->version && !memcmp(run, b->run, sizeof b->run))
		return 0;
	for (size_t i = 0; i < b->n; i++)
		if (b->steps[i]->patch.to == version && !memcmp(run, b->steps[i]->patch.run, sizeof b->run))
			return (int)i + 1;
	return -1;
}

void gw_upkeep_bits(const struct gw_upkeep_bits *b, const uint8_t run[16], uint64_t version, const char *tensor,
		    void (*each)(void *arg, const void *p, uint64_t n), void *arg)
{
	struct gw_fold_patch patches[GW_UPKEEP_STEPS_MAX];
	int n = steps_to(b, run, version), opened = 0, err;
	struct gw_checkpoint *base = NULL;
	struct gw_diag why = {""};
	uint8_t *own = NULL;
	const uint8_t *p;
	uint64_t bytes;

	if (n < 0 || gw_checkpoint_open_model(&base, b->env->fs, b->folder, NULL))
		return;
	for (err = 0; !err && opened < n; opened += !err) {
		struct gw_patch *pt;

		err = gw_patch_open(&pt, b->steps[opened]->patch.p, b->steps[opened]->patch.n, &why);
		patches[opened] = (struct gw_fold_patch){err ? NULL : pt, b->steps[opened]->policy};
	}
	if (!err)
		err = gw_fold_tensor(base, patches, (uint32_t)n, b->env->pool, tensor, &own, &p, &bytes, &why);
	if (!err)
		each(arg, p, bytes);
	free(own);
	while (opened)
		gw_patch_close((struct gw_patch *)(uintptr_t)patches[--opened].pt);
	gw_checkpoint_close(base);
}

/* --- life --- */

const struct gw_folders *gw_upkeep_folders(const struct gw_upkeep *u)
{
	return u->folders;
}

const struct gw_meter *gw_upkeep_meter(const struct gw_upkeep *u)
{
	return &u->meter;
}

int gw_upkeep_busy(const struct gw_upkeep *u)
{
	return u->building != NULL;
}

int gw_upkeep_is_changing_in_place(const struct gw_upkeep *u)
{
	return u->building && u->building->lacks_room;
}

int gw_upkeep_new(struct gw_upkeep **out, const struct gw_env *env, struct gw_objects *objects,
		  struct gw_versions *versions, const struct gw_space *space, const struct gw_upkeep_hooks *hooks,
		  struct gw_diag *why)
{
	struct gw_upkeep *u = calloc(1, sizeof *u);
	int err;

	if (!u)
		return GW_ENOMEM;
	u->env = env;
	u->objects = objects;
	u->versions = versions;
	u->space = space;
	u->hooks = *hooks;
	err = gw_folders_open(&u->folders, env->fs, env->cfg->host_state, env->cfg->serve_policy, versions, why);
	if (!err)
		err = gw_arrival_new(&u->arrival, env, objects, arrival_idle, u);
	if (!err)
		gw_folders_measure(u->folders, &u->meter);
	if (err) {
		gw_upkeep_free(u);
		return err;
	}
	*out = u;
	return 0;
}

int gw_upkeep_begin(struct gw_upkeep *u)
{
	return u && gw_folders_is_unfinished(u->folders) ? finish_later(u) : 0;
}

void gw_upkeep_stop(struct gw_upkeep *u)
{
	if (!u)
		return;
	gw_arrival_stop(u->arrival);
	cut_trail(u, 0);
}

void gw_upkeep_free(struct gw_upkeep *u)
{
	if (!u)
		return;
	gw_arrival_free(u->arrival);
	gw_folders_free(u->folders);
	free(u);
}
