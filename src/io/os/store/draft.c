#include <stdlib.h>
#include <string.h>

#include "base/publish.h"
#include "io/os/store/store_impl.h"

enum { DATA, MANIFEST, HAVE, FILES };

struct gw_draft {
	struct gw_store *store;
	struct gw_publish dir;
	struct gw_file *files[FILES];
};

int gw_draft_new(struct gw_draft **out, struct gw_store *s, unsigned open_hints, struct gw_diag *why)
{
	const unsigned flags = GW_OPEN_READ | GW_OPEN_WRITE | GW_OPEN_CREATE | GW_OPEN_EXCL;
	struct gw_draft *d = calloc(1, sizeof *d);
	char *path = gw_path_join(s->objects, "draft"), *data = NULL;
	int err = d && path ? 0 : GW_ENOMEM;

	if (!err) {
		d->store = s;
		err = gw_publish_begin_dir(&d->dir, s->fs, path, why);
	}
	free(path);
	if (err) {
		free(d);
		return err;
	}
	data = gw_path_join(d->dir.temp, "data");
	err = data ? gw_fs_open(s->fs, data, flags | open_hints, &d->files[DATA]) : GW_ENOMEM;
	free(data);
	if (err) {
		gw_draft_abort(d);
		return gw_diag_set(why, err, "cannot create an object in the store: %s", gw_err_text(err));
	}
	*out = d;
	return 0;
}

struct gw_file *gw_draft_file(struct gw_draft *d)
{
	return d->files[DATA];
}

static void close_files(struct gw_draft *d)
{
	for (int i = 0; i < FILES; i++) {
		if (d->files[i])
			gw_fs_close(d->store->fs, d->files[i]);
		d->files[i] = NULL;
	}
}

void gw_draft_abort(struct gw_draft *d)
{
	if (!d)
		return;
	close_files(d);
	gw_publish_abort(&d->dir);
	free(d);
}

/* Puts the piece table behind the object. */
static int finish_data(struct gw_draft *d, const struct gw_manifest *m, const uint8_t *table, size_t n,
		       struct gw_diag *why)
{
	struct gw_fs *fs = d->store->fs;
	struct gw_stat st;
	uint64_t at, total;
	int err = gw_store_layout(m, &at, &total);

	if (!err && n != (m->table_pieces ? total - at : 0))
		err = GW_EINVAL;
	if (!err)
		err = gw_fs_fstat(fs, d->files[DATA], &st);
	if (!err && st.size != m->object_bytes)
		return gw_diag_set(why, GW_ETRUNC, "the object has %llu bytes, but its manifest declares %llu",
				   (unsigned long long)st.size, (unsigned long long)m->object_bytes);
	if (!err && n)
		err = gw_fs_pwrite(fs, d->files[DATA], table, n, at);
	return err;
}

static int write_have(struct gw_draft *d, const struct gw_manifest *m, struct gw_diag *why)
{
	const uint32_t pieces = gw_manifest_pieces(m);
	uint8_t *all = malloc(gw_bitmap_bytes(pieces));
	struct gw_wr w;
	int err;

	if (!all)
		return GW_ENOMEM;
	memset(all, 0xff, gw_bitmap_bytes(pieces));
	err = gw_have_encode(&w, &m->id, pieces, all);
	if (!err)
		err = gw_publish_in_place(d->store->fs, d->dir.temp, "have", w.p, w.n, &d->files[HAVE], why);
	gw_wr_free(&w);
	free(all);
	return err;
}

/* Nobody looks into the folder before it appears, so its files need no order. All are written before the first is
 * synced, which lets one commit of the file system's journal serve them all. */
static int sync_files(struct gw_draft *d, struct gw_diag *why)
{
	int err = 0;

	for (int i = 0; !err && i < FILES; i++)
		err = gw_publish_sync(d->store->fs, d->files[i], why);
	close_files(d);
	return err;
}

/* Lets the folder appear under its id, which nobody knew when the draft began. With the store's shape. */
static int appear(struct gw_draft *d, const struct gw_manifest *m, int is_synced, struct gw_diag *why)
{
	struct gw_store *s = d->store;
	char *path = gw_store_object_path(s, &m->id);
	struct gw_known *k;
	struct gw_stat st;
	uint64_t at, total = 0;
	int err;

	if (!path)
		return GW_ENOMEM;
	err = gw_fs_stat(s->fs, path, &st);
	if (err != GW_ENOENT) {
		free(path);
		return err ? err : gw_diag_set(why, GW_EEXIST, "this object is already in the store");
	}
	free(d->dir.path);
	d->dir.path = strdup(path);
	err = d->dir.path ? gw_store_layout(m, &at, &total) : GW_ENOMEM;
	if (!err)
		err = gw_store_fits(s, total, why);
	if (!err)
		err = is_synced ? gw_publish_commit(&d->dir, why) : gw_publish_reveal(&d->dir, why);
	if (!err)
		err = gw_store_note(s, &m->id, total, &k);
	if (!err)
		k->made_here = 1;
	if (err) /* it may be there, though not surely */
		(void)gw_object_remove_files(s->fs, path);
	free(path);
	return err;
}

static int commit(struct gw_draft *d, const struct gw_manifest *m, struct gw_bytes manifest, struct gw_bytes table,
		  int syncs, struct gw_diag *why)
{
	int err = gw_store_check_manifest(m, manifest.p, manifest.n, why);

	if (!err)
		err = finish_data(d, m, table.p, table.n, why);
	if (!err)
		err = gw_publish_in_place(d->store->fs, d->dir.temp, "manifest", manifest.p, manifest.n,
					  &d->files[MANIFEST], why);
	if (!err && syncs)
		err = write_have(d, m, why);
	if (!err && syncs)
		err = sync_files(d, why);
	if (!err) {
		pthread_mutex_lock(&d->store->shape);
		err = appear(d, m, syncs, why);
		pthread_mutex_unlock(&d->store->shape);
	}
	return err ? gw_diag_set(why, err, "cannot save the object in the store: %s", gw_err_text(err)) : 0;
}

int gw_draft_commit(struct gw_draft *d, const struct gw_manifest *m, const void *signed_bytes, size_t n,
		    const uint8_t *piece_table, size_t piece_table_bytes, struct gw_diag *why)
{
	const int err = commit(d, m, (struct gw_bytes){signed_bytes, n},
			       (struct gw_bytes){piece_table, piece_table_bytes}, 1, why);

	gw_draft_abort(d);
	return err;
}

/* The caller has just hashed every piece. */
static void mark_all_verified(struct gw_object *o, struct gw_bytes table)
{
	pthread_mutex_lock(&o->lock);
	if (table.n)
		memcpy(o->table, table.p, table.n);
	for (uint32_t i = 0; i < o->pieces; i++) {
		gw_bit_set(o->have, i);
		gw_bit_set(o->proven, i);
	}
	o->have_count = o->pieces;
	gw_object_restamp(o, 1);
	pthread_mutex_unlock(&o->lock);
}

/* The draft's file stays open until the object has opened it too, so that the object hears of any failed writeback. */
int gw_draft_reveal(struct gw_draft *d, const struct gw_manifest *m, const void *signed_bytes, size_t n,
		    const uint8_t *piece_table, size_t piece_table_bytes, struct gw_object **out, struct gw_diag *why)
{
	const struct gw_bytes table = {piece_table, piece_table_bytes};
	int err = commit(d, m, (struct gw_bytes){signed_bytes, n}, table, 0, why);

	if (!err) {
		err = gw_object_find(out, d->store, m, signed_bytes, n, why);
		if (err)
			(void)gw_store_drop(d->store, &m->id, NULL);
		else
			mark_all_verified(*out, table);
	}
	gw_draft_abort(d);
	return err;
}
