/* The host side of gpu/decode.cu: stacks, models and tiles as the kernel wants them, and its results as a list.
 * A batch has as many tiles as the work memory takes. A tile that is not one plain window is first gathered there. */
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

enum { WARPS_MAX = 1024 }; /* at once: 140 MB of scratch for elements of 2 bytes */

/* The areas of the work memory, in order. Those up to INPUT are filled from the host in one piece. */
enum area { MODEL, TILES, MADE, ODD, FAILED, WORDS, INPUT, RUNS, OUT, COPIES, SCRATCH, AREAS };

struct decoding {
	struct gw_cuda *c;
	const struct gw_model *model;
	unsigned width;
	const struct gw_dev_mem *mem;
	uint64_t at[AREAS + 1], next[AREAS]; /* of this batch: where each area begins, and its first unused byte */
	uint8_t *host;
	/* The list so far: its header and data in `out`, and its rows apart. */
	struct gw_list_mem out;
	uint64_t bytes;
	struct gw_list_run *runs;
	size_t run_count;
};

static void lay_table(struct gw_kernel_model *k, unsigned table, const struct gw_table *t)
{
	for (unsigned i = 0; i < GW_SYMBOLS; i++) {
		for (unsigned slot = 0; slot < t->slots[i]; slot++)
			k->slot[table][t->first[i] + slot] = i | (t->slots[i] - 1u) << 8 | slot << 20;
		k->has_slots[table][i / 32] |= (uint32_t)(t->slots[i] != 0) << i % 32;
	}
}

static void lay_model(struct gw_kernel_model *k, const struct gw_model *m)
{
	const struct gw_plan *p = &m->plan;

	memset(k, 0, sizeof *k);
	k->plan = (struct gw_kernel_plan){
		.width = p->shape.width,
		.is_float = (uint32_t)p->shape.is_float,
		.shift = p->shape.shift,
		.edge = p->edge,
		.nibbles = p->kind == GW_STEPS_NIBBLE,
	};
	for (unsigned i = 0; i < GW_CLASSES; i++) {
		k->plan.weight_logs |= (uint64_t)p->weight_log[i] << 4 * i;
		lay_table(k, GW_KERNEL_LISTED + i, &m->listed[i]);
	}
	lay_table(k, GW_KERNEL_GAPS, &m->gap);
	lay_table(k, GW_KERNEL_STEPS, &m->step);
	memcpy(k->extra_bits, m->extra_bits, sizeof k->extra_bits);
}

/* --- sizes --- */

static uint64_t elements_of(const struct gw_dev_tile *t)
{
	return t->w.rows * t->w.cols;
}

static int is_copied(const struct gw_dev_tile *t)
{
	return t->part_count || t->flip_count || t->w.layout;
}

static uint32_t part_count(const struct gw_dev_tile *t)
{
	return t->part_count ? t->part_count : (uint32_t)is_copied(t);
}

static struct gw_dev_part part_of(const struct gw_dev_tile *t, uint32_t i)
{
	return t->part_count ? t->parts[i] : (struct gw_dev_part){t->w, 0, (uint32_t)t->w.cols};
}

static uint64_t hot_bytes(const struct gw_dev_tile *t)
{
	return t->hot ? gw_div_up(elements_of(t), 64) * sizeof *t->hot : 0;
}

/* Adds what the tile takes as number `number` of a batch, and returns the size of the batch. */
static uint64_t add_sizes(uint64_t size[AREAS], const struct gw_dev_tile *t, uint32_t number)
{
	const unsigned width = t->w.width;
	/* A change rarely takes less than two bits of the payload. A tile that finds no room is left to the host. */
	const uint64_t changes = gw_min_u64(elements_of(t), 4 * t->bytes + 1024);
	const uint64_t runs = changes / (GW_LIST_RUN_MAX - 32) + elements_of(t) / 65000 + 1;
	uint64_t all = 0;

	size[MODEL] = sizeof(struct gw_kernel_model);
	size[MADE] = sizeof(struct gw_kernel_made);
	size[TILES] += sizeof(struct gw_kernel_tile);
	size[ODD] += sizeof(uint64_t);
	size[FAILED] = gw_cuda_aligned((number + 1ull) * sizeof(uint32_t));
	size[WORDS] += gw_cuda_aligned(t->bytes);
	size[INPUT] += hot_bytes(t) + gw_cuda_aligned(t->flip_count * sizeof *t->flip_at) +
		       gw_cuda_aligned((uint64_t)t->flip_count * width);
	for (uint32_t i = 0; i < part_count(t); i++) {
		const struct gw_dev_part p = part_of(t, i);

		size[INPUT] += gw_cuda_table_bytes(&p.w);
	}
	size[RUNS] += runs * sizeof(struct gw_list_run);
	size[OUT] += gw_cuda_aligned(changes * (2 + 2 * width)) + runs * 3 * 8;
	size[COPIES] += is_copied(t) ? gw_cuda_aligned(elements_of(t) * width) : 0;
	size[SCRATCH] += number < WARPS_MAX ? GW_KERNEL_SCRATCH_BYTES(width) : 0;
	for (int a = 0; a < AREAS; a++)
		all += size[a];
	return all;
}

/* Lays out the work memory for as many of the tiles as fit, and returns their number. */
static uint32_t plan_batch(struct decoding *d, struct gw_dev_tile *const *tiles, uint32_t n)
{
	uint64_t size[AREAS] = {0}, trial[AREAS] = {0};
	uint32_t count = 0;

	for (; count < n && add_sizes(trial, tiles[count], count) <= d->c->work.bytes; count++)
		memcpy(size, trial, sizeof size);
	for (int a = 0; a < AREAS; a++) {
		d->next[a] = d->at[a];
		d->at[a + 1] = d->at[a] + size[a];
	}
	return count;
}

/* --- a batch --- */

static gw_cu_ptr on_device(const struct decoding *d, enum area a)
{
	return d->c->work.at + d->at[a];
}

/* Takes the next bytes of an area, and fills them if p is not NULL. */
static gw_cu_ptr take(struct decoding *d, enum area a, const void *p, uint64_t bytes)
{
	const uint64_t at = d->next[a];

	if (p)
		memcpy(d->host + at, p, bytes);
	d->next[a] += gw_cuda_aligned(bytes);
	return d->c->work.at + at;
}

/* Returns 0 if the tile cannot be decoded here. */
static int lay_stack(struct decoding *d, const struct gw_dev_tile *t, struct gw_kernel_tile *k)
{
	struct gw_rd r;
	uint64_t timed;
	size_t words, top;
	const uint8_t *p;

	gw_rd_init(&r, t->payload, t->bytes);
	timed = gw_rd_varint(&r);
	if (r.err || timed > gw_min_u64(elements_of(t), GW_KERNEL_TIMED))
		return 0;
	p = t->payload + r.at;
	words = t->bytes - r.at > 8 ? (t->bytes - r.at - 5) / 4 : 0;
	top = t->bytes - r.at - 4 * words;
	if (top && !p[top - 1])
		return 0;
	for (size_t i = 0; i < top; i++)
		k->x |= (uint64_t)p[i] << 8 * i;
	k->timed = (uint32_t)timed;
	k->word = (uint32_t)((take(d, WORDS, p + top, 4 * words) - on_device(d, WORDS)) / 4);
	k->words = (uint32_t)words;
	return 1;
}

/* A tile that cannot be decoded here has no elements. */
static struct gw_kernel_tile lay_tile(struct decoding *d, const struct gw_dev_tile *t)
{
	struct gw_kernel_tile k = {.row_pitch = t->w.row_pitch,
				   .col_pitch = t->w.col_pitch,
				   .row_of = ((uint64_t)1 << GW_KERNEL_ROW_SHIFT) / t->w.cols + 1,
				   .cols = (uint32_t)t->w.cols,
				   .n = (uint32_t)elements_of(t),
				   .flips = t->flip_count};

	if (!lay_stack(d, t, &k))
		return (struct gw_kernel_tile){0};
	k.hot = t->hot ? take(d, INPUT, t->hot, hot_bytes(t)) : 0;
	if (!is_copied(t)) {
		k.addr = d->mem[t->w.segment].addr + t->w.base;
		return k;
	}
	k.addr = k.copy = take(d, COPIES, NULL, elements_of(t) * d->width);
	k.col_pitch = d->width;
	k.row_pitch = t->w.cols * d->width;
	k.flip_at = take(d, INPUT, t->flip_at, t->flip_count * sizeof *t->flip_at);
	k.flip_bits = take(d, INPUT, t->flips, (uint64_t)t->flip_count * d->width);
	for (uint32_t i = 0; i < part_count(t); i++) {
		const struct gw_dev_part p = part_of(t, i);

		gw_cuda_table_copy(&p.w, d->host + d->next[INPUT]);
		(void)take(d, INPUT, NULL, gw_cuda_table_bytes(&p.w));
	}
	return k;
}

static int copy_tile(struct decoding *d, const struct gw_dev_tile *t, uint32_t number)
{
	const struct gw_kernel_tile *k = (const struct gw_kernel_tile *)(d->host + d->at[TILES]) + number;
	gw_cu_ptr tables = k->flip_bits + gw_cuda_aligned((uint64_t)t->flip_count * d->width);
	int err = 0;

	for (uint32_t i = 0; !err && k->copy && i < part_count(t); i++) {
		const struct gw_dev_part p = part_of(t, i);
		const struct gw_kernel_target to = {.out = k->copy + (uint64_t)p.at * d->width,
						    .n = p.w.rows * p.w.cols,
						    .pitch = p.pitch,
						    .odd = on_device(d, ODD) + number * sizeof(uint64_t)};

		err = gw_cuda_gather_window(d->c, &p.w, d->mem, tables, to);
		tables += gw_cuda_table_bytes(&p.w);
	}
	return err;
}

static int run(struct decoding *d, struct gw_dev_tile *const *batch, uint32_t n)
{
	gw_cu_ptr model = on_device(d, MODEL), tiles = on_device(d, TILES), words = on_device(d, WORDS),
		  failed = on_device(d, FAILED), scratch = on_device(d, SCRATCH);
	struct gw_kernel_out out = {
		.list = (uint8_t *)(uintptr_t)on_device(d, OUT),
		.table = (struct gw_list_run *)(uintptr_t)on_device(d, RUNS),
		.made = (struct gw_kernel_made *)(uintptr_t)on_device(d, MADE),
		.bytes = d->at[OUT + 1] - d->at[OUT],
		.runs = (d->at[RUNS + 1] - d->at[RUNS]) / sizeof(struct gw_list_run),
	};
	void *arguments[] = {&tiles, &n, &model, &words, &scratch, &out, &failed};
	int err;

	lay_model((struct gw_kernel_model *)d->host, d->model);
	for (uint32_t i = 0; i < n; i++)
		((struct gw_kernel_tile *)(d->host + d->at[TILES]))[i] = lay_tile(d, batch[i]);
	err = gw_cuda_to_device(d->c, model, d->host, d->next[INPUT]);
	for (uint32_t i = 0; !err && i < n; i++)
		err = copy_tile(d, batch[i], i);
	if (!err)
		err = gw_cuda_launch(d->c, GW_CUDA_DECODE, gw_min_u64(n, WARPS_MAX), arguments);
	if (!err)
		err = gw_cuda_to_host(d->c, d->host + d->at[MADE], on_device(d, MADE), d->at[WORDS] - d->at[MADE]);
	return gw_cuda_finish(d->c, err);
}

/* Appends what was made to the list: no more than there was room for. `all` is the caller's array of tiles. */
static int fetch(struct decoding *d, struct gw_dev_tile *const *batch, uint32_t n, const struct gw_dev_tile *all)
{
	const struct gw_kernel_made *made = (const struct gw_kernel_made *)(d->host + d->at[MADE]);
	const uint64_t data = gw_min_u64(made->bytes, d->at[OUT + 1] - d->at[OUT]);
	const uint64_t count = gw_min_u64(made->runs, (d->at[RUNS + 1] - d->at[RUNS]) / sizeof *d->runs);
	struct gw_list_run *runs = reallocarray(d->runs, d->run_count + count + 1, sizeof *runs);
	uint8_t *list = runs ? d->out.grow(d->out.ctx, d->bytes + data) : NULL;
	int err;

	if (runs)
		d->runs = runs;
	if (!list)
		return GW_ENOMEM;
	runs += d->run_count;
	err = gw_cuda_to_host(d->c, list + d->bytes, on_device(d, OUT), data);
	if (!err)
		err = gw_cuda_to_host(d->c, runs, on_device(d, RUNS), count * sizeof *runs);
	err = gw_cuda_finish(d->c, err);
	for (uint64_t i = 0; !err && i < count; i++) {
		if (runs[i].segment >= n)
			return GW_EDEVICE;
		runs[i].segment = (uint32_t)(batch[runs[i].segment] - all);
		runs[i].data_at += d->bytes - sizeof(struct gw_list_header);
	}
	d->run_count += count;
	d->bytes += data;
	return err;
}

static int decode_batch(struct decoding *d, struct gw_dev_tile *const *batch, uint32_t n, const struct gw_dev_tile *all)
{
	int err;

	d->host = calloc(1, d->at[INPUT + 1]);
	if (!d->host)
		return GW_ENOMEM;
	err = run(d, batch, n);
	for (uint32_t i = 0; !err && i < n; i++)
		batch[i]->failed = ((const uint32_t *)(d->host + d->at[FAILED]))[i] ||
				   ((const uint64_t *)(d->host + d->at[ODD]))[i];
	if (!err)
		err = fetch(d, batch, n, all);
	free(d->host);
	return err;
}

/* --- all batches --- */

static int decode(struct decoding *d, struct gw_dev_tile *const *tiles, uint32_t n, const struct gw_dev_tile *all)
{
	uint64_t size[AREAS] = {0}, least = 0, wanted = 0;
	int err = gw_cuda_enter(d->c);

	if (err)
		return err;
	for (uint32_t i = 0; i < n; i++) {
		uint64_t alone[AREAS] = {0};

		least = gw_max_u64(least, add_sizes(alone, tiles[i], 0));
		wanted = add_sizes(size, tiles[i], i);
	}
	gw_cuda_lists_free(d->c); /* what is decoded now replaces it */
	err = gw_cuda_work(d->c, least, gw_min_u64(wanted, UINT32_MAX));
	for (uint32_t done = 0, count; !err && done < n; done += count) {
		count = plan_batch(d, tiles + done, n - done);
		err = decode_batch(d, tiles + done, count, all);
	}
	gw_cuda_work_done(d->c);
	gw_cuda_leave(d->c);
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

int gw_cuda_decode(void *dev, const struct gw_model *model, struct gw_dev_tile *tiles, uint32_t n,
		   const struct gw_dev_mem *mem, uint32_t segments, struct gw_list_mem out,
		   const struct gw_list_header **changes)
{
	struct decoding d = {.c = dev,
			     .model = model,
			     .width = model->plan.shape.width,
			     .mem = mem,
			     .out = out,
			     .bytes = sizeof(struct gw_list_header)};
	struct gw_dev_tile **sound = calloc((size_t)n + 1, sizeof *sound);
	uint32_t count = 0;
	int err = !sound ? GW_ENOMEM : !n ? GW_EINVAL : 0;

	for (uint32_t i = 0; !err && i < n; i++) {
		tiles[i].failed = 1;
		if (tiles[i].w.width == d.width && !gw_dev_tile_check(&tiles[i], mem, segments))
			sound[count++] = &tiles[i];
	}
	if (!err && count)
		err = decode(&d, sound, count, tiles);
	if (!err)
		err = finish_list(&d, n, changes);
	free(d.runs);
	free(sound);
	return err;
}
