/* Two daemons under one identity are told from a restart, and a host that is cut off asks at its join addresses. */
#include "mesh_bench.h"

enum { FIRST = 11, OTHER = 22 };

static void greet(struct bench *b, gw_host from, uint32_t instance)
{
	const struct gw_msg m = {.type = GW_MSG_link_hello,
				 .u.link_hello = {.standing = 1, .incarnation = 1, .instance = instance}};

	bench_hear(b, from, &m);
}

/* Lets half a second pass, and returns the time in the check that host 1 is then sent. */
static uint64_t next_check(struct bench *b)
{
	bench_tick(b, SECOND / 2);
	ck_assert_ptr_nonnull(bench_sent(b, 1, GW_MSG_instance_check));
	return bench_sent(b, 1, GW_MSG_instance_check)->u.instance_check.asked_ns;
}

static void answer(struct bench *b, uint32_t instance, uint64_t asked_ns)
{
	const struct gw_msg m = {.type = GW_MSG_instance_reply,
				 .u.instance_reply = {asked_ns, instance, {instance == FIRST ? "a:1" : "b:\n", 3}}};

	bench_hear(b, 1, &m);
}

static void begin_with_a_change(struct bench *b)
{
	bench_begin(b, 2);
	greet(b, 1, FIRST);
	ck_assert_ptr_null(bench_sent(b, 1, GW_MSG_instance_check));
	greet(b, 1, OTHER);
	ck_assert_ptr_nonnull(bench_sent(b, 1, GW_MSG_instance_check));
}

START_TEST(two_that_answer_in_turn_are_reported_until_one_stops)
{
	struct bench b;

	begin_with_a_change(&b);
	for (int round = 0; round < 2; round++) {
		const uint64_t asked_ns = next_check(&b);

		answer(&b, OTHER, asked_ns);
		ck_assert_ptr_null(gw_mesh_clone(b.m, 1));
		answer(&b, FIRST, asked_ns);
	}
	ck_assert_ptr_nonnull(bench_sent(&b, 1, GW_MSG_clone_report));
	ck_assert_ptr_nonnull(bench_sent(&b, 2, GW_MSG_clone_report));
	ck_assert_str_eq(gw_mesh_clone(b.m, 1)->address[0], "a:1");
	ck_assert_str_eq(gw_mesh_clone(b.m, 1)->address[1], "b:?");
	for (int i = 0; i < 32; i++) {
		answer(&b, FIRST, b.now);
		bench_tick(&b, SECOND / 2);
	}
	ck_assert_uint_eq(gw_mesh_clone_count(b.m), 0);
	bench_end(&b);
}
END_TEST

START_TEST(late_messages_from_before_a_restart_prove_nothing)
{
	struct bench b;
	uint64_t before_ns;

	begin_with_a_change(&b);
	before_ns = next_check(&b);
	for (int i = 0; i < 8; i++) {
		answer(&b, OTHER, next_check(&b));
		greet(&b, 1, FIRST);
		answer(&b, FIRST, before_ns);
		ck_assert_ptr_null(gw_mesh_clone(b.m, 1));
	}
	bench_end(&b);
}
END_TEST

START_TEST(a_hello_without_an_instance_starts_no_checks)
{
	struct bench b;

	bench_begin(&b, 1);
	greet(&b, 1, FIRST);
	greet(&b, 1, 0);
	ck_assert_ptr_null(bench_sent(&b, 1, GW_MSG_instance_check));
	bench_tick(&b, SECOND / 2);
	ck_assert_ptr_null(bench_sent(&b, 1, GW_MSG_instance_check));
	bench_end(&b);
}
END_TEST

START_TEST(a_report_is_passed_on_once_and_ends_the_bidding)
{
	const struct gw_msg about_self = {.type = GW_MSG_clone_report, .u.clone_report = {.first = {"a", 1}}};
	struct gw_r_member_news n;
	const struct gw_msg higher = bench_say(&n, 0, GW_MEMBER_ALIVE, 50);
	struct bench b;

	bench_begin(&b, 2);
	bench_hear(&b, 1, &about_self);
	ck_assert_ptr_nonnull(gw_mesh_clone(b.m, GW_HOST_SELF));
	ck_assert_ptr_nonnull(bench_sent(&b, 2, GW_MSG_clone_report));
	ck_assert_ptr_null(bench_sent(&b, 1, GW_MSG_clone_report));
	bench_hear(&b, 2, &about_self);
	ck_assert_ptr_null(bench_sent(&b, 1, GW_MSG_clone_report));
	bench_hear(&b, 1, &higher);
	ck_assert_ptr_null(bench_find(&b, GW_ACT_PERSIST, GW_HOST_NONE));
	bench_end(&b);
}
END_TEST

START_TEST(a_join_address_is_asked_until_its_host_is_heard)
{
	struct gw_event down = {.kind = GW_EV_LINK_DOWN};
	uint8_t curve[32] = {1};
	struct bench b;

	bench_begin(&b, 2);
	ck_assert(gw_mesh_should_rejoin(b.m, curve));
	greet(&b, 1, FIRST);
	ck_assert(!gw_mesh_should_rejoin(b.m, curve));
	ck_assert(gw_mesh_should_rejoin(b.m, NULL));
	ck_assert_uint_eq(gw_mesh_rejoin_pause(b.m, 1000), 15 * SECOND);
	for (down.host = 1; down.host <= 2; down.host++)
		bench_step(&b, &down);
	ck_assert(gw_mesh_should_rejoin(b.m, curve));
	ck_assert_uint_eq(gw_mesh_rejoin_pause(b.m, 0), SECOND);
	ck_assert_uint_eq(gw_mesh_rejoin_pause(b.m, 1000), 5 * SECOND);
	bench_end(&b);
}
END_TEST

START_TEST(a_minority_keeps_asking_after_its_start)
{
	struct gw_r_member_news n;
	const uint8_t curve[32] = {1};
	struct bench b;

	bench_begin(&b, 3);
	greet(&b, 1, FIRST);
	for (int gone = 2; gone <= 3; gone++) {
		const struct gw_msg left = bench_say(&n, gone, GW_MEMBER_LEFT, 1);

		ck_assert(!gw_mesh_should_rejoin(b.m, curve));
		bench_hear(&b, (gw_host)gone, &left);
	}
	ck_assert(gw_mesh_should_rejoin(b.m, curve));
	b.now += GW_MESH_YOUNG;
	greet(&b, 1, FIRST);
	ck_assert(!gw_mesh_should_rejoin(b.m, curve));
	bench_end(&b);
}
END_TEST

TCase *mesh_clones_case(void)
{
	TCase *t = tcase_create("clones");

	tcase_add_test(t, two_that_answer_in_turn_are_reported_until_one_stops);
	tcase_add_test(t, late_messages_from_before_a_restart_prove_nothing);
	tcase_add_test(t, a_hello_without_an_instance_starts_no_checks);
	tcase_add_test(t, a_report_is_passed_on_once_and_ends_the_bidding);
	tcase_add_test(t, a_join_address_is_asked_until_its_host_is_heard);
	tcase_add_test(t, a_minority_keeps_asking_after_its_start);
	return t;
}
