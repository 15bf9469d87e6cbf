#include <stdlib.h>
#include <string.h>

#include "base/err.h"
#include "trust/notices.h"
#include "trust_tests.h"

static struct gw_notices *set;

static void begin(void)
{
	ck_assert_int_eq(gw_notices_new(&set, &fix.root, (struct gw_bytes){fix.root_bytes.p, fix.root_bytes.n}), 0);
}

static struct blob revocation(enum gw_revoked what, const uint8_t key[32], const struct gw_key *signer)
{
	struct gw_revocation v = {.what = what, .created_ns = NOW_NS, .expires_ns = NOW_NS + 100 * DAY_NS};
	struct gw_wr w;
	struct blob b;

	memcpy(v.key, key, 32);
	gw_wr_init(&w, 1024);
	ck_assert_int_eq(gw_revocation_sign(&v, signer->sk, &w, NULL), 0);
	ck_assert_int_eq(gw_wr_take(&w, &b.p, &b.n), 0);
	ck_assert_uint_eq(b.n, GW_REVOCATION_BYTES);
	return b;
}

/* As a host does that hears it. */
static int tell(struct blob b)
{
	struct gw_notice n;
	int err = gw_notice_open(gw_notices_root(set), NOW_NS, b.p, b.n, &n, NULL);

	return err ? err : gw_notices_add(set, &n, (struct gw_bytes){b.p, b.n}, NULL);
}

static int revoke(enum gw_revoked what, const uint8_t key[32])
{
	struct blob b = revocation(what, key, &fix.admission);
	int err = tell(b);

	free(b.p);
	return err;
}

/* A member of the fixture's token, certified at that time. */
static struct gw_member member(const struct gw_key *host, uint64_t issued_ns)
{
	struct gw_member m = {.name = "other", .stamp_ns = NOW_NS}, out;
	struct gw_wr w;

	gw_wr_init(&w, GW_MEMBER_MAX);
	ck_assert_int_eq(gw_token_join(&fix.token, &fix.root, host, issued_ns, &m, &w, NULL), 0);
	ck_assert_int_eq(gw_member_open(&fix.root, NOW_NS, w.p, w.n, &out, NULL), 0);
	gw_wr_free(&w);
	return out;
}

static int allowed(const struct gw_member *m)
{
	struct gw_standing s = gw_standing_of(m);

	return gw_notices_allow(set, &s, NULL);
}

static int allowed_anew(const struct gw_member *m)
{
	struct gw_standing s = gw_standing_of(m);

	return gw_notices_allow_join(set, &s, NULL);
}

START_TEST(a_revoked_host_is_out_by_any_certificate)
{
	struct gw_key other;
	struct gw_member m, again;

	begin();
	fixture_key(&other, GW_KEY_HOST, 0x70);
	m = member(&other, NOW_NS);
	ck_assert_int_eq(allowed(&fix.member), 0);
	ck_assert_int_eq(revoke(GW_REVOKED_HOST, fix.host.pk), 0);
	ck_assert_int_eq(revoke(GW_REVOKED_HOST, fix.host.pk), GW_EEXIST);
	ck_assert_int_eq(allowed(&fix.member), GW_EREVOKED);
	again = member(&fix.host, NOW_NS + SECOND_NS);
	ck_assert_int_eq(allowed(&again), GW_EREVOKED);
	ck_assert_int_eq(allowed_anew(&again), GW_EREVOKED);
	ck_assert_int_eq(allowed(&m), 0); /* others of its token stay */
	gw_notices_free(set);
}
END_TEST

START_TEST(a_revoked_token_lets_nobody_in)
{
	struct gw_key other;
	struct gw_member before, after;

	begin();
	fixture_key(&other, GW_KEY_HOST, 0x70);
	before = member(&other, NOW_NS - SECOND_NS);
	after = member(&other, NOW_NS + SECOND_NS);
	ck_assert_int_eq(revoke(GW_REVOKED_TOKEN, fix.delegated.pk), 0);
	ck_assert_int_eq(allowed(&before), 0);
	ck_assert_int_eq(allowed_anew(&before), GW_EREVOKED);
	ck_assert_int_eq(allowed(&after), GW_EREVOKED); /* not by way of an accomplice either */
	ck_assert_int_eq(revoke(GW_REVOKED_ALL, fix.delegated.pk), 0);
	ck_assert_int_eq(allowed(&before), GW_EREVOKED);
	gw_notices_free(set);
}
END_TEST

static int open_notice(const void *p, size_t n, struct gw_diag *why)
{
	struct gw_notice out;

	return gw_notice_open(&fix.root, NOW_NS, p, n, &out, why);
}

START_TEST(only_admission_keys_revoke)
{
	struct blob good = revocation(GW_REVOKED_HOST, fix.host.pk, &fix.admission),
		    bad = revocation(GW_REVOKED_HOST, fix.host.pk, &fix.release),
		    theirs = revocation(GW_REVOKED_HOST, fix.host.pk, &fix.delegated);
	struct gw_notice out;

	every_change_is_refused(good, open_notice, "refused");
	ck_assert_int_eq(open_notice(bad.p, bad.n, NULL), GW_EUNTRUSTED);
	ck_assert_int_eq(open_notice(theirs.p, theirs.n, NULL), GW_EUNTRUSTED);
	ck_assert_int_eq(gw_notice_open(&fix.root, NOW_NS + 100 * DAY_NS, good.p, good.n, &out, NULL), GW_EEXPIRED);
	ck_assert_int_eq(open_notice(fix.delegation_bytes.p, fix.delegation_bytes.n, NULL), GW_EMALFORMED); /* a token's */
	ck_assert_int_ne(open_notice(fix.head_bytes.p, fix.head_bytes.n, NULL), 0);
	free(good.p);
	free(bad.p);
	free(theirs.p);
}
END_TEST

START_TEST(a_new_root_takes_the_place_of_the_old)
{
	const struct gw_key *signers[] = {&fix.root_keys[0], &fix.root_keys[1], &fix.new_root_key};
	const struct gw_root *first;
	struct gw_root third = fix.root2;
	struct gw_bytes roots[4];
	struct blob b;

	begin();
	first = gw_notices_root(set);
	ck_assert_int_eq(revoke(GW_REVOKED_TOKEN, fix.delegated.pk), 0);
	ck_assert_int_eq(tell(fix.root2_bytes), 0);
	ck_assert_uint_eq(gw_notices_root(set)->version, 2);
	ck_assert_uint_eq(first->version, 1); /* who reads it still may */
	ck_assert_int_eq(tell(fix.root2_bytes), GW_EROLLBACK);
	ck_assert_int_eq(tell(fix.root_bytes), GW_EROLLBACK);
	ck_assert_int_eq(allowed(&fix.member), 0);
	ck_assert_uint_eq(gw_notices_roots(set, 1, roots, 4), 1);
	ck_assert_uint_eq(gw_notices_roots(set, 0, roots, 4), 2);
	/* Without the admission key: what it admitted and what it revoked end together. */
	third.version = third.epoch = 3;
	memcpy(third.admissions[0].pk, fix.stranger.pk, 32);
	b = fixture_root(&third, signers, 3);
	ck_assert_int_eq(tell(b), 0);
	ck_assert_int_eq(allowed(&fix.member), GW_EUNTRUSTED);
	ck_assert_uint_eq(gw_notices_count(set), 0);
	free(b.p);
	gw_notices_free(set);
}
END_TEST

START_TEST(what_was_told_is_kept)
{
	struct gw_notices *before;
	uint64_t id;
	struct gw_wr w;

	begin();
	ck_assert_int_eq(tell(fix.root2_bytes), 0);
	for (uint8_t i = 0; i < 40; i++) {
		struct gw_key k;

		fixture_key(&k, GW_KEY_HOST, i);
		ck_assert_int_eq(revoke(GW_REVOKED_HOST, k.pk), 0);
	}
	gw_wr_init(&w, GW_NOTICES_BYTES_MAX);
	ck_assert_int_eq(gw_notices_write(set, &w), 0);
	before = set;
	begin();
	ck_assert_uint_ne(gw_notices_digest(set), gw_notices_digest(before));
	ck_assert_int_eq(gw_notices_read(set, NOW_NS, w.p, w.n, NULL), 0);
	ck_assert_uint_eq(gw_notices_digest(set), gw_notices_digest(before));
	for (size_t i = 0; i < gw_notices_count(before); i++) {
		(void)gw_notices_at(before, i, &id);
		ck_assert_int_eq(gw_notices_knows(set, id), 1);
	}
	ck_assert_uint_eq(gw_notices_expire(set, NOW_NS + 100 * DAY_NS), 40);
	ck_assert_int_eq(gw_notices_read(set, NOW_NS, w.p, w.n - 1, NULL), GW_ETRUNC);
	gw_wr_free(&w);
	gw_notices_free(before);
	gw_notices_free(set);
}
END_TEST

/* --- one host's own admission --- */

static struct gw_token admission_of(const struct gw_key *host)
{
	struct gw_token t = fix.token;
	struct gw_delegation d = fix.delegation;
	struct gw_wr w;

	d.own = 1;
	memcpy(d.pk, host->pk, 32);
	gw_wr_init(&w, GW_DELEGATION_MAX);
	ck_assert_int_eq(gw_delegation_sign(&d, fix.admission.sk, &w, NULL), 0);
	memcpy(t.delegation, w.p, w.n);
	t.delegation_bytes = w.n;
	memset(t.seed, 0, sizeof t.seed);
	gw_wr_free(&w);
	return t;
}

START_TEST(a_known_host_is_admitted_without_a_secret)
{
	struct gw_token made = admission_of(&fix.host), t;
	struct gw_member m = {.name = "known"}, thief = {.name = "thief"}, out;
	struct gw_key other;
	char text[GW_TOKEN_TEXT_MAX];
	struct gw_wr w;

	fixture_key(&other, GW_KEY_HOST, 0x70);
	ck_assert_int_eq(gw_token_format(&made, text, NULL), 0);
	ck_assert_int_eq(gw_token_parse(&t, text, strlen(text), NULL), 0);
	gw_wr_init(&w, GW_MEMBER_MAX);
	ck_assert_int_eq(gw_token_join(&t, &fix.root, &other, NOW_NS, &thief, &w, NULL), GW_EUNTRUSTED);
	ck_assert_int_eq(gw_token_join(&t, &fix.root, &fix.host, NOW_NS, &m, &w, NULL), 0);
	ck_assert_int_eq(gw_member_open(&fix.root, NOW_NS, w.p, w.n, &out, NULL), 0);
	ck_assert_mem_eq(out.identity, fix.host.pk, 32);
	/* Nor does it make others members with its own key. */
	w.n = 0;
	memcpy(m.identity, other.pk, 32);
	ck_assert_int_eq(gw_member_make(&m, t.delegation, t.delegation_bytes, fix.host.sk, other.sk, &w, NULL), GW_EINVAL);
	gw_wr_free(&w);
}
END_TEST

TCase *trust_notice_tests(void (*set_up)(void), void (*tear_down)(void))
{
	TCase *t = tcase_create("notices");

	tcase_add_checked_fixture(t, set_up, tear_down);
	tcase_set_timeout(t, 120);
	tcase_add_test(t, a_revoked_host_is_out_by_any_certificate);
	tcase_add_test(t, a_revoked_token_lets_nobody_in);
	tcase_add_test(t, only_admission_keys_revoke);
	tcase_add_test(t, a_new_root_takes_the_place_of_the_old);
	tcase_add_test(t, what_was_told_is_kept);
	tcase_add_test(t, a_known_host_is_admitted_without_a_secret);
	return t;
}
