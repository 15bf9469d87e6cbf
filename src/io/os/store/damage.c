/* What an object does when it has lost pieces or files: proto/STORE.md, "Damage". */
#include <stdlib.h>
#include <string.h>

#include "base/path.h"
#include "base/publish.h"
#include "io/os/store/store_impl.h"

/* --- pieces --- */

void gw_object_suspect(struct gw_object *o)
{
	memset(o->proven, 0, gw_bitmap_bytes(o->pieces));
	o->unaudited = o->pieces;
}

void gw_object_unmark(struct gw_object *o, uint32_t piece)
{
	if (!gw_bit(o->have, piece))
		return;
	gw_bit_clear(o->have, piece);
	gw_bit_clear(o->proven, piece);
	o->have_count--;
}

void gw_object_lose_piece(struct gw_object *o, uint32_t piece)
{
	if (!gw_bit(o->have, piece))
		return;
	if (o->have_count == o->pieces && !o->unaudited) /* Damage seldom comes alone. */
		gw_object_suspect(o);
	gw_object_unmark(o, piece);
	o->was_damaged = 1;
	o->store->damage++;
}

/* --- files --- */

int gw_object_restore_manifest(struct gw_object *o, struct gw_diag *why)
{
	struct gw_stamp now = {0};
	struct gw_stat st;
	uint8_t *bytes;
	size_t n;
	int err = gw_fs_stat_in(o->store->fs, o->path, "manifest", &st);

	if (!err)
		now = gw_stamp_of(&st);
	if (!err && !memcmp(&now, &o->manifest_stamp, sizeof now))
		return 0;
	err = gw_store_manifest(o->store, &o->m.id, &bytes, &n);
	if (!err) {
		free(bytes);
		o->manifest_stamp = now;
	}
	if (err != GW_ENOENT && err != GW_EDIGEST && err != GW_ELIMIT)
		return err;
	o->store->damage++;
	o->was_damaged = 1;
	err = gw_publish_folder(o->store->fs, o->store->objects, why);
	return err ? err : gw_object_make_folder(o->store, o->path, o->signed_bytes, o->signed_n, why);
}

/* If the old file is still open, the audit then copies the pieces from it. */
int gw_object_replace_data(struct gw_object *o, struct gw_diag *why)
{
	struct gw_fs *fs = o->store->fs;
	struct gw_lost_file *lost = calloc(1, sizeof *lost);
	uint8_t *none = calloc(1, gw_bitmap_bytes(o->pieces));
	char *path = gw_path_join(o->path, "data");
	struct gw_file *data = NULL;
	int err = lost && none && path ? gw_have_save(fs, o->path, &o->m.id, o->pieces, none, why) : GW_ENOMEM;

	if (!err) {
		(void)gw_fs_unlink(fs, path);
		err = gw_fs_open(fs, path,
				 GW_OPEN_READ | GW_OPEN_WRITE | GW_OPEN_CREATE | GW_OPEN_EXCL | GW_OPEN_CROWDED, &data);
	}
	if (!err)
		err = gw_fs_resize(fs, data, o->total_bytes);
	free(path);
	free(none);
	if (err) {
		if (data)
			gw_fs_close(fs, data);
		free(lost);
		return err;
	}
	pthread_mutex_lock(&o->lock);
	*lost = (struct gw_lost_file){.next = o->lost, .file = o->data, .is_source = 1};
	if (lost->file)
		o->lost = lost;
	else
		free(lost);
	o->data = data;
	for (uint32_t i = 0; i < o->pieces; i++)
		gw_object_lose_piece(o, i);
	memset(o->durable, 0, gw_bitmap_bytes(o->pieces));
	gw_object_suspect(o);
	pthread_mutex_unlock(&o->lock);
	return 0;
}
