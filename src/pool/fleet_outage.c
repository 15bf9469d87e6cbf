/* Whether rollouts wait or fail because no island is ready. Only `godwit health` depends on it. */
#include <inttypes.h>
#include <stdio.h>

#include "pool/fleet_inside.h"

/* A tunnel that was reset, or an island that hands over to another, is back by then. */
#define GRACE_NS (5 * SECOND_NS)
/* An outage is shown for so long after the last rollout, since a trainer whose rollouts have failed sends no more. */
#define SHOWN_NS (600 * SECOND_NS)

void gw_fleet_note_refusal(struct gw_fleet *f)
{
	f->outage.new_refusals++;
}

/* A trainer may well start before its islands, and so may the next job, whose run is a new one. */
static int has_job_had_island(const struct gw_fleet *f)
{
	for (uint32_t i = 0; i < f->island_n; i++)
		if (f->islands[i]->has_served && gw_is_same_job(f->islands[i]->run, f->newest_run))
			return 1;
	return f->outage.has_had_island;
}

static int is_over(const struct gw_fleet *f, uint32_t ready)
{
	/* A pause would hold the requests in any case, and has a trouble of its own. */
	if (ready || gw_routing_promises(f->routing)->pause)
		return 1;
	return f->now_ns > f->outage.needed_ns + SHOWN_NS;
}

void gw_fleet_watch_outage(struct gw_fleet *f, uint32_t ready)
{
	struct gw_fleet_outage *o = &f->outage;

	o->has_had_island = f->demand.wanted && has_job_had_island(f);
	o->waiting = gw_routing_count_backlog(f->routing);
	if (o->waiting || o->new_refusals)
		o->needed_ns = f->now_ns;
	o->refusals += o->new_refusals;
	o->new_refusals = 0;
	if (!o->needed_ns || is_over(f, ready))
		o->began_ns = o->needed_ns = o->refusals = 0;
	else if (!o->began_ns)
		o->began_ns = f->now_ns;
}

static int is_any_island_in_touch(const struct gw_fleet *f)
{
	for (uint32_t i = 0; i < f->island_n; i++)
		if (f->islands[i]->gates || f->now_ns < f->islands[i]->awaited_ns)
			return 1;
	return 0;
}

static int is_trouble(const struct gw_fleet *f)
{
	const struct gw_fleet_outage *o = &f->outage;

	if (!o->began_ns || f->now_ns < o->began_ns + GRACE_NS)
		return 0;
	/* An island is to be expected, and a start takes its time. */
	if (f->scaler_ns || !o->has_had_island)
		return o->needed_ns > o->began_ns + gw_fleet_overdue_ns(f);
	if (o->refusals)
		return 1;
	/* An engine may be loading a version from disk. If it has failed instead, its own host says so. */
	return !is_any_island_in_touch(f) && o->needed_ns >= o->began_ns + GRACE_NS;
}

int gw_fleet_describe_outage(const struct gw_fleet *f, char text[GW_FLEET_TEXT_BYTES])
{
	const struct gw_fleet_outage *o = &f->outage;

	text[0] = 0;
	if (!is_trouble(f))
		return 0;
	(void)snprintf(text, GW_FLEET_TEXT_BYTES,
		       "rollouts have found no island for %" PRIu64 " s; waiting: %u, refused: %" PRIu64,
		       (f->now_ns - o->began_ns) / SECOND_NS, o->waiting, o->refusals);
	return 1;
}
