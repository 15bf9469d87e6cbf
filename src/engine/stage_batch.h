/*
 * Runs the tiles of staging on the pool, in batches that span tensors. Part of stage.c.
 *
 * A task decodes a few consecutive tiles and encodes their records as one fragment for each rank's list. The caller
 * only assigns each fragment its place, and a second round copies them there. The lists do not depend on the pool's
 * width.
 */
#ifndef GW_ENGINE_STAGE_BATCH_H
#define GW_ENGINE_STAGE_BATCH_H

#include "engine/stage_tile.h"

struct gw_stage_batch;

/* `lists` has a builder for each rank. Any call below may run the batch. An error may therefore be about an earlier
 * tensor, which *no then names. After an error, the batch can only be freed. */
int gw_stage_batch_new(struct gw_stage_batch **out, struct gw_stage *s, struct gw_list_build *const *lists,
		       struct gw_refusal *no);
void gw_stage_batch_free(struct gw_stage_batch *b);

/* `common` has the fields that all tiles of the tensor share, but its `ready` is NULL or an array for all tiles, as
 * gw_ahead_enter sets it. Without `hot`, the batch decodes the companion. For a WHOLE tensor, `tiling` gives only the
 * number of chunks. */
int gw_stage_batch_add(struct gw_stage_batch *b, const struct gw_stage_tile *common,
		       const struct gw_plan_tensor *companion, const struct gw_tiling *tiling);

/* Runs all that was added, and checks the tensors' fingerprints. */
int gw_stage_batch_flush(struct gw_stage_batch *b);

#endif
