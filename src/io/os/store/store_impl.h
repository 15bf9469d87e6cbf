/*
 * What the files of the store share; nobody else includes it.
 *
 * Locks, taken in this order: shape (opening, dropping and last close, which touch folders), disk (one group sync,
 * drop or reopening of an object at a time), lock (memory; the store's, then an object's). Only `lock` is never held over a
 * wait for the disk.
 */
#ifndef GW_IO_OS_STORE_IMPL_H
#define GW_IO_OS_STORE_IMPL_H

#include <pthread.h>
#include <stdatomic.h>
#include <string.h>

#include "base/buf.h"
#include "base/map.h"
#include "io/os/store/store.h"

/* One object on the disk, open or not. */
struct gw_known {
	struct gw_digest id;
	uint64_t bytes;
	struct gw_object *open; /* NULL while nobody holds it */
	int made_here;          /* by this process */
};

struct gw_store {
	struct gw_fs *fs;
	char *objects, *slots; /* folders */
	uint64_t max_bytes;
	pthread_mutex_t shape, lock;
	struct gw_map known; /* id -> gw_known */
	uint64_t bytes;
	_Atomic uint64_t damage;
	_Atomic uint64_t openings; /* how often an object's files were opened; it is the clock of `used_at` */
};

/* So many objects keep their files open without a need. Anchors count separately, because they are seldom read, and a
 * deleted one is the most costly to replace. A group sync is due when as many wait for one. */
enum { GW_STORE_IDLE_PATCHES = 32, GW_STORE_IDLE_ANCHORS = 8 };

enum {
	GW_PIECE_CHECKING = 0x80,
	GW_PIECE_SUSPECT = 0x40, /* a sync failed: its pages may be clean in memory and absent on the disk */
};

/* What changes when a file is written or replaced. */
struct gw_stamp {
	uint64_t inode, size, mtime_ns, ctime_ns;
};

/* A data file that lost its name while it was open. */
struct gw_lost_file {
	struct gw_lost_file *next;
	struct gw_file *file;
	int is_source; /* Its pieces are being copied. */
};

struct gw_object {
	struct gw_store *store;
	struct gw_manifest m;
	uint8_t *digests; /* m.digests points here */
	char *path;
	size_t refs; /* under the store's lock */
	struct gw_file *_Atomic data; /* replaced only with both locks; NULL while the files are closed */
	struct gw_file *filler;       /* `data` again, or NULL; see open_filler */
	struct gw_file *fresh;
	unsigned users;   /* The files stay open while there are any. */
	uint64_t used_at;
	uint32_t pieces;
	uint64_t table_at, total_bytes; /* in `data` */
	pthread_mutex_t disk, lock;
	uint8_t *have, *durable; /* bitmaps: verified; as the file `have` says */
	uint8_t *proven;         /* bitmap: those that this process held against their digests */
	uint8_t *state;          /* a byte a piece, see above */
	uint32_t have_count, fresh_count; /* verified; records in `fresh` */
	uint64_t fresh_bytes, fresh_since_ns;
	uint8_t *table; /* the piece table; whole when all its leaves are in `have`. NULL where digests are inline */
	int dropped;
	int is_manifest_durable; /* with its folder; under `disk` */
	atomic_uint writers; /* threads that are writing a piece */
	/* of audit.c */
	uint8_t *signed_bytes;
	size_t signed_n;
	struct gw_stamp stamp, manifest_stamp; /* the first is that of `data`, while the object is complete */
	struct gw_lost_file *lost;
	uint32_t unaudited; /* pieces at the end that are still to be verified */
	uint64_t proven_since_ns;
	atomic_int was_damaged;
};

static inline struct gw_stamp gw_stamp_of(const struct gw_stat *st)
{
	return (struct gw_stamp){st->inode, st->size, st->mtime_ns, st->ctime_ns};
}

static inline int gw_stamp_matches(const struct gw_stamp *stamp, const struct gw_stat *st)
{
	const struct gw_stamp now = gw_stamp_of(st);

	return !memcmp(&now, stamp, sizeof now);
}

static inline int gw_bit(const uint8_t *map, uint32_t i)
{
	return map[i / 8] >> (i % 8) & 1;
}

static inline void gw_bit_set(uint8_t *map, uint32_t i)
{
	map[i / 8] = (uint8_t)(map[i / 8] | 1u << (i % 8));
}

static inline void gw_bit_clear(uint8_t *map, uint32_t i)
{
	map[i / 8] = (uint8_t)(map[i / 8] & ~(1u << (i % 8)));
}

static inline size_t gw_bitmap_bytes(uint32_t pieces)
{
	return ((size_t)pieces + 7) / 8;
}

/* Where the piece table begins, and all bytes of `data`; GW_EOVERFLOW. */
int gw_store_layout(const struct gw_manifest *m, uint64_t *table_at, uint64_t *total);
/* Whether m and its bytes belong together and are of a size that is dealt with. */
int gw_store_check_manifest(const struct gw_manifest *m, const void *signed_bytes, size_t n, struct gw_diag *why);
/* objects/<id>, malloced. */
char *gw_store_object_path(const struct gw_store *s, const struct gw_digest *id);
/* Room for one more object of that size? */
int gw_store_fits(struct gw_store *s, uint64_t bytes, struct gw_diag *why);
/* Notes a new object; on failure nothing changed. */
int gw_store_note(struct gw_store *s, const struct gw_digest *id, uint64_t bytes, struct gw_known **out);
/* A whole small file, malloced: GW_ELIMIT over max. */
int gw_store_read_file(struct gw_fs *fs, const char *path, size_t max, uint8_t **p, size_t *n);

/* The file `have`. Load: GW_ENOENT, or GW_EMALFORMED and GW_EDIGEST for one that is not to be believed. */
int gw_have_save(struct gw_fs *fs, const char *folder, const struct gw_digest *id, uint32_t pieces,
		 const uint8_t *bitmap, struct gw_diag *why);
/* The bytes of that file. The caller frees w, also after an error. */
int gw_have_encode(struct gw_wr *w, const struct gw_digest *id, uint32_t pieces, const uint8_t *bitmap);
int gw_have_load(struct gw_fs *fs, const char *folder, const struct gw_digest *id, uint32_t pieces, uint8_t *bitmap);

/* Removes the files of an object's folder and the folder; what is gone already does not matter. In an order that
 * leaves nothing to be believed: `have` goes first. */
int gw_object_remove_files(struct gw_fs *fs, const char *folder);
/* Makes the object's folder, if it is not there, and writes the manifest into it. */
int gw_object_make_folder(struct gw_store *s, const char *path, const void *p, size_t n, struct gw_diag *why);
uint64_t gw_object_piece_at(const struct gw_object *o, uint32_t piece);
/* During a use. Reads a piece, and forgets it if it does not match its digest: GW_EDIGEST. */
int gw_object_prove(struct gw_object *o, uint32_t piece);
/* With o->lock. The piece no longer counts as verified. */
void gw_object_unmark(struct gw_object *o, uint32_t piece);
/* With o->lock. Writes `fresh` and its counts again, from the bitmaps. */
void gw_object_renew_fresh(struct gw_object *o);
/* With o->lock. The piece is damaged. */
void gw_object_lose_piece(struct gw_object *o, uint32_t piece);
/* With o->lock. No piece is sent before it is verified again, and the next audits verify them all. */
void gw_object_suspect(struct gw_object *o);
/* With o->lock. Notes the stamp of a complete object. Unless it may differ, a change makes the object suspect. */
void gw_object_restamp(struct gw_object *o, int may_differ);

/* With o->disk. The file `data` is gone or is another one, so the object goes on with an empty one. */
int gw_object_replace_data(struct gw_object *o, struct gw_diag *why);
/* With o->disk. Writes the folder and the manifest again if they are gone or damaged. */
int gw_object_restore_manifest(struct gw_object *o, struct gw_diag *why);

/* --- descriptors.c --- */

/* With no lock. Opens the object's files if they are closed, and keeps them open until gw_object_end_use. If `data` was
 * deleted meanwhile, the object has lost all pieces when this returns. */
int gw_object_use(struct gw_object *o);
/* The same for files that are open, without counting as a recent use. Returns 0 if they are closed. */
int gw_object_use_if_open(struct gw_object *o);
void gw_object_end_use(struct gw_object *o);
/* Opens `data` or `fresh`, which `flags` may create. */
int gw_object_open_file(struct gw_object *o, const char *name, unsigned flags, struct gw_file **out);
/* With no lock but `shape`. Closes the files of the least recently used objects that exceed the limits above. */
void gw_store_close_idle(struct gw_store *s);
/* The last reference is gone. */
void gw_object_close_files(struct gw_object *o);

#endif
