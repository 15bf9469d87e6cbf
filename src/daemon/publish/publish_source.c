#include "daemon/publish/publish_source.h"

#include <stdio.h>
#include <stdlib.h>

#include "base/publish.h"
#include "base/utf8.h"
#include "daemon/publish/publish_way.h"
#include "export/cover.h"
#include "export/delta.h"
#include "patch/assemble/assembly.h"

struct source {
	struct gw_publish_job *j;
	struct gw_diag *why;
	struct gw_delta delta;
	struct gw_checkpoint *base, *given;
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
		(void)snprintf(j->result.note, sizeof j->result.note,
			       "the previous version cannot be read, so the checkpoint was not checked for missing or extra "
			       "tensors");
		return 0;
	}
	if (err && err != GW_ENOSPACE)
		(void)gw_diag_wrap(s->why, err,
				   "this host's copy of version %llu is damaged; publish the next version in full "
				   "with `godwit seed publish --anchor`",
				   (unsigned long long)j->from);
	return err;
}

/* bits: of each given tensor, or NULL for its own. */
static int lay_over(struct source *s, const uint8_t *const *bits)
{
	int err = gw_checkpoint_open(&s->view, s->j->fs, s->j->base, s->why);

	for (uint32_t i = 0; !err && i < gw_checkpoint_tensors(s->view); i++) {
		const struct gw_tensor *t = gw_cover_source(s->base, gw_checkpoint_tensor(s->view, i), s->given);

		if (t)
			gw_checkpoint_redirect(s->view, i, bits ? bits[t - gw_checkpoint_tensor(s->given, 0)] : t->p);
	}
	return err;
}

/* --- full folders --- */

static int cover(struct source *s)
{
	struct gw_publish_job *j = s->j;
	const char *tied;
	char name[160];
	int err = gw_cover_check(s->base, s->given, &tied, s->why);

	if (err)
		return gw_diag_wrap(s->why, err,
				    "%s does not have the same tensors as version %llu (if this is intended, use "
				    "`godwit seed publish --as-is`)",
				    gw_path_base(j->source), (unsigned long long)j->from);
	if (tied) {
		(void)gw_utf8_clean(name, sizeof name, tied);
		(void)snprintf(j->result.note, sizeof j->result.note,
			       "%s is tied to another tensor, so the previous version's tensor names and files were kept",
			       name);
	}
	return tied || j->folder == GW_FOLDER_EXPORT ? lay_over(s, NULL) : 0;
}

static int open_full(struct source *s)
{
	struct gw_publish_job *j = s->j;
	int checked = j->folder != GW_FOLDER_AS_IS, err = j->base && (checked || !j->anchor) ? open_base(s) : 0;

	if (!err)
		err = gw_checkpoint_open_some(&s->given, j->fs, j->source,
					      j->folder == GW_FOLDER_EXPORT ? gw_cover_is_of_model : NULL, s->why);
	if (!err && checked)
		err = gw_cover_shards(s->given, s->why);
	j->number_counts = j->has_version;
	return !err && checked && s->base ? cover(s) : err;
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
	uint64_t at = 0;

	for (uint32_t i = 0; !err && i < n; i++) {
		bits[i] = s->expanded.p + at;
		at += gw_checkpoint_find(s->base, gw_checkpoint_tensor(s->given, i)->name)->bytes;
	}
	if (!err)
		err = at > s->expanded.n ? GW_ESHRUNK : lay_over(s, bits);
	free(bits);
	return err;
}

static int open_delta(struct source *s)
{
	struct gw_publish_job *j = s->j;
	int err = number_delta(s);

	if (!err)
		err = open_base(s);
	if (!err)
		err = gw_checkpoint_open_some(&s->given, j->fs, j->source, gw_cover_is_of_model, s->why);
	if (err == GW_ENOENT && s->base && !s->delta.tensors) { /* a step that changed nothing has no shard */
		s->why->text[0] = 0;
		err = 0;
	} else if (!err && !j->same_only) {
		return apply_delta(s);
	} else if (!err && (err = gw_delta_expand(&s->delta, s->given, s->base, NULL, NULL, j->pool, s->why))) {
		(void)gw_diag_wrap(s->why, err, "version %llu is already published with different content",
				   (unsigned long long)j->to);
	}
	return err ? err : gw_checkpoint_open(&s->view, j->fs, j->base, s->why);
}

int gw_source_diff(struct gw_publish_job *j, struct gw_checkpoint **base, const char *path,
		   struct gw_diff_report *report)
{
	struct gw_diff_options opt = {.replace = 1};
	struct source s = {.j = j, .why = &j->result.why};
	int err = gw_delta_read(&s.delta, j->fs, j->source, s.why);

	if (!err)
		err = s.delta.encoding ? open_delta(&s) : open_full(&s);
	if (!err)
		err = gw_diff(j->anchor ? NULL : s.base, s.view ? s.view : s.given, j->fs, j->pool, &opt, path, report,
			      s.why);
	if (!err && s.given)
		err = gw_checkpoint_check_unwritten(s.given, s.why);
	if (s.expanded.p && gw_fs_unmap(j->fs, &s.expanded) && !err)
		err = GW_ESHRUNK;
	gw_checkpoint_close(s.view);
	gw_checkpoint_close(s.given);
	*base = s.base;
	return err;
}
