/* What requests have to do with versions: an engine goes on to the next one when its gate is ready for it, and one that
 * somebody waits for is looked for at once. */
#include <string.h>

#include "board/board.h"
#include "daemon/rollout/island_inside.h"
#include "io/os/clock.h"

static int is_early(const struct gw_island_engine *e)
{
	return e->next != GW_VERSION_NONE && !gw_flip_all_have(gw_node_flip(e->island->core->node), e->next_run, e->next);
}

int gw_island_gates_look(struct gw_island_engine *e, const struct gw_attach_status *st)
{
	struct gw_gates *g = e->island->gates;
	int any;

	if (!g)
		return 1;
	e->go &= st->state == GW_ENGINE_WAITING;
	e->next = st->waits || gw_island_goes_on(e, st) ? GW_VERSION_NONE : st->staged;
	memcpy(e->next_run, st->staged_run, sizeof e->next_run);
	e->early = is_early(e);
	any = e->next != GW_VERSION_NONE;
	gw_gates_engine(g, e->index, st, (any && !e->early) || e->load != GW_VERSION_NONE);
	return !any || (!e->early && gw_gates_let(g, e->index, st->staged_run, st->staged));
}

/* One host that is slow would else close the gates of all others to requests for one version. */
static void others_moved(struct gw_island *i)
{
	for (uint32_t k = 0; k < gw_engines_count(i->engines); k++)
		if (i->e[k].early != is_early(&i->e[k]))
			gw_island_look(&i->e[k]);
}

void gw_island_gates_go(struct gw_island_engine *e)
{
	struct gw_attach_status st;

	gw_attach_status(e->attach, &st);
	/* In the middle of a commit its gate is ready already. */
	e->go = st.state == GW_ENGINE_WAITING && !gw_gates_let(e->island->gates, e->index, st.run, st.holds);
	if (!e->go)
		(void)gw_attach_go(e->attach);
}

static void ready(void *island, uint32_t engine)
{
	struct gw_island_engine *e = &((struct gw_island *)island)->e[engine];

	if (e->go)
		gw_island_gates_go(e);
	gw_island_look(e);
	gw_island_wake(e->island, 0);
}

static void wake(void *island, uint64_t version)
{
	struct gw_event sought = {.kind = GW_EV_SOUGHT};
	struct gw_island *i = island;

	if (!i->newest.known || version > i->newest.version)
		gw_core_put(i->core, &sought);
	gw_island_wake(i, 0);
}

int gw_island_gates_open(struct gw_island *i, struct gw_diag *why)
{
	struct gw_gates_hooks hooks = {i, ready, wake};

	return gw_gates_new(&i->gates, i->core->loop, i->core->cfg, &hooks, why);
}

struct gw_gates *gw_island_gates(struct gw_island *i)
{
	return i->gates;
}

/* --- what is known --- */

static int find_policy(const struct gw_island *i, struct gw_board_policy *p)
{
	const struct gw_board *b = gw_node_board(i->core->node);
	uint64_t wall_ns = gw_clock_wall_ns();

	for (size_t k = 0; k < gw_board_policy_count(b); k++) {
		gw_board_policy(b, k, wall_ns, p);
		if (p->head && !strcmp(p->policy, i->core->cfg->serve_policy))
			return 1;
	}
	return 0;
}

/* When what is missing may be here, by what came in of late. */
static uint64_t eta_of(const struct gw_island *i, uint64_t bytes)
{
	struct gw_swarm_totals t;

	gw_swarm_totals(gw_node_swarm(i->core->node), &t);
	return bytes && t.rx_bytes_per_s ? (uint64_t)((double)bytes / (double)t.rx_bytes_per_s * 1e9) + 1 : 0;
}

void gw_island_newest(struct gw_island *i)
{
	struct gw_board_policy p;

	if (!i)
		return;
	gw_local_look(i->local);
	gw_adapters_look(i->adapters);
	if (!i->gates)
		return;
	others_moved(i);
	if (!find_policy(i, &p))
		return;
	if (i->newest.known && i->newest.version == p.head->newest && i->newest.stale == p.stale && i->newest.bytes == p.path_bytes &&
	    gw_island_same_run(i->newest.run, p.run))
		return;
	i->newest.known = 1;
	i->newest.version = p.head->newest;
	i->newest.stale = p.stale;
	i->newest.bytes = p.path_bytes;
	memcpy(i->newest.run, p.run, sizeof i->newest.run);
	gw_gates_newest(i->gates, p.run, p.head->newest, p.stale, eta_of(i, p.path_bytes));
}
