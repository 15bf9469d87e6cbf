/* Decodes tiles of every dtype on the backend and with the CPU's coder: sparse and dense, intact and damaged. */
#include <stdlib.h>
#include <string.h>

#include "base/num.h"
#include "gpu/verify/tile_batch.h"
#include "patch/device/layout_units.h"
#include "patch/element.h"

enum { BRIEF_TILES = 4, DAMAGES = 3 };

/* A tile may come as a left and a right part, have hot elements, lie in memory with some other bits or by a layout, or
 * be the next version of the tile before it. */
enum { PARTS = 1, HOT = 2, FLIPS = 4, LAYOUT = 8, FOLLOWS = 16 };

/* Or its rows are aligned for the widest loads, as those of real weights are. That takes 16 times its memory. */
enum { ALIGNED = 32, ALIGNMENT = 16, ALIGNED_ELEMENTS_MAX = 32768 };

/* So many elements stay the same in a large tile, which is more than a gap in a list can span. */
enum { HOLE = 66000 };

static size_t payload_room(const struct gw_tile_batch *b)
{
	return (size_t)b->c->plan.tile_elements * 16 + 64;
}

/* Exponents are spread as those of weights are, so that the coder uses both of its ways. */
static uint64_t random_element(struct gw_tile_batch *b)
{
	struct gw_rng *r = &b->c->r;
	uint64_t v = gw_rng_u64(r);

	if (gw_dtype_is_float(b->dtype) && gw_rng_below(r, 16)) {
		const uint64_t small = gw_rng_below(r, 1 + gw_rng_below(r, 12)), top = 1ull << (8 * b->width - 2);

		v = (v & (top / 8 - 1)) | (v & 2 * top) | (top - top / 16 * (1 + small % 8));
	}
	return v;
}

/* One element in `every` changes, mostly by one step. */
static void fill(struct gw_tile_batch *b, struct gw_batch_tile *t, uint64_t every, const uint8_t *old)
{
	struct gw_rng *r = &b->c->r;
	const uint64_t hole = t->n > HOLE ? gw_rng_below(r, t->n - HOLE) : t->n;

	for (size_t i = 0; i < t->n; i++) {
		uint64_t o = old ? gw_element_load(old + i * b->width, b->width) : random_element(b);
		uint64_t v = o, dice = gw_rng_below(r, 32);

		if (!gw_rng_below(r, every) && (i < hole || i >= hole + HOLE))
			v = dice == 0 ? gw_rng_u64(r) : dice < 4 ? o + dice * 5 : dice % 2 ? o + 1 : o - 1;
		gw_element_store(t->old + i * b->width, b->width, o);
		gw_element_store(t->new_bits + i * b->width, b->width, v);
	}
	t->changes = (struct gw_tile_changes){gw_scan_run(&t->room, 0, t->old, t->new_bits, t->n, b->width, 0),
					      t->room.at, t->room.old_bits, t->room.new_bits};
}

static void complicate(struct gw_tile_batch *b, struct gw_batch_tile *t, struct gw_dev_tile *g, uint8_t *memory,
		       unsigned how)
{
	struct gw_rng *r = &b->c->r;
	const uint32_t cols = (uint32_t)g->w.cols, left = (uint32_t)gw_rng_below(r, cols);

	if (how & PARTS && left) {
		t->parts[0] = (struct gw_dev_part){g->w, 0, cols};
		t->parts[1] = (struct gw_dev_part){g->w, left, cols};
		t->parts[0].w.cols = left;
		t->parts[1].w.cols -= left;
		t->parts[1].w.base += left * g->w.col_pitch;
		g->part_count = 2;
	}
	for (uint64_t at = 0; how & FLIPS && at < t->n && g->flip_count < GW_BATCH_FLIPS_MAX;
	     at += 1 + gw_rng_below(r, 9)) {
		uint8_t *flip = t->flips + (size_t)g->flip_count * b->width;

		gw_random_bytes(r, flip, b->width);
		for (unsigned k = 0; k < b->width; k++)
			memory[gw_batch_offset(&g->w, at) + k] ^= flip[k];
		t->flip_at[g->flip_count++] = (uint32_t)at;
	}
}

static void heat(struct gw_tile_batch *b, uint32_t number, unsigned how)
{
	struct gw_batch_tile *t = &b->t[number];
	struct gw_dev_tile *g = &b->given[number];

	memset(t->bitmap, 0, (t->n / 64 + 1) * sizeof *t->bitmap);
	for (uint32_t i = 0; i < t->n; i++)
		t->bitmap[i / 64] |= (uint64_t)(i / 12 % 5 == number % 5) << i % 64;
	t->hot = how & HOT && !gw_dtype_is_float(b->dtype) ? t->bitmap : NULL;
	g->hot_at = t->hot_at;
	g->hot = t->hot_bytes;
	for (uint32_t i = 0; t->hot && 8 * i < t->n; i++) {
		t->hot_at[g->hot_count] = (uint16_t)i;
		t->hot_bytes[g->hot_count] = ((const uint8_t *)t->hot)[i];
		g->hot_count += t->hot_bytes[g->hot_count] != 0;
	}
}

/* Moves the elements to `to`, transposed and cut in halves. Kept changes also meet a codec, which inverts a bit of each
 * half. */
static void apply_layout(struct gw_tile_batch *b, struct gw_batch_tile *t, struct gw_dev_tile *g, const uint8_t *from,
			 uint8_t *to)
{
	const struct gw_layout spec = {.width = b->width,
				       .parts = 2,
				       .parts_axis = 1,
				       .unit_bits = 4 * b->width,
				       .codec = b->c->plan.keeps ? GW_CODEC_XOR : GW_CODEC_SAME,
				       .xor_bits = b->c->plan.keeps ? 8 : 0,
				       .digits = {1, 1},
				       .digit = {{{0, 1}}, {{0, g->w.rows}}}};

	gw_layout_free(t->layout);
	t->layout = NULL;
	if (!gw_compare_done(b->c, gw_layout_new(&t->layout, &spec, NULL)))
		return;
	for (uint64_t i = 0; i < t->n; i++)
		for (unsigned p = 0; p < 2; p++)
			gw_layout_store(t->layout, to + g->w.base,
					gw_layout_unit(t->layout, i / g->w.cols, i % g->w.cols, p),
					gw_layout_cut(t->layout,
						      gw_element_load(from + gw_batch_offset(&g->w, i), b->width), p) ^
						spec.xor_bits);
	g->w.layout = t->layout;
	g->w.row_pitch = g->w.col_pitch = 0;
	for (struct gw_dev_part *p = t->parts; p < t->parts + g->part_count; p++) {
		const uint64_t cols = p->w.cols;

		p->w = g->w;
		p->w.cols = cols;
		p->w.from[1] = p->at;
	}
}

/* Scratch memory may begin anywhere, so the tile is put there at every alignment, and the right one is used. */
static void put_aligned(struct gw_tile_batch *b, uint32_t number, const uint8_t *p, uint64_t bytes)
{
	const uint64_t pitch = gw_div_up(bytes, ALIGNMENT) * ALIGNMENT + 1;
	uint8_t *all = calloc(ALIGNMENT, pitch);

	for (unsigned i = 0; all && i < ALIGNMENT; i++)
		memcpy(all + i * pitch, p, bytes);
	if (gw_compare_done(b->c, all ? 0 : GW_ENOMEM))
		(void)gw_compare_put(b->c, (struct gw_dev_mem){(uintptr_t)all, ALIGNMENT * pitch}, &b->copy[number]);
	b->given[number].w.base = -b->copy[number].addr % ALIGNMENT * pitch;
	free(all);
}

/* Copies a tile to the backend: packed, with its rows apart, or transposed. */
static void place(struct gw_tile_batch *b, uint32_t number, unsigned how)
{
	struct gw_rng *r = &b->c->r;
	struct gw_batch_tile *t = &b->t[number];
	struct gw_dev_window w = {.segment = number, .width = b->width, .col_pitch = b->width};
	uint64_t bytes;
	uint8_t *p;

	w.base = gw_rng_below(r, 9);
	w.rows = 1 + gw_rng_below(r, 9);
	w.rows = t->n % w.rows ? 1 : w.rows;
	w.cols = w.tensor_cols = t->n / w.rows;
	w.row_pitch = w.cols * b->width + (gw_rng_below(r, 2) ? gw_rng_below(r, 30) : 0);
	if (!gw_rng_below(r, 4)) {
		w.col_pitch = w.rows * b->width;
		w.row_pitch = b->width;
	}
	if (how & ALIGNED) {
		w.base = 0;
		w.rows = t->n % (7 * ALIGNMENT) ? 1 : 7;
		w.cols = w.tensor_cols = t->n / w.rows;
		w.col_pitch = b->width;
		w.row_pitch = w.cols * b->width + ALIGNMENT;
	}
	b->given[number] = (struct gw_dev_tile){
		.w = w, .payload = t->payload, .parts = t->parts, .flip_at = t->flip_at, .flips = t->flips};
	bytes = gw_batch_offset(&w, t->n - 1) + b->width;
	p = calloc(2, bytes);
	if (!p) {
		(void)gw_compare_done(b->c, GW_ENOMEM);
		return;
	}
	for (size_t i = 0; i < t->n; i++)
		memcpy(p + gw_batch_offset(&w, i), t->old + i * b->width, b->width);
	complicate(b, t, &b->given[number], p, how);
	if (how & LAYOUT)
		apply_layout(b, t, &b->given[number], memcpy(p + bytes, p, bytes), p);
	if (how & ALIGNED)
		put_aligned(b, number, p, bytes);
	else
		(void)gw_compare_put(b->c, (struct gw_dev_mem){(uintptr_t)p, bytes}, &b->copy[number]);
	free(p);
}

/* Codes every other tile from `first` on with a model of their own. *model is NULL if the tiles change too much to be
 * coded. */
static int encode(struct gw_tile_batch *b, uint32_t first, struct gw_model **model)
{
	struct gw_sample *sample;
	int err = gw_sample_new(&sample, b->dtype);

	if (err)
		return err;
	for (uint32_t i = first; i < b->n; i += 2)
		gw_model_see(sample, b->t[i].old, b->t[i].n, b->t[i].hot, &b->t[i].changes);
	gw_model_plan(sample);
	for (uint32_t i = first; i < b->n; i += 2)
		gw_model_learn(b->coder, sample, b->t[i].old, b->t[i].n, b->t[i].hot, &b->t[i].changes);
	err = gw_model_make(model, sample);
	gw_sample_free(sample);
	for (uint32_t i = first; !err && *model && i < b->n; i += 2) {
		struct gw_batch_tile *t = &b->t[i];

		b->given[i].model = *model;
		b->given[i].bytes = gw_tile_code(b->coder, *model, t->old, t->n, b->t[i].hot, &t->changes, t->payload,
						 payload_room(b));
		err = b->given[i].bytes ? 0 : GW_ELIMIT;
	}
	return err;
}

/* Whether the list's records of a tile are the n changes in b->decoded. A tile without room leaves unsound runs. */
static int has_decoded(const struct gw_tile_batch *b, const struct gw_list_header *h, uint32_t tile, size_t n)
{
	const size_t width = b->width;
	size_t k = 0;

	for (uint32_t i = 0; i < h->run_count; i++) {
		struct gw_list_part part;

		if (gw_list_part(h, i, &part) || part.segment != tile)
			continue;
		if (part.width != width || k + part.count > n ||
		    memcmp(part.old_bits, b->decoded.old_bits + k * width, part.count * width) ||
		    memcmp(part.new_bits, b->decoded.new_bits + k * width, part.count * width))
			return 0;
		for (uint64_t j = 0, at = part.base; j < part.count; j++) {
			at += gw_le16(part.gaps + 2 * j) * width;
			if (at != b->decoded.at[k++] * width)
				return 0;
		}
	}
	return k == n;
}

static int stays_inside(const struct gw_tile_batch *b, const struct gw_list_header *h)
{
	for (uint32_t i = 0; i < h->run_count; i++) {
		struct gw_list_part part;
		uint64_t at;

		if (gw_list_part(h, i, &part))
			continue;
		at = part.base;
		for (size_t j = 0; j < part.count; j++)
			at += (uint64_t)gw_le16(part.gaps + 2 * j) * b->width;
		if (part.segment >= b->n || part.width != b->width || at >= (uint64_t)b->t[part.segment].n * b->width)
			return 0;
	}
	return 1;
}

/* The backend must refuse what the coder refuses. It may leave other tiles to the CPU too, but only a few. */
static void compare_tile(struct gw_tile_batch *b, const struct gw_list_header *h, uint32_t i, int is_intact)
{
	const struct gw_dev_tile *g = &b->given[i];
	size_t n = 0;
	int err = gw_tile_uncode(b->coder, g->model, g->payload, g->bytes, b->t[i].old, b->t[i].n, b->t[i].hot,
				 b->decoded.at, b->decoded.old_bits, b->decoded.new_bits, &n);

	if (g->follows && (g[-1].failed || !is_intact)) {
		(void)gw_compare_same(b->c, g->failed >= g[-1].failed);
		return;
	}
	(void)gw_compare_same(b->c, !is_intact || (!err && n == b->t[i].changes.n));
	(void)gw_compare_same(b->c, g->failed ? g->failed == 1 : !err && has_decoded(b, h, i, n));
	b->coded++;
	b->left += !err && g->failed && n <= GW_BATCH_FEW_CHANGES;
}

static void decode_on_both(struct gw_tile_batch *b, int is_intact)
{
	struct gw_comparison *c = b->c;
	struct gw_list_heap heap = {NULL};
	const struct gw_list_header *h = NULL;

	c->doing = is_intact ? "decoding tiles" : "decoding damaged tiles";
	for (uint32_t i = 0; i < b->n; i++)
		b->given[i].failed = -1;
	if (gw_compare_done(c,
			    c->dev.ops->decode(c->dev.dev, b->given, b->n, b->copy, b->n, gw_list_on_heap(&heap), &h)))
		(void)gw_compare_same(c, stays_inside(b, h));
	for (uint32_t i = 0; !c->err && !c->plan.others_write && i < b->n; i++)
		compare_tile(b, h, i, is_intact);
	free(heap.p);
}

static void damage(struct gw_tile_batch *b)
{
	struct gw_rng *r = &b->c->r;

	for (uint32_t i = 0; i < b->n; i++) {
		const uint8_t bit = (uint8_t)(1u << gw_rng_below(r, 8));
		size_t *bytes = &b->given[i].bytes;

		if (!*bytes || !gw_rng_below(r, 8))
			*bytes = gw_rng_below(r, *bytes + 1);
		else
			b->t[i].payload[gw_rng_below(r, *bytes)] ^= bit;
	}
}

static void compare_decoding(struct gw_tile_batch *b)
{
	decode_on_both(b, 1);
	for (int k = 0; !b->c->err && !b->c->plan.is_brief && k < DAMAGES; k++) {
		damage(b);
		decode_on_both(b, 0);
	}
}

static void compare_dtype(struct gw_tile_batch *b, enum gw_dtype dtype)
{
	static const uint64_t densities[] = {1, 3, 20, 150, 1000};
	struct gw_comparison *c = b->c;
	const int is_brief = c->plan.is_brief;
	const uint64_t every = is_brief ? 10 : densities[gw_rng_below(&c->r, 5)], most = c->plan.tile_elements;
	static const unsigned brief_ways[BRIEF_TILES] = {0, PARTS | HOT | FLIPS, FOLLOWS | HOT, LAYOUT};
	struct gw_model *m[2] = {NULL, NULL};

	b->dtype = dtype;
	b->width = gw_dtype_width(dtype);
	for (uint32_t i = 0; !c->err && i < b->n; i++) {
		struct gw_batch_tile *t = &b->t[i];
		const unsigned drawn =
			is_brief ? brief_ways[i] : (unsigned)gw_rng_below(&c->r, i ? FOLLOWS + 6 : FOLLOWS);
		unsigned how = drawn & (c->plan.keeps ? PARTS | HOT | LAYOUT : ~0u);

		t->n = (uint32_t)(is_brief ? most : 1 + gw_rng_below(&c->r, i ? gw_min_u64(4u << 2 * i, most) : most));
		t->n = how & FOLLOWS ? t[-1].n : t->n;
		if (!(how & ~(unsigned)HOT) && t->n > 7 * ALIGNMENT && t->n <= ALIGNED_ELEMENTS_MAX &&
		    (is_brief || gw_rng_below(&c->r, 2))) {
			how |= ALIGNED;
			t->n -= t->n % (7 * ALIGNMENT);
		}
		do
			fill(b, t, every, how & FOLLOWS ? t[-1].new_bits : NULL);
		while (!t->changes.n);
		if (how & FOLLOWS)
			b->given[i] = (struct gw_dev_tile){.w = b->given[i - 1].w, .payload = t->payload, .follows = 1};
		else
			place(b, i, how);
		heat(b, i, how);
	}
	c->doing = "encoding tiles";
	if (!c->err && gw_compare_done(c, encode(b, 0, &m[0])) && m[0] && gw_compare_done(c, encode(b, 1, &m[1])) &&
	    m[1])
		(c->plan.keeps ? gw_compare_kept : compare_decoding)(b);
	for (uint32_t i = 0; i < b->n; i++)
		gw_compare_drop(c, &b->copy[i]);
	gw_model_free(m[0]);
	gw_model_free(m[1]);
}

static int allocate(struct gw_tile_batch *b)
{
	const size_t most = b->c->plan.tile_elements;
	int err = gw_coder_new(&b->coder);

	if (!err)
		err = gw_changes_buf_init(&b->decoded);
	for (struct gw_batch_tile *t = b->t; !err && t < b->t + b->n; t++) {
		t->old = malloc(most * 8);
		t->new_bits = malloc(most * 8);
		t->payload = malloc(payload_room(b));
		t->bitmap = calloc(most / 64 + 1, sizeof *t->hot);
		t->hot_at = calloc(most / 8 + 1, sizeof *t->hot_at);
		t->hot_bytes = malloc(most / 8 + 1);
		err = t->hot_at && t->hot_bytes && t->old && t->new_bits && t->payload && t->bitmap
			      ? gw_changes_buf_init(&t->room)
			      : GW_ENOMEM;
	}
	return err;
}

void gw_compare_tiles(struct gw_comparison *c)
{
	static const enum gw_dtype few[] = {GW_DT_BF16, GW_DT_F8_E4M3, GW_DT_F4, GW_DT_F32, GW_DT_I64}, all[] = {
#define GW_DTYPE(name, number, bits, class) GW_DT_##name,
#include "weights/dtype.def"
#undef GW_DTYPE
													};
	const int is_brief = c->plan.is_brief;
	const size_t count = is_brief ? sizeof few / sizeof *few : sizeof all / sizeof *all;
	struct gw_tile_batch b = {.c = c, .n = is_brief ? BRIEF_TILES : GW_BATCH_TILES};

	(void)gw_compare_done(c, allocate(&b));
	for (size_t i = 0; !c->err && i < count; i++)
		if (!c->plan.keeps || gw_dtype_width(is_brief ? few[i] : all[i]) <= GW_DEV_KEPT_WIDTH_MAX)
			compare_dtype(&b, is_brief ? few[i] : all[i]);
	c->doing = "decoding tiles";
	(void)gw_compare_same(c, b.left * 50 <= b.coded);
	for (struct gw_batch_tile *t = b.t; t < b.t + b.n; t++) {
		free(t->old);
		free(t->new_bits);
		free(t->payload);
		free(t->bitmap);
		free(t->hot_at);
		free(t->hot_bytes);
		gw_layout_free(t->layout);
		gw_changes_buf_free(&t->room);
	}
	gw_changes_buf_free(&b.decoded);
	gw_coder_free(b.coder);
}
