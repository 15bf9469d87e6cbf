/* The samples of a running host, read from its parts. On the loop's thread; nothing is asked of the mesh. */
#ifndef GW_DAEMON_METRICS_HOST_H
#define GW_DAEMON_METRICS_HOST_H

#include "daemon/common/metrics.h"

struct gw_monitored;

void gw_metrics_host(const struct gw_monitored *host, struct gw_scrape *s);

#endif
