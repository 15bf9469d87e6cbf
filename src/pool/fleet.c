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
	f->now_ns = f->began_ns = now_ns;
	gw_demand_init(&f->demand, (double)cfg->minute_ns / 1e9);
	f->demand.island_slots = cfg->target_requests;
}

void gw_fleet_free(struct gw_fleet *f)
{
	while (f->row_n)
		free(f->rows[--f->row_n]);
	while (f->cluster_n)
		free(f->clusters[--f->cluster_n]);
	free((void *)f->rows);
	f->rows = NULL;
}

/* --- gates --- */

unsigned gw_fleet_last_precision(const struct gw_fleet *f, const char *island)
{
	const struct gw_fleet_row *row = gw_fleet_find_row(f, island);

	return row ? row->precision : 0;
}

int gw_fleet_connect(struct gw_fleet *f, struct gw_fleet_gate *g, const char *island, uint64_t now_ns)
{
	const int is_new = !gw_fleet_find_row(f, island);
	struct gw_fleet_row *row;

	f->now_ns = now_ns;
	row = gw_fleet_add_row(f, island);
	if (!row)
		return GW_ENOMEM;
	/* Those that connect right after the pool's start have been starting for an unknown time. */
	if (is_new && now_ns > f->began_ns + REDIAL_NS)
		row->listed_ns = row->running_ns = now_ns;
	if (!row->gates && row->precision != g->target->precision)
		row->hold_id = 0;
	if (!row->gates)
		row->precision = g->target->precision;
	row->has_precision = 1;
	row->away_ns = row->awaited_ns = 0;
	*g = (struct gw_fleet_gate){.target = g->target, .row = row, .next = row->gates};
	row->gates = g;
	gw_routing_set_standing(f->routing, g->target, (struct gw_target_standing){.is_catching_up = 1});
	return 0;
}

void gw_fleet_disconnect(struct gw_fleet *f, struct gw_fleet_gate *g, uint64_t now_ns)
{
	struct gw_fleet_row *row = g->row;

	f->now_ns = now_ns;
	GW_SLIST_REMOVE(row->gates, g);
	g->row = NULL;
	if (row->gates)
		return;
	row->away_ns = now_ns;
	row->awaited_ns = g->is_ending ? 0 : now_ns + RECONNECT_NS;
}

void gw_fleet_note_newest(struct gw_fleet *f, const uint8_t run[16], uint64_t version)
{
	/* After a restart of the pool it is usually the one that was saved, which needs no island. */
	if (f->any_newest && f->newest == version && !memcmp(f->newest_run, run, sizeof f->newest_run))
		return;
	if (!gw_is_same_job(f->newest_run, run))
		f->outage = (struct gw_fleet_outage){0};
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

static int is_gone(const struct gw_fleet *f, const struct gw_fleet_row *row)
{
	const uint64_t absence_ns = gw_fleet_absence_ns(f);

	if (row->gates || row->job)
		return 0;
	if (row->state == GW_FLEET_LEAVING && !row->hold_id) /* A daemon that only restarts announces its end too. */
		return 1;
	/* A StatefulSet does not replace a pod on a node that hangs, so its row must stay for the pool to do so. */
	if (gw_fleet_is_scaled(row) && !row->cluster->listed_ns && gw_fleet_ordinal(row->name) < row->cluster->replicas)
		return 0;
	return f->now_ns > row->away_ns + absence_ns;
}

void gw_fleet_refresh(struct gw_fleet *f, uint64_t now_ns)
{
	f->now_ns = now_ns;
	gw_fleet_follow_holds(f);
	for (uint32_t i = 0; i < f->row_n; i++)
		gw_fleet_judge_row(f, f->rows[i]);
	gw_fleet_place_holds(f);
	for (uint32_t i = 0; i < f->row_n; i++)
		gw_fleet_apply_row(f, f->rows[i]);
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
	for (uint32_t i = 0; i < f->row_n; i++) {
		struct gw_fleet_row *row = f->rows[i];
		uint32_t requests = 0;

		if (!row->is_in_service || !row->cluster)
			continue;
		for (const struct gw_fleet_gate *g = row->gates; g; g = g->next)
			requests += g->target->outstanding;
		row->requests += (requests - row->requests) / (double)gw_min_u64(++row->serving_ticks, memory_ticks);
		row->cluster->most_requests = gw_max_double(row->cluster->most_requests, row->requests);
	}
	for (uint32_t i = 0; i < f->row_n; i++) {
		struct gw_fleet_row *row = f->rows[i];

		row->is_underused = row->job && row->cluster && row->serving_ticks >= memory_ticks &&
				    row->requests * UNDERUSE < row->cluster->most_requests;
	}
}

void gw_fleet_tick(struct gw_fleet *f, int is_active, uint64_t now_ns)
{
	const uint32_t wanted = f->demand.wanted;

	gw_fleet_refresh(f, now_ns);
	for (uint32_t i = f->row_n; i--;)
		if (is_gone(f, f->rows[i]))
			gw_fleet_remove_row(f, i);
	measure_drain(f);
	measure_use(f);
	gw_fleet_count_tokens(f);
	gw_fleet_review_scalers(f);
	gw_demand_observe(&f->demand, f->routing, gw_fleet_count(f, NULL, 0).in_service, is_active);
	f->changes += f->demand.wanted != wanted;
	gw_fleet_watch_outage(f, gw_fleet_count(f, NULL, 0).ready);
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

	for (uint32_t i = 0; i < f->row_n; i++) {
		const struct gw_fleet_row *row = f->rows[i];
		int is_ready = 0, serves = 0;

		for (const struct gw_fleet_gate *g = row->gates; g; g = g->next) {
			const struct gw_target *t = g->target;

			is_ready |= gw_target_serves(t) && !gw_routing_is_behind(f->routing, t);
			if (run && (gw_target_serves(t) || (t->is_held && row->phase == GW_FLEET_HELD)))
				serves |= gw_is_same_job(t->rules.run, run) && t->rules.served >= version;
		}
		n.connected += row->gates != NULL;
		n.in_service += row->is_in_service || serves;
		n.ready += is_ready != 0;
		n.serving += serves != 0;
	}
	return n;
}
