/* A plain sum of 8-byte words. It tells whether bits in memory are as they were left, and costs less than a
 * fingerprint. */
#ifndef GW_PATCH_CHECKSUM_H
#define GW_PATCH_CHECKSUM_H

#include "base/num.h"
#include "patch/ahead.h"

static inline uint64_t gw_checksum(const uint8_t *p, size_t n)
{
	uint64_t lanes[8] = {0}, sum = 0;
	size_t at = 0;

	for (; at + sizeof lanes <= n; at += sizeof lanes) {
		gw_ask_ahead(p, at / sizeof lanes);
#pragma GCC unroll 8
		for (size_t k = 0; k < 8; k++)
			lanes[k] += gw_le64(p + at + 8 * k);
	}
	for (; at < n; at++)
		sum += (uint64_t)p[at] << at % 8 * 8;
	for (size_t k = 0; k < 8; k++)
		sum += lanes[k];
	return sum;
}

/* What the sum gains when element `at` changes. */
static inline uint64_t gw_checksum_change(uint64_t at, unsigned width, uint64_t old_bits, uint64_t new_bits)
{
	return (new_bits - old_bits) << at * width % 8 * 8;
}

#endif
