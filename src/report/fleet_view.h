/*
 * The fleet as the health document shows it (proto/HEALTH.md). The pool's table decides the state of every
 * island that it has, but to the pool an island that has been lost is simply starting again, so its hosts say more. Any
 * other island is judged by what its hosts say, in the same words.
 */
#ifndef GW_REPORT_FLEET_VIEW_H
#define GW_REPORT_FLEET_VIEW_H

#include "report/island_rows.h"
#include "report/precisions.h"
#include "report/record.h"

enum { GW_VIEW_PRECISION_BYTES = 96 };

/* What the asker knows of the policy. */
struct gw_view_policy {
	const struct gw_report_precisions *precisions;
	const uint8_t *run;
	int64_t head; /* -1 if nothing is published */
};

struct gw_view_island {
	struct gw_island_row row; /* Its precision is replaced by the next member. */
	char precision[GW_VIEW_PRECISION_BYTES];
	struct gw_text region;
	size_t hosts;
	int is_in_table;
	enum gw_row_state hosts_state; /* as they alone would have it; GW_ROW_UNKNOWN without any */
	int64_t lag;		       /* -1 unless it has a version of this run */
	enum gw_trouble trouble;       /* the worst of its hosts */
	uint64_t lost_ns;	       /* by its last update */
};

struct gw_fleet_view {
	const struct gw_r_host_status *pool; /* whose table it shows, or NULL */
	int is_table_complete;
	struct gw_view_island *islands; /* Those that need attention come first, and alike ones are neighbours. */
	size_t n;
};

/* `hosts` has one record for each host, and must outlive the view. The caller frees view->islands. */
int gw_fleet_view_make(struct gw_fleet_view *view, const struct gw_view_policy *policy,
		       const struct gw_r_host_status *hosts, size_t n);
/* Whether one line can stand for both. */
int gw_fleet_view_are_alike(const struct gw_view_island *a, const struct gw_view_island *b);

#endif
