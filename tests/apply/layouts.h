/*
 * Random layouts of every kind, with memory that holds elements as they say. For tests of devices; also read as C++.
 * Anything that fails here aborts.
 */
#ifndef GW_TESTS_LAYOUTS_H
#define GW_TESTS_LAYOUTS_H

#include <stddef.h>
#include <stdint.h>

#ifdef __cplusplus
extern "C" {
#endif

#include "base/rng.h"
#include "patch/device/apply.h"

struct layouts {
	struct gw_layout *l;
	struct gw_dev_window w; /* of all elements; segment 0 */
	uint8_t *memory;	/* guarded, of `bytes` bytes: the segment */
	uint64_t bytes;
};

/* Both axes have up to `extent` coordinates, parts counted. */
void layouts_make(struct layouts *k, struct gw_rng *r, uint64_t extent);
void layouts_free(struct layouts *k);
/* A window inside of that one; sometimes empty. */
struct gw_dev_window layouts_window(const struct layouts *k, struct gw_rng *r);
/* Spoils some unit of w, so that its codec never wrote it; 0 where the codec has no such bits. */
int layouts_spoil(const struct layouts *k, const struct gw_dev_window *w, struct gw_rng *r);

#ifdef __cplusplus
}
#endif

#endif
