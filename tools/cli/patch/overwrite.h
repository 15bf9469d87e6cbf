/* `godwit diff --overwrite`: a checkpoint with other bytes, without a copy of it. */
#ifndef GW_TOOLS_PATCH_OVERWRITE_H
#define GW_TOOLS_PATCH_OVERWRITE_H

#include <jansson.h>

#include "patch/codec/tile.h"
#include "weights/checkpoint.h"

/*
 * `file` holds a JSON object such as {"TENSOR": [[OFFSET, "HEX"]]}. Each pair replaces up to 64 bytes of the tensor.
 * Only this process sees the new bytes, which cost it one page of memory for each page that they touch. The checkpoint
 * must have been opened on the system's own files, and gw_checkpoint_shed would undo the changes.
 *
 * An item {"one_in": N, "seed": S} in place of a pair is left to overwrite_scattered, and costs no memory. The caller
 * releases *out, which is the file's object, also after an error.
 */
int overwrite_in_memory(const struct gw_checkpoint *c, const char *file, json_t **out, struct gw_diag *why);

/* For gw_diff_options.alter. `ctx` is an array of the old and the new version's objects, each of which may be NULL. */
const uint8_t *overwrite_scattered(void *ctx, int is_new, const struct gw_tensor *t, const struct gw_tile_rect *tile,
				   const uint8_t *bits, uint8_t *room);

#endif
