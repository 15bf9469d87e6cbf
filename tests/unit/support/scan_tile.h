/* Finds the changes of one tile between two whole tensors in memory. */
#ifndef GW_TESTS_SCAN_TILE_H
#define GW_TESTS_SCAN_TILE_H

#include "patch/diff/scan.h"

static inline void gw_scan_tile(struct gw_changes_buf *b, const uint8_t *old, const uint8_t *new_bits, unsigned width,
				const struct gw_tile_rect *r, struct gw_tile_changes *out)
{
	size_t n = 0;

	for (uint64_t row = 0; row < r->rows; row++) {
		uint64_t at = ((r->row0 + row) * r->tensor_cols + r->col0) * width;

		n = gw_scan_run(b, n, old + at, new_bits + at, r->cols, width, (uint32_t)(row * r->cols));
	}
	*out = (struct gw_tile_changes){n, b->at, b->old_bits, b->new_bits};
}

#endif
