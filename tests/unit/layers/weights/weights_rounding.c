/* The kernels of this processor give the bits of the scalar ones. tests/py/check_project.py says that those are right.
 */
#include "base/rng.h"
#include "tests/unit/support/unit.h"
#include "tests/unit/layers/weights/weights.h"
#include "weights/nvfp4.h"

enum { ROW = 1 << 16 };

/* Every upper half under that lower one, but for those above a limit. */
static void fill_all(uint8_t *p, unsigned width, uint32_t low, uint32_t limit)
{
	for (uint32_t i = 0; i < ROW; i++) {
		uint32_t high = (i & 0x7fff) <= limit ? i : 0;

		if (width == 4)
			gw_put_le32(p + 4 * i, high << 16 | low);
		else
			gw_put_le16(p + 2 * i, (uint16_t)high);
	}
}

START_TEST(at_and_beside_every_tie)
{
	static const uint32_t lows[] = {0, 1, 0x7fff, 0x8000, 0x8001, 0xffff};
	static const float divisors[] = {1, 3, 0.0371f, 1e9f};
	static uint8_t in[4 * ROW], want[2 * ROW], got[2 * ROW];

	fill_all(in, 4, lows[_i], 0x7fff);
	gw_rounding_scalar.cast(in, ROW - 3, want);
	gw_rounding_best()->cast(in, ROW - 3, got);
	ck_assert_mem_eq(got, want, sizeof want);
	for (struct gw_row r = {in, ROW, 2, GW_ROW_ONE_GROUP, in}; r.width <= 4; r.width *= 2) {
		fill_all(in, r.width, lows[_i], gw_round_bf16(1e7f));
		for (unsigned i = 0; i < 3 * 4; i++) {
			gw_rounding_scalar.encode(&r, i % 3, &divisors[i / 3], want);
			gw_rounding_best()->encode(&r, i % 3, &divisors[i / 3], got);
			ck_assert_mem_eq(got, want, ROW);
		}
	}
}
END_TEST

/* fp32 up to 8 ulps from each tie of E4M3; 32 of each, so that no neighbour's doubt helps. */
static void fill_ties(uint8_t *p, float divisor)
{
	for (uint32_t i = 0; i < ROW; i += 32) {
		unsigned code = i / 512 % 126;
		float tie = (gw_code_value(GW_CODE_E4M3, code) + gw_code_value(GW_CODE_E4M3, code + 1)) / 2 * divisor;

		for (uint32_t k = i; k < i + 32; k++)
			gw_put_le32(p + 4 * k, gw_f32_bits(tie) + i / 32 % 16 - 8);
	}
}

/* Those, and every bf16 up to saturation: under the scale of every mantissa of a peak, and under any. */
START_TEST(ramps_give_what_dividing_does)
{
	static uint8_t in[4 * ROW], want[ROW], got[ROW];
	const struct gw_row r = {in, ROW, _i ? 4 : 2, GW_ROW_ONE_GROUP, in};
	struct gw_ramp ramp;
	struct gw_rng rng;

	gw_rng_init(&rng, unit_seed());
	for (uint32_t i = 0; i < 512; i++) {
		uint32_t peak =
			(1 + i / 2 % 253) << 23 | (i < 256 ? i % 128 << 16 : (uint32_t)gw_rng_below(&rng, 1 << 23));

		if (_i)
			fill_ties(in, gw_f32_of(peak) / 448);
		else
			fill_all(in, 2, 0, (peak >> 16) + 128);
		gw_rounding_best()->ramp(gw_f32_of(peak) / 448, &ramp);
		gw_rounding_best()->encode_ramps(&r, &ramp, got);
		gw_rounding_best()->encode(&r, GW_CODE_E4M3, &ramp.divisor, want);
		ck_assert_mem_eq(got, want, ROW);
	}
}
END_TEST

static int quantise(const struct gw_rounding *with, const struct gw_matrix *m, uint8_t *values, uint8_t *scales)
{
	if (gw_rule_for(m->rules, m->format)->flags & GW_RULE_NVFP4_ARITHMETIC)
		return gw_nvfp4_quantise(with, m, values, scales);
	return gw_quantise(with, m, values, scales);
}

/* Buffers end where their contents do, for the sanitizers. */
static void compare(struct gw_matrix m, struct gw_rng *rng)
{
	uint64_t n = m.size[0] * m.size[1], values = gw_format_bytes(m.format, GW_STORED_VALUES, m.size);
	uint64_t all = values + gw_format_bytes(m.format, GW_STORED_SCALES, m.size);
	uint8_t *in = malloc(1 + n * m.width), *want = malloc(all), *got = malloc(all);
	unsigned exponent = (unsigned)gw_rng_below(rng, 124);

	for (uint64_t i = 1; i <= n * m.width; i++)
		in[i] = (uint8_t)(i % m.width ? gw_rng_u64(rng) : (gw_rng_u64(rng) & 0x83) + exponent);
	m.p = in + 1;
	m.rules = gw_rng_u64(rng) & gw_rng_u64(rng) & gw_rng_u64(rng);
	m.peak = gw_quantise_peak(m.p, m.width, n, 0);
	m.global = gw_quantise_global(m.format, m.rules, m.peak, NULL);
	ck_assert_int_eq(quantise(&gw_rounding_scalar, &m, want, want + values), 0);
	ck_assert_int_eq(quantise(gw_rounding_best(), &m, got, got + values), 0);
	ck_assert_mem_eq(got, want, all);
	gw_put_le16(in + (gw_rng_below(rng, n) + 1) * m.width - 1, 0xff80);
	ck_assert_int_eq(quantise(&gw_rounding_scalar, &m, got, got + values), GW_EMALFORMED);
	ck_assert_int_eq(quantise(gw_rounding_best(), &m, got, got + values), GW_EMALFORMED);
	free(in);
	free(want);
	free(got);
}

START_TEST(any_shape_and_magnitude)
{
	const struct gw_format *f;
	struct gw_rng rng;

	gw_rng_init(&rng, unit_seed());
	for (unsigned i = 0; (f = gw_format_at(1 + i / 100)); i++) {
		uint64_t rows = 1 + gw_rng_below(&rng, 3 * f->group_rows);
		uint64_t cols =
			f->packed > 1 ? f->group_cols * (1 + gw_rng_below(&rng, 7)) : 1 + gw_rng_below(&rng, 300);

		compare((struct gw_matrix){.format = f, .width = i % 2 ? 2 : 4, .size = {rows, cols}}, &rng);
	}
}
END_TEST

/* Stored records have these bits. */
START_TEST(rules_keep_their_bits)
{
	const uint64_t transformer_engine = UINT64_C(1) << 36, up_to_256 = UINT64_C(1) << 41;
	const uint32_t plain = 1 << 6;
	const struct gw_format *nvfp4;

	ck_assert_int_eq(gw_format_find(&nvfp4, "nvfp4", NULL), 0);
	ck_assert_uint_eq(gw_rule_for(transformer_engine, nvfp4)->flags, GW_RULE_AS_TRANSFORMER_ENGINE);
	ck_assert_str_eq(gw_rule_for(up_to_256, nvfp4)->name, "four over six, MSE, 256");
	ck_assert_uint_eq(gw_rules_settle(plain | GW_RULES_UNSETTLED, plain | GW_RULES_UNSETTLED), transformer_engine);
}
END_TEST

/* A library of release 0.5 reports nothing about the rules that were added after it. */
START_TEST(an_untried_rule_is_not_chosen)
{
	const uint64_t plain = 1 << 6,
		       of_0_5 = plain | ((UINT64_C(1) << 47) - (UINT64_C(1) << 32)) | GW_RULES_UNSETTLED;

	ck_assert_uint_eq(gw_rules_settle(plain | GW_RULES_UNSETTLED, of_0_5), plain);
	ck_assert_uint_eq(gw_rules_settle(plain | GW_RULES_UNSETTLED, of_0_5 | GW_TRIAL_OF_ALL_RULES), UINT64_C(1)
													       << 48);
}
END_TEST

TCase *rounding_case(void)
{
	TCase *t = tcase_create("rounding");

	(void)fprintf(stderr, "rounding: %s against scalar\n", gw_rounding_best()->name);
	tcase_add_loop_test(t, at_and_beside_every_tie, 0, 6);
	tcase_add_test(t, any_shape_and_magnitude);
	tcase_add_test(t, rules_keep_their_bits);
	tcase_add_test(t, an_untried_rule_is_not_chosen);
	if (gw_rounding_best()->ramp)
		tcase_add_loop_test(t, ramps_give_what_dividing_does, 0, 2);
	return t;
}
