/* Gives a checkpoint a file that its directory lacks. The directory is not written. */
#ifndef GW_WEIGHTS_CHECKPOINT_ADDITION_H
#define GW_WEIGHTS_CHECKPOINT_ADDITION_H

#include "weights/checkpoint.h"

/* Copies the name and the bytes. The checkpoint must be a directory without that file. Pointers that
 * gw_checkpoint_other() has returned become invalid. */
int gw_checkpoint_add_other(struct gw_checkpoint *c, struct gw_other_file file);

#endif
