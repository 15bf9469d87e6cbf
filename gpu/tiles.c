/* The host side of gpu/decode.cu: stacks, models and tiles as the kernel wants them, and its results as a list.
 * A batch has as many chains of tiles as the work memory takes. A tile that cannot be decoded in place is first gathered there. */
#include <stdlib.h>
#include <string.h>

#include "base/buf.h"
#include "base/num.h"
#include "gpu/inside.h"
#include "gpu/kernels.h"
#include "patch/codec/coder_inside.h"

_Static_assert((int)GW_KERNEL_SLOTS == (int)GW_TABLE_SIZE && (int)GW_KERNEL_ESCAPE == (int)GW_ESCAPE &&
		       (int)GW_KERNEL_GAP_SYMBOLS == (int)GW_GAP_SYMBOLS && (int)GW_KERNEL_FAR == (int)GW_STEP_FAR &&
		       (int)GW_KERNEL_XOR == (int)GW_STEP_XOR && (int)GW_KERNEL_ELEMENTS == (int)GW_TILE_ELEMENTS_MAX,
	       "kernels know the coder's numbers");

/* While changes are kept, the work memory takes at most this part of the limit, and leaves the rest to them. */
enum { WORK_SHARE = 4 };

/* The survey loads so many bytes at once, if the elements are aligned to that. */
enum { WIDE = 16 };

/* A batch of timed floats puts up to so many words back onto the stack, which has room for twice as many before it. A
 * stack that grows further than that is left to the host. */
enum { PUT_BACK_WORDS = 32 * GW_WEIGHT_LOG / 32 + 1 };

/* No tile takes more work than this. A step takes 32 elements, except for a few at the end. */
enum { TILE_WORK_MAX = (GW_KERNEL_FINDING_WORK + 2) * GW_KERNEL_GROUPS };

/* The areas of the work memory, in order. Those up to INPUT are filled from the host in one piece, and the models
 * only for the first batch. */
enum area { MODELS, TILES, CHAINS, GATHERS, MADE, ODD, DECODED, WORDS, INPUT, RUNS, EARLIER, OUT, COPIES, SLOTS, AREAS };

/* The versions of one tile. */
struct tile_chain {
	struct gw_dev_tile *first;
	uint32_t length;
};

/* What some chains take. A slot has room for the most timed changes and the most floats of any of their tiles. */
struct sizes {
	uint64_t of[AREAS];
	uint32_t chains, timed, floats, slot_bytes;
};

struct decoding {
	struct gw_cuda *c;
	struct gw_dev_models models;
	struct gw_dev_shapes layouts;
	struct gw_dev_tile *all;
	const struct gw_dev_keeping *keeping; /* or NULL */
	uint32_t *numbers, count; /* The tiles of this batch, as indexes of `all`. */
	unsigned width;
	uint32_t slots_max;
	struct sizes sizes; /* of this batch */
	const struct gw_dev_mem *mem;
	uint64_t at[AREAS + 1], next[AREAS]; /* of this batch: where each area begins, and its first unused byte */
	/* The list so far: its header and data in `out`, and its rows apart. Without out.grow, no list is wanted. */
	struct gw_list_mem out;
	uint64_t bytes;
	struct gw_list_run *runs;
	size_t run_count;
};

static void lay_table(struct gw_kernel_model *k, unsigned table, const struct gw_table *t)
{
	for (unsigned i = 0; i < GW_SYMBOLS; i++) {
		for (unsigned slot = 0; slot < t->slots[i]; slot++)
			k->slot[table][t->first[i] + slot] = i | slot << 8 | (uint32_t)t->slots[i] << 20;
		k->has_slots[table][i / 32] |= (uint32_t)(t->slots[i] != 0) << i % 32;
	}
}

static void lay_model(struct gw_kernel_model *k, const struct gw_model *m)
{
	const struct gw_plan *p = &m->plan;

	memset(k, 0, sizeof *k);
	k->plan = (struct gw_kernel_plan){
		.is_float = p->shape.is_float != 0,
		.shift = (uint8_t)p->shape.shift,
		.nibbles = p->kind == GW_STEPS_NIBBLE,
		.first_long = p->kind == GW_STEPS_NIBBLE ? GW_KERNEL_XOR : GW_KERNEL_FAR,
		.edge = p->edge,
	};
	for (unsigned e = 0; e < GW_KERNEL_EXPONENTS; e++)
		k->lasts[e] = e < p->edge ? 1 : (uint32_t)GW_KERNEL_TICK << p->weight_log[gw_timed_class(p, e)];
	for (unsigned i = 0; i < GW_CLASSES; i++)
		lay_table(k, GW_KERNEL_LISTED + i, &m->listed[i]);
	lay_table(k, GW_KERNEL_GAPS, &m->gap);
	lay_table(k, GW_KERNEL_STEPS, &m->step);
	memcpy(k->extra_bits, m->extra_bits, sizeof k->extra_bits);
}

/* --- sizes --- */

static uint64_t elements_of(const struct gw_dev_tile *t)
{
	return t->w.rows * t->w.cols;
}

/* A payload begins with this number. It is more than the tile has elements if it is malformed. */
static uint64_t take_timed_count(const struct gw_dev_tile *t, struct gw_rd *r)
{
	uint64_t timed;

	gw_rd_init(r, t->payload, t->bytes);
	timed = gw_rd_varint(r);
	return r->err ? UINT64_MAX : timed;
}

/* The kernels read only those integers that may change, so they can find them through any layout. They read all floats,
 * which is quick only along rows. */
static int is_copied(struct tile_chain chain)
{
	const struct gw_dev_tile *t = chain.first;
	const struct gw_dev_window *w = &t->w;

	if (chain.length > 1 || t->part_count || t->flip_count)
		return 1;
	if (t->model->plan.shape.is_float)
		return w->layout || (w->cols > 1 && w->col_pitch != w->width);
	return w->layout && w->layout->codec > GW_CODEC_VALUES;
}

static uint64_t headroom_of(const struct gw_dev_tile *t)
{
	return t->model->plan.shape.is_float ? sizeof(uint32_t) * 2 * PUT_BACK_WORDS : 0;
}

/* Returns the size of a slot with its arrays. */
static uint32_t lay_slot(const struct sizes *s, unsigned width, uint32_t at[GW_KERNEL_COLUMNS + 1])
{
	const uint32_t records = GW_LIST_RUN_MAX + 8, groups = (uint32_t)gw_div_up(s->floats, 32); /* with a run's padding */
	const uint32_t bytes[GW_KERNEL_COLUMNS] = {
		[GW_KERNEL_RUN_GAPS] = 2 * records, [GW_KERNEL_RUN_OLD] = width * records,
		[GW_KERNEL_RUN_NEW] = width * records, [GW_KERNEL_KEYS] = 4 * s->timed,
		[GW_KERNEL_EXTRAS] = width * s->timed, [GW_KERNEL_BEFORE] = 4 * groups,
		[GW_KERNEL_MASKS] = 4 * groups,	    [GW_KERNEL_MASKED] = 2 * groups};

	at[0] = sizeof(struct gw_kernel_slot);
	for (int i = 0; i < GW_KERNEL_COLUMNS; i++)
		at[i + 1] = at[i] + (uint32_t)gw_cuda_aligned(bytes[i]);
	return at[GW_KERNEL_COLUMNS];
}

/* Adds what the chain takes, and returns the size of the batch. */
static uint64_t add_sizes(const struct decoding *d, struct sizes *s, struct tile_chain chain)
{
	const unsigned width = d->width;
	const uint32_t timed = s->timed, floats = s->floats;
	uint64_t *const size = s->of, all = 0;

	size[MODELS] = d->models.count * sizeof(struct gw_kernel_model);
	size[MADE] = sizeof(struct gw_kernel_made);
	size[CHAINS] = gw_cuda_aligned((++s->chains + 1ull) * sizeof(uint32_t));
	size[ODD] += sizeof(uint64_t);
	size[DECODED] += gw_cuda_aligned(chain.length * sizeof(uint32_t));
	for (const struct gw_dev_tile *t = chain.first; t < chain.first + chain.length; t++) {
		/* A change rarely takes less than two bits of the payload. A tile that finds no room is left to the host. */
		const uint64_t changes = gw_min_u64(elements_of(t), 4 * t->bytes + 1024);
		const uint64_t runs = changes / (GW_LIST_RUN_MAX - 32) + elements_of(t) / 65000 + 1;

		size[TILES] += sizeof(struct gw_kernel_tile);
		size[WORDS] += headroom_of(t) + gw_cuda_aligned(t->bytes) + sizeof(uint64_t);
		size[INPUT] += gw_cuda_aligned(t->hot_count * sizeof *t->hot_at) + gw_cuda_aligned(t->hot_count) +
			       gw_cuda_aligned(t->flip_count * sizeof *t->flip_at) + gw_cuda_aligned((uint64_t)t->flip_count * width);
		size[RUNS] += runs * sizeof(struct gw_list_run);
		size[EARLIER] += gw_cuda_aligned(runs * sizeof(uint32_t));
		size[OUT] += gw_cuda_aligned(changes * (2 + 2 * width)) + runs * 3 * 8;
		s->timed = (uint32_t)gw_max_u64(s->timed, gw_min_u64(take_timed_count(t, &(struct gw_rd){0}), elements_of(t)));
		s->floats = (uint32_t)gw_max_u64(s->floats, t->model->plan.shape.is_float ? elements_of(t) : 0);
	}
	for (uint32_t i = 0; i < gw_dev_tile_window_count(chain.first); i++)
		size[INPUT] += gw_cuda_layout_bytes(gw_dev_tile_window(chain.first, i));
	if (is_copied(chain)) {
		size[GATHERS] += gw_dev_tile_window_count(chain.first) * sizeof(struct gw_kernel_gathering);
		size[COPIES] += gw_cuda_aligned(elements_of(chain.first) * width + WIDE / 2);
	}
	if (!s->slot_bytes || s->timed > timed || s->floats > floats)
		s->slot_bytes = lay_slot(s, width, (uint32_t[GW_KERNEL_COLUMNS + 1]){0});
	size[SLOTS] = (uint64_t)gw_min_u64(s->chains, d->slots_max) * s->slot_bytes;
	for (int a = 0; a < AREAS; a++)
		all += size[a];
	return all;
}

/* Sets the sizes of a batch of as many of the chains as fit. */
static void fit_chains(struct decoding *d, const struct tile_chain *chains, uint32_t n)
{
	struct sizes trial = d->sizes = (struct sizes){0};

	while (trial.chains < n && add_sizes(d, &trial, chains[trial.chains]) <= d->c->work.bytes)
		d->sizes = trial;
}

/* Returns the number of chains. */
static uint32_t lay_areas(struct decoding *d)
{
	for (int a = 0; a < AREAS; a++) {
		d->next[a] = d->at[a];
		d->at[a + 1] = d->at[a] + d->sizes.of[a];
	}
	return d->sizes.chains;
}

/* --- a batch --- */

static gw_cu_ptr on_device(const struct decoding *d, enum area a)
{
	return d->c->work.at + d->at[a];
}

static void *on_host(const struct decoding *d, enum area a)
{
	return d->c->host + d->at[a];
}

/* Takes the next bytes of an area, and fills them if p is not NULL. */
static gw_cu_ptr take(struct decoding *d, enum area a, const void *p, uint64_t bytes)
{
	const uint64_t at = d->next[a];

	if (p)
		memcpy(d->c->host + at, p, bytes);
	d->next[a] += gw_cuda_aligned(bytes);
	return d->c->work.at + at;
}

/* Returns 0 if the tile cannot be decoded here. */
static int lay_stack(struct decoding *d, const struct gw_dev_tile *t, struct gw_kernel_tile *k)
{
	struct gw_rd r;
	const uint64_t timed = take_timed_count(t, &r);
	size_t words, top;
	const uint8_t *p;

	if (timed > gw_min_u64(elements_of(t), d->sizes.timed))
		return 0;
	p = t->payload + r.at;
	words = t->bytes - r.at > 8 ? (t->bytes - r.at - 5) / 4 : 0;
	top = t->bytes - r.at - 4 * words;
	if (top && !p[top - 1])
		return 0;
	for (size_t i = 0; i < top; i++)
		k->x |= (uint64_t)p[i] << 8 * i;
	k->timed = (uint32_t)timed;
	(void)take(d, WORDS, NULL, headroom_of(t));
	k->word = (uint32_t)((take(d, WORDS, p + top, 4 * words) - on_device(d, WORDS)) / 4);
	(void)take(d, WORDS, NULL, sizeof(uint32_t)); /* The kernel loads one word ahead. */
	k->words_end = k->word + (uint32_t)words;
	k->least_word = k->word - (uint32_t)(headroom_of(t) / sizeof(uint32_t) / 2);
	return 1;
}

/* Rows without gaps between them count as one, which the survey can load in wide pieces however short they are. */
static struct gw_kernel_elements elements_at(gw_cu_ptr addr, struct gw_dev_window w, gw_cu_ptr layout)
{
	const uint64_t n = w.rows * w.cols;

	if (!layout && (w.rows == 1 || w.row_pitch == w.cols * w.col_pitch)) {
		w.cols = n;
		w.row_pitch = 0;
	}
	return (struct gw_kernel_elements){.addr = addr,
					   .row_pitch = w.row_pitch,
					   .col_pitch = w.col_pitch,
					   .layout = layout,
					   .row_of = ((uint64_t)1 << GW_KERNEL_ROW_SHIFT) / w.cols + 1,
					   .cols = (uint32_t)w.cols,
					   .n = (uint32_t)n};
}

/* Returns where the kernel finds the elements of all tiles of the chain. */
static struct gw_kernel_elements lay_elements(struct decoding *d, struct tile_chain chain)
{
	const struct gw_dev_tile *t = chain.first;
	const gw_cu_ptr odd = take(d, ODD, NULL, sizeof(uint64_t));
	gw_cu_ptr copy;

	if (!is_copied(chain))
		return elements_at(d->mem[t->w.segment].addr + t->w.base, t->w,
				   gw_cuda_put_layout(d->c, d->c->work.at, &d->layouts, &t->w, &d->next[INPUT]));
	copy = gw_div_up(take(d, COPIES, NULL, elements_of(t) * d->width + WIDE / 2), WIDE) * WIDE;
	for (uint32_t i = 0; i < gw_dev_tile_window_count(t); i++) {
		const struct gw_dev_window *w = gw_dev_tile_window(t, i);
		const struct gw_kernel_gathering g = {gw_cuda_window(w, d->mem),
						      {.out = copy + (t->part_count ? (uint64_t)t->parts[i].at * d->width : 0),
						       .n = w->rows * w->cols,
						       .pitch = t->part_count ? t->parts[i].pitch : w->cols,
						       .odd = odd},
						      gw_cuda_put_layout(d->c, d->c->work.at, &d->layouts, w, &d->next[INPUT])};

		(void)take(d, GATHERS, &g, sizeof g);
	}
	return elements_at(copy, (struct gw_dev_window){.rows = 1, .cols = elements_of(t), .col_pitch = d->width}, 0);
}

/* The chain ends before a tile that cannot be decoded here. */
static void lay_chain(struct decoding *d, struct tile_chain chain)
{
	const struct gw_kernel_elements elements = lay_elements(d, chain);

	for (const struct gw_dev_tile *t = chain.first; t < chain.first + chain.length; t++) {
		struct gw_kernel_tile k = {.elements = elements, .is_copy = (uint32_t)is_copied(chain)};

		if (!lay_stack(d, t, &k))
			return;
		k.model = on_device(d, MODELS) + (size_t)gw_dev_models_find(&d->models, t->model) * sizeof(struct gw_kernel_model);
		k.hot_count = t->hot_count;
		k.hot_at = take(d, INPUT, t->hot_at, t->hot_count * sizeof *t->hot_at);
		k.hot = take(d, INPUT, t->hot, t->hot_count);
		k.flips = t->flip_count;
		k.flip_at = take(d, INPUT, t->flip_at, t->flip_count * sizeof *t->flip_at);
		k.flip_bits = take(d, INPUT, t->flips, (uint64_t)t->flip_count * d->width);
		(void)take(d, TILES, &k, sizeof k);
		d->numbers[d->count++] = (uint32_t)(t - d->all);
	}
}

static void *pointer_to(const struct decoding *d, enum area a)
{
	return (void *)(uintptr_t)on_device(d, a);
}

static struct gw_kernel_decoding arguments_of(const struct decoding *d)
{
	struct gw_kernel_decoding k = {
		.tiles = pointer_to(d, TILES),
		.chains = pointer_to(d, CHAINS),
		.words = pointer_to(d, WORDS),
		.decoded = pointer_to(d, DECODED),
		.slots = pointer_to(d, SLOTS),
		.out = {.list = pointer_to(d, OUT),
			.table = pointer_to(d, RUNS),
			.earlier = pointer_to(d, EARLIER),
			.made = pointer_to(d, MADE),
			.bytes = d->sizes.of[OUT],
			.runs = d->sizes.of[RUNS] / sizeof(struct gw_list_run)},
		.chain_count = d->sizes.chains,
		.slot_count = (uint32_t)gw_min_u64(d->sizes.chains, d->slots_max),
		.width = d->width,
		.round_work = d->c->round_work,
		.is_first = 1,
	};

	(void)lay_slot(&d->sizes, d->width, k.column_at);
	return k;
}

/* The wait leaves the GPU to the engine, whose kernels might otherwise stay behind a queue of rounds. */
static int run_round(struct decoding *d, struct gw_kernel_decoding *k)
{
	int err = gw_cuda_launch(d->c, GW_CUDA_SURVEY, (uint64_t)k->slot_count * (GW_KERNEL_THREADS / 32), (void *[]){k});

	if (!err)
		err = gw_cuda_launch(d->c, GW_CUDA_DECODE, k->slot_count, (void *[]){k});
	if (!err)
		err = gw_cuda_to_host(d->c, on_host(d, MADE), on_device(d, MADE), d->sizes.of[MADE]);
	k->is_first = 0;
	return gw_cuda_finish(d->c, err);
}

static int run(struct decoding *d, enum area first)
{
	const struct gw_kernel_made *made = on_host(d, MADE);
	struct gw_kernel_decoding k = arguments_of(d);
	int err = gw_cuda_to_device(d->c, on_device(d, first), on_host(d, first), d->next[INPUT] - d->at[first]);

	if (!err)
		err = gw_cuda_gather_all(d->c, d->at[GATHERS], (d->next[GATHERS] - d->at[GATHERS]) / sizeof(struct gw_kernel_gathering));
	for (uint64_t ended = 0, waited = 0; !err && ended < d->count; ended = made->ended) {
		err = run_round(d, &k);
		waited = made->ended > ended ? 0 : waited + k.round_work;
		if (!err && (waited > TILE_WORK_MAX || made->ended < ended))
			err = GW_EDEVICE;
	}
	if (!err)
		err = gw_cuda_to_host(d->c, on_host(d, ODD), on_device(d, ODD), d->at[WORDS] - d->at[ODD]);
	return gw_cuda_finish(d->c, err);
}

/* What the kernel has made is no more than there was room for. */
static struct gw_cuda_decoded result_of(const struct decoding *d)
{
	const struct gw_kernel_made *made = on_host(d, MADE);

	return (struct gw_cuda_decoded){.tiles = d->all,
					.kept = d->keeping ? d->keeping->tiles : NULL,
					.numbers = d->numbers,
					.count = d->count,
					.mem = d->mem,
					.data = on_device(d, OUT),
					.table = on_device(d, RUNS),
					.earlier = on_device(d, EARLIER),
					.data_bytes = gw_min_u64(made->bytes, d->at[OUT + 1] - d->at[OUT]),
					.runs = gw_min_u64(made->runs, (d->at[RUNS + 1] - d->at[RUNS]) / sizeof *d->runs)};
}

/* Appends so many bytes of data and so many runs to the list. */
static int fetch(struct decoding *d, uint64_t data, uint64_t count)
{
	struct gw_list_run *runs = reallocarray(d->runs, d->run_count + count + 1, sizeof *runs);
	uint8_t *list = runs ? d->out.grow(d->out.ctx, d->bytes + data) : NULL;
	int err;

	if (runs)
		d->runs = runs;
	if (!list)
		return GW_ENOMEM;
	runs += d->run_count;
	err = gw_cuda_host_room(d->c, data + count * sizeof *runs);
	if (!err)
		err = gw_cuda_to_host(d->c, d->c->host, on_device(d, OUT), data);
	if (!err)
		err = gw_cuda_to_host(d->c, d->c->host + data, on_device(d, RUNS), count * sizeof *runs);
	err = gw_cuda_finish(d->c, err);
	if (err)
		return err;
	memcpy(list + d->bytes, d->c->host, data);
	memcpy(runs, d->c->host + data, count * sizeof *runs);
	for (uint64_t i = 0; i < count; i++) {
		if (runs[i].segment >= d->count)
			return GW_EDEVICE;
		runs[i].segment = d->numbers[runs[i].segment];
		runs[i].data_at += d->bytes - sizeof(struct gw_list_header);
	}
	d->run_count += count;
	d->bytes += data;
	return err;
}

static int decode_batch(struct decoding *d, const struct tile_chain *chains, uint32_t n, int is_first)
{
	const uint32_t *decoded = on_host(d, DECODED);
	const uint64_t *odd = on_host(d, ODD);
	uint32_t *starts = on_host(d, CHAINS);
	struct gw_cuda_decoded result;
	int err;

	for (uint32_t i = 0; is_first && i < d->models.count; i++)
		lay_model((struct gw_kernel_model *)on_host(d, MODELS) + i, d->models.v[i]);
	memset(on_host(d, TILES), 0, d->at[WORDS] - d->at[TILES]);
	memset(&d->layouts, 0, sizeof d->layouts);
	d->count = 0;
	for (uint32_t k = 0; k < n; k++) {
		lay_chain(d, chains[k]);
		starts[k + 1] = d->count;
	}
	err = run(d, is_first ? MODELS : TILES);
	for (uint32_t k = 0; !err && k < n; k++)
		for (uint32_t i = starts[k]; i < starts[k + 1]; i++)
			d->all[d->numbers[i]].failed = !decoded[i] || odd[k];
	if (err)
		return err;
	result = result_of(d);
	err = d->keeping ? gw_cuda_keep_batch(d->c, &result) : 0;
	return err || !d->out.grow ? err : fetch(d, result.data_bytes, result.runs);
}

/* --- all batches --- */

/* Leaves the sizes of a single batch of all chains in d->sizes. *whole is their sum. */
static int make_work_room(struct decoding *d, const struct tile_chain *chains, uint32_t n, uint64_t *whole)
{
	struct gw_cuda *c = d->c;
	const uint64_t *size = d->sizes.of;
	uint64_t largest = 0, least, wanted = 0, most;

	for (uint32_t i = 0; i < n; i++) {
		const uint64_t before = wanted - size[SLOTS] - size[MODELS];

		wanted = add_sizes(d, &d->sizes, chains[i]);
		largest = gw_max_u64(largest, wanted - size[SLOTS] - size[MODELS] - before);
	}
	*whole = wanted;
	least = largest + d->sizes.slot_bytes + size[MODELS] + size[MADE] + 2 * sizeof(uint32_t); /* for any one chain */
	if ((d->keeping || c->kept.name) && !gw_cuda_allowance(c, &most))
		wanted = gw_min_u64(wanted, most / WORK_SHARE);
	wanted += wanted > c->work.bytes ? wanted / 8 : 0; /* The next call should not have to allocate again. */
	return gw_cuda_work(c, least, gw_min_u64(wanted, UINT32_MAX));
}

/* The context is current. */
static int decode_chains(struct decoding *d, const struct tile_chain *chains, uint32_t n)
{
	uint64_t whole;
	int err;

	d->c->is_staging = 1;
	gw_cuda_lists_free(d->c); /* what is decoded now replaces it */
	err = make_work_room(d, chains, n, &whole);
	for (uint32_t done = 0, count; !err && done < n; done += count) {
		if (whole > d->c->work.bytes)
			fit_chains(d, chains + done, n - done);
		count = lay_areas(d);
		err = gw_cuda_host_room(d->c, d->at[RUNS]);
		if (!err)
			err = decode_batch(d, chains + done, count, !done);
	}
	d->c->is_staging = !err;
	gw_cuda_work_done(d->c);
	return err;
}

static int finish_list(const struct decoding *d, uint32_t tiles, const struct gw_list_header **changes)
{
	const uint64_t table = d->run_count * sizeof *d->runs;
	struct gw_list_header *h = d->out.grow(d->out.ctx, d->bytes + table);

	if (!h)
		return GW_ENOMEM;
	*h = (struct gw_list_header){.magic = "GWLIST1",
				     .state = GW_LIST_BUILDING,
				     .bytes = d->bytes + table,
				     .run_count = (uint32_t)d->run_count,
				     .segment_count = tiles,
				     .runs_at = d->bytes};
	if (table)
		memcpy((uint8_t *)h + d->bytes, d->runs, table);
	*changes = h;
	return 0;
}

/* Returns the number of chains. Each ends before its first tile that is not sound. */
static uint32_t find_chains(struct decoding *d, uint32_t n, uint32_t segments, struct tile_chain *chains)
{
	uint32_t count = 0;
	struct gw_dev_shapes extents = {{{0}}};
	int is_sound = 0;

	for (struct gw_dev_tile *t = d->all; t < d->all + n; t++) {
		t->failed = 1;
		is_sound = (!t->follows || (is_sound && elements_of(t) == elements_of(t - 1))) && t->w.width == d->width &&
			   t->model->plan.shape.width == d->width && !(t->model->plan.shape.is_float && t->hot_count) &&
			   !gw_dev_tile_check(t, d->mem, segments, &extents) &&
			   gw_dev_models_find(&d->models, t->model) >= 0 &&
			   (!d->keeping || (gw_dev_tile_can_be_kept(t) && d->keeping->tiles[t - d->all].cols));
		if (is_sound && !t->follows)
			chains[count++].first = t;
		if (is_sound)
			chains[count - 1].length++;
	}
	return count;
}

static unsigned smallness_of(struct tile_chain chain)
{
	return (unsigned)__builtin_clz((uint32_t)chain.first->bytes | 1);
}

/* Slots take the chains in order. If a large one came late, many rounds would run for it alone. */
static void put_large_first(const struct tile_chain *chains, uint32_t n, struct tile_chain *sorted)
{
	uint32_t next[32 + 1] = {0};

	for (uint32_t i = 0; i < n; i++)
		next[smallness_of(chains[i]) + 1]++;
	for (unsigned i = 0; i < 32; i++)
		next[i + 1] += next[i];
	for (uint32_t i = 0; i < n; i++)
		sorted[next[smallness_of(chains[i])]++] = chains[i];
}

/* The context is current. */
static int decode(struct decoding *d, uint32_t n, uint32_t segments, const struct gw_list_header **changes)
{
	struct tile_chain *chains = calloc(2 * (size_t)n, sizeof *chains);
	uint32_t count;
	int err;

	d->numbers = calloc((size_t)n + 1, sizeof *d->numbers);
	d->width = d->all->model->plan.shape.width;
	/* A round may survey a whole tile for each slot, so elements that are wider than two bytes get fewer slots. */
	d->slots_max = (uint32_t)gw_div_up(d->c->decoders, gw_div_up(d->width, 2));
	d->bytes = sizeof(struct gw_list_header);
	err = chains && d->numbers ? 0 : GW_ENOMEM;
	count = err ? 0 : find_chains(d, n, segments, chains);
	if (count) {
		put_large_first(chains, count, chains + count);
		err = decode_chains(d, chains + count, count);
	}
	if (!err && d->out.grow)
		err = finish_list(d, n, changes);
	free(d->numbers);
	free(d->runs);
	free(chains);
	return err;
}

int gw_cuda_decode(void *dev, struct gw_dev_tile *tiles, uint32_t n, const struct gw_dev_mem *mem, uint32_t segments,
		   struct gw_list_mem out, const struct gw_list_header **changes)
{
	struct decoding d = {.c = dev, .all = tiles, .mem = mem, .out = out};
	int err = n ? gw_cuda_enter(dev) : GW_EINVAL;

	if (err)
		return err;
	err = decode(&d, n, segments, changes);
	gw_cuda_leave(dev);
	return err;
}

int gw_cuda_keep(void *dev, const struct gw_dev_keeping *keeping, struct gw_dev_tile *tiles, uint32_t n,
		 const struct gw_dev_mem *mem, uint32_t segments, struct gw_list_mem out,
		 const struct gw_list_header **changes)
{
	struct gw_cuda *c = dev;
	struct decoding d = {.c = c, .all = tiles, .keeping = keeping, .mem = mem, .out = out};
	const struct gw_cuda_block *earlier;
	int err = c->cannot_keep ? GW_EUNSUP : n && !keeping->name ? GW_EINVAL : gw_cuda_enter(c);

	if (err)
		return err;
	if (!keeping->after) {
		gw_cuda_blocks_free(c, NULL);
		c->kept.name = 0;
	}
	earlier = c->kept.blocks;
	err = keeping->after != c->kept.name ? GW_ESTATE : n ? decode(&d, n, segments, changes) : 0;
	if (err)
		gw_cuda_blocks_free(c, earlier);
	else if (n)
		c->kept.name = keeping->name;
	gw_cuda_leave(c);
	return err;
}
