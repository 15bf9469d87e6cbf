/* The host side of gpu/decode.cu: stacks, models and tiles as the kernel wants them, and its results as a list. */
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

enum {
	WARPS_MAX = 1024, /* at once: 140 MB of scratch for elements of 2 bytes */
	WARPS_MIN = GW_KERNEL_THREADS / 32,
	TILE_BYTES = 64 * 1024, /* of changes, on average … */
	OUT_MAX = 64 << 20,	/* … and in all */
	TILE_RUNS = 16,
};

/* Where things lie in c->tiles, which is filled from the host in one piece, and in c->work. */
struct plan {
	uint64_t tiles, made, failed, words, bytes;
	uint64_t warps, list, table, out_bytes, runs;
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

/* The stack's words go behind those of the tiles before. A tile that cannot be decoded here has no elements. */
static struct gw_kernel_tile lay_tile(const struct gw_dev_tile *t, unsigned width, const struct gw_dev_mem *mem,
				      uint32_t segments, uint8_t *all_words, uint32_t *word)
{
	struct gw_kernel_tile none = {0}, k = {0};
	uint64_t n, timed;
	struct gw_rd r;
	size_t words, top;
	const uint8_t *p;

	gw_rd_init(&r, t->payload, t->bytes);
	timed = gw_rd_varint(&r);
	if (r.err || t->w.width != width || t->w.layout || gw_dev_window_check(&t->w, mem, segments) ||
	    gw_mul_u64(t->w.rows, t->w.cols, &n) || n > GW_KERNEL_ELEMENTS || timed > gw_min_u64(n, GW_KERNEL_TIMED))
		return none;
	p = t->payload + r.at;
	words = t->bytes - r.at > 8 ? (t->bytes - r.at - 5) / 4 : 0;
	top = t->bytes - r.at - 4 * words;
	if (top && !p[top - 1])
		return none;
	for (size_t i = 0; i < top; i++)
		k.x |= (uint64_t)p[i] << 8 * i;
	memcpy(all_words + 4 * (size_t)*word, p + top, 4 * words);
	k.addr = mem[t->w.segment].addr + t->w.base;
	k.row_pitch = t->w.row_pitch;
	k.col_pitch = t->w.col_pitch;
	k.cols = (uint32_t)t->w.cols;
	k.n = (uint32_t)n;
	k.row_of = n ? ((uint64_t)1 << GW_KERNEL_ROW_SHIFT) / t->w.cols + 1 : 0;
	k.timed = (uint32_t)timed;
	k.word = *word;
	k.words = (uint32_t)words;
	*word += k.words;
	return k;
}

/* Halves what it wants until it gets it. */
static int make_room(struct gw_cuda *c, uint32_t n, unsigned width, struct plan *p)
{
	uint64_t out = gw_min_u64((uint64_t)n * TILE_BYTES, OUT_MAX);
	int err = gw_cuda_room(c, &c->tiles, p->bytes);

	p->runs = (uint64_t)n * TILE_RUNS;
	p->warps = (gw_min_u64(n, WARPS_MAX) + WARPS_MIN - 1) / WARPS_MIN * WARPS_MIN;
	for (; !err; p->warps = p->warps / 2 / WARPS_MIN * WARPS_MIN, out /= 2) {
		p->out_bytes = out / 8 * 8;
		p->table = p->warps * GW_KERNEL_SCRATCH_BYTES(width);
		p->list = p->table + p->runs * sizeof(struct gw_list_run);
		err = gw_cuda_room(c, &c->work, p->list + p->out_bytes);
		if (err != GW_ENOMEM || p->warps == WARPS_MIN)
			break;
		err = 0;
	}
	return err;
}

static int run(struct gw_cuda *c, uint32_t n, const struct plan *p, uint8_t *host)
{
	gw_cu_ptr model = c->tiles.at, tiles = model + p->tiles, words = model + p->words, failed = model + p->failed;
	struct gw_kernel_out out = {
		.list = (uint8_t *)(uintptr_t)(c->work.at + p->list),
		.table = (struct gw_list_run *)(uintptr_t)(c->work.at + p->table),
		.made = (struct gw_kernel_made *)(uintptr_t)(model + p->made),
		.bytes = p->out_bytes,
		.runs = p->runs,
	};
	void *arguments[] = {&tiles, &n, &model, &words, &c->work.at, &out, &failed};
	int err = gw_cuda_error(c->driver.to_device(c->tiles.at, host, p->bytes, c->stream));

	if (!err)
		err = gw_cuda_launch(c, GW_CUDA_DECODE, p->warps, arguments);
	if (!err)
		err = gw_cuda_error(
			c->driver.to_host(host + p->made, c->tiles.at + p->made, p->words - p->made, c->stream));
	if (!err)
		err = gw_cuda_wait(c);
	else
		(void)gw_cuda_wait(c); /* the host's memory is about to go */
	return err;
}

/* What was made, as a list: no more than there was room for. */
static int fetch(struct gw_cuda *c, const struct plan *p, const struct gw_kernel_made *made, uint32_t n,
		 struct gw_list_mem out, const struct gw_list_header **changes)
{
	uint64_t data = gw_min_u64(made->bytes, p->out_bytes), runs = gw_min_u64(made->runs, p->runs);
	uint64_t bytes = sizeof(struct gw_list_header) + data, table = runs * sizeof(struct gw_list_run);
	struct gw_list_header *h = out.grow(out.ctx, bytes + table);
	int err;

	if (!h)
		return GW_ENOMEM;
	*h = (struct gw_list_header){.magic = "GWLIST1",
				     .state = GW_LIST_BUILDING,
				     .bytes = bytes + table,
				     .run_count = (uint32_t)runs,
				     .segment_count = n,
				     .runs_at = bytes};
	err = gw_cuda_error(c->driver.to_host(h + 1, c->work.at + p->list, data, c->stream));
	if (!err)
		err = gw_cuda_error(c->driver.to_host((uint8_t *)h + bytes, c->work.at + p->table, table, c->stream));
	if (!err)
		err = gw_cuda_wait(c);
	*changes = h;
	return err;
}

static int decode(struct gw_cuda *c, struct gw_dev_tile *tiles, uint32_t n, unsigned width, struct plan *p,
		  uint8_t *host, struct gw_list_mem out, const struct gw_list_header **changes)
{
	const uint32_t *failed = (const uint32_t *)(host + p->failed);
	int err = make_room(c, n, width, p);

	if (!err)
		err = run(c, n, p, host);
	for (uint32_t i = 0; !err && i < n; i++)
		tiles[i].failed = failed[i] != 0;
	return err ? err : fetch(c, p, (const struct gw_kernel_made *)(host + p->made), n, out, changes);
}

int gw_cuda_decode(void *dev, const struct gw_model *model, struct gw_dev_tile *tiles, uint32_t n,
		   const struct gw_dev_mem *mem, uint32_t segments, struct gw_list_mem out,
		   const struct gw_list_header **changes)
{
	struct gw_cuda *c = dev;
	struct plan p = {.tiles = sizeof(struct gw_kernel_model)};
	unsigned width = model->plan.shape.width;
	uint32_t word = 0;
	uint8_t *host;
	int err;

	p.made = p.tiles + (uint64_t)n * sizeof(struct gw_kernel_tile);
	p.failed = p.made + sizeof(struct gw_kernel_made);
	p.words = p.failed + ((uint64_t)n + 1) / 2 * 8;
	p.bytes = p.words;
	for (uint32_t i = 0; i < n; i++)
		p.bytes += tiles[i].bytes / 4 * 4;
	if (!n || p.bytes > UINT32_MAX)
		return GW_EINVAL;
	host = calloc(1, p.bytes);
	if (!host)
		return GW_ENOMEM;
	lay_model((struct gw_kernel_model *)host, model);
	for (uint32_t i = 0; i < n; i++)
		((struct gw_kernel_tile *)(host + p.tiles))[i] =
			lay_tile(&tiles[i], width, mem, segments, host + p.words, &word);
	err = gw_cuda_enter(c);
	if (!err) {
		err = decode(c, tiles, n, width, &p, host, out, changes);
		gw_cuda_leave(c);
	}
	free(host);
	return err;
}
