#include "patch/assemble/image.h"

#include <stdlib.h>
#include <string.h>

#include "patch/assemble/assembly_inside.h"
#include "patch/fingerprint.h"

enum { LINE = 64 };

/* --- which tensors there are --- */

/* Until the image is laid out, `p` points to the fingerprint. */
static struct gw_tensor tensor_of(const struct gw_patch_tensor *t)
{
	return (struct gw_tensor){.name = t->name,
				  .shape = t->shape,
				  .p = (const uint8_t *)t->print_new,
				  .bytes = t->bytes,
				  .rank = (uint8_t)t->rank,
				  .dtype = (uint8_t)t->dtype};
}

/* Both lists are in order of names. */
static int follow_patch(struct gw_image *im, const struct gw_patch *pt)
{
	struct gw_tensor *after = calloc((size_t)im->count + pt->info.tensors + 1, sizeof *after);
	uint32_t n = 0;

	if (!after)
		return GW_ENOMEM;
	for (uint32_t i = 0, k = 0; i < im->count || k < pt->info.tensors;) {
		int order = i == im->count	    ? 1
			    : k == pt->info.tensors ? -1
						    : strcmp(im->tensors[i].name, pt->tensors[k].name);

		if (order < 0)
			after[n++] = im->tensors[i];
		else if (pt->tensors[k].kind != GW_TENSOR_REMOVED)
			after[n++] = tensor_of(&pt->tensors[k]);
		i += order <= 0;
		k += order >= 0;
	}
	free(im->tensors);
	im->tensors = after;
	im->count = n;
	return 0;
}

static int lay_out(struct gw_image *im, int has_prints)
{
	im->prints = gw_arena_array(&im->arena, im->count, sizeof *im->prints);
	im->is_lost = gw_arena_array(&im->arena, im->count, 1);
	if (!im->prints || !im->is_lost)
		return GW_ENOMEM;
	for (struct gw_tensor *t = im->tensors; t < im->tensors + im->count; t++) {
		t->name = gw_arena_copy(&im->arena, t->name, strlen(t->name));
		t->shape = t->rank ? gw_arena_copy(&im->arena, t->shape, t->rank * sizeof *t->shape) : &t->bytes;
		t->offset = im->bytes;
		if (has_prints)
			memcpy(im->prints[t - im->tensors], t->p, sizeof *im->prints);
		t->p = NULL;
		im->tensor_bytes += t->bytes;
		im->bytes += gw_div_up(t->bytes, LINE) * LINE;
		if (!t->name || !t->shape)
			return GW_ENOMEM;
	}
	im->bytes += LINE;
	return 0;
}

static int plan_tiles(struct gw_image *im)
{
	struct gw_diff d = {.rows = gw_arena_array(&im->arena, im->count, sizeof *d.rows), .row_count = im->count};
	int err;

	im->rows = d.rows;
	im->first_tiles = gw_arena_array(&im->arena, (size_t)im->count + 1, sizeof *im->first_tiles);
	err = im->rows && im->first_tiles ? 0 : GW_ENOMEM;
	for (uint32_t i = 0; !err && i < im->count; i++) {
		const struct gw_tensor *t = &im->tensors[i];

		err = gw_diff_plan_row(&d, &d.rows[i], t, t, gw_diff_axis(&d, im->tensors, im->count, i));
		d.rows[i].item = i;
		im->first_tiles[i + 1] = im->first_tiles[i] + d.rows[i].tiling.count;
	}
	if (err)
		return err;
	im->elements = d.report.elements;
	gw_diff_pair(&d);
	for (uint32_t i = 0; i < im->count; i++) {
		const struct gw_tensor *t = &im->tensors[i];
		const uint64_t coding = t->dtype | d.rows[i].axis << 8 | (d.rows[i].companion ? d.rows[i].rule << 16 : 0);

		im->layout = gw_siphash13(im->layout, coding, t->name, strlen(t->name));
		im->layout = gw_siphash13(im->layout, 0, t->shape, t->rank * sizeof *t->shape);
	}
	im->tiles = calloc(im->first_tiles[im->count] + 1, sizeof *im->tiles);
	return im->tiles ? 0 : GW_ENOMEM;
}

void gw_image_sum_prints(struct gw_image *im)
{
	im->print[0] = im->print[1] = 0;
	for (const struct gw_tensor *t = im->tensors; t < im->tensors + im->count; t++)
		gw_model_print_add(im->print, t->name, gw_dtype_name((enum gw_dtype)t->dtype), t->rank, t->shape,
				   im->prints[t - im->tensors]);
}

int gw_image_new(struct gw_image **out, const struct gw_image_source *from, const char *name)
{
	struct gw_image *im = calloc(1, sizeof *im);
	int err;

	if (!im)
		return GW_ENOMEM;
	gw_arena_init(&im->arena, SIZE_MAX / 2);
	gw_map_init(&im->contents, 0);
	im->count = from->base ? gw_checkpoint_tensors(from->base) : 0;
	im->tensors = calloc((size_t)im->count + 1, sizeof *im->tensors);
	err = im->tensors ? 0 : GW_ENOMEM;
	for (uint32_t i = 0; !err && i < im->count; i++)
		im->tensors[i] = *gw_checkpoint_tensor(from->base, i);
	for (uint32_t i = 0; !err && i < from->count; i++)
		err = follow_patch(im, from->patches[i].pt);
	if (!err)
		err = lay_out(im, !from->base);
	if (!err)
		err = plan_tiles(im);
	if (!err && !from->base) {
		gw_image_sum_prints(im);
		err = from->last && memcmp(im->print, from->last->info.to_print, sizeof im->print) ? GW_EFINGERPRINT : 0;
	}
	if (!err)
		err = gw_checkpoint_of_tensors(&im->checkpoint, name, im->tensors, im->count);
	if (!err)
		err = from->last ? gw_file_list_of_patch(&im->files, from->last)
				 : gw_file_list_of_checkpoint(&im->files, &(struct gw_file_list){0}, &im->contents,
							      from->base);
	if (err)
		gw_image_free(im);
	else
		*out = im;
	return err;
}

void gw_image_free(struct gw_image *im)
{
	if (!im)
		return;
	for (unsigned i = 0; i < GW_PATCH_DTYPES; i++)
		for (uint32_t rank = 0; im->proposals[i] && rank < GW_PUT_RANKS_MAX; rank++)
			gw_wr_free(&im->proposals[i][rank].model);
	gw_checkpoint_close(im->checkpoint);
	gw_file_list_free(&im->files);
	gw_map_free(&im->contents, free);
	gw_arena_reset(&im->arena);
	free(im->tensors);
	free(im->tiles);
	free(im);
}

uint64_t gw_image_bytes(const struct gw_image *im)
{
	return im->bytes;
}

const struct gw_checkpoint *gw_image_checkpoint(const struct gw_image *im)
{
	return im->checkpoint;
}

uint32_t gw_image_tensors(const struct gw_image *im)
{
	return im->count;
}

const struct gw_tensor *gw_image_tensor(const struct gw_image *im, uint32_t i)
{
	return &im->tensors[i];
}

void gw_image_coding(const struct gw_image *im, uint32_t i, uint8_t *axis, uint32_t *companion)
{
	*axis = (uint8_t)im->rows[i].axis;
	*companion = im->rows[i].companion ? im->rows[i].companion->item + 1 : 0;
}

const uint64_t *gw_image_prints(const struct gw_image *im)
{
	return (const uint64_t *)im->prints;
}

uint64_t gw_image_layout(const struct gw_image *im)
{
	return im->layout | 1;
}

int gw_image_is_damaged(const struct gw_image *im)
{
	return im->is_damaged || im->has_lost_tensors;
}

void gw_image_tolerate_loss(struct gw_image *im, int tolerates)
{
	im->tolerates_loss = tolerates;
}

int gw_image_has_lost_tensors(const struct gw_image *im)
{
	return im->has_lost_tensors;
}

int gw_image_has_lost(const struct gw_image *im, uint32_t tensor)
{
	return im->has_lost_tensors && im->is_lost[tensor];
}

const char *gw_image_next_file(const struct gw_image *im, uint32_t *at)
{
	while (*at < im->files.count && im->files.files[*at].kind != GW_PATCH_OTHER)
		++*at;
	return *at < im->files.count ? im->files.files[(*at)++].is.name : NULL;
}

int gw_image_has_file(const struct gw_image *im, const char *name, const uint8_t *p, uint64_t bytes)
{
	const struct gw_diff_file *f = gw_file_list_find(&im->files, name);
	uint8_t digest[GW_FILE_DIGEST_BYTES];

	if (!f || !p)
		return f != NULL;
	gw_hash_of(p, bytes, digest, sizeof digest);
	return !memcmp(digest, f->is.digest, sizeof digest);
}
