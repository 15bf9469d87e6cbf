/*
 * Layouts: where the elements of a matrix lie that an engine has rearranged. The language, with worked cases:
 * proto/MAP.md. A window (struct gw_dev_window) without a layout is affine: two pitches. With one, its element (r, c)
 * has the coordinates from[0] + r and from[1] + c of the layout, and lies where the layout puts these.
 *
 * An element is cut into `parts`, the lowest bits first, which follow each other along one axis: there the
 * coordinate is x * parts + p. A table, where there is one, takes each coordinate to another. Then each axis's
 * coordinate is taken apart in a mixed radix, the lowest digit first, and
 *
 *     unit = sum over the digits of both axes of digit * stride
 *
 * says which unit of `unit_bits` bits, counted from the window's base, holds that part: as its codec writes it. Units
 * of 4 bits lie two in a byte, the lower in the lower half. A layout is constant once made; any number of threads.
 */
#ifndef GW_PATCH_LAYOUT_H
#define GW_PATCH_LAYOUT_H

#include <stddef.h>
#include <stdint.h>

#include "base/err.h"

enum {
	GW_LAYOUT_DIGITS_MAX = 24,	 /* an axis */
	GW_LAYOUT_TABLE_MAX = 1 << 26,	 /* coordinates of a table */
};

/* How a part's bits become a unit's. All can be undone: what cannot is opaque. */
enum gw_codec {
	GW_CODEC_SAME = 0,
	GW_CODEC_XOR = 1,	 /* with xor_bits: offset binary to two's complement and back */
	GW_CODEC_VALUES = 2,	 /* a permutation of the 16 or 256 values of a part of 4 or 8 bits */
	GW_CODEC_BF16_F32 = 3,	 /* 16 to 32 bits: zeros below */
	GW_CODEC_F16_F32 = 4,	 /* 16 to 32 bits, exactly; not-a-numbers keep their payload's bits */
	GW_CODEC_E8M0_F32 = 5,	 /* 8 to 32 bits: << 23 */
	GW_CODEC_F32_E8M0 = 6,	 /* 32 to 8 bits: powers of two alone */
	GW_CODECS
};

struct gw_digit {
	uint64_t radix;	 /* 0 in the highest digit of an axis, and there only: all that is left */
	uint64_t stride; /* units */
};

struct gw_layout {
	uint32_t number;	    /* the caller's */
	unsigned width;		    /* bytes of an element: 1, 2, 4, 8 */
	unsigned parts, parts_axis; /* 1, 2, 4, 8 or 16; 0 rows, 1 columns */
	unsigned unit_bits;	    /* 4, 8, 16, 32, 64; with a codec that keeps sizes, width * 8 / parts */
	enum gw_codec codec;
	uint64_t xor_bits;
	uint8_t values[256]; /* VALUES: part to unit, … */
	uint8_t back[256];   /* … and unit to part, made by gw_layout_new */
	unsigned digits[2];
	struct gw_digit digit[2][GW_LAYOUT_DIGITS_MAX];
	/* NULL: none. Coordinate to coordinate, no two to the same, all below GW_LAYOUT_TABLE_MAX. */
	uint32_t *table[2];
	uint64_t table_n[2];
	/* Made by gw_layout_new: the coordinate that leads here and 1, or 0; table_back_n is one more than the largest. */
	uint32_t *table_back[2];
	uint64_t table_back_n[2];
	/* Made by gw_layout_new: what the lowest digits of each axis add, as long as their radixes are powers of two. */
	struct gw_low_digits {
		unsigned count, bits, mask;
		uint64_t unit[256];
	} low[2];
};

/* The kernels need only the types, and NVRTC lacks GCC's built-in functions. */
#ifndef __CUDACC__

/* Copies what spec says, tables too; `back`, table_back and table_back_n of the spec are not read, nor `values` without
 * that codec. xor_bits is 0 without its codec. GW_EINVAL with the reason, GW_ENOMEM. */
int gw_layout_new(struct gw_layout **out, const struct gw_layout *spec, struct gw_diag *why);
void gw_layout_free(struct gw_layout *l);

/* Whether elements from[a] … from[a] + n[a] - 1 of both axes have places, no two units the same one. *units: one more
 * than the highest unit, exactly; 0 without elements. GW_EINVAL or GW_EOVERFLOW with the reason. Goes over that part
 * of a table. */
int gw_layout_fits(const struct gw_layout *l, const uint64_t from[2], const uint64_t n[2], uint64_t *units,
		   struct gw_diag *why);

/* What one axis adds to a unit's number; x is an element's coordinate that fits. The unit of part p of element (r, c)
 * is the sum of both, with p for the parts' axis and 0 for the other. */
uint64_t gw_layout_axis(const struct gw_layout *l, unsigned axis, uint64_t x, unsigned p);
/* The same for n elements from x, n > 0; along the parts' axis all parts of each, in order. Far faster than one by one. */
void gw_layout_axis_run(const struct gw_layout *l, unsigned axis, uint64_t x, uint64_t n, uint64_t *out);

static inline uint64_t gw_layout_quotient(uint64_t a, uint64_t b)
{
	return !(b & (b - 1)) ? a >> __builtin_ctzll(b) : (a | b) >> 32 ? a / b : (uint32_t)a / (uint32_t)b;
}

/* What the digits add for a coordinate behind the table. */
static inline __attribute__((always_inline)) uint64_t gw_layout_place(const struct gw_layout *l, unsigned axis, uint64_t u)
{
	const struct gw_digit *d = &l->digit[axis][l->low[axis].count];
	uint64_t unit = l->low[axis].unit[u & l->low[axis].mask];

	for (u >>= l->low[axis].bits; __builtin_expect(d->radix != 0, 0); d++) {
		const uint64_t above = gw_layout_quotient(u, d->radix);

		unit += (u - above * d->radix) * d->stride;
		u = above;
	}
	return unit + u * d->stride;
}

static inline __attribute__((always_inline)) uint64_t gw_layout_unit(const struct gw_layout *l, uint64_t r, uint64_t c, unsigned p)
{
	const uint64_t y = l->parts_axis ? r : r * l->parts + p, x = l->parts_axis ? c * l->parts + p : c;

	return gw_layout_place(l, 0, l->table[0] ? l->table[0][y] : y) + gw_layout_place(l, 1, l->table[1] ? l->table[1][x] : x);
}

/* What gw_layout_element derives from a layout and a range. It is all zero at first, and may be kept while both stay the same. */
struct gw_layout_inverse {
	unsigned count;
	/* The digits that reach beyond 0, by rising stride: the largest value, and what one of it means in the coordinate. */
	struct gw_reach {
		uint64_t most, stride, weight;
		unsigned axis;
	} digit[2 * GW_LAYOUT_DIGITS_MAX];
};
/* The inverse, for elements that fit as said above; 0 where none of them has that unit. `kept` may be NULL. */
int gw_layout_element(const struct gw_layout *l, const uint64_t from[2], const uint64_t n[2], uint64_t unit,
		      uint64_t *r, uint64_t *c, unsigned *p, struct gw_layout_inverse *kept);

/* A part's bits to a unit's, and back. GW_EOPAQUE where the codec has none for these bits. */
int gw_layout_encode(const struct gw_layout *l, uint64_t part, uint64_t *unit);
int gw_layout_decode(const struct gw_layout *l, uint64_t unit, uint64_t *part);

/* Part p of an element's bits, and the element from all its parts. */
static inline unsigned gw_layout_part_bits(const struct gw_layout *l)
{
	return l->width * 8 >> __builtin_ctz(l->parts);
}
static inline uint64_t gw_layout_cut(const struct gw_layout *l, uint64_t element, unsigned p)
{
	unsigned bits = gw_layout_part_bits(l);

	return bits == 64 ? element : element >> p * bits & (((uint64_t)1 << bits) - 1);
}

#endif /* __CUDACC__ */
#endif
