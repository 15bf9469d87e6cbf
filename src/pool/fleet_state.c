/* The state of one island: whether its engines have caught up, and whether it is stuck. */
#include <string.h>

#include "base/num.h"
#include "pool/fleet_inside.h"
#include "report/record.h"

#define CLEARED_NS (420 * SECOND_NS)
#define CLEARING_PERIOD_NS (3600 * SECOND_NS)

enum {
	/* An island is stuck when it has taken so many times as long as its cluster's others took to start, */
	STUCK_BOOTS = 3,
	STUCK_MINUTES = 5,     /* but at least this long, since they may have had warm caches. */
	FULL_DISK_MINUTES = 2, /* The host may yet make room by itself. */
	DOUBLINGS_MAX = 4,
	LAST_MINUTES = 2,
};

/* --- catching up --- */

/* Either the pool or the gate may be the first to hear of a version. */
static uint64_t newest_for(const struct gw_fleet *f, const struct gw_admit_rules *r)
{
	uint64_t newest = r->served;

	if (r->any_newest && gw_is_same_job(r->newest_run, r->run))
		newest = gw_max_u64(newest, r->newest);
	/* A further precision lacks the newest version if publishing that has failed. The next one repairs it. */
	if (f->any_newest && gw_is_same_job(f->newest_run, r->run))
		newest = gw_max_u64(newest,
				    f->newest - (f->newest && memcmp(f->newest_run, r->run, sizeof r->run) != 0));
	return newest;
}

/* A gate that was only out of touch, as when the pool restarts, is no further behind than the islands that stayed. */
static int is_returning(const struct gw_fleet *f, const struct gw_target *g)
{
	const struct gw_fleet_island *island = g->island;
	const struct gw_admit_rules *r = &g->rules;

	if (g->catch_up.was_away || !island->has_served || !gw_is_same_job(island->run, r->run) ||
	    r->served < island->version)
		return 0;
	return newest_for(f, r) - r->served <= 1 && f->now_ns < island->progress_ns + gw_fleet_absence_ns(f);
}

/* An engine heads for the version that was the newest when it began, and then again for the newest. It has caught up
 * when it is there, or when a round has gained nothing, because the trainer then publishes as fast as it can follow. */
static bool follow_round(const struct gw_fleet *f, struct gw_target *t)
{
	struct gw_catch_up_round *c = &t->catch_up;
	const uint64_t newest = newest_for(f, &t->rules), lag = newest - t->rules.served;
	const bool is_behind = gw_routing_is_behind(f->routing, t);
	const bool has_gained_nothing = c->lag && lag >= c->lag;

	if (gw_routing_serves_old_run(f->routing, t)) {
		c->goal = c->lag = 0;
		return false;
	}
	if (lag < c->least_lag)
		t->island->progress_ns = f->now_ns;
	c->least_lag = c->least_lag ? gw_min_u64(c->least_lag, lag) : lag;
	if (!c->lag && !is_behind && is_returning(f, t))
		return true;
	if (t->rules.served < gw_min_u64(c->goal, newest)) /* The version that was the goal may have been lost. */
		return false;
	c->goal = newest;
	c->lag = lag;
	return !is_behind && (!lag || has_gained_nothing);
}

static void follow_catching_up(const struct gw_fleet *f, struct gw_target *t)
{
	struct gw_catch_up_round *c = &t->catch_up;
	/* After a hold, an island is a newcomer, so that no update waits while it catches up. */
	const bool is_away = !t->rules.takes_requests || t->is_held;
	/* An engine may enter a new run, or load its base again, far from the newest version. */
	const bool begins = is_away || !gw_is_same_job(c->run, t->rules.run) || t->rules.served < c->served;

	if (begins)
		c->goal = c->lag = c->least_lag = 0;
	c->was_away |= is_away;
	memcpy(c->run, t->rules.run, sizeof c->run);
	c->served = t->rules.served;
	if (begins || t->is_catching_up)
		gw_routing_set_catching_up(f->routing, t, is_away || !follow_round(f, t));
}

/* --- being stuck --- */

/* Another island of its precision shows that a later version is to be had. */
static int is_overtaken(const struct gw_fleet *f, const struct gw_fleet_island *island)
{
	const int has_newest_run = !f->any_newest || gw_is_same_job(island->run, f->newest_run);

	if (has_newest_run && island->version >= f->newest)
		return 0;
	for (uint32_t i = 0; i < f->island_n; i++) {
		const struct gw_fleet_island *other = f->islands[i];

		if (!other->is_in_service || other->precision != island->precision)
			continue;
		if (gw_is_same_job(other->run, island->run) ? other->version > island->version : !has_newest_run)
			return 1;
	}
	return 0;
}

static bool reports(const struct gw_fleet_island *island, enum gw_trouble obstacle)
{
	for (const struct gw_target *t = island->gates; t; t = t->next)
		if (t->obstacle == obstacle)
			return true;
	return false;
}

/* A stuck island is not ended, but gets a replacement beside it, so a limit that is too short costs only a spare. If
 * the replacements get stuck too, starts are simply slow, and the limit doubles. */
uint64_t gw_fleet_patience_ns(const struct gw_fleet *f, const struct gw_fleet_island *island)
{
	const struct gw_fleet_cluster *c = island->cluster;
	uint64_t patience_ns = gw_fleet_start_ns(f, NULL) * 3 / 2;

	if (island->has_served && !island->gates)
		return gw_fleet_absence_ns(f);
	if (c && c->boot_ns)
		patience_ns = STUCK_BOOTS * c->boot_ns;
	patience_ns = gw_max_u64(patience_ns, STUCK_MINUTES * f->cfg.minute_ns);
	if (island->is_in_service && reports(island, GW_TROUBLE_DISK))
		return FULL_DISK_MINUTES * f->cfg.minute_ns;
	/* A host also says this while it converts or loads a large model, or waits for another that downloads one. */
	if (island->is_in_service && reports(island, GW_TROUBLE_NOT_APPLIED) && !is_overtaken(f, island))
		return patience_ns << DOUBLINGS_MAX;
	patience_ns <<= gw_min_u64(island->strikes, DOUBLINGS_MAX);
	/* Otherwise jobs with a short time limit could hang on the same node for ever, without any being stuck. */
	if (island->life_ns && !island->has_served)
		patience_ns = gw_min_u64(patience_ns, island->life_ns / 4 * 3);
	return patience_ns;
}

/* The limit is for a node whose network or disk crawls. */
uint64_t gw_fleet_last_work_ns(const struct gw_fleet *f, const struct gw_fleet_island *island)
{
	const uint64_t limit_ns = island->progress_ns + (gw_fleet_patience_ns(f, island) << DOUBLINGS_MAX);

	return gw_max_u64(island->progress_ns, gw_min_u64(island->prepared_ns, limit_ns));
}

/* A download that advances excuses an island only while no other has shown that it can be done sooner. */
static bool is_overdue(const struct gw_fleet *f, const struct gw_fleet_island *island)
{
	const bool is_comparable = island->is_in_service || (island->cluster && island->cluster->boot_ns);
	const uint64_t since_ns = is_comparable ? island->progress_ns : gw_fleet_last_work_ns(f, island);

	return f->now_ns > since_ns + gw_fleet_patience_ns(f, island);
}

/* A further precision may lack the pool's newest version, so only its own gate can tell that it lags. */
static bool lacks_newest(const struct gw_fleet *f, const struct gw_target *t)
{
	const struct gw_admit_rules *r = &t->rules;

	if (r->any_newest && (r->newest > r->served || !gw_is_same_job(r->newest_run, r->run)))
		return true;
	if (t->precision || !f->any_newest)
		return false;
	return f->newest > r->served || !gw_is_same_job(f->newest_run, r->run);
}

/* Time proves nothing, since an anchor may take hours to download. A host whose work does not advance says so. */
static bool has_own_obstacle(const struct gw_target *t)
{
	switch (t->obstacle) {
	case GW_TROUBLE_NONE:
	case GW_TROUBLE_CONTRADICTED: /* A replacement would meet these too. */
	case GW_TROUBLE_WRONG_CHAIN:
	case GW_TROUBLE_NO_PATH:
	case GW_TROUBLE_PRECISION_DROPPED:
		return false;
	default:
		return true;
	}
}

/* If no island reaches the newest version, they may all be at fault, as with full disks, or else the version may be.
 * Only a replacement can tell. So one island at a time counts as failing, and none does while a replacement has failed
 * too, since the fleet would otherwise be given up for a version that nobody can load. */
static bool fails_to_follow(const struct gw_fleet *f, const struct gw_target *serving)
{
	const struct gw_fleet_island *island = serving->island;

	if (is_overtaken(f, island))
		return true;
	if (!lacks_newest(f, serving) || !has_own_obstacle(serving))
		return false;
	for (uint32_t i = 0; i < f->island_n; i++) {
		const struct gw_fleet_island *other = f->islands[i];

		if (other == island || other->phase != GW_FLEET_STUCK || other->precision != island->precision)
			continue;
		for (const struct gw_target *t = other->gates; t; t = t->next)
			if (gw_target_is_up(t) && t->rules.served >= island->version)
				return false;
	}
	return true;
}

/* A longer time counts at once, and a shorter one slowly. */
static void learn(uint64_t *known_ns, uint64_t sample_ns)
{
	*known_ns = gw_max_u64(sample_ns, *known_ns - *known_ns / 4 + sample_ns / 4);
}

static void note_first_service(struct gw_fleet *f, struct gw_fleet_island *island)
{
	struct gw_fleet_cluster *c = island->cluster;

	island->has_served = 1;
	f->changes++;
	if (!island->hold_id)
		gw_fleet_note_missed_holds(f, island);
	if (!c)
		return;
	if (island->listed_ns && (c->strikes || c->node_n))
		gw_demand_note_replacement(&f->demand, (double)(f->now_ns - island->listed_ns) / 1e9);
	c->strikes = 0;
	if (island->running_ns && island->running_ns < f->now_ns) {
		learn(&c->queue_ns, island->running_ns - island->listed_ns);
		learn(&c->boot_ns, f->now_ns - island->running_ns);
	}
}

/* --- the island --- */

struct gates {
	int any_up, any_held, are_ending;
	const struct gw_target *serving; /* the one with the highest version among those that get rollouts */
};

static struct gates look_at_gates(const struct gw_fleet *f, const struct gw_fleet_island *island)
{
	struct gates seen = {.are_ending = island->gates != NULL};

	for (struct gw_target *t = island->gates; t; t = t->next) {
		follow_catching_up(f, t);
		seen.are_ending &= t->stop == GW_STOP_END;
		if (!gw_target_is_up(t))
			continue;
		seen.any_up = 1;
		seen.any_held |= t->is_held && t->rules.served == t->hold.version; /* Otherwise it is going back. */
		if (!t->is_catching_up && (!seen.serving || t->rules.served > seen.serving->rules.served))
			seen.serving = t;
	}
	return seen;
}

static void note_progress(struct gw_fleet *f, struct gw_fleet_island *island, const struct gates *seen)
{
	int has_advanced = 0;

	if (!island->has_served && (seen->serving || seen->any_held))
		note_first_service(f, island);
	if (seen->serving) {
		const struct gw_admit_rules *r = &seen->serving->rules;

		has_advanced = r->served != island->version || !gw_is_same_job(r->run, island->run);
		island->version = r->served;
		memcpy(island->run, r->run, sizeof island->run);
	}
	if (island->job == GW_FLEET_JOB_QUEUED || seen->any_held || has_advanced ||
	    (seen->serving && !fails_to_follow(f, seen->serving))) {
		island->progress_ns = f->now_ns;
		island->strikes = island->cluster ? island->cluster->strikes : 0;
		for (struct gw_target *t = island->gates; t; t = t->next)
			memset(t->most_done_bytes, 0, sizeof t->most_done_bytes);
	}
}

static bool is_ending(const struct gw_fleet_island *island, const struct gates *seen)
{
	if (island->job == GW_FLEET_JOB_ENDING || island->job == GW_FLEET_JOB_FAILED)
		return true;
	/* One that has announced its end and gone is not expected back. */
	if (!island->gates && !island->job)
		return island->departure == GW_DEPARTURE_ENDING;
	return seen->are_ending;
}

static enum gw_fleet_state phase_of(const struct gw_fleet *f, const struct gw_fleet_island *island,
				    const struct gates *seen)
{
	if (island->departure >= GW_DEPARTURE_ENDING)
		return GW_FLEET_LEAVING;
	if (is_overdue(f, island))
		return GW_FLEET_STUCK;
	if (seen->any_held)
		return GW_FLEET_HELD;
	if (seen->serving)
		return GW_FLEET_SERVING;
	if (seen->any_up)
		return GW_FLEET_CATCHING_UP;
	return island->job == GW_FLEET_JOB_QUEUED ? GW_FLEET_QUEUED : GW_FLEET_STARTING;
}

void gw_fleet_judge_island(struct gw_fleet *f, struct gw_fleet_island *island)
{
	const struct gates seen = look_at_gates(f, island);
	const enum gw_fleet_state before = island->phase;

	note_progress(f, island, &seen);
	if (is_ending(island, &seen))
		gw_fleet_set_departure(f, island, GW_DEPARTURE_ENDING);
	else if (island->departure == GW_DEPARTURE_ENDING)
		gw_fleet_set_departure(f, island, GW_DEPARTURE_NONE);
	island->is_in_service = seen.serving && !seen.any_held;
	island->phase = phase_of(f, island, &seen);
	if (island->phase == before)
		return;
	f->changes++;
	gw_routing_note_change(f->routing);
	if (gw_fleet_serves(island))
		gw_fleet_absolve_node(f, island);
	if (island->phase != GW_FLEET_STUCK)
		return;
	/* It may be waiting for patches that the mesh no longer has. Without the hold, it gets its time again. */
	if (island->hold_id && !island->has_served && island->gates) {
		island->failed_hold_id = island->hold_id;
		gw_fleet_give_order(f, island, NULL);
		island->phase = GW_FLEET_STARTING;
		island->progress_ns = f->now_ns;
		island->running_ns = 0;
		return;
	}
	gw_fleet_blame_node(f, island);
	if (island->cluster && !island->has_served)
		island->cluster->strikes = (unsigned)gw_max_u64(island->cluster->strikes, island->strikes + 1);
}

/* --- departures --- */

void gw_fleet_set_departure(struct gw_fleet *f, struct gw_fleet_island *island, enum gw_departure departure)
{
	if (island->departure == departure || island->departure == GW_DEPARTURE_RELEASED)
		return;
	island->departure = departure;
	gw_routing_note_change(f->routing);
}

static int ends_within(const struct gw_fleet *f, const struct gw_fleet_island *island, uint64_t ns)
{
	return island->deadline_ns && f->now_ns + gw_min_u64(ns, island->life_ns / 2) >= island->deadline_ns;
}

/* A request that cannot move might not end before the time limit. If no island could take it instead, only the last
 * minutes count, since most requests are far shorter than the longest. */
static int is_near_deadline(const struct gw_fleet *f, const struct gw_fleet_island *island)
{
	const uint64_t drain_ns = f->drain_ns * 3 / 2;

	for (uint32_t i = 0; ends_within(f, island, drain_ns) && i < f->island_n; i++)
		if (f->islands[i]->is_in_service && !f->islands[i]->is_surplus &&
		    !ends_within(f, f->islands[i], drain_ns))
			return 1;
	return ends_within(f, island, gw_min_u64(drain_ns, LAST_MINUTES * f->cfg.minute_ns));
}

/* A scaler may keep more islands than it is asked for, as a minimum or within its tolerance. Those are used in full,
 * and are cleared again now and then, for longer than an autoscaler hesitates. */
static int is_kept_by_scaler(const struct gw_fleet *f, const struct gw_fleet_island *island)
{
	return island->cleared_ns && (f->now_ns - island->cleared_ns) % CLEARING_PERIOD_NS > CLEARED_NS;
}

static enum gw_departure planned_departure(const struct gw_fleet *f, const struct gw_fleet_island *island)
{
	const bool is_unneeded = island->is_surplus && !is_kept_by_scaler(f, island);

	if (is_unneeded && island->cluster && !island->cluster->share.max)
		return GW_DEPARTURE_EVICTED;
	if (is_near_deadline(f, island))
		return GW_DEPARTURE_DEADLINE;
	return is_unneeded ? GW_DEPARTURE_UNNEEDED : GW_DEPARTURE_NONE;
}

/* With only one precision, any island that comes later can continue this one's streams. */
static int is_last_of_precision(const struct gw_fleet *f, const struct gw_fleet_island *island)
{
	for (uint32_t i = 0; f->cfg.has_precisions && i < f->island_n; i++) {
		const struct gw_fleet_island *other = f->islands[i];

		if (other != island && other->is_in_service && other->precision == island->precision &&
		    !other->departure)
			return 0;
	}
	return f->cfg.has_precisions;
}

void gw_fleet_decide_departures(struct gw_fleet *f)
{
	for (uint32_t i = 0; i < f->island_n; i++)
		if (f->islands[i]->departure < GW_DEPARTURE_ENDING)
			gw_fleet_set_departure(f, f->islands[i], planned_departure(f, f->islands[i]));
	for (uint32_t i = 0; i < f->island_n; i++) {
		struct gw_fleet_island *island = f->islands[i];
		const bool is_last = island->gates && is_last_of_precision(f, island);

		if (island->is_last_of_precision != is_last)
			gw_routing_note_change(f->routing);
		island->is_last_of_precision = is_last;
	}
}
