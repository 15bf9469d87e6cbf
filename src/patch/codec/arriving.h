/* A patch file that is read while it arrives. Offsets count from the start of the file. */
#ifndef GW_PATCH_ARRIVING_H
#define GW_PATCH_ARRIVING_H

#include <stdatomic.h>
#include <stdint.h>

struct gw_arriving {
	void *ctx;
	/* Whether these bytes match their signed digests. No other byte of the file may be read. */
	int (*is_verified)(void *ctx, uint64_t at, uint64_t n);
	/* Blocks until more is verified. Returns an error if no more will be. */
	int (*wait)(void *ctx);
	/* Another thread sets this when the result is no longer needed. */
	atomic_int cancelled;
};

#endif
