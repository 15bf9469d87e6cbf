/*
 * The chunks that have recently crossed a tunnel in one direction (proto/POOL.md, "Compression").
 *
 * Each side has such a cache. The sender finds a chunk by its digest and keeps only its number, and the receiver finds
 * it by that number and keeps its bytes. Both make the same calls in the same order, so they number the same chunks and
 * evict the same ones, the least recently used first. A number is never used twice. No I/O.
 */
#ifndef GW_DAEMON_CHUNK_CACHE_H
#define GW_DAEMON_CHUNK_CACHE_H

#include <stddef.h>
#include <stdint.h>
#include <sys/queue.h>

#define GW_CHUNK_PERIOD_NS 300000000000ull

enum {
	GW_CHUNK_MIN = 1024, /* A shorter chunk is not kept. */
	GW_CHUNK_MAX = 8192,
	GW_CHUNK_OVERHEAD = 256, /* bytes that a chunk costs besides its own, at either side */
};

struct gw_chunk_key {
	uint64_t v[2];
};

struct gw_chunk {
	TAILQ_ENTRY(gw_chunk) by_use;
	struct gw_chunk *in_bucket;
	struct gw_chunk_key key;
	uint64_t number;
	uint32_t used_at; /* for chunk_index.h */
	uint16_t n, period;
	uint8_t bytes[]; /* only at the receiver */
};

struct gw_chunk_cache {
	struct gw_chunk **buckets;
	unsigned bucket_bits;
	uint16_t period;
	uint64_t multiplier;
	TAILQ_HEAD(, gw_chunk) by_use; /* the least recently used first */
	uint64_t limit_bytes, used_bytes;
	uint64_t count, next_number;
	uint64_t active, active_before; /* chunks that were used in this period, and in the last */
};

/* Its limit is 0 at first. */
void gw_chunk_cache_init(struct gw_chunk_cache *c, uint64_t seed);
void gw_chunk_cache_free(struct gw_chunk_cache *c);
void gw_chunk_cache_set_limit(struct gw_chunk_cache *c, uint64_t limit_bytes);
struct gw_chunk *gw_chunk_cache_find(const struct gw_chunk_cache *c, struct gw_chunk_key key);
/* Makes the chunk the most recently used one. */
void gw_chunk_cache_use(struct gw_chunk_cache *c, struct gw_chunk *chunk);
/* Adds a chunk whose key is not there and whose cost is within the limit. The sender passes NULL for the bytes. Returns
 * NULL without memory. */
struct gw_chunk *gw_chunk_cache_add(struct gw_chunk_cache *c, struct gw_chunk_key key, const uint8_t *bytes, size_t n);
/* Evicts the least recently used chunk, which must exist. */
void gw_chunk_cache_evict(struct gw_chunk_cache *c);
/* Returns an upper bound on how many of the chunks were used in this period or the last. Call it in every period. */
uint64_t gw_chunk_cache_active(struct gw_chunk_cache *c, uint64_t now_ns);

#endif
