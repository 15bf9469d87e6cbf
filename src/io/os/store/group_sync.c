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

	pthread_mutex_lock(&o->disk);
	have = snapshot(o, &err);
	if (have)
		err = sync_data(o, have, why);
	free(have);
	pthread_mutex_unlock(&o->disk);
	return err;
}
