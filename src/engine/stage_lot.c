#include "engine/stage_lot.h"

#include <stdlib.h>
#include <string.h>

#include "base/arena.h"
#include "base/num.h"
#include "engine/tile_job.h"
#include "patch/codec/body.h"
#include "patch/codec/join.h"

/* What the thread of every rank reads of all jobs. */
struct ticket {
	struct tile_job *job;
	const struct tile_step *steps;
	uint32_t step_count, traffic;
	uint32_t rank, number; /* of its first step in the rank's request */
	enum place place;      /* where it is to be decoded next */
	enum gw_dtype dtype;
};

struct buffer {
	void *p;
	size_t bytes;
};

/* The last call of a rank's device. */
struct request {
	struct buffer tiles, list;
	struct buffer links; /* the first run of each tile, and then the next one of each run */
	const struct gw_list_header *answer;
	uint32_t n;
};

/* All threads share one lock of malloc, so each has its own memory. */
struct lot_worker {
	struct gw_stage_worker tile;
	struct gw_arena arena, previous;
};

struct gw_lot {
	const struct gw_stage *s;
	struct gw_stage_batch *batch;
	uint32_t devices[GW_PLAN_RANKS_MAX], device_count; /* the ranks that can decode */
	struct gw_lot_tensor *const *tensors;
	struct buffer ticket_memory;
	struct ticket *tickets;
	size_t n;
	size_t from, to; /* the jobs whose bits are being read */
	_Atomic int has_more, needs_host;
	struct request *requests;
	struct lot_worker workers[];
};

static void *grow(void *buffer, size_t bytes)
{
	struct buffer *b = buffer;
	void *p = bytes > b->bytes ? realloc(b->p, 2 * bytes) : b->p;

	if (p && bytes > b->bytes)
		*b = (struct buffer){p, 2 * bytes};
	return p;
}

static struct gw_stage_worker *scratch_of(struct lot_worker *w)
{
	return w->tile.decoder || !gw_stage_worker_init(&w->tile) ? &w->tile : NULL;
}

static int make_jobs(void *arg, size_t i, unsigned worker)
{
	struct gw_lot *l = arg;
	struct gw_lot_tensor *t = l->tensors[i];
	const struct gw_patch_tensor *p = t->common.patch;
	const uint64_t parts = gw_patch_part_count(l->s->patch);

	t->changes = gw_arena_array(&l->workers[worker].arena, p->tiles, sizeof *t->changes);
	for (uint32_t k = 0; t->changes && k < p->tiles; k++) {
		struct tile_job *j = gw_arena_alloc(&l->workers[worker].arena, sizeof *j);

		if (!j)
			return GW_ENOMEM;
		j->tensor = t;
		j->tile = t->common;
		j->tile.tile = k;
		l->tickets[t->first_job + k] = (struct ticket){.job = j, .dtype = p->dtype};
	}
	if (t->is_companion) /* A joined patch counts no more changes than there are elements. */
		t->hot = gw_hot_in_arena(&l->workers[worker].arena, p->elements, p->tiles, parts,
					 p->changed < p->elements ? p->changed : UINT64_MAX);
	return t->changes ? 0 : GW_ENOMEM;
}

static void set_decoded(struct ticket *ticket, struct gw_tile_changes changes)
{
	ticket->job->tensor->changes[ticket->job->tile.tile].patched = changes;
	ticket->job->tensor->decoded_count++;
	ticket->place = NOWHERE;
}

/* --- results --- */

/* Makes room for n changes, of which none is there yet. */
static int begin_changes(struct change_block *c, size_t n, size_t width, struct gw_arena *arena)
{
	c->at = gw_arena_take(arena, n * (sizeof *c->at + 2 * width));
	if (!c->at)
		return GW_ENOMEM;
	c->count = 0;
	c->old_bits = (uint8_t *)(c->at + n);
	c->new_bits = c->old_bits + n * width;
	return 0;
}

/* Appends the bits of n changes, and returns where their positions go. */
static uint32_t *add_changes(struct change_block *c, const uint8_t *old_bits, const uint8_t *new_bits, size_t n,
			     size_t width)
{
	memcpy(c->old_bits + c->count * width, old_bits, n * width);
	memcpy(c->new_bits + c->count * width, new_bits, n * width);
	c->count += n;
	return c->at + c->count - n;
}

static struct gw_tile_changes changes_of(const struct change_block *c)
{
	return (struct gw_tile_changes){c->count, c->at, c->old_bits, c->new_bits};
}

static int copy_changes(struct change_block *to, struct gw_tile_changes c, size_t width, struct gw_arena *arena)
{
	if (begin_changes(to, c.n, width, arena))
		return GW_ENOMEM;
	memcpy(add_changes(to, c.old_bits, c.new_bits, c.n, width), c.at, c.n * sizeof *c.at);
	return 0;
}

static void keep_copy(struct ticket *ticket, const struct gw_tile_changes *c, struct gw_arena *arena)
{
	struct change_block block;

	if (!copy_changes(&block, *c, ticket->job->dev.w.width, arena))
		set_decoded(ticket, changes_of(&block));
}

/* Merges the steps in pairs, until the first has the net changes of all. */
static int merge_steps(const struct tile_job *j, struct lot_worker *w)
{
	const unsigned width = j->dev.w.width;

	for (uint32_t distance = 1; distance < j->step_count; distance *= 2)
		for (uint32_t k = 0; k + distance < j->step_count; k += 2 * distance) {
			struct change_block *first = &j->steps[k].changes, *next = &j->steps[k + distance].changes;

			if (!scratch_of(w) ||
			    copy_changes(first, gw_stage_merge(&w->tile, width, changes_of(first), changes_of(next)),
					 width, &w->arena))
				return GW_ENOMEM;
		}
	return 0;
}

/* --- on the devices --- */

/* About the larger of the request and the answer. */
static uint64_t traffic_of(const struct tile_job *j)
{
	const struct gw_patch_tensor *p = j->tile.patch;
	const uint64_t record = 4 + 2 * p->width;
	uint64_t bytes = (gw_div(p->changed, p->tiles) + j->dev.flip_count) * record;

	/* An older library gets a whole bitmap for the first step, in a room of four times the size of a batch. */
	bytes += j->dev.part_count * sizeof *j->parts + (j->steps->dev.hot_count ? elements_of(j) / 8 / 3 : 0);
	for (uint32_t k = 0; k < j->step_count; k++)
		bytes += j->steps[k].dev.bytes + 3ull * j->steps[k].dev.hot_count;
	return bytes;
}

static int prepare(void *arg, size_t i, unsigned worker)
{
	static const uint32_t nowhere;
	struct gw_lot *l = arg;
	struct lot_worker *w = &l->workers[worker];
	struct ticket *ticket = &l->tickets[i];
	struct tile_job *j = ticket->job;
	struct gw_tile_changes changes;
	enum place place;

	if (gw_tile_mode(l->s->patch, j->tile.patch, j->tile.tile) == GW_MODE_NONE) {
		set_decoded(ticket, (struct gw_tile_changes){.at = &nowhere});
		return 0;
	}
	gw_tiling_rect(&j->tile.patch->tiling, j->tile.tile, &j->tile.rect);
	gw_stage_fold_rect(j->tile.tensor, &j->tile.rect);
	place = gw_tile_job_find_parts(j, &w->arena);
	/* Scales may be in host memory, while the codes that depend on them are on a device. */
	if (!place && j->tensor->hot && !j->tile.patch->companion && scratch_of(w) &&
	    !gw_stage_tile_hot(&j->tile, &w->tile, j->tensor->hot, &changes))
		keep_copy(ticket, &changes, &w->arena);
	if (!place || (j->tile.over &&
		       gw_tile_job_find_flips(j, scratch_of(w), &w->arena, &j->tensor->changes[j->tile.tile].staged)))
		return 0;
	ticket->rank = j->ranks[0];
	ticket->place = place == ON_DEVICE && gw_tile_job_find_steps(j, &w->arena) ? ON_DEVICE : ON_HOST;
	ticket->steps = j->steps;
	ticket->step_count = j->step_count;
	ticket->traffic = ticket->place == ON_DEVICE ? (uint32_t)gw_min_u64(traffic_of(j), GW_DEV_BATCH_BYTES) : 0;
	return 0;
}

/* Collects jobs of the rank that have the dtype of the first one. */
static void collect(struct gw_lot *l, size_t rank, struct request *r)
{
	uint64_t bytes = 0;
	enum gw_dtype dtype = 0;
	int has_more = 0;

	r->n = 0;
	for (struct ticket *t = l->tickets; t < l->tickets + l->n; t++) {
		struct gw_dev_tile *tiles;

		if (t->rank != rank || t->place != ON_DEVICE)
			continue;
		if (bytes >= GW_DEV_BATCH_BYTES || (r->n && t->dtype != dtype)) {
			has_more = 1;
			continue;
		}
		tiles = grow(&r->tiles, ((size_t)r->n + t->step_count) * sizeof *tiles);
		t->place = tiles ? ANSWERED : ON_HOST;
		t->number = r->n;
		bytes += t->traffic;
		dtype = t->dtype;
		for (uint32_t k = 0; tiles && k < t->step_count; k++)
			tiles[r->n++] = t->steps[k].dev;
	}
	l->has_more |= has_more;
}

static void ask_device(void *arg, size_t device)
{
	struct gw_lot *l = arg;
	const uint32_t rank = l->devices[device];
	const struct gw_rank_mem *m = &l->s->ranks[rank];
	struct request *r = &l->requests[rank];
	const struct gw_list_header *list;
	struct gw_list_part run;
	uint32_t *links;

	collect(l, rank, r);
	r->answer = NULL;
	if (!r->n || m->dev.ops->decode(m->dev.dev, r->tiles.p, r->n, m->mem, m->segments,
					(struct gw_list_mem){&r->list, grow}, &list))
		return;
	links = grow(&r->links, ((size_t)r->n + list->run_count) * sizeof *links);
	if (!links)
		return;
	memset(links, 0xff, r->n * sizeof *links);
	for (uint32_t i = list->run_count; i--;)
		if (!gw_list_part(list, i, &run) && run.segment < r->n &&
		    run.width == ((struct gw_dev_tile *)r->tiles.p)->w.width) {
			links[r->n + i] = links[run.segment];
			links[run.segment] = i;
		}
	r->answer = list;
}

/* Returns whether the device has decoded that tile of the request. */
static int take_answer(const struct request *r, uint32_t number, struct change_block *out, struct gw_arena *arena)
{
	const struct gw_dev_tile *tile = (struct gw_dev_tile *)r->tiles.p + number;
	const uint32_t *links = r->links.p;
	struct gw_list_part run;
	size_t count = 0;

	if (!r->answer || tile->failed)
		return 0;
	for (uint32_t i = links[number]; !gw_list_part(r->answer, i, &run); i = links[r->n + i])
		count += run.count;
	if (count > GW_TILE_ELEMENTS_MAX || begin_changes(out, count, tile->w.width, arena))
		return 0;
	for (uint32_t i = links[number]; !gw_list_part(r->answer, i, &run); i = links[r->n + i]) {
		uint32_t *at = add_changes(out, run.old_bits, run.new_bits, run.count, run.width),
			 place = (uint32_t)run.base / run.width;

#pragma GCC unroll 4
		for (size_t k = 0, n = run.count; k < n; k++)
			at[k] = place += gw_le16(run.gaps + 2 * k);
	}
	return 1;
}

static int is_sound(const struct tile_job *j, const struct tile_step *s)
{
	const struct gw_tile_changes c = changes_of(&s->changes);

#pragma GCC unroll 4
	for (size_t i = 1; i < c.n; i++)
		if (c.at[i] <= c.at[i - 1])
			return 0;
	return c.n && c.at[c.n - 1] < elements_of(j) && gw_body_base(&c, j->dev.w.width) == s->base;
}

static void take_steps(const struct request *r, struct ticket *ticket, struct lot_worker *w)
{
	const struct tile_job *j = ticket->job;

	ticket->place = ON_HOST;
	for (uint32_t k = 0; k < j->step_count; k++)
		if (!take_answer(r, ticket->number + k, &j->steps[k].changes, &w->arena) || !is_sound(j, &j->steps[k]))
			return;
	ticket->place = NOWHERE;
	for (const struct tile_step *s = j->steps; j->tensor->hot && s < j->steps + j->step_count; s++)
		if (gw_hot_add(j->tensor->hot, &s->hot_rect, s->changes.at, s->changes.count))
			return;
	if (!merge_steps(j, w))
		set_decoded(ticket, changes_of(&j->steps->changes));
}

static int check_decoded(void *arg, size_t i, unsigned worker)
{
	struct gw_lot *l = arg;
	struct ticket *ticket = &l->tickets[i];

	if (ticket->place == ANSWERED)
		take_steps(&l->requests[ticket->rank], ticket, &l->workers[worker]);
	if (ticket->place == ON_HOST)
		l->needs_host = 1;
	return 0;
}

/* --- on the host --- */

static size_t list_reads(struct gw_lot *l, size_t rank, struct gw_dev_read *reads)
{
	size_t n = 0;

	for (const struct ticket *t = l->tickets + l->from; t < l->tickets + l->to; t++) {
		const struct tile_job *j = t->job;
		uint8_t *bits = t->place == ON_HOST ? j->bits : NULL;

		for (uint32_t i = 0; bits && i < j->dev.part_count; i++) {
			const struct gw_dev_window *w = &j->parts[i].w;

			if (j->ranks[i] == rank && reads)
				reads[n] = (struct gw_dev_read){.w = *w, .bits = bits};
			n += j->ranks[i] == rank;
			bits += w->rows * w->cols * w->width;
		}
	}
	return n;
}

static int read_bits(void *arg, size_t rank, unsigned worker)
{
	struct gw_lot *l = arg;
	const struct gw_rank_mem *m = &l->s->ranks[rank];
	const size_t n = list_reads(l, rank, NULL);
	struct gw_dev_read *reads = n ? calloc(n, sizeof *reads) : NULL;
	int err = n ? GW_ENOMEM : 0;

	(void)worker;
	if (reads)
		err = m->dev.ops->read(m->dev.dev, reads, list_reads(l, rank, reads), m->mem, m->segments);
	free(reads);
	return err;
}

static void assemble(const struct tile_job *j, uint8_t *view)
{
	const size_t width = j->dev.w.width;
	const uint8_t *bits = j->bits;

	for (const struct gw_dev_part *p = j->parts; p < j->parts + j->dev.part_count; p++)
		for (uint64_t row = 0; row < p->w.rows; row++, bits += p->w.cols * width)
			memcpy(view + (p->at + row * p->pitch) * width, bits, p->w.cols * width);
	for (size_t i = 0; i < j->dev.flip_count; i++)
		for (size_t k = 0; k < width; k++)
			view[j->dev.flip_at[i] * width + k] ^= j->dev.flips[i * width + k];
}

static int decode_bits(void *arg, size_t i, unsigned worker)
{
	struct gw_lot *l = arg;
	struct ticket *ticket = &l->tickets[l->from + i];
	const struct tile_job *j = ticket->job;
	const struct gw_stage_tile *t = &j->tile;
	struct gw_stage_worker *w = ticket->place == ON_HOST ? scratch_of(&l->workers[worker]) : NULL;
	struct gw_tile_changes c;

	if (!w)
		return 0;
	assemble(j, w->view);
	if (!gw_tile_decode_hot(w->decoder, t->stage->patch, t->patch, t->tile, w->view, t->hot, j->tensor->hot, &c))
		keep_copy(ticket, &c, &l->workers[worker].arena);
	return 0;
}

static void decode_on_host(struct gw_lot *l)
{
	struct gw_pool *pool = l->s->pool;
	uint8_t *bits = malloc(GW_DEV_BATCH_BYTES + GW_STAGE_TILE_BYTES);

	for (l->from = 0; bits && l->from < l->n; l->from = l->to) {
		uint64_t bytes = 0;

		for (l->to = l->from; l->to < l->n && bytes < GW_DEV_BATCH_BYTES; l->to++) {
			struct tile_job *j = l->tickets[l->to].job;

			if (l->tickets[l->to].place != ON_HOST)
				continue;
			j->bits = bits + bytes;
			bytes += elements_of(j) * j->dev.w.width + j->dev.part_count * sizeof *j->parts;
		}
		if (bytes && !pool->run(pool, gw_plan_ranks(l->s->plan), read_bits, l))
			(void)pool->run(pool, l->to - l->from, decode_bits, l);
	}
	free(bits);
}

void gw_lot_decode(struct gw_lot *l, struct gw_lot_tensor *const *tensors, size_t count)
{
	struct gw_pool *pool = l->s->pool;

	l->tensors = tensors;
	l->n = 0;
	l->needs_host = 0;
	for (size_t i = 0; i < count; i++) {
		tensors[i]->first_job = l->n;
		l->n += tensors[i]->common.patch->tiles;
	}
	l->tickets = grow(&l->ticket_memory, l->n * sizeof *l->tickets);
	if (!l->n || !l->tickets || pool->run(pool, count, make_jobs, l))
		return;
	(void)pool->run(pool, l->n, prepare, l);
	do {
		l->has_more = 0;
		gw_stage_batch_run_beside(l->batch, l->device_count, ask_device, l);
		(void)pool->run(pool, l->n, check_decoded, l);
	} while (l->has_more);
	if (l->needs_host)
		decode_on_host(l);
}

void gw_lot_forget(struct gw_lot *l)
{
	for (unsigned i = 0; i < l->s->pool->width; i++) {
		const struct gw_arena older = l->workers[i].previous;

		l->workers[i].previous = l->workers[i].arena;
		l->workers[i].arena = older;
		gw_arena_recycle(&l->workers[i].arena);
	}
}

int gw_lot_new(struct gw_lot **out, const struct gw_stage *s, struct gw_stage_batch *batch)
{
	struct gw_lot *l = calloc(1, sizeof *l + s->pool->width * sizeof *l->workers);

	if (!l || !(l->requests = calloc(gw_plan_ranks(s->plan), sizeof *l->requests))) {
		free(l);
		return GW_ENOMEM;
	}
	l->s = s;
	l->batch = batch;
	for (uint32_t i = 0; i < gw_plan_ranks(s->plan); i++)
		if (s->ranks[i].dev.ops->decode)
			l->devices[l->device_count++] = i;
	for (unsigned i = 0; i < s->pool->width; i++) {
		gw_arena_init(&l->workers[i].arena, SIZE_MAX);
		gw_arena_init(&l->workers[i].previous, SIZE_MAX);
	}
	*out = l;
	return 0;
}

static int end_request(void *arg, size_t rank, unsigned worker)
{
	const struct gw_lot *l = arg;
	const struct gw_rank_mem *m = &l->s->ranks[rank];
	const struct request *r = &l->requests[rank];

	(void)worker;
	if (r->tiles.p)
		(void)m->dev.ops->read(m->dev.dev, NULL, 0, m->mem, m->segments);
	free(r->tiles.p);
	free(r->list.p);
	free(r->links.p);
	return 0;
}

void gw_lot_free(struct gw_lot *l)
{
	if (!l)
		return;
	(void)l->s->pool->run(l->s->pool, gw_plan_ranks(l->s->plan), end_request, l);
	for (unsigned i = 0; i < l->s->pool->width; i++) {
		gw_stage_worker_free(&l->workers[i].tile);
		gw_arena_reset(&l->workers[i].arena);
		gw_arena_reset(&l->workers[i].previous);
	}
	free(l->ticket_memory.p);
	free(l->requests);
	free(l);
}
