#include "kernels.h"

#include <stdlib.h>
#include <string.h>

#include "base/num.h"
#include "ceiling.h"
#include "patch/fingerprint.h"
#include "patch/diff/scan.h"

enum { PIECE = 16 * 1024 * 1024 };

const char *const kernel_names[KERNEL_COUNT] = {"memcpy", "read", "read_both", "scan", "fingerprint"};

struct piece {
	const struct bench_tensor *tensor;
	uint64_t at, n; /* bytes of the tensor */
};

struct measuring {
	struct piece *pieces;
	size_t count;
	uint8_t *copy;
	struct gw_changes_buf changes;
	enum kernel kernel; /* what threads read */
	struct gw_pool *pool;
	unsigned shape;
	uint64_t sink;
};

/* By the tile, as a diff does it. */
static void scan(struct measuring *m, const uint8_t *p, const uint8_t *q, uint64_t n, unsigned width)
{
	for (uint64_t at = 0; at < n / width; at += GW_TILE_ELEMENTS_MAX)
		(void)gw_scan_run(&m->changes, 0, p + at * width, q + at * width,
				  gw_min_u64(GW_TILE_ELEMENTS_MAX, n / width - at), width, 0);
}

static void work(struct measuring *m, enum kernel kernel, unsigned shape, const struct piece *piece)
{
	const struct bench_tensor *t = piece->tensor;
	const uint8_t *p = t->old->p + piece->at, *q = t->new_->p + piece->at;
	uint64_t lane[2] = {0, 0};

	switch (kernel) {
	case KERNEL_COPY:
		memcpy(m->copy + t->first + piece->at, p, piece->n);
		break;
	case KERNEL_READ:
		lane[0] = bench_read(shape, p, NULL, piece->n);
		break;
	case KERNEL_READ_TWO:
		lane[0] = bench_read(shape, p, q, piece->n);
		break;
	case KERNEL_SCAN:
		scan(m, p, q, piece->n, t->width);
		break;
	default:
		gw_print_run(lane, t->width, piece->at / t->width, p, piece->n / t->width);
	}
	(void)__atomic_fetch_add(&m->sink, lane[0] + lane[1], __ATOMIC_RELAXED);
}

static int cut(struct measuring *m, const struct bench_pair *p)
{
	m->pieces = calloc(p->bytes / PIECE + p->count + 1, sizeof *m->pieces);
	if (!m->pieces)
		return GW_ENOMEM;
	for (uint32_t i = 0; i < p->count; i++)
		for (uint64_t at = 0; at < p->tensors[i].old->bytes; at += PIECE)
			m->pieces[m->count++] =
				(struct piece){&p->tensors[i], at, gw_min_u64(PIECE, p->tensors[i].old->bytes - at)};
	return 0;
}

/* Each shape of the kernels that read is a task of its own. */
enum { READS = 2 * BENCH_READ_SHAPES, TASKS = READS + 3 };

static void task(void *ctx, unsigned i, size_t piece)
{
	static const enum kernel others[] = {KERNEL_COPY, KERNEL_SCAN, KERNEL_PRINT};
	struct measuring *m = ctx;
	enum kernel kernel = i >= READS ? others[i - READS] : i < BENCH_READ_SHAPES ? KERNEL_READ : KERNEL_READ_TWO;

	work(m, kernel, i % BENCH_READ_SHAPES, &m->pieces[piece]);
}

int kernel_measure(const struct bench_pair *p, int runs, uint8_t *copy, struct bench_time times[KERNEL_COUNT])
{
	struct measuring m = {.copy = copy};
	struct bench_time t[TASKS];
	int err = cut(&m, p);

	if (!err)
		err = gw_changes_buf_init(&m.changes);
	if (!err)
		err = bench_turns(t, TASKS, m.count, runs, task, &m);
	if (!err) {
		times[KERNEL_READ] = *bench_best(t);
		times[KERNEL_READ_TWO] = *bench_best(t + BENCH_READ_SHAPES);
		times[KERNEL_COPY] = t[READS];
		times[KERNEL_SCAN] = t[READS + 1];
		times[KERNEL_PRINT] = t[READS + 2];
	}
	gw_changes_buf_free(&m.changes);
	free(m.pieces);
	return err;
}

/* --- threads -------------------------------------------------------------------------------------------- */

static int read_piece(void *arg, size_t i, unsigned worker)
{
	struct measuring *m = arg;

	(void)worker;
	work(m, m->kernel, m->shape, &m->pieces[i]);
	return 0;
}

static int run(void *ctx)
{
	struct measuring *m = ctx;

	return m->pool->run(m->pool, m->count, read_piece, m);
}

int kernel_read(const struct bench_pair *p, enum kernel kernel, struct gw_pool *pool, int runs, double *least_s)
{
	struct measuring m = {.kernel = kernel, .pool = pool};
	int err = cut(&m, p);

	for (; m.shape < BENCH_READ_SHAPES && !err; m.shape++) {
		struct bench_time t;

		err = bench_median(&t, runs, NULL, run, &m);
		if (!err && (!m.shape || t.least_s < *least_s))
			*least_s = t.least_s;
	}
	free(m.pieces);
	return err;
}
