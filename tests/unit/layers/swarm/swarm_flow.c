/* Stories of narrow ways: what goes first, from where, and how much an origin gives. */
#include <string.h>

#include "swarm_net.h"
#include "trust/member.h"

enum { KIB = 1024, MIB = 1024 * KIB };

static struct net net;

/* The window was wide when the anchor was asked for, and would now take half a minute to drain. */
START_TEST(a_step_overtakes_an_anchor_that_was_asked_for_before)
{
	net_trainer_and(&net, 1, 2000);
	net_object(&net, 1, 1, 0, 64 * KIB);
	net_give(&net, 0, 1, 1);
	net_want_all(&net, 0);
	while (net_count(&net, 1, 0).in_flight < 100)
		net_run(&net, -1, net.now + NET_MS);
	gw_swarm_cap(net.hosts[0].swarm, 200 * KIB, 0, 0);
	net_run(&net, -1, net.now + 3 * NET_S);
	net_want(&net, 0, 1, 1000);
	net_want(&net, 1, 1, 1000);
	ck_assert(net_run(&net, 1, net.now + 2 * NET_S));
	net_free(&net);
}
END_TEST

/* Two regions of equal cost have it. One of them, the first or the second, is far or slow. */
START_TEST(of_equal_costs_the_nearest_by_measure_gives_it)
{
	int worse = _i % 2, i;

	net_init(&net, 3);
	for (i = 0; i < 3; i++)
		net_add(&net, i);
	if (_i < 2)
		net.hosts[worse].remote_ns = 100 * NET_MS;
	else
		net.hosts[worse].uplink_bytes_per_s = 300 * KIB;
	net_meet(&net);
	net_object(&net, 0, 1000, 0, 64 * KIB);
	net_give(&net, 0, 0, 1000);
	net_give(&net, 1, 0, 1000);
	net_want_all(&net, 0);
	ck_assert(net_run(&net, 0, net.now + 10 * NET_S));
	ck_assert_uint_le(net.border_bytes[0][worse][2], net_payload(&net, 0) / 20);
	net_free(&net);
}
END_TEST

/* The only region that had it is gone, and five others turn to the publisher at once. */
START_TEST(who_falls_back_on_the_publisher_shares_one_bucket)
{
	uint64_t before;
	int i;

	net_init(&net, 4);
	net.cfg.publishes = 1;
	net.cfg.fallback_bytes_per_s = MIB;
	net_add(&net, 0);
	net.cfg.publishes = 0;
	for (i = 1; i < 7; i++)
		net_add(&net, i);
	net_meet(&net);
	net_object(&net, 0, 256, 0, 64 * KIB);
	net_give(&net, 0, 0, 256);
	net_want(&net, 0, 0, 1);
	net_want(&net, 1, 0, 1);
	net_run(&net, -1, net.now + 3 * NET_S);
	ck_assert_msg(net_whole(&net, 1, 0), "the first copy was held back");
	net_kill(&net, 1);
	net_down(&net, 1);
	before = net_count(&net, 0, 0).border_tx_bytes;
	net_want_all(&net, 0);
	net_run(&net, -1, net.now + 5 * NET_S);
	ck_assert_uint_le(net_count(&net, 0, 0).border_tx_bytes - before, 5 * MIB + GW_BLOCK_MAX);
	ck_assert(net_run(&net, 0, net.now + 100 * NET_S));
	net_free(&net);
}
END_TEST

/* The runs have other owners, and pieces of other sizes. */
START_TEST(two_policies_share_the_cap_of_a_region)
{
	net_trainer_and(&net, 20, 200);
	net_object(&net, 1, 50, 1, 256 * KIB);
	net.objects[1].m.run[0] ^= 1;
	net_give(&net, 0, 1, net.objects[1].pieces);
	for (int i = 1; i < net.n; i++)
		gw_swarm_cap_region(net.hosts[i].swarm, MIB);
	net_want_all(&net, 0);
	net_want_all(&net, 1);
	net_run(&net, -1, net.now + 20 * NET_S);
	for (int k = 0; k < 2; k++) {
		ck_assert_uint_le(net_into(&net, k, 1), 10 * MIB);
		ck_assert_uint_ge(net_into(&net, k, 1), 9 * MIB);
	}
	for (int k = 0; k < 2; k++) {
		ck_assert(net_run(&net, k, net.now + 7 * NET_S));
		ck_assert_uint_le(net_into(&net, k, 1), net_payload(&net, k) * 101 / 100);
	}
	net_free(&net);
}
END_TEST

/* Each sees stripes completed by those that began before it, and must not take that for time gained. */
START_TEST(hosts_that_count_out_of_step_hold_the_cap)
{
	net_trainer_and(&net, 20, 60);
	net_run(&net, -1, net.now + 3 * NET_S);
	for (int i = 1; i < net.n; i++) {
		gw_swarm_cap_region(net.hosts[i].swarm, 128 * KIB);
		net.hosts[i].opens_ns = (uint64_t)i * 20 * NET_MS;
	}
	net_want_all(&net, 0);
	net_run(&net, -1, net.now + 20 * NET_S);
	ck_assert_uint_le(net_into(&net, 0, 1), 20 * 128 * KIB + 64 * KIB);
	ck_assert(net_run(&net, 0, net.now + 12 * NET_S));
	ck_assert_uint_eq(net_into(&net, 0, 1), net_payload(&net, 0));
	net_free(&net);
}
END_TEST

static void hears_nothing(struct net *n, int host, int from, const struct gw_msg *m)
{
	(void)n, (void)host, (void)from, (void)m;
}

/* Host 1 asks the trainer for twenty pieces, as one that has just started or not; returns how many it is sent. */
static uint64_t asks_for_twenty(uint32_t first, int started)
{
	struct gw_msg ask = {.type = GW_MSG_have_ask}, get = {.type = GW_MSG_piece_get};
	uint64_t before = net.hosts[0].blocks_out;

	memcpy(ask.u.have_ask.object, net.objects[0].m.id.b, 32);
	memcpy(get.u.piece_get.object, net.objects[0].m.id.b, 32);
	get.u.piece_get.bytes = 64 * KIB;
	if (started)
		net_say(&net, 1, 0, &ask);
	for (get.u.piece_get.piece = first; get.u.piece_get.piece < first + 20; get.u.piece_get.piece++)
		net_say(&net, 1, 0, &get);
	net_run(&net, -1, net.now + 200 * NET_MS);
	return net.hosts[0].blocks_out - before;
}

START_TEST(who_repeats_itself_gets_nothing_across_a_border_until_it_stops)
{
	int served = 0;

	net_trainer_and(&net, 1, 64);
	net_want_all(&net, 0);
	ck_assert(net_run(&net, 0, net.now + 10 * NET_S));
	net.hosts[1].puppet = hears_nothing;
	ck_assert_uint_eq(asks_for_twenty(0, 1), 20);
	ck_assert_uint_eq(asks_for_twenty(0, 1), 20);
	ck_assert(!net_logged(&net, 0, "repeated or invalid messages", 1));
	ck_assert_uint_eq(asks_for_twenty(0, 0), 0);
	ck_assert(net_logged(&net, 0, "repeated or invalid messages", 1));
	ck_assert_uint_eq(asks_for_twenty(20, 0), 0);
	net_run(&net, -1, net.now + 10 * NET_S);
	ck_assert_uint_eq(asks_for_twenty(20, 0), 20);
	for (int i = 0; i < 20; i++) /* nor does it help to say each time that it has just started */
		served += asks_for_twenty(0, 1) > 0;
	ck_assert_int_le(served, 10);
	net_free(&net);
}
END_TEST

/* A publisher and a host of another region, which has version 0; object 1 leads on from it, and the publisher has it. */
static void next_is_made(uint32_t pieces, uint32_t leaves, uint32_t piece_bytes)
{
	net_init(&net, 5);
	net.hosts[net_add(&net, 0)].roles = GW_ROLE_SEED;
	net_add(&net, 1);
	net_meet(&net);
	net_object(&net, 0, 2, 0, 64 * KIB);
	net_object(&net, 1, pieces, leaves, piece_bytes);
	net.objects[0].m.kind = GW_KIND_ANCHOR;
	net.objects[1].m.kind = GW_KIND_TRANSITION;
	net.objects[0].m.encoding = net.objects[1].m.encoding = GW_ENCODING_PLAIN;
	net.objects[1].m.to = 1;
	net_give(&net, 0, 0, 2);
	net_want_all(&net, 0);
	net_run(&net, -1, net.now + 5 * NET_S);
	net_give(&net, 0, 1, pieces + leaves);
}

static void next_is_published(uint32_t pieces, uint32_t leaves, uint32_t piece_bytes, int liar)
{
	next_is_made(pieces, leaves, piece_bytes);
	net.hosts[0].liar = liar;
	net_want(&net, 0, 1, 2);
}

/* The head comes before the blocks, or after them. */
START_TEST(the_next_transition_crosses_beside_its_head)
{
	next_is_published(2, 0, 64 * KIB, 0);
	net_run(&net, -1, net.now + (_i ? NET_S : net.far_ns / 2));
	net_want(&net, 1, 1, 2);
	ck_assert(net_run(&net, 1, net.now + net.far_ns));
	net_run(&net, -1, net.now + 20 * NET_S);
	ck_assert_uint_eq(net_into(&net, 1, 1), net_payload(&net, 1));
	ck_assert_uint_eq(net_count(&net, 1, 1).border_rx_bytes, net_payload(&net, 1));
	net_free(&net);
}
END_TEST

/* The border takes 300 ms there and back, and the uplink needs eight and a half such round trips for the object. */
START_TEST(one_long_border_is_filled)
{
	next_is_made(1024, 1, 256 * KIB);
	net.far_ns = 150 * NET_MS;
	net.objects[1].m.kind = _i ? GW_KIND_ANCHOR : GW_KIND_TRANSITION;
	net_want(&net, 0, 1, 2);
	net_want(&net, 1, 1, 2);
	ck_assert(net_run(&net, 1, net.now + 10 * 2 * net.far_ns));
	ck_assert_uint_eq(net_into(&net, 1, 1), net_payload(&net, 1));
	net_free(&net);
}
END_TEST

/* Each of twelve hosts has a few stripes. */
START_TEST(many_hosts_fill_a_long_border_too)
{
	net_init(&net, 5);
	net.far_ns = 150 * NET_MS;
	net.hosts[net_add(&net, 0)].roles = GW_ROLE_SEED;
	for (int i = 0; i < 12; i++)
		net_add(&net, 1);
	net_meet(&net);
	for (int k = 0; k < 2; k++) {
		net_object(&net, k, k ? 1024 : 2, (uint32_t)k, 256 * KIB);
		net.objects[k].m.kind = k ? GW_KIND_TRANSITION : GW_KIND_ANCHOR;
		net.objects[k].m.encoding = GW_ENCODING_PLAIN;
		net.objects[k].m.to = (uint64_t)k;
		net_give(&net, 0, k, net.objects[k].pieces);
		net_want_all(&net, k);
		ck_assert(net_run(&net, k, net.now + 50 * 2 * net.far_ns));
		net_run(&net, -1, net.now + 5 * NET_S);
	}
	net_free(&net);
}
END_TEST

/* Two hosts of a region each lack other pieces of 4 TiB, in all nine messages that a bitmap takes, and both lack the last. */
START_TEST(the_largest_object_is_completed)
{
	const uint32_t n = GW_OBJECT_PIECES_MAX;

	net_trainer_and(&net, 2, 1);
	net_object(&net, 1, n - GW_INLINE_DIGESTS, GW_INLINE_DIGESTS, GW_PIECE_MAX);
	for (int host = 0; host < 3; host++)
		net_give(&net, host, 1, host ? n - 1 : n);
	for (uint32_t i = 0; i < 18; i++) {
		const uint32_t piece = i / 2 * (1u << 17) + (i < 16 ? 1000 : 0) + i;

		net.hosts[1 + i % 2].store[1].have[piece / 8] &= (uint8_t)~(1u << piece % 8);
	}
	net_want_all(&net, 1);
	ck_assert(net_run(&net, 1, net.now + 30 * NET_S));
	ck_assert_uint_eq(net_into(&net, 1, 1), GW_PIECE_MAX / 2);
	ck_assert_uint_eq(net.hosts[1].log_count + net.hosts[2].log_count, 0);
	net_free(&net);
}
END_TEST

START_TEST(what_came_much_too_early_is_sent_again_and_nobody_is_blamed)
{
	next_is_published(2, 0, 64 * KIB, 0);
	net_run(&net, -1, net.now + 60 * NET_S);
	net_want(&net, 1, 1, 2);
	ck_assert(net_run(&net, 1, net.now + 3 * net.far_ns));
	ck_assert_uint_eq(net.hosts[1].log_count, 0);
	net_free(&net);
}
END_TEST

START_TEST(what_came_early_is_verified_like_all_else)
{
	next_is_published(2, 0, 64 * KIB, 1);
	net_run(&net, -1, net.now + NET_S);
	net_want(&net, 1, 1, 2);
	ck_assert(!net_run(&net, 1, net.now + net.far_ns));
	ck_assert(gw_swarm_banned(net.hosts[1].swarm, net_handle(0)));
	net_free(&net);
}
END_TEST

START_TEST(a_subscriber_that_asks_before_its_parent_knows_gets_one_copy)
{
	next_is_made(2, 0, 64 * KIB);
	net_want(&net, 1, 1, 2);
	net_run(&net, -1, net.now + 3 * net.far_ns / 2);
	net_want(&net, 0, 1, 2);
	ck_assert(net_run(&net, 1, net.now + NET_S));
	net_run(&net, -1, net.now + 20 * NET_S);
	ck_assert_uint_eq(net_into(&net, 1, 1), net_payload(&net, 1));
	net_free(&net);
}
END_TEST

/* Its blocks wait so long that it says in between that it is at it. */
START_TEST(a_publisher_with_a_full_uplink_gives_one_copy)
{
	net_init(&net, 7);
	for (int i = 0; i < 9; i++)
		net_add(&net, 0);
	net.hosts[0].roles = GW_ROLE_SEED;
	net.hosts[0].uplink_bytes_per_s = 3 * MIB;
	net_meet(&net);
	net_object(&net, 0, 256, 0, 128 * KIB);
	net_give(&net, 0, 0, 256);
	net_want_all(&net, 0);
	ck_assert(net_run(&net, 0, net.now + 200 * NET_S));
	ck_assert_uint_le(net_count(&net, 0, 0).tx_bytes, net_payload(&net, 0) * 21 / 20);
	net_free(&net);
}
END_TEST

/* All have dialled it in vain once. Most of them have no other reason to do so again. */
START_TEST(who_was_out_of_reach_gets_its_stripes_back)
{
	net_init(&net, 8 + (uint64_t)_i);
	net.cfg.region_links = 3;
	net.no_links = 1;
	for (int i = 0; i < NET_HOSTS; i++)
		net_add(&net, i > 0);
	net.hosts[0].roles = GW_ROLE_SEED;
	net_meet(&net);
	for (int i = 2; i < net.n; i++)
		net_event(&net, i, &(struct gw_event){.kind = GW_EV_LINK_DOWN, .host = net_handle(1)});
	net_run(&net, -1, net.now + 10 * NET_S);
	for (int object = 0; object < 2; object++) {
		net_object(&net, object, 128, 0, 64 * KIB);
		net_give(&net, 0, object, 128);
		net_want_all(&net, object);
		ck_assert(net_run(&net, object, net.now + 30 * NET_S));
	}
	ck_assert_uint_eq(net_into(&net, 1, 1), net_payload(&net, 1));
	net_free(&net);
}
END_TEST

/* A host subscribes only where all trees have one root. */
START_TEST(trees_follow_a_publisher_that_has_moved)
{
	net_init(&net, 5);
	net.hosts[net_add(&net, 0)].roles = GW_ROLE_SEED;
	net_add(&net, 1);
	net_meet(&net);
	for (int region = 2; region < 7; region++) {
		const int old = region == 2 ? 0 : net.n - 1, fresh = net_add(&net, region);

		net.hosts[fresh].roles = GW_ROLE_SEED;
		if (_i)
			net_join(&net, fresh);
		net_kill(&net, old);
		net_down(&net, old);
		if (!_i)
			net_join(&net, fresh);
	}
	net_object(&net, 0, 2, 0, 64 * KIB);
	net.objects[0].m.kind = GW_KIND_ANCHOR;
	net.objects[0].m.encoding = GW_ENCODING_PLAIN;
	net_give(&net, net.n - 1, 0, 2);
	net_want_all(&net, 0);
	ck_assert(net_run(&net, 0, net.now + 10 * NET_S));
	ck_assert_uint_gt(net.hosts[1].sent[GW_MSG_subscribe], 0);
	net_free(&net);
}
END_TEST

TCase *swarm_flow_case(void)
{
	TCase *t = tcase_create("flow");

	tcase_add_test(t, a_step_overtakes_an_anchor_that_was_asked_for_before);
	tcase_add_loop_test(t, of_equal_costs_the_nearest_by_measure_gives_it, 0, 4);
	tcase_add_test(t, who_falls_back_on_the_publisher_shares_one_bucket);
	tcase_add_test(t, two_policies_share_the_cap_of_a_region);
	tcase_add_test(t, hosts_that_count_out_of_step_hold_the_cap);
	tcase_add_test(t, who_repeats_itself_gets_nothing_across_a_border_until_it_stops);
	tcase_add_loop_test(t, the_next_transition_crosses_beside_its_head, 0, 2);
	tcase_add_loop_test(t, one_long_border_is_filled, 0, 2);
	tcase_add_test(t, many_hosts_fill_a_long_border_too);
	tcase_add_test(t, the_largest_object_is_completed);
	tcase_add_test(t, what_came_much_too_early_is_sent_again_and_nobody_is_blamed);
	tcase_add_test(t, what_came_early_is_verified_like_all_else);
	tcase_add_test(t, a_subscriber_that_asks_before_its_parent_knows_gets_one_copy);
	tcase_add_test(t, a_publisher_with_a_full_uplink_gives_one_copy);
	tcase_add_loop_test(t, who_was_out_of_reach_gets_its_stripes_back, 0, 4);
	tcase_add_loop_test(t, trees_follow_a_publisher_that_has_moved, 0, 2);
	tcase_set_timeout(t, 60);
	return t;
}
