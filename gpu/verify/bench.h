/* Measures the kernels over bf16 weights in scratch memory, beside a copy on the same device. */
#ifndef GW_GPU_BENCH_H
#define GW_GPU_BENCH_H

#include "patch/device/apply.h"

enum { GW_BENCH_BYTES_MIN = 1 << 20, GW_BENCH_SPEEDS = 16 };

struct gw_speed {
	const char *name;
	uint64_t changes; /* of a list, else 0 */
	int is_streamed;  /* The list exceeds the limit on device memory, so each run copies it again. */
	double seconds;	  /* of the best run */
	double bytes;	  /* that a run must read and write at least */
	/* Only decoding and checking have these, which are what an engine may lose in all and at a time. */
	double launches_s, longest_launch_s;
};

struct gw_bench {
	uint64_t device_bytes, free_bytes, weight_bytes;
	size_t n;
	struct gw_speed v[GW_BENCH_SPEEDS]; /* The first is the copy. */
};

/* `dev` is from gw_device_cuda. The weights take `bytes` beside the device's limit, and at most half of what is free.
 * What was measured before an error stays in *out. */
int gw_cuda_bench(struct gw_device dev, uint64_t bytes, unsigned runs, struct gw_bench *out, struct gw_diag *why);

#endif
