/* The calls of the driver that all operations of an open device make. */
#include "base/num.h"
#include "gpu/inside.h"

enum { BLOCKS_MAX = 4096 }; /* of a launch; kernels stride over the rest */

int gw_cuda_error(int result)
{
	gw_cu_note(result);
	return !result ? 0 : result == GW_CU_OUT_OF_MEMORY ? GW_ENOMEM : GW_EDEVICE;
}

int gw_cuda_enter(struct gw_cuda *c)
{
	int err;

	pthread_mutex_lock(&c->turn);
	err = gw_cuda_error(c->driver.context_push(c->context));
	if (err) {
		pthread_mutex_unlock(&c->turn);
		return err;
	}
	/* In the default mode, an allocation here would spoil a graph that the engine is capturing in another thread.
	 */
	c->capture_mode = GW_CU_CAPTURE_RELAXED;
	(void)c->driver.capture_mode_swap(&c->capture_mode);
	return 0;
}

void gw_cuda_leave(struct gw_cuda *c)
{
	gw_cu_context was;

	(void)c->driver.capture_mode_swap(&c->capture_mode);
	(void)c->driver.context_pop(&was);
	pthread_mutex_unlock(&c->turn);
}

int gw_cuda_has(const struct gw_cuda *c, uint64_t address)
{
	int device = -1;

	return !c->driver.pointer_attribute(&device, GW_CU_ORDINAL_OF, address) && device == c->ordinal;
}

int gw_cuda_to_device(struct gw_cuda *c, gw_cu_ptr to, const void *from, uint64_t bytes)
{
	return bytes ? gw_cuda_error(c->driver.to_device(to, from, bytes, c->stream)) : 0;
}

int gw_cuda_to_host(struct gw_cuda *c, void *to, gw_cu_ptr from, uint64_t bytes)
{
	return bytes ? gw_cuda_error(c->driver.to_host(to, from, bytes, c->stream)) : 0;
}

int gw_cuda_copy(struct gw_cuda *c, gw_cu_ptr to, gw_cu_ptr from, uint64_t bytes)
{
	return bytes ? gw_cuda_error(c->driver.copy(to, from, bytes, c->stream)) : 0;
}

int gw_cuda_finish(struct gw_cuda *c, int err)
{
	int result = c->driver.stream_wait(c->stream);

	return err ? err : gw_cuda_error(result);
}

int gw_cuda_launch(struct gw_cuda *c, enum gw_cuda_kernel kernel, uint64_t warps, void **arguments)
{
	const unsigned threads = GW_KERNEL_THREADS;
	const uint64_t blocks = gw_div_up(warps, threads / 32);

	if (!blocks)
		return 0;
	return gw_cuda_error(c->driver.launch(c->kernels[kernel], (unsigned)gw_min_u64(blocks, BLOCKS_MAX), 1, 1,
					      threads, 1, 1, 0, c->stream, arguments, NULL));
}

int gw_cuda_said(const struct gw_cu_driver *d, int result, const char *what, struct gw_diag *why)
{
	const char *text = NULL;
	struct gw_diag versions;
	int err = gw_cu_is_unsupported(result) ? GW_EUNSUP : gw_cuda_error(result);

	if (!err)
		return 0;
	(void)d->error_text(result, &text);
	text = text ? text : "unknown error";
	if (err != GW_EUNSUP || result == GW_CU_NO_DEVICE)
		return gw_diag_set(why, err, "CUDA: %s failed: %s (%d)", what, text, result);
	gw_cu_versions(d, &versions);
	return gw_diag_set(why, err, "CUDA: %s failed: %s (%d); %s", what, text, result, versions.text);
}
