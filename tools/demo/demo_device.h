/*
 * GPU memory for the demonstration engine, as an engine on PyTorch has it: by cudaMalloc, or mapped piece by piece as in
 * expandable segments, with leave to export it or without.
 */
#ifndef GW_TOOLS_DEMO_DEVICE_H
#define GW_TOOLS_DEMO_DEVICE_H

#include <stdint.h>

#include "base/err.h"

enum demo_memory { DEMO_HOST, DEMO_GPU, DEMO_GPU_MAPPED, DEMO_GPU_PRIVATE };

/* Never freed: it ends with the process, as an engine's. */
int demo_device_alloc(enum demo_memory kind, uint64_t bytes, uint64_t *address, struct gw_diag *why);
void demo_device_put(uint64_t address, const void *p, uint64_t n);
void demo_device_get(void *p, uint64_t address, uint64_t n);

#endif
