/*
 * The chunks that have recently crossed a tunnel in one direction (proto/POOL.md, "Compression").
 *
 * Each side has such a cache. The sender finds a chunk by its digest and keeps only its number, and the receiver finds
 * it by that number and keeps its bytes. Both make the same calls in the same order, so they number the same chunks and
 * evict the same ones, the least recently used first. A number is never used twice. No I/O.
 */
#ifndef GW_DAEMON_CHUNK_CACHE_H
#define GW_DAEMON_CHUNK_CACHE_H

#include <sys/queue.h>

#include "base/map.h"

enum {
	GW_CHUNK_MIN = 1024, /* A shorter chunk is not kept. */
	GW_CHUNK_MAX = 8192,
	GW_CHUNK_OVERHEAD = 256, /* bytes that a chunk costs besides its own, at either side */
	GW_CHUNK_SHARDS = 64,	 /* One large hash table would stop the loop for too long when it grows. */
};

struct gw_chunk_key {
	uint64_t v[2];
};

struct gw_chunk {
	TAILQ_ENTRY(gw_chunk) by_use;
	struct gw_chunk_key key;
	uint64_t number;
	size_t n;
	uint8_t bytes[]; /* only at the receiver */
};

struct gw_chunk_cache {
	struct gw_map shards[GW_CHUNK_SHARDS];
	TAILQ_HEAD(, gw_chunk) by_use; /* the least recently used first */
	uint64_t limit_bytes, used_bytes;
	uint64_t next_number;
};

/* Its limit is 0 at first. */
void gw_chunk_cache_init(struct gw_chunk_cache *c, uint64_t seed);
void gw_chunk_cache_free(struct gw_chunk_cache *c);
void gw_chunk_cache_set_limit(struct gw_chunk_cache *c, uint64_t limit_bytes);
/* Returns the chunk, which is now the most recently used one, or NULL. */
const struct gw_chunk *gw_chunk_cache_use(struct gw_chunk_cache *c, struct gw_chunk_key key);
/* Adds a chunk whose key is not there, unless it is too short or above the limit. The sender passes NULL for the bytes.
 * After GW_ENOMEM the two sides differ, so the tunnel must end. */
int gw_chunk_cache_add(struct gw_chunk_cache *c, struct gw_chunk_key key, const uint8_t *bytes, size_t n);

#endif
