#include "ceiling.h"

#include <string.h>

enum { LINE = 64, UNROLLED = 4, STEP = LINE * UNROLLED, AHEAD = 1024 };

typedef uint64_t vec __attribute__((vector_size(LINE), aligned(1), may_alias));
typedef uint64_t half __attribute__((vector_size(LINE / 2), aligned(1), may_alias));

#define INLINE static inline __attribute__((always_inline))
#define half_at(p, q, at) (*(const half *)((p) + (at)) ^ ((q) ? *(const half *)((q) + (at)) : (half){0}))

/* The whole steps of n bytes, as `streams` stretches side by side. Where registers are not as wide as a line, a vec
 * would go through the stack, and the ceiling lie below a real scan. */
INLINE uint64_t read_streams(const uint8_t *p, const uint8_t *q, size_t n, size_t streams, int ahead, int wide)
{
	size_t stretch = n / streams / STEP * STEP;
	vec acc[UNROLLED];
	half low = {0}, high = {0};
	uint64_t r = 0;

	memset(acc, 0, sizeof acc);
	for (size_t i = 0; i < stretch; i += STEP)
		for (size_t s = 0; s < streams; s++)
#pragma GCC unroll 4 /* or acc lies in memory */
			for (size_t u = 0; u < UNROLLED; u++) {
				size_t at = s * stretch + i + u * LINE;

				if (ahead)
					__builtin_prefetch(p + at + AHEAD);
				if (ahead && q)
					__builtin_prefetch(q + at + AHEAD);
				if (!wide) {
					low |= half_at(p, q, at);
					high |= half_at(p, q, at + LINE / 2);
				} else if (q) {
					acc[u] |= *(const vec *)(p + at) ^ *(const vec *)(q + at);
				} else {
					acc[u] |= *(const vec *)(p + at);
				}
			}
	for (size_t u = 0; u < UNROLLED; u++)
		for (size_t k = 0; k < LINE / sizeof(uint64_t); k++)
			r |= acc[u][k] | (low | high)[k / 2];
	for (size_t i = stretch * streams; i < n; i++)
		r |= q ? (uint64_t)(p[i] ^ q[i]) : p[i];
	return r;
}

INLINE uint64_t read_shape(unsigned shape, const uint8_t *p, const uint8_t *q, size_t n, int wide)
{
	const size_t streams = q ? 3 : 6; /* six in all */

	switch (shape) {
	case 0:
		return read_streams(p, q, n, 1, 0, wide);
	case 1:
		return read_streams(p, q, n, 1, 1, wide);
	case 2:
		return read_streams(p, q, n, streams, 0, wide);
	default:
		return read_streams(p, q, n, streams, 1, wide);
	}
}

#define READERS(name, target, wide)                                                                                    \
	static target uint64_t name##_one(unsigned shape, const uint8_t *p, size_t n)                                  \
	{                                                                                                              \
		return read_shape(shape, p, NULL, n, wide);                                                            \
	}                                                                                                              \
	static target uint64_t name##_two(unsigned shape, const uint8_t *p, const uint8_t *q, size_t n)                \
	{                                                                                                              \
		return read_shape(shape, p, q, n, wide);                                                               \
	}

READERS(plain, , 0)
#if defined(__x86_64__)
READERS(avx2, __attribute__((target("avx2"))), 0)
READERS(avx512, __attribute__((target("avx512f"))), 1)
#endif

uint64_t bench_read(unsigned shape, const uint8_t *p, const uint8_t *q, size_t n)
{
#if defined(__x86_64__)
	if (__builtin_cpu_supports("avx512f"))
		return q ? avx512_two(shape, p, q, n) : avx512_one(shape, p, n);
	if (__builtin_cpu_supports("avx2"))
		return q ? avx2_two(shape, p, q, n) : avx2_one(shape, p, n);
#endif
	return q ? plain_two(shape, p, q, n) : plain_one(shape, p, n);
}

const struct bench_time *bench_best(const struct bench_time *times)
{
	const struct bench_time *best = times;

	for (unsigned shape = 1; shape < BENCH_READ_SHAPES; shape++)
		best = times[shape].cpu_s < best->cpu_s ? &times[shape] : best;
	return best;
}
