/* Tests of a device that gw_device_cuda has opened. They use scratch memory only, within the device's limit. */
#ifndef GW_GPU_SELFTEST_H
#define GW_GPU_SELFTEST_H

#include "patch/device/apply.h"

/* Runs every kernel on a little data of each width, and compares the results with the CPU backend's. It needs less than
 * 1 MiB of device memory. Returns GW_EDEVICE if a result is wrong or the device fails. */
int gw_cuda_self_test(struct gw_device dev, struct gw_diag *why);

/* The same for the kernels that a trainer uses (gpu/find.h). */
int gw_cuda_test_finding(struct gw_device dev, struct gw_diag *why);

/* One round of a longer comparison, which also reports a kernel that the self-test has only set aside. Each round has
 * other data, and the first seven grow in size. */
int gw_cuda_compare(struct gw_device dev, unsigned round, struct gw_diag *why);

#endif
