/* Which islands stay, how many more each cluster must start, and when those that go may be stopped. */
#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "base/num.h"
#include "pool/fleet_inside.h"

/* What an island is worth to its cluster, the best first. */
enum worth {
	HAS_HOLD,
	SERVES,
	CATCHES_UP,
	STARTS,
	IS_QUEUED,
	/* These do not meet the demand. They stay until the others serve. */
	EXPIRES,
	IS_STUCK,
	/* This one is on its way out, or is not there to be stopped. */
	IS_LOST,
};

static enum worth worth_of(const struct gw_fleet_island *island)
{
	if (island->phase == GW_FLEET_LEAVING || (!island->job && !island->gates))
		return IS_LOST;
	if (island->phase == GW_FLEET_STUCK)
		return IS_STUCK;
	if (island->is_expiring)
		return gw_fleet_serves(island) ? EXPIRES : IS_STUCK;
	if (island->hold_id)
		return HAS_HOLD;
	if (island->phase == GW_FLEET_SERVING)
		return SERVES;
	if (island->phase == GW_FLEET_CATCHING_UP)
		return CATCHES_UP;
	return island->phase == GW_FLEET_QUEUED ? IS_QUEUED : STARTS;
}

/* Among equals, those go that are underused, then those with the least time left, and then the last names, since a
 * StatefulSet can remove no others. */
static int by_worth(const void *left, const void *right)
{
	const struct gw_fleet_island *a = *(struct gw_fleet_island *const *)left,
				     *b = *(struct gw_fleet_island *const *)right;

	if (worth_of(a) != worth_of(b))
		return worth_of(a) < worth_of(b) ? -1 : 1;
	if (worth_of(a) == SERVES && a->is_underused != b->is_underused)
		return a->is_underused ? 1 : -1;
	if ((worth_of(a) == SERVES || worth_of(a) == EXPIRES) && a->deadline_ns != b->deadline_ns)
		return a->deadline_ns - 1 > b->deadline_ns - 1 ? -1 : 1; /* 0 is no deadline. */
	if (worth_of(a) == IS_STUCK && a->is_in_service != b->is_in_service)
		return a->is_in_service ? -1 : 1;
	/* The newest of those has been given the most time. */
	if (worth_of(a) == IS_STUCK)
		return strverscmp(b->name, a->name);
	return strverscmp(a->name, b->name);
}

/* No scaler would bring a precision back, so it stays for a while after a request has named it. */
static int is_precision_in_use(const struct gw_fleet *f, unsigned precision)
{
	const uint64_t named_ns = f->named_ns[precision];

	return (named_ns && f->demand.wanted && f->now_ns < named_ns + 2 * gw_fleet_start_ns(f, NULL)) ||
	       gw_routing_needs_precision(f->routing, precision);
}

/* Whether stopping the island now would lose no request. The last of a precision may yet get those of another that is
 * being stopped. */
static int is_clear(const struct gw_fleet *f, const struct gw_fleet_island *island)
{
	for (const struct gw_target *g = island->gates; g; g = g->next)
		if (gw_target_first_stranded(g))
			return 0;
	return !island->is_in_service || !island->is_last_of_precision || !is_precision_in_use(f, island->precision);
}

/* The successor is asked for a start ahead, with a margin, and in time for this island to drain. An island with a short
 * life still gets half of its serving time to itself, or else each successor would need the next one at once. */
static void judge_expiry(struct gw_fleet *f, struct gw_fleet_island *island)
{
	const uint64_t lead_ns = gw_fleet_start_ns(f, island->cluster) * 5 / 4 + f->cfg.minute_ns + f->drain_ns * 3 / 2;
	const uint64_t lead_max_ns = (island->life_ns + island->cluster->boot_ns) / 2;

	if (island->deadline_ns && gw_fleet_serves(island) &&
	    f->now_ns + gw_min_u64(lead_ns, lead_max_ns) >= island->deadline_ns)
		island->is_expiring = 1;
}

/* --- one cluster --- */

struct roll {
	struct gw_fleet_island **islands; /* the best first */
	uint32_t n;
	uint32_t kept, serving; /* of those that meet the demand */
	uint32_t jobs;		/* that count against its maximum */
	uint32_t going;		/* of those, the ones that will soon have made room */
};

/* An island that serves has been offered the holds that lack one, so it cannot stand for those. Only a cluster that is
 * at its maximum keeps one such island all the same, since the trainer might have no other. */
static uint32_t most_that_may_serve(const struct gw_fleet_cluster *c)
{
	const uint32_t need = c->share.part;

	if (c->unplaced < need)
		return need - c->unplaced;
	return need && need == c->share.max;
}

static void choose_who_stays(const struct gw_fleet_cluster *c, struct roll *roll)
{
	const uint32_t need = c->share.part;
	uint32_t stopgaps = 0;

	for (uint32_t i = 0; i < roll->n; i++) {
		struct gw_fleet_island *island = roll->islands[i];
		const enum worth worth = worth_of(island);

		if (worth == IS_LOST) {
			island->is_surplus &= !island->gates && !island->job;
		} else if (worth == EXPIRES && island->hold_id) {
			island->is_surplus = !c->share.max; /* Others may serve, but none of them these weights. */
		} else if (worth >= EXPIRES) {
			island->is_surplus = roll->serving + stopgaps++ >= need;
		} else {
			if (worth == HAS_HOLD)
				island->is_surplus = !c->share.max;
			else
				island->is_surplus = roll->kept >= (worth == SERVES ? most_that_may_serve(c) : need);
			roll->kept += !island->is_surplus;
			roll->serving += !island->is_surplus && gw_fleet_serves(island);
		}
		if (island->job == GW_FLEET_NO_JOB || island->job == GW_FLEET_JOB_FAILED)
			continue;
		roll->jobs++;
		roll->going += island->is_surplus || worth == IS_LOST;
	}
}

/* Islands that began together end together, and their successors can start only then. So half of them go early, as late
 * as still lets their successors serve before the others end. That staggers the cluster for good. */
static void stagger(const struct gw_fleet *f, const struct gw_fleet_cluster *c, const struct roll *roll,
		    uint32_t lacking)
{
	const uint64_t start_ns = gw_fleet_start_ns(f, c);
	uint64_t first_ns = UINT64_MAX, last_ns = 0;
	uint32_t expiring = 0;

	for (uint32_t i = 0; i < roll->n; i++) {
		const struct gw_fleet_island *island = roll->islands[i];

		if (worth_of(island) >= IS_STUCK)
			continue;
		if (worth_of(island) != EXPIRES)
			return;
		first_ns = gw_min_u64(first_ns, island->deadline_ns);
		last_ns = gw_max_u64(last_ns, island->deadline_ns);
		expiring++;
	}
	if (roll->going || last_ns >= first_ns + start_ns || f->now_ns + start_ns >= last_ns)
		return;
	lacking = (uint32_t)gw_min_u64(lacking, expiring / 2);
	for (uint32_t i = roll->n; i-- && lacking;) {
		struct gw_fleet_island *island = roll->islands[i];

		if (worth_of(island) == EXPIRES && !island->hold_id) {
			island->is_surplus = 1;
			lacking--;
		}
	}
}

/* At its maximum, a cluster has no room for replacements beside the islands that they replace. A stuck one then goes
 * after twice its time, which counts from its last work, since a download would have to begin again. */
static void make_room(const struct gw_fleet *f, const struct gw_fleet_cluster *c, const struct roll *roll,
		      uint32_t lacking)
{
	for (uint32_t i = roll->n; i-- && lacking;) {
		struct gw_fleet_island *island = roll->islands[i];

		if (island->is_surplus || worth_of(island) != IS_STUCK ||
		    f->now_ns <= gw_fleet_last_work_ns(f, island) + 2 * gw_fleet_patience_ns(f, island))
			continue;
		island->is_surplus = 1;
		lacking--;
	}
	stagger(f, c, roll, lacking);
}

static void plan_jobs(const struct gw_fleet *f, struct gw_fleet_cluster *c, const struct roll *roll)
{
	const uint32_t missing = c->share.part - (uint32_t)gw_min_u64(roll->kept, c->share.part);
	const uint32_t room = c->share.max - (uint32_t)gw_min_u64(roll->jobs, c->share.max);

	c->start = (uint32_t)gw_min_u64(missing, room);
	c->islands = c->replicas = c->share.part;
	if (missing > room + roll->going)
		make_room(f, c, roll, missing - room - roll->going);
}

/* A StatefulSet replaces no pod that is stuck, so it needs a further one for each. A pod may also never appear, because
 * its node hangs or because the autoscaler ignores changes of up to a tenth. Asking for more than that helps both. */
static uint64_t count_replicas(const struct gw_fleet *f, struct gw_fleet_cluster *c)
{
	uint64_t replicas = c->share.part, present = 0;

	for (uint32_t i = 0; i < f->island_n; i++) {
		const struct gw_fleet_island *island = f->islands[i];

		if (island->cluster != c || gw_fleet_ordinal(island->name) >= replicas)
			continue;
		present++;
		replicas += island->phase == GW_FLEET_STUCK;
	}
	if (present >= replicas)
		c->absent_ns = 0;
	else if (!c->absent_ns || present != c->present)
		c->absent_ns = f->now_ns;
	c->present = present;
	if (c->absent_ns && f->now_ns > c->absent_ns + gw_fleet_overdue_ns(f))
		replicas += replicas / 10 + 1;
	return replicas;
}

/* A scaler that only sets a number removes the highest-numbered islands. The number therefore stays high enough for
 * every island that is needed or has requests that cannot move, and leaves room beside those that are stuck. */
static void plan_numbers(const struct gw_fleet *f, struct gw_fleet_cluster *c, const struct roll *roll)
{
	uint64_t islands = gw_max_u64(c->share.part, roll->kept), replicas, spare = 0, last_to_stay = 0;
	int is_draining = 0;

	for (uint32_t i = f->island_n; i--;) {
		struct gw_fleet_island *island = f->islands[i];

		if (island->cluster != c || worth_of(island) == IS_LOST)
			continue;
		if (!island->is_surplus)
			island->cleared_ns = 0;
		else if (!island->cleared_ns && !is_draining && is_clear(f, island))
			island->cleared_ns = f->now_ns;
		/* The scaler starts an island for a hold only if the number also covers those that are not needed. */
		is_draining |= island->is_surplus && (c->unplaced || !is_clear(f, island));
		spare += island->is_surplus && c->unplaced;
		islands += island->is_surplus ? is_draining != 0 : worth_of(island) == IS_STUCK;
		if (gw_fleet_ordinal(island->name) == UINT64_MAX)
			continue;
		if (island->is_surplus ? !is_clear(f, island) : island->hold_id || island->is_in_service)
			last_to_stay = gw_max_u64(last_to_stay, gw_fleet_ordinal(island->name) + 1);
	}
	replicas = count_replicas(f, c) + spare;
	c->start = 0;
	c->islands = (uint32_t)gw_min_u64(islands, c->share.max);
	c->replicas = (uint32_t)gw_min_u64(gw_max_u64(replicas, last_to_stay), c->share.max);
}

static void plan_cluster(struct gw_fleet *f, struct gw_fleet_cluster *c)
{
	struct gw_fleet_island *islands[GW_FLEET_ISLANDS_MAX];
	struct roll roll = {.islands = islands};

	for (uint32_t i = 0; i < f->island_n; i++)
		if (f->islands[i]->cluster == c)
			islands[roll.n++] = f->islands[i];
	qsort((void *)islands, roll.n, sizeof(struct gw_fleet_island *), by_worth);
	choose_who_stays(c, &roll);
	if (c->listed_ns)
		plan_jobs(f, c, &roll);
	else
		plan_numbers(f, c, &roll);
	assert(!c->start || roll.jobs + c->start <= c->share.max);
}

/* --- all of them --- */

void gw_fleet_plan(struct gw_fleet *f)
{
	for (uint32_t i = 0; i < f->island_n; i++) {
		if (gw_fleet_is_scaled(f->islands[i]))
			judge_expiry(f, f->islands[i]);
		else
			f->islands[i]->is_surplus = 0;
	}
	gw_fleet_divide_demand(f);
	/* A pool that has just started is still finding its islands. */
	for (uint32_t i = 0; i < f->cluster_n && !gw_demand_is_warming_up(&f->demand); i++)
		if (f->clusters[i]->asked_ns)
			plan_cluster(f, f->clusters[i]);
	gw_fleet_decide_departures(f);
	gw_fleet_watch_supply(f);
}

void gw_fleet_release_cleared(struct gw_fleet *f, const struct gw_fleet_cluster *c)
{
	for (uint32_t i = 0; i < f->island_n; i++) {
		struct gw_fleet_island *island = f->islands[i];

		if (island->cluster == c && island->job && island->is_surplus && is_clear(f, island)) {
			gw_fleet_set_departure(f, island, GW_DEPARTURE_RELEASED);
			f->changes++;
		}
	}
}

int gw_fleet_must_stop(const struct gw_fleet_island *island)
{
	return island->departure == GW_DEPARTURE_RELEASED &&
	       (island->job == GW_FLEET_JOB_QUEUED || island->job == GW_FLEET_JOB_RUNNING);
}
