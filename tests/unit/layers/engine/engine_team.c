/* The engines of one host as one member: the machines of island/team.h and island/flip.h, and engines reduced to what matters to
 * them. A seed picks what happens; whatever it is, no two engines compute with different versions. */
#include <stdlib.h>
#include <string.h>

#include "base/err.h"
#include "base/rng.h"
#include "engine.h"
#include "engine/table.h"
#include "island/team.h"
#include "tests/unit/support/unit.h"

enum { ENGINES = 3, QUEUE = 256, SECOND_NS = 1000000000 };

enum at { GONE, FREE, WAITS, COMPUTES, WRITES, HELD, ADOPTED, DOUBTS };

struct fake {
	enum at at;
	uint8_t instance;
	uint64_t version;  /* of its memory; in a commit that before it */
	int computes;
	int staged, doubt; /* to or about version + 1 */
	struct gw_attempt attempt;
	int held;
};

struct host {
	struct gw_rng rng;
	struct gw_team team;
	struct gw_flip *flip; /* NULL: no daemon */
	struct fake e[ENGINES];
	uint8_t slot[GW_FLIP_SLOT_MAX];
	size_t slot_n;
	uint64_t now_ns;
	struct gw_team_event queue[QUEUE];
	struct gw_flip_action said[QUEUE]; /* what events of the queue point to */
	unsigned first, n;
	unsigned commits, reports;
};

/* --- events, one after the other --- */

static struct gw_team_event *put(struct host *h, enum gw_team_event_kind kind, uint32_t engine)
{
	struct gw_team_event *ev = &h->queue[(h->first + h->n) % QUEUE];

	ck_assert_uint_lt(h->n, QUEUE);
	h->n++;
	memset(ev, 0, sizeof *ev);
	ev->kind = kind;
	ev->engine = engine;
	return ev;
}

static void look(struct host *h, uint32_t k)
{
	const struct fake *e = &h->e[k];
	struct gw_flip_local *l = &put(h, GW_TE_LOCAL, k)->local;

	l->served = l->staged = GW_VERSION_NONE;
	l->unsure = (e->at == FREE && (e->computes || e->doubt)) || e->at == DOUBTS;
	if (e->at <= FREE)
		return;
	l->instance[0] = e->instance;
	if (e->at != DOUBTS)
		l->served = e->version;
	l->waits = e->at == WAITS;
	if (e->staged)
		l->staged = e->version + 1;
}

static void over(struct host *h, uint32_t k, int err)
{
	look(h, k);
	put(h, GW_TE_OVER, k)->err = err;
}

/* --- an engine does what it is told --- */

static void goes_on(struct host *h, uint32_t k, uint64_t version, enum at at, int err)
{
	h->e[k].version = version;
	h->e[k].at = at;
	h->e[k].computes = 1;
	h->e[k].staged = h->e[k].doubt = 0;
	over(h, k, err);
}

static void decide(struct host *h, uint32_t k, const struct gw_flip_action *a)
{
	struct fake *e = &h->e[k];

	if (e->at == DOUBTS) {
		goes_on(h, k, e->version + (a->decision == GW_DECISION_NEW), COMPUTES, a->err);
	} else if (a->decision == GW_DECISION_NEW && e->at == HELD) {
		e->at = ADOPTED;
		put(h, GW_TE_ADOPTED, k);
	} else if (a->decision == GW_DECISION_OLD && (e->at == WRITES || e->at == HELD)) {
		goes_on(h, k, e->version, COMPUTES, a->err);
	}
}

static void do_as_told(struct host *h, uint32_t k, const struct gw_flip_action *a)
{
	struct fake *e = &h->e[k];

	switch (a->kind) {
	case GW_FA_COMMIT:
		ck_assert(e->at == COMPUTES && e->staged);
		e->at = WRITES;
		e->computes = 0;
		e->held = a->held;
		e->attempt = a->attempt;
		break;
	case GW_FA_DECIDE: decide(h, k, a); break;
	case GW_FA_GO:
		if (e->at == ADOPTED) {
			goes_on(h, k, e->version + 1, COMPUTES, 0);
		} else if (e->at == WAITS) {
			e->at = COMPUTES;
			e->computes = 1;
			look(h, k);
		}
		break;
	case GW_FA_WAIT:
		if (e->at == COMPUTES || e->at == WAITS) {
			e->at = WAITS;
			e->computes = e->staged = 0;
			look(h, k);
		}
		break;
	case GW_FA_POISON:
		ck_assert(e->at == HELD || e->at == DOUBTS);
		e->version++; /* as is proven */
		e->at = WAITS;
		e->staged = e->doubt = 0;
		over(h, k, GW_EDOUBT);
		break;
	default: ck_abort_msg("an engine was told %d", (int)a->kind);
	}
}

static void check(const struct host *h)
{
	const struct fake *c = NULL;

	for (uint32_t k = 0; k < ENGINES; k++) {
		if (!h->e[k].computes || h->e[k].at == GONE)
			continue;
		ck_assert_msg(!c || c->version == h->e[k].version, "engines compute with versions %llu and %llu",
			      (unsigned long long)(c ? c->version : 0), (unsigned long long)h->e[k].version);
		c = &h->e[k];
	}
}

static void to_flip(struct host *h, struct gw_flip_event ev)
{
	struct gw_flip_actions out = {0};

	ev.now_ns = h->now_ns;
	h->reports += ev.kind == GW_FE_REPORTED;
	ck_assert_int_eq(gw_flip_step(h->flip, &ev, &out), 0);
	for (size_t i = 0; i < out.n; i++) {
		struct gw_team_event *te;

		if (out.v[i].kind == GW_FA_PERSIST) {
			h->slot_n = out.v[i].data.n;
			memcpy(h->slot, out.v[i].data.p, h->slot_n);
		}
		if (out.v[i].kind == GW_FA_PERSIST || out.v[i].kind == GW_FA_TIMER)
			continue;
		h->commits += out.v[i].kind == GW_FA_COMMIT;
		te = put(h, GW_TE_FLIP, 0);
		h->said[te - h->queue] = out.v[i];
		te->flip = &h->said[te - h->queue];
	}
	free(out.v);
}

static void run(struct host *h)
{
	while (h->n) {
		struct gw_team_event ev = h->queue[h->first];
		struct gw_team_actions out;

		h->first = (h->first + 1) % QUEUE;
		h->n--;
		if (!h->flip)
			continue;
		gw_team_step(&h->team, &ev, &out);
		for (size_t i = 0; i < out.n; i++) {
			if (out.v[i].up)
				to_flip(h, out.v[i].event);
			else
				do_as_told(h, out.v[i].engine, &out.v[i].flip);
			check(h);
		}
	}
}

static void tick(struct host *h, uint64_t ns)
{
	struct gw_flip_event ev = {.kind = GW_FE_TIMER};

	h->now_ns += ns;
	if (h->flip)
		to_flip(h, ev);
	run(h);
}

/* --- daemons and engines come and go --- */

static void start_daemon(struct host *h)
{
	struct gw_flip_config cfg = {.self = {9}, .stored = {h->slot, h->slot_n}, .first = h->now_ns};
	struct gw_diag why;

	ck_assert_int_eq(gw_flip_new(&h->flip, &cfg, &why), 0);
	gw_team_init(&h->team);
	for (uint32_t k = 0; k < ENGINES; k++)
		look(h, k);
	run(h);
}

static void kill_daemon(struct host *h)
{
	gw_flip_free(h->flip);
	h->flip = NULL;
	h->n = 0;
	for (uint32_t k = 0; k < ENGINES; k++) {
		struct fake *e = &h->e[k];

		if (e->at == HELD || e->at == DOUBTS)
			e->doubt = 1;
		else if (e->at == WRITES || e->at == ADOPTED)
			e->computes = 1;
		e->version += e->at == ADOPTED;
		e->staged = 0;
		e->at = e->at == GONE ? GONE : FREE;
	}
	check(h);
}

static void attach(struct host *h, uint32_t k)
{
	struct fake *e = &h->e[k];

	e->at = e->doubt ? DOUBTS : e->computes ? COMPUTES : WAITS;
	look(h, k);
	if (e->doubt) {
		struct gw_team_event *ev = put(h, GW_TE_DOUBT, k);

		ev->attempt = e->attempt;
		ev->version = e->version + 1;
	}
	run(h);
}

static void kill_engine(struct host *h, uint32_t k)
{
	uint8_t instance = h->e[k].instance;

	h->e[k] = (struct fake){.instance = (uint8_t)(instance + 1)};
	over(h, k, GW_ECLOSED);
	run(h);
}

static void write(struct host *h, uint32_t k, int err)
{
	struct fake *e = &h->e[k];

	ck_assert_int_eq(e->at, WRITES);
	if (err) {
		goes_on(h, k, e->version, COMPUTES, err);
	} else if (!e->held) {
		goes_on(h, k, e->version + 1, COMPUTES, 0);
	} else {
		e->at = HELD;
		put(h, GW_TE_REPORTED, k);
	}
	run(h);
}

static void stage(struct host *h, uint32_t k)
{
	ck_assert_int_eq(h->e[k].at, COMPUTES);
	h->e[k].staged = 1;
	look(h, k);
	run(h);
}

/* Brings an engine that waits a step nearer to the others. */
static int bring(struct host *h, uint32_t k)
{
	uint64_t version;
	uint8_t of[16];

	if (h->e[k].at != WAITS || gw_team_is_front(&h->team, k) || !gw_team_holds(&h->team, of, &version) ||
	    version <= h->e[k].version)
		return 0;
	h->e[k].version++;
	look(h, k);
	run(h);
	return 1;
}

static void begin(struct host *h, uint64_t seed, uint32_t engines)
{
	memset(h, 0, sizeof *h);
	gw_rng_init(&h->rng, seed);
	h->now_ns = SECOND_NS;
	for (uint32_t k = 0; k < ENGINES; k++)
		h->e[k].instance = 1;
	start_daemon(h);
	for (uint32_t k = 0; k < engines; k++) {
		h->e[k].at = FREE;
		attach(h, k);
		ck_assert_int_eq(h->e[k].at, COMPUTES);
	}
}

static void end(struct host *h)
{
	gw_flip_free(h->flip);
}

/* --- stories --- */

START_TEST(all_report_before_the_host_does)
{
	struct host h;

	begin(&h, 1, 3);
	stage(&h, 0);
	stage(&h, 1);
	ck_assert_uint_eq(h.commits, 0);
	stage(&h, 2);
	for (uint32_t k = 0; k < 3; k++) {
		ck_assert_uint_eq(h.reports, 0);
		ck_assert_int_eq(h.e[k].held, 1); /* the decision stands on the disk: one daemon for all of them */
		write(&h, k, 0);
	}
	ck_assert_uint_eq(h.reports, 1);
	for (uint32_t k = 0; k < 3; k++)
		ck_assert(h.e[k].at == COMPUTES && h.e[k].version == 1);
	end(&h);
}
END_TEST

START_TEST(one_that_is_gone_is_left_out_of_the_next_attempt)
{
	struct host h;

	begin(&h, 1, 3);
	for (uint32_t k = 0; k < 3; k++)
		stage(&h, k);
	write(&h, 0, 0);
	if (_i)
		kill_engine(&h, 1);
	else
		write(&h, 1, GW_EDEVICE);
	for (uint32_t k = 0; k < 3; k++)
		ck_assert(h.e[k].at == (_i && k == 1 ? GONE : COMPUTES) && h.e[k].version == 0);
	for (uint32_t k = 0; k < 3; k++)
		if (h.e[k].at == COMPUTES)
			stage(&h, k);
	tick(&h, SECOND_NS); /* not again at once */
	for (uint32_t k = 0; k < 3; k++)
		if (h.e[k].at == WRITES)
			write(&h, k, 0);
	ck_assert_uint_eq(h.e[0].version, 1);
	ck_assert_uint_eq(h.e[2].version, 1);
	end(&h);
}
END_TEST

START_TEST(one_that_comes_late_computes_when_it_has_the_version)
{
	struct host h;

	begin(&h, 1, 2);
	h.e[0].version = h.e[1].version = 3;
	look(&h, 0);
	look(&h, 1);
	run(&h);
	h.e[2] = (struct fake){.at = FREE, .instance = 5, .version = 1};
	attach(&h, 2);
	for (uint64_t v = 1; v < 3; v++) {
		ck_assert(h.e[2].at == WAITS);
		ck_assert_int_eq(bring(&h, 2), 1);
	}
	ck_assert_int_eq(h.e[2].at, COMPUTES);
	end(&h);
}
END_TEST

/* --- anything --- */

static void happen(struct host *h, int faults)
{
	uint32_t k = (uint32_t)gw_rng_below(&h->rng, ENGINES);
	struct fake *e = &h->e[k];
	unsigned dice = (unsigned)gw_rng_below(&h->rng, 100);

	if (!h->flip) {
		start_daemon(h);
	} else if (faults && dice < 3) {
		kill_daemon(h);
	} else if (faults && dice < 7 && e->at != GONE) {
		kill_engine(h, k);
	} else if (faults && dice < 10 && e->at == WRITES) {
		write(h, k, GW_EDEVICE);
	} else if (dice < 20) {
		tick(h, SECOND_NS / 4);
	} else if (e->at == GONE) { /* from a folder that may be old */
		e->at = FREE;
		e->version = h->e[(k + 1) % ENGINES].version - gw_rng_below(&h->rng, h->e[(k + 1) % ENGINES].version + 1);
	} else if (e->at == FREE) {
		attach(h, k);
	} else if (e->at == COMPUTES && !e->staged) {
		stage(h, k);
	} else if (e->at == WRITES) {
		write(h, k, 0);
	} else {
		(void)bring(h, k);
	}
	check(h);
}

START_TEST(whatever_happens_they_compute_with_one_version)
{
	for (uint64_t seed = 0; seed < 100; seed++) {
		uint64_t before = 0;
		struct host h;
		int all = 0;

		begin(&h, seed * 100 + (uint64_t)_i, 3);
		for (unsigned i = 0; i < 400; i++)
			happen(&h, 1);
		for (uint32_t k = 0; k < ENGINES; k++)
			before = h.e[k].version > before ? h.e[k].version : before;
		for (unsigned i = 0; i < 4000 && !all; i++) {
			happen(&h, 0);
			all = 1;
			for (uint32_t k = 0; k < ENGINES; k++)
				all &= h.e[k].at == COMPUTES && h.e[k].version > before + 1;
		}
		ck_assert_msg(all, "they do not go on, seed %d", (int)seed);
		end(&h);
	}
}
END_TEST

START_TEST(engines_that_are_behind_their_island_do_not_restart_each_other)
{
	struct gw_team_event ev = {.kind = GW_TE_LOCAL, .local = {.instance = {1}, .served = 4, .staged = GW_VERSION_NONE}};
	const struct gw_flip_action stop = {.kind = GW_FA_WAIT};
	struct gw_team_actions out;
	struct gw_team team;

	gw_team_init(&team);
	for (ev.engine = 0; ev.engine < 2; ev.engine++)
		gw_team_step(&team, &ev, &out);
	gw_team_step(&team, &(struct gw_team_event){.kind = GW_TE_FLIP, .flip = &stop}, &out);
	ck_assert_uint_eq(out.n, 2);
	ev.local.waits = 1;
	for (ev.engine = 0; ev.engine < 2; ev.engine++) {
		gw_team_step(&team, &ev, &out);
		ck_assert_uint_eq(out.n, 1);
		ck_assert(out.v[0].up && out.v[0].event.local.waits);
	}
}
END_TEST

TCase *engine_team_tests(void)
{
	TCase *t = tcase_create("team");

	tcase_set_timeout(t, 120);
	tcase_add_test(t, all_report_before_the_host_does);
	tcase_add_loop_test(t, one_that_is_gone_is_left_out_of_the_next_attempt, 0, 2);
	tcase_add_test(t, one_that_comes_late_computes_when_it_has_the_version);
	tcase_add_test(t, engines_that_are_behind_their_island_do_not_restart_each_other);
	tcase_add_loop_test(t, whatever_happens_they_compute_with_one_version, 0, 4);
	return t;
}
