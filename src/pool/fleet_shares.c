/* How many islands each cluster is to have, and whether all of them together supply that many. */
#include "base/num.h"
#include "pool/fleet_inside.h"

static int is_taken_by_hold(struct gw_fleet *f, const struct gw_fleet_island *island)
{
	const struct gw_fleet_hold *h = gw_fleet_find_hold(f, island->hold_id);

	return h && gw_fleet_hold_needs_islands(h);
}

/* Its last cluster is the likeliest to have its precision. Returns NULL if no cluster has room. */
static struct gw_fleet_cluster *cluster_for(const struct gw_fleet *f, const struct gw_fleet_hold *h)
{
	if (h->cluster && h->cluster->asked_ns)
		return h->cluster;
	for (uint32_t i = 0; i < f->cluster_n; i++) {
		struct gw_fleet_cluster *c = f->clusters[i];

		if (c->asked_ns && c->share.ready + c->share.held < c->share.max)
			return c;
	}
	return NULL;
}

static void count_holds(struct gw_fleet *f)
{
	f->wanted = f->demand.wanted;
	for (const struct gw_fleet_hold *h = f->holds; h < f->holds + f->hold_n; h++) {
		struct gw_fleet_cluster *c = cluster_for(f, h);
		const uint32_t missing = gw_fleet_count_missing(f, h);

		if (!gw_fleet_hold_needs_islands(h))
			continue;
		f->wanted += gw_fleet_count_placed(f, h) + missing;
		if (c) {
			c->share.held += missing;
			c->unplaced += missing;
		}
	}
}

/* An island that has paused for a moment is back long before another cluster could replace it. */
static int is_supply(const struct gw_fleet *f, const struct gw_fleet_island *island)
{
	if (island->phase != GW_FLEET_STARTING && island->phase != GW_FLEET_CATCHING_UP)
		return island->phase == GW_FLEET_SERVING;
	return island->has_served && island->gates &&
	       f->now_ns < island->progress_ns + gw_max_u64(f->cfg.minute_ns, 5 * SECOND_NS);
}

/* An island whose successor gets no node is as good as gone, so the next cluster is asked before it ends. */
static void discount_unreplaced(const struct gw_fleet *f, struct gw_fleet_cluster *c)
{
	uint32_t expiring = 0, queued = 0;

	for (uint32_t i = 0; i < f->island_n; i++) {
		expiring += f->islands[i]->cluster == c && f->islands[i]->is_expiring;
		queued += f->islands[i]->cluster == c && f->islands[i]->phase == GW_FLEET_QUEUED;
	}
	c->share.ready -= (uint32_t)gw_min_u64(c->share.ready, gw_min_u64(expiring, queued));
}

void gw_fleet_divide_demand(struct gw_fleet *f)
{
	struct gw_demand_cluster shares[GW_FLEET_CLUSTERS_MAX], others = {0};
	uint32_t n = 0;

	for (uint32_t i = 0; i < f->cluster_n; i++)
		f->clusters[i]->share.ready = f->clusters[i]->share.held = f->clusters[i]->unplaced = 0;
	for (uint32_t i = 0; i < f->island_n; i++) {
		const struct gw_fleet_island *island = f->islands[i];
		struct gw_demand_cluster *share = gw_fleet_is_scaled(island) ? &island->cluster->share : &others;

		if (is_taken_by_hold(f, island))
			share->held += gw_fleet_keeps_hold(f, island) != 0;
		else
			share->ready += is_supply(f, island) != 0;
	}
	count_holds(f);
	for (uint32_t i = 0; i < f->cluster_n; i++)
		discount_unreplaced(f, f->clusters[i]);
	for (uint32_t i = 0; i < f->cluster_n; i++)
		if (f->clusters[i]->asked_ns)
			shares[n++] = f->clusters[i]->share;
	gw_demand_divide(&f->demand, shares, n, others.ready);
	for (uint32_t i = 0, k = 0; i < f->cluster_n; i++)
		if (f->clusters[i]->asked_ns)
			f->clusters[i]->share = shares[k++];
}

/* A fleet that grows is not short, and neither is one whose clusters are at their maximum. */
void gw_fleet_watch_supply(struct gw_fleet *f)
{
	uint64_t possible = 0;
	uint32_t supply = 0;

	for (uint32_t i = 0; i < f->cluster_n; i++)
		possible += f->clusters[i]->asked_ns ? f->clusters[i]->share.max : 0;
	for (uint32_t i = 0; i < f->island_n; i++) {
		supply += gw_fleet_serves(f->islands[i]) != 0;
		possible += gw_fleet_serves(f->islands[i]) && !gw_fleet_is_scaled(f->islands[i]);
	}
	if (supply >= gw_min_u64(f->wanted, possible))
		f->short_ns = 0;
	else if (!f->short_ns || supply > f->supply)
		f->short_ns = f->now_ns;
	f->supply = supply;
}
