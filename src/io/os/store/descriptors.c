/*
 * Decides which objects have their files open. A host stores a thousand objects, and may have no more descriptors than
 * that. The files of the objects that were used last stay open, so a transfer never opens a file for a block.
 */
#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "base/path.h"
#include "io/os/store/store_impl.h"

/* What has been taken from an object, in order to be closed without its lock. */
struct files {
	struct gw_file *data, *filler, *fresh;
	struct gw_lost_file *lost;
};

/* --- closing --- */

static struct files take_files(struct gw_object *o)
{
	const struct files f = {o->data, o->filler, o->fresh, o->lost};

	o->data = o->filler = o->fresh = NULL;
	o->lost = NULL;
	return f;
}

static void close_files(struct gw_fs *fs, struct files f)
{
	if (f.data)
		gw_fs_close(fs, f.data);
	if (f.filler)
		gw_fs_close(fs, f.filler);
	if (f.fresh)
		gw_fs_close(fs, f.fresh);
	for (struct gw_lost_file *lost = f.lost; lost; lost = f.lost) {
		f.lost = lost->next;
		gw_fs_close(fs, lost->file);
		free(lost);
	}
}

void gw_object_close_files(struct gw_object *o)
{
	close_files(o->store->fs, take_files(o));
}

/* With o->lock. A failed write may be reported only to the descriptor that made it, so unsynced files stay open. So
 * does a deleted file whose pieces are still to be copied, and a large patch that is being filled. */
static bool is_idle(const struct gw_object *o)
{
	return o->data && !o->users && !o->filler && !(o->lost && o->lost->is_source) &&
	       !memcmp(o->have, o->durable, gw_bitmap_bytes(o->pieces));
}

/* With s->lock. Returns the least recently used of the idle anchors or other objects, if there are too many. */
static struct gw_object *find_surplus(struct gw_store *s, bool of_anchors)
{
	struct gw_object *oldest = NULL;
	uint64_t oldest_at = UINT64_MAX;
	const struct gw_map_entry *e;
	size_t count = 0;

	for (size_t at = 0; (e = gw_map_next(&s->known, &at));) {
		struct gw_object *o = ((struct gw_known *)e->value)->open;

		if (!o || !o->data || (o->m.kind == GW_KIND_ANCHOR) != of_anchors)
			continue;
		pthread_mutex_lock(&o->lock);
		count += is_idle(o);
		if (is_idle(o) && o->used_at < oldest_at) {
			oldest = o;
			oldest_at = o->used_at;
		}
		pthread_mutex_unlock(&o->lock);
	}
	return count > (of_anchors ? GW_STORE_IDLE_ANCHORS : GW_STORE_IDLE_PATCHES) ? oldest : NULL;
}

/* Returns whether there was a surplus. */
static bool close_one(struct gw_store *s, bool of_anchors)
{
	struct files files = {};
	struct gw_object *o;

	pthread_mutex_lock(&s->lock);
	o = find_surplus(s, of_anchors);
	if (o) {
		pthread_mutex_lock(&o->lock);
		if (is_idle(o))
			files = take_files(o);
		pthread_mutex_unlock(&o->lock);
	}
	pthread_mutex_unlock(&s->lock);
	close_files(s->fs, files);
	return o != NULL;
}

void gw_store_close_idle(struct gw_store *s)
{
	while (close_one(s, false) || close_one(s, true))
		;
}

/* --- opening again --- */

int gw_object_open_file(struct gw_object *o, const char *name, unsigned flags, struct gw_file **out)
{
	return gw_fs_open_in(o->store->fs, o->path, name,
			     GW_OPEN_READ | GW_OPEN_WRITE | GW_OPEN_NOFOLLOW | GW_OPEN_CROWDED | flags, out);
}

/* With o->disk. A disk that has become read-only still serves its objects. */
static int open_data(struct gw_object *o)
{
	struct gw_file *data = NULL;
	struct gw_stat st;
	int err = gw_object_open_file(o, "data", 0, &data);

	if (err == GW_EACCESS)
		err = gw_fs_open_in(o->store->fs, o->path, "data", GW_OPEN_READ | GW_OPEN_NOFOLLOW, &data);
	if (err == GW_ENOENT) {
		err = gw_object_restore_manifest(o, NULL);
		return err ? err : gw_object_replace_data(o, NULL);
	}
	if (err)
		return err;
	err = gw_fs_fstat(o->store->fs, data, &st);
	pthread_mutex_lock(&o->lock);
	/* An incomplete object has no stamp, so its pieces are always verified again. */
	if (err || !gw_stamp_matches(&o->stamp, &st))
		gw_object_suspect(o);
	o->data = data;
	pthread_mutex_unlock(&o->lock);
	return 0;
}

/* With o->disk and a use. Without `fresh`, a kill only costs the unsynced pieces. */
static int reopen(struct gw_object *o)
{
	struct gw_file *fresh = NULL;
	const int err = o->dropped ? GW_ECLOSED : open_data(o);

	if (!err && !gw_object_open_file(o, "fresh", GW_OPEN_CREATE, &fresh)) {
		pthread_mutex_lock(&o->lock);
		o->fresh = fresh;
		pthread_mutex_unlock(&o->lock);
	}
	o->store->openings++;
	return err;
}

int gw_object_use(struct gw_object *o)
{
	int err;

	pthread_mutex_lock(&o->lock);
	o->users++;
	o->used_at = o->store->openings;
	pthread_mutex_unlock(&o->lock);
	if (o->data)
		return 0;
	pthread_mutex_lock(&o->disk);
	err = o->data ? 0 : reopen(o);
	pthread_mutex_unlock(&o->disk);
	if (err)
		gw_object_end_use(o);
	else
		gw_store_close_idle(o->store);
	return err;
}

int gw_object_use_if_open(struct gw_object *o)
{
	int is_open;

	pthread_mutex_lock(&o->lock);
	is_open = o->data != NULL;
	o->users += (unsigned)is_open;
	pthread_mutex_unlock(&o->lock);
	return is_open;
}

void gw_object_end_use(struct gw_object *o)
{
	pthread_mutex_lock(&o->lock);
	assert(o->users);
	o->users--;
	pthread_mutex_unlock(&o->lock);
}
