/* Which islands get a hold: when it is asked for, and again when one of them has gone. */
#include <inttypes.h>
#include <string.h>

#include "base/num.h"
#include "pool/fleet_inside.h"

#define ANY GW_WANT_ANY

enum { TRIES = 2 }; /* Each costs the start of an island. */

/* --- candidates --- */

static int has_passed(const struct gw_fleet_island *island, const struct gw_fleet_hold *h)
{
	for (const struct gw_target *g = island->gates; g; g = g->next)
		if (gw_fleet_has_passed(g, h->run, h->version))
			return 1;
	return island->has_served && gw_is_same_job(island->run, h->run) && island->version > h->version;
}

/* Only the island knows whether it can load a version that it has passed. If it cannot, it drops the hold at once. */
static int can_take(const struct gw_fleet_island *island, const struct gw_fleet_hold *h)
{
	if (island->hold_id || !island->gates || island->precision != h->precision)
		return 0;
	if (island->phase == GW_FLEET_STUCK || island->phase == GW_FLEET_LEAVING ||
	    (island->is_expiring && !island->is_in_service))
		return 0;
	if (h->id && island->failed_hold_id == h->id)
		return 0;
	for (const struct gw_target *g = island->gates; g; g = g->next)
		if (!g->rules.any_newest || !gw_is_same_job(g->rules.newest_run, h->run))
			return 0;
	return 1;
}

/* Going back costs a reload, so that comes last. Otherwise those that serve come first. */
static int preference(const struct gw_fleet_island *island, const struct gw_fleet_hold *h)
{
	return 2 * !has_passed(island, h) + (island->is_in_service != 0);
}

/* Among equals it takes the first by name, since some schedulers can remove only the last ones. */
static struct gw_fleet_island *best_candidate(const struct gw_fleet *f, const struct gw_fleet_hold *h, int is_expiring)
{
	struct gw_fleet_island *best = NULL;

	for (uint32_t i = 0; i < f->island_n; i++) {
		struct gw_fleet_island *island = f->islands[i];

		if (island->is_expiring == is_expiring && can_take(island, h) &&
		    (!best || preference(island, h) > preference(best, h)))
			best = island;
	}
	return best;
}

/* Counts the islands that have the hold now, whether or not they will stay. */
static uint32_t count_holders(const struct gw_fleet *f, const struct gw_fleet_hold *h)
{
	uint32_t n = 0;

	for (uint32_t i = 0; i < f->island_n; i++)
		n += f->islands[i]->hold_id == h->id && f->islands[i]->gates &&
		     f->islands[i]->phase != GW_FLEET_LEAVING;
	return n;
}

static uint32_t count_free(const struct gw_fleet *f)
{
	uint32_t n = 0;

	for (uint32_t i = 0; i < f->island_n; i++)
		n += f->islands[i]->is_in_service && !f->islands[i]->hold_id;
	return n;
}

static int can_grow(const struct gw_fleet *f)
{
	for (uint32_t i = 0; i < f->cluster_n; i++) {
		const struct gw_fleet_cluster *c = f->clusters[i];
		uint32_t used = 0;

		for (uint32_t k = 0; k < f->island_n; k++)
			used += f->islands[k]->cluster == c &&
				(f->islands[k]->hold_id || gw_fleet_serves(f->islands[k]));
		if (c->asked_ns && used < c->share.max)
			return 1;
	}
	return 0;
}

/* --- keeping a hold placed --- */

static int is_idle(const struct gw_fleet_island *island)
{
	for (const struct gw_target *g = island->gates; g; g = g->next)
		if (g->outstanding)
			return 0;
	return 1;
}

/* Once enough islands serve the weights, any others give them up, but not under a running evaluation. */
static void drop_spares(struct gw_fleet *f, struct gw_fleet_hold *h)
{
	uint32_t serving = 0;

	for (uint32_t i = 0; i < f->island_n; i++) {
		const struct gw_fleet_island *island = f->islands[i];

		serving += island->hold_id == h->id && gw_fleet_keeps_hold(f, island) &&
			   (island->phase == GW_FLEET_HELD || !h->is_reached);
	}
	if (h->is_reached && serving >= h->islands)
		h->failures = 0;
	for (uint32_t i = f->island_n; i-- && serving >= h->islands;) {
		struct gw_fleet_island *island = f->islands[i];
		const int counts = gw_fleet_keeps_hold(f, island) && (island->phase == GW_FLEET_HELD || !h->is_reached);

		if (island->hold_id != h->id || (h->is_reached && !is_idle(island)) ||
		    (counts && serving == h->islands))
			continue;
		gw_fleet_give_order(f, island, NULL);
		serving -= counts != 0;
	}
}

/* The next step may end at once, and the one after it early. Without a known length, so may all. */
static int is_due(const struct gw_fleet *f, const struct gw_fleet_hold *h)
{
	const uint64_t steps = h->version - gw_min_u64(h->version, f->newest + 2);

	return (double)steps * f->demand.step_s * 1e9 <= 1.5 * (double)gw_fleet_start_ns(f, h->cluster);
}

/* Returns how many islands have the hold, whatever their state. */
static uint32_t follow_islands(struct gw_fleet *f, struct gw_fleet_hold *h)
{
	uint32_t n = 0;

	for (uint32_t i = 0; i < f->island_n; i++) {
		const struct gw_fleet_island *island = f->islands[i];

		if (island->hold_id != h->id)
			continue;
		n++;
		h->cluster = island->cluster;
		if (island->phase == GW_FLEET_HELD && !h->is_reached) {
			h->is_reached = 1;
			f->changes++;
		}
	}
	return n;
}

/* Whether islands have tried to go back to the version, and no other is left to try. */
static int has_all_failed(const struct gw_fleet *f, const struct gw_fleet_hold *h)
{
	int any = 0;

	for (uint32_t i = 0; i < f->island_n; i++) {
		if (can_take(f->islands[i], h) || f->islands[i]->hold_id == h->id)
			return 0;
		any |= f->islands[i]->failed_hold_id == h->id && has_passed(f->islands[i], h);
	}
	return any && !can_grow(f);
}

/* The trainer may have skipped the number, or the version's patch may have been lost after an island had applied it. An
 * engine that converts its weights has no list of its own. */
static bool is_left_out(const struct gw_fleet *f, const struct gw_fleet_hold *h)
{
	const struct gw_fleet_versions *v = &f->published[f->published[h->precision].n ? h->precision : 0];
	const struct gw_target *t;
	bool is_in_gap = false;

	for (uint32_t i = 1; i < v->n && gw_is_same_job(v->run, h->run); i++)
		is_in_gap |= v->numbers[i] < h->version && h->version < v->numbers[i - 1];
	for (uint32_t i = 0; is_in_gap && (t = gw_routing_target(f->routing, i)); i++)
		if (t->precision == h->precision && t->rules.served == h->version &&
		    gw_is_same_job(t->rules.run, h->run))
			return false;
	return is_in_gap || h->is_left_out;
}

/* Returns why no island will serve the weights again, or NULL. */
static const char *loss_of(const struct gw_fleet *f, const struct gw_fleet_hold *h)
{
	if (h->is_left_out)
		return "the run has gone on without it";
	if (f->any_newest && !gw_is_same_job(h->run, f->newest_run))
		return "its islands are gone, and no other can load a version of an earlier run";
	if (h->failures >= TRIES)
		return "its islands are gone, and new ones could not load the version";
	if (has_all_failed(f, h))
		return "the islands have passed the version, and none can load it again";
	return NULL;
}

/* Returns 0 if no island can have the hold, or none would be left for training. */
static int place(struct gw_fleet *f, const struct gw_fleet_hold *h, int is_expiring)
{
	struct gw_fleet_island *island = best_candidate(f, h, is_expiring);
	const int is_last = island && count_free(f) == (island->is_in_service != 0);

	if (!island || (is_last && !can_grow(f)))
		return 0;
	/* A lost holder must not stall training. The island that is started in its place can load the version. */
	if (is_last && h->granted && island->is_in_service && has_passed(island, h))
		return 0;
	gw_fleet_give_order(f, island, h);
	return 1;
}

static void keep_placed(struct gw_fleet *f, struct gw_fleet_hold *h, uint32_t islands)
{
	const char *loss = loss_of(f, h);

	if (h->loss != (islands ? NULL : loss))
		gw_fleet_note_holds(f);
	h->loss = islands ? NULL : loss;
	h->is_exhausted = loss != NULL;
	while (gw_fleet_count_missing(f, h) && place(f, h, 0))
		;
	/* An island that expires is better than none, and hands the hold on to its successor. */
	while (!loss && count_holders(f, h) < h->islands && place(f, h, 1))
		;
	drop_spares(f, h);
}

/* Its islands would find that out too, but each only after it has been given the hold. */
static void give_up_if_left_out(struct gw_fleet *f, struct gw_fleet_hold *h)
{
	if (h->is_left_out || !is_left_out(f, h))
		return;
	h->is_left_out = true;
	gw_fleet_free_holders(f, h);
}

void gw_fleet_place_holds(struct gw_fleet *f)
{
	for (uint32_t i = f->hold_n; i--;) {
		struct gw_fleet_hold *h = &f->holds[i];
		uint32_t islands;

		give_up_if_left_out(f, h);
		islands = follow_islands(f, h);
		h->is_due = is_due(f, h);
		if (!h->is_foreign)
			keep_placed(f, h, islands);
		else if (!islands && h->islands)
			gw_fleet_end_hold(f, h);
		else
			h->islands = h->granted = islands;
	}
	gw_fleet_route_holds(f);
}

/* --- calls --- */

struct census {
	uint32_t held, able; /* serving islands that have the hold, and that could take it */
	uint32_t coming;     /* islands that could take it once they have caught up, as after a release */
};

static struct census take_census(const struct gw_fleet *f, const struct gw_fleet_hold *h)
{
	struct census c = {0};

	for (uint32_t i = 0; i < f->island_n; i++) {
		const struct gw_fleet_island *island = f->islands[i];

		c.held += h->id && island->hold_id == h->id && gw_fleet_serves(island);
		c.able += island->is_in_service && can_take(island, h);
		c.coming += (island->phase == GW_FLEET_HELD || island->phase == GW_FLEET_CATCHING_UP) &&
			    can_take(island, h);
	}
	return c;
}

/* The newest version that any island serves, and at least the lowest one that the pool has confirmed. */
static uint64_t newest_served(const struct gw_fleet *f)
{
	const struct gw_routing_promises *promised = gw_routing_promises(f->routing);
	uint64_t newest = gw_is_same_job(promised->floor_run, f->newest_run) ? promised->floor : 0;

	for (uint32_t i = 0; i < f->island_n; i++)
		for (const struct gw_target *g = f->islands[i]->gates; g; g = g->next)
			if (gw_fleet_serves(f->islands[i]) && g->rules.takes_requests &&
			    gw_is_same_job(g->rules.run, f->newest_run))
				newest = gw_max_u64(newest, gw_fleet_position(g));
	return newest;
}

/* Returns the hold that the request renews, or else a draft without an id. A new hold takes the first precision that
 * has enough islands, or else the one that has the most. */
static struct gw_fleet_hold draft_hold(const struct gw_fleet *f, const struct gw_fleet_hold_request *asked,
				       uint64_t version)
{
	const unsigned precisions = asked->precisions ? asked->precisions : ~0u;
	struct gw_fleet_hold draft = {.version = version}, best;
	uint64_t most = 0;

	for (const struct gw_fleet_hold *h = f->holds; h < f->holds + f->hold_n; h++)
		if (h->version == version && precisions >> h->precision & 1)
			return *h;
	memcpy(draft.run, f->newest_run, sizeof draft.run);
	best = draft;
	best.precision = (unsigned)__builtin_ctz(precisions);
	for (; draft.precision < GW_FLEET_PRECISIONS_MAX && most < asked->islands; draft.precision++) {
		const uint32_t able = precisions >> draft.precision & 1 ? take_census(f, &draft).able : 0;

		best = able > most ? draft : best;
		most = gw_max_u64(most, able);
	}
	return best;
}

/* Whether the hold would get its islands, and leave one for training, if `more` islands were in service. */
static int would_suffice(const struct gw_fleet *f, const struct census *c, uint64_t islands, uint32_t more)
{
	return c->held + c->able + more >= islands && (c->held + count_free(f) + more > islands || can_grow(f));
}

static int check_supply(const struct gw_fleet *f, const struct gw_fleet_hold *h, uint64_t islands, struct gw_diag *why)
{
	const struct census c = take_census(f, h);

	if (!gw_is_same_job(h->run, f->newest_run))
		return gw_diag_set(why, GW_EINVAL, "version %" PRIu64 " of an earlier run is held; release it first",
				   h->version);
	if (is_left_out(f, h))
		return gw_diag_set(why, GW_EINVAL,
				   "the run has gone on without version %" PRIu64 ", so no island can load it",
				   h->version);
	if (c.held >= islands || (h->granted >= islands && !h->loss))
		return 0;
	if (!count_free(f) && f->scaler_ns)
		return gw_diag_set(why, GW_EAGAIN, "no island has started that could be held; see godwit health");
	if (would_suffice(f, &c, islands, 0))
		return 0;
	/* A script that evaluates several versions asks for the next hold as soon as it has released the last. */
	if (would_suffice(f, &c, islands, c.coming))
		return gw_diag_set(why, GW_EAGAIN,
				   "an island that the hold needs has not caught up; see godwit health");
	if (c.held + c.able < islands)
		return gw_diag_set(why, GW_EINVAL,
				   "only %u of the %" PRIu64
				   " islands can be held in one precision; any others are not ready, cannot load "
				   "the version, or have another hold or precision",
				   c.held + c.able, islands);
	return gw_diag_set(why, GW_EINVAL, "no island would be left for training; hold fewer, or start another");
}

int gw_fleet_hold(struct gw_fleet *f, const struct gw_fleet_hold_request *asked, uint32_t *id, struct gw_diag *why)
{
	const struct gw_fleet_hold draft =
		draft_hold(f, asked, asked->version == ANY ? newest_served(f) : asked->version);
	const int err = check_supply(f, &draft, asked->islands, why);
	struct gw_fleet_hold *h = err ? NULL : gw_fleet_add_hold(f, draft.run, draft.version, draft.precision);

	if (!h)
		return err ? err : gw_diag_set(why, GW_ELIMIT, "too many versions are held; release one");
	h->is_foreign = 0;
	h->is_reached |= h->version < newest_served(f); /* It names these weights, and not those of a later run. */
	h->failures = 0;
	h->islands = (uint32_t)gw_max_u64(h->islands, asked->islands);
	h->until_ns = f->now_ns + asked->for_ns;
	for (uint32_t i = 0; i < f->island_n; i++)
		if (f->islands[i]->hold_id == h->id)
			gw_fleet_give_order(f, f->islands[i], h);
	*id = h->id;
	f->changes++;
	gw_fleet_place_holds(f);
	return 0;
}

int gw_fleet_grant_hold(struct gw_fleet *f, struct gw_fleet_hold *h, uint64_t islands)
{
	const uint32_t granted = (uint32_t)gw_max_u64(h->granted, gw_min_u64(count_holders(f, h), h->islands));

	h->granted = granted;
	f->changes++;
	if (granted >= islands)
		return 1;
	h->islands = granted;
	if (!granted)
		gw_fleet_end_hold(f, h);
	return 0;
}
