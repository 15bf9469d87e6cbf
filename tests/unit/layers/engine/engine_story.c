/* Stories about commits that fail, at every step. */
#include <stdio.h>
#include <string.h>

#include "engine.h"
#include "engine_world.h"
#include "tests/unit/support/unit.h"

enum { LIMIT = 4000 };

static void attach(struct world *w)
{
	world_start_daemon(w);
	world_run(w, LIMIT);
	ck_assert_int_eq(gw_engine_state(w->engine), GW_ENGINE_SERVING);
	ck_assert_uint_eq(gw_engine_served(w->engine), 0);
}

/* Everybody alive computes, with that version. */
static void all_serve(const struct world *w, uint64_t version)
{
	for (uint32_t i = 0; i < w->ranks; i++)
		if (w->r[i].alive) {
			ck_assert_int_eq(w->r[i].computing, 1);
			ck_assert_uint_eq(w->r[i].label, version);
			ck_assert_int_eq(world_holds(w, i, version), 1);
		}
}

START_TEST(a_version_is_staged_and_committed)
{
	struct world w;

	world_init(&w, (uint32_t)_i % 3 + 1, _i / 3, 7);
	attach(&w);
	for (uint64_t v = 1; v < 5; v++) {
		ck_assert_int_eq(world_stage(&w, v, 1, 0), 0);
		world_run(&w, LIMIT);
		ck_assert_uint_eq(w.served, v);
		all_serve(&w, v);
	}
	ck_assert_uint_eq(w.applies, w.pauses * (w.in_process == WORLD_OLD_LIBRARY ? 2 : w.in_process == WORLD_IN_PROCESS));
	world_free(&w);
}
END_TEST

START_TEST(staged_twice_commits_once)
{
	struct world w;

	world_init(&w, 2, 0, 3);
	attach(&w);
	ck_assert_int_eq(world_stage(&w, 1, 0, 0), 0);
	world_run(&w, LIMIT);
	ck_assert_uint_eq(gw_engine_staged(w.engine), 1);
	all_serve(&w, 0);
	ck_assert_int_eq(world_stage(&w, 2, 1, 0), 0);
	world_run(&w, LIMIT);
	ck_assert_uint_eq(w.served, 2);
	all_serve(&w, 2);
	world_free(&w);
}
END_TEST

/* After whatever happened: a new daemon proves what is there and goes on. */
static void goes_on(struct world *w, uint64_t next)
{
	if (!w->daemon)
		world_start_daemon(w);
	world_run(w, LIMIT);
	ck_assert_int_eq(gw_engine_state(w->engine), GW_ENGINE_SERVING);
	ck_assert_int_eq(world_stage(w, next, 1, 0), 0);
	world_run(w, LIMIT);
	ck_assert_uint_eq(w->served, next);
	all_serve(w, next);
}

/* The daemon dies after k steps of a commit, in many orders. */
START_TEST(daemon_dies_at_every_step)
{
	int in_process = _i % WORLD_METHODS, done = 0;
	unsigned olds = 0, news = 0;

	for (unsigned k = 0; !done; k++)
		for (uint64_t seed = 0; seed < 40; seed++) {
			struct world w;
			uint64_t v;
			unsigned i;

			world_init(&w, (uint32_t)(_i / WORLD_METHODS) + 1, in_process, seed);
			attach(&w);
			ck_assert_int_eq(world_stage(&w, 1, 1, 0), 0);
			for (i = 0; i < k && world_step(&w); i++)
				continue;
			done |= i < k && seed == 39;
			world_kill_daemon(&w);
			world_run(&w, LIMIT);
			v = w.r[0].label;
			ck_assert(v == 0 || v == 1);
			all_serve(&w, v);
			news += v == 1;
			olds += v == 0;
			goes_on(&w, 2);
			world_free(&w);
		}
	ck_assert_uint_gt(olds, 0);
	ck_assert_uint_gt(news, 0);
}
END_TEST

/* A rank dies after k steps: the daemon undoes on the other, and lets it go. */
START_TEST(rank_dies_at_every_step)
{
	int done = 0;

	for (unsigned k = 0; !done; k++)
		for (uint64_t seed = 0; seed < 40; seed++) {
			struct world w;
			unsigned i;

			world_init(&w, 2, _i, seed);
			attach(&w);
			ck_assert_int_eq(world_stage(&w, 1, 1, 0), 0);
			for (i = 0; i < k && world_step(&w); i++)
				continue;
			done |= i < k && seed == 39;
			world_kill_rank(&w, 1);
			world_run(&w, LIMIT);
			ck_assert_int_eq(gw_engine_state(w.engine), GW_ENGINE_DETACHED);
			/* The one that is left holds a whole version, and knows which. */
			all_serve(&w, w.r[0].label);
			world_free(&w);
		}
}
END_TEST

/* Both die: the page alone decides, and a rank that waits for a dead one gives up in poison. */
START_TEST(daemon_and_rank_die)
{
	unsigned poisoned = 0;

	for (unsigned k = 0; k < 60; k++)
		for (uint64_t seed = 0; seed < 20; seed++) {
			struct world w;

			world_init(&w, 2, _i, seed);
			attach(&w);
			ck_assert_int_eq(world_stage(&w, 1, 1, 0), 0);
			for (unsigned i = 0; i < k && world_step(&w); i++)
				continue;
			world_kill_daemon(&w);
			world_kill_rank(&w, 1);
			world_run(&w, LIMIT);
			poisoned += (unsigned)w.r[0].poisoned;
			if (!w.r[0].poisoned)
				all_serve(&w, w.r[0].label);
			world_free(&w);
		}
	ck_assert_uint_gt(poisoned, 0);
}
END_TEST

START_TEST(an_op_that_fails_is_undone)
{
	struct world w;

	for (uint64_t seed = 0; seed < 50; seed++) {
		world_init(&w, 2, 0, seed);
		attach(&w);
		w.fail_op = GW_OP_SWAP;
		ck_assert_int_eq(world_stage(&w, 1, 1, 0), 0);
		world_run(&w, LIMIT);
		ck_assert_uint_eq(w.failed, 1);
		ck_assert_int_eq(w.failed_err, GW_EDEVICE);
		all_serve(&w, 0);
		goes_on(&w, 1);
		world_free(&w);
	}
}
END_TEST

/* The check finds it while the engine serves, which is stopped without any commit. */
START_TEST(a_place_lacks_its_old_bits_before_the_pause)
{
	struct world w;

	world_init(&w, 2, _i, 5);
	attach(&w);
	w.r[1].computing = 0; /* about to be found out */
	w.stray_when_listed = 1;
	ck_assert_int_eq(world_stage(&w, 1, 1, 0), 0);
	world_run(&w, LIMIT);
	ck_assert_int_eq(w.failed_err, GW_EBASE);
	ck_assert_uint_eq(w.pauses, 0);
	ck_assert_int_eq(gw_engine_state(w.engine), GW_ENGINE_POISONED);
	ck_assert_int_eq(w.r[0].poisoned && world_holds(&w, 0, 0), 1);
	world_free(&w);
}
END_TEST

/* Something else wrote to the weights after the check: all stays as it was, all is proven again, and it is poisoned until an anchor. */
START_TEST(a_place_that_holds_neither)
{
	struct world w;
	uint64_t before[WORLD_ELEMENTS / 4];

	world_init(&w, 2, _i, 5);
	attach(&w);
	ck_assert_int_eq(world_stage(&w, 1, 0, 0), 0);
	world_run(&w, LIMIT);
	/* Element 1 changes with version 1, so the list names it. */
	w.r[1].computing = 0;
	w.r[1].memory[1] ^= 0x8000;
	memcpy(before, w.r[1].memory, sizeof before);
	ck_assert_int_eq(gw_engine_staged(w.engine) == 1, 1);
	ck_assert_int_eq(world_command(&w, (struct gw_engine_command){.kind = GW_EC_COMMIT}), 0);
	world_run(&w, LIMIT);
	ck_assert_int_eq(memcmp(before, w.r[1].memory, sizeof before), 0);
	ck_assert_int_eq(world_holds(&w, 0, 0), 1);
	ck_assert_int_eq(gw_engine_state(w.engine), GW_ENGINE_POISONED);
	ck_assert_int_eq(w.r[0].computing, 0);
	ck_assert_int_eq(w.r[0].poisoned, 1);
	/* A patch cannot help; an anchor does. */
	ck_assert_int_eq(world_stage(&w, 1, 1, 0), GW_ESTATE);
	ck_assert_int_eq(world_stage(&w, 2, 1, 1), 0);
	world_run(&w, LIMIT);
	ck_assert_int_eq(gw_engine_state(w.engine), GW_ENGINE_SERVING);
	all_serve(&w, 2);
	world_free(&w);
}
END_TEST

/* An anchor that is to cure a poison, cut at every step. */
START_TEST(daemon_dies_while_it_cures)
{
	for (unsigned k = 0; k < 60; k++)
		for (uint64_t seed = 0; seed < 10; seed++) {
			struct world w;
			struct gw_engine_command scrub = {.kind = GW_EC_SCRUB};

			world_init(&w, 2, _i, seed);
			attach(&w);
			w.r[0].computing = w.r[1].computing = 0; /* about to be found out */
			w.r[1].memory[2] ^= 1;
			ck_assert_int_eq(world_command(&w, scrub), 0);
			world_run(&w, LIMIT);
			ck_assert_int_eq(gw_engine_state(w.engine), GW_ENGINE_POISONED);
			ck_assert_int_eq(world_stage(&w, 1, 1, 1), 0);
			for (unsigned i = 0; i < k && world_step(&w); i++)
				continue;
			world_kill_daemon(&w);
			world_run(&w, LIMIT);
			/* Either nobody computes, or all with the anchor. */
			ck_assert_int_eq(w.r[0].computing, w.r[1].computing);
			if (w.r[0].computing)
				all_serve(&w, 1);
			world_free(&w);
		}
}
END_TEST

START_TEST(a_rank_that_does_not_pause)
{
	struct world w;

	world_init(&w, 2, 0, 9);
	attach(&w);
	w.stuck_rank = 1;
	ck_assert_int_eq(world_stage(&w, 1, 1, 0), 0);
	world_run(&w, LIMIT);
	ck_assert_uint_eq(w.failed, 1);
	ck_assert_int_eq(w.failed_err, GW_ETIMEOUT);
	ck_assert_int_eq(world_holds(&w, 0, 0), 1);
	w.stuck_rank = -1;
	goes_on(&w, 1);
	world_free(&w);
}
END_TEST

START_TEST(weights_that_are_not_what_they_claim)
{
	struct world w;

	world_init(&w, 2, 0, 4);
	w.r[1].memory[3] ^= 1;
	world_start_daemon(&w);
	world_run(&w, LIMIT);
	ck_assert_int_eq(w.refused, GW_EFINGERPRINT);
	ck_assert_int_eq(gw_engine_state(w.engine), GW_ENGINE_DETACHED);
	ck_assert_int_eq(w.r[0].computing, 0);
	world_free(&w);
}
END_TEST

/* An engine that does not say what it holds: nobody knows, and an anchor makes it known. */
START_TEST(weights_of_no_known_version)
{
	struct world w;

	world_init(&w, 2, 0, 4);
	for (uint32_t i = 0; i < 2; i++) {
		w.r[i].label = GW_VERSION_NONE;
		w.r[i].memory[5] ^= 3;
	}
	world_start_daemon(&w);
	world_run(&w, LIMIT);
	ck_assert_int_eq(w.refused, 0);
	ck_assert_int_eq(gw_engine_state(w.engine), GW_ENGINE_POISONED);
	ck_assert_int_eq(w.r[0].computing + w.r[1].computing, 0);
	ck_assert_int_eq(world_stage(&w, 1, 1, 0), GW_ESTATE);
	ck_assert_int_eq(world_stage(&w, 1, 1, 1), 0);
	world_run(&w, LIMIT);
	all_serve(&w, 1);
	world_free(&w);
}
END_TEST

/* A daemon that hangs in a pause may still write: nobody computes, until it goes on, or is gone. */
/* An engine was away while its daemon went on for many versions: it is not sent away, but told to load a later one. */
START_TEST(weights_of_a_forgotten_version)
{
	struct gw_engine_command reload = {.kind = GW_EC_RELOAD, .version = 5};
	struct world w;

	world_init(&w, 2, 0, 4);
	w.forgets = 1;
	world_start_daemon(&w);
	world_run(&w, LIMIT);
	ck_assert_int_eq(w.refused, 0);
	ck_assert_int_eq(gw_engine_state(w.engine), GW_ENGINE_POISONED);
	ck_assert_int_eq(w.r[0].computing + w.r[1].computing, 0);
	ck_assert_int_eq(world_command(&w, reload), 0);
	ck_assert_int_eq(gw_engine_state(w.engine), GW_ENGINE_DETACHED);
	world_free(&w);
}
END_TEST

START_TEST(daemon_hangs_in_a_pause)
{
	for (unsigned k = 0; k < 60; k++)
		for (int dies = 0; dies < 2; dies++) {
			struct gw_client_event tick = {.kind = GW_CE_TICK};
			struct world w;
			unsigned i;

			world_init(&w, 2, _i, k);
			attach(&w);
			ck_assert_int_eq(world_stage(&w, 1, 1, 0), 0);
			for (i = 0; i < k && world_step(&w); i++)
				continue;
			for (i = 0; i < 2; i++)
				if (gw_client_state(w.r[i].client) == GW_CLIENT_PAUSED) {
					struct gw_client_actions out;

					tick.now_ns = w.now_ns + 61000000000;
					gw_client_step(w.r[i].client, &tick, &out);
					ck_assert_int_eq(gw_client_state(w.r[i].client), GW_CLIENT_POISONED);
					ck_assert_uint_eq(gw_client_version(w.r[i].client), GW_VERSION_NONE);
				}
			if (dies)
				world_kill_daemon(&w);
			world_run(&w, LIMIT);
			ck_assert(dies || w.served == 1);
			all_serve(&w, w.r[0].label);
			world_free(&w);
		}
}
END_TEST

/* --- a host of an island: who decides is elsewhere --- */

static const struct gw_attempt attempt = {.coordinator = {7}, .number = 3};

static void commit_held(struct world *w, uint64_t to)
{
	struct gw_engine_command ev = {.kind = GW_EC_COMMIT, .attempt = &attempt};

	ck_assert_int_eq(world_stage(w, to, 0, 0), 0);
	ck_assert_int_eq(world_command(w, ev), 0);
}

/* The island answers what the daemon told it last; 0 where nothing is to be answered. */
static int island_says(struct world *w, enum gw_decision d)
{
	struct gw_engine_command ev = {.kind = GW_EC_DECIDE, .decision = d, .err = GW_EDOUBT};
	int told = w->island;

	w->island = 0;
	if (!told)
		return 0;
	if (told == GW_EA_ADOPTED)
		ev.kind = GW_EC_GO;
	return world_command(w, ev) == 0;
}

/* Steps until nothing can happen, with what the island says whenever it is asked. */
static void run_with_island(struct world *w, enum gw_decision d)
{
	do
		world_run(w, LIMIT);
	while (island_says(w, d));
}

static int any_in_doubt(const struct world *w)
{
	for (uint32_t i = 0; i < w->ranks; i++)
		if (w->r[i].alive && gw_client_state(w->r[i].client) == GW_CLIENT_DOUBT)
			return 1;
	return 0;
}

START_TEST(the_island_decides)
{
	for (int in_process = 0; in_process < 2; in_process++)
		for (enum gw_decision d = GW_DECISION_NEW; d <= GW_DECISION_OLD; d++) {
			struct world w;

			world_init(&w, 2, in_process, (uint64_t)_i);
			attach(&w);
			commit_held(&w, 1);
			world_run(&w, LIMIT);
			ck_assert_int_eq(gw_engine_state(w.engine), GW_ENGINE_REPORTED);
			ck_assert_int_eq(w.r[0].computing + w.r[1].computing, 0);
			ck_assert_int_eq(island_says(&w, d), 1);
			if (d == GW_DECISION_NEW)
				ck_assert_int_eq(gw_engine_state(w.engine), GW_ENGINE_ADOPTED);
			run_with_island(&w, d);
			all_serve(&w, d == GW_DECISION_NEW);
			ck_assert_uint_eq(d == GW_DECISION_NEW ? w.served : w.failed, 1);
			goes_on(&w, 2);
			world_free(&w);
		}
}
END_TEST

/* The daemon dies after k steps. What it reported stays in doubt until the next one tells what was decided; what it did not
 * is undone at once. */
START_TEST(daemon_of_an_island_dies_at_every_step)
{
	unsigned doubts = 0, olds = 0;
	int done = 0;

	for (unsigned k = 0; !done; k++)
		for (uint64_t seed = 0; seed < 30; seed++) {
			enum gw_decision d = seed % 2 ? GW_DECISION_NEW : GW_DECISION_OLD;
			int adopted = 0, doubt;
			struct world w;
			unsigned i;

			world_init(&w, (uint32_t)(_i / 2) + 1, _i % 2, seed);
			attach(&w);
			commit_held(&w, 1);
			for (i = 0; i < k && (world_step(&w) || island_says(&w, d)); i++)
				adopted |= gw_engine_state(w.engine) == GW_ENGINE_ADOPTED;
			done |= i < k && seed == 29;
			world_kill_daemon(&w);
			world_run(&w, LIMIT);
			doubt = any_in_doubt(&w);
			if (doubt) {
				for (uint32_t r = 0; r < w.ranks; r++)
					ck_assert_int_eq(w.r[r].computing, 0);
			} else {
				all_serve(&w, w.r[0].label);
				ck_assert(w.r[0].label == 0 || adopted);
			}
			doubts += (unsigned)doubt;
			olds += !doubt && w.r[0].label == 0;
			world_start_daemon(&w);
			run_with_island(&w, d);
			ck_assert_int_eq(gw_engine_state(w.engine), GW_ENGINE_SERVING);
			all_serve(&w, doubt ? d == GW_DECISION_NEW : w.r[0].label);
			goes_on(&w, 2);
			world_free(&w);
		}
	ck_assert_uint_gt(doubts, 0);
	ck_assert_uint_gt(olds, 0);
}
END_TEST

/* Nobody will ever know: the bits are proven, and they are those of the version that was written. */
START_TEST(what_nobody_knows_is_proven)
{
	struct world w;

	world_init(&w, 2, _i % 2, 5);
	attach(&w);
	commit_held(&w, 1);
	world_run(&w, LIMIT);
	if (_i / 2) { /* in doubt across a restart */
		world_kill_daemon(&w);
		world_run(&w, LIMIT);
		world_start_daemon(&w);
		world_run(&w, LIMIT);
		ck_assert_int_eq(gw_engine_state(w.engine), GW_ENGINE_DOUBT);
	}
	ck_assert_int_eq(island_says(&w, GW_DECISION_OPEN), 1);
	ck_assert_int_eq(w.r[0].computing + w.r[1].computing, 0);
	world_run(&w, LIMIT);
	all_serve(&w, 1);
	goes_on(&w, 2);
	world_free(&w);
}
END_TEST

/* Without a daemon the doubt becomes poison in time, and a decision still cures it. */
START_TEST(doubt_becomes_poison)
{
	struct gw_client_event tick = {.kind = GW_CE_TICK};
	struct gw_client_actions out;
	struct world w;

	world_init(&w, 1, 0, 5);
	attach(&w);
	commit_held(&w, 1);
	world_run(&w, LIMIT);
	world_kill_daemon(&w);
	world_run(&w, LIMIT);
	ck_assert_int_eq(gw_client_state(w.r[0].client), GW_CLIENT_DOUBT);
	tick.now_ns = w.now_ns + 61000000000;
	gw_client_step(w.r[0].client, &tick, &out);
	ck_assert_int_eq(gw_client_state(w.r[0].client), GW_CLIENT_POISONED);
	ck_assert_int_eq(world_holds(&w, 0, 1), 1); /* it promised */
	world_start_daemon(&w);
	run_with_island(&w, _i ? GW_DECISION_NEW : GW_DECISION_OLD);
	all_serve(&w, (uint64_t)_i);
	goes_on(&w, 2);
	world_free(&w);
}
END_TEST

/* The coordinator gives up while this host still pauses or writes. */
START_TEST(the_island_gives_up_before_the_report)
{
	for (unsigned k = 0; k < 60; k++)
		for (uint64_t seed = 0; seed < 10; seed++) {
			struct gw_engine_command old = {.kind = GW_EC_DECIDE, .decision = GW_DECISION_OLD, .err = GW_ETIMEOUT};
			struct world w;

			world_init(&w, 2, _i, seed);
			attach(&w);
			commit_held(&w, 1);
			for (unsigned i = 0; i < k && world_step(&w); i++)
				continue;
			if (world_command(&w, old)) {
				/* Not begun yet: it will be told that nobody waits for its report. */
				run_with_island(&w, GW_DECISION_OLD);
			}
			world_run(&w, LIMIT);
			all_serve(&w, 0);
			ck_assert_uint_eq(w.failed, 1);
			goes_on(&w, 2);
			world_free(&w);
		}
}
END_TEST

/* Ranks die while the island decides: what is left follows, then the engine is let go. */
START_TEST(a_rank_dies_while_the_island_decides)
{
	enum gw_decision d = _i % 2 ? GW_DECISION_NEW : GW_DECISION_OLD;
	struct world w;

	world_init(&w, 2, _i / 2 % 2, 8);
	attach(&w);
	commit_held(&w, 1);
	world_run(&w, LIMIT);
	if (_i / 4 && d == GW_DECISION_NEW)
		ck_assert_int_eq(island_says(&w, d), 1);
	world_kill_rank(&w, 1);
	world_run(&w, LIMIT);
	ck_assert_int_eq(w.r[0].computing, 0);
	run_with_island(&w, d);
	ck_assert_int_eq(gw_engine_state(w.engine), GW_ENGINE_DETACHED);
	all_serve(&w, d == GW_DECISION_NEW);
	world_free(&w);
}
END_TEST

/* --- an engine that must not compute before its owner says so --- */

static void told(struct world *w, enum gw_engine_command_kind kind)
{
	struct gw_engine_command ev = {.kind = kind};

	ck_assert_int_eq(world_command(w, ev), 0);
	world_run(w, LIMIT);
}

static void nobody_computes(const struct world *w, uint64_t holds)
{
	ck_assert_int_eq(gw_engine_state(w->engine), GW_ENGINE_WAITING);
	ck_assert_uint_eq(gw_engine_served(w->engine), holds);
	for (uint32_t i = 0; i < w->ranks; i++) {
		ck_assert_int_eq(w->r[i].computing, 0);
		ck_assert_int_eq(world_holds(w, i, holds), 1);
	}
}

static void attach_asking(struct world *w, uint64_t seed, int in_process)
{
	world_init(w, 2, in_process, seed);
	w->asks = 1;
	world_start_daemon(w);
	world_run(w, LIMIT);
	nobody_computes(w, 0);
}

START_TEST(an_engine_waits_and_catches_up)
{
	struct world w;

	attach_asking(&w, 3, _i);
	told(&w, GW_EC_GO);
	all_serve(&w, 0);
	told(&w, GW_EC_WAIT);
	nobody_computes(&w, 0);
	for (uint64_t v = 1; v < 4; v++) {
		ck_assert_int_eq(world_stage(&w, v, 1, 0), 0);
		world_run(&w, LIMIT);
		ck_assert_uint_eq(w.failed, GW_VERSION_NONE);
		nobody_computes(&w, v);
	}
	told(&w, GW_EC_GO);
	all_serve(&w, 3);
	/* Stopped with a version staged: that is committed all the same. */
	ck_assert_int_eq(world_stage(&w, 4, 0, 0), 0);
	world_run(&w, LIMIT);
	told(&w, GW_EC_WAIT);
	told(&w, GW_EC_COMMIT);
	nobody_computes(&w, 4);
	told(&w, GW_EC_GO);
	all_serve(&w, 4);
	world_free(&w);
}
END_TEST

/* Who did not compute does not begin because the daemon is gone; and holds one whole version. */
START_TEST(daemon_dies_while_an_engine_catches_up)
{
	unsigned olds = 0, news = 0;

	for (unsigned k = 0; k < 60; k++)
		for (uint64_t seed = 0; seed < 20; seed++) {
			struct world w;

			attach_asking(&w, seed, _i);
			told(&w, GW_EC_WAIT);
			ck_assert_int_eq(world_stage(&w, 1, 1, 0), 0);
			for (unsigned i = 0; i < k && world_step(&w); i++)
				continue;
			world_kill_daemon(&w);
			world_run(&w, LIMIT);
			for (uint32_t i = 0; i < 2; i++)
				ck_assert_int_eq(w.r[i].computing, 0);
			world_start_daemon(&w);
			world_run(&w, LIMIT);
			nobody_computes(&w, gw_engine_served(w.engine));
			olds += gw_engine_served(w.engine) == 0;
			news += gw_engine_served(w.engine) == 1;
			told(&w, GW_EC_GO);
			all_serve(&w, gw_engine_served(w.engine));
			world_free(&w);
		}
	ck_assert_uint_gt(olds, 0);
	ck_assert_uint_gt(news, 0);
}
END_TEST

/* --- the disk way, as one rank sees it --- */

static void client_takes(struct gw_client *c, const struct gw_msg *m, enum gw_client_event_kind kind, int err,
			 struct gw_client_actions *out)
{
	struct gw_client_event ev = {.kind = kind, .msg = m, .err = err};

	gw_client_step(c, &ev, out);
}

static void client_attached(struct gw_client *c, uint64_t version, struct gw_client_actions *out)
{
	struct gw_msg m = {.type = GW_MSG_eng_attach_ok};

	m.u.eng_attach_ok.version = version;
	client_takes(c, &m, GW_CE_MSG, 0, out);
}

START_TEST(a_folder_is_loaded)
{
	static const char path[] = "/var/lib/godwit/checkpoints/p/7-00";
	struct gw_client_config cfg = {.ranks = 1, .dev = gw_device_cpu()};
	struct gw_msg m = {.type = GW_MSG_eng_reload}, no = {.type = GW_MSG_eng_refused};
	struct gw_client_actions out;
	struct gw_client *c;

	m.u.eng_reload.version = 7;
	m.u.eng_reload.path = (struct gw_text){path, sizeof path - 1};
	memset(m.u.eng_reload.run, 3, 16);
	ck_assert_int_eq(gw_client_new(&c, &cfg), 0);
	client_takes(c, &m, GW_CE_MSG, 0, &out); /* before it is attached: no */
	ck_assert_int_eq(out.v[0].kind, GW_CA_CLOSE);

	client_attached(c, 6, &out);
	client_takes(c, &m, GW_CE_MSG, 0, &out);
	ck_assert_int_eq(out.v[0].kind, GW_CA_RELOAD);
	ck_assert_str_eq(out.v[0].text, path);
	ck_assert_uint_eq(out.v[0].version, 7);
	client_takes(c, NULL, GW_CE_LOST, 0, &out);
	ck_assert_uint_eq(out.n, 0);
	ck_assert_int_eq(gw_client_state(c), GW_CLIENT_RELOADING);
	/* Loaded: it claims the version, and serves nothing before that is proven. */
	client_takes(c, NULL, GW_CE_RELOADED, 0, &out);
	ck_assert_uint_eq(gw_client_claim(c), 7);
	ck_assert_uint_eq(gw_client_version(c), GW_VERSION_NONE);
	ck_assert_uint_eq(gw_client_run(c)[0], 3);
	client_attached(c, 7, &out);
	ck_assert_int_eq(out.v[1].kind, GW_CA_RESUME);
	client_takes(c, NULL, GW_CE_RESUMED, 0, &out);
	ck_assert_uint_eq(gw_client_version(c), 7);

	/* Not loaded: it claims nothing. */
	client_takes(c, &m, GW_CE_MSG, 0, &out);
	client_takes(c, NULL, GW_CE_RELOADED, GW_EIO, &out);
	ck_assert_int_eq(out.v[0].kind, GW_CA_POISONED);
	ck_assert_uint_eq(gw_client_claim(c), GW_VERSION_NONE);
	client_attached(c, 5, &out);
	client_takes(c, NULL, GW_CE_RESUMED, 0, &out);

	/* Loaded wrongly: it is refused, and claims nothing any more. */
	client_takes(c, &m, GW_CE_MSG, 0, &out);
	client_takes(c, NULL, GW_CE_RELOADED, 0, &out);
	no.u.eng_refused.err = GW_EFINGERPRINT;
	client_takes(c, &no, GW_CE_MSG, 0, &out);
	ck_assert_uint_eq(gw_client_claim(c), GW_VERSION_NONE);
	ck_assert_int_eq(gw_client_state(c), GW_CLIENT_POISONED);
	gw_client_free(c);
}
END_TEST

TCase *engine_story_tests(void)
{
	TCase *t = tcase_create("story");

	tcase_set_timeout(t, 120);
	tcase_add_loop_test(t, a_version_is_staged_and_committed, 0, 3 * WORLD_METHODS);
	tcase_add_test(t, staged_twice_commits_once);
	tcase_add_loop_test(t, daemon_dies_at_every_step, 0, 3 * WORLD_METHODS);
	tcase_add_loop_test(t, rank_dies_at_every_step, 0, WORLD_METHODS);
	tcase_add_loop_test(t, daemon_and_rank_die, 0, 2);
	tcase_add_test(t, an_op_that_fails_is_undone);
	tcase_add_loop_test(t, a_place_lacks_its_old_bits_before_the_pause, 0, 2);
	tcase_add_loop_test(t, a_place_that_holds_neither, 0, WORLD_METHODS);
	tcase_add_loop_test(t, daemon_dies_while_it_cures, 0, 2);
	tcase_add_test(t, a_rank_that_does_not_pause);
	tcase_add_test(t, weights_that_are_not_what_they_claim);
	tcase_add_test(t, weights_of_no_known_version);
	tcase_add_test(t, weights_of_a_forgotten_version);
	tcase_add_loop_test(t, daemon_hangs_in_a_pause, 0, 2);
	tcase_add_loop_test(t, the_island_decides, 0, 20);
	tcase_add_loop_test(t, daemon_of_an_island_dies_at_every_step, 0, 6);
	tcase_add_loop_test(t, what_nobody_knows_is_proven, 0, 4);
	tcase_add_loop_test(t, doubt_becomes_poison, 0, 2);
	tcase_add_loop_test(t, the_island_gives_up_before_the_report, 0, WORLD_METHODS);
	tcase_add_loop_test(t, a_rank_dies_while_the_island_decides, 0, 8);
	tcase_add_loop_test(t, an_engine_waits_and_catches_up, 0, 2);
	tcase_add_loop_test(t, daemon_dies_while_an_engine_catches_up, 0, 2);
	tcase_add_test(t, a_folder_is_loaded);
	return t;
}
