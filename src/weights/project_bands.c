/* Converts the tensors of a projection in bands. The workers share the bands of many tensors, because experts are
 * small. */
#include <stdlib.h>

#include "weights/project_inside.h"
#include "weights/renaming.h"

enum { BAND_ELEMENTS = 1 << 21, BANDS_PER_WORKER = 64 };

struct worker {
	struct gw_wr scratch, gathered;
	struct gw_distortion distortion;
	struct gw_findings findings;
};

struct band {
	struct gw_project_item *item;
	uint64_t index;
	int err;
};

struct converting {
	struct gw_projection *p;
	const struct gw_project_store *store;
	struct worker *workers;
	struct band *bands;
	size_t count;
	struct gw_project_item **unmeasured; /* weights whose peak is needed first */
	size_t unmeasured_count;
};

static int store(const struct converting *c, const struct gw_project_output *o, uint64_t at, const uint8_t *bits,
		 uint64_t n, unsigned worker)
{
	return n ? c->store->put(c->store->ctx, o, at, bits, n, worker) : 0;
}

static uint8_t *scratch(struct worker *worker, uint64_t bytes)
{
	worker->scratch.n = 0;
	return gw_wr_reserve(&worker->scratch, bytes);
}

/* NULL if there is no memory for gathering them. */
static const uint8_t *master_bits(const struct converting *c, const struct gw_tensor *t, uint64_t at, uint64_t n,
				  unsigned worker)
{
	const struct gw_project_reader *reader = &c->p->opt->reader;
	uint8_t *room;

	if (t->p)
		return t->p + at;
	c->workers[worker].gathered.n = 0;
	room = gw_wr_reserve(&c->workers[worker].gathered, n);
	if (room)
		reader->read(reader->ctx, t, at, n, room);
	return room;
}

/* Masters in F16 are widened to fp32 first. */
static int cast_band(const struct converting *c, const struct band *b, unsigned worker)
{
	const struct gw_tensor *t = b->item->master;
	unsigned width = gw_dtype_width(t->dtype);
	uint64_t first = b->index * BAND_ELEMENTS, n = gw_min_u64(BAND_ELEMENTS, t->bytes / width - first);
	const uint8_t *single = master_bits(c, t, width * first, width * n, worker);
	uint8_t *out;

	if (!single)
		return GW_ENOMEM;
	if (b->item->treatment == GW_COPIED)
		return store(c, b->item->out, width * first, single, width * n, worker);
	out = scratch(&c->workers[worker], width == 4 ? 2 * n : 6 * n);
	if (!out)
		return GW_ENOMEM;
	if (width == 2) {
		gw_half_widen(single, n, out + 2 * n);
		single = out + 2 * n;
	}
	if (b->item->out->spec.dtype == GW_DT_BF16)
		gw_rounding_best()->cast(single, n, out);
	else if (gw_half_round(single, n, out))
		return GW_ELIMIT;
	return store(c, b->item->out, 2 * first, out, 2 * n, worker);
}

static struct gw_matrix matrix_of(const struct gw_project_item *item, const struct gw_checkpoint *origin)
{
	struct gw_weight first;
	const struct gw_tensor *t = item->master;
	struct gw_matrix m = {.format = item->format,
			      .p = t->p,
			      .width = gw_dtype_width(t->dtype),
			      .size = {item->like.experts ? item->like.size[0] : t->shape[0], t->shape[1]},
			      .global = item->global,
			      .peak = item->fused_peak,
			      .old = item->out[GW_STORED_SCALES].old};

	m.old_pitch = gw_quantised_at(&m, NULL, NULL).pitch[GW_STORED_SCALES];
	if (item->like.format)
		m.origin = m.served = gw_quantised_of(&item->like);
	if (origin && gw_project_weight_like(origin, t, &first) && first.format == item->format)
		m.origin = gw_quantised_of(&first);
	return m;
}

/* A band of a stack is one expert. */
static uint64_t band_rows(const struct gw_project_item *item, const struct gw_matrix *m)
{
	return item->like.experts ? m->size[0] / item->like.experts : gw_quantise_band_rows(m, BAND_ELEMENTS);
}

static int store_global_and_shape(const struct converting *c, const struct gw_project_item *item, unsigned worker)
{
	const struct gw_project_output *out = item->out, *input = &out[GW_STORED_INPUT_SCALE];
	uint8_t global[4], shape[16];
	int err;

	gw_quantise_write_global(item->format, item->global, global);
	gw_format_put_shape(item->format, item->master->shape, shape);
	err = store(c, &out[GW_STORED_GLOBAL], 0, global, out[GW_STORED_GLOBAL].bytes, worker);
	if (!err)
		err = store(c, input, 0, input->old, input->bytes, worker);
	return err ? err : store(c, &out[GW_STORED_SHAPE], 0, shape, out[GW_STORED_SHAPE].bytes, worker);
}

static int quantise_band(const struct converting *c, const struct band *b, unsigned worker)
{
	const struct gw_format *f = b->item->format;
	const struct gw_matrix whole = matrix_of(b->item, c->p->origin);
	uint64_t rows = band_rows(b->item, &whole), above[2] = {b->index * rows, whole.size[1]};
	struct gw_matrix m = gw_quantise_band(&whole, above[0], rows);
	uint64_t bytes[] = {gw_format_bytes(f, GW_STORED_VALUES, m.size), gw_format_bytes(f, GW_STORED_SCALES, m.size)};
	uint64_t halves = b->item->master->dtype == GW_DT_F16 ? m.size[0] * m.size[1] : 0;
	uint64_t used = bytes[0] + bytes[1] + 4 * halves;
	uint8_t *out = scratch(&c->workers[worker], used + (b->item->like.experts ? rows * m.size[1] * m.width : 0));
	int err;

	if (!out)
		return GW_ENOMEM;
	if (b->item->like.experts) {
		gw_transpose(out + used, m.p, m.size[1], rows, m.width);
		m.p = out + used;
	}
	if (halves) {
		gw_half_widen(m.p, halves, out + bytes[0] + bytes[1]);
		m.p = out + bytes[0] + bytes[1];
		m.width = 4;
	}
	m.rules = c->p->opt->rules;
	err = gw_requantise(&m, out, out + bytes[0], &c->workers[worker].findings);
	if (!err && c->p->opt->measure)
		gw_quantise_distortion(&m, out, out + bytes[0], &c->workers[worker].distortion);
	for (enum gw_stored which = GW_STORED_VALUES; !err && which <= GW_STORED_SCALES; out += bytes[which++])
		err = store(c, &b->item->out[which], gw_format_bytes(f, which, above), out, bytes[which], worker);
	return err || b->index ? err : store_global_and_shape(c, b->item, worker);
}

static int convert_band(void *arg, size_t i, unsigned worker)
{
	const struct converting *c = arg;
	struct band *b = &c->bands[i];

	return b->err = b->item->treatment == GW_QUANTISED ? quantise_band(c, b, worker) : cast_band(c, b, worker);
}

/* --- the scale that fused weights share --- */

static int measure_peak(void *arg, size_t i, unsigned worker)
{
	struct gw_project_item *item = ((const struct converting *)arg)->unmeasured[i];
	const struct gw_tensor *t = item->master;
	uint64_t n = t->shape[0] * t->shape[1];
	uint8_t wide[4096];

	(void)worker;
	if (t->dtype != GW_DT_F16)
		item->peak = gw_quantise_peak(t->p, gw_dtype_width(t->dtype), n, 0);
	for (uint64_t at = 0, count; t->dtype == GW_DT_F16 && at < n; at += count) {
		count = gw_min_u64(n - at, sizeof wide / 4);
		gw_half_widen(t->p + 2 * at, count, wide);
		item->peak = gw_quantise_peak(wide, 4, count, item->peak);
	}
	return 0;
}

static void ask_for_peaks(struct converting *c, const struct gw_project_item *item)
{
	struct gw_project_item *all[GW_FUSED_MAX];

	for (unsigned i = 0, n = gw_project_fused(c->p, item, all); i < n; i++) {
		if (all[i]->format != item->format) /* A reference may have them in different formats. */
			continue;
		all[i]->measured = 1;
		c->unmeasured[c->unmeasured_count++] = all[i];
	}
}

static void set_global(struct gw_projection *p, struct gw_project_item *item)
{
	struct gw_project_item *all[GW_FUSED_MAX] = {item};
	const uint8_t *origin = matrix_of(item, p->origin).origin.global;
	unsigned n =
		gw_rules_fuse(p->opt->rules, item->format, item->master->name) ? gw_project_fused(p, item, all) : 1;
	float peak = 0;

	for (unsigned i = 0; i < n; i++)
		peak = gw_quantise_peak((const uint8_t *)&all[i]->peak, sizeof peak, 1, peak);
	item->fused_peak = peak;
	item->global = gw_requantise_global(item->format, p->opt->rules, peak, all[0]->out[GW_STORED_GLOBAL].old,
					    origin, &p->report.findings);
}

/* --- batches of bands --- */

static int explain(const struct converting *c, const struct band *b)
{
	const char *name = b->item->master->name;

	if (b->item->treatment == GW_QUANTISED)
		return gw_quantise_explain(c->p->why, b->err, name);
	if (b->item->treatment == GW_CAST && b->err == GW_ELIMIT)
		return gw_diag_set(c->p->why, b->err, "%s has a value that is too large for F16", name);
	return b->err;
}

static int flush(struct converting *c)
{
	struct gw_pool *pool = c->p->pool;
	int err = pool->run(pool, c->unmeasured_count, measure_peak, c);

	for (size_t i = 0; i < c->unmeasured_count; i++)
		set_global(c->p, c->unmeasured[i]);
	if (!err)
		err = pool->run(pool, c->count, convert_band, c);
	for (size_t i = 0; i < c->count; i++) {
		if (c->bands[i].err)
			return explain(c, &c->bands[i]);
		if (!c->bands[i].index)
			gw_progress_add(c->p->opt->watch, c->bands[i].item->master->bytes);
	}
	c->count = c->unmeasured_count = 0;
	return err;
}

static uint64_t bands_of(const struct gw_project_item *item)
{
	struct gw_matrix m;

	if (item->treatment != GW_QUANTISED)
		return gw_div_up(item->master->bytes / gw_dtype_width(item->master->dtype), BAND_ELEMENTS);
	m = matrix_of(item, NULL);
	return gw_div_up(m.size[0], band_rows(item, &m));
}

static int add_item(struct converting *c, struct gw_project_item *item)
{
	int err = 0;

	if (item->treatment == GW_QUANTISED && item->out[GW_STORED_GLOBAL].bytes && !item->measured)
		ask_for_peaks(c, item);
	for (uint64_t i = 0, n = bands_of(item); !err && i < n; i++) {
		c->bands[c->count++] = (struct band){item, i, 0};
		if (c->count == (size_t)BANDS_PER_WORKER * c->p->pool->width)
			err = flush(c);
	}
	return err;
}

int gw_project_convert(struct gw_projection *p, const struct gw_project_store *to)
{
	size_t most = (size_t)BANDS_PER_WORKER * p->pool->width;
	struct converting c = {.p = p,
			       .store = to,
			       .workers = calloc(p->pool->width, sizeof *c.workers),
			       .bands = calloc(most, sizeof *c.bands),
			       .unmeasured = calloc(most * GW_FUSED_MAX, sizeof(struct gw_project_item *))};
	int err = c.workers && c.bands && c.unmeasured ? 0 : GW_ENOMEM;

	for (unsigned i = 0; !err && i < p->pool->width; i++) {
		gw_wr_init(&c.workers[i].scratch, PTRDIFF_MAX);
		gw_wr_init(&c.workers[i].gathered, PTRDIFF_MAX);
	}
	for (struct gw_project_item *item = p->items; !err && item < p->items + p->count; item++)
		if (to->wants(to->ctx, item))
			err = add_item(&c, item);
	if (!err)
		err = flush(&c);
	for (unsigned i = 0; c.workers && i < p->pool->width; i++) {
		p->report.distortion.signal += c.workers[i].distortion.signal;
		p->report.distortion.noise += c.workers[i].distortion.noise;
		gw_findings_add(&p->report.findings, &c.workers[i].findings);
		gw_wr_free(&c.workers[i].scratch);
		gw_wr_free(&c.workers[i].gathered);
	}
	free(c.workers);
	free(c.bands);
	free((void *)c.unmeasured);
	return err;
}
