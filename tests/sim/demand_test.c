/*
 * The rules of pool/demand.h. Whole jobs run behind the pool's own machines (demand/world.h), and some are compared
 * with the best schedule in hindsight. `make bench-demand` does that for many more.
 */
#include <math.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "demand/hindsight.h"
#include "pool/clusters.h"
#include "stories.h"

enum { START_S = 600, SLOTS = 1 };
enum { SYNCHRONOUS = 0, ASYNCHRONOUS = 4, DROPPING = 6 }; /* of the typical jobs */

#define CHECK(condition) check(condition, #condition, __LINE__)

static void check(int holds, const char *text, int line)
{
	if (holds)
		return;
	printf("FAILED at line %d: %s\n", line, text);
	exit(1);
}

static void check_cost(const struct job *job)
{
	const struct hindsight best = find_best_schedule(job);
	const double ratio = cost_of(job, run_with_scaler(job)) / cost_of(job, best.outcome);

	printf("%.3f times the best cost: ", ratio);
	print_job(job);
	CHECK(ratio <= 1.15);
	CHECK(fabs(cost_of(job, best.outcome) / cost_of(job, best.estimate) - 1) <= 0.1);
}

static void the_rule_is_close_to_the_best_schedule_for_engines_that_queue(uint64_t seed)
{
	static const unsigned kinds[] = {SYNCHRONOUS, SYNCHRONOUS + 1, ASYNCHRONOUS, DROPPING};

	for (size_t i = 0; i < sizeof kinds / sizeof kinds[0]; i++) {
		struct job job = typical_job(kinds[i], seed);

		job.batch = 128;
		check_cost(&job);
	}
}

/* No request of these jobs ever waits for a slot. */
static struct job job_without_queues(unsigned kind, uint64_t seed, const struct curve *curve, unsigned batch)
{
	struct job job = typical_job(kind, seed);

	job.steps = 48;
	job.batch = batch;
	job.growth = 1;
	job.curve = curve;
	job.slots = 256;
	return job;
}

static void the_fleet_grows_for_engines_that_slow_down(uint64_t seed)
{
	struct job job = job_without_queues(SYNCHRONOUS, seed, &minimax_m2_5, 256);

	check_cost(&job);
	job.is_silent = 1;
	check_cost(&job);
	job = job_without_queues(ASYNCHRONOUS, seed, &deepseek_r1, 48);
	job.rollout_s = 400;
	check_cost(&job);
}

static void a_small_trainer_gets_fewer_islands(uint64_t seed)
{
	struct job job = job_without_queues(SYNCHRONOUS, seed, &minimax_m2_5, 256);
	const struct outcome of_large = run_with_scaler(&job);

	job.trainer_islands = 4;
	job.is_size_known = 1;
	check_cost(&job);
	CHECK(run_with_scaler(&job).island_seconds < 0.6 * of_large.island_seconds);
}

/* The trainer waits as much as in the stories above, but more islands would not help. */
static void the_fleet_does_not_grow_for_engines_that_keep_their_speed(uint64_t seed)
{
	struct job job = job_without_queues(SYNCHRONOUS, seed, &nemotron_super, 32);

	job.rollout_s = 400;
	CHECK(run_with_scaler(&job).most_islands == 1);
}

/* The trainer waits for nearly all of the time in each of these jobs, and each step begins with a burst. */
static void a_slow_environment_does_not_grow_the_fleet(uint64_t seed)
{
	struct job job = typical_job(SYNCHRONOUS, seed);

	job.steps = 24;
	job.train_s = 30;
	job.turns = 4;
	job.rollout_s = 2;
	job.environment_s = 600;
	CHECK(run_with_scaler(&job).most_islands == 1);
	job.curve = &minimax_m2_5;
	job.slots = 256;
	CHECK(run_with_scaler(&job).most_islands == 1);
	job.is_silent = 1;
	CHECK(run_with_scaler(&job).most_islands == 1);
	job.batch = 64;
	job.batches_ahead = 3;
	job.rollout_s = 10;
	CHECK(run_with_scaler(&job).most_islands == 1);

	job = typical_job(SYNCHRONOUS, seed); /* Here the engines are to blame. */
	job.steps = 24;
	job.train_s = 30;
	job.turns = 4;
	job.rollout_s = 400;
	job.environment_s = 6;
	CHECK(run_with_scaler(&job).most_islands >= 12);
}

/* No burst shows how many of these agents there are, and the few that are at the engine do slow each other down. */
static void agents_that_are_mostly_in_their_environment_do_not_grow_the_fleet(uint64_t seed)
{
	struct job job = job_without_queues(ASYNCHRONOUS, seed, &minimax_m2_5, 128);

	job.steps = 24;
	job.train_s = 30;
	job.turns = 8;
	job.rollout_s = 24;
	job.environment_s = 300;
	job.setup_s = job.turns * job.environment_s;
	job.start_s = 60;
	CHECK(run_with_scaler(&job).most_islands == 1);
}

/* Four prompts keep their samples on four islands, although smaller batches would be faster. */
static void the_fleet_has_no_islands_that_get_no_requests(uint64_t seed)
{
	struct job job = job_without_queues(SYNCHRONOUS, seed, &glm_5, 64);
	struct outcome o;

	job.samples = 16;
	job.rollout_s = 200;
	o = run_with_scaler(&job);
	CHECK(o.most_islands >= 4 && o.island_seconds <= 1.5 * 4 * o.seconds);
}

static void the_slowing_is_learned_from_tokens(uint64_t seed)
{
	static const struct curve *const curves[] = {&glm_5, &minimax_m2_5, &deepseek_r1, &nemotron_super};

	(void)seed;
	for (size_t i = 0; i < sizeof curves / sizeof curves[0]; i++) {
		struct gw_slowing s;

		gw_slowing_init(&s);
		for (unsigned batch = 1; batch <= 32; batch++)
			gw_slowing_note(&s, batch, batch, batch / slowing_of(curves[i], batch));
		gw_slowing_learn(&s, 0.05);
		CHECK(fabs(gw_slowing_at(&s, 32) / gw_slowing_at(&s, 8) * slowing_of(curves[i], 8) /
				   slowing_of(curves[i], 32) -
			   1) <= 0.1);
	}
}

static struct gw_demand rule;

/* The requests would fill so many islands. */
static void pass(double seconds, uint32_t ready, double filled)
{
	const struct gw_load load = {.islands = ready,
				     .busy_islands = filled > 0 ? ready : 0,
				     .even_islands = filled > 0 ? ready : 0,
				     .requests = SLOTS * filled,
				     .samples = SLOTS * filled,
				     .slots = SLOTS};

	for (unsigned i = 0; i < seconds; i++)
		gw_demand_tick(&rule, &load, 0);
}

static void the_fleet_goes_to_zero_only_when_nothing_runs(uint64_t seed)
{
	(void)seed;
	gw_demand_init(&rule, 60);
	pass(3600, 0, 0);
	CHECK(rule.wanted == 0);
	gw_demand_note_version(&rule);
	pass(3000, 0, 0); /* The first island is long in the scheduler's queue. */
	CHECK(rule.wanted == 1);
	pass(7200, 1, 0);
	CHECK(rule.wanted == 0);

	gw_demand_init(&rule, 60); /* The pool restarts while the trainer computes. */
	pass(20, 0, 0);
	pass(300, 8, 0);
	CHECK(rule.wanted == 8);
	pass(600, 8, 8);
	for (unsigned step = 0; step < 4; step++) { /* These steps have half an hour without a request. */
		gw_demand_report_step(&rule, 3600, 1800);
		pass(1800, 8, 8);
		pass(1800, 8, 0);
		CHECK(rule.wanted == 8);
	}
	pass(1900, 8, 0);
	CHECK(rule.wanted == 0);
}

/* The first pause outlasts the fleet because steps have no known length yet, and the others because they are so long.
 */
static void a_step_after_a_long_pause_gets_its_fleet_back(uint64_t seed)
{
	(void)seed;
	gw_demand_init(&rule, 60);
	gw_demand_note_version(&rule);
	for (uint32_t need = 8; need < 11; need++) {
		pass(START_S, 0, need);
		pass(1800, 8, need);
		pass(need == 8 ? 1200 : 4000, 8, 0);
		pass(60, 0, 0);
		CHECK(rule.wanted == 0);
		gw_demand_note_version(&rule);
		pass(1, 0, 0);
		CHECK(rule.wanted == need);
	}
	pass(600, 10, 10);
	pass(86400, 0, 0); /* The next job inherits no fleet, and the day between them is not one of its steps. */
	gw_demand_note_version(&rule);
	pass(1, 0, 0);
	CHECK(rule.wanted == 1);
	pass(START_S, 0, 20);
	CHECK(rule.wanted >= 4);
}

static void the_reason_says_what_has_happened(uint64_t seed)
{
	(void)seed;
	gw_demand_init(&rule, 60);
	CHECK(strstr(rule.reason, "has just started") != NULL);
	pass(31, 0, 0);
	pass(10, 3, 0);
	CHECK(!rule.wanted && !strcmp(rule.reason, "nothing has needed an island since the pool started"));
	pass(1, 3, 1);
	CHECK(rule.wanted == 3 && strstr(rule.reason, "3 were serving when a request"));

	gw_demand_init(&rule, 60);
	gw_demand_restore(&rule, 5, 0);
	pass(20, 0, 0);
	CHECK(!strcmp(rule.reason, "the pool wanted 5 before it restarted"));
	pass(20, 14, 0);
	CHECK(rule.wanted == 14 && !strcmp(rule.reason, "14 served in the pool's first 30 s"));
}

static void an_early_island_hardly_shortens_the_start(uint64_t seed)
{
	(void)seed;
	gw_demand_init(&rule, 60);
	pass(START_S, 0, 1);
	while (rule.wanted == 1)
		pass(1, 1, 8);
	pass(1, 2, 8);
	CHECK(1.5 * rule.start_s > START_S);
}

static void what_a_cluster_cannot_supply_goes_to_the_next(uint64_t seed)
{
	struct gw_demand_cluster c[2] = {{.max = 6}, {.max = 100}};

	(void)seed;
	gw_demand_init(&rule, 60);
	rule.wanted = 10;
	gw_demand_divide(&rule, c, 2, 1);
	CHECK(c[0].part == 6 && c[1].part == 3);
	c[0].ready = 2;
	rule.now_s += 1.4 * START_S; /* A start that is a little slow moves nothing. */
	gw_demand_divide(&rule, c, 2, 1);
	CHECK(c[0].part == 6 && c[1].part == 3);
	rule.now_s += 0.2 * START_S;
	gw_demand_divide(&rule, c, 2, 1);
	CHECK(c[0].part == 6 && c[1].part == 7);
	c[0].ready = 6;
	c[1] = (struct gw_demand_cluster){.max = 100, .ready = 6, .held = 1};
	gw_demand_divide(&rule, c, 2, 1);
	CHECK(c[0].part == 6 && c[1].part == 4);
	c[0].max = 100;
	gw_demand_divide(&rule, c, 2, 1);
	CHECK(c[0].part == 9 && c[1].part == 4);
	c[0].ready = 9;
	gw_demand_divide(&rule, c, 2, 1);
	CHECK(c[0].part == 9 && c[1].part == 1);
}

int main(void)
{
	static const struct story stories[] = {
		{"queues", the_rule_is_close_to_the_best_schedule_for_engines_that_queue},
		{"slowing", the_fleet_grows_for_engines_that_slow_down},
		{"a small trainer", a_small_trainer_gets_fewer_islands},
		{"no slowing", the_fleet_does_not_grow_for_engines_that_keep_their_speed},
		{"groups", the_fleet_has_no_islands_that_get_no_requests},
		{"the curve", the_slowing_is_learned_from_tokens},
		{"a slow environment", a_slow_environment_does_not_grow_the_fleet},
		{"agents", agents_that_are_mostly_in_their_environment_do_not_grow_the_fleet},
		{"zero", the_fleet_goes_to_zero_only_when_nothing_runs},
		{"long pauses", a_step_after_a_long_pause_gets_its_fleet_back},
		{"reasons", the_reason_says_what_has_happened},
		{"an early island", an_early_island_hardly_shortens_the_start},
		{"clusters", what_a_cluster_cannot_supply_goes_to_the_next}};

	return stories_main(stories, sizeof stories / sizeof stories[0], 1);
}
