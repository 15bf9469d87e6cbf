/*
 * Staging turns a chain of patches into write lists. Early staging builds the same lists while one patch arrives. It
 * only saves time: if it fails, the staging of the complete patch builds the lists again, and reports what is wrong.
 */
#include <sodium.h>

#include "base/num.h"
#include "daemon/attach/job.h"
#include "engine/stage.h"
#include "io/os/threads/pool.h"
#include "patch/codec/join.h"

/* The threads that wait for GPUs are not the pool's, which can then go on working for this engine and for others. */
static int make_lists(struct gw_attach_job *job, struct gw_stage *stage)
{
	const struct gw_instance *in = job->instance;
	const unsigned width = (unsigned)gw_min_u64(1 + in->rank_count, GW_POOL_WIDTH_MAX);
	struct gw_pool waiters = {0};
	int has_device = 0, err;

	for (uint32_t i = 0; i < in->rank_count; i++)
		has_device |= in->memory[i].dev.ops->decode != NULL;
	/* Without them, staging is only slower. */
	if (has_device && !gw_pool_waiters_init(&waiters, width, NULL))
		stage->waiters = &waiters;
	err = gw_stage_make_lists(stage, &job->refusal);
	stage->waiters = NULL;
	gw_pool_threads_free(&waiters);
	return err;
}

struct beside {
	struct gw_attach_job *job;
	struct gw_stage *stage;
};

/* If the draft fails, keeping the table tries again and reports why. */
static int make_lists_or_draft(void *arg, size_t is_draft, unsigned worker)
{
	const struct beside *b = arg;

	(void)worker;
	if (!is_draft)
		return make_lists(b->job, b->stage);
	(void)gw_versions_draft(b->job->instance->cfg->versions, b->stage->table, NULL,
				&b->job->stage.built->table_draft, NULL);
	return 0;
}

/* A large model's table has tens of megabytes, which the commit should not have to wait for. */
static int make_lists_and_draft(struct gw_attach_job *job, struct gw_stage *stage)
{
	struct gw_pool both;
	int err;

	if (gw_pool_waiters_init(&both, 2, NULL))
		return make_lists(job, stage);
	gw_pool_threads_set_background(&both); /* Waiting for a patch's pieces is no work for a step. */
	err = both.run(&both, 2, make_lists_or_draft, &(struct beside){job, stage});
	gw_pool_threads_free(&both);
	return err;
}

/* `stage` says what the lists are made of. */
static int fill_lists(struct gw_attach_job *job, struct gw_write_lists *lists, struct gw_stage stage)
{
	const struct gw_instance *in = job->instance;
	struct gw_list_mem *mem = calloc(lists->count, sizeof *mem);
	int err = mem ? 0 : GW_ENOMEM;

	stage.plan = in->plan;
	stage.ranks = in->memory;
	stage.pool = in->cfg->pool;
	stage.run = lists->run;
	stage.from = lists->from;
	stage.to = lists->to;
	stage.list_max_bytes = in->cfg->list_max_bytes;
	stage.mem = mem;
	stage.lists = lists->headers;
	for (uint32_t i = 0; !err && i < lists->count; i++) {
		err = gw_memfd_grow_init(&lists->files[i], "godwit-list", stage.list_max_bytes);
		mem[i] = gw_memfd_list_mem(&lists->files[i]);
	}
	if (!err)
		err = gw_stage_make_table(&stage, &job->refusal);
	if (!err)
		err = lists == job->stage.built ? make_lists_and_draft(job, &stage) : make_lists(job, &stage);
	free(mem);
	lists->table = stage.table;
	lists->records = stage.records;
	for (uint32_t i = 0; !err && i < lists->count; i++) {
		err = gw_memfd_grow_seal(&lists->files[i], lists->headers[i]->bytes);
		lists->headers[i] = (const struct gw_list_header *)lists->files[i].p;
	}
	return err;
}

/* Makes the staged lists again, with the changes that the ranks' GPUs keep. The caller releases *out. */
static int list_kept_changes(struct gw_attach_job *job, struct gw_write_lists **out)
{
	const struct gw_write_lists *staged = job->lists;
	struct gw_patch *patch = NULL;
	int err;

	*out = gw_write_lists_new(staged->count, staged->run, staged->from, staged->to);
	err = *out ? gw_patch_open_on(&patch, staged->patch->p, staged->patch->n, job->instance->cfg->pool, NULL)
		   : GW_ENOMEM;
	if (!err)
		err = fill_lists(job, *out, (struct gw_stage){.base = staged->base, .patch = patch});
	gw_patch_close(patch);
	return staged->patch->check(staged->patch) ? GW_ESHRUNK : err;
}

static int build_lists(struct gw_attach_job *job, const struct gw_patch *patch)
{
	struct gw_write_lists *lists = job->stage.built, *complete = NULL;
	struct gw_stage stage = {.base = job->table,
				 .unknown = lists->from == GW_VERSION_NONE,
				 .patch = patch,
				 .arriving = job->stage.incoming ? &job->stage.incoming->arriving : NULL,
				 .discards_kept = !job->lists,
				 .may_keep = job->stage.may_keep,
				 .kept_seed = randombytes_random()};
	int err = 0;

	if (job->lists && !stage.unknown) {
		err = job->lists->patch ? list_kept_changes(job, &complete) : 0;
		stage.over = (complete ? complete : job->lists)->headers;
	}
	if (!err)
		err = fill_lists(job, lists, stage);
	gw_write_lists_release(complete);
	return err;
}

static int stage_early(struct gw_attach_job *job)
{
	struct gw_incoming *incoming = job->stage.incoming;
	int err = 0;

	assert(!job->lists);
	gw_incoming_refresh(incoming);
	while (!err && !job->stage.opened) {
		err = gw_incoming_open(incoming, job->instance->cfg->pool, &job->stage.opened);
		if (err == GW_EAGAIN)
			err = incoming->arriving.wait(incoming);
	}
	if (!err)
		err = build_lists(job, job->stage.opened);
	if (!err)
		err = gw_object_view_check(&incoming->view);
	if (err) { /* Freeing these on the loop's thread would hold it up. */
		gw_patch_close(job->stage.opened);
		gw_write_lists_release(job->stage.built);
		job->stage.opened = NULL;
		job->stage.built = NULL;
	}
	return err;
}

/* Opens the patches, except a first one that is open already. `files` gets the start-up files that they lead to. */
static int open_chain(struct gw_attach_job *job, struct gw_patch **chain, uint32_t *count, struct gw_table *files,
		      struct gw_diag *why)
{
	int err = 0;

	for (const struct gw_attach_patch *p = job->stage.patch; p && !err; p = p->next, ++*count) {
		struct gw_patch_info info;

		assert(*count < GW_PATCH_JOIN_MAX);
		err = chain[*count] ? 0 : gw_patch_open_on(&chain[*count], p->p, p->n, job->instance->cfg->pool, why);
		if (err)
			return err;
		gw_patch_info(chain[*count], &info);
		if (info.anchor != p->anchor)
			err = gw_diag_set(why, GW_EINVAL, "expected %s",
					  info.anchor ? "a patch, but got an anchor" : "an anchor, but got a patch");
		else
			err = gw_table_files_patched(files, *count ? files : job->table, chain[*count], why);
	}
	return err;
}

static int decode_chain(struct gw_attach_job *job, struct gw_diag *why)
{
	struct gw_staging *s = &job->stage, *early = s->early ? &s->early->stage : NULL;
	struct gw_patch *chain[GW_PATCH_JOIN_MAX] = {0}, *joined = NULL;
	struct gw_table *files;
	struct gw_startup startup;
	uint32_t count = 0;
	int err = gw_table_new(&files, s->built->run, s->built->to);

	if (err)
		return err;
	if (early) {
		assert(early->built->from == s->built->from && early->built->to == s->built->to);
		early->built->superseded = s->built->superseded;
		gw_write_lists_release(s->built);
		s->built = early->built;
		chain[0] = early->opened;
		*early = (struct gw_staging){.incoming = early->incoming};
	}
	err = open_chain(job, chain, &count, files, why);
	if (!err && count > 1)
		err = gw_patch_join(&joined, chain, count);
	/* This comes before the lists, which take as much memory as the model if the patch is an anchor. */
	if (!err && (err = gw_startup_check_version(job->instance, files, &job->refusal)))
		s->needs_other_files = 1;
	if (!err && !early)
		err = build_lists(job, joined ? joined : chain[0]);
	if (!err && gw_table_files(files, &startup))
		err = gw_table_files_set(s->built->table, &startup);
	gw_table_free(files);
	gw_patch_close(joined);
	while (count)
		gw_patch_close(chain[--count]);
	return err;
}

static int create_commit_page(struct gw_write_lists *lists)
{
	int err = gw_memfd_new("godwit-commit", &lists->page_fd);

	if (!err)
		err = gw_memfd_resize(lists->page_fd, GW_COMMIT_PAGE_BYTES);
	if (!err)
		err = gw_memfd_seal(lists->page_fd, GW_SEAL_SIZE);
	if (!err)
		err = gw_shm_map(lists->page_fd, GW_COMMIT_PAGE_BYTES, 1, &lists->page);
	return err ? err : gw_commit_init(lists->page.p, lists->run, lists->from, lists->to, lists->count);
}

/* --- The check of the old bits, for the ranks that the daemon writes. It also gives each GPU its list. --- */

struct checking {
	const struct gw_attach_job *job;
	struct gw_list_found *found; /* for each rank */
};

static int check_on(const struct checking *c, size_t rank, struct gw_device dev)
{
	const struct gw_rank_mem *m = &c->job->instance->memory[rank];

	if (c->job->instance->ranks[rank]->info->in_process)
		return 0;
	return dev.ops->check(dev.dev, c->job->stage.built->headers[rank], m->mem, m->segments, &c->found[rank]);
}

static int check_on_gpu(void *arg, size_t rank, unsigned worker)
{
	const struct checking *c = arg;
	const struct gw_instance *in = c->job->instance;

	(void)worker;
	return in->ranks[rank]->device.ops ? check_on(c, rank, in->memory[rank].dev) : 0;
}

/* The GPUs work side by side, whereas each list in host memory gets all cores. */
static int check_old_bits(struct gw_attach_job *job)
{
	const struct gw_instance *in = job->instance;
	struct checking c = {job, calloc(in->rank_count, sizeof *c.found)};
	int err = c.found ? in->cfg->pool->run(in->cfg->pool, in->rank_count, check_on_gpu, &c) : GW_ENOMEM;

	for (uint32_t i = 0; !err && i < in->rank_count; i++) {
		err = in->ranks[i]->device.ops ? 0 : check_on(&c, i, gw_device_cpu_pool(in->cfg->pool));
		if (!err && !gw_op_ok(GW_OP_CHECK, &c.found[i])) {
			job->result.rank = i;
			job->result.found = c.found[i];
			err = GW_EBASE;
		}
	}
	free(c.found);
	return err;
}

/* A restarted daemon must know every version that a commit may have led to. */
static int keep_table(const struct gw_attach_config *cfg, struct gw_write_lists *lists, struct gw_diag *why)
{
	return lists->table_draft.file ? gw_versions_keep_draft(cfg->versions, lists->table, &lists->table_draft, why)
				       : gw_versions_keep(cfg->versions, lists->table, cfg->pool, why);
}

static int stage(struct gw_attach_job *job)
{
	const struct gw_instance *in = job->instance;
	struct gw_diag why = {""};
	int err = decode_chain(job, &why);

	if (job->stage.patch->check(job->stage.patch))
		err = gw_diag_set(&why, GW_ESHRUNK, "the patch file shrank while it was read");
	if (!err)
		err = check_old_bits(job);
	if (!err)
		err = create_commit_page(job->stage.built);
	if (!err)
		err = keep_table(in->cfg, job->stage.built, &why);
	gw_publish_abort(&job->stage.built->table_draft);
	return err ? gw_refuse(&job->refusal, err, NULL, "%s", gw_attach_explain(&why, err)) : 0;
}

/* A version that is staged over kept changes needs their patch again. The store holds it, but a user may overwrite a
 * file. */
static int may_keep(const struct gw_instance *in, const struct gw_engine_command *c)
{
	for (uint32_t i = 0; i < in->rank_count; i++)
		if (in->ranks[i]->device.ops && in->ranks[i]->info->kind != GW_SHARE_OWN)
			return 0; /* They would die with this process, and the rank could then not undo a commit. */
	return !in->lists && !c->superseded && (!c->patch || c->patch->object || c->commit);
}

struct gw_attach_job *gw_job_new_staging(const struct gw_instance *in, const struct gw_engine_command *c,
					 uint64_t holds)
{
	struct gw_attach_job *job = gw_job_new(in, c->patch ? stage : stage_early);

	assert(!c->patch != !c->object);
	if (!job)
		return NULL;
	job->stage.built = gw_write_lists_new(in->rank_count, c->run, holds, c->version);
	if (!job->stage.built || (c->object && gw_incoming_new(&job->stage.incoming, c->object))) {
		gw_job_free(job);
		return NULL;
	}
	job->stage.built->superseded = c->superseded;
	job->stage.patch = c->patch;
	job->stage.may_keep = may_keep(in, c);
	return job;
}
