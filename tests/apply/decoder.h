/* Row 0 with tile decoding, as devices have it: by the coder. So that staging over such devices is tested without one. */
#ifndef GW_TESTS_DECODER_H
#define GW_TESTS_DECODER_H

#include "patch/device/apply.h"

/* decoded[0] counts tiles; every eighth is left to the caller. decoded[1] counts calls of `gather`. */
struct gw_device decoder_device(uint64_t *decoded);

#endif
