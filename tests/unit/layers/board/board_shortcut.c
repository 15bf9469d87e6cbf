/* Stories of a publisher's skips and anchors: when the way of newcomers is shortened. */
#include <math.h>

#include "board.h"
#include "board/shortcut.h"

#define ANCHOR (1000 * (uint64_t)MIB)

static void steps(struct gw_shortcut_way *w, int n, uint64_t bytes)
{
	while (n--)
		gw_shortcut_step(w, bytes);
}

START_TEST(a_skip_comes_when_the_way_costs_a_third_more_than_a_fold)
{
	struct gw_shortcut_way w = {.anchor_bytes = ANCHOR}, then;

	ck_assert_int_eq(gw_shortcut_next(&w), GW_SHORTCUT_NONE);
	steps(&w, 1, 70 * MIB);
	ck_assert_int_eq(gw_shortcut_next(&w), GW_SHORTCUT_NONE); /* one step is its own fold */
	steps(&w, 1, 70 * MIB);
	ck_assert_int_eq(gw_shortcut_next(&w), GW_SHORTCUT_SKIP);
	ck_assert(!gw_shortcut_pays(&w, 100 * MIB));
	ck_assert(gw_shortcut_pays(&w, 70 * MIB));
	/* Tried, and not worth it: not tried again before it can be. */
	w.folded_bytes = 100 * MIB;
	ck_assert_int_eq(gw_shortcut_next(&w), GW_SHORTCUT_NONE);
	steps(&w, 1, 70 * MIB);
	ck_assert_int_eq(gw_shortcut_next(&w), GW_SHORTCUT_SKIP);
	/* Steps that come while it is made stay on the way. */
	then = w;
	steps(&w, 2, 3 * MIB);
	gw_shortcut_skipped(&w, &then, 120 * MIB);
	ck_assert_uint_eq(w.steps, 2);
	ck_assert_uint_eq(w.skip_bytes + w.steps_bytes, 126 * MIB);
	ck_assert_int_eq(gw_shortcut_next(&w), GW_SHORTCUT_NONE);
}
END_TEST

START_TEST(no_skip_is_made_for_next_to_nothing)
{
	struct gw_shortcut_way w = {.anchor_bytes = ANCHOR};

	steps(&w, 11, 5 * MIB);
	ck_assert(!gw_shortcut_pays(&w, 10 * MIB));
	ck_assert_int_eq(gw_shortcut_next(&w), GW_SHORTCUT_NONE);
	steps(&w, 3, 5 * MIB);
	ck_assert_int_eq(gw_shortcut_next(&w), GW_SHORTCUT_SKIP);
}
END_TEST

START_TEST(an_anchor_comes_when_no_fold_helps)
{
	struct gw_shortcut_way w = {.anchor_bytes = ANCHOR}, then;

	steps(&w, 1, 350 * MIB);
	ck_assert_int_eq(gw_shortcut_next(&w), GW_SHORTCUT_ANCHOR); /* a fold would not be smaller than that */
	w = (struct gw_shortcut_way){.anchor_bytes = ANCHOR};
	steps(&w, 51, 10 * MIB);
	ck_assert_int_eq(gw_shortcut_next(&w), GW_SHORTCUT_ANCHOR);
	then = w;
	steps(&w, 1, 10 * MIB);
	gw_shortcut_anchored(&w, &then, 900 * MIB);
	ck_assert_uint_eq(w.steps_bytes, 10 * MIB);
	ck_assert_uint_eq(w.anchor_bytes, 900 * MIB);
	ck_assert_int_eq(gw_shortcut_next(&w), GW_SHORTCUT_NONE);
}
END_TEST

START_TEST(small_ways_are_left_alone_until_they_are_many_objects)
{
	struct gw_shortcut_way w = {.anchor_bytes = 900000};

	steps(&w, GW_SHORTCUT_STEPS_MAX - 1, 500);
	ck_assert_int_eq(gw_shortcut_next(&w), GW_SHORTCUT_NONE);
	steps(&w, 1, 500);
	ck_assert_int_eq(gw_shortcut_next(&w), GW_SHORTCUT_SKIP);
	ck_assert(gw_shortcut_pays(&w, 128000));
}
END_TEST

/* Steps come faster than a fold is made, or none can be: there must be an end to what is kept. */
START_TEST(an_anchor_comes_when_no_fold_comes)
{
	struct gw_shortcut_way w = {.anchor_bytes = ANCHOR}, then;

	steps(&w, GW_SHORTCUT_STEPS_MAX, 500);
	ck_assert_int_eq(gw_shortcut_next(&w), GW_SHORTCUT_SKIP);
	steps(&w, GW_SHORTCUT_STEPS_MAX, 500);
	ck_assert_int_eq(gw_shortcut_next(&w), GW_SHORTCUT_ANCHOR);
	then = w;
	steps(&w, 10, 500);
	gw_shortcut_anchored(&w, &then, ANCHOR);
	ck_assert_int_eq(gw_shortcut_next(&w), GW_SHORTCUT_NONE);
	/* Sooner where hosts have many policies to keep. */
	w.many = 10;
	ck_assert_int_eq(gw_shortcut_next(&w), GW_SHORTCUT_SKIP);
	steps(&w, 10, 500);
	ck_assert_int_eq(gw_shortcut_next(&w), GW_SHORTCUT_ANCHOR);
}
END_TEST

/* Changes that hit the same elements again: n steps fold to step × n^0.7, as measured of eight (tests/bench/STUDY.md). What is
 * made costs little, and the way of newcomers stays short, at any density. */
START_TEST(over_a_long_run_little_is_made_and_the_way_stays_short)
{
	static const double per_step[] = {0.0002, 0.002, 0.02};

	for (size_t k = 0; k < 3; k++) {
		struct gw_shortcut_way w = {.anchor_bytes = ANCHOR};
		double step = per_step[k] * (double)ANCHOR, sent = 0;
		int since = 0, folds = 0, anchors = 0;

		for (int v = 1; v <= 20000; v++) {
			enum gw_shortcut next;
			uint64_t fold;

			gw_shortcut_step(&w, (uint64_t)step);
			since++;
			sent += step;
			fold = (uint64_t)(step * pow(since, 0.7));
			ck_assert_uint_le(w.skip_bytes + w.steps_bytes, ANCHOR / 2 + (uint64_t)step);
			ck_assert_uint_le(w.steps, GW_SHORTCUT_STEPS_MAX);
			next = gw_shortcut_next(&w);
			if (next == GW_SHORTCUT_ANCHOR) {
				gw_shortcut_anchored(&w, &(struct gw_shortcut_way){.steps_bytes = w.steps_bytes, .steps = w.steps}, ANCHOR);
				since = 0;
				anchors++;
			} else if (next == GW_SHORTCUT_SKIP) {
				folds++;
				if (gw_shortcut_pays(&w, fold))
					gw_shortcut_skipped(&w, &(struct gw_shortcut_way){.steps_bytes = w.steps_bytes, .steps = w.steps}, fold);
				else
					w.folded_bytes = fold;
			}
		}
		ck_assert_int_le(folds, (int)(sent * GW_SHORTCUT_SAVES / (double)ANCHOR) + 20000 / GW_SHORTCUT_STEPS_MAX);
		ck_assert((double)anchors * (double)ANCHOR < sent);
	}
}
END_TEST

TCase *board_shortcut_case(void)
{
	TCase *t = tcase_create("shortcut");

	tcase_add_test(t, a_skip_comes_when_the_way_costs_a_third_more_than_a_fold);
	tcase_add_test(t, no_skip_is_made_for_next_to_nothing);
	tcase_add_test(t, an_anchor_comes_when_no_fold_helps);
	tcase_add_test(t, small_ways_are_left_alone_until_they_are_many_objects);
	tcase_add_test(t, an_anchor_comes_when_no_fold_comes);
	tcase_add_test(t, over_a_long_run_little_is_made_and_the_way_stays_short);
	return t;
}
