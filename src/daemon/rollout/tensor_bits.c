#include "daemon/rollout/tensor_bits.h"

#include <stdlib.h>

#include "patch/diff/fold.h"

struct gw_tensor_bits {
	const struct gw_env *env;
	char *directory;
	struct gw_run_version start;
	struct gw_held *patches[GW_PLANNER_JOB_OBJECTS_MAX];
	size_t count;
};

struct gw_tensor_bits *gw_tensor_bits_new(const struct gw_env *env, struct gw_objects *objects,
					  const struct gw_folders *folders)
{
	const struct gw_board_disk_plan *plan = gw_board_disk_plan(gw_node_board(env->node));
	struct gw_tensor_bits *b = calloc(1, sizeof *b);

	if (!b || !gw_folders_current(folders, b->start.run, &b->start.number) ||
	    !(b->directory = gw_folders_path(folders, b->start.run, b->start.number))) {
		free(b);
		return NULL;
	}
	b->env = env;
	while (b->count < plan->backlog_count &&
	       (b->patches[b->count] = gw_held_new(env, objects, &plan->backlog[b->count])))
		b->count++;
	return b;
}

void gw_tensor_bits_free(void *tensor_bits)
{
	struct gw_tensor_bits *b = tensor_bits;

	while (b->count)
		gw_held_free(b->patches[--b->count]);
	free(b->directory);
	free(b);
}

void gw_tensor_bits_read(void *tensor_bits, const struct gw_table *table, const char *tensor,
			 void (*each)(void *arg, const void *p, uint64_t n), void *arg)
{
	const struct gw_tensor_bits *b = tensor_bits;
	const uint8_t *run = gw_table_run(table);
	const uint64_t version = gw_table_version(table);
	struct gw_fold_patch opened[GW_PLANNER_JOB_OBJECTS_MAX];
	struct gw_patch *patches[GW_PLANNER_JOB_OBJECTS_MAX];
	struct gw_run_version at = b->start;
	struct gw_checkpoint *base = NULL;
	uint8_t *buffer = NULL;
	const uint8_t *bits;
	uint32_t count = 0;
	uint64_t bytes;

	/* The directory may have moved past the first patches since the plan was made. */
	for (size_t i = 0; i < b->count && !gw_run_version_is(at, run, version); i++) {
		const struct gw_attach_patch *step = &b->patches[i]->patch;
		struct gw_patch *patch;

		if (!gw_run_version_is(at, step->from_run, step->from) || gw_patch_open(&patch, step->p, step->n, NULL))
			continue;
		patches[count] = patch;
		opened[count++] = (struct gw_fold_patch){patch, "a stored patch"};
		at = gw_run_version_of(step->run, step->to);
	}
	if (gw_run_version_is(at, run, version) && !gw_checkpoint_open_model(&base, b->env->fs, b->directory, NULL) &&
	    !gw_fold_tensor(base, opened, count, b->env->pool, tensor, &buffer, &bits, &bytes, &(struct gw_diag){""}))
		each(arg, bits, bytes);
	free(buffer);
	while (count)
		gw_patch_close(patches[--count]);
	gw_checkpoint_close(base);
}
