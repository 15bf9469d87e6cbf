/* Layouts against what engines do: the worked ones of proto/MAP.md, codecs value by value, and a loader's step. */
#include "patch_layout.h"
#include "patch/device/layout_units.h"

#include <math.h>

/* A view of shape[0..n) whose axes are put in another order: where element i of the view lies then. */
static uint64_t permuted(const uint64_t *shape, const unsigned *order, unsigned n, uint64_t i)
{
	uint64_t at[8], to = 0;

	for (unsigned d = n; d--; i /= shape[d])
		at[d] = i % shape[d];
	for (unsigned d = 0; d < n; d++)
		to = to * shape[order[d]] + at[order[d]];
	return to;
}

static void same_as_permuted(const struct gw_layout *l, uint64_t rows, uint64_t cols, const uint64_t *shape,
			     const unsigned *order, unsigned n)
{
	uint64_t units;

	ck_assert_int_eq(gw_layout_fits(l, (const uint64_t[2]){0, 0}, (const uint64_t[2]){rows, cols}, &units, NULL),
			 0);
	ck_assert_uint_eq(units, rows * cols);
	for (uint64_t r = 0; r < rows; r++)
		for (uint64_t c = 0; c < cols; c++)
			ck_assert_uint_eq(gw_layout_unit(l, r, c, 0), permuted(shape, order, n, r * cols + c));
}

START_TEST(matrix_and_transpose)
{
	const uint64_t R = 7, C = 11;
	struct gw_layout s = layout_spec(2, 16, GW_CODEC_SAME), *l;

	layout_digits(&s, 0, DIGITS({0, C}));
	layout_digits(&s, 1, DIGITS({0, 1}));
	l = layout_make(&s);
	same_as_permuted(l, R, C, (const uint64_t[]){R, C}, (const unsigned[]){0, 1}, 2);
	gw_layout_free(l);
	layout_digits(&s, 0, DIGITS({0, 1}));
	layout_digits(&s, 1, DIGITS({0, R}));
	l = layout_make(&s);
	same_as_permuted(l, R, C, (const uint64_t[]){R, C}, (const unsigned[]){1, 0}, 2);
	gw_layout_free(l);
}
END_TEST

START_TEST(swizzle_of_scales)
{
	const uint64_t M = 384, K = 24;
	struct gw_layout s = layout_spec(1, 8, GW_CODEC_SAME), *l;

	layout_digits(&s, 0, DIGITS({32, 16}, {4, 4}, {0, 128 * K}));
	layout_digits(&s, 1, DIGITS({4, 1}, {0, 512}));
	l = layout_make(&s);
	same_as_permuted(l, M, K, (const uint64_t[]){M / 128, 4, 32, K / 4, 4}, (const unsigned[]){0, 3, 2, 1, 4}, 5);
	gw_layout_free(l);
}
END_TEST

START_TEST(shuffle_of_16_by_16)
{
	const uint64_t N = 48, K = 96;
	struct gw_layout s = layout_spec(1, 8, GW_CODEC_SAME), *l;

	layout_digits(&s, 0, DIGITS({16, 16}, {0, 16 * K}));
	layout_digits(&s, 1, DIGITS({16, 1}, {2, 256}, {0, 512}));
	l = layout_make(&s);
	same_as_permuted(l, N, K, (const uint64_t[]){N / 16, 16, K / 32, 2, 16}, (const unsigned[]){0, 2, 3, 1, 4}, 5);
	gw_layout_free(l);
}
END_TEST

/* Up rows and gate rows in turn, g at a time. */
START_TEST(gate_and_up)
{
	const uint64_t g = 4, C = 5, rows = 24;
	struct gw_layout s = layout_spec(2, 16, GW_CODEC_SAME), *l;

	layout_digits(&s, 0, DIGITS({g, C}, {0, 2 * g * C}));
	layout_digits(&s, 1, DIGITS({0, 1}));
	l = layout_make(&s);
	for (uint64_t r = 0; r < rows; r++)
		for (uint64_t c = 0; c < C; c++)
			ck_assert_uint_eq(gw_layout_unit(l, r, c, 0), (r / g * 2 * g + r % g) * C + c);
	gw_layout_free(l);
}
END_TEST

/* The permutation as it is published with the kernel: 32 threads, 8 nibbles each, four times; then in the order in
 * which a word is taken apart. perm[i]: which nibble of a row of tiles comes i-th. */
static void marlin_perm(unsigned perm[1024])
{
	static const unsigned order[8] = {0, 2, 4, 6, 1, 3, 5, 7};
	unsigned list[1024], n = 0;

	for (unsigned i = 0; i < 32; i++) {
		unsigned one[8], m = 0, col = i / 4;

		for (unsigned block = 0; block < 2; block++) {
			const unsigned rows[4] = {2 * (i % 4), 2 * (i % 4) + 1, 2 * (i % 4 + 4), 2 * (i % 4 + 4) + 1};

			for (unsigned k = 0; k < 4; k++)
				one[m++] = 16 * rows[k] + col + 8 * block;
		}
		for (unsigned j = 0; j < 4; j++)
			for (unsigned k = 0; k < 8; k++)
				list[n++] = one[k] + 256 * j;
	}
	for (unsigned i = 0; i < 1024; i++)
		perm[i] = list[i / 8 * 8 + order[i % 8]];
}

START_TEST(marlin)
{
	const uint64_t K = 64, N = 192;
	struct gw_layout s = layout_spec(4, 4, GW_CODEC_SAME), *l;
	unsigned perm[1024], back[1024];
	uint64_t units;

	marlin_perm(perm);
	for (unsigned i = 0; i < 1024; i++)
		back[perm[i]] = i;
	s.parts = 8;
	layout_digits(&s, 0, DIGITS({2, 4}, {4, 32}, {2, 1}, {0, 16 * N}));
	layout_digits(&s, 1, DIGITS({8, 128}, {2, 2}, {4, 8}, {0, 1024}));
	l = layout_make(&s);
	ck_assert_int_eq(gw_layout_fits(l, (const uint64_t[2]){0, 0}, (const uint64_t[2]){K / 8, N}, &units, NULL), 0);
	ck_assert_uint_eq(units, K * N);
	for (uint64_t k = 0; k < K; k++) {
		for (uint64_t n = 0; n < N; n++) {
			uint64_t tiles = permuted((const uint64_t[]){K / 16, 16, N / 16, 16},
						  (const unsigned[]){0, 2, 1, 3}, 4, k * N + n);

			ck_assert_uint_eq(gw_layout_unit(l, k / 8, n, k % 8), tiles / 1024 * 1024 + back[tiles % 1024]);
		}
	}
	gw_layout_free(l);
}
END_TEST

START_TEST(awq)
{
	static const unsigned order[8] = {0, 2, 4, 6, 1, 3, 5, 7};
	const uint64_t N = 48;
	struct gw_layout s = layout_spec(4, 4, GW_CODEC_SAME), *l;

	s.parts = 8;
	s.parts_axis = 1;
	layout_digits(&s, 0, DIGITS({0, N}));
	layout_digits(&s, 1, DIGITS({4, 2}, {2, 1}, {0, 8}));
	l = layout_make(&s);
	for (uint64_t k = 0; k < 4; k++)
		for (uint64_t c = 0; c < N / 8; c++)
			for (unsigned p = 0; p < 8; p++)
				ck_assert_uint_eq(gw_layout_unit(l, k, c, p), k * N + 8 * c + order[p]);
	gw_layout_free(l);
}
END_TEST

static void there_and_back(const struct gw_layout *l, uint64_t part, uint64_t want)
{
	uint64_t unit, back;

	ck_assert_int_eq(gw_layout_encode(l, part, &unit), 0);
	ck_assert_uint_eq(unit, want);
	ck_assert_int_eq(gw_layout_decode(l, unit, &back), 0);
	ck_assert_uint_eq(back, part);
}

/* By the machine's own arithmetic, but for infinities and not-a-numbers. */
static uint32_t f16_formula(uint32_t h)
{
	int exponent = h >> 10 & 31, mantissa = h & 1023;
	uint32_t bits;
	float f;

	if (exponent == 31)
		return (h & 0x8000) << 16 | 0xffu << 23 | (uint32_t)mantissa << 13;
	f = exponent ? ldexpf((float)(1024 + mantissa), exponent - 25) : ldexpf((float)mantissa, -24);
	if (h & 0x8000)
		f = -f;
	memcpy(&bits, &f, sizeof bits);
	return bits;
}

START_TEST(codecs_of_floats)
{
	struct gw_layout s = layout_spec(2, 32, GW_CODEC_BF16_F32), *bf16, *f16;
	struct gw_rng rng;
	uint64_t bits;

	gw_rng_init(&rng, unit_seed() + 20);
	bf16 = layout_make(&s);
	s.codec = GW_CODEC_F16_F32;
	f16 = layout_make(&s);
	for (uint32_t v = 0; v < 1 << 16; v++) {
		uint64_t f = f16_formula(v);

		there_and_back(bf16, v, (uint64_t)v << 16);
		there_and_back(f16, v, f);
		/* One bit too many, at each place below the last. */
		ck_assert_int_eq(gw_layout_decode(f16, f ^ UINT64_C(1) << v % 13, &bits), GW_EOPAQUE);
		ck_assert_int_eq(gw_layout_decode(bf16, (uint64_t)v << 16 | UINT64_C(1) << v % 16, &bits), GW_EOPAQUE);
	}
	/* What decodes is what encodes to it. */
	for (int i = 0; i < 200000; i++) {
		uint64_t f = gw_rng_u64(&rng) >> 32, again;

		f &= ~(uint64_t)0 << gw_rng_below(&rng, 26);
		if (gw_layout_decode(f16, f, &bits))
			continue;
		ck_assert_int_eq(gw_layout_encode(f16, bits, &again), 0);
		ck_assert_uint_eq(again, f);
	}
	ck_assert_int_eq(gw_layout_decode(f16, 0x477ff000, &bits), GW_EOPAQUE); /* 65520 */
	ck_assert_int_eq(gw_layout_decode(f16, 0x47800000, &bits), GW_EOPAQUE); /* 65536 */
	ck_assert_int_eq(gw_layout_decode(f16, 0x33000000, &bits), GW_EOPAQUE); /* 2^-25 */
	ck_assert_int_eq(gw_layout_decode(f16, 0x00000001, &bits), GW_EOPAQUE);
	ck_assert_int_eq(gw_layout_decode(f16, UINT64_C(1) << 32, &bits), GW_EOPAQUE);
	ck_assert_int_eq(gw_layout_encode(f16, 1 << 16, &bits), GW_EOPAQUE);
	gw_layout_free(bf16);
	gw_layout_free(f16);
}
END_TEST

START_TEST(codecs_of_bytes)
{
	struct gw_layout s = layout_spec(1, 32, GW_CODEC_E8M0_F32), *l;
	uint64_t bits;

	l = layout_make(&s);
	for (unsigned v = 0; v < 256; v++)
		there_and_back(l, v, (uint64_t)v << 23);
	for (unsigned b = 0; b < 23; b++)
		ck_assert_int_eq(gw_layout_decode(l, 0x3f800000 | UINT64_C(1) << b, &bits), GW_EOPAQUE);
	ck_assert_int_eq(gw_layout_decode(l, 0xbf800000, &bits), GW_EOPAQUE);
	gw_layout_free(l);

	s = layout_spec(4, 8, GW_CODEC_F32_E8M0);
	l = layout_make(&s);
	for (unsigned v = 0; v < 256; v++)
		there_and_back(l, (uint64_t)v << 23, v);
	for (unsigned b = 0; b < 23; b++)
		ck_assert_int_eq(gw_layout_encode(l, 0x3f800000 | UINT64_C(1) << b, &bits), GW_EOPAQUE);
	ck_assert_int_eq(gw_layout_encode(l, 0xbf800000, &bits), GW_EOPAQUE);
	gw_layout_free(l);

	s = layout_spec(1, 8, GW_CODEC_XOR);
	s.xor_bits = 0x80;
	l = layout_make(&s);
	for (unsigned v = 0; v < 256; v++)
		there_and_back(l, v, v ^ 0x80);
	gw_layout_free(l);

	s = layout_spec(1, 8, GW_CODEC_VALUES);
	for (unsigned v = 0; v < 256; v++)
		s.values[v] = (uint8_t)(v * 77 + 5);
	l = layout_make(&s);
	for (unsigned v = 0; v < 256; v++)
		there_and_back(l, v, (v * 77 + 5) % 256);
	gw_layout_free(l);

	s = layout_spec(1, 4, GW_CODEC_VALUES);
	s.parts = 2;
	for (unsigned v = 0; v < 16; v++)
		s.values[v] = (uint8_t)(15 - v);
	s.digits[0] = 1;
	l = layout_make(&s);
	for (unsigned v = 0; v < 16; v++)
		there_and_back(l, v, 15 - v);
	ck_assert_int_eq(gw_layout_encode(l, 16, &bits), GW_EOPAQUE);
	ck_assert_int_eq(gw_layout_decode(l, 16, &bits), GW_EOPAQUE);
	gw_layout_free(l);
}
END_TEST

START_TEST(units_in_memory)
{
	struct gw_rng rng;

	gw_rng_init(&rng, unit_seed() + 21);
	for (unsigned bits = 4; bits <= 64; bits *= 2) {
		struct gw_layout s = layout_spec(8, bits, GW_CODEC_SAME);
		uint8_t memory[1 + 32 * 8];
		uint64_t want[32];

		for (size_t i = 0; i < sizeof memory; i++)
			memory[i] = (uint8_t)gw_rng_u64(&rng);
		for (unsigned i = 0; i < 32; i++)
			want[i] = gw_layout_load(&s, memory + 1, i);
		for (int i = 0; i < 200; i++) {
			uint64_t at = gw_rng_below(&rng, 32);

			want[at] = gw_rng_u64(&rng) >> (64 - bits);
			gw_layout_store(&s, memory + 1, at, want[at]);
			for (unsigned j = 0; j < 32; j++)
				ck_assert_uint_eq(gw_layout_load(&s, memory + 1, j), want[j]);
		}
		if (bits == 4)
			ck_assert_uint_eq(memory[1], want[0] | want[1] << 4);
	}
}
END_TEST

TCase *layout_worked_cases(void)
{
	TCase *c = tcase_create("worked");

	tcase_set_timeout(c, 60);
	tcase_add_test(c, matrix_and_transpose);
	tcase_add_test(c, swizzle_of_scales);
	tcase_add_test(c, shuffle_of_16_by_16);
	tcase_add_test(c, gate_and_up);
	tcase_add_test(c, marlin);
	tcase_add_test(c, awq);
	tcase_add_test(c, codecs_of_floats);
	tcase_add_test(c, codecs_of_bytes);
	tcase_add_test(c, units_in_memory);
	return c;
}
