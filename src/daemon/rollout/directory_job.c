#include "daemon/rollout/directory_job.h"

#include <assert.h>
#include <stdlib.h>

#include "daemon/attach/table_files.h"

/* The result's table is stored before its directory appears, because an engine may start from that at once. */
static int store_table(struct gw_directory_work *w, struct gw_patch *const *patches)
{
	const struct gw_attach_patch *first = &w->objects[0]->patch;
	struct gw_table *table = first->anchor ? NULL : gw_versions_find(w->versions, first->from_run, first->from),
			*next;
	int err = 0;

	if (!table && !first->anchor)
		return gw_diag_set(&w->why, GW_ENOTREADY, "version %llu is no longer known",
				   (unsigned long long)first->from);
	for (size_t i = 0; !err && i < w->count; i++) {
		const struct gw_attach_patch *step = &w->objects[i]->patch;

		err = gw_table_patched(w->env->pool, table, patches[i], step->run, step->to, &next, &w->why);
		if (err)
			break;
		err = gw_table_files_patched(next, table, patches[i], &w->why);
		gw_table_free(table);
		table = next;
	}
	if (!err)
		err = gw_versions_keep(w->versions, table, w->env->pool, &w->why);
	gw_table_free(table);
	return err;
}

static int unpack_anchor(struct gw_directory_work *w, const struct gw_patch *anchor)
{
	struct gw_progress *watch = gw_meter_begin(&w->meter, GW_ACTIVITY_WRITING_CHECKPOINT, 0);
	char *path;

	if (w->job == GW_DIRECTORY_REPLACE)
		gw_folders_clear(w->folders);
	path = gw_folders_place(w->folders, w->result.run, w->result.number, w->may_go_back);
	if (path && !gw_arrival_finish(w->arrival, w->objects[0], path, watch))
		anchor = NULL; /* It has been unpacked while it arrived. */
	free(path);
	return gw_folders_make(w->folders, anchor, w->result.run, w->result.number, w->may_go_back, w->env->pool,
			       &w->why);
}

static int apply_patches(struct gw_directory_work *w, struct gw_patch *const *patches)
{
	int err;

	gw_folders_fit_patches(w->folders, patches, w->count);
	err = (w->job == GW_DIRECTORY_COPY ? gw_folders_forward : gw_folders_forward_in_place)(
		w->folders, (const struct gw_patch *const *)patches, w->count, w->result.run, w->result.number,
		w->env->pool, &w->why);
	/* The base is sharded in another way. Engines can still start from it, but a directory needs an anchor. */
	if (err == GW_EBASE && gw_folders_current_is_base(w->folders))
		gw_folders_clear(w->folders);
	return err;
}

static int write_directory(struct gw_directory_work *w)
{
	struct gw_patch *patches[GW_PLANNER_JOB_OBJECTS_MAX] = {0};
	int err = 0;

	assert(w->count && w->count <= GW_PLANNER_JOB_OBJECTS_MAX);
	for (size_t i = 0; !err && i < w->count; i++)
		err = gw_patch_open(&patches[i], w->objects[i]->patch.p, w->objects[i]->patch.n, &w->why);
	if (!err)
		err = store_table(w, patches);
	if (!err)
		err = w->objects[0]->patch.anchor ? unpack_anchor(w, patches[0]) : apply_patches(w, patches);
	for (size_t i = 0; i < w->count; i++) {
		gw_patch_close(patches[i]);
		if (gw_object_view_check(&w->objects[i]->view) && !err)
			err = GW_ESHRUNK;
	}
	return err;
}

int gw_directory_job_run(struct gw_directory_work *w)
{
	switch (w->job) {
	case GW_DIRECTORY_LINK:
		return gw_folders_link_base(w->folders, w->base, w->result.run, w->result.number, &w->why);
	case GW_DIRECTORY_FINISH:
		return gw_folders_finish(w->folders, w->env->pool, &w->why);
	case GW_DIRECTORY_REMOVE_OLD:
		gw_folders_sweep(w->folders);
		return 0;
	case GW_DIRECTORY_UNLINK:
	case GW_DIRECTORY_REMOVE_ALL:
		gw_folders_clear(w->folders);
		return 0;
	default:
		return write_directory(w);
	}
}
