/* Inside the scan: what it needs from an instruction set. Only scan*.c include this. */
#ifndef GW_PATCH_SCAN_IMPL_H
#define GW_PATCH_SCAN_IMPL_H

#include "patch/diff/scan.h"

/* As gw_scan_run_summing, and it prefetches the new bits at that distance.
 * Columns have room for GW_SCAN_SLACK elements more than those that are compared. */
typedef size_t gw_scan_fn(struct gw_changes_buf *b, size_t count, const uint8_t *old, const uint8_t *new_bits, size_t n,
			  unsigned width, uint32_t base, uint64_t *sum, ptrdiff_t new_ahead);
typedef uint64_t gw_scan_sum_fn(const uint8_t *p, size_t bytes);

struct gw_scan_ops {
	gw_scan_fn *run;
	gw_scan_sum_fn *sum;
};

enum { GW_SCAN_SLACK = 256 };

/* NULL where the machine or the build has not got it. */
const struct gw_scan_ops *gw_scan_avx2(void);
const struct gw_scan_ops *gw_scan_avx512(void);
const struct gw_scan_ops *gw_scan_neon(void);

#endif
