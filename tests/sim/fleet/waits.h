/* The stories about waits, and the helper of stories.c that they use. */
#pragma once

#include "world.h"

void something_happens(void);

void a_stopped_engine_is_a_trouble_until_one_starts(uint64_t seed);
void a_hold_on_the_last_engine_is_a_trouble(uint64_t seed);
void a_pause_names_the_island_that_holds_it_up(uint64_t seed);
void an_update_can_go_on_without_a_troubled_island(uint64_t seed);
void a_look_at_the_demand_is_no_scaler(uint64_t seed);
void a_missing_precision_is_named(uint64_t seed);
void every_wait_ends_or_is_a_trouble_whose_remedy_ends_it(uint64_t seed);
