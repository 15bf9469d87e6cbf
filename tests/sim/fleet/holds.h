/* The stories about holds, and the helpers of stories.c that they use. */
#pragma once

#include "world.h"

enum { HOUR_S = 3600 };

void begin_serving(uint64_t seed, enum scaler scaler, unsigned islands);
void serve_without_scaler(uint64_t seed);

void a_hold_is_placed_again(uint64_t seed);
void a_hold_that_is_released_while_its_island_is_away_stays_released(uint64_t seed);
void a_hold_gets_a_new_island_or_is_given_up(uint64_t seed);
void a_hold_outlives_time_limits(uint64_t seed);
void islands_that_expire_can_be_held(uint64_t seed);
void a_version_that_never_comes_is_given_up(uint64_t seed);
void a_hold_whose_version_is_left_out_is_lost_at_once(uint64_t seed);
void an_island_keeps_a_held_version_that_the_run_has_lost(uint64_t seed);
void held_weights_outlast_a_rewind_or_are_known_to_be_lost(uint64_t seed);
void a_further_island_starts_in_time_for_a_coming_version(uint64_t seed);
void a_hold_has_one_precision(uint64_t seed);
