/* One rank's calls of `decode` and `keep` during a staging, and their answers. Part of stage_lot.c. */
#ifndef GW_ENGINE_TILE_REQUEST_H
#define GW_ENGINE_TILE_REQUEST_H

#include "engine/tile_job.h"

/* What becomes of the changes that a device decodes. The host needs those of a companion even if they are kept. */
enum gw_tile_way { GW_TILE_FETCH, GW_TILE_KEEP, GW_TILE_KEEP_AND_FETCH };

/* It keeps its memory from one use to the next. */
struct gw_buffer {
	void *p;
	size_t bytes;
};

void *gw_buffer_grow(void *buffer, size_t bytes);

/* One rank's device during a staging. Zero it, and set `rank`. */
struct gw_tile_device {
	const struct gw_rank_mem *rank;
	int can_keep; /* No answer that the host has looked at was a refusal to keep changes. */

	/* While a request is under way, only the thread that sends it may use these. */
	int was_asked, has_refused;
	uint32_t kept_name; /* of the changes that it has kept, or 0 */
	uint32_t last_name; /* that it was given */
};

/* Discards what the device keeps, and finds out whether it can keep changes. They get the names that follow `seed`. */
void gw_tile_device_begin_keeping(struct gw_tile_device *d, uint32_t seed);
/* Lets the device free its work memory, and its kept changes if no list is going to name them. */
void gw_tile_device_end(struct gw_tile_device *d, int has_failed);

/* One call and its answer. It keeps its memory for the next call. Zero it, and set `device`. */
struct gw_tile_request {
	struct gw_tile_device *device;
	enum gw_tile_way way;
	uint32_t n;
	struct gw_buffer tiles, kept, list;
	struct gw_buffer links; /* the first run of each tile, and then the next one of each run */
	int is_answered;
	const struct gw_list_header *answer;
};

/* Makes room for r->n tiles. Returns 0 if there is no memory. */
int gw_tile_request_reserve(struct gw_tile_request *r);
/* Makes a job's steps the tiles from `number` on, at the place of `copy` unless that is NULL. Many threads may do this
 * at once. */
void gw_tile_request_put(struct gw_tile_request *r, uint32_t number, const struct tile_job *j,
			 const struct gw_dev_window *copy);
/* Waits for the answer. Only one request of a device may be under way. */
void gw_tile_request_send(struct gw_tile_request *r);
/* Comes between sending and looking at the answer. Another request of the device may be under way. */
void gw_tile_request_receive(struct gw_tile_request *r);
/* Returns whether the device has decoded that tile of the request, and returned its changes. */
int gw_tile_request_changes(const struct gw_tile_request *r, uint32_t number, struct change_block *out,
			    struct gw_arena *arena);
/* Returns NULL unless the device has kept that tile's changes. */
const struct gw_dev_kept_tile *gw_tile_request_kept(const struct gw_tile_request *r, uint32_t number);
void gw_tile_request_free(struct gw_tile_request *r);

#endif
