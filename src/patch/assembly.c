#include "patch/assembly.h"

#include <stdlib.h>
#include <string.h>

#include "patch/assembly_inside.h"

/* Bytes for remembering who put what: some millions of parts. */
enum { PARTS_BYTES = 512 << 20 };

static int scratch_open(struct gw_scratch *s, struct gw_fs *fs, const char *dir, const char *name)
{
	s->path = gw_path_join(dir, name);
	return s->path ? gw_fs_open(fs, s->path, GW_OPEN_READ | GW_OPEN_WRITE | GW_OPEN_CREATE | GW_OPEN_PRIVATE,
				    &s->file)
		       : GW_ENOMEM;
}

static void scratch_close(struct gw_scratch *s, struct gw_fs *fs)
{
	if (s->file) {
		gw_fs_close(fs, s->file);
		(void)gw_fs_unlink(fs, s->path);
	}
	free(s->path);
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

	for (uint32_t i = 0; i < a->base->count; i++) {
		const struct gw_tensor *t = &a->base->tensors[i];
		int err = gw_diff_plan_row(d, &d->rows[d->row_count++], t, t, gw_diff_axis(d, t));

		if (err)
			return err;
		d->rows[i].item = i;
		a->tensors[i].tiles = gw_arena_array(&a->arena, d->rows[i].tiling.count, sizeof *a->tensors[i].tiles);
		if (!a->tensors[i].tiles)
			return GW_ENOMEM;
	}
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
		err = scratch_open(&a->spool, fs, dir, GW_ASSEMBLY_SCRATCH "changes");
	if (!err)
		err = scratch_open(&a->bodies, fs, dir, GW_ASSEMBLY_SCRATCH "bodies");
	if (err) {
		gw_assembly_free(a);
		return gw_diag_set(why, err, "cannot begin a version in %s: %s", dir, gw_err_text(err));
	}
	*out = a;
	return 0;
}

void gw_assembly_free(struct gw_assembly *a)
{
	if (!a)
		return;
	scratch_close(&a->spool, a->fs);
	scratch_close(&a->bodies, a->fs);
	a->diff.files = NULL;
	a->diff.file_count = 0;
	memset(a->diff.model, 0, sizeof a->diff.model);
	gw_diff_free(&a->diff);
	gw_changes_buf_free(&a->record);
	gw_wr_free(&a->pending);
	gw_arena_reset(&a->arena);
	free(a->elements);
	free(a->places);
	free(a->order);
	free(a);
}
