#include "engine/stage.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "base/names.h"
#include "base/num.h"
#include "engine/map.h"
#include "engine/stage_ahead.h"
#include "engine/stage_batch.h"

struct staging {
	struct gw_stage *s;
	struct gw_refusal *no;
	uint32_t ranks;
	struct gw_list_build **builds; /* one a rank */
	struct gw_overlay *over;       /* one a rank, or NULL */
	struct gw_ahead *ahead;        /* what devices decode themselves */
	struct gw_stage_batch *batch;
	struct gw_patch_info info;
	const struct gw_patch_tensor **named; /* for each tensor of the plan; NULL if the patch leaves it alone */
	const struct gw_plan_tensor **held;   /* for each tensor of the patch; NULL if no rank mentions it */
	const struct gw_plan_tensor **pending; /* those of the plan that are yet to be staged; NULL for the others */
	const struct gw_plan_tensor **round; /* the tensors that are staged now */
};

/* --- what may not be patched in place --- */

static int same_everywhere(const struct gw_stage *s, const struct gw_patch_tensor *p)
{
	const struct gw_table_row *r = s->base ? gw_table_find(s->base, p->name) : NULL;

	return p->kind == GW_TENSOR_WHOLE && !s->unknown && r && gw_table_row_is(r, p->dtype, p->rank, p->shape) &&
	       memcmp(gw_table_print(s->base, r), p->print_new, sizeof p->print_new) == 0;
}

static int check_patched(const struct staging *g, struct gw_refusal *no)
{
	const struct gw_stage *s = g->s;

	for (uint32_t i = 0; i < g->info.tensors; i++) {
		const struct gw_patch_tensor *p = gw_patch_tensor(s->patch, i);
		const struct gw_plan_tensor *t = g->held[i];
		enum gw_opaque_reason why = t ? t->opaque : GW_OPAQUE_UNMAPPED;

		if (why == GW_OPAQUE_NONE || why == GW_OPAQUE_UNUSED || same_everywhere(s, p))
			continue;
		return gw_refuse(no, GW_EOPAQUE, p->name,
				 "tensor %s changes in version %llu and cannot be patched in place: %s; the engine must reload",
				 p->name, (unsigned long long)s->to, gw_opaque_text(why));
	}
	return 0;
}

/* Tensors that lie in the same memory stay alike. */
static int check_tied(const struct gw_stage *s, const struct gw_plan_tensor *t, const struct gw_table_row *r,
		      struct gw_refusal *no)
{
	for (size_t i = 0; i < t->window_n; i++) {
		const struct gw_plan_window *twin = t->windows[i].twin;
		const struct gw_table_row *other = twin && twin->tensor != t ? gw_table_find(s->table, twin->tensor->name) : NULL;

		if (other && memcmp(gw_table_print(s->table, r), gw_table_print(s->table, other), 2 * sizeof(uint64_t)))
			return gw_refuse(no, GW_EOPAQUE, t->name,
					 "tensors %s and %s are tied in rank %u's memory but differ in version %llu; "
					 "the engine must reload",
					 t->name, twin->tensor->name, twin->rank, (unsigned long long)s->to);
	}
	return 0;
}

/* Every mapped tensor is there after the patch, as the engine holds it. */
static int check_kept(void *arg, size_t from, size_t to)
{
	const struct gw_stage *s = ((struct staging *)arg)->s;
	struct gw_refusal *no = ((struct staging *)arg)->no;

	for (size_t i = from, near = 0; i < to; i++) {
		const struct gw_plan_tensor *t = gw_plan_tensor(s->plan, (uint32_t)i);
		const struct gw_table_row *r = gw_table_seek(s->table, t->name, &near);

		if (t->opaque != GW_OPAQUE_NONE)
			continue;
		if (r && gw_table_row_is(r, t->dtype, t->dims, t->shape)) {
			int err = check_tied(s, t, r, no);

			if (err)
				return err;
			continue;
		}
		return gw_refuse(no, GW_EOPAQUE, t->name, "tensor %s %s in version %llu; the engine must reload", t->name,
				 r ? "has a different dtype or shape" : "is removed", (unsigned long long)s->to);
	}
	return 0;
}

/* --- tensors --- */

/* The plan's tensor of p's companion, which is held as the tensor itself is. */
static int find_companion(struct staging *g, const struct gw_patch_tensor *p, const struct gw_plan_tensor **out,
			  struct gw_refusal *no)
{
	const struct gw_patch_tensor *c = p ? p->companion : NULL;
	int err;

	*out = c ? g->held[c - gw_patch_tensor(g->s->patch, 0)] : NULL;
	if (!c || (*out && (*out)->opaque == GW_OPAQUE_NONE))
		return 0;
	err = gw_stage_batch_flush(g->batch); /* what is wrong with an earlier tensor comes first */
	if (err)
		return err;
	return gw_refuse(no, GW_EOPAQUE, p->name,
			 "tensor %s cannot be decoded: it depends on tensor %s, which the engine does not hold", p->name,
			 c->name);
}

static int run_tensor(struct staging *g, const struct gw_stage_tile *tile, struct gw_refusal *no)
{
	const struct gw_plan_tensor *t = tile->tensor;
	const struct gw_patch_tensor *p = tile->patch;
	int whole = p && p->kind == GW_TENSOR_WHOLE;
	const struct gw_plan_tensor *companion;
	struct gw_tiling tiling = {.count = whole ? p->blob.chunks : 0};
	int err = find_companion(g, p, &companion, no);

	if (err || t->elements == 0)
		return err;
	if (p && !whole)
		tiling = p->tiling;
	else if (!whole)
		err = gw_tiling_init(&tiling, t->dtype, t->dims, t->shape, 0);
	if (err)
		return gw_refuse(no, err, t->name, "tensor %s: %s", t->name, gw_err_text(err));
	return gw_stage_batch_add(g->batch, tile, companion, &tiling);
}

static int staged_places(const struct staging *g, const struct gw_plan_tensor *t)
{
	for (size_t i = 0; g->over && i < t->part_n; i++) {
		const struct gw_plan_window *p = &t->parts[i];
		uint64_t first, last;

		gw_window_bytes(&p->w, &first, &last);
		if (gw_overlay_touches(&g->over[p->rank], p->w.segment, first, last))
			return 1;
	}
	return 0;
}

/* Where nobody knows what memory holds, copies may differ from their owners: each window is compared by itself. */
static int run_windows(void *arg, const struct gw_plan_tensor *t, const struct gw_hot *hot, const struct gw_ready_tile *ready)
{
	struct staging *g = arg;
	struct gw_stage_tile tile = {.stage = g->s, .over = g->over, .tensor = t, .hot = hot, .ready = ready};
	int err = 0;

	if (g->s->arriving && g->s->arriving->cancelled)
		return GW_EINTR;
	tile.patch = g->named[t - gw_plan_tensor(g->s->plan, 0)];
	if (!g->s->unknown)
		return run_tensor(g, &tile, g->no);
	for (size_t i = 0; !err && i < t->window_n; i++) {
		tile.only = &t->windows[i];
		err = run_tensor(g, &tile, g->no);
	}
	return err;
}

static int flush_batch(void *arg)
{
	return gw_stage_batch_flush(((struct staging *)arg)->batch);
}

/* Whether the bytes of that tensor, which may be NULL, and of its companion are verified. */
static int has_arrived(const struct gw_arriving *a, const struct gw_patch_tensor *p)
{
	for (; a && p; p = p->companion)
		if (p->coded_bytes &&
		    !a->is_verified(a->ctx, p->kind == GW_TENSOR_WHOLE ? p->blob.at[0] : p->tile_at[0], p->coded_bytes))
			return 0;
	return 1;
}

/*
 * A GPU takes almost as long for a few tiles as for thousands, and the ranks of an engine wait for each other. If each small
 * part of a patch were staged as it came, some rank would hold up the engine nearly all the time. So a round waits until it
 * has a full lot for every rank, or half of what is left. The last rounds are small, so that little follows the last piece.
 */
static int is_worth_a_round(const struct staging *g, size_t count)
{
	enum { LEAST_SHARE = 16 };
	const uint64_t lot = gw_ahead_lot_bytes(g->ahead);
	uint64_t ready = 0, missing = 0, all = 0;

	if (!lot || !g->s->arriving)
		return 1;
	for (uint32_t i = 0; i < g->info.tensors; i++)
		all += gw_patch_tensor(g->s->patch, i)->coded_bytes;
	for (size_t i = 0; i < count; i++) {
		const struct gw_patch_tensor *p = g->pending[i] ? g->named[g->pending[i] - gw_plan_tensor(g->s->plan, 0)] : NULL;

		if (p)
			*(has_arrived(g->s->arriving, p) ? &ready : &missing) += p->coded_bytes;
	}
	return !missing || ready >= gw_min_u64(lot, gw_max_u64(missing, all / LEAST_SHARE));
}

/* Global scales are wide too, but the host can stage them while the devices decode the rest. */
static int is_unquantised(const struct gw_plan_tensor *t)
{
	return t->width > 1 && t->elements > 1;
}

/* Stages those of the *count pending tensors that have arrived, and leaves the others pending. */
static int run_round(struct staging *g, size_t *count, int only_unquantised)
{
	const struct gw_arriving *arriving = g->s->arriving;
	const struct gw_plan_tensor *first = *count ? gw_plan_tensor(g->s->plan, 0) : NULL;
	size_t ready = 0, left = 0;

	for (size_t i = 0; i < *count; i++) {
		const struct gw_plan_tensor *t = g->pending[i];

		if (t && (!only_unquantised || is_unquantised(t)) && has_arrived(arriving, g->named[t - first]))
			g->round[ready++] = t;
		else if (t)
			g->pending[left++] = t;
	}
	*count = left;
	return gw_ahead_run(g->ahead, g->round, ready);
}

/* Finds some of the plan's tensors in the patch and the new table. Nothing looks them up by name after this. */
static int match_tensors(void *arg, size_t from, size_t to)
{
	const struct staging *g = arg;
	const struct gw_patch_tensor *rows = g->info.tensors ? gw_patch_tensor(g->s->patch, 0) : NULL;

	for (size_t i = from, near = 0; i < to; i++) {
		const struct gw_plan_tensor *t = gw_plan_tensor(g->s->plan, (uint32_t)i);

		g->named[i] = gw_names_seek(rows, g->info.tensors, sizeof *rows, t->name, &near);
		if (g->named[i])
			g->held[g->named[i] - rows] = t;
		if (t->opaque == GW_OPAQUE_NONE && (g->named[i] || staged_places(g, t)))
			g->pending[i] = t;
	}
	return 0;
}

static int run_tensors(struct staging *g, struct gw_refusal *no)
{
	struct gw_stage *s = g->s;
	size_t count = gw_plan_tensors(s->plan);
	int err = gw_pool_ranges(s->pool, count, match_tensors, g);

	if (!err)
		err = check_patched(g, no);
	if (!err && gw_pool_ranges(s->pool, count, check_kept, &(struct staging){.s = s}))
		err = check_kept(g, 0, count); /* One thread finds the first fault again, and describes it. */
	if (err)
		return err;
	do {
		const int is_due = is_worth_a_round(g, count);

		/* A batch lasts as long as its slowest tile. Those of unquantised tensors have fifty times the changes of the others,
		 * and would hold up every batch if they were spread over all lots. */
		err = is_due && gw_ahead_keeps(g->ahead) ? run_round(g, &count, 1) : 0;
		if (!err && is_due)
			err = run_round(g, &count, 0);
		if (!err && count)
			err = s->arriving->wait(s->arriving->ctx);
	} while (!err && count);
	return err;
}

/* --- all of it --- */

static int init_overlay(void *arg, size_t rank, unsigned worker)
{
	const struct staging *g = arg;

	(void)worker;
	return gw_overlay_init(&g->over[rank], g->s->over[rank]);
}

static int init(struct staging *g)
{
	struct gw_stage *s = g->s;
	int err = 0;

	g->ranks = gw_plan_ranks(s->plan);
	g->builds = calloc(g->ranks, sizeof *g->builds);
	if (s->over)
		g->over = calloc(g->ranks, sizeof *g->over);
	gw_patch_info(s->patch, &g->info);
	g->held = calloc((size_t)g->info.tensors + 1, sizeof(struct gw_plan_tensor *));
	g->named = calloc((size_t)gw_plan_tensors(s->plan) + 1, sizeof(struct gw_patch_tensor *));
	g->pending = calloc((size_t)gw_plan_tensors(s->plan) + 1, sizeof(struct gw_plan_tensor *));
	g->round = calloc((size_t)gw_plan_tensors(s->plan) + 1, sizeof(struct gw_plan_tensor *));
	if (!g->builds || !g->held || !g->named || !g->pending || !g->round || (s->over && !g->over))
		return GW_ENOMEM;
	for (uint32_t i = 0; !err && i < g->ranks; i++)
		err = gw_list_build_new(&g->builds[i], s->mem[i], s->run, s->from, s->to, s->list_max_bytes);
	if (!err && s->over)
		err = s->pool->run(s->pool, g->ranks, init_overlay, g);
	if (!err)
		err = gw_stage_batch_new(&g->batch, s, g->builds, g->no);
	return err ? err : gw_ahead_new(&g->ahead, s, (struct gw_ahead_user){g, run_windows, flush_batch}, g->over, g->named, g->held);
}

static void fini(struct staging *g, int has_failed)
{
	for (uint32_t i = 0; i < g->ranks; i++) {
		if (g->builds)
			gw_list_build_free(g->builds[i]);
		if (g->over)
			gw_overlay_free(&g->over[i]);
	}
	gw_stage_batch_free(g->batch);
	gw_ahead_free(g->ahead, has_failed);
	free(g->held);
	free(g->named);
	free(g->pending);
	free(g->round);
	free(g->builds);
	free(g->over);
}

int gw_stage_make_table(struct gw_stage *s, struct gw_refusal *no)
{
	struct gw_diag why = {""};
	int err;

	memset(no, 0, sizeof *no);
	s->table = NULL;
	err = gw_table_patched(s->pool, s->base, s->patch, s->run, s->to, &s->table, &why);
	return err ? gw_refuse(no, err, NULL, "%s", why.text[0] ? why.text : gw_err_text(err)) : 0;
}

int gw_stage_make_lists(struct gw_stage *s, struct gw_refusal *no)
{
	struct staging g = {.s = s, .no = no};
	struct gw_diag why = {""};
	int err;

	for (uint32_t i = 0; s->over && i < gw_plan_ranks(s->plan); i++)
		assert(!s->discards_kept && !s->over[i]->kept);
	s->records = 0;
	err = init(&g);
	if (!err)
		err = run_tensors(&g, no);
	for (uint32_t i = 0; !err && i < g.ranks; i++)
		gw_list_name_kept(g.builds[i], gw_ahead_kept_name(g.ahead, i));
	if (!err)
		err = gw_lists_finish(g.builds, g.ranks, s->pool, s->lists, &why);
	fini(&g, err != 0);
	if (err)
		gw_refuse(no, err, NULL, "%s", why.text[0] ? why.text : gw_err_text(err));
	return err;
}

int gw_stage_run(struct gw_stage *s, struct gw_refusal *no)
{
	int err = gw_stage_make_table(s, no);

	if (!err)
		err = gw_stage_make_lists(s, no);
	if (err) {
		gw_table_free(s->table);
		s->table = NULL;
	}
	return err;
}
