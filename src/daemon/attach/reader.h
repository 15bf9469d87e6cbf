/*
 * A row of the device table for memory that only the engine's own process reaches (proto/ATTACH.md, segments of kind 4):
 * reading and decoding are asked of the engine side, over a socket of their own, and answered while it serves. What writes, or
 * looks at lists, goes by eng_apply; here it is refused with GW_ESTATE.
 */
#ifndef GW_DAEMON_READER_H
#define GW_DAEMON_READER_H

#include <stdint.h>

#include "patch/device/apply.h"

/* fds: what the engine side gets with eng_reader, the caller's to close; *bytes: what goes into that message.
 * batches: as in eng_hello. */
int gw_reader_new(struct gw_device *out, int batches, int fds[2], uint64_t *bytes);
/* The engine side is gone: whoever waits for an answer gets GW_ECLOSED. */
void gw_reader_end(const struct gw_device *reader);

#endif
