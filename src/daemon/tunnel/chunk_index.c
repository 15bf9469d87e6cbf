#include "daemon/tunnel/chunk_index.h"

#include <string.h>

enum {
	KIB = 1024,
	REACH = 16, /* Protecting chunks that come back after so many times the cache's size would save too little. */
};

_Static_assert(sizeof(struct gw_chunk) + 3 * sizeof(void *) <= GW_CHUNK_INDEX_BYTES, "a chunk's cost is charged");

static unsigned level_of(struct gw_chunk_key digest)
{
	return (unsigned)__builtin_ctzll(digest.v[1] | 1u << (GW_GHOST_LEVELS - 1));
}

static uint32_t tag_of(struct gw_chunk_key digest)
{
	return (uint32_t)(digest.v[1] >> 32) | 1;
}

static struct gw_chunk_ghost *ghost_of(struct gw_chunk_index *x, struct gw_chunk_key digest)
{
	return &x->ghosts[level_of(digest)][digest.v[0] % GW_GHOSTS_PER_LEVEL];
}

/* Evicts chunks until the bytes and the count fit, if all of them have at least that age. Returns whether they fit. */
static int make_room(struct gw_chunk_index *x, uint64_t bytes, uint64_t count, uint32_t age)
{
	struct gw_chunk_cache *c = &x->cache;
	const struct gw_chunk *oldest, *stays = TAILQ_FIRST(&c->by_use);

	for (bytes += c->used_bytes, count += c->count; bytes > c->limit_bytes || count > x->count_max; count--) {
		if (!stays || x->now - stays->used_at < age)
			return 0;
		bytes -= (uint64_t)stays->n + GW_CHUNK_OVERHEAD;
		stays = TAILQ_NEXT(stays, by_use);
	}
	while ((oldest = TAILQ_FIRST(&c->by_use)) != stays) {
		*ghost_of(x, oldest->key) = (struct gw_chunk_ghost){tag_of(oldest->key), oldest->used_at};
		x->predicted = NULL;
		gw_chunk_cache_evict(c);
	}
	return 1;
}

/* A ghost has come back. It counts if its level keeps most ghosts to that age, and stands for the lower levels too. */
static void note_loss(struct gw_chunk_index *x, unsigned level, uint64_t age, size_t n)
{
	unsigned lowest = 0;

	while ((2ull * GW_GHOSTS_PER_LEVEL << lowest) < age)
		lowest++;
	if (level >= lowest) {
		x->lost_bytes += (uint64_t)n << lowest;
		x->sampled_bytes += n;
	}
	if (age > REACH * x->cache.used_bytes / KIB)
		return;
	x->protected_for = (uint32_t)((7ull * x->protected_for + 2 * age) / 8);
	x->repeated_at = x->now;
}

void gw_chunk_index_init(struct gw_chunk_index *x, uint64_t seed)
{
	*x = (struct gw_chunk_index){0};
	gw_chunk_cache_init(&x->cache, seed);
}

void gw_chunk_index_set_limits(struct gw_chunk_index *x, uint64_t limit_bytes, uint64_t count_max)
{
	x->cache.limit_bytes = limit_bytes;
	x->count_max = count_max;
	(void)make_room(x, 0, 0, 0);
}

const struct gw_chunk *gw_chunk_index_use(struct gw_chunk_index *x, struct gw_chunk_key digest)
{
	struct gw_chunk *chunk = x->predicted;

	if (!chunk || memcmp(&chunk->key, &digest, sizeof digest) != 0)
		chunk = gw_chunk_cache_find(&x->cache, digest);
	x->predicted = chunk ? TAILQ_NEXT(chunk, by_use) : NULL;
	if (!chunk)
		return NULL;
	gw_chunk_cache_use(&x->cache, chunk);
	chunk->used_at = x->repeated_at = x->now;
	x->seen_bytes += chunk->n;
	return chunk;
}

int gw_chunk_index_admit(struct gw_chunk_index *x, struct gw_chunk_key digest, size_t n, uint64_t body_bytes)
{
	struct gw_chunk_ghost *ghost = ghost_of(x, digest);
	struct gw_chunk *chunk = NULL;
	int is_futile, is_too_long;

	if (n < GW_CHUNK_MIN || !x->cache.limit_bytes)
		return 0;
	x->seen_bytes += n;
	x->now += (uint32_t)((n + KIB / 2) / KIB);
	if (ghost->tag == tag_of(digest)) {
		note_loss(x, level_of(digest), x->now - ghost->used_at, n);
		ghost->tag = 0;
	}
	/* Replacing chunks only costs the receiver time while nothing repeats. */
	is_futile = x->now - x->repeated_at > 4 * x->cache.used_bytes / KIB;
	/* A body that is larger than the cache would evict its own beginning, which the next turn needs first. */
	is_too_long = body_bytes > x->cache.limit_bytes;
	if (make_room(x, n + GW_CHUNK_OVERHEAD, 1, is_futile || is_too_long ? UINT32_MAX : x->protected_for))
		chunk = gw_chunk_cache_add(&x->cache, digest, NULL, n);
	if (chunk)
		chunk->used_at = x->now;
	else
		*ghost = (struct gw_chunk_ghost){tag_of(digest), x->now};
	return chunk != NULL;
}
