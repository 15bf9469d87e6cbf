/*
 * Decodes many tiles at once with few waits for the devices. Part of stage_ahead.c.
 *
 * A tile that lies on one device is decoded there, and the device keeps its changes or returns them. The bits of the
 * others, and of those that a device gives up on, are read in batches and decoded on the host. A tile that fails there
 * too is left undecoded, so that the ordinary path finds out why. Of the tiles in host memory, only companions are
 * decoded here.
 */
#ifndef GW_ENGINE_STAGE_LOT_H
#define GW_ENGINE_STAGE_LOT_H

#include "engine/tile_request.h"

struct gw_lot_tensor {
	struct gw_stage_tile common;
	int is_companion;
	int may_be_kept; /* The batch will check its sums, and no other tensor shares its memory. */
	/* The rest are results, which last until gw_lot_forget. */
	struct gw_hot *hot;	       /* what changes, if it is a companion */
	struct gw_ready_tile *changes; /* for each tile; or NULL */
	_Atomic uint32_t decoded_count;
	size_t first_job;
	uint32_t copies_max;
};

/* It keeps its memory from one call to the next. The calling thread does no work for single tiles, of which there are
 * millions. */
struct gw_lot;

/* `devices` has one entry for each rank, and may be shared with another lot. */
int gw_lot_new(struct gw_lot **out, const struct gw_stage *s, struct gw_tile_device *devices);
void gw_lot_free(struct gw_lot *l);

/*
 * Decoding takes turns. The first two functions do the host's work until it needs the devices, and return whether it
 * does. In that case the caller calls gw_lot_ask for every rank, on any threads, and then gw_lot_resume. The array of
 * tensors must last until the end. gw_lot_ask does not use the stage's pool, so another lot can use it meanwhile.
 */
int gw_lot_begin(struct gw_lot *l, struct gw_lot_tensor *const *tensors, size_t count);
int gw_lot_resume(struct gw_lot *l);
void gw_lot_ask(struct gw_lot *l, uint32_t rank);
void gw_lot_forget(struct gw_lot *l);

#endif
