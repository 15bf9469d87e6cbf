/*
 * Stories about an island among whole hosts. Its engines are modelled as the daemon sees them: each holds a version, takes a while to
 * stage and to write the next, and does what the node's machine says (island/flip.h). They outlive their daemons. After every event: no
 * two of them compute with different versions.
 */
#include <stdlib.h>
#include <string.h>

#include "stories.h"
#include "whole.h"

enum { TRAINER = 0, HOSTS = 18, REGIONS = 3, ISLANDERS = 4, PIECES = 40 };

enum engine_at { RESTS, WRITES, REPORTED, ADOPTED, DOUBTS };

struct engine {
	enum engine_at at;
	int attached, held;       /* held: the island decides */
	uint32_t turn;            /* what was begun before counts no more */
	int64_t computes, memory; /* versions; -1: none */
	int64_t staged, next;     /* next: a step to it is at hand */
	struct gw_attempt attempt;
};

static struct engine engines[HOSTS];

/* --- what happens a little later --- */

struct later {
	struct sim_host *h;
	uint32_t turn;
	void (*then)(struct sim *s, struct sim_host *h, struct engine *e);
};

static void call(struct sim *s, void *ctx)
{
	struct later l = *(struct later *)ctx;

	free(ctx);
	if (engines[l.h->index].turn == l.turn)
		l.then(s, l.h, &engines[l.h->index]);
}

static void later(struct sim *s, struct sim_host *h, uint64_t ns, void (*then)(struct sim *s, struct sim_host *h, struct engine *e))
{
	struct later *l = malloc(sizeof *l);

	if (!l)
		abort();
	*l = (struct later){h, engines[h->index].turn, then};
	sim_call_at(s, s->now_ns + ns, call, l);
}

/* --- what its daemon tells --- */

static void put(struct sim *s, struct sim_host *h, struct gw_flip_event flip)
{
	struct gw_event ev = {.kind = GW_EV_FLIP, .flip = &flip};

	sim_feed(s, h->index, &ev);
}

static uint64_t version(int64_t v)
{
	return v < 0 ? GW_VERSION_NONE : (uint64_t)v;
}

static void tell_local(struct sim *s, struct sim_host *h, const struct engine *e)
{
	struct gw_flip_event ev = {.kind = GW_FE_LOCAL};

	ev.local.served = version(e->attached ? e->memory : -1);
	ev.local.staged = version(e->attached ? e->staged : -1);
	ev.local.unsure = !e->attached && e->memory >= 0;
	ev.local.waits = e->attached && e->computes < 0 && e->memory >= 0;
	if (e->attached && e->memory >= 0) {
		ev.local.instance[0] = (uint8_t)(h->index + 1);
		memset(ev.local.run, 0x77, sizeof ev.local.run);
		memset(ev.local.staged_run, 0x77, sizeof ev.local.staged_run);
	}
	put(s, h, ev);
}

static void tell_board(struct sim *s, struct sim_host *h, const struct engine *e)
{
	struct gw_event ev = {.kind = e->computes < 0 ? GW_EV_HELD : GW_EV_SERVED, .run = s->objects[0]->manifest.run,
			      .version = version(e->memory)};

	h->served = e->computes;
	sim_feed(s, h->index, &ev);
}

static void tell(struct sim *s, struct sim_host *h, struct engine *e)
{
	tell_local(s, h, e);
	tell_board(s, h, e);
}

/* --- the engine --- */

static void is_over(struct sim *s, struct sim_host *h, struct engine *e, int64_t memory, int err)
{
	struct gw_flip_event over = {.kind = GW_FE_OVER, .err = err};

	e->turn++;
	e->at = RESTS;
	e->computes = e->memory = memory;
	e->staged = -1;
	tell(s, h, e);
	put(s, h, over);
}

static void all_written(struct sim *s, struct sim_host *h, struct engine *e)
{
	if (!e->held) {
		is_over(s, h, e, e->staged, 0);
		return;
	}
	e->at = REPORTED;
	put(s, h, (struct gw_flip_event){.kind = GW_FE_REPORTED});
}

static void all_staged(struct sim *s, struct sim_host *h, struct engine *e)
{
	if (e->at != RESTS || e->next <= e->memory || e->staged >= 0)
		return;
	if (e->computes >= 0) {
		e->staged = e->next;
		tell_local(s, h, e);
	} else if (e->memory < 0 || gw_flip_is_behind(gw_node_flip(sim_node(h)))) {
		e->memory = e->next; /* nobody's consent is needed for an engine that waits */
		tell(s, h, e);
	} else {
		later(s, h, 50 * MS, all_staged);
	}
}

static void adopts(struct sim *s, struct sim_host *h, struct engine *e)
{
	(void)e;
	put(s, h, (struct gw_flip_event){.kind = GW_FE_ADOPTED});
}

static void resumes_new(struct sim *s, struct sim_host *h, struct engine *e)
{
	is_over(s, h, e, e->staged, 0);
}

static void resumes_old(struct sim *s, struct sim_host *h, struct engine *e)
{
	is_over(s, h, e, e->memory, GW_EDOUBT);
}

static void begins(struct sim *s, struct sim_host *h, struct engine *e)
{
	e->computes = e->memory;
	tell(s, h, e);
}

static void stops(struct sim *s, struct sim_host *h, struct engine *e)
{
	e->staged = -1;
	tell(s, h, e);
	later(s, h, 50 * MS, all_staged);
}

static void decided(struct sim *s, struct sim_host *h, struct engine *e, enum gw_decision d)
{
	if (d == GW_DECISION_NEW && e->at == REPORTED) {
		e->at = ADOPTED;
		later(s, h, MS, adopts);
	} else if (d == GW_DECISION_NEW && e->at == DOUBTS) {
		later(s, h, MS, resumes_new);
	} else if (d == GW_DECISION_OLD && e->at != RESTS) {
		e->turn++; /* it writes no more */
		later(s, h, 2 * MS, resumes_old);
	}
}

static void flip(struct sim *s, struct sim_host *h, const struct gw_flip_action *a)
{
	struct engine *e = &engines[h->index];

	switch (a->kind) {
	case GW_FA_COMMIT:
		SIM_CHECK(s, h, e->at == RESTS && e->staged >= 0, "commits what is not staged");
		e->at = WRITES;
		e->held = a->held;
		e->attempt = a->attempt;
		e->computes = -1;
		later(s, h, 2 * MS + gw_rng_below(&s->rng, 5 * MS), all_written);
		break;
	case GW_FA_DECIDE: decided(s, h, e, a->decision); break;
	case GW_FA_GO:
		later(s, h, gw_rng_below(&s->rng, MS), e->at == ADOPTED ? resumes_new : begins);
		break;
	case GW_FA_WAIT:
		e->computes = -1;
		later(s, h, MS, stops);
		break;
	default: sim_fail(s, h, "an engine is told %d", (int)a->kind);
	}
}

static int act(struct sim *s, struct sim_host *h, const struct gw_action *a)
{
	if (!sim_is_islander(s, h->index) || (a->kind != GW_ACT_FLIP && a->kind != GW_ACT_PATH))
		return 0;
	if (a->kind == GW_ACT_FLIP) {
		flip(s, h, a->flip);
	} else {
		engines[h->index].next = (int64_t)a->version;
		later(s, h, 20 * MS + gw_rng_below(&s->rng, 100 * MS), all_staged);
	}
	return 1;
}

/* --- daemons come and go --- */

static void attaches(struct sim *s, struct sim_host *h, struct engine *e)
{
	struct gw_flip_event ev = {.kind = GW_FE_DOUBT, .attempt = e->attempt, .version = version(e->staged)};

	e->attached = 1;
	if (e->at != DOUBTS)
		tell(s, h, e);
	else
		put(s, h, ev);
}

static void begin(struct sim *s, int host)
{
	struct engine *e = &engines[host];

	e->turn++;
	tell_local(s, &s->hosts[host], e);
	later(s, &s->hosts[host], 200 * MS, attaches);
}

/* What an engine side does when its daemon is lost: proto/ATTACH.md, "The commit page". */
static void end(struct sim *s, int host)
{
	struct engine *e = &engines[host];

	e->turn++;
	e->attached = 0;
	if (e->at == REPORTED || e->at == DOUBTS) {
		e->at = DOUBTS;
		return;
	}
	if (e->at == ADOPTED)
		e->memory = e->staged;
	if (e->at != RESTS)
		e->computes = e->memory;
	e->at = RESTS;
	e->staged = e->next = -1;
	s->hosts[host].served = e->computes;
}

static void check(struct sim *s, struct sim_host *h)
{
	int64_t v = -1;

	sim_node_ops.check(s, h);
	for (int i = 0; i < HOSTS; i++) {
		if (!sim_is_islander(s, i) || engines[i].computes < 0)
			continue;
		SIM_CHECK(s, &s->hosts[i], v < 0 || v == engines[i].computes, "computes version %lld while its island does %lld",
			  (long long)engines[i].computes, (long long)v);
		v = engines[i].computes;
	}
}

/* --- the stories --- */

static struct sim *world(uint64_t seed, const char *story, double loss)
{
	static struct sim_ops ops;
	struct sim_config c = {.seed = seed, .hosts = HOSTS, .regions = REGIONS, .islanders = ISLANDERS, .loss = loss, .ops = &ops,
			       .nic_bytes_per_s = 200u << 20, .border_bytes_per_s = 50u << 20};
	struct sim *s;

	ops = sim_node_ops;
	ops.act = act;
	ops.check = check;
	memset(engines, 0, sizeof engines);
	for (int i = 0; i < HOSTS; i++)
		engines[i].computes = engines[i].memory = engines[i].staged = engines[i].next = -1;
	s = sim_new(&c);
	s->story = story;
	sim_boot(s);
	for (int i = 0; i < HOSTS; i++)
		engines[i].attached = 1;
	sim_trainer_starts(s, TRAINER);
	sim_run(s, 4 * SECOND);
	return s;
}

static void publish(struct sim *s, uint64_t to)
{
	(void)sim_publish(s, TRAINER, to ? GW_KIND_TRANSITION : GW_KIND_ANCHOR, to ? to - 1 : 0, to, PIECES);
}

static void served_within(struct sim *s, uint64_t ns)
{
	if (sim_run_until(s, ns, sim_all_serve_head, NULL))
		sim_fail(s, NULL, "version %lld is not served by all after %llu s", (long long)s->head_version,
			 (unsigned long long)(ns / SECOND));
}

static int an_islander(struct sim *s)
{
	return 1 + REGIONS * (int)gw_rng_below(&s->rng, ISLANDERS);
}

static void versions_come_together(uint64_t seed)
{
	struct sim *s = world(seed, "together", seed % 2 ? 0.02 : 0);

	for (uint64_t v = 0; v < 8; v++) {
		publish(s, v);
		if (v % 3)
			served_within(s, 20 * SECOND);
	}
	served_within(s, 20 * SECOND);
	sim_free(s);
}

/* Daemons die at any moment of a commit, and are back before the mesh has them for dead. */
static void daemons_die(uint64_t seed)
{
	struct sim *s = world(seed, "daemons die", 0);

	publish(s, 0);
	served_within(s, 20 * SECOND);
	for (uint64_t v = 1; v <= 20; v++) {
		int host = an_islander(s);

		publish(s, v);
		for (int ms = 0; ms < 1000 && v % 5 && engines[host].at == RESTS; ms++)
			sim_run(s, MS);
		sim_run(s, gw_rng_below(&s->rng, v % 5 ? 10 * MS : 600 * MS));
		sim_crash(s, host, 0);
		end(s, host);
		sim_run(s, gw_rng_below(&s->rng, SECOND));
		sim_restart(s, host);
		begin(s, host);
		served_within(s, 60 * SECOND);
	}
	sim_free(s);
}

/* A daemon that says good-bye most often comes back at once, and its engine computes all the while: the others wait for it. */
static void a_daemon_is_replaced(uint64_t seed)
{
	struct sim *s = world(seed, "a daemon is replaced", 0);
	int host;

	publish(s, 0);
	served_within(s, 20 * SECOND);
	host = an_islander(s);
	sim_leave(s, host);
	sim_run(s, SECOND);
	end(s, host);
	publish(s, 1);
	sim_run(s, 5 * SECOND);
	for (int i = 0; i < HOSTS; i++)
		SIM_CHECK(s, &s->hosts[i], !sim_is_islander(s, i) || engines[i].computes == 0, "did not wait for one that is replaced");
	sim_restart(s, host);
	s->hosts[host].expected_dead = 0;
	begin(s, host);
	served_within(s, 20 * SECOND);
	sim_free(s);
}

int main(void)
{
	static const struct story stories[] = {
		{"together", versions_come_together},
		{"daemons die", daemons_die},
		{"a daemon is replaced", a_daemon_is_replaced},
	};

	return stories_main(stories, sizeof stories / sizeof *stories, 4);
}
