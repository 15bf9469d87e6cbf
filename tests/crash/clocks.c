/*
 * Clocks that jump, both ways: a wall clock that is wrong for a while costs what it must, and nothing for good.
 */
#include <string.h>

#include "tests/unit/support/trust_fixture.h"
#include "tests/unit/support/unit.h"
#include "base/num.h"
#include "board/board.h"
#include "clock.h"
#include "host.h"
#include "io/os/clock.h"

static struct crash_fs *disks[2];
static struct host a, b; /* a publishes; b follows */

static void must(int err, const struct host *h)
{
	ck_assert_msg(!err, "%s", h->why.text);
}

static void setup(void)
{
	host_setup();
	for (unsigned i = 0; i < 2; i++)
		disks[i] = host_disk(i);
	must(host_join(&a, disks[0], 0), &a);
	must(host_join(&b, disks[1], HOST_FOLLOWS), &b);
	must(host_start(&a, disks[0], 0), &a);
	must(host_start(&b, disks[1], HOST_FOLLOWS), &b);
	host_introduce(&a, &b);
	host_introduce(&b, &a);
}

static void teardown(void)
{
	clock_wrong_by(0);
	host_stop(&a);
	host_stop(&b);
	for (unsigned i = 0; i < 2; i++)
		crash_fs_free(disks[i]);
	host_teardown();
}

static size_t linked(const struct host *h)
{
	gw_host at[8];

	return gw_mesh_neighbours(gw_node_mesh(h->core->env.node), at, 8);
}

/* Time goes by faster than it does, in steps that nobody takes for a host that was stopped. */
static void pass(unsigned seconds)
{
	for (unsigned i = 0; i < 4 * seconds; i++) {
		clock_pass(SECOND_NS / 4);
		for (int k = 0; k < 3; k++) {
			ck_assert_int_eq(gw_loop_turn(a.loop, 1), 0);
			ck_assert_int_eq(gw_loop_turn(b.loop, 1), 0);
		}
	}
}

static void wait_for_links(void)
{
	for (unsigned i = 0; i < 300 && !(linked(&a) && linked(&b)); i++)
		pass(1);
	ck_assert_msg(linked(&a) && linked(&b), "the hosts do not find each other");
}

static int is_stale(const struct host *h)
{
	const struct gw_board *board = gw_node_board(h->core->env.node);
	struct gw_board_policy p = {.stale = 1};

	if (gw_board_policy_count(board))
		gw_board_policy(board, 0, gw_clock_wall_ns(), &p);
	return p.stale;
}

/* Long enough for certificates to end, and their members to be forgotten. */
START_TEST(members_come_back_when_the_clock_is_right_again)
{
	wait_for_links();
	clock_wrong_by((int64_t)(3 * DAY_NS));
	pass(130);
	ck_assert(!linked(&a) && !linked(&b));
	clock_wrong_by(0);
	wait_for_links();
	/* And the next start knows them as well. */
	host_stop(&a);
	must(host_start(&a, disks[0], 0), &a);
	wait_for_links();
}
END_TEST

START_TEST(heads_are_fresh_when_the_clock_is_right_again)
{
	static const int64_t wrong[] = {3600, -3600, 40000, -40000};

	wait_for_links();
	must(host_publish(&a, 0, 0, NULL), &a);
	for (size_t i = 0; i < sizeof wrong / sizeof wrong[0]; i++) {
		clock_wrong_by(wrong[i] * (int64_t)SECOND_NS);
		pass(60);
		clock_wrong_by(0);
		for (unsigned k = 0; k < 200 && is_stale(&b); k++)
			pass(1);
		ck_assert(!is_stale(&b));
	}
}
END_TEST

START_TEST(who_is_out_stays_out)
{
	struct host_told told = {0};

	must(host_revoke(&a, &told), &a);
	clock_wrong_by((int64_t)(350 * DAY_NS)); /* the revocation has ended, by this clock */
	pass(60);
	clock_wrong_by(0);
	host_check(&a, &told);
	host_stop(&a);
	must(host_start(&a, disks[0], 0), &a);
	host_check(&a, &told);
}
END_TEST

static uint64_t life(const struct host *h)
{
	uint8_t *p;
	uint64_t v;
	size_t n;

	ck_assert_int_eq(gw_store_get(h->core->env.store, "life", &p, &n, NULL), 0);
	ck_assert_uint_eq(n, 8);
	v = gw_le64(p);
	free(p);
	return v;
}

/* What a host counts in memory from the time of day, others of its island compare with what they heard in an earlier life. */
START_TEST(no_life_counts_what_an_earlier_one_did)
{
	uint64_t before = life(&a);

	for (int i = 1; i < 4; i++) {
		host_stop(&a);
		clock_wrong_by(-i * (int64_t)(600 * SECOND_NS));
		must(host_start(&a, disks[0], 0), &a);
		ck_assert_uint_gt(life(&a), before + (1ull << 32));
		before = life(&a);
	}
}
END_TEST

/* It starts, or says that the clock may be what is wrong. */
START_TEST(a_start_with_a_wrong_clock)
{
	static const int64_t days[] = {3, -3, 400, -400, -15000};

	for (size_t i = 0; i < sizeof days / sizeof days[0]; i++) {
		host_stop(&a);
		clock_wrong_by(days[i] * (int64_t)DAY_NS);
		if (!host_start(&a, disks[0], 0))
			host_stop(&a);
		else
			ck_assert_msg(strstr(a.why.text, "clock") != NULL, "%lld days: %s", (long long)days[i], a.why.text);
		clock_wrong_by(0);
		must(host_start(&a, disks[0], 0), &a);
	}
	wait_for_links();
}
END_TEST

static Suite *suite(void)
{
	Suite *s = suite_create("crash/clocks");
	TCase *t = tcase_create("clocks");

	tcase_add_checked_fixture(t, setup, teardown);
	tcase_set_timeout(t, 600);
	tcase_add_test(t, members_come_back_when_the_clock_is_right_again);
	tcase_add_test(t, heads_are_fresh_when_the_clock_is_right_again);
	tcase_add_test(t, who_is_out_stays_out);
	tcase_add_test(t, no_life_counts_what_an_earlier_one_did);
	tcase_add_test(t, a_start_with_a_wrong_clock);
	suite_add_tcase(s, t);
	return s;
}

UNIT_MAIN(suite)
