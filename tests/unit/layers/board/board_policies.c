/* Stories of boards with several policies: who follows which, and what becomes of those that have ended. */
#include <stdio.h>
#include <string.h>

#include "board.h"

START_TEST(what_a_region_follows_goes_around_in_it)
{
	int i;

	bn_init(&net);
	net.cfg.follows = "another";
	for (i = 0; i < 3; i++)
		bn_add(&net);
	net.cfg.follows = NULL;
	bn_add(&net);
	for (i = 0; i < 3; i++)
		bn_link(&net, i, i + 1);
	chain(1);
	bn_run(&net, BN_S);
	ck_assert(!bn_policy(&net, 0).followed);
	bn_run(&net, 300 * BN_S);
	for (i = 0; i < 4; i++)
		ck_assert(bn_policy(&net, i).followed);
	/* The only one is gone: they do not remind each other of it for ever. */
	bn_unlink(&net, 2, 3);
	bn_run(&net, 3000 * BN_S);
	ck_assert(bn_policy(&net, 0).followed);
	bn_run(&net, 1000 * BN_S);
	for (i = 0; i < 3; i++)
		ck_assert(!bn_policy(&net, i).followed);
	bn_free(&net);
}
END_TEST

/* Its clock began a moment ago. */
START_TEST(a_machine_that_has_just_booted_revives_nothing)
{
	struct gw_r_head_line line = {.followed = 5 * 24 * 3600};
	struct gw_msg m = {.type = GW_MSG_board_digest, .u.board_digest.heads = {.v = &line, .n = 1}};

	bn_init(&net);
	net.cfg.follows = "another";
	bn_add(&net);
	bn_add(&net);
	bn_link(&net, 0, 1);
	chain(1);
	bn_run(&net, BN_S);
	memset(line.run, RUN, sizeof line.run);
	bn_event(&net, 1, &(struct gw_event){.kind = GW_EV_MSG, .host = bn_handle(0), .msg = &m});
	ck_assert(!bn_policy(&net, 1).followed);
	bn_free(&net);
}
END_TEST

/* A policy of that number with one version, published now; its manifest. */
static int publish_policy(int host, int number)
{
	const uint8_t run = (uint8_t)number;
	int anchor = bn_manifest(&net, run, 0, 0, MIB, -1, SMALL), head;

	(void)snprintf(net.records[anchor].manifest.policy, sizeof net.records[anchor].manifest.policy, "p%d", number);
	bn_seal(&net, anchor);
	head = bn_head(&net, run, 1, anchor);
	(void)snprintf(net.records[head].head.policy, sizeof net.records[head].head.policy, "p%d", number);
	net.records[head].head.created_ns += net.now + net.wall_offset;
	net.records[head].head.expires_ns += net.now + net.wall_offset;
	bn_seal(&net, head);
	bn_publish(&net, host, anchor);
	bn_publish(&net, host, head);
	bn_run(&net, BN_S);
	return anchor;
}

START_TEST(policies_that_ended_long_ago_make_room)
{
	int served, ended;

	mesh(2);
	served = publish_policy(0, 1);
	ended = publish_policy(0, 2);
	bn_served(&net, 1, 1, 0);
	for (int i = 3; i <= GW_BOARD_POLICIES_MAX + 1; i++)
		publish_policy(0, i);
	ck_assert(gw_board_head(net.hosts[1].board, "p64") && !gw_board_head(net.hosts[0].board, "p65"));
	net.wall_offset = 25 * 3600 * BN_S;
	publish_policy(0, 100);
	bn_run(&net, 60 * BN_S); /* each offers the other what that has dropped */
	ck_assert(gw_board_head(net.hosts[1].board, "p100") && knows(1, served));
	ck_assert(!gw_board_head(net.hosts[1].board, "p2"));
	ck_assert_int_eq(bn_told(&net, 1, ended)->kind, GW_EV_FORGET);
	bn_restart(&net, 1);
	bn_run(&net, BN_S);
	ck_assert(gw_board_head(net.hosts[1].board, "p100"));
	bn_free(&net);
}
END_TEST

/* Nothing floods it: its trainer is down. */
START_TEST(a_newcomer_hears_of_a_policy_behind_many_that_ended)
{
	bn_init(&net);
	bn_add(&net);
	bn_add(&net);
	for (int i = 1; i <= 40; i++)
		publish_policy(0, i);
	net.wall_offset = 25 * 3600 * BN_S;
	publish_policy(0, 100);
	bn_link(&net, 0, 1);
	bn_run(&net, 120 * BN_S);
	ck_assert(gw_board_head(net.hosts[1].board, "p100"));
	ck_assert_uint_eq(gw_board_policy_count(net.hosts[1].board), 1);
	bn_free(&net);
}
END_TEST

TCase *board_policies_case(void)
{
	TCase *t = tcase_create("policies");

	tcase_add_test(t, what_a_region_follows_goes_around_in_it);
	tcase_add_test(t, a_machine_that_has_just_booted_revives_nothing);
	tcase_add_test(t, policies_that_ended_long_ago_make_room);
	tcase_add_test(t, a_newcomer_hears_of_a_policy_behind_many_that_ended);
	return t;
}
