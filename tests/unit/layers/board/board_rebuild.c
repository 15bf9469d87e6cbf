/* A host far from the publisher rebuilds anchors and skips instead of fetching them. */
#include <string.h>

#include "board.h"

enum { FAR = 1, RETAIN = 4 };

/* What host 0 has published, as indexes of records. */
static struct {
	int anchor, skip, last;
	uint64_t version, sequence;
} run;

static struct gw_head_entry entry_of(int record)
{
	const struct gw_manifest *m = &net.records[record].manifest;

	return (struct gw_head_entry){m->id, m->from, m->to};
}

static int publish(int record)
{
	int head = bn_head(&net, RUN, ++run.sequence, run.last);
	struct gw_head *h = &net.records[head].head;

	h->anchor_count = 1;
	h->anchors[0] = entry_of(run.anchor);
	h->skip_count = run.skip >= 0;
	if (run.skip >= 0)
		h->skips[0] = entry_of(run.skip);
	bn_seal(&net, head);
	bn_publish(&net, 0, record);
	bn_publish(&net, 0, head);
	bn_run(&net, BN_S);
	return record;
}

static int step(void)
{
	run.version++;
	run.last = bn_manifest(&net, RUN, run.version - 1, run.version, MIB, run.last, SMALL);
	return publish(run.last);
}

static void steps_arrive(int n)
{
	while (n--) {
		bn_whole(&net, FAR, step());
		bn_served(&net, FAR, RUN, run.version);
	}
}

static int skip(void)
{
	run.skip = bn_manifest(&net, RUN, entry_of(run.anchor).to, run.version, 3ull * MIB, run.last, SMALL);
	return publish(run.skip);
}

static int anchor(void)
{
	run.anchor = bn_manifest(&net, RUN, run.version, run.version, 100ull * MIB, run.last, SMALL);
	run.skip = -1;
	return publish(run.anchor);
}

static void keep(uint64_t how)
{
	uint8_t id[GW_RUN_BYTES];

	memset(id, RUN, sizeof id);
	bn_event(&net, FAR, &(struct gw_event){.kind = GW_EV_KEEP, .run = id, .key = how});
}

static void setup(void)
{
	bn_init(&net);
	net.cfg.retain = RETAIN;
	bn_add(&net);
	bn_add(&net);
	bn_link(&net, 0, FAR);
	run.version = run.sequence = 0;
	run.last = run.anchor = bn_manifest(&net, RUN, 0, 0, 100ull * MIB, -1, SMALL);
	run.skip = -1;
	bn_whole(&net, FAR, publish(run.anchor));
	keep(GW_KEEP_FOR_NEWCOMERS | GW_KEEP_BY_REBUILDING);
}

static void teardown(void)
{
	bn_free(&net);
}

static int is(const struct gw_digest *id, int record)
{
	return gw_digest_equal(id, &net.records[record].manifest.id);
}

static int is_ordered(int record)
{
	return is(&net.hosts[FAR].rebuilds, record) && !bn_wanted(&net, FAR, record);
}

static void rebuilt(int record, int err)
{
	if (!err)
		bn_publish(&net, FAR, record);
	bn_event(&net, FAR, &(struct gw_event){.kind = GW_EV_REBUILT, .object = bn_id(&net, record), .err = err});
	if (!err)
		bn_whole(&net, FAR, record);
}

static size_t stored(void)
{
	struct gw_board_stored o;
	size_t at = 0, n = 0;

	while (gw_board_stored(net.hosts[FAR].board, &at, &o))
		n++;
	return n;
}

/* Heads reach neither the old skip nor the old anchor, from which the new ones are built. */
START_TEST(a_long_run_fetches_only_steps_and_stores_little)
{
	const struct bn_rebuild *from = &net.hosts[FAR].rebuilds_from;

	for (int round = 1; round <= 200; round++) {
		const int old_anchor = run.anchor, old_skip = run.skip;
		int made;

		steps_arrive(10);
		made = round % 7 ? skip() : anchor();
		ck_assert(is_ordered(made));
		ck_assert(is(&from->anchor, old_anchor) && is(&from->last, run.last));
		ck_assert(old_skip < 0 || is(&from->first, old_skip));
		rebuilt(made, 0);
		ck_assert_uint_le(stored(), 14);
	}
}
END_TEST

START_TEST(a_slow_host_leaves_out_what_was_replaced_meanwhile)
{
	int first, second, third;

	steps_arrive(10);
	first = skip();
	steps_arrive(10);
	second = skip();
	steps_arrive(10);
	third = skip();
	ck_assert(is_ordered(first) && !bn_wanted(&net, FAR, third));
	rebuilt(first, 0);
	ck_assert(is_ordered(third) && is(&net.hosts[FAR].rebuilds_from.first, first));
	ck_assert_ptr_null(bn_told(&net, FAR, second));
}
END_TEST

START_TEST(a_skip_waits_for_the_anchor_and_for_late_steps)
{
	int late, new_anchor, new_skip;

	steps_arrive(10);
	new_anchor = anchor();
	steps_arrive(10);
	late = step();
	new_skip = skip();
	ck_assert(is_ordered(new_anchor));
	rebuilt(new_anchor, 0);
	ck_assert(!is_ordered(new_skip) && !bn_wanted(&net, FAR, new_skip) && bn_wanted(&net, FAR, late));
	bn_whole(&net, FAR, late);
	ck_assert(is_ordered(new_skip) && is(&net.hosts[FAR].rebuilds_from.anchor, new_anchor));
}
END_TEST

START_TEST(a_skip_is_fetched_if_the_missing_steps_are_larger)
{
	for (int i = 0; i < 10; i++)
		step();
	ck_assert(bn_wanted(&net, FAR, skip()));
}
END_TEST

/* After other bytes than the publisher's, the next ones are not tried either. After a full disk they are. */
START_TEST(what_cannot_be_rebuilt_is_fetched)
{
	int made;

	steps_arrive(10);
	made = anchor();
	rebuilt(made, _i ? GW_EDIGEST : GW_ENOSPACE);
	ck_assert(bn_wanted(&net, FAR, made));
	bn_whole(&net, FAR, made);
	steps_arrive(10);
	made = anchor();
	ck_assert_int_eq(bn_wanted(&net, FAR, made), _i);
	ck_assert_int_eq(is_ordered(made), !_i);
}
END_TEST

START_TEST(a_serving_host_that_keeps_nothing_rebuilds_nothing)
{
	int made;

	keep(GW_KEEP_BY_REBUILDING);
	steps_arrive(10);
	made = anchor();
	ck_assert(!is_ordered(made) && !bn_wanted(&net, FAR, made));
}
END_TEST

TCase *board_rebuild_case(void)
{
	TCase *t = tcase_create("rebuild");

	tcase_add_checked_fixture(t, setup, teardown);
	tcase_set_timeout(t, 60);
	tcase_add_test(t, a_long_run_fetches_only_steps_and_stores_little);
	tcase_add_test(t, a_slow_host_leaves_out_what_was_replaced_meanwhile);
	tcase_add_test(t, a_skip_waits_for_the_anchor_and_for_late_steps);
	tcase_add_test(t, a_skip_is_fetched_if_the_missing_steps_are_larger);
	tcase_add_loop_test(t, what_cannot_be_rebuilt_is_fetched, 0, 2);
	tcase_add_test(t, a_serving_host_that_keeps_nothing_rebuilds_nothing);
	return t;
}
