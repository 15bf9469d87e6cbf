/*
 * Row 0 and windows with a layout (patch/device/layout.h): a piece of a window is gathered element by element, decoded, and
 * copied or summed. The caller has checked that the window lies in its segment. GW_EUNPROVEN where a unit holds what
 * the codec never writes: then what was summed or copied is of no use. Any number of threads.
 */
#ifndef GW_PATCH_DEVICE_LAYOUT_H
#define GW_PATCH_DEVICE_LAYOUT_H

#include <stdint.h>

#include "patch/device/apply.h"

/* What a window with a layout takes behind its base, in bytes. GW_EINVAL where it has no such place. */
int gw_dev_layout_bytes(const struct gw_dev_window *w, uint64_t *bytes);

/* Columns of a piece, at most: what they add to places is computed once for all rows of the piece. */
uint64_t gw_dev_layout_columns(const struct gw_layout *l);

/* Rows and columns of the window; `base` is the window's. */
struct gw_dev_piece {
	uint64_t row, rows, col, cols;
};
int gw_dev_layout_print(const struct gw_dev_window *w, const uint8_t *base, const struct gw_dev_piece *piece,
			uint64_t lane[2]);
/* out: the whole window's elements, row by row. */
int gw_dev_layout_gather(const struct gw_dev_window *w, const uint8_t *base, const struct gw_dev_piece *piece,
			 uint8_t *out);

#endif
