#include "layouts.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "base/num.h"
#include "lists.h"
#include "tests/unit/support/layout_units.h"

enum { DIGITS = 4 };

static void shuffle(struct gw_rng *r, uint32_t *v, uint64_t n)
{
	for (uint64_t i = 0; i < n; i++) {
		uint64_t k = gw_rng_below(r, i + 1);

		v[i] = v[k];
		v[k] = (uint32_t)i;
	}
}

static void random_codec(struct gw_rng *r, struct gw_layout *s)
{
	uint32_t values[256];
	unsigned part;

	s->width = 1u << gw_rng_below(r, 4);
	do
		s->parts = 1u << gw_rng_below(r, 5);
	while (s->width * 8 / s->parts < 4);
	s->parts_axis = (unsigned)gw_rng_below(r, 2);
	part = s->unit_bits = s->width * 8 / s->parts;
	if (gw_rng_below(r, 3) == 0)
		return;
	s->codec = GW_CODEC_XOR;
	s->xor_bits = gw_rng_u64(r) >> (64 - part);
	if (part <= 8 && gw_rng_below(r, 2)) {
		s->codec = GW_CODEC_VALUES;
		shuffle(r, values, 1u << part);
		for (unsigned i = 0; i < 1u << part; i++)
			s->values[i] = (uint8_t)values[i];
	} else if (part == 8 && gw_rng_below(r, 2)) {
		s->codec = GW_CODEC_E8M0_F32;
		s->unit_bits = 32;
	} else if (part == 16) {
		s->codec = gw_rng_below(r, 2) ? GW_CODEC_BF16_F32 : GW_CODEC_F16_F32;
		s->unit_bits = 32;
	} else if (part == 32 && gw_rng_below(r, 2)) {
		s->codec = GW_CODEC_F32_E8M0;
		s->unit_bits = 8;
	}
	if (s->codec != GW_CODEC_XOR)
		s->xor_bits = 0;
}

/* Digits for coordinates below n; *reach has how many values each takes. Some radices are powers of two. */
static void random_digits(struct gw_rng *r, struct gw_layout *s, unsigned axis, uint64_t n, uint64_t reach[DIGITS])
{
	unsigned more = (unsigned)gw_rng_below(r, DIGITS), i;

	for (i = 0; i < more && n > 1; i++) {
		uint64_t radix = gw_rng_below(r, 2) ? 2u << gw_rng_below(r, 5) : 2 + gw_rng_below(r, 30);

		s->digit[axis][i].radix = radix;
		reach[i] = gw_min_u64(radix, n);
		n = gw_div_up(n, radix);
	}
	reach[i] = n;
	s->digits[axis] = i + 1;
}

/* Strides in a random order of the digits, so that no two units are the same. */
static void random_strides(struct gw_rng *r, struct gw_layout *s, uint64_t reach[2][DIGITS])
{
	unsigned n = s->digits[0] + s->digits[1];
	uint32_t order[2 * DIGITS];
	uint64_t below = 0;

	shuffle(r, order, n);
	for (unsigned i = 0; i < n; i++) {
		unsigned axis = order[i] >= s->digits[0], k = order[i] - (axis ? s->digits[0] : 0);
		uint64_t stride = below + 1 + (gw_rng_below(r, 4) ? 0 : gw_rng_below(r, 3));

		s->digit[axis][k].stride = stride;
		below += (reach[axis][k] - 1) * stride;
	}
}

static void make_layout(struct layouts *k, struct gw_rng *r, uint64_t extent)
{
	struct gw_layout spec = {0};
	uint64_t reach[2][DIGITS], *n[2] = {&k->w.rows, &k->w.cols};

	random_codec(r, &spec);
	for (unsigned a = 0; a < 2; a++) {
		uint64_t along = spec.parts_axis == a ? spec.parts : 1, all;

		k->w.from[a] = gw_rng_below(r, 2) ? 0 : gw_rng_below(r, 20);
		*n[a] = 1 + gw_rng_below(r, extent / along);
		all = (k->w.from[a] + *n[a]) * along;
		if (!gw_rng_below(r, 3)) {
			spec.table_n[a] = all;
			spec.table[a] = calloc(all, sizeof *spec.table[a]);
			assert(spec.table[a]);
			shuffle(r, spec.table[a], all);
		}
		random_digits(r, &spec, a, all, reach[a]);
	}
	random_strides(r, &spec, reach);
	assert(!gw_layout_new(&k->l, &spec, NULL));
	free(spec.table[0]);
	free(spec.table[1]);
}

/* A part's bits that the codec can write. */
static uint64_t random_unit(const struct gw_layout *l, struct gw_rng *r)
{
	uint64_t part = gw_rng_u64(r) >> (64 - gw_layout_part_bits(l)), unit;

	if (l->codec == GW_CODEC_F32_E8M0)
		part &= 0x7f800000;
	if (l->codec == GW_CODEC_F16_F32 && !gw_rng_below(r, 4))
		part &= gw_rng_below(r, 2) ? 0x83ff : 0xfdff; /* without a leading one, and all kinds of the others */
	assert(!gw_layout_encode(l, part, &unit));
	return unit;
}

void layouts_make(struct layouts *k, struct gw_rng *r, uint64_t extent)
{
	uint64_t units, n[2];

	memset(k, 0, sizeof *k);
	make_layout(k, r, extent);
	n[0] = k->w.rows;
	n[1] = k->w.cols;
	assert(!gw_layout_fits(k->l, k->w.from, n, &units, NULL));
	k->w.layout = k->l;
	k->w.width = k->l->width;
	k->w.base = gw_rng_below(r, 2) ? 0 : gw_rng_below(r, 50);
	k->w.row0 = gw_rng_below(r, 1000);
	k->w.col0 = gw_rng_below(r, 1000);
	k->w.tensor_cols = k->w.col0 + n[1] + gw_rng_below(r, 10);
	k->bytes = k->w.base + gw_div_up(units * k->l->unit_bits, 8);
	k->memory = lists_guarded(k->bytes);
	for (uint64_t i = 0; i < k->bytes; i++)
		k->memory[i] = (uint8_t)gw_rng_u64(r);
	for (uint64_t row = 0; row < n[0]; row++)
		for (uint64_t col = 0; col < n[1]; col++)
			for (unsigned p = 0; p < k->l->parts; p++)
				gw_layout_store(k->l, k->memory + k->w.base,
						gw_layout_unit(k->l, k->w.from[0] + row, k->w.from[1] + col, p),
						random_unit(k->l, r));
}

void layouts_free(struct layouts *k)
{
	lists_guarded_free(k->memory, k->bytes);
	gw_layout_free(k->l);
}

struct gw_dev_window layouts_window(const struct layouts *k, struct gw_rng *r)
{
	struct gw_dev_window w = k->w;
	uint64_t down = gw_rng_below(r, w.rows), right = gw_rng_below(r, w.cols);

	w.rows = gw_rng_below(r, w.rows - down + 1);
	w.cols = gw_rng_below(r, w.cols - right + 1);
	w.from[0] += down;
	w.from[1] += right;
	w.row0 += down;
	w.col0 += right;
	return w;
}

int layouts_spoil(const struct layouts *k, const struct gw_dev_window *w, struct gw_rng *r)
{
	uint64_t unit, odd, part;

	if (!w->rows || !w->cols)
		return 0;
	unit = gw_layout_unit(k->l, w->from[0] + gw_rng_below(r, w->rows), w->from[1] + gw_rng_below(r, w->cols),
			      (unsigned)gw_rng_below(r, k->l->parts));
	for (int tries = 0; tries < 40; tries++) {
		odd = gw_layout_load(k->l, k->memory + w->base, unit) ^ (uint64_t)1 << gw_rng_below(r, k->l->unit_bits);
		if (!gw_layout_decode(k->l, odd, &part))
			continue;
		gw_layout_store(k->l, k->memory + w->base, unit, odd);
		return 1;
	}
	return 0;
}
