/* Describes a tile for a device: where it lies, what is staged over it, and its versions. Part of stage_lot.c. */
#ifndef GW_ENGINE_TILE_JOB_H
#define GW_ENGINE_TILE_JOB_H

#include <string.h>

#include "base/arena.h"
#include "engine/stage_tile.h"

enum place { NOWHERE, ON_DEVICE, NUMBERED, ANSWERED, ON_HOST };

/* Changes that are being collected in one block of memory. */
struct change_block {
	size_t count;
	uint32_t *at;
	uint8_t *old_bits, *new_bits;
};

/* Makes room for n changes, of which none is there yet. */
static inline int gw_change_block_begin(struct change_block *c, size_t n, size_t width, struct gw_arena *arena)
{
	c->at = gw_arena_take(arena, n * (sizeof *c->at + 2 * width));
	if (!c->at)
		return GW_ENOMEM;
	c->count = 0;
	c->old_bits = (uint8_t *)(c->at + n);
	c->new_bits = c->old_bits + n * width;
	return 0;
}

/* Appends the bits of n changes, and returns where their positions go. */
static inline uint32_t *gw_change_block_add(struct change_block *c, const uint8_t *old_bits, const uint8_t *new_bits,
					    size_t n, size_t width)
{
	memcpy(c->old_bits + c->count * width, old_bits, n * width);
	memcpy(c->new_bits + c->count * width, new_bits, n * width);
	c->count += n;
	return c->at + c->count - n;
}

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

/* A window other than the owner's that holds all of a tile. */
struct tile_copy {
	struct gw_dev_window w;
	uint32_t rank;
};

/* Devices can keep a tile's changes only if its owner and each of its copies can be decoded where they lie. Returns
 * whether that is so, and then gives up to `most` copies. */
int gw_tile_job_find_copies(const struct tile_job *j, struct gw_arena *arena, uint32_t most, struct tile_copy **copies,
			    uint32_t *count);

#endif
