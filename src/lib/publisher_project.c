/* Masters that are put become what the checkpoint stores (proto/PROJECT.md), band by band. */
#include <math.h>
#include <stdlib.h>

#include "lib/publisher.h"
#include "weights/half.h"

enum { BAND_ELEMENTS = 1 << 21 };

/* Masters of a quantised weight, or of a slice of one. */
struct weight {
	struct gw_put_tensor *stored[GW_STORED_COUNT];
	uint64_t start[2], whole[2];
	struct gw_matrix m;
};

struct gw_put_held {
	struct gw_put_held *next;
	struct weight weight;
	uint8_t *copy; /* of the masters, or NULL while the caller's still last */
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
	struct gw_put_band band = {0};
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

static int is_as_format(const struct weight *w, enum gw_stored which)
{
	const struct gw_put_tensor *t = w->stored[which];
	uint64_t shape[2];

	if (!t)
		return !w->m.format->stored[which].suffix;
	return t->is.dtype == w->m.format->stored[which].dtype &&
	       t->is.rank == gw_format_shape(w->m.format, which, w->whole, shape) &&
	       !memcmp(t->is.shape, shape, t->is.rank * sizeof *shape);
}

static int is_stored(const struct godwit_publisher *p, const char *name, struct weight *w)
{
	for (enum gw_stored which = 0; which < GW_STORED_COUNT; which++) {
		const struct gw_put_tensor *t = w->stored[which] = stored_of(p, name, which);

		if (which == GW_STORED_VALUES && t && t->is.rank == 2) {
			w->whole[0] = t->is.shape[0];
			w->whole[1] = t->is.shape[1] * p->format->packed;
		}
		if (!is_as_format(w, which) || (p->format->packed > 1 && w->whole[1] % p->format->group_cols))
			return 0;
	}
	return 1;
}

static int find_stored(struct godwit_publisher *p, const char *name, struct weight *w)
{
	char other[GW_FORMAT_NAME_MAX];

	for (unsigned i = 0; gw_format_calibration(name, i, other); i++)
		if (gw_put_find(p, other))
			return gw_diag_set(&p->why, GW_EINVAL,
					   "the checkpoint has %s, so Godwit cannot quantise %s in its format; put the "
					   "quantised tensors, or start the run from the output of `godwit project`",
					   other, name);
	if (is_stored(p, name, w))
		return 0;
	return gw_diag_set(&p->why, GW_EINVAL,
			   "the checkpoint does not store %s in the format %s; start the run from the output of "
			   "`godwit project`", name, p->format->name);
}

static int place(struct godwit_publisher *p, const struct godwit_part *part, struct weight *w)
{
	unsigned long long group[2] = {p->format->group_rows,
				       p->format->group_cols ? p->format->group_cols : w->whole[1]};

	if (!lies_in(part, 2, w->whole))
		return gw_diag_set(&p->why, GW_EINVAL,
				   "the master weights of %s have shape [%llu, %llu], and the tensor or slice that "
				   "was put does not match that shape",
				   part->name, (unsigned long long)w->whole[0], (unsigned long long)w->whole[1]);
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

static void find_old_scales(const struct godwit_publisher *p, struct weight *w)
{
	const struct gw_tensor *t = &w->stored[GW_STORED_SCALES]->is;
	uint64_t at[2];

	(void)gw_format_shape(w->m.format, GW_STORED_SCALES, w->start, at);
	w->m.old_pitch = t->bytes / t->shape[0];
	w->m.old = p->base.p + t->offset + at[0] * w->m.old_pitch + at[1] * gw_dtype_width(t->dtype);
}

/* --- putting them --- */

static int locate(struct godwit_publisher *p, const struct weight *w, enum gw_stored which, struct gw_put_target *out)
{
	struct godwit_part part = w->stored[which]->shown;
	uint64_t shape[2], start[2];

	(void)gw_format_shape(p->format, which, w->m.size, shape);
	(void)gw_format_shape(p->format, which, w->start, start);
	part.shape = shape;
	part.start = start;
	part.bytes = gw_format_bytes(p->format, which, w->m.size);
	return gw_put_locate(p, &part, out);
}

static int put_band(struct godwit_publisher *p, const struct weight *w)
{
	struct gw_put_band band = {.masters = w->m};
	int err = locate(p, w, GW_STORED_VALUES, &band.values);

	if (!err)
		err = locate(p, w, GW_STORED_SCALES, &band.scales);
	return err ? err : gw_put_queue(p, &band);
}

/* What is of the whole weight. Every rank puts it, so that the daemon sees where they disagree. */
static int put_once(struct godwit_publisher *p, struct gw_put_tensor *t, const uint8_t *bits)
{
	struct gw_put_target target;
	struct godwit_part part;
	int err;

	if (!t || t->turn == p->turn)
		return 0;
	t->turn = p->turn;
	part = t->shown;
	part.bits = bits;
	err = gw_put_locate(p, &part, &target);
	gw_put_progress_add(p, part.bytes);
	return err ? err : gw_share_compare(p->share, target.copy, bits, NULL, 0);
}

static int put_weight(struct godwit_publisher *p, const struct weight *w)
{
	uint64_t rows = gw_quantise_band_rows(&w->m, BAND_ELEMENTS);
	struct weight band = *w;
	uint8_t shape[16];
	int err = 0;

	for (uint64_t row = 0; !err && row < w->m.size[0]; row += rows, band.start[0] += rows) {
		band.m = gw_quantise_band(&w->m, row, rows);
		err = put_band(p, &band);
	}
	gw_put_le64(shape, w->whole[0]);
	gw_put_le64(shape + 8, w->whole[1]);
	return err ? err : put_once(p, w->stored[GW_STORED_SHAPE], shape);
}

/* --- nvfp4: one global scale for the weights that engines fuse --- */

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

		if (t && t->is.bytes == 4) {
			f.globals[f.n++] = t;
			f.held += t->held != NULL;
		}
	}
	return f;
}

static int put_under(struct godwit_publisher *p, struct weight *w, const struct fused *f, float peak)
{
	struct gw_put_tensor *own = w->stored[GW_STORED_GLOBAL];
	uint8_t bits[4];
	int err;

	for (unsigned i = 0; i < f->n; i++)
		if (f->globals[i]->turn == p->turn && gw_f32_bits(f->globals[i]->peak) != gw_f32_bits(peak))
			return gw_diag_set(&p->why, GW_EINVAL,
					   "%s: a different peak was already given for the shared scale %s",
					   own->is.name,
					   f->globals[i]->is.name);
	own->peak = peak;
	w->m.global = gw_quantise_global(peak, p->info.keep_scales ? p->base.p + f->globals[0]->is.offset : NULL);
	gw_put_le32(bits, gw_f32_bits(w->m.global));
	err = put_once(p, own, bits);
	return err ? err : put_weight(p, w);
}

static int hold(struct godwit_publisher *p, const struct weight *w)
{
	struct gw_put_held *h = malloc(sizeof *h);

	if (!h)
		return GW_ENOMEM;
	*h = (struct gw_put_held){p->held, *w, NULL};
	p->held = w->stored[GW_STORED_GLOBAL]->held = h;
	return 0;
}

int gw_put_release_bits(struct godwit_publisher *p)
{
	for (struct gw_put_held *h = p->held; h && !h->copy; h = h->next) {
		struct gw_matrix *m = &h->weight.m;

		h->copy = malloc(m->size[0] * m->size[1] * m->width);
		if (!h->copy)
			return GW_ENOMEM;
		m->p = memcpy(h->copy, m->p, m->size[0] * m->size[1] * m->width);
	}
	return gw_put_finish_bands(p);
}

static void drop(struct godwit_publisher *p, struct gw_put_held *h)
{
	struct gw_put_held **at = &p->held;

	while (*at != h)
		at = &(*at)->next;
	*at = h->next;
	h->weight.stored[GW_STORED_GLOBAL]->held = NULL;
	free(h->copy);
	free(h);
}

static int put_with_held(struct godwit_publisher *p, struct weight *last, const struct fused *f)
{
	float peak = gw_put_peak(p, &last->m, 0);
	int err = 0;

	for (unsigned i = 0; i < f->n; i++)
		if (f->globals[i]->held)
			peak = gw_put_peak(p, &f->globals[i]->held->weight.m, peak);
	for (unsigned i = 0; !err && i < f->n; i++) {
		struct gw_put_held *h = f->globals[i]->held;

		err = put_under(p, h ? &h->weight : last, f, peak);
		if (!err && h && h->copy)
			err = gw_put_finish_bands(p);
		if (h)
			drop(p, h);
	}
	return err;
}

static int put_fused(struct godwit_publisher *p, const struct godwit_part *part, struct weight *w)
{
	const float *peak = part->size >= offsetof(struct godwit_part, peak) + sizeof part->peak ? part->peak : NULL;
	struct fused f = fused_with(p, part->name);

	if (w->stored[GW_STORED_GLOBAL]->held)
		return gw_diag_set(&p->why, GW_EDUPLICATE, "%s was passed to put() twice", part->name);
	/* The other rows are checked while they are quantised. */
	if (peak && (!isfinite(*peak) || gw_quantise_peak(w->m.p, w->m.width, w->m.size[1], 0) > *peak))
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
	return f.held + 1 < f.n ? hold(p, w) : put_with_held(p, w, &f);
}

int gw_put_drop_held(struct godwit_publisher *p, struct gw_diag *why)
{
	int err = 0;

	for (; p->held; drop(p, p->held))
		err = gw_diag_set(why, GW_EINVAL,
				  "%s shares a scale with weights that this rank did not put; put those too, "
				  "or pass the peak",
				  p->held->weight.stored[GW_STORED_VALUES]->is.name);
	return err;
}

void gw_put_describe(struct godwit_publisher *p, const char *name, struct godwit_slicing *out)
{
	struct fused f = fused_with(p, name);

	out->dtype = NULL;
	out->rows = p->format->group_rows;
	out->columns = p->format->group_cols;
	out->slices = (uint32_t)gw_min_u64(out->slices, gw_put_slices(stored_of(p, name, GW_STORED_SCALES), out->axis));
	out->fused = f.n;
	if (f.n)
		out->key = (uint32_t)(f.globals[0] - p->tensors);
}

/* --- which way a part goes --- */

static int put_quantised(struct godwit_publisher *p, const struct godwit_part *part, unsigned width)
{
	struct weight w = {.m = {.format = p->format, .p = part->bits, .width = width}};
	int err = find_stored(p, part->name, &w);

	if (!err)
		err = place(p, part, &w);
	if (err || !part->bytes)
		return err;
	if (p->info.keep_scales)
		find_old_scales(p, &w);
	return w.stored[GW_STORED_GLOBAL] ? put_fused(p, part, &w) : put_weight(p, &w);
}

/* Unless the caller named a format, each weight has the one in which the checkpoint stores it. */
int gw_put_is_quantised(struct godwit_publisher *p, const char *name)
{
	if (!gw_format_module(name) || strlen(name) > GW_SAFETENSORS_NAME_MAX)
		return 0;
	if (p->info.project[0])
		return stored_of(p, name, GW_STORED_SCALES) != NULL;
	for (unsigned i = 0; (p->format = gw_format_at(i)); i++)
		if (stored_of(p, name, GW_STORED_SCALES) && is_stored(p, name, &(struct weight){.m.format = p->format}))
			return 1;
	return 0;
}

static int put_widened(struct godwit_publisher *p, const struct godwit_part *part)
{
	struct godwit_part wide = {.size = gw_min_u64(part->size, sizeof wide)};
	uint8_t *bits = malloc(2 * part->bytes + 1);
	int err;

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

	if (is_master && gw_put_is_quantised(p, part->name))
		return from == GW_DT_F16 ? put_widened(p, part) : put_quantised(p, part, gw_dtype_width(from));
	if (!t || to == GW_DT_F4 || !(from == to ? part->bytes != 0 : is_rounded) || !lies_in(part, t->is.rank, t->is.shape))
		return gw_put_stored(p, part);
	return from == GW_DT_F16 && to != from ? put_widened(p, part) : put_in_bands(p, part, gw_dtype_width(from), to);
}

int gw_put_check_format(struct godwit_publisher *p)
{
	const char *suffix = p->info.project[0] ? p->format->stored[GW_STORED_SCALES].suffix : NULL;

	for (uint32_t i = 0; suffix && i < p->listed; i++)
		if (strstr(p->tensors[i].is.name, suffix))
			return 0;
	return suffix ? gw_diag_set(&p->why, GW_EINVAL,
				    "the checkpoint has no weights in the format %s; start the run from the output "
				    "of `godwit project`",
				    p->format->name)
		      : 0;
}

int gw_put_choose_format(struct godwit_publisher *p)
{
	if (p->info.keep_scales && (!p->local || !p->info.project[0]))
		return gw_diag_set(&p->why, GW_EINVAL,
				   "keep_scales works only with project and on the daemon's host, because the scales "
				   "are read from the base checkpoint there");
	return p->info.project[0] ? gw_format_find(&p->format, p->info.project, &p->why) : 0;
}
