/* `godwit diff --overwrite`: a checkpoint with a few other bytes, without a copy of it. */
#ifndef GW_TOOLS_PATCH_OVERWRITE_H
#define GW_TOOLS_PATCH_OVERWRITE_H

#include "weights/checkpoint.h"

/*
 * `file` holds a JSON object such as {"TENSOR": [[OFFSET, "HEX"]]}. Each pair replaces up to 64 bytes of the tensor.
 * Only this process sees the new bytes, which cost it one page of memory for each page that they touch. The checkpoint
 * must have been opened on the system's own files, and gw_checkpoint_shed would undo the changes.
 */
int overwrite_in_memory(const struct gw_checkpoint *c, const char *file, struct gw_diag *why);

#endif
