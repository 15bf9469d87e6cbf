#include "daemon/publish/publish_job.h"

#include <sodium.h>
#include <stdlib.h>
#include <string.h>

#include "base/publish.h"
#include "trust/rollback_run.h"
#include "trust/tensor_table.h"
#include "daemon/publish/divergence.h"
#include "daemon/publish/publish_base.h"
#include "daemon/publish/publish_source.h"
#include "daemon/publish/rollback.h"
#include "io/os/clock.h"
#include "patch/assemble/assembly.h"
#include "patch/diff/diff.h"

/* Nothing differs: no tensor, no file. */
static int is_empty(const struct gw_diff_report *report)
{
	return !report->tensors_changed && !report->tensors_whole && !report->tensors_removed && !report->changes_files;
}

/* Where the engines of an island hold different runs, the greater ID prevails (island/flip_wait.c). So each run of a policy
 * begins a random step above the one before, which leaves room for thousands of runs. */
void gw_choose_next_run(uint8_t run[GW_RUN_BYTES], int is_rollback)
{
	uint32_t rank = (uint32_t)run[0] << 24 | (uint32_t)run[1] << 16 | (uint32_t)run[2] << 8 | run[3];

	rank += 1 + randombytes_uniform((UINT32_MAX - rank) / 256 + 1);
	if (!is_rollback)
		randombytes_buf(run, GW_RUN_BYTES);
	for (int i = 0; i < GW_RUN_ORDER_BYTES; i++)
		run[i] = (uint8_t)(rank >> (24 - 8 * i));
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

	j->new_run |= j->rewinds || j->lost;
	if (j->new_run && !j->is_further && !j->rollback)
		gw_choose_next_run(j->run, 0);
	o->spec = (struct gw_object_spec){.kind = j->defers_anchor ? GW_KIND_BRIDGE : j->anchor ? GW_KIND_ANCHOR : GW_KIND_TRANSITION,
					  .from = j->chain.version,
					  .to = j->to};
	memcpy(o->spec.run, j->run, sizeof j->run);
	if (!j->new_run || j->defers_anchor)
		o->spec.previous = j->chain.last;
	if (o->bodies && !j->compact)
		o->table_bytes = GW_TENSOR_TABLE_HEADER + report->tensors_changed * gw_tensor_row_bytes("", 0) +
				 report->name_bytes + report->dimensions * sizeof(uint64_t);
	o->defers_sync = j->may_defer_sync && !j->anchor && !j->new_run && gw_digest_equal(&j->chain.last, &j->newest.last);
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

static int with_patch(struct gw_publish_job *j, const char *path, const struct gw_diff_report *report)
{
	if (j->is_restored) {
		gw_publish_result_describe(&j->result, &j->object);
		return 0;
	}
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

/* Writes the patch from the newest version to another, which may end with the file that it replaces. */
static int diff_from_newest(struct gw_publish_job *j, struct gw_stored_version next, const char *path,
			    struct gw_diff_report *report)
{
	struct gw_diff_options opt = {.replace = 1, .watch = gw_meter_begin(j->ws.meter, GW_ACTIVITY_ENCODING, 0)};

	gw_divergence_observe(j->divergence, 0, &opt);
	return gw_chain_compare((struct gw_stored_version){&j->newest, NULL}, next, &j->ws, &opt, path, report,
				&j->result.why);
}

/* A delta against an earlier version, or a step from an abandoned one, has given the patch from that version. Hosts
 * need the patch from the newest, unless they get an anchor anyway. */
static int rebase_on_newest(struct gw_publish_job *j, const char *path, struct gw_diff_report *report)
{
	int err = 0;

	if (gw_digest_equal(&j->chain.last, &j->newest.last) || (!j->chain.file.path && !j->may_defer_anchor))
		return 0;
	if (!j->object.draft)
		err = diff_from_newest(j, (struct gw_stored_version){&j->chain, path}, path, report);
	if (!err) {
		j->chain = j->newest;
		j->same_only = 0;
	}
	return err;
}

/* The patch leads from the newest version to the trainer's weights. A new run begins with it, or with an anchor. */
static void decide_rewind(struct gw_publish_job *j, const struct gw_diff_report *report)
{
	j->same_only = j->same_only && is_empty(report) && !j->lost; /* Hosts may be at the lost version. */
	j->anchor = !j->same_only;
	j->defers_anchor = j->anchor && gw_publish_job_may_be_bridge(j, report) &&
			   (!j->has_own_files || gw_publish_job_has_same_startup_files(j, j->given)) &&
			   !(j->rollback && report->changes_files); /* Start-up files may be among them. */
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

static int is_from_store(const struct gw_publish_job *j)
{
	return j->rollback && !j->masters;
}

static int diff_version(struct gw_publish_job *j, const char *path, struct gw_diff_report *report)
{
	if (j->source && !is_from_store(j)) {
		gw_stopwatch_enter(&j->watch, GW_PHASE_LOADING);
		return gw_source_diff(j, path, report);
	}
	gw_stopwatch_enter(&j->watch, GW_PHASE_ENCODING);
	if (is_from_store(j))
		return diff_from_newest(j, (struct gw_stored_version){&j->rollback->target, NULL}, path, report);
	(void)gw_meter_begin(j->ws.meter, GW_ACTIVITY_ENCODING, 0);
	return write_ranks_version(j, path, report);
}

static int write_patch(struct gw_publish_job *j, const char *path, struct gw_diff_report *report)
{
	int err;

	j->has_step = j->defers_anchor = 0;
	err = diff_version(j, path, report);
	if (!err)
		err = j->rollback ? gw_rollback_save_abandoned(j, path) : rebase_on_newest(j, path, report);
	if (!err && (!j->same_only || j->rewinds))
		err = gw_divergence_check(j);
	if (err || j->object.draft || j->defers_anchor)
		return err;
	j->has_step = 1;
	err = gw_publish_job_check_base(j, report, &j->result.why);
	/* A trainer that repeats the version before a lost one may wait for rollouts, which gates give only for the newest. */
	if (!err && j->lost && !j->rewinds && (!j->same_only || is_empty(report))) {
		err = gw_publish_job_restore(j, path, report);
		j->rewinds = !err && !j->is_restored;
	}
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
	const struct gw_chain chain = j->chain;
	int err = run_once(j);
	int reloads = err == GW_EBASE && j->source && j->resident->image &&
		      (gw_digest_is_zero(&j->resident->manifest) || gw_image_is_damaged(j->resident->image));

	if (!(err == GW_ENOSPACE && !gw_reverse_bridge_remove(&j->ws, &j->newest.anchor.manifest)) && !reloads)
		return err;
	forget_source(j);
	free(j->object.manifest); /* the first attempt may have signed a manifest already */
	j->object.manifest = NULL;
	j->chain = chain; /* It may have been rebased. */
	j->result = (struct gw_publish_result){0};
	return run_once(j);
}

void gw_publish_job_finish(struct gw_publish_job *j, int published)
{
	struct gw_base *b = j->resident;
	int err;

	if (published)
		gw_divergence_commit(j);
	if (is_from_store(j)) /* The base stays at the trainer's version. */
		return;
	err = published && j->assembly ? gw_assembly_advance(j->assembly) : 0;
	if (published && !j->assembly)
		gw_base_take(b, j, j->given);
	if (published && j->owns_assembly && j->has_own_files)
		gw_base_take_config(b, j->given);
	if (published)
		b->manifest = j->result.manifest;
	forget_source(j);
	/* A restored version may have other files than this job has assumed. */
	if (err || j->is_restored || !b->image || gw_digest_is_zero(&b->manifest))
		gw_base_drop(b);
	else if (j->begins_job || !gw_image_resident_bytes(b->image))
		gw_base_empty(b);
}
