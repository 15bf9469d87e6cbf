/* More hosts come and go than a table holds. */
#include "base/num.h"
#include "mesh_bench.h"

enum { FIRST = 100, GONE = 8, NEW = 100000 };

/* Host 1 tells of one that is not known here; the higher its number, the newer its record. */
static void hear_of_until(struct bench *b, const char *region, int who, enum gw_member_state state, uint64_t expires_ns)
{
	struct gw_event ev = {.kind = GW_EV_MEMBER_RECORD, .host = 1, .record = bench_record(who, region, (uint64_t)who)};
	struct gw_r_member_news n;
	struct gw_msg m = bench_say(&n, who, state, 0);

	ev.record->expires_ns = expires_ns;
	n.record = ev.record->raw;
	bench_hear(b, 1, &m);
	ev.key = bench_find(b, GW_ACT_VERIFY_MEMBER, 1)->key;
	bench_step(b, &ev);
	gw_member_record_unref(ev.record);
}

static void hear_of_in(struct bench *b, const char *region, int who, enum gw_member_state state)
{
	hear_of_until(b, region, who, state, UINT64_MAX);
}

static void hear_of(struct bench *b, int who, enum gw_member_state state)
{
	hear_of_in(b, "odd", who, state);
}

static const struct gw_roster_entry *known(const struct bench *b, int who)
{
	uint8_t identity[GW_IDENTITY_BYTES] = {0};

	gw_put_le32(identity, (uint32_t)who);
	return gw_roster_find(gw_mesh_roster(b->m), identity);
}

static void begin_with_room_for(struct bench *b, size_t more)
{
	bench_begin(b, 4);
	for (int i = FIRST; gw_roster_count(gw_mesh_roster(b->m)) + more < GW_MEMBERS_MAX; i++)
		hear_of(b, i, GW_MEMBER_ALIVE);
}

static int is_asked_for(struct bench *b, int who, enum gw_member_state state)
{
	struct gw_r_member_line l = {.state = (uint8_t)state, .stamp = (uint64_t)who};

	gw_put_le32(l.identity, (uint32_t)who);
	bench_hear(b, 1, &(struct gw_msg){.type = GW_MSG_table_lines, .u.table_lines.lines = {.v = &l, .n = 1}});
	return bench_sent(b, 1, GW_MSG_member_ask) != NULL;
}

START_TEST(full_tables_agree_whatever_they_heard_first)
{
	struct bench b[2];
	uint64_t news;

	for (int k = 0; k < 2; k++) {
		begin_with_room_for(&b[k], GONE);
		for (int i = 1; i < 3 * GONE; i++)
			hear_of(&b[k], NEW + (k ? i : 3 * GONE - i), GW_MEMBER_LEFT);
	}
	ck_assert_uint_eq(gw_mesh_roster(b[0].m)->digest, gw_mesh_roster(b[1].m)->digest);
	news = gw_mesh_roster(b[1].m)->news_seq;
	hear_of(&b[1], NEW + 1, GW_MEMBER_LEFT);
	ck_assert_uint_eq(gw_mesh_roster(b[1].m)->news_seq, news); /* nothing to pass on */
	ck_assert(!is_asked_for(&b[1], NEW + 1, GW_MEMBER_LEFT));
	ck_assert(is_asked_for(&b[1], NEW + 1, GW_MEMBER_ALIVE));
	ck_assert(is_asked_for(&b[1], 2 * NEW, GW_MEMBER_LEFT));
	bench_end(&b[0]);
	bench_end(&b[1]);
}
END_TEST

/* It may be back soon, however old its record. */
START_TEST(who_has_just_gone_is_forgotten_last)
{
	struct gw_r_member_news n;
	struct gw_msg leaves = bench_say(&n, FIRST, GW_MEMBER_LEFT, 0);
	struct bench b;
	gw_host handle;

	begin_with_room_for(&b, 1);
	hear_of(&b, NEW, GW_MEMBER_LEFT);
	handle = known(&b, FIRST)->host;
	bench_hear(&b, handle, &leaves);
	ck_assert(!gw_roster_is_in(known(&b, FIRST)));
	hear_of(&b, NEW + 1, GW_MEMBER_ALIVE);
	hear_of(&b, NEW + 2, GW_MEMBER_LEFT);
	ck_assert(known(&b, FIRST) && !known(&b, NEW) && known(&b, NEW + 1) && !known(&b, NEW + 2));
	b.now += _i ? GW_MESH_LONG_GONE : 0;
	hear_of(&b, NEW + 2, _i ? GW_MEMBER_LEFT : GW_MEMBER_ALIVE);
	ck_assert(known(&b, NEW + 2));
	ck_assert_uint_eq(bench_told(&b, GW_EV_MEMBER_FORGOTTEN)->host, handle);
	bench_end(&b);
}
END_TEST

START_TEST(who_is_cut_off_or_has_dialled_in_stays)
{
	struct gw_r_member_news n;
	struct gw_msg again = bench_say(&n, NEW + 2, GW_MEMBER_LEFT, 1);
	struct bench b;

	begin_with_room_for(&b, 4);
	hear_of_in(&b, "cut off", NEW, GW_MEMBER_DEAD);
	for (int i = 1; i <= 3; i++)
		hear_of(&b, NEW + i, GW_MEMBER_DEAD);
	bench_step(&b, &(struct gw_event){.kind = GW_EV_LINK_UP, .host = known(&b, NEW + 1)->host});
	bench_hear(&b, 1, &again); /* that does not move it back in the line */
	hear_of(&b, 2 * NEW, GW_MEMBER_ALIVE);
	ck_assert(known(&b, NEW) && known(&b, NEW + 1) && !known(&b, NEW + 2) && known(&b, NEW + 3));
	bench_end(&b);
}
END_TEST

/* Thousands have come and gone. A partition heals only when somebody dials one of those that it took. */
START_TEST(who_went_lately_is_dialled_soon)
{
	struct gw_r_member_news n;
	struct gw_msg goes = bench_say(&n, NEW, GW_MEMBER_LEFT, 0);
	struct bench b;
	gw_host lately;
	int ticks = 0;

	bench_begin(&b, 4);
	for (int i = 0; i < 5000; i++)
		hear_of(&b, FIRST + i, GW_MEMBER_DEAD);
	hear_of(&b, NEW, GW_MEMBER_ALIVE);
	lately = known(&b, NEW)->host;
	bench_hear(&b, lately, &goes);
	do
		bench_tick(&b, SECOND);
	while (!bench_find(&b, GW_ACT_CONNECT, lately) && ++ticks < 60);
	ck_assert_int_lt(ticks, 60);
	bench_end(&b);
}
END_TEST

/* All hosts of a token end together, and a newcomer takes none of their records. */
START_TEST(records_that_have_expired_are_no_difference)
{
	const struct gw_msg all = {.type = GW_MSG_table_lines, .u.table_lines.buckets = UINT64_MAX};
	struct gw_msg digest = {.type = GW_MSG_table_digest};
	struct bench b;

	bench_begin(&b, 1);
	digest.u.table_digest = (struct gw_m_table_digest){.count = 2, .digest = gw_mesh_roster(b.m)->digest};
	for (int i = 0; i < 100; i++)
		hear_of_until(&b, "odd", FIRST + i, GW_MEMBER_LEFT, b.now + 30 * SECOND);
	bench_hear(&b, 1, &digest);
	ck_assert(bench_sent(&b, 1, GW_MSG_table_buckets));
	bench_tick(&b, 100 * SECOND);
	bench_hear(&b, 1, &digest);
	ck_assert(known(&b, FIRST) && !bench_sent(&b, 1, GW_MSG_table_buckets));
	bench_hear(&b, 1, &all);
	ck_assert_uint_eq(bench_sent(&b, 1, GW_MSG_member_news)->u.member_news.members.n, 2);
	bench_end(&b);
}
END_TEST

/* As from a host whose clock is behind. */
START_TEST(records_that_are_refused_are_not_asked_for_again_at_once)
{
	struct gw_r_member_news n[64];
	struct gw_msg m = {.type = GW_MSG_member_news, .u.member_news.members = {.v = n, .n = 64}};
	struct gw_event no[64];
	struct bench b;
	size_t count = 0;

	bench_begin(&b, 1);
	for (int i = 0; i < 64; i++) {
		(void)bench_say(&n[i], FIRST + i, GW_MEMBER_LEFT, 0);
		n[i].record = (struct gw_bytes){n[i].identity, 8};
	}
	bench_hear(&b, 1, &m);
	for (size_t i = 0; i < b.out.n; i++)
		if (b.out.v[i].kind == GW_ACT_VERIFY_MEMBER)
			no[count++] = (struct gw_event){.kind = GW_EV_REFUSED, .key = b.out.v[i].key, .err = GW_EEXPIRED};
	ck_assert_uint_eq(count, 64);
	while (count)
		bench_step(&b, &no[--count]);
	bench_tick(&b, SECOND / 2);
	ck_assert(!bench_sent(&b, 1, GW_MSG_table_digest));
	bench_end(&b);
}
END_TEST

START_TEST(handles_rest_and_are_given_again)
{
	struct gw_member_record *record = bench_record(0, "here", 1);
	struct gw_roster_entry *e;
	struct gw_roster r;

	ck_assert_int_eq(gw_roster_init(&r, 7, record), 0);
	for (int i = 0; i < 3 * GW_HANDLES_RESTING; i++) {
		gw_member_record_unref(record);
		record = bench_record(FIRST + i, "here", 1);
		ck_assert_int_eq(gw_roster_add(&r, record, GW_MEMBER_ALIVE, 0, &e), 0);
		ck_assert_int_eq(e->host, 1 + i % (GW_HANDLES_RESTING + 1));
		gw_roster_news(&r, e, GW_HOST_NONE);
		ck_assert(gw_roster_find(&r, record->identity) == e && gw_roster_news_after(&r, 0) == e);
		gw_roster_forget(&r, e);
	}
	ck_assert_uint_eq(r.change_count, 1);
	gw_member_record_unref(record);
	gw_roster_free(&r);
}
END_TEST

TCase *mesh_churn_case(void)
{
	TCase *t = tcase_create("churn");

	tcase_add_test(t, full_tables_agree_whatever_they_heard_first);
	tcase_add_loop_test(t, who_has_just_gone_is_forgotten_last, 0, 2);
	tcase_add_test(t, who_is_cut_off_or_has_dialled_in_stays);
	tcase_add_test(t, who_went_lately_is_dialled_soon);
	tcase_add_test(t, records_that_have_expired_are_no_difference);
	tcase_add_test(t, records_that_are_refused_are_not_asked_for_again_at_once);
	tcase_add_test(t, handles_rest_and_are_given_again);
	tcase_set_timeout(t, 120);
	return t;
}
