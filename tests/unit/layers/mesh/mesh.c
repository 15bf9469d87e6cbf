/* The roster, and what one mesh machine says to what it is told. Whole meshes: tests/sim/mesh_test.c. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/num.h"
#include "base/rng.h"
#include "mesh_bench.h"
#include "tests/unit/support/unit.h"

static struct gw_roster_entry *add(struct gw_roster *r, int i, const char *region)
{
	struct gw_member_record *rec = bench_record(i, region, 1);
	struct gw_roster_entry *e = NULL;

	ck_assert_int_eq(gw_roster_add(r, rec, GW_MEMBER_ALIVE, 0, &e), 0);
	gw_member_record_unref(rec);
	return e;
}

static struct gw_roster roster(void)
{
	struct gw_member_record *self = bench_record(0, "here", 1);
	struct gw_roster r;

	ck_assert_int_eq(gw_roster_init(&r, 7, self), 0);
	gw_member_record_unref(self);
	return r;
}

START_TEST(records_are_copied_and_bounded)
{
	char name[66], text[80] = "region";
	struct gw_member_record r = {.name = "a", .region = text, .island = ""}, *out;
	uint8_t big[GW_MEMBER_RAW_MAX + 1] = {0};

	ck_assert_int_eq(gw_member_record_new(&r, &out), 0);
	text[0] = 'X';
	ck_assert_str_eq(out->region, "region");
	ck_assert_ptr_eq(gw_member_record_ref(out), out);
	gw_member_record_unref(out);
	gw_member_record_unref(out);
	gw_member_record_unref(NULL);
	memset(name, 'n', 65);
	name[65] = 0;
	r.name = name;
	ck_assert_int_eq(gw_member_record_new(&r, &out), GW_ELIMIT);
	r.name = "a";
	r.region = "";
	ck_assert_int_eq(gw_member_record_new(&r, &out), GW_EINVAL);
	r.region = "r";
	r.raw = (struct gw_bytes){big, sizeof big};
	ck_assert_int_eq(gw_member_record_new(&r, &out), GW_ELIMIT);
}
END_TEST

START_TEST(roster_gives_handles_once)
{
	struct gw_roster r = roster();
	struct gw_roster_entry *a = add(&r, 1, "here"), *b = add(&r, 2, "there"), *c;
	struct gw_member_record *again = bench_record(1, "here", 1), *thief = bench_record(9, "here", 1);

	ck_assert_uint_eq(a->host, 1);
	ck_assert_uint_eq(a->region, 0);
	ck_assert_uint_eq(b->region, 1);
	ck_assert_str_eq(gw_roster_region_name(&r, 1), "there");
	ck_assert_str_eq(gw_roster_region_name(&r, 7), "");
	ck_assert_int_eq(gw_roster_add(&r, again, GW_MEMBER_ALIVE, 0, &c), GW_EEXIST);
	memcpy(thief->curve, again->curve, 32);
	ck_assert_int_eq(gw_roster_add(&r, thief, GW_MEMBER_ALIVE, 0, &c), GW_EDUPLICATE);
	ck_assert_ptr_eq(gw_roster_find_curve(&r, again->curve), a);
	gw_roster_news(&r, a, GW_HOST_NONE);
	gw_roster_forget(&r, a);
	ck_assert_ptr_null(gw_roster_at(&r, 1));
	ck_assert_uint_eq(r.newest, GW_HOST_NONE);
	ck_assert_int_eq(gw_roster_add(&r, again, GW_MEMBER_ALIVE, 0, &c), 0);
	ck_assert_uint_eq(c->host, 3);
	ck_assert_uint_eq(gw_roster_count(&r), 3);
	gw_member_record_unref(again);
	gw_member_record_unref(thief);
	gw_roster_free(&r);
}
END_TEST

START_TEST(equal_rosters_have_equal_digests)
{
	struct gw_roster a = roster(), b = roster();
	struct gw_roster_entry *e, *f;
	struct gw_member_record *newer = bench_record(2, "moved", 5);

	for (int i = 1; i < 50; i++)
		add(&a, i, "x");
	for (int i = 49; i > 0; i--)
		add(&b, i, "x");
	ck_assert_uint_eq(a.digest, b.digest);
	e = gw_roster_at(&a, 2);
	f = gw_roster_find(&b, e->record->identity);
	gw_roster_set(&a, e, GW_MEMBER_SUSPECT, 0);
	ck_assert_uint_eq(a.digest, b.digest); /* suspicion is no difference */
	gw_roster_set(&a, e, GW_MEMBER_DEAD, 0);
	ck_assert_uint_ne(a.digest, b.digest);
	gw_roster_set(&b, f, GW_MEMBER_DEAD, 0);
	ck_assert_uint_eq(a.digest, b.digest);
	ck_assert_int_eq(gw_roster_set_record(&a, e, newer), 0);
	ck_assert_str_eq(gw_roster_region_name(&a, e->region), "moved");
	ck_assert_uint_ne(a.buckets[gw_roster_bucket(newer->identity)], b.buckets[gw_roster_bucket(newer->identity)]);
	gw_roster_forget(&a, e);
	gw_roster_forget(&b, f);
	ck_assert_uint_eq(a.digest, b.digest);
	ck_assert_mem_eq(a.buckets, b.buckets, sizeof a.buckets);
	gw_member_record_unref(newer);
	gw_roster_free(&a);
	gw_roster_free(&b);
}
END_TEST

START_TEST(roster_is_bounded)
{
	struct gw_roster r = roster();
	struct gw_member_record *one;
	struct gw_roster_entry *e;
	char region[16];

	for (int i = 1; i < GW_MEMBERS_MAX; i++) {
		snprintf(region, sizeof region, "r%d", i < GW_REGIONS_MAX ? i : 1);
		add(&r, i, region);
	}
	one = bench_record(GW_MEMBERS_MAX, "r1", 1);
	ck_assert_int_eq(gw_roster_add(&r, one, GW_MEMBER_ALIVE, 0, &e), GW_ELIMIT);
	gw_roster_forget(&r, gw_roster_at(&r, 5));
	ck_assert_int_eq(gw_roster_add(&r, one, GW_MEMBER_ALIVE, 0, &e), 0);
	gw_member_record_unref(one);
	gw_roster_forget(&r, e);
	one = bench_record(GW_MEMBERS_MAX + 1, "one region too many", 1);
	ck_assert_int_eq(gw_roster_add(&r, one, GW_MEMBER_ALIVE, 0, &e), GW_ELIMIT);
	gw_member_record_unref(one);
	gw_roster_free(&r);
}
END_TEST

/* --- one machine --- */

START_TEST(start_persists_before_it_speaks)
{
	struct bench b;
	struct gw_member_record *self = bench_record(0, "even", 1);
	uint8_t stored[8];
	struct gw_mesh_config c = {.seed = 1, .self = self, .stored = {stored, 8}};
	struct gw_event ev = {.kind = GW_EV_START};

	gw_put_le64(stored, 41);
	gw_actions_init(&b.out);
	ck_assert_int_eq(gw_mesh_new(&c, &b.m), 0);
	b.now = SECOND;
	bench_step(&b, &ev);
	ck_assert_int_eq(b.out.v[0].kind, GW_ACT_PERSIST);
	ck_assert_str_eq(b.out.v[0].slot, "mesh");
	ck_assert_uint_eq(gw_le64(b.out.v[0].data.p), 42);
	gw_member_record_unref(self);
	bench_end(&b);
}
END_TEST

/* A daemon that is killed before it has saved a member's return later tells the others that the member has left. */
START_TEST(a_small_mesh_saves_its_members_without_delay)
{
	ck_assert_uint_le(gw_mesh_keep_at(SECOND, 4), SECOND + SECOND / 20);
	ck_assert_uint_ge(gw_mesh_keep_at(SECOND, 100), 2 * SECOND);
}
END_TEST

START_TEST(the_dead_of_a_former_life_come_back)
{
	struct gw_member_record *v[4];
	struct gw_mesh_config c = {
		.seed = 3, .bootstrap = v + 1, .bootstrap_count = 1, .bootstrap_dead = 1, .bootstrap_left = 1};
	struct gw_event ev = {.kind = GW_EV_START};
	const struct gw_roster *r;
	struct gw_r_member_news n;
	struct gw_msg m = bench_say(&n, 2, GW_MEMBER_ALIVE, 1);
	struct gw_member_record *kept[3];
	struct gw_mesh_kinds k;
	struct bench b = {.now = SECOND};

	for (int i = 0; i < 4; i++)
		v[i] = bench_record(i, "even", 1);
	c.self = v[0];
	gw_actions_init(&b.out);
	ck_assert_int_eq(gw_mesh_new(&c, &b.m), 0);
	for (int i = 0; i < 4; i++)
		gw_member_record_unref(v[i]);
	r = gw_mesh_roster(b.m);
	ck_assert_int_eq(gw_roster_at(r, 1)->state, GW_MEMBER_ALIVE);
	ck_assert_int_eq(gw_roster_at(r, 2)->state, GW_MEMBER_DEAD);
	ck_assert_int_eq(gw_roster_at(r, 3)->state, GW_MEMBER_LEFT);
	bench_step(&b, &ev);
	ck_assert_int_eq(gw_roster_is_in(gw_roster_at(r, 1)), 1);
	ck_assert_int_eq(gw_roster_is_in(gw_roster_at(r, 2)), 0);
	/* They are kept as what they are, until there is nobody else to begin with. */
	k = gw_mesh_known(b.m, kept, 3);
	ck_assert(k.in == 1 && k.dead == 1 && k.left == 1);
	for (gw_host h = 1; h <= 3; h++)
		ck_assert_ptr_eq(kept[h - 1], gw_roster_at(r, h)->record);
	k = gw_mesh_known(b.m, kept, 2);
	ck_assert(k.in == 1 && k.dead == 1 && k.left == 0);
	gw_put_le32(n.identity, 1);
	n.state = GW_MEMBER_LEFT;
	bench_hear(&b, 1, &m);
	k = gw_mesh_known(b.m, kept, 3);
	ck_assert(k.in == 3 && k.dead == 0 && k.left == 0);
	n.state = GW_MEMBER_ALIVE;
	/* Both are known, so both are heard when they come. */
	for (ev.host = 2; ev.host <= 3; ev.host++) {
		ev.kind = GW_EV_LINK_UP;
		bench_step(&b, &ev);
		gw_put_le32(n.identity, ev.host);
		bench_hear(&b, ev.host, &m);
		ck_assert_ptr_nonnull(bench_told(&b, GW_EV_MEMBER_UP));
		ck_assert_uint_eq(bench_told(&b, GW_EV_MEMBER_UP)->host, ev.host);
		ck_assert_int_eq(gw_roster_is_in(gw_roster_at(r, ev.host)), 1);
	}
	bench_end(&b);
}
END_TEST

START_TEST(accused_refutes)
{
	struct gw_r_member_news n;
	struct gw_msg m = bench_say(&n, 0, GW_MEMBER_SUSPECT, 1);
	const struct gw_msg *answer;
	struct bench b;

	bench_begin(&b, 4);
	bench_hear(&b, 1, &m);
	ck_assert_ptr_nonnull(bench_find(&b, GW_ACT_PERSIST, GW_HOST_NONE));
	ck_assert(bench_find(&b, GW_ACT_PERSIST, GW_HOST_NONE) < bench_find(&b, GW_ACT_SEND, GW_HOST_NONE));
	for (gw_host h = 1; h <= 4; h++) {
		answer = bench_sent(&b, h, GW_MSG_member_news);
		ck_assert_ptr_nonnull(answer);
		ck_assert_uint_eq(answer->u.member_news.members.v[0].incarnation, 2);
		ck_assert_uint_eq(answer->u.member_news.members.v[0].state, GW_MEMBER_ALIVE);
	}
	bench_hear(&b, 2, &m); /* old by now */
	ck_assert_ptr_null(bench_find(&b, GW_ACT_PERSIST, GW_HOST_NONE));
	bench_end(&b);
}
END_TEST

START_TEST(silence_is_probed_witnessed_and_accused)
{
	struct gw_msg peers = {.type = GW_MSG_neighbours}, no = {.type = GW_MSG_probe_reply};
	struct gw_r_member_id ids[1] = {{{0}}};
	const struct gw_msg *q = NULL;
	struct gw_msg ack = {.type = GW_MSG_ack};
	int pinged = 0, asked = 0, suspected = 0, dead = 0;
	struct bench b;

	bench_begin(&b, 4);
	gw_put_le32(ids[0].identity, 2);
	peers.u.neighbours.hosts.v = ids;
	peers.u.neighbours.hosts.n = 1;
	bench_hear(&b, 1, &peers); /* host 1 has host 2 as its neighbour */
	for (int i = 0; i < 60 && !dead; i++) {
		bench_tick(&b, SECOND / 2);
		pinged |= bench_sent(&b, 1, GW_MSG_ping) != NULL;
		suspected |= bench_told(&b, GW_EV_MEMBER_SUSPECT) != NULL;
		dead |= bench_told(&b, GW_EV_MEMBER_DOWN) != NULL;
		q = bench_sent(&b, 2, GW_MSG_probe_request);
		if (q) {
			ck_assert(pinged && !suspected);
			asked = 1;
			no.u.probe_reply.seq = q->u.probe_request.seq;
			memcpy(no.u.probe_reply.identity, q->u.probe_request.identity, 32);
			for (gw_host h = 2; h <= 4; h++)
				bench_hear(&b, h, &no);
		}
		for (gw_host h = 2; h <= 4; h++)
			bench_hear(&b, h, &ack);
	}
	ck_assert(pinged && asked && suspected && dead);
	ck_assert_uint_gt(b.now, 12 * SECOND);
	ck_assert_uint_lt(b.now, 20 * SECOND);
	ck_assert_uint_eq(gw_mesh_local_health(b.m), 0); /* the witnesses answered */
	bench_end(&b);
}
END_TEST

START_TEST(who_hears_from_nobody_accuses_nobody)
{
	struct bench b;

	bench_begin(&b, 4);
	for (int i = 0; i < 120; i++) {
		bench_tick(&b, SECOND / 2);
		ck_assert_ptr_null(bench_told(&b, GW_EV_MEMBER_SUSPECT));
	}
	bench_end(&b);
}
END_TEST

START_TEST(starved_host_forgives)
{
	struct bench b;

	bench_begin(&b, 4);
	bench_tick(&b, SECOND / 2);
	bench_tick(&b, 30 * SECOND);
	for (int i = 0; i < 3; i++) {
		ck_assert_ptr_null(bench_sent(&b, 1, GW_MSG_ping));
		bench_tick(&b, SECOND / 4);
	}
	ck_assert_uint_eq(gw_mesh_local_health(b.m), 1);
	bench_end(&b);
}
END_TEST

/* How long host 1 can be silent until it is suspected. */
static uint64_t patience(int starved)
{
	struct gw_msg ack = {.type = GW_MSG_ack};
	uint64_t began;
	struct bench b;

	bench_begin(&b, 4);
	if (starved)
		bench_tick(&b, 30 * SECOND);
	bench_hear(&b, 1, &ack);
	for (began = b.now; !bench_told(&b, GW_EV_MEMBER_SUSPECT); bench_tick(&b, SECOND / 4)) {
		ck_assert_uint_lt(b.now - began, 20 * SECOND);
		for (gw_host h = 2; h <= 4; h++)
			bench_hear(&b, h, &ack);
	}
	bench_end(&b);
	return b.now - began;
}

START_TEST(who_was_starved_accuses_later)
{
	ck_assert_uint_ge(patience(1), patience(0) + 3 * SECOND / 2);
}
END_TEST

/* A message holds 512 lines: of a table that differs in 700 each comparison brings a part, and in the end all have come. */
START_TEST(a_comparison_has_a_bound)
{
	static const uint8_t digests[64 * 8] = {1};
	struct gw_msg m = {.type = GW_MSG_table_buckets, .u.table_buckets.digests = {digests, sizeof digests}};
	struct gw_event ev = {.kind = GW_EV_MEMBER_RECORD, .host = GW_HOST_NONE};
	uint64_t seen = 0;
	struct bench b;

	bench_begin(&b, 4);
	for (int i = 10; i < 700; i++) {
		ev.record = bench_record(i, "odd", 1);
		gw_put_le32(ev.record->identity, (uint32_t)i * 0x9e3779b1u); /* over all buckets */
		bench_step(&b, &ev);
		gw_member_record_unref(ev.record);
	}
	for (int i = 0; i < 50; i++) {
		const struct gw_m_table_lines *l;

		bench_hear(&b, 1, &m);
		l = &bench_sent(&b, 1, GW_MSG_table_lines)->u.table_lines;
		ck_assert_uint_le(l->lines.n, 512);
		ck_assert_uint_gt(l->lines.n, 300);
		seen |= l->buckets;
	}
	ck_assert_uint_eq(seen, UINT64_MAX);
	bench_end(&b);
}
END_TEST

START_TEST(records_are_verified_before_they_count)
{
	struct gw_r_member_news n;
	struct gw_msg m = bench_say(&n, 77, GW_MEMBER_ALIVE, 4);
	struct gw_member_record *r = bench_record(77, "odd", 3);
	struct gw_event answer = {.kind = GW_EV_REFUSED, .host = 1, .err = GW_ESIGNATURE};
	struct bench b;

	bench_begin(&b, 4);
	bench_hear(&b, 1, &m); /* unknown, and no record: it is asked for */
	ck_assert_ptr_nonnull(bench_sent(&b, 1, GW_MSG_member_ask));
	n.record = r->raw;
	bench_hear(&b, 1, &m);
	ck_assert_ptr_nonnull(bench_find(&b, GW_ACT_VERIFY_MEMBER, 1));
	ck_assert_ptr_null(bench_told(&b, GW_EV_MEMBER_UP));
	answer.key = bench_find(&b, GW_ACT_VERIFY_MEMBER, 1)->key;
	bench_hear(&b, 2, &m); /* under way already */
	ck_assert_ptr_null(bench_find(&b, GW_ACT_VERIFY_MEMBER, GW_HOST_NONE));
	bench_step(&b, &answer);
	ck_assert_ptr_null(gw_roster_find(gw_mesh_roster(b.m), r->identity));
	bench_hear(&b, 2, &m);
	answer.kind = GW_EV_MEMBER_RECORD;
	answer.record = r;
	bench_step(&b, &answer); /* an answer to the old question */
	ck_assert_uint_eq(gw_roster_find(gw_mesh_roster(b.m), r->identity)->incarnation, 0);
	answer.key = 0;
	bench_end(&b);
	gw_member_record_unref(r);
}
END_TEST

START_TEST(membership_ends_with_its_record)
{
	struct gw_member_record r = {.stamp_ns = 5,
				     .expires_ns = 100 * SECOND,
				     .dial = GW_DIAL_ANY,
				     .name = "n",
				     .region = "even",
				     .island = ""},
				*short_lived, *renewed;
	struct gw_event ev = {.kind = GW_EV_MEMBER_RECORD, .host = GW_HOST_NONE};
	const struct gw_roster_entry *e;
	struct gw_r_member_news n;
	struct gw_msg m = bench_say(&n, 50, GW_MEMBER_ALIVE, 9);
	struct bench b;
	int down = 0;

	bench_begin(&b, 2);
	gw_put_le32(r.identity, 50);
	gw_put_le32(r.curve, 50);
	ck_assert_int_eq(gw_member_record_new(&r, &short_lived), 0);
	r.stamp_ns = 6;
	r.expires_ns = UINT64_MAX;
	ck_assert_int_eq(gw_member_record_new(&r, &renewed), 0);
	ev.record = short_lived;
	bench_step(&b, &ev);
	ck_assert_ptr_nonnull(bench_told(&b, GW_EV_MEMBER_UP));
	e = gw_roster_find(gw_mesh_roster(b.m), r.identity);
	for (int i = 0; i < 400 && !down; i++) {
		bench_tick(&b, SECOND / 2);
		down = bench_told(&b, GW_EV_MEMBER_DOWN) != NULL && bench_told(&b, GW_EV_MEMBER_DOWN)->host == e->host;
	}
	ck_assert(down);
	ck_assert_int_eq(e->state, GW_MEMBER_LEFT);
	bench_hear(&b, 1, &m); /* being alive is not enough */
	ck_assert_int_eq(e->state, GW_MEMBER_LEFT);
	bench_step(&b, &ev); /* nor is the old record */
	ck_assert_int_eq(e->state, GW_MEMBER_LEFT);
	ev.record = renewed;
	bench_step(&b, &ev);
	bench_hear(&b, 1, &m);
	ck_assert_int_eq(e->state, GW_MEMBER_ALIVE);
	gw_member_record_unref(short_lived);
	gw_member_record_unref(renewed);
	bench_end(&b);
}
END_TEST

START_TEST(a_host_that_sends_forgeries_is_left_alone)
{
	struct gw_r_member_news n;
	struct gw_msg m = bench_say(&n, 77, GW_MEMBER_ALIVE, 4);
	struct gw_event answer = {.kind = GW_EV_REFUSED, .host = 1, .err = GW_ESIGNATURE};
	struct bench b;
	int named = 0;

	bench_begin(&b, 4);
	n.record = (struct gw_bytes){(const uint8_t *)"forged", 6};
	for (int i = 0; i < 3; i++) {
		bench_hear(&b, 1, &m);
		answer.key = bench_find(&b, GW_ACT_VERIFY_MEMBER, 1)->key;
		bench_step(&b, &answer);
		named |= bench_find(&b, GW_ACT_LOG, 1) != NULL;
	}
	ck_assert(named);
	ck_assert_ptr_nonnull(bench_find(&b, GW_ACT_DISCONNECT, 1));
	bench_end(&b);
}
END_TEST

START_TEST(who_was_turned_down_asks_again_a_minute_later)
{
	const struct gw_msg m = {.type = GW_MSG_link_answer, .u.link_answer.accepted = 0};
	const struct gw_msg *hello;
	struct bench b;
	int waited = 0;

	bench_begin(&b, 1);
	bench_hear(&b, 1, &m);
	do {
		bench_tick(&b, SECOND / 2);
		hello = bench_sent(&b, 1, GW_MSG_link_hello);
	} while (!(hello && hello->u.link_hello.standing) && ++waited < 200);
	ck_assert_int_ge(waited, 118);
	ck_assert_int_le(waited, 122);
	bench_end(&b);
}
END_TEST

START_TEST(what_strangers_say_is_bounded)
{
	struct gw_r_member_news n[64];
	struct gw_msg m = {.type = GW_MSG_member_news};
	size_t verifying = 0;
	struct bench b;

	bench_begin(&b, 4);
	m.u.member_news.members.v = n;
	m.u.member_news.members.n = 64;
	for (int k = 0; k < 100; k++) {
		for (int i = 0; i < 64; i++) {
			bench_say(&n[i], 1000 + 64 * k + i, GW_MEMBER_ALIVE, 1);
			n[i].record = (struct gw_bytes){(const uint8_t *)"x", 1};
		}
		bench_hear(&b, 1, &m);
		for (size_t i = 0; i < b.out.n; i++)
			verifying += b.out.v[i].kind == GW_ACT_VERIFY_MEMBER;
	}
	ck_assert_uint_eq(verifying, GW_MESH_PENDING_MAX);
	ck_assert_uint_eq(gw_roster_count(gw_mesh_roster(b.m)), 5);
	bench_end(&b);
}
END_TEST

START_TEST(odd_statements_do_nothing)
{
	struct gw_r_member_news n;
	struct gw_msg m;
	struct bench b;

	bench_begin(&b, 4);
	m = bench_say(&n, 2, (enum gw_member_state)200, 1);
	bench_hear(&b, 1, &m);
	m = bench_say(&n, 2, GW_MEMBER_DEAD, UINT64_MAX); /* an incarnation out of reach */
	bench_hear(&b, 1, &m);
	ck_assert_int_eq(gw_roster_at(gw_mesh_roster(b.m), 2)->state, GW_MEMBER_ALIVE);
	m = bench_say(&n, 2, GW_MEMBER_DEAD, 1); /* but it was heard a moment ago */
	bench_hear(&b, 1, &m);
	ck_assert_int_eq(gw_roster_at(gw_mesh_roster(b.m), 2)->state, GW_MEMBER_SUSPECT);
	ck_assert_ptr_nonnull(bench_sent(&b, 2, GW_MSG_member_news)); /* and is told */
	bench_end(&b);
}
END_TEST

/* One who says that it saw this host, or one that is new here, at a number that cannot be topped. */
START_TEST(incarnations_stay_in_reach)
{
	struct gw_r_member_news n;
	struct gw_msg m = bench_say(&n, 0, GW_MEMBER_DEAD, UINT64_MAX);
	struct gw_member_record *r = bench_record(77, "odd", 3);
	struct gw_event answer = {.kind = GW_EV_MEMBER_RECORD, .host = 1, .record = r};
	const struct gw_roster_entry *e;
	struct gw_msg hello = {.type = GW_MSG_link_hello};
	uint64_t before = 1;
	struct bench b;

	bench_begin(&b, 4);
	for (int i = 0; i < 100; i++) {
		bench_hear(&b, 1, &m);
		e = gw_roster_at(gw_mesh_roster(b.m), GW_HOST_SELF);
		ck_assert_int_eq(e->state, GW_MEMBER_ALIVE);
		ck_assert_uint_gt(e->incarnation, before);
		ck_assert_uint_lt(e->incarnation - before, UINT64_C(1) << 32); /* the others take it */
		before = e->incarnation;
	}
	m = bench_say(&n, 77, GW_MEMBER_DEAD, UINT64_MAX);
	n.record = r->raw;
	bench_hear(&b, 1, &m);
	answer.key = bench_find(&b, GW_ACT_VERIFY_MEMBER, 1)->key;
	bench_step(&b, &answer);
	e = gw_roster_find(gw_mesh_roster(b.m), r->identity);
	ck_assert_int_eq(e->state, GW_MEMBER_ALIVE);
	ck_assert_uint_eq(e->incarnation, 0);
	/* What a host says of itself counts, however far it was driven. */
	hello.u.link_hello.incarnation = UINT64_C(5) << 32;
	bench_hear(&b, 2, &hello);
	ck_assert_uint_eq(gw_roster_at(gw_mesh_roster(b.m), 2)->incarnation, UINT64_C(5) << 32);
	gw_member_record_unref(r);
	bench_end(&b);
}
END_TEST

START_TEST(a_link_begins_with_the_level_of_the_limits)
{
	struct bench b;

	bench_begin(&b, 4);
	ck_assert_uint_eq(bench_sent(&b, 4, GW_MSG_link_hello)->u.link_hello.level, GW_WIRE_LEVEL);
	bench_end(&b);
}
END_TEST

START_TEST(who_is_heard_is_not_gone_by_the_word_of_others)
{
	struct gw_r_member_news n;
	struct gw_msg m = bench_say(&n, 2, GW_MEMBER_LEFT, 1), hello = {.type = GW_MSG_link_hello, .u.link_hello = {1, 1, GW_WIRE_LEVEL}};
	struct bench b;

	bench_begin(&b, 4);
	bench_hear(&b, 2, &hello);
	bench_hear(&b, 1, &m);
	ck_assert_int_eq(gw_roster_at(gw_mesh_roster(b.m), 2)->state, GW_MEMBER_ALIVE);
	ck_assert_ptr_nonnull(bench_sent(&b, 2, GW_MSG_member_news)); /* it can say that it is there */
	m.u.member_news.members.v[0].state = GW_MEMBER_SUSPECT;
	bench_tick(&b, SECOND / 2);
	bench_hear(&b, 3, &m);
	ck_assert_int_eq(gw_roster_at(gw_mesh_roster(b.m), 2)->state, GW_MEMBER_ALIVE);
	ck_assert_uint_eq(bench_sent(&b, 2, GW_MSG_member_news)->u.member_news.members.v[0].state, GW_MEMBER_SUSPECT);
	m = bench_say(&n, 2, GW_MEMBER_LEFT, 1);
	bench_hear(&b, 2, &m);
	ck_assert_int_eq(gw_roster_at(gw_mesh_roster(b.m), 2)->state, GW_MEMBER_LEFT);
	bench_end(&b);
}
END_TEST

START_TEST(old_records_are_nobodys_fault)
{
	const int errs[] = {GW_EEXPIRED, GW_EREVOKED, GW_EAGAIN, GW_ENOMEM, GW_EINTR};
	struct gw_r_member_news n;
	struct gw_msg m = bench_say(&n, 77, GW_MEMBER_ALIVE, 4);
	struct gw_event answer = {.kind = GW_EV_REFUSED, .host = 1};
	struct bench b;

	bench_begin(&b, 4);
	n.record = (struct gw_bytes){(const uint8_t *)"expired", 7};
	for (size_t i = 0; i < 10; i++) {
		bench_hear(&b, 1, &m);
		answer.key = bench_find(&b, GW_ACT_VERIFY_MEMBER, 1)->key;
		answer.err = errs[i % 5];
		bench_step(&b, &answer);
		ck_assert_ptr_null(bench_find(&b, GW_ACT_LOG, 1));
		ck_assert_ptr_null(bench_find(&b, GW_ACT_DISCONNECT, 1));
	}
	bench_end(&b);
}
END_TEST

/* Any message in any order from anybody: sound state, bounded actions. Run under sanitizers. */
START_TEST(noise)
{
	struct gw_r_member_news n[64];
	struct gw_r_member_line lines[64];
	uint8_t digests[512] = {1};
	struct gw_rng rng;
	struct bench b;

	gw_rng_init(&rng, 5);
	bench_begin(&b, 6);
	for (int k = 0; k < 20000; k++) {
		struct gw_msg m = {.type = (enum gw_msg_type)(1 + gw_rng_below(&rng, 12))};
		gw_host from = (gw_host)gw_rng_below(&rng, 9);

		for (int i = 0; i < 64; i++) {
			bench_say(&n[i], (int)gw_rng_below(&rng, 9), (enum gw_member_state)gw_rng_below(&rng, 5),
				  gw_rng_below(&rng, 6));
			memcpy(lines[i].identity, n[i].identity, 32);
			lines[i].state = n[i].state;
			lines[i].incarnation = n[i].incarnation;
			lines[i].stamp = gw_rng_below(&rng, 3);
		}
		switch ((int)m.type) {
		case GW_MSG_member_news:
			m.u.member_news.members.v = n;
			m.u.member_news.members.n = gw_rng_below(&rng, 65);
			break;
		case GW_MSG_table_lines:
			m.u.table_lines.buckets = gw_rng_u64(&rng);
			m.u.table_lines.lines.v = lines;
			m.u.table_lines.lines.n = gw_rng_below(&rng, 65);
			break;
		case GW_MSG_table_buckets:
			m.u.table_buckets.digests = (struct gw_bytes){digests, gw_rng_below(&rng, 2) ? 512 : 100};
			break;
		case GW_MSG_probe_request:
		case GW_MSG_probe_reply:
			memcpy(m.u.probe_reply.identity, n[0].identity, 32);
			break;
		case GW_MSG_link_hello:
			m.u.link_hello.standing = (uint8_t)gw_rng_below(&rng, 2);
			m.u.link_hello.incarnation = gw_rng_below(&rng, 5);
			break;
		default:
			break;
		}
		bench_hear(&b, from, &m);
		ck_assert_uint_lt(b.out.n, 1000);
		if (gw_rng_below(&rng, 4) == 0) {
			struct gw_event ev = {.kind = gw_rng_below(&rng, 2) ? GW_EV_LINK_UP : GW_EV_LINK_DOWN};

			ev.host = 1 + (gw_host)gw_rng_below(&rng, 8);
			bench_step(&b, &ev);
		}
		if (gw_rng_below(&rng, 3) == 0)
			bench_tick(&b, gw_rng_below(&rng, SECOND));
	}
	ck_assert_uint_eq(gw_roster_count(gw_mesh_roster(b.m)), 7);
	bench_end(&b);
}
END_TEST

static Suite *suite(void)
{
	Suite *s = suite_create("mesh");
	TCase *t = tcase_create("all");

	tcase_add_test(t, records_are_copied_and_bounded);
	tcase_add_test(t, roster_gives_handles_once);
	tcase_add_test(t, equal_rosters_have_equal_digests);
	tcase_add_test(t, roster_is_bounded);
	tcase_add_test(t, start_persists_before_it_speaks);
	tcase_add_test(t, a_small_mesh_saves_its_members_without_delay);
	tcase_add_test(t, the_dead_of_a_former_life_come_back);
	tcase_add_test(t, accused_refutes);
	tcase_add_test(t, silence_is_probed_witnessed_and_accused);
	tcase_add_test(t, who_hears_from_nobody_accuses_nobody);
	tcase_add_test(t, starved_host_forgives);
	tcase_add_test(t, who_was_starved_accuses_later);
	tcase_add_test(t, a_comparison_has_a_bound);
	tcase_add_test(t, records_are_verified_before_they_count);
	tcase_add_test(t, membership_ends_with_its_record);
	tcase_add_test(t, a_host_that_sends_forgeries_is_left_alone);
	tcase_add_test(t, who_was_turned_down_asks_again_a_minute_later);
	tcase_add_test(t, what_strangers_say_is_bounded);
	tcase_add_test(t, odd_statements_do_nothing);
	tcase_add_test(t, incarnations_stay_in_reach);
	tcase_add_test(t, a_link_begins_with_the_level_of_the_limits);
	tcase_add_test(t, who_is_heard_is_not_gone_by_the_word_of_others);
	tcase_add_test(t, old_records_are_nobodys_fault);
	tcase_add_test(t, noise);
	suite_add_tcase(s, t);
	suite_add_tcase(s, mesh_churn_case());
	suite_add_tcase(s, mesh_clones_case());
	suite_add_tcase(s, mesh_many_case());
	suite_add_tcase(s, mesh_notices_case());
	return s;
}

UNIT_MAIN(suite)
