/* What a declaration holds: for decl.c, which fills it, and plan.c, which makes a plan of several. */
#ifndef GW_ENGINE_DECL_H
#define GW_ENGINE_DECL_H

#include "base/arena.h"
#include "base/map.h"
#include "engine/map.h"
#include "engine/plan.h"

struct gw_decl_tensor {
	const char *name;
	enum gw_dtype dtype;
	unsigned width, dims;
	uint64_t *shape;
	uint64_t elements;
};

struct gw_decl_map {
	uint32_t tensor, layout; /* layout: 0, or counted from 1 */
	struct gw_dev_window w;
};

struct gw_decl_opaque {
	const char *name;
	enum gw_opaque_reason reason;
};

/* Coordinates of a layout's axis, as they come in. */
struct gw_decl_table {
	uint32_t *v;
	size_t n, cap;
};

struct gw_decl {
	struct gw_decl_info info;
	int hello;
	uint64_t *segments; /* bytes */
	uint32_t allocations; /* that they lie in */
	struct gw_decl_table *tables;
	struct gw_layout **layouts; /* windows of maps point to them */
	size_t table_n, table_cap, layout_n, layout_cap;
	uint64_t table_entries; /* of all tables */
	struct gw_decl_tensor *tensors;
	struct gw_decl_map *maps;
	struct gw_decl_opaque *opaques;
	size_t tensor_n, tensor_cap, map_n, map_cap, opaque_n, opaque_cap, segment_cap;
	struct gw_map names; /* of tensors and opaques, which are disjoint; their names are its keys */
	struct gw_arena shapes;
};

/* Room for one more of `size` bytes in *v; limit: the most there may be. */
int gw_decl_room(void **v, size_t n, size_t *cap, size_t size, size_t limit);

#endif
