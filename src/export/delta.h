/*
 * The delta layout of slime and Miles: proto/FOLDERS.md, "Deltas". Source: slime/utils/disk_delta.py and
 * update_weight_from_disk_delta.py of THUDM/slime; miles/utils/disk_delta.py of radixark/miles.
 *
 * All bytes are hostile. Memory is that of two zstd streams, whatever a frame claims; time is bounded by the sizes of
 * frame and tensor.
 */
#ifndef GW_EXPORT_DELTA_H
#define GW_EXPORT_DELTA_H

#include "base/pool.h"
#include "weights/checkpoint.h"

enum gw_delta_encoding { GW_DELTA_NONE, GW_DELTA_XOR, GW_DELTA_OVERWRITE };
enum gw_delta_checksum { GW_DELTA_XXH3_128, GW_DELTA_ADLER32 };
enum { GW_DELTA_SUM_CHARS = 33 };

struct gw_delta {
	enum gw_delta_encoding encoding; /* NONE: the index is that of a full checkpoint */
	enum gw_delta_checksum checksum;
	uint64_t version, base_version; /* base_version < version */
	size_t tensors;
};

/* Of the bytes of an index. GW_EUNSUP names an encoding, compression or checksum that is not known here. */
int gw_delta_parse(struct gw_delta *out, const void *index, size_t n, struct gw_diag *why);

struct gw_delta_tensor {
	const uint8_t *frame; /* NULL: nothing is changed, the old bytes must have the checksum */
	size_t frame_bytes;
	const uint8_t *old;
	uint64_t bytes;
	char sum[GW_DELTA_SUM_CHARS]; /* of the new bytes, as the layout spells it */
	/* Gets the new bytes in order; they count only once decode has returned 0. Not called without a frame. */
	int (*put)(void *ctx, uint64_t at, const uint8_t *p, size_t n);
	void *ctx;
};

/* GW_EDIGEST: well-formed, but what comes out has another checksum. */
int gw_delta_decode(const struct gw_delta *d, const struct gw_delta_tensor *t, struct gw_diag *why);

/* --- delta_folder.c --- */

/* Reads the index at path. A file, and a folder without an index, are GW_DELTA_NONE. */
int gw_delta_read(struct gw_delta *out, struct gw_fs *fs, const char *path, struct gw_diag *why);

/* Gives the sink the new bytes of all tensors of `frames`. Without a sink: checks that `base` holds them already. Errors
 * name the tensor. */
int gw_delta_expand(const struct gw_delta *d, const struct gw_checkpoint *frames, const struct gw_checkpoint *base,
		    const struct gw_tensor_sink *sink, struct gw_pool *pool, struct gw_diag *why);

#endif
