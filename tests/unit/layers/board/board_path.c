/* Stories of boards: which way leads to the newest version, and what is kept for it. */
#include <stdlib.h>
#include <string.h>

#include "board.h"

START_TEST(a_fresh_host_takes_anchor_and_chain)
{
	int anchor, v, k;

	mesh(2);
	anchor = chain(3);
	bn_run(&net, BN_S);
	for (k = 0; k < 4; k++)
		ck_assert(bn_wanted(&net, 1, k ? anchor + 2 * k - 1 : anchor));
	/* Patches are fetched in the order in which they apply. */
	ck_assert_uint_lt(bn_told(&net, 1, anchor + 5)->key, bn_told(&net, 1, anchor + 3)->key);
	/* The anchor ranks below them, because the region may be waiting for this host's share of a patch. */
	ck_assert_uint_lt(bn_told(&net, 1, anchor)->key, bn_told(&net, 1, anchor + 5)->key);
	ck_assert_uint_eq(bn_policy(&net, 1).path_bytes, 103 * MIB);
	bn_whole(&net, 1, anchor + 5);
	ck_assert_uint_eq(net.hosts[1].paths, 0); /* the first step is not whole */
	bn_whole(&net, 1, anchor);
	ck_assert_uint_eq(net.hosts[1].paths, 1);
	ck_assert_uint_eq(net.hosts[1].path_version, 0);
	ck_assert_uint_eq(bn_policy(&net, 1).fetched, 0);
	bn_served(&net, 1, RUN, 0);
	bn_whole(&net, 1, anchor + 1);
	bn_whole(&net, 1, anchor + 3);
	ck_assert_uint_eq(bn_policy(&net, 1).fetched, 3);
	for (v = 1; v <= 3; v++) {
		ck_assert_uint_eq(net.hosts[1].paths, 1 + (uint64_t)v);
		ck_assert_uint_eq(net.hosts[1].path_version, (uint64_t)v);
		bn_served(&net, 1, RUN, (uint64_t)v);
	}
	ck_assert_uint_eq(net.hosts[1].paths, 4);
	ck_assert_uint_eq(bn_policy(&net, 1).steps, 0);
	bn_free(&net);
}
END_TEST

/* A skip 0 to 8 of so many bytes, beside the chain of which record 15 is the last. */
static int add_skip(uint64_t bytes)
{
	int skip = bn_manifest(&net, RUN, 0, 8, bytes, 15, SMALL), head = bn_head(&net, RUN, 9, 15);

	net.records[head].head.skip_count = 1;
	net.records[head].head.skips[0].manifest = bn_id(&net, skip);
	net.records[head].head.skips[0].to = 8;
	bn_seal(&net, head);
	bn_publish(&net, 0, skip);
	bn_publish(&net, 0, head);
	bn_run(&net, BN_S);
	return skip;
}

static int with_skip(uint64_t skip_bytes)
{
	chain(8);
	return add_skip(skip_bytes);
}

START_TEST(a_cheaper_skip_replaces_the_chain)
{
	int skip, k;

	mesh(2);
	bn_served(&net, 1, RUN, 0);
	skip = with_skip(5 * MIB);
	ck_assert(bn_wanted(&net, 1, skip));
	for (k = 1; k <= 8; k++)
		ck_assert(!bn_wanted(&net, 1, 2 * k - 1)); /* what was wanted on the way is given up */
	ck_assert_uint_eq(bn_policy(&net, 1).steps, 1);
	bn_free(&net);
}
END_TEST

START_TEST(a_dearer_skip_does_not)
{
	int skip, k;

	mesh(2);
	bn_served(&net, 1, RUN, 0);
	skip = with_skip(9 * MIB);
	ck_assert(!bn_wanted(&net, 1, skip));
	for (k = 1; k <= 8; k++)
		ck_assert(bn_wanted(&net, 1, 2 * k - 1));
	bn_free(&net);
}
END_TEST

START_TEST(what_is_here_counts_little)
{
	int skip, k;

	mesh(2);
	bn_served(&net, 1, RUN, 0);
	chain(8); /* fetched before the skip appears */
	bn_run(&net, BN_S);
	for (k = 1; k <= 8; k++)
		bn_whole(&net, 1, 2 * k - 1);
	skip = add_skip(2 * MIB);
	ck_assert(knows(1, skip));
	ck_assert(!bn_wanted(&net, 1, skip));
	bn_free(&net);
}
END_TEST

/* It has fetched anchor and skip before its engine said what it holds. */
START_TEST(an_engine_is_not_taken_back_to_an_anchor)
{
	int skip, k;

	mesh(2);
	skip = with_skip(5 * MIB);
	ck_assert(bn_wanted(&net, 1, 0) && bn_wanted(&net, 1, skip));
	bn_whole(&net, 1, 0);
	bn_whole(&net, 1, skip);
	bn_served(&net, 1, RUN, 3);
	for (k = 4; k <= 8; k++)
		ck_assert(bn_wanted(&net, 1, 2 * k - 1));
	ck_assert_uint_eq(bn_policy(&net, 1).steps, 5);
	bn_free(&net);
}
END_TEST

START_TEST(a_failed_step_is_gone_around)
{
	struct gw_event ev = {.kind = GW_EV_STAGE_FAILED, .err = GW_EBASE};
	int skip;

	mesh(2);
	bn_served(&net, 1, RUN, 0);
	skip = with_skip(5 * MIB);
	bn_whole(&net, 1, skip);
	ck_assert_uint_eq(net.hosts[1].path_version, 8);
	ev.object = bn_id(&net, skip);
	bn_event(&net, 1, &ev);
	ck_assert(bn_wanted(&net, 1, 1));
	bn_whole(&net, 1, 1);
	ck_assert_uint_eq(net.hosts[1].path_version, 1);
	/* With no other way it is tried again after a while. */
	bn_served(&net, 1, RUN, 8);
	bn_free(&net);
}
END_TEST

/* The way goes on from what is staged; what is served is still said to be. */
START_TEST(what_is_staged_is_where_the_way_begins)
{
	uint8_t run[GW_RUN_BYTES];
	struct gw_event ev = {.kind = GW_EV_STAGED, .run = run, .version = 1};

	memset(run, RUN, sizeof run);
	mesh(2);
	bn_served(&net, 1, RUN, 0);
	chain(3);
	bn_run(&net, BN_S);
	for (int k = 1; k <= 3; k++)
		bn_whole(&net, 1, 2 * k - 1);
	ck_assert_uint_eq(net.hosts[1].path_version, 1);
	for (ev.version = 1; ev.version < 3; ev.version++) {
		bn_event(&net, 1, &ev);
		ck_assert_uint_eq(net.hosts[1].path_version, ev.version + 1);
		ck_assert_uint_eq(bn_policy(&net, 1).served, 0);
	}
	ev = (struct gw_event){.kind = GW_EV_HELD, .run = run, .version = 1}; /* an engine that waits */
	bn_event(&net, 1, &ev);
	ck_assert_uint_eq(net.hosts[1].path_version, 2);
	ck_assert_uint_eq(bn_policy(&net, 1).served, UINT64_MAX);
	bn_free(&net);
}
END_TEST

START_TEST(the_only_way_is_tried_again)
{
	struct gw_event ev = {.kind = GW_EV_STAGE_FAILED, .err = GW_EIO};
	int anchor;

	mesh(2);
	anchor = bn_manifest(&net, RUN, 0, 0, MIB, -1, SMALL);
	bn_publish(&net, 0, anchor);
	bn_publish(&net, 0, bn_head(&net, RUN, 1, anchor));
	bn_run(&net, BN_S);
	bn_whole(&net, 1, anchor);
	ck_assert_uint_eq(net.hosts[1].paths, 1);
	ev.object = bn_id(&net, anchor);
	bn_event(&net, 1, &ev);
	ck_assert_int_eq(bn_policy(&net, 1).no_path, 1);
	bn_run(&net, 30 * BN_S);
	ck_assert_uint_eq(net.hosts[1].paths, 1);
	bn_run(&net, 40 * BN_S);
	ck_assert_uint_eq(net.hosts[1].paths, 2);
	bn_free(&net);
}
END_TEST

START_TEST(a_host_that_proves_nothing_starts_from_an_anchor)
{
	int anchor;

	mesh(2);
	bn_served(&net, 1, RUN, 2);
	anchor = chain(2);
	bn_run(&net, BN_S);
	ck_assert(!bn_wanted(&net, 1, anchor));
	bn_served(&net, 1, RUN, UINT64_MAX);
	ck_assert(bn_wanted(&net, 1, anchor));
	bn_free(&net);
}
END_TEST

START_TEST(old_versions_are_let_go)
{
	int anchor, v, last, m, head, newer = 0;

	bn_init(&net);
	net.cfg.retain = 8;
	bn_add(&net);
	bn_add(&net);
	bn_link(&net, 0, 1);
	last = anchor = bn_manifest(&net, RUN, 0, 0, 100 * MIB, -1, SMALL);
	bn_publish(&net, 0, anchor);
	for (v = 1; v <= 20; v++) {
		m = bn_manifest(&net, RUN, (uint64_t)v - 1, (uint64_t)v, MIB, last, SMALL);
		bn_publish(&net, 0, m);
		last = m;
		if (v == 15) {
			newer = bn_manifest(&net, RUN, 15, 15, 100 * MIB, last, SMALL);
			bn_publish(&net, 0, newer);
			last = newer;
		}
		head = bn_head(&net, RUN, (uint64_t)v, m);
		if (v >= 15) {
			net.records[head].head.anchor_count = 1;
			net.records[head].head.anchors[0].manifest = bn_id(&net, newer);
			net.records[head].head.anchors[0].to = 15;
			bn_seal(&net, head);
		}
		bn_publish(&net, 0, head);
		bn_run(&net, BN_S);
		bn_whole(&net, 1, m);
		bn_served(&net, 1, RUN, (uint64_t)v);
	}
	ck_assert_uint_eq(newest(1), 20);
	ck_assert(!knows(1, anchor));
	ck_assert(!knows(0, anchor));
	ck_assert(knows(1, newer));
	ck_assert_uint_gt(net.hosts[0].drops, 0);
	ck_assert_int_eq(bn_told(&net, 0, anchor)->kind, GW_EV_FORGET);
	ck_assert(knows(1, last));
	bn_free(&net);
}
END_TEST

START_TEST(the_way_from_the_newest_anchor_stays)
{
	int anchor, v, last, m, head;

	bn_init(&net);
	net.cfg.retain = 4;
	bn_add(&net);
	bn_add(&net);
	last = anchor = bn_manifest(&net, RUN, 0, 0, 100 * MIB, -1, SMALL);
	bn_publish(&net, 0, anchor);
	for (v = 1; v <= 12; v++) {
		m = bn_manifest(&net, RUN, (uint64_t)v - 1, (uint64_t)v, MIB, last, SMALL);
		bn_publish(&net, 0, m);
		last = m;
		head = bn_head(&net, RUN, (uint64_t)v, m);
		net.records[head].head.anchor_count = 1;
		net.records[head].head.anchors[0].manifest = bn_id(&net, anchor);
		bn_seal(&net, head);
		bn_publish(&net, 0, head);
		bn_run(&net, BN_S);
	}
	/* Comes in, or was away, for much longer than `retain`. */
	bn_link(&net, 0, 1);
	bn_run(&net, 30 * BN_S);
	ck_assert_uint_eq(newest(1), 12);
	ck_assert(bn_wanted(&net, 1, anchor));
	ck_assert_uint_eq(bn_policy(&net, 1).steps, 13);
	bn_whole(&net, 1, anchor);
	ck_assert_uint_gt(net.hosts[1].paths, 0);
	bn_free(&net);
}
END_TEST

/* --- what stays in the store --- */

/* The last record of a chain, and a newer anchor beside it, both listed. */
static int add_anchor(int first, int last, uint64_t version)
{
	int anchor = bn_manifest(&net, RUN, version, version, 90 * MIB, last, SMALL), head = bn_head(&net, RUN, 50, last);
	struct gw_head *h = &net.records[head].head;

	h->anchor_count = 2;
	h->anchors[0].manifest = bn_id(&net, first);
	h->anchors[1] = (struct gw_head_entry){bn_id(&net, anchor), version, version};
	bn_seal(&net, head);
	bn_publish(&net, 0, anchor);
	bn_publish(&net, 0, head);
	bn_run(&net, BN_S);
	return anchor;
}

static void keep(int host, uint64_t keeps)
{
	uint8_t run[GW_RUN_BYTES];
	struct gw_event ev = {.kind = GW_EV_KEEP, .run = run, .key = keeps};

	memset(run, RUN, sizeof run);
	bn_event(&net, host, &ev);
}

static int is_needed(int host, int manifest)
{
	const struct gw_digest id = bn_id(&net, manifest);
	struct gw_board_stored o;
	size_t at = 0;

	while (gw_board_stored(net.hosts[host].board, &at, &o))
		if (gw_digest_equal(&o.manifest->id, &id))
			return o.needed;
	return 0;
}

/* Serves the newest, and has all that led there. */
static int serving_host(void)
{
	int first;

	mesh(2);
	first = chain(3);
	bn_run(&net, BN_S);
	bn_whole(&net, 1, first);
	for (int v = 1; v <= 3; v++)
		bn_whole(&net, 1, first + 2 * v - 1);
	bn_served(&net, 1, RUN, 3);
	return first;
}

START_TEST(a_custodian_fetches_on_while_a_head_is_ahead_of_its_manifest)
{
	int first = serving_host(), newer = add_anchor(first, first + 5, 3);
	int head = bn_head(&net, RUN, 1000, bn_manifest(&net, RUN, 3, 4, MIB, first + 5, SMALL));

	keep(1, 1);
	net.records[head].head.anchor_count = 1;
	net.records[head].head.anchors[0] = (struct gw_head_entry){bn_id(&net, newer), 3, 3};
	bn_seal(&net, head);
	bn_receive(&net, 1, 0, head);
	bn_run(&net, 100 * BN_MS);
	ck_assert_uint_eq(newest(1), 4);
	ck_assert(bn_wanted(&net, 1, newer));
	bn_free(&net);
}
END_TEST

START_TEST(a_custodian_fetches_the_newest_anchor_and_keeps_the_old_until_then)
{
	int first = serving_host(), newer;

	ck_assert(!is_needed(1, first));
	newer = add_anchor(first, first + 5, 3);
	ck_assert(!bn_wanted(&net, 1, newer));
	keep(1, 1);
	ck_assert(bn_wanted(&net, 1, newer));
	ck_assert_uint_lt(bn_told(&net, 1, newer)->key, BN_WALL / 1000); /* after all that is fetched to be served */
	ck_assert(is_needed(1, first) && is_needed(1, first + 1) && is_needed(1, first + 5));
	bn_whole(&net, 1, newer);
	ck_assert(is_needed(1, newer));
	ck_assert(!is_needed(1, first) && !is_needed(1, first + 1));
	keep(1, 0);
	ck_assert(!is_needed(1, newer));
	bn_free(&net);
}
END_TEST

/* The newest step is not here yet, as with each version. */
START_TEST(nor_does_it_let_go_of_the_old_one_for_a_new_version)
{
	int first = serving_host(), newer = add_anchor(first, first + 5, 3);
	int step = bn_manifest(&net, RUN, 3, 4, MIB, first + 5, SMALL), head = bn_head(&net, RUN, 1000, step);

	keep(1, 1);
	net.records[head].head.anchor_count = 2;
	net.records[head].head.anchors[0].manifest = bn_id(&net, first);
	net.records[head].head.anchors[1] = (struct gw_head_entry){bn_id(&net, newer), 3, 3};
	bn_seal(&net, head);
	bn_publish(&net, 0, step);
	bn_publish(&net, 0, head);
	bn_run(&net, BN_S);
	ck_assert(bn_wanted(&net, 1, step) && bn_wanted(&net, 1, newer));
	ck_assert(is_needed(1, first) && is_needed(1, first + 1) && is_needed(1, first + 5));
	bn_free(&net);
}
END_TEST

static void opened(int host, int manifest, uint32_t pieces, uint8_t have)
{
	struct gw_event ev = {.kind = GW_EV_OBJECT_OPEN, .object = bn_id(&net, manifest), .piece_count = pieces, .have = &have};

	bn_event(&net, host, &ev);
}

/* The newer anchor has 90 MiB, the old one 100 and three steps. */
START_TEST(who_has_half_of_an_anchor_does_not_begin_another)
{
	struct gw_event ev = {.kind = GW_EV_PIECE_OK};
	int first, newer;

	mesh(3);
	first = chain(3);
	bn_run(&net, BN_S);
	opened(1, first, 8, 0x05);
	ck_assert_uint_eq(bn_policy(&net, 1).path_bytes, 78 * MIB);
	ev.object = bn_id(&net, first);
	bn_event(&net, 1, &ev);
	bn_event(&net, 1, &ev);
	newer = add_anchor(first, first + 5, 3);
	ck_assert_uint_eq(bn_policy(&net, 1).path_bytes, 53 * MIB);
	ck_assert(bn_wanted(&net, 1, first) && !bn_wanted(&net, 1, newer));
	ck_assert(bn_wanted(&net, 2, newer) && !bn_wanted(&net, 2, first));
	bn_free(&net);
}
END_TEST

/* A head that lists one anchor of version 0, or one of version 2, or both. */
static void list_anchors(uint64_t sequence, int newest, int first, int newer)
{
	int head = bn_head(&net, RUN, sequence, newest);
	struct gw_head *h = &net.records[head].head;

	if (first >= 0)
		h->anchors[h->anchor_count++] = (struct gw_head_entry){bn_id(&net, first), 0, 0};
	h->anchors[h->anchor_count++] = (struct gw_head_entry){bn_id(&net, newer), 2, 2};
	bn_seal(&net, head);
	bn_publish(&net, 0, head);
}

START_TEST(an_anchor_stays_while_somebody_fetches_it)
{
	struct gw_event ev = {.kind = GW_EV_BLOCK_SENT, .host = bn_handle(1)};
	int v[4], newer;

	bn_init(&net);
	net.cfg.retain = 1;
	bn_add(&net);
	bn_add(&net);
	bn_link(&net, 0, 1);
	for (int i = 0; i < 4; i++) {
		v[i] = bn_manifest(&net, RUN, i ? (uint64_t)i - 1 : 0, (uint64_t)i, MIB, i ? v[i - 1] : -1, SMALL);
		bn_publish(&net, 0, v[i]);
	}
	newer = bn_manifest(&net, RUN, 2, 2, MIB, v[2], SMALL);
	bn_publish(&net, 0, newer);
	list_anchors(1, v[3], v[0], newer);
	keep(0, 1);
	for (int i = 0; i < 4; i++)
		bn_whole(&net, 0, v[i]);
	bn_whole(&net, 0, newer);
	bn_served(&net, 0, RUN, 3);
	ck_assert(knows(0, v[0]) && !is_needed(0, v[0]));
	ev.object = bn_id(&net, v[0]);
	bn_event(&net, 0, &ev);
	list_anchors(2, v[3], -1, newer);
	ck_assert(is_needed(0, v[0]) && is_needed(0, v[1]) && is_needed(0, v[2]));
	bn_run(&net, 61 * BN_S);
	list_anchors(3, v[3], -1, newer);
	ck_assert(!knows(0, v[0]) && !knows(0, v[1]) && knows(0, v[3]));
	bn_free(&net);
}
END_TEST

START_TEST(what_is_collected_stays_known_and_can_come_again)
{
	int first = serving_host();
	struct gw_event ev = {.kind = GW_EV_COLLECT, .object = bn_id(&net, first)};
	uint64_t drops = net.hosts[1].drops;

	bn_event(&net, 1, &ev);
	ck_assert_uint_eq(net.hosts[1].drops, drops + 1);
	ck_assert_int_eq(bn_told(&net, 1, first)->kind, GW_EV_FORGET);
	ck_assert(knows(1, first));
	bn_run(&net, 30 * BN_S);
	ck_assert(!bn_wanted(&net, 1, first));
	bn_served(&net, 1, RUN, UINT64_MAX);
	ck_assert(bn_wanted(&net, 1, first));
	bn_free(&net);
}
END_TEST

START_TEST(what_nobody_sends_is_the_last_choice)
{
	struct gw_event ev = {.kind = GW_EV_NOWHERE};
	int first, newer;

	mesh(2);
	first = chain(3);
	newer = add_anchor(first, first + 5, 3);
	ck_assert(bn_wanted(&net, 1, newer) && !bn_wanted(&net, 1, first));
	ev.object = bn_id(&net, newer);
	bn_event(&net, 1, &ev);
	ck_assert(bn_wanted(&net, 1, first) && !bn_wanted(&net, 1, newer));
	/* But it is one: better to wait for something than for nothing. */
	ev.object = bn_id(&net, first);
	bn_event(&net, 1, &ev);
	ck_assert(bn_wanted(&net, 1, newer));
	bn_free(&net);
}
END_TEST

/* All others have taken the skip, or have let go of the steps below it. */
START_TEST(who_is_below_a_skip_and_gets_no_steps_begins_at_the_anchor)
{
	struct gw_event ev = {.kind = GW_EV_NOWHERE};
	int first, skip;

	mesh(2);
	first = chain(8);
	skip = add_skip(2 * MIB);
	bn_served(&net, 1, RUN, 5);
	ck_assert(!bn_policy(&net, 1).lost && !bn_wanted(&net, 1, first));
	ev.object = bn_id(&net, first + 11);
	bn_event(&net, 1, &ev);
	ck_assert(!bn_policy(&net, 1).lost && bn_wanted(&net, 1, first + 11));
	bn_run(&net, 60 * BN_S);
	bn_event(&net, 1, &ev);
	ck_assert(bn_policy(&net, 1).lost && bn_wanted(&net, 1, first) && bn_wanted(&net, 1, skip));
	/* Nothing at all comes: then the steps are the better hope. */
	ev.object = bn_id(&net, skip);
	bn_event(&net, 1, &ev);
	ck_assert(!bn_policy(&net, 1).lost && bn_wanted(&net, 1, first + 11));
	bn_free(&net);
}
END_TEST

/* It was cut off, and the first head afterwards shows that it has missed some. */
START_TEST(an_outage_is_no_dead_end)
{
	struct gw_event ev = {.kind = GW_EV_NOWHERE};
	int first, head, next;

	mesh(2);
	first = chain(8);
	head = add_skip(2 * MIB) + 1;
	bn_served(&net, 1, RUN, 5);
	ev.object = bn_id(&net, first + 11);
	for (int i = 0; i < 2; i++) {
		bn_run(&net, 60 * BN_S);
		bn_event(&net, 1, &ev);
	}
	ck_assert(bn_policy(&net, 1).lost);
	next = bn_head(&net, RUN, 0, first + 15);
	net.records[next].head = net.records[head].head;
	net.records[next].head.sequence += 5;
	bn_seal(&net, next);
	bn_publish(&net, 0, next);
	bn_run(&net, BN_S);
	ck_assert(!bn_policy(&net, 1).lost && bn_wanted(&net, 1, first + 11) && !bn_wanted(&net, 1, first));
	bn_free(&net);
}
END_TEST

/* Their manifests went with them, and all hosts have started again since. */
START_TEST(who_hears_of_no_steps_begins_at_the_anchor)
{
	int first, skip, last, head;

	mesh(2);
	last = first = bn_manifest(&net, RUN, 0, 0, 100 * MIB, -1, SMALL);
	for (uint64_t v = 1; v <= 8; v++)
		last = bn_manifest(&net, RUN, v - 1, v, MIB, last, SMALL);
	skip = bn_manifest(&net, RUN, 0, 8, MIB, last, SMALL);
	head = bn_head(&net, RUN, 1, last);
	net.records[head].head.anchor_count = net.records[head].head.skip_count = 1;
	net.records[head].head.anchors[0].manifest = bn_id(&net, first);
	net.records[head].head.skips[0] = (struct gw_head_entry){.manifest = bn_id(&net, skip), .to = 8};
	bn_seal(&net, head);
	bn_served(&net, 1, RUN, 5);
	bn_publish(&net, 0, first);
	bn_publish(&net, 0, last);
	bn_publish(&net, 0, skip);
	bn_publish(&net, 0, head);
	bn_run(&net, 30 * BN_S);
	ck_assert(!bn_policy(&net, 1).lost && !bn_wanted(&net, 1, first));
	bn_run(&net, 40 * BN_S);
	ck_assert(bn_policy(&net, 1).lost && bn_wanted(&net, 1, first) && bn_wanted(&net, 1, skip));
	bn_free(&net);
}
END_TEST

START_TEST(who_is_about_to_hold_a_version_fetches_nothing_before)
{
	int first;

	bn_init(&net);
	net.cfg.expects_held = 1;
	bn_add(&net);
	bn_add(&net);
	bn_link(&net, 0, 1);
	first = chain(3);
	bn_run(&net, 20 * BN_S);
	ck_assert(knows(1, first) && !bn_wanted(&net, 1, first));
	bn_served(&net, 1, RUN, 1);
	ck_assert(!bn_wanted(&net, 1, first) && !bn_wanted(&net, 1, first + 1));
	ck_assert(bn_wanted(&net, 1, first + 3) && bn_wanted(&net, 1, first + 5));
	bn_free(&net);
}
END_TEST

START_TEST(a_host_with_a_policy_of_its_own_follows_no_other)
{
	int first;

	bn_init(&net);
	net.cfg.follows = "another, one";
	bn_add(&net);
	bn_add(&net);
	bn_link(&net, 0, 1);
	first = chain(3);
	bn_run(&net, BN_S);
	ck_assert(knows(1, first));
	ck_assert_uint_eq(newest(1), 3);
	ck_assert(!bn_wanted(&net, 1, first) && !bn_wanted(&net, 1, first + 5));
	keep(1, 1); /* but its region may need it */
	ck_assert(bn_wanted(&net, 1, first) && bn_wanted(&net, 1, first + 5));
	bn_free(&net);
}
END_TEST

START_TEST(unknown_kinds_are_carried)
{
	int anchor, odd, v1, head, i;

	mesh(4);
	anchor = bn_manifest(&net, RUN, 0, 0, MIB, -1, SMALL);
	odd = bn_manifest(&net, RUN, 0, 1, 10, anchor, SMALL);
	net.records[odd].manifest.kind = 77;
	bn_seal(&net, odd);
	v1 = bn_manifest(&net, RUN, 0, 1, MIB, odd, SMALL);
	head = bn_head(&net, RUN, 1, v1);
	bn_publish(&net, 0, anchor);
	bn_publish(&net, 0, odd);
	bn_publish(&net, 0, v1);
	bn_publish(&net, 0, head);
	bn_run(&net, 5 * BN_S);
	for (i = 1; i < 4; i++) {
		ck_assert(knows(i, odd));
		ck_assert(!bn_wanted(&net, i, odd));
		ck_assert(bn_wanted(&net, i, v1));
	}
	bn_free(&net);
}
END_TEST

START_TEST(a_head_cannot_name_another_runs_manifest)
{
	int theirs, head;

	mesh(2);
	theirs = bn_manifest(&net, OTHER_RUN, 0, 0, MIB, -1, SMALL);
	head = bn_head(&net, RUN, 1, theirs);
	bn_publish(&net, 0, theirs);
	bn_publish(&net, 0, head);
	bn_run(&net, BN_S);
	ck_assert(!bn_wanted(&net, 1, theirs));
	ck_assert_int_eq(bn_policy(&net, 1).no_path, 1);
	ck_assert_int_gt(net.hosts[1].errors, 0);
	bn_free(&net);
}
END_TEST

START_TEST(a_new_run_replaces_the_old)
{
	int anchor, next, head;

	mesh(2);
	anchor = chain(2);
	bn_run(&net, BN_S);
	ck_assert(knows(1, anchor));
	next = bn_manifest(&net, OTHER_RUN, 0, 0, MIB, -1, SMALL);
	head = bn_head(&net, OTHER_RUN, 100, next);
	net.records[head].head.created_ns = BN_WALL + BN_S;
	net.records[head].head.anchors[0] = (struct gw_head_entry){bn_id(&net, next), 0, 0};
	net.records[head].head.anchor_count = 1;
	bn_seal(&net, head);
	bn_publish(&net, 0, next);
	bn_publish(&net, 0, head);
	bn_run(&net, BN_S);
	ck_assert_uint_eq(gw_board_policy_count(net.hosts[1].board), 1);
	ck_assert(bn_wanted(&net, 1, next));
	ck_assert(!knows(1, anchor));
	bn_free(&net);
}
END_TEST

START_TEST(policies_do_not_mix)
{
	int a, b;

	mesh(3);
	a = bn_manifest(&net, 0x21, 0, 0, MIB, -1, SMALL);
	b = bn_manifest(&net, 0x31, 0, 0, MIB, -1, SMALL);
	bn_publish(&net, 0, a);
	bn_publish(&net, 0, bn_head(&net, 0x21, 9, a));
	bn_publish(&net, 1, b);
	bn_publish(&net, 1, bn_head(&net, 0x31, 1, b));
	bn_run(&net, BN_S);
	ck_assert_uint_eq(gw_board_policy_count(net.hosts[2].board), 2);
	ck_assert(bn_wanted(&net, 2, a) && bn_wanted(&net, 2, b));
	bn_free(&net);
}
END_TEST

START_TEST(tables_stay_bounded)
{
	const struct gw_manifest *m;
	size_t at = 0, count = 0;
	uint32_t i;

	mesh(2);
	for (i = 0; i < 2000; i++) {
		struct gw_manifest one = {
			.kind = GW_KIND_TRANSITION, .to = i + 1, .object_bytes = 1, .piece_bytes = 65536};
		struct gw_event me = {.kind = GW_EV_MANIFEST, .host = bn_handle(0), .manifest = &one};

		memcpy(one.id.b, &i, sizeof i);
		one.id.b[31] = 1;
		me.raw = (struct gw_bytes){one.id.b, 32};
		bn_event(&net, 1, &me);
	}
	while ((m = gw_board_next(net.hosts[1].board, &at, NULL)))
		count++;
	ck_assert_uint_le(count, GW_BOARD_LOOSE_MAX);
	bn_free(&net);
}
END_TEST

/* One event can make the board evict an object and the swarm complete it. The board then hears of that too late. */
START_TEST(an_evicted_object_is_not_whole_on_late_news)
{
	struct gw_board_disk disk = {.state = {.only_serves = 1, .allowance_bytes = 50 * MIB}};
	const int second_step = 3;

	bn_init(&net);
	bn_add(&net);
	net.cfg.serves = "policy-16";
	bn_link(&net, 0, bn_add(&net));
	bn_run(&net, BN_S);
	bn_served(&net, 1, RUN, 0);
	chain(2);
	bn_run(&net, BN_S);
	ck_assert(bn_wanted(&net, 1, second_step));
	disk.state.other_bytes = disk.state.allowance_bytes;
	bn_event(&net, 1, &(struct gw_event){.kind = GW_EV_DISK, .disk = &disk});
	ck_assert_int_eq(bn_told(&net, 1, second_step)->kind, GW_EV_FORGET);
	bn_whole(&net, 1, second_step);

	/* The same holds if it is wanted again by then. */
	disk.state.other_bytes = 0;
	bn_event(&net, 1, &(struct gw_event){.kind = GW_EV_DISK, .disk = &disk});
	ck_assert(bn_wanted(&net, 1, second_step));
	bn_whole(&net, 1, second_step);
	bn_whole(&net, 1, 1);
	ck_assert_uint_eq(bn_policy(&net, 1).fetched, 1);
	bn_event(&net, 1, &(struct gw_event){.kind = GW_EV_OBJECT_OPEN, .object = bn_id(&net, second_step), .piece_count = 16});
	bn_whole(&net, 1, second_step);
	ck_assert_uint_eq(bn_policy(&net, 1).fetched, 2);
	bn_free(&net);
}
END_TEST

TCase *board_path_case(void)
{
	TCase *t = tcase_create("path");

	tcase_add_test(t, a_fresh_host_takes_anchor_and_chain);
	tcase_add_test(t, a_cheaper_skip_replaces_the_chain);
	tcase_add_test(t, a_dearer_skip_does_not);
	tcase_add_test(t, what_is_here_counts_little);
	tcase_add_test(t, an_engine_is_not_taken_back_to_an_anchor);
	tcase_add_test(t, a_failed_step_is_gone_around);
	tcase_add_test(t, what_is_staged_is_where_the_way_begins);
	tcase_add_test(t, the_only_way_is_tried_again);
	tcase_add_test(t, a_host_that_proves_nothing_starts_from_an_anchor);
	tcase_add_test(t, old_versions_are_let_go);
	tcase_add_test(t, the_way_from_the_newest_anchor_stays);
	tcase_add_test(t, a_custodian_fetches_on_while_a_head_is_ahead_of_its_manifest);
	tcase_add_test(t, a_custodian_fetches_the_newest_anchor_and_keeps_the_old_until_then);
	tcase_add_test(t, nor_does_it_let_go_of_the_old_one_for_a_new_version);
	tcase_add_test(t, who_has_half_of_an_anchor_does_not_begin_another);
	tcase_add_test(t, an_anchor_stays_while_somebody_fetches_it);
	tcase_add_test(t, what_is_collected_stays_known_and_can_come_again);
	tcase_add_test(t, an_evicted_object_is_not_whole_on_late_news);
	tcase_add_test(t, what_nobody_sends_is_the_last_choice);
	tcase_add_test(t, who_is_below_a_skip_and_gets_no_steps_begins_at_the_anchor);
	tcase_add_test(t, an_outage_is_no_dead_end);
	tcase_add_test(t, who_hears_of_no_steps_begins_at_the_anchor);
	tcase_add_test(t, who_is_about_to_hold_a_version_fetches_nothing_before);
	tcase_add_test(t, a_host_with_a_policy_of_its_own_follows_no_other);
	tcase_add_test(t, unknown_kinds_are_carried);
	tcase_add_test(t, a_head_cannot_name_another_runs_manifest);
	tcase_add_test(t, a_new_run_replaces_the_old);
	tcase_add_test(t, policies_do_not_mix);
	tcase_add_test(t, tables_stay_bounded);
	return t;
}
