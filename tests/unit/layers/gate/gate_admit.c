/* Stories of requests and versions: the trace of what the machine says. That no request sees a version it does not take is
 * tests/sim/gate_check.c's. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "gate.h"
#include "gate/admit.h"

#define MS 1000000ull

static const uint8_t run[16] = {0x1f}, other_run[16] = {0x2f};
static struct gw_admit *a;
static struct gw_admit_actions out;
static uint64_t now;
static char trace[1024];

static void set_up(void)
{
	struct gw_admit_config cfg = {.slots = 8, .waiting = 2, .wait_ns = 2000 * MS, .wait_max_ns = 60000 * MS, .drain_ns = 5000 * MS};

	now = 1000 * MS;
	ck_assert_int_eq(gw_admit_new(&a, &cfg), 0);
}

static void tear_down(void)
{
	gw_admit_free(a);
	free(out.v);
	memset(&out, 0, sizeof out);
}

static const char *said(void)
{
	static const char *const refusals[] = {"not yet", "never", "down", "stale", "full"};
	size_t n = 0;

	trace[0] = 0;
	for (size_t i = 0; i < out.n; i++) {
		const struct gw_admit_action *act = &out.v[i];
		const char *comma = n ? ", " : "";
		unsigned long long v = act->version;

		switch (act->kind) {
		case GW_AA_ADMIT: n += (size_t)sprintf(trace + n, "%sadmit %u", comma, act->slot); break;
		case GW_AA_REFUSE: n += (size_t)sprintf(trace + n, "%srefuse %u %s", comma, act->slot, refusals[act->refusal]); break;
		case GW_AA_ENDED: n += (size_t)sprintf(trace + n, "%sended %u", comma, act->slot); break;
		case GW_AA_READY: n += (size_t)sprintf(trace + n, "%sready %llu", comma, v); break;
		case GW_AA_WAKE: n += (size_t)sprintf(trace + n, "%swake %llu", comma, v); break;
		case GW_AA_TIMER: break;
		}
	}
	return trace;
}

static const char *put(struct gw_admit_event ev)
{
	ev.now_ns = now;
	out.n = 0;
	ck_assert_int_eq(gw_admit_step(a, &ev, &out), 0);
	return said();
}

static const char *tell(enum gw_admit_event_kind kind, uint64_t version)
{
	struct gw_admit_event ev = {.kind = kind, .version = version};

	memcpy(ev.run, run, sizeof run);
	return put(ev);
}

static const char *ask(uint32_t slot, const char *words)
{
	struct gw_want w;

	gw_want_any(&w);
	ck_assert_int_eq(gw_want_header(&w, words, strlen(words), NULL), 0);
	return put((struct gw_admit_event){.kind = GW_AE_ASK, .slot = slot, .want = &w});
}

static const char *end(uint32_t slot)
{
	return put((struct gw_admit_event){.kind = GW_AE_END, .slot = slot});
}

static const char *after(uint64_t ns)
{
	now += ns;
	return put((struct gw_admit_event){.kind = GW_AE_TIMER});
}

START_TEST(a_request_ahead_of_the_engine_waits_and_wakes_it_once)
{
	ck_assert_str_eq(tell(GW_AE_SERVES, 3), "");
	ck_assert_str_eq(ask(0, "min=3"), "admit 0");
	ck_assert_str_eq(ask(1, "min=4"), "wake 4");
	ck_assert_str_eq(ask(2, "min=4, wait=5s"), "");
	ck_assert_str_eq(ask(3, "min=4"), "refuse 3 full");
	ck_assert_str_eq(ask(3, "min=4, wait=0ms"), "refuse 3 not yet");
	ck_assert_str_eq(after(2000 * MS), "refuse 1 not yet");
	ck_assert_str_eq(tell(GW_AE_PREPARE, 4), "ready 4");
	ck_assert_str_eq(tell(GW_AE_SERVES, 4), "admit 2");
}
END_TEST

START_TEST(a_commit_waits_for_bound_requests_and_no_others)
{
	struct gw_admit_span s;

	tell(GW_AE_SERVES, 3);
	ck_assert_str_eq(ask(0, ""), "admit 0");
	ck_assert_str_eq(ask(1, "exact=3"), "admit 1");
	ck_assert_str_eq(ask(2, "span=single"), "admit 2");
	ck_assert_str_eq(tell(GW_AE_PREPARE, 4), "");
	ck_assert_str_eq(ask(3, "min=2"), "admit 3");
	ck_assert_str_eq(ask(4, "span=single"), "");
	ck_assert_str_eq(ask(5, "exact=3"), "refuse 5 never");
	ck_assert_str_eq(end(1), "");
	ck_assert(!gw_admit_is_ready(a, run, 4));
	ck_assert_str_eq(end(2), "ready 4");
	ck_assert(gw_admit_is_ready(a, run, 4) && !gw_admit_is_ready(a, run, 5) && !gw_admit_is_ready(a, other_run, 4));
	ck_assert_str_eq(ask(1, ""), "admit 1"); /* the engine takes it up when it goes on */
	ck_assert_str_eq(tell(GW_AE_SERVES, 4), "admit 4");
	gw_admit_span(a, 0, &s);
	ck_assert(s.start == 3 && s.end == 4);
	gw_admit_span(a, 4, &s);
	ck_assert(s.start == 4 && s.end == 4);
}
END_TEST

START_TEST(what_lasts_too_long_is_ended)
{
	tell(GW_AE_SERVES, 3);
	ask(0, "max=3");
	ask(1, "");
	ck_assert_str_eq(tell(GW_AE_PREPARE, 4), "");
	ck_assert_str_eq(after(4999 * MS), "");
	ck_assert_str_eq(after(1 * MS), "ended 0");
	ck_assert(!gw_admit_is_ready(a, run, 4)); /* its owner has yet to end it */
	ck_assert_str_eq(end(0), "ready 4");
}
END_TEST

START_TEST(an_engine_that_waits_ends_nothing)
{
	tell(GW_AE_SERVES, 3);
	ask(0, "exact=3");
	ask(1, "");
	ck_assert_str_eq(put((struct gw_admit_event){.kind = GW_AE_DOWN, .down = GW_DOWN_WAITING}), "");
	ck_assert_str_eq(tell(GW_AE_PREPARE, 4), "");
	ck_assert_str_eq(after(0), "ended 0");
	ck_assert_str_eq(end(0), "ready 4");
}
END_TEST

START_TEST(a_new_run_ends_the_old_one)
{
	struct gw_admit_event ev = {.kind = GW_AE_PREPARE, .version = 0};

	tell(GW_AE_SERVES, 3);
	ask(0, "");
	ask(1, "run=2f00, wait=9s"); /* nobody has heard of it */
	ck_assert_str_eq(said(), "refuse 1 never");
	memcpy(ev.run, other_run, sizeof ev.run);
	ck_assert_str_eq(put(ev), "");
	ck_assert_str_eq(ask(1, "run=2f00, wait=9s"), "");
	ck_assert_str_eq(ask(2, "run=1f00"), "refuse 2 never");
	ck_assert_str_eq(after(5000 * MS), "ended 0");
	ck_assert_str_eq(end(0), "ready 0");
	ev.kind = GW_AE_SERVES;
	ck_assert_str_eq(put(ev), "admit 1");
}
END_TEST

START_TEST(a_replaced_run_serves_only_requests_that_name_it)
{
	struct gw_admit_event ev = {.kind = GW_AE_NEWEST, .version = 3};

	tell(GW_AE_SERVES, 5);
	memcpy(ev.run, other_run, sizeof ev.run);
	ck_assert_str_eq(put(ev), "");
	ck_assert_str_eq(ask(0, "run=1f00"), "admit 0");
	ck_assert_str_eq(end(0), "");
	ck_assert_str_eq(ask(1, "exact=5, wait=0ms"), "wake 5, refuse 1 not yet");
	ck_assert_str_eq(ask(2, "wait=9s"), "");
	ev.kind = GW_AE_SERVES;
	ck_assert_str_eq(put(ev), "admit 2");
}
END_TEST

START_TEST(without_an_engine_nothing_is_admitted)
{
	struct gw_admit_event poisoned = {.kind = GW_AE_DOWN, .down = GW_DOWN_POISONED, .halted = 1};

	ck_assert_str_eq(ask(0, ""), "refuse 0 down");
	ck_assert_str_eq(ask(0, "wait=1s"), ""); /* it asked to wait */
	tell(GW_AE_SERVES, 3);
	ck_assert_str_eq(said(), "admit 0");
	ck_assert_str_eq(put(poisoned), "ended 0");
	ck_assert_str_eq(ask(1, "wait=1s"), "refuse 1 down");
}
END_TEST

START_TEST(lag_is_counted_from_the_newest_version_known)
{
	struct gw_admit_view v;

	tell(GW_AE_SERVES, 3);
	ck_assert_str_eq(ask(0, "max-lag=0"), "admit 0");
	tell(GW_AE_NEWEST, 5);
	ck_assert_str_eq(ask(1, "max-lag=2"), "admit 1");
	ck_assert_str_eq(ask(2, "max-lag=1, wait=0ms"), "wake 4, refuse 2 not yet");
	gw_admit_view(a, &v);
	ck_assert(v.serves && v.low == 3 && v.newest == 5 && v.admitted == 2);
}
END_TEST

TCase *gate_admit_tests(void)
{
	TCase *t = tcase_create("admit");

	tcase_add_checked_fixture(t, set_up, tear_down);
	tcase_add_test(t, a_request_ahead_of_the_engine_waits_and_wakes_it_once);
	tcase_add_test(t, a_commit_waits_for_bound_requests_and_no_others);
	tcase_add_test(t, what_lasts_too_long_is_ended);
	tcase_add_test(t, an_engine_that_waits_ends_nothing);
	tcase_add_test(t, a_new_run_ends_the_old_one);
	tcase_add_test(t, a_replaced_run_serves_only_requests_that_name_it);
	tcase_add_test(t, without_an_engine_nothing_is_admitted);
	tcase_add_test(t, lag_is_counted_from_the_newest_version_known);
	return t;
}
