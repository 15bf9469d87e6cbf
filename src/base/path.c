#include "base/path.h"

#include <stdlib.h>

#include "base/publish.h"

int gw_fs_open_in(struct gw_fs *fs, const char *dir, const char *name, unsigned flags, struct gw_file **out)
{
	char *path = gw_path_join(dir, name);
	const int err = path ? gw_fs_open(fs, path, flags, out) : GW_ENOMEM;

	free(path);
	return err;
}

int gw_fs_stat_in(struct gw_fs *fs, const char *dir, const char *name, struct gw_stat *st)
{
	char *path = gw_path_join(dir, name);
	const int err = path ? gw_fs_stat(fs, path, st) : GW_ENOMEM;

	free(path);
	return err;
}

int gw_fs_unlink_in(struct gw_fs *fs, const char *dir, const char *name)
{
	char *path = gw_path_join(dir, name);
	const int err = path ? gw_fs_unlink(fs, path) : GW_ENOMEM;

	free(path);
	return err == GW_ENOENT ? 0 : err;
}

int gw_fs_map_path(struct gw_fs *fs, const char *path, unsigned flags, struct gw_mapping *out)
{
	struct gw_file *f;
	int err = gw_fs_open(fs, path, GW_OPEN_READ | flags, &f);

	if (err)
		return err;
	err = gw_fs_map(fs, f, out);
	gw_fs_close(fs, f);
	return err;
}
