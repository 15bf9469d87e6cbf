#include "daemon/derive/chain.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/publish.h"
#include "patch/assemble/assembly.h"
#include "patch/disk/disk.h"
#include "patch/diff/fold.h"
#include "patch/disk/match.h"
#include "wire/step.h"

/* Steps are folded at the latest when there are GW_SHORTCUT_STEPS_MAX; more come while that is tried. */
enum { PATCHES_MAX = 1024 };

/* A patch of the chain, as the store has it. */
struct link {
	struct gw_object *object;
	struct gw_object_view view;
	struct gw_patch *patch;
};

struct reader {
	const struct gw_workspace *ws;
	struct gw_diag *why;
	struct link *v; /* newest first */
	uint32_t n;
};

/* err: of the work that read it, and is returned. Bits that a disk has changed may show in no other way. */
static int reader_close(struct reader *r, int err)
{
	for (uint32_t i = 0; i < r->n; i++) {
		if (err && gw_err_whose(err) == GW_WHOSE_PEER)
			gw_object_doubt(r->v[i].object);
		gw_patch_close(r->v[i].patch);
		if (r->v[i].view.object)
			(void)gw_object_unmap(&r->v[i].view);
		gw_object_close(r->v[i].object);
	}
	free(r->v);
	return err;
}

/* Adds the patch of a manifest, before those that the reader has. */
static int add_patch(struct reader *r, const struct gw_digest *id)
{
	struct link *l = &r->v[r->n];
	struct gw_manifest m;
	uint8_t *bytes;
	size_t n;
	int err = r->n == PATCHES_MAX ? GW_ELIMIT : gw_store_manifest(r->ws->store, id, &bytes, &n);

	if (err)
		return err;
	err = gw_root_open_manifest(r->ws->root, bytes, n, &m, r->why);
	if (!err)
		err = gw_object_find(&l->object, r->ws->store, &m, bytes, n, r->why);
	if (!err) {
		r->n++;
		err = gw_object_map(l->object, &l->view);
		if (err)
			l->view.object = NULL;
		/* This host wrote the whole object, so a piece is missing only if an audit has found it damaged. */
		if (err == GW_ESTATE)
			err = gw_diag_set(r->why, GW_EDIGEST, "the stored copy of version %llu is damaged",
					  (unsigned long long)m.to);
	}
	free(bytes);
	return err ? err : gw_patch_open(&l->patch, l->view.payload, l->view.payload_bytes, r->why);
}

/* From the newest back to the anchor's version: over the steps, and the cumulative patch where they meet it. */
static int add_linked_patches(struct reader *r, const struct gw_chain *c)
{
	struct gw_digest at = c->last;
	struct gw_manifest cumulative;
	uint64_t version = c->version;
	uint32_t bridges = c->bridges;

	if (gw_digest_is_zero(&c->cumulative) || gw_stored_manifest(r->ws->store, &c->cumulative, &cumulative))
		cumulative.to = UINT64_MAX;
	while (bridges || version > c->anchor.to) {
		const int err = add_patch(r, !bridges && version == cumulative.to ? &c->cumulative : &at);
		const struct gw_manifest *m;

		if (err)
			return err;
		m = gw_object_manifest(r->v[r->n - 1].object);
		bridges -= bridges && m->kind == GW_KIND_BRIDGE;
		version = m->from;
		at = m->previous;
	}
	return version == c->anchor.to ? 0 : GW_EBASE;
}

/* Opens the chain's patches, and then `first` unless that is NULL. Close the reader even if this fails. */
static int reader_open(struct reader *r, const struct gw_chain *c, const struct gw_digest *first,
		       const struct gw_workspace *ws, struct gw_diag *why)
{
	int err = 0;

	*r = (struct reader){.ws = ws, .why = why, .v = calloc(PATCHES_MAX, sizeof *r->v)};
	if (!r->v)
		return GW_ENOMEM;
	if (!c->listed)
		err = add_linked_patches(r, c);
	for (uint32_t i = c->listed ? c->listed->count : 0; !err && i-- > 0;)
		err = add_patch(r, &c->listed->patches[i]);
	return err || !first ? err : add_patch(r, first);
}

static int reader_check(const struct reader *r)
{
	int err = 0;

	for (uint32_t i = 0; !err && i < r->n; i++)
		err = gw_object_view_check(&r->v[i].view);
	return err;
}

/* The reader's patches, oldest first, with room for one more; malloced. */
static struct gw_fold_patch *patches_of(const struct reader *r)
{
	struct gw_fold_patch *patches = calloc(r->n + 1, sizeof *patches);

	for (uint32_t i = 0; patches && i < r->n; i++)
		patches[i] = (struct gw_fold_patch){r->v[r->n - 1 - i].patch, "a stored patch"};
	return patches;
}

/* The arguments of gw_fold_with, and a patch file that follows the reader's patches. */
struct folding {
	const struct gw_checkpoint *base;
	const struct gw_fold_newest *newest;
	const char *step;
	struct gw_diff_options opt;
};

static int fold(const struct reader *r, const struct folding *f, const char *path, struct gw_diff_report *report)
{
	struct gw_fold_patch *patches = patches_of(r);
	struct gw_mapped_patch step = {0};
	int err = !patches ? GW_ENOMEM : f->step ? gw_mapped_patch_open(&step, r->ws->fs, NULL, f->step, r->why) : 0;
	const uint32_t has_step = !err && f->step;

	if (!err) {
		patches[r->n] = (struct gw_fold_patch){step.patch, "the new patch"};
		err = gw_fold_with(f->newest, f->base, patches, r->n + has_step, r->ws->fs, r->ws->pool, &f->opt, path,
				   report, r->why);
	}
	if (has_step)
		gw_mapped_patch_close(&step, r->ws->fs);
	free(patches);
	return err ? err : reader_check(r);
}

int gw_chain_fold(const struct gw_chain *c, const struct gw_workspace *ws, const struct gw_fold_newest *newest,
		  const char *path, struct gw_diff_report *report, struct gw_diag *why)
{
	const struct gw_chain anchor = gw_chain_of_anchor(c->anchor);
	char *dir = gw_version_directory(ws->dir, c->anchor.to);
	struct gw_checkpoint *base = NULL;
	struct reader r = {0};
	int err = dir ? gw_chain_restore(&anchor, ws, why) : GW_ENOMEM;

	if (!err)
		err = reader_open(&r, c, NULL, ws, why);
	if (!err)
		err = gw_checkpoint_open(&base, ws->fs, dir, why);
	if (!err)
		err = fold(&r, &(struct folding){.base = base, .newest = newest, .opt.replace = 1}, path, report);
	gw_checkpoint_close(base);
	free(dir);
	return reader_close(&r, err);
}

int gw_chain_encode_anchor(const struct gw_chain *c, const struct gw_workspace *ws, const char *step,
			   struct gw_new_object *o, struct gw_diff_report *report, struct gw_diag *why)
{
	const int has_base = c->listed && c->listed->base[0]; /* That directory is the user's, and is only read. */
	struct gw_checkpoint *base = NULL;
	struct gw_diff_target target;
	struct folding f = {.step = step};
	struct reader r;
	int err = reader_open(&r, c, has_base ? NULL : &c->anchor.manifest, ws, why);

	if (!err && has_base)
		err = gw_checkpoint_open(&base, ws->fs, c->listed->base, why);
	f.base = base;
	if (!err)
		err = r.n ? gw_new_object_begin(o, ws, &target, &f.opt, why) : gw_new_object_encode(o, ws, base, f.opt, report, why);
	if (!err && r.n)
		err = fold(&r, &f, "the anchor", report);
	o->draft_offset = err ? 0 : report->offset;
	gw_checkpoint_close(base);
	return reader_close(&r, err);
}

int gw_chain_fold_from(const struct gw_chain *c, const struct gw_workspace *ws, const struct gw_checkpoint *base,
		       const struct gw_digest *first, const char *step, const char *path, struct gw_diag *why)
{
	const struct folding f = {.base = base, .step = step, .opt = {.replace = 1, .all_files = 1}};
	struct reader r;
	int err = reader_open(&r, c, first, ws, why);

	return reader_close(&r, err ? err : fold(&r, &f, path, NULL));
}

/* Every copy of a model has its configuration and its index. Downloads differ in which other files they take. */
static int has_optional_files(const struct gw_patch *pt)
{
	struct gw_patch_info info;

	gw_patch_info(pt, &info);
	for (uint32_t i = 0; i < info.files; i++) {
		const struct gw_patch_file *f = gw_patch_file(pt, i);

		if (f->kind == GW_PATCH_OTHER && strcmp(f->name, "config.json") != 0 && strcmp(f->name, GW_INDEX_NAME) != 0)
			return 1;
	}
	return 0;
}

int gw_chain_fold_files(const struct gw_chain *c, const struct gw_workspace *ws, const char *path, struct gw_diag *why)
{
	const struct gw_chain anchor = gw_chain_of_anchor(c->anchor);
	struct reader r;
	int is_needed = 0, err = reader_open(&r, &anchor, &c->anchor.manifest, ws, why);

	if (!err)
		is_needed = has_optional_files(r.v[0].patch);
	if (is_needed)
		err = gw_fold_files(r.v[0].patch, ws->fs, ws->pool, path, why);
	err = reader_close(&r, err ? err : reader_check(&r));
	return err || is_needed ? err : GW_ELIMIT;
}

/* --- directories --- */

char *gw_version_directory(const char *dir, uint64_t version)
{
	char leaf[40];

	(void)snprintf(leaf, sizeof leaf, "base-%llu", (unsigned long long)version);
	return gw_path_join(dir, leaf);
}

char *gw_workspace_scratch_path(const struct gw_workspace *ws)
{
	char leaf[40];

	(void)snprintf(leaf, sizeof leaf, GW_ASSEMBLY_SCRATCH "%llx", (unsigned long long)gw_fs_nonce(ws->fs));
	return gw_path_join(ws->dir, leaf);
}

static int apply_folded(const struct reader *r, const struct gw_checkpoint *base, const char *dir)
{
	const struct gw_workspace *ws = r->ws;
	char *path = gw_workspace_scratch_path(ws);
	struct gw_mapped_patch folded;
	int err = path ? fold(r, &(struct folding){.base = base, .opt.replace = 1}, path, NULL) : GW_ENOMEM;

	if (!err)
		err = gw_mapped_patch_open(&folded, ws->fs, NULL, path, r->why);
	if (!err) {
		err = gw_disk_apply(folded.patch, base, ws->fs, ws->pool, NULL, dir, NULL, r->why);
		gw_mapped_patch_close(&folded, ws->fs);
	}
	if (path)
		(void)gw_fs_unlink(ws->fs, path);
	free(path);
	return err;
}

/* start: the anchor's directory, or NULL. */
static int make_directory(const struct gw_chain *c, const struct gw_workspace *ws, const char *start, const char *dir,
			  struct gw_diag *why)
{
	struct gw_checkpoint *base = NULL;
	struct reader r;
	int err = reader_open(&r, c, start ? NULL : &c->anchor.manifest, ws, why);

	if (!err && start)
		err = gw_checkpoint_open(&base, ws->fs, start, why);
	if (!err && r.n == 1)
		err = gw_disk_apply_stored(r.v[0].patch, base, ws->fs, ws->pool, dir, why);
	else if (!err)
		err = apply_folded(&r, base, dir);
	gw_checkpoint_close(base);
	return reader_close(&r, err);
}

int gw_chain_unpack_anchor(const struct gw_chain *c, const struct gw_workspace *ws, const char *dir, struct gw_diag *why)
{
	const struct gw_chain anchor = gw_chain_of_anchor(c->anchor);

	return make_directory(&anchor, ws, NULL, dir, why);
}

static int is_missing(const struct gw_workspace *ws, const char *dir)
{
	struct gw_stat st;

	return gw_fs_stat(ws->fs, dir, &st) == GW_ENOENT;
}

/* What counts is that it is there: the thread that makes anchors may have been quicker. */
static int restore(const struct gw_chain *c, const struct gw_workspace *ws, const char *start, const char *dir,
		   struct gw_diag *why)
{
	int err = GW_ENOENT;

	if (!c->bridges && c->version != c->anchor.to && is_missing(ws, dir))
		err = make_directory(c, ws, start, dir, why);
	if (err && err != GW_ENOSPACE && is_missing(ws, dir)) {
		why->text[0] = 0;
		err = make_directory(c, ws, NULL, dir, why);
	}
	if (err && is_missing(ws, dir))
		return gw_diag_wrap(why, err, "cannot rebuild %s from the store", dir);
	why->text[0] = 0;
	return 0;
}

int gw_chain_restore(const struct gw_chain *c, const struct gw_workspace *ws, struct gw_diag *why)
{
	char *dir = gw_version_directory(ws->dir, c->version), *start = gw_version_directory(ws->dir, c->anchor.to);
	int err = dir && start ? restore(c, ws, start, dir, why) : GW_ENOMEM;

	free(dir);
	free(start);
	return err;
}

/* Half a directory could pass for a checkpoint, so its name goes first. */
static int remove_directory(const struct gw_workspace *ws, const char *dir, struct gw_diag *why)
{
	char *aside = gw_workspace_scratch_path(ws);
	int err = aside && dir ? gw_publish_move(ws->fs, dir, aside, why) : GW_ENOMEM;

	if (!err)
		(void)gw_publish_remove(ws->fs, aside); /* else the next start sweeps it */
	free(aside);
	return err == GW_ENOENT ? 0 : err;
}

int gw_chain_open_directory(const struct gw_chain *c, const struct gw_workspace *ws, struct gw_checkpoint **out,
			    struct gw_diag *why)
{
	char *dir = gw_version_directory(ws->dir, c->version);
	struct reader r = {0};
	uint64_t print[2];
	int err = dir ? reader_open(&r, c, NULL, ws, why) : GW_ENOMEM;

	if (!err && !r.n)
		err = add_patch(&r, &c->anchor.manifest);
	if (!err && !is_missing(ws, dir) && gw_match_path(r.v[0].patch, ws->fs, ws->pool, NULL, dir, print, NULL))
		err = remove_directory(ws, dir, why);
	if (!reader_close(&r, err))
		err = gw_chain_restore(c, ws, why);
	if (!err)
		err = gw_checkpoint_open(out, ws->fs, dir, why);
	free(dir);
	return err;
}

int gw_chain_read(const struct gw_chain *c, const struct gw_workspace *ws,
		  int (*read)(void *ctx, const struct gw_image_source *from), void *ctx, struct gw_diag *why)
{
	struct reader r;
	int err = reader_open(&r, c, &c->anchor.manifest, ws, why);
	struct gw_fold_patch *patches = err ? NULL : patches_of(&r);
	const uint32_t n = r.n;
	const int directories = c->bridges ? 1 : 2; /* All directories are of the newest run. */

	if (!err)
		err = patches ? GW_ENOENT : GW_ENOMEM;
	for (int i = 0; patches && i < directories && err && gw_err_whose(err) != GW_WHOSE_HOST; i++) {
		char *dir = gw_version_directory(ws->dir, i ? c->anchor.to : c->version);
		struct gw_checkpoint *base = NULL;

		why->text[0] = 0;
		err = dir ? gw_checkpoint_open(&base, ws->fs, dir, NULL) : GW_ENOMEM;
		if (!err)
			err = read(ctx, &(struct gw_image_source){base, patches + 1, i ? n - 1 : 0, patches[n - 1].pt});
		gw_checkpoint_close(base);
		if (err && gw_err_whose(err) != GW_WHOSE_HOST && !is_missing(ws, dir))
			(void)remove_directory(ws, dir, why);
		free(dir);
	}
	if (patches && err && err != GW_ENOSPACE && err != GW_ENOMEM) {
		why->text[0] = 0;
		err = read(ctx, &(struct gw_image_source){NULL, patches, n, patches[n - 1].pt});
	}
	free(patches);
	err = reader_close(&r, err ? err : reader_check(&r));
	return err ? gw_diag_set(why, err, "cannot read the stored patches: %s", gw_err_text(err)) : 0;
}

static int clear_one(void *ctx, const char *name)
{
	const struct reader *r = ctx;
	char *dir = gw_path_join(r->ws->dir, name);
	int err = strncmp(name, "base-", 5) ? 0 : remove_directory(r->ws, dir, r->why);

	free(dir);
	return err;
}

int gw_workspace_clear(const struct gw_workspace *ws, struct gw_diag *why)
{
	struct reader r = {.ws = ws, .why = why};
	int err = gw_fs_list(ws->fs, ws->dir, clear_one, &r);

	return err ? err : gw_publish_sync_dir(ws->fs, ws->dir, why); /* also what tidying removed before */
}
