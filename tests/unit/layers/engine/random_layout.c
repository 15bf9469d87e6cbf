#include "random_layout.h"

#include <stdlib.h>
#include <string.h>

#include "tests/unit/support/unit.h"
#include "base/num.h"

enum { DIGITS = 3 };

static void shuffle(struct gw_rng *r, uint32_t *v, uint64_t n)
{
	for (uint64_t i = n; i > 1; i--) {
		uint64_t k = gw_rng_below(r, i);
		uint32_t x = v[i - 1];

		v[i - 1] = v[k];
		v[k] = x;
	}
}

/* Radices of an axis whose coordinates are below n; *count of the highest digit. */
static void random_digits(struct gw_rng *r, struct gw_layout *l, unsigned axis, uint64_t n, uint64_t *count)
{
	unsigned digits = 1 + (unsigned)gw_rng_below(r, DIGITS);

	l->digits[axis] = 0;
	for (unsigned i = 0; i + 1 < digits && n > 1; i++) {
		uint64_t radix = 2 + gw_rng_below(r, gw_min_u64(n, 16));

		l->digit[axis][l->digits[axis]++].radix = radix;
		count[i] = gw_min_u64(radix, n);
		n = gw_div_up(n, radix);
	}
	count[l->digits[axis]] = n;
	l->digit[axis][l->digits[axis]++].radix = 0;
}

/* Strides such that nothing meets, in a random order of the digits. */
static void random_strides(struct gw_rng *r, struct gw_layout *l, uint64_t count[2][DIGITS])
{
	uint32_t order[2 * DIGITS];
	uint64_t reach = 0;
	unsigned n = l->digits[0] + l->digits[1];

	for (uint32_t i = 0; i < n; i++)
		order[i] = i;
	shuffle(r, order, n);
	for (unsigned i = 0; i < n; i++) {
		unsigned axis = order[i] >= l->digits[0], k = order[i] - (axis ? l->digits[0] : 0);
		uint64_t stride = reach + 1 + (gw_rng_below(r, 8) ? 0 : gw_rng_below(r, 3));

		l->digit[axis][k].stride = stride;
		reach += (count[axis][k] - 1) * stride;
	}
}

static void random_codec(struct gw_rng *r, struct gw_layout *l, enum gw_dtype dtype)
{
	unsigned bits = l->width * 8 / l->parts;
	uint32_t values[256];

	l->unit_bits = bits;
	if (bits == 16 && dtype == GW_DT_BF16 && gw_rng_below(r, 2)) {
		l->codec = GW_CODEC_BF16_F32;
		l->unit_bits = 32;
	} else if (bits <= 8 && gw_rng_below(r, 2)) {
		l->codec = GW_CODEC_VALUES;
		for (uint32_t i = 0; i < 256; i++)
			values[i] = i;
		shuffle(r, values, 1u << bits);
		for (uint32_t i = 0; i < 256; i++)
			l->values[i] = (uint8_t)(i < 1u << bits ? values[i] : 0);
	} else if (gw_rng_below(r, 2)) {
		l->codec = GW_CODEC_XOR;
		l->xor_bits = gw_rng_u64(r) >> (64 - bits);
	}
}

struct gw_layout *random_layout(struct gw_rng *r, enum gw_dtype dtype, uint64_t rows, uint64_t cols, uint64_t from[2],
				uint64_t *bytes)
{
	struct gw_layout spec = {.width = gw_dtype_width(dtype), .parts_axis = (unsigned)gw_rng_below(r, 2)}, *out;
	uint64_t count[2][DIGITS] = {{0}}, n[2] = {rows, cols}, units;
	struct gw_diag why = {""};

	do
		spec.parts = 1u << gw_rng_below(r, 5);
	while (spec.width * 8 / spec.parts < 4);
	random_codec(r, &spec, dtype);
	for (unsigned a = 0; a < 2; a++) {
		uint64_t all;

		from[a] = gw_rng_below(r, 3) ? 0 : gw_rng_below(r, 20);
		all = (from[a] + n[a]) * (spec.parts_axis == a ? spec.parts : 1);
		if (!gw_rng_below(r, 3)) {
			spec.table[a] = malloc(all * sizeof *spec.table[a]);
			spec.table_n[a] = all;
			for (uint32_t i = 0; i < all; i++)
				spec.table[a][i] = i;
			shuffle(r, spec.table[a], all);
		}
		random_digits(r, &spec, a, all, count[a]);
	}
	random_strides(r, &spec, count);
	ck_assert_msg(gw_layout_new(&out, &spec, &why) == 0, "%s", why.text);
	free(spec.table[0]);
	free(spec.table[1]);
	ck_assert_msg(gw_layout_fits(out, from, n, &units, &why) == 0, "%s", why.text);
	*bytes = gw_div_up(units * out->unit_bits, 8);
	return out;
}

static struct gw_bytes digits_of(const struct gw_layout *l, unsigned axis, uint8_t *p)
{
	for (unsigned i = 0; i < l->digits[axis]; i++) {
		gw_put_le64(p + 16 * i, l->digit[axis][i].radix);
		gw_put_le64(p + 16 * i + 8, l->digit[axis][i].stride);
	}
	return (struct gw_bytes){.p = p, .n = 16 * l->digits[axis]};
}

void declare_layout(struct gw_decl *d, const struct gw_layout *l, uint32_t *tables)
{
	uint8_t digits[2][16 * GW_LAYOUT_DIGITS_MAX], entry[4];
	struct gw_r_eng_layout row = {.width = (uint8_t)l->width, .parts = (uint8_t)l->parts,
				      .parts_axis = (uint8_t)l->parts_axis, .unit_bits = (uint8_t)l->unit_bits,
				      .codec = (uint8_t)l->codec, .xor_bits = l->xor_bits};
	struct gw_m_eng_layouts m = {.rows = {.v = &row, .n = 1}};
	struct gw_diag why = {""};
	uint32_t number[2] = {0, 0};

	for (unsigned a = 0; a < 2; a++) {
		if (!l->table[a])
			continue;
		for (uint64_t i = 0; i < l->table_n[a]; i++) {
			struct gw_m_eng_table t = {.id = *tables, .entries = {.p = entry, .n = 4}};

			gw_put_le32(entry, l->table[a][i]);
			ck_assert_int_eq(gw_decl_table(d, &t, NULL), 0);
		}
		number[a] = ++*tables;
	}
	row.row_table = number[0];
	row.col_table = number[1];
	row.row_digits = digits_of(l, 0, digits[0]);
	row.col_digits = digits_of(l, 1, digits[1]);
	if (l->codec == GW_CODEC_VALUES)
		row.values = (struct gw_bytes){.p = l->values, .n = l->unit_bits == 4 ? 16 : 256};
	ck_assert_msg(gw_decl_layouts(d, &m, &why) == 0, "%s", why.text);
}
