/*
 * Tiles that the devices decode which hold them, thousands at a time, before staging comes to them: a device is slow with one
 * and fast with many. Part of stage.c.
 *
 * Left out are tiles that no device holds whole, that lie by a layout, whose coding depends on another tensor, or that a
 * staged list touches; and what a device fails with. Those are decoded from gathered bits.
 */
#ifndef GW_ENGINE_STAGE_AHEAD_H
#define GW_ENGINE_STAGE_AHEAD_H

#include "engine/overlay.h"
#include "engine/stage.h"

struct gw_ahead;

/* *out is NULL where no device of the ranks decodes. over: one a rank, or NULL. */
int gw_ahead_new(struct gw_ahead **out, const struct gw_stage *s, const struct gw_overlay *over);
void gw_ahead_free(struct gw_ahead *a);
/* Whether asking for a tile of t would decode the next tensors, which frees all changes that were returned before. */
int gw_ahead_replaces(const struct gw_ahead *a, const struct gw_plan_tensor *t);
/* The changes of a tile; or NULL, as where a is. Tensors of the plan are asked for in order, and tiles rising. */
const struct gw_tile_changes *gw_ahead_tile(struct gw_ahead *a, const struct gw_plan_tensor *t, uint32_t tile);

#endif
