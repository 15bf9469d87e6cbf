/* The quarantine behind the real routing, with engines that start again after each crash. Time is virtual. */
#include "pool/quarantine.h"

#include <string.h>

#include "pool/routing.h"
#include "tests/unit/support/unit.h"

#define SECOND_NS UINT64_C(1000000000)
#define STEP_NS (SECOND_NS / 10)
#define RESTART_NS (100 * SECOND_NS)
#define GENERATION_NS (120 * SECOND_NS)

enum { ISLANDS_MAX = 64, REQUESTS_MAX = 8200 };

static struct request {
	struct gw_routed routed;
	uint64_t crashes_after_ns; /* 0: never */
	enum { RUNNING, ANSWERED, REFUSED } outcome;
} requests[REQUESTS_MAX];
static struct gw_fleet_island islands_of_targets[ISLANDS_MAX];
static struct gw_target targets[ISLANDS_MAX];
static uint64_t back_ns[ISLANDS_MAX], now_ns;
static unsigned request_n, island_n;
static int culprits_stall; /* An engine answers no probe from the moment that it has a culprit. */
/* Of an engine or of weights. */
static enum fault { SOUND, CRASHES_ON_ALL, CRASHES_ON_ALL_BUT_PROBES } faults[ISLANDS_MAX];
static struct gw_routing *routing;
static struct gw_quarantine *quarantine;

static void ask(uint64_t fingerprint, uint64_t crashes_after_ns)
{
	struct request *r = &requests[request_n++];

	*r = (struct request){
		{.kinds = ~0u, .fingerprint = fingerprint, .has_seen_crash = 1}, crashes_after_ns, RUNNING};
	gw_want_any(&r->routed.want);
	gw_routing_ask(routing, &r->routed);
}

static uint64_t crash(struct gw_target *t)
{
	struct gw_presence present[512];
	size_t n = 0;

	for (struct gw_routed *q; (q = t->sent.first); gw_routing_returned(routing, q, 0))
		present[n++] = (struct gw_presence){q->fingerprint, now_ns - q->sent_ns, 0, 0, q->trial != NULL};
	gw_routing_set_down(routing, t, 1);
	back_ns[t - targets] = now_ns + RESTART_NS;
	return gw_quarantine_crashed(quarantine, &t->trials, present, n, now_ns);
}

static void compute(struct request *r)
{
	struct gw_suspect *s = gw_quarantine_find(quarantine, r->routed.fingerprint, now_ns);

	if (faults[r->routed.target - targets] ||
	    (r->crashes_after_ns && now_ns - r->routed.sent_ns >= r->crashes_after_ns)) {
		(void)crash(r->routed.target);
	} else if (now_ns - r->routed.sent_ns >= GENERATION_NS) {
		r->outcome = ANSWERED;
		gw_quarantine_answered(quarantine, &r->routed.target->trials, r->routed.fingerprint);
		gw_routing_end(routing, &r->routed);
	} else if (s && s->site && now_ns >= s->due_ns &&
		   !(culprits_stall && r->routed.target == requests[request_n - 1].routed.target)) {
		gw_suspect_set(s, GW_PASSED);
	}
}

static void probe(struct gw_target *t)
{
	const struct gw_routed *oldest = t->sent.first;
	int is_wanted = t->trials.wants_probe;

	for (const struct gw_routed *q = oldest; q && !t->trials.survivors.probe_epoch; q = q->next)
		is_wanted |= q->trial && !gw_suspect_has_witness(q->trial, &t->trials);
	if (!is_wanted || faults[t - targets] == CRASHES_ON_ALL)
		return;
	gw_quarantine_probed(quarantine, &t->trials,
			     (struct gw_presence){.fingerprint = oldest ? oldest->fingerprint : 0,
						  .ran_ns = oldest ? now_ns - oldest->sent_ns : 0});
}

static void run(uint64_t ns)
{
	for (const uint64_t end_ns = now_ns + ns; now_ns < end_ns; now_ns += STEP_NS) {
		struct gw_routing_choice d;
		int can_try = 0;

		for (unsigned i = 0; i < request_n; i++)
			if (requests[i].routed.target)
				compute(&requests[i]);
		for (unsigned i = 0; i < island_n; i++) {
			gw_routing_set_down(routing, &targets[i], now_ns < back_ns[i]);
			if (targets[i].is_down)
				continue;
			can_try = 1;
			probe(&targets[i]);
			gw_quarantine_hear_appeals(quarantine, &targets[i].trials);
		}
		if (now_ns % SECOND_NS == 0)
			(void)gw_quarantine_convict(quarantine, can_try, now_ns);
		gw_routing_review(routing);
		while (gw_routing_next(routing, now_ns, &d)) {
			ck_assert(d.kind == GW_DECIDE_SEND || d.kind == GW_DECIDE_CONVICTED);
			((struct request *)d.request)->outcome = d.kind == GW_DECIDE_SEND ? RUNNING : REFUSED;
		}
	}
}

static void begin(unsigned islands, unsigned bystanders)
{
	const struct gw_routing_config cfg = {512, 0, 60 * SECOND_NS, 60 * SECOND_NS};

	ck_assert_int_eq(gw_routing_new(&routing, &cfg), 0);
	quarantine = gw_routing_quarantine(routing);
	now_ns = SECOND_NS;
	request_n = 0;
	culprits_stall = 0;
	for (island_n = 0; island_n < islands; island_n++) {
		targets[island_n].island = &islands_of_targets[island_n];
		back_ns[island_n] = 0;
		faults[island_n] = SOUND;
		ck_assert_int_eq(gw_routing_add(routing, &targets[island_n]), 0);
		gw_trials_place(&targets[island_n].trials, 1 + island_n, 1);
		targets[island_n].capacity.window = cfg.target_requests;
		gw_routing_update(routing, &targets[island_n], &(struct gw_admit_rules){.takes_requests = 1});
	}
	while (request_n < bystanders)
		ask(1000 + request_n, 0);
}

static struct gw_routing_counts counts(void)
{
	struct gw_routing_counts n;

	gw_routing_counts(routing, &n);
	return n;
}

/* Every culprit is refused, and every other request is answered. */
static void finish(uint64_t crashes_max)
{
	while (counts().waiting + counts().in_flight && now_ns < GW_QUARANTINE_NS)
		run(SECOND_NS);
	for (unsigned i = 0; i < request_n; i++)
		ck_assert_int_eq(requests[i].outcome, requests[i].crashes_after_ns ? REFUSED : ANSWERED);
	ck_assert_uint_le(quarantine->crashes, crashes_max);
	for (unsigned i = 0; i < island_n; i++)
		ck_assert_mem_eq(targets[i].trials.n, (struct gw_trials){0}.n, sizeof targets[i].trials.n);
	gw_routing_free(routing);
}

static const unsigned fleets[] = {1, 2, 6};

START_TEST(a_request_that_crashes_an_engine_at_once_ends_two)
{
	begin(fleets[_i], 128);
	run(20 * SECOND_NS);
	ask(1, 2 * STEP_NS);
	run(SECOND_NS / 2);
	for (unsigned i = 0; i < 15; i++)
		ask(1, 2 * STEP_NS);
	finish(2);
}
END_TEST

START_TEST(so_does_one_that_came_together_with_the_others)
{
	begin(6, 97);
	requests[_i * 12].crashes_after_ns = 5 * STEP_NS;
	finish(2);
}
END_TEST

START_TEST(bystanders_that_are_copies_of_each_other_do_not_hide_it)
{
	begin(6, 0);
	while (request_n < 96)
		ask(1000 + request_n % 5, 0);
	run((uint64_t)(_i * _i) * SECOND_NS);
	ask(1, 2 * STEP_NS);
	finish(2);
}
END_TEST

/* SGLang takes longer to end after a crash than the other suspects wait for their trials. */
START_TEST(a_crash_that_shows_late_ends_two_as_well)
{
	begin(fleets[_i], 128);
	run(4 * SECOND_NS);
	culprits_stall = 1;
	ask(1, 8 * SECOND_NS);
	finish(2);
}
END_TEST

START_TEST(a_crash_late_in_a_generation_is_narrowed_down)
{
	static const unsigned crashes_max[] = {7, 6, 4};

	begin(fleets[_i % 3], 128);
	requests[77].crashes_after_ns = (_i < 3 ? 4 : 40) * SECOND_NS;
	finish(crashes_max[_i % 3]);
}
END_TEST

START_TEST(a_second_culprit_does_not_get_a_bystander_convicted)
{
	begin(6, 96);
	ask(1, 2 * STEP_NS);
	run((uint64_t)(_i + 1) * STEP_NS);
	ask(2, 2 * STEP_NS);
	finish(5);
}
END_TEST

START_TEST(engines_that_are_killed_convict_nobody_and_hold_nobody_for_long)
{
	begin(3, 128);
	run(30 * SECOND_NS);
	(void)crash(&targets[0]);
	ask(1, 0);
	run(STEP_NS);
	ck_assert_ptr_nonnull(requests[128].routed.target);
	run((uint64_t)(_i * _i) * SECOND_NS);
	(void)crash(&targets[1]);
	run(6 * SECOND_NS + STEP_NS);
	ck_assert_uint_eq(counts().waiting, 0);
	finish(2);
}
END_TEST

START_TEST(nor_does_the_death_of_a_quarter_of_a_large_fleet)
{
	static const uint64_t steps_between[] = {0, 3, 10, 20, 70};

	begin(64, 8192);
	run((_i < 5 ? 1 : 7) * SECOND_NS);
	for (unsigned i = 0; i < 16; i++) {
		(void)crash(&targets[i]);
		run(steps_between[_i % 5] * STEP_NS);
	}
	finish(16);
}
END_TEST

START_TEST(a_culprit_ends_four_engines_of_a_large_fleet)
{
	begin(64, 8192);
	run(20 * SECOND_NS);
	ask(1, 2 * STEP_NS);
	finish(4);
}
END_TEST

START_TEST(a_crash_with_another_cause_is_taken_back)
{
	begin(3, 1);
	if (_i)
		gw_quarantine_answered(quarantine, &targets[0].trials, 1000);
	run(SECOND_NS);
	(void)crash(requests[0].routed.target);
	run(3 * SECOND_NS / 2);
	(void)crash(requests[0].routed.target);
	ck_assert_int_eq(gw_quarantine_find(quarantine, 1000, now_ns)->state, _i ? GW_UNTRIED : GW_ACCUSED);
	gw_quarantine_acquit(quarantine, quarantine->crashes);
	finish(2);
}
END_TEST

START_TEST(a_trial_begins_when_the_body_has_left)
{
	struct gw_routed *q = &requests[0].routed;

	begin(2, 1);
	run(SECOND_NS);
	(void)crash(q->target);
	run(2 * SECOND_NS);
	gw_routing_departed(q, now_ns);
	run(3 * SECOND_NS / 2);
	ck_assert_int_eq(q->trial->state, GW_ON_TRIAL);
	finish(1);
}
END_TEST

START_TEST(a_conviction_expires)
{
	begin(3, 0);
	ask(1, STEP_NS);
	run(5 * SECOND_NS);
	ck_assert_int_eq(gw_quarantine_find(quarantine, 1, GW_QUARANTINE_NS)->state, GW_CONVICTED);
	ck_assert_ptr_null(gw_quarantine_find(quarantine, 1, now_ns + GW_QUARANTINE_NS));
	finish(2);
}
END_TEST

static void publish(uint64_t weights, enum fault fault)
{
	for (unsigned i = 0; i < island_n; i++) {
		gw_trials_place(&targets[i].trials, 1 + i, weights);
		faults[i] = fault;
	}
}

/* A single request is told from a culprit only if the probe crashes the engine too. */
static const struct {
	enum fault fault;
	unsigned requests;
} breakages[] = {
	{CRASHES_ON_ALL, 1}, {CRASHES_ON_ALL, 40}, {CRASHES_ON_ALL_BUT_PROBES, 2}, {CRASHES_ON_ALL_BUT_PROBES, 40}};

/* Once there is a sound engine, all requests run together. */
static void finish_in_one_generation(void)
{
	const uint64_t crashes = quarantine->crashes;

	ck_assert_uint_ge(crashes, 8);
	run(RESTART_NS + GENERATION_NS + 15 * SECOND_NS);
	ck_assert_uint_eq(counts().waiting + counts().in_flight, 0);
	finish(crashes);
}

START_TEST(a_broken_gpu_on_the_only_island_convicts_nobody)
{
	begin(2, breakages[_i].requests);
	back_ns[1] = UINT64_MAX;
	run(SECOND_NS);
	faults[0] = breakages[_i].fault;
	run(10 * RESTART_NS);
	back_ns[0] = UINT64_MAX;
	back_ns[1] = 0;
	finish_in_one_generation();
}
END_TEST

START_TEST(nor_do_weights_that_crash_every_engine)
{
	begin(3, breakages[_i].requests);
	run(SECOND_NS);
	publish(2, breakages[_i].fault);
	run(5 * RESTART_NS);
	publish(3, SOUND);
	finish_in_one_generation();
}
END_TEST

START_TEST(nor_do_two_broken_gpus_beside_a_sound_one)
{
	begin(3, 1);
	faults[0] = faults[1] = CRASHES_ON_ALL;
	back_ns[2] = 30 * SECOND_NS;
	finish(2);
}
END_TEST

/* Only a probe has survived. Then a second request fares no better, or another engine or other weights come. */
START_TEST(a_conviction_on_weak_evidence_is_lifted)
{
	begin(2, 1);
	back_ns[1] = UINT64_MAX;
	faults[0] = CRASHES_ON_ALL_BUT_PROBES;
	run(2 * RESTART_NS - SECOND_NS);
	ck_assert_int_eq(requests[0].outcome, REFUSED);
	if (_i == 0)
		ask(2000, 0);
	if (_i == 1)
		back_ns[1] = 0;
	if (_i == 2)
		publish(2, SOUND);
	run(2 * RESTART_NS);
	ck_assert_int_eq(gw_quarantine_find(quarantine, 1000, now_ns)->state, GW_UNTRIED);
	gw_routing_free(routing);
}
END_TEST

/* Other weights come every half minute, or never. */
START_TEST(a_culprit_that_is_the_only_request_is_found)
{
	begin(fleets[_i % 3], 0);
	ask(1, _i / 3 == 2 ? 40 * SECOND_NS : 2 * STEP_NS);
	for (unsigned version = 2; version < 40; version++) {
		run(30 * SECOND_NS);
		publish(_i / 3 ? version : 1, SOUND);
	}
	finish(_i / 3 ? 4 : 2);
}
END_TEST

/* The weights have served before, and each culprit crashes two engines. */
START_TEST(so_are_two_in_a_row)
{
	begin(6, 1);
	run(GENERATION_NS + SECOND_NS);
	for (uint64_t fingerprint = 1; fingerprint <= 2; fingerprint++) {
		ask(fingerprint, 2 * STEP_NS);
		run(30 * SECOND_NS);
	}
	finish(4);
}
END_TEST

static uint64_t fingerprint(const char *body)
{
	return gw_quarantine_fingerprint((struct gw_bytes){(const uint8_t *)body, strlen(body)});
}

START_TEST(a_fingerprint_ignores_ids_seeds_and_order)
{
	const uint64_t plain = fingerprint("{\"text\":\"a\",\"sampling_params\":{\"top_k\":1}}");

	ck_assert(plain == fingerprint(" {\"sampling_params\": {\"sampling_seed\": 7, \"top_k\": 1}, \"rid\": \"x\", "
				       "\"text\": \"a\"}"));
	ck_assert(plain != fingerprint("{\"text\":\"b\",\"sampling_params\":{\"top_k\":1}}"));
	ck_assert(plain != fingerprint("{\"text\":\"a\",\"sampling_params\":{\"top_k\":2}}"));
	ck_assert(fingerprint("") && fingerprint("{}") && fingerprint("{\"sampling_params\":[{"));
}
END_TEST

static Suite *quarantine_suite(void)
{
	Suite *s = suite_create("quarantine");
	TCase *t = tcase_create("quarantine");

	tcase_set_timeout(t, 60);
	tcase_add_loop_test(t, a_request_that_crashes_an_engine_at_once_ends_two, 0, 3);
	tcase_add_loop_test(t, so_does_one_that_came_together_with_the_others, 0, 9);
	tcase_add_loop_test(t, bystanders_that_are_copies_of_each_other_do_not_hide_it, 0, 5);
	tcase_add_loop_test(t, a_crash_that_shows_late_ends_two_as_well, 0, 3);
	tcase_add_loop_test(t, a_crash_late_in_a_generation_is_narrowed_down, 0, 6);
	tcase_add_loop_test(t, a_second_culprit_does_not_get_a_bystander_convicted, 0, 30);
	tcase_add_loop_test(t, engines_that_are_killed_convict_nobody_and_hold_nobody_for_long, 0, 7);
	tcase_add_loop_test(t, a_crash_with_another_cause_is_taken_back, 0, 2);
	tcase_add_loop_test(t, nor_does_the_death_of_a_quarter_of_a_large_fleet, 0, 10);
	tcase_add_test(t, a_culprit_ends_four_engines_of_a_large_fleet);
	tcase_add_test(t, a_trial_begins_when_the_body_has_left);
	tcase_add_test(t, a_conviction_expires);
	tcase_add_test(t, so_are_two_in_a_row);
	tcase_add_loop_test(t, a_broken_gpu_on_the_only_island_convicts_nobody, 0, 4);
	tcase_add_loop_test(t, nor_do_weights_that_crash_every_engine, 0, 4);
	tcase_add_test(t, nor_do_two_broken_gpus_beside_a_sound_one);
	tcase_add_loop_test(t, a_conviction_on_weak_evidence_is_lifted, 0, 3);
	tcase_add_loop_test(t, a_culprit_that_is_the_only_request_is_found, 0, 9);
	tcase_add_test(t, a_fingerprint_ignores_ids_seeds_and_order);
	suite_add_tcase(s, t);
	return s;
}

UNIT_MAIN(quarantine_suite)
