/*
 * Speed of fingerprint scans, one core, beside what the same core reads in the same run. Prints RESULT lines.
 *   fingerprint [MIB] [ROUNDS]
 */
#include <stdio.h>
#include <stdlib.h>

#include "base/rng.h"
#include "ceiling.h"
#include "clock.h"
#include "patch/fingerprint.h"

enum { PIECE = 4 << 20, WIDTHS = 4, TASKS = BENCH_READ_SHAPES + WIDTHS * (GW_PRINT_NEON_DOT + 1) };

static const char *const impls[] = {"scalar", "avx2", "avx512", "neon", "neon-dot"};

/* The shapes of reading, then each implementation by width. */
static void task(void *ctx, unsigned i, size_t piece)
{
	const uint8_t *p = (const uint8_t *)ctx + piece * PIECE;
	unsigned width = 1u << i % WIDTHS;
	uint64_t lane[2] = {0, 0};

	if (i < BENCH_READ_SHAPES)
		lane[0] = bench_read(i, p, NULL, PIECE);
	else if (!gw_print_use((enum gw_print_impl)((i - BENCH_READ_SHAPES) / WIDTHS)))
		gw_print_run(lane, width, piece * PIECE / width, p, PIECE / width);
	__asm__ volatile("" : : "r"(lane[0]), "r"(lane[1]) : "memory");
}

int main(int argc, char **argv)
{
	size_t pieces = (argc > 1 ? strtoull(argv[1], NULL, 0) << 20 : 256 << 20) / PIECE;
	double gb = 1e-9 * (double)(pieces * PIECE), ceiling;
	int rounds = argc > 2 ? atoi(argv[2]) : 5;
	enum gw_print_impl best = gw_print_used();
	uint64_t *p = malloc(pieces * PIECE);
	struct bench_time times[TASKS];
	struct gw_rng r;

	if (!p || !pieces || rounds < 1) {
		(void)fprintf(stderr, "usage: fingerprint [MIB] [ROUNDS]\n");
		return 2;
	}
	gw_rng_init(&r, 1);
	for (size_t i = 0; i < pieces * PIECE / 8; i++)
		p[i] = gw_rng_u64(&r);
	if (bench_turns(times, TASKS, pieces, rounds, task, p))
		return 1;
	ceiling = gb / bench_best(times)->cpu_s;
	for (unsigned i = 0; i < WIDTHS * ((unsigned)best + 1); i++) {
		double got = gb / times[BENCH_READ_SHAPES + i].cpu_s;

		if (gw_print_use((enum gw_print_impl)(i / WIDTHS)))
			continue;
		printf("RESULT fingerprint.%s.width%u %.2f GB/s read_ceiling=%.2f ratio=%.2f\n",
		       i / WIDTHS == best ? "scan" : impls[i / WIDTHS], 1u << i % WIDTHS, got, ceiling, got / ceiling);
	}
	free(p);
	return 0;
}
