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

/* In tokens, of which an engine computes one in a step. */
enum lengths {
	EQUAL,	    /* all have the world's length */
	UNIFORM,    /* from half of it to one and a half */
	HEAVY_TAIL, /* from 4 to 511 */
};

struct engine {
	struct gw_target target;
	struct gw_fleet_island island;
	unsigned slots, steps_per_token, distance_steps;
	unsigned gate_requests; /* 0: its gate is never full */
	unsigned halving_batch; /* So many running requests halve the speed of each. 0: it does not slow down. */
	int is_silent;		/* It reports nothing. */
	struct gw_engine_load now, reported;
	double outstanding_sum, progress;
	uint32_t most_outstanding;
};

/* It has one request at a time. */
struct client {
	struct gw_routed routed;
	const struct gw_target *last;
	uint64_t prefill_steps, length, tokens, next_step;
	int is_asking;
};

static struct world {
	struct gw_rng rng;
	struct gw_routing *routing;
	struct engine engines[ENGINES];
	struct client clients[CLIENTS];
	unsigned engine_n, client_n, prefill_steps, think_steps, length, samples;
	enum lengths lengths;
	int is_streamed;
	int is_batch; /* Each client asks only once. */
	enum gw_affinity affinity;
	uint64_t step;
	double steps, tokens, requests, replies, moves, given_back, recalled, wasted_tokens;
} w;

static void check(const char *what, double value, double least, double most, int line)
{
	const int is_right = value >= least && value <= most;

	if (!is_right || getenv("SIM_LOG"))
		printf("line %d: %s is %.3f%s\n", line, what, value, is_right ? "" : ", which is wrong");
	if (!is_right && !getenv("GO_ON"))
		exit(1);
}

static uint64_t draw_length(void)
{
	const uint64_t least = UINT64_C(4) << gw_rng_below(&w.rng, 7);

	if (w.lengths == HEAVY_TAIL)
		return least + gw_rng_below(&w.rng, least);
	return w.lengths == UNIFORM ? w.length / 2 + gw_rng_below(&w.rng, w.length + 1) : w.length;
}

static void ask(struct client *c)
{
	const uint64_t number = (uint64_t)(c - w.clients);

	c->routed = (struct gw_routed){.kinds = 1, .affinity = w.affinity, .samples = w.samples, .may_recall = 1};
	c->routed.key = w.affinity == GW_AFFINITY_SESSION ? 1 + number : 1 + (uint64_t)w.requests / 8;
	c->routed.is_streamed = w.is_streamed;
	c->tokens = c->length = draw_length();
	c->is_asking = 1;
	w.requests++;
	gw_want_any(&c->routed.want);
	gw_routing_ask(w.routing, &c->routed);
}

static void take_decisions(void)
{
	for (struct gw_routing_choice d; gw_routing_next(w.routing, w.step * STEP_NS, &d);) {
		struct client *c = (struct client *)d.request;
		struct engine *e = (struct engine *)c->routed.target;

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
		c->prefill_steps = w.prefill_steps;
		if (e->target.outstanding > e->most_outstanding)
			e->most_outstanding = e->target.outstanding;
	}
}

static void route(void)
{
	take_decisions();
	for (struct gw_routed *q; (q = gw_routing_recall(w.routing)); take_decisions()) {
		struct client *c = (struct client *)q;

		w.recalled++;
		w.wasted_tokens += (double)(c->length - c->tokens);
		c->tokens = c->length;
		c->last = NULL;
		gw_routing_returned(w.routing, q, 0);
	}
}

/* An engine reads one prompt at a time, and the requests behind that one wait even if slots are free. */
static void compute(struct engine *e)
{
	uint64_t *load = e->now.v;
	int is_reading = 0, decodes;

	e->progress += e->halving_batch ? e->halving_batch / (double)(e->halving_batch + load[GW_LOAD_RUNNING]) : 1;
	decodes = e->progress >= e->steps_per_token;
	e->progress -= decodes ? e->steps_per_token : 0;
	load[GW_LOAD_RUNNING] = load[GW_LOAD_WAITING] = 0;
	e->outstanding_sum += e->target.outstanding;
	for (struct gw_routed *q = e->target.sent.first; q; q = q->next) {
		struct client *c = (struct client *)q;

		if (w.step <= c->next_step)
			continue;
		if (is_reading || load[GW_LOAD_RUNNING] >= e->slots) {
			load[GW_LOAD_WAITING] += w.samples;
			continue;
		}
		load[GW_LOAD_RUNNING] += w.samples;
		if (c->prefill_steps) {
			c->prefill_steps--;
			is_reading = 1;
		} else if (decodes) {
			c->tokens--;
			load[GW_LOAD_GENERATION_TOKENS] += w.samples;
			w.tokens++;
			if (w.is_streamed)
				gw_routing_answering(w.routing, q);
		}
	}
}

static struct client *first_finished(const struct engine *e)
{
	struct gw_routed *q = e->target.sent.first;

	while (q && ((struct client *)q)->tokens)
		q = q->next;
	return (struct client *)q;
}

static void finish(struct client *c)
{
	gw_routing_succeeded(w.routing, &c->routed, w.step * STEP_NS);
	gw_routing_end(w.routing, &c->routed);
	w.replies++;
	c->is_asking = 0;
	c->next_step = w.is_batch ? UINT64_MAX : w.step + gw_rng_below(&w.rng, 2 * w.think_steps + 1);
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
	route();
	for (unsigned i = 0; i < w.engine_n; i++)
		for (struct client *c; (c = first_finished(&w.engines[i])); route())
			finish(c);
	for (struct client *c = w.clients; c < w.clients + w.client_n; c++)
		if (!c->is_asking && w.step >= c->next_step) {
			ask(c);
			route();
		}
	w.step++;
}

/* Returns the tokens of an average step. The world's counts are those of this run. */
static double run(unsigned seconds)
{
	w.steps = seconds * STEPS_PER_S;
	w.tokens = w.requests = w.moves = w.given_back = w.recalled = w.wasted_tokens = 0;
	for (unsigned i = 0; i < w.engine_n; i++)
		w.engines[i].outstanding_sum = 0;
	for (unsigned i = 0; i < seconds * STEPS_PER_S; i++)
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

	*e = (struct engine){.target.island = &e->island, .slots = slots, .steps_per_token = 1};
	if (gw_routing_add(w.routing, &e->target))
		abort();
	gw_routing_update(w.routing, &e->target, &(struct gw_admit_rules){.takes_requests = 1});
	return e;
}

static void begin(uint64_t seed, unsigned clients, enum gw_affinity affinity)
{
	gw_routing_free(w.routing);
	w = (struct world){.client_n = clients, .affinity = affinity, .lengths = HEAVY_TAIL, .samples = 1, .step = 1};
	w.length = 20;
	gw_rng_init(&w.rng, seed);
	if (gw_routing_new(&w.routing, &(struct gw_routing_config){CLIENTS, SECOND, 60 * SECOND, SECOND}))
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
	static const unsigned slots[][2] = {{3, 21}, {4, 16}, {40, 200}};

	for (unsigned i = 0; i < 18; i++) {
		const unsigned *pair = slots[i / 6];

		begin(seed, pair[0] + pair[1], GW_AFFINITY_NONE);
		w.lengths = i % 3;
		w.is_streamed = i / 3 % 2;
		add(pair[0])->is_silent = 1;
		add(pair[1])->is_silent = 1;
		run(w.lengths == HEAVY_TAIL ? 20 : 4);
		AT_LEAST(run(30) / w.client_n, 0.95);
		AT_MOST(w.wasted_tokens / w.tokens, 0.005);
	}
}

/* Returns the steps of the waiting batch if one queue feeds all slots. An engine joins every `gap_steps`. */
static double ideal_steps(unsigned slots, unsigned gap_steps)
{
	uint64_t free_at[ENGINES * CLIENTS], end = 0;

	for (unsigned i = 0; i < ENGINES * slots; i++)
		free_at[i] = (uint64_t)(i / slots) * gap_steps;
	for (const struct client *c = w.clients; c < w.clients + w.client_n; c++) {
		uint64_t *first = free_at;

		for (uint64_t *slot = free_at; slot < free_at + (size_t)ENGINES * slots; slot++)
			first = *slot < *first ? slot : first;
		*first += c->length;
		end = *first > end ? *first : end;
	}
	return (double)end;
}

/* Returns the batch's time over the ideal. Each engine runs four of its requests at once. */
static double run_batch(unsigned gap_steps, int is_silent)
{
	uint64_t began;

	w.is_batch = 1;
	run(1);
	for (began = w.step; w.replies < w.client_n; take_step())
		while (w.engine_n < ENGINES && w.step >= began + (uint64_t)w.engine_n * gap_steps)
			add(4 * w.samples)->is_silent = is_silent;
	return (double)(w.step - began) / ideal_steps(4, gap_steps);
}

static void islands_that_start_together_share_a_waiting_batch(uint64_t seed)
{
	static const unsigned gaps[] = {10, 100, 250}, lengths[] = {200, 1000};

	for (unsigned i = 0; i < 72; i++) {
		begin(seed, 64, GW_AFFINITY_NONE);
		w.is_streamed = i / 3 % 2;
		w.length = lengths[i / 12 % 2];
		w.lengths = i / 24 == 1 ? UNIFORM : EQUAL;
		w.samples = i / 24 == 2 ? 8 : 1;
		AT_MOST(run_batch(gaps[i % 3], i / 6 % 2), 1.2);
	}
}

static void what_an_engine_cannot_run_waits_at_the_pool(uint64_t seed)
{
	for (unsigned i = 0; i < 6; i++) {
		struct engine *e;

		begin(seed, 200, GW_AFFINITY_NONE);
		w.lengths = i % 3 ? UNIFORM : EQUAL;
		w.length = 300;
		w.is_streamed = i % 3 == 2;
		e = add(16);
		e->is_silent = i >= 3;
		run(60);
		AT_LEAST(run(60) / 16, 0.99);
		AT_MOST(e->outstanding_sum / w.steps / 16, e->is_silent ? 3 : 1.75);
	}
}

/* No reply ends meanwhile. */
static void a_large_engine_has_a_full_batch_within_seconds(uint64_t seed)
{
	for (unsigned i = 0; i < 8; i++) {
		begin(seed, CLIENTS, GW_AFFINITY_NONE);
		w.lengths = EQUAL;
		w.length = 6000;
		w.is_streamed = i % 2;
		if (i / 4)
			add(4);
		add(CLIENTS)->is_silent = i / 2 % 2;
		run(i / 4 ? 8 : 4);
		AT_LEAST(run(1) / CLIENTS, i / 4 ? 0.95 : 1);
		AT_MOST(w.wasted_tokens, 0);
	}
}

/* The requests take 50 ms, and the round trip three or six times as long. */
static void a_long_border_leaves_no_slot_idle(uint64_t seed)
{
	for (unsigned i = 0; i < 8; i++) {
		begin(seed, 400, GW_AFFINITY_NONE);
		w.lengths = i / 4 ? UNIFORM : EQUAL;
		w.length = 5;
		add(16)->distance_steps = i % 2 ? 30 : 15;
		w.engines[0].is_silent = i / 2 % 2;
		run(4);
		AT_LEAST(run(20) / 16, 0.97);
	}
}

/* Each burst takes half a second, in which the engine seems to queue. */
static void short_bursts_cross_the_border_at_once(uint64_t seed)
{
	begin(seed, 256, GW_AFFINITY_NONE);
	w.lengths = EQUAL;
	w.length = 1;
	w.is_batch = 1;
	add(8)->distance_steps = 15;
	w.engines[0].is_silent = 1;
	for (unsigned burst = 0; burst < 5; burst++) {
		for (struct client *c = w.clients; c < w.clients + w.client_n; c++)
			c->next_step = 0;
		take_step();
		if (burst >= 2)
			AT_LEAST(w.engines[0].target.outstanding, 256);
		run(4);
	}
}

/* A full batch is five or nine times slower than one request. The clients come at once, or within 16 seconds. */
static void an_engine_that_slows_down_gets_all_requests(uint64_t seed)
{
	for (unsigned i = 0; i < 48; i++) {
		const unsigned clients = i / 12 % 2 ? CLIENTS : 128, halving_batch = i / 12 % 2 ? 128 : 16;

		begin(seed, i / 24 ? 0 : clients, GW_AFFINITY_NONE);
		w.lengths = i % 3;
		w.length = i / 6 % 2 ? 100 : 10;
		add(CLIENTS)->halving_batch = halving_batch;
		w.engines[0].is_silent = i / 3 % 2;
		while (w.client_n < clients) {
			w.client_n += clients / 16;
			run(1);
		}
		run(30);
		AT_LEAST(run(10) / ((double)halving_batch * clients / (halving_batch + clients)), 0.95);
	}
}

static void longer_replies_are_no_queue(uint64_t seed)
{
	for (unsigned i = 0; i < 6; i++) {
		begin(seed, 200, GW_AFFINITY_NONE);
		w.lengths = i % 2 ? UNIFORM : EQUAL;
		add(256)->is_silent = 1;
		add(256)->is_silent = 1;
		run(10);
		w.length *= (const unsigned[]){2, 5, 50}[i / 2];
		AT_LEAST(run(60) / 200, 0.97);
		AT_MOST(w.wasted_tokens / w.tokens, 0.005);
	}
}

static void long_prompts_keep_a_fresh_engine_reading(uint64_t seed)
{
	for (unsigned i = 0; i < 4; i++) {
		begin(seed, 64, GW_AFFINITY_NONE);
		w.lengths = EQUAL;
		w.length = 6000;
		w.prefill_steps = 50;
		w.is_streamed = i % 2;
		add(64)->is_silent = i >= 2;
		run(34);
		AT_LEAST(run(1) / 64, 0.99);
	}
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

/* A slow spell can look like a queue as well. A reply takes ten seconds. */
static void a_queue_that_is_gone_is_forgotten_without_reports(uint64_t seed)
{
	for (unsigned i = 0; i < 4; i++) {
		begin(seed, 400, GW_AFFINITY_NONE);
		w.lengths = i % 2 ? UNIFORM : EQUAL;
		w.length = 1000;
		w.is_streamed = i >= 2;
		add(64)->is_silent = 1;
		run(150);
		AT_MOST(w.engines[0].target.outstanding, 3 * 64);
		w.engines[0].slots = CLIENTS;
		run(40);
		AT_LEAST(run(10) / w.client_n, 0.99);
	}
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
		w.lengths = i / 2 ? HEAVY_TAIL : EQUAL;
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
		{"islands that start together share a waiting batch",
		 islands_that_start_together_share_a_waiting_batch},
		{"what an engine cannot run waits at the pool", what_an_engine_cannot_run_waits_at_the_pool},
		{"a large engine has a full batch within seconds", a_large_engine_has_a_full_batch_within_seconds},
		{"a long border leaves no slot idle", a_long_border_leaves_no_slot_idle},
		{"short bursts cross the border at once", short_bursts_cross_the_border_at_once},
		{"an engine that slows down gets all requests", an_engine_that_slows_down_gets_all_requests},
		{"longer replies are no queue", longer_replies_are_no_queue},
		{"long prompts keep a fresh engine reading", long_prompts_keep_a_fresh_engine_reading},
		{"slots change", slots_change},
		{"a queue that is gone is forgotten without reports",
		 a_queue_that_is_gone_is_forgotten_without_reports},
		{"speeds differ", speeds_differ},
		{"equal engines stay even and keep their sessions", equal_engines_stay_even_and_keep_their_sessions},
		{"a distant engine is not slow", a_distant_engine_is_not_slow},
		{"a newcomer gets only its share of a burst", a_newcomer_gets_only_its_share_of_a_burst},
		{"long prompts do not limit the next step", long_prompts_do_not_limit_the_next_step},
		{"an engine without reports", an_engine_without_reports_is_not_taken_for_a_small_one},
		{"a full gate fails nothing and stays busy", a_full_gate_fails_nothing_and_stays_busy}};

	return stories_main(stories, sizeof stories / sizeof stories[0], 2);
}
