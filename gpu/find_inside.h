/* What find.c shares with find_memory.c, which keeps the finder's pinned memory and its cache. */
#ifndef GW_GPU_FIND_INSIDE_H
#define GW_GPU_FIND_INSIDE_H

#include "base/num.h"
#include "gpu/find.h"
#include "gpu/inside.h"

enum { GW_FIND_VECTOR = 16 };

/* Pinned memory into which the GPU writes what it finds. */
struct gw_find_chunk {
	struct gw_find_chunk *next;
	struct gw_slab *memory;
};

/* All of it is guarded by the device's turn. */
struct gw_finder {
	struct gw_cuda *c;
	struct gw_find_chunk *chunks;
	struct gw_slab *buffers[GW_FINDER_THREADS];
	uint64_t words, entries; /* of this version */
	double density;		 /* entries for each word, in the last version */

	uint64_t cache, cache_bytes;
	uint64_t cache_serial;		   /* It rises whenever the cache cannot have kept its contents. */
	uint64_t cache_used, cache_wanted; /* by this version so far, and by the last one */

	struct gw_kernel_copy
		*copies; /* that would fill the cache with this version, in rising order of their places */
	size_t copy_count, copy_room;
	struct gw_slab *copy_table; /* from which the GPU reads them */
	gw_cu_event prefetched;
	int is_prefetching;
};

static inline uint64_t gw_find_whole_vectors(uint64_t bytes)
{
	return gw_div_up(bytes, GW_FIND_VECTOR) * GW_FIND_VECTOR;
}

/* The context is current in all of these. */
int gw_finder_pin(struct gw_finder *f, struct gw_slab *slab);
/* Returns a chunk that has so many bytes left. */
int gw_finder_chunk(struct gw_finder *f, uint64_t bytes, struct gw_slab **out);
/* Notes that the old bits belong at that offset of the cache. */
int gw_finder_note_copy(struct gw_finder *f, const struct gw_previous *p, uint64_t offset);

static inline uint64_t gw_find_pinned_address(const struct gw_previous *p)
{
	return p->slab->pinned ? p->slab->pinned + (uint64_t)(p->bits - p->slab->bits) : 0;
}

#endif
