#include "patch/assemble/image.h"

#include <stdlib.h>
#include <string.h>

#include "patch/assemble/assembly_inside.h"
#include "patch/diff/fold_inside.h"
#include "patch/disk/disk.h"

enum { LINE = 64 };

/* --- which tensors there are --- */

static struct gw_tensor tensor_of(const struct gw_patch_tensor *t)
{
	return (struct gw_tensor){.name = t->name,
				  .shape = t->shape,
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

static int lay_out(struct gw_image *im)
{
	for (struct gw_tensor *t = im->tensors; t < im->tensors + im->count; t++) {
		t->name = gw_arena_copy(&im->arena, t->name, strlen(t->name));
		t->shape = t->rank ? gw_arena_copy(&im->arena, t->shape, t->rank * sizeof *t->shape) : &t->bytes;
		t->offset = im->bytes;
		t->p = NULL;
		im->bytes += gw_div_up(t->bytes, LINE) * LINE;
		if (!t->name || !t->shape)
			return GW_ENOMEM;
	}
	im->bytes += LINE;
	return 0;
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
		err = lay_out(im);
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

/* --- their bits --- */

/* Each worker makes whole tensors by itself, because most of a model's tensors are too small to share. */
struct filler {
	struct gw_chain chain;
	struct gw_diag why;
	int err;
};

struct filling {
	struct gw_image *im;
	struct filler *fillers;
};

static int fill_tensor(void *arg, size_t i, unsigned worker)
{
	const struct filling *f = arg;
	const struct gw_tensor *t = &f->im->tensors[i];
	struct filler *w = &f->fillers[worker];

	if (!w->err)
		w->err = gw_chain_tensor_into(&w->chain, t->name, f->im->memory + t->offset, t->bytes);
	return w->err;
}

static int fill_tensors(struct gw_image *im, const struct gw_image_source *from, struct gw_pool *pool,
			struct gw_diag *why)
{
	struct filling f = {im, calloc(pool->width, sizeof *f.fillers)};
	struct gw_pool serial = gw_pool_serial();
	int err = f.fillers ? 0 : GW_ENOMEM;

	for (unsigned i = 0; !err && i < pool->width; i++) {
		f.fillers[i].chain = (struct gw_chain){from->base, from->patches,     from->count,	 &serial,
						       NULL,	   &f.fillers[i].why, from->last != NULL};
		err = gw_chain_init(&f.fillers[i].chain);
	}
	if (!err)
		err = pool->run(pool, im->count, fill_tensor, &f);
	for (unsigned i = 0; f.fillers && i < pool->width; i++) {
		if (err && f.fillers[i].err == err && f.fillers[i].why.text[0])
			(void)gw_diag_set(why, err, "%s", f.fillers[i].why.text);
		gw_chain_free(&f.fillers[i].chain);
	}
	free(f.fillers);
	return err;
}

int gw_image_fill(struct gw_image *im, const struct gw_image_source *from, uint8_t *memory, struct gw_pool *pool,
		  struct gw_diag *why)
{
	uint64_t print[2];
	int err;

	im->memory = memory;
	for (uint32_t i = 0; i < im->count; i++)
		im->tensors[i].p = memory + im->tensors[i].offset;
	err = fill_tensors(im, from, pool, why);
	if (!err)
		gw_image_keep_files(im, from);
	if (!err && from->base)
		err = gw_checkpoint_check(from->base, why);
	if (err || !from->last)
		return err;
	err = gw_disk_prints(im->checkpoint, pool, NULL, NULL, print, why);
	if (!err && memcmp(print, from->last->info.to_print, sizeof print))
		return gw_diag_set(why, GW_EFINGERPRINT, "the weights do not have the published fingerprint");
	return err;
}

void gw_image_free(struct gw_image *im)
{
	if (!im)
		return;
	gw_checkpoint_close(im->checkpoint);
	gw_file_list_free(&im->files);
	gw_map_free(&im->contents, free);
	gw_arena_reset(&im->arena);
	free(im->tensors);
	free(im->tiles);
	free(im->rows);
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

int gw_image_has_file(const struct gw_image *im, const char *name, const uint8_t *p, uint64_t bytes)
{
	const struct gw_diff_file *f = gw_file_list_find(&im->files, name);
	uint8_t digest[GW_FILE_DIGEST_BYTES];

	if (!f || !p)
		return f != NULL;
	gw_hash_of(p, bytes, digest, sizeof digest);
	return !memcmp(digest, f->is.digest, sizeof digest);
}
