#include <malloc.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/log.h"
#include "daemon/attach/attach_inside.h"
#include "daemon/common/tally.h"
#include "io/os/clock.h"
#include "patch/codec/join.h"

/* --- proving --- */

struct prove_job {
	struct gw_job job;
	struct gw_attach_group *g;
	uint64_t key, began_ns;
	struct gw_table **tables; /* to be tried in this order; held */
	size_t n, cap, match;
	struct gw_weight_bytes bytes; /* of the table that matches */
	void *bits; /* of hooks.take_bits */
	int expected;  /* it should hold a certain version: a mismatch is damage */
	int forgotten; /* it claims a version that will not become known */
	int must_load; /* its version is unknown, and it has tensors that no anchor can be written into */
	struct gw_attach_check files;
	struct gw_refusal no;
	int is_early; /* The engine may hold a base whose table is still being computed. */
};

static int add_table(struct prove_job *j, struct gw_table *t)
{
	if (j->n == j->cap) {
		size_t cap = j->cap ? j->cap * 2 : 8;
		struct gw_table **v = reallocarray(j->tables, cap, sizeof(*v));

		if (!v) {
			gw_table_free(t);
			return GW_ENOMEM;
		}
		j->tables = v;
		j->cap = cap;
	}
	j->tables[j->n++] = t;
	return 0;
}

/* Whether that is what the engine says it holds: runs have versions of the same number, and it may not know which is its own. */
static int is_claimed(const struct prove_job *j, const struct gw_table *t, uint64_t version)
{
	static const uint8_t no_run[16];
	const struct gw_decl_info *d = gw_decl_info(j->g->conns[0]->decl);

	return version == GW_VERSION_NONE || (gw_table_version(t) == version && (d->doubt || !memcmp(d->run, no_run, 16) ||
										  !memcmp(d->run, gw_table_run(t), 16)));
}

/* What the weights may be: what is being committed or was served; of an engine that came, what it claims, or all that is known. */
static int collect(struct prove_job *j, uint64_t version, int staged)
{
	const struct gw_attach_hooks *h = &j->g->a->cfg.hooks;
	struct gw_table *t;
	int err = 0;

	if (version != GW_VERSION_NONE && (staged || j->g->table))
		return add_table(j, gw_table_hold(staged ? j->g->staged->table : j->g->table));
	for (uint32_t i = 0; !err && (t = h->at(h->ctx, i)); i++) {
		if (is_claimed(j, t, version))
			err = add_table(j, t);
		else
			gw_table_free(t);
	}
	return err;
}

struct finding {
	struct gw_attach_group *g;
	struct gw_refusal *no;
};

static void find_first(void *arg, const void *p, uint64_t n)
{
	struct finding *f = arg;

	gw_proof_find(f->g->plan, f->g->mem, p, n, f->no);
}

/* The mapped tensors fit table `match`. That settles the version only if no other candidate could hide behind the same proof. */
static int check_unambiguous(struct prove_job *j)
{
	const struct gw_plan *plan = j->g->plan;
	const struct gw_table *t = j->tables[j->match];

	j->bytes = gw_proof_bytes(plan, t);
	if (!j->expected && !j->bytes.in_place && !j->bytes.by_loader && j->bytes.unverified)
		return gw_refuse(&j->no, GW_ENOENT, NULL,
				 "the engine reports no version and exposes no tensor to check, so its version is unknown; it "
				 "must load a known version");
	for (size_t i = j->match + 1; i < j->n; i++) {
		const char *name = j->files.matches[i] ? gw_proof_unseen_difference(plan, t, j->tables[i]) : NULL;

		if (name)
			return gw_refuse(&j->no, GW_ENOENT, name,
					 "the mapped tensors match both version %llu and version %llu, which differ "
					 "in tensor %s; the engine does not map that tensor, so it must load a known "
					 "version",
					 (unsigned long long)gw_table_version(t), (unsigned long long)gw_table_version(j->tables[i]), name);
	}
	return 0;
}

/* The engine tries again. */
static int refuse_early(struct prove_job *j)
{
	return gw_refuse(&j->no, GW_ENOTREADY, NULL, "the daemon has not identified this host's base model yet");
}

static int compare(struct prove_job *j, const uint64_t *prints)
{
	const struct gw_attach_hooks *h = &j->g->a->cfg.hooks;
	struct finding f = {.g = j->g, .no = &j->no};

	for (size_t i = 0; i < j->n; i++)
		j->files.matches[i] = !gw_proof_compare(j->g->plan, j->tables[i], 0, gw_plan_tensors(j->g->plan), prints, NULL);
	if (gw_attach_files_check(&j->files, j->g, &j->no))
		return j->no.err;
	for (j->match = 0; j->match < j->n; j->match++)
		if (j->files.matches[j->match])
			return check_unambiguous(j);
	if (j->is_early)
		return refuse_early(j);
	if (j->n)
		(void)gw_proof_compare(j->g->plan, j->tables[0], 0, gw_plan_tensors(j->g->plan), prints, &j->no);
	if (j->n == 0)
		return gw_refuse(&j->no, j->forgotten ? GW_ENOENT : GW_ENOTREADY, NULL,
				 "this daemon does not know the version that the engine claims to hold%s",
				 j->forgotten ? "; the engine must load another version" : "");
	if (j->no.err == GW_EFINGERPRINT && j->bits)
		h->bits(j->bits, j->tables[0], j->no.tensor, find_first, &f);
	return j->no.err;
}

static int open_memory(struct gw_attach_group *g, struct gw_refusal *no)
{
	int err = 0;

	for (uint32_t i = 0; !err && i < g->ranks; i++)
		err = gw_attach_memory_open(g->conns[i], &g->mem[i].dev, no);
	return err;
}

static int make_plan(struct gw_attach_group *g, struct gw_refusal *no)
{
	const struct gw_decl **decls;
	int err;

	if (g->plan)
		return 0;
	decls = calloc(g->ranks, sizeof(*decls));
	if (!decls)
		return GW_ENOMEM;
	for (uint32_t i = 0; i < g->ranks; i++)
		decls[i] = g->conns[i]->decl;
	err = gw_plan_new(&g->plan, decls, g->ranks, no);
	free(decls);
	for (uint32_t i = 0; !err && i < g->ranks; i++)
		gw_decl_drop_tensors(g->conns[i]->decl);
	return err;
}

static int prove_work(struct gw_job *job, unsigned worker)
{
	struct prove_job *j = (struct prove_job *)job;
	const int is_first = !j->g->plan;
	uint64_t *prints;
	int err = make_plan(j->g, &j->no);

	(void)worker;
	if (!err && j->is_early && !j->n)
		err = refuse_early(j);
	if (!err)
		err = open_memory(j->g, &j->no);
	if (!err && j->files.is.outdated[0]) /* Its weights do not matter. */
		err = gw_refuse(&j->no, GW_ENOENT, NULL, "%s", j->files.is.outdated);
	if (err)
		return err;
	prints = calloc((size_t)gw_plan_tensors(j->g->plan) * 2 + 1, sizeof *prints);
	if (!prints)
		return GW_ENOMEM;
	err = gw_proof_sum(j->g->plan, j->g->mem, j->g->a->pool, 0, gw_plan_tensors(j->g->plan), prints, &j->no);
	if (!err)
		err = compare(j, prints);
	j->must_load = (err == GW_ENOENT || err == GW_EFINGERPRINT) && j->n && gw_proof_bytes(j->g->plan, j->tables[0]).unverified;
	free(prints);
	if (is_first) /* Attaching has freed much memory. Trimming makes every other thread's malloc wait. */
		(void)malloc_trim(0);
	return err;
}

void gw_attach_job_over(struct gw_attach_group *g)
{
	if (g->faulted)
		gw_attach_early_discard(g);
	if (g->faulted && !g->dead && g->jobs == 1)
		gw_attach_abandon(g);
	g->jobs--;
	gw_attach_group_try_free(g);
}

static void free_prove(struct prove_job *j)
{
	const struct gw_attach_hooks *h = &j->g->a->cfg.hooks;

	if (j->bits)
		h->give_bits(h->ctx, j->bits);
	for (size_t i = 0; i < j->n; i++)
		gw_table_free(j->tables[i]);
	free(j->tables);
	free(j->files.matches);
	gw_table_free(j->files.current);
	gw_startup_free(&j->files.is.startup);
	free(j);
}

static void prove_done(struct gw_job *job, int err)
{
	struct prove_job *j = (struct prove_job *)job;
	struct gw_attach_group *g = j->g;
	struct gw_attach *a = g->a;
	struct gw_engine_event ev = {.kind = GW_EE_PROVED, .key = j->key, .err = err};
	int scrubbed = a->scrubbing && !g->dead;

	if (gw_attach_faulted(g)) {
		free_prove(j);
		gw_attach_job_over(g);
		return;
	}
	if (!err) {
		gw_table_free(g->table);
		g->table = gw_table_hold(j->tables[j->match]);
		ev.version = gw_table_version(g->table);
		g->bytes = j->bytes;
		gw_tally_time(GW_TIME_VERIFY, gw_clock_mono_ns() - j->began_ns);
	} else if (err == GW_EFINGERPRINT && j->expected && !g->dead) {
		gw_tally_failure(GW_FAILED_WEIGHTS);
	}
	gw_attach_files_checked(g, &j->files);
	g->must_load = j->must_load || g->files.outdated[0];
	g->forgotten = err == GW_ENOENT && j->forgotten ? gw_decl_info(g->conns[0]->decl)->version : GW_VERSION_NONE;
	g->no = j->no;
	if (scrubbed)
		a->scrubbing = 0;
	if (!g->dead)
		(void)gw_attach_feed(a, &ev);
	if (scrubbed && a->cfg.hooks.scrubbed)
		a->cfg.hooks.scrubbed(a->cfg.hooks.ctx, err, err ? j->no.err ? j->no.why.text : gw_err_text(err) : "");
	free_prove(j);
	gw_attach_job_over(g);
}

int gw_attach_job_prove(struct gw_attach_group *g, uint64_t key, uint64_t version, int staged)
{
	const struct gw_attach_hooks *h = &g->a->cfg.hooks;
	struct prove_job *j = calloc(1, sizeof *j);
	int err;

	if (!j)
		return GW_ENOMEM;
	j->job = (struct gw_job){.work = prove_work, .done = prove_done};
	j->g = g;
	j->key = g->proof_key = key;
	j->began_ns = gw_clock_mono_ns();
	j->expected = version != GW_VERSION_NONE;
	j->is_early = !j->expected && !g->table && h->is_reading_base && h->is_reading_base(h->ctx);
	err = collect(j, version, staged);
	j->forgotten = version != GW_VERSION_NONE && !j->n && h->forgets && h->forgets(h->ctx);
	j->files = (struct gw_attach_check){.tables = j->tables, .matches = calloc(j->n + 1, 1), .count = j->n};
	memcpy(j->files.is.outdated, g->files.outdated, sizeof g->files.outdated);
	if (!g->files.known && h->current)
		j->files.current = h->current(h->ctx, &j->files.current_since_ns);
	if (!err && !j->files.matches)
		err = GW_ENOMEM;
	if (!err) {
		j->bits = h->take_bits(h->ctx);
		err = gw_workers_submit(g->a->workers, &j->job);
	}
	if (err) {
		free_prove(j);
		return err;
	}
	g->jobs++;
	return 0;
}

/* --- staging --- */

struct stage_job {
	struct gw_job job;
	struct gw_attach_group *g;
	uint64_t key, began_ns;
	struct gw_attach_patch *patch;
	struct gw_patch *chain[GW_PATCH_JOIN_MAX]; /* `patch` and those after it, while they are open */
	uint32_t chain_count;
	struct gw_attach_early *early; /* has ended before this job begins; or NULL */
	struct gw_attach_staged *made;
	struct gw_attach_staged *over; /* what was staged before, which the group may drop meanwhile; or NULL */
	struct gw_table *base;	       /* held, because the group may replace its own */
	struct gw_refusal no;
	int unknown, needs_other_files, was_early;
};

static int make_page(struct gw_attach_staged *s)
{
	int err = gw_memfd_new("godwit-commit", &s->page_fd);

	if (err) {
		s->page_fd = -1;
		return err;
	}
	err = gw_memfd_resize(s->page_fd, GW_COMMIT_PAGE_BYTES);
	if (!err)
		err = gw_memfd_seal(s->page_fd, GW_SEAL_SIZE);
	if (!err)
		err = gw_shm_map(s->page_fd, GW_COMMIT_PAGE_BYTES, 1, &s->page);
	return err ? err : gw_commit_init(s->page.p, s->run, s->from, s->to, s->ranks);
}

/* This comes before the lists, which take as much memory as the model if the patch is an anchor. */
static int check_files(struct stage_job *j, const struct gw_table *base, struct gw_table **files)
{
	struct gw_diag why = {""};
	int err = gw_table_new(files, j->made->run, j->made->to);

	for (uint32_t k = 0; !err && k < j->chain_count; k++)
		err = gw_table_files_patched(*files, k ? *files : base, j->chain[k], &why);
	if (err)
		return gw_refuse(&j->no, err, NULL, "%s", why.text[0] ? why.text : gw_err_text(err));
	err = gw_attach_files_allow(j->g, *files, &j->no);
	j->needs_other_files = err != 0;
	return err;
}

int gw_attach_make_lists(const struct gw_attach_group *g, struct gw_attach_staged *s, struct gw_stage st, struct gw_refusal *no)
{
	struct gw_list_mem *mem = calloc(s->ranks, sizeof *mem);
	int err = mem ? 0 : GW_ENOMEM;

	st.plan = g->plan;
	st.ranks = g->mem;
	st.pool = g->a->pool;
	st.list_max_bytes = g->a->cfg.list_max_bytes;
	st.run = s->run;
	st.from = s->from;
	st.to = s->to;
	st.lists = s->lists;
	st.mem = mem;
	for (uint32_t i = 0; !err && i < s->ranks; i++) {
		err = gw_memfd_grow_init(&s->grow[i], "godwit-list", st.list_max_bytes);
		if (!err)
			mem[i] = gw_memfd_list_mem(&s->grow[i]);
	}
	if (!err)
		err = gw_stage_run(&st, no);
	free(mem);
	s->table = st.table;
	s->records = st.records;
	for (uint32_t i = 0; !err && i < s->ranks; i++) {
		err = gw_memfd_grow_seal(&s->grow[i], s->lists[i]->bytes);
		s->lists[i] = (const struct gw_list_header *)s->grow[i].p;
	}
	return err;
}

static int make_lists(struct stage_job *j, const struct gw_patch *pt)
{
	const struct gw_attach_staged *over = j->over;
	const struct gw_stage st = {.patch = pt, .unknown = j->unknown, .base = j->base,
				    .over = over ? over->lists : NULL};
	struct gw_table *files = NULL;
	struct gw_startup view;
	int err = check_files(j, st.base, &files);

	j->was_early = !err && gw_attach_early_take_lists(j->early, &j->made);
	if (!err && !j->was_early)
		err = gw_attach_make_lists(j->g, j->made, st, &j->no);
	if (!err && gw_table_files(files, &view))
		err = gw_table_files_set(j->made->table, &view);
	gw_table_free(files);
	return err;
}

/* A GPU gets its rank's list with the first look at it: now, so that the pause copies and allocates nothing. What the places hold is
 * asked again there. */
static int show_lists(const struct stage_job *j)
{
	const struct gw_attach_group *g = j->g;
	struct gw_list_found found;
	int err = 0;

	for (uint32_t i = 0; !err && i < g->ranks; i++) {
		const struct gw_rank_mem *m = &g->mem[i];

		if (g->conns[i]->dev.ops && !gw_decl_info(g->conns[i]->decl)->in_process)
			err = m->dev.ops->check(m->dev.dev, j->made->lists[i], m->mem, m->segments, &found);
	}
	return err;
}

static int open_chain(struct stage_job *j, struct gw_diag *why)
{
	for (const struct gw_attach_patch *p = j->patch; p; p = p->next) {
		struct gw_patch_info info;
		struct gw_patch *pt = gw_attach_early_take_patch(j->early);
		int err = pt ? 0 : gw_patch_open(&pt, p->p, p->n, why);

		if (err)
			return err;
		j->chain[j->chain_count++] = pt;
		gw_patch_info(pt, &info);
		if (info.anchor != p->anchor)
			return gw_diag_set(why, GW_EINVAL, "%s", info.anchor ? "expected a patch, but got an anchor" :
					   "expected an anchor, but got a patch");
	}
	return 0;
}

static int stage_work(struct gw_job *job, unsigned worker)
{
	struct stage_job *j = (struct stage_job *)job;
	const struct gw_attach_hooks *h = &j->g->a->cfg.hooks;
	struct gw_diag why = {""};
	struct gw_patch *joined = NULL;
	int err = open_chain(j, &why);

	(void)worker;
	if (!err && j->chain_count > 1)
		err = gw_patch_join(&joined, j->chain, j->chain_count);
	if (!err)
		err = make_lists(j, joined ? joined : j->chain[0]);
	gw_patch_close(joined);
	while (j->chain_count)
		gw_patch_close(j->chain[--j->chain_count]);
	if (j->patch->check && j->patch->check(j->patch))
		err = gw_diag_set(&why, GW_ESHRUNK, "the patch file shrank while it was read");
	if (!err)
		err = show_lists(j);
	if (!err)
		err = make_page(j->made);
	if (!err)
		err = h->keep(h->ctx, j->made->table, &why);
	if (err)
		gw_refuse(&j->no, err, NULL, "%s", why.text[0] ? why.text : gw_err_text(err));
	return err;
}

static void stage_done(struct gw_job *job, int err)
{
	struct stage_job *j = (struct stage_job *)job;
	struct gw_attach_group *g = j->g;
	struct gw_engine_event ev = {.kind = GW_EE_LISTED, .key = j->key, .err = err};
	uint8_t run[16];

	if (g->is_reading_slice) { /* A commit may follow at once. */
		g->after_slice = job;
		g->after_slice_err = err;
		return;
	}
	memcpy(run, j->made->run, sizeof run);
	j->patch->release(j->patch);
	gw_attach_early_put(j->early);
	gw_attach_staged_free(j->over);
	gw_table_free(j->base);
	g->no = j->no;
	if (err || g->dead) {
		gw_attach_staged_free(j->made);
	} else {
		gw_attach_staged_free(g->staged);
		g->staged = j->made;
		gw_tally_time(GW_TIME_STAGE, gw_clock_mono_ns() - j->began_ns);
		if (j->was_early)
			GW_LOG(early_staging_used, GW_LOG_VERSION(g->a->cfg.policy, run, g->staged->to), NULL);
	}
	if (!g->dead && !gw_attach_faulted(g))
		(void)gw_attach_feed(g->a, &ev);
	if (j->needs_other_files && !g->dead)
		gw_attach_files_refused(g, run, &j->no);
	free(j);
	gw_attach_job_over(g);
}

int gw_attach_job_stage(struct gw_attach_group *g, uint64_t key, struct gw_attach_patch *patch)
{
	struct stage_job *j = calloc(1, sizeof *j);
	struct gw_attach_staged *s = gw_attach_staged_new(g, patch->run, patch->to);
	struct gw_attach_early *early = gw_attach_early_claim(g, patch);
	int err = GW_ENOMEM;

	if (!j || !s)
		goto err0;
	*j = (struct stage_job){.job = {.work = stage_work, .done = stage_done}, .g = g, .key = key, .patch = patch,
				.early = early, .made = s, .unknown = s->from == GW_VERSION_NONE,
				.began_ns = gw_clock_mono_ns()};
	j->over = j->unknown ? NULL : g->staged;
	j->base = j->over ? j->over->table : g->table;
	err = gw_workers_submit(g->a->stager ? g->a->stager : g->a->workers, &j->job);
	if (err)
		goto err0;
	if (j->over)
		j->over->other_refs++;
	if (j->base)
		(void)gw_table_hold(j->base);
	g->jobs++;
	return 0;
err0:
	gw_attach_early_put(early);
	gw_attach_staged_free(s);
	free(j);
	return err;
}

/* --- freeing GPU memory, which waits for the device --- */

struct rest_job {
	struct gw_job job;
	struct gw_attach_group *g;
};

static int rest_work(struct gw_job *job, unsigned worker)
{
	const struct gw_attach_group *g = ((struct rest_job *)job)->g;

	(void)worker;
	for (uint32_t i = 0; i < g->ranks; i++)
		if (g->mem[i].dev.ops->rest)
			g->mem[i].dev.ops->rest(g->mem[i].dev.dev);
	return 0;
}

static void rest_done(struct gw_job *job, int err)
{
	struct gw_attach_group *g = ((struct rest_job *)job)->g;

	(void)err;
	free(job);
	gw_attach_job_over(g);
}

void gw_attach_job_rest(struct gw_attach_group *g)
{
	struct rest_job *j = NULL;

	for (uint32_t i = 0; !j && i < g->ranks; i++)
		if (g->mem[i].dev.ops->rest)
			j = calloc(1, sizeof *j);
	if (!j)
		return;
	*j = (struct rest_job){.job = {.work = rest_work, .done = rest_done}, .g = g};
	if (gw_workers_submit(g->a->workers, &j->job))
		free(j);
	else
		g->jobs++;
}

/* --- check, write, undo --- */

struct op_job {
	struct gw_job job;
	struct gw_attach_conn *c;
	enum gw_engine_op op;
	struct gw_attach_staged *staged; /* It has the list, and the group may drop it meanwhile. */
	struct gw_list_header *list;
	struct gw_list_found found;
};

static int op_work(struct gw_job *job, unsigned worker)
{
	struct op_job *j = (struct op_job *)job;
	const struct gw_rank_mem *m = &j->c->group->mem[j->c->rank];
	struct gw_device dev = m->dev;

	(void)worker;
	if (!j->c->dev.ops) /* all cores for the pause: the lists of several ranks take turns on the pool */
		dev = gw_device_cpu_pool(j->c->a->pool);
	return gw_op_run(j->op, j->list, &dev, m->mem, m->segments, &j->found);
}

static void op_done(struct gw_job *job, int err)
{
	struct op_job *j = (struct op_job *)job;
	struct gw_attach_conn *c = j->c;
	struct gw_attach_group *g = c->group;
	struct gw_engine_event ev = {.kind = GW_EE_DID, .rank = c->rank, .op = j->op, .err = err, .found = j->found};

	c->ops--;
	if (c->down) /* it went away meanwhile: what the work found does not matter any more */
		ev.kind = GW_EE_RANK_DOWN;
	else if (!err)
		gw_attach_note_found(c, j->op, &j->found);
	gw_attach_staged_free(j->staged);
	free(j);
	if (!g->dead && !gw_attach_faulted(g))
		(void)gw_attach_feed(g->a, &ev);
	gw_attach_job_over(g);
}

int gw_attach_job_op(struct gw_attach_conn *c, enum gw_engine_op op)
{
	struct gw_attach_group *g = c->group;
	struct op_job *j = calloc(1, sizeof *j);
	int err;

	if (!j)
		return GW_ENOMEM;
	*j = (struct op_job){.job = {.work = op_work, .done = op_done}, .c = c, .op = op, .staged = g->staged,
			     .list = (struct gw_list_header *)g->staged->grow[c->rank].p};
	err = gw_workers_submit(g->a->workers, &j->job);
	if (err) {
		free(j);
		return err;
	}
	j->staged->other_refs++;
	g->jobs++;
	c->ops++;
	return 0;
}
