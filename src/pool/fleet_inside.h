/* What the files of the table share. fleet.c runs the rules of the others in their order. */
#ifndef GW_POOL_FLEET_INSIDE_H
#define GW_POOL_FLEET_INSIDE_H

#include "pool/fleet.h"

#define SECOND_NS UINT64_C(1000000000)
#define REDIAL_NS (20 * SECOND_NS) /* An island's next dial may take 16 s. */

static inline int gw_fleet_serves(const struct gw_fleet_island *island)
{
	return island->phase == GW_FLEET_SERVING || island->phase == GW_FLEET_HELD;
}

/* Whether a scaler can be asked for the island's cluster. */
static inline int gw_fleet_is_scaled(const struct gw_fleet_island *island)
{
	return island->cluster && island->cluster->asked_ns;
}

/* How long an island outlives its gates. A daemon that restarts is back much sooner. */
static inline uint64_t gw_fleet_absence_ns(const struct gw_fleet *f)
{
	return f->cfg.minute_ns + f->cfg.island_wait_ns + REDIAL_NS;
}

/* From the request for an island until it serves. */
static inline uint64_t gw_fleet_start_ns(const struct gw_fleet *f, const struct gw_fleet_cluster *c)
{
	return c && c->boot_ns ? c->queue_ns + c->boot_ns : (uint64_t)(f->demand.start_s * 1e9);
}

/* An island that has been asked for so long ago is not simply slow. */
static inline uint64_t gw_fleet_overdue_ns(const struct gw_fleet *f)
{
	return gw_fleet_start_ns(f, NULL) * 3 / 2 + 2 * f->cfg.minute_ns;
}

/* fleet_islands.c */
struct gw_fleet_island *gw_fleet_find_island(const struct gw_fleet *f, const char *name);
/* Returns the island of that name, which may be new, or NULL if there is no room. */
struct gw_fleet_island *gw_fleet_add_island(struct gw_fleet *f, const char *name);
void gw_fleet_remove_island(struct gw_fleet *f, uint32_t index);
/* Returns the number after the last '-' of the name, or UINT64_MAX. */
uint64_t gw_fleet_ordinal(const char *name);
/* Returns the cluster of that name, which may be new, or NULL if there is no room. */
struct gw_fleet_cluster *gw_fleet_add_cluster(struct gw_fleet *f, const char *name);

/* fleet_nodes.c */
void gw_fleet_blame_node(struct gw_fleet *f, const struct gw_fleet_island *island);
void gw_fleet_absolve_node(struct gw_fleet *f, const struct gw_fleet_island *island);
void gw_fleet_review_nodes(struct gw_fleet *f, struct gw_fleet_cluster *c);

/* fleet_state.c */
/* Sets the island's phase and what it serves. */
void gw_fleet_judge_island(struct gw_fleet *f, struct gw_fleet_island *island);
/* Decides which of the islands that could stay are being sent away. */
void gw_fleet_decide_departures(struct gw_fleet *f);
void gw_fleet_set_departure(struct gw_fleet *f, struct gw_fleet_island *island, enum gw_departure departure);
/* How long the island may go without progress. */
uint64_t gw_fleet_patience_ns(const struct gw_fleet *f, const struct gw_fleet_island *island);
/* When it last made progress, or its download or checkpoint did. */
uint64_t gw_fleet_last_work_ns(const struct gw_fleet *f, const struct gw_fleet_island *island);

/* fleet_work.c */
void gw_fleet_count_tokens(struct gw_fleet *f);

/* fleet_scalers.c */
void gw_fleet_review_scalers(struct gw_fleet *f);

/* fleet_shares.c */
void gw_fleet_divide_demand(struct gw_fleet *f);
void gw_fleet_watch_supply(struct gw_fleet *f);

/* fleet_plan.c */
void gw_fleet_plan(struct gw_fleet *f);
/* Releases those of its dismissed islands whose end would lose no request. */
void gw_fleet_release_cleared(struct gw_fleet *f, const struct gw_fleet_cluster *c);

/* fleet_holds.c */
/* Takes what the gates have reported, and tells the routing. */
void gw_fleet_follow_holds(struct gw_fleet *f);
/* Call it when a hold has been added, removed, moved to another run, lost or regained. */
void gw_fleet_note_holds(struct gw_fleet *f);
/* Tells the routing which gates have confirmed their hold. */
void gw_fleet_route_holds(struct gw_fleet *f);
/* Returns the hold of those weights, which is foreign if it is new, or NULL if there are too many. */
struct gw_fleet_hold *gw_fleet_add_hold(struct gw_fleet *f, const uint8_t run[16], uint64_t version,
					unsigned precision);
void gw_fleet_free_holders(struct gw_fleet *f, const struct gw_fleet_hold *h);
void gw_fleet_end_hold(struct gw_fleet *f, struct gw_fleet_hold *h);
/* Of two orders, an island follows the later one. Without a hold, this one ends the last. */
void gw_fleet_give_order(struct gw_fleet *f, struct gw_fleet_island *island, const struct gw_fleet_hold *h);
/* The lowest version at which the gate can still stop. */
uint64_t gw_fleet_position(const struct gw_target *g);
int gw_fleet_has_passed(const struct gw_target *g, const uint8_t run[16], uint64_t version);
/* A new run has begun. */
void gw_fleet_carry_holds_over(struct gw_fleet *f);
/* Whether the island's hold, if it has one, can rely on it. */
int gw_fleet_keeps_hold(const struct gw_fleet *f, const struct gw_fleet_island *island);
/* Counts the islands that the hold lacks, and may yet get. */
uint32_t gw_fleet_count_missing(const struct gw_fleet *f, const struct gw_fleet_hold *h);
/* A new island has begun to serve without a hold, so it has failed those that it was started for. */
void gw_fleet_note_missed_holds(struct gw_fleet *f, const struct gw_fleet_island *island);
/* Whether the hold takes its islands from the trainer, now or before a further one could start. */
int gw_fleet_hold_needs_islands(const struct gw_fleet_hold *h);

/* fleet_placement.c */
void gw_fleet_place_holds(struct gw_fleet *f);

#endif
