/* Tells the board at intervals what only the swarm knows: this host's duties in its region, and what nobody sends. */
#include <string.h>

#include "base/num.h"
#include "node/inner.h"
#include "trust/name.h"

_Static_assert((int)GW_SWARM_OBJECTS_MAX >= (int)GW_BOARD_MANIFESTS_MAX,
	       "the swarm must take all that the board knows");
#define UNAVAILABLE_NS (60 * GW_MESH_SECOND)
#define GONE_NS (4 * GW_MESH_SECOND)

/* In the publisher's region, fetching crosses no border and is cheaper than rebuilding. */
static uint64_t duties_for(const struct gw_node *n, const struct gw_board_policy *p)
{
	const int is_replica = p->followed && gw_swarm_is_replica(n->swarm, p->run, p->policy);

	if (gw_name_listed(n->publishes, p->policy))
		return GW_KEEP_FOR_NEWCOMERS;
	return (is_replica ? GW_KEEP_FOR_NEWCOMERS : 0) |
	       (n->rebuilds && !gw_swarm_has_publisher(n->swarm, p->policy) ? GW_KEEP_BY_REBUILDING : 0);
}

/* Two kinds of object are given up within seconds. Nobody has to keep those of an earlier run, so a publisher that
 * disowns one is believed. And a shortcut may have gone down with its publisher, while other hosts have the patches
 * that it spans. */
static int report_unavailable(struct gw_node *n, uint64_t now_ns)
{
	const int stays_gone = gw_stall_observe(&n->gone, n->gone.has_work, 0, now_ns) >= GONE_NS;
	struct gw_swarm_totals totals;
	struct gw_board_stored stored;
	int err = 0, any_gone = 0;

	gw_swarm_totals(n->swarm, &totals);
	for (size_t at = 0; !err && gw_board_stored(n->board, &at, &stored);) {
		const struct gw_head *head = gw_board_head(n->board, stored.manifest->policy);
		const struct gw_event nowhere = {.kind = GW_EV_NOWHERE, .object = stored.manifest->id};
		struct gw_swarm_object o;
		int is_unavailable, is_of_earlier_run, is_gone;

		if (gw_swarm_object(n->swarm, &nowhere.object, &o) || !o.wanted || o.whole)
			continue;
		is_unavailable = o.is_open && now_ns >= o.here_ns + UNAVAILABLE_NS && !totals.in_flight_bytes &&
				 !gw_progress_disk(n);
		is_of_earlier_run = head && memcmp(head->run, stored.manifest->run, sizeof head->run) != 0;
		is_gone = (is_of_earlier_run && o.is_disowned) ||
			  (o.is_orphaned_shortcut && gw_board_is_front_of_catch_up(n->board, stored.manifest));
		if (is_of_earlier_run || is_gone)
			n->keep_ns = gw_min_u64(n->keep_ns, now_ns + GONE_NS / 2);
		any_gone |= is_gone;
		is_unavailable |= is_gone && stays_gone && now_ns >= o.here_ns + GONE_NS;
		if (is_unavailable)
			err = gw_node_tell(n, &nowhere, GW_KEY_NODE);
	}
	(void)gw_stall_observe(&n->gone, any_gone, 0, now_ns);
	return err;
}

void gw_node_keep_later(struct gw_node *n, uint64_t now_ns)
{
	n->told_ns = now_ns + GW_MESH_SECOND;
}

int gw_node_review(struct gw_node *n, const struct gw_event *ev)
{
	/* DISK_FULL may come at a start, before the board knows what is needed. It then comes again. */
	const int is_full = ev->kind == GW_EV_DISK_FULL ? ev->now_ns >= n->told_ns && !gw_board_is_starting(n->board)
							: ev->kind == GW_EV_OBJECT_FAILED && ev->err == GW_ENOSPACE;
	struct gw_event told = {.kind = GW_EV_KEEP};
	struct gw_board_policy p;
	int err;

	if (ev->now_ns < n->keep_ns && !is_full)
		return 0;
	n->keep_ns = ev->now_ns + GW_NODE_KEEP_EVERY;
	err = report_unavailable(n, ev->now_ns);
	for (size_t i = 0; !err && i < gw_board_policy_count(n->board); i++) {
		gw_board_policy(n->board, i, ev->wall_ns, &p);
		told.run = p.run;
		told.key = duties_for(n, &p);
		err = gw_node_tell(n, &told, GW_KEY_NODE);
	}
	if (ev->now_ns < n->told_ns) {
		n->keep_ns = gw_min_u64(n->keep_ns, ev->now_ns + GW_MESH_SECOND);
		return err;
	}
	told = (struct gw_event){.kind = GW_EV_TRIM, .bytes = n->disk_bytes, .err = is_full ? GW_ENOSPACE : 0};
	return err ? err : gw_node_tell(n, &told, GW_KEY_NODE);
}
