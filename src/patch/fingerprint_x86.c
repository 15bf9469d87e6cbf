/*
 * Vector loops of the fingerprint. They reckon in the same ring as the scalar one, so bits are equal.
 *
 * By products: a 64-bit key times a unit of at most 32 bits is two 32 by 32 products; low and high are summed apart
 * and the high sum is shifted once at the end.
 *
 * By digits: a block is a row of words times a matrix of the keys' signed digits. vpdpwssd (AVX-512 VNNI) sums 32
 * products of word and digit, and vpmaddwd (AVX2) 16. A byte is a word, a unit of 4 bytes two of them. Words
 * are taken as signed, so 2^15 is taken from each, and 2^15 times the sum of all keys of a block is given back.
 */
#include "patch/fingerprint_impl.h"

#if defined(__x86_64__)

#include <assert.h>
#include <immintrin.h>
#include <stdlib.h>
#include <string.h>

#include "base/rng.h"

#define AVX2 __attribute__((target("avx2")))
#define AVX512 __attribute__((target("avx512f,avx512bw,avx512dq,avx512vl,avx512vnni")))
#define INLINE inline __attribute__((always_inline))

static void tail_sum(uint64_t s[2], unsigned width, unsigned offset, const uint8_t *p, size_t n)
{
	for (size_t i = 0; i < n; i++) {
		uint32_t bits = 0;

		memcpy(&bits, p + i * width, width);
		s[0] += gw_print_offset_table[0][offset + i] * bits;
		s[1] += gw_print_offset_table[1][offset + i] * bits;
	}
}

/* The key of a word is the sum of its digits, shifted by 0, 11, 22, 33 and 49. Sums of 32 bits hold those of the first
 * three without overflow; those of the last two may wrap, since they are wanted modulo 2^31 and 2^15 only. The key of a
 * byte has four digits of 16 bits, and sums of them all fit. */
enum { WORDS = 32, DIGITS = 5, EXACT = 3 };

static const unsigned word_bits[DIGITS] = {11, 11, 11, 16, 16}, byte_bits[DIGITS - 1] = {16, 16, 16, 16};

/* Modulo 2^64 there is nothing above the last digit. */
static void split_key(uint64_t key, const unsigned *bits, unsigned count, int16_t *digits, size_t pitch)
{
	for (unsigned d = 0; d < count; d++) {
		uint64_t half = (uint64_t)1 << (bits[d] - 1);
		int digit = (int)((key + half) & (2 * half - 1)) - (int)half;

		digits[d * pitch] = (int16_t)digit;
		key = (key - (uint64_t)(int64_t)digit) >> bits[d];
	}
}

/* The AVX2 loop may begin at any offset, so each digit has a row of its own. The padding keeps the rows out of each
 * other's cache sets. The loop folds its sums every STRETCH units, when each holds 64 products. */
enum { ROW = GW_PRINT_BLOCK + 32, STRETCH = 512 };

static _Alignas(64) int16_t word_rows[2][DIGITS][ROW], byte_rows[2][DIGITS - 1][ROW];
static uint64_t bias_before[2][GW_PRINT_BLOCK + 1]; /* 2^15 times the sum of the keys before an offset */

static void avx2_init(void)
{
	for (unsigned l = 0; l < 2; l++)
		for (unsigned i = 0; i < GW_PRINT_BLOCK; i++) {
			uint64_t key = gw_print_offset_table[l][i];

			bias_before[l][i + 1] = bias_before[l][i] + (key << 15);
			split_key(key, word_bits, DIGITS, (int16_t *)word_rows[l] + i, ROW);
			split_key(key, byte_bits, DIGITS - 1, (int16_t *)byte_rows[l] + i, ROW);
		}
}

static AVX2 INLINE uint64_t total4(__m256i v)
{
	__m128i s = _mm_add_epi64(_mm256_castsi256_si128(v), _mm256_extracti128_si256(v, 1));

	return (uint64_t)_mm_cvtsi128_si64(s) + (uint64_t)_mm_extract_epi64(s, 1);
}

/* Eight sums of 32 bits as four of 64, shifted left by less than 31. */
static AVX2 INLINE __m256i widen4(__m256i s, unsigned shift)
{
	const __m256i by = _mm256_set1_epi64x(1 << shift);

	return _mm256_add_epi64(_mm256_mul_epi32(s, by), _mm256_mul_epi32(_mm256_srli_epi64(s, 32), by));
}

static AVX2 INLINE __m256i fold4(unsigned width, const __m256i s[DIGITS])
{
	const int top = width == 1 ? 2 : 3; /* the first of the two digits whose sums may wrap */
	__m256i high = _mm256_add_epi32(s[top], _mm256_slli_epi32(s[top + 1], 16));
	__m256i low = _mm256_add_epi64(widen4(s[0], 0), widen4(s[1], width == 1 ? 16 : 11));

	if (width == 2)
		low = _mm256_add_epi64(low, widen4(s[2], 22));
	high = _mm256_add_epi64(high, _mm256_srli_epi64(high, 32));
	return _mm256_add_epi64(low, _mm256_slli_epi64(high, width == 1 ? 32 : 33));
}

static AVX2 INLINE __m256i load_words16(unsigned width, const uint8_t *p)
{
	return width == 1 ? _mm256_cvtepu8_epi16(_mm_loadu_si128((const void *)p))
			  : _mm256_xor_si256(_mm256_loadu_si256((const void *)p), _mm256_set1_epi16((short)0x8000));
}

static AVX2 INLINE __m256i load_digits16(unsigned width, unsigned lane, int digit, size_t offset)
{
	return _mm256_loadu_si256((const void *)((width == 1 ? byte_rows[lane][digit] : word_rows[lane][digit]) + offset));
}

/* In assembly, because gcc 12 copies and spills the accumulators of the intrinsic. */
#define ADD_PRODUCTS(acc, words, digits) __asm__("vpaddd %1, %0, %0" : "+x"(acc) : "x"(_mm256_madd_epi16(words, digits)))

/* Units of 1 or 2 bytes, by digits. */
static AVX2 INLINE void sum_digits(uint64_t s[2], unsigned width, unsigned offset, const uint8_t *p, size_t n)
{
	const int count = width == 1 ? DIGITS - 1 : DIGITS;
	const size_t most = n / 16 * 16;
	__m256i total[2] = {_mm256_setzero_si256(), _mm256_setzero_si256()};

	for (size_t i = 0; i < most;) {
		const size_t end = most - i < STRETCH ? most : i + STRETCH;
		__m256i acc[2][DIGITS];

#pragma GCC unroll 5
		for (int d = 0; d < count; d++)
			acc[0][d] = acc[1][d] = _mm256_setzero_si256();
		for (; i < end; i += 16) {
			__m256i x = load_words16(width, p + i * width);

#pragma GCC unroll 2
			for (unsigned l = 0; l < 2; l++)
#pragma GCC unroll 5
				for (int d = 0; d < count; d++)
					ADD_PRODUCTS(acc[l][d], x, load_digits16(width, l, d, offset + i));
		}
#pragma GCC unroll 2
		for (int l = 0; l < 2; l++)
			total[l] = _mm256_add_epi64(total[l], fold4(width, acc[l]));
	}
#pragma GCC unroll 2
	for (int l = 0; l < 2; l++)
		s[l] += total4(total[l]) + (width == 2 ? bias_before[l][offset + most] - bias_before[l][offset] : 0);
	tail_sum(s, width, offset + (unsigned)most, p + most * width, n - most);
}

/* Units of 4 bytes, by products. */
static AVX2 void sum_products(uint64_t s[2], unsigned offset, const uint8_t *p, size_t n)
{
	const uint64_t *k0 = gw_print_offset_table[0] + offset, *k1 = gw_print_offset_table[1] + offset;
	__m256i low0 = _mm256_setzero_si256(), low1 = low0, high0 = low0, high1 = low0;
	size_t i = 0;

	for (; i + 4 <= n; i += 4) {
		__m256i d = _mm256_cvtepu32_epi64(_mm_loadu_si128((const void *)(p + i * 4)));
		__m256i b0 = _mm256_loadu_si256((const void *)(k0 + i)),
			b1 = _mm256_loadu_si256((const void *)(k1 + i));

		low0 = _mm256_add_epi64(low0, _mm256_mul_epu32(b0, d));
		low1 = _mm256_add_epi64(low1, _mm256_mul_epu32(b1, d));
		high0 = _mm256_add_epi64(high0, _mm256_mul_epu32(_mm256_srli_epi64(b0, 32), d));
		high1 = _mm256_add_epi64(high1, _mm256_mul_epu32(_mm256_srli_epi64(b1, 32), d));
	}
	s[0] += total4(low0) + (total4(high0) << 32);
	s[1] += total4(low1) + (total4(high1) << 32);
	tail_sum(s, 4, offset + (unsigned)i, p + i * 4, n - i);
}

static AVX2 void avx2_part(uint64_t s[2], unsigned width, unsigned offset, const uint8_t *p, size_t n)
{
	if (width == 1)
		sum_digits(s, 1, offset, p, n);
	else if (width == 2)
		sum_digits(s, 2, offset, p, n);
	else
		sum_products(s, offset, p, n);
}

/* One lane of the two blocks at p + at, without block keys. The loop is bound by its loads, so two blocks share each
 * vector of digits, and the registers then hold the sums of only one lane. Each lane prefetches half of what follows. */
static AVX2 INLINE void sum_two_blocks(uint64_t s[2], unsigned width, unsigned lane, const uint8_t *p, size_t at)
{
	const int count = width == 1 ? DIGITS - 1 : DIGITS;
	const size_t bytes = (size_t)GW_PRINT_BLOCK * width, per_line = 4 / width; /* vectors of words */
	__m256i total[2] = {_mm256_setzero_si256(), _mm256_setzero_si256()};

	for (size_t i = 0; i < GW_PRINT_BLOCK;) {
		__m256i acc[2][DIGITS];

#pragma GCC unroll 5
		for (int d = 0; d < count; d++)
			acc[0][d] = acc[1][d] = _mm256_setzero_si256();
		do {
			gw_ask_ahead(p + at + lane * bytes + i * width, 0);
#pragma GCC unroll 4
			for (unsigned k = 0; k < per_line; k++, i += 16) {
				__m256i x = load_words16(width, p + at + i * width);
				__m256i y = load_words16(width, p + at + bytes + i * width);

#pragma GCC unroll 5
				for (int d = 0; d < count; d++) {
					__m256i digits = load_digits16(width, lane, d, i);

					__asm__("" : "+x"(digits)); /* or gcc loads them twice */
					ADD_PRODUCTS(acc[0][d], x, digits);
					ADD_PRODUCTS(acc[1][d], y, digits);
				}
			}
		} while (i % STRETCH);
#pragma GCC unroll 2
		for (int k = 0; k < 2; k++)
			total[k] = _mm256_add_epi64(total[k], fold4(width, acc[k]));
	}
#pragma GCC unroll 2
	for (int k = 0; k < 2; k++)
		s[k] = total4(total[k]) + (width == 2 ? bias_before[lane][GW_PRINT_BLOCK] : 0);
}

static AVX2 void avx2_blocks(uint64_t lane[2], unsigned width, uint64_t block, const uint8_t *p, uint64_t count)
{
	const uint64_t most = width == 4 ? 0 : count & ~(uint64_t)1;

	for (uint64_t i = 0; i < most; i += 2)
		for (unsigned l = 0; l < 2; l++) {
			uint64_t s[2];

			if (width == 1)
				sum_two_blocks(s, 1, l, p, i * GW_PRINT_BLOCK);
			else
				sum_two_blocks(s, 2, l, p, i * GW_PRINT_BLOCK * 2);
			lane[l] += gw_print_block_key(l, block + i) * s[0] + gw_print_block_key(l, block + i + 1) * s[1];
		}
	gw_print_blocks_by(avx2_part, lane, width, block + most, p + most * width * GW_PRINT_BLOCK, count - most);
}

static const struct gw_print_ops avx2_ops = {avx2_part, avx2_blocks, avx2_init, NULL};

const struct gw_print_ops *gw_print_avx2(void)
{
	return __builtin_cpu_supports("avx2") ? &avx2_ops : NULL;
}

/* Not _mm512_reduce_add_epi64, which some compilers write with signed additions that may overflow. */
static AVX512 uint64_t total8(__m512i v)
{
	_Alignas(64) uint64_t x[8];

	_mm512_store_si512(x, v);
	return x[0] + x[1] + x[2] + x[3] + x[4] + x[5] + x[6] + x[7];
}

/* Units of 4 bytes, by products. */
static AVX512 INLINE void avx512_sum(uint64_t s[2], unsigned offset, const uint8_t *p, size_t n)
{
	const uint64_t *k0 = gw_print_offset_table[0] + offset, *k1 = gw_print_offset_table[1] + offset;
	__m512i low0 = _mm512_setzero_si512(), low1 = low0, high0 = low0, high1 = low0;
	size_t i = 0;

	for (; i + 8 <= n; i += 8) {
		__m512i d = _mm512_cvtepu32_epi64(_mm256_loadu_si256((const void *)(p + i * 4)));
		__m512i b0 = _mm512_loadu_si512(k0 + i), b1 = _mm512_loadu_si512(k1 + i);

		low0 = _mm512_add_epi64(low0, _mm512_mul_epu32(b0, d));
		low1 = _mm512_add_epi64(low1, _mm512_mul_epu32(b1, d));
		high0 = _mm512_add_epi64(high0, _mm512_mul_epu32(_mm512_srli_epi64(b0, 32), d));
		high1 = _mm512_add_epi64(high1, _mm512_mul_epu32(_mm512_srli_epi64(b1, 32), d));
	}
	s[0] += total8(_mm512_add_epi64(low0, _mm512_slli_epi64(high0, 32)));
	s[1] += total8(_mm512_add_epi64(low1, _mm512_slli_epi64(high1, 32)));
	tail_sum(s, 4, offset + (unsigned)i, p + i * 4, n - i);
}

static AVX512 void avx512_part(uint64_t s[2], unsigned width, unsigned offset, const uint8_t *p, size_t n)
{
	if (width == 4)
		avx512_sum(s, offset, p, n);
	else
		avx2_part(s, width, offset, p, n);
}

static _Alignas(64) int16_t word_digits[GW_PRINT_BLOCK / WORDS][2][DIGITS][WORDS]; /* in the order of use */
static _Alignas(64) int16_t byte_digits[GW_PRINT_BLOCK / WORDS][2][DIGITS - 1][WORDS];

static void init_lane(unsigned lane)
{
	uint32_t size[EXACT][16] = {{0}};

	for (unsigned i = 0; i < GW_PRINT_BLOCK; i++) {
		uint64_t key = gw_print_offset_table[lane][i];

		split_key(key, word_bits, DIGITS, (int16_t *)word_digits[i / WORDS][lane] + i % WORDS, WORDS);
		split_key(key, byte_bits, DIGITS - 1, (int16_t *)byte_digits[i / WORDS][lane] + i % WORDS, WORDS);
		for (unsigned d = 0; d < EXACT; d++)
			size[d][i / 2 % 16] += (uint32_t)abs(word_digits[i / WORDS][lane][d][i % WORDS]);
	}
	/* What a sum of 32 bits comes to at most over a block of words: 2^15 times this. */
	for (unsigned d = 0; d < EXACT; d++)
		for (unsigned c = 0; c < 16; c++)
			assert(size[d][c] < 1u << 16);
}

static void avx512_init(void)
{
	avx2_init();
	init_lane(0);
	init_lane(1);
}

/* Two vectors of words that share their keys: those of 32 units of this block and of the next; or the low halves of
 * 32 units, and the high ones. */
static AVX512 INLINE void load_words(unsigned width, const uint8_t *p, __m512i x[2])
{
	const __m512i sign = _mm512_set1_epi16((short)0x8000), one = _mm512_set1_epi16(1);
	const __m512i even = _mm512_set_epi16(62, 60, 58, 56, 54, 52, 50, 48, 46, 44, 42, 40, 38, 36, 34, 32, 30, 28,
					      26, 24, 22, 20, 18, 16, 14, 12, 10, 8, 6, 4, 2, 0);
	const uint8_t *next = p + (width == 4 ? 64 : GW_PRINT_BLOCK * width);
	__m512i a, b;

	if (width == 1) {
		x[0] = _mm512_cvtepu8_epi16(_mm256_loadu_si256((const void *)p));
		x[1] = _mm512_cvtepu8_epi16(_mm256_loadu_si256((const void *)next));
		return;
	}
	a = _mm512_xor_si512(_mm512_loadu_si512(p), sign);
	b = _mm512_xor_si512(_mm512_loadu_si512(next), sign);
	x[0] = width == 2 ? a : _mm512_permutex2var_epi16(a, even, b);
	x[1] = width == 2 ? b : _mm512_permutex2var_epi16(a, _mm512_or_si512(even, one), b);
}

/* In assembly, because gcc 12 spills the accumulators of the intrinsic, at a third of the speed. */
#define DOT(acc, words, digit) __asm__("vpdpwssd %2, %1, %0" : "+v"(acc) : "v"(words), "v"(digit))

/* 16 sums of 32 bits as 8 of 64. */
static AVX512 INLINE __m512i widen(__m512i s)
{
	return _mm512_add_epi64(_mm512_srai_epi64(_mm512_slli_epi64(s, 32), 32), _mm512_srai_epi64(s, 32));
}

static AVX512 INLINE __m512i fold_bytes(const __m512i s[DIGITS])
{
	__m512i low = _mm512_add_epi64(widen(s[0]), _mm512_slli_epi64(widen(s[1]), 16));
	__m512i high = _mm512_add_epi64(widen(s[2]), _mm512_slli_epi64(widen(s[3]), 16));

	return _mm512_add_epi64(low, _mm512_slli_epi64(high, 32));
}

static AVX512 INLINE __m512i fold_words(const __m512i s[DIGITS])
{
	/* Both that wrap, as one sum modulo 2^31 at the shift of the first. */
	__m512i sum, high = _mm512_add_epi32(s[3], _mm512_slli_epi32(s[4], 16));

	sum = _mm512_slli_epi64(_mm512_add_epi64(high, _mm512_srli_epi64(high, 32)), 33);
#pragma GCC unroll 3
	for (unsigned d = 0; d < EXACT; d++)
		sum = _mm512_add_epi64(sum, _mm512_slli_epi64(widen(s[d]), 11 * d));
	return sum;
}

/* Both lanes of both vectors of words over the block at p + at, without block keys, spread over columns. */
static AVX512 INLINE void sum_words(unsigned width, const uint8_t *p, uint64_t at, __m512i sum[2][2])
{
	const int count = width == 1 ? DIGITS - 1 : DIGITS;
	const size_t lines = width == 1 ? 1 : 2; /* that each step takes, one way or the other */
	__m512i acc[2][2][DIGITS], x[2];

#pragma GCC unroll 5
	for (int d = 0; d < count; d++)
		acc[0][0][d] = acc[0][1][d] = acc[1][0][d] = acc[1][1][d] = _mm512_setzero_si512();
	for (size_t i = 0; i < GW_PRINT_BLOCK / WORDS; i++) {
		for (size_t k = 0; k < lines; k++)
			gw_ask_ahead(p, at / 64 + lines * i + k);
		load_words(width, p + at + i * WORDS * width, x);
#pragma GCC unroll 2
		for (int l = 0; l < 2; l++)
#pragma GCC unroll 5
			for (int d = 0; d < count; d++) {
				__m512i digit =
					_mm512_load_si512(width == 1 ? byte_digits[i][l][d] : word_digits[i][l][d]);

				DOT(acc[l][0][d], x[0], digit);
				DOT(acc[l][1][d], x[1], digit);
			}
	}
#pragma GCC unroll 2
	for (int l = 0; l < 2; l++)
#pragma GCC unroll 2
		for (int k = 0; k < 2; k++)
			sum[l][k] = width == 1 ? fold_bytes(acc[l][k]) : fold_words(acc[l][k]);
}

/* Blocks by twos, of units of 4 bytes one by one. */
static AVX512 INLINE void sum_blocks(uint64_t lane[2], unsigned width, uint64_t block, const uint8_t *p, uint64_t count)
{
	const uint64_t biases = width == 1 ? 0 : width == 2 ? 1 : 0x10001;
	const unsigned together = width == 4 ? 1 : 2;
	__m512i sum[2][2], total[2] = {_mm512_setzero_si512(), _mm512_setzero_si512()};
	uint64_t keys[2] = {0, 0};

	for (uint64_t i = 0; i < count; i += together) {
		sum_words(width, p, i * width * GW_PRINT_BLOCK, sum);
#pragma GCC unroll 2
		for (unsigned l = 0; l < 2; l++) {
			if (width == 4)
				sum[l][0] = _mm512_add_epi64(sum[l][0], _mm512_slli_epi64(sum[l][1], 16));
#pragma GCC unroll 2
			for (unsigned k = 0; k < together; k++) {
				uint64_t key = gw_print_block_key(l, block + i + k);
				__m512i by = _mm512_set1_epi64((long long)key);

				total[l] = _mm512_add_epi64(total[l], _mm512_mullo_epi64(sum[l][k], by));
				keys[l] += key;
			}
		}
	}
	for (unsigned l = 0; l < 2; l++)
		lane[l] += total8(total[l]) + keys[l] * bias_before[l][GW_PRINT_BLOCK] * biases;
}

static AVX512 void avx512_blocks(uint64_t lane[2], unsigned width, uint64_t block, const uint8_t *p, uint64_t count)
{
	uint64_t most = width == 4 ? count : count & ~(uint64_t)1;

	if (width == 1)
		sum_blocks(lane, 1, block, p, most);
	else if (width == 2)
		sum_blocks(lane, 2, block, p, most);
	else
		sum_blocks(lane, 4, block, p, most);
	gw_print_blocks_by(avx512_part, lane, width, block + most, p + most * width * GW_PRINT_BLOCK, count - most);
}

static AVX512 INLINE __m512i load8(unsigned width, const uint8_t *p)
{
	if (width == 4)
		return _mm512_cvtepu32_epi64(_mm256_loadu_si256((const void *)p));
	if (width == 2)
		return _mm512_cvtepu16_epi64(_mm_loadu_si128((const void *)p));
	return _mm512_cvtepu8_epi64(_mm_loadl_epi64((const void *)p));
}

/* gw_print_block_key of eight blocks. */
static AVX512 INLINE __m512i block_keys(uint64_t seed, __m512i block)
{
	const __m512i one = _mm512_set1_epi64(1), step = _mm512_set1_epi64((long long)GW_SPLITMIX_STEP);
	__m512i z = _mm512_add_epi64(_mm512_mullo_epi64(_mm512_add_epi64(block, one), step),
				     _mm512_set1_epi64((long long)seed));

	z = _mm512_mullo_epi64(_mm512_xor_si512(z, _mm512_srli_epi64(z, 30)), _mm512_set1_epi64((long long)GW_SPLITMIX_MIX1));
	z = _mm512_mullo_epi64(_mm512_xor_si512(z, _mm512_srli_epi64(z, 27)), _mm512_set1_epi64((long long)GW_SPLITMIX_MIX2));
	return _mm512_or_si512(_mm512_xor_si512(z, _mm512_srli_epi64(z, 31)), one);
}

/* Sparse changes lie blocks apart: eight keys at a time cost less than to tell whether the last one still holds. */
static AVX512 INLINE size_t update8(uint64_t lane[2], unsigned width, const uint64_t *unit, const uint8_t *old_bits,
				    const uint8_t *new_bits, size_t n)
{
	__m512i total[2] = {_mm512_setzero_si512(), _mm512_setzero_si512()};
	const uint64_t seed[2] = {gw_print_block_seed(0), gw_print_block_seed(1)};
	size_t i = 0;

	for (; i + 8 <= n; i += 8) {
		__m512i u = _mm512_loadu_si512(unit + i), offset = _mm512_and_si512(u, _mm512_set1_epi64(GW_PRINT_BLOCK - 1));
		__m512i block = _mm512_srli_epi64(u, 10);
		__m512i change = _mm512_sub_epi64(load8(width, new_bits + i * width), load8(width, old_bits + i * width));

#pragma GCC unroll 2
		for (unsigned l = 0; l < 2; l++) {
			__m512i key = _mm512_mullo_epi64(block_keys(seed[l], block),
							 _mm512_i64gather_epi64(offset, gw_print_offset_table[l], 8));

			total[l] = _mm512_add_epi64(total[l], _mm512_mullo_epi64(key, change));
		}
	}
	lane[0] += total8(total[0]);
	lane[1] += total8(total[1]);
	return i;
}

static_assert(GW_PRINT_BLOCK == 1 << 10, "update8 shifts by it");

static AVX512 size_t avx512_update(uint64_t lane[2], unsigned width, const uint64_t *unit, const uint8_t *old_bits,
				   const uint8_t *new_bits, size_t n)
{
	if (width == 1)
		return update8(lane, 1, unit, old_bits, new_bits, n);
	return width == 2 ? update8(lane, 2, unit, old_bits, new_bits, n) : update8(lane, 4, unit, old_bits, new_bits, n);
}

static const struct gw_print_ops avx512_ops = {avx512_part, avx512_blocks, avx512_init, avx512_update};

const struct gw_print_ops *gw_print_avx512(void)
{
	return __builtin_cpu_supports("avx512vnni") && __builtin_cpu_supports("avx512bw") &&
			       __builtin_cpu_supports("avx512dq") && __builtin_cpu_supports("avx512vl")
		       ? &avx512_ops
		       : NULL;
}

#else

const struct gw_print_ops *gw_print_avx2(void)
{
	return NULL;
}

const struct gw_print_ops *gw_print_avx512(void)
{
	return NULL;
}

#endif
