#include "daemon/derive/chain.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/publish.h"
#include "board/archive.h"
#include "io/os/clock.h"
#include "daemon/common/disk_usage.h"
#include "patch/assemble/assembly.h"
#include "wire/step.h"

/* Steps are folded at the latest when there are GW_SHORTCUT_STEPS_MAX; more come while that is tried. */
enum { PATCHES_MAX = 1024 };

/* A patch in the store, or else in a file. */
struct link {
	struct gw_object *object;
	struct gw_object_view view;
	struct gw_mapped_patch file;
	struct gw_patch *patch;
};

/* Patches are added from the newest back to the oldest. */
struct gw_chain_reader {
	struct gw_workspace ws;
	struct gw_diag *why;
	uint64_t damage; /* gw_store_damage at the beginning */
	struct link v[PATCHES_MAX]; /* newest first */
	uint32_t n;
	struct gw_fold_patch patches[PATCHES_MAX]; /* oldest first, at the end of the array */
	struct gw_image_source source;
};

static int reader_new(struct gw_chain_reader **out, const struct gw_workspace *ws, struct gw_diag *why)
{
	struct gw_chain_reader *r = *out = calloc(1, sizeof *r);

	if (!r)
		return GW_ENOMEM;
	r->ws = *ws;
	r->why = why;
	r->damage = gw_store_damage(ws->store);
	return 0;
}

int gw_chain_close(struct gw_chain_reader *r, int err)
{
	for (uint32_t i = 0; r && i < r->n; i++) {
		struct link *l = &r->v[i];

		if (!l->object) {
			gw_mapped_patch_close(&l->file, r->ws.fs);
			continue;
		}
		/* Bits that a disk has changed may show in no other way. */
		if (err && err != GW_ENOPATH && gw_err_whose(err) == GW_WHOSE_PEER)
			gw_object_doubt(l->object);
		gw_patch_close(l->patch);
		if (l->view.object && gw_object_unmap(&l->view) && !err)
			err = GW_ESHRUNK;
		gw_object_close(l->object);
	}
	free(r);
	return err;
}

/* Makes the link that was added last the first patch of the source. */
static void list_link(struct gw_chain_reader *r, const char *name)
{
	struct gw_fold_patch *first = &r->patches[PATCHES_MAX - r->n];

	*first = (struct gw_fold_patch){r->v[r->n - 1].patch, name};
	r->source = (struct gw_image_source){NULL, first, r->n, r->v[0].patch};
}

static int add_file(struct gw_chain_reader *r, const char *path)
{
	struct link *l = &r->v[r->n];
	int err = r->n == PATCHES_MAX ? GW_ELIMIT : gw_mapped_patch_open(&l->file, r->ws.fs, path, r->why);

	if (err)
		return err;
	l->patch = l->file.patch;
	r->n++;
	list_link(r, path);
	return 0;
}

static int add_patch(struct gw_chain_reader *r, const struct gw_digest *id)
{
	struct link *l = &r->v[r->n];
	struct gw_manifest m;
	uint8_t *bytes;
	size_t n;
	int err = r->n == PATCHES_MAX ? GW_ELIMIT : gw_store_manifest(r->ws.store, id, &bytes, &n);

	if (err)
		return err;
	err = gw_root_open_manifest(r->ws.root, bytes, n, &m, r->why);
	if (!err)
		err = gw_object_find(&l->object, r->ws.store, &m, bytes, n, r->why);
	if (!err) {
		r->n++;
		err = (r->ws.reads_damaged ? gw_object_map_incomplete : gw_object_map)(l->object, &l->view);
		if (err)
			l->view.object = NULL;
		/* This host wrote the whole object, so a piece is missing only if an audit has found it damaged. */
		if (err == GW_ESTATE)
			err = gw_diag_set(r->why, GW_EDIGEST, "the stored copy of version %llu is damaged",
					  (unsigned long long)m.to);
	}
	free(bytes);
	if (!err)
		err = gw_patch_open(&l->patch, l->view.payload, l->view.payload_bytes, r->why);
	if (!err)
		list_link(r, m.kind == GW_KIND_ANCHOR ? "the stored anchor" : "a stored patch");
	return err;
}

/* From the newest back to the anchor's version: over the steps, and the cumulative patch where they meet it. */
static int add_linked_patches(struct gw_chain_reader *r, const struct gw_chain *c)
{
	struct gw_digest at = c->file.path ? c->file.previous : c->last;
	struct gw_manifest cumulative;
	uint64_t version = c->file.path ? c->file.from : c->version;
	uint32_t bridges = c->bridges;

	if (gw_digest_is_zero(&c->cumulative) || gw_stored_manifest(r->ws.store, &c->cumulative, &cumulative))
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

/* The user's directory, which is only read, if a rebuilt anchor is made from that and not from an anchor. */
static const char *base_of(const struct gw_chain *c)
{
	return c->listed && c->listed->base[0] ? c->listed->base : NULL;
}

static int add_version(struct gw_chain_reader *r, struct gw_stored_version v)
{
	const struct gw_chain *c = v.chain;
	int err = v.file ? add_file(r, v.file) : 0;

	if (!err && c && c->file.path)
		err = add_file(r, c->file.path);
	if (err || !c)
		return err;
	if (!c->listed)
		err = add_linked_patches(r, c);
	for (uint32_t i = c->listed ? c->listed->count : 0; !err && i-- > 0;)
		err = add_patch(r, &c->listed->patches[i]);
	return err || base_of(c) ? err : add_patch(r, &c->anchor.manifest);
}

static int open_version(struct gw_chain_reader **out, struct gw_stored_version v, const struct gw_workspace *ws,
			struct gw_diag *why)
{
	int err = reader_new(out, ws, why);

	if (!err)
		err = add_version(*out, v);
	if (err) {
		(void)gw_chain_close(*out, err);
		*out = NULL;
	}
	return err;
}

int gw_chain_open(struct gw_chain_reader **out, const struct gw_chain *c, const struct gw_workspace *ws, struct gw_diag *why)
{
	return open_version(out, (struct gw_stored_version){c, NULL}, ws, why);
}

const struct gw_image_source *gw_chain_source(const struct gw_chain_reader *r)
{
	return &r->source;
}

int gw_chain_read(const struct gw_chain *c, const struct gw_workspace *ws,
		  int (*read)(void *ctx, const struct gw_image_source *from), void *ctx, struct gw_diag *why)
{
	struct gw_chain_reader *r;
	int err = gw_chain_open(&r, c, ws, why);

	if (!err)
		err = gw_chain_close(r, read(ctx, gw_chain_source(r)));
	return err ? gw_diag_set(why, err, "cannot read the stored patches: %s", gw_err_text(err)) : 0;
}

/* --- finding --- */

int gw_chain_of_stored(struct gw_chain *out, const struct gw_archive_version *v)
{
	struct gw_rebuild_from *listed = calloc(1, sizeof *listed + v->length * sizeof listed->patches[0]);

	if (!listed)
		return GW_ENOMEM;
	*out = (struct gw_chain){.last = v->manifest->id, .version = v->manifest->to, .listed = listed};
	listed->count = v->length - 1;
	for (; v->source; v = v->source)
		listed->patches[v->length - 2] = v->manifest->id;
	listed->anchor = v->manifest->id;
	out->anchor = (struct gw_head_entry){v->manifest->id, v->manifest->to, v->manifest->to};
	return 0;
}

void gw_chain_free_found(struct gw_chain *c)
{
	free((void *)c->listed);
	c->listed = NULL;
}

/* --- folding --- */

static int fold(const struct gw_chain_reader *r, uint32_t start, const struct gw_diff_options *opt, const char *path,
		struct gw_diff_report *report)
{
	const struct gw_manifest *last = r->v[0].object ? gw_object_manifest(r->v[0].object) : NULL;
	int err = gw_fold_from(start, r->source.base, r->source.patches, r->n, r->ws.fs, r->ws.pool, opt, path, report, r->why);

	if (!err && last && memcmp(report->to_print, last->after.lane, sizeof last->after.lane) != 0)
		return gw_diag_set(r->why, GW_EFINGERPRINT, "the patch to version %llu contradicts its manifest",
				   (unsigned long long)last->to);
	return err;
}

static int check_piece(void *object, size_t i, unsigned worker)
{
	(void)worker;
	return gw_object_check(object, (uint32_t)i, gw_clock_mono_ns());
}

/* Turns the error of a fold into GW_ENOPATH if the patches are at fault although the disk has not changed them. The count
 * of damage shows a piece that was damaged when the fold read it, and has been repaired since. */
static int judge(const struct gw_chain_reader *r, const struct gw_chain *c, int err)
{
	if (!err || c->listed || err == GW_ELIMIT || (err != GW_EBASE && gw_err_whose(err) != GW_WHOSE_PEER))
		return err;
	for (const struct link *l = r->v; l < r->v + r->n; l++)
		if (!l->object || r->ws.pool->run(r->ws.pool, gw_object_pieces(l->object), check_piece, l->object))
			return err;
	return gw_store_damage(r->ws.store) == r->damage ? GW_ENOPATH : err;
}

int gw_chain_fold(const struct gw_chain *c, const struct gw_workspace *ws, const char *path, struct gw_diff_report *report,
		  struct gw_diag *why)
{
	struct gw_chain_reader *r;
	int err = gw_chain_open(&r, c, ws, why);

	if (!err)
		err = judge(r, c, fold(r, 1, &(struct gw_diff_options){.replace = 1}, path, report));
	return gw_chain_close(r, err);
}

int gw_chain_encode_anchor(const struct gw_chain *c, const struct gw_workspace *ws, const char *step,
			   struct gw_new_object *o, struct gw_diff_report *report, struct gw_diag *why)
{
	struct gw_diff_options opt = {0};
	struct gw_checkpoint *base = NULL;
	struct gw_diff_target target;
	struct gw_chain_reader *r;
	int err = open_version(&r, (struct gw_stored_version){c, step}, ws, why);

	if (!err && base_of(c)) {
		err = gw_checkpoint_open(&base, ws->fs, base_of(c), why);
		r->source.base = base;
	}
	if (!err)
		err = r->n ? gw_new_object_begin(o, ws, &target, &opt, why) : gw_new_object_encode(o, ws, base, opt, report, why);
	if (!err && r->n)
		err = judge(r, c, fold(r, 0, &opt, "the anchor", report));
	o->draft_offset = err ? 0 : report->offset;
	gw_checkpoint_close(base);
	return gw_chain_close(r, err);
}

int gw_chain_compare(struct gw_stored_version old, struct gw_stored_version next, const struct gw_workspace *ws,
		     const struct gw_diff_options *opt, const char *path, struct gw_diff_report *report, struct gw_diag *why)
{
	struct gw_diff_report unused;
	struct gw_chain_reader *r;
	int err = open_version(&r, next, ws, why);
	const uint32_t next_count = err ? 0 : r->n;

	if (!err)
		err = add_version(r, old);
	if (!err)
		err = fold(r, r->n - next_count, opt, path, report ? report : &unused);
	return gw_chain_close(r, err);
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
	struct gw_chain_reader *r;
	int is_needed = 0, err = gw_chain_open(&r, &anchor, ws, why);

	if (!err)
		is_needed = has_optional_files(r->v[0].patch);
	if (is_needed)
		err = gw_fold_files(r->v[0].patch, ws->fs, ws->pool, path, why);
	err = gw_chain_close(r, err);
	return err || is_needed ? err : GW_ELIMIT;
}

/* --- the workspace --- */

int gw_chain_check_room(const struct gw_chain *c, const struct gw_workspace *ws, struct gw_diag *why)
{
	struct gw_manifest anchor;

	if (gw_stored_manifest(ws->store, &c->anchor.manifest, &anchor) ||
	    gw_planner_may_derive(gw_measure_file_system(ws->dir).free_bytes, anchor.object_bytes))
		return 0;
	return gw_diag_set(why, GW_ENOSPACE, "%s has no room for another %llu bytes, the size of an anchor", ws->dir,
			   (unsigned long long)anchor.object_bytes);
}

char *gw_workspace_scratch_path(const struct gw_workspace *ws)
{
	char leaf[40];

	(void)snprintf(leaf, sizeof leaf, GW_ASSEMBLY_SCRATCH "%llx", (unsigned long long)gw_fs_nonce(ws->fs));
	return gw_path_join(ws->dir, leaf);
}
