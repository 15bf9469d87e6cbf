#include "weights/project.h"

#include <stdlib.h>

#include "base/publish.h"
#include "weights/project_inside.h"

/* A shard that is being written. */
struct writing {
	struct gw_projection *p;
	struct gw_file *file;
	uint64_t header_bytes;
	uint32_t shard;
};

static int is_in_shard(void *ctx, const struct gw_project_item *item)
{
	return item->master->shard == ((const struct writing *)ctx)->shard;
}

static int store(void *ctx, const struct gw_project_output *o, uint64_t at, const uint8_t *bits, uint64_t n, unsigned worker)
{
	const struct writing *w = ctx;

	(void)worker;
	return gw_fs_pwrite(w->p->fs, w->file, bits, n, w->header_bytes + o->at + at);
}

static int fill_shard(struct writing *w, uint32_t shard)
{
	struct gw_projection *p = w->p;
	struct gw_wr header;
	int err;

	gw_wr_init(&header, GW_SAFETENSORS_HEADER_MAX);
	err = gw_project_header(p, shard, &header);
	if (!err)
		err = gw_fs_pwrite(p->fs, w->file, header.p, header.n, 0);
	w->header_bytes = header.n;
	gw_wr_free(&header);
	w->shard = shard;
	return err ? err : gw_project_convert(p, &(struct gw_project_store){is_in_shard, store, w});
}

static int conclude(const struct gw_projection *p, struct gw_publish *out, int is_last, int err)
{
	if (!err)
		err = gw_checkpoint_check(p->masters, p->why);
	if (!err && p->opt->old)
		err = gw_checkpoint_check(p->opt->old, p->why);
	if (!err && is_last && p->opt->like)
		err = gw_findings_check(&p->report.findings, p->opt->rules, p->why);
	if (!err)
		return gw_publish_commit(out, p->why);
	gw_publish_abort(out);
	return err;
}

static int write_shard(struct writing *w, uint32_t shard, const char *path)
{
	struct gw_publish out = {0};
	int err = gw_publish_begin(&out, w->p->fs, path, 0, w->p->why);

	w->file = out.file;
	return conclude(w->p, &out, gw_checkpoint_is_file(w->p->masters), err ? err : fill_shard(w, shard));
}

static int write_other(const struct gw_projection *p, const struct gw_other_file *f, const char *path)
{
	struct gw_wr w;
	int err = 0;

	gw_wr_init(&w, GW_OTHER_FILE_MAX);
	if (!strcmp(f->name, "config.json"))
		err = gw_project_config(p, f, &w);
	else if (!strcmp(f->name, GW_INDEX_NAME))
		err = gw_project_index(p, &w);
	if (!err)
		err = gw_publish_bytes(p->fs, path, 0, w.n ? w.p : f->p, w.n ? w.n : f->bytes, p->why);
	gw_wr_free(&w);
	return err;
}

static int write_folder(struct writing *w, const char *folder)
{
	const struct gw_checkpoint *c = w->p->masters;
	struct gw_publish out = {0};
	int err = gw_publish_begin_dir(&out, w->p->fs, folder, w->p->why);

	for (uint32_t i = 0; !err && i < gw_checkpoint_others(c); i++) {
		char *path = gw_path_join(out.temp, gw_checkpoint_other(c, i)->name);

		err = path ? write_other(w->p, gw_checkpoint_other(c, i), path) : GW_ENOMEM;
		free(path);
	}
	for (uint32_t i = 0; !err && i < gw_checkpoint_shards(c); i++) {
		char *path = gw_path_join(out.temp, gw_checkpoint_shard(c, i)->name);

		err = path ? write_shard(w, i, path) : GW_ENOMEM;
		free(path);
	}
	return conclude(w->p, &out, 1, err);
}

static int write_all(struct gw_projection *p, const char *path)
{
	struct writing w = {.p = p};
	int err;

	gw_progress_expect(p->opt->watch, p->report.master_bytes);
	err = gw_checkpoint_is_file(p->masters) ? write_shard(&w, 0, path) : write_folder(&w, path);
	return err ? gw_diag_set(p->why, err, "cannot write %s: %s", path, gw_err_text(err)) : 0;
}

/* Quantisation-aware training leaves masters on the grid of peak / 7, which the default rule would move. */
static uint64_t lossless_rules(const struct gw_projection *p)
{
	int64_t votes = 0;
	uint8_t wide[4 * 128];

	for (const struct gw_project_item *item = p->items; item < p->items + p->count; item++)
		for (uint64_t i = 0; item->treatment == GW_QUANTISED && item->format->scheme == GW_SCHEME_INT4 && i < 16; i++) {
			const struct gw_tensor *t = item->master;
			const unsigned n = item->format->group_cols, width = gw_dtype_width(t->dtype);
			const uint8_t *group = t->p + i * n * width % t->bytes;

			if (t->dtype == GW_DT_F16)
				gw_half_widen(group, n, wide);
			votes += (t->dtype == GW_DT_F16 ? gw_is_on_grid(wide, 4, n, 7) : gw_is_on_grid(group, width, n, 7)) ? 1 : -16;
		}
	return votes > 0 ? GW_RULES_BY_SEVEN : 0;
}

int gw_project(const struct gw_checkpoint *masters, struct gw_fs *fs, struct gw_pool *pool,
	       const struct gw_project_options *opt, const char *path, struct gw_project_report *report,
	       struct gw_diag *why)
{
	struct gw_project_options chosen = *opt;
	struct gw_projection p = {.masters = masters, .opt = &chosen, .fs = fs, .pool = pool, .why = why};
	int err;

	gw_arena_init(&p.arena, GW_PROJECT_PLAN_BYTES);
	err = gw_project_plan(&p);
	if (!err && !opt->rules)
		chosen.rules = lossless_rules(&p);
	if (!err)
		err = write_all(&p, path);
	if (!err)
		*report = p.report;
	for (const struct gw_project_item *item = p.items; !err && opt->left && item < p.items + p.count; item++)
		if (item->treatment != GW_QUANTISED && (item->master->rank == 2 || gw_project_stacked_in(item->master)))
			opt->left(opt->left_ctx, item->master->name);
	gw_arena_reset(&p.arena);
	return err;
}

int gw_project_outline(const struct gw_checkpoint *masters, const struct gw_project_options *opt,
		       struct gw_project_outline *out, struct gw_wr *config, struct gw_diag *why)
{
	enum { ENTRY_BYTES = 128 }; /* of a tensor in its header and in the index, besides its name */
	struct gw_projection p = {.masters = masters, .opt = opt, .why = why};
	int err;

	*out = (struct gw_project_outline){0};
	gw_arena_init(&p.arena, GW_PROJECT_PLAN_BYTES);
	err = gw_project_plan(&p);
	for (size_t i = 0; !err && i < (size_t)p.count * GW_STORED_COUNT; i++) {
		const struct gw_project_output *o = &p.items[i / GW_STORED_COUNT].out[i % GW_STORED_COUNT];

		if (!o->spec.name)
			continue;
		out->elements += o->bytes / gw_dtype_width(o->spec.dtype);
		out->bytes += o->bytes + 2 * strlen(o->spec.name) + ENTRY_BYTES;
	}
	for (uint32_t i = 0; !err && i < gw_checkpoint_others(masters); i++) {
		const struct gw_other_file *f = gw_checkpoint_other(masters, i);

		out->bytes += f->bytes;
		if (!strcmp(f->name, "config.json"))
			err = gw_project_config(&p, f, config);
	}
	gw_arena_reset(&p.arena);
	return err;
}
