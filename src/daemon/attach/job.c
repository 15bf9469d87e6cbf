/* The lifetime of a job, and the three kinds of work that need no preparation. */
#include "daemon/attach/job.h"

#include "io/os/clock.h"

static int run_work(struct gw_job *base, unsigned worker)
{
	struct gw_attach_job *job = (struct gw_attach_job *)base;

	(void)worker;
	return job->work(job);
}

struct gw_attach_job *gw_job_new(const struct gw_instance *in, int (*work)(struct gw_attach_job *job))
{
	struct gw_table *table = in->lists ? in->lists->table : in->table;
	struct gw_attach_job *job = malloc(sizeof *job);

	if (!job)
		return NULL;
	*job = (struct gw_attach_job){.job.work = run_work, .work = work, .created_ns = gw_clock_mono_ns()};
	job->table = table ? gw_table_hold(table) : NULL;
	job->next_tensor = in->next_tensor;
	if (in->lists) {
		job->lists = in->lists;
		job->lists->refs++;
	}
	return job;
}

void gw_host_checkpoint_release(struct gw_host_checkpoint *host)
{
	gw_table_free(host->current);
	if (host->weights && host->release_weights)
		host->release_weights(host->weights);
}

void gw_job_free(struct gw_attach_job *job)
{
	if (!job)
		return;
	assert(!job->instance);
	gw_host_checkpoint_release(&job->verify.host);
	for (size_t i = 0; i < job->verify.count; i++)
		gw_table_free(job->verify.candidates[i]);
	gw_plan_free(job->verify.new_plan);
	gw_startup_free(&job->verify.files.startup);
	if (job->stage.patch)
		job->stage.patch->release(job->stage.patch);
	gw_job_free(job->stage.early);
	gw_patch_close(job->stage.opened);
	gw_incoming_free(job->stage.incoming);
	gw_write_lists_release(job->stage.built);
	gw_write_lists_release(job->lists);
	gw_table_free(job->table);
	free(job);
}

struct dropping {
	struct gw_job job;
	struct gw_publish draft;
};

static int drop_draft(struct gw_job *job, unsigned worker)
{
	(void)worker;
	gw_publish_abort(&((struct dropping *)job)->draft);
	return 0;
}

static void end_dropping(struct gw_job *job, int err)
{
	if (err) /* It has not run. */
		(void)drop_draft(job, 0);
	free(job);
}

void gw_job_discard(struct gw_attach_job *job, struct gw_workers *workers)
{
	struct gw_publish *draft = job && job->stage.built ? &job->stage.built->table_draft : NULL;
	struct dropping *d = draft && draft->file ? malloc(sizeof *d) : NULL;

	if (d) {
		*d = (struct dropping){{.work = drop_draft, .done = end_dropping}, *draft};
		*draft = (struct gw_publish){0};
		if (gw_workers_submit(workers, &d->job))
			end_dropping(&d->job, GW_EAGAIN);
	}
	gw_job_free(job);
}

int gw_job_apply_list(struct gw_attach_job *job)
{
	const struct gw_instance *in = job->instance;
	const uint32_t rank = job->result.rank;
	const struct gw_rank_mem *m = &in->memory[rank];
	/* The engine is paused, so host memory gets all cores. The lists of several ranks take turns on them. */
	const struct gw_device device = in->ranks[rank]->device.ops ? m->dev : gw_device_cpu_pool(in->cfg->pool);
	struct gw_list_header *list = (struct gw_list_header *)job->lists->files[rank].p;
	struct gw_list_found found;
	const int err = gw_op_run(job->result.op, list, &device, m->mem, m->segments, &found);

	if (!err)
		job->result.found = found;
	return err;
}

/* Each slice is compared with the version that is served at that time, so the scrub keeps its place across commits. */
int gw_job_scrub_slice(struct gw_attach_job *job)
{
	const struct gw_instance *in = job->instance;
	const int err = gw_proof_slice(in->plan, in->memory, job->table, &job->next_tensor);

	assert(!job->lists);
	job->result.is_suspect = err != 0;
	job->result.is_last = !err && job->next_tensor == gw_plan_tensors(in->plan);
	if (err || job->result.is_last)
		job->next_tensor = 0;
	return err;
}

/* Freeing GPU memory waits for the device. */
int gw_job_trim_gpus(struct gw_attach_job *job)
{
	const struct gw_instance *in = job->instance;

	for (uint32_t i = 0; i < in->rank_count; i++)
		if (in->memory[i].dev.ops->rest)
			in->memory[i].dev.ops->rest(in->memory[i].dev.dev);
	return 0;
}
