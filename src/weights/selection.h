/*
 * What each file in a user's checkpoint directory is, judged by its name (proto/FOLDERS.md, "Which files are read").
 */
#ifndef GW_WEIGHTS_SELECTION_H
#define GW_WEIGHTS_SELECTION_H

#include <stddef.h>

/* The remedy for a file or checkpoint that is incomplete. */
#define GW_FETCH_AGAIN "wait until the save or download has finished, or repeat it"

/* Whether it is trainer state, weights in a format other than safetensors, a hidden file or a temporary file. */
int gw_selection_is_litter(const char *name);

/* Whether it belongs to the copy of the weights in Mistral's own format. */
int gw_selection_is_consolidated(const char *name);

/* Whether it is named like one of a series of shards, such as model-00001-of-00004.safetensors. */
int gw_selection_is_numbered(const char *name);

/* The names that were left out, collected for one line of text. A zeroed structure is empty. */
struct gw_left_out {
	unsigned count, named;
	int other_format, directories; /* whether weights in another format, or visible directories, are among them */
	char names[96];
	char line[128]; /* "left out a, b/ and 3 more", or empty */
};

void gw_left_out_add(struct gw_left_out *l, const char *name, int is_directory);

#endif
