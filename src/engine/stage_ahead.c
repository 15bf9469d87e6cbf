#include "engine/stage_ahead.h"

#include <assert.h>
#include <stdlib.h>

#include "base/num.h"
#include "engine/stage_lot.h"
#include "patch/codec/join.h"

enum {
	TILE_OVERHEAD = 1024, /* about the bytes that describe a tile while it is decoded */
	LOT_BYTES = GW_DEV_BATCH_BYTES / 2,
	/* Many warps idle at the end of each launch. Kept changes take no memory here, so there can be fewer launches. */
	KEPT_LOT_BYTES = GW_DEV_BATCH_BYTES / 4 * 3,
};

struct tensor {
	struct tensor *companion;
	struct gw_lot_tensor in_lot;
};

/* A tensor with a companion can be decoded only after it, so a lot takes two passes. */
enum lot_state { EMPTY, FIRST_PASS, SECOND_PASS, DECODED };

struct lot {
	enum lot_state state;
	const struct gw_plan_tensor *const *first, *const *end; /* its part of the round */
	struct tensor *tensors; /* Entry 0 is all zero, and `count` others follow. Every lot reuses the same few pages. */
	uint32_t count;
	uint32_t *entries; /* in `tensors`, for each tensor of the plan */
	uint64_t bytes;
	struct gw_lot *decoder;
	struct gw_lot_tensor **chosen;
};

struct gw_ahead {
	const struct gw_stage *s;
	struct gw_ahead_user user;
	const struct gw_overlay *over;
	const struct gw_patch_tensor *const *named;
	const struct gw_plan_tensor *const *held;
	struct gw_tile_device devices[GW_PLAN_RANKS_MAX];
	uint32_t ranks, device_count; /* all, and those that can decode */
	int has_failed;
	struct lot lots[2], *on_host, *on_devices;
	const struct gw_plan_tensor *const *next, *const *end; /* the tensors of the round that were not looked at */
};

static int begin_keeping(void *arg, size_t rank, unsigned worker)
{
	struct gw_ahead *a = arg;

	(void)worker;
	gw_tile_device_begin_keeping(&a->devices[rank], a->s->kept_seed);
	a->devices[rank].can_keep &= a->s->may_keep != 0;
	return 0;
}

static int init_lot(struct gw_ahead *a, struct lot *l)
{
	const size_t most = (size_t)gw_plan_tensors(a->s->plan) + 1;

	l->tensors = reallocarray(NULL, most, sizeof *l->tensors);
	l->entries = calloc(most, sizeof *l->entries);
	l->chosen = calloc(most, sizeof(struct gw_lot_tensor *));
	if (!l->tensors || !l->entries || !l->chosen)
		return GW_ENOMEM;
	l->tensors[0] = (struct tensor){0};
	return gw_lot_new(&l->decoder, a->s, a->devices);
}

int gw_ahead_new(struct gw_ahead **out, const struct gw_stage *s, struct gw_ahead_user user, const struct gw_overlay *over,
		 const struct gw_patch_tensor *const *named, const struct gw_plan_tensor *const *held)
{
	struct gw_ahead *a = *out = malloc(sizeof *a);

	if (!a)
		return GW_ENOMEM;
	*a = (struct gw_ahead){.s = s, .user = user, .over = over, .named = named, .held = held, .ranks = gw_plan_ranks(s->plan)};
	a->on_host = &a->lots[0];
	a->on_devices = &a->lots[1];
	for (uint32_t i = 0; i < a->ranks; i++) {
		a->devices[i].rank = &s->ranks[i];
		a->device_count += s->ranks[i].dev.ops->decode != NULL;
	}
	if (a->device_count && s->discards_kept && !s->unknown)
		(void)s->pool->run(s->pool, a->ranks, begin_keeping, a);
	return init_lot(a, &a->lots[0]) ? GW_ENOMEM : init_lot(a, &a->lots[1]);
}

int gw_ahead_keeps(const struct gw_ahead *a)
{
	uint32_t able = 0;

	for (uint32_t i = 0; i < a->ranks; i++)
		able += a->devices[i].can_keep && a->s->ranks[i].dev.ops->decode;
	return able && able == a->device_count && gw_patch_part_count(a->s->patch) == 1;
}

static uint64_t lot_bytes_per_device(const struct gw_ahead *a)
{
	return a->s->lot_bytes ? a->s->lot_bytes : gw_ahead_keeps(a) ? KEPT_LOT_BYTES : LOT_BYTES;
}

uint64_t gw_ahead_lot_bytes(const struct gw_ahead *a)
{
	return lot_bytes_per_device(a) * a->device_count;
}

uint32_t gw_ahead_kept_name(const struct gw_ahead *a, uint32_t rank)
{
	return a->devices[rank].kept_name;
}

static int end_device(void *arg, size_t rank, unsigned worker)
{
	struct gw_ahead *a = arg;

	(void)worker;
	gw_tile_device_end(&a->devices[rank], a->has_failed);
	return 0;
}

void gw_ahead_free(struct gw_ahead *a, int has_failed)
{
	if (!a)
		return;
	a->has_failed = has_failed;
	if (a->device_count)
		(void)a->s->pool->run(a->s->pool, a->ranks, end_device, a);
	for (struct lot *l = a->lots; l < a->lots + 2; l++) {
		gw_lot_free(l->decoder);
		free(l->chosen);
		free(l->entries);
		free(l->tensors);
	}
	free(a);
}

/* --- what a lot holds --- */

static size_t number_of(const struct gw_ahead *a, const struct gw_plan_tensor *t)
{
	return (size_t)(t - gw_plan_tensor(a->s->plan, 0));
}

static struct tensor *tensor_of(const struct gw_ahead *a, const struct lot *l, const struct gw_plan_tensor *t)
{
	return &l->tensors[l->entries[number_of(a, t)]];
}

static int is_on_device(const struct gw_ahead *a, const struct gw_plan_tensor *t)
{
	return t->part_n && a->s->ranks[t->parts[0].rank].dev.ops->decode;
}

static int may_be_unread(const struct gw_ahead *a, const struct gw_plan_tensor *t)
{
	return !a->s->unknown && t->opaque == GW_OPAQUE_NONE && (!a->over || gw_stage_places_suffice(t));
}

/* Each level of merging versions makes one, and staged changes take about as much as two. */
static uint64_t copies_of_a_change(const struct gw_ahead *a)
{
	return 32u - (unsigned)__builtin_clz(2 * gw_patch_part_count(a->s->patch) - 1) + (a->over ? 2 : 0);
}

static uint64_t fetched_bytes(const struct gw_ahead *a, const struct gw_patch_tensor *p)
{
	return p->changed * (4 + 2 * p->width) * copies_of_a_change(a);
}

/* Returns the tensor in the lot, or NULL if it is left out. */
static struct tensor *add_tensor(const struct gw_ahead *a, struct lot *l, const struct gw_plan_tensor *t)
{
	struct tensor *added = t ? tensor_of(a, l, t) : NULL;
	const struct gw_patch_tensor *p = t ? a->named[number_of(a, t)] : NULL;

	if (!p || p->kind != GW_TENSOR_CHANGED || !may_be_unread(a, t))
		return NULL;
	if (added->in_lot.common.patch)
		return added;
	l->entries[number_of(a, t)] = ++l->count;
	added = &l->tensors[l->count];
	*added = (struct tensor){.in_lot.common = {.stage = a->s, .over = a->over, .tensor = t, .patch = p}};
	__builtin_prefetch(t->parts, 0, 2); /* for is_on_device */
	l->bytes += (uint64_t)p->tiles * TILE_OVERHEAD * gw_patch_part_count(a->s->patch) + fetched_bytes(a, p);
	return added;
}

/* Tied tensors are written once, and other shared bytes must not change. Only the host can see to that. */
static int shares_memory(const struct gw_plan_tensor *t)
{
	for (size_t i = 0; i < t->window_n; i++)
		if (t->windows[i].twin || t->windows[i].near_n)
			return 1;
	return 0;
}

/* A tensor that is in the lot only as a companion is staged with another lot, and so must not be kept with this one. */
static void allow_keeping(const struct gw_ahead *a, struct lot *l, struct tensor *t)
{
	const struct gw_patch_tensor *p = t->in_lot.common.patch;

	t->in_lot.may_be_kept = !shares_memory(t->in_lot.common.tensor);
	if (t->in_lot.may_be_kept && !t->in_lot.is_companion && is_on_device(a, t->in_lot.common.tensor))
		l->bytes = l->bytes - fetched_bytes(a, p) + p->coded_bytes;
}

static void fill(struct gw_ahead *a, struct lot *l)
{
	const int keeps = gw_ahead_keeps(a);
	const uint64_t most = lot_bytes_per_device(a) * gw_max_u64(a->device_count, 1);

	assert(l->state == EMPTY && !l->count);
	l->first = a->next;
	/* A full lot still takes a companion that it decodes anyway, so that the next lot need not decode it again. */
	for (l->bytes = 0; a->next < a->end && (l->bytes < most || tensor_of(a, l, *a->next)->in_lot.is_companion); a->next++) {
		struct tensor *t = add_tensor(a, l, *a->next);
		const struct gw_patch_tensor *c = t ? t->in_lot.common.patch->companion : NULL;

		if (t && keeps)
			allow_keeping(a, l, t);
		if (c && (t->companion = add_tensor(a, l, a->held[c - gw_patch_tensor(a->s->patch, 0)])))
			t->companion->in_lot.is_companion = 1;
	}
	l->end = a->next;
}

/* --- taking turns --- */

static int is_decoded(const struct tensor *t)
{
	return t && t->in_lot.changes && t->in_lot.decoded_count == t->in_lot.common.patch->tiles;
}

/* Returns whether the pass needs the devices. */
static int begin_pass(const struct gw_ahead *a, struct lot *l)
{
	size_t n = 0;

	for (struct tensor *t = l->tensors + l->count; t > l->tensors; t--) {
		t->in_lot.common.hot = is_decoded(t->companion) ? t->companion->in_lot.hot : NULL;
		if (!t->in_lot.is_companion && !is_on_device(a, t->in_lot.common.tensor))
			continue;
		if (l->state == SECOND_PASS ? t->in_lot.common.hot != NULL : !t->in_lot.common.patch->companion)
			l->chosen[n++] = &t->in_lot;
	}
	return gw_lot_begin(l->decoder, l->chosen, n);
}

static int hand_to_user(const struct gw_ahead *a, struct lot *l)
{
	static const struct gw_ready_tile none;
	int err = 0;

	for (const struct gw_plan_tensor *const *t = l->first; !err && t < l->end; t++) {
		const struct gw_lot_tensor *own = &tensor_of(a, l, *t)->in_lot;
		const int is_unread = !a->named[number_of(a, *t)] && is_on_device(a, *t) && may_be_unread(a, *t);

		err = a->user.take(a->user.ctx, *t, own->common.hot, is_unread ? &none : own->changes);
	}
	if (!err)
		err = a->user.flush(a->user.ctx);
	for (; l->count; l->count--)
		l->entries[number_of(a, l->tensors[l->count].in_lot.common.tensor)] = 0;
	gw_lot_forget(l->decoder);
	return err;
}

/* Between turns, a lot that is in a pass has requests for the devices, or their answers. */
static int is_in_pass(const struct lot *l)
{
	return l->state == FIRST_PASS || l->state == SECOND_PASS;
}

/* Works on a lot, and on those that follow in its place, until it needs the devices or the other lot. */
static int work_on_host(struct gw_ahead *a)
{
	struct lot *l = a->on_host;
	const struct lot *other = a->on_devices;
	int is_asking = is_in_pass(l) && gw_lot_resume(l->decoder), err = 0;

	while (!err && !is_asking) {
		switch (l->state) {
		case EMPTY:
			if (a->next == a->end)
				return 0;
			fill(a, l);
			l->state = FIRST_PASS;
			is_asking = begin_pass(a, l);
			break;
		case FIRST_PASS:
			l->state = SECOND_PASS;
			is_asking = begin_pass(a, l);
			break;
		case SECOND_PASS:
			l->state = DECODED;
			break;
		case DECODED:
			if (other->state != EMPTY && other->first < l->first)
				return 0; /* Tensors are staged in order, so that lists and errors do not depend on timing. */
			err = hand_to_user(a, l);
			l->state = EMPTY;
			break;
		}
	}
	return err;
}

static int take_turn(void *arg, size_t i, unsigned worker)
{
	struct gw_ahead *a = arg;

	(void)worker;
	if (!i)
		return work_on_host(a);
	gw_lot_ask(a->on_devices->decoder, (uint32_t)i - 1);
	return 0;
}

int gw_ahead_run(struct gw_ahead *a, const struct gw_plan_tensor *const *round, size_t n)
{
	struct gw_pool serial = gw_pool_serial(), *waiters = a->s->waiters ? a->s->waiters : &serial;
	int err = 0;

	assert(waiters != a->s->pool);
	a->next = round;
	a->end = round + n;
	while (!err && (a->next < a->end || a->lots[0].state != EMPTY || a->lots[1].state != EMPTY)) {
		struct lot *asked = a->on_devices;

		err = waiters->run(waiters, is_in_pass(asked) ? 1 + a->ranks : 1, take_turn, a);
		if (asked->state == EMPTY && a->on_host->state == EMPTY)
			continue; /* Without devices, one lot's memory is enough. */
		a->on_devices = a->on_host;
		a->on_host = asked;
	}
	return err;
}
