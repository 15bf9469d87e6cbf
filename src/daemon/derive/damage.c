#include "daemon/derive/damage.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/hex.h"
#include "base/publish.h"
#include "daemon/publish/publish_base.h"
#include "io/os/clock.h"

/* The object is NULL after an error. The manifest's digests are not kept. */
static int open_object(const struct gw_publish_job *j, const struct gw_digest *id, struct gw_manifest *m,
		       struct gw_object **object)
{
	uint8_t *bytes;
	size_t n;
	int err = gw_store_manifest(j->store, id, &bytes, &n);

	*object = NULL;
	if (err)
		return err;
	err = gw_manifest_reopen(bytes, n, m);
	if (!err)
		err = gw_object_find(object, j->store, m, bytes, n, NULL);
	m->digests = NULL;
	free(bytes);
	return err;
}

/* --- from the mirror --- */

struct mirrored {
	const struct gw_mirror_folder *mirror;
	const struct gw_manifest *m;
	char key[sizeof "objects/" + 64];
	struct gw_file *file; /* NULL in a bucket */
};

/* A mirror's object begins with the piece table: proto/MIRROR.md. */
static int read_mirrored(void *ctx, uint32_t piece, uint8_t *p, size_t n)
{
	const struct mirrored *o = ctx;
	const uint32_t leaves = o->m->table_pieces;
	const uint64_t table_bytes = leaves ? 32ULL * o->m->object_pieces : 0;
	const uint64_t at = piece < leaves ? (uint64_t)piece * GW_TABLE_LEAF_BYTES
					   : table_bytes + (uint64_t)(piece - leaves) * o->m->piece_bytes;

	return o->file ? gw_fs_pread(o->mirror->fs, o->file, p, n, at)
		       : gw_bucket_get_range(o->mirror->bucket->client, o->key, at, p, n);
}

static void fill_from_mirror(const struct gw_mirror_folder *mirror, struct gw_object *object)
{
	struct mirrored o = {.mirror = mirror, .m = gw_object_manifest(object)};
	char name[65], *path;

	(void)snprintf(o.key, sizeof o.key, "objects/%s", gw_hex(name, o.m->id.b, sizeof o.m->id.b));
	path = mirror->bucket ? NULL : gw_path_join(mirror->dir, o.key);
	if (mirror->bucket || (path && !gw_fs_open(mirror->fs, path, GW_OPEN_READ, &o.file)))
		(void)gw_object_fill(object, read_mirrored, &o);
	if (o.file)
		gw_fs_close(mirror->fs, o.file);
	free(path);
}

/* --- the survey --- */

/* `to` is the version in which the object must end. GW_ENOENT if even its manifest is gone. */
static int survey_object(struct gw_publish_job *j, const struct gw_mirror_folder *mirror, struct gw_digest id,
			 uint64_t to, struct gw_manifest *m, struct gw_damage *out)
{
	struct gw_object *object;
	uint32_t missing = 1;
	int err = open_object(j, &id, m, &object);

	if (err && err != GW_ENOENT && err != GW_EDIGEST)
		return err;
	if (object && mirror && !gw_object_complete(object))
		fill_from_mirror(mirror, object);
	if (object)
		missing = gw_object_pieces(object) - gw_object_have_count(object);
	if (missing)
		*out = (struct gw_damage){out->pieces + missing, id, err ? to : m->to,
					  out->is_growing || (object && gw_object_is_doubted(object))};
	gw_object_close(object);
	return err ? GW_ENOENT : 0;
}

int gw_repair_survey(struct gw_publish_job *j, const struct gw_mirror_folder *mirror, struct gw_damage *out)
{
	struct gw_manifest m = {.from = j->to, .previous = j->previous};
	uint64_t patches_from = j->start.to;
	int err = 0;

	*out = (struct gw_damage){0};
	if (!gw_digest_is_zero(&j->skip)) {
		struct gw_manifest skip;

		err = survey_object(j, mirror, j->skip, j->to, &skip, out);
		patches_from = err ? j->to : skip.to;
	}
	while (!err && m.from > patches_from)
		err = survey_object(j, mirror, m.previous, m.from, &m, out);
	if (!err || err == GW_ENOENT)
		err = survey_object(j, mirror, j->start.manifest, j->start.to, &m, out);
	return err == GW_ENOENT ? 0 : err;
}

/* --- from the base --- */

/* Without the base in memory, the patches that a damaged cumulative patch stands for may still lead to it. */
static int find_base(struct gw_publish_job *j, const struct gw_damage *damage)
{
	const uint64_t from = j->from;
	int err;

	if (gw_digest_equal(&damage->id, &j->skip))
		j->skip = (struct gw_digest){0};
	j->from = j->to;
	err = gw_base_load(j->resident, j);
	j->from = from;
	if (!err || gw_err_whose(err) == GW_WHOSE_HOST)
		return err;
	j->result.why.text[0] = 0;
	return gw_diag_set(&j->result.why, err, "no peer or mirror has it, and the weights are not in memory");
}

static int write_anchor(struct gw_publish_job *j)
{
	struct gw_diff_target target;
	struct gw_diff_options opt;
	struct gw_diff_report report;
	struct gw_manifest newest;
	struct gw_object *object;
	int err = open_object(j, &j->previous, &newest, &object);

	if (j->start.to == j->to && !err)
		err = open_object(j, &j->start.manifest, &(struct gw_manifest){0}, &j->repairs);
	gw_object_close(object);
	if (!err)
		err = gw_publish_job_target(j, &target, &opt);
	if (!err)
		err = gw_image_anchor(j->resident->image, j->fs, j->pool, &opt, &report, &j->result.why);
	if (err)
		return err;
	if (memcmp(report.to_print, newest.after.lane, sizeof report.to_print) != 0)
		return gw_diag_set(&j->result.why, GW_EFINGERPRINT, "the weights in memory are damaged too");
	j->draft_offset = report.offset;
	return gw_publish_job_object(j, "the anchor");
}

int gw_repair_from_base(struct gw_publish_job *j, const struct gw_damage *damage)
{
	const uint64_t began_ns = gw_clock_mono_ns();
	int err = find_base(j, damage);

	if (!err)
		err = write_anchor(j);
	gw_publish_job_abandon(j);
	gw_object_close(j->repairs);
	j->result.took_ns = gw_clock_mono_ns() - began_ns;
	return err;
}
