/*
 * A model check of gate/admit.h: all interleavings of requests, commits that succeed or fail, engines that go and come back, and
 * time-outs, to a bounded depth. The engine computes tokens for every request that it was given, whenever it is not paused; what a
 * client sees must be of versions that its request takes, and lie within the bounds that its reply is stamped with.
 *
 *     gate_check [DEPTH [SLOTS]]
 */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/err.h"
#include "gate/admit.h"

enum { SLOTS_MAX = 3, VERSIONS = 4, WANTS = 7, DEPTH_MAX = 32, SEEN_BITS = 25 };

static const uint8_t run[16] = {0x1f};

/* What is true, besides what the machine holds. */
struct truth {
	uint64_t now_ns, timer_ns;
	uint8_t version;      /* of the engine's weights */
	uint8_t told;         /* the version that the gate was last told is served */
	uint8_t up, halted;   /* attached; not able to compute */
	uint8_t commits;      /* to that version, begun: it may be at work already; 0: none */
	uint8_t asked_for;    /* PREPARE was told */
	struct {
		uint8_t state;    /* 0 free, 1 asked, 2 given to the engine, 3 ended: the client sees no more */
		uint8_t want;
		uint8_t began;    /* the version that admitted it */
		uint8_t seen;     /* bits: versions of tokens that reached the client */
	} r[SLOTS_MAX];
};

static struct gw_want wants[WANTS];
static size_t block;
static struct gw_admit *levels[DEPTH_MAX + 1];
static char trace[DEPTH_MAX][32];
static uint32_t slots = 2;
static uint64_t states, admissions, endings, commits;
static struct {
	uint64_t hash;
	uint8_t left;
} *seen;

static void fail(int depth, const char *what)
{
	(void)fprintf(stderr, "gate_check: %s after:\n", what);
	for (int i = 0; i <= depth; i++)
		(void)fprintf(stderr, "  %s\n", trace[i]);
	exit(1);
}

/* --- what must hold --- */

static void check_seen(const struct truth *t, const struct gw_admit *a, uint32_t slot, int depth)
{
	struct gw_admit_span s;

	gw_admit_span(a, slot, &s);
	for (unsigned v = 0; v < VERSIONS + 1; v++) {
		if (!(t->r[slot].seen & 1u << v))
			continue;
		if (v < s.start || v > s.end)
			fail(depth, "a token lies outside of its reply's bounds");
		if (v < t->r[slot].began)
			fail(depth, "a token of an older version than the one that admitted its request");
		if (!gw_want_takes(&wants[t->r[slot].want], run, v))
			fail(depth, "a token of a version that the request does not take");
	}
	if (wants[t->r[slot].want].single && s.start != s.end)
		fail(depth, "a single request spans");
}

/* The engine computes for everybody it has, with whatever it may hold. */
static void compute(struct truth *t)
{
	if (!t->up || t->halted)
		return;
	for (uint32_t i = 0; i < slots; i++)
		if (t->r[i].state == 2)
			t->r[i].seen |= (uint8_t)(1u << t->version);
}

static void step(struct truth *t, struct gw_admit *a, struct gw_admit_event *ev, int depth)
{
	static struct gw_admit_actions out;

	ev->now_ns = t->now_ns;
	memcpy(ev->run, run, sizeof run);
	if (ev->kind == GW_AE_SERVES)
		t->told = t->version;
	out.n = 0;
	if (gw_admit_step(a, ev, &out))
		fail(depth, "out of memory");
	for (size_t i = 0; i < out.n; i++) {
		const struct gw_admit_action *act = &out.v[i];

		switch (act->kind) {
		case GW_AA_ADMIT:
			admissions++;
			if (!t->up || t->r[act->slot].state != 1)
				fail(depth, "admitted to an engine that is not there, or unasked");
			if (!gw_want_takes(&wants[t->r[act->slot].want], run, t->version))
				fail(depth, "admitted to a version that the request does not take");
			t->r[act->slot].state = 2;
			t->r[act->slot].began = t->told;
			break;
		case GW_AA_REFUSE:
			if (t->r[act->slot].state != 1)
				fail(depth, "refused twice");
			memset(&t->r[act->slot], 0, sizeof t->r[0]);
			break;
		case GW_AA_ENDED:
			endings++;
			if (t->r[act->slot].state != 2)
				fail(depth, "ended what is not under way");
			check_seen(t, a, act->slot, depth);
			t->r[act->slot].state = 3;
			break;
		case GW_AA_TIMER:
			if (act->at_ns < t->now_ns)
				fail(depth, "a timer in the past");
			t->timer_ns = act->at_ns;
			break;
		case GW_AA_READY:
		case GW_AA_WAKE: break;
		}
	}
	compute(t);
}

/* --- what may happen --- */

static int ask(struct truth *t, struct gw_admit *a, unsigned want, int depth)
{
	struct gw_admit_event ev = {.kind = GW_AE_ASK, .want = &wants[want]};
	uint32_t slot = 0;

	while (slot < slots && t->r[slot].state)
		slot++;
	if (slot == slots)
		return 0;
	(void)snprintf(trace[depth], sizeof trace[0], "ASK %u, want %u", slot, want);
	t->r[slot].state = 1;
	t->r[slot].want = (uint8_t)want;
	ev.slot = slot;
	step(t, a, &ev, depth);
	return 1;
}

static int end(struct truth *t, struct gw_admit *a, uint32_t slot, int depth)
{
	struct gw_admit_event ev = {.kind = GW_AE_END, .slot = slot};

	if (!t->r[slot].state)
		return 0;
	(void)snprintf(trace[depth], sizeof trace[0], "END %u", slot);
	if (t->r[slot].state == 2)
		check_seen(t, a, slot, depth);
	memset(&t->r[slot], 0, sizeof t->r[0]);
	step(t, a, &ev, depth);
	return 1;
}

static int prepare(struct truth *t, struct gw_admit *a, unsigned to, int depth)
{
	struct gw_admit_event ev = {.kind = GW_AE_PREPARE, .version = to};

	if (t->commits || !to || to > VERSIONS || to == t->asked_for)
		return 0;
	(void)snprintf(trace[depth], sizeof trace[0], "PREPARE %u", to);
	t->asked_for = (uint8_t)to;
	step(t, a, &ev, depth);
	return 1;
}

static int begin(struct truth *t, struct gw_admit *a, int depth)
{
	if (t->commits || !t->asked_for || !gw_admit_is_ready(a, run, t->asked_for))
		return 0;
	(void)snprintf(trace[depth], sizeof trace[0], "the commit begins");
	t->commits = t->asked_for;
	return 1;
}

/* The engine computes with the new version before anybody was told. */
static int write_it(struct truth *t, int depth)
{
	if (!t->commits || t->version == t->commits)
		return 0;
	(void)snprintf(trace[depth], sizeof trace[0], "the engine goes on with %u", t->commits);
	t->version = t->commits;
	commits++;
	compute(t);
	return 1;
}

/* Told what is at work; also where the commit came to nothing, or was never begun. */
static int serves(struct truth *t, struct gw_admit *a, int depth)
{
	struct gw_admit_event ev = {.kind = GW_AE_SERVES, .version = t->version};

	if (t->up && !t->halted && !t->commits && !t->asked_for)
		return 0;
	if (!t->up && t->asked_for && !gw_admit_is_ready(a, run, t->asked_for))
		return 0;
	(void)snprintf(trace[depth], sizeof trace[0], "SERVES %u", t->version);
	t->commits = t->asked_for = 0;
	t->up = 1;
	t->halted = 0;
	step(t, a, &ev, depth);
	return 1;
}

static int down(struct truth *t, struct gw_admit *a, int halted, int depth)
{
	struct gw_admit_event ev = {.kind = GW_AE_DOWN, .halted = halted,
				    .down = halted ? GW_DOWN_POISONED : GW_DOWN_ENGINE};

	if (!t->up || t->commits)
		return 0;
	(void)snprintf(trace[depth], sizeof trace[0], halted ? "DOWN, halted" : "DOWN");
	t->up = 0;
	t->halted = 1;
	t->asked_for = 0;
	step(t, a, &ev, depth);
	return 1;
}

static int pass_time(struct truth *t, struct gw_admit *a, int depth)
{
	struct gw_admit_event ev = {.kind = GW_AE_TIMER};

	if (!t->timer_ns)
		return 0;
	(void)snprintf(trace[depth], sizeof trace[0], "TIMER");
	t->now_ns = t->timer_ns;
	t->timer_ns = 0;
	step(t, a, &ev, depth);
	return 1;
}

static int news(struct truth *t, struct gw_admit *a, unsigned version, int depth)
{
	struct gw_admit_event ev = {.kind = GW_AE_NEWEST, .version = version};

	(void)snprintf(trace[depth], sizeof trace[0], "NEWEST %u", version);
	step(t, a, &ev, depth);
	return 1;
}

enum { CHOICES = WANTS + SLOTS_MAX + 12 };

static int choose(int choice, struct truth *t, struct gw_admit *a, int depth)
{
	int rest = choice - WANTS - SLOTS_MAX;

	if (choice < WANTS)
		return ask(t, a, (unsigned)choice, depth);
	if (rest < 0)
		return choice - WANTS < (int)slots && end(t, a, (uint32_t)(choice - WANTS), depth);
	switch (rest) {
	case 0: return prepare(t, a, t->version + 1u, depth);
	case 1: return prepare(t, a, t->version + 2u, depth);
	case 10: return prepare(t, a, t->version - 1u, depth); /* a restarted engine may hold an older one */
	case 11: return prepare(t, a, t->version, depth);
	case 2: return begin(t, a, depth);
	case 3: return write_it(t, depth);
	case 4: return serves(t, a, depth);
	case 5: return down(t, a, 0, depth);
	case 6: return down(t, a, 1, depth);
	case 7: return pass_time(t, a, depth);
	case 8: return news(t, a, 2, depth);
	default: return rest == 9 && news(t, a, 3, depth);
	}
}

/* --- all of it --- */

static uint64_t hash_of(const void *p, size_t n, uint64_t h)
{
	for (size_t i = 0; i + 8 <= n; i += 8) {
		uint64_t v;

		memcpy(&v, (const char *)p + i, 8);
		h = (h ^ v) * 0x9e3779b97f4a7c15ull;
		h ^= h >> 29;
	}
	return h;
}

/* Whether this state was looked at with as many steps left. */
static int is_known(const struct truth *t, const struct gw_admit *a, int left)
{
	uint64_t h = hash_of(a, block, hash_of(t, sizeof *t, 1)) | 1;

	for (uint64_t i = h >> (64 - SEEN_BITS), tries = 0; tries < 64; i = (i + 1) & ((1u << SEEN_BITS) - 1), tries++) {
		if (seen[i].hash == h && seen[i].left >= left)
			return 1;
		if (seen[i].hash && seen[i].hash != h)
			continue;
		seen[i].hash = h;
		seen[i].left = (uint8_t)left;
		return 0;
	}
	return 0; /* crowded here: looked at again at worst */
}

static void explore(const struct truth *t, int depth, int left)
{
	states++;
	if (!left || is_known(t, levels[depth], left))
		return;
	for (int c = 0; c < CHOICES; c++) {
		struct truth next = *t;

		memcpy(levels[depth + 1], levels[depth], block);
		if (choose(c, &next, levels[depth + 1], depth))
			explore(&next, depth + 1, left - 1);
	}
}

static void make_wants(void)
{
	for (unsigned i = 0; i < WANTS; i++)
		gw_want_any(&wants[i]);
	wants[1].single = 1;
	wants[2].min = wants[2].max = 1; /* exact */
	wants[2].single = 1;
	wants[3].min = 2;
	wants[4].max = 2;
	wants[5].min = wants[5].max = 2;
	wants[5].single = 1;
	wants[6].lag = 0;
}

int main(int argc, char **argv)
{
	struct gw_admit_config cfg = {.waiting = 1, .wait_ns = 2, .wait_max_ns = 9, .drain_ns = 5};
	struct truth t;
	int depth = argc > 1 ? atoi(argv[1]) : 9;

	if (argc > 2)
		slots = (uint32_t)atoi(argv[2]);
	if (depth < 1 || depth >= DEPTH_MAX || slots < 1 || slots > SLOTS_MAX) {
		(void)fprintf(stderr, "usage: gate_check [DEPTH [SLOTS]]\n");
		return 2;
	}
	memset(&t, 0, sizeof t);
	t.version = 1;
	t.now_ns = 1;
	t.halted = 1;
	cfg.slots = slots;
	make_wants();
	seen = calloc(1u << SEEN_BITS, sizeof *seen);
	for (int i = 0; i <= depth; i++)
		if (!seen || gw_admit_new(&levels[i], &cfg))
			return 1;
	block = gw_admit_size(levels[0]);
	explore(&t, 0, depth);
	for (int i = 0; i <= depth; i++)
		gw_admit_free(levels[i]);
	free(seen);
	return printf("gate_check: depth %d, %u requests: %llu states, %llu admissions, %llu endings, %llu commits\n", depth, slots,
		      (unsigned long long)states, (unsigned long long)admissions, (unsigned long long)endings,
		      (unsigned long long)commits) < 0;
}
