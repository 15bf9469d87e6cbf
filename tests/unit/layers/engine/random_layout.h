/* Layouts for tests: random ones of every kind that fit a matrix, and as messages. */
#ifndef GW_TESTS_RANDOM_LAYOUT_H
#define GW_TESTS_RANDOM_LAYOUT_H

#include "base/rng.h"
#include "engine/plan.h"
#include "patch/device/layout.h"
#include "weights/dtype.h"

/* For rows * cols elements of that dtype, from coordinates from[]. Bytes behind a window's base: *bytes. */
struct gw_layout *random_layout(struct gw_rng *r, enum gw_dtype dtype, uint64_t rows, uint64_t cols, uint64_t from[2],
				uint64_t *bytes);
/* Declares it, tables first. */
void declare_layout(struct gw_decl *d, const struct gw_layout *l, uint32_t *tables);

#endif
