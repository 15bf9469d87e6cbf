/* Describes the driver and the GPUs that this process can see, without opening a context on any of them. */
#ifndef GW_GPU_SURVEY_H
#define GW_GPU_SURVEY_H

#include <stddef.h>

#include "base/err.h"

enum { GW_SURVEY_GPUS = 64 };

struct gw_survey_gpu {
	char name[128];
	int major, minor; /* of its compute capability */
	size_t memory_bytes;
};

struct gw_gpu_survey {
	int cuda; /* the release that the driver supports: 12080 for CUDA 12.8, or 0 without a driver */
	int n;
	struct gw_survey_gpu gpus[GW_SURVEY_GPUS];
};

/* GW_EUNSUP if there is no driver or no GPU. What was found before an error stays in *out. */
int gw_cuda_survey(struct gw_gpu_survey *out, struct gw_diag *why);

#endif
