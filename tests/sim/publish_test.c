/*
 * Simulates trainers that publish through the machine of src/publish. Every story checks the promises of
 * publish/machine.h. FIGURES=1 prints how often the one exception occurs.
 */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/num.h"
#include "publish_world.h"
#include "stories.h"

enum { BOOT_MS = 100000, LIMIT_MS = 3600000 };

static struct world world;
static unsigned long long sealed, mixed;

static struct program draw_program(struct world *w)
{
	static const unsigned spans_ms[] = {30, 1000, 5000};
	struct program program = {0};

	program.ranks = 1 + (uint32_t)world_draw(w, RANKS_MAX);
	program.steps = 1 + (unsigned)world_draw(w, 3);
	program.style = world_draw(w, 2) ? STYLE_LASTING : (enum style)world_draw(w, STYLES);
	program.launch = (enum launch)world_draw(w, LAUNCHES);
	program.has_constant_name = !world_draw(w, 3);
	program.has_further_workers = (int)world_draw(w, 2);
	program.is_numbered = (int)world_draw(w, 2);
	program.waits = program.style != STYLE_IN_TURN && world_draw(w, 2);
	program.says_farewell = (int)world_draw(w, 2);
	program.has_remote_ranks = (int)world_draw(w, 2);
	program.skew_ms = spans_ms[world_draw(w, 3)];
	program.step_ms = spans_ms[world_draw(w, 3)];
	return program;
}

static struct world *open_world(uint64_t seed)
{
	struct world *w = &world;

	memset(w, 0, sizeof *w);
	w->seed = seed;
	w->now_ms = BOOT_MS;
	w->next_id = 100;
	w->logs = getenv("SIM_LOG") != NULL;
	gw_rng_init(&w->rng, seed);
	w->program = draw_program(w);
	w->precisions = world_draw(w, 4) ? 1 : PRECISIONS_MAX;
	for (unsigned i = 0; i < PRECISIONS_MAX; i++)
		w->facts[i] = (struct gw_policy_facts){
			.policy = "p", .run_name = "", .run = {1}, .is_further = i != 0, .has_origin = 1, .has_run = 1};
	return w;
}

static void begin_world(struct world *w)
{
	const struct program *p = &w->program;

	world_log(w,
		  "%u ranks, %u steps, style %d, launch %d, constant name %d, numbered %d, waits %d, farewell %d, %u "
		  "precisions",
		  p->ranks, p->steps, p->style, p->launch, p->has_constant_name, p->is_numbered, p->waits,
		  p->says_farewell, w->precisions);
	daemon_start(w);
	ranks_start(w);
}

/* UINT64_MAX runs until nothing is left to happen. */
static void run_until(struct world *w, uint64_t until_ms)
{
	for (;;) {
		uint64_t next_ms;

		daemon_run(w);
		next_ms = ranks_run(w);
		next_ms = gw_min_u64(next_ms, daemon_next(w));
		if (next_ms == UINT64_MAX && until_ms == UINT64_MAX)
			return;
		if (next_ms > until_ms) {
			w->now_ms = gw_max_u64(w->now_ms, until_ms);
			return;
		}
		w->now_ms = gw_max_u64(next_ms, w->now_ms + 1);
		if (w->now_ms > LIMIT_MS)
			world_fail(w, "the world does not come to rest");
	}
}

static void run_for(struct world *w, uint64_t ms)
{
	run_until(w, w->now_ms + ms);
}

static void close_world(struct world *w)
{
	run_until(w, UINT64_MAX);
	for (const struct process *p = w->processes; p < w->processes + w->process_count; p++)
		if (process_is_alive(p) && !p->is_frozen)
			world_fail(w, "rank %u of start %u is left waiting", p->index, p->start->number);
	for (unsigned i = 0; i < w->precisions; i++)
		if (gw_publish_is_busy(w->machine, i))
			world_fail(w, "the policy stays busy");
	daemon_stop(w);
	sealed += w->sealed;
	mixed += w->mixed;
}

/* --- faults --- */

static uint64_t draw_span_ms(struct world *w)
{
	const struct program *p = &w->program;

	return world_draw(w, 300 + (uint64_t)(p->skew_ms + p->step_ms) * (1 + world_draw(w, p->steps)));
}

static void freeze(struct world *w, struct process *p, uint64_t thaw_ms)
{
	world_log(w, "rank %u of start %u freezes", p->index, p->start->number);
	p->is_frozen = 1;
	p->thaw_ms = thaw_ms;
}

enum fate { FATE_KILLED, FATE_FAILS, FATE_FROZEN, FATE_STUCK, FATES };

/* A rank that is stuck wakes up later, and goes on as if its job were alive. */
static void crash(struct world *w, enum fate worst)
{
	struct start *start = &w->starts[w->start_count - 1];

	start->has_crashed = 1;
	for (struct process *p = w->processes; p < w->processes + w->process_count; p++) {
		const enum fate fate = (enum fate)world_draw(w, worst + 1);

		if (p->start != start || !process_is_alive(p))
			continue;
		if (fate <= FATE_FAILS || p->born_ms > w->now_ms)
			process_kill(w, p, fate == FATE_FAILS);
		else
			freeze(w, p, fate == FATE_FROZEN ? UINT64_MAX : w->now_ms + 1 + world_draw(w, 20000));
	}
}

static void restart(struct world *w, enum fate worst)
{
	crash(w, worst);
	run_for(w, 1 + world_draw(w, world_draw(w, 2) ? 200 : 15000));
	ranks_start(w);
}

static void reset_a_connection(struct world *w)
{
	struct process *p = &w->processes[world_draw(w, w->process_count)];
	struct link *link = &p->links[world_draw(w, w->precisions)];

	if (w->program.has_remote_ranks && p->index % 2 && link->is_connected && !p->is_frozen &&
	    link->phase != PROCESS_CONNECTING)
		link_reset(w, link);
}

static void restart_daemon(struct world *w)
{
	world_log(w, "the daemon restarts");
	daemon_stop(w);
	ranks_lose_daemon(w);
	daemon_start(w);
}

static void expect_all_steps(const struct world *w, const struct start *start)
{
	if (start->errors || start->published != w->program.steps)
		world_fail(w, "start %u has heard %u errors, and has published %u of %u steps", start->number,
			   start->errors, start->published, w->program.steps);
}

/* --- stories --- */

/* Every kind of program publishes all its steps, also through lost connections. */
static void healthy(uint64_t seed)
{
	struct world *w = open_world(seed);
	struct program *p = &w->program;

	/* Ranks that run in turn need a name, and steps that may overlap need numbers too. */
	if (p->style != STYLE_LASTING && p->launch != LAUNCH_NAMED)
		p->has_constant_name = 1;
	if (p->style == STYLE_FORKING)
		p->is_numbered = 1;
	begin_world(w);
	for (unsigned i = 0; i < 3 && p->style == STYLE_LASTING; i++) {
		run_for(w, draw_span_ms(w));
		reset_a_connection(w);
	}
	close_world(w);
	expect_all_steps(w, w->starts);
}

/* A job that is alive keeps its version however slow it is, so a directory is turned away or comes between two
 * versions. */
static void slow(uint64_t seed)
{
	struct world *w = open_world(seed);
	struct program *p = &w->program;

	p->style = STYLE_LASTING;
	p->step_ms = 4 * GW_TAKEOVER_MS;
	p->is_numbered = 0;
	begin_world(w);
	for (unsigned i = 0; i < 5; i++) {
		run_for(w, world_draw(w, p->step_ms));
		daemon_request(w, GW_TICKET_DIRECTORY);
	}
	close_world(w);
	expect_all_steps(w, w->starts);
}

/* After a crash, the next start publishes all its steps, whatever has become of the ranks before. */
static void restarted(uint64_t seed)
{
	struct world *w = open_world(seed);
	struct program *p = &w->program;

	p->style = STYLE_LASTING;
	if (p->launch == LAUNCH_SUPERVISOR)
		p->launch = LAUNCH_NAMED;
	begin_world(w);
	run_for(w, draw_span_ms(w));
	/* Without a name or a launcher in common, the new ranks cannot be told from a rank that has frozen. */
	if (p->launch == LAUNCH_APART)
		restart(w, FATE_FAILS);
	else
		restart(w, p->launch == LAUNCH_NAMED ? FATE_STUCK : FATE_FROZEN);
	close_world(w);
	if (w->mixed)
		world_fail(w, "a restarted job's weights are mixed");
	/* An old job that wakes up, and only then connects, is the later one to the daemon. */
	if (w->processes->made_ms < w->processes[p->ranks].made_ms)
		expect_all_steps(w, &w->starts[1]);
}

/* A directory is published soon after a job has died or frozen, unless it is turned away at once for one that looks
 * alive. */
static void deserted(uint64_t seed)
{
	struct world *w = open_world(seed);

	begin_world(w);
	run_for(w, draw_span_ms(w));
	crash(w, FATE_FROZEN);
	run_for(w, 4000);
	daemon_request(w, GW_TICKET_DIRECTORY);
	run_for(w, GW_TAKEOVER_MS + 1000);
	if (!w->directories)
		world_fail(w, "a job that has died or frozen holds up a directory");
	close_world(w);
}

/* The same program is started again while it runs. */
static void twice(uint64_t seed)
{
	struct world *w = open_world(seed);

	w->program.style = STYLE_LASTING;
	begin_world(w);
	run_for(w, draw_span_ms(w));
	ranks_start(w);
	w->starts[1].agent = 1;
	close_world(w);
}

static void anything(uint64_t seed)
{
	struct world *w = open_world(seed);

	w->has_faulty_disk = !world_draw(w, 4);
	begin_world(w);
	for (unsigned faults = 1 + (unsigned)world_draw(w, 6); faults; faults--) {
		const uint64_t fault = world_draw(w, 8);

		run_for(w, draw_span_ms(w));
		if (fault < 4 && w->start_count < STARTS_MAX)
			restart(w, FATE_STUCK);
		else if (fault == 4)
			daemon_request(w, world_draw(w, 2) ? GW_TICKET_DIRECTORY : GW_TICKET_ADAPTER);
		else if (fault == 5 && w->program.style == STYLE_LASTING)
			restart_daemon(w);
		else
			reset_a_connection(w);
	}
	close_world(w);
}

int main(void)
{
	static const struct story stories[] = {{"healthy", healthy},   {"slow", slow},	 {"restarted", restarted},
					       {"deserted", deserted}, {"twice", twice}, {"anything", anything}};
	const int status = stories_main(stories, sizeof stories / sizeof *stories, 3000);

	if (getenv("FIGURES"))
		printf("%llu versions were sealed, and %llu had complementary ranks of two jobs\n", sealed, mixed);
	return status;
}
