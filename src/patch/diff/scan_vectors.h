/*
 * The part of the vector scans that all instruction sets share. Few vectors hold a change, so a branch on that would be
 * mispredicted. A first loop without branches therefore lists the vectors that differ, and a second one takes the
 * changes from those while they are in the cache.
 */
#ifndef GW_PATCH_SCAN_VECTORS_H
#define GW_PATCH_SCAN_VECTORS_H

#include <string.h>

#include "base/num.h"
#include "patch/ahead.h"
#include "patch/diff/scan_impl.h"

#define INLINE inline __attribute__((always_inline))

enum {
	VECTOR = 64,  /* bytes of each side looked at together */
	PIECE = 8192, /* bytes of each side that both loops take in turn */
};

/* Every instruction set has vectors of 16 bytes. Adding them keeps up with the second-level cache. */
typedef uint64_t two_words __attribute__((vector_size(16)));
struct sums {
	two_words part[VECTOR / sizeof(two_words)];
};

static INLINE void add_vector(struct sums *s, const uint8_t *p)
{
#pragma GCC unroll 4
	for (size_t k = 0; k < VECTOR / sizeof(two_words); k++) {
		two_words words;

		memcpy(&words, p + k * sizeof words, sizeof words);
		s->part[k] += words;
	}
}

/* Adds up the parts, and the bytes from `at` on, which are less than a vector. */
static INLINE uint64_t end_sum(const struct sums *s, const uint8_t *p, size_t at, size_t bytes)
{
	const two_words all = s->part[0] + s->part[1] + s->part[2] + s->part[3];
	uint64_t sum = all[0] + all[1];

	for (; at < bytes; at++)
		sum += (uint64_t)p[at] << at % 8 * 8;
	return sum;
}

static INLINE uint64_t sum_words(const uint8_t *p, size_t bytes)
{
	struct sums sums = {0};
	size_t at = 0;

	for (; at + VECTOR <= bytes; at += VECTOR)
		add_vector(&sums, p + at);
	return end_sum(&sums, p, at, bytes);
}

/* Whether a vector of each side differs. */
typedef int differs_fn(const uint8_t *old, const uint8_t *new_bits);

/* Appends the changes of a vector of each side behind the `count` that are in b; returns the new count. */
typedef size_t append_fn(const struct gw_changes_buf *b, size_t count, const uint8_t *old, const uint8_t *new_bits,
			 unsigned width, uint32_t base);

/* Appends the first element that differs. If none does, it writes the last one, but does not count it. */
static INLINE size_t append_first(const struct gw_changes_buf *b, size_t count, const uint8_t *old,
				  const uint8_t *new_bits, uint64_t differ, unsigned width, uint32_t base)
{
	unsigned at = (unsigned)__builtin_ctzll(differ | (uint64_t)1 << (VECTOR - width));

	b->at[count] = base + at / width;
	memcpy(b->old_bits + count * width, old + at, width);
	memcpy(b->new_bits + count * width, new_bits + at, width);
	return count + (differ != 0);
}

static INLINE size_t append_elements(const struct gw_changes_buf *b, size_t count, const uint8_t *old,
				     const uint8_t *new_bits, size_t n, unsigned width, uint32_t base)
{
	for (size_t i = 0; i < n; i++)
		if (memcmp(old + i * width, new_bits + i * width, width) != 0)
			count = append_first(b, count, old + i * width, new_bits + i * width, 1, width,
					     base + (uint32_t)i);
	return count;
}

static INLINE size_t scan(differs_fn *differs, append_fn *append, struct gw_changes_buf *b, size_t count,
			  const uint8_t *old, const uint8_t *new_bits, size_t n, unsigned width, uint32_t base,
			  uint64_t *sum, ptrdiff_t new_ahead)
{
	const size_t bytes = n * width / VECTOR * VECTOR;
	const struct gw_changes_buf to = *b; /* a copy, which no store can change */
	struct sums sums = {0};

	for (size_t at = 0; at < bytes;) {
		const size_t end = bytes - at < PIECE ? bytes : at + PIECE;
		uint32_t found[PIECE / VECTOR];
		size_t vectors = 0;

#pragma GCC unroll 2
		for (; at < end; at += VECTOR) {
			gw_ask_far_ahead(old + at, GW_FAR_AHEAD_BYTES);
			gw_ask_far_ahead(new_bits + at, new_ahead);
			add_vector(&sums, old + at);
			found[vectors] = (uint32_t)at;
			vectors += differs(old + at, new_bits + at) != 0;
		}
		for (size_t i = 0; i < vectors; i++)
			count = append(&to, count, old + found[i], new_bits + found[i], width, base + found[i] / width);
	}
	*sum += end_sum(&sums, old, bytes, n * width);
	return append_elements(&to, count, old + bytes, new_bits + bytes, n - bytes / width, width,
			       base + (uint32_t)(bytes / width));
}

/* One copy for each width, so that the compiler sees it as a constant. */
static INLINE size_t by_width(differs_fn *differs, append_fn *append, struct gw_changes_buf *b, size_t count,
			      const uint8_t *old, const uint8_t *new_bits, size_t n, unsigned width, uint32_t base,
			      uint64_t *sum, ptrdiff_t new_ahead)
{
	switch (width) {
	case 1:
		return scan(differs, append, b, count, old, new_bits, n, 1, base, sum, new_ahead);
	case 2:
		return scan(differs, append, b, count, old, new_bits, n, 2, base, sum, new_ahead);
	case 4:
		return scan(differs, append, b, count, old, new_bits, n, 4, base, sum, new_ahead);
	default:
		return scan(differs, append, b, count, old, new_bits, n, 8, base, sum, new_ahead);
	}
}

/* Appends the elements of a vector whose bytes have their bits set in `marks`. */
static INLINE size_t append_marked(const struct gw_changes_buf *b, size_t count, const uint8_t *old,
				   const uint8_t *new_bits, uint64_t marks, unsigned width, uint32_t base)
{
	const uint64_t lowest = UINT64_MAX / ((1u << width) - 1); /* bit of each element */
	uint64_t differ = marks & lowest;

	count = append_first(b, count, old, new_bits, differ, width, base);
	differ &= differ - 1;
	count = append_first(b, count, old, new_bits, differ, width, base);
	while ((differ &= differ - 1))
		count = append_first(b, count, old, new_bits, differ, width, base);
	return count;
}

#endif
