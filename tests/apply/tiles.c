#include "tiles.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/num.h"
#include "base/rng.h"
#include "lists.h"
#include "patch/codec/coder.h"
#include "tests/unit/support/scan_tile.h"
#include "patch/element.h"
#include "patch/diff/scan.h"
#include "weights/dtype.h"

enum { BATCH = 6, FLIPS = 40 };

static const enum gw_dtype dtypes[] = {
#define GW_DTYPE(name, number, bits, class) GW_DT_##name,
#include "weights/dtype.def"
#undef GW_DTYPE
};

/* A tile in memory of the device, with room around its elements. */
struct tile {
	uint32_t n;
	uint8_t *old, *new_bits, *payload;
	size_t size;
	struct gw_changes_buf changes;
	struct gw_tile_changes c;
	struct gw_dev_window w;
	struct gw_dev_mem mem;
	uint64_t *hot; /* or NULL */
	struct gw_dev_part parts[2];
	uint32_t part_count, flip_count, flip_at[FLIPS];
	uint8_t flips[8 * FLIPS];
};

struct scene {
	struct gw_device dev;
	const struct compare_memory *memory;
	struct gw_rng r;
	uint64_t seed;
	enum gw_dtype dtype;
	unsigned width;
	struct gw_coder *coder;
	struct gw_changes_buf decoded;
	struct tile t[BATCH];
	uint64_t coded, left; /* tiles; and those that the device left to the host */
	int others_write;     /* to the tiles' memory, while the device decodes */
};

#define OK(s, truth)                                                                                                   \
	do {                                                                                                           \
		if (!(truth)) {                                                                                        \
			(void)fprintf(stderr, "tiles.c:%d: SEED=%llu dtype %u: %s\n", __LINE__,                        \
				      (unsigned long long)(s)->seed, (unsigned)(s)->dtype, #truth);                    \
			abort();                                                                                       \
		}                                                                                                      \
	} while (0)

/* Exponents as weights have them, so that some classes are listed and others last long. */
static uint64_t some_bits(struct scene *s)
{
	uint64_t v = gw_rng_u64(&s->r);

	if (gw_dtype_is_float(s->dtype) && gw_rng_below(&s->r, 16)) {
		uint64_t small = gw_rng_below(&s->r, 1 + gw_rng_below(&s->r, 12)), top = 1ull << (8 * s->width - 2);

		v = (v & (top / 8 - 1)) | (v & 2 * top) | (top - top / 16 * (1 + small % 8));
	}
	return v;
}

/* One element in `every` changes, mostly by a step. */
static void fill(struct scene *s, struct tile *t, uint64_t every)
{
	struct gw_tile_rect rect = {0, 1, 0, t->n, t->n};

	for (uint32_t i = 0; i < t->n; i++) {
		uint64_t o = some_bits(s), v = o, dice = gw_rng_below(&s->r, 32);

		if (!gw_rng_below(&s->r, every))
			v = dice == 0 ? gw_rng_u64(&s->r) : dice < 4 ? o + dice * 5 : dice % 2 ? o + 1 : o - 1;
		gw_element_store(t->old + (size_t)i * s->width, s->width, o);
		gw_element_store(t->new_bits + (size_t)i * s->width, s->width, v);
	}
	gw_scan_tile(&t->changes, t->old, t->new_bits, s->width, &rect, &t->c);
}

/* Sometimes the tile comes as its left and right part, has hot elements, or lies in memory with other bits. */
static void complicate(struct scene *s, struct tile *t, uint8_t *memory)
{
	const struct gw_dev_window *w = &t->w;
	const uint32_t cols = (uint32_t)w->cols, left = (uint32_t)gw_rng_below(&s->r, cols);

	t->part_count = left && gw_rng_below(&s->r, 2) ? 2 : 0;
	t->parts[0] = (struct gw_dev_part){*w, 0, cols};
	t->parts[1] = (struct gw_dev_part){*w, left, cols};
	t->parts[0].w.cols = left;
	t->parts[1].w.cols -= left;
	t->parts[1].w.base += left * w->col_pitch;
	t->hot = !gw_dtype_is_float(s->dtype) && gw_rng_below(&s->r, 2) ? calloc(t->n / 64 + 1, sizeof *t->hot) : NULL;
	for (uint32_t i = 0; t->hot && i < t->n; i++)
		t->hot[i / 64] |= (uint64_t)(i / 16 % 5 == 1) << i % 64;
	t->flip_count = 0;
	for (uint64_t at = gw_rng_below(&s->r, 2) * t->n; at < t->n && t->flip_count < FLIPS; at += 1 + gw_rng_below(&s->r, 9)) {
		for (unsigned k = 0; k < s->width; k++)
			memory[w->base + at / cols * w->row_pitch + at % cols * w->col_pitch + k] ^=
				t->flips[t->flip_count * s->width + k] = (uint8_t)gw_rng_u64(&s->r);
		t->flip_at[t->flip_count++] = (uint32_t)at;
	}
}

/* Lays the tile out by pitches: packed, rows apart, or columns apart. */
static void place(struct scene *s, struct tile *t)
{
	uint32_t rows = 1 + (uint32_t)gw_rng_below(&s->r, 9), cols = t->n / rows;
	struct gw_dev_window w = {.width = s->width, .base = gw_rng_below(&s->r, 9)};
	uint8_t *p;

	if (!cols || rows * cols != t->n) {
		rows = 1;
		cols = t->n;
	}
	w.rows = rows;
	w.cols = w.tensor_cols = cols;
	w.col_pitch = s->width;
	w.row_pitch = (uint64_t)cols * s->width + gw_rng_below(&s->r, 2) * gw_rng_below(&s->r, 30);
	if (!gw_rng_below(&s->r, 4)) {
		w.col_pitch = (uint64_t)rows * s->width;
		w.row_pitch = s->width;
	}
	t->w = w;
	t->mem.bytes = w.base + (rows - 1) * w.row_pitch + (cols - 1) * w.col_pitch + s->width;
	p = calloc(1, t->mem.bytes);
	OK(s, p);
	for (uint32_t i = 0; i < t->n; i++)
		memcpy(p + w.base + i / cols * w.row_pitch + i % cols * w.col_pitch, t->old + (size_t)i * s->width,
		       s->width);
	complicate(s, t, p);
	t->mem.addr = s->memory->put(s->memory->ctx, p, t->mem.bytes);
	free(p);
}

static struct gw_model *learn(struct scene *s)
{
	struct gw_model *m;
	struct gw_sample *sample;

	OK(s, !gw_sample_new(&sample, s->dtype));
	for (int i = 0; i < BATCH; i++)
		gw_model_see(sample, s->t[i].old, s->t[i].n, s->t[i].hot, &s->t[i].c);
	gw_model_plan(sample);
	for (int i = 0; i < BATCH; i++)
		gw_model_learn(s->coder, sample, s->t[i].old, s->t[i].n, s->t[i].hot, &s->t[i].c);
	OK(s, !gw_model_make(&m, sample));
	gw_sample_free(sample);
	return m;
}

/* What the list holds of a tile is what the coder says. */
static void same_changes(struct scene *s, const struct gw_list_header *h, uint32_t tile, size_t n)
{
	size_t k = 0;

	for (uint32_t i = 0; i < h->run_count; i++) {
		struct gw_list_part part;
		uint64_t at;

		if (gw_list_part(h, i, &part) || part.segment != tile)
			continue; /* no run: of a tile that there was no room for */
		OK(s, part.width == s->width && k + part.count <= n);
		at = part.base;
		for (unsigned j = 0; j < part.count; j++, k++) {
			at += (uint64_t)gw_le16(part.gaps + 2 * j) * s->width;
			OK(s, at == (uint64_t)s->decoded.at[k] * s->width);
		}
		OK(s, !memcmp(part.old_bits, s->decoded.old_bits + (k - part.count) * s->width, part.count * s->width));
		OK(s, !memcmp(part.new_bits, s->decoded.new_bits + (k - part.count) * s->width, part.count * s->width));
	}
	OK(s, k == n);
}

/* Each of the list's records is an element of its tile. */
static void inside_tiles(struct scene *s, const struct gw_list_header *h)
{
	for (uint32_t i = 0; i < h->run_count; i++) {
		struct gw_list_part part;
		uint64_t at;

		if (gw_list_part(h, i, &part))
			continue;
		OK(s, part.segment < BATCH && part.width == s->width);
		at = part.base;
		for (unsigned j = 0; j < part.count; j++)
			at += (uint64_t)gw_le16(part.gaps + 2 * j) * s->width;
		OK(s, at < (uint64_t)s->t[part.segment].n * s->width);
	}
}

static void decode_both(struct scene *s, const struct gw_model *m, int honest)
{
	struct lists_memory room = {NULL, 0, 0};
	const struct gw_list_header *h = NULL;
	struct gw_dev_tile tiles[BATCH];
	struct gw_dev_mem mem[BATCH];

	for (uint32_t i = 0; i < BATCH; i++) {
		mem[i] = s->t[i].mem;
		tiles[i] = (struct gw_dev_tile){
			.w = s->t[i].w, .payload = s->t[i].payload, .bytes = s->t[i].size, .failed = 7,
			.parts = s->t[i].parts, .part_count = s->t[i].part_count, .hot = s->t[i].hot,
			.flip_count = s->t[i].flip_count, .flip_at = s->t[i].flip_at, .flips = s->t[i].flips};
		tiles[i].w.segment = s->t[i].parts[0].w.segment = s->t[i].parts[1].w.segment = i;
	}
	OK(s, !s->dev.ops->decode(s->dev.dev, m, tiles, BATCH, mem, BATCH, lists_mem(&room), &h));
	if (s->others_write)
		inside_tiles(s, h);
	for (uint32_t i = 0; i < BATCH && !s->others_write; i++) {
		const struct tile *t = &s->t[i];
		size_t n = 0;
		int err = gw_tile_uncode(s->coder, m, t->payload, t->size, t->old, t->n, t->hot, s->decoded.at,
					 s->decoded.old_bits, s->decoded.new_bits, &n);

		OK(s, !honest || (!err && n == t->c.n));
		OK(s, !err || tiles[i].failed == 1);
		s->coded++;
		s->left += !err && tiles[i].failed;
		if (!tiles[i].failed)
			same_changes(s, h, i, n);
	}
	free(room.p);
}

/* Any byte, any length: what the coder refuses, the device does. */
static void damage(struct scene *s, struct tile *t)
{
	if (!t->size || !gw_rng_below(&s->r, 8))
		t->size = gw_rng_below(&s->r, t->size + 1);
	else
		t->payload[gw_rng_below(&s->r, t->size)] ^= (uint8_t)(1u << gw_rng_below(&s->r, 8));
}

static void one_round(struct scene *s, uint32_t most)
{
	static const uint64_t every[] = {1, 3, 20, 150, 1000};
	uint64_t density = every[gw_rng_below(&s->r, 5)];
	struct gw_model *m;

	for (int i = 0; i < BATCH; i++) {
		struct tile *t = &s->t[i];

		t->n = 1 + (uint32_t)gw_rng_below(&s->r, i ? 1u << (2 * i + 2) : most);
		do
			fill(s, t, density);
		while (!t->c.n);
		place(s, t);
	}
	m = learn(s);
	for (int i = 0; m && i < BATCH; i++) {
		s->t[i].size = gw_tile_code(s->coder, m, s->t[i].old, s->t[i].n, s->t[i].hot, &s->t[i].c, s->t[i].payload,
					    (size_t)most * 16 + 64);
		OK(s, s->t[i].size);
	}
	if (m)
		decode_both(s, m, 1);
	for (int k = 0; m && k < 3; k++) {
		for (int i = 0; i < BATCH; i++)
			damage(s, &s->t[i]);
		decode_both(s, m, 0);
	}
	for (int i = 0; i < BATCH; i++) {
		s->memory->drop(s->memory->ctx, s->t[i].mem.addr, s->t[i].mem.bytes);
		free(s->t[i].hot);
	}
	gw_model_free(m);
}

static void run(struct scene s, int rounds, uint32_t most)
{
	gw_rng_init(&s.r, s.seed);
	OK(&s, !gw_coder_new(&s.coder) && !gw_changes_buf_init(&s.decoded));
	for (int i = 0; i < BATCH; i++) {
		s.t[i].old = malloc((size_t)most * 8);
		s.t[i].new_bits = malloc((size_t)most * 8);
		s.t[i].payload = malloc((size_t)most * 16 + 64);
		OK(&s, s.t[i].old && s.t[i].new_bits && s.t[i].payload && !gw_changes_buf_init(&s.t[i].changes));
	}
	for (size_t d = 0; d < sizeof dtypes / sizeof dtypes[0]; d++)
		for (int i = 0; i < rounds; i++) {
			s.dtype = dtypes[d];
			s.width = gw_dtype_width(s.dtype);
			if (s.width)
				one_round(&s, most);
		}
	for (int i = 0; i < BATCH; i++) {
		free(s.t[i].old);
		free(s.t[i].new_bits);
		free(s.t[i].payload);
		gw_changes_buf_free(&s.t[i].changes);
	}
	gw_changes_buf_free(&s.decoded);
	gw_coder_free(s.coder);
	OK(&s, s.left * 50 <= s.coded);
	if (!s.others_write)
		printf("%llu tiles decoded, %llu of them left to the host\n", (unsigned long long)s.coded,
		       (unsigned long long)s.left);
}

void tiles_compare(struct gw_device dev, const struct compare_memory *memory, uint64_t seed, int rounds, uint32_t most)
{
	run((struct scene){.dev = dev, .memory = memory, .seed = seed}, rounds, most);
}

void tiles_withstand(struct gw_device dev, const struct compare_memory *memory, uint64_t seed, int rounds, uint32_t most)
{
	run((struct scene){.dev = dev, .memory = memory, .seed = seed, .others_write = 1}, rounds, most);
}
