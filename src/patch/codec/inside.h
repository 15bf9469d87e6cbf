/*
 * What the patch layer's own files share: the fixed numbers of the format (proto/PATCH.md) and the inside of an
 * open patch.
 */
#ifndef GW_PATCH_INSIDE_H
#define GW_PATCH_INSIDE_H

#include "base/arena.h"
#include "base/buf.h"
#include "base/num.h"
#include "patch/codec/body.h"
#include "patch/codec/coder.h"
#include "patch/codec/patch.h"

enum {
	GW_PATCH_VERSION = 1,
	GW_PATCH_VERSION_COMPACT = 2,
	GW_PATCH_FROM_NOTHING = 1, /* flag */
	GW_PATCH_HEADER = 128,     /* bytes */
	GW_PATCH_DIGESTED = 96,    /* bytes of the header that are under the digest, which follows them */
	GW_PATCH_DTYPES = 32,      /* above all numbers in dtype.def */
	GW_PATCH_RANK_MAX = 32,
	GW_PATCH_SLICES_MAX = 64, /* of the table of tensors, which are read side by side */
	GW_FILE_NAME_MAX = 255,
	GW_PATCH_OTHER_MAX = 64 * 1024 * 1024,
	GW_PATCH_SHARD_HEADER_MAX = 100 * 1000 * 1000 + 8,
};

/* The shard of a checkpoint that is a single file. */
#define GW_PATCH_SINGLE "model.safetensors"

struct gw_patch {
	const uint8_t *p;
	size_t n;
	struct gw_patch_info info;
	struct gw_arena arena, slice_arenas[GW_PATCH_SLICES_MAX];
	struct gw_patch_tensor *tensors;
	struct gw_patch_file *files;
	struct gw_model *model[GW_PATCH_DTYPES];
	struct gw_patch *const *parts; /* of a joined patch */
	uint32_t part_count;
};

/* What the header says, and the tables need. */
struct gw_patch_counts {
	uint32_t tensors, files, models;
	uint64_t changed;
};

/* Checks the digest of the header and the tables, and fills models, tensors and files. The bodies end at tables_at. */
int gw_patch_read_tables(struct gw_patch *pt, const struct gw_patch_counts *counts, uint64_t tables_at,
			 struct gw_pool *pool, struct gw_diag *why);

const struct gw_patch_carried *gw_patch_find_carried(const struct gw_patch_file *f, const char *name);

/* Like gw_tile_decode, for a body outside its patch. `m` is the patch's model for that dtype, or NULL. */
int gw_body_decode(struct gw_tile_decoder *d, const struct gw_model *m, const uint8_t *body, size_t bytes,
		   const struct gw_tile_rect *r, unsigned width, const void *old, const uint64_t *hot,
		   struct gw_tile_changes *out);

/* Chunks of a blob of so many bytes. */
static inline uint64_t gw_patch_chunks(uint64_t bytes)
{
	return gw_div_up(bytes, GW_PATCH_CHUNK);
}

/* Bytes of chunk i of it. */
static inline size_t gw_patch_chunk_bytes(uint64_t bytes, uint64_t i)
{
	return (size_t)gw_min_u64(GW_PATCH_CHUNK, bytes - i * GW_PATCH_CHUNK);
}

#endif
