#include "patch/device/device_layout.h"

#include <string.h>

#include "base/num.h"
#include "patch/element.h"
#include "patch/fingerprint.h"
#include "patch/device/layout_codec.h"

enum {
	ENTRIES = 4096, /* columns, or parts of columns, of a piece */
	BLOCK = 512,	/* of them decoded at a time, so that they stay in the first cache */
	WORTH = 16,	/* bytes of a run from which memcpy pays */
};

#define INLINE inline __attribute__((always_inline))

/* What the columns of a piece add to unit numbers, and how they lie together. */
struct columns {
	const struct gw_layout *l;
	const uint8_t *base;
	uint64_t n;
	unsigned right;		/* parts of a column that follow each other along the columns */
	uint64_t unit[ENTRIES]; /* right to a column */
	/* Where a unit is an element: runs of columns whose units are neighbours; run[runs] is n. */
	unsigned runs;
	uint16_t run[ENTRIES + 1];
	unsigned even; /* columns of each run where that is the same for all but the first and last, or 0 */
};

int gw_dev_layout_bytes(const struct gw_dev_window *w, uint64_t *bytes)
{
	const uint64_t n[2] = {w->rows, w->cols};
	const struct gw_layout *l = w->layout;
	uint64_t units;

	if (l->width != w->width || gw_layout_fits(l, w->from, n, &units, NULL))
		return GW_EINVAL;
	if (l->unit_bits < 8)
		*bytes = gw_div_up(units, 2);
	else if (gw_mul_u64(units, l->unit_bits / 8, bytes))
		return GW_EINVAL;
	return 0;
}

uint64_t gw_dev_layout_columns(const struct gw_layout *l)
{
	return ENTRIES / (l->parts_axis ? l->parts : 1);
}

static int units_are_elements(const struct gw_layout *l)
{
	return l->codec == GW_CODEC_SAME && l->parts == 1;
}

static void find_runs(struct columns *k)
{
	unsigned runs = 0;

	for (unsigned i = 0; i < k->n; i++)
		if (!i || k->unit[i] != k->unit[i - 1] + 1)
			k->run[runs++] = (uint16_t)i;
	k->run[runs] = (uint16_t)k->n;
	k->runs = runs;
	k->even = runs > 2 ? k->run[2] - k->run[1] : 0;
	for (unsigned i = 2; i + 1 < runs; i++)
		if (k->run[i + 1] - k->run[i] != (int)k->even)
			k->even = 0;
}

static void columns(struct columns *k, const struct gw_dev_window *w, const uint8_t *base,
		    const struct gw_dev_piece *piece)
{
	k->l = w->layout;
	k->base = base;
	k->n = piece->cols;
	k->right = k->l->parts_axis ? k->l->parts : 1;
	k->runs = 0;
	gw_layout_axis_run(k->l, 1, w->from[1] + piece->col, k->n, k->unit);
	if (units_are_elements(k->l))
		find_runs(k);
}

static INLINE void copy_runs(const struct columns *k, const uint8_t *base, unsigned width, unsigned first, unsigned end,
			     unsigned bytes, uint8_t *out)
{
	for (unsigned i = first; i < end; i++) {
		size_t at = k->run[i];

		memcpy(out + at * width, base + k->unit[at] * width,
		       bytes ? bytes : (size_t)(k->run[i + 1] - k->run[i]) * width);
	}
}

static INLINE void copy_each(const struct columns *k, const uint8_t *base, unsigned width, uint8_t *out)
{
	for (uint64_t i = 0; i < k->n; i++)
		memcpy(out + i * width, base + k->unit[i] * width, width);
}

/* Elements as they lie. */
static void copy_row(const struct columns *k, uint64_t row, uint8_t *out)
{
	unsigned width = k->l->width, last = k->runs - 1;
	const uint8_t *base = k->base + row * width;

	if (k->even) { /* sizes the compiler knows are a load and a store */
		unsigned bytes = k->even * width;

		copy_runs(k, base, width, 0, 1, 0, out);
		copy_runs(k, base, width, last, k->runs, 0, out);
		switch (bytes) {
		case 1:
			copy_runs(k, base, width, 1, last, 1, out);
			break;
		case 2:
			copy_runs(k, base, width, 1, last, 2, out);
			break;
		case 4:
			copy_runs(k, base, width, 1, last, 4, out);
			break;
		case 8:
			copy_runs(k, base, width, 1, last, 8, out);
			break;
		case 16:
			copy_runs(k, base, width, 1, last, 16, out);
			break;
		case 32:
			copy_runs(k, base, width, 1, last, 32, out);
			break;
		default:
			copy_runs(k, base, width, 1, last, 0, out);
		}
	} else if (k->n * width / k->runs >= WORTH) {
		copy_runs(k, base, width, 0, k->runs, 0, out);
	} else {
		switch (width) {
		case 1:
			copy_each(k, base, 1, out);
			break;
		case 2:
			copy_each(k, base, 2, out);
			break;
		case 4:
			copy_each(k, base, 4, out);
			break;
		default:
			copy_each(k, base, 8, out);
		}
	}
}

static INLINE void load_bytes(const uint8_t *base, const uint64_t *unit, unsigned bytes, uint64_t n, uint64_t *raw)
{
	for (uint64_t i = 0; i < n; i++)
		raw[i] = gw_element_load(base + unit[i] * bytes, bytes);
}

static void load(const struct columns *k, uint64_t row, const uint64_t *unit, uint64_t n, uint64_t *raw)
{
	const uint8_t *base = k->base + row * (k->l->unit_bits / 8);

	switch (k->l->unit_bits) {
	case 4:
		for (uint64_t i = 0; i < n; i++)
			raw[i] = k->base[(row + unit[i]) / 2] >> (row + unit[i]) % 2 * 4 & 15;
		break;
	case 8:
		load_bytes(base, unit, 1, n, raw);
		break;
	case 16:
		load_bytes(base, unit, 2, n, raw);
		break;
	case 32:
		load_bytes(base, unit, 4, n, raw);
		break;
	default:
		load_bytes(base, unit, 8, n, raw);
	}
}

/* Units to parts, in place. 0 where one is no part. */
static int decode(const struct gw_layout *l, uint64_t *raw, uint64_t n)
{
	uint64_t odd = 0;
	uint16_t h;

	switch (l->codec) {
	case GW_CODEC_XOR:
		for (uint64_t i = 0; i < n; i++)
			raw[i] ^= l->xor_bits;
		break;
	case GW_CODEC_VALUES:
		for (uint64_t i = 0; i < n; i++)
			raw[i] = l->back[raw[i]];
		break;
	case GW_CODEC_BF16_F32:
		for (uint64_t i = 0; i < n; i++) {
			odd |= raw[i] & 0xffff;
			raw[i] >>= 16;
		}
		break;
	case GW_CODEC_F16_F32:
		for (uint64_t i = 0; i < n; i++) {
			odd |= gw_codec_f32_to_f16((uint32_t)raw[i], &h) != 0;
			raw[i] = h;
		}
		break;
	case GW_CODEC_E8M0_F32:
		for (uint64_t i = 0; i < n; i++) {
			odd |= raw[i] & 0x807fffff;
			raw[i] >>= 23;
		}
		break;
	case GW_CODEC_F32_E8M0:
		for (uint64_t i = 0; i < n; i++)
			raw[i] <<= 23;
		break;
	default:
		break;
	}
	return !odd;
}

static INLINE void store_width(const uint64_t *element, uint64_t n, unsigned width, uint8_t *out)
{
	for (uint64_t i = 0; i < n; i++)
		gw_element_store(out + i * width, width, element[i]);
}

static void store(const uint64_t *element, uint64_t n, unsigned width, uint8_t *out)
{
	switch (width) {
	case 1:
		store_width(element, n, 1, out);
		break;
	case 2:
		store_width(element, n, 2, out);
		break;
	case 4:
		store_width(element, n, 4, out);
		break;
	default:
		store_width(element, n, 8, out);
	}
}

/* down: how many parts follow each other along the rows, and what each of them adds. */
static int decode_row(const struct columns *k, const uint64_t *row, unsigned down, uint8_t *out)
{
	unsigned bits = gw_layout_part_bits(k->l), right = k->right;
	uint64_t raw[BLOCK], element[BLOCK];

	for (uint64_t at = 0, n; at < k->n; at += n) {
		n = gw_min_u64(BLOCK / right, k->n - at);
		for (unsigned p = 0; p < down; p++) {
			load(k, row[p], k->unit + at * right, n * right, raw);
			if (!decode(k->l, raw, n * right))
				return GW_EUNPROVEN;
			for (uint64_t i = 0; i < n; i++) {
				uint64_t part = raw[i * right];

				for (unsigned q = 1; q < right; q++)
					part |= raw[i * right + q] << q * bits;
				element[i] = p ? element[i] | part << p * bits : part;
			}
		}
		store(element, n, k->l->width, out + at * k->l->width);
	}
	return 0;
}

static int take_row(const struct columns *k, uint64_t r, uint8_t *out)
{
	uint64_t row[16];

	gw_layout_axis_run(k->l, 0, r, 1, row);
	if (!k->runs)
		return decode_row(k, row, k->l->parts_axis ? 1 : k->l->parts, out);
	copy_row(k, row[0], out);
	return 0;
}

int gw_dev_layout_print(const struct gw_dev_window *w, const uint8_t *base, const struct gw_dev_piece *piece,
			uint64_t lane[2])
{
	uint8_t row[ENTRIES * 8];
	struct columns k;

	columns(&k, w, base, piece);
	for (uint64_t r = piece->row; r < piece->row + piece->rows; r++) {
		uint64_t first = (w->row0 + r) * w->tensor_cols + w->col0 + piece->col;
		const uint8_t *p = row;
		int err = 0;

		if (k.runs == 1)
			p = base + (gw_layout_axis(k.l, 0, w->from[0] + r, 0) + k.unit[0]) * w->width;
		else
			err = take_row(&k, w->from[0] + r, row);
		if (err)
			return err;
		gw_print_run(lane, w->width, first, p, k.n);
	}
	return 0;
}

int gw_dev_layout_gather(const struct gw_dev_window *w, const uint8_t *base, const struct gw_dev_piece *piece,
			 uint8_t *out)
{
	struct columns k;
	int err = 0;

	columns(&k, w, base, piece);
	for (uint64_t r = piece->row; !err && r < piece->row + piece->rows; r++)
		err = take_row(&k, w->from[0] + r, out + (r * w->cols + piece->col) * w->width);
	return err;
}
