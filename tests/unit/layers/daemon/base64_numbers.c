/* Packed numbers restore any text exactly, and a layout that disagrees with its rows is refused. */
#include <sodium.h>
#include <string.h>

#include "base/err.h"
#include "daemon/tunnel/base64_numbers.h"
#include "tests/unit/support/unit.h"

enum { ROWS = 1024, TEXT_BYTES = ROWS * GW_ROW_CHARACTERS, SHORT_ROWS = 20 };

static uint8_t text[TEXT_BYTES + 1];

/* Every place in a row has every number once. */
static void make_text(void)
{
	uint8_t numbers[ROWS][3][4] = {0};

	for (unsigned row = 0; row < ROWS; row++) {
		for (unsigned i = 0; i < 3; i++) {
			const unsigned number = (row * (2 * i + 101) + 7) % 1024;

			numbers[row][i][0] = (uint8_t)number;
			numbers[row][i][1] = (uint8_t)(number >> 8);
		}
	}
	(void)sodium_bin2base64((char *)text, sizeof text, (uint8_t *)numbers, sizeof numbers,
				sodium_base64_VARIANT_ORIGINAL);
	gw_base64_numbers_init();
}

/* Returns the number of rows that were found. */
static size_t round_trip(const uint8_t *p, size_t n)
{
	static uint8_t packed[TEXT_BYTES], restored[TEXT_BYTES];
	struct gw_rd reader;
	struct gw_wr layout;
	size_t rows, restored_n;

	gw_wr_init(&layout, TEXT_BYTES);
	rows = gw_base64_numbers_pack((struct gw_bytes){p, n}, &layout, packed);
	ck_assert(layout.n <= (rows ? n / 8 : 0));
	if (rows) {
		gw_rd_init(&reader, layout.p, layout.n);
		gw_base64_numbers_skip_layout(&reader);
		ck_assert(!gw_rd_end(&reader));
		gw_rd_init(&reader, layout.p, layout.n);
		ck_assert(!gw_base64_numbers_unpack(&reader, (struct gw_bytes){packed, rows * GW_ROW_PACKED_BYTES},
						    restored, n, &restored_n));
		ck_assert(restored_n == n && !memcmp(restored, p, n));
	}
	gw_wr_free(&layout);
	return rows;
}

START_TEST(all_rows_are_found_wherever_the_text_is_cut)
{
	for (size_t start = 0; start < GW_ROW_CHARACTERS; start++)
		for (size_t cut = 0; cut < GW_ROW_CHARACTERS; cut++)
			ck_assert_uint_eq(round_trip(text + start, TEXT_BYTES - start - cut),
					  (size_t)(ROWS - !!start - !!cut));
}
END_TEST

START_TEST(any_other_character_in_a_row_is_kept)
{
	for (size_t at = 0; at < GW_ROW_CHARACTERS; at++) {
		uint8_t *changed = &text[5 * GW_ROW_CHARACTERS + at];
		const uint8_t original = *changed;

		for (unsigned character = 0; character < 256; character++) {
			*changed = (uint8_t)character;
			ck_assert_uint_ge(round_trip(text, (size_t)SHORT_ROWS * GW_ROW_CHARACTERS), SHORT_ROWS - 1);
		}
		*changed = original;
	}
}
END_TEST

START_TEST(a_text_with_few_rows_is_not_packed)
{
	memset(text + TEXT_BYTES / 2, '/', TEXT_BYTES / 4);
	ck_assert(!round_trip(text, TEXT_BYTES) && !round_trip(text, GW_ROW_CHARACTERS) && !round_trip(text, 0));
}
END_TEST

/* The first case has the worked bytes of proto/POOL.md. */
START_TEST(a_layout_must_agree_with_its_rows_and_fit)
{
	static const struct {
		uint8_t layout[16];
		size_t layout_bytes, packed_bytes, room;
	} cases[] = {
		{{1, '"', 1, 0, 0}, 5, 4, 17},
		{{1, '"', 1, 0, 0}, 5, 4, 16},
		{{1, '"', 1, 0, 0}, 5, 4, 0},
		{{1, '"', 1, 0, 0}, 4, 4, 99},
		{{1, '"', 2, 0, 0}, 5, 4, 99},
		{{1, '"', 1, 0, 0}, 5, 5, 99},
		{{1, '"', 1, 0, 0}, 5, 8, 99},
		{{9, '"', 1, 0, 0}, 5, 4, 99},
		{{0, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x40, 0, 0}, 12, 0, 99},
	};
	static const uint8_t packed[8] = {1, 2, 3, 0x10};
	uint8_t restored[99];
	struct gw_rd layout;
	size_t n;

	for (size_t i = 0; i < sizeof cases / sizeof cases[0]; i++) {
		gw_rd_init(&layout, cases[i].layout, cases[i].layout_bytes);
		ck_assert_int_eq(gw_base64_numbers_unpack(&layout, (struct gw_bytes){packed, cases[i].packed_bytes},
							  restored, cases[i].room, &n),
				 i ? GW_EMALFORMED : 0);
		ck_assert(i || (n == 17 && !memcmp(restored, "\"AQAAAAIAAAADAQAA", n)));
	}
}
END_TEST

static Suite *suite(void)
{
	Suite *s = suite_create("base64_numbers");
	TCase *t = tcase_create("all");

	tcase_set_timeout(t, 120);
	tcase_add_checked_fixture(t, make_text, NULL);
	tcase_add_test(t, all_rows_are_found_wherever_the_text_is_cut);
	tcase_add_test(t, any_other_character_in_a_row_is_kept);
	tcase_add_test(t, a_text_with_few_rows_is_not_packed);
	tcase_add_test(t, a_layout_must_agree_with_its_rows_and_fit);
	suite_add_tcase(s, t);
	return s;
}

UNIT_MAIN(suite)
