#include "holds.h"

#include <string.h>

#include "../stories.h"

static void evaluate_for(unsigned seconds)
{
	w.evaluator_n = 1;
	w.evaluations = 0;
	world_run(seconds);
}

void a_hold_is_placed_again(uint64_t seed)
{
	for (enum scaler scaler = LISTS_JOBS; scaler < NO_SCALER; scaler++) {
		begin_serving(seed, scaler, 2);
		MUST(!world_hold(w.newest, 1));
		evaluate_for(HOUR_S / 2);
		world_kill(world_find(GW_FLEET_HELD));
		world_restart_pool();
		evaluate_for(HOUR_S / 2);
		MUST(w.evaluations && world_count(GW_FLEET_HELD) == 1 && world_count(GW_FLEET_SERVING) == 2);
		world_end();
	}
}

void a_hold_that_is_released_while_its_island_is_away_stays_released(uint64_t seed)
{
	enum { ALL, ITS_VERSION, AND_MANY_OTHERS, ONLY_ANOTHER, CASES };

	for (int i = 0; i < 2 * CASES; i++) {
		const int released = i / 2;
		struct island *is;

		serve_without_scaler(seed);
		(void)world_add_island(1);
		world_run(60);
		MUST(!world_hold(w.newest, 1));
		world_run(2);
		is = world_find(GW_FLEET_HELD);
		world_freeze(is);
		world_run(i % 2 ? 600 : 1);
		gw_fleet_release_holds(&w.fleet, released == ALL ? GW_WANT_ANY
								 : w.evaluated_version + (released == ONLY_ANOTHER));
		for (uint64_t version = 1000; released == AND_MANY_OTHERS && version < 1100; version++)
			gw_fleet_release_holds(&w.fleet, version);
		world_run(600);
		world_restart_pool();
		is->is_frozen = 0;
		for (int s = 0; s < 60; s++) {
			world_run(1);
			MUST(w.fleet.hold_n == (released == ONLY_ANOTHER));
		}
		if (released != ONLY_ANOTHER) {
			MUST(world_count(GW_FLEET_SERVING) == 2 && !world_hold(w.newest, 1));
			world_run(2);
		}
		MUST(world_count(GW_FLEET_HELD) == 1);
		world_end();
	}
}

/* The fleet has a spare island, which cannot go back. New ones can load the version, or are of another precision. */
void a_hold_gets_a_new_island_or_is_given_up(uint64_t seed)
{
	for (unsigned i = 0; i < 6; i++) {
		unsigned submitted;

		begin_serving(seed, (enum scaler)(i % 3), 3);
		MUST(!world_hold(w.newest, 1));
		evaluate_for(HOUR_S / 2);
		w.client_n = 1 + SLOTS;
		while (w.fleet.demand.wanted > 2)
			world_run(1);
		w.precision = i / 3;
		submitted = w.submitted;
		world_kill(world_find(GW_FLEET_HELD));
		evaluate_for(HOUR_S);
		MUST(w.precision ? w.lost_evaluations != 0 : w.evaluations > 10);
		MUST(w.submitted - submitted <= 4);
		world_end();
	}
}

void a_hold_outlives_time_limits(uint64_t seed)
{
	world_begin(seed, LISTS_JOBS, 0);
	w.life_s = 1200;
	w.client_n = 2 * SLOTS;
	world_run(HOUR_S);
	MUST(!world_hold(w.newest + 1, 1));
	world_run(2 * w.step_s);
	for (int i = 0; i < 8; i++) {
		w.idle_s = 0;
		evaluate_for(HOUR_S / 4);
		MUST(w.evaluations > 10 && (!i || !w.idle_s) && !world_hold(w.evaluated_version, 1));
	}
	world_end();
}

void islands_that_expire_can_be_held(uint64_t seed)
{
	world_begin(seed, LISTS_JOBS, 0);
	w.life_s = 600;
	w.step_s = 300;
	w.client_n = 2 * SLOTS;
	world_run(HOUR_S);
	for (int i = 0; i < 40; i++) {
		MUST(!world_hold(w.newest + 1, 1));
		gw_fleet_release_holds(&w.fleet, GW_WANT_ANY);
		world_run(37);
	}
	world_end();
}

void a_version_that_never_comes_is_given_up(uint64_t seed)
{
	unsigned submitted;

	begin_serving(seed, LISTS_JOBS, 2);
	MUST(!world_hold(w.newest + 1, 1));
	w.skips_held_versions = 1;
	submitted = w.submitted;
	world_run(HOUR_S);
	w.client_n = 0;
	world_run(2 * HOUR_S);
	MUST(w.submitted - submitted <= 4 && !world_count_jobs());
	world_end();
}

void a_hold_whose_version_is_left_out_is_lost_at_once(uint64_t seed)
{
	for (enum scaler scaler = LISTS_JOBS; scaler <= NO_SCALER; scaler++) {
		begin_serving(seed, scaler == NO_SCALER ? LISTS_JOBS : scaler, 2);
		w.scaler = scaler;
		MUST(!world_hold(w.newest + 2, 1));
		world_skip_to(w.newest + 4);
		for (int restarts = 0; restarts < 2; restarts++) {
			w.lost_evaluations = 0;
			evaluate_for(restarts ? 1 : 60);
			MUST(w.lost_evaluations && !w.evaluations && w.fleet.wanted == w.fleet.demand.wanted);
			MUST(world_hold(w.evaluated_version, 1));
			world_restart_pool();
		}
		w.evaluator_n = 0;
		world_rewind(w.evaluated_version - 1); /* The next run has that version. */
		w.evaluated_run = w.run;
		world_run(HOUR_S / 2);
		evaluate_for(300);
		MUST(w.evaluations);
		world_end();
	}
}

void an_island_keeps_a_held_version_that_the_run_has_lost(uint64_t seed)
{
	begin_serving(seed, LISTS_JOBS, 2);
	MUST(!world_hold(w.newest, 1));
	world_run(2);
	w.newest--;
	world_skip_to(w.newest + 2);
	evaluate_for(300);
	MUST(w.evaluations && !w.lost_evaluations);
	world_end();
}

void held_weights_outlast_a_rewind_or_are_known_to_be_lost(uint64_t seed)
{
	begin_serving(seed, LISTS_JOBS, 2);
	MUST(!world_hold(w.newest, 1));
	world_run(2);
	world_rewind(w.newest - 5);
	evaluate_for(HOUR_S);
	MUST(w.evaluations && !w.lost_evaluations);
	world_kill(world_find(GW_FLEET_HELD));
	evaluate_for(HOUR_S);
	MUST(w.evaluations <= 1 && w.lost_evaluations && w.fleet.wanted == w.fleet.demand.wanted);
	world_end();
}

void a_further_island_starts_in_time_for_a_coming_version(uint64_t seed)
{
	begin_serving(seed, LISTS_JOBS, 1);
	MUST(!world_hold(w.newest + 40, 1));
	world_run(10 * w.step_s);
	MUST(world_count_jobs() == 1);
	world_rewind(w.newest - 3);
	w.evaluated_run = w.run;
	world_run(60);
	w.idle_s = 0;
	world_run(40 * w.step_s);
	MUST(!w.idle_s && world_count(GW_FLEET_HELD) == 1);
	evaluate_for(300);
	MUST(w.evaluations);
	world_end();
}

void a_hold_has_one_precision(uint64_t seed)
{
	world_begin(seed, NO_SCALER, 1);
	for (unsigned i = 0; i < 4; i++) {
		w.precision = i % 2;
		(void)world_add_island(i);
	}
	world_run(2 * w.boot_s);
	MUST(world_hold(0, 3) && !world_hold(0, 2));
	world_run(2);
	MUST(w.islands[0].target.is_held && w.islands[2].target.is_held && world_count(GW_FLEET_HELD) == 2);
	world_end();
}
