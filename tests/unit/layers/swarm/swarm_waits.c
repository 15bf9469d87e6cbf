/* Stories of waiting: who is slow, who is silent, and who is asked first. */
#include <string.h>

#include "swarm_net.h"
#include "trust/member.h"

enum { KIB = 1024 };

static struct net net;

/* The first pieces of all stripes come side by side: the first one is whole after a quarter of a minute. */
START_TEST(who_is_slow_and_goes_on_is_waited_for)
{
	uint64_t began;
	int i;

	net_init(&net, 14);
	for (i = 0; i < 9; i++)
		net_add(&net, i > 0);
	net.hosts[0].uplink_bytes_per_s = 4 << 20;
	net_meet(&net);
	net_object(&net, 0, 64, 0, 1024 * KIB);
	net_give(&net, 0, 0, 64);
	net_want_all(&net, 0);
	began = net.now;
	ck_assert(net_run(&net, 0, began + 20 * NET_S));
	ck_assert_uint_gt(net.now, began + 15 * NET_S);
	ck_assert_uint_eq(net_into(&net, 0, 1), net_payload(&net, 0));
	for (i = 1; i < 9; i++) {
		ck_assert_uint_eq(net_count(&net, i, 0).duplicate_bytes, 0);
		ck_assert(!net_logged(&net, i, "does not send", 0));
	}
	net_free(&net);
}
END_TEST

static void does_nothing(struct net *n, int host, int from, const struct gw_msg *m)
{
	(void)n, (void)host, (void)from, (void)m;
}

/* It claims stripes, and has asked for their pieces. */
START_TEST(who_falls_silent_is_replaced_in_a_moment)
{
	net_trainer_and(&net, 4, 400);
	net.hosts[0].uplink_bytes_per_s = 20 << 20;
	net_want_all(&net, 0);
	while (net_count(&net, 2, 0).have < 100)
		ck_assert(!net_run(&net, 0, net.now + 10 * NET_MS));
	net.hosts[2].puppet = does_nothing;
	ck_assert(net_run(&net, 0, net.now + 2500 * NET_MS)); /* a second of it for what was left to fetch */
	net_free(&net);
}
END_TEST

/* Of two neighbours one gives slowly, so the other falls far behind and is passed over, though it brings its stripes in as fast as
 * they are to be had. */
START_TEST(who_is_passed_over_leaves_its_stripes_to_the_other)
{
	const int regions = 2 + _i;

	net_init(&net, 18);
	net_add(&net, 0);
	for (int i = 2; i < 2 * regions; i++)
		net_add(&net, i / 2);
	net.hosts[0].roles = GW_ROLE_SEED;
	net.hosts[0].uplink_bytes_per_s = 4 << 20;
	net.hosts[1].uplink_bytes_per_s = 1 << 20;
	net.far_ns = 5 * NET_MS;
	net_meet(&net);
	net_object(&net, 0, 1024, 0, 64 * KIB);
	net_give(&net, 0, 0, 1024);
	net_want_all(&net, 0);
	ck_assert(net_run(&net, 0, net.now + 120 * NET_S));
	/* The 1 MiB that the parent has handed to the link cannot be taken back. */
	ck_assert_uint_le(net_into(&net, 0, 1), net_payload(&net, 0) * 101 / 100 + 1024 * KIB);
	net_free(&net);
}
END_TEST

/* Two neighbours have all, and a third fetches it: so it learns how quick they are. */
static void one_is_quick_and_one_slow(uint64_t slow_bytes_per_s)
{
	int i;

	net_init(&net, 15);
	for (i = 0; i < 3; i++)
		net_add(&net, 0);
	net.hosts[0].uplink_bytes_per_s = slow_bytes_per_s;
	net_meet(&net);
	net_object(&net, 0, 100, 0, 64 * KIB);
	for (i = 0; i < 2; i++)
		net_give(&net, i, 0, 100);
	net_want_all(&net, 0);
	ck_assert(net_run(&net, 0, net.now + 60 * NET_S));
}

START_TEST(the_last_piece_of_a_slow_one_comes_from_another)
{
	static const uint32_t pieces[] = {100, 8};
	int i, k;

	for (i = 0; i < 2; i++) {
		one_is_quick_and_one_slow(30 * KIB);
		net_object(&net, 1, pieces[i], 0, 64 * KIB);
		for (k = 0; k < 2; k++)
			net_give(&net, k, 1, pieces[i]);
		net_want_all(&net, 1);
		ck_assert(net_run(&net, 1, net.now + 900 * NET_MS)); /* a piece of the slow one takes two seconds */
		net_free(&net);
	}
}
END_TEST

/* No window has room for all of such a piece. The slow one sends next to nothing, or a block three times a second. */
START_TEST(so_does_a_large_one)
{
	one_is_quick_and_one_slow(100 << 20);
	net.hosts[0].uplink_bytes_per_s = _i ? 3 * GW_BLOCK_MAX : 30 * KIB;
	net_object(&net, 1, 8, 0, 4096 * KIB);
	for (int k = 0; k < 2; k++)
		net_give(&net, k, 1, 8);
	net_want_all(&net, 1);
	ck_assert(net_run(&net, 1, net.now + 1500 * NET_MS));
	ck_assert_uint_le(net_count(&net, 2, 1).duplicate_bytes, 4096 * KIB);
	net_free(&net);
}
END_TEST

START_TEST(the_least_expected_queue_comes_first)
{
	uint64_t before;
	int k;

	one_is_quick_and_one_slow(10 << 20);
	before = net.hosts[0].blocks_out;
	net_object(&net, 1, 1, 1, 64 * KIB);
	for (k = 0; k < 2; k++)
		net_give(&net, k, 1, 2);
	net_want_all(&net, 1);
	ck_assert(net_run(&net, 1, net.now + NET_S));
	/* The slow one answers first and gives the leaf; by the time of the other piece both are known. */
	ck_assert_uint_eq(net.hosts[0].blocks_out, before + 1);
	net_free(&net);
}
END_TEST

/* Half of the pieces lie with one neighbour alone, the others with three. */
START_TEST(the_rarest_piece_comes_first)
{
	uint64_t rare = 0;
	int i;

	net_init(&net, 16);
	for (i = 0; i < 4; i++)
		net_add(&net, 0);
	net_meet(&net);
	net_object(&net, 0, 201, 0, 64 * KIB); /* nobody has the last one: so all are about to get some */
	for (i = 0; i < 3; i++) {
		net_give(&net, i, 0, i ? 100 : 200);
		net_want(&net, i, 0, 0);
	}
	net_run(&net, -1, net.now + NET_S);
	net_want(&net, 3, 0, 1);
	while (net_count(&net, 3, 0).have < 60)
		net_run(&net, -1, net.now + NET_MS / 10);
	net.hosts[0].mute = 1; /* Only the pieces that were requested by now still come. */
	net_run(&net, -1, net.now + 50 * NET_MS);
	for (i = 100; i < 200; i++)
		rare += net.hosts[3].store[0].have[i / 8] >> (i % 8) & 1;
	ck_assert_uint_gt(net.hosts[0].blocks_out, 10);
	ck_assert_uint_ge(rare + 5,
			  net.hosts[0].blocks_out); /* the first, before all had answered */
	net_free(&net);
}
END_TEST

/* One host fetches over four connections what each of them would take four seconds for. */
START_TEST(several_sources_add_up)
{
	uint64_t began;
	int i;

	net_init(&net, 17);
	net.uplink_bytes_per_s = 10 << 20;
	for (i = 0; i < 5; i++)
		net_add(&net, i == 4);
	net_meet(&net);
	net_object(&net, 0, 640, 0, 64 * KIB);
	for (i = 0; i < 4; i++)
		net_give(&net, i, 0, 640);
	net_want_all(&net, 0);
	began = net.now;
	ck_assert(net_run(&net, 0, began + 10 * NET_S));
	ck_assert_uint_le(net.now - began, 2 * NET_S);
	net_free(&net);
}
END_TEST

/* The trainer never answers, and host 2 has only the first pieces. */
START_TEST(a_shortcut_is_orphaned_when_its_publisher_is_gone)
{
	static const struct {
		uint64_t spans, pieces_left;
		int is_orphaned;
	} cases[] = {{2, 0, 1}, {2, 10, 1}, {2, 50, 0}, {1, 0, 0}};

	net_init(&net, 1);
	for (int i = 0; i < 3; i++)
		net_add(&net, i > 0);
	net.hosts[0].roles = GW_ROLE_SEED;
	net.hosts[0].puppet = does_nothing;
	net_meet(&net);
	net_object(&net, 0, 100, 0, 64 * KIB);
	net.objects[0].m.kind = GW_KIND_TRANSITION;
	net.objects[0].m.to = cases[_i].spans;
	net_give(&net, 2, 0, (uint32_t)cases[_i].pieces_left);
	net_want(&net, 1, 0, 1);
	net_want(&net, 2, 0, 1);
	net_run(&net, -1, net.now + 2 * NET_S);
	ck_assert_uint_eq(net_count(&net, 1, 0).have, cases[_i].pieces_left);
	ck_assert(!net_count(&net, 1, 0).is_orphaned_shortcut);
	net_suspect(&net, 0);
	ck_assert_int_eq(net_count(&net, 1, 0).is_orphaned_shortcut, cases[_i].is_orphaned);
	net_down(&net, 0);
	ck_assert_int_eq(net_count(&net, 1, 0).is_orphaned_shortcut, cases[_i].is_orphaned);
	net_free(&net);
}
END_TEST

TCase *swarm_waits_case(void)
{
	TCase *t = tcase_create("waits");

	tcase_add_test(t, who_is_slow_and_goes_on_is_waited_for);
	tcase_add_test(t, who_falls_silent_is_replaced_in_a_moment);
	tcase_add_loop_test(t, who_is_passed_over_leaves_its_stripes_to_the_other, 0, 2);
	tcase_add_test(t, the_last_piece_of_a_slow_one_comes_from_another);
	tcase_add_loop_test(t, so_does_a_large_one, 0, 2);
	tcase_add_test(t, the_least_expected_queue_comes_first);
	tcase_add_test(t, the_rarest_piece_comes_first);
	tcase_add_test(t, several_sources_add_up);
	tcase_add_loop_test(t, a_shortcut_is_orphaned_when_its_publisher_is_gone, 0, 4);
	tcase_set_timeout(t, 60);
	return t;
}
