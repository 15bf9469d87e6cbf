/*
 * A whole host under every cut: it joins, publishes, makes a checkpoint folder for engines, hears of a revocation and of another
 * member, brings the folder forward and collects what no head reaches any more. Whatever a crash leaves at any moment, the host
 * starts from it, holds what it told others, serves nothing wrong, and goes on.
 */
#include <string.h>

#include "tests/unit/support/trust_fixture.h"
#include "tests/unit/support/unit.h"
#include "host.h"

struct story {
	struct host_told told;
	unsigned states;
};

static void recover(void *ctx, struct crash_fs *left, int power_cut)
{
	struct story *s = ctx;
	struct host h;
	int err = host_start(&h, left, 1);

	(void)power_cut;
	if (err && !atomic_load(&s->told.joined)) {
		ck_assert_msg(strstr(h.why.text, "--join") != NULL, "%s", h.why.text);
		ck_assert_msg(host_join(&h, left, 1) == 0, "%s", h.why.text);
		err = host_start(&h, left, 1);
	}
	ck_assert_msg(!err, "%s", h.why.text);
	host_check(&h, &s->told);
	if (s->states++ % 16 == 0) {
		uint64_t newest = gw_publisher_newest(h.core->publishers.v[0]);

		err = host_publish(&h, newest == UINT64_MAX ? 0 : (unsigned)newest + 1, 0, NULL);
		ck_assert_msg(!err, "%s", h.why.text);
	}
	host_stop(&h);
}

static void must(int err, const struct host *h)
{
	ck_assert_msg(!err, "%s", h->why.text);
}

START_TEST(a_host_cut_anywhere)
{
	struct crash_fs *disk = host_disk(unit_seed());
	struct story s = {0};
	struct host h;

	crash_fs_watch(disk, crash_fs_most(1), recover, &s);
	must(host_join(&h, disk, 0), &h);
	atomic_store(&s.told.joined, 1);
	must(host_start(&h, disk, 0), &h);
	/* With many states for each moment, one renewal of the head takes longer than the usual time between two. */
	gw_publisher_pace(h.core->publishers.v[0], 3600 * SECOND_NS, 1800 * SECOND_NS);
	must(host_publish(&h, 0, 0, &s.told), &h);
	host_settle(&h, &s.told);
	must(host_revoke(&h, &s.told), &h);
	must(host_meet(&h, &s.told), &h);
	must(host_publish(&h, 1, 0, &s.told), &h);
	must(host_publish(&h, 2, 1, &s.told), &h);
	must(host_publish(&h, 3, 1, &s.told), &h);
	host_settle(&h, &s.told);
	host_stop(&h);
	must(host_join(&h, disk, 0), &h); /* once more, with another token */
	crash_fs_watch(disk, 0, NULL, NULL);
	crash_fs_free(disk);
	crash_fs_say("a whole host");
	ck_assert_uint_gt(crash_fs_states(), 500);
}
END_TEST

static Suite *suite(void)
{
	Suite *s = suite_create("crash/whole");
	TCase *t = tcase_create("whole");

	tcase_add_checked_fixture(t, host_setup, host_teardown);
	tcase_set_timeout(t, 600);
	tcase_add_test(t, a_host_cut_anywhere);
	suite_add_tcase(s, t);
	return s;
}

UNIT_MAIN(suite)
