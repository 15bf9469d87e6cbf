#include "weights/project.h"

#include <stdlib.h>

#include "base/publish.h"
#include "weights/half.h"
#include "weights/project_inside.h"

enum { BAND_ELEMENTS = 1 << 21, PLAN_BYTES = 1 << 30 };

struct worker {
	struct gw_wr scratch;
	struct gw_distortion distortion;
};

/* A shard that is being written, and the tensor whose turn it is. */
struct writing {
	struct gw_projection *p;
	struct worker *workers;
	struct gw_file *file;
	uint64_t header_bytes;
	const struct gw_project_item *item;
	struct gw_matrix matrix;
	uint64_t band_rows;
};

/* --- tensors --- */

static int store(const struct writing *w, enum gw_stored which, uint64_t at, const void *bits, uint64_t n)
{
	return n ? gw_fs_pwrite(w->p->fs, w->file, bits, n, w->header_bytes + w->item->out[which].at + at) : 0;
}

static uint8_t *scratch(struct worker *worker, uint64_t bytes)
{
	worker->scratch.n = 0;
	return gw_wr_reserve(&worker->scratch, bytes);
}

/* Masters in F16 are widened to fp32 first. */
static int cast_band(void *arg, size_t i, unsigned worker)
{
	const struct writing *w = arg;
	const struct gw_tensor *t = w->item->master;
	unsigned width = gw_dtype_width(t->dtype);
	uint64_t first = (uint64_t)i * BAND_ELEMENTS, n = gw_min_u64(BAND_ELEMENTS, t->bytes / width - first);
	uint8_t *out = scratch(&w->workers[worker], width == 4 ? 2 * n : 6 * n);
	const uint8_t *single = t->p + width * first;

	if (!out)
		return GW_ENOMEM;
	if (width == 2) {
		gw_half_widen(single, n, out + 2 * n);
		single = out + 2 * n;
	}
	if (w->item->out->spec.dtype == GW_DT_BF16)
		gw_rounding_best()->cast(single, n, out);
	else if (gw_half_round(single, n, out))
		return GW_ELIMIT;
	return store(w, GW_STORED_VALUES, 2 * first, out, 2 * n);
}

static int write_cast(struct writing *w)
{
	const struct gw_tensor *t = w->item->master;
	int err = w->p->pool->run(w->p->pool, gw_div_up(t->bytes / gw_dtype_width(t->dtype), BAND_ELEMENTS), cast_band, w);

	return err == GW_ELIMIT ? gw_diag_set(w->p->why, err, "%s has a value that is too large for F16", t->name) : err;
}

static int quantise_band(void *arg, size_t i, unsigned worker)
{
	const struct writing *w = arg;
	const struct gw_format *f = w->matrix.format;
	uint64_t above[2] = {i * w->band_rows, w->matrix.size[1]};
	struct gw_matrix m = gw_quantise_band(&w->matrix, above[0], w->band_rows);
	uint64_t values = gw_format_bytes(f, GW_STORED_VALUES, m.size),
		 scales = gw_format_bytes(f, GW_STORED_SCALES, m.size);
	uint64_t halves = w->item->master->dtype == GW_DT_F16 ? m.size[0] * m.size[1] : 0;
	uint8_t *out = scratch(&w->workers[worker], values + scales + 4 * halves);
	int err;

	if (!out)
		return GW_ENOMEM;
	if (halves) {
		gw_half_widen(m.p, halves, out + values + scales);
		m.p = out + values + scales;
		m.width = 4;
	}
	err = gw_quantise(gw_rounding_best(), &m, out, out + values);
	if (err)
		return err;
	if (w->p->opt->measure)
		gw_quantise_distortion(&m, out, out + values, &w->workers[worker].distortion);
	err = store(w, GW_STORED_VALUES, gw_format_bytes(f, GW_STORED_VALUES, above), out, values);
	return err ? err
		   : store(w, GW_STORED_SCALES, gw_format_bytes(f, GW_STORED_SCALES, above), out + values, scales);
}

static int store_global_and_shape(const struct writing *w)
{
	uint8_t global[4], shape[16];
	int err;

	gw_put_le32(global, gw_f32_bits(w->matrix.global));
	gw_put_le64(shape, w->matrix.size[0]);
	gw_put_le64(shape + 8, w->matrix.size[1]);
	err = store(w, GW_STORED_GLOBAL, 0, global, w->item->out[GW_STORED_GLOBAL].bytes);
	return err ? err : store(w, GW_STORED_SHAPE, 0, shape, w->item->out[GW_STORED_SHAPE].bytes);
}

static int write_quantised(struct writing *w)
{
	const struct gw_project_output *scales = &w->item->out[GW_STORED_SCALES];
	const struct gw_tensor *t = w->item->master;
	int err;

	if (w->item->out[GW_STORED_GLOBAL].bytes && w->item->global == 0)
		gw_project_global(w->p, w->item);
	w->matrix = (struct gw_matrix){.format = w->item->format,
				       .p = t->p,
				       .width = gw_dtype_width(t->dtype),
				       .size = {t->shape[0], t->shape[1]},
				       .global = w->item->global,
				       .old = scales->old,
				       .old_pitch = scales->bytes / scales->shape[0]};
	w->band_rows = gw_quantise_band_rows(&w->matrix, BAND_ELEMENTS);
	err = w->p->pool->run(w->p->pool, gw_div_up(t->shape[0], w->band_rows), quantise_band, w);
	return err ? gw_quantise_explain(w->p->why, err, t->name) : store_global_and_shape(w);
}

static int write_item(struct writing *w)
{
	const struct gw_tensor *t = w->item->master;

	gw_progress_add(w->p->opt->watch, t->bytes);
	if (w->item->treatment == GW_QUANTISED)
		return write_quantised(w);
	if (w->item->treatment == GW_CAST)
		return write_cast(w);
	return store(w, GW_STORED_VALUES, 0, t->p, t->bytes);
}

/* --- files --- */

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
	for (w->item = p->items; !err && w->item < p->items + p->count; w->item++)
		if (w->item->master->shard == shard)
			err = write_item(w);
	return err;
}

static int conclude(const struct gw_projection *p, struct gw_publish *out, int err)
{
	if (!err)
		err = gw_checkpoint_check(p->masters, p->why);
	if (!err && p->opt->old)
		err = gw_checkpoint_check(p->opt->old, p->why);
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
	return conclude(w->p, &out, err ? err : fill_shard(w, shard));
}

static int write_other(const struct gw_projection *p, const struct gw_other_file *f, const char *path)
{
	struct gw_wr w;
	int err = 0;

	if (p->opt->weights_only && strcmp(f->name, GW_INDEX_NAME))
		return 0;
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
	return conclude(w->p, &out, err);
}

static int write_all(struct gw_projection *p, const char *path)
{
	struct writing w = {.p = p, .workers = gw_arena_array(&p->arena, p->pool->width, sizeof *w.workers)};
	int err;

	if (!w.workers)
		return GW_ENOMEM;
	for (unsigned i = 0; i < p->pool->width; i++)
		gw_wr_init(&w.workers[i].scratch, PTRDIFF_MAX);
	gw_progress_expect(p->opt->watch, p->report.master_bytes);
	err = gw_checkpoint_is_file(p->masters) ? write_shard(&w, 0, path) : write_folder(&w, path);
	for (unsigned i = 0; i < p->pool->width; i++) {
		p->report.distortion.signal += w.workers[i].distortion.signal;
		p->report.distortion.noise += w.workers[i].distortion.noise;
		gw_wr_free(&w.workers[i].scratch);
	}
	return err ? gw_diag_set(p->why, err, "cannot write %s: %s", path, gw_err_text(err)) : 0;
}

int gw_project(const struct gw_checkpoint *masters, struct gw_fs *fs, struct gw_pool *pool,
	       const struct gw_project_options *opt, const char *path, struct gw_project_report *report,
	       struct gw_diag *why)
{
	struct gw_projection p = {.masters = masters, .opt = opt, .fs = fs, .pool = pool, .why = why};
	int err;

	gw_arena_init(&p.arena, PLAN_BYTES);
	err = gw_project_plan(&p);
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
