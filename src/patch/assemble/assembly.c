#include "patch/assemble/assembly.h"

#include <stdlib.h>
#include <string.h>

#include "patch/assemble/assembly_inside.h"

/* Bytes for remembering who put what: some millions of parts. */
enum { PARTS_BYTES = 512 << 20 };

/* Changes stay in memory up to that share of the model (0.8 % of the elements of bf16), and up to so many bytes. */
enum { SPOOL_SHARE = 64, SPOOL_MAX = 64 << 20 };

static int open_scratch(struct gw_assembly *a, const char *dir)
{
	size_t bytes = gw_min_u64(a->diff.report.bytes / SPOOL_SHARE, SPOOL_MAX);
	int err = gw_scratch_open(&a->spool, a->fs, dir, GW_ASSEMBLY_SCRATCH "changes", bytes);

	return err ? err : gw_scratch_open(&a->bodies, a->fs, dir, GW_ASSEMBLY_SCRATCH "bodies", bytes / 4);
}

static int make_room(struct gw_assembly *a)
{
	a->diff.rows = calloc((size_t)a->base->count + 1, sizeof *a->diff.rows);
	a->tensors = gw_arena_array(&a->arena, a->base->count, sizeof *a->tensors);
	a->complete = gw_arena_array(&a->arena, a->base->count, sizeof *a->complete);
	a->ranks = gw_arena_array(&a->arena, a->rank_count, sizeof *a->ranks);
	a->elements = malloc(GW_BATCH_STRETCH * sizeof *a->elements);
	a->places = malloc(GW_BATCH_STRETCH * sizeof *a->places);
	a->order = malloc(GW_BATCH_STRETCH * sizeof *a->order);
	if (!a->diff.rows || !a->tensors || !a->complete || !a->ranks || !a->elements || !a->places || !a->order)
		return GW_ENOMEM;
	return gw_changes_buf_init(&a->record);
}

static int plan(struct gw_assembly *a)
{
	struct gw_diff *d = &a->diff;
	size_t tiles = 0;

	for (uint32_t i = 0; i < a->base->count; i++) {
		const struct gw_tensor *t = &a->base->tensors[i];
		int err = gw_diff_plan_row(d, &d->rows[d->row_count++], t, t, gw_diff_axis(d, t));

		if (err)
			return err;
		d->rows[i].item = i;
		tiles += d->rows[i].tiling.count;
	}
	a->tiles = calloc(tiles + 1, sizeof *a->tiles);
	if (!a->tiles)
		return GW_ENOMEM;
	for (size_t i = 0, at = 0; i < d->row_count; at += d->rows[i++].tiling.count)
		a->tensors[i].tiles = a->tiles + at;
	a->arena.max = a->arena.used + PARTS_BYTES;
	d->files = a->base->kept.files;
	d->file_count = a->base->kept.file_count;
	memcpy(d->model, a->base->kept.model, sizeof d->model);
	gw_assembly_join(a);
	return gw_diff_equip(d);
}

int gw_assembly_new(struct gw_assembly **out, struct gw_image *base, uint32_t ranks, struct gw_fs *fs, const char *dir,
		    struct gw_pool *pool, struct gw_diag *why)
{
	struct gw_assembly *a = calloc(1, sizeof *a);
	int err;

	if (!a)
		return GW_ENOMEM;
	a->base = base;
	a->fs = fs;
	a->rank_count = ranks;
	a->diff.pool = pool;
	gw_arena_init(&a->arena, SIZE_MAX / 2);
	gw_wr_init(&a->pending, SIZE_MAX / 2);
	err = make_room(a);
	if (!err)
		err = plan(a);
	if (!err)
		err = open_scratch(a, dir);
	if (err) {
		gw_assembly_free(a);
		return gw_diag_set(why, err, "cannot start assembling a version in %s: %s", dir, gw_err_text(err));
	}
	*out = a;
	return 0;
}

void gw_assembly_free(struct gw_assembly *a)
{
	if (!a)
		return;
	gw_scratch_close(&a->spool);
	gw_scratch_close(&a->bodies);
	a->diff.files = NULL;
	a->diff.file_count = 0;
	memset(a->diff.model, 0, sizeof a->diff.model);
	gw_diff_free(&a->diff);
	gw_changes_buf_free(&a->record);
	gw_wr_free(&a->pending);
	gw_arena_reset(&a->arena);
	free(a->tiles);
	free(a->elements);
	free(a->places);
	free(a->order);
	free(a);
}
