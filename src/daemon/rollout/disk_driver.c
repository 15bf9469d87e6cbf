#include "daemon/rollout/disk_driver.h"

#include <assert.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/log.h"
#include "base/num.h"
#include "daemon/common/disk_usage.h"
#include "daemon/state/history.h"
#include "io/os/process/bar.h"

#define MEASURE_NS 2000000000ull
#define MEASURE_WHILE_WAITING_NS 250000000ull
#define RELOAD_REQUEST_NS 3000000000ull

/* Work for a worker that ends with a measurement. */
struct disk_task {
	struct gw_job job;
	struct gw_disk_driver *driver;
	struct gw_disk_usage usage;
	int is_locked; /* An engine that is starting holds the lock on the directories. */
};

struct gw_disk_driver {
	struct gw_disk_driver_config cfg;
	struct gw_board_disk facts, told;
	struct gw_timer timer;
	struct disk_task measuring, writing;
	struct gw_directory_work work;
	struct gw_run_version linked; /* the version under which work.base was last linked */
	uint64_t total_bytes, reload_until_ns;
	int has_begun, is_locked;
	int overlaps_job; /* A job has changed the directories during the measurement. */
	enum gw_disk_wait logged;
	char shortage[256];
};

static const struct gw_run_version no_version = {.number = GW_VERSION_NONE};

static const struct gw_board_disk_plan *plan_of(const struct gw_disk_driver *d)
{
	return gw_board_disk_plan(gw_node_board(d->cfg.env->node));
}

static uint64_t now_ns(const struct gw_disk_driver *d)
{
	return gw_loop_now_ns(d->cfg.env->loop);
}

/* --- The facts --- */

/* Passes on the facts if they have changed, and returns whether they have. */
static int report_facts(struct gw_disk_driver *d)
{
	const struct gw_config *cfg = d->cfg.env->cfg;
	struct gw_board_disk *facts = &d->facts;
	struct gw_disk_state *state = &facts->state;

	state->only_serves = cfg->serve_policy[0] && !cfg->publish_policy[0];
	state->allowance_bytes =
		gw_min_u64(d->total_bytes, state->only_serves && cfg->limits_space ? cfg->limits_space : UINT64_MAX);
	state->allowance_bytes -= gw_min_u64(state->allowance_bytes, gw_local_copy_bytes(d->cfg.local));
	state->update_every = cfg->serve_disk_every;
	if (!d->cfg.folders || !gw_folders_current(d->cfg.folders, facts->directory.run, &facts->directory.number))
		facts->directory = no_version;
	if (!gw_local_version(d->cfg.local, facts->base.run, &facts->base.number))
		facts->base = no_version;
	if (now_ns(d) >= d->reload_until_ns)
		facts->reload = no_version;
	state->current_is_base = d->cfg.folders && gw_folders_current_is_base(d->cfg.folders);
	state->is_checking_base = gw_local_is_open(d->cfg.local) != 0;
	state->has_linked_base = gw_run_version_is(d->linked, facts->base.run, facts->base.number) &&
				 !strcmp(d->work.base, gw_local_path(d->cfg.local));
	state->is_engine_loading = d->is_locked || d->cfg.is_engine_reloading(d->cfg.ctx);
	state->has_engine = d->cfg.has_engine(d->cfg.ctx) != 0;
	gw_streams_describe(d->cfg.streams, facts);
	/* Both began as zeros, and a difference in their padding would only cost a plan. */
	if (!memcmp((const char *)facts, (const char *)&d->told, sizeof *facts))
		return 0;
	memcpy(&d->told, facts, sizeof *facts);
	gw_env_post(d->cfg.env, &(struct gw_event){.kind = GW_EV_DISK, .disk = &d->told});
	return 1;
}

static void note_usage(struct gw_disk_driver *d, const struct disk_task *task, int includes_directories)
{
	d->total_bytes = task->usage.total_bytes;
	d->facts.state.other_bytes = task->usage.other_bytes;
	if (!includes_directories || !d->cfg.folders)
		return;
	d->is_locked = task->is_locked;
	d->facts.state.current_bytes = task->usage.current_bytes;
	d->facts.state.old_bytes = task->usage.old_bytes;
	/* A failed job may have left a directory behind. What a removal has left is not tried again. */
	d->facts.state.has_old =
		gw_folders_has_old(d->cfg.folders) || (task->usage.old_bytes && d->work.job != GW_DIRECTORY_REMOVE_OLD);
	d->facts.state.is_unfinished = gw_folders_is_unfinished(d->cfg.folders) != 0;
}

static int measure(struct gw_job *job, unsigned worker)
{
	struct disk_task *task = (struct disk_task *)(void *)job;
	const struct gw_disk_driver_config *cfg = &task->driver->cfg;

	(void)worker;
	task->usage = gw_measure_disk(cfg->env);
	task->is_locked = cfg->folders && gw_folders_lock(cfg->folders, NULL);
	return 0;
}

static void end_measuring(struct gw_job *job, int err)
{
	struct gw_disk_driver *d = ((struct disk_task *)(void *)job)->driver;
	const int is_waiting = plan_of(d)->plan.wait && plan_of(d)->plan.wait != GW_DISK_LACKS_PATCHES;

	if (d->cfg.env->stopping)
		return;
	if (!err)
		note_usage(d, &d->measuring, !d->overlaps_job);
	(void)gw_timer_set(d->cfg.env->loop, &d->timer,
			   now_ns(d) + (is_waiting ? MEASURE_WHILE_WAITING_NS : MEASURE_NS));
	/* Pins and backoffs end without a change of the facts. */
	if (!report_facts(d) && (is_waiting || d->facts.state.failed_ns))
		gw_env_post(d->cfg.env, &(struct gw_event){.kind = GW_EV_DISK, .disk = &d->told});
}

static void begin_measuring(void *ctx)
{
	struct gw_disk_driver *d = ctx;

	d->overlaps_job = d->facts.state.running_job != GW_DIRECTORY_NO_JOB;
	if (gw_workers_submit(d->cfg.env->workers, &d->measuring.job))
		end_measuring(&d->measuring.job, GW_EAGAIN);
}

void gw_disk_driver_request_anchor(struct gw_disk_driver *d, const struct gw_digest *anchor, int may_go_back)
{
	d->facts.anchor = *anchor;
	d->facts.state.may_go_back = may_go_back != 0;
	(void)report_facts(d);
}

int gw_disk_driver_request_reload(struct gw_disk_driver *d, struct gw_run_version version)
{
	d->facts.reload = version;
	d->reload_until_ns = now_ns(d) + RELOAD_REQUEST_NS;
	(void)report_facts(d);
	return plan_of(d)->backlog_count || plan_of(d)->plan.wait < GW_DISK_LACKS_PATCHES;
}

void gw_disk_driver_note_verified_engine(struct gw_disk_driver *d)
{
	d->facts.state.is_old_unused = 1;
}

/* --- The jobs --- */

/* An engine may have begun to load since the last measurement. A job that would disturb it is then planned again. */
static int run_job(struct gw_job *job, unsigned worker)
{
	struct gw_directory_work *w = &((struct disk_task *)(void *)job)->driver->work;
	const int is_exclusive = w->job >= GW_DIRECTORY_REMOVE_OLD;
	int lock = -1, err;
	const int is_locked = is_exclusive && gw_folders_lock(w->folders, &lock);

	gw_folders_keep_old(w->folders, !is_exclusive);
	err = is_locked ? GW_EINTR : gw_directory_job_run(w);
	if (lock >= 0)
		(void)close(lock);
	(void)measure(job, worker);
	return err;
}

static void log_job(const struct gw_directory_work *w, int err, const char *text)
{
	const int is_update = w->job == GW_DIRECTORY_COPY || w->job == GW_DIRECTORY_UPDATE_IN_PLACE;
	const char *policy = w->env->cfg->serve_policy;

	if (err && w->job == GW_DIRECTORY_FINISH)
		GW_LOG(checkpoint_damaged, "folder", "next", "error", text, NULL);
	else if (err &&
		 (w->count || w->why.text[0])) /* A base that is a single file cannot be linked, which is no fault. */
		gw_log(is_update ? GW_LOGGED(checkpoint_stuck) : GW_LOGGED(checkpoint_failed),
		       GW_LOG_VERSION(policy, w->result.run, w->result.number), "error", text, NULL);
	else if (!err && (w->count || w->job == GW_DIRECTORY_LINK))
		gw_log(is_update ? GW_LOGGED(checkpoint_advanced) : GW_LOGGED(checkpoint_ready),
		       GW_LOG_VERSION(policy, w->result.run, w->result.number), NULL);
	if (!err && w->count && !is_update)
		gw_history_unpacked(w->env, w->result.run, w->result.number);
}

/* GW_EINTR means that the job was put off, or that the daemon is stopping. */
static void end_job(struct gw_job *job, int err)
{
	struct gw_disk_driver *d = ((struct disk_task *)(void *)job)->driver;
	struct gw_directory_work *w = &d->work;
	const struct gw_held *last = w->count ? w->objects[w->count - 1] : NULL;
	const char *text = w->why.text[0] ? w->why.text : gw_err_text(err);
	/* The island turns to an anchor when it hears of a failed update, so that gets a second attempt first. */
	const int is_awaited = now_ns(d) < d->reload_until_ns && (!err || d->facts.state.failed_ns);

	gw_meter_end(&w->meter);
	if (err != GW_EINTR) {
		log_job(w, err, text);
		if (w->job == GW_DIRECTORY_LINK && err != GW_ENOSPACE)
			d->linked = w->result;
		if (last && gw_digest_equal(&last->id, &d->facts.anchor))
			d->facts.anchor = (struct gw_digest){{0}};
		if (w->job != GW_DIRECTORY_REMOVE_OLD)
			d->facts.state.failed_ns = err ? now_ns(d) : 0;
		d->facts.state.is_old_unused = 0;
		d->cfg.job_ended(d->cfg.ctx, last && (last->patch.anchor || is_awaited) ? last : NULL, err, text);
	} else {
		w->job = GW_DIRECTORY_NO_JOB;
	}
	while (w->count)
		gw_held_free(w->objects[--w->count]);
	note_usage(d, &d->writing, 1);
	d->facts.state.running_job = GW_DIRECTORY_NO_JOB;
	d->facts.state.job_bytes = 0;
	(void)report_facts(d);
	gw_sink_written(d->cfg.env->sink, err);
}

/* If the job cannot begin, the next step of the node tries again. */
static void begin_job(struct gw_disk_driver *d, const struct gw_board_disk_plan *p)
{
	const int unpacks = p->plan.job == GW_DIRECTORY_UNPACK || p->plan.job == GW_DIRECTORY_REPLACE;
	const struct gw_digest *ids = unpacks ? &p->anchor : p->backlog;
	const size_t count = unpacks ? 1 : p->plan.patch_count;
	struct gw_directory_work *w = &d->work;

	assert(!d->facts.state.running_job && !w->count && p->plan.patch_count <= p->backlog_count);
	if (unpacks && gw_arrival_is_running(w->arrival))
		return;
	w->job = p->plan.job;
	w->why.text[0] = 0;
	w->may_go_back = unpacks && p->plan.may_go_back;
	w->result = d->facts.base;
	if (w->job == GW_DIRECTORY_LINK)
		(void)snprintf(w->base, sizeof w->base, "%s", gw_local_path(d->cfg.local));
	for (struct gw_held *h; w->count < count && (h = gw_held_new(w->env, d->cfg.objects, &ids[w->count]));) {
		w->objects[w->count++] = h;
		w->result = gw_run_version_of(h->patch.run, h->patch.to);
	}
	if (w->count < count || gw_workers_submit(w->env->workers, &d->writing.job)) {
		while (w->count)
			gw_held_free(w->objects[--w->count]);
		return;
	}
	d->overlaps_job = 1;
	d->facts.state.running_job = w->job;
	d->facts.state.job_bytes = p->plan.job_bytes;
	(void)report_facts(d);
}

/* The text is rounded up, so that a disk of that size is enough. It shows tenths of a unit below a hundred units. */
static const char *needed_text(char text[GW_BAR_TEXT], uint64_t bytes)
{
	uint64_t unit = 1000;

	while (bytes / 1000 >= unit)
		unit *= 1000;
	unit /= bytes / 100 < unit ? 10 : 1;
	return gw_bytes_text(text, gw_div_up(bytes, unit) * unit);
}

static void explain_wait(struct gw_disk_driver *d, const struct gw_board_disk_plan *p)
{
	const struct gw_config *cfg = d->cfg.env->cfg;
	const struct gw_run_version *at = &d->facts.directory;
	char needs[GW_BAR_TEXT], model[GW_BAR_TEXT], has[GW_BAR_TEXT];
	int n = 0;

	d->shortage[0] = 0;
	if (p->plan.wait >= GW_DISK_LACKS_ROOM_TO_RELOAD)
		n = snprintf(d->shortage, sizeof d->shortage, "this host needs %s %s a model of %s, but has only %s%s",
			     needed_text(needs, p->plan.needed_bytes),
			     p->plan.wait == GW_DISK_LACKS_ROOM_TO_RELOAD ? "for an engine to reload" : "for",
			     gw_bytes_text(model, p->model_bytes), gw_bytes_text(has, p->allowance_bytes),
			     p->allowance_bytes == cfg->limits_space ? " (limits.space)" : "");
	if (p->plan.wait == GW_DISK_LACKS_ROOM_TO_FETCH && !p->uses_base)
		(void)snprintf(d->shortage + n, sizeof d->shortage - (size_t)n,
			       "; with the base model on another disk (`godwit up --base`), it would need %s",
			       needed_text(needs, gw_planner_least_bytes(p->model_bytes, 1)));
	if (p->plan.wait == d->logged)
		return;
	d->logged = p->plan.wait;
	if (d->logged == GW_DISK_LACKS_ROOM_TO_FETCH)
		GW_LOG(disk_too_small, "policy", cfg->serve_policy, "error", d->shortage, NULL);
	else if (d->logged >= GW_DISK_LACKS_PATCHES && at->number != GW_VERSION_NONE)
		GW_LOG(checkpoint_stuck, GW_LOG_VERSION(cfg->serve_policy, at->run, at->number), "error",
		       n ? d->shortage : "no patches that are available and fit the disk lead on from this version",
		       NULL);
}

void gw_disk_driver_follow_plan(struct gw_disk_driver *d)
{
	const struct gw_board_disk_plan *p = plan_of(d);

	/* New facts step the node, which calls this function again with the new plan. */
	if (!d->has_begun || d->cfg.env->stopping || report_facts(d) || !d->cfg.folders)
		return;
	if (!p->uses_base && !d->facts.state.is_checking_base)
		d->linked = no_version;
	explain_wait(d, p);
	if (p->plan.job)
		begin_job(d, p);
	else if (!d->work.count || !d->work.objects[0]->patch.anchor)
		gw_arrival_follow(d->work.arrival, &p->anchor);
}

static void arrival_paused(void *d)
{
	gw_disk_driver_follow_plan(d);
}

enum gw_directory_job gw_disk_driver_running_job(const struct gw_disk_driver *d)
{
	return d->facts.state.running_job;
}

const struct gw_meter *gw_disk_driver_meter(const struct gw_disk_driver *d)
{
	return &d->work.meter;
}

const char *gw_disk_driver_shortage(const struct gw_disk_driver *d)
{
	return d->shortage;
}

int gw_disk_driver_new(struct gw_disk_driver **out, const struct gw_disk_driver_config *cfg)
{
	struct gw_disk_driver *d = calloc(1, sizeof *d);

	if (!d || (cfg->folders && gw_arrival_new(&d->work.arrival, cfg->env, cfg->objects, arrival_paused, d))) {
		free(d);
		return GW_ENOMEM;
	}
	d->cfg = *cfg;
	d->timer = (struct gw_timer){.fire = begin_measuring, .ctx = d};
	d->measuring = (struct disk_task){.job = {.work = measure, .done = end_measuring}, .driver = d};
	d->writing = (struct disk_task){.job = {.work = run_job, .done = end_job}, .driver = d};
	d->work.env = cfg->env;
	d->work.versions = cfg->versions;
	d->work.folders = cfg->folders;
	if (cfg->folders)
		gw_folders_measure(cfg->folders, &d->work.meter);
	(void)measure(&d->measuring.job, 0);
	note_usage(d, &d->measuring, 1);
	*out = d;
	return 0;
}

int gw_disk_driver_begin(struct gw_disk_driver *d)
{
	d->has_begun = 1;
	return gw_timer_set(d->cfg.env->loop, &d->timer, now_ns(d) + MEASURE_NS);
}

void gw_disk_driver_free(struct gw_disk_driver *d)
{
	if (!d)
		return;
	gw_timer_stop(d->cfg.env->loop, &d->timer);
	gw_arrival_free(d->work.arrival);
	free(d);
}
