/* Stories of stripes: a few hosts, and what crosses the borders between them. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "swarm_net.h"
#include "trust/member.h"
#include "tests/unit/support/unit.h"

enum { KIB = 1024 };

static struct net net;

static int owner_of(int object, uint32_t piece, int region)
{
	int i;

	for (i = 0; i < net.n; i++) {
		gw_host h = i == 0 ? GW_HOST_SELF : net_handle(i);

		if (net.hosts[i].region == region && net.hosts[i].alive &&
		    gw_swarm_rank(net.hosts[0].swarm, net.objects[object].m.run, piece % GW_SWARM_STRIPES, h) == 0)
			return i;
	}
	return -1;
}

static uint64_t bound(uint64_t payload)
{
	return payload + payload / 20 + GW_BLOCK_MAX;
}

START_TEST(owners_pull_once_across_the_border)
{
	uint64_t payload;
	uint32_t i;
	int k;

	net_trainer_and(&net, 6, 200);
	payload = net_payload(&net, 0);
	net_want_all(&net, 0);
	ck_assert(net_run(&net, 0, net.now + 30 * NET_S));
	ck_assert_uint_eq(net_into(&net, 0, 1), payload);
	for (i = 0; i < 200; i++) {
		ck_assert_int_eq(net.crossings[0][i][1], 1);
		ck_assert_int_eq(net.crossed_by[0][i] - 1, owner_of(0, i, 1));
	}
	/* Everybody has all of it exactly once, most of it from neighbours. */
	for (k = 1; k < net.n; k++) {
		struct gw_swarm_object c = net_count(&net, k, 0);

		ck_assert_uint_eq(c.rx_bytes, payload);
		ck_assert_uint_eq(c.duplicate_bytes, 0);
		ck_assert_uint_lt(c.border_rx_bytes, payload / 2);
		ck_assert_int_eq(net_whole(&net, k, 0), 1);
	}
	net_free(&net);
}
END_TEST

START_TEST(a_link_in_use_is_held_by_both_ends)
{
	net_trainer_and(&net, 2, 200);
	net_want_all(&net, 0);
	ck_assert(net_run(&net, 0, net.now + 30 * NET_S));
	ck_assert(net.hosts[1].held[2] && net.hosts[2].held[1]); /* they were linked before */
	net_free(&net);
}
END_TEST

/* The figure that binds: three regions, six hosts each, 128 pieces and more. */
static void three_regions(uint64_t seed, uint32_t pieces, uint32_t leaves)
{
	uint64_t payload, own = 0;
	int i;

	net_init(&net, seed);
	for (i = 0; i < 18; i++)
		net_add(&net, i / 6);
	net_meet(&net);
	net_object(&net, 0, pieces, leaves, 128 * KIB);
	net_give(&net, 0, 0, pieces + leaves);
	payload = net_payload(&net, 0);
	net_want_all(&net, 0);
	ck_assert(net_run(&net, 0, net.now + 60 * NET_S));
	for (i = 0; i < 3; i++)
		ck_assert_uint_le(net_into(&net, 0, i), i ? bound(payload) : 0);
	for (i = 6; i < 18; i++)
		own += net_count(&net, i, 0).border_rx_bytes;
	ck_assert_uint_eq(own, net_into(&net, 0, 1) + net_into(&net, 0, 2)); /* the hosts' own counters agree */
	/* The trainer is only the first source: once for its region, a share for the others. */
	ck_assert_uint_le(net_count(&net, 0, 0).tx_bytes, payload * 3 / 2);
	net_free(&net);
}

START_TEST(border_bytes_stay_under_the_bound)
{
	three_regions(11, 128, 0);
	three_regions(12, 300, 0);
}
END_TEST

START_TEST(leaves_of_the_piece_table_come_first)
{
	three_regions(13, 600, 3);
}
END_TEST

/* A region in which nobody is linked with all: owners are asked and claims are heard over links made for it. */
START_TEST(a_large_region_needs_few_links)
{
	int i, k, links = 0;

	net_init(&net, 21);
	net.cfg.region_links = 4;
	net.no_links = 1;
	net_add(&net, 0);
	for (i = 0; i < 20; i++)
		net_add(&net, 1);
	net_meet(&net);
	net_object(&net, 0, 256, 0, 64 * KIB);
	net_give(&net, 0, 0, 256);
	net_want_all(&net, 0);
	ck_assert(net_run(&net, 0, net.now + 60 * NET_S));
	ck_assert_uint_le(net_into(&net, 0, 1), bound(net_payload(&net, 0)));
	for (i = 1; i < net.n; i++)
		for (k = i + 1; k < net.n; k++)
			links += net.hosts[i].linked[k];
	ck_assert_int_lt(links, 20 * 19 / 4); /* of those that there could be, less than half */
	net_free(&net);
}
END_TEST

START_TEST(regions_form_a_chain)
{
	const struct gw_region_cost costs[] = {{"amber", "birch", 10}, {"birch", "cedar", 10}, {"amber", "cedar", 50}};
	uint64_t payload;
	int i;

	net_init(&net, 3);
	net.cfg.costs = costs;
	net.cfg.cost_count = 3;
	for (i = 0; i < 12; i++)
		net_add(&net, i / 4);
	net_meet(&net);
	net_object(&net, 0, 256, 0, 64 * KIB);
	net_give(&net, 0, 0, 256);
	payload = net_payload(&net, 0);
	net_want_all(&net, 0);
	ck_assert(net_run(&net, 0, net.now + 60 * NET_S));
	ck_assert_uint_eq(net.border_bytes[0][0][1], payload);
	ck_assert_uint_eq(net.border_bytes[0][1][2], payload);
	ck_assert_uint_eq(net.border_bytes[0][0][2], 0);
	ck_assert(!net_logged(&net, 0, "sets no costs", -1));
	net_free(&net);
}
END_TEST

static uint64_t given_by(int region)
{
	uint64_t sum = 0;
	int to;

	for (to = 0; to < NET_REGIONS; to++)
		sum += net.border_bytes[0][region][to];
	return sum;
}

/* As far from each other as they are, one that passed on more than the others would hold them all up. */
START_TEST(regions_pass_on_alike)
{
	uint64_t payload;
	int i;

	net_init(&net, 4);
	for (i = 0; i < 2 * NET_REGIONS; i++)
		net_add(&net, i % NET_REGIONS);
	net.hosts[0].roles = GW_ROLE_SEED;
	net_meet(&net);
	net_object(&net, 0, 640, 0, 64 * KIB);
	net_give(&net, 0, 0, 640);
	payload = net_payload(&net, 0);
	net_want_all(&net, 0);
	ck_assert(net_run(&net, 0, net.now + 60 * NET_S));
	ck_assert(net_logged(&net, 0, "sets no costs", -1));
	for (i = 0; i < NET_REGIONS; i++) {
		ck_assert_uint_le(given_by(i), payload + payload / 20);
		ck_assert_uint_eq(net_into(&net, 0, i), i ? payload : 0);
	}
	net_free(&net);
}
END_TEST

/* Which hosts of different regions are linked. */
static uint64_t borders_linked(void)
{
	uint64_t hash = 0;
	int i, k;

	for (i = 0; i < net.n; i++)
		for (k = 0; k < i; k++)
			if (net.hosts[i].region != net.hosts[k].region && net.hosts[i].linked[k])
				hash = hash * 31 + (uint64_t)(i * NET_HOSTS + k);
	return hash;
}

static void the_next_comes_the_same_way(uint32_t first, uint32_t next)
{
	uint64_t links;
	int i;

	net_init(&net, 4);
	for (i = 0; i < NET_HOSTS; i++)
		net_add(&net, i / 8);
	net.hosts[0].roles = GW_ROLE_SEED;
	net_meet(&net);
	net_object(&net, 0, first, 0, 64 * KIB);
	net_object(&net, 1, next, 0, 64 * KIB);
	net_give(&net, 0, 0, first);
	net_give(&net, 0, 1, next);
	net_want_all(&net, 0);
	ck_assert(net_run(&net, 0, net.now + 60 * NET_S));
	(void)net_run(&net, 1, net.now + NET_S);
	links = borders_linked();
	net_want_all(&net, 1);
	ck_assert(net_run(&net, 1, net.now + 60 * NET_S));
	ck_assert_uint_eq(borders_linked(), links);
	net_free(&net);
}

START_TEST(the_next_version_comes_the_same_way)
{
	the_next_comes_the_same_way(200, 200);
	the_next_comes_the_same_way(4, 200); /* larger than any before it */
}
END_TEST

/* The host that ranks first for a stripe gives it; the others of its region have it too, and need no waiting for. */
START_TEST(a_silent_source_holds_up_what_it_was_asked_for_alone)
{
	int i;

	net_init(&net, 5);
	net.far_ns = 100 * NET_MS;
	net.cfg.window_max_bytes = 256 * KIB;
	for (i = 0; i < 7; i++)
		net_add(&net, i < 5 ? 0 : i - 4);
	net.hosts[0].roles = net.hosts[6].roles = GW_ROLE_SEED; /* of two regions: then nothing is pushed */
	net_meet(&net);
	net_object(&net, 0, 400, 0, 64 * KIB);
	net_give(&net, 0, 0, 400);
	net_want_all(&net, 0);
	while (net_count(&net, 5, 0).have < 100)
		ck_assert(!net_run(&net, 0, net.now + 10 * NET_MS));
	net.hosts[3].mute = 1;
	net_run(&net, 0, net.now + 1800 * NET_MS); /* it is not given up yet */
	ck_assert_uint_gt(net_count(&net, 5, 0).have, 200);
	net_free(&net);
}
END_TEST

START_TEST(a_new_host_without_neighbours_claims_at_once)
{
	net_trainer_and(&net, 1, 200);
	net_want_all(&net, 0);
	net_run(&net, 0, net.now + 20 * NET_MS);
	ck_assert_uint_ne(net_count(&net, 1, 0).claimed, 0);
	ck_assert(net_run(&net, 0, net.now + 30 * NET_S));
	ck_assert_uint_eq(net_into(&net, 0, 1), net_payload(&net, 0));
	net_free(&net);
}
END_TEST

START_TEST(a_mirror_is_spared_where_a_host_has_all)
{
	net_trainer_and(&net, 6, 200);
	net_mirror(&net, 0);
	net_want_all(&net, 0);
	ck_assert(net_run(&net, 0, net.now + 30 * NET_S));
	ck_assert_uint_eq(net.border_bytes[0][NET_MIRROR_REGION][1], 0);
	ck_assert_uint_eq(net_into(&net, 0, 1), net_payload(&net, 0));
	net_free(&net);
}
END_TEST

/* So many regions of so many hosts, and what they need is in the mirror alone. */
static void only_a_mirror(int regions, int hosts, uint32_t pieces, uint32_t leaves)
{
	int i;

	net_init(&net, 31);
	for (i = 0; i < regions * hosts; i++)
		net_add(&net, i / hosts);
	net_meet(&net);
	net_object(&net, 0, pieces, leaves, 128 * KIB);
	net_mirror(&net, 0);
	net_want_all(&net, 0);
}

START_TEST(a_mirror_gives_each_piece_once)
{
	uint64_t payload, given = 0;
	int i;

	only_a_mirror(1, 8, 600, 3);
	ck_assert(net_run(&net, 0, net.now + 30 * NET_S));
	ck_assert_uint_eq(net_into(&net, 0, 0), net_payload(&net, 0));
	net_free(&net);

	only_a_mirror(3, 6, 300, 0);
	payload = net_payload(&net, 0);
	ck_assert(net_run(&net, 0, net.now + 60 * NET_S));
	for (i = 0; i < 3; i++) {
		ck_assert_uint_le(net_into(&net, 0, i), bound(payload));
		given += net.border_bytes[0][NET_MIRROR_REGION][i];
	}
	for (i = 0; i < net.n; i++)
		ck_assert(!net.hosts[i].held[NET_MIRROR]); /* there is no link to keep */
	ck_assert_uint_ge(given, payload);
	ck_assert_uint_le(given, bound(payload)); /* the first region passes it on */
	net_free(&net);
}
END_TEST

/* One region has an object from the mirror. Then a host of another region wants it, and they answer soon or never. */
START_TEST(a_latecomer_asks_the_mirror_only_if_hosts_do_not_answer)
{
	const int are_silent = _i;
	int late;

	net_init(&net, 31);
	for (int i = 0; i < 3; i++)
		net_add(&net, 0);
	late = net_add(&net, 1);
	net_meet(&net);
	net_object(&net, 0, 200, 0, 128 * KIB);
	net_mirror(&net, 0);
	for (int i = 0; i < late; i++)
		net_want(&net, i, 0, 1);
	net_run(&net, 0, net.now + 30 * NET_S);
	for (int i = 0; i < late; i++) {
		ck_assert(net_whole(&net, i, 0));
		net.hosts[i].remote_ns = are_silent ? 3600 * NET_S : 35 * NET_MS;
	}
	net_want(&net, late, 0, 1);
	ck_assert(net_run(&net, 0, net.now + 30 * NET_S));
	ck_assert_uint_eq(net.border_bytes[0][NET_MIRROR_REGION][1], are_silent ? net_payload(&net, 0) : 0);
	net_free(&net);
}
END_TEST

START_TEST(a_mirror_that_lied_is_asked_again_much_later)
{
	uint64_t began;

	only_a_mirror(1, 1, 40, 0);
	began = net.now;
	net.hosts[NET_MIRROR].liar = 1;
	net_run(&net, 0, began + 60 * NET_S);
	ck_assert_int_eq(net_logged(&net, 0, "not using it for ten minutes", NET_MIRROR), 1);
	ck_assert_int_eq(gw_swarm_banned(net.hosts[0].swarm, GW_HOST_MIRROR), 0);
	net.hosts[NET_MIRROR].liar = 0;
	ck_assert(!net_run(&net, 0, began + 600 * NET_S));
	ck_assert(net_run(&net, 0, began + 620 * NET_S));
	net_free(&net);
}
END_TEST

START_TEST(the_second_takes_over_when_the_owner_dies)
{
	uint32_t i, stripe = 7, pulled = 0;
	uint64_t lost, payload;
	int owner, second = -1, k;

	net_trainer_and(&net, 5, 400);
	payload = net_payload(&net, 0);
	owner = owner_of(0, stripe, 1);
	for (k = 1; k < net.n; k++)
		if (gw_swarm_rank(net.hosts[0].swarm, net.objects[0].m.run, stripe, net_handle(k)) == 1)
			second = k;
	ck_assert_int_ge(second, 1);
	net_want_all(&net, 0);
	while (net_count(&net, owner, 0).have < 15)
		net_run(&net, 0, net.now + 2 * NET_MS);
	lost = net_count(&net, owner, 0).border_rx_bytes + net_count(&net, owner, 0).in_flight * 64ull * KIB;
	net_kill(&net, owner);
	net_run(&net, 0, net.now + 500 * NET_MS);
	net_suspect(&net, owner);
	ck_assert(net_run(&net, 0, net.now + 30 * NET_S));
	for (i = stripe; i < 400; i += GW_SWARM_STRIPES) {
		if (net.crossed_by[0][i] - 1 == owner)
			continue;
		ck_assert_int_eq(net.crossed_by[0][i] - 1, second);
		pulled++;
	}
	ck_assert_uint_gt(pulled, 0);
	/* At most what died with the owner, and what was on its way to it, crossed twice. */
	ck_assert_uint_le(net_into(&net, 0, 1), payload + lost);
	net_free(&net);
}
END_TEST

START_TEST(who_has_no_part_in_it_is_left_out)
{
	int owner, k;

	net_trainer_and(&net, 4, 128);
	owner = owner_of(0, 0, 1);
	/* It is alive and a member, but does not take part. */
	for (k = 0; k < net.n; k++)
		if (k != owner)
			net_want(&net, k, 0, 1);
	for (k = 0; k < 15; k++) {
		int i, left = 0;

		net_run(&net, -1, net.now + 100 * NET_MS);
		for (i = 0; i < net.n; i++)
			left += i != owner && !net_whole(&net, i, 0);
		if (!left)
			break;
	}
	ck_assert_int_lt(k, 15);
	ck_assert_uint_le(net_into(&net, 0, 1), bound(net_payload(&net, 0)));
	net_free(&net);
}
END_TEST

START_TEST(a_late_joiner_is_served_by_its_region)
{
	uint64_t before;
	int late;

	net_trainer_and(&net, 4, 200);
	net_want_all(&net, 0);
	ck_assert(net_run(&net, 0, net.now + 30 * NET_S));
	before = net_into(&net, 0, 1);
	net_run(&net, -1, net.now + 30 * NET_S);
	late = net_add(&net, 1);
	net_join(&net, late);
	net_want(&net, late, 0, 1);
	ck_assert(net_run(&net, 0, net.now + 30 * NET_S));
	ck_assert_uint_eq(net_into(&net, 0, 1), before);
	ck_assert_uint_eq(net_count(&net, late, 0).rx_bytes, net_payload(&net, 0));
	ck_assert_uint_eq(net_count(&net, late, 0).border_rx_bytes, 0);
	net_free(&net);
}
END_TEST

/* It joins in the middle of a fetch and would own stripes that others have claimed: it asks, and they cross once. */
START_TEST(a_changed_view_does_not_fetch_twice)
{
	int late;

	net_trainer_and(&net, 3, 600);
	late = net_add(&net, 1);
	net.hosts[late].alive = 0;
	net_want(&net, 0, 0, 1);
	net_want(&net, 1, 0, 1);
	net_want(&net, 2, 0, 1);
	net_want(&net, 3, 0, 1);
	while (net_count(&net, 1, 0).have < 50)
		net_run(&net, -1, net.now + 2 * NET_MS);
	net_restart(&net, late);
	net_want(&net, late, 0, 1);
	ck_assert(net_run(&net, 0, net.now + 60 * NET_S));
	ck_assert_uint_le(net_into(&net, 0, 1), bound(net_payload(&net, 0)));
	net_free(&net);
}
END_TEST

static Suite *suite(void)
{
	Suite *s = suite_create("swarm");
	TCase *t = tcase_create("stripes");

	tcase_add_test(t, owners_pull_once_across_the_border);
	tcase_add_test(t, a_link_in_use_is_held_by_both_ends);
	tcase_add_test(t, border_bytes_stay_under_the_bound);
	tcase_add_test(t, leaves_of_the_piece_table_come_first);
	tcase_add_test(t, a_large_region_needs_few_links);
	tcase_add_test(t, regions_form_a_chain);
	tcase_add_test(t, regions_pass_on_alike);
	tcase_add_test(t, the_next_version_comes_the_same_way);
	tcase_add_test(t, a_silent_source_holds_up_what_it_was_asked_for_alone);
	tcase_add_test(t, a_new_host_without_neighbours_claims_at_once);
	tcase_add_test(t, a_mirror_is_spared_where_a_host_has_all);
	tcase_add_test(t, a_mirror_gives_each_piece_once);
	tcase_add_loop_test(t, a_latecomer_asks_the_mirror_only_if_hosts_do_not_answer, 0, 2);
	tcase_add_test(t, a_mirror_that_lied_is_asked_again_much_later);
	tcase_add_test(t, the_second_takes_over_when_the_owner_dies);
	tcase_add_test(t, who_has_no_part_in_it_is_left_out);
	tcase_add_test(t, a_late_joiner_is_served_by_its_region);
	tcase_add_test(t, a_changed_view_does_not_fetch_twice);
	tcase_set_timeout(t, 60);
	suite_add_tcase(s, t);
	suite_add_tcase(s, swarm_flow_case());
	suite_add_tcase(s, swarm_peers_case());
	suite_add_tcase(s, swarm_storm_case());
	suite_add_tcase(s, swarm_subscriptions_case());
	suite_add_tcase(s, swarm_waits_case());
	return s;
}

UNIT_MAIN(suite)
