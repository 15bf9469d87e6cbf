/* A real pool, and a gate that the test plays at the other end of a tunnel. */
#include <stdatomic.h>
#include <string.h>
#include <sys/socket.h>

#include "base/log.h"
#include "daemon/common/env.h"
#include "daemon/pool/island_pool.h"
#include "daemon/tunnel/tunnel_set.h"
#include "io/os/files/fs_os.h"
#include "tests/unit/support/os.h"

static atomic_bool is_upgrade_logged;
static bool is_greeted, is_lost;

static void on_log(const char *line, size_t n)
{
	static const char advice[] = "older than 0.5.0; upgrade Godwit on that island";

	if (memmem(line, n, advice, strlen(advice)) && memmem(line, n, "gpu-1", strlen("gpu-1")))
		is_upgrade_logged = true;
}

static const char *on_message(void *, const struct gw_msg *m)
{
	is_greeted |= m->type == GW_MSG_pool_hello;
	return NULL;
}

static void on_lost(void *)
{
	is_lost = true;
}

static void on_tick(void *, unsigned) {}

static void settle(void *) {}

static uint32_t count_islands(struct gw_island_pool *pool)
{
	struct gw_island_pool_counts counts;

	gw_island_pool_counts(pool, &counts);
	return counts.islands;
}

/* Every gate since 0.5.0 sets reports_adapters. */
START_TEST(only_a_gate_before_0_5_0_is_refused)
{
	const bool is_outdated = _i;
	const struct gw_msg state = {
		.type = GW_MSG_pool_state,
		.u.pool_state = {.policy = {"p", 1}, .kind = {"vllm", 4}, .reports_adapters = !is_outdated}};
	struct gw_tunnel_set_config gate_config = {
		.link_bytes = sizeof(struct gw_tunnel_link),
		.memory_bytes = 16 << 20,
		.hooks = {.message = on_message, .tick = on_tick, .lost = on_lost, .settle = settle}};
	static struct gw_config cfg;
	struct gw_env env = {.cfg = &cfg, .fs = gw_fs_os()};
	struct gw_tunnel_set gate = {};
	struct gw_island_pool *pool;
	char dir[64];
	int fds[2];

	is_upgrade_logged = is_greeted = is_lost = false;
	gw_log_output(on_log);
	ck_assert_ptr_nonnull(temp_dir(dir));
	gw_config_defaults(&cfg);
	(void)snprintf(cfg.pool_listen, sizeof cfg.pool_listen, "unix:%.40s/pool", dir);
	(void)snprintf(cfg.pool_policy, sizeof cfg.pool_policy, "p");
	ck_assert(!gw_loop_new(&env.loop, NULL) && !gw_store_open(&env.store, env.fs, dir, 0, NULL));
	ck_assert_int_eq(gw_island_pool_open(&pool, &env, NULL, NULL), 0);
	gate_config.loop = env.loop;
	ck_assert(!gw_tunnel_set_init(&gate, &gate_config) && !socketpair(AF_UNIX, SOCK_STREAM, 0, fds));
	gw_island_pool_take_tunnel(pool, &(struct gw_tunnel_end){.fd = fds[0], .dialled = 1, .host = "gpu-1"});
	gw_tunnel_set_take(&gate, &(struct gw_tunnel_end){.fd = fds[1], .host = "trainer"});
	while (!is_greeted)
		ck_assert(!gw_loop_turn(env.loop, 10));

	gw_tunnel_say(gate.links->tunnel, &state);
	while (!is_lost && !count_islands(pool))
		ck_assert(!gw_loop_turn(env.loop, 10));
	ck_assert_int_eq(is_lost, is_outdated);
	ck_assert_uint_eq(count_islands(pool), !is_outdated);

	gw_island_pool_free(pool);
	ck_assert_int_eq(is_upgrade_logged, is_outdated);
	gw_tunnel_set_stop_workers(&gate);
	gw_tunnel_set_free(&gate);
	gw_store_free(env.store);
	gw_loop_free(env.loop);
	temp_dir_remove(dir);
}
END_TEST

static Suite *suite(void)
{
	Suite *s = suite_create("pool_greeting");
	TCase *t = tcase_create("all");

	tcase_set_timeout(t, 60);
	tcase_add_loop_test(t, only_a_gate_before_0_5_0_is_refused, 0, 2);
	suite_add_tcase(s, t);
	return s;
}

UNIT_MAIN(suite)
