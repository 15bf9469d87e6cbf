#include "daemon/publish/publish_anchor.h"

#include <stdlib.h>

#include "daemon/derive/chain.h"
#include "io/os/clock.h"

/* Gives up what a run of the job has made, so that it can run again as `asked`. */
static void start_over(struct gw_publish_job *j, struct gw_publish_job asked)
{
	if (j->owns_assembly)
		gw_publish_job_finish(j, 0);
	free(j->signed_bytes);
	asked.watch = j->watch;
	asked.result.gave_up = j->result.gave_up;
	*j = asked;
}

static int run_as_patch(struct gw_publish_job *j)
{
	struct gw_publish_job asked;
	int err;

	j->anchor = 0;
	asked = *j;
	err = gw_publish_job_run(j);
	if (err || !j->result.already || j->same_only)
		return err;
	/* An anchor gets a new version even if nothing has changed, and so does a patch whose number is given. */
	asked.has_version = 1;
	start_over(j, asked);
	return gw_publish_job_run(j);
}

static int fold_anchor(const struct gw_publish_job *patch, struct gw_publish_job *j)
{
	const uint64_t began = gw_clock_mono_ns();
	struct gw_diff_report report = {0};
	int err;

	*j = *patch;
	j->previous = patch->result.manifest;
	j->signed_bytes = NULL;
	j->result = (struct gw_publish_result){0};
	err = gw_way_anchor(j, NULL, &report);
	if (!err)
		err = gw_publish_job_object(j, "the anchor");
	gw_publish_job_abandon(j);
	j->is_verbatim = 0;
	if (!err)
		gw_bridges_make(j, 0, NULL);
	j->result.patch_bytes = report.patch_bytes;
	j->result.changed = report.changed;
	j->result.elements = report.elements;
	j->result.took_ns = gw_clock_mono_ns() - began;
	if (err) {
		free(j->signed_bytes);
		j->signed_bytes = NULL;
	}
	return err;
}

int gw_publish_with_anchor(struct gw_publish_job *j, struct gw_publish_job *anchor)
{
	const struct gw_publish_job asked = *j;

	/* A checkpoint that is published as it is need not resemble the version before. */
	if (!j->anchor || !j->has_base || j->rewinds || !j->source || j->folder == GW_FOLDER_AS_IS)
		return gw_publish_job_run(j);
	if (!run_as_patch(j)) {
		if (j->result.already || !fold_anchor(j, anchor))
			return 0;
		(void)gw_store_drop(j->store, &j->result.manifest, NULL);
	}
	if (j->diverged)
		return j->result.err;
	start_over(j, asked); /* An anchor alone is the way out of a damaged store. */
	return gw_publish_job_run(j);
}

void gw_publish_answer_with_anchor(struct gw_publish_result *r, const struct gw_publish_result *anchor)
{
	r->anchor = 1;
	r->from = r->version;
	r->manifest = anchor->manifest;
	r->object_bytes = anchor->object_bytes;
	r->patch_bytes = anchor->patch_bytes;
	r->pieces = anchor->pieces;
	r->changed = anchor->changed;
	r->elements = anchor->elements;
	r->took_ns += anchor->took_ns;
}
