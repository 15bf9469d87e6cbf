/*
 * Large pieces of memory that hold a rank's copies of its parts. Huge pages can back them, and a GPU's driver pins them
 * in few ranges, however small the parts are. A slab is freed with the last of its copies.
 */
#ifndef GW_PATCH_SLAB_H
#define GW_PATCH_SLAB_H

#include <stdint.h>

/* A slab has whole pages to itself, of any size up to the first. One as large as the second consists of huge pages. */
enum { GW_SLAB_PAGE_BYTES = 64 << 10, GW_SLAB_HUGE_PAGE_BYTES = 2 << 20 };

struct gw_slab {
	uint8_t *bits;
	uint64_t bytes, used, users;
	uint64_t pinned; /* its address on the GPU, or 0 */
};

/* Returns NULL if there is no memory. */
struct gw_slab *gw_slab_new(uint64_t bytes);
void gw_slab_free(struct gw_slab *slab);

/* `on_made` and `on_freeing` may be NULL. */
struct gw_slabs {
	struct gw_slab *newest;
	uint64_t bytes; /* of all */
	void (*on_made)(struct gw_slab *slab);
	void (*on_freeing)(void *ctx, struct gw_slab *slab);
	void *ctx;
};

/* Returns whole cache lines, or NULL. */
uint8_t *gw_slabs_take(struct gw_slabs *s, uint64_t bytes, struct gw_slab **slab);
/* `slab` may be NULL. */
void gw_slabs_give_back(struct gw_slabs *s, struct gw_slab *slab);

#endif
