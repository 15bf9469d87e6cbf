/* Among many: which links across a border bring news, and what a host that is catching up passes on. */
#include "base/num.h"
#include "mesh_bench.h"

enum { FAR = 1, NEAR = 2, OTHER_NEAR = 4, FIRST = 100, MEMBERS = 600, NEW = 9000 };

static void hear_neighbours(struct bench *b, gw_host from, int spare)
{
	bench_hear(b, from, &(struct gw_msg){.type = GW_MSG_neighbours, .u.neighbours.spare = (uint8_t)spare});
}

static void flush(struct bench *b)
{
	bench_step(b, &(struct gw_event){.kind = GW_EV_TIMER, .key = GW_KEY(GW_KEY_MESH, 2)});
}

/* Two regions of 300, of which all but four can be dialled as `dial` says; standing links with these four. */
static void begin_among_many(struct bench *b, uint8_t dial)
{
	struct gw_msg hello = {.type = GW_MSG_link_hello, .u.link_hello = {.standing = 1, .incarnation = 1}};

	bench_begin(b, 4);
	for (int i = FIRST; i < FIRST + MEMBERS; i++) {
		struct gw_event ev = {.kind = GW_EV_MEMBER_RECORD, .host = GW_HOST_NONE};

		ev.record = bench_record(i, i % 2 ? "odd" : "even", 1);
		ev.record->dial = dial;
		bench_step(b, &ev);
		gw_member_record_unref(ev.record);
	}
	for (gw_host h = 1; h <= 4; h++)
		bench_hear(b, h, &hello);
	do
		flush(b);
	while (bench_find(b, GW_ACT_SEND, GW_HOST_NONE));
}

/* What the next tick asks of the far neighbour: 1 to be spared, 0 not, -1 nothing new. */
static int asks(struct bench *b)
{
	const struct gw_msg *m;

	bench_tick(b, SECOND / 2);
	m = bench_sent(b, FAR, GW_MSG_neighbours);
	return m ? m->u.neighbours.spare : -1;
}

/* The line about that member in what the next flush sends there; NULL where there is none. */
static const struct gw_r_member_news *flooded(struct bench *b, gw_host to, int about)
{
	const struct gw_msg *m;

	flush(b);
	m = bench_sent(b, to, GW_MSG_member_news);
	for (size_t i = 0; m && i < m->u.member_news.members.n; i++)
		if (gw_le32(m->u.member_news.members.v[i].identity) == (uint32_t)about)
			return &m->u.member_news.members.v[i];
	return NULL;
}

/* Few links lead to a region that has few public addresses, however large it is. */
START_TEST(only_where_many_links_cross_are_they_spared)
{
	struct bench b;

	begin_among_many(&b, _i ? GW_DIAL_ANY : GW_DIAL_REGION);
	ck_assert_int_eq(asks(&b), _i);
	bench_end(&b);
}
END_TEST

START_TEST(who_hears_one_neighbour_only_wants_all_news)
{
	struct bench b;
	int asked = -1;

	begin_among_many(&b, GW_DIAL_ANY);
	ck_assert_int_eq(asks(&b), 1);
	for (int ticks = 0; ticks < 7 && asked; ticks++) {
		hear_neighbours(&b, NEAR, 0);
		asked = asks(&b);
	}
	ck_assert_int_eq(asked, 0);
	hear_neighbours(&b, OTHER_NEAR, 0);
	ck_assert_int_eq(asks(&b), 1);
	bench_end(&b);
}
END_TEST

/* Its two neighbours may be all that it can reach of its region. */
START_TEST(so_does_who_cannot_dial_into_its_region)
{
	gw_host dialled[GW_MESH_LINKS_MAX];
	struct bench b;
	size_t n = 0;

	begin_among_many(&b, GW_DIAL_ANY);
	ck_assert_int_eq(asks(&b), 1);
	for (size_t i = 0; i < b.out.n; i++)
		if (b.out.v[i].kind == GW_ACT_CONNECT)
			dialled[n++] = b.out.v[i].host;
	while (n)
		bench_step(&b, &(struct gw_event){.kind = GW_EV_LINK_DOWN, .host = dialled[--n]});
	ck_assert_int_eq(asks(&b), 0);
	bench_end(&b);
}
END_TEST

START_TEST(who_no_longer_wants_to_be_spared_hears_what_it_missed)
{
	struct gw_r_member_news n;
	struct gw_msg m;
	struct bench b;

	begin_among_many(&b, GW_DIAL_ANY);
	for (int ticks = 0; ticks < 20; ticks++) { /* the 600 are no longer recent */
		for (gw_host h = 1; h <= 4; h++)
			hear_neighbours(&b, h, h == FAR);
		bench_tick(&b, SECOND / 2);
	}
	m = bench_say(&n, FIRST, GW_MEMBER_ALIVE, 2);
	bench_hear(&b, NEAR, &m);
	ck_assert(!flooded(&b, FAR, FIRST));
	m = bench_say(&n, 0, GW_MEMBER_SUSPECT, 1);
	bench_hear(&b, NEAR, &m);
	ck_assert(bench_sent(&b, FAR, GW_MSG_member_news)); /* this host's own refutation */
	hear_neighbours(&b, FAR, 0);
	ck_assert(flooded(&b, FAR, FIRST));
	bench_end(&b);
}
END_TEST

/* The flood comes after the record is verified, or (1) before. Or (2) the host has been there for long: then its neighbours
 * may have missed the same. */
START_TEST(a_comparison_does_not_end_a_flood)
{
	struct gw_event verified = {.kind = GW_EV_MEMBER_RECORD, .host = NEAR, .record = bench_record(NEW, "odd", 1)};
	struct gw_r_member_news n;
	struct gw_msg flood = bench_say(&n, NEW, GW_MEMBER_ALIVE, 1), answer = flood;
	struct bench b;

	n.record = verified.record->raw;
	answer.u.member_news.answer = 1;
	begin_among_many(&b, GW_DIAL_ANY);
	b.now += _i == 2 ? GW_MESH_YOUNG : 0;
	bench_hear(&b, NEAR, &answer);
	verified.key = bench_find(&b, GW_ACT_VERIFY_MEMBER, NEAR)->key;
	if (_i == 1)
		bench_hear(&b, NEAR, &flood);
	bench_step(&b, &verified);
	if (_i == 0) {
		ck_assert(!flooded(&b, OTHER_NEAR, NEW));
		bench_hear(&b, NEAR, &flood);
	}
	ck_assert(flooded(&b, OTHER_NEAR, NEW) && bench_sent(&b, OTHER_NEAR, GW_MSG_member_news)->u.member_news.members.v[0].record.n);
	gw_member_record_unref(verified.record);
	bench_end(&b);
}
END_TEST

static int is_compared_with(struct bench *b, gw_host near, gw_host or_near)
{
	return bench_sent(b, near, GW_MSG_table_digest) || bench_sent(b, or_near, GW_MSG_table_digest);
}

/* A few lines from afar may only have been on their way. With many it goes on nearby; and afar again, where that brings nothing. */
START_TEST(a_comparison_that_brings_much_is_followed_by_another)
{
	struct gw_r_member_news n[20];
	struct gw_msg m = {.type = GW_MSG_member_news, .u.member_news = {.members = {.v = n, .n = _i ? 20 : 2}, .answer = 1}};
	struct bench b;

	begin_among_many(&b, GW_DIAL_ANY);
	bench_tick(&b, SECOND / 2);
	for (int i = 0; i < 20; i++)
		(void)bench_say(&n[i], FIRST + i, GW_MEMBER_ALIVE, 1);
	bench_hear(&b, FAR, &m);
	bench_tick(&b, 1);
	ck_assert_int_eq(is_compared_with(&b, NEAR, OTHER_NEAR), _i);
	ck_assert(!bench_sent(&b, FAR, GW_MSG_table_digest));
	bench_tick(&b, 1);
	ck_assert_int_eq(bench_sent(&b, FAR, GW_MSG_table_digest) != NULL, _i);
	bench_tick(&b, 1);
	ck_assert(!bench_sent(&b, FAR, GW_MSG_table_digest) && !is_compared_with(&b, NEAR, OTHER_NEAR));
	bench_end(&b);
}
END_TEST

TCase *mesh_many_case(void)
{
	TCase *t = tcase_create("many");

	tcase_add_loop_test(t, only_where_many_links_cross_are_they_spared, 0, 2);
	tcase_add_test(t, who_hears_one_neighbour_only_wants_all_news);
	tcase_add_test(t, so_does_who_cannot_dial_into_its_region);
	tcase_add_test(t, who_no_longer_wants_to_be_spared_hears_what_it_missed);
	tcase_add_loop_test(t, a_comparison_does_not_end_a_flood, 0, 3);
	tcase_add_loop_test(t, a_comparison_that_brings_much_is_followed_by_another, 0, 2);
	return t;
}
