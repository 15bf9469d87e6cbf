/* Lets `wait` and `health` treat the islands of a policy's further precisions as its own. */
#ifndef GW_TOOLS_PRECISIONS_H
#define GW_TOOLS_PRECISIONS_H

#include "config/precisions.h"
#include "wire/msg.h"

struct precisions {
	char first[65];
	uint8_t run[16]; /* of the first */
	char further[2 * GW_PRECISIONS_MAX][65];
	size_t count;
};

/* Returns how many policies have that name. With an empty name, it counts all that are not another's precision. */
size_t precisions_choose(struct precisions *out, const struct gw_m_ctl_policy_states *all, const char *name,
			 struct gw_r_policy_state *chosen);
/* The policy to ask the mesh about. It is empty if the answer has to cover several. */
struct gw_text precisions_question(const struct precisions *p);
/* Returns whether the record counts. That of an engine with a further precision becomes one of the first. */
int precisions_adopt(const struct precisions *p, struct gw_r_host_status *h);

#endif
