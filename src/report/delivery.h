/*
 * How some versions of a run have reached the engines, as the answers to a ledger query tell it. The step records take
 * their times from here (proto/HEALTH.md, "Step records"). All instants are by the publisher's clock.
 */
#ifndef GW_REPORT_DELIVERY_H
#define GW_REPORT_DELIVERY_H

#include "report/ledger.h"

struct gw_delivery {
	uint64_t version, published_ns; /* The caller sets these two. */
	uint64_t handed_ns;		/* or 0 */
	/* Each is that of the slowest host that serves the version, or -1 if none has told it. */
	int64_t deliver_ns, stage_ns, pause_ns;
	uint64_t served_ns;  /* when the last of those began to serve it or a later one, or 0 */
	uint32_t late_hosts; /* that do not serve it yet, and are expected to */
};

struct gw_delivery_survey {
	struct gw_text policy; /* The records may also be of its further precisions. */
	const uint8_t *run;
	const struct gw_r_host_status *records;
	size_t count;
};

/* The versions must rise. */
void gw_deliveries_find(const struct gw_delivery_survey *survey, struct gw_delivery *deliveries, size_t n);
/* How far the clock of the version's publisher is ahead of the asker's, at least. */
int64_t gw_delivery_publisher_ahead_ns(const struct gw_delivery_survey *survey);

#endif
