/* f16 and f32 bits of the same value (proto/MAP.md, codec 4), for those who take many units at once. */
#ifndef GW_PATCH_LAYOUT_CODEC_H
#define GW_PATCH_LAYOUT_CODEC_H

#include <stdint.h>

uint32_t gw_codec_f16_to_f32(uint16_t h);
/* GW_EOPAQUE where no f16 has that value; *h is then of no use. */
int gw_codec_f32_to_f16(uint32_t f, uint16_t *h);

#endif
