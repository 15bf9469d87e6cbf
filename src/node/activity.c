/* How far this host is with fetching and applying the chain of patches to the newest version of a policy. */
#include "wire/activity.h"
#include "base/num.h"
#include "node/inner.h"

/* The objects that lead from this host's version to the newest. */
struct chain {
	uint64_t patch_bytes;
	uint64_t incomplete_bytes, arrived_bytes; /* of the objects that are not complete, and their verified pieces */
	int has_anchor, lacks_anchor;
};

static struct chain chain_of(const struct gw_node *n, const uint8_t *run)
{
	const struct gw_manifest *m;
	struct chain c = {0};

	for (size_t at = 0; (m = gw_board_next(n->board, &at, NULL));) {
		struct gw_swarm_object o = {0};

		if (memcmp(m->run, run, sizeof m->run) != 0 || !gw_board_is_on_way(n->board, &m->id))
			continue;
		(void)gw_swarm_object(n->swarm, &m->id, &o);
		c.patch_bytes += m->kind == GW_KIND_ANCHOR ? 0 : m->object_bytes;
		c.has_anchor |= m->kind == GW_KIND_ANCHOR;
		if (o.whole)
			continue;
		c.lacks_anchor |= m->kind == GW_KIND_ANCHOR;
		c.incomplete_bytes += m->object_bytes;
		c.arrived_bytes += o.pieces ? m->object_bytes * o.have / o.pieces : 0;
	}
	return c;
}

void gw_activity_whole(struct gw_node *n, const struct gw_digest *object, uint64_t wall_ns)
{
	const struct gw_manifest *m = gw_board_manifest(n->board, object, NULL);
	struct gw_board_policy p;

	if (!m || !gw_board_is_on_way(n->board, object))
		return;
	for (size_t i = 0; i < gw_board_policy_count(n->board); i++) {
		struct gw_catch_up *u = &n->catch_ups[i];
		struct chain c;

		gw_board_policy(n->board, i, wall_ns, &p);
		if (memcmp(p.run, m->run, sizeof m->run) != 0)
			continue;
		c = chain_of(n, m->run);
		u->fetched_bytes = c.incomplete_bytes ? u->fetched_bytes + m->object_bytes : 0;
		u->to_apply_bytes = c.patch_bytes;
		u->fetched_ns = n->now_ns;
	}
}

/* Like gw_progress_rates, but the seconds before a transfer began do not count. */
static uint64_t transfer_rate(const struct gw_node *n)
{
	const uint64_t second = n->now_ns / GW_MESH_SECOND;
	uint64_t bytes = 0, oldest = 0;

	for (size_t i = 0; i <= RATE_SECONDS; i++) {
		uint64_t age = second - n->seconds[i].number;

		if (age >= RATE_SECONDS || !n->seconds[i].traffic.rx_bytes)
			continue;
		bytes += n->seconds[i].traffic.rx_bytes;
		oldest = gw_max_u64(oldest, age);
	}
	return bytes * 1000 / gw_max_u64(1000, oldest * 1000 + n->now_ns / 1000000 % 1000);
}

void gw_activity_find(const struct gw_node *n, size_t i, const struct gw_board_policy *p, struct gw_r_host_status *r)
{
	const struct gw_catch_up *u = &n->catch_ups[i];
	const int serves = p->served != GW_VERSION_NONE;
	struct chain c;

	/* The owner reports a checkpoint that it writes. Only an engine that already serves is not waiting for that. */
	if (!p->steps || (r->activity && !serves))
		return;
	c = chain_of(n, p->run);
	if (c.incomplete_bytes) {
		r->activity = c.lacks_anchor ? GW_ACTIVITY_FETCHING_ANCHOR : GW_ACTIVITY_FETCHING_PATCHES;
		r->done_bytes = u->fetched_bytes + c.arrived_bytes;
		r->total_bytes = u->fetched_bytes + c.incomplete_bytes;
		r->done_bytes_per_s = transfer_rate(n);
	} else if (!r->activity && serves && r->ranks && !c.has_anchor) {
		r->activity = GW_ACTIVITY_APPLYING_PATCHES;
		r->total_bytes = gw_max_u64(u->to_apply_bytes, c.patch_bytes);
		r->done_bytes = r->total_bytes - c.patch_bytes;
		r->done_bytes_per_s = r->done_bytes * 1000 / ((n->now_ns - u->fetched_ns) / 1000000 + 1);
	}
}
