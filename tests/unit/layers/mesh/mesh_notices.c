/* Notices go round, and who is out stays out. */
#include <stdlib.h>

#include "base/num.h"
#include "mesh_bench.h"
#include "tests/unit/support/trust_fixture.h"

static struct fixture fix;

/* The fixture's admission key puts out host i of the bench; into the set, as the owner does. */
static struct blob revoke(struct gw_notices *set, int i)
{
	struct gw_notice n = {.kind = GW_NOTICE_REVOCATION};
	struct gw_revocation *v = &n.u.revocation;
	struct gw_wr w;
	struct blob b;

	v->what = GW_REVOKED_HOST;
	v->created_ns = NOW_NS;
	v->expires_ns = NOW_NS + DAY_NS;
	gw_put_le32(v->key, (uint32_t)i);
	gw_wr_init(&w, 1024);
	ck_assert_int_eq(gw_revocation_sign(v, fix.admission.sk, &w, NULL), 0);
	ck_assert_int_eq(gw_wr_take(&w, &b.p, &b.n), 0);
	ck_assert_int_eq(gw_notices_add(set, &n, (struct gw_bytes){b.p, b.n}, NULL), 0);
	return b;
}

static struct gw_notices *notices(void)
{
	struct gw_notices *set;

	ck_assert_int_eq(gw_notices_new(&set, &fix.root, (struct gw_bytes){fix.root_bytes.p, fix.root_bytes.n}), 0);
	return set;
}

static size_t count_sent(const struct bench *b, enum gw_msg_type type)
{
	size_t n = 0;

	for (size_t i = 0; i < b->out.n; i++)
		n += b->out.v[i].kind == GW_ACT_SEND && b->out.v[i].msg->type == type;
	return n;
}

START_TEST(notices_are_verified_and_passed_on_once)
{
	struct gw_notices *set, *other;
	struct gw_event ev = {.kind = GW_EV_NOTICE, .host = 1};
	struct gw_msg m = {.type = GW_MSG_notice};
	struct blob v;
	struct bench b;

	fixture_make(&fix);
	set = notices();
	other = notices();
	v = revoke(other, 3);
	bench_begin_with(&b, 4, set);
	m.u.notice.signed_bytes = ev.raw = (struct gw_bytes){v.p, v.n};
	bench_hear(&b, 1, &m);
	ck_assert_ptr_nonnull(bench_find(&b, GW_ACT_VERIFY_NOTICE, 1));
	ck_assert_uint_eq(count_sent(&b, GW_MSG_notice), 0);
	bench_step(&b, &ev);
	ck_assert_ptr_null(bench_sent(&b, 1, GW_MSG_notice)); /* it knows */
	ck_assert_uint_eq(count_sent(&b, GW_MSG_notice), 3);
	ev.host = 2;
	bench_step(&b, &ev);
	ck_assert_uint_eq(count_sent(&b, GW_MSG_notice), 0);
	bench_hear(&b, 2, &m);
	ck_assert_ptr_null(bench_find(&b, GW_ACT_VERIFY_NOTICE, GW_HOST_NONE));
	bench_end(&b);
	free(v.p);
	gw_notices_free(set);
	gw_notices_free(other);
	fixture_free(&fix);
}
END_TEST

START_TEST(a_host_that_was_away_hears_what_it_missed)
{
	struct gw_notices *here, *there;
	struct gw_msg digest = {.type = GW_MSG_table_digest}, list;
	struct blob mine, theirs;
	struct bench b;

	fixture_make(&fix);
	here = notices();
	there = notices();
	mine = revoke(here, 3);
	theirs = revoke(there, 4);
	bench_begin_with(&b, 2, here);
	digest.u.table_digest.count = 3;
	digest.u.table_digest.digest = gw_mesh_roster(b.m)->digest;
	digest.u.table_digest.notices = gw_notices_digest(here);
	bench_hear(&b, 1, &digest);
	ck_assert_ptr_null(bench_sent(&b, 1, GW_MSG_notice_list)); /* equal */
	digest.u.table_digest.notices = gw_notices_digest(there);
	bench_hear(&b, 1, &digest);
	ck_assert_ptr_nonnull(bench_sent(&b, 1, GW_MSG_notice_list));
	/* The other's list, as it would send it: ours goes there, and theirs is asked for by our list. */
	list = *bench_sent(&b, 1, GW_MSG_notice_list);
	{
		uint8_t id[8];
		uint64_t n;

		(void)gw_notices_at(there, 0, &n);
		gw_put_le64(id, n);
		list.u.notice_list.ids = (struct gw_bytes){id, 8};
		bench_hear(&b, 1, &list);
	}
	ck_assert_ptr_nonnull(bench_sent(&b, 1, GW_MSG_notice));
	ck_assert_mem_eq(bench_sent(&b, 1, GW_MSG_notice)->u.notice.signed_bytes.p, mine.p, mine.n);
	ck_assert_int_eq(bench_sent(&b, 1, GW_MSG_notice_list)->u.notice_list.answer, 1);
	bench_end(&b);
	free(mine.p);
	free(theirs.p);
	gw_notices_free(here);
	gw_notices_free(there);
	fixture_free(&fix);
}
END_TEST

START_TEST(who_is_out_stays_out)
{
	struct gw_event out = {.kind = GW_EV_MEMBER_OUT};
	struct gw_r_member_news n;
	struct gw_msg m = bench_say(&n, 2, GW_MEMBER_ALIVE, 9);
	struct bench b;

	bench_begin(&b, 4);
	out.identity = n.identity;
	bench_step(&b, &out);
	ck_assert_ptr_nonnull(bench_told(&b, GW_EV_MEMBER_DOWN));
	bench_hear(&b, 1, &m); /* others that have not heard of it */
	ck_assert_ptr_null(bench_told(&b, GW_EV_MEMBER_UP));
	bench_hear(&b, 2, &m);
	bench_tick(&b, SECOND / 2);
	ck_assert_ptr_null(gw_roster_find(gw_mesh_roster(b.m), n.identity));
	bench_hear(&b, 1, &m); /* now unknown: its record is asked for, and would not verify */
	ck_assert_ptr_nonnull(bench_sent(&b, 1, GW_MSG_member_ask));
	for (int i = 0; i < 60; i++)
		bench_tick(&b, SECOND / 2);
	bench_end(&b);
}
END_TEST

TCase *mesh_notices_case(void)
{
	TCase *t = tcase_create("notices");

	tcase_add_test(t, notices_are_verified_and_passed_on_once);
	tcase_add_test(t, a_host_that_was_away_hears_what_it_missed);
	tcase_add_test(t, who_is_out_stays_out);
	return t;
}
