/*
 * The pool's routing in front of engines that differ in slots, speed and distance, in virtual time. An engine serves
 * its requests in order, and reports its load as vLLM does behind a gate: every two seconds, and each report twice.
 */
#include <stdio.h>
#include <stdlib.h>

#include "pool/routing.h"
#include "stories.h"

#define STEP_NS (10 * MS)
#define AT_LEAST(value, least) check(#value, (double)(value), least, 1e18, __LINE__)
#define AT_MOST(value, most) check(#value, (double)(value), 0, most, __LINE__)

enum { ENGINES = 4, CLIENTS = 512, STEPS_PER_S = 100 };

struct engine {
	struct gw_target target;
	unsigned slots, steps_per_token, distance_steps;
	unsigned gate_requests; /* 0: its gate is never full */
	int is_silent;		/* It reports nothing. */
	struct gw_engine_load now, reported;
	double outstanding_sum;
};

/* It has one request at a time. */
struct client {
	struct gw_routed routed;
	const struct gw_target *last;
	uint64_t prefill_steps, tokens, next_step;
	int is_asking;
};

static struct world {
	struct gw_rng rng;
	struct gw_routing *routing;
	struct engine engines[ENGINES];
	struct client clients[CLIENTS];
	unsigned engine_n, client_n, prefill_steps, think_steps;
	int lengths_vary;
	enum gw_affinity affinity;
	uint64_t step;
	double steps, tokens, requests, moves, given_back;
} w;

static void check(const char *what, double value, double least, double most, int line)
{
	if (value >= least && value <= most)
		return;
	printf("line %d: %s is %.3f\n", line, what, value);
	exit(1);
}

/* Varied lengths are from 4 to 511 tokens. */
static void ask(struct client *c)
{
	const uint64_t least = UINT64_C(4) << gw_rng_below(&w.rng, 7), number = (uint64_t)(c - w.clients);

	c->routed = (struct gw_routed){.kinds = 1, .affinity = w.affinity};
	c->routed.key = w.affinity == GW_AFFINITY_SESSION ? 1 + number : 1 + (uint64_t)w.requests / 8;
	c->tokens = w.lengths_vary ? least + gw_rng_below(&w.rng, least) : 20;
	c->prefill_steps = w.prefill_steps;
	c->is_asking = 1;
	w.requests++;
	gw_want_any(&c->routed.want);
	gw_routing_ask(w.routing, &c->routed);
}

static void route(void)
{
	for (struct gw_routing_choice d; gw_routing_next(w.routing, w.step * STEP_NS, &d);) {
		struct client *c = (struct client *)d.request;
		const struct engine *e = (struct engine *)c->routed.target;

		if (d.kind != GW_DECIDE_SEND)
			abort();
		if (e->gate_requests && e->target.outstanding > e->gate_requests) {
			w.given_back++;
			gw_routing_no_room(w.routing, &c->routed, w.step * STEP_NS);
			continue;
		}
		w.moves += c->last && c->last != &e->target;
		c->last = &e->target;
		c->next_step = w.step + e->distance_steps;
	}
}

/* An engine reads one prompt at a time, and the requests behind that one wait even if slots are free. */
static void compute(struct engine *e)
{
	uint64_t *load = e->now.v;
	int is_reading = 0;

	load[GW_LOAD_RUNNING] = load[GW_LOAD_WAITING] = 0;
	e->outstanding_sum += e->target.outstanding;
	for (struct gw_routed *q = e->target.sent.first; q; q = q->next) {
		struct client *c = (struct client *)q;

		if (w.step <= c->next_step)
			continue;
		if (is_reading || load[GW_LOAD_RUNNING] >= e->slots) {
			load[GW_LOAD_WAITING]++;
			continue;
		}
		load[GW_LOAD_RUNNING]++;
		if (c->prefill_steps) {
			c->prefill_steps--;
			is_reading = 1;
		} else if (w.step % e->steps_per_token == 0) {
			c->tokens--;
			load[GW_LOAD_GENERATION_TOKENS]++;
			w.tokens++;
		}
	}
}

static void take_step(void)
{
	for (unsigned i = 0; i < w.engine_n; i++) {
		struct engine *e = &w.engines[i];
		const uint64_t phase = (w.step + UINT64_C(57) * i) % (UINT64_C(2) * STEPS_PER_S);

		compute(e);
		e->now.is_known = !e->is_silent;
		if (!phase)
			e->reported = e->now;
		if (phase % STEPS_PER_S == 50)
			gw_routing_tick(w.routing, &e->target, &e->reported);
	}
	gw_routing_review(w.routing);
	for (struct client *c = w.clients; c < w.clients + w.client_n; c++) {
		if (c->is_asking && !c->tokens) {
			gw_routing_succeeded(w.routing, &c->routed, w.step * STEP_NS);
			gw_routing_end(w.routing, &c->routed);
			c->is_asking = 0;
			c->next_step = w.step + gw_rng_below(&w.rng, 2 * w.think_steps + 1);
		}
		if (!c->is_asking && w.step >= c->next_step)
			ask(c);
		route();
	}
}

/* Returns the tokens of an average step. The world's counts are those of this run. */
static double run(unsigned seconds)
{
	w.steps = seconds * STEPS_PER_S;
	w.tokens = w.requests = w.moves = w.given_back = 0;
	for (unsigned i = 0; i < w.engine_n; i++)
		w.engines[i].outstanding_sum = 0;
	for (unsigned i = 0; i < seconds * STEPS_PER_S; i++, w.step++)
		take_step();
	return w.tokens / w.steps;
}

/* The busiest engine's requests over those of the idlest. */
static double imbalance(void)
{
	double least = 1e18, most = 0;

	for (const struct engine *e = w.engines; e < w.engines + w.engine_n; e++) {
		least = e->outstanding_sum < least ? e->outstanding_sum : least;
		most = e->outstanding_sum > most ? e->outstanding_sum : most;
	}
	return most / least;
}

static struct engine *add(unsigned slots)
{
	struct engine *e = &w.engines[w.engine_n++];

	*e = (struct engine){.target.island = w.engine_n, .slots = slots, .steps_per_token = 1};
	if (gw_routing_add(w.routing, &e->target))
		abort();
	gw_routing_update(w.routing, &e->target, &(struct gw_admit_rules){.takes_requests = 1});
	return e;
}

static void begin(uint64_t seed, unsigned clients, enum gw_affinity affinity)
{
	gw_routing_free(w.routing);
	w = (struct world){.client_n = clients, .affinity = affinity, .lengths_vary = 1, .step = 1};
	gw_rng_init(&w.rng, seed);
	if (gw_routing_new(&w.routing, &(struct gw_routing_config){CLIENTS, SECOND, SECOND, SECOND}))
		abort();
}

/* --- stories --- */

static void slots_differ(uint64_t seed)
{
	for (unsigned i = 0; i < 6; i++) {
		const unsigned scale = i < 3 ? 1 : 16;

		begin(seed, 20 * scale, i % 3);
		add(4 * scale);
		add(16 * scale);
		run(w.affinity == GW_AFFINITY_SESSION ? 20 : 5);
		AT_LEAST(run(60) / w.client_n, 0.95);
		if (w.affinity == GW_AFFINITY_SESSION)
			AT_MOST(w.moves / w.requests, 0.01);
	}
}

static void slots_differ_without_reports(uint64_t seed)
{
	begin(seed, 20, GW_AFFINITY_NONE);
	w.lengths_vary = 0;
	add(4)->is_silent = 1;
	add(16)->is_silent = 1;
	AT_LEAST(run(20) / 20, 0.95);
}

static void slots_change(uint64_t seed)
{
	begin(seed, 80, GW_AFFINITY_NONE);
	add(16);
	add(64);
	run(20);
	w.engines[0].slots = 64;
	w.engines[1].slots = 16;
	run(30);
	AT_LEAST(run(30) / 80, 0.95);
}

/* Equal numbers of requests give two thirds of a token for each client. */
static void speeds_differ(uint64_t seed)
{
	begin(seed, 32, GW_AFFINITY_NONE);
	add(64);
	add(64)->steps_per_token = 3;
	run(20);
	AT_LEAST(run(30) / 32, 0.75);
	w.engines[0].slots = w.engines[1].slots = 16;
	run(20);
	AT_LEAST(run(60) / (16 + 16.0 / 3), 0.95);
}

/* They have room, are about full, or are overloaded, either by their slots or by the prompts that they must read. */
static void equal_engines_stay_even_and_keep_their_sessions(uint64_t seed)
{
	static const unsigned clients[] = {120, 256, 500};

	for (unsigned i = 0; i < 18; i++) {
		begin(seed, clients[i % 3], i / 6 == 1 ? GW_AFFINITY_SESSION : GW_AFFINITY_NONE);
		w.prefill_steps = i % 6 < 3 ? 0 : 4;
		w.think_steps = 100;
		while (w.engine_n < ENGINES)
			add(32)->is_silent = i / 6 == 2;
		run(60);
		AT_MOST(imbalance(), 1.25);
		if (w.affinity)
			AT_MOST(w.moves / w.requests, 0.01);
	}
}

static void a_distant_engine_is_not_slow(uint64_t seed)
{
	for (int i = 0; i < 4; i++) {
		begin(seed, 64, GW_AFFINITY_NONE);
		w.lengths_vary = i / 2;
		add(64)->is_silent = i % 2;
		add(64)->is_silent = i % 2;
		w.engines[1].distance_steps = 33;
		run(60);
		AT_MOST(imbalance(), 1.1);
	}
}

static void a_newcomer_gets_only_its_share_of_a_burst(uint64_t seed)
{
	begin(seed, 150, GW_AFFINITY_NONE);
	while (w.engine_n < 3)
		add(32);
	run(10);
	add(32);
	w.client_n = 500;
	run(2);
	AT_MOST(imbalance(), 1.3);
}

static void long_prompts_do_not_limit_the_next_step(uint64_t seed)
{
	begin(seed, 64, GW_AFFINITY_NONE);
	add(64);
	run(5);
	w.prefill_steps = 200;
	run(60);
	AT_MOST(w.engines[0].target.capacity.limit, 8);
	w.think_steps = 1000000000;
	run(150);
	AT_LEAST(w.engines[0].target.capacity.limit, 64);
}

static void an_engine_without_reports_is_not_taken_for_a_small_one(uint64_t seed)
{
	begin(seed, 200, GW_AFFINITY_NONE);
	add(4);
	add(256);
	add(256)->is_silent = 1;
	run(60);
	AT_LEAST(w.engines[2].outstanding_sum / w.engines[1].outstanding_sum, 0.9);
}

/* The requests wait for far longer than any wait limit. */
static void a_full_gate_fails_nothing_and_stays_busy(uint64_t seed)
{
	begin(seed, 400, GW_AFFINITY_NONE);
	add(64)->gate_requests = 8;
	AT_LEAST(run(100) / 8, 0.99);
	AT_MOST(w.given_back / 100, 2);
	w.engines[0].gate_requests = 0;
	run(6);
	AT_LEAST(run(5) / 64, 0.99);
}

int main(void)
{
	static const struct story stories[] = {
		{"slots differ", slots_differ},
		{"slots differ without reports", slots_differ_without_reports},
		{"slots change", slots_change},
		{"speeds differ", speeds_differ},
		{"equal engines stay even and keep their sessions", equal_engines_stay_even_and_keep_their_sessions},
		{"a distant engine is not slow", a_distant_engine_is_not_slow},
		{"a newcomer gets only its share of a burst", a_newcomer_gets_only_its_share_of_a_burst},
		{"long prompts do not limit the next step", long_prompts_do_not_limit_the_next_step},
		{"an engine without reports", an_engine_without_reports_is_not_taken_for_a_small_one},
		{"a full gate fails nothing and stays busy", a_full_gate_fails_nothing_and_stays_busy}};

	return stories_main(stories, sizeof stories / sizeof stories[0], 2);
}
