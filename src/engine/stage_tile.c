#include "engine/stage_tile.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "base/num.h"
#include "base/sort.h"
#include "engine/map.h"
#include "patch/diff/scan.h"
#include "patch/element.h"
#include "patch/fingerprint.h"

static_assert((int)GW_PATCH_CHUNK >= (int)GW_TILE_ELEMENTS_MAX, "scratch for chunks is enough for tiles");

int gw_stage_worker_init(struct gw_stage_worker *w)
{
	const size_t elements = GW_PATCH_CHUNK; /* of a chunk of bytes; a tile has fewer */

	memset(w, 0, sizeof *w);
	w->view = malloc(GW_STAGE_TILE_BYTES);
	w->gather = malloc((size_t)2 * GW_STAGE_TILE_BYTES);
	w->index = malloc(elements * sizeof *w->index);
	w->at = malloc(elements * sizeof *w->at);
	w->merged = malloc(elements * sizeof *w->merged);
	w->old_bits = malloc(GW_PATCH_CHUNK);
	w->new_bits = malloc(GW_PATCH_CHUNK);
	if (!w->view || !w->gather || !w->index || !w->at || !w->merged || !w->old_bits || !w->new_bits ||
	    gw_tile_decoder_new(&w->decoder)) {
		gw_stage_worker_free(w);
		return GW_ENOMEM;
	}
	return 0;
}

void gw_stage_worker_free(struct gw_stage_worker *w)
{
	gw_tile_decoder_free(w->decoder);
	free(w->view);
	free(w->gather);
	free(w->places);
	free(w->index);
	free(w->at);
	free(w->merged);
	free(w->old_bits);
	free(w->new_bits);
	memset(w, 0, sizeof *w);
}

void gw_stage_fold_rect(const struct gw_plan_tensor *t, struct gw_tile_rect *r)
{
	const uint64_t cols = t->part_n ? t->parts[0].w.tensor_cols : t->elements, first = r->row0 * r->tensor_cols + r->col0;
	const uint64_t row0 = gw_div(first, cols), rows = gw_div(r->cols, cols);

	if (r->rows == 1 && row0 * cols == first && rows * cols == r->cols)
		*r = (struct gw_tile_rect){.row0 = row0, .rows = rows, .cols = cols, .tensor_cols = cols};
}

struct gathering {
	const struct gw_stage_tile *t;
	struct gw_stage_worker *w;
	uint32_t rank;
	struct gw_dev_window piece; /* whose elements are numbered by their positions in the tile */
	unsigned record;
	struct gw_layout_inverse *inverse; /* of the piece */
	uint64_t row, row_at; /* the row of the piece that note_plain_place saw last, and its first byte */
	int unread; /* The view is not gathered. The commit will check the old bits. */
};

/* Lays the staged bits of one part of an element over the view. */
static inline int add_place(const struct gathering *g, uint64_t at, uint64_t mask, uint64_t was, uint64_t now)
{
	struct gw_stage_worker *w = g->w;
	const unsigned width = g->piece.width;
	const uint64_t here = gw_element_load(w->view + at * width, width);

	if (!g->unread && (here & mask) != was)
		return GW_EBASE;
	gw_element_store(w->view + at * width, width, (here & ~mask) | now);
	if (w->place_n == w->place_cap) {
		const size_t cap = w->place_cap ? w->place_cap * 2 : 1024;
		struct gw_sort_item *places = reallocarray(w->places, 3 * cap, sizeof *places); /* with room for order_places */

		if (!places)
			return GW_ENOMEM;
		w->places = places;
		w->place_cap = cap;
	}
	w->places[w->place_n++] = (struct gw_sort_item){at, was ^ now};
	return 0;
}

static int note_place(void *ctx, unsigned record, uint64_t at, const uint8_t *old_bits, const uint8_t *new_bits)
{
	const struct gathering *g = ctx;
	uint64_t position, was, now, mask;
	unsigned part;
	int err;

	/* Between this window's places may lie another's, of another width. */
	if (record != g->record || !gw_window_element(&g->piece, at, &position, &part, g->inverse))
		return 0;
	err = gw_window_decode(&g->piece, gw_element_load(old_bits, gw_list_unit(record)), part, &was, &mask);
	if (!err)
		err = gw_window_decode(&g->piece, gw_element_load(new_bits, gw_list_unit(record)), part, &now, &mask);
	return err ? err : add_place(g, position, mask, was, now);
}

/* Whether the piece's rows lie in order, each in one stretch of memory and with the checkpoint's bits. */
static int is_plain(const struct gw_dev_window *w)
{
	return !w->layout && w->col_pitch == w->width && w->row_pitch >= w->cols * w->width;
}

/* Does what note_place does for a plain piece, with one division for each row instead of four for each record. */
static int note_plain_place(void *ctx, unsigned record, uint64_t at, const uint8_t *old_bits, const uint8_t *new_bits)
{
	struct gathering *g = ctx;
	const unsigned width = g->piece.width;

	if (at - g->row_at >= g->piece.row_pitch) {
		g->row = (at - g->piece.base) / g->piece.row_pitch;
		g->row_at = g->piece.base + g->row * g->piece.row_pitch;
	}
	at -= g->row_at;
	if (record != width || at >= g->piece.cols * width || (at & (width - 1)) || g->row >= g->piece.rows)
		return 0;
	return add_place(g, g->piece.col0 + g->row * g->piece.tensor_cols + (at >> __builtin_ctz(width)), UINT64_MAX >> (64 - 8 * width),
			 gw_element_load(old_bits, width), gw_element_load(new_bits, width));
}

/* Copies a piece out of a rank's memory. Rows that lie apart in the CPU's memory are copied as the codec does it, which asks
 * for them ahead. */
static int copy_piece(const struct gw_rank_mem *m, const struct gw_dev_window *w, uint8_t *out)
{
	const struct gw_tile_rect rect = {.rows = w->rows, .cols = w->cols, .tensor_cols = w->row_pitch / w->width};
	int err;

	if (m->dev.ops != gw_device_cpu().ops || w->layout || w->col_pitch != w->width || w->row_pitch % w->width ||
	    rect.rows < 2 || rect.cols >= rect.tensor_cols)
		return m->dev.ops->gather(m->dev.dev, w, m->mem, m->segments, out);
	err = gw_dev_window_check(w, m->mem, m->segments);
	if (!err)
		(void)gw_tile_gather((const uint8_t *)(uintptr_t)m->mem[w->segment].addr + w->base, w->width, &rect, out);
	return err;
}

static int gather_piece(void *ctx, const struct gw_dev_window *piece, uint64_t tile_at)
{
	struct gathering *g = ctx;
	const struct gw_rank_mem *m = &g->t->stage->ranks[g->rank];
	unsigned width = g->t->tensor->width;
	uint8_t *to = g->w->view + tile_at * width;
	int straight = piece->rows == 1 || piece->cols == g->t->rect.cols;
	uint8_t *got = straight ? to : g->w->gather;
	struct gw_layout_inverse inverse;
	uint64_t first, last;
	int err = g->unread ? 0 : copy_piece(m, piece, got);

	if (err)
		return err;
	if (!straight && !g->unread)
		for (uint64_t r = 0; r < piece->rows; r++)
			memcpy(to + r * g->t->rect.cols * width, got + r * piece->cols * width, piece->cols * width);
	if (!g->t->over)
		return 0;
	inverse.count = 0;
	g->inverse = &inverse;
	g->piece = *piece;
	g->piece.row0 = 0;
	g->piece.col0 = tile_at;
	g->piece.tensor_cols = g->t->rect.cols;
	g->record = gw_window_record(piece);
	g->row = 0;
	g->row_at = piece->base;
	gw_window_bytes(piece, &first, &last);
	err = gw_overlay_records(&g->t->over[g->rank], piece->segment, first, last,
				 is_plain(piece) ? note_plain_place : note_place, g);
	g->inverse = NULL;
	return err;
}

/* Makes w->staged of the places, in the memory behind them. */
static void order_places(struct gw_stage_worker *w, unsigned width)
{
	const size_t count = w->place_n;
	uint32_t *at = (uint32_t *)(w->places + count);
	uint8_t *old_bits = (uint8_t *)(at + count), *new_bits = old_bits + count * width;
	size_t n = 0, rising = 1;

	while (rising < count && w->places[rising - 1].key <= w->places[rising].key)
		rising++;
	if (rising < count)
		gw_sort(w->places, count);
	for (size_t i = 0; i < count; n++) {
		const uint64_t position = w->places[i].key, now = gw_element_load(w->view + position * width, width);
		uint64_t flipped = 0;

		while (i < count && w->places[i].key == position)
			flipped |= w->places[i++].value;
		at[n] = (uint32_t)position;
		gw_element_store(old_bits + n * width, width, now ^ flipped);
		gw_element_store(new_bits + n * width, width, now);
	}
	w->staged = (struct gw_tile_changes){n, at, old_bits, new_bits};
}

/* The tile where it lies, or NULL: it must be copied. */
static const uint8_t *tile_in(const struct gw_stage_tile *t, const struct gw_dev_window *w, uint32_t rank)
{
	const struct gw_rank_mem *m = &t->stage->ranks[rank];
	uint64_t at, end;

	if (m->dev.ops != gw_device_cpu().ops || !gw_window_straight(w, &t->rect, &at) || w->segment >= m->segments ||
	    gw_add_u64(at, t->rect.rows * t->rect.cols * w->width, &end) || end > m->mem[w->segment].bytes)
		return NULL;
	if (t->over && gw_overlay_touches(&t->over[rank], w->segment, at, end - 1))
		return NULL;
	return (const uint8_t *)(uintptr_t)m->mem[w->segment].addr + at;
}

static const uint8_t *find_tile(const struct gw_stage_tile *t)
{
	const uint8_t *p = NULL;

	if (t->only)
		return tile_in(t, &t->only->w, t->only->rank);
	for (size_t i = 0; !p && i < t->tensor->part_n; i++)
		if (t->tensor->parts[i].owner < 0)
			p = tile_in(t, &t->tensor->parts[i].w, t->tensor->parts[i].rank);
	return p;
}

static int gather_parts(struct gathering *g)
{
	const struct gw_stage_tile *t = g->t;

	for (size_t i = 0; i < t->tensor->part_n; i++) {
		const struct gw_plan_window *p = &t->tensor->parts[i];
		int err;

		if (p->owner >= 0)
			continue;
		g->rank = p->rank;
		err = gw_window_in_tile(&p->w, &t->rect, gather_piece, g);
		if (err)
			return err;
	}
	if (g->w->place_n)
		order_places(g->w, t->tensor->width);
	return 0;
}

/* The tile as the base of the patch has it, from the counted parts, and the staged places in it. */
static int gather_tile(const struct gw_stage_tile *t, struct gw_stage_worker *w)
{
	struct gathering g = {.t = t, .w = w};

	w->staged.n = w->place_n = 0;
	w->base = find_tile(t);
	if (w->base)
		return 0;
	w->base = w->view;
	if (t->only) {
		int err;

		memset(w->view, 0, t->rect.rows * t->rect.cols * t->tensor->width);
		g.rank = t->only->rank;
		err = gw_window_in_tile(&t->only->w, &t->rect, gather_piece, &g);
		if (w->place_n)
			order_places(w, t->tensor->width);
		return err;
	}
	return gather_parts(&g);
}

int gw_stage_places_suffice(const struct gw_plan_tensor *t)
{
	for (size_t i = 1; i < t->window_n; i++)
		if (gw_window_parts(&t->windows[i].w) != gw_window_parts(&t->windows[0].w))
			return 0;
	return 1;
}

int gw_stage_tile_places(const struct gw_stage_tile *t, struct gw_stage_worker *w)
{
	struct gathering g = {.t = t, .w = w, .unread = 1};

	w->staged.n = w->place_n = 0;
	return t->over ? gather_parts(&g) : 0;
}

/* A chunk of a WHOLE tensor: whatever differs from the base changes. */
static int diff_chunk(const struct gw_stage_tile *t, struct gw_stage_worker *w, struct gw_tile_changes *c, uint64_t lane[2])
{
	unsigned width = t->tensor->width;
	const uint8_t *p;
	size_t bytes;
	int err = gw_blob_chunk(w->decoder, t->stage->patch, &t->patch->blob, t->tile, &p, &bytes);

	if (err)
		return err;
	if (bytes != t->rect.rows * t->rect.cols * width)
		return GW_EMALFORMED;
	gw_print_run(lane, width, (uint64_t)t->tile * GW_PATCH_CHUNK / width, p, bytes / width);
	c->n = 0;
	for (size_t i = 0; i < bytes / width; i++) {
		if (memcmp(p + i * width, w->base + i * width, width) == 0)
			continue;
		w->at[c->n] = (uint32_t)i;
		memcpy(w->old_bits + c->n * width, w->base + i * width, width);
		memcpy(w->new_bits + c->n * width, p + i * width, width);
		c->n++;
	}
	c->at = w->at;
	c->old_bits = w->old_bits;
	c->new_bits = w->new_bits;
	return 0;
}

/* Returns where the tile begins if its rows lie evenly spaced in host memory, and no version is staged. */
static const uint8_t *find_rows(const struct gw_stage_tile *t, uint64_t *pitch)
{
	const struct gw_tile_rect *r = &t->rect;

	for (size_t i = 0; !t->over && !t->only && i < t->tensor->part_n; i++) {
		const struct gw_plan_window *p = &t->tensor->parts[i];
		const struct gw_rank_mem *m = &t->stage->ranks[p->rank];
		uint64_t first, last;

		*pitch = p->w.row_pitch;
		if (p->owner < 0 && m->dev.ops == gw_device_cpu().ops && is_plain(&p->w) && p->w.tensor_cols == r->tensor_cols &&
		    gw_window_place(&p->w, gw_tile_element(r, 0), 0, &first) &&
		    gw_window_place(&p->w, gw_tile_element(r, (uint32_t)(r->rows * r->cols - 1)), 0, &last) &&
		    !gw_dev_window_check(&p->w, m->mem, m->segments))
			return (const uint8_t *)(uintptr_t)m->mem[p->w.segment].addr + first;
	}
	return NULL;
}

static int decode(const struct gw_stage_tile *t, struct gw_stage_worker *w, struct gw_tile_changes *c, uint64_t lane[2])
{
	uint64_t pitch;
	const uint8_t *rows = t->patch && gw_tile_is_sparse(t->stage->patch, t->patch, t->tile) ? find_rows(t, &pitch) : NULL;
	int err;

	w->staged.n = w->place_n = 0;
	if (rows)
		return gw_tile_decode_sparse(w->decoder, t->stage->patch, t->patch, t->tile, &t->rect, rows, pitch, t->hot, c);
	err = gather_tile(t, w);
	if (err || !t->patch)
		return err;
	if (t->patch->kind == GW_TENSOR_WHOLE)
		return diff_chunk(t, w, c, lane);
	return gw_tile_decode(w->decoder, t->stage->patch, t->patch, t->tile, w->base, t->hot, c);
}

struct gw_tile_changes gw_stage_merge(struct gw_stage_worker *w, unsigned width, const struct gw_tile_changes s, const struct gw_tile_changes c)
{
	uint8_t *old_bits = w->gather, *new_bits = w->gather + GW_STAGE_TILE_BYTES;
	size_t i = 0, k = 0, n = 0;

	while (i < s.n || k < c.n) {
		const uint32_t staged = i < s.n ? s.at[i] : UINT32_MAX, changed = k < c.n ? c.at[k] : UINT32_MAX;
		uint64_t was = 0, now = 0;

		if (staged <= changed) {
			was = gw_element_load(s.old_bits + i * width, width);
			now = gw_element_load(s.new_bits + i++ * width, width);
		}
		if (changed <= staged) { /* The patch knows all parts of the element. */
			was ^= now ^ gw_element_load(c.old_bits + k * width, width);
			now = gw_element_load(c.new_bits + k++ * width, width);
		}
		w->merged[n] = staged < changed ? staged : changed;
		gw_element_store(old_bits + n * width, width, was);
		gw_element_store(new_bits + n * width, width, now);
		n += was != now;
	}
	return (struct gw_tile_changes){n, w->merged, old_bits, new_bits};
}

int gw_stage_tile_run(const struct gw_stage_tile *t, struct gw_stage_worker *w, struct gw_stage_result *out)
{
	struct gw_tile_changes c = t->ready ? t->ready->patched : (struct gw_tile_changes){0};
	int err = 0;

	*out = (struct gw_stage_result){.elements = w->index, .rect = t->rect};
	if (t->ready && t->ready->staged.at)
		w->staged = t->ready->staged;
	else
		err = t->ready ? gw_stage_tile_places(t, w) : decode(t, w, &c, out->lane);
	if (err)
		return err;
	gw_tile_elements(&t->rect, c.at, c.n, w->index);
	if (c.n && t->patch->kind == GW_TENSOR_CHANGED)
		gw_print_update(out->lane, t->tensor->width, w->index, c.old_bits, c.new_bits, c.n);
	if (w->staged.n) {
		c = gw_stage_merge(w, t->tensor->width, w->staged, c);
		gw_tile_elements(&t->rect, c.at, c.n, w->index);
	}
	out->n = c.n;
	out->old_bits = c.old_bits;
	out->new_bits = c.new_bits;
	return 0;
}

int gw_stage_tile_hot(const struct gw_stage_tile *t, struct gw_stage_worker *w, struct gw_hot *hot, struct gw_tile_changes *c)
{
	int err = gather_tile(t, w);

	return err ? err : gw_tile_decode_hot(w->decoder, t->stage->patch, t->patch, t->tile, w->base, NULL, hot, c);
}
