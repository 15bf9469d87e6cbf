#include "gpu/verify/bench.h"

#include <stdlib.h>
#include <string.h>
#include <time.h>

#include "base/num.h"
#include "gpu/cuda.h"
#include "gpu/inside.h"
#include "patch/codec/body.h"
#include "patch/codec/coder.h"
#include "patch/device/list_random.h"
#include "patch/diff/scan.h"

enum { COLUMNS = 8192, BATCH = 4096, TILES_MAX = 4096, TILE_BYTES = 2 * GW_TILE_ELEMENTS_MAX };

/* The chance in 65,536 that one of the largest weights changes. A typical weight is three times as likely to. */
enum { SPARSE_PACE = 65, DENSE_PACE = 1600 };

/* The bytes that a change moves: its part of the list, and a sector of 32 bytes for each access to the weights. A write
 * is a swap, as in a pause, which reads the sector and writes it. */
enum { LIST_BYTES = 6, CHECK_BYTES = LIST_BYTES + 32, WRITE_BYTES = CHECK_BYTES + 32 };

struct bench {
	struct gw_device dev;
	struct gw_cuda *c;
	struct gw_dev_mem mem;
	int holds_new; /* Writes go to and fro, since a place that has its bits already is not stored to. */
	unsigned runs;
	struct gw_bench *out;
	const char *doing;
	/* The inputs of the operation that is being measured. */
	struct gw_dev_window window;
	struct gw_list_heap list;
	struct gw_model *model;
	struct gw_dev_tile *tiles;
	uint32_t tile_count, base; /* gw_body_base of each tile's changes */
};

static double now_s(void)
{
	struct timespec t;

	(void)clock_gettime(CLOCK_MONOTONIC, &t);
	return (double)t.tv_sec + 1e-9 * (double)t.tv_nsec;
}

/* Each run ends when the device is done. The first one warms up. */
static int measure(struct bench *b, const char *name, int (*run)(struct bench *b), uint64_t bytes, uint64_t changes)
{
	double best = 0;
	int err = 0;

	b->doing = name;
	for (unsigned i = 0; !err && i <= b->runs; i++) {
		double seconds = -now_s();

		err = run(b);
		seconds += now_s();
		best = i <= 1 || seconds < best ? seconds : best;
	}
	if (!err)
		b->out->v[b->out->n++] =
			(struct gw_speed){name, changes, changes && b->c->lists.pinned, best, (double)bytes, 0, 0};
	return err;
}

/* --- the weights --- */

/* Ends what gw_cuda_enter began. */
static int wait_and_leave(struct gw_cuda *c, int err)
{
	err = gw_cuda_finish(c, err);
	gw_cuda_leave(c);
	return err;
}

static int allocate(struct bench *b, uint64_t bytes)
{
	size_t left = 0, all = 0;
	int err = gw_cuda_enter(b->c);

	if (err)
		return err;
	err = gw_cuda_error(b->c->driver.memory_left(&left, &all));
	b->out->device_bytes = all;
	b->out->free_bytes = left;
	bytes = gw_min_u64(bytes, left / 2) / GW_BENCH_BYTES_MIN * GW_BENCH_BYTES_MIN;
	if (!err)
		err = bytes ? gw_cuda_error(b->c->driver.alloc(&b->mem.addr, bytes)) : GW_ENOMEM;
	b->out->weight_bytes = b->mem.bytes = err ? 0 : bytes;
	gw_cuda_leave(b->c);
	return err;
}

static int clear(struct bench *b)
{
	struct gw_cuda *c = b->c;
	int err = gw_cuda_enter(c);

	return err ? err
		   : wait_and_leave(c, gw_cuda_error(c->driver.fill(b->mem.addr, 0, b->mem.bytes / 4, c->stream)));
}

static int run_copy(struct bench *b)
{
	const uint64_t half = b->mem.bytes / 2;
	struct gw_cuda *c = b->c;
	int err = gw_cuda_enter(c);

	return err ? err
		   : wait_and_leave(c, gw_cuda_error(c->driver.copy(b->mem.addr, b->mem.addr + half, half, c->stream)));
}

/* --- fingerprints --- */

static int run_print(struct bench *b)
{
	uint64_t lane[2] = {0, 0};

	return b->dev.ops->print(b->dev.dev, &b->window, &b->mem, 1, lane);
}

static int measure_prints(struct bench *b)
{
	static const struct gw_layout blocks_of_16_by_16 = {
		.width = 2,
		.parts = 1,
		.unit_bits = 16,
		.digits = {2, 2},
		.digit = {{{16, 16}, {0, 16 * COLUMNS}}, {{16, 1}, {0, 256}}},
	};
	struct gw_layout *layout;
	int err;

	b->window = (struct gw_dev_window){.width = 2,
					   .row_pitch = 2 * COLUMNS,
					   .col_pitch = 2,
					   .rows = b->mem.bytes / 2 / COLUMNS,
					   .cols = COLUMNS,
					   .tensor_cols = COLUMNS};
	err = measure(b, "fingerprint", run_print, b->mem.bytes, 0);
	if (!err)
		err = gw_layout_new(&layout, &blocks_of_16_by_16, NULL);
	if (err)
		return err;
	b->window.row_pitch = b->window.col_pitch = 0;
	b->window.layout = layout;
	err = measure(b, "fingerprint_layout", run_print, b->mem.bytes, 0);
	gw_layout_free(layout);
	return err;
}

/* --- tiles: many copies of one, with roughly the weights and the steps of a training run --- */

static uint16_t random_weight(struct gw_rng *r)
{
	float v = 0;
	uint32_t bits;

	for (int i = 0; i < 4; i++)
		v += (float)gw_rng_below(r, 65536) - 32767.5f;
	v *= 2e-7f;
	memcpy(&bits, &v, sizeof bits);
	return (uint16_t)(bits >> 16);
}

/* The smaller a weight is, the likelier a step of training reaches the next number. */
static struct gw_tile_changes train(uint16_t *old, const struct gw_changes_buf *room, uint64_t pace)
{
	struct gw_tile_changes c = {0, room->at, room->old_bits, room->new_bits};
	struct gw_rng r;

	gw_rng_init(&r, 1);
	for (uint32_t i = 0; i < GW_TILE_ELEMENTS_MAX; i++) {
		const uint16_t w = old[i] = random_weight(&r), now = (uint16_t)(gw_rng_below(&r, 2) ? w + 1 : w - 1);

		if (gw_rng_below(&r, 1 << 16) >= pace << (122 - gw_min_u64(w >> 7 & 255, 122)) / 2)
			continue;
		room->at[c.n] = i;
		memcpy(room->old_bits + 2 * c.n, &w, 2);
		memcpy(room->new_bits + 2 * c.n++, &now, 2);
	}
	return c;
}

static int make_tile(struct bench *b, uint64_t pace, uint16_t *old, uint8_t *payload, size_t *bytes)
{
	struct gw_changes_buf room;
	struct gw_sample *sample = NULL;
	struct gw_coder *coder = NULL;
	int err = gw_changes_buf_init(&room);

	if (!err)
		err = gw_sample_new(&sample, GW_DT_BF16);
	if (!err)
		err = gw_coder_new(&coder);
	if (!err) {
		const struct gw_tile_changes c = train(old, &room, pace);

		b->base = gw_body_base(&c, 2);
		gw_model_see(sample, old, GW_TILE_ELEMENTS_MAX, NULL, &c);
		gw_model_plan(sample);
		gw_model_learn(coder, sample, old, GW_TILE_ELEMENTS_MAX, NULL, &c);
		err = gw_model_make(&b->model, sample);
		if (!err)
			*bytes =
				gw_tile_code(coder, b->model, old, GW_TILE_ELEMENTS_MAX, NULL, &c, payload, TILE_BYTES);
	}
	gw_coder_free(coder);
	gw_sample_free(sample);
	gw_changes_buf_free(&room);
	return err;
}

static int place_tiles(struct bench *b, const uint16_t *old, const uint8_t *payload, size_t bytes)
{
	struct gw_dev_window w = {.width = 2, .row_pitch = TILE_BYTES, .col_pitch = 2, .rows = 1};
	int err = gw_cuda_enter(b->c);

	if (err)
		return err;
	w.cols = w.tensor_cols = GW_TILE_ELEMENTS_MAX;
	for (uint32_t i = 0; !err && i < b->tile_count; i++, w.base += TILE_BYTES) {
		b->tiles[i] = (struct gw_dev_tile){.w = w, .model = b->model, .payload = payload, .bytes = bytes};
		err = gw_cuda_to_device(b->c, b->mem.addr + w.base, old, TILE_BYTES);
	}
	return wait_and_leave(b->c, err);
}

static int all_decoded(const struct bench *b)
{
	for (uint32_t i = 0; i < b->tile_count; i++)
		if (b->tiles[i].failed)
			return GW_EDEVICE;
	return 0;
}

static int run_decode(struct bench *b)
{
	const struct gw_list_header *h;
	int err = b->dev.ops->decode(b->dev.dev, b->tiles, b->tile_count, &b->mem, 1, gw_list_on_heap(&b->list), &h);

	return err ? err : all_decoded(b);
}

/* Decodes as staging first tries to, so that the changes stay on the device and are summed there. */
static int run_keep(struct bench *b)
{
	struct gw_dev_keeping keeping = {.name = 1, .tiles = calloc(TILES_MAX, sizeof *keeping.tiles)};
	int err;

	if (!keeping.tiles)
		return GW_ENOMEM;
	for (uint32_t i = 0; i < b->tile_count; i++)
		keeping.tiles[i] = (struct gw_dev_kept_tile){
			.tensor_cols = GW_TILE_ELEMENTS_MAX, .cols = GW_TILE_ELEMENTS_MAX, .base = b->base};
	err = b->dev.ops->keep(b->dev.dev, &keeping, b->tiles, b->tile_count, &b->mem, 1, (struct gw_list_mem){0},
			       NULL);
	gw_cuda_discard_kept(b->dev, keeping.name);
	free(keeping.tiles);
	return err ? err : all_decoded(b);
}

/* A function of the driver has no argument for this. */
static thread_local struct {
	const struct gw_cu_driver *driver;
	double all_s, longest_s;
} timing;

static int launch_timed(gw_cu_function f, unsigned gx, unsigned gy, unsigned gz, unsigned bx, unsigned by, unsigned bz,
			unsigned shared_bytes, gw_cu_stream stream, void **arguments, void **extra)
{
	const struct gw_cu_driver *d = timing.driver;
	int result = d->stream_wait(stream);
	double seconds = -now_s();

	if (!result)
		result = d->launch(f, gx, gy, gz, bx, by, bz, shared_bytes, stream, arguments, extra);
	if (!result)
		result = d->stream_wait(stream);
	seconds += now_s();
	timing.all_s += seconds;
	timing.longest_s = seconds > timing.longest_s ? seconds : timing.longest_s;
	return result;
}

/* Adds the launches' times to the latest speed. It runs once more, with a wait before and after each launch. */
static int time_launches(struct bench *b, int (*run)(struct bench *b))
{
	struct gw_speed *speed = &b->out->v[b->out->n - 1];
	const struct gw_cu_driver driver = b->c->driver;
	int err;

	timing.driver = &driver;
	timing.all_s = timing.longest_s = 0;
	b->c->driver.launch = launch_timed;
	err = run(b);
	b->c->driver.launch = driver.launch;
	timing.driver = NULL;
	speed->launches_s = timing.all_s;
	speed->longest_launch_s = timing.longest_s;
	return err;
}

static int measure_decoding(struct bench *b, const char *name, uint64_t pace)
{
	uint16_t *old = malloc(TILE_BYTES);
	uint8_t *payload = malloc(TILE_BYTES);
	size_t bytes = 0;
	int err;

	b->doing = name;
	b->tile_count = (uint32_t)gw_min_u64(TILES_MAX, b->mem.bytes / TILE_BYTES);
	b->tiles = calloc(TILES_MAX, sizeof *b->tiles);
	err = old && payload && b->tiles ? make_tile(b, pace, old, payload, &bytes) : GW_ENOMEM;
	if (!err)
		err = place_tiles(b, old, payload, bytes);
	if (!err)
		err = measure(b, name, run_decode, (uint64_t)b->tile_count * TILE_BYTES, 0);
	if (!err) {
		err = time_launches(b, run_keep);
		if (err == GW_EUNSUP || err == GW_ENOMEM) /* Staging then fetches the changes too. */
			err = time_launches(b, run_decode);
	}
	gw_model_free(b->model);
	b->model = NULL;
	free(b->tiles);
	free(payload);
	free(old);
	return err;
}

/* --- lists --- */

/* Changes one element of zeros, at random, in each stretch of `pace` elements. */
static int make_list(struct bench *b, uint64_t n, uint64_t pace)
{
	uint64_t at[BATCH];
	uint16_t old_bits[BATCH] = {0}, new_bits[BATCH];
	const struct gw_list_header *h;
	struct gw_list_build *build;
	struct gw_rng r;
	int err = gw_list_build_new(&build, gw_list_on_heap(&b->list), (const uint8_t[16]){0}, 1, 2, UINT64_MAX / 8);

	if (err)
		return err;
	gw_rng_init(&r, n);
	for (uint64_t i = 0; !err && i < n; i++) {
		at[i % BATCH] = 2 * (i * pace + gw_rng_below(&r, pace));
		new_bits[i % BATCH] = (uint16_t)(1 + gw_rng_below(&r, UINT16_MAX));
		if ((i + 1) % BATCH == 0 || i + 1 == n)
			err = gw_list_add(build, 0, 2, at, old_bits, new_bits, i % BATCH + 1);
	}
	if (!err)
		err = gw_list_finish(build, &h, NULL);
	gw_list_build_free(build);
	return err;
}

static int run_check(struct bench *b)
{
	struct gw_list_found found;
	int err = b->dev.ops->check(b->dev.dev, (const struct gw_list_header *)b->list.p, &b->mem, 1, &found);

	return err ? err : found.neither_n || found.new_n ? GW_EDEVICE : 0;
}

/* The first check of a list, which copies it to the device. */
static int run_upload(struct bench *b)
{
	b->dev.ops->rest(b->dev.dev);
	return run_check(b);
}

static int run_write(struct bench *b)
{
	struct gw_list_found found;
	const int flags = GW_WRITE_SWAPS | (b->holds_new ? 0 : GW_WRITE_NEW);
	int err = b->dev.ops->write(b->dev.dev, (const struct gw_list_header *)b->list.p, &b->mem, 1, flags, &found);

	b->holds_new = !b->holds_new;
	return err ? err : found.neither_n ? GW_EDEVICE : 0;
}

static int measure_list(struct bench *b, uint64_t pace)
{
	const uint64_t n = b->mem.bytes / 2 / pace;
	int err;

	b->doing = "making a list";
	b->holds_new = 0;
	err = make_list(b, n, pace);
	if (!err)
		err = clear(b);
	if (!err)
		err = measure(b, "upload", run_upload, n * LIST_BYTES, n);
	if (!err)
		err = measure(b, "check", run_check, n * CHECK_BYTES, n);
	if (!err)
		err = time_launches(b, run_check);
	if (!err)
		err = measure(b, "write", run_write, n * WRITE_BYTES, n);
	b->dev.ops->rest(b->dev.dev);
	return err;
}

int gw_cuda_bench(struct gw_device dev, uint64_t bytes, unsigned runs, struct gw_bench *out, struct gw_diag *why)
{
	struct bench b = {.dev = dev, .c = dev.dev, .runs = runs, .out = out, .doing = "allocating the weights"};
	int err;

	*out = (struct gw_bench){0};
	err = allocate(&b, bytes);
	if (!err)
		err = clear(&b);
	if (!err)
		err = measure(&b, "copy", run_copy, b.mem.bytes, 0); /* Half is read, and half is written. */
	if (!err)
		err = measure_prints(&b);
	if (!err)
		err = measure_decoding(&b, "decode", SPARSE_PACE);
	if (!err)
		err = measure_decoding(&b, "decode_dense", DENSE_PACE);
	for (uint64_t pace = 10000; !err && pace >= 100; pace /= 10)
		err = measure_list(&b, pace);
	free(b.list.p);
	if (b.mem.bytes && !gw_cuda_enter(b.c)) {
		(void)b.c->driver.release(b.mem.addr);
		gw_cuda_leave(b.c);
	}
	return err ? gw_diag_set(why, err, "%s: %s", b.doing, gw_err_text(err)) : 0;
}
