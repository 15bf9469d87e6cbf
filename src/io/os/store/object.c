/* Opens, closes and drops objects. */
#include <stdlib.h>
#include <string.h>

#include "base/log.h"
#include "base/num.h"
#include "base/path.h"
#include "base/publish.h"
#include "io/os/files/mapped_writer.h"
#include "io/os/store/store_impl.h"

/* --- opening --- */

static void destroy(struct gw_object *o)
{
	gw_object_close_files(o);
	free(o->signed_bytes);
	(void)pthread_mutex_destroy(&o->disk);
	(void)pthread_mutex_destroy(&o->lock);
	free(o->digests);
	free(o->path);
	free(o->have);
	free(o->durable);
	free(o->proven);
	free(o->state);
	free(o->table);
	free(o);
}

static int allocate(struct gw_object **out, struct gw_store *s, const struct gw_manifest *m)
{
	struct gw_object *o = calloc(1, sizeof *o);
	size_t map;

	if (!o)
		return GW_ENOMEM;
	o->store = s;
	o->m = *m;
	o->refs = 1;
	o->pieces = gw_manifest_pieces(m);
	(void)pthread_mutex_init(&o->disk, NULL);
	(void)pthread_mutex_init(&o->lock, NULL);
	map = gw_bitmap_bytes(o->pieces);
	o->path = gw_store_object_path(s, &m->id);
	o->have = calloc(1, map);
	o->durable = calloc(1, map);
	o->proven = calloc(1, map);
	o->state = calloc(1, o->pieces);
	o->digests = malloc((size_t)m->digest_count * 32 + 1);
	if (m->table_pieces)
		o->table = calloc(m->table_pieces, GW_TABLE_LEAF_BYTES);
	if (!o->path || !o->have || !o->durable || !o->proven || !o->state || !o->digests || (m->table_pieces && !o->table)) {
		destroy(o);
		return GW_ENOMEM;
	}
	memcpy(o->digests, m->digests, (size_t)m->digest_count * 32);
	o->m.digests = o->digests;
	*out = o;
	return gw_store_layout(m, &o->table_at, &o->total_bytes);
}

/* What `have` says, where it can be believed: with a data file of the whole length beside it. A power cut in the
 * middle of a drop can leave it alone; then it is replaced before a new data file is made. */
static int load_have(struct gw_object *o, struct gw_diag *why)
{
	struct gw_fs *fs = o->store->fs;
	char *path = gw_path_join(o->path, "data");
	struct gw_stat st;
	int err, whole;

	if (!path)
		return GW_ENOMEM;
	err = gw_fs_stat(fs, path, &st);
	free(path);
	if (err && err != GW_ENOENT)
		return err;
	whole = !err && st.size == o->total_bytes;
	err = gw_have_load(fs, o->path, &o->m.id, o->pieces, o->durable);
	if (err == GW_ENOENT)
		return 0;
	o->is_manifest_durable = 1;
	if (err && err != GW_EMALFORMED && err != GW_EDIGEST && err != GW_ELIMIT)
		return err;
	if (err)
		GW_LOG(pieces_forgotten, "folder", o->path, NULL);
	if (!err && whole)
		return 0;
	memset(o->durable, 0, gw_bitmap_bytes(o->pieces));
	return gw_have_save(fs, o->path, &o->m.id, o->pieces, o->durable, why);
}

/* An engine waits for a large patch, so its pieces are written side by side until it is complete. An anchor may not fit
 * the page cache, and is then limited by the disk. */
static int open_filler(struct gw_object *o)
{
	int err = gw_object_open_file(o, "data", GW_OPEN_FILLED, &o->filler);

	return err ? err : gw_fs_resize(o->store->fs, o->filler, o->total_bytes);
}

static int open_files(struct gw_object *o, struct gw_diag *why)
{
	struct gw_fs *fs = o->store->fs;
	struct gw_file *data = NULL;
	struct gw_stat st;
	int err = load_have(o, why);

	if (!err)
		err = gw_object_open_file(o, "data", GW_OPEN_CREATE, &data);
	o->data = data;
	if (!err)
		err = gw_fs_fstat(fs, o->data, &st);
	if (!err && st.size != o->total_bytes) {
		const int is_large_patch = o->m.kind != GW_KIND_ANCHOR && o->total_bytes >= GW_MAPPED_WRITER_MIN_BYTES;

		err = is_large_patch ? open_filler(o) : gw_fs_resize(fs, o->data, o->total_bytes);
	}
	if (!err)
		err = gw_object_open_file(o, "fresh", GW_OPEN_CREATE, &o->fresh);
	return err;
}

/* Verifies a piece that something says is here. Whatever is wrong with it, it is then simply not here, unless memory
 * is short. */
static int revive(struct gw_object *o, uint32_t piece)
{
	int err = gw_object_check(o, piece, 0);

	return err == GW_ENOMEM ? err : 0;
}

/* The pieces that `fresh` names, as a bitmap. One that cannot be read names none. */
static void load_fresh(struct gw_object *o, uint8_t *named)
{
	struct gw_fs *fs = o->store->fs;
	uint8_t record[4];

	for (uint64_t i = 0; i < o->pieces; i++) {
		if (gw_fs_pread(fs, o->fresh, record, sizeof record, i * sizeof record))
			return;
		if (gw_le32(record) < o->pieces)
			gw_bit_set(named, gw_le32(record));
	}
}

/* What this process made it hashed just now. */
static void trust_own(struct gw_object *o, const struct gw_known *k)
{
	if (k->made_here)
		memcpy(o->proven, o->have, gw_bitmap_bytes(o->pieces));
}

/* Leaves first: the rest is verified by them. Those that `have` claims are read again too, for the memory's sake. */
static int load_pieces(struct gw_object *o)
{
	uint8_t *named = calloc(1, gw_bitmap_bytes(o->pieces));
	int err = named ? 0 : GW_ENOMEM;

	if (named)
		load_fresh(o, named);
	for (uint32_t i = 0; !err && i < o->pieces; i++) {
		if (i >= o->m.table_pieces && gw_bit(o->durable, i)) {
			gw_bit_set(o->have, i);
			o->have_count++;
		} else if (gw_bit(o->durable, i) || gw_bit(named, i)) {
			err = revive(o, i);
		}
	}
	free(named);
	return err;
}

/* A fetch does not wait for the disk to begin. The first group sync makes the folder durable, and until then the next
 * start removes it if its manifest is not whole. */
static int begin_folder(struct gw_store *s, const char *path, const void *p, size_t n, struct gw_diag *why)
{
	struct gw_publish dir;
	struct gw_file *f;
	int err = gw_publish_begin_dir(&dir, s->fs, path, NULL);

	if (err == GW_EEXIST) /* A failure has left it, with any of its files. */
		return gw_object_make_folder(s, path, p, n, why);
	if (!err)
		err = gw_publish_in_place(s->fs, dir.temp, "manifest", p, n, &f, why);
	if (err) {
		gw_publish_abort(&dir);
		return err;
	}
	gw_fs_close(s->fs, f);
	return gw_publish_reveal(&dir, why);
}

/* Its size, once its files are there: a drop may have left less than the whole. */
static void set_size(struct gw_store *s, struct gw_known *k, uint64_t bytes, struct gw_object *o)
{
	pthread_mutex_lock(&s->lock);
	s->bytes = s->bytes - k->bytes + bytes;
	k->bytes = bytes;
	k->open = o;
	pthread_mutex_unlock(&s->lock);
}

/* With s->shape. */
static int open_new(struct gw_object **out, struct gw_store *s, struct gw_known *k, const struct gw_manifest *m,
		    const void *p, size_t n, struct gw_diag *why)
{
	struct gw_object *o = NULL;
	int err = allocate(&o, s, m);

	if (err)
		goto err0;
	if (!k) {
		err = gw_store_fits(s, o->total_bytes, why);
		if (!err)
			err = begin_folder(s, o->path, p, n, why);
		if (!err)
			err = gw_store_note(s, &m->id, o->total_bytes, &k);
		if (err)
			goto err0;
	}
	o->signed_bytes = malloc(n);
	o->signed_n = n;
	err = o->signed_bytes ? open_files(o, why) : GW_ENOMEM;
	if (!err)
		err = load_pieces(o);
	if (err)
		goto err0;
	memcpy(o->signed_bytes, p, n);
	gw_object_restamp(o, 1);
	trust_own(o, k);
	o->used_at = ++s->openings;
	set_size(s, k, o->total_bytes, o);
	gw_store_close_idle(s);
	*out = o;
	return 0;
err0:
	(void)gw_diag_set(why, err, "cannot open the stored object for policy %s, version %llu: %s",
			  m->policy, (unsigned long long)m->to,
			  gw_err_text(err));
	if (o)
		destroy(o);
	return err;
}

static int open_known(struct gw_object **out, struct gw_store *s, const struct gw_manifest *m, const void *signed_bytes,
		      size_t n, int make, struct gw_diag *why)
{
	struct gw_known *k;
	struct gw_object *o = NULL;
	int err = gw_store_check_manifest(m, signed_bytes, n, why);

	if (err)
		return err;
	pthread_mutex_lock(&s->shape);
	pthread_mutex_lock(&s->lock);
	k = gw_map_get(&s->known, m->id.b, sizeof m->id.b);
	o = k ? k->open : NULL;
	if (o)
		o->refs++;
	pthread_mutex_unlock(&s->lock);
	if (!o)
		err = k || make ? open_new(&o, s, k, m, signed_bytes, n, why) : GW_ENOENT;
	pthread_mutex_unlock(&s->shape);
	if (!err)
		*out = o;
	return err;
}

int gw_object_open(struct gw_object **out, struct gw_store *s, const struct gw_manifest *m, const void *signed_bytes,
		   size_t n, struct gw_diag *why)
{
	return open_known(out, s, m, signed_bytes, n, 1, why);
}

int gw_object_find(struct gw_object **out, struct gw_store *s, const struct gw_manifest *m, const void *signed_bytes,
		   size_t n, struct gw_diag *why)
{
	return open_known(out, s, m, signed_bytes, n, 0, why);
}

void gw_object_close(struct gw_object *o)
{
	struct gw_store *s;
	struct gw_known *k;
	size_t left;

	if (!o)
		return;
	s = o->store;
	pthread_mutex_lock(&s->lock);
	left = --o->refs;
	k = gw_map_get(&s->known, o->m.id.b, sizeof o->m.id.b);
	if (!left && k && k->open == o)
		k->open = NULL;
	pthread_mutex_unlock(&s->lock);
	if (!left)
		destroy(o);
}

/* --- dropping --- */

/* From now on nobody writes into the folder. Whoever holds the object may go on reading it, so this use never ends. */
static void mark_dropped(struct gw_object *o)
{
	(void)gw_object_use(o);
	pthread_mutex_lock(&o->disk);
	pthread_mutex_lock(&o->lock);
	o->dropped = 1;
	pthread_mutex_unlock(&o->lock);
	pthread_mutex_unlock(&o->disk);
}

/* With s->shape. */
static int drop_known(struct gw_store *s, struct gw_known *k, struct gw_diag *why)
{
	char *path = gw_store_object_path(s, &k->id);
	struct gw_object *o;
	int err;

	if (!path)
		return GW_ENOMEM;
	pthread_mutex_lock(&s->lock);
	o = k->open;
	if (o)
		o->refs++;
	k->open = NULL;
	pthread_mutex_unlock(&s->lock);
	if (o)
		mark_dropped(o);
	err = gw_object_remove_files(s->fs, path);
	if (!err) {
		pthread_mutex_lock(&s->lock);
		(void)gw_map_del(&s->known, k->id.b, sizeof k->id.b);
		s->bytes -= k->bytes;
		pthread_mutex_unlock(&s->lock);
		free(k);
	} else {
		(void)gw_diag_set(why, err, "cannot remove %s: %s", path, gw_err_text(err));
	}
	gw_object_close(o);
	free(path);
	return err;
}

int gw_store_drop(struct gw_store *s, const struct gw_digest *id, struct gw_diag *why)
{
	struct gw_known *k;
	int err;

	pthread_mutex_lock(&s->shape);
	pthread_mutex_lock(&s->lock);
	k = gw_map_get(&s->known, id->b, sizeof id->b);
	pthread_mutex_unlock(&s->lock);
	err = k ? drop_known(s, k, why) : GW_ENOENT;
	pthread_mutex_unlock(&s->shape);
	return err;
}

/* --- looking --- */

const struct gw_manifest *gw_object_manifest(const struct gw_object *o)
{
	return &o->m;
}

uint32_t gw_object_pieces(const struct gw_object *o)
{
	return o->pieces;
}
