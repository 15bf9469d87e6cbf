/*
 * Finds the changes of a trainer's weights on its GPU, so that only they cross the bus (proto/PROJECT.md, "On a
 * trainer's GPU").
 *
 * The host's copy of the old bits stays the original. The GPU reads them from a cache that the trainer lends, or else
 * from that copy, which it pins. The cache may be overwritten at any time between two calls, because a hash of what was
 * read from it is checked. Whatever the GPU cannot do exactly as the host does is left to the host.
 */
#ifndef GW_GPU_FIND_H
#define GW_GPU_FIND_H

#include "patch/assemble/found.h"
#include "patch/assemble/slab.h"
#include "patch/device/apply.h"
#include "weights/quantise.h"

enum { GW_FINDER_THREADS = 8 };

struct gw_finder;

struct gw_find_band {
	uint64_t address; /* on the GPU, of the masters, or of bits that need no conversion */
	uint64_t bytes;	  /* of the values as they are stored */
	int rounds;	  /* The masters are in fp32, and the values in bf16. */
	const struct gw_matrix
		*masters; /* NULL unless they are quantised. Its old scales must be those of previous[1]. */
	/* Of the values and the scales. If one that the band needs is NULL, the band only gets its place in the cache.
	 */
	struct gw_previous *previous[2];
	/* The results. If it is found, each previous bits have their `found`, except for the scales of blocks. Those
	 * are here whole, until the next version. */
	int is_found;
	const uint8_t *block_scales;
};

/* `dev` is from gw_device_cuda, and outlives the finder. */
int gw_finder_new(struct gw_finder **out, struct gw_device dev);
void gw_finder_free(struct gw_finder *f);

/* Begins a version. What was found for earlier ones is gone. */
void gw_finder_begin(struct gw_finder *f);
/* The bytes of cache that the last version could have used. */
uint64_t gw_finder_wanted_cache(const struct gw_finder *f);
/* Waits for the caller's stream, and notes the cache for the following calls. */
int gw_finder_prepare(struct gw_finder *f, void *stream, uint64_t cache, uint64_t cache_bytes);
/* Between two versions: lets that stream fill a cache with the last one, and returns at once. */
int gw_finder_prefetch(struct gw_finder *f, void *stream, uint64_t cache, uint64_t cache_bytes);
/* Whether the address is in this GPU's memory. */
int gw_finder_has(const struct gw_finder *f, uint64_t address);

/* It usually takes one launch. Only a failure of the device is an error. */
int gw_finder_run(struct gw_finder *f, struct gw_find_band *bands, size_t n);
/* Finds the largest magnitude of each matrix, as gw_quantise_peak does, in one launch. Their `p` are addresses on the
 * GPU. */
int gw_finder_peaks(struct gw_finder *f, const struct gw_matrix *matrices, size_t n, float *peaks);
/* Must be called before a slab of old bits is freed. Any thread may call it. */
void gw_finder_unpin(struct gw_finder *f, struct gw_slab *slab);

int gw_finder_copy(struct gw_finder *f, void *to, uint64_t address, uint64_t bytes);
/* Copies into a pinned buffer, which lasts until that thread's next call. Several threads may call it at once. */
int gw_finder_fetch(struct gw_finder *f, unsigned thread, uint64_t address, uint64_t bytes, const uint8_t **out);

#endif
