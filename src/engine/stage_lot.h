/*
 * Decodes many tiles at once with few waits for the devices. Part of stage_ahead.c.
 *
 * A tile that lies on one device is decoded there, and only its changes come to the host. The bits of the others, and
 * of those that a device gives up on, are read in batches and decoded on the host. A tile that fails there too is left
 * undecoded, so that the ordinary path finds out why.
 */
#ifndef GW_ENGINE_STAGE_LOT_H
#define GW_ENGINE_STAGE_LOT_H

#include "engine/stage_tile.h"

struct gw_lot_tile {
	struct gw_stage_tile tile; /* given */
	struct gw_hot *hot;	   /* given: gets the changes if the tensor is a companion; or NULL */
	int is_decoded;
	struct gw_tile_changes changes;
	void *block; /* holds them, and is the caller's to free */
};

void gw_lot_decode(const struct gw_stage *s, struct gw_lot_tile *const *tiles, size_t n);

#endif
