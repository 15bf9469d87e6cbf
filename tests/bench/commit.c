/*
 * What the pause does to memory, on the CPU: a staged list, which was checked before, is swapped. A bare loop beside it
 * stores the same new bits to the same places and checks nothing. Memory is shared as that of engines is.
 *   commit [MIB] [ROUNDS] [THREADS]
 */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "apply/lists.h"
#include "base/num.h"
#include "clock.h"
#include "engine/op.h"
#include "io/os/sockets/memfd.h"
#include "io/os/threads/pool.h"

enum { BATCH = 4096, SHARES = 4 };

/* Parts of ten thousand elements that change. */
static const unsigned shares[SHARES] = {8, 25, 100, 250};

struct scene {
	struct gw_dev_mem mem;
	struct gw_pool *pool;
	struct lists_memory list;
	uint32_t *at; /* the same places and new bits, for the bare loop */
	uint16_t *bits;
	size_t n;
};

static void must(int wrong, const char *what)
{
	if (!wrong)
		return;
	(void)fprintf(stderr, "commit: %s failed\n", what);
	exit(EXIT_FAILURE);
}

/* Every `pace` elements one, somewhere in there: old bits are zeros. */
static void make_changes(struct scene *s, unsigned share)
{
	uint64_t pace = 10000 / share, old_n = 0, at[BATCH];
	static const uint16_t zeros[BATCH];
	struct gw_list_build *b;
	const struct gw_list_header *h;
	struct gw_rng r;

	gw_rng_init(&r, share);
	s->n = (size_t)(s->mem.bytes / 2 / pace);
	s->at = calloc(s->n, sizeof *s->at);
	s->bits = calloc(s->n, sizeof *s->bits);
	must(!s->at || !s->bits, "memory");
	must(gw_list_build_new(&b, lists_mem(&s->list), (const uint8_t[16]){0}, 1, 2, UINT64_MAX / 8), "a list");
	for (size_t i = 0; i < s->n; i++) {
		s->at[i] = (uint32_t)(i * pace + gw_rng_below(&r, pace));
		s->bits[i] = (uint16_t)(1 + gw_rng_below(&r, UINT16_MAX));
		at[i - old_n] = 2 * (uint64_t)s->at[i];
		if (i + 1 - old_n == BATCH || i + 1 == s->n) {
			must(gw_list_add(b, 0, 2, at, zeros, s->bits + old_n, i + 1 - old_n), "adding to a list");
			old_n = i + 1;
		}
	}
	must(gw_list_finish(b, &h, NULL), "finishing a list");
	gw_list_build_free(b);
}

static void free_changes(struct scene *s)
{
	free(s->at);
	free(s->bits);
	free(s->list.p);
	s->list = (struct lists_memory){0};
}

/* A slice of the places for each worker. */
static int bare_task(void *arg, size_t task, unsigned worker)
{
	const struct scene *s = arg;
	uint16_t *p = (uint16_t *)(uintptr_t)s->mem.addr;
	size_t end = s->n * (task + 1) / s->pool->width;

	(void)worker;
	for (size_t i = s->n * task / s->pool->width; i < end; i++)
		p[s->at[i]] = s->bits[i];
	return 0;
}

/* Of each thread: on a machine that others share, what passes says more about them. */
static double took(const struct scene *s, struct bench_time start)
{
	return bench_since(start).cpu_s / s->pool->width;
}

static double bare(struct scene *s)
{
	struct bench_time t = bench_now();

	must(s->pool->run(s->pool, s->pool->width, bare_task, s), "the bare loop");
	return took(s, t);
}

/* As gw_engine does it, with all ranks' lists one after the other. */
static void op(struct scene *s, enum gw_engine_op what, double *seconds)
{
	struct gw_device dev = gw_device_cpu_pool(s->pool);
	struct gw_list_found found;
	struct bench_time t = bench_now();

	must(gw_op_run(what, (struct gw_list_header *)(void *)s->list.p, &dev, &s->mem, 1, &found), "an operation");
	must(!gw_op_ok(what, &found), "what memory holds");
	*seconds = took(s, t);
}

static int by_size(const void *a, const void *b)
{
	const double *x = a, *y = b;

	return *x < *y ? -1 : *x > *y;
}

static double median(double *v, int n)
{
	qsort(v, (size_t)n, sizeof *v, by_size);
	return v[n / 2];
}

/* Turn by turn, so that a neighbour's noise meets all alike. */
static void measure(struct scene *s, unsigned share, int rounds)
{
	double *t[3], undo;

	for (int k = 0; k < 3; k++) {
		t[k] = calloc((size_t)rounds, sizeof(double));
		must(!t[k], "memory");
	}
	make_changes(s, share);
	for (int i = 0; i < rounds; i++) {
		op(s, GW_OP_CHECK, &t[0][i]);
		op(s, GW_OP_SWAP, &t[1][i]);
		t[2][i] = bare(s);
		op(s, GW_OP_UNDO, &undo);
	}
	for (int k = 0; k < 3; k++)
		(void)median(t[k], rounds);
	printf("RESULT engine.commit.cpu.%.2fpct %.3f ms records=%zu check_ms=%.3f bare_ms=%.3f ratio=%.3f "
	       "least_ratio=%.3f threads=%u\n",
	       share / 100.0, 1e3 * t[1][rounds / 2], s->n, 1e3 * t[0][rounds / 2], 1e3 * t[2][rounds / 2],
	       t[2][rounds / 2] / t[1][rounds / 2], t[2][0] / t[1][0], s->pool->width);
	(void)fflush(stdout);
	free_changes(s);
	for (int k = 0; k < 3; k++)
		free(t[k]);
}

int main(int argc, char **argv)
{
	uint64_t mib = argc > 1 ? strtoull(argv[1], NULL, 0) : 2048;
	int rounds = argc > 2 ? atoi(argv[2]) : 9, threads = argc > 3 ? atoi(argv[3]) : 1;
	struct gw_pool pool = gw_pool_serial();
	struct scene s = {.pool = &pool};
	struct gw_shm weights = {0};
	int fd;

	if (!mib || mib > 8192 || rounds < 1 || threads < 1) {
		(void)fprintf(stderr, "usage: commit [MIB up to 8192] [ROUNDS] [THREADS]\n");
		return 2;
	}
	must(threads > 1 && gw_pool_threads_init(&pool, (unsigned)threads, NULL), "threads");
	s.mem.bytes = mib << 20;
	must(gw_memfd_new("bench-weights", &fd) || gw_memfd_resize(fd, s.mem.bytes) || gw_memfd_seal(fd, GW_SEAL_SIZE) ||
		     gw_shm_map(fd, s.mem.bytes, 1, &weights),
	     "memory");
	gw_shm_fill(&weights);
	memset(weights.p, 0, weights.n);
	s.mem.addr = (uintptr_t)weights.p;
	for (int i = 0; i < SHARES; i++)
		measure(&s, shares[i], rounds);
	(void)gw_shm_unmap(&weights);
	close(fd);
	if (threads > 1)
		gw_pool_threads_free(&pool);
	return 0;
}
