/* Stories of subscriptions: what a parent pushes across a border, and what happens when it cannot or does not. */
#include <string.h>

#include "swarm/inner.h"
#include "swarm_net.h"
#include "trust/member.h"

enum { KIB = 1024, MIB = 1024 * KIB };
enum { PARENT, CHILD };
enum { FIRST, STEP, ANCHOR };

static struct net net;

static void make_object(int object, uint8_t kind, uint32_t pieces, uint32_t leaves)
{
	net_object(&net, object, pieces, leaves, 64 * KIB);
	net.objects[object].m.kind = kind;
	net.objects[object].m.encoding = GW_ENCODING_PLAIN;
	net.objects[object].m.to = object == STEP;
	net_give(&net, PARENT, object, pieces + leaves);
}

static void add_two_regions(uint64_t budget_bytes)
{
	net_init(&net, 5);
	net.cfg.budget_bytes = budget_bytes;
	net.hosts[net_add(&net, 0)].roles = GW_ROLE_SEED;
	net_add(&net, 1);
}

/* Afterwards the child has version 0, and the parent has a step in its store that it has yet to publish. */
static void share_first_version(uint32_t step_pieces, uint32_t step_leaves)
{
	net_meet(&net);
	make_object(FIRST, GW_KIND_ANCHOR, 2, 0);
	make_object(STEP, GW_KIND_TRANSITION, step_pieces, step_leaves);
	net_want_all(&net, FIRST);
	ck_assert(net_run(&net, FIRST, net.now + 5 * NET_S));
	net_run(&net, -1, net.now + 5 * NET_S);
	net.hosts[CHILD].asked_far_bytes = 0;
}

static void run_for(uint64_t ns)
{
	net_run(&net, -1, net.now + ns);
}

static void ignores_everything(struct net *n, int host, int from, const struct gw_msg *m)
{
	(void)n, (void)host, (void)from, (void)m;
}

/* The step crosses before the child knows of it, with and without a piece table. */
START_TEST(a_publication_is_pushed_and_its_early_blocks_are_used)
{
	add_two_regions(0);
	share_first_version(100, (uint32_t)_i);
	net_want(&net, PARENT, STEP, 2);
	run_for(NET_S);
	ck_assert_uint_eq(net_into(&net, STEP, 1), net_payload(&net, STEP));
	net_want(&net, CHILD, STEP, 2);
	ck_assert(net_run(&net, STEP, net.now + net.far_ns / 2));
	run_for(20 * NET_S);
	ck_assert_uint_eq(net_into(&net, STEP, 1), net_payload(&net, STEP));
	ck_assert_uint_eq(net.hosts[CHILD].asked_far_bytes, 0);
	net_free(&net);
}
END_TEST

START_TEST(a_repeated_subscription_gets_each_piece_once)
{
	struct gw_msg ask = {.type = GW_MSG_have_ask, .u.have_ask.stripes = UINT64_MAX};

	add_two_regions(0);
	share_first_version(200, 0);
	net.hosts[CHILD].puppet = ignores_everything;
	memcpy(ask.u.have_ask.object, net.objects[STEP].m.id.b, sizeof ask.u.have_ask.object);
	net_want(&net, PARENT, STEP, 2);
	for (int i = 0; i < 20; i++) {
		net_say(&net, CHILD, PARENT, &ask);
		run_for(50 * NET_MS);
	}
	for (int piece = 0; piece < 200; piece++)
		ck_assert_int_eq(net.crossings[STEP][piece][1], 1);
	net_free(&net);
}
END_TEST

/* The link holds 1 MiB of the anchor, and the step needs about as long again. The anchor needs 15 s. */
START_TEST(a_pushed_step_overtakes_a_pushed_anchor)
{
	add_two_regions(0);
	share_first_version(16, 0);
	net.hosts[PARENT].uplink_bytes_per_s = 4 * MIB;
	make_object(ANCHOR, GW_KIND_ANCHOR, 1000, 0);
	net_want_all(&net, ANCHOR);
	run_for(2 * NET_S);
	ck_assert_uint_gt(net_count(&net, CHILD, ANCHOR).have, 0);
	net_want(&net, PARENT, STEP, 2);
	net_want(&net, CHILD, STEP, 2);
	ck_assert(net_run(&net, STEP, net.now + 600 * NET_MS));
	ck_assert(net_run(&net, ANCHOR, net.now + 20 * NET_S));
	ck_assert_uint_eq(net.hosts[CHILD].asked_far_bytes, 0);
	net_free(&net);
}
END_TEST

/* The step and the anchor share the parent's uplink. The long step outlasts the time for which an anchor may pause. */
static const struct {
	uint64_t urgency;
	uint32_t step_pieces;
	int parent_publishes, pauses_throughout;
} anchors[] = {
	{1800000000, 200, 1, 1}, /* It is only kept for new hosts. */
	{1800000000, 1500, 1, 0},
	{1ull << 56, 200, 1, 0}, /* An engine is waiting for it. */
	{1800000000, 200, 0, 0}, /* Any other host would be taken to withhold it. */
};

START_TEST(a_publisher_pauses_an_anchor_that_nobody_waits_for)
{
	uint64_t before;
	size_t logged;
	int newcomer;

	net_init(&net, 5);
	net.cfg.publishes = anchors[_i].parent_publishes;
	net.hosts[net_add(&net, 0)].roles = GW_ROLE_SEED;
	net.cfg.publishes = 0;
	net_add(&net, 1);
	share_first_version(anchors[_i].step_pieces, 0);
	newcomer = net_add(&net, 2);
	net_join(&net, newcomer);
	net.hosts[PARENT].uplink_bytes_per_s = 4 * MIB;
	make_object(ANCHOR, GW_KIND_ANCHOR, 2000, 0);
	net_want(&net, PARENT, ANCHOR, 1);
	net_want(&net, newcomer, ANCHOR, anchors[_i].urgency);
	run_for(2 * NET_S);
	before = net_into(&net, ANCHOR, 2);
	logged = net.hosts[newcomer].log_count;
	ck_assert_uint_gt(before, 0);
	net_want(&net, PARENT, STEP, 2);
	net_want(&net, CHILD, STEP, 2);
	for (int i = 0; i < 600 && !net_whole(&net, CHILD, STEP); i++)
		run_for(100 * NET_MS);
	ck_assert(net_whole(&net, CHILD, STEP));
	if (!anchors[_i].pauses_throughout)
		ck_assert_uint_gt(net_into(&net, ANCHOR, 2) - before, net_payload(&net, STEP) / 6);
	else
		ck_assert_uint_le(net_into(&net, ANCHOR, 2) - before, 2 * MIB);
	run_for(40 * NET_S);
	ck_assert(net_whole(&net, newcomer, ANCHOR));
	ck_assert_uint_eq(net_into(&net, ANCHOR, 2), net_payload(&net, ANCHOR));
	ck_assert_uint_eq(net.hosts[newcomer].log_count, logged);
	net_free(&net);
}
END_TEST

START_TEST(an_anchor_that_nobody_waits_for_pauses_for_requests)
{
	const int yields = anchors[_i].parent_publishes && anchors[_i].urgency < 1ull << 56;
	uint64_t percent;

	net_init(&net, 5);
	net.cfg.publishes = anchors[_i].parent_publishes;
	net.hosts[net_add(&net, 0)].roles = GW_ROLE_SEED;
	net.cfg.publishes = 0;
	net_add(&net, 1);
	net_meet(&net);
	net.hosts[PARENT].uplink_bytes_per_s = 4 * MIB;
	net.hosts[PARENT].has_requests = 1;
	make_object(ANCHOR, GW_KIND_ANCHOR, 2000, 0);
	net_want(&net, PARENT, ANCHOR, 1);
	net_want(&net, CHILD, ANCHOR, anchors[_i].urgency);
	run_for(20 * NET_S);
	percent = 100 * net_into(&net, ANCHOR, 1) / (20ull * 4 * MIB);
	ck_assert_msg(yields ? percent > 35 && percent < 75 : percent > 85, "it took %u %% of the link",
		      (unsigned)percent);
	net_free(&net);
}
END_TEST

/* The child counts an early block only when it uses or discards it, so the difference is what it keeps. */
START_TEST(early_blocks_are_bounded_and_expire)
{
	struct gw_swarm_totals totals;
	uint64_t sent;

	add_two_regions(2 * MIB);
	share_first_version(_i ? 100 : 8, 0);
	net_want(&net, PARENT, STEP, 2);
	run_for(NET_S);
	sent = net_into(&net, FIRST, 1) + net_into(&net, STEP, 1);
	gw_swarm_totals(net.hosts[CHILD].swarm, &totals);
	if (_i) {
		ck_assert_uint_gt(net_into(&net, STEP, 1), MIB);
		ck_assert_uint_le(sent - totals.rx_bytes, MIB);
	} else {
		ck_assert_uint_eq(sent - totals.rx_bytes, net_payload(&net, STEP));
	}
	run_for(20 * NET_S);
	gw_swarm_totals(net.hosts[CHILD].swarm, &totals);
	ck_assert_uint_eq(totals.duplicate_bytes, net_into(&net, STEP, 1));
	net_want(&net, CHILD, STEP, 2);
	ck_assert(net_run(&net, STEP, net.now + 2 * NET_S));
	ck_assert_uint_eq(net.hosts[CHILD].log_count, 0);
	net_free(&net);
}
END_TEST

START_TEST(pushes_stay_under_the_upload_and_border_caps)
{
	add_two_regions(0);
	share_first_version(128, 0);
	gw_swarm_cap(net.hosts[PARENT].swarm, _i ? 0 : MIB, _i ? MIB : 0, 0);
	net_want_all(&net, STEP);
	for (uint64_t seconds = 1; seconds < 8; seconds++) {
		run_for(NET_S);
		ck_assert_uint_le(net_into(&net, STEP, 1), seconds * MIB + GW_BLOCK_MAX);
	}
	ck_assert(net_run(&net, STEP, net.now + 2 * NET_S));
	ck_assert_uint_eq(net.hosts[CHILD].asked_far_bytes, 0);
	net_free(&net);
}
END_TEST

/* The parent's region has a second host with the whole step. */
static int publish_with_second_source(void)
{
	int other;

	add_two_regions(0);
	other = net_add(&net, 0);
	share_first_version(400, 0);
	net_give(&net, other, STEP, 400);
	net_want_all(&net, STEP);
	return other;
}

START_TEST(a_stalled_pusher_is_replaced)
{
	const int other = publish_with_second_source();

	run_for(20 * NET_MS);
	ck_assert_uint_gt(net_count(&net, other, STEP).border_tx_bytes, 0);
	net.hosts[other].puppet = ignores_everything;
	ck_assert(net_run(&net, STEP, net.now + 30 * NET_S));
	ck_assert_uint_gt(net.hosts[CHILD].asked_far_bytes, 0);
	ck_assert_uint_eq(net_into(&net, STEP, 1), net_payload(&net, STEP));
	ck_assert(!gw_swarm_banned(net.hosts[CHILD].swarm, net_handle(other)));
	net_free(&net);
}
END_TEST

START_TEST(a_bad_pushed_piece_bans_its_sender)
{
	const int other = publish_with_second_source();

	net.hosts[other].liar = 1;
	run_for(net.far_ns + 10 * NET_MS); /* No request could have been answered yet. */
	ck_assert(gw_swarm_banned(net.hosts[CHILD].swarm, net_handle(other)));
	ck_assert(net_logged(&net, CHILD, "does not match its digest", other));
	ck_assert(net_run(&net, STEP, net.now + 30 * NET_S));
	ck_assert(!gw_swarm_banned(net.hosts[CHILD].swarm, net_handle(PARENT)));
	net_free(&net);
}
END_TEST

/* Pushed pieces that wait for their table exceed the requests that one peer may have, the budget, or all flights. */
static const struct {
	uint64_t budget_bytes;
	uint32_t pieces, piece_bytes;
} floods[] = {
	{128 * MIB, 1400, 64 * KIB},
	{8 * MIB, 1400, 64 * KIB},
	{8 * MIB, 64, 4 * MIB},
	{128 * MIB, 200, 4 * MIB},
	{256 * MIB, GW_SWARM_FLIGHTS_MAX + 1, 64 * KIB},
};

static void make_flood(int flood)
{
	net_object(&net, ANCHOR, floods[flood].pieces, 1, floods[flood].piece_bytes);
	net_give(&net, PARENT, ANCHOR, floods[flood].pieces + 1);
	net.hosts[PARENT].uplink_bytes_per_s = 1024 * MIB;
}

/* The table's stripe goes through a region that does not want the object. Half of the stripes are pushed directly. */
START_TEST(a_late_piece_table_is_requested_however_many_pieces_wait_for_it)
{
	int child;

	add_two_regions(floods[_i].budget_bytes);
	child = net_add(&net, 2);
	net_meet(&net);
	make_flood(_i);
	net_want(&net, PARENT, ANCHOR, 1);
	net_want(&net, child, ANCHOR, 1);
	run_for(450 * NET_MS);
	ck_assert_uint_ge(net_count(&net, child, ANCHOR).rx_bytes, 8 * MIB);
	ck_assert_uint_eq(net_count(&net, child, ANCHOR).have, 0);
	run_for(20 * NET_S);
	ck_assert(net_whole(&net, child, ANCHOR));
	if (net_payload(&net, ANCHOR) < floods[_i].budget_bytes)
		ck_assert_uint_eq(net_into(&net, ANCHOR, 2), net_payload(&net, ANCHOR));
	net_free(&net);
}
END_TEST

START_TEST(pieces_whose_table_never_comes_do_not_stop_a_step)
{
	add_two_regions(floods[_i].budget_bytes);
	share_first_version(100, 1);
	make_flood(_i);
	net.hosts[PARENT].store[ANCHOR].have[0] &= 0xfe;
	net_want_all(&net, ANCHOR);
	run_for(2 * NET_S);
	ck_assert_uint_ge(net_count(&net, CHILD, ANCHOR).rx_bytes, 8 * MIB);
	ck_assert_uint_eq(net_count(&net, CHILD, ANCHOR).have, 0);
	net_want(&net, PARENT, STEP, 2);
	net_want(&net, CHILD, STEP, 2);
	ck_assert(net_run(&net, STEP, net.now + 2 * NET_S));

	/* Giving the object up frees all that its pieces have taken. */
	ck_assert_uint_gt(net.hosts[CHILD].swarm->parked, 0);
	net_event(&net, CHILD, &(struct gw_event){.kind = GW_EV_UNWANT, .object = net.objects[ANCHOR].m.id});
	ck_assert_uint_eq(net.hosts[CHILD].swarm->parked, 0);
	ck_assert_uint_eq(net.hosts[CHILD].swarm->checking, 0);
	ck_assert_uint_eq(net.hosts[CHILD].swarm->flight_count, 0);
	net_free(&net);
}
END_TEST

TCase *swarm_subscriptions_case(void)
{
	TCase *t = tcase_create("subscriptions");

	tcase_add_loop_test(t, a_publication_is_pushed_and_its_early_blocks_are_used, 0, 2);
	tcase_add_test(t, a_repeated_subscription_gets_each_piece_once);
	tcase_add_test(t, a_pushed_step_overtakes_a_pushed_anchor);
	tcase_add_loop_test(t, a_publisher_pauses_an_anchor_that_nobody_waits_for, 0, sizeof anchors / sizeof *anchors);
	tcase_add_loop_test(t, an_anchor_that_nobody_waits_for_pauses_for_requests, 1, 4);
	tcase_add_loop_test(t, early_blocks_are_bounded_and_expire, 0, 2);
	tcase_add_loop_test(t, pushes_stay_under_the_upload_and_border_caps, 0, 2);
	tcase_add_test(t, a_stalled_pusher_is_replaced);
	tcase_add_test(t, a_bad_pushed_piece_bans_its_sender);
	tcase_add_loop_test(t, a_late_piece_table_is_requested_however_many_pieces_wait_for_it, 0,
			    sizeof floods / sizeof *floods);
	tcase_add_loop_test(t, pieces_whose_table_never_comes_do_not_stop_a_step, 0, sizeof floods / sizeof *floods);
	tcase_set_timeout(t, 60);
	return t;
}
