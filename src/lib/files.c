/* A copy of the files that the engine was started with, for the daemon (proto/ATTACH.md, "Start-up files"). */
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/publish.h"
#include "io/os/files/fs_os.h"
#include "lib/object.h"
#include "weights/checkpoint.h"
#include "weights/selection.h"

struct listing {
	struct godwit_engine *e;
	struct gw_fs *fs;
	const char *directory;
};

static int is_weights(const char *name)
{
	const char *extension = strrchr(name, '.');

	return extension && !strcmp(extension, ".safetensors");
}

static int copy_open_file(const struct listing *l, const char *name, struct gw_file *f)
{
	struct gw_wr *w = &l->e->files;
	struct gw_stat st;
	uint8_t *content;
	int err = gw_fs_fstat(l->fs, f, &st);

	if (err || st.size > GW_OTHER_FILE_MAX)
		return err;
	gw_wr_u8(w, (uint8_t)strlen(name));
	gw_wr_bytes(w, name, strlen(name));
	gw_wr_u32(w, (uint32_t)st.size);
	content = gw_wr_reserve(w, (size_t)st.size);
	return w->err || !st.size ? w->err : gw_fs_pread(l->fs, f, content, (size_t)st.size, 0);
}

/* A file that this process cannot read has not been read by the engine either. */
static int copy_file(void *ctx, const char *name)
{
	const struct listing *l = ctx;
	char *path = gw_path_join(l->directory, name);
	struct gw_file *f;
	struct stat st;
	int err = path ? 0 : GW_ENOMEM;

	if (!err && !is_weights(name) && !gw_selection_is_litter(name) && !stat(path, &st) && S_ISREG(st.st_mode)) {
		err = gw_fs_open(l->fs, path, GW_OPEN_READ, &f);
		if (!err) {
			err = copy_open_file(l, name, f);
			gw_fs_close(l->fs, f);
		}
	}
	if (err && err != GW_EACCESS)
		(void)gw_diag_set(&l->e->why, err, "cannot read %s/%s: %s", l->directory, name, gw_err_text(err));
	free(path);
	return err == GW_EACCESS ? 0 : err;
}

int godwit_engine_add_directory(struct godwit_engine *e, const char *path)
{
	struct listing l = {e, gw_fs_os(), path};
	const size_t before = e->files.n;
	int err;

	e->why.text[0] = 0;
	if (!path || e->client)
		return gw_diag_set(&e->why, path ? GW_ESTATE : GW_EINVAL, "name a directory, before attaching");
	e->files.max = SIZE_MAX;
	err = gw_fs_list(l.fs, path, copy_file, &l);
	gw_wr_u8(&e->files, 0);
	if (!err && !e->files.err)
		return 0;
	err = err ? err : e->files.err;
	e->files.n = before;
	e->files.err = 0;
	return e->why.text[0] ? err : gw_diag_set(&e->why, err, "cannot read %s: %s", path, gw_err_text(err));
}

int gw_lib_files_share(const struct godwit_engine *e, int *fd)
{
	struct gw_shm memory = {0};
	const int err = gw_shm_new("godwit-files", e->files.n, fd, &memory);

	if (err)
		return err;
	memcpy(memory.p, e->files.p, e->files.n);
	return gw_shm_unmap(&memory);
}
