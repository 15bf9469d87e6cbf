#include "gpu/verify/survey.h"

#include "gpu/inside.h"

static int describe(const struct gw_cu_driver *d, int ordinal, struct gw_survey_gpu *gpu)
{
	int device, result = d->device_get(&device, ordinal);

	if (!result)
		result = d->device_name(gpu->name, sizeof gpu->name - 1, device);
	if (!result)
		result = d->device_memory(&gpu->memory_bytes, device);
	if (!result)
		result = d->device_attribute(&gpu->major, GW_CU_CAPABILITY_MAJOR, device);
	return result ? result : d->device_attribute(&gpu->minor, GW_CU_CAPABILITY_MINOR, device);
}

int gw_cuda_survey(struct gw_gpu_survey *out, struct gw_diag *why)
{
	struct gw_cu_driver d;
	int n = 0, err = gw_cu_driver_load(&d, GW_CU_LIBRARY, why);

	*out = (struct gw_gpu_survey){0};
	if (err)
		return err;
	(void)d.driver_version(&out->cuda);
	err = gw_cuda_said(&d, d.init(0), "initializing the driver", why);
	if (!err)
		err = gw_cuda_said(&d, d.device_count(&n), "counting devices", why);
	if (!err && !n)
		err = gw_diag_set(why, GW_EUNSUP, "CUDA: the driver finds no GPU on this host");
	for (; !err && out->n < n && out->n < GW_SURVEY_GPUS; out->n += !err)
		err = gw_cuda_said(&d, describe(&d, out->n, &out->gpus[out->n]), "describing a device", why);
	gw_cu_driver_unload(&d);
	return err;
}
