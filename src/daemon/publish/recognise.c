#include "daemon/publish/recognise.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "daemon/common/checkpoint_stamp.h"
#include "daemon/publish/publish_inside.h"

struct recognising {
	struct gw_job job;
	struct gw_publisher *publisher;
	struct gw_workspace ws;
	struct gw_digest newest; /* the newest version's manifest */
	char path[1025];
	int is_step, is_known, is_abandoned, is_adapter;
	struct gw_source source;
	uint64_t old_stamp; /* of `source` */
	struct gw_recognition result;
	void (*done)(void *ctx, const struct gw_recognition *result);
	void *ctx;
};

/* If the weights are the same, `known` gets their stamp. */
static void compare_weights(const struct gw_workspace *ws, const char *path, struct gw_source *known,
			    struct gw_recognition *out)
{
	const uint64_t stamp = gw_checkpoint_stamp(ws->fs, path);
	uint64_t fingerprint[2];

	out->match = GW_SOURCE_SAME;
	if (stamp == known->stamp)
		return;
	out->err = gw_source_fingerprint(ws, path, fingerprint, &out->why);
	if (out->err || memcmp(fingerprint, known->fingerprint, sizeof fingerprint) != 0)
		out->match = out->err ? GW_SOURCE_UNKNOWN : GW_SOURCE_OTHER_WEIGHTS;
	else
		known->stamp = stamp;
}

void gw_recognise_origin(const struct gw_workspace *ws, const char *path, struct gw_source *origin,
			 struct gw_recognition *out)
{
	uint64_t files;

	compare_weights(ws, path, origin, out);
	if (out->match != GW_SOURCE_SAME || !origin->key)
		return;
	out->err = gw_source_files(ws->fs, path, &files, &out->why);
	if (out->err || files != origin->key)
		out->match = out->err ? GW_SOURCE_UNKNOWN : GW_SOURCE_OTHER_FILES;
}

/* A deterministic trainer writes the abandoned step again with the same bits. That differs from a mere copy of the old
 * directory only in that the run now stands where it stood before that step. */
static int follows_newest(const struct recognising *r)
{
	struct gw_manifest newest;

	return r->is_adapter ||
	       (!gw_stored_manifest(r->ws.store, &r->newest, &newest) && newest.after.lane[0] == r->source.predecessor);
}

static int recognise(struct gw_job *job, unsigned worker)
{
	struct recognising *r = (struct recognising *)(void *)job;

	(void)worker;
	if (!r->is_known)
		return 0;
	(r->is_step ? compare_weights : gw_recognise_origin)(&r->ws, r->path, &r->source, &r->result);
	if (r->is_abandoned && r->source.stamp != r->old_stamp && follows_newest(r))
		r->result.match = GW_SOURCE_REPEATED;
	return r->result.err;
}

/* Saves reading the directory the next time. A publication may have replaced the entry in the meantime. */
static void renew_stamp(const struct recognising *r)
{
	struct gw_publisher *p = r->publisher;
	const struct gw_source *now = r->is_step ? gw_sources_find(&p->sources, r->source.key) : &p->sources.origin;

	if (!now || now->stamp != r->old_stamp || r->source.stamp == r->old_stamp || r->is_abandoned)
		return;
	if (r->is_step) {
		gw_sources_add(&p->sources, &r->source, p->cfg.store, p->policy);
	} else {
		p->sources.origin = r->source;
		gw_sources_save(&p->sources, p->cfg.store, p->policy);
	}
}

static void recognised(struct gw_job *job, int err)
{
	struct recognising *r = (struct recognising *)(void *)job;
	const char *name = r->publisher->rec.run_name;

	r->result.err = err;
	if (!err && r->result.match == GW_SOURCE_SAME)
		renew_stamp(r);
	if (!err && !r->is_step && r->result.match >= GW_SOURCE_OTHER_WEIGHTS)
		(void)gw_diag_set(
			&r->result.why, GW_EBASE,
			"%.200s is not the checkpoint that the run '%s' began with: %s. For another model, "
			"choose a new run name. To take this run back to these weights, rewind it "
			"(rewind=True with first_version=N, or `godwit seed publish DIR --version N --rewind`)",
			r->path, name,
			r->result.match == GW_SOURCE_OTHER_WEIGHTS
				? "the weights differ"
				: "the configuration, tokenizer, chat template or code differs");
	r->done(r->ctx, &r->result);
	free(r);
}

static int is_above_newest(const struct gw_publish_record *record, const char *adapter, uint64_t version)
{
	for (uint32_t i = 0; i < record->adapters.count; i++)
		if (!strcmp(record->adapters.v[i].name, adapter))
			return version > record->adapters.v[i].version;
	return adapter[0] || version > record->newest;
}

int gw_publisher_recognise(struct gw_publisher *p, const struct gw_recognise_request *request,
			   void (*done)(void *ctx, const struct gw_recognition *result), void *ctx)
{
	const struct gw_source *known = p->sources.has_origin ? &p->sources.origin : NULL;
	struct recognising *r = malloc(sizeof *r);
	int err;

	if (!r)
		return GW_ENOMEM;
	*r = (struct recognising){.job = {.work = recognise, .done = recognised},
				  .publisher = p,
				  .ws = gw_publisher_workspace(p),
				  .newest = p->rec.manifest,
				  .is_step = request->step[0] != 0,
				  .is_adapter = request->adapter[0] != 0,
				  .done = done,
				  .ctx = ctx};
	(void)snprintf(r->path, sizeof r->path, "%s", request->path);
	if (r->is_step) {
		known = gw_sources_find(&p->sources, gw_source_key(request->step, request->adapter, request->version));
		r->is_abandoned = is_above_newest(&p->rec, request->adapter, request->version);
	}
	if (known) {
		r->is_known = 1;
		r->source = *known;
		r->old_stamp = known->stamp;
	}
	err = gw_workers_submit(p->cfg.workers, &r->job);
	if (err)
		free(r);
	return err;
}
