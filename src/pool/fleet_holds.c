/*
 * Holds (proto/POOL.md, "Holds"). A hold is a wish for a run, a version and a precision, which is placed on islands
 * whenever it has too few. An island keeps its order by itself, and reports what has become of it.
 */
#include <assert.h>
#include <string.h>

#include "base/num.h"
#include "pool/fleet_inside.h"

struct gw_fleet_hold *gw_fleet_find_hold(struct gw_fleet *f, uint32_t id)
{
	for (struct gw_fleet_hold *h = f->holds; id && h < f->holds + f->hold_n; h++)
		if (h->id == id)
			return h;
	return NULL;
}

void gw_fleet_note_holds(struct gw_fleet *f)
{
	f->changes++;
	gw_routing_set_holds(f->routing, f->holds, f->hold_n);
}

int gw_fleet_hold_needs_islands(const struct gw_fleet_hold *h)
{
	return h->is_reached || h->is_due;
}

int gw_fleet_keeps_hold(const struct gw_fleet *f, const struct gw_fleet_island *island)
{
	if (island->phase == GW_FLEET_STUCK || island->phase == GW_FLEET_LEAVING || island->is_expiring)
		return 0;
	return island->gates || f->now_ns < island->awaited_ns;
}

uint32_t gw_fleet_count_placed(const struct gw_fleet *f, const struct gw_fleet_hold *h)
{
	uint32_t n = 0;

	for (uint32_t i = 0; i < f->island_n; i++)
		n += f->islands[i]->hold_id == h->id && gw_fleet_keeps_hold(f, f->islands[i]);
	return n;
}

uint32_t gw_fleet_count_missing(const struct gw_fleet *f, const struct gw_fleet_hold *h)
{
	if (h->is_exhausted || h->is_foreign)
		return 0;
	return h->islands - (uint32_t)gw_min_u64(gw_fleet_count_placed(f, h), h->islands);
}

void gw_fleet_note_missed_holds(struct gw_fleet *f, const struct gw_fleet_island *island)
{
	for (struct gw_fleet_hold *h = f->holds; h < f->holds + f->hold_n; h++)
		if (island->precision == h->precision || (island->cluster && island->cluster->unplaced))
			h->failures += gw_fleet_hold_needs_islands(h) && gw_fleet_count_missing(f, h);
}

struct gw_fleet_hold *gw_fleet_add_hold(struct gw_fleet *f, const uint8_t run[16], uint64_t version, unsigned precision)
{
	struct gw_fleet_hold *h;

	for (h = f->holds; h < f->holds + f->hold_n; h++)
		if (h->version == version && h->precision == precision && gw_is_same_job(h->run, run))
			return h;
	if (f->hold_n == GW_ROUTING_HOLDS_MAX)
		return NULL;
	f->hold_n++;
	*h = (struct gw_fleet_hold){.id = ++f->hold_ids, .version = version, .precision = precision, .is_foreign = 1};
	memcpy(h->run, run, sizeof h->run);
	gw_fleet_note_holds(f);
	return h;
}

void gw_fleet_expect_hold(struct gw_fleet *f, const uint8_t run[16], uint64_t version, unsigned precision)
{
	struct gw_fleet_hold *h;

	for (h = f->holds; h < f->holds + f->hold_n; h++)
		if (h->version == version && h->precision == precision)
			return;
	h = gw_fleet_add_hold(f, run, version, precision);
	if (h)
		h->until_ns = f->now_ns + f->cfg.island_wait_ns + REDIAL_NS;
}

/* --- orders --- */

void gw_fleet_give_order(struct gw_fleet *f, struct gw_fleet_island *island, const struct gw_fleet_hold *h)
{
	assert(!h || h->precision == island->precision);
	island->hold_id = h ? h->id : 0;
	island->order_serial = gw_max_u64(f->now_ns + f->wall_offset_ns, island->order_serial + 1);
	f->changes++;
}

void gw_fleet_free_holders(struct gw_fleet *f, const struct gw_fleet_hold *h)
{
	for (uint32_t i = 0; i < f->island_n; i++)
		if (f->islands[i]->hold_id == h->id)
			gw_fleet_give_order(f, f->islands[i], NULL);
	f->changes++;
}

/* The table forgets an island that is away for long, and with it the order that ends its hold. */
static void note_release(struct gw_fleet *f, uint64_t version)
{
	uint32_t n = 0;

	for (uint32_t i = 0; version != GW_WANT_ANY && i < f->release_n; i++)
		if (f->releases[i].version != version)
			f->releases[n++] = f->releases[i];
	if (n == GW_FLEET_RELEASES_MAX) /* The oldest that stays then stands for the one that is dropped. */
		f->releases[--n - 1].version = GW_WANT_ANY;
	memmove(f->releases + 1, f->releases, n * sizeof f->releases[0]);
	f->releases[0] = (struct gw_fleet_release){version, f->now_ns + f->wall_offset_ns};
	f->release_n = n + 1;
	f->changes++;
}

static bool was_released(const struct gw_fleet *f, const struct gw_m_island_hold *order)
{
	for (const struct gw_fleet_release *r = f->releases; r < f->releases + f->release_n; r++)
		if ((r->version == GW_WANT_ANY || r->version == order->version) && order->serial <= r->serial)
			return true;
	return false;
}

void gw_fleet_end_hold(struct gw_fleet *f, struct gw_fleet_hold *h)
{
	if (!h->is_foreign) /* A foreign one also ends when its islands are only away. */
		note_release(f, h->version);
	gw_fleet_free_holders(f, h);
	memmove(h, h + 1, (size_t)(f->holds + --f->hold_n - h) * sizeof *h);
	gw_fleet_note_holds(f);
}

void gw_fleet_release_holds(struct gw_fleet *f, uint64_t version)
{
	for (uint32_t i = f->hold_n; i--;)
		if (version == GW_WANT_ANY || f->holds[i].version == version)
			gw_fleet_end_hold(f, &f->holds[i]);
	note_release(f, version);
}

/* The last bytes of a run differ between precisions, so an order takes them from what the island itself has said. */
static const uint8_t *own_run(const struct gw_target *g, const struct gw_fleet_hold *h)
{
	const struct gw_admit_rules *r = &g->rules;

	if (r->any_newest && gw_is_same_job(r->newest_run, h->run))
		return r->newest_run;
	return gw_is_same_job(r->run, h->run) ? r->run : NULL;
}

int gw_fleet_take_order(struct gw_fleet *f, struct gw_target *g, struct gw_m_island_hold *order)
{
	const struct gw_fleet_hold *h = gw_fleet_find_hold(f, g->island->hold_id);
	const uint8_t *run = h ? own_run(g, h) : g->hold.run;

	if (!run || gw_max_u64(g->hold.serial, g->sent_serial) >= g->island->order_serial)
		return 0;
	*order = (struct gw_m_island_hold){.serial = g->island->order_serial, .version = g->hold.version};
	memcpy(order->run, run, sizeof order->run);
	if (h) {
		order->version = h->version;
		order->left_ns = h->until_ns - gw_min_u64(h->until_ns, f->now_ns);
	}
	g->sent_serial = order->serial;
	return 1;
}

uint64_t gw_fleet_position(const struct gw_target *g)
{
	return g->rules.changing ? g->rules.to : g->rules.served;
}

int gw_fleet_has_passed(const struct gw_target *g, const uint8_t run[16], uint64_t version)
{
	const struct gw_admit_rules *r = &g->rules;

	return r->takes_requests && gw_is_same_job(r->changing ? r->to_run : r->run, run) &&
	       gw_fleet_position(g) > version;
}

/* An order may cross with the commit of a later version, whose outcome then decides whether the island must go back. */
static int is_passing(const struct gw_target *g, const struct gw_fleet_hold *h)
{
	return gw_fleet_has_passed(g, h->run, h->version) && g->rules.served <= h->version;
}

int gw_fleet_awaits_confirmation(struct gw_fleet *f, uint32_t id)
{
	const struct gw_fleet_hold *h = gw_fleet_find_hold(f, id);

	for (uint32_t i = 0; i < f->island_n; i++) {
		const struct gw_fleet_island *island = f->islands[i];

		for (const struct gw_target *g = island->hold_id == id ? island->gates : NULL; g; g = g->next)
			if (g->hold.serial < island->order_serial || (h && is_passing(g, h)))
				return 1;
	}
	return 0;
}

/* --- what the islands report --- */

static const struct gw_target *latest_reporter(const struct gw_fleet_island *island)
{
	const struct gw_target *latest = island->gates;

	for (const struct gw_target *g = island->gates; g; g = g->next)
		if (g->hold.serial > latest->hold.serial || (g->hold.serial == latest->hold.serial && !g->hold.left_ns))
			latest = g;
	return latest;
}

static void take_report(struct gw_fleet *f, struct gw_fleet_island *island, const struct gw_target *g)
{
	struct gw_fleet_hold *h = gw_fleet_find_hold(f, island->hold_id);
	const int is_from_elsewhere = g->hold.serial > island->order_serial, is_new_island = !island->order_serial;

	island->order_serial = g->hold.serial;
	if (g->hold.left_ns && is_new_island && was_released(f, &g->hold)) {
		gw_fleet_give_order(f, island, NULL);
		return;
	}
	if (g->hold.left_ns && (is_from_elsewhere || h)) {
		h = is_from_elsewhere ? gw_fleet_add_hold(f, g->hold.run, g->hold.version, island->precision) : h;
		island->hold_id = h ? h->id : 0;
		if (h && h->is_foreign)
			h->until_ns = f->now_ns + g->hold.left_ns;
		else if (h && is_from_elsewhere && !is_new_island)
			h->until_ns = gw_max_u64(h->until_ns, f->now_ns + g->hold.left_ns);
		else if (h && is_from_elsewhere) /* The hold may have been renewed while the island was away. */
			gw_fleet_give_order(f, island, h);
		return;
	}
	if (!h)
		return;
	island->hold_id = 0;
	island->failed_hold_id = h->id;
	f->changes++;
	if (is_from_elsewhere) /* Another pool has released it. */
		gw_fleet_end_hold(f, h);
}

void gw_fleet_route_holds(struct gw_fleet *f)
{
	for (uint32_t i = 0; i < f->island_n; i++) {
		const struct gw_fleet_hold *h = gw_fleet_find_hold(f, f->islands[i]->hold_id);

		for (struct gw_target *g = f->islands[i]->gates; g; g = g->next) {
			const int has_it = h && g->hold.left_ns && g->hold.version == h->version &&
					   gw_is_same_job(g->hold.run, h->run);

			gw_routing_hold(f->routing, g, has_it ? h->id : 0);
		}
	}
}

void gw_fleet_follow_holds(struct gw_fleet *f)
{
	for (uint32_t i = f->hold_n; i--;)
		if (f->now_ns >= f->holds[i].until_ns)
			gw_fleet_end_hold(f, &f->holds[i]);
	for (uint32_t i = 0; i < f->island_n; i++) {
		const struct gw_target *g = latest_reporter(f->islands[i]);

		if (g && g->hold.serial >= f->islands[i]->order_serial)
			take_report(f, f->islands[i], g);
	}
	gw_fleet_route_holds(f);
}

/* A hold that no island has reached is for a version that is still to come, and so is now for the new run's. */
void gw_fleet_carry_holds_over(struct gw_fleet *f)
{
	for (struct gw_fleet_hold *h = f->holds; h < f->holds + f->hold_n; h++) {
		const uint32_t earlier_id = h->id;

		if (h->is_reached || h->is_foreign || gw_is_same_job(h->run, f->newest_run))
			continue;
		memcpy(h->run, f->newest_run, sizeof h->run);
		h->id = ++f->hold_ids;
		h->failures = 0;
		h->is_due = 0;
		h->is_left_out = false;
		h->loss = NULL;
		gw_fleet_note_holds(f);
		for (uint32_t i = 0; i < f->island_n; i++)
			if (f->islands[i]->hold_id == earlier_id)
				gw_fleet_give_order(f, f->islands[i], h);
	}
}
