#include "patch/codec/join.h"

#include <stdlib.h>
#include <string.h>

#include "patch/codec/inside.h"

/* Sets rows[k] to part k's row of the next name, or to NULL, and moves on. Returns the first of them, or NULL at the
 * end. next[k] is the number of rows that were taken from part k. */
static const struct gw_patch_tensor *take_rows(const struct gw_patch *pt, uint32_t *next,
					       const struct gw_patch_tensor **rows)
{
	const struct gw_patch_tensor *first = NULL;

	for (uint32_t k = 0; k < pt->part_count; k++) {
		rows[k] = next[k] < pt->parts[k]->info.tensors ? &pt->parts[k]->tensors[next[k]] : NULL;
		if (rows[k] && (!first || strcmp(rows[k]->name, first->name) < 0))
			first = rows[k];
	}
	for (uint32_t k = 0; first && k < pt->part_count; k++) {
		if (rows[k] && strcmp(rows[k]->name, first->name) != 0)
			rows[k] = NULL;
		next[k] += rows[k] != NULL;
	}
	return first;
}

static int add_row(struct gw_patch_tensor *t, const struct gw_patch_tensor *row)
{
	if (row->kind != GW_TENSOR_CHANGED || row->dtype != t->dtype || row->axis != t->axis || row->rank != t->rank ||
	    memcmp(row->shape, t->shape, t->rank * sizeof *t->shape) != 0 ||
	    (row->companion && t->companion && strcmp(row->companion->name, t->companion->name) != 0))
		return GW_EUNSUP;
	memcpy(t->print_new, row->print_new, sizeof t->print_new);
	t->changed = gw_min_u64(t->changed + row->changed, t->elements);
	t->companion = t->companion ? t->companion : row->companion;
	return 0;
}

/* Returns 1 if it has added a tensor, and 0 if none is left. */
static int add_tensor(struct gw_patch *pt, uint32_t *next)
{
	const struct gw_patch_tensor **rows = gw_arena_alloc(&pt->arena, pt->part_count * sizeof(void *));
	const struct gw_patch_tensor *first = rows ? take_rows(pt, next, rows) : NULL;
	struct gw_patch_tensor *t;

	if (!first)
		return rows ? 0 : GW_ENOMEM;
	t = &pt->tensors[pt->info.tensors++];
	*t = *first;
	t->parts = rows;
	t->tile_at = NULL;
	t->changed = 0;
	for (uint32_t k = 0; k < pt->part_count; k++)
		if (rows[k] && add_row(t, rows[k]))
			return GW_EUNSUP;
	return 1;
}

static int join_tensors(struct gw_patch *pt)
{
	uint32_t *next = calloc(pt->part_count, sizeof *next);
	const struct gw_patch_tensor **rows = calloc(pt->part_count, sizeof(void *));
	size_t count = 0;
	int err = GW_ENOMEM;

	while (next && rows && take_rows(pt, next, rows))
		count++;
	pt->tensors = gw_arena_alloc(&pt->arena, (count + 1) * sizeof *pt->tensors);
	if (next && rows && pt->tensors) {
		memset(next, 0, pt->part_count * sizeof *next);
		while ((err = add_tensor(pt, next)) == 1)
			continue;
	}
	for (struct gw_patch_tensor *t = pt->tensors; !err && t < pt->tensors + count; t++) {
		t->companion = t->companion ? gw_patch_find(pt, t->companion->name) : NULL;
		err = t->companion && t->companion->companion ? GW_EUNSUP : 0;
	}
	free(next);
	free(rows);
	return err;
}

int gw_patch_join(struct gw_patch **out, struct gw_patch *const *parts, uint32_t count, struct gw_diag *why)
{
	struct gw_patch *pt;
	int err;

	for (uint32_t k = 1; k < count; k++)
		if (memcmp(parts[k]->info.from_print, parts[k - 1]->info.to_print, sizeof parts[k]->info.to_print) != 0)
			return gw_diag_set(why, GW_EBASE, "a patch does not start where the previous one ends");
	pt = calloc(1, sizeof *pt);
	if (!pt)
		return GW_ENOMEM;
	*pt = (struct gw_patch){.info = parts[count - 1]->info, .parts = parts, .part_count = count};
	memcpy(pt->info.from_print, parts[0]->info.from_print, sizeof pt->info.from_print);
	pt->info.tensors = pt->info.files = 0;
	gw_arena_init(&pt->arena, SIZE_MAX);
	err = join_tensors(pt);
	if (err)
		gw_patch_close(pt);
	else
		*out = pt;
	if (err == GW_EUNSUP)
		return gw_diag_set(why, err, "the patches differ in a tensor's layout, so they cannot be combined");
	return err;
}
