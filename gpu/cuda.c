#include "gpu/cuda.h"

#include <stdlib.h>
#include <string.h>

#include "base/num.h"
#include "gpu/inside.h"
#include "gpu/kernels.h"
#include "patch/fingerprint.h"

/* A unit of the decoder's work is up to about 1,200 instructions of a warp. So many take a multiprocessor that is full of
 * such warps about 0.9 ms, for which an engine's next kernel may have to wait. */
enum { ROUND_WORK = 96 };

static const char *const kernel_names[GW_CUDA_KERNELS] = {
	[GW_CUDA_WRITE] = "gw_kernel_write",
	[GW_CUDA_CHECK] = "gw_kernel_check",
	[GW_CUDA_PRINT] = "gw_kernel_print",
	[GW_CUDA_PRINT_LAYOUT] = "gw_kernel_print_layout",
	[GW_CUDA_PRINT_COLUMNS] = "gw_kernel_print_columns",
	[GW_CUDA_GATHER] = "gw_kernel_gather",
	[GW_CUDA_GATHER_LAYOUT] = "gw_kernel_gather_layout",
	[GW_CUDA_GATHER_MANY] = "gw_kernel_gather_many",
	[GW_CUDA_SURVEY] = "gw_kernel_survey",
	[GW_CUDA_DECODE] = "gw_kernel_decode",
	[GW_CUDA_SUM_KEPT] = "gw_kernel_sum_kept",
	[GW_CUDA_CHECK_KEPT] = "gw_kernel_check_kept",
	[GW_CUDA_WRITE_KEPT] = "gw_kernel_write_kept",
	[GW_CUDA_FIND] = "gw_kernel_find",
	[GW_CUDA_PEAKS] = "gw_kernel_peaks",
	[GW_CUDA_PREFETCH] = "gw_kernel_prefetch",
};

/* Frees what open_inside made, in whatever state. The context is current. */
static void close_inside(struct gw_cuda *c)
{
	gw_cuda_blocks_free(c, NULL);
	gw_cuda_lists_free(c);
	gw_cuda_work_free(c);
	gw_cuda_host_room_free(c);
	gw_cuda_host_results_free(c);
	if (c->results)
		(void)c->driver.release(c->results);
	if (c->keys)
		(void)c->driver.release(c->keys);
	if (c->stream)
		(void)c->driver.stream_free(c->stream);
	if (c->module)
		(void)c->driver.module_unload(c->module);
}

static void cuda_close(void *dev)
{
	struct gw_cuda *c = dev;

	if (!gw_cuda_enter(c)) {
		close_inside(c);
		gw_cuda_leave(c);
	}
	(void)c->driver.context_release(c->device);
	if (c->owns_driver)
		gw_cu_driver_unload(&c->driver);
	free(c);
}

static const struct gw_device_ops cuda_ops = {.name = "cuda",
					      .check = gw_cuda_check,
					      .write = gw_cuda_write,
					      .print = gw_cuda_print,
					      .gather = gw_cuda_gather,
					      .decode = gw_cuda_decode,
					      .close = cuda_close,
					      .read = gw_cuda_read,
					      .rest = gw_cuda_rest,
					      .keep = gw_cuda_keep};

static int count_decoders(struct gw_cuda *c)
{
	int multiprocessors = 0;
	const int result = c->driver.device_attribute(&multiprocessors, GW_CU_MULTIPROCESSORS, c->device);

	c->decoders = (uint32_t)multiprocessors * GW_KERNEL_DECODE_BLOCKS * (GW_KERNEL_THREADS / 32);
	c->round_work = ROUND_WORK;
	return result;
}

static int copy_keys(struct gw_cuda *c)
{
	size_t bytes = GW_PRINT_BLOCK * sizeof(uint64_t);
	int waited, result = c->driver.alloc(&c->keys, 2 * bytes);

	for (unsigned l = 0; l < 2 && !result; l++)
		result = c->driver.to_device(c->keys + l * bytes, gw_print_offset_keys(l), bytes, c->stream);
	waited = c->driver.stream_wait(c->stream);
	return result ? result : waited;
}

static int open_inside(struct gw_cuda *c, const void *image, struct gw_diag *why)
{
	int err = gw_cuda_said(&c->driver, c->driver.module_load(&c->module, image), "loading the kernels", why);

	for (int i = 0; i < GW_CUDA_KERNELS && !err; i++)
		err = gw_cuda_said(&c->driver, c->driver.module_function(&c->kernels[i], c->module, kernel_names[i]),
				   kernel_names[i], why);
	if (!err)
		err = gw_cuda_said(&c->driver,
				   c->driver.stream_new(&c->stream, 1 /* does not wait for the default stream */),
				   "creating a stream", why);
	if (!err)
		err = gw_cuda_said(&c->driver, c->driver.alloc(&c->results, sizeof(struct gw_cuda_results)),
				   "allocating memory", why);
	if (!err)
		err = gw_cuda_said(&c->driver, count_decoders(c), "counting multiprocessors", why);
	if (!err)
		err = gw_cuda_said(&c->driver, c->driver.device_attribute(&c->has_pools, GW_CU_HAS_POOLS, c->device),
				   "asking for memory pools", why);
	return err ? err : gw_cuda_said(&c->driver, copy_keys(c), "copying the fingerprint keys to the device", why);
}

static int open_device(struct gw_cuda *c, int ordinal, struct gw_diag *why)
{
	int n = 0, err = gw_cu_check_version(&c->driver, why);

	if (!err)
		err = gw_cuda_said(&c->driver, c->driver.init(0), "initializing the driver", why);
	if (!err)
		err = gw_cuda_said(&c->driver, c->driver.device_count(&n), "counting devices", why);
	if (err)
		return err;
	if (!n)
		return gw_diag_set(why, GW_EUNSUP, "CUDA: the driver finds no GPU on this host");
	if (ordinal < 0 || ordinal >= n)
		return gw_diag_set(why, GW_EINVAL, "CUDA: there is no device %d; the driver finds %d", ordinal, n);
	c->ordinal = ordinal;
	err = gw_cuda_said(&c->driver, c->driver.device_get(&c->device, ordinal), "opening the device", why);
	return err ? err
		   : gw_cuda_said(&c->driver, c->driver.context_retain(&c->context, c->device),
				  "opening the device's context",
				  why);
}

int gw_device_cuda_with(struct gw_device *out, const struct gw_cu_driver *driver, const void *image, int ordinal,
			struct gw_diag *why)
{
	struct gw_cuda *c = calloc(1, sizeof *c);
	int err;

	if (!c)
		return GW_ENOMEM;
	c->driver = *driver;
	(void)pthread_mutex_init(&c->turn, NULL);
	err = open_device(c, ordinal, why);
	if (err)
		goto err0;
	err = gw_cuda_enter(c);
	if (err) {
		(void)gw_diag_set(why, err, "CUDA: cannot make the device's context current");
		goto err1;
	}
	err = open_inside(c, image, why);
	if (err)
		close_inside(c);
	gw_cuda_leave(c);
	if (err)
		goto err1;
	*out = (struct gw_device){&cuda_ops, c};
	return 0;

err1:
	(void)c->driver.context_release(c->device);
err0:
	free(c);
	return err;
}

int gw_device_cuda(struct gw_device *out, int ordinal, struct gw_diag *why)
{
	struct gw_cu_driver driver;
	int err;

	err = gw_cu_driver_load(&driver, GW_CU_LIBRARY, why);
	if (err)
		return err;
	err = gw_device_cuda_with(out, &driver, gw_gpu_image, ordinal, gw_gpu_image_bytes ? why : NULL);
	if (!err) {
		((struct gw_cuda *)out->dev)->owns_driver = 1;
		return 0;
	}
	gw_cu_driver_unload(&driver);
	/* No driver takes the empty image, but for that of tests. */
	return gw_gpu_image_bytes
		       ? err
		       : gw_diag_set(why, GW_EUNSUP,
				     "CUDA: this build has no GPU kernels, because configure did not find nvcc");
}
