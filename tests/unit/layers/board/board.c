/* Stories of boards: what floods, what is refused, what is fetched. */
#include <stdlib.h>
#include <string.h>

#include "board.h"
#include "tests/unit/support/unit.h"

struct board_net net;

int mesh(int hosts)
{
	int i, links = 0;

	bn_init(&net);
	for (i = 0; i < hosts; i++)
		bn_add(&net);
	for (i = 0; i < hosts; i++) {
		int to[] = {(i + 1) % hosts, (i + 2) % hosts, (i + hosts / 2) % hosts}, k;

		for (k = 0; k < 3; k++)
			if (to[k] != i && !net.hosts[i].linked[to[k]]) {
				bn_link(&net, i, to[k]);
				links++;
			}
	}
	bn_run(&net, BN_S);
	return links;
}

uint64_t newest(int host)
{
	return gw_board_policy_count(net.hosts[host].board) && bn_policy(&net, host).head
		       ? bn_policy(&net, host).head->newest
		       : 0;
}

int knows(int host, int manifest)
{
	struct gw_digest id = bn_id(&net, manifest);

	return gw_board_manifest(net.hosts[host].board, &id, NULL) != NULL;
}

START_TEST(a_head_reaches_all_and_is_looked_at_once)
{
	int links = mesh(12), anchor = bn_manifest(&net, RUN, 0, 0, 100 * MIB, -1, SMALL);
	int v1 = bn_manifest(&net, RUN, 0, 1, MIB, anchor, SMALL), head = bn_head(&net, RUN, 1, v1), i;

	bn_publish(&net, 0, anchor);
	bn_publish(&net, 0, v1);
	bn_publish(&net, 0, head);
	bn_run(&net, BN_S);
	for (i = 0; i < 12; i++) {
		ck_assert_uint_eq(newest(i), 1);
		ck_assert(knows(i, v1));
		ck_assert(knows(i, anchor)); /* by `previous` */
		ck_assert_uint_eq(net.hosts[i].verified_heads, i ? 1 : 0);
		ck_assert_uint_le(net.hosts[i].verified_manifests, 2);
	}
	ck_assert_uint_le(net.heads_over_links, 2 * (uint64_t)links);
	bn_free(&net);
}
END_TEST

START_TEST(large_manifests_are_asked_for)
{
	int anchor, v1, head, i;

	mesh(8);
	anchor = bn_manifest(&net, RUN, 0, 0, 100 * MIB, -1, BIG);
	v1 = bn_manifest(&net, RUN, 0, 1, MIB, anchor, BIG);
	head = bn_head(&net, RUN, 1, v1);
	bn_publish(&net, 3, anchor);
	bn_publish(&net, 3, v1);
	bn_publish(&net, 3, head);
	bn_run(&net, 5 * BN_S);
	for (i = 0; i < 8; i++) {
		ck_assert(knows(i, v1) && knows(i, anchor));
		ck_assert_uint_le(bn_counts(&net, i).manifests_accepted, 2);
		ck_assert_uint_le(bn_counts(&net, i).manifests_unasked, 1); /* the one before comes along */
	}
	bn_free(&net);
}
END_TEST

/* Heads run ahead of large manifests: who asks too early gets them as they come, without a time-out. */
START_TEST(manifests_follow_along_a_line)
{
	int anchor, v1, i;

	bn_init(&net);
	for (i = 0; i < 8; i++)
		bn_add(&net);
	for (i = 0; i < 7; i++)
		bn_link(&net, i, i + 1);
	anchor = bn_manifest(&net, RUN, 0, 0, 100 * MIB, -1, BIG);
	v1 = bn_manifest(&net, RUN, 0, 1, MIB, anchor, BIG);
	bn_publish(&net, 0, anchor);
	bn_publish(&net, 0, v1);
	bn_publish(&net, 0, bn_head(&net, RUN, 1, v1));
	bn_run(&net, 100 * BN_MS);
	for (i = 1; i < 8; i++)
		ck_assert(bn_wanted(&net, i, v1) && bn_wanted(&net, i, anchor));
	bn_free(&net);
}
END_TEST

START_TEST(a_small_manifest_stays_with_its_head)
{
	int i, v0;

	bn_init(&net);
	for (i = 0; i < 8; i++)
		bn_add(&net);
	for (i = 0; i < 7; i++)
		bn_link(&net, i, i + 1);
	v0 = bn_manifest(&net, RUN, 0, 0, MIB, -1, SMALL);
	bn_publish(&net, 0, v0);
	bn_publish(&net, 0, bn_head(&net, RUN, 1, v0));
	bn_run(&net, BN_S);
	for (i = 1; i < 8; i++) {
		ck_assert(bn_wanted(&net, i, v0));
		ck_assert_uint_eq(net.hosts[i].sent[GW_MSG_manifest_ask], 0);
	}
	bn_free(&net);
}
END_TEST

static void introduce(int host, gw_host who, uint32_t region)
{
	struct gw_event ev = {.kind = GW_EV_MEMBER_UP, .host = who, .region = region};

	bn_event(&net, host, &ev);
}

/* Two regions of six: all hear of a version over the border at about the same time, and do not all ask there for it. In a
 * region of thousands, hardly any host but the publisher sends the manifest across unasked. */
static void over_a_border(int others)
{
	int i, k, anchor;

	mesh(0);
	for (i = 0; i < 12; i++)
		net.hosts[bn_add(&net)].region = i / 6;
	for (i = 0; i < 12; i++) {
		for (k = 0; k < 12; k++)
			if (k != i)
				introduce(i, bn_handle(k), i / 6 != k / 6);
		for (k = 0; k < others; k++)
			introduce(i, (gw_host)(100 + k), 0);
	}
	for (i = 0; i < 6; i++) {
		bn_link(&net, i, (i + 1) % 6);
		bn_link(&net, 6 + i, 6 + (i + 1) % 6);
		bn_link(&net, i, 6 + i);
	}
	bn_run(&net, BN_S);
	anchor = bn_manifest(&net, RUN, 0, 0, 100 * MIB, -1, BIG);
	bn_publish(&net, 0, anchor);
	bn_publish(&net, 0, bn_head(&net, RUN, 1, anchor));
	bn_run(&net, 100 * BN_MS);
	for (i = 0; i < 12; i++) {
		ck_assert(knows(i, anchor));
		ck_assert_uint_eq(net.hosts[i].sent[GW_MSG_manifest_ask], 0);
	}
	bn_free(&net);
}

START_TEST(neighbours_bring_what_crossed_the_border)
{
	over_a_border(0);
	over_a_border(5000);
}
END_TEST

int chain(int n)
{
	int anchor = bn_manifest(&net, RUN, 0, 0, 100 * MIB, -1, SMALL), last = anchor, v;

	bn_publish(&net, 0, anchor);
	for (v = 1; v <= n; v++) {
		int m = bn_manifest(&net, RUN, (uint64_t)v - 1, (uint64_t)v, MIB, last, SMALL);
		int head = bn_head(&net, RUN, (uint64_t)v, m);

		bn_publish(&net, 0, m);
		bn_publish(&net, 0, head);
		last = m;
	}
	return anchor;
}

START_TEST(an_older_head_is_refused_again_and_again)
{
	struct gw_board_counts c;
	uint64_t persists, before;
	int anchor, head1;

	mesh(3);
	anchor = chain(2);
	head1 = anchor + 2;
	bn_run(&net, BN_S);
	ck_assert_uint_eq(newest(1), 2);
	persists = net.hosts[1].persists;
	before = bn_counts(&net, 1).heads_rolled_back; /* the first may have come late by some link */
	bn_receive(&net, 1, 2, head1);
	bn_receive(&net, 1, 2, head1);
	bn_run(&net, BN_S);
	c = bn_counts(&net, 1);
	ck_assert_uint_eq(c.heads_rolled_back, before + 2);
	ck_assert_uint_eq(newest(1), 2);
	ck_assert_uint_eq(net.hosts[1].persists, persists);
	/* One it never saw: verified, judged by its counters, refused; the sender is told better. */
	head1 = bn_head(&net, RUN, 1, anchor + 1);
	net.hosts[1].sent[GW_MSG_head] = 0;
	bn_receive(&net, 1, 2, head1);
	bn_run(&net, BN_S);
	ck_assert_uint_eq(bn_counts(&net, 1).heads_rolled_back, before + 3);
	ck_assert_uint_eq(net.hosts[1].sent[GW_MSG_head], 1);
	bn_free(&net);
}
END_TEST

/* Whether host 1 had to verify it. */
static int is_looked_at(int head)
{
	uint64_t before = net.hosts[1].verified_heads;

	bn_receive(&net, 1, 2, head);
	bn_run(&net, 20 * BN_MS);
	return net.hosts[1].verified_heads > before;
}

START_TEST(only_the_last_refusals_are_remembered)
{
	enum { FORGOTTEN = 100, HEADS = GW_BOARD_REFUSED_MAX + FORGOTTEN };
	int anchor, heads[HEADS], i;

	mesh(3);
	anchor = chain(2);
	bn_run(&net, BN_S);
	for (i = 0; i < HEADS; i++) {
		heads[i] = bn_head(&net, RUN, 1, anchor + 1);
		ck_assert(is_looked_at(heads[i]));
	}
	for (i = FORGOTTEN; i < HEADS; i++)
		ck_assert(!is_looked_at(heads[i]));
	for (i = FORGOTTEN - 1; i >= 0; i--)
		ck_assert(is_looked_at(heads[i]));
	ck_assert_uint_eq(newest(1), 2);
	bn_free(&net);
}
END_TEST

START_TEST(counters_survive_a_restart)
{
	int anchor, old;

	mesh(3);
	anchor = chain(3);
	bn_run(&net, BN_S);
	ck_assert_uint_gt(net.hosts[1].slot_bytes, 0);
	bn_unlink(&net, 1, 0);
	bn_unlink(&net, 1, 2);
	bn_restart(&net, 1);
	bn_run(&net, BN_S);
	ck_assert_uint_eq(newest(1), 3); /* its own head, from the slot, verified again */
	ck_assert_uint_eq(net.hosts[1].verified_heads, 4);
	net.hosts[1].linked[2] = 1;
	bn_link(&net, 1, 2);
	old = bn_head(&net, RUN, 2, anchor + 1);
	bn_receive(&net, 1, 2, old);
	bn_run(&net, BN_S);
	ck_assert_uint_eq(bn_counts(&net, 1).heads_rolled_back, 1);
	ck_assert_uint_eq(newest(1), 3);
	bn_free(&net);
}
END_TEST

START_TEST(a_damaged_slot_is_an_error)
{
	struct gw_board_config cfg = {.seed = 1};
	struct gw_board *b = NULL;
	struct gw_diag why;
	uint8_t *slot;
	size_t n, i;

	mesh(2);
	chain(1);
	bn_run(&net, BN_S);
	n = net.hosts[1].slot_bytes;
	for (i = 1; i < n; i++) {
		slot = malloc(i);
		memcpy(slot, net.hosts[1].slot, i);
		cfg.persisted = (struct gw_bytes){slot, i};
		why.text[0] = 0;
		ck_assert_int_ne(gw_board_new(&b, &cfg, &why), 0);
		ck_assert_str_ne(why.text, "");
		free(slot);
	}
	net.hosts[1].slot[3] ^= 1;
	cfg.persisted = (struct gw_bytes){net.hosts[1].slot, n};
	ck_assert_int_eq(gw_board_new(&b, &cfg, NULL), GW_EMALFORMED);
	bn_free(&net);
}
END_TEST

/* The bytes worked out in proto/BOARD.md: they load, and their counters refuse what is older. */
START_TEST(the_worked_slot)
{
	static const char head[] = "GWBOARD1\1\0\0\0\1p"
				   "godwit-counters1";
	static const uint8_t counters[24] = {1, [8] = 2, [16] = 3};
	struct bn_host *h = &net.hosts[0];
	int anchor, old, next;

	bn_init(&net);
	memcpy(h->slot, head, sizeof head - 1);
	memset(h->slot + 30, 0x11, 16);
	memcpy(h->slot + 46, counters, sizeof counters);
	memset(h->slot + 70, 0xaa, 32);
	h->slot_bytes = 106;
	bn_add(&net);
	bn_add(&net);
	bn_link(&net, 0, 1);
	anchor = bn_manifest(&net, RUN, 3, 3, MIB, -1, SMALL);
	old = bn_head(&net, RUN, 1, anchor);
	next = bn_head(&net, RUN, 3, anchor);
	strcpy(net.records[old].head.policy, "p");
	strcpy(net.records[next].head.policy, "p");
	bn_receive(&net, 0, 1, old);
	bn_run(&net, BN_S);
	ck_assert_uint_eq(bn_counts(&net, 0).heads_rolled_back, 1);
	ck_assert_ptr_null(bn_policy(&net, 0).head);
	bn_receive(&net, 0, 1, next);
	bn_run(&net, BN_S);
	ck_assert_uint_eq(bn_policy(&net, 0).head->sequence, 3);
	/* And they are what is written, but for the counters that moved on and the head. */
	ck_assert_mem_eq(h->slot, head, sizeof head - 1);
	ck_assert_uint_eq(h->slot_bytes, 106 + 300);
	bn_free(&net);
}
END_TEST

START_TEST(two_heads_for_one_place)
{
	int anchor, twin;

	mesh(3);
	anchor = chain(2);
	bn_run(&net, BN_S);
	twin = bn_head(&net, RUN, 2, anchor + 3);
	bn_receive(&net, 1, 2, twin);
	bn_run(&net, BN_S);
	for (int i = 0; i < 3; i++) { /* all hear of both, and follow neither */
		ck_assert_uint_ge(bn_counts(&net, i).heads_refused, 1);
		ck_assert_int_eq(net.hosts[i].errors, 1);
		ck_assert_int_eq(net.hosts[i].warnings, 0);
		ck_assert(!bn_wanted(&net, i, anchor + 3));
		ck_assert_uint_eq(bn_policy(&net, i).contradicted, 2);
	}
	bn_publish(&net, 0, bn_head(&net, RUN, 3, anchor + 3));
	bn_run(&net, BN_S);
	for (int i = 0; i < 3; i++) {
		ck_assert(bn_wanted(&net, i, anchor + 3));
		ck_assert_uint_eq(bn_policy(&net, i).contradicted, GW_VERSION_NONE);
	}
	bn_free(&net);
}
END_TEST

/* Like the manifest of version 2, but of other contents. */
static int twin_of(int manifest, int other_bits)
{
	const struct gw_manifest *m = &net.records[manifest].manifest;
	int twin = bn_manifest(&net, RUN, m->from, m->to, m->object_bytes, -1, SMALL);

	net.records[twin].manifest.previous = m->previous;
	net.records[twin].manifest.after.lane[0] += (uint64_t)other_bits;
	net.records[twin].manifest.tensor_table.b[0] += (uint8_t)other_bits;
	bn_seal(&net, twin);
	return twin;
}

static void none_takes(int hosts, const int *manifests, int n)
{
	for (int i = 0; i < hosts; i++) {
		for (int k = 0; k < n; k++)
			ck_assert(knows(i, manifests[k]) && !bn_wanted(&net, i, manifests[k]));
		ck_assert_uint_eq(bn_policy(&net, i).contradicted, 2);
		ck_assert_int_eq(net.hosts[i].errors, 1);
		ck_assert_int_eq(net.hosts[i].warnings, 0); /* nobody is blamed for passing them on */
	}
}

START_TEST(who_signs_two_contents_for_a_version_is_believed_in_neither)
{
	int anchor, two[2], late, v3;

	mesh(8);
	anchor = chain(2);
	bn_run(&net, BN_S);
	two[0] = anchor + 3;
	two[1] = twin_of(two[0], 1);
	/* The other one is for one host alone; under a newer head it is no better. */
	bn_receive(&net, 5, 4, two[1]);
	bn_run(&net, BN_S);
	none_takes(8, two, 2);
	bn_receive(&net, 5, 4, bn_head(&net, RUN, 3, two[1]));
	bn_run(&net, BN_S);
	none_takes(8, two, 2);
	/* Who comes later hears of both, from whoever it meets. */
	late = bn_add(&net);
	bn_link(&net, late, 6);
	bn_run(&net, 3 * BN_S);
	none_takes(9, two, 2);
	/* An anchor leads on. */
	v3 = bn_manifest(&net, RUN, 3, 3, 100 * MIB, two[0], SMALL);
	bn_publish(&net, 0, v3);
	bn_publish(&net, 0, bn_head(&net, RUN, 4, v3));
	bn_run(&net, BN_S);
	for (int i = 0; i < 9; i++)
		ck_assert(bn_wanted(&net, i, v3) && !bn_wanted(&net, i, two[0]) && !bn_wanted(&net, i, two[1]));
	bn_free(&net);
}
END_TEST

START_TEST(the_same_content_may_be_signed_twice)
{
	int anchor, twin;

	mesh(3);
	anchor = chain(2);
	twin = twin_of(anchor + 3, 0);
	bn_publish(&net, 0, twin);
	bn_publish(&net, 0, bn_head(&net, RUN, 3, twin));
	bn_run(&net, BN_S);
	for (int i = 0; i < 3; i++) {
		ck_assert_uint_eq(bn_policy(&net, i).contradicted, GW_VERSION_NONE);
		ck_assert_int_eq(net.hosts[i].errors, 0);
		ck_assert(bn_wanted(&net, i, twin) || bn_wanted(&net, i, anchor + 3));
	}
	bn_free(&net);
}
END_TEST

START_TEST(a_missed_flood_is_healed)
{
	int i;

	mesh(6);
	net.hosts[4].deaf = 1;
	chain(2);
	bn_run(&net, BN_S);
	ck_assert_uint_eq(newest(4), 0);
	net.hosts[4].deaf = 0;
	bn_run(&net, 120 * BN_S); /* some digests, at random */
	for (i = 0; i < 6; i++)
		ck_assert_uint_eq(newest(i), 2);
	bn_free(&net);
}
END_TEST

START_TEST(a_version_that_is_sought_is_asked_for_at_once)
{
	struct gw_event ev = {.kind = GW_EV_SOUGHT};

	bn_init(&net);
	bn_add(&net);
	bn_add(&net);
	bn_link(&net, 0, 1);
	net.hosts[1].deaf = 1;
	chain(2);
	bn_run(&net, BN_S);
	net.hosts[1].deaf = 0;
	ck_assert_uint_eq(newest(1), 0);
	bn_event(&net, 1, &ev);
	bn_run(&net, BN_S / 10);
	ck_assert_uint_eq(newest(1), 2);
	bn_free(&net);
}
END_TEST

START_TEST(partitions_heal_when_links_come_up)
{
	int anchor, i;

	bn_init(&net);
	for (i = 0; i < 6; i++)
		bn_add(&net);
	for (i = 0; i < 5; i++)
		if (i != 2)
			bn_link(&net, i, i + 1); /* 0-1-2  3-4-5 */
	anchor = chain(5);
	bn_run(&net, BN_S);
	ck_assert_uint_eq(newest(5), 0);
	bn_link(&net, 2, 3);
	bn_run(&net, BN_S); /* no timer is needed */
	for (i = 0; i < 6; i++) {
		ck_assert_uint_eq(newest(i), 5);
		ck_assert(knows(i, anchor));
		ck_assert(knows(i, anchor + 1));
	}
	bn_free(&net);
}
END_TEST

START_TEST(idle_boards_say_little)
{
	uint64_t before = 0, after = 0;
	int i, t;

	mesh(10);
	chain(1);
	bn_run(&net, 10 * BN_S);
	for (i = 0; i < 10; i++)
		for (t = 0; t < 256; t++)
			before += net.hosts[i].sent[t];
	bn_run(&net, 100 * BN_S);
	for (i = 0; i < 10; i++)
		for (t = 0; t < 256; t++)
			after += net.hosts[i].sent[t];
	ck_assert_uint_le(after - before, 10 * 21); /* one digest a host every ten seconds or so, unanswered */
	bn_free(&net);
}
END_TEST

START_TEST(garbage_is_never_passed_on)
{
	uint8_t bytes[300] = {0};
	struct gw_msg m = {.type = GW_MSG_head};
	struct gw_event ev = {.kind = GW_EV_MSG, .host = bn_handle(2), .msg = &m};
	uint64_t sent;
	int i;

	mesh(4);
	sent = net.heads_over_links;
	m.u.head.head = (struct gw_bytes){bytes, sizeof bytes};
	for (i = 0; i < 1000; i++) {
		memcpy(bytes, &i, sizeof i);
		bn_event(&net, 1, &ev);
		if (i % 10 == 0)
			bn_run(&net, BN_MS);
	}
	ck_assert_uint_eq(net.heads_over_links, sent);
	ck_assert_uint_le(net.hosts[1].verified_heads, 40); /* soon it is not listened to */
	ck_assert_int_gt(net.hosts[1].errors, 0);
	ck_assert_uint_eq(gw_board_policy_count(net.hosts[1].board), 0);
	bn_free(&net);
}
END_TEST

START_TEST(an_expired_head_is_stale_but_the_newest)
{
	int anchor, head;

	mesh(2);
	anchor = bn_manifest(&net, RUN, 0, 0, MIB, -1, SMALL);
	head = bn_head(&net, RUN, 1, anchor);
	bn_publish(&net, 0, anchor);
	bn_publish(&net, 0, head);
	bn_run(&net, BN_S);
	ck_assert(!bn_policy(&net, 1).stale);
	net.wall_offset = 600 * BN_S;
	ck_assert(bn_policy(&net, 1).stale);
	ck_assert_uint_eq(newest(1), 0);
	ck_assert(bn_wanted(&net, 1, anchor));
	/* A host without counters does not believe one that expired two days ago. */
	net.wall_offset = 48 * 3600 * BN_S;
	bn_link(&net, bn_add(&net), 0);
	bn_run(&net, BN_S);
	ck_assert_uint_eq(gw_board_policy_count(net.hosts[2].board), 0);
	ck_assert_uint_ge(bn_counts(&net, 2).heads_refused, 1);
	bn_free(&net);
}
END_TEST

START_TEST(a_clock_set_back_makes_no_head_fresh)
{
	int anchor, head;

	mesh(2);
	anchor = bn_manifest(&net, RUN, 0, 0, MIB, -1, SMALL);
	head = bn_head(&net, RUN, 1, anchor);
	bn_publish(&net, 0, anchor);
	bn_publish(&net, 0, head);
	bn_run(&net, BN_S);
	/* Ahead for a moment, and right again: it is as fresh as it was. */
	net.wall_offset = 7200 * BN_S;
	ck_assert(bn_policy(&net, 1).stale);
	net.wall_offset = 0;
	ck_assert(!bn_policy(&net, 1).stale);
	/* Its life goes by, and then the clock is set back to the middle of it. */
	bn_run(&net, 3700 * BN_S);
	ck_assert(bn_policy(&net, 1).stale);
	net.wall_offset = 0 - 3699 * BN_S;
	ck_assert(bn_policy(&net, 1).stale);
	bn_free(&net);
}
END_TEST

static Suite *suite(void)
{
	Suite *s = suite_create("board");
	TCase *t = tcase_create("heads");

	tcase_add_test(t, a_head_reaches_all_and_is_looked_at_once);
	tcase_add_test(t, large_manifests_are_asked_for);
	tcase_add_test(t, manifests_follow_along_a_line);
	tcase_add_test(t, a_small_manifest_stays_with_its_head);
	tcase_add_test(t, neighbours_bring_what_crossed_the_border);
	tcase_add_test(t, an_older_head_is_refused_again_and_again);
	tcase_add_test(t, only_the_last_refusals_are_remembered);
	tcase_add_test(t, counters_survive_a_restart);
	tcase_add_test(t, a_damaged_slot_is_an_error);
	tcase_add_test(t, the_worked_slot);
	tcase_add_test(t, two_heads_for_one_place);
	tcase_add_test(t, who_signs_two_contents_for_a_version_is_believed_in_neither);
	tcase_add_test(t, the_same_content_may_be_signed_twice);
	tcase_add_test(t, a_missed_flood_is_healed);
	tcase_add_test(t, a_version_that_is_sought_is_asked_for_at_once);
	tcase_add_test(t, partitions_heal_when_links_come_up);
	tcase_add_test(t, idle_boards_say_little);
	tcase_add_test(t, garbage_is_never_passed_on);
	tcase_add_test(t, an_expired_head_is_stale_but_the_newest);
	tcase_add_test(t, a_clock_set_back_makes_no_head_fresh);
	suite_add_tcase(s, t);
	suite_add_tcase(s, board_long_case());
	suite_add_tcase(s, board_path_case());
	suite_add_tcase(s, board_policies_case());
	suite_add_tcase(s, board_rebuild_case());
	suite_add_tcase(s, board_supply_case());
	suite_add_tcase(s, board_shortcut_case());
	suite_add_tcase(s, board_start_case());
	return s;
}

UNIT_MAIN(suite)
