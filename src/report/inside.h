/* What the two documents share. */
#ifndef GW_REPORT_INSIDE_H
#define GW_REPORT_INSIDE_H

#include "report/out.h"
#include "report/record.h"
#include "report/report.h"

/* One record a host, by region, island and name; malloced, NULL without memory. Who says nothing of the policy is idle
 * and in no island. */
struct gw_r_host_status *gw_report_hosts(const struct gw_report *r, size_t *n);
/* How many of n, at least one, are of the first one's region. */
size_t gw_report_region(const struct gw_r_host_status *v, size_t n);
/* Opens the document: policy, run and time. */
void gw_report_begin(const struct gw_report *r, struct gw_wr *w);
struct gw_fleet_view;
/* Appends the member "fleet" of the health document. */
void gw_report_fleet(struct gw_wr *w, const struct gw_fleet_view *view);

#endif
