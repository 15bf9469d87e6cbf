/*
 * Inside the staged list: what building, checking and applying share. Only src/patch includes this.
 */
#ifndef GW_PATCH_LIST_IMPL_H
#define GW_PATCH_LIST_IMPL_H

#include "patch/device/list.h"

extern const uint8_t gw_list_magic[8];

static inline uint64_t gw_list_pad(uint64_t bytes)
{
	return (bytes + 7) & ~7ull;
}

static inline int gw_list_width_ok(unsigned width)
{
	return width == 1 || width == 2 || width == 4 || width == 8;
}

static inline int gw_list_run_width_ok(unsigned width)
{
	return width == GW_LIST_NIBBLE || gw_list_width_ok(width);
}

/* The three columns of a run, padded. */
static inline uint64_t gw_list_data_bytes(unsigned count, unsigned width)
{
	return gw_list_pad(2ull * count) + 2 * gw_list_pad((uint64_t)count * gw_list_unit(width));
}

/* The first byte named, and the one behind the last. GW_EMALFORMED where places do not rise, or reach too far. */
int gw_list_part_span(const struct gw_list_part *part, uint64_t *first, uint64_t *end);

/* Gives complete lists their checksum and the state STAGED. GW_EDUPLICATE where two runs of one name the same byte or half. */
int gw_lists_seal(struct gw_list_header *const *lists, size_t n, struct gw_pool *pool, struct gw_diag *why);

#endif
