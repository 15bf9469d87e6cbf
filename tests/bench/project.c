/* Projection on one core, from memory to memory, turn by turn with a memcpy of the same masters. */
#include <stdio.h>
#include <stdlib.h>

#include "base/rng.h"
#include "tests/bench/clock.h"
#include "weights/quantise.h"

enum { COLS = 4096, PIECE_BYTES = 64 << 20, PIECES = 4, RUNS = 7 };
enum { COPY, PROJECT, TASKS };

struct bench {
	const struct gw_format *format;
	unsigned width;
	uint8_t *masters, *out;
};

static void task(void *ctx, unsigned which, size_t piece)
{
	const struct bench *b = ctx;
	uint64_t n = PIECE_BYTES / b->width;
	struct gw_matrix m = {.format = b->format,
			      .p = b->masters + piece * PIECE_BYTES,
			      .width = b->width,
			      .size = {n / COLS, COLS}};
	uint8_t *out = b->out + piece * PIECE_BYTES;

	if (which == COPY) {
		memcpy(out, m.p, PIECE_BYTES);
	} else if (b->format->scheme == GW_SCHEME_BF16) {
		gw_rounding_best()->cast(m.p, n, out);
	} else {
		if (b->format->stored[GW_STORED_GLOBAL].suffix)
			m.global = gw_quantise_global(m.format, 0, gw_quantise_peak(m.p, m.width, n, 0), NULL);
		if (gw_quantise(gw_rounding_best(), &m, out, out + n))
			abort();
	}
}

/* A triangle around zero. */
static void fill(const struct bench *b)
{
	struct gw_rng rng;

	gw_rng_init(&rng, 1);
	for (size_t at = 0; at < PIECE_BYTES; at += b->width) {
		uint64_t r = gw_rng_u64(&rng);
		float x = ((float)(uint32_t)r - (float)(uint32_t)(r >> 32)) * 0x1p-36f;

		if (b->width == 4)
			gw_put_le32(b->masters + at, gw_f32_bits(x));
		else
			gw_put_le16(b->masters + at, gw_round_bf16(x));
	}
	for (size_t i = 1; i < PIECES; i++)
		memcpy(b->masters + i * PIECE_BYTES, b->masters, PIECE_BYTES);
	memset(b->out, 1, PIECES * PIECE_BYTES);
}

static int measure(struct bench *b)
{
	const double gb = PIECES * PIECE_BYTES / 1e9;
	struct bench_time t[TASKS];
	int err = bench_turns(t, TASKS, PIECES, RUNS, task, b);

	if (!err)
		(void)printf("RESULT project.%s.from_%s %.2f GB/s memcpy=%.2f ratio=%.2f with=%s\n", b->format->name,
			     b->width == 4 ? "fp32" : "bf16", gb / t[PROJECT].cpu_s, gb / t[COPY].cpu_s,
			     t[COPY].cpu_s / t[PROJECT].cpu_s, gw_rounding_best()->name);
	return err;
}

int main(void)
{
	struct bench b = {.masters = aligned_alloc(64, PIECES * PIECE_BYTES),
			  .out = aligned_alloc(64, PIECES * PIECE_BYTES)};
	int err = !b.masters || !b.out;

	for (b.width = 4; !err && b.width >= 2; b.width /= 2) {
		fill(&b);
		for (unsigned i = 0; !err && (b.format = gw_format_at(i)); i++)
			if (b.width == 4 || b.format->scheme != GW_SCHEME_BF16)
				err = measure(&b);
	}
	free(b.masters);
	free(b.out);
	return err != 0;
}
