#include "engine/stage_batch.h"

#include <stdlib.h>
#include <string.h>

#include "base/num.h"
#include "engine/stage_put.h"

enum {
	/* A batch is flushed when it reaches one of these for each worker. Every flush wakes all workers twice. */
	TASKS_PER_WORKER = 32,
	RANGES_PER_WORKER = 128,
	RECORDS_PER_WORKER = 512 * 1024,
	/* A task takes tiles until it reaches one of these. The number of records is an estimate that bounds memory. */
	TASK_RANGES = 16,
	TASK_ELEMENTS = 1024 * 1024,
	TASK_RECORDS = 32 * 1024,
};

/* Consecutive tiles of one tensor. */
struct range {
	struct gw_stage_tile first;
	struct gw_tiling tiling;
	struct gw_hot *owned; /* first.hot, in the last range of a tensor whose companion the batch has decoded */
	uint32_t end;
	uint64_t lane[2];
};

struct task {
	struct range *ranges; /* among the batch's */
	unsigned count, done; /* if done < count, that range failed */
	uint64_t elements, expected_records, records;
	const struct gw_refusal *refusal; /* of the worker that ran it */
	int err;
};

struct worker {
	struct gw_stage_worker tile;
	struct gw_stage_put put;
	struct gw_refusal refusal;
	struct gw_list_build *drafts[]; /* one for each rank, made when first needed */
};

struct gw_stage_batch {
	struct gw_stage *stage;
	struct gw_list_build *const *lists;
	struct gw_refusal *no;
	uint32_t ranks;
	struct worker **workers; /* each made by its first task */
	uint64_t lane[2];	 /* of the tiles that have run of a tensor that has not ended */
	struct task *tasks;
	struct gw_list_fragment **fragments; /* by task and rank */
	size_t task_count, task_max;
	struct range *ranges;
	size_t range_count, range_max;
	uint64_t expected_records;
	int err;
};

/* --- on the workers --- */

static int get_worker(struct gw_stage_batch *b, unsigned number, struct worker **out)
{
	struct worker *w = b->workers[number];

	if (!w) {
		w = calloc(1, sizeof *w + b->ranks * sizeof(struct gw_list_build *));
		if (!w || gw_stage_worker_init(&w->tile)) {
			free(w);
			return GW_ENOMEM;
		}
		b->workers[number] = w;
	}
	*out = w;
	return 0;
}

static int free_worker(void *arg, size_t i, unsigned worker)
{
	const struct gw_stage_batch *b = arg;
	struct worker *w = b->workers[i];

	(void)worker;
	if (!w)
		return 0;
	for (uint32_t rank = 0; rank < b->ranks; rank++)
		gw_list_build_free(w->drafts[rank]);
	gw_stage_worker_free(&w->tile);
	gw_stage_put_free(&w->put);
	free(w);
	return 0;
}

/* Chunk i of a WHOLE tensor as a rectangle. */
static void chunk_rect(const struct gw_plan_tensor *t, uint32_t i, struct gw_tile_rect *r)
{
	uint64_t per = GW_PATCH_CHUNK / t->width, first = (uint64_t)i * per, n = gw_min_u64(per, t->elements - first);

	*r = (struct gw_tile_rect){.rows = 1, .col0 = first, .cols = n, .tensor_cols = t->elements};
}

static int list_tile(struct worker *w, struct task *task, struct range *range, uint32_t i)
{
	struct gw_stage_tile tile = range->first;
	const struct gw_plan_window *windows = tile.only ? tile.only : tile.tensor->windows;
	const size_t window_count = tile.only ? 1 : tile.tensor->window_n;
	struct gw_stage_result result;
	int err;

	tile.tile = i;
	if (tile.ready && tile.patch)
		tile.ready = tile.ready[i].patched.at ? &tile.ready[i] : NULL;
	if (tile.patch && tile.patch->kind == GW_TENSOR_WHOLE)
		chunk_rect(tile.tensor, tile.tile, &tile.rect);
	else if (tile.over || tile.ready || gw_tile_mode(tile.stage->patch, tile.patch, tile.tile) != GW_MODE_NONE)
		gw_tiling_rect(&range->tiling, tile.tile, &tile.rect);
	else
		return 0; /* Neither the patch nor a staged list changes it. */
	gw_stage_fold_rect(tile.tensor, &tile.rect);
	err = gw_stage_tile_run(&tile, &w->tile, &result);
	range->lane[0] += result.lane[0];
	range->lane[1] += result.lane[1];
	for (size_t k = 0; !err && result.n && k < window_count; k++) {
		struct gw_list_build **draft = &w->drafts[windows[k].rank];

		err = *draft ? 0 : gw_list_draft_new(draft);
		if (!err)
			err = gw_stage_put(&w->put, &windows[k], &result, *draft, &task->records, &w->refusal);
	}
	return err;
}

/* What devices have kept will be written, so it must add to the fingerprint what the tile does. */
static int stage_tile(struct worker *w, struct task *task, struct range *range, uint32_t i)
{
	const struct gw_ready_tile *ready = range->first.ready && range->first.patch ? &range->first.ready[i] : NULL;
	uint64_t lane[2];
	int err = 0;

	if (!ready || !ready->kept.ranks)
		return list_tile(w, task, range, i);
	for (int k = 0; k < 2; k++)
		lane[k] = range->lane[k] + ready->kept.lane[k];
	if (ready->is_kept_everywhere) {
		memcpy(range->lane, lane, sizeof lane);
		task->records += ready->kept.changes;
	} else {
		err = list_tile(w, task, range, i);
	}
	return err ? err : ready->kept.disagree || memcmp(range->lane, lane, sizeof lane) != 0 ? GW_EFINGERPRINT : 0;
}

static int run_task(void *arg, size_t i, unsigned worker)
{
	struct gw_stage_batch *b = arg;
	struct task *task = &b->tasks[i];
	struct worker *w;

	task->err = get_worker(b, worker, &w);
	if (task->err)
		return task->err;
	task->refusal = &w->refusal;
	while (!task->err && task->done < task->count) {
		struct range *range = &task->ranges[task->done];

		for (uint32_t k = range->first.tile; !task->err && k < range->end; k++)
			task->err = stage_tile(w, task, range, k);
		task->done += !task->err;
	}
	for (uint32_t rank = 0; !task->err && rank < b->ranks; rank++)
		if (w->drafts[rank])
			task->err = gw_list_cut(w->drafts[rank], &b->fragments[i * b->ranks + rank]);
	return task->err;
}

static int fill_lists(void *arg, size_t i, unsigned worker)
{
	const struct gw_stage_batch *b = arg;
	struct gw_list_fragment **fragments = &b->fragments[i * b->ranks];

	(void)worker;
	for (uint32_t rank = 0; rank < b->ranks; rank++) {
		if (fragments[rank])
			gw_list_fill(b->lists[rank], fragments[rank]);
		free(fragments[rank]);
		fragments[rank] = NULL;
	}
	return 0;
}

/* --- on the caller --- */

/* The patch's bytes were verified, so a tile that does not decode has another base. */
static int refuse_tensor(const struct gw_stage_batch *b, const char *name, int err)
{
	if (err != GW_EDIGEST)
		return gw_refuse(b->no, err, name, "tensor %s: %s", name, gw_err_text(err));
	return gw_refuse(b->no, GW_EBASE, name,
			 "tensor %s: the elements that the patch changes do not match version %llu in the engine's "
			 "memory",
			 name, (unsigned long long)b->stage->from);
}

/* Checks the fingerprint if the range ends its tensor. */
static int take_range(struct gw_stage_batch *b, struct range *range)
{
	const struct gw_patch_tensor *p = range->end == range->tiling.count ? range->first.patch : NULL;

	gw_hot_free(range->owned);
	range->owned = NULL;
	for (int k = 0; k < 2; k++)
		b->lane[k] = range->lane[k] + (range->first.tile ? b->lane[k] : 0);
	/* The tiles of a changed tensor say what is added to the old fingerprint. */
	for (int k = 0; p && k < 2; k++)
		if (b->lane[k] + (p->kind == GW_TENSOR_CHANGED ? p->print_old[k] : 0) != p->print_new[k])
			return gw_refuse(b->no, GW_EFINGERPRINT, p->name,
					 "tensor %s: patching the weights in memory does not give the fingerprint of "
					 "version %llu",
					 p->name, (unsigned long long)b->stage->to);
	return 0;
}

/* This is slow, and only for a companion that was not decoded ahead. Mostly it finds out why. */
static int decode_companion(struct gw_stage_batch *b, const struct gw_stage_tile *common,
			    const struct gw_plan_tensor *companion, struct gw_hot **hot)
{
	const struct gw_patch_tensor *c = common->patch->companion;
	struct gw_stage_tile tile = {.stage = b->stage, .over = common->over, .tensor = companion, .patch = c};
	struct worker *w = NULL;
	int err = get_worker(b, 0, &w) ? GW_ENOMEM : gw_patch_hot_new(hot, b->stage->patch, c);

	for (; !err && tile.tile < c->tiles; tile.tile++) {
		if (gw_tile_mode(b->stage->patch, c, tile.tile) == GW_MODE_NONE)
			continue;
		gw_tiling_rect(&c->tiling, tile.tile, &tile.rect);
		gw_stage_fold_rect(companion, &tile.rect);
		err = gw_stage_tile_hot(&tile, &w->tile, *hot, &(struct gw_tile_changes){0});
	}
	return err ? refuse_tensor(b, companion->name, err) : 0;
}

/* Adds up what a task found, and reserves room for its fragments. */
static int take_task(struct gw_stage_batch *b, size_t i)
{
	const struct task *task = &b->tasks[i];
	const struct range *last = &task->ranges[task->done - (task->done == task->count)];
	int err = 0;

	for (uint32_t rank = 0; i + 1 < b->task_count && rank < b->ranks; rank++)
		if (b->fragments[(i + 1) * b->ranks + rank])
			__builtin_prefetch(b->fragments[(i + 1) * b->ranks + rank], 1);
	for (unsigned k = 0; !err && k < task->done; k++)
		err = take_range(b, &task->ranges[k]);
	if (err)
		return err;
	err = task->err;
	if (err && task->refusal && task->refusal->err)
		*b->no = *task->refusal;
	for (uint32_t rank = 0; !err && rank < b->ranks; rank++)
		if (b->fragments[i * b->ranks + rank])
			err = gw_list_reserve(b->lists[rank], b->fragments[i * b->ranks + rank]);
	b->stage->records += task->records;
	return err ? refuse_tensor(b, last->first.tensor->name, err) : 0;
}

int gw_stage_batch_flush(struct gw_stage_batch *b)
{
	struct gw_pool *pool = b->stage->pool;
	int err;

	if (b->err || !b->task_count)
		return b->err;
	err = pool->run(pool, b->task_count, run_task, b);
	/* Every task before the first that failed has run, so take_task meets that one first. */
	for (size_t i = 0; !b->err && i < b->task_count; i++)
		b->err = take_task(b, i);
	if (!b->err)
		b->err = err ? err : pool->run(pool, b->task_count, fill_lists, b);
	if (!b->err)
		b->expected_records = b->task_count = b->range_count = 0;
	return b->err;
}

static int is_full(const struct task *task)
{
	return task->count == TASK_RANGES || task->elements >= TASK_ELEMENTS || task->expected_records >= TASK_RECORDS;
}

static int has_room_for_task(const struct gw_stage_batch *b)
{
	return b->task_count < b->task_max && b->range_count + TASK_RANGES <= b->range_max &&
	       b->expected_records < (uint64_t)b->stage->pool->width * RECORDS_PER_WORKER;
}

static int add_tiles(struct gw_stage_batch *b, struct range range)
{
	/* These are for an average tile. One that is decoded costs little besides its records. */
	const uint32_t tiles = range.tiling.count;
	const uint64_t elements = gw_div(range.first.tensor->elements, tiles) / (range.first.ready ? 32 : 1) + 1;
	const uint64_t records = (range.first.patch ? gw_div(range.first.patch->changed, tiles) : 0) + 1;

	for (uint64_t count; range.end < tiles; range.first.tile = range.end) {
		struct task *task;

		if (!b->task_count || is_full(&b->tasks[b->task_count - 1])) {
			int err = has_room_for_task(b) ? 0 : gw_stage_batch_flush(b);

			if (err)
				return err;
			b->tasks[b->task_count++] = (struct task){.ranges = b->ranges + b->range_count};
		}
		task = &b->tasks[b->task_count - 1];
		count = 1 + gw_min_u64(gw_div(TASK_ELEMENTS - task->elements, elements),
				       gw_div(TASK_RECORDS - task->expected_records, records));
		count = gw_min_u64(count, tiles - range.end);
		range.end += (uint32_t)count;
		b->ranges[b->range_count++] = range;
		b->expected_records += count * records;
		task->count++;
		task->elements += count * elements;
		task->expected_records += count * records;
	}
	return 0;
}

int gw_stage_batch_add(struct gw_stage_batch *b, const struct gw_stage_tile *common,
		       const struct gw_plan_tensor *companion, const struct gw_tiling *tiling)
{
	struct range all = {.first = *common, .tiling = *tiling};
	struct gw_hot *hot = NULL;
	int err = companion && !common->hot ? decode_companion(b, common, companion, &hot) : 0;

	all.first.hot = hot ? hot : common->hot;
	if (!err)
		err = add_tiles(b, all);
	if (!err && hot)
		b->ranges[b->range_count - 1].owned = hot;
	else
		gw_hot_free(hot);
	return err;
}

int gw_stage_batch_new(struct gw_stage_batch **out, struct gw_stage *s, struct gw_list_build *const *lists,
		       struct gw_refusal *no)
{
	struct gw_stage_batch *b = calloc(1, sizeof *b);

	if (!b)
		return GW_ENOMEM;
	*b = (struct gw_stage_batch){.stage = s, .lists = lists, .no = no, .ranks = gw_plan_ranks(s->plan)};
	b->task_max = (size_t)s->pool->width * TASKS_PER_WORKER;
	b->range_max = (size_t)s->pool->width * RANGES_PER_WORKER;
	b->workers = calloc(s->pool->width, sizeof(struct worker *));
	b->tasks = reallocarray(NULL, b->task_max, sizeof *b->tasks);
	b->ranges = reallocarray(NULL, b->range_max, sizeof *b->ranges);
	b->fragments = calloc(b->task_max * b->ranks, sizeof(struct gw_list_fragment *));
	if (!b->workers || !b->tasks || !b->ranges || !b->fragments) {
		gw_stage_batch_free(b);
		return GW_ENOMEM;
	}
	*out = b;
	return 0;
}

void gw_stage_batch_free(struct gw_stage_batch *b)
{
	if (!b)
		return;
	/* Unmapping the scratch memory of many workers takes milliseconds. */
	if (b->workers)
		(void)b->stage->pool->run(b->stage->pool, b->stage->pool->width, free_worker, b);
	for (size_t i = 0; i < b->task_count * b->ranks; i++)
		free(b->fragments[i]);
	for (size_t i = 0; i < b->range_count; i++)
		gw_hot_free(b->ranges[i].owned);
	free(b->workers);
	free(b->tasks);
	free(b->ranges);
	free(b->fragments);
	free(b);
}
