#include "daemon/state/gather.h"

#include <assert.h>
#include <pthread.h>
#include <stdlib.h>
#include <string.h>

#include "base/map.h"
#include "base/num.h"
#include "io/os/clock.h"

#define ABANDONED_NS 300000000000ull /* without a block */

enum { GATHERS_MAX = 1 << 16 };

static_assert(GW_PIECE_MAX / GW_BLOCK_MAX <= 32, "a piece's blocks must fit a 32-bit mask");
static_assert(sizeof(struct gw_gather_key) == 40, "the key must have no padding");

struct gather {
	struct gather *next, *prev;
	struct gw_gather_key key;
	struct gw_object *object; /* a reference of its own */
	size_t size;
	uint8_t *bytes; /* NULL if the piece is in a file, or once there is a result */
	int is_in_file;
	pthread_mutex_t file_lock;
	struct gw_draft *file; /* created with the first block */

	uint32_t missing; /* a bit for each block that no thread has begun to add */
	unsigned users;	  /* threads that work on it outside the table's lock */
	int result;	  /* GW_EAGAIN until it is known */
	int is_accepted, is_queued, is_removed;
	uint64_t block_ns;
};

struct gw_gathers {
	struct gw_fs *fs;
	struct gw_store *store;
	uint64_t max_bytes;
	pthread_mutex_t lock; /* guards what follows and the gathers, apart from their contents */
	struct gw_map objects, gathers;
	struct gather ring; /* from the gather whose last block is oldest to the newest */
	struct gather *dead;
	uint64_t bytes;
	unsigned files;
};

/* --- The table. These functions need its lock. --- */

/* Frees what was removed after unlocking, because that may touch the disk. */
static void unlock(struct gw_gathers *t)
{
	struct gather *g = t->dead, *next;

	t->dead = NULL;
	pthread_mutex_unlock(&t->lock);
	for (; g; g = next) {
		next = g->next;
		gw_draft_abort(g->file);
		gw_object_close(g->object);
		(void)pthread_mutex_destroy(&g->file_lock);
		free(g);
	}
}

static void free_if_unused(struct gw_gathers *t, struct gather *g)
{
	if (g->users)
		return;
	if (g->bytes && (g->is_removed || g->result != GW_EAGAIN)) {
		t->bytes -= g->size;
		free(g->bytes);
		g->bytes = NULL;
	}
	if (g->is_removed) {
		t->files -= (unsigned)g->is_in_file;
		g->next = t->dead;
		t->dead = g;
	}
}

static void unlink_gather(struct gather *g)
{
	g->next->prev = g->prev;
	g->prev->next = g->next;
}

static void link_as_newest(struct gw_gathers *t, struct gather *g)
{
	g->prev = t->ring.prev;
	g->next = &t->ring;
	g->prev->next = g->next->prev = g;
	g->block_ns = gw_clock_mono_ns();
}

static void remove_gather(struct gw_gathers *t, struct gather *g)
{
	(void)gw_map_del(&t->gathers, &g->key, sizeof g->key);
	unlink_gather(g);
	g->is_removed = 1;
	free_if_unused(t, g);
}

static struct gather *find(const struct gw_gathers *t, const struct gw_gather_key *key)
{
	return gw_map_get(&t->gathers, key, sizeof *key);
}

static struct gw_object *find_object(const struct gw_gathers *t, const struct gw_gather_key *key)
{
	struct gw_object *object = gw_map_get(&t->objects, key->object.b, sizeof key->object.b);

	return object && key->piece < gw_object_pieces(object) ? object : NULL;
}

static int is_abandoned(const struct gather *g)
{
	return gw_clock_mono_ns() - g->block_ns > ABANDONED_NS || gw_object_has(g->object, g->key.piece);
}

static void make_room(struct gw_gathers *t, size_t size, int may_evict)
{
	for (struct gather *g = t->ring.next, *next; g != &t->ring; g = next) {
		const int is_crowded = gw_map_count(&t->gathers) >= GATHERS_MAX;

		next = g->next;
		if (!is_crowded && t->bytes + size <= t->max_bytes)
			return;
		if (is_abandoned(g) || (may_evict && !g->is_queued && (g->bytes || is_crowded)))
			remove_gather(t, g);
		else if (!may_evict)
			return;
	}
}

static struct gather *create(struct gw_gathers *t, const struct gw_gather_key *key, struct gw_object *object,
			     size_t size, int is_on_loop)
{
	struct gather *g;
	int fits;

	make_room(t, size, is_on_loop && key->piece >= gw_object_manifest(object)->table_pieces);
	fits = t->bytes + size <= (is_on_loop ? 2 : 1) * t->max_bytes;
	if (gw_map_count(&t->gathers) >= GATHERS_MAX || (!fits && (is_on_loop || t->files == GW_GATHER_FILES_MAX)))
		return NULL;
	g = calloc(1, sizeof *g);
	if (!g)
		return NULL;
	g->bytes = fits ? malloc(size) : NULL;
	if ((fits && !g->bytes) || gw_map_put(&t->gathers, key, sizeof *key, g, NULL)) {
		free(g->bytes);
		free(g);
		return NULL;
	}
	g->key = *key;
	g->object = gw_object_hold(object);
	g->size = size;
	g->is_in_file = !fits;
	g->missing = (uint32_t)((1ull << (size + GW_BLOCK_MAX - 1) / GW_BLOCK_MAX) - 1);
	g->result = GW_EAGAIN;
	(void)pthread_mutex_init(&g->file_lock, NULL);
	t->bytes += fits ? size : 0;
	t->files += !fits;
	link_as_newest(t, g);
	return g;
}

/* Returns NULL if the block is invalid, is not needed, or finds no room. */
static struct gather *find_or_create(struct gw_gathers *t, const struct gw_gather_key *key, uint64_t offset, size_t n,
				     int is_on_loop)
{
	struct gw_object *object = find_object(t, key);
	const size_t size = object ? (size_t)gw_manifest_piece_size(gw_object_manifest(object), key->piece) : 0;
	struct gather *g;

	if (offset >= size || offset % GW_BLOCK_MAX || n != gw_min_u64(GW_BLOCK_MAX, size - offset))
		return NULL;
	g = find(t, key);
	return g || gw_object_has(object, key->piece) ? g : create(t, key, object, size, is_on_loop);
}

/* --- Contents. These functions release the lock while they work. --- */

static int write_to_file(struct gw_gathers *t, struct gather *g, uint64_t offset, struct gw_bytes block)
{
	int err;

	pthread_mutex_lock(&g->file_lock);
	err = g->file ? 0 : gw_draft_new(&g->file, t->store, 0, NULL);
	if (!err)
		err = gw_fs_pwrite(t->fs, gw_draft_file(g->file), block.p, block.n, offset);
	pthread_mutex_unlock(&g->file_lock);
	return err;
}

static int lacks(const struct gather *g, uint64_t offset)
{
	return g->result == GW_EAGAIN && g->missing >> (offset / GW_BLOCK_MAX) & 1;
}

static void add_block(struct gw_gathers *t, struct gather *g, uint64_t offset, struct gw_bytes block)
{
	int err = 0;

	assert(g->users && lacks(g, offset));
	g->missing &= ~(1u << (offset / GW_BLOCK_MAX));
	unlink_gather(g);
	link_as_newest(t, g);
	unlock(t);
	if (g->is_in_file)
		err = write_to_file(t, g, offset, block);
	else
		memcpy(g->bytes + offset, block.p, block.n);
	pthread_mutex_lock(&t->lock);
	if (err)
		g->result = err == GW_EAGAIN ? GW_EIO : err;
}

static int put_from_file(struct gw_gathers *t, const struct gather *g)
{
	uint8_t *bytes = malloc(g->size);
	int err = bytes ? gw_fs_pread(t->fs, gw_draft_file(g->file), bytes, g->size, 0) : GW_ENOMEM;

	if (!err)
		err = gw_object_put(g->object, g->key.piece, bytes, g->size, gw_clock_mono_ns());
	free(bytes);
	return err;
}

/* Only a gather's sole user may verify it, because any other may still be adding a block. */
static void put_if_complete(struct gw_gathers *t, struct gather *g)
{
	int err;

	if (g->missing || g->users > 1 || g->result != GW_EAGAIN || g->is_removed)
		return;
	unlock(t);
	err = g->is_in_file ? put_from_file(t, g)
			    : gw_object_put(g->object, g->key.piece, g->bytes, g->size, gw_clock_mono_ns());
	pthread_mutex_lock(&t->lock);
	g->result = err == GW_EEXIST ? 0 : err;
}

static void leave(struct gw_gathers *t, struct gather *g)
{
	g->users--;
	free_if_unused(t, g);
}

/* --- Blocks --- */

int gw_gathers_take(struct gw_gathers *t, const struct gw_gather_key *key, uint64_t offset, struct gw_bytes block)
{
	struct gather *g;
	int is_incomplete = 0;

	pthread_mutex_lock(&t->lock);
	g = find_or_create(t, key, offset, block.n, 0);
	if (g && lacks(g, offset)) {
		g->users++;
		add_block(t, g, offset, block);
		put_if_complete(t, g);
		is_incomplete = g->missing != 0;
		leave(t, g);
	}
	unlock(t);
	return is_incomplete;
}

void gw_gathers_accept(struct gw_gathers *t, const struct gw_gather_key *key, uint64_t offset, struct gw_bytes block)
{
	struct gather *g;

	pthread_mutex_lock(&t->lock);
	g = find_or_create(t, key, offset, block.n, 1);
	if (g)
		g->is_accepted = 1;
	if (g && lacks(g, offset)) {
		g->users++;
		add_block(t, g, offset, block);
		leave(t, g);
	}
	unlock(t);
}

void gw_gathers_settle(struct gw_gathers *t, const struct gw_gather_key *key)
{
	struct gather *g;

	pthread_mutex_lock(&t->lock);
	g = find(t, key);
	if (g && !g->is_accepted)
		remove_gather(t, g);
	unlock(t);
}

/* --- Results --- */

static int take_result(struct gw_gathers *t, const struct gw_gather_key *key, int will_queue)
{
	struct gw_object *object = find_object(t, key);
	struct gather *g = find(t, key);
	const int result = g ? g->result : 0;

	if (result == GW_EAGAIN && !g->missing) {
		g->is_queued = will_queue;
		return GW_EAGAIN;
	}
	if (g)
		remove_gather(t, g);
	if (result && result != GW_EAGAIN)
		return result;
	/* The store may have got the piece from another host, or have lost it since. */
	return object && gw_object_has(object, key->piece) ? 0 : GW_ENOENT;
}

int gw_gathers_result(struct gw_gathers *t, const struct gw_gather_key *key)
{
	int result;

	pthread_mutex_lock(&t->lock);
	result = take_result(t, key, 1);
	unlock(t);
	return result;
}

int gw_gathers_check(struct gw_gathers *t, const struct gw_gather_key *key)
{
	struct gather *g;
	int result;

	pthread_mutex_lock(&t->lock);
	g = find(t, key);
	if (g) {
		g->users++;
		put_if_complete(t, g);
		leave(t, g);
	}
	/* A piece that waits for the piece table may wait for long, so it can be evicted again. */
	result = take_result(t, key, 0);
	unlock(t);
	return result;
}

/* --- Objects --- */

int gw_gathers_open(struct gw_gathers *t, struct gw_object *object)
{
	const struct gw_digest *id = &gw_object_manifest(object)->id;
	int err;

	pthread_mutex_lock(&t->lock);
	err = gw_map_put(&t->objects, id->b, sizeof id->b, object, NULL);
	unlock(t);
	return err;
}

void gw_gathers_clear(struct gw_gathers *t, const struct gw_digest *id)
{
	pthread_mutex_lock(&t->lock);
	for (struct gather *g = t->ring.next, *next; g != &t->ring; g = next) {
		next = g->next;
		if (!id || gw_digest_equal(&g->key.object, id))
			remove_gather(t, g);
	}
	unlock(t);
}

void gw_gathers_close(struct gw_gathers *t, const struct gw_digest *id)
{
	pthread_mutex_lock(&t->lock);
	(void)gw_map_del(&t->objects, id->b, sizeof id->b);
	unlock(t);
	gw_gathers_clear(t, id);
}

int gw_gathers_has_any(struct gw_gathers *t, const struct gw_digest *id)
{
	int found = 0;

	pthread_mutex_lock(&t->lock);
	for (const struct gather *g = t->ring.next; !found && g != &t->ring; g = g->next)
		found = gw_digest_equal(&g->key.object, id);
	unlock(t);
	return found;
}

int gw_gathers_new(struct gw_gathers **out, struct gw_fs *fs, struct gw_store *store, uint64_t max_bytes)
{
	struct gw_gathers *t = calloc(1, sizeof *t);

	if (!t)
		return GW_ENOMEM;
	t->fs = fs;
	t->store = store;
	t->max_bytes = max_bytes;
	(void)pthread_mutex_init(&t->lock, NULL);
	gw_map_init(&t->objects, gw_clock_mono_ns());
	gw_map_init(&t->gathers, gw_clock_mono_ns());
	t->ring.next = t->ring.prev = &t->ring;
	*out = t;
	return 0;
}

void gw_gathers_free(struct gw_gathers *t)
{
	if (!t)
		return;
	gw_gathers_clear(t, NULL);
	gw_map_free(&t->objects, NULL);
	gw_map_free(&t->gathers, NULL);
	(void)pthread_mutex_destroy(&t->lock);
	free(t);
}
