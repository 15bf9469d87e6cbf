#include "engine/remote.h"

#include <string.h>

#include "base/arena.h"
#include "base/num.h"
#include "patch/codec/coder.h"
#include "weights/dtype.h"

enum { READ = 1, DECODE = 3, KEEP = 4, WINDOW_FIELDS = 13, LANE_BYTES = 16, SUMS_BYTES = 24 };

static uint64_t answer_bytes(const struct gw_dev_window *w, int bits)
{
	return bits ? w->rows * w->cols * w->width : LANE_BYTES;
}

static size_t flags_bytes(uint32_t tiles)
{
	return gw_div_up(tiles, 8) * 8;
}

/* --- the daemon's side --- */

static void put_window(struct gw_wr *out, const struct gw_dev_window *w)
{
	const uint64_t fields[WINDOW_FIELDS] = {w->segment,
						w->width,
						w->base,
						w->row_pitch,
						w->col_pitch,
						w->rows,
						w->cols,
						w->row0,
						w->col0,
						w->tensor_cols,
						w->layout ? w->layout->number : 0,
						w->from[0],
						w->from[1]};

	for (int i = 0; i < WINDOW_FIELDS; i++)
		gw_wr_varint(out, fields[i]);
}

void gw_remote_ask_read(struct gw_wr *w, const struct gw_dev_read *reads, size_t n)
{
	gw_wr_u8(w, READ);
	gw_wr_varint(w, n);
	for (size_t i = 0; i < n; i++) {
		put_window(w, &reads[i].w);
		gw_wr_u8(w, reads[i].bits != NULL);
	}
}

int gw_remote_take_read(const uint8_t *answer, size_t bytes, struct gw_dev_read *reads, size_t n)
{
	struct gw_rd r;

	gw_rd_init(&r, answer, bytes);
	for (size_t i = 0; i < n; i++) {
		if (reads[i].bits)
			gw_rd_copy(&r, reads[i].bits, answer_bytes(&reads[i].w, 1));
		for (int k = 0; k < 2; k++)
			reads[i].lane[k] = reads[i].bits ? 0 : gw_rd_u64(&r);
	}
	return gw_rd_end(&r);
}

static void put_tile(struct gw_wr *w, const struct gw_dev_tile *t)
{
	put_window(w, &t->w);
	gw_wr_varint(w, t->part_count);
	for (uint32_t i = 0; i < t->part_count; i++) {
		put_window(w, &t->parts[i].w);
		gw_wr_u32(w, t->parts[i].at);
		gw_wr_u32(w, t->parts[i].pitch);
	}
	gw_wr_varint(w, t->flip_count);
	gw_wr_bytes(w, t->flip_at, t->flip_count * sizeof *t->flip_at);
	gw_wr_bytes(w, t->flips, (size_t)t->flip_count * t->w.width);
	gw_wr_varint(w, t->hot_count);
	gw_wr_bytes(w, t->hot_at, t->hot_count * sizeof *t->hot_at);
	gw_wr_bytes(w, t->hot, t->hot_count);
	gw_wr_varint(w, t->bytes);
	gw_wr_bytes(w, t->payload, t->bytes);
}

static void put_tiles(struct gw_wr *w, const struct gw_dev_tile *tiles, uint32_t n)
{
	struct gw_dev_models models = {.count = 0};

	for (uint32_t i = 0; i < n; i++)
		(void)gw_dev_models_find(&models, tiles[i].model);
	gw_wr_varint(w, models.count);
	for (uint32_t i = 0; i < models.count; i++)
		gw_model_write(models.v[i], w);
	gw_wr_varint(w, n);
	for (const struct gw_dev_tile *t = tiles; t < tiles + n; t++) {
		if (t + 2 < tiles + n) { /* Other threads have prepared these, so they are in no cache. */
			__builtin_prefetch(t[2].hot_at);
			__builtin_prefetch(t[2].hot);
			for (size_t at = 0; at < gw_min_u64(t[2].bytes, 1024); at += 64)
				__builtin_prefetch(t[2].payload + at);
		}
		gw_wr_varint(w, (uint32_t)gw_dev_models_find(&models, t->model));
		gw_wr_u8(w, t->follows != 0);
		put_tile(w, t);
	}
}

void gw_remote_ask_decode(struct gw_wr *w, const struct gw_dev_tile *tiles, uint32_t n)
{
	gw_wr_u8(w, DECODE);
	put_tiles(w, tiles, n);
}

void gw_remote_ask_keep(struct gw_wr *w, const struct gw_dev_keeping *keeping, const struct gw_dev_tile *tiles,
			uint32_t n, int wants_changes)
{
	gw_wr_u8(w, KEEP);
	put_tiles(w, tiles, n);
	gw_wr_u32(w, keeping->after);
	gw_wr_u32(w, keeping->name);
	gw_wr_u8(w, wants_changes != 0);
	for (uint32_t i = 0; i < n; i++) {
		gw_wr_u64(w, keeping->tiles[i].first);
		gw_wr_u64(w, keeping->tiles[i].tensor_cols);
		gw_wr_u32(w, keeping->tiles[i].cols);
		gw_wr_u32(w, keeping->tiles[i].base);
	}
}

int gw_remote_take_decode(const uint8_t *answer, size_t bytes, struct gw_dev_tile *tiles, uint32_t n,
			  struct gw_list_mem out, const struct gw_list_header **changes)
{
	struct gw_list_header *h;

	if (bytes < flags_bytes(n) + (out.grow ? sizeof *h : 0))
		return GW_ETRUNC;
	for (uint32_t i = 0; i < n; i++)
		tiles[i].failed = answer[i] != 0;
	if (!out.grow)
		return 0;
	bytes -= flags_bytes(n);
	h = out.grow(out.ctx, bytes);
	if (!h)
		return GW_ENOMEM;
	memcpy(h, answer + flags_bytes(n), bytes);
	if (h->bytes != bytes || h->run_count > bytes / sizeof(struct gw_list_run))
		return GW_EMALFORMED;
	*changes = h;
	return 0;
}

int gw_remote_take_keep(const uint8_t *answer, size_t bytes, const struct gw_dev_keeping *keeping,
			struct gw_dev_tile *tiles, uint32_t n, struct gw_list_mem out,
			const struct gw_list_header **changes)
{
	if (bytes < (size_t)n * SUMS_BYTES)
		return GW_ETRUNC;
	for (uint32_t i = 0; i < n; i++, answer += SUMS_BYTES, bytes -= SUMS_BYTES) {
		keeping->tiles[i].lane[0] = gw_le64(answer);
		keeping->tiles[i].lane[1] = gw_le64(answer + 8);
		keeping->tiles[i].changes = gw_le32(answer + LANE_BYTES);
	}
	return gw_remote_take_decode(answer, bytes, tiles, n, out, changes);
}

/* --- the engine's side --- */

struct answering {
	const struct gw_remote_device *d;
	struct gw_rd r;
	struct gw_arena arena; /* for copies of what must be aligned, or what the answer overwrites */
	uint8_t *room;
	size_t room_bytes;
	uint64_t bytes; /* of the answer */
	struct gw_model **models;
	uint32_t model_count;
	int keeps;
};

static void *allocate(struct answering *a, uint64_t count, size_t size)
{
	void *p = a->r.err ? NULL : gw_arena_array(&a->arena, count, size);

	if (!p)
		gw_rd_fail(&a->r, GW_ENOMEM);
	return p;
}

/* A number of things, each of which takes at least so many bytes of the request. */
static uint32_t take_count(struct answering *a, size_t least)
{
	uint64_t n = gw_rd_varint(&a->r);

	if (n > gw_min_u64(gw_rd_left(&a->r) / least, UINT32_MAX))
		gw_rd_fail(&a->r, GW_ETRUNC);
	return a->r.err ? 0 : (uint32_t)n;
}

static const void *take_bytes(struct answering *a, uint64_t n)
{
	const uint8_t *from = gw_rd_bytes(&a->r, n);
	void *to = n ? allocate(a, n, 1) : NULL;

	return to && from ? memcpy(to, from, n) : NULL;
}

static struct gw_dev_window take_window(struct answering *a)
{
	uint64_t f[WINDOW_FIELDS];

	for (int i = 0; i < WINDOW_FIELDS; i++)
		f[i] = gw_rd_varint(&a->r);
	if (f[0] > UINT32_MAX || f[1] > 8 || f[10] > a->d->layout_count)
		gw_rd_fail(&a->r, GW_EINVAL);
	if (a->r.err)
		return (struct gw_dev_window){0};
	return (struct gw_dev_window){.segment = (uint32_t)f[0],
				      .width = (unsigned)f[1],
				      .base = f[2],
				      .row_pitch = f[3],
				      .col_pitch = f[4],
				      .rows = f[5],
				      .cols = f[6],
				      .row0 = f[7],
				      .col0 = f[8],
				      .tensor_cols = f[9],
				      .layout = f[10] ? a->d->layouts[f[10] - 1] : NULL,
				      .from = {f[11], f[12]}};
}

static int answer_read(struct answering *a)
{
	const struct gw_remote_device *d = a->d;
	uint32_t n = take_count(a, WINDOW_FIELDS);
	struct gw_dev_read *reads = allocate(a, n, sizeof *reads);
	uint8_t *at = a->room;
	int err;

	for (uint32_t i = 0; !a->r.err && i < n; i++) {
		reads[i].w = take_window(a);
		reads[i].bits = gw_rd_u8(&a->r) ? a->room + a->bytes : NULL;
		if (gw_dev_window_check(&reads[i].w, d->mem, d->segments) ||
		    answer_bytes(&reads[i].w, reads[i].bits != NULL) > a->room_bytes - a->bytes)
			return GW_EINVAL;
		a->bytes += answer_bytes(&reads[i].w, reads[i].bits != NULL);
	}
	err = gw_rd_end(&a->r);
	if (!err)
		err = d->dev.ops->read(d->dev.dev, reads, n, d->mem, d->segments);
	for (uint32_t i = 0; !err && i < n; i++) {
		if (!reads[i].bits)
			memcpy(at, reads[i].lane, LANE_BYTES);
		at += answer_bytes(&reads[i].w, reads[i].bits != NULL);
	}
	return err;
}

static void take_tile(struct answering *a, struct gw_dev_tile *t)
{
	const uint64_t model = gw_rd_varint(&a->r);
	struct gw_dev_part *parts;

	if (model >= a->model_count) {
		gw_rd_fail(&a->r, GW_EMALFORMED);
		return;
	}
	*t = (struct gw_dev_tile){.model = a->models[model], .follows = gw_rd_u8(&a->r) != 0};
	t->w = take_window(a);
	t->part_count = take_count(a, WINDOW_FIELDS);
	t->parts = parts = allocate(a, t->part_count, sizeof *parts);
	for (uint32_t i = 0; !a->r.err && i < t->part_count; i++) {
		parts[i].w = take_window(a);
		parts[i].at = gw_rd_u32(&a->r);
		parts[i].pitch = gw_rd_u32(&a->r);
	}
	t->flip_count = take_count(a, sizeof *t->flip_at);
	t->flip_at = take_bytes(a, t->flip_count * sizeof *t->flip_at);
	t->flips = take_bytes(a, (uint64_t)t->flip_count * t->w.width);
	t->hot_count = take_count(a, sizeof *t->hot_at);
	t->hot_at = take_bytes(a, t->hot_count * sizeof *t->hot_at);
	t->hot = gw_rd_bytes(&a->r, t->hot_count);
	t->bytes = take_count(a, 1);
	t->payload = gw_rd_bytes(&a->r, t->bytes);
}

static void *grow_in_room(void *ctx, size_t n)
{
	struct answering *a = ctx;

	return n <= a->room_bytes - a->bytes ? a->room + a->bytes : NULL;
}

/* Returns whether the daemon wants the changes too. */
static int take_keeping(struct answering *a, struct gw_dev_keeping *keeping, uint32_t n)
{
	int wants_changes;

	keeping->after = gw_rd_u32(&a->r);
	keeping->name = gw_rd_u32(&a->r);
	wants_changes = gw_rd_u8(&a->r);
	keeping->tiles = allocate(a, n, sizeof *keeping->tiles);
	for (uint32_t i = 0; !a->r.err && i < n; i++) {
		keeping->tiles[i].first = gw_rd_u64(&a->r);
		keeping->tiles[i].tensor_cols = gw_rd_u64(&a->r);
		keeping->tiles[i].cols = gw_rd_u32(&a->r);
		keeping->tiles[i].base = gw_rd_u32(&a->r);
	}
	return wants_changes;
}

static void put_sums(uint8_t *to, const struct gw_dev_keeping *keeping, uint32_t n)
{
	for (uint32_t i = 0; i < n; i++, to += SUMS_BYTES) {
		gw_put_le64(to, keeping->tiles[i].lane[0]);
		gw_put_le64(to + 8, keeping->tiles[i].lane[1]);
		gw_put_le64(to + LANE_BYTES, keeping->tiles[i].changes);
	}
}

static int decode_tiles(struct answering *a)
{
	const struct gw_remote_device *d = a->d;
	uint32_t n = take_count(a, WINDOW_FIELDS);
	struct gw_dev_tile *tiles = allocate(a, n, sizeof *tiles);
	const size_t start = gw_remote_answer_start(a->r.n);
	const size_t flags_at = start + (a->keeps ? (size_t)n * SUMS_BYTES : 0);
	struct gw_list_mem out = {a, grow_in_room};
	const struct gw_list_header *changes = NULL;
	struct gw_dev_keeping keeping = {0};
	size_t fetched = 0;
	int err;

	for (uint32_t i = 0; !a->r.err && i < n; i++) {
		for (; fetched < gw_min_u64(a->r.at + 2048, a->r.n); fetched += 64)
			__builtin_prefetch(a->room + fetched);
		take_tile(a, &tiles[i]);
	}
	if (a->keeps && !take_keeping(a, &keeping, n))
		out.grow = NULL;
	a->bytes = flags_at + flags_bytes(n);
	err = a->bytes > a->room_bytes ? GW_ENOMEM : gw_rd_end(&a->r);
	if (!err)
		err = a->keeps ? d->dev.ops->keep(d->dev.dev, &keeping, tiles, n, d->mem, d->segments, out, &changes)
			       : d->dev.ops->decode(d->dev.dev, tiles, n, d->mem, d->segments, out, &changes);
	if (err)
		return err;
	put_sums(a->room + start, &keeping, keeping.tiles ? n : 0);
	memset(a->room + flags_at, 0, flags_bytes(n));
	for (uint32_t i = 0; i < n; i++)
		a->room[flags_at + i] = tiles[i].failed != 0;
	a->bytes += changes ? changes->bytes : 0;
	return 0;
}

static int answer_decode(struct answering *a)
{
	const uint32_t count = take_count(a, 1);
	int err;

	a->models = allocate(a, count, sizeof(struct gw_model *));
	for (err = a->r.err; !err && a->model_count < count; a->model_count += !err) {
		const enum gw_dtype dtype = (enum gw_dtype)gw_rd_u8(&a->r);

		err = gw_dtype_width(dtype) ? gw_model_read(&a->models[a->model_count], dtype, &a->r) : GW_EINVAL;
	}
	if (!err)
		err = decode_tiles(a);
	while (a->model_count)
		gw_model_free(a->models[--a->model_count]);
	return err;
}

int gw_remote_answer(const struct gw_remote_device *d, uint8_t *room, size_t room_bytes, uint64_t *bytes)
{
	struct answering a = {.d = d, .room_bytes = room_bytes};
	uint8_t kind;
	int err;

	if (*bytes > room_bytes || !d->dev.ops->read)
		return GW_EINVAL;
	a.room = room;
	gw_rd_init(&a.r, room, *bytes);
	gw_arena_init(&a.arena, 32 * *bytes + 4096);
	kind = gw_rd_u8(&a.r);
	a.keeps = kind == KEEP && d->dev.ops->keep;
	err = kind == READ ? answer_read(&a) : kind == DECODE || a.keeps ? answer_decode(&a) : GW_EINVAL;
	gw_arena_reset(&a.arena);
	*bytes = err ? 0 : a.bytes;
	return err;
}
