#include "daemon/publish/publish_source.h"

#include <stdlib.h>
#include <string.h>

#include "base/publish.h"
#include "daemon/common/checkpoint_stamp.h"
#include "daemon/publish/divergence.h"
#include "daemon/publish/model_limits.h"
#include "daemon/publish/precisions.h"
#include "daemon/publish/publish_base.h"
#include "daemon/publish/source_files.h"
#include "export/cover.h"
#include "export/delta.h"
#include "export/restate.h"
#include "weights/listing.h"

#define NONE UINT32_MAX

struct source {
	struct gw_publish_job *j;
	struct gw_diag *why;
	const char *path; /* of the step */
	struct gw_diff_report *report;
	struct gw_delta delta;
	struct gw_checkpoint *given;
	struct gw_restated restated;	     /* the given tensors under the base's names */
	struct gw_project_stream *converter; /* NULL where they are in the base's format */
	struct gw_cover cover;
	int is_like_base; /* `given` has the base's names, dtypes and shapes, so that no name needs looking up. */
	/* For each tensor of cover.next, the first of the base's that gets its bits; and for each of those, another. */
	uint32_t *first, *another;
};

/* --- into the assembly --- */

static void begin_cover(struct source *s)
{
	const struct gw_base *b = s->j->resident;

	s->cover = (struct gw_cover){.base = gw_image_checkpoint(b->image),
				     .next = s->converter ? gw_project_stream_result(s->converter) : s->given,
				     .saved = s->given,
				     .keep = {.config = b->config, .patterns = s->j->keep}};
	if (!s->is_like_base)
		gw_cover_init(&s->cover);
}

static uint32_t number_in(const struct gw_checkpoint *c, const struct gw_tensor *t)
{
	return (uint32_t)(t - gw_checkpoint_tensor(c, 0));
}

static int put(void *ctx, const char *tensor, uint64_t at, const uint8_t *p, uint64_t n, unsigned worker)
{
	const struct source *s = ctx;
	uint32_t i = s->first[number_in(s->cover.next, gw_checkpoint_find(s->cover.next, tensor))];
	int err = 0;

	for (; !err && i != NONE; i = s->another[i]) {
		err = gw_assembly_put(s->j->assembly, i, at, p, n, worker);
		gw_meter_add(s->j->ws.meter, n);
	}
	return err;
}

/* Notes which tensor gives each of the base's its bits, and where they lie if they are at hand. */
static void find_sources(struct source *s, const uint8_t **bits)
{
	const struct gw_cover *c = &s->cover;

	memset(s->first, 0xff, gw_checkpoint_tensors(c->next) * sizeof *s->first);
	for (uint32_t i = 0; i < gw_checkpoint_tensors(c->base); i++) {
		const struct gw_tensor *t = s->is_like_base ? gw_checkpoint_tensor(c->next, i)
							    : gw_cover_source(c, gw_checkpoint_tensor(c->base, i));

		if (!t)
			continue;
		bits[i] = t->p;
		s->another[i] = s->first[number_in(c->next, t)];
		s->first[number_in(c->next, t)] = i;
	}
}

static int put_tensors(struct source *s)
{
	const struct gw_tensor_sink sink = {put, s};
	size_t count = gw_checkpoint_tensors(s->cover.base);
	const uint8_t **bits = calloc(count + 1, sizeof *bits);
	/* The first checkpoint of a further precision is Godwit's own work, and is not kept. */
	const uint64_t settled = s->j->is_further ? GW_RULES_UNSETTLED : 0;
	char warning[GW_FINDINGS_TEXT];
	struct gw_findings found = {0};
	int err;

	s->first = calloc((size_t)gw_checkpoint_tensors(s->cover.next) + 1, sizeof *s->first);
	s->another = calloc(count + 1, sizeof *s->another);
	err = bits && s->first && s->another ? 0 : GW_ENOMEM;
	if (!err)
		find_sources(s, bits);
	/* What passes through `put` is counted there. */
	if (s->delta.encoding || s->converter)
		(void)gw_meter_begin(s->j->ws.meter, GW_ACTIVITY_COMPARING, gw_image_bytes(s->j->resident->image));
	else
		gw_meter_begin_run(s->j->ws.meter, GW_ACTIVITY_COMPARING, gw_image_bytes(s->j->resident->image));
	if (!err && s->delta.encoding)
		err = gw_delta_expand(&s->delta, s->given, s->cover.base, &sink, s->j->ws.pool, s->why);
	else if (!err)
		err = gw_assembly_put_all(s->j->assembly, bits);
	if (!err && s->converter)
		err = gw_project_stream_run(s->converter, s->j->ws.fs, s->j->origin, &sink, &found);
	s->j->trial = found.trial;
	found.lacks_origin &= !s->j->is_further;
	if (!err)
		err = gw_findings_check(&found, s->j->rules & ~settled, s->why);
	if (!err && gw_findings_warning(&found, s->j->rules, warning)[0])
		gw_publish_job_warn(s->j, warning);
	free(bits);
	return err;
}

/* files: the checkpoint whose files the version has, or NULL for the base's. Without a cover, nothing changes. */
static int assemble(struct source *s, const struct gw_checkpoint *files)
{
	struct gw_publish_job *j = s->j;
	int err = gw_base_assemble(j->resident, j, 0, files, &j->assembly);

	gw_stopwatch_enter(&j->watch, GW_PHASE_COMPARING);
	j->owns_assembly = 1;
	j->has_own_files = files != NULL;
	if (!err && !files && s->given)
		err = gw_base_check_export(j->resident, j, s->given);
	if (!err && s->cover.next)
		err = put_tensors(s);
	if (err && gw_err_whose(err) == GW_WHOSE_HOST)
		return gw_diag_set(s->why, err, "cannot keep the changes in %s: %s", j->ws.dir, gw_err_text(err));
	gw_stopwatch_enter(&j->watch, GW_PHASE_ENCODING);
	(void)gw_meter_begin(j->ws.meter, GW_ACTIVITY_ENCODING, 0);
	return err ? err : gw_publish_job_encode(j, s->path, s->report);
}

/* --- checkpoints that replace the base --- */

/* The store is compared only with patches, so the checkpoint is first encoded as an anchor in a scratch file. */
static int diff_from_store(struct source *s)
{
	struct gw_publish_job *j = s->j;
	struct gw_diff_options opt = {.replace = 1, .watch = gw_meter_begin(j->ws.meter, GW_ACTIVITY_ENCODING, 0)};
	char *anchor = gw_workspace_scratch_path(&j->ws);
	int err;

	if (!anchor)
		return GW_ENOMEM;
	err = gw_diff(NULL, s->given, j->ws.fs, j->ws.pool, &opt, anchor, NULL, s->why);
	opt.compact = j->compact;
	gw_divergence_observe(j->divergence, 0, &opt);
	if (!err)
		err = gw_chain_compare((struct gw_stored_version){&j->chain, NULL}, (struct gw_stored_version){NULL, anchor},
				       &j->ws, &opt, s->path, s->report, s->why);
	(void)gw_fs_unlink(j->ws.fs, anchor);
	free(anchor);
	return err;
}

static int replace_base(struct source *s)
{
	struct gw_publish_job *j = s->j;
	struct gw_diff_options opt = {0};

	gw_stopwatch_enter(&j->watch, GW_PHASE_ENCODING);
	j->is_verbatim = j->has_own_files = 1;
	if (!j->anchor)
		return diff_from_store(s);
	if (j->new_run && !j->has_base)
		gw_publish_job_bridge(j, s->given, s->path, s->report);
	if (j->defers_anchor)
		return 0;
	gw_divergence_observe(j->divergence, !j->has_base, &opt);
	return gw_new_object_encode(&j->object, &j->ws, s->given, opt, s->report, s->why);
}

/* --- full directories --- */

static int convert(struct source *s)
{
	struct gw_publish_job *j = s->j;
	const struct gw_checkpoint *base = gw_image_checkpoint(j->resident->image);
	int err = gw_restate_like(&s->restated, s->given, base, s->why);

	if (!err)
		err = gw_project_stream_new(&s->converter, s->given, s->restated.reader, base, j->rules, j->ws.pool, s->why);
	if (s->converter || s->restated.changed)
		gw_publish_job_note(j, "converted the weights to the format of version %llu", (unsigned long long)j->chain.version);
	return err;
}

static int check_cover(struct source *s)
{
	struct gw_publish_job *j = s->j;
	char remark[sizeof j->result.note];
	int err = gw_cover_check(&s->cover, s->why);

	if (err)
		return gw_diag_wrap(s->why, err,
				    "%s does not have the same tensors as version %llu (%s)", gw_path_base(j->source),
				    (unsigned long long)j->chain.version,
				    s->cover.only_missing
					    ? "save the whole model, or name layers that the trainer never loads with --keep"
					    : "if it is a different model, start a new run with --run-name");
	gw_keep_remark(&s->cover.keep, remark, sizeof remark);
	gw_publish_job_note(j, "%s", remark);
	if (s->cover.tied)
		gw_publish_job_note(j, "%.100s is tied to another tensor, so the previous version's tensor names and files "
				       "were kept", s->cover.tied);
	return 0;
}

static int diff_checked(struct source *s)
{
	int err = s->is_like_base ? 0 : convert(s);

	if (err)
		return err;
	begin_cover(s);
	err = s->is_like_base ? 0 : check_cover(s);
	if (err)
		return err;
	s->j->is_verbatim = !s->converter && !s->restated.changed && !s->cover.keep.count && !s->cover.tied;
	if (!s->j->is_verbatim || s->j->folder == GW_FOLDER_EXPORT)
		return assemble(s, NULL);
	return s->j->anchor ? replace_base(s) : assemble(s, s->given);
}

static int diff_as_is(struct source *s)
{
	begin_cover(s);
	if (!s->is_like_base && (gw_cover_check(&s->cover, NULL) || s->cover.keep.count || s->cover.tied))
		return replace_base(s);
	return assemble(s, s->given);
}

/* Returns whether it has written the patch. If not, the comparison with the loaded base follows. */
static int rewind_unloaded(struct source *s)
{
	struct gw_publish_job *j = s->j;
	const struct gw_diff_options opt = {.replace = 1, .compact = j->compact, .old_files = j->folder == GW_FOLDER_EXPORT};

	if (gw_base_diff_unloaded(j, s->given, opt, s->path, s->report, &(struct gw_diag){""}))
		return 0;
	j->is_verbatim = 1;
	j->has_own_files = !opt.old_files;
	return 1;
}

static int check_proof(const struct source *s)
{
	const struct gw_checkpoint_proof found = gw_checkpoint_prove(s->given);

	if (!s->delta.encoding && !memcmp(&found, &s->j->proof, sizeof found))
		return 0;
	return gw_diag_set(s->why, GW_EBASE, "%s is a delta or has just changed; give a complete checkpoint", s->j->source);
}

static int diff_full(struct source *s)
{
	struct gw_publish_job *j = s->j;
	int checked = j->folder != GW_FOLDER_AS_IS, compared = j->has_base && (checked || !j->anchor);
	int err = gw_checkpoint_open_next(&s->given, j->ws.fs, j->source, !checked, j->resident->source, s->why);

	j->resident->source = NULL;
	if (!err && j->has_proof)
		err = check_proof(s);
	if (!err && checked)
		err = gw_cover_shards(s->given, s->why);
	/* Otherwise the version gets the form of the base, which has passed this check. */
	if (!err && !(j->has_base && checked))
		err = gw_model_limits_check(s->given, s->why);
	if (!err && j->label)
		err = gw_precision_check_name(j->label, s->given, s->why);
	if (!err)
		err = gw_source_complete_files(j, s->given);
	if (err)
		return err;
	j->number_counts = j->has_version;
	if (compared && j->begins_job && !j->anchor && rewind_unloaded(s))
		return j->has_own_files ? 0 : gw_base_check_export(j->resident, j, s->given);
	err = compared ? gw_publish_job_load_base(j) : 0;
	if (err && j->anchor && j->folder == GW_FOLDER_CHECKED) { /* That is the way out. */
		s->why->text[0] = 0;
		gw_publish_job_note(j, "the previous version cannot be read, so the checkpoint was not checked for "
				       "missing or extra tensors, and is served in the format in which it was saved");
		err = compared = 0;
	}
	if (!err && compared)
		s->is_like_base = gw_checkpoint_same_tensors(s->given, gw_image_checkpoint(j->resident->image), j->ws.pool);
	if (!err)
		err = !compared ? replace_base(s) : checked ? diff_checked(s) : diff_as_is(s);
	if (!err)
		gw_publish_job_note(j, "%s", gw_checkpoint_left_out(s->given));
	return err;
}

/* --- deltas --- */

/* Makes the version that a delta was made against the job's base. The store has it if the newest anchor is not later. */
static int go_back_to_base(struct source *s)
{
	struct gw_publish_job *j = s->j;
	const uint64_t base = j->to - (s->delta.version - s->delta.base_version);
	struct gw_digest at = j->chain.last;
	struct gw_manifest m = {0};
	int err;

	while (!(err = gw_stored_manifest(j->ws.store, &at, &m)) && m.to > base && m.kind != GW_KIND_BRIDGE)
		at = m.previous;
	if (err || m.to != base || (!j->chain.bridges && base < j->chain.anchor.to))
		return gw_diag_set(s->why, GW_EBASE,
				   "%s is a delta against version %lld, which is not stored; rewind the run to the full "
				   "checkpoint of that version first", j->source, (long long)base);
	j->chain.version = base;
	j->chain.last = j->predecessor = at;
	j->same_only = 0;
	return 0;
}

/* Checksums tell of changed tensors only: that no version was left out is known by the numbers alone. */
static int number_delta(struct source *s)
{
	struct gw_publish_job *j = s->j;
	uint64_t steps = s->delta.version - s->delta.base_version;

	if (!j->has_base)
		return gw_diag_set(s->why, GW_EBASE, "%s is a delta; publish its base first, as version %llu",
				   j->source, (unsigned long long)s->delta.base_version);
	if (!j->has_version)
		j->to = s->delta.version;
	/* After a rollback, a delta says itself whether its trainer has gone back too. */
	if (j->chain.file.path && (j->to < j->chain.version || j->to - steps == j->newest.version))
		j->chain = j->newest;
	j->number_counts = 1;
	j->same_only = j->to == j->chain.version;
	j->anchor &= !j->same_only;
	if (!j->same_only && j->rewinds)
		return go_back_to_base(s);
	if (!j->same_only && j->to != j->chain.version + steps)
		return gw_diag_set(s->why, GW_EBASE,
				   "%s is a delta against version %lld, but the newest version is %llu", j->source,
				   (long long)(j->to - steps), (unsigned long long)j->chain.version);
	return 0;
}

/* A delta need not have every tensor, so a shard that its index omits must be reported and not left out. */
static int is_delta_shard(const void *ctx, const char *name)
{
	(void)ctx;
	return name[0] != '.' && gw_listing_is_shard(name);
}

/* Without an index, the tensors of both files are served, so neither file can be left out. */
static int check_single_copy(const struct source *s)
{
	const struct gw_image *im = s->j->resident->image;

	if (!gw_image_has_file(im, "consolidated.safetensors", NULL, 0) || !gw_image_has_file(im, "model.safetensors", NULL, 0) ||
	    gw_image_has_file(im, GW_INDEX_NAME, NULL, 0))
		return 0;
	return gw_diag_set(s->why, GW_EBASE,
			   "the base has its weights in both model.safetensors and consolidated.safetensors, and a delta "
			   "would update only one; publish the base again under a new --run-name");
}

/* A delta that has the newest version's number must describe that version, unless it rewinds the run. */
static int check_repeated_delta(struct source *s)
{
	struct gw_publish_job *j = s->j;
	int err = s->given ? gw_delta_expand(&s->delta, s->given, gw_image_checkpoint(j->resident->image), NULL, j->ws.pool, s->why)
		  : j->rewinds ? GW_EDIGEST : 0;

	if (!err)
		return 0;
	if (!j->rewinds)
		return gw_diag_wrap(s->why, err, "version %llu is already published with different content. " GW_REWIND_HINT,
				    (unsigned long long)j->to);
	s->why->text[0] = 0;
	err = go_back_to_base(s);
	return err ? err : gw_publish_job_load_base(j);
}

static int diff_delta(struct source *s)
{
	struct gw_publish_job *j = s->j;
	int err = number_delta(s);

	if (!err)
		err = gw_publish_job_load_base(j);
	if (!err)
		err = check_single_copy(s);
	if (err)
		return err;
	err = gw_checkpoint_open_with(&s->given, j->ws.fs, j->source, is_delta_shard, NULL, s->why);
	if (err == GW_ENOENT && !s->delta.tensors) { /* A step that changed nothing has no shard. */
		s->why->text[0] = 0;
		err = 0;
	}
	if (!err && j->same_only)
		err = check_repeated_delta(s);
	if (!err && s->given && !j->same_only)
		begin_cover(s);
	return err ? err : assemble(s, NULL);
}

/* Converting renames the tensors of s->given, so that is a second view of the masters. */
static int diff_masters(struct source *s)
{
	struct gw_publish_job *j = s->j;
	struct gw_base *masters = j->masters->resident;
	int err = gw_base_load(masters, &j->masters->ws, &j->masters->chain, j->base_in_file, s->why);

	gw_meter_end(j->masters->ws.meter);
	j->number_counts = 1;
	if (!err)
		err = gw_checkpoint_of_tensors(&s->given, "the first precision", (void *)(uintptr_t)gw_image_tensor(masters->image, 0),
					       gw_image_tensors(masters->image));
	if (!err && !(err = gw_publish_job_load_base(j)))
		err = diff_checked(s);
	return err;
}

int gw_source_diff(struct gw_publish_job *j, const char *path, struct gw_diff_report *report)
{
	struct source s = {.j = j, .why = &j->result.why, .path = path, .report = report};
	int err = j->masters ? diff_masters(&s) : gw_delta_read(&s.delta, j->ws.fs, j->source, s.why);

	j->is_delta = s.delta.encoding != 0;
	if (!err && !j->masters)
		err = s.delta.encoding && !j->has_proof ? diff_delta(&s) : diff_full(&s);
	if (!err && s.given)
		err = gw_checkpoint_check_unwritten(s.given, s.why);
	if (!err && j->stamp && gw_checkpoint_stamp(j->ws.fs, j->source) != j->stamp)
		err = gw_diag_set(s.why, GW_ETRUNC, "%s has changed since the first precision was made from it", j->source);
	free(s.first);
	free(s.another);
	gw_project_stream_free(s.converter);
	j->given = s.given;
	gw_restated_free(&s.restated);
	return err;
}
