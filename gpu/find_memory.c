/* The finder's memory: what it pins on the host, and the cache that the trainer lends it on the GPU. */
#include <assert.h>
#include <stdlib.h>
#include <sys/mman.h>

#include "base/array.h"
#include "gpu/find_inside.h"

enum { CHUNK_MIN = 1 << 20, CHUNK_GROWTH_MAX = 64 << 20 };

/* Until a version has shown better, one word in so many is expected to change. */
enum { USUAL_SPARSITY = 64 };

/* So many blocks keep the bus busy, and leave the rest of the GPU to the trainer's optimiser. */
enum { PREFETCH_BLOCKS = 16 };

/* --- pinned memory. The context is current. --- */

/* Drivers refuse with various errors, which all become GW_ENOMEM. A broken device also fails the copy that follows. */
int gw_finder_pin(struct gw_finder *f, struct gw_slab *slab)
{
	int err;

	if (slab->pinned)
		return 0;
	if (gw_cuda_error(f->c->driver.host_register(slab->bits, slab->bytes, GW_CU_MAP_TO_DEVICE)))
		return GW_ENOMEM;
	err = gw_cuda_error(f->c->driver.host_address(&slab->pinned, slab->bits, 0));
	if (err)
		(void)f->c->driver.host_unregister(slab->bits);
	else /* A fork would copy pinned pages at once. The child gets zeros instead, and drops its copies unread. */
		(void)madvise(slab->bits, slab->bytes, MADV_WIPEONFORK);
	return err;
}

static int await_prefetch(struct gw_finder *f)
{
	const int err = f->is_prefetching ? gw_cuda_error(f->c->driver.event_wait(f->prefetched)) : 0;

	f->is_prefetching = 0;
	return err;
}

static void unpin(struct gw_finder *f, struct gw_slab *slab)
{
	if (!slab || !slab->pinned)
		return;
	(void)await_prefetch(f);
	(void)f->c->driver.host_unregister(slab->bits);
	(void)madvise(slab->bits, slab->bytes, MADV_KEEPONFORK);
	slab->pinned = 0;
}

static void free_pinned(struct gw_finder *f, struct gw_slab **slab)
{
	unpin(f, *slab);
	gw_slab_free(*slab);
	*slab = NULL;
}

/* Replaces a slab that is too small. If only the pinning fails, it has the memory nevertheless. */
static int make_room(struct gw_finder *f, struct gw_slab **slab, uint64_t least, uint64_t wanted)
{
	if (*slab && (*slab)->bytes >= least)
		return (*slab)->pinned ? 0 : GW_ENOMEM;
	free_pinned(f, slab);
	*slab = gw_slab_new(wanted);
	if (!*slab)
		return GW_ENOMEM;
	(void)madvise((*slab)->bits, (*slab)->bytes, MADV_HUGEPAGE);
	return gw_finder_pin(f, *slab);
}

int gw_finder_chunk(struct gw_finder *f, uint64_t bytes, struct gw_slab **out)
{
	struct gw_find_chunk *chunk;
	uint64_t all = 0;
	int err;

	for (chunk = f->chunks; chunk; all += chunk->memory->bytes, chunk = chunk->next)
		if ((*out = chunk->memory)->bytes - chunk->memory->used >= bytes)
			return 0;
	chunk = calloc(1, sizeof *chunk);
	if (!chunk)
		return GW_ENOMEM;
	err = make_room(f, &chunk->memory, bytes, bytes + bytes / 2 + CHUNK_MIN + gw_min_u64(all, CHUNK_GROWTH_MAX));
	if (err) {
		free_pinned(f, &chunk->memory);
		free(chunk);
		return err;
	}
	chunk->next = f->chunks;
	f->chunks = chunk;
	*out = chunk->memory;
	return 0;
}

static void free_unused_chunks(struct gw_finder *f)
{
	for (struct gw_find_chunk **at = &f->chunks, *chunk; (chunk = *at);) {
		if (chunk->memory->used) {
			chunk->memory->used = 0;
			at = &chunk->next;
		} else {
			*at = chunk->next;
			free_pinned(f, &chunk->memory);
			free(chunk);
		}
	}
}

/* --- the finder --- */

int gw_finder_new(struct gw_finder **out, struct gw_device dev)
{
	*out = calloc(1, sizeof **out);
	if (!*out)
		return GW_ENOMEM;
	**out = (struct gw_finder){.c = dev.dev, .density = 1.0 / USUAL_SPARSITY, .cache_serial = 1};
	return 0;
}

/* Memory that may still be pinned is not freed. */
void gw_finder_free(struct gw_finder *f)
{
	if (!f)
		return;
	if (!gw_cuda_enter(f->c)) {
		while (f->chunks)
			free_unused_chunks(f);
		for (size_t i = 0; i < GW_FINDER_THREADS; i++)
			free_pinned(f, &f->buffers[i]);
		free_pinned(f, &f->copy_table);
		if (f->prefetched)
			(void)f->c->driver.event_free(f->prefetched);
		gw_cuda_leave(f->c);
	}
	free(f->copies);
	free(f);
}

void gw_finder_begin(struct gw_finder *f)
{
	if (gw_cuda_enter(f->c))
		return;
	f->cache_wanted = f->cache_used ? f->cache_used : f->cache_wanted;
	if (f->words)
		f->density = (double)f->entries / (double)f->words;
	f->cache_used = f->words = f->entries = f->copy_count = 0;
	free_unused_chunks(f);
	gw_cuda_leave(f->c);
}

int gw_finder_has(const struct gw_finder *f, uint64_t address)
{
	return gw_cuda_has(f->c, address);
}

void gw_finder_unpin(struct gw_finder *f, struct gw_slab *slab)
{
	if (!slab->pinned || gw_cuda_enter(f->c))
		return;
	unpin(f, slab);
	f->copy_count = 0;
	gw_cuda_leave(f->c);
}

/* --- the cache --- */

uint64_t gw_finder_wanted_cache(const struct gw_finder *f)
{
	return f->cache_wanted;
}

int gw_finder_prepare(struct gw_finder *f, void *stream, uint64_t cache, uint64_t cache_bytes)
{
	int err = cache % GW_FIND_VECTOR ? GW_EINVAL : gw_cuda_enter(f->c);

	if (err)
		return err;
	cache_bytes = cache ? cache_bytes : 0;
	f->cache_serial += cache != f->cache || cache_bytes > f->cache_bytes;
	f->cache = cache;
	f->cache_bytes = cache_bytes;
	err = await_prefetch(f);
	if (!err)
		err = gw_cuda_error(f->c->driver.stream_wait(stream));
	gw_cuda_leave(f->c);
	return err;
}

int gw_finder_note_copy(struct gw_finder *f, const struct gw_previous *p, uint64_t offset)
{
	if (GW_ARRAY_ROOM(f->copies, f->copy_count, f->copy_room, 256))
		return GW_ENOMEM;
	assert(p->slab->pinned);
	f->copies[f->copy_count++] =
		(struct gw_kernel_copy){gw_find_pinned_address(p), offset, gw_find_whole_vectors(p->bytes)};
	return 0;
}

static int launch_prefetch(struct gw_finder *f, gw_cu_stream stream, uint64_t cache, uint32_t count)
{
	const struct gw_cu_driver *d = &f->c->driver;
	const uint64_t bytes = count * sizeof *f->copies;
	int err = await_prefetch(f);

	if (!err)
		err = make_room(f, &f->copy_table, bytes, 2 * bytes);
	if (!err && !f->prefetched)
		err = gw_cuda_error(d->event_new(&f->prefetched, GW_CU_NO_TIMING));
	if (err)
		return err;
	memcpy(f->copy_table->bits, f->copies, bytes);
	err = gw_cuda_error(d->launch(f->c->kernels[GW_CUDA_PREFETCH], PREFETCH_BLOCKS, 1, 1, GW_KERNEL_THREADS, 1, 1,
				      0, stream, (void *[]){&f->copy_table->pinned, &count, &cache}, NULL));
	f->is_prefetching = !err && !gw_cuda_error(d->event_record(f->prefetched, stream));
	return err || f->is_prefetching ? err : gw_cuda_error(d->stream_wait(stream));
}

int gw_finder_prefetch(struct gw_finder *f, void *stream, uint64_t cache, uint64_t cache_bytes)
{
	int err = gw_cuda_enter(f->c);
	size_t count;

	assert(cache % GW_FIND_VECTOR == 0);
	if (err)
		return err;
	count = GW_PARTITION_POINT(i, f->copy_count, f->copies[i].offset + f->copies[i].bytes <= cache_bytes);
	err = count ? launch_prefetch(f, stream, cache, (uint32_t)count) : 0;
	if (count && !err) {
		f->cache = cache;
		f->cache_bytes = cache_bytes;
	}
	gw_cuda_leave(f->c);
	return err == GW_ENOMEM ? 0 : err;
}

/* --- copies for the host's own quantisers --- */

int gw_finder_copy(struct gw_finder *f, void *to, uint64_t address, uint64_t bytes)
{
	int err = gw_cuda_enter(f->c);

	if (err)
		return err;
	err = gw_cuda_finish(f->c, gw_cuda_to_host(f->c, to, address, bytes));
	gw_cuda_leave(f->c);
	return err;
}

int gw_finder_fetch(struct gw_finder *f, unsigned thread, uint64_t address, uint64_t bytes, const uint8_t **out)
{
	struct gw_slab **buffer = &f->buffers[thread];
	int err = gw_cuda_enter(f->c);

	assert(thread < GW_FINDER_THREADS);
	if (err)
		return err;
	err = make_room(f, buffer, bytes, bytes + bytes / 4);
	gw_cuda_leave(f->c);
	if (!*buffer || (err && err != GW_ENOMEM)) /* A copy to pageable memory is only slower. */
		return err;
	*out = (*buffer)->bits;
	return gw_finder_copy(f, (*buffer)->bits, address, bytes);
}
