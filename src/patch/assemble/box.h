/*
 * A box: the part of a tensor that a rank holds, a range of each dimension. Counted in storage elements: of F4 the last
 * dimension is halved, and where that is odd the tensor has one dimension, of all its bytes. A box's own elements are
 * numbered in C order.
 */
#ifndef GW_PATCH_BOX_H
#define GW_PATCH_BOX_H

#include "patch/diff/scan.h"
#include "weights/checkpoint.h"

struct gw_box {
	unsigned dims;
	uint64_t whole[GW_RANK_MAX], start[GW_RANK_MAX], size[GW_RANK_MAX];
	uint64_t elements;
	uint64_t run; /* so many of them follow each other in the tensor */
};

/* All of the tensor. */
void gw_box_whole(struct gw_box *b, const struct gw_tensor *t);
/* After start and size were changed. GW_EINVAL where it is not inside the tensor. */
int gw_box_settle(struct gw_box *b);
/* Element i < elements of the box as an element of the tensor; *left: how many of its run there are from it on. */
uint64_t gw_box_element(const struct gw_box *b, uint64_t i, uint64_t *left);
/* The same for the elements first + at[i], which rise. */
void gw_box_elements(const struct gw_box *b, uint64_t first, const uint32_t *at, size_t count, uint64_t *elements);
/* The reverse: how many elements of the box, which is not empty, come before that element of the tensor. */
uint64_t gw_box_before(const struct gw_box *b, uint64_t element);
/* A box is a matrix too, whose rows and columns are some of those of a tiling. */
struct gw_box_overlap {
	struct gw_box rows, cols;
	uint64_t row0, row_end, col0, col_end; /* of the box, that lie in the rectangle */
};
/* Returns how many elements the box has in a rectangle, whose rows are the dimensions before `axis`. */
uint64_t gw_box_overlap(const struct gw_box *b, unsigned axis, const struct gw_tile_rect *rect, struct gw_box_overlap *o);
/* Copies n elements of the box, from `first` on, out of the whole tensor. */
void gw_box_gather(const struct gw_box *b, unsigned width, const uint8_t *tensor, uint64_t first, uint64_t n, uint8_t *out);
/* The reverse. */
void gw_box_scatter(const struct gw_box *b, unsigned width, const uint8_t *bits, uint64_t first, uint64_t n, uint8_t *tensor);
/* Like gw_scan_run, from n elements of the box in the whole tensor to `bits`. */
size_t gw_box_scan(const struct gw_box *b, unsigned width, const uint8_t *tensor, uint64_t first, uint64_t n,
		   const uint8_t *bits, struct gw_changes_buf *found, size_t count, uint32_t base);
/* The box's part of the tensor's fingerprint. `bits` are the box's own, or the whole tensor's. */
void gw_box_print(const struct gw_box *b, unsigned width, const uint8_t *bits, int is_whole, uint64_t print[2]);

/* A box in short, for who keeps many: start and size of each dimension, 2 * dims numbers. */
void gw_box_ranges(const struct gw_box *b, uint64_t *ranges);
/* The reverse, for a box of that tensor. */
void gw_box_of_ranges(struct gw_box *b, const struct gw_tensor *t, const uint64_t *ranges);
enum gw_box_relation { GW_BOX_APART, GW_BOX_SAME, GW_BOX_OVERLAPS };
/* Neither is empty. */
enum gw_box_relation gw_box_compare(const struct gw_box *b, const uint64_t *ranges);

#endif
