#include "daemon/stream/directory.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/hex.h"
#include "base/path.h"
#include "base/publish.h"
#include "io/os/files/lock.h"

#define MARKER ".godwit-stream"

struct writing {
	struct gw_fs *fs;
	const char *directory;
	const struct gw_image_source *from;
	struct gw_startup *files;
	struct gw_diag *why;
};

static int write_file(const struct writing *w, const char *name, const void *p, size_t n)
{
	struct gw_file *f;
	int err = gw_fs_open_in(w->fs, w->directory, name, GW_OPEN_WRITE | GW_OPEN_CREATE | GW_OPEN_EXCL, &f);

	if (!err) {
		err = n ? gw_fs_pwrite(w->fs, f, p, n, 0) : 0;
		gw_fs_close(w->fs, f);
	}
	return err ? gw_diag_set(w->why, err, "cannot write %s/%s: %s", w->directory, name, gw_err_text(err)) : 0;
}

/* Engines find a draft layer that is outside the index, and Mistral's own format, by the names of their files. */
static int check_shard(const struct writing *w, const char *name, uint32_t carried_count)
{
	if (carried_count || !strncmp(name, "consolidated", strlen("consolidated")))
		return gw_diag_set(w->why, GW_EOPAQUE, "engines may look for the file %s by its name", name);
	return 0;
}

static int copy_file(const struct writing *w, const char *name)
{
	const struct gw_image_source *from = w->from;
	struct gw_diag cause = {""};
	uint8_t *own = NULL;
	const uint8_t *p;
	uint64_t bytes;
	int err;

	if (!gw_startup_may_read(name) || !strcmp(name, GW_INDEX_NAME))
		return 0;
	err = gw_fold_file(from->base, from->patches, from->count, name, &own, &p, &bytes, &cause);
	if (!err)
		err = write_file(w, name, p, bytes);
	else if (err == GW_EBASE && from->base) /* A base may lack a file that makes no difference. */
		return 0;
	else
		(void)gw_diag_set(w->why, err, "%s", cause.text);
	if (!err)
		err = gw_startup_put(w->files, name, p, bytes);
	free(own);
	return err;
}

static int copy_files_of_patch(const struct writing *w, const struct gw_patch *last)
{
	struct gw_patch_info info;
	int err = 0;

	gw_patch_info(last, &info);
	for (uint32_t i = 0; !err && i < info.files; i++) {
		const struct gw_patch_file *f = gw_patch_file(last, i);

		if (f->kind == GW_PATCH_SHARD)
			err = check_shard(w, f->name, f->carried_count);
		else if (f->kind == GW_PATCH_OTHER)
			err = copy_file(w, f->name);
	}
	return err;
}

static int copy_files_of_base(const struct writing *w, const struct gw_checkpoint *base)
{
	int err = 0;

	for (uint32_t i = 0; !err && i < gw_checkpoint_shards(base); i++)
		err = check_shard(w, gw_checkpoint_shard(base, i)->name, gw_checkpoint_shard(base, i)->carried_count);
	for (uint32_t i = 0; !err && i < gw_checkpoint_others(base); i++)
		err = copy_file(w, gw_checkpoint_other(base, i)->name);
	return err;
}

static int write_headers(const struct writing *w, const struct gw_shards *shards)
{
	struct gw_wr index;
	int err;

	gw_wr_init(&index, SIZE_MAX);
	err = gw_shards_index(shards, &index);
	if (!err)
		err = write_file(w, GW_INDEX_NAME, index.p, index.n);
	gw_wr_free(&index);
	for (uint32_t i = 0; !err && i < gw_shards_count(shards); i++) {
		const struct gw_shard_plan *plan = gw_shards_plan(shards, i);

		err = write_file(w, plan->name, plan->header.p, plan->header.n);
	}
	return err ? err : write_file(w, MARKER, NULL, 0);
}

/* An engine may read its tokenizer or its processor's files long after its start. */
static int remove_if_unused(void *ctx, const char *name)
{
	const struct writing *w = ctx;
	char *path = gw_path_join(w->directory, name);
	int lock;

	if (path && !gw_lock_path(path, 0, &lock, NULL)) {
		(void)gw_publish_remove(w->fs, path);
		(void)close(lock);
	}
	free(path);
	return 0;
}

static int make_parent(struct gw_fs *fs, const char *parent, struct gw_diag *why)
{
	char *checkpoints = gw_path_dir(parent);
	int err = checkpoints ? gw_publish_folder(fs, checkpoints, why) : GW_ENOMEM;

	if (!err)
		err = gw_publish_folder(fs, parent, why);
	if (!err)
		(void)gw_fs_list(fs, parent, remove_if_unused, &((struct writing){.fs = fs, .directory = parent}));
	free(checkpoints);
	return err;
}

/* Another engine may still hold the directory of an earlier stream of the same version. */
static char *free_path(struct gw_fs *fs, const char *parent, struct gw_run_version version)
{
	char name[80], run[2 * GW_RUN_BYTES + 1], *path = NULL;
	unsigned serial = 0;

	do {
		free(path);
		(void)snprintf(name, sizeof name, "%llu-%s-%u", (unsigned long long)version.number,
			       gw_hex(run, version.run, GW_RUN_BYTES), serial++);
		path = gw_path_join(parent, name);
	} while (path && !gw_fs_stat(fs, path, &(struct gw_stat){0}));
	return path;
}

int gw_stream_directory_name(struct gw_fs *fs, const char *state, struct gw_run_version version, char **path,
			     struct gw_diag *why)
{
	char *parent = gw_path_join(state, GW_STREAM_DIRECTORIES);
	const int err = parent ? make_parent(fs, parent, why) : GW_ENOMEM;

	*path = err ? NULL : free_path(fs, parent, version);
	free(parent);
	return err || *path ? err : GW_ENOMEM;
}

int gw_stream_directory_write(struct gw_fs *fs, const char *path, const struct gw_image_source *from,
			      const struct gw_shards *shards, struct gw_startup *files, struct gw_diag *why)
{
	struct writing w = {fs, NULL, from, files, why};
	struct gw_publish draft = {0};
	int err = gw_publish_begin_dir(&draft, fs, path, why);

	w.directory = draft.temp;
	if (!err)
		err = from->count ? copy_files_of_patch(&w, from->patches[from->count - 1].pt)
				  : copy_files_of_base(&w, from->base);
	if (!err)
		err = write_headers(&w, shards);
	if (!err)
		err = gw_publish_commit(&draft, why);
	gw_publish_abort(&draft);
	return err;
}
