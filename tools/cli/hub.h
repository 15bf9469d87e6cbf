/* Lets a Hugging Face model stand for a checkpoint. The Python module godwit.hub finds or downloads it. */
#ifndef GW_TOOLS_HUB_H
#define GW_TOOLS_HUB_H

#include "tools/cli/cmd.h"

/* Replaces NAME, NAME@REVISION or a model's directory in the cache with a snapshot's path, and leaves other paths alone.
 * A name without a revision looks like a mistyped path if it has no owner, or if its owner is a directory here. It is
 * then only looked up in the cache, unless `is_surely_model` is set. */
int checkpoint_find(struct args *a, const char **path, int is_surely_model);
/* The same for an option, and for the arguments from `first` on. */
int checkpoint_option(struct args *a, const char *name);
int checkpoint_arguments(struct args *a, unsigned first);

#endif
