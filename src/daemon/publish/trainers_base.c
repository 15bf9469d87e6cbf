/* A round's work on its thread: the base is read, tiles are coded, the base moves on. */
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/publish.h"
#include "daemon/publish/publish_source.h"
#include "daemon/publish/publish_way.h"
#include "daemon/publish/trainers_inside.h"

void gw_base_drop(struct gw_base *b)
{
	gw_image_free(b->image);
	if (b->memory.p)
		close(b->fd);
	(void)gw_shm_unmap(&b->memory);
	*b = (struct gw_base){0};
}

static int make_memory(struct gw_base *b, struct gw_publish_job *j, const char *where, uint64_t bytes)
{
	char *path = gw_path_join(j->dir, GW_ASSEMBLY_SCRATCH "base");
	int err = path ? gw_shm_lend(strcmp(where, "file") ? NULL : path, bytes, &b->memory, &b->fd) : GW_ENOMEM;

	free(path);
	return err ? gw_diag_set(&j->result.why, err,
				 "cannot allocate %llu bytes for the base with publish.base = %s: %s",
				 (unsigned long long)bytes, where, gw_err_text(err))
		   : 0;
}

/* Ranks put only the served tensors, so a second copy of the weights has to go. */
static int read_image(struct gw_base *b, struct gw_publish_job *j, const struct gw_checkpoint *c)
{
	struct gw_checkpoint *next = NULL;
	int err;

	b->config = gw_model_config_of(c);
	b->drops_files = !gw_source_open_base(&next, j->fs, gw_checkpoint_path(c), NULL) && gw_checkpoint_second_copy(next) &&
			 gw_checkpoint_tensors(next) == gw_checkpoint_tensors(c);
	err = gw_image_new(&b->image, c, b->drops_files ? next : c, j->fs, j->pool, b->memory.p);
	gw_checkpoint_close(next);
	return err;
}

static int read_base(struct gw_base *b, struct gw_publish_job *j, const char *where)
{
	char *folder = gw_publish_base_path(j->dir, j->from);
	struct gw_checkpoint *c = NULL;
	int err = folder ? gw_way_prove(j, j->from) : GW_ENOMEM;

	if (err && err != GW_ENOSPACE)
		(void)gw_diag_wrap(&j->result.why, err,
				   "if this persists, publish a checkpoint directory in full with `godwit seed "
				   "publish --anchor`");
	if (!err)
		err = gw_checkpoint_open(&c, j->fs, folder, &j->result.why);
	if (!err)
		err = make_memory(b, j, where, gw_image_bytes(c));
	if (!err)
		err = read_image(b, j, c);
	gw_checkpoint_close(c);
	free(folder);
	b->id = gw_fs_nonce(j->fs) | 1;
	b->manifest = j->previous;
	if (err)
		gw_base_drop(b);
	return err ? gw_diag_wrap(&j->result.why, err, "version %llu cannot be read as the base",
				  (unsigned long long)j->from)
		   : 0;
}

int gw_round_prepare(struct gw_job *job, unsigned worker)
{
	struct gw_round *r = (struct gw_round *)(void *)job;
	struct gw_publish_job *j = &r->newest;
	int err = 0;

	(void)worker;
	if (!gw_digest_equal(&r->base.manifest, &j->previous) || gw_shm_check(&r->base.memory)) {
		gw_base_drop(&r->base);
		err = read_base(&r->base, j, r->all->env->cfg->publish_base);
	}
	return err ? err
		   : gw_assembly_new(&r->assembly, r->base.image, r->ranks, j->fs, j->dir, j->pool, &j->result.why);
}

int gw_round_code(struct gw_job *job, unsigned worker)
{
	struct gw_round *r = (struct gw_round *)(void *)job;

	(void)worker;
	return gw_assembly_code(r->assembly, r->coders, &r->newest.result.why);
}

int gw_round_clear(struct gw_job *job, unsigned worker)
{
	struct gw_round *r = (struct gw_round *)(void *)job;

	(void)worker;
	if (!gw_digest_is_zero(&r->published)) {
		r->base.manifest = r->published;
		r->drop_base = r->base.drops_files || gw_assembly_advance(r->assembly) != 0;
	}
	gw_assembly_free(r->assembly);
	if (r->drop_base)
		gw_base_drop(&r->base);
	r->assembly = NULL;
	r->drop_base = 0;
	r->published = (struct gw_digest){0};
	return 0;
}
