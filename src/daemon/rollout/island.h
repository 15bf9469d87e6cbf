/*
 * What this host does with versions that are whole in its store: an anchor becomes a checkpoint folder that an engine can start
 * from, a transition goes into the memory of the attached engines, staged until the island flips to it; and what it says about itself
 * for the health query. The folders: daemon/rollout/upkeep.h. When the hosts of the island commit, and whose engine may compute:
 * island/flip.h, which the node steps.
 */
#ifndef GW_DAEMON_ISLAND_H
#define GW_DAEMON_ISLAND_H

#include "base/err.h"
#include "wire/step.h"

struct gw_core;
struct gw_engines;
struct gw_gates;
struct gw_island;

int gw_island_new(struct gw_island **out, struct gw_core *core, struct gw_diag *why);
/* Before the node starts: an engine that it does not know yet may compute. */
void gw_island_begin(struct gw_island *i);
/* Lets the engine go; before the workers end. */
void gw_island_stop(struct gw_island *i);
void gw_island_free(struct gw_island *i);
struct gw_engines *gw_island_engines(struct gw_island *i);
/* NULL where none is configured. */
struct gw_gates *gw_island_gates(struct gw_island *i);

/* The action PATH. */
void gw_island_path(struct gw_island *i, const struct gw_digest *object, uint64_t version);
/* The action FLIP. */
void gw_island_flip(struct gw_island *i, const struct gw_flip_action *a);
/* After each step of the node: gates are told of versions that were not known before, and get ready for what is staged once the others of
 * the island have it. */
void gw_island_newest(struct gw_island *i);
/* Brings the node's record of this host up to date. */
void gw_island_report(struct gw_island *i);

#endif
