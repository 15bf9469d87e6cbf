#include "weights/listing.h"

#include <stdlib.h>
#include <string.h>

#include "base/path.h"
#include "base/publish.h"
#include "base/refusal.h"
#include "base/utf8.h"

enum { READABLE_BY_ALL = 0004 };

int gw_listing_is_shard(const char *name)
{
	static const char suffix[] = ".safetensors";
	size_t n = strlen(name), m = sizeof suffix - 1;

	return n > m && !strcmp(name + n - m, suffix);
}

static int stat_target(struct gw_fs *fs, const char *path, struct gw_stat *st)
{
	int err = gw_fs_stat_in(fs, path, ".", st);
	struct gw_file *file;

	if (!err || err == GW_ENOMEM)
		return err;
	err = gw_fs_open(fs, path, GW_OPEN_READ, &file);
	if (err)
		return err;
	err = gw_fs_fstat(fs, file, st);
	gw_fs_close(fs, file);
	return err;
}

int gw_listing_stat(struct gw_fs *fs, const char *path, struct gw_stat *st)
{
	int err = gw_fs_stat(fs, path, st);

	return !err && st->type == GW_FILE_LINK ? stat_target(fs, path, st) : err;
}

/* The daemon can read files that the author of a directory cannot, such as its keys. A link must not publish them. */
static int follow(const struct gw_listing *l, const char *path, struct gw_stat *st)
{
	uint32_t author = st->owner;
	int err = stat_target(l->fs, path, st);
	char from[GW_USER_TEXT], to[GW_USER_TEXT];

	if (err == GW_ENOENT)
		return gw_diag_set(
			l->why, err,
			"%s is a symbolic link whose target does not exist; download the file again, or copy or "
			"mount the target too (for the Hugging Face cache, the blobs directory)",
			path);
	if (err)
		return gw_diag_set(l->why, err, "%s is a symbolic link whose target cannot be read: %s", path,
				   gw_err_text(err));
	if (st->type == GW_FILE_REGULAR && author && author != st->owner && !(st->mode & READABLE_BY_ALL))
		return gw_diag_set(l->why, GW_EINVAL,
				   "%s is a symbolic link from %s to a private file of %s; replace the link "
				   "with a copy",
				   path, gw_user_text(from, author), gw_user_text(to, st->owner));
	return 0;
}

static int check_file(const struct gw_listing *l, const char *name, const struct gw_stat *st)
{
	char clean[256];

	(void)gw_utf8_clean(clean, sizeof clean, name);
	if (!gw_utf8_ok(name, strlen(name)))
		return gw_diag_set(l->why, GW_EINVAL, "%s/%s: the file name is not UTF-8; rename the file", l->dir,
				   clean);
	if (st->type == GW_FILE_DIR)
		return gw_diag_set(l->why, GW_EINVAL,
				   "%s/%s is a directory, but a checkpoint that is taken file for file may not have "
				   "subdirectories; move it elsewhere",
				   l->dir, clean);
	if (st->type != GW_FILE_REGULAR)
		return gw_diag_set(l->why, GW_EINVAL, "%s/%s is not a regular file; move it out of the checkpoint",
				   l->dir, clean);
	return 0;
}

static int list_entry(void *ctx, const char *name)
{
	const struct gw_listing *l = ctx;
	int litter = l->also && gw_selection_is_litter(name) && !l->also(l->also_ctx, name);
	char *path = gw_path_join(l->dir, name);
	struct gw_stat st = {0};
	int err = path ? gw_fs_stat(l->fs, path, &st) : GW_ENOMEM;

	if (!err && !litter && st.type == GW_FILE_LINK)
		err = follow(l, path, &st);
	free(path);
	if (litter && err == GW_ENOENT) /* A temporary file has been renamed since the directory was listed. */
		return 0;
	if (err)
		return gw_diag_set(l->why, err, "%s/%s: %s", l->dir, name, gw_err_text(err));
	if (litter || (l->also && st.type != GW_FILE_REGULAR && !gw_listing_is_shard(name))) {
		gw_left_out_add(l->left_out, name, st.type == GW_FILE_DIR);
		return 0;
	}
	err = check_file(l, name, &st);
	return err ? err : l->take(l->take_ctx, name);
}

int gw_listing_run(struct gw_listing *l)
{
	return gw_fs_list(l->fs, l->dir, list_entry, l);
}
