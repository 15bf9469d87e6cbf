#include "engine/op.h"

#include <string.h>

int gw_op_ok(enum gw_engine_op op, const struct gw_list_found *found)
{
	return found->neither_n == 0 && (op == GW_OP_WRITE || op == GW_OP_SWAP ? found->old_n : found->new_n) == 0;
}

static int store(int flags, struct gw_list_header *list, const struct gw_device *dev, const struct gw_dev_mem *mem,
		 uint32_t segments, struct gw_list_found *found)
{
	enum gw_list_state begun = flags & GW_WRITE_NEW ? GW_LIST_WRITING : GW_LIST_UNDOING;
	int err = 0;

	if (gw_list_state(list) != begun)
		err = gw_list_set_state(list, begun);
	if (!err)
		err = dev->ops->write(dev->dev, list, mem, segments, flags, found);
	return err;
}

static int swap(struct gw_list_header *list, const struct gw_device *dev, const struct gw_dev_mem *mem,
		uint32_t segments, struct gw_list_found *found)
{
	int err = store(GW_WRITE_SWAPS | GW_WRITE_NEW, list, dev, mem, segments, found);

	if (!err && found->neither_n)
		err = store(GW_WRITE_SWAPS, list, dev, mem, segments, &(struct gw_list_found){0});
	return err ? err : gw_list_set_state(list, found->neither_n ? GW_LIST_UNDONE : GW_LIST_WRITTEN);
}

int gw_op_run(enum gw_engine_op op, struct gw_list_header *list, const struct gw_device *dev,
	      const struct gw_dev_mem *mem, uint32_t segments, struct gw_list_found *found)
{
	enum gw_list_state done = op == GW_OP_WRITE ? GW_LIST_WRITTEN : GW_LIST_UNDONE;
	int err, writes = op != GW_OP_CHECK;

	memset(found, 0, sizeof *found);
	if (op == GW_OP_SWAP)
		return swap(list, dev, mem, segments, found);
	/* Cut short after the last store and the check: only to be read. */
	if (writes && gw_list_state(list) == done)
		writes = 0;
	if (writes)
		err = store(op == GW_OP_WRITE ? GW_WRITE_NEW : 0, list, dev, mem, segments, found);
	else
		err = dev->ops->check(dev->dev, list, mem, segments, found);
	if (!err && writes && gw_op_ok(op, found))
		err = gw_list_set_state(list, done);
	return err;
}
