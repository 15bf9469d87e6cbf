#include "gpu/verify/comparison.h"

int gw_compare(struct gw_device dev, const struct gw_scratch *scratch, const struct gw_compare_plan *plan,
	       struct gw_diag *why)
{
	struct gw_comparison c = {.cpu = gw_device_cpu(),
				  .dev = dev,
				  .scratch = scratch,
				  .plan = *plan,
				  .doing = "preparing",
				  .why = why};

	gw_rng_init(&c.r, plan->seed);
	if (plan->records)
		gw_compare_lists(&c);
	if (!c.err && plan->windows)
		gw_compare_windows(&c);
	for (unsigned i = 0; !c.err && i < plan->windows; i++)
		gw_compare_layout(&c, 1u << i % 4);
	if (!c.err && plan->tile_elements)
		gw_compare_tiles(&c);
	if (!c.err && plan->windows)
		gw_compare_swizzled(&c);
	if (!c.err && plan->find_side)
		gw_compare_finding(&c);
	return c.err;
}
