#include "daemon/derive/chain.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/publish.h"
#include "patch/assemble/assembly.h"
#include "patch/disk/disk.h"
#include "patch/diff/fold.h"
#include "patch/disk/match.h"

/* Steps are folded at the latest when there are GW_SHORTCUT_STEPS_MAX; more come while that is tried. */
enum { PATCHES_MAX = 1024 };

/* A patch of the way, as the store has it. */
struct link {
	struct gw_object *object;
	struct gw_object_view view;
	struct gw_patch *patch;
};

struct way {
	struct link v[PATCHES_MAX]; /* newest first */
	uint32_t n;
};

/* err: of the work that read it. Bits that a disk has changed may show in no other way. */
static void way_close(struct way *w, int err)
{
	for (uint32_t i = 0; w && i < w->n; i++) {
		if (err && gw_err_whose(err) == GW_WHOSE_PEER)
			gw_object_doubt(w->v[i].object);
		gw_patch_close(w->v[i].patch);
		if (w->v[i].view.object)
			(void)gw_object_unmap(&w->v[i].view);
		gw_object_close(w->v[i].object);
	}
	free(w);
}

/* Adds the patch of a manifest, and says where it begins and which was published before it. */
static int way_add(struct way *w, struct gw_publish_job *j, const struct gw_digest *id, uint64_t *from,
		   struct gw_digest *previous)
{
	struct link *l = &w->v[w->n];
	struct gw_manifest m;
	uint8_t *bytes;
	size_t n;
	int err = w->n == PATCHES_MAX ? GW_ELIMIT : gw_store_manifest(j->store, id, &bytes, &n);

	if (err)
		return err;
	err = gw_root_open_manifest(j->root, bytes, n, &m, &j->result.why);
	if (!err)
		err = gw_object_find(&l->object, j->store, &m, bytes, n, &j->result.why);
	if (!err) {
		w->n++;
		*from = m.from;
		*previous = m.previous;
		err = gw_object_map(l->object, &l->view);
		if (err)
			l->view.object = NULL;
		/* This host wrote the whole object, so a piece is missing only if an audit has found it damaged. */
		if (err == GW_ESTATE)
			err = gw_diag_set(&j->result.why, GW_EDIGEST, "the stored copy of version %llu is damaged",
					  (unsigned long long)m.to);
	}
	free(bytes);
	return err ? err : gw_patch_open(&l->patch, l->view.payload, l->view.payload_bytes, &j->result.why);
}

static int way_open_given(struct way *w, struct gw_publish_job *j)
{
	struct gw_digest previous;
	uint64_t from;
	int err = 0;

	for (uint32_t i = j->rebuilds_from->count; !err && i-- > 0;)
		err = way_add(w, j, &j->rebuilds_from->patches[i], &from, &previous);
	return err;
}

/* From the newest back to the anchor's version: over the steps, and the skip where they meet it. */
static int way_open(struct way *w, struct gw_publish_job *j, uint64_t from)
{
	struct gw_digest at = j->previous, none;
	struct gw_manifest skip = {.to = UINT64_MAX};
	uint8_t *bytes;
	size_t n;
	int err = 0;

	if (j->rebuilds_from)
		return from == j->to ? way_open_given(w, j) : 0;
	if (!gw_digest_is_zero(&j->skip) && !gw_store_manifest(j->store, &j->skip, &bytes, &n)) {
		if (gw_root_open_manifest(j->root, bytes, n, &skip, NULL))
			skip.to = UINT64_MAX;
		free(bytes);
	}
	while (!err && from > j->start.to) {
		if (from == skip.to)
			err = way_add(w, j, &j->skip, &from, &none);
		else
			err = way_add(w, j, &at, &from, &at);
	}
	return err || from == j->start.to ? err : GW_EBASE;
}

static int way_check(const struct way *w)
{
	int err = 0;

	for (uint32_t i = 0; !err && i < w->n; i++)
		err = gw_object_view_check(&w->v[i].view);
	return err;
}

/* The way's patches, oldest first, with room for one more; malloced. */
static struct gw_fold_patch *patches_of(const struct way *w)
{
	struct gw_fold_patch *patches = calloc(w->n + 1, sizeof *patches);

	for (uint32_t i = 0; patches && i < w->n; i++)
		patches[i] = (struct gw_fold_patch){w->v[w->n - 1 - i].patch, "a stored patch"};
	return patches;
}

/* The way from the anchor itself, which becomes its oldest patch. */
static int way_open_whole(struct way *w, struct gw_publish_job *j, uint64_t version)
{
	struct gw_digest none;
	int err = w ? way_open(w, j, version) : GW_ENOMEM;

	return err ? err : way_add(w, j, &j->start.manifest, &version, &none);
}

static int fold(struct gw_publish_job *j, const struct way *w, const struct gw_checkpoint *base,
		const struct gw_fold_newest *newest, const char *path, struct gw_diff_report *report)
{
	struct gw_fold_patch *patches = patches_of(w);
	struct gw_diff_options opt = {.replace = 1};
	int err = patches ? gw_fold_with(newest, base, patches, w->n, j->fs, j->pool, &opt, path, report, &j->result.why)
			  : GW_ENOMEM;

	free(patches);
	return err ? err : way_check(w);
}

int gw_way_fold(struct gw_publish_job *j, const struct gw_fold_newest *newest, const char *path,
		struct gw_diff_report *report)
{
	char *folder = gw_publish_base_path(j->dir, j->start.to);
	struct way *w = calloc(1, sizeof *w);
	struct gw_checkpoint *base = NULL;
	int err = w && folder ? gw_way_restore(j, j->start.to) : GW_ENOMEM;

	if (!err)
		err = way_open(w, j, j->to);
	if (!err)
		err = gw_checkpoint_open(&base, j->fs, folder, &j->result.why);
	if (!err)
		err = fold(j, w, base, newest, path, report);
	gw_checkpoint_close(base);
	way_close(w, err);
	free(folder);
	return err;
}

/* Folds the way, and after it the patch file `step` unless that is NULL. Without options the result is an anchor in j->draft. */
static int fold_with_step(struct gw_publish_job *j, const struct way *w, const struct gw_checkpoint *base, const char *step,
			  const struct gw_diff_options *opt, const char *path, struct gw_diff_report *report)
{
	struct gw_fold_patch *patches = patches_of(w);
	struct gw_diff_target target;
	struct gw_diff_options to_draft;
	struct gw_mapping bytes;
	struct gw_patch *pt = NULL;
	int err = !patches ? GW_ENOMEM : step ? gw_publish_patch_open(j, step, &bytes, &pt) : 0;
	const uint32_t has_step = !err && step;

	if (!err && !opt)
		err = gw_publish_job_target(j, &target, &to_draft);
	if (!err) {
		patches[w->n] = (struct gw_fold_patch){pt, "the new patch"};
		err = gw_fold(base, patches, w->n + has_step, j->fs, j->pool, opt ? opt : &to_draft, path, report, &j->result.why);
	}
	if (!opt)
		j->draft_offset = err ? 0 : report->offset;
	if (has_step)
		gw_publish_patch_close(j, &bytes, pt);
	free(patches);
	return err ? err : way_check(w);
}

/* The directory is the user's, and is only read. */
static int anchor_from_base(struct gw_publish_job *j, struct way *w, struct gw_diff_report *report)
{
	struct gw_checkpoint *base = NULL;
	int err = w ? way_open_given(w, j) : GW_ENOMEM;

	if (!err)
		err = gw_checkpoint_open(&base, j->fs, j->rebuilds_from->base, &j->result.why);
	if (!err)
		err = w->n ? fold_with_step(j, w, base, NULL, NULL, "the anchor", report) : gw_publish_job_draft(j, base, report);
	gw_checkpoint_close(base);
	return err;
}

int gw_way_anchor(struct gw_publish_job *j, const char *step, struct gw_diff_report *report)
{
	struct way *w = calloc(1, sizeof *w);
	int err;

	if (j->rebuilds_from && j->rebuilds_from->base[0])
		err = anchor_from_base(j, w, report);
	else if (!(err = way_open_whole(w, j, step ? j->from : j->to)))
		err = fold_with_step(j, w, NULL, step, NULL, "the anchor", report);
	way_close(w, err);
	return err;
}

int gw_way_fold_from(struct gw_publish_job *j, const struct gw_checkpoint *base, const struct gw_digest *first,
		     const char *step, const struct gw_diff_options *opt, const char *path)
{
	struct way *w = calloc(1, sizeof *w);
	struct gw_digest previous;
	uint64_t from;
	int err = w ? way_open(w, j, step ? j->from : j->to) : GW_ENOMEM;

	if (!err && first)
		err = way_add(w, j, first, &from, &previous);
	if (!err)
		err = fold_with_step(j, w, base, step, opt, path, NULL);
	way_close(w, err);
	return err;
}

int gw_way_files(struct gw_publish_job *j, const char *path)
{
	struct way *w = calloc(1, sizeof *w);
	int err = way_open_whole(w, j, j->start.to);

	if (!err)
		err = gw_fold_files(w->v[0].patch, j->fs, j->pool, path, &j->result.why);
	if (!err)
		err = way_check(w);
	way_close(w, err);
	return err;
}

/* --- folders --- */

char *gw_way_scratch_path(const struct gw_publish_job *j)
{
	char leaf[40];

	(void)snprintf(leaf, sizeof leaf, GW_ASSEMBLY_SCRATCH "%llx", (unsigned long long)gw_fs_nonce(j->fs));
	return gw_path_join(j->dir, leaf);
}

static int apply_folded(struct gw_publish_job *j, const struct way *w, const struct gw_checkpoint *base,
			const char *folder)
{
	char *path = gw_way_scratch_path(j);
	struct gw_mapping bytes;
	struct gw_patch *pt;
	int err = path ? fold(j, w, base, NULL, path, NULL) : GW_ENOMEM;

	if (!err)
		err = gw_publish_patch_open(j, path, &bytes, &pt);
	if (!err) {
		err = gw_disk_apply(pt, base, j->fs, j->pool, NULL, folder, NULL, &j->result.why);
		gw_publish_patch_close(j, &bytes, pt);
	}
	if (path)
		(void)gw_fs_unlink(j->fs, path);
	free(path);
	return err;
}

/* start: the anchor's folder, or NULL. */
static int make_folder(struct gw_publish_job *j, uint64_t version, const char *start, const char *folder)
{
	struct way *w = calloc(1, sizeof *w);
	struct gw_checkpoint *base = NULL;
	struct gw_digest none;
	int err = w ? way_open(w, j, version) : GW_ENOMEM;

	if (!err)
		err = start ? gw_checkpoint_open(&base, j->fs, start, &j->result.why)
			    : way_add(w, j, &j->start.manifest, &version, &none);
	if (!err && w->n == 1)
		err = gw_disk_apply_stored(w->v[0].patch, base, j->fs, j->pool, folder, &j->result.why);
	else if (!err)
		err = apply_folded(j, w, base, folder);
	gw_checkpoint_close(base);
	way_close(w, err);
	return err;
}

int gw_way_unpack(struct gw_publish_job *j, const char *folder)
{
	return make_folder(j, j->start.to, NULL, folder);
}

static int is_missing(const struct gw_publish_job *j, const char *folder)
{
	struct gw_stat st;

	return gw_fs_stat(j->fs, folder, &st) == GW_ENOENT;
}

/* What counts is that it is there: the thread that makes anchors may have been quicker. */
static int restore(struct gw_publish_job *j, uint64_t version, const char *start, const char *folder)
{
	int err = GW_ENOENT;

	if (version != j->start.to && is_missing(j, folder))
		err = make_folder(j, version, start, folder);
	if (err && err != GW_ENOSPACE && is_missing(j, folder)) {
		j->result.why.text[0] = 0;
		err = make_folder(j, version, NULL, folder);
	}
	if (err && is_missing(j, folder))
		return gw_diag_wrap(&j->result.why, err, "cannot rebuild %s from the store", folder);
	j->result.why.text[0] = 0;
	return 0;
}

int gw_way_restore(struct gw_publish_job *j, uint64_t version)
{
	char *folder = gw_publish_base_path(j->dir, version), *start = gw_publish_base_path(j->dir, j->start.to);
	int err = folder && start ? restore(j, version, start, folder) : GW_ENOMEM;

	free(folder);
	free(start);
	return err;
}

/* Half a folder could pass for a checkpoint, so its name goes first. */
static int remove_folder(struct gw_publish_job *j, const char *folder)
{
	char *aside = gw_way_scratch_path(j);
	int err = aside && folder ? gw_publish_move(j->fs, folder, aside, &j->result.why) : GW_ENOMEM;

	if (!err)
		(void)gw_publish_remove(j->fs, aside); /* else the next start sweeps it */
	free(aside);
	return err == GW_ENOENT ? 0 : err;
}

int gw_way_prove(struct gw_publish_job *j, uint64_t version)
{
	char *folder = gw_publish_base_path(j->dir, version);
	struct way *w = calloc(1, sizeof *w);
	uint64_t from, print[2];
	struct gw_digest none;
	int err = folder && w ? way_open(w, j, version) : GW_ENOMEM;

	if (!err && !w->n)
		err = way_add(w, j, &j->start.manifest, &from, &none);
	if (!err && !is_missing(j, folder) && gw_match_path(w->v[0].patch, j->fs, j->pool, NULL, folder, print, NULL))
		err = remove_folder(j, folder);
	way_close(w, err);
	free(folder);
	return err ? err : gw_way_restore(j, version);
}

int gw_way_read(struct gw_publish_job *j, uint64_t version,
		int (*read)(void *ctx, struct gw_publish_job *j, const struct gw_image_source *from), void *ctx)
{
	struct way *w = calloc(1, sizeof *w);
	int err = way_open_whole(w, j, version);
	struct gw_fold_patch *patches = err ? NULL : patches_of(w);
	uint32_t n = patches ? w->n : 0;

	if (!err)
		err = patches ? GW_ENOENT : GW_ENOMEM;
	for (int i = 0; patches && i < 2 && err && gw_err_whose(err) != GW_WHOSE_HOST; i++) {
		char *folder = gw_publish_base_path(j->dir, i ? j->start.to : version);
		struct gw_checkpoint *c = NULL;

		j->result.why.text[0] = 0;
		err = folder ? gw_checkpoint_open(&c, j->fs, folder, NULL) : GW_ENOMEM;
		if (!err)
			err = read(ctx, j, &(struct gw_image_source){c, patches + 1, i ? n - 1 : 0, patches[n - 1].pt});
		gw_checkpoint_close(c);
		if (err && gw_err_whose(err) != GW_WHOSE_HOST && !is_missing(j, folder))
			(void)remove_folder(j, folder);
		free(folder);
	}
	if (patches && err && err != GW_ENOSPACE && err != GW_ENOMEM) {
		j->result.why.text[0] = 0;
		err = read(ctx, j, &(struct gw_image_source){NULL, patches, n, patches[n - 1].pt});
	}
	if (!err)
		err = way_check(w);
	free(patches);
	way_close(w, err);
	return err ? gw_diag_set(&j->result.why, err, "cannot read the stored patches: %s", gw_err_text(err)) : 0;
}

static int clear_one(void *ctx, const char *name)
{
	struct gw_publish_job *j = ctx;
	char *folder = gw_path_join(j->dir, name);
	int err = strncmp(name, "base-", 5) ? 0 : remove_folder(j, folder);

	free(folder);
	return err;
}

int gw_way_clear(struct gw_publish_job *j)
{
	int err = gw_fs_list(j->fs, j->dir, clear_one, j);

	return err ? err : gw_publish_sync_dir(j->fs, j->dir, &j->result.why); /* also what tidying removed before */
}
