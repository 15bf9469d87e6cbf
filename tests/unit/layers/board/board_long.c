/* Stories of boards that go on for thousands of versions: what is kept has a bound, and there is always a way to the
 * newest. */
#include <string.h>

#include "board.h"
#include "board/shortcut.h"

enum { RUNS = 12 };

/* As a publisher does it: steps, a skip from the newest anchor after so many of them, now and then another anchor, and
 * the one before is listed as well. */
struct publisher {
	uint8_t run;
	uint64_t version, folded; /* the newest; where the skip from the newest anchor leads */
	int last;		  /* record of the newest step */
	struct gw_head_entry anchors[2], skips[2];
	uint32_t anchor_count;
	uint64_t sequence;
};

static struct gw_head_entry entry_of(int record)
{
	const struct gw_manifest *m = &net.records[record].manifest;

	return (struct gw_head_entry){m->id, m->from, m->to};
}

static void tell_head(struct publisher *p)
{
	int head = bn_head(&net, p->run, ++p->sequence, p->last);
	struct gw_head *h = &net.records[head].head;

	memcpy(h->anchors, p->anchors, sizeof p->anchors);
	h->anchor_count = p->anchor_count;
	for (uint32_t i = 0; i < p->anchor_count; i++)
		if (p->skips[i].to > p->skips[i].from)
			h->skips[h->skip_count++] = p->skips[i];
	bn_seal(&net, head);
	bn_publish(&net, 0, head);
}

static void add_anchor(struct publisher *p)
{
	int anchor = bn_manifest(&net, p->run, p->version, p->version, 100 * MIB, p->last, SMALL);

	if (p->anchor_count == 2) {
		p->anchors[0] = p->anchors[1];
		p->skips[0] = p->skips[1];
		p->anchor_count = 1;
	}
	p->anchors[p->anchor_count] = entry_of(anchor);
	p->skips[p->anchor_count++] = (struct gw_head_entry){.from = p->version, .to = p->version};
	p->folded = p->version;
	if (p->last < 0)
		p->last = anchor;
	bn_publish(&net, 0, anchor);
}

static void add_skip(struct publisher *p)
{
	int skip = bn_manifest(&net, p->run, p->anchors[p->anchor_count - 1].to, p->version, 5 * MIB, p->last, SMALL);

	p->skips[p->anchor_count - 1] = entry_of(skip);
	p->folded = p->version;
	bn_publish(&net, 0, skip);
}

static void publish(struct publisher *p)
{
	if (p->last < 0) {
		add_anchor(p);
		return;
	}
	p->last = bn_manifest(&net, p->run, p->version, p->version + 1, MIB / 16, p->last, SMALL);
	p->version++;
	bn_publish(&net, 0, p->last);
	if (p->version - p->folded == GW_SHORTCUT_STEPS_MAX)
		add_skip(p);
}

static size_t shelf(int host)
{
	size_t at = 0, n = 0;

	while (gw_board_next(net.hosts[host].board, &at, NULL))
		n++;
	return n;
}

/* Fetches all that it is told to, and serves what there is a way to. */
static void follow(int host, uint8_t run, int since)
{
	for (int i = since; i < net.record_count; i++)
		if (!net.records[i].is_head && bn_wanted(&net, host, i))
			bn_whole(&net, host, i);
	bn_served(&net, host, run, newest(host));
}

/* An older anchor stays listed for as long as the newer one is spread: for thousands of versions where they come
 * quickly. */
START_TEST(what_is_kept_of_a_long_run_has_a_bound)
{
	struct publisher p = {.run = RUN, .last = -1};
	size_t most = 0;

	mesh(2);
	for (int v = 0; v <= 1900; v++) {
		int since = net.record_count;

		publish(&p);
		if (v == 700)
			add_anchor(&p);
		tell_head(&p);
		bn_run(&net, 200 * BN_MS);
		follow(1, RUN, since);
		ck_assert_uint_eq(newest(1), (uint64_t)v);
		for (int host = 0; host < 2; host++)
			most = shelf(host) > most ? shelf(host) : most;
	}
	ck_assert_uint_le(most, 1024);
	ck_assert_int_eq(net.hosts[0].errors + net.hosts[1].errors, 0);
	bn_free(&net);
}
END_TEST

/* The two last steps of a host's way begin at an anchor. */
static void begins_at_an_anchor(int host, const struct publisher *p)
{
	int wanted = 0;

	ck_assert_int_eq(bn_policy(&net, host).no_path, 0);
	for (int i = 0; i < net.record_count; i++)
		wanted += !net.records[i].is_head && net.records[i].manifest.from == net.records[i].manifest.to &&
			  bn_wanted(&net, host, i);
	ck_assert_int_eq(wanted, 1);
	ck_assert_uint_eq(newest(host), p->version);
}

START_TEST(who_was_away_for_long_starts_again_from_an_anchor)
{
	struct publisher p = {.run = RUN, .last = -1};

	mesh(4);
	for (int v = 0; v <= 1500; v++) {
		publish(&p);
		tell_head(&p);
		bn_run(&net, 200 * BN_MS);
		if (v == 100) { /* one is cut off, one comes to nothing new: its engine holds that version */
			for (int other = 0; other < 3; other++)
				if (net.hosts[3].linked[other])
					bn_unlink(&net, 3, other);
			bn_served(&net, 3, RUN, 100);
		}
	}
	bn_link(&net, 3, 1);
	bn_run(&net, 60 * BN_S);
	begins_at_an_anchor(3, &p);
	/* So does an engine that holds a version which was forgotten; one that is a little behind takes the steps. */
	bn_served(&net, 2, RUN, 1000);
	begins_at_an_anchor(2, &p);
	bn_served(&net, 2, RUN, 1300);
	ck_assert_uint_eq(bn_policy(&net, 2).steps, 200);
	bn_free(&net);
}
END_TEST

/* A version that an engine is loading may be forgotten by all others before it is there. */
START_TEST(what_leads_on_from_an_engine_stays_with_its_host)
{
	struct publisher p = {.run = RUN, .last = -1};

	mesh(2);
	for (int v = 0; v <= 1000; v++) {
		publish(&p);
		tell_head(&p);
		bn_run(&net, 200 * BN_MS);
		if (v == 300)
			bn_served(&net, 1, RUN, 300);
	}
	ck_assert_uint_eq(bn_policy(&net, 1).steps, 700);
	bn_free(&net);
}
END_TEST

START_TEST(several_long_runs_share_the_shelf)
{
	struct publisher p[RUNS];
	int i, v;

	mesh(2);
	for (i = 0; i < RUNS; i++)
		p[i] = (struct publisher){.run = (uint8_t)(0x11 + 0x10 * i), .last = -1};
	for (v = 0; v <= 330; v++)
		for (i = 0; i < RUNS; i++) {
			publish(&p[i]);
			if (v % 10 == 0)
				tell_head(&p[i]);
		}
	bn_run(&net, 60 * BN_S);
	ck_assert_uint_le(shelf(0), GW_BOARD_MANIFESTS_MAX - GW_BOARD_LOOSE_MAX);
	ck_assert_int_eq(net.hosts[0].errors + net.hosts[1].errors, 0);
	for (i = 0; i < RUNS; i++) {
		struct gw_board_policy of;

		gw_board_policy(net.hosts[1].board, (size_t)i, BN_WALL + net.now, &of);
		ck_assert_uint_eq(of.head->newest, 330);
		ck_assert(!of.no_path);
	}
	bn_free(&net);
}
END_TEST

/* What was asked for and is forgotten everywhere must not stand in the way of what is there. */
START_TEST(questions_that_nobody_can_answer_are_given_up)
{
	struct publisher p = {.run = RUN, .last = -1};
	int i, lost, head;

	mesh(2);
	publish(&p);
	publish(&p);
	for (i = 0; i < 2 * GW_BOARD_ASKS_MAX; i++) { /* skips that were replaced before they came */
		lost = bn_manifest(&net, RUN, 0, 1, MIB, p.last, SMALL);
		head = bn_head(&net, RUN, ++p.sequence, p.last);
		net.records[head].head.skip_count = 1;
		net.records[head].head.skips[0] = entry_of(lost);
		bn_seal(&net, head);
		bn_publish(&net, 0, head);
		bn_run(&net, BN_S);
	}
	publish(&p);
	add_skip(&p);
	tell_head(&p);
	bn_run(&net, 10 * BN_S);
	ck_assert_uint_eq(shelf(1), 4);
	bn_free(&net);
}
END_TEST

/* --- a start with more in the store than a head leads to --- */

enum { RETAIN = 4, STORED = 20, OWN = 5 };

static void start_alone(void)
{
	bn_init(&net);
	net.cfg.retain = RETAIN;
	bn_add(&net);
}

/* Of which the board is told nothing. Returns the record of version 0; that of v is v later. */
static int store_run(uint8_t run)
{
	int first = bn_manifest(&net, run, 0, 0, 100 * MIB, -1, SMALL);

	for (int v = 1; v <= STORED; v++)
		bn_manifest(&net, run, (uint64_t)v - 1, (uint64_t)v, MIB, first + v - 1, SMALL);
	return first;
}

static int is_missing(int record)
{
	const struct gw_digest id = bn_id(&net, record), *it;

	for (size_t i = 0; (it = gw_board_missing(net.hosts[0].board, i)); i++)
		if (gw_digest_equal(it, &id))
			return !knows(0, record);
	return 0;
}

/* As the daemon does at its start. */
static void feed_missing(void)
{
	for (int i = net.record_count - 1; i >= 0; i--)
		if (is_missing(i))
			bn_publish(&net, 0, i);
}

START_TEST(a_start_is_led_back_to_its_own_version_of_each_policy)
{
	static const uint8_t runs[] = {RUN, RUN + 0x10};
	int first[2];

	start_alone();
	for (int i = 0; i < 2; i++) {
		int anchor, head;

		first[i] = store_run(runs[i]);
		anchor = bn_manifest(&net, runs[i], STORED, STORED, MIB, first[i] + STORED, SMALL);
		head = bn_head(&net, runs[i], 1, first[i] + STORED);
		net.records[head].head.anchors[0] = entry_of(anchor);
		net.records[head].head.anchor_count = 1;
		bn_seal(&net, head);
		bn_publish(&net, 0, head);
		bn_served(&net, 0, runs[i], OWN + (uint64_t)i);
	}
	feed_missing();
	for (int i = 0; i < 2; i++)
		for (int v = 0; v <= STORED; v++)
			ck_assert_int_eq(knows(0, first[i] + v), v >= OWN + i);
	bn_free(&net);
}
END_TEST

static const struct {
	const char *name;
	uint8_t run;
	uint16_t kind;
	uint64_t to;
	int chain_known, dropped;
} pushed_off[] = {
	{"left behind", RUN, GW_KIND_TRANSITION, 2, 1, 1},
	{"a missing manifest may lead to it", RUN, GW_KIND_TRANSITION, 2, 0, 0},
	{"its run has no head yet", RUN + 0x10, GW_KIND_TRANSITION, 2, 1, 0},
	{"the next head may list it", RUN, GW_KIND_TRANSITION, STORED, 1, 0},
	{"this host's version", RUN, GW_KIND_TRANSITION, OWN, 1, 0},
	{"an adapter", RUN, GW_KIND_ADAPTER, 2, 1, 0},
};

/* Off the shelf nothing would count it, or ever collect it. */
START_TEST(what_is_pushed_off_the_shelf_leaves_the_disk_if_left_behind)
{
	struct publisher p = {.run = RUN, .anchor_count = 1};
	int it;

	start_alone();
	it = bn_manifest(&net, pushed_off[_i].run, 0, pushed_off[_i].to, MIB, -1, SMALL);
	net.records[it].manifest.kind = pushed_off[_i].kind;
	bn_publish(&net, 0, it);
	/* Between an old anchor and the steps that are kept: what is older than all goes in any case. */
	p.last = store_run(RUN) + STORED;
	p.anchors[0] = entry_of(p.last - STORED);
	p.skips[0] = entry_of(bn_manifest(&net, RUN, 0, STORED - 1, MIB, p.last - 1, SMALL));
	bn_publish(&net, 0, p.last - STORED);
	tell_head(&p);
	bn_served(&net, 0, RUN, OWN);
	if (pushed_off[_i].chain_known)
		feed_missing();
	ck_assert(knows(0, it));
	for (uint64_t v = 0; v < GW_BOARD_LOOSE_MAX; v++)
		bn_publish(&net, 0, bn_manifest(&net, RUN + 0x20, v, v + 1, MIB, -1, SMALL));
	ck_assert(!knows(0, it));
	ck_assert_msg((int)net.hosts[0].drops == pushed_off[_i].dropped, "%s", pushed_off[_i].name);
	bn_free(&net);
}
END_TEST

TCase *board_long_case(void)
{
	TCase *t = tcase_create("long");

	tcase_set_timeout(t, 600);
	tcase_add_test(t, what_is_kept_of_a_long_run_has_a_bound);
	tcase_add_test(t, who_was_away_for_long_starts_again_from_an_anchor);
	tcase_add_test(t, what_leads_on_from_an_engine_stays_with_its_host);
	tcase_add_test(t, several_long_runs_share_the_shelf);
	tcase_add_test(t, questions_that_nobody_can_answer_are_given_up);
	return t;
}

TCase *board_start_case(void)
{
	TCase *t = tcase_create("start");

	tcase_add_test(t, a_start_is_led_back_to_its_own_version_of_each_policy);
	tcase_add_loop_test(t, what_is_pushed_off_the_shelf_leaves_the_disk_if_left_behind, 0,
			    sizeof pushed_off / sizeof *pushed_off);
	return t;
}
