/*
 * NEON loops of the fingerprint. They compute modulo 2^64 as the scalar loop does, so the bits are equal.
 *
 * By products, which every aarch64 processor can do: a unit is multiplied by both halves of its key. The products with
 * the high half are shifted by 32 in the end, so sums of 32 bits are enough for them.
 *
 * By digits, with the dot product extension: every byte of a unit has a key of its own, which is the unit's key shifted
 * to that byte's place. udot sums the products of 16 bytes with one 8-bit digit of each of their keys.
 */
#include "patch/fingerprint_impl.h"

#if defined(__AARCH64EL__)

#include <arm_neon.h>
#include <string.h>
#include <sys/auxv.h>

#define INLINE inline __attribute__((always_inline))

/* --- by products --- */

enum { STEP = 8 }; /* units in each turn of the loop */

static _Alignas(64) uint32_t low_halves[2][GW_PRINT_BLOCK], high_halves[2][GW_PRINT_BLOCK];

static void split_keys_in_halves(void)
{
	for (unsigned l = 0; l < 2; l++)
		for (unsigned i = 0; i < GW_PRINT_BLOCK; i++) {
			low_halves[l][i] = (uint32_t)gw_print_offset_table[l][i];
			high_halves[l][i] = (uint32_t)(gw_print_offset_table[l][i] >> 32);
		}
}

/* Returns STEP units, widened to 32 bits. They are loaded as bytes, because they may have any alignment. */
static INLINE uint32x4x2_t load_units(unsigned width, const uint8_t *p)
{
	uint16x8_t words;

	if (width == 4)
		return (uint32x4x2_t){{vreinterpretq_u32_u8(vld1q_u8(p)), vreinterpretq_u32_u8(vld1q_u8(p + 16))}};
	words = width == 2 ? vreinterpretq_u16_u8(vld1q_u8(p)) : vmovl_u8(vld1_u8(p));
	return (uint32x4x2_t){{vmovl_u16(vget_low_u16(words)), vmovl_high_u16(words)}};
}

static INLINE void sum_products(uint64_t s[2], unsigned width, unsigned offset, const uint8_t *p, size_t n)
{
	uint64x2_t low[2][2] = {0};
	uint32x4_t high[2][2] = {0};
	size_t i = 0;

	for (; i + STEP <= n; i += STEP) {
		const uint32x4x2_t units = load_units(width, p + i * width);

#pragma GCC unroll 2
		for (size_t l = 0; l < 2; l++)
#pragma GCC unroll 2
			for (size_t k = 0; k < 2; k++) {
				const size_t at = offset + i + 4 * k;
				const uint32x4_t x = units.val[k], key = vld1q_u32(low_halves[l] + at);

				low[l][k] = vmlal_u32(low[l][k], vget_low_u32(key), vget_low_u32(x));
				low[l][k] = vmlal_high_u32(low[l][k], key, x);
				high[l][k] = vmlaq_u32(high[l][k], vld1q_u32(high_halves[l] + at), x);
			}
	}
#pragma GCC unroll 2
	for (size_t l = 0; l < 2; l++)
		s[l] += vaddvq_u64(vaddq_u64(low[l][0], low[l][1])) +
			((uint64_t)vaddvq_u32(vaddq_u32(high[l][0], high[l][1])) << 32);
	for (; i < n; i++) {
		uint32_t bits = 0;

		memcpy(&bits, p + i * width, width);
		s[0] += gw_print_offset_table[0][offset + i] * bits;
		s[1] += gw_print_offset_table[1][offset + i] * bits;
	}
}

static void products_part(uint64_t s[2], unsigned width, unsigned offset, const uint8_t *p, size_t n)
{
	if (width == 1)
		sum_products(s, 1, offset, p, n);
	else if (width == 2)
		sum_products(s, 2, offset, p, n);
	else
		sum_products(s, 4, offset, p, n);
}

static void products_blocks(uint64_t lane[2], unsigned width, uint64_t block, const uint8_t *p, uint64_t count)
{
	gw_print_blocks_by(products_part, lane, width, block, p, count);
}

const struct gw_print_ops *gw_print_neon(void)
{
	static const struct gw_print_ops ops = {products_part, products_blocks, split_keys_in_halves, NULL};

	return &ops;
}

/* --- by digits, for whole blocks of units of 1 or 2 bytes --- */

enum { VECTOR = 16, DIGITS = 8, BLOCK_BYTES_MAX = 2 * GW_PRINT_BLOCK };

_Static_assert(BLOCK_BYTES_MAX <= UINT32_MAX / (255 * 255),
	       "the sum of a block's products with one digit fits 32 bits");

/* By width - 1 and lane, in the order in which the loop reads them. */
static _Alignas(64) uint8_t key_digits[2][2][BLOCK_BYTES_MAX / VECTOR][DIGITS][VECTOR];

static void split_keys_in_digits(void)
{
	split_keys_in_halves();
	for (unsigned width = 1; width <= 2; width++)
		for (unsigned l = 0; l < 2; l++)
			for (unsigned at = 0; at < GW_PRINT_BLOCK * width; at++) {
				const uint64_t key = gw_print_offset_table[l][at / width] << (at % width * 8);

				for (unsigned d = 0; d < DIGITS; d++)
					key_digits[width - 1][l][at / VECTOR][d][at % VECTOR] = (uint8_t)(key >> d * 8);
			}
}

#if defined(__ARM_FEATURE_DOTPROD)
#define DOTPROD
#elif defined(__clang__)
#define DOTPROD __attribute__((target("dotprod")))
#else
#define DOTPROD __attribute__((target("arch=armv8.2-a+dotprod")))
#endif

/* In assembly, because clang 14 declares the intrinsic only if the whole file may use the extension. */
static DOTPROD INLINE uint32x4_t add_dot_products(uint32x4_t sums, uint8x16_t a, uint8x16_t b)
{
	__asm__("udot %0.4s, %1.16b, %2.16b" : "+w"(sums) : "w"(a), "w"(b));
	return sums;
}

/* Sums one lane of the two blocks at p, without their block keys. The blocks share each load of digits. */
static DOTPROD void sum_two_blocks(uint64_t s[2], unsigned width, unsigned lane, const uint8_t *p)
{
	const size_t bytes = (size_t)GW_PRINT_BLOCK * width;
	uint32x4_t sums[2][DIGITS] = {0};

	for (size_t at = 0; at < bytes; at += VECTOR) {
		const uint8x16_t first = vld1q_u8(p + at), second = vld1q_u8(p + bytes + at);

		if (at % 64 == 0) /* Each lane prefetches half of what follows. */
			gw_ask_ahead(p + lane * bytes + at, 0);
#pragma GCC unroll 8
		for (unsigned d = 0; d < DIGITS; d++) {
			const uint8x16_t digits = vld1q_u8(key_digits[width - 1][lane][at / VECTOR][d]);

			sums[0][d] = add_dot_products(sums[0][d], first, digits);
			sums[1][d] = add_dot_products(sums[1][d], second, digits);
		}
	}
	s[0] = s[1] = 0;
#pragma GCC unroll 8
	for (unsigned d = 0; d < DIGITS; d++) {
		s[0] += (uint64_t)vaddvq_u32(sums[0][d]) << d * 8;
		s[1] += (uint64_t)vaddvq_u32(sums[1][d]) << d * 8;
	}
}

static void digits_blocks(uint64_t lane[2], unsigned width, uint64_t block, const uint8_t *p, uint64_t count)
{
	const uint64_t paired = width == 4 ? 0 : count / 2 * 2, bytes = (uint64_t)GW_PRINT_BLOCK * width;

	for (uint64_t i = 0; i < paired; i += 2)
		for (unsigned l = 0; l < 2; l++) {
			uint64_t s[2];

			sum_two_blocks(s, width, l, p + i * bytes);
			lane[l] +=
				gw_print_block_key(l, block + i) * s[0] + gw_print_block_key(l, block + i + 1) * s[1];
		}
	products_blocks(lane, width, block + paired, p + paired * bytes, count - paired);
}

const struct gw_print_ops *gw_print_neon_dot(void)
{
	static const struct gw_print_ops ops = {products_part, digits_blocks, split_keys_in_digits, NULL};

	return getauxval(AT_HWCAP) & HWCAP_ASIMDDP ? &ops : NULL;
}

#else

const struct gw_print_ops *gw_print_neon(void)
{
	return NULL;
}

const struct gw_print_ops *gw_print_neon_dot(void)
{
	return NULL;
}

#endif
