/* Whether an engine has crashed, and what a reply means for its request, in front of the real routing. */
#include "pool/retries.h"

#include <string.h>

#include "tests/unit/support/unit.h"
#include "wire/host_state.h"

#define SECOND_NS UINT64_C(1000000000)
#define WAIT_NS (60 * SECOND_NS)

enum { ISLANDS = 2, RETRIES = 2 };

static struct gw_crashes crashes;
static struct gw_fleet_island islands[ISLANDS];
static struct gw_target gates[ISLANDS];
static struct gw_routed request, copy;
static unsigned health_checks, probes;
static uint64_t now_ns;
static const uint8_t run[16];

static bool has_left_pool(struct gw_routed *)
{
	return true;
}

static uint64_t count_events(struct gw_routed *)
{
	return 0;
}

static void check_health(struct gw_target *)
{
	health_checks++;
}

static void probe(struct gw_target *)
{
	probes++;
}

static void convicted(void *, const struct gw_suspect *)
{
	ck_abort_msg("no story has the two crashes that a conviction needs");
}

static void tell_state(unsigned gate, bool takes_requests, enum gw_stop_notice stop)
{
	gw_crashes_take_state(&crashes, &gates[gate], &(struct gw_admit_rules){.takes_requests = takes_requests}, stop,
			      now_ns);
}

static void ask(struct gw_routed *q)
{
	*q = (struct gw_routed){.kinds = ~0u, .fingerprint = 7, .attempts.retries_max = RETRIES};
	gw_want_any(&q->want);
	gw_routing_ask(crashes.routing, q);
}

/* Returns the gate that the next request is sent to, or NULL if there is no decision. */
static struct gw_target *send_next(void)
{
	struct gw_routing_choice d;

	if (!gw_routing_next(crashes.routing, now_ns, &d))
		return NULL;
	ck_assert_int_eq(d.kind, GW_DECIDE_SEND);
	gw_attempts_begin(&d.request->attempts);
	return d.request->target;
}

static struct gw_live_attempt attempt_with(unsigned status)
{
	return (struct gw_live_attempt){
		.crashes = &crashes, .request = &request, .now_ns = now_ns, .status = status, .run = run};
}

static void end_attempt(enum gw_attempt_cause cause)
{
	const struct gw_live_attempt a = attempt_with(0);

	if (cause == GW_ATTEMPT_FAILED)
		gw_crashes_failed(&crashes, request.target, now_ns);
	gw_attempt_repeat(&a, cause);
	gw_crashes_returned(&crashes, &request, cause == GW_ATTEMPT_FAILED, now_ns);
}

static bool is_suspect(void)
{
	return gw_quarantine_find(gw_routing_quarantine(crashes.routing), request.fingerprint, now_ns) != NULL;
}

/* The request is at the first gate. */
static void setup(void)
{
	static const struct gw_crash_ports ports = {has_left_pool, count_events, check_health, probe, convicted};
	const struct gw_routing_config cfg = {8, SECOND_NS, WAIT_NS, WAIT_NS};

	crashes = (struct gw_crashes){.ports = &ports};
	ck_assert(!gw_routing_new(&crashes.routing, &cfg));
	now_ns = 1000 * SECOND_NS;
	health_checks = probes = 0;
	for (unsigned i = 0; i < ISLANDS; i++) {
		islands[i] = (struct gw_fleet_island){.phase = GW_FLEET_SERVING};
		gates[i] = (struct gw_target){.island = &islands[i]};
		ck_assert(!gw_routing_add(crashes.routing, &gates[i]));
		tell_state(i, true, GW_STOP_NONE);
	}
	ask(&request);
	ck_assert_ptr_eq(send_next(), &gates[0]);
}

static void teardown(void)
{
	for (unsigned i = 0; i < ISLANDS; i++)
		gw_crashes_end_doubt(&crashes, &gates[i], now_ns);
	gw_routing_free(crashes.routing);
}

/* --- crashes --- */

START_TEST(a_failure_of_a_healthy_engine_costs_a_retry)
{
	end_attempt(GW_ATTEMPT_FAILED);
	ask(&copy);
	ck_assert(health_checks == 1 && !send_next());
	gw_crashes_checked(&crashes, &gates[0], 200, false, now_ns);
	ck_assert(send_next() && send_next());
	ck_assert_ptr_eq(request.target, &gates[1]);
	ck_assert(request.attempts.retries == 1 && !is_suspect() && !gates[0].is_down);
}
END_TEST

START_TEST(a_crash_costs_no_retry_and_leads_to_a_trial)
{
	end_attempt(GW_ATTEMPT_FAILED);
	gw_crashes_checked(&crashes, &gates[0], _i ? 503 : 500, _i, now_ns);
	ck_assert(gates[0].is_down && crashes.has_changed && is_suspect());
	ck_assert(!request.attempts.retries && !request.avoided_n && request.has_seen_crash);
	ck_assert(!send_next()); /* The other engine must first show that it works. */
	now_ns += SECOND_NS;
	ck_assert_uint_ne(gw_crashes_poll(&crashes, true, now_ns), UINT64_MAX);
	ck_assert_uint_eq(probes, 1);
	gw_crashes_probed(&crashes, &gates[1], 200);
	ck_assert_ptr_eq(send_next(), &gates[1]);
	ck_assert_int_eq(request.trial->state, GW_ON_TRIAL);
	now_ns += SECOND_NS;
	(void)gw_crashes_poll(&crashes, true, now_ns);
	gw_crashes_probed(&crashes, &gates[1], 200);
	ck_assert_int_eq(request.trial->state, GW_PASSED);
	gw_crashes_answered(&crashes, &request);
	ck_assert(!is_suspect());
	tell_state(0, false, GW_STOP_NONE);
	tell_state(0, true, GW_STOP_NONE);
	ck_assert(!gates[0].is_down);
}
END_TEST

START_TEST(without_an_answer_the_gate_decides)
{
	const bool is_closed = _i;

	end_attempt(GW_ATTEMPT_FAILED);
	tell_state(0, !is_closed, GW_STOP_NONE);
	gw_crashes_checked(&crashes, &gates[0], is_closed ? 200 : 0, !is_closed, now_ns);
	(void)gw_crashes_poll(&crashes, true, now_ns += 4 * SECOND_NS);
	ck_assert_ptr_eq(request.doubted, &gates[0]);
	(void)gw_crashes_poll(&crashes, true, now_ns += 2 * SECOND_NS);
	ck_assert(!request.doubted && is_suspect() == is_closed && request.attempts.retries == !is_closed);
}
END_TEST

START_TEST(a_drain_is_no_crash)
{
	tell_state(0, false, GW_STOP_NONE);
	gw_crashes_checked(&crashes, &gates[0], 503, true, now_ns);
	ck_assert(health_checks == 1 && !gates[0].is_down && !gates[0].doubt.present);
}
END_TEST

/* A silent engine is ended by its host, which hands its requests over. */
START_TEST(only_an_unplanned_stop_of_a_doubted_engine_is_a_crash)
{
	const enum gw_stop_notice stop = _i ? GW_STOP_END : GW_STOP_RESTART;

	tell_state(0, false, GW_STOP_NONE);
	tell_state(0, false, stop);
	end_attempt(GW_ATTEMPT_HANDED_OVER);
	(void)gw_crashes_poll(&crashes, true, now_ns += 6 * SECOND_NS);
	ck_assert(is_suspect() == (stop == GW_STOP_END) && !request.attempts.retries && !request.doubted);
}
END_TEST

START_TEST(a_request_that_the_engine_has_not_seen_is_no_suspect)
{
	tell_state(0, false, GW_STOP_NONE);
	gw_crashes_unseen(&request);
	end_attempt(GW_ATTEMPT_UNSEEN);
	gw_crashes_hangs(&crashes, &gates[0], now_ns);
	ck_assert(gates[0].doubt.crash && !is_suspect());
}
END_TEST

START_TEST(a_lost_tunnel_frees_the_requests_and_counts_unless_announced)
{
	end_attempt(GW_ATTEMPT_FAILED);
	gates[0].stop = _i ? GW_STOP_END : GW_STOP_NONE;
	gw_crashes_lost(&crashes, &gates[0], now_ns);
	gw_routing_remove(crashes.routing, &gates[0]);
	ck_assert_ptr_eq(send_next(), &gates[1]);
	ck_assert_uint_eq(gw_crashes_describe_end(&crashes, &request, &gates[1], GW_ATTEMPT_LOST, now_ns).fleet.recent,
			  !_i);
	now_ns += WAIT_NS;
	ck_assert(!gw_crashes_describe_end(&crashes, &request, &gates[1], GW_ATTEMPT_LOST, now_ns).fleet.recent);
}
END_TEST

/* --- replies --- */

enum {
	FAILURE = 1,
	BEGUN = 2,
	ABORTED = 4,
	CONTINUES = 8,
	STOPPING = 16,
	HELD = 32,
	NO_RETRY_LEFT = 64,
	SIDE_EFFECTS = 128
};

static const struct {
	unsigned status, facts;
	enum gw_reply_verdict verdict;
} replies[] = {{200, 0, GW_REPLY_STANDS},
	       {200, STOPPING | HELD | CONTINUES, GW_REPLY_STANDS},
	       {200, FAILURE, GW_REPLY_RETRY},
	       {500, FAILURE | BEGUN, GW_REPLY_RETRY},
	       {500, FAILURE | NO_RETRY_LEFT, GW_REPLY_STANDS},
	       {500, FAILURE | ABORTED, GW_REPLY_STANDS},
	       {500, FAILURE | SIDE_EFFECTS, GW_REPLY_STANDS},
	       {503, 0, GW_REPLY_STANDS},
	       {503, STOPPING, GW_REPLY_RETRY},
	       {503, HELD | NO_RETRY_LEFT, GW_REPLY_MOVE},
	       {503, HELD | BEGUN, GW_REPLY_STANDS},
	       {503, HELD | SIDE_EFFECTS, GW_REPLY_STANDS},
	       {400, 0, GW_REPLY_STANDS},
	       {400, CONTINUES | NO_RETRY_LEFT, GW_REPLY_RESTART},
	       {400, CONTINUES | BEGUN, GW_REPLY_STANDS},
	       {404, CONTINUES | FAILURE, GW_REPLY_RETRY}};

START_TEST(each_reply_has_its_verdict)
{
	const unsigned facts = replies[_i].facts;
	struct gw_live_attempt a = attempt_with(replies[_i].status);

	a.has_begun = facts & BEGUN;
	a.is_aborted = facts & ABORTED;
	a.is_continuation = facts & CONTINUES;
	gates[0].stop = facts & STOPPING ? GW_STOP_END : GW_STOP_NONE;
	gates[0].is_held = facts & HELD;
	request.attempts.retries = facts & NO_RETRY_LEFT ? RETRIES : 0;
	request.attempts.has_side_effects = (facts & SIDE_EFFECTS) != 0;
	ck_assert_int_eq(gw_attempt_judge_reply(&a, facts & FAILURE), replies[_i].verdict);
}
END_TEST

static bool is_full(const char *refusal)
{
	return gw_attempt_finds_gate_full(&request, (struct gw_bytes){(const uint8_t *)refusal, strlen(refusal)});
}

START_TEST(a_body_that_an_idle_gate_keeps_refusing_will_never_fit)
{
	unsigned tries = 0;

	ck_assert(is_full("") && !is_full("\"WeightVersionNotReady\""));
	for (unsigned i = 0; i < 1000; i++)
		ck_assert(is_full("\"QueueFull\": too many requests"));
	while (tries < 1000 && is_full("\"QueueFull\": the buffer is full"))
		tries++;
	ck_assert_uint_eq(tries, 63);
}
END_TEST

START_TEST(only_a_repeated_refusal_against_the_gates_state_is_unexplained)
{
	ck_assert(!gw_attempt_is_refusal_unexplained(&request));
	request.tries = 3;
	ck_assert(gw_attempt_is_refusal_unexplained(&request));
	request.want.min = 1;
	ck_assert(!gw_attempt_is_refusal_unexplained(&request));
}
END_TEST

/* --- requests that no other island can take --- */

enum { PAUSED = 1, KEPT = 2, ASKED = 4, OTHER_KIND = 8, RESTARTS = 16, STUCK = 32, NO_ENGINE = 64, NONE_READY = 128 };
enum { SCALER_S = 1800 };

static const struct {
	unsigned facts, wait_s;
} losses[] = {{PAUSED, 10},
	      {PAUSED | ASKED, 10},
	      {PAUSED | OTHER_KIND, 10},
	      {PAUSED | RESTARTS, SCALER_S},
	      {PAUSED | RESTARTS | STUCK, 10},
	      {PAUSED | RESTARTS | NO_ENGINE, 10},
	      {KEPT, 60},
	      {KEPT | ASKED, SCALER_S},
	      {KEPT | RESTARTS, SCALER_S},
	      {PAUSED | NONE_READY, SCALER_S},
	      {0, 60},
	      {OTHER_KIND, 60},
	      {RESTARTS | STUCK, 60},
	      {RESTARTS, SCALER_S},
	      {ASKED, SCALER_S},
	      {NONE_READY, SCALER_S}};

/* A stream has begun on the first island, and the second has another precision or kind of engine. */
START_TEST(a_stream_without_an_island_does_not_idle_the_others)
{
	const unsigned facts = losses[_i].facts;
	struct gw_routing_choice d;
	unsigned seconds = 0;

	gw_routing_expect_islands(crashes.routing, SCALER_S * SECOND_NS);
	gw_routing_pause(crashes.routing, facts & PAUSED ? GW_PAUSE_WAIT : facts & KEPT ? GW_PAUSE_NEW : GW_PAUSE_NONE);
	*(facts & OTHER_KIND ? &gates[1].kind : &gates[1].precision) = 1;
	tell_state(1, !(facts & NONE_READY), GW_STOP_NONE);
	request.kinds = request.precisions = 1;
	request.is_pinned = !(facts & ASKED);
	end_attempt(GW_ATTEMPT_LOST);
	tell_state(0, false, GW_STOP_NONE);
	islands[0].phase = facts & STUCK ? GW_FLEET_STUCK : GW_FLEET_STARTING;
	gates[0].prospect = facts & NO_ENGINE ? GW_PROSPECT_NO_ENGINE : GW_PROSPECT_ENGINE;
	if (!(facts & RESTARTS))
		gw_routing_remove(crashes.routing, &gates[0]);
	while (seconds <= SCALER_S && !gw_routing_next(crashes.routing, now_ns + seconds * SECOND_NS, &d))
		seconds++;
	ck_assert_uint_eq(seconds, losses[_i].wait_s);
	ck_assert_int_eq(d.kind, GW_DECIDE_REFUSE);
}
END_TEST

static Suite *suite(void)
{
	Suite *s = suite_create("crashes");
	TCase *t = tcase_create("all");

	tcase_add_checked_fixture(t, setup, teardown);
	tcase_add_test(t, a_failure_of_a_healthy_engine_costs_a_retry);
	tcase_add_loop_test(t, a_crash_costs_no_retry_and_leads_to_a_trial, 0, 2);
	tcase_add_loop_test(t, without_an_answer_the_gate_decides, 0, 2);
	tcase_add_test(t, a_drain_is_no_crash);
	tcase_add_loop_test(t, only_an_unplanned_stop_of_a_doubted_engine_is_a_crash, 0, 2);
	tcase_add_test(t, a_request_that_the_engine_has_not_seen_is_no_suspect);
	tcase_add_loop_test(t, a_lost_tunnel_frees_the_requests_and_counts_unless_announced, 0, 2);
	tcase_add_loop_test(t, each_reply_has_its_verdict, 0, sizeof replies / sizeof replies[0]);
	tcase_add_test(t, a_body_that_an_idle_gate_keeps_refusing_will_never_fit);
	tcase_add_test(t, only_a_repeated_refusal_against_the_gates_state_is_unexplained);
	tcase_add_loop_test(t, a_stream_without_an_island_does_not_idle_the_others, 0,
			    sizeof losses / sizeof losses[0]);
	suite_add_tcase(s, t);
	return s;
}

UNIT_MAIN(suite)
