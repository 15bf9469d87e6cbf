#include "world.h"

#include <assert.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/num.h"
#include "base/rng.h"
#include "pool/attempts.h"
#include "pool/fleet.h"
#include "trainer.h"

#define SECOND_NS 1000000000ull

enum { ENGINE_REQUESTS = 512, RETRIES = 2, TOKENS_PER_S = 100, SCALER_PERIOD_S = 30 };

struct request {
	struct gw_routed routed;
	struct gw_attempts attempts;
	struct turn turn;
	int has_tokens; /* from an earlier attempt */
};

enum island_state { ABSENT, STARTING, RUNNING };

struct island {
	struct gw_target target;
	uint64_t number;
	char name[GW_FLEET_NAME_BYTES];
	enum island_state state;
	double ready_at, speed;
	double decoded_s, tokens; /* how far a request that had always run would have come, and the sum of all */
	struct gw_heap running;	  /* by the value of decoded_s at which they end */
	struct gw_heap waiting;	  /* in order */
	struct gw_engine_load report;
};

static struct world {
	const struct job *job;
	struct gw_rng rng;
	struct trainer trainer;
	struct gw_routing *routing;
	struct gw_fleet fleet;
	struct island islands[FLEET_MAX];
	unsigned island_n; /* None beyond these has been used. */
	unsigned counts[RUNNING + 1];
	uint64_t now_s, started;
	struct outcome outcome;
} w;

/* The table of islands takes the time 0 for never. */
static uint64_t now_ns(void)
{
	return (w.now_s + 1) * SECOND_NS;
}

/* --- requests --- */

static void ask(const struct turn *turn)
{
	struct request *q = calloc(1, sizeof *q);
	uint64_t name = turn->episode / w.job->samples;

	assert(q);
	q->turn = *turn;
	q->routed.kinds = 1;
	q->routed.is_streamed = w.job->streams;
	q->attempts.retries_max = RETRIES;
	q->routed.affinity = w.job->turns > 1 ? GW_AFFINITY_SESSION : GW_AFFINITY_GROUP;
	q->routed.key = gw_splitmix64(&name);
	gw_want_any(&q->routed.want);
	gw_routing_ask(w.routing, &q->routed);
}

/* The trainer repeats a request that the pool gives up. */
static void end_attempt(struct request *q, enum gw_attempt_cause cause)
{
	const struct gw_attempt_end end = {.cause = cause, .was_alive = 1, .fleet = {w.counts[RUNNING], 1}};

	if (gw_attempts_may_repeat(&q->attempts, &end)) {
		gw_attempts_repeat(&q->attempts, &end);
		gw_routing_returned(w.routing, &q->routed, 0);
		return;
	}
	gw_routing_end(w.routing, &q->routed);
	q->turn.seconds = turn_seconds(w.job, q->turn.episode, q->turn.number, q->turn.begun_at_step);
	ask(&q->turn);
	free(q);
}

static void remove_from(struct gw_heap *h, const struct request *q)
{
	struct gw_heap others;

	gw_heap_init(&others);
	while (h->n) {
		const struct gw_heap_item item = gw_heap_pop(h);

		if (item.ptr != q && gw_heap_push(&others, item.when_ns, item.key, item.ptr))
			abort();
	}
	gw_heap_free(h);
	*h = others;
}

/* Returns 0 if the routing wants no request back. One that had begun starts again. */
static int recall(void)
{
	struct request *q = (struct request *)gw_routing_recall(w.routing);

	if (!q)
		return 0;
	remove_from(&((struct island *)q->routed.target)->waiting, q);
	remove_from(&((struct island *)q->routed.target)->running, q);
	end_attempt(q, GW_ATTEMPT_HANDED_OVER);
	return 1;
}

static void route(void)
{
	do {
		for (struct gw_routing_choice choice; gw_routing_next(w.routing, now_ns(), &choice);) {
			struct request *q = (struct request *)choice.request;

			assert(choice.kind == GW_DECIDE_SEND);
			gw_attempts_begin(&q->attempts);
			q->routed.may_recall = !q->has_tokens;
			push_seconds(&((struct island *)q->routed.target)->waiting, 0, 0, q);
		}
	} while (recall());
}

static void answer(struct request *q)
{
	gw_routing_succeeded(w.routing, &q->routed, now_ns());
	gw_routing_end(w.routing, &q->routed);
	trainer_take_reply(&w.trainer, (double)w.now_s, &q->turn);
	free(q);
}

/* --- islands --- */

static void set_state(struct island *l, enum island_state state)
{
	w.counts[l->state]--;
	w.counts[l->state = state]++;
}

static struct island *submit_island(void)
{
	struct island *l = w.islands;

	assert(w.counts[ABSENT]);
	while (l->state != ABSENT)
		l++;
	w.island_n = (unsigned)gw_max_u64(w.island_n, (uint64_t)(l - w.islands) + 1);
	*l = (struct island){.number = ++w.started, .ready_at = (double)w.now_s + w.job->start_s};
	l->speed = 1 + w.job->speed_spread * ((double)(w.started % 3) - 1);
	(void)snprintf(l->name, sizeof l->name, "sim-%llu", (unsigned long long)w.started);
	set_state(l, STARTING);
	return l;
}

static void connect_island(struct island *l)
{
	if (gw_fleet_connect(&w.fleet, &l->target, l->name, now_ns()))
		abort();
	gw_routing_update(w.routing, &l->target, &(struct gw_admit_rules){.takes_requests = 1});
	gw_fleet_refresh(&w.fleet, now_ns());
	set_state(l, RUNNING);
}

static void end_island(struct island *l, enum gw_attempt_cause cause)
{
	while (l->running.n) {
		const struct gw_heap_item item = gw_heap_pop(&l->running);
		struct request *q = item.ptr;

		q->turn.seconds = (double)item.when_ns / 1e9 - l->decoded_s;
		q->has_tokens = 1;
		end_attempt(q, cause);
	}
	while (l->waiting.n)
		end_attempt(gw_heap_pop(&l->waiting).ptr, cause);
	if (l->state == RUNNING) {
		gw_fleet_disconnect(&w.fleet, &l->target, now_ns());
		gw_fleet_refresh(&w.fleet, now_ns());
	}
	gw_heap_free(&l->running);
	gw_heap_free(&l->waiting);
	set_state(l, ABSENT);
}

static struct island *newest_island(void)
{
	struct island *newest = NULL;

	for (struct island *l = w.islands; l < w.islands + w.island_n; l++)
		if (l->state != ABSENT && (!newest || l->number > newest->number))
			newest = l;
	assert(newest);
	return newest;
}

static void compute(struct island *l, unsigned slots)
{
	double advance_s;

	while (l->waiting.n && l->running.n < slots) {
		struct request *q = gw_heap_pop(&l->waiting).ptr;

		push_seconds(&l->running, l->decoded_s + q->turn.seconds, 0, q);
		if (w.job->streams)
			gw_routing_answering(w.routing, &q->routed);
	}
	advance_s = l->running.n ? l->speed / slowing_of(w.job->curve, (double)l->running.n) : 0;
	l->decoded_s += advance_s;
	l->tokens += TOKENS_PER_S * advance_s * (double)l->running.n;
	if (!w.job->is_silent && (w.now_s + l->number) % 2 == 0)
		l->report = (struct gw_engine_load){.is_known = 1,
						    .v = {[GW_LOAD_RUNNING] = l->running.n,
							  [GW_LOAD_WAITING] = l->waiting.n,
							  [GW_LOAD_GENERATION_TOKENS] = (uint64_t)l->tokens}};
	gw_routing_tick(w.routing, &l->target, &l->report);
	while (is_due(&l->running, l->decoded_s))
		answer(gw_heap_pop(&l->running).ptr);
}

/* --- the job --- */

static void begin_world(const struct job *job)
{
	const struct gw_routing_config config = {.target_requests = ENGINE_REQUESTS};
	const struct gw_fleet_config fleet = {.minute_ns = 60 * SECOND_NS,
					      .island_wait_ns = 60 * SECOND_NS,
					      .start_wait_ns = 1800 * SECOND_NS,
					      .target_requests = ENGINE_REQUESTS};

	w = (struct world){.job = job, .counts[ABSENT] = FLEET_MAX};
	gw_rng_init(&w.rng, ~job->seed);
	trainer_begin(&w.trainer, job);
	if (gw_routing_new(&w.routing, &config))
		abort();
	gw_fleet_init(&w.fleet, &fleet, w.routing, now_ns());
	if (job->is_size_known)
		w.fleet.demand.trainer_islands = job->trainer_islands;
	gw_routing_expect_islands(w.routing, fleet.start_wait_ns);
}

/* Returns the length of the step that has ended in this second, or 0. */
static double generate_and_train(void)
{
	const unsigned slots = slots_at(w.job, w.trainer.step);

	for (struct turn turn; trainer_next_turn(&w.trainer, (double)w.now_s, &turn);)
		ask(&turn);
	route();
	for (struct island *l = w.islands; l < w.islands + w.island_n; l++)
		if (l->state == RUNNING)
			compute(l, slots);
	route();
	return trainer_tick(&w.trainer, (double)w.now_s);
}

/* A trainer that drops rollouts ends with requests under way. These are ended as soon as they reach an engine. */
static void abort_requests(void)
{
	for (struct island *l = w.islands; l < w.islands + w.island_n; l++) {
		while (l->running.n + l->waiting.n) {
			struct request *q = gw_heap_pop(l->running.n ? &l->running : &l->waiting).ptr;

			gw_routing_end(w.routing, &q->routed);
			free(q);
			route();
		}
	}
}

static void end_world(void)
{
	struct gw_routing_counts counts;

	for (gw_routing_counts(w.routing, &counts); counts.in_flight; gw_routing_counts(w.routing, &counts))
		abort_requests();
	assert(!counts.waiting);
	while (w.counts[RUNNING])
		end_island(newest_island(), GW_ATTEMPT_HANDED_OVER);
	gw_fleet_free(&w.fleet);
	gw_routing_free(w.routing);
	trainer_end(&w.trainer);
}

double cost_of(const struct job *job, struct outcome o)
{
	return o.island_seconds + job->trainer_islands * o.seconds;
}

unsigned follow_schedule(const struct job *job, const struct schedule *s, unsigned step, unsigned size,
			 struct outcome *o)
{
	const unsigned n = o->seconds++ < job->start_s ? 0 : s->islands[step * PHASES / job->steps];

	o->island_seconds += n * (1 + job->start_s / LIFE_S) + (n > size ? (n - size) * job->start_s : 0);
	o->most_islands = (unsigned)gw_max_u64(o->most_islands, n);
	return n;
}

struct outcome run_with_schedule(const struct job *job, const struct schedule *s)
{
	begin_world(job);
	for (; w.trainer.step < job->steps; w.now_s++) {
		const unsigned size = follow_schedule(job, s, w.trainer.step, w.counts[RUNNING], &w.outcome);

		while (w.counts[RUNNING] < size)
			connect_island(submit_island());
		while (w.counts[RUNNING] > size)
			end_island(newest_island(), GW_ATTEMPT_HANDED_OVER);
		(void)generate_and_train();
	}
	end_world();
	return w.outcome;
}

/* --- the scaler --- */

static const struct gw_fleet_cluster *report_jobs(void)
{
	static struct gw_fleet_job jobs[FLEET_MAX];
	struct gw_fleet_cluster *c = gw_fleet_note_scaler(&w.fleet, "sim", FLEET_MAX, 0, now_ns());
	size_t n = 0;

	for (const struct island *l = w.islands; l < w.islands + w.island_n; l++) {
		if (l->state == ABSENT)
			continue;
		jobs[n] = (struct gw_fleet_job){.state = GW_FLEET_JOB_RUNNING, .left_ns = UINT64_MAX};
		memcpy(jobs[n++].island, l->name, sizeof l->name);
	}
	if (!c || gw_fleet_note_jobs(&w.fleet, c, jobs, n))
		abort();
	return c;
}

static int must_stop(const struct island *l)
{
	for (uint32_t i = 0; i < w.fleet.island_n; i++)
		if (gw_fleet_must_stop(w.fleet.islands[i]) && !strcmp(w.fleet.islands[i]->name, l->name))
			return 1;
	return 0;
}

static void ask_pool(void)
{
	const struct gw_fleet_cluster *c = report_jobs();
	uint32_t start;

	if (gw_demand_is_warming_up(&w.fleet.demand))
		return;
	gw_fleet_answer(&w.fleet, c);
	start = c->start;
	for (struct island *l = w.islands; l < w.islands + w.island_n; l++)
		if (l->state != ABSENT && must_stop(l))
			end_island(l, GW_ATTEMPT_HANDED_OVER);
	while (start--)
		(void)submit_island();
}

static void run_cluster(void)
{
	for (struct island *l = w.islands; l < w.islands + w.island_n; l++) {
		if (l->state == STARTING && l->ready_at <= (double)w.now_s)
			connect_island(l);
		else if (l->state == RUNNING && gw_rng_below(&w.rng, LIFE_S) == 0)
			end_island(l, w.job->streams ? GW_ATTEMPT_LOST : GW_ATTEMPT_HANDED_OVER);
	}
	route();
	gw_fleet_tick(&w.fleet, 0, now_ns());
	if (w.now_s % SCALER_PERIOD_S == 0)
		ask_pool();
	w.outcome.island_seconds += FLEET_MAX - w.counts[ABSENT];
	w.outcome.most_islands = (unsigned)gw_max_u64(w.outcome.most_islands, FLEET_MAX - w.counts[ABSENT]);
}

static void tell_pool_of_step(double step_s)
{
	if (w.job->reports)
		gw_demand_report_step(&w.fleet.demand, step_s, step_s - w.job->train_s);
	gw_demand_note_version(&w.fleet.demand);
	if (getenv("SIM_LOG"))
		printf("%6llu s: step %u took %.0f s; %u islands run, and %u are wanted: %s\n",
		       (unsigned long long)w.now_s, w.trainer.step, step_s, w.counts[RUNNING], w.fleet.demand.wanted,
		       w.fleet.demand.reason);
}

struct outcome run_with_scaler(const struct job *job)
{
	begin_world(job);
	for (; w.trainer.step < job->steps; w.now_s++) {
		const double step_s = generate_and_train();

		if (step_s > 0)
			tell_pool_of_step(step_s);
		run_cluster();
	}
	w.outcome.seconds = (double)w.now_s;
	for (; w.counts[ABSENT] < FLEET_MAX; w.now_s++) {
		assert((double)w.now_s < w.outcome.seconds + 3 * 3600);
		abort_requests();
		run_cluster();
	}
	end_world();
	return w.outcome;
}
