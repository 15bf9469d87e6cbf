/*
 * Comparing old and new bits: the changes of a tile, or of any stretch of elements, at the speed of memory. Memory may
 * lie at any alignment. Uses AVX-512, AVX2 or NEON where the machine has it; all give the same changes.
 */
#ifndef GW_PATCH_SCAN_H
#define GW_PATCH_SCAN_H

#include <stddef.h>
#include <stdint.h>

#include "patch/codec/patch.h"
#include "patch/codec/tile.h"

/* Room for the changes of one tile, whatever they are; one a thread. */
struct gw_changes_buf {
	uint32_t *at;
	uint8_t *old_bits, *new_bits;
};
int gw_changes_buf_init(struct gw_changes_buf *b);
void gw_changes_buf_free(struct gw_changes_buf *b);

/* The changes between two stretches of n elements, numbered from `base`; appended behind the `count` that are in b
 * already. Returns the new count. count + n is at most GW_TILE_ELEMENTS_MAX. */
size_t gw_scan_run(struct gw_changes_buf *b, size_t count, const uint8_t *old, const uint8_t *new_bits, uint64_t n,
		   unsigned width, uint32_t base);
/* The same, and adds gw_scan_sum of the old bits to *sum, which costs nothing while both wait for memory. */
size_t gw_scan_run_summing(struct gw_changes_buf *b, size_t count, const uint8_t *old, const uint8_t *new_bits, uint64_t n,
			   unsigned width, uint32_t base, uint64_t *sum);
/* The same for a caller that goes through memory backwards, piece by piece. It prefetches the new bits of the next piece, which
 * begins `to_next` bytes from this one. */
size_t gw_scan_piece(struct gw_changes_buf *b, const uint8_t *old, const uint8_t *new_bits, uint64_t n, unsigned width,
		     ptrdiff_t to_next, uint64_t *sum);
/* The sum of the little-endian words of 8 bytes, as in patch/assemble/checksum.h. The last one is filled with zeros. */
uint64_t gw_scan_sum(const uint8_t *p, size_t bytes);

/* The reverse of a scan: stores n elements at their places. */
void gw_elements_scatter(uint8_t *to, unsigned width, const uint32_t *at, const uint8_t *bits, size_t n);

/* Copies a tile's elements out of a tensor, row by row. Returns where they lie: in `out`, or in the tensor where the
 * tile is one stretch of it. */
const uint8_t *gw_tile_gather(const uint8_t *tensor, unsigned width, const struct gw_tile_rect *r, uint8_t *out);
/* Copies rows that are already in a cache. */
void gw_rows_gather(const uint8_t *first, size_t pitch, size_t row_bytes, size_t rows, uint8_t *out);

/* Which implementation scans use. It begins as the fastest that this machine has; tests and benchmarks choose.
 * GW_EUNSUP where this machine or build lacks it. Not while another thread scans. */
enum gw_scan_impl { GW_SCAN_SCALAR, GW_SCAN_AVX2, GW_SCAN_AVX512, GW_SCAN_NEON };
int gw_scan_use(enum gw_scan_impl impl);
enum gw_scan_impl gw_scan_used(void);

#endif
