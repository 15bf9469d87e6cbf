#include "daemon/publish/publish_job.h"

#include <sodium.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/log.h"
#include "base/publish.h"
#include "base/utf8.h"
#include "trust/anchor_lifetime.h"
#include "trust/tensor_table.h"
#include "daemon/common/startup_files.h"
#include "daemon/publish/divergence.h"
#include "daemon/publish/publish_base.h"
#include "daemon/publish/publish_source.h"
#include "io/os/clock.h"
#include "patch/assemble/assembly.h"
#include "patch/diff/diff.h"

/* Nothing differs: no tensor, no file. */
static int is_empty(const struct gw_diff_report *report)
{
	return !report->tensors_changed && !report->tensors_whole && !report->tensors_removed && !report->changes_files;
}

/* Nobody could apply what is made of a base that has changed since it was published. */
static int check_base(struct gw_publish_job *j, const struct gw_diff_report *report, struct gw_diag *why)
{
	struct gw_manifest m;

	/* If the manifest is gone, whoever applies the patch still checks the base. */
	if (gw_stored_manifest(j->ws.store, &j->chain.last, &m) || !memcmp(m.after.lane, report->from_print, sizeof m.after.lane))
		return 0;
	j->resident->manifest = (struct gw_digest){0};
	return gw_diag_set(why, GW_EBASE, GW_IMAGE_DAMAGED);
}

/* Where the engines of an island hold different runs, the greater ID prevails (island/flip_wait.c). So each run of a policy
 * begins a random step above the one before, which leaves room for thousands of runs. */
static void choose_next_run(uint8_t run[GW_RUN_BYTES])
{
	uint32_t rank = (uint32_t)run[0] << 24 | (uint32_t)run[1] << 16 | (uint32_t)run[2] << 8 | run[3];

	rank += 1 + randombytes_uniform((UINT32_MAX - rank) / 256 + 1);
	randombytes_buf(run, GW_RUN_BYTES);
	for (int i = 0; i < 4; i++)
		run[i] = (uint8_t)(rank >> (24 - 8 * i));
}

/* Whether engines that run the newest version can take this checkpoint without a restart. */
static int has_same_startup_files(const struct gw_publish_job *j, const struct gw_checkpoint *c)
{
	struct gw_startup files = {0};
	struct gw_manifest anchor;
	const int is_same = !gw_stored_manifest(j->ws.store, &j->newest.anchor.manifest, &anchor) &&
			    !gw_startup_of(&files, c) &&
			    gw_anchor_files_tag(&anchor) == (files.count ? gw_startup_tag_ns(&files) : 0);

	gw_startup_free(&files);
	return is_same;
}

/* The report is that of the patch from j->chain. A bridge must be smaller than the anchor that it stands in for. */
static int may_be_bridge(const struct gw_publish_job *j, const struct gw_diff_report *report)
{
	struct gw_manifest anchor;

	return j->may_defer_anchor && gw_digest_equal(&j->chain.last, &j->newest.last) &&
	       !gw_stored_manifest(j->ws.store, &j->newest.anchor.manifest, &anchor) &&
	       report->patch_bytes < anchor.object_bytes - anchor.tensor_table_bytes;
}

void gw_publish_job_bridge(struct gw_publish_job *j, const struct gw_checkpoint *given, const char *path,
			   struct gw_diff_report *report)
{
	struct gw_diff_options opt = {.replace = 1, .all_files = 1};
	struct gw_diag why = {""};
	int err;

	if (!has_same_startup_files(j, given))
		return;
	err = gw_base_diff_unloaded(j, given, opt, path, report, &why);
	if (err == GW_EUNSUP && !(err = gw_base_load(j->resident, &j->ws, &j->newest, j->base_in_file, &why))) {
		opt.watch = gw_meter_begin(j->ws.meter, GW_ACTIVITY_ENCODING, 0);
		gw_divergence_observe(j->divergence, 0, &opt);
		err = gw_diff(gw_image_checkpoint(j->resident->image), given, j->ws.fs, j->ws.pool, &opt, path, report, &why);
	}
	if (!err)
		err = check_base(j, report, &why);
	if (err)
		GW_LOG(bridge_failed, GW_LOG_VERSION(j->ws.policy, j->run, j->to), "error",
		       why.text[0] ? why.text : gw_err_text(err), NULL);
	j->has_step = !err;
	/* A patch does not show which NaN and infinities the new run is to tolerate. */
	j->defers_anchor = !err && may_be_bridge(j, report) && gw_divergence_is_absent(j->divergence);
}

static void make_bridges(struct gw_publish_job *j, const char *path)
{
	/* An anchor that is published as it is need not resemble the base, and is meant to replace it. */
	const int leaves_base = j->source && j->folder == GW_FOLDER_AS_IS && !j->new_run;
	const struct gw_bridge_order order = {.base = !j->has_base ? GW_IS_BASE : leaves_base ? GW_LEAVES_BASE : GW_KEEPS_BASE,
					      .chain = &j->chain,
					      .step = j->has_step ? path : NULL,
					      .previous_run = j->new_run && (j->has_base || j->has_step) ? &j->newest : NULL};

	gw_bridges_make(&j->bridges, &j->ws, &j->object, &order);
}

static int store(struct gw_publish_job *j, const char *path, const struct gw_diff_report *report)
{
	struct gw_new_object *o = &j->object;
	int err;

	j->new_run |= j->rewinds;
	if (j->new_run && !j->is_further)
		choose_next_run(j->run);
	o->spec = (struct gw_object_spec){.kind = j->defers_anchor ? GW_KIND_BRIDGE : j->anchor ? GW_KIND_ANCHOR : GW_KIND_TRANSITION,
					  .from = j->chain.version,
					  .to = j->to};
	memcpy(o->spec.run, j->run, sizeof j->run);
	if (!j->new_run || j->defers_anchor)
		o->spec.previous = j->chain.last;
	if (o->bodies && !j->compact)
		o->table_bytes = GW_TENSOR_TABLE_HEADER + report->tensors_changed * gw_tensor_row_bytes("", 0) +
				 report->name_bytes + report->dimensions * sizeof(uint64_t);
	err = gw_new_object_finish(o, &j->ws, path, &j->result.why);
	gw_publish_result_describe(&j->result, o);
	if (!err && j->defers_anchor)
		gw_publish_job_note(j, "a patch is sent now, and the full checkpoint follows in the background");
	else if (!err && j->anchor)
		make_bridges(j, path);
	gw_publish_job_note(j, "%s", err ? "" : o->remark);
	return err;
}

void gw_publish_result_describe(struct gw_publish_result *r, const struct gw_new_object *o)
{
	r->manifest = o->id;
	r->object_bytes = o->bytes;
	r->pieces = o->pieces;
}

void gw_publish_job_note(struct gw_publish_job *j, const char *format, ...)
{
	char *note = j->result.note, text[sizeof j->result.note], joined[2 * sizeof text + 2];
	va_list args;

	va_start(args, format);
	(void)vsnprintf(text, sizeof text, format, args);
	va_end(args);
	(void)snprintf(joined, sizeof joined, "%s%s%s", note, note[0] && text[0] ? "; " : "", text);
	(void)gw_utf8_clean(note, sizeof text, joined);
}

void gw_publish_job_warn(struct gw_publish_job *j, const char *text)
{
	char *rest = j->result.note + j->warning_bytes, remarks[sizeof j->result.note];

	(void)snprintf(remarks, sizeof remarks, "%s", rest + strspn(rest, "; "));
	*rest = 0;
	gw_publish_job_note(j, "%s", text);
	j->warning_bytes = strlen(j->result.note);
	gw_publish_job_note(j, "%s", remarks);
}

static int with_patch(struct gw_publish_job *j, const char *path, const struct gw_diff_report *report)
{
	/* Rollouts wait for the number that ranks were given, also where their step changed nothing. */
	j->result.already = !j->anchor && is_empty(report) && (!j->number_counts || j->same_only);
	j->result.already |= j->is_further && j->same_only; /* The first precision has found it to be a repeat. */
	if (!j->result.already && j->same_only)
		return gw_diag_set(&j->result.why, GW_EINVAL,
				  "version %llu is already published with different content; versions cannot be replaced, so "
				  "publish these weights under a new version number. " GW_REWIND_HINT, (unsigned long long)j->to);
	return j->result.already ? 0 : store(j, path, report);
}

/* The version has the base's files, which only the store holds. */
static int fold_into_anchor(struct gw_publish_job *j, const char *path, struct gw_diff_report *report)
{
	int err = gw_chain_encode_anchor(&j->chain, &j->ws, path, &j->object, report, &j->result.why);

	if (!err || err == GW_EACCESS || gw_err_whose(err) == GW_WHOSE_HOST)
		return err;
	return gw_diag_wrap(&j->result.why, err,
			    "cannot make an anchor from this host's stored copy of version %llu; publish a complete "
			    "checkpoint in the served format (`godwit project` converts master weights) with --anchor "
			    "and without --export",
			    (unsigned long long)j->chain.version);
}

/* A delta against an earlier version has given the patch from that one. The patch from the newest takes its place. */
static int rebase_on_newest(struct gw_publish_job *j, const char *path, struct gw_diff_report *report)
{
	struct gw_diff_options opt = {.replace = 1, .watch = gw_meter_begin(j->ws.meter, GW_ACTIVITY_ENCODING, 0)};
	int err;

	gw_divergence_observe(j->divergence, 0, &opt);
	err = gw_chain_compare((struct gw_stored_version){&j->newest, NULL}, (struct gw_stored_version){&j->chain, path}, &j->ws,
			       &opt, path, report, &j->result.why);
	if (!err)
		j->chain = j->newest;
	return err;
}

/* The patch leads from the newest version to the trainer's weights. A new run begins with it, or with an anchor. */
static void decide_rewind(struct gw_publish_job *j, const struct gw_diff_report *report)
{
	j->same_only = j->same_only && is_empty(report);
	j->anchor = !j->same_only;
	j->defers_anchor = j->anchor && may_be_bridge(j, report) &&
			   (!j->has_own_files || has_same_startup_files(j, j->given));
}

/* The bodies of an ordinary step go straight to the store. They pass through the file only if more is derived from it. */
int gw_publish_job_encode(struct gw_publish_job *j, const char *path, struct gw_diff_report *report)
{
	j->object.bodies = j->anchor || j->rewinds || !gw_digest_equal(&j->chain.last, &j->newest.last) ? NULL : j->assembly;
	return gw_assembly_write(j->assembly, path, !j->object.bodies, report, &j->result.why);
}

/* Without the old bits of a damaged tensor no patch can be made, so the ranks' version becomes an anchor. */
static int write_ranks_version(struct gw_publish_job *j, const char *path, struct gw_diff_report *report)
{
	const struct gw_image *image = j->resident->image;
	struct gw_diag *why = &j->result.why;
	struct gw_diff_options opt = {0};
	struct gw_diff_target target;
	int err = gw_image_has_lost_tensors(image) ? gw_assembly_restore(j->assembly, why) : 0;

	if (err || !gw_image_has_lost_tensors(image))
		return err ? err : gw_publish_job_encode(j, path, report);
	j->anchor = 1;
	j->same_only = j->same_only && !j->rewinds;
	gw_publish_job_note(j, "the stored copy of the previous version is damaged, so this one is published in full");
	gw_divergence_observe(j->divergence, 0, &opt);
	err = gw_new_object_begin(&j->object, &j->ws, &target, &opt, why);
	if (!err)
		err = gw_image_anchor(image, j->ws.fs, j->ws.pool, &opt, report, why);
	j->object.draft_offset = report->offset;
	return err;
}

static int write_patch(struct gw_publish_job *j, const char *path, struct gw_diff_report *report)
{
	int err;

	j->has_step = j->defers_anchor = 0;
	gw_stopwatch_enter(&j->watch, j->source ? GW_PHASE_LOADING : GW_PHASE_ENCODING);
	if (!j->source)
		(void)gw_meter_begin(j->ws.meter, GW_ACTIVITY_ENCODING, 0);
	err = j->source ? gw_source_diff(j, path, report) : write_ranks_version(j, path, report);
	if (!err && j->may_defer_anchor && !gw_digest_equal(&j->chain.last, &j->newest.last))
		err = rebase_on_newest(j, path, report);
	if (!err && (!j->same_only || j->rewinds))
		err = gw_divergence_check(j);
	if (err || j->object.draft || j->defers_anchor)
		return err;
	j->has_step = 1;
	err = check_base(j, report, &j->result.why);
	if (!err && j->rewinds)
		decide_rewind(j, report);
	return !err && j->anchor && !j->defers_anchor ? fold_into_anchor(j, path, report) : err;
}

static void forget_source(struct gw_publish_job *j)
{
	if (j->given) {
		gw_checkpoint_shed(j->given, j->ws.pool);
		gw_checkpoint_unmap(j->given);
		gw_checkpoint_close(j->resident->source);
		j->resident->source = j->given;
	}
	j->given = NULL;
	if (!j->owns_assembly)
		return;
	gw_assembly_free(j->assembly);
	j->assembly = NULL;
	j->owns_assembly = 0;
}

static int run_once(struct gw_publish_job *j)
{
	struct gw_diff_report report = {0};
	uint64_t began = gw_clock_mono_ns();
	char *path = gw_path_join(j->ws.dir, GW_PUBLISH_PATCH_NAME);
	int err = path ? write_patch(j, path, &report) : GW_ENOMEM;

	if (!err) {
		j->result.patch_bytes = report.patch_bytes;
		j->result.full_bytes = report.bytes;
		j->result.changed = report.changed;
		j->result.elements = report.elements;
		gw_stopwatch_enter(&j->watch, GW_PHASE_STORING);
		err = with_patch(j, path, &report);
	}
	gw_new_object_abandon(&j->object);
	if (path)
		(void)gw_fs_unlink(j->ws.fs, path);
	free(path);
	j->result.err = err;
	j->result.version = j->to;
	j->result.from = j->anchor ? j->to : j->chain.version;
	j->result.anchor = j->anchor;
	memcpy(j->result.run, j->run, sizeof j->run);
	j->result.took_ns = gw_clock_mono_ns() - began;
	return err;
}

int gw_publish_job_run(struct gw_publish_job *j)
{
	int err = run_once(j);
	int reloads = err == GW_EBASE && j->source && j->resident->image &&
		      (gw_digest_is_zero(&j->resident->manifest) || gw_image_is_damaged(j->resident->image));

	if (!(err == GW_ENOSPACE && !gw_reverse_bridge_remove(&j->ws, &j->newest.anchor.manifest)) && !reloads)
		return err;
	forget_source(j);
	free(j->object.manifest); /* the first attempt may have signed a manifest already */
	j->object.manifest = NULL;
	j->result = (struct gw_publish_result){0};
	return run_once(j);
}

void gw_publish_job_finish(struct gw_publish_job *j, int published)
{
	struct gw_base *b = j->resident;
	int err;

	if (published)
		gw_divergence_commit(j);
	err = published && j->assembly ? gw_assembly_advance(j->assembly) : 0;
	if (published && !j->assembly)
		gw_base_take(b, j, j->given);
	if (published && j->owns_assembly && j->has_own_files)
		gw_base_take_config(b, j->given);
	if (published)
		b->manifest = j->result.manifest;
	forget_source(j);
	if (err || !b->image || gw_digest_is_zero(&b->manifest))
		gw_base_drop(b);
	else if (j->begins_job || !gw_image_resident_bytes(b->image))
		gw_base_empty(b);
}
