/*
 * A device's decoder of tiles against the coder's (patch/codec/coder.h): every dtype, sparse and dense, of many shapes, honest and
 * damaged. Aborts at the first difference.
 */
#ifndef GW_TESTS_TILES_H
#define GW_TESTS_TILES_H

#include "compare.h"

#ifdef __cplusplus
extern "C" {
#endif

/* rounds: batches of tiles for each dtype; most: elements of the largest. */
void tiles_compare(struct gw_device dev, const struct compare_memory *memory, uint64_t seed, int rounds, uint32_t most);

/* The same tiles, whose memory others write to meanwhile: what comes out lies inside of them. */
void tiles_withstand(struct gw_device dev, const struct compare_memory *memory, uint64_t seed, int rounds, uint32_t most);

#ifdef __cplusplus
}
#endif

#endif
