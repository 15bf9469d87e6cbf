/*
 * The rules of nvfp4 other than the first (proto/PROJECT.md, "Rules"). They agree in exact arithmetic, but bf16 masters
 * often lie exactly between two codes, so the order of a quantiser's operations shows in its bits.
 *
 * "Four over six" (Cook et al., arXiv 2512.02010) tries for each group the scale that takes its peak to 6 and the one
 * that takes it to 4, and keeps the one with the smaller error.
 */
#ifndef GW_WEIGHTS_NVFP4_H
#define GW_WEIGHTS_NVFP4_H

#include "weights/quantise.h"

/* Does what gw_quantise does, for a rule with one of the flags GW_RULE_NVFP4_ARITHMETIC. */
int gw_nvfp4_quantise(const struct gw_rounding *with, const struct gw_matrix *m, uint8_t *values, uint8_t *scales);
/* For GW_RULE_INEXACT: a group gets the bits of m->origin if they differ from the result only in how ties were broken.
 */
void gw_nvfp4_keep_ties(const struct gw_matrix *m, uint8_t *values, uint8_t *scales);

#endif
