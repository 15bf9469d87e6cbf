/*
 * The CUDA row of the device table (patch/device/apply.h). Optional: built where nvcc is, used where a driver and a device
 * are; elsewhere it declines with GW_EUNSUP and a reason, and the caller goes on with row 0 or refuses the engine.
 *
 * A device runs in the process's primary context, which PyTorch uses too, on a stream of its own; the context that was
 * current stays current. Segment addresses are device pointers valid in that context.
 *
 * A list lies in host memory. The first operation on it checks its bounds and copies it to the device, where it stays until
 * `rest` or another list: so a check while staging leaves nothing to copy or to allocate for the pause. A list beyond the limit
 * on device memory is streamed each time. It must not change as long as it is used.
 */
#ifndef GW_GPU_CUDA_H
#define GW_GPU_CUDA_H

#include <stddef.h>

#include "base/err.h"
#include "gpu/driver.h"
#include "patch/device/apply.h"
#include "patch/device/share.h"

/* Device number `ordinal` of this process. GW_EUNSUP where there is no CUDA here, GW_EINVAL for a number that
 * no device has, GW_EDEVICE where one fails. out->ops->close frees all. */
int gw_device_cuda(struct gw_device *out, int ordinal, struct gw_diag *why);

/* The same over a driver of the caller's (which must outlive the device; its library is not unloaded) and a module
 * image. */
int gw_device_cuda_with(struct gw_device *out, const struct gw_cu_driver *driver, const void *image, int ordinal,
			struct gw_diag *why);

/* Sets how much device memory the device may allocate from now on. 0 stands for the default, which follows the
 * size of the GPU and is at least GW_CUDA_LIMIT. */
enum { GW_CUDA_LIMIT = 256 << 20 };
void gw_cuda_limit(struct gw_device dev, uint64_t bytes);
/* For a second device on a worker's GPU, which gets what the first one's list leaves (lists.c). */
void gw_cuda_limit_to_an_eighth(struct gw_device dev, uint64_t bytes);

/* Kept changes outlast `rest`, because they cannot be made again from a list. This returns their name, or 0. */
uint32_t gw_cuda_kept_name(struct gw_device dev);
/* Frees them if they have that name. The next version's may have replaced them already. */
void gw_cuda_discard_kept(struct gw_device dev, uint32_t name);

/* The check before a pause. It is `check` without the kept changes, whose old bits the decoder has just read from their places
 * and compared with the patch's base words. */
int gw_cuda_check_listed(struct gw_device dev, const struct gw_list_header *list, const struct gw_dev_mem *mem,
			 uint32_t segments, struct gw_list_found *found);

/* Memory of other processes, for devices opened here. */
extern const struct gw_share_ops gw_cuda_share;

/* The compiled kernels; 0 bytes where nvcc was not there. */
extern const unsigned char gw_gpu_image[];
extern const size_t gw_gpu_image_bytes;
extern const int gw_gpu_image_cuda; /* the release that compiled them: 12080 for CUDA 12.8 */

#endif
