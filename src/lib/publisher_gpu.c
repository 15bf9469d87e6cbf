/* The GPU on which a trainer has its weights, and the bands that it compares there (gpu/find.h). */
#include <stdlib.h>

#include "gpu/cuda.h"
#include "gpu/verify/selftest.h"
#include "lib/publisher.h"
#include "lib/publisher_exit.h"

int gw_put_gpu_open(struct godwit_publisher *p, int ordinal)
{
	struct gw_put_gpu *gpu = &p->gpu;
	int err;

	if (gpu->finder && gpu->ordinal != ordinal)
		return gw_diag_set(&p->why, GW_EINVAL, "this publisher already uses GPU %d, and takes only one",
				   gpu->ordinal);
	if (gpu->finder)
		return 0;
	err = gw_device_cuda(&gpu->dev, ordinal, &p->why);
	if (err)
		return err;
	gw_put_exit_precede_driver();
	err = gw_cuda_test_finding(gpu->dev, &p->why);
	if (!err)
		err = gw_finder_new(&gpu->finder, gpu->dev);
	if (err)
		gpu->dev.ops->close(gpu->dev.dev);
	gpu->ordinal = ordinal;
	return err;
}

void gw_put_gpu_close(struct godwit_publisher *p)
{
	if (!p->gpu.finder)
		return;
	gw_finder_free(p->gpu.finder);
	p->gpu.dev.ops->close(p->gpu.dev.dev);
}

void gw_put_gpu_unpin(void *publisher, struct gw_slab *slab)
{
	gw_finder_unpin(((struct godwit_publisher *)publisher)->gpu.finder, slab);
}

int gw_put_gpu_explain(struct godwit_publisher *p, int err)
{
	if (!err || err == GW_ENOMEM)
		return err;
	return gw_diag_set(&p->why, err, "GPU %d has failed%s%s while the weights were read", p->gpu.ordinal,
			   gw_cu_fault() ? " with " : "", gw_cu_fault() ? gw_cu_fault() : "");
}

static struct gw_find_band describe(struct godwit_publisher *p, const struct gw_put_band *b)
{
	const int is_quantised = b->masters.p != NULL;
	/* Kept scales are those of the base, which the GPU knows only as this rank's last version. */
	const int keeps_scales = b->masters.old != NULL;
	struct gw_find_band out = {.address = (uintptr_t)(is_quantised ? b->masters.p : b->values.bits),
				   .bytes = b->values.bytes,
				   .rounds = b->values.round != NULL,
				   .masters = is_quantised ? &b->masters : NULL};

	if (out.rounds && p->tensors[b->values.tensor].is.dtype != GW_DT_BF16)
		return (struct gw_find_band){0};
	if (keeps_scales && !gw_put_follows_own_version(p))
		return out;
	out.previous[0] = gw_share_previous(p->share, b->values.copy, 0);
	out.previous[1] = b->scales.copy ? gw_share_previous(p->share, b->scales.copy, keeps_scales) : NULL;
	return out;
}

int gw_put_gpu_find(struct godwit_publisher *p, struct gw_put_band *bands, size_t *n)
{
	struct gw_find_band *finding = calloc(*n + 1, sizeof *finding);
	uint64_t bytes = 0;
	size_t left = 0;
	int err;

	if (!finding)
		return GW_ENOMEM;
	for (size_t i = 0; i < *n; i++)
		if (bands[i].is_on_gpu)
			finding[i] = describe(p, &bands[i]);
	err = gw_put_gpu_explain(p, gw_finder_run(p->gpu.finder, finding, *n));
	for (size_t i = 0; !err && i < *n; i++) {
		if (finding[i].block_scales)
			err = gw_share_compare(p->share, bands[i].scales.copy, finding[i].block_scales, NULL, 0);
		p->served.lacks_findings |= finding[i].is_found && finding[i].masters;
		if (finding[i].is_found)
			bytes += bands[i].values.bytes + bands[i].scales.bytes;
		else
			bands[left++] = bands[i];
	}
	gw_put_progress_add(p, bytes);
	*n = left;
	free(finding);
	return err;
}

int gw_put_gpu_fetch(struct godwit_publisher *p, struct gw_put_band *b, unsigned thread)
{
	const uint8_t **bits = b->masters.p ? &b->masters.p : &b->values.bits;
	const uint64_t bytes = b->masters.p ? b->masters.size[0] * b->masters.size[1] * b->masters.width
					    : b->values.bytes * (b->values.round ? 2 : 1);

	return bytes ? gw_finder_fetch(p->gpu.finder, thread, (uintptr_t)*bits, bytes, bits) : 0;
}
