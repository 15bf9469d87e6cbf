/* The nodes on which islands have failed, and which their scaler is told to avoid. */
#include <string.h>

#include "base/num.h"
#include "pool/fleet_inside.h"

enum {
	AVOID_MINUTES = 30, /* It doubles with each failure, so a broken node costs ever fewer starts. */
	DOUBLINGS_MAX = 5,
	QUEUED_MINUTES = 5,
};

int gw_fleet_avoids(const struct gw_fleet *f, const struct gw_fleet_node *node)
{
	return f->now_ns < node->avoided_until_ns;
}

static struct gw_fleet_node *find_node(const struct gw_fleet_island *island)
{
	for (uint32_t i = 0; island->cluster && i < island->cluster->node_n; i++)
		if (!strcmp(island->cluster->nodes[i].name, island->node))
			return &island->cluster->nodes[i];
	return NULL;
}

/* Returns the node whose time ends first, among all or among those that are avoided now, or NULL. */
static struct gw_fleet_node *first_to_end(const struct gw_fleet *f, struct gw_fleet_cluster *c, int must_be_avoided)
{
	struct gw_fleet_node *first = NULL;

	for (struct gw_fleet_node *node = c->nodes; node < c->nodes + c->node_n; node++) {
		if (must_be_avoided && !gw_fleet_avoids(f, node))
			continue;
		if (!first || node->avoided_until_ns < first->avoided_until_ns)
			first = node;
	}
	return first;
}

void gw_fleet_blame_node(struct gw_fleet *f, const struct gw_fleet_island *island)
{
	struct gw_fleet_cluster *c = island->cluster;
	struct gw_fleet_node *node = find_node(island);

	if (!c || !island->node[0])
		return;
	if (!node) {
		node = c->node_n < GW_FLEET_NODES_MAX ? &c->nodes[c->node_n++] : first_to_end(f, c, 0);
		*node = (struct gw_fleet_node){0};
		memcpy(node->name, island->node, sizeof node->name);
	}
	/* Several islands on one node fail together. */
	node->failures += !gw_fleet_avoids(f, node);
	node->avoided_until_ns =
		f->now_ns + (AVOID_MINUTES * f->cfg.minute_ns << gw_min_u64(node->failures - 1, DOUBLINGS_MAX));
	f->changes++;
}

void gw_fleet_absolve_node(struct gw_fleet *f, const struct gw_fleet_island *island)
{
	struct gw_fleet_node *node = find_node(island);

	if (!node)
		return;
	*node = island->cluster->nodes[--island->cluster->node_n];
	f->changes++;
}

/* A node is to blame only by comparison. If nothing serves in the cluster, the failures may have had a common cause,
 * and the nodes that are avoided may be all that a queued job could get. They are then tried again one by one. */
void gw_fleet_review_nodes(struct gw_fleet *f, struct gw_fleet_cluster *c)
{
	const uint64_t patience_ns = QUEUED_MINUTES * f->cfg.minute_ns;
	struct gw_fleet_node *node = first_to_end(f, c, 1);
	int has_waited = 0;

	if (!node || f->now_ns < c->forgiven_ns + patience_ns)
		return;
	for (uint32_t i = 0; i < f->island_n; i++) {
		const struct gw_fleet_island *island = f->islands[i];

		if (island->cluster != c)
			continue;
		if (gw_fleet_serves(island))
			return;
		has_waited |= island->phase == GW_FLEET_QUEUED && f->now_ns > island->listed_ns + patience_ns;
	}
	if (!has_waited)
		return;
	node->avoided_until_ns = c->forgiven_ns = f->now_ns;
	f->changes++;
}
