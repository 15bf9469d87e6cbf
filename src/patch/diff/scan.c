#include "patch/diff/scan.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "base/err.h"
#include "base/num.h"
#include "patch/element.h"
#include "patch/diff/scan_vectors.h"

enum { BLOCK = 64 }; /* bytes compared at once */
/* A gather asks for ROWS_ASKED rows at a time, ROWS_AHEAD rows ahead, and for up to ROW_ASKED bytes of each. */
enum { ROWS_ASKED = 8, ROWS_AHEAD = 16, ROW_ASKED = 1024 };

int gw_changes_buf_init(struct gw_changes_buf *b)
{
	const size_t room = GW_TILE_ELEMENTS_MAX + GW_SCAN_SLACK;

	b->at = malloc(sizeof *b->at * room);
	b->old_bits = malloc(8 * room);
	b->new_bits = malloc(8 * room);
	if (b->at && b->old_bits && b->new_bits)
		return 0;
	gw_changes_buf_free(b);
	return GW_ENOMEM;
}

void gw_changes_buf_free(struct gw_changes_buf *b)
{
	free(b->at);
	free(b->old_bits);
	free(b->new_bits);
	*b = (struct gw_changes_buf){0};
}

static INLINE int block_differs(const uint8_t *a, const uint8_t *b)
{
	uint64_t x = 0;

	for (int i = 0; i < BLOCK; i += 8)
		x |= gw_le64(a + i) ^ gw_le64(b + i);
	return x != 0;
}

static INLINE size_t append_block(const struct gw_changes_buf *b, size_t count, const uint8_t *old, const uint8_t *new_bits,
				  unsigned width, uint32_t base)
{
	return append_elements(b, count, old, new_bits, VECTOR / width, width, base);
}

static size_t run_scalar(struct gw_changes_buf *b, size_t count, const uint8_t *old, const uint8_t *new_bits, size_t n,
			 unsigned width, uint32_t base, uint64_t *sum, ptrdiff_t new_ahead)
{
	return by_width(block_differs, append_block, b, count, old, new_bits, n, width, base, sum, new_ahead);
}

static uint64_t sum_scalar(const uint8_t *p, size_t bytes)
{
	return sum_words(p, bytes);
}

static const struct gw_scan_ops scalar = {run_scalar, sum_scalar}, *ops;
static enum gw_scan_impl used;

int gw_scan_use(enum gw_scan_impl impl)
{
	const struct gw_scan_ops *const all[] = {&scalar, gw_scan_avx2(), gw_scan_avx512(), gw_scan_neon()};

	if (!all[impl])
		return GW_EUNSUP;
	ops = all[impl];
	used = impl;
	return 0;
}

__attribute__((constructor)) static void choose(void)
{
	for (enum gw_scan_impl impl = GW_SCAN_SCALAR; impl <= GW_SCAN_NEON; impl++)
		(void)gw_scan_use(impl);
}

enum gw_scan_impl gw_scan_used(void)
{
	return used;
}

size_t gw_scan_run(struct gw_changes_buf *b, size_t count, const uint8_t *old, const uint8_t *new_bits, uint64_t n,
		   unsigned width, uint32_t base)
{
	return gw_scan_run_summing(b, count, old, new_bits, n, width, base, &(uint64_t){0});
}

size_t gw_scan_run_summing(struct gw_changes_buf *b, size_t count, const uint8_t *old, const uint8_t *new_bits, uint64_t n,
			   unsigned width, uint32_t base, uint64_t *sum)
{
	assert(count <= GW_TILE_ELEMENTS_MAX && n <= GW_TILE_ELEMENTS_MAX - count);
	return ops->run(b, count, old, new_bits, n, width, base, sum, GW_FAR_AHEAD_BYTES);
}

size_t gw_scan_piece(struct gw_changes_buf *b, const uint8_t *old, const uint8_t *new_bits, uint64_t n, unsigned width,
		     ptrdiff_t to_next, uint64_t *sum)
{
	assert(n <= GW_TILE_ELEMENTS_MAX);
	return ops->run(b, 0, old, new_bits, n, width, 0, sum, to_next);
}

uint64_t gw_scan_sum(const uint8_t *p, size_t bytes)
{
	return ops->sum(p, bytes);
}

void gw_rows_gather(const uint8_t *first, size_t pitch, size_t row_bytes, size_t rows, uint8_t *out)
{
	if (row_bytes == 8) { /* as in gw_tile_gather */
#pragma GCC unroll 4
		for (size_t row = 0; row < rows; row++)
			memcpy(out + row * 8, first + row * pitch, 8);
		return;
	}
	for (size_t row = 0; row < rows; row++)
		memcpy(out + row * row_bytes, first + row * pitch, row_bytes);
}

/* Memory serves the lines of several rows faster side by side than row by row. Always inline, as gw_ask_ahead is. */
static inline __attribute__((always_inline)) void ask_for_rows(const uint8_t *p, size_t pitch, size_t bytes)
{
	for (size_t at = 0; at < bytes + BLOCK - 1; at += BLOCK)
		for (size_t row = 0; row < ROWS_ASKED; row++)
			__builtin_prefetch(p + row * pitch + gw_min_u64(at, bytes - 1), 0, 2);
}

const uint8_t *gw_tile_gather(const uint8_t *tensor, unsigned width, const struct gw_tile_rect *r, uint8_t *out)
{
	const uint8_t *p = tensor + (r->row0 * r->tensor_cols + r->col0) * width;
	const size_t bytes = r->cols * width, pitch = r->tensor_cols * width, asked = gw_min_u64(bytes, ROW_ASKED);

	if (r->rows == 1 || r->cols == r->tensor_cols)
		return p;
	if (bytes == 8 && r->rows % 4 == 0) { /* A slice of an expert's NVFP4 scales is so narrow that calling memcpy would dominate. */
		for (uint8_t *to = out, *end = out + r->rows * 8; to < end; to += 32, p += 4 * pitch) {
			gw_ask_ahead(p, 0);
#pragma GCC unroll 4
			for (size_t row = 0; row < 4; row++)
				memcpy(to + row * 8, p + row * pitch, 8);
		}
		return out;
	}
	for (size_t row = 0; row < r->rows; row++) {
		/* Rows are too short for the processor to see what comes. */
		if (row % ROWS_ASKED == 0 && row + ROWS_AHEAD + ROWS_ASKED <= r->rows)
			ask_for_rows(p + (row + ROWS_AHEAD) * pitch, pitch, asked);
		for (size_t at = 0; row + 2 < r->rows && at < asked; at += BLOCK)
			__builtin_prefetch(out + (row + 2) * bytes + at, 1);
		memcpy(out + row * bytes, p + row * pitch, bytes);
	}
	return out;
}

void gw_elements_scatter(uint8_t *to, unsigned width, const uint32_t *at, const uint8_t *bits, size_t n)
{
	enum { AHEAD = 32 };

	for (size_t i = 0; i < n; i++) {
		if (i + AHEAD < n)
			__builtin_prefetch(to + (size_t)at[i + AHEAD] * width, 1);
		gw_element_store(to + (size_t)at[i] * width, width, gw_element_load(bits + i * width, width));
	}
}
