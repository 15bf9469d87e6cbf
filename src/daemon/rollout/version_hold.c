/* The island's side of a hold (proto/POOL.md, "Holds"). Each host keeps it on disk and ends it by its own clock. */
#include <stdlib.h>
#include <string.h>

#include "base/num.h"
#include "daemon/net/links.h"
#include "daemon/rollout/island_inside.h"
#include "io/os/clock.h"

#define SLOT "hold"
#define LOOK_NS 1000000000ull
#define NEWS_NS 10000000000ull

/* Some hosts of an island have no gate, and so hear nothing from a pool. */
void gw_rollout_spread_hold(const struct gw_rollout *r)
{
	const struct gw_roster *roster = gw_mesh_roster(gw_node_mesh(r->env->node));
	const struct gw_msg m = {.type = GW_MSG_island_hold, .u.island_hold = r->hold};

	for (gw_host host = 1; r->hold.serial && host < roster->n; host++) {
		const struct gw_roster_entry *e = gw_roster_at(roster, host);

		if (e && e->linked && !e->region &&
		    !strcmp(e->record->island, gw_roster_at(roster, GW_HOST_SELF)->record->island))
			gw_links_send(r->cfg.links, host, &m, 0);
	}
}

/* A pool may hear of a new run, and order a hold in it, before this host does. */
static int is_of_ended_run(const struct gw_rollout *r, const struct gw_head *head)
{
	return memcmp(head->run, r->hold.run, sizeof r->hold.run) != 0 &&
	       gw_clock_mono_ns() > r->hold_taken_ns + NEWS_NS;
}

/* A trainer may leave a number out, and the mesh does not keep the patches of every version. */
static int is_out_of_reach(const struct gw_rollout *r, const struct gw_head *head)
{
	const struct gw_board *board = gw_node_board(r->env->node);

	if (memcmp(head->run, r->hold.run, sizeof r->hold.run) != 0 || head->newest <= r->hold.version)
		return 0;
	return !gw_board_awaits_manifests(board) && !gw_board_version(board, r->hold.run, r->hold.version);
}

/* The planner knows whether an anchor and patches can still be had that make a directory of exactly that version. */
static int can_go_back(const struct gw_rollout *r)
{
	struct gw_run_version directory;

	if (gw_folders_current(r->folders, directory.run, &directory.number) &&
	    gw_run_version_is(directory, r->hold.run, r->hold.version))
		return 1;
	return gw_disk_driver_request_reload(r->disk, gw_run_version_of(r->hold.run, r->hold.version)) ||
	       gw_board_awaits_manifests(gw_node_board(r->env->node));
}

/* Whether the engines can no longer come to serve the version. A poisoned engine needs an anchor, whatever it holds. */
static int is_in_vain(const struct gw_rollout *r)
{
	const struct gw_head *head = gw_board_head(gw_node_board(r->env->node), r->env->cfg->serve_policy);
	struct gw_engine_status st;
	int is_there = 0, is_elsewhere = 0, has_passed = 0;

	if (!head)
		return 0;
	for (uint32_t k = 0; k < gw_engines_count(r->engines); k++) {
		int is_of_run;

		gw_engines_status(r->engines, k, &st);
		is_of_run = st.holds != GW_VERSION_NONE && !memcmp(st.run, r->hold.run, sizeof st.run);
		if (st.state == GW_ENGINE_POISONED)
			return 1;
		has_passed |= is_of_run && st.holds > r->hold.version;
		is_there |= is_of_run && st.holds == r->hold.version;
		is_elsewhere |= st.holds != GW_VERSION_NONE;
	}
	if (has_passed)
		return memcmp(head->run, r->hold.run, sizeof r->hold.run) != 0 || !can_go_back(r);
	if (is_there)
		return 0;
	/* An engine that is detached may come back with the version, unless this host has never had one. */
	if (!is_elsewhere && (r->first_served_ns || gw_island_view(r->island).engines_before ||
			      gw_clock_mono_ns() < r->hold_taken_ns + NEWS_NS))
		return 0;
	return is_of_ended_run(r, head) || is_out_of_reach(r, head);
}

static void announce(struct gw_rollout *r)
{
	for (uint32_t k = 0; gw_gates_at(r->gates, k); k++)
		gw_gate_report_hold(gw_gates_at(r->gates, k), &r->hold);
	gw_rollout_spread_hold(r);
	if (r->hold.left_ns && gw_timer_set(r->env->loop, &r->hold_timer, gw_loop_now_ns(r->env->loop) + LOOK_NS))
		gw_abort("out of memory for the timer of a hold");
}

static void apply(struct gw_rollout *r, struct gw_m_island_hold hold)
{
	r->hold = hold;
	r->hold_taken_ns = gw_clock_mono_ns();
	r->hold_until_ns = gw_clock_mono_ns() + hold.left_ns;
	gw_island_stop_at(r->island, hold.run, hold.left_ns ? hold.version : GW_VERSION_NONE);
}

void gw_rollout_take_hold(struct gw_rollout *r, struct gw_m_island_hold hold)
{
	struct gw_wr w;

	if (!r->folders || hold.serial < r->hold.serial ||
	    (hold.serial == r->hold.serial && (hold.left_ns || !r->hold.left_ns)))
		return;
	gw_wr_init(&w, GW_STORE_SLOT_MAX);
	gw_wr_u64(&w, hold.serial);
	gw_wr_bytes(&w, hold.run, sizeof hold.run);
	gw_wr_u64(&w, hold.version);
	gw_wr_u64(&w, hold.left_ns ? gw_clock_wall_ns() + hold.left_ns : 0);
	(void)gw_slots_put(r->cfg.slots, SLOT, (struct gw_bytes){w.p, w.n}); /* A failed write is tried again. */
	gw_wr_free(&w);
	apply(r, hold);
	if (hold.left_ns && is_in_vain(r)) { /* The pool learns this before it answers its caller. */
		hold.left_ns = 0;
		gw_rollout_take_hold(r, hold);
		return;
	}
	announce(r);
	gw_rollout_report(r);
}

static void look(void *ctx)
{
	struct gw_rollout *r = ctx;
	const uint64_t now_ns = gw_clock_mono_ns();
	struct gw_m_island_hold ended = r->hold;

	ended.left_ns = 0;
	if (now_ns >= r->hold_until_ns || is_in_vain(r)) {
		gw_rollout_take_hold(r, ended);
	} else {
		r->hold.left_ns = r->hold_until_ns - now_ns;
		announce(r);
	}
}

/* Without a readable slot, the host simply follows the newest version. */
void gw_rollout_restore_hold(struct gw_rollout *r)
{
	const uint64_t wall_ns = gw_clock_wall_ns();
	struct gw_m_island_hold hold;
	uint8_t *record;
	struct gw_rd rd;
	size_t n;

	r->hold_timer = (struct gw_timer){.fire = look, .ctx = r};
	if (gw_store_get(r->env->store, SLOT, &record, &n, NULL))
		return;
	gw_rd_init(&rd, record, n);
	hold.serial = gw_rd_u64(&rd);
	gw_rd_copy(&rd, hold.run, sizeof hold.run);
	hold.version = gw_rd_u64(&rd);
	hold.left_ns = gw_max_u64(gw_rd_u64(&rd), wall_ns) - wall_ns;
	free(record);
	if (rd.err)
		return;
	apply(r, hold);
	announce(r);
}
