/* What the gates tell the island, and what they are told about the newest version. */
#include <stdio.h>
#include <string.h>

#include "board/board.h"
#include "config/keys.h"
#include "config/precisions.h"
#include "daemon/pool/island_pool.h"
#include "daemon/rollout/island_inside.h"
#include "io/os/clock.h"

static void ready(void *rollout, uint32_t engine)
{
	gw_island_gate_ready(((struct gw_rollout *)rollout)->island, engine);
}

static void wake(void *rollout, uint64_t version)
{
	struct gw_event sought = {.kind = GW_EV_SOUGHT};
	struct gw_rollout *i = rollout;

	for (uint32_t k = 0; gw_gates_at(i->gates, k); k++)
		gw_rollout_take_hold(i, gw_gate_hold_order(gw_gates_at(i->gates, k)));
	if (!i->newest.known || version > i->newest.version)
		gw_env_post(i->env, &sought);
	gw_island_wake(i->island, 0);
}

/* The gates pass this on to their pools, which explain by it why a trainer waits. */
static void tell_prospect(void *rollout)
{
	enum { ARENA_BYTES = 1 << 20, EVERY_NS = 1000000000 };
	struct gw_r_host_status own[GW_NODE_POLICIES_MAX];
	struct gw_rollout *i = rollout;
	struct gw_arena arena;

	gw_rollout_report(i);
	gw_arena_init(&arena, ARENA_BYTES);
	for (size_t n = gw_node_status(i->env->node, gw_clock_wall_ns(), &arena, own); n--;) {
		const struct gw_host_outlook outlook = {.prospect = own[n].prospect,
							.obstacle = gw_record_obstacle(&own[n]),
							.activity = own[n].activity,
							.done_bytes = own[n].done_bytes};

		if (gw_text_order(own[n].policy, gw_text_of(i->env->cfg->serve_policy)))
			continue;
		for (uint32_t k = 0; gw_gates_at(i->gates, k); k++)
			gw_gate_report_outlook(gw_gates_at(i->gates, k), outlook);
	}
	gw_arena_reset(&arena);
	(void)gw_timer_set(i->env->loop, &i->prospect_timer, gw_loop_now_ns(i->env->loop) + EVERY_NS);
}

void gw_rollout_gates_begin(struct gw_rollout *i)
{
	i->prospect_timer = (struct gw_timer){.fire = tell_prospect, .ctx = i};
	if (i->gates)
		(void)gw_timer_set(i->env->loop, &i->prospect_timer, 0);
}

int gw_rollout_gates_open(struct gw_rollout *i, struct gw_diag *why)
{
	struct gw_gates_hooks hooks = {i, ready, wake};

	return gw_gates_new(&i->gates, i->env->loop, i->env->cfg, &hooks, why);
}

struct gw_gates *gw_rollout_gates(struct gw_rollout *i)
{
	return i->gates;
}

/* --- what is known --- */

static int find_policy(const struct gw_rollout *i, const char *policy, struct gw_board_policy *p)
{
	const struct gw_board *b = gw_node_board(i->env->node);
	uint64_t wall_ns = gw_clock_wall_ns();

	for (size_t k = 0; k < gw_board_policy_count(b); k++) {
		gw_board_policy(b, k, wall_ns, p);
		if (p->head && !strcmp(p->policy, policy))
			return 1;
	}
	return 0;
}

/* When what is missing may be here, by what came in of late. */
static uint64_t eta_of(const struct gw_rollout *i, uint64_t bytes)
{
	struct gw_swarm_totals t;

	gw_swarm_totals(gw_node_swarm(i->env->node), &t);
	return bytes && t.rx_bytes_per_s ? (uint64_t)((double)bytes / (double)t.rx_bytes_per_s * 1e9) + 1 : 0;
}

/* The policy of a further precision is FIRST.NAME. Clients know its runs by their IDs in FIRST. */
static void name_run_at_gates(const struct gw_rollout *i)
{
	const char *served = i->env->cfg->serve_policy;
	char first[GW_POLICY_NAME_MAX + 1];
	const struct gw_head *head;

	if (!i->gates || !gw_precision_format_of(served))
		return;
	(void)snprintf(first, sizeof first, "%.*s", (int)(strrchr(served, '.') - served), served);
	head = gw_board_head(gw_node_board(i->env->node), first);
	if (head)
		gw_gates_name_run(i->gates, head->run);
}

void gw_rollout_node_stepped(struct gw_rollout *i)
{
	struct gw_board_policy p;
	uint64_t newest;

	if (!i)
		return;
	if (i->cfg.island_pool && find_policy(i, gw_config_pool_policy(i->env->cfg), &p))
		gw_island_pool_newest(i->cfg.island_pool, p.run, gw_head_available(p.head));
	name_run_at_gates(i);
	if (i->cfg.island_pool) {
		gw_island_pool_follow_adapters(i->cfg.island_pool, gw_node_board(i->env->node));
		gw_island_pool_follow_versions(i->cfg.island_pool, gw_node_board(i->env->node));
	}
	gw_rollout_follow_next_step(i);
	gw_local_look(i->local);
	gw_disk_driver_follow_plan(i->disk);
	gw_streams_follow_plan(i->streams);
	gw_adapters_look(i->adapters);
	if (!i->gates || !find_policy(i, i->env->cfg->serve_policy, &p))
		return;
	newest = gw_head_available(p.head);
	if (i->newest.known && i->newest.version == newest && i->newest.stale == p.stale && i->newest.bytes == p.path_bytes &&
	    !memcmp(i->newest.run, p.run, GW_RUN_BYTES))
		return;
	if (i->hold.left_ns) /* A new run may end the hold. */
		(void)gw_timer_set(i->env->loop, &i->hold_timer, 0);
	i->newest.known = 1;
	i->newest.version = newest;
	i->newest.stale = p.stale;
	i->newest.bytes = p.path_bytes;
	memcpy(i->newest.run, p.run, sizeof i->newest.run);
	gw_gates_newest(i->gates, p.run, newest, p.stale, eta_of(i, p.path_bytes));
}
