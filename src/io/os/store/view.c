/* Maps an object's bytes. */
#include <string.h>

#include "io/os/store/store_impl.h"

/* A mapping outlives its descriptor. Completeness is judged last, because opening the files may reveal their loss. */
static int map(struct gw_object *o, bool needs_all, struct gw_object_view *v)
{
	struct gw_fs *fs = o->store->fs;
	int err = gw_object_use(o);

	memset(v, 0, sizeof *v);
	if (err)
		return err;
	err = needs_all && !gw_object_complete(o) ? GW_ESTATE : gw_fs_map(fs, o->data, &v->mapping);
	gw_object_end_use(o);
	if (err)
		return err;
	if (v->mapping.n < o->m.object_bytes || o->m.tensor_table_bytes > o->m.object_bytes) {
		(void)gw_fs_unmap(fs, &v->mapping);
		return GW_ESHRUNK;
	}
	v->tensor_table = v->mapping.p;
	v->tensor_table_bytes = (size_t)o->m.tensor_table_bytes;
	v->payload = v->mapping.p + v->tensor_table_bytes;
	v->payload_bytes = (size_t)o->m.object_bytes - v->tensor_table_bytes;
	v->object = gw_object_hold(o);
	return 0;
}

int gw_object_map(struct gw_object *o, struct gw_object_view *v)
{
	return map(o, true, v);
}

int gw_object_map_incomplete(struct gw_object *o, struct gw_object_view *v)
{
	return map(o, false, v);
}

int gw_object_view_check(const struct gw_object_view *v)
{
	return gw_fs_mapping_check(v->object->store->fs, &v->mapping);
}

int gw_object_unmap(struct gw_object_view *v)
{
	int err;

	if (!v->object)
		return 0;
	err = gw_fs_unmap(v->object->store->fs, &v->mapping);
	gw_object_close(v->object);
	memset(v, 0, sizeof *v);
	return err;
}
