/* Masters that are put become what the checkpoint stores (proto/PROJECT.md), band by band. */
#include <math.h>
#include <stdlib.h>

#include "lib/publisher.h"
#include "weights/renaming.h"

enum { BAND_ELEMENTS = 1 << 21 };

/* Masters of a quantised weight, or of a slice of one. */
struct weight {
	struct gw_put_tensor *stored[GW_STORED_COUNT];
	uint64_t start[2], whole[2], experts; /* as in gw_weight */
	struct gw_matrix m;
	/* If the caller has quantised it, m.p is NULL, and these are the result and the masters of one row. */
	struct gw_quantised made;
	const uint8_t *sample;
	uint64_t sample_row; /* in the whole weight */
	int is_on_gpu;
};

struct gw_put_held {
	struct gw_put_held *next;
	struct weight weight;
	struct gw_wr copy; /* of the masters, or empty while the caller's still last */
	float peak;
	int has_peak;
};

static int lies_in(const struct godwit_part *part, unsigned dims, const uint64_t *shape)
{
	uint64_t bytes;

	if (part->dims != dims)
		return 0;
	for (unsigned i = 0; i < dims; i++)
		if (part->start ? part->start[i] > shape[i] || part->shape[i] > shape[i] - part->start[i]
				: part->shape[i] != shape[i])
			return 0;
	return !gw_tensor_bytes(gw_dtype_parse(part->dtype, strlen(part->dtype)), dims, part->shape, &bytes) &&
	       bytes == part->bytes;
}

/* --- tensors that are not quantised --- */

static int round_to_bf16(const uint8_t *bits, uint64_t n, uint8_t *out)
{
	gw_rounding_best()->cast(bits, n, out);
	return 0;
}

static int round_to_f16(const uint8_t *bits, uint64_t n, uint8_t *out)
{
	return gw_half_round(bits, n, out) ? GW_ELIMIT : 0;
}

/* Also masters that need no rounding go in these bands, so that replicas are the same parts whatever their dtypes. */
static int put_in_bands(struct godwit_publisher *p, const struct godwit_part *part, unsigned width, enum gw_dtype to)
{
	uint64_t shape[GW_RANK_MAX] = {0}, start[GW_RANK_MAX] = {0}, rows = part->dims ? part->shape[0] : 1;
	uint64_t inner = rows ? part->bytes / width / rows : 0;
	struct godwit_part slice = {sizeof slice, part->name, gw_dtype_name(to), part->dims, shape, start, NULL, 0, NULL};
	struct gw_put_band band = {.is_on_gpu = p->gpu.has_parts};
	int err = 0;

	for (unsigned i = 0; i < part->dims; i++) {
		shape[i] = part->shape[i];
		start[i] = part->start ? part->start[i] : 0;
	}
	for (uint64_t row = 0; !err && inner && row < rows; row += shape[0], start[0] += shape[0]) {
		shape[0] = gw_min_u64(gw_div_up(BAND_ELEMENTS, inner), rows - row);
		slice.bytes = gw_dtype_width(to) * shape[0] * inner;
		slice.bits = (const uint8_t *)part->bits + row * inner * width;
		err = gw_put_locate(p, &slice, &band.values);
		if (width != gw_dtype_width(to))
			band.values.round = to == GW_DT_BF16 ? round_to_bf16 : round_to_f16;
		if (!err)
			err = gw_put_queue(p, &band);
	}
	return err;
}

/* --- a weight and its tensors --- */

static struct gw_put_tensor *stored_of(const struct godwit_publisher *p, const char *weight, enum gw_stored which)
{
	char name[GW_FORMAT_NAME_MAX];

	return p->format->stored[which].suffix ? gw_put_find(p, gw_format_name(p->format, which, weight, name)) : NULL;
}

static const struct gw_tensor *find(const void *p, const char *name)
{
	const struct gw_put_tensor *t = gw_put_find(p, name);

	return t ? &t->is : NULL;
}

static int find_weight(struct godwit_publisher *p, const char *name, struct gw_weight *out)
{
	struct gw_put_tensor *t = gw_put_find(p, name);
	struct gw_weight *known;

	if (t && t->weight) {
		*out = *t->weight;
		return out->format != NULL;
	}
	if (!gw_format_weight(find, p, name, out))
		*out = (struct gw_weight){0};
	if (t && p->listed == p->count && (known = gw_arena_alloc(&p->list, sizeof *known))) {
		*known = *out;
		t->weight = known;
	}
	return out->format != NULL;
}

/* Sets p->format too. */
static int is_stored(struct godwit_publisher *p, const char *name, struct weight *w)
{
	struct gw_weight found;

	if (!find_weight(p, name, &found))
		return 0;
	*w = (struct weight){.whole = {found.size[0], found.size[1]},
			     .experts = found.experts,
			     .m = {.format = found.format, .rules = p->served.rules},
			     .is_on_gpu = p->gpu.has_parts};
	for (enum gw_stored which = 0; which < GW_STORED_COUNT; which++)
		if (found.stored[which])
			w->stored[which] =
				p->tensors + ((const struct gw_put_tensor *)found.stored[which] - p->tensors);
	p->format = found.format;
	return 1;
}

static int check_stored(struct godwit_publisher *p, const char *name)
{
	char other[GW_FORMAT_NAME_MAX];

	for (unsigned i = 0; gw_format_calibration(name, i, other); i++)
		if (gw_put_find(p, other))
			return gw_diag_set(&p->why, GW_EINVAL,
					   "the checkpoint has %s, so Godwit cannot quantise %s in its format; put the "
					   "quantised tensors, or start the run from the output of `godwit project`",
					   other, name);
	if (!p->info.project[0] || !strcmp(p->info.project, p->format->name))
		return 0;
	return gw_diag_set(&p->why, GW_EINVAL,
			   "the checkpoint does not store %s in the format %s, but in %s; leave out the option project",
			   name, p->info.project, p->format->name);
}

static int misfit(struct godwit_publisher *p, const struct godwit_part *part, unsigned dims, const uint64_t *shape)
{
	return gw_put_misfit(
		p, &(struct godwit_part){.name = part->name, .dtype = p->format->name, .dims = dims, .shape = shape},
		part);
}

static int place(struct godwit_publisher *p, const struct godwit_part *part, struct weight *w)
{
	unsigned long long group[2] = {p->format->group_rows,
				       p->format->group_cols ? p->format->group_cols : w->whole[1]};

	if (!lies_in(part, 2, w->whole))
		return misfit(p, part, 2, w->whole);
	for (unsigned i = 0; part->bytes && i < 2; i++) {
		w->start[i] = part->start ? part->start[i] : 0;
		w->m.size[i] = part->shape[i];
		if (w->start[i] % group[i] ||
		    (part->shape[i] % group[i] && w->start[i] + part->shape[i] != w->whole[i]))
			return gw_diag_set(&p->why, GW_EINVAL,
					   "a slice of %s splits a %llu by %llu group that shares one scale; slice "
					   "at group boundaries, or gather the tensor first",
					   part->name, group[0], group[1]);
	}
	return 0;
}

/* Where the masters' values or scales lie in their tensor. A stack has the dimensions expert, row, group and byte. */
static void slice_of(const struct weight *w, enum gw_stored which, uint64_t start[4], uint64_t shape[4])
{
	const uint64_t rows = w->experts ? w->whole[0] / w->experts : 0, cols = w->m.format->group_cols;

	(void)gw_format_shape(w->m.format, which, w->m.size, shape);
	(void)gw_format_shape(w->m.format, which, w->start, start);
	if (!rows)
		return;
	memcpy(start, (uint64_t[]){w->start[0] / rows, w->start[0] % rows, w->start[1] / cols, 0}, 4 * sizeof *start);
	memcpy(shape, (uint64_t[]){1, w->m.size[0], w->m.size[1] / cols, cols / 2}, 4 * sizeof *shape);
}

static int read_old(struct godwit_publisher *p, const struct gw_put_tensor *t, const uint64_t *start, const uint64_t *shape)
{
	uint64_t offset, bytes;
	const int err = gw_put_find_old(p, t, start, shape, &offset, &bytes);

	return err || !bytes ? err : gw_watcher_fetch(p, offset, bytes);
}

static int find_old_scales(struct godwit_publisher *p, struct weight *w)
{
	const struct gw_tensor *t;
	uint64_t at[4], shape[4];

	if (!w->stored[GW_STORED_SCALES])
		return 0;
	t = &w->stored[GW_STORED_SCALES]->is;
	(void)gw_format_shape(w->m.format, GW_STORED_SCALES, w->start, at);
	w->m.old_pitch = gw_format_bytes(w->m.format, GW_STORED_SCALES, (uint64_t[]){1, w->whole[1]});
	w->m.old = p->base.p + t->offset + at[0] * w->m.old_pitch + at[1] * gw_dtype_width(t->dtype);
	slice_of(w, GW_STORED_SCALES, at, shape);
	return read_old(p, w->stored[GW_STORED_SCALES], at, shape);
}

/* --- putting them --- */

static int locate(struct godwit_publisher *p, const struct weight *w, enum gw_stored which, struct gw_put_band *band)
{
	struct gw_put_target *out = which == GW_STORED_VALUES ? &band->values : &band->scales;
	const uint64_t above[2] = {w->start[0], w->whole[1]}, left[2] = {1, w->start[1]};
	const uint64_t offset = gw_format_bytes(w->m.format, which, above) + gw_format_bytes(w->m.format, which, left);
	struct godwit_part part = w->stored[which]->shown;
	uint64_t shape[4], start[4];
	int err, is_copy = 0;

	slice_of(w, which, start, shape);
	part.shape = shape;
	part.start = start;
	part.bytes = gw_format_bytes(w->m.format, which, w->m.size);
	err = gw_put_locate(p, &part, out);
	for (int is_origin = 0; !err && is_origin < 2; is_origin++) {
		struct gw_quantised *q = is_origin ? &band->masters.origin : &band->masters.served;

		q->p[which] = gw_put_served_bits(p, out, offset, is_origin, &is_copy);
		q->pitch[which] = gw_format_bytes(w->m.format, which, (uint64_t[]){1, is_copy ? w->m.size[1] : w->whole[1]});
		if (!q->p[which]) /* Values are of no use without their scales. */
			q->p[GW_STORED_VALUES] = NULL;
	}
	return err;
}

/* Quantises the sample as any other masters, so that the findings cover the weight too. */
static int check_sample(struct godwit_publisher *p, const struct weight *w, const struct gw_put_band *band)
{
	const uint64_t row = w->sample_row - w->start[0], *pitch = w->made.pitch;
	struct gw_matrix sample = gw_quantise_band(&band->masters, row, 1);
	uint8_t *own = malloc(pitch[0] + pitch[1]);
	int err;

	if (!own)
		return GW_ENOMEM;
	sample.p = w->sample;
	err = gw_requantise(&sample, own, own + pitch[0], &p->served.findings);
	if (!err && (memcmp(own, band->values.bits + row * pitch[0], pitch[0]) != 0 ||
		     memcmp(own + pitch[0], band->scales.bits + row * pitch[1], pitch[1]) != 0))
		err = GW_EINVAL;
	free(own);
	if (err && err != GW_ENOMEM)
		return gw_diag_set(&p->why, GW_EINVAL,
				   "%s was quantised by the caller, but row %llu is not what its masters give; put the "
				   "masters instead",
				   w->stored[GW_STORED_VALUES]->is.name, (unsigned long long)w->sample_row);
	return err;
}

/* `first_row` is where the band begins in the part that was put. */
static int put_band(struct godwit_publisher *p, const struct weight *w, uint64_t first_row)
{
	struct gw_put_band band = {.masters = w->m, .is_on_gpu = w->is_on_gpu};
	int err = locate(p, w, GW_STORED_VALUES, &band);

	if (!err && w->stored[GW_STORED_SCALES])
		err = locate(p, w, GW_STORED_SCALES, &band);
	if (!err && w->sample) {
		band.values.bits = w->made.p[0] + first_row * w->made.pitch[0];
		band.scales.bits = w->made.p[1] + first_row * w->made.pitch[1];
		if (w->sample_row >= w->start[0] && w->sample_row < w->start[0] + w->m.size[0])
			err = check_sample(p, w, &band);
	}
	return err ? err : gw_put_queue(p, &band);
}

/* What is of the whole weight. Every rank puts it once, so that the daemon sees where they disagree. */
static int locate_whole(struct godwit_publisher *p, struct gw_put_tensor *t, struct gw_put_target *out)
{
	t->turn = p->turn;
	gw_put_progress_add(p, t->is.bytes);
	return gw_put_locate(p, &t->shown, out);
}

static int put_weight(struct godwit_publisher *p, const struct weight *w)
{
	uint64_t rows = gw_quantise_band_rows(&w->m, BAND_ELEMENTS);
	struct weight band = *w;
	struct gw_put_target target;
	uint8_t shape[16];
	int err = 0;

	for (uint64_t row = 0; !err && row < w->m.size[0]; row += rows, band.start[0] += rows) {
		band.m = gw_quantise_band(&w->m, row, rows);
		err = put_band(p, &band, row);
	}
	if (err || !w->stored[GW_STORED_SHAPE] || w->stored[GW_STORED_SHAPE]->turn == p->turn)
		return err;
	gw_format_put_shape(w->m.format, w->whole, shape);
	err = locate_whole(p, w->stored[GW_STORED_SHAPE], &target);
	return err ? err : gw_share_compare(p->share, target.copy, shape, NULL, 0);
}

/* --- one global scale for the weights that engines fuse --- */

struct fused {
	struct gw_put_tensor *globals[GW_FUSED_MAX];
	unsigned n, held;
};

static struct fused fused_with(const struct godwit_publisher *p, const char *weight)
{
	char name[GW_FORMAT_NAME_MAX];
	struct fused f = {0};

	for (unsigned i = 0; gw_format_fused(weight, i, name); i++) {
		struct gw_put_tensor *t = stored_of(p, name, GW_STORED_GLOBAL);

		if (t && t->is.bytes == gw_dtype_width(p->format->stored[GW_STORED_GLOBAL].dtype) &&
		    (gw_rules_fuse(p->served.rules, p->format, weight) || !strcmp(name, weight))) {
			f.globals[f.n++] = t;
			f.held += t->held != NULL;
		}
	}
	return f;
}

static int put_global(struct godwit_publisher *p, const struct gw_format *f, struct gw_put_tensor *t, const uint8_t *kept)
{
	struct gw_put_target target;
	const int err = locate_whole(p, t, &target);
	const uint8_t *served = err ? NULL : gw_put_served_bits(p, &target, 0, 0, &(int){0});
	const uint8_t *origin = err ? NULL : gw_put_served_bits(p, &target, 0, 1, &(int){0});
	uint8_t bits[4];

	gw_quantise_write_global(f, served ? gw_quantise_read_global(f, served) : 0, t->served);
	t->global = gw_requantise_global(f, p->served.rules, t->peak, kept, origin, &p->served.findings);
	gw_quantise_write_global(f, t->global, bits);
	return err ? err : gw_share_compare(p->share, target.copy, bits, NULL, 0);
}

/* Puts the weight's global scale, unless that has been done in this version. */
static int settle_global(struct godwit_publisher *p, struct weight *w, const struct fused *f, float peak)
{
	struct gw_put_tensor *own = w->stored[GW_STORED_GLOBAL];
	int err;

	for (unsigned i = 0; i < f->n; i++)
		if (f->globals[i]->turn == p->turn && gw_f32_bits(f->globals[i]->peak) != gw_f32_bits(peak))
			return gw_diag_set(&p->why, GW_EINVAL,
					   "%s: a different peak was already given for the shared scale %s",
					   own->is.name,
					   f->globals[i]->is.name);
	if (p->info.keep_scales && (err = read_old(p, f->globals[0], NULL, NULL)))
		return err;
	own->peak = peak;
	err = own->turn == p->turn
		      ? 0
		      : put_global(p, w->m.format, own, p->info.keep_scales ? p->base.p + f->globals[0]->is.offset : NULL);
	w->m.global = own->global;
	w->m.peak = peak;
	w->m.served.global = own->served;
	return err;
}

static int put_under(struct godwit_publisher *p, struct weight *w, const struct fused *f, float peak)
{
	const int err = settle_global(p, w, f, peak);

	return err ? err : put_weight(p, w);
}

static int hold(struct godwit_publisher *p, const struct weight *w)
{
	struct gw_put_held *h = malloc(sizeof *h);

	if (!h)
		return GW_ENOMEM;
	*h = (struct gw_put_held){.next = p->held, .weight = *w};
	p->held = w->stored[GW_STORED_GLOBAL]->held = h;
	return 0;
}

static void drop(struct godwit_publisher *p, struct gw_put_held *h)
{
	struct gw_put_held **at = &p->held;

	while (*at != h)
		at = &(*at)->next;
	*at = h->next;
	h->weight.stored[GW_STORED_GLOBAL]->held = NULL;
	gw_wr_free(&p->spare_copy);
	p->spare_copy = h->copy;
	free(h);
}

/* `last` is NULL if all are held. */
static int put_with_held(struct godwit_publisher *p, struct weight *last, const struct fused *f)
{
	float peak = last ? gw_put_peak(p, &last->m, 0, NULL) : 0;
	struct gw_put_held *h;
	int err = 0;

	for (unsigned i = 0; i < f->n; i++)
		if ((h = f->globals[i]->held))
			peak = h->has_peak ? gw_quantise_peak((const uint8_t *)&h->peak, 4, 1, peak)
					 : gw_put_peak(p, &h->weight.m, peak, NULL);
	for (unsigned i = 0; !err && i < f->n; i++) {
		h = f->globals[i]->held;
		err = put_under(p, h ? &h->weight : last, f, peak);
		if (!err && h && h->copy.p)
			err = gw_put_finish_bands(p);
		if (h)
			drop(p, h);
	}
	return err;
}

static int find_peaks_on_gpu(struct godwit_publisher *p, size_t n)
{
	struct gw_matrix *matrices = calloc(n, sizeof *matrices);
	float *peaks = calloc(n, sizeof *peaks);
	int err = matrices && peaks ? 0 : GW_ENOMEM;
	struct gw_put_held *h = p->held;

	for (size_t i = 0; !err && i < n; i++, h = h->next)
		matrices[i] = h->weight.m;
	if (!err)
		err = gw_put_gpu_explain(p, gw_finder_peaks(p->gpu.finder, matrices, n, peaks));
	h = p->held;
	for (size_t i = 0; !err && i < n; i++, h = h->next) {
		h->peak = peaks[i];
		h->has_peak = 1;
	}
	free(matrices);
	free(peaks);
	return err;
}

/* Masters on the GPU wait until the end of the call, so that one launch finds all their peaks. They are the newest in the list. */
static int put_held_on_gpu(struct godwit_publisher *p)
{
	char name[GW_FORMAT_NAME_MAX];
	size_t n = 0;
	int err;

	for (const struct gw_put_held *h = p->held; h && h->weight.is_on_gpu; h = h->next)
		n++;
	err = n ? find_peaks_on_gpu(p, n) : 0;
	for (struct gw_put_held **at = &p->held; !err && *at && (*at)->weight.is_on_gpu;) {
		struct fused f;

		p->format = (*at)->weight.m.format;
		f = fused_with(p, gw_format_weight_name((*at)->weight.stored[GW_STORED_VALUES]->is.name, name));
		if (f.held == f.n)
			err = put_with_held(p, NULL, &f);
		else
			at = &(*at)->next;
	}
	return err;
}

int gw_put_release_bits(struct godwit_publisher *p)
{
	int err = put_held_on_gpu(p);

	for (struct gw_put_held *h = p->held; !err && h && !h->copy.p; h = h->next) {
		struct gw_matrix *m = &h->weight.m;

		h->copy = (struct gw_wr){.p = p->spare_copy.p, .cap = p->spare_copy.cap, .max = PTRDIFF_MAX};
		p->spare_copy = (struct gw_wr){0};
		if (!gw_wr_reserve(&h->copy, m->size[0] * m->size[1] * m->width))
			return GW_ENOMEM;
		if (h->weight.is_on_gpu)
			err = gw_put_gpu_explain(p, gw_finder_copy(p->gpu.finder, h->copy.p, (uintptr_t)m->p, h->copy.n));
		else
			h->peak = gw_put_peak(p, m, 0, h->copy.p);
		m->p = h->copy.p;
		h->has_peak = 1;
		h->weight.is_on_gpu = 0;
	}
	return err ? err : gw_put_finish_bands(p);
}

static int put_fused(struct godwit_publisher *p, const struct godwit_part *part, struct weight *w)
{
	const float *peak = part->size >= offsetof(struct godwit_part, peak) + sizeof part->peak ? part->peak : NULL;
	struct fused f = fused_with(p, part->name);

	if (w->stored[GW_STORED_GLOBAL]->held)
		return gw_diag_set(&p->why, GW_EDUPLICATE, "%s was passed to put() twice", part->name);
	/* The other rows are checked while they are quantised. */
	if (peak && (!isfinite(*peak) || (w->is_on_gpu ? 0 : gw_quantise_peak(w->m.p, w->m.width, w->m.size[1], 0)) > *peak))
		return gw_diag_set(&p->why, GW_EINVAL,
				   "%s: the peak %g is not finite, or is below the largest magnitude in the values "
				   "that were put", part->name, *peak);
	if (peak) {
		w->m.above = gw_f32_bits(fabsf(*peak)) + 1;
		return put_under(p, w, &f, *peak);
	}
	if (memcmp(w->m.size, w->whole, sizeof w->whole))
		return gw_diag_set(&p->why, GW_EINVAL,
				   "to put a slice of %s, pass as peak the largest magnitude in the full tensor and "
				   "in the tensors fused with it", part->name);
	return f.held + 1 < f.n || w->is_on_gpu ? hold(p, w) : put_with_held(p, w, &f);
}

int gw_put_drop_held(struct godwit_publisher *p, struct gw_diag *why)
{
	int err = 0;

	for (; p->held; drop(p, p->held))
		err = gw_diag_set(why, GW_EINVAL,
				  "%s shares a scale with weights that this rank did not put; put those too, "
				  "or pass the peak",
				  p->held->weight.stored[GW_STORED_VALUES]->is.name);
	gw_wr_free(&p->spare_copy);
	return err;
}

void gw_put_describe(struct godwit_publisher *p, const char *name, struct godwit_slicing *out)
{
	const struct gw_put_tensor *scales = stored_of(p, name, GW_STORED_SCALES);
	struct fused f = fused_with(p, name);

	out->dtype = NULL;
	out->rows = gw_format_module(name) ? p->format->group_rows : p->format->group_cols; /* A stack is transposed. */
	out->columns = gw_format_module(name) ? p->format->group_cols : 1;
	if (scales)
		out->slices = (uint32_t)gw_min_u64(out->slices, gw_put_slices(scales, out->axis));
	out->fused = f.n;
	if (f.n)
		out->key = (uint32_t)(f.globals[0] - p->tensors);
}

/* --- nvfp4 that the caller quantises --- */

/* Describes the masters from which the part is made. It has no bytes if it is not a matrix. */
static struct godwit_part masters_of(const struct godwit_part *part)
{
	struct godwit_part masters = {sizeof masters, part->name, "F32", part->dims, part->shape, part->start, NULL, 0, NULL};

	if (part->size >= offsetof(struct godwit_part, peak) + sizeof part->peak)
		masters.peak = part->peak;
	if (part->dims != 2 || gw_tensor_bytes(GW_DT_F32, 2, part->shape, &masters.bytes))
		masters.bytes = 0;
	return masters;
}

/* Whether a caller that follows godwit.h gets the bits that the library would make. */
static int caller_may_quantise(struct godwit_publisher *p, const struct godwit_part *masters, struct weight *w)
{
	if (p->further[0]) /* The other precisions need the masters. */
		return 0;
	/* The first masters are tried with every rule, and a foreign checkpoint keeps groups that are off its grid. */
	if (p->served.rules & (GW_RULES_UNSETTLED | GW_RULES_FOREIGN))
		return 0;
	if (!masters->bytes || !masters->peak || !isnormal(*masters->peak) || *masters->peak < 0)
		return 0;
	if (!is_stored(p, masters->name, w) || w->m.format->scheme != GW_SCHEME_NVFP4)
		return 0;
	/* godwit.h describes only the first rule's arithmetic. The library gives the global scale. */
	if (gw_rule_for(p->served.rules, w->m.format)->flags & GW_RULE_NVFP4_ARITHMETIC)
		return 0;
	/* Putting the masters reports that they come twice or do not fit. */
	return !w->stored[GW_STORED_GLOBAL]->held && lies_in(masters, 2, w->whole);
}

static int find_scaling(struct godwit_publisher *p, const struct godwit_part *part, struct weight *w)
{
	const struct fused f = fused_with(p, part->name);
	int err = check_stored(p, part->name);

	w->m.width = sizeof(float);
	w->m.above = gw_f32_bits(*part->peak) + 1;
	if (!err)
		err = place(p, part, w);
	if (!err && p->info.keep_scales)
		err = find_old_scales(p, w);
	return err ? err : settle_global(p, w, &f, *part->peak);
}

int gw_put_scaling(struct godwit_publisher *p, const struct godwit_part *part, struct godwit_scaling *out)
{
	const struct godwit_part masters = masters_of(part);
	struct weight w;
	int err;

	*out = (struct godwit_scaling){.size = out->size};
	if (!caller_may_quantise(p, &masters, &w))
		return 0;
	err = find_scaling(p, &masters, &w);
	/* Within these bounds, no product of a code and the two scales overflows or is subnormal. */
	if (!err && w.m.global >= 0x1p-50f && w.m.global <= 0x1p50f)
		*out = (struct godwit_scaling){out->size, w.m.global, w.m.old, w.m.old_pitch};
	return err;
}

int gw_put_quantised_by_caller(struct godwit_publisher *p, const struct godwit_part *part)
{
	const struct godwit_part masters = masters_of(part);
	uint64_t sample_bytes, value_bytes;
	const uint8_t *values;
	struct weight w;
	int err;

	if (!caller_may_quantise(p, &masters, &w))
		return gw_diag_set(&p->why, GW_EINVAL,
				   "%s cannot be put as " GODWIT_QUANTISED " in this version; put its masters", part->name);
	err = find_scaling(p, &masters, &w);
	if (err)
		return err;
	sample_bytes = w.m.size[1] * w.m.width;
	value_bytes = gw_format_bytes(w.m.format, GW_STORED_VALUES, w.m.size);
	if (part->bytes != sample_bytes + value_bytes + gw_format_bytes(w.m.format, GW_STORED_SCALES, w.m.size))
		return misfit(p, part, 2, w.whole);
	w.sample = part->bits;
	w.sample_row = w.start[0] + w.m.size[0] / 2;
	values = w.sample + sample_bytes;
	w.made = gw_quantised_at(&w.m, values, values + value_bytes);
	return put_weight(p, &w);
}

int godwit_quantise_nvfp4(const float *masters, uint64_t count, const struct godwit_scaling *scaling, uint8_t *out)
{
	struct gw_matrix m = {.p = (const uint8_t *)masters, .width = sizeof *masters, .size = {1, count}};

	if (!masters || !scaling || scaling->size < sizeof *scaling || !out || !isnormal(scaling->global) || scaling->global < 0)
		return GW_EINVAL;
	if (gw_format_find(&m.format, "nvfp4", NULL) || !count || count % m.format->group_cols)
		return GW_EINVAL;
	m.global = scaling->global;
	m.old = scaling->kept;
	return gw_quantise(gw_rounding_best(), &m, out, out + count / 2);
}

/* --- which way a part goes --- */

static int put_quantised(struct godwit_publisher *p, const struct godwit_part *part, struct weight w)
{
	int err = w.stored[GW_STORED_VALUES]->has_checked_format ? 0 : check_stored(p, part->name);

	w.stored[GW_STORED_VALUES]->has_checked_format = !err;
	w.m.p = part->bits;
	if (!err)
		err = place(p, part, &w);
	if (err || !part->bytes)
		return err;
	if (p->info.keep_scales && (err = find_old_scales(p, &w)))
		return err;
	return w.stored[GW_STORED_GLOBAL] ? put_fused(p, part, &w) : put_weight(p, &w);
}

int gw_put_through_host(struct godwit_publisher *p, const struct godwit_part *part,
			int (*put)(struct godwit_publisher *p, const struct godwit_part *part))
{
	struct godwit_part copy = {.size = gw_min_u64(part->size, sizeof copy)};
	void *bits = malloc(part->bytes + 1);
	int err = bits ? gw_put_release_bits(p) : GW_ENOMEM;

	memcpy((uint8_t *)&copy + sizeof copy.size, (const uint8_t *)part + sizeof copy.size, copy.size - sizeof copy.size);
	copy.bits = bits;
	p->gpu.has_parts = 0;
	if (!err)
		err = gw_put_gpu_explain(p, gw_finder_copy(p->gpu.finder, bits, (uintptr_t)part->bits, part->bytes));
	if (!err)
		err = put(p, &copy);
	if (!err)
		err = gw_put_release_bits(p);
	p->gpu.has_parts = 1;
	free(bits);
	return err;
}

static int put_stack(struct godwit_publisher *p, const struct godwit_part *part, const struct weight *w)
{
	static const uint64_t origin[3];
	const uint64_t whole[3] = {w->experts, w->whole[1], w->whole[0] / w->experts},
		       *at = part->start ? part->start : origin;
	int err = lies_in(part, 3, whole) ? 0 : misfit(p, part, 3, whole);

	for (uint64_t i = 0; !err && part->bytes && i < part->shape[0]; i++) {
		const uint64_t shape[2] = {part->shape[2], part->shape[1]},
			       start[2] = {(at[0] + i) * whole[2] + at[2], at[1]};
		const uint64_t bytes = part->bytes / part->shape[0];
		uint8_t *bits = malloc(bytes);

		if (!bits)
			return GW_ENOMEM;
		gw_transpose(bits, (const uint8_t *)part->bits + i * bytes, shape[1], shape[0], w->m.width);
		err = put_quantised(p,
				    &(struct godwit_part){sizeof *part, part->name, part->dtype, 2, shape, start, bits,
							  bytes, NULL},
				    *w);
		if (!err)
			err = gw_put_finish_bands(p);
		free(bits);
	}
	return err;
}

int gw_put_is_quantised(struct godwit_publisher *p, const char *name)
{
	return is_stored(p, name, &(struct weight){0});
}

static int put_widened(struct godwit_publisher *p, const struct godwit_part *part)
{
	struct godwit_part wide = {.size = gw_min_u64(part->size, sizeof wide)};
	uint8_t *bits;
	int err;

	if (p->gpu.has_parts)
		return gw_put_through_host(p, part, put_widened);
	bits = malloc(2 * part->bytes + 1);
	if (!bits)
		return GW_ENOMEM;
	memcpy((uint8_t *)&wide + sizeof wide.size, (const uint8_t *)part + sizeof wide.size, wide.size - sizeof wide.size);
	gw_half_widen(part->bits, part->bytes / 2, bits);
	wide.dtype = "F32";
	wide.bits = bits;
	wide.bytes *= 2;
	err = gw_put_projected(p, &wide);
	if (!err)
		err = gw_put_release_bits(p);
	free(bits);
	return err;
}

int gw_put_projected(struct godwit_publisher *p, const struct godwit_part *part)
{
	enum gw_dtype from = gw_dtype_parse(part->dtype, strlen(part->dtype));
	const struct gw_put_tensor *t = gw_put_find(p, part->name);
	enum gw_dtype to = t ? (enum gw_dtype)t->is.dtype : from;
	int is_master = from == GW_DT_F32 || from == GW_DT_BF16 || from == GW_DT_F16;
	int is_rounded = is_master && (to == GW_DT_BF16 || (to == GW_DT_F16 && from != GW_DT_BF16));
	struct weight w;

	if (is_master && is_stored(p, part->name, &w)) {
		w.m.width = gw_dtype_width(from);
		if (w.experts && w.is_on_gpu) /* The host transposes them. */
			return gw_put_through_host(p, part, gw_put_projected);
		return from == GW_DT_F16 ? put_widened(p, part)
		       : w.experts	 ? put_stack(p, part, &w)
					 : put_quantised(p, part, w);
	}
	if (!t || to == GW_DT_F4 || !(from == to ? part->bytes != 0 : is_rounded) || !lies_in(part, t->is.rank, t->is.shape))
		return gw_put_stored(p, part);
	return from == GW_DT_F16 && to != from ? put_widened(p, part) : put_in_bands(p, part, gw_dtype_width(from), to);
}

int gw_put_check_format(struct godwit_publisher *p)
{
	char name[GW_FORMAT_NAME_MAX];

	if (!p->info.project[0] || !strcmp(p->info.project, "bf16"))
		return 0;
	for (uint32_t i = 0; i < p->listed; i++)
		if (gw_put_is_quantised(p, gw_format_weight_name(p->tensors[i].is.name, name)))
			return 0;
	return gw_diag_set(
		&p->why, GW_EINVAL,
		"the checkpoint has no weights in the format %s; start the run from the output of `godwit project`",
		p->info.project);
}

int gw_put_choose_format(struct godwit_publisher *p)
{
	return p->info.project[0] ? gw_format_find(&p->format, p->info.project, &p->why) : 0;
}
