/*
 * The sender's side of a chunk cache. It decides which new chunks enter, and measures what a lack of memory costs.
 *
 * If sessions take turns and do not all fit, LRU evicts each chunk just before it is needed. The index therefore keeps
 * a sample of the chunks that it has evicted or refused, as ghosts, and learns how soon they come back. A new chunk may
 * evict only one that has been unused for twice as long. The sessions that fit then stay until they finish.
 *
 * Time is counted in KiB of chunks that were not found, modulo 2^32. No I/O.
 */
#ifndef GW_DAEMON_CHUNK_INDEX_H
#define GW_DAEMON_CHUNK_INDEX_H

#include "daemon/tunnel/chunk_cache.h"

enum {
	GW_CHUNK_INDEX_BYTES = 80, /* for each chunk, with malloc's header and two buckets */
	GW_GHOST_LEVELS = 20,
	GW_GHOSTS_PER_LEVEL = 128,
};

struct gw_chunk_ghost {
	uint32_t tag, used_at;
};

struct gw_chunk_index {
	struct gw_chunk_cache cache;
	uint64_t count_max;
	uint32_t now, repeated_at, protected_for;
	struct gw_chunk *predicted;	 /* what followed the chunk just found when that was last used, or NULL */
	uint64_t seen_bytes, lost_bytes; /* of all chunks, and an estimate of those that more memory would have saved */
	uint64_t sampled_bytes;		 /* on which that estimate rests */
	/* Each level samples half as many chunks as the one before, and so remembers them for twice as long. */
	struct gw_chunk_ghost ghosts[GW_GHOST_LEVELS][GW_GHOSTS_PER_LEVEL];
};

/* Both limits are 0 at first. Free it with gw_chunk_cache_free(). */
void gw_chunk_index_init(struct gw_chunk_index *x, uint64_t seed);
/* The receiver need not know `count_max`: the index always holds the most recently used of the receiver's chunks. */
void gw_chunk_index_set_limits(struct gw_chunk_index *x, uint64_t limit_bytes, uint64_t count_max);
/* Returns the chunk, which must then be sent as its number, or NULL. */
const struct gw_chunk *gw_chunk_index_use(struct gw_chunk_index *x, struct gw_chunk_key digest);
/* Offers a chunk that was not found. `body_bytes` is the cost of its body's chunks up to and including it. Returns
 * whether it has entered. If not, it must not enter at the receiver. */
int gw_chunk_index_admit(struct gw_chunk_index *x, struct gw_chunk_key digest, size_t n, uint64_t body_bytes);

#endif
