/* Fingerprints and gathers windows through random layouts of every kind. */
#include <stdlib.h>

#include "base/num.h"
#include "gpu/verify/comparison.h"
#include "patch/device/layout_units.h"

enum { DIGITS = 4 };

/* A matrix in host memory, laid out as `l` says. */
struct matrix {
	struct gw_layout *l;
	struct gw_dev_window w; /* of all its elements */
	struct gw_dev_mem host;
};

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

/* Both axes have up to `extent` coordinates, parts counted. */
static int make_layout(struct matrix *m, struct gw_rng *r, uint64_t extent)
{
	struct gw_layout spec = {.width = m->w.width};
	uint64_t reach[2][DIGITS], *n[2] = {&m->w.rows, &m->w.cols};
	int err = 0;

	random_codec(r, &spec);
	for (unsigned a = 0; a < 2; a++) {
		uint64_t along = spec.parts_axis == a ? spec.parts : 1, all;

		m->w.from[a] = gw_rng_below(r, 2) ? 0 : gw_rng_below(r, 20);
		*n[a] = 1 + gw_rng_below(r, extent / along);
		all = (m->w.from[a] + *n[a]) * along;
		if (!gw_rng_below(r, 3)) {
			spec.table_n[a] = all;
			spec.table[a] = calloc(all, sizeof *spec.table[a]);
			if (spec.table[a])
				shuffle(r, spec.table[a], all);
			else
				err = GW_ENOMEM;
		}
		random_digits(r, &spec, a, all, reach[a]);
	}
	random_strides(r, &spec, reach);
	if (!err)
		err = gw_layout_new(&m->l, &spec, NULL);
	free(spec.table[0]);
	free(spec.table[1]);
	return err;
}

/* Stores a random part that the codec can write. */
static int store_part(const struct matrix *m, struct gw_rng *r, uint64_t at)
{
	const struct gw_layout *l = m->l;
	uint64_t part = gw_rng_u64(r) >> (64 - gw_layout_part_bits(l)), unit;
	int err;

	if (l->codec == GW_CODEC_F32_E8M0)
		part &= 0x7f800000;
	if (l->codec == GW_CODEC_F16_F32 && !gw_rng_below(r, 4))
		part &= gw_rng_below(r, 2) ? 0x83ff : 0xfdff; /* subnormal numbers, and all kinds of the others */
	err = gw_layout_encode(l, part, &unit);
	if (!err)
		gw_layout_store(l, gw_host_bytes(m->host) + m->w.base, at, unit);
	return err;
}

static int make_memory(struct matrix *m, struct gw_rng *r)
{
	struct gw_dev_window *w = &m->w;
	uint64_t units;
	int err = gw_layout_fits(m->l, w->from, (const uint64_t[2]){w->rows, w->cols}, &units, NULL);

	if (err)
		return err;
	w->layout = m->l;
	w->base = gw_rng_below(r, 2) ? 0 : gw_rng_below(r, 50);
	w->row0 = gw_rng_below(r, 1000);
	w->col0 = gw_rng_below(r, 1000);
	w->tensor_cols = w->col0 + w->cols + gw_rng_below(r, 10);
	m->host.bytes = w->base + gw_div_up(units * m->l->unit_bits, 8);
	m->host.addr = (uintptr_t)malloc(m->host.bytes);
	if (!m->host.addr)
		return GW_ENOMEM;
	gw_random_bytes(r, gw_host_bytes(m->host), m->host.bytes);
	for (uint64_t i = 0; i < w->rows * w->cols; i++)
		for (unsigned p = 0; !err && p < m->l->parts; p++)
			err = store_part(m, r,
					 gw_layout_unit(m->l, w->from[0] + i / w->cols, w->from[1] + i % w->cols, p));
	return err;
}

/* It may be empty. */
static struct gw_dev_window random_inside(struct gw_dev_window w, struct gw_rng *r)
{
	const uint64_t down = gw_rng_below(r, w.rows), right = gw_rng_below(r, w.cols);

	w.rows = gw_rng_below(r, w.rows - down + 1);
	w.cols = gw_rng_below(r, w.cols - right + 1);
	w.from[0] += down;
	w.from[1] += right;
	w.row0 += down;
	w.col0 += right;
	return w;
}

/* Gives a unit of the window bits that its codec never writes. Returns 0 if there are none. */
static int spoil(const struct matrix *m, const struct gw_dev_window *w, struct gw_rng *r)
{
	uint8_t *base = gw_host_bytes(m->host) + w->base;
	uint64_t row, col, unit, part;

	if (!w->rows || !w->cols)
		return 0;
	row = w->from[0] + gw_rng_below(r, w->rows);
	col = w->from[1] + gw_rng_below(r, w->cols);
	unit = gw_layout_unit(m->l, row, col, (unsigned)gw_rng_below(r, m->l->parts));
	for (int tries = 0; tries < 40; tries++) {
		const uint64_t odd = gw_layout_load(m->l, base, unit) ^ (uint64_t)1 << gw_rng_below(r, m->l->unit_bits);

		if (gw_layout_decode(m->l, odd, &part)) {
			gw_layout_store(m->l, base, unit, odd);
			return 1;
		}
	}
	return 0;
}

static void compare(struct gw_comparison *c, const struct matrix *m)
{
	const struct gw_dev_window inside = c->plan.is_brief ? m->w : random_inside(m->w, &c->r);
	struct gw_dev_mem copy;

	if (gw_compare_put(c, m->host, &copy) && gw_compare_reading(c, &m->w, &m->host, &copy, 0) && !c->plan.is_brief)
		(void)gw_compare_reading(c, &inside, &m->host, &copy, 0);
	gw_compare_drop(c, &copy);
	if (spoil(m, &inside, &c->r) && gw_compare_put(c, m->host, &copy))
		(void)gw_compare_reading(c, &inside, &m->host, &copy, GW_EUNPROVEN);
	gw_compare_drop(c, &copy);
}

/* Takes the result of making the matrix's layout, and frees the matrix. */
static void fill_and_compare(struct gw_comparison *c, struct matrix *m, int err)
{
	if (!err)
		err = make_memory(m, &c->r);
	if (!err)
		compare(c, m);
	(void)gw_compare_done(c, err);
	free(gw_host_bytes(m->host));
	gw_layout_free(m->l);
}

void gw_compare_layout(struct gw_comparison *c, unsigned width)
{
	struct matrix m = {.w.width = width};

	fill_and_compare(c, &m, make_layout(&m, &c->r, c->plan.is_brief ? 16 : 16u << gw_rng_below(&c->r, 4)));
}

/* Scratch memory begins at each of the four alignments in turn, and the words are loaded in another way at three of
 * them. */
void gw_compare_swizzled(struct gw_comparison *c)
{
	for (unsigned i = 0; !c->err && i < 4; i++) {
		const uint64_t words = !i && !c->plan.is_brief ? 260 : 1 + gw_rng_below(&c->r, 5);
		const uint64_t rows = 1 + gw_rng_below(&c->r, words > 5 || c->plan.is_brief ? 9 : 600);
		const struct gw_layout spec = {.width = 1,
					       .parts = 1,
					       .unit_bits = 8,
					       .digits = {3, 2},
					       .digit = {{{2, 8}, {2, 4}, {0, 16 * (words + 1)}}, {{4, 1}, {0, 16}}}};
		struct matrix m = {.w = {.width = 1, .rows = rows, .cols = 4 * words, .from = {i, i % 2 * 4}}};

		fill_and_compare(c, &m, gw_layout_new(&m.l, &spec, NULL));
	}
}
