/* Writes, verifies and reads the pieces of an open object. */
#include <stdlib.h>
#include <string.h>

#include "base/num.h"
#include "io/os/store/store_impl.h"

/* --- pieces in `data` --- */

uint64_t gw_object_piece_at(const struct gw_object *o, uint32_t piece)
{
	if (piece < o->m.table_pieces)
		return o->table_at + (uint64_t)piece * GW_TABLE_LEAF_BYTES;
	return (uint64_t)(piece - o->m.table_pieces) * o->m.piece_bytes;
}

/* Whether [offset, offset + n) lies inside the piece. */
static int inside(const struct gw_object *o, uint32_t piece, uint64_t offset, size_t n)
{
	uint64_t size;

	if (piece >= o->pieces)
		return 0;
	size = gw_manifest_piece_size(&o->m, piece);
	return n && offset <= size && n <= size - offset;
}

static int table_is_whole(const struct gw_object *o)
{
	for (uint32_t i = 0; i < o->m.table_pieces; i++) {
		if (!gw_bit(o->have, i))
			return 0;
	}
	return o->table != NULL;
}

/* With o->lock. */
static int want_digest(const struct gw_object *o, uint32_t piece, struct gw_digest *out)
{
	return gw_manifest_piece_digest(&o->m, piece, table_is_whole(o) ? o->table : NULL, out);
}

/* A verified leaf goes into its place in memory, since all other pieces are held against it. With o->lock. */
static void keep_leaf(struct gw_object *o, uint32_t piece, const uint8_t *p)
{
	if (piece < o->m.table_pieces)
		memcpy(o->table + (size_t)piece * GW_TABLE_LEAF_BYTES, p, (size_t)gw_manifest_piece_size(&o->m, piece));
}

/* --- suspicion --- */

void gw_object_doubt(struct gw_object *o)
{
	pthread_mutex_lock(&o->lock);
	gw_object_suspect(o);
	pthread_mutex_unlock(&o->lock);
}

int gw_object_is_doubted(struct gw_object *o)
{
	int is_doubted;

	pthread_mutex_lock(&o->lock);
	is_doubted = o->unaudited != 0;
	pthread_mutex_unlock(&o->lock);
	return is_doubted;
}

void gw_object_restamp(struct gw_object *o, int may_differ)
{
	struct gw_stat st;

	if (o->have_count < o->pieces || !o->data || gw_fs_fstat(o->store->fs, o->data, &st))
		return;
	if (!may_differ && !gw_stamp_matches(&o->stamp, &st))
		gw_object_suspect(o);
	o->stamp = gw_stamp_of(&st);
}

/* --- what is verified --- */

uint32_t gw_object_have_count(struct gw_object *o)
{
	uint32_t n;

	pthread_mutex_lock(&o->lock);
	n = o->have_count;
	pthread_mutex_unlock(&o->lock);
	return n;
}

int gw_object_complete(struct gw_object *o)
{
	return gw_object_have_count(o) == o->pieces;
}

void gw_object_have(struct gw_object *o, uint8_t *bitmap)
{
	pthread_mutex_lock(&o->lock);
	memcpy(bitmap, o->have, gw_bitmap_bytes(o->pieces));
	pthread_mutex_unlock(&o->lock);
}

int gw_object_has(struct gw_object *o, uint32_t piece)
{
	int has;

	pthread_mutex_lock(&o->lock);
	has = piece < o->pieces && gw_bit(o->have, piece);
	pthread_mutex_unlock(&o->lock);
	return has;
}

/* With o->lock. A failure to note it costs a piece after a kill and nothing else, so it is no error. */
static void append_fresh(struct gw_object *o, uint32_t piece)
{
	uint8_t record[4];

	gw_put_le32(record, piece);
	if (o->fresh)
		(void)gw_fs_pwrite(o->store->fs, o->fresh, record, sizeof record,
				   (uint64_t)o->fresh_count * sizeof record);
	o->fresh_count++;
	o->fresh_bytes += gw_manifest_piece_size(&o->m, piece);
}

/* With o->lock. */
static void mark(struct gw_object *o, uint32_t piece, uint64_t now_ns)
{
	gw_bit_set(o->proven, piece);
	if (gw_bit(o->have, piece))
		return;
	gw_bit_set(o->have, piece);
	o->have_count++;
	gw_object_restamp(o, 1);
	if (gw_bit(o->durable, piece))
		return;
	if (!o->fresh_count)
		o->fresh_since_ns = now_ns;
	append_fresh(o, piece);
}

/* `fresh` and its counts anew from the bitmaps. Old records behind the new ones stay: they name pieces that are
 * durable or will be verified before they are believed. With o->lock. */
void gw_object_renew_fresh(struct gw_object *o)
{
	o->fresh_count = 0;
	o->fresh_bytes = 0;
	for (uint32_t i = 0; i < o->pieces; i++) {
		if (gw_bit(o->have, i) && !gw_bit(o->durable, i))
			append_fresh(o, i);
	}
}

/* --- writing and checking --- */

/* With o->lock. Takes the piece for checking and learns what it must hash to. *suspect: a sync failed since it was last
 * written; one that fails from now on is told by end_check. */
static int begin_check(struct gw_object *o, uint32_t piece, struct gw_digest *want, int *suspect)
{
	int err = o->dropped ? GW_ECLOSED : want_digest(o, piece, want);

	if (!err && o->state[piece] & GW_PIECE_CHECKING)
		err = GW_EAGAIN;
	if (err)
		return err;
	*suspect = o->state[piece] & GW_PIECE_SUSPECT;
	o->state[piece] = GW_PIECE_CHECKING;
	return 0;
}

static int end_check(struct gw_object *o, uint32_t piece, const uint8_t *p, int err, int suspect, uint64_t now_ns)
{
	struct gw_file *filler = NULL;

	pthread_mutex_lock(&o->lock);
	o->state[piece] &= (uint8_t)~GW_PIECE_CHECKING;
	/* The sync that failed may have been for what was written meanwhile, or not: ask again. */
	if (!err && o->state[piece] & GW_PIECE_SUSPECT)
		err = GW_EAGAIN;
	if (!err) {
		keep_leaf(o, piece, p);
		mark(o, piece, now_ns);
	} else if (suspect) {
		o->state[piece] |= GW_PIECE_SUSPECT;
	}
	if (err == GW_EDIGEST)
		gw_object_lose_piece(o, piece);
	/* Nobody is writing then, because a piece that is being written is not in `have`. */
	if (o->have_count == o->pieces) {
		filler = o->filler;
		o->filler = NULL;
	}
	pthread_mutex_unlock(&o->lock);
	if (filler)
		gw_fs_close(o->store->fs, filler);
	return err;
}

/* Takes it for writing: what `have` still says of one that was damaged is not true of what comes. */
static int begin_put(struct gw_object *o, uint32_t piece, struct gw_digest *want, int *suspect)
{
	int err;

	pthread_mutex_lock(&o->lock);
	err = gw_bit(o->have, piece) && !o->dropped ? GW_EEXIST : begin_check(o, piece, want, suspect);
	if (!err)
		gw_bit_clear(o->durable, piece);
	pthread_mutex_unlock(&o->lock);
	return err;
}

/* Linux lets one thread at a time write a file, and most of a write goes to getting new pages for the cache. Reading
 * gets them without that lock, and a part of the file that was never written needs no disk. So a thread that would
 * have to wait reads its place first. */
static int write_piece(struct gw_object *o, uint32_t piece, const void *p, size_t n)
{
	const uint64_t at = gw_object_piece_at(o, piece);
	void *ignored = o->writers++ ? malloc(n) : NULL;
	struct gw_file *file;
	int err;

	pthread_mutex_lock(&o->lock);
	file = o->filler && !o->lost ? o->filler : o->data;
	pthread_mutex_unlock(&o->lock);
	if (ignored)
		(void)gw_fs_pread(o->store->fs, o->data, ignored, n, at);
	free(ignored);
	err = gw_fs_pwrite(o->store->fs, file, p, n, at);
	o->writers--;
	return err;
}

int gw_object_put(struct gw_object *o, uint32_t piece, const void *p, size_t n, uint64_t now_ns)
{
	struct gw_digest want, found;
	int suspect, err;

	if (piece >= o->pieces || n != gw_manifest_piece_size(&o->m, piece))
		return GW_EINVAL;
	err = gw_object_use(o);
	if (err)
		return err;
	err = begin_put(o, piece, &want, &suspect);
	if (!err) {
		gw_digest_of(p, n, &found);
		err = memcmp(found.b, want.b, sizeof found.b) ? GW_EDIGEST : write_piece(o, piece, p, n);
		err = end_check(o, piece, p, err, suspect, now_ns);
	}
	gw_object_end_use(o);
	return err;
}

static int check_bytes(struct gw_object *o, uint32_t piece, uint8_t *p, const struct gw_digest *want, int suspect)
{
	size_t n = (size_t)gw_manifest_piece_size(&o->m, piece);
	struct gw_digest found;
	int err = gw_fs_pread(o->store->fs, o->data, p, n, gw_object_piece_at(o, piece));

	/* The file has its whole length from the start; one that has not was cut by somebody. */
	if (err == GW_ETRUNC)
		err = GW_EDIGEST;
	if (err)
		return err;
	gw_digest_of(p, n, &found);
	if (!memcmp(found.b, want->b, sizeof found.b))
		return suspect ? gw_fs_pwrite(o->store->fs, o->data, p, n, gw_object_piece_at(o, piece)) : 0;
	return GW_EDIGEST;
}

int gw_object_check(struct gw_object *o, uint32_t piece, uint64_t now_ns)
{
	struct gw_digest want;
	uint8_t *p;
	int suspect, err;

	if (piece >= o->pieces)
		return GW_EINVAL;
	p = malloc((size_t)gw_manifest_piece_size(&o->m, piece));
	err = p ? gw_object_use(o) : GW_ENOMEM;
	if (err) {
		free(p);
		return err;
	}
	pthread_mutex_lock(&o->lock);
	err = begin_check(o, piece, &want, &suspect);
	pthread_mutex_unlock(&o->lock);
	if (!err) {
		err = check_bytes(o, piece, p, &want, suspect);
		err = end_check(o, piece, p, err, suspect, now_ns);
	}
	gw_object_end_use(o);
	free(p);
	return err;
}

/* What `have` vouches for was right when it was synced; the disk, or somebody, may have changed it since. Before others
 * get it, it is compared with its digest. */
int gw_object_prove(struct gw_object *o, uint32_t piece)
{
	uint8_t *p = malloc((size_t)gw_manifest_piece_size(&o->m, piece));
	struct gw_digest want;
	int err = p ? 0 : GW_ENOMEM;

	pthread_mutex_lock(&o->lock);
	if (!err)
		err = want_digest(o, piece, &want);
	pthread_mutex_unlock(&o->lock);
	if (!err)
		err = check_bytes(o, piece, p, &want, 0);
	if (err == GW_EIO) /* A bad sector, or a file system's own checksum. Writing the piece again cures both. */
		err = GW_EDIGEST;
	if (err == GW_EDIGEST && piece < o->m.table_pieces) { /* The whole piece table is in memory. */
		o->was_damaged = 1;
		if (!gw_fs_pwrite(o->store->fs, o->data, o->table + (size_t)piece * GW_TABLE_LEAF_BYTES,
				  (size_t)gw_manifest_piece_size(&o->m, piece), gw_object_piece_at(o, piece)))
			err = check_bytes(o, piece, p, &want, 0);
	}
	pthread_mutex_lock(&o->lock);
	if (!err)
		gw_bit_set(o->proven, piece);
	else if (err == GW_EDIGEST && !gw_bit(o->proven, piece)) /* else it was fetched anew meanwhile */
		gw_object_lose_piece(o, piece);
	pthread_mutex_unlock(&o->lock);
	free(p);
	return err;
}

/* Somebody cut the file, and where it grows again there will be zeros. */
static int lose(struct gw_object *o, uint32_t piece)
{
	pthread_mutex_lock(&o->lock);
	gw_object_suspect(o);
	gw_object_lose_piece(o, piece);
	pthread_mutex_unlock(&o->lock);
	return GW_EDIGEST;
}

int gw_object_read(struct gw_object *o, uint32_t piece, uint64_t offset, void *p, size_t n)
{
	struct gw_file *data;
	int err, proven;

	if (!inside(o, piece, offset, n))
		return GW_EINVAL;
	err = gw_object_use(o);
	if (err)
		return err;
	pthread_mutex_lock(&o->lock);
	gw_object_restamp(o, 0);
	data = o->data;
	err = gw_bit(o->have, piece) ? 0 : GW_ENOENT;
	proven = gw_bit(o->proven, piece);
	pthread_mutex_unlock(&o->lock);
	if (!err && !proven)
		err = gw_object_prove(o, piece);
	if (!err)
		err = gw_fs_pread(o->store->fs, data, p, n, gw_object_piece_at(o, piece) + offset);
	gw_object_end_use(o);
	return err == GW_ETRUNC || err == GW_EIO ? lose(o, piece) : err;
}
