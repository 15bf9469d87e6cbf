#include "daemon/rollout/folders.h"

#include <assert.h>
#include <limits.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/hex.h"
#include "base/log.h"
#include "base/path.h"
#include "base/publish.h"
#include "daemon/attach/table_files.h"
#include "io/os/files/fs_waits.h"
#include "io/os/files/lock.h"
#include "io/os/threads/background.h"
#include "patch/diff/fold.h"
#include "patch/disk/disk.h"
#include "patch/disk/match.h"
#include "weights/listing.h"

enum { NAME_BYTES = 64 };

/* A change in place keeps its patch under the name of its result with this suffix, until CURRENT names the result. */
#define PATCH_SUFFIX ".patch"

/* What the event loop may know of CURRENT while a job changes the directories. */
struct shown {
	char name[NAME_BYTES];
	int is_base;
	uint64_t since_ns;
};

static pthread_mutex_t shown_lock = PTHREAD_MUTEX_INITIALIZER;

struct gw_folders {
	struct shown shown;
	struct gw_fs *fs;
	struct gw_versions *versions;
	struct gw_meter *meter;   /* may be NULL */
	char *all, *dir;          /* STATE/checkpoints, and the policy's in it */
	char current[NAME_BYTES]; /* what CURRENT names; empty where there is none */
	char before[NAME_BYTES];  /* what it named before, still there; or empty */
	int is_base;              /* `current` is a link to the base */
	int is_unfinished;        /* `current` is still being changed in place, under the name "next" */
	int has_leftovers;        /* There is more than `current` and `before`. */
	int keeps_old;
};

static void name_of(char name[NAME_BYTES], const uint8_t run[16], uint64_t version)
{
	char hex[33];

	(void)snprintf(name, NAME_BYTES, "%llu-%s", (unsigned long long)version, gw_hex(hex, run, 16));
}

/* 1 where it is the name of a folder of ours. */
static int parse(const char *name, uint8_t run[16], uint64_t *version)
{
	char again[NAME_BYTES];
	const char *dash = strchr(name, '-');

	if (!dash || gw_unhex(run, 16, dash + 1))
		return 0;
	*version = strtoull(name, NULL, 10);
	name_of(again, run, *version);
	return !strcmp(again, name);
}

char *gw_folders_path(const struct gw_folders *f, const uint8_t run[16], uint64_t version)
{
	char name[NAME_BYTES];

	name_of(name, run, version);
	return gw_path_join(f->dir, name);
}

/* --- looking --- */

/* Call this after each change of `current`, `is_base` or the link. */
static void show(struct gw_folders *f)
{
	struct gw_stat st;
	struct shown now = {.is_base = f->is_base,
			    .since_ns = gw_fs_stat_in(f->fs, f->dir, "CURRENT", &st) ? 0 : st.mtime_ns};

	memcpy(now.name, f->current, sizeof now.name);
	pthread_mutex_lock(&shown_lock);
	f->shown = now;
	pthread_mutex_unlock(&shown_lock);
}

static struct shown shown(const struct gw_folders *f)
{
	struct shown now;

	pthread_mutex_lock(&shown_lock);
	now = f->shown;
	pthread_mutex_unlock(&shown_lock);
	return now;
}

static int is_link(const struct gw_folders *f, const char *name)
{
	struct gw_stat st;

	return !gw_fs_stat_in(f->fs, f->dir, name, &st) && st.type == GW_FILE_LINK;
}

static int remove_entry(const struct gw_folders *f, const char *name)
{
	char *path = gw_path_join(f->dir, name);
	int err = path ? gw_publish_remove(f->fs, path) : GW_ENOMEM;

	free(path);
	return err;
}

/* Of the directory that the entry is or leads to. */
static int inode_of(const struct gw_folders *f, const char *name, uint64_t *inode)
{
	struct gw_stat st;
	char through[NAME_BYTES + 2];
	int err;

	(void)snprintf(through, sizeof through, "%s/.", name);
	err = gw_fs_stat_in(f->fs, f->dir, is_link(f, name) ? through : name, &st);
	if (!err && st.type != GW_FILE_DIR)
		err = GW_ENOENT;
	*inode = err ? 0 : st.inode;
	return err;
}

struct look {
	struct gw_folders *f;
	uint64_t current; /* inode, or 0 */
};

static int look_at(void *ctx, const char *name)
{
	struct look *l = ctx;
	uint64_t version, inode;
	uint8_t run[16];
	int err;

	if (!parse(name, run, &version)) {
		l->f->has_leftovers |= name[0] == '.' || !strcmp(name, "next") || strstr(name, PATCH_SUFFIX);
		return 0;
	}
	err = inode_of(l->f, name, &inode);
	if (err)
		return err == GW_ENOENT ? 0 : err;
	gw_versions_pin(l->f->versions, run, version);
	(void)snprintf(l->current && inode == l->current ? l->f->current : l->f->before, NAME_BYTES, "%s", name);
	return 0;
}

struct probe {
	struct gw_fs *fs;
	char path[PATH_MAX];
};

static int probe_path(void *arg)
{
	struct probe *p = arg;

	return gw_fs_stat(p->fs, p->path, &(struct gw_stat){0}) == GW_ETIMEOUT ? GW_ETIMEOUT : 0;
}

/* A base that does not answer is treated like one that is gone. It is linked again once it has been read. */
static int unlink_hung_base(void *ctx, const char *name)
{
	struct gw_folders *f = ctx;
	struct probe p = {.fs = f->fs};
	uint64_t version;
	uint8_t run[16];

	(void)snprintf(p.path, sizeof p.path, "%s/%s/.", f->dir, name);
	if (parse(name, run, &version) && is_link(f, name) && gw_call_briefly(probe_path, &p, sizeof p) == GW_ETIMEOUT)
		(void)remove_entry(f, name);
	return 0;
}

static int look_for_unfinished(void *ctx, const char *name)
{
	struct gw_folders *f = ctx;
	const size_t n = strcspn(name, ".");
	char result[NAME_BYTES];
	uint64_t version;
	uint8_t run[16];

	(void)snprintf(result, sizeof result, "%.*s", (int)n, name);
	if (strcmp(name + n, PATCH_SUFFIX) != 0 || !parse(result, run, &version))
		return 0;
	gw_versions_pin(f->versions, run, version);
	memcpy(f->current, result, sizeof f->current);
	f->is_unfinished = 1;
	if (!strcmp(f->before, result))
		f->before[0] = 0;
	return 0;
}

static void fill_in_files(const struct gw_folders *f)
{
	char *path = gw_path_join(f->dir, f->current);
	uint64_t version;
	uint8_t run[16];

	if (path && parse(f->current, run, &version))
		gw_versions_fill_in_files(f->versions, run, path);
	free(path);
}

int gw_folders_open(struct gw_folders **out, struct gw_fs *fs, const char *state, const char *policy,
		    struct gw_versions *versions, struct gw_diag *why)
{
	struct gw_folders *f = calloc(1, sizeof *f);
	struct look l = {.f = f};
	int err = GW_ENOMEM;

	if (!f)
		return GW_ENOMEM;
	f->fs = fs;
	f->versions = versions;
	f->all = gw_path_join(state, "checkpoints");
	f->dir = f->all ? gw_path_join(f->all, policy) : NULL;
	if (f->dir) {
		(void)gw_fs_list(fs, f->dir, unlink_hung_base, f);
		err = inode_of(f, "CURRENT/.", &l.current);
	}
	if (!err || err == GW_ENOENT) /* where nothing can be read now, there may be one all the same */
		err = gw_fs_list(fs, f->dir, look_at, &l);
	if (!err && !f->current[0])
		err = gw_fs_list(fs, f->dir, look_for_unfinished, f);
	if (err && err != GW_ENOENT) {
		(void)gw_diag_set(why, err, "%s/checkpoints/%s: %s", state, policy, gw_err_text(err));
		gw_folders_free(f);
		return err;
	}
	if (l.current && !f->current[0]) /* An earlier process has stopped in rename_base_link. */
		(void)remove_entry(f, "CURRENT");
	f->is_base = f->current[0] && is_link(f, f->current);
	show(f);
	fill_in_files(f);
	*out = f;
	return 0;
}

void gw_folders_free(struct gw_folders *f)
{
	if (!f)
		return;
	free(f->all);
	free(f->dir);
	free(f);
}

void gw_folders_measure(struct gw_folders *f, struct gw_meter *meter)
{
	f->meter = meter;
}

/* --- making and removing --- */

static struct gw_progress *begin_writing(const struct gw_folders *f)
{
	return gw_meter_begin(f->meter, GW_ACTIVITY_WRITING_CHECKPOINT, 0);
}

static int remove_one(void *ctx, const char *name)
{
	struct gw_folders *f = ctx;
	uint64_t version;
	uint8_t run[16];
	char *path;

	if (!strcmp(name, "CURRENT") || !strcmp(name, f->current) || !strcmp(name, f->before))
		return 0;
	if (f->keeps_old && parse(name, run, &version) && !is_link(f, name)) {
		f->has_leftovers = 1;
		return 0;
	}
	path = gw_path_join(f->dir, name);
	if (path && !gw_publish_remove(f->fs, path) && parse(name, run, &version))
		gw_versions_unpin(f->versions, run, version);
	free(path);
	return 0;
}

/* 0 where the folder is there. One that does not hold what the patch ends in was changed since it was made: it is removed, and
 * GW_ENOENT as well. */
static int find_folder(const struct gw_folders *f, const struct gw_patch *pt, const char *path, struct gw_pool *pool)
{
	struct gw_diag why = {""};
	uint64_t model[2];
	struct gw_stat st;
	int err = gw_fs_stat(f->fs, path, &st);

	if (!err && st.type == GW_FILE_LINK) { /* The base was not good enough, or there would be nothing to write. */
		err = gw_fs_unlink(f->fs, path);
		return err ? err : GW_ENOENT;
	}
	if (!err) {
		struct gw_progress *watch = begin_writing(f);
		struct gw_patch_info info;

		gw_patch_info(pt, &info);
		gw_progress_expect(watch, info.bytes);
		err = gw_match_path(pt, f->fs, pool, watch, path, model, &why);
	}
	if (!err || gw_err_whose(err) == GW_WHOSE_HOST || gw_fs_stat(f->fs, path, &st))
		return err;
	GW_LOG(checkpoint_damaged, "folder", path, "error", why.text, NULL);
	err = gw_publish_remove(f->fs, path);
	return err ? err : GW_ENOENT;
}

static int write_folder(struct gw_folders *f, const struct gw_patch *anchor, const char *name, struct gw_pool *pool,
			struct gw_diag *why)
{
	char *path = gw_path_join(f->dir, name);
	int err = path ? find_folder(f, anchor, path, pool) : GW_ENOMEM;

	if (err == GW_ENOENT)
		err = gw_disk_apply(anchor, NULL, f->fs, pool, begin_writing(f), path, NULL, why);
	free(path);
	return err;
}

static int set_current(struct gw_folders *f, const char *name, struct gw_diag *why)
{
	char *link = gw_path_join(f->dir, "CURRENT");
	uint64_t linked, wanted;
	int err = GW_ENOMEM;

	/* A link that is right keeps its time, which tells whether an engine was started on it. */
	if (!inode_of(f, "CURRENT/.", &linked) && !inode_of(f, name, &wanted) && linked == wanted)
		err = gw_publish_sync_dir(f->fs, f->dir, why);
	else if (link)
		err = gw_publish_link(f->fs, name, link, why);
	free(link);
	if (!err)
		f->is_base = is_link(f, name);
	if (!err && strcmp(name, f->current) != 0) {
		memcpy(f->before, f->current, sizeof f->before);
		(void)snprintf(f->current, sizeof f->current, "%s", name);
	}
	show(f);
	return err;
}

/* Than what is there of the same run. */
static int is_older(const struct gw_folders *f, const uint8_t run[16], uint64_t version)
{
	uint64_t there;
	uint8_t of[16];

	return parse(f->current, of, &there) && !memcmp(of, run, sizeof of) && version < there;
}

/* Whether an anchor would change nothing for the better: CURRENT is newer, or is the base and holds that very version. */
static int is_needless(const struct gw_folders *f, const uint8_t run[16], uint64_t version, int anew)
{
	char name[NAME_BYTES];

	name_of(name, run, version);
	return (!anew && is_older(f, run, version)) || (f->is_base && !strcmp(name, f->current));
}

/* A damaged directory is removed before it is written again, and that may fail. */
static void forget_missing(struct gw_folders *f)
{
	struct gw_stat st;

	if (f->current[0] && !f->is_unfinished && gw_fs_stat_in(f->fs, f->dir, f->current, &st) == GW_ENOENT)
		gw_folders_clear(f);
}

int gw_folders_make(struct gw_folders *f, const struct gw_patch *anchor, const uint8_t run[16], uint64_t version,
		    int anew, struct gw_pool *pool, struct gw_diag *why)
{
	char name[NAME_BYTES];
	int err = gw_publish_folder(f->fs, f->all, why);

	if (!err)
		err = gw_publish_folder(f->fs, f->dir, why);
	if (err)
		return err;
	if (is_needless(f, run, version, anew))
		return 0;
	name_of(name, run, version);
	gw_versions_pin(f->versions, run, version);
	err = anchor ? write_folder(f, anchor, name, pool, why) : 0;
	if (!err)
		err = set_current(f, name, why);
	if (err)
		forget_missing(f);
	else
		(void)gw_fs_list(f->fs, f->dir, remove_one, f);
	return err;
}

char *gw_folders_place(struct gw_folders *f, const uint8_t run[16], uint64_t version, int anew)
{
	char name[NAME_BYTES];

	if (is_needless(f, run, version, anew) || gw_publish_folder(f->fs, f->all, NULL) ||
	    gw_publish_folder(f->fs, f->dir, NULL))
		return NULL;
	name_of(name, run, version);
	if (is_link(f, name))
		(void)remove_entry(f, name);
	return gw_folders_path(f, run, version);
}

int gw_folders_current(const struct gw_folders *f, uint8_t run[16], uint64_t *version)
{
	const struct shown now = shown(f);

	return parse(now.name, run, version);
}

uint64_t gw_folders_current_since_ns(const struct gw_folders *f)
{
	return shown(f).since_ns;
}

/* Without a base, it changes `next` in place. */
static int apply_file(struct gw_folders *f, const char *path, const struct gw_checkpoint *base, const char *next,
		      struct gw_pool *pool, struct gw_diag *why)
{
	struct gw_patch *pt = NULL;
	struct gw_mapping bytes;
	int err = gw_fs_map_path(f->fs, path, 0, &bytes);

	if (err)
		return gw_diag_set(why, err, "cannot read %s: %s", path, gw_err_text(err));
	err = gw_patch_open(&pt, bytes.p, bytes.n, why);
	if (!err)
		err = base ? gw_disk_apply(pt, base, f->fs, pool, begin_writing(f), next, NULL, why)
			   : gw_disk_apply_in_place(pt, f->fs, pool, begin_writing(f), next, NULL, why);
	gw_patch_close(pt);
	(void)gw_fs_unmap(f->fs, &bytes); /* The result has been verified. */
	return err;
}

/* A step touches nearly every page of a model, so the steps are merged first, and the model is written once. */
static int merge(struct gw_folders *f, const struct gw_patch *const *patches, size_t n, const struct gw_checkpoint *base,
		 const char *path, struct gw_pool *pool, struct gw_diag *why)
{
	struct gw_diff_options opt = {.replace = 1, .watch = gw_meter_begin(f->meter, GW_ACTIVITY_APPLYING_PATCHES, 0)};
	struct gw_fold_patch *steps = calloc(n, sizeof *steps);
	int err = steps && path ? 0 : GW_ENOMEM;

	for (size_t i = 0; !err && i < n; i++)
		steps[i] = (struct gw_fold_patch){patches[i], "a stored patch"};
	if (!err)
		err = gw_fold(base, steps, (uint32_t)n, f->fs, pool, &opt, path, NULL, why);
	free(steps);
	return err;
}

static int apply_merged(struct gw_folders *f, const struct gw_patch *const *patches, size_t n,
			const struct gw_checkpoint *base, const char *next, struct gw_pool *pool, struct gw_diag *why)
{
	char *path = gw_path_join(f->dir, "next.patch");
	int err = merge(f, patches, n, base, path, pool, why);

	if (!err) {
		err = apply_file(f, path, base, next, pool, why);
		(void)gw_fs_unlink(f->fs, path);
	}
	free(path);
	return err;
}

static int open_current(const struct gw_folders *f, const struct gw_patch *first, struct gw_checkpoint **out,
			struct gw_diag *why)
{
	char *path = gw_path_join(f->dir, f->current);
	int err = !path	       ? GW_ENOMEM
		  : f->is_base ? gw_match_open(out, first, f->fs, path, why)
			       : gw_checkpoint_open(out, f->fs, path, why);

	free(path);
	return err;
}

void gw_folders_fit_patches(const struct gw_folders *f, struct gw_patch *const *patches, size_t n)
{
	struct gw_startup files = {0}, published;
	struct gw_checkpoint *c = NULL;
	struct gw_table *table;
	uint64_t version;
	uint8_t run[16];

	table = parse(f->current, run, &version) ? gw_versions_find(f->versions, run, version) : NULL;
	if (table && gw_table_files(table, &published) && !open_current(f, patches[0], &c, NULL) &&
	    !gw_startup_of(&files, c) && !gw_startup_difference(&published, &files))
		gw_match_accept_files(patches, n, c);
	gw_startup_free(&files);
	gw_checkpoint_close(c);
	gw_table_free(table);
}

/* The first into a folder of its own, the others in place there. */
static int apply_each(struct gw_folders *f, const struct gw_patch *const *patches, size_t n,
		      const struct gw_checkpoint *base, const char *next, struct gw_pool *pool, struct gw_diag *why)
{
	struct gw_disk_report report;
	int err = gw_disk_apply(patches[0], base, f->fs, pool, begin_writing(f), next, NULL, why);

	for (size_t i = 1; !err && i < n; i++)
		err = gw_disk_apply_in_place(patches[i], f->fs, pool, begin_writing(f), next, &report, why);
	return err;
}

/* What is cut short is begun anew. Some chains cannot be merged, and the merged patch may not fit beside the model. */
static int write_forward(struct gw_folders *f, const struct gw_patch *const *patches, size_t n, const char *next,
			 struct gw_pool *pool, struct gw_diag *why)
{
	struct gw_checkpoint *base = NULL;
	int err = gw_disk_discard(f->fs, next);

	if (!err)
		err = open_current(f, patches[0], &base, why);
	if (!err && n > 1)
		err = apply_merged(f, patches, n, base, next, pool, why);
	if (base && (n == 1 || err == GW_ELIMIT || err == GW_ENOSPACE)) {
		if (why)
			why->text[0] = 0;
		err = apply_each(f, patches, n, base, next, pool, why);
	}
	gw_checkpoint_close(base);
	return err;
}

int gw_folders_forward(struct gw_folders *f, const struct gw_patch *const *patches, size_t n, const uint8_t run[16],
		       uint64_t version, struct gw_pool *pool, struct gw_diag *why)
{
	char name[NAME_BYTES], *next = gw_path_join(f->dir, "next"), *path = gw_folders_path(f, run, version);
	int err = next && path ? 0 : GW_ENOMEM;

	name_of(name, run, version);
	if (!err)
		gw_versions_pin(f->versions, run, version);
	if (!err)
		err = find_folder(f, patches[n - 1], path, pool);
	if (err == GW_ENOENT) {
		err = write_forward(f, patches, n, next, pool, why);
		if (!err)
			err = gw_publish_move(f->fs, next, path, why);
		if (err && err != GW_EINTR) /* It may be a whole model, and the disk may be full. */
			(void)gw_disk_discard(f->fs, next);
	}
	if (!err)
		err = set_current(f, name, why);
	if (!err)
		(void)gw_fs_list(f->fs, f->dir, remove_one, f);
	free(next);
	free(path);
	return err;
}

/* --- changing a directory in place --- */

static char *patch_path(const struct gw_folders *f, const char *name)
{
	char file[NAME_BYTES + sizeof PATCH_SUFFIX];

	(void)snprintf(file, sizeof file, "%s" PATCH_SUFFIX, name);
	return gw_path_join(f->dir, file);
}

static int refuse_open_shard(void *dir, const char *name)
{
	char *path = gw_listing_is_shard(name) ? gw_path_join(dir, name) : NULL;
	const int is_in_use = path && gw_file_is_in_use(path);

	free(path);
	return is_in_use ? GW_EAGAIN : 0;
}

static int check_unused(const struct gw_folders *f, char *dir, struct gw_diag *why)
{
	const int err = gw_fs_list(f->fs, dir, refuse_open_shard, dir);

	if (err != GW_EAGAIN)
		return err;
	return gw_diag_set(why, err, "a process is reading %s, and the disk has no room for a second checkpoint", dir);
}

int gw_folders_is_unfinished(const struct gw_folders *f)
{
	return f->is_unfinished;
}

int gw_folders_finish(struct gw_folders *f, struct gw_pool *pool, struct gw_diag *why)
{
	char *next = gw_path_join(f->dir, "next"), *path = gw_path_join(f->dir, f->current);
	char *patch = patch_path(f, f->current);
	struct gw_stat st;
	int err = next && path && patch ? 0 : GW_ENOMEM;

	(void)remove_entry(f, "CURRENT");
	show(f);
	if (!err && gw_fs_stat(f->fs, path, &st)) {
		err = apply_file(f, patch, NULL, next, pool, why);
		if (!err)
			err = gw_publish_move(f->fs, next, path, why);
	}
	if (!err)
		err = set_current(f, f->current, why);
	if (err != GW_EINTR) { /* Otherwise the next process goes on. */
		f->is_unfinished = 0;
		if (err)
			f->current[0] = 0;
		show(f);
		(void)gw_fs_list(f->fs, f->dir, remove_one, f);
	}
	free(patch);
	free(path);
	free(next);
	return err;
}

int gw_folders_forward_in_place(struct gw_folders *f, const struct gw_patch *const *patches, size_t n,
				const uint8_t run[16], uint64_t version, struct gw_pool *pool, struct gw_diag *why)
{
	char name[NAME_BYTES], *from = gw_path_join(f->dir, f->current), *next = gw_path_join(f->dir, "next"), *patch;
	struct gw_checkpoint *base = NULL;
	uint8_t old_run[16];
	uint64_t old_version;
	int err;

	assert(!f->is_base);
	name_of(name, run, version);
	patch = patch_path(f, name);
	err = from && next && patch ? check_unused(f, from, why) : GW_ENOMEM;
	if (!err) {
		gw_folders_sweep(f); /* That leaves no earlier "next", and no other patch. */
		gw_versions_pin(f->versions, run, version);
		err = open_current(f, patches[0], &base, why);
	}
	if (!err)
		err = merge(f, patches, n, base, patch, pool, why);
	gw_checkpoint_close(base);
	if (!err)
		err = check_unused(f, from, why);
	if (!err)
		err = gw_publish_move(f->fs, from, next, why);
	if (!err && parse(f->current, old_run, &old_version)) {
		gw_versions_unpin(f->versions, old_run, old_version);
		memcpy(f->current, name, sizeof f->current);
		f->is_unfinished = 1;
		err = gw_folders_finish(f, pool, why);
	} else if (patch) {
		f->has_leftovers = 1;
	}
	free(patch);
	free(next);
	free(from);
	return err;
}

/* --- the base --- */

/* Gives the base's link the name of its version in another run. CURRENT leads straight to the base meanwhile, because an
 * engine may be starting from it. */
static int rename_base_link(struct gw_folders *f, const char *base, const char *name, struct gw_diag *why)
{
	char *current = gw_path_join(f->dir, "CURRENT"), *path = gw_path_join(f->dir, name);
	int err = current && path ? gw_publish_link(f->fs, base, current, why) : GW_ENOMEM;

	if (!err) {
		f->current[0] = f->before[0] = 0;
		f->is_base = 0;
		(void)gw_fs_list(f->fs, f->dir, remove_one, f);
		err = gw_publish_link(f->fs, base, path, why);
	}
	if (!err)
		err = gw_publish_link(f->fs, name, current, why);
	if (err)
		gw_folders_clear(f);
	free(path);
	free(current);
	return err;
}

int gw_folders_link_base(struct gw_folders *f, const char *base, const uint8_t run[16], uint64_t version,
			 struct gw_diag *why)
{
	char name[NAME_BYTES], *path = gw_folders_path(f, run, version), *inside = gw_path_join(base, ".");
	struct gw_stat st;
	uint64_t linked;
	int err = path && inside ? gw_fs_stat(f->fs, inside, &st) : GW_ENOMEM;

	name_of(name, run, version);
	if (!err && (strcmp(name, f->current) != 0 || inode_of(f, name, &linked) || linked != st.inode)) {
		if (!f->is_base && (is_link(f, f->before) || !strcmp(name, f->before)))
			gw_folders_sweep(f);
		err = gw_publish_folder(f->fs, f->all, why);
		if (!err)
			err = gw_publish_folder(f->fs, f->dir, why);
		if (!err)
			err = f->is_base ? rename_base_link(f, base, name, why) : gw_publish_link(f->fs, base, path, why);
		gw_versions_pin(f->versions, run, version);
		if (!err)
			err = set_current(f, name, why);
	}
	free(inside);
	free(path);
	return err;
}

int gw_folders_current_is_base(const struct gw_folders *f)
{
	return shown(f).is_base;
}

void gw_folders_clear(struct gw_folders *f)
{
	(void)remove_entry(f, "CURRENT");
	f->current[0] = f->before[0] = 0;
	f->is_base = f->is_unfinished = 0;
	show(f);
	(void)gw_fs_list(f->fs, f->dir, remove_one, f);
}

/* --- older directories --- */

int gw_folders_lock(const struct gw_folders *f, int *fd)
{
	GW_FS_WAIT(f->dir);
	int lock;
	const int err = gw_lock_path(f->dir, 0, fd ? fd : &lock, NULL);

	if (!err && !fd)
		(void)close(lock);
	return err == GW_EAGAIN;
}

void gw_folders_keep_old(struct gw_folders *f, int keeps_old)
{
	f->keeps_old = keeps_old;
}

int gw_folders_has_old(const struct gw_folders *f)
{
	return f->before[0] || (f->has_leftovers && !f->is_unfinished);
}

void gw_folders_sweep(struct gw_folders *f)
{
	f->before[0] = 0;
	f->has_leftovers = 0;
	(void)gw_fs_list(f->fs, f->dir, remove_one, f);
}
