/* The operations of file.h on a file that is named by a directory and a name, or that is only mapped. */
#ifndef GW_BASE_PATH_H
#define GW_BASE_PATH_H

#include "base/file.h"

int gw_fs_open_in(struct gw_fs *fs, const char *dir, const char *name, unsigned flags, struct gw_file **out);
int gw_fs_stat_in(struct gw_fs *fs, const char *dir, const char *name, struct gw_stat *st);
/* A file that is not there counts as removed. */
int gw_fs_unlink_in(struct gw_fs *fs, const char *dir, const char *name);
/* `flags` are added to GW_OPEN_READ. The file does not stay open. */
int gw_fs_map_path(struct gw_fs *fs, const char *path, unsigned flags, struct gw_mapping *out);

#endif
