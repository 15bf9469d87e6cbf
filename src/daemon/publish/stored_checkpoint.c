#include "daemon/publish/stored_checkpoint.h"

#include <assert.h>
#include <stdlib.h>

#include "base/path.h"
#include "base/publish.h"
#include "daemon/publish/publish_base.h"
#include "patch/disk/unpack.h"

struct unpacking {
	const struct gw_workspace *ws;
	const char *dir;
	struct gw_diag *why;
};

/* A shard that ends in a tensor would otherwise be too short for its header. */
static int extend_shard(const struct unpacking *u, const struct gw_patch_file *shard)
{
	struct gw_file *file;
	int err = gw_fs_open_in(u->ws->fs, u->dir, shard->name, GW_OPEN_WRITE, &file);

	if (!err) {
		err = gw_fs_resize(u->ws->fs, file, shard->bytes + shard->data_bytes);
		gw_fs_close(u->ws->fs, file);
	}
	return err ? gw_diag_set(u->why, err, "cannot write %s: %s", shard->name, gw_err_text(err)) : 0;
}

static int unpack_without_tensors(void *ctx, const struct gw_image_source *from)
{
	const struct unpacking *u = ctx;
	const struct gw_unpack_options options = {.fs = u->ws->fs, .pool = u->ws->pool};
	const struct gw_patch *anchor = from->patches[0].pt;
	struct gw_unpack *unpack = NULL;
	struct gw_patch_info info;
	int err = gw_unpack_new(&unpack, anchor, u->dir, &options, u->why);

	assert(from->count == 1);
	gw_unpack_free(unpack);
	gw_patch_info(anchor, &info);
	for (uint32_t i = 0; !err && i < info.files; i++)
		if (gw_patch_file(anchor, i)->kind == GW_PATCH_SHARD)
			err = extend_shard(u, gw_patch_file(anchor, i));
	return err;
}

static int open_files(struct gw_stored_checkpoint *s, struct gw_diag *why)
{
	const struct gw_workspace *ws = &s->owner->ws;
	const struct gw_chain anchor = gw_chain_of_anchor(s->owner->chain.anchor);
	int err;

	s->dir = gw_workspace_scratch_path(ws);
	if (!s->dir)
		return GW_ENOMEM;
	err = gw_fs_mkdir(ws->fs, s->dir);
	if (err)
		return gw_diag_set(why, err, "cannot create %s: %s", s->dir, gw_err_text(err));
	err = gw_chain_read(&anchor, ws, unpack_without_tensors, &(struct unpacking){ws, s->dir, why}, why);
	return err ? err : gw_checkpoint_open_model(&s->checkpoint, ws->fs, s->dir, why);
}

static int use_tensors_of_base(struct gw_stored_checkpoint *s, struct gw_diag *why)
{
	const struct gw_image *image = s->owner->resident->image;
	const uint32_t count = gw_image_tensors(image);

	if (!gw_checkpoint_same_tensors(s->checkpoint, gw_image_checkpoint(image), s->owner->ws.pool))
		return gw_diag_set(why, GW_EBASE,
				   "version %llu has other tensors than its anchor; publish a checkpoint with --anchor",
				   (unsigned long long)s->owner->chain.version);
	s->tensors = calloc((size_t)count + 1, sizeof *s->tensors);
	if (!s->tensors)
		return GW_ENOMEM;
	for (uint32_t i = 0; i < count; i++) {
		s->tensors[i] = *gw_checkpoint_tensor(s->checkpoint, i);
		s->tensors[i].p = gw_image_tensor(image, i)->p;
	}
	gw_checkpoint_restate(s->checkpoint, s->tensors, count);
	return 0;
}

int gw_stored_checkpoint_open(struct gw_stored_checkpoint *out, struct gw_publish_job *owner, struct gw_diag *why)
{
	struct gw_base *base = owner->resident;
	int err;

	*out = (struct gw_stored_checkpoint){.owner = owner};
	err = open_files(out, why);
	if (!err) {
		out->must_empty_base = !base->image || !gw_image_is_whole(base->image);
		err = gw_base_load(base, &owner->ws, &owner->chain, owner->base_in_file, why);
	}
	gw_meter_end(owner->ws.meter);
	return err ? err : use_tensors_of_base(out, why);
}

void gw_stored_checkpoint_close(struct gw_stored_checkpoint *s)
{
	gw_checkpoint_close(s->checkpoint);
	free(s->tensors);
	if (s->dir)
		(void)gw_publish_remove(s->owner->ws.fs, s->dir);
	free(s->dir);
	if (s->must_empty_base)
		gw_base_empty(s->owner->resident);
}
