/* When a pause has outlasted its job. Each case is a sequence of events, in virtual time. */
#include "pool/pause_owner.h"

#include <ctype.h>

#include "tests/unit/support/unit.h"

/*
 * A capital letter is a trainer that connects, and a small one is the end of its connection. '|' is a pause, '!' one
 * that ends with its job, and '*' the start of a job. '.' is half of the time for which an owner may stay away.
 */
static const struct {
	const char *events;
	int is_over;
	const char *story;
} cases[] = {
	{"A|aB", 1, "the next job connects"},
	{"A|Ba", 1, "the next job connects before the old one has gone"},
	{"A|aBb", 1, "the next job connects only for a moment"},
	{"A!a..", 1, "a hook's job dies"},
	{"|*", 1, "a job without ranks is followed by a rewind"},
	{"AB|bC", 1, "the owner has gone, and an older job is frozen"},
	{"ABb|aC", 1, "another program had looked at the run before the pause"},
	{"A|........", 0, "a job is slow"},
	{"A!........", 0, "a hook's job is slow"},
	{"A|a........", 0, "an operator has paused, and stopped the job"},
	{"|AaBbCc", 0, "a job starts a process for each version"},
	{"Aa|Bb", 0, "the previous step's process had ended before the pause"},
	{"A|Bb", 0, "another program looks at the run"},
	{"A|Bba", 0, "the job closes its publisher after another program has looked"},
	{"A!a.A....", 0, "the job connects again"},
	{"A!Aa....", 0, "the job's old connection ends after its new one has begun"},
	{"A!a.", 0, "the job may still come back"},
	{"A|aB|", 0, "the next job pauses"},
	{"A!a.B!....", 0, "the next job pauses before the old one counts as gone"},
	{"*|", 0, "a job pauses after its start"},
	{"AB|a", 0, "an older job goes"},
};

static uint64_t apply(struct gw_pause_owner *o, char event, uint64_t now_ns)
{
	if (event == '.')
		return now_ns + GW_PAUSE_RETURN_NS / 2;
	if (event == '*')
		gw_pause_owner_job_starts(o, "a test");
	else if (isupper((unsigned char)event))
		gw_pause_owner_arrive(o, (uint64_t)event);
	else if (islower((unsigned char)event))
		gw_pause_owner_leave(o, (uint64_t)toupper((unsigned char)event), now_ns);
	else
		gw_pause_owner_begin(o, event == '!');
	return now_ns;
}

START_TEST(only_the_end_of_its_job_ends_a_pause)
{
	struct gw_pause_owner o = {0};
	uint64_t now_ns = 1, again_ns;
	const char *reason;

	for (const char *event = cases[_i].events; *event; event++)
		now_ns = apply(&o, *event, now_ns);
	reason = gw_pause_owner_verdict(&o, now_ns, &again_ns);
	ck_assert_msg((reason != NULL) == cases[_i].is_over, "%s: %s", cases[_i].story, reason ? reason : "it stays");
	/* The caller sleeps until again_ns, so the answer must not change before that, and must change then. */
	if (!reason)
		ck_assert_ptr_null(gw_pause_owner_verdict(&o, again_ns - 1, &again_ns));
	if (again_ns != UINT64_MAX)
		ck_assert_ptr_nonnull(gw_pause_owner_verdict(&o, again_ns, &again_ns));
}
END_TEST

START_TEST(a_crowd_does_not_push_the_owner_out)
{
	struct gw_pause_owner o = {0};
	uint64_t again_ns;

	gw_pause_owner_arrive(&o, 1);
	gw_pause_owner_begin(&o, 1);
	for (uint64_t trainer = 2; trainer < UINT64_C(2) * GW_PAUSE_TRAINERS_MAX; trainer++)
		gw_pause_owner_arrive(&o, trainer);
	for (uint64_t trainer = 2; trainer < UINT64_C(2) * GW_PAUSE_TRAINERS_MAX; trainer++)
		gw_pause_owner_leave(&o, trainer, 1);
	ck_assert_ptr_null(gw_pause_owner_verdict(&o, UINT64_MAX, &again_ns));
	gw_pause_owner_leave(&o, 1, 1);
	ck_assert_ptr_nonnull(gw_pause_owner_verdict(&o, UINT64_MAX, &again_ns));
}
END_TEST

static Suite *pause_owner_suite(void)
{
	Suite *s = suite_create("pause_owner");
	TCase *t = tcase_create("pause_owner");

	tcase_add_loop_test(t, only_the_end_of_its_job_ends_a_pause, 0, (int)(sizeof cases / sizeof cases[0]));
	tcase_add_test(t, a_crowd_does_not_push_the_owner_out);
	suite_add_tcase(s, t);
	return s;
}

UNIT_MAIN(pause_owner_suite)
