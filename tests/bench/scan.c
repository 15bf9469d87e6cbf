/*
 * One core's speed at comparing two versions, or at fingerprinting one, for each instruction set and element width.
 * The ceiling is the same core's speed at reading the same bytes, in turns in the same run. Prints RESULT lines.
 *   scan [--fingerprint] [MIB-A-SIDE] [ROUNDS]
 */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/rng.h"
#include "ceiling.h"
#include "clock.h"
#include "patch/diff/scan.h"
#include "patch/fingerprint.h"

enum { PIECE = 4 << 20, WIDTHS = 4, TASKS = BENCH_READ_SHAPES + WIDTHS * (GW_PRINT_NEON_DOT + 1) };

static const char *const impls[] = {"scalar", "avx2", "avx512", "neon", "neon-dot"};

struct sides {
	uint8_t *old, *new_bits;
	size_t bytes; /* of each */
	struct gw_changes_buf changes;
};

/* One piece, by the tile as a diff does it. */
static void scan(struct sides *s, unsigned width, size_t at)
{
	const size_t tile = (size_t)GW_TILE_ELEMENTS_MAX * width;

	for (size_t end = at + PIECE; at < end; at += tile)
		(void)gw_scan_run(&s->changes, 0, s->old + at, s->new_bits + at, GW_TILE_ELEMENTS_MAX, width, 0);
}

/* The shapes of reading, then each implementation by width. */
static void task(void *ctx, unsigned i, size_t piece)
{
	struct sides *s = ctx;
	size_t at = piece * PIECE;
	uint64_t x = 0;

	if (i < BENCH_READ_SHAPES)
		x = bench_read(i, s->old + at, s->new_bits + at, PIECE);
	else if (!gw_scan_use((enum gw_scan_impl)((i - BENCH_READ_SHAPES) / WIDTHS)))
		scan(s, 1u << (i - BENCH_READ_SHAPES) % WIDTHS, at);
	__asm__ volatile("" : : "r"(x) : "memory");
}

static void fingerprint_task(void *ctx, unsigned i, size_t piece)
{
	const uint8_t *p = ((struct sides *)ctx)->old + piece * PIECE;
	unsigned width = 1u << i % WIDTHS;
	uint64_t lane[2] = {0, 0};

	if (i < BENCH_READ_SHAPES)
		lane[0] = bench_read(i, p, NULL, PIECE);
	else if (!gw_print_use((enum gw_print_impl)((i - BENCH_READ_SHAPES) / WIDTHS)))
		gw_print_run(lane, width, piece * PIECE / width, p, PIECE / width);
	__asm__ volatile("" : : "r"(lane[0]), "r"(lane[1]) : "memory");
}

static int measure_fingerprints(struct sides *s, int rounds)
{
	const enum gw_print_impl best = gw_print_used();
	const double gb = 1e-9 * (double)s->bytes;
	struct bench_time times[TASKS];

	if (bench_turns(times, TASKS, s->bytes / PIECE, rounds, fingerprint_task, s))
		return 1;
	for (unsigned i = 0; i < WIDTHS * ((unsigned)best + 1); i++) {
		double got = gb / times[BENCH_READ_SHAPES + i].cpu_s, ceiling = gb / bench_best(times)->cpu_s;

		if (!gw_print_use((enum gw_print_impl)(i / WIDTHS)))
			printf("RESULT fingerprint.%s.width%u %.2f GB/s read_ceiling=%.2f ratio=%.2f\n",
			       i / WIDTHS == best ? "scan" : impls[i / WIDTHS], 1u << i % WIDTHS, got, ceiling,
			       got / ceiling);
	}
	return 0;
}

static void change(struct sides *s, double density)
{
	struct gw_rng r;

	memcpy(s->new_bits, s->old, s->bytes);
	gw_rng_init(&r, 2);
	for (size_t i = 0; i < s->bytes / 2; i++)
		if ((double)(gw_rng_u64(&r) >> 11) * 0x1p-53 < density)
			s->new_bits[2 * i] ^= 1;
}

/* Both sides together, GB of them a second. */
static void print(const struct sides *s, double density, const struct bench_time *times, enum gw_scan_impl best)
{
	double gb = 2e-9 * (double)s->bytes, ceiling = gb / bench_best(times)->cpu_s;

	for (unsigned i = 0; i < WIDTHS * ((unsigned)best + 1); i++) {
		double got = gb / times[BENCH_READ_SHAPES + i].cpu_s;

		if (gw_scan_use((enum gw_scan_impl)(i / WIDTHS)))
			continue;
		printf("RESULT scan.%s.w%u.%gpct %.2f GB/s ceiling=%.2f ratio=%.3f\n", impls[i / WIDTHS],
		       1u << i % WIDTHS, 100 * density, got, ceiling, got / ceiling);
	}
}

int main(int argc, char **argv)
{
	static const double densities[] = {0, 0.0008, 0.002, 0.0035, 0.01, 0.025, 0.1};
	const int fingerprints = argc > 1 && !strcmp(argv[1], "--fingerprint"), first = 1 + fingerprints;
	size_t pieces = (argc > first ? strtoull(argv[first], NULL, 0) << 20 : 256 << 20) / PIECE;
	struct sides s = {.bytes = pieces * PIECE};
	int rounds = argc > first + 1 ? atoi(argv[first + 1]) : 5;
	enum gw_scan_impl best = gw_scan_used();
	struct bench_time times[TASKS];
	struct gw_rng r;

	s.old = malloc(s.bytes + 1);
	s.new_bits = malloc(s.bytes + 1);
	if (!s.old || !s.new_bits || gw_changes_buf_init(&s.changes) || !pieces || rounds < 1) {
		(void)fprintf(stderr, "usage: scan [--fingerprint] [MIB-A-SIDE] [ROUNDS]\n");
		return 2;
	}
	gw_rng_init(&r, 1);
	for (size_t i = 0; i < s.bytes; i += 8) {
		uint64_t v = gw_rng_u64(&r);

		memcpy(s.old + i, &v, 8);
	}
	if (fingerprints && measure_fingerprints(&s, rounds))
		return 1;
	for (size_t d = 0; !fingerprints && d < sizeof densities / sizeof densities[0]; d++) {
		change(&s, densities[d]);
		if (bench_turns(times, BENCH_READ_SHAPES + WIDTHS * (GW_SCAN_NEON + 1), pieces, rounds, task, &s))
			return 1;
		print(&s, densities[d], times, best);
	}
	free(s.old);
	free(s.new_bits);
	gw_changes_buf_free(&s.changes);
	return 0;
}
