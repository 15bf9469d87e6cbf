#include "engine/stage_ahead.h"

#include <stdlib.h>

#include "engine/stage_lot.h"

enum { TILE_OVERHEAD = 1024 }; /* about the bytes that describe a tile while it is decoded */

struct tensor {
	struct tensor *next; /* of the lot */
	const struct gw_patch_tensor *patch;
	struct tensor *companion;
	struct gw_hot *hot; /* its own changes, if it is a companion */
	struct gw_lot_tile *tiles; /* NULL if the tensor is not in the lot */
};

struct gw_ahead {
	const struct gw_stage *s;
	const struct gw_overlay *over;
	const struct gw_patch_tensor *const *named;
	const struct gw_plan_tensor *const *held;
	struct tensor *tensors; /* as in the plan */
	struct tensor *lot;
	size_t tile_count;
	uint64_t bytes;
	const struct gw_plan_tensor *const *next, *const *end; /* the tensors of the round that were not looked at */
	const struct tensor *entered;
	int is_unchanged; /* the tensor that was entered is not in the patch, and need not be read */
};

int gw_ahead_new(struct gw_ahead **out, const struct gw_stage *s, const struct gw_overlay *over,
		 const struct gw_patch_tensor *const *named, const struct gw_plan_tensor *const *held)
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
	*a = (struct gw_ahead){.s = s, .over = over, .named = named, .held = held};
	a->tensors = calloc((size_t)gw_plan_tensors(s->plan) + 1, sizeof *a->tensors);
	if (!a->tensors) {
		free(a);
		return GW_ENOMEM;
	}
	*out = a;
	return 0;
}

static void forget(struct gw_ahead *a)
{
	while (a->lot) {
		struct tensor *t = a->lot;

		a->lot = t->next;
		for (uint32_t i = 0; i < t->patch->tiles; i++)
			free(t->tiles[i].block);
		free(t->tiles);
		gw_hot_free(t->hot);
		*t = (struct tensor){0};
	}
	a->tile_count = a->bytes = 0;
}

void gw_ahead_free(struct gw_ahead *a)
{
	if (!a)
		return;
	forget(a);
	free(a->tensors);
	free(a);
}

static struct tensor *tensor_of(const struct gw_ahead *a, const struct gw_plan_tensor *t)
{
	return &a->tensors[t - gw_plan_tensor(a->s->plan, 0)];
}

static int may_be_unread(const struct gw_ahead *a, const struct gw_plan_tensor *t)
{
	return t->opaque == GW_OPAQUE_NONE && (!a->over || gw_stage_places_are_whole(t));
}

/* Returns the tensor in the lot, or NULL if it is left out. */
static struct tensor *add_tensor(struct gw_ahead *a, const struct gw_plan_tensor *t)
{
	struct tensor *added = t ? tensor_of(a, t) : NULL;
	const struct gw_patch_tensor *p = t ? a->named[added - a->tensors] : NULL;

	if (!p || p->kind != GW_TENSOR_CHANGED || !may_be_unread(a, t))
		return NULL;
	if (added->tiles)
		return added;
	added->tiles = calloc(p->tiles, sizeof *added->tiles);
	if (!added->tiles)
		return NULL;
	added->patch = p;
	added->next = a->lot;
	a->lot = added;
	for (uint32_t i = 0; i < p->tiles; i++) {
		struct gw_lot_tile *l = &added->tiles[i];

		l->tile = (struct gw_stage_tile){.stage = a->s, .over = a->over, .tensor = t, .patch = p, .tile = i};
		gw_tiling_rect(&p->tiling, i, &l->tile.rect);
		l->is_decoded = gw_tile_mode(a->s->patch, p, i) == GW_MODE_NONE;
	}
	a->tile_count += p->tiles;
	a->bytes += (uint64_t)p->tiles * (TILE_OVERHEAD + (p->companion ? GW_TILE_ELEMENTS_MAX / 8u : 0u)) +
		    p->changed * (4 + 2 * p->width) * (a->over ? 2 : 1);
	return added;
}

static int is_decoded(const struct tensor *t)
{
	for (uint32_t i = 0; t->tiles && i < t->patch->tiles; i++)
		if (!t->tiles[i].is_decoded)
			return 0;
	return t->tiles != NULL;
}

/* Returns whether the tensor's tiles now know which of their elements are hot. */
static int heat(struct tensor *t)
{
	const struct tensor *c = t->companion;

	if (!c || !is_decoded(c) || !c->hot)
		return 0;
	for (uint32_t i = 0; i < t->patch->tiles; i++)
		t->tiles[i].tile.hot = c->hot;
	return 1;
}

static void decode(struct gw_ahead *a, int with_companions)
{
	struct gw_lot_tile **tiles = calloc(a->tile_count + 1, sizeof(struct gw_lot_tile *));
	size_t n = 0;

	for (struct tensor *t = a->lot; tiles && t; t = t->next) {
		if (with_companions ? !heat(t) : t->patch->companion != NULL)
			continue;
		for (uint32_t i = 0; i < t->patch->tiles; i++)
			if (!t->tiles[i].is_decoded)
				tiles[n++] = &t->tiles[i];
	}
	gw_lot_decode(a->s, tiles, n);
	free(tiles);
}

static void look_ahead(struct gw_ahead *a, const struct gw_plan_tensor *from)
{
	const struct gw_plan *plan = a->s->plan;
	const uint64_t most = (uint64_t)GW_DEV_BATCH_BYTES * gw_plan_ranks(plan);

	forget(a);
	while (*a->next != from)
		a->next++;
	while (a->next < a->end && a->bytes < most) {
		struct tensor *t = add_tensor(a, *a->next++), *c = NULL;

		if (t && t->patch->companion)
			c = t->companion = add_tensor(a, a->held[t->patch->companion - gw_patch_tensor(a->s->patch, 0)]);
		if (c && !c->hot && !gw_patch_hot_new(&c->hot, a->s->patch, c->patch))
			for (uint32_t i = 0; i < c->patch->tiles; i++)
				c->tiles[i].hot = c->hot;
	}
	decode(a, 0);
	decode(a, 1);
}

void gw_ahead_begin(struct gw_ahead *a, const struct gw_plan_tensor *const *round, size_t n)
{
	if (!a)
		return;
	a->next = round;
	a->end = round + n;
}

int gw_ahead_replaces(const struct gw_ahead *a, const struct gw_plan_tensor *t)
{
	return a && a->next < a->end && t >= *a->next;
}

int gw_ahead_enter(struct gw_ahead *a, const struct gw_plan_tensor *t)
{
	if (!a)
		return 0;
	if (gw_ahead_replaces(a, t))
		look_ahead(a, t);
	a->entered = tensor_of(a, t);
	a->is_unchanged = !a->named[a->entered - a->tensors] && may_be_unread(a, t);
	return a->is_unchanged || is_decoded(a->entered);
}

const struct gw_tile_changes *gw_ahead_tile(const struct gw_ahead *a, uint32_t tile)
{
	static const struct gw_tile_changes none;

	if (!a || !a->entered->tiles)
		return a && a->is_unchanged ? &none : NULL;
	return a->entered->tiles[tile].is_decoded ? &a->entered->tiles[tile].changes : NULL;
}
