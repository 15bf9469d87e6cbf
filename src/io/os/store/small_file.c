/* Reads the small files of the store. */
#include <stdlib.h>

#include "io/os/store/store_impl.h"

int gw_store_read_file(struct gw_fs *fs, const char *path, size_t max, uint8_t **p, size_t *n)
{
	struct gw_file *f;
	struct gw_stat st;
	int err = gw_fs_open(fs, path, GW_OPEN_READ | GW_OPEN_NOFOLLOW, &f);

	*p = NULL;
	if (err)
		return err;
	err = gw_fs_fstat(fs, f, &st);
	if (!err && st.type != GW_FILE_REGULAR)
		err = GW_EINVAL;
	if (!err && st.size > max)
		err = GW_ELIMIT;
	if (!err) {
		*n = (size_t)st.size;
		*p = malloc(*n ? *n : 1);
		err = *p ? gw_fs_pread(fs, f, *p, *n, 0) : GW_ENOMEM;
	}
	gw_fs_close(fs, f);
	if (err) {
		free(*p);
		*p = NULL;
	}
	return err;
}
