/* Finds damage in the files of open objects, and restores what the process still has: proto/STORE.md, "Damage". */
#include <stdlib.h>
#include <string.h>

#include "base/path.h"
#include "io/os/store/store_impl.h"

#define SLICE_BYTES (256ULL << 20)
#define PROOF_NS 60000000000ULL

/* --- files that are gone --- */

/* With o->disk. */
static int restore_files(struct gw_object *o, struct gw_diag *why)
{
	struct gw_stat named, opened;
	int err = gw_object_restore_manifest(o, why);

	if (!err)
		err = gw_fs_fstat(o->store->fs, o->data, &opened);
	if (err)
		return err;
	err = gw_fs_stat_in(o->store->fs, o->path, "data", &named);
	if (err == GW_ENOENT || (!err && named.type == GW_FILE_REGULAR && named.inode != opened.inode))
		return gw_object_replace_data(o, why);
	/* The sync at the end of the audit writes it. */
	if (!err && gw_fs_stat_in(o->store->fs, o->path, "have", &named) == GW_ENOENT) {
		pthread_mutex_lock(&o->lock);
		memset(o->durable, 0, gw_bitmap_bytes(o->pieces));
		o->unaudited += !o->unaudited;
		pthread_mutex_unlock(&o->lock);
	}
	return err;
}

/* --- pieces --- */

static int has_piece(struct gw_object *o, uint32_t piece, const uint8_t *bitmap)
{
	int has;

	pthread_mutex_lock(&o->lock);
	has = gw_bit(bitmap, piece);
	pthread_mutex_unlock(&o->lock);
	return has;
}

static int fill_piece(struct gw_object *o, uint32_t piece, gw_piece_reader *read, void *ctx)
{
	const size_t n = (size_t)gw_manifest_piece_size(&o->m, piece);
	uint8_t *p;
	int err;

	if (has_piece(o, piece, o->have))
		return 0;
	p = malloc(n);
	err = p ? read(ctx, piece, p, n) : GW_ENOMEM;
	if (!err)
		err = gw_object_put(o, piece, p, n, 0);
	free(p);
	return err == GW_EEXIST ? 0 : err;
}

int gw_object_fill(struct gw_object *o, gw_piece_reader *read, void *ctx)
{
	int first = 0, err = 0;

	for (uint32_t i = 0; i < o->pieces && (!err || err == GW_EDIGEST || err == GW_EAGAIN); i++) {
		err = fill_piece(o, i, read, ctx);
		first = first ? first : err;
	}
	return first;
}

static int read_lost(void *ctx, uint32_t piece, uint8_t *p, size_t n)
{
	const struct gw_object *o = ctx;

	if (piece >= o->m.table_pieces)
		return gw_fs_pread(o->store->fs, o->lost->file, p, n, gw_object_piece_at(o, piece));
	memcpy(p, o->table + (size_t)piece * GW_TABLE_LEAF_BYTES, n);
	return 0;
}

/* Returns 0 once every piece has been looked at. */
static int next_piece(struct gw_object *o, uint32_t *piece)
{
	int more;

	pthread_mutex_lock(&o->lock);
	more = o->unaudited && !o->dropped;
	if (more)
		*piece = o->pieces - o->unaudited--;
	pthread_mutex_unlock(&o->lock);
	return more;
}

/* The lost file stays open, because another thread may be about to read it. Its blocks are given back. */
static int end_audit(struct gw_object *o, struct gw_diag *why)
{
	struct gw_fs *fs = o->store->fs;
	struct gw_stat st;
	int err;

	if (o->lost && o->lost->is_source && !gw_fs_fstat(fs, o->lost->file, &st) && !st.links)
		(void)gw_fs_resize(fs, o->lost->file, 0);
	if (o->lost)
		o->lost->is_source = 0;
	err = gw_fs_fstat(fs, o->data, &st);
	if (!err && st.size != o->total_bytes)
		err = gw_fs_resize(fs, o->data, o->total_bytes);
	return err ? err : gw_object_sync(o, why);
}

/* During a use. */
static int audit_open_files(struct gw_object *o, int *has_more, struct gw_diag *why)
{
	uint64_t bytes = 0;
	uint32_t piece;
	int err = 0;

	if (gw_object_complete(o)) {
		pthread_mutex_lock(&o->disk);
		err = o->dropped ? 0 : restore_files(o, why);
		pthread_mutex_unlock(&o->disk);
	}
	pthread_mutex_lock(&o->lock);
	gw_object_restamp(o, 0);
	pthread_mutex_unlock(&o->lock);
	while (!*has_more && next_piece(o, &piece)) {
		if (o->lost && o->lost->is_source)
			(void)fill_piece(o, piece, read_lost, o);
		else if (has_piece(o, piece, o->have) && !has_piece(o, piece, o->proven))
			(void)gw_object_prove(o, piece);
		bytes += gw_manifest_piece_size(&o->m, piece);
		*has_more = bytes >= SLICE_BYTES && piece + 1 < o->pieces;
	}
	return err || *has_more || !bytes ? err : end_audit(o, why);
}

static int is_unchanged(const struct gw_object *o, const char *name, const struct gw_stamp *stamp)
{
	struct gw_stat st;

	return !gw_fs_stat_in(o->store->fs, o->path, name, &st) && (!stamp || gw_stamp_matches(stamp, &st));
}

/* Looks at closed files by their names, because opening them all would close those that transfers use. */
static int needs_opening(struct gw_object *o)
{
	struct gw_stamp stamp;
	int is_doubted, is_complete, is_sound;

	pthread_mutex_lock(&o->lock);
	stamp = o->stamp;
	is_doubted = o->unaudited != 0;
	is_complete = o->have_count == o->pieces;
	pthread_mutex_unlock(&o->lock);
	if (is_doubted || !is_complete)
		return is_doubted;
	pthread_mutex_lock(&o->disk);
	is_sound = o->dropped || !gw_object_restore_manifest(o, NULL);
	pthread_mutex_unlock(&o->disk);
	return !is_sound || !is_unchanged(o, "data", &stamp) || !is_unchanged(o, "have", NULL);
}

int gw_object_audit(struct gw_object *o, uint64_t now_ns, int *has_more, struct gw_diag *why)
{
	int err = 0;

	*has_more = 0;
	pthread_mutex_lock(&o->lock);
	if (!o->proven_since_ns || o->unaudited)
		o->proven_since_ns = now_ns;
	if (now_ns >= o->proven_since_ns + PROOF_NS) { /* A disk can change bits without changing the file's times. */
		memset(o->proven, 0, gw_bitmap_bytes(o->pieces));
		o->proven_since_ns = now_ns;
	}
	pthread_mutex_unlock(&o->lock);
	if (!gw_object_use_if_open(o)) {
		if (!needs_opening(o))
			return 0;
		err = gw_object_use(o);
	}
	if (err)
		return gw_diag_set(why, err, "cannot open the files in %s: %s", o->path, gw_err_text(err));
	err = audit_open_files(o, has_more, why);
	gw_object_end_use(o);
	return err;
}

int gw_object_was_damaged(struct gw_object *o)
{
	return atomic_exchange(&o->was_damaged, 0);
}

uint64_t gw_store_damage(struct gw_store *s)
{
	return s->damage;
}
