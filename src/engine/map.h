/*
 * Maps: where the elements of a checkpoint tensor lie in a rank's memory.
 *
 * A map is a window (struct gw_dev_window, patch/device/apply.h) on the tensor, which is seen as a matrix with
 * tensor_cols columns. Where its elements lie is said by two pitches: a contiguous range, a tensor-parallel slice of any
 * one axis (rows = product of the dimensions before it), a member of a fused tensor, a window of a vocabulary, a
 * transpose; or by a layout (patch/device/layout.h), which may cut an element into parts. The language: proto/MAP.md.
 *
 * All counts are 64-bit; every sum and product is checked once, by gw_window_check, and the other functions
 * rely on it.
 */
#ifndef GW_ENGINE_MAP_H
#define GW_ENGINE_MAP_H

#include <stddef.h>
#include <stdint.h>

#include "base/err.h"
#include "patch/device/apply.h"
#include "patch/codec/patch.h"

/* Refuses an empty window, one that leaves its tensor or its segment, one in which two elements share
 * a byte, and a width that is none. */
int gw_window_check(const struct gw_dev_window *w, uint64_t tensor_elements, uint64_t segment_bytes,
		    struct gw_diag *why);

/* Parts that an element has (1 without a layout), and the width of a place as lists have it: bytes, or
 * GW_LIST_NIBBLE; then places count halves of bytes. */
unsigned gw_window_parts(const struct gw_dev_window *w);
unsigned gw_window_record(const struct gw_dev_window *w);

/* Part of an element of the tensor to its place in the segment; 0 when the window does not hold it. */
int gw_window_place(const struct gw_dev_window *w, uint64_t element, unsigned part, uint64_t *at);
/* The inverse; 0 when no part of an element of the window begins at that place. `kept` is as in gw_layout_element. */
int gw_window_element(const struct gw_dev_window *w, uint64_t at, uint64_t *element, unsigned *part,
		      struct gw_layout_inverse *kept);

/* The bits of a part for what its place holds, where they stand in the element (*mask: which they are). GW_EOPAQUE where
 * the layout's codec has none. */
int gw_window_decode(const struct gw_dev_window *w, uint64_t place_bits, unsigned part, uint64_t *bits, uint64_t *mask);

/* First and last element of the tensor that the window holds; first and last byte between which it lies (not always the
 * nearest ones, with a layout). */
void gw_window_span(const struct gw_dev_window *w, uint64_t *first, uint64_t *last);
void gw_window_bytes(const struct gw_dev_window *w, uint64_t *first, uint64_t *last);

/* The rectangle rows [r, r + rows), columns [c, c + cols) of the window, as a window. */
struct gw_dev_window gw_window_part(const struct gw_dev_window *w, uint64_t r, uint64_t rows, uint64_t c, uint64_t cols);

/* What a window holds of a tile, cut into windows: `each` gets a part and the position in the tile of its
 * first element; the next row of the part lies tile_cols positions on. Where window and tile see the tensor
 * with the same row length there is at most one part, else at most one a tile row and window row. Stops
 * at the first non-zero of `each`. */
int gw_window_in_tile(const struct gw_dev_window *w, const struct gw_tile_rect *tile,
		      int (*each)(void *ctx, const struct gw_dev_window *part, uint64_t tile_at), void *ctx);

/* Whether the elements of a tile lie in the window's segment one behind the other, row by row, and if so from which byte on. 0
 * also for some that do, in windows of odd pitches. */
int gw_window_straight(const struct gw_dev_window *w, const struct gw_tile_rect *tile, uint64_t *at);

#endif
