#include "engine/stage_ahead.h"

#include <stdlib.h>
#include <string.h>

#include "base/num.h"
#include "engine/map.h"
#include "patch/codec/body.h"

enum { TILES = 4096 }; /* at a time, or a tensor's */

struct entry {
	const struct gw_plan_tensor *tensor;
	uint32_t tile, rank, index; /* of those that the rank's device is asked for */
	uint32_t base;              /* gw_body_base of what it is made from */
};

/* What one rank's device is asked for, and its answer. */
struct request {
	struct gw_dev_tile *tiles;
	struct gw_tile_changes *changes; /* of each */
	uint32_t n, cap;
	void *memory, *block; /* the device's list; where the changes lie */
	const struct gw_list_header *list;
};

struct gw_ahead {
	const struct gw_stage *s;
	const struct gw_overlay *over;
	const struct gw_model *model; /* of the tiles at hand */
	struct request *ranks;
	struct entry *entries; /* by tensor and tile */
	size_t n, cap, next;
	uint32_t to; /* the first tensor of the plan that was not looked at */
};

int gw_ahead_new(struct gw_ahead **out, const struct gw_stage *s, const struct gw_overlay *over)
{
	uint32_t ranks = gw_plan_ranks(s->plan), able = 0;
	struct gw_ahead *a;

	*out = NULL;
	for (uint32_t i = 0; i < ranks; i++)
		able += s->ranks[i].dev.ops->decode != NULL;
	if (!able || s->unknown)
		return 0;
	a = calloc(1, sizeof *a);
	if (!a)
		return GW_ENOMEM;
	a->s = s;
	a->over = over;
	a->ranks = calloc(ranks, sizeof *a->ranks);
	if (!a->ranks) {
		free(a);
		return GW_ENOMEM;
	}
	*out = a;
	return 0;
}

static void forget(struct gw_ahead *a)
{
	for (uint32_t i = 0; i < gw_plan_ranks(a->s->plan); i++) {
		struct request *r = &a->ranks[i];

		free(r->memory);
		free(r->block);
		r->memory = r->block = NULL;
		r->n = 0;
	}
	a->n = a->next = 0;
	a->model = NULL;
}

void gw_ahead_free(struct gw_ahead *a)
{
	if (!a)
		return;
	forget(a);
	for (uint32_t i = 0; i < gw_plan_ranks(a->s->plan); i++) {
		free(a->ranks[i].tiles);
		free(a->ranks[i].changes);
	}
	free(a->ranks);
	free(a->entries);
	free(a);
}

/* --- what to ask for --- */

/* A tile's pieces as one window: one rectangle, or lines that follow each other in memory. */
struct joining {
	struct gw_dev_window w;
	uint64_t elements; /* joined so far */
};

static int join(void *ctx, const struct gw_dev_window *piece, uint64_t tile_at)
{
	struct joining *j = ctx;
	int follows = j->elements == tile_at && piece->rows == 1 && j->w.rows == 1 && piece->col_pitch == j->w.width &&
		      piece->base == j->w.base + j->w.cols * j->w.width;

	if (!j->elements)
		j->w = *piece;
	else if (follows)
		j->w.cols += piece->cols;
	else
		return 1;
	j->elements += piece->rows * piece->cols;
	return 0;
}

/* Whether one rank holds the tile whole, as one window that no staged list touches. */
static int whole_somewhere(const struct gw_ahead *a, const struct gw_plan_tensor *t, const struct gw_tile_rect *rect,
			   uint32_t *rank, struct gw_dev_window *w)
{
	for (size_t i = 0; i < t->part_n; i++) {
		const struct gw_plan_part *p = &t->parts[i];
		struct joining j = {.elements = 0};
		uint64_t first, last;

		if (p->owner >= 0 || p->w.layout || !a->s->ranks[p->rank].dev.ops->decode ||
		    gw_window_in_tile(&p->w, rect, join, &j) || j.elements != rect->rows * rect->cols)
			continue;
		gw_window_bytes(&j.w, &first, &last);
		*rank = p->rank;
		*w = j.w;
		return !a->over || !gw_overlay_touches(&a->over[p->rank], j.w.segment, first, last);
	}
	return 0;
}

static int room(struct gw_ahead *a, struct request *r)
{
	uint32_t cap = r->cap ? r->cap * 2 : 256;
	struct gw_tile_changes *c;
	struct gw_dev_tile *t;

	if (a->n == a->cap) {
		size_t more = a->cap ? a->cap * 2 : 256;
		struct entry *v = reallocarray(a->entries, more, sizeof *v);

		if (!v)
			return GW_ENOMEM;
		a->entries = v;
		a->cap = more;
	}
	if (r->n < r->cap)
		return 0;
	t = reallocarray(r->tiles, cap, sizeof *t);
	if (t)
		r->tiles = t;
	c = reallocarray(r->changes, cap, sizeof *c);
	if (c)
		r->changes = c;
	if (!t || !c)
		return GW_ENOMEM;
	r->cap = cap;
	return 0;
}

/* The tiles of a tensor that a device can take. GW_ENOMEM; 1 where its dtype is another than that of those
 * before: then it begins the next lot. */
static int collect(struct gw_ahead *a, const struct gw_plan_tensor *t, const struct gw_patch_tensor *p)
{
	for (uint32_t i = 0; i < p->tiles; i++) {
		struct gw_dev_tile tile = {.failed = 0};
		uint32_t rank, base;
		const struct gw_model *m = gw_tile_coded(a->s->patch, p, i, &tile.payload, &tile.bytes, &base);
		struct gw_tile_rect rect;
		struct request *r;
		int err;

		if (!m)
			continue;
		if (a->model && a->model != m)
			return 1;
		gw_tiling_rect(&p->tiling, i, &rect);
		if (!whole_somewhere(a, t, &rect, &rank, &tile.w))
			continue;
		a->model = m;
		r = &a->ranks[rank];
		err = room(a, r);
		if (err)
			return err;
		a->entries[a->n++] = (struct entry){t, i, rank, r->n, base};
		r->changes[r->n] = (struct gw_tile_changes){.n = 0};
		r->tiles[r->n++] = tile;
	}
	return 0;
}

/* --- the answers --- */

static void *grow(void *ctx, size_t n)
{
	struct request *r = ctx;
	void *p = realloc(r->memory, n);

	if (p)
		r->memory = p;
	return p;
}

static void count(struct gw_tile_changes *c, const struct gw_list_part *run)
{
	c->n += run->count;
}

/* Behind what is there of the tile. */
static void take(struct gw_tile_changes *c, const struct gw_list_part *run)
{
	uint32_t *at = (uint32_t *)(uintptr_t)c->at + c->n;
	size_t before = c->n * run->width, bytes = (size_t)run->count * run->width;
	uint64_t place = run->base / run->width;

	for (unsigned i = 0; i < run->count; i++)
		at[i] = (uint32_t)(place += gw_le16(run->gaps + 2 * i));
	memcpy((uint8_t *)(uintptr_t)c->old_bits + before, run->old_bits, bytes);
	memcpy((uint8_t *)(uintptr_t)c->new_bits + before, run->new_bits, bytes);
	c->n += run->count;
}

/* Runs of tiles that failed mean nothing. */
static void each_run(struct request *r, void (*each)(struct gw_tile_changes *c, const struct gw_list_part *run))
{
	for (uint32_t i = 0; i < r->list->run_count; i++) {
		struct gw_list_part run;

		if (!gw_list_part(r->list, i, &run) && run.segment < r->n && !r->tiles[run.segment].failed)
			each(&r->changes[run.segment], &run);
	}
}

/* The changes of each tile in one piece, as the coder gives them. */
static int spread(struct request *r)
{
	size_t all = 0, before = 0, width = r->tiles[0].w.width;
	uint8_t *old_bits;

	each_run(r, count);
	for (uint32_t i = 0; i < r->n; i++)
		all += r->changes[i].n;
	r->block = malloc(all * (sizeof(uint32_t) + 2 * width) + 1);
	if (!r->block)
		return GW_ENOMEM;
	old_bits = (uint8_t *)r->block + all * sizeof(uint32_t);
	for (uint32_t i = 0; i < r->n; i++) {
		size_t n = r->changes[i].n;

		r->changes[i] = (struct gw_tile_changes){.at = (uint32_t *)r->block + before,
							 .old_bits = old_bits + before * width,
							 .new_bits = old_bits + (all + before) * width};
		before += n;
	}
	each_run(r, take);
	return 0;
}

static int ask(void *arg, size_t rank, unsigned worker)
{
	struct gw_ahead *a = arg;
	struct request *r = &a->ranks[rank];
	const struct gw_rank_mem *m = &a->s->ranks[rank];
	int err;

	(void)worker;
	if (!r->n)
		return 0;
	err = m->dev.ops->decode(m->dev.dev, a->model, r->tiles, r->n, m->mem, m->segments,
				 (struct gw_list_mem){r, grow}, &r->list);
	if (!err)
		err = spread(r);
	for (uint32_t i = 0; err && i < r->n; i++)
		r->tiles[i].failed = 1; /* it costs time, nothing else */
	return 0;
}

/* The next tensors' tiles, all ranks side by side. */
static void look_ahead(struct gw_ahead *a)
{
	const struct gw_plan *plan = a->s->plan;
	int full = 0;

	forget(a);
	while (!full && a->to < gw_plan_tensors(plan) && a->n < TILES) {
		const struct gw_plan_tensor *t = gw_plan_tensor(plan, a->to);
		const struct gw_patch_tensor *p = gw_patch_find(a->s->patch, t->name);

		if (p && p->kind == GW_TENSOR_CHANGED && t->opaque == GW_OPAQUE_NONE)
			full = collect(a, t, p);
		a->to += full <= 0; /* without memory for all of it the rest is decoded otherwise */
	}
	(void)a->s->pool->run(a->s->pool, gw_plan_ranks(plan), ask, a);
}

int gw_ahead_replaces(const struct gw_ahead *a, const struct gw_plan_tensor *t)
{
	return a && a->to < gw_plan_tensors(a->s->plan) && t >= gw_plan_tensor(a->s->plan, a->to);
}

const struct gw_tile_changes *gw_ahead_tile(struct gw_ahead *a, const struct gw_plan_tensor *t, uint32_t tile)
{
	const struct gw_tile_changes *c;
	const struct entry *e;

	if (!a)
		return NULL;
	if (gw_ahead_replaces(a, t))
		look_ahead(a);
	while (a->next < a->n && (a->entries[a->next].tensor < t ||
				  (a->entries[a->next].tensor == t && a->entries[a->next].tile < tile)))
		a->next++;
	if (a->next == a->n)
		return NULL;
	e = &a->entries[a->next];
	if (e->tensor != t || e->tile != tile || a->ranks[e->rank].tiles[e->index].failed)
		return NULL;
	c = &a->ranks[e->rank].changes[e->index];
	return gw_body_base(c, t->width) == e->base ? c : NULL;
}
