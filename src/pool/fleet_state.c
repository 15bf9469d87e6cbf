/* The state of one island: whether its engines have caught up, and whether it is stuck. */
#include <assert.h>
#include <string.h>

#include "base/num.h"
#include "pool/fleet_inside.h"

#define CLEARED_NS (420 * SECOND_NS)
#define CLEARING_PERIOD_NS (3600 * SECOND_NS)

enum {
	/* An island is stuck when it has taken so many times as long as its cluster's others took to start, */
	STUCK_BOOTS = 3,
	STUCK_MINUTES = 5, /* but at least this long, since they may have had warm caches. */
	DOUBLINGS_MAX = 4,
	LAST_MINUTES = 2,
};

/* --- catching up --- */

static int is_up(const struct gw_target *t)
{
	return t->rules.takes_requests && !t->is_ejected && !t->is_down;
}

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
static int is_returning(const struct gw_fleet *f, const struct gw_fleet_gate *g)
{
	const struct gw_fleet_row *row = g->row;
	const struct gw_admit_rules *r = &g->target->rules;

	if (g->was_away || !row->has_served || !gw_is_same_job(row->run, r->run) || r->served < row->version)
		return 0;
	return newest_for(f, r) - r->served <= 1 && f->now_ns < row->progress_ns + gw_fleet_absence_ns(f);
}

/* An engine heads for the version that was the newest when it began, and then again for the newest. It has caught up
 * when it is there, or when a round has gained nothing, because the trainer then publishes as fast as it can follow. */
static void follow_catching_up(const struct gw_fleet *f, struct gw_fleet_gate *g)
{
	const struct gw_target *t = g->target;
	const uint64_t newest = newest_for(f, &t->rules), lag = newest - t->rules.served;
	const int is_behind = gw_routing_is_behind(f->routing, t);
	/* After a hold, an island is a newcomer, so that no update waits while it catches up. */
	const int is_away = !t->rules.takes_requests || t->is_held;

	/* An engine may enter a new run, or load its base again, far from the newest version. */
	if (is_away || !gw_is_same_job(g->run, t->rules.run) || t->rules.served < g->served) {
		g->has_caught_up = 0;
		g->goal = g->lag = g->least_lag = 0;
	}
	g->was_away |= is_away;
	memcpy(g->run, t->rules.run, sizeof g->run);
	g->served = t->rules.served;
	if (is_away || g->has_caught_up)
		return;
	if (gw_routing_serves_old_run(f->routing, t)) {
		g->goal = g->lag = 0;
		return;
	}
	if (lag < g->least_lag)
		g->row->progress_ns = f->now_ns;
	g->least_lag = g->least_lag ? gw_min_u64(g->least_lag, lag) : lag;
	if (!g->lag && !is_behind && is_returning(f, g)) {
		g->has_caught_up = 1;
	} else if (t->rules.served >= g->goal) {
		g->has_caught_up = !is_behind && (!lag || (g->lag && lag >= g->lag));
		g->goal = newest;
		g->lag = lag;
	}
}

/* --- being stuck --- */

/* A stuck island is not ended, but gets a replacement beside it, so a limit that is too short costs only a spare. If
 * the replacements get stuck too, starts are simply slow, and the limit doubles. */
uint64_t gw_fleet_patience_ns(const struct gw_fleet *f, const struct gw_fleet_row *row)
{
	const struct gw_fleet_cluster *c = row->cluster;
	uint64_t patience_ns = gw_fleet_start_ns(f, NULL) * 3 / 2;

	if (row->has_served && !row->gates)
		return gw_fleet_absence_ns(f);
	if (c && c->boot_ns)
		patience_ns = STUCK_BOOTS * c->boot_ns;
	patience_ns = gw_max_u64(patience_ns, STUCK_MINUTES * f->cfg.minute_ns);
	patience_ns <<= gw_min_u64(row->strikes, DOUBLINGS_MAX);
	/* Otherwise jobs with a short time limit could hang on the same node for ever, without any being stuck. */
	if (row->life_ns && !row->has_served)
		patience_ns = gw_min_u64(patience_ns, row->life_ns / 4 * 3);
	return patience_ns;
}

/* Only another island of its precision can show that a later version is to be had. */
static int is_overtaken(const struct gw_fleet *f, const struct gw_fleet_row *row)
{
	const int has_newest_run = !f->any_newest || gw_is_same_job(row->run, f->newest_run);

	if (has_newest_run && row->version >= f->newest)
		return 0;
	for (uint32_t i = 0; i < f->row_n; i++) {
		const struct gw_fleet_row *other = f->rows[i];

		if (!other->is_in_service || other->precision != row->precision)
			continue;
		if (gw_is_same_job(other->run, row->run) ? other->version > row->version : !has_newest_run)
			return 1;
	}
	return 0;
}

/* A longer time counts at once, and a shorter one slowly. */
static void learn(uint64_t *known_ns, uint64_t sample_ns)
{
	*known_ns = gw_max_u64(sample_ns, *known_ns - *known_ns / 4 + sample_ns / 4);
}

static void note_first_service(struct gw_fleet *f, struct gw_fleet_row *row)
{
	struct gw_fleet_cluster *c = row->cluster;

	row->has_served = 1;
	f->changes++;
	if (!row->hold_id)
		gw_fleet_note_missed_holds(f, row);
	if (!c)
		return;
	if (row->listed_ns && (c->strikes || c->node_n))
		gw_demand_note_replacement(&f->demand, (double)(f->now_ns - row->listed_ns) / 1e9);
	c->strikes = 0;
	if (row->running_ns && row->running_ns < f->now_ns) {
		learn(&c->queue_ns, row->running_ns - row->listed_ns);
		learn(&c->boot_ns, f->now_ns - row->running_ns);
	}
}

/* --- the row --- */

struct gates {
	int any_up, any_held, are_ending;
	const struct gw_target *serving; /* the one with the highest version among those that get rollouts */
};

static struct gates look_at_gates(const struct gw_fleet *f, const struct gw_fleet_row *row)
{
	struct gates seen = {.are_ending = row->gates != NULL};

	for (struct gw_fleet_gate *g = row->gates; g; g = g->next) {
		const struct gw_target *t = g->target;

		follow_catching_up(f, g);
		seen.are_ending &= g->is_ending;
		if (!is_up(t))
			continue;
		seen.any_up = 1;
		seen.any_held |= t->is_held && t->rules.served == g->hold.version; /* Otherwise it is going back. */
		if (g->has_caught_up && (!seen.serving || t->rules.served > seen.serving->rules.served))
			seen.serving = t;
	}
	return seen;
}

static void note_progress(struct gw_fleet *f, struct gw_fleet_row *row, const struct gates *seen)
{
	int has_advanced = 0;

	if (!row->has_served && (seen->serving || seen->any_held))
		note_first_service(f, row);
	if (seen->serving) {
		const struct gw_admit_rules *r = &seen->serving->rules;

		has_advanced = r->served != row->version || !gw_is_same_job(r->run, row->run);
		row->version = r->served;
		memcpy(row->run, r->run, sizeof row->run);
	}
	if (row->job == GW_FLEET_JOB_QUEUED || seen->any_held || has_advanced ||
	    (seen->serving && !is_overtaken(f, row))) {
		row->progress_ns = f->now_ns;
		row->strikes = row->cluster ? row->cluster->strikes : 0;
	}
}

static enum gw_fleet_state phase_of(const struct gw_fleet *f, const struct gw_fleet_row *row, const struct gates *seen)
{
	if (row->job == GW_FLEET_JOB_ENDING || row->job == GW_FLEET_JOB_FAILED || row->is_released)
		return GW_FLEET_LEAVING;
	/* One that has announced its end and gone is not expected back. */
	if (seen->are_ending || (!row->gates && row->phase == GW_FLEET_LEAVING && !row->job))
		return GW_FLEET_LEAVING;
	if (f->now_ns > row->progress_ns + gw_fleet_patience_ns(f, row))
		return GW_FLEET_STUCK;
	if (seen->any_held)
		return GW_FLEET_HELD;
	if (seen->serving)
		return GW_FLEET_SERVING;
	if (seen->any_up)
		return GW_FLEET_CATCHING_UP;
	return row->job == GW_FLEET_JOB_QUEUED ? GW_FLEET_QUEUED : GW_FLEET_STARTING;
}

void gw_fleet_judge_row(struct gw_fleet *f, struct gw_fleet_row *row)
{
	const struct gates seen = look_at_gates(f, row);
	const enum gw_fleet_state before = row->phase;

	note_progress(f, row, &seen);
	row->phase = phase_of(f, row, &seen);
	row->is_in_service = seen.serving && !seen.any_held && !row->is_released;
	if (row->phase == before)
		return;
	f->changes++;
	if (gw_fleet_serves(row))
		gw_fleet_absolve_node(f, row);
	if (row->phase != GW_FLEET_STUCK)
		return;
	/* It may be waiting for patches that the mesh no longer has. Without the hold, it gets its time again. */
	if (row->hold_id && !row->has_served && row->gates) {
		row->failed_hold_id = row->hold_id;
		gw_fleet_give_order(f, row, NULL);
		row->phase = GW_FLEET_STARTING;
		row->progress_ns = f->now_ns;
		row->running_ns = 0;
		return;
	}
	gw_fleet_blame_node(f, row);
	if (row->cluster && !row->has_served)
		row->cluster->strikes = (unsigned)gw_max_u64(row->cluster->strikes, row->strikes + 1);
}

static int ends_within(const struct gw_fleet *f, const struct gw_fleet_row *row, uint64_t ns)
{
	return row->deadline_ns && f->now_ns + gw_min_u64(ns, row->life_ns / 2) >= row->deadline_ns;
}

/* A request that cannot move might not end before the time limit. If no island could take it instead, only the last
 * minutes count, since most requests are far shorter than the longest. */
static int is_near_deadline(const struct gw_fleet *f, const struct gw_fleet_row *row)
{
	const uint64_t drain_ns = f->drain_ns * 3 / 2;

	for (uint32_t i = 0; ends_within(f, row, drain_ns) && i < f->row_n; i++)
		if (f->rows[i]->is_in_service && !f->rows[i]->is_dismissed && !ends_within(f, f->rows[i], drain_ns))
			return 1;
	return ends_within(f, row, gw_min_u64(drain_ns, LAST_MINUTES * f->cfg.minute_ns));
}

/* A scaler may keep more islands than it is asked for, as a minimum or within its tolerance. Those are used in full,
 * and are cleared again now and then, for longer than an autoscaler hesitates. */
static int is_kept_by_scaler(const struct gw_fleet *f, const struct gw_fleet_row *row)
{
	return row->cleared_ns && (f->now_ns - row->cleared_ns) % CLEARING_PERIOD_NS > CLEARED_NS;
}

static int is_leaving(const struct gw_fleet *f, const struct gw_fleet_row *row)
{
	return (row->is_dismissed && !is_kept_by_scaler(f, row)) || row->phase == GW_FLEET_LEAVING ||
	       is_near_deadline(f, row);
}

/* With only one precision, any island that comes later can continue this one's streams. */
static int is_last_of_precision(const struct gw_fleet *f, const struct gw_fleet_row *row)
{
	for (uint32_t i = 0; f->cfg.has_precisions && i < f->row_n; i++) {
		const struct gw_fleet_row *other = f->rows[i];

		if (other != row && other->is_in_service && other->precision == row->precision && !is_leaving(f, other))
			return 0;
	}
	return f->cfg.has_precisions;
}

void gw_fleet_apply_row(struct gw_fleet *f, struct gw_fleet_row *row)
{
	struct gw_target_standing standing = {.is_leaving = is_leaving(f, row),
					      .has_deadline = is_near_deadline(f, row),
					      .must_drain =
						      row->is_dismissed && row->cluster && !row->cluster->share.max,
					      .is_released = row->is_released,
					      .is_last_of_precision = row->gates && is_last_of_precision(f, row)};

	assert(row->phase != GW_FLEET_SERVING || row->is_in_service);
	assert(!row->is_released || standing.is_leaving);
	row->state = standing.is_leaving ? GW_FLEET_LEAVING : row->phase;
	for (struct gw_fleet_gate *g = row->gates; g; g = g->next) {
		standing.is_catching_up = !g->has_caught_up && !g->target->is_held;
		gw_routing_set_standing(f->routing, g->target, standing);
	}
}
