/* An engine that has to reload while runs change, with a peer whose messages are written by hand. The board is empty,
 * so each test puts its step in place itself. A run is named by the first byte of its ID. */
#include <string.h>

#include "board/board.h"
#include "island/inner.h"
#include "tests/unit/support/unit.h"

enum { PEER_SERVES = 0, PEER_WAITS = 5 }; /* phases of island_state */

struct version {
	uint8_t run;
	uint64_t number;
};

static struct {
	struct gw_island_engine_status engines[2];
	struct version checkpoint, reloaded;
	int stages, reloads;
} there;
static struct gw_board *board;
static struct gw_island *island;
static const uint8_t peer[32] = {2};

/* --- The ports --- */

static uint64_t now_ns(void *ctx)
{
	(void)ctx;
	return 1000000000;
}

static void set_timer(void *ctx, uint64_t at_ns)
{
	(void)ctx, (void)at_ns;
}

static void send_to_peer(void *ctx, const uint8_t identity[32], const struct gw_msg *msg)
{
	(void)ctx, (void)identity, (void)msg;
}

static void post(void *ctx, const struct gw_event *ev)
{
	(void)ctx, (void)ev;
}

static int store(void *ctx, const char *slot, struct gw_bytes data)
{
	(void)ctx, (void)slot, (void)data;
	return 0;
}

static int is_durable(void *ctx, const char *slot)
{
	(void)ctx, (void)slot;
	return 1;
}

static void changed(void *ctx)
{
	(void)ctx;
}

static void status(void *ctx, uint32_t engine, struct gw_island_engine_status *out)
{
	(void)ctx;
	*out = there.engines[engine];
}

static int command(void *ctx, uint32_t engine, const struct gw_island_command *c)
{
	(void)ctx;
	there.stages += c->kind == GW_IC_STAGE;
	if (c->kind == GW_IC_RELOAD) {
		there.reloads++;
		there.reloaded = (struct version){c->run[0], c->version};
		there.engines[engine] = (struct gw_island_engine_status){
			.holds = GW_VERSION_NONE, .staged = GW_VERSION_NONE, .forgotten = GW_VERSION_NONE};
	}
	return 0;
}

static int gate_allows(void *ctx, uint32_t engine, const uint8_t run[GW_RUN_BYTES], uint64_t version)
{
	(void)ctx, (void)engine, (void)run, (void)version;
	return 1;
}

static int current(void *ctx, uint8_t run[GW_RUN_BYTES], uint64_t *version)
{
	(void)ctx;
	memset(run, 0, GW_RUN_BYTES);
	run[0] = there.checkpoint.run;
	*version = there.checkpoint.number;
	return 1;
}

static int is_busy(void *ctx)
{
	(void)ctx;
	return 0;
}

/* --- The stories --- */

static void set_up(void)
{
	static const struct gw_island_ports ports = {
		.host = {now_ns, set_timer, send_to_peer, post, store, is_durable, changed, NULL},
		.engine = {.status = status, .command = command, .gate_allows = gate_allows},
		.checkpoint = {.current = current, .is_busy = is_busy},
	};
	struct gw_island_config cfg = {.policy = "policy", .engines = 2, .flip.self = {1}, .ports = &ports};

	memset(&there, 0, sizeof there);
	for (size_t k = 0; k < 2; k++)
		there.engines[k].holds = there.engines[k].staged = there.engines[k].forgotten = GW_VERSION_NONE;
	ck_assert_int_eq(gw_board_new(&board, &(struct gw_board_config){0}, NULL), 0);
	cfg.board = board;
	ck_assert_int_eq(gw_island_new(&island, &cfg, NULL), 0);
}

static void tear_down(void)
{
	gw_island_free(island);
	gw_board_free(board);
}

static void engine_attaches(uint32_t engine, enum gw_engine_state state, struct version holds)
{
	struct gw_island_engine_status *st = &there.engines[engine];

	st->state = state;
	st->waits = state == GW_ENGINE_WAITING;
	st->instance[0] = 1;
	st->run[0] = holds.run;
	st->holds = holds.number;
	gw_island_engine_verified(island, engine);
}

static void peer_says(uint8_t phase, struct version holds, struct version staged)
{
	static uint64_t order;
	const struct gw_msg m = {.type = GW_MSG_island_state,
				 .u.island_state = {.instance = {2},
						    .phase = phase,
						    .run = {holds.run},
						    .served = holds.number,
						    .staged_run = {staged.run},
						    .staged = staged.number,
						    .order = ++order}};

	gw_island_act(island, &(struct gw_action){.kind = GW_ACT_PEER_UP, .data = {peer, 32}});
	gw_island_act(island, &(struct gw_action){.kind = GW_ACT_PEER_MSG, .data = {peer, 32}, .event.msg = &m});
	gw_island_tend(island);
}

static void step_is_opaque(struct gw_island_step step)
{
	island->steps[island->step_n++] = step;
	gw_island_tend(island);
	ck_assert_int_eq(there.stages, 1);
	gw_island_engine_failed(island, 0, step.to, GW_EOPAQUE, "the tensor cannot be patched in place");
	gw_island_tend(island);
}

static void check_one_reload(struct version v)
{
	ck_assert_int_eq(there.reloads, 1);
	ck_assert_uint_eq(there.reloaded.run, v.run);
	ck_assert_uint_eq(there.reloaded.number, v.number);
}

static const struct version nothing = {0, GW_VERSION_NONE}, before = {1, 5}, needed = {1, 6}, new_run = {2, 0};
static const struct gw_island_step opaque_patch = {.run = {1}, .from_run = {1}, .from = 5, .to = 6};

START_TEST(a_checkpoint_of_a_later_run_is_loaded)
{
	there.checkpoint = new_run;
	engine_attaches(0, GW_ENGINE_SERVING, before);
	step_is_opaque(opaque_patch);
	check_one_reload(new_run);
}
END_TEST

START_TEST(a_checkpoint_of_an_earlier_run_is_not_loaded)
{
	there.checkpoint = (struct version){0, 9};
	engine_attaches(0, GW_ENGINE_SERVING, before);
	step_is_opaque(opaque_patch);
	ck_assert_int_eq(there.reloads, 0);
}
END_TEST

/* This host has the lowest identity, so it leaves last. The run changes while it waits for its turn. */
START_TEST(the_last_host_leaves_for_a_peer_that_can_go_on)
{
	const struct {
		uint8_t phase;
		struct version holds, staged;
	} peers[] = {{PEER_WAITS, needed, nothing}, {PEER_WAITS, {3, 0}, nothing}, {PEER_SERVES, before, {2, 3}}};

	there.checkpoint = needed;
	engine_attaches(0, GW_ENGINE_SERVING, before);
	peer_says(PEER_SERVES, before, nothing);
	step_is_opaque(opaque_patch);
	there.checkpoint = new_run;
	peer_says(PEER_WAITS, (struct version){1, 4}, nothing);
	ck_assert_int_eq(there.reloads, 0);
	peer_says(peers[_i].phase, peers[_i].holds, peers[_i].staged);
	check_one_reload(new_run);
}
END_TEST

START_TEST(the_last_host_leaves_for_a_peer_that_has_not_reached_the_new_run)
{
	there.checkpoint = new_run;
	engine_attaches(0, GW_ENGINE_SERVING, before);
	peer_says(PEER_WAITS, needed, nothing);
	step_is_opaque((struct gw_island_step){.run = {2}, .anchor = 1});
	check_one_reload(new_run);
}
END_TEST

START_TEST(an_anchor_that_the_engine_has_passed_is_dropped)
{
	const struct version beyond[] = {{2, 2}, {3, 0}};

	there.checkpoint = beyond[_i];
	engine_attaches(0, GW_ENGINE_SERVING, before);
	step_is_opaque((struct gw_island_step){.run = {2}, .anchor = 1});
	check_one_reload(beyond[_i]);
	engine_attaches(0, GW_ENGINE_SERVING, beyond[_i]);
	gw_island_tend(island);
	ck_assert_int_eq(there.stages, 1);
}
END_TEST

START_TEST(an_engine_in_a_later_run_waits_for_the_others_of_its_host)
{
	there.checkpoint = new_run;
	engine_attaches(0, GW_ENGINE_SERVING, before);
	engine_attaches(1, GW_ENGINE_WAITING, new_run);
	gw_island_tend(island);
	ck_assert_int_eq(there.reloads, 0);
	ck_assert_str_eq(gw_island_view(island).error, "");
}
END_TEST

static Suite *suite(void)
{
	Suite *s = suite_create("island_reload");
	TCase *t = tcase_create("runs");

	tcase_add_checked_fixture(t, set_up, tear_down);
	tcase_add_test(t, a_checkpoint_of_a_later_run_is_loaded);
	tcase_add_test(t, a_checkpoint_of_an_earlier_run_is_not_loaded);
	tcase_add_loop_test(t, the_last_host_leaves_for_a_peer_that_can_go_on, 0, 3);
	tcase_add_test(t, the_last_host_leaves_for_a_peer_that_has_not_reached_the_new_run);
	tcase_add_loop_test(t, an_anchor_that_the_engine_has_passed_is_dropped, 0, 2);
	tcase_add_test(t, an_engine_in_a_later_run_waits_for_the_others_of_its_host);
	suite_add_tcase(s, t);
	return s;
}

UNIT_MAIN(suite)
