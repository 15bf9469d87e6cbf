/* Describes a tile for a device: where it lies, what is staged over it, and its versions. Part of stage_lot.c. */
#ifndef GW_ENGINE_TILE_JOB_H
#define GW_ENGINE_TILE_JOB_H

#include "base/arena.h"
#include "engine/stage_tile.h"

enum place { NOWHERE, ON_DEVICE, ANSWERED, ON_HOST };

/* Changes that are being collected in one block of memory. */
struct change_block {
	size_t count;
	uint32_t *at;
	uint8_t *old_bits, *new_bits;
};

/* What one part of a joined patch, or an ordinary patch, does to a tile. */
struct tile_step {
	struct gw_dev_tile dev;
	struct gw_tile_rect
		hot_rect; /* In a set of hot elements, the rows of each part follow those of the previous one. */
	uint32_t base;	  /* gw_body_base of what it was made from */
	struct change_block changes;
};

struct tile_job {
	struct gw_lot_tensor *tensor;
	struct gw_stage_tile tile;
	struct tile_step *steps;
	struct gw_dev_tile dev; /* says only where the tile is */
	struct gw_dev_part *parts;
	uint32_t *ranks; /* of the parts */
	uint32_t step_count, part_cap;
	uint8_t *bits; /* of its parts, one after the other, while the host decodes it */
};

static inline uint64_t elements_of(const struct tile_job *j)
{
	return j->dev.w.rows * j->dev.w.cols;
}

/* These fill in a job, in this order, from its `tile`. The first returns where it can be decoded. */
enum place gw_tile_job_find_parts(struct tile_job *j, struct gw_arena *arena);
/* Returns an error. w is NULL if there was no memory for it. *staged gets a copy of w->staged, unless that is empty. */
int gw_tile_job_find_flips(struct tile_job *j, struct gw_stage_worker *w, struct gw_arena *arena,
			   struct gw_tile_changes *staged);
/* Returns whether a device can decode all steps. */
int gw_tile_job_find_steps(struct tile_job *j, struct gw_arena *arena);

#endif
