/* What the daemon does before and between the passes in which ranks send a version (proto/PUBLISH.md), on a worker. */
#include <assert.h>

#include "daemon/ranks/server.h"
#include "export/cover.h"

static int note_damage(struct gw_version_driver *driver, int err)
{
	driver->is_store_damaged = err && gw_err_whose(err) == GW_WHOSE_PEER;
	return err;
}

static int fill_base(struct gw_version_driver *driver, enum gw_phase afterwards)
{
	struct gw_publish_job *j = &driver->newest;
	const int repairs = driver->order.is_restoring || driver->order.is_collecting;
	int err = 0;

	if (gw_image_wanted_bytes(j->resident->image)) {
		gw_stopwatch_enter(&j->watch, GW_PHASE_LOADING);
		gw_image_tolerate_loss(j->resident->image, repairs && driver->order.work.opens_base);
		err = note_damage(driver, gw_publish_job_fill_base(j));
		gw_image_tolerate_loss(j->resident->image, 0);
	}
	gw_meter_end(j->ws.meter);
	gw_stopwatch_enter(&j->watch, afterwards);
	return err;
}

static int clear(struct gw_version_driver *driver)
{
	gw_assembly_free(driver->assembly);
	driver->assembly = NULL;
	return 0;
}

/* --- before the first pass --- */

static void find_lost_tensors(struct gw_version_driver *driver)
{
	const struct gw_image *image = driver->newest.resident->image;

	driver->lost_first = driver->lost_end = 0;
	for (uint32_t i = 0; driver->order.is_collecting && i < gw_image_tensors(image); i++) {
		if (!gw_image_has_lost(image, i))
			continue;
		if (!driver->lost_end)
			driver->lost_first = i;
		driver->lost_end = i + 1;
	}
}

static int open_base(struct gw_version_driver *driver)
{
	int err;

	(void)clear(driver); /* A version that starts over has an assembly from before. */
	err = gw_publish_job_open_base(&driver->newest);
	if (err)
		gw_meter_end(driver->newest.ws.meter);
	return err;
}

/* It runs again if a rank joins that needs more. The image then has an assembly, and must not be opened anew. */
static int prepare(struct gw_version_driver *driver)
{
	const struct gw_version_work *work = &driver->order.work;
	struct gw_publish_job *j = &driver->newest;
	int err;

	gw_stopwatch_enter(&j->watch, GW_PHASE_LOADING);
	err = work->opens_base ? open_base(driver) : 0;
	if (err)
		return err;
	if (work->need > GW_NEEDS_LAYOUT)
		gw_image_want_all(j->resident->image, work->need == GW_NEEDS_SCALES);
	err = fill_base(driver, GW_PHASE_COMPARING);
	if (!err && work->opens_base && work->need == GW_NEEDS_ALL && !j->resident->memory.p)
		err = gw_publish_job_load_base(j); /* All tensors are empty. */
	if (err)
		return err;
	find_lost_tensors(driver);
	return work->opens_base ? gw_base_assemble(j->resident, j, driver->order.ranks, NULL, &driver->assembly) : 0;
}

/* --- between the passes --- */

struct gaps {
	struct gw_cover cover;
	struct gw_version_driver *driver;
};

static int is_put(const struct gw_cover *gaps, uint32_t i)
{
	return gw_assembly_has(((const struct gaps *)gaps)->driver->assembly, i);
}

static int note_supplied(void *gaps, size_t from, size_t to)
{
	struct gw_cover *c = gaps;

	for (uint32_t i = (uint32_t)from; i < to; i++)
		if (is_put(c, i))
			gw_keep_supplied(&c->keep, gw_checkpoint_tensor(c->base, i)->name);
	return 0;
}

/* Tensors that nobody put follow the rules for directories: they may be tied to another one, or be kept. */
static int fill_gaps(void *gaps, size_t from, size_t to)
{
	struct gaps *g = gaps;

	for (uint32_t i = (uint32_t)from; i < to; i++) {
		const struct gw_tensor *t = gw_checkpoint_tensor(g->cover.base, i), *source;

		if (is_put(&g->cover, i))
			continue;
		source = gw_cover_source(&g->cover, t);
		if (source)
			gw_assembly_tie(g->driver->assembly, i, (uint32_t)(source - (t - i)));
		else if (!g->driver->order.begin.partial && gw_keep_tensor(&g->cover.keep, t->name))
			gw_assembly_keep(g->driver->assembly, i);
	}
	return 0;
}

static int check_parts(struct gw_version_driver *driver)
{
	const struct gw_base *b = driver->newest.resident;
	const struct gw_checkpoint *base = gw_image_checkpoint(b->image);
	struct gaps g = {
		{base, base, base, gw_image_prints(b->image), is_put, .keep = {b->config, .patterns = driver->keep}},
		driver};
	int err = gw_pool_ranges(driver->newest.ws.pool, gw_checkpoint_tensors(base), note_supplied, &g);

	if (!err)
		err = gw_pool_ranges(driver->newest.ws.pool, gw_checkpoint_tensors(base), fill_gaps, &g);
	gw_keep_remark(&g.cover.keep, driver->remark, sizeof driver->remark);
	return err ? err : gw_assembly_check(driver->assembly, driver->order.begin.partial, &driver->newest.result.why);
}

static int correct_from(void *ctx, const struct gw_image_source *from)
{
	struct gw_version_driver *driver = ctx;
	const uint64_t newest = driver->newest.chain.version;

	return gw_assembly_make_corrections(driver->assembly, from,
					    driver->order.number < newest ? newest - driver->order.number : 0,
					    &driver->newest.result.why);
}

static int make_corrections(struct gw_version_driver *driver)
{
	struct gw_publish_job *j = &driver->newest;
	struct gw_chain steps = j->chain;
	struct gw_chain_reader *reader;

	if (!gw_assembly_plan_corrections(driver->assembly))
		return 0;
	gw_stopwatch_enter(&j->watch, GW_PHASE_LOADING);
	steps.cumulative = (struct gw_digest){0}; /* It may lead past the version that the ranks hold. */
	if (driver->order.begin.rewind && !gw_chain_open(&reader, &steps, &j->ws, NULL))
		return gw_chain_close(reader, correct_from(driver, gw_chain_source(reader)));
	if (gw_image_is_whole(j->resident->image) && !gw_image_has_lost_tensors(j->resident->image))
		return correct_from(driver, &(struct gw_image_source){0});
	return gw_chain_read(&j->chain, &j->ws, correct_from, driver, &j->result.why);
}

static int choose_models(struct gw_version_driver *driver, int is_final)
{
	struct gw_diag *why = &driver->newest.result.why;
	int err = is_final ? gw_assembly_want_tiles(driver->assembly, why) : 0;

	gw_wr_free(&driver->models);
	gw_wr_init(&driver->models, GW_OLD_BITS_MAX);
	if (!err)
		err = fill_base(driver, GW_PHASE_ENCODING);
	if (!err)
		err = gw_assembly_choose_models(driver->assembly, is_final, &driver->models);
	if (is_final && gw_image_is_damaged(driver->newest.resident->image))
		return gw_diag_set(why, GW_EBASE, GW_IMAGE_DAMAGED);
	return err ? gw_diag_set(why, err, "cannot choose the coding tables: %s", gw_err_text(err)) : 0;
}

static int serve(struct gw_version_driver *driver)
{
	const struct gw_version_work *work = &driver->order.work;
	struct gw_publish_job *j = &driver->newest;
	int err = work->checks_parts ? check_parts(driver) : 0;

	if (!err && work->makes_corrections) {
		err = note_damage(driver, make_corrections(driver));
		if (err)
			(void)gw_diag_wrap(&j->result.why, err, "cannot read this host's copy of version %llu",
					   (unsigned long long)j->chain.version);
	}
	gw_stopwatch_enter(&j->watch, GW_PHASE_ENCODING);
	if (!err && (work->has_all_proposals || work->chooses_models))
		err = choose_models(driver, work->has_all_proposals);
	return err;
}

int gw_version_driver_work(struct gw_job *job, unsigned worker)
{
	struct gw_version_driver *driver = (struct gw_version_driver *)(void *)job;

	(void)worker;
	if (driver->order.work.kind == GW_WORK_PREPARE)
		return prepare(driver);
	if (driver->order.work.kind == GW_WORK_SERVE)
		return serve(driver);
	assert(driver->order.work.kind == GW_WORK_CLEAR);
	return clear(driver);
}
