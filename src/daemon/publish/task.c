#include "daemon/publish/task.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "daemon/publish/publish_driver.h"
#include "daemon/state/kept.h"
#include "io/os/clock.h"

static struct gw_publish_task *task_of(struct gw_job *job)
{
	return (struct gw_publish_task *)(void *)job;
}

static void run_job(struct gw_publish_task *task, struct gw_workers *workers, int (*work)(struct gw_job *, unsigned),
		    void (*done)(struct gw_job *, int))
{
	int err;

	task->job = (struct gw_job){.work = work, .done = done};
	err = gw_workers_submit(workers, &task->job);
	if (err)
		done(&task->job, err);
}

static void answer(struct gw_publish_task *task)
{
	task->owner.done(task->owner.ctx, &task->work.result);
	gw_mirror_bucket_free(task->mirror.bucket);
	free(task->head);
	free(task);
}

/* --- the mirror --- */

static int write_mirror(struct gw_job *job, unsigned worker)
{
	struct gw_publish_task *task = task_of(job);

	(void)worker;
	return gw_mirror_folder_write(&task->mirror, task->head, task->head_bytes, &task->work.result.why);
}

static void on_mirrored(struct gw_job *job, int err)
{
	struct gw_publish_task *task = task_of(job);
	struct gw_publish_result *result = &task->work.result;

	if (err) {
		(void)gw_diag_wrap(&result->why, err,
				   "version %llu is published, but the mirror in %s is not up to date",
				   (unsigned long long)result->version, task->request.mirror);
		result->err = GW_EPARTLY;
	}
	answer(task);
}

static int copy_head(struct gw_publish_task *task)
{
	const struct gw_publisher *p = task->publisher;

	if (!p->head) /* The log says why none could be signed. */
		return GW_ESTATE;
	task->head = malloc(p->head_n);
	if (!task->head)
		return GW_ENOMEM;
	memcpy(task->head, p->head, p->head_n);
	task->head_bytes = p->head_n;
	return 0;
}

static void start_mirror(struct gw_publish_task *task)
{
	struct gw_workers *workers = NULL;
	int err = copy_head(task);

	if (!err)
		err = gw_publisher_open_mirror(task->publisher, task->request.mirror, &task->mirror, &workers,
					       &task->work.result.why);
	if (err) {
		on_mirrored(&task->job, err);
		return;
	}
	task->owner.recorded(task->owner.ctx);
	run_job(task, workers, write_mirror, on_mirrored);
}

/* --- the stages --- */

static int conclude(struct gw_job *job, unsigned worker)
{
	struct gw_publish_task *task = task_of(job);

	(void)worker;
	task->stages->conclude(task);
	return 0;
}

static void on_concluded(struct gw_job *job, int err)
{
	struct gw_publish_task *task = task_of(job);

	task->stages->release(task, !err);
	free(task->work.object.manifest);
	if (!task->work.result.err && task->request.mirror[0])
		start_mirror(task);
	else
		answer(task);
}

static void report(struct gw_publish_task *task, int err)
{
	struct gw_publish_outcome outcome = {.result = &task->work.result};

	gw_object_close(task->work.object.unsynced);
	task->work.object.unsynced = NULL;
	task->work.result.err = err;
	task->stages->describe(task, &outcome);
	gw_kept_explain(task->publisher->cfg.kept, err, &task->work.result.why);
	gw_publisher_report(task->publisher, &outcome);
	if (task->stages->conclude)
		run_job(task, task->publisher->cfg.workers, conclude, on_concluded);
	else
		on_concluded(&task->job, 0);
}

static int sync_object(struct gw_job *job, unsigned worker)
{
	struct gw_publish_job *j = &task_of(job)->work;
	const uint64_t began_ns = gw_clock_mono_ns();

	(void)worker;
	j->result.err = gw_object_secure(j->object.unsynced, &j->result.why);
	j->result.took_ns += gw_clock_mono_ns() - began_ns;
	return 0;
}

static void on_synced(struct gw_job *job, int err)
{
	struct gw_publish_task *task = task_of(job);

	if (err) /* The workers are busy or stopping, which is no reason to lose a version that was announced. */
		(void)sync_object(job, 0);
	report(task, task->stages->confirm(task, task->work.result.err));
}

static int encode(struct gw_job *job, unsigned worker)
{
	struct gw_publish_task *task = task_of(job);

	(void)worker;
	return task->stages->encode(task);
}

static void on_encoded(struct gw_job *job, int err)
{
	struct gw_publish_task *task = task_of(job);

	if (!err)
		err = task->stages->record(task);
	if (!err && task->work.object.unsynced)
		run_job(task, task->publisher->cfg.workers, sync_object, on_synced);
	else
		report(task, err);
}

void gw_publish_task_start(const struct gw_publish_stages *stages, struct gw_publisher *p,
			   const struct gw_publish_request *request, const struct gw_publish_task_owner *owner)
{
	struct gw_publish_task *task = calloc(1, stages->task_bytes);
	int err;

	assert(stages->task_bytes >= sizeof *task);
	if (!task) {
		owner->done(owner->ctx, &(struct gw_publish_result){.err = GW_ENOMEM});
		return;
	}
	task->stages = stages;
	task->publisher = p;
	task->request = *request;
	task->owner = *owner;
	gw_publisher_describe(p, &task->facts);
	gw_publisher_equip(p, &task->work);
	err = stages->plan(task);
	if (err)
		on_encoded(&task->job, err);
	else
		run_job(task, p->cfg.workers, encode, on_encoded);
}
