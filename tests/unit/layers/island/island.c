/* An engine that may compute has to wait until its gate is ready; meanwhile its island may change its mind. The engine and the gate
 * are written down here; between them is what the daemon does. */
#include <string.h>

#include "daemon/rollout/island_inside.h"
#include "tests/unit/support/unit.h"

static struct {
	struct gw_attach_status engine;
	int gate_ready, begun, told_to_wait;
	int alone, commits, overs; /* alone: the island commits at once whatever is staged */
} there;
static struct gw_gates_hooks gate;
static struct gw_core core;
static struct gw_island island;

/* --- the engine --- */

void gw_attach_status(const struct gw_attach *a, struct gw_attach_status *s)
{
	(void)a;
	*s = there.engine;
}

int gw_attach_go(struct gw_attach *a)
{
	(void)a;
	there.begun++;
	return 0;
}

int gw_attach_wait(struct gw_attach *a)
{
	(void)a;
	there.told_to_wait++;
	return 0;
}

int gw_attach_commit(struct gw_attach *a, struct gw_diag *why)
{
	(void)a;
	if (there.engine.state != GW_ENGINE_STAGED)
		return gw_diag_set(why, GW_ESTATE, "nothing is staged, or it is being committed");
	there.engine.state = GW_ENGINE_PAUSING;
	there.commits++;
	return 0;
}

int gw_attach_commit_held(struct gw_attach *a, const struct gw_attempt *attempt, struct gw_diag *why)
{
	(void)attempt;
	return gw_attach_commit(a, why);
}

int gw_attach_island(struct gw_attach *a, enum gw_decision d, int err)
{
	(void)a;
	(void)d;
	return err;
}

uint32_t gw_engines_count(const struct gw_engines *e)
{
	(void)e;
	return 1;
}

/* --- its gate --- */

int gw_gates_new(struct gw_gates **out, struct gw_loop *loop, const struct gw_config *cfg, const struct gw_gates_hooks *hooks,
		 struct gw_diag *why)
{
	(void)loop;
	(void)cfg;
	(void)why;
	gate = *hooks;
	*out = NULL;
	return 0;
}

int gw_gates_let(struct gw_gates *g, uint32_t engine, const uint8_t run[16], uint64_t version)
{
	(void)g;
	(void)engine;
	(void)run;
	(void)version;
	return there.gate_ready;
}

void gw_gates_engine(struct gw_gates *g, uint32_t engine, const struct gw_attach_status *st, int changes)
{
	(void)g;
	(void)engine;
	(void)st;
	(void)changes;
}

void gw_gates_newest(struct gw_gates *g, const uint8_t run[16], uint64_t version, int stale, uint64_t eta_ns)
{
	(void)g;
	(void)run;
	(void)version;
	(void)stale;
	(void)eta_ns;
}

/* --- the rest of the daemon, which has nothing to do --- */

/* As flip does it where a host is alone: one commit at a time, and again while something is staged. */
void gw_core_put(struct gw_core *c, const struct gw_event *ev)
{
	const struct gw_flip_action commit = {.kind = GW_FA_COMMIT};
	static struct gw_flip_local local;
	static int busy;

	(void)c;
	if (!there.alone || ev->kind != GW_EV_FLIP)
		return;
	if (ev->flip->kind == GW_FE_LOCAL)
		local = ev->flip->local;
	if (ev->flip->kind == GW_FE_OVER) {
		busy = 0;
		ck_assert_int_lt(++there.overs, 100);
	}
	if (busy || local.staged == GW_VERSION_NONE)
		return;
	busy = 1;
	gw_island_flip(&island, &commit);
}

void gw_island_wake(struct gw_island *i, uint64_t after_ns)
{
	(void)i;
	(void)after_ns;
}

int gw_island_goes_on(const struct gw_island_engine *e, const struct gw_attach_status *st)
{
	(void)e;
	(void)st;
	return 0;
}

int gw_island_same_run(const uint8_t a[GW_RUN_BYTES], const uint8_t b[GW_RUN_BYTES])
{
	return !memcmp(a, b, GW_RUN_BYTES);
}

void gw_adapters_look(struct gw_adapters *a)
{
	(void)a;
}

/* --- the story --- */

static void say(enum gw_flip_action_kind kind)
{
	const struct gw_flip_action a = {.kind = kind};

	gw_island_flip(&island, &a);
}

/* An engine waits with version 3, and requests that its gate lets through still need the version before. */
static void set_up(void)
{
	memset(&there, 0, sizeof there);
	there.engine = (struct gw_attach_status){.state = GW_ENGINE_WAITING, .waits = 1, .served = GW_VERSION_NONE, .holds = 3,
						 .staged = GW_VERSION_NONE, .ranks = 1, .instance = {1}};
	memset(&island, 0, sizeof island);
	island.core = &core;
	island.last = &island.first;
	island.e[0] = (struct gw_island_engine){.island = &island, .next = GW_VERSION_NONE, .load = GW_VERSION_NONE};
	gw_team_init(&island.team);
	ck_assert_int_eq(gw_island_gates_open(&island, NULL), 0);
	gw_island_look(&island.e[0]);
}

static void gate_drains(void)
{
	there.gate_ready = 1;
	gate.ready(gate.ctx, 0);
}

START_TEST(it_begins_when_its_gate_is_ready)
{
	say(GW_FA_GO);
	ck_assert_int_eq(there.begun, 0);
	gate_drains();
	ck_assert_int_eq(there.begun, 1);
}
END_TEST

START_TEST(it_does_not_begin_when_it_was_told_to_wait_meanwhile)
{
	say(GW_FA_GO);
	say(GW_FA_WAIT);
	ck_assert_int_eq(there.told_to_wait, 1);
	gate_drains();
	ck_assert_int_eq(there.begun, 0);
	say(GW_FA_GO);
	ck_assert_int_eq(there.begun, 1);
}
END_TEST

/* While one version is staged the next cannot be, since the disk is full. That one goes in. */
START_TEST(a_version_that_cannot_be_staged_ends_no_commit)
{
	there.engine = (struct gw_attach_status){
		.state = GW_ENGINE_STAGED, .served = 3, .holds = 3, .staged = 4, .ranks = 1, .instance = {1}};
	there.alone = there.gate_ready = 1;
	gw_island_over(&island.e[0], GW_ENOSPACE);
	ck_assert_int_eq(there.commits, 1);
	ck_assert_int_eq(there.overs, 0);
	/* It is over when the engine says so. */
	there.engine = (struct gw_attach_status){.state = GW_ENGINE_SERVING,
						 .served = 4,
						 .holds = 4,
						 .staged = GW_VERSION_NONE,
						 .ranks = 1,
						 .instance = {1}};
	gw_island_over(&island.e[0], 0);
	ck_assert_int_eq(there.overs, 1);
	ck_assert_int_eq(there.commits, 1);
}
END_TEST

static Suite *suite(void)
{
	Suite *s = suite_create("island");
	TCase *t = tcase_create("gate");

	tcase_add_checked_fixture(t, set_up, NULL);
	tcase_add_test(t, it_begins_when_its_gate_is_ready);
	tcase_add_test(t, it_does_not_begin_when_it_was_told_to_wait_meanwhile);
	tcase_add_test(t, a_version_that_cannot_be_staged_ends_no_commit);
	suite_add_tcase(s, t);
	return s;
}

UNIT_MAIN(suite)
