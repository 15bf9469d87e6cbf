/*
 * Tiles that are decoded thousands at a time, before staging comes to them: a device is slow with one and fast with many.
 * Part of stage.c. A lot has whole tensors, and fills half or three quarters of GW_DEV_BATCH_BYTES for each device.
 *
 * Two lots take turns: while the devices decode one, the host checks the other's answers, stages it, and prepares the next in
 * its place. A round then costs about the longer of the two sides, and not their sum.
 *
 * Left out are all tiles if nobody knows what memory holds, and otherwise whole tensors, tiles that fail, and tiles in host memory unless others depend on them. While a list is staged,
 * so are tensors whose windows cut elements into different parts. All those are decoded from gathered bits, one at a time.
 */
#ifndef GW_ENGINE_STAGE_AHEAD_H
#define GW_ENGINE_STAGE_AHEAD_H

#include "engine/overlay.h"
#include "engine/stage_tile.h"

struct gw_ahead;

/* What is done with the tensors once their tiles are decoded. An error of either function ends gw_ahead_run. */
struct gw_ahead_user {
	void *ctx;
	/* Takes the next tensor. `ready` is NULL, or has the changes of all tiles, where `at` is NULL unless a tile was decoded.
	 * For a tensor that the patch leaves alone, it is one empty set for all tiles, if they need not be read. `hot` is NULL
	 * unless it is known. */
	int (*take)(void *ctx, const struct gw_plan_tensor *t, const struct gw_hot *hot, const struct gw_ready_tile *ready);
	/* After this, what `take` was given is gone. */
	int (*flush)(void *ctx);
};

/* over: one a rank, or NULL. `named` has the patch's tensor for each of the plan's, and `held` is its inverse; both are read
 * from the first round on. *out is to be freed after an error too. */
int gw_ahead_new(struct gw_ahead **out, const struct gw_stage *s, struct gw_ahead_user user, const struct gw_overlay *over,
		 const struct gw_patch_tensor *const *named, const struct gw_plan_tensor *const *held);
void gw_ahead_free(struct gw_ahead *a, int has_failed);
/* Whether all devices still keep changes, as far as that is known. */
int gw_ahead_keeps(const struct gw_ahead *a);
/* What a lot holds for all devices together. It is 0 without devices. */
uint64_t gw_ahead_lot_bytes(const struct gw_ahead *a);
/* Returns the name of what that rank's device has kept, or 0. */
uint32_t gw_ahead_kept_name(const struct gw_ahead *a, uint32_t rank);
/* Hands these tensors to the user, in order. Only they and their companions are read. */
int gw_ahead_run(struct gw_ahead *a, const struct gw_plan_tensor *const *round, size_t n);

#endif
