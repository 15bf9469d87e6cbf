/* The routing of sessions that have no header, and are recognised by their prompts, and of requests that wait. */
#include <string.h>

#include "base/rng.h"
#include "pool/routing.h"
#include "tests/unit/support/unit.h"

enum { ISLANDS = 4, SESSIONS = 256, TASK_BYTES = 4000, TURN_BYTES = 300, TURNS = 5 };

struct session {
	struct gw_routed request;
	uint8_t prompt[TASK_BYTES + TURNS * TURN_BYTES + 1];
	size_t n;
	const struct gw_target *island;
};

static struct gw_routing *routing;
static struct gw_fleet_island entries[ISLANDS + 1];
static struct gw_target islands[ISLANDS];
static struct session sessions[SESSIONS];

static void setup(void)
{
	ck_assert(!gw_routing_new(&routing, &(struct gw_routing_config){.target_requests = 1000, .island_wait_ns = 9}));
	memset(sessions, 0, sizeof sessions);
	for (unsigned i = 0; i < ISLANDS; i++) {
		islands[i] = (struct gw_target){.island = &entries[i]};
		ck_assert(!gw_routing_add(routing, &islands[i]));
		islands[i].capacity.window = 1000; /* The engines are known to be large. */
		gw_routing_update(routing, &islands[i], &(struct gw_admit_rules){.takes_requests = 1});
	}
}

static void teardown(void)
{
	gw_routing_free(routing);
}

static void extend(struct session *s, uint64_t seed, size_t n)
{
	while (n--)
		s->prompt[s->n++] = (uint8_t)gw_splitmix64(&seed);
}

static void submit(struct session *s, int keeps_cache)
{
	struct gw_wr prefixes;

	s->request = (struct gw_routed){.kinds = ~0U, .awaits_own_target = keeps_cache};
	s->prompt[s->n] = ']';
	gw_want_any(&s->request.want);
	gw_routing_hash_prompt(&s->request, &prefixes, (struct gw_bytes){s->prompt, s->n + 1});
	gw_routing_note_prompt(routing, &s->request, &prefixes);
	gw_routing_ask(routing, &s->request);
}

/* Returns 1 if the session has moved. */
static unsigned ask(struct session *s)
{
	const struct gw_target *before = s->island;
	struct gw_routing_choice d;

	submit(s, 0);
	ck_assert(gw_routing_next(routing, 1, &d) && d.kind == GW_DECIDE_SEND);
	s->island = s->request.target;
	return before && before != s->island;
}

/* All sessions take a turn, either at once or one after the other. Returns how many have moved. */
static unsigned take_turn(unsigned turn, int is_at_once)
{
	unsigned moved = 0;

	for (unsigned i = 0; i < SESSIONS; i++) {
		moved += ask(&sessions[i]);
		extend(&sessions[i], (turn + 1) * SESSIONS + i, TURN_BYTES);
		if (!is_at_once)
			gw_routing_end(routing, &sessions[i].request);
	}
	for (unsigned i = 0; i < SESSIONS; i++)
		gw_routing_end(routing, &sessions[i].request);
	return moved;
}

static void check_balance(unsigned tolerance)
{
	unsigned counts[ISLANDS] = {0};

	for (unsigned i = 0; i < SESSIONS; i++)
		counts[sessions[i].island - islands]++;
	for (unsigned i = 0; i < ISLANDS; i++)
		ck_assert_uint_le(counts[i], SESSIONS / ISLANDS + tolerance);
}

/* Groups of 1, 8, 64 or 256 sessions have one task, and all tasks begin with one system prompt. */
START_TEST(sessions_stay_where_they_are_and_do_not_pile_up)
{
	const unsigned group = (const unsigned[]){1, 8, 64, SESSIONS}[_i / 2];

	for (unsigned i = 0; i < SESSIONS; i++) {
		extend(&sessions[i], UINT32_MAX, TASK_BYTES / 2);
		extend(&sessions[i], i / group, TASK_BYTES / 2);
	}
	for (unsigned turn = 0; turn < TURNS; turn++) {
		const unsigned moved = take_turn(turn, _i % 2);

		ck_assert(!moved || (turn == 1 && group > GW_ROUTING_FOLLOWERS));
		if (turn)
			check_balance(GW_ROUTING_FOLLOWERS);
	}
}
END_TEST

START_TEST(short_questions_after_one_system_prompt_are_spread)
{
	for (unsigned i = 0; i < SESSIONS; i++) {
		extend(&sessions[i], UINT32_MAX, TASK_BYTES);
		extend(&sessions[i], i, 20);
	}
	(void)take_turn(0, 1);
	check_balance(0);
}
END_TEST

START_TEST(a_session_stays_at_the_island_to_which_it_had_to_move)
{
	struct session *s = &sessions[0];
	struct gw_target *first = NULL;

	for (unsigned turn = 0; turn < TURNS; turn++) {
		extend(s, turn, TURN_BYTES);
		if (first)
			gw_routing_eject(routing, first, turn == 2);
		ck_assert_uint_eq(ask(s), turn == 2);
		first = first ? first : s->request.target;
		gw_routing_end(routing, &s->request);
	}
}
END_TEST

/* Only the other islands have reached the floor. A second sample of the same prompt does not wait. */
START_TEST(a_later_turn_that_keeps_its_cache_waits_for_its_island)
{
	const struct gw_admit_rules updated = {.takes_requests = 1, .served = 1};
	struct session *s = &sessions[0];
	struct gw_target *own;
	struct gw_routing_choice d;

	extend(s, 0, TASK_BYTES);
	(void)ask(s);
	own = s->request.target;
	gw_routing_end(routing, &s->request);
	for (unsigned i = 0; i < ISLANDS; i++)
		if (&islands[i] != own)
			gw_routing_update(routing, &islands[i], &updated);
	gw_routing_set_floor(routing, updated.run, 1);
	extend(s, 1, _i ? TURN_BYTES : 0);
	submit(s, 1);
	if (_i) {
		ck_assert(!gw_routing_next(routing, 1, &d));
		gw_routing_update(routing, own, &updated);
	}
	ck_assert(gw_routing_next(routing, 1, &d) && d.kind == GW_DECIDE_SEND);
	ck_assert_int_eq(s->request.target == own, _i);
	gw_routing_end(routing, &s->request);
}
END_TEST

/* The limit is 9 ns. An attempt, a full gate and a pause each take much longer. */
START_TEST(only_an_unbroken_wait_for_an_island_counts)
{
	struct gw_routed *q = &sessions[0].request;
	struct gw_routing_choice d;

	for (unsigned i = 0; i < ISLANDS; i++)
		gw_routing_set_down(routing, &islands[i], 1);
	submit(&sessions[0], 0);
	ck_assert(!gw_routing_next(routing, 1, &d));
	gw_routing_set_down(routing, &islands[0], 0);
	gw_routing_pause(routing, _i ? GW_PAUSE_NONE : GW_PAUSE_ALL);
	ck_assert_int_eq(gw_routing_next(routing, 5, &d), _i != 0);
	if (_i == 1)
		gw_routing_returned(routing, q, 0);
	if (_i == 2)
		gw_routing_no_room(routing, q, 1000);
	gw_routing_pause(routing, GW_PAUSE_NONE);
	gw_routing_set_down(routing, &islands[0], 1);
	ck_assert(!gw_routing_next(routing, 1000, &d));
	ck_assert_uint_eq(gw_routing_deadline(routing), 1009);
	ck_assert(gw_routing_next(routing, 1009, &d) && d.kind == GW_DECIDE_REFUSE);
}
END_TEST

/* A gate refuses one body in a second. It is healthy if it also answers one, or if no other is on its way. */
START_TEST(slow_refusals_shrink_the_room_of_a_gate_that_takes_nothing)
{
	enum { STUCK, ANSWERING, IDLE_LINK, BURST = 100, SECONDS = 20 };
	static struct gw_routed burst[BURST];
	struct gw_target *gate = &islands[0];
	struct gw_routing_choice d;

	for (unsigned i = 1; i < ISLANDS; i++)
		gw_routing_set_down(routing, &islands[i], 1);
	for (struct gw_routed *q = burst; q < burst + BURST; q++) {
		*q = (struct gw_routed){.kinds = ~0U};
		gw_want_any(&q->want);
		gw_routing_ask(routing, q);
		ck_assert(gw_routing_next(routing, 1, &d));
	}
	gate->sending_bytes = _i == IDLE_LINK ? 0 : 1 << 20;
	for (uint64_t second = 1; second <= SECONDS; second++) {
		struct gw_routed light = {.kinds = ~0U, .is_light = 1, .want = burst[0].want};

		gw_routing_no_room(routing, gate->sent.first, second * 1000000000);
		gw_routing_ask(routing, &light);
		ck_assert(gw_routing_next(routing, second * 1000000000, &d) && d.request == &light);
		gw_routing_end(routing, &light);
		if (_i == ANSWERING)
			gw_routing_end(routing, gate->sent.first);
		gw_routing_tick(routing, gate, &(struct gw_engine_load){0});
		ck_assert_int_eq(gw_routing_next(routing, second * 1000000000, &d), _i != STUCK);
	}
	ck_assert_uint_eq(gate->outstanding, _i == IDLE_LINK ? BURST : BURST - SECONDS);
	gate->sending_bytes = 0;
	gw_routing_tick(routing, gate, &(struct gw_engine_load){0});
	while (gw_routing_next(routing, SECONDS * UINT64_C(1000000000), &d))
		ck_assert_int_eq(d.kind, GW_DECIDE_SEND);
	ck_assert_uint_eq(gate->outstanding, _i == ANSWERING ? BURST - SECONDS : BURST);
}
END_TEST

START_TEST(a_long_queue_is_not_reviewed_for_every_change)
{
	static struct gw_routed many[ISLANDS * 1000 + 500];
	struct gw_target newcomer = {.island = &entries[ISLANDS]};
	struct gw_routing_choice d;
	uint64_t due_ns;

	for (struct gw_routed *q = many; q < many + sizeof many / sizeof many[0]; q++) {
		*q = (struct gw_routed){.kinds = ~0U};
		gw_want_any(&q->want);
		gw_routing_ask(routing, q);
		(void)gw_routing_next(routing, 1, &d);
	}
	gw_routing_set_down(routing, &islands[0], 1);
	ck_assert(!gw_routing_next(routing, 2, &d) && !gw_routing_add(routing, &newcomer));
	gw_routing_update(routing, &newcomer, &(struct gw_admit_rules){.takes_requests = 1});
	ck_assert(!gw_routing_next(routing, 3, &d));
	due_ns = gw_routing_deadline(routing);
	ck_assert_uint_lt(due_ns, 20000000);
	for (unsigned i = 0; i < 500; i++)
		ck_assert(gw_routing_next(routing, due_ns, &d) && d.request == &many[ISLANDS * 1000 + i]);
}
END_TEST

START_TEST(the_loads_of_sglangs_ranks_are_summed)
{
	static const char json[] = "{\"loads\":[{\"num_running_reqs\":4,\"num_waiting_reqs\":6,"
				   "\"decode_moments\":[1.0,2.0,3.0,4.0,5.0,620.0]},"
				   "{\"num_running_reqs\":1,\"decode_moments\":null}]}";
	struct gw_engine_load load;

	for (size_t n = 0; n < sizeof json; n++)
		gw_engine_load_parse_sglang(&load, (struct gw_bytes){n ? (const uint8_t *)json : NULL, n});
	ck_assert(load.is_known && load.v[GW_LOAD_RUNNING] == 5 && load.v[GW_LOAD_WAITING] == 6);
	ck_assert_uint_eq(load.v[GW_LOAD_GENERATION_TOKENS], 620);
}
END_TEST

/* Returns the index of the island that gets the request, WAITS or REFUSED. */
enum { WAITS = -1, REFUSED = -2 };
static int try_request(struct gw_routed q, const char *accept, uint64_t now_ns)
{
	struct gw_routing_choice d;
	int result = WAITS;

	q.kinds = ~0U;
	gw_want_any(&q.want);
	ck_assert(!gw_want_header(&q.want, accept, strlen(accept), NULL));
	q.want.spans_precisions = q.precisions != 0;
	gw_routing_ask(routing, &q);
	if (gw_routing_next(routing, now_ns, &d))
		result = q.target ? (int)(q.target - islands) : REFUSED;
	gw_routing_end(routing, &q);
	return result;
}

START_TEST(runs_and_floors_cover_all_precisions)
{
	const struct gw_routed second = {.precisions = 2};
	struct gw_admit_rules rules = {.takes_requests = 1, .run[15] = 7};

	islands[3].precision = 1;
	gw_routing_update(routing, &islands[3], &rules);
	gw_routing_set_newest_run(routing, islands[0].rules.run);
	ck_assert_int_eq(try_request(second, "run=00000000000000000000000000000000", 1), 3);
	ck_assert_int_eq(try_request(second, "run=00000000000000000000000100000007", 1), REFUSED);
	ck_assert_int_eq(try_request((struct gw_routed){0}, "run=00000000000000000000000000000001", 1), REFUSED);
	gw_routing_set_floor(routing, islands[0].rules.run, 1);
	ck_assert_int_eq(try_request(second, "", 1), WAITS);
	rules.served = 1;
	gw_routing_update(routing, &islands[3], &rules);
	ck_assert_int_eq(try_request(second, "", 1), 3);
	gw_routing_set_newest_run(routing, (uint8_t[16]){1}); /* The second precision has missed a rewind. */
	ck_assert_int_eq(try_request(second, "", 1), WAITS);
	ck_assert_int_eq(try_request((struct gw_routed){.precisions = 2, .may_change_precision = 1}, "", 1), WAITS);
	ck_assert_int_eq(try_request((struct gw_routed){.precisions = 4, .may_change_precision = 1}, "", 1), REFUSED);
}
END_TEST

START_TEST(a_held_island_gets_only_the_evaluations_of_its_run)
{
	const struct gw_routed any = {0};

	gw_routing_set_holds(routing, &(struct gw_fleet_hold){.id = 1}, 1);
	gw_routing_hold(routing, &islands[2], 1);
	for (int i = 0; i < ISLANDS; i++)
		ck_assert_int_ne(try_request(any, "max=1", 1), 2);
	gw_routing_set_newest_run(routing, (uint8_t[16]){1});
	gw_routing_pause(routing, GW_PAUSE_ALL);
	ck_assert_int_eq(try_request(any, "exact=0", 4), 2);
	ck_assert_int_eq(try_request(any, "exact=0, run=0100", 4), WAITS);
	gw_routing_set_holds(routing, NULL, 0);
	ck_assert_int_eq(try_request(any, "exact=0", 5), WAITS);
}
END_TEST

START_TEST(requests_wait_while_islands_are_expected)
{
	struct gw_routing_choice d;

	for (unsigned i = 0; i < ISLANDS; i++)
		gw_routing_set_down(routing, &islands[i], 1);
	submit(&sessions[0], 0);
	ck_assert(!gw_routing_next(routing, 1, &d));
	gw_routing_expect_islands(routing, 100);
	ck_assert(!gw_routing_next(routing, 50, &d));
	ck_assert_int_eq(try_request((struct gw_routed){0}, "wait=0s", 50), REFUSED);
	gw_routing_expect_islands(routing, _i ? 0 : 100);
	ck_assert(!gw_routing_next(routing, 100, &d));
	ck_assert(gw_routing_next(routing, 101, &d) && d.kind == GW_DECIDE_REFUSE);
}
END_TEST

static Suite *suite(void)
{
	Suite *s = suite_create("sessions");
	TCase *t = tcase_create("all");

	tcase_set_timeout(t, 30);
	tcase_add_checked_fixture(t, setup, teardown);
	tcase_add_loop_test(t, sessions_stay_where_they_are_and_do_not_pile_up, 0, 8);
	tcase_add_test(t, short_questions_after_one_system_prompt_are_spread);
	tcase_add_test(t, a_session_stays_at_the_island_to_which_it_had_to_move);
	tcase_add_loop_test(t, a_later_turn_that_keeps_its_cache_waits_for_its_island, 0, 2);
	tcase_add_loop_test(t, only_an_unbroken_wait_for_an_island_counts, 0, 3);
	tcase_add_loop_test(t, slow_refusals_shrink_the_room_of_a_gate_that_takes_nothing, 0, 3);
	tcase_add_test(t, a_long_queue_is_not_reviewed_for_every_change);
	tcase_add_test(t, the_loads_of_sglangs_ranks_are_summed);
	tcase_add_test(t, runs_and_floors_cover_all_precisions);
	tcase_add_test(t, a_held_island_gets_only_the_evaluations_of_its_run);
	tcase_add_loop_test(t, requests_wait_while_islands_are_expected, 0, 2);
	suite_add_tcase(s, t);
	return s;
}

UNIT_MAIN(suite)
