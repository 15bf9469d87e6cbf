#include "patch/assemble/assembly.h"

#include <stdlib.h>
#include <string.h>

#include "patch/assemble/assembly_inside.h"

/* Changes stay in memory up to that share of the model, which is over 6 % of the elements of bf16. */
enum { SPOOL_SHARE = 8 };

static int equip_spoolers(struct gw_assembly *a)
{
	a->spoolers = gw_arena_array(&a->arena, a->diff.pool->width, sizeof *a->spoolers);
	for (unsigned i = 0; a->spoolers && i < a->diff.pool->width; i++) {
		struct gw_spooler *s = &a->spoolers[i];

		gw_wr_init(&s->pending, SIZE_MAX / 2);
		s->elements = malloc(GW_BATCH_STRETCH * sizeof *s->elements);
		s->places = malloc(GW_BATCH_STRETCH * sizeof *s->places);
		s->order = malloc(GW_BATCH_STRETCH * sizeof *s->order);
		if (!s->elements || !s->places || !s->order)
			return GW_ENOMEM;
	}
	return a->spoolers ? 0 : GW_ENOMEM;
}

static int clear_tensors(void *assembly, size_t from, size_t to)
{
	struct gw_assembly *a = assembly;
	const uint64_t *first = a->base->first_tiles;

	memset(a->tiles + first[from], 0, (first[to] - first[from]) * sizeof *a->tiles);
	for (size_t i = from; i < to; i++) {
		a->tensors[i] = (struct gw_assembly_tensor){.tiles = a->tiles + first[i]};
		a->diff.rows[i].is_coded_elsewhere = 0;
	}
	return 0;
}

static int plan(struct gw_assembly *a)
{
	const struct gw_image *im = a->base;
	struct gw_diff *d = &a->diff;

	a->tiles = reallocarray(NULL, im->first_tiles[im->count] + 1, sizeof *a->tiles);
	a->tensors = reallocarray(NULL, (size_t)im->count + 1, sizeof *a->tensors);
	a->ranks = gw_arena_array(&a->arena, a->rank_count, sizeof *a->ranks);
	if (!a->tiles || !a->tensors || !a->ranks || equip_spoolers(a) || gw_diff_equip(d))
		return GW_ENOMEM;
	d->rows = im->rows;
	d->row_count = im->count;
	for (uint32_t i = 0; i < a->rank_count; i++)
		gw_arena_init(&a->ranks[i].parts, SIZE_MAX / 2);
	gw_assembly_join(a);
	return gw_pool_ranges(d->pool, im->count, clear_tensors, a);
}

int gw_assembly_new(struct gw_assembly **out, struct gw_image *base, const struct gw_assembly_options *opt,
		    struct gw_diag *why)
{
	struct gw_assembly *a = calloc(1, sizeof *a);
	int err;

	if (!a)
		return GW_ENOMEM;
	a->base = base;
	base->assemblies++;
	a->may_forward_patches = !base->has_forwarded_patches;
	a->fs = opt->fs;
	a->rank_count = opt->ranks;
	a->diff.pool = opt->pool;
	if (opt->diff)
		a->diff_options = *opt->diff;
	a->diff_options.compact = opt->compact;
	a->diff_options.watch = opt->watch;
	a->diff.opt = &a->diff_options;
	gw_arena_init(&a->arena, SIZE_MAX / 2);
	err = plan(a);
	if (!err)
		err = opt->files ? gw_file_list_of_checkpoint(&a->files, &base->files, &base->contents, opt->files)
				 : gw_file_list_unchanged(&a->files, &base->files, base->checkpoint);
	a->diff.files = a->files.files;
	a->diff.file_count = a->files.count;
	if (!err)
		err = gw_scratch_open(&a->spool, a->fs, opt->dir, GW_ASSEMBLY_SCRATCH "changes",
				      gw_min_u64(base->bytes / SPOOL_SHARE, opt->memory_bytes));
	if (err) {
		gw_assembly_free(a);
		return gw_diag_set(why, err, "cannot start assembling a version in %s: %s", opt->dir, gw_err_text(err));
	}
	*out = a;
	return 0;
}

void gw_assembly_free(struct gw_assembly *a)
{
	if (!a)
		return;
	gw_scratch_close(&a->spool);
	gw_file_list_free(&a->files);
	a->diff.files = NULL;
	a->diff.file_count = 0;
	gw_assembly_release_rows(a);
	gw_diff_free(&a->diff);
	for (uint32_t i = 0; a->ranks && i < a->rank_count; i++) {
		gw_assembly_forget_corrections(&a->ranks[i]);
		gw_arena_reset(&a->ranks[i].parts);
		gw_wr_free(&a->ranks[i].claims);
		gw_wr_free(&a->ranks[i].body);
	}
	free(a->queue.batches);
	free(a->queue.stretches);
	for (unsigned i = 0; a->spoolers && i < a->diff.pool->width; i++) {
		gw_wr_free(&a->spoolers[i].pending);
		free(a->spoolers[i].elements);
		free(a->spoolers[i].places);
		free(a->spoolers[i].order);
	}
	gw_arena_reset(&a->arena);
	free(a->tensors);
	free(a->tiles);
	free(a);
}
