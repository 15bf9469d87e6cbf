/* Random staged lists, with which a backend is compared with the CPU's. */
#ifndef GW_PATCH_LIST_RANDOM_H
#define GW_PATCH_LIST_RANDOM_H

#include "base/rng.h"
#include "patch/device/apply.h"

enum { GW_RANDOM_SEGMENTS = 3 };

struct gw_list_record {
	uint64_t at; /* in bytes, or in half bytes if width is GW_LIST_NIBBLE */
	uint32_t segment;
	unsigned width;
	uint8_t old_bits[8], new_bits[8];
};

/* A segment of the CPU backend. */
static inline uint8_t *gw_host_bytes(struct gw_dev_mem host)
{
	return (uint8_t *)(uintptr_t)host.addr; /* NOLINT(performance-no-int-to-ptr): the device table holds integers */
}

void gw_random_bytes(struct gw_rng *r, uint8_t *p, size_t n);

/* Builds a list of up to *n records over host memory that holds the old bits, and sets *n to their number. The records
 * have all widths and any alignment, and their runs interleave. `records` receives them in the order of the list. */
int gw_list_random(struct gw_rng *r, const struct gw_dev_mem mem[GW_RANDOM_SEGMENTS], struct gw_list_mem out,
		   struct gw_list_record *records, size_t *n);

/* A window of any pitches and alignment in segment 0, which has at least 600,000 bytes. It may be empty. */
struct gw_dev_window gw_window_random(struct gw_rng *r, unsigned width, uint64_t segment_bytes);

/* The offset in its segment at which a record ends. */
static inline uint64_t gw_list_record_end(const struct gw_list_record *r)
{
	return gw_list_byte(r->width, r->at) + gw_list_unit(r->width);
}

/* Memory for a list, from realloc. The owner frees p. */
struct gw_list_heap {
	uint8_t *p;
};
struct gw_list_mem gw_list_on_heap(struct gw_list_heap *heap);

#endif
