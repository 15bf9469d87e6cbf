#ifndef GW_ENGINE_PLACES_X86_H
#define GW_ENGINE_PLACES_X86_H

#include "engine/stage_tile.h"

/* The columns that gw_list_add takes. Each has room for GW_PLACES_SLACK more records than it gets. */
struct gw_places {
	uint64_t *at;
	uint8_t *old_bits, *new_bits;
};
enum { GW_PLACES_SLACK = 8 };

/* Lists the parts that change in rising order of their places, before the layout's codec. All elements lie in the
 * window's rows. Returns their number, or SIZE_MAX if the processor, the layout or that number does not suit this code.
 */
size_t gw_places_x86(const struct gw_places *p, const struct gw_dev_window *w, const struct gw_stage_result *r);

#endif
