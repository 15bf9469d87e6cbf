/* Applies the daemon's corrections to the old bits that a rank has guessed (proto/PUBLISH.md, "Old bits"). Each is
 * relative to the new bits, so one that comes again after a lost connection does no harm. */
#include <stdlib.h>
#include <string.h>

#include "patch/assemble/share_inside.h"
#include "patch/element.h"

static int apply_changes(struct gw_share *s, struct gw_copy *c, struct gw_rd *r)
{
	uint8_t *old = malloc(c->elements * c->width);
	int err = 0;

	if (!old)
		return GW_ENOMEM;
	gw_copy_assume_unchanged(c);
	memcpy(old, c->previous.bits, c->elements * c->width);
	while (!err && gw_rd_left(r)) {
		const size_t at = gw_rd_u32(r);
		const uint8_t *bits = gw_rd_bytes(r, c->width);

		if (bits && at < c->elements)
			memcpy(old + at * c->width, bits, c->width);
		else
			err = GW_EMALFORMED;
	}
	if (!err)
		err = gw_copy_correct(s, c, old);
	free(old);
	return err;
}

/* Returns a whole tensor that has the rank's new bits in their places. Its other pages are never touched. */
static uint8_t *spread_new_bits(const struct gw_share *s, const struct gw_share_tensor *t)
{
	uint8_t *bits = calloc(1, t->is->bytes);
	struct gw_box box;
	uint64_t run;

	for (const struct gw_copy *c = t->copies; bits && c; c = c->next) {
		if (c->put_in != s->version)
			continue;
		gw_copy_box(s, c, &box);
		gw_box_scatter(&box, c->width, c->previous.bits, 0, c->elements, bits);
		for (size_t i = 0; i < c->changes; i++)
			memcpy(bits + gw_box_element(&box, c->at[i], &run) * c->width, c->new_bits + i * c->width,
			       c->width);
	}
	return bits;
}

struct replay {
	struct gw_share *share;
	const struct gw_share_tensor *tensors[2]; /* the tensor, and its scales or NULL */
	uint8_t *bits[2], *tile;
	struct gw_hot *hot; /* the scales that the patch at hand changes */
};

static int apply_body(struct replay *p, enum gw_bodies kind, const struct gw_model *model, uint32_t bytes,
		      struct gw_rd *r)
{
	const int of_scales = kind == GW_BODIES_OF_SCALES;
	const struct gw_diff_row *row = p->tensors[of_scales]->row;
	const unsigned width = gw_dtype_width((enum gw_dtype)row->new_->dtype);
	const uint32_t tile = gw_rd_u32(r);
	const uint8_t *body = gw_rd_bytes(r, bytes);
	uint64_t hot[GW_TILE_ELEMENTS_MAX / 64];
	struct gw_tile_changes c;
	struct gw_tile_rect rect;
	int err;

	if (!body || tile >= row->tiling.count)
		return GW_EMALFORMED;
	gw_tiling_rect(&row->tiling, tile, &rect);
	err = gw_body_decode(p->share->decoder, model, body, bytes, &rect, width,
			     gw_tile_gather(p->bits[of_scales], width, &rect, p->tile),
			     gw_hot_tile(kind == GW_BODIES_AFTER_SCALES ? p->hot : NULL, row->elements, &rect, hot),
			     &c);
	for (size_t i = 0; !err && i < c.n; i++)
		memcpy(p->bits[of_scales] + gw_tile_element(&rect, c.at[i]) * width, c.new_bits + i * width, width);
	return !err && of_scales ? gw_hot_add(p->hot, &rect, c.at, c.n) : err;
}

/* Reads what one patch has for one of the two tensors. */
static int apply_bodies(struct replay *p, struct gw_rd *r)
{
	const enum gw_bodies kind = (enum gw_bodies)gw_rd_u8(r);
	const struct gw_share_tensor *t = p->tensors[kind == GW_BODIES_OF_SCALES];
	struct gw_model *model = NULL;
	int err = t ? 0 : GW_EMALFORMED;

	if (!err && gw_rd_u8(r))
		err = gw_rd_u8(r) == t->is->dtype ? gw_model_read(&model, (enum gw_dtype)t->is->dtype, r)
						  : GW_EMALFORMED;
	if (!err && kind == GW_BODIES_OF_SCALES) {
		gw_hot_free(p->hot);
		p->hot = NULL;
		err = gw_hot_new(&p->hot, t->row->elements, t->row->tiling.count);
	}
	for (uint32_t bytes; !err && (bytes = gw_rd_u32(r));)
		err = apply_body(p, kind, model, bytes, r);
	gw_model_free(model);
	return err ? err : r->err;
}

static int take_from_tensor(struct gw_share *s, struct gw_copy *c, const uint8_t *tensor)
{
	uint8_t *old = malloc(c->elements * c->width);
	struct gw_box box;
	int err;

	if (!old)
		return GW_ENOMEM;
	gw_copy_box(s, c, &box);
	gw_box_gather(&box, c->width, tensor, 0, c->elements, old);
	err = gw_copy_correct(s, c, old);
	free(old);
	return err;
}

/* The patches lead from the rank's new bits to the newest version, for all its parts of the tensor. */
static int apply_patches(struct gw_share *s, const struct gw_share_tensor *t, struct gw_rd *r)
{
	const struct gw_share_tensor *scales = t->companion ? &s->tensors[t->companion - 1] : NULL;
	struct replay p = {s, {t, scales}, .tile = malloc((size_t)8 * GW_TILE_ELEMENTS_MAX)};
	int err = !p.tile ? GW_ENOMEM : s->decoder ? 0 : gw_tile_decoder_new(&s->decoder);

	if (scales &&
	    (!scales->row || gw_companion_fits((enum gw_dtype)t->is->dtype, t->row->elements, scales->row->elements)))
		err = GW_EMALFORMED;
	for (int i = 0; !err && i < 2 && p.tensors[i]; i++)
		err = (p.bits[i] = spread_new_bits(s, p.tensors[i])) ? 0 : GW_ENOMEM;
	while (!err && gw_rd_left(r))
		err = apply_bodies(&p, r);
	for (struct gw_copy *c = t->copies; !err && c; c = c->next)
		if (c->put_in == s->version && c->elements)
			err = take_from_tensor(s, c, p.bits[0]);
	gw_hot_free(p.hot);
	free(p.bits[0]);
	free(p.bits[1]);
	free(p.tile);
	return err;
}

int gw_share_take_old(struct gw_share *s, const uint8_t *records, size_t n, struct gw_diag *why)
{
	struct gw_rd r, whole;
	int err = s->is_corrected
			  ? 0
			  : gw_share_verify(s, why); /* A correction would make any damage part of the new bits. */

	s->is_corrected = 1;
	for (gw_rd_init(&r, records, n); !err && gw_rd_left(&r);) {
		const uint32_t number = gw_rd_u32(&r), bytes = gw_rd_u32(&r);
		const uint32_t kind = number >> GW_CORRECTION_SHIFT, part = number - (kind << GW_CORRECTION_SHIFT);
		const uint8_t *data = gw_rd_bytes(&r, bytes);
		struct gw_copy *c = data && part < s->part_count ? s->parts[part] : NULL;

		if (!c || (kind == GW_CORRECTION_BITS && s->arriving.n + bytes > c->elements * c->width))
			return GW_EMALFORMED;
		gw_wr_bytes(&s->arriving, data, bytes);
		err = s->arriving.err;
		if (err || kind == GW_CORRECTION_CONTINUED ||
		    (kind == GW_CORRECTION_BITS && bytes && s->arriving.n < c->elements * c->width))
			continue;
		gw_rd_init(&whole, s->arriving.p, s->arriving.n);
		s->arriving.n = 0;
		if (kind == GW_CORRECTION_BITS)
			err = gw_copy_correct(s, c, bytes ? s->arriving.p : NULL);
		else if (kind == GW_CORRECTION_CHANGES)
			err = apply_changes(s, c, &whole);
		else
			err = apply_patches(s, &s->tensors[c->tensor], &whole);
	}
	return err;
}
