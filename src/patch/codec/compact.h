/* The tables of a compact patch, which are one zstd frame: proto/PATCH.md, "Compact patches". */
#ifndef GW_PATCH_COMPACT_H
#define GW_PATCH_COMPACT_H

#include <stddef.h>
#include <stdint.h>

/* Replaces the *n bytes at `tables` with their frame. Returns 1 if it did, 0 if the tables must stay as they are, or
 * GW_ENOMEM. */
int gw_compact_pack(uint8_t *tables, size_t *n);

/* Expands a frame into *tables, which the caller frees. */
int gw_compact_unpack(const uint8_t *frame, size_t frame_bytes, uint8_t **tables, size_t *n);

#endif
