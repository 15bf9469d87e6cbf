/* `godwit export`: writes a stored version as a directory (proto/STORE.md, "Past versions"). */
#include <inttypes.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

#include "base/path.h"
#include "base/publish.h"
#include "io/os/files/lock.h"
#include "io/os/store/borrow.h"
#include "patch/diff/fold.h"
#include "patch/disk/disk.h"
#include "patch/fingerprint.h"
#include "tools/cli/host/ending.h"
#include "tools/cli/patch/patch_report.h"
#include "tools/cli/seed/archive.h"

/* The daemon may replace an object of the chain between its answer and the moment when that is opened. */
enum { ATTEMPTS = 3 };

struct link {
	struct gw_borrowed object;
	struct gw_patch *patch;
};

/* The anchor comes first. */
struct chain {
	struct link *links;
	struct gw_fold_patch *patches;
	uint32_t length;
};

static int close_chain(struct args *a, struct chain *c)
{
	int err = 0;

	for (struct link *l = c->links; l && l < c->links + c->length; l++) {
		gw_patch_close(l->patch);
		if (l->object.payload && gw_borrow_end(&l->object, a->fs))
			err = GW_ESHRUNK;
	}
	free(c->links);
	free(c->patches);
	*c = (struct chain){0};
	return err;
}

static int open_link(struct args *a, struct gw_pool *pool, const struct archive *archive, const struct archive_row *row,
		     struct link *l)
{
	char name[ARCHIVE_NAME_BYTES];
	const int err = gw_borrow_object(&l->object, a->fs, pool, archive->state, &row->manifest);

	if (err == GW_EDIGEST)
		return gw_diag_set(&a->why, err, "the stored copy of %s is damaged; check the disk of %s",
				   archive_name(name, row), archive->state);
	if (err)
		return gw_diag_set(&a->why, err, "cannot read %s in the state directory %s: %s",
				   archive_name(name, row), archive->state, gw_err_text(err));
	return gw_patch_open(&l->patch, l->object.payload, l->object.payload_bytes, &a->why);
}

static int open_chain(struct args *a, struct gw_pool *pool, const struct archive *archive,
		      const struct archive_row *last, struct chain *c)
{
	const struct archive_row *row = last;
	int err = 0;

	for (c->length = 1; row->source; row = &archive->rows[row->source - 1])
		c->length++;
	c->links = calloc(c->length, sizeof *c->links);
	c->patches = calloc(c->length, sizeof *c->patches);
	if (!c->links || !c->patches)
		return GW_ENOMEM;
	row = last;
	for (uint32_t i = c->length; !err && i--; row = i ? &archive->rows[row->source - 1] : NULL) {
		err = open_link(a, pool, archive, row, &c->links[i]);
		c->patches[i] = (struct gw_fold_patch){c->links[i].patch, i ? "a stored patch" : "the stored anchor"};
	}
	return err;
}

/* --- stopping --- */

struct guarded_task {
	int (*task)(void *arg, size_t i, unsigned worker);
	void *arg;
};

static int run_unless_stopped(void *arg, size_t i, unsigned worker)
{
	const struct guarded_task *t = arg;

	return ending_signal() ? GW_EINTR : t->task(t->arg, i, worker);
}

/* All long work runs on the pool. A signal makes that fail, so the export removes its files as after any error. */
static int run_guarded(struct gw_pool *pool, size_t n, int (*task)(void *arg, size_t i, unsigned worker), void *arg)
{
	struct gw_pool *threads = pool->ctx;

	return threads->run(threads, n, run_unless_stopped, &(struct guarded_task){task, arg});
}

/* A shell leaves its loop only if the command has died of the signal. */
static void die_of_signal(void)
{
	(void)fflush(stdout);
	(void)signal(ending_signal(), SIG_DFL);
	(void)raise(ending_signal());
}

/* --- writing --- */

struct export_job {
	struct args *args;
	struct gw_pool *pool;
	struct chain chain;
	char *merged, *directory; /* both in a temporary directory beside the output */
	struct gw_disk_report report;
};

/* Every patch touches nearly all pages of a model, so they are merged first, and the model is written once. */
static int write_merged(struct export_job *j)
{
	const struct gw_diff_options options = {.watch = progress_bar("merge")};
	struct args *a = j->args;
	struct patch_file merged;
	int closed, err = gw_fold(NULL, j->chain.patches, j->chain.length, a->fs, j->pool, &options, j->merged, NULL,
				  &a->why);

	progress_end();
	if (!err)
		err = patch_file_open(&merged, a->fs, j->merged, &a->why);
	if (err)
		return err;
	err = gw_disk_apply(merged.pt, NULL, a->fs, j->pool, progress_bar("write"), j->directory, &j->report, &a->why);
	progress_end();
	closed = patch_file_close(&merged, j->merged, &a->why);
	return err ? err : closed;
}

static int write_one_by_one(struct export_job *j)
{
	struct args *a = j->args;
	int err = gw_disk_apply(j->chain.links[0].patch, NULL, a->fs, j->pool, progress_bar("write"), j->directory,
				&j->report, &a->why);

	progress_end();
	for (uint32_t i = 1; !err && i < j->chain.length; i++) {
		progress_show("apply", i, j->chain.length);
		err = gw_disk_apply_in_place(j->chain.links[i].patch, a->fs, j->pool, NULL, j->directory, &j->report,
					     &a->why);
	}
	progress_end();
	return err;
}

/* Some chains cannot be merged, and the merged patch may not fit beside the model. The report has the fingerprint of
 * the files as they were read back. */
static int write_directory(struct export_job *j)
{
	const struct gw_manifest *signed_version = &j->chain.links[j->chain.length - 1].object.manifest;
	struct args *a = j->args;
	int err = j->chain.length > 1 ? write_merged(j) : GW_ELIMIT;

	(void)gw_fs_unlink(a->fs, j->merged);
	if (err == GW_ELIMIT || err == GW_ENOSPACE) {
		a->why.text[0] = 0;
		err = write_one_by_one(j);
	}
	if (!err && memcmp(j->report.to_print, signed_version->after.lane, sizeof j->report.to_print) != 0)
		return gw_diag_set(&a->why, GW_EFINGERPRINT,
				   "the stored patches do not lead to the signed fingerprint");
	return err;
}

struct sweep {
	struct gw_fs *fs;
	const char *directory, *output_name;
};

static int remove_entry(void *ctx, const char *name)
{
	const struct sweep *s = ctx;
	char *path = gw_path_join(s->directory, name);

	if (path)
		(void)gw_publish_remove(s->fs, path);
	free(path);
	return 0;
}

/* The scratch directory has subdirectories, which base/publish.h does not remove. */
static void empty_scratch(struct gw_fs *fs, const char *scratch)
{
	(void)gw_fs_list(fs, scratch, remove_entry, &((struct sweep){.fs = fs, .directory = scratch}));
}

/* An export that is still running holds the lock of its scratch directory. */
static int remove_if_abandoned(void *ctx, const char *name)
{
	const struct sweep *s = ctx;
	char prefix[NAME_MAX + sizeof "..tmp-"], *path = gw_path_join(s->directory, name);
	struct gw_stat st;
	int lock;

	(void)snprintf(prefix, sizeof prefix, ".%s.tmp-", s->output_name);
	if (path && !strncmp(name, prefix, strlen(prefix)) && !gw_fs_stat(s->fs, path, &st) && st.type == GW_FILE_DIR &&
	    !gw_lock_path(path, 0, &lock, NULL)) {
		empty_scratch(s->fs, path);
		(void)gw_publish_remove(s->fs, path);
		(void)close(lock);
	}
	free(path);
	return 0;
}

/* An export that was killed may have left two models. */
static void remove_leftovers(struct gw_fs *fs, const char *out)
{
	char *parent = gw_path_dir(out);

	if (parent)
		(void)gw_fs_list(fs, parent, remove_if_abandoned, &((struct sweep){fs, parent, gw_path_base(out)}));
	free(parent);
}

static int export_to(struct export_job *j, const char *out)
{
	struct args *a = j->args;
	struct gw_publish scratch;
	int closed, lock, err;

	remove_leftovers(a->fs, out);
	ending_catch();
	err = gw_publish_begin_dir(&scratch, a->fs, out, &a->why);
	if (err)
		return err;
	err = gw_lock_path(scratch.temp, 1, &lock, &a->why);
	if (err) {
		gw_publish_abort(&scratch);
		return err;
	}
	j->merged = gw_path_join(scratch.temp, "merged");
	j->directory = gw_path_join(scratch.temp, "model");
	err = j->merged && j->directory ? write_directory(j) : GW_ENOMEM;
	closed = close_chain(a, &j->chain);
	if (!err)
		err = closed ? closed : gw_publish_move(a->fs, j->directory, scratch.path, &a->why);
	empty_scratch(a->fs, scratch.temp);
	gw_publish_abort(&scratch);
	(void)close(lock);
	free(j->merged);
	free(j->directory);
	return err;
}

static int print_result(struct args *a, const struct archive *archive, const struct archive_row *row,
			const struct gw_disk_report *report)
{
	char name[ARCHIVE_NAME_BYTES], fingerprint[GW_PRINT_TEXT];
	json_t *doc;

	gw_print_text(fingerprint, report->to_print);
	if (!arg_flag(a, "json")) {
		(void)printf("%s holds %s, with the signed fingerprint %s\n", a->pos[1], archive_name(name, row),
			     fingerprint);
		return 0;
	}
	doc = archive_row_json(archive, row);
	json_object_set_new(doc, "path", json_clean(a->pos[1]));
	json_object_set_new(doc, "fingerprint", json_string(fingerprint));
	return print_json(doc, &a->why);
}

/* The layers below know only temporary names. */
static int explain(struct args *a, int err, const char *out)
{
	if (err != GW_ENOSPACE)
		return err;
	a->why.text[0] = 0;
	return gw_diag_set(&a->why, err, "there is no space left for %s; free some, or export to another disk", out);
}

/* Returns GW_EAGAIN if an object has gone since the daemon listed it. */
static int attempt(struct args *a, struct gw_pool *pool, int is_last)
{
	struct export_job job = {.args = a, .pool = pool};
	const struct archive_row *row;
	struct archive archive;
	int err = archive_read(a, &archive);

	if (!err)
		err = archive_select(a, &archive, a->pos[0], &row);
	if (!err) {
		err = open_chain(a, pool, &archive, row, &job.chain);
		err = err == GW_ENOENT && !is_last ? GW_EAGAIN : err;
	}
	if (!err)
		err = explain(a, export_to(&job, a->pos[1]), a->pos[1]);
	if (!err)
		err = print_result(a, &archive, row, &job.report);
	(void)close_chain(a, &job.chain);
	archive_free(&archive);
	return err;
}

static int check_output(struct args *a, const char *out)
{
	char *parent = gw_path_dir(out);
	struct gw_stat st;
	int err = parent ? 0 : GW_ENOMEM;

	if (!err && !gw_fs_stat(a->fs, out, &st))
		err = gw_diag_set(&a->why, GW_EEXIST, "%s already exists; name a new directory", out);
	else if (!err && gw_fs_stat(a->fs, parent, &st) == GW_ENOENT)
		err = gw_diag_set(&a->why, GW_ENOENT, "cannot create %s, because the directory %s does not exist", out,
				  parent);
	free(parent);
	return err;
}

static int run(struct args *a)
{
	struct gw_pool *threads, pool;
	int err;

	if (arg_flag(a, "list"))
		return archive_list(a);
	if (a->count != 2 || !a->pos[1][0])
		return gw_diag_set(&a->why, GW_EINVAL,
				   "give a version and a new directory, as in `godwit export 23 step-23`, or --list");
	/* A final slash would hide the temporaries that an interrupted export has left. */
	for (size_t n = strlen(a->pos[1]); n > 1 && a->pos[1][n - 1] == '/';)
		a->pos[1][--n] = 0;
	err = check_output(a, a->pos[1]);
	if (err)
		return err;
	threads = patch_pool(a);
	if (!threads)
		return a->why.text[0] ? GW_EINVAL : GW_ENOMEM;
	pool = (struct gw_pool){threads, threads->width, run_guarded};
	err = GW_EAGAIN;
	for (int i = 1; err == GW_EAGAIN && i <= ATTEMPTS; i++) {
		a->why.text[0] = 0;
		err = attempt(a, &pool, i == ATTEMPTS);
	}
	if (ending_signal())
		die_of_signal();
	return err;
}

static const struct opt opts[] = {
	{"threads", "N", "maximum number of threads (default: one per usable core)"},
	ARCHIVE_OPTIONS,
	{NULL, NULL, NULL},
};

const struct cmd cmd_export = {
	"export",
	"[VERSION DIR]",
	"write a stored version (23) or adapter (math@23) as a Hugging Face directory",
	0,
	2,
	opts,
	run,
};
