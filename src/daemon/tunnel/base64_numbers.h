/*
 * Finds small 32-bit numbers in base64, which is how SGLang returns routed experts (proto/POOL.md, "Compression").
 *
 * A *row* is the 16 characters that stand for three little-endian numbers below 1,024. It is packed into four bytes, so
 * that zstd sees a quarter of the input. Whatever lies between rows is kept as it is, so any text is restored exactly.
 * No I/O.
 */
#ifndef GW_DAEMON_BASE64_NUMBERS_H
#define GW_DAEMON_BASE64_NUMBERS_H

#include "base/buf.h"
#include "wire/msg.h"

enum { GW_ROW_CHARACTERS = 16, GW_ROW_PACKED_BYTES = 4, GW_ROW_LOW_BYTES = 3 };

/* Call it once before the others. */
void gw_base64_numbers_init(void);
/* Appends the text's layout to `layout`, and writes the low bytes of all rows and then their high bits to `packed`,
 * which has room for text.n bytes. Returns the number of rows. If the layout would take more than an eighth of the
 * text, it appends nothing and returns 0. */
size_t gw_base64_numbers_pack(struct gw_bytes text, struct gw_wr *layout, uint8_t *packed);
/* Advances the reader past a layout. */
void gw_base64_numbers_skip_layout(struct gw_rd *layout);
/* Restores the text and sets *n to its length. Returns GW_EMALFORMED if the layout and the rows disagree, or if they
 * stand for more than `room` bytes. */
int gw_base64_numbers_unpack(struct gw_rd *layout, struct gw_bytes packed, uint8_t *text, size_t room, size_t *n);

#endif
