/*
 * The files of a checkpoint directory that are to be read. Symbolic links to files are followed.
 */
#ifndef GW_WEIGHTS_LISTING_H
#define GW_WEIGHTS_LISTING_H

#include "base/file.h"
#include "weights/selection.h"

struct gw_listing {
	struct gw_fs *fs;
	const char *dir;
	/* If NULL, every entry is taken, and one that is not a file is an error. Otherwise litter and whatever is not
	 * a file go to left_out, except for the files for which this function returns true. */
	int (*also)(const void *ctx, const char *name);
	const void *also_ctx;
	struct gw_left_out *left_out;
	int (*take)(void *ctx, const char *name);
	void *take_ctx;
	struct gw_diag *why;
};

/* Calls `take` in bytewise order of names. */
int gw_listing_run(struct gw_listing *l);

/* Like gw_fs_stat, but for what a symbolic link points to. Only `type` is set if that is a directory. */
int gw_listing_stat(struct gw_fs *fs, const char *path, struct gw_stat *st);

int gw_listing_is_shard(const char *name);

#endif
