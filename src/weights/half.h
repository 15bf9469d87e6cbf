/*
 * IEEE half precision (F16). Values are little-endian and may have any alignment.
 */
#ifndef GW_WEIGHTS_HALF_H
#define GW_WEIGHTS_HALF_H

#include <stdint.h>

/* Converts n values to fp32, which is exact. */
void gw_half_widen(const uint8_t *half, uint64_t n, uint8_t *out);

/* Rounds n fp32 values to the nearest, with ties to even. Returns how many finite values became infinite. */
uint64_t gw_half_round(const uint8_t *single, uint64_t n, uint8_t *out);

/* The nearest value of F16. */
float gw_half_value(float x);

#endif
