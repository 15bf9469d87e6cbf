/* The scan with AVX2 and AVX-512. */
#include "patch/diff/scan_impl.h"

#if defined(__x86_64__)

#include <immintrin.h>

#include "patch/diff/scan_vectors.h"

#define AVX2 __attribute__((target("avx2,bmi")))
#define AVX512 __attribute__((target("avx512f,avx512bw,avx512vl,avx512vbmi2,popcnt")))

/* --- AVX2 ------------------------------------------------------------------------------------- */

/* All bits of the elements of 32 bytes that are equal. */
static AVX2 INLINE uint64_t equal32(unsigned width, const uint8_t *p, const uint8_t *q)
{
	__m256i a = _mm256_loadu_si256((const void *)p), b = _mm256_loadu_si256((const void *)q);

	return (uint32_t)_mm256_movemask_epi8(width == 1   ? _mm256_cmpeq_epi8(a, b)
					      : width == 2 ? _mm256_cmpeq_epi16(a, b)
					      : width == 4 ? _mm256_cmpeq_epi32(a, b)
							   : _mm256_cmpeq_epi64(a, b));
}

static AVX2 INLINE int differs256(const uint8_t *old, const uint8_t *new_bits)
{
	__m256i low = _mm256_cmpeq_epi8(_mm256_loadu_si256((const void *)old), _mm256_loadu_si256((const void *)new_bits));
	__m256i high = _mm256_cmpeq_epi8(_mm256_loadu_si256((const void *)(old + 32)),
					 _mm256_loadu_si256((const void *)(new_bits + 32)));

	return (uint32_t)_mm256_movemask_epi8(_mm256_and_si256(low, high)) < UINT32_MAX;
}

static AVX2 INLINE size_t append256(const struct gw_changes_buf *b, size_t count, const uint8_t *old,
				    const uint8_t *new_bits, unsigned width, uint32_t base)
{
	const uint64_t equal = equal32(width, old, new_bits) | equal32(width, old + 32, new_bits + 32) << 32;

	return append_marked(b, count, old, new_bits, ~equal, width, base);
}

static AVX2 size_t run256(struct gw_changes_buf *b, size_t count, const uint8_t *old, const uint8_t *new_bits, size_t n,
			  unsigned width, uint32_t base, uint64_t *sum, ptrdiff_t new_ahead)
{
	return by_width(differs256, append256, b, count, old, new_bits, n, width, base, sum, new_ahead);
}

static AVX2 uint64_t sum256(const uint8_t *p, size_t bytes)
{
	return sum_words(p, bytes);
}

const struct gw_scan_ops *gw_scan_avx2(void)
{
	static const struct gw_scan_ops ops = {run256, sum256};

	return __builtin_cpu_supports("avx2") && __builtin_cpu_supports("bmi") ? &ops : NULL;
}

/* --- AVX-512 ---------------------------------------------------------------------------------- */

static AVX512 INLINE int differs512(const uint8_t *old, const uint8_t *new_bits)
{
	return _mm512_cmpneq_epi32_mask(_mm512_loadu_si512(old), _mm512_loadu_si512(new_bits)) != 0;
}

/* One bit an element. */
static AVX512 INLINE uint64_t differ512(unsigned width, __m512i a, __m512i b)
{
	return width == 1   ? _mm512_cmpneq_epi8_mask(a, b)
	       : width == 2 ? _mm512_cmpneq_epi16_mask(a, b)
	       : width == 4 ? _mm512_cmpneq_epi32_mask(a, b)
			    : _mm512_cmpneq_epi64_mask(a, b);
}

static AVX512 INLINE __m512i pack512(unsigned width, uint64_t differ, __m512i v)
{
	return width == 1   ? _mm512_maskz_compress_epi8(differ, v)
	       : width == 2 ? _mm512_maskz_compress_epi16((__mmask32)differ, v)
	       : width == 4 ? _mm512_maskz_compress_epi32((__mmask16)differ, v)
			    : _mm512_maskz_compress_epi64((__mmask8)differ, v);
}

/* Those that differ are packed to the front of each column; what is written behind them belongs to who appends next. */
static AVX512 INLINE size_t append512(const struct gw_changes_buf *b, size_t count, const uint8_t *old,
				      const uint8_t *new_bits, unsigned width, uint32_t base)
{
	const __m512i elements =
		_mm512_set_epi8(63, 62, 61, 60, 59, 58, 57, 56, 55, 54, 53, 52, 51, 50, 49, 48, 47, 46, 45, 44, 43, 42,
				41, 40, 39, 38, 37, 36, 35, 34, 33, 32, 31, 30, 29, 28, 27, 26, 25, 24, 23, 22, 21, 20,
				19, 18, 17, 16, 15, 14, 13, 12, 11, 10, 9, 8, 7, 6, 5, 4, 3, 2, 1, 0);
	__m512i o = _mm512_loadu_si512(old), n = _mm512_loadu_si512(new_bits), first = _mm512_set1_epi32((int)base);
	uint64_t differ = differ512(width, o, n);
	__m512i at = _mm512_maskz_compress_epi8(differ, elements);
	size_t end = count + (size_t)__builtin_popcountll(differ);

	_mm512_storeu_si512(b->old_bits + count * width, pack512(width, differ, o));
	_mm512_storeu_si512(b->new_bits + count * width, pack512(width, differ, n));
	do {
		__m512i sixteen = _mm512_cvtepu8_epi32(_mm512_castsi512_si128(at));

		_mm512_storeu_si512(b->at + count, _mm512_add_epi32(first, sixteen));
		at = _mm512_alignr_epi64(at, at, 2);
		count += 16;
	} while (count < end);
	return end;
}

static AVX512 size_t run512(struct gw_changes_buf *b, size_t count, const uint8_t *old, const uint8_t *new_bits,
			    size_t n, unsigned width, uint32_t base, uint64_t *sum, ptrdiff_t new_ahead)
{
	return by_width(differs512, append512, b, count, old, new_bits, n, width, base, sum, new_ahead);
}

static AVX512 uint64_t sum512(const uint8_t *p, size_t bytes)
{
	__m512i even = _mm512_setzero_si512(), odd = even;
	size_t at = 0;

	for (; at + 2 * sizeof even <= bytes; at += 2 * sizeof even) {
		even = _mm512_add_epi64(even, _mm512_loadu_si512(p + at));
		odd = _mm512_add_epi64(odd, _mm512_loadu_si512(p + at + sizeof even));
	}
	even = _mm512_add_epi64(even, odd);
	return sum_words((const uint8_t *)&even, sizeof even) + sum_words(p + at, bytes - at);
}

const struct gw_scan_ops *gw_scan_avx512(void)
{
	static const struct gw_scan_ops ops = {run512, sum512};

	return __builtin_cpu_supports("avx512f") && __builtin_cpu_supports("avx512bw") &&
			       __builtin_cpu_supports("avx512vl") && __builtin_cpu_supports("avx512vbmi2") &&
			       __builtin_cpu_supports("popcnt")
		       ? &ops
		       : NULL;
}

#else

const struct gw_scan_ops *gw_scan_avx2(void)
{
	return NULL;
}

const struct gw_scan_ops *gw_scan_avx512(void)
{
	return NULL;
}

#endif
