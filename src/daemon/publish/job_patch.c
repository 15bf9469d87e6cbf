/* Writes the patch of a publication, for directories and ranks alike. */
#include <string.h>

#include "base/log.h"
#include "daemon/common/startup_files.h"
#include "daemon/publish/divergence.h"
#include "daemon/publish/publish_base.h"
#include "daemon/publish/unsynced.h"
#include "patch/diff/diff.h"
#include "trust/anchor_lifetime.h"

/* Nobody could apply what is made of a base that has changed since it was published. */
int gw_publish_job_check_base(struct gw_publish_job *j, const struct gw_diff_report *report, struct gw_diag *why)
{
	struct gw_manifest m;

	/* If the manifest is gone, whoever applies the patch still checks the base. */
	if (gw_stored_manifest(j->ws.store, &j->chain.last, &m) ||
	    !memcmp(m.after.lane, report->from_print, sizeof m.after.lane))
		return 0;
	j->resident->manifest = (struct gw_digest){0};
	return gw_diag_set(why, GW_EBASE, GW_IMAGE_DAMAGED);
}

/* Whether engines that run the newest version can take this checkpoint without a restart. */
int gw_publish_job_has_same_startup_files(const struct gw_publish_job *j, const struct gw_checkpoint *c)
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
int gw_publish_job_may_be_bridge(const struct gw_publish_job *j, const struct gw_diff_report *report)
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

	if (!gw_publish_job_has_same_startup_files(j, given))
		return;
	err = gw_base_diff_unloaded(j, given, opt, path, report, &why);
	if (err == GW_EUNSUP && !(err = gw_base_load(j->resident, &j->ws, &j->newest, j->base_in_file, &why))) {
		opt.watch = gw_meter_begin(j->ws.meter, GW_ACTIVITY_ENCODING, 0);
		gw_divergence_observe(j->divergence, 0, &opt);
		err = gw_diff(gw_image_checkpoint(j->resident->image), given, j->ws.fs, j->ws.pool, &opt, path, report,
			      &why);
	}
	if (!err)
		err = gw_publish_job_check_base(j, report, &why);
	if (err)
		GW_LOG(bridge_failed, GW_LOG_VERSION(j->ws.policy, j->run, j->to), "error",
		       why.text[0] ? why.text : gw_err_text(err), NULL);
	j->has_step = !err;
	/* A patch does not show which NaN and infinities the new run is to tolerate. */
	j->defers_anchor = !err && gw_publish_job_may_be_bridge(j, report) && gw_divergence_is_absent(j->divergence);
}

/* The bodies of an ordinary step go straight to the store. They pass through the file only if more is derived from it.
 */
int gw_publish_job_encode(struct gw_publish_job *j, const char *path, struct gw_diff_report *report)
{
	const int may_end_run = j->rewinds || j->lost;

	j->object.bodies =
		j->anchor || may_end_run || !gw_digest_equal(&j->chain.last, &j->newest.last) ? NULL : j->assembly;
	return gw_assembly_write(j->assembly, path, !j->object.bodies, report, &j->result.why);
}

int gw_publish_job_restore(struct gw_publish_job *j, const char *path, const struct gw_diff_report *report)
{
	const struct gw_manifest *m = &j->lost->manifest;
	struct gw_new_object copy = {.action.kind = GW_OBJECT_REPAIR};
	int err;

	if (j->anchor || j->to != m->to || memcmp(report->to_print, m->after.lane, sizeof m->after.lane) != 0)
		return 0;
	err = gw_object_open(&copy.action.damaged, j->ws.store, m, j->lost->signed_manifest, j->lost->signed_bytes,
			     &j->result.why);
	/* Ranks may code the same weights in other bytes, which does not matter if peers have sent the patch by now. */
	if (!err && (j->has_own_files || !gw_object_complete(copy.action.damaged)))
		err = gw_new_object_finish(&copy, &j->ws, path, &j->result.why);
	if (err) {
		gw_object_close(copy.action.damaged);
		if (err == GW_EDIGEST)
			j->result.why.text[0] = 0;
		return err == GW_EDIGEST ? 0 : err;
	}
	j->is_restored = 1;
	j->object.spec.kind = GW_KIND_TRANSITION;
	j->object.unsynced = copy.action.damaged;
	j->object.id = m->id;
	j->object.bytes = m->object_bytes;
	j->object.pieces = m->object_pieces;
	return 0;
}
