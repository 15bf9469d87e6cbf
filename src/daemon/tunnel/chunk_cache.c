#include "daemon/tunnel/chunk_cache.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "base/num.h"
#include "base/rng.h"

enum { BUCKET_BITS_MIN = 6, NEIGHBOURS = 1 << BUCKET_BITS_MIN };

/* Consecutive numbers get neighbouring buckets, which spares the receiver a cache miss for each chunk. */
static struct gw_chunk **bucket_of(const struct gw_chunk_cache *c, struct gw_chunk_key key)
{
	return &c->buckets[(key.v[0] / NEIGHBOURS * c->multiplier >> (64 - c->bucket_bits)) ^ key.v[0] % NEIGHBOURS];
}

static void link_to_bucket(struct gw_chunk_cache *c, struct gw_chunk *chunk)
{
	chunk->in_bucket = *bucket_of(c, chunk->key);
	*bucket_of(c, chunk->key) = chunk;
}

/* Without memory, the old table stays. The chunks are visited by bucket, since the processor can then fetch many at
 * once. */
static void resize(struct gw_chunk_cache *c, unsigned bits)
{
	struct gw_chunk **buckets = (struct gw_chunk **)calloc((size_t)1 << bits, sizeof(void *)), **old = c->buckets;
	const size_t old_count = old ? (size_t)1 << c->bucket_bits : 0;

	if (!buckets)
		return;
	c->buckets = buckets;
	c->bucket_bits = bits;
	for (size_t i = 0; i < old_count; i++) {
		for (struct gw_chunk *chunk = old[i], *next; chunk; chunk = next) {
			next = chunk->in_bucket;
			link_to_bucket(c, chunk);
		}
	}
	free((void *)old);
}

void gw_chunk_cache_init(struct gw_chunk_cache *c, uint64_t seed)
{
	*c = (struct gw_chunk_cache){.multiplier = gw_splitmix64(&seed) | 1};
	TAILQ_INIT(&c->by_use);
}

void gw_chunk_cache_free(struct gw_chunk_cache *c)
{
	for (struct gw_chunk *chunk = TAILQ_FIRST(&c->by_use), *next; chunk; chunk = next) {
		next = TAILQ_NEXT(chunk, by_use);
		free(chunk);
	}
	free((void *)c->buckets);
}

void gw_chunk_cache_evict(struct gw_chunk_cache *c)
{
	struct gw_chunk *oldest = TAILQ_FIRST(&c->by_use), **at = bucket_of(c, oldest->key);

	while (*at != oldest)
		at = &(*at)->in_bucket;
	*at = oldest->in_bucket;
	TAILQ_REMOVE(&c->by_use, oldest, by_use);
	assert(TAILQ_FIRST(&c->by_use) != oldest);
	c->used_bytes -= (uint64_t)oldest->n + GW_CHUNK_OVERHEAD;
	if (--c->count < 1ull << (c->bucket_bits - 1) && c->bucket_bits > BUCKET_BITS_MIN)
		resize(c, c->bucket_bits - 1);
	free(oldest);
}

void gw_chunk_cache_set_limit(struct gw_chunk_cache *c, uint64_t limit_bytes)
{
	c->limit_bytes = limit_bytes;
	while (c->used_bytes > limit_bytes)
		gw_chunk_cache_evict(c);
}

struct gw_chunk *gw_chunk_cache_find(const struct gw_chunk_cache *c, struct gw_chunk_key key)
{
	struct gw_chunk *chunk = c->buckets ? *bucket_of(c, key) : NULL;

	while (chunk && (chunk->key.v[0] != key.v[0] || chunk->key.v[1] != key.v[1]))
		chunk = chunk->in_bucket;
	return chunk;
}

void gw_chunk_cache_use(struct gw_chunk_cache *c, struct gw_chunk *chunk)
{
	TAILQ_REMOVE(&c->by_use, chunk, by_use);
	TAILQ_INSERT_TAIL(&c->by_use, chunk, by_use);
	c->active += chunk->period != c->period;
	chunk->period = c->period;
}

struct gw_chunk *gw_chunk_cache_add(struct gw_chunk_cache *c, struct gw_chunk_key key, const uint8_t *bytes, size_t n)
{
	struct gw_chunk *chunk;

	while (c->used_bytes + n + GW_CHUNK_OVERHEAD > c->limit_bytes)
		gw_chunk_cache_evict(c);
	if (!c->buckets || c->count >= 3ull << (c->bucket_bits - 1))
		resize(c, c->buckets ? c->bucket_bits + 1 : BUCKET_BITS_MIN);
	chunk = c->buckets ? malloc(sizeof *chunk + (bytes ? n : 0)) : NULL;
	if (!chunk)
		return NULL;
	*chunk = (struct gw_chunk){.key = key, .number = c->next_number++, .n = (uint16_t)n, .period = c->period};
	if (bytes)
		memcpy(chunk->bytes, bytes, n);
	link_to_bucket(c, chunk);
	TAILQ_INSERT_TAIL(&c->by_use, chunk, by_use);
	c->used_bytes += n + GW_CHUNK_OVERHEAD;
	c->count++;
	c->active++;
	return chunk;
}

uint64_t gw_chunk_cache_active(struct gw_chunk_cache *c, uint64_t now_ns)
{
	const uint16_t period = (uint16_t)(now_ns / GW_CHUNK_PERIOD_NS);

	if (period != c->period) {
		c->period = period;
		c->active_before = c->active;
		c->active = 0;
	}
	return gw_min_u64(c->active + c->active_before, c->count);
}
