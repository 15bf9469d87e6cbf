/*
 * Finds NaN and infinity in stored elements of any floating-point dtype.
 *
 * An element has the severity 0 if it is finite, 1 if it is infinite, and 2 if it is NaN. Sums of severities tell a
 * mask of -inf that was always there from one that has become NaN, and NaN that was repaired from NaN that became
 * infinite.
 */
#ifndef GW_WEIGHTS_NON_FINITE_H
#define GW_WEIGHTS_NON_FINITE_H

#include "weights/dtype.h"

/* By how much the severities of some elements rose and fell, and how many of them became NaN. */
struct gw_non_finite {
	uint64_t rose, fell, nans;
};

/* Adds the change of `bytes` bytes of the named tensor. old_bits is NULL for elements that are new. The name matters
 * because MXFP4 checkpoints store their E8M0 scales as U8. */
void gw_non_finite_add(struct gw_non_finite *sum, const char *name, enum gw_dtype dtype, const uint8_t *old_bits,
		       const uint8_t *new_bits, size_t bytes);

#endif
