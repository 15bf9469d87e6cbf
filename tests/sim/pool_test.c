/*
 * The pool's router in front of real admission machines, in virtual time. Each island has a link with a delay in either
 * direction, so the router always decides by a state that is already old.
 */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "pool/routing.h"
#include "stories.h"

enum { ISLANDS = 6, CLIENTS = 96, LIMIT = 24, BATCH = 8, LINK = 4096, SESSIONS = 8 };

#define MUST(condition) ((condition) ? (void)0 : broken(#condition, __LINE__))

static const uint8_t run[16] = {0x1f, 0x3a};

enum word { REQUEST, CLOSE, STATE, REFUSAL, REPLY };

struct message {
	uint64_t at_ns;
	enum word word;
	uint32_t client;
	uint64_t ticket;
	struct gw_want want;
	struct gw_admit_rules rules;
};

struct link {
	struct message v[LINK];
	uint32_t first, n;
};

struct job {
	uint64_t ticket, left_ms; /* ticket 0: none */
	struct gw_want want;
};

struct island {
	struct gw_target target;
	struct gw_fleet_island entry;
	struct gw_admit *gate; /* NULL while it is away */
	struct gw_admit_rules told;
	struct link to, from;
	struct job jobs[CLIENTS];
	uint64_t delay_ns, takes_ms, version;
	int drained;
};

/* It has one request at a time. */
struct client {
	struct gw_routed routed;
	uint64_t request, ticket; /* a number for the request, and one for each time that it is sent; 0: none */
	uint64_t begun;		  /* the last request that an engine began */
};

static struct world {
	struct gw_rng rng;
	struct gw_routing *router;
	struct island islands[ISLANDS];
	struct client clients[CLIENTS];
	const struct gw_target *homes[SESSIONS];
	uint64_t now_ns, numbers, newest, floor, replies, refusals, returns, moves;
	int is_mixed, has_sessions, paused;
} w;

static void broken(const char *condition, int line)
{
	printf("at %.3f s, line %d: not true: %s\n", (double)w.now_ns / 1e9, line, condition);
	exit(1);
}

static int one_in(uint64_t n)
{
	return !gw_rng_below(&w.rng, n);
}

static void send_by(const struct island *is, struct link *l, struct message m)
{
	MUST(l->n < LINK);
	m.at_ns = w.now_ns + is->delay_ns;
	l->v[(l->first + l->n++) % LINK] = m;
}

static int take(struct link *l, struct message *m)
{
	if (!l->n || l->v[l->first].at_ns > w.now_ns)
		return 0;
	*m = l->v[l->first];
	l->first = (l->first + 1) % LINK;
	l->n--;
	return 1;
}

/* --- an island --- */

static void tell_state(struct island *is)
{
	struct message m = {.word = STATE};

	gw_admit_rules(is->gate, &m.rules);
	if (!gw_admit_rules_same(&m.rules, &is->told))
		send_by(is, &is->from, m);
	is->told = m.rules;
}

static void step(struct island *is, struct gw_admit_event ev)
{
	struct gw_admit_actions said = {0};

	ev.now_ns = w.now_ns;
	memcpy(ev.run, run, sizeof run);
	MUST(!gw_admit_step(is->gate, &ev, &said));
	tell_state(is);
	for (size_t i = 0; i < said.n; i++) {
		struct job *job = &is->jobs[said.v[i].slot];
		struct client *c = &w.clients[said.v[i].slot];

		if (said.v[i].kind == GW_AA_ADMIT && job->ticket == c->ticket) {
			MUST(c->begun != c->request);
			c->begun = c->request;
		} else if (said.v[i].kind == GW_AA_REFUSE) {
			send_by(is, &is->from,
				(struct message){.word = REFUSAL, .client = said.v[i].slot, .ticket = job->ticket});
			job->ticket = 0;
		} else if (said.v[i].kind == GW_AA_ENDED) {
			job->left_ms = 0;
		}
	}
	free(said.v);
}

static void end_job(struct island *is, uint32_t slot)
{
	struct gw_admit_span span;

	gw_admit_span(is->gate, slot, &span);
	MUST(gw_want_takes(&is->jobs[slot].want, run, span.start) &&
	     gw_want_takes(&is->jobs[slot].want, run, span.end));
	is->jobs[slot].ticket = 0;
	step(is, (struct gw_admit_event){.kind = GW_AE_END, .slot = slot});
}

/* The engine computes BATCH requests at a time. */
static void run_island(struct island *is)
{
	struct message m;
	unsigned computing = 0;

	while (take(&is->to, &m)) {
		if (is->jobs[m.client].ticket && (m.word == REQUEST || is->jobs[m.client].ticket == m.ticket))
			end_job(is, m.client);
		if (m.word != REQUEST)
			continue;
		m.want.wait_ns = 0;
		is->jobs[m.client] = (struct job){m.ticket, is->takes_ms, m.want};
		step(is, (struct gw_admit_event){.kind = GW_AE_ASK, .slot = m.client, .want = &m.want});
	}
	for (uint32_t i = 0, first = (uint32_t)gw_rng_below(&w.rng, CLIENTS); i < CLIENTS; i++) {
		const uint32_t slot = (first + i) % CLIENTS;
		struct job *job = &is->jobs[slot];

		if (job->ticket && job->left_ms && computing++ < BATCH)
			job->left_ms--;
		if (job->ticket && !job->left_ms) {
			send_by(is, &is->from, (struct message){.word = REPLY, .client = slot, .ticket = job->ticket});
			end_job(is, slot);
		}
	}
	if (gw_admit_is_ready(is->gate, run, is->version + 1) && one_in(5))
		step(is, (struct gw_admit_event){.kind = GW_AE_SERVES, .version = ++is->version});
	else if (is->version < w.newest && one_in(40))
		step(is, (struct gw_admit_event){.kind = GW_AE_PREPARE, .version = is->version + 1});
}

static void join(struct island *is, uint64_t delay_ns, uint64_t takes_ms)
{
	const struct gw_admit_config cfg = {.slots = CLIENTS, .drain_ns = 5 * SECOND};

	memset(is, 0, sizeof *is);
	is->target.island = &is->entry;
	is->entry.name[0] = (char)('a' + (is - w.islands));
	is->delay_ns = delay_ns;
	is->takes_ms = takes_ms;
	is->version = w.newest - (w.newest && one_in(2));
	MUST(!gw_admit_new(&is->gate, &cfg) && !gw_routing_add(w.router, &is->target));
	is->target.capacity.window = LIMIT; /* capacity_test.c has the stories of windows. */
	step(is, (struct gw_admit_event){.kind = GW_AE_NEWEST, .version = w.newest});
	step(is, (struct gw_admit_event){.kind = GW_AE_SERVES, .version = is->version});
}

static void finish(struct client *c)
{
	gw_routing_end(w.router, &c->routed);
	c->request = c->ticket = 0;
}

static void die(struct island *is)
{
	for (struct client *c = w.clients; c < w.clients + CLIENTS; c++)
		if (c->routed.target == &is->target)
			finish(c);
	gw_routing_remove(w.router, &is->target);
	gw_admit_free(is->gate);
	is->gate = NULL;
}

/* --- the pool --- */

static void ask(struct client *c)
{
	struct gw_want *want = &c->routed.want;

	c->request = ++w.numbers;
	c->routed = (struct gw_routed){.kinds = 1};
	gw_want_any(want);
	if (w.has_sessions || (w.is_mixed && one_in(3))) {
		c->routed.affinity = w.has_sessions || one_in(2) ? GW_AFFINITY_SESSION : GW_AFFINITY_GROUP;
		c->routed.key = (uint64_t)(c - w.clients) % SESSIONS;
	}
	if (w.is_mixed && one_in(2)) {
		want->min = w.newest + gw_rng_below(&w.rng, 3) - (w.newest != 0);
		want->max = one_in(3) ? want->min : GW_WANT_ANY;
		want->single = (uint8_t)(want->max == want->min || one_in(4));
		want->wait_ns = one_in(2) ? gw_rng_below(&w.rng, 300 * MS) : GW_WANT_ANY;
	}
	gw_routing_ask(w.router, &c->routed);
}

/* The test's own reading of who may get a request. */
static int could_take(const struct gw_target *t, const struct gw_want *want)
{
	struct gw_admit_action no;

	return !gw_admit_rules_judge(&t->rules, want, &no) && (want->max != GW_WANT_ANY || t->rules.served >= w.floor);
}

static void check_choice(const struct client *c)
{
	const struct gw_target *chosen = c->routed.target, *t;

	MUST(!w.paused || c->routed.tries > 1);
	MUST(could_take(chosen, &c->routed.want) && chosen->outstanding <= LIMIT);
	for (uint32_t i = 0; !c->routed.affinity && (t = gw_routing_target(w.router, i)); i++)
		MUST(t == chosen || !could_take(t, &c->routed.want) || t->outstanding + 1 >= chosen->outstanding);
	if (c->routed.affinity) {
		w.moves += w.homes[c->routed.key] && w.homes[c->routed.key] != chosen;
		w.homes[c->routed.key] = chosen;
	}
}

/* No request stays at the pool while an island could take it, and none is refused then. */
static void check_nobody_could(const struct client *c, int even_if_full)
{
	const struct gw_target *t;

	for (uint32_t i = 0; (!w.paused || c->routed.tries) && (t = gw_routing_target(w.router, i)); i++)
		MUST(!could_take(t, &c->routed.want) || (!even_if_full && t->outstanding == LIMIT));
}

static void hear(struct island *is, const struct message *m)
{
	struct client *c = &w.clients[m->client];

	if (m->word == STATE) {
		gw_routing_update(w.router, &is->target, &m->rules);
	} else if (m->word == REFUSAL && c->ticket == m->ticket) {
		c->ticket = 0;
		w.returns++;
		gw_routing_returned(w.router, &c->routed, 0);
	} else if (m->word == REPLY && c->ticket == m->ticket) {
		w.replies++;
		finish(c);
	}
}

static void run_pool(void)
{
	struct gw_routing_choice d;
	struct message m;

	for (struct island *is = w.islands; is < w.islands + ISLANDS; is++)
		while (is->gate && take(&is->from, &m))
			hear(is, &m);
	while (gw_routing_next(w.router, w.now_ns, &d)) {
		struct client *c = (struct client *)d.request;
		struct island *is = (struct island *)c->routed.target;

		MUST(d.kind != GW_DECIDE_GIVE_UP);
		if (d.kind == GW_DECIDE_REFUSE) {
			check_nobody_could(c, 1);
			w.refusals++;
			finish(c);
			continue;
		}
		check_choice(c);
		c->ticket = ++w.numbers;
		send_by(is, &is->to,
			(struct message){.word = REQUEST,
					 .client = (uint32_t)(c - w.clients),
					 .ticket = c->ticket,
					 .want = c->routed.want});
	}
	MUST(gw_routing_deadline(w.router) > w.now_ns);
	for (const struct client *c = w.clients; c < w.clients + CLIENTS; c++)
		if (c->request && !c->ticket)
			check_nobody_could(c, 0);
}

/* --- stories --- */

static void tick(unsigned clients)
{
	w.now_ns += MS;
	for (struct client *c = w.clients; c < w.clients + clients; c++)
		if (!c->request)
			ask(c);
	run_pool();
	for (struct island *is = w.islands; is < w.islands + ISLANDS; is++)
		if (is->gate)
			run_island(is);
}

static void begin(uint64_t seed)
{
	memset(&w, 0, sizeof w);
	gw_rng_init(&w.rng, seed);
	MUST(!gw_routing_new(&w.router, &(struct gw_routing_config){LIMIT, 200 * MS, 500 * MS, SECOND}));
}

/* Every request comes to an end. */
static void end(void)
{
	struct gw_routing_counts counts;

	gw_routing_pause(w.router, w.paused = 0);
	for (int i = 0; i < 5000; i++)
		tick(0);
	gw_routing_counts(w.router, &counts);
	MUST(!counts.waiting && !counts.in_flight);
	for (struct island *is = w.islands; is < w.islands + ISLANDS; is++)
		if (is->gate)
			die(is);
	gw_routing_free(w.router);
}

static void one_is_slow(uint64_t seed)
{
	const double capacity = 10000.0 * BATCH * (3.0 / 50 + 1.0 / 150);

	begin(seed);
	for (int i = 0; i < 4; i++)
		join(&w.islands[i], MS, i ? 50 : 150);
	for (int i = 0; i < 10000; i++)
		tick(6 * BATCH);
	MUST((double)w.replies >= 0.95 * capacity && !w.refusals && !w.returns);
	end();
}

static void sessions_stay(uint64_t seed)
{
	begin(seed);
	w.has_sessions = 1;
	for (int i = 0; i < 4000; i++) {
		if (i % 800 == 0)
			join(&w.islands[i / 800], gw_rng_below(&w.rng, 50 * MS), 30);
		tick(2 * SESSIONS);
	}
	MUST(w.replies && !w.moves);
	end();
}

/* The pool hears of a new run before the island does. */
static void a_new_run_begins(uint64_t seed)
{
	static const uint8_t next[16] = {0x77};

	begin(seed);
	join(&w.islands[0], MS, 30);
	tick(0);
	tick(0);
	gw_routing_set_newest_run(w.router, run);
	MUST(gw_routing_oldest(w.router) == &w.islands[0].target);
	gw_routing_set_newest_run(w.router, next);
	ask(w.clients);
	MUST(!gw_routing_next(w.router, w.now_ns, &(struct gw_routing_choice){0}) && !gw_routing_oldest(w.router));
	gw_routing_set_newest_run(w.router, run);
	end();
	MUST(w.replies == 1);
}

static void something_happens(struct island *is, struct client *c)
{
	if (one_in(150) && !is->gate)
		join(is, gw_rng_below(&w.rng, 80 * MS), 10 + gw_rng_below(&w.rng, 100));
	else if (one_in(900) && is->gate)
		die(is);
	else if (one_in(is->drained ? 100 : 600) && is->gate)
		step(is, (struct gw_admit_event){.kind = GW_AE_DRAINED, .drained = is->drained = !is->drained});
	if (one_in(400)) {
		w.newest++;
		for (is = w.islands; is < w.islands + ISLANDS; is++)
			if (is->gate)
				step(is, (struct gw_admit_event){.kind = GW_AE_NEWEST, .version = w.newest});
	}
	if (one_in(700))
		gw_routing_set_floor(w.router, run, w.floor = w.newest);
	if (one_in(w.paused ? 50 : 1500))
		gw_routing_pause(w.router, w.paused = !w.paused);
	if (one_in(20) && c->request) {
		is = (struct island *)c->routed.target;
		if (is)
			send_by(is, &is->to,
				(struct message){
					.word = CLOSE, .client = (uint32_t)(c - w.clients), .ticket = c->ticket});
		finish(c);
	}
}

static void everything_changes(uint64_t seed)
{
	begin(seed);
	w.is_mixed = 1;
	for (int i = 0; i < 20000; i++) {
		struct island *is = &w.islands[gw_rng_below(&w.rng, ISLANDS)];

		something_happens(is, &w.clients[gw_rng_below(&w.rng, CLIENTS)]);
		tick(CLIENTS);
	}
	MUST(w.replies && w.refusals && w.returns);
	end();
}

int main(void)
{
	static const struct story stories[] = {{"one is slow", one_is_slow},
					       {"sessions stay", sessions_stay},
					       {"a new run begins", a_new_run_begins},
					       {"everything changes", everything_changes}};

	return stories_main(stories, sizeof stories / sizeof stories[0], 10);
}
