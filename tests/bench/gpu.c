/*
 * The CUDA row on this host's first device: check and write of staged lists over bf16 memory, fingerprints of it, and
 * tiles decoded against it, beside what the device's own copy moves in the same run. Says so and ends well where there
 * is no device. gpu [MIB] [ROUNDS] [RECORDS …]
 */
#include <dlfcn.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include "apply/lists.h"
#include "base/num.h"
#include "base/rng.h"
#include "gpu/cuda.h"
#include "patch/codec/coder.h"
#include "patch/diff/scan.h"

enum { COLUMNS = 8192, BATCH = 4096, MIB_MOST = 16 << 10, RECORDS_MOST = 16 };

/* What the row itself does not need of the driver. */
static struct {
	int (*room)(size_t *left, size_t *all);
	int (*fill)(gw_cu_ptr at, unsigned value, size_t words, gw_cu_stream stream);
	int (*copy)(gw_cu_ptr to, gw_cu_ptr from, size_t bytes, gw_cu_stream stream);
} more;

static struct gw_cu_driver driver;
static gw_cu_stream stream;
static struct gw_device dev;
static struct gw_dev_mem mem;
static int rounds = 7;
static double copy_gb_s;

static void must(int result, const char *what)
{
	if (!result)
		return;
	(void)fprintf(stderr, "bench: %s failed: %d\n", what, result);
	exit(1);
}

static void find(void *slot, const char *symbol)
{
	void *f = dlsym(driver.library, symbol);

	must(!f, symbol);
	memcpy(slot, &f, sizeof f);
}

static double now_s(void)
{
	struct timespec t;

	clock_gettime(CLOCK_MONOTONIC, &t);
	return (double)t.tv_sec + 1e-9 * (double)t.tv_nsec;
}

/* Seconds of the best round; each ends when the device is done. */
static double best(void (*once)(void *), void *arg)
{
	double least = 1e30;

	once(arg);
	for (int i = 0; i < rounds; i++) {
		double t = now_s();

		once(arg);
		t = now_s() - t;
		least = t < least ? t : least;
	}
	return least;
}

static void copy_once(void *arg)
{
	(void)arg;
	must(more.copy(mem.addr, mem.addr + mem.bytes / 2, mem.bytes / 2, stream), "copying");
	must(driver.stream_wait(stream), "waiting");
}

static void check_once(void *list)
{
	const struct gw_list_header *h = list;
	struct gw_list_found f;

	must(dev.ops->check(dev.dev, h, &mem, 1, &f), "check");
	must(f.neither_n != 0, "the device holds other bits: check");
}

static void write_once(void *list)
{
	struct gw_list_found found;

	must(dev.ops->write(dev.dev, list, &mem, 1, 1, &found), "write");
}

static void print_once(void *window)
{
	uint64_t lane[2] = {0, 0};

	must(dev.ops->print(dev.dev, window, &mem, 1, lane), "print");
}

/* n changes of zeros, spread evenly with random gaps. */
static void make_list(struct lists_memory *m, uint64_t n, const struct gw_list_header **h)
{
	static uint64_t at[BATCH];
	static uint16_t old_bits[BATCH], new_bits[BATCH];
	uint64_t pace = mem.bytes / 2 / n, element = 0;
	struct gw_list_build *b;
	struct gw_rng r;
	size_t k = 0;

	gw_rng_init(&r, n);
	must(gw_list_build_new(&b, lists_mem(m), (const uint8_t[16]){0}, 1, 2, UINT64_MAX / 8), "a list");
	for (uint64_t i = 0; i < n; i++) {
		at[k] = 2 * (element + gw_rng_below(&r, pace));
		new_bits[k++] = (uint16_t)(1 + gw_rng_below(&r, UINT16_MAX));
		element += pace;
		if (k == BATCH || i + 1 == n) {
			must(gw_list_add(b, 0, 2, at, old_bits, new_bits, k), "adding to a list");
			k = 0;
		}
	}
	must(gw_list_finish(b, h, NULL), "finishing a list");
	gw_list_build_free(b);
}

/* bytes: what an operation must move for a record at least, with whole sectors of 32 bytes of the memory. */
static void say_list(const char *what, uint64_t records, double s, unsigned list_bytes, unsigned sector_bytes)
{
	double gb_s = 1e-9 * (double)records * (list_bytes + 2) / s;
	double moved = 1e-9 * (double)records * (list_bytes + sector_bytes) / s;

	printf("RESULT gpu.%s.%lluM %.4f ms records_per_s=%.4g GB_per_s=%.2f moved_GB_per_s=%.2f copy=%.1f "
	       "ratio=%.3f\n",
	       what, (unsigned long long)(records / 1000000), 1e3 * s, (double)records / s, gb_s, moved, copy_gb_s,
	       moved / copy_gb_s);
}

static void one_list(uint64_t records)
{
	struct lists_memory m = {0};
	const struct gw_list_header *h;
	double upload;

	if (!records || mem.bytes / 2 / records < 2) {
		printf("RESULT gpu.missing.%lluM 0 ms reason=memory\n", (unsigned long long)(records / 1000000));
		return;
	}
	make_list(&m, records, &h);
	must(more.fill(mem.addr, 0, mem.bytes / 4, stream), "filling");
	must(driver.stream_wait(stream), "waiting");
	upload = now_s();
	check_once(m.p); /* which brings the list there */
	upload = now_s() - upload;
	printf("RESULT gpu.upload.%lluM %.2f ms bytes=%llu GB_per_s=%.2f\n", (unsigned long long)(records / 1000000),
	       1e3 * upload, (unsigned long long)h->bytes, 1e-9 * (double)h->bytes / upload);
	say_list("check", records, best(check_once, m.p), 6, 32); /* reads gaps, both bits, sectors */
	say_list("write", records, best(write_once, m.p), 4, 64); /* gaps and new bits; sectors are read and written */
	check_once(m.p);
	free(m.p);
}

static void say_print(const char *what, struct gw_dev_window *w)
{
	double gb_s = 1e-9 * (double)(w->rows * w->cols * w->width) / best(print_once, w);

	printf("RESULT gpu.%s %.2f GB/s copy=%.1f ratio=%.3f\n", what, gb_s, copy_gb_s, gb_s / copy_gb_s);
}

static void prints(void)
{
	struct gw_layout spec = {
		.width = 2,
		.parts = 1,
		.unit_bits = 16,
		.digits = {2, 2},
		.digit = {{{16, 16}, {0, 16 * COLUMNS}}, {{16, 1}, {0, 256}}}, /* 16 × 16 shuffle */
	};
	struct gw_dev_window w = {
		.width = 2,
		.row_pitch = 2 * COLUMNS,
		.col_pitch = 2,
		.rows = mem.bytes / (2 * COLUMNS) / 16 * 16,
		.cols = COLUMNS,
		.tensor_cols = COLUMNS,
	};
	struct gw_layout *l;

	say_print("print", &w);
	must(gw_layout_new(&l, &spec, NULL), "a layout");
	w.row_pitch = w.col_pitch = 0;
	w.layout = l;
	say_print("print_layout", &w);
	gw_layout_free(l);
}

/* --- tiles: many copies of one, with the weights and the steps of a training run, roughly */

static uint16_t some_weight(struct gw_rng *r)
{
	float v = 0;
	uint32_t bits;

	for (int i = 0; i < 4; i++)
		v += (float)gw_rng_below(r, 65536) - 32767.5f;
	v *= 2e-7f;
	memcpy(&bits, &v, sizeof bits);
	return (uint16_t)(bits >> 16);
}

/* The smaller a weight, the likelier a step of training reaches the next number. */
static size_t make_tile(uint8_t *old, uint8_t *payload, struct gw_model **m, struct gw_changes_buf *b)
{
	enum { N = GW_TILE_ELEMENTS_MAX };
	struct gw_tile_changes c = {0, b->at, b->old_bits, b->new_bits};
	struct gw_sample *s;
	struct gw_coder *k = NULL;
	struct gw_rng r;
	size_t bytes;

	gw_rng_init(&r, 1);
	for (uint32_t i = 0; i < N; i++) {
		uint16_t w = some_weight(&r), now = (uint16_t)(gw_rng_below(&r, 2) ? w + 1 : w - 1);

		memcpy(old + 2 * i, &w, 2);
		if (gw_rng_below(&r, 1 << 16) >= 65ull << (122 - gw_min_u64(w >> 7 & 255, 122)) / 2)
			continue;
		b->at[c.n] = i;
		memcpy(b->old_bits + 2 * c.n, &w, 2);
		memcpy(b->new_bits + 2 * c.n++, &now, 2);
	}
	must(gw_sample_new(&s, GW_DT_BF16) || gw_coder_new(&k), "a coder");
	gw_model_see(s, old, N, NULL, &c);
	gw_model_plan(s);
	gw_model_learn(k, s, old, N, NULL, &c);
	must(gw_model_make(m, s), "a model");
	bytes = gw_tile_code(k, *m, old, N, NULL, &c, payload, 2 * N);
	must(!bytes, "coding");
	printf("RESULT gpu.tile %.3f percent changes=%zu bits=%.2f\n", 100.0 * (double)c.n / N, c.n,
	       8.0 * (double)bytes / (double)c.n);
	gw_sample_free(s);
	gw_coder_free(k);
	return bytes;
}

struct tiles {
	struct gw_model *model;
	struct gw_dev_tile *v;
	uint32_t n;
	struct lists_memory room;
};

static void decode_once(void *arg)
{
	struct tiles *t = arg;
	const struct gw_list_header *h;

	must(dev.ops->decode(dev.dev, t->model, t->v, t->n, &mem, 1, lists_mem(&t->room), &h), "decoding");
	for (uint32_t i = 0; i < t->n; i++)
		must(t->v[i].failed, "a tile");
}

static void decodes(void)
{
	const uint64_t bytes = 2 * GW_TILE_ELEMENTS_MAX;
	struct tiles t = {.n = (uint32_t)gw_min_u64(4096, mem.bytes / bytes)};
	uint8_t *old = malloc(bytes), *payload = malloc(bytes);
	struct gw_changes_buf b;
	double gb_s;
	size_t n;

	t.v = calloc(t.n, sizeof *t.v);
	must(!old || !payload || !t.v || gw_changes_buf_init(&b), "memory");
	n = make_tile(old, payload, &t.model, &b);
	for (uint32_t i = 0; i < t.n; i++) {
		must(driver.to_device(mem.addr + i * bytes, old, bytes, stream), "copying a tile");
		t.v[i] = (struct gw_dev_tile){.payload = payload, .bytes = n};
		t.v[i].w = (struct gw_dev_window){.width = 2,
						  .base = i * bytes,
						  .row_pitch = bytes,
						  .col_pitch = 2,
						  .rows = 1,
						  .cols = bytes / 2,
						  .tensor_cols = bytes / 2};
	}
	must(driver.stream_wait(stream), "waiting");
	gb_s = 1e-9 * (double)(t.n * bytes) / best(decode_once, &t);
	printf("RESULT gpu.decode %.2f GB/s tiles=%u copy=%.1f ratio=%.3f\n", gb_s, t.n, copy_gb_s, gb_s / copy_gb_s);
	gw_changes_buf_free(&b);
	gw_model_free(t.model);
	free(t.room.p);
	free(t.v);
	free(old);
	free(payload);
}

/* As much as is asked for, and no more than three quarters of what is free: lists need room too. */
static void allocate(uint64_t mib)
{
	size_t left, all;

	must(more.room(&left, &all), "asking for room");
	mem.bytes = gw_min_u64(mib << 20, left / 4 * 3) / 4096 * 4096;
	must(driver.alloc(&mem.addr, mem.bytes), "allocating");
	must(more.fill(mem.addr, 0, mem.bytes / 4, stream), "filling");
	copy_gb_s = 1e-9 * (double)mem.bytes / best(copy_once, NULL); /* half is read, half is written */
	printf("RESULT gpu.copy %.1f GB/s bytes=%llu rounds=%d\n", copy_gb_s, (unsigned long long)mem.bytes, rounds);
}

int main(int argc, char **argv)
{
	uint64_t records[RECORDS_MOST] = {1000000, 10000000, 78000000}, mib = MIB_MOST;
	int n = 3, device, err;
	struct gw_diag why = {""};
	gw_cu_context context;

	if (argc > 1)
		mib = strtoull(argv[1], NULL, 0);
	if (argc > 2)
		rounds = atoi(argv[2]);
	for (int i = 3; i < argc && i - 3 < RECORDS_MOST; i++) {
		records[i - 3] = strtoull(argv[i], NULL, 0);
		n = i - 2;
	}
	if (!mib || rounds < 1) {
		(void)fprintf(stderr, "usage: gpu [MIB] [ROUNDS] [RECORDS ...]\n");
		return 2;
	}
	err = gw_device_cuda(&dev, 0, &why);
	if (err == GW_EUNSUP) {
		printf("bench-gpu: nothing was measured: %s\n", why.text);
		return 0;
	}
	if (err || gw_cu_driver_load(&driver, "libcuda.so.1", &why)) {
		(void)fprintf(stderr, "bench: %s\n", why.text);
		return 1;
	}
	find(&more.room, "cuMemGetInfo_v2");
	find(&more.fill, "cuMemsetD32Async");
	find(&more.copy, "cuMemcpyDtoDAsync_v2");
	must(driver.device_get(&device, 0), "opening the device");
	must(driver.context_retain(&context, device), "its context");
	must(driver.context_push(context), "its context");
	must(driver.stream_new(&stream, 1), "a stream");
	allocate(mib);
	prints();
	decodes();
	for (int i = 0; i < n; i++)
		one_list(records[i]);
	dev.ops->close(dev.dev);
	must(driver.release(mem.addr), "releasing");
	must(driver.stream_free(stream), "freeing the stream");
	must(driver.context_release(device), "releasing the context");
	gw_cu_driver_unload(&driver);
	return 0;
}
