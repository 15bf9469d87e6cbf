/* What the table says to people. */
#include <inttypes.h>
#include <stdarg.h>
#include <stdio.h>
#include <string.h>

#include "pool/fleet_inside.h"

const char *gw_fleet_state_name(enum gw_fleet_state state)
{
	static const char *const names[] = {"queued", "starting", "catching_up", "serving", "held", "stuck", "leaving"};

	return names[state];
}

int gw_fleet_engine_fails(const struct gw_fleet_island *island)
{
	for (const struct gw_target *g = island->gates; g; g = g->next)
		if (g->is_ejected || g->is_down)
			return 1;
	return 0;
}

static const char *why_stuck(const struct gw_fleet_island *island)
{
	if (!island->gates)
		return island->has_served ? "its host no longer answers" : "its host has not connected";
	if (gw_fleet_engine_fails(island))
		return "its engine fails";
	for (const struct gw_target *g = island->gates; g; g = g->next)
		if (g->rules.takes_requests)
			return "it does not reach the newest version";
	return island->has_served ? "its engine has not come back" : "its engine has not started";
}

const char *gw_fleet_reason(const struct gw_fleet_island *island)
{
	if (island->phase == GW_FLEET_STUCK)
		return why_stuck(island);
	if (!island->departure)
		return island->is_expiring ? "it needs a successor before its time limit" : NULL;
	if (island->job == GW_FLEET_JOB_FAILED)
		return "its job has failed";
	if (island->departure == GW_DEPARTURE_RELEASED)
		return "it is being stopped";
	if (island->departure == GW_DEPARTURE_ENDING)
		return "it is ending";
	return island->is_surplus && !island->is_expiring ? "it is not needed" : "its time limit is near";
}

void gw_fleet_explain_demand(const struct gw_fleet *f, char reason[GW_DEMAND_REASON_BYTES])
{
	const uint32_t held = f->wanted > f->demand.wanted ? f->wanted - f->demand.wanted : 0;

	if (!held)
		memcpy(reason, f->demand.reason, GW_DEMAND_REASON_BYTES);
	else if (!f->demand.wanted)
		(void)snprintf(reason, GW_DEMAND_REASON_BYTES, "holds need %u, and nothing else is running", held);
	else
		(void)snprintf(reason, GW_DEMAND_REASON_BYTES, "%.95s, and holds need %u more", f->demand.reason, held);
}

static void append(char text[GW_FLEET_TEXT_BYTES], const char *format, ...) __attribute__((format(printf, 2, 3)));

static void append(char text[GW_FLEET_TEXT_BYTES], const char *format, ...)
{
	const size_t n = strlen(text);
	va_list ap;

	va_start(ap, format);
	(void)vsnprintf(text + n, GW_FLEET_TEXT_BYTES - n, format, ap);
	va_end(ap);
}

static void name_causes(const struct gw_fleet *f, char text[GW_FLEET_TEXT_BYTES])
{
	uint32_t queued = 0, nodes = 0;

	for (uint32_t i = 0; i < f->cluster_n; i++)
		for (uint32_t k = 0; k < f->clusters[i]->node_n; k++)
			if (gw_fleet_avoids(f, &f->clusters[i]->nodes[k]))
				append(text, "%s%s", nodes++ ? ", " : "; islands have failed on ",
				       f->clusters[i]->nodes[k].name);
	for (uint32_t i = 0; i < f->island_n; i++) {
		const struct gw_fleet_island *island = f->islands[i];

		queued += island->phase == GW_FLEET_QUEUED;
		if (island->phase == GW_FLEET_STUCK)
			append(text, "; %s%s%s is stuck: %s", island->name, island->node[0] ? " on " : "", island->node,
			       why_stuck(island));
	}
	if (queued)
		append(text, "; jobs that wait for a node: %u", queued);
}

/* A start takes its time, so a shortage is a trouble only after more than that, or once an island is stuck. */
int gw_fleet_describe_shortage(const struct gw_fleet *f, char text[GW_FLEET_TEXT_BYTES])
{
	int is_trouble = f->short_ns && f->now_ns > f->short_ns + gw_fleet_overdue_ns(f);

	for (uint32_t i = 0; f->short_ns && i < f->island_n; i++)
		is_trouble |= f->islands[i]->phase == GW_FLEET_STUCK && gw_fleet_is_scaled(f->islands[i]);
	text[0] = 0;
	if (!is_trouble)
		return 0;
	append(text, "%u of %u wanted islands have served for %" PRIu64 " s", f->supply, f->wanted,
	       (f->now_ns - f->short_ns) / SECOND_NS);
	name_causes(f, text);
	return 1;
}

int gw_fleet_describe_mismatch(const struct gw_fleet *f, const struct gw_fleet_cluster *c,
			       char text[GW_FLEET_TEXT_BYTES])
{
	text[0] = 0;
	for (uint32_t i = 0; i < f->island_n; i++) {
		const struct gw_fleet_island *island = f->islands[i];

		if (!island->is_adopted || !island->gates || !gw_fleet_is_scaled(island) || (c && island->cluster != c))
			continue;
		append(text, "%s is taken for a pod of the cluster %s; if it is one, give the autoscaler cluster=%.*s",
		       island->name, island->cluster->share.name, (int)(strrchr(island->name, '-') - island->name),
		       island->name);
		return 1;
	}
	return 0;
}
