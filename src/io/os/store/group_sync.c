/* Makes the verified pieces of an object durable. */
#include <stdlib.h>
#include <string.h>

#include "base/publish.h"
#include "io/os/store/store_impl.h"

/* What was not durable when a sync failed may be lost behind a page cache that shows it still. */
static void forget_unsynced(struct gw_object *o)
{
	pthread_mutex_lock(&o->lock);
	for (uint32_t i = 0; i < o->pieces; i++) {
		if (gw_bit(o->durable, i))
			continue;
		gw_object_unmark(o, i);
		o->state[i] |= GW_PIECE_SUSPECT;
	}
	o->fresh_count = 0;
	o->fresh_bytes = 0;
	/* After a kill the list would have them verified from that same page cache. */
	if (o->fresh)
		(void)gw_fs_resize(o->store->fs, o->fresh, 0);
	pthread_mutex_unlock(&o->lock);
}

/* A copy of the bitmap as it is now, or NULL with *err where there is nothing to do or nothing can be done. */
static uint8_t *snapshot(struct gw_object *o, int *err)
{
	size_t n = gw_bitmap_bytes(o->pieces);
	uint8_t *copy = malloc(n);

	*err = copy ? 0 : GW_ENOMEM;
	pthread_mutex_lock(&o->lock);
	if (copy && (o->dropped || !memcmp(o->have, o->durable, n))) {
		*err = o->dropped ? GW_ECLOSED : 0;
		free(copy);
		copy = NULL;
	} else if (copy) {
		memcpy(copy, o->have, n);
	}
	pthread_mutex_unlock(&o->lock);
	return copy;
}

/* A `have` must never be durable without its manifest. The same bytes are written again first, because the kernel may
 * have dropped them in a sync that failed. The sync that follows `have` covers the manifest's name. */
static int sync_manifest(struct gw_object *o, struct gw_diag *why)
{
	struct gw_fs *fs = o->store->fs;
	struct gw_file *f;
	int err = gw_publish_in_place(fs, o->path, "manifest", o->signed_bytes, o->signed_n, &f, why);

	if (err)
		return err;
	err = gw_publish_sync(fs, f, why);
	gw_fs_close(fs, f);
	if (!err)
		err = gw_publish_sync_dir(fs, o->store->objects, why);
	o->is_manifest_durable = !err;
	return err;
}

static int sync_data(struct gw_object *o, const uint8_t *have, struct gw_diag *why)
{
	size_t n = gw_bitmap_bytes(o->pieces);
	int err = gw_publish_sync(o->store->fs, o->data, why);

	if (err) {
		forget_unsynced(o);
		return err;
	}
	if (!o->is_manifest_durable)
		err = sync_manifest(o, why);
	if (!err)
		err = gw_have_save(o->store->fs, o->path, &o->m.id, o->pieces, have, why);
	if (err)
		return err;
	pthread_mutex_lock(&o->lock);
	memcpy(o->durable, have, n);
	gw_object_renew_fresh(o);
	pthread_mutex_unlock(&o->lock);
	return 0;
}

int gw_object_sync(struct gw_object *o, struct gw_diag *why)
{
	uint8_t *have;
	int err;

	if (!gw_object_use_if_open(o)) /* Files are closed only when they are synced. */
		return 0;
	pthread_mutex_lock(&o->disk);
	have = snapshot(o, &err);
	if (have)
		err = sync_data(o, have, why);
	pthread_mutex_unlock(&o->disk);
	gw_object_end_use(o);
	if (have)
		gw_store_close_idle(o->store);
	free(have);
	return err;
}

/* --- whole objects --- */

static int is_durable(struct gw_object *o)
{
	int has_all;

	pthread_mutex_lock(&o->lock);
	has_all = o->have_count == o->pieces && !memcmp(o->have, o->durable, gw_bitmap_bytes(o->pieces));
	pthread_mutex_unlock(&o->lock);
	return has_all;
}

/* The page cache may show what a failed sync has kept from the disk, so each piece that is found is written again. */
static void salvage(struct gw_object *o)
{
	for (uint32_t i = 0; i < o->pieces; i++) {
		int is_missing;

		pthread_mutex_lock(&o->lock);
		is_missing = !gw_bit(o->have, i) && !(o->state[i] & GW_PIECE_CHECKING);
		if (is_missing)
			o->state[i] |= GW_PIECE_SUSPECT;
		pthread_mutex_unlock(&o->lock);
		if (is_missing)
			(void)gw_object_check(o, i, 0);
	}
}

int gw_object_secure(struct gw_object *o, struct gw_diag *why)
{
	int err;

	if (is_durable(o)) /* An earlier process may have been killed before it had synced the name of `have`. */
		return gw_publish_sync_dir(o->store->fs, o->path, why);
	if (gw_object_complete(o) && !gw_object_sync(o, NULL) && is_durable(o))
		return 0;
	salvage(o);
	err = gw_object_sync(o, why);
	return err || is_durable(o) ? err : gw_diag_set(why, GW_EIO, "some pieces are missing");
}

/* --- all open objects --- */

/* Each open object with a reference, in `held`; the caller closes them. */
static int hold_all(struct gw_store *s, struct gw_object ***held, size_t *n)
{
	const struct gw_map_entry *e;
	size_t at = 0;

	*n = 0;
	pthread_mutex_lock(&s->lock);
	*held = reallocarray(NULL, gw_map_count(&s->known) + 1, sizeof(struct gw_object *));
	while (*held && (e = gw_map_next(&s->known, &at))) {
		struct gw_object *o = ((struct gw_known *)e->value)->open;

		if (o) {
			o->refs++;
			(*held)[(*n)++] = o;
		}
	}
	pthread_mutex_unlock(&s->lock);
	return *held ? 0 : GW_ENOMEM;
}

static int object_due(struct gw_object *o, uint64_t now_ns, size_t *unsynced)
{
	int due;

	pthread_mutex_lock(&o->lock);
	*unsynced += o->fresh_count != 0;
	due = o->fresh_count && (o->fresh_count >= GW_STORE_GROUP_PIECES || o->fresh_bytes >= GW_STORE_GROUP_BYTES ||
				 now_ns < o->fresh_since_ns || now_ns - o->fresh_since_ns >= GW_STORE_GROUP_NS);
	pthread_mutex_unlock(&o->lock);
	return due;
}

int gw_store_sync_due(struct gw_store *s, uint64_t now_ns)
{
	const struct gw_map_entry *e;
	size_t at = 0, unsynced = 0;
	int due = 0;

	pthread_mutex_lock(&s->lock);
	while (!due && (e = gw_map_next(&s->known, &at))) {
		struct gw_object *o = ((struct gw_known *)e->value)->open;

		due = o && (object_due(o, now_ns, &unsynced) || unsynced >= GW_STORE_IDLE_PATCHES);
	}
	pthread_mutex_unlock(&s->lock);
	return due;
}

int gw_store_sync(struct gw_store *s, struct gw_digest *failed, struct gw_diag *why)
{
	struct gw_object **held;
	size_t n;
	int err = hold_all(s, &held, &n);

	for (size_t i = 0; i < n; i++) {
		struct gw_digest id = held[i]->m.id;
		int e = gw_object_sync(held[i], why);

		gw_object_close(held[i]);
		if (!e || e == GW_ECLOSED || err)
			continue;
		err = e;
		if (failed)
			*failed = id;
	}
	free(held);
	return err;
}
