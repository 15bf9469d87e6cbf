/*
 * A policy together with its further precisions, whose islands count as its own. `godwit wait`, `godwit health` and the
 * status page all choose their policy and their records here, so that they speak of the same islands.
 */
#ifndef GW_REPORT_PRECISIONS_H
#define GW_REPORT_PRECISIONS_H

#include "trust/manifest.h"
#include "wire/msg.h"

enum { GW_REPORT_FURTHER_MAX = 16 }; /* Precisions that are no longer published still have their heads. */

/* A zeroed one has no further precisions. */
struct gw_report_precisions {
	char first[GW_POLICY_NAME_MAX + 1];
	uint8_t run[16]; /* of the first */
	char further[GW_REPORT_FURTHER_MAX][GW_POLICY_NAME_MAX + 1];
	size_t count;
};

/* Returns the policy of which `s` is a further precision, or else `s`. `known` has all policies that the asker knows.
 */
const struct gw_r_policy_state *gw_precisions_first(const struct gw_r_policy_state *known, size_t n,
						    const struct gw_r_policy_state *s);
/* Returns how many policies have that name. With an empty name, it counts all that are not another's precision. */
size_t gw_precisions_choose(struct gw_report_precisions *out, const struct gw_r_policy_state *known, size_t n,
			    struct gw_text name, struct gw_r_policy_state *chosen);
/* The policy to ask the mesh about. It is empty if the answer has to cover several. */
struct gw_text gw_precisions_question(const struct gw_report_precisions *p);
int gw_precisions_is_further(const struct gw_report_precisions *p, struct gw_text policy);
/* Returns whether the record counts. That of an engine with a further precision does, and gets the first's run. */
int gw_precisions_adopt(const struct gw_report_precisions *p, struct gw_r_host_status *h);
/* Returns the declared name of the policy's precision, which is empty unless there are several. */
struct gw_text gw_precisions_name(const struct gw_report_precisions *p, struct gw_text policy);
/* Whether the records prove that the trainer's host no longer publishes that further precision. */
int gw_precisions_is_dropped(const struct gw_report_precisions *p, const struct gw_r_host_status *records, size_t n,
			     struct gw_text policy);

#endif
