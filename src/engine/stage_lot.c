#include "engine/stage_lot.h"

#include <stdlib.h>
#include <string.h>

#include "base/num.h"
#include "engine/map.h"
#include "patch/codec/body.h"
#include "patch/element.h"

enum place { NOWHERE, ON_DEVICE, ON_HOST };

struct job {
	struct gw_lot_tile *lot;
	enum place place; /* where it is to be decoded next */
	const struct gw_model *model;
	uint32_t base; /* gw_body_base of what it was made from */
	struct gw_dev_tile dev;
	struct gw_dev_part *parts;
	uint32_t *ranks; /* of the parts */
	uint32_t part_cap;
	void *flips, *hot;
	uint8_t *old_bits, *new_bits; /* of its changes */
	uint8_t *bits;		      /* of its parts, one after the other, while the host decodes it */
};

struct lot {
	const struct gw_stage *s;
	struct job *jobs;
	size_t n;
	size_t from, to; /* the jobs whose bits are being read */
	struct gw_stage_worker *workers;
};

static struct gw_stage_worker *worker_of(const struct lot *l, unsigned number)
{
	struct gw_stage_worker *w = &l->workers[number];

	return w->decoder || !gw_stage_worker_init(w) ? w : NULL;
}

static uint64_t elements_of(const struct job *j)
{
	return j->dev.w.rows * j->dev.w.cols;
}

/* --- where a tile lies --- */

struct finding {
	struct job *job;
	uint32_t rank, first; /* first: the first part that comes from this window */
};

/* A window that sees the tensor with other rows than the tile comes line by line. Evenly spaced lines are one part. */
static int join(struct gw_dev_part *p, const struct gw_dev_window *line, uint64_t at)
{
	const struct gw_dev_window *w = &p->w;
	const uint64_t pitch = w->rows > 1 ? p->pitch : at - p->at;
	const uint64_t row_pitch = w->rows > 1 ? w->row_pitch : line->base - w->base;

	if (line->rows != 1 || line->cols != w->cols || at != p->at + w->rows * pitch)
		return 0;
	if (w->layout ? line->from[0] != w->from[0] + w->rows || line->from[1] != w->from[1]
		      : line->base <= w->base || line->base != w->base + w->rows * row_pitch)
		return 0;
	p->pitch = (uint32_t)pitch;
	p->w.row_pitch = row_pitch;
	p->w.rows++;
	return 1;
}

static int add_part(void *ctx, const struct gw_dev_window *w, uint64_t at)
{
	const struct finding *f = ctx;
	struct job *j = f->job;
	const uint32_t n = j->dev.part_count;

	if (n > f->first && join(&j->parts[n - 1], w, at))
		return 0;
	if (n == j->part_cap) {
		struct gw_dev_part *parts = reallocarray(j->parts, 2 * n + 1, sizeof *parts);
		uint32_t *ranks = parts ? reallocarray(j->ranks, 2 * n + 1, sizeof *ranks) : NULL;

		j->parts = parts ? parts : j->parts;
		if (!ranks)
			return GW_ENOMEM;
		j->ranks = ranks;
		j->part_cap = 2 * n + 1;
	}
	j->parts[n] = (struct gw_dev_part){*w, (uint32_t)at, (uint32_t)j->dev.w.cols};
	j->ranks[j->dev.part_count++] = f->rank;
	return 0;
}

static enum place find_parts(struct job *j)
{
	const struct gw_stage_tile *t = &j->lot->tile;
	enum place place = ON_DEVICE;

	j->dev.w = (struct gw_dev_window){.width = t->tensor->width, .rows = t->rect.rows, .cols = t->rect.cols};
	for (const struct gw_plan_window *p = t->tensor->parts; p < t->tensor->parts + t->tensor->part_n; p++) {
		struct finding f = {j, p->rank, j->dev.part_count};

		if (p->owner < 0 && gw_window_in_tile(&p->w, &t->rect, add_part, &f))
			return NOWHERE;
	}
	j->dev.parts = j->parts;
	for (uint32_t i = 0; i < j->dev.part_count; i++) {
		if (!t->stage->ranks[j->ranks[i]].dev.ops->decode)
			return NOWHERE;
		if (j->ranks[i] != j->ranks[0])
			place = ON_HOST;
	}
	return j->dev.part_count ? place : NOWHERE;
}

static int find_flips(struct job *j, struct gw_stage_worker *w)
{
	const unsigned width = j->dev.w.width;
	uint32_t *at;
	uint8_t *flips;
	int err = gw_stage_tile_places(&j->lot->tile, w);

	if (err || !w->place_n)
		return err;
	j->flips = at = malloc(w->place_n * (sizeof *at + width));
	if (!at)
		return GW_ENOMEM;
	flips = (uint8_t *)(at + w->place_n);
	for (size_t i = 0; i < w->place_n; i++) {
		const uint64_t staged = gw_element_load(w->view + (size_t)w->places[i].at * width, width);

		at[i] = w->places[i].at;
		gw_element_store(flips + i * width, width, staged ^ w->places[i].old_bits);
	}
	j->dev.flip_count = (uint32_t)w->place_n;
	j->dev.flip_at = at;
	j->dev.flips = flips;
	return 0;
}

static int prepare(void *arg, size_t i, unsigned worker)
{
	const struct lot *l = arg;
	struct job *j = &l->jobs[i];
	const struct gw_stage_tile *t = &j->lot->tile;
	struct gw_stage_worker *w = t->over ? worker_of(l, worker) : NULL;
	enum place place = find_parts(j);

	if (!place || (t->over && (!w || find_flips(j, w))))
		return 0;
	j->model = gw_tile_coded(t->stage->patch, t->patch, t->tile, &j->dev.payload, &j->dev.bytes, &j->base);
	if (j->model && t->hot) {
		j->hot = malloc(GW_TILE_ELEMENTS_MAX / 8);
		if (!j->hot)
			return 0;
		j->dev.hot = gw_hot_tile(t->hot, t->patch->elements, &t->rect, j->hot);
	}
	j->place = j->model ? place : ON_HOST;
	return 0;
}

/* --- results --- */

/* Makes room for n changes, of which none is there yet. */
static int begin_changes(struct job *j, size_t n)
{
	const size_t width = j->dev.w.width;
	uint32_t *at = malloc(n * (sizeof *at + 2 * width) + 1);

	free(j->lot->block);
	j->lot->block = at;
	if (!at)
		return GW_ENOMEM;
	j->old_bits = (uint8_t *)(at + n);
	j->new_bits = j->old_bits + n * width;
	j->lot->changes = (struct gw_tile_changes){0, at, j->old_bits, j->new_bits};
	return 0;
}

/* Appends the bits of n changes, and returns where their positions go. */
static uint32_t *add_changes(struct job *j, const uint8_t *old_bits, const uint8_t *new_bits, size_t n)
{
	struct gw_tile_changes *c = &j->lot->changes;
	const size_t width = j->dev.w.width;

	memcpy(j->old_bits + c->n * width, old_bits, n * width);
	memcpy(j->new_bits + c->n * width, new_bits, n * width);
	c->n += n;
	return (uint32_t *)j->lot->block + c->n - n;
}

/* --- on the devices --- */

/* One call of a device. */
struct request {
	struct job **jobs;
	struct gw_dev_tile *tiles;
	size_t *counts;
	uint32_t n;
	void *list;
};

static void *grow(void *ctx, size_t n)
{
	struct request *r = ctx;
	void *p = realloc(r->list, n);

	if (p)
		r->list = p;
	return p;
}

/* Runs of tiles that failed mean nothing. */
static int run_of(const struct request *r, const struct gw_list_header *list, uint32_t i, struct gw_list_part *run)
{
	return !gw_list_part(list, i, run) && run->segment < r->n && !r->tiles[run->segment].failed &&
	       run->width == r->tiles[0].w.width;
}

static void take_list(struct request *r, const struct gw_list_header *list)
{
	struct gw_list_part run;

	memset(r->counts, 0, r->n * sizeof *r->counts);
	for (uint32_t i = 0; i < list->run_count; i++)
		if (run_of(r, list, i, &run))
			r->counts[run.segment] += run.count;
	for (uint32_t i = 0; i < r->n; i++)
		r->tiles[i].failed = !r->counts[i] || begin_changes(r->jobs[i], r->counts[i]);
	for (uint32_t i = 0; i < list->run_count; i++) {
		uint64_t place;
		uint32_t *at;

		if (!run_of(r, list, i, &run))
			continue;
		place = run.base / run.width;
		at = add_changes(r->jobs[run.segment], run.old_bits, run.new_bits, run.count);
		for (size_t k = 0; k < run.count; k++)
			at[k] = (uint32_t)(place += gw_le16(run.gaps + 2 * k));
	}
	for (uint32_t i = 0; i < r->n; i++)
		r->jobs[i]->lot->is_decoded = !r->tiles[i].failed;
}

/* A tile that is one plain window is decoded where it lies. */
static struct gw_dev_tile device_tile(const struct job *j)
{
	struct gw_dev_tile t = j->dev;

	if (t.part_count == 1 && t.parts->w.rows * t.parts->w.cols == elements_of(j)) {
		t.w = t.parts->w;
		t.part_count = 0;
	}
	return t;
}

/* About the larger of the request and the answer. */
static uint64_t traffic_of(const struct job *j)
{
	const struct gw_patch_tensor *p = j->lot->tile.patch;
	const uint64_t record = 4 + 2 * p->width;

	return (elements_of(j) / (p->elements / p->changed) + j->dev.flip_count) * record + j->dev.bytes +
	       (j->dev.hot ? elements_of(j) / 8 : 0) + j->dev.part_count * sizeof *j->parts;
}

/* Collects jobs of the rank that have the model of the first one. They go to the host unless the device decodes them.
 */
static void collect(const struct lot *l, size_t rank, struct request *r)
{
	uint64_t bytes = 0;

	r->n = 0;
	for (struct job *j = l->jobs; j < l->jobs + l->n && bytes < GW_DEV_BATCH_BYTES; j++) {
		if (!j->dev.part_count || j->ranks[0] != rank || j->place != ON_DEVICE ||
		    (r->n && j->model != r->jobs[0]->model))
			continue;
		j->place = ON_HOST;
		bytes += traffic_of(j);
		r->jobs[r->n] = j;
		r->tiles[r->n++] = device_tile(j);
	}
}

static int ask_device(void *arg, size_t rank, unsigned worker)
{
	const struct lot *l = arg;
	const struct gw_rank_mem *m = &l->s->ranks[rank];
	struct request r = {.jobs = calloc(l->n, sizeof(struct job *)),
			    .tiles = calloc(l->n, sizeof *r.tiles),
			    .counts = calloc(l->n, sizeof *r.counts)};

	(void)worker;
	while (r.jobs && r.tiles && r.counts) {
		const struct gw_list_header *list;

		collect(l, rank, &r);
		if (!r.n)
			break;
		if (!m->dev.ops->decode(m->dev.dev, r.jobs[0]->model, r.tiles, r.n, m->mem, m->segments,
					(struct gw_list_mem){&r, grow}, &list))
			take_list(&r, list);
	}
	free(r.jobs);
	free(r.tiles);
	free(r.counts);
	free(r.list);
	return 0;
}

static int is_sound(const struct job *j)
{
	const struct gw_tile_changes *c = &j->lot->changes;

	for (size_t i = 1; i < c->n; i++)
		if (c->at[i] <= c->at[i - 1])
			return 0;
	return c->at[c->n - 1] < elements_of(j) && gw_body_base(c, j->dev.w.width) == j->base;
}

static int check_decoded(void *arg, size_t i, unsigned worker)
{
	struct job *j = &((const struct lot *)arg)->jobs[i];

	(void)worker;
	j->lot->is_decoded = j->lot->is_decoded && is_sound(j);
	if (j->lot->is_decoded)
		j->place = NOWHERE;
	for (size_t k = 0; j->lot->is_decoded && j->lot->hot && k < j->lot->changes.n; k++)
		gw_hot_add(j->lot->hot, gw_tile_element(&j->lot->tile.rect, j->lot->changes.at[k]));
	return 0;
}

/* --- on the host --- */

static size_t list_reads(const struct lot *l, size_t rank, struct gw_dev_read *reads)
{
	size_t n = 0;

	for (const struct job *j = l->jobs + l->from; j < l->jobs + l->to; j++) {
		uint8_t *bits = j->bits;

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
	const struct lot *l = arg;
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

static void assemble(const struct job *j, uint8_t *view)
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
	const struct lot *l = arg;
	struct job *j = &l->jobs[l->from + i];
	const struct gw_stage_tile *t = &j->lot->tile;
	struct gw_stage_worker *w = j->bits ? worker_of(l, worker) : NULL;
	struct gw_tile_changes c;

	if (!w)
		return 0;
	assemble(j, w->view);
	if (gw_tile_decode_hot(w->decoder, t->stage->patch, t->patch, t->tile, w->view, t->hot, j->lot->hot, &c) ||
	    begin_changes(j, c.n))
		return 0;
	memcpy(add_changes(j, c.old_bits, c.new_bits, c.n), c.at, c.n * sizeof *c.at);
	j->lot->is_decoded = 1;
	return 0;
}

static void decode_on_host(struct lot *l)
{
	struct gw_pool *pool = l->s->pool;

	for (l->from = 0; l->from < l->n; l->from = l->to) {
		uint64_t bytes = 0;

		for (l->to = l->from; l->to < l->n && bytes < GW_DEV_BATCH_BYTES; l->to++) {
			struct job *j = &l->jobs[l->to];

			if (j->place != ON_HOST)
				continue;
			j->bits = malloc(elements_of(j) * j->dev.w.width);
			bytes += elements_of(j) * j->dev.w.width + j->dev.part_count * sizeof *j->parts;
		}
		if (bytes && !pool->run(pool, gw_plan_ranks(l->s->plan), read_bits, l))
			(void)pool->run(pool, l->to - l->from, decode_bits, l);
		for (size_t i = l->from; i < l->to; i++)
			free(l->jobs[i].bits);
	}
}

static void decode_all(struct lot *l)
{
	struct gw_pool *pool = l->s->pool;

	(void)pool->run(pool, l->n, prepare, l);
	(void)pool->run(pool, gw_plan_ranks(l->s->plan), ask_device, l);
	(void)pool->run(pool, l->n, check_decoded, l);
	decode_on_host(l);
	for (struct job *j = l->jobs; j < l->jobs + l->n; j++) {
		free(j->parts);
		free(j->ranks);
		free(j->flips);
		free(j->hot);
	}
	for (unsigned i = 0; i < pool->width; i++)
		gw_stage_worker_free(&l->workers[i]);
}

void gw_lot_decode(const struct gw_stage *s, struct gw_lot_tile *const *tiles, size_t n)
{
	struct lot l = {.s = s, .n = n};

	if (!n)
		return;
	l.jobs = calloc(n, sizeof *l.jobs);
	l.workers = calloc(s->pool->width, sizeof *l.workers);
	for (size_t i = 0; l.jobs && i < n; i++)
		l.jobs[i].lot = tiles[i];
	if (l.jobs && l.workers)
		decode_all(&l);
	free(l.jobs);
	free(l.workers);
}
