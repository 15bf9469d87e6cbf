#include "daemon/tunnel/chunk_cache.h"

#include <stdlib.h>
#include <string.h>

#include "base/err.h"

static struct gw_map *shard_of(struct gw_chunk_cache *c, struct gw_chunk_key key)
{
	return &c->shards[key.v[0] % GW_CHUNK_SHARDS];
}

static void evict_down_to(struct gw_chunk_cache *c, uint64_t bytes)
{
	for (struct gw_chunk *oldest = TAILQ_FIRST(&c->by_use), *next; c->used_bytes > bytes; oldest = next) {
		next = TAILQ_NEXT(oldest, by_use);
		TAILQ_REMOVE(&c->by_use, oldest, by_use);
		(void)gw_map_del(shard_of(c, oldest->key), &oldest->key, sizeof oldest->key);
		c->used_bytes -= oldest->n + GW_CHUNK_OVERHEAD;
		free(oldest);
	}
}

void gw_chunk_cache_init(struct gw_chunk_cache *c, uint64_t seed)
{
	*c = (struct gw_chunk_cache){0};
	TAILQ_INIT(&c->by_use);
	for (size_t i = 0; i < GW_CHUNK_SHARDS; i++)
		gw_map_init(&c->shards[i], seed);
}

void gw_chunk_cache_free(struct gw_chunk_cache *c)
{
	for (size_t i = 0; i < GW_CHUNK_SHARDS; i++)
		gw_map_free(&c->shards[i], free);
}

void gw_chunk_cache_set_limit(struct gw_chunk_cache *c, uint64_t limit_bytes)
{
	c->limit_bytes = limit_bytes;
	evict_down_to(c, limit_bytes);
}

const struct gw_chunk *gw_chunk_cache_use(struct gw_chunk_cache *c, struct gw_chunk_key key)
{
	struct gw_chunk *chunk = gw_map_get(shard_of(c, key), &key, sizeof key);

	if (chunk) {
		TAILQ_REMOVE(&c->by_use, chunk, by_use);
		TAILQ_INSERT_TAIL(&c->by_use, chunk, by_use);
	}
	return chunk;
}

int gw_chunk_cache_add(struct gw_chunk_cache *c, struct gw_chunk_key key, const uint8_t *bytes, size_t n)
{
	const uint64_t cost = n + GW_CHUNK_OVERHEAD;
	struct gw_chunk *chunk;

	if (n < GW_CHUNK_MIN || cost > c->limit_bytes)
		return 0;
	evict_down_to(c, c->limit_bytes - cost);
	chunk = malloc(sizeof *chunk + (bytes ? n : 0));
	if (!chunk || gw_map_put(shard_of(c, key), &key, sizeof key, chunk, NULL)) {
		free(chunk);
		return GW_ENOMEM;
	}
	*chunk = (struct gw_chunk){.key = key, .number = c->next_number++, .n = n};
	if (bytes)
		memcpy(chunk->bytes, bytes, n);
	TAILQ_INSERT_TAIL(&c->by_use, chunk, by_use);
	c->used_bytes += cost;
	return 0;
}
