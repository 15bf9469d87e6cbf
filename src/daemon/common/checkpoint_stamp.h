#ifndef GW_DAEMON_CHECKPOINT_STAMP_H
#define GW_DAEMON_CHECKPOINT_STAMP_H

#include "base/file.h"

/* A hash of the inodes, sizes and times of a checkpoint's shards. While it stays the same, they need not be read again.
 */
uint64_t gw_checkpoint_stamp(struct gw_fs *fs, const char *path);

#endif
