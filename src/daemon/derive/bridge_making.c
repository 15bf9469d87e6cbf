/* Makes the bridges of a new anchor, on the thread that has made the anchor. */
#include <stdlib.h>
#include <string.h>

#include "base/log.h"
#include "base/publish.h"
#include "daemon/common/startup_files.h"
#include "daemon/publish/publish_base.h"
#include "daemon/derive/chain.h"
#include "daemon/publish/sources.h"

static const struct gw_diff_options with_all_files = {.replace = 1, .all_files = 1};

struct making {
	struct gw_publish_job *job; /* which has stored the anchor */
	struct gw_publish_job work; /* a copy of it without its results */
	struct gw_manifest anchor;
	const char *step;
	char *patch;  /* a scratch file */
	char *origin; /* the directory of the run's base */
};

static const struct gw_checkpoint *given_verbatim(const struct making *m)
{
	return m->job->is_verbatim ? m->job->given : NULL;
}

/* Signs and stores the patch in that file. GW_ELIMIT if it saves nothing. */
static int store_bridge(struct making *m, const char *path, const struct gw_head_entry *source, struct gw_bridge *out)
{
	struct gw_publish_job j = m->work;
	struct gw_stat st;
	int err = gw_fs_stat(j.fs, path, &st);

	if (!err && st.size >= m->anchor.object_bytes - m->anchor.tensor_table_bytes)
		err = GW_ELIMIT;
	if (err)
		return err;
	j.is_bridge = 1;
	j.from = source->to;
	j.previous = source->manifest;
	err = gw_publish_job_object(&j, path);
	free(j.signed_bytes);
	m->work.result.why = j.result.why;
	if (!err)
		*out = (struct gw_bridge){.manifest = j.result.manifest, .anchor = m->anchor.id, .source = *source};
	return err;
}

/* --- From the previous run --- */

/* The publisher's copy in memory holds the old version, unless the new one was assembled over another. */
static int open_old_version(struct gw_publish_job *j, struct gw_checkpoint **owned, const struct gw_checkpoint **out)
{
	char *folder;
	int err;

	if (!j->assembly) {
		err = gw_base_load(j->resident, j);
		*out = err ? NULL : gw_image_checkpoint(j->resident->image);
		return err;
	}
	folder = gw_publish_base_path(j->dir, j->from);
	err = folder ? gw_way_prove(j, j->from) : GW_ENOMEM;
	if (!err)
		err = gw_checkpoint_open(owned, j->fs, folder, &j->result.why);
	free(folder);
	*out = *owned;
	return err;
}

static int compare_runs(struct making *m)
{
	struct gw_publish_job j = m->work;
	struct gw_checkpoint *old_owned = NULL, *unpacked = NULL;
	const struct gw_checkpoint *old, *next = given_verbatim(m);
	char *folder = next ? NULL : gw_way_scratch_path(&j);
	int err;

	j.from = j.newest.to;
	j.previous = j.newest.manifest;
	err = open_old_version(&j, &old_owned, &old);
	if (!err && !next) {
		j.start = (struct gw_head_entry){m->anchor.id, m->anchor.to, m->anchor.to};
		err = folder ? gw_way_unpack(&j, folder) : GW_ENOMEM;
		if (!err)
			err = gw_checkpoint_open(&unpacked, j.fs, folder, &j.result.why);
		next = unpacked;
	}
	if (!err)
		err = gw_diff(old, next, j.fs, j.pool, &with_all_files, m->patch, NULL, &j.result.why);
	gw_checkpoint_close(old_owned);
	gw_checkpoint_close(unpacked);
	if (folder)
		(void)gw_publish_remove(j.fs, folder);
	free(folder);
	m->work.result.why = j.result.why;
	return err;
}

static uint64_t files_tag(const struct gw_manifest *anchor)
{
	return (anchor->expires_ns - anchor->created_ns) % GW_STARTUP_TAG_LIMIT_NS;
}

static int bridge_from_previous_run(struct making *m)
{
	const struct gw_publish_job *j = m->job;
	struct gw_manifest old;
	int err = gw_source_manifest(j->store, &j->start.manifest, &old);

	/* Engines must be restarted for other start-up files, so this is another model. */
	if (err || files_tag(&old) != files_tag(&m->anchor))
		return err;
	if (m->step && gw_digest_equal(&j->previous, &j->newest.manifest))
		return store_bridge(m, m->step, &j->newest, &m->job->bridges.from_run);
	err = compare_runs(m);
	return err ? err : store_bridge(m, m->patch, &j->newest, &m->job->bridges.from_run);
}

/* --- From the base --- */

/* Every copy of a model has its configuration and its index. Downloads differ in which other files they take. */
static int has_optional_files(const struct gw_checkpoint *c)
{
	for (uint32_t i = 0; c && i < gw_checkpoint_others(c); i++) {
		const char *name = gw_checkpoint_other(c, i)->name;

		if (strcmp(name, "config.json") != 0 && strcmp(name, GW_INDEX_NAME) != 0)
			return 1;
	}
	return 0;
}

/* The base's own anchor needs a bridge only for the files that a host's copy of the weights may lack. */
static int bridge_of_files(struct making *m)
{
	struct gw_publish_job j = m->work;
	int err;

	if (!has_optional_files(m->job->given))
		return 0;
	j.start = (struct gw_head_entry){m->anchor.id, m->anchor.to, m->anchor.to};
	err = gw_way_files(&j, m->patch);
	m->work.result.why = j.result.why;
	return err ? err : store_bridge(m, m->patch, &j.start, &m->job->bridges.from_base);
}

/* The base is about to lose its anchor, so it is kept as a directory. The one that skips were made from will do. */
static int keep_origin(struct making *m, int may_reuse)
{
	struct gw_publish_job *j = &m->work;
	char *cached = gw_publish_base_path(j->dir, j->start.to);
	int err = cached ? 0 : GW_ENOMEM;

	(void)gw_publish_remove(j->fs, m->origin);
	if (!err && (!may_reuse || gw_publish_move(j->fs, cached, m->origin, NULL)))
		err = gw_way_unpack(j, m->origin);
	free(cached);
	return err;
}

/* `first` leads from the base to the previous anchor, and is NULL if that is the base. */
static int compare_with_origin(struct making *m, const struct gw_digest *first)
{
	struct gw_publish_job *j = &m->work;
	struct gw_checkpoint *origin = NULL;
	int err = gw_checkpoint_open(&origin, j->fs, m->origin, &j->result.why);

	if (!err && given_verbatim(m) && !m->step)
		err = gw_diff(origin, given_verbatim(m), j->fs, j->pool, &with_all_files, m->patch, NULL,
			      &j->result.why);
	else if (!err)
		err = gw_way_fold_from(j, origin, first, m->step, &with_all_files, m->patch);
	gw_checkpoint_close(origin);
	return err;
}

static int bridge_from_base(struct making *m)
{
	const struct gw_publish_job *j = m->job;
	const struct gw_bridge last = j->bridges.from_base;
	struct gw_manifest start;
	int err;

	/* An anchor that is published as it is need not resemble the base, and is meant to replace it. */
	if (j->source && j->folder == GW_FOLDER_AS_IS && !j->new_run)
		return 0;
	if (gw_digest_equal(&last.anchor, &j->start.manifest) &&
	    !gw_digest_equal(&last.source.manifest, &last.anchor)) {
		err = compare_with_origin(m, &last.manifest);
		return err ? err : store_bridge(m, m->patch, &last.source, &m->job->bridges.from_base);
	}
	err = gw_source_manifest(j->store, &j->start.manifest, &start);
	if (err || !gw_digest_is_zero(&start.previous))
		return err; /* The run has left its base behind. */
	for (int may_reuse = 1; may_reuse >= 0; may_reuse--) {
		m->work.result.why.text[0] = 0;
		err = keep_origin(m, may_reuse);
		if (!err)
			err = compare_with_origin(m, NULL);
		if (!err || err == GW_ENOSPACE || err == GW_EINTR)
			break;
	}
	return err ? err : store_bridge(m, m->patch, &j->start, &m->job->bridges.from_base);
}

/* --- Both --- */

static void report(struct making *m, int err)
{
	const char *text = m->work.result.why.text;

	if (err && err != GW_ELIMIT && err != GW_EINTR)
		GW_LOG(bridge_failed, GW_LOG_VERSION(m->anchor.policy, m->anchor.run, m->anchor.to), "error",
		       text[0] ? text : gw_err_text(err), NULL);
	m->work.result.why.text[0] = 0;
	(void)gw_fs_unlink(m->work.fs, m->patch);
}

void gw_bridges_make(struct gw_publish_job *j, int begins, const char *step)
{
	struct making m = {.job = j,
			   .work = *j,
			   .step = step,
			   .patch = gw_way_scratch_path(j),
			   .origin = gw_path_join(j->dir, GW_ORIGIN_NAME)};

	m.work.result = (struct gw_publish_result){0};
	m.work.signed_bytes = NULL;
	if (m.patch && m.origin && !gw_source_manifest(j->store, &j->result.manifest, &m.anchor)) {
		if (j->new_run)
			report(&m, bridge_from_previous_run(&m));
		report(&m, begins ? bridge_of_files(&m) : bridge_from_base(&m));
	}
	free(m.patch);
	free(m.origin);
}

void gw_bridges_discard(const struct gw_publish_job *j)
{
	const struct gw_bridge *both[] = {&j->bridges.from_run, &j->bridges.from_base};

	for (size_t i = 0; i < sizeof both / sizeof both[0]; i++)
		if (!gw_digest_is_zero(&both[i]->anchor) && gw_digest_equal(&both[i]->anchor, &j->result.manifest))
			(void)gw_store_drop(j->store, &both[i]->manifest, NULL);
}
