#include "daemon/attach/table_files.h"

#include <stdlib.h>
#include <string.h>

#include "base/path.h"
#include "base/publish.h"
#include "trust/manifest.h"

/* Raise the number whenever a change to export/startup.def gives the same files other settings. */
static const uint8_t magic[8] = "GWFILE1";

int gw_table_files(const struct gw_table *t, struct gw_startup *view)
{
	size_t bytes;

	view->settings = gw_table_attachment(t, &bytes);
	view->count = bytes / sizeof *view->settings;
	return view->settings != NULL;
}

int gw_table_files_set(struct gw_table *t, const struct gw_startup *files)
{
	return gw_table_attach(t, files->settings, files->count * sizeof *files->settings);
}

int gw_table_files_patched(struct gw_table *to, const struct gw_table *from, const struct gw_patch *pt,
			   struct gw_diag *why)
{
	struct gw_startup base = {0}, files;
	struct gw_patch_info info;
	int err;

	gw_patch_info(pt, &info);
	if (!info.anchor && !gw_table_files(from, &base))
		return 0;
	err = gw_startup_copy(&files, &base);
	if (!err)
		err = gw_startup_apply_patch(&files, pt, why);
	if (!err)
		err = gw_table_files_set(to, &files);
	gw_startup_free(&files);
	return err;
}

const struct gw_startup_setting *gw_table_files_differ(const struct gw_table *t, const struct gw_startup *files)
{
	struct gw_startup own;

	return gw_table_files(t, &own) && own.count ? gw_startup_difference(&own, files) : NULL;
}

/* --- On disk --- */

static char *path_of(const char *table_path)
{
	char *path = strdup(table_path);

	if (path)
		memcpy(path + strlen(path) - strlen("table"), "files", sizeof "files");
	return path;
}

static int is_sound(const struct gw_mapping *m)
{
	struct gw_digest digest;

	if (m->n < sizeof magic + sizeof digest.b || memcmp(m->p, magic, sizeof magic) != 0)
		return 0;
	gw_digest_of(m->p, m->n - sizeof digest.b, &digest);
	return !memcmp(digest.b, m->p + m->n - sizeof digest.b, sizeof digest.b);
}

void gw_table_files_read(struct gw_table *t, struct gw_fs *fs, const char *table_path)
{
	char *path = path_of(table_path);
	struct gw_mapping m;

	if (path && !gw_fs_map_path(fs, path, GW_OPEN_NOFOLLOW, &m)) {
		if (is_sound(&m))
			(void)gw_table_attach(t, m.p + sizeof magic, m.n - sizeof magic - sizeof(struct gw_digest));
		(void)gw_fs_unmap(fs, &m);
	}
	free(path);
}

int gw_table_files_write(const struct gw_table *t, struct gw_fs *fs, const char *table_path, struct gw_diag *why)
{
	struct gw_digest digest = {{0}};
	struct gw_startup files;
	struct gw_wr w;
	char *path;
	int err;

	if (!gw_table_files(t, &files))
		return 0;
	path = path_of(table_path);
	gw_wr_init(&w, SIZE_MAX);
	gw_wr_bytes(&w, magic, sizeof magic);
	gw_wr_bytes(&w, files.settings, files.count * sizeof *files.settings);
	if (!w.err)
		gw_digest_of(w.p, w.n, &digest);
	gw_wr_bytes(&w, digest.b, sizeof digest.b);
	err = !path || w.err ? GW_ENOMEM : gw_publish_bytes(fs, path, GW_PUBLISH_REPLACE, w.p, w.n, why);
	gw_wr_free(&w);
	free(path);
	return err;
}

void gw_table_files_remove(struct gw_fs *fs, const char *table_path)
{
	char *path = path_of(table_path);

	if (path)
		(void)gw_fs_unlink(fs, path);
	free(path);
}
