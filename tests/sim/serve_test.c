/* When `godwit serve` restarts its engine, how it starts the next one, and when it gives up. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "serve_world.h"
#include "stories.h"

#define CHECK(holds) check(holds, #holds, __LINE__)
#define EXPECT(world, trace, ...) expect(world, trace, (const enum fate[]){__VA_ARGS__, FATES}, __LINE__)

static void check(bool holds, const char *what, int line)
{
	if (holds)
		return;
	printf("FAILED in line %d: %s\n", line, what);
	exit(1);
}

/* The trace has a letter for each start: from a Stream, from a Directory, or Unwatched. It ends with '.' if the
 * supervisor gives up, '!' if it does so after too many starts, and '?' if it waits for ever. */
static void expect(struct serve_world *w, const char *wanted, const enum fate *fates, int line)
{
	const struct start *t = &w->machine.start;
	char trace[64] = "", *at = trace;

	for (; *fates != FATES && w->machine.state != SUPERVISOR_FINISHED; fates++) {
		if (!serve_world_start(w)) {
			*at = '?';
			break;
		}
		*at++ = t->is_streamed ? 'S' : t->is_unwatched ? 'U' : 'D';
		if (serve_world_run(w, *fates) && w->last_order != ORDER_START_AGAIN)
			*at = w->last_order == ORDER_GIVE_UP ? '.' : '!';
	}
	check(!strcmp(trace, wanted), trace, line);
}

static void a_start_that_dies_is_repeated_in_plainer_ways(uint64_t seed)
{
	struct serve_world w;

	serve_world_init(&w, seed);
	EXPECT(&w, "SDU.", FATE_DIES_LOADING, FATE_DIES_LOADING, FATE_DIES_LOADING, FATE_SERVES);
	serve_world_init(&w, seed);
	EXPECT(&w, "S.", FATE_USAGE_ERROR, FATE_SERVES);
	serve_world_init(&w, seed);
	EXPECT(&w, "SDS", FATE_DIES_LOADING, FATE_DIES_SERVING, FATE_SERVES);
	serve_world_init(&w, seed);
	EXPECT(&w, "SSSDS", FATE_STREAM_FAILS, FATE_STREAM_FAILS, FATE_STREAM_FAILS, FATE_DIES_SERVING, FATE_SERVES);
}

static void unwatched_starts_grow_while_watched_ones_die(uint64_t seed)
{
	struct serve_world w;

	serve_world_init(&w, seed);
	EXPECT(&w, "SUS", FATE_DIES_VERIFIED, FATE_CANNOT_LOAD, FATE_DIES_VERIFIED);
	for (int i = 0; i < 8; i++)
		EXPECT(&w, "U", FATE_CANNOT_LOAD);
	EXPECT(&w, "SSUS", FATE_DIES_SERVING, FATE_DIES_VERIFIED, FATE_CANNOT_LOAD, FATE_SERVES);
}

static void some_failures_get_another_chance(uint64_t seed)
{
	struct serve_world w;

	serve_world_init(&w, seed);
	EXPECT(&w, "SSU", FATE_ASKS_FOR_RESTART, FATE_ASKS_FOR_RESTART, FATE_SERVES);
	serve_world_init(&w, seed);
	w.machine.spans_hosts = true;
	EXPECT(&w, "SSDUUU!", FATE_DIES_LOADING, FATE_DIES_LOADING, FATE_DIES_LOADING, FATE_DIES_LOADING,
	       FATE_DIES_LOADING, FATE_DIES_LOADING, FATE_SERVES);
}

static void a_full_disk_keeps_no_engine_from_starting(uint64_t seed)
{
	struct serve_world w;

	serve_world_init(&w, seed);
	w.has_room = false;
	EXPECT(&w, "SSS", FATE_DIES_LOADING, FATE_DIES_VERIFIED, FATE_DIES_SERVING);
	EXPECT(&w, "SSSS", FATE_STREAM_FAILS, FATE_STREAM_FAILS, FATE_STREAM_FAILS, FATE_DIES_LOADING);
	w.has_room = true;
	EXPECT(&w, "D", FATE_SERVES);
	serve_world_init(&w, seed);
	w.has_room = w.machine.can_stream = false;
	EXPECT(&w, "?", FATE_SERVES);
}

static void only_failed_starts_are_a_reason_to_give_up(uint64_t seed)
{
	struct serve_world w;

	serve_world_init(&w, seed);
	for (int i = 0; i < 20; i++)
		EXPECT(&w, "SS", FATE_NEEDS_OTHER_FILES, FATE_DIES_SERVING);
	EXPECT(&w, "SDUUUU!", FATE_DIES_LOADING, FATE_DIES_LOADING, FATE_DIES_LOADING, FATE_DIES_LOADING,
	       FATE_DIES_LOADING, FATE_DIES_LOADING, FATE_SERVES);
}

static void the_backoff_doubles_until_a_restart_is_planned(uint64_t seed)
{
	static const unsigned seconds[] = {0, 1, 2, 4, 8, 16, 30, 30};
	struct serve_world w;

	serve_world_init(&w, seed);
	for (size_t i = 0; i < sizeof seconds / sizeof *seconds; i++) {
		EXPECT(&w, "S", FATE_DIES_SERVING);
		CHECK(w.machine.restart_ns == w.now_ns + seconds[i] * SECOND_NS);
	}
	EXPECT(&w, "S", FATE_CANNOT_LOAD);
	CHECK(w.machine.restart_ns == w.now_ns);
}

static void without_a_limit_no_engine_is_too_slow(uint64_t seed)
{
	struct serve_world w;

	serve_world_init(&w, seed);
	w.stall_ns = 0;
	CHECK(serve_world_start(&w) && !serve_world_run(&w, FATE_HANGS_IDLE));
}

/* The cause that each fate must be given, and after how many seconds. */
static const struct {
	enum end_cause cause;
	unsigned after_s;
} verdicts[FATES] = {
	[FATE_USAGE_ERROR] = {END_DIED, 0},
	[FATE_DIES_LOADING] = {END_DIED, 0},
	[FATE_STREAM_FAILS] = {END_STREAM_FAILED, 0},
	[FATE_HANGS_LOADING] = {END_HANGS, 600 - 14},
	[FATE_ASKS_FOR_RESTART] = {END_STOPPED, 0},
	[FATE_INCOMPLETE] = {END_INCOMPLETE, 0},
	[FATE_LACKS_HOOK] = {END_HOOK_REQUIRED, 0},
	[FATE_DIES_VERIFIED] = {END_DIED, 0},
	[FATE_DIES_SERVING] = {END_DIED, 0},
	[FATE_HANGS_IDLE] = {END_HANGS, 15 + 300},
	[FATE_HANGS_SPINNING] = {END_HANGS, 15 + 6 * 300},
	[FATE_LOSES_WORKER] = {END_LOST_WORKER, 15},
	[FATE_POISONED] = {END_DAMAGED, 300},
	[FATE_LACKS_MEMORY] = {END_DAMAGED, 300},
	[FATE_NEEDS_OTHER_FILES] = {END_OTHER_FILES, 10},
	[FATE_CANNOT_LOAD] = {END_CANNOT_LOAD, 0},
};

/* Returns whether another start follows. */
static bool meets_its_fate(struct serve_world *w, enum fate fate)
{
	const struct start *t = &w->machine.start;
	const bool is_bounded = !w->machine.spans_hosts && !t->is_unwatched;
	const bool must_end = fate == FATE_HANGS_LOADING ? is_bounded : verdicts[fate].cause != END_NONE;
	const uint64_t after_ns = verdicts[fate].after_s * SECOND_NS;

	if (getenv("SIM_LOG"))
		printf("fate %d at %llu s\n", (int)fate, w->now_ns / SECOND_NS);
	CHECK(serve_world_run(w, fate) == must_end);
	if (!must_end) {
		CHECK(w->machine.state == (fate == FATE_HANGS_LOADING ? SUPERVISOR_LOADING : SUPERVISOR_SERVING));
		return false;
	}
	CHECK(t->cause == (fate == FATE_STREAM_FAILS && !t->is_streamed ? END_DIED : verdicts[fate].cause));
	CHECK(w->faulty_ns >= after_ns);
	CHECK(w->faulty_ns <= after_ns + 15 * SECOND_NS || (fate == FATE_HANGS_IDLE && w->machine.spans_hosts));
	CHECK(!end_is_final(t->cause) || w->last_order == ORDER_GIVE_UP);
	CHECK((!end_is_planned(t->cause) && fate < FATE_DIES_SERVING) || w->last_order == ORDER_START_AGAIN);
	return w->last_order == ORDER_START_AGAIN;
}

static void each_fate_gets_its_verdict_whatever_came_before(uint64_t seed)
{
	for (uint64_t i = 0; i < 300; i++) {
		struct serve_world w;

		serve_world_init(&w, 1000 * seed + i);
		w.machine.spans_hosts = !gw_rng_below(&w.rng, 4);
		w.machine.can_stream = gw_rng_below(&w.rng, 4);
		do {
			const uint64_t ended_ns = w.now_ns;

			w.has_room = !w.machine.can_stream || gw_rng_below(&w.rng, 3);
			CHECK(serve_world_start(&w) && w.now_ns <= ended_ns + 35 * SECOND_NS);
			CHECK(!w.machine.start.is_streamed || w.now_ns >= w.old_workers_until_ns);
		} while (meets_its_fate(&w, (enum fate)gw_rng_below(&w.rng, FATES)));
	}
}

int main(void)
{
	static const struct story stories[] = {{"plainer starts", a_start_that_dies_is_repeated_in_plainer_ways},
					       {"unwatched starts", unwatched_starts_grow_while_watched_ones_die},
					       {"another chance", some_failures_get_another_chance},
					       {"full disk", a_full_disk_keeps_no_engine_from_starting},
					       {"giving up", only_failed_starts_are_a_reason_to_give_up},
					       {"backoff", the_backoff_doubles_until_a_restart_is_planned},
					       {"no limit", without_a_limit_no_engine_is_too_slow},
					       {"random fates", each_fate_gets_its_verdict_whatever_came_before}};

	return stories_main(stories, sizeof stories / sizeof stories[0], 5);
}
