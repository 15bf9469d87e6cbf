/* Which tiles of an image are in memory, and how they get there. */
#include <stdlib.h>
#include <string.h>

#include "patch/assemble/assembly_inside.h"
#include "patch/assemble/checksum.h"
#include "patch/diff/fold_inside.h"
#include "patch/fingerprint.h"

void gw_image_want_tile(struct gw_image *im, uint32_t tensor, uint32_t tile)
{
	struct gw_image_tile *t = gw_image_tile(im, tensor, tile);
	struct gw_tile_rect rect;

	if (t->state != GW_TILE_ABSENT)
		return;
	t->state = GW_TILE_WANTED;
	gw_tiling_rect(&im->rows[tensor].tiling, tile, &rect);
	im->wanted_bytes += rect.rows * rect.cols * gw_tensor_width(&im->tensors[tensor]);
}

void gw_image_want_all(struct gw_image *im, int only_scales)
{
	for (uint32_t i = 0; !gw_image_is_whole(im) && !(only_scales && im->wants_scales) && i < im->count; i++)
		if (!only_scales || gw_batch_is_scale(im->tensors[i].name))
			for (uint32_t tile = 0; tile < im->rows[i].tiling.count; tile++)
				gw_image_want_tile(im, i, tile);
	im->wants_scales = 1;
}

void gw_image_empty(struct gw_image *im, int wants_again)
{
	for (size_t i = 0; im->resident_bytes + im->wanted_bytes && i < im->first_tiles[im->count]; i++)
		im->tiles[i].state =
			wants_again && im->tiles[i].state != GW_TILE_ABSENT ? GW_TILE_WANTED : GW_TILE_ABSENT;
	im->wanted_bytes = wants_again ? im->wanted_bytes + im->resident_bytes : 0;
	im->wants_scales &= wants_again;
	im->resident_bytes = 0;
}

uint64_t gw_image_wanted_bytes(const struct gw_image *im)
{
	return im->wanted_bytes;
}

uint64_t gw_image_resident_bytes(const struct gw_image *im)
{
	return im->resident_bytes;
}

int gw_image_is_whole(const struct gw_image *im)
{
	return im->resident_bytes == im->tensor_bytes;
}

int gw_image_wants_whole(const struct gw_image *im)
{
	return im->resident_bytes + im->wanted_bytes == im->tensor_bytes;
}

/* Each worker makes whole tensors by itself, because most of a model's tensors are too small to share. */
struct filler {
	struct gw_chain chain;
	struct gw_diag why;
	int err;
};

struct filling {
	struct filler *fillers;
	gw_image_source_task *task;
	void *ctx;
};

void gw_image_keep_tile(struct gw_image *im, uint32_t i, uint32_t tile, const uint8_t *bits, uint8_t *room)
{
	const unsigned width = gw_tensor_width(&im->tensors[i]);
	uint8_t *own = im->memory + im->tensors[i].offset;
	struct gw_tile_rect r;

	gw_tiling_rect(&im->rows[i].tiling, tile, &r);
	for (uint64_t row = r.row0; bits != own && row < r.row0 + r.rows; row++) {
		const size_t at = (row * r.tensor_cols + r.col0) * width;

		memcpy(own + at, bits + at, r.cols * width);
	}
	*gw_image_tile(im, i, tile) = (struct gw_image_tile){
		gw_checksum(gw_tile_gather(bits, width, &r, room), r.rows * r.cols * width), GW_TILE_RESIDENT};
}

int gw_image_read_tensor(struct gw_image *im, struct gw_chain *reader, uint32_t i, uint8_t *bits)
{
	const struct gw_tensor *t = &im->tensors[i];
	const int err = gw_chain_tensor_into(reader, t->name, bits, t->bytes);
	uint64_t print[2] = {0, 0};

	if (err)
		return err;
	gw_print_run(print, gw_tensor_width(t), 0, bits, t->bytes / gw_tensor_width(t));
	if (reader->base) /* A checkpoint's fingerprints are not known yet. */
		memcpy(im->prints[i], print, sizeof print);
	if (memcmp(print, im->prints[i], sizeof print) != 0)
		return gw_diag_set(reader->why, GW_EFINGERPRINT, "the weights do not have the published fingerprint");
	return 0;
}

static int fill_tensor(void *image, struct gw_chain *reader, uint32_t i, unsigned worker)
{
	struct gw_image *im = image;
	const uint32_t tiles = im->rows[i].tiling.count;
	const struct gw_tensor *t = &im->tensors[i];
	uint32_t wanted = 0;
	uint8_t *bits;
	int err;

	(void)worker;
	for (uint32_t tile = 0; tile < tiles; tile++)
		wanted += gw_image_tile(im, i, tile)->state == GW_TILE_WANTED;
	if (!wanted)
		return 0;
	bits = wanted == tiles ? im->memory + t->offset : malloc(t->bytes);
	if (!bits)
		return GW_ENOMEM;
	err = gw_image_read_tensor(im, reader, i, bits);
	im->is_lost[i] = err && err != GW_ENOMEM && im->tolerates_loss;
	if (im->is_lost[i]) {
		memset(bits, 0, t->bytes);
		im->has_lost_tensors = 1;
		err = 0;
	}
	for (uint32_t tile = 0; !err && tile < tiles; tile++)
		if (gw_image_tile(im, i, tile)->state == GW_TILE_WANTED)
			gw_image_keep_tile(im, i, tile, bits, reader->workers[0].room);
	if (wanted < tiles)
		free(bits);
	return err;
}

static int run_task(void *arg, size_t i, unsigned worker)
{
	const struct filling *f = arg;
	struct filler *w = &f->fillers[worker];

	if (!w->err)
		w->err = f->task(f->ctx, &w->chain, (uint32_t)i, worker);
	return w->err;
}

int gw_image_source_run(const struct gw_image_source *from, struct gw_pool *pool, uint32_t n,
			gw_image_source_task *task, void *ctx, struct gw_diag *why)
{
	struct filling f = {calloc(pool->width, sizeof *f.fillers), task, ctx};
	struct gw_pool serial = gw_pool_serial();
	int err = f.fillers ? 0 : GW_ENOMEM;

	for (unsigned i = 0; !err && i < pool->width; i++) {
		f.fillers[i].chain = (struct gw_chain){from->base, from->patches,     from->count,	 &serial,
						       NULL,	   &f.fillers[i].why, from->last != NULL};
		err = gw_chain_init(&f.fillers[i].chain);
	}
	if (!err)
		err = pool->run(pool, n, run_task, &f);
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
	int err;

	im->memory = memory;
	for (uint32_t i = 0; i < im->count; i++)
		im->tensors[i].p = memory + im->tensors[i].offset;
	if (from->base)
		gw_image_want_all(im, 0);
	err = gw_image_source_run(from, pool, im->count, fill_tensor, im, why);
	if (err)
		return err;
	im->resident_bytes += im->wanted_bytes;
	im->wanted_bytes = 0;
	if (gw_image_is_whole(im))
		gw_image_keep_files(im, from);
	if (from->base)
		gw_image_sum_prints(im);
	return from->base ? gw_checkpoint_check(from->base, why) : 0;
}
