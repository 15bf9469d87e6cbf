/* The key of a unit in a fingerprint (proto/FINGERPRINT.md), for kernels that visit only the changed ones. */
#ifndef GW_GPU_KEYS_HH
#define GW_GPU_KEYS_HH

#include "gpu/device.h"
#include "gpu/kernels.h"

GW_DEVICE uint64_t unit_key(const gw_kernel_keys &keys, unsigned lane, uint64_t unit)
{
	return print_key(keys.block_seed[lane], unit / GW_KERNEL_BLOCK) *
	       gw_ld((const uint64_t *)keys.offsets + lane * GW_KERNEL_BLOCK + unit % GW_KERNEL_BLOCK);
}

#endif
