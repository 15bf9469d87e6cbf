/* Finds and sorts the places of a tile's changes, eight at a time. put_parts in stage_put.c is the reference. */
#include "engine/places_x86.h"

#ifdef __x86_64__
#include <immintrin.h>

#define AVX512 __attribute__((target("avx512f,avx512bw,avx512cd,avx512dq,avx512vl,popcnt")))

/* A record is a unit's number above a byte of old bits and one of new bits. With NORMAL added, records have the same
 * order as doubles, which a processor compares twice as fast as integers. */
#define NORMAL (1ull << 62)
enum { LANES = 8, UNIT_SHIFT = 16, UNIT_BITS = 44, RECORDS_MAX = 4096 };
typedef uint64_t vector __attribute__((vector_size(64)));

static AVX512 inline vector times(vector v, uint64_t factor)
{
	return (vector)_mm512_mul_epu32((__m512i)v, _mm512_set1_epi64((long long)factor));
}

/* Orders the lanes whose numbers differ in these bits. The lanes in `upper` get the larger ones. */
static AVX512 inline __m512d order_lanes(__m512d v, uint64_t bits, __mmask8 upper)
{
	const __m512d other = _mm512_permutexvar_pd((__m512i)((vector){0, 1, 2, 3, 4, 5, 6, 7} ^ bits), v);

	return _mm512_mask_max_pd(_mm512_min_pd(v, other), upper, v, other);
}

static AVX512 inline __m512d merge_lanes(__m512d v, uint64_t bits)
{
	return order_lanes(order_lanes(order_lanes(v, bits, 0xf0), 2, 0xcc), 1, 0xaa);
}

/* A bitonic network in which every comparison moves the larger value up, so that n need not be a power of two. */
static AVX512 void sort_vectors(__m512d *v, size_t n)
{
	for (size_t i = 0; i < n; i++)
		v[i] = merge_lanes(order_lanes(order_lanes(order_lanes(v[i], 1, 0xaa), 3, 0xcc), 1, 0xaa), 7);
	for (size_t half = 1; half < n; half *= 2) {
		const __m512i reversed = _mm512_set_epi64(0, 1, 2, 3, 4, 5, 6, 7);

		for (size_t i = half; i < n; i = (i + 1) | half) {
			const __m512d low = v[i ^ (2 * half - 1)], high = _mm512_permutexvar_pd(reversed, v[i]);

			v[i ^ (2 * half - 1)] = _mm512_min_pd(low, high);
			v[i] = _mm512_permutexvar_pd(reversed, _mm512_max_pd(low, high));
		}
		for (size_t step = half / 2; step; step /= 2)
			for (size_t i = step; i < n; i = (i + 1) | step) {
				const __m512d low = v[i - step], high = v[i];

				v[i - step] = _mm512_min_pd(low, high);
				v[i] = _mm512_max_pd(low, high);
			}
		for (size_t i = 0; i < n; i++)
			v[i] = merge_lanes(v[i], 4);
	}
}

static AVX512 inline vector units_along(const struct gw_digit *d, vector coordinate)
{
	vector unit = {0};

	for (; d->radix; d++) {
		unit += times(coordinate & (d->radix - 1), d->stride);
		coordinate >>= __builtin_ctzll(d->radix);
	}
	return unit + times(coordinate, d->stride);
}

static AVX512 inline vector load_bits(const uint8_t *column, size_t i, unsigned width, __mmask8 lanes)
{
	return (vector)(width == 1 ? _mm512_cvtepu8_epi64(_mm_maskz_loadu_epi8(lanes, column + i))
				   : _mm512_cvtepu32_epi64(_mm256_maskz_loadu_epi32(lanes, column + 4 * i)));
}

static AVX512 size_t find_records(uint64_t *records, const struct gw_dev_window w, const struct gw_stage_result r)
{
	const struct gw_layout *l = w.layout;
	const uint64_t bits = l->unit_bits, ones = (1u << bits) - 1, first = w.row0 * w.tensor_cols;
	const int parts_log = __builtin_ctz(l->parts), bits_log = __builtin_ctzll(bits), axis = (int)l->parts_axis;
	const double reciprocal = 1 / (double)w.tensor_cols;
	size_t n = 0;

	for (size_t i = 0; i < r.n; i += LANES) {
		__mmask8 lanes = (__mmask8)(r.n - i < LANES ? (1u << (r.n - i)) - 1 : 0xff);
		const vector element = (vector)_mm512_maskz_loadu_epi64(lanes, r.elements + i) - first;
		const vector row =
			(vector)_mm512_cvttpd_epu64((_mm512_cvtepu64_pd((__m512i)element) + 0.5) * reciprocal);
		const vector col = element - times(row, w.tensor_cols) - w.col0, y = row + w.from[0],
			     x = col + w.from[1];
		const vector was = load_bits(r.old_bits, i, w.width, lanes),
			     now = load_bits(r.new_bits, i, w.width, lanes);
		const vector across = units_along(l->digit[!axis], axis ? y : x), along = (axis ? x : y) << parts_log;
		vector changed = (was ^ now) & (vector)(col < w.cols);

		while ((lanes = _mm512_test_epi64_mask((__m512i)changed, (__m512i)changed))) {
			const vector shift = (63 - (vector)_mm512_lzcnt_epi64((__m512i)(changed | 1))) & -bits;
			const vector unit = across + units_along(l->digit[axis], along + (shift >> bits_log));
			const vector record =
				NORMAL | unit << UNIT_SHIFT | (was >> shift & ones) << 8 | (now >> shift & ones);

			if (n > RECORDS_MAX ||
			    _mm512_mask_test_epi64_mask(lanes, (__m512i)unit, _mm512_set1_epi64(-(1LL << UNIT_BITS))))
				return SIZE_MAX;
			_mm512_storeu_si512(records + n, _mm512_maskz_compress_epi64(lanes, (__m512i)record));
			n += (size_t)__builtin_popcount(lanes);
			changed &= ~(ones << shift);
		}
	}
	return n;
}

static AVX512 size_t find_places(const struct gw_places p, const struct gw_dev_window *w,
				 const struct gw_stage_result *r)
{
	__m512d records[RECORDS_MAX / LANES + 2];
	const uint64_t base = w->layout->unit_bits == 4 ? 2 * w->base : w->base;
	const size_t n = find_records((uint64_t *)records, *w, *r);

	if (n == SIZE_MAX)
		return n;
	_mm512_storeu_si512((uint64_t *)records + n, _mm512_set1_epi64(NORMAL | 1ull << (UNIT_SHIFT + UNIT_BITS)));
	sort_vectors(records, (n + LANES - 1) / LANES);
	for (size_t i = 0; i < n; i += LANES) {
		const vector record = (vector)records[i / LANES] - NORMAL;

		_mm512_storeu_si512(p.at + i, (__m512i)((record >> UNIT_SHIFT) + base));
		_mm512_mask_cvtepi64_storeu_epi8(p.old_bits + i, 0xff, (__m512i)(record >> 8));
		_mm512_mask_cvtepi64_storeu_epi8(p.new_bits + i, 0xff, (__m512i)record);
	}
	return n;
}

/* Whether shifts and products of 32 bits compute the window's layout, and a record holds its units. */
static int is_simple(const struct gw_dev_window *w)
{
	const struct gw_layout *l = w->layout;

	if (!l || l->table[0] || l->table[1] || l->codec > GW_CODEC_VALUES || l->unit_bits > 8 ||
	    (w->width != 1 && w->width != 4))
		return 0;
	for (int axis = 0; axis < 2; axis++)
		for (const struct gw_digit *d = l->digit[axis]; d < l->digit[axis] + l->digits[axis]; d++)
			if (d->radix & (d->radix - 1) || d->stride >> 32)
				return 0;
	return !((w->rows * w->tensor_cols | ((w->from[0] + w->rows) | (w->from[1] + w->cols)) * l->parts) >> 32);
}

size_t gw_places_x86(const struct gw_places *p, const struct gw_dev_window *w, const struct gw_stage_result *r)
{
	return __builtin_cpu_supports("avx512vl") && __builtin_cpu_supports("avx512bw") &&
			       __builtin_cpu_supports("avx512cd") && __builtin_cpu_supports("avx512dq") &&
			       r->n <= RECORDS_MAX && is_simple(w)
		       ? find_places(*p, w, r)
		       : SIZE_MAX;
}

#else

size_t gw_places_x86(const struct gw_places *p, const struct gw_dev_window *w, const struct gw_stage_result *r)
{
	(void)p, (void)w, (void)r;
	return SIZE_MAX;
}

#endif
