#include "patch/assemble/image.h"

#include <stdlib.h>
#include <string.h>

#include "patch/assemble/assembly_inside.h"

enum { LINE = 64 };

static uint64_t room_of(const struct gw_tensor *t)
{
	return gw_div_up(t->bytes, LINE) * LINE;
}

uint64_t gw_image_bytes(const struct gw_checkpoint *c)
{
	uint64_t sum = LINE;

	for (uint32_t i = 0; i < gw_checkpoint_tensors(c); i++)
		sum += room_of(gw_checkpoint_tensor(c, i));
	return sum;
}

static int keep_name(struct gw_image *im, const char **name)
{
	*name = gw_arena_copy(&im->arena, *name, strlen(*name));
	return *name ? 0 : GW_ENOMEM;
}

static int keep_tensors(struct gw_image *im, const struct gw_checkpoint *c)
{
	uint64_t at = 0;

	im->count = gw_checkpoint_tensors(c);
	im->tensors = gw_arena_array(&im->arena, im->count, sizeof *im->tensors);
	for (uint32_t i = 0; im->tensors && i < im->count; i++) {
		struct gw_tensor *t = &im->tensors[i];

		*t = *gw_checkpoint_tensor(c, i);
		t->shape = gw_arena_copy(&im->arena, t->shape, t->rank * sizeof *t->shape);
		t->offset = at;
		t->p = im->memory + at;
		at += room_of(t);
		if (!t->shape || keep_name(im, &t->name))
			return GW_ENOMEM;
	}
	return im->tensors ? 0 : GW_ENOMEM;
}

/* No file is ever fresh, so that none of their bytes are needed. */
static int keep_files(struct gw_image *im, const struct gw_checkpoint *c, const struct gw_checkpoint *next)
{
	int err = gw_diff_plan_files(&im->kept, c, next);

	for (uint32_t i = 0; !err && i < im->kept.file_count; i++) {
		struct gw_diff_file *f = &im->kept.files[i];

		err = keep_name(im, &f->is.name);
		for (uint32_t k = 0; !err && k < f->carried_count; k++)
			err = keep_name(im, &f->carried[k].name);
	}
	return err;
}

struct reading {
	struct gw_image *im;
	const struct gw_checkpoint *c;
	struct gw_fs *fs;
};

/* Not through the checkpoint's mapping, which would make this process hold the model twice. */
static int read_tensor(void *arg, size_t i, unsigned worker)
{
	struct reading *r = arg;
	const struct gw_tensor *t = gw_checkpoint_tensor(r->c, (uint32_t)i);
	char *path = gw_path_join(gw_checkpoint_path(r->c), gw_checkpoint_shard(r->c, t->shard)->name);
	uint8_t *to = r->im->memory + r->im->tensors[i].offset;
	struct gw_file *f;
	int err = path ? gw_fs_open(r->fs, path, GW_OPEN_READ, &f) : GW_ENOMEM;

	(void)worker;
	free(path);
	if (err)
		return err;
	err = gw_fs_pread(r->fs, f, to, t->bytes, t->offset);
	gw_fs_close(r->fs, f);
	return err;
}

int gw_image_new(struct gw_image **out, const struct gw_checkpoint *c, const struct gw_checkpoint *next,
		 struct gw_fs *fs, struct gw_pool *pool, uint8_t *memory)
{
	struct gw_image *im = calloc(1, sizeof *im);
	int err;

	if (!im)
		return GW_ENOMEM;
	im->memory = memory;
	gw_arena_init(&im->arena, SIZE_MAX / 2);
	err = keep_tensors(im, c);
	if (!err)
		err = keep_files(im, c, next);
	if (!err)
		err = pool->run(pool, im->count, read_tensor, &(struct reading){im, c, fs});
	if (!err)
		err = gw_checkpoint_check(c, NULL);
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
	gw_diff_free(&im->kept);
	gw_arena_reset(&im->arena);
	free(im->tiles);
	free(im);
}

uint32_t gw_image_tensors(const struct gw_image *im)
{
	return im->count;
}

const struct gw_tensor *gw_image_tensor(const struct gw_image *im, uint32_t i)
{
	return &im->tensors[i];
}
