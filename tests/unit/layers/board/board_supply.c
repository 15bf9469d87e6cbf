/* The hosts of a region get their anchors from one of them that has the base. They are linked in a line. */
#include <string.h>

#include "base/num.h"
#include "board.h"

enum { PUBLISHER, FIRST, SECOND, WITHOUT, HOSTS, BASE_PRINT = 7 };

static int anchor;

static void set_member(int host, int other, enum gw_event_kind kind)
{
	uint8_t identity[32] = {0};

	gw_put_le64(identity, (uint64_t)other);
	bn_event(&net, host, &(struct gw_event){.kind = kind, .host = bn_handle(other), .identity = identity});
}

static void set_base(int host, enum gw_base_state state, uint64_t print)
{
	bn_event(&net, host,
		 &(struct gw_event){.kind = GW_EV_BASE,
				    .key = state,
				    .fingerprint = {print},
				    .raw = {(const uint8_t *)"/base", 5}});
	bn_run(&net, BN_S / 10);
}

static void publish(void)
{
	const int head = bn_head(&net, RUN, 1, anchor);
	uint8_t run[GW_RUN_BYTES];

	memset(run, RUN, sizeof run);
	net.records[head].head.anchor_count = 1;
	net.records[head].head.anchors[0].manifest = bn_id(&net, anchor);
	bn_seal(&net, head);
	for (int host = FIRST; host < WITHOUT; host++)
		bn_event(&net, host, &(struct gw_event){.kind = GW_EV_HELD, .run = run});
	bn_publish(&net, PUBLISHER, anchor);
	bn_publish(&net, PUBLISHER, head);
	bn_run(&net, BN_S);
	ck_assert(!net.hosts[FIRST].rebuilds_from.is_from_base); /* It does not know yet whether it may build. */
	for (int host = FIRST; host < WITHOUT; host++)
		bn_event(&net, host, &(struct gw_event){.kind = GW_EV_KEEP, .run = run, .key = GW_KEEP_BY_REBUILDING});
	bn_run(&net, 5 * BN_S);
}

static void setup(void)
{
	bn_init(&net);
	net.cfg.serves = "policy-16";
	for (int host = 0; host < HOSTS; host++) {
		net.cfg.self = (uint64_t)host;
		net.hosts[bn_add(&net)].region = host != PUBLISHER;
	}
	for (int host = FIRST; host < HOSTS; host++) {
		for (int other = FIRST; other < HOSTS; other++)
			if (other != host)
				set_member(host, other, GW_EV_MEMBER_UP);
	}
	for (int host = FIRST; host < HOSTS; host++)
		bn_link(&net, host - 1, host);
	anchor = bn_manifest(&net, RUN, 0, 0, 100ull * MIB, -1, SMALL);
	net.records[anchor].manifest.after.lane[0] = BASE_PRINT;
	bn_seal(&net, anchor);
}

static void teardown(void)
{
	bn_free(&net);
}

static int builds(int host)
{
	return net.hosts[host].rebuilds_from.is_from_base &&
	       gw_digest_equal(&net.hosts[host].rebuilds, &net.records[anchor].manifest.id);
}

static void finish_building(int host, int err)
{
	if (!err)
		bn_publish(&net, host, anchor);
	bn_event(&net, host, &(struct gw_event){.kind = GW_EV_REBUILT, .object = bn_id(&net, anchor), .err = err});
	if (!err)
		bn_whole(&net, host, anchor);
	bn_run(&net, 5 * BN_S);
}

static void both_have_the_base(void)
{
	set_base(SECOND, GW_BASE_READ, BASE_PRINT);
	set_base(FIRST, GW_BASE_READ, BASE_PRINT);
	publish();
	ck_assert(builds(FIRST) && !builds(SECOND) && !bn_wanted(&net, WITHOUT, anchor));
}

START_TEST(one_host_builds_and_later_drops_the_anchor)
{
	both_have_the_base();
	finish_building(FIRST, 0);
	ck_assert(bn_wanted(&net, WITHOUT, anchor) && !bn_wanted(&net, SECOND, anchor) && !builds(SECOND));
	bn_whole(&net, WITHOUT, anchor);
	ck_assert_uint_eq(net.hosts[FIRST].drops, 0);
	bn_run(&net, 400 * BN_S);
	ck_assert_uint_eq(net.hosts[FIRST].drops, 1);
}
END_TEST

START_TEST(the_anchor_is_fetched_after_all_have_failed)
{
	both_have_the_base();
	finish_building(FIRST, GW_ENOSPACE);
	ck_assert(builds(SECOND) && !bn_wanted(&net, WITHOUT, anchor));
	finish_building(SECOND, GW_EDIGEST);
	ck_assert(bn_wanted(&net, WITHOUT, anchor));
}
END_TEST

/* In the second case nobody notices its death, and its offer expires. */
START_TEST(another_host_takes_over_from_a_dead_one)
{
	both_have_the_base();
	net.hosts[FIRST].alive = 0;
	for (int host = SECOND; !_i && host < HOSTS; host++)
		set_member(host, FIRST, GW_EV_MEMBER_DOWN);
	bn_run(&net, (_i ? 60 : 5) * BN_S);
	ck_assert(builds(SECOND) && !bn_told(&net, WITHOUT, anchor));
}
END_TEST

START_TEST(a_directory_that_is_being_read_is_waited_for)
{
	set_base(FIRST, GW_BASE_READING, 0);
	publish();
	ck_assert(!bn_wanted(&net, WITHOUT, anchor));
	set_base(FIRST, GW_BASE_READ, _i ? BASE_PRINT : BASE_PRINT + 1);
	bn_run(&net, BN_S);
	ck_assert_int_eq(builds(FIRST), _i);
	ck_assert_int_eq(bn_wanted(&net, WITHOUT, anchor), !_i);
}
END_TEST

START_TEST(an_offer_that_is_never_kept_is_given_up)
{
	both_have_the_base();
	bn_run(&net, 100 * BN_S);
	ck_assert(!bn_wanted(&net, WITHOUT, anchor));
	bn_run(&net, 30 * BN_S);
	ck_assert(bn_wanted(&net, WITHOUT, anchor));
}
END_TEST

START_TEST(an_offer_does_not_leave_its_region)
{
	set_base(PUBLISHER, GW_BASE_READ, BASE_PRINT);
	publish();
	ck_assert(bn_wanted(&net, WITHOUT, anchor));
}
END_TEST

START_TEST(the_next_run_survives_a_late_renewal_of_the_old_head)
{
	const int next = bn_manifest(&net, OTHER_RUN, 0, 0, 100ull * MIB, -1, SMALL);
	const int renewed = bn_head(&net, RUN, 2, anchor);

	publish();
	net.records[renewed].head.created_ns += BN_S;
	bn_seal(&net, renewed);
	bn_publish(&net, PUBLISHER, renewed);
	bn_publish(&net, PUBLISHER, next);
	ck_assert(knows(PUBLISHER, next));
	ck_assert_uint_eq(net.hosts[PUBLISHER].drops, 0);
}
END_TEST

TCase *board_supply_case(void)
{
	TCase *t = tcase_create("supply");

	tcase_add_checked_fixture(t, setup, teardown);
	tcase_add_test(t, one_host_builds_and_later_drops_the_anchor);
	tcase_add_test(t, the_anchor_is_fetched_after_all_have_failed);
	tcase_add_loop_test(t, another_host_takes_over_from_a_dead_one, 0, 2);
	tcase_add_loop_test(t, a_directory_that_is_being_read_is_waited_for, 0, 2);
	tcase_add_test(t, an_offer_that_is_never_kept_is_given_up);
	tcase_add_test(t, an_offer_does_not_leave_its_region);
	tcase_add_test(t, the_next_run_survives_a_late_renewal_of_the_old_head);
	return t;
}
