#include "daemon/publish/publish_anchor.h"

#include <stdlib.h>

#include "io/os/clock.h"

/* Gives up what a run of the job has made, so that it can run again as `asked`. */
static void start_over(struct gw_publish_job *j, struct gw_publish_job asked)
{
	gw_publish_job_finish(j, 0);
	free(j->object.manifest);
	asked.watch = j->watch;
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

static int fold_anchor(struct gw_publish_job *j, struct gw_derivation *d)
{
	const uint64_t began = gw_clock_mono_ns();
	int err;

	*d = (struct gw_derivation){.ws = j->ws,
				    .chain = j->chain,
				    .object = {.spec = j->object.spec, .action = j->object.action},
				    .bridges = j->bridges};
	d->object.spec.kind = GW_KIND_ANCHOR;
	d->object.spec.previous = d->chain.last = j->object.id;
	d->chain.version = j->to;
	err = gw_derive_anchor(d);
	j->result.took_ns += gw_clock_mono_ns() - began;
	if (err) {
		free(d->object.manifest);
		d->object.manifest = NULL;
	}
	return err;
}

int gw_publish_with_anchor(struct gw_publish_job *j, struct gw_derivation *anchor)
{
	const struct gw_publish_job asked = *j;

	/* A checkpoint that is published as it is need not resemble the version before. */
	if (!j->anchor || !j->has_base || j->rewinds || j->lost || !j->source || j->folder == GW_FOLDER_AS_IS)
		return gw_publish_job_run(j);
	if (!run_as_patch(j)) {
		if (j->result.already || !fold_anchor(j, anchor))
			return 0;
		(void)gw_store_drop(j->ws.store, &j->result.manifest, NULL);
	}
	if (j->diverged)
		return j->result.err;
	start_over(j, asked); /* An anchor alone is the way out of a damaged store. */
	return gw_publish_job_run(j);
}

void gw_publish_answer_with_anchor(struct gw_publish_result *r, const struct gw_derivation *anchor)
{
	r->anchor = 1;
	r->from = r->version;
	gw_publish_result_describe(r, &anchor->object);
	r->patch_bytes = anchor->report.patch_bytes;
	r->changed = anchor->report.changed;
	r->elements = anchor->report.elements;
}
