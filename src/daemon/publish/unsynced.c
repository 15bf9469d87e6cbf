#include "daemon/publish/unsynced.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "base/path.h"
#include "base/publish.h"
#include "daemon/publish/publish_inside.h"

#define MANIFEST_FILE "unsynced"

/* --- the saved manifest --- */

/* Overwriting takes one sync where replacing takes two. It is safe because the version before is durable by now, and a
 * torn file does not have the digest that the record names. */
int gw_unsynced_save_manifest(const struct gw_workspace *ws, const struct gw_new_object *made, int is_first,
			      struct gw_diag *why)
{
	struct gw_file *f;
	int err = gw_publish_in_place(ws->fs, ws->dir, MANIFEST_FILE, made->manifest, made->manifest_bytes, &f, why);

	if (err)
		return err;
	err = gw_fs_resize(ws->fs, f, made->manifest_bytes);
	if (!err)
		err = gw_publish_sync(ws->fs, f, why);
	gw_fs_close(ws->fs, f);
	if (!err && is_first)
		err = gw_publish_sync_dir(ws->fs, ws->dir, why);
	return err ? gw_diag_set(why, err, "cannot save the manifest in %s: %s", ws->dir, gw_err_text(err)) : 0;
}

static int open_manifest_file(const struct gw_workspace *ws, unsigned flags, struct gw_file **out)
{
	return gw_fs_open_in(ws->fs, ws->dir, MANIFEST_FILE, flags | GW_OPEN_NOFOLLOW, out);
}

/* Later damage to the patch must not look like its loss. If this fails, the next start finds the patch durable. */
static void discard_manifest(const struct gw_workspace *ws)
{
	struct gw_file *f;

	if (open_manifest_file(ws, GW_OPEN_WRITE, &f))
		return;
	(void)gw_fs_resize(ws->fs, f, 0);
	gw_fs_close(ws->fs, f);
}

/* The caller frees *bytes, even after an error. */
static int read_manifest(const struct gw_workspace *ws, uint8_t **bytes, size_t *n)
{
	struct gw_file *f;
	struct gw_stat st;
	int err = open_manifest_file(ws, GW_OPEN_READ, &f);

	if (err)
		return err;
	err = gw_fs_fstat(ws->fs, f, &st);
	if (!err && (!st.size || st.size > GW_MANIFEST_MAX))
		err = GW_ENOENT;
	if (!err) {
		*n = (size_t)st.size;
		*bytes = malloc(*n);
		err = *bytes ? gw_fs_pread(ws->fs, f, *bytes, *n, 0) : GW_ENOMEM;
	}
	gw_fs_close(ws->fs, f);
	return err;
}

/* Only a durable version has an anchor or a cumulative patch, and its own patch may then have been evicted. */
static int has_derived_from_newest(const struct gw_publish_record *record)
{
	const struct gw_head_entry *skip = gw_publish_record_skip_from_start(record);

	return gw_publish_record_start(record) == record->newest || (skip && skip->to == record->newest);
}

int gw_unsynced_load(struct gw_publisher *p, struct gw_diag *why)
{
	const struct gw_workspace ws = gw_publisher_workspace(p);
	struct gw_digest id;
	uint8_t *bytes = NULL;
	size_t n = 0;
	const int err = read_manifest(&ws, &bytes, &n);

	if (!err)
		gw_digest_of(bytes, n, &id);
	if (!err && gw_digest_equal(&id, &p->rec.manifest) && !has_derived_from_newest(&p->rec))
		gw_unsynced_begin(p, bytes, n);
	else
		free(bytes);
	if (err && err != GW_ENOENT)
		return gw_diag_set(why, err, "cannot read %s/" MANIFEST_FILE ": %s", p->dir, gw_err_text(err));
	return 0;
}

/* --- the record --- */

void gw_unsynced_begin(struct gw_publisher *p, uint8_t *signed_manifest, size_t signed_bytes)
{
	struct gw_unsynced *u = &p->unsynced;
	const int err = gw_manifest_reopen(signed_manifest, signed_bytes, &u->manifest);

	assert(!err && !u->signed_manifest && u->manifest.kind == GW_KIND_TRANSITION);
	assert(gw_digest_equal(&u->manifest.id, &p->rec.manifest));
	u->signed_manifest = signed_manifest;
	u->signed_bytes = signed_bytes;
	p->rec.newest = u->manifest.from;
	p->rec.manifest = u->manifest.previous;
}

void gw_unsynced_confirm(struct gw_publisher *p)
{
	const struct gw_workspace ws = gw_publisher_workspace(p);

	assert(p->unsynced.signed_manifest);
	discard_manifest(&ws);
	p->rec = gw_unsynced_record(p, &p->rec);
	gw_unsynced_forget(p);
}

void gw_unsynced_forget(struct gw_publisher *p)
{
	struct gw_unsynced *u = &p->unsynced;

	gw_timer_stop(p->cfg.loop, &u->timer);
	free(u->signed_manifest);
	u->signed_manifest = NULL;
	u->manifest = (struct gw_manifest){0};
	u->is_lost = 0;
}

struct gw_publish_record gw_unsynced_record(const struct gw_publisher *p, const struct gw_publish_record *record)
{
	const struct gw_manifest *m = &p->unsynced.manifest;
	struct gw_publish_record announced = *record;

	if (!p->unsynced.signed_manifest || memcmp(record->run, m->run, sizeof m->run) != 0)
		return announced;
	/* The run cannot go on in any other way, since hosts may have this version. */
	assert(gw_digest_equal(&record->manifest, &m->previous));
	announced.newest = m->to;
	announced.manifest = m->id;
	return announced;
}
