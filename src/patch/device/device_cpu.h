/* Row 0's work on staged lists, as patch/device/apply.h says of `check` and `write`. dev: a pool to spread it over, or NULL.
 */
#ifndef GW_PATCH_DEVICE_CPU_H
#define GW_PATCH_DEVICE_CPU_H

#include "patch/device/apply.h"

int gw_cpu_list_check(void *dev, const struct gw_list_header *list, const struct gw_dev_mem *mem, uint32_t segments,
		      struct gw_list_found *found);
int gw_cpu_list_write(void *dev, const struct gw_list_header *list, const struct gw_dev_mem *mem, uint32_t segments,
		      int flags, struct gw_list_found *found);

#endif
