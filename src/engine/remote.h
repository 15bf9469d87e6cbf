/*
 * A device's `read`, `decode` and `keep` as bytes, for memory that only the engine's own process reaches
 * (proto/ATTACH.md, "Batches"). The daemon writes a request and takes the answer; the engine side runs the request on
 * its device.
 */
#ifndef GW_ENGINE_REMOTE_H
#define GW_ENGINE_REMOTE_H

#include "base/buf.h"
#include "patch/device/apply.h"

/* Memory of this size holds any request and any answer of callers that keep to GW_DEV_BATCH_BYTES. */
enum { GW_REMOTE_ROOM_BYTES = 4 * GW_DEV_BATCH_BYTES };

void gw_remote_ask_read(struct gw_wr *w, const struct gw_dev_read *reads, size_t n);
int gw_remote_take_read(const uint8_t *answer, size_t bytes, struct gw_dev_read *reads, size_t n);

void gw_remote_ask_decode(struct gw_wr *w, const struct gw_dev_tile *tiles, uint32_t n);
/* The answer follows a request to decode, so that its payloads need no copy. */
static inline size_t gw_remote_answer_start(size_t request_bytes)
{
	return (request_bytes + 7) / 8 * 8;
}
int gw_remote_take_decode(const uint8_t *answer, size_t bytes, struct gw_dev_tile *tiles, uint32_t n,
			  struct gw_list_mem out, const struct gw_list_header **changes);

/* A device that cannot keep changes answers GW_EINVAL. The answer starts where that of a request to decode does. */
void gw_remote_ask_keep(struct gw_wr *w, const struct gw_dev_keeping *keeping, const struct gw_dev_tile *tiles,
			uint32_t n, int wants_changes);
int gw_remote_take_keep(const uint8_t *answer, size_t bytes, const struct gw_dev_keeping *keeping,
			struct gw_dev_tile *tiles, uint32_t n, struct gw_list_mem out,
			const struct gw_list_header **changes);

struct gw_remote_device {
	struct gw_device dev;
	const struct gw_dev_mem *mem;
	uint32_t segments;
	struct gw_layout *const *layouts; /* layout number i + 1 is layouts[i] */
	size_t layout_count;
};

/* Answers the request of *bytes at the start of `room`, and sets *bytes to where the answer ends. */
int gw_remote_answer(const struct gw_remote_device *d, uint8_t *room, size_t room_bytes, uint64_t *bytes);

#endif
