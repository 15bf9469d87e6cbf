#include "engine/stage_lot.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "base/arena.h"
#include "base/num.h"
#include "patch/codec/body.h"
#include "patch/codec/join.h"

/* A tile on one rank. It is what the thread of every rank reads of all jobs. The owner's ticket is followed by room for
 * those of the copies, which are only used to keep changes. */
struct ticket {
	struct tile_job *job;
	const struct gw_dev_window *copy;
	uint32_t traffic, step_count;
	uint32_t rank, number; /* of its first step in the rank's request */
	enum place place;      /* where it is to be decoded next */
	enum gw_tile_way way;
	enum gw_dtype dtype;
	uint32_t copy_count;
	int is_owners;
	struct gw_kept_sums kept;
};

/* All threads share one lock of malloc, so each has its own memory. */
struct lot_worker {
	struct gw_stage_worker tile;
	struct gw_arena arena;
};

struct gw_lot {
	const struct gw_stage *s;
	uint32_t ranks, device_count; /* all, and those that can decode */
	struct gw_lot_tensor *const *tensors;
	struct gw_buffer ticket_memory;
	struct ticket *tickets;
	size_t n;
	size_t from, to; /* the jobs whose bits are being read */
	_Atomic int has_more, needs_host;
	int is_asking, has_summed;
	struct gw_tile_request *requests; /* one for each rank */
	struct lot_worker workers[];
};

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
	struct ticket *ticket = &l->tickets[t->first_job];

	t->changes = gw_arena_array(&l->workers[worker].arena, p->tiles, sizeof *t->changes);
	for (uint32_t k = 0; t->changes && k < p->tiles; k++) {
		struct tile_job *j = gw_arena_alloc(&l->workers[worker].arena, sizeof *j);

		if (!j)
			return GW_ENOMEM;
		j->tensor = t;
		j->tile = t->common;
		j->tile.tile = k;
		for (uint32_t copy = 0; copy <= t->copies_max; copy++)
			*ticket++ = (struct ticket){.job = j, .dtype = p->dtype, .is_owners = !copy};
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

static struct gw_tile_changes changes_of(const struct change_block *c)
{
	return (struct gw_tile_changes){c->count, c->at, c->old_bits, c->new_bits};
}

static int copy_changes(struct change_block *to, struct gw_tile_changes c, size_t width, struct gw_arena *arena)
{
	if (gw_change_block_begin(to, c.n, width, arena))
		return GW_ENOMEM;
	memcpy(gw_change_block_add(to, c.old_bits, c.new_bits, c.n, width), c.at, c.n * sizeof *c.at);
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
static uint32_t traffic_of(const struct tile_job *j, enum gw_tile_way way)
{
	const struct gw_patch_tensor *p = j->tile.patch;
	const uint64_t record = 4 + 2 * p->width;
	uint64_t bytes = way == GW_TILE_KEEP ? 0 : (gw_div(p->changed, p->tiles) + j->dev.flip_count) * record;

	bytes += j->dev.part_count * sizeof *j->parts;
	for (uint32_t k = 0; k < j->step_count; k++)
		bytes += j->steps[k].dev.bytes + 3ull * j->steps[k].dev.hot_count;
	return (uint32_t)gw_min_u64(bytes, GW_DEV_BATCH_BYTES);
}

static void send_to_device(struct ticket *ticket, enum gw_tile_way way)
{
	ticket->place = ON_DEVICE;
	ticket->way = way;
	ticket->traffic = traffic_of(ticket->job, way);
	ticket->step_count = ticket->job->step_count;
}

/* Returns whether the ranks that hold the tile are going to keep its changes. */
static int try_to_keep(const struct gw_lot *l, struct ticket *owner, struct gw_arena *arena)
{
	const struct gw_lot_tensor *t = owner->job->tensor;
	struct tile_copy *copies;

	if (!t->may_be_kept || !l->requests[owner->rank].device->can_keep ||
	    !gw_tile_job_find_copies(owner->job, arena, t->copies_max, &copies, &owner->copy_count))
		return 0;
	send_to_device(owner, t->is_companion ? GW_TILE_KEEP_AND_FETCH : GW_TILE_KEEP);
	for (uint32_t i = 0; i < owner->copy_count; i++) {
		owner[1 + i].copy = &copies[i].w;
		owner[1 + i].rank = copies[i].rank;
		send_to_device(&owner[1 + i], GW_TILE_KEEP);
	}
	return 1;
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

	if (!ticket->is_owners)
		return 0;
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
	if (place != ON_DEVICE || !gw_tile_job_find_steps(j, &w->arena))
		ticket->place = ON_HOST;
	else if (!try_to_keep(l, ticket, &w->arena))
		send_to_device(ticket, GW_TILE_FETCH);
	return 0;
}

/* Numbers the jobs of the rank that have the dtype and the way of the first one. It reads only the tickets, since it is
 * a single task, and the jobs are in no cache. */
static int collect(void *arg, size_t rank, unsigned worker)
{
	struct gw_lot *l = arg;
	struct gw_tile_request *r = &l->requests[rank];
	uint64_t bytes = 0;
	enum gw_dtype dtype = 0;
	int has_more = 0;

	(void)worker;
	r->n = 0;
	if (!r->device->rank->dev.ops->decode)
		return 0;
	for (struct ticket *t = l->tickets; t < l->tickets + l->n; t++) {
		if (t->rank != rank || t->place != ON_DEVICE)
			continue;
		if (bytes >= GW_DEV_BATCH_BYTES || (r->n && (t->dtype != dtype || t->way != r->way))) {
			has_more = 1;
			continue;
		}
		t->number = r->n;
		bytes += t->traffic;
		dtype = t->dtype;
		r->way = t->way;
		r->n += t->step_count;
		t->place = NUMBERED;
	}
	if (r->n && !gw_tile_request_reserve(r))
		r->n = 0;
	l->has_more |= has_more;
	return 0;
}

static int fill_requests(void *arg, size_t from, size_t to)
{
	struct gw_lot *l = arg;

	for (struct ticket *t = l->tickets + from; t < l->tickets + to; t++) {
		struct gw_tile_request *r = &l->requests[t->rank];

		if (t->place != NUMBERED)
			continue;
		if (r->n)
			gw_tile_request_put(r, t->number, t->job, t->copy);
		t->place = r->n ? ANSWERED : t->way == GW_TILE_FETCH ? ON_HOST : NOWHERE;
	}
	return 0;
}

static int receive(void *arg, size_t rank, unsigned worker)
{
	(void)worker;
	gw_tile_request_receive(&((struct gw_lot *)arg)->requests[rank]);
	return 0;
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

static void take_steps(const struct gw_tile_request *r, struct ticket *ticket, struct lot_worker *w)
{
	const struct tile_job *j = ticket->job;

	ticket->place = ON_HOST;
	for (uint32_t k = 0; k < j->step_count; k++)
		if (!gw_tile_request_changes(r, ticket->number + k, &j->steps[k].changes, &w->arena) ||
		    !is_sound(j, &j->steps[k]))
			return;
	ticket->place = NOWHERE;
	for (const struct tile_step *s = j->steps; j->tensor->hot && s < j->steps + j->step_count; s++)
		if (gw_hot_add(j->tensor->hot, &s->hot_rect, s->changes.at, s->changes.count))
			return;
	if (!merge_steps(j, w))
		set_decoded(ticket, changes_of(&j->steps->changes));
}

static void take_kept(const struct gw_tile_request *r, struct ticket *ticket, struct lot_worker *w)
{
	const struct gw_dev_kept_tile *kept = gw_tile_request_kept(r, ticket->number);

	ticket->place = NOWHERE;
	if (!kept)
		return;
	ticket->kept =
		(struct gw_kept_sums){.ranks = 1, .changes = kept->changes, .lane = {kept->lane[0], kept->lane[1]}};
	if (ticket->way == GW_TILE_KEEP_AND_FETCH)
		take_steps(r, ticket, w);
}

static int check_decoded(void *arg, size_t i, unsigned worker)
{
	struct gw_lot *l = arg;
	struct ticket *ticket = &l->tickets[i];

	if (ticket->place == ANSWERED)
		(ticket->way == GW_TILE_FETCH ? take_steps : take_kept)(&l->requests[ticket->rank], ticket,
									&l->workers[worker]);
	if (ticket->place == ON_HOST)
		l->needs_host = 1;
	return 0;
}

/* Adds up what the ranks have kept of a tile. If one of them has not, the host needs the changes after all. */
static int sum_kept(void *arg, size_t i, unsigned worker)
{
	struct gw_lot *l = arg;
	struct ticket *owner = &l->tickets[i];
	struct gw_ready_tile *ready;

	(void)worker;
	if (!owner->is_owners || owner->way == GW_TILE_FETCH)
		return 0;
	ready = &owner->job->tensor->changes[owner->job->tile.tile];
	for (const struct ticket *t = owner; t <= owner + owner->copy_count; t++)
		gw_kept_sums_add(&ready->kept, &t->kept);
	ready->is_kept_everywhere = ready->kept.ranks == 1 + owner->copy_count;
	if (!owner->kept.ranks || (!ready->is_kept_everywhere && owner->way == GW_TILE_KEEP)) {
		send_to_device(owner, GW_TILE_FETCH);
		l->has_more = 1;
	}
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
		if (bytes && !pool->run(pool, l->ranks, read_bits, l))
			(void)pool->run(pool, l->to - l->from, decode_bits, l);
	}
	free(bits);
}

/* Of one tile, on other ranks. */
static uint32_t most_copies(const struct gw_lot *l, const struct gw_plan_tensor *t)
{
	uint32_t count = 0;

	for (size_t i = 0; i < t->part_n; i++)
		count += t->parts[i].owner >= 0;
	return (uint32_t)gw_min_u64(count, l->device_count - 1);
}

/* Returns whether any device has something to do. */
static int collect_requests(struct gw_lot *l)
{
	l->has_more = 0;
	if (!l->device_count)
		return 0;
	(void)l->s->pool->run(l->s->pool, l->ranks, collect, l);
	(void)gw_pool_ranges(l->s->pool, l->n, fill_requests, l);
	for (uint32_t rank = 0; rank < l->ranks; rank++)
		l->is_asking |= l->requests[rank].n != 0;
	return l->is_asking;
}

int gw_lot_resume(struct gw_lot *l)
{
	struct gw_pool *pool = l->s->pool;

	if (l->is_asking)
		(void)pool->run(pool, l->ranks, receive, l);
	l->is_asking = 0;
	do {
		(void)pool->run(pool, l->n, check_decoded, l);
		/* The sums of a tile are complete only when no rank has any of it left to do. */
		if (!l->has_more && !l->has_summed) {
			(void)pool->run(pool, l->n, sum_kept, l);
			l->has_summed = 1;
		}
	} while (l->has_more && !collect_requests(l));
	if (!l->is_asking && l->needs_host)
		decode_on_host(l);
	return l->is_asking;
}

void gw_lot_ask(struct gw_lot *l, uint32_t rank)
{
	assert(l->is_asking && rank < l->ranks);
	gw_tile_request_send(&l->requests[rank]);
}

int gw_lot_begin(struct gw_lot *l, struct gw_lot_tensor *const *tensors, size_t count)
{
	struct gw_pool *pool = l->s->pool;

	assert(!l->is_asking);
	l->tensors = tensors;
	l->n = 0;
	l->needs_host = l->has_summed = 0;
	for (size_t i = 0; i < count; i++) {
		tensors[i]->first_job = l->n;
		tensors[i]->copies_max = tensors[i]->may_be_kept ? most_copies(l, tensors[i]->common.tensor) : 0;
		l->n += (size_t)tensors[i]->common.patch->tiles * (1 + tensors[i]->copies_max);
	}
	l->tickets = gw_buffer_grow(&l->ticket_memory, l->n * sizeof *l->tickets);
	if (!l->n || !l->tickets || pool->run(pool, count, make_jobs, l))
		return 0;
	(void)pool->run(pool, l->n, prepare, l);
	return collect_requests(l) || gw_lot_resume(l);
}

void gw_lot_forget(struct gw_lot *l)
{
	for (unsigned i = 0; i < l->s->pool->width; i++)
		gw_arena_recycle(&l->workers[i].arena);
}

int gw_lot_new(struct gw_lot **out, const struct gw_stage *s, struct gw_tile_device *devices)
{
	struct gw_lot *l = calloc(1, sizeof *l + s->pool->width * sizeof *l->workers);

	if (!l || !(l->requests = calloc(gw_plan_ranks(s->plan), sizeof *l->requests))) {
		free(l);
		return GW_ENOMEM;
	}
	l->s = s;
	l->ranks = gw_plan_ranks(s->plan);
	for (uint32_t i = 0; i < l->ranks; i++) {
		l->requests[i].device = &devices[i];
		l->device_count += s->ranks[i].dev.ops->decode != NULL;
	}
	for (unsigned i = 0; i < s->pool->width; i++)
		gw_arena_init(&l->workers[i].arena, SIZE_MAX);
	*out = l;
	return 0;
}

/* Unmapping this much memory takes a while, so each task frees one worker's or one rank's. */
static int free_memory(void *arg, size_t i, unsigned worker)
{
	struct gw_lot *l = arg;

	(void)worker;
	if (i < l->ranks) {
		gw_tile_request_free(&l->requests[i]);
		return 0;
	}
	gw_stage_worker_free(&l->workers[i - l->ranks].tile);
	gw_arena_reset(&l->workers[i - l->ranks].arena);
	return 0;
}

void gw_lot_free(struct gw_lot *l)
{
	if (!l)
		return;
	(void)l->s->pool->run(l->s->pool, l->ranks + l->s->pool->width, free_memory, l);
	free(l->ticket_memory.p);
	free(l->requests);
	free(l);
}
