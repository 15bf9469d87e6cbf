/* Takes the tensors that a damaged store has lost from the ranks (proto/PUBLISH.md, "A damaged store"). */
#include <string.h>

#include "patch/assemble/assembly_inside.h"
#include "patch/fingerprint.h"

static int verify_tensor(void *assembly, size_t i, unsigned worker)
{
	struct gw_assembly *a = assembly;
	struct gw_image *im = a->base;
	const struct gw_tensor *t = &im->tensors[i];
	const uint8_t *bits = a->tensors[i].twin ? im->tensors[a->tensors[i].twin - 1].p : t->p;
	uint64_t print[2] = {0, 0};

	for (uint32_t tile = 0; tile < im->rows[i].tiling.count; tile++)
		gw_image_keep_tile(im, (uint32_t)i, tile, bits, a->diff.workers[worker].room.old);
	gw_print_run(print, gw_tensor_width(t), 0, t->p, im->rows[i].elements);
	if (memcmp(print, im->prints[i], sizeof print) != 0)
		im->has_lost_tensors = 1;
	return 0;
}

/* Fills in tied tensors. The image has lost nothing any more if its memory then has the published fingerprints. */
static int verify_memory(struct gw_assembly *a)
{
	int err;

	a->base->has_lost_tensors = 0;
	err = a->diff.pool->run(a->diff.pool, a->base->count, verify_tensor, a);
	a->base->has_lost_tensors |= err != 0;
	return err;
}

int gw_assembly_take_old_bits(struct gw_assembly *a, const struct gw_assembly_part *p, struct gw_rd *r)
{
	const uint64_t first = gw_rd_u32(r), n = gw_rd_u32(r);
	const struct gw_tensor *t = p ? &a->base->tensors[p->tensor] : NULL;
	const uint8_t *bits = t ? gw_rd_bytes(r, n * gw_tensor_width(t)) : NULL;
	struct gw_box box;

	if (!bits)
		return GW_EMALFORMED;
	gw_box_of_ranges(&box, t, p->ranges);
	if (first + n > box.elements)
		return GW_EMALFORMED;
	if (gw_image_has_lost(a->base, p->tensor))
		gw_box_scatter(&box, gw_tensor_width(t), bits, first, n, a->base->memory + t->offset);
	return 0;
}

void gw_assembly_end_collection(struct gw_assembly *a)
{
	if (a->base->has_lost_tensors && (verify_memory(a) || a->base->has_lost_tensors))
		gw_image_empty(a->base, 0);
	a->base->has_lost_tensors = 0;
}

int gw_assembly_restore(struct gw_assembly *a, struct gw_diag *why)
{
	struct gw_image *im = a->base;
	int err;

	for (uint32_t i = 0; i < im->count; i++)
		if (gw_image_has_lost(im, i) && !a->tensors[i].parts && !a->tensors[i].twin)
			return gw_diag_set(
				why, GW_EDIGEST,
				"this host's copy of %s is damaged, and no rank has put that tensor; put it too, or "
				"publish a complete checkpoint with `godwit seed publish DIR --anchor`",
				im->tensors[i].name);
	a->has_learned = 1;
	err = gw_assembly_learn(a);
	if (!err)
		err = gw_assembly_advance_memory(a);
	if (err)
		return err;
	memset(a->tiles, 0, im->first_tiles[im->count] * sizeof *a->tiles);
	return verify_memory(a);
}
