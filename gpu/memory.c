/*
 * The device memory that Godwit takes. The engine has usually taken nine tenths of it before, and fails if its next
 * allocation does. Godwit therefore keeps to a limit, and to half of what would be free without it.
 */
#include <stdlib.h>

#include "base/num.h"
#include "gpu/cuda.h"
#include "gpu/inside.h"

/* Allocating and freeing are slow, so work memory up to this size is kept for the next operation. All of it is kept
 * during staging. */
enum { KEPT_BYTES = 4 << 20, PAGE = 4096 };

/* Allocating and pinning host memory would be the first thing that every step waits for, so this much outlasts staging.
 */
enum { KEPT_PINNED_BYTES = 2 * GW_DEV_BATCH_BYTES };

/* A step's changes take about half of this part of the weights' memory, and the pause is short only if they are on the
 * GPU. The rest is for decoding them. */
enum { DEFAULT_SHARE = 32 };

/* Returns how much may be held in all, if `fixed` bytes of what is held count as the engine's. */
static int allowance(struct gw_cuda *c, uint64_t fixed, uint64_t *bytes)
{
	size_t left = 0, all = 0;
	int err = gw_cuda_error(c->driver.memory_left(&left, &all));
	const uint64_t limit = c->limit ? c->limit : gw_max_u64(all / DEFAULT_SHARE, GW_CUDA_LIMIT);

	*bytes = gw_min_u64(limit >> c->limit_shift, fixed + (left + c->held - fixed) / 2);
	return err;
}

int gw_cuda_allowance(struct gw_cuda *c, uint64_t *bytes)
{
	return allowance(c, 0, bytes);
}

/* Kept changes cannot make way. If they counted, an engine that grows meanwhile would leave no room to verify it. */
int gw_cuda_spare(struct gw_cuda *c, uint64_t *bytes)
{
	uint64_t kept = 0, most;
	int err;

	for (const struct gw_cuda_block *block = c->kept.blocks; block; block = block->next)
		kept += block->room.bytes;
	err = allowance(c, kept, &most);
	*bytes = most > c->held ? most - c->held : 0;
	return err;
}

static int allocate(struct gw_cuda *c, gw_cu_ptr *at, uint64_t bytes)
{
	return gw_cuda_error(c->has_pools ? c->driver.alloc_in_order(at, bytes, c->stream)
					  : c->driver.alloc(at, bytes));
}

/* cuMemFree may wait for all of the engine's kernels. Freeing into the device's pool does not, and the pool gives the
 * memory back at the next wait for a stream, so that the engine can have it. */
static void release(struct gw_cuda *c, gw_cu_ptr at)
{
	if (c->has_pools)
		(void)gw_cuda_finish(c, gw_cuda_error(c->driver.release_in_order(at, c->stream)));
	else
		(void)c->driver.release(at);
}

void gw_cuda_room_free(struct gw_cuda *c, struct gw_cuda_room *r)
{
	if (r->bytes)
		release(c, r->at);
	c->held -= r->bytes;
	*r = (struct gw_cuda_room){0, 0};
}

int gw_cuda_room(struct gw_cuda *c, struct gw_cuda_room *r, uint64_t least, uint64_t wanted)
{
	uint64_t bytes;
	int err;

	wanted = gw_max_u64(wanted, least);
	if (r->bytes >= wanted)
		return 0;
	if (r->bytes >= least && !gw_cuda_spare(c, &bytes) && bytes < r->bytes / 4)
		return 0; /* It could hardly grow. */
	gw_cuda_room_free(c, r);
	err = gw_cuda_spare(c, &bytes);
	if (err || bytes < least)
		return err ? err : GW_ENOMEM;
	/* The driver's free memory may be in pieces, or the engine may have taken it meanwhile. */
	for (bytes = gw_min_u64(bytes, wanted);; bytes = gw_max_u64(bytes / 2, least)) {
		err = allocate(c, &r->at, bytes);
		if (err != GW_ENOMEM || bytes == least)
			break;
	}
	r->bytes = err ? 0 : bytes;
	c->held += r->bytes;
	return err;
}

void gw_cuda_lists_free(struct gw_cuda *c)
{
	struct gw_cuda_lists *l = &c->lists;

	gw_cuda_room_free(c, &l->on_device);
	gw_cuda_room_free(c, &l->mem_at);
	for (int i = 0; i < 2; i++)
		if (l->copied[i])
			(void)c->driver.event_free(l->copied[i]);
	if (l->pinned)
		(void)c->driver.host_unregister(l->pinned);
	free(l->pinned);
	free(l->mem);
	*l = (struct gw_cuda_lists){0};
}

/* The page is pinned if the driver allows that, so that the copy does not wait. It stays until the device is closed,
 * because pinning and unpinning are not ordered by a stream, and may wait for the engine's kernels. */
int gw_cuda_host_results(struct gw_cuda *c)
{
	if (c->host_results)
		return 0;
	c->host_results = aligned_alloc(PAGE, PAGE);
	if (!c->host_results)
		return GW_ENOMEM;
	c->are_results_pinned = !gw_cuda_error(c->driver.host_register(c->host_results, PAGE, 0));
	return 0;
}

void gw_cuda_host_results_free(struct gw_cuda *c)
{
	if (c->are_results_pinned)
		(void)c->driver.host_unregister(c->host_results);
	free(c->host_results);
}

void gw_cuda_blocks_free(struct gw_cuda *c, const struct gw_cuda_block *last)
{
	while (c->kept.blocks != last) {
		struct gw_cuda_block *block = c->kept.blocks;

		c->kept.blocks = block->next;
		gw_cuda_room_free(c, &block->room);
		free(block);
	}
}

int gw_cuda_work(struct gw_cuda *c, uint64_t least, uint64_t wanted)
{
	int err = gw_cuda_room(c, &c->work, least, wanted);

	if (err != GW_ENOMEM || !c->lists.on_device.bytes)
		return err;
	gw_cuda_lists_free(c);
	return gw_cuda_room(c, &c->work, least, wanted);
}

void gw_cuda_host_room_free(struct gw_cuda *c)
{
	if (c->is_host_pinned)
		(void)c->driver.host_unregister(c->host);
	free(c->host);
	c->host = NULL;
	c->host_bytes = 0;
	c->is_host_pinned = 0;
}

int gw_cuda_host_room(struct gw_cuda *c, uint64_t bytes)
{
	if (bytes <= c->host_bytes)
		return 0;
	gw_cuda_host_room_free(c);
	bytes = gw_div_up(bytes + bytes / 2, PAGE) * PAGE;
	c->host = aligned_alloc(PAGE, bytes);
	if (!c->host)
		return GW_ENOMEM;
	c->host_bytes = bytes;
	/* Pinning pays only for memory that is reused. */
	c->is_host_pinned = c->is_staging && !gw_cuda_error(c->driver.host_register(c->host, bytes, 0));
	return 0;
}

void gw_cuda_work_free(struct gw_cuda *c)
{
	gw_cuda_room_free(c, &c->work);
	if (!c->is_host_pinned || c->host_bytes > KEPT_PINNED_BYTES)
		gw_cuda_host_room_free(c);
	c->is_staging = 0;
}

void gw_cuda_work_done(struct gw_cuda *c)
{
	if (c->work.bytes > KEPT_BYTES && !c->is_staging)
		gw_cuda_work_free(c);
}

int gw_cuda_end_staging(struct gw_cuda *c)
{
	const int err = gw_cuda_enter(c);

	if (err)
		return err;
	if (c->is_staging)
		gw_cuda_work_free(c);
	gw_cuda_leave(c);
	return 0;
}

void gw_cuda_rest(void *dev)
{
	struct gw_cuda *c = dev;

	if (gw_cuda_enter(c))
		return;
	gw_cuda_lists_free(c);
	gw_cuda_work_free(c);
	gw_cuda_leave(c);
}

uint32_t gw_cuda_kept_name(struct gw_device dev)
{
	struct gw_cuda *c = dev.dev;
	uint32_t name;

	pthread_mutex_lock(&c->turn);
	name = c->kept.name;
	pthread_mutex_unlock(&c->turn);
	return name;
}

void gw_cuda_discard_kept(struct gw_device dev, uint32_t name)
{
	struct gw_cuda *c = dev.dev;

	if (!name || gw_cuda_enter(c))
		return;
	if (c->kept.name == name) {
		gw_cuda_blocks_free(c, NULL);
		c->kept.name = 0;
	}
	gw_cuda_leave(c);
}

void gw_cuda_limit(struct gw_device dev, uint64_t bytes)
{
	struct gw_cuda *c = dev.dev;

	pthread_mutex_lock(&c->turn);
	c->limit = bytes;
	pthread_mutex_unlock(&c->turn);
}

void gw_cuda_limit_to_an_eighth(struct gw_device dev, uint64_t bytes)
{
	((struct gw_cuda *)dev.dev)->limit_shift = 3;
	gw_cuda_limit(dev, bytes);
}
