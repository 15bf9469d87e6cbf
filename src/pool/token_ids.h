/* Lists of token ids: as JSON text, and packed as unsigned LEB128 numbers, which take at most half as many bytes. */
#ifndef GW_POOL_TOKEN_IDS_H
#define GW_POOL_TOKEN_IDS_H

#include "pool/json_text.h"

/* The text of a list may have its brackets or not. */
uint64_t gw_count_ids(struct gw_bytes list);
/* The last n ids of a list, with the comma before them if there is one. */
struct gw_bytes gw_last_ids(struct gw_bytes list, uint64_t n);
void gw_pack_ids(struct gw_wr *packed, struct gw_bytes list);
/* Writes the next n ids, or all that are left, with commas between them. */
void gw_unpack_ids(struct gw_wr *out, struct gw_rd *packed, uint64_t n);

#endif
