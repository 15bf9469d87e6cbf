/* Applying a patch in place: gather all that will be written into a redo log, then replay it. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/err.h"
#include "base/path.h"
#include "base/publish.h"
#include "patch/disk/disk.h"
#include "patch/codec/inside.h"
#include "patch/disk/match.h"
#include "patch/disk/rebuild.h"
#include "patch/disk/redo.h"
#include "weights/listing.h"

/* Where things are. A checkpoint that is a single file lies in its parent, among strangers. */
struct place {
	const char *path;   /* the checkpoint */
	char *folder, *log; /* where its files lie; the log */
	int single;
};

/* Where the log of a checkpoint lies, malloced. n: characters of its name, which is `base`. */
static char *log_of(const char *path, const char *base, size_t n)
{
	size_t cap = n + sizeof "..godwit-redo";
	char *dir = gw_path_dir(path), *name = malloc(cap), *log = NULL;

	if (dir && name) {
		(void)snprintf(name, cap, ".%.*s.godwit-redo", (int)n, base);
		log = gw_path_join(dir, name);
	}
	free(dir);
	free(name);
	return log;
}

static int place_init(struct place *w, struct gw_fs *fs, const char *path, struct gw_diag *why)
{
	const char *base = gw_path_base(path);
	size_t n = strlen(base);
	struct gw_stat st, target;
	int err = gw_fs_stat(fs, path, &st);

	*w = (struct place){.path = path};
	if (!err && st.type == GW_FILE_LINK && !gw_listing_stat(fs, path, &target) && target.type == GW_FILE_REGULAR)
		st = target; /* The link will be replaced by a file. */
	if (err)
		return gw_diag_set(why, err, "%s: %s", path, gw_err_text(err));
	if (st.type != GW_FILE_DIR && st.type != GW_FILE_REGULAR)
		return gw_diag_set(why, GW_EINVAL,
				   "%s is not a directory or a regular file; give the path of the checkpoint itself, "
				   "not of a link to it", path);
	while (n > 1 && base[n - 1] == '/')
		n--;
	if ((n == 1 && (base[0] == '.' || base[0] == '/')) || (n == 2 && !strncmp(base, "..", 2)))
		return gw_diag_set(why, GW_EINVAL,
				   "%s: give a path that ends in the checkpoint's name, because the redo log is "
				   "stored next to the checkpoint",
				   path);
	w->single = st.type == GW_FILE_REGULAR;
	w->log = log_of(path, base, n);
	w->folder = w->single ? gw_path_dir(path) : strdup(path);
	return w->log && w->folder ? 0 : GW_ENOMEM;
}

static void place_free(struct place *w)
{
	free(w->folder);
	free(w->log);
}

/* What interrupted preparations left. Nothing of it is needed once there is no log. */
static int sweep(const struct place *w, struct gw_fs *fs)
{
	int err = w->single ? gw_publish_sweep_of(fs, w->path) : gw_publish_sweep(fs, w->folder);

	return err ? err : gw_publish_sweep_of(fs, w->log);
}

/* --- replay ----------------------------------------------------------------------------------- */

/* Does what the log says. GW_ENOENT where there is none. */
static int replay(const struct place *w, struct gw_fs *fs, struct gw_disk_report *report, struct gw_redo_info *info,
		  struct gw_diag *why)
{
	struct gw_mapping map;
	int err = gw_fs_map_path(fs, w->log, GW_OPEN_NOFOLLOW, &map), gone;

	if (err == GW_ENOENT)
		return err;
	if (err)
		return gw_diag_set(why, err, "redo log %s: %s", w->log, gw_err_text(err));
	err = gw_redo_replay(fs, w->folder, map.p, map.n, info, why);
	if (err)
		(void)gw_diag_wrap(why, err, "redo log %s", w->log);
	gone = gw_fs_unmap(fs, &map);
	report->files = info->files;
	report->written_bytes += info->written_bytes;
	return err ? err : gone ? gw_diag_set(why, gone, "redo log %s: %s", w->log, gw_err_text(gone)) : 0;
}

/* The change is done and proven: forget it. */
static int drop_log(const struct place *w, struct gw_fs *fs, struct gw_diag *why)
{
	char *dir = gw_path_dir(w->log);
	int err = dir ? gw_fs_unlink(fs, w->log) : GW_ENOMEM;

	if (!err)
		err = gw_publish_sync_dir(fs, dir, why);
	free(dir);
	return err ? gw_diag_set(why, err, "cannot remove the redo log %s: %s", w->log, gw_err_text(err)) : 0;
}

static int every_file(const void *ctx, const char *name)
{
	(void)ctx, (void)name;
	return 1;
}

/* Reads the model back. The log does not say which files the patch listed, so a second attempt reads them all. */
static int read_back(const struct place *w, struct gw_fs *fs, struct gw_pool *pool, const uint64_t want[2],
		     struct gw_disk_report *report, struct gw_diag *why)
{
	struct gw_checkpoint *c;
	int err = gw_checkpoint_open_model(&c, fs, w->path, NULL);

	if (!err)
		err = gw_disk_prints(c, pool, NULL, NULL, report->to_print, NULL);
	gw_checkpoint_close(c);
	if (!err && !memcmp(want, report->to_print, sizeof report->to_print))
		return 0;
	err = gw_checkpoint_open_with(&c, fs, w->path, every_file, NULL, why);
	if (!err)
		err = gw_disk_prints(c, pool, NULL, NULL, report->to_print, why);
	gw_checkpoint_close(c);
	if (!err && memcmp(want, report->to_print, sizeof report->to_print))
		err = gw_diag_set(
			why, GW_EFINGERPRINT,
			"%s does not match its redo log, although the log was fully replayed; the log %s was kept",
			w->path, w->log);
	return err;
}

static int recover(const struct place *w, struct gw_fs *fs, struct gw_pool *pool, struct gw_disk_report *report,
		   struct gw_diag *why)
{
	struct gw_redo_info info;
	int err = replay(w, fs, report, &info, why);

	if (err == GW_ENOENT)
		return sweep(w, fs);
	if (!err)
		err = read_back(w, fs, pool, info.to_print, report, why);
	if (!err)
		err = drop_log(w, fs, why);
	report->recovered = !err;
	return err ? err : sweep(w, fs);
}

int gw_disk_recover(struct gw_fs *fs, struct gw_pool *pool, const char *dir, struct gw_disk_report *report,
		    struct gw_diag *why)
{
	struct gw_disk_report own;
	struct place w;
	int err;

	report = report ? report : &own;
	memset(report, 0, sizeof *report);
	err = place_init(&w, fs, dir, why);
	if (!err)
		err = recover(&w, fs, pool, report, why);
	place_free(&w);
	return err ? gw_diag_set(why, err, "%s: %s", dir, gw_err_text(err)) : 0;
}

int gw_disk_discard(struct gw_fs *fs, const char *dir)
{
	const char *base = gw_path_base(dir);
	char *log = log_of(dir, base, strlen(base));
	int err = log ? gw_fs_unlink(fs, log) : GW_ENOMEM;

	free(log);
	if (!err || err == GW_ENOENT)
		err = gw_publish_remove(fs, dir);
	return err == GW_ENOENT ? 0 : err;
}

/* --- the log ---------------------------------------------------------------------------------- */

struct gathering {
	const struct place *w;
	struct gw_fs *fs;
	const struct gw_checkpoint *base;
	struct gw_rebuild *rb;
	struct gw_redo_writer *log;
	struct gw_changes_buf changes;
	char **temps; /* sealed files, by paths, until the log names them durably */
	size_t temp_count;
	/* the shard that is compared */
	const char *name;
	const struct gw_shard *shard;
	int named; /* the log has a WRITE step for it */
	struct gw_diag *why;
};

/* A file's name in the folder. */
static const char *name_of(const struct gathering *g, const struct gw_patch_file *f)
{
	return g->w->single ? gw_path_base(g->w->path) : f->name;
}

/* A log that cannot be replayed would leave the checkpoint between two versions. */
static int check_writable(const struct gathering *g)
{
	struct gw_file *file;
	const int err = gw_fs_open_in(g->fs, g->w->folder, g->name, GW_OPEN_WRITE, &file);

	if (!err)
		gw_fs_close(g->fs, file);
	return err ? gw_diag_set(g->why, err, "cannot modify %s/%s: %s", g->w->folder, g->name, gw_err_text(err)) : 0;
}

static int name_shard(struct gathering *g)
{
	int err = 0;

	if (!g->named && !(err = check_writable(g)))
		err = gw_redo_write(g->log, g->name, g->shard->bytes);
	g->named = 1;
	return err;
}

static int log_changes(void *ctx, uint64_t at, unsigned width, const struct gw_tile_changes *c)
{
	struct gathering *g = ctx;
	const int err = name_shard(g);

	return err ? err : gw_redo_changes(g->log, at, width, c);
}

static int log_run(struct gathering *g, uint64_t at, const uint8_t *p, uint64_t elements, unsigned width)
{
	struct gw_tile_changes c = {0, g->changes.at, g->changes.old_bits, g->changes.new_bits};
	int err;

	c.n = gw_scan_run(&g->changes, 0, g->shard->p + at, p, elements, width, 0);
	if (c.n <= elements / 2)
		return c.n ? log_changes(g, at, width, &c) : 0;
	err = name_shard(g);
	return err ? err : gw_redo_bytes(g->log, at, p, (uint32_t)(elements * width));
}

/* Compares what shall be with what the shard holds at the same place. */
static int compare(void *ctx, uint64_t at, const uint8_t *p, uint64_t n, unsigned width)
{
	struct gathering *g = ctx;
	int err = 0;

	if (p == g->shard->p + at)
		return 0;
	for (uint64_t e = 0; !err && e < n / width; e += GW_TILE_ELEMENTS_MAX)
		err = log_run(g, at + e * width, p + e * width, gw_min_u64(GW_TILE_ELEMENTS_MAX, n / width - e), width);
	return err;
}

static int gather_shard(struct gathering *g, const struct gw_patch_file *f)
{
	struct gw_sink sink = {.put = compare, .ctx = g, .changes = log_changes};

	g->name = name_of(g, f);
	g->shard = gw_match_shard(g->base, f->name);
	g->named = 0;
	if (!g->shard || g->shard->bytes != f->bytes + f->data_bytes)
		return gw_diag_set(g->why, GW_EBASE, "%s: shard %s is missing or has the wrong size", g->w->path,
				   f->name);
	sink.file = g->shard->p;
	return gw_rebuild_file(g->rb, f, &sink, g->why);
}

static int put(void *ctx, uint64_t at, const uint8_t *p, uint64_t n, unsigned width)
{
	struct gw_publish *o = ctx;

	(void)width;
	return n ? gw_fs_pwrite(o->fs, o->file, p, n, at) : 0;
}

/* A private file stays private. Its mode would lock its owner out of a new file that belongs to someone else. */
static int keep_mode(const struct gw_publish *o)
{
	struct gw_stat old, new_;
	int err = gw_fs_fstat(o->fs, o->file, &new_);

	if (err || gw_listing_stat(o->fs, o->path, &old) || old.owner != new_.owner || (old.mode | 0200) == new_.mode)
		return err;
	return gw_fs_chmod(o->fs, o->temp, (old.mode & 0777) | 0200);
}

/* A file that is replaced: written beside, sealed, and named in the log. */
static int gather_fresh(struct gathering *g, const struct gw_patch_file *f)
{
	char *path = gw_path_join(g->w->folder, name_of(g, f)), **temp = &g->temps[g->temp_count];
	struct gw_publish o;
	struct gw_sink sink = {.put = put, .ctx = &o};
	int err = path ? gw_publish_begin(&o, g->fs, path, GW_PUBLISH_REPLACE, g->why) : GW_ENOMEM;

	free(path);
	if (err)
		return err;
	err = keep_mode(&o);
	if (!err)
		err = gw_rebuild_file(g->rb, f, &sink, g->why);
	if (err) {
		gw_publish_abort(&o);
		return gw_diag_set(g->why, err, "cannot write a new %s in %s: %s", name_of(g, f), g->w->folder,
				   gw_err_text(err));
	}
	err = gw_publish_seal(&o, temp, g->why);
	if (err)
		return err;
	g->temp_count++;
	return gw_redo_move(g->log, gw_path_base(*temp), name_of(g, f));
}

/* Whether another path has the same bytes, through a hard link or because this one is a symbolic link. */
static int is_shared(const struct gathering *g, const struct gw_patch_file *f)
{
	struct gw_stat st;

	return gw_fs_stat_in(g->fs, g->w->folder, name_of(g, f), &st) || st.type == GW_FILE_LINK || st.links > 1;
}

static int gather_files(struct gathering *g, const struct gw_patch *pt)
{
	int err = 0;

	for (uint32_t i = 0; !err && i < pt->info.files; i++) {
		const struct gw_patch_file *f = &pt->files[i];

		if (g->w->single && strcmp(f->name, GW_PATCH_SINGLE))
			return gw_diag_set(g->why, GW_EINVAL,
					   "%s is a single file, but the new version also needs the file %s",
					   g->w->path,
					   f->name);
		if (f->kind == GW_PATCH_GONE)
			err = gw_redo_remove(g->log, name_of(g, f));
		else if (f->fresh || (f->kind == GW_PATCH_SHARD && is_shared(g, f)))
			err = gather_fresh(g, f);
		else if (f->kind == GW_PATCH_SHARD)
			err = gather_shard(g, f);
	}
	return err;
}

/* Where the log did not come to be, nothing needs what was sealed. A log that may be there, though the disk said no,
 * does. */
static void drop_temps(struct gathering *g, int has_log)
{
	struct gw_stat st;
	int needed = has_log || gw_fs_stat(g->fs, g->w->log, &st) != GW_ENOENT;

	for (size_t i = 0; i < g->temp_count; i++) {
		if (!needed)
			(void)gw_publish_remove(g->fs, g->temps[i]);
		free(g->temps[i]);
	}
	free(g->temps);
}

/* Writes the log. When it returns 0, the log is durable and all that it names. */
static int gather(const struct place *w, const struct gw_patch *pt, const struct gw_checkpoint *base, struct gw_fs *fs,
		  struct gw_pool *pool, struct gw_progress *watch, struct gw_diag *why)
{
	struct gathering g = {.w = w, .fs = fs, .base = base, .why = why};
	struct gw_publish p;
	int err;

	g.temps = calloc((size_t)pt->info.files + 1, sizeof *g.temps);
	if (!g.temps)
		return GW_ENOMEM;
	err = gw_changes_buf_init(&g.changes);
	if (err)
		goto err0;
	err = gw_rebuild_new(&g.rb, pt, base, pool, watch);
	if (err)
		goto err1;
	err = gw_publish_begin(&p, fs, w->log, 0, why);
	if (err)
		goto err2;
	err = gw_redo_begin(&g.log, &p, pt->info.from_print, pt->info.to_print);
	if (!err)
		err = gather_files(&g, pt);
	if (!err)
		err = gw_rebuild_check(g.rb, why);
	if (!err)
		err = gw_redo_end(g.log);
	if (!err)
		err = gw_checkpoint_check(base, why);
	gw_redo_free(g.log);
	if (err) {
		(void)gw_diag_set(why, err, "cannot write the redo log %s: %s", w->log, gw_err_text(err));
		gw_publish_abort(&p);
	} else {
		err = gw_publish_commit(&p, why);
	}
err2:
	gw_rebuild_free(g.rb);
err1:
	gw_changes_buf_free(&g.changes);
err0:
	drop_temps(&g, !err);
	return err;
}

/* --- all of it -------------------------------------------------------------------------------- */

/* Proves what is there: *already, or the base; and then writes the log. */
static int prepare(const struct place *w, const struct gw_patch *pt, struct gw_fs *fs, struct gw_pool *pool,
		   struct gw_progress *watch, struct gw_disk_report *report, struct gw_diag *why)
{
	struct gw_checkpoint *c;
	struct gw_match m;
	int err = gw_match_open(&c, pt, fs, w->path, why);

	if (err)
		return err;
	(void)snprintf(report->left_out, sizeof report->left_out, "%s", gw_checkpoint_left_out(c));
	gw_progress_expect(watch, gw_disk_bytes(c));
	err = gw_match_init(&m, c, pool, watch, why);
	if (err)
		goto err0;
	report->already = !gw_match_result(&m, pt, NULL);
	if (report->already)
		memcpy(report->to_print, m.model, sizeof m.model);
	else if (pt->info.anchor)
		err = gw_diag_set(why, GW_EINVAL,
				  "the patch is an anchor (a complete version); apply it with -o to create a new "
				  "directory");
	else if (gw_checkpoint_second_copy(c))
		err = gw_diag_set(why, GW_EINVAL,
				  "%s also holds the weights in %s, which would keep the old version; move that file "
				  "away, or write a new directory with -o", w->path, gw_checkpoint_second_copy(c));
	else
		err = gw_match_base(&m, pt, why);
	if (!err && !report->already) {
		gw_progress_expect(watch, 2 * pt->info.bytes);
		err = gather(w, pt, c, fs, pool, watch, why);
	}
	gw_match_free(&m);
err0:
	gw_checkpoint_close(c);
	return err;
}

int gw_disk_apply_in_place(const struct gw_patch *pt, struct gw_fs *fs, struct gw_pool *pool,
			   struct gw_progress *watch, const char *dir, struct gw_disk_report *report,
			   struct gw_diag *why)
{
	struct gw_disk_report own;
	struct gw_redo_info info;
	struct place w;
	int err;

	report = report ? report : &own;
	memset(report, 0, sizeof *report);
	err = place_init(&w, fs, dir, why);
	if (!err)
		err = recover(&w, fs, pool, report, why);
	if (!err)
		err = prepare(&w, pt, fs, pool, watch, report, why);
	if (!err && !report->already) {
		err = replay(&w, fs, report, &info, why);
		if (!err)
			err = gw_match_path(pt, fs, pool, watch, w.path, report->to_print, why);
		if (!err)
			err = drop_log(&w, fs, why);
	}
	place_free(&w);
	return err ? gw_diag_set(why, err, "%s: %s", dir, gw_err_text(err)) : 0;
}
