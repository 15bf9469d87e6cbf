/* The table's life, its gates, and the order in which its rules run. */
#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "base/num.h"
#include "base/slist.h"
#include "pool/demand_load.h"
#include "pool/fleet_inside.h"

#define RECONNECT_NS (3 * SECOND_NS) /* A tunnel that was only reset is back by then. */

enum { DRAIN_MEMORY_TICKS = 3600, USE_MEMORY_MINUTES = 5, UNDERUSE = 4 };

void gw_fleet_init(struct gw_fleet *f, const struct gw_fleet_config *cfg, struct gw_routing *routing, uint64_t now_ns)
{
	assert(now_ns && cfg->minute_ns);
	memset(f, 0, sizeof *f);
	f->cfg = *cfg;
	f->routing = routing;
	gw_routing_set_holds(routing, f->holds, 0);
	f->now_ns = f->began_ns = now_ns;
	gw_demand_init(&f->demand, (double)cfg->minute_ns / 1e9);
	f->demand.island_slots = cfg->target_requests;
}

void gw_fleet_free(struct gw_fleet *f)
{
	while (f->island_n)
		free(f->islands[--f->island_n]);
	while (f->cluster_n)
		free(f->clusters[--f->cluster_n]);
	free((void *)f->islands);
	f->islands = NULL;
}

/* --- gates --- */

unsigned gw_fleet_last_precision(const struct gw_fleet *f, const char *name)
{
	const struct gw_fleet_island *island = gw_fleet_find_island(f, name);

	return island ? island->precision : 0;
}

int gw_fleet_connect(struct gw_fleet *f, struct gw_target *g, const char *name, uint64_t now_ns)
{
	const int is_new = !gw_fleet_find_island(f, name);
	struct gw_fleet_island *island;

	f->now_ns = now_ns;
	island = gw_fleet_add_island(f, name);
	if (!island)
		return GW_ENOMEM;
	assert(!g->island);
	g->island = island;
	if (gw_routing_add(f->routing, g)) {
		g->island = NULL;
		return GW_ENOMEM;
	}
	/* Those that connect right after the pool's start have been starting for an unknown time. */
	if (is_new && now_ns > f->began_ns + REDIAL_NS)
		island->listed_ns = island->running_ns = now_ns;
	if (!island->gates && island->precision != g->precision)
		island->hold_id = 0;
	if (!island->gates)
		island->precision = g->precision;
	island->has_precision = 1;
	island->away_ns = island->awaited_ns = 0;
	g->next = island->gates;
	island->gates = g;
	gw_routing_set_catching_up(f->routing, g, true);
	return 0;
}

void gw_fleet_disconnect(struct gw_fleet *f, struct gw_target *g, uint64_t now_ns)
{
	struct gw_fleet_island *island = g->island;

	f->now_ns = now_ns;
	gw_routing_remove(f->routing, g);
	GW_SLIST_REMOVE(island->gates, g);
	g->island = NULL;
	if (island->gates)
		return;
	island->away_ns = now_ns;
	island->awaited_ns = g->stop == GW_STOP_END ? 0 : now_ns + RECONNECT_NS;
}

void gw_fleet_note_newest(struct gw_fleet *f, const uint8_t run[16], uint64_t version)
{
	/* After a restart of the pool it is usually the one that was saved, which needs no island. */
	if (f->any_newest && f->newest == version && !memcmp(f->newest_run, run, sizeof f->newest_run))
		return;
	f->any_newest = 1;
	memcpy(f->newest_run, run, sizeof f->newest_run);
	f->newest = version;
	gw_fleet_carry_holds_over(f);
	gw_demand_note_version(&f->demand);
}

void gw_fleet_note_precisions(struct gw_fleet *f, unsigned precisions)
{
	for (unsigned i = 0; precisions; i++, precisions >>= 1)
		if (precisions & 1)
			f->named_ns[i] = f->now_ns;
}

/* --- going on --- */

static int is_gone(const struct gw_fleet *f, const struct gw_fleet_island *island)
{
	const uint64_t absence_ns = gw_fleet_absence_ns(f);

	if (island->gates || island->job)
		return 0;
	if (island->departure && !island->hold_id) /* A daemon that only restarts announces its end too. */
		return 1;
	/* A StatefulSet does not replace a pod on a node that hangs, so it must stay listed for the pool to do so. */
	if (gw_fleet_is_scaled(island) && !island->cluster->listed_ns &&
	    gw_fleet_ordinal(island->name) < island->cluster->replicas)
		return 0;
	return f->now_ns > island->away_ns + absence_ns;
}

static void check_invariants(struct gw_fleet *f, const struct gw_fleet_island *island)
{
	const struct gw_fleet_hold *h = gw_fleet_find_hold(f, island->hold_id);

	assert((island->phase == GW_FLEET_LEAVING) == (island->departure >= GW_DEPARTURE_ENDING));
	assert(island->phase != GW_FLEET_SERVING || island->is_in_service);
	assert(!island->is_in_service || (island->gates && island->departure != GW_DEPARTURE_RELEASED));
	assert(!island->hold_id || (h && h->precision == island->precision));
	assert(!island->job || island->cluster);
	for (const struct gw_target *g = island->gates; g; g = g->next)
		assert(g->island == island && (!g->hold_id || g->hold_id == island->hold_id));
}

void gw_fleet_refresh(struct gw_fleet *f, uint64_t now_ns)
{
	f->now_ns = now_ns;
	gw_fleet_follow_holds(f);
	for (uint32_t i = 0; i < f->island_n; i++)
		gw_fleet_judge_island(f, f->islands[i]);
	gw_fleet_place_holds(f);
	gw_fleet_decide_departures(f);
	for (uint32_t i = 0; i < f->island_n; i++)
		check_invariants(f, f->islands[i]);
}

static void measure_drain(struct gw_fleet *f)
{
	const struct gw_target *t;

	f->drain_ns -= f->drain_ns / DRAIN_MEMORY_TICKS;
	for (uint32_t i = 0; (t = gw_routing_target(f->routing, i)); i++) {
		const struct gw_routed *q = gw_target_first_stranded(t);

		if (q && q->sent_ns < f->now_ns)
			f->drain_ns = gw_max_u64(f->drain_ns, f->now_ns - q->sent_ns);
	}
}

/* An island that has had far fewer requests than its cluster's busiest has a small engine, or a precision that few
 * requests accept. One that has only just begun to serve has not shown that. */
static void measure_use(struct gw_fleet *f)
{
	const uint64_t memory_ticks = USE_MEMORY_MINUTES * f->cfg.minute_ns / SECOND_NS;

	for (uint32_t i = 0; i < f->cluster_n; i++)
		f->clusters[i]->most_requests = 0;
	for (uint32_t i = 0; i < f->island_n; i++) {
		struct gw_fleet_island *island = f->islands[i];
		uint32_t requests = 0;

		if (!island->is_in_service || !island->cluster)
			continue;
		for (const struct gw_target *g = island->gates; g; g = g->next)
			requests += g->outstanding;
		island->requests +=
			(requests - island->requests) / (double)gw_min_u64(++island->serving_ticks, memory_ticks);
		island->cluster->most_requests = gw_max_double(island->cluster->most_requests, island->requests);
	}
	for (uint32_t i = 0; i < f->island_n; i++) {
		struct gw_fleet_island *island = f->islands[i];

		island->is_underused = island->job && island->cluster && island->serving_ticks >= memory_ticks &&
				       island->requests * UNDERUSE < island->cluster->most_requests;
	}
}

void gw_fleet_tick(struct gw_fleet *f, int is_active, uint64_t now_ns)
{
	const uint32_t wanted = f->demand.wanted;

	gw_fleet_refresh(f, now_ns);
	for (uint32_t i = f->island_n; i--;)
		if (is_gone(f, f->islands[i]))
			gw_fleet_remove_island(f, i);
	measure_drain(f);
	measure_use(f);
	gw_fleet_count_tokens(f);
	gw_fleet_review_scalers(f);
	gw_demand_observe(&f->demand, f->routing, gw_fleet_count(f, NULL, 0).in_service, is_active);
	f->changes += f->demand.wanted != wanted;
	gw_fleet_plan(f);
}

void gw_fleet_answer(struct gw_fleet *f, const struct gw_fleet_cluster *c)
{
	gw_fleet_refresh(f, f->now_ns);
	gw_fleet_plan(f);
	if (!c || !c->listed_ns)
		return;
	gw_fleet_release_cleared(f, c);
	gw_fleet_refresh(f, f->now_ns);
}

/* --- counting --- */

struct gw_fleet_counts gw_fleet_count(const struct gw_fleet *f, const uint8_t run[16], uint64_t version)
{
	struct gw_fleet_counts n = {0};

	for (uint32_t i = 0; i < f->island_n; i++) {
		const struct gw_fleet_island *island = f->islands[i];
		int is_ready = 0, serves = 0;

		for (const struct gw_target *t = island->gates; t; t = t->next) {
			is_ready |= gw_target_serves(t) && !gw_routing_is_behind(f->routing, t);
			if (run && (gw_target_serves(t) || (t->is_held && island->phase == GW_FLEET_HELD)))
				serves |= gw_is_same_job(t->rules.run, run) && t->rules.served >= version;
		}
		n.connected += island->gates != NULL;
		n.in_service += island->is_in_service || serves;
		n.ready += is_ready != 0;
		n.serving += serves != 0;
	}
	return n;
}
