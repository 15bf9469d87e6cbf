/*
 * What makes patch files, whatever the bits come from: diff.c plans for two checkpoints, fold.c for
 * a base and what followed, assembly.c for what ranks put. diff_pair.c finds companions, diff_sample.c learns the models from a sample, diff_write.c goes through all tiles
 * once, codes and writes.
 */
#ifndef GW_PATCH_DIFF_INSIDE_H
#define GW_PATCH_DIFF_INSIDE_H

#include "base/publish.h"
#include "patch/diff/diff.h"
#include "patch/codec/inside.h"
#include "patch/diff/scan.h"

/* Pieces begin at a multiple of this many rows or elements, so that their checksums add up to that of the tile. */
enum { GW_PIECE_UNIT = 8 };

struct gw_diff;
struct gw_diff_worker;

/* A name of either version. old or new_ is NULL where it has none. */
struct gw_diff_row {
	const struct gw_tensor *old, *new_; /* where the source has no bytes in memory, p is NULL */
	struct gw_tiling tiling;            /* of new_, or of old */
	unsigned axis;
	enum gw_patch_tensor_kind kind; /* CHANGED also where nothing changed: then changed is 0 */
	uint64_t elements, changed;
	uint64_t unowned; /* elements that a rank cannot sample */
	uint64_t print_old[2], print_new[2];
	struct gw_non_finite non_finite;
	uint64_t bodies_at, bodies_bytes; /* that the source keeps, in the patch */
	uint32_t lengths_end;		  /* of its bodies' lengths, among those of all rows */
	uint32_t item; /* the source's */
	struct gw_diff_row *companion; /* patch/codec/companion.h, or NULL */
	unsigned rule;                 /* by which it is */
	int heated;
	int is_coded_elsewhere; /* No tile is coded here, so the row is never heated. */
	struct gw_diff_row *next_cold; /* in the diff's queue */
	struct gw_hot *hot; /* what changes of the companion, while the row is at hand; NULL: nothing does */
};

/* Bytes that travel whole, or are those of the base. */
struct gw_diff_stored {
	const char *name;
	uint64_t bytes;
	int fresh;
	uint8_t digest[GW_FILE_DIGEST_BYTES];
	const uint8_t *p; /* where the source has them in memory */
};

/* A file of either version. A checkpoint that is a single file has one shard, GW_PATCH_SINGLE. */
struct gw_diff_file {
	struct gw_diff_stored is; /* OTHER: the file; SHARD: the header */
	enum gw_patch_file_kind kind;
	uint64_t data_bytes;
	struct gw_diff_stored *carried; /* rising names; malloced */
	uint32_t carried_count;
};

/* Room for bits that are no stretch of memory as they are. Each holds a tile. */
struct gw_diff_room {
	uint8_t *old, *new_bits;
};

/* Who knows the bits. A non-zero return ends the diff; `tile` and `chunk` run on workers, the others on the caller. */
struct gw_diff_source {
	void *ctx;
	/* Old and new elements of a tile of a CHANGED row, row by row without holes: in the room or elsewhere. The same
	 * pointer twice: nothing changed. */
	int (*tile)(void *ctx, const struct gw_diff_row *r, uint32_t tile, unsigned worker, struct gw_diff_room *room,
		    const uint8_t **old, const uint8_t **new_bits);
	/* n bytes at `at` of the new tensor of a WHOLE row. */
	int (*chunk)(void *ctx, const struct gw_diff_row *r, uint64_t at, size_t n, unsigned worker,
		     struct gw_diff_room *room, const uint8_t **p);
	/* For a source that holds only some tensors at a time, and otherwise NULL. `want` names a row that the next round of
	 * the pool will read, and returns whether the round should end with that row. `load` comes before each round. */
	int (*want)(void *ctx, const struct gw_diff_row *r);
	int (*load)(void *ctx);
	/* The bytes of what is fresh: of a file (carried NULL) or of a tensor it carries, valid until the next call. NULL:
	 * they are at p. */
	int (*stored)(void *ctx, const struct gw_diff_file *f, const struct gw_diff_stored *carried, const uint8_t **p);
	/* When all is read: whether it can be believed. The report is complete, but for patch_bytes. */
	int (*check)(void *ctx, struct gw_diff *d);
	/* A source that knows the changes has these two in place of `tile`. The first writes places and new bits to
	 * w->changes. The second sets *old to NULL if the source lacks the tile's old bits. */
	int (*changes)(void *ctx, const struct gw_diff_row *r, uint32_t tile, struct gw_diff_worker *w, size_t *n);
	int (*old)(void *ctx, const struct gw_diff_row *r, uint32_t tile, uint8_t *room, const uint8_t **old);
	/* For gw_diff_code_band: returns the tile's first old element, if its rows lie in memory *pitch bytes apart, and
	 * otherwise NULL. Whoever reads them there gives their gw_scan_sum to `verify`, unless that is NULL. `old` does so itself. */
	const uint8_t *(*place)(void *ctx, const struct gw_diff_row *r, uint32_t tile, uint64_t *pitch);
	int (*verify)(void *ctx, const struct gw_diff_row *r, uint32_t tile, uint64_t checksum);
};

/* Scratch of one worker. */
struct gw_diff_worker {
	struct gw_packer *packer;
	struct gw_changes_buf changes;
	struct gw_changes_buf band; /* the changes of the tiles that are encoded together */
	struct gw_diff_room room;
	uint8_t *body;
	uint64_t hot[GW_TILE_ELEMENTS_MAX / 64];
	struct gw_sample *sample[GW_PATCH_DTYPES];
};

/* What is kept of a coded tile, beside its body. */
struct gw_diff_coded {
	uint32_t size, changed;
	uint64_t print_change[2]; /* what the tensor's fingerprint gains */
	struct gw_non_finite non_finite;
};

struct gw_diff {
	const struct gw_diff_source *source;
	struct gw_pool *pool;
	const struct gw_diff_options *opt;
	int anchor;
	struct gw_diff_row *rows; /* rising names */
	uint32_t row_count;
	struct gw_diff_file *files; /* rising names */
	uint32_t file_count;
	struct gw_diff_worker *workers; /* pool->width */
	struct gw_model *model[GW_PATCH_DTYPES];
	struct gw_diff_row *cold; /* rows that wait for gw_diff_heat_queued */
	/* For a source that keeps the bodies, so that the file gets a hole: `code` makes the bodies of a band, unless its row is
	 * coded elsewhere, and `coded` describes one. ctx is the source's. Both fingerprints of each row begin as its old
	 * one, and base_print is that of the old model. */
	int (*code)(void *ctx, const struct gw_diff_row *r, uint32_t band, unsigned worker);
	const struct gw_diff_coded *(*coded)(void *ctx, const struct gw_diff_row *r, uint32_t tile);
	const uint64_t *base_print;
	int has_old_bits; /* The source's `changes` writes those too, and they differ from the new ones. */
	struct gw_diff_report report;
	struct gw_diag *why;
};

/* Fills a row from what it is in each version (NULL: nothing there), and counts it in the report. */
int gw_diff_plan_row(struct gw_diff *d, struct gw_diff_row *r, const struct gw_tensor *old, const struct gw_tensor *new_,
		     unsigned axis);
/* The axis that the options name, or that names give. */
unsigned gw_diff_axis(const struct gw_diff *d, const struct gw_tensor *tensors, uint32_t count, uint32_t i);
/* The files of a checkpoint; they point into it. */
int gw_diff_plan_files(struct gw_diff *d, const struct gw_checkpoint *c, int with_digests);
/* Runs a diff whose files, pool and options are set as an anchor of these tensors, to the target of its options. */
int gw_diff_anchor(struct gw_diff *d, const struct gw_checkpoint *tensors, struct gw_fs *fs);
/* Sorts the files and what they carry, with the comparison below. */
void gw_diff_sort_files(struct gw_diff *d);
int gw_diff_by_name(const void *a, const void *b);

/* All that follows a plan: sample, pass, tables, publication. Messages are set. */
int gw_diff_run(struct gw_diff *d, struct gw_fs *fs, const char *path);
/* Its first step, for who takes the others one by one: the workers. */
int gw_diff_equip(struct gw_diff *d);
/* Frees the workers' memory on the pool, which is quicker than leaving it to gw_diff_free. */
void gw_diff_dismiss(struct gw_diff *d, struct gw_pool *on);
void gw_diff_free(struct gw_diff *d);

/* What came of a tile. */
struct gw_diff_tile {
	struct gw_tile_rect rect;
	unsigned width;
	const uint8_t *old, *new_bits;
	const uint64_t *hot;
	struct gw_tile_changes changes;
};
/* Gets a tile's bits from the source and compares them. gw_diff_look does both. */
int gw_diff_fetch(struct gw_diff *d, const struct gw_diff_row *r, uint32_t tile, unsigned worker,
		  struct gw_diff_tile *out);
void gw_diff_compare(struct gw_diff *d, unsigned worker, struct gw_diff_tile *t);
int gw_diff_look(struct gw_diff *d, const struct gw_diff_row *r, uint32_t tile, unsigned worker, int needs_tile,
		 struct gw_diff_tile *out);
/* What gw_diff_look does for a source that knows the changes. Without old bits, only the changes' places count.
 * Unless it `needs_tile`, it leaves out->old NULL if it can. */
int gw_diff_look_known(struct gw_diff *d, const struct gw_diff_row *r, uint32_t tile, unsigned worker, int needs_tile,
		       struct gw_diff_tile *out);
/* Encodes some tiles of one band of such a source, whose numbers rise. The sink gets the body of each that changes, in any order.
 * If the source has `verify`, the others are verified too. */
struct gw_diff_tiles {
	unsigned count;
	uint32_t tiles[GW_BAND_TILES_MAX];
};
struct gw_diff_sink {
	int (*take)(void *ctx, uint32_t tile, const struct gw_diff_coded *coded, const uint8_t *body);
	void *ctx;
	int (*take_changes)(void *ctx, uint32_t tile, const struct gw_tile_changes *c); /* only for gw_diff_compare_band */
};
int gw_diff_code_band(struct gw_diff *d, const struct gw_diff_row *r, const struct gw_diff_tiles *band, unsigned worker,
		      const struct gw_diff_sink *sink);
/* Finds the changes of a band while it encodes and verifies it. Its old bits are in r->old->p, and `new_bits` is the whole new
 * tensor. Returns 1, an error, or 0 if the band does not consist of floats with few changes. The caller then forgets what the sink
 * has got, and compares the band itself. */
int gw_diff_compare_band(struct gw_diff *d, const struct gw_diff_row *r, const struct gw_tile_band *band, const uint8_t *new_bits,
			 unsigned worker, const struct gw_diff_sink *sink);
/* What gw_diff_code_band does for a tile that it cannot read in place, or whose changes are many or out of order. It encodes a
 * copy of the tile into the worker's body. */
int gw_diff_code_known(struct gw_diff *d, const struct gw_diff_row *r, uint32_t tile, unsigned worker,
		       struct gw_diff_coded *out);
/* Describes a tile whose body has that size. */
void gw_diff_describe(const struct gw_diff_row *r, const struct gw_diff_tile *t, size_t size, struct gw_diff_coded *out);
/* Its part of the tensor's new fingerprint, from that of the old one and the changes. */
void gw_diff_sum_new(const struct gw_diff_tile *t, const uint64_t print_old[2], uint64_t print_new[2]);

/* Finds companions, when all rows are planned. */
void gw_diff_pair(struct gw_diff *d);
/* gw_diff_heat queues a row, and gw_diff_heat_queued makes row->hot of all queued rows in one round of the pool. Both run
 * on the caller, before the rows' tiles are looked at. gw_diff_heat_queued first has the source load what is wanted. */
void gw_diff_heat(struct gw_diff *d, struct gw_diff_row *r);
int gw_diff_heat_queued(struct gw_diff *d);
void gw_diff_cool(struct gw_diff_row *r);

/* The models, from a sample of the tiles. */
int gw_diff_learn(struct gw_diff *d);
/* Bodies, tables, header, in that order, into an empty file. */
int gw_diff_write(struct gw_diff *d, struct gw_fs *fs, struct gw_file *f);
/* Calls the source's `want`, if it has one. */
static inline int gw_diff_want(const struct gw_diff *d, const struct gw_diff_row *r)
{
	return r && d->source->want && d->source->want(d->source->ctx, r);
}
/* Who watches, or NULL. */
static inline struct gw_progress *gw_diff_watch(const struct gw_diff *d)
{
	return d->opt ? d->opt->watch : NULL;
}

#endif
