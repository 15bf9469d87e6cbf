#include "daemon/publish/publish_source.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/publish.h"
#include "daemon/publish/publish_way.h"
#include "export/cover.h"
#include "export/delta.h"
#include "export/fit.h"
#include "export/restate.h"
#include "patch/assemble/assembly.h"
#include "weights/listing.h"

struct source {
	struct gw_publish_job *j;
	struct gw_diag *why;
	struct gw_delta delta;
	struct gw_checkpoint *base, *given;
	struct gw_restated restated; /* the given tensors under the base's names */
	struct gw_checkpoint *converted; /* the given tensors in the base's format, or NULL */
	struct gw_checkpoint *view; /* the base's files with the given bits; NULL: the given folder as it is */
	struct gw_mapping expanded; /* the new bytes of a delta's tensors */
};

static int open_base(struct source *s)
{
	struct gw_publish_job *j = s->j;
	/* An anchor's diff does not prove the base, yet what a delta leaves alone comes from there. */
	int err = j->anchor && s->delta.encoding ? gw_way_prove(j, j->from) : gw_way_restore(j, j->from);

	if (!err)
		err = gw_checkpoint_open(&s->base, j->fs, j->base, s->why);
	if (err && j->anchor && !s->delta.encoding && j->folder == GW_FOLDER_CHECKED) { /* that is the way out */
		s->why->text[0] = 0;
		gw_publish_job_note(j, "the previous version cannot be read, so the checkpoint was not checked for "
				       "missing or extra tensors");
		return 0;
	}
	if (err && err != GW_ENOSPACE)
		(void)gw_diag_wrap(s->why, err,
				   "this host's copy of version %llu is damaged; publish the next version in full "
				   "with `godwit seed publish --anchor`",
				   (unsigned long long)j->from);
	return err;
}

static int is_not_weights(const void *ctx, const char *name)
{
	(void)ctx;
	return !strstr(name, ".safetensors");
}

int gw_source_open_base(struct gw_checkpoint **out, struct gw_fs *fs, const char *path, struct gw_diag *why)
{
	return gw_checkpoint_open_with(out, fs, path, is_not_weights, NULL, why);
}

static int open_view(struct source *s)
{
	return gw_source_open_base(&s->view, s->j->fs, s->j->base, s->why);
}

/* bits: of each given tensor, or NULL for its own. */
static int lay_over(struct source *s, const struct gw_cover *cover, const uint8_t *const *bits)
{
	int err = open_view(s);

	for (uint32_t i = 0; !err && i < gw_checkpoint_tensors(s->view); i++) {
		const struct gw_tensor *t = gw_cover_source(cover, gw_checkpoint_tensor(s->view, i));

		if (t)
			gw_checkpoint_redirect(s->view, i, bits ? bits[t - gw_checkpoint_tensor(cover->next, 0)] : t->p);
	}
	return err;
}

/* --- full folders --- */

static int convert(struct source *s)
{
	struct gw_publish_job *j = s->j;
	char *scratch = gw_path_join(j->dir, GW_ASSEMBLY_SCRATCH "converted");
	int err = scratch ? gw_restate_like(&s->restated, s->given, s->base, j->fs, scratch, s->why) : GW_ENOMEM;

	if (!err)
		err = gw_fit(&s->converted, s->base, s->given, j->fs, j->pool, scratch, s->why);
	free(scratch);
	if (s->converted || s->restated.changed)
		gw_publish_job_note(j, "converted the weights to the format of version %llu", (unsigned long long)j->from);
	return err;
}

static int cover(struct source *s)
{
	struct gw_publish_job *j = s->j;
	char remark[sizeof j->result.note];
	struct gw_cover c;
	int err = convert(s);

	if (err)
		return err;
	gw_cover_init(&c, s->base, s->converted ? s->converted : s->given, j->keep);
	err = gw_cover_check(&c, s->why);
	if (err)
		return gw_diag_wrap(s->why, err,
				    "%s does not have the same tensors as version %llu (%sif it is a different model, start "
				    "a new run with --run-name)",
				    gw_path_base(j->source), (unsigned long long)j->from,
				    c.missing ? "name layers that the trainer never loads with --keep; " : "");
	gw_keep_remark(&c.keep, remark, sizeof remark);
	gw_publish_job_note(j, "%s", remark);
	if (c.tied)
		gw_publish_job_note(j, "%.100s is tied to another tensor, so the previous version's tensor names and files "
				       "were kept", c.tied);
	if (s->converted || s->restated.changed || c.keep.count || c.tied || j->folder == GW_FOLDER_EXPORT)
		return lay_over(s, &c, NULL);
	return 0;
}

static int open_full(struct source *s)
{
	struct gw_publish_job *j = s->j;
	int checked = j->folder != GW_FOLDER_AS_IS, err = j->base && (checked || !j->anchor) ? open_base(s) : 0;

	if (!err)
		err = (checked ? gw_checkpoint_open_model : gw_checkpoint_open)(&s->given, j->fs, j->source, s->why);
	if (!err && checked)
		err = gw_cover_shards(s->given, s->why);
	j->number_counts = j->has_version;
	if (!err && checked && s->base)
		err = cover(s);
	if (!err)
		gw_publish_job_note(j, "%s", gw_checkpoint_left_out(s->given));
	return err;
}

/* --- deltas --- */

/* Checksums tell of changed tensors only: that no version was left out is known by the numbers alone. */
static int number_delta(struct source *s)
{
	struct gw_publish_job *j = s->j;
	uint64_t steps = s->delta.version - s->delta.base_version;

	if (!j->base)
		return gw_diag_set(s->why, GW_EBASE, "%s is a delta; publish its base first, as version %llu",
				   j->source, (unsigned long long)s->delta.base_version);
	if (!j->has_version)
		j->to = s->delta.version;
	j->number_counts = 1;
	j->same_only = j->to == j->from;
	j->anchor &= !j->same_only;
	if (!j->same_only && j->to != j->from + steps)
		return gw_diag_set(s->why, GW_EBASE,
				   "%s is a delta against version %lld, but the newest version is %llu", j->source,
				   (long long)(j->to - steps), (unsigned long long)j->from);
	return 0;
}

/* Into a file, since a model may be larger than memory. */
static int expand(struct source *s)
{
	struct gw_publish_job *j = s->j;
	char *path = gw_path_join(j->dir, GW_ASSEMBLY_SCRATCH "delta");
	struct gw_file *f;
	int err = path ? gw_fs_open(j->fs, path, GW_OPEN_READ | GW_OPEN_WRITE | GW_OPEN_CREATE | GW_OPEN_PRIVATE, &f)
		       : GW_ENOMEM;

	if (!err) {
		err = gw_delta_expand(&s->delta, s->given, s->base, j->fs, f, j->pool, s->why);
		if (!err)
			err = gw_fs_map(j->fs, f, &s->expanded);
		gw_fs_close(j->fs, f);
		(void)gw_fs_unlink(j->fs, path);
	}
	free(path);
	return err;
}

static int apply_delta(struct source *s)
{
	uint32_t n = gw_checkpoint_tensors(s->given);
	const uint8_t **bits = calloc(n + 1, sizeof *bits);
	int err = bits ? expand(s) : GW_ENOMEM;
	struct gw_cover cover;
	uint64_t at = 0;

	for (uint32_t i = 0; !err && i < n; i++) {
		bits[i] = s->expanded.p + at;
		at += gw_checkpoint_find(s->base, gw_checkpoint_tensor(s->given, i)->name)->bytes;
	}
	gw_cover_init(&cover, s->base, s->given, NULL);
	if (!err)
		err = at > s->expanded.n ? GW_ESHRUNK : lay_over(s, &cover, bits);
	free(bits);
	return err;
}

/* A delta need not have every tensor, so a shard that its index omits must be reported and not left out. */
static int is_delta_shard(const void *ctx, const char *name)
{
	(void)ctx;
	return name[0] != '.' && gw_listing_is_shard(name);
}

static int open_delta(struct source *s)
{
	struct gw_publish_job *j = s->j;
	int err = number_delta(s);

	if (!err)
		err = open_base(s);
	if (!err)
		err = gw_checkpoint_open_with(&s->given, j->fs, j->source, is_delta_shard, NULL, s->why);
	if (err == GW_ENOENT && s->base && !s->delta.tensors) { /* a step that changed nothing has no shard */
		s->why->text[0] = 0;
		err = 0;
	} else if (!err && !j->same_only) {
		return apply_delta(s);
	} else if (!err && (err = gw_delta_expand(&s->delta, s->given, s->base, NULL, NULL, j->pool, s->why))) {
		(void)gw_diag_wrap(s->why, err, "version %llu is already published with different content",
				   (unsigned long long)j->to);
	}
	return err ? err : open_view(s);
}

int gw_source_diff(struct gw_publish_job *j, struct gw_checkpoint **base, const char *path,
		   struct gw_diff_report *report)
{
	struct gw_diff_options opt = {.replace = 1};
	struct source s = {.j = j, .why = &j->result.why};
	int err = gw_delta_read(&s.delta, j->fs, j->source, s.why);

	if (!err)
		err = s.delta.encoding ? open_delta(&s) : open_full(&s);
	if (err == GW_EACCESS)
		(void)gw_diag_wrap(s.why, err, "the daemon runs as user %u, who needs permission to read the checkpoint",
				   (unsigned)geteuid());
	if (!err)
		err = gw_diff(j->anchor ? NULL : s.base, s.view ? s.view : s.given, j->fs, j->pool, &opt, path, report,
			      s.why);
	if (!err && s.given)
		err = gw_checkpoint_check_unwritten(s.given, s.why);
	if (s.expanded.p && gw_fs_unmap(j->fs, &s.expanded) && !err)
		err = GW_ESHRUNK;
	gw_checkpoint_close(s.view);
	gw_checkpoint_close(s.converted);
	gw_checkpoint_close(s.given);
	gw_restated_free(&s.restated);
	*base = s.base;
	return err;
}
