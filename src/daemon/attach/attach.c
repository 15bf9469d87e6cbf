#include "daemon/attach/attach.h"

#include <assert.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "daemon/attach/attach_inside.h"

#define RELOAD_RETRY_MAX_NS 30000000000ull

/* --- memory --- */

struct gw_attach_staged *gw_attach_staged_new(const struct gw_attach_group *g, const uint8_t run[16], uint64_t to)
{
	struct gw_attach_staged *s = calloc(1, sizeof *s);

	if (!s)
		return NULL;
	*s = (struct gw_attach_staged){.from = gw_engine_served(g->a->engine), .to = to, .ranks = g->ranks, .page_fd = -1};
	memcpy(s->run, run, sizeof s->run);
	s->grow = calloc(g->ranks, sizeof *s->grow);
	s->lists = calloc(g->ranks, sizeof(*s->lists));
	for (uint32_t i = 0; s->grow && i < g->ranks; i++)
		s->grow[i].fd = -1;
	if (s->grow && s->lists)
		return s;
	gw_attach_staged_free(s);
	return NULL;
}

void gw_attach_staged_free(struct gw_attach_staged *s)
{
	if (!s || s->other_refs--)
		return;
	for (uint32_t i = 0; s->grow && i < s->ranks; i++)
		gw_memfd_grow_free(&s->grow[i]);
	gw_shm_unmap(&s->page);
	if (s->page_fd >= 0)
		close(s->page_fd);
	gw_table_free(s->table);
	free(s->grow);
	free(s->lists);
	free(s);
}

void gw_attach_group_try_free(struct gw_attach_group *g)
{
	if (!g->dead || g->jobs)
		return;
	for (uint32_t i = 0; i < g->ranks; i++)
		if (g->conns[i] && g->conns[i]->peer)
			return;
	for (uint32_t i = 0; i < g->ranks; i++)
		gw_attach_conn_free(g->conns[i]);
	gw_attach_staged_free(g->staged);
	gw_startup_free(&g->files.startup);
	gw_plan_free(g->plan);
	gw_table_free(g->table);
	free(g->conns);
	free(g->mem);
	free(g);
}

void gw_attach_note_found(struct gw_attach_conn *c, enum gw_engine_op op, const struct gw_list_found *found)
{
	static const char *const after[] = {"", "before the write", "after the write", "after the undo"};

	if (gw_op_ok(op, found))
		return;
	memset(&c->group->no, 0, sizeof c->group->no);
	gw_refuse(&c->group->no, op == GW_OP_CHECK ? GW_EBASE : GW_EDEVICE, NULL,
		  "rank %u: %s, %llu elements hold unexpected values, of which %llu are neither the old nor the new "
		  "value; the first is at byte %llu of segment %u",
		  c->rank, after[op], (unsigned long long)(found->neither_n + (op == GW_OP_WRITE ? found->old_n : found->new_n)),
		  (unsigned long long)found->neither_n, (unsigned long long)found->bad_at, found->bad_segment);
}

/* --- for the rest of the daemon --- */

int gw_attach_new(struct gw_attach **out, struct gw_loop *loop, struct gw_workers *workers, struct gw_pool *pool,
		  const struct gw_attach_config *cfg, void *ctx)
{
	struct gw_attach *a = calloc(1, sizeof *a);

	if (!a)
		return GW_ENOMEM;
	a->cfg = *cfg;
	a->cfg.hooks.ctx = ctx;
	a->cfg.path = NULL; /* the server's business */
	a->loop = loop;
	a->workers = workers;
	a->pool = pool;
	a->told_served = GW_VERSION_NONE;
	if (gw_engine_new(&a->engine, &cfg->limits)) {
		free(a);
		return GW_ENOMEM;
	}
	*out = a;
	return 0;
}

void gw_attach_stop(struct gw_attach *a)
{
	a->ending = 1;
	gw_attach_early_discard(a->group);
	gw_workers_free(a->stager);
	a->stager = NULL;
}

void gw_attach_free(struct gw_attach *a)
{
	if (!a)
		return;
	if (a->group) {
		a->group->dead = 1;
		gw_attach_group_try_free(a->group);
	}
	gw_engine_free(a->engine);
	free(a->actions.v);
	free(a->events);
	free(a->notes);
	free(a);
}

static int can_stage(struct gw_attach *a, const struct gw_attach_patch *p, struct gw_diag *why)
{
	enum gw_engine_state s = gw_engine_state(a->engine);
	const uint8_t *run = a->group && a->group->table ? gw_table_run(a->group->table) : p->run, *base_run = run;
	uint64_t base = gw_engine_staged(a->engine);

	if (s == GW_ENGINE_DETACHED || (s == GW_ENGINE_PROVING && gw_engine_served(a->engine) == GW_VERSION_NONE))
		return gw_diag_set(why, GW_ENOTREADY,
				   "no engine is attached and verified; start the engine, then try again");
	if (s == GW_ENGINE_POISONED && !p->anchor)
		return gw_diag_set(why, GW_EPOISONED, "the engine is poisoned (%s); only an anchor can restore it",
				   a->last_error);
	if (s != GW_ENGINE_SERVING && s != GW_ENGINE_STAGED && s != GW_ENGINE_POISONED && s != GW_ENGINE_WAITING)
		return gw_diag_set(why, GW_EAGAIN, "the engine is %s; try again", gw_engine_state_text(s));
	if (base == GW_VERSION_NONE)
		base = gw_engine_served(a->engine);
	else
		base_run = a->group->staged->run;
	if (!p->anchor && (p->from != base || memcmp(p->from_run, base_run, sizeof p->run) != 0))
		return gw_diag_set(why, GW_EBASE, "the patch applies to version %llu, but the engine %s version %llu",
				   (unsigned long long)p->from, s == GW_ENGINE_STAGED ? "has staged" : "serves",
				   (unsigned long long)base);
	if ((p->to == gw_engine_served(a->engine) && !memcmp(p->run, run, sizeof p->run)) || p->to == GW_VERSION_NONE)
		return gw_diag_set(why, GW_EINVAL, "version %llu is already being served", (unsigned long long)p->to);
	return 0;
}

int gw_attach_stage(struct gw_attach *a, struct gw_attach_patch *p, int commit, struct gw_diag *why)
{
	struct gw_engine_event ev = {.kind = GW_EE_STAGE, .version = p->to, .anchor = p->anchor};
	int err = can_stage(a, p, why);

	assert(!a->running);
	if (!err) {
		a->patch = p;
		a->superseded = p->superseded;
		memcpy(a->asked_run, p->run, sizeof a->asked_run);
		err = gw_attach_feed(a, &ev);
		if (err) /* proving: the machine says no although its state would allow it */
			gw_diag_set(why, err = GW_EAGAIN, "the engine's weights are being verified; try again");
	}
	if (err) {
		a->patch = NULL;
		p->release(p);
		return err;
	}
	return commit ? gw_attach_commit(a, why) : 0;
}

int gw_attach_commit(struct gw_attach *a, struct gw_diag *why)
{
	struct gw_engine_event ev = {.kind = GW_EE_COMMIT};

	return gw_attach_feed(a, &ev) ? gw_diag_set(why, GW_EAGAIN,
						    "no version is staged, or a commit is already in progress") : 0;
}

int gw_attach_commit_held(struct gw_attach *a, const struct gw_attempt *attempt, struct gw_diag *why)
{
	struct gw_engine_event ev = {.kind = GW_EE_COMMIT, .hold = 1, .attempt = *attempt};

	if (gw_engine_state(a->engine) != GW_ENGINE_STAGED || gw_attach_feed(a, &ev))
		return gw_diag_set(why, GW_EAGAIN, "no version is staged, or a commit is already in progress");
	return 0;
}

int gw_attach_island(struct gw_attach *a, enum gw_decision d, int err)
{
	struct gw_engine_event ev = {.kind = GW_EE_ISLAND, .decision = d, .err = err};

	return gw_attach_feed(a, &ev);
}

int gw_attach_go(struct gw_attach *a)
{
	struct gw_engine_event ev = {.kind = GW_EE_GO};

	return gw_attach_feed(a, &ev);
}

int gw_attach_wait(struct gw_attach *a)
{
	struct gw_engine_event ev = {.kind = GW_EE_WAIT};

	return gw_attach_feed(a, &ev);
}

int gw_attach_unstage(struct gw_attach *a)
{
	struct gw_engine_event ev = {.kind = GW_EE_UNSTAGE};

	return gw_attach_feed(a, &ev);
}

int gw_attach_reload(struct gw_attach *a, const uint8_t run[16], uint64_t version, const char *folder, const char *text,
		     struct gw_diag *why)
{
	struct gw_engine_event ev = {.kind = GW_EE_RELOAD, .version = version};

	if (folder[0] != '/' || strlen(folder) > 511)
		return gw_diag_set(why, GW_EINVAL,
				   "cannot ask the engine to load the directory %s: the path is too long or not "
				   "absolute",
				   folder);
	if (a->group)
		a->group->no_slice_until_ns = gw_loop_now_ns(a->loop) + RELOAD_RETRY_MAX_NS;
	/* The engine may free its memory as soon as it is told. */
	if (gw_attach_cancel_early(a) || (a->group && a->group->is_reading_slice))
		return gw_diag_set(why, GW_EAGAIN, "the engine's weights are being read; try again");
	memcpy(a->reload.run, run, sizeof a->reload.run);
	memcpy(a->asked_run, run, sizeof a->asked_run);
	a->reload.version = version;
	a->reload.path = (struct gw_text){.p = folder, .n = strlen(folder)};
	a->reload.text = (struct gw_text){.p = text, .n = strnlen(text, 511)};
	return gw_attach_feed(a, &ev) ? gw_diag_set(why, GW_EAGAIN, "the engine is %s; try again",
						    gw_engine_state_text(gw_engine_state(a->engine))) : 0;
}

int gw_attach_scrub(struct gw_attach *a, struct gw_diag *why)
{
	struct gw_engine_event ev = {.kind = GW_EE_SCRUB};

	if (a->scrubbing)
		return 0;
	if (gw_attach_feed(a, &ev))
		return gw_diag_set(why, GW_EAGAIN,
				   "the engine is %s; its weights can be verified again only while it is serving",
				   gw_engine_state_text(gw_engine_state(a->engine)));
	a->scrubbing = 1;
	return 0;
}

void gw_attach_forget_gone(struct gw_attach *a)
{
	if (!a->group)
		a->last_error[0] = 0;
}

/* Until all ranks are there, an engine with loader copies is taken to have one such rank for each worker. */
static void count_workers(const struct gw_attach_group *g, struct gw_attach_status *s)
{
	uint32_t declared = 0, loaders = 0;

	for (uint32_t i = 0; i < g->ranks; i++) {
		const struct gw_attach_conn *c = g->conns[i];

		if (!c)
			continue;
		declared++;
		if (gw_decl_info(c->decl)->loader_copies)
			loaders++;
		else
			s->workers += c->peer && !c->let_go;
	}
	s->workers_wanted = loaders && declared < g->ranks ? g->ranks / 2 : g->ranks - loaders;
}

void gw_attach_status(const struct gw_attach *a, struct gw_attach_status *s)
{
	const struct gw_attach_group *g = a->group;

	memset(s, 0, sizeof *s);
	s->state = gw_engine_state(a->engine);
	s->holds = gw_engine_served(a->engine);
	s->forgotten = g && s->state == GW_ENGINE_POISONED ? g->forgotten : GW_VERSION_NONE;
	s->waits = gw_engine_waits(a->engine);
	s->served = s->waits ? GW_VERSION_NONE : s->holds;
	s->let_go_ns = a->let_go_ns;
	s->may_compute = a->computing > 0;
	s->staged = gw_engine_staged(a->engine);
	s->ranks = gw_engine_ranks(a->engine);
	s->ranks_wanted = gw_engine_ranks_wanted(a->engine);
	s->last_apply_ns = a->last_apply_ns;
	s->last_pause_ns = a->last_pause_ns;
	s->commits = a->commits;
	s->last_records = a->last_records;
	memcpy(s->last_error, a->last_error, sizeof s->last_error);
	if (!g)
		return;
	s->proven = g->bytes.verified_tensors;
	s->opaque = g->bytes.unverified_tensors;
	s->must_load = s->state == GW_ENGINE_POISONED && g->must_load;
	s->outdated = s->state == GW_ENGINE_POISONED && g->files.outdated[0];
	s->bytes = g->bytes;
	if (s->holds == GW_VERSION_NONE)
		s->bytes = (struct gw_weight_bytes){.unverified = g->bytes.in_place + g->bytes.by_loader + g->bytes.unverified};
	count_workers(g, s);
	memcpy(s->instance, g->instance, sizeof s->instance);
	if (g->staged)
		memcpy(s->staged_run, g->staged->run, sizeof s->staged_run);
	if (g->table)
		memcpy(s->run, gw_table_run(g->table), 16);
	for (uint32_t i = 0; i < g->ranks; i++)
		if (g->conns[i]) {
			const struct gw_decl_info *d = gw_decl_info(g->conns[i]->decl);

			snprintf(s->engine, sizeof s->engine, "%s %s", d->engine, d->engine_version);
			s->keeps_kv_cache |= d->keeps_kv_cache;
			s->went_on |= d->computes;
			if (d->address[0])
				memcpy(s->address, d->address, sizeof s->address);
			s->may_compute |= d->computes && s->holds == GW_VERSION_NONE && s->state != GW_ENGINE_POISONED;
		}
}
